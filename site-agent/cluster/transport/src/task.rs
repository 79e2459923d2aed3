//! The event loop that connects the links, the ring, the sockets and the handle.
//!
//! Each iteration reads the incoming datagrams, fires due timers, executes all effects, and
//! publishes events. Publishing comes last, so that it does not delay outgoing datagrams.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tierce_ring::{Effect, GroupName, GroupView, Input, Ring, Time, View};
use tierce_sys::clock::boottime;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};

use crate::error::MembershipError;
use crate::handle::{Event, Message, Status, TaskCommand};
use crate::limits::{
    LEAVE_TIMEOUT, MAX_CONSECUTIVE_SOCKET_READS, MAX_PENDING_SUBMISSION_BYTES,
    MAX_PENDING_SUBMISSIONS, MAX_RECENT_FAULTS_OR_ALARMS, MAX_SUBSCRIBERS, QUORUM_PUBLISH_INTERVAL,
};
use crate::link::{self, Links, Reachability};
use crate::readiness::{PollableTimerFd, register_readable};
use crate::settings::Settings;
use crate::sockets::{SendOutcome, Sockets};
use crate::store::{RingSeqStore, RingSeqWriteResult, RingSeqWriter};

/// Uses `CLOCK_BOOTTIME`, so that leases also expire while the machine is suspended.
pub(crate) fn now() -> Time {
    Time::from_nanos(boottime().as_nanos() as u64)
}

pub(crate) struct MembershipTask {
    settings: Settings,
    ring: Ring,
    links: Links,
    sockets: Sockets,
    timer: DeadlineTimer,
    ring_seq_writer: RingSeqWriter,
    seq_write_result_rx: mpsc::Receiver<RingSeqWriteResult>,
    submission_rx: mpsc::Receiver<(u64, Message)>,
    command_rx: mpsc::Receiver<TaskCommand>,
    /// Local messages that the ring has neither delivered nor refused yet.
    pending_submissions: VecDeque<PendingSubmission>,
    pending_submission_bytes: usize,
    subscribers: Vec<mpsc::Sender<Vec<Event>>>,
    unpublished_events: Vec<Event>,
    membership_view: Option<View>,
    /// The views of non-empty groups, which are replayed to new subscribers.
    group_views: BTreeMap<GroupName, GroupView>,
    /// Shared with `Membership::is_quorate`, which must not wait for this thread.
    quorate_until_ns: Arc<AtomicU64>,
    quorum_published_at: Time,
    recent_alarms: VecDeque<tierce_ring::Alarm>,
    /// The task exits at this time, even if the ring has not completed the leave.
    leave_deadline: Option<Time>,
    has_left_ring: bool,
}

struct PendingSubmission {
    tag: u64,
    payload_bytes: usize,
}

enum Wakeup {
    SocketReadable,
    Submission(u64, Message),
    Command(Option<TaskCommand>),
    RingSeqWriteFinished(RingSeqWriteResult),
    TimerExpired,
}

impl MembershipTask {
    /// Opens the store, sockets and timer, but sends nothing. Must be called inside a Tokio
    /// runtime.
    pub(crate) fn new(
        settings: Settings,
        app_state: Bytes,
        submissions: mpsc::Receiver<(u64, Message)>,
        commands: mpsc::Receiver<TaskCommand>,
        quorate_until_ns: Arc<AtomicU64>,
    ) -> Result<Self, MembershipError> {
        settings.validate()?;
        let now = now();
        let (store, persisted_seq) =
            RingSeqStore::open(&settings.state_dir, settings.ring.timing.vote_binding_duration())?;
        let sockets = Sockets::bind(settings.local_addresses(), now)?;
        let timer = DeadlineTimer::new().map_err(|cause| {
            MembershipError::SystemResourceUnavailable { context: "cannot create a timer", cause }
        })?;
        let mut incarnation = [0; 8];
        aws_lc_rs::rand::fill(&mut incarnation).map_err(|_| {
            MembershipError::SystemResourceUnavailable {
                context: "cannot generate random numbers",
                cause: io::ErrorKind::Other.into(),
            }
        })?;
        let links = Links::new(&settings.link_settings(), u64::from_ne_bytes(incarnation), now);
        let mut ring = Ring::new(settings.ring.clone(), persisted_seq, now)?;
        ring.step(now, Input::SetAppState(app_state));
        // One slot is enough, because the ring sequence number is rarely written, and it does no
        // harm if the writing thread has to wait.
        let (persist_tx, persist_rx) = mpsc::channel(1);
        let ring_seq_writer = store.spawn_writer(persist_tx).map_err(|cause| {
            MembershipError::SystemResourceUnavailable { context: "cannot start a thread", cause }
        })?;
        Ok(Self {
            settings,
            ring,
            links,
            sockets,
            timer,
            ring_seq_writer,
            seq_write_result_rx: persist_rx,
            submission_rx: submissions,
            command_rx: commands,
            pending_submissions: VecDeque::new(),
            pending_submission_bytes: 0,
            subscribers: Vec::new(),
            unpublished_events: Vec::new(),
            membership_view: None,
            group_views: BTreeMap::new(),
            quorate_until_ns,
            quorum_published_at: now,
            recent_alarms: VecDeque::new(),
            leave_deadline: None,
            has_left_ring: false,
        })
    }

