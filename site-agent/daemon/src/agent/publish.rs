//! Keeps this site's faults in the ledger up to date (see [`crate::health`]).
//!
//! Each round compares what is true with what the ledger has, and writes the difference. So a lost
//! write, a restart or a new leader needs no special care.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tierce_gate::vip::Vip;
use tierce_ticket::command::{Command, Outcome};
use tierce_ticket::ids::{LogIndex, MemberName, TicketId};
use tierce_ticket::registry::Registry;
use tierce_ticket::report::{
    Fault, SambaReport, SiteReport, SiteUpdate, StartReport, TicketUpdate,
};
use tierce_trace::Redactor;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::abilities;
use crate::facts::Facts;
use crate::health::{self};
use crate::limits::{LOOK_AROUND, OWN_COMMANDS, PUBLISH_PAUSE};
use crate::report::{redact_fault, redactor};
use crate::samba;
use crate::shared::Shared;
use crate::view::Scene;

/// The reports that the ledger should have from this site. The maps go by the ticket's name.
#[derive(Clone, Debug, PartialEq)]
struct Wanted {
    faults: BTreeMap<String, Fault>,
    samba: BTreeMap<String, SambaReport>,
    site: SiteReport,
}

/// Runs until the member has ended.
pub(super) async fn publish(shared: Arc<Shared>) {
    let mut config = shared.config();
    let mut secrets = redactor(&config);
    let mut reader = samba::Reader::default();
    // The ledger was up to date with this: no need to go through all tickets again.
    let mut settled: Option<(LogIndex, Wanted)> = None;
    loop {
        sleep(PUBLISH_PAUSE).await;
        let _ = timeout(LOOK_AROUND, shared.health_changed.notified()).await;
        let read = shared
            .member
            .read(|m, now| (Facts::beside_tickets(m, now), m.registry().map(Registry::applied)));
        let Some((facts, applied)) = read.await else { return };
        let Some(applied) = applied.filter(|_| facts.quorate()) else { continue };
        let looked = Instant::now();
        let scene = Scene::around(&shared, facts).await;
        forget_reached(&shared, &scene, looked);
        if !Arc::ptr_eq(&config, &scene.config) {
            (config, secrets) = (scene.config.clone(), redactor(&scene.config));
        }
        shared.state().cluster_names.clone_from(&scene.local.runner.names);
        let samba = reader.poll(&scene.local.runner.samba, &config.data).await;
        let now =
            (applied, wanted(&scene, shared.runner.backend().is_clustered(), &secrets, samba));
        if settled.as_ref() == Some(&now) {
            continue;
        }
        let (wanted, agent) = (now.1.clone(), shared.clone());
        let read = shared.member.read(move |m, _| {
            let started = |id| agent.state().told.get(&id).cloned();
            Some(changes(m.registry()?, &agent.name, &wanted, started))
        });
        let Some(Some(changes)) = read.await else { continue };
        settled = changes.is_empty().then_some(now);
        for command in changes {
            let outcome = shared.member.command(command).await;
            if !matches!(outcome, Outcome::Done { .. }) {
                tracing::debug!(?outcome, "the health of this site was not published");
            }
        }
    }
}

/// A start is complete as soon as clients can reach the service.
fn forget_reached(shared: &Shared, scene: &Scene, looked: Instant) {
    let state = &mut *shared.state();
    let fault = |id: &TicketId| scene.local.faults.get(state.names.get(id)?);
    state
        .unreached
        .retain(|id, u| looked < u.started || fault(id).is_some_and(Fault::cuts_off_clients));
}

fn wanted(
    scene: &Scene,
    is_clustered: bool,
    known: &Redactor,
    samba: BTreeMap<String, SambaReport>,
) -> Wanted {
    // The copy is large with many tickets, and a healthy site needs none.
    let mut secrets = LazyCell::new(|| {
        let mut secrets = known.clone();
        scene.local.runner.names.iter().for_each(|name| secrets.name(name));
        secrets
    });
    let mut redact = |text: &str| redact_fault(&mut secrets, text);
    let faults = scene.local.faults.iter();
    let faults = faults.map(|(name, f)| (name.clone(), f.for_ledger(&mut redact))).collect();
    let findings = scene.own_findings().iter().map(|f| f.for_ledger(&mut redact)).collect();
    let runner = &scene.local.runner;
    let site = abilities::site_report(
        &scene.config,
        is_clustered,
        &runner.unused,
        &runner.unmanaged,
        findings,
    );
    Wanted { faults, samba, site }
}

fn changes(
    registry: &Registry,
    me: &MemberName,
    wanted: &Wanted,
    started: impl Fn(TicketId) -> Option<StartReport>,
) -> Vec<Command> {
    let mut changes = Vec::new();
    for t in registry.tickets() {
        let mut update = |update| changes.push(Command::record_ticket(&t.name, me, update));
        let (record, name) = (t.records.get(me), t.name.as_str());
        let (fault, samba) = (wanted.faults.get(name), wanted.samba.get(name));
        if record.and_then(|record| record.fault.as_ref()) != fault {
            update(TicketUpdate::Fault(fault.cloned()));
        }
        if record.and_then(|record| record.samba.as_ref()) != samba {
            update(TicketUpdate::Samba(samba.cloned()));
        }
        // A start that worked replaces the record of one that failed.
        if t.start_at(me).is_some_and(|told| told.result.is_err())
            && let Some(told) = started(t.id).filter(|told| told.result.is_ok())
        {
            update(TicketUpdate::Start(Some(told)));
        }
        if changes.len() >= OWN_COMMANDS {
            break;
        }
    }
    // It comes last, because a grant takes the first report as a sign that the faults are known.
    // A new ledger may still lack the ticket of such a fault.
    let awaits_ticket = |(name, fault): (&String, &Fault)| {
        health::may_run_without_ticket(fault)
            && !registry.tickets().any(|t| t.name.as_str() == name.as_str())
    };
    let is_due = match registry.site_report(me) {
        Some(report) => *report != wanted.site,
        None => !wanted.faults.iter().any(awaits_ticket),
    };
    if is_due {
        let update = Box::new(SiteUpdate::Report(wanted.site.clone()));
        changes.push(Command::RecordSite { site: me.clone(), update });
    }
    changes
}

/// Looks once a second whether the machine has disk space, and what the tickets need.
pub(super) async fn inspect(shared: Arc<Shared>) {
    let mut links = None;
    loop {
        let mut conflicts = Vec::new();
        for name in shared.config().freeze_policy_tickets() {
            conflicts.extend(super::freeze::conflict(&shared, &name).await.map(|why| (name, why)));
        }
        let agent = shared.clone();
        let looked = spawn_blocking(move || {
            let config = agent.config();
            let addresses = config.tickets.iter().any(|t| t.address.is_some());
            let mut links = links.or_else(|| addresses.then(Vip::open)?.ok());
            let mut missing = health::missing(&config, links.as_mut());
            for (name, why) in conflicts {
                missing.entry(name).or_default().policy = Some(why);
            }
            let disk_full = tierce_store::check_room(&config.data).is_err();
            let mut state = agent.state();
            (state.missing, state.disk_full) = (missing, disk_full);
            links
        });
        links = looked.await.unwrap_or_default();
        sleep(LOOK_AROUND).await;
    }
}
