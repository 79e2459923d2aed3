//! `crm_attribute`, `crm_master`, `attrd_updater`: node attributes and cluster options.

use clap::{ArgGroup, Parser};
use tierce_cib::values::{add_scores, format_score, parse_score};
use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Diagnosis, remedy};
use tierce_scheduler::history::StatusChange;

use super::nvpairs::{NvPairSets, get_or_create_config_section};
use super::{CommandContext, CommandError, CommandOutput, join_lines, parse_args};

/// Reads and changes cluster options and node attributes.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").args(["query", "update", "delete"]))]
struct CrmAttributeArgs {
    /// The attribute's name. A query without a name shows all attributes.
    #[arg(short, long, visible_alias = "attr-name")]
    name: Option<String>,
    /// Use an attribute of this node instead of a cluster option.
    #[arg(short = 'N', long, alias = "uname")]
    node: Option<String>,
    /// The lifetime of a node attribute: `reboot` or `forever`.
    #[arg(short, long)]
    lifetime: Option<String>,
    /// The CIB section: `crm_config`, `rsc_defaults`, `op_defaults`, `nodes` or `status`.
    #[arg(short = 't', long = "type")]
    section: Option<String>,
    /// Use the node's promotion score for this resource. Default: the calling agent's resource.
    #[arg(short, long, num_args = 0..=1, default_missing_value = "")]
    promotion: Option<String>,
    /// Use only the attribute set with this id.
    #[arg(short, long)]
    set_name: Option<String>,
    /// Use a utilization attribute, which states a capacity of the node.
    #[arg(short = 'z', long)]
    utilization: bool,
    /// Print the value. This is the default action.
    #[arg(short = 'G', long, alias = "get-value")]
    query: bool,
    /// Set the attribute to this value.
    #[arg(short = 'v', long, alias = "attr-value", allow_hyphen_values = true)]
    update: Option<String>,
    /// Delete the attribute.
    #[arg(short = 'D', long, alias = "delete-attr")]
    delete: bool,
    /// The value that a query prints if the attribute is not set.
    #[arg(short, long, allow_hyphen_values = true)]
    default: Option<String>,
    /// Print only the value.
    #[arg(short, long, short_alias = 'Q')]
    quiet: bool,
}

enum AttributeAction {
    Query { default: Option<String>, quiet: bool },
    Update(String),
    Delete,
}

pub(super) fn crm_attribute(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: CrmAttributeArgs = parse_args("crm_attribute", argv)?;
    let name = match args.promotion.as_deref() {
        None => args.name,
        Some("") => {
            let unknown = || "--promotion needs a resource name unless a resource agent calls it";
            let resource = context
                .calling_resource
                .as_ref()
                .ok_or_else(|| CommandError::failed(unknown().into()))?;
            Some(format!("master-{resource}"))
        }
        Some(resource) => Some(format!("master-{resource}")),
    };
    let action = match (args.update, args.delete) {
        (Some(value), _) => AttributeAction::Update(value),
        (None, true) => AttributeAction::Delete,
        (None, false) => AttributeAction::Query { default: args.default, quiet: args.quiet },
    };
    let node = || args.node.clone().unwrap_or_else(|| context.node_state.node.clone());
    let is_permanent = match (args.lifetime.as_deref(), args.promotion.is_some()) {
        (Some("reboot"), _) | (None, true) => Some(false),
        (Some("forever"), _) => Some(true),
        (None, false) => None,
        (Some(other), _) => {
            let reason = format!("unknown lifetime {other:?}; use reboot or forever");
            return Err(CommandError::failed(reason));
        }
    };
    let is_node_attribute = args.node.is_some() || args.utilization || is_permanent.is_some();
    let mut doc = context.cib.clone();
    let (element, set, parent) = match args.section.as_deref() {
        Some("status") => return query_or_edit_transient_attribute(context, &node(), name, action),
        None if is_permanent == Some(false) => {
            return query_or_edit_transient_attribute(context, &node(), name, action);
        }
        Some("nodes") | None if is_node_attribute || args.section.is_some() => {
            let node = find_configured_node(&doc, &node())?;
            let id = format!("nodes-{}", node.id().unwrap_or_default());
            if args.utilization {
                ("utilization", format!("{id}-utilization"), node.node_id())
            } else {
                ("instance_attributes", id, node.node_id())
            }
        }
        None | Some("crm_config") => {
            let options = get_or_create_config_section(&mut doc, "crm_config");
            ("cluster_property_set", "cib-bootstrap-options".to_owned(), options)
        }
        Some(section @ ("rsc_defaults" | "op_defaults")) => (
            "meta_attributes",
            format!("{section}-options"),
            get_or_create_config_section(&mut doc, section),
        ),
        Some(other) => {
            let reason = format!("the section {other:?} is not supported");
            return Err(CommandError::failed(reason));
        }
    };
    let section = match element {
        "cluster_property_set" => "crm_config",
        "meta_attributes" => args.section.as_deref().unwrap_or_default(),
        _ => "nodes",
    };
    let pair_set =
        NvPairSets { parent, set_tag: element, default_set_id: set, set_id_filter: args.set_name };
    let current = name.as_deref().and_then(|name| pair_set.get(&doc, name)).map(str::to_owned);
    match action {
        AttributeAction::Query { default, quiet } => {
            format_query_result(section, name.as_deref(), &pair_set.pairs(&doc), default, quiet)
        }
        AttributeAction::Update(value) => {
            let name = require_attribute_name(name)?;
            let value = expand_increment(&name, &value, current.as_deref());
            if current.as_ref() == Some(&value) {
                return Ok(CommandOutput::default());
            }
            pair_set.set(&mut doc, &name, &value);
            Ok(CommandOutput::from_new_cib(doc))
        }
        AttributeAction::Delete => {
            let was_set = pair_set.unset(&mut doc, &require_attribute_name(name)?);
            Ok(if was_set { CommandOutput::from_new_cib(doc) } else { CommandOutput::default() })
        }
    }
}

