//! Which devices are used for which node, in which order.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use regex_lite::Regex;

use crate::device::{Device, Outlet};
use crate::error::FencingError;
use crate::limits::{MAX_DEVICES, MAX_LEVEL, MAX_NAME};
use crate::worth::Worth;

/// The nodes to which a level applies. The code that reads the cluster's configuration converts
/// levels by node attribute into levels by node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// This node.
    Node(String),
    /// Every node whose whole name fits this regular expression and that has no levels of its own.
    Pattern(String),
}

/// One level of a fencing topology. All its devices must succeed; the next level has its turn only
/// when they have not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Level {
    /// For whom.
    pub target: Target,
    /// 1 to 9, lower first.
    pub index: u8,
    /// Names of devices.
    pub devices: Vec<String>,
}

/// What a fencing of a node will do, as far as it is known beforehand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Devices and their plugs, level by level. Empty: nobody can fence this node.
    pub levels: Vec<Vec<(String, String)>>,
    /// Whether some level has a device that can know whether the node is off.
    pub proves: bool,
    /// The first order waits at least and at most so long.
    pub delay: (Duration, Duration),
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.levels.is_empty() {
            return f.write_str("no device can fence this node; configure one");
        }
        let (least, most) = self.delay;
        write!(f, "after {} to {} ms", least.as_millis(), most.as_millis())?;
        for (index, level) in (1..).zip(&self.levels) {
            write!(f, "{} ", if index == 1 { ":" } else { "; if that fails:" })?;
            let outlets = level.iter().map(|(device, plug)| format!("{device} plug {plug}"));
            f.write_str(&outlets.collect::<Vec<_>>().join(" and "))?;
        }
        Ok(())
    }
}

/// Devices and topology, checked.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    devices: Vec<Arc<Device>>,
    nodes: BTreeMap<String, Levels>,
    patterns: Vec<Pattern>,
}

/// Devices by level.
type Levels = BTreeMap<u8, Vec<Arc<Device>>>;

#[derive(Debug)]
struct Pattern {
    text: String,
    whole: Regex,
    levels: Levels,
}

/// What a fencing of each of these nodes would do. No device is asked.
pub fn plans(
    devices: Vec<Device>,
    levels: Vec<Level>,
    nodes: &[&str],
) -> Result<Vec<Plan>, FencingError> {
    let layout = Layout::new(devices, levels)?;
    Ok(nodes.iter().map(|node| layout.plan(node)).collect())
}

impl Layout {
    pub(crate) fn new(devices: Vec<Device>, levels: Vec<Level>) -> Result<Self, FencingError> {
        let wrong = |what: String| Err(FencingError::Configuration { what });
        if devices.len() > MAX_DEVICES {
            return wrong(format!("more than {MAX_DEVICES} fence devices"));
        }
        let mut layout = Self::default();
        for device in devices {
            if layout.device(device.name()).is_some() {
                return wrong(format!("there are two fence devices {}", device.name()));
            }
            layout.devices.push(Arc::new(device));
        }
        for level in levels {
            layout.add(&level)?;
        }
        Ok(layout)
    }

    fn add(&mut self, level: &Level) -> Result<(), FencingError> {
        let (Target::Node(target) | Target::Pattern(target)) = &level.target;
        let wrong = |why: String| {
            let target = target.chars().take(MAX_NAME).collect();
            FencingError::Level { level: level.index, target, why }
        };
        if !(1..=MAX_LEVEL).contains(&level.index) {
            return Err(wrong(format!("levels are 1 to {MAX_LEVEL}")));
        }
        let find = |name: &String| {
            self.device(name).cloned().ok_or_else(|| wrong(format!("there is no device {name}")))
        };
        let devices: Vec<_> = level.devices.iter().map(find).collect::<Result<_, _>>()?;
        if devices.is_empty() {
            return Err(wrong("it has no device".to_owned()));
        }
        let levels = match &level.target {
            Target::Node(node) => self.nodes.entry(node.to_lowercase()).or_default(),
            Target::Pattern(text) => {
                let known = self.patterns.iter().position(|pattern| pattern.text == *text);
                let at = known.unwrap_or(self.patterns.len());
                if known.is_none() {
                    let whole = Regex::new(&format!("^(?:{text})$"));
                    let whole = whole.map_err(|e| wrong(e.to_string()))?;
                    let text = text.clone();
                    self.patterns.push(Pattern { text, whole, levels: Levels::new() });
                }
                &mut self.patterns[at].levels
            }
        };
        if levels.insert(level.index, devices).is_some() {
            return Err(wrong("it is there twice".to_owned()));
        }
        Ok(())
    }

    pub(crate) fn devices(&self) -> &[Arc<Device>] {
        &self.devices
    }

    pub(crate) fn device(&self, name: &str) -> Option<&Arc<Device>> {
        self.devices.iter().find(|device| device.name() == name)
    }

