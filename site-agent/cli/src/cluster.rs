//! `tierce cluster`: the nodes of this site and what runs on them, looked at and changed.

mod daily;
mod keygen;
mod push;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_agent::runner::{Concern, cluster_faults};
use tierce_cib::xml::{Document, Element};
use tierce_site::commands::{Edit, call, edit};
use tierce_site::control::{ControlError, Question, USUAL_SOCKET, ask, fencings, state};
use tierce_site::view::FencingView;
use tierce_site::{State, concerns};
use tierce_wire::finding::Severity;

use crate::Ctx;
use crate::approve;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::{plain, utc};
use crate::local::has_own_nodes;
use crate::table::Paint;

/// Pacemaker's name for what people want of a resource.
const ROLE: &str = "target-role";

/// What is done, and which node is asked.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
    /// Control socket of the site's node.
    #[arg(long, global = true, value_name = "PATH", env = "TIERCE_SITE_SOCKET", default_value = USUAL_SOCKET)]
    node_socket: PathBuf,
}

/// What can be done.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Nodes, resources and failures, and what somebody should look at.
    Status,
    /// The CIB as this node has it.
    Cib,
    /// Gives the site another configuration: checked, compared, and taken when every node has it.
    Push {
        /// A CIB, as `tierce cluster cib` shows it; its status is ignored.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Only check and show what would change.
        #[arg(long)]
        dry_run: bool,
        /// Take it although something speaks against it; what follows from that is said first.
        #[arg(long)]
        force: bool,
    },
    /// Makes a key for the site's ring. Whoever has it is root on every node.
    Keygen {
        /// The file; one that is there already stays as it is.
        #[arg(long, value_name = "FILE", default_value = "/etc/tierce/site.key")]
        to: PathBuf,
    },
    /// Starts a resource that `tierce cluster stop` has stopped.
    Start {
        /// Its id.
        #[arg(value_name = "RESOURCE")]
        resource: String,
    },
    /// Stops a resource on all nodes, until `tierce cluster start`. The site keeps its tickets.
    Stop {
        /// Its id.
        #[arg(value_name = "RESOURCE")]
        resource: String,
    },
    /// Moves everything away from a node, until it is online again.
    Standby {
        /// Its name.
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Lets a node have resources again.
    Online {
        /// Its name.
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Has a node switched off and on again; what it runs goes elsewhere first as soon as it is
    /// off.
    Fence {
        /// Its name.
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Says that a node is off, where no device can: only after you have looked at the machine.
    Down {
        /// Its name.
        #[arg(value_name = "NODE")]
        node: String,
        /// How you know; it is kept with your name.
        #[arg(long, value_name = "TEXT")]
        note: String,
        /// Who says so.
        #[arg(long, value_name = "NAME", env = "USER")]
        by: Option<String>,
        /// Although a device says that the machine has power.
        #[arg(long)]
        although_on: bool,
    },
    /// Nodes that were switched off, or should have been: by whom, why, and what proves it. Each
    /// node of a site knows the last ones of all.
    Fencings,
    #[command(flatten)]
    Daily(daily::Command),
    /// Forgets failures, and looks anew how resources are.
    Cleanup {
        /// Of this resource; without it, of all.
        #[arg(value_name = "RESOURCE")]
        resource: Option<String>,
    },
}

/// Does it.
pub(crate) fn run(ctx: &Ctx, args: &ClusterArgs) -> Result<Exit, Failure> {
    let socket = &args.node_socket;
    if let Some(instead) = of_pacemaker(&args.command) {
        has_own_nodes(socket, &instead)?;
    }
    let agent = |name: &str, words: &[&str]| {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        call(name, &words, socket).map_err(|why| refused(&why.to_string()))
    };
    let known = |node: &str| {
        let text = ask(socket, &Question::Cib).map_err(|e| failed(&e))?;
        let doc = Document::parse(text).map_err(|e| refused(&e.to_string()))?;
        let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
        let names: BTreeSet<String> = nodes
            .into_iter()
            .flat_map(|nodes| nodes.children_named("node"))
            .filter_map(|node| node.attr("uname").map(str::to_owned))
            .collect();
        if names.contains(node) {
            return Ok(doc);
        }
        let names: Vec<String> = names.iter().map(|name| plain(name)).collect();
        let (what, nodes) = (format!("there is no node {}", plain(node)), names.join(", "));
        let safer = format!("name one of: {nodes}");
        Err(Failure::new(
            codes::NO_SUCH,
            what,
            "nothing was changed",
            "tierce cluster status",
            safer,
        ))
    };
    match &args.command {
        ClusterCommand::Status => {
            let state = state(socket).map_err(|e| failed(&e))?;
            let text = ask(socket, &Question::Cib).map_err(|e| failed(&e))?;
            let cib = Document::parse(text).map_err(|e| refused(&e.to_string()))?;
            status(ctx, &state, &agent("crm_mon", &["-1"])?, &cib)
        }
        ClusterCommand::Cib => {
            let text = ask(socket, &Question::Cib).map_err(|e| failed(&e))?;
            if ctx.out.is_json() {
                ctx.out.json(&json!({ "xml": text }))?;
            } else {
                ctx.out.text(&text)?;
            }
            Ok(Exit::Ok)
        }
        ClusterCommand::Push { file, dry_run, force } => {
            push::push(ctx, socket, file, *dry_run, *force)
        }
        ClusterCommand::Daily(command) => daily::run(ctx, socket, command),
        ClusterCommand::Keygen { to } => keygen::keygen(ctx, to),
        ClusterCommand::Start { resource } => {
            edit(socket, Edit::Enable(resource)).map_err(|why| refused(&why.to_string()))?;
            done(ctx, &format!("{} may run; tierce cluster status shows it", plain(resource)))
        }
        ClusterCommand::Stop { resource } => {
            approve::ordinary(ctx, &format!("Stop {} on all nodes?", plain(resource)))?;
            let words = ["-r", resource, "--meta", "--set-parameter", ROLE, "-v", "Stopped"];
            agent("crm_resource", &words)?;
            let shown = plain(resource);
            done(ctx, &format!("{shown} stops; tierce cluster start {shown} starts it again"))
        }
        ClusterCommand::Standby { node } => {
            let (question, result) = standby(&known(node)?, node);
            approve::ordinary(ctx, &plain(&question))?;
            agent("crm_attribute", &["--node", node, "--name", "standby", "--update", "on"])?;
            done(ctx, &plain(&result))
        }
        ClusterCommand::Online { node } => {
            known(node)?;
            agent("crm_attribute", &["--node", node, "--name", "standby", "--delete"])?;
            done(ctx, &format!("{} may have resources again", plain(node)))
        }
        ClusterCommand::Fence { node } => {
            known(node)?;
            let shown = plain(node);
            approve::grave(
                ctx,
                &format!("{shown} loses its power, with all that runs there"),
                node,
            )?;
            ask(socket, &Question::Fence(node.clone())).map_err(|e| failed(&e))?;
            let text =
                format!("{shown} is being switched off; tierce cluster fencings says how it ends");
            done(ctx, &text)
        }
        ClusterCommand::Down { node, note, by, although_on } => {
            known(node)?;
            let shown = plain(node);
            let what = format!(
                "{shown} counts as off from now on, and what it ran starts elsewhere: if it runs, twice"
            );
            approve::grave(ctx, &what, node)?;
            let by = by.clone().unwrap_or_else(tierce_console::evidence::report::operator);
            let (node, note) = (node.clone(), note.clone());
            let said = Question::Down { node, by, note, although_on: *although_on };
            ask(socket, &said).map_err(|e| failed(&e))?;
            done(ctx, &format!("the site takes {shown} for off"))
        }
        ClusterCommand::Fencings => {
            let all = fencings(socket).map_err(|e| failed(&e))?;
            if ctx.out.is_json() {
                ctx.out.json(&json!({ "fencings": all }))?;
            } else {
                ctx.out.text(&history(&all, ctx.out.colour()))?;
            }
            Ok(Exit::Ok)
        }
        ClusterCommand::Cleanup { resource } => {
            let which = resource.iter().flat_map(|r| ["--resource", r.as_str()]);
            let words: Vec<&str> = std::iter::once("--cleanup").chain(which).collect();
            agent("crm_resource", &words)?;
            done(ctx, "failures are forgotten, and what had failed is probed again")
        }
    }
}

/// What is asked before a node goes on standby, and what is said afterwards.
fn standby(cib: &Document, node: &str) -> (String, String) {
    if concerns::usable(cib) == [node] {
        let stops = "no other node is online, so every service of this site stops";
        return (
            format!("Put {node} on standby? Then {stops}."),
            format!("{stops}; to undo it: tierce cluster online {node}"),
        );
    }
    (
        format!("Move everything away from {node}?"),
        format!("{node} gives its resources away; tierce cluster status shows it"),
    )
}

/// What does the same with Pacemaker's nodes.
fn of_pacemaker(command: &ClusterCommand) -> Option<String> {
    Some(match command {
        ClusterCommand::Daily(command) => command.of_pacemaker(),
        ClusterCommand::Keygen { .. } => return None,
        ClusterCommand::Status => "crm_mon -1, or pcs status".to_owned(),
        ClusterCommand::Cib => "cibadmin --query".to_owned(),
        ClusterCommand::Push { file, .. } => {
            format!("cibadmin --replace --xml-file {}", file.display())
        }
        ClusterCommand::Start { resource } => format!("pcs resource enable {resource}"),
        ClusterCommand::Stop { resource } => format!("pcs resource disable {resource}"),
        ClusterCommand::Standby { node } => format!("crm_standby --node {node} --update on"),
        ClusterCommand::Online { node } => format!("crm_standby --node {node} --delete"),
        ClusterCommand::Fence { node } => format!("stonith_admin --reboot {node}"),
        ClusterCommand::Down { node, .. } => format!("stonith_admin --confirm {node}"),
        ClusterCommand::Fencings => "stonith_admin --history '*'".to_owned(),
        ClusterCommand::Cleanup { resource: None } => "crm_resource --cleanup".to_owned(),
        ClusterCommand::Cleanup { resource: Some(resource) } => {
            format!("crm_resource --cleanup --resource {resource}")
        }
    })
}

fn done(ctx: &Ctx, text: &str) -> Result<Exit, Failure> {
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "done": text }))?;
    } else {
        ctx.out.line(text)?;
    }
    Ok(Exit::Ok)
}

