//! Predicts what a new configuration would do to the running site, before it is accepted.
//!
//! Typical mistakes are to push another site's file, an outdated file, or a file with a line
//! missing. Such a file is still valid, so validation cannot catch it. The checks here compare it
//! with the live site instead: its nodes, CIB version, tickets and next plan.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use tierce_cib::canonical;
use tierce_cib::durations;
use tierce_cib::ids::IdIndex;
use tierce_cib::refs::remote_node_names;
use tierce_cib::rules::RuleContext;
use tierce_cib::support::{self, Support, UnsupportedUse};
use tierce_cib::time::Moment;
use tierce_cib::values;
use tierce_cib::version::Version;
use tierce_cib::views::options::ClusterOptions;
use tierce_cib::views::ticket_deps::{
    TicketDependencies, resources_with_meta_attribute, ticket_dependencies,
};
use tierce_cib::xml::{Document, Element};
use tierce_remedy::Tierce;
use tierce_scheduler::simulate::{ChangeKind, crm_mon_xml};
use tierce_scheduler::{Error, ResourceFamilies, schedule};
use tierce_ticket::finding::Finding;

use crate::cluster_name;
use crate::node_list::{
    NodeList, configured_nodes, ensure_nodes_section, reconcile_nodes, unknown_node_names,
};

/// Something that an operator should know before a configuration is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consequence {
    /// The configuration lists nodes that do not belong to the site.
    UnknownNodes {
        names: Vec<String>,
        site_nodes: Vec<String>,
    },
    /// The configuration omits nodes of the site.
    MissingNodes {
        names: Vec<String>,
    },
    /// These nodes have ids that belong to other nodes of the site.
    SwappedNodeIds {
        names: Vec<String>,
    },
    /// The configuration is based on an older version than the live one, so it would undo later
    /// changes.
    OutdatedVersion {
        /// `None` if the file has no valid version.
        file_version: Option<String>,
        live_version: String,
    },
    /// These resources would lose or weaken their dependency on `ticket`.
    TicketDependencyLost {
        resources: Vec<String>,
        ticket: String,
        /// The other tickets on which the resources would depend.
        other_tickets: Vec<String>,
    },
    /// These resources depend on no ticket, although the site uses tickets.
    NoTicket {
        resources: Vec<String>,
    },
    /// The scheduler fails on the new configuration, but not on the live one.
    Unplannable {
        reason: String,
    },
    FencesNode {
        node: String,
        reason: String,
    },
    /// These nodes would lose their last fence device.
    FenceDeviceLost {
        names: Vec<String>,
    },
    /// A cluster option would disable a site-wide protection.
    ProtectionDisabled {
        protection: SiteSafeguard,
    },
    /// All running instances of these resources would stop.
    StopsResources {
        resources: Vec<String>,
        cause: StopCause,
    },
    /// Running resources would be interrupted by a restart, a move or a demotion.
    InterruptsResources {
        resources: Vec<String>,
    },
    /// The configuration of a ticket's resources is risky but allowed. For example, their stops may
    /// take longer than the ticket's stop budget.
    Warning(Finding),
    /// A resource of a ticket with automatic takeover could outlive the lease: killing its cgroup
    /// does not end all its effects, and nothing else protects against that.
    Uncontained(Finding),
    /// These resource agents are not installed on the machine that ran the check, so the parameters
    /// of their resources could not be validated.
    AgentsNotInstalled {
        agents: Vec<String>,
    },
    /// A resource's definition does not match its agent's metadata. This crate cannot run agents,
    /// so the program that submits the configuration performs this check, with
    /// `tierce_cib::agents`.
    AgentMismatch {
        /// Describes the mismatch, and gives its line number in the configuration file.
        message: String,
    },
    /// A new or changed duration cannot be parsed.
    InvalidDuration {
        /// Names the element and its invalid value, and gives examples of valid durations.
        message: String,
    },
    /// The change adds something that the nodes do not carry out, such as a remote node.
    Unsupported {
        /// Names the element and the reason.
        message: String,
        remedy: String,
    },
    /// The change adds a setting that is harmless, but has no effect on these nodes.
    NoEffect {
        /// Names the element and the reason.
        message: String,
    },
    /// The option `cluster-name` would change, and rules depend on it.
    ClusterRenamed {
        old: String,
        new: String,
    },
}

