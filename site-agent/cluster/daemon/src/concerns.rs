//! What is wrong in the cluster of a site's nodes, read from its CIB.

mod fencing;

use std::collections::BTreeMap;
use std::net::IpAddr;

use tierce_api::finding::Finding;
use tierce_cib::ids::Ids;
use tierce_cib::rules::Situation;
use tierce_cib::values::{INFINITY, is_true, score};
use tierce_cib::views::options::Options;
use tierce_cib::views::ties::{TICKET, marked, untied};
use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::devices;
use crate::view::FencingView;

/// The attribute in which a node describes its boot: [`tierce_fencing::Boot`].
pub(crate) const BOOT: &str = "tierce-boot";
/// The attribute with a node's last resort. It is missing if the guard is off, or may not know all
/// that runs.
pub(crate) const LAST_RESORT: &str = "tierce-last-resort";
/// The attribute that asks a node to reset itself. Its value is the id of the boot.
pub(crate) const RESET: &str = "tierce-reset";
/// Begins the name of each attribute in which a node reports a fault.
pub(crate) const FAULT: &str = "tierce-fault-";
/// No agent stands by on the node.
pub(crate) const NO_AGENT: &str = "tierce-fault-agent";
/// Followed by the id of a fence device that has failed its last check.
pub(crate) const DEVICE_FAULT: &str = "tierce-fault-device-";
/// The value says why the node would not announce its crash, or would not hear of another.
pub(crate) const DUMP_FAULT: &str = "tierce-fault-dump";
/// The value is the path of an unreadable note of what runs under a ticket.
pub(crate) const NOTE_FAULT: &str = "tierce-fault-note";
/// The value is the first [`Finding`] of this node's reconciler, as JSON.
pub(crate) const REPAIR_FAULT: &str = "tierce-fault-repair";
/// The value is this node's worst [`Finding`] about SBD, as JSON.
pub(crate) const SBD_FAULT: &str = "tierce-fault-sbd";
/// Followed by the id of a resource that should be contained. The value says why not, as JSON.
pub const UNCONTAINED_FAULT: &str = "tierce-fault-uncontained-";
/// The value is a [`Finding`] as JSON: this node's own file leaves a resource unprotected.
pub(crate) const CHOICE_FAULT: &str = "tierce-fault-choice";
/// The node contains its resources without the egress rule.
pub(crate) const BPF_FAULT: &str = "tierce-fault-bpf";
/// The node has failed the last `tierce fence test`. The testing node sets it.
pub(crate) const FAILED_TEST: &str = "tierce-fence-test-failed";
/// Followed by the id of an alert or of its recipient. The value says how its agent fails.
pub(crate) const ALERT_FAULT: &str = "tierce-fault-alert-";
/// Followed by the number of a ring network. The value lists the nodes that are not reached on it.
pub(crate) const LINK_FAULT: &str = "tierce-fault-link-";
/// Followed by the id of a resource whose address has no carrier. The value is the interface.
pub(crate) const ADDRESS_FAULT: &str = "tierce-fault-address-";

/// Who runs the nodes. The cures differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    /// `tierce-site-node`.
    Tierce,
    /// Pacemaker.
    Pacemaker,
}

/// Each fault in a sentence, with the command that helps; the worst first. `tickets`: the site's.
pub fn of(doc: &Document, manager: Manager, tickets: &[String]) -> Vec<Finding> {
    let mut look = Look { doc, manager, nodes: nodes(doc), found: Vec::new() };
    look.untied(tickets);
    look.unknown_tickets(tickets);
    for [node, _, path] in reported(doc, NOTE_FAULT) {
        look.found.push(Finding::site(
            format!("node {node} cannot read {path}, so its guard can confirm no stop"),
            remedy!("on {node}: stop that resource, then delete the file"),
        ));
    }
    look.found.extend(reported(doc, CHOICE_FAULT).into_iter().find_map(|[node, _, json]| {
        let finding: Finding = serde_json::from_str(json).ok()?;
        Some(Finding { next: remedy!("on {node}: {}", finding.next), ..finding })
    }));
    for [node, _, json] in reported(doc, REPAIR_FAULT) {
        let finding = serde_json::from_str::<Finding>(json).ok();
        look.found
            .extend(finding.map(|f| Finding { text: format!("node {node}: {}", f.text), ..f }));
    }
    look.links();
    look.nodes();
    look.fencing();
    look.failures();
    look.degraded();
    look.maintenance();
    look.dumps();
    look.alerts();
    look.found
}

