//! The two processes of the drill that run in the trial's PID namespace.
//!
//! The init process owns the scratch file system and reaps orphans. When it exits, the kernel kills
//! all others. Its child, the worker, takes the snapshot, enters the sandbox, and tests the
//! service.

use std::fmt::Display;
use std::fs;
use std::io::{Error, Result, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use nix::libc;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::stat::{Mode, umask};
use nix::sys::statvfs::statvfs;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getpid, setsid};
use serde::{Deserialize, Serialize};
use tierce_agent::runner::trial::{Trial, TrialDataStore, TrialError, register_trial_process};
use tierce_api::check::Check;
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::data::Unit;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

use super::super::limits::{SNAPSHOT_PROGRESS_INTERVAL, TRIAL_NICE_INCREMENT};
use super::super::probe::{ProbeError, ProbeTarget};
use super::super::writer::{RpoWriter, RpoWriterError};
use super::sandbox::{self, SCRATCH_MOUNT, SNAPSHOT_DIR, ScratchFs, TEMP_DIR, error_context};
use crate::evidence::clock::to_fractional_ms;
use crate::evidence::writes::WriteStats;

/// With this `argv[0]`, `tierce` acts as the init process of a trial.
pub(crate) const TRIAL_PROGRAM_NAME: &str = "tierce-trial";

/// The operator's shell commands that store one number and print all stored numbers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WriteReadCommands {
    pub(super) write: String,
    pub(super) read: String,
}

/// The parameters of a trial, passed as JSON on its standard input.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TrialSpec {
    pub(super) config_path: PathBuf,
    pub(super) ticket: String,
    pub(super) term: u64,
    pub(super) skipped_resources: Vec<String>,
    /// The backing file of the scratch file system is created here.
    pub(super) scratch_dir: PathBuf,
    pub(super) scratch_bytes: u64,
    pub(super) mounts: Vec<PathBuf>,
    pub(super) addresses: Vec<IpAddr>,
    /// Lines for /etc/hosts, because the trial reaches no name server.
    pub(super) hosts_entries: String,
    pub(super) probes: Vec<String>,
    pub(super) data_commands: Option<WriteReadCommands>,
    pub(super) probe_interval: Duration,
    /// All probes must succeed within this time after the last resource has started.
    pub(super) probe_timeout: Duration,
}

impl TrialSpec {
    pub(super) fn asks_client(&self) -> bool {
        !self.probes.is_empty() || self.data_commands.is_some()
    }
}

/// Sent from the trial to the drill, as one line of JSON on standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TrialEvent {
    /// From now on, the agent can end the trial.
    Registered,
    Progress(String),
    /// `recovery_ms` is the step's duration, and is set only if a real recovery includes the step.
    StepFinished {
        check: Check,
        recovery_ms: Option<f64>,
    },
    /// All steps have passed.
    Done,
}

/// Why the trial could not write test numbers to the service and read them back.
#[derive(Debug, thiserror::Error)]
enum WriteReadBackError {
    #[error(transparent)]
    Command(RpoWriterError),
    #[error("{}", .0.failure_reason().unwrap_or_default())]
    AuditFailed(WriteStats),
}

fn failed_step_check(name: &str, error: &impl Display) -> Check {
    Check::bad(name, error.to_string(), remedy!("repair it at this site, then repeat the drill"))
}

fn send_event_to_drill(event: &TrialEvent) -> Result<()> {
    writeln!(std::io::stdout(), "{}", serde_json::to_string(event)?)
}

/// The drill blocks these signals before it executes the init process. They then stay pending until
/// that process waits for them, so none is lost during its start-up.
pub(super) fn signals_awaited_by_init() -> SigSet {
    Signal::SIGTERM | Signal::SIGCHLD
}

/// The entry point of the trial's init process. Refuses to run unless it is PID 1.
pub(crate) fn main() -> ExitCode {
    if getpid().as_raw() != 1 {
        eprintln!("only `{}` starts this program", Tierce::DrillRun(&"rehearse"));
        return ExitCode::FAILURE;
    }
    if let Err(error) = run_init_process() {
        let _ = send_event_to_drill(&TrialEvent::StepFinished {
            check: failed_step_check("isolation", &error),
            recovery_ms: None,
        });
    }
    ExitCode::SUCCESS
}

/// Sends SIGKILL to PID -1, which means all processes but the caller and init. This reaches only
/// the trial's processes, because `main` has checked that the trial has its own PID namespace.
fn kill_other_processes() {
    let _ = kill(Pid::from_raw(-1), Signal::SIGKILL); // Fails if no other process exists.
}

fn run_init_process() -> Result<()> {
    setsid()?;
    umask(Mode::from_bits_truncate(0o022));
    let spec: TrialSpec = serde_json::from_reader(std::io::stdin())?;
    let config = Config::load(&spec.config_path).map_err(Error::other)?;
    let ticket =
        config.ticket(&spec.ticket).ok_or(Error::other("the ticket is no longer in agent.toml"))?;
    let trial =
        Trial::new(&config, ticket, spec.term, &spec.skipped_resources).map_err(Error::other)?;
    let _registered =
        register_trial_process(&config).map_err(error_context("another trial may be running"))?;
    // If the drill died before the parent-death signal was set, this write fails and so ends the
    // trial.
    send_event_to_drill(&TrialEvent::Registered)?;
    // When the memory runs out, the kernel kills the trial first.
    fs::write("/proc/self/oom_score_adj", "1000")?;
    let working_dir = std::env::current_dir().unwrap_or_default();
    let scratch = ScratchFs::create(&spec.scratch_dir, spec.scratch_bytes)?;
    std::env::set_current_dir("/")?;
    // SAFETY: this process has one thread.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        drop(scratch);
        return snapshot_and_test_in_sandbox(&spec, &trial, &working_dir);
    };
    'trial: while signals_awaited_by_init().wait()? == Signal::SIGCHLD {
        while let Some(exited) = waitpid(None, Some(WaitPidFlag::WNOHANG))?.pid() {
            if exited == child {
                break 'trial;
            }
        }
    }
    kill_other_processes();
    scratch.shut_down_without_flush();
    Ok(())
}