/// A site-wide safeguard that a cluster option can disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteSafeguard {
    /// `stonith-enabled`: lost nodes are switched off before others take over.
    Fencing,
    /// Nodes without quorum start no resources, unless `no-quorum-policy` is `ignore`.
    Quorum,
    /// Failed resources are recovered, unless `maintenance-mode` is set.
    Recovery,
}

impl SiteSafeguard {
    const ALL: [Self; 3] = [Self::Fencing, Self::Quorum, Self::Recovery];

    fn is_disabled_in(self, doc: &Document, now: Moment) -> bool {
        let context = RuleContext { now: Some(now), ..RuleContext::default() };
        let options = ClusterOptions::from_document(doc, &IdIndex::new(doc), &context);
        match self {
            Self::Fencing => !values::is_true(options.get("fencing-enabled")),
            Self::Quorum => options
                .get("no-quorum-policy")
                .is_some_and(|policy| policy.eq_ignore_ascii_case("ignore")),
            Self::Recovery => values::is_true(options.get("maintenance-mode")),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopCause {
    /// The change deletes the resource, names its node, or names it or a resource that constraints
    /// tie to it. Or the change ends a maintenance that has held the stop back.
    DirectChange,
    /// Nothing in the change mentions the resource, so the stop is probably unintended.
    SideEffect,
    /// The new configuration deletes more than half of all running resources, including this one.
    /// That suggests that the wrong file was pushed.
    MassRemoval,
}

impl Consequence {
    /// True if the consequence is probably unintended, so that the site accepts the configuration
    /// only with `--force`, if at all.
    pub fn blocks_unforced_push(&self) -> bool {
        match self {
            Self::MissingNodes { .. }
            | Self::NoTicket { .. }
            | Self::ProtectionDisabled { protection: SiteSafeguard::Recovery }
            | Self::InterruptsResources { .. }
            | Self::AgentsNotInstalled { .. }
            | Self::Warning(_)
            | Self::NoEffect { .. }
            | Self::StopsResources { cause: StopCause::DirectChange, .. } => false,
            Self::UnknownNodes { .. }
            | Self::SwappedNodeIds { .. }
            | Self::OutdatedVersion { .. }
            | Self::TicketDependencyLost { .. }
            | Self::Unplannable { .. }
            | Self::FencesNode { .. }
            | Self::FenceDeviceLost { .. }
            | Self::ProtectionDisabled { .. }
            | Self::AgentMismatch { .. }
            | Self::Uncontained(_)
            | Self::InvalidDuration { .. }
            | Self::Unsupported { .. }
            | Self::ClusterRenamed { .. }
            | Self::StopsResources { .. } => true,
        }
    }

    /// True if the configuration is refused even with `--force`, because the site could not accept
    /// a ticket grant under it, or would not carry it out.
    pub fn blocks_forced_push(&self) -> bool {
        matches!(self, Self::Uncontained(_) | Self::Unsupported { .. })
    }

    /// True if this consequence also blocks a patch, which is a single edit made by a command. A
    /// patch cannot be forced, so fewer consequences block it than block a push.
    fn blocks_patch(&self) -> bool {
        matches!(
            self,
            Self::UnknownNodes { .. }
                | Self::SwappedNodeIds { .. }
                | Self::TicketDependencyLost { .. }
                | Self::InvalidDuration { .. }
                | Self::Unsupported { .. }
        )
    }

    pub fn describe_outcome_if_forced(&self) -> String {
        match self {
            Self::UnknownNodes { names, .. } => {
                format!("{} left out", join_names_with_is_or_are(names))
            }
            Self::MissingNodes { names } => {
                format!("{} kept as it is", join_names_with_is_or_are(names))
            }
            Self::SwappedNodeIds { names } => {
                format!(
                    "{} matched by name and given its correct id",
                    join_names_with_is_or_are(names)
                )
            }
            Self::OutdatedVersion { live_version: live, .. } => {
                format!("all changes up to {live} are undone")
            }
            Self::TicketDependencyLost { resources, .. } => {
                format!("{} run here, whoever has the ticket", join_names(resources))
            }
            Self::NoTicket { resources } => format!("{} run at every site", join_names(resources)),
            Self::Unplannable { .. } => "the site stops managing all resources".to_owned(),
            Self::FencesNode { node, .. } => format!("{node} is switched off"),
            Self::FenceDeviceLost { names } => {
                format!(
                    "resources on {} cannot be recovered after a node failure",
                    join_names(names)
                )
            }
            Self::ProtectionDisabled { protection } => match protection {
                SiteSafeguard::Fencing => "two nodes can run the same resource".to_owned(),
                SiteSafeguard::Quorum => {
                    "two halves of the site can run the same resource".to_owned()
                }
                SiteSafeguard::Recovery => "a resource that fails stays down".to_owned(),
            },
            Self::StopsResources { resources, .. } => {
                format!("{} stopped", join_names_with_is_or_are(resources))
            }
            Self::InterruptsResources { resources } => {
                format!("{} interrupted", join_names_with_is_or_are(resources))
            }
            Self::Warning(finding) => finding.text.clone(),
            Self::Uncontained(_) => "a resource may outlast its lease".to_owned(),
            Self::AgentsNotInstalled { .. } => {
                "resources that use these agents cannot start on this machine".to_owned()
            }
            Self::AgentMismatch { .. } => {
                "the resource may fail to start, or run with unintended settings".to_owned()
            }
            Self::InvalidDuration { .. } => "the default applies instead".to_owned(),
            Self::Unsupported { .. } | Self::NoEffect { .. } => "the nodes ignore it".to_owned(),
            Self::ClusterRenamed { new, .. } => format!("rules choose the values for {new}"),
        }
    }
}

fn join_names(names: &[String]) -> String {
    names.join(", ")
}

fn join_names_with_is_or_are(names: &[String]) -> String {
    format!("{} {}", join_names(names), if names.len() == 1 { "is" } else { "are each" })
}

impl fmt::Display for Consequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownNodes { names, site_nodes } => write!(
                f,
                "this site has no node {}; its nodes are {}: is this the file of another site?",
                names.join(", no "),
                join_names(site_nodes)
            ),
            Self::MissingNodes { names } => {
                write!(f, "the file does not have {}, which this site has", join_names(names))
            }
            Self::SwappedNodeIds { names } => write!(
                f,
                "{}: their ids belong to other nodes of this site; were names swapped?",
                join_names(names)
            ),
            Self::OutdatedVersion { file_version: Some(file), live_version: live } => write!(
                f,
                "the file was made from version {file}, and the site has {live}: somebody has \
                 changed it since; export it again ({}), or --force",
                Tierce::CibShow
            ),
            Self::OutdatedVersion { file_version: None, live_version: live } => write!(
                f,
                "the file does not say from which version it was made, and the site has {live}; \
                 begin with {}, or --force",
                Tierce::CibShow
            ),
            Self::TicketDependencyLost { resources, ticket, other_tickets }
                if !other_tickets.is_empty() =>
            {
                write!(
                    f,
                    "{} would run with the ticket {} instead of {ticket}; if that is meant, \
                     every site needs the same change, or two sites can run it",
                    join_names(resources),
                    join_names(other_tickets)
                )
            }
            Self::TicketDependencyLost { resources, ticket, .. } => write!(
                f,
                "{} would run without the ticket {ticket}, also while another site runs it; keep \
                 its rsc_ticket, with the same role and loss-policy",
                join_names(resources)
            ),
            Self::NoTicket { resources } => write!(
                f,
                "no ticket holds {}: each site that has such a configuration runs it all the time",
                join_names(resources)
            ),
            Self::Unplannable { reason } => {
                write!(f, "the scheduler cannot use this configuration: {reason}")
            }
            Self::FencesNode { node, reason } => {
                write!(f, "{node} would be switched off: {reason}")
            }
            Self::FenceDeviceLost { names } => {
                write!(f, "no fence device names {} any more", join_names(names))
            }
            Self::ProtectionDisabled { protection } => f.write_str(match protection {
                SiteSafeguard::Fencing => {
                    "stonith-enabled=false: a node that is lost would not be switched off before \
                     another one takes over"
                }
                SiteSafeguard::Quorum => {
                    "no-quorum-policy=ignore: if the site splits, each half would run everything"
                }
                SiteSafeguard::Recovery => {
                    "maintenance-mode=true: the site would start, stop and recover nothing"
                }
            }),
            Self::StopsResources { resources, cause: StopCause::DirectChange } => {
                write!(f, "{} would stop", join_names(resources))
            }
            Self::StopsResources { resources, cause: StopCause::SideEffect } => write!(
                f,
                "{} would stop, although the change does not mention it",
                join_names(resources)
            ),
            Self::StopsResources { resources, cause: StopCause::MassRemoval } => write!(
                f,
                "{} would stop, because the file does not have it: that is most of what runs here",
                join_names(resources)
            ),
            Self::InterruptsResources { resources } => {
                write!(f, "{} would be restarted or moved", join_names(resources))
            }
            Self::Warning(finding) | Self::Uncontained(finding) => finding.fmt(f),
            Self::AgentsNotInstalled { agents } => {
                write!(
                    f,
                    "{} not on this machine: its resources were not checked",
                    join_names_with_is_or_are(agents)
                )
            }
            Self::AgentMismatch { message }
            | Self::InvalidDuration { message }
            | Self::NoEffect { message } => f.write_str(message),
            Self::Unsupported { message, remedy } => write!(f, "{message}; {remedy}"),
            Self::ClusterRenamed { old, new } => write!(
                f,
                "cluster-name would change from {old} to {new}, and rules depend on it: is this \
                 the file of another site?"
            ),
        }
    }
}

