//! Keeps the tickets in the ledger in line with those in the file.
//!
//! Only the first site by name creates tickets that are in the file but not in the ledger. So two
//! files that differ do not overwrite each other in turn. A policy that differs only raises an
//! alarm. The ledger's policy applies until a command or a reload changes it.
//!
//! The lease times follow the files as well, once all sites have the same ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tierce_api::finding::Finding;
use tierce_config::{Config, TicketConfig};
use tierce_executor::protection::Assessment;
use tierce_remedy::{Tierce, Verb, remedy};
use tierce_ticket::command::{Command, Outcome, RefusalCode};
use tierce_ticket::entry::Policy;
use tierce_ticket::ids::{MemberName, TicketName};
use tierce_ticket::member::{Input, Member, MemberSettings as Settings, Standing};
use tierce_ticket::registry::Registry;
use tierce_ticket::timing::Timing;
use tokio::task::JoinSet;

use super::Agent;
use super::start::peers;
use crate::authority::tenant;
use crate::backend::ReloadError;
use crate::limits::OWN_COMMANDS;
use crate::report::redactor;
use crate::runner::TicketRun;
use crate::shared::Shared;

/// What the file has that is missing or different in the ledger.
struct Differences {
    missing: Vec<(TicketName, Policy)>,
    differing: Vec<TicketName>,
    /// Lease times that all files have, and the ledger has not.
    timing: Option<Timing>,
}

fn compare(registry: &Registry, file: Vec<(TicketName, Policy)>) -> Differences {
    let mut d = Differences { missing: Vec::new(), differing: Vec::new(), timing: None };
    for (name, policy) in file {
        match registry.ticket_named(&name) {
            None => d.missing.push((name, policy)),
            Some(t) if t.policy != policy => d.differing.push(name),
            Some(_) => {}
        }
    }
    d
}

impl Agent {
    /// Compares the file with the ledger. Creates missing tickets if that is this site's job.
    pub(super) fn sync_tickets(&mut self) {
        if self.syncing.swap(true, Ordering::AcqRel) {
            return;
        }
        self.sync_due = false;
        let (shared, syncing) = (self.shared.clone(), self.syncing.clone());
        let (reported, again) = (self.differing.clone(), self.sync_again.clone());
        tokio::spawn(async move {
            if let Some(d) = differences(&shared).await {
                for name in &d.differing {
                    let new = reported
                        .lock()
                        .unwrap_or_else(std::sync::PoisonError::into_inner)
                        .insert(name.to_string());
                    if new {
                        shared.alarm(format!(
                            "the policy of {name} in the ledger differs from this site's file; \
                             reload after a change, or {}",
                            Tierce::TicketsSet(&name)
                        ));
                    }
                }
                let timed = match d.timing {
                    Some(timing) => set_timing(&shared, timing).await,
                    None => true,
                };
                if !set_all(&shared, d.missing).await || !timed {
                    again.store(true, Ordering::Release);
                }
            }
            syncing.store(false, Ordering::Release);
        });
    }

    /// Reads the file again and takes over what may change.
    pub(super) async fn reload(&mut self) -> Result<String, ReloadError> {
        let new = Config::load(&self.shared.config_path).map_err(Box::new)?;
        let old = self.shared.config();
        let refused = old.refused_changes(&new);
        if !refused.is_empty() {
            return Err(ReloadError::Refused(refused));
        }
        let tenant = tenant(&new)?;
        let runs = self.shared.runner.view().await.tickets;
        let gone =
            |(name, run): &(&String, &TicketRun)| run.is_active() && new.ticket(name).is_none();
        if let Some((name, _)) = runs.iter().find(gone) {
            return Err(ReloadError::TicketRemoved(name.clone()));
        }
        for (resource, name) in old.reassigned_resources(&new) {
            let ticket = name.parse().ok();
            let may_run = self.shared.member.read(move |m, _| {
                let ticket = m.registry().and_then(|registry| registry.ticket_named(&ticket?));
                ticket.is_some_and(|t| t.holder().is_some() || t.proof_missing().is_some())
            });
            if may_run.await != Some(false) || runs.get(&name).is_some_and(TicketRun::is_active) {
                return Err(ReloadError::ResourceReassigned { resource, ticket: name });
            }
        }
        self.check_freeze_changes(&new, &runs).await?;
        let regression = |t: &TicketConfig| lost_protection(&old, &new, t, runs.get(&t.name));
        if let Some(finding) = new.tickets.iter().find_map(regression) {
            return Err(ReloadError::Unprotected(finding));
        }
        let active = runs.iter().filter(|(_, run)| run.is_active());
        let active: Vec<_> = active.map(|(name, _)| name.clone()).collect();
        self.shared.runner.backend().reload(&old, &new, &active).await?;
        crate::authority::withdraw_invitations(&new);
        let told = self.shared.member.input(Input::Digest(new.digest()));
        told.map_err(|_| ReloadError::Busy)?;
        let mut said = Vec::new();
        if peers(&old) != peers(&new) {
            let told = self.shared.member.addresses(peers(&new));
            told.map_err(|_| ReloadError::AddressesNotApplied)?;
            let next = remedy!(
                "only if you cannot change the file of some site: {}",
                Tierce::SitesAdmit(&"NAME")
            );
            said.push(format!("this site uses the new addresses; {next}"));
        }
        self.shared.runner.reconfigure(new.tickets.clone(), self.timing);
        // The runner reads orders first, so without this wait a start could overtake the settings.
        self.shared.runner.view().await;
        self.frozen = new.freeze_policy_tickets();
        let changed = old.changed_tickets(&new);
        if !changed.is_empty() {
            said.push(format!("settings of {} count from their next start", changed.join(", ")));
        }
        let before = old.policies();
        let mut policies = new.policies();
        policies.retain(|p| before.iter().any(|b| b.0 == p.0) && !before.contains(p));
        if !policies.is_empty() {
            let names: Vec<&str> = policies.iter().map(|(n, _)| n.as_str()).collect();
            said.push(format!("the policy of {} goes to the ledger now", names.join(", ")));
        }
        if old.digest() != new.digest() {
            said.push("the other sites' files must say the same: reload them too".to_owned());
        }
        match self.shared.host.link().reload_tenant(&tenant) {
            Ok(_) => said.push("the certificate was read again".to_owned()),
            Err(e) => said.push(format!("the certificate in use stays: {e}")),
        }
        self.retry(|_, _| true);
        if let Err(e) = new.keep() {
            tracing::warn!("the settings in use were not written: {e}");
        }
        self.redactor = Arc::new(redactor(&new));
        self.shared.set_config(new);
        crate::alerts::configure(&self.shared);
        self.read_fences();
        self.differing.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clear();
        self.report_readiness();
        self.sync_due = true;
        let shared = self.shared.clone();
        tokio::spawn(async move {
            if !set_all(&shared, policies).await {
                shared.alarm(format!(
                    "the ledger has not confirmed the policies of the reloaded file; once \
                     this site has a majority: {}",
                    Verb::TicketsSet
                ));
            }
        });
        Ok(format!("the file was read again; {}", said.join("; ")))
    }
}

