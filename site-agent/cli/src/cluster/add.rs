//! `tierce cluster add`: a service, a primary or fence devices, without a line of XML.
//!
//! The new configuration goes the way of `tierce cluster push`, with all its checks.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use clap::{Args, Subcommand};
use tierce_agent::primary;
use tierce_cib::views::ties::{CONTAINED, TICKET};
use tierce_cib::xml::{Document, Element, NodeId};
use tierce_config::Config;
use tierce_output::args::pair;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};

use super::push::{self, Mode};
use crate::Ctx;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::local::usual_config;
use crate::node;

const EXAMPLES: &str = "\
Examples:
  tierce cluster add service web systemd:nginx --address 192.0.2.10/24
  tierce cluster add primary --ticket orders --address 192.0.2.11/24
  tierce cluster add fence fence_ipmilan username=admin password_script=/etc/tierce/bmc \\
      n1:ip=10.9.0.1 n2:ip=10.9.0.2 n3:ip=10.9.0.3";

/// What is added.
#[derive(Clone, Debug, Args)]
#[command(flatten_help = true, disable_help_subcommand = true, after_help = EXAMPLES)]
pub(super) struct AddArgs {
    #[command(subcommand)]
    what: What,
    /// Check the change and show its effects, but do not apply it.
    #[arg(long, global = true)]
    dry_run: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum What {
    /// Adds a resource that runs only while this site holds its ticket. Add it at each site.
    Service(Service),
    /// Adds the resource that promotes one node's copy of a ticket's data. Add it at each site.
    Primary(Primary),
    /// Adds one fence device for each node that the parameters name.
    Fence(Fence),
}

#[derive(Clone, Debug, Args)]
struct Service {
    /// The id of the new resource in the CIB.
    name: String,
    /// The resource agent: systemd:UNIT, lsb:SCRIPT or ocf:PROVIDER:NAME.
    agent: String,
    /// Parameters for the resource agent.
    #[arg(value_name = "NAME=VALUE", value_parser = pair)]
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
    #[arg(long, value_name = "IP/PREFIX", value_parser = address)]
    address: Option<(IpAddr, u8)>,
}

#[derive(Clone, Debug, Args)]
struct Primary {
    /// A ticket that has data [default: the only ticket in agent.toml].
    #[arg(long)]
    ticket: Option<String>,
    /// An IP address that follows the primary and starts after it.
    #[arg(long, value_name = "IP/PREFIX", value_parser = address)]
    address: Option<(IpAddr, u8)>,
}

#[derive(Clone, Debug, Args)]
struct Fence {
    /// The fence agent, such as fence_ipmilan.
    agent: String,
    /// Parameters for the fence agent. A parameter that begins with NODE: applies only to that
    /// node's device. fence_tierce_sbd needs only one device for all nodes.
    #[arg(value_name = "[NODE:]NAME=VALUE", value_parser = pair)]
    parameters: Vec<(String, String)>,
}

/// This agent runs on all nodes, so it gets a clone.
const CTDB: &str = "ocf:tierce:ctdb";

/// In place of a node: the one device that is for all of them.
const ALL: &str = "";

fn address(text: &str) -> Result<(IpAddr, u8), &'static str> {
    let read = || {
        let (ip, prefix) = text.split_once('/')?;
        let (ip, prefix): (IpAddr, u8) = (ip.parse().ok()?, prefix.parse().ok()?);
        (1..=if ip.is_ipv4() { 32 } else { 128 }).contains(&prefix).then_some((ip, prefix))
    };
    read().ok_or("write an address with its prefix length, such as 192.0.2.10/24")
}

