//! Generates fault plans from a seed, and injects their faults. Each fault has a fixed time, so
//! `shrink` can remove any fault without shifting the others.

use std::collections::BTreeMap;

use tierce_tests::random::Random;
use tierce_ticket::command::Command;
use tierce_ticket::entry::Note;
use tierce_ticket::ids::{StoreId, TicketName};
use tierce_ticket::limits::COMMAND_TIMEOUT;
use tierce_ticket::member::{Input, Participation};
use tierce_ticket::timing::{Profile, Timing};

use crate::disk::{DiskHealth, StoreBackup};
use crate::helpers::ticket_name;
use crate::network::Network;
use crate::node::StopDuration;
use crate::{NANOS_PER_MS, World};

pub const TICKET_NAMES: [&str; 2] = ["web", "db"];

#[derive(Clone, Debug)]
pub struct SimConfig {
    pub site_count: usize,
    pub arbitrator_count: usize,
    /// Selects the WAN profile and a one-way latency of 20 to 100 ms, instead of 1 to 5 ms.
    pub is_wan: bool,
    /// Clocks may drift beyond the permitted rate error ρ, and virtual machines may be paused. A
    /// takeover then requires proof that the old holder is down.
    pub has_untrusted_clocks: bool,
}

impl SimConfig {
    pub fn from_seed(seed: u64) -> Self {
        let (sites, arbitrators) = match seed % 3 {
            0 => (3, 2),
            _ => (2, 1),
        };
        Self {
            site_count: sites,
            arbitrator_count: arbitrators,
            is_wan: seed % 4 == 1,
            has_untrusted_clocks: seed % 4 == 2,
        }
    }

    pub fn timing(&self) -> Timing {
        if self.is_wan { Profile::Wan.timing() } else { Profile::MetroFast.timing() }
    }

    pub fn healthy_network(&self) -> Network {
        Network::healthy(if self.is_wan { (20, 100) } else { (1, 5) })
    }
}

/// A fault, a repair or an operator's command. `ticket` indexes `TICKET_NAMES`, and every other
/// `usize` is a node index. `via` is the node that receives the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Crash(usize),
    PowerOff(usize),
    Start(usize),
    Freeze(usize),
    Thaw(usize),
    PauseGuest(usize),
    ResumeGuest(usize),
    Isolate(usize),
    CutOneWay(usize, usize),
    CutBothWays(usize, usize),
    HealNetwork,
    SetNetworkQuality {
        loss_percent: u64,
        duplicate_percent: u64,
        late_percent: u64,
        latency_factor: u64,
    },
    SlowDisk(usize),
    FailDisk(usize),
    RepairDisk(usize),
    CorruptStore(usize),
    WipeStore(usize),
    BackupStore(usize),
    RestoreStore {
        node: usize,
        with_reboot: bool,
    },
    SetClockRate(usize, u64),
    Restart(usize),
    SetSlowStop(usize, bool),
    PowerOffWithProof(usize),
    Grant {
        via: usize,
        ticket: usize,
        to: usize,
    },
    Move {
        via: usize,
        ticket: usize,
        to: usize,
    },
    Revoke {
        via: usize,
        ticket: usize,
    },
    ForcedRevoke {
        via: usize,
        ticket: usize,
    },
    CancelMove {
        via: usize,
        ticket: usize,
    },
    Read {
        via: usize,
    },
    ScalePromiseDuration {
        via: usize,
        percent: u64,
    },
    Admit {
        via: usize,
        node: usize,
    },
    Remove {
        via: usize,
        node: usize,
    },
    ForgeMessageOrEntry {
        liar: usize,
        to: usize,
    },
}

