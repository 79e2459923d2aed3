//! Predicts what a new configuration would do to the running site, before it is accepted.
//!
//! Most outages are not caused by a machine but by the wrong file, an old file or a lost line. Each
//! of these is a valid configuration. So only the site itself can detect the mistake, from its
//! nodes, its version, its tickets and its next plan.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use tierce_cib::canonical;
use tierce_cib::durations;
use tierce_cib::ids::Ids;
use tierce_cib::refs::remote_names;
use tierce_cib::rules::Situation;
use tierce_cib::time::Moment;
use tierce_cib::values;
use tierce_cib::version::Version;
use tierce_cib::views::options::Options;
use tierce_cib::views::ties::{Tied, ties};
use tierce_cib::xml::{Document, Element};
use tierce_remedy::Tierce;
use tierce_scheduler::simulate::{Verb, monitor};
use tierce_scheduler::{Error, schedule};
use tierce_ticket::finding::Finding;

use crate::node_list::{NodeList, fit, members, nodes};

/// Something that an operator should know before a configuration is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consequence {
    /// It has nodes that the site does not have.
    Foreign {
        /// Their names.
        names: Vec<String>,
        /// The site's own.
        ours: Vec<String>,
    },
    /// Nodes of the site are missing in it.
    Missing {
        /// Their names.
        names: Vec<String>,
    },
    /// Nodes have the numbers of other nodes.
    Swapped {
        /// Their names.
        names: Vec<String>,
    },
    /// It is based on an older version than the site's.
    Older {
        /// Its version; none: it has none.
        file: Option<String>,
        /// The site's.
        live: String,
    },
    /// Resources would run without a ticket that they need now.
    Untied {
        /// Their names.
        resources: Vec<String>,
        /// The ticket.
        ticket: String,
        /// Tickets that they would run with instead.
        instead: Vec<String>,
    },
    /// Resources run without any ticket, at a site that has some.
    Free {
        /// Their names.
        resources: Vec<String>,
    },
    /// Nothing could be planned with it.
    Unplannable {
        /// Why.
        why: String,
    },
    /// A node would be switched off for it.
    Fences {
        /// Its name.
        node: String,
        /// Why.
        why: String,
    },
    /// These nodes would lose their last fence device.
    Unfenced {
        /// Their names.
        names: Vec<String>,
    },
    /// A protection of the whole site would be switched off.
    Unprotected {
        /// Which one.
        by: Protection,
    },
    /// What runs would stop.
    Stops {
        /// What.
        resources: Vec<String>,
        /// How that comes.
        by: By,
    },
    /// Running resources would be interrupted by a restart or a move.
    Interrupts {
        /// What.
        resources: Vec<String>,
    },
    /// A ticket's resources have a weakness, such as stops that may exceed its stop budget.
    Warning(Finding),
    /// Nothing would protect an uncontained resource of an automatic ticket.
    Uncontained(Finding),
    /// Resource agents that are missing on the machine that checked, so their parameters are
    /// unchecked.
    Absent {
        /// Their names.
        agents: Vec<String>,
    },
    /// A resource does not fit its agent. Only a machine that has the agents can check that, so the
    /// caller that submits the configuration asks them (`tierce_cib::agents`).
    Unfit {
        /// What is wrong, with its line.
        what: String,
    },
    /// A new or changed duration cannot be parsed.
    InvalidDuration {
        /// The element, its value, and examples of valid ones.
        what: String,
    },
}

/// What a cluster option can switch off for the whole site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protection {
    /// `stonith-enabled`: lost nodes are switched off before others take over.
    Fencing,
    /// `no-quorum-policy`: a minority of the nodes runs nothing.
    Quorum,
    /// `maintenance-mode`: what fails is recovered.
    Recovery,
}

impl Protection {
    const ALL: [Self; 3] = [Self::Fencing, Self::Quorum, Self::Recovery];