pub(super) fn run(ctx: &Ctx, socket: &Path, args: &AddArgs) -> Result<Exit, Failure> {
    let old = node::cib(socket)?;
    let mut new = old.clone();
    let said = match &args.what {
        What::Service(service) => {
            let ticket = match (&service.ticket, service.no_ticket) {
                (_, true) => None,
                (named, false) => Some(ticket(named.as_deref())?),
            };
            spares_the_machines(service.address, Config::load(&usual_config()).ok().as_ref())?;
            service.add_to(&mut new, ticket.as_deref())?;
            let name = &service.name;
            let when = ticket.map_or("here".to_owned(), |t| format!("while this site holds {t}"));
            match tierce_cib::fencing::missing(&new) {
                Some(_) => {
                    format!("{name} is added; it cannot start before: {}", Verb::ClusterAddFence)
                }
                None => format!("{name} is added and runs {when}; add it at each site"),
            }
        }
        What::Primary(primary) => {
            let (ticket, config) =
                (ticket(primary.ticket.as_deref())?, Config::load(&usual_config()).ok());
            if config.as_ref().and_then(|c| c.ticket(&ticket)).is_some_and(|t| t.data.is_none()) {
                let what = format!("{ticket} has no [ticket.data] in agent.toml");
                return Err(usage(
                    &what,
                    remedy!("add it on all nodes, then: {}", Tierce::ConfigReload),
                ));
            }
            spares_the_machines(primary.address, config.as_ref())?;
            let name = primary.add_to(&mut new, &ticket)?;
            format!("{name} is added and runs while this site holds {ticket}; add it at each site")
        }
        What::Fence(fence) => {
            let devices = fence.devices()?;
            let mut named = devices.keys().filter(|name| **name != ALL);
            named.try_for_each(|name| node::cib_with(socket, name).map(drop))?;
            fence.add_to(&mut new, &devices)?;
            let nodes = devices.into_keys().collect::<Vec<_>>().join(", ");
            let nodes = if nodes.is_empty() { "all nodes" } else { &nodes };
            format!("there are fence devices for {nodes}; test them: {}", Tierce::FenceTest)
        }
    };
    let mode = Mode { dry_run: args.dry_run, force: false };
    push::offer(ctx, socket, &old, &new, mode, None, &said)
}

/// The ticket that is meant. A ticket that the agent's file lacks would never be granted.
pub(super) fn ticket(named: Option<&str>) -> Result<String, Failure> {
    let config = Config::load(&usual_config()).ok();
    let all: Vec<&str> = config.iter().flat_map(|c| &c.tickets).map(|t| t.name.as_str()).collect();
    match (named, &all[..]) {
        (Some(named), _) if config.is_none() || all.contains(&named) => Ok(named.to_owned()),
        (None, [only]) => Ok((*only).to_owned()),
        (Some(named), _) => Err(Failure::new(
            codes::NO_SUCH,
            format!("there is no ticket {named}"),
            "nothing was changed",
            Tierce::Tickets,
            remedy!("name a [[ticket]] of agent.toml"),
        )),
        (None, _) => Err(usage(
            "a service needs a ticket, or it runs at every site at once",
            remedy!("add --ticket with one of [{}], or --no-ticket", all.join(", ")),
        )),
    }
}

pub(super) fn usage(what: &str, next: impl Into<Remedy>) -> Failure {
    Failure::new(codes::USAGE, what, "nothing was changed", Tierce::ClusterAddHelp, next)
}

/// A stop removes the service's address, so that must not be the address of a machine.
fn spares_the_machines(
    address: Option<(IpAddr, u8)>,
    config: Option<&Config>,
) -> Result<(), Failure> {
    let Some((ip, _)) = address else { return Ok(()) };
    let is_it = |text: &String| {
        text.parse().or_else(|_| text.parse::<SocketAddr>().map(|at| at.ip())) == Ok(ip)
    };
    let members = config.iter().flat_map(|config| &config.members);
    let nodes = members
        .clone()
        .flat_map(|m| &m.nodes)
        .map(|n| (&n.name, n.addresses.iter().any(|at| at.ip() == ip)));
    let mut machines = nodes.chain(members.map(|m| (&m.name, m.addresses.iter().any(is_it))));
    match machines.find(|(_, has_address)| *has_address) {
        Some((name, _)) => Err(usage(
            &format!("{ip} belongs to {name}"),
            remedy!("choose an address that is unused"),
        )),
        None => Ok(()),
    }
}

fn add_address(doc: &mut Document, group: NodeId, owner: &str, (ip, prefix): (IpAddr, u8)) {
    let agent = [("class", "ocf"), ("provider", "heartbeat"), ("type", "IPaddr2")];
    let (ip, prefix) = (ip.to_string(), prefix.to_string());
    let parameters = [("ip", ip.as_str()), ("cidr_netmask", prefix.as_str())];
    primitive(doc, group, &format!("{owner}-address"), &agent, parameters, "10s");
}

fn start_timeout(doc: &mut Document, own: NodeId, name: &str, timeout: &str) {
    if let Some(operations) = doc.element(own).child("operations").map(Element::node_id) {
        let start = [("name", "start"), ("interval", "0"), ("timeout", timeout)];
        element(doc, operations, "op", &format!("{name}-start"), &start);
    }
}

