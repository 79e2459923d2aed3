//! Runs one seed: founds a cluster, injects a fault plan, and asserts that the cluster recovers.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::entry::{FailoverMode, Proof, RegrantCondition, TicketPolicy};
use tierce_ticket::ids::TicketId;
use tierce_ticket::member::{Member, Participation};
use tierce_ticket::registry::{FreeReason, Ownership, Registry};
use tierce_ticket::remote_fencing::PowerOffPolicy;
use tierce_ticket::replay::RecordedEvent;

use crate::disk::DiskHealth;
use crate::helpers::{member_name, permissive_ticket_policy, ticket_name};
use crate::node::StopDuration;
use crate::plan::{FaultInjector, FaultPlan, SimConfig, TICKET_NAMES};
use crate::world::sim_log;
use crate::{NANOS_PER_MS, World};

#[derive(Clone, Copy, Debug, Default)]
pub struct FaultCount {
    pub injected: u64,
    /// How many of the injections happened while some site was running a service.
    pub while_ticket_held: u64,
}

#[derive(Clone, Debug, Default)]
pub struct RunStats {
    pub faults_by_kind: BTreeMap<&'static str, FaultCount>,
    pub virtual_time_ns: u64,
    pub member_steps: u64,
    pub grants: u64,
    pub acked_writes: u64,
}

thread_local! {
    static CATCHING_PANICS: Cell<bool> = const { Cell::new(false) };
}

/// True while this thread runs a plan. A panic is then reported as a `RunFailure`.
pub fn is_catching_panics() -> bool {
    CATCHING_PANICS.get()
}

#[derive(Clone, Debug)]
pub struct RunFailure {
    pub message: String,
    /// Virtual time, not wall-clock time.
    pub failed_at_ns: u64,
    /// Empty unless logging was enabled.
    pub log: String,
}

/// Deterministic: the same seed and plan give the same result.
pub fn run_plan(seed: u64, plan: &FaultPlan, logging: bool) -> Result<RunStats, RunFailure> {
    run_with_capture(seed, plan, if logging { CaptureMode::Log } else { CaptureMode::Nothing }).0
}

/// Like `run_plan`, but returns the log even if the run succeeds.
pub fn run_with_log(seed: u64, plan: &FaultPlan) -> (Result<RunStats, RunFailure>, String) {
    let (result, w) = run_with_capture(seed, plan, CaptureMode::Log);
    (result, w.log)
}

/// Like `run_plan`, but also records every member's inputs for `tierce trace replay`.
pub fn run_with_events(
    seed: u64,
    plan: &FaultPlan,
) -> (Result<RunStats, RunFailure>, Vec<RecordedEvent>) {
    let (result, w) = run_with_capture(seed, plan, CaptureMode::Events);
    (result, w.recorded_events.unwrap_or_default())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaptureMode {
    Nothing,
    Log,
    Events,
}

fn run_with_capture(
    seed: u64,
    plan: &FaultPlan,
    capture: CaptureMode,
) -> (Result<RunStats, RunFailure>, World) {
    let config = SimConfig::from_seed(seed);
    let mut w = World::new_stopped(
        seed,
        config.site_count,
        config.arbitrator_count,
        config.timing(),
        config.healthy_network(),
    );
    w.logging = capture == CaptureMode::Log;
    w.recorded_events = (capture == CaptureMode::Events).then(Vec::new);
    let result = catch_violation(&mut w, |w, stats| {
        inject_plan_and_assert_recovery(w, &config, plan, stats);
    });
    (result, w)
}

/// Runs `scenario`, and turns its panic into a `RunFailure`.
pub(crate) fn catch_violation(
    w: &mut World,
    scenario: impl FnOnce(&mut World, &mut RunStats),
) -> Result<RunStats, RunFailure> {
    let mut stats = RunStats::default();
    CATCHING_PANICS.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(|| scenario(w, &mut stats)));
    CATCHING_PANICS.set(false);
    match outcome {
        Ok(()) => {
            stats.virtual_time_ns = w.now;
            stats.member_steps = w.member_step_count;
            stats.grants = w.term_holders.len() as u64;
            stats.acked_writes = w.history_checker.acked_write_count() as u64;
            if !w.forged_entries.is_empty() {
                let injected = w.forged_entries.len() as u64;
                stats
                    .faults_by_kind
                    .insert("forged-entry", FaultCount { injected, while_ticket_held: injected });
            }
            Ok(stats)
        }
        Err(e) => {
            let message = e.downcast_ref::<String>().cloned();
            let message = message.or_else(|| e.downcast_ref::<&str>().map(|s| (*s).to_owned()));
            let message = message.unwrap_or_else(|| "panic without a message".to_owned());
            Err(RunFailure { message, failed_at_ns: w.now, log: w.log.clone() })
        }
    }
}

