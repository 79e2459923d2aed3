//! The command line of `tierce-agent`.

use std::fmt::Display;
use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use tierce_config::{Config, ConfigError};
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::backend::cluster::node_process::{NodeProcess, stop_orphan};
use crate::stores::find_unknown_format;
use crate::{agent, early, runner};

/// Exit codes, as everywhere in Tierce.
const ERROR: u8 = 1;
/// Another start cannot succeed, so tierce-agent.service does not restart after this code.
const CONFIG: u8 = 78;

/// The daemon of a site. It votes, holds tickets, and runs their resources.
#[derive(Debug, Parser)]
#[command(name = "tierce-agent", version, about)]
pub struct Cli {
    /// What it is told.
    #[command(flatten)]
    pub args: AgentArgs,
}

/// What the agent is told.
#[derive(Args, Clone, Debug)]
pub struct AgentArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: AgentCommand,
}

/// What the agent can do.
#[derive(Subcommand, Clone, Debug)]
pub enum AgentCommand {
    /// Runs the agent of this site.
    Run {
        /// The configuration file.
        #[arg(long, default_value = "/etc/tierce/agent.toml")]
        config: PathBuf,
        /// Log plain text even if standard error is not a terminal. The agent always stays in the
        /// foreground, with or without this option.
        #[arg(long)]
        foreground: bool,
    },
    /// Stops all resources of a ticket without the agent's help. The guard runs this command.
    StopTicket {
        /// The configuration file.
        #[arg(long, default_value = "/etc/tierce/agent.toml")]
        config: PathBuf,
        /// The ticket.
        #[arg(long)]
        ticket: String,
        /// Stops only what this node's process has started. FILE has the node's settings.
        #[arg(long, value_name = "FILE", conflicts_with = "config")]
        node: Option<PathBuf>,
        /// How long an action of the node that is under way may go on.
        #[arg(long, value_name = "MS", default_value_t = 0, requires = "node")]
        patience_ms: u64,
    },
    /// Stops the node process after its agent has died. A running agent does that when it stops.
    StopNode {
        /// The configuration file.
        #[arg(long, default_value = "/etc/tierce/agent.toml")]
        config: PathBuf,
    },
    /// Gives all managed systemd units back, stopped and disabled. Stop the agent first.
    ReleaseUnits,
    /// Forbids the start of each unit whose lease is over. systemd runs this command.
    #[command(hide = true)]
    CheckLeases,
    /// Waits until this machine may mount its root file system. The initramfs runs this command.
    #[command(hide = true)]
    Early {
        /// Fail after this many seconds. With 0, wait without a limit.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        timeout: u64,
    },
    /// Runs the keeper, which starts the guard and the early agent.
    #[command(hide = true)]
    EarlyKeeper,
    /// Closes the gate of each service address that has no lease. It runs at boot, before the
    /// network is up.
    Shut {
        /// The configuration file.
        #[arg(long, default_value = "/etc/tierce/agent.toml")]
        config: PathBuf,
    },
}

/// Does what the arguments say, until it is done.
pub fn run(args: AgentArgs) -> ExitCode {
    match args.command {
        AgentCommand::Run { config, foreground } => run_agent(&config, foreground),
        AgentCommand::StopTicket { node: Some(file), ticket, patience_ms, .. } => {
            stop_ticket(&ticket, async {
                let patience = Duration::from_millis(patience_ms);
                let file = tierce_cluster::settings::File::read(&file)?;
                tierce_cluster::stop_ticket(&file, &ticket, patience).await
            })
        }
        AgentCommand::StopTicket { config: path, ticket, .. } => match Config::load(&path) {
            Ok(config) => stop_ticket(&ticket, runner::stop_ticket(&config, &ticket)),
            Err(e) => bad_config(&path, &e),
        },
        AgentCommand::StopNode { config } => stop_node(&config),
        AgentCommand::ReleaseUnits => units_exit(tierce_executor::release_units()),
        AgentCommand::CheckLeases => units_exit(tierce_executor::revoke_expired_permits()),
        AgentCommand::Early { timeout } => {
            early_exit(early::wait((timeout > 0).then(|| Duration::from_secs(timeout))))
        }
        AgentCommand::EarlyKeeper => early_exit(early::keep()),
        AgentCommand::Shut { config } => shut(&config),
    }
}

fn units_exit(result: Result<(), tierce_executor::UnitError>) -> ExitCode {
    let Err(e) = result else { return ExitCode::SUCCESS };
    fail(&e.to_string(), "the managed units cannot start", remedy!("systemctl --failed"))
}

