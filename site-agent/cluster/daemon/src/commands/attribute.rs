//! `crm_attribute`, `crm_master`, `attrd_updater`: node attributes and cluster options.

use clap::{ArgGroup, Parser};
use tierce_cib::values::{add_scores, score, show_score};
use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Diagnosis, remedy};
use tierce_scheduler::history::Change;

use super::pairs::{PairSet, part};
use super::{CommandError, Said, World, lines, words};

/// Reads and changes options of the cluster and attributes of nodes.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").args(["query", "update", "delete"]))]
struct Attribute {
    /// Its name; a query without one shows all.
    #[arg(short, long, visible_alias = "attr-name")]
    name: Option<String>,
    /// An attribute of this node, instead of an option of the cluster.
    #[arg(short = 'N', long, alias = "uname")]
    node: Option<String>,
    /// How long an attribute of a node lasts: `reboot` or `forever`.
    #[arg(short, long)]
    lifetime: Option<String>,
    /// Part of the configuration: `crm_config`, `rsc_defaults`, `op_defaults`, `nodes`, `status`.
    #[arg(short = 't', long = "type")]
    section: Option<String>,
    /// The node's promotion score for this resource, or for the one whose agent calls.
    #[arg(short, long, num_args = 0..=1, default_missing_value = "")]
    promotion: Option<String>,
    /// Only in the set with this id.
    #[arg(short, long)]
    set_name: Option<String>,
    /// What the node has of something that resources need.
    #[arg(short = 'z', long)]
    utilization: bool,
    /// Show its value (what is done if nothing is said).
    #[arg(short = 'G', long, alias = "get-value")]
    query: bool,
    /// Set it.
    #[arg(short = 'v', long, alias = "attr-value", allow_hyphen_values = true)]
    update: Option<String>,
    /// Take it away.
    #[arg(short = 'D', long, alias = "delete-attr")]
    delete: bool,
    /// What a query shows when there is none.
    #[arg(short, long, allow_hyphen_values = true)]
    default: Option<String>,
    /// Show the value alone.
    #[arg(short, long, short_alias = 'Q')]
    quiet: bool,
}

/// What is asked for.
enum Wanted {
    Query { default: Option<String>, quiet: bool },
    Update(String),
    Delete,
}

pub(super) fn crm_attribute(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Attribute = words("crm_attribute", line)?;
    let name = match args.promotion.as_deref() {
        None => args.name,
        Some("") => {
            let unknown = || "say for which resource: this is not called by its agent";
            let resource =
                world.resource.as_ref().ok_or_else(|| CommandError::failed(unknown().into()))?;
            Some(format!("master-{resource}"))
        }
        Some(resource) => Some(format!("master-{resource}")),
    };
    let wanted = match (args.update, args.delete) {
        (Some(value), _) => Wanted::Update(value),
        (None, true) => Wanted::Delete,
        (None, false) => Wanted::Query { default: args.default, quiet: args.quiet },
    };
    let node = || args.node.clone().unwrap_or_else(|| world.state.node.clone());
    let lasting = match (args.lifetime.as_deref(), args.promotion.is_some()) {
        (Some("reboot"), _) | (None, true) => Some(false),
        (Some("forever"), _) => Some(true),
        (None, false) => None,
        (Some(other), _) => {
            let why = format!("there is no lifetime {other:?}: it is reboot or forever");
            return Err(CommandError::failed(why));
        }
    };
    let of_node = args.node.is_some() || args.utilization || lasting.is_some();
    let mut doc = world.cib.clone();
    let (element, set, holder) = match args.section.as_deref() {
        Some("status") => return transient(world, &node(), name, wanted),
        None if lasting == Some(false) => return transient(world, &node(), name, wanted),
        Some("nodes") | None if of_node || args.section.is_some() => {
            let node = known(&doc, &node())?;
            let id = format!("nodes-{}", node.id().unwrap_or_default());
            if args.utilization {
                ("utilization", format!("{id}-utilization"), node.node_id())
            } else {
                ("instance_attributes", id, node.node_id())
            }
        }
        None | Some("crm_config") => {
            let options = part(&mut doc, "crm_config");
            ("cluster_property_set", "cib-bootstrap-options".to_owned(), options)
        }
        Some(section @ ("rsc_defaults" | "op_defaults")) => {
            ("meta_attributes", format!("{section}-options"), part(&mut doc, section))
        }
        Some(other) => {
            let why = format!("{other:?} has no attributes that this command knows");
            return Err(CommandError::failed(why));
        }
    };
    let section = match element {
        "cluster_property_set" => "crm_config",
        "meta_attributes" => args.section.as_deref().unwrap_or_default(),
        _ => "nodes",
    };
    let place = PairSet { holder, element, set, only: args.set_name };
    let before = name.as_deref().and_then(|name| place.get(&doc, name)).map(str::to_owned);
    match wanted {
        Wanted::Query { default, quiet } => {
            shown(section, name.as_deref(), &place.pairs(&doc), default, quiet)
        }
        Wanted::Update(value) => {
            let name = named(name)?;
            let value = counted(&name, &value, before.as_deref());
            if before.as_ref() == Some(&value) {
                return Ok(Said::default());
            }
            place.set(&mut doc, &name, &value);
            Ok(Said::configuration(doc))
        }
        Wanted::Delete => {
            let there = place.unset(&mut doc, &named(name)?);
            Ok(if there { Said::configuration(doc) } else { Said::default() })
        }
    }
}

