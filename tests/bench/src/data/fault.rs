//! Random faults for the database benchmark: selection, injection and removal.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_rig::data_store::{DB_TICKET_NAME, ReplicatedSites};
use tierce_rig::limits::BACKGROUND_MOVE_TIMEOUT;
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, other_site};
use tierce_rig::{Disk, FakeWallClock, FrozenMachine, Random};

use super::downtime::DatabaseCluster as _;
use super::under_tierce::TierceDatabase;

const SERVER_PROCESSES: [&str; 3] = ["postgres", "mariadbd", "valkey-server"];
const SECONDS_PER_HOUR: f64 = 3_600.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum FaultKind {
    /// SIGKILL to the agent or the arbitrator.
    KillAgent,
    /// SIGKILL to the guard.
    KillGuard,
    /// SIGKILL to the server, or to one of its children.
    KillServer,
    /// SIGSTOP to the agent or the arbitrator.
    FreezeAgent,
    /// SIGSTOP to all processes of the server.
    FreezeServer,
    /// All processes of a machine are frozen, the guard included.
    FreezeMachine,
    /// Drop all packets to and from one member.
    Cut,
    /// Partition the sites from each other. Both still reach the arbitrator.
    CutSites,
    /// Cut a machine's power. Its disks lose unsynced writes.
    Power,
    /// SIGTERM to the agent or the arbitrator, and a new start.
    Restart,
    /// Fill the database disk, and in half of the cases the agent's disk too.
    DiskFull,
    /// Step the agent's wall clock by up to an hour, and back. Outside a soak, the server's too.
    ClockJump,
    /// The operator moves the ticket.
    Move,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) target_member: usize,
    /// Measured from the start of the round.
    pub(super) start_offset: Duration,
    pub(super) end_offset: Duration,
    /// A random value from 0 to 1 that selects the process to kill, the disks or the clock step.
    pub(super) random_fraction: f64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kind,
            target_member: member,
            start_offset,
            end_offset,
            random_fraction: variation,
        } = self;
        write!(
            f,
            "{kind} {} {start_offset:.1?} to {end_offset:.1?} ({variation:.2})",
            MEMBER_NAMES[*member]
        )
    }
}

impl Fault {
    /// Biased towards faults that hit the primary and outlast the promise time T.
    pub(super) fn random(
        kind: FaultKind,
        random: &mut Random,
        primary: usize,
        promise: Duration,
    ) -> Self {
        use FaultKind::{Cut, FreezeAgent, KillAgent, Move, Power, Restart};
        let can_hit_arbitrator = matches!(kind, KillAgent | FreezeAgent | Cut | Power | Restart);
        let member = match random.fraction() {
            p if p < 0.7 && kind != Move => primary,
            p if p < 0.9 || !can_hit_arbitrator => other_site(primary),
            _ => ARBITRATOR,
        };
        let start_offset = random.duration_up_to(promise);
        let min_duration = match kind {
            // PostgreSQL notices a full disk only when it needs the next WAL segment.
            FaultKind::DiskFull => promise * 2,
            // A move that outlasts its round counts against the next.
            Move => BACKGROUND_MOVE_TIMEOUT,
            _ => promise / 4,
        };
        let end_offset = start_offset + min_duration + random.duration_up_to(promise * 2);
        Self {
            kind,
            target_member: member,
            start_offset,
            end_offset,
            random_fraction: random.fraction(),
        }
    }

    /// Delays this fault so that it can hit the takeover or rejoin that `first` causes. On the same
    /// member, it starts only after `first` has ended.
    pub(super) fn delayed_after(self, first: &Self, delay: Duration) -> Self {
        let delay =
            if self.target_member == first.target_member { first.end_offset } else { delay };
        Self {
            start_offset: self.start_offset + delay,
            end_offset: self.end_offset + delay,
            ..self
        }
    }