    pub(crate) async fn run(mut self) {
        loop {
            self.process_io_and_timers();
            if self.has_left_ring || self.leave_deadline.is_some_and(|deadline| now() >= deadline) {
                return self.shut_down();
            }
            self.timer.arm(self.next_deadline());
            match self.next_wakeup().await {
                Wakeup::SocketReadable | Wakeup::TimerExpired => {}
                Wakeup::Submission(tag, message) => self.submit_queued_messages(tag, message),
                Wakeup::Command(command) => {
                    self.handle_command(command.unwrap_or(TaskCommand::Leave));
                }
                Wakeup::RingSeqWriteFinished(result) => self.handle_seq_write_result(result),
            }
        }
    }

    async fn next_wakeup(&mut self) -> Wakeup {
        let has_capacity = self.pending_submissions.len() < MAX_PENDING_SUBMISSIONS
            && self.pending_submission_bytes < MAX_PENDING_SUBMISSION_BYTES;
        let leaving = self.leave_deadline.is_some();
        // Datagrams come first, so that the token never waits for this node's other work.
        tokio::select! {
            biased;
            () = self.sockets.wait_readable() => Wakeup::SocketReadable,
            Some(result) = self.seq_write_result_rx.recv() => Wakeup::RingSeqWriteFinished(result),
            command = self.command_rx.recv(), if !leaving => Wakeup::Command(command),
            Some((tag, message)) = self.submission_rx.recv(), if has_capacity => {
                Wakeup::Submission(tag, message)
            }
            () = self.timer.wait_for_expiry() => Wakeup::TimerExpired,
        }
    }

    fn next_deadline(&self) -> Time {
        let links = self.links.poll_deadline();
        let ring = self.ring.poll_deadline().unwrap_or(links);
        links.min(ring).min(self.leave_deadline.unwrap_or(links))
    }

    fn process_io_and_timers(&mut self) {
        self.drain_effects();
        for path in 0..self.sockets.path_count() {
            for _ in 0..MAX_CONSECUTIVE_SOCKET_READS {
                let (links, at) = (&mut self.links, now());
                let more = self.sockets.receive_batch(path, |source, bytes| {
                    links.step(at, link::Input::Datagram { path, source, bytes });
                });
                if !more {
                    break;
                }
                self.drain_effects();
            }
        }
        let now = now();
        if self.links.poll_deadline() <= now {
            self.sockets.retry_failed_binds(now);
            self.links.step(now, link::Input::Tick);
            self.drain_effects();
        }
        if self.ring.poll_deadline().is_some_and(|at| at <= now) {
            self.ring.step(now, Input::Tick);
            self.drain_effects();
        }
        if now.duration_since(self.quorum_published_at) >= QUORUM_PUBLISH_INTERVAL {
            self.publish_quorum_deadline(now);
        }
        self.publish_events();
    }

    fn publish_quorum_deadline(&mut self, now: Time) {
        let until = self.ring.quorate_until(now).map_or(0, Time::as_nanos);
        self.quorate_until_ns.store(until, Ordering::Release);
        self.quorum_published_at = now;
    }

    /// Executes the effects of the links and the ring until none is left. This needs a loop,
    /// because each one's effects become inputs of the other.
    fn drain_effects(&mut self) {
        loop {
            let now = now();
            while let Some(effect) = self.links.poll_effect() {
                self.handle_link_effect(now, effect);
            }
            let mut sent = false;
            while let Some(effect) = self.ring.poll_effect() {
                if let Effect::Send { to, bytes } = effect {
                    self.links.step(now, link::Input::Send { to: &to, message: &bytes });
                    sent = true;
                } else {
                    self.handle_ring_effect(effect);
                }
            }
            if !sent {
                return;
            }
            self.links.step(now, link::Input::Flush);
        }
    }

