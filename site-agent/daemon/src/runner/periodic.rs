//! The work that needs no order: timers, checks, renewals, evidence of life, and views.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::{ResourceState, ResourceView};
use tierce_cluster::control::Held;
use tierce_enforcement::runner::{Action, Input, Part, PartState};
use tierce_executor::tag;
use tierce_ticket::ids::Term;
use tierce_ticket::message::{Readiness, TicketReadiness};
use tierce_ticket::time::HolderTime;

use super::service::{Done, Service};
use super::settings::{Loss, Work};
use super::{RunnerEvent, RunnerView, TicketRun, clock, guard};
use crate::backend::BackendError;
use crate::handler;
use crate::processes::{self, HANDLER_MARK, Owner, Process};
use crate::runner::RunPhase;

impl Service {
    // ---- time ---------------------------------------------------------------------------------

    /// Everything whose time has come.
    pub(super) fn tick(&mut self, now: HolderTime) {
        while let Some((at, index)) = self.timers.first().copied()
            && now >= at
        {
            self.timers.pop_first();
            self.full[index].due = None;
            self.due(now, index);
        }
        if now >= self.next_pulse {
            self.next_pulse = now + self.timing.renew_every / 2;
            self.pulse();
        }
        self.scan();
        self.watch_cluster(now);
    }

    fn due(&mut self, now: HolderTime, index: usize) {
        let asks = self.full[index].checks.due(now);
        for ask in asks {
            let env = self.handler_env(index);
            let permits = self.handlers.clone();
            self.tasks.spawn(async move {
                let _permit = permits.acquire().await;
                let said = handler::run(ask.words, env, ask.timeout).await;
                Done::Asked { ticket: index, check: ask.check, said }
            });
        }
        let full = &mut self.full[index];
        let before = full.announce.len();
        full.announce.retain(|at| now < *at);
        if full.announce.len() < before && full.machine.open() {
            self.endpoints.announce(&self.full[index].setting);
        }
        if self.full[index].dns.retry_at.is_some_and(|at| now >= at) {
            self.write_names(index);
        }
        self.step(now, index, Input::Tick);
    }

    pub(super) fn set_timer(&mut self, index: usize) {
        let full = &mut self.full[index];
        let own = [full.machine.poll_deadline(), full.checks.poll_deadline(), full.dns.retry_at];
        let next = own.into_iter().flatten().chain(full.announce.iter().copied()).min();
        if next != full.due {
            if let Some(old) = full.due {
                self.timers.remove(&(old, index));
            }
            full.due = next;
            self.timers.extend(next.map(|at| (at, index)));
        }
    }

    // ---- the lease ----------------------------------------------------------------------------

    /// One renewal: guard, gate and addresses, and the memory of it.
    pub(super) fn renewed(&mut self, deadline: HolderTime) {
        if self.lease == Some(deadline) {
            return;
        }
        self.lease = Some(deadline);
        self.guard.lease(guard::at(deadline));
        let now = clock::now();
        for index in 0..self.full.len() {
            if self.full[index].machine.awaits_renewal(now) {
                self.step(now, index, Input::Tick);
            }
            if self.full[index].machine.needs_lease() {
                self.publish_lease(index);
            }
        }
        self.renew_endpoints();
        self.prolong();
        self.memory.keep(deadline);
    }

    pub(super) fn renew_endpoints(&mut self) {
        let open: Vec<(usize, HolderTime)> = (0..self.full.len())
            .filter(|index| self.full[*index].setting.address.is_some())
            .filter(|index| self.full[*index].machine.open())
            .filter_map(|index| Some((index, self.endpoint_deadline(index)?)))
            .collect();
        if open.is_empty() {
            return;
        }
        let list: Vec<_> = open.iter().map(|(i, at)| (&self.full[*i].setting, *at)).collect();
        self.endpoints.renew(&list);
    }

