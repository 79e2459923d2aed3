//! `tierce sites`: lists the members, and changes their state or membership.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde_json::json;
use std::time::Duration;
use tierce_api::control::{ControlOp, Role, SiteState, StatusView};
use tierce_output::args::parse_name_value;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::CliContext;
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::confirm;
use crate::evacuate::{self, EvacuateArgs};
use crate::failure::Failure;
use crate::local;
use crate::status;
use crate::table::Table;
use crate::tickets::{confirm_and_submit, submit_change};

/// Arguments of `tierce sites`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SitesArgs {
    #[command(subcommand)]
    command: Option<SitesCommand>,
    /// List only this member, with the tickets that it holds.
    #[arg(long = "name", value_name = "NAME")]
    member_filter: Option<String>,
}

#[derive(Clone, Debug, Subcommand)]
enum SitesCommand {
    /// Sets the state or an attribute of a site.
    Set(SetArgs),
    /// Removes an attribute of a site.
    Unset {
        /// The site.
        site: String,
        /// The name of the attribute.
        name: String,
        /// Remove the attribute that was set for this ticket.
        #[arg(long, value_name = "TICKET")]
        ticket: Option<String>,
    },
    /// Moves all tickets of a site to other sites, in their order.
    Evacuate {
        #[command(flatten)]
        args: EvacuateArgs,
        /// Move all tickets to this site [default: the most preferred site that can take them].
        #[arg(long, value_name = "SITE")]
        to: Option<String>,
    },
    /// Returns the evacuated tickets to a site in their order, and ends its outage.
    Failback(EvacuateArgs),
    /// Confirms that a lost site is off. Check that first: this command switches nothing off.
    ConfirmOff {
        /// The lost site. Its tickets can then be granted to other sites.
        site: String,
        /// How you know that it is off. This is kept in the history.
        #[arg(long, value_name = "TEXT")]
        note: String,
    },
    /// Gives a vote to a new member, or to one that has come back with an empty store.
    Admit {
        /// The site or arbitrator.
        name: String,
    },
    /// Removes a site or an arbitrator from the cluster permanently.
    Remove {
        /// The site or arbitrator.
        name: String,
        /// Remove the site even if it holds tickets. Its services then stop.
        #[arg(long)]
        force: bool,
    },
    /// Lets this site continue alone, after all other members have been lost permanently.
    GoAlone {
        /// Continue even though the authority's folder is lost. An old member that comes back then
        /// stops only when it reaches this site, and it forgets that at each restart.
        #[arg(long)]
        without_authority: bool,
    },
}

/// The states that an operator can declare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SiteStateArg {
    /// The site is down for planned work, and gets no new tickets.
    Outage,
    /// The site is lost, and gets no new tickets.
    Disaster,
    /// The site is cut off on purpose, and gets no new tickets.
    Disconnect,
    /// The site is back in normal service.
    Clear,
}

impl SiteStateArg {
    fn to_site_state(self) -> SiteState {
        match self {
            SiteStateArg::Outage => SiteState::Outage,
            SiteStateArg::Disaster => SiteState::Disaster,
            SiteStateArg::Disconnect => SiteState::Disconnect,
            SiteStateArg::Clear => SiteState::Normal,
        }
    }
}

/// Arguments of `tierce sites set`.
#[derive(Clone, Debug, Args)]
#[command(
    group(ArgGroup::new("what").required(true).args(["state", "attribute"]))
)]
struct SetArgs {
    /// The site.
    site: String,
    /// Declare the state of the site. This does not move the tickets that it holds.
    #[arg(long, value_enum)]
    state: Option<SiteStateArg>,
    /// The reason for the new state, which is kept in the history.
    #[arg(long, value_name = "TEXT", default_value = "", conflicts_with = "attribute")]
    note: String,
    /// Set an attribute. A ticket can require an attribute of its holder.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    attribute: Option<(String, String)>,
    /// Set the attribute for this ticket only.
    #[arg(long, value_name = "TICKET", conflicts_with = "state")]
    ticket: Option<String>,
}

