//! Builds the status, ticket and plan views for operators from an `AgentSnapshot`.
//!
//! Invariant: a member without a majority reports a ticket as `unknown`, never as `free`.

mod certificates;
mod copies;
mod credentials;
mod differences;
pub(crate) mod findings;
mod headroom;
pub(crate) mod plan;
mod probes;
mod site_findings;
pub(crate) mod status;
pub(crate) mod ticket;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tierce_api::control::{AlarmView, AlertHookView};
use tierce_api::finding::Finding;
use tierce_config::Config;
use tierce_handover::LastHandover;
use tierce_member::PeerConnectivity;
use tierce_ticket::headroom::HeadroomReport;
use tierce_ticket::ids::{MemberName, TicketId};
use tierce_ticket::report::Fault;

use crate::limits::ASSUMED_FSYNC_LATENCY;
use crate::runner::RunnerView;
use crate::shared::{AgentContext, ProbeKey, ProbeStatus, StartStopStats};
use crate::snapshot::{EligibilityScope, MemberSnapshot};

/// The agent's state that does not come from the ticket protocol.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalAgentState {
    pub(crate) runner: RunnerView,
    /// Keyed by ticket name.
    pub(crate) ticket_faults: BTreeMap<String, Fault>,
    pub(crate) fence_device_findings: Vec<Finding>,
    pub(crate) resolver_finding: Option<Finding>,
    /// Set if this machine is a copy of the site's machine.
    pub(crate) local_clone_finding: Option<Finding>,
    pub(crate) peer_clone_findings: Vec<Finding>,
    pub(crate) site_comparison: Arc<crate::shared::SiteComparison>,
    pub(crate) nodes_with_other_file: Vec<String>,
    pub(crate) is_disk_full: bool,
    pub(crate) missing_prerequisites: BTreeMap<String, crate::health::MissingPrerequisites>,
    pub(crate) peers_with_small_mtu: Vec<MemberName>,
    pub(crate) alert_hooks: Vec<AlertHookView>,
    pub(crate) start_stop_stats: BTreeMap<TicketId, StartStopStats>,
    pub(crate) probe_statuses: BTreeMap<ProbeKey, ProbeStatus>,
    pub(crate) last_handovers: BTreeMap<TicketId, LastHandover>,
    pub(crate) alarms: Vec<AlarmView>,
    pub(crate) peer_rtts: BTreeMap<MemberName, Duration>,
    pub(crate) peer_links: PeerConnectivity,
    pub(crate) headroom: BTreeMap<MemberName, HeadroomReport>,
    pub(crate) fsync_latency: Duration,
    pub(crate) is_fsync_measured: bool,
    pub(crate) certificate_lifetime_left: Option<Duration>,
    pub(crate) keys: certificates::KeyListState,
}

impl LocalAgentState {
    fn certificate_days_remaining(&self) -> Option<f64> {
        self.certificate_lifetime_left.map(|remaining| remaining.as_secs_f64() / 86_400.0)
    }
}

/// Reports the first member whose name resolves slowly or not at all. Never waits for a lookup.
fn resolver_finding(config: &Config) -> Option<Finding> {
    let resolver = tierce_link::resolver::Resolver::global();
    let others = config.members.iter().filter(|member| member.name != config.site);
    others.flat_map(|member| &member.addresses).find_map(|address| {
        let effect = if resolver.cached_targets(address).is_empty() {
            "no address is known"
        } else {
            "the last known address stays in use"
        };
        let (error, (host, _)) = (resolver.lookup_error(address)?, address.rsplit_once(':')?);
        Some(Finding::site_fault(
            format!("looking up {host}: {error}; {effect}"),
            tierce_remedy::remedy!("check the name and /etc/resolv.conf: getent ahosts {}", host),
        ))
    })
}

/// A copy of all inputs of the views, so that building a view needs no lock and no request.
#[derive(Clone, Debug)]
pub(crate) struct AgentSnapshot {
    pub(crate) member_state: MemberSnapshot,
    pub(crate) local: LocalAgentState,
    pub(crate) config: Arc<Config>,
    /// The position of each ticket in `config`, so that a view of all tickets takes linear time.
    ticket_config_indices: OnceLock<BTreeMap<String, usize>>,
}

