//! Inequality I6: with a profile's own token timeout, no fault of one node ends the lease on the
//! other nodes, at any phase of the renewal period.

use std::time::Duration;

use tierce_config::NodeTiming;
use tierce_coordinator::{HeldLease, Input};
use tierce_ticket::timing::{Profile, Timing};

use crate::sim::{SimSite, cib_xml};

const PHASES: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    PowerLoss,
    Partition,
    Pause(Duration),
}

/// A site of three nodes whose agents and voters take as long as I6 allows.
struct RenewingSite {
    site: SimSite,
    lease: Timing,
    bounds: NodeTiming,
    acting: usize,
    next_renewal_at: Duration,
}

impl RenewingSite {
    fn start(lease: Timing, nodes: NodeTiming) -> Self {
        let ticket = r#"<constraints><rsc_ticket id="c" rsc="r1" ticket="t"/></constraints>"#;
        let cib = cib_xml(3, 1).replace("<constraints/>", ticket);
        let mut site = SimSite::with_ring_timing(3, &cib, nodes.ring());
        site.run_until_settled(20_000);
        site.run_for(100);
        let (acting, bounds) = (site.renewing_agent().unwrap(), NodeTiming::longest(&lease));
        Self { site, lease, bounds, acting, next_renewal_at: Duration::ZERO }
    }

    fn run_for(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() {
            self.renew_if_due();
            self.site.run_for(1);
        }
    }

    fn renew_if_due(&mut self) {
        let Some(acting) = self.site.renewing_agent() else { return };
        let now = Duration::from_nanos(self.site.now_ns);
        if std::mem::replace(&mut self.acting, acting) != acting {
            self.next_renewal_at = now + self.bounds.max_activation_time();
        }
        if now < self.next_renewal_at {
            return;
        }
        self.next_renewal_at = now + self.lease.renew_interval;
        let window = self.lease.renewal_window(self.lease.stop_budget);
        let lease = HeldLease {
            stop_window: self.lease.usable_lease().saturating_sub(window),
            ..crate::ticket_lease(7, now + window.saturating_sub(self.bounds.max_round_trip()))
        };
        self.site.send_node_input(acting, Input::HoldTicket { request_id: 1, lease });
    }

    /// Returns whether the lease lapsed on a node other than the victim.
    fn inject(&mut self, fault: Fault, victim: usize, phase: u32) -> bool {
        let period = self.lease.renew_interval;
        self.run_for(period + period * phase / PHASES);
        assert!(self.site.resource_host("r1").is_some());
        match fault {
            Fault::PowerLoss => self.site.power_off(victim),
            Fault::Partition => self.site.set_partitioned(&[victim], true),
            Fault::Pause(duration) => self.site.pause(victim, duration),
        }
        self.run_for(self.lease.renewal_window(self.lease.stop_budget));
        let victim = format!("n{}", victim + 1);
        self.site
            .alarms
            .iter()
            .any(|alarm| alarm.contains("has expired") && !alarm.starts_with(&victim))
    }
}

#[test]
fn no_fault_of_one_node_lapses_the_lease_at_any_phase() {
    // Long leases are slow to simulate, so they get only the worst phase.
    for (profile, first_phase) in
        [(Profile::Lan, 1), (Profile::Wan, PHASES), (Profile::Cautious, PHASES)]
    {
        let nodes = NodeTiming::longest(&profile.timing());
        let tolerated = Fault::Pause(
            nodes.ring().max_tolerated_pause().saturating_sub(Duration::from_millis(5)),
        );
        let faults = [
            Fault::PowerLoss,
            Fault::Partition,
            tolerated,
            Fault::Pause(nodes.token),
            Fault::Pause(nodes.ring().quorum_lease_duration()),
        ];
        for fault in faults {
            for (victim, phase) in
                (0..3).flat_map(|n| (first_phase..=PHASES).map(move |phase| (n, phase)))
            {
                let mut run = RenewingSite::start(profile.timing(), nodes);
                let has_lapsed = run.inject(fault, victim, phase);
                let site = run.site;
                let case = format!("{profile}, {fault:?} of {victim} at {phase}: {:#?}", site.log);
                assert!(
                    !has_lapsed && site.resource_host("r1").is_some(),
                    "{:?}, {case}",
                    site.alarms
                );
                if fault == tolerated {
                    assert!(
                        !site
                            .log
                            .iter()
                            .any(|line| line.contains("stop r1") || line.contains(" fences ")),
                        "{case}"
                    );
                }
            }
        }
    }
}

#[test]
fn token_beyond_i6_lapses_the_lease() {
    let lease = Profile::Lan.timing();
    let mut nodes = NodeTiming::longest(&lease);
    nodes.token += Duration::from_millis(200);
    let mut run = RenewingSite::start(lease, nodes);
    assert!(!nodes.holds() && run.inject(Fault::PowerLoss, run.acting, PHASES));
}
