//! Collects a snapshot of all tenants for `tenant list`, the metrics and the health check.
//!
//! A query runs on the member's own task, and so takes time from the protocol. A snapshot is
//! therefore reused for half a second.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Instant, SystemTime};

use tierce_api::control::{AlarmView, TenantView};
use tierce_link::memory::{MemoryAccount, MeteredAllocator};
use tierce_link::{Tenant, TenantCountersSnapshot};
use tierce_member::{MemberCountersSnapshot, MemberHandle};
use tierce_ticket::ids::MemberName;
use tierce_ticket::member::{Alarm, Member, Participation};
use tierce_ticket::registry::{Registry, Ticket};
use tokio::time::timeout;

use crate::limits::{MEMBER_QUERY_TIMEOUT, SNAPSHOT_CACHE_TTL};
use crate::supervisor::TenantSupervisor;
use crate::tenant::{AlarmRecord, RunState, TenantState};
use crate::time_format;

tierce_ticket::keywords! {
    /// A tenant's member votes only while `Serving`.
    pub enum Phase {
        Serving = "serving",
        Waiting = "waiting",
        Stopped = "stopped",
    }
}

#[allow(clippy::struct_excessive_bools)] // independent observations
#[derive(Clone, Debug)]
pub(crate) struct TenantSnapshot {
    pub(crate) name: String,
    pub(crate) phase: Phase,
    /// Displayed after the phase. Empty if there is nothing to report.
    pub(crate) phase_detail: String,
    pub(crate) connection_count: u32,
    pub(crate) ticket_count: u32,
    /// Tickets that should have a holder but have none. Always 0 without quorum.
    pub(crate) unheld_ticket_count: u32,
    pub(crate) is_quorate: bool,
    pub(crate) is_local_disk_stalled: bool,
    pub(crate) applied_index: u64,
    pub(crate) member_counters: MemberCountersSnapshot,
    pub(crate) store_bytes: u64,
    pub(crate) is_over_quota: bool,
    pub(crate) not_admitted_reason: Option<String>,
    pub(crate) throttle_counters: TenantCountersSnapshot,
    pub(crate) certificate_expires_at: Option<SystemTime>,
    pub(crate) certificate_expiring: bool,
    pub(crate) alarms: Vec<AlarmView>,
    pub(crate) alarms_total: u64,
}

impl TenantSnapshot {
    pub(crate) fn to_view(&self) -> TenantView {
        let state = match self.phase_detail.as_str() {
            "" => self.phase.to_string(),
            phase_detail => format!("{}: {phase_detail}", self.phase),
        };
        let account = MemoryAccount::for_tenant(&self.name);
        TenantView {
            name: self.name.clone(),
            state,
            connection_count: self.connection_count,
            ticket_count: self.ticket_count,
            renewals: self.member_counters.lease_renewals_received,
            refused_connections: self.throttle_counters.connections_refused,
            datagrams_over_quota: self.throttle_counters.datagrams_over_quota,
            delayed_frames: self.throttle_counters.frames_delayed,
            store_bytes: self.store_bytes,
            memory_bytes: MeteredAllocator::is_installed().then(|| account.used_bytes() as u64),
            messages_over_memory: account.budget_refusal_count() as u64,
        }
    }
}

#[derive(Default)]
pub(crate) struct TenantSnapshotCache {
    latest_snapshots: Mutex<Option<(Instant, Arc<Vec<TenantSnapshot>>)>>,
    refresh_lock: tokio::sync::Mutex<()>,
}

impl TenantSnapshotCache {
    /// Returns the cached snapshot if it is younger than `SNAPSHOT_CACHE_TTL`, and takes a new one
    /// otherwise.
    pub(crate) async fn get_or_refresh(
        &self,
        tenants: &TenantSupervisor,
    ) -> Arc<Vec<TenantSnapshot>> {
        let _guard = self.refresh_lock.lock().await;
        let is_fresh =
            |(at, _): &&(Instant, Arc<Vec<TenantSnapshot>>)| at.elapsed() < SNAPSHOT_CACHE_TTL;
        if let Some((_, last)) = self
            .latest_snapshots
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
            .filter(is_fresh)
        {
            return last.clone();
        }
        let snapshots = Arc::new(snapshot_tenants(tenants).await);
        let mut last = self.latest_snapshots.lock().unwrap_or_else(PoisonError::into_inner);
        *last = Some((Instant::now(), snapshots.clone()));
        snapshots
    }

