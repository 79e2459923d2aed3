//! Measures the overhead of a planned move, excluding the time to stop and start the service.
//!
//! Tierce's overhead is the time from the control request until the new holder logs that the
//! service has started, minus the durations that the two agents log for the stop and the start. It
//! thus covers finding the leader, and deciding, persisting and announcing the move.
//!
//! A second metric, which has no limit, subtracts only the run time of the resource agent's
//! processes. It therefore also covers arming the guard and spawning those processes.
//!
//! booth runs no service, so its time is measured from the revoke request until the grant is
//! written.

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
const ACTION_LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// A grant is retried, because booth refuses it until the target site has learned of the revoke.
const MAX_GRANT_ATTEMPTS: usize = 200;

/// Each field holds one sample per move, in the order of the moves.
#[derive(Debug, Default)]
struct MoveTimes {
    overhead_ms: Vec<f64>,
    overhead_with_spawning_ms: Vec<f64>,
    request_to_stop_ms: Vec<f64>,
    stop_to_start_ms: Vec<f64>,
    stop_duration_ms: Vec<f64>,
    start_duration_ms: Vec<f64>,
    total_ms: Vec<f64>,
    request_to_response_ms: Vec<f64>,
}

pub(crate) fn run(context: &FailoverContext, table: &mut Table) -> anyhow::Result<()> {
    eprintln!("== move: {} runs", context.options.runs);
    let mut cluster = TwoSiteRig::start(context.one_ticket_options(TICKET))?;
    cluster.grant(TICKET, 0)?;
    let started_at = MonoTime::now();
    let mut times = MoveTimes::default();
    let mut random = context.seeded_rng(32);
    for n in 0..context.options.runs {
        let result = measure_tierce_move(&cluster, &mut times);
        result.with_context(|| format!("move {n}; files in {}", cluster.keep_files().display()))?;
        let (overhead, to_stop, between) =
            (times.overhead_ms[n], times.request_to_stop_ms[n], times.stop_to_start_ms[n]);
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
    let peer = if context.is_booth_enabled() { measure_booth_moves_ms(context)? } else { vec![] };
    let host_info = &context.host_info;
    let limit = 3.0 * host_info.rtt_ms + 2.0 * host_info.fsync_ms + OVERHEAD_MARGIN_MS;
    table.add_min_median_max_rows(
        "move.beside-stop-and-start",
        &times.overhead_ms,
        &peer,
        Some(limit),
    );
    table.add_min_median_max_rows(
        "move.beside-processes",
        &times.overhead_with_spawning_ms,
        &[],
        None,
    );
    table.add_min_median_max_rows("move.request-to-stop", &times.request_to_stop_ms, &[], None);
    table.add_min_median_max_rows("move.stopped-to-start", &times.stop_to_start_ms, &[], None);
    table.add_min_median_max_rows("move.stop", &times.stop_duration_ms, &[], None);
    table.add_min_median_max_rows("move.start", &times.start_duration_ms, &[], None);
    table.add_min_median_max_rows("move.whole", &times.total_ms, &peer, None);
    table.add_min_median_max_rows("move.answered", &times.request_to_response_ms, &[], None);
    table.add_row("move.overlap", "ms", overlap, None).set_limit(0.0).set_note("all runs together");
    Ok(())
}

fn measure_tierce_move(cluster: &TwoSiteRig, times: &mut MoveTimes) -> anyhow::Result<()> {
    let holder = cluster.wait_for_stable_holder(TICKET)?;
    let successor = other_site(holder);
    let mut stops = cluster.watch_starts_and_stops(holder);
    let mut starts = cluster.watch_starts_and_stops(successor);
    let started_at = MonoTime::now();
    cluster.move_ticket(TICKET, successor)?;
    let responded_at = MonoTime::now();
    let (_, stop_duration) = stops
        .wait_for_start_or_stop("stopped", ACTION_LOG_TIMEOUT)
        .context("no stop was logged")?;
    let (running_at, start_duration) = starts
        .wait_for_start_or_stop("started", ACTION_LOG_TIMEOUT)
        .context("no start was logged")?;
    times
        .overhead_ms
        .push(running_at.ms_since(started_at) - to_ms(stop_duration) - to_ms(start_duration));
    let action = |site: usize, start: bool| {
        let actions = cluster.witness(site, TICKET).completed_actions();
        actions.into_iter().find(|a| a.is_start == start && a.started_at > started_at)
    };
    let stop = action(holder, false).context("the witness was not stopped")?;
    let start = action(successor, true).context("the witness was not started")?;
    times.request_to_stop_ms.push(stop.started_at.ms_since(started_at));
    times.stop_to_start_ms.push(start.started_at.ms_since(stop.ended_at));
    times
        .overhead_with_spawning_ms
        .push(stop.started_at.ms_since(started_at) + start.started_at.ms_since(stop.ended_at));
    times.stop_duration_ms.push(stop.ended_at.ms_since(stop.started_at));
    times.start_duration_ms.push(start.ended_at.ms_since(start.started_at));
    times.total_ms.push(start.ended_at.ms_since(started_at));
    times.request_to_response_ms.push(responded_at.ms_since(started_at));
    Ok(())
}

fn measure_booth_moves_ms(context: &FailoverContext) -> anyhow::Result<Vec<f64>> {
    let mut booth = BoothCluster::new(
        context.with_link_delay(booth::BoothOptions::with_1s_lease(context.seed)),
    )?;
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
        let mut writes = booth.watch_ticket_writes(successor);
        let started_at = MonoTime::now();
        booth.request_and_wait(holder, BoothCommand::Revoke, "t0")?;
        for _ in 0..MAX_GRANT_ATTEMPTS {
            let answer = booth.request_and_wait(successor, BoothCommand::Grant, "t0")?;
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
