//! A copy of the member's state at one moment, as plain data.
//!
//! The member's task must renew leases, so nothing may occupy it for long. One short read copies
//! what is needed. Views are then built from the copy, outside that task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_ticket::configuration::{Configuration, Role};
use tierce_ticket::entry::FenceTarget;
use tierce_ticket::failover::SiteIneligibility;
use tierce_ticket::holder::{Holder, VoterLeaseStatus};
use tierce_ticket::ids::{
    ClusterId, MemberId, MemberName, SessionId, StoreId, Term, TicketId, TicketName,
};
use tierce_ticket::member::{Member, Participation};
use tierce_ticket::quorum;
use tierce_ticket::registry::{Registry, Ticket};
use tierce_ticket::time::{ClockReadings, HolderTime};

use crate::limits::MAX_TICKETS_SHOWING_ELIGIBILITY;

/// The tickets for which to check each site's eligibility.
#[derive(Clone, Debug)]
pub(crate) enum EligibilityScope {
    /// Limited to the first `MAX_TICKETS_SHOWING_ELIGIBILITY` tickets.
    All,
    Ticket(TicketName),
    None,
}

/// The values from a connected peer's hello message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerSnapshot {
    pub(crate) store_id: StoreId,
    pub(crate) config_digest: [u8; 16],
    pub(crate) wall_ms: u64,
    pub(crate) has_joined_cluster: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct MemberSnapshot {
    pub(crate) now: ClockReadings,
    pub(crate) local_name: MemberName,
    pub(crate) config_digest: [u8; 16],
    pub(crate) participation: Participation,
    pub(crate) lacks_confirmations_after_move: bool,
    pub(crate) awaits_previous_lease: bool,
    pub(crate) cluster_and_member_id: Option<(ClusterId, MemberId)>,
    pub(crate) leader: Option<MemberName>,
    pub(crate) is_leader: bool,
    pub(crate) registry: Option<Registry>,
    /// The index of the last ledger entry that this member has applied.
    pub(crate) applied_index: u64,
    /// The newest membership in this member's log, which may not be committed yet.
    pub(crate) ledger_configuration: Option<Configuration>,
    /// This site's session.
    pub(crate) session: Option<SessionId>,
    pub(crate) lease_deadline: Option<HolderTime>,
    pub(crate) distrusts_clock: bool,
    pub(crate) voter_leases: Vec<VoterLeaseStatus>,
    pub(crate) connected_peers: BTreeMap<MemberName, PeerSnapshot>,
    /// The sessions and tickets for which the failover controller is collecting fence votes. Empty
    /// unless this member is the leader.
    pub(crate) pending_fence_targets: BTreeSet<FenceTarget>,
    /// Covers only the promises that this member has given as a voter.
    pub(crate) promise_remaining: BTreeMap<SessionId, Duration>,
    /// `Ok` holds the session to which the ticket could be granted.
    pub(crate) eligibility:
        BTreeMap<TicketId, BTreeMap<MemberName, Result<SessionId, SiteIneligibility>>>,
    /// Has an entry for each site with an open session, even without findings.
    pub(crate) live_site_findings: BTreeMap<MemberName, Vec<Finding>>,
    pub(crate) fence_votes_cast: u64,
    pub(crate) stalled_disks: Vec<MemberName>,
}

impl MemberSnapshot {
    /// Runs on the member's task, and clones the whole registry.
    pub(crate) fn capture(member: &Member, now: ClockReadings, scope: &EligibilityScope) -> Self {
        Self {
            registry: member.registry_with_progress(),
            eligibility: evaluate_eligibility(member, now, scope),
            ..Self::capture_without_tickets(member, now)
        }
    }

