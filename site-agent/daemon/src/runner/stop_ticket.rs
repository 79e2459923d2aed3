//! `stop-ticket`: what the guard runs when the agent cannot stop a ticket itself.
//!
//! The agent is dead, frozen or starved, and may have been in the middle of anything. One of its
//! starts may still be running, and could bring a service up after the stop. So this program:
//!
//! 1. shuts the gate;
//! 2. stops all resources in reverse order, and kills their cgroups halfway through the budget;
//! 3. kills the processes that have no cgroup, except a demoted store with its data in memory;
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
use tierce_executor::{Executor, ResourceSpec, tag, turn};
use tierce_ticket::data::CopyStep;

use super::endpoints::Endpoints;
use super::limits::LOCK_WAIT;
use super::settings::{Setting, Work, emergency_lock_path, lock_path};
use crate::backend;
use crate::data::driver::Driver;
use crate::processes::{self, Owner, executor_settings};

/// Why a ticket is not known to be stopped. The guard tries again until the last resort is due.
#[derive(Debug, thiserror::Error)]
pub enum StopTicketError {
    /// The file has no such ticket.
    #[error("no ticket {0:?} in the configuration: nothing was stopped; check the name")]
    NoSuch(String),
    /// Agents cannot be run.
    #[error("{0}; nothing was stopped; correct it")]
    Executor(#[from] tierce_executor::Error),
    /// The settings are such that nothing can be run.
    #[error("{0}; nothing was stopped; correct the configuration")]
    Setting(String),
    /// Something may still run.
    #[error("{what} of ticket {ticket:?} may still run: {why}; the guard goes on trying")]
    StillRuns {
        /// Which ticket.
        ticket: String,
        /// Which resource, or the address.
        what: String,
        /// What was seen.
        why: String,
    },
}

/// Stops everything of a ticket at this site, without the agent.
pub async fn stop_ticket(config: &Config, name: &str) -> Result<(), StopTicketError> {
    let executor = Executor::new(executor_settings(config))?;
    let (timing, backend) = (config.timing(), backend::select(config));
    let setting = match config.ticket(name) {
        Some(ticket) => Setting::new(ticket, &timing, true, &*backend),
        None => Setting::nothing(name),
    };
    let (started, mut unreadable) = executor.started();
    // A record has the name of its resource.
    let foreign = config.tickets.iter().filter(|t| t.name != name).flat_map(|t| &t.resources);
    unreadable.retain(|error| !foreign.clone().any(|resource| error.path.ends_with(&resource.id)));
    let left = super::removed::resources(&started, name, &setting.specs);
    if config.ticket(name).is_none() && left.is_empty() && unreadable.is_empty() {
        return Err(StopTicketError::NoSuch(name.to_owned()));
    }
    if let Some(why) = &setting.plan.forbidden {
        return Err(StopTicketError::Setting(why.clone()));
    }
    let still = |what: &str, why: String| StopTicketError::StillRuns {
        ticket: name.to_owned(),
        what: what.to_owned(),
        why,
    };

    let mut endpoints = Endpoints::new(config);
    // Shut only the node's own data plane. The agent's sessions and sockets are not ours.
    let local = Setting { routes: Vec::new(), dns: None, ..setting.clone() };
    endpoints.prepare(&local);
    let shut = endpoints.shut(&local);
    super::trial::end(config);
    let _emergency = turn(&emergency_lock_path(executor.settings(), name), Duration::ZERO).await;
    let _turn = turn(&lock_path(executor.settings(), name), LOCK_WAIT).await;

    let has_tagged_resources = tag::is_needed(executor.settings(), name);
    let mut env = Owner::of(config).marks(name);
    env.extend(std::env::var("TIERCE_TERM").ok().map(|term| ("TIERCE_TERM".to_owned(), term)));
    let record = |spec: &ResourceSpec, stop_timeout| ResourceRecord {
        active: executor.has_run(&spec.id),
        stop_timeout,
        ..ResourceRecord::new(spec, vec![name.to_owned()])
    };
    let (deadline, mut cluster_result) =
        (tokio::time::Instant::now() + setting.plan.stop_budget / 2, Ok(()));
    let mut stop = EmergencyStop::new(&executor, deadline, env, unreadable);
    let (budget, mut not_demoted) = (setting.plan.stop_budget, None);
    for (work, plan) in setting.specs.iter().zip(&setting.plan.parts).rev() {
        match work {
            Work::Resource(spec) => stop.stop(record(spec, plan.stop_timeout.min(budget))).await,
            // Also before the mount: a frozen agent may allow it when it wakes.
            Work::Root => return Err(still(work.id(), super::root::MOUNTED.to_owned())),
            Work::Data(data) => {
                let demoted = Driver::new(config, name, data).demote(budget, budget).await;
                not_demoted = demoted.err().map(|why| still(work.id(), why.to_string()));
            }
            Work::Removed(_) => {} // only a running agent has such parts
            Work::Cluster(_) => {
                let result = backend.emergency_stop(name, budget).await;
                cluster_result = result.map_err(|error| still(work.id(), error.to_string()));
            }
        }
    }
    for spec in &left {
        stop.stop(record(spec, timing.stop_budget)).await;
    }
    // A store may have writes only in its memory (D7). A promotion that was under way may have
    // overtaken the demotion, so the store is demoted once more.
    let data = config.ticket(name).and_then(|ticket| ticket.data.as_ref());
    let demoted = data.filter(|_| not_demoted.is_none());
    if (not_demoted.is_some() || has_tagged_resources)
        && sweep(config, name, |pid| demoted.is_some() && processes::keeps_data(pid))
        && let Some(data) = demoted
        && let driver = Driver::new(config, name, data)
        && driver.run(&CopyStep::Demote, setting.plan.stop_budget).await.is_err()
    {
        sweep(config, name, |_| false);
    }
    stop.confirm().await.map_err(|error| still("a resource", error.to_string()))?;
    not_demoted.map_or(cluster_result, Err)?;
    shut.map_err(|why| still("the service address", why.to_string()))
}

/// Kills what was left behind, an action of the dead agent that is still under way included.
/// Returns whether it has spared a process.
fn sweep(config: &Config, name: &str, spares: impl Fn(i32) -> bool) -> bool {
    let own = nix::unistd::getpid().as_raw();
    let found = processes::of_tickets(config, &BTreeSet::from([name.to_owned()]));
    let others = found.into_values().flatten().filter(|p| p.pid != own);
    let (spared, left): (Vec<_>, Vec<_>) = others.partition(|p| spares(p.pid));
    for process in left {
        tracing::warn!(ticket = name, pid = process.pid, "left behind: killed");
        let _ = kill(Pid::from_raw(process.pid), Signal::SIGKILL); // gone already is as good
    }
    !spared.is_empty()
}
