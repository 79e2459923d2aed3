//! `tierce-driver` observes and controls a database for the agent.
//!
//! It runs as two processes. The `worker` becomes the store's user, and only it talks to the store
//! or opens its files. The `helper` stays root, and does the few things that the store's `Profile`
//! allows. An *observer* is such a pair that stays, and so keeps its connection to the server.

#![warn(clippy::disallowed_methods)]

mod arguments;
mod health;
mod helper;
mod observer;
mod saved;
mod setup;
mod worker;

use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{ExitCode, exit};

use anyhow::{Result, bail};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout, fork};
use tierce_driver_api::{Driver, HelperClient, Profile};
use tierce_driver_protocol::{Reply, Request, StoreSpec, helper_socket};
use tierce_rpc::Listener;

use crate::helper::Helper;
use crate::worker::Worker;

const USAGE: &str = "\
tierce-driver: observes and controls a database for tierce-agent, which starts this program

usage: tierce-driver call DRIVER ACTION [ARGUMENTS]

This runs one action of a shipped driver, without regard to the ticket. Use it only to diagnose.
/usr/share/doc/tierce/how-to/data-drivers.md lists the actions and the environment.";

fn main() -> ExitCode {
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort()
    }));
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        // The second argument only labels the process.
        ["run", _] => read_input().and_then(|request| run_once(&request, print_reply)),
        ["observe", _, socket] => read_input().and_then(|s| start_observer(&s, socket.as_ref())),
        ["call", driver, ref action @ ..] => arguments::parse_request(driver, action)
            .and_then(|request| run_once(&request, arguments::print_reply)),
        ["setup", driver] => run_to_exit(setup::set_up(driver)),
        ["upgrade", driver] => run_to_exit(setup::upgrade(driver)),
        [tierce_drbd::FENCE_PEER_COMMAND] => return tierce_drbd::run_fence_peer_handler(),
        ["--version" | "-V"] => {
            println!("tierce-driver {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
        ["--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    exit_with(result)
}

/// Does not wait for other threads, which may hang on a frozen disk.
fn exit_with(result: Result<()>) -> ! {
    exit(i32::from(result.inspect_err(|error| eprintln!("{error:#}")).is_err()))
}

fn read_input<T: serde::de::DeserializeOwned>() -> Result<T> {
    Ok(serde_json::from_reader(std::io::stdin().lock())?)
}

fn print_reply(reply: &Reply) -> Result<()> {
    println!("{}", serde_json::to_string(reply)?);
    Ok(())
}

type DriverConstructor = fn(StoreSpec, HelperClient) -> Result<Box<dyn Driver>>;

fn select_driver(spec: &StoreSpec) -> Result<(Profile, DriverConstructor)> {
    fn select<D: Driver + 'static>(spec: &StoreSpec) -> Result<(Profile, DriverConstructor)> {
        Ok((D::profile(spec)?, |spec, client| Ok(Box::new(D::new(spec, client)?))))
    }
    match spec.driver.as_str() {
        "postgresql" => select::<tierce_postgresql::Postgresql>(spec),
        "patroni" => select::<tierce_patroni::Patroni>(spec),
        "drbd" => select::<tierce_drbd::Drbd>(spec),
        "mariadb" => select::<tierce_mariadb::Mariadb>(spec),
        "valkey" | "redis" => select::<tierce_valkey::Valkey>(spec),
        other => bail!("there is no driver {other}"),
    }
}

fn run_once(request: &Request, print: fn(&Reply) -> Result<()>) -> Result<()> {
    let (profile, constructor) = select_driver(&request.store)?;
    let helper = Helper::new(profile)?;
    if request.action.needs_root() {
        return print(&helper.execute(request));
    }
    match fork_worker(&helper)? {
        Process::Helper => loop {
            std::thread::park();
        },
        Process::Worker(client) => run_to_exit(async {
            let worker = Worker::new(request.store.clone(), helper.profile, client, constructor)?;
            print(&worker.execute(request).await)
        }),
    }
}

/// Returns in the calling process once both sockets listen. Its id stays that of the observer's
/// process group, and clients learn it as the sockets' peer.
fn start_observer(spec: &StoreSpec, socket: &Path) -> Result<()> {
    let (profile, constructor) = select_driver(spec)?;
    let helper = Helper::new(profile)?;
    let for_helper = Listener::bind(&helper_socket(socket))?;
    let for_worker = Listener::bind(socket)?;
    // SAFETY: this process has only one thread.
    if unsafe { fork() }?.is_parent() {
        return Ok(());
    }
    let null = File::options().read(true).write(true).open("/dev/null")?;
    dup2_stdin(&null).and(dup2_stdout(&null)).and(dup2_stderr(&null))?;
    match fork_worker(&helper)? {
        Process::Helper => {
            drop(for_worker);
            run_to_exit(observer::serve_helper(helper, for_helper))
        }
        Process::Worker(client) => {
            drop(for_helper);
            run_to_exit(async {
                let worker = Worker::new(spec.clone(), helper.profile, client, constructor)?;
                observer::serve_worker(worker, for_worker).await
            })
        }
    }
}

enum Process {
    /// Another thread serves the worker, and ends this process when the worker ends.
    Helper,
    Worker(HelperClient),
}

/// The caller must have only one thread.
fn fork_worker(helper: &Helper) -> Result<Process> {
    std::env::set_current_dir("/")?;
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let (helper_end, worker_end) = UnixStream::pair()?;
    // SAFETY: no other thread can hold a lock, or read the environment.
    let role = unsafe {
        helper.account.environment().for_each(|(name, value)| std::env::set_var(name, value));
        fork()?
    };
    let nix::unistd::ForkResult::Parent { child } = role else {
        helper.account.assume()?;
        set_pdeathsig(Signal::SIGKILL)?;
        return Ok(Process::Worker(HelperClient::new(worker_end)));
    };
    let helper = helper.clone();
    std::thread::Builder::new().spawn(move || {
        helper.serve_worker(helper_end);
        exit(i32::from(waitpid(child, None) != Ok(WaitStatus::Exited(child, 0))))
    })?;
    Ok(Process::Helper)
}

fn run_to_exit(work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    exit_with(tokio::task::LocalSet::new().block_on(&runtime, work))
}