/// Returns a copy of `live` with the configuration section of `new`. Its node entries are corrected
/// to match `node_list`. It keeps the live `cluster-name` if `new` has none, or is the file of
/// another site.
pub(crate) fn with_replaced_configuration(
    live: &Document,
    new: &Document,
    node_list: &NodeList,
) -> Document {
    let mut doc = live.clone();
    let root = doc.root().node_id();
    if let Some(schema) = new.root().attr("validate-with") {
        doc.set_attr(root, "validate-with", schema);
    }
    let Some(configuration) = new.root().child("configuration") else { return doc };
    let old = doc.root().child("configuration").map(Element::node_id);
    doc.insert_copy(root, old, configuration);
    if let Some(old) = old {
        doc.remove(old);
    }
    // If the new configuration omits a node of the site, keep its live entry with its attributes.
    for (name, node) in configured_nodes(live) {
        let named = configured_nodes(&doc).any(|(known, _)| known == name);
        if !named && node_list.id_of(name).is_some() {
            let nodes = ensure_nodes_section(&mut doc);
            doc.insert_copy(nodes, None, node);
        }
    }
    if let Some(name) = cluster_name::read(live)
        && (cluster_name::is_missing(&doc) || !unknown_node_names(&doc, node_list).is_empty())
    {
        cluster_name::write(&mut doc, name);
    }
    reconcile_nodes(&mut doc, node_list);
    doc
}