    fn handle_link_effect(&mut self, now: Time, effect: link::Effect) {
        match effect {
            link::Effect::Transmit(transmit) => {
                if self.sockets.send(&transmit) == SendOutcome::TooLarge {
                    let link::Transmit { path, remote, segment_size: size, .. } = transmit;
                    self.links.step(now, link::Input::DatagramTooLarge { path, remote, size });
                }
            }
            link::Effect::Message { from, message } => {
                self.ring.step(now, Input::Received { from, bytes: message });
            }
            link::Effect::ReachabilityChanged { node, reachability } => {
                tracing::info!(node_id = %node, state = reachability.as_str(), "link to node \
                     changed");
                self.ring.step(
                    now,
                    Input::Reachability {
                        node,
                        is_reachable: reachability == Reachability::Bidirectional,
                    },
                );
            }
            link::Effect::FaultDetected(fault) => tracing::warn!("{fault}"),
        }
    }

    fn handle_ring_effect(&mut self, effect: Effect) {
        match effect {
            // Handled by `drain_effects`.
            Effect::Send { .. } => {}
            Effect::Persist { seq } => self.ring_seq_writer.persist(seq),
            Effect::Deliver(delivery) => {
                if let Some(tag) = delivery.local_tag {
                    self.remove_pending_submission(tag);
                }
                self.unpublished_events.push(Event::Delivery(delivery));
            }
            Effect::View(view) => {
                let (members, quorum) = (view.member_ids(), &view.quorum);
                let node_ids: Vec<_> = members.iter().map(ToString::to_string).collect();
                tracing::info!(
                    ring = %view.ring,
                    node_ids = node_ids.join(","),
                    quorate = quorum.quorate,
                    reason = %quorum.reason,
                    "cluster membership changed"
                );
                self.publish_quorum_deadline(now());
                self.membership_view = Some(view.clone());
                self.unpublished_events.push(Event::View(view));
            }
            Effect::GroupView(view) => {
                self.group_views.insert(view.group.clone(), view.clone());
                self.group_views.retain(|_, view| !view.members.is_empty());
                self.unpublished_events.push(Event::GroupView(view));
            }
            Effect::Refused { tag, reason } => {
                self.remove_pending_submission(tag);
                self.unpublished_events.push(Event::Refused { tag, reason });
            }
            Effect::Alarm(alarm) => {
                tracing::warn!("{alarm}");
                if self.recent_alarms.len() >= MAX_RECENT_FAULTS_OR_ALARMS {
                    self.recent_alarms.pop_front();
                }
                self.recent_alarms.push_back(alarm);
            }
            Effect::Left => self.has_left_ring = true,
        }
    }

    fn publish_events(&mut self) {
        if self.unpublished_events.is_empty() {
            return;
        }
        let events = std::mem::take(&mut self.unpublished_events);
        // A subscriber that cannot keep up is dropped, which ends its event stream.
        self.subscribers.retain(|subscriber| {
            let sent = subscriber.try_send(events.clone());
            if let Err(mpsc::error::TrySendError::Full(_)) = sent {
                tracing::warn!("dropped a subscriber to membership events: its queue is full");
            }
            sent.is_ok()
        });
    }

    fn submit_queued_messages(&mut self, tag: u64, Message { group, payload, guarantee }: Message) {
        let mut next = Some((tag, Message { group, payload, guarantee }));
        while let Some((tag, Message { group, payload, guarantee })) = next {
            self.pending_submissions
                .push_back(PendingSubmission { tag, payload_bytes: payload.len() });
            self.pending_submission_bytes += payload.len();
            self.ring.step(now(), Input::Submit { tag, group, payload, guarantee });
            let has_capacity = self.pending_submissions.len() < MAX_PENDING_SUBMISSIONS
                && self.pending_submission_bytes < MAX_PENDING_SUBMISSION_BYTES;
            next = if has_capacity { self.submission_rx.try_recv().ok() } else { None };
        }
    }

    fn remove_pending_submission(&mut self, tag: u64) {
        // This search is cheap: messages are delivered in order, so the match is the first entry
        // unless the message was refused.
        if let Some(index) = self.pending_submissions.iter().position(|pending| pending.tag == tag)
            && let Some(completed) = self.pending_submissions.remove(index)
        {
            self.pending_submission_bytes -= completed.payload_bytes;
        }
    }

