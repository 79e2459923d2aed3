//! The command `stop-ticket`, which the guard runs when the agent cannot stop a ticket itself.
//!
//! The agent is dead, frozen or starved, and may have been in the middle of anything. One of its
//! starts may still be running, and could bring a service up after the stop. So this program:
//!
//! 1. shuts the gate, and withdraws the routes that routing daemons announce;
//! 2. stops all resources in reverse order, and kills their cgroups halfway through the budget;
//! 3. kills the ticket's processes that have no cgroup (an in-memory store that has been demoted is
//!    spared, because killing it would lose its data);
//! 4. repeats each stop that has failed, and probes every resource.
//!
//! It exits with 0 only if each stop has succeeded and no resource runs. The guard takes that as
//! "stopped". If a live agent is stopping the same ticket, a lock gives it a moment to finish.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_config::Config;
use tierce_executor::emergency::EmergencyStop;
use tierce_executor::record::ResourceRecord;
use tierce_executor::{Executor, ResourceSpec, lock_with_timeout, tag};
use tierce_ticket::data::CopyStep;

use super::endpoints::Endpoints;
use super::limits::TICKET_LOCK_TIMEOUT;
use super::settings::{
    ServiceComponent, TicketSettings, emergency_stop_lock_path, ticket_lock_path,
};
use crate::backend;
use crate::data::driver::DataDriver;
use crate::processes::{self, ProcessOwner, executor_settings};