    fn is_off(self, options: &Options<'_>) -> bool {
        match self {
            Self::Fencing => !values::is_true(options.get("fencing-enabled")),
            Self::Quorum => options
                .get("no-quorum-policy")
                .is_some_and(|policy| policy.eq_ignore_ascii_case("ignore")),
            Self::Recovery => values::is_true(options.get("maintenance-mode")),
        }
    }
}

/// Why something stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum By {
    /// The change concerns this resource.
    Change,
    /// The change concerns something else.
    Chance,
    /// The new configuration lacks it, along with most of what runs here.
    Absence,
}

impl Consequence {
    /// Whether it blocks the configuration, unless that is forced.
    pub fn refuses(&self) -> bool {
        match self {
            Self::Missing { .. }
            | Self::Free { .. }
            | Self::Unprotected { by: Protection::Recovery }
            | Self::Interrupts { .. }
            | Self::Absent { .. }
            | Self::Warning(_)
            | Self::Stops { by: By::Change, .. } => false,
            Self::Foreign { .. }
            | Self::Swapped { .. }
            | Self::Older { .. }
            | Self::Untied { .. }
            | Self::Unplannable { .. }
            | Self::Fences { .. }
            | Self::Unfenced { .. }
            | Self::Unprotected { .. }
            | Self::Unfit { .. }
            | Self::Uncontained(_)
            | Self::InvalidDuration { .. }
            | Self::Stops { .. } => true,
        }
    }

    /// Whether it blocks a forced configuration too. The site would take no grant with it.
    pub fn refuses_force(&self) -> bool {
        matches!(self, Self::Uncontained(_))
    }

    /// Whether it also blocks a single change by a command, which cannot be forced.
    fn concerns_commands(&self) -> bool {
        matches!(
            self,
            Self::Foreign { .. }
                | Self::Swapped { .. }
                | Self::Untied { .. }
                | Self::InvalidDuration { .. }
        )
    }

    /// What happens if the configuration is forced.
    pub fn then(&self) -> String {
        match self {
            Self::Foreign { names, .. } => format!("{} left out", are(names)),
            Self::Missing { names } => format!("{} kept as it is", are(names)),
            Self::Swapped { names } => format!("{} known by name, with its own number", are(names)),
            Self::Older { live, .. } => format!("what has changed up to {live} is undone"),
            Self::Untied { resources, .. } => {
                format!("{} run here, whoever has the ticket", list(resources))
            }
            Self::Free { resources } => format!("{} run at every site", list(resources)),
            Self::Unplannable { .. } => "the site looks after nothing any more".to_owned(),
            Self::Fences { node, .. } => format!("{node} is switched off"),
            Self::Unfenced { names } => {
                format!("what {} can run starts nowhere else when it dies", list(names))
            }
            Self::Unprotected { by } => match by {
                Protection::Fencing => "two nodes can run the same resource".to_owned(),
                Protection::Quorum => "two halves of the site can run the same resource".to_owned(),
                Protection::Recovery => "a resource that fails stays down".to_owned(),
            },
            Self::Stops { resources, .. } => format!("{} stopped", are(resources)),
            Self::Interrupts { resources } => format!("{} interrupted", are(resources)),
            Self::Warning(finding) => finding.text.clone(),
            Self::Uncontained(_) => "a resource may outlast its lease".to_owned(),
            Self::Absent { .. } => "what uses them does not start on this machine".to_owned(),
            Self::Unfit { .. } => "it does not start, or runs otherwise than was meant".to_owned(),
            Self::InvalidDuration { .. } => "the default applies instead".to_owned(),
        }
    }
}

fn list(names: &[String]) -> String {
    names.join(", ")
}

fn are(names: &[String]) -> String {
    format!("{} {}", list(names), if names.len() == 1 { "is" } else { "are each" })
}

