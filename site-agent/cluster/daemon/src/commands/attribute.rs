//! `crm_attribute`, `crm_master`, `attrd_updater`: node attributes and cluster options.

use clap::{ArgAction, ArgGroup, Parser};
use tierce_cib::values::{add_scores, format_score, parse_score};
use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Diagnosis, remedy};
use tierce_scheduler::dampening::dampened_values;
use tierce_scheduler::history::StatusChange;

use super::nvpairs::{NvPairSets, get_or_create_config_section};
use super::{
    CommandContext, CommandError, CommandOutput, join_lines, parse_args, parse_duration_option,
};

/// Reads and changes cluster options and node attributes.
#[derive(Debug, Parser)]
#[command(args_override_self = true)]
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
    let name = require_attribute_name(name)?;
    let current = pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
    let value = match action {
        AttributeAction::Update(value) => Some(expand_increment(&name, &value, current)),
        _ => None,
    };
    change_transient_attribute(&context.cib, node, name, value, 0)
}

/// A node's value of a transient attribute. `None` means that the attribute is not set.
struct TransientValue<'a> {
    /// The value that plans see.
    written: Option<&'a str>,
    /// The value that was given last. It differs from `written` while it waits for its delay.
    latest: Option<&'a str>,
}

fn read_transient_value<'a>(doc: &'a Document, node: &str, name: &str) -> TransientValue<'a> {
    let mut pairs = transient_attributes(doc, node).into_iter();
    let written = pairs.find(|(key, _)| *key == name).map(|(_, value)| value);
    let waiting = dampened_values(doc).find(|entry| entry.node == node && entry.name == name);
    TransientValue { written, latest: waiting.map_or(written, |entry| entry.value) }
}

/// A `value` of `None` deletes the attribute. A call that changes nothing submits nothing.
fn change_transient_attribute(
    doc: &Document,
    node: &str,
    name: String,
    value: Option<String>,
    delay_ms: u64,
) -> Result<CommandOutput, CommandError> {
    find_configured_node(doc, node)?;
    let TransientValue { written, latest } = read_transient_value(doc, node, &name);
    let node = node.to_owned();
    // A return to the written value needs no delay: it only cancels the value that waits.
    let is_immediate = delay_ms == 0 || value.as_deref() == written;
    let change = match () {
        () if value.as_deref() == latest && (latest == written || !is_immediate) => None,
        () if is_immediate => Some(StatusChange::TransientAttribute { node, name, value }),
        () => Some(StatusChange::DampenedAttribute { node, name, value, delay_ms }),
    };
    Ok(CommandOutput::from_status_changes(change.into_iter().collect()))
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
    /// Like --update, but without waiting for --delay.
    #[arg(short = 'B', long, allow_hyphen_values = true)]
    update_both: Option<String>,
    /// Delete the attribute.
    #[arg(short = 'D', long)]
    delete: bool,
    /// Wait this long for further changes, then write the latest values of all nodes together.
    #[arg(short, long = "delay", default_value = "0", value_parser = parse_duration_option)]
    delay_ms: u64,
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
    /// Ignored: the command has no debug output.
    #[arg(short = 'V', long, action = ArgAction::Count)]
    verbose: u8,
}

pub(super) fn attrd_updater(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: AttrdUpdaterArgs = parse_args("attrd_updater", argv)?;
    let node = args.node.unwrap_or_else(|| context.node_state.node.clone());
    let delay_ms = if args.update_both.is_some() { 0 } else { args.delay_ms };
    if let Some(value) = args.update.or(args.update_both) {
        if value == "value++" || value.starts_with("value+=") {
            let reason = Diagnosis::nothing_changed("increments are not supported");
            return Err(CommandError::Failed(reason.with_remedy(remedy!("give the new value"))));
        }
        let current = read_transient_value(&context.cib, &node, &args.name).latest;
        let value = Some(expand_increment(&args.name, &value, current));
        return change_transient_attribute(&context.cib, &node, args.name, value, delay_ms);
    }
    if args.delete {
        return change_transient_attribute(&context.cib, &node, args.name, None, delay_ms);
    }
    let nodes = if args.all { context.node_state.members.clone() } else { vec![node] };
    let value = |node: &String| {
        let name = &args.name;
        let value = read_transient_value(&context.cib, node, name).latest?;
        Some(format!("name=\"{name}\" host=\"{node}\" value=\"{value}\""))
    };
    let text = join_lines(nodes.iter().filter_map(value));
    if text.is_empty() {
        return Err(CommandError::NotFound(format!("there is no attribute {:?}", args.name)));
    }
    Ok(CommandOutput::from_stdout(text))
}
