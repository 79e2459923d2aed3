//! The fencing topology: the devices that fence each node, and their order.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use regex_lite::Regex;

use crate::device::{Device, Outlet};
use crate::error::FencingError;
use crate::limits::{MAX_DEVICES, MAX_NAME_LEN, MAX_TOPOLOGY_LEVEL};
use crate::reliability::OffReliability;

/// The nodes to which a level applies. Pacemaker's targeting by node attribute has no variant,
/// because the caller expands it into one `Node` level for each matching node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LevelTarget {
    Node(String),
    /// Every node that has no levels of its own and whose whole name matches this regular
    /// expression.
    Pattern(String),
}

/// One level of a fencing topology. All of its devices must succeed, or the next level is tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencingLevel {
    pub target: LevelTarget,
    /// From 1 to 9. Lower levels are tried first.
    pub index: u8,
    pub devices: Vec<String>,
}

/// A preview of a node's fencing, derived from the configuration alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencingPlan {
    /// The (device, plug) pairs of each level. Empty if no device can fence the node.
    pub levels: Vec<Vec<(String, String)>>,
    /// False if no level has a device that can prove that the node is off. Heuristic and auxiliary
    /// agents cannot.
    pub can_prove_off: bool,
    pub min_delay: Duration,
    pub max_delay: Duration,
}

