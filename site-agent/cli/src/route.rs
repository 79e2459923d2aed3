//! `tierce route`: shows which routers have a ticket's routes, and tests whether a failover could
//! announce them.
//!
//! A router accepts only one session per host, so the commands ask the agent if it is running.
//! Otherwise `test` opens its own sessions with the settings in agent.toml, and announces nothing.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tierce_agent::routes;
use tierce_api::check::{Check, Grade};
use tierce_api::control::RouteView;
use tierce_config::{AddressConfig, Config, RouteConfig};
use tierce_remedy::{Diagnosis, Tierce, remedy};

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::limits::DEFAULT_ROUTER_TIMEOUT;
use crate::local;
use crate::local::default_config_path;
use crate::table::{Cell, Table, Tone};

/// Without a command, `tierce route` shows all routes.
#[derive(Clone, Debug, Args)]
pub(crate) struct RouteArgs {
    #[command(subcommand)]
    command: Option<RouteCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum RouteCommand {
    /// Shows which routers have each route. This is the default.
    Show {
        /// The ticket [default: all tickets with a route].
        ticket: Option<String>,
    },
    /// Tests everything that a failover needs from the routers. Announces no route.
    Test(RouteSelection),
    /// Prints the lines to add to the configuration of this site's routing daemon.
    Setup(RouteSelection),
}

/// Routes in agent.toml.
#[derive(Clone, Debug, Args)]
struct RouteSelection {
    /// The ticket [default: all tickets with a route].
    ticket: Option<String>,
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
}

struct TicketRoute {
    ticket: String,
    route: RouteView,
}

pub(crate) fn run(ctx: &CliContext, args: RouteArgs) -> Result<Exit, Failure> {
    let ticket = match args.command {
        Some(RouteCommand::Test(selection)) => return test_routes(ctx, &selection),
        Some(RouteCommand::Setup(selection)) => {
            return print_routing_daemon_config(ctx, &selection);
        }
        Some(RouteCommand::Show { ticket }) => ticket,
        None => None,
    };
    let observed = query_agent_routes(ctx, ticket.as_deref())?;
    if observed.is_empty() {
        return Err(no_routes_error(ticket.as_deref(), "the running agent"));
    }
    print_routes(ctx, &observed)?;
    Ok(Exit::Ok)
}

fn query_agent_routes(ctx: &CliContext, wanted: Option<&str>) -> Result<Vec<TicketRoute>, Failure> {
    let status = local::daemon_client(ctx).fetch_status(false)?;
    let tickets = status.tickets.into_iter().filter(|t| wanted.is_none_or(|name| name == t.name));
    let routes = tickets.flat_map(|t| {
        let ticket = t.name;
        t.routes.into_iter().map(move |route| TicketRoute { ticket: ticket.clone(), route })
    });
    Ok(routes.collect())
}

fn no_routes_error(ticket: Option<&str>, source: &str) -> Failure {
    let subject = ticket.map_or("no ticket".to_owned(), |name| format!("no ticket {name:?}"));
    Failure::new(
        codes::NOT_FOUND,
        format!("{subject} with a route is known to {source}"),
        "no router was asked",
        Tierce::ConfigShow,
        remedy!("add [ticket.bgp], [ticket.ospf] or [ticket.router]"),
    )
}

impl RouteSelection {
    fn load_routes(&self) -> Result<Vec<(String, RouteConfig, Vec<AddressConfig>)>, Failure> {
        let path = self.config.clone().unwrap_or_else(default_config_path);
        let config: Config = load_config(&path)?;
        let wanted = |name: &str| self.ticket.as_deref().is_none_or(|ticket| ticket == name);
        let tickets = config.tickets.iter().filter(|t| wanted(&t.name));
        let routes: Vec<_> = tickets
            .flat_map(|t| {
                t.routes().into_iter().map(|route| (t.name.clone(), route, t.addresses.clone()))
            })
            .collect();
        if routes.is_empty() {
            return Err(no_routes_error(self.ticket.as_deref(), &path.display().to_string()));
        }
        Ok(routes)
    }
}

fn test_routes(ctx: &CliContext, selection: &RouteSelection) -> Result<Exit, Failure> {
    // With `--config`, probe the routers from this process, because a running agent may use another
    // file.
    let from_agent = if selection.config.is_none() {
        query_agent_routes(ctx, selection.ticket.as_deref())
            .ok()
            .filter(|observed| !observed.is_empty())
    } else {
        None
    };
    let mut observed = match from_agent {
        Some(observed) => observed,
        None => probe_routers_without_agent(ctx, selection)?,
    };
    let kernel = routes::check_gate_expiry();
    for entry in &mut observed {
        entry.route.checks.push(kernel.clone());
    }
    print_routes(ctx, &observed)?;
    Ok(if observed.iter().all(|s| can_announce(&s.route)) {
        Exit::Ok
    } else {
        Exit::Unhealthy(codes::ERROR)
    })
}

fn probe_routers_without_agent(
    ctx: &CliContext,
    selection: &RouteSelection,
) -> Result<Vec<TicketRoute>, Failure> {
    let routes = selection.load_routes()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        let message = format!("cannot start the async runtime: {e}");
        Failure::new(
            codes::ERROR,
            message,
            "nothing was asked",
            remedy!("ulimit -n"),
            remedy!("raise the limit, then try again"),
        )
    })?;
    let timeout = ctx.globals.timeout.unwrap_or(DEFAULT_ROUTER_TIMEOUT);
    let probe = |(ticket, route, addresses): (String, RouteConfig, Vec<AddressConfig>)| {
        let route = runtime.block_on(routes::preflight_route(&route, &addresses, timeout));
        TicketRoute { ticket, route }
    };
    Ok(routes.into_iter().map(probe).collect())
}

