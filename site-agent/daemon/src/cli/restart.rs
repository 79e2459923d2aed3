//! The subcommands `restart`, `prepare-stop` and `check-start`.

use std::error::Error;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tierce_api::control::{CommandSuccess, ControlOp, ErrorView, RestartMode};
use tierce_config::{Config, SiteKind};
use tierce_link::pki::{KEY_FILE, MemberCredentials};
use tierce_remedy::{Tierce, remedy};
use tierce_rpc::{CallError, blocking};
use tierce_sys::program;
use tierce_ticket::member::check_restart_budget;

use crate::backend::cluster::node_process::listener_pid;
use crate::backend::select_backend;
use crate::cli::print_error_with_remedy;
use crate::control::response::{error_view, exit_code};
use crate::control::restart::{POLL_INTERVAL, PROGRAM_CHECK_TIMEOUT, run_to_success};
use crate::stores::{store_dir, unknown_data_format_finding};
use crate::unit_job::has_restart_job;

/// Covers the agent's checks, an election and a renewal with the longest profile.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Bounds each query that precedes a stop.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when the new agent could restart in turn, so that a script may go on to the next one.
pub(crate) fn restart(config: &Config, is_dry_run: bool) -> ExitCode {
    let result = if is_dry_run {
        request_restart(config, RestartMode::DryRun).map(|done| println!("{}", done.text))
    } else {
        request_restart(config, RestartMode::Exec).and_then(|_| wait_for_new_agent(config))
    };
    let Err(view) = result else { return ExitCode::SUCCESS };
    let _ =
        print_error_with_remedy(&view.error, &view.effect, view.inspect, view.safer_alternative);
    ExitCode::from(view.exit_code)
}

fn request_restart(config: &Config, mode: RestartMode) -> Result<CommandSuccess, ErrorView> {
    let response =
        blocking::call(&config.control_socket(), ControlOp::Restart { mode }, REQUEST_TIMEOUT);
    response.map_err(|error| {
        let (reason, effect) = match error {
            CallError::Refused(view) => return view,
            CallError::NotSent(e) => (e.to_string(), "nothing was restarted"),
            CallError::NoReply(e) => (e.to_string(), "the agent may have restarted"),
            CallError::UnexpectedReply => {
                ("invalid reply".to_owned(), "the agent may have restarted")
            }
        };
        let next = remedy!("start the service tierce-agent, if it does not run");
        error_view(
            exit_code::UNAVAILABLE,
            format!("the agent does not answer: {reason}"),
            effect,
            Tierce::Status,
            next,
        )
    })
}

/// The old agent refuses all further restarts, so only the new one can pass a dry run.
fn wait_for_new_agent(config: &Config) -> Result<(), ErrorView> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        sleep(RECOVERY_POLL_INTERVAL);
        match request_restart(config, RestartMode::DryRun) {
            Ok(_) => break,
            // The restart has put lease times into force that allow no further one.
            Err(view)
                if view.exit_code == exit_code::UNSAFE
                    && check_restart_budget(&config.timing()).is_err() =>
            {
                break;
            }
            Err(_) if Instant::now() < deadline => {}
            Err(view) => {
                let effect =
                    "the agent has restarted, and its services may have stopped".to_owned();
                return Err(ErrorView { exit_code: exit_code::OUTCOME_UNKNOWN, effect, ..view });
            }
        }
    }
    println!("the agent has restarted");
    if let SiteKind::Nodes(socket) = config.site_kind()
        && listener_pid(&socket)
            .is_some_and(|pid| program::differs_from_installed(pid.as_raw().cast_unsigned()))
    {
        println!("the node process still runs the previous program; see: {}", Tierce::Status);
    }
    Ok(())
}

/// Runs before the service manager sends SIGTERM. If systemd is restarting `unit`, this ends the
/// agent without a hand-over. In every other case, the signal then causes an ordinary stop.
pub(crate) fn prepare_stop(config: &Config, unit: Option<&str>) {
    if unit.is_some_and(|unit| has_restart_job(unit, QUERY_TIMEOUT))
        && let Some(agent) = listener_pid(&config.control_socket())
    {
        match request_restart(config, RestartMode::Exit) {
            Ok(_) => {
                let deadline = Instant::now() + QUERY_TIMEOUT;
                while nix::sys::signal::kill(agent, None).is_ok() && Instant::now() < deadline {
                    sleep(POLL_INTERVAL);
                }
                return;
            }
            Err(view) => eprintln!("warning: this restart hands the services over: {}", view.error),
        }
    }
    warn_about_unmanaged_resources(config);
}

fn warn_about_unmanaged_resources(config: &Config) {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return;
    };
    let warn = async {
        let backend = select_backend(config);
        for name in config.tickets.iter().map(|ticket| &ticket.name) {
            if backend.has_running_unmanaged_resource(name).await {
                eprintln!(
                    "warning: {name} has resources in maintenance or unmanaged. Those on this node \
                     stop when its lease ends,\nand stay down until the cluster manages them \
                     again. If only this node is in maintenance, they move.\nIf they depend on a \
                     managed resource, this stop waits for the end of the maintenance.\n\
                     `tierce-agent restart` would have kept them running."
                );
            }
        }
    };
    let _ = runtime.block_on(async { tokio::time::timeout(QUERY_TIMEOUT, warn).await });
}

/// Checks what this release needs for a start. Changes nothing, and takes no lock.
pub(crate) fn check_start(config_path: &Path) -> Result<(), Box<dyn Error>> {
    // This loads the program into the page cache, so that the new agent need not wait for the disk.
    let _ = tierce_sys::priority::lock_program_in_memory();
    let config = Config::load(config_path)?;
    if let Some(finding) = unknown_data_format_finding(&config) {
        return Err(finding.text.into());
    }
    crate::keys::check_credentials(&config, &MemberCredentials::load(&config.pki_dir())?)?;
    tierce_store::secret::check_permissions(&config.pki_dir().join(KEY_FILE))?;
    tierce_store::check_free_space(&store_dir(&config))?;
    if config.guard.is_enabled() && config.guard.program.is_none() {
        let mut guard = Command::new(program::installed_path().with_file_name("tierce-guard"));
        run_to_success(guard.arg("--version"), PROGRAM_CHECK_TIMEOUT)
            .map_err(|e| format!("tierce-guard: {e}"))?;
    }
    Ok(())
}