fn tie(doc: &mut Document, rsc: &str, ticket: &str) {
    let constraints = section(doc, "constraints");
    let tie = [("rsc", rsc), ("ticket", ticket), ("loss-policy", "stop")];
    let id = format!("{rsc}-needs-{}", ticket.replace('/', "."));
    element(doc, constraints, "rsc_ticket", &id, &tie);
}

impl Primary {
    /// Returns the id of the resource. It is in a group, so that an application can join it.
    fn add_to(&self, doc: &mut Document, ticket: &str) -> Result<String, Failure> {
        let name = format!("primary-{}", ticket.replace('/', "."));
        unused(doc, &name)?;
        let (resources, top) = (section(doc, "resources"), format!("{name}-group"));
        let group = element(doc, resources, "group", &top, &[]);
        let agent = [("class", "ocf"), ("provider", "tierce"), ("type", primary::NAME)];
        let own = primitive(doc, group, &name, &agent, [("ticket", ticket)], "2s");
        // A copy that was refused catches up. A better rank elsewhere must not move the primary.
        let meta = [("failure-timeout", "60s"), ("resource-stickiness", "10000")];
        pairs(doc, own, "meta_attributes", &name, meta);
        start_timeout(doc, own, &name, "60s");
        if let Some(address) = self.address {
            add_address(doc, group, &name, address);
        }
        tie(doc, &top, ticket);
        let (constraints, score) = (section(doc, "constraints"), primary::attribute(ticket));
        let id = format!("{name}-rank");
        let location = element(doc, constraints, "rsc_location", &id, &[("rsc", &top)]);
        let rule =
            element(doc, location, "rule", &format!("{id}-rule"), &[("score-attribute", &score)]);
        let defined = [("attribute", score.as_str()), ("operation", "defined")];
        element(doc, rule, "expression", &format!("{id}-expression"), &defined);
        Ok(name)
    }
}

impl Service {
    fn add_to(&self, doc: &mut Document, ticket: Option<&str>) -> Result<(), Failure> {
        let agent = match self.agent.split(':').collect::<Vec<_>>()[..] {
            ["ocf", "tierce", primary::NAME] => {
                let what = "the primary needs more than a service gets";
                return Err(usage(what, Verb::ClusterAddPrimary));
            }
            ["ocf", provider, kind] => {
                vec![("class", "ocf"), ("provider", provider), ("type", kind)]
            }
            [class @ ("lsb" | "systemd" | "service"), kind] => {
                vec![("class", class), ("type", kind)]
            }
            _ => {
                let next = remedy!("write systemd:UNIT, lsb:SCRIPT or ocf:PROVIDER:NAME");
                return Err(usage(&format!("{} is no resource agent", self.agent), next));
            }
        };
        if let Some((_, kind)) = self.agent.rsplit_once(':')
            && (kind.starts_with("tierce-") || self.agent.contains('/'))
        {
            let next = remedy!("name the service's own unit, script or agent, without a path");
            return Err(usage(&format!("{} cannot be a resource", self.agent), next));
        }
        unused(doc, &self.name)?;
        let (mut parent, mut top) = (section(doc, "resources"), self.name.clone());
        let is_ctdb = self.agent == CTDB;
        if is_ctdb {
            if self.address.is_some() {
                let next = remedy!("list the address in /etc/ctdb/public_addresses");
                return Err(usage("CTDB manages its addresses itself", next));
            }
            top += "-clone";
            parent = element(doc, parent, "clone", &top, &[]);
        } else if let Some(address) = self.address {
            top += "-group";
            parent = element(doc, parent, "group", &top, &[]);
            add_address(doc, parent, &self.name, address);
        }
        let parameters = self.parameters.iter().map(|(name, value)| (&**name, &**value));
        let every = if is_ctdb { "2s" } else { "10s" };
        let own = primitive(doc, parent, &self.name, &agent, parameters, every);
        if is_ctdb {
            start_timeout(doc, own, &self.name, "90s");
            // A stall during the start fails it. That must not bar the node for ever.
            pairs(doc, own, "meta_attributes", &self.name, [("failure-timeout", "60s")]);
        } else if self.contained {
            pairs(doc, own, "meta_attributes", &self.name, [(CONTAINED, "true")]);
        }
        if let Some(ticket) = ticket {
            tie(doc, &top, ticket);
        } else {
            let holder = if top == self.name { own } else { parent };
            pairs(doc, holder, "meta_attributes", &top, [(TICKET, "none")]);
        }
        Ok(())
    }
}