/// Reports the resources that `ticket` of the `new` file would leave unprotected (C5).
fn lost_protection(
    old: &Config,
    new: &Config,
    ticket: &TicketConfig,
    run: Option<&TicketRun>,
) -> Option<Finding> {
    let mut planned = new.assess(ticket);
    let Some((run, before)) = run.and_then(|run| Some((run, old.ticket(&ticket.name)?))) else {
        return planned.regression_from(&Assessment::default());
    };
    let (current, timing) = (&run.assessment, new.timing());
    // Only a policy that the file changes goes to the ledger.
    if before.policy(&timing) == ticket.policy(&timing) {
        (planned.policy.mode, planned.policy.regrant) =
            (current.policy.mode, current.policy.regrant);
    }
    let in_file = planned.regression_from(current);
    // What runs keeps its settings until its next start, and a cluster's resources are in no file.
    let stays = run.is_active() || (before.resources == ticket.resources && !before.freezes());
    planned.inventory.clone_from(&current.inventory);
    in_file.or_else(|| planned.regression_from(current).filter(|_| stays))
}

/// The changes that this site must make. `None` if that is another site's job or there is no
/// majority.
async fn differences(shared: &Arc<Shared>) -> Option<Differences> {
    let (config, me) = (shared.config(), shared.name.clone());
    let (file, timing) = (config.policies(), config.timing());
    let asked = shared.member.read(move |m, _| {
        let first = m.registry().is_some_and(|d| d.site_names().first() == Some(&me));
        first && *m.standing() == Standing::TakingPart && m.leader().is_some()
    });
    if asked.await != Some(true) {
        return None;
    }
    // An old registry could lack existing tickets, whose policy would then be reset.
    if !matches!(shared.member.command(Command::Read).await, Outcome::Done { .. }) {
        return None;
    }
    let compared = shared.member.read(move |m, _| {
        let registry = m.registry()?;
        let in_force = m.ledger()?.configuration().0.timing;
        let timing = Some(timing).filter(|timing| *timing != in_force && equal_files(m, registry));
        Some(Differences { timing, ..compare(registry, file) })
    });
    compared.await.flatten()
}

/// Whether all sites are there, with files that say the same.
pub(super) fn equal_files(member: &Member, registry: &Registry) -> bool {
    let Settings { name, digest, .. } = member.settings();
    let same = |site: &MemberName| member.peer_hello(site).is_some_and(|h| h.digest == *digest);
    registry.site_names().iter().all(|site| site == name || same(site))
}

/// Returns false if the outcome is unknown and must be checked again.
async fn set_timing(shared: &Arc<Shared>, timing: Timing) -> bool {
    match shared.member.command(Command::SetTiming(timing)).await {
        Outcome::Done { .. } => {
            tracing::info!(
                promise = ?timing.promise,
                "all files have new lease times: they are in force"
            );
            true
        }
        Outcome::Refused(r) if r.code == RefusalCode::Unsafe => {
            shared.alarm(format!("the lease times of the files are not in force: {r}"));
            true
        }
        outcome => {
            tracing::info!(?outcome, "the lease times of the files are set later");
            false
        }
    }
}

/// Sets policies, a few at a time.
/// False: the outcome of some is unknown, look again.
async fn set_all(shared: &Arc<Shared>, policies: Vec<(TicketName, Policy)>) -> bool {
    let (mut under_way, mut all) = (JoinSet::new(), true);
    for (name, policy) in policies {
        while under_way.len() >= OWN_COMMANDS {
            all &= matches!(under_way.join_next().await, Some(Ok(true)));
        }
        let shared = shared.clone();
        under_way.spawn(async move {
            let command = Command::SetTicket { name: name.clone(), policy };
            match shared.member.command(command).await {
                Outcome::Done { .. } => tracing::info!(ticket = %name, "set as the file says"),
                Outcome::Refused(r) if r.code == RefusalCode::NoQuorum => return false,
                Outcome::Refused(r) => shared.alarm(format!("ticket {name} was not set: {r}")),
                Outcome::Unknown { why } => {
                    tracing::info!(ticket = %name, why, "asked again later");
                    return false;
                }
            }
            true
        });
    }
    while let Some(done) = under_way.join_next().await {
        all &= matches!(done, Ok(true));
    }
    all
}
