//! Keeps the drop-ins of this machine in step with the configured resources.
//!
//! To *claim* a unit is to install its drop-ins. A standby claims its units as soon as it knows
//! them, so a takeover needs no reload of systemd.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Instant;

use super::drop_in::{self, DropIns, InstalledDropIn};
use super::group::GroupDiscovery;
use super::unit::split_stem_and_type;
use super::{SystemdClient, UnitError, has_service_exited, mounts, permit, retained, run_blocking};
use crate::action_recorder::ActionRecorder;
use crate::limits::{
    DROP_IN_UPDATE_TIMEOUT, MAX_FAILED_UNIT_DISCOVERIES, UNIT_DISCOVERY_INTERVAL,
    UNIT_DISCOVERY_RETRY_INTERVAL, UNIT_POLL_INTERVAL,
};
use crate::settings::Settings;
use crate::spec::AgentName;

/// A configured resource. The reconciler ignores it unless `agent` resolves to a systemd unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedUnit {
    pub agent: AgentName,
    /// The tickets required for a start. If empty, the unit may start freely.
    pub tickets: Vec<String>,
    /// Only under Pacemaker: the parameter `device`, unless a rule chooses its value.
    pub device: Option<String>,
}

/// The result of one pass that installs and repairs the drop-ins.
#[derive(Clone, Debug, Default)]
pub struct DropInReport {
    /// Drop-ins that were restored after an external change or removal.
    pub repairs: Vec<DropInRepair>,
    /// Unresolved errors, keyed by root unit.
    pub faults: BTreeMap<String, Arc<UnitError>>,
}

#[derive(Clone, Debug)]
pub struct DropInRepair {
    pub unit: String,
    pub tickets: Vec<String>,
}

/// The drop-ins through which Tierce controls one resource's units.
#[derive(Clone)]
pub(super) struct DropInClaim {
    pub(super) tickets: Vec<String>,
    pub(super) drop_ins: DropIns,
}

/// The part of the drop-in state that resource actions read. It has a lock separate from
/// `ReconcileState`, so that reading it never waits for a reconciliation.
#[derive(Default)]
pub(super) struct DropInClaims {
    /// The tickets of each configured resource, keyed by the resource's root unit.
    configured_tickets: BTreeMap<String, Vec<String>>,
    /// The claims whose drop-ins systemd has loaded, keyed by root unit.
    pub(super) loaded_by_root: BTreeMap<String, DropInClaim>,
    /// `None` until this process knows the configured resources.
    pub(super) filesystem_resources: Option<Vec<ManagedUnit>>,
}

impl DropInClaims {
    /// Returns the units that the group of `root` must not take in: the root units of all
    /// configured resources, and the units that other resources have claimed.
    pub(super) fn reserved_units(&self, root: &str) -> BTreeSet<String> {
        self.configured_tickets
            .keys()
            .cloned()
            .chain(units_claimed_by_others(&self.loaded_by_root, root))
            .collect()
    }
}

fn units_claimed_by_others(claims: &BTreeMap<String, DropInClaim>, root: &str) -> Vec<String> {
    let others = claims.iter().filter(|(name, _)| *name != root);
    others.flat_map(|(_, claim)| claim.drop_ins.text_by_unit.keys().cloned()).collect()
}

/// The lock around this state serializes drop-in changes and systemd reloads.
#[derive(Default)]
pub(super) struct ReconcileState {
    resources: Vec<ManagedUnit>,
    claims: BTreeMap<String, DropInClaim>,
    /// The text of each unit's drop-in, as it was last seen in /etc.
    verified_drop_ins: BTreeMap<String, String>,
    /// The root units of resources that were removed from the configuration and have stopped.
    retired_roots: BTreeSet<String>,
    /// The root units whose groups had a frozen member at their last discovery.
    frozen_roots: BTreeSet<String>,
    next_discovery_at: Option<Instant>,
    discovery_faults: BTreeMap<String, Arc<UnitError>>,
    consecutive_failed_discoveries: u32,
    needs_systemd_reload: bool,
}