    /// Bypasses the cache, so that an operator sees a change immediately.
    pub(crate) async fn refresh(&self, tenants: &TenantSupervisor) -> Arc<Vec<TenantSnapshot>> {
        *self.latest_snapshots.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.get_or_refresh(tenants).await
    }
}

struct MemberStatus {
    participation: Participation,
    lacks_confirmations_after_move: bool,
    stalled_disks: Vec<MemberName>,
    is_local_disk_stalled: bool,
    is_quorate: bool,
    ticket_count: u32,
    unheld_ticket_count: u32,
    applied_index: u64,
}

/// Returns `true` if the member is active, knows the ledger's leader and can reach a majority of
/// the voters.
fn is_quorate(m: &Member) -> bool {
    let is_reachable =
        |name: &MemberName| *name == m.settings().name || m.peer_hello(name).is_some();
    *m.participation() == Participation::Active
        && m.leader().is_some()
        && m.ledger().is_some_and(|l| l.configuration().0.has_reachable_majority(is_reachable))
}

async fn query_member_status(member: &MemberHandle) -> Option<MemberStatus> {
    let query = member.inspect(|m, now| {
        let count = |predicate: fn(&Ticket) -> bool| {
            let tickets = m.registry().into_iter().flat_map(Registry::tickets);
            u32::try_from(tickets.filter(|t| predicate(t)).count()).unwrap_or(u32::MAX)
        };
        let quorate = is_quorate(m);
        MemberStatus {
            participation: m.participation().clone(),
            lacks_confirmations_after_move: m.lacks_confirmations_after_move(),
            is_quorate: quorate,
            stalled_disks: m.stalled_disks(now),
            is_local_disk_stalled: m.disk_stall(now).is_some(),
            ticket_count: count(|_| true),
            unheld_ticket_count: if quorate { count(Ticket::needs_holder) } else { 0 },
            applied_index: m.registry().map_or(0, |d| d.last_applied().0),
        }
    });
    timeout(MEMBER_QUERY_TIMEOUT, query).await.ok().flatten()
}

async fn snapshot_tenants(tenants: &TenantSupervisor) -> Vec<TenantSnapshot> {
    let mut connected = std::collections::HashMap::<String, u32>::new();
    let link = tenants.host.link();
    for peer in link.connected_peers() {
        *connected.entry(peer.identity.tenant.to_string()).or_default() += 1;
    }
    let now = SystemTime::now();
    let entries: Vec<(TenantSnapshot, Option<MemberHandle>)> = tenants
        .lock_tenant_states()
        .iter()
        .map(|(name, entry)| {
            let connections = connected.get(name).copied().unwrap_or(0);
            (snapshot_from_state(name, entry, connections, now), entry.member.clone())
        })
        .collect();
    let mut snapshots = Vec::with_capacity(entries.len());
    for (mut snapshot, member) in entries {
        let counters = Tenant::new(&snapshot.name).ok().and_then(|t| link.tenant_counters(&t));
        snapshot.throttle_counters = counters.unwrap_or_default();
        if let Some(member) = member {
            merge_member_status(&mut snapshot, query_member_status(&member).await, now);
        }
        snapshots.push(snapshot);
    }
    snapshots
}