    /// The cluster of a site of many nodes hears until when it may run what depends on the tickets.
    pub(super) fn prolong(&mut self) {
        if !self.backend.enforces_leases() {
            return;
        }
        let runs = |full: &&usize| {
            let machine = &self.full[**full].machine;
            let up = |part: &Part| {
                matches!(resource_state(part), ResourceState::Starting | ResourceState::Running)
            };
            machine.wanted_up() && machine.parts().iter().any(up)
        };
        let indices: Vec<usize> = (0..self.full.len()).collect();
        let lease = |index: &usize| self.cluster_lease(*index, self.full[*index].machine.term());
        let held: Vec<_> = indices.iter().filter(runs).map(lease).collect();
        let drains = |index: &&usize| self.full[**index].machine.is_draining();
        let draining: Vec<_> = indices.iter().filter(drains).map(lease).collect();
        // One request at a time. The next renewal carries the same information.
        if (held.is_empty() && draining.is_empty()) || std::mem::replace(&mut self.prolonging, true)
        {
            return;
        }
        let backend = self.backend.clone();
        self.tasks.spawn(async move { Done::Prolonged(backend.extend(held, draining).await) });
    }

    pub(super) fn prolonged(&mut self, result: Result<(), BackendError>) {
        self.prolonging = false;
        if let Err(why) = result {
            tracing::warn!("the cluster was not told of the lease: {why}");
        }
    }

    /// A ticket's lease for the cluster. Its dependents begin to stop at `until` (R14), and the
    /// lease ends `rest` later.
    pub(super) fn cluster_lease(&self, index: usize, term: Term) -> Held {
        let setting = &self.full[index].setting;
        let budget = setting.plan.stop_budget;
        let until = self.stop_at(index);
        Held {
            ticket: setting.name.clone(),
            term: term.0,
            until: Duration::from_nanos(until.as_nanos()),
            rest: budget + self.timing.watchdog_stretched(),
            rho_ppm: self.timing.rho_ppm,
        }
    }

    /// When a ticket's dependents must begin to stop, unless its lease is renewed (R14).
    pub(super) fn stop_at(&self, index: usize) -> HolderTime {
        let setting = &self.full[index].setting;
        if setting.loss == Loss::Freeze {
            return HolderTime::from_nanos(u64::MAX);
        }
        self.endpoint_deadline(index).unwrap_or_default().minus(setting.plan.stop_budget)
    }

    /// When the kernel shuts a ticket's endpoints by itself: with the last resort, before D.
    pub(super) fn endpoint_deadline(&self, index: usize) -> Option<HolderTime> {
        let deadline = self.full[index].own_deadline.or(self.lease)?;
        Some(deadline.minus(self.timing.watchdog_stretched()))
    }

    // ---- evidence of life (R15) ---------------------------------------------------------------

    /// Sends a round trip through the runtime and the executor; only its return is evidence.
    fn pulse(&mut self) {
        if self.pulsing || self.mailbox.with(|inbox| inbox.overflowed) {
            return;
        }
        self.pulsing = true;
        let executor = self.executor.clone();
        self.tasks.spawn(async move {
            executor.cancel(""); // no resource has this name: its tables answer, nothing ends
            Done::Pong
        });
    }

    pub(super) fn pong(&mut self) {
        self.pulsing = false;
        // A full channel means that the agent does not listen: it is not able to stop things.
        let _ = self.events.try_send(RunnerEvent::Alive);
    }

    // ---- processes of a ticket, for the last resort `kill` ------------------------------------

    fn scan(&mut self) {
        if self.scanning || self.scan_wanted.is_empty() {
            return;
        }
        self.scanning = true;
        let mut names = std::mem::take(&mut self.scan_wanted);
        let (config, executor) = (self.options.config.clone(), self.executor.clone());
        self.tasks.spawn_blocking(move || {
            names.retain(|name| tag::is_needed(executor.settings(), name));
            Done::Processes(processes::of_tickets(&config, &names))
        });
    }

    pub(super) fn processes(&mut self, found: &BTreeMap<String, Vec<Process>>) {
        self.scanning = false;
        for (name, list) in found {
            let id = self.names.get(name).and_then(|index| self.full[*index].id);
            if let Some(id) = id {
                self.guard.groups(guard::ticket(id), processes::groups(list));
            }
        }
    }

