//! `tierce alerts`: the hooks of the agent, and the alert agents of this node's CIB.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_api::control::HookView;
use tierce_api::query::GetAlerts;
use tierce_remedy::Tierce;

use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::table::{Cell, Paint, Table};
use crate::{Ctx, local, node};

/// How long a test waits without `--timeout`. It covers all attempts of a hook that hangs.
const PATIENCE: Duration = Duration::from_mins(2);

/// Without a command, `tierce alerts` lists the alerts.
#[derive(Clone, Debug, Args)]
pub(crate) struct AlertsArgs {
    #[command(subcommand)]
    command: Option<AlertsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum AlertsCommand {
    /// Sends a test event through every alert, and waits for the results. A success clears an
    /// earlier failure.
    Test,
}

pub(crate) fn run(ctx: &Ctx, args: &AlertsArgs) -> Result<Exit, Failure> {
    let test = matches!(args.command, Some(AlertsCommand::Test));
    let (begun, mut all, mut shown) = (Instant::now(), look(ctx, test)?, String::new());
    while test && begun.elapsed() < ctx.globals.timeout.unwrap_or(PATIENCE) {
        let busy = all.iter().flatten().filter(|hook| hook.waiting > 0);
        let named = |hook: &HookView| match &hook.failure {
            Some(how) => format!("{} (its last run has failed: {how})", hook.name),
            None => hook.name.clone(),
        };
        let busy = busy.map(named).collect::<Vec<_>>().join(", ");
        if busy.is_empty() {
            break;
        }
        if busy != shown {
            eprintln!("waiting for {}", crate::format::plain(&busy));
            shown = busy;
        }
        std::thread::sleep(Duration::from_millis(200));
        all = look(ctx, false)?;
    }
    let hooks = || all.iter().flatten();
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "alerts": all[0], "cibAlerts": all[1] }))?;
    } else if hooks().count() == 0 {
        ctx.out.line(&format!(
            "this site has no alerts; add [[alert]] to agent.toml, then: {}",
            Tierce::ConfigReload
        ))?;
    } else {
        ctx.out.text(&table(&all).text(ctx.out.colour()))?;
    }
    Ok(match () {
        () if !test => Exit::Ok,
        () if hooks().count() == 0 => Exit::Unwell(codes::NO_SUCH),
        () if hooks().any(|hook| hook.failure.is_some()) => Exit::Unwell(codes::ERROR),
        () if hooks().any(|hook| hook.waiting > 0) => Exit::Unwell(codes::TIMEOUT),
        () => Exit::Ok,
    })
}

/// The hooks of the agent, and those of the node.
fn look(ctx: &Ctx, test: bool) -> Result<[Vec<HookView>; 2], Failure> {
    let hooks = local::client(ctx).look(GetAlerts { test })?;
    let socket = node::socket(ctx);
    let of_node = socket.exists().then(|| tierce_cluster::control::alerts(&socket, test));
    Ok([hooks, of_node.transpose().map_err(|e| node::failed(&e))?.unwrap_or_default()])
}

fn table(all: &[Vec<HookView>; 2]) -> Table {
    let mut table = Table::new(&["ALERT", "IN", "SENT", "LOST", "WAITING", "STATE", "OUTPUT"]);
    for (place, hooks) in ["agent.toml", "CIB"].into_iter().zip(all) {
        for hook in hooks {
            let mut row: Vec<Cell> = vec![(&hook.name).into(), place.to_owned().into()];
            row.extend([hook.sent, hook.lost, hook.waiting].map(|n| Cell::from(n.to_string())));
            row.push(match &hook.failure {
                Some(how) => Cell::painted(&format!("fails: {how}"), Paint::Bad),
                None if hook.sent == 0 => "untried".to_owned().into(),
                None => Cell::painted("works", Paint::Good),
            });
            row.push((&hook.output).into());
            table.row(row);
        }
    }
    table
}