    fn handle_command(&mut self, command: TaskCommand) {
        match command {
            TaskCommand::Subscribe(subscriber) => {
                let view = self.membership_view.iter().cloned().map(Event::View);
                let views: Vec<_> =
                    view.chain(self.group_views.values().cloned().map(Event::GroupView)).collect();
                if self.subscribers.len() < MAX_SUBSCRIBERS
                    && (views.is_empty() || subscriber.try_send(views).is_ok())
                {
                    self.subscribers.push(subscriber);
                }
            }
            TaskCommand::GetStatus(reply) => drop(reply.send(self.status())),
            TaskCommand::Reconfigure(settings, reply) => self.reconfigure(*settings, reply),
            TaskCommand::RingInput(input) => self.ring.step(now(), input),
            TaskCommand::LendQuorumLease(reply) => {
                let lent = self.ring.lend_quorum_lease(now());
                let _ =
                    reply.send(lent.map(|(ring, at)| (ring, Duration::from_nanos(at.as_nanos()))));
            }
            TaskCommand::ReclaimQuorumLease => self.ring.reclaim_quorum_lease(),
            TaskCommand::Leave => {
                let now = now();
                self.leave_deadline = Some(now + LEAVE_TIMEOUT);
                self.ring.step(now, Input::Leave);
            }
        }
    }

    fn reconfigure(
        &mut self,
        settings: Settings,
        reply: oneshot::Sender<Result<(), MembershipError>>,
    ) {
        let result = settings.validate().and_then(|()| {
            if settings.ring.local_id != self.settings.ring.local_id {
                return Err(tierce_ring::SettingsError::LocalIdChanged.into());
            }
            self.sockets.rebind(settings.local_addresses())
        });
        if result.is_ok() {
            let now = now();
            self.links.reconfigure(now, &settings.link_settings());
            self.ring.step(now, Input::Reconfigure(settings.ring.clone()));
            self.settings = settings;
        }
        let _ = reply.send(result);
    }

    fn handle_seq_write_result(&mut self, result: RingSeqWriteResult) {
        match result {
            Ok(seq) => self.ring.step(now(), Input::Persisted { seq }),
            Err(cause) => {
                let path = self.settings.state_dir.clone();
                let error = MembershipError::StoreIo { path, operation: "written", cause };
                tracing::error!("{error}");
            }
        }
    }

    fn status(&self) -> Status {
        let now = now();
        Status {
            ring: self.ring.status(now),
            quorate: self.ring.is_quorate(now),
            peers: self.links.peer_statuses(now),
            active_key: self.links.active_key(),
            link_faults: self.links.recent_faults(now),
            alarms: self.recent_alarms.iter().cloned().collect(),
            dropped_datagrams: self.links.drop_counters(),
        }
    }

    /// Sends a final ping with the leaving flag, so that peers need not wait for a timeout.
    fn shut_down(&mut self) {
        self.quorate_until_ns.store(0, Ordering::Release);
        self.links.step(now(), link::Input::Leave);
        while let Some(effect) = self.links.poll_effect() {
            if let link::Effect::Transmit(transmit) = effect {
                self.sockets.send(&transmit);
            }
        }
        self.publish_events();
    }
}

/// A one-shot timer with an absolute deadline on `CLOCK_BOOTTIME`.
struct DeadlineTimer {
    deadline: Time,
    timer: AsyncFd<PollableTimerFd>,
}

impl DeadlineTimer {
    fn new() -> io::Result<Self> {
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        let timer = TimerFd::new(timerfd::ClockId::CLOCK_BOOTTIME, flags)?;
        Ok(Self { deadline: Time::default(), timer: register_readable(PollableTimerFd(timer))? })
    }

    fn arm(&mut self, deadline: Time) {
        if self.deadline == deadline {
            return;
        }
        // A deadline in the past fires at once, but zero would disarm the timer.
        let at = TimeSpec::from_duration(Duration::from_nanos(deadline.as_nanos().max(1)));
        let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME;
        if let Err(cause) = self.timer.get_ref().0.set(Expiration::OneShot(at), flags) {
            tracing::error!(reason = %cause, "cannot set the membership timer");
        }
        self.deadline = deadline;
    }

    /// The timer fires only once, so call `arm` again before the next wait.
    async fn wait_for_expiry(&mut self) {
        if let Ok(mut ready) = self.timer.readable().await {
            ready.clear_ready();
        }
        self.deadline = Time::default();
    }
}
