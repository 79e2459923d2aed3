//! Node lifecycle and faults: start, crash, power loss, store loss, freeze, pause and partition.

use std::sync::Arc;

use tierce_ticket::configuration::Role;
use tierce_ticket::durable::DurableState;
use tierce_ticket::ids::{ClusterId, Incarnation, MemberName};
use tierce_ticket::member::{FoundingPlan, Input, Member, MemberSettings, PlannedMember};
use tierce_ticket::replay::RecordedEventKind;
use tierce_ticket::signature::SimulatedScheme;
use tierce_ticket::time::HolderTime;

use crate::disk::Backup;
use crate::world::{SimEvent, World, sim_log};

impl World {
    /// Starts the member on node `i`. The member stays down if its store is corrupt (R5a), or if
    /// `durable_watermark` shows that the store was rolled back.
    pub fn start_member(&mut self, i: usize) {
        if self.nodes[i].disk.is_corrupt {
            sim_log!(self, "{:<6} refuses its damaged store", self.nodes[i].name);
            return;
        }
        let disk = &self.nodes[i].disk;
        if disk.durable_watermark.is_some_and(|written| written > disk.store_counters.record_count)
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
        n.is_frozen = false;
        n.deferred_sends.clear();
        n.inbox.clear();
        n.missed_peer_changes.clear();
        n.readiness_sent_for = None;
        // A new agent's renewals extend only the tickets that it started. Inherited ones keep their
        // deadline.
        n.unrenewed_tickets = n.services.keys().copied().collect();
        let mut boot = [n.incarnation as u8; 16];
        boot[0] = i as u8 + 1;
        boot[8..].copy_from_slice(&random.to_le_bytes());
        let settings = MemberSettings {
            name: n.name.clone(),
            role: n.role,
            store: n.disk.store_id,
            store_age: n.disk.store_counters,
            store_known_intact: n.disk.durable_watermark.is_some(),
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
            durable.replay(r.clone()).expect("the journal replays");
        }
        let scheme = Arc::new(SimulatedScheme(settings.store));
        let member =
            Member::new(settings, scheme, durable, clock).expect("the journal is consistent");
        n.member = Some(member);
        let incarnation = n.incarnation;
        self.record_replay_event(i, clock, Some(started));
        sim_log!(self, "{:<6} starts", self.nodes[i].name);
        self.link_generation += 1;
        for j in 0..self.nodes.len() {
            if j != i && self.nodes[j].member.is_some() {
                self.connect(i, j);
            }
        }
        self.schedule(self.now, SimEvent::ReportLiveness { node: i, incarnation });
        self.process_member_output(i);
        let fence_targets = self.nodes[i].fence_targets.clone();
        if !fence_targets.is_empty() {
            self.step(i, Input::SetFenceableSites(fence_targets));
        }
    }

    fn connect(&mut self, i: usize, j: usize) {
        for (x, y) in [(i, j), (j, i)] {
            if !self.nodes[x].is_responsive() {
                self.nodes[x].missed_peer_changes.insert(y);
            } else if self.network.is_connected(x, y) {
                let peer = self.nodes[y].name.clone();
                self.step(x, Input::PeerUp(peer));
            }
        }
    }

    /// Kills the agent, which loses all volatile state. Its services and its guard keep running.
    pub fn crash(&mut self, i: usize) {
        sim_log!(self, "{:<6} crashes", self.nodes[i].name);
        self.nodes[i].disk.crash(&mut self.rng);
        let clock = self.local_time(i);
        self.nodes[i].member = None;
        self.nodes[i].pending_effects.clear();
        self.record_replay_event(i, clock, Some(RecordedEventKind::Exit));
        self.nodes[i].is_frozen = false;
        self.nodes[i].incarnation += 1;
        let crashed = self.nodes[i].name.clone();
        for j in 0..self.nodes.len() {
            if j != i && self.nodes[j].is_responsive() {
                self.step(j, Input::PeerDown(crashed.clone()));
            } else {
                self.nodes[j].missed_peer_changes.insert(i);
            }
        }
    }