pub(crate) fn run(ctx: &CliContext, args: SitesArgs) -> Result<Exit, Failure> {
    let client = local::daemon_client(ctx);
    let Some(command) = args.command else {
        return list_members(ctx, &client, args.member_filter.as_deref());
    };
    if args.member_filter.is_some() {
        return Err(Failure::misplaced_option(Tierce::Sites, "--name"));
    }
    match command {
        SitesCommand::Set(SetArgs { site, state: Some(state), note, .. }) => {
            let state = state.to_site_state();
            let prompt = format!("{site} is declared: {state}");
            if state == SiteState::Disaster {
                confirm::confirm_by_typing_name(ctx, &prompt, &site)?;
            } else {
                confirm::confirm_change(ctx, &format!("{prompt}. Go on?"))?;
            }
            let request = ControlOp::DeclareSite { site, state, note };
            submit_change(ctx, &client, request, Duration::ZERO)
        }
        SitesCommand::Set(SetArgs { site, attribute, ticket, .. }) => {
            let (name, value) = attribute.expect("clap requires a state or an attribute");
            set_or_remove_site_attribute(ctx, &client, site, ticket, name, Some(value))
        }
        SitesCommand::Unset { site, name, ticket } => {
            set_or_remove_site_attribute(ctx, &client, site, ticket, name, None)
        }
        SitesCommand::Evacuate { args, to } => evacuate::evacuate(ctx, &client, args, to),
        SitesCommand::Failback(args) => evacuate::failback(ctx, &client, args),
        SitesCommand::ConfirmOff { site, note } => {
            let prompt = format!(
                "{site} will count as off, and its tickets start elsewhere. If it still runs, they \
                 run twice"
            );
            confirm::confirm_by_typing_name(ctx, &prompt, &site)?;
            submit_change(ctx, &client, ControlOp::ConfirmDown { site, note }, Duration::ZERO)
        }
        SitesCommand::Admit { name } => {
            let prompt = format!("{name} is admitted with an empty store and votes again. Go on?");
            confirm_and_submit(ctx, &client, &prompt, ControlOp::Admit { member: name })
        }
        SitesCommand::Remove { name, force } => {
            check_member_removable(&client.fetch_site_status()?, &name, force)?;
            let prompt = format!("{name} loses its vote for good, and must join anew to come back");
            confirm::confirm_by_typing_name(ctx, &prompt, &name)?;
            submit_change(ctx, &client, ControlOp::RemoveMember { member: name }, Duration::ZERO)
        }
        SitesCommand::GoAlone { without_authority } => {
            confirm_and_go_alone(ctx, &client, without_authority)
        }
    }
}

/// Asks for confirmation first. A `value` of `None` removes the attribute.
fn set_or_remove_site_attribute(
    ctx: &CliContext,
    client: &Client,
    site: String,
    ticket: Option<String>,
    name: String,
    value: Option<String>,
) -> Result<Exit, Failure> {
    let scope = ticket.as_deref().map_or_else(|| site.clone(), |t| format!("{t} at {site}"));
    let prompt = match &value {
        Some(value) => format!("Attribute {name} of {scope} becomes {value:?}. Go on?"),
        None => format!("Attribute {name} of {scope} is removed. Go on?"),
    };
    confirm_and_submit(ctx, client, &prompt, ControlOp::SetAttribute { site, ticket, name, value })
}

/// The last site can never be removed. A reachable site that holds tickets needs `force`.
fn check_member_removable(status: &StatusView, name: &str, force: bool) -> Result<(), Failure> {
    let refused = |message: String, hint: Remedy| {
        Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
            message,
            "nothing has changed",
            Tierce::Sites,
            hint,
        ))
    };
    let sites: Vec<_> = status.members.iter().filter(|m| m.role == Role::Site).collect();
    if let [last] = sites[..]
        && last.name == name
    {
        let hint = remedy!("admit another site first; to end the cluster, stop its daemons");
        return refused(format!("{name} is the last site"), hint);
    }
    let is_serving =
        sites.iter().any(|m| m.name == name && (m.connected || m.name == status.member));
    let held = status.tickets.iter().filter(|t| t.site.as_deref() == Some(name));
    let held: Vec<&str> = held.map(|t| t.name.as_str()).collect();
    if !held.is_empty() && is_serving && !force {
        let hint = remedy!("{}; or remove it with --force", Tierce::SitesEvacuate(&name));
        let message = format!("{name} holds {}: what runs there would stop", held.join(", "));
        return refused(message, hint);
    }
    Ok(())
}

