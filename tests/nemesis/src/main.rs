//! Injects random faults into real processes, and checks that a service never runs twice.
//!
//! Three machines with their own disks run the real binaries behind a switch, with a promise
//! duration of 1 s. A round starts from a healthy cluster, injects and reverts up to three kinds of
//! faults, and waits for recovery. The ticket's service is a witness, which records when it ran,
//! and writes to a shared store that refuses older terms.
//!
//! A round fails if:
//! - the witness ran at both sites at once, however briefly;
//! - the shared store refused a write from a superseded holder;
//! - the cluster does not recover.
//!
//! A frozen machine is the one exception. Its guard is frozen too, and the rig has no watchdog
//! device, so nothing can stop the service at the deadline. The guard must stop it within 250 ms of
//! the thaw. Until then, the store is expected to refuse its writes by their term.
//!
//! An upgrade replaces a member's binaries and restarts its daemon. With `--previous`, each member
//! alternates between this build and another release, which covers mixed clusters, upgrades and
//! downgrades. Without it, an upgrade installs a copy of this build.
//!
//! `--pairs` injects two consecutive faults and also checks the outage (`pairs`). `--sites` tests
//! sites with several nodes (`sites`). `--borrowers` tests `tierce run` (`borrowers`).

mod borrowers;
mod fault;
mod pairs;
mod redis_client;
mod round;
mod sites;
mod stats;
mod verdict;

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::{Parser, ValueEnum as _};
use serde_json::{Value, json};
use tierce_rig::sites::ClusterStack;
use tierce_rig::tierce::{ARBITRATOR, TwoSiteOptions, TwoSiteRig};
use tierce_rig::{
    FakeWallClock, FrozenMachine, Programs, Random, TermFencedStore, create_temp_dir,
    install_signal_cleanup, unshare_mounts,
};
use tierce_tests::skip::require_external_or_skip;

use fault::FaultKind;
use round::FaultRig;
use stats::RunStats;

pub(crate) const TICKET: &str = "web";
/// These faults disable the agent, so only a guard can stop the resource.
const FAULTS_THAT_NEED_GUARD: [FaultKind; 2] =
    [FaultKind::FreezeDaemonThreeT, FaultKind::KillDaemon];

/// Injects random faults into real processes, and checks that a service never runs twice.
#[derive(Debug, Parser)]
#[command(name = "tierce-nemesis", version, about)]
struct Cli {
    /// How long to start new rounds. Extended to up to twice this time until --fired is met.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// How often each kind of fault must be injected while the ticket is held; otherwise the exit
    /// code is 1. Kinds with too few injections are preferred.
    #[arg(long = "fired", value_name = "N", default_value_t = 1)]
    min_injections: usize,
    /// Seed of the faults. It reproduces the faults, but not the timing of the processes.
    #[arg(long)]
    seed: Option<u64>,
    /// Injects only these kinds of faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<FaultKind>,
    /// Programs of the previous release, for upgrades. The default is a copy of these programs.
    #[arg(long, value_name = "FOLDER")]
    previous: Option<PathBuf>,
    /// Also writes each round and the summary to this file, as JSON lines.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Injects every ordered pair of faults, and checks each outage against the predicted bound.
    #[arg(long, conflicts_with_all = ["sites", "canary"])]
    pairs: bool,
    /// Uses sites of three machines with BMCs, and injects faults into machines and whole sites.
    #[arg(long, conflicts_with_all = ["only", "previous", "no_guards", "canary"])]
    sites: bool,
    /// Also runs a real Redis at each site, and checks that no acknowledged write is lost.
    #[arg(long, requires = "sites")]
    database: bool,
    /// Runs Debian's Pacemaker on two nodes per site, and adds manual grants and revokes.
    #[arg(long, requires = "sites", conflicts_with = "database")]
    pacemaker: bool,
    /// Uses two nodes per site, and adds cuts between them. No round may switch both off.
    #[arg(long, requires = "sites", conflicts_with_all = ["database", "pacemaker"])]
    two_nodes: bool,
    /// Injects this many faults into programs under `tierce run`, and ignores --minutes.
    #[arg(long, value_name = "ROUNDS", conflicts_with_all = ["pairs", "canary", "only", "json"])]
    borrowers: Option<u32>,
    /// Uses `etcdctl lock` instead, for comparison. Its overlaps do not fail the run.
    #[arg(long, requires = "borrowers", conflicts_with = "sites")]
    etcd: bool,
    /// Disables the guards. The run is expected to fail with an overlap.
    #[arg(long)]
    no_guards: bool,
    /// Tests the harness: disables the guards and injects faults that need them. Exits with 0 at
    /// the first overlap with a refused write, or with 1 if there is none.
    #[arg(long)]
    canary: bool,
}

