//! `tierce-site-node`: one node of a site, by hand.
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
//! Under the name of one of Pacemaker's commands, it acts as that command for resource agents.
//! Under the name `tierce-ctdb-lock`, it takes CTDB's cluster lock.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use sd_notify::NotifyState;
use serde::Serialize;
use tierce_cluster::commands::{Command, called};
use tierce_cluster::control::{Held, NodeError, bind, call_node, reload, serve};
use tierce_cluster::request::{
    ForgetJournal, GetCib, GetMembership, GetState, HoldTickets, PatchCib, ReleaseTicket,
    ReloadSettings,
};
use tierce_cluster::settings::File;
use tierce_cluster::{Ask, Site, metrics};
use tierce_rpc::Call;
use tierce_store::secret;
use tierce_sys::clock::boottime;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

/// Exit code for a wrong command line.
const USAGE: u8 = 64;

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

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    let mut words = std::env::args();
    let program = words.next().unwrap_or_default();
    if let Some(command) = Command::named(&program) {
        return called(command, words);
    }
    let words: Vec<String> = words.collect();
    if Path::new(&program).ends_with(tierce_lock::wire::HELPER) {
        return tierce_cluster::ctdb_lock(&words);
    }
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let done = match words[..] {
        ["run", file] => run(Path::new(file)),
        ["ask", file, "cib"] => call(file, GetCib).map(|xml| println!("{xml}")),
        ["ask", file, "state"] => print_json(file, GetState),
        ["ask", file, "membership"] => print_json(file, GetMembership),
        ["ask", file, "patch", patch] => std::fs::read_to_string(patch)
            .map_err(Failure::from)
            .and_then(|text| change(file, PatchCib(text))),
        ["ask", file, "forget-journal"] => change(file, ForgetJournal),
        ["ask", file, "ticket", name, "release"] => {
            change(file, ReleaseTicket { ticket: name.to_owned(), term: None })
        }
        ["ask", file, "ticket", name, "hold", term, ms] => hold(file, name, term, ms),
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
                "error: it was not understood; nothing was done\ninspect: tierce-site-node --help"
            );
            return ExitCode::from(USAGE);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("error: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(path: &Path) -> Result<(), Failure> {
    let file = File::read(path)?;
    let _alone = lock(&file.control.with_extension("lock"))?;
    let _log = tierce_trace::init(tierce_trace::Options {
        owner: file.control.display().to_string(),
        ..tierce_trace::Options::daemon(format!("site@{}", file.node))
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let server = bind(&file.control)?;
        let scraped = match file.metrics {
            Some(at) => {
                Some(TcpListener::bind(at).await.map_err(|e| format!("metrics at {at}: {e}"))?)
            }
            None => None,
        };
        let site = Site::start(&file).await?;
        if let Some(listener) = scraped {
            tokio::spawn(metrics::serve(listener, site.clone(), file.clone()));
        }
        let (mut terminate, mut hangup) =
            (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
        // The socket is served until the end: the agent renews leases, and stop actions call it.
        let mut left = std::pin::pin!(async {
            terminate.recv().await;
            notify(NotifyState::Stopping);
            let _ = site.answer(Ask::Leave).await;
        });
        notify(NotifyState::Ready);
        loop {
            tokio::select! {
                connection = server.accept() => drop(tokio::spawn(serve(site.clone(), connection))),
                _ = hangup.recv() => match reload(&site, ReloadSettings(path.to_owned())).await {
                    Ok(()) => tracing::info!("the file was read again"),
                    Err(error) => tracing::error!(%error, "the file was not taken in"),
                },
                () = &mut left => return Ok(()),
            }
        }
    })
}

/// Keeps a second process of this node from taking the socket of the first.
fn lock(path: &Path) -> Result<Flock<std::fs::File>, Failure> {
    // A process that was killed just now holds the lock for some more milliseconds.
    for _ in 0..50 {
        let file = secret::lock_file(path).map_err(|e| format!("{}: {e}", path.display()))?;
        if let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            return Ok(lock);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(format!("this node runs already: another process holds {}", path.display()).into())
}

/// Tells the service manager, if there is one.
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "the service manager was not told");
    }
}

fn hold(file: &str, ticket: &str, term: &str, ms: &str) -> Result<(), Failure> {
    let (ticket, term) = (ticket.to_owned(), term.parse()?);
    let until = boottime() + Duration::from_millis(ms.parse()?);
    let rest = Duration::from_secs(2);
    change(file, HoldTickets(vec![Held { ticket, term, until, rest, rho_ppm: 10_000 }]))
}

fn call<C: Call<Error = NodeError>>(file: &str, call: C) -> Result<C::Response, Failure> {
    Ok(call_node(&File::read(Path::new(file))?.control, call)?)
}

fn print_json(
    file: &str,
    query: impl Call<Error = NodeError, Response: Serialize>,
) -> Result<(), Failure> {
    println!("{}", serde_json::to_string(&call(file, query)?)?);
    Ok(())
}

fn change(file: &str, change: impl Call<Error = NodeError, Response = ()>) -> Result<(), Failure> {
    call(file, change).map(|()| println!("done"))
}
