//! The task of one copy. It observes the store, and carries out what `CopyManager` chooses.
//!
//! A request interrupts the observation, so that a slow action does not delay a takeover. Nothing
//! interrupts a rewind or a seed.

use std::fmt::Display;
use std::mem::discriminant;
use std::time::Duration;

use serde::Deserialize;
use tierce_executor::containment::{Containment, Reason};
use tierce_executor::inventory::{Inventory, PRIMARY, Resource};
use tierce_executor::protection::Assessment;
use tierce_ticket::data::{
    CopyManager, CopyRole, CopyScene, CopyStep, Duty, Lineage, MaxLoss, Observation, Rank, Rejoin,
};
use tierce_ticket::ids::{CopyName, TicketName};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::link::{Known, Link};
use super::progress::Progress;
use crate::data::CopyError;
use crate::data::driver::{CopyRequest, Driver, Permit};
use crate::limits::{
    CATCH_UP, COMMIT_TRIES, COPY_ACTION, COPY_POLL, COPY_POLL_SOON, COPY_STEPS, ELECTION_GRACE,
    LAST_REPORT, REJOIN_AGAIN, REJOIN_LONGEST,
};
use crate::report::redactor;
use crate::runner::RunPhase;
use crate::shared::note;

const OUTSIDE_CGROUP: &str = "it runs outside its cgroup, and may outlast the lease; move the \
                              ticket, stop this server, and let Tierce or a unit start it";

/// Runs until the file has no such copy on this machine any more.
pub(super) async fn run(
    link: Link,
    name: String,
    me: CopyName,
    mut queue: mpsc::Receiver<CopyRequest>,
) {
    let Ok(name) = name.parse() else { return };
    let mut task = Task {
        link,
        name,
        me,
        manager: CopyManager::default(),
        progress: Progress::default(),
        rejoin_failed: None,
        situation: None,
        changed_at: Instant::now(),
        last_round: (Instant::now(), u64::MAX),
        pace: COPY_POLL,
        last_elected: None,
    };
    while let Some(driver) = task.driver() {
        let request = tokio::select! {
            biased;
            Some(request) = queue.recv() => Ok(request),
            long = task.watch(&driver) => Err(long),
        };
        match request {
            Ok(CopyRequest::Promote(tell)) => task.promote(&driver, tell).await,
            Ok(CopyRequest::Look) => task.changed_at = Instant::now(),
            Ok(CopyRequest::Rejoin(how, tell)) => {
                let _ = tell.send(task.rejoin_now(&driver, how).await);
            }
            Err(Some(step)) => drop(task.rejoin(&driver, &step).await),
            Err(None) => {}
        }
    }
}

struct Task {
    link: Link,
    name: TicketName,
    me: CopyName,
    manager: CopyManager,
    progress: Progress,
    /// When a rewind or a seed has failed, the pause until the next try, and the reason.
    rejoin_failed: Option<(Instant, Duration, String)>,
    /// If this changes, the copy is observed at once, and often for a while.
    situation: Option<(u64, RunPhase)>,
    changed_at: Instant,
    /// When the last round began, and the end of the log then.
    last_round: (Instant, u64),
    /// The longest pause between two rounds.
    pace: Duration,
    last_elected: Option<Instant>,
}

/// What a driver prints after a rewind or a seed.
#[derive(Default, Deserialize)]
struct Saved {
    saved: Option<String>,
    transactions: Option<u64>,
}

impl Task {
    /// The driver as the file has it now.
    fn driver(&mut self) -> Option<Driver> {
        let config = self.link.config();
        let data = config.ticket(self.name.as_str())?.data.as_ref();
        let data = data.filter(|data| data.own_copy(&config).as_ref() == Some(&self.me))?;
        (self.manager.when_alone, self.manager.rejoin) = (data.when_alone, data.rejoin);
        Some(Driver::new(&config, self.name.as_str(), data))
    }

    fn max_loss(&self) -> Option<MaxLoss> {
        Some(self.link.config().ticket(self.name.as_str())?.data.as_ref()?.max_loss())
    }

    async fn known(&self) -> Option<Known> {
        self.link.known(&self.name).await
    }

