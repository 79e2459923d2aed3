//! Runs the actions of a driver in order, as the store's user.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use tierce_driver_api::{Driver, HelperClient, Profile};
use tierce_driver_protocol::{Action, Failure, Reply, Request, Response, StoreSpec, Urgency};
use tierce_sys::clock::boottime;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::data::{CopyRole, StoreHealth, StoreObservation, WarningKind};
use tokio::sync::{Mutex, broadcast, oneshot};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout, timeout_at};

use crate::DriverConstructor;
use crate::health::{StorageProbe, classify};
use crate::saved::ensure_may_save;

/// A server that needs longer for an answer is busy.
const BUSY_AFTER: Duration = Duration::from_secs(4);
/// A slow observation goes on for this long, because a cancellation may cost the connection.
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for a demotion that needs no disk.
const STUCK_DEMOTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A write limit or a failing `synchronize` cancels the lower priorities at each poll.
const MAX_RETRIES: u32 = 2;
/// Without it, status would advise to repair the disk.
const SILENT_SERVER_PROBLEM: &str =
    "its disk works, but its server does not answer; it may be frozen, or wait for its logger";

/// An action cancels those of a lower priority, and waits for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Background,
    /// It must not delay the removal of a lost synchronous standby.
    Preparation,
    Ordinary,
    PlannedDemotion,
    /// Releases the commits that a planned demotion waits for. That demotion then begins again.
    StandbyRemoval,
    EmergencyDemotion,
}

impl Priority {
    fn cancels(self, other: Self) -> bool {
        // Unlike a demotion, an ordinary action would not begin again.
        self > other && (self, other) != (Self::StandbyRemoval, Self::Ordinary)
    }
}

struct ActionQueue {
    lock: Mutex<()>,
    arrivals: broadcast::Sender<Priority>,
}

impl ActionQueue {
    fn new() -> Self {
        Self { lock: Mutex::new(()), arrivals: broadcast::Sender::new(64) }
    }

    /// Returns `None` if `action` was cancelled.
    async fn run<T>(&self, priority: Priority, action: impl Future<Output = T>) -> Option<T> {
        let _ = self.arrivals.send(priority);
        let mut arrivals = self.arrivals.subscribe();
        let preempted =
            async { while arrivals.recv().await.is_ok_and(|new| !new.cancels(priority)) {} };
        let serialized = async {
            let _guard = self.lock.lock().await;
            action.await
        };
        tokio::select! {
            biased;
            () = preempted => None,
            output = serialized => Some(output),
        }
    }
}

pub(crate) struct Worker {
    pub(crate) spec: StoreSpec,
    pub(crate) may_be_primary: Cell<bool>,
    pub(crate) last_health: Cell<StoreHealth>,
    profile: Profile,
    helper: HelperClient,
    driver: Box<dyn Driver>,
    actions: ActionQueue,
    observation_lock: Mutex<()>,
    storage: RefCell<StorageProbe>,
    /// The start of the oldest observation since which the server has given no sign of life.
    silent_since: Cell<Option<Instant>>,
    /// When the latest demotion was issued, as time since boot.
    last_demotion_at: Cell<Duration>,
    /// When that demotion times out, as time since boot. Zero after a later promotion.
    demotion_deadline: Cell<Duration>,
}

impl Worker {
    pub(crate) fn new(
        spec: StoreSpec,
        profile: Profile,
        helper: HelperClient,
        constructor: DriverConstructor,
    ) -> Result<Rc<Self>> {
        Ok(Rc::new(Self {
            driver: constructor(spec.clone(), helper.clone())?,
            spec,
            may_be_primary: Cell::new(false),
            last_health: Cell::default(),
            profile,
            helper,
            actions: ActionQueue::new(),
            observation_lock: Mutex::new(()),
            storage: RefCell::default(),
            silent_since: Cell::new(None),
            last_demotion_at: Cell::default(),
            demotion_deadline: Cell::default(),
        }))
    }