pub(crate) fn nodes(doc: &Document) -> Vec<&str> {
    let nodes = section(doc, "nodes").filter(|e| e.name() == "node");
    let nodes = nodes.filter(|node| matches!(node.attr("type"), None | Some("member" | "normal")));
    nodes.filter_map(|node| node.attr("uname")).collect()
}

/// The names that a fault may mention. They are no secrets.
pub fn names(doc: &Document) -> Vec<String> {
    let all =
        section(doc, "resources").chain(section(doc, "constraints")).chain(section(doc, "alerts"));
    let named = all.filter(|e| {
        matches!(e.name(), "primitive" | "group" | "clone" | "bundle" | "alert" | "recipient")
            || e.name().starts_with("rsc_")
    });
    let interfaces = unplugged(doc).into_iter().map(|[_, _, interface]| interface);
    let nodes = section(doc, "nodes").filter_map(|node| node.attr("uname"));
    let named = named.flat_map(|e| [e.id(), e.attr("ticket")]).flatten();
    named.chain(nodes).chain(interfaces).map(str::to_owned).collect()
}

/// The resources that put an address on an interface.
pub(crate) fn addresses(doc: &Document) -> impl Iterator<Item = (&str, IpAddr)> {
    let all =
        section(doc, "resources").filter(|e| matches!(e.attr("type"), Some("IPaddr" | "IPaddr2")));
    all.flat_map(|rsc| {
        let pairs = rsc.descendants().filter(|pair| pair.attr("name") == Some("ip"));
        pairs.filter_map(move |pair| Some((rsc.id()?, pair.attr("value")?.parse().ok()?)))
    })
}

/// Node, resource and interface of each address without a carrier.
pub fn unplugged(doc: &Document) -> Vec<[&str; 3]> {
    reported(doc, ADDRESS_FAULT)
}

/// Node, rest of the name, and value of each attribute with this prefix on a node that is up.
pub fn reported<'a>(doc: &'a Document, prefix: &str) -> Vec<[&'a str; 3]> {
    let of = |node| {
        let all = attributes(doc, node).into_iter();
        all.filter_map(move |(name, value)| Some([node, name.strip_prefix(prefix)?, value]))
    };
    nodes(doc).into_iter().filter(|node| is_up(doc, node)).flat_map(of).collect()
}

/// Whether a node is up and does not report that its agent is missing.
pub fn has_agent(doc: &Document, node: &str) -> bool {
    is_up(doc, node) && !attributes(doc, node).contains_key(NO_AGENT)
}

/// The nodes that are up, and neither on standby nor in maintenance.
pub fn usable(doc: &Document) -> Vec<&str> {
    up_without(doc, &["standby", "maintenance"])
}

/// The nodes that are up, and not on standby.
pub fn in_service(doc: &Document) -> Vec<&str> {
    up_without(doc, &["standby"])
}

fn up_without<'a>(doc: &'a Document, marks: &[&str]) -> Vec<&'a str> {
    let rests = |e: &Element<'_>| {
        e.attr("name").is_some_and(|name| marks.contains(&name)) && is_true(e.attr("value"))
    };
    let resting = section(doc, "nodes").filter(rests);
    let resting: Vec<_> = resting.filter_map(|e| e.parent()?.parent()?.attr("uname")).collect();
    let mut all = nodes(doc);
    all.retain(|node| is_up(doc, node) && !resting.contains(node));
    all.retain(|node| !is_true(attributes(doc, node).get("standby").copied()));
    all
}

fn section<'a>(doc: &'a Document, name: &str) -> impl Iterator<Item = Element<'a>> + use<'a> {
    let section = doc.root().child("configuration").and_then(|c| c.child(name));
    section.into_iter().flat_map(Element::descendants)
}

/// What a resource's agent said of its last failure on a node.
fn exit_reason<'a>(doc: &'a Document, node: &str, resource: &str) -> Option<&'a str> {
    let id = format!("{resource}_last_failure_0");
    let failure = state(doc, node)?.descendants().find(|e| e.id() == Some(&id))?;
    failure.attr("exit-reason").filter(|reason| !reason.is_empty())
}