/// The parameters of each node's device.
type Devices<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

const OWN_SWITCH: &str =
    "give each node its own address or plug, such as n1:ip=10.9.0.1 n2:ip=10.9.0.2";

/// The parameters by which fence agents select a machine. Each row lists synonyms.
const SELECTORS: [&[&str]; 5] =
    [&["ip", "ipaddr", "hostname"], &["plug", "port"], &["systems_uri"], &["target"], &["uuid"]];

/// The node of a device in the CIB that switches the same machine as these parameters.
pub(super) fn same_switch(doc: &Document, new: &BTreeMap<&str, &str>) -> Option<String> {
    let selected = |all: &BTreeMap<&str, &str>| {
        SELECTORS.map(|names| names.iter().find_map(|name| Some(all.get(name)?.to_lowercase())))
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

impl Fence {
    fn devices(&self) -> Result<Devices<'_>, Failure> {
        let (mut common, mut devices) = (BTreeMap::new(), Devices::new());
        for (key, value) in &self.parameters {
            let (set, name) = match key.rsplit_once(':') {
                Some((node, name)) => (devices.entry(node).or_default(), name),
                None => (&mut common, key.as_str()),
            };
            if name.starts_with("pcmk_host") {
                let next = remedy!("leave it out; for other layouts use {}", Verb::ClusterPush);
                return Err(usage(&format!("{name} is set by this command"), next));
            }
            if name == "action" || value.is_empty() {
                let what = format!("{key} is empty, or it overrides what the site orders");
                return Err(usage(&what, remedy!("leave it out")));
            }
            if set.insert(name, value.as_str()).is_some() {
                return Err(usage(&format!("{key} appears twice"), remedy!("name it once")));
            }
        }
        if devices.is_empty() && self.agent == tierce_fencing::sbd::AGENT {
            return Ok([(ALL, common)].into());
        }
        if devices.is_empty() {
            return Err(usage("no parameter names a node", remedy!("{OWN_SWITCH}")));
        }
        for own in devices.values_mut() {
            *own = common.clone().into_iter().chain(std::mem::take(own)).collect();
        }
        Ok(devices)
    }

    fn add_to(&self, doc: &mut Document, devices: &Devices<'_>) -> Result<(), Failure> {
        for (node, parameters) in devices {
            let id = format!("fence-{}", if *node == ALL { "sbd" } else { node });
            unused(doc, &id)?;
            if let Some(other) = same_switch(doc, parameters).filter(|other| other != node) {
                let what =
                    format!("the devices of {other} and {node} would switch the same machine");
                return Err(usage(&what, remedy!("{OWN_SWITCH}")));
            }
            let hosts = (*node != ALL).then_some(("pcmk_host_list", *node));
            let parameters = parameters.clone().into_iter().chain(hosts);
            let agent = [("class", "stonith"), ("type", self.agent.as_str())];
            let resources = section(doc, "resources");
            primitive(doc, resources, &id, &agent, parameters, "60s");
        }
        Ok(())
    }
}

fn unused(doc: &Document, id: &str) -> Result<(), Failure> {
    let configuration = doc.root().child("configuration");
    if configuration.into_iter().flat_map(Element::descendants).all(|e| e.id() != Some(id)) {
        return Ok(());
    }
    Err(Failure::new(
        codes::NOT_NOW,
        format!("the CIB has {id} already"),
        "nothing was changed",
        Tierce::CibShowResources,
        remedy!("to change its parameters: {}", Tierce::ClusterSet(&id, &"NAME", &"VALUE")),
    ))
}

fn section(doc: &mut Document, name: &str) -> NodeId {
    ["configuration", name].into_iter().fold(doc.root().node_id(), |parent, name| {
        let found = doc.element(parent).child(name).map(Element::node_id);
        found.unwrap_or_else(|| doc.create(parent, name))
    })
}

pub(super) fn element(
    doc: &mut Document,
    parent: NodeId,
    kind: &str,
    id: &str,
    more: &[(&str, &str)],
) -> NodeId {
    let made = doc.create(parent, kind);
    for (name, value) in [("id", id)].iter().chain(more) {
        doc.set(made, name, value);
    }
    made
}

fn pairs<'a>(
    doc: &mut Document,
    parent: NodeId,
    kind: &str,
    owner: &str,
    all: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    let (id, mut set) = (format!("{owner}-{kind}"), None);
    for (name, value) in all {
        let set = *set.get_or_insert_with(|| element(doc, parent, kind, &id, &[]));
        element(doc, set, "nvpair", &format!("{id}-{name}"), &[("name", name), ("value", value)]);
    }
}