impl Fault {
    pub fn kind_name(&self) -> &'static str {
        match self {
            Self::Crash(_) => "crash",
            Self::PowerOff(_) => "power-off",
            Self::Start(_) => "start",
            Self::Freeze(_) => "freeze",
            Self::Thaw(_) => "thaw",
            Self::PauseGuest(_) => "pause-guest",
            Self::ResumeGuest(_) => "resume-guest",
            Self::Isolate(_) => "cut-off",
            Self::CutOneWay(..) => "cut-one-way",
            Self::CutBothWays(..) => "cut-pair",
            Self::HealNetwork => "heal",
            Self::SetNetworkQuality { .. } => "weather",
            Self::SlowDisk(_) => "slow-disk",
            Self::FailDisk(_) => "fail-disk",
            Self::RepairDisk(_) => "mend-disk",
            Self::CorruptStore(_) => "rot",
            Self::WipeStore(_) => "wipe",
            Self::BackupStore(_) => "backup",
            Self::RestoreStore { .. } => "restore",
            Self::SetClockRate(..) => "clock-rate",
            Self::Restart(_) => "restart",
            Self::SetSlowStop(..) => "slow-stop",
            Self::PowerOffWithProof(_) => "fence",
            Self::Grant { .. } => "grant",
            Self::Move { .. } => "move",
            Self::Revoke { .. } => "revoke",
            Self::ForcedRevoke { .. } => "forced-revoke",
            Self::CancelMove { .. } => "call-off",
            Self::Read { .. } => "read",
            Self::ScalePromiseDuration { .. } => "retime",
            Self::Admit { .. } => "admit",
            Self::Remove { .. } => "remove",
            Self::ForgeMessageOrEntry { .. } => "lie",
        }
    }
}

/// A run of 200 or more seeds fails unless it injected each of these kinds while a ticket was held.
pub const REQUIRED_FAULT_KINDS: [&str; 32] = [
    "crash",
    "power-off",
    "start",
    "freeze",
    "thaw",
    "pause-guest",
    "resume-guest",
    "cut-off",
    "cut-one-way",
    "cut-pair",
    "heal",
    "weather",
    "slow-disk",
    "fail-disk",
    "mend-disk",
    "rot",
    "wipe",
    "backup",
    "restore",
    "clock-rate",
    "restart",
    "slow-stop",
    "fence",
    "grant",
    "move",
    "revoke",
    "forced-revoke",
    "call-off",
    "read",
    "retime",
    "admit",
    "remove",
];

/// Pairs of injection time and fault, sorted by time. Times are in milliseconds since the tickets
/// first ran.
pub type FaultPlan = Vec<(u64, Fault)>;

/// The plan has more than `faults` entries, because most faults are followed by a repair.
pub fn generate_plan(seed: u64, config: &SimConfig, faults: usize) -> FaultPlan {
    let mut rng = Random::new(seed ^ 0xFA_17);
    let promise_ms = config.timing().promise.as_millis() as u64;
    let length_ms = faults as u64 * promise_ms * 2 / 3;
    let mut plan = FaultPlan::new();
    for _ in 0..faults {
        let at = rng.below(length_ms);
        // Cover faults that are both shorter and longer than a lease.
        let duration_ms = match rng.below(5) {
            0 => promise_ms / 2,
            1 => promise_ms,
            2 => 3 * promise_ms,
            3 => rng.below(5 * promise_ms),
            _ => rng.below(promise_ms / 4),
        };
        for (after, fault) in random_fault_sequence(&mut rng, config, duration_ms) {
            plan.push((at + after, fault));
        }
    }
    plan.sort_by_key(|(at, _)| *at);
    plan
}

