//! Checks the names of resources' agents and parameters against the installed agents.
//!
//! Only the caller's machine knows which agents it has, so their meta-data is an argument
//! ([`InstalledAgents`]). A missing agent is reported, and its parameters are not checked.

use std::collections::{BTreeMap, BTreeSet};

use crate::format::closest_match;
use crate::ids::IdIndex;
use crate::nvset::pairs_in_set;
use crate::schema::{Problem, Severity};
use crate::views::resources::Resource;
use crate::xml::{Document, Element};

/// A parameter from an agent's meta-data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentParameter {
    pub name: String,
    pub required: bool,
    /// The agent declares that no two resources may share the value.
    pub unique: bool,
    /// The deprecated name that this parameter replaces. Both names are accepted.
    pub obsoletes: Option<String>,
}

/// The agents of one machine, by their full names (`ocf:heartbeat:IPaddr2`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstalledAgents {
    /// All installed agents of the classes that were searched.
    pub names: BTreeSet<String>,
    /// Has entries only for the agents whose meta-data was queried.
    pub parameters_by_agent: BTreeMap<String, Vec<AgentParameter>>,
    /// The unit behind each used agent, with aliases resolved and without `.service`.
    pub unit_by_agent: BTreeMap<String, String>,
}

impl InstalledAgents {
    /// Returns the agent that was probably meant: a similar name with the same class and provider,
    /// or the same name with a different class or provider. Names that differ only in digits are
    /// not suggested, because the configured version may just be missing on this machine.
    fn suggest_agent(&self, agent: &str) -> Option<&str> {
        let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        let (family, kind) = agent.rsplit_once(':')?;
        let others = || self.names.iter().filter_map(|name| Some((name, name.rsplit_once(':')?)));
        let similar =
            others().filter(|(_, (other, _))| *other == family).filter_map(|(name, (_, other))| {
                let distance = strsim::osa_distance(&kind.to_lowercase(), &other.to_lowercase());
                // Scale the tolerance by the base name only. Otherwise the long shared prefix would
                // make `external/ssh` a suggestion for `external/sbd`.
                let base_name = kind.rsplit('/').next().unwrap_or(kind);
                (distance <= 1 + base_name.len() / 8
                    && without_digits(kind) != without_digits(other))
                .then_some((distance, name))
            });
        let similar = similar.min().map(|(_, name)| name);
        // Suggest another provider only if the configured provider is installed. Otherwise the name
        // is probably right, and only the provider's package is missing.
        let has_provider = !family.contains(':') || others().any(|(_, (other, _))| other == family);
        let elsewhere = || others().find(|(_, (_, other))| has_provider && *other == kind);
        similar.or_else(|| elsewhere().map(|(name, _)| name)).map(String::as_str)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentCheckReport {
    /// [`check_agents_and_parameters`] gives all of these the severity `Warning`.
    pub problems: Vec<Problem>,
    /// Agents that are not on this machine, and have no similar name to suggest.
    pub missing_agents: BTreeSet<String>,
}

/// Resources of other classes are not checked, because the installed agents of those classes cannot
/// be listed.
const LISTABLE_AGENT_CLASSES: [&str; 5] = ["ocf", "lsb", "systemd", "service", "stonith"];
/// The cluster implements these agents itself, so they need not be installed.
const BUILT_IN_AGENTS: [&str; 2] = ["ocf:pacemaker:remote", "stonith:fence_watchdog"];
/// The OCF shell library handles these, so no agent's meta-data lists them.
const COMMON_OCF_PARAMETERS: [&str; 2] = ["trace_ra", "trace_file"];
/// Parameters of fence devices that the cluster handles. `ACTION` stands for any action.
const COMMON_FENCE_PARAMETERS: [&str; 11] = [
    "pcmk_host_argument",
    "pcmk_host_map",
    "pcmk_host_list",
    "pcmk_host_check",
    "pcmk_delay_max",
    "pcmk_delay_base",
    "pcmk_action_limit",
    "pcmk_ACTION_action",
    "pcmk_ACTION_timeout",
    "pcmk_ACTION_retries",
    "priority",
];
const FENCE_ACTIONS: [&str; 6] = ["reboot", "off", "on", "list", "monitor", "status"];
/// The cluster passes these to the fence agent with each action, so they need not be configured.
const CLUSTER_SUPPLIED_FENCE_PARAMETERS: [&str; 5] =
    ["action", "plug", "port", "nodename", "nodeid"];

/// Returns full names, such as `ocf:heartbeat:IPaddr2`.
pub fn configured_agents(doc: &Document) -> BTreeSet<String> {
    let ids = IdIndex::new(doc);
    primitive_resources(doc, &ids).filter_map(|resource| resource.full_agent_name()).collect()
}

pub(crate) fn primitive_resources<'a>(
    doc: &'a Document,
    ids: &IdIndex<'a>,
) -> impl Iterator<Item = Resource<'a>> {
    let resources = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let elements = resources.into_iter().flat_map(Element::descendants);
    elements.filter(|e| e.name() == "primitive").filter_map(|e| Resource::from_element(e, ids))
}

