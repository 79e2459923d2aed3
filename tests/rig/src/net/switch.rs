//! A userspace switch: one thread that forwards packets between TUN and TAP devices.
//!
//! The rule of a packet's direction determines its delivery time. Packets wait in a heap, ordered
//! by that time and then by arrival, and a timer wakes the thread for the earliest. Packets in one
//! direction keep their order, even with jitter, unless the rule asks for reordering.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tierce_tests::random::Random;

use super::packet::{ipv4_destination, udp_payload_matches};
use super::rule::{LinkRule, RecordedPacket, TrafficCounters};
use crate::clock::MonoTime;
use crate::error::{Result, RigError};
use crate::limits::{
    MAX_PACKET_BYTES, MAX_PACKETS_IN_FLIGHT, MAX_RATE_LIMIT_DELAY, MAX_RECORDED_PACKETS,
    NETWORK_THREAD_PRIORITY,
};
use crate::proc::set_realtime_priority;

const TIMER_EPOLL_TOKEN: u64 = u64::MAX;
const SHUTDOWN_EPOLL_TOKEN: u64 = u64::MAX - 1;
/// The switch reads at most this many packets from one port at a time, so that a busy port cannot
/// starve the others.
const MAX_READ_BATCH: usize = 64;
const ETHERNET_HEADER_BYTES: usize = 14;

#[derive(Clone, Copy, Debug)]
pub(super) enum PortMode {
    /// A TUN device with this address. Its packets are forwarded by their IP destination.
    Routed(Ipv4Addr),
    /// A TAP device. All its frames go to the port with this index.
    Paired(usize),
}

#[derive(Debug, Default)]
struct DirectionState {
    rule: LinkRule,
    traffic: TrafficCounters,
    last_in_order_delivery_at: MonoTime,
    /// The time at which a rate-limited link finishes sending its backlog.
    busy_until: MonoTime,
}

#[derive(Debug)]
struct SwitchState {
    port_count: usize,
    directions: Vec<DirectionState>,
    random: Random,
    /// `None` unless a recording is in progress.
    recording: Option<Vec<RecordedPacket>>,
}

impl SwitchState {
    fn direction_mut(&mut self, from: usize, to: usize) -> &mut DirectionState {
        &mut self.directions[from * self.port_count + to]
    }
}

/// Dropping the switch stops its thread.
#[derive(Debug)]
pub struct Switch {
    state: Arc<Mutex<SwitchState>>,
    shutdown_event: Arc<EventFd>,
    /// Duplicates of the ports' file descriptors. `inject_packet` needs them, because the
    /// forwarding thread owns the originals.
    injection_devices: Vec<File>,
    thread: Option<JoinHandle<()>>,
}

