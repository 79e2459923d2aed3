//! Publishes faults that only this node can observe (agent, links, fence devices) as node
//! attributes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_api::health::DISK_STALL_THRESHOLD;
use tierce_cib::views::teardown::TIMEOUT_NODE_ATTRIBUTE_PREFIX;
use tierce_coordinator::Role;
use tierce_fencing::FailureKind;
use tierce_remedy::remedy;
use tierce_scheduler::history::StatusChange;
use tierce_sys::task::spawn_blocking;
use tierce_transport::link::LinkFault;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::protection::ProtectionCache;
use super::{BackgroundTaskOutcome, NodeTask, RecurringOperationKey, read_clock};
use crate::findings::{
    AGENT_MISSING_ATTR, BOOT_INFO_ATTR, CLONED_PEER_ATTR, CRASH_DUMP_FAULT_ATTR, FAULT_ATTR_PREFIX,
    FENCE_DELAY_ATTR, FENCE_DEVICE_FAULT_ATTR_PREFIX, LAST_RESORT_ATTR, NO_CARRIER_ATTR_PREFIX,
    OUTDATED_PROGRAM_ATTR, RING_LINK_FAULT_ATTR_PREFIX, SBD_FAULT_ATTR, STALLED_DISK_ATTR,
    UNREADABLE_RESOURCE_RECORD_ATTR, UNREPAIRED_SETTING_ATTR, ip_address_resources,
    transient_attributes,
};
use crate::interfaces;
use crate::limits::{
    CLONED_PEER_REPORT_DELAY, MISSING_AGENT_REPORT_DELAY, SBD_FAULT_REPORT_DELAY,
    SILENT_RING_LINK_REPORT_DELAY,
};
use crate::repairs::{self, RepairEvent};
use crate::view::{MembershipView, PathCondition};

#[derive(Default)]
pub(super) struct HealthState {
    pub(super) agent_last_active_at: Option<Duration>,
    pub(super) protection_cache: ProtectionCache,
    recent_repairs: Vec<RepairEvent>,
    local_agent_missing_since: Option<Duration>,
    cloned_peer_since: Option<Duration>,
    sbd_fault_since: Option<Duration>,
    /// Maps each fence device whose last check failed to the kind of failure.
    fence_device_failures: BTreeMap<String, &'static str>,
    /// When each peer became unreachable over a ring network, keyed by the network's number (from
    /// 1) and the peer's name.
    peer_unreachable_since: BTreeMap<(usize, String), Duration>,
    /// Maps each address whose interface has no carrier to that interface, as of the last completed
    /// `carrier_check`.
    addresses_without_carrier: BTreeMap<IpAddr, String>,
    is_program_outdated: bool,
    program_check: Option<JoinHandle<bool>>,
    carrier_check: Option<JoinHandle<BTreeMap<IpAddr, String>>>,
}

impl NodeTask {
    pub(super) fn record_repair(&mut self, mut repair: tierce_reconciler::Repair) {
        let ticket = repairs::ticket_for_repaired_address(self.node.cib(), &repair);
        repair.tickets.extend(ticket);
        let events = &mut self.health.recent_repairs;
        events.push(RepairEvent::new(&self.settings.node, &repair));
        events.drain(..events.len().saturating_sub(repairs::MAX_REPAIR_EVENTS));
    }