    /// For `FreezeMachine`, returns a handle that thaws the machine on drop. Network cuts are not
    /// applied here: the caller sets the link rules according to `cuts_link`.
    pub(super) fn inject(
        &self,
        sites: &mut ReplicatedSites,
        clocks: &[FakeWallClock],
    ) -> anyhow::Result<Option<FrozenMachine>> {
        let (member, cluster) = (self.target_member, &mut sites.cluster);
        match self.kind {
            FaultKind::KillAgent => cluster.kill_daemon(member),
            FaultKind::KillGuard => drop(cluster.kill_guard(member)),
            FaultKind::KillServer => {
                let processes = server_pids(sites, member);
                let child =
                    ((self.random_fraction - 0.5).max(0.0) * 2.0 * processes.len() as f64) as usize;
                signal_all(processes.get(child), Signal::SIGKILL);
            }
            FaultKind::FreezeAgent => cluster.set_daemon_frozen(member, true)?,
            FaultKind::FreezeServer => signal_all(&server_pids(sites, member), Signal::SIGSTOP),
            FaultKind::FreezeMachine => {
                return Ok(Some(FrozenMachine::freeze(cluster.machine(member))?));
            }
            FaultKind::Cut | FaultKind::CutSites => {}
            FaultKind::Power => sites.power_cut(member)?,
            FaultKind::Restart => cluster.restart_daemon(member)?,
            FaultKind::DiskFull => self.affected_disks(sites).try_for_each(Disk::fill)?,
            FaultKind::ClockJump => {
                clocks[member]
                    .set_offset(((self.random_fraction * 2.0 - 1.0) * SECONDS_PER_HOUR) as i64)?;
            }
            FaultKind::Move => cluster.move_in_background(DB_TICKET_NAME, member)?,
        }
        Ok(None)
    }

    /// Removes only the cause of the fault. The cluster must recover without an operator command.
    pub(super) fn revert(
        &self,
        database: &mut TierceDatabase,
        clocks: &[FakeWallClock],
    ) -> anyhow::Result<()> {
        let sites = &mut database.0;
        let (member, cluster) = (self.target_member, &mut sites.cluster);
        match self.kind {
            FaultKind::KillAgent => cluster.start_daemon(member)?,
            // The guard may have killed the daemon in the meantime.
            FaultKind::FreezeAgent => drop(cluster.set_daemon_frozen(member, false)),
            FaultKind::FreezeServer => signal_all(&server_pids(sites, member), Signal::SIGCONT),
            FaultKind::Power => database.power_on(member)?,
            FaultKind::DiskFull => self.affected_disks(sites).try_for_each(Disk::remove_filler)?,
            FaultKind::ClockJump => clocks[member].set_offset(0)?,
            _ => {}
        }
        Ok(())
    }

    /// Whether this fault alone leaves the primary healthy and with a majority.
    pub(super) fn spares(&self, primary: usize) -> bool {
        self.kind == FaultKind::CutSites
            || self.kind != FaultKind::Move && self.target_member != primary
    }

    pub(super) fn cuts_link(&self, from: usize, to: usize) -> bool {
        match self.kind {
            FaultKind::Cut | FaultKind::Power => {
                from == self.target_member || to == self.target_member
            }
            FaultKind::CutSites => from < ARBITRATOR && to < ARBITRATOR,
            _ => false,
        }
    }

    fn affected_disks<'a>(&self, sites: &'a ReplicatedSites) -> impl Iterator<Item = &'a Disk> {
        let agent_disk =
            sites.cluster.disk(self.target_member).filter(|_| self.random_fraction < 0.5);
        sites.disk(self.target_member).into_iter().chain(agent_disk)
    }
}

/// Ordered by age, oldest process first.
fn server_pids(sites: &ReplicatedSites, site: usize) -> Vec<Pid> {
    let processes = sites.cluster.machine(site).processes().into_iter();
    processes
        .filter(|(_, name)| SERVER_PROCESSES.contains(&name.as_str()))
        .map(|(pid, _)| pid)
        .collect()
}

fn signal_all<'a>(processes: impl IntoIterator<Item = &'a Pid>, signal: Signal) {
    for pid in processes {
        let _ = kill(*pid, signal); // the process may have exited
    }
}
