//! `tierce alerts`: lists or tests the programs that are notified of events. These are the
//! `[[alert]]` hooks in agent.toml, and the alert agents in the CIB.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_api::control::AlertHookView;
use tierce_api::query::GetAlerts;
use tierce_remedy::Tierce;

use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::table::{Cell, Table, Tone};
use crate::{CliContext, local, node};

/// How long `tierce alerts test` waits unless `--timeout` is given. It is long enough for all
/// retries of a hook that hangs.
const DEFAULT_ALERT_TEST_TIMEOUT: Duration = Duration::from_mins(2);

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

pub(crate) fn run(ctx: &CliContext, args: &AlertsArgs) -> Result<Exit, Failure> {
    let test = matches!(args.command, Some(AlertsCommand::Test));
    let (started_at, mut alerts, mut last_printed) =
        (Instant::now(), query_hooks(ctx, test)?, String::new());
    while test && started_at.elapsed() < ctx.globals.timeout.unwrap_or(DEFAULT_ALERT_TEST_TIMEOUT) {
        let busy = alerts.all_hooks().filter(|hook| hook.waiting > 0);
        let describe = |hook: &AlertHookView| match &hook.last_failure {
            Some(error) => format!("{} (its last run has failed: {error})", hook.name),
            None => hook.name.clone(),
        };
        let busy = busy.map(describe).collect::<Vec<_>>().join(", ");
        if busy.is_empty() {
            break;
        }
        if busy != last_printed {
            eprintln!("waiting for {}", crate::format::escape_controls(&busy));
            last_printed = busy;
        }
        std::thread::sleep(Duration::from_millis(200));
        alerts = query_hooks(ctx, false)?;
    }
    let hooks = || alerts.all_hooks();
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(
            &json!({ "alerts": alerts.agent_hooks, "cibAlerts": alerts.cib_hooks }),
        )?;
    } else if hooks().count() == 0 {
        ctx.out.print_line(&format!(
            "this site has no alerts; add [[alert]] to agent.toml, then: {}",
            Tierce::ConfigReload
        ))?;
    } else {
        ctx.out.print(&hook_table(&alerts).render(ctx.out.uses_colour()))?;
    }
    Ok(match () {
        () if !test => Exit::Ok,
        () if hooks().count() == 0 => Exit::Unhealthy(codes::NOT_FOUND),
        () if hooks().any(|hook| hook.last_failure.is_some()) => Exit::Unhealthy(codes::ERROR),
        () if hooks().any(|hook| hook.waiting > 0) => Exit::Unhealthy(codes::TIMEOUT),
        () => Exit::Ok,
    })
}

struct AlertHooks {
    /// The `[[alert]]` entries of agent.toml.
    agent_hooks: Vec<AlertHookView>,
    /// Empty on a machine without a node process.
    cib_hooks: Vec<AlertHookView>,
}

impl AlertHooks {
    fn all_hooks(&self) -> impl Iterator<Item = &AlertHookView> {
        self.agent_hooks.iter().chain(&self.cib_hooks)
    }
}

/// With `test`, the daemons also send a test event through every hook.
fn query_hooks(ctx: &CliContext, test: bool) -> Result<AlertHooks, Failure> {
    let hooks = local::daemon_client(ctx).query(GetAlerts { test })?;
    let socket = node::socket_path(ctx);
    let cib_hooks =
        socket.exists().then(|| tierce_cluster::control::query_alert_agents(&socket, test));
    let cib_hooks = cib_hooks.transpose().map_err(|e| node::failure_from_control_error(&e))?;
    Ok(AlertHooks { agent_hooks: hooks, cib_hooks: cib_hooks.unwrap_or_default() })
}

fn hook_table(alerts: &AlertHooks) -> Table {
    let mut table = Table::new(&["ALERT", "IN", "SENT", "LOST", "WAITING", "STATE", "OUTPUT"]);
    for (origin, hooks) in [("agent.toml", &alerts.agent_hooks), ("CIB", &alerts.cib_hooks)] {
        for hook in hooks {
            let mut row: Vec<Cell> = vec![(&hook.name).into(), origin.to_owned().into()];
            row.extend([hook.sent, hook.lost, hook.waiting].map(|n| Cell::from(n.to_string())));
            row.push(match &hook.last_failure {
                Some(error) => Cell::with_tone(&format!("fails: {error}"), Tone::Bad),
                None if hook.sent == 0 => "untried".to_owned().into(),
                None => Cell::with_tone("works", Tone::Good),
            });
            row.push((&hook.last_output).into());
            table.push_row(row);
        }
    }
    table
}
