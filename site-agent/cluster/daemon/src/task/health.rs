//! What only this node knows of its agent, links and fence devices. It goes into node attributes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tierce_cib::views::endings::TIMEOUT_ATTRIBUTE;
use tierce_coordinator::Role;
use tierce_fencing::FailureKind;
use tierce_scheduler::history::Change;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::protection::ProtectionCache;
use super::{Done, Task, clock};
use crate::concerns::{
    ADDRESS_FAULT, BOOT, DEVICE_FAULT, DUMP_FAULT, FAULT, LAST_RESORT, LINK_FAULT, NO_AGENT,
    NOTE_FAULT, REPAIR_FAULT, SBD_FAULT, addresses, attributes,
};
use crate::limits::{AGENT_AWAY, LINK_AWAY, SBD_SETTLES};
use crate::links;
use crate::repairs::{self, RepairEvent};
use crate::view::{MembershipView, PathCondition};

#[derive(Default)]
pub(super) struct Health {
    /// When the agent here last acted for the site.
    pub(super) acted_at: Option<Duration>,
    pub(super) protection: ProtectionCache,
    /// The newest repairs on this node.
    repairs: Vec<RepairEvent>,
    no_agent_since: Option<Duration>,
    sbd_fault_since: Option<Duration>,
    /// The fence devices whose last check failed, and how.
    devices: BTreeMap<String, &'static str>,
    /// Since when a member of the ring is not reached, by network and name.
    silent: BTreeMap<(usize, String), Duration>,
    /// The addresses without a carrier, and the next look at them.
    unplugged: BTreeMap<IpAddr, String>,
    looking: Option<JoinHandle<BTreeMap<IpAddr, String>>>,
}

impl Task {
    pub(super) fn record_repair(&mut self, mut repair: tierce_reconciler::Repair) {
        let ticket = repairs::gate_ticket(self.node.cib(), &repair);
        repair.tickets.extend(ticket);
        let events = &mut self.health.repairs;
        events.push(RepairEvent::new(&self.file.node, &repair));
        events.drain(..events.len().saturating_sub(repairs::MAX_EVENTS));
    }

    /// Makes this node's attributes say what is so.
    pub(super) async fn tell_health(&mut self) {
        if self.leaving.is_some() || self.view.is_none() || self.node.role() == Role::Joining {
            return;
        }
        let mut faults = self.dead_links().await;
        faults.extend(self.dead_addresses().await);
        let unreadable = self.repair_records();
        faults.extend(unreadable.map(|path| (NOTE_FAULT.to_owned(), path.display().to_string())));
        let unrepaired = self.reconciler.findings().find_map(|f| serde_json::to_string(f).ok());
        faults.extend(unrepaired.map(|json| (REPAIR_FAULT.to_owned(), json)));
        if !self.health.repairs.is_empty()
            && let Ok(json) = serde_json::to_string(&self.health.repairs)
        {
            faults.insert(repairs::ATTRIBUTE.to_owned(), json);
        }
        faults.extend(self.alerts.faults());
        faults.extend(self.protection_faults());
        faults.extend(self.unit_timeouts());
        faults.extend(self.keep_dumps().await.map(|why| (DUMP_FAULT.to_owned(), why)));
        let (now, health) = (clock(), &mut self.health);
        let lacks = self.agent.is_none() && self.node.acting().is_some();
        health.no_agent_since = lacks.then(|| health.no_agent_since.unwrap_or(now.since));
        health.devices.retain(|device, _| self.started.contains(device));
        let devices =
            health.devices.iter().map(|(name, how)| (format!("{DEVICE_FAULT}{name}"), *how));
        faults.extend(devices.map(|(name, how)| (name, how.to_owned())));
        if health.no_agent_since.is_some_and(|since| since + AGENT_AWAY <= now.since) {
            faults.insert(NO_AGENT.to_owned(), "missing".to_owned());
        }
        self.fencer();
        let (fault, since) = (self.sbd_fault(), &mut self.health.sbd_fault_since);
        *since = fault.is_some().then(|| since.unwrap_or(now.since));
        if since.is_some_and(|since| since + SBD_SETTLES <= now.since) {
            let json = fault.and_then(|fault| serde_json::to_string(&fault).ok());
            faults.extend(json.map(|json| (SBD_FAULT.to_owned(), json)));
        }
        faults.extend(self.own_boot().map(|boot| (BOOT.to_owned(), boot)));
        let told = attributes(self.node.cib(), &self.file.node);
        let ours = |name: &str| {
            name.starts_with(FAULT)
                || name.starts_with(TIMEOUT_ATTRIBUTE)
                || [BOOT, LAST_RESORT].contains(&name)
        };
        let over = told.keys().filter(|name| ours(name) && !faults.contains_key(**name));
        let new =
            faults.iter().filter(|(name, how)| told.get(name.as_str()) != Some(&how.as_str()));
        let new = new.map(|(name, _)| name.as_str());
        let change = |name: &str| Change::Attribute {
            node: self.file.node.clone(),
            name: name.to_owned(),
            value: faults.get(name).cloned(),
        };
        let changes: Vec<Change> = over.copied().chain(new).map(change).collect();
        if !changes.is_empty() {
            self.submit_status(changes);
        }
    }

