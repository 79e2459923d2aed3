//! Measures the overhead of a planned move, excluding the time to stop and start the service.
//!
//! Tierce's time runs from the control request until the successor's runner reports the start,
//! minus the time both runners spent on their commands. It thus covers finding the leader,
//! deciding, persisting and notifying. A stricter metric without a limit subtracts only the action
//! processes, so it also covers arming the guard and spawning them. booth runs no service: its time
//! runs from the revoke request to the written grant.

use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::MonoTime;
use tierce_rig::booth::{self, BoothCluster, BoothCommand};
use tierce_rig::tierce::{TwoSiteRig, other_site};

use crate::FailoverContext;
use crate::table::{Table, to_ms};

const TICKET: &str = "web";
/// The overhead of a move must not exceed three round trips and two fsync calls, plus this margin.
const OVERHEAD_MARGIN_MS: f64 = 5.0;
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// A grant is retried, because booth refuses it until the target site has learned of the revoke.
const MAX_GRANT_ATTEMPTS: usize = 200;

/// One sample per move, in milliseconds.
#[derive(Debug, Default)]
struct MoveTimes {
    overhead: Vec<f64>,
    overhead_with_spawning: Vec<f64>,
    request_to_stop: Vec<f64>,
    stop_to_start: Vec<f64>,
    stop_duration: Vec<f64>,
    start_duration: Vec<f64>,
    total: Vec<f64>,
    request_to_response: Vec<f64>,
}

pub(crate) fn run(context: &FailoverContext, table: &mut Table) -> anyhow::Result<()> {
    eprintln!("== move: {} runs", context.options.runs);
    let mut cluster = TwoSiteRig::start(context.one_ticket_options(TICKET))?;
    cluster.grant(TICKET, 0)?;
    let started_at = MonoTime::now();
    let mut times = MoveTimes::default();
    let mut random = context.seeded_rng(32);
    for n in 0..context.options.runs {
        let result = measure_move(&cluster, &mut times);
        result.with_context(|| format!("move {n}; files in {}", cluster.keep_files().display()))?;
        let (overhead, to_stop, between) =
            (times.overhead[n], times.request_to_stop[n], times.stop_to_start[n]);
        eprintln!(
            "   tierce move {n}: {overhead:.1} ms beside stop and start; {to_stop:.1} to the stop, \
             {between:.1} from there to the start"
        );
        std::thread::sleep(
            Duration::from_millis(100) + random.duration_up_to(Duration::from_millis(300)),
        );
    }
    let overlap = to_ms(cluster.overlap_since(TICKET, started_at));
    drop(cluster);
    let peer = if context.is_booth_enabled() { measure_booth(context)? } else { vec![] };
    let host_info = &context.host_info;
    let limit = 3.0 * host_info.rtt_ms + 2.0 * host_info.fsync_ms + OVERHEAD_MARGIN_MS;
    table.add_distribution("move.beside-stop-and-start", &times.overhead, &peer, Some(limit));
    table.add_distribution("move.beside-processes", &times.overhead_with_spawning, &[], None);
    table.add_distribution("move.request-to-stop", &times.request_to_stop, &[], None);
    table.add_distribution("move.stopped-to-start", &times.stop_to_start, &[], None);
    table.add_distribution("move.stop", &times.stop_duration, &[], None);
    table.add_distribution("move.start", &times.start_duration, &[], None);
    table.add_distribution("move.whole", &times.total, &peer, None);
    table.add_distribution("move.answered", &times.request_to_response, &[], None);
    table.add_row("move.overlap", "ms", overlap, None).set_limit(0.0).set_note("all runs together");
    Ok(())
}

fn measure_move(cluster: &TwoSiteRig, times: &mut MoveTimes) -> anyhow::Result<()> {
    let holder = cluster.wait_for_stable_holder(TICKET)?;
    let successor = other_site(holder);
    let mut stops = cluster.watch_actions(holder);
    let mut starts = cluster.watch_actions(successor);
    let started_at = MonoTime::now();
    cluster.move_ticket(TICKET, successor)?;
    let answered = MonoTime::now();
    let (_, stopping) =
        stops.wait_for_action("stopped", LOG_TIMEOUT).context("no stop was logged")?;
    let (running_at, starting) =
        starts.wait_for_action("started", LOG_TIMEOUT).context("no start was logged")?;
    times.overhead.push(running_at.ms_since(started_at) - to_ms(stopping) - to_ms(starting));
    let action = |site: usize, start: bool| {
        let actions = cluster.witness(site, TICKET).actions();
        actions.into_iter().find(|a| a.is_start == start && a.started_at > started_at)
    };
    let stop = action(holder, false).context("the witness was not stopped")?;
    let start = action(successor, true).context("the witness was not started")?;
    times.request_to_stop.push(stop.started_at.ms_since(started_at));
    times.stop_to_start.push(start.started_at.ms_since(stop.ended_at));
    times
        .overhead_with_spawning
        .push(stop.started_at.ms_since(started_at) + start.started_at.ms_since(stop.ended_at));
    times.stop_duration.push(stop.ended_at.ms_since(stop.started_at));
    times.start_duration.push(start.ended_at.ms_since(start.started_at));
    times.total.push(start.ended_at.ms_since(started_at));
    times.request_to_response.push(answered.ms_since(started_at));
    Ok(())
}

fn measure_booth(context: &FailoverContext) -> anyhow::Result<Vec<f64>> {
    let mut booth =
        BoothCluster::new(context.with_link_delay(booth::Options::with_1s_lease(context.seed)))?;
    let mut random = context.seeded_rng(33);
    booth.reset_and_start()?;
    booth.grant(0, "t0")?;
    let mut holder = 0;
    let mut times = Vec::new();
    for n in 0..context.options.runs {
        std::thread::sleep(
            Duration::from_millis(300) + random.duration_up_to(Duration::from_secs(1)),
        );
        let successor = other_site(holder);
        let mut writes = booth.watch_writes(successor);
        let started_at = MonoTime::now();
        booth.request(holder, BoothCommand::Revoke, "t0")?;
        for _ in 0..MAX_GRANT_ATTEMPTS {
            let answer = booth.request(successor, BoothCommand::Grant, "t0")?;
            if matches!(&*answer.result_code, "ok" | "Pend") {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let written =
            writes.wait_for_grant(Duration::from_secs(30)).context("booth did not move")?;
        times.push(written.finished_at.ms_since(started_at));
        eprintln!("   booth move {n}: {:.1} ms", times[n]);
        holder = successor;
    }
    Ok(times)
}
