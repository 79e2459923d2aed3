//! `tierce web`: serves the dashboard as a read-only web page.
//!
//! The page shows what runs where and what is broken, and has no password, so the server listens on
//! loopback unless the operator allows more. To keep other web sites from reading the page through
//! a browser, the server refuses unknown host names (DNS rebinding) and allows no cross-origin
//! access. Text from peers and files is escaped, and only the page's own script runs.
//!
//! | module | what it does |
//! |---|---|
//! | `view` | the viewer's choices, encoded in the query string |
//! | `page`, `lanes`, `details`, `cards` | the document and its sections |
//! | `server` | the HTTP routes |

mod cards;
mod details;
mod lanes;
mod page;
mod server;
mod view;

use std::net::SocketAddr;

use clap::Args;
use serde_json::json;
use tierce_remedy::remedy;
use tokio::net::TcpListener;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::dashboard::{DashboardArgs, DashboardPoller};
use crate::failure::Failure;

/// The listen address and access options of the web page.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Example: ssh -L 9934:localhost:9934 paris tierce web")]
pub(crate) struct WebArgs {
    /// The address to listen on.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9934")]
    listen: SocketAddr,
    /// Allow an address that other machines can reach. The page has no password.
    #[arg(long)]
    allow_remote: bool,
    /// A host name that browsers may use, besides IP addresses and localhost. May be repeated.
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    #[command(flatten)]
    board: DashboardArgs,
}

/// Prints the page's URL, then serves until SIGTERM or SIGINT.
pub(crate) fn run(ctx: &CliContext, args: &WebArgs) -> Result<Exit, Failure> {
    if !args.listen.ip().is_loopback() && !args.allow_remote {
        return Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
            format!(
                "{} can be reached by other machines, and the page has no password",
                args.listen
            ),
            "the server was not started",
            remedy!("ip address; check who can reach that network"),
            remedy!(
                "listen on 127.0.0.1 and connect through ssh -L or an authenticating proxy; or \
                 pass --allow-remote"
            ),
        ));
    }
    let poller = DashboardPoller::new(ctx, &args.board)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|e| server_failure(&format!("cannot start the async runtime: {e}")))?;
    runtime.block_on(async {
        let listener = TcpListener::bind(args.listen).await.map_err(|e| {
            let message = format!("cannot listen on {}: {e}", args.listen);
            let safer = remedy!("choose another port with --listen");
            Failure::new(
                codes::ERROR,
                message,
                "the server was not started",
                remedy!("ss -ltnp"),
                safer,
            )
        })?;
        let address = listener.local_addr().map_err(|e| server_failure(&e.to_string()))?;
        let url = format!("http://{address}/");
        if ctx.out.is_machine_readable() {
            ctx.out.print_stream_item(&json!({ "url": url }))?;
        } else {
            ctx.out.print_line(&url)?;
        }
        server::serve(listener, poller, args.host.clone())
            .await
            .map_err(|e| server_failure(&e.to_string()))
    })?;
    Ok(Exit::Ok)
}

fn server_failure(message: &str) -> Failure {
    Failure::new(
        codes::ERROR,
        message,
        "no page is served",
        remedy!("ulimit -n"),
        remedy!("raise the limit of open files and try again"),
    )
}