impl fmt::Display for Consequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign { names, ours } => write!(
                f,
                "this site has no node {}; its nodes are {}: is this the file of another site?",
                names.join(", no "),
                list(ours)
            ),
            Self::Missing { names } => {
                write!(f, "the file does not have {}, which this site has", list(names))
            }
            Self::Swapped { names } => write!(
                f,
                "{}: their numbers belong to other nodes of this site; were names swapped?",
                list(names)
            ),
            Self::Older { file: Some(file), live } => write!(
                f,
                "the file was made from version {file}, and the site has {live}: somebody has \
                 changed it since; take it again ({}), or --force",
                Tierce::CibShow
            ),
            Self::Older { file: None, live } => write!(
                f,
                "the file does not say from which version it was made, and the site has {live}; \
                 begin with {}, or --force",
                Tierce::CibShow
            ),
            Self::Untied { resources, ticket, instead } if !instead.is_empty() => write!(
                f,
                "{} would run with the ticket {} instead of {ticket}; if that is meant, every site \
                 needs the same change, or two sites can run it",
                list(resources),
                list(instead)
            ),
            Self::Untied { resources, ticket, .. } => write!(
                f,
                "{} would run without the ticket {ticket}, also while another site runs it; keep \
                 its rsc_ticket, with the same role and loss-policy",
                list(resources)
            ),
            Self::Free { resources } => write!(
                f,
                "no ticket holds {}: each site that has such a configuration runs it all the time",
                list(resources)
            ),
            Self::Unplannable { why } => write!(f, "nothing can be planned with it: {why}"),
            Self::Fences { node, why } => write!(f, "{node} would be switched off: {why}"),
            Self::Unfenced { names } => {
                write!(f, "no fence device names {} any more", list(names))
            }
            Self::Unprotected { by } => f.write_str(match by {
                Protection::Fencing => {
                    "stonith-enabled=false: a node that is lost would not be switched off before \
                     another one takes over"
                }
                Protection::Quorum => {
                    "no-quorum-policy=ignore: if the site splits, each half would run everything"
                }
                Protection::Recovery => {
                    "maintenance-mode=true: the site would start, stop and recover nothing"
                }
            }),
            Self::Stops { resources, by: By::Change } => {
                write!(f, "{} would stop", list(resources))
            }
            Self::Stops { resources, by: By::Chance } => write!(
                f,
                "{} would stop, and nothing that has changed is about it",
                list(resources)
            ),
            Self::Stops { resources, by: By::Absence } => write!(
                f,
                "{} would stop, because the file does not have it: that is most of what runs here",
                list(resources)
            ),
            Self::Interrupts { resources } => {
                write!(f, "{} would be restarted or moved", list(resources))
            }
            Self::Warning(finding) | Self::Uncontained(finding) => finding.fmt(f),
            Self::Absent { agents } => {
                write!(f, "{} not on this machine: nothing is said of what uses it", are(agents))
            }
            Self::Unfit { what } | Self::InvalidDuration { what } => f.write_str(what),
        }
    }
}

/// The site's CIB with a new configuration, adjusted to the nodes that really exist.
pub(crate) fn taken(live: &Document, new: &Document, node_list: &NodeList) -> Document {
    let mut doc = live.clone();
    let root = doc.root().node_id();
    if let Some(schema) = new.root().attr("validate-with") {
        doc.set(root, "validate-with", schema);
    }
    let Some(configuration) = new.root().child("configuration") else { return doc };
    let old = doc.root().child("configuration").map(Element::node_id);
    doc.copy(root, old, configuration);
    if let Some(old) = old {
        doc.remove(old);
    }
    // A node whose line was lost keeps what was set for it.
    for (name, node) in members(live) {
        let named = members(&doc).any(|(known, _)| known == name);
        if !named && node_list.number(name).is_some() {
            let nodes = nodes(&mut doc);
            doc.copy(nodes, None, node);
        }
    }
    fit(&mut doc, node_list);
    doc
}

/// The findings against a whole configuration that is pushed to the site.
pub fn compare(
    live: &Document,
    new: &Document,
    node_list: &NodeList,
    now: Moment,
) -> Vec<Consequence> {
    let mut found: Vec<Consequence> = older(live, new).into_iter().collect();
    found.extend(names(live, new, node_list));
    let after = taken(live, new, node_list);
    found.extend(tickets(live, &after));
    found.extend(invalid_durations(live, new));
    found.extend(unfenced(live, &after));
    found.extend(unprotected(live, &after, now));
    found.extend(plans(live, &after, now));
    found
}

