//! Opens what a node needs, and starts its task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Kept, Node};
use tierce_fencing::{Boot, Members};
use tierce_guard_client::{GuardMode, KernelLeases};
use tierce_transport::Membership;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{CibWriter, Dumps, Health, Running, Strays, Task, Underway};
use crate::actions::Agents;
use crate::agent;
use crate::alerts::Alerts;
use crate::arbitrator::Arbitrator;
use crate::error::SiteError;
use crate::guard::Guard;
use crate::handle::Site;
use crate::journal::Disk;
use crate::limits::{ASKS, MAX_WRITES};
use crate::locks::{self, Lender};
use crate::settings::File;
use crate::store::Store;
use crate::view::Fencings;

impl Site {
    /// Joins the site. Needs a tokio runtime. A node without a CIB begins with an empty one, and
    /// takes that of the others.
    pub async fn start(file: &File) -> Result<Self, SiteError> {
        let store = Store::open(&file.folder)?;
        let doc = match store.read()? {
            Some(doc) => doc,
            None => empty(),
        };
        let agents = Agents::new(file)?;
        let kernel = KernelLeases::new(&agents.executor.settings().owner);
        let mut guard = match &file.guard {
            settings if settings.last_resort == GuardMode::Off => None,
            settings => Some(
                Guard::new(settings.clone(), file, agents.executor.settings().clone())
                    .map_err(SiteError::Guard)?,
            ),
        };
        if let Some(guard) = &mut guard {
            guard.armed(&file.guard).await.map_err(SiteError::Guard)?;
        }
        let watchdog = guard.as_ref().and_then(Guard::watchdog);
        let (written, writes) = mpsc::channel(MAX_WRITES);
        let (disk, journal) =
            Disk::open(&file.folder, &file.node, written).map_err(SiteError::Journal)?;
        let settings = file.membership()?;
        agent::wait_for_end(&file.control, settings.ring.timing.bound()).await;
        locks::outwait(file).await;
        let belief = settings.ring.timing.bound();
        let (nodes, votes) = (file.node_list(), settings.ring.votes.clone());
        let kept = Kept { cib: doc, journal, nodes, votes };
        let node = Node::new(file.id()?, &file.node, kept);
        let membership = Arc::new(Membership::start(settings, node.card())?);
        let events = membership.subscribe().await?;
        let lender = Lender::start(file, file.id()?, Arc::clone(&membership)).await;
        let (asks, asked) = mpsc::channel(ASKS);
        let task = Task {
            alerts: Alerts::new(&file.node, file.id()?.0, node.cib()),
            node,
            disk,
            agent: None,
            guard,
            kernel,
            arbitrator: Arbitrator::new(file.arbitrator.clone()),
            file: file.clone(),
            belief,
            membership,
            lender: lender.map_err(SiteError::Locks)?,
            cib_writer: CibWriter::new(store),
            reconciler: tierce_reconciler::Reconciler::new(&agents.executor),
            units_changed: true,
            running: Running::read(&agents.executor.records()),
            agents,
            fencer: None,
            devices_due: true,
            started: BTreeSet::new(),
            work: JoinSet::new(),
            recurring: BTreeMap::new(),
            underway: Underway::default(),
            strays: Strays::default(),
            tags: BTreeMap::new(),
            changes: BTreeMap::new(),
            last_change: 0,
            view: None,
            alarms: Vec::new(),
            fencings: Fencings::default(),
            unkept: false,
            mend_at: Duration::ZERO,
            leaving: None,
            health: Health::default(),
            dumps: Dumps::default(),
            fencing: BTreeMap::new(),
            boot: Boot { id: tierce_sys::boot_id().unwrap_or_default(), dump: None, watchdog },
            members: Members::default(),
            watchers: tierce_fencing::sbd::Watchers::default(),
        };
        tokio::spawn(task.run(events, asked, writes));
        Ok(Self { asks })
    }
}

/// An empty CIB, which is older than any other. As in clusters that pcs sets up, running resources
/// do not move merely for balance.
fn empty() -> Document {
    let mut doc = Document::new("cib");
    let root = doc.root().node_id();
    for (name, value) in [
        ("validate-with", "pacemaker-3.9"),
        ("admin_epoch", "0"),
        ("epoch", "0"),
        ("num_updates", "0"),
    ] {
        doc.set(root, name, value);
    }
    let configuration = doc.create(root, "configuration");
    for part in ["crm_config", "nodes", "resources", "constraints"] {
        doc.create(configuration, part);
    }
    let defaults = doc.create(configuration, "rsc_defaults");
    let set = doc.create(defaults, "meta_attributes");
    doc.set(set, "id", "build-resource-defaults");
    let stickiness = doc.create(set, "nvpair");
    for (name, value) in
        [("id", "build-resource-stickiness"), ("name", "resource-stickiness"), ("value", "1")]
    {
        doc.set(stickiness, name, value);
    }
    doc.create(root, "status");
    doc
}