fn build_runtime() -> Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Takes the snapshot, enters the sandbox, and tests the service. The write and read commands run
/// in `working_dir`, the directory in which the operator started the drill.
fn snapshot_and_test_in_sandbox(spec: &TrialSpec, trial: &Trial, working_dir: &Path) -> Result<()> {
    signals_awaited_by_init().thread_unblock()?;
    // SAFETY: the call takes only numbers.
    unsafe { libc::nice(TRIAL_NICE_INCREMENT) };
    let copies = match &trial.data_store {
        Some(data) => build_runtime()?.block_on(run_and_report_step(
            "snapshot",
            false,
            snapshot_with_progress(data),
        )),
        None => Some(Vec::new()),
    };
    let Some(copies) = copies else { return Ok(()) };
    // Processes left over from the snapshot could still reach the host's network.
    kill_other_processes();
    sandbox::enter_sandbox(&spec.mounts, &copies, &spec.addresses)?;
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    fs::write("/etc/hosts", spec.hosts_entries.clone() + &hosts)
        .map_err(error_context("/etc/hosts"))?;
    let _ = std::env::set_current_dir(working_dir); // The sandbox may hide this directory.
    let reason = "it has its own network, processes and files";
    send_event_to_drill(&TrialEvent::StepFinished {
        check: Check::good("isolation", reason),
        recovery_ms: None,
    })?;
    build_runtime()?
        .block_on(start_and_verify_service(spec, trial))
        .map_or(Ok(()), |()| send_event_to_drill(&TrialEvent::Done))
}

/// Times `work` and reports its result to the drill. Returns `None` if the step or the report
/// failed.
async fn run_and_report_step<T, E: Display>(
    name: &str,
    counts_toward_recovery: bool,
    work: impl Future<Output = std::result::Result<T, E>>,
) -> Option<T> {
    let started_at = Instant::now();
    let result = work.await;
    let elapsed_ms = to_fractional_ms(started_at.elapsed());
    let check = match &result {
        Ok(_) => Check::good(name, format!("{elapsed_ms:.0} ms")),
        Err(error) => failed_step_check(name, error),
    };
    send_event_to_drill(&TrialEvent::StepFinished {
        check,
        recovery_ms: counts_toward_recovery.then_some(elapsed_ms),
    })
    .ok()?;
    result.ok()
}

async fn snapshot_with_progress(
    data: &TrialDataStore,
) -> std::result::Result<Vec<PathBuf>, TrialError> {
    let mut copying =
        std::pin::pin!(data.create_snapshot(Path::new(SNAPSHOT_DIR), Path::new(TEMP_DIR)));
    let _ = send_event_to_drill(&TrialEvent::Progress("copying the standby".to_owned()));
    loop {
        tokio::select! {
            copied = &mut copying => return copied,
            () = sleep(SNAPSHOT_PROGRESS_INTERVAL) => {}
        }
        if let Ok(disk) = statvfs(SCRATCH_MOUNT) {
            let used =
                Unit::Bytes.amount((disk.blocks() - disk.blocks_free()) * disk.fragment_size());
            let _ = send_event_to_drill(&TrialEvent::Progress(format!(
                "copying the standby: {used} so far"
            )));
        }
    }
}

async fn start_and_verify_service(spec: &TrialSpec, trial: &Trial) -> Option<()> {
    if let Some(data) = &trial.data_store {
        // The real standby runs already, so its start is no part of a recovery.
        let standby =
            run_and_report_step("start the copy as a standby", false, data.start_as_standby())
                .await?;
        run_and_report_step("promote the copy", true, data.promote(&standby)).await?;
    }
    for resource in &trial.resources {
        run_and_report_step(&format!("start {}", resource.id()), true, resource.start()).await?;
    }
    let deadline = Instant::now() + spec.probe_timeout;
    for probe in &spec.probes {
        run_and_report_step(
            &format!("probe {probe}"),
            true,
            wait_for_probe_success(probe, spec.probe_interval, deadline),
        )
        .await?;
    }
    if let Some(WriteReadCommands { write, read }) = &spec.data_commands {
        let round_trip = async {
            let (writes, errors) =
                RpoWriter::start(write, read, spec.probe_interval).read_back_and_audit().await;
            match errors.into_iter().next() {
                Some(error) => Err(WriteReadBackError::Command(error)),
                None if writes.failure_reason().is_some() => {
                    Err(WriteReadBackError::AuditFailed(writes))
                }
                None => Ok(()),
            }
        };
        run_and_report_step("write and read", false, round_trip).await?;
    }
    if let Some(data) = &trial.data_store {
        run_and_report_step("monitor the copy", false, data.check_is_primary()).await?;
    }
    for resource in &trial.resources {
        run_and_report_step(&format!("monitor {}", resource.id()), false, resource.monitor())
            .await?;
    }
    Some(())
}

async fn wait_for_probe_success(
    probe: &str,
    interval: Duration,
    deadline: Instant,
) -> std::result::Result<(), ProbeError> {
    let target: ProbeTarget = probe.parse()?;
    loop {
        match target.probe().await {
            Err(_) if Instant::now() < deadline => sleep(interval).await,
            result => return result,
        }
    }
}
