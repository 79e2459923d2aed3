//! `tierce cluster add`: adds a service, a primary or fence devices without hand-written XML.
//!
//! The new configuration passes the same checks as with `tierce cluster push`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use clap::{Args, Subcommand};
use tierce_agent::primary;
use tierce_cib::views::ticket_deps::{CONTAINED_META_ATTRIBUTE, TICKET_EXEMPTION_META_ATTRIBUTE};
use tierce_cib::xml::{Document, Element, NodeId};
use tierce_config::Config;
use tierce_output::args::parse_name_value;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};

use super::push::{self, PushOptions};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::local::default_config_path;
use crate::node;

const HELP_EXAMPLES: &str = "\
Examples:
  tierce cluster add service web systemd:nginx --address 192.0.2.10/24
  tierce cluster add primary --ticket orders --address 192.0.2.11/24
  tierce cluster add fence fence_ipmilan username=admin password_script=/etc/tierce/bmc \\
      n1:ip=10.9.0.1 n2:ip=10.9.0.2 n3:ip=10.9.0.3";

/// The arguments of `tierce cluster add`.
#[derive(Clone, Debug, Args)]
#[command(flatten_help = true, disable_help_subcommand = true, after_help = HELP_EXAMPLES)]
pub(super) struct AddArgs {
    #[command(subcommand)]
    command: AddCommand,
    /// Check the change and show its effects, but do not apply it.
    #[arg(long, global = true)]
    dry_run: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum AddCommand {
    /// Adds a resource that runs only while this site holds its ticket. Add it at each site.
    Service(ServiceArgs),
    /// Adds the resource that promotes one node's copy of a ticket's data. Add it at each site.
    Primary(PrimaryArgs),
    /// Adds one fence device for each node that the parameters name.
    Fence(FenceArgs),
}

#[derive(Clone, Debug, Args)]
struct ServiceArgs {
    /// The id of the new resource in the CIB.
    name: String,
    /// The resource agent: systemd:UNIT, lsb:SCRIPT or ocf:PROVIDER:NAME.
    agent: String,
    /// Parameters for the resource agent.
    #[arg(value_name = "NAME=VALUE", value_parser = parse_name_value)]
    parameters: Vec<(String, String)>,
    /// The ticket that the resource needs [default: the only ticket in agent.toml].
    #[arg(long)]
    ticket: Option<String>,
    /// Let the resource run at every site at once, without a ticket.
    #[arg(long, conflicts_with = "ticket")]
    no_ticket: bool,
    /// Declare that the end of the resource's processes ends all its effects.
    #[arg(long, conflicts_with = "no_ticket")]
    contained: bool,
    /// An IP address that moves with the resource and starts before it.
    #[arg(long, value_name = "IP/PREFIX", value_parser = parse_cidr)]
    address: Option<(IpAddr, u8)>,
}

#[derive(Clone, Debug, Args)]
struct PrimaryArgs {
    /// A ticket that has data [default: the only ticket in agent.toml].
    #[arg(long)]
    ticket: Option<String>,
    /// An IP address that follows the primary and starts after it.
    #[arg(long, value_name = "IP/PREFIX", value_parser = parse_cidr)]
    address: Option<(IpAddr, u8)>,
}

#[derive(Clone, Debug, Args)]
struct FenceArgs {
    /// The fence agent, such as fence_ipmilan.
    agent: String,
    /// Parameters for the fence agent. A parameter that begins with NODE: applies only to that
    /// node's device. fence_tierce_sbd needs only one device for all nodes. NAME@=FILE reads a
    /// password from a file.
    #[arg(value_name = "[NODE:]NAME=VALUE", value_parser = parse_name_value)]
    parameters: Vec<(String, String)>,
}

/// CTDB must run on all nodes, so a service with this resource agent is wrapped in a clone.
const CTDB_AGENT: &str = "ocf:tierce:ctdb";

/// Stands in for the node name in `ParametersByNode` when one fence device covers all nodes.
const ALL_NODES_KEY: &str = "";

fn parse_cidr(text: &str) -> Result<(IpAddr, u8), &'static str> {
    let read = || {
        let (ip, prefix) = text.split_once('/')?;
        let (ip, prefix): (IpAddr, u8) = (ip.parse().ok()?, prefix.parse().ok()?);
        (1..=if ip.is_ipv4() { 32 } else { 128 }).contains(&prefix).then_some((ip, prefix))
    };
    read().ok_or("write an address with its prefix length, such as 192.0.2.10/24")
}

