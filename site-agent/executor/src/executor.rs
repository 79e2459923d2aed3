//! Decides which action runs when.
//!
//! Each resource runs one action at a time, in the order of the requests. At most `max_parallel`
//! actions run in total. Stops are exempt, because a site that must be down by a deadline cannot
//! wait for the monitors of other resources. For the same reason, a stop interrupts an action that
//! only queries its resource.

mod confine;
mod foreign;
mod stop;

pub use confine::Admission;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt as _;
use tierce_containment::{Entrance, Registry};
use tierce_sys::process::{Keep, ProcessGroup, Runner};
use tokio::sync::{Mutex as AsyncMutex, OnceCell, Semaphore, oneshot, watch};

use crate::containment::Containment;
use crate::limits::{
    KILL_WAIT, MAX_METADATA_BYTES, MAX_OUTPUT_BYTES, MAX_UNIT_TIMEOUT, UNIT_POLL,
    UNIT_TIMEOUT_MARGIN,
};
use crate::membership::Membership;
use crate::metadata::Metadata;
use crate::orphan::{Mark, Orphan};
use crate::outcome::{Outcome, Status};
use crate::pending_stop::PendingStop;
use crate::process;
use crate::ran::{Ran, Started};
use crate::record::{Records, ResourceRecord, UnreadableRecord};
use crate::settings::Settings;
use crate::spec::{Action, Class, Context, ResourceSpec};
use crate::systemd::{ManagedUnit, Systemd, UnitAction, UnitReport};
use crate::{Error, Result, command};

/// Runs actions. Clones share turns and limits.
#[derive(Clone)]
pub struct Executor(Arc<Inner>);

struct Inner {
    settings: Settings,
    permits: Semaphore,
    turns: Mutex<HashMap<String, Arc<Turn>>>,
    described: Mutex<HashMap<String, Described>>,
    /// Of the process before this one.
    orphans: Mutex<Vec<Orphan>>,
    systemd: Systemd,
}

/// What an agent once said about itself.
struct Described {
    /// When its file was written.
    written: Option<SystemTime>,
    said: Arc<OnceCell<Arc<Metadata>>>,
}

/// One resource's queue.
struct Turn {
    busy: AsyncMutex<()>,
    interrupts: watch::Sender<Interrupts>,
}

/// A place in the queue of a resource, and what had been told to it before.
struct ExecutorSlot {
    turn: Arc<Turn>,
    interrupts: watch::Receiver<Interrupts>,
    seen: Interrupts,
}

/// How often actions of a resource were told to end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Interrupts {
    cancels: u64,
    stops: u64,
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Executor").field("settings", &self.0.settings).finish_non_exhaustive()
    }
}

impl Executor {
    /// Makes the folder for the agents' state, too.
    pub fn new(settings: Settings) -> Result<Self> {
        settings.check()?;
        std::fs::create_dir_all(&settings.rsctmp)
            .map_err(|source| Error::Directory { path: settings.rsctmp.clone(), source })?;
        Ok(Self(Arc::new(Inner {
            permits: Semaphore::new(settings.max_parallel),
            turns: Mutex::new(HashMap::new()),
            described: Mutex::new(HashMap::new()),
            orphans: Mutex::default(),
            systemd: Systemd::new(settings.bus.clone()),
            settings,
        })))
    }

    /// The same for a node's process after a restart. Actions that the previous process left behind
    /// end before anything else touches their resources. They get their timeout, but at most
    /// `patience`. Interrupting an action that waits for one also ends that one.
    pub fn resume(settings: Settings, patience: Duration) -> Result<Self> {
        let orphans = Orphan::all(&settings.rsctmp, &settings.node, patience);
        let executor = Self::new(settings)?;
        *executor.0.orphans.lock().unwrap_or_else(PoisonError::into_inner) = orphans;
        Ok(executor)
    }

    /// The settings it was made with.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Runs an action when its turn comes, in a task of its own. The timeout begins with the
    /// launch. Dropping the future ends the action like `cancel`; the resource's next action waits
    /// until it has ended.
    pub async fn run(&self, spec: &ResourceSpec, action: Action, context: &Context) -> Outcome {
        if let Err(e) = spec.check().and_then(|()| context.check()) {
            return Outcome::told(Status::NotConfigured, e.to_string());
        }
        // Dropped together with this future, which the task sees.
        let (_asker, asker_gone) = oneshot::channel::<()>();
        let (this, spec, context) = (self.clone(), spec.clone(), context.clone());
        // Take the place in the queue now, not when the task first runs.
        let place = this.queue(&spec.id, action);
        let task = tokio::spawn(async move {
            let outcome = this.run_in_turn(&place, asker_gone, &spec, action, &context).await;
            drop(place);
            this.forget_idle(&spec.id);
            tell(&spec, action, &outcome);
            outcome
        });
        // The task fails only with the runtime, or by a defect of ours: the resource's state is
        // then unknown, which is what an error means.
        task.await.unwrap_or_else(|e| Outcome::told(Status::Error, format!("not run: {e}")))
    }

