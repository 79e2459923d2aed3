//! Carries out what the machines want: actions, endpoints, names, and what the agent is told.

use std::mem::discriminant;
use std::time::Duration;

use tierce_cluster::control::Held;
use tierce_dns::{Peer, Sight};
use tierce_enforcement::runner::{Action, Effect, Input, Telling, Verdict};
use tierce_executor::{self as executor, Context, Outcome, Status, turn};
use tierce_guard_client::Watch;
use tierce_ticket::data::CopyRole;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::endpoints::{EndpointError, Endpoints};
use super::limits::{
    DNS_FOLLOW, DNS_RETRY, DNS_TIMEOUT, LOCK_WAIT, MAX_EVENTS, MAX_NOTES, ROUTE53_TIMEOUT, SETTLED,
};
use super::service::{Done, Full, Service};
use super::settings::{Work, emergency_lock_path, lock_path};
use super::{RunPhase, RunnerEvent, clock, guard};
use crate::backend::{Activity, BackendError, Drained, SiteBackend};
use crate::data::CopyError;
use crate::data::driver::{CopyRequest, Driver, Permit};
use crate::processes::Owner;

impl Service {
    /// Effects of every machine that was touched, and of those that these touch.
    pub(super) fn carry_out(&mut self, now: HolderTime) {
        while let Some(index) = self.touched.pop_first() {
            self.exchange(now, index);
            self.publish_lease(index);
            while let Some(effect) = self.full[index].machine.poll_effect() {
                self.effect(now, index, effect);
            }
            self.set_timer(index);
        }
    }

    fn effect(&mut self, now: HolderTime, index: usize, effect: Effect) {
        match effect {
            Effect::Act { part, serial, action, timeout, term } => {
                self.act(index, part, serial, action, timeout, term);
            }
            Effect::Cancel { part } => {
                if let Some(cancel) = self.full[index].cancels.get_mut(part) {
                    *cancel = None; // the task sees its end dropped
                }
            }
            Effect::Open { serial, term } => self.open(now, index, serial, term),
            Effect::Shut { serial } => {
                self.forget_names(index);
                self.full[index].announce.clear();
                let outcome = self.endpoints.shut(&self.full[index].setting);
                let outcome = outcome.map_err(|error| error.to_string());
                self.step(now, index, Input::Shut { serial, outcome });
            }
            Effect::Withdraw => self.endpoints.withdraw(&self.full[index].setting),
            Effect::Arm(term) => {
                let full = &self.full[index];
                if let Some(id) = full.id {
                    let watch = Watch {
                        term: guard::term(term),
                        stop: self.stop_command(&full.setting.name),
                        budget: full.setting.plan.stop_budget,
                        deadline: None,
                        directory: self.ticket_directory(index),
                    };
                    self.guard.want(guard::ticket(id), watch);
                }
            }
            Effect::Disarm(term) => {
                self.full[index].own_deadline = None;
                if let Some(id) = self.full[index].id {
                    self.guard.release(guard::ticket(id), guard::term(term));
                }
            }
            Effect::Tell(telling) => self.telling(index, telling),
        }
    }

    // ---- actions ------------------------------------------------------------------------------

