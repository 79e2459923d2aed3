//! Simulates one victim with a watchdog, up to two senders and up to three disks, on virtual time.
//!
//! Each read and write takes effect at one instant between its start and its end. The simulation
//! knows when the victim's boot really ends, and checks each proof against that.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tierce_tests::random::Random;

use super::slot_name;
use crate::core::format::{
    DiskFault, DiskImage, Header, MailboxCommand, MailboxMessage, SectorWrite, SiteHash, Slot,
    Uuid, WatchdogState,
};
use crate::core::receiver::MailboxReceiver;
use crate::core::sender::{PillEvidence, PillRequest, PillSender};
use crate::core::timeouts::{RECEIVER_POLL_INTERVAL, SbdTimeouts};
use crate::core::watchdog::WatchdogPolicy;

const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(5);
const STALE_QUORUM_WINDOW: Duration = Duration::from_millis(800);
const FIRST_BOOT_ID: Uuid = Uuid(1);
/// The senders start up to 500 ms after this time.
const FENCE_START_MS: u64 = 3_000;
const SIMULATION_END_MS: u64 = 25_000;

pub(super) fn formatted_disk(uuid: u128, slot_count: u8) -> Vec<u8> {
    let (second, uuid, msgwait) = (Duration::from_secs(1), Uuid(uuid), 2 * WATCHDOG_TIMEOUT);
    let (allocate, poll, watchdog) = (second, second, WATCHDOG_TIMEOUT);
    let header = Header {
        uuid,
        slot_count,
        sector_size: 512,
        watchdog_timeout: watchdog,
        allocate_timeout: allocate,
        poll_interval: poll,
        msgwait,
    };
    let mut disk = header.encode().to_vec();
    disk.resize((1 + 2 * usize::from(slot_count)) * 512, 0);
    disk
}

pub(super) fn apply_write(disk: &mut [u8], write: &SectorWrite) {
    disk[write.sector_index * 512..][..512].copy_from_slice(&write.data);
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultMode {
    None,
    /// The whole victim freezes just before the senders start.
    VictimFrozen,
    Random,
}

/// A deliberate violation of one of the protocol's assumptions. The simulation must find a false
/// proof for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedBug {
    AssumesIsolation,
    FreshnessFromReadEnd,
    DisarmsEarly,
    SlowWatchdog,
    TrustsCopies,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Advances the I/O path with this index in `Simulation::io_paths`.
    IoStep(usize),
    GuardTick,
    InjectFault,
}

/// The next step of one process on one disk.
#[derive(Default)]
enum IoPhase {
    #[default]
    StartRead,
    SampleDisk(Duration),
    CompleteRead(Duration, Result<Vec<u8>, DiskFault>),
    /// The writes that are still to do. A heartbeat write is paired with the watchdog state that it
    /// publishes.
    Write(Vec<(SectorWrite, Option<WatchdogState>)>),
}

/// Connects one process to one disk. Process 0 is the victim, and the others are senders.
#[derive(Default)]
struct IoPath {
    phase: IoPhase,
    hangs_until_ms: u64,
    /// Added between sampling the disk and completing the read.
    read_delay_ms: u64,
    reads_fail: bool,
    writes_fail: bool,
    /// Writes succeed and change nothing.
    drops_writes: bool,
}

struct SimulatedGuard {
    policy: WatchdogPolicy,
    receivers: Vec<MailboxReceiver>,
    is_armed: bool,
    next_pet_ms: u64,
}

pub(super) struct Simulation {
    random: Random,
    fault_mode: FaultMode,
    injected_bug: Option<InjectedBug>,
    now_ms: u64,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    disks: Vec<Vec<u8>>,
    /// For these disks, the senders see a snapshot taken at their first access.
    is_disk_copied: [bool; 3],
    disk_copies: [Option<Vec<u8>>; 3],
    io_paths: Vec<IoPath>,
    senders: Vec<PillSender>,
    fence_start_ms: u64,
    victim_boot_id: Uuid,
    /// `None` while the machine is down, or after its guard has ended.
    guard: Option<SimulatedGuard>,
    guard_start_ms: u64,
    watchdog_deadline_ms: Option<u64>,
    sysrq_works: bool,
    victim_frozen_until_ms: u64,
    pets_on_ring_quorum: bool,
    quorate_until_ms: u64,
}