fn random_fault_sequence(
    rng: &mut Random,
    config: &SimConfig,
    duration_ms: u64,
) -> Vec<(u64, Fault)> {
    let node_count = (config.site_count + config.arbitrator_count) as u64;
    let n = rng.below(node_count) as usize;
    let other = ((n as u64 + 1 + rng.below(node_count - 1)) % node_count) as usize;
    let site = rng.below(config.site_count as u64) as usize;
    let ticket_index = rng.below(TICKET_NAMES.len() as u64) as usize;
    let once = |f| vec![(0, f)];
    let with_repair = |f, m| vec![(0, f), (duration_ms, m)];
    match rng.below(24) {
        0 | 1 => with_repair(Fault::Crash(n), Fault::Start(n)),
        2 => with_repair(Fault::PowerOff(n), Fault::Start(n)),
        3 | 4 => with_repair(Fault::Freeze(n), Fault::Thaw(n)),
        5 => with_repair(Fault::Isolate(n), Fault::HealNetwork),
        6 => with_repair(Fault::CutOneWay(n, other), Fault::HealNetwork),
        7 => with_repair(Fault::CutBothWays(n, other), Fault::HealNetwork),
        8 => {
            let latency_factor = 1 + rng.below(4);
            let (loss, duplicate_percent) = (rng.below(31), rng.below(20));
            once(Fault::SetNetworkQuality {
                loss_percent: loss,
                duplicate_percent,
                late_percent: rng.below(4),
                latency_factor,
            })
        }
        9 => with_repair(Fault::SlowDisk(n), Fault::RepairDisk(n)),
        10 => {
            let repair = (duration_ms, Fault::RepairDisk(n));
            vec![(0, Fault::FailDisk(n)), repair, (duration_ms + 1, Fault::Start(n))]
        }
        11 => vec![
            (0, Fault::CorruptStore(n)),
            (duration_ms, Fault::Crash(n)),
            (duration_ms + 5, Fault::Start(n)),
        ],
        12 => with_repair(Fault::WipeStore(n), Fault::Admit { via: other, node: n }),
        13 => {
            let readmit = (duration_ms + 1, Fault::Admit { via: other, node: n });
            vec![
                (0, Fault::Remove { via: other, node: n }),
                (duration_ms, Fault::WipeStore(n)),
                readmit,
            ]
        }
        14 => with_repair(
            Fault::BackupStore(n),
            Fault::RestoreStore { node: n, with_reboot: rng.chance_percent(50) },
        ),
        15 => with_repair(Fault::Restart(n), Fault::Restart(other)),
        16 => with_repair(Fault::SetSlowStop(n, true), Fault::SetSlowStop(n, false)),
        17 if config.has_untrusted_clocks => {
            with_repair(Fault::PauseGuest(n), Fault::ResumeGuest(n))
        }
        18 if config.has_untrusted_clocks => {
            let rate = 950_000 + rng.below(100_000);
            with_repair(Fault::SetClockRate(n, rate), Fault::SetClockRate(n, 1_000_000))
        }
        19 if config.has_untrusted_clocks => once(Fault::PowerOffWithProof(site)),
        17 | 18 => once(Fault::Grant { via: n, ticket: ticket_index, to: site }),
        19 => once(Fault::Move { via: n, ticket: ticket_index, to: site }),
        20 => {
            let cancel = Fault::CancelMove { via: other, ticket: ticket_index };
            vec![
                (0, Fault::Move { via: n, ticket: ticket_index, to: site }),
                (rng.below(400), cancel),
            ]
        }
        21 => once(Fault::Revoke { via: n, ticket: ticket_index }),
        22 => once(Fault::ForcedRevoke { via: n, ticket: ticket_index }),
        _ if rng.chance_percent(30) => {
            once(Fault::ScalePromiseDuration { via: n, percent: 100 + rng.below(50) })
        }
        _ => once(Fault::Read { via: n }),
    }
}

#[derive(Debug, Default)]
pub struct FaultInjector {
    /// Maps each node that was wiped, corrupted, rolled back or removed to its old store ID. At
    /// most a minority of the nodes is listed, so that the cluster keeps its quorum.
    pub lost_store_by_node: BTreeMap<usize, StoreId>,
    /// For each node whose removal was requested, the time until which that request may still
    /// commit. The node counts as lost until then, because a late commit would remove it even after
    /// its readmission.
    pub removal_commit_deadlines: BTreeMap<usize, u64>,
    pub backups: BTreeMap<usize, StoreBackup>,
}