    fn act(
        &mut self,
        index: usize,
        part: usize,
        serial: u64,
        action: Action,
        timeout: Duration,
        term: Term,
    ) {
        if matches!(action, Action::Start | Action::Stop) {
            super::trial::end(&self.options.config);
        }
        if action == Action::Start {
            self.ready_names(index);
        }
        let full = &mut self.full[index];
        let Some(work) = full.setting.specs.get(part).cloned() else { return };
        let name = full.setting.name.clone();
        let mut env = Owner::of(&self.options.config).marks(&name);
        if term > Term(0) {
            env.insert("TIERCE_TERM".to_owned(), term.to_string()); // R18
        }
        let (probe, behind_mount) = (action == Action::Probe, full.setting.is_behind_mount(part));
        let tickets = vec![name.clone()];
        let timeout = match (&work, action) {
            (Work::Resource(spec), Action::Start)
                if !full.setting.explicit_start_timeouts.contains(&spec.id) =>
            {
                let unit = self.executor.unit_action_timeout(spec, tierce_executor::Action::Start);
                timeout.max(unit.unwrap_or_default())
            }
            _ => timeout,
        };
        let context = Context { env, tickets, probe, timeout: Some(timeout), ..Context::default() };
        let (cancel, cancelled) = oneshot::channel::<()>();
        full.cancels[part] = Some(cancel);
        let executor = self.executor.clone();
        let stops = self.stops.clone();
        let lock_path = lock_path(executor.settings(), &name);
        let emergency_lock = emergency_lock_path(executor.settings(), &name);
        let (backend, lease) = (self.backend.clone(), self.cluster_lease(index, term));
        let budget = self.full[index].setting.plan.stop_budget;
        let is_restart = self.full[index].machine.wanted_up();
        // The part's own timeout is the allowance for other work of the cluster.
        let timeout = match action {
            Action::Drain => timeout + self.monitor.stop_timeout(&name),
            // Patience with a primary that has failed would only add to the outage.
            Action::Stop if is_restart && matches!(work, Work::Data(_)) => timeout.min(budget),
            _ => timeout,
        };
        let (copies, phase) = (self.mailbox.copies.clone(), self.full[index].machine.phase());
        let driver = match &work {
            Work::Data(data) => Some(Driver::new(&self.options.config, &name, data)),
            _ => None,
        };
        self.tasks.spawn(async move {
            let done = async {
                let _permit = match action {
                    Action::Stop => stops.acquire().await.ok(),
                    _ => None,
                };
                // The guard's stop of the same ticket and ours take turns, within a bound.
                let _turn = match action {
                    Action::Start | Action::Stop => turn(&lock_path, LOCK_WAIT).await,
                    Action::Probe | Action::Monitor | Action::Drain => None,
                };
                let spec = match (work, driver) {
                    (Work::Resource(spec), _) => spec,
                    // The copy's task watches a standby. It also tells the ledger what it finds.
                    (Work::Data(_), Some(driver)) if !probe || phase != RunPhase::Stopped => {
                        let permit = copies.ask(&name, CopyRequest::Promote);
                        let driver = driver.with(context.env);
                        return Box::pin(act_on_copy(driver, action, permit, timeout, budget))
                            .await;
                    }
                    (Work::Data(_), _) => return Verdict::NotRunning,
                    (Work::Root, _) => return super::root::act(action),
                    (Work::Removed(removed), _) => {
                        return removed.act(&executor, action, &context).await;
                    }
                    (Work::Cluster(_), _) => {
                        return act_on_cluster(&*backend, action, &lease, timeout).await;
                    }
                };
                let asked = match action {
                    Action::Probe | Action::Monitor => executor::Action::Monitor,
                    Action::Start => executor::Action::Start,
                    Action::Stop | Action::Drain => executor::Action::Stop,
                };
                let mut outcome = executor.run(&spec, asked, &context).await;
                // The guard's command may have run the same stop. Of two unmounts, one fails.
                if action == Action::Stop
                    && outcome.status == Status::Error
                    && turn(&emergency_lock, Duration::ZERO).await.is_none()
                {
                    outcome = executor.run(&spec, asked, &context).await;
                }
                match (probe || action == Action::Stop) && executor.is_unusable(&spec, &outcome) {
                    true if behind_mount => Verdict::NotRunning,
                    true => Verdict::Unusable(outcome.summary()),
                    false => verdict(action, &outcome),
                }
            };
            let verdict = tokio::select! {
                biased;
                // Dropping the run ends it; the next one waits for that.
                _ = cancelled => Verdict::Cancelled,
                verdict = done => verdict,
            };
            Done::Acted { ticket: index, part, serial, verdict }
        });
    }

    pub(super) fn acted(
        &mut self,
        now: HolderTime,
        index: usize,
        part: usize,
        serial: u64,
        verdict: Verdict,
    ) {
        let up = self.full[index].machine.wanted_up();
        self.full[index].acted_at = now;
        if verdict == Verdict::Ok && up && self.guard.wants_groups() {
            self.scan_wanted.insert(self.full[index].setting.name.clone());
        }
        if let Some(Work::Resource(spec)) = self.full[index].setting.specs.get(part)
            && let Some(timeout) = self.executor.unit_stop_timeout(spec)
        {
            self.full[index].machine.set_unit_stop_timeout(part, timeout);
        }
        self.step(now, index, Input::Acted { part, serial, verdict });
    }

    fn stop_command(&self, name: &str) -> Vec<String> {
        let mut words = self.options.stop_command.clone().unwrap_or_else(own_stop_command);
        let config = self.stop_config.to_string_lossy().into_owned();
        words.extend(["--config".to_owned(), config, "--ticket".to_owned(), name.to_owned()]);
        words
    }

    // ---- endpoints and names
    // ----------------------------------------------------------------------

