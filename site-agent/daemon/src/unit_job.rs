//! Asks systemd whether it is stopping or restarting the agent.

use std::process::Command;
use std::time::Duration;

use tierce_executor::AGENT_UNIT;

use crate::control::restart::run_to_success;

/// systemd keeps the type `restart` until the unit has stopped, also for `try-restart`.
pub(crate) fn has_restart_job(unit: &str, timeout: Duration) -> bool {
    has_job(unit, "restart", timeout)
}

/// The job exists before SIGTERM arrives. Returns false if systemd is absent or does not answer.
pub(crate) async fn agent_has_stop_job(timeout: Duration) -> bool {
    tierce_sys::task::spawn_blocking(move || has_job(AGENT_UNIT, "stop", timeout))
        .await
        .unwrap_or(false)
}

fn has_job(unit: &str, job_type: &str, timeout: Duration) -> bool {
    // Unlike a D-Bus client, systemctl also works while the bus restarts.
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["list-jobs", "--no-legend", "--full", unit]);
    let jobs = run_to_success(&mut systemctl, timeout).unwrap_or_default();
    jobs.lines().any(|job| job.split_whitespace().skip(1).take(2).eq([unit, job_type]))
}