impl Simulation {
    pub(super) fn new(seed: u64, faults: FaultMode, bug: Option<InjectedBug>) -> Self {
        let mut random = Random::new(seed);
        let disk_count = 1 + random.below(3) as usize;
        let is_random = faults == FaultMode::Random;
        let (pets_on_quorum, isolated) = (!random.one_in(3), !is_random || !random.one_in(3));
        let fence_start_ms = FENCE_START_MS + random.below(500);
        let disk = |uuid| {
            let mut disk = formatted_disk(uuid as u128, 1);
            apply_write(
                &mut disk,
                &SectorWrite::for_slot(0, &Slot { node_name: slot_name("n1"), heartbeat: None }),
            );
            disk
        };
        let copied = [(); 3].map(|()| is_random && random.one_in(12));
        let request = PillRequest {
            victim: slot_name("n1"),
            sender_name: slot_name("n2"),
            command: MailboxCommand::Reset,
            victim_boot_id: Some(FIRST_BOOT_ID),
            is_victim_isolated: isolated || bug == Some(InjectedBug::AssumesIsolation),
            assume_watchdog: false,
            unverified_disks: copied.map(|copy| copy && bug != Some(InjectedBug::TrustsCopies)),
        };
        let senders = 1 + u128::from(is_random && random.one_in(3));
        let mut simulation = Self {
            fault_mode: faults,
            injected_bug: bug,
            now_ms: 0,
            events: BinaryHeap::from([Reverse((0, Event::GuardTick))]),
            disks: (1..=disk_count).map(disk).collect(),
            is_disk_copied: copied,
            disk_copies: Default::default(),
            io_paths: (0..disk_count * (1 + senders as usize)).map(|_| IoPath::default()).collect(),
            senders: (0..senders)
                .map(|n| PillSender::new(request, disk_count, Uuid(n << 64)))
                .collect(),
            fence_start_ms,
            victim_boot_id: FIRST_BOOT_ID,
            guard: None,
            guard_start_ms: 0,
            watchdog_deadline_ms: None,
            sysrq_works: !is_random || random.one_in(2),
            victim_frozen_until_ms: 0,
            pets_on_ring_quorum: pets_on_quorum,
            quorate_until_ms: if isolated {
                fence_start_ms + STALE_QUORUM_WINDOW.as_millis() as u64
            } else {
                SIMULATION_END_MS
            },
            random,
        };
        for path in 0..simulation.io_paths.len() {
            let at =
                if path < disk_count { 0 } else { fence_start_ms } + simulation.random.below(20);
            simulation.events.push(Reverse((at, Event::IoStep(path))));
        }
        let faults = if is_random { simulation.random.below(9) } else { 0 };
        for _ in 0..faults {
            let window_ms = if simulation.random.one_in(3) { 10_000 } else { 1_200 };
            simulation.events.push(Reverse((
                fence_start_ms - 900 + simulation.random.below(window_ms),
                Event::InjectFault,
            )));
        }
        simulation
    }