/// Predicts the consequences of replacing the whole configuration of `live` with that of `new`.
/// Resource agent metadata is not checked here, because this crate cannot run agents.
pub fn predict_consequences(
    live: &Document,
    new: &Document,
    node_list: &NodeList,
    now: Moment,
) -> Vec<Consequence> {
    let mut consequences: Vec<Consequence> = find_outdated_version(live, new).into_iter().collect();
    consequences.extend(find_node_list_conflicts(live, new, node_list));
    let after = with_replaced_configuration(live, new, node_list);
    consequences.extend(find_missing_ticket_dependencies(live, &after));
    consequences.extend(find_newly_invalid_durations(live, new));
    consequences.extend(find_newly_unsupported(live, new));
    consequences.extend(find_changed_cluster_name(live, &after));
    consequences.extend(find_nodes_losing_fence_device(live, &after));
    consequences.extend(find_newly_disabled_safeguards(live, &after, now));
    consequences.extend(find_newly_planned_disruptions(live, &after, now));
    consequences
}

/// Returns only the consequences that block a patch. A patch is a deliberate change, so resources
/// that it stops are not reported.
pub(crate) fn consequences_blocking_patch(
    live: &Document,
    new: &Document,
    node_list: &NodeList,
) -> Vec<Consequence> {
    let consequences = find_node_list_conflicts(live, new, node_list)
        .into_iter()
        .chain(find_missing_ticket_dependencies(live, new));
    consequences
        .chain(find_newly_invalid_durations(live, new))
        .chain(find_newly_unsupported(live, new))
        .filter(Consequence::blocks_patch)
        .collect()
}