pub(super) fn run(ctx: &CliContext, socket: &Path, args: &AddArgs) -> Result<Exit, Failure> {
    let old = node::fetch_cib(socket)?;
    let mut new = old.clone();
    let success_message = match &args.command {
        AddCommand::Service(service) => {
            let ticket = match (&service.ticket, service.no_ticket) {
                (_, true) => None,
                (named, false) => Some(resolve_ticket(named.as_deref())?),
            };
            reject_machine_address(
                service.address,
                Config::load(&default_config_path()).ok().as_ref(),
            )?;
            service.add_to_cib(&mut new, ticket.as_deref())?;
            let name = &service.name;
            let when = ticket.map_or("here".to_owned(), |t| format!("while this site holds {t}"));
            match tierce_cib::fencing::check_fencing_is_possible(&new) {
                Some(_) => {
                    format!("{name} is added; it cannot start before: {}", Verb::ClusterAddFence)
                }
                None => format!("{name} is added and runs {when}; add it at each site"),
            }
        }
        AddCommand::Primary(primary) => {
            let (ticket, config) = (
                resolve_ticket(primary.ticket.as_deref())?,
                Config::load(&default_config_path()).ok(),
            );
            if config.as_ref().and_then(|c| c.ticket(&ticket)).is_some_and(|t| t.data.is_none()) {
                let message = format!("{ticket} has no [ticket.data] in agent.toml");
                return Err(usage_failure(
                    &message,
                    remedy!("add it on one node, then: {}", Tierce::ConfigReload),
                ));
            }
            reject_machine_address(primary.address, config.as_ref())?;
            let name = primary.add_to_cib(&mut new, &ticket)?;
            format!("{name} is added and runs while this site holds {ticket}; add it at each site")
        }
        AddCommand::Fence(fence) => {
            let devices = fence.parameters_by_node()?;
            let mut named = devices.keys().filter(|name| **name != ALL_NODES_KEY);
            named.try_for_each(|name| node::fetch_cib_requiring_node(socket, name).map(drop))?;
            fence.add_to_cib(&mut new, &devices)?;
            let nodes = devices.into_keys().collect::<Vec<_>>().join(", ");
            let nodes = if nodes.is_empty() { "all nodes" } else { &nodes };
            format!("there are fence devices for {nodes}; test them: {}", Tierce::FenceTest)
        }
    };
    let mode = PushOptions { dry_run: args.dry_run, force: false };
    push::review_and_push(ctx, socket, &old, &new, mode, None, &success_message)
}

/// Returns `requested`, or by default the only ticket in agent.toml. Rejects a ticket that is not
/// in agent.toml, because it would never be granted.
pub(super) fn resolve_ticket(requested: Option<&str>) -> Result<String, Failure> {
    let config = Config::load(&default_config_path()).ok();
    let configured: Vec<&str> =
        config.iter().flat_map(|c| &c.tickets).map(|t| t.name.as_str()).collect();
    match (requested, &configured[..]) {
        (Some(requested), _) if config.is_none() || configured.contains(&requested) => {
            Ok(requested.to_owned())
        }
        (None, [only]) => Ok((*only).to_owned()),
        (Some(requested), _) => Err(Failure::new(
            codes::NOT_FOUND,
            format!("there is no ticket {requested}"),
            "nothing was changed",
            Tierce::Tickets,
            remedy!("name a [[ticket]] of agent.toml"),
        )),
        (None, _) => Err(usage_failure(
            "a service needs a ticket, or it runs at every site at once",
            remedy!("add --ticket with one of [{}], or --no-ticket", configured.join(", ")),
        )),
    }
}