    /// Collects this node's current faults, repairs, unit timeouts and boot information as node
    /// attributes. Submits those that differ from the CIB, and deletes those that no longer apply.
    pub(super) async fn publish_health_attributes(&mut self) {
        if self.shutdown.is_some() || self.ring_view.is_none() || self.node.role() == Role::Joining
        {
            return;
        }
        let mut faults = self.ring_link_fault_attributes().await;
        faults.extend(self.no_carrier_attributes().await);
        faults.extend(self.outdated_program_attribute().await);
        let unreadable = self.repair_resource_records();
        faults.extend(
            unreadable.map(|path| {
                (UNREADABLE_RESOURCE_RECORD_ATTR.to_owned(), path.display().to_string())
            }),
        );
        let unrepaired =
            self.reconciler.failed_repair_findings().find_map(|f| serde_json::to_string(f).ok());
        faults.extend(unrepaired.map(|json| (UNREPAIRED_SETTING_ATTR.to_owned(), json)));
        if !self.health.recent_repairs.is_empty()
            && let Ok(json) = serde_json::to_string(&self.health.recent_repairs)
        {
            faults.insert(repairs::REPAIRS_ATTRIBUTE.to_owned(), json);
        }
        faults.extend(self.cloned_peer_attribute().await);
        faults.extend(self.alerts.node_attributes_for_failing_agents());
        // The active agent reports the stall of its own node.
        let waits = [self.journal_store.waiting_since(), self.cib_writer.waiting_since()];
        if waits.iter().flatten().any(|since| since.elapsed() >= DISK_STALL_THRESHOLD)
            && !self.node.is_local_agent_active()
        {
            faults.insert(STALLED_DISK_ATTR.to_owned(), "stalled".to_owned());
        }
        let delay = crate::tie::long_fence_delay_finding(self.node.cib(), &self.settings);
        let delay = delay.and_then(|finding| serde_json::to_string(&finding).ok());
        faults.extend(delay.map(|json| (FENCE_DELAY_ATTR.to_owned(), json)));
        faults.extend(self.protection_attributes());
        faults.extend(self.systemd_unit_timeout_attributes());
        faults.extend(self.action_executor.promotion_timeouts().node_attributes());
        faults.extend(
            self.set_up_crash_announcements()
                .await
                .map(|reason| (CRASH_DUMP_FAULT_ATTR.to_owned(), reason)),
        );
        let (now, health) = (read_clock(), &mut self.health);
        let lacks_agent =
            self.agent_connection.is_none() && self.node.active_agent_node().is_some();
        health.local_agent_missing_since =
            lacks_agent.then(|| health.local_agent_missing_since.unwrap_or(now.monotonic));
        health
            .fence_device_failures
            .retain(|device, _| self.started_fence_devices.contains(device));
        let devices = health
            .fence_device_failures
            .iter()
            .map(|(name, value)| (format!("{FENCE_DEVICE_FAULT_ATTR_PREFIX}{name}"), *value));
        faults.extend(devices.map(|(name, value)| (name, value.to_owned())));
        if health
            .local_agent_missing_since
            .is_some_and(|since| since + MISSING_AGENT_REPORT_DELAY <= now.monotonic)
        {
            faults.insert(AGENT_MISSING_ATTR.to_owned(), "missing".to_owned());
        }
        self.refresh_fencer();
        let (fault, since) = (self.most_severe_sbd_fault(), &mut self.health.sbd_fault_since);
        *since = fault.is_some().then(|| since.unwrap_or(now.monotonic));
        if since.is_some_and(|since| since + SBD_FAULT_REPORT_DELAY <= now.monotonic) {
            let json = fault.and_then(|fault| serde_json::to_string(&fault).ok());
            faults.extend(json.map(|json| (SBD_FAULT_ATTR.to_owned(), json)));
        }
        faults
            .extend(self.boot_info_attribute_value().map(|boot| (BOOT_INFO_ATTR.to_owned(), boot)));
        let published = transient_attributes(self.node.cib(), &self.settings.node);
        let is_managed = |name: &str| {
            name.starts_with(FAULT_ATTR_PREFIX)
                || name.starts_with(TIMEOUT_NODE_ATTRIBUTE_PREFIX)
                || [BOOT_INFO_ATTR, LAST_RESORT_ATTR].contains(&name)
        };
        let cleared =
            published.keys().filter(|name| is_managed(name) && !faults.contains_key(**name));
        let updated = faults
            .iter()
            .filter(|(name, value)| published.get(name.as_str()) != Some(&value.as_str()));
        let updated = updated.map(|(name, _)| name.as_str());
        let change = |name: &str| StatusChange::TransientAttribute {
            node: self.settings.node.clone(),
            name: name.to_owned(),
            value: faults.get(name).cloned(),
        };
        let changes: Vec<StatusChange> = cleared.copied().chain(updated).map(change).collect();
        if !changes.is_empty() {
            self.submit_status_changes(changes);
        }
    }

    /// Returns one node attribute for each network over which ring members have been unreachable
    /// for at least `SILENT_RING_LINK_REPORT_DELAY`. The attribute's value lists those members.
    async fn ring_link_fault_attributes(&mut self) -> BTreeMap<String, String> {
        let (previous, now) =
            (std::mem::take(&mut self.health.peer_unreachable_since), read_clock().monotonic);
        let mut dead: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        if self.settings.nodes.iter().any(|node| node.addresses.len() > 1)
            && let Ok(status) = self.membership.status().await
        {
            let view = MembershipView::new(&self.settings.node, &self.settings.nodes, &status);
            for peer in view.nodes.iter().filter(|peer| peer.absence_reason.is_none()) {
                let paths = (1..).zip(&peer.paths);
                for (network, _) in paths.filter(|(_, p)| {
                    matches!(p.condition, PathCondition::Down | PathCondition::ReceiveOnly)
                }) {
                    let key = (network, peer.name.clone());
                    let since = previous.get(&key).copied().unwrap_or(now);
                    self.health.peer_unreachable_since.insert(key, since);
                    if since + SILENT_RING_LINK_REPORT_DELAY <= now {
                        dead.entry(network).or_default().push(peer.name.clone());
                    }
                }
            }
        }
        dead.into_iter()
            .map(|(n, peers)| (format!("{RING_LINK_FAULT_ATTR_PREFIX}{n}"), peers.join(", ")))
            .collect()
    }

