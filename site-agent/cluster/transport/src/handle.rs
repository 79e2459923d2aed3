//! The public handle of the membership thread, and its event stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use tierce_ring::{Alarm, Delivery, GroupName, GroupView, Guarantee, RingId, SubmitRefusal, View};
use tierce_sys::priority::{Priority, elevate_current_thread};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};

use crate::error::MembershipError;
use crate::limits::TASK_CHANNEL_CAPACITY;
use crate::link::{DropCounters, KeyId, LinkFault, PeerStatus};
use crate::settings::Settings;
use crate::task::{MembershipTask, now};

/// An event for the subscribers of a `Membership`. Deliveries and views arrive in the ring's total
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Delivery(Delivery),
    /// The ring's membership or quorum has changed.
    View(View),
    GroupView(GroupView),
    Refused {
        /// The tag that `Membership::submit` returned.
        tag: u64,
        reason: SubmitRefusal,
    },
}

#[derive(Clone, Debug)]
pub struct Message {
    /// `None` addresses all nodes.
    pub group: Option<GroupName>,
    pub payload: Bytes,
    pub guarantee: Guarantee,
}

#[derive(Clone, Debug)]
pub struct Status {
    pub ring: tierce_ring::Status,
    pub quorate: bool,
    pub peers: Vec<PeerStatus>,
    pub active_key: KeyId,
    /// Faults observed within the last minute.
    pub link_faults: Vec<LinkFault>,
    /// The ring's most recent alarms, oldest first.
    pub alarms: Vec<Alarm>,
    pub dropped_datagrams: DropCounters,
}

pub(crate) enum TaskCommand {
    Subscribe(mpsc::Sender<Vec<Event>>),
    GetStatus(oneshot::Sender<Status>),
    Reconfigure(Box<Settings>, oneshot::Sender<Result<(), MembershipError>>),
    RingInput(tierce_ring::Input),
    LendQuorumLease(oneshot::Sender<Option<(RingId, Duration)>>),
    ReclaimQuorumLease,
    Leave,
}