fn require_attribute_name(name: Option<String>) -> Result<String, CommandError> {
    name.ok_or_else(|| CommandError::Failed(Diagnosis::nothing_changed("--name NAME is required")))
}

fn format_query_result(
    section: &str,
    name: Option<&str>,
    pairs: &[(&str, &str)],
    default: Option<String>,
    quiet: bool,
) -> Result<CommandOutput, CommandError> {
    let line = |name: &str, value: &str| {
        if quiet { value.to_owned() } else { format!("scope={section}  name={name} value={value}") }
    };
    let found = pairs.iter().filter(|(key, _)| name.is_none_or(|name| name == *key));
    let text = join_lines(found.map(|(name, value)| line(name, value)));
    let name = name.unwrap_or_default();
    match (text.is_empty(), default) {
        (false, _) => Ok(CommandOutput::from_stdout(text)),
        (true, Some(default)) => Ok(CommandOutput::from_stdout(join_lines([line(name, &default)]))),
        (true, None) => Err(CommandError::NotFound(format!("there is no {name:?} in {section}"))),
    }
}

/// Evaluates `NAME++` and `NAME+=N` against the current score. Returns other values unchanged.
pub(super) fn expand_increment(name: &str, value: &str, current: Option<&str>) -> String {
    let add = match value.strip_prefix(name) {
        Some("++") => Some(1),
        Some(rest) => rest.strip_prefix("+=").and_then(parse_score),
        None => None,
    };
    let current = current.and_then(parse_score).unwrap_or(0);
    add.map_or_else(|| value.to_owned(), |add| format_score(add_scores(current, add)))
}

fn find_configured_node<'a>(doc: &'a Document, node: &str) -> Result<Element<'a>, CommandError> {
    let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
    let mut nodes = nodes.into_iter().flat_map(|n| n.children_named("node"));
    let found = nodes.find(|n| n.attr("uname") == Some(node));
    found.ok_or_else(|| {
        CommandError::NotFound(format!("there is no node {node:?} (see crm_node -l)"))
    })
}

fn transient_attributes<'a>(doc: &'a Document, node: &str) -> Vec<(&'a str, &'a str)> {
    let status = doc.root().child("status");
    let states = status.into_iter().flat_map(|s| s.children_named("node_state"));
    let state = { states }.find(|s| s.attr("uname") == Some(node));
    let section = state.and_then(|s| s.child("transient_attributes"));
    let sets = section.into_iter().flat_map(|t| t.children_named("instance_attributes"));
    let pairs = sets.flat_map(|set| set.children_named("nvpair"));
    pairs.filter_map(|pair| Some((pair.attr("name")?, pair.attr("value").unwrap_or("")))).collect()
}