    pub(crate) async fn execute(self: &Rc<Self>, request: &Request) -> Reply {
        let is_planned_demotion = request.action == Action::Demote(Urgency::Planned);
        if is_planned_demotion && !request.is_last_good_copy && self.is_stalled() {
            // Root answers `Stuck` with a kill, which loses what a store has only in memory (O3).
            let deadline =
                Instant::now() + STUCK_DEMOTION_TIMEOUT.min(request.remaining_time() / 2);
            let result = timeout_at(deadline, self.schedule(request, deadline)).await;
            return result.ok().and_then(Result::ok).ok_or(Failure::Stuck);
        }
        let deadline = Instant::now() + request.remaining_time();
        let result = timeout_at(deadline, self.schedule(request, deadline)).await;
        result.map_err(|_| Failure::TimedOut)?.map_err(|e| Failure::Failed(format!("{e:#}")))
    }

    async fn schedule(self: &Rc<Self>, request: &Request, deadline: Instant) -> Result<Response> {
        let priority = match request.action {
            Action::Observe => {
                let time_limit = BUSY_AFTER.min(request.remaining_time() / 2);
                let mut observation = Box::new(self.observe(time_limit).await?);
                if request.is_poll {
                    observation.notices = self.driver.take_notices();
                    if let Some(text) = self.helper.unit_warning() {
                        observation.warnings.entry(WarningKind::Other).or_insert(text);
                    }
                }
                return Ok(Response::Observation(observation));
            }
            Action::Synchronize(_) if self.driver.synchronizes_concurrently() => {
                return self.dispatch(request, deadline).await;
            }
            Action::Synchronize(ref standbys)
                if standbys.is_empty() && self.driver.demotion_awaits_commits() =>
            {
                Priority::StandbyRemoval
            }
            Action::Reconcile | Action::ReconcilePaused | Action::CheckPromotion => {
                Priority::Background
            }
            Action::Prepare | Action::AbortTransactions => Priority::Preparation,
            Action::Demote(Urgency::Planned) => Priority::PlannedDemotion,
            Action::Demote(Urgency::Emergency) => Priority::EmergencyDemotion,
            _ => Priority::Ordinary,
        };
        let is_demotion = matches!(request.action, Action::Demote(_));
        if is_demotion {
            self.last_demotion_at.update(|last| last.max(request.issued_at));
            self.demotion_deadline.set(request.deadline);
        }
        let may_retry = match priority {
            // Otherwise the rest of its work would happen while clients cannot write.
            Priority::Preparation => true,
            // It then has the time until the next poll. On a standby, it could delay a takeover.
            Priority::Background => self.may_be_primary.get(),
            _ => false,
        };
        let mut retries = 0;
        loop {
            match self.actions.run(priority, self.dispatch(request, deadline)).await {
                Some(result) => return result,
                None if is_demotion => {}
                None if may_retry
                    && self.last_demotion_at.get() < request.issued_at
                    && retries < MAX_RETRIES =>
                {
                    retries += 1;
                }
                None if priority == Priority::Background => return Ok(Response::Done),
                None => bail!("a more urgent action has cancelled it"),
            }
        }
    }