    // ---- readiness ----------------------------------------------------------------------------

    /// booth's names, so that its handlers run unchanged, and ours.
    fn handler_env(&self, index: usize) -> BTreeMap<String, String> {
        let full = &self.full[index];
        let held = full.machine.wanted_up();
        let deadline = full.own_deadline.or(self.lease).filter(|_| held);
        let expires = deadline.map_or(0, clock::wall_seconds);
        let config = self.options.config_path.to_string_lossy().into_owned();
        [
            ("PATH", self.options.executor.path.clone()),
            ("BOOTH_TICKET", full.setting.name.clone()),
            ("BOOTH_LOCAL", self.site.clone()),
            ("BOOTH_CONF_PATH", config),
            ("BOOTH_CONF_NAME", self.options.config.tenant.clone()),
            ("BOOTH_TICKET_EXPIRES", expires.to_string()),
            ("TIERCE_TERM", full.machine.term().to_string()),
            (HANDLER_MARK, "1".to_owned()),
        ]
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .chain(Owner::of(&self.options.config).marks(&full.setting.name))
        .collect()
    }

    /// Reports readiness if it differs from what was told.
    pub(super) fn tell_readiness(&mut self) {
        let mut tickets = Vec::new();
        for full in &self.full {
            let Some(id) = full.id else { continue };
            let mut found = full.checks.readiness();
            let obstacle =
                self.monitor.blocked(&full.setting).or_else(|| self.assess(full).grant_refusal());
            if let Some(why) = full.setting.plan.forbidden.as_ref().or(obstacle.as_ref()) {
                found.get_or_insert_with(TicketReadiness::default).blocked = Some(why.clone());
            }
            tickets.extend(found.map(|found| (id, found)));
        }
        tickets.sort_by_key(|(id, _)| *id);
        let guarded = self.full.iter().any(|f| f.setting.plan.guarded);
        let missing = self.guard.missing().filter(|_| guarded && self.guard.is_on());
        let not_ready = missing.map(|why| format!("no node guard: {why}"));
        let not_ready = not_ready.or_else(|| self.monitor.trouble());
        let session = self.session;
        let now = Readiness { session, not_ready, tickets };
        if self.told.as_ref().is_none_or(|told| changed(told, &now)) {
            self.told = Some(now.clone());
            self.tell(RunnerEvent::Readiness(now));
        }
    }

    // ---- views --------------------------------------------------------------------------------

    pub(super) fn view(&self) -> RunnerView {
        let mut concerns = self.monitor.concerns(self.full.iter().map(|full| &full.setting));
        concerns.extend(self.removed_findings());
        self.add_missing_choices(&mut concerns);
        concerns.extend(self.reconciler.findings().cloned());
        RunnerView {
            tickets: self.names.iter().map(|(name, i)| (name.clone(), self.view_of(*i))).collect(),
            bare: self.bare.values().filter(|b| b.up).count() as u32,
            // The nodes of a site have guards of their own.
            no_guard: self
                .guard
                .missing()
                .filter(|_| !self.backend.enforces_leases())
                .map(str::to_owned),
            names: self.monitor.names().to_vec(),
            samba: self.monitor.samba().clone(),
            concerns,
            repairs: self.reconciler.counts(),
            unused: self.monitor.tickets(|state| !state.has_dependents),
            unmanaged: self.monitor.tickets(|seen| seen.unmanaged),
        }
    }

