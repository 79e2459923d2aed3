//! Everyday work on a cluster that would otherwise need an edit of its CIB, or a walk to a machine.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::json;
use tierce_agent::config::Config;
use tierce_cib::xml::Document;
use tierce_scheduler::{Explanation, schedule};
use tierce_site::commands::{Edit, Scope, call, edit};
use tierce_site::control::{Question, ask, membership, try_devices};

use super::{ROLE, done, failed, refused};
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::plain;
use crate::local::usual_config;
use crate::table::{Cell, Paint, Table};
use crate::{Ctx, approve};

/// Pause between two looks at a resource.
const LOOK: Duration = Duration::from_millis(100);

/// What can be done.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Tries all fence devices, and switches nothing. Clears old failures of those that answer.
    Devices,
    /// Switches a node on that has stayed off after a fencing.
    PowerOn {
        /// Its name.
        node: String,
    },
    /// Begins or ends maintenance, in which the cluster starts, stops and monitors nothing.
    Maintenance {
        /// Whether it begins or ends.
        #[arg(value_parser = ["on", "off"])]
        state: String,
        /// Only for this node.
        #[arg(long, conflicts_with = "resource")]
        node: Option<String>,
        /// Only for this resource.
        #[arg(long)]
        resource: Option<String>,
    },
    /// Stops a resource and what depends on it, and starts them again.
    Restart {
        /// Its id.
        resource: String,
        /// How long to wait for the stop, and again for the start.
        #[arg(long, value_name = "SECONDS", default_value_t = 120)]
        wait: u32,
    },
    /// Moves a resource to another node of this site. Of a promotable clone it moves the primary.
    Move {
        /// Its id.
        resource: String,
        /// The node that it prefers from now on.
        #[arg(long, value_name = "NODE", required_unless_present = "clear")]
        to: Option<String>,
        /// Remove the preference of an earlier move.
        #[arg(long, conflicts_with = "to")]
        clear: bool,
        /// How long to wait until it runs there.
        #[arg(long, value_name = "SECONDS", default_value_t = 120)]
        wait: u32,
    },
    /// Makes a resource depend on a ticket. Type it at each site.
    Tie {
        /// Its id.
        resource: String,
        /// The ticket.
        #[arg(long, required_unless_present = "none")]
        ticket: Option<String>,
        /// Say that it runs at every site on purpose.
        #[arg(long, conflicts_with = "ticket")]
        none: bool,
    },
    /// Removes a node from the CIB, with its constraints and its own fence devices.
    Remove {
        /// Its name.
        node: String,
    },
}

impl Command {
    /// What does the same with Pacemaker's nodes.
    pub(super) fn of_pacemaker(&self) -> String {
        match self {
            Self::Devices => "stonith_admin --query DEVICE".to_owned(),
            Self::PowerOn { node } => format!("stonith_admin --unfence {node}"),
            Self::Maintenance { .. } => "pcs node maintenance --help".to_owned(),
            Self::Restart { resource, .. } => format!("pcs resource restart {resource}"),
            Self::Move { resource, to: Some(to), .. } => {
                format!("pcs resource move {resource} {to}")
            }
            Self::Move { resource, .. } => format!("pcs resource clear {resource}"),
            Self::Tie { resource, .. } => format!("pcs constraint ticket add TICKET {resource}"),
            Self::Remove { node } => format!("pcs cluster node remove {node}"),
        }
    }
}

pub(super) fn run(ctx: &Ctx, socket: &Path, command: &Command) -> Result<Exit, Failure> {
    let change = |what| edit(socket, what).map_err(|why| refused(&why.to_string()));
    let sure = |question: String| approve::ordinary(ctx, &plain(&question));
    let text = match command {
        Command::Devices => return devices(ctx, socket),
        Command::PowerOn { node } => {
            ask(socket, &Question::PowerOn(node.clone())).map_err(|e| failed(&e))?;
            format!("{node} has power; tierce membership shows when it is back")
        }
        Command::Maintenance { state, node, resource } => {
            let (scope, who) = match (node, resource) {
                (Some(node), _) => (Scope::Node(node), node.as_str()),
                (_, Some(id)) => (Scope::Resource(id), id.as_str()),
                _ => (Scope::Cluster, "the cluster"),
            };
            change(Edit::Maintenance(scope, state == "on"))?;
            format!("maintenance of {who} is {state}")
        }
        Command::Restart { resource, wait } => {
            sure(format!("Restart {resource} and what depends on it?"))?;
            restart(socket, resource, *wait)?;
            format!("{resource} runs again")
        }
        Command::Move { resource, to: Some(to), wait, .. } => {
            running(socket, resource)?;
            sure(format!("Move {resource} to {to}?"))?;
            change(Edit::Prefer(resource, Some(to)))?;
            let there =
                |part: &Explanation| part.active_on.contains(to) && part.role != "Unpromoted";
            let undo = format!("tierce cluster move {resource} --clear");
            if !reaches(socket, resource, *wait, |parts| parts.iter().any(there))? {
                return Err(unfinished(
                    resource,
                    &format!("does not run on {to}"),
                    "it moves as soon as it can",
                    &undo,
                ));
            }
            format!("{resource} runs on {to}, and prefers that node until: {undo}")
        }
        Command::Move { resource, .. } => {
            change(Edit::Prefer(resource, None))?;
            format!("{resource} has no preference from a move")
        }
        Command::Tie { resource, ticket: Some(ticket), .. } => {
            let config = Config::load(&usual_config());
            if config.is_ok_and(|config| config.tickets.iter().all(|t| t.name != *ticket)) {
                return Err(refused(&format!(
                    "there is no ticket {ticket}; see tierce tickets list"
                )));
            }
            sure(format!("Stop {resource} here whenever this site does not hold {ticket}?"))?;
            change(Edit::Tie(resource, Some(ticket)))?;
            format!("{resource} depends on {ticket}")
        }
        Command::Tie { resource, .. } => {
            change(Edit::Tie(resource, None))?;
            format!("status no longer asks for a ticket for {resource}")
        }
        Command::Remove { node } => {
            if membership(socket).map_err(|e| failed(&e))?.nodes.iter().any(|n| n.name == *node) {
                return Err(Failure::new(
                    codes::UNSAFE,
                    format!("{} is still in site.toml", plain(node)),
                    "nothing was changed",
                    "tierce membership",
                    "stop tierce-site on it; on each other node delete it from site.toml and \
                     systemctl reload tierce-site; then repeat this",
                ));
            }
            sure(format!("Remove {node} with its constraints and fence devices?"))?;
            change(Edit::Remove(node))?;
            format!("the CIB has no node {node}; delete its address from agent.toml at all sites")
        }
    };
    done(ctx, &plain(&text))
}

