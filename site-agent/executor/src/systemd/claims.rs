//! Keeps the drop-ins of this machine in step with the configured resources.
//!
//! A standby claims its units as soon as it knows them, so a takeover needs no reload of systemd.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Instant;

use super::drop_in::{self, DropIns, Installed};
use super::group::Discovery;
use super::unit::split_name;
use super::{Systemd, UnitError, blocking, has_exited, mounts, permit};
use crate::limits::{
    MAX_FAILED_DISCOVERIES, UNIT_CLAIM_WAIT, UNIT_POLL, UNIT_REDISCOVERY, UNIT_RETRY,
};
use crate::ran::Ran;
use crate::settings::Settings;
use crate::spec::AgentName;

/// A configured resource. It is ignored unless its agent stands for a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedUnit {
    /// The resource's agent.
    pub agent: AgentName,
    /// The tickets that its start needs. Without any, the unit may start freely.
    pub tickets: Vec<String>,
}

/// The result of one reconciliation.
#[derive(Clone, Debug, Default)]
pub struct UnitReport {
    /// The drop-ins that somebody had removed or changed.
    pub repairs: Vec<UnitRepair>,
    /// The faults that persist, by the name of the resource's unit.
    pub faults: BTreeMap<String, Arc<UnitError>>,
}

/// A drop-in that was restored.
#[derive(Clone, Debug)]
pub struct UnitRepair {
    /// The drop-in's unit.
    pub unit: String,
    /// The tickets of its resource.
    pub tickets: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Claim {
    pub(super) tickets: Vec<String>,
    pub(super) drop_ins: DropIns,
}

/// The state that actions read. They never wait for a reconciliation to read it.
#[derive(Default)]
pub(super) struct Claims {
    /// The tickets of each configured root.
    configured: BTreeMap<String, Vec<String>>,
    /// The claims that systemd has loaded, by root.
    pub(super) loaded: BTreeMap<String, Claim>,
}

impl Claims {
    /// The units of all other resources.
    pub(super) fn reserved(&self, root: &str) -> BTreeSet<String> {
        self.configured.keys().cloned().chain(claimed_by_others(&self.loaded, root)).collect()
    }
}

fn claimed_by_others(claims: &BTreeMap<String, Claim>, root: &str) -> Vec<String> {
    let others = claims.iter().filter(|(name, _)| *name != root);
    others.flat_map(|(_, claim)| claim.drop_ins.texts.keys().cloned()).collect()
}

/// The state of whoever changes drop-ins.
#[derive(Default)]
pub(super) struct Reconciler {
    resources: Vec<ManagedUnit>,
    claims: BTreeMap<String, Claim>,
    /// The text of each unit's drop-in, as it was last seen in /etc.
    verified: BTreeMap<String, String>,
    /// The roots that have left the configuration, and have stopped.
    retired: BTreeSet<String>,
    next_discovery: Option<Instant>,
    discovery_faults: BTreeMap<String, Arc<UnitError>>,
    /// The number of incomplete discoveries in a row.
    failed_discoveries: u32,
    needs_reload: bool,
}

impl Systemd {
    pub(super) fn claims(&self) -> MutexGuard<'_, Claims> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn reconcile(
        &self,
        settings: &Settings,
        resources: &[ManagedUnit],
    ) -> UnitReport {
        if settings.drop_in_dir().is_none() {
            return UnitReport::default();
        }
        let mut state = self.reconciler.lock().await;
        if state.resources != resources
            || state.next_discovery.is_none_or(|at| at <= Instant::now())
        {
            state.resources = resources.to_vec();
            state.discovery_faults.clear();
            let is_complete = self.rediscover(settings, &mut state).await;
            state.failed_discoveries = if is_complete { 0 } else { state.failed_discoveries + 1 };
            let pause = if is_complete { UNIT_REDISCOVERY } else { UNIT_RETRY };
            state.next_discovery = Some(Instant::now() + pause);
        }
        let mut report = self.install(&mut state).await;
        report.faults.extend(state.discovery_faults.clone());
        for (root, claim) in &state.claims {
            if claim.drop_ins.exit_watch.as_deref().is_some_and(has_exited)
                && permit::path(root).exists()
            {
                let restart = self.with_manager(|manager| async move {
                    self.restart_on_success(&manager, root, &manager.load(root).await?).await
                });
                let _ = restart.await; // the next monitor does the same, and reports a failure
            }
        }
        report
    }