fn find_newly_invalid_durations(
    live: &Document,
    new: &Document,
) -> impl Iterator<Item = Consequence> {
    durations::find_newly_invalid(live, new).into_iter().map(|problem| {
        Consequence::InvalidDuration {
            message: format!("{}: {} ({})", problem.element_label, problem.message, problem.hint),
        }
    })
}

pub(crate) fn find_newly_unsupported(
    live: &Document,
    new: &Document,
) -> impl Iterator<Item = Consequence> {
    let uses = support::find_newly_unsupported(live, new).into_iter();
    uses.map(|UnsupportedUse { support, problem }| {
        let message = format!("{}: {}", problem.element_label, problem.message);
        match support {
            Support::Refused => Consequence::Unsupported { message, remedy: problem.hint },
            _ => Consequence::NoEffect { message },
        }
    })
}

fn find_changed_cluster_name(live: &Document, after: &Document) -> Option<Consequence> {
    let (old, new) = (cluster_name::read(live)?, cluster_name::read(after)?);
    (old != new && cluster_name::is_used_by_rules(after))
        .then(|| Consequence::ClusterRenamed { old: old.to_owned(), new: new.to_owned() })
}

fn find_outdated_version(live: &Document, new: &Document) -> Option<Consequence> {
    let epochs = |version: &Version| (version.admin_epoch, version.epoch);
    let live = Version::from_element(live.root()).ok()?;
    let file = Version::from_element(new.root()).ok();
    let is_outdated = file.as_ref().is_none_or(|file| epochs(file) < epochs(&live));
    let (file, live) = (file.map(|file| file.to_string()), live.to_string());
    is_outdated.then_some(Consequence::OutdatedVersion { file_version: file, live_version: live })
}

fn find_node_list_conflicts(
    live: &Document,
    new: &Document,
    node_list: &NodeList,
) -> Vec<Consequence> {
    let owned = |names: BTreeSet<&str>| names.into_iter().map(str::to_owned).collect::<Vec<_>>();
    let named: BTreeSet<&str> = configured_nodes(new).map(|(name, _)| name).collect();
    let before: BTreeSet<&str> = configured_nodes(live).map(|(name, _)| name).collect();
    // Ignore the file's status section: in another site's file, it lists that site's nodes.
    let remote = new.root().child("configuration").map(remote_node_names).unwrap_or_default();
    let foreign = named.iter().copied().filter(|name| {
        let is_remote = remote.iter().any(|remote| remote == name);
        node_list.id_of(name).is_none() && !before.contains(name) && !is_remote
    });
    let foreign: BTreeSet<&str> = foreign.collect();
    let site_nodes = before.iter().copied().filter(|name| node_list.id_of(name).is_some());
    let missing: BTreeSet<&str> = site_nodes.clone().filter(|name| !named.contains(name)).collect();
    let swapped = configured_nodes(new).filter(|(name, node)| {
        let known = node_list.id_of(name).is_some();
        known && node.id().is_some_and(|id| node_list.is_id_of_other_node(id, name))
    });
    let swapped: BTreeSet<&str> = swapped.map(|(name, _)| name).collect();
    let mut consequences = Vec::new();
    if !foreign.is_empty() {
        let site_nodes = node_list.names().map(str::to_owned).collect();
        consequences.push(Consequence::UnknownNodes { names: owned(foreign), site_nodes });
    }
    if !missing.is_empty() {
        consequences.push(Consequence::MissingNodes { names: owned(missing) });
    }
    if !swapped.is_empty() {
        consequences.push(Consequence::SwappedNodeIds { names: owned(swapped) });
    }
    consequences
}

/// Maps each primitive's id to its agent type, or to its template's id if it has no type.
fn agent_types_by_primitive(doc: &Document) -> BTreeMap<&str, &str> {
    let elements = doc.root().children_named("configuration").flat_map(Element::descendants);
    let elements = elements.filter(|e| e.name() == "primitive");
    elements.filter_map(|e| Some((e.id()?, e.attr("type").or(e.attr("template"))?))).collect()
}

