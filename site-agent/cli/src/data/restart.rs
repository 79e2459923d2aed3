//! `tierce data restart`: restarts only standbys, and moves the primary out of the way.
//!
//! The database has a primary after each step, so an interrupted command leaves no outage.

use clap::Args;
use tierce_api::control::{ControlOp, CopyState, CopyView, Maintenance, TicketView};

use super::procedure::{CHANGE_WAIT_MS, Procedure, Report, is_following, site_of};
use crate::CliContext;
use crate::codes::Exit;
use crate::failure::Failure;

#[derive(Clone, Debug, Args)]
pub(crate) struct RestartArgs {
    /// The ticket.
    ticket: String,
    /// Restart only this standby, named as SITE or SITE.NODE.
    #[arg(long, value_name = "NAME")]
    copy: Option<String>,
    /// Leave the primary at the other site. Writes then pause once instead of twice.
    #[arg(long, conflicts_with = "copy")]
    one_way: bool,
    /// Show what would happen, and change nothing.
    #[arg(long)]
    plan: bool,
}

#[derive(Debug, PartialEq)]
enum Step<'a> {
    Restart(&'a str),
    MoveTo(&'a str),
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum RestartPlanError<'a> {
    #[error("the ticket has no such copy")]
    NoCopy,
    #[error("the copy at {0} is the primary; omit --copy to restart all copies")]
    Primary(&'a str),
    #[error("the copy at {0} is paused")]
    Paused(&'a str),
    #[error("the copy at {0} does not follow the primary")]
    NotFollowing(&'a str),
    #[error("no other site can serve while the primary restarts")]
    NoOtherSite,
}

/// A raised limit must reach the standbys before the primary, and a lowered one after it. So the
/// standbys restart both before and after the move.
fn plan_steps<'a>(
    ticket: &'a TicketView,
    args: &RestartArgs,
) -> Result<Vec<Step<'a>>, RestartPlanError<'a>> {
    let is_chosen = |copy: &&CopyView| args.copy.as_ref().is_none_or(|name| *name == copy.site);
    let copies = ticket.copies.iter().filter(is_chosen);
    copies.clone().next().ok_or(RestartPlanError::NoCopy)?;
    if let Some(copy) = copies.clone().find(|copy| copy.maintenance == Maintenance::Paused) {
        return Err(RestartPlanError::Paused(&copy.site));
    }
    let (primaries, standbys): (Vec<_>, Vec<_>) =
        copies.clone().partition(|copy| copy.state == CopyState::Primary);
    let mut steps: Vec<_> = standbys.iter().map(|copy| Step::Restart(&copy.site)).collect();
    let Some(primary) = primaries.first() else { return Ok(steps) };
    if args.copy.is_some() {
        return Err(RestartPlanError::Primary(&primary.site));
    }
    if let Some(copy) = standbys.iter().find(|copy| !is_following(copy)) {
        return Err(RestartPlanError::NotFollowing(&copy.site));
    }
    let original_site = site_of(&primary.site);
    let can_serve = |site: &&str| {
        *site != original_site && ticket.grant_blockers.get(*site).is_none_or(String::is_empty)
    };
    let mut sites = standbys.iter().map(|copy| site_of(&copy.site));
    let interim_site = sites.find(can_serve).ok_or(RestartPlanError::NoOtherSite)?;
    steps.push(Step::MoveTo(interim_site));
    steps.extend(
        copies.filter(|copy| copy.site != interim_site).map(|copy| Step::Restart(&copy.site)),
    );
    steps.extend((!args.one_way).then_some(Step::MoveTo(original_site)));
    Ok(steps)
}

pub(super) fn run(ctx: &CliContext, args: &RestartArgs) -> Result<Exit, Failure> {
    let procedure = Procedure::new(ctx, &args.ticket);
    let ticket = procedure.fetch_ticket()?;
    let steps = plan_steps(&ticket, args).map_err(|e| procedure.retryable_failure(e))?;
    let changes = steps.iter().map(|step| match step {
        Step::Restart(copy) => format!("restart the standby at {copy}"),
        Step::MoveTo(site) => format!("move the ticket to {site}; writes pause, and none is lost"),
    });
    let report = Report { changes: changes.collect(), ..Report::default() };
    if !procedure.confirm(&report, args.plan)? {
        return Ok(Exit::Ok);
    }
    procedure.effect.set("the remaining steps were left out");
    let mut has_moved = false;
    for step in steps {
        match step {
            // A site of many nodes chooses by itself which of its copies it promotes.
            Step::Restart(copy)
                if has_moved && procedure.fetch_copy(copy)?.state == CopyState::Primary => {}
            Step::Restart(copy) => restart_standby(&procedure, copy, ticket.site.is_some())?,
            Step::MoveTo(site) => {
                move_primary(&procedure, site, &ticket.copies)?;
                has_moved = true;
            }
        }
    }
    procedure.finish(report)
}

fn restart_standby(procedure: &Procedure<'_>, name: &str, is_held: bool) -> Result<(), Failure> {
    procedure.set_maintenance(name, Maintenance::Restarting)?;
    let copy = procedure.wait_for_copy(name, None, |copy| match copy.maintenance {
        Maintenance::Restarting => false,
        Maintenance::Managed if is_held => is_following(copy),
        Maintenance::Managed => {
            !matches!(copy.state, CopyState::Starting | CopyState::Stopped | CopyState::Unknown)
        }
        Maintenance::Paused | Maintenance::RestartFailed => true,
    })?;
    if copy.maintenance == Maintenance::Managed {
        return Ok(());
    }
    let message = format!("the copy at {name} has not restarted: {}", copy.detail);
    Err(procedure.retryable_failure(message))
}

fn move_primary(procedure: &Procedure<'_>, site: &str, copies: &[CopyView]) -> Result<(), Failure> {
    let (name, to, note) = (procedure.ticket.to_owned(), site.to_owned(), "restart".to_owned());
    procedure.submit(ControlOp::Move { name, to, note, wait_ms: CHANGE_WAIT_MS })?;
    for copy in copies {
        procedure.wait_for_copy(&copy.site, None, |copy| {
            is_following(copy) || copy.state == CopyState::Primary && site_of(&copy.site) == site
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use CopyState::{Lagging, Primary, Standby};
    use Step::{MoveTo, Restart};

    use super::*;

    #[test]
    fn primary_is_never_restarted_in_place() {
        let all = [Restart("a.2"), Restart("b"), MoveTo("b"), Restart("a.1"), Restart("a.2")];
        for (states, copy, expected) in [
            (&[Primary, Standby, Standby][..], None, Ok(all.into())),
            (&[Primary, Standby, Lagging], None, Err(RestartPlanError::NotFollowing("b"))),
            (&[Primary, Standby, Lagging], Some("b"), Ok(vec![Restart("b")])),
            (&[Primary, Standby], None, Err(RestartPlanError::NoOtherSite)),
            (&[Primary, Standby], Some("a.1"), Err(RestartPlanError::Primary("a.1"))),
            (&[Primary, Standby], Some("c"), Err(RestartPlanError::NoCopy)),
            (&[Standby, Standby], None, Ok(vec![Restart("a.1"), Restart("a.2")])),
        ] {
            let copies = ["a.1", "a.2", "b"].into_iter().zip(states).map(|(name, &state)| {
                CopyView { site: name.into(), state, streaming: true, ..CopyView::default() }
            });
            let ticket = TicketView { copies: copies.collect(), ..TicketView::default() };
            let copy = copy.map(str::to_owned);
            let args = RestartArgs { ticket: "db".into(), copy, one_way: true, plan: true };
            assert_eq!(plan_steps(&ticket, &args), expected);
        }
    }
}
