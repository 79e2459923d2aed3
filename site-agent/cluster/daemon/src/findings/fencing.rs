//! Findings about faults that would prevent the site from fencing a node or saving its crash dump.

use std::collections::BTreeMap;

use tierce_api::finding::Finding;
use tierce_cib::xml::Element;
use tierce_fencing::Device;
use tierce_remedy::{Remedy, Tierce, remedy};

use super::{
    CRASH_DUMP_FAULT_ATTR, ClusterManager, FENCE_DELAY_ATTR, FENCE_DEVICE_FAULT_ATTR_PREFIX,
    FENCE_TEST_FAILED_ATTR, FindingCollector, PrefixedNodeAttribute, SBD_FAULT_ATTR,
    config_section_descendants, node_attributes_with_prefix, transient_attributes,
};
use crate::devices::{self, CibFencingConfig};

impl FindingCollector<'_> {
    pub(super) fn add_fencing_findings(&mut self) {
        let edit = |message: &str| {
            remedy!("{} > cib.xml; {message}; {}", Tierce::CibShow, Tierce::ClusterPush(&"cib.xml"))
        };
        if !devices::is_fencing_enabled(self.cib) {
            if self.node_names.len() > 1 {
                let message = "fencing is off, so two nodes may run the same resource".to_owned();
                self.add_finding(
                    message,
                    edit("set stonith-enabled=true"),
                    remedy!("pcs property set stonith-enabled=true"),
                );
            }
            return;
        }
        let initial_count = self.findings.len();
        let primitives = config_section_descendants(self.cib, "resources")
            .filter(|e| e.attr("class") == Some("stonith"));
        for id in primitives.filter_map(Element::id) {
            self.add_finding_if_fence_device_fails(id);
        }
        let CibFencingConfig { devices, levels, mut errors } =
            devices::parse_fencing_config(self.cib);
        let all_enabled = devices.iter().map(|d| d.clone().with_disabled(false)).collect();
        let plans_if_enabled =
            tierce_fencing::plan_fencings(all_enabled, levels.clone(), &self.node_names);
        let disabled = devices.iter().filter(|device| device.is_disabled());
        let disabled: Vec<String> = disabled.map(|device| device.name().to_owned()).collect();
        let plans = tierce_fencing::plan_fencings(devices, levels, &self.node_names);
        errors.extend(plans.as_ref().err().map(ToString::to_string));
        let is_tierce_managed = self.manager == ClusterManager::Tierce;
        // Pacemaker has fencing methods that this code cannot evaluate, such as its watchdog
        // fencing. If one may be in use, the remaining checks would raise false alarms.
        if !is_tierce_managed
            && (!errors.is_empty() || self.is_cluster_option_enabled("have-watchdog"))
        {
            return;
        }
        if !errors.is_empty() {
            let message = "the configuration of fencing has an error".to_owned();
            self.findings.push(Finding::site_fault(message, Tierce::FenceTest));
        }
        let plans = self.node_names.iter().zip(plans.unwrap_or_default());
        let uncovered = plans.filter(|(_, plan)| {
            if is_tierce_managed { !plan.can_prove_off } else { plan.levels.is_empty() }
        });
        let (uncovered, has_device): (Vec<&str>, Vec<bool>) =
            uncovered.map(|(node, plan)| (*node, !plan.levels.is_empty())).unzip();
        if !uncovered.is_empty() {
            let mut message = format!("no fence device covers {}", uncovered.join(", "));
            let stopped_device = (self.node_names.iter().zip(plans_if_enabled.unwrap_or_default()))
                .filter(|(node, _)| uncovered.contains(node))
                .flat_map(|(_, plan)| plan.levels.concat())
                .find_map(|(device, _)| disabled.contains(&device).then_some(device));
            if let Some(device) = stopped_device {
                self.add_finding(
                    format!("{message}, because {device} is stopped"),
                    Tierce::ClusterStart(&device),
                    remedy!("pcs stonith enable {device}"),
                );
            } else {
                if has_device.contains(&true) {
                    message += " with a proof; that needs a BMC, a power switch or SBD";
                }
                let add = Remedy::from(Tierce::ClusterAddFence(&uncovered[0]));
                self.add_finding(message, add, remedy!("pcs stonith create --help"));
            }
        }
        self.add_sbd_fault_findings();
        // Report a failed test only if no more specific finding explains it.
        let failed: Vec<_> = node_attributes_with_prefix(self.cib, FENCE_TEST_FAILED_ATTR)
            .iter()
            .map(|report| report.node)
            .collect();
        if self.findings.len() == initial_count && !failed.is_empty() {
            let message = format!("the last test of fencing has failed for {}", failed.join(", "));
            self.findings.push(Finding::site_fault(message, Tierce::FenceTest));
        }
        let delays = node_attributes_with_prefix(self.cib, FENCE_DELAY_ATTR);
        self.findings.extend(delays.iter().find_map(|a| serde_json::from_str(a.value).ok()));
    }

    fn add_finding_if_fence_device_fails(&mut self, id: &str) {
        let (fault, count) =
            (format!("{FENCE_DEVICE_FAULT_ATTR_PREFIX}{id}"), format!("fail-count-{id}#start_0"));
        let node_attrs: Vec<_> =
            self.node_names.iter().map(|node| transient_attributes(self.cib, node)).collect();
        let message =
            if let Some(failure) = node_attrs.iter().find_map(|attrs| attrs.get(fault.as_str())) {
                format!("fence device {id} does not work ({failure})")
            } else if node_attrs
                .iter()
                .any(|attrs| attrs.get(count.as_str()).is_some_and(|n| *n != "0"))
            {
                format!("fence device {id} has failed to start")
            } else {
                return;
            };
        self.add_finding(
            message,
            Tierce::FenceTest,
            remedy!("repair it, then crm_resource --cleanup --resource {id}"),
        );
    }

    fn add_sbd_fault_findings(&mut self) {
        let mut nodes_by_finding: BTreeMap<Finding, Vec<_>> = BTreeMap::new();
        for PrefixedNodeAttribute { node, value: fault, .. } in
            node_attributes_with_prefix(self.cib, SBD_FAULT_ATTR)
        {
            let unreadable =
                |_| Finding::site_fault("a report on SBD cannot be read", Tierce::SbdList);
            nodes_by_finding
                .entry(serde_json::from_str(fault).unwrap_or_else(unreadable))
                .or_default()
                .push(node);
        }
        for (finding, nodes) in nodes_by_finding {
            let text = format!("{} (seen from {})", finding.text, nodes.join(", "));
            self.findings.push(Finding { text, ..finding });
        }
    }

    /// Returns true if there are fence devices and all are SBD. Such a site cannot power a fenced
    /// node back on.
    pub(super) fn has_only_sbd_devices(&self) -> bool {
        let mut configured = devices::parse_fence_devices(self.cib);
        configured.retain(|device| !device.is_disabled());
        !configured.is_empty() && configured.iter().all(Device::is_sbd)
    }

    pub(super) fn add_crash_dump_fault_findings(&mut self) {
        for PrefixedNodeAttribute { node, value: reason, .. } in
            node_attributes_with_prefix(self.cib, CRASH_DUMP_FAULT_ATTR)
        {
            self.findings.push(Finding::site_fault(
                format!("a fencing may destroy a crash dump, because of node {node}: {reason}"),
                remedy!(
                    "on {node}: kdump-config status (package kdump-tools); see \
                     docs/how-to/crash-dumps.md"
                ),
            ));
        }
    }
}