    /// Returns the first proof and the time it took, or `Err` for a proof while the victim still
    /// runs.
    pub(super) fn run(mut self) -> Result<Option<(PillEvidence, Duration)>, PillEvidence> {
        while let Some(Reverse((at, event))) =
            self.events.pop().filter(|next| next.0.0 < SIMULATION_END_MS)
        {
            self.now_ms = at;
            if self.watchdog_deadline_ms.is_some_and(|fires| fires <= at) {
                self.reset_victim();
            }
            if self.fault_mode == FaultMode::VictimFrozen && at + 50 >= self.fence_start_ms {
                self.victim_frozen_until_ms = SIMULATION_END_MS;
            }
            let delay_ms = match event {
                Event::IoStep(path) => self.step_io_path(path),
                Event::GuardTick => self.step_guard(),
                Event::InjectFault => self.inject_random_fault(),
            };
            self.events.push(Reverse((at + delay_ms, event)));
            let now = self.now();
            if let Some(evidence) =
                self.senders.iter().find_map(|sender| sender.reset_evidence(now))
            {
                let elapsed = Duration::from_millis(at - self.fence_start_ms);
                return if self.victim_boot_id == FIRST_BOOT_ID {
                    Err(evidence)
                } else {
                    Ok(Some((evidence, elapsed)))
                };
            }
        }
        Ok(None)
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    fn reset_victim(&mut self) {
        (self.victim_boot_id.0, self.guard, self.watchdog_deadline_ms) =
            (self.victim_boot_id.0 + 1, None, None);
        let quick = self.fault_mode == FaultMode::Random && self.random.one_in(3);
        self.guard_start_ms =
            if quick { self.now_ms + self.random.below(6_000) } else { SIMULATION_END_MS };
        self.cancel_victim_io();
    }

    fn cancel_victim_io(&mut self) {
        self.io_paths[..self.disks.len()]
            .iter_mut()
            .for_each(|path| path.phase = IoPhase::StartRead);
    }

    fn pet_watchdog(&mut self) {
        let extra_ms = if self.injected_bug == Some(InjectedBug::SlowWatchdog) { 1_500 } else { 0 };
        self.watchdog_deadline_ms =
            Some(self.now_ms + WATCHDOG_TIMEOUT.as_millis() as u64 + extra_ms);
    }

    /// Returns the milliseconds until the guard's next step.
    fn step_guard(&mut self) -> u64 {
        const TICK_MS: u64 = 50;
        let (now, disk_count) = (self.now(), self.disks.len());
        if self.now_ms < self.victim_frozen_until_ms {
            return self.victim_frozen_until_ms - self.now_ms;
        }
        if self.guard.is_none() && self.now_ms >= self.guard_start_ms {
            let times = SbdTimeouts::new(
                WATCHDOG_TIMEOUT,
                if self.pets_on_ring_quorum { STALE_QUORUM_WINDOW } else { Duration::ZERO },
            );
            let receivers =
                vec![
                    MailboxReceiver::new(slot_name("n1"), SiteHash::default(), self.victim_boot_id);
                    disk_count
                ];
            let policy = WatchdogPolicy::new(times, disk_count, self.pets_on_ring_quorum);
            self.guard =
                Some(SimulatedGuard { policy, receivers, is_armed: false, next_pet_ms: 0 });
            self.cancel_victim_io();
        }
        let Some(guard) = &mut self.guard else { return 10 * TICK_MS };
        if !guard.is_armed {
            if guard.policy.can_arm(now) {
                guard.policy.mark_armed(now, true);
                guard.is_armed = true;
                self.pet_watchdog();
            }
            return TICK_MS;
        }
        if self.now_ms < self.quorate_until_ms {
            guard.policy.record_ring_quorum(now);
        }
        let closing = guard.policy.heartbeat(now).watchdog_state == WatchdogState::Stopped;
        if guard.policy.can_disarm()
            || closing && self.injected_bug == Some(InjectedBug::DisarmsEarly)
        {
            (self.guard, self.watchdog_deadline_ms) = (None, None);
            self.guard_start_ms = self.now_ms + self.random.below(12_000);
        } else if guard.policy.poll_due_reset(now).is_some() && self.sysrq_works {
            self.reset_victim();
        } else if self.now_ms >= guard.next_pet_ms {
            guard.next_pet_ms = self.now_ms + 1_000;
            if guard.policy.authorize_pet(now) {
                self.pet_watchdog();
            }
        }
        TICK_MS
    }

    /// Returns the milliseconds until the path's next step.
    fn step_io_path(&mut self, index: usize) -> u64 {
        let (process, disk) = (index / self.disks.len(), index % self.disks.len());
        let (now, latency) = (self.now(), 1 + self.random.below(8));
        let frozen = if process == 0 { self.victim_frozen_until_ms } else { 0 };
        let path = &mut self.io_paths[index];
        if self.now_ms < path.hangs_until_ms.max(frozen) {
            return path.hangs_until_ms.max(frozen) - self.now_ms;
        }
        let mut bytes = &mut self.disks[disk];
        if process > 0 && self.is_disk_copied[disk] {
            bytes = self.disk_copies[disk].get_or_insert_with(|| bytes.clone());
        }
        let idle_ms = if process == 0 { RECEIVER_POLL_INTERVAL.as_millis() as u64 } else { 80 };
        let (next, delay_ms) = match std::mem::take(&mut path.phase) {
            _ if process == 0 && self.guard.is_none() => (IoPhase::StartRead, idle_ms),
            IoPhase::StartRead => (IoPhase::SampleDisk(now), latency),
            IoPhase::SampleDisk(started_at) => {
                let read = (!path.reads_fail).then(|| bytes.clone());
                (
                    IoPhase::CompleteRead(started_at, read.ok_or(DiskFault::Io(5))),
                    latency + path.read_delay_ms,
                )
            }
            IoPhase::CompleteRead(started_at, read) => {
                let image =
                    read.as_ref().map_err(|f| *f).and_then(|data| DiskImage::parse(data, 512));
                (IoPhase::Write(self.deliver_read(process, disk, started_at, image)), latency)
            }
            IoPhase::Write(writes) if writes.is_empty() => (IoPhase::StartRead, idle_ms),
            IoPhase::Write(mut writes) => {
                let (write, state) = writes.remove(0);
                // A write that reports an error may have reached the disk all the same.
                if !path.drops_writes && (!path.writes_fail || self.random.one_in(4)) {
                    apply_write(bytes, &write);
                }
                if let (Some(guard), Some(state)) = (&mut self.guard, state) {
                    guard.policy.record_heartbeat_write(
                        disk,
                        if path.writes_fail { Err(DiskFault::Io(5)) } else { Ok(state) },
                    );
                }
                (IoPhase::Write(writes), latency)
            }
        };
        self.io_paths[index].phase = next;
        delay_ms
    }

    fn deliver_read(
        &mut self,
        process: usize,
        disk: usize,
        started_at: Duration,
        image: Result<DiskImage<'_>, DiskFault>,
    ) -> Vec<(SectorWrite, Option<WatchdogState>)> {
        let now = self.now();
        if process > 0 {
            let pill = self.senders[process - 1].handle_read(disk, started_at, now, image);
            return pill.map(|pill| (pill, None)).into_iter().collect();
        }
        let guard = self.guard.as_mut().unwrap();
        let outcome = guard.receivers[disk].handle_read(now, image);
        let started_at = if self.injected_bug == Some(InjectedBug::FreshnessFromReadEnd) {
            now
        } else {
            started_at
        };
        guard.policy.handle_mailbox_read(disk, started_at, now, &outcome);
        let heartbeat = guard.policy.heartbeat(now);
        let heartbeat_write = guard.receivers[disk]
            .prepare_heartbeat_write(heartbeat)
            .map(|write| (write, Some(heartbeat.watchdog_state)));
        outcome
            .required_write
            .map(|write| (write, None))
            .into_iter()
            .chain(heartbeat_write)
            .collect()
    }

    fn inject_random_fault(&mut self) -> u64 {
        let disk_count = self.disks.len();
        let (disk, duration_ms) =
            (self.random.below(disk_count as u64) as usize, self.random.below(9_000));
        let path_index = self.random.below(self.io_paths.len() as u64) as usize;
        // An I/O fault hits either one random path, or all paths of the victim.
        let paths = if self.random.one_in(2) { path_index..path_index + 1 } else { 0..disk_count };
        let (now, paths) = (self.now_ms, self.io_paths[paths].iter_mut());
        let test = MailboxMessage {
            command: MailboxCommand::Test,
            sender: slot_name("n3"),
            nonce: None,
            target_boot_id: None,
        };
        match self.random.below(14) {
            0 | 1 => paths.for_each(|path| path.hangs_until_ms = now + 2 * duration_ms),
            2 => paths.for_each(|path| path.read_delay_ms = duration_ms / 2),
            3 => paths.for_each(|path| path.reads_fail ^= true),
            4 => paths.for_each(|path| path.writes_fail ^= true),
            // Only a sender's writes are dropped silently, to test that it trusts nothing but what
            // it reads back. Silently dropped writes of the victim are outside the fault model.
            5 => self.io_paths[path_index.max(disk_count)].drops_writes ^= true,
            6 => self.victim_frozen_until_ms = now + duration_ms,
            7 => apply_write(&mut self.disks[disk], &SectorWrite::for_mailbox(0, Some(&test))),
            8 => apply_write(&mut self.disks[disk], &SectorWrite::for_mailbox(0, None)),
            9 => self.disks[disk][..512].fill(0),
            10 => self.disks[disk] = formatted_disk(now.into(), 1),
            11 => self.reset_victim(),
            // Kill the guard and do not restart it in this boot, so that the watchdog fires.
            12 if self.watchdog_deadline_ms.is_some() => {
                (self.guard, self.guard_start_ms) = (None, SIMULATION_END_MS);
            }
            _ => {
                self.quorate_until_ms = self.quorate_until_ms.min(now);
                if let Some(guard) = self.guard.as_mut().filter(|guard| guard.is_armed) {
                    guard.policy.mark_left_ring();
                    guard.policy.try_start_shutdown();
                }
            }
        }
        SIMULATION_END_MS
    }
}