/// A handle to the thread that runs this node's ring. Dropping it leaves the ring, and blocks until
/// the thread has exited.
#[derive(Debug)]
pub struct Membership {
    submissions: mpsc::Sender<(u64, Message)>,
    commands: mpsc::Sender<TaskCommand>,
    next_submission_tag: AtomicU64,
    /// The end of the quorum lease on `CLOCK_BOOTTIME`, or zero without quorum. The membership
    /// thread writes it, so that `is_quorate` need not wait for that thread.
    quorate_until_ns: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Membership {
    /// Joins the site's ring on a new thread. The other nodes receive `app_state` with the first
    /// view.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid, the ring number store is locked, corrupt or unreadable,
    /// no local address can be bound, or a system resource such as a thread is unavailable.
    pub fn start(settings: Settings, app_state: Bytes) -> Result<Self, MembershipError> {
        let (submissions, submission_rx) = mpsc::channel(TASK_CHANNEL_CAPACITY);
        let (commands, command_rx) = mpsc::channel(TASK_CHANNEL_CAPACITY);
        let quorate_until_ns = Arc::new(AtomicU64::new(0));
        let shared_deadline = Arc::clone(&quorate_until_ns);
        let (ready, started) = std::sync::mpsc::channel();
        let run = move || {
            // Create and drop the runtime on this thread, because the caller may be inside another
            // runtime.
            let opened = build_runtime_and_task(
                settings,
                app_state,
                submission_rx,
                command_rx,
                shared_deadline,
            );
            let _ = match opened {
                Ok((runtime, task)) => {
                    let sent = ready.send(Ok(()));
                    let _priority = elevate_current_thread(Priority::Protocol);
                    runtime.block_on(task.run());
                    sent
                }
                Err(error) => ready.send(Err(error)),
            };
        };
        let thread = std::thread::Builder::new().name("membership".to_owned()).spawn(run);
        let thread = thread.map_err(system_error("cannot spawn the membership thread"))?;
        started.recv().map_err(|_| MembershipError::Stopped)??;
        let (next_tag, thread) = (AtomicU64::new(1), Some(thread));
        Ok(Self { submissions, commands, next_submission_tag: next_tag, quorate_until_ns, thread })
    }

    /// The stream starts with the current views of the ring and its groups.
    ///
    /// # Errors
    ///
    /// Fails if the membership thread has stopped.
    pub async fn subscribe(&self) -> Result<EventStream, MembershipError> {
        let (sender, batches) = mpsc::channel(crate::limits::MAX_UNREAD_EVENT_BATCHES);
        self.send_command(TaskCommand::Subscribe(sender)).await?;
        Ok(EventStream { batch_receiver: batches, unread_events: VecDeque::new() })
    }

    /// Queues a message for the ring, and returns the tag that its local delivery will carry. Waits
    /// while too many messages are queued.
    ///
    /// # Errors
    ///
    /// Fails if the membership thread has stopped.
    pub async fn submit(&self, message: Message) -> Result<u64, MembershipError> {
        let tag = self.next_submission_tag.fetch_add(1, Ordering::Relaxed);
        let sent = self.submissions.send((tag, message)).await;
        sent.map(|()| tag).map_err(|_| MembershipError::Stopped)
    }

    /// Checks the quorum lease against the clock, without blocking.
    ///
    /// Returns false if this process has paused for so long that the others may have excluded it.
    /// Call it right before any action that must not happen twice, because the last view may be
    /// outdated.
    pub fn is_quorate(&self) -> bool {
        now().as_nanos() < self.quorate_until_ns.load(Ordering::Acquire)
    }

    /// Lends the quorum lease to another process on this machine.
    ///
    /// Returns the ring and the lease's end on `CLOCK_BOOTTIME`, or `None` without quorum. The
    /// other nodes do not become quorate without this node before that time, even if it leaves.
    ///
    /// # Errors
    ///
    /// Fails if the membership thread has stopped.
    pub async fn lend_quorum_lease(&self) -> Result<Option<(RingId, Duration)>, MembershipError> {
        let (reply, lent) = oneshot::channel();
        self.send_command(TaskCommand::LendQuorumLease(reply)).await?;
        lent.await.map_err(|_| MembershipError::Stopped)
    }

    /// Ends the loan made by `lend_quorum_lease`, so that this node may again give up its quorum
    /// lease before it expires, for example when it leaves. Call this only when no process relies
    /// on the lent lease any more.
    ///
    /// # Errors
    ///
    /// Fails if the membership thread has stopped.
    pub async fn reclaim_quorum_lease(&self) -> Result<(), MembershipError> {
        self.send_command(TaskCommand::ReclaimQuorumLease).await
    }

    /// Queues an input for the ring, such as a group change or the arbitrator's vote.
    ///
    /// # Errors
    ///
    /// Fails if the membership thread has stopped.
    pub async fn send_ring_input(&self, input: tierce_ring::Input) -> Result<(), MembershipError> {
        self.send_command(TaskCommand::RingInput(input)).await
    }

    /// Returns a snapshot of the ring and its links.
    ///
    /// # Errors
    ///
    /// Fails if the membership thread has stopped.
    pub async fn status(&self) -> Result<Status, MembershipError> {
        let (reply, status) = oneshot::channel();
        self.send_command(TaskCommand::GetStatus(reply)).await?;
        status.await.map_err(|_| MembershipError::Stopped)
    }

    /// Changes nodes, addresses, keys or timeouts. On error, the old settings stay in effect.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid or change the local node id, if no local address can be
    /// bound, or if the membership thread has stopped.
    pub async fn reconfigure(&self, settings: Settings) -> Result<(), MembershipError> {
        let (reply, changed) = oneshot::channel();
        self.send_command(TaskCommand::Reconfigure(Box::new(settings), reply)).await?;
        changed.await.map_err(|_| MembershipError::Stopped)?
    }

    /// Leaves the ring, and waits until the others know it or a second has passed.
    pub async fn leave(&self) {
        if self.send_command(TaskCommand::Leave).await.is_ok() {
            self.commands.closed().await;
        }
    }

    async fn send_command(&self, command: TaskCommand) -> Result<(), MembershipError> {
        self.commands.send(command).await.map_err(|_| MembershipError::Stopped)
    }
}

fn system_error(context: &'static str) -> impl Fn(std::io::Error) -> MembershipError {
    move |cause| MembershipError::SystemResourceUnavailable { context, cause }
}

fn build_runtime_and_task(
    settings: Settings,
    app_state: Bytes,
    submission_rx: mpsc::Receiver<(u64, Message)>,
    commands: mpsc::Receiver<TaskCommand>,
    quorate_until_ns: Arc<AtomicU64>,
) -> Result<(Runtime, MembershipTask), MembershipError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    let runtime = runtime.map_err(system_error("cannot create the async runtime"))?;
    let guard = runtime.enter();
    let task = MembershipTask::new(settings, app_state, submission_rx, commands, quorate_until_ns)?;
    drop(guard);
    Ok((runtime, task))
}

impl Drop for Membership {
    fn drop(&mut self) {
        // Closing the command channel makes the thread leave the ring.
        let closed = mpsc::channel(1).0;
        self.commands = closed;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[derive(Debug)]
pub struct EventStream {
    batch_receiver: mpsc::Receiver<Vec<Event>>,
    unread_events: VecDeque<Event>,
}

impl EventStream {
    /// Returns `None` if the membership has stopped, if it already had `MAX_SUBSCRIBERS` other
    /// subscribers, or if this subscriber was dropped for being too slow. A dropped subscriber has
    /// missed events, and must resynchronize.
    pub async fn next(&mut self) -> Option<Event> {
        while self.unread_events.is_empty() {
            self.unread_events = self.batch_receiver.recv().await?.into();
        }
        self.unread_events.pop_front()
    }
}