fn query_or_edit_transient_attribute(
    context: &CommandContext,
    node: &str,
    name: Option<String>,
    action: AttributeAction,
) -> Result<CommandOutput, CommandError> {
    let pairs = transient_attributes(&context.cib, node);
    if let AttributeAction::Query { default, quiet } = action {
        return format_query_result("status", name.as_deref(), &pairs, default, quiet);
    }
    find_configured_node(&context.cib, node)?;
    let name = require_attribute_name(name)?;
    let current = pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
    let value = match action {
        AttributeAction::Update(value) => Some(expand_increment(&name, &value, current)),
        _ => None,
    };
    if value.as_deref() == current {
        return Ok(CommandOutput::default()); // Avoids a needless scheduler run.
    }
    let node = node.to_owned();
    Ok(CommandOutput::from_status_changes(vec![StatusChange::TransientAttribute {
        node,
        name,
        value,
    }]))
}

/// `crm_attribute --promotion`, under its older name.
pub(super) fn crm_master(
    context: &CommandContext,
    mut argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    argv.insert(0, "--promotion".to_owned());
    crm_attribute(context, argv)
}

/// Reads and changes transient node attributes, which are cleared when the node leaves.
#[derive(Debug, Parser)]
#[command(
    group = ArgGroup::new("what").required(true).args(["query", "update", "update_both", "delete"])
)]
struct AttrdUpdaterArgs {
    /// The attribute's name.
    #[arg(short, long)]
    name: String,
    /// The node to use. Default: the local node.
    #[arg(short = 'N', long)]
    node: Option<String>,
    /// Print the value.
    #[arg(short = 'Q', long)]
    query: bool,
    /// Query all nodes (with --query).
    #[arg(short = 'A', long, requires = "query")]
    all: bool,
    /// Set the attribute to this value.
    #[arg(short = 'U', long, short_alias = 'v', allow_hyphen_values = true)]
    update: Option<String>,
    /// Same as --update, because the delay is ignored.
    #[arg(short = 'B', long, allow_hyphen_values = true)]
    update_both: Option<String>,
    /// Delete the attribute.
    #[arg(short = 'D', long)]
    delete: bool,
    /// Ignored: an update that changes nothing causes no write.
    #[arg(short, long)]
    delay: Option<String>,
    /// Ignored: each node has only one attribute set.
    #[arg(short, long, short_alias = 'S')]
    set: Option<String>,
    /// Ignored: these attributes are always transient.
    #[arg(short, long)]
    lifetime: Option<String>,
    /// Ignored: all attributes are stored in the CIB.
    #[arg(short, long)]
    private: bool,
    /// Suppress informational output.
    #[arg(short, long)]
    quiet: bool,
}

pub(super) fn attrd_updater(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: AttrdUpdaterArgs = parse_args("attrd_updater", argv)?;
    let node = args.node.unwrap_or_else(|| context.node_state.node.clone());
    if let Some(value) = args.update.or(args.update_both) {
        if value == "value++" || value.starts_with("value+=") {
            let reason = Diagnosis::nothing_changed("increments are not supported");
            return Err(CommandError::Failed(reason.with_remedy(remedy!("give the new value"))));
        }
        return query_or_edit_transient_attribute(
            context,
            &node,
            Some(args.name),
            AttributeAction::Update(value),
        );
    }
    if args.delete {
        return query_or_edit_transient_attribute(
            context,
            &node,
            Some(args.name),
            AttributeAction::Delete,
        );
    }
    let nodes = if args.all { context.node_state.members.clone() } else { vec![node] };
    let value = |node: &String| {
        let pairs = transient_attributes(&context.cib, node);
        let (name, value) = pairs.into_iter().find(|(name, _)| *name == args.name)?;
        Some(format!("name=\"{name}\" host=\"{node}\" value=\"{value}\""))
    };
    let text = join_lines(nodes.iter().filter_map(value));
    if text.is_empty() {
        return Err(CommandError::NotFound(format!("there is no attribute {:?}", args.name)));
    }
    Ok(CommandOutput::from_stdout(text))
}