fn find_missing_ticket_dependencies(live: &Document, after: &Document) -> Vec<Consequence> {
    let (old_dependencies, new_dependencies) =
        (ticket_dependencies(live), ticket_dependencies(after));
    let mut lost: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let without_ticket = tierce_cib::views::ticket_deps::resources_without_ticket(after);
    // Detect renames: if a resource disappears and a new one with the same agent has no ticket,
    // assume that it is the same resource and has lost its ticket dependency.
    let (old_agents, new_agents) =
        (agent_types_by_primitive(live), agent_types_by_primitive(after));
    let added = new_dependencies.iter().filter(|(id, dependencies)| {
        !old_dependencies.contains_key(*id)
            && dependencies.loss_effect_by_ticket.is_empty()
            && without_ticket.contains(dependencies.top_level_id)
    });
    let added: BTreeMap<_, _> =
        added.map(|(id, dependencies)| (new_agents.get(id), dependencies)).collect();
    for (id, dependencies) in &old_dependencies {
        let renamed = || added.get(&old_agents.get(id)).copied();
        let Some(new) = new_dependencies.get(id).or_else(renamed) else { continue };
        for (ticket, strength) in &dependencies.loss_effect_by_ticket {
            if new.loss_effect_by_ticket.get(ticket) < Some(strength) {
                lost.entry(ticket).or_default().insert(new.top_level_id);
            }
        }
    }
    let owned = |names: BTreeSet<&str>| names.into_iter().map(str::to_owned).collect::<Vec<_>>();
    let losing_ticket: BTreeSet<&str> = lost.values().flatten().copied().collect();
    let without_ticket = &without_ticket - &losing_ticket;
    let has_tickets = |all: &BTreeMap<&str, TicketDependencies<'_>>| {
        all.values().any(|dependencies| !dependencies.loss_effect_by_ticket.is_empty())
    };
    let states = live.root().child("status").and_then(|status| status.child("tickets"));
    let has_ticket_state = states.is_some_and(|tickets| tickets.child("ticket_state").is_some());
    let mut consequences: Vec<Consequence> = lost
        .into_iter()
        .map(|(ticket, resources)| {
            let dependencies = new_dependencies
                .values()
                .filter(|dependencies| resources.contains(dependencies.top_level_id));
            let other_tickets = dependencies
                .flat_map(|dependencies| dependencies.loss_effect_by_ticket.keys().copied());
            let other_tickets = other_tickets.filter(|name| *name != ticket).collect();
            let (resources, ticket) = (owned(resources), ticket.to_owned());
            Consequence::TicketDependencyLost {
                resources,
                ticket,
                other_tickets: owned(other_tickets),
            }
        })
        .collect();
    if !without_ticket.is_empty()
        && (has_ticket_state || has_tickets(&old_dependencies) || has_tickets(&new_dependencies))
    {
        consequences.push(Consequence::NoTicket { resources: owned(without_ticket) });
    }
    consequences
}

/// Returns the nodes in the host lists and host maps of all fence devices. Returns `None` if a
/// device has neither, because that device may be able to fence any node.
fn fenceable_nodes(doc: &Document) -> Option<BTreeSet<&str>> {
    let mut named = BTreeSet::new();
    let resources = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let devices = resources.into_iter().flat_map(Element::descendants);
    for device in devices.filter(|device| device.attr("class") == Some("stonith")) {
        let value = |name: &str| {
            let mut pairs = device.descendants().filter(|pair| pair.name() == "nvpair");
            pairs.find(|pair| pair.attr("name") == Some(name))?.attr("value")
        };
        let hosts =
            value("pcmk_host_list").into_iter().flat_map(|text| text.split([' ', ',', ';']));
        let map = value("pcmk_host_map").into_iter().flat_map(|text| text.split([' ', ';']));
        let map = map.filter_map(|pair| Some(pair.split_once(':')?.0));
        let before = named.len();
        named.extend(hosts.chain(map).map(str::trim).filter(|name| !name.is_empty()));
        if named.len() == before && value("pcmk_host_list").or(value("pcmk_host_map")).is_none() {
            return None;
        }
    }
    Some(named)
}

fn find_nodes_losing_fence_device(live: &Document, after: &Document) -> Option<Consequence> {
    let (before, still_fenceable) = (fenceable_nodes(live)?, fenceable_nodes(after)?);
    let configured: BTreeSet<&str> = configured_nodes(after).map(|(name, _)| name).collect();
    let lost = before.difference(&still_fenceable).filter(|name| configured.contains(*name));
    let names: Vec<String> = lost.map(|name| (*name).to_owned()).collect();
    (!names.is_empty()).then_some(Consequence::FenceDeviceLost { names })
}

