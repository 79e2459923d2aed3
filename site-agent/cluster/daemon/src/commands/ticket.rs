//! `crm_ticket`: the ticket state in this site's CIB.
//!
//! It only reads tickets and puts them on standby. All other state of a ticket comes from the
//! ledger: a grant that is written here would have no lease and no guard.

use clap::{ArgGroup, Parser};
use tierce_cib::values::is_true;
use tierce_cib::xml::Element;
use tierce_remedy::{Diagnosis, Tierce, Verb, remedy};
use tierce_scheduler::history::StatusChange;

use super::{CommandContext, CommandError, CommandOutput, join_lines, parse_args};

/// Shows the state of this site's tickets, or puts a ticket on standby.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true).args([
    "info", "raw", "query_xml", "constraints", "get_attr", "set_attr", "delete_attr", "grant",
    "revoke", "standby", "activate",
]))]
struct CrmTicketArgs {
    /// The ticket's name.
    #[arg(short, long)]
    ticket: Option<String>,
    /// List the tickets with their state.
    #[arg(short = 'l', long)]
    info: bool,
    /// List only the ticket names.
    #[arg(short = 'w', long)]
    raw: bool,
    /// Print the ticket's state as XML.
    #[arg(short, long)]
    query_xml: bool,
    /// Print the ticket's `rsc_ticket` constraints as XML.
    #[arg(short, long)]
    constraints: bool,
    /// Print this attribute of the ticket.
    #[arg(short = 'G', long)]
    get_attr: Option<String>,
    /// Set an attribute to --attr-value. Only `standby` is allowed.
    #[arg(short = 'S', long, requires = "attr_value")]
    set_attr: Option<String>,
    /// Delete an attribute. Only `standby` is allowed.
    #[arg(short = 'D', long)]
    delete_attr: Option<String>,
    /// Refused: use `tierce tickets grant`.
    #[arg(short, long)]
    grant: bool,
    /// Refused: use `tierce tickets revoke`.
    #[arg(short, long)]
    revoke: bool,
    /// Stop the dependent resources gracefully, but keep the ticket.
    #[arg(short, long)]
    standby: bool,
    /// Take the ticket out of standby.
    #[arg(short, long)]
    activate: bool,
    /// The value for --set-attr.
    #[arg(short = 'v', long, allow_hyphen_values = true)]
    attr_value: Option<String>,
    /// The value that --get-attr prints if the attribute is not set.
    #[arg(short, long, allow_hyphen_values = true)]
    default: Option<String>,
    /// Accepted for compatibility, and ignored.
    #[arg(short, long)]
    force: bool,
}

pub(super) fn crm_ticket(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: CrmTicketArgs = parse_args("crm_ticket", argv)?;
    let status = context.cib.root().child("status").and_then(|s| s.child("tickets"));
    let states = || status.into_iter().flat_map(|t| t.children_named("ticket_state"));
    let is_selected = |id: Option<&str>| args.ticket.as_deref().is_none_or(|name| id == Some(name));
    if args.info || args.raw {
        let tickets = states().filter(|t| is_selected(t.id()));
        let line = |t| if args.raw { ticket_id(t).to_owned() } else { format_ticket_line(t) };
        return Ok(CommandOutput::from_stdout(join_lines(tickets.map(line))));
    }
    if args.constraints {
        let constraints =
            context.cib.root().child("configuration").and_then(|c| c.child("constraints"));
        let matching = constraints.into_iter().flat_map(|c| c.children_named("rsc_ticket"));
        let matching = matching.filter(|u| is_selected(u.attr("ticket"))).map(Element::to_xml);
        return Ok(CommandOutput::from_stdout(format!(
            "Constraints XML:\n\n{}",
            join_lines(matching)
        )));
    }
    let Some(ticket) = args.ticket else {
        return Err(CommandError::Failed(Diagnosis::nothing_changed("--ticket NAME is required")));
    };
    let state = states().find(|t| t.id() == Some(&ticket));
    let missing =
        || CommandError::NotFound(format!("this site has no state for ticket {ticket:?}"));
    if args.query_xml {
        let state = state.ok_or_else(missing)?;
        return Ok(CommandOutput::from_stdout(format!("State XML:\n\n{}\n", state.to_xml())));
    }
    if let Some(name) = args.get_attr {
        let value = state.and_then(|t| t.attr(&name)).map(str::to_owned).or(args.default);
        let not_found = || CommandError::NotFound(format!("the ticket {ticket:?} has no {name:?}"));
        return Ok(CommandOutput::from_stdout(format!("{}\n", value.ok_or_else(not_found)?)));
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
        let hint = remedy!("use {grant}, {} or {}", Verb::TicketsMove, Verb::TicketsRevoke);
        return Err(CommandError::Forbidden(Diagnosis::nothing_changed(cause).with_remedy(hint)));
    }
    Ok(CommandOutput::from_status_changes(vec![StatusChange::TicketAttribute {
        ticket,
        attribute,
        value,
    }]))
}

fn ticket_id(ticket: Element<'_>) -> &str {
    ticket.id().unwrap_or_default()
}

fn format_ticket_line(ticket: Element<'_>) -> String {
    let granted = if is_true(ticket.attr("granted")) { "granted" } else { "revoked" };
    let standby = if is_true(ticket.attr("standby")) { " [standby]" } else { "" };
    format!("{}\t{granted}{standby}", ticket_id(ticket))
}