impl FaultInjector {
    /// Returns `false` if the fault does not apply in the current state.
    pub fn inject(&mut self, w: &mut World, config: &SimConfig, fault: &Fault) -> bool {
        self.prune_recovered_nodes(w);
        match *fault {
            Fault::Crash(n) if w.nodes[n].member.is_some() && !w.nodes[n].is_guest_paused => {
                w.crash_member(n);
            }
            Fault::PowerOff(n) => w.power_off(n),
            Fault::Start(n) if w.nodes[n].member.is_none() && !w.nodes[n].is_guest_paused => {
                w.start_member(n);
            }
            Fault::Freeze(n) if w.nodes[n].is_responsive() => w.freeze_member(n),
            Fault::Thaw(n) if w.nodes[n].is_member_frozen && !w.nodes[n].is_guest_paused => {
                w.thaw_member(n);
            }
            Fault::PauseGuest(n) if !w.nodes[n].is_guest_paused => w.pause_guest(n),
            Fault::ResumeGuest(n) if w.nodes[n].is_guest_paused => w.resume_guest(n),
            Fault::Isolate(n) => w.isolate_node(n),
            Fault::CutOneWay(a, b) => {
                w.network.blocked_links.insert((a, b));
            }
            Fault::CutBothWays(a, b) => w.network.blocked_links.extend([(a, b), (b, a)]),
            Fault::HealNetwork => w.heal_network(),
            Fault::SetNetworkQuality {
                loss_percent: loss,
                duplicate_percent,
                late_percent: late,
                latency_factor,
            } => {
                let base_delay = config.healthy_network().latency_range_ms;
                w.network.latency_range_ms = (base_delay.0, base_delay.1 * latency_factor);
                w.network.loss_percent = loss;
                w.network.duplicate_percent = duplicate_percent;
                w.network.late_message_percent = late;
            }
            Fault::SlowDisk(n) => w.nodes[n].disk.max_latency_ns = 500 * NANOS_PER_MS,
            Fault::FailDisk(n) => w.nodes[n].disk.health = DiskHealth::Failing,
            Fault::RepairDisk(n) => {
                w.nodes[n].disk.max_latency_ns = NANOS_PER_MS;
                w.nodes[n].disk.health = DiskHealth::Healthy;
            }
            Fault::CorruptStore(n) if self.may_lose_store(w, n) => {
                self.lost_store_by_node.insert(n, w.nodes[n].disk.store_id);
                w.nodes[n].disk.is_corrupt = true;
            }
            Fault::WipeStore(n) if self.may_lose_store(w, n) && !w.nodes[n].is_guest_paused => {
                self.lost_store_by_node.entry(n).or_insert(w.nodes[n].disk.store_id);
                self.restart_with_empty_store(w, n);
            }
            Fault::BackupStore(n) => {
                self.backups.insert(n, w.backup_store(n));
            }
            Fault::RestoreStore { node, with_reboot } if self.may_restore_backup(w, node) => {
                let Some(backup) = self.backups.remove(&node) else { return false };
                self.lost_store_by_node.entry(node).or_insert(w.nodes[node].disk.store_id);
                if with_reboot {
                    w.power_off(node);
                } else {
                    w.crash_member(node);
                }
                w.restore_store(node, backup);
                w.start_member(node);
            }
            Fault::SetClockRate(n, ppm) => w.set_clock_rate(n, ppm),
            Fault::Restart(n) => return Self::restart_member(w, n),
            Fault::SetSlowStop(n, slow) => {
                w.nodes[n].stop_duration =
                    if slow { StopDuration::OverBudget } else { StopDuration::WithinBudget };
            }
            Fault::PowerOffWithProof(n) => return Self::power_off_with_proof(w, n),
            Fault::Admit { via, node } if w.nodes[node].is_responsive() => {
                return Self::try_submit(w, via, Self::admit_command(w, node));
            }
            Fault::Remove { via, node } if self.may_lose_store(w, node) => {
                let is_submitted =
                    Self::try_submit(w, via, Command::Remove { name: w.nodes[node].name.clone() });
                if is_submitted {
                    self.lost_store_by_node.entry(node).or_insert(w.nodes[node].disk.store_id);
                    let commit_window = config.timing().promise * 4 + COMMAND_TIMEOUT * 2;
                    self.removal_commit_deadlines
                        .insert(node, w.now + commit_window.as_nanos() as u64);
                }
                return is_submitted;
            }
            Fault::Grant { via, ticket: t, to } => {
                let to = w.nodes[to].name.clone();
                return Self::try_submit(w, via, Command::Grant { name: ticket_name_at(t), to });
            }
            Fault::Move { via, ticket: t, to } => {
                let to = w.nodes[to].name.clone();
                return Self::try_submit(
                    w,
                    via,
                    Command::Move { name: ticket_name_at(t), to, note: Note::new() },
                );
            }
            Fault::Revoke { via, ticket: t } => {
                return Self::try_submit(
                    w,
                    via,
                    Command::Revoke { name: ticket_name_at(t), note: Note::new() },
                );
            }
            Fault::ForcedRevoke { via, ticket: t } => {
                return Self::try_submit(
                    w,
                    via,
                    Command::ForcedRevoke { name: ticket_name_at(t), note: Note::new() },
                );
            }
            Fault::CancelMove { via, ticket: t } => {
                return Self::try_submit(
                    w,
                    via,
                    Command::CancelMove { name: ticket_name_at(t), note: Note::new() },
                );
            }
            Fault::ForgeMessageOrEntry { liar: node, to } => return w.inject_forgery(node, to),
            Fault::Read { via } => return Self::try_submit(w, via, Command::Read),
            Fault::ScalePromiseDuration { via, percent } => {
                let timing = config.timing();
                let promise = timing.promise * percent as u32 / 100;
                return Self::try_submit(w, via, Command::SetTiming(Timing { promise, ..timing }));
            }
            _ => return false,
        }
        true
    }