/// The findings against a single change by a command. Such a change is deliberate, so resources
/// that it stops are not reported.
pub(crate) fn compare_change(
    live: &Document,
    new: &Document,
    node_list: &NodeList,
) -> Vec<Consequence> {
    let found = names(live, new, node_list).into_iter().chain(tickets(live, new));
    found.chain(invalid_durations(live, new)).filter(Consequence::concerns_commands).collect()
}

fn invalid_durations(live: &Document, new: &Document) -> impl Iterator<Item = Consequence> {
    durations::newly_invalid(live, new).into_iter().map(|problem| Consequence::InvalidDuration {
        what: format!("{}: {} ({})", problem.element, problem.what, problem.allowed),
    })
}

fn older(live: &Document, new: &Document) -> Option<Consequence> {
    let at = |version: &Version| (version.admin_epoch, version.epoch);
    let live = Version::of(live.root()).ok()?;
    let file = Version::of(new.root()).ok();
    let old = file.as_ref().is_none_or(|file| at(file) < at(&live));
    let (file, live) = (file.map(|file| file.to_string()), live.to_string());
    old.then_some(Consequence::Older { file, live })
}

fn names(live: &Document, new: &Document, node_list: &NodeList) -> Vec<Consequence> {
    let owned = |names: BTreeSet<&str>| names.into_iter().map(str::to_owned).collect::<Vec<_>>();
    let named: BTreeSet<&str> = members(new).map(|(name, _)| name).collect();
    let before: BTreeSet<&str> = members(live).map(|(name, _)| name).collect();
    // Ignore the file's status section: in another site's file, it lists that site's nodes.
    let remote = new.root().child("configuration").map(remote_names).unwrap_or_default();
    let foreign = named.iter().copied().filter(|name| {
        let brought = remote.iter().any(|remote| remote == name);
        node_list.number(name).is_none() && !before.contains(name) && !brought
    });
    let foreign: BTreeSet<&str> = foreign.collect();
    let ours = before.iter().copied().filter(|name| node_list.number(name).is_some());
    let missing: BTreeSet<&str> = ours.clone().filter(|name| !named.contains(name)).collect();
    let swapped = members(new).filter(|(name, node)| {
        let known = node_list.number(name).is_some();
        known && node.id().is_some_and(|id| node_list.is_anothers(id, name))
    });
    let swapped: BTreeSet<&str> = swapped.map(|(name, _)| name).collect();
    let mut found = Vec::new();
    if !foreign.is_empty() {
        let ours = node_list.names().map(str::to_owned).collect();
        found.push(Consequence::Foreign { names: owned(foreign), ours });
    }
    if !missing.is_empty() {
        found.push(Consequence::Missing { names: owned(missing) });
    }
    if !swapped.is_empty() {
        found.push(Consequence::Swapped { names: owned(swapped) });
    }
    found
}

/// The type of each primitive's agent, or else its template.
fn agents(doc: &Document) -> BTreeMap<&str, &str> {
    let all = doc.root().children_named("configuration").flat_map(Element::descendants);
    let all = all.filter(|e| e.name() == "primitive");
    all.filter_map(|e| Some((e.id()?, e.attr("type").or(e.attr("template"))?))).collect()
}