fn named(name: Option<String>) -> Result<String, CommandError> {
    name.ok_or_else(|| CommandError::Failed(Diagnosis::unchanged("say its name: --name NAME")))
}

fn shown(
    section: &str,
    name: Option<&str>,
    pairs: &[(&str, &str)],
    default: Option<String>,
    quiet: bool,
) -> Result<Said, CommandError> {
    let line = |name: &str, value: &str| {
        if quiet { value.to_owned() } else { format!("scope={section}  name={name} value={value}") }
    };
    let found = pairs.iter().filter(|(known, _)| name.is_none_or(|name| name == *known));
    let text = lines(found.map(|(name, value)| line(name, value)));
    let name = name.unwrap_or_default();
    match (text.is_empty(), default) {
        (false, _) => Ok(Said::out(text)),
        (true, Some(default)) => Ok(Said::out(lines([line(name, &default)]))),
        (true, None) => Err(CommandError::Missing(format!("there is no {name:?} in {section}"))),
    }
}

/// `NAME++` and `NAME+=N` count from what is there.
pub(super) fn counted(name: &str, value: &str, before: Option<&str>) -> String {
    let add = match value.strip_prefix(name) {
        Some("++") => Some(1),
        Some(rest) => rest.strip_prefix("+=").and_then(score),
        None => None,
    };
    let before = before.and_then(score).unwrap_or(0);
    add.map_or_else(|| value.to_owned(), |add| show_score(add_scores(before, add)))
}

fn known<'a>(doc: &'a Document, node: &str) -> Result<Element<'a>, CommandError> {
    let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
    let mut nodes = nodes.into_iter().flat_map(|n| n.children_named("node"));
    let found = nodes.find(|n| n.attr("uname") == Some(node));
    found.ok_or_else(|| {
        CommandError::Missing(format!("there is no node {node:?} (see crm_node -l)"))
    })
}

// ---- attributes that end with a node's membership ----------------------------------------------

/// The transient attributes of a node.
fn transients<'a>(doc: &'a Document, node: &str) -> Vec<(&'a str, &'a str)> {
    let status = doc.root().child("status");
    let states = status.into_iter().flat_map(|s| s.children_named("node_state"));
    let state = { states }.find(|s| s.attr("uname") == Some(node));
    let held = state.and_then(|s| s.child("transient_attributes"));
    let sets = held.into_iter().flat_map(|t| t.children_named("instance_attributes"));
    let pairs = sets.flat_map(|set| set.children_named("nvpair"));
    pairs.filter_map(|pair| Some((pair.attr("name")?, pair.attr("value").unwrap_or("")))).collect()
}

