//! The command line of `tierce-site-node`, the node process of a multi-node site.
//!
//! - `run FILE` runs the node until SIGTERM, which stops everything here and leaves the site
//!   cleanly. SIGHUP rereads the file, for new nodes and keys.
//! - `ask FILE cib|state|membership` queries the node.
//! - `ask FILE patch PATCHSET` changes the configuration.
//! - `ask FILE ticket NAME hold TERM MS` holds a ticket for a time, and `release` gives it back
//!   when nothing runs under it any more.
//! - `ask FILE forget-journal` discards the journal of the site's agent. Use it when the ledger's
//!   other members have found that journal to be an older copy.
//!
//! When it is called through a link named after a Pacemaker command, such as `crm_attribute`, the
//! program acts as that command for resource agents. Called as `tierce-ctdb-lock`, it takes CTDB's
//! cluster lock.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use sd_notify::NotifyState;
use serde::Serialize;
use tierce_rpc::Call;
use tierce_store::secret;
use tierce_sys::clock::boottime;
use tierce_sys::priority::{Priority, elevate_current_thread};
use tierce_trace::RecorderLocation;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::commands::{PacemakerCommand, run_as_main};
use crate::control::{
    HeldLease, NodeError, bind_control_socket, call_node, reload_settings, serve_connection,
};
use crate::handle::{NodeCommand, NodeHandle};
use crate::metrics;
use crate::request::{
    ForgetJournal, GetCib, GetMembership, GetState, HoldTickets, PatchCib, ReleaseTicket,
    ReloadSettings,
};
use crate::settings::NodeSettings;

/// `EX_USAGE` of sysexits.h.
const EXIT_USAGE: u8 = 64;

const HELP: &str = "\
tierce-site-node: the node process of a site with many nodes

tierce-agent starts and watches this program. Operators use `tierce nodes` and `tierce cluster`.

usage: tierce-site-node run FILE           runs until SIGTERM, then hands its resources over
       tierce-site-node ask FILE QUESTION  asks the running node

  FILE has the node's settings. The agent writes them to /var/lib/tierce/node.toml. Questions:

  state, membership, cib    the node's state; the members of the ring; the CIB with its status
  patch PATCHSET            changes the configuration
  ticket NAME hold TERM MS  holds a ticket for a time, for tests: no other site is asked
  ticket NAME release       gives it back when nothing runs under it any more
  forget-journal            discards the journal of the site's agent, after the other members
                            have found that it is an older copy