impl SystemdClient {
    pub(super) fn lock_claims(&self) -> MutexGuard<'_, DropInClaims> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn reconcile_drop_ins(
        &self,
        settings: &Settings,
        resources: &[ManagedUnit],
    ) -> DropInReport {
        if settings.drop_in_dir().is_none() {
            return DropInReport::default();
        }
        let mut state = self.reconcile_state.lock().await;
        if state.resources != resources
            || state.next_discovery_at.is_none_or(|due_at| due_at <= Instant::now())
        {
            state.resources = resources.to_vec();
            state.discovery_faults.clear();
            let is_complete = self.refresh_claims(settings, &mut state).await;
            state.consecutive_failed_discoveries =
                if is_complete { 0 } else { state.consecutive_failed_discoveries + 1 };
            let delay =
                if is_complete { UNIT_DISCOVERY_INTERVAL } else { UNIT_DISCOVERY_RETRY_INTERVAL };
            state.next_discovery_at = Some(Instant::now() + delay);
        }
        let mut report = self.install_drop_ins(&mut state).await;
        report.faults.extend(state.discovery_faults.clone());
        for (root, claim) in &state.claims {
            if claim.drop_ins.clean_exit_restart_unit.as_deref().is_some_and(has_service_exited)
                && permit::path(root).exists()
            {
                let restart = self.with_manager(|manager| async move {
                    self.restart_after_clean_exit(&manager, root, &manager.load_unit(root).await?)
                        .await
                });
                let _ = restart.await; // the next monitor retries, and reports errors
            }
        }
        report
    }

    /// Returns the unit's slice. Installs the unit's drop-ins first if `reconcile_drop_ins` has not
    /// done so yet.
    pub(super) async fn ensure_drop_ins_loaded(
        &self,
        settings: &Settings,
        root: &str,
        tickets: &[String],
    ) -> Result<String, UnitError> {
        let slice = || {
            self.lock_claims().loaded_by_root.get(root).map(|claim| claim.drop_ins.slice.clone())
        };
        self.wait_for_claim_state(root, true).await;
        if let Some(slice) = slice() {
            return Ok(slice);
        }
        let mut state = self.reconcile_state.lock().await;
        if slice().is_none() {
            self.rediscover_and_claim_group(settings, &mut state, root, tickets, &[]).await?;
            self.install_drop_ins(&mut state).await;
        }
        slice().ok_or(UnitError::DropInsNotLoaded)
    }

    /// Rediscovers all groups and removes unclaimed drop-ins. Returns `false` if a retry is needed.
    async fn refresh_claims(&self, settings: &Settings, state: &mut ReconcileState) -> bool {
        let mut configured = BTreeMap::new();
        for resource in &state.resources {
            configured.extend(
                settings.agent_unit_name(&resource.agent).zip(Some(resource.tickets.clone())),
            );
        }
        self.lock_claims().configured_tickets.clone_from(&configured);
        let filesystems = state.resources.iter().filter(|r| r.agent.agent_type == "Filesystem");
        self.lock_claims().filesystem_resources = Some(filesystems.cloned().collect());
        let mut installed = run_blocking(InstalledDropIn::list).await;
        installed.retain(|drop_in| drop_in.owner == drop_in_owner(settings));
        let mut is_complete = true;

        let mut removed: BTreeSet<_> =
            installed.iter().map(|file| file.root_unit.clone()).collect();
        removed.retain(|root| !configured.contains_key(root));
        state.retired_roots.clear();
        for root in removed {
            // Wait until the cluster manager has stopped the resource in dependency order.
            if may_be_running(settings, &root) {
                is_complete = false;
                continue;
            }
            state.claims.remove(&root);
            self.lock_claims().loaded_by_root.remove(&root);
            state.retired_roots.insert(root);
        }

        for (root, tickets) in &configured {
            let mut files = installed.clone();
            files.retain(|file| file.root_unit == *root);
            if tickets.is_empty() {
                state.claims.remove(root);
            } else if let Err(error) =
                self.rediscover_and_claim_group(settings, state, root, tickets, &files).await
            {
                // Tolerate a few failures if the unit's drop-ins are installed already, because
                // they stay in force while systemd or D-Bus restarts.
                if !state.claims.contains_key(root)
                    || state.consecutive_failed_discoveries >= MAX_FAILED_UNIT_DISCOVERIES
                {
                    state.discovery_faults.insert(root.clone(), error.into());
                }
                is_complete = false;
                continue;
            }
            let is_claimed =
                |unit| state.claims.values().any(|c| c.drop_ins.text_by_unit.contains_key(unit));
            let stale: Vec<_> =
                files.iter().filter(|file| !is_claimed(&file.unit)).cloned().collect();
            if !stale.is_empty() {
                match run_blocking(move || stale.iter().try_for_each(InstalledDropIn::remove)).await
                {
                    Ok(()) => state.needs_systemd_reload = true,
                    Err(error) => drop(state.discovery_faults.insert(root.clone(), error.into())),
                }
            }
        }
        self.release_units_of_removed_resources(state, &installed).await;
        is_complete
    }

    /// Releases the units of removed resources, unless they now belong to another resource.
    async fn release_units_of_removed_resources(
        &self,
        state: &mut ReconcileState,
        installed: &[InstalledDropIn],
    ) {
        for root in std::mem::take(&mut state.retired_roots) {
            // Install new drop-ins first, because a start may be waiting for them and a release
            // takes seconds.
            self.install_drop_ins(state).await;
            let mut in_use = self.lock_claims().reserved_units(&root);
            in_use.extend(units_claimed_by_others(&state.claims, &root));
            let mut files = installed.to_vec();
            files.retain(|file| file.root_unit == root && !in_use.contains(&file.unit));
            match run_blocking(move || drop_in::stop_units_and_remove_drop_ins(&files)).await {
                Ok(()) => tracing::info!(
                    unit = root,
                    "stopped and disabled units that are no longer used"
                ),
                Err(error) => drop(state.discovery_faults.insert(root, error.into())),
            }
        }
    }

    /// Waits briefly for the reconciler, because a start can arrive before the configuration change
    /// that caused it.
    pub(super) async fn wait_for_claim_state(&self, root: &str, should_be_claimed: bool) {
        let deadline = Instant::now() + DROP_IN_UPDATE_TIMEOUT;
        let is_settled = || {
            let claims = self.lock_claims();
            claims.configured_tickets.is_empty()
                || claims.loaded_by_root.contains_key(root) == should_be_claimed
        };
        while !is_settled() && Instant::now() < deadline {
            tokio::time::sleep(UNIT_POLL_INTERVAL).await;
        }
    }

    /// Discovers the resource's group and stores its claim in `state`. `installed` lists the
    /// resource's existing drop-ins.
    async fn rediscover_and_claim_group(
        &self,
        settings: &Settings,
        state: &mut ReconcileState,
        root: &str,
        tickets: &[String],
        installed: &[InstalledDropIn],
    ) -> Result<(), UnitError> {
        if !drop_in::is_lease_check_installed() {
            return Err(UnitError::LeaseCheckMissing);
        }
        let mut hints: BTreeSet<_> = installed.iter().map(|file| file.unit.clone()).collect();
        hints.extend(
            ["socket", "timer", "path"]
                .map(|kind| format!("{}.{kind}", split_stem_and_type(root).0)),
        );
        hints.retain(|name| !name.contains("@."));
        let mut reserved = self.lock_claims().reserved_units(root);
        reserved.extend(units_claimed_by_others(&state.claims, root));
        let retired = state.retired_roots.clone();
        let (mut on_demand, group) = self
            .with_manager(|manager| async move {
                let unit = manager.load_unit(root).await?;
                let discovery = GroupDiscovery {
                    manager: &manager,
                    root,
                    units_of_other_resources: reserved,
                    roots_of_removed_resources: retired,
                    candidate_units: hints,
                };
                let group = discovery.discover(unit).await?;
                Ok((mounts::list_on_demand_mounts(&manager, &group).await?, group))
            })
            .await?;

        self.lock_unit_timeouts().insert(root.to_owned(), group.timeouts());
        state.needs_systemd_reload |= group.units().any(|unit| {
            let mut paths = unit.properties.drop_in_paths.iter();
            unit.is_loaded() && !paths.any(|path| path.ends_with(drop_in::DROP_IN_FILE_NAME))
        });
        // A backup may freeze a unit briefly, so a freeze fails no monitor, and is reported only
        // when it is seen again.
        let was_frozen = state.frozen_roots.remove(root);
        if let Some(unit) = group.units().find(|unit| unit.properties.freezer_state == "frozen") {
            state.frozen_roots.insert(root.to_owned());
            if was_frozen {
                let fault = UnitError::Frozen(unit.name.clone());
                state.discovery_faults.insert(root.to_owned(), fault.into());
            }
        }
        on_demand.retain(|mount| !self.lock_claims().configured_tickets.contains_key(&mount.name));
        // Report an unmanaged mount only if there is no `Filesystem` resource. `ManagedUnit` has no
        // directory, so any such resource could be the one that manages the mount.
        if self.lock_claims().filesystem_resources.as_ref().is_none_or(Vec::is_empty)
            && let Some(mount) = on_demand.pop()
        {
            state
                .discovery_faults
                .insert(root.to_owned(), UnitError::UnmanagedMount(mount.name).into());
        }
        if let Some(unit) = group.units().find(|unit| drop_in::is_overridden_by_later_drop_in(unit))
        {
            let fault = UnitError::DropInOverridden(unit.name.clone());
            state.discovery_faults.insert(root.to_owned(), fault.into());
        }
        if let Some(member) =
            group.members.iter().find(|m| retained::has_unknown_definition(root, m))
        {
            let fault = UnitError::DefinitionUnknown(member.unit.name.clone());
            state.discovery_faults.insert(root.to_owned(), fault.into());
        }
        let needs_permit = match state.claims.get(root) {
            Some(previous) => previous.tickets != tickets && permit::path(root).exists(),
            // A running service that has just been put under a ticket needs a permit. Otherwise a
            // restart by a package script would leave it stopped.
            None => group.root().is_active() && permit::path_required_by(group.root()).is_none(),
        };
        if needs_permit {
            permit::grant(root, &settings.process_owner_id, tickets)?;
        }
        let (owner, name, ticket_list) =
            (drop_in_owner(settings), root.to_owned(), tickets.join(" "));
        let mut drop_ins = run_blocking(move || {
            retained::save_unit_files(&name, &group);
            DropIns::new(&owner, &name, &ticket_list, &group)
        })
        .await;
        // Omit a template's drop-in if one of its instances is a separate resource, because the
        // drop-in would apply to that instance too.
        let others = self.lock_claims().configured_tickets.clone();
        for (prefix, instance) in
            others.keys().filter(|name| *name != root).filter_map(|name| name.split_once('@'))
        {
            drop_ins.text_by_unit.remove(&format!("{prefix}@.{}", split_stem_and_type(instance).1));
        }
        // Under Pacemaker, Tierce does not restart an exited unit. Pacemaker does that itself, and
        // its stops leave the permit in place, so Tierce could undo a deliberate stop.
        drop_ins.clean_exit_restart_unit.take_if(|_| settings.is_pacemaker_managed);
        state.claims.insert(root.to_owned(), DropInClaim { tickets: tickets.to_vec(), drop_ins });
        Ok(())
    }

    /// Writes the drop-ins that differ from the claims, and reloads systemd once.
    async fn install_drop_ins(&self, state: &mut ReconcileState) -> DropInReport {
        let (mut report, mut verified) = (DropInReport::default(), BTreeMap::new());
        for (root, DropInClaim { tickets, drop_ins }) in &state.claims {
            let texts = drop_ins.text_by_unit.clone();
            let results = run_blocking(move || {
                let ensure = |(unit, text): (String, String)| {
                    (
                        drop_in::write_if_changed(drop_in::PERSISTENT_UNIT_DIR, &unit, &text),
                        unit,
                        text,
                    )
                };
                texts.into_iter().map(ensure).collect::<Vec<_>>()
            });
            for (result, unit, text) in results.await {
                match result {
                    Ok(has_written) => {
                        if has_written && state.verified_drop_ins.get(&unit) == Some(&text) {
                            let (unit, tickets) = (unit.clone(), tickets.clone());
                            report.repairs.push(DropInRepair { unit, tickets });
                        }
                        state.needs_systemd_reload |= has_written;
                        verified.insert(unit, text);
                    }
                    // If /etc is full or read-only, a drop-in in /run works until the next boot.
                    Err(error) => {
                        let fallback =
                            drop_in::write_if_changed(drop_in::RUNTIME_UNIT_DIR, &unit, &text);
                        state.needs_systemd_reload |= fallback.unwrap_or(false);
                        report.faults.insert(root.clone(), error.into());
                    }
                }
            }
        }
        state.verified_drop_ins = verified;
        if state.needs_systemd_reload
            && let Err(error) =
                self.with_manager(|manager| async move { manager.daemon_reload().await }).await
        {
            let error = Arc::new(error);
            report.faults.extend(state.claims.keys().map(|root| (root.clone(), error.clone())));
            return report;
        }
        state.needs_systemd_reload = false;
        self.lock_claims().loaded_by_root.clone_from(&state.claims);
        report
    }
}

/// Drop-ins for Pacemaker's units get a separate owner. The agent learns of its own units first,
/// and would otherwise release Pacemaker's units as no longer configured.
fn drop_in_owner(settings: &Settings) -> String {
    format!(
        "{}{}",
        settings.process_owner_id,
        if settings.is_pacemaker_managed { " for Pacemaker" } else { "" }
    )
}

fn may_be_running(settings: &Settings, root: &str) -> bool {
    let (started, unreadable) = ActionRecorder::list_started_resources(settings);
    let mut units =
        started.iter().filter_map(|resource| settings.agent_unit_name(&resource.spec.agent));
    !unreadable.is_empty() || units.any(|unit| unit == root)
}