fn failed(e: &ControlError) -> Failure {
    let code = match e {
        ControlError::Nobody { .. } => codes::NOT_CONNECTED,
        ControlError::Refused(_) => codes::ERROR,
    };
    Failure::sentence(code, &e.to_string(), "journalctl -u tierce-site")
}

fn refused(why: &str) -> Failure {
    Failure::new(
        codes::ERROR,
        plain(why),
        "nothing was changed",
        "tierce cluster status",
        "see the reason",
    )
}

/// Actions that have failed since somebody cleaned up, in a line each.
fn failures(cib: &Document) -> Vec<String> {
    let status = cib.root().child("status").into_iter();
    let nodes = status.flat_map(|status| status.children_named("node_state"));
    let mut lines = Vec::new();
    for node in nodes {
        let last = |e: &Element<'_>| e.id().is_some_and(|id| id.ends_with("_last_failure_0"));
        for failed in node.descendants().filter(last) {
            let word = |name| failed.attr(name).unwrap_or_default();
            let rsc = failed.id().and_then(|id| id.strip_suffix("_last_failure_0"));
            let reason = match word("exit-reason") {
                "" => format!("it returned {}", word("rc-code")),
                reason => reason.to_owned(),
            };
            lines.push(format!(
                "{} of {} on {}: {reason}",
                word("operation"),
                rsc.unwrap_or_default(),
                node.attr("uname").unwrap_or_default(),
            ));
        }
    }
    lines
}