fn main() -> ExitCode {
    match run_selected_mode(&Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("error: {e:#}");
            ExitCode::from(2)
        }
    }
}

fn run_selected_mode(cli: &Cli) -> anyhow::Result<bool> {
    anyhow::ensure!(
        nix::unistd::geteuid().is_root(),
        "this needs root: it creates network namespaces, disks and simulated machines"
    );
    unshare_mounts()?;
    install_signal_cleanup()?;
    let seed = cli.seed.unwrap_or_else(Random::fresh_seed);
    println!("again with: --seed {seed}");
    if let Some(rounds) = cli.borrowers {
        return Ok(borrowers::run(rounds, seed, cli.sites, cli.etcd)? || cli.etcd);
    }
    if cli.sites {
        let manager = if cli.pacemaker { ClusterStack::Pacemaker } else { ClusterStack::Tierce };
        return sites::run(
            run_duration(cli),
            seed,
            cli.database,
            manager,
            cli.two_nodes,
            open_json_log(cli)?,
        );
    }
    let kinds = select_fault_kinds(cli)?;
    let dir = create_temp_dir("nemesis-")?;
    let rig = start_rig(cli, dir.path(), seed)?;
    if cli.pairs {
        return pairs::run(rig, &kinds, run_duration(cli), open_json_log(cli)?);
    }
    if cli.canary {
        run_harness_self_test(rig, &kinds, run_duration(cli))
    } else {
        run_random_rounds(cli, rig, &kinds, seed)
    }
}

/// Returns a closure that appends a line to the `--json` file, or does nothing without that option.
fn open_json_log(cli: &Cli) -> anyhow::Result<impl FnMut(Value) -> anyhow::Result<()> + use<>> {
    let json = cli.json.as_ref().map(File::create).transpose();
    let mut json = json.context("cannot create the --json file")?;
    Ok(move |line: Value| {
        let written = json.as_mut().map_or(Ok(()), |file| writeln!(file, "{line}"));
        written.context("cannot write the --json file")
    })
}

fn run_duration(cli: &Cli) -> Duration {
    Duration::from_secs_f64(cli.minutes * 60.0)
}

fn select_fault_kinds(cli: &Cli) -> anyhow::Result<Vec<FaultKind>> {
    let defaults = match (cli.canary, cli.pairs) {
        (true, _) => FAULTS_THAT_NEED_GUARD.to_vec(),
        (_, true) => pairs::DEFAULT_PAIR_FAULTS.to_vec(),
        _ => FaultKind::value_variants().to_vec(),
    };
    let mut kinds = if cli.only.is_empty() { defaults } else { cli.only.clone() };
    let remedy = "use a kernel and container that offer it";
    if kinds.iter().any(|k| k.freezes_machine())
        && !require_external_or_skip(FrozenMachine::is_supported(), "the cgroup freezer", remedy)
    {
        kinds.retain(|k| !k.freezes_machine());
    }
    anyhow::ensure!(!kinds.is_empty(), "no kind of fault is left");
    Ok(kinds)
}

/// Starts the cluster and grants the ticket to site 0.
fn start_rig(cli: &Cli, dir: &Path, seed: u64) -> anyhow::Result<FaultRig> {
    let shared_store = TermFencedStore::start(dir.join("shared.sock"))?;
    let clocks = [0, 1].map(|site| FakeWallClock::new(dir.join(format!("clock-{site}"))));
    let clocks = clocks.into_iter().collect::<Result<Vec<_>, _>>()?;
    let current = Programs::locate_with_required_binaries()?;
    let previous = match &cli.previous {
        Some(previous_dir) => Programs::from_dir(previous_dir.clone())?,
        None => current.copy_to(dir.join("previous"))?,
    };
    let mut builds = vec![current.copy_to(dir.join("these"))?];
    let upgrades = !cli.pairs && select_fault_kinds(cli)?.contains(&FaultKind::UpgradeInTakeover);
    builds.extend(upgrades.then_some(previous));
    let options = TwoSiteOptions {
        fenced_store_socket: Some(shared_store.socket_path().to_owned()),
        has_private_disks: true,
        min_move_interval: if cli.pairs { "1h" } else { "0s" },
        installable_builds: builds,
        has_guard: !cli.no_guards && !cli.canary,
        ..TwoSiteOptions::one_ticket(TICKET, seed)
    };
    let mut cluster = TwoSiteRig::start(options)?;
    for (site, clock) in clocks.iter().enumerate().take(ARBITRATOR) {
        cluster.set_daemon_environment(site, clock.faketime_env_vars());
        cluster.restart_daemon(site)?;
    }
    cluster.wait_until_formed()?;
    cluster.grant(TICKET, 0)?;
    Ok(FaultRig { cluster, shared_store, wall_clocks: clocks, random: Random::new(seed) })
}

