//! The two processes of the drill that run in the trial's PID namespace.
//!
//! The first one owns the scratch file system, and reaps orphans. When it ends, the kernel kills
//! all others. Its child takes the snapshot, enters the sandbox, and tries the service.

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
use tierce_agent::runner::trial::{Trial, TrialData, TrialError, register};
use tierce_api::check::Check;
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::data::Unit;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

use super::super::limits::{TRIAL_NICE, TRIAL_PROGRESS};
use super::super::probe::{ProbeError, Target};
use super::super::writer::{Writer, WriterError};
use super::sandbox::{self, SCRATCH, SNAPSHOT, Scratch, TEMPORARY, at};
use crate::evidence::clock::ms;
use crate::evidence::writes::Writes;

/// The name under which `tierce` is the first process of a trial.
pub(crate) const PROGRAM: &str = "tierce-trial";

/// What the drill tells the trial, on its standard input.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) config: PathBuf,
    pub(super) ticket: String,
    pub(super) term: u64,
    pub(super) skip: Vec<String>,
    /// The folder whose disk holds the scratch file system, and the size of that.
    pub(super) scratch: (PathBuf, u64),
    pub(super) mounts: Vec<PathBuf>,
    pub(super) addresses: Vec<IpAddr>,
    /// Lines for /etc/hosts, because the trial reaches no name server.
    pub(super) hosts: String,
    pub(super) probes: Vec<String>,
    pub(super) write_and_read: Option<(String, String)>,
    pub(super) every: Duration,
    /// How long the probes may go unanswered.
    pub(super) patience: Duration,
}

/// What the trial tells the drill, as lines on its standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum News {
    /// From now on, the agent can end the trial.
    Registered,
    Progress(String),
    /// A step has ended. If a real recovery has this step, it comes with its milliseconds.
    Step(Check, Option<f64>),
    /// All steps have passed.
    Done,
}

/// The service in the trial has not stored the writes.
#[derive(Debug, thiserror::Error)]
enum RoundTripError {
    #[error(transparent)]
    Command(WriterError),
    #[error("{}", .0.wrong().unwrap_or_default())]
    Audit(Writes),
}

fn failed_step(name: &str, error: &impl Display) -> Check {
    Check::bad(name, error.to_string(), remedy!("repair it at this site, then repeat the drill"))
}

fn tell(news: &News) -> Result<()> {
    writeln!(std::io::stdout(), "{}", serde_json::to_string(news)?)
}

/// The signals that the first process waits for. They are blocked from its start on.
pub(super) fn signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGCHLD
}

/// The main function of [`PROGRAM`].
pub(crate) fn main() -> ExitCode {
    if getpid().as_raw() != 1 {
        eprintln!("only `{}` starts this program", Tierce::DrillRun(&"rehearse"));
        return ExitCode::FAILURE;
    }
    if let Err(why) = first() {
        let _ = tell(&News::Step(failed_step("isolation", &why), None));
    }
    ExitCode::SUCCESS
}

/// Kills all other processes of the trial. `main` has checked that it has its own PID namespace.
fn kill_others() {
    let _ = kill(Pid::from_raw(-1), Signal::SIGKILL); // there may be none
}

fn first() -> Result<()> {
    setsid()?;
    umask(Mode::from_bits_truncate(0o022));
    let order: Order = serde_json::from_reader(std::io::stdin())?;
    let config = Config::load(&order.config).map_err(Error::other)?;
    let ticket = config.ticket(&order.ticket).ok_or(Error::other("the file has changed"))?;
    let trial = Trial::new(&config, ticket, order.term, &order.skip).map_err(Error::other)?;
    let _registered = register(&config).map_err(at("another trial may be running"))?;
    // This also fails if the drill has died before the kernel could tie this process to it.
    tell(&News::Registered)?;
    // When the memory runs out, the kernel kills the trial first.
    fs::write("/proc/self/oom_score_adj", "1000")?;
    let folder = std::env::current_dir().unwrap_or_default();
    let scratch = Scratch::make(&order.scratch.0, order.scratch.1)?;
    std::env::set_current_dir("/")?;
    // SAFETY: this process has one thread.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        drop(scratch);
        return work(&order, &trial, &folder);
    };
    'trial: while signals().wait()? == Signal::SIGCHLD {
        while let Some(ended) = waitpid(None, Some(WaitPidFlag::WNOHANG))?.pid() {
            if ended == child {
                break 'trial;
            }
        }
    }
    kill_others();
    scratch.abandon();
    Ok(())
}