fn tickets(live: &Document, after: &Document) -> Vec<Consequence> {
    let (before, now) = (ties(live), ties(after));
    let mut lost: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let free = tierce_cib::views::ties::untied(after);
    // A new resource without a ticket may be a deleted one with the same agent, under a new name.
    let (old_agents, new_agents) = (agents(live), agents(after));
    let added = now.iter().filter(|(id, tied)| {
        !before.contains_key(*id) && tied.tickets.is_empty() && free.contains(tied.top)
    });
    let added: BTreeMap<_, _> = added.map(|(id, tied)| (new_agents.get(id), tied)).collect();
    for (id, tied) in &before {
        let renamed = || added.get(&old_agents.get(id)).copied();
        let Some(new) = now.get(id).or_else(renamed) else { continue };
        for (ticket, hold) in &tied.tickets {
            if new.tickets.get(ticket) < Some(hold) {
                lost.entry(ticket).or_default().insert(new.top);
            }
        }
    }
    let owned = |names: BTreeSet<&str>| names.into_iter().map(str::to_owned).collect::<Vec<_>>();
    let untied: BTreeSet<&str> = lost.values().flatten().copied().collect();
    let free = &free - &untied;
    let has = |all: &BTreeMap<&str, Tied<'_>>| all.values().any(|tied| !tied.tickets.is_empty());
    let states = live.root().child("status").and_then(|status| status.child("tickets"));
    let known = states.is_some_and(|tickets| tickets.child("ticket_state").is_some());
    let mut found: Vec<Consequence> = lost
        .into_iter()
        .map(|(ticket, resources)| {
            let tied = now.values().filter(|tied| resources.contains(tied.top));
            let instead = tied.flat_map(|tied| tied.tickets.keys().copied());
            let instead = instead.filter(|name| *name != ticket).collect();
            let (resources, ticket) = (owned(resources), ticket.to_owned());
            Consequence::Untied { resources, ticket, instead: owned(instead) }
        })
        .collect();
    if !free.is_empty() && (known || has(&before) || has(&now)) {
        found.push(Consequence::Free { resources: owned(free) });
    }
    found
}