pub(super) fn usage_failure(message: &str, next: impl Into<Remedy>) -> Failure {
    Failure::new(codes::USAGE, message, "nothing was changed", Tierce::ClusterAddHelp, next)
}

/// Fails if `address` belongs to a configured node or member. Stopping the service would remove
/// that address from the machine.
fn reject_machine_address(
    address: Option<(IpAddr, u8)>,
    config: Option<&Config>,
) -> Result<(), Failure> {
    let Some((ip, _)) = address else { return Ok(()) };
    let matches_ip = |text: &String| {
        text.parse().or_else(|_| text.parse::<SocketAddr>().map(|addr| addr.ip())) == Ok(ip)
    };
    let members = config.iter().flat_map(|config| &config.members);
    let nodes = members
        .clone()
        .flat_map(|m| &m.nodes)
        .map(|n| (&n.name, n.addresses.iter().any(|addr| addr.ip() == ip)));
    let mut machines = nodes.chain(members.map(|m| (&m.name, m.addresses.iter().any(matches_ip))));
    match machines.find(|(_, has_address)| *has_address) {
        Some((name, _)) => Err(usage_failure(
            &format!("{ip} belongs to {name}"),
            remedy!("choose an address that is unused"),
        )),
        None => Ok(()),
    }
}

fn add_ip_address_resource(
    doc: &mut Document,
    group: NodeId,
    owner: &str,
    (ip, prefix): (IpAddr, u8),
) {
    let agent = [("class", "ocf"), ("provider", "heartbeat"), ("type", "IPaddr2")];
    let (ip, prefix) = (ip.to_string(), prefix.to_string());
    let parameters = [("ip", ip.as_str()), ("cidr_netmask", prefix.as_str())];
    let id = format!("{owner}-address");
    let address = add_primitive(doc, group, &id, &agent, parameters, "10s");
    // A restart of the network removes the address. Such failures must not add up over the years.
    add_nvpairs(doc, address, "meta_attributes", &id, [("failure-timeout", "60s")]);
}

fn add_start_timeout(doc: &mut Document, resource: NodeId, name: &str, timeout: &str) {
    if let Some(operations) = doc.element(resource).child("operations").map(Element::node_id) {
        let start = [("name", "start"), ("interval", "0"), ("timeout", timeout)];
        add_element(doc, operations, "op", &format!("{name}-start"), &start);
    }
}

fn add_ticket_constraint(doc: &mut Document, rsc: &str, ticket: &str) {
    let constraints = get_or_create_section(doc, "constraints");
    let attributes = [("rsc", rsc), ("ticket", ticket), ("loss-policy", "stop")];
    let id = format!("{rsc}-needs-{}", ticket.replace('/', "."));
    add_element(doc, constraints, "rsc_ticket", &id, &attributes);
}