    /// Omits the registry and the eligibility, so the cost does not depend on the number of
    /// tickets.
    pub(crate) fn capture_without_tickets(member: &Member, now: ClockReadings) -> Self {
        let registry = member.registry();
        let holder = member.holder();
        let configuration = member.ledger().map(|l| l.configuration().0.clone());
        let peers = member.peer_names().cloned().filter_map(|name| {
            let hello = member.peer_hello(&name)?;
            let (store, digest, wall_ms) = (hello.store, hello.config_digest, hello.wall_ms);
            Some((
                name,
                PeerSnapshot {
                    store_id: store,
                    config_digest: digest,
                    wall_ms,
                    has_joined_cluster: hello.config_index.0 > 0,
                },
            ))
        });
        let promises =
            registry.into_iter().flat_map(Registry::open_sessions).filter_map(|(id, _)| {
                member.promises().map(|p| (id, p.remaining_promise_time(now.voter, id)))
            });
        Self {
            now,
            local_name: member.settings().name.clone(),
            config_digest: member.settings().config_digest,
            participation: member.participation().clone(),
            lacks_confirmations_after_move: member.lacks_confirmations_after_move(),
            awaits_previous_lease: member.holder().is_some_and(Holder::awaits_previous_lease),
            cluster_and_member_id: member.cluster_and_member_id(),
            leader: member.leader().cloned(),
            is_leader: member.is_ready_leader(),
            session: holder.and_then(Holder::session),
            lease_deadline: holder.and_then(Holder::lease_deadline),
            distrusts_clock: holder.is_some_and(Holder::distrusts_clock),
            voter_leases: holder.map_or_default(|h| h.voter_leases().collect()),
            connected_peers: peers.collect(),
            pending_fence_targets: member
                .failover_controller()
                .map_or_default(|s| s.fence_targets().collect()),
            promise_remaining: promises.collect(),
            eligibility: BTreeMap::new(),
            live_site_findings: registry.map_or_default(live_site_findings),
            stalled_disks: member.stalled_disks(now),
            fence_votes_cast: member.promises().map_or(0, |p| p.fence_votes().count() as u64),
            applied_index: registry.map_or(0, |registry| registry.last_applied().0),
            registry: None,
            ledger_configuration: configuration,
        }
    }

    /// Returns true if this member takes part, knows a leader, and is connected to a majority.
    pub(crate) fn is_quorate(&self) -> bool {
        self.participation == Participation::Active
            && self.leader.is_some()
            && self.reaches_majority()
    }

    /// Counts this member and the connected voters. A leader is not required.
    pub(crate) fn reaches_majority(&self) -> bool {
        let reached =
            |name: &MemberName| *name == self.local_name || self.connected_peers.contains_key(name);
        self.ledger_configuration.as_ref().is_some_and(|c| c.has_reachable_majority(reached))
    }

    pub(crate) fn no_quorum_reason(&self) -> String {
        match &self.participation {
            Participation::NoCluster if self.is_awaiting_admission() => {
                "the cluster does not know this member's store".to_owned()
            }
            Participation::NoCluster => "this member has no cluster yet".to_owned(),
            Participation::ConfirmingStore if self.lacks_confirmations_after_move => {
                "its store comes from another machine, which may still run".to_owned()
            }
            Participation::ConfirmingStore if self.connected_peers.is_empty() => {
                "no other member has answered since the restart".to_owned()
            }
            Participation::ConfirmingStore => {
                "after a restart, it waits up to one lease for all members to answer".to_owned()
            }
            Participation::OutOfService(alarm) => alarm.to_string(),
            Participation::Active => {
                let missing = self.disconnected_voters().join(", ");
                let all_connected = missing.is_empty();
                if all_connected {
                    "no leader is known".to_owned()
                } else {
                    format!("{missing} cannot be reached")
                }
            }
        }
    }

    /// Returns true if a voter is connected with a store other than the admitted one. It then has
    /// no vote (R5a).
    pub(crate) fn has_unadmitted_store(&self, name: &MemberName) -> bool {
        let voters = self.ledger_configuration.iter().flat_map(|c| c.voters.values());
        let known = voters.filter(|m| m.name == *name).map(|m| m.store).next();
        let presented = self.connected_peers.get(name).map(|p| p.store_id);
        known.zip(presented).is_some_and(|(known, presented)| known != presented)
    }

    /// Returns true if this member has not joined a cluster, although a connected peer belongs to
    /// one.
    pub(crate) fn is_awaiting_admission(&self) -> bool {
        self.participation == Participation::NoCluster
            && self.connected_peers.values().any(|peer| peer.has_joined_cluster)
    }

    pub(crate) fn disconnected_voters(&self) -> Vec<String> {
        let voters = self.ledger_configuration.iter().flat_map(|c| c.voters.values());
        voters
            .filter(|m| m.name != self.local_name && !self.connected_peers.contains_key(&m.name))
            .map(|m| m.name.to_string())
            .collect()
    }