    /// Whether it has run since this node booted, and has not been seen to stop.
    pub fn has_run(&self, resource: &str) -> bool {
        Ran::look(&self.0.settings, resource).before
    }

    /// The records of what may run here.
    pub fn records(&self) -> Records {
        Records::new(&self.0.settings)
    }

    /// Whether the `outcome` of a probe or a stop shows that the resource cannot be running: its
    /// agent lacks a program or a parameter, and it has not run since the boot.
    pub fn is_unusable(&self, spec: &ResourceSpec, outcome: &Outcome) -> bool {
        match outcome.status {
            _ if outcome.cancelled => false,
            Status::NotInstalled => true, // a resource that has run gets `Error` instead
            Status::NotConfigured => !self.has_run(&spec.id),
            _ => false,
        }
    }

    /// What has run here since this node booted, and was not seen to have ended.
    /// An unreadable record may belong to any ticket.
    pub fn started(&self) -> (Vec<Started>, Vec<UnreadableRecord>) {
        Ran::all(&self.0.settings)
    }

    /// What ends the resource if its stop action does not.
    pub fn containment(&self, spec: &ResourceSpec) -> Containment {
        Membership::new(&self.0.settings, spec).containment()
    }

    /// Puts a resource that runs already under the tickets of `record`. It is not contained unless
    /// it was started in a cgroup. After an error, the guard may not know the resource.
    pub fn adopt(&self, record: &ResourceRecord) -> Result<()> {
        let spec = record.spec()?;
        let membership = Membership::new(&self.0.settings, &spec);
        match record.promoted {
            _ if !membership.is_eligible() => Ok(()),
            true => Ok(membership.set_promotion_tickets(&record.tickets)?),
            false => Ok(membership.set_tickets(&record.tickets)?),
        }
    }

    /// Whether the guard, too, counts this running resource as contained. A unit that is still
    /// starting is not.
    pub fn is_contained(&self, resource: &str) -> bool {
        Registry::new(&self.0.settings.owner).is_contained(resource)
    }

    /// The total `TimeoutStopSec` of the resource's units; `infinity` is many centuries. `None`
    /// for a program, and before the first action on a unit.
    pub fn unit_stop_timeout(&self, spec: &ResourceSpec) -> Option<Duration> {
        self.0.systemd.timeouts().get(&self.settings().unit(&spec.agent)?).map(|all| all.stop)
    }

    /// A timeout for a unit's start or stop that lets systemd's own come first. `None` as above.
    pub fn unit_action_timeout(&self, spec: &ResourceSpec, action: Action) -> Option<Duration> {
        let timeouts = *self.0.systemd.timeouts().get(&self.settings().unit(&spec.agent)?)?;
        let own = if action == Action::Start { timeouts.start } else { timeouts.stop };
        Some((own + UNIT_TIMEOUT_MARGIN).min(MAX_UNIT_TIMEOUT))
    }

    /// Ends whatever runs or waits for this resource; the outcomes say so.
    pub fn cancel(&self, resource: &str) {
        let turns = self.0.turns.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(turn) = turns.get(resource) {
            turn.interrupts.send_modify(|i| i.cancels += 1);
        }
    }

    /// Makes the units of `resources` unable to start without their tickets, and repairs that. A
    /// unit that has left the list is given back once it has stopped, so the list must be complete.
    ///
    /// A call usually reads one small file for each unit. A change can take seconds.
    pub async fn reconcile_units(&self, resources: &[ManagedUnit]) -> UnitReport {
        Box::pin(self.0.systemd.reconcile(&self.0.settings, resources)).await
    }

    /// What the agent says about itself. For OCF agents only.
    pub async fn metadata(&self, spec: &ResourceSpec) -> Result<Metadata> {
        let refuse = |why: String| Error::Metadata { agent: spec.agent.to_string(), why };
        let outcome = self.run(spec, Action::MetaData, &Context::default()).await;
        if !outcome.is_ok() {
            return Err(refuse(outcome.to_string()));
        }
        Metadata::parse(&outcome.stdout).map_err(|e| refuse(e.to_string()))
    }

