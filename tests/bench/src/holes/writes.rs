//! Injects stop actions and disk writes that fail, hang or are slow (holes 6 and 12 in
//! docs/evidence/holes.md).

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use tierce_api::control::ControlOp;
use tierce_rig::booth::BoothCluster;
use tierce_rig::tierce::{MEMBER_NAMES, other_site};
use tierce_rig::{MonoTime, Programs, StopBehavior, Witness, poll_until, total_overlap};

use super::runner::{BoothLab, TICKET, TierceLab};
use crate::fault::{LEASE_DURATION, POST_FAULT_OBSERVATION_TIME, sleep_ms};

const WRITE_STALL_TIME: Duration = Duration::from_secs(3);
/// Short enough to fit into the stop budget of the one-second lease that these scenarios use.
const SLOW_STOP_TIME: Duration = Duration::from_millis(200);
const OVER_BUDGET_STOP_TIME: Duration = Duration::from_millis(1_500);
/// The holder's daemon must hit the full disk within this time.
const DISK_FULL_TIMEOUT: Duration = Duration::from_secs(10);
const FILLER_ATTRIBUTE_LEN: usize = 64;

/// Makes the holder's stop action behave as `stop`, and cuts the holder off the network. Returns a
/// note for the report. Fails if the stop action was never invoked, because the run would then
/// prove nothing.
fn isolate_with_faulty_stop(
    lab: &mut TierceLab,
    holder: usize,
    stop: StopBehavior,
) -> anyhow::Result<String> {
    let witness = lab.cluster.witness(holder, TICKET);
    let before = witness.faulty_stop_count();
    witness.set_stop_behavior(stop)?;
    lab.cluster.net().isolate(holder);
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    let faulty_stops = witness.faulty_stop_count() - before;
    anyhow::ensure!(faulty_stops > 0, "no stop was tried: {stop:?} was never in effect");
    let tries = if faulty_stops == 1 { "stop was" } else { "stops were" };
    Ok(format!("{faulty_stops} {tries} tried"))
}

pub(crate) fn inject_failing_stop(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    isolate_with_faulty_stop(lab, holder, StopBehavior::Fails)
}

pub(crate) fn inject_hanging_stop(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    isolate_with_faulty_stop(lab, holder, StopBehavior::Hangs)
}

pub(crate) fn fill_holder_disk(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    let cluster = &mut lab.cluster;
    cluster.disk(holder).context("the holder has no disk of its own")?.fill()?;
    // An idle member needs no disk space, so force ledger entries that every member must write.
    let (mut decisions, earlier_errors) = (0, cluster.full_disk_error_counts()[holder]);
    let stalled = poll_until(DISK_FULL_TIMEOUT, || {
        let (site, name) =
            (MEMBER_NAMES[other_site(holder)].to_owned(), format!("filler-{decisions}"));
        let value = Some("x".repeat(FILLER_ATTRIBUTE_LEN));
        let request = ControlOp::SetAttribute { site, ticket: None, name, value };
        decisions += usize::from(cluster.execute_control_op(other_site(holder), &request).is_ok());
        (cluster.full_disk_error_counts()[holder] > earlier_errors).then_some(())
    });
    for n in 0..decisions {
        let (site, name) = (MEMBER_NAMES[other_site(holder)].to_owned(), format!("filler-{n}"));
        let request = ControlOp::SetAttribute { site, ticket: None, name, value: None };
        cluster
            .execute_control_op(other_site(holder), &request)
            .context("removing a filler attribute")?;
    }
    stalled.with_context(|| format!("the holder had room for {decisions} writes"))?;
    cluster.net().isolate(holder);
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    Ok(format!("{} could not write decision {decisions}, and was cut off", MEMBER_NAMES[holder]))
}

pub(crate) fn hang_holder_disk(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    let cluster = &lab.cluster;
    let disk = cluster.disk(holder).context("the holder has no disk of its own")?;
    disk.freeze()?;
    // A stalled disk alone ends no lease (S3), so the holder must also lose its voters.
    std::thread::sleep(LEASE_DURATION);
    cluster.net().isolate(holder);
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME + LEASE_DURATION);
    // Thaw the disk before returning, because a process that is blocked in a write cannot be killed
    // until the write completes.
    disk.thaw();
    Ok(format!("{} was cut off while its writes hung", MEMBER_NAMES[holder]))
}

pub(crate) fn booth_fail_writes(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    lab.booth.net().isolate(0);
    sleep_ms(200);
    lab.booth.set_ticket_writes_failing(0, true)?;
    std::thread::sleep(LEASE_DURATION * 3 / 2);
    // Let writes succeed again, to observe whether booth retries.
    lab.booth.set_ticket_writes_failing(0, false)?;
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}

pub(crate) fn booth_stall_writes(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    lab.booth.delay_ticket_writes(0, WRITE_STALL_TIME)?;
    std::thread::sleep(WRITE_STALL_TIME + POST_FAULT_OBSERVATION_TIME);
    let overlap = lab.grant_overlap();
    // Let the stalled writers finish, because they keep the old daemon's port open, which would
    // block the next run.
    lab.booth.delay_ticket_writes(0, Duration::ZERO)?;
    std::thread::sleep(WRITE_STALL_TIME);
    Ok(overlap)
}