fn early_exit(result: Result<(), impl Display>) -> ExitCode {
    let Err(e) = result else { return ExitCode::SUCCESS };
    let inspect = remedy!("{}; cat /run/tierce/early/log", Tierce::Status);
    let next = remedy!("never mount it by hand; `exit` waits again");
    refuse(&e.to_string(), "root is not mounted", inspect, next)
}

fn run_agent(path: &Path, foreground: bool) -> ExitCode {
    crate::heap::configure();
    if unit_has_private_mounts() {
        return refuse(
            "the agent's unit has its own mount namespace, which would hide the resources' mounts",
            "the agent was not started",
            remedy!("systemctl cat tierce-agent"),
            remedy!(
                "remove settings such as PrivateTmp, ProtectSystem and ProtectKernelLogs from the \
                 unit"
            ),
        );
    }
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let config = match Config::load(&path) {
        Ok(config) => config,
        // A read error may pass, and systemd does not restart the agent after `CONFIG`.
        Err(e @ ConfigError::Read { .. }) => {
            let inspect = Tierce::ConfigCheckConfig(&path.display());
            return fail(&e.to_string(), "the agent was not started", inspect);
        }
        Err(e) => return bad_config(&path, &e),
    };
    // An agent that cannot run must neither replace the early agent nor start a node.
    if let Some(finding) = find_unknown_format(&config) {
        let effect = "the agent was not started; nothing was changed";
        refuse(&finding.text, effect, Tierce::Doctor, finding.next);
        return ExitCode::from(CONFIG);
    }
    let _successor = match early::take_over(&config, || agent::lock(&config.data).is_ok()) {
        Ok(lock) => lock,
        Err(e) => {
            return fail(
                &e.to_string(),
                "the agent was not started",
                remedy!("docs/early-start.md"),
            );
        }
    };
    // First of all: two agents of one site must never run.
    let _lock = match agent::lock(&config.data) {
        Ok(lock) => lock,
        Err(e) => return fail(&e.to_string(), "the agent was not started", Tierce::Status),
    };
    let options = tierce_trace::Options {
        json: foreground.then_some(false),
        recorder: config
            .recorder
            .clone()
            .map_or(tierce_trace::RecorderAt::DefaultDir, tierce_trace::RecorderAt::Dir),
        dump_dir: Some(config.data.join("dumps")),
        owner: config.tenant.clone(),
        ..tierce_trace::Options::daemon(format!("agent@{}", config.site))
    };
    let _trace = match start_trace(options) {
        Ok(guard) => guard,
        Err(e) => {
            return fail(&e.to_string(), "the agent was not started", remedy!("the message above"));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(e) => {
            return fail(
                &format!("no runtime: {e}"),
                "the agent was not started",
                remedy!("ulimit -n"),
            );
        }
    };
    let backend = crate::backend::select(&config);
    let node = match NodeProcess::supervise(&config, &path) {
        Ok(node) => node,
        Err(e) => {
            return fail(
                &format!("no thread: {e}"),
                "the agent was not started",
                remedy!("ulimit -u"),
            );
        }
    };
    let after = match runtime.block_on(agent::run(backend, config, path, stop_command())) {
        Ok(after) => after,
        Err(e) => {
            let (effect, inspect, safer) = e.advice();
            agent::After::Exit(refuse(&e.to_string(), &effect, inspect, safer))
        }
    };
    // Blocking work that still waits for a disk does not keep the process.
    runtime.shutdown_timeout(Duration::from_secs(1));
    // After a failure the node keeps its resources, and the next agent adopts it.
    if let Some(node) = node.filter(|_| after == agent::After::Exit(ExitCode::SUCCESS)) {
        node.stop();
    }
    match after {
        agent::After::Exit(code) => code,
        agent::After::Again => begin_anew(),
    }
}

/// Whether systemd has started this process outside the mount namespace of PID 1. The demo and the
/// early agent have their own namespaces on purpose, and are not the main process of a unit.
fn unit_has_private_mounts() -> bool {
    let namespace = |pid| std::fs::read_link(format!("/proc/{pid}/ns/mnt"));
    std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid.parse() == Ok(std::process::id()))
        // An agent that may not inspect PID 1 has no right to mount either.
        && matches!((namespace("self"), namespace("1")), (Ok(own), Ok(init)) if own != init)
}