";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Parses and executes this process's command line.
pub fn run_command_line(recorder_location: RecorderLocation) -> ExitCode {
    let mut args = std::env::args();
    let program = args.next().unwrap_or_default();
    if let Some(command) = PacemakerCommand::from_program_name(&program) {
        return run_as_main(command, args);
    }
    let args: Vec<String> = args.collect();
    if Path::new(&program).ends_with(tierce_lock::wire::CTDB_HELPER_NAME) {
        return crate::ctdb_lock::run_ctdb_lock_helper(&args);
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args[..] {
        ["run", file] => run_node(Path::new(file), recorder_location),
        ["ask", file, "cib"] => {
            call_node_from_settings_file(file, GetCib).map(|xml| println!("{xml}"))
        }
        ["ask", file, "state"] => print_response_as_json(file, GetState),
        ["ask", file, "membership"] => print_response_as_json(file, GetMembership),
        ["ask", file, "patch", patch] => std::fs::read_to_string(patch)
            .map_err(BoxError::from)
            .and_then(|text| call_node_and_print_done(file, PatchCib(text))),
        ["ask", file, "forget-journal"] => call_node_and_print_done(file, ForgetJournal),
        ["ask", file, "ticket", name, "release"] => {
            call_node_and_print_done(file, ReleaseTicket { ticket: name.to_owned(), term: None })
        }
        ["ask", file, "ticket", name, "hold", term, ms] => {
            hold_ticket_for_duration(file, name, term, ms)
        }
        ["--help" | "-h"] => {
            print!("{HELP}");
            Ok(())
        }
        ["--version"] => {
            println!("tierce-site-node {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
        _ => {
            eprintln!(
                "error: invalid arguments; nothing was done\ninspect: tierce-site-node --help"
            );
            return ExitCode::from(EXIT_USAGE);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run_node(path: &Path, recorder_location: RecorderLocation) -> Result<(), BoxError> {
    let settings = NodeSettings::read(path)?;
    let _instance_lock = acquire_instance_lock(&settings.control_socket.with_extension("lock"))?;
    let _log = tierce_trace::init(tierce_trace::TraceOptions {
        owner: settings.control_socket.display().to_string(),
        recorder_location,
        ..tierce_trace::TraceOptions::for_daemon(format!("site@{}", settings.node))
    })?;
    tierce_link::resolver::Resolver::global()
        .use_cache_file(settings.state_dir.join("addresses.json"));
    if let Err(error) = tierce_sys::priority::lock_program_in_memory() {
        tracing::info!("cannot lock the program in memory, so paging can delay it: {error}");
    }
    let _priority = elevate_current_thread(Priority::MainLoop);
    let runtime = tierce_sys::priority::build_main_runtime()?;
    runtime.block_on(async {
        let server = bind_control_socket(&settings.control_socket)?;
        let metrics_listener = match settings.metrics_address {
            Some(address) => Some(TcpListener::bind(address).await.map_err(|e| {
                format!(
                    "metrics at {address}: \
                     {e}"
                )
            })?),
            None => None,
        };
        let handle = NodeHandle::start(&settings).await?;
        if let Some(listener) = metrics_listener {
            tokio::spawn(metrics::serve_metrics_and_health(
                listener,
                handle.clone(),
                settings.clone(),
            ));
        }
        let (mut terminate, mut hangup) =
            (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
        // The shutdown runs alongside the accept loop, because the control socket is needed until
        // the node has left: the agent renews leases through it, and stopping resource agents call
        // it.
        let mut shutdown = std::pin::pin!(async {
            terminate.recv().await;
            notify_systemd(NotifyState::Stopping);
            let _ = handle.request(NodeCommand::Leave).await;
        });
        notify_systemd(NotifyState::Ready);
        loop {
            tokio::select! {
                connection = server.accept() => {
                    drop(tokio::spawn(serve_connection(handle.clone(), connection)));
                }
                _ = hangup.recv() => {
                    match reload_settings(&handle, ReloadSettings(path.to_owned())).await {
                        Ok(()) => tracing::info!("node configuration reloaded"),
                        Err(error) => {
                            tracing::error!(%error, "cannot reload the node configuration");
                        }
                    }
                }
                () = &mut shutdown => return Ok(()),
            }
        }
    })
}

/// Takes a file lock that allows only one process per node, because a second one would replace the
/// control socket of the first.
fn acquire_instance_lock(path: &Path) -> Result<Flock<std::fs::File>, BoxError> {
    // Retry for half a second, because a node process that has just been killed still holds the
    // lock for a few milliseconds.
    for _ in 0..50 {
        let file = secret::open_lock_file(path).map_err(|e| format!("{}: {e}", path.display()))?;
        if let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            return Ok(lock);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(format!("this node is already running: another process holds {}", path.display()).into())
}

/// Does nothing outside a systemd service.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

fn hold_ticket_for_duration(
    file: &str,
    ticket: &str,
    term: &str,
    ms: &str,
) -> Result<(), BoxError> {
    let (ticket, term) = (ticket.to_owned(), term.parse()?);
    let until = boottime() + Duration::from_millis(ms.parse()?);
    let stop_window = Duration::from_secs(2);
    call_node_and_print_done(
        file,
        HoldTickets(vec![HeldLease {
            ticket,
            term,
            stop_at: until,
            stop_window,
            max_drift_ppm: 10_000,
        }]),
    )
}

fn call_node_from_settings_file<C: Call<Error = NodeError>>(
    file: &str,
    call: C,
) -> Result<C::Response, BoxError> {
    Ok(call_node(&NodeSettings::read(Path::new(file))?.control_socket, call)?)
}

fn print_response_as_json(
    file: &str,
    query: impl Call<Error = NodeError, Response: Serialize>,
) -> Result<(), BoxError> {
    println!("{}", serde_json::to_string(&call_node_from_settings_file(file, query)?)?);
    Ok(())
}

fn call_node_and_print_done(
    file: &str,
    change: impl Call<Error = NodeError, Response = ()>,
) -> Result<(), BoxError> {
    call_node_from_settings_file(file, change).map(|()| println!("done"))
}