fn state<'a>(doc: &'a Document, node: &str) -> Option<Element<'a>> {
    doc.root().child("status")?.children().find(|state| state.attr("uname") == Some(node))
}

pub(crate) fn is_up(doc: &Document, node: &str) -> bool {
    let said = |name| state(doc, node)?.attr(name);
    ["in_ccm", "crmd"]
        .into_iter()
        .all(|name| !matches!(said(name), None | Some("false" | "offline" | "0")))
}

/// Whether a node has left in order or was fenced.
pub(crate) fn is_down(doc: &Document, node: &str) -> bool {
    !is_up(doc, node) && state(doc, node).is_some_and(|s| s.attr("expected") == Some("down"))
}

/// A node's transient attributes.
pub fn attributes<'a>(doc: &'a Document, node: &str) -> BTreeMap<&'a str, &'a str> {
    let sets = state(doc, node).and_then(|state| state.child("transient_attributes"));
    let pairs = sets.into_iter().flat_map(Element::descendants);
    pairs.filter_map(|pair| Some((pair.attr("name")?, pair.attr("value")?))).collect()
}

struct Look<'a> {
    doc: &'a Document,
    manager: Manager,
    nodes: Vec<&'a str>,
    found: Vec<Finding>,
}

impl Look<'_> {
    fn say(&mut self, what: String, tierce: impl Into<Remedy>, pacemaker: Remedy) {
        let next = if self.manager == Manager::Tierce { tierce.into() } else { pacemaker };
        self.found.push(Finding::site(what, next));
    }

    fn is_on(&self, option: &str) -> bool {
        is_true(Options::of(self.doc, &Ids::of(self.doc), &Situation::default()).get(option))
    }

    fn untied(&mut self, tickets: &[String]) {
        let ticket = match tickets {
            [] => return,
            [only] => only,
            _ => "TICKET",
        };
        let disabled = marked(self.doc, "target-role", |role| role.eq_ignore_ascii_case("stopped"));
        for id in &untied(self.doc) - &disabled {
            self.say(
                format!("{id} runs under no ticket, so it may run at two sites"),
                remedy!(
                    "{} (or --no-ticket, if that is meant)",
                    Tierce::ClusterSetTicket(&id, &ticket)
                ),
                remedy!(
                    "pcs constraint ticket add {ticket} {id}, \
                    or pcs resource meta {id} {TICKET}=none"
                ),
            );
        }
    }

    /// Pacemaker may get other tickets from booth. Tierce's own nodes get them only from the agent.
    fn unknown_tickets(&mut self, tickets: &[String]) {
        if self.manager == Manager::Pacemaker || tickets.is_empty() {
            return;
        }
        let named = section(self.doc, "constraints");
        let named = named.filter_map(|e| Some((e.attr("ticket")?, e.id()?)));
        for (ticket, id) in named.collect::<BTreeMap<_, _>>() {
            if !tickets.iter().any(|known| known == ticket) {
                self.found.push(Finding::site(
                    format!("{id} names the unknown ticket {ticket}, so its resources never start"),
                    remedy!(
                        "add the ticket to agent.toml; or correct the output of {}, and apply it \
                         with {}",
                        Tierce::CibShow,
                        Tierce::ClusterPushForce(&"FILE")
                    ),
                ));
            }
        }
    }

    /// Both ends report a dead link. The node that misses the most others has the bad cable.
    fn links(&mut self) {
        let mut all = reported(self.doc, LINK_FAULT);
        all.sort_by_key(|[_, network, peers]| {
            (*network, std::cmp::Reverse(peers.split(',').count()))
        });
        all.dedup_by_key(|[_, network, _]| *network);
        for [node, network, peers] in all {
            self.found.push(Finding::site(
                format!("node {node} does not reach {peers} on ring network {network}"),
                remedy!("check the cable and the switch; on {node}: {}", Tierce::Nodes),
            ));
        }
    }

    /// An alert has one line, however many nodes report it.
    fn alerts(&mut self) {
        let mut all = reported(self.doc, ALERT_FAULT);
        all.sort_by_key(|[_, id, _]| *id);
        all.dedup_by_key(|[_, id, _]| *id);
        for [node, id, how] in all {
            self.found.push(Finding::site(
                format!("the alert {id} fails on {node}: {how}"),
                remedy!("repair it; then, on {node}: {}", Tierce::AlertsTest),
            ));
        }
    }

    /// Resources that have failed on several nodes, or so often that a node is closed to them.
    fn failures(&mut self) {
        let mut failed: BTreeMap<&str, BTreeMap<&str, i32>> = BTreeMap::new();
        for [node, name, count] in reported(self.doc, "fail-count-") {
            if let (Some(id), Some(count @ 1..)) = (name.split(['#', ':']).next(), score(count)) {
                *failed.entry(id).or_default().entry(node).or_default() += count;
            }
        }
        for rsc in section(self.doc, "resources").filter(|e| e.attr("class") != Some("stonith")) {
            let Some((id, nodes)) = rsc.id().and_then(|id| failed.get_key_value(id)) else {
                continue;
            };
            let sets = std::iter::successors(Some(rsc), |e| e.parent())
                .flat_map(|e| e.children_named("meta_attributes"));
            let mut pairs =
                sets.flat_map(Element::children).chain(section(self.doc, "rsc_defaults"));
            let limit = pairs.find(|pair| pair.attr("name") == Some("migration-threshold"));
            let limit = limit.and_then(|pair| score(pair.attr("value")?)).filter(|n| *n > 0);
            if nodes.len() > 1 || nodes.values().any(|count| *count >= limit.unwrap_or(INFINITY)) {
                let nodes: Vec<_> = nodes.keys().copied().collect();
                let why = nodes.iter().find_map(|node| exit_reason(self.doc, node, id));
                let why = why.map(|why| format!(": {why}")).unwrap_or_default();
                self.say(
                    format!("{id} has failed on {}{why}", nodes.join(", ")),
                    remedy!("repair it, then: {}", Tierce::ClusterCleanup(&id)),
                    remedy!("repair it, then: crm_resource --cleanup --resource {id}"),
                );
            }
        }
    }

    /// Resources whose newest result on some node is "degraded".
    fn degraded(&mut self) {
        let mut all: BTreeMap<&str, (Vec<&str>, Option<&str>)> = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| is_up(self.doc, node)) {
            let histories = state(self.doc, node).into_iter().flat_map(Element::descendants);
            for history in histories.filter(|e| e.name() == "lrm_resource") {
                let call = |op: &Element<'_>| op.attr("call-id")?.parse::<i64>().ok();
                if let (Some(id), Some(op)) = (history.id(), history.children().max_by_key(call))
                    && matches!(op.attr("rc-code"), Some("190" | "191"))
                {
                    all.entry(id).or_insert((Vec::new(), op.attr("exit-reason"))).0.push(node);
                }
            }
        }
        for (id, (nodes, why)) in all {
            let why = why.filter(|why| !why.is_empty()).unwrap_or("its agent gives no reason");
            let what = format!("{id} is degraded on {}: {why}", nodes.join(", "));
            self.found.push(Finding::site(
                what,
                remedy!("repair it on {}; no cleanup is needed", nodes[0]),
            ));
        }
    }

    fn nodes(&mut self) {
        for node in self.nodes.clone() {
            if is_up(self.doc, node) {
                if !has_agent(self.doc, node) {
                    let next = remedy!(
                        "on {node}: ip link; {}; systemctl restart tierce-agent",
                        Tierce::ConfigCheck
                    );
                    self.found.push(Finding::site(
                        format!("node {node} has no agent that stands by"),
                        next,
                    ));
                }
            } else if !is_down(self.doc, node) && devices::wanted(self.doc) {
                self.say(
                    format!("node {node} is lost and not known to be off"),
                    remedy!(
                        "wait for its fencing; if that fails, and you see that it is off: {}",
                        Tierce::NodesConfirmOff(&node)
                    ),
                    remedy!("if you see that it is off: stonith_admin --confirm {node}"),
                );
            } else {
                // It may have booted without its services, so the other cure stands beside it.
                let start = remedy!("on {node}: systemctl start tierce-agent");
                let fencing = FencingView::in_force(self.doc, node);
                let (what, next) = if fencing.as_ref().is_some_and(|one| one.crashed) {
                    (
                        format!("node {node} has crashed, and may still be writing its dump"),
                        remedy!("wait for its reboot; if it stays away after that, {start}"),
                    )
                } else if fencing.is_some() && self.has_only_sbd() {
                    (
                        format!("node {node} was fenced and has not come back"),
                        remedy!("check its console and its power; if it runs, {start}"),
                    )
                } else if fencing.is_some() {
                    (
                        format!("node {node} was fenced and has not come back; it may be off"),
                        remedy!("{}, or {start}", Tierce::NodesPowerOn(&node)),
                    )
                } else {
                    (
                        format!("node {node} is down"),
                        remedy!("{start}, or {} if it runs", Tierce::Doctor),
                    )
                };
                self.say(what, next, remedy!("on {node}: systemctl start pacemaker"));
            }
        }
    }

    fn maintenance(&mut self) {
        let what = |who: &str| {
            format!("{who} is in maintenance: the service is not monitored or recovered")
        };
        if self.is_on("maintenance-mode") {
            self.say(
                what("the cluster"),
                Tierce::ClusterEndMaintenance,
                remedy!("pcs property set maintenance-mode=false"),
            );
        }
        let pairs = section(self.doc, "nodes").chain(section(self.doc, "resources"));
        let pairs =
            pairs.filter(|e| e.attr("name") == Some("maintenance") && is_true(e.attr("value")));
        for holder in pairs.filter_map(|pair| pair.parent()?.parent()) {
            if let Some(node) = holder.attr("uname") {
                self.say(
                    what(&format!("node {node}")),
                    Tierce::ClusterEndNodeMaintenance(&node),
                    remedy!("pcs node unmaintenance {node}"),
                );
            } else if let Some(id) = holder.id() {
                self.say(
                    what(id),
                    Tierce::ClusterEndResourceMaintenance(&id),
                    remedy!("pcs resource meta {id} maintenance="),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: &str = "<cib><configuration><crm_config><cluster_property_set id='o'><!--o-->
        </cluster_property_set></crm_config><nodes><node id='1' uname='n1'><!--n--></node>
        <node id='2' uname='n2'/></nodes><resources><primitive id='web' class='ocf'/>
        <primitive id='ping' class='ocf'><meta_attributes><nvpair name='tierce-ticket' \
                        value='none'/>
        </meta_attributes></primitive><primitive id='pdu' class='stonith' type='fence_apc'>
        <instance_attributes id='p'><nvpair id='h' name='pcmk_host_list' value='n1 n2'/>
        </instance_attributes></primitive></resources><constraints>
        <rsc_ticket id='c' rsc='web' ticket='t'/></constraints></configuration><status>
        <node_state uname='n1' in_ccm='true' crmd='online'><transient_attributes><!--a-->
        </transient_attributes></node_state><node_state uname='n2' crmd='online' in_ccm='true'/>
        </status></cib>";

    #[test]
    fn each_fault_is_said_once_with_its_cure() {
        let found =
            |text: String, manager| of(&Document::parse(text).unwrap(), manager, &["t".to_owned()]);
        assert_eq!(found(WELL.to_owned(), Manager::Tierce), []);
        assert_eq!(found(WELL.to_owned(), Manager::Pacemaker), []);
        let pair =
            |name: &str, value: &str| format!("<nvpair id='x' name='{name}' value='{value}'/>");
        let recovered = WELL.replace("<!--a-->", &pair("fail-count-web#monitor_1000", "1"));
        assert_eq!(found(recovered.clone(), Manager::Tierce), []);
        let strict =
            format!("<rsc_defaults>{}</rsc_defaults><nodes>", pair("migration-threshold", "1"));
        assert_eq!(found(recovered.replace("<nodes>", &strict), Manager::Tierce).len(), 1);
        let up = "in_ccm='true'/>";
        let fenced = "expected='down'/><fencings><fencing node='n2' dead='true'/></fencings>";
        let serviced =
            format!("<instance_attributes>{}</instance_attributes>", pair("maintenance", "on"));
        for (old, new, what, next) in [
            ("rsc='web'", "rsc='ping'", "web runs under no ticket", "set web --ticket t"),
            ("n1 n2", "n1", "no fence device covers n2", "add fence AGENT n2:"),
            (up, "expected='member'/>", "n2 is lost", "nodes confirm-off n2"),
            (up, "expected='down'/>", "n2 is down", "systemctl start"),
            (up, fenced, "fenced", "power-on n2"),
            (up, &fenced.replace("dead=", "crashed='true' dead="), "its dump", "wait"),
            ("<!--a-->", &pair(NO_AGENT, "missing"), "n1 has no agent", "config check"),
            (
                "<!--a-->",
                &pair("fail-count-pdu#start_0", "INFINITY"),
                "pdu has failed",
                "fence test",
            ),
            (
                "<!--a-->",
                &pair("tierce-fault-device-pdu", "refused"),
                "pdu does not work",
                "fence test",
            ),
            ("<!--o-->", &pair("stonith-enabled", "false"), "fencing is off", "push"),
            ("<!--o-->", &pair("maintenance-mode", "true"), "the cluster is in", "maintenance off"),
            (
                "<!--a-->",
                &pair("fail-count-web#start_0", "INFINITY"),
                "failed on n1",
                "cleanup web",
            ),
            (
                "<!--a-->",
                &(pair("fail-count-web#start_0", "INFINITY")
                    + "<lrm_rsc_op id='web_last_failure_0' exit-reason='no disk'/>"),
                "failed on n1: no disk",
                "cleanup web",
            ),
            ("<!--n-->", &serviced, "n1 is in maintenance", "off --node n1"),
        ] {
            let all = found(WELL.replace(old, new), Manager::Tierce);
            assert!(
                all.len() == 1 && all[0].text.contains(what) && all[0].next.contains(next),
                "{what}: {all:?}"
            );
            let all = found(WELL.replace(old, new), Manager::Pacemaker);
            let is_ours = ["tierce cluster", "tierce nodes"].map(|own| all[0].next.contains(own));
            assert!(all.len() == 1 && is_ours == [false; 2], "{what}: {all:?}");
        }
        let dummy = found(WELL.replace("fence_apc", "fence_dummy"), Manager::Tierce);
        assert!(dummy[0].text.contains("needs a BMC"), "{dummy:?}");
        let mistyped = WELL.replace("ticket='t'", "ticket='tt'");
        assert_eq!(found(mistyped.clone(), Manager::Pacemaker), []);
        assert!(found(mistyped, Manager::Tierce)[0].text.contains("c names the unknown ticket tt"));
        // Only Tierce's own nodes report their links.
        let bare = WELL.replace("<!--a-->", &pair(DUMP_FAULT, "no crash kernel is loaded"));
        let all = found(bare, Manager::Tierce);
        assert!(all.len() == 1 && all[0].text.contains("n1: no crash kernel"), "{all:?}");
        let fault = Finding::site("d cannot fence node n2: why", remedy!("cure"));
        let fault = serde_json::to_string(&fault).unwrap();
        for (name, value, what, next) in [
            (FAILED_TEST, "1", "failed for n1", "fence test"),
            (SBD_FAULT, fault.as_str(), "n2: why (seen from n1)", "cure"),
        ] {
            let all = found(WELL.replace("<!--a-->", &pair(name, value)), Manager::Tierce);
            assert!(
                all.len() == 1 && all[0].text.contains(what) && all[0].next.contains(next),
                "{all:?}"
            );
        }
        let sbd = WELL.replace("fence_apc", "fence_tierce_sbd").replace(up, fenced);
        assert!(found(sbd, Manager::Tierce)[0].next.contains("its console"), "SBD gives no power");
        let cut = WELL.replace("<!--a-->", &pair("tierce-fault-link-2", "n2"));
        let all = found(cut, Manager::Tierce);
        assert!(all.len() == 1 && all[0].text.contains("n1 does not reach n2"), "{all:?}");
    }

    #[test]
    fn a_node_on_standby_is_not_usable() {
        let standby =
            "<instance_attributes><nvpair name='standby' value='on'/></instance_attributes>";
        assert_eq!(usable(&Document::parse(WELL.replace("<!--n-->", standby)).unwrap()), ["n2"]);
    }
}