impl PrimaryArgs {
    /// Adds the primary's resource and constraints to `doc`, and returns the resource's id. The
    /// resource is put in a group, so that an application can be added to that group later.
    fn add_to_cib(&self, doc: &mut Document, ticket: &str) -> Result<String, Failure> {
        let name = format!("primary-{}", ticket.replace('/', "."));
        require_unused_id(doc, &name)?;
        let (resources, top_level_id) =
            (get_or_create_section(doc, "resources"), format!("{name}-group"));
        let group = add_element(doc, resources, "group", &top_level_id, &[]);
        let agent =
            [("class", "ocf"), ("provider", "tierce"), ("type", primary::PRIMARY_AGENT_TYPE)];
        let resource = add_primitive(doc, group, &name, &agent, [("ticket", ticket)], "2s");
        // A start fails on a node whose copy of the data is behind. That copy will catch up, so let
        // the failure expire. The stickiness keeps the primary from moving just because another
        // node's copy gets a higher score.
        let meta = [("failure-timeout", "60s"), ("resource-stickiness", "10000")];
        add_nvpairs(doc, resource, "meta_attributes", &name, meta);
        add_start_timeout(doc, resource, &name, "60s");
        if let Some(address) = self.address {
            add_ip_address_resource(doc, group, &name, address);
        }
        add_ticket_constraint(doc, &top_level_id, ticket);
        let (constraints, score) =
            (get_or_create_section(doc, "constraints"), primary::data_copy_score_attribute(ticket));
        let id = format!("{name}-rank");
        let location =
            add_element(doc, constraints, "rsc_location", &id, &[("rsc", &top_level_id)]);
        let rule = add_element(
            doc,
            location,
            "rule",
            &format!("{id}-rule"),
            &[("score-attribute", &score)],
        );
        let defined = [("attribute", score.as_str()), ("operation", "defined")];
        add_element(doc, rule, "expression", &format!("{id}-expression"), &defined);
        Ok(name)
    }
}

impl ServiceArgs {
    fn add_to_cib(&self, doc: &mut Document, ticket: Option<&str>) -> Result<(), Failure> {
        let agent = match self.agent.split(':').collect::<Vec<_>>()[..] {
            ["ocf", "tierce", primary::PRIMARY_AGENT_TYPE] => {
                let message = "the primary cannot be added as a plain service";
                return Err(usage_failure(message, Verb::ClusterAddPrimary));
            }
            ["ocf", provider, kind] => {
                vec![("class", "ocf"), ("provider", provider), ("type", kind)]
            }
            [class @ ("lsb" | "systemd" | "service"), kind] => {
                vec![("class", class), ("type", kind)]
            }
            _ => {
                let next = remedy!("write systemd:UNIT, lsb:SCRIPT or ocf:PROVIDER:NAME");
                return Err(usage_failure(
                    &format!("{} is not a resource agent", self.agent),
                    next,
                ));
            }
        };
        if let Some((_, kind)) = self.agent.rsplit_once(':')
            && (kind.starts_with("tierce-") || self.agent.contains('/'))
        {
            let next = remedy!("name the service's own unit, script or agent, without a path");
            return Err(usage_failure(&format!("{} cannot be a resource", self.agent), next));
        }
        require_unused_id(doc, &self.name)?;
        let (mut parent, mut top_level_id) =
            (get_or_create_section(doc, "resources"), self.name.clone());
        let is_ctdb = self.agent == CTDB_AGENT;
        if is_ctdb {
            if self.address.is_some() {
                let next = remedy!("list the address in /etc/ctdb/public_addresses");
                return Err(usage_failure("CTDB manages its addresses itself", next));
            }
            top_level_id += "-clone";
            parent = add_element(doc, parent, "clone", &top_level_id, &[]);
        } else if let Some(address) = self.address {
            top_level_id += "-group";
            parent = add_element(doc, parent, "group", &top_level_id, &[]);
            add_ip_address_resource(doc, parent, &self.name, address);
        }
        let parameters = self.parameters.iter().map(|(name, value)| (&**name, &**value));
        let monitor_interval = if is_ctdb { "2s" } else { "10s" };
        let resource = add_primitive(doc, parent, &self.name, &agent, parameters, monitor_interval);
        if is_ctdb {
            add_start_timeout(doc, resource, &self.name, "90s");
            // A temporary stall can make CTDB's start fail. Let the failure expire, or CTDB would
            // be banned from that node until a cleanup.
            add_nvpairs(doc, resource, "meta_attributes", &self.name, [("failure-timeout", "60s")]);
        } else if self.contained {
            add_nvpairs(
                doc,
                resource,
                "meta_attributes",
                &self.name,
                [(CONTAINED_META_ATTRIBUTE, "true")],
            );
        }
        if let Some(ticket) = ticket {
            add_ticket_constraint(doc, &top_level_id, ticket);
        } else {
            let holder = if top_level_id == self.name { resource } else { parent };
            add_nvpairs(
                doc,
                holder,
                "meta_attributes",
                &top_level_id,
                [(TICKET_EXEMPTION_META_ATTRIBUTE, "none")],
            );
        }
        Ok(())
    }
}