/// Runs until the time is up or the cluster fails to recover. Returns `true` if all rounds passed
/// and all kinds were covered.
fn run_random_rounds(
    cli: &Cli,
    mut rig: FaultRig,
    kinds: &[FaultKind],
    seed: u64,
) -> anyhow::Result<bool> {
    let mut log_json = open_json_log(cli)?;
    let started_at = Instant::now();
    let mut stats = RunStats::new(kinds, cli.min_injections);
    // Coverage depends on chance, so an incomplete run continues for up to twice its duration.
    while started_at.elapsed() < run_duration(cli)
        || (started_at.elapsed() < run_duration(cli) * 2
            && !coverage_gaps(&rig, kinds, &stats).is_empty())
    {
        let round = stats.round_count();
        let result = rig.plan_round(stats.select_next_kind(), kinds).and_then(|plan| {
            println!("{round:>4} {:>5} s  {plan}", started_at.elapsed().as_secs());
            Ok((rig.run_round(&plan)?, plan))
        });
        let (verdict, plan) = match result {
            Ok(result) => result,
            Err(error) => {
                println!("FAILED: {error:#}\nfiles are kept in {}", preserve_files(&mut rig));
                log_json(json!({ "round": round, "error": error.to_string() }))?;
                stats.record_aborted_round();
                break;
            }
        };
        println!("                {verdict}");
        stats.record_round(&verdict);
        log_json(json!({ "round": round, "faults": plan.faults, "verdict": verdict }))?;
        if !verdict.passed() {
            println!("FAILED: files are kept in {}", preserve_files(&mut rig));
        }
    }
    let (writes, versions) = (rig.shared_store.writes(), rig.cluster.wire_version_counts());
    let full_disk_errors: usize = rig.cluster.full_disk_error_counts().iter().sum();
    let refused = writes.iter().filter(|w| !w.was_accepted).count();
    println!("\n{stats}");
    println!(
        "{:.0} s; {} writes to the shared store, {refused} refused; {full_disk_errors} times a \
         member lacked disk space; connections: {}",
        started_at.elapsed().as_secs_f64(),
        writes.len(),
        versions.iter().map(|(v, n)| format!("{n} {v}")).collect::<Vec<_>>().join(", "),
    );
    let missed = coverage_gaps(&rig, kinds, &stats);
    if !missed.is_empty() {
        let required = cli.min_injections;
        println!(
            "NOT COVERED: fewer than {required} times while the ticket was held: {}",
            missed.join(", ")
        );
    }
    let mut summary = stats.summary_json();
    summary["not_covered"] = json!(missed);
    summary["seed"] = json!(seed);
    summary["writes"] = json!(writes.len());
    summary["refused"] = json!(refused);
    summary["connections"] = json!(versions);
    summary["full_disk_errors"] = json!(full_disk_errors);
    log_json(summary)?;
    Ok(stats.failed_rounds() == 0 && missed.is_empty())
}

/// Describes the faults that have not taken effect often enough.
fn coverage_gaps(rig: &FaultRig, kinds: &[FaultKind], stats: &RunStats) -> Vec<String> {
    let mut missed = stats.undercovered_kinds();
    if kinds.contains(&FaultKind::FullDisk)
        && rig.cluster.full_disk_error_counts().iter().all(|count| *count == 0)
    {
        missed.push("a write to a full disk".to_owned());
    }
    missed
}

/// Returns `true` once a round without guards shows both an overlap and a refused write.
fn run_harness_self_test(
    mut rig: FaultRig,
    kinds: &[FaultKind],
    timeout: Duration,
) -> anyhow::Result<bool> {
    let started_at = Instant::now();
    let mut stats = RunStats::new(kinds, 1);
    while started_at.elapsed() < timeout {
        let plan = rig.plan_round(stats.select_next_kind(), kinds)?;
        let verdict = rig.run_round(&plan)?;
        println!("{:>4} {plan}\n                {verdict}", stats.round_count());
        stats.record_round(&verdict);
        if !verdict.findings.overlap.is_zero() && verdict.findings.refused_writes > 0 {
            let (rounds, after) = (stats.round_count(), started_at.elapsed().as_secs_f64());
            println!("the harness detected the overlap after {after:.1} s, in round {rounds}");
            return Ok(true);
        }
    }
    println!("without guards nothing was found in {timeout:?}: the harness is declared broken");
    Ok(false)
}

fn preserve_files(rig: &mut FaultRig) -> String {
    rig.cluster.keep_files().display().to_string()
}
