//! Runs each `[[ticket.probe]]` in a task of its own, and stores the results in the shared state.
//! `outages` publishes the failures and acts on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tierce_config::{Config, ProbeConfig, ProbingSites};
use tierce_handover::{ProbeMonitor, ProbeOutcome, ProbeTiming, probed_grant};
use tierce_probe::{Probe, ProbeError};
use tierce_sys::task::spawn_blocking;
use tierce_ticket::ids::{Term, TicketName};
use tierce_ticket::report::Fault;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::clock;
use crate::limits::MAX_CONCURRENT_PROBES;
use crate::outage_timing::probe_timing;
use crate::shared::{AgentContext, ProbeKey, ProbeStatus};

struct ProbeTask {
    settings: (ProbeConfig, ProbeTiming),
    handle: JoinHandle<()>,
}

impl Drop for ProbeTask {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

#[derive(Default)]
pub(super) struct ProbeTasks(BTreeMap<ProbeKey, ProbeTask>);

impl ProbeTasks {
    /// Starts and ends tasks to match `config`. An unchanged probe keeps its state.
    pub(super) fn reconfigure(&mut self, shared: &Arc<AgentContext>, config: &Config) {
        let mut previous = std::mem::take(&mut self.0);
        for ticket in &config.tickets {
            for (index, probe) in ticket.probes.iter().enumerate() {
                let key = (ticket.name.clone(), index);
                let settings = (probe.clone(), probe_timing(ticket, probe));
                let task = previous.remove(&key).filter(|task| task.settings == settings);
                let task = task.unwrap_or_else(|| {
                    shared.state().probe_statuses.remove(&key);
                    let run = run_probe(shared.clone(), key.clone(), settings.clone());
                    ProbeTask { settings, handle: tokio::spawn(run) }
                });
                self.0.insert(key, task);
            }
        }
        drop(previous);
        shared.state().probe_statuses.retain(|key, _| self.0.contains_key(key));
    }
}

/// The grant under which a ticket's service should answer now.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ProbedGrant {
    term: Term,
    is_local: bool,
    /// The holder reports a failure that may be the probe's own fault.
    holder_doubts_probes: bool,
}

async fn read_grant(shared: &AgentContext, name: &TicketName) -> Option<ProbedGrant> {
    let name = name.clone();
    let read = shared.member.inspect(move |member, _| {
        let ticket = member.registry()?.ticket_by_name(&name)?;
        let (site, term) = probed_grant(ticket)?;
        let holder_doubts_probes =
            ticket.reported_probe_failure(site).is_some_and(|failure| !failure.cuts_off_clients());
        Some(ProbedGrant { term, is_local: *site == member.settings().name, holder_doubts_probes })
    });
    read.await.flatten()
}

fn failure_prefix(probe: &Probe) -> String {
    format!("the probe {} fails: ", probe.url.origin())
}

/// A conclusive failure in the ledger shows that the probe had answered before the agent restarted.
async fn read_answered_term(
    shared: &AgentContext,
    name: &TicketName,
    probe: &Probe,
) -> Option<Term> {
    let (name, prefix) = (name.clone(), failure_prefix(probe));
    let read = shared.member.inspect(move |member, _| {
        let ticket = member.registry()?.ticket_by_name(&name)?;
        let failure = ticket.records.get(&member.settings().name)?.probe_failure.as_ref()?;
        failure.term().filter(|_| failure.cuts_off_clients() && failure.reason.starts_with(&prefix))
    });
    read.await.flatten()
}

async fn run_probe(
    shared: Arc<AgentContext>,
    key: ProbeKey,
    (config, timing): (ProbeConfig, ProbeTiming),
) {
    let Ok(name) = key.0.parse::<TicketName>() else { return };
    let probe = config.to_probe();
    let mut monitor = ProbeMonitor::new(timing, read_answered_term(&shared, &name, &probe).await);
    loop {
        let next_attempt_at = Instant::now() + timing.interval;
        let attempt = match (read_grant(&shared, &name).await, config.from) {
            (None, _) => Err("waits for the service"),
            (Some(grant), ProbingSites::Holder) if !grant.is_local => {
                monitor.observe_other_holder(grant.holder_doubts_probes);
                Err("runs only at the holder")
            }
            (Some(grant), ProbingSites::Standbys) if grant.is_local => Err("runs only at standbys"),
            (Some(grant), _) => attempt_probe(&probe, grant, &mut monitor).await,
        };
        let state = attempt.unwrap_or_else(|reason| {
            monitor.pause();
            reason.to_owned()
        });
        let failure = monitor.failure().cloned();
        let status = ProbeStatus { state, failure: failure.clone() };
        let previous = shared.state().probe_statuses.insert(key.clone(), status);
        if previous.and_then(|status| status.failure) != failure {
            if let Some(Fault { reason, .. }) = failure {
                tracing::warn!(ticket = key.0, "{reason}");
            } else {
                tracing::info!(ticket = key.0, "the probe {} no longer fails", probe.url.origin());
            }
            shared.health_changed.notify_one();
        }
        sleep_until(next_attempt_at).await;
    }
}

/// Records one attempt, and describes its result. The error says why no attempt was made.
async fn attempt_probe(
    probe: &Probe,
    grant: ProbedGrant,
    monitor: &mut ProbeMonitor,
) -> Result<String, &'static str> {
    // Lookups and HTTP requests use the pool of blocking threads, which the runner needs too.
    static PERMITS: Semaphore = Semaphore::const_new(MAX_CONCURRENT_PROBES);
    // A dead resolver may block its permits for long, so probes by address have their own.
    static NAME_PERMITS: Semaphore = Semaphore::const_new(MAX_CONCURRENT_PROBES);
    let permits = if probe.url.has_host_name() { &NAME_PERMITS } else { &PERMITS };
    let _permit = permits.acquire().await;
    let started_at = clock::now();
    let result = match resolve_for_site(probe, grant.is_local).await {
        Ok(addresses) if addresses.is_empty() => return Err("this standby has the address itself"),
        Ok(addresses) => probe.request(&addresses).await,
        Err(error) => Err(error),
    };
    let reason = |error| format!("{}{error}", failure_prefix(probe));
    let outcome = match &result {
        Ok(()) => ProbeOutcome::Answered,
        Err(error) if error.is_conclusive() => ProbeOutcome::Failed(reason(error)),
        Err(error) => ProbeOutcome::Unknown(reason(error)),
    };
    monitor.record((started_at, clock::now()), grant.term, outcome);
    Ok(result.map_or_else(|error| format!("fails: {error}"), |()| "answers".to_owned()))
}

/// A standby leaves out its own copy of the service's address, because a request to it would only
/// reach the standby's closed gate.
async fn resolve_for_site(
    probe: &Probe,
    is_holder: bool,
) -> Result<Vec<std::net::SocketAddr>, ProbeError> {
    let mut addresses = probe.resolve().await?;
    if !is_holder {
        let local = spawn_blocking(tierce_probe::local_addresses).await;
        let local = local.map_err(|e| ProbeError::Local(e.to_string()))??;
        addresses.retain(|address| !local.contains(&address.ip()));
    }
    Ok(addresses)
}
