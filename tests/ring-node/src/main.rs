//! A standalone ring node for tests, benchmarks and manual experiments.
//!
//! ```text
//! tierce-ring-node node.toml              run; views and deliveries are lines on standard output
//! tierce-ring-node ask SOCKET WORDS...    query a running node; "help" lists the requests
//! ```
//!
//! Output lines have the form `EVENT key=value ...`. The key `t` is CLOCK_MONOTONIC in nanoseconds,
//! so times from different network namespaces of one host are comparable.

#![forbid(unsafe_code)]

mod config;
mod control;
mod load;
mod print;

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;

use bytes::Bytes;
use tierce_transport::{Event, Membership};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use config::NodeConfig;
use load::DeliveryStats;

type BoxError = Box<dyn std::error::Error>;

const USAGE: &str = "usage: tierce-ring-node FILE | tierce-ring-node ask SOCKET WORDS...";

pub(crate) struct RingNode {
    pub(crate) config_path: PathBuf,
    pub(crate) membership: Membership,
    pub(crate) delivery_stats: DeliveryStats,
}

fn main() -> ExitCode {
    // If the ring's thread panics, end the whole node.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        std::process::abort();
    }));
    let filter = std::env::var("RUST_LOG").ok().and_then(|text| text.parse::<Targets>().ok());
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
        .with(filter.unwrap_or_else(|| Targets::new().with_default(tracing::Level::INFO)))
        .init();
    let args: Vec<_> = std::env::args().skip(1).collect();
    let result = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["ask", socket, ref request @ ..] => query_node(Path::new(socket), &request.join(" ")),
        [file] => run_node(Path::new(file)),
        _ => Err(USAGE.into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn query_node(socket: &Path, request: &str) -> Result<(), BoxError> {
    let mut stream = UnixStream::connect(socket)?;
    writeln!(stream, "{request}")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    print!("{response}");
    Ok(())
}

fn run_node(path: &Path) -> Result<(), BoxError> {
    let config = NodeConfig::load(path)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let membership = Membership::start(config.build_transport_settings()?, Bytes::new())?;
        let mut events = membership.subscribe().await?;
        let node = Rc::new(RingNode {
            config_path: path.to_owned(),
            membership,
            delivery_stats: DeliveryStats::default(),
        });
        tokio::task::spawn_local(control::serve_control_socket(
            Rc::clone(&node),
            config.control_socket.clone(),
        ));
        let mut signals = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
        let [Ok(terminate), Ok(interrupt)] = &mut signals else {
            return Err("cannot install signal handlers".into());
        };
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some(event) = event else {
                        return Err("the ring's events have ended".into());
                    };
                    node.delivery_stats.count_if_delivery(&event);
                    if config.print_deliveries || !matches!(event, Event::Delivery(_)) {
                        print::print_event(&event);
                    }
                }
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        node.membership.leave().await;
        Ok(())
    })
}