    /// In a cluster of two sites, returns the other site if it has not rejoined since this site
    /// forced a grant.
    pub(crate) fn site_missing_since_forced_grant(&self) -> Option<&MemberName> {
        let (_, other) = self.ledger_configuration.as_ref()?.site_lagging_after_forced_grant()?;
        Some(&other.name).filter(|name| **name != self.local_name)
    }

    pub(crate) fn voting_sites(&self) -> Vec<MemberName> {
        let voters = self.ledger_configuration.iter().flat_map(|c| c.voters.values());
        voters.filter(|m| m.role == Role::Site).map(|m| m.name.clone()).collect()
    }

    /// May differ from the timing in the configuration file. `None` until this member has joined a
    /// cluster.
    pub(crate) fn ledger_timing(&self) -> Option<tierce_ticket::timing::Timing> {
        self.ledger_configuration.as_ref().map(|c| c.timing)
    }

    pub(crate) fn ticket(&self, name: &str) -> Option<&Ticket> {
        self.registry
            .as_ref()
            .and_then(|registry| registry.tickets().find(|t| t.name.as_str() == name))
    }

    pub(crate) fn voter_lease(&self, name: &MemberName) -> Option<&VoterLeaseStatus> {
        let id = self.ledger_configuration.as_ref()?.member_id(name)?;
        self.voter_leases.iter().find(|v| v.voter == id)
    }

    /// The round-trip time to the slowest voter that a majority needs. This member counts as zero.
    pub(crate) fn majority_rtt(&self) -> Option<Duration> {
        let c = self.ledger_configuration.as_ref()?;
        let mut rtts: Vec<Duration> = self.voter_leases.iter().filter_map(|v| v.rtt).collect();
        rtts.sort_unstable();
        rtts.get(quorum::majority_size(c.voters.len()) - 1).copied()
    }
}

pub(crate) fn evaluate_eligibility(
    member: &Member,
    now: ClockReadings,
    scope: &EligibilityScope,
) -> BTreeMap<TicketId, BTreeMap<MemberName, Result<SessionId, SiteIneligibility>>> {
    let Some(registry) = member.registry() else { return BTreeMap::new() };
    let tickets: Vec<TicketId> = match scope {
        EligibilityScope::None => Vec::new(),
        EligibilityScope::Ticket(name) => {
            registry.ticket_by_name(name).map(|t| t.id).into_iter().collect()
        }
        EligibilityScope::All => {
            registry.tickets().take(MAX_TICKETS_SHOWING_ELIGIBILITY).map(|t| t.id).collect()
        }
    };
    let sites = registry.voting_site_names();
    let by_site = |id: TicketId| {
        sites
            .iter()
            .map(|s| (s.clone(), member.eligible_session_at(now, id, s)))
            .collect::<BTreeMap<_, _>>()
    };
    tickets.into_iter().map(|id| (id, by_site(id))).collect()
}

/// Has an entry for each site with an open session, even without findings.
pub(crate) fn live_site_findings(registry: &Registry) -> BTreeMap<MemberName, Vec<Finding>> {
    let findings = |site: &MemberName| {
        registry.site_report(site).map_or_default(|report| report.findings.clone())
    };
    registry.open_sessions().map(|(_, s)| (s.site.clone(), findings(&s.site))).collect()
}

/// A cheap snapshot of one ticket, for a client that waits for a command to complete.
#[derive(Clone, Debug)]
pub(crate) struct TicketSnapshot {
    pub(crate) ticket: Option<Ticket>,
    pub(crate) is_quorate: bool,
    pub(crate) no_quorum_reason: String,
}

impl TicketSnapshot {
    pub(crate) fn capture(member: &Member, name: &TicketName) -> Self {
        let is_quorate =
            member.leader().is_some() && *member.participation() == Participation::Active;
        Self {
            ticket: member.registry().and_then(|registry| registry.ticket_by_name(name)).cloned(),
            is_quorate,
            no_quorum_reason: if is_quorate {
                String::new()
            } else {
                "no majority is reached".to_owned()
            },
        }
    }

    pub(crate) fn holder(&self) -> Option<(MemberName, Term)> {
        let t = self.ticket.as_ref()?;
        t.holder().map(|grant| (grant.site.clone(), grant.term))
    }
}