pub(crate) fn inject_slow_stop(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    let status = lab.cluster.status(holder).context("the holder does not answer")?;
    let budget = status.timing.get("B").context("the status names no stop budget")?.clone();
    let refused = verify_oversized_stop_budget_is_rejected(lab, holder)?;
    let note = isolate_with_faulty_stop(lab, holder, StopBehavior::Delayed(SLOW_STOP_TIME))?;
    Ok(format!("{note}; the budget is {budget}; 900ms of 1s: {refused}"))
}

pub(crate) fn inject_over_budget_stop(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    isolate_with_faulty_stop(lab, holder, StopBehavior::Delayed(OVER_BUDGET_STOP_TIME))
}

/// A stop budget that does not fit into the lease violates rule I2 of docs/explanation/protocol.md,
/// so `tierce config check` must fail and cite that rule. Returns a note for the report.
fn verify_oversized_stop_budget_is_rejected(
    lab: &TierceLab,
    site: usize,
) -> anyhow::Result<&'static str> {
    let text = std::fs::read_to_string(lab.cluster.config_path(site)).context("a site's file")?;
    let profile = "profile = \"metro-fast\"\n";
    let large = format!("{profile}timing = {{ stop-budget = \"900ms\" }}\n");
    let file = lab.cluster.shared_path("too-large.toml");
    std::fs::write(&file, text.replace(profile, &large)).context("writing the config")?;
    let mut check = lab.cluster.cli_command()?;
    check.args(["config", "check"]).arg(&file);
    let out = check.output().context("tierce config check")?;
    let output = [out.stdout, out.stderr].concat();
    let cites_rule = String::from_utf8_lossy(&output).contains("I2");
    anyhow::ensure!(!out.status.success() && cites_rule, "an oversized stop budget was accepted");
    Ok("refused by I2")
}

pub(crate) fn booth_inject_slow_stop(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    booth_isolate_with_slow_stop(lab, SLOW_STOP_TIME)
}

pub(crate) fn booth_inject_over_budget_stop(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    booth_isolate_with_slow_stop(lab, OVER_BUDGET_STOP_TIME)
}

/// booth runs no services, so this emulates a cluster manager that starts the witness on a grant
/// and stops it slowly on a revoke.
fn booth_isolate_with_slow_stop(
    lab: &mut BoothLab,
    stop_time: Duration,
) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    let started_at = MonoTime::now();
    let witnesses =
        [0, 1].map(|site| Witness::new(lab.booth.file_path(&format!("w{site}.{started_at}"))));
    witnesses.iter().try_for_each(|w| w.set_stop_behavior(StopBehavior::Delayed(stop_time)))?;
    let agent = lab.booth.file_path("witness");
    if !agent.exists() {
        let tool = Programs::locate()?.path("tierce-rig-tool")?;
        std::os::unix::fs::symlink(tool, &agent).context("the witness")?;
    }
    run_witness_action(&lab.booth, 0, &witnesses[0], "start")?;
    let (booth, finished) = (&lab.booth, AtomicBool::new(false));
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let managers = [0, 1].map(|site| {
            let (witness, finished) = (&witnesses[site], &finished);
            scope.spawn(move || emulate_cluster_manager(booth, site, witness, finished))
        });
        booth.net().isolate(0);
        std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
        finished.store(true, Ordering::Relaxed);
        for manager in managers {
            manager.join().map_err(|_| anyhow::anyhow!("a cluster manager panicked"))??;
        }
        Ok(())
    })?;
    let overlap = total_overlap(&witnesses[0].run_history(), &witnesses[1].run_history());
    for (site, witness) in witnesses.iter().enumerate() {
        witness.set_stop_behavior(StopBehavior::Immediate)?;
        run_witness_action(booth, site, witness, "stop")?;
    }
    Ok(overlap)
}

fn emulate_cluster_manager(
    booth: &BoothCluster,
    site: usize,
    witness: &Witness,
    finished: &AtomicBool,
) -> anyhow::Result<()> {
    let mut writes = booth.watch_ticket_writes(site);
    let mut granted = site == 0;
    while !finished.load(Ordering::Relaxed) {
        for write in writes.poll_writes() {
            if write.is_grant != granted {
                granted = write.is_grant;
                run_witness_action(booth, site, witness, if granted { "start" } else { "stop" })?;
            }
        }
        sleep_ms(2);
    }
    Ok(())
}

fn run_witness_action(
    booth: &BoothCluster,
    site: usize,
    witness: &Witness,
    action: &str,
) -> anyhow::Result<()> {
    let mut command = Command::new(booth.file_path("witness"));
    command.arg(action).env("OCF_RESKEY_log", witness.log_path());
    booth.machine(site).run(command).with_context(|| format!("{action} of a witness"))?;
    Ok(())
}