/// One sentence first: how it is, why, and what next.
fn status(ctx: &Ctx, state: &State, shown: &str, cib: &Document) -> Result<Exit, Failure> {
    let failures = &failures(cib);
    let exit = if state.quorate { Exit::Ok } else { Exit::Unwell(codes::NO_QUORUM) };
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "state": state, "text": shown, "failures": failures }))?;
        return Ok(exit);
    }
    if state.quorate && state.role != "joining" {
        ctx.out.text(&faults(cib, ctx.out.colour()))?;
    }
    ctx.out.text(&text(state, shown, failures, ctx.out.colour()))?;
    Ok(exit)
}

/// What is wrong, each with the command that helps.
fn faults(cib: &Document, colour: bool) -> String {
    let mut text = String::new();
    for (severity, Concern { what, next }) in cluster_faults(cib) {
        let paint = if severity == Severity::Degraded { Paint::Warn } else { Paint::Bad };
        let word = paint.put(severity.word(), colour);
        let _ = writeln!(text, "{word}: {}\nnext: {}", plain(&what), plain(&next));
    }
    text
}

fn text(state: &State, shown: &str, failures: &[String], colour: bool) -> String {
    let node = plain(&state.node);
    let members: Vec<String> = state.members.iter().map(|name| plain(name)).collect();
    let mut text = if state.role == "joining" {
        format!(
            "{}: {node} has no copy of the CIB yet; it comes from the others\n",
            Paint::Bad.put("joining", colour)
        )
    } else if state.quorate {
        format!("{}: the ring has {}\n", Paint::Good.put("quorate", colour), members.join(", "))
    } else {
        format!(
            "{}: the ring has only {}, so nothing starts\nnext: tierce membership\n",
            Paint::Bad.put("without quorum", colour),
            members.join(", ")
        )
    };
    if let Some(acting) = state.acting.as_ref().filter(|_| state.quorate) {
        let _ = writeln!(text, "The agent on {} acts for this site.", plain(acting));
    }
    for spared in &state.spared {
        let _ = writeln!(text, "{} {}", Paint::Bad.put("not fenced:", colour), plain(spared));
    }
    if !failures.is_empty() {
        let failed = Paint::Bad.put("failed:", colour);
        let _ = writeln!(text, "{failed} tierce cluster cleanup forgets it and tries again");
    }
    for failure in failures {
        let _ = writeln!(text, "  {}", plain(failure));
    }
    text += "\n";
    // Pacemaker's text has tabs, which `plain` would show as what they are.
    let line = |line: &str| plain(&line.replace("\t ", " ").replace('\t', " ")) + "\n";
    text += &shown.lines().map(line).collect::<String>();
    if !state.alarms.is_empty() {
        text += "\nWhat somebody should look at, the newest last:\n";
    }
    for alarm in &state.alarms {
        let _ = writeln!(text, "  {}", plain(alarm));
    }
    text
}

