//! Node lifecycle and faults: start, crash, power loss, store loss, freeze, pause and partition.

use std::sync::Arc;

use tierce_ticket::configuration::Role;
use tierce_ticket::durable::DurableState;
use tierce_ticket::ids::{ClusterId, Incarnation, MemberName};
use tierce_ticket::member::{
    FoundingPlan, Input, Member, MemberSettings, PlannedMember, StoreOrigin,
};
use tierce_ticket::replay::RecordedEventKind;
use tierce_ticket::signature::SimulatedSignatureScheme;
use tierce_ticket::time::HolderTime;

use crate::disk::StoreBackup;
use crate::world::{SimEvent, World, sim_log};

impl World {
    /// Starts the member on node `i`. The member stays down if its store is corrupt (R5a), or if
    /// `boot_marker_record_count` shows that the store was rolled back.
    pub fn start_member(&mut self, i: usize) {
        if self.nodes[i].disk.is_corrupt {
            sim_log!(self, "{:<6} refuses its damaged store", self.nodes[i].name);
            return;
        }
        let disk = &self.nodes[i].disk;
        if disk
            .boot_marker_record_count
            .is_some_and(|written| written > disk.store_counters.record_count)
        {
            sim_log!(self, "{:<6} refuses its older store", self.nodes[i].name);
            return;
        }
        let clock = self.local_time(i);
        let members = self.nodes.iter().map(|n| PlannedMember {
            name: n.name.clone(),
            role: n.role,
            addresses: vec![format!("{}:1", n.name)],
        });
        let plan = FoundingPlan { members: members.collect(), timing: self.timing };
        let random = self.rng.next_u64();
        let n = &mut self.nodes[i];
        n.incarnation += 1;
        n.disk.store_counters.open_count += 1;
        n.is_member_frozen = false;
        n.deferred_sends.clear();
        n.message_backlog.clear();
        n.missed_peer_changes.clear();
        n.readiness_sent_for = None;
        // A new agent's renewals extend only the tickets that it started. Inherited ones keep their
        // deadline.
        n.unrenewed_tickets = n.running_services.keys().copied().collect();
        let mut boot = [n.incarnation as u8; 16];
        boot[0] = i as u8 + 1;
        boot[8..].copy_from_slice(&random.to_le_bytes());
        let settings = MemberSettings {
            name: n.name.clone(),
            role: n.role,
            store: n.disk.store_id,
            store_age: n.disk.store_counters,
            store_known_intact: n.disk.boot_marker_record_count.is_some(),
            store_origin: match n.disk.boot_marker_record_count {
                Some(_) => StoreOrigin::SameBoot,
                None if n.disk.is_from_other_machine => StoreOrigin::OtherMachine,
                None => StoreOrigin::EarlierBoot,
            },
            incarnation: Incarnation(boot),
            seed: random,
            config_digest: if n.role == Role::Site { [7; 16] } else { [0; 16] },
            founding_plan: (n.role == Role::Site).then_some(plan),
            new_cluster_id: ClusterId([9; 16]),
        };
        let started = RecordedEventKind::Start {
            settings: settings.clone(),
            records: n.disk.durable_records().to_vec(),
        };
        let mut durable = DurableState::default();
        for r in n.disk.durable_records() {
            durable.replay_record(r.clone()).expect("the journal replays");
        }
        let scheme = Arc::new(SimulatedSignatureScheme(settings.store));
        let member =
            Member::new(settings, scheme, durable, clock).expect("the journal is consistent");
        n.member = Some(member);
        let incarnation = n.incarnation;
        self.record_replay_event(i, clock, Some(started));
        sim_log!(self, "{:<6} starts", self.nodes[i].name);
        self.link_generation += 1;
        for j in 0..self.nodes.len() {
            if j != i && self.nodes[j].member.is_some() {
                self.connect_members(i, j);
            }
        }
        self.schedule_event(self.now, SimEvent::ReportLiveness { node: i, incarnation });
        self.process_member_output(i);
        let fence_targets = self.nodes[i].fenceable_sites.clone();
        if !fence_targets.is_empty() {
            self.step_member(i, Input::SetFenceableSites(fence_targets));
        }
    }

    fn connect_members(&mut self, i: usize, j: usize) {
        for (x, y) in [(i, j), (j, i)] {
            if !self.nodes[x].is_responsive() {
                self.nodes[x].missed_peer_changes.insert(y);
            } else if self.network.is_connected(x, y) {
                let peer = self.nodes[y].name.clone();
                self.step_member(x, Input::PeerUp(peer));
            }
        }
    }

    /// Kills the agent, which loses all volatile state. Its services and its guard keep running.
    pub fn crash_member(&mut self, i: usize) {
        sim_log!(self, "{:<6} crashes", self.nodes[i].name);
        self.nodes[i].disk.crash(&mut self.rng);
        let clock = self.local_time(i);
        self.nodes[i].member = None;
        self.nodes[i].pending_effects.clear();
        self.record_replay_event(i, clock, Some(RecordedEventKind::Exit));
        self.nodes[i].is_member_frozen = false;
        self.nodes[i].incarnation += 1;
        let crashed = self.nodes[i].name.clone();
        for j in 0..self.nodes.len() {
            if j != i && self.nodes[j].is_responsive() {
                self.step_member(j, Input::PeerDown(crashed.clone()));
            } else {
                self.nodes[j].missed_peer_changes.insert(i);
            }
        }
    }