/// A stop could not be confirmed. The guard retries until the last resort is due.
#[derive(Debug, thiserror::Error)]
pub enum StopTicketError {
    #[error("no ticket {0:?} in the configuration: nothing was stopped; check the name")]
    UnknownTicket(String),
    #[error("{0}; nothing was stopped; correct it")]
    Executor(#[from] tierce_executor::Error),
    #[error("{0}; nothing was stopped; correct the configuration")]
    InvalidSettings(String),
    #[error("{component} of ticket {ticket:?} may still run: {reason}; the guard keeps trying")]
    MayStillRun {
        ticket: String,
        /// The id of what may still run, or a phrase such as "the service address".
        component: String,
        reason: String,
    },
}

/// Stops all of a ticket's resources at this site, and shuts its address, without the agent.
///
/// # Errors
///
/// Fails without stopping anything if the executor cannot be initialized, the ticket is neither
/// configured nor recorded, or its settings are invalid. Returns `MayStillRun` if a stop, a
/// demotion or the shutting of the address is not confirmed.
pub async fn stop_ticket(config: &Config, name: &str) -> Result<(), StopTicketError> {
    let executor = Executor::new(executor_settings(config))?;
    let (timing, backend) = (config.timing(), backend::select_backend(config));
    let settings = match config.ticket(name) {
        Some(ticket) => TicketSettings::new(ticket, &timing, true, &*backend),
        None => TicketSettings::empty(name),
    };
    let (started, mut unreadable) = executor.list_started_resources();
    // Records are named after their resources, so those of other tickets can be ignored even if
    // they are unreadable.
    let foreign = config.tickets.iter().filter(|t| t.name != name).flat_map(|t| &t.resources);
    unreadable.retain(|error| !foreign.clone().any(|resource| error.path.ends_with(&resource.id)));
    let removed = super::removed::find_removed_resources(&started, name, &settings.components);
    if config.ticket(name).is_none() && removed.is_empty() && unreadable.is_empty() {
        return Err(StopTicketError::UnknownTicket(name.to_owned()));
    }
    if let Some(reason) = &settings.plan.start_refusal_reason {
        return Err(StopTicketError::InvalidSettings(reason.clone()));
    }
    let may_still_run = |component: &str, reason: String| StopTicketError::MayStillRun {
        ticket: name.to_owned(),
        component: component.to_owned(),
        reason,
    };

    let mut endpoints = Endpoints::new(config);
    // Shut only the gate and the address. The sessions of the built-in speakers and with name
    // servers belong to the agent's process.
    let local = TicketSettings { routes: Vec::new(), dns: Vec::new(), ..settings.clone() };
    endpoints.prepare_for_ticket(&local);
    let shut_result = endpoints.shut(&local);
    super::placeholders::remove_leftover_placeholders(&mut endpoints, &local.addresses);
    let started_at = tokio::time::Instant::now();
    let withdrawals = crate::routes::spawn_emergency_withdrawals(
        &settings.routes,
        started_at + settings.plan.stop_budget / 2,
    );
    super::trial::abort_running_trial(config);
    let _emergency_lock =
        lock_with_timeout(&emergency_stop_lock_path(executor.settings(), name), Duration::ZERO)
            .await;
    let _lock =
        lock_with_timeout(&ticket_lock_path(executor.settings(), name), TICKET_LOCK_TIMEOUT).await;

    let has_tagged_resources = tag::needs_process_scan(executor.settings(), name);
    let mut env = ProcessOwner::from_config(config).ticket_marker_env(name);
    env.extend(std::env::var("TIERCE_TERM").ok().map(|term| ("TIERCE_TERM".to_owned(), term)));
    let record = |spec: &ResourceSpec, stop_timeout| ResourceRecord {
        active: executor.may_be_running(&spec.id),
        stop_timeout,
        ..ResourceRecord::new(spec, vec![name.to_owned()])
    };
    let (deadline, mut cluster_result) =
        (tokio::time::Instant::now() + settings.plan.stop_budget / 2, Ok(()));
    let mut stop = EmergencyStop::new(&executor, deadline, env, unreadable);
    let (budget, mut demotion_error) = (settings.plan.stop_budget, None);
    for (kind, plan) in settings.components.iter().zip(&settings.plan.resources).rev() {
        match kind {
            ServiceComponent::Resource(spec) => {
                stop.attempt_first_stop(record(spec, plan.stop_timeout.min(budget))).await;
            }
            // Fail even if root is not mounted yet, because a frozen agent may still allow the
            // mount when it resumes.
            ServiceComponent::RootFs => {
                return Err(may_still_run(
                    kind.id(),
                    super::root_fs::STILL_MOUNTED_REASON.to_owned(),
                ));
            }
            ServiceComponent::DataPrimary(data) => {
                let demoted = DataDriver::new(config, name, data).demote(budget, budget).await;
                demotion_error =
                    demoted.err().map(|reason| may_still_run(kind.id(), reason.to_string()));
            }
            // `removed` is stopped below, and borrowers end by their own timers.
            ServiceComponent::Removed(_) | ServiceComponent::Borrowers(_) => {}
            ServiceComponent::ClusterResources(_) => {
                let result = backend.emergency_stop(name, budget).await;
                cluster_result =
                    result.map_err(|error| may_still_run(kind.id(), error.to_string()));
            }
        }
    }
    for spec in &removed {
        stop.attempt_first_stop(record(spec, timing.stop_budget)).await;
    }
    // Kill the leftover processes, but spare a demoted in-memory store, whose writes may exist
    // nowhere else (D7). A spared store is demoted once more, because a promotion that was under
    // way may have finished after the first demotion. If that fails, the store is killed too.
    let data = config.ticket(name).and_then(|ticket| ticket.data.as_ref());
    let demoted = data.filter(|_| demotion_error.is_none());
    if (demotion_error.is_some() || has_tagged_resources)
        && kill_leftover_processes(config, name, |pid| {
            demoted.is_some() && processes::is_in_memory_store(pid)
        })
        && let Some(data) = demoted
        && let driver = DataDriver::new(config, name, data)
        && driver.run_step(&CopyStep::Demote, settings.plan.stop_budget).await.is_err()
    {
        kill_leftover_processes(config, name, |_| false);
    }
    let stop_result = stop.confirm().await;
    // A hung routing daemon must leave the guard enough of the budget to repeat a failed stop.
    let _ = tokio::time::timeout_at(started_at + budget / 5, withdrawals.join_all()).await;
    stop_result.map_err(|error| may_still_run("a resource", error.to_string()))?;
    demotion_error.map_or(cluster_result, Err)?;
    shut_result.map_err(|reason| may_still_run("the service address", reason.to_string()))
}

/// Kills the ticket's remaining processes, including actions that the dead agent started. Returns
/// true if `should_spare` exempted any process.
fn kill_leftover_processes(
    config: &Config,
    name: &str,
    should_spare: impl Fn(i32) -> bool,
) -> bool {
    let own_pid = nix::unistd::getpid().as_raw();
    let found = processes::find_by_ticket(config, &BTreeSet::from([name.to_owned()]));
    let others = found.into_values().flatten().filter(|p| p.pid != own_pid);
    let (spared, leftovers): (Vec<_>, Vec<_>) = others.partition(|p| should_spare(p.pid));
    for process in leftovers {
        tracing::warn!(ticket = name, pid = process.pid, "killing a leftover process");
        let _ = kill(Pid::from_raw(process.pid), Signal::SIGKILL); // it may have exited already
    }
    !spared.is_empty()
}