fn history(all: &[FencingView], colour: bool) -> String {
    if all.is_empty() {
        return "no node of this site was switched off, as far as its members remember\n"
            .to_owned();
    }
    let mut text = String::new();
    for one in all {
        let at = utc(UNIX_EPOCH + Duration::from_secs(one.ended_at));
        let paint = if one.dead { Paint::Good } else { Paint::Bad };
        let (node, result) = (paint.put(&plain(&one.node), colour), plain(&one.result));
        let _ = writeln!(
            text,
            "{at}  {node}  {result}\n  by {}, because: {}",
            plain(&one.by),
            plain(&one.reason)
        );
        for tried in &one.tries {
            let _ = writeln!(text, "  {}", plain(tried));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_failed_is_shown_with_its_reason() {
        let cib = r#"<cib><status><node_state uname="n1"><lrm><lrm_resources><lrm_resource id="web">
<lrm_rsc_op id="web_last_0" operation="stop" rc-code="0"/>
<lrm_rsc_op id="web_last_failure_0" operation="start" rc-code="1" exit-reason="no disk"/>
</lrm_resource></lrm_resources></lrm></node_state></status></cib>"#;
        let cib = Document::parse(cib.to_owned()).unwrap();
        assert_eq!(failures(&cib), ["start of web on n1: no disk"]);
    }

    #[test]
    fn the_first_sentence_says_how_it_is_and_what_to_do() {
        let state = |role: &str, quorate| State {
            node: "n1".to_owned(),
            role: role.to_owned(),
            coordinator: Some(1),
            quorate,
            ring: None,
            members: vec!["n1".to_owned(), "n2".to_owned()],
            settled: None,
            alarms: vec!["something".to_owned()],
            acting: Some("n2".to_owned()),
            spared: vec!["n3 may be booting".to_owned()],
        };
        let well = text(
            &state("member", true),
            "web Started n1",
            &["start of web on n1: no disk".to_owned()],
            false,
        );
        assert!(well.contains("\n  start of web on n1: no disk\n"), "{well}");
        assert!(well.starts_with("quorate: the ring has n1, n2\nThe agent on n2 acts"), "{well}");
        assert!(well.contains("\nnot fenced: n3 may be booting\n"), "{well}");
        assert!(well.contains("web Started n1") && well.ends_with("  something\n"), "{well}");
        assert!(text(&state("member", false), "", &[], false).contains("next: tierce membership"));
        assert!(
            text(&state("joining", true), "", &[], false).starts_with("joining: n1 has no copy")
        );
    }

    #[test]
    fn standby_of_the_last_node_says_that_the_service_stops() {
        let cib = "<cib><configuration><nodes><node uname='n1'/><node uname='n2'/></nodes></configuration>
            <status><node_state uname='n1' in_ccm='true' crmd='online'/></status></cib>";
        let cib = Document::parse(cib.to_owned()).unwrap();
        let (question, result) = standby(&cib, "n1");
        assert!(question.contains("stops") && result.contains("cluster online n1"));
        assert!(!standby(&cib, "n2").0.contains("stops"));
    }
}
