//! The faults: what is done to whom, and how it ends.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_rig::data::{Sites, TICKET};
use tierce_rig::tierce::{NAMES, THIRD, other};
use tierce_rig::{Disk, Frozen, Random, WallClock};

const HOUR_SECONDS: f64 = 3_600.0;

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Kind {
    /// SIGKILL to the agent or the arbitrator.
    KillAgent,
    /// SIGKILL to the guard.
    KillGuard,
    /// SIGKILL to the postmaster, or to one of its children.
    KillServer,
    /// SIGSTOP to the agent or the arbitrator.
    FreezeAgent,
    /// SIGSTOP to all processes of PostgreSQL.
    FreezeServer,
    /// All processes of a machine are frozen, the guard included.
    FreezeMachine,
    /// Nothing leaves or reaches a member.
    Cut,
    /// The sites do not reach each other. Both reach the arbitrator.
    CutSites,
    /// A machine ends at once, and its disks lose what was not on them.
    Power,
    /// SIGTERM to the agent or the arbitrator, and a new start.
    Restart,
    /// The store's disk is full, and half of the time the agent's, too.
    DiskFull,
    /// The wall clock of the agent and the server steps by up to an hour, there and back.
    ClockJump,
    /// The operator moves the ticket.
    Move,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// One fault of a round.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) member: usize,
    /// Since the round's beginning.
    pub(super) begins: Duration,
    pub(super) ends: Duration,
    /// Chooses within the kind, from 0 to 1.
    pub(super) much: f64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, member, begins, ends, much } = self;
        write!(f, "{kind} {} {begins:.1?} to {ends:.1?} ({much:.2})", NAMES[*member])
    }
}

impl Fault {
    /// Chooses the victim, the time and the length. Mostly the primary has it, for longer than T.
    pub(super) fn draw(kind: Kind, random: &mut Random, primary: usize, promise: Duration) -> Self {
        use Kind::{Cut, FreezeAgent, KillAgent, Move, Power, Restart};
        let of_all = matches!(kind, KillAgent | FreezeAgent | Cut | Power | Restart);
        let member = match random.fraction() {
            p if p < 0.7 && kind != Move => primary,
            p if p < 0.9 || !of_all => other(primary),
            _ => THIRD,
        };
        let begins = random.up_to(promise);
        // A full disk hurts only when the server needs the next segment of its log.
        let least = if kind == Kind::DiskFull { promise * 2 } else { promise / 4 };
        let ends = begins + least + random.up_to(promise * 2);
        Self { kind, member, begins, ends, much: random.fraction() }
    }

    /// Puts it off, so that it can meet the takeover or the rejoin after another fault. A member
    /// has one fault at a time.
    pub(super) fn following(self, first: &Self, delay: Duration) -> Self {
        let delay = if self.member == first.member { first.ends } else { delay };
        Self { begins: self.begins + delay, ends: self.ends + delay, ..self }
    }

    /// Does it. A frozen machine goes on when the result is dropped.
    pub(super) fn begin(
        &self,
        sites: &mut Sites,
        clocks: &[WallClock],
    ) -> anyhow::Result<Option<Frozen>> {
        let (member, cluster) = (self.member, &mut sites.cluster);
        match self.kind {
            Kind::KillAgent => cluster.kill_daemon(member),
            Kind::KillGuard => drop(cluster.kill_guard(member)),
            Kind::KillServer => {
                let all = server(sites, member);
                let child = ((self.much - 0.5).max(0.0) * 2.0 * all.len() as f64) as usize;
                signal(all.get(child), Signal::SIGKILL);
            }
            Kind::FreezeAgent => cluster.freeze_daemon(member, true)?,
            Kind::FreezeServer => signal(&server(sites, member), Signal::SIGSTOP),
            Kind::FreezeMachine => return Ok(Some(Frozen::freeze(cluster.machine(member))?)),
            Kind::Cut | Kind::CutSites => {}
            Kind::Power => sites.power_cut(member)?,
            Kind::Restart => cluster.restart_daemon(member)?,
            Kind::DiskFull => self.disks(sites).try_for_each(Disk::fill)?,
            Kind::ClockJump => {
                clocks[member].set(((self.much * 2.0 - 1.0) * HOUR_SECONDS) as i64)?;
            }
            Kind::Move => cluster.request_move(TICKET, member)?,
        }
        Ok(None)
    }

    /// Ends it. Nobody is told.
    pub(super) fn end(&self, sites: &mut Sites, clocks: &[WallClock]) -> anyhow::Result<()> {
        let (member, cluster) = (self.member, &mut sites.cluster);
        match self.kind {
            Kind::KillAgent => cluster.start_daemon(member)?,
            // The guard may have ended it meanwhile.
            Kind::FreezeAgent => drop(cluster.freeze_daemon(member, false)),
            Kind::FreezeServer => signal(&server(sites, member), Signal::SIGCONT),
            Kind::Power => cluster.power_on(member)?,
            Kind::DiskFull => self.disks(sites).try_for_each(Disk::empty)?,
            Kind::ClockJump => clocks[member].set(0)?,
            _ => {}
        }
        Ok(())
    }

    /// Whether it cuts the way from one member to another.
    pub(super) fn cuts(&self, from: usize, to: usize) -> bool {
        match self.kind {
            Kind::Cut | Kind::Power => from == self.member || to == self.member,
            Kind::CutSites => from != THIRD && to != THIRD,
            _ => false,
        }
    }

    fn disks<'a>(&self, sites: &'a Sites) -> impl Iterator<Item = &'a Disk> {
        let agents = sites.cluster.disk(self.member).filter(|_| self.much < 0.5);
        sites.disk(self.member).into_iter().chain(agents)
    }
}

/// The processes of PostgreSQL at a site, the oldest first.
fn server(sites: &Sites, site: usize) -> Vec<Pid> {
    let all = sites.cluster.machine(site).processes().into_iter();
    all.filter(|(_, name)| name == "postgres").map(|(pid, _)| pid).collect()
}

fn signal<'a>(processes: impl IntoIterator<Item = &'a Pid>, signal: Signal) {
    for pid in processes {
        let _ = kill(*pid, signal); // it may have ended
    }
}