pub fn check_agents_and_parameters(
    doc: &Document,
    installed: &InstalledAgents,
) -> AgentCheckReport {
    let ids = IdIndex::new(doc);
    let mut report = AgentCheckReport::default();
    for resource in primitive_resources(doc, &ids) {
        let Some(agent) = resource.full_agent_name() else { continue };
        let class = resource.attr("class").unwrap_or_default();
        if BUILT_IN_AGENTS.contains(&agent.as_str()) || !LISTABLE_AGENT_CLASSES.contains(&class) {
            continue;
        }
        if !installed.names.contains(&agent) {
            match installed.suggest_agent(&agent) {
                Some(suggestion) => report.add_warning(
                    resource.element,
                    format!("there is no agent {agent} on this machine"),
                    format!("did you mean {suggestion}?"),
                ),
                None => drop(report.missing_agents.insert(agent)),
            }
            continue;
        }
        let Some(known) = installed.parameters_by_agent.get(&agent) else { continue };
        let sets = resource.attribute_sets("instance_attributes");
        let pairs = sets.filter_map(|set| Some((set, ids.resolve_ref(set)?)));
        let configured: Vec<(Element<'_>, &str)> = pairs
            .flat_map(|(element, set)| {
                pairs_in_set(set, &ids).map(move |(name, _)| (element, name))
            })
            .collect();
        report.warn_of_unknown_or_missing_parameters(
            resource.element,
            class,
            &agent,
            known,
            &configured,
        );
    }
    report.problems.sort();
    report.problems.dedup();
    report
}

/// Fence agents treat `-` and `_` in parameter names as equal.
fn normalize_parameter_name(name: &str) -> String {
    name.replace('-', "_")
}

impl AgentCheckReport {
    fn add_warning(&mut self, element: Element<'_>, message: String, hint: String) {
        self.problems
            .push(Problem { severity: Severity::Warning, ..Problem::new(element, message, hint) });
    }

    fn warn_of_unknown_or_missing_parameters(
        &mut self,
        resource: Element<'_>,
        class: &str,
        agent: &str,
        known: &[AgentParameter],
        configured: &[(Element<'_>, &str)],
    ) {
        let is_fence_device = class == "stonith";
        let common_names = COMMON_FENCE_PARAMETERS.iter().flat_map(|name| {
            let each = FENCE_ACTIONS.iter().map(|action| name.replace("ACTION", action));
            each.take(if name.contains("ACTION") { FENCE_ACTIONS.len() } else { 1 })
        });
        let older = known.iter().filter_map(|p| p.obsoletes.clone());
        let mut names: BTreeSet<String> =
            known.iter().map(|p| p.name.clone()).chain(older).collect();
        if is_fence_device {
            names.extend(common_names);
        } else {
            names.extend(COMMON_OCF_PARAMETERS.map(str::to_owned));
        }
        let accepts = |name: &str| {
            names.contains(name)
                || is_fence_device && names.contains(&normalize_parameter_name(name))
        };
        for (set, name) in configured.iter().filter(|(_, name)| !accepts(name)) {
            let suggestion = closest_match(name, names.iter().map(String::as_str));
            let known_names = known.iter().map(|p| p.name.as_str()).collect::<Vec<_>>();
            let hint = suggestion.map_or_else(
                || format!("known parameters: {}", crate::format::join_with_commas(&known_names)),
                |suggestion| format!("did you mean {suggestion}?"),
            );
            // Point at the `nvpair`, or at the set if the pair comes through an `id-ref`.
            let pair = set.children_named("nvpair").find(|pair| pair.attr("name") == Some(name));
            self.add_warning(
                pair.unwrap_or(*set),
                format!("{agent} has no parameter {name}"),
                hint,
            );
        }
        let is_given = |name: &str| {
            configured
                .iter()
                .any(|(_, other)| normalize_parameter_name(other) == normalize_parameter_name(name))
        };
        for parameter in known.iter().filter(|p| {
            p.required
                && !(is_fence_device && CLUSTER_SUPPLIED_FENCE_PARAMETERS.contains(&&*p.name))
        }) {
            let names = || std::iter::once(&parameter.name).chain(&parameter.obsoletes);
            let newer = known.iter().filter(|p| p.obsoletes.as_ref() == Some(&parameter.name));
            if !names().any(|name| is_given(name))
                && !newer.map(|p| &p.name).any(|name| is_given(name))
            {
                let message = format!("{agent} needs the parameter {}", parameter.name);
                self.add_warning(resource, message, "add it to its instance_attributes".to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_agents() -> InstalledAgents {
        let parameter = |name: &str, required| AgentParameter {
            name: name.into(),
            required,
            unique: false,
            obsoletes: None,
        };
        let ip = vec![parameter("ip", true), parameter("cidr_netmask", false)];
        let newer = |name: &str, old: &str, required| AgentParameter {
            name: name.into(),
            required,
            unique: false,
            obsoletes: Some(old.into()),
        };
        let fence = vec![
            parameter("plug", true),
            newer("ip", "ipaddr", true),
            parameter("power_wait", false),
        ];
        let names = [
            "ocf:heartbeat:IPaddr2",
            "ocf:heartbeat:nginx",
            "ocf:pacemaker:o2cb",
            "stonith:external/ssh",
            "stonith:fence_x",
            "systemd:nginx",
        ];
        InstalledAgents {
            unit_by_agent: BTreeMap::new(),
            names: names.map(str::to_owned).into(),
            parameters_by_agent: [("ocf:heartbeat:IPaddr2", ip), ("stonith:fence_x", fence)]
                .map(|(name, parameters)| (name.to_owned(), parameters))
                .into(),
        }
    }

    fn agent_check_messages(agent: &str, parameters: &[&str]) -> String {
        let parts: Vec<&str> = agent.split(':').collect();
        let provider =
            if parts.len() == 3 { format!("provider='{}'", parts[1]) } else { String::new() };
        let pairs =
            parameters.iter().map(|name| format!("<nvpair id='{name}' name='{name}' value='1'/>"));
        let text = format!(
            "<cib><configuration><resources><primitive id='a' class='{}' {provider} \
             type='{}'><instance_attributes id='i'>
{}</instance_attributes></primitive></resources></configuration></cib>",
            parts[0],
            parts[parts.len() - 1],
            pairs.collect::<Vec<_>>().concat()
        );
        let doc = Document::parse(text).unwrap();
        assert_eq!(configured_agents(&doc), [agent.to_owned()].into());
        let report = check_agents_and_parameters(&doc, &sample_agents());
        let messages = report.problems.iter().map(ToString::to_string);
        messages
            .chain(report.missing_agents.iter().map(|agent| format!("absent {agent}")))
            .collect::<Vec<_>>()
            .join("; ")
    }

    #[test]
    fn reports_unknown_agents_and_unknown_or_missing_parameters() {
        for (agent, parameters, expected) in [
            ("ocf:heartbeat:IPaddr2", &["ip", "trace_ra"][..], ""),
            (
                "ocf:heartbeat:IPaddr2",
                &["ip", "cidr_netmsk"],
                "line 2: warning: <nvpair id=\"cidr_netmsk\">: ocf:heartbeat:IPaddr2 has no \
                 parameter cidr_netmsk (did you mean cidr_netmask?)",
            ),
            (
                "ocf:heartbeat:IPaddr2",
                &["cidr_netmask"],
                "line 1: warning: <primitive id=\"a\">: ocf:heartbeat:IPaddr2 needs the parameter \
                 ip (add it to its instance_attributes)",
            ),
            (
                "ocf:heartbeat:IPadr2",
                &["x"],
                "line 1: warning: <primitive id=\"a\">: there is no agent ocf:heartbeat:IPadr2 on \
                 this machine (did you mean ocf:heartbeat:IPaddr2?)",
            ),
            ("ocf:acme:turbine", &["x"], "absent ocf:acme:turbine"),
            ("ocf:ocfs2:o2cb", &[], "absent ocf:ocfs2:o2cb"),
            ("stonith:external/sbd", &[], "absent stonith:external/sbd"),
            ("systemd:httpd", &[], "absent systemd:httpd"),
            ("systemd:nginx2", &[], "absent systemd:nginx2"),
            (
                "lsb:nginx",
                &[],
                "line 1: warning: <primitive id=\"a\">: there is no agent lsb:nginx on this \
                 machine (did you mean ocf:heartbeat:nginx?)",
            ),
            ("systemd:nginx", &[], ""),
            ("ocf:pacemaker:remote", &["server"], ""),
            (
                "stonith:fence_x",
                &["ipaddr", "power-wait", "pcmk_host_list", "pcmk_off_timeout"],
                "",
            ),
            (
                "stonith:fence_x",
                &["ip", "pcmk_host_lst"],
                "line 2: warning: <nvpair id=\"pcmk_host_lst\">: stonith:fence_x has no parameter \
                 pcmk_host_lst (did you mean pcmk_host_list?)",
            ),
            (
                "stonith:fence_x",
                &[],
                "line 1: warning: <primitive id=\"a\">: stonith:fence_x needs the parameter ip \
                 (add it to its instance_attributes)",
            ),
        ] {
            assert_eq!(agent_check_messages(agent, parameters), expected, "{agent}");
        }
    }
}
