//! Holes 3 and 11: rounded lease times and wall-clock steps.

use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::tierce::{TwoSiteRig, other_site};
use tierce_rig::{FakeWallClock, MonoTime, monotonic_from_rfc3339, poll_until};

use super::runner::{BoothLab, TICKET, TierceLab};
use crate::fault::{POST_FAULT_OBSERVATION_TIME, sleep_ms};

/// How long to keep watching after a takeover, so that an old holder that is still active shows up
/// as an overlap.
const POST_TAKEOVER_OBSERVATION_TIME: Duration = Duration::from_secs(2);
const SECONDS_PER_HOUR: i64 = 3_600;
/// A log timestamp that is off by more than this proves that the fake clock was in effect.
const LOG_CLOCK_SKEW_THRESHOLD: Duration = Duration::from_mins(30);

pub(crate) fn isolate_holder(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    let promise = lab.cluster.options().lease.promise;
    let from = MonoTime::now();
    let witness = lab.cluster.witness(other_site(holder), TICKET);
    lab.cluster.net().isolate(holder);
    let starts = || witness.run_history().iter().any(|l| l.started_at > from).then_some(());
    poll_until(promise * 2, starts).context("the other site did not take over")?;
    std::thread::sleep(POST_TAKEOVER_OBSERVATION_TIME);
    Ok(format!("T = {promise:?}"))
}

pub(crate) fn booth_isolate_holder(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    let expire = lab.booth.options().expire;
    let mut writes = lab.booth.watch_ticket_writes(1);
    lab.booth.net().isolate(0);
    writes.wait_for_grant(expire * 2).context("the other site did not take over")?;
    std::thread::sleep(POST_TAKEOVER_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}

/// Checks only the newest timestamp in the member's log.
fn is_log_clock_skewed(cluster: &TwoSiteRig, member: usize) -> bool {
    let text = std::fs::read_to_string(cluster.log_path(member)).unwrap_or_default();
    let stamp = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        line["time"].as_str().map(str::to_owned)
    };
    // A timestamp from before boot has no monotonic equivalent, and counts as skewed.
    text.lines().rev().find_map(stamp).is_some_and(|at| {
        monotonic_from_rfc3339(&at).is_none_or(|at| {
            MonoTime::now().ms_since(at).abs() > LOG_CLOCK_SKEW_THRESHOLD.as_secs_f64() * 1e3
        })
    })
}

pub(crate) fn step_wall_clock(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    let cluster = &mut lab.cluster;
    let clock = FakeWallClock::new(cluster.shared_path("wall-clock"))?;
    cluster.set_daemon_environment(holder, clock.faketime_env_vars());
    cluster.restart_daemon(holder)?;
    // A graceful restart releases the ticket, so it may have to be moved back.
    if cluster.wait_for_stable_holder(TICKET)? != holder {
        cluster.move_ticket(TICKET, holder)?;
    }
    lab.fault_at = MonoTime::now();
    // Step the clock forward while the holder is connected, and back while it is isolated.
    clock.set_offset(SECONDS_PER_HOUR)?;
    sleep_ms(1_500);
    anyhow::ensure!(
        cluster.holder_seen_by(holder, TICKET) == Some(holder),
        "a clock step moved the ticket"
    );
    cluster.net().isolate(holder);
    clock.set_offset(-SECONDS_PER_HOUR)?;
    sleep_ms(200);
    cluster.kill_daemon(holder);
    cluster.start_daemon(holder)?;
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    let is_skewed = is_log_clock_skewed(cluster, holder);
    anyhow::ensure!(is_skewed, "the fake clock had no effect on the daemon's log timestamps");
    cluster.set_daemon_environment(holder, Vec::new());
    cluster.kill_daemon(holder);
    Ok("the holder's log is off by an hour".to_owned())
}

pub(crate) fn booth_step_wall_clock(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    let clock = FakeWallClock::new(lab.booth.file_path("wall-clock"))?;
    lab.booth.set_daemon_environment(0, clock.faketime_env_vars());
    lab.reset_and_grant()?;
    lab.booth.net().isolate(0);
    // Kill the daemon before stepping the clock, so that the ticket state that it leaves behind was
    // written with the correct time.
    lab.booth.kill_daemon(0);
    clock.set_offset(-SECONDS_PER_HOUR)?;
    lab.booth.start_daemon(0)?;
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    let overlap = lab.grant_overlap();
    let alive = lab.booth.exited_daemons().is_empty();
    anyhow::ensure!(alive, "a daemon ended: {}", lab.booth.list_tickets(0));
    Ok(overlap)
}
