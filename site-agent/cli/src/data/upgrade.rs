//! `tierce data upgrade`: converts the primary to a new major version, or seeds a standby from it.

use clap::Args;
use tierce_api::control::{ControlOp, CopyState, CopyView, Maintenance};
use tierce_driver_protocol::setup::UpgradeRequest;
use tierce_output::args::parse_name_value;
use tierce_remedy::{Tierce, remedy};

use super::config_file::{ConfigEdit, inline_table};
use super::procedure::{CHANGE_WAIT_MS, Procedure, Report, is_following};
use crate::CliContext;
use crate::codes::Exit;
use crate::config::load_config;
use crate::failure::Failure;
use crate::local::default_config_path;

#[derive(Clone, Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// The ticket.
    ticket: String,
    /// A parameter in which the new server differs, such as directory=/var/lib/postgresql/18/main.
    /// May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value, required = true)]
    param: Vec<(String, String)>,
    /// Check that the versions are compatible, show what would happen, and change nothing.
    #[arg(long)]
    plan: bool,
}

pub(super) fn run(ctx: &CliContext, args: &UpgradeArgs) -> Result<Exit, Failure> {
    let (procedure, name) = (Procedure::new(ctx, &args.ticket), &args.ticket);
    let config = load_config(&default_config_path())?;
    let data = config.ticket(name).and_then(|ticket| ticket.data.as_ref());
    let data =
        data.ok_or_else(|| procedure.retryable_failure("the ticket has no [ticket.data]"))?;
    let copies = procedure.fetch_ticket()?.copies;
    let local = procedure.fetch_copy(&procedure.local_copy()?)?;
    let is_source = local.state == CopyState::Primary;
    let is_left_behind = local.maintenance == Maintenance::Paused
        && local.lag.is_none()
        && copies.iter().any(|copy| copy.state == CopyState::Primary);
    if !is_source && !is_left_behind {
        let next = remedy!("type it on the primary's machine first; a standby must stay paused");
        return Err(procedure.failure("this machine has no copy that awaits an upgrade", next));
    }
    if is_source && let Some(copy) = copies.iter().find(|c| c.maintenance == Maintenance::Paused) {
        let message = format!("the copy at {} is paused", copy.site);
        return Err(procedure.failure(message, Tierce::DataResume(name, &copy.site)));
    }
    let (old_params, mut new_params) = (data.params.clone(), data.params.clone());
    new_params.extend(args.param.iter().cloned());
    let edit = ConfigEdit::new(&procedure, &[("params", inline_table(&new_params))])?;
    let request = UpgradeRequest { old_params, new_params, is_source, apply: false };
    let plan = procedure.call_driver("upgrade", data.driver.as_str(), &request)?;
    let mut changes = plan.changes.clone();
    changes.push(format!("name the new server in {}", edit.path.display()));
    if is_source {
        changes.insert(0, "revoke the ticket, and pause all copies; the outage begins".to_owned());
        changes.push("grant the ticket here; the outage ends".to_owned());
    } else {
        changes.push("resume this copy, and seed it from the primary".to_owned());
    }
    let mut report = Report { server: Some(plan.server.clone()), changes, ..Report::default() };
    if !procedure.confirm(&report, args.plan)? {
        return Ok(Exit::Ok);
    }
    let switch_server = || {
        let request = UpgradeRequest { apply: true, ..request };
        procedure.call_driver("upgrade", data.driver.as_str(), &request)?;
        edit.apply(&procedure)
    };
    if is_source {
        upgrade_primary(&procedure, &local.site, &copies, switch_server)?;
        report.next = remedy!("type the same command at each standby; until then, none takes over");
    } else {
        procedure.effect.set("the primary serves without this standby");
        switch_server()?;
        procedure.set_maintenance(&local.site, Maintenance::Managed)?;
        procedure.wait_for_copy(&local.site, Some(&plan), is_following)?;
    }
    procedure.finish(report)
}

/// Lets the old version serve again if `switch_server` fails.
fn upgrade_primary(
    procedure: &Procedure<'_>,
    local: &str,
    copies: &[CopyView],
    switch_server: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let set_all =
        |state| copies.iter().try_for_each(|copy| procedure.set_maintenance(&copy.site, state));
    let wait_for = |state| procedure.wait_for_copy(local, None, |copy| copy.state == state);
    if procedure.fetch_copy(local)?.state != CopyState::Primary {
        return Err(procedure.retryable_failure("the primary has moved since the plan"));
    }
    procedure.effect.set("nobody may serve until you resume the copies and grant the ticket");
    let (name, note) = (procedure.ticket.to_owned(), "major upgrade".to_owned());
    procedure.submit(ControlOp::Revoke { name, note, wait_ms: CHANGE_WAIT_MS })?;
    wait_for(CopyState::Standby)?;
    set_all(Maintenance::Paused)?;
    // The ticket can still have moved just before the revoke.
    let has_all_writes = procedure.fetch_copy(local)?.lag == Some(0);
    if !has_all_writes || procedure.fetch_ticket()?.site.is_some() {
        set_all(Maintenance::Managed)?;
        return Err(procedure.retryable_failure("another copy has become the primary meanwhile"));
    }
    if let Err(mut failure) = switch_server() {
        eprintln!("the upgrade has failed; going back to the old version");
        let rollback = set_all(Maintenance::Managed)
            .and_then(|()| wait_for(CopyState::Standby))
            .and_then(|_| procedure.grant(local));
        if rollback.is_ok() {
            "the old version serves again".clone_into(&mut failure.view.effect);
        }
        return Err(failure);
    }
    procedure.effect.set("the data is converted, but it may not be served yet");
    procedure.set_maintenance(local, Maintenance::Managed)?;
    // The converted data has a new identity, so the ledger takes it for another database.
    wait_for(CopyState::Diverged)?;
    procedure.grant_as_source(local)?;
    wait_for(CopyState::Primary).map(drop)
}
