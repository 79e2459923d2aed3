//! Simulated fence devices, with which one site powers off another and obtains the proof.

use std::collections::{BTreeMap, BTreeSet};

use tierce_ticket::ids::{MemberName, SessionId};
use tierce_ticket::member::Input;
use tierce_ticket::remote_fencing::PowerOffPolicy;

use crate::NANOS_PER_MS;
use crate::world::{SimEvent, World, sim_log};

/// A fenced node restarts this long after it was powered off.
const REBOOT_DELAY_MS: u64 = 1_500;

impl World {
    /// Gives every site fence devices for all others.
    pub fn install_fence_devices(&mut self, policy: PowerOffPolicy) {
        let sites = self.site_names();
        for i in 0..sites.len() {
            let others = sites.iter().filter(|name| **name != self.nodes[i].name);
            let targets = others.map(|name| (name.clone(), policy)).collect();
            self.nodes[i].fenceable_sites = targets;
            self.step_member(i, Input::SetFenceableSites(self.nodes[i].fenceable_sites.clone()));
        }
    }

    /// Fencing operations that are still in progress will power nothing off.
    pub fn remove_fence_devices(&mut self) {
        for i in 0..self.nodes.len() {
            if !std::mem::take(&mut self.nodes[i].fenceable_sites).is_empty()
                && self.nodes[i].is_responsive()
            {
                self.step_member(i, Input::SetFenceableSites(BTreeMap::new()));
            }
        }
    }

    pub(crate) fn start_fencing(
        &mut self,
        requester: usize,
        site: &MemberName,
        sessions: BTreeSet<SessionId>,
    ) {
        sim_log!(self, "{:<6} has {site} switched off", self.nodes[requester].name);
        if self.rng.chance_percent(self.fence_failure_percent) {
            return;
        }
        let duration_ns = (50 + self.rng.below(150)) * NANOS_PER_MS;
        let (incarnation, site) =
            (self.nodes[requester].incarnation, self.node_index(site.as_str()));
        self.schedule_event(
            self.now + duration_ns,
            SimEvent::FencingDone { requester, incarnation, site, sessions },
        );
    }

    pub(crate) fn complete_fencing(
        &mut self,
        requester: usize,
        incarnation: u64,
        site: usize,
        sessions: BTreeSet<SessionId>,
    ) {
        if !self.nodes[requester].fenceable_sites.contains_key(&self.nodes[site].name) {
            return;
        }
        self.power_off(site);
        let fenced_incarnation = self.nodes[site].incarnation;
        self.schedule_event(
            self.now + REBOOT_DELAY_MS * NANOS_PER_MS,
            SimEvent::PowerRestored { node: site, incarnation: fenced_incarnation },
        );
        if self.nodes[requester].incarnation == incarnation && self.nodes[requester].is_responsive()
        {
            for session in sessions {
                self.step_member(requester, Input::PowerOffConfirmed(session));
            }
        }
    }

    /// Does nothing if the node was started after it was fenced. `incarnation` is the node's
    /// incarnation right after the power-off.
    pub(crate) fn boot_after_fencing(&mut self, i: usize, incarnation: u64) {
        if self.nodes[i].incarnation == incarnation && self.nodes[i].member.is_none() {
            self.start_member(i);
        }
    }
}