fn crm_resource(socket: &Path, id: &str, words: &[&str]) -> Result<String, Failure> {
    let words: Vec<String> =
        ["-r", id].iter().chain(words).map(|word| (*word).to_owned()).collect();
    call("crm_resource", &words, socket).map_err(|why| refused(&why.to_string()))
}

fn devices(ctx: &Ctx, socket: &Path) -> Result<Exit, Failure> {
    let trials = try_devices(socket).map_err(|e| failed(&e))?;
    let mut table = Table::new(&["TRIED", "IS", "FOUND"]);
    for trial in &trials {
        let (word, paint) = if trial.works { ("good", Paint::Good) } else { ("bad", Paint::Bad) };
        table.row(vec![(&trial.of).into(), Cell::painted(word, paint), (&trial.found).into()]);
        if let Some(device) = trial.of.strip_prefix("device ").filter(|_| trial.works) {
            crm_resource(socket, device, &["--cleanup"])?;
        }
    }
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "trials": trials }))?;
    } else {
        ctx.out.text(&table.text(ctx.out.colour()))?;
    }
    Ok(if trials.iter().all(|trial| trial.works) { Exit::Ok } else { Exit::Unwell(codes::ERROR) })
}

fn restart(socket: &Path, id: &str, wait: u32) -> Result<(), Failure> {
    let before = running(socket, id)?;
    let role = crm_resource(socket, id, &["--meta", "-g", ROLE]).ok();
    eprintln!("{0} stops; if you interrupt this, type: tierce cluster start {0}", plain(id));
    crm_resource(socket, id, &["--meta", "-p", ROLE, "-v", "Stopped"])?;
    let stopped = reaches(socket, id, wait, |parts| active(parts) == 0);
    match role {
        Some(role) => crm_resource(socket, id, &["--meta", "-p", ROLE, "-v", role.trim()])?,
        None => crm_resource(socket, id, &["--meta", "-d", ROLE])?,
    };
    let what = if !stopped? {
        "has not stopped"
    } else if !reaches(socket, id, wait, |parts| active(parts) >= before)? {
        "has not started again"
    } else {
        return Ok(());
    };
    Err(unfinished(
        id,
        what,
        "it is enabled, as before",
        "remove the cause, then tierce cluster cleanup",
    ))
}

fn unfinished(id: &str, what: &str, effect: &str, next: &str) -> Failure {
    Failure::new(
        codes::ERROR,
        plain(&format!("{id} {what}")),
        effect,
        "tierce cluster status",
        plain(next),
    )
}

fn active(parts: &[Explanation]) -> usize {
    parts.iter().filter(|part| !part.active_on.is_empty()).count()
}

/// How many parts of a resource run; an error if none does.
fn running(socket: &Path, id: &str) -> Result<usize, Failure> {
    match active(&look(socket, id)?.0) {
        0 => Err(refused(&format!("no resource {id} runs at this site"))),
        parts => Ok(parts),
    }
}

/// Waits until the cluster has nothing left to do for a resource, and says whether it is as wanted.
fn reaches(
    socket: &Path,
    id: &str,
    seconds: u32,
    wanted: impl Fn(&[Explanation]) -> bool,
) -> Result<bool, Failure> {
    let until = Instant::now() + Duration::from_secs(seconds.into());
    loop {
        let (parts, busy) = look(socket, id)?;
        if !busy || Instant::now() >= until {
            return Ok(!busy && wanted(&parts));
        }
        std::thread::sleep(LOOK);
    }
}

/// The parts of a resource, and whether an operation of theirs is planned or under way.
fn look(socket: &Path, id: &str) -> Result<(Vec<Explanation>, bool), Failure> {
    let text = ask(socket, &Question::Cib).map_err(|e| failed(&e))?;
    let mut doc = Document::parse(text).map_err(|e| refused(&e.to_string()))?;
    let pending = doc.root().descendants().filter(|op| op.attr("op-status") == Some("-1"));
    let mut busy: Vec<String> =
        pending.filter_map(|op| Some(op.parent()?.id()?.to_owned())).collect();
    let plan =
        schedule(&mut doc, crate::simulate::clock()?).map_err(|e| refused(&e.to_string()))?;
    busy.extend(plan.jobs().into_iter().filter_map(|job| job.resource));
    let parts = plan.parts(id);
    let busy = parts
        .iter()
        .any(|part| busy.iter().any(|rsc| rsc.split(':').next() == part.split(':').next()));
    Ok((parts.iter().filter_map(|part| plan.explain(part)).collect(), busy))
}