fn find_newly_disabled_safeguards(
    live: &Document,
    after: &Document,
    now: Moment,
) -> Vec<Consequence> {
    let disabled = |doc| SiteSafeguard::ALL.map(|safeguard| safeguard.is_disabled_in(doc, now));
    if !live.root().descendants().any(|e| e.name() == "primitive") {
        // The site has no resources yet, so disabling a safeguard endangers nothing that runs.
        return Vec::new();
    }
    let (was_disabled, is_disabled) = (disabled(live), disabled(after));
    let lost = SiteSafeguard::ALL.into_iter().zip(was_disabled.into_iter().zip(is_disabled));
    lost.filter(|(_, (was_disabled, is_disabled))| *is_disabled && !was_disabled)
        .map(|(safeguard, _)| Consequence::ProtectionDisabled { protection: safeguard })
        .collect()
}

#[derive(Debug, Default)]
struct PlannedDisruptions {
    fencing_reasons_by_node: BTreeMap<String, String>,
    /// For each resource, the node of each instance that stops.
    stop_nodes_by_resource: BTreeMap<String, Vec<String>>,
    moved_restarted_or_demoted_resources: BTreeSet<String>,
    families: ResourceFamilies,
}

/// Maps the id of a clone instance, such as `db:1`, to `db`.
fn strip_instance_suffix(id: &str) -> String {
    let number = id.rsplit_once(':').filter(|(_, n)| n.bytes().all(|b| b.is_ascii_digit()));
    number.map_or(id, |(base, _)| base).to_owned()
}

fn predict_disruptions(mut doc: Document, now: Moment) -> Result<PlannedDisruptions, Error> {
    let plan = schedule(&mut doc, now)?;
    let mut disruptions =
        PlannedDisruptions { families: plan.resource_families(), ..PlannedDisruptions::default() };
    for change in plan.changes() {
        match change.kind {
            ChangeKind::Fence(_) => {
                disruptions.fencing_reasons_by_node.insert(change.resource_or_node, change.reason);
            }
            ChangeKind::Stop => {
                let node = change.current_node.unwrap_or_default();
                disruptions
                    .stop_nodes_by_resource
                    .entry(strip_instance_suffix(&change.resource_or_node))
                    .or_default()
                    .push(node);
            }
            ChangeKind::Move
            | ChangeKind::Restart
            | ChangeKind::Recover
            | ChangeKind::Demote
            | ChangeKind::Repromote => {
                disruptions
                    .moved_restarted_or_demoted_resources
                    .insert(strip_instance_suffix(&change.resource_or_node));
            }
            _ => {}
        }
    }
    Ok(disruptions)
}

fn count_active_instances(doc: &Document, now: Moment) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let Ok(status) = crm_mon_xml(doc.clone(), now) else { return counts };
    let resources = status.root().descendants().filter(|e| e.name() == "resource");
    for resource in resources.filter(|e| e.attr("active") == Some("true")) {
        let is_fence_device =
            resource.attr("resource_agent").is_some_and(|a| a.starts_with("stonith"));
        if let Some(id) = resource.id().filter(|_| !is_fence_device) {
            *counts.entry(strip_instance_suffix(id)).or_default() += 1;
        }
    }
    counts
}

/// Collects all attribute values of the resources, constraints and other section entries that
/// differ between two configurations. If the name of a resource or node is among these values, the
/// change counts as mentioning it.
fn attribute_values_of_changed_elements(live: &Document, after: &Document) -> BTreeSet<String> {
    let parts = |doc: &Document| -> BTreeMap<String, Vec<String>> {
        let sections = doc.root().child("configuration").into_iter().flat_map(Element::children);
        let parts = sections.flat_map(Element::children).map(|part| {
            let all = std::iter::once(part).chain(part.descendants());
            let values = all.flat_map(|e| e.attrs().map(|(_, value)| value.to_owned()));
            (canonical::serialize(part), values.collect())
        });
        parts.collect()
    };
    let (before, updated) = (parts(live), parts(after));
    let removed = before.iter().filter(|(text, _)| !updated.contains_key(*text));
    let new = updated.iter().filter(|(text, _)| !before.contains_key(*text));
    removed.chain(new).flat_map(|(_, values)| values.iter().cloned()).collect()
}