fn transient(
    world: &World,
    node: &str,
    name: Option<String>,
    wanted: Wanted,
) -> Result<Said, CommandError> {
    let pairs = transients(&world.cib, node);
    if let Wanted::Query { default, quiet } = wanted {
        return shown("status", name.as_deref(), &pairs, default, quiet);
    }
    known(&world.cib, node)?;
    let name = named(name)?;
    let before = pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
    let value = match wanted {
        Wanted::Update(value) => Some(counted(&name, &value, before)),
        _ => None,
    };
    if value.as_deref() == before {
        return Ok(Said::default()); // nobody has to plan anew for that
    }
    let node = node.to_owned();
    Ok(Said::status(vec![Change::Attribute { node, name, value }]))
}

/// `crm_attribute --promotion`, under its older name.
pub(super) fn crm_master(world: &World, mut line: Vec<String>) -> Result<Said, CommandError> {
    line.insert(0, "--promotion".to_owned());
    crm_attribute(world, line)
}

/// Reads and changes attributes of nodes that end with their membership.
#[derive(Debug, Parser)]
#[command(
    group = ArgGroup::new("what").required(true).args(["query", "update", "update_both", "delete"])
)]
struct Updater {
    /// Its name.
    #[arg(short, long)]
    name: String,
    /// The node; this one if none is named.
    #[arg(short = 'N', long)]
    node: Option<String>,
    /// Show its value.
    #[arg(short = 'Q', long)]
    query: bool,
    /// For all nodes (with --query).
    #[arg(short = 'A', long, requires = "query")]
    all: bool,
    /// Set it.
    #[arg(short = 'U', long, short_alias = 'v', allow_hyphen_values = true)]
    update: Option<String>,
    /// Set it; the delay does not matter here.
    #[arg(short = 'B', long, allow_hyphen_values = true)]
    update_both: Option<String>,
    /// Take it away.
    #[arg(short = 'D', long)]
    delete: bool,
    /// Taken and not needed: a change that changes nothing costs nothing here.
    #[arg(short, long)]
    delay: Option<String>,
    /// Taken and not needed: there is one set.
    #[arg(short, long, short_alias = 'S')]
    set: Option<String>,
    /// Taken and not needed: there is one lifetime.
    #[arg(short, long)]
    lifetime: Option<String>,
    /// Taken and not needed: here all attributes are in the CIB, which every node has.
    #[arg(short, long)]
    private: bool,
    /// Say nothing that was not asked for.
    #[arg(short, long)]
    quiet: bool,
}

pub(super) fn attrd_updater(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Updater = words("attrd_updater", line)?;
    let node = args.node.unwrap_or_else(|| world.state.node.clone());
    if let Some(value) = args.update.or(args.update_both) {
        if value == "value++" || value.starts_with("value+=") {
            let why = Diagnosis::unchanged("increments are not supported");
            return Err(CommandError::Failed(why.remedy(remedy!("give the new value"))));
        }
        return transient(world, &node, Some(args.name), Wanted::Update(value));
    }
    if args.delete {
        return transient(world, &node, Some(args.name), Wanted::Delete);
    }
    let nodes = if args.all { world.state.members.clone() } else { vec![node] };
    let value = |node: &String| {
        let pairs = transients(&world.cib, node);
        let (name, value) = pairs.into_iter().find(|(name, _)| *name == args.name)?;
        Some(format!("name=\"{name}\" host=\"{node}\" value=\"{value}\""))
    };
    let text = lines(nodes.iter().filter_map(value));
    if text.is_empty() {
        return Err(CommandError::Missing(format!("there is no attribute {:?}", args.name)));
    }
    Ok(Said::out(text))
}
