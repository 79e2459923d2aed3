//! `tierce data`: sets a database up, and does routine work on its copies.

mod config_file;
mod driver;
mod procedure;
mod restart;
mod setup;
mod upgrade;

use std::thread::sleep;
use std::time::Instant;

use clap::{Args, Subcommand};
use tierce_api::control::{ControlOp, CopyState, Maintenance};
use tierce_remedy::remedy;

use self::procedure::Procedure;
use crate::CliContext;
use crate::codes::Exit;
use crate::failure::Failure;
use crate::limits::{COPY_POLL_INTERVAL, COPY_REPORT_TIMEOUT};
use crate::tickets::confirm_and_submit;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Puts this machine's database under a ticket, or makes this machine its standby.
    ///
    /// Begin on the machine that has the data. It prints the command for the other machines.
    Setup(setup::SetupArgs),
    /// Leaves a copy's server to you. It still accepts no writes without the lease.
    Pause(CopyArgs),
    /// Ends the pause of a copy.
    Resume(CopyArgs),
    /// Restarts all copies in a safe order, for a changed setting or a minor upgrade.
    Restart(restart::RestartArgs),
    /// Upgrades this machine's PostgreSQL to a new major version. Begin at the primary.
    Upgrade(upgrade::UpgradeArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CopyArgs {
    /// The ticket.
    ticket: String,
    /// The copy, as SITE or SITE.NODE [default: this machine's].
    #[arg(long, value_name = "NAME")]
    copy: Option<String>,
}

pub(crate) fn run(ctx: &CliContext, command: DataCommand) -> Result<Exit, Failure> {
    match command {
        DataCommand::Setup(args) => setup::run(ctx, &args),
        DataCommand::Pause(args) => set_maintenance(ctx, args, Maintenance::Paused),
        DataCommand::Resume(args) => set_maintenance(ctx, args, Maintenance::Managed),
        DataCommand::Restart(args) => restart::run(ctx, &args),
        DataCommand::Upgrade(args) => upgrade::run(ctx, &args),
    }
}

fn set_maintenance(ctx: &CliContext, args: CopyArgs, state: Maintenance) -> Result<Exit, Failure> {
    let (procedure, name) = (Procedure::new(ctx, &args.ticket), args.ticket.clone());
    let copy = args.copy.map_or_else(|| procedure.local_copy(), Ok)?;
    if procedure.fetch_ticket()?.copies.iter().all(|known| known.site != copy) {
        let message = format!("{name} has no copy at {copy}");
        return Err(procedure.failure(message, remedy!("name one with --copy")));
    }
    let prompt = if state == Maintenance::Paused {
        format!("Tierce will not start or repair {name} at {copy}, or fail over to it. Go on?")
    } else {
        format!("Tierce will start and manage {name} at {copy} again. Go on?")
    };
    let request = ControlOp::MaintainCopy { name, copy: copy.clone(), state };
    let exit = confirm_and_submit(ctx, &procedure.client, &prompt, request)?;
    // The operator may stop the server next, which stalls commits while they still wait for it.
    // With `when-alone = "wait"`, they never cease to.
    let start = Instant::now();
    while state == Maintenance::Paused && start.elapsed() < COPY_REPORT_TIMEOUT {
        sleep(COPY_POLL_INTERVAL);
        if !procedure.fetch_copy(&copy).is_ok_and(|copy| copy.state == CopyState::Synchronous) {
            break;
        }
    }
    Ok(exit)
}
