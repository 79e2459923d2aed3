//! Holes 7 and 9: risky operator commands and mismatched configuration files.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::booth::BoothCommand;
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, TwoSiteRig, other_site};
use tierce_rig::{ChildProcess, MonoTime, poll_until};

use super::runner::{BOOTH_TICKET, BoothLab, TICKET, TierceLab};
use crate::fault::{POST_FAULT_OBSERVATION_TIME, restore_network, sleep_ms};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_BETWEEN_COMMANDS: Duration = Duration::from_millis(200);
/// Passed to the CLI as `--wait`.
const COMMAND_TIMEOUT: &str = "3s";
const MAX_OUTPUT_CHARS: usize = 90;

/// A `tierce` command running in the background. Dropping it kills the client.
struct PendingCommand {
    client: ChildProcess,
    output_path: PathBuf,
}

impl PendingCommand {
    fn spawn(cluster: &TwoSiteRig, site: usize, name: &str, args: &[&str]) -> anyhow::Result<Self> {
        let log = cluster.shared_path(&format!("operator-{name}.log"));
        let _ = std::fs::remove_file(&log);
        let mut command = cluster.cli_command()?;
        command.arg("--socket").arg(cluster.control_socket(site)).arg("--yes").args(args);
        command.args(["--wait", COMMAND_TIMEOUT]);
        let client = cluster.machine(site).start_process("an operator", command, &log)?;
        Ok(Self { client, output_path: log })
    }

    /// Returns the exit code and the start of the first output line, formatted for the report.
    fn wait_for_result(&mut self, timeout: Duration) -> anyhow::Result<String> {
        let status = poll_until(timeout, || self.client.exit_status())
            .context("a command was not answered")?;
        let text = std::fs::read_to_string(&self.output_path).unwrap_or_default();
        let line = text.lines().find(|l| !l.trim().is_empty()).unwrap_or("nothing");
        let line: String = line.trim().chars().take(MAX_OUTPUT_CHARS).collect();
        let code = status.code().context("a command was killed before it was answered")?;
        Ok(format!("exit {code}, \"{line}\""))
    }
}

/// The two other members are killed, so they lose all in-memory state.
fn isolate_holder_and_restart_others(
    cluster: &mut TwoSiteRig,
    holder: usize,
) -> anyhow::Result<()> {
    cluster.net().isolate(holder);
    for member in [other_site(holder), ARBITRATOR] {
        cluster.kill_daemon(member);
        cluster.start_daemon(member)?;
    }
    let up = poll_until(STARTUP_TIMEOUT, || cluster.status(other_site(holder)));
    up.map(drop).context("the other site's daemon does not answer")
}

pub(crate) fn repeat_grant_during_partition(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    let (cluster, to) = (&mut lab.cluster, other_site(holder));
    isolate_holder_and_restart_others(cluster, holder)?;
    let grant = ["tickets", "grant", TICKET, "--to", MEMBER_NAMES[to]];
    let first = PendingCommand::spawn(cluster, to, "first", &grant)?;
    std::thread::sleep(PAUSE_BETWEEN_COMMANDS);
    // Kill the first client before the next commands are sent.
    drop(first);
    let mut force =
        PendingCommand::spawn(cluster, to, "force", &["tickets", "revoke", "--expire", TICKET])?;
    std::thread::sleep(PAUSE_BETWEEN_COMMANDS);
    let mut second = PendingCommand::spawn(cluster, to, "second", &grant)?;
    let results =
        [second.wait_for_result(STARTUP_TIMEOUT * 2)?, force.wait_for_result(STARTUP_TIMEOUT * 2)?];
    // After a forced revoke the ticket needs an explicit grant. Retry, because grants are refused
    // until the revoke has completed.
    let granted = poll_until(STARTUP_TIMEOUT * 2, || {
        let mut retry = PendingCommand::spawn(cluster, to, "again", &grant).ok()?;
        retry.wait_for_result(STARTUP_TIMEOUT).ok()?;
        (cluster.holder_seen_by(to, TICKET) == Some(to)).then_some(())
    });
    granted.context("cannot grant the ticket after the forced revoke")?;
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    Ok(format!("second grant: {}; revoked by force: {}", results[0], results[1]))
}

pub(crate) fn kill_client_during_grant(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    let (cluster, to) = (&mut lab.cluster, other_site(holder));
    isolate_holder_and_restart_others(cluster, holder)?;
    let grant = ["tickets", "grant", TICKET, "--to", MEMBER_NAMES[to]];
    let mut first = PendingCommand::spawn(cluster, to, "first", &grant)?;
    std::thread::sleep(PAUSE_BETWEEN_COMMANDS);
    let waited = first.client.exit_status().is_none();
    drop(first);
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    let when = if waited { "before it was answered" } else { "after a refusal" };
    Ok(format!("the client was gone {when}"))
}

