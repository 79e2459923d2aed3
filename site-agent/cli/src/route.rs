//! `tierce route`: shows which routers have a ticket's routes, and tests whether a failover could
//! announce them.
//!
//! A router accepts only one session from a host. So if an agent runs, the command asks it.
//! Otherwise `test` opens the sessions itself, with the settings in agent.toml, and announces
//! nothing.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tierce_agent::routes;
use tierce_api::check::{Check, Grade};
use tierce_api::control::RouteView;
use tierce_config::{Config, RouteConfig};
use tierce_remedy::{Diagnosis, Tierce, remedy};

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::format::plain;
use crate::limits::ROUTERS;
use crate::local;
use crate::local::usual_config;
use crate::table::{Cell, Paint, Table};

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
    Test(Selection),
    /// Prints the lines to add to the configuration of this site's routing daemon.
    Setup(Selection),
}

/// Routes in agent.toml.
#[derive(Clone, Debug, Args)]
struct Selection {
    /// The ticket [default: all tickets with a route].
    ticket: Option<String>,
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
}

/// A ticket's route as somebody saw it.
struct Seen {
    ticket: String,
    route: RouteView,
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, args: RouteArgs) -> Result<Exit, Failure> {
    let ticket = match args.command {
        Some(RouteCommand::Test(selection)) => return test(ctx, &selection),
        Some(RouteCommand::Setup(selection)) => return setup(ctx, &selection),
        Some(RouteCommand::Show { ticket }) => ticket,
        None => None,
    };
    let seen = of_the_agent(ctx, ticket.as_deref())?;
    if seen.is_empty() {
        return Err(nothing(ticket.as_deref(), "the running agent"));
    }
    show(ctx, &seen)?;
    Ok(Exit::Ok)
}

fn of_the_agent(ctx: &Ctx, wanted: Option<&str>) -> Result<Vec<Seen>, Failure> {
    let status = local::client(ctx).status(false)?;
    let tickets = status.tickets.into_iter().filter(|t| wanted.is_none_or(|name| name == t.name));
    let routes = tickets.flat_map(|t| {
        let ticket = t.name;
        t.routes.into_iter().map(move |route| Seen { ticket: ticket.clone(), route })
    });
    Ok(routes.collect())
}

fn nothing(ticket: Option<&str>, place: &str) -> Failure {
    let which = ticket.map_or("no ticket".to_owned(), |name| format!("no ticket {name:?}"));
    Failure::new(
        codes::NO_SUCH,
        format!("{which} with a route is known to {place}"),
        "no router was asked",
        Tierce::ConfigShow,
        remedy!("add [ticket.bgp], [ticket.ospf] or [ticket.router]"),
    )
}

impl Selection {
    fn routes(&self) -> Result<Vec<(String, RouteConfig)>, Failure> {
        let path = self.config.clone().unwrap_or_else(usual_config);
        let config: Config = load(&path)?;
        let wanted = |name: &str| self.ticket.as_deref().is_none_or(|ticket| ticket == name);
        let tickets = config.tickets.iter().filter(|t| wanted(&t.name));
        let routes: Vec<_> = tickets
            .flat_map(|t| t.routes().into_iter().map(|route| (t.name.clone(), route)))
            .collect();
        if routes.is_empty() {
            return Err(nothing(self.ticket.as_deref(), &path.display().to_string()));
        }
        Ok(routes)
    }
}

// ----- test ----------------------------------------------------------------------------------

fn test(ctx: &Ctx, which: &Selection) -> Result<Exit, Failure> {
    // A file that is named is meant, whatever runs.
    let asked = if which.config.is_none() {
        of_the_agent(ctx, which.ticket.as_deref()).ok().filter(|seen| !seen.is_empty())
    } else {
        None
    };
    let mut seen = match asked {
        Some(seen) => seen,
        None => by_itself(ctx, which)?,
    };
    let kernel = routes::kernel_lease();
    for one in &mut seen {
        one.route.checks.push(kernel.clone());
    }
    show(ctx, &seen)?;
    Ok(if seen.iter().all(|s| would_work(&s.route)) {
        Exit::Ok
    } else {
        Exit::Unwell(codes::ERROR)
    })
}

fn by_itself(ctx: &Ctx, which: &Selection) -> Result<Vec<Seen>, Failure> {
    let routes = which.routes()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        let what = format!("the system gives no timers or sockets: {e}");
        Failure::new(
            codes::ERROR,
            what,
            "nothing was asked",
            remedy!("ulimit -n"),
            remedy!("free some and repeat"),
        )
    })?;
    let patience = ctx.globals.timeout.unwrap_or(ROUTERS);
    let look = |(ticket, route): (String, RouteConfig)| {
        let route = runtime.block_on(routes::look_before(&route, patience));
        Seen { ticket, route }
    };
    Ok(routes.into_iter().map(look).collect())
}

/// Somebody hears it, and nothing that was found stands against it.
fn would_work(route: &RouteView) -> bool {
    route.peers.iter().any(|peer| peer.up) && route.checks.iter().all(Check::passed)
}

// ----- output --------------------------------------------------------------------------------

fn show(ctx: &Ctx, seen: &[Seen]) -> Result<(), Failure> {
    if ctx.out.is_json() {
        let routes: Vec<Value> = seen
            .iter()
            .map(|s| json!({ "ticket": s.ticket, "works": would_work(&s.route), "route": s.route }))
            .collect();
        return ctx.out.json(&json!({ "routes": routes }));
    }
    let mut table = Table::new(&["TICKET", "PREFIX", "BY", "ROUTER", "METRIC", "STATE"]);
    for Seen { ticket, route } in seen {
        let head = || [ticket.as_str(), &route.prefix, &route.by].map(Cell::from);
        for peer in &route.peers {
            let paint = if peer.up { Paint::Good } else { Paint::Bad };
            let mut row: Vec<Cell> = head().into();
            row.push((&peer.name).into());
            row.push(peer.metric.into());
            row.push(Cell::painted(&peer.state, paint));
            table.row(row);
        }
        if route.peers.is_empty() {
            let mut row: Vec<Cell> = head().into();
            row.extend([Cell::from(""), Cell::from(""), Cell::painted("no router", Paint::Bad)]);
            table.row(row);
        }
    }
    let mut text = table.text(ctx.out.colour());
    for Seen { ticket, route } in seen {
        for check in route.checks.iter().filter(|check| check.grade() != Grade::Good) {
            let grade = Paint::of_grade(check.grade()).put(check.grade().word(), ctx.out.colour());
            let finding = plain(&check.outcome.to_string());
            let _ = write!(text, "\n{grade}: {ticket}, {}: {finding}", route.by);
        }
    }
    ctx.out.line(&text)
}

fn setup(ctx: &Ctx, which: &Selection) -> Result<Exit, Failure> {
    let mut text = String::new();
    for (ticket, route) in which.routes()? {
        let Some(lines) = routes::needed_config(&route) else { continue };
        let lines = lines.map_err(|why| {
            Failure::diagnosed(codes::CONFIG, Diagnosis::new(why.to_string()), Tierce::ConfigCheck)
        })?;
        let _ = writeln!(text, "# ticket {ticket}\n{}", lines.trim_end());
    }
    if text.is_empty() {
        text.push_str("# no routing daemon is named: the agent announces by itself\n");
    }
    ctx.out.text(&text)?;
    Ok(Exit::Ok)
}
