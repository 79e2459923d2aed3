//! The kinds of faults, and their injection and recovery. T is the length of a promise.

use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};
use tierce_rig::net::LinkRule;
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, TwoSiteRig, other_site};
use tierce_rig::{FakeWallClock, FrozenMachine, Random};

use crate::TICKET;

const SECONDS_PER_HOUR: f64 = 3_600.0;
/// `FullDisk` makes this many ledger decisions, which is enough to exhaust the space that a
/// member's store has preallocated.
const LEDGER_WRITES_ON_FULL_DISK: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub(crate) enum FaultKind {
    /// SIGKILL to a daemon, which is restarted when the fault ends.
    KillDaemon,
    /// SIGKILL to a site's guard.
    KillGuard,
    /// SIGSTOP to a daemon for half the promise duration T.
    FreezeDaemonHalfT,
    /// SIGSTOP to a daemon for the promise duration T.
    FreezeDaemonOneT,
    /// SIGSTOP to a daemon for three times the promise duration T.
    FreezeDaemonThreeT,
    /// Freezes all processes of a site's machine, including guard and resource, for half the
    /// promise duration T.
    FreezeMachineHalfT,
    /// Freezes all processes of a site's machine for the promise duration T.
    FreezeMachineOneT,
    /// Freezes all processes of a site's machine for three times the promise duration T.
    FreezeMachineThreeT,
    /// Drops all packets to and from a member.
    Cut,
    /// Drops only the packets to a member.
    CutInward,
    /// Drops only the packets from a member.
    CutOutward,
    /// Two members do not reach each other; both reach the third.
    CutPair,
    /// Ten to forty percent of all packets are lost.
    #[value(name = "loss")]
    PacketLoss,
    /// Packets arrive twice and out of order.
    #[value(name = "disorder")]
    DuplicateAndReorder,
    /// Delays each packet by up to 40 ms, plus jitter.
    #[value(name = "slow")]
    HighLatency,
    /// Limits each link to and from a member to between 2 and 16 kB/s.
    #[value(name = "narrow")]
    LowBandwidth,
    /// Steps a site's wall clock by up to an hour, and later steps it back.
    #[value(name = "wall-clock")]
    WallClockStep,
    /// Fills a member's disk and forces ledger writes. The member is not notified when space is
    /// freed.
    FullDisk,
    /// Stops a machine abruptly, and boots it when the fault ends.
    PowerOff,
    /// Like power-off, but the disk also loses its unsynced writes.
    PowerCut,
    /// SIGTERM to a daemon, followed by a restart.
    Restart,
    /// Cuts off or powers off the holder. During the takeover, switches the standby or the
    /// arbitrator to the other build.
    UpgradeInTakeover,
    /// The operator moves the ticket.
    Move,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) member: usize,
    /// Relative to the start of the round.
    pub(crate) start_offset: Duration,
    pub(crate) end_offset: Duration,
    /// From 0 to 1. Scales the kind's parameter, such as the loss rate or the clock step.
    pub(crate) intensity: f64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (self.start_offset.as_millis(), self.end_offset.as_millis());
        write!(f, "{} {} {from}-{to} ms", self.kind.cli_name(), MEMBER_NAMES[self.member])
    }
}

impl FaultKind {
    pub(crate) fn cli_name(self) -> String {
        use clap::ValueEnum as _;
        self.to_possible_value().map_or(String::new(), |v| v.get_name().to_owned())
    }

    /// Unlike machine faults, network faults may overlap on one member.
    pub(crate) fn is_network_fault(self) -> bool {
        matches!(
            self,
            Self::Cut
                | Self::CutInward
                | Self::CutOutward
                | Self::CutPair
                | Self::PacketLoss
                | Self::DuplicateAndReorder
                | Self::HighLatency
                | Self::LowBandwidth
        )
    }

    /// These faults also freeze the guard, so nothing can stop the service until the thaw.
    pub(crate) fn freezes_machine(self) -> bool {
        matches!(
            self,
            Self::FreezeMachineHalfT | Self::FreezeMachineOneT | Self::FreezeMachineThreeT
        )
    }

    /// True for the kinds that force a takeover if they hit the holder and last long enough.
    pub(crate) fn causes_takeover(self) -> bool {
        Self::TAKEOVER_CAUSES.contains(&self)
    }

    const TAKEOVER_CAUSES: [Self; 3] = [Self::Cut, Self::PowerOff, Self::PowerCut];

