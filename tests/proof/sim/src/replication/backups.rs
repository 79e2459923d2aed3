//! Scripted tests in which a restored backup replaces a copy (D9, D10) or poses as one (O4). The
//! simulation itself asserts that no promotion loses a write.

use tierce_ticket::data::{ANY_LOSS, PromotionBlocker};

use super::{Command, DataOp, Fault, FaultInjector, REPLICATED_TICKET, ReplicationSim, SimConfig};
use super::{RECOVERY_WRITE, TICKET_NAMES, log_tail, ticket_name};

const PRIMARY: usize = 0;
const STANDBY: usize = 1;
const ARBITRATOR: usize = 2;
const SYNCHRONOUS_SEED: u64 = 1;

fn config() -> SimConfig {
    SimConfig { site_count: 2, arbitrator_count: 1, is_wan: false, has_untrusted_clocks: false }
}

impl ReplicationSim {
    pub(super) fn start_synchronous() -> Self {
        let mut sim = Self::with_config(SYNCHRONOUS_SEED, &config());
        sim.run_for_ms(8_000);
        sim.assert_standby_takeover(|result| result.is_ok());
        sim
    }

    fn inject(&mut self, faults: impl IntoIterator<Item = Fault>) {
        for fault in faults {
            FaultInjector::default().inject(&mut self.world, &config(), &fault);
        }
        self.step();
    }

    /// The backup is two seconds old, so it is newer than the ledger's last report.
    fn restore_backup(&mut self, site: usize) {
        self.sites[site].timeline_by_offset.truncate(self.acked_writes.len() - 100);
    }

    fn assert_standby_takeover(&self, is_expected: fn(Result<(), PromotionBlocker>) -> bool) {
        let ticket = self.registry(STANDBY).and_then(|registry| registry.ticket(REPLICATED_TICKET));
        let ticket = ticket.expect("the standby's member runs");
        let result = ticket.takeover_loss_at_site(&self.world.nodes[STANDBY].name, &[]).map(drop);
        assert!(
            is_expected(result.clone()),
            "unexpected takeover: {result:?}\n{:?}\n{}",
            ticket.data,
            log_tail(&self.world.log)
        );
    }
}

pub(crate) fn healthy_database_writes_no_records() {
    let mut sim = ReplicationSim::start_synchronous();
    let record_counts = |sim: &ReplicationSim| -> Vec<_> {
        sim.world
            .nodes
            .iter()
            .flat_map(|node| &node.member)
            .map(super::Member::durable_record_count)
            .collect()
    };
    let (records, writes) = (record_counts(&sim), sim.acked_writes.len());
    sim.run_for_ms(30_000);
    assert_eq!(record_counts(&sim), records);
    assert!(sim.acked_writes.len() > writes + 1_000);
}

pub(crate) fn one_voter_tells_a_restart_from_a_restore() {
    for (site, is_restored) in
        [(PRIMARY, false), (PRIMARY, true), (STANDBY, false), (STANDBY, true)]
    {
        let mut sim = ReplicationSim::start_synchronous();
        sim.inject([PRIMARY, STANDBY].map(Fault::PowerOff));
        sim.run_for_ms(3_000);
        sim.inject([Fault::Start(site)]);
        if is_restored {
            sim.restore_backup(site);
            sim.run_for_ms(15_000);
            assert_eq!(sim.stats.promotions, 0);
            sim.inject([Fault::Start(1 - site)]);
            sim.run_for_ms(15_000);
        } else {
            sim.run_until_write_acked();
        }
    }
}

pub(crate) fn old_memory_of_a_voter_verifies_nothing() {
    let mut sim = ReplicationSim::start_synchronous();
    sim.inject([Fault::Isolate(ARBITRATOR)]);
    sim.run_for_ms(15_000);
    sim.inject([PRIMARY, STANDBY].map(Fault::PowerOff));
    sim.restore_backup(STANDBY);
    sim.inject([Fault::HealNetwork, Fault::Start(STANDBY)]);
    sim.run_for_ms(15_000);
    sim.assert_standby_takeover(|result| result == Err(PromotionBlocker::Unverified));
}

pub(crate) fn forgotten_copy_waits_for_the_other_copy_or_an_operator() {
    for is_restored in [true, false] {
        let mut sim = ReplicationSim::start_synchronous();
        sim.inject([PRIMARY, STANDBY, ARBITRATOR].map(Fault::PowerOff));
        if is_restored {
            sim.restore_backup(STANDBY);
        }
        sim.inject([STANDBY, ARBITRATOR].map(Fault::Start));
        sim.run_for_ms(15_000);
        sim.assert_standby_takeover(|result| result == Err(PromotionBlocker::Unverified));
        if is_restored {
            sim.inject([Fault::Start(PRIMARY)]);
        } else {
            let site = sim.world.nodes[STANDBY].name.clone();
            let op = Box::new(DataOp::AcceptLoss { site, count: ANY_LOSS });
            let name = ticket_name(TICKET_NAMES[0]);
            sim.world.execute_command_ok(STANDBY, Command::Data { name, op });
        }
        sim.run_until_write_acked();
    }
}

pub(crate) fn own_log_does_not_hide_a_restore() {
    for site in [STANDBY, PRIMARY] {
        let mut sim = ReplicationSim::start_synchronous();
        sim.inject([PRIMARY, STANDBY].map(Fault::PowerOff));
        sim.restore_backup(site);
        sim.sites[site].timeline_by_offset.extend([RECOVERY_WRITE; 1_000]);
        sim.inject([Fault::Start(site)]);
        sim.run_for_ms(15_000);
        assert_eq!(sim.stats.promotions, 0);
        // The simulated agent does not hand a ticket over when its start fails.
        sim.inject([Fault::PowerOff(site), Fault::Start(1 - site)]);
        sim.run_until_write_acked();
    }
}

pub(crate) fn standby_abandons_a_name_that_an_impostor_uses() {
    // Without replication, the primary never sees two senders.
    for is_replication_cut in [false, true] {
        let mut sim = ReplicationSim::start_synchronous();
        let name = sim.standby_name(STANDBY);
        (sim.impostor, sim.is_replication_cut) = (Some(name.clone()), is_replication_cut);
        sim.run_for_ms(5_000);
        assert!(!sim.sites[PRIMARY].sync_standbys.contains(&name), "commits wait for an impostor");
        sim.is_replication_cut = false;
        sim.run_for_ms(10_000);
        sim.inject([Fault::PowerOff(PRIMARY)]);
        sim.run_until_write_acked();
    }
}

pub(crate) fn promotion_needs_all_that_was_acknowledged() {
    let mut sim = ReplicationSim::start_synchronous();
    (sim.impostor, sim.is_replication_cut) = (Some(sim.standby_name(STANDBY)), true);
    sim.sites[STANDBY].skips_polls = true;
    sim.run_for_ms(2_000);
    sim.inject([Fault::PowerOff(PRIMARY)]);
    sim.run_for_ms(10_000);
    assert_eq!(sim.stats.promotions, 0);
}