/// Maps each node to the parameters of its fence device.
type ParametersByNode<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

const DISTINCT_DEVICE_HINT: &str =
    "give each node its own address or plug, such as n1:ip=10.9.0.1 n2:ip=10.9.0.2";

/// The parameters by which fence agents select a machine. Each row lists synonyms.
const FENCE_TARGET_PARAMETERS: [&[&str]; 5] =
    [&["ip", "ipaddr", "hostname"], &["plug", "port"], &["systems_uri"], &["target"], &["uuid"]];

/// Returns the node whose existing fence device would power off the same machine as a device with
/// the parameters `new`.
pub(super) fn find_node_with_same_fence_target(
    doc: &Document,
    new: &BTreeMap<&str, &str>,
) -> Option<String> {
    let selected = |parameters: &BTreeMap<&str, &str>| {
        FENCE_TARGET_PARAMETERS
            .map(|names| names.iter().find_map(|name| Some(parameters.get(name)?.to_lowercase())))
    };
    let mut devices = doc.root().descendants().filter(|e| e.attr("class") == Some("stonith"));
    devices.find_map(|device| {
        let pairs = device.descendants().filter_map(|e| e.attr("name").zip(e.attr("value")));
        let mut old: BTreeMap<&str, &str> = pairs.collect();
        let node = old.remove("pcmk_host_list")?;
        let ports = old.get("ipport").zip(new.get("ipport"));
        let same = if selected(new).iter().any(Option::is_some) {
            selected(new) == selected(&old) && ports.is_none_or(|(old, new)| old == new)
        } else {
            old == *new
        };
        same.then(|| node.to_owned())
    })
}

impl FenceArgs {
    fn parameters_by_node(&self) -> Result<ParametersByNode<'_>, Failure> {
        let (mut common, mut devices) = (BTreeMap::new(), ParametersByNode::new());
        for (key, value) in &self.parameters {
            let (set, name) = match key.rsplit_once(':') {
                Some((node, name)) => (devices.entry(node).or_default(), name),
                None => (&mut common, key.as_str()),
            };
            if name.starts_with("pcmk_host") {
                let next = remedy!("leave it out; for other layouts use {}", Verb::ClusterPush);
                return Err(usage_failure(&format!("{name} is set by this command"), next));
            }
            if name == "action" || value.is_empty() {
                let message = format!("{key} is empty, or it overrides the fencing action");
                return Err(usage_failure(&message, remedy!("leave it out")));
            }
            if set.insert(name, value.as_str()).is_some() {
                return Err(usage_failure(
                    &format!("{key} appears twice"),
                    remedy!("name it once"),
                ));
            }
        }
        if devices.is_empty() && self.agent == tierce_fencing::sbd::SBD_AGENT_PATH {
            return Ok([(ALL_NODES_KEY, common)].into());
        }
        if devices.is_empty() {
            return Err(usage_failure(
                "no parameter names a node",
                remedy!("{DISTINCT_DEVICE_HINT}"),
            ));
        }
        for parameters in devices.values_mut() {
            *parameters = common.clone().into_iter().chain(std::mem::take(parameters)).collect();
        }
        Ok(devices)
    }

    fn add_to_cib(
        &self,
        doc: &mut Document,
        devices: &ParametersByNode<'_>,
    ) -> Result<(), Failure> {
        for (node, parameters) in devices {
            let id = format!("fence-{}", if *node == ALL_NODES_KEY { "sbd" } else { node });
            require_unused_id(doc, &id)?;
            if let Some(other) =
                find_node_with_same_fence_target(doc, parameters).filter(|other| other != node)
            {
                let message =
                    format!("the devices of {other} and {node} would switch the same machine");
                return Err(usage_failure(&message, remedy!("{DISTINCT_DEVICE_HINT}")));
            }
            let hosts = (*node != ALL_NODES_KEY).then_some(("pcmk_host_list", *node));
            let parameters = parameters.clone().into_iter().chain(hosts);
            let agent = [("class", "stonith"), ("type", self.agent.as_str())];
            let resources = get_or_create_section(doc, "resources");
            add_primitive(doc, resources, &id, &agent, parameters, "60s");
        }
        Ok(())
    }
}