fn inject_plan_and_assert_recovery(
    w: &mut World,
    config: &SimConfig,
    plan: &FaultPlan,
    stats: &mut RunStats,
) {
    bootstrap_cluster(w, config);
    let started_at = w.now;
    let mut injector = FaultInjector::default();
    for (at, fault) in plan {
        let due = started_at + at * NANOS_PER_MS;
        if due > w.now {
            w.run_for_ms((due - w.now) / NANOS_PER_MS);
        }
        let is_held = w.nodes.iter().any(|n| !n.running_services.is_empty());
        sim_log!(w, "world  {fault:?}");
        if injector.inject(w, config, fault) {
            let count = stats.faults_by_kind.entry(fault.kind_name()).or_default();
            count.injected += 1;
            count.while_ticket_held += u64::from(is_held);
        }
    }
    repair_and_assert_recovery(w, config, &mut injector);
}

fn ticket_policy(config: &SimConfig) -> TicketPolicy {
    let regrant = if config.has_untrusted_clocks {
        RegrantCondition::Fenced
    } else {
        RegrantCondition::Lapse
    };
    let stop_budget = config.timing().stop_budget;
    TicketPolicy { regrant, stop_budget, ..permissive_ticket_policy(FailoverMode::Auto) }
}

fn bootstrap_cluster(w: &mut World, config: &SimConfig) {
    let t = config.timing().promise.as_millis() as u64;
    w.start_all_members();
    assert!(w.run_until(20 * t, World::all_members_active), "the cluster does not form");
    for (n, ticket_str) in TICKET_NAMES.iter().enumerate() {
        w.execute_command_ok(
            0,
            Command::SetTicket { name: ticket_name(ticket_str), policy: ticket_policy(config) },
        );
        let to = w.nodes[n].name.clone();
        w.execute_command_ok(0, Command::Grant { name: ticket_name(ticket_str), to });
    }
    if config.has_untrusted_clocks {
        w.fence_failure_percent = 20;
        w.install_fence_devices(if config.site_count == 2 {
            PowerOffPolicy::Early
        } else {
            PowerOffPolicy::WhenProofNeeded
        });
    }
    let all_run = |w: &World| (1..=TICKET_NAMES.len() as u32).all(|t| is_ticket_running(w, t));
    assert!(w.run_until(5 * t, all_run), "the tickets do not run");
}

fn is_ticket_running(w: &World, ticket_id: u32) -> bool {
    w.site_running_ticket(TicketId(ticket_id)).is_some()
}

/// Once all faults are repaired, every ticket must run again within bounded time, and no
/// acknowledged decision may be lost.
fn repair_and_assert_recovery(w: &mut World, config: &SimConfig, injector: &mut FaultInjector) {
    let promise_ms = config.timing().promise.as_millis() as u64;
    sim_log!(w, "world  every fault ends here");
    w.network = config.healthy_network();
    w.remove_fence_devices();
    for i in 0..w.nodes.len() {
        let n = &mut w.nodes[i];
        (n.disk.max_latency_ns, n.disk.health, n.stop_duration) =
            (NANOS_PER_MS, DiskHealth::Healthy, StopDuration::WithinBudget);
        w.resume_guest(i);
        w.set_clock_rate(i, 1_000_000);
        if w.nodes[i].is_member_frozen {
            w.thaw_member(i);
        }
        if w.nodes[i].member.is_none() && !w.nodes[i].disk.is_corrupt {
            w.start_member(i);
        }
    }
    w.heal_network();
    // Wait until the slow disks have drained their queues.
    let drained_at = w.nodes.iter().map(|n| n.disk.busy_until).max().unwrap_or_default();
    w.run_for_ms(drained_at.saturating_sub(w.now) / NANOS_PER_MS + 3 * promise_ms);
    readmit_lost_members(w, injector, promise_ms);
    regrant_and_await_tickets(w, config, promise_ms);
    w.run_for_ms(promise_ms);
    for registry in w.nodes.iter().map(registry_of_node) {
        let mut voters = registry.configuration().voters.keys();
        assert!(voters.all(|id| registry.member_key(*id).is_some()), "R21: a voter has no key");
    }
    let applied = w.nodes.iter().map(|n| registry_of_node(n).last_applied());
    w.history_checker.assert_no_acked_write_lost(applied.max().unwrap_or_default());
}

