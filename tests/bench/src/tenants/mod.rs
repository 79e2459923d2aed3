//! Measures the renewal latency of an arbitrator that serves a thousand tenants on one core.
//!
//! The real daemon runs on core 0 with its journals on disk. The other cores simulate both sites of
//! every tenant, with the real protocol core, certificates and one QUIC connection per site. The
//! sites have no journals and no network between them, because they are not being measured.
//!
//! Two thousand sites in one process delay each other, unlike separate machines. Latency, from
//! renewal to promise, is therefore taken from a few tenants in a separate real-time process. The
//! arbitrator cannot tell them from the others.

mod load;
mod site;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;
use tierce_link::{Ca, Name, Role, Tenant};
use tierce_rig::net::{LinkRule, VirtualNetwork};
use tierce_rig::{
    ChildProcess, LineFollower, Machine, Programs, create_temp_dir, create_temp_dir_in, poll_until,
};

pub(crate) use load::{LoadGeneratorArgs, run_load_generator};

use crate::FailoverContext;
use crate::table::Table;

/// How long to wait for a process to reach its next phase. It must cover the longest phase, in
/// which a load generator opens all its sessions.
const PHASE_TIMEOUT: Duration = Duration::from_mins(7);
/// The arbitrator is pinned to this core, and the load generators to all others. On a host with one
/// core, they share it.
const ARBITRATOR_CPU_CORE: &str = "0";
const ARBITRATOR_PORT: u16 = 9930;
const SAMPLED_TENANT_COUNT: usize = 40;
const SAMPLE_WINDOW_SECS: u64 = 20;
/// The measurement window of the background load. It must enclose the window of the sampled
/// tenants, so it is longer than `SAMPLE_WINDOW_SECS`.
const LOAD_WINDOW_SECS: u64 = 45;
/// The `SCHED_FIFO` priority of the process that simulates the sampled tenants. It keeps the
/// background load from delaying that process.
const SAMPLER_REALTIME_PRIORITY: &str = "10";

fn tenant_name(n: usize) -> String {
    format!("tenant-{n:04}")
}