    async fn dispatch(&self, request: &Request, deadline: Instant) -> Result<Response> {
        let driver = &self.driver;
        if let Action::Rewind { .. } | Action::Seed(_) = request.action {
            let directory = self.profile.directory.clone();
            let is_seed = matches!(request.action, Action::Seed(_));
            spawn_blocking(move || ensure_may_save(&directory, is_seed)).await??;
        }
        match &request.action {
            Action::Check => return driver.check().await.map(Response::Problems),
            Action::Detach => return driver.detach().await.map(Response::Detach),
            Action::Rewind { source, shared_offset } => {
                return driver.rewind(source, *shared_offset).await.map(Response::Saved);
            }
            Action::Seed(source) => return driver.seed(source).await.map(Response::Saved),
            Action::Snapshot(target) => return driver.snapshot(target).await.map(Response::Paths),
            Action::Reconcile => driver.reconcile().await?,
            Action::ReconcilePaused => driver.reconcile_paused().await?,
            Action::CheckPromotion => driver.check_promotion().await,
            Action::Start => driver.start().await?,
            Action::Restart => driver.restart().await?,
            Action::Follow(upstream) => driver.follow(upstream).await?,
            Action::Rename => driver.rename().await?,
            Action::Elect => driver.elect().await?,
            Action::Prepare => driver.prepare(deadline).await?,
            Action::AbortTransactions => driver.abort_transactions().await?,
            Action::Synchronize(standbys) => driver.synchronize(standbys).await?,
            Action::Limit { offset } => driver.limit(*offset).await?,
            Action::Promote { timeline } => {
                // An agent that was frozen can deliver its request after the guard's demotion.
                let is_newer = request.issued_at > self.last_demotion_at.get();
                ensure!(is_newer && boottime() < request.deadline, "the request is out of date");
                self.may_be_primary.set(true);
                self.demotion_deadline.take();
                driver.promote(*timeline).await?;
            }
            Action::Demote(urgency) => {
                // A planned demotion may do optional work on the disk.
                let urgency = if self.is_stalled() { Urgency::Emergency } else { *urgency };
                driver.demote(urgency, deadline).await?;
                self.may_be_primary.set(false);
            }
            Action::Observe | Action::ListProcesses | Action::Kill => {
                bail!("it is not an action of the driver");
            }
        }
        Ok(Response::Done)
    }