fn confirm_and_go_alone(
    ctx: &CliContext,
    client: &Client,
    unsigned: bool,
) -> Result<Exit, Failure> {
    let status = client.fetch_site_status()?;
    let local_site = &status.member;
    let others = status.members.iter().map(|m| m.name.as_str()).filter(|n| n != local_site);
    let others = others.collect::<Vec<_>>().join(", ");
    let unsigned_risk = "Without the authority, an old member forgets at each restart that it was \
                         given up,\nand it does not tell the others.";
    let risk = format!(
        "Risk: if a majority of the old members ({others}) returns while it is cut off from\n\
         {local_site}, the services run at two sites. No protocol can prevent that. Exclude it \
         first:\n\
         - keep the power of their machines off, or\n\
         - switch them off with their fence devices, or\n\
         - wipe their disks.\n{}",
        if unsigned { unsigned_risk } else { "" }
    );
    let prompt = format!("{local_site} will decide alone, and {others} lose their votes for good");
    confirm::warn_and_confirm_by_typing_name(ctx, &risk, &prompt, local_site)?;
    submit_change(ctx, client, ControlOp::GoAlone { unsigned }, Duration::ZERO)
}

fn list_members(
    ctx: &CliContext,
    client: &Client,
    member_filter: Option<&str>,
) -> Result<Exit, Failure> {
    let mut status = client.fetch_site_status()?;
    if let Some(name) = member_filter {
        status.members.retain(|m| m.name == name);
        status.tickets.retain(|t| t.site.as_deref() == Some(name));
        if status.members.is_empty() {
            return Err(Failure::new(
                codes::NOT_FOUND,
                format!("there is no member {name}"),
                "nothing was changed",
                Tierce::Sites,
                remedy!("use a name of that list"),
            ));
        }
    }
    if ctx.out.is_machine_readable() {
        let view = match member_filter {
            None => json!({ "members": status.members }),
            Some(_) => json!({ "members": status.members, "tickets": status.tickets }),
        };
        ctx.out.print_serialized(&view)?;
        return Ok(Exit::Ok);
    }
    let wide = ctx.out.is_wide() || member_filter.is_some();
    let mut text = status::members_table(&status.members, wide).render(ctx.out.uses_colour());
    if member_filter.is_some() {
        let mut table = Table::new(&["HOLDS", "STATE", "TERM"]);
        for t in &status.tickets {
            table.push_row(vec![(&t.name).into(), t.state.word().into(), t.term.into()]);
        }
        text.push('\n');
        text.push_str(&table.render(ctx.out.uses_colour()));
    }
    ctx.out.print(&text)?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use tierce_api::control::{MemberView, TicketView};

    use super::*;

    #[test]
    fn removal_rejects_last_site_and_needs_force_for_holder() {
        let member = |name: &str, role: &str, connected| MemberView {
            name: name.to_owned(),
            role: role.parse().unwrap(),
            connected,
            ..MemberView::default()
        };
        let web =
            TicketView { name: "web".into(), site: Some("rome".into()), ..TicketView::default() };
        let mut status = StatusView {
            member: "paris".into(),
            members: vec![
                member("paris", "site", false),
                member("rome", "site", true),
                member("zurich", "arbitrator", true),
            ],
            tickets: vec![web],
            ..StatusView::default()
        };
        assert!(check_member_removable(&status, "rome", false).is_err());
        assert!(check_member_removable(&status, "rome", true).is_ok());
        assert!(check_member_removable(&status, "paris", false).is_ok());
        status.members[1].connected = false;
        assert!(
            check_member_removable(&status, "rome", false).is_ok(),
            "a disconnected site needs no force"
        );
        status.members.remove(1);
        assert!(check_member_removable(&status, "paris", true).is_err());
        assert!(check_member_removable(&status, "zurich", false).is_ok());
    }
}