    /// Returns the slice of a unit under tickets. It claims a unit that is too new for `reconcile`.
    pub(super) async fn ensure_claim(
        &self,
        settings: &Settings,
        root: &str,
        tickets: &[String],
    ) -> Result<String, UnitError> {
        let slice = || self.claims().loaded.get(root).map(|claim| claim.drop_ins.slice.clone());
        self.await_claim(root, true).await;
        if let Some(slice) = slice() {
            return Ok(slice);
        }
        let mut state = self.reconciler.lock().await;
        if slice().is_none() {
            self.claim(settings, &mut state, root, tickets, &[]).await?;
            self.install(&mut state).await;
        }
        slice().ok_or(UnitError::NotLoaded)
    }

    /// Updates the claims, and removes the drop-ins that none has. Returns whether no work is left.
    async fn rediscover(&self, settings: &Settings, state: &mut Reconciler) -> bool {
        let mut configured = BTreeMap::new();
        for resource in &state.resources {
            configured.extend(settings.unit(&resource.agent).zip(Some(resource.tickets.clone())));
        }
        self.claims().configured.clone_from(&configured);
        let mut installed = blocking(Installed::list).await;
        installed.retain(|drop_in| drop_in.owner == claimant(settings));
        let mut is_complete = true;

        let mut removed: BTreeSet<_> = installed.iter().map(|file| file.root.clone()).collect();
        removed.retain(|root| !configured.contains_key(root));
        state.retired.clear();
        for root in removed {
            // Its manager stops it first, in the right order.
            if may_run(settings, &root) {
                is_complete = false;
                continue;
            }
            state.claims.remove(&root);
            self.claims().loaded.remove(&root);
            state.retired.insert(root);
        }

        for (root, tickets) in &configured {
            let mut files = installed.clone();
            files.retain(|file| file.root == *root);
            if tickets.is_empty() {
                state.claims.remove(root);
            } else if let Err(error) = self.claim(settings, state, root, tickets, &files).await {
                // An earlier claim stays in force while systemd or the bus restarts.
                if !state.claims.contains_key(root)
                    || state.failed_discoveries >= MAX_FAILED_DISCOVERIES
                {
                    state.discovery_faults.insert(root.clone(), error.into());
                }
                is_complete = false;
                continue;
            }
            let is_claimed =
                |unit| state.claims.values().any(|c| c.drop_ins.texts.contains_key(unit));
            let stale: Vec<_> =
                files.iter().filter(|file| !is_claimed(&file.unit)).cloned().collect();
            if !stale.is_empty() {
                match blocking(move || stale.iter().try_for_each(Installed::remove)).await {
                    Ok(()) => state.needs_reload = true,
                    Err(error) => drop(state.discovery_faults.insert(root.clone(), error.into())),
                }
            }
        }
        self.release_retired(state, &installed).await;
        is_complete
    }

    /// Gives the units of removed resources back, unless they belong to another resource now.
    async fn release_retired(&self, state: &mut Reconciler, installed: &[Installed]) {
        for root in std::mem::take(&mut state.retired) {
            // A start may wait for a new claim, and a release takes seconds.
            self.install(state).await;
            let mut in_use = self.claims().reserved(&root);
            in_use.extend(claimed_by_others(&state.claims, &root));
            let mut files = installed.to_vec();
            files.retain(|file| file.root == root && !in_use.contains(&file.unit));
            match blocking(move || drop_in::release(&files)).await {
                Ok(()) => tracing::info!(root, "its unused units are stopped and disabled"),
                Err(error) => drop(state.discovery_faults.insert(root, error.into())),
            }
        }
    }

    /// Waits briefly for the reconciler, because a start can overtake a change of the resources.
    pub(super) async fn await_claim(&self, root: &str, is_wanted: bool) {
        let deadline = Instant::now() + UNIT_CLAIM_WAIT;
        let is_settled = || {
            let claims = self.claims();
            claims.configured.is_empty() || claims.loaded.contains_key(root) == is_wanted
        };
        while !is_settled() && Instant::now() < deadline {
            tokio::time::sleep(UNIT_POLL).await;
        }
    }