    fn applies_only_to_sites(self) -> bool {
        matches!(self, Self::KillGuard | Self::WallClockStep | Self::Move) || self.freezes_machine()
    }

    /// Returns `None` if the duration is chosen at random.
    fn promise_duration_multiple(self) -> Option<f64> {
        match self {
            Self::FreezeDaemonHalfT | Self::FreezeMachineHalfT => Some(0.5),
            Self::FreezeDaemonOneT | Self::FreezeMachineOneT => Some(1.0),
            Self::FreezeDaemonThreeT | Self::FreezeMachineThreeT => Some(3.0),
            _ => None,
        }
    }

    /// Picks the target, intensity and duration. The target is `holder` 60 % of the time.
    /// `UpgradeInTakeover` yields two faults, and every other kind one.
    pub(crate) fn generate_faults(
        self,
        random: &mut Random,
        holder: usize,
        promise: Duration,
    ) -> Vec<Fault> {
        if self == Self::UpgradeInTakeover {
            return generate_upgrade_in_takeover(random, holder, promise);
        }
        let member = match random.fraction() {
            p if p < 0.6 => holder,
            p if p < 0.8 || self.applies_only_to_sites() => other_site(holder),
            _ => ARBITRATOR,
        };
        let random_promises = match random.fraction() {
            p if p < 1.0 / 3.0 => 0.5,
            p if p < 2.0 / 3.0 => 1.0,
            _ => 3.0,
        };
        let length = promise.mul_f64(self.promise_duration_multiple().unwrap_or(random_promises));
        let length = length + random.duration_up_to(promise / 10);
        let start_offset = random.duration_up_to(promise / 2);
        vec![Fault {
            kind: self,
            member,
            start_offset,
            end_offset: start_offset + length,
            intensity: random.fraction(),
        }]
    }
}

/// Returns a loss of the holder, and an overlapping upgrade of the standby or the arbitrator.
fn generate_upgrade_in_takeover(
    random: &mut Random,
    holder: usize,
    promise: Duration,
) -> Vec<Fault> {
    let start_offset = random.duration_up_to(promise / 2);
    let end_offset = start_offset + promise * 3;
    let holder_loss = FaultKind::TAKEOVER_CAUSES
        [(random.fraction() * FaultKind::TAKEOVER_CAUSES.len() as f64) as usize];
    let holder_loss = Fault {
        kind: holder_loss,
        member: holder,
        start_offset,
        end_offset,
        intensity: random.fraction(),
    };
    let member = if random.chance(0.5) { other_site(holder) } else { ARBITRATOR };
    let start_offset = start_offset + random.duration_up_to(promise * 5 / 4);
    let kind = FaultKind::UpgradeInTakeover;
    vec![
        holder_loss,
        Fault { kind, member, start_offset, end_offset, intensity: random.fraction() },
    ]
}

impl Serialize for FaultKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.cli_name())
    }
}