fn require_unused_id(doc: &Document, id: &str) -> Result<(), Failure> {
    let configuration = doc.root().child("configuration");
    if configuration.into_iter().flat_map(Element::descendants).all(|e| e.id() != Some(id)) {
        return Ok(());
    }
    Err(Failure::new(
        codes::INVALID_STATE,
        format!("the CIB has {id} already"),
        "nothing was changed",
        Tierce::CibShowResources,
        remedy!("to change its parameters: {}", Tierce::ClusterSet(&id, &"NAME", &"VALUE")),
    ))
}

fn get_or_create_section(doc: &mut Document, name: &str) -> NodeId {
    ["configuration", name].into_iter().fold(doc.root().node_id(), |parent, name| {
        let found = doc.element(parent).child(name).map(Element::node_id);
        found.unwrap_or_else(|| doc.append_element(parent, name))
    })
}

pub(super) fn add_element(
    doc: &mut Document,
    parent: NodeId,
    kind: &str,
    id: &str,
    attributes: &[(&str, &str)],
) -> NodeId {
    let created = doc.append_element(parent, kind);
    for (name, value) in [("id", id)].iter().chain(attributes) {
        doc.set_attr(created, name, value);
    }
    created
}

fn add_nvpairs<'a>(
    doc: &mut Document,
    parent: NodeId,
    kind: &str,
    owner: &str,
    values: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    let (id, mut set) = (format!("{owner}-{kind}"), None);
    for (name, value) in values {
        let set = *set.get_or_insert_with(|| add_element(doc, parent, kind, &id, &[]));
        add_element(
            doc,
            set,
            "nvpair",
            &format!("{id}-{name}"),
            &[("name", name), ("value", value)],
        );
    }
}