    /// The same, cached for as long as the agent's file is unchanged. `None` if it gives none.
    pub async fn described(&self, spec: &ResourceSpec) -> Option<Arc<Metadata>> {
        let Class::Ocf { provider } = &spec.agent.class else { return None };
        let kind = &spec.agent.agent_type;
        let path = self.0.settings.ocf_root.join("resource.d").join(provider).join(kind);
        let written = std::fs::metadata(path).and_then(|file| file.modified()).ok();
        let said = {
            let mut known = self.0.described.lock().unwrap_or_else(PoisonError::into_inner);
            let new = || Described { written, said: Arc::default() };
            let entry = known.entry(spec.agent.to_string()).or_insert_with(new);
            if entry.written != written {
                *entry = new();
            }
            entry.said.clone()
        };
        // Use a separate queue, so that this does not wait for the resource's actions.
        let apart = ResourceSpec { id: format!("meta-data-of-{kind}"), ..spec.clone() };
        let ask = async || self.metadata(&apart).await.map(Arc::new);
        said.get_or_try_init(ask).await.ok().cloned()
    }

    fn queue(&self, resource: &str, action: Action) -> ExecutorSlot {
        let turn = self.turn(resource);
        if action == Action::Stop {
            turn.interrupts.send_modify(|i| i.stops += 1);
        }
        let mut interrupts = turn.interrupts.subscribe();
        let seen = *interrupts.borrow_and_update();
        ExecutorSlot { turn, interrupts, seen }
    }

    async fn run_in_turn(
        &self,
        place: &ExecutorSlot,
        asker_gone: oneshot::Receiver<()>,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
    ) -> Outcome {
        let turn = &place.turn;
        let mut interrupts = place.interrupts.clone();
        let seen = place.seen;
        let over = move |i: &Interrupts| {
            i.cancels != seen.cancels || (action.only_asks() && i.stops != seen.stops)
        };
        let interrupted = async move {
            tokio::select! {
                _ = interrupts.wait_for(over) => {}
                _ = asker_gone => {}
            }
        };
        // The steps of an action wait for it in turn, also after it has completed.
        let mut interrupted = std::pin::pin!(interrupted.fuse());
        let inner = &self.0;
        let my_turn = async {
            let turn = turn.busy.lock().await;
            let permit = match action {
                Action::Stop => None,
                _ => inner.permits.acquire().await.ok(),
            };
            (turn, permit)
        };
        tokio::select! {
            biased;
            () = &mut interrupted => Outcome::cancelled(),
            _held = my_turn => self.execute(spec, action, context, interrupted).await,
        }
    }

    async fn execute(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let settings = &self.0.settings;
        while let Some(orphan) = self.orphan_of(&spec.id) {
            if orphan.ends(settings.term_grace, &mut interrupted).await {
                return Outcome::cancelled();
            }
        }
        let ran = Ran::look(settings, &spec.id);
        let recorded = ran.begin(spec, action, context);
        if context.by_hand {
            // It may be about something else than what was started.
            return self.run_agent(spec, action, context, interrupted).await;
        }
        // Without its record, a running resource could later count as stopped.
        if let Err(error) = recorded {
            let reason = format!("cannot record the start: {error}; make its directory writable");
            return Outcome::told(Status::Error, reason);
        }
        let told = ran.told(settings, spec, action, context.probe);
        let pending_stop = PendingStop::begin(settings, &spec.id, action, ran.before);
        let run = self.run_confined(&told, action, context, ran.before, interrupted.as_mut());
        let outcome = Box::pin(run).await;
        let outcome = ran.end(spec, action, context, pending_stop.finish(outcome));
        tokio::select! {
            biased;
            result = Box::pin(self.review(&told, action, context, &outcome)) => {
                if let Err(error) = result {
                    tracing::warn!(resource = spec.id, %error, "cannot update the guard's entry");
                }
            }
            () = interrupted => {}
        }
        outcome
    }

    async fn run_agent(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let settings = &self.0.settings;
        let timeout = context.timeout.unwrap_or_else(|| spec.timeout(action));
        let Some(unit) = settings.unit(&spec.agent) else {
            return run_program(settings, spec, action, context, timeout, interrupted).await;
        };
        let containment = self.containment(spec);
        let request = UnitAction { settings, unit: &unit, action, context, containment };
        let outcome = self.0.systemd.run(request, timeout, interrupted.as_mut()).await;
        if settings.wraps_init_script(&spec.agent, &unit) {
            let timeout = timeout.saturating_sub(outcome.duration);
            return verify_with_script(
                settings,
                spec,
                (action, outcome),
                context,
                timeout,
                interrupted,
            )
            .await;
        }
        outcome
    }

    fn orphan_of(&self, resource: &str) -> Option<Orphan> {
        let mut orphans = self.0.orphans.lock().unwrap_or_else(PoisonError::into_inner);
        let place = orphans.iter().position(|orphan| orphan.resource == resource)?;
        Some(orphans.swap_remove(place))
    }