#[derive(Debug)]
pub(crate) enum UndoAction {
    Nothing,
    StartDaemon,
    ResumeDaemon,
    ThawMachine(#[allow(dead_code, reason = "thawed when dropped")] FrozenMachine),
    FreeDiskSpace,
    PowerOn,
    ResetClock,
}

impl Fault {
    /// Returns `None` if the fault does not apply now, for example because its daemon is not
    /// running.
    pub(crate) fn inject(
        &self,
        cluster: &mut TwoSiteRig,
        clocks: &[FakeWallClock],
    ) -> anyhow::Result<Option<UndoAction>> {
        let member = self.member;
        let is_running = cluster.is_daemon_running(member);
        Ok(Some(match self.kind {
            FaultKind::KillDaemon if is_running => {
                cluster.kill_daemon(member);
                UndoAction::StartDaemon
            }
            FaultKind::FreezeDaemonHalfT
            | FaultKind::FreezeDaemonOneT
            | FaultKind::FreezeDaemonThreeT
                if is_running =>
            {
                cluster.set_daemon_frozen(member, true)?;
                UndoAction::ResumeDaemon
            }
            FaultKind::Restart if is_running => {
                cluster.restart_daemon(member)?;
                UndoAction::Nothing
            }
            FaultKind::UpgradeInTakeover if is_running => {
                cluster.switch_to_next_build(member)?;
                UndoAction::Nothing
            }
            FaultKind::KillDaemon
            | FaultKind::FreezeDaemonHalfT
            | FaultKind::FreezeDaemonOneT
            | FaultKind::FreezeDaemonThreeT
            | FaultKind::Restart
            | FaultKind::UpgradeInTakeover => return Ok(None),
            FaultKind::KillGuard => {
                return Ok(cluster.kill_guard(member).then_some(UndoAction::Nothing));
            }
            FaultKind::FreezeMachineHalfT
            | FaultKind::FreezeMachineOneT
            | FaultKind::FreezeMachineThreeT => {
                UndoAction::ThawMachine(FrozenMachine::freeze(cluster.machine(member))?)
            }
            FaultKind::WallClockStep => {
                clocks[member]
                    .set_offset(((self.intensity - 0.5) * 2.0 * SECONDS_PER_HOUR) as i64)?;
                UndoAction::ResetClock
            }
            FaultKind::FullDisk => {
                cluster.disk(member).map_or(Ok(()), tierce_rig::Disk::fill)?;
                // Force ledger writes, because an idle member would not notice its full disk.
                cluster.write_ledger_entries_in_background(
                    usize::from(member == 0),
                    LEDGER_WRITES_ON_FULL_DISK,
                )?;
                UndoAction::FreeDiskSpace
            }
            FaultKind::PowerOff => {
                cluster.power_off(member);
                UndoAction::PowerOn
            }
            FaultKind::PowerCut => {
                cluster.power_off_losing_unsynced_writes(member)?;
                UndoAction::PowerOn
            }
            FaultKind::Move => {
                cluster.move_in_background(TICKET, member)?;
                UndoAction::Nothing
            }
            FaultKind::Cut
            | FaultKind::CutInward
            | FaultKind::CutOutward
            | FaultKind::CutPair
            | FaultKind::PacketLoss
            | FaultKind::DuplicateAndReorder
            | FaultKind::HighLatency
            | FaultKind::LowBandwidth => UndoAction::Nothing,
        }))
    }

    pub(crate) fn revert(
        &self,
        cluster: &mut TwoSiteRig,
        clocks: &[FakeWallClock],
        undo: UndoAction,
    ) -> anyhow::Result<()> {
        let member = self.member;
        match undo {
            UndoAction::Nothing => {}
            UndoAction::StartDaemon => cluster.start_daemon(member)?,
            // An error is ignored, because the guard may rightly have killed the frozen daemon.
            UndoAction::ResumeDaemon => drop(cluster.set_daemon_frozen(member, false)),
            UndoAction::ThawMachine(frozen) => drop(frozen),
            UndoAction::FreeDiskSpace => {
                // Restart an exited daemon before the space is freed, because a service manager
                // would also restart it on the full disk.
                if !cluster.is_daemon_running(member) {
                    cluster.start_daemon(member)?;
                }
                cluster.disk(member).map_or(Ok(()), tierce_rig::Disk::remove_filler)?;
            }
            UndoAction::PowerOn => cluster.power_on(member)?,
            UndoAction::ResetClock => clocks[member].set_offset(0)?,
        }
        Ok(())
    }

    /// Adds the fault's effect to the switch rule for packets from `from` to `to`.
    pub(crate) fn apply_to_link(&self, from: usize, to: usize, rule: &mut LinkRule) {
        let (member, ms) = (self.member, Duration::from_millis);
        let scale = |min: f64, max: f64| min + (max - min) * self.intensity;
        match self.kind {
            FaultKind::Cut => rule.is_cut |= from == member || to == member,
            FaultKind::CutInward => rule.is_cut |= to == member,
            FaultKind::CutOutward => rule.is_cut |= from == member,
            FaultKind::CutPair => {
                let pair = [member, (member + 1) % 3];
                rule.is_cut |= pair.contains(&from) && pair.contains(&to);
            }
            FaultKind::PacketLoss => rule.loss_probability = scale(0.1, 0.4),
            FaultKind::DuplicateAndReorder => {
                rule.duplicate_probability = scale(0.1, 0.5);
                rule.reorder_probability = scale(0.1, 0.5);
                rule.max_reorder_delay = ms(50).mul_f64(self.intensity);
            }
            FaultKind::HighLatency => {
                rule.delay = ms(40).mul_f64(self.intensity);
                rule.jitter = ms(20);
            }
            FaultKind::LowBandwidth if from == member || to == member => {
                rule.max_bytes_per_sec = Some(scale(2e3, 16e3) as u32);
            }
            _ => {}
        }
    }
}