    fn open(&mut self, now: HolderTime, index: usize, serial: u64, term: Term) {
        let ready = self.full[index].dns.ready.take();
        self.forget_names(index);
        self.full[index].dns.ready = ready;
        let until = self.endpoint_deadline(index);
        let setting = &self.full[index].setting;
        let names =
            self.endpoints.open(setting, term, until).and_then(|()| self.endpoints.names(setting));
        match names {
            Ok(Some(_)) => {
                self.full[index].announce =
                    Endpoints::announce_times(&self.full[index].setting, now);
                self.full[index].dns.opening = Some(serial);
                self.full[index].dns.term = term;
                self.write_names(index);
            }
            Ok(None) => {
                self.full[index].announce =
                    Endpoints::announce_times(&self.full[index].setting, now);
                self.step(now, index, Input::Opened { serial, outcome: Ok(()) });
            }
            Err(e) => self.step(now, index, Input::Opened { serial, outcome: Err(e.to_string()) }),
        }
    }

    /// Connects to the name server and reads the fence while the resources start. Opening the
    /// endpoints then takes only one round trip.
    fn ready_names(&mut self, index: usize) {
        let full = &self.full[index];
        if full.dns.ready.is_some() || full.machine.open() {
            return;
        }
        let Ok(Some(mut names)) = self.endpoints.names(&full.setting) else { return };
        self.full[index].dns.ready = Some(tokio::spawn(async move {
            // What fails here is tried again, and told, when the names are written.
            let _ = names.connect(Instant::now() + DNS_TIMEOUT).await;
            names
        }));
    }

    pub(super) fn write_names(&mut self, index: usize) {
        let term = self.full[index].dns.term;
        self.full[index].dns.retry_at = None;
        // A key file that has become unusable fails this attempt like any other error.
        let Some(fresh) = self.endpoints.names(&self.full[index].setting).transpose() else {
            return;
        };
        let ready = self.full[index].dns.ready.take();
        let again = self.full[index].dns.opening.is_none();
        let write = async move {
            let fresh = fresh?;
            let patient = again && fresh.settings().primary.peer() == Peer::Route53;
            let until = Instant::now() + if patient { ROUTE53_TIMEOUT } else { DNS_TIMEOUT };
            let mut names = match ready {
                Some(ready) => ready.await.unwrap_or(fresh),
                None => fresh,
            };
            let outcome = names.write(tierce_dns::DnsTerm(term.0), until).await;
            outcome.map(drop).map_err(EndpointError::Dns)
        };
        let task = self.tasks.spawn(async move {
            let outcome = write.await;
            Done::Named { ticket: index, term, outcome }
        });
        self.full[index].dns.task = Some(task);
    }

    pub(super) fn named(
        &mut self,
        now: HolderTime,
        index: usize,
        term: Term,
        outcome: Result<(), EndpointError>,
    ) {
        let Full { dns: names, setting, .. } = &mut self.full[index];
        if names.task.is_none() || names.term != term {
            return; // of an opening that is over
        }
        names.task = None;
        names.seen.extend(setting.dns.iter().map(|dns| (dns.peer(), outcome.is_ok())));
        let opening = names.opening.take();
        names.trouble = outcome.as_ref().err().map(ToString::to_string);
        let what = match &outcome {
            Ok(()) => "names written".to_owned(),
            Err(trouble) => format!("names not written: {trouble}"),
        };
        match (outcome, opening) {
            (Err(why), Some(serial)) if why.is_superseded() => {
                self.step(now, index, Input::Opened { serial, outcome: Err(why.to_string()) });
            }
            (Err(why), None) if why.is_superseded() => {
                self.step(now, index, Input::Hopeless(why.to_string()));
            }
            (outcome, opening) => {
                // A name server that is away does not keep the service down: it is tried again.
                names.retry_at = outcome.is_err().then(|| now + DNS_RETRY);
                if outcome.is_ok() {
                    self.follow_names(index, term);
                }
                if let Some(serial) = opening {
                    self.step(now, index, Input::Opened { serial, outcome: Ok(()) });
                }
                self.touched.insert(index);
            }
        }
        self.note(index, None, &what);
    }

    /// The primary has the names; when the other authorities have them goes into the history.
    fn follow_names(&mut self, index: usize, term: Term) {
        let Ok(Some(names)) = self.endpoints.names(&self.full[index].setting) else { return };
        let settings = names.settings().clone();
        if settings.verify.is_empty() {
            return;
        }
        self.tasks.spawn(async move {
            let until = Instant::now() + DNS_FOLLOW + settings.primary.propagation();
            let seen = tierce_dns::verify(&settings, tierce_dns::DnsTerm(term.0), until).await;
            Done::Followed { ticket: index, term, seen }
        });
    }