    /// For each network, the members of the ring that this node does not reach on it.
    async fn dead_links(&mut self) -> BTreeMap<String, String> {
        let (before, now) = (std::mem::take(&mut self.health.silent), clock().since);
        let mut dead: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        if self.file.nodes.iter().any(|node| node.addresses.len() > 1)
            && let Ok(status) = self.membership.status().await
        {
            let view = MembershipView::new(&self.file.node, &self.file.nodes, &status);
            for peer in view.nodes.iter().filter(|peer| peer.absent.is_none()) {
                let paths = (1..).zip(&peer.paths);
                for (network, _) in paths.filter(|(_, p)| {
                    matches!(p.condition, PathCondition::Down | PathCondition::Deaf)
                }) {
                    let key = (network, peer.name.clone());
                    let since = before.get(&key).copied().unwrap_or(now);
                    self.health.silent.insert(key, since);
                    if since + LINK_AWAY <= now {
                        dead.entry(network).or_default().push(peer.name.clone());
                    }
                }
            }
        }
        dead.into_iter().map(|(n, peers)| (format!("{LINK_FAULT}{n}"), peers.join(", "))).collect()
    }

    /// The resources whose address has no carrier here. This never waits for the kernel.
    async fn dead_addresses(&mut self) -> Vec<(String, String)> {
        let health = &mut self.health;
        if let Some(look) = health.looking.take_if(|look| look.is_finished()) {
            health.unplugged = look.await.unwrap_or_default();
        }
        health.looking.get_or_insert_with(|| spawn_blocking(links::unplugged));
        if health.unplugged.is_empty() {
            return Vec::new();
        }
        let dead =
            |(id, ip)| Some((format!("{ADDRESS_FAULT}{id}"), health.unplugged.get(&ip)?.clone()));
        addresses(self.node.cib()).filter_map(dead).collect()
    }

    /// Checks a fence device after a pause. The stop of the device ends that.
    pub(super) fn check_later(&mut self, device: String, every: Duration) {
        let Some(fencer) = self.fencer() else { return };
        let key = (device.clone(), "check".to_owned(), 0);
        let before = self.health.devices.get(&device).copied();
        let task = self.work.spawn(async move {
            sleep(every).await;
            let failure = match fencer.monitor(&device).await {
                Ok(Ok(())) => None,
                Ok(Err(failure)) if failure.kind != FailureKind::Interrupted => {
                    Some(failure.kind.word())
                }
                _ => before,
            };
            Done::Checked { device, every, failure }
        });
        if let Some(before) = self.recurring.insert(key, task) {
            before.abort();
        }
    }

    pub(super) fn checked(
        &mut self,
        device: String,
        every: Duration,
        failure: Option<&'static str>,
    ) {
        match failure {
            Some(how) => self.health.devices.insert(device.clone(), how),
            None => self.health.devices.remove(&device),
        };
        if self.started.contains(&device) {
            self.check_later(device, every);
        }
    }
}