/// Ticket counts and quorum are left at zero for `merge_member_status` to fill in.
fn snapshot_from_state(
    name: &str,
    entry: &TenantState,
    connection_count: u32,
    now: SystemTime,
) -> TenantSnapshot {
    let (phase, phase_detail) = match &entry.run_state {
        RunState::Serving => (
            Phase::Serving,
            entry.quota_excess.clone().map_or(String::new(), |o| format!("over quota: {o}")),
        ),
        RunState::Stopped { reason, store_locked: true, .. } => {
            (Phase::Stopped, format!("{reason}; {}", crate::tenant::STORE_LOCKED_HINT))
        }
        RunState::Stopped { reason, cause: crate::tenant::StopCause::Other, .. } => {
            (Phase::Stopped, format!("{reason}; to try again: systemctl reload tierce-arbitrator"))
        }
        RunState::Stopped { reason, .. } => (Phase::Stopped, reason.clone()),
    };
    let alarm = |n: &AlarmRecord| AlarmView {
        raised_at: time_format::format_utc(n.raised_at),
        text: n.text.clone(),
    };
    TenantSnapshot {
        name: name.to_owned(),
        phase,
        phase_detail,
        connection_count,
        ticket_count: 0,
        unheld_ticket_count: 0,
        is_quorate: false,
        is_local_disk_stalled: false,
        applied_index: 0,
        member_counters: entry.cumulative_counters(),
        store_bytes: entry.store_bytes,
        is_over_quota: entry.quota_excess.is_some(),
        not_admitted_reason: entry.not_admitted_reason.clone(),
        throttle_counters: TenantCountersSnapshot::default(),
        certificate_expires_at: entry.certificate.as_ref().map(|c| c.not_after),
        certificate_expiring: entry
            .certificate
            .as_ref()
            .is_some_and(|c| c.needs_expiry_warning(now)),
        alarms: entry.alarms.iter().map(alarm).collect(),
        alarms_total: entry.alarms_total,
    }
}

/// `status` is `None` if the member did not respond in time.
fn merge_member_status(
    snapshot: &mut TenantSnapshot,
    status: Option<MemberStatus>,
    now: SystemTime,
) {
    let Some(status) = status else {
        snapshot.phase = Phase::Waiting;
        snapshot.phase_detail = String::from("its member does not answer");
        return;
    };
    (snapshot.ticket_count, snapshot.applied_index) = (status.ticket_count, status.applied_index);
    (snapshot.is_quorate, snapshot.unheld_ticket_count) =
        (status.is_quorate, status.unheld_ticket_count);
    let mut parts: Vec<String> = Vec::new();
    match status.participation {
        Participation::Active => {}
        Participation::NoCluster if snapshot.connection_count == 0 => {
            snapshot.phase = Phase::Waiting;
            parts.push("no member has connected yet; next: start the tenant's agents".to_owned());
        }
        Participation::NoCluster | Participation::ConfirmingStore
            if snapshot.not_admitted_reason.is_some() =>
        {
            snapshot.phase = Phase::Waiting;
            parts.extend(snapshot.not_admitted_reason.take());
        }
        Participation::NoCluster => {
            snapshot.phase = Phase::Waiting;
            parts.push("the cluster is not founded yet: all planned members must be up".to_owned());
        }
        Participation::ConfirmingStore if status.lacks_confirmations_after_move => {
            snapshot.phase = Phase::Waiting;
            parts.push(Alarm::StoreOnOtherMachine.to_string());
        }
        Participation::ConfirmingStore => {
            snapshot.phase = Phase::Waiting;
            parts.push("a peer must confirm that this store is not an older copy (R5c)".to_owned());
        }
        Participation::OutOfService(alarm) => {
            snapshot.phase = Phase::Stopped;
            parts.push(alarm.to_string());
        }
    }
    snapshot.is_local_disk_stalled = status.is_local_disk_stalled;
    parts.extend(status.stalled_disks.iter().map(|name| format!("the disk of {name} is stalled")));
    if !snapshot.phase_detail.is_empty() {
        parts.push(std::mem::take(&mut snapshot.phase_detail));
    }
    if let Some(expires_at) =
        snapshot.certificate_expires_at.filter(|_| snapshot.certificate_expiring)
    {
        parts.push(match expires_at.duration_since(now) {
            Ok(remaining) if !remaining.is_zero() => {
                format!("certificate expires in {}", time_format::format_duration(remaining))
            }
            _ => "certificate has expired: peers refuse new connections".to_owned(),
        });
    }
    snapshot.phase_detail = parts.join("; ");
}
