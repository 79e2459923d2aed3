//! Opens a node's stores, guard and ring membership, and spawns its event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Node, NodeStartupState};
use tierce_fencing::{BootInfo, NodeRingStates};
use tierce_guard_client::{GuardMode, KernelLeases};
use tierce_transport::Membership;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{
    CibWriter, CrashDumpState, HealthState, InFlightOperations, NodeTask, RunningResources,
    StrayResourceSearch,
};
use crate::actions::ActionExecutor;
use crate::agent;
use crate::alerts::AlertDispatcher;
use crate::arbitrator::ArbitratorClient;
use crate::error::NodeRuntimeError;
use crate::guard::GuardHandle;
use crate::handle::NodeHandle;
use crate::journal::JournalStore;
use crate::limits::{MAX_PENDING_CONTROL_REQUESTS, MAX_PENDING_JOURNAL_WRITES};
use crate::locks::{self, LockServerHandle};
use crate::settings::NodeSettings;
use crate::store::CibStore;
use crate::view::FencingCounts;

impl NodeHandle {
    /// Joins the site. Needs a tokio runtime. A node without a CIB starts with an empty one, and
    /// then receives the site's CIB from its peers.
    ///
    /// # Errors
    ///
    /// Fails if the settings or keys are invalid, the CIB or the journal cannot be opened, or the
    /// executor, guard, ring or lock service cannot be started.
    pub async fn start(settings: &NodeSettings) -> Result<Self, NodeRuntimeError> {
        let store = CibStore::open(&settings.state_dir)?;
        let doc = match store.read()? {
            Some(doc) => doc,
            None => empty_cib(),
        };
        let action_executor = ActionExecutor::new(settings)?;
        let kernel = KernelLeases::new(&action_executor.executor.settings().process_owner_id);
        let mut guard = match &settings.guard {
            config if config.last_resort == GuardMode::Off => None,
            config => Some(
                GuardHandle::new(
                    config.clone(),
                    settings,
                    action_executor.executor.settings().clone(),
                )
                .map_err(NodeRuntimeError::GuardSetup)?,
            ),
        };
        if let Some(guard) = &mut guard {
            guard.wait_for_sbd(&settings.guard).await.map_err(NodeRuntimeError::GuardSetup)?;
        }
        let watchdog = guard.as_ref().and_then(GuardHandle::sbd_watchdog);
        let (journal_tx, journal_rx) = mpsc::channel(MAX_PENDING_JOURNAL_WRITES);
        let (journal_store, journal) =
            JournalStore::open(&settings.state_dir, &settings.node, journal_tx)
                .map_err(NodeRuntimeError::JournalUnreadable)?;
        let config = settings.membership_settings()?;
        agent::wait_for_agent_exit(
            &settings.control_socket,
            config.ring.timing.vote_binding_duration(),
        )
        .await;
        locks::wait_for_previous_quorum_leases(settings).await;
        let agent_lease_bound = config.ring.timing.vote_binding_duration();
        let (nodes, votes) = (settings.node_list(), config.ring.vote_rules.clone());
        let stored = NodeStartupState {
            cib: doc,
            cluster_name: settings.cluster_name.clone(),
            journal,
            node_list: nodes,
            vote_rules: votes,
            ring_timing: config.ring.timing,
        };
        let node = Node::new(settings.node_id()?, &settings.node, stored);
        let membership = Arc::new(Membership::start(config, node.encode_announcement())?);
        let events = membership.subscribe().await?;
        let lock_server =
            LockServerHandle::start(settings, settings.node_id()?, Arc::clone(&membership)).await;
        let (request_tx, request_rx) = mpsc::channel(MAX_PENDING_CONTROL_REQUESTS);
        let mut reconciler = tierce_reconciler::Reconciler::new(&action_executor.executor);
        reconciler.spawn_gate_scans(&action_executor.executor);
        let executor = action_executor.executor.clone();
        let task = NodeTask {
            alerts: AlertDispatcher::new(&settings.node, settings.node_id()?.0, node.cib()),
            node,
            journal_store,
            agent_connection: None,
            guard,
            kernel_leases: kernel,
            arbitrator: ArbitratorClient::new(settings.arbitrator.clone()),
            tie: super::tie::TieState::default(),
            settings: settings.clone(),
            max_agent_lease: agent_lease_bound,
            membership,
            lock_server: lock_server.map_err(NodeRuntimeError::LockSocketBind)?,
            cib_writer: CibWriter::new(store),
            reconciler,
            reconciler_units_stale: true,
            running_resources: RunningResources::from_records(
                &action_executor.executor.record_store(),
            ),
            action_executor,
            fencer: None,
            fence_devices_stale: true,
            started_fence_devices: BTreeSet::new(),
            background_tasks: JoinSet::new(),
            recurring_operation_tasks: BTreeMap::new(),
            in_flight_operations: InFlightOperations::default(),
            address_repair_attempts: Vec::new(),
            resources_under_repair: BTreeSet::new(),
            stray_search: StrayResourceSearch::default(),
            message_tags_by_transport_tag: BTreeMap::new(),
            reply_senders_by_request_id: BTreeMap::new(),
            last_request_id: 0,
            ring_view: None,
            recent_alarms: Vec::new(),
            fencing_counts: FencingCounts::default(),
            cib_write_failed: false,
            disk_write_retry_at: Duration::ZERO,
            shutdown: None,
            health: HealthState::default(),
            crash_dumps: CrashDumpState::default(),
            nodes_being_fenced: BTreeMap::new(),
            local_boot_info: BootInfo {
                id: tierce_sys::boot_id().unwrap_or_default(),
                kdump: None,
                watchdog,
            },
            fencer_node_states: NodeRingStates::default(),
            sbd_disk_watchers: tierce_fencing::sbd::DiskWatchers::default(),
        };
        tokio::spawn(task.run(events, request_rx, journal_rx));
        let trail = crate::trail::Spool::in_dir(&settings.state_dir);
        Ok(Self { command_tx: request_tx, trail, executor })
    }
}

/// Builds the CIB of a node that has none stored. Its version is 0.0.0, so that any peer's CIB
/// replaces it. Like pcs, it sets a default stickiness of 1, so that running resources do not move
/// merely to balance the load.
fn empty_cib() -> Document {
    let mut doc = Document::new("cib");
    let root = doc.root().node_id();
    for (name, value) in [
        ("validate-with", "pacemaker-3.9"),
        ("admin_epoch", "0"),
        ("epoch", "0"),
        ("num_updates", "0"),
    ] {
        doc.set_attr(root, name, value);
    }
    let configuration = doc.append_element(root, "configuration");
    for section in ["crm_config", "nodes", "resources", "constraints"] {
        doc.append_element(configuration, section);
    }
    let defaults = doc.append_element(configuration, "rsc_defaults");
    let set = doc.append_element(defaults, "meta_attributes");
    doc.set_attr(set, "id", "build-resource-defaults");
    let stickiness = doc.append_element(set, "nvpair");
    for (name, value) in
        [("id", "build-resource-stickiness"), ("name", "resource-stickiness"), ("value", "1")]
    {
        doc.set_attr(stickiness, name, value);
    }
    doc.append_element(root, "status");
    doc
}