    pub(super) fn followed(&mut self, index: usize, term: Term, seen: &[Sight]) {
        let names = &mut self.full[index].dns;
        if names.term == term {
            names
                .seen
                .extend(seen.iter().map(|sight| (sight.server.into(), sight.outcome.is_ok())));
        }
        let said: Vec<String> = seen.iter().map(ToString::to_string).collect();
        self.note(index, None, &format!("names: {}", said.join(", ")));
    }

    pub(super) fn forget_names(&mut self, index: usize) {
        let names = std::mem::take(&mut self.full[index].dns);
        if let Some(task) = names.task {
            task.abort();
        }
    }

    // ---- telling ------------------------------------------------------------------------------

    fn telling(&mut self, index: usize, telling: Telling) {
        let (telling, what) = match telling {
            Telling::Note { part, what } => return self.note(index, Some(part), &what),
            Telling::Started { took, .. } => {
                // The lease for what another agent started may run out before the next renewal.
                self.prolong();
                (telling, format!("started in {took:?}"))
            }
            Telling::Stopped { took, .. } => (telling, format!("stopped in {took:?}")),
            Telling::StopRecovered => (telling, "stopped at last".to_owned()),
            Telling::StartFailed { ref why, .. } => {
                (telling.clone(), format!("start failed: {why}"))
            }
            Telling::StopFailed { ref why, .. } => (telling.clone(), format!("stop failed: {why}")),
        };
        self.note(index, None, &what);
        let started = matches!(telling, Telling::Started { .. });
        if self.guard.wants_groups() && (started || matches!(telling, Telling::StopFailed { .. })) {
            self.scan_wanted.insert(self.full[index].setting.name.clone());
        }
        if self.guard.wants_groups() && started {
            // Right after a start a daemon may not have the group yet that the last resort must
            // reach.
            self.tasks.spawn(async move {
                tokio::time::sleep(SETTLED).await;
                Done::Settled { ticket: index }
            });
        }
        let Some(ticket) = self.full[index].id else { return };
        let event = match telling {
            Telling::Started { term, took } => RunnerEvent::Started { ticket, term, took },
            Telling::StartFailed { term, why } => RunnerEvent::StartFailed { ticket, term, why },
            Telling::Stopped { term, took } => RunnerEvent::Stopped { ticket, term, took },
            Telling::StopFailed { term, why } => RunnerEvent::StopFailed { ticket, term, why },
            Telling::StopRecovered => RunnerEvent::StopRecovered { ticket },
            Telling::Note { .. } => return,
        };
        self.tell(event);
    }

    pub(super) fn note(&mut self, index: usize, part: Option<usize>, what: &str) {
        let setting = &self.full[index].setting;
        let resource = part.and_then(|p| setting.specs.get(p)).map_or("", Work::id).to_owned();
        tracing::info!(ticket = %setting.name, %resource, %what, "runner");
        let name = setting.name.clone();
        self.tell(RunnerEvent::Resource { name, resource, what: what.to_owned() });
    }

    /// Queues an event for the agent. When the queue is over its bound, history lines are dropped,
    /// and a newer event about a ticket replaces an older one that is still queued.
    pub(super) fn tell(&mut self, event: RunnerEvent) {
        if matches!(event, RunnerEvent::Resource { .. }) {
            if self.notes >= MAX_NOTES {
                return;
            }
            self.notes += 1;
        } else if self.outbox.len() >= MAX_EVENTS {
            match subject(&event) {
                Some(of) => self.outbox.retain(|e| subject(e) != Some(of)),
                None => self.outbox.retain(|e| discriminant(e) != discriminant(&event)),
            }
        }
        self.outbox.push_back(event);
    }

    pub(super) fn take_event(&mut self) -> Option<RunnerEvent> {
        let event = self.outbox.pop_front();
        if matches!(event, Some(RunnerEvent::Resource { .. })) {
            self.notes -= 1;
        }
        event
    }

    // ---- the end ------------------------------------------------------------------------------

    /// Shuts down cleanly: waits until the guard knows what was disarmed, and closes the sessions.
    /// Running resources are left to the guard.
    pub(super) async fn end(&mut self) {
        let until = tokio::time::Instant::now() + tierce_guard_client::limits::ANSWER;
        while !self.guard.is_quiet() {
            tokio::select! {
                () = self.guard.readable() => self.guard.read(guard::at(clock::now())),
                () = tokio::time::sleep_until(until) => break,
            }
        }
        self.tasks.abort_all();
        // The nodes of a site go on without this agent, so they must have its last lease.
        self.prolonging = false;
        self.prolong();
        while self.tasks.join_next().await.is_some() {}
        while let Some(event) = self.take_event() {
            if self.events.try_send(event).is_err() {
                break;
            }
        }
        self.endpoints.shut_down().await;
        self.guard.shut_down();
    }
}