fn lock_state(state: &Mutex<SwitchState>) -> MutexGuard<'_, SwitchState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Switch {
    pub(super) fn start(ports: Vec<(PortMode, File)>, rule: &LinkRule, seed: u64) -> Result<Self> {
        let port_count = ports.len();
        let new_direction = || DirectionState { rule: rule.clone(), ..DirectionState::default() };
        let directions = (0..port_count * port_count).map(|_| new_direction()).collect();
        let state =
            SwitchState { port_count, directions, random: Random::new(seed), recording: None };
        let state = Arc::new(Mutex::new(state));
        let map_error = || RigError::io("setting up the switch");
        let shutdown_event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let shutdown_event = Arc::new(shutdown_event.map_err(map_error())?);
        let devices = ports.iter().map(|(_, tun)| tun.try_clone());
        let devices = devices.collect::<std::io::Result<_>>();
        let devices = devices.map_err(RigError::io("duplicating the switch's devices"))?;
        let timer = TimerFd::new(
            ClockId::CLOCK_MONOTONIC,
            TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK,
        );
        let timer = timer.map_err(map_error())?;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(map_error())?;
        let event = |data| EpollEvent::new(EpollFlags::EPOLLIN, data);
        for (n, (_, tun)) in ports.iter().enumerate() {
            epoll.add(tun.as_fd(), event(n as u64)).map_err(map_error())?;
        }
        epoll.add(timer.as_fd(), event(TIMER_EPOLL_TOKEN)).map_err(map_error())?;
        epoll.add(shutdown_event.as_fd(), event(SHUTDOWN_EPOLL_TOKEN)).map_err(map_error())?;
        let forwarder = Forwarder {
            ports,
            state: state.clone(),
            queue: BinaryHeap::new(),
            last_arrival_number: 0,
            timer,
            epoll,
        };
        let thread = std::thread::Builder::new().name("switch".to_owned()).spawn(move || {
            set_realtime_priority(NETWORK_THREAD_PRIORITY);
            forwarder.run();
        });
        let thread = Some(thread.map_err(RigError::io("starting the switch"))?);
        Ok(Self { state, shutdown_event, injection_devices: devices, thread })
    }

    pub fn rule(&self, from: usize, to: usize) -> LinkRule {
        lock_state(&self.state).direction_mut(from, to).rule.clone()
    }

    pub fn set_rule(&self, from: usize, to: usize, rule: LinkRule) {
        lock_state(&self.state).direction_mut(from, to).rule = rule;
    }

    /// Calls `update(from, to, rule)` for every direction. The changes take effect atomically.
    pub fn update_rules(&self, update: impl Fn(usize, usize, &mut LinkRule)) {
        let mut state = lock_state(&self.state);
        for from in 0..state.port_count {
            for to in 0..state.port_count {
                if from != to {
                    update(from, to, &mut state.direction_mut(from, to).rule);
                }
            }
        }
    }

    /// Keeps the first `MAX_RECORDED_PACKETS` packets, including those that a rule drops.
    pub fn start_recording(&self) {
        lock_state(&self.state).recording = Some(Vec::new());
    }

    /// Stops recording and returns the packets in the order of sending.
    pub fn take_recording(&self) -> Vec<RecordedPacket> {
        lock_state(&self.state).recording.take().unwrap_or_default()
    }

    /// Delivers a raw packet and bypasses all rules, like an attacker on the machine's own network.
    /// Returns true if the device accepted the whole packet.
    pub fn inject_packet(&self, to: usize, packet: &[u8]) -> bool {
        (&self.injection_devices[to]).write(packet).is_ok_and(|n| n == packet.len())
    }

    /// Cumulative since the switch started.
    pub fn traffic(&self, from: usize, to: usize) -> TrafficCounters {
        lock_state(&self.state).direction_mut(from, to).traffic
    }

    pub fn total_traffic(&self) -> TrafficCounters {
        let state = lock_state(&self.state);
        state.directions.iter().fold(TrafficCounters::default(), |total, d| total + d.traffic)
    }

    /// The sum of inbound and outbound traffic.
    pub fn machine_traffic(&self, machine: usize) -> TrafficCounters {
        let mut state = lock_state(&self.state);
        let mut total = TrafficCounters::default();
        for other in (0..state.port_count).filter(|m| *m != machine) {
            total = total
                + state.direction_mut(machine, other).traffic
                + state.direction_mut(other, machine).traffic;
        }
        total
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        let _ = self.shutdown_event.write(1);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct QueuedPacket {
    due_at: MonoTime,
    arrival_number: u64,
    to_port: usize,
    bytes: Box<[u8]>,
}

impl PartialEq for QueuedPacket {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}
impl Eq for QueuedPacket {}
impl PartialOrd for QueuedPacket {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for QueuedPacket {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.due_at, self.arrival_number).cmp(&(other.due_at, other.arrival_number))
    }
}

struct Forwarder {
    ports: Vec<(PortMode, File)>,
    state: Arc<Mutex<SwitchState>>,
    queue: BinaryHeap<Reverse<QueuedPacket>>,
    last_arrival_number: u64,
    timer: TimerFd,
    epoll: Epoll,
}

impl Forwarder {
    fn run(mut self) {
        let mut events = [EpollEvent::empty(); 16];
        loop {
            let ready = match self.epoll.wait(&mut events, EpollTimeout::NONE) {
                Ok(n) => n,
                Err(nix::errno::Errno::EINTR) => continue,
                Err(_) => return,
            };
            for event in &events[..ready] {
                match event.data() {
                    SHUTDOWN_EPOLL_TOKEN => return,
                    TIMER_EPOLL_TOKEN => drop(self.timer.wait()),
                    port => self.read_packets(port as usize),
                }
            }
            self.deliver_due_packets();
            self.arm_timer();
        }
    }