fn registry_of_node(n: &crate::node::Node) -> &Registry {
    n.member.as_ref().and_then(Member::registry).expect("every member has a registry again")
}

/// Wipes and admits one member at a time, as an operator would.
fn readmit_lost_members(w: &mut World, injector: &mut FaultInjector, promise_ms: u64) {
    for _ in 0..3 * w.nodes.len() {
        injector.prune_recovered_nodes(w);
        let is_inactive = |i: &usize| {
            let participation = w.nodes[*i].member.as_ref().map(Member::participation);
            !matches!(participation, Some(Participation::Active))
        };
        let Some(i) = (0..w.nodes.len())
            .find(|i| injector.lost_store_by_node.contains_key(i) || is_inactive(i))
        else {
            break;
        };
        injector.restart_with_empty_store(w, i);
        w.run_for_ms(promise_ms);
        let Some(leader) = w.leader().filter(|l| *l != i) else {
            w.run_for_ms(2 * promise_ms);
            continue;
        };
        let _ = w.execute_command(leader, FaultInjector::admit_command(w, i));
        w.run_for_ms(2 * promise_ms);
    }
    w.run_for_ms(promise_ms);
    let trusts_all_clocks = |w: &World| (0..w.nodes.len()).all(|i| !w.distrusts_clock(i));
    assert!(w.run_until(15 * promise_ms, trusts_all_clocks), "S4: a repaired clock is distrusted");
    let all_active = w.run_until(15 * promise_ms, World::all_members_active);
    assert!(all_active, "some members are still inactive after the repairs");
}

/// Panics unless every ticket ends up running at the holder that the registry names.
fn regrant_and_await_tickets(w: &mut World, config: &SimConfig, promise_ms: u64) {
    w.run_for_ms(5 * promise_ms);
    for (n, ticket_str) in TICKET_NAMES.iter().enumerate() {
        let id = TicketId(n as u32 + 1);
        fence_old_holder_if_needed(w, id, promise_ms);
        for round in 0..4 {
            if w.holder_seen_by(0, id).is_some() {
                break;
            }
            let to = member_name(["b", "a"][round % 2]);
            let _ = w.execute_command(0, Command::Grant { name: ticket_name(ticket_str), to });
            w.run_for_ms(promise_ms);
        }
        let settled = |w: &World| {
            w.site_running_ticket(id).is_some()
                && w.site_running_ticket(id) == w.holder_seen_by(0, id).as_deref()
        };
        let is_settled = w.run_until(10 * promise_ms, settled);
        let (running_site, holder) =
            (w.site_running_ticket(id).map(ToOwned::to_owned), w.holder_seen_by(0, id));
        assert!(
            is_settled,
            "{ticket_str} runs at {running_site:?}, its holder is {holder:?} ({config:?})"
        );
    }
}

/// If the ticket cannot be granted without proof of a power-off, power-cycles its last holder and
/// submits that proof.
fn fence_old_holder_if_needed(w: &mut World, id: TicketId, promise_ms: u64) {
    let unfenced_holder = |w: &World| {
        let ticket = registry_of_node(&w.nodes[0]).ticket(id)?;
        ticket.unmet_regrant_condition()?;
        match &ticket.ownership {
            Ownership::Free { reason: FreeReason::Lost { site, .. }, .. } => Some(site.clone()),
            _ => None,
        }
    };
    if let Some(site) = unfenced_holder(w) {
        let i = w.node_index(site.as_str());
        w.power_off(i);
        w.start_member(i);
        assert!(
            w.run_until(15 * promise_ms, World::all_members_active),
            "a restarted site comes back"
        );
        w.run_for_ms(promise_ms); // a site signs the proof only after it saw the session end (R21)
        let note = "it was cut from power".to_owned();
        let confirm = Command::ConfirmDown { site, proof: Proof::Fenced, note };
        let outcome = w.execute_command(0, confirm);
        w.run_for_ms(2 * promise_ms);
        // The confirmation may be refused if a fence device delivered its proof first.
        let done = matches!(outcome, CommandOutcome::Done { .. });
        assert!(done || unfenced_holder(w).is_none(), "{outcome:?}");
    }
}