    /// Unlike `crash`, also ends the services and clears the guard's deadlines.
    pub fn power_off(&mut self, i: usize) {
        self.resume_guest(i);
        self.crash(i);
        let n = &mut self.nodes[i];
        n.disk.durable_watermark = None;
        n.services.clear();
        n.guard_deadlines.clear();
        n.unrenewed_tickets.clear();
        n.session_deadline = HolderTime::default();
    }

    pub fn wipe_store(&mut self, i: usize) {
        let new_id = self.rng.next_u64();
        self.nodes[i].disk.wipe(new_id);
    }

    pub fn backup_store(&self, i: usize) -> Backup {
        self.nodes[i].disk.backup()
    }

    pub fn restore_store(&mut self, i: usize, backup: Backup) {
        self.nodes[i].disk.restore(backup);
    }

    /// Models SIGSTOP of the agent. The guard, the services and the clocks keep running.
    pub fn freeze(&mut self, i: usize) {
        sim_log!(self, "{:<6} freezes", self.nodes[i].name);
        self.nodes[i].is_frozen = true;
    }

    pub fn thaw(&mut self, i: usize) {
        sim_log!(self, "{:<6} thaws", self.nodes[i].name);
        self.nodes[i].is_frozen = false;
        self.deliver_backlog(i);
    }

    /// Models a hypervisor pause, which also stops the guard, the services and the clocks.
    pub fn pause_guest(&mut self, i: usize) {
        if !self.nodes[i].is_paused {
            sim_log!(self, "{:<6} is paused with its clocks", self.nodes[i].name);
            self.nodes[i].is_paused = true;
            self.nodes[i].clock.pause(self.now);
        }
    }

    pub fn resume_guest(&mut self, i: usize) {
        if self.nodes[i].is_paused {
            sim_log!(self, "{:<6} goes on", self.nodes[i].name);
            self.nodes[i].is_paused = false;
            self.nodes[i].clock.resume(self.now);
            self.rearm_guard(i);
            self.assert_mutual_exclusion();
            if !self.nodes[i].is_frozen {
                self.deliver_backlog(i);
            }
        }
    }

    pub fn set_clock_rate(&mut self, i: usize, rate_ppm: u64) {
        sim_log!(self, "{:<6} clock runs at {rate_ppm} ppm", self.nodes[i].name);
        self.nodes[i].clock.set_rate(self.now, rate_ppm);
        self.rearm_guard(i);
        if self.nodes[i].is_responsive() {
            self.step(i, Input::Tick);
        }
    }

    /// Delivers the connection changes, and then the messages, that arrived during a freeze or
    /// pause.
    fn deliver_backlog(&mut self, i: usize) {
        for j in std::mem::take(&mut self.nodes[i].missed_peer_changes) {
            let peer = self.nodes[j].name.clone();
            if self.nodes[i].is_responsive() {
                self.step(i, Input::PeerDown(peer.clone()));
            }
            if self.nodes[i].is_responsive()
                && self.nodes[j].member.is_some()
                && self.network.is_connected(i, j)
            {
                self.step(i, Input::PeerUp(peer));
            }
        }
        for queued in std::mem::take(&mut self.nodes[i].inbox) {
            self.deliver_queued(queued.sender, i, queued.link_generation, queued.envelope);
        }
        if self.nodes[i].is_responsive() {
            self.step(i, Input::Tick);
            let incarnation = self.nodes[i].incarnation;
            self.schedule(self.now, SimEvent::ReportLiveness { node: i, incarnation });
        }
    }

    pub fn isolate(&mut self, i: usize) {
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
                    self.connect(i, j);
                }
            }
        }
    }

    pub fn site_names(&self) -> Vec<MemberName> {
        let sites = self.nodes.iter().filter(|n| n.role == Role::Site);
        sites.map(|n| n.name.clone()).collect()
    }
}