    async fn cloned_peer_attribute(&mut self) -> Option<(String, String)> {
        let faults = self.membership.status().await.ok()?.link_faults;
        let (since, now) = (self.health.cloned_peer_since.take(), read_clock().monotonic);
        let (peer, clone) = faults.iter().find_map(|fault| {
            let LinkFault::DuplicatePeerId { node, source } = fault else { return None };
            Some((self.settings.nodes.iter().find(|peer| peer.id == node.0)?, source.ip()))
        })?;
        let since = *self.health.cloned_peer_since.insert(since.unwrap_or(now));
        (since + CLONED_PEER_REPORT_DELAY <= now).then_some(())?;
        let (name, original) = (&peer.name, peer.addresses.first()?.ip());
        let finding = Finding::site_fault(
            format!("a clone of {name} runs at {clone} and is ignored; {name} is at {original}"),
            remedy!("on the clone: systemctl disable --now tierce-agent"),
        );
        Some((CLONED_PEER_ATTR.to_owned(), serde_json::to_string(&finding).ok()?))
    }

    /// Returns one node attribute for each IP address resource whose network interface has no
    /// carrier. Uses the result of the last background check, so it never blocks on the kernel.
    async fn no_carrier_attributes(&mut self) -> Vec<(String, String)> {
        let health = &mut self.health;
        if let Some(check) = health.carrier_check.take_if(|check| check.is_finished()) {
            health.addresses_without_carrier = check.await.unwrap_or_default();
        }
        health
            .carrier_check
            .get_or_insert_with(|| spawn_blocking(interfaces::addresses_without_carrier));
        if health.addresses_without_carrier.is_empty() {
            return Vec::new();
        }
        let to_fault = |(id, ip)| {
            Some((
                format!("{NO_CARRIER_ATTR_PREFIX}{id}"),
                health.addresses_without_carrier.get(&ip)?.clone(),
            ))
        };
        ip_address_resources(self.node.cib()).filter_map(to_fault).collect()
    }

    /// Uses the result of the last background check, so it never waits for the disk.
    async fn outdated_program_attribute(&mut self) -> Option<(String, String)> {
        let health = &mut self.health;
        if let Some(check) = health.program_check.take_if(|check| check.is_finished()) {
            health.is_program_outdated = check.await.unwrap_or_default();
        }
        let check = || tierce_sys::program::differs_from_installed(std::process::id());
        health.program_check.get_or_insert_with(|| spawn_blocking(check));
        health
            .is_program_outdated
            .then(|| (OUTDATED_PROGRAM_ATTR.to_owned(), "outdated".to_owned()))
    }

    /// Monitors the device once, after `interval`. This replaces any monitor that is already
    /// scheduled for the device, and stopping the device cancels it.
    pub(super) fn schedule_fence_device_monitor(&mut self, device: String, interval: Duration) {
        let Some(fencer) = self.refresh_fencer() else { return };
        let key =
            RecurringOperationKey { rsc: device.clone(), task: "check".to_owned(), interval_ms: 0 };
        let previous = self.health.fence_device_failures.get(&device).copied();
        let task = self.background_tasks.spawn(async move {
            sleep(interval).await;
            let failure = match fencer.monitor_device(&device).await {
                Ok(Ok(())) => None,
                Ok(Err(failure)) if failure.kind != FailureKind::Interrupted => {
                    Some(failure.kind.as_str())
                }
                _ => previous,
            };
            BackgroundTaskOutcome::FenceDeviceMonitored { device, interval, failure_kind: failure }
        });
        if let Some(previous) = self.recurring_operation_tasks.insert(key, task) {
            previous.abort();
        }
    }

    pub(super) fn record_and_reschedule_fence_device_monitor(
        &mut self,
        device: String,
        interval: Duration,
        failure: Option<&'static str>,
    ) {
        match failure {
            Some(kind) => self.health.fence_device_failures.insert(device.clone(), kind),
            None => self.health.fence_device_failures.remove(&device),
        };
        if self.started_fence_devices.contains(&device) {
            self.schedule_fence_device_monitor(device, interval);
        }
    }
}