/// Requires at least one peer that is up, and no failed check.
fn can_announce(route: &RouteView) -> bool {
    route.peers.iter().any(|peer| peer.up) && route.checks.iter().all(Check::passed)
}

fn print_routes(ctx: &CliContext, observed: &[TicketRoute]) -> Result<(), Failure> {
    if ctx.out.is_machine_readable() {
        let routes: Vec<Value> = observed
            .iter()
            .map(|s| {
                json!({ "ticket": s.ticket, "works": can_announce(&s.route), "route": s.route })
            })
            .collect();
        return ctx.out.print_serialized(&json!({ "routes": routes }));
    }
    let mut table = Table::new(&["TICKET", "PREFIX", "BY", "ROUTER", "METRIC", "STATE"]);
    for TicketRoute { ticket, route } in observed {
        let head = || [ticket.as_str(), &route.prefix, &route.announcer].map(Cell::from);
        for peer in &route.peers {
            let tone = if peer.up { Tone::Good } else { Tone::Bad };
            let mut row: Vec<Cell> = head().into();
            row.push((&peer.name).into());
            row.push(peer.metric.into());
            row.push(Cell::with_tone(&peer.state, tone));
            table.push_row(row);
        }
        if route.peers.is_empty() {
            let mut row: Vec<Cell> = head().into();
            row.extend([Cell::from(""), Cell::from(""), Cell::with_tone("no router", Tone::Bad)]);
            table.push_row(row);
        }
    }
    let mut text = table.render(ctx.out.uses_colour());
    for TicketRoute { ticket, route } in observed {
        for check in route.checks.iter().filter(|check| check.grade() != Grade::Good) {
            let grade = Tone::from_grade(check.grade())
                .colourize(check.grade().word(), ctx.out.uses_colour());
            let finding = escape_controls(&check.outcome.to_string());
            let _ = write!(text, "\n{grade}: {ticket}, {}: {finding}", route.announcer);
        }
    }
    ctx.out.print_line(&text)
}

fn print_routing_daemon_config(
    ctx: &CliContext,
    selection: &RouteSelection,
) -> Result<Exit, Failure> {
    let (mut text, mut printed_lines) = (String::new(), BTreeSet::new());
    for (ticket, route, _) in selection.load_routes()? {
        let Some(lines) = routes::required_daemon_config(&route) else { continue };
        let lines = lines.map_err(|error| {
            Failure::from_diagnosis(
                codes::INVALID_FILE,
                Diagnosis::new(error.to_string()),
                Tierce::ConfigCheck,
            )
        })?;
        // BIRD needs its lines once for each address family, and refuses a repetition.
        if printed_lines.insert(lines.clone()) {
            let _ = writeln!(text, "# ticket {ticket}\n{}", lines.trim_end());
        }
    }
    if text.is_empty() {
        text.push_str("# no routing daemon is named: the agent announces by itself\n");
    }
    ctx.out.print(&text)?;
    Ok(Exit::Ok)
}