impl AgentSnapshot {
    /// Returns `None` if the member's task has stopped.
    pub(crate) async fn capture(
        shared: &AgentContext,
        eligibility: EligibilityScope,
    ) -> Option<Self> {
        // With many clients, a renewal must still wait for one copy of the registry at most.
        static REGISTRY_COPY: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
        let permit = REGISTRY_COPY.acquire().await;
        let member_state = shared
            .member
            .inspect(move |m, now| MemberSnapshot::capture(m, now, &eligibility))
            .await?;
        drop(permit);
        Some(Self::capture_with_member_state(shared, member_state).await)
    }

    /// Adds the agent's local state to `member_state`, which the caller has already read from the
    /// member.
    pub(crate) async fn capture_with_member_state(
        shared: &AgentContext,
        member_state: MemberSnapshot,
    ) -> Self {
        let config = shared.config();
        let mut runner = shared.runner.view().await;
        let links = shared.member.peer_connectivity().await;
        let headroom = shared.member.headroom_by_site().await;
        let rtts = shared
            .host
            .connected_peers(&config.tenant)
            .into_iter()
            .filter_map(|p| Some((p.identity.name.as_str().parse().ok()?, p.rtt)))
            .collect();
        let fsync_us = shared.member.counters().avg_write_latency_us;
        let certificates = shared.host.link().local_certificates();
        let certificate =
            certificates.into_iter().find(|c| c.identity.tenant.as_str() == config.tenant);
        let certificate_remaining =
            certificate.map(|c| c.remaining_lifetime(std::time::SystemTime::now()));
        let (local_clone_finding, peer_clone_findings) = crate::clones::findings(shared, &config);
        let keys = certificates::KeyListState::capture(shared.host.link(), &config.tenant);
        let state = shared.state();
        let services = state.shared_services.as_deref().unwrap_or_default();
        runner.findings.extend(services.iter().map(crate::shared_services::SharedService::finding));
        // Without a majority, this member's ledger may lag behind the holder's fence record.
        let applied_index = member_state.is_quorate().then_some(member_state.applied_index);
        let faults = runner.tickets.iter().filter_map(|(name, status)| {
            let fault =
                crate::health::local_ticket_fault(status, state.missing_prerequisites.get(name));
            Some((name.clone(), fault.or_else(|| status.dns.foreign_fence_fault(applied_index?))?))
        });
        let local = LocalAgentState {
            ticket_faults: faults.collect(),
            runner,
            fence_device_findings: state
                .fence_device_findings
                .values()
                .flatten()
                .cloned()
                .collect(),
            resolver_finding: resolver_finding(&config),
            local_clone_finding,
            peer_clone_findings,
            site_comparison: state.site_comparison.clone(),
            nodes_with_other_file: state.nodes_with_other_file.clone(),
            is_disk_full: state.is_disk_full,
            missing_prerequisites: state.missing_prerequisites.clone(),
            peers_with_small_mtu: state.peers_with_small_mtu.clone(),
            alert_hooks: shared.alert_hooks.hook_statuses(),
            start_stop_stats: state.start_stop_stats.clone(),
            probe_statuses: state.probe_statuses.clone(),
            last_handovers: state.last_handovers.clone(),
            alarms: state.alarms.iter().cloned().collect(),
            peer_rtts: rtts,
            peer_links: links,
            headroom,
            fsync_latency: if fsync_us == 0 {
                ASSUMED_FSYNC_LATENCY
            } else {
                Duration::from_micros(fsync_us)
            },
            is_fsync_measured: fsync_us != 0,
            certificate_lifetime_left: certificate_remaining,
            keys: certificates::KeyListState {
                are_files_unusable: state.are_key_files_unusable,
                ..keys.unwrap_or_default()
            },
        };
        drop(state);
        Self { member_state, local, config, ticket_config_indices: OnceLock::new() }
    }
}