/// Carries out an action on a copy of the data. The copy counts as running while it is the primary.
async fn act_on_copy(
    driver: Driver,
    action: Action,
    copy: impl Future<Output = Result<Permit, CopyError>>,
    time: Duration,
    stop_budget: Duration,
) -> Verdict {
    let result = match action {
        Action::Probe | Action::Monitor => driver.position(time).await.map(|copy| {
            if copy.role == CopyRole::Primary { Verdict::Ok } else { Verdict::NotRunning }
        }),
        Action::Stop | Action::Drain => {
            driver.demote(time, stop_budget).await.map(|()| Verdict::Ok)
        }
        Action::Start => {
            let until = Instant::now() + time;
            let permit = tokio::time::timeout(time, copy).await;
            let permit = match permit.unwrap_or(Err(CopyError::NotReady(time))) {
                Ok(permit) => permit,
                Err(error) => return Verdict::Failed { why: error.to_string(), fatal: true },
            };
            let left = until.saturating_duration_since(Instant::now());
            driver.promote(permit.timeline, left).await.map(|()| Verdict::Ok)
        }
    };
    if action == Action::Monitor && matches!(result, Ok(Verdict::Ok)) {
        driver.rearm(time).await;
    }
    result.unwrap_or_else(|error| Verdict::Failed { why: error.to_string(), fatal: false })
}

/// Carries out an action on all that the site's cluster runs under a ticket.
async fn act_on_cluster(
    backend: &dyn SiteBackend,
    action: Action,
    lease: &Held,
    timeout: Duration,
) -> Verdict {
    let result = match action {
        Action::Start => backend.start(lease, timeout).await.map(|()| Verdict::Ok),
        Action::Drain => backend.drain(lease, timeout).await.map(|drained| match drained {
            Drained::Released => Verdict::NotRunning,
            Drained::NeedsStop => Verdict::Ok,
        }),
        Action::Stop => backend.stop(lease, timeout).await.map(|()| Verdict::Ok),
        Action::Probe | Action::Monitor => {
            backend.activity(&lease.ticket, timeout).await.map(|activity| match activity {
                Activity::Allowed => Verdict::Ok,
                Activity::Lingering => Verdict::Lingering,
                Activity::Stopped => Verdict::NotRunning,
            })
        }
    };
    result.unwrap_or_else(|error| Verdict::Failed {
        why: error.to_string(),
        fatal: matches!(error, BackendError::Unstartable(_)),
    })
}

fn subject(event: &RunnerEvent) -> Option<tierce_ticket::ids::TicketId> {
    match event {
        RunnerEvent::Started { ticket, .. }
        | RunnerEvent::StartFailed { ticket, .. }
        | RunnerEvent::Stopped { ticket, .. }
        | RunnerEvent::StopFailed { ticket, .. } => Some(*ticket),
        _ => None,
    }
}

fn verdict(action: Action, outcome: &Outcome) -> Verdict {
    let failed = |fatal| Verdict::Failed { why: outcome.summary(), fatal };
    let monitor = matches!(action, Action::Probe | Action::Monitor);
    match outcome.status {
        _ if outcome.cancelled => Verdict::Cancelled,
        // Each restart would cost the whole timeout again, while another site could serve.
        _ if outcome.timed_out && action == Action::Start => {
            let why = format!("{}; a slow start needs a longer start-timeout", outcome.summary());
            Verdict::Failed { why, fatal: true }
        }
        status if monitor && status.is_running() => Verdict::Ok,
        Status::Ok => Verdict::Ok,
        Status::NotRunning if action == Action::Monitor && !outcome.reason.is_empty() => {
            failed(false)
        }
        Status::NotRunning => Verdict::NotRunning,
        Status::BadArguments
        | Status::Unimplemented
        | Status::InsufficientPermissions
        | Status::NotInstalled
        | Status::NotConfigured => failed(true),
        _ => failed(false),
    }
}

/// This program acting as `stop-ticket`: by its own name, or as one of the multi-call binary's.
fn own_stop_command() -> Vec<String> {
    let exe = std::env::current_exe().unwrap_or_else(|_| "/usr/bin/tierce-agent".into());
    let multi_call = exe.file_name().is_some_and(|name| name == "tierce" || name == "tierce-lab");
    let mut words = vec![exe.to_string_lossy().into_owned()];
    if multi_call {
        words.push("agent".to_owned());
    }
    words.push("stop-ticket".to_owned());
    words
}