fn without_maintenance(live: &Document) -> Document {
    let mut doc = live.clone();
    let pairs = live.root().descendants().filter(|e| e.attr("name") == Some("maintenance-mode"));
    for pair in pairs {
        doc.set_attr(pair.node_id(), "value", "false");
    }
    doc
}

fn find_newly_planned_disruptions(
    live: &Document,
    after: &Document,
    now: Moment,
) -> Vec<Consequence> {
    // Do not blame the new configuration for what the live one already plans.
    let live_plan = predict_disruptions(live.clone(), now);
    let new_plan = match predict_disruptions(after.clone(), now) {
        Ok(new_plan) => new_plan,
        Err(_) if live_plan.is_err() => return Vec::new(),
        Err(reason) => return vec![Consequence::Unplannable { reason: reason.to_string() }],
    };
    let (live_plan, active) = (live_plan.unwrap_or_default(), count_active_instances(live, now));
    let (mentioned, configured) =
        (attribute_values_of_changed_elements(live, after), ticket_dependencies(after));
    let mut consequences: Vec<Consequence> = { new_plan.fencing_reasons_by_node.iter() }
        .filter(|(node, _)| !live_plan.fencing_reasons_by_node.contains_key(*node))
        .map(|(node, reason)| Consequence::FencesNode {
            node: node.clone(),
            reason: reason.clone(),
        })
        .collect();
    let is_removed = |id: &String| !configured.contains_key(id.as_str());
    let stops_entirely = |id: &String, instances: usize| {
        let stops_all = |plan: &PlannedDisruptions| {
            plan.stop_nodes_by_resource.get(id).is_some_and(|hosts| hosts.len() >= instances)
        };
        (is_removed(id) || stops_all(&new_plan)) && !stops_all(&live_plan)
    };
    let is_in_maintenance = |doc| SiteSafeguard::Recovery.is_disabled_in(doc, now);
    let held_back_plan = (is_in_maintenance(live) && !is_in_maintenance(after))
        .then(|| predict_disruptions(without_maintenance(live), now).unwrap_or_default());
    let disabled = resources_with_meta_attribute(after, "target-role", |role| {
        role.eq_ignore_ascii_case("stopped")
    });
    // Who stops or bans a resource also means what is ordered after it or colocated with it.
    let families = &new_plan.families;
    let mentioned_families: BTreeSet<_> =
        mentioned.iter().filter_map(|name| families.family_of(name)).collect();
    let is_intended = |id: &String| {
        if held_back_plan.as_ref().is_some_and(|plan| plan.stop_nodes_by_resource.contains_key(id))
            || disabled.contains(id.as_str())
            || families.family_of(id).is_some_and(|family| mentioned_families.contains(&family))
        {
            return true;
        }
        let top = configured.get(id.as_str()).map(|dependencies| dependencies.top_level_id);
        let hosts = new_plan.stop_nodes_by_resource.get(id).into_iter().flatten();
        let mut names = hosts.map(String::as_str).chain(top).chain([id.as_str()]);
        names.any(|name| mentioned.contains(name))
    };
    let mut stops: BTreeMap<u8, (StopCause, Vec<String>)> = BTreeMap::new();
    let stopped: Vec<&String> = active
        .iter()
        .filter(|(id, instances)| stops_entirely(id, **instances))
        .map(|(id, _)| id)
        .collect();
    let is_mass_removal = stopped.iter().filter(|id| is_removed(id)).count() * 2 > active.len();
    for id in stopped {
        let cause = match () {
            () if is_removed(id) && is_mass_removal => StopCause::MassRemoval,
            () if is_removed(id) || is_intended(id) => StopCause::DirectChange,
            () => StopCause::SideEffect,
        };
        stops.entry(cause as u8).or_insert((cause, Vec::new())).1.push(id.clone());
    }
    consequences.extend(
        stops
            .into_values()
            .map(|(cause, resources)| Consequence::StopsResources { resources, cause }),
    );
    let interrupted =
        new_plan.moved_restarted_or_demoted_resources.iter().filter(|id| active.contains_key(*id));
    let interrupted: Vec<String> = interrupted
        .filter(|id| !live_plan.moved_restarted_or_demoted_resources.contains(*id))
        .cloned()
        .collect();
    if !interrupted.is_empty() {
        consequences.push(Consequence::InterruptsResources { resources: interrupted });
    }
    consequences
}