    fn silence(&self) -> Duration {
        self.silent_since.get().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// A server that does not even refuse would finish no write either.
    fn is_stalled(&self) -> bool {
        self.storage.borrow_mut().stall_time().max(self.silence()) >= self.spec.stuck_timeout
    }

    /// Returns false if the server runs but can admit no client, as when it hangs in its shutdown.
    async fn shows_life(&self, result: &Result<StoreObservation>) -> bool {
        match result.as_ref().map(|observation| observation.role) {
            Err(_) => !self.helper.runs_without_listener().await,
            // Tierce's own demotion may take its whole timeout.
            Ok(CopyRole::Primary | CopyRole::Unknown)
                if self.may_be_primary.get() && boottime() >= self.demotion_deadline.get() =>
            {
                !self.driver.is_listener_blocked()
            }
            Ok(_) => true,
        }
    }

    /// Each caller gets an observation that began after its request, as D6 needs.
    async fn observe(self: &Rc<Self>, time_limit: Duration) -> Result<StoreObservation> {
        let (mut sender, answer) = oneshot::channel();
        let worker = Rc::clone(self);
        spawn_local(async move {
            let _guard = tokio::select! {
                guard = worker.observation_lock.lock() => guard,
                () = sender.closed() => return,
            };
            worker.silent_since.update(|since| since.or(Some(Instant::now())));
            if let Ok(result) = timeout(OBSERVATION_TIMEOUT, worker.driver.observe()).await {
                if worker.shows_life(&result).await {
                    worker.silent_since.set(None);
                }
                let _ = sender.send(result);
            }
        });
        let result = if let Ok(Ok(result)) = timeout(time_limit, answer).await {
            result
        } else {
            // The search for processes can hang on the same storage as the server.
            match timeout(time_limit / 2, self.helper.is_running(&self.profile.directory)).await {
                Ok(Ok(false)) => Err(anyhow!("the driver does not answer")),
                _ => Ok(StoreObservation { health: StoreHealth::Busy, ..Default::default() }),
            }
        };
        let (role, reported) = match &result {
            Ok(observation) if self.silence() >= BUSY_AFTER => {
                (observation.role, StoreHealth::Busy)
            }
            Ok(observation) => (observation.role, observation.health),
            Err(_) => (CopyRole::Unknown, StoreHealth::Unknown),
        };
        let health = classify(role, reported, self.is_stalled());
        self.last_health.set(health);
        if role != CopyRole::Unknown {
            self.may_be_primary.set(role == CopyRole::Primary);
        }
        self.storage.borrow_mut().start_if_due(&self.profile, health == StoreHealth::Down);
        let mut observation =
            if health == StoreHealth::Stuck { result.unwrap_or_default() } else { result? };
        let (stall_time, limit) = (self.storage.borrow_mut().stall_time(), self.spec.stuck_timeout);
        if self.silence() >= limit && stall_time < limit / 4 {
            observation.problem.get_or_insert_with(|| SILENT_SERVER_PROBLEM.to_owned());
        } else if self.profile.process_names.is_empty() && stall_time >= limit {
            // A store without a server has no log that would name the cause.
            let directory = self.profile.directory.display();
            observation.problem = Some(format!("the file system of {directory} is full or hangs"));
        }
        Ok(StoreObservation { health, ..observation })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::net::UnixStream;

    use super::Priority::{
        Background, EmergencyDemotion, Ordinary, PlannedDemotion, StandbyRemoval,
    };
    use super::*;

    /// Returns whether `action` is still queued after that many arrivals of `rival`.
    async fn survives(action: Action, is_primary: bool, rival: Action, count: u32) -> bool {
        let params = [("directory", "/nonexistent/data"), ("user", "nobody")];
        let spec = StoreSpec {
            driver: "postgresql".to_owned(),
            params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            local_copy: "paris".parse().unwrap(),
            addresses: BTreeMap::new(),
            stuck_timeout: OBSERVATION_TIMEOUT,
            is_trial: true,
        };
        let (profile, constructor) = crate::select_driver(&spec).unwrap();
        let helper = HelperClient::new(UnixStream::pair().unwrap().0);
        let worker = Worker::new(spec, profile, helper, constructor).unwrap();
        worker.may_be_primary.set(is_primary);
        // No action reaches the driver.
        let _guard = worker.actions.lock.lock().await;
        let [request, rival] = [action, rival]
            .map(|action| Request::new(worker.spec.clone(), action, OBSERVATION_TIMEOUT));
        let mut queued = Box::pin(worker.execute(&request));
        for _ in 0..count {
            assert!(timeout(Duration::ZERO, &mut queued).await.is_err());
            assert!(timeout(Duration::ZERO, worker.execute(&rival)).await.is_err());
        }
        timeout(Duration::ZERO, queued).await.is_err()
    }

    #[tokio::test]
    async fn a_primary_retries_a_cancelled_preparation_or_repair_until_its_demotion() {
        let limit = || Action::Limit { offset: 1 };
        for action in [Action::Prepare, Action::Reconcile] {
            assert!(survives(action.clone(), true, limit(), MAX_RETRIES).await);
            assert!(!survives(action.clone(), true, limit(), MAX_RETRIES + 1).await);
            assert!(!survives(action, true, Action::Demote(Urgency::Planned), 1).await);
        }
        assert!(!survives(Action::Reconcile, false, Action::Detach, 1).await);
    }

    #[tokio::test]
    async fn an_action_cancels_lower_priorities_and_waits_for_the_others() {
        for (first, second, completes) in [
            (Background, Ordinary, false),
            (Ordinary, Ordinary, true),
            (Ordinary, PlannedDemotion, false),
            (PlannedDemotion, EmergencyDemotion, false),
            (EmergencyDemotion, EmergencyDemotion, true),
            (EmergencyDemotion, Ordinary, true),
            (PlannedDemotion, StandbyRemoval, false),
            (StandbyRemoval, PlannedDemotion, true),
            (StandbyRemoval, EmergencyDemotion, false),
            (EmergencyDemotion, StandbyRemoval, true),
            (Ordinary, StandbyRemoval, true),
            (StandbyRemoval, Ordinary, true),
        ] {
            let (queue, is_done) = (ActionQueue::new(), Cell::new(false));
            let slow = async {
                tokio::task::yield_now().await;
                is_done.set(true);
            };
            let outputs =
                tokio::join!(queue.run(first, slow), queue.run(second, async { is_done.get() }));
            assert_eq!(outputs, (completes.then_some(()), Some(completes)), "{first:?} {second:?}");
        }
    }
}
