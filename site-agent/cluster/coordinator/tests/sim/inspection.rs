//! Reads and checks the state of the simulated site.

use std::collections::{BTreeMap, BTreeSet};

use tierce_coordinator::Role;
use tierce_ring as ring;

use super::{Machine, NANOS_PER_MS, SimSite, node_name};

impl SimSite {
    pub(super) fn log_tail(&self) -> String {
        self.log.iter().rev().take(60).rev().cloned().collect::<Vec<_>>().join("\n")
    }

    pub(super) fn assert_nothing_runs_twice(&self) {
        let acting = self.active_agents();
        assert!(acting.len() < 2, "{acting:?} act for the site\n{}", self.log_tail());
        let mut hosts: BTreeMap<&str, usize> = BTreeMap::new();
        for (i, m) in self.machines.iter().enumerate().filter(|(_, m)| m.is_powered_on) {
            // A fence device may run on several nodes at once.
            for rsc in m.running_resources.iter().filter(|rsc| *rsc != "power") {
                if let Some(other) = hosts.insert(rsc, i) {
                    panic!(
                        "{rsc} runs on {} and {}\n{}",
                        node_name(other),
                        node_name(i),
                        self.log_tail()
                    );
                }
            }
        }
    }

    pub fn resource_host(&self, rsc: &str) -> Option<usize> {
        self.machines.iter().position(|m| m.is_powered_on && m.running_resources.contains(rsc))
    }

    pub fn held_leases(&self, i: usize) -> Vec<tierce_coordinator::HeldLease> {
        self.machines[i].node.held_leases()
    }

    pub fn ring_view(&self, i: usize) -> ring::View {
        self.machines[i].ring.view().cloned().unwrap()
    }

    pub fn coordinator(&self) -> Option<usize> {
        let coordinates = |m: &Machine| m.is_powered_on && m.node.role() == Role::Coordinator;
        self.machines.iter().position(coordinates)
    }

    /// True if all running machines have the same CIB and there is exactly one, idle, coordinator.
    pub fn is_settled(&self) -> bool {
        let running: Vec<&Machine> = self.machines.iter().filter(|m| m.is_powered_on).collect();
        let text = |m: &Machine| tierce_cib::canonical::serialize(m.node.cib().root());
        let same = |m: &&Machine| text(m) == text(running[0]);
        running.iter().filter(|m| m.node.role() == Role::Coordinator).count() == 1
            && running.iter().any(|m| m.node.is_idle_coordinator())
            && running.iter().all(same)
    }

    /// Returns the elapsed time in ms. Panics on timeout.
    pub fn run_until_settled(&mut self, timeout_ms: u64) -> u64 {
        let from = self.now_ns;
        while (self.now_ns - from) / NANOS_PER_MS < timeout_ms {
            self.run_for(50);
            if self.is_settled() {
                return (self.now_ns - from) / NANOS_PER_MS;
            }
        }
        let roles: Vec<_> = self
            .machines
            .iter()
            .map(|m| (m.is_powered_on, m.node.role(), m.node.is_idle_coordinator()))
            .collect();
        let log = self.log.iter().rev().take(400).rev().cloned().collect::<Vec<_>>();
        let texts: BTreeSet<String> = self
            .machines
            .iter()
            .filter(|m| m.is_powered_on)
            .map(|m| m.node.cib().to_xml())
            .collect();
        for m in self.machines.iter().filter(|m| m.is_powered_on) {
            let version = tierce_cib::version::Version::from_element(m.node.cib().root()).unwrap();
            eprintln!("{} {version}", m.node.cib().to_xml().len());
        }
        let texts: Vec<&String> = texts.iter().collect();
        if let [a, b, ..] = texts[..] {
            let offset = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
            let excerpt = |t: &str| {
                t.get(offset.saturating_sub(200)..(offset + 200).min(t.len())).map(str::to_owned)
            };
            eprintln!("copies differ:\n{:?}\n{:?}", excerpt(a), excerpt(b));
        }
        panic!(
            "not settled within {timeout_ms} ms: {roles:?} {:?}\n{}",
            self.alarms,
            log.join("\n")
        );
    }

    pub fn cib_text(&self, i: usize) -> String {
        self.machines[i].node.cib().to_xml()
    }

    pub fn withheld_fencing_reasons(&self, i: usize) -> Vec<String> {
        self.machines[i].node.withheld_fencings().iter().map(ToString::to_string).collect()
    }

    /// Returns the log lines about fencing, starting at line index `since`.
    pub fn fencing_log_lines_since(&self, since: usize) -> Vec<&str> {
        let fences = |line: &&String| line.contains(" fences ");
        self.log[since..].iter().filter(fences).map(String::as_str).collect()
    }
}