    /// Unlike `crash_member`, also ends the services, and clears the guard's deadlines and the boot
    /// marker.
    pub fn power_off(&mut self, i: usize) {
        self.resume_guest(i);
        self.crash_member(i);
        let n = &mut self.nodes[i];
        n.disk.boot_marker_record_count = None;
        n.running_services.clear();
        n.guard_deadlines.clear();
        n.unrenewed_tickets.clear();
        n.session_deadline = HolderTime::default();
    }

    pub fn wipe_store(&mut self, i: usize) {
        let new_id = self.rng.next_u64();
        self.nodes[i].disk.wipe(new_id);
    }

    pub fn backup_store(&self, i: usize) -> StoreBackup {
        self.nodes[i].disk.backup()
    }

    pub fn restore_store(&mut self, i: usize, backup: StoreBackup) {
        self.nodes[i].disk.restore(backup);
    }

    /// Models SIGSTOP of the agent. The guard, the services and the clocks keep running.
    pub fn freeze_member(&mut self, i: usize) {
        sim_log!(self, "{:<6} freezes", self.nodes[i].name);
        self.nodes[i].is_member_frozen = true;
    }

    pub fn thaw_member(&mut self, i: usize) {
        sim_log!(self, "{:<6} thaws", self.nodes[i].name);
        self.nodes[i].is_member_frozen = false;
        self.deliver_backlog(i);
    }

    /// Models a hypervisor pause, which also stops the guard, the services and the clocks.
    pub fn pause_guest(&mut self, i: usize) {
        if !self.nodes[i].is_guest_paused {
            sim_log!(self, "{:<6} is paused with its clocks", self.nodes[i].name);
            self.nodes[i].is_guest_paused = true;
            self.nodes[i].clock.pause(self.now);
        }
    }

    pub fn resume_guest(&mut self, i: usize) {
        if self.nodes[i].is_guest_paused {
            sim_log!(self, "{:<6} goes on", self.nodes[i].name);
            self.nodes[i].is_guest_paused = false;
            self.nodes[i].clock.resume(self.now);
            self.reschedule_guard_checks(i);
            self.assert_mutual_exclusion();
            if !self.nodes[i].is_member_frozen {
                self.deliver_backlog(i);
            }
        }
    }

    pub fn set_clock_rate(&mut self, i: usize, rate_ppm: u64) {
        sim_log!(self, "{:<6} clock runs at {rate_ppm} ppm", self.nodes[i].name);
        self.nodes[i].clock.set_rate(self.now, rate_ppm);
        self.reschedule_guard_checks(i);
        if self.nodes[i].is_responsive() {
            self.step_member(i, Input::Tick);
        }
    }

    /// Delivers the connection changes, and then the messages, that arrived during a freeze or
    /// pause.
    fn deliver_backlog(&mut self, i: usize) {
        for j in std::mem::take(&mut self.nodes[i].missed_peer_changes) {
            let peer = self.nodes[j].name.clone();
            if self.nodes[i].is_responsive() {
                self.step_member(i, Input::PeerDown(peer.clone()));
            }
            if self.nodes[i].is_responsive()
                && self.nodes[j].member.is_some()
                && self.network.is_connected(i, j)
            {
                self.step_member(i, Input::PeerUp(peer));
            }
        }
        for queued in std::mem::take(&mut self.nodes[i].message_backlog) {
            self.deliver_queued(queued.sender, i, queued.link_generation, queued.envelope);
        }
        if self.nodes[i].is_responsive() {
            self.step_member(i, Input::Tick);
            let incarnation = self.nodes[i].incarnation;
            self.schedule_event(self.now, SimEvent::ReportLiveness { node: i, incarnation });
        }
    }

    pub fn isolate_node(&mut self, i: usize) {
        for j in 0..self.nodes.len() {
            if j != i {
                self.network.blocked_links.insert((i, j));
                self.network.blocked_links.insert((j, i));
            }
        }
        sim_log!(self, "{:<6} is cut off", self.nodes[i].name);
    }

    /// Removes all partitions, and reconnects every pair of running members.
    pub fn heal_network(&mut self) {
        sim_log!(self, "world  the network heals");
        self.network.blocked_links.clear();
        self.link_generation += 1;
        for i in 0..self.nodes.len() {
            for j in i + 1..self.nodes.len() {
                if self.nodes[i].member.is_some() && self.nodes[j].member.is_some() {
                    self.connect_members(i, j);
                }
            }
        }
    }

    pub fn site_names(&self) -> Vec<MemberName> {
        let sites = self.nodes.iter().filter(|n| n.role == Role::Site);
        sites.map(|n| n.name.clone()).collect()
    }
}