impl fmt::Display for FencingPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.levels.is_empty() {
            return f.write_str("no device can fence this node; configure one");
        }
        write!(f, "after {} to {} ms", self.min_delay.as_millis(), self.max_delay.as_millis())?;
        for (index, level) in (1..).zip(&self.levels) {
            write!(f, "{} ", if index == 1 { ":" } else { "; if that fails:" })?;
            let outlets = level.iter().map(|(device, plug)| format!("{device} plug {plug}"));
            f.write_str(&outlets.collect::<Vec<_>>().join(" and "))?;
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Topology {
    devices: Vec<Arc<Device>>,
    levels_by_node: BTreeMap<String, DevicesByLevel>,
    levels_by_pattern: Vec<PatternLevels>,
}

type DevicesByLevel = BTreeMap<u8, Vec<Arc<Device>>>;

#[derive(Debug)]
struct PatternLevels {
    pattern: String,
    anchored_regex: Regex,
    levels: DevicesByLevel,
}

/// Returns one plan per node, without contacting any device.
///
/// # Errors
///
/// Fails if a device name is duplicated, there are too many devices, or a level is invalid.
pub fn plan_fencings(
    devices: Vec<Device>,
    levels: Vec<FencingLevel>,
    nodes: &[&str],
) -> Result<Vec<FencingPlan>, FencingError> {
    let topology = Topology::new(devices, levels)?;
    Ok(nodes.iter().map(|node| topology.plan_fencing(node)).collect())
}

impl Topology {
    pub(crate) fn new(
        devices: Vec<Device>,
        levels: Vec<FencingLevel>,
    ) -> Result<Self, FencingError> {
        let error = |reason: String| Err(FencingError::InvalidConfiguration { reason });
        if devices.len() > MAX_DEVICES {
            return error(format!("more than {MAX_DEVICES} fence devices"));
        }
        let mut topology = Self::default();
        for device in devices {
            if topology.device(device.name()).is_some() {
                return error(format!("there are two fence devices named {}", device.name()));
            }
            topology.devices.push(Arc::new(device));
        }
        for level in levels {
            topology.add_level(&level)?;
        }
        Ok(topology)
    }

    fn add_level(&mut self, level: &FencingLevel) -> Result<(), FencingError> {
        let (LevelTarget::Node(target) | LevelTarget::Pattern(target)) = &level.target;
        let error = |reason: String| {
            let target = target.chars().take(MAX_NAME_LEN).collect();
            FencingError::InvalidLevel { level: level.index, target, reason }
        };
        if !(1..=MAX_TOPOLOGY_LEVEL).contains(&level.index) {
            return Err(error(format!("levels are 1 to {MAX_TOPOLOGY_LEVEL}")));
        }
        let find = |name: &String| {
            self.device(name).cloned().ok_or_else(|| error(format!("there is no device {name}")))
        };
        let devices: Vec<_> = level.devices.iter().map(find).collect::<Result<_, _>>()?;
        if devices.is_empty() {
            return Err(error("it has no device".to_owned()));
        }
        let levels = match &level.target {
            LevelTarget::Node(node) => self.levels_by_node.entry(node.to_lowercase()).or_default(),
            LevelTarget::Pattern(text) => {
                let known =
                    self.levels_by_pattern.iter().position(|pattern| pattern.pattern == *text);
                let index = known.unwrap_or(self.levels_by_pattern.len());
                if known.is_none() {
                    let anchored_regex = Regex::new(&format!("^(?:{text})$"));
                    let anchored_regex = anchored_regex.map_err(|e| error(e.to_string()))?;
                    let text = text.clone();
                    self.levels_by_pattern.push(PatternLevels {
                        pattern: text,
                        anchored_regex,
                        levels: DevicesByLevel::new(),
                    });
                }
                &mut self.levels_by_pattern[index].levels
            }
        };
        if levels.insert(level.index, devices).is_some() {
            return Err(error("it is defined twice".to_owned()));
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
    pub(crate) fn outlets_by_level(&self, node: &str) -> Vec<Vec<Outlet>> {
        let by_pattern =
            || self.levels_by_pattern.iter().find(|pattern| pattern.anchored_regex.is_match(node));
        let levels = self.levels_by_node.get(&node.to_lowercase());
        if let Some(levels) = levels.or_else(|| by_pattern().map(|pattern| &pattern.levels)) {
            let level_outlets = |devices: &Vec<Arc<Device>>| {
                let outlets: Vec<_> =
                    devices.iter().map(|device| device.outlets_for(node)).collect();
                // Skip a level if one of its devices has no outlet for this node. Switching only
                // the other devices might leave the node running.
                let is_complete = outlets.iter().all(|outlets| !outlets.is_empty());
                is_complete.then(|| outlets.concat())
            };
            return levels.values().filter_map(level_outlets).collect();
        }
        let mut levels =
            self.devices.iter().map(|device| device.outlets_for(node)).collect::<Vec<_>>();
        // A heuristic agent switches nothing, so it does not get a level of its own.
        let is_heuristic =
            |outlet: &Outlet| outlet.device.off_reliability == OffReliability::Heuristic;
        levels.retain(|outlets| outlets.first().is_some_and(|first| !is_heuristic(first)));
        levels.sort_by_key(|outlets| (outlets[0].device.is_sbd(), !outlets[0].is_assigned_to_node));
        levels
    }

    pub(crate) fn plan_fencing(&self, node: &str) -> FencingPlan {
        let levels = self.outlets_by_level(node);
        let first = levels.first().into_iter().flatten();
        let delays = first.map(|outlet| outlet.device.delay_range(node));
        let longest =
            |a: (Duration, Duration), b: (Duration, Duration)| (a.0.max(b.0), a.1.max(b.1));
        let named = |outlet: &Outlet| (outlet.device.name.to_string(), outlet.plug.clone());
        let (min_delay, max_delay) = delays.fold((Duration::ZERO, Duration::ZERO), longest);
        FencingPlan {
            min_delay,
            max_delay,
            can_prove_off: levels
                .iter()
                .flatten()
                .any(|outlet| outlet.device.off_reliability.can_prove_off()),
            levels: levels.iter().map(|level| level.iter().map(named).collect()).collect(),
        }
    }

    /// Returns the node's outlets on all devices, including devices in none of its levels, because
    /// any device may have to unfence a joining node.
    pub(crate) fn all_outlets_for(&self, node: &str) -> Vec<Outlet> {
        self.devices.iter().flat_map(|device| device.outlets_for(node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device_for_nodes(name: &str, nodes: &str) -> Device {
        Device::new(name, "fence_x", [("pcmk_host_list", nodes)]).unwrap()
    }

    fn new_level(target: LevelTarget, index: u8, devices: &[&str]) -> FencingLevel {
        FencingLevel { target, index, devices: devices.iter().map(|d| (*d).to_owned()).collect() }
    }

    fn node_target(name: &str) -> LevelTarget {
        LevelTarget::Node(name.to_owned())
    }

    fn device_names_by_level(topology: &Topology, node: &str) -> Vec<Vec<String>> {
        let names = |level: Vec<Outlet>| level.iter().map(|o| o.device.name.to_string()).collect();
        topology.outlets_by_level(node).into_iter().map(names).collect()
    }

    #[test]
    fn levels_are_sorted_and_node_levels_override_patterns() {
        let devices = vec![
            device_for_nodes("a", "n1 n2"),
            device_for_nodes("b", "n1 n2"),
            device_for_nodes("c", "n1 n2"),
        ];
        let pattern = LevelTarget::Pattern("n[0-9]+".to_owned());
        let levels = vec![
            new_level(node_target("n1"), 2, &["c"]),
            new_level(node_target("n1"), 1, &["a", "b"]),
            new_level(pattern.clone(), 1, &["b"]),
        ];
        let topology = Topology::new(devices, levels).unwrap();
        assert_eq!(device_names_by_level(&topology, "N1"), [vec!["a", "b"], vec!["c"]]);
        assert_eq!(device_names_by_level(&topology, "n2"), [["b"]]);
        assert_eq!(
            device_names_by_level(&topology, "xn2"),
            [["a"; 0]; 0],
            "a pattern must match the whole name"
        );
    }

    #[test]
    fn without_topology_each_matching_device_is_a_level() {
        let none: [(&str, &str); 0] = [];
        let listed = Device::new("listed", "fence_x", none).unwrap();
        let devices = vec![listed, device_for_nodes("a", "n2"), device_for_nodes("b", "n1")];
        let topology = Topology::new(devices, Vec::new()).unwrap();
        assert_eq!(device_names_by_level(&topology, "n1"), [["b"], ["listed"]]);
    }

    #[test]
    fn plan_displays_delay_and_levels() {
        let slow = [("pcmk_host_map", "n1:1,2"), ("pcmk_delay_base", "1"), ("pcmk_delay_max", "5")];
        let devices =
            vec![Device::new("pdu", "fence_x", slow).unwrap(), device_for_nodes("bmc", "n1")];
        let topology = Topology::new(devices, Vec::new()).unwrap();
        assert_eq!(
            topology.plan_fencing("n1").to_string(),
            "after 1000 to 5000 ms: pdu plug 1 and pdu plug 2; if that fails: bmc plug n1"
        );
        assert!(topology.plan_fencing("n2").to_string().contains("configure one"));
    }

    #[test]
    fn level_is_skipped_if_a_device_does_not_cover_the_node() {
        let devices = vec![device_for_nodes("a", "n1"), device_for_nodes("b", "n2")];
        let levels = vec![
            new_level(node_target("n1"), 1, &["a", "b"]),
            new_level(node_target("n1"), 2, &["a"]),
        ];
        let topology = Topology::new(devices, levels).unwrap();
        assert_eq!(device_names_by_level(&topology, "n1"), [["a"]]);
    }

    #[test]
    fn invalid_and_duplicate_levels_are_rejected() {
        for invalid in [
            new_level(node_target("n1"), 0, &["a"]),
            new_level(node_target("n1"), 10, &["a"]),
            new_level(node_target("n1"), 1, &["b"]),
            new_level(node_target("n1"), 1, &[]),
            new_level(LevelTarget::Pattern("(".to_owned()), 1, &["a"]),
        ] {
            assert!(
                Topology::new(vec![device_for_nodes("a", "n1")], vec![invalid.clone()]).is_err(),
                "{invalid:?}"
            );
        }
        let twice =
            vec![new_level(node_target("n1"), 1, &["a"]), new_level(node_target("N1"), 1, &["a"])];
        assert!(Topology::new(vec![device_for_nodes("a", "n1")], twice).is_err());
        assert!(
            Topology::new(
                vec![device_for_nodes("a", "n1"), device_for_nodes("a", "n2")],
                Vec::new()
            )
            .is_err()
        );
    }
}