fn runtime() -> Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// `folder` is the operator's working directory, for the commands that write and read.
fn work(order: &Order, trial: &Trial, folder: &Path) -> Result<()> {
    signals().thread_unblock()?;
    // SAFETY: the call takes only numbers.
    unsafe { libc::nice(TRIAL_NICE) };
    let copies = match &trial.data {
        Some(data) => runtime()?.block_on(step("snapshot", false, snapshot(data))),
        None => Some(Vec::new()),
    };
    let Some(copies) = copies else { return Ok(()) };
    // What the snapshot has left running could still reach the machine's network.
    kill_others();
    sandbox::enter(&order.mounts, &copies, &order.addresses)?;
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    fs::write("/etc/hosts", order.hosts.clone() + &hosts).map_err(at("/etc/hosts"))?;
    let _ = std::env::set_current_dir(folder); // the trial may not see it
    let reason = "it has its own network, processes and files";
    tell(&News::Step(Check::good("isolation", reason), None))?;
    runtime()?.block_on(try_out(order, trial)).map_or(Ok(()), |()| tell(&News::Done))
}

/// Runs a step and tells its result. `None`: it has failed. `counts`: a real recovery has it, too.
async fn step<T, E: Display>(
    name: &str,
    counts: bool,
    work: impl Future<Output = std::result::Result<T, E>>,
) -> Option<T> {
    let begun = Instant::now();
    let done = work.await;
    let took = ms(begun.elapsed());
    let check = match &done {
        Ok(_) => Check::good(name, format!("{took:.0} ms")),
        Err(error) => failed_step(name, error),
    };
    tell(&News::Step(check, counts.then_some(took))).ok()?;
    done.ok()
}

async fn snapshot(data: &TrialData) -> std::result::Result<Vec<PathBuf>, TrialError> {
    let mut copying = std::pin::pin!(data.snapshot(Path::new(SNAPSHOT), Path::new(TEMPORARY)));
    let _ = tell(&News::Progress("copying the standby".to_owned()));
    loop {
        tokio::select! {
            copied = &mut copying => return copied,
            () = sleep(TRIAL_PROGRESS) => {}
        }
        if let Ok(disk) = statvfs(SCRATCH) {
            let used = Unit::Bytes.of((disk.blocks() - disk.blocks_free()) * disk.fragment_size());
            let _ = tell(&News::Progress(format!("copying the standby: {used} so far")));
        }
    }
}

async fn try_out(order: &Order, trial: &Trial) -> Option<()> {
    if let Some(data) = &trial.data {
        // The real standby runs already, so its start is no part of a recovery.
        let standby = step("start the copy as a standby", false, data.start()).await?;
        step("promote the copy", true, data.promote(&standby)).await?;
    }
    for resource in &trial.resources {
        step(&format!("start {}", resource.id()), true, resource.start()).await?;
    }
    let until = Instant::now() + order.patience;
    for probe in &order.probes {
        step(&format!("probe {probe}"), true, answers(probe, order.every, until)).await?;
    }
    if let Some((write, read)) = &order.write_and_read {
        let round_trip = async {
            let (writes, wrong) = Writer::start(write, read, order.every).count().await;
            match wrong.into_iter().next() {
                Some(error) => Err(RoundTripError::Command(error)),
                None if writes.wrong().is_some() => Err(RoundTripError::Audit(writes)),
                None => Ok(()),
            }
        };
        step("write and read", false, round_trip).await?;
    }
    if let Some(data) = &trial.data {
        step("monitor the copy", false, data.monitor()).await?;
    }
    for resource in &trial.resources {
        step(&format!("monitor {}", resource.id()), false, resource.monitor()).await?;
    }
    Some(())
}

async fn answers(
    probe: &str,
    every: Duration,
    until: Instant,
) -> std::result::Result<(), ProbeError> {
    let target: Target = probe.parse()?;
    loop {
        match target.ask().await {
            Err(_) if Instant::now() < until => sleep(every).await,
            answer => return answer,
        }
    }
}