    /// The outlets to switch for a node, level by level. Without a topology, each device is its own
    /// level, and those that list the node by name come first. SBD comes last.
    pub(crate) fn levels(&self, node: &str) -> Vec<Vec<Outlet>> {
        let by_pattern = || self.patterns.iter().find(|pattern| pattern.whole.is_match(node));
        let levels = self.nodes.get(&node.to_lowercase());
        if let Some(levels) = levels.or_else(|| by_pattern().map(|pattern| &pattern.levels)) {
            let of_level = |devices: &Vec<Arc<Device>>| {
                let outlets: Vec<_> = devices.iter().map(|device| device.outlets(node)).collect();
                // A device that does not cover this node makes the level incomplete, and the node
                // might keep running.
                let whole = outlets.iter().all(|outlets| !outlets.is_empty());
                whole.then(|| outlets.concat())
            };
            return levels.values().filter_map(of_level).collect();
        }
        let mut levels = self.devices.iter().map(|device| device.outlets(node)).collect::<Vec<_>>();
        // A gate applies only to a level in which it is configured.
        let gate = |outlet: &Outlet| outlet.device.worth == Worth::Gate;
        levels.retain(|outlets| outlets.first().is_some_and(|first| !gate(first)));
        levels.sort_by_key(|outlets| (outlets[0].device.is_sbd(), !outlets[0].assigned));
        levels
    }

    /// What a fencing of this node will do.
    pub(crate) fn plan(&self, node: &str) -> Plan {
        let levels = self.levels(node);
        let first = levels.first().into_iter().flatten();
        let delays = first.map(|outlet| outlet.device.delay(node));
        let longest =
            |a: (Duration, Duration), b: (Duration, Duration)| (a.0.max(b.0), a.1.max(b.1));
        let named = |outlet: &Outlet| (outlet.device.name.to_string(), outlet.plug.clone());
        Plan {
            delay: delays.fold((Duration::ZERO, Duration::ZERO), longest),
            proves: levels.iter().flatten().any(|outlet| outlet.device.worth.proves()),
            levels: levels.iter().map(|level| level.iter().map(named).collect()).collect(),
        }
    }

    /// All outlets of a node. Any of them may have to unfence it when it joins.
    pub(crate) fn every_outlet(&self, node: &str) -> Vec<Outlet> {
        self.devices.iter().flat_map(|device| device.outlets(node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(name: &str, nodes: &str) -> Device {
        Device::new(name, "fence_x", [("pcmk_host_list", nodes)]).unwrap()
    }

    fn level(target: Target, index: u8, devices: &[&str]) -> Level {
        Level { target, index, devices: devices.iter().map(|d| (*d).to_owned()).collect() }
    }

    fn node(name: &str) -> Target {
        Target::Node(name.to_owned())
    }

    fn names(layout: &Layout, node: &str) -> Vec<Vec<String>> {
        let names = |level: Vec<Outlet>| level.iter().map(|o| o.device.name.to_string()).collect();
        layout.levels(node).into_iter().map(names).collect()
    }

    #[test]
    fn levels_come_in_their_order_a_nodes_own_before_those_of_a_pattern() {
        let devices = vec![device("a", "n1 n2"), device("b", "n1 n2"), device("c", "n1 n2")];
        let pattern = Target::Pattern("n[0-9]+".to_owned());
        let levels = vec![
            level(node("n1"), 2, &["c"]),
            level(node("n1"), 1, &["a", "b"]),
            level(pattern.clone(), 1, &["b"]),
        ];
        let layout = Layout::new(devices, levels).unwrap();
        assert_eq!(names(&layout, "N1"), [vec!["a", "b"], vec!["c"]]);
        assert_eq!(names(&layout, "n2"), [["b"]]);
        assert_eq!(names(&layout, "xn2"), [["a"; 0]; 0], "a pattern fits the whole name");
    }

    #[test]
    fn without_topology_every_device_that_has_the_node_is_a_level() {
        let none: [(&str, &str); 0] = [];
        let listed = Device::new("listed", "fence_x", none).unwrap();
        let devices = vec![listed, device("a", "n2"), device("b", "n1")];
        let layout = Layout::new(devices, Vec::new()).unwrap();
        assert_eq!(names(&layout, "n1"), [["b"], ["listed"]]);
    }

    #[test]
    fn what_a_fencing_will_do_can_be_read_beforehand() {
        let slow = [("pcmk_host_map", "n1:1,2"), ("pcmk_delay_base", "1"), ("pcmk_delay_max", "5")];
        let devices = vec![Device::new("pdu", "fence_x", slow).unwrap(), device("bmc", "n1")];
        let layout = Layout::new(devices, Vec::new()).unwrap();
        assert_eq!(
            layout.plan("n1").to_string(),
            "after 1000 to 5000 ms: pdu plug 1 and pdu plug 2; if that fails: bmc plug n1"
        );
        assert!(layout.plan("n2").to_string().contains("configure one"));
    }

    #[test]
    fn a_level_with_a_device_that_is_not_for_the_node_is_left_out() {
        let devices = vec![device("a", "n1"), device("b", "n2")];
        let levels = vec![level(node("n1"), 1, &["a", "b"]), level(node("n1"), 2, &["a"])];
        let layout = Layout::new(devices, levels).unwrap();
        assert_eq!(names(&layout, "n1"), [["a"]]);
    }

    #[test]
    fn levels_that_make_no_sense_are_refused() {
        for wrong in [
            level(node("n1"), 0, &["a"]),
            level(node("n1"), 10, &["a"]),
            level(node("n1"), 1, &["b"]),
            level(node("n1"), 1, &[]),
            level(Target::Pattern("(".to_owned()), 1, &["a"]),
        ] {
            assert!(
                Layout::new(vec![device("a", "n1")], vec![wrong.clone()]).is_err(),
                "{wrong:?}"
            );
        }
        let twice = vec![level(node("n1"), 1, &["a"]), level(node("N1"), 1, &["a"])];
        assert!(Layout::new(vec![device("a", "n1")], twice).is_err());
        assert!(Layout::new(vec![device("a", "n1"), device("a", "n2")], Vec::new()).is_err());
    }
}