fn primitive<'a>(
    doc: &mut Document,
    parent: NodeId,
    id: &str,
    agent: &[(&str, &str)],
    parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    monitor_every: &str,
) -> NodeId {
    let made = element(doc, parent, "primitive", id, agent);
    pairs(doc, made, "instance_attributes", id, parameters);
    let operations = doc.create(made, "operations");
    let monitor = [("name", "monitor"), ("interval", monitor_every), ("timeout", "20s")];
    element(doc, operations, "op", &format!("{id}-monitor"), &monitor);
    made
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tierce_cib::verify::verify;
    use tierce_cib::views::ties::untied;

    use super::*;

    const EMPTY: &str = r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="0"
        num_updates="0"><configuration><crm_config/><nodes/><resources/><constraints/>
        </configuration><status/></cib>"#;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: AddArgs,
    }

    fn added(line: &str, ticket: Option<&str>) -> Result<Document, Failure> {
        let mut doc = Document::parse(EMPTY).unwrap();
        match Line::parse_from(line.split(' ')).args.what {
            What::Service(service) => service.add_to(&mut doc, ticket)?,
            What::Primary(primary) => drop(primary.add_to(&mut doc, ticket.unwrap())?),
            What::Fence(fence) => fence.add_to(&mut doc, &fence.devices()?)?,
        }
        assert_eq!(verify(&doc).unwrap().refused().count(), 0, "{}", doc.write());
        Ok(doc)
    }

    #[test]
    fn ctdb_runs_on_all_nodes_and_takes_no_address() {
        let text = added("add service smb ocf:tierce:ctdb", Some("nas")).unwrap().write();
        assert!(text.contains(r#"<clone id="smb-clone""#) && text.contains(r#"rsc="smb-clone""#));
        assert!(added("add service smb ocf:tierce:ctdb --address 192.0.2.1/24", None).is_err());
    }

    #[test]
    fn sbd_is_one_device_for_all_nodes() {
        for line in ["add fence fence_tierce_sbd", "add fence fence_tierce_sbd devices=/dev/sdb"] {
            let text = added(line, None).unwrap().write();
            assert!(text.contains("fence-sbd") && !text.contains("pcmk_host"), "{text}");
        }
        assert!(added("add fence fence_ipmilan", None).is_err());
    }

    #[test]
    fn the_address_of_a_service_is_under_its_ticket_too() {
        for ticket in [Some("web"), None] {
            for line in ["add service w lsb:x --address 192.0.2.1/24", "add service w ocf:a:b c=d"]
            {
                let doc = added(line, ticket).unwrap();
                assert!(untied(&doc).is_empty(), "{}", doc.write());
                assert_eq!(doc.write().contains("rsc_ticket"), ticket.is_some());
            }
        }
        for agent in ["nginx", "ocf:tierce:primary", "lsb:tierce-agent", "lsb:../../sbin/reboot"] {
            assert!(added(&format!("add service w {agent}"), None).is_err(), "{agent}");
        }
    }

    #[test]
    fn a_primary_and_its_address_are_under_the_ticket() {
        let doc = added("add primary --address 192.0.2.1/24", Some("1/db")).unwrap();
        assert!(untied(&doc).is_empty(), "{}", doc.write());
        assert_eq!(primary::resources(&doc), [("1/db".to_owned(), 1)].into());
    }

    #[test]
    fn a_service_cannot_take_the_address_of_a_node() {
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
            let line = Line::parse_from(["add", "service", "w", "lsb:x", "--address", address]);
            let What::Service(service) = line.args.what else { unreachable!() };
            assert_eq!(
                spares_the_machines(service.address, Some(&config)).is_ok(),
                free,
                "{address}"
            );
        }
    }

    #[test]
    fn no_two_nodes_get_the_same_power_switch() {
        let text = added("add fence fence_apc ip=a n1:plug=1 n2:plug=2", None).unwrap().write();
        assert_eq!((text.matches("\"a\"").count(), text.matches("<primitive").count()), (2, 2));
        added("add fence fence_ipmilan ip=a n1:ipport=1 n2:ipport=2", None).unwrap();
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
            assert!(added(&line, None).is_err(), "{parameters}");
        }
    }
}