    /// Removes readmitted nodes from `lost_store_by_node`. Every active member must list the node
    /// as a voter in both its committed and its newest configuration. Otherwise the admission could
    /// still be overwritten, or a removal is pending. Does nothing while a member with an intact
    /// store is down, because its log cannot be inspected.
    pub fn prune_recovered_nodes(&mut self, w: &World) {
        let is_up_or_lost =
            |n: &usize| w.nodes[*n].member.is_some() || self.lost_store_by_node.contains_key(n);
        if !(0..w.nodes.len()).all(|n| is_up_or_lost(&n)) {
            return;
        }
        self.lost_store_by_node.retain(|n, store| {
            let node = &w.nodes[*n];
            let member = node.member.as_ref();
            let is_active = member.is_some_and(|m| *m.participation() == Participation::Active);
            let members = w.nodes.iter().filter_map(|n| n.member.as_ref());
            let is_voter =
                members.filter(|m| *m.participation() == Participation::Active).all(|m| {
                    let configurations =
                        m.ledger().map(|l| [l.committed_configuration().0, l.configuration().0]);
                    configurations.into_iter().flatten().all(|c| {
                        c.member_id(&node.name).is_some_and(|id| {
                            c.is_voter(id)
                                && c.member(id).is_some_and(|m| m.store == node.disk.store_id)
                        })
                    })
                });
            let removing = self.removal_commit_deadlines.get(n).is_some_and(|until| w.now < *until);
            removing
                || node.disk.is_corrupt
                || node.disk.store_id == *store
                || !is_active
                || !is_voter
        });
    }

    fn may_lose_store(&self, w: &World, n: usize) -> bool {
        self.lost_store_by_node.contains_key(&n)
            || self.lost_store_by_node.len() < (w.nodes.len() - 1) / 2
    }

    /// A rollback is reliably detected only if all other members are reachable (R5c).
    fn may_restore_backup(&self, w: &World, n: usize) -> bool {
        let others = || (0..w.nodes.len()).filter(|i| *i != n);
        let is_reachable = |i: usize| w.nodes[i].is_responsive() && w.network.is_connected(i, n);
        self.may_lose_store(w, n)
            && w.nodes[n].is_responsive()
            && others().all(|i| is_reachable(i) && w.network.is_connected(n, i))
    }

    pub fn restart_with_empty_store(&mut self, w: &mut World, n: usize) {
        if w.nodes[n].member.is_some() {
            w.crash_member(n);
        }
        w.wipe_store(n);
        w.start_member(n);
    }

    /// Replaces a running process without a pause, as an upgrade does.
    fn restart_member(w: &mut World, n: usize) -> bool {
        let running = w.nodes[n].is_responsive();
        if running {
            w.crash_member(n);
            w.start_member(n);
        }
        running
    }

    /// Cuts the power of site `n` as a fence device would, and passes the proof to another member.
    /// Returns `false` without doing so if no member knows an open session of the site.
    fn power_off_with_proof(w: &mut World, n: usize) -> bool {
        let session = w.nodes.iter().find_map(|x| {
            let registry = x.member.as_ref()?.registry()?;
            registry.newest_open_session(&w.nodes[n].name)
        });
        let Some(session) = session else { return false };
        w.power_off(n);
        // Giving the proof to one member is enough, because that member forwards it to the others.
        if let Some(i) = (0..w.nodes.len()).find(|i| *i != n && w.nodes[*i].is_responsive()) {
            w.step_member(i, Input::PowerOffConfirmed(session));
        }
        true
    }

    pub fn admit_command(w: &World, node: usize) -> Command {
        let n = &w.nodes[node];
        let addresses = vec![format!("{}:1", n.name)];
        Command::Admit { name: n.name.clone(), role: n.role, store: StoreId::default(), addresses }
    }

    fn try_submit(w: &mut World, via: usize, command: Command) -> bool {
        let is_responsive = w.nodes[via].is_responsive();
        if is_responsive {
            w.submit_command(via, command);
        }
        is_responsive
    }
}

fn ticket_name_at(index: usize) -> TicketName {
    ticket_name(TICKET_NAMES[index])
}