    /// Asks the manager a question about the present.
    fn ask<T>(
        &mut self,
        known: &Known,
        seen: &Observation,
        question: impl FnOnce(&mut CopyManager, &CopyScene<'_>) -> T,
    ) -> T {
        let Known { facts: known, phase } = known;
        let others = |all: &[CopyName]| -> Vec<CopyName> {
            all.iter().filter(|copy| **copy != self.me).cloned().collect()
        };
        let scene = CopyScene {
            me: &self.me,
            session: known.session,
            duty: match phase {
                RunPhase::Looking => Duty::Undecided,
                RunPhase::Stopped => Duty::StandBy,
                _ => Duty::Serve,
            },
            others: &others(&known.copies),
            alive: &others(&known.alive),
            data: &known.data,
            seen,
            reserve: self.progress.reserve(known.data.max_loss, known.lease, seen.limit.is_some()),
            floor: self.progress.floor(Instant::now(), known.data.max_loss, known.lease),
        };
        question(&mut self.manager, &scene)
    }

    // ----- without a request ---------------------------------------------------------------

    /// One round, and the pause after it. Returns early with a rewind or a seed that is due.
    async fn watch(&mut self, driver: &Driver) -> Option<CopyStep> {
        let mut changed = self.link.changes();
        if let Some(long) = self.round(driver).await {
            return Some(long);
        }
        let until = Instant::now() + self.changed_at.elapsed().clamp(COPY_POLL_SOON, self.pace);
        loop {
            let now = self.known().await.map(|known| (known.facts.situation, known.phase));
            if now != self.situation {
                (self.situation, self.changed_at) = (now, Instant::now());
                return None;
            }
            timeout_at(until, changed.changed()).await.ok()?.ok()?;
        }
    }

    /// Does each kind of action at most once.
    async fn round(&mut self, driver: &Driver) -> Option<CopyStep> {
        // The runner is demoting the store, which answers nothing useful meanwhile.
        let known = self.known().await.filter(|known| known.phase != RunPhase::Stopping)?;
        let (mut seen, mut failed) = self.observe(driver).await;
        self.set_pace(&known, &seen);
        let phase = self.known().await?.phase;
        if let Some(problem) = self.reconcile_containment(driver, phase, seen.role)
            && !failed
        {
            self.note_trouble(&problem);
            failed = true;
        }
        let mut tried = Vec::new();
        for _ in 0..COPY_STEPS {
            let known = self.known().await?;
            self.update_rank(&known, &seen);
            let mut step = self.ask(&known, &seen, CopyManager::next);
            if let Some(CopyStep::Rewind { .. } | CopyStep::Seed(_)) = step {
                let failure = self.rejoin_failed.as_ref();
                let Some((.., why)) = failure.filter(|(at, pause, _)| at.elapsed() < *pause) else {
                    return step;
                };
                (self.manager.trouble, failed, step) = (Some(why.clone()), true, None);
            }
            // In a move the stream ends because the primary stops. `follow` would wait for it, and
            // delay the report that the move waits for.
            let follows = seen.upstream.clone().map(CopyStep::Follow);
            step = step.filter(|step| !known.facts.moves || follows.as_ref() != Some(step));
            step = step.filter(|step| !tried.contains(&discriminant(step)));
            if step.is_none() && seen.role != CopyRole::Primary {
                step = self.ask(&known, &seen, |manager, scene| manager.report(scene));
            }
            match step {
                None if !failed && self.manager.trouble.take().is_some() => {}
                None => break,
                Some(step @ CopyStep::Commit(_)) => self.carry_out(driver, &step).await.ok()?,
                Some(step) => {
                    tried.push(discriminant(&step));
                    let done = self.carry_out(driver, &step).await;
                    let unseen;
                    (seen, unseen) = self.observe(driver).await;
                    failed |= unseen || done.inspect_err(|why| self.note_trouble(why)).is_err();
                }
            }
        }
        None
    }

    /// Lifts the rule of a primary that has ended without a demotion. Returns what to report.
    fn reconcile_containment(
        &self,
        driver: &Driver,
        phase: RunPhase,
        role: CopyRole,
    ) -> Option<String> {
        let replica = driver.replica()?;
        let member = replica.member()?;
        if phase == RunPhase::Stopped && !matches!(role, CopyRole::Primary | CopyRole::Unknown) {
            return replica.disarm().err().map(|error| format!("it cannot send: {error}"));
        }
        // Doctor reports a machine without cgroups.
        let is_outside = member.cgroup.is_none() && replica.cgroup().is_ok();
        (role == CopyRole::Primary && is_outside && !replica.has_socket_rule()).then_some(())?;
        let config = self.link.config();
        let policy = config.protection_policy(config.ticket(self.name.as_str())?);
        let resources = vec![Resource::new(PRIMARY, Containment::Uncontained(Reason::Adopted))];
        let inventory = Inventory { resources, ..Inventory::default() };
        Assessment { policy, inventory }.missing_choice().map(|_| OUTSIDE_CGROUP.to_owned())
    }

    /// An elected copy keeps its rank for a while if its state is unknown. A switchover restarts
    /// the new leader, and a lower rank at that moment would make the site undo the switchover.
    fn update_rank(&mut self, known: &Known, observation: &Observation) {
        let (rank, is_unknown) =
            self.ask(known, observation, |_, scene| (scene.rank(), scene.is_election_unknown()));
        if rank == Rank::Elected
            || !is_unknown
            || self.last_elected.is_none_or(|at| at.elapsed() >= ELECTION_GRACE)
        {
            self.set_rank(rank);
        }
    }

    fn set_rank(&mut self, rank: Rank) {
        self.last_elected = (rank == Rank::Elected).then(Instant::now);
        self.link.rank(&self.name, rank);
    }

    /// A store with a limit is observed whenever it has used about a quarter of the reserve.
    /// Otherwise a busy primary stalls at its limit, and its standby seems to lag.
    fn set_pace(&mut self, known: &Known, seen: &Observation) {
        let (at, offset) = std::mem::replace(&mut self.last_round, (Instant::now(), seen.end()));
        let written = seen.limit.map_or(0, |_| seen.end().saturating_sub(offset));
        let rate = written as f64 / at.elapsed().as_secs_f64();
        let reserve = self.progress.reserve(known.facts.data.max_loss, known.facts.lease, true);
        let pace = Duration::try_from_secs_f64(reserve as f64 / 4.0 / rate);
        self.pace = pace.unwrap_or(COPY_POLL).clamp(COPY_POLL_SOON, COPY_POLL);
    }

    /// The store, and whether its driver has failed.
    async fn observe(&mut self, driver: &Driver) -> (Observation, bool) {
        let seen = driver.position(COPY_ACTION).await.inspect_err(|why| self.note_trouble(why));
        let (mut failed, seen) = (seen.is_err(), seen.unwrap_or_default());
        if let Some(problem) = &seen.problem {
            self.note_trouble(problem);
            failed = true;
        }
        match self.max_loss() {
            Some(limit) if seen.role == CopyRole::Primary => {
                self.progress.note(Instant::now(), seen.end(), limit);
            }
            _ => self.progress = Progress::default(),
        }
        (seen, failed)
    }

    fn note_trouble(&mut self, why: &impl Display) {
        let told = self.for_others(why);
        if self.manager.trouble.replace(told.clone()) != Some(told) {
            tracing::warn!(ticket = %self.name, "the data driver: {why}");
        }
    }

    /// Programs repeat passwords in their errors, and the arbitrator may be shared.
    fn for_others(&self, text: &impl Display) -> String {
        note("", &redactor(&self.link.config()).text(&text.to_string()), "")
    }

    async fn carry_out(&mut self, driver: &Driver, step: &CopyStep) -> Result<(), CopyError> {
        self.manager.begin(step);
        match step {
            CopyStep::Commit(op) => self.link.commit(&self.name, op.clone()).await?,
            CopyStep::Demote => {
                let name = &self.name;
                self.link.alarm(format!("{name} accepts writes here without the ticket: it stops"));
                driver.run(step, COPY_ACTION).await?;
            }
            _ => {
                tracing::debug!(ticket = %self.name, ?step, "the data driver runs");
                let _turn = self.link.turn(&self.name, step).await;
                driver.run(step, COPY_ACTION).await?;
            }
        }
        self.manager.succeeded(step);
        Ok(())
    }

    // ----- promotion -----------------------------------------------------------------------

    async fn promote(
        &mut self,
        driver: &Driver,
        mut tell: oneshot::Sender<Result<Permit, CopyError>>,
    ) {
        let prepared = tokio::select! {
            () = tell.closed() => return,
            prepared = self.prepare(driver) => prepared,
        };
        let (held, released) = oneshot::channel();
        let permit = prepared.map(|(timeline, elected)| Permit { timeline, elected, _held: held });
        let _ = tell.send(permit);
        let _ = released.await; // the runner promotes meanwhile
    }

    /// D4 inside a site: the last primary is on another node that is up. Waits for its final
    /// position, and until this copy has reached it.
    async fn await_neighbour(&mut self, driver: &Driver) -> Option<()> {
        let begun = Instant::now();
        loop {
            let known = self.known().await?;
            let data = &known.facts.data;
            let last = &data.head()?.copy;
            let node = last.node().filter(|_| last.site() == self.me.site() && *last != self.me)?;
            let reports = data.copies.get(last)?.report.role != CopyRole::Unknown;
            let limit = if data.ended { CATCH_UP } else { LAST_REPORT };
            let waits = !data.has_all(&self.me) && begun.elapsed() < limit;
            (waits && reports && self.link.is_up(node).await).then_some(())?;
            let (seen, _) = self.observe(driver).await;
            match self.ask(&known, &seen, |manager, scene| manager.report(scene)) {
                Some(report) => drop(self.carry_out(driver, &report).await),
                None => sleep(COPY_POLL_SOON).await,
            }
        }
    }

    /// D5: cuts the old stream, and commits the fork. Returns the new timeline, and whether the
    /// store's own cluster has elected this copy.
    async fn prepare(&mut self, driver: &Driver) -> Result<(u32, bool), CopyError> {
        self.await_neighbour(driver).await;
        let mut tries = 0;
        loop {
            // The replay may take long. The runner's start timeout ends the wait.
            let detached = driver.run(&CopyStep::Detach, REJOIN_LONGEST).await;
            // Only a leader can detach. An election between the two calls must not hide that.
            let said = detached.as_deref().ok().and_then(|said| serde_json::from_str(said).ok());
            let was_led = said.is_some_and(|said: Observation| said.elected == Some(false));
            let done = match (driver.position(COPY_ACTION).await, detached) {
                (Ok(seen), _) if seen.role == CopyRole::Stopped => {
                    self.carry_out(driver, &CopyStep::Start).await?;
                    continue;
                }
                (Ok(seen), _) if seen.role == CopyRole::Starting => {
                    sleep(COPY_POLL_SOON).await;
                    continue;
                }
                (Ok(seen), _) if seen.role == CopyRole::Empty => {
                    return Err(CopyError::Empty);
                }
                (Ok(seen), _) if was_led || seen.elected == Some(false) => {
                    driver.elect(REJOIN_LONGEST).await?;
                    self.set_rank(Rank::Elected);
                    sleep(COPY_POLL_SOON).await;
                    continue;
                }
                // This copy's history is unknown, so a retry would only delay the failover.
                (Ok(seen), Ok(_)) if seen.position.is_some_and(|at| at.timeline == 0) => {
                    return self.fork(driver, &seen).await;
                }
                (Ok(seen), Ok(_)) => self.fork(driver, &seen).await,
                (_, Err(why)) | (Err(why), _) => Err(why.into()),
            };
            if done.is_ok() || tries == COMMIT_TRIES {
                return done;
            }
            // The store may have been starting. An earlier report may have overtaken the
            // operation, or the leader may be new.
            sleep(COPY_POLL_SOON * (1 << tries)).await;
            tries += 1;
        }
    }

    async fn fork(
        &mut self,
        driver: &Driver,
        seen: &Observation,
    ) -> Result<(u32, bool), CopyError> {
        let known = self.known().await.ok_or(CopyError::NotInLedger)?;
        let steps = self.ask(&known, seen, |manager, scene| manager.promotion(scene));
        for step in steps.unwrap_or_default() {
            if let CopyStep::Promote(timeline) = step {
                self.manager.begin(&step);
                self.manager.trouble = None; // it was a standby's
                return Ok((timeline, seen.elected.is_some()));
            }
            self.carry_out(driver, &step).await?;
        }
        Err(CopyError::NotPromotable(seen.role))
    }

    // ----- rejoining -----------------------------------------------------------------------

    /// An operator asks for it.
    async fn rejoin_now(&mut self, driver: &Driver, how: Rejoin) -> Result<String, CopyError> {
        if let Some(said) = &self.manager.rejoined {
            return Ok(said.clone()); // it has happened while the request was waiting
        }
        let (seen, _) = self.observe(driver).await;
        let known = self.known().await.ok_or(CopyError::NotInLedger)?;
        let step = self.ask(&known, &seen, |_, scene| {
            if seen.role == CopyRole::Primary {
                return Err(CopyError::IsPrimary);
            }
            scene.source().ok_or(CopyError::NoSource)?;
            let within = matches!(scene.data.lineage(scene.me), Some(Lineage::Within { .. }));
            if scene.duty != Duty::StandBy || within && seen.streaming {
                return Err(CopyError::InUse);
            }
            scene.rejoin(how).ok_or(CopyError::NoFork)
        })?;
        self.rejoin(driver, &step).await
    }

    /// The ledger must stop counting on this copy before it changes.
    async fn report_seeding(&mut self, driver: &Driver) -> Result<(), CopyError> {
        let seeding = Observation { role: CopyRole::Seeding, ..Observation::default() };
        self.manager.trouble = None;
        let mut tries = 0;
        loop {
            let known = self.known().await.ok_or(CopyError::NotInLedger)?;
            let done = match self.ask(&known, &seeding, |manager, scene| manager.report(scene)) {
                Some(report) => self.carry_out(driver, &report).await,
                None => Ok(()),
            };
            if done.is_ok() || tries == COMMIT_TRIES {
                return done;
            }
            // This machine may not have seen the result of its last report yet.
            sleep(COPY_POLL_SOON * (1 << tries)).await;
            tries += 1;
        }
    }

    async fn rejoin(&mut self, driver: &Driver, step: &CopyStep) -> Result<String, CopyError> {
        let known = self.known().await.ok_or(CopyError::NotInLedger)?;
        let own = match known.facts.data.lineage(&self.me) {
            Some(Lineage::Diverged { own, .. }) => {
                format!("{} of its own log", known.facts.data.amount(own))
            }
            _ => "its old copy".to_owned(),
        };
        self.report_seeding(driver).await.inspect_err(|why| self.pause_rejoin(why))?;
        let printed = driver.run(step, REJOIN_LONGEST).await.inspect_err(|why| {
            self.link.alarm(format!("the copy of {} has not rejoined: {why}", self.name));
            self.note_trouble(why);
            self.pause_rejoin(why);
        })?;
        let Saved { saved, transactions } = serde_json::from_str(&printed).unwrap_or_default();
        let how = if matches!(step, CopyStep::Seed(_)) { "seeded" } else { "rewound" };
        let count = transactions.filter(|_| !own.contains("transaction"));
        let count = count.map(|n| format!(" with {n} transactions")).unwrap_or_default();
        let saved = saved.map(|place| format!("; {own}{count} is saved in {place}"));
        let said = format!("{how}{}", saved.unwrap_or_default());
        self.link.alarm(format!("the copy of {} was {said}", self.name));
        (self.manager.rejoined, self.rejoin_failed) = (Some(note("", &said, "")), None);
        self.changed_at = Instant::now();
        Ok(said)
    }

    /// The first pauses are short, because the cause is often a primary that was away for a moment.
    fn pause_rejoin(&mut self, why: &impl Display) {
        let pause = self.rejoin_failed.as_ref().map_or(COPY_POLL, |(_, pause, _)| *pause * 2);
        self.rejoin_failed = Some((Instant::now(), pause.min(REJOIN_AGAIN), self.for_others(why)));
    }
}