    /// Computes the claim of one resource, which has the drop-ins `installed` so far.
    async fn claim(
        &self,
        settings: &Settings,
        state: &mut Reconciler,
        root: &str,
        tickets: &[String],
        installed: &[Installed],
    ) -> Result<(), UnitError> {
        if !drop_in::has_lease_check() {
            return Err(UnitError::NoLeaseCheck);
        }
        let mut hints: BTreeSet<_> = installed.iter().map(|file| file.unit.clone()).collect();
        hints.extend(
            ["socket", "timer", "path"].map(|kind| format!("{}.{kind}", split_name(root).0)),
        );
        hints.retain(|name| !name.contains("@."));
        let mut reserved = self.claims().reserved(root);
        reserved.extend(claimed_by_others(&state.claims, root));
        let retired = state.retired.clone();
        let (mut on_demand, group) = self
            .with_manager(|manager| async move {
                let unit = manager.load(root).await?;
                let discovery = Discovery { manager: &manager, root, reserved, retired, hints };
                let group = discovery.run(unit).await?;
                Ok((mounts::on_demand(&manager, &group).await?, group))
            })
            .await?;

        self.timeouts().insert(root.to_owned(), group.timeouts());
        state.needs_reload |= group.units().any(|unit| {
            let mut paths = unit.properties.drop_in_paths.iter();
            unit.is_loaded() && !paths.any(|path| path.ends_with(drop_in::FILE_NAME))
        });
        on_demand.retain(|mount| !self.claims().configured.contains_key(&mount.name));
        // The list of resources lacks their directories, so any `Filesystem` may be this mount.
        if state.resources.iter().all(|resource| resource.agent.agent_type != "Filesystem")
            && let Some(mount) = on_demand.pop()
        {
            state
                .discovery_faults
                .insert(root.to_owned(), UnitError::UnmanagedMount(mount.name).into());
        }
        if let Some(unit) = group.units().find(|unit| drop_in::is_overridden(unit)) {
            let fault = UnitError::Overridden(unit.name.clone());
            state.discovery_faults.insert(root.to_owned(), fault.into());
        }
        let needs_permit = match state.claims.get(root) {
            Some(previous) => previous.tickets != tickets && permit::path(root).exists(),
            // Otherwise a package's restart would end a service that has just got its ticket.
            None => group.root().is_active() && permit::required_by(group.root()).is_none(),
        };
        if needs_permit {
            permit::grant(root, &settings.owner, tickets)?;
        }
        let (owner, name, list) = (claimant(settings), root.to_owned(), tickets.join(" "));
        let mut drop_ins = blocking(move || DropIns::new(&owner, &name, &list, &group)).await;
        // A template's drop-in would also bind an instance that is a resource of its own.
        let others = self.claims().configured.clone();
        for (prefix, instance) in
            others.keys().filter(|name| *name != root).filter_map(|name| name.split_once('@'))
        {
            drop_ins.texts.remove(&format!("{prefix}@.{}", split_name(instance).1));
        }
        // Pacemaker's stop leaves the permit, and it restarts the root itself.
        drop_ins.exit_watch.take_if(|_| settings.is_foreign);
        state.claims.insert(root.to_owned(), Claim { tickets: tickets.to_vec(), drop_ins });
        Ok(())
    }

    /// Writes the drop-ins that differ from the claims, and reloads systemd once.
    async fn install(&self, state: &mut Reconciler) -> UnitReport {
        let (mut report, mut verified) = (UnitReport::default(), BTreeMap::new());
        for (root, Claim { tickets, drop_ins }) in &state.claims {
            let texts = drop_ins.texts.clone();
            let results = blocking(move || {
                let ensure = |(unit, text): (String, String)| {
                    (drop_in::ensure(drop_in::PERSISTENT, &unit, &text), unit, text)
                };
                texts.into_iter().map(ensure).collect::<Vec<_>>()
            });
            for (result, unit, text) in results.await {
                match result {
                    Ok(has_written) => {
                        if has_written && state.verified.get(&unit) == Some(&text) {
                            let (unit, tickets) = (unit.clone(), tickets.clone());
                            report.repairs.push(UnitRepair { unit, tickets });
                        }
                        state.needs_reload |= has_written;
                        verified.insert(unit, text);
                    }
                    // With a full or read-only /etc, the unit is still bound until the next boot.
                    Err(error) => {
                        let fallback = drop_in::ensure(drop_in::RUNTIME, &unit, &text);
                        state.needs_reload |= fallback.unwrap_or(false);
                        report.faults.insert(root.clone(), error.into());
                    }
                }
            }
        }
        state.verified = verified;
        if state.needs_reload
            && let Err(error) =
                self.with_manager(|manager| async move { manager.reload().await }).await
        {
            let error = Arc::new(error);
            report.faults.extend(state.claims.keys().map(|root| (root.clone(), error.clone())));
            return report;
        }
        state.needs_reload = false;
        self.claims().loaded.clone_from(&state.claims);
        report
    }
}

/// An agent knows its own units before those of Pacemaker, so each list has its own drop-ins.
fn claimant(settings: &Settings) -> String {
    format!("{}{}", settings.owner, if settings.is_foreign { " for Pacemaker" } else { "" })
}

fn may_run(settings: &Settings, root: &str) -> bool {
    let (started, unreadable) = Ran::all(settings);
    let mut units = started.iter().filter_map(|resource| settings.unit(&resource.spec.agent));
    !unreadable.is_empty() || units.any(|unit| unit == root)
}
