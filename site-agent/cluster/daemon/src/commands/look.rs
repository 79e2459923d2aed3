//! `crm_mon`, `crm_node`, `cibadmin --query`: read-only views of the cluster.

use clap::{ArgGroup, Parser, ValueEnum};
use tierce_cib::xml::Element;
use tierce_cib::xpath::{Found, Query};
use tierce_remedy::Diagnose;
use tierce_scheduler::simulate::{Request, monitor, run_document};

use super::{CommandError, Said, World, lines, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Xml,
}

/// Shows nodes and resources as they are now.
#[derive(Debug, Parser)]
struct Monitor {
    /// Once: what is always done here.
    #[arg(short = '1', long)]
    one_shot: bool,
    /// Resources that are stopped, too: they are always shown.
    #[arg(short = 'r', long)]
    inactive: bool,
    /// As XML.
    #[arg(short = 'X', long)]
    as_xml: bool,
    /// `text`, or `xml` in a frame that says how it went.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output_as: Format,
}

pub(super) fn crm_mon(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Monitor = words("crm_mon", line)?;
    let failed = |e: tierce_scheduler::Error| CommandError::Failed(e.diagnose());
    let now = world.moment()?;
    let mut doc = world.cib.clone();
    if let Some(coordinator) = world.state.coordinator {
        let root = doc.root().node_id();
        doc.set(root, "dc-uuid", &coordinator.to_string());
    }
    if !args.as_xml && args.output_as == Format::Text {
        return Ok(Said::out(run_document(doc, &Request::default(), now).map_err(failed)?.text));
    }
    let shown = monitor(doc, now).map_err(failed)?;
    if args.as_xml {
        return Ok(Said::out(format!("<?xml version=\"1.0\"?>\n{}", shown.write())));
    }
    let mut framed = tierce_cib::xml::Document::new("pacemaker-result");
    let root = framed.root().node_id();
    framed.set(root, "api-version", "2.25");
    framed.set(root, "request", "crm_mon --output-as=xml");
    for part in shown.root().children() {
        framed.copy(root, None, part);
    }
    let status = framed.create(root, "status");
    framed.set(status, "code", "0");
    framed.set(status, "message", "OK");
    Ok(Said::out(format!("<?xml version=\"1.0\"?>\n{}", framed.write())))
}

/// Shows this node's name, and the others.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true)
    .args(["cluster_id", "list", "name", "partition", "quorum", "name_for_id"]))]
struct Nodes {
    /// This node's number.
    #[arg(short = 'i', long)]
    cluster_id: bool,
    /// All nodes that are known: number, name, member or lost.
    #[arg(short, long)]
    list: bool,
    /// This node's name.
    #[arg(short, long)]
    name: bool,
    /// Those that this node is together with.
    #[arg(short, long)]
    partition: bool,
    /// 1 if they have quorum, else 0.
    #[arg(short, long)]
    quorum: bool,
    /// The name of the node with this number.
    #[arg(short = 'N', long)]
    name_for_id: Option<String>,
}

pub(super) fn crm_node(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Nodes = words("crm_node", line)?;
    let state = &world.state;
    let nodes = world.cib.root().child("configuration").and_then(|c| c.child("nodes"));
    let nodes = || nodes.into_iter().flat_map(|n| n.children_named("node"));
    let known = |e: Element<'_>| {
        let name = e.attr("uname").unwrap_or_default().to_owned();
        (e.id().unwrap_or_default().to_owned(), name)
    };
    let missing = |what: String| CommandError::Missing(format!("there is no node {what}"));
    Ok(Said::out(if args.name {
        format!("{}\n", state.node)
    } else if args.quorum {
        format!("{}\n", u8::from(state.quorate))
    } else if args.partition {
        format!("{}\n", state.members.join(" "))
    } else if args.cluster_id {
        let own = nodes().map(known).find(|(_, name)| *name == state.node);
        format!("{}\n", own.ok_or_else(|| missing(state.node.clone()))?.0)
    } else if let Some(id) = args.name_for_id {
        let named = nodes().map(known).find(|(known, _)| *known == id);
        format!("{}\n", named.ok_or_else(|| missing(id))?.1)
    } else {
        let line = |(id, name): (String, String)| {
            let standing = if state.members.contains(&name) { "member" } else { "lost" };
            format!("{id} {name} {standing}")
        };
        lines(nodes().map(known).map(line))
    }))
}

/// Shows the CIB or a part of it; it is changed with `tierce cib`.
#[derive(Debug, Parser)]
struct Admin {
    /// Show it.
    #[arg(short = 'Q', long, required = true)]
    query: bool,
    /// What this XPath finds.
    #[arg(short = 'A', long, conflicts_with = "scope")]
    xpath: Option<String>,
    /// One section, such as `resources` or `status`.
    #[arg(short = 'o', long)]
    scope: Option<String>,
    /// This node's copy, which is always taken.
    #[arg(short, long)]
    local: bool,
}

pub(super) fn cibadmin(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Admin = words("cibadmin", line)?;
    let root = world.cib.root();
    if let Some(scope) = args.scope {
        let section = root.descendants().find(|e| e.name() == scope);
        let none = || CommandError::Missing(format!("the CIB has no section {scope:?}"));
        return Ok(Said::out(format!("{}\n", section.ok_or_else(none)?.write())));
    }
    let Some(path) = args.xpath else { return Ok(Said::out(format!("{}\n", root.write()))) };
    let query = Query::parse(&path).map_err(|e| CommandError::failed(e.to_string()))?;
    let found: Vec<String> = { query.find(root) }
        .into_iter()
        .map(|found| match found {
            Found::Element(element) => element.write(),
            Found::Value(value) => value.to_owned(),
        })
        .collect();
    Ok(Said::out(match &found[..] {
        [] => return Err(CommandError::Missing(format!("the CIB has nothing at {path}"))),
        [one] => format!("{one}\n"),
        many => format!("<xpath-query>\n{}\n</xpath-query>\n", many.join("\n")),
    }))
}

/// Says which version of Pacemaker these commands are like: agents ask before they call others.
#[derive(Debug, Parser)]
struct Daemon {
    /// Show it.
    #[arg(short = '$', long, required = true)]
    version: bool,
}

pub(super) fn pacemakerd(_: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let _: Daemon = words("pacemakerd", line)?;
    Ok(Said::out(format!("Pacemaker 2.1.5 (Tierce {})\n", env!("CARGO_PKG_VERSION"))))
}
