//! `crm_ticket`: what this site knows of its tickets.
//!
//! It only reads tickets and puts them on standby. All other state of a ticket comes from the
//! ledger: a grant that is written here would have no lease and no guard.

use clap::{ArgGroup, Parser};
use tierce_cib::values::is_true;
use tierce_cib::xml::Element;
use tierce_remedy::{Diagnosis, Tierce, Verb, remedy};
use tierce_scheduler::history::Change;

use super::{CommandError, Said, World, lines, words};

/// Reads and changes what this site knows of a ticket.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true).args([
    "info", "raw", "query_xml", "constraints", "get_attr", "set_attr", "delete_attr", "grant",
    "revoke", "standby", "activate",
]))]
struct Arguments {
    /// Its name.
    #[arg(short, long)]
    ticket: Option<String>,
    /// Show the tickets, a line for each.
    #[arg(short = 'l', long)]
    info: bool,
    /// Show their names.
    #[arg(short = 'w', long)]
    raw: bool,
    /// Show its state as XML.
    #[arg(short, long)]
    query_xml: bool,
    /// Show what depends on it, as XML.
    #[arg(short, long)]
    constraints: bool,
    /// Show one of its attributes.
    #[arg(short = 'G', long)]
    get_attr: Option<String>,
    /// Set the attribute `standby` to what --attr-value says.
    #[arg(short = 'S', long, requires = "attr_value")]
    set_attr: Option<String>,
    /// Delete the attribute `standby`.
    #[arg(short = 'D', long)]
    delete_attr: Option<String>,
    /// Refused: use `tierce tickets grant`.
    #[arg(short, long)]
    grant: bool,
    /// Refused: use `tierce tickets revoke`.
    #[arg(short, long)]
    revoke: bool,
    /// Stop what depends on it in order, and keep it.
    #[arg(short, long)]
    standby: bool,
    /// End the standby.
    #[arg(short, long)]
    activate: bool,
    /// The new value.
    #[arg(short = 'v', long, allow_hyphen_values = true)]
    attr_value: Option<String>,
    /// What --get-attr shows when there is none.
    #[arg(short, long, allow_hyphen_values = true)]
    default: Option<String>,
    /// Has no effect.
    #[arg(short, long)]
    force: bool,
}

pub(super) fn crm_ticket(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Arguments = words("crm_ticket", line)?;
    let status = world.cib.root().child("status").and_then(|s| s.child("tickets"));
    let all = || status.into_iter().flat_map(|t| t.children_named("ticket_state"));
    let wanted = |id: Option<&str>| args.ticket.as_deref().is_none_or(|name| id == Some(name));
    if args.info || args.raw {
        let tickets = all().filter(|t| wanted(t.id()));
        let line = |t| if args.raw { id_of(t).to_owned() } else { told(t) };
        return Ok(Said::out(lines(tickets.map(line))));
    }
    if args.constraints {
        let constraints =
            world.cib.root().child("configuration").and_then(|c| c.child("constraints"));
        let uses = constraints.into_iter().flat_map(|c| c.children_named("rsc_ticket"));
        let uses = uses.filter(|u| wanted(u.attr("ticket"))).map(Element::write);
        return Ok(Said::out(format!("Constraints XML:\n\n{}", lines(uses))));
    }
    let Some(ticket) = args.ticket else {
        return Err(CommandError::Failed(Diagnosis::unchanged("say which: --ticket NAME")));
    };
    let state = all().find(|t| t.id() == Some(&ticket));
    let missing = || CommandError::Missing(format!("nothing is known here of a ticket {ticket:?}"));
    if args.query_xml {
        let state = state.ok_or_else(missing)?;
        return Ok(Said::out(format!("State XML:\n\n{}\n", state.write())));
    }
    if let Some(name) = args.get_attr {
        let value = state.and_then(|t| t.attr(&name)).map(str::to_owned).or(args.default);
        let none = || CommandError::Missing(format!("the ticket {ticket:?} has no {name:?}"));
        return Ok(Said::out(format!("{}\n", value.ok_or_else(none)?)));
    }
    let (attribute, value) = match (args.set_attr, args.delete_attr) {
        (Some(name), _) => (name, args.attr_value),
        (_, Some(name)) => (name, None),
        _ if args.grant => ("granted".to_owned(), Some("true".to_owned())),
        _ if args.revoke => ("granted".to_owned(), Some("false".to_owned())),
        _ => ("standby".to_owned(), Some(args.standby.to_string())),
    };
    if attribute != "standby" {
        let cause = "the sites decide together who holds a ticket, so --force does not help";
        let grant = Tierce::TicketsGrant(&ticket, &"SITE");
        let next = remedy!("use {grant}, {} or {}", Verb::TicketsMove, Verb::TicketsRevoke);
        return Err(CommandError::Forbidden(Diagnosis::unchanged(cause).remedy(next)));
    }
    Ok(Said::status(vec![Change::Ticket { ticket, attribute, value }]))
}

fn id_of(ticket: Element<'_>) -> &str {
    ticket.id().unwrap_or_default()
}

fn told(ticket: Element<'_>) -> String {
    let granted = if is_true(ticket.attr("granted")) { "granted" } else { "revoked" };
    let standby = if is_true(ticket.attr("standby")) { " [standby]" } else { "" };
    format!("{}\t{granted}{standby}", id_of(ticket))
}