/// The same program takes this process over: nothing of what it was is left.
fn begin_anew() -> ExitCode {
    let program = std::env::current_exe().unwrap_or_default();
    // Replaced by an upgrade meanwhile, the new one has the name.
    let program = program.to_string_lossy().trim_end_matches(" (deleted)").to_owned();
    tierce_trace::flush_log();
    let error = Command::new(&program).args(std::env::args_os().skip(1)).exec();
    let effect = "this node's agent has ended, and another node acts for the site";
    refuse(
        &format!("{program}: {error}"),
        effect,
        remedy!("the program's file"),
        remedy!("start the agent again"),
    )
}

/// Log and recorder; a recorder that cannot be had is a warning: the service comes first.
fn start_trace(options: tierce_trace::Options) -> tierce_trace::Result<tierce_trace::Guard> {
    tierce_trace::init(options.clone()).or_else(|why| {
        let off = tierce_trace::Options { recorder: tierce_trace::RecorderAt::Off, ..options };
        let guard = tierce_trace::init(off)?;
        tracing::warn!("there is no flight recorder: {why}");
        Ok(guard)
    })
}

fn stop_ticket(ticket: &str, stop: impl Future<Output = Result<(), impl Display>>) -> ExitCode {
    let begun = Instant::now();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            return fail(&format!("no runtime: {e}"), "nothing was stopped", remedy!("ulimit -n"));
        }
    };
    match runtime.block_on(stop) {
        Ok(()) => {
            // The guard waits for the exit, which a write to a log on a frozen disk would block.
            if std::io::stderr().is_terminal() {
                eprintln!("{ticket} is stopped, it took {} ms", begun.elapsed().as_millis());
            }
            ExitCode::SUCCESS
        }
        Err(e) => fail(&e.to_string(), "something of it may still run", Tierce::Status),
    }
}

fn stop_node(path: &Path) -> ExitCode {
    let config = match Config::load(path) {
        Ok(config) => config,
        Err(e) => return bad_config(path, &e),
    };
    // A running agent would start the node again.
    let _lock = match agent::lock(&config.data) {
        Ok(lock) => lock,
        Err(e) => {
            let next = remedy!("stop the service tierce-agent");
            return refuse(&e.to_string(), "nothing was stopped", Tierce::Status, next);
        }
    };
    match stop_orphan(&config) {
        Ok(ran) => {
            eprintln!("{}", if ran { "the node has stopped" } else { "no node process runs" });
            ExitCode::SUCCESS
        }
        Err(e) => fail(&format!("the node got no signal: {e}"), "it still runs", Tierce::Nodes),
    }
}

fn shut(path: &Path) -> ExitCode {
    let config = match Config::load(path) {
        Ok(config) => config,
        Err(e) => return bad_config(path, &e),
    };
    match runner::shut(&config) {
        Ok(addresses) => {
            for address in addresses {
                eprintln!("{address} lets nobody through while its ticket is not held here");
            }
            ExitCode::SUCCESS
        }
        Err(e) => fail(
            &e.to_string(),
            "service addresses may answer until the agent runs",
            remedy!("nft list tables"),
        ),
    }
}

/// How this program is called to stop a ticket: itself, with the words before `run`.
fn stop_command() -> Option<Vec<String>> {
    let program = std::env::current_exe().ok()?.to_str()?.to_owned();
    let before = std::env::args().skip(1).take_while(|a| a != "run");
    let mut words = vec![program];
    words.extend(before);
    words.push("stop-ticket".to_owned());
    Some(words)
}

fn bad_config(path: &Path, e: &ConfigError) -> ExitCode {
    eprintln!("error: {e}");
    eprintln!("effect: nothing was started");
    eprintln!("inspect: {}", Tierce::ConfigCheckConfig(&path.display()));
    eprintln!("safer: correct the file first");
    ExitCode::from(CONFIG)
}

fn fail(error: &str, effect: &str, inspect: impl Into<Remedy>) -> ExitCode {
    refuse(error, effect, inspect, remedy!("remove the cause, then try again"))
}

fn refuse(
    error: &str,
    effect: &str,
    inspect: impl Into<Remedy>,
    safer: impl Into<Remedy>,
) -> ExitCode {
    tierce_trace::flush_log();
    eprintln!("error: {error}");
    eprintln!("effect: {effect}");
    eprintln!("inspect: {}", inspect.into());
    eprintln!("safer: {}", safer.into());
    ExitCode::from(ERROR)
}