/// The nodes that fence devices name. `None` if a device has no host list and may know all nodes.
fn fenceable(doc: &Document) -> Option<BTreeSet<&str>> {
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

fn unfenced(live: &Document, after: &Document) -> Option<Consequence> {
    let (before, now) = (fenceable(live)?, fenceable(after)?);
    let here: BTreeSet<&str> = members(after).map(|(name, _)| name).collect();
    let lost = before.difference(&now).filter(|name| here.contains(*name));
    let names: Vec<String> = lost.map(|name| (*name).to_owned()).collect();
    (!names.is_empty()).then_some(Consequence::Unfenced { names })
}

fn unprotected(live: &Document, after: &Document, now: Moment) -> Vec<Consequence> {
    let off = |doc: &Document| {
        let (ids, at) = (Ids::of(doc), Situation { now: Some(now), ..Situation::default() });
        let options = Options::of(doc, &ids, &at);
        Protection::ALL.map(|protection| protection.is_off(&options))
    };
    if !live.root().descendants().any(|e| e.name() == "primitive") {
        // The first configuration of a site takes nothing from anybody.
        return Vec::new();
    }
    let (before, then) = (off(live), off(after));
    let lost = Protection::ALL.into_iter().zip(before.into_iter().zip(then));
    lost.filter(|(_, (before, then))| *then && !before)
        .map(|(by, _)| Consequence::Unprotected { by })
        .collect()
}

/// What the site would do next.
#[derive(Debug, Default)]
struct Next {
    /// Nodes that are switched off, and why.
    fences: BTreeMap<String, String>,
    /// For each resource, the node of each instance that stops.
    stops: BTreeMap<String, Vec<String>>,
    interrupts: BTreeSet<String>,
}

/// An instance goes by its resource's name.
fn base(id: &str) -> String {
    let number = id.rsplit_once(':').filter(|(_, n)| n.bytes().all(|b| b.is_ascii_digit()));
    number.map_or(id, |(base, _)| base).to_owned()
}

fn next(mut doc: Document, now: Moment) -> Result<Next, Error> {
    let plan = schedule(&mut doc, now)?;
    let mut next = Next::default();
    for change in plan.changes() {
        match change.verb {
            Verb::Fence(_) => {
                next.fences.insert(change.what, change.why);
            }
            Verb::Stop => {
                let place = change.node.unwrap_or_default();
                next.stops.entry(base(&change.what)).or_default().push(place);
            }
            Verb::Move | Verb::Restart | Verb::Recover | Verb::Demote | Verb::Repromote => {
                next.interrupts.insert(base(&change.what));
            }
            _ => {}
        }
    }
    Ok(next)
}

/// How many copies run of each resource.
fn running(doc: &Document, now: Moment) -> BTreeMap<String, usize> {
    let mut all = BTreeMap::new();
    let Ok(shown) = monitor(doc.clone(), now) else { return all };
    let resources = shown.root().descendants().filter(|e| e.name() == "resource");
    for one in resources.filter(|e| e.attr("active") == Some("true")) {
        let fences = one.attr("resource_agent").is_some_and(|a| a.starts_with("stonith"));
        if let Some(id) = one.id().filter(|_| !fences) {
            *all.entry(base(id)).or_default() += 1;
        }
    }
    all
}

/// All values in the parts that differ between two configurations. The change may concern anything
/// that they name.
fn words(live: &Document, after: &Document) -> BTreeSet<String> {
    let parts = |doc: &Document| -> BTreeMap<String, Vec<String>> {
        let sections = doc.root().child("configuration").into_iter().flat_map(Element::children);
        let parts = sections.flat_map(Element::children).map(|part| {
            let all = std::iter::once(part).chain(part.descendants());
            let values = all.flat_map(|e| e.attrs().map(|(_, value)| value.to_owned()));
            (canonical::text(part), values.collect())
        });
        parts.collect()
    };
    let (before, now) = (parts(live), parts(after));
    let gone = before.iter().filter(|(text, _)| !now.contains_key(*text));
    let new = now.iter().filter(|(text, _)| !before.contains_key(*text));
    gone.chain(new).flat_map(|(_, values)| values.iter().cloned()).collect()
}

fn plans(live: &Document, after: &Document, now: Moment) -> Vec<Consequence> {
    // Do not blame the new configuration for what the live one already plans.
    let before = next(live.clone(), now);
    let then = match next(after.clone(), now) {
        Ok(then) => then,
        Err(_) if before.is_err() => return Vec::new(),
        Err(why) => return vec![Consequence::Unplannable { why: why.to_string() }],
    };
    let (before, runs) = (before.unwrap_or_default(), running(live, now));
    let (words, there) = (words(live, after), ties(after));
    let mut found: Vec<Consequence> = { then.fences.iter() }
        .filter(|(node, _)| !before.fences.contains_key(*node))
        .map(|(node, why)| Consequence::Fences { node: node.clone(), why: why.clone() })
        .collect();
    let gone = |id: &String| !there.contains_key(id.as_str());
    let ends = |id: &String, copies: usize| {
        let all = |next: &Next| next.stops.get(id).is_some_and(|places| places.len() >= copies);
        (gone(id) || all(&then)) && !all(&before)
    };
    let meant = |id: &String| {
        let top = there.get(id.as_str()).map(|tied| tied.top);
        let places = then.stops.get(id).into_iter().flatten();
        let mut names = places.map(String::as_str).chain(top).chain([id.as_str()]);
        names.any(|name| words.contains(name))
    };
    let mut stops: BTreeMap<u8, (By, Vec<String>)> = BTreeMap::new();
    let ended: Vec<&String> =
        runs.iter().filter(|(id, copies)| ends(id, **copies)).map(|(id, _)| id).collect();
    let most = ended.iter().filter(|id| gone(id)).count() * 2 > runs.len();
    for id in ended {
        let by = match () {
            () if gone(id) && most => By::Absence,
            () if gone(id) || meant(id) => By::Change,
            () => By::Chance,
        };
        stops.entry(by as u8).or_insert((by, Vec::new())).1.push(id.clone());
    }
    found.extend(stops.into_values().map(|(by, resources)| Consequence::Stops { resources, by }));
    let away = then.interrupts.iter().filter(|id| runs.contains_key(*id));
    let away: Vec<String> = away.filter(|id| !before.interrupts.contains(*id)).cloned().collect();
    if !away.is_empty() {
        found.push(Consequence::Interrupts { resources: away });
    }
    found
}