fn booth_isolate_and_restart_others(lab: &mut BoothLab) -> anyhow::Result<()> {
    // Unlike `reset_and_grant`, isolate the holder soon after the grant, so that its lease outlasts
    // the restarts below.
    lab.booth.reset_and_start()?;
    lab.booth.grant(0, BOOTH_TICKET)?;
    sleep_ms(300);
    lab.booth.net().isolate(0);
    for member in [2, 1] {
        lab.booth.kill_daemon(member);
    }
    lab.booth.delete_ticket_state(1, BOOTH_TICKET);
    for member in [2, 1] {
        lab.booth.start_daemon(member)?;
    }
    let up = poll_until(STARTUP_TIMEOUT, || (!lab.booth.list_tickets(1).is_empty()).then_some(()));
    up.context("the second site's daemon does not answer")?;
    std::thread::sleep(lab.booth.options().timeout + Duration::from_millis(200));
    Ok(())
}

pub(crate) fn booth_repeat_grant_during_partition(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    booth_isolate_and_restart_others(lab)?;
    let _first = lab.booth.send_request(1, BoothCommand::Grant, BOOTH_TICKET)?;
    std::thread::sleep(lab.booth.options().timeout / 5);
    let mut second = lab.booth.send_request(1, BoothCommand::Grant, BOOTH_TICKET)?;
    let _answer = second.read_response()?;
    std::thread::sleep(lab.booth.options().expire + POST_FAULT_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}

pub(crate) fn booth_disconnect_during_grant(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    booth_isolate_and_restart_others(lab)?;
    let request = lab.booth.send_request(1, BoothCommand::Grant, BOOTH_TICKET)?;
    std::thread::sleep(lab.booth.options().timeout / 5);
    drop(request);
    std::thread::sleep(lab.booth.options().expire + POST_FAULT_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}

/// Gives one site six times the lease time of the other members. `SHORTER_LEASE_CONFIG` gives it
/// half of their lease time.
const LONGER_LEASE_CONFIG: &str = "profile = \"lan\"\n";
const SHORTER_LEASE_CONFIG: &str = "profile = \"metro-fast\"\ntiming = { promise = \"500ms\", \
    watchdog = \"50ms\", stop-budget = \"100ms\", renew-every = \"50ms\", rtt-max = \"20ms\", \
    election = \"100ms\" }\n";
const UNITLESS_LEASE_CONFIG: &str = "profile = \"metro-fast\"\ntiming = { promise = \"1\" }\n";

pub(crate) fn isolate_with_mismatched_leases(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    let (changed_site, timing) = match lab.run_index % 3 {
        0 => (holder, LONGER_LEASE_CONFIG),
        1 => (other_site(holder), SHORTER_LEASE_CONFIG),
        _ => (other_site(holder), LONGER_LEASE_CONFIG),
    };
    let cluster = &mut lab.cluster;
    let file = cluster.config_path(changed_site);
    let original = std::fs::read_to_string(&file).context("a site's file")?;
    let with_timing = |timing: &str| original.replace("profile = \"metro-fast\"\n", timing);
    ensure_unitless_time_rejected(cluster, &with_timing(UNITLESS_LEASE_CONFIG))?;

    std::fs::write(&file, with_timing(timing)).context("writing the mismatched config")?;
    cluster.restart_daemon(changed_site)?;
    let differs = |site: usize| {
        let status = cluster.status(site)?;
        status.members.iter().any(|m| m.same_config == Some(false)).then_some(status.summary)
    };
    let summary = poll_until(STARTUP_TIMEOUT, || differs(other_site(changed_site)))
        .context("the mismatch was not reported")?;
    cluster.wait_until_formed()?;
    if changed_site == holder {
        // The graceful restart released the ticket, so move it back to the site with the changed
        // file.
        cluster.move_in_background(TICKET, holder)?;
    }
    sleep_ms(1_500);
    let current_holder = cluster
        .holder_seen_by(other_site(changed_site), TICKET)
        .context("the ticket has no holder")?;
    (lab.holder_at_fault, lab.fault_at) = (current_holder, MonoTime::now());
    cluster.net().isolate(current_holder);
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    restore_network(cluster);
    std::fs::write(&file, &original).context("restoring the config")?;
    cluster.restart_daemon(changed_site)?;
    let starts = cluster
        .witness(changed_site, TICKET)
        .run_history()
        .iter()
        .filter(|l| l.started_at > lab.fault_at)
        .count();
    Ok(format!("\"{summary}\"; {starts} starts at the mismatched site since"))
}

/// A bare number could mean seconds or milliseconds, so `config check` must reject it.
fn ensure_unitless_time_rejected(cluster: &TwoSiteRig, text: &str) -> anyhow::Result<()> {
    let file = cluster.shared_path("unitless.toml");
    std::fs::write(&file, text).context("writing the invalid config")?;
    let mut check = cluster.cli_command()?;
    check.args(["config", "check"]).arg(&file);
    let out = check.output().context("tierce config check")?;
    anyhow::ensure!(!out.status.success(), "a time without a unit was accepted");
    Ok(())
}

pub(crate) fn booth_isolate_with_mismatched_timeouts(
    lab: &mut BoothLab,
) -> anyhow::Result<Duration> {
    lab.booth.reset_and_start()?;
    lab.booth.grant(0, BOOTH_TICKET)?;
    sleep_ms(1_000);
    lab.booth.net().isolate(0);
    std::thread::sleep(lab.booth.options().expire + POST_FAULT_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}