    fn read_packets(&mut self, from: usize) {
        let mut bytes = [0u8; MAX_PACKET_BYTES];
        for _ in 0..MAX_READ_BATCH {
            match (&self.ports[from].1).read(&mut bytes) {
                Ok(len) => self.schedule_packet(from, &bytes[..len]),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    }

    /// Applies the direction's rule, which drops the packet or queues it once or twice.
    fn schedule_packet(&mut self, from: usize, bytes: &[u8]) {
        let now = MonoTime::now();
        let (to, packet) = match self.ports[from].0 {
            PortMode::Routed(_) => {
                (ipv4_destination(bytes).and_then(|at| self.port_for_address(at)), bytes)
            }
            PortMode::Paired(to) => {
                (Some(to), bytes.get(ETHERNET_HEADER_BYTES..).unwrap_or_default())
            }
        };
        let Some(to) = to else { return };
        if to == from {
            return;
        }
        let full = self.queue.len() >= MAX_PACKETS_IN_FLIGHT;
        let mut state = lock_state(&self.state);
        let SwitchState { port_count, directions, random, recording } = &mut *state;
        if let Some(recording) = recording
            && recording.len() < MAX_RECORDED_PACKETS
        {
            recording.push(RecordedPacket { from, to, bytes: bytes.into() });
        }
        let direction = &mut directions[from * *port_count + to];
        let (rule, count) = (&direction.rule, &mut direction.traffic);
        count.packets += 1;
        count.bytes += bytes.len() as u64;
        let is_filtered =
            rule.drop_pattern.as_ref().is_some_and(|pattern| udp_payload_matches(packet, pattern));
        if rule.is_cut || full || is_filtered || random.chance(rule.loss_probability) {
            count.dropped_packets += 1;
            return;
        }
        let sent_at = match rule.max_bytes_per_sec {
            Some(rate) => {
                let transmit_time =
                    Duration::from_secs_f64(bytes.len() as f64 / f64::from(rate.max(1)));
                let sent_at = direction.busy_until.max(now) + transmit_time;
                if sent_at.duration_since(now) > MAX_RATE_LIMIT_DELAY {
                    count.dropped_packets += 1;
                    return;
                }
                direction.busy_until = sent_at;
                sent_at
            }
            None => now,
        };
        let arrival = sent_at + rule.delay + random.duration_up_to(rule.jitter);
        let due_at = if random.chance(rule.reorder_probability) {
            arrival + random.duration_up_to(rule.max_reorder_delay)
        } else {
            direction.last_in_order_delivery_at = direction.last_in_order_delivery_at.max(arrival);
            direction.last_in_order_delivery_at
        };
        let duplicate_due = random
            .chance(rule.duplicate_probability)
            .then(|| due_at + random.duration_up_to(rule.max_reorder_delay));
        count.duplicated_packets += u64::from(duplicate_due.is_some());
        drop(state);
        for due_at in [Some(due_at), duplicate_due].into_iter().flatten() {
            self.last_arrival_number += 1;
            let queued = QueuedPacket {
                due_at,
                arrival_number: self.last_arrival_number,
                to_port: to,
                bytes: bytes.into(),
            };
            self.queue.push(Reverse(queued));
        }
    }

    fn port_for_address(&self, address: Ipv4Addr) -> Option<usize> {
        self.ports.iter().position(|(mode, _)| matches!(mode, PortMode::Routed(a) if *a == address))
    }

    fn deliver_due_packets(&mut self) {
        let now = MonoTime::now();
        while self.queue.peek().is_some_and(|Reverse(packet)| packet.due_at <= now) {
            let Some(Reverse(packet)) = self.queue.pop() else { return };
            // If the interface is gone or full, the packet is lost, as on a real link.
            let _ = (&self.ports[packet.to_port].1).write(&packet.bytes);
        }
    }

    fn arm_timer(&self) {
        let Some(Reverse(first)) = self.queue.peek() else { return };
        // An absolute time in the past fires at once, but zero would disarm the timer, so use at
        // least 1 ns.
        let at = TimeSpec::from_duration(Duration::from_nanos(first.due_at.0.max(1)));
        let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME;
        let _ = self.timer.set(Expiration::OneShot(at), flags);
    }
}