    pub(super) fn view_of(&self, index: usize) -> TicketRun {
        let full = &self.full[index];
        let idle = self.monitor.idle(&full.setting, full.acted_at);
        let idle = idle.filter(|_| full.machine.phase() == RunPhase::Running);
        let resource = |(part, work): (&Part, &Work)| {
            let idle = idle.as_ref().filter(|_| matches!(work, Work::Cluster(_)));
            ResourceView {
                id: work.id().to_owned(),
                agent: work.agent(),
                state: if idle.is_some() { ResourceState::Stopped } else { resource_state(part) },
                last: idle.map_or_else(|| part.last.clone(), ToString::to_string),
                failures: part.failures,
            }
        };
        let why = full.machine.trouble().or(full.setting.plan.forbidden.as_deref());
        TicketRun {
            phase: full.machine.phase(),
            why: why.map(str::to_owned),
            idle: idle.clone(),
            term: full.machine.term(),
            stop_timeout: full
                .machine
                .total_stop_timeout(self.monitor.stop_timeout(&full.setting.name)),
            resources: full.machine.parts().iter().zip(&full.setting.specs).map(resource).collect(),
            protection: self.protection(index),
            lacks_guard: self.lacks_guard(index),
            assessment: self.assess(full),
            ends_with_lease: full.machine.phase() == RunPhase::StopFailed
                && self.ends_with_lease(index),
            may_have_strays: full.machine.may_have_strays()
                || full.next.is_some() && full.machine.phase() == RunPhase::Stopped,
            routes: self.endpoints.routes(&full.setting),
            names: full.dns.seen.clone(),
            name_error: full.dns.trouble.clone(),
            name_moves: full.setting.name_moves(),
        }
    }

    fn ends_with_lease(&self, index: usize) -> bool {
        let full = &self.full[index];
        let resets = self.guard.resort().resets_machine();
        let ends = |(part, work): (&Part, &Work)| match work {
            _ if resource_state(part) == ResourceState::Stopped => true,
            // The nodes have their own guards.
            Work::Cluster(_) => self.monitor.ends_with_lease(&full.setting.name),
            _ if !full.machine.armed() => false,
            Work::Resource(spec) => resets || self.executor.is_contained(&spec.id),
            _ => resets,
        };
        (full.machine.armed() || self.backend.enforces_leases())
            && full.machine.parts().iter().zip(&full.setting.specs).all(ends)
    }

    fn lacks_guard(&self, index: usize) -> bool {
        let full = &self.full[index];
        let lacks = if full.setting.plan.guarded {
            !full.machine.armed()
        } else {
            !self.guard.is_on() && !self.backend.enforces_leases()
        };
        full.machine.wanted_up() && (lacks || self.monitor.lacks_guard())
    }

    /// The layers that protect a ticket now, as really active, and those that are missing.
    fn protection(&self, index: usize) -> Vec<String> {
        let full = &self.full[index];
        if !full.machine.wanted_up() {
            return Vec::new();
        }
        let mut lines = Vec::new();
        if full.setting.loss == Loss::Freeze {
            let line = "FREEZE: when the lease ends it keeps running without a ticket";
            lines.push(line.to_owned());
        } else {
            lines.push("L0 agent timer".to_owned());
        }
        lines.extend(self.endpoints.lines(&full.setting, full.machine.open()));
        let resort = self.guard.resort().name();
        if full.setting.plan.guarded {
            match self.guard.missing() {
                _ if full.machine.armed() => lines.push(format!("L2 guard ({resort})")),
                Some(why) => lines.push(format!("no L2 guard: {why}")),
                None => lines.push("no L2 guard: not armed yet".to_owned()),
            }
        } else if self.backend.enforces_leases() {
            lines.push("L2 guards of the site's nodes".to_owned());
        } else if !self.guard.is_on() {
            lines.push("no L2 guard: it is off".to_owned());
        }
        lines.extend(self.monitor.lines());
        lines.extend(full.dns.trouble.as_ref().map(|why| format!("no L4 (DNS): {why}")));
        lines
    }
}

fn resource_state(part: &Part) -> ResourceState {
    match (part.action(), part.state) {
        (Some(Action::Start), _) => ResourceState::Starting,
        (Some(Action::Stop | Action::Drain), _) => ResourceState::Stopping,
        (_, PartState::Running) => ResourceState::Running,
        (_, PartState::Stopped) => ResourceState::Stopped,
        (_, PartState::Failed) => ResourceState::Failed,
        (_, PartState::Unknown | PartState::Lingering) => ResourceState::Unknown,
    }
}

fn changed(told: &Readiness, now: &Readiness) -> bool {
    told.session != now.session || told.not_ready != now.not_ready || told.tickets != now.tickets
}