pub(crate) fn run(context: &FailoverContext, table: &mut Table) -> anyhow::Result<()> {
    let tenants = context.options.tenants;
    eprintln!("== tenants: {tenants} tenants of two sites, two renewals a second each");
    let pki = create_temp_dir_in(Path::new("/dev/shm"), "pki-")?;
    issue_certificates(pki.path(), tenants)?;
    let data = create_temp_dir("tenants-")?;
    let programs = Programs::locate_with_required_binaries()?;
    let net = VirtualNetwork::new(1, &LinkRule::default(), 0)?;
    let machine = Machine::new("zurich", &programs.path("tierce-rig-tool")?, net.namespace(0))?;
    let arbitrator = programs.path("tierce-arbitrator")?;
    for n in 0..tenants {
        let mut add = Command::new(&arbitrator);
        add.args(["tenant", "add", &tenant_name(n), "--member-dir"]);
        add.arg(pki.path().join(tenant_name(n)).join("arb"))
            .arg("--data")
            .arg(data.path().join("arb"));
        machine.run(add)?;
    }
    eprintln!("   {tenants} tenants added");

    let mut command = Command::new("taskset");
    command
        .args(["-c", ARBITRATOR_CPU_CORE])
        .arg(&arbitrator)
        .args(["run", "--user", "root", "--listen"]);
    command.arg(format!("127.0.0.1:{ARBITRATOR_PORT}")).arg("--data").arg(data.path().join("arb"));
    command.env("RUNTIME_DIRECTORY", "/run/tierce").env("TIERCE_LOG_FORMAT", "json");
    let log = data.path().join("arb.log");
    let daemon = machine.start_process("arbitrator", command, &log)?;
    let mut lines = LineFollower::from_start(&log);
    let ready = || lines.read_new_lines().iter().any(|l| l.contains("\"ready:")).then_some(());
    poll_until(PHASE_TIMEOUT, ready).context("the arbitrator is not ready")?;

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let load_cores =
        if cores > 1 { format!("1-{}", cores - 1) } else { ARBITRATOR_CPU_CORE.to_owned() };
    let sampled = SAMPLED_TENANT_COUNT.min(tenants);
    let spawn_load = |name: &str, first: usize, count: usize, window: u64, realtime: bool| {
        let mut command = Command::new("taskset");
        command.args(["-c", &load_cores]);
        if realtime {
            command.args(["chrt", "--fifo", SAMPLER_REALTIME_PRIORITY]);
        }
        command.arg(std::env::current_exe()?).arg("tenant-load");
        command.args(["--first", &first.to_string(), "--tenants", &count.to_string()]);
        command.args(["--window", &window.to_string()]);
        command
            .arg("--arbitrator")
            .arg(format!("127.0.0.1:{ARBITRATOR_PORT}"))
            .arg("--pki")
            .arg(pki.path());
        let log = data.path().join(format!("{name}.log"));
        let process = machine.start_process(name, command, &log)?;
        anyhow::Ok(LoadGeneratorProcess {
            name: name.to_owned(),
            process,
            output: LineFollower::from_start(&log),
        })
    };
    let mut load = spawn_load("load", sampled, tenants - sampled, LOAD_WINDOW_SECS, false)?;
    load.wait_for_phase("begins")?;
    let mut sample = spawn_load("sample", 0, sampled, SAMPLE_WINDOW_SECS, true)?;
    sample.wait_for_phase("begins")?;
    let cpu = || [daemon.cpu_time(), load.process.cpu_time(), sample.process.cpu_time()];
    let before = cpu();
    let seconds = sample.wait_for_phase("closes")?["seconds"].as_f64().unwrap_or(1.0);
    let after = [daemon.cpu_time(), load.process.cpu_time(), sample.process.cpu_time()];
    let percent = |n: usize| 100.0 * (after[n] - before[n]).total().as_secs_f64() / seconds;
    let result = sample.wait_for_phase("ends")?;
    let load_result = load.wait_for_phase("ends")?;
    let rss = daemon.rss_kib() as f64 * 1024.0 / 1e6;
    let number = |key: &str| result[key].as_f64();
    eprintln!("   sample: {result}\n   load: {load_result}");
    let note = format!("{tenants} tenants, {} connections, one core", 2 * tenants);
    table.add_row("tenants.answer.p50", "ms", number("p50_ms"), None).set_note(&note);
    // Discard the p99 if any simulated site has no session, because the arbitrator then had less
    // load than intended.
    let complete = [&result, &load_result].iter().all(|r| r["missing"] == 0);
    let p99 = number("p99_ms").filter(|_| complete);
    table.add_row("tenants.answer.p99", "ms", p99, None).set_limit(20.0).set_note(&note);
    table.add_row("tenants.answer.max", "ms", number("max_ms"), None);
    let lag = table.add_row("tenants.lag-of-the-sample.p99", "ms", number("lag_p99_ms"), None);
    lag.set_note("scheduling lag of the sample process, included in every latency");
    let rate = |r: &Value| Some(r["answers"].as_f64()? / r["seconds"].as_f64()?);
    let answers = rate(&result).zip(rate(&load_result)).map(|(a, b)| a + b);
    table.add_row("tenants.answers", "1/s", answers, None).set_note("sample and background load");
    let unanswered = |r: &Value| r["unanswered"].as_f64();
    table
        .add_row("tenants.unanswered", "renewals", unanswered(&result), None)
        .set_note("slowest in p99");
    let row = table.add_row(
        "tenants.answer-as-the-load-sees-it.p99",
        "ms",
        load_result["p99_ms"].as_f64(),
        None,
    );
    row.set_note("its own queues included");
    let missing =
        result["missing"].as_f64().zip(load_result["missing"].as_f64()).map(|(a, b)| a + b);
    table.add_row("tenants.sessions-missing", "sessions", missing, None);
    table.add_row("tenants.rss", "MB", rss, None).set_limit(300.0);
    table.add_row("tenants.cpu", "% core", percent(0), None).set_note("of the one core");
    let loads = percent(1) + percent(2);
    table
        .add_row("tenants.cpu-of-the-load", "% core", loads, None)
        .set_note("not the arbitrator's");
    Ok(())
}

/// A `tenant-load` child, which reports its phases as JSON lines.
struct LoadGeneratorProcess {
    name: String,
    process: ChildProcess,
    output: LineFollower,
}

impl LoadGeneratorProcess {
    fn wait_for_phase(&mut self, phase: &str) -> anyhow::Result<Value> {
        let found = poll_until(PHASE_TIMEOUT, || {
            let exit_status = self.process.exit_status();
            let report = self.output.read_new_lines().into_iter().find_map(|line| {
                if !line.starts_with('{') {
                    eprintln!("   {}: {line}", self.name);
                    return None;
                }
                let value: Value = serde_json::from_str(&line).ok()?;
                (value["now"] == phase).then_some(value)
            });
            let exit_error = |status| Err(anyhow::anyhow!("the {} ended: {status}", self.name));
            report.map(Ok).or_else(|| exit_status.map(exit_error))
        });
        found.with_context(|| {
            format!("the {} has not reached `{phase}` in {PHASE_TIMEOUT:?}", self.name)
        })?
    }
}

/// Creates one authority per tenant, and a credentials directory for each of its three members.
fn issue_certificates(dir: &Path, tenants: usize) -> anyhow::Result<()> {
    for n in 0..tenants {
        let home = dir.join(tenant_name(n));
        let ca = Ca::init(&home.join("ca"), &Tenant::new(&tenant_name(n))?)?;
        ca.issue_to_dir(Role::Arbitrator, &Name::new("arb")?, &home.join("arb"))?;
        for site in site::SITE_NAMES {
            ca.issue_to_dir(Role::Site, &Name::new(site)?, &home.join(site))?;
        }
    }
    eprintln!("   {} certificates issued", 3 * tenants);
    Ok(())
}