fn add_primitive<'a>(
    doc: &mut Document,
    parent: NodeId,
    id: &str,
    agent: &[(&str, &str)],
    parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    monitor_interval: &str,
) -> NodeId {
    let created = add_element(doc, parent, "primitive", id, agent);
    add_nvpairs(doc, created, "instance_attributes", id, parameters);
    let operations = doc.append_element(created, "operations");
    let monitor = [("name", "monitor"), ("interval", monitor_interval), ("timeout", "20s")];
    add_element(doc, operations, "op", &format!("{id}-monitor"), &monitor);
    created
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tierce_cib::verify::verify;
    use tierce_cib::views::ticket_deps::resources_without_ticket;

    use super::*;

    const EMPTY_CIB: &str = r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="0"
        num_updates="0"><configuration><crm_config/><nodes/><resources/><constraints/>
        </configuration><status/></cib>"#;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: AddArgs,
    }

    fn add_to_empty_cib(line: &str, ticket: Option<&str>) -> Result<Document, Failure> {
        let mut doc = Document::parse(EMPTY_CIB).unwrap();
        match TestCli::parse_from(line.split(' ')).args.command {
            AddCommand::Service(service) => service.add_to_cib(&mut doc, ticket)?,
            AddCommand::Primary(primary) => drop(primary.add_to_cib(&mut doc, ticket.unwrap())?),
            AddCommand::Fence(fence) => fence.add_to_cib(&mut doc, &fence.parameters_by_node()?)?,
        }
        assert_eq!(verify(&doc).unwrap().blocking_errors().count(), 0, "{}", doc.to_xml());
        Ok(doc)
    }

    #[test]
    fn ctdb_is_cloned_and_rejects_address() {
        let text =
            add_to_empty_cib("add service smb ocf:tierce:ctdb", Some("nas")).unwrap().to_xml();
        assert!(text.contains(r#"<clone id="smb-clone""#) && text.contains(r#"rsc="smb-clone""#));
        assert!(
            add_to_empty_cib("add service smb ocf:tierce:ctdb --address 192.0.2.1/24", None)
                .is_err()
        );
    }

    #[test]
    fn sbd_is_one_device_for_all_nodes() {
        for line in ["add fence fence_tierce_sbd", "add fence fence_tierce_sbd devices=/dev/sdb"] {
            let text = add_to_empty_cib(line, None).unwrap().to_xml();
            assert!(text.contains("fence-sbd") && !text.contains("pcmk_host"), "{text}");
        }
        assert!(add_to_empty_cib("add fence fence_ipmilan", None).is_err());
    }

    #[test]
    fn service_address_depends_on_ticket_and_bad_agents_are_rejected() {
        for ticket in [Some("web"), None] {
            for line in ["add service w lsb:x --address 192.0.2.1/24", "add service w ocf:a:b c=d"]
            {
                let doc = add_to_empty_cib(line, ticket).unwrap();
                assert!(resources_without_ticket(&doc).is_empty(), "{}", doc.to_xml());
                assert_eq!(doc.to_xml().contains("rsc_ticket"), ticket.is_some());
            }
        }
        for agent in ["nginx", "ocf:tierce:primary", "lsb:tierce-agent", "lsb:../../sbin/reboot"] {
            assert!(add_to_empty_cib(&format!("add service w {agent}"), None).is_err(), "{agent}");
        }
    }

    #[test]
    fn primary_and_its_address_depend_on_ticket() {
        let doc = add_to_empty_cib("add primary --address 192.0.2.1/24", Some("1/db")).unwrap();
        assert!(resources_without_ticket(&doc).is_empty(), "{}", doc.to_xml());
        assert_eq!(
            primary::count_primary_resources_by_ticket(&doc),
            [("1/db".to_owned(), 1)].into()
        );
    }

    #[test]
    fn node_address_is_rejected_as_service_address() {
        let file = r#"tenant = "t"
            site = "s"
            node = "n"
            [[member]]
            name = "s"
            role = "site"
            nodes = [{ name = "n", id = 1, addresses = ["10.0.0.1", "10.1.0.1:7"] }]"#;
        let config = Config::parse(file, Path::new("agent.toml")).unwrap();
        for (address, free) in [("10.0.0.1/8", false), ("10.1.0.1/8", false), ("10.0.0.2/8", true)]
        {
            let line = TestCli::parse_from(["add", "service", "w", "lsb:x", "--address", address]);
            let AddCommand::Service(service) = line.args.command else { unreachable!() };
            assert_eq!(
                reject_machine_address(service.address, Some(&config)).is_ok(),
                free,
                "{address}"
            );
        }
    }

    #[test]
    fn fence_devices_with_same_target_are_rejected() {
        let text = add_to_empty_cib("add fence fence_apc ip=a n1:plug=1 n2:plug=2", None)
            .unwrap()
            .to_xml();
        assert_eq!((text.matches("\"a\"").count(), text.matches("<primitive").count()), (2, 2));
        add_to_empty_cib("add fence fence_ipmilan ip=a n1:ipport=1 n2:ipport=2", None).unwrap();
        for parameters in [
            "ip=a",
            "n1:ip=a n2:ip=a",
            "n1:x=1 n2:x=1",
            "n1:a=1 n1:a=2",
            "n1:ip=a n2:ipaddr=A",
            "ip=a n1:delay=1 n2:delay=2",
            "ip=a n1:ipport=623 n2:delay=2",
            "n1:ip= n2:ip=b",
            "action=on n1:ip=a",
        ] {
            let line = format!("add fence fence_apc {parameters}");
            assert!(add_to_empty_cib(&line, None).is_err(), "{parameters}");
        }
    }
}