    fn turn(&self, resource: &str) -> Arc<Turn> {
        let mut turns = self.0.turns.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = || {
            Arc::new(Turn {
                busy: AsyncMutex::new(()),
                interrupts: watch::Sender::new(Interrupts::default()),
            })
        };
        turns.entry(resource.to_owned()).or_insert_with(fresh).clone()
    }

    /// Queues of resources that nobody runs or waits for need no memory.
    fn forget_idle(&self, resource: &str) {
        let mut turns = self.0.turns.lock().unwrap_or_else(PoisonError::into_inner);
        if turns.get(resource).is_some_and(|t| Arc::strong_count(t) == 1) {
            turns.remove(resource);
        }
    }
}

async fn run_program(
    settings: &Settings,
    spec: &ResourceSpec,
    action: Action,
    context: &Context,
    timeout: Duration,
    interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Outcome {
    run_program_in(None, settings, spec, action, context, timeout, interrupted).await
}

async fn run_program_in(
    cgroup: Option<Entrance>,
    settings: &Settings,
    spec: &ResourceSpec,
    action: Action,
    context: &Context,
    timeout: Duration,
    interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Outcome {
    let (mut command, read_code) = match command::build(settings, spec, action, context, cgroup) {
        Ok(built) => built,
        Err(outcome) => return *outcome,
    };
    let describes = action == Action::MetaData;
    let tail = Keep::Tail(if describes { MAX_METADATA_BYTES } else { MAX_OUTPUT_BYTES });
    let runner = Runner {
        term_grace: Some(settings.term_grace),
        kill_wait: KILL_WAIT,
        group: ProcessGroup::Session,
        kill_leftovers: action.only_asks(),
        stdout: tail,
        stderr: tail,
        ..Runner::new(timeout)
    };
    let _mark = (!action.only_asks()).then(|| {
        let whose = (settings.node.as_str(), spec.id.as_str());
        Mark::on(&mut command, &settings.rsctmp, whose, timeout)
            .inspect_err(|why| tracing::warn!(%why, "an action leaves no mark of itself"))
    });
    process::run(command, runner, read_code, interrupted).await
}

/// The settings and the context with which an init script does not ask systemd.
fn bypass_unit(settings: &Settings, context: &Context) -> (Settings, Context) {
    let mut context = context.clone();
    context.env.insert("SYSTEMCTL_SKIP_REDIRECT".to_owned(), "true".to_owned());
    (Settings { runtime_unit_dir: None, ..settings.clone() }, context)
}

/// Checks the outcome of a generated unit with its script's `status`. Such a unit stays active
/// after a crash, and inactive if somebody has run the script directly.
async fn verify_with_script(
    settings: &Settings,
    spec: &ResourceSpec,
    (action, unit_outcome): (Action, Outcome),
    context: &Context,
    timeout: Duration,
    mut interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Outcome {
    let expected = match (action, unit_outcome.status) {
        (Action::Monitor, Status::Ok) => Status::Ok,
        (Action::Monitor, Status::NotRunning) | (Action::Stop, Status::Ok) => Status::NotRunning,
        _ => return unit_outcome,
    };
    let (direct, context) = bypass_unit(settings, context);
    let (started, mut has_stopped) = (Instant::now(), false);
    let remaining = || timeout.saturating_sub(started.elapsed());
    loop {
        let status = run_program(
            &direct,
            spec,
            Action::Monitor,
            &context,
            remaining(),
            interrupted.as_mut(),
        )
        .await;
        if status.cancelled || status.timed_out {
            return status;
        } else if status.status == expected {
            return unit_outcome;
        } else if action == Action::Monitor || remaining() < UNIT_POLL {
            let reason = format!("{}, but its script's status is: {status}", unit_outcome.reason);
            return Outcome::told(Status::Error, reason);
        } else if std::mem::replace(&mut has_stopped, true) {
            tokio::time::sleep(UNIT_POLL).await;
        } else {
            let stop =
                run_program(&direct, spec, action, &context, remaining(), interrupted.as_mut())
                    .await;
            if !stop.is_ok() {
                return stop;
            }
        }
    }
}

fn tell(spec: &ResourceSpec, action: Action, outcome: &Outcome) {
    tracing::debug!(
        resource = %spec.id,
        agent = %spec.agent,
        %action,
        status = %outcome.status,
        timed_out = outcome.timed_out,
        cancelled = outcome.cancelled,
        duration_ms = outcome.duration.as_millis() as u64,
        reason = %outcome.reason,
        "action ended"
    );
}
