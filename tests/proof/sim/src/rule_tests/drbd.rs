//! Tables for the DRBD driver. States of the kernel go through the driver's core and the copy's
//! manager into the ledger's rules, and the tests check who may take over.

use tierce_drbd_rules::{
    Authority, Confirmation, DiskFacts, FenceDecision, ResourceState, Stamp, decide_fencing,
};
use tierce_ticket::data::{
    ANY_LOSS, CopyContext, CopyManager, CopyStep, DataOp, LogAmount, MaxLoss, PromotionBlocker,
    ReplicationState, ServiceIntent, TicketOwnership, Unit,
};
use tierce_ticket::ids::{CopyName, SessionId};

use crate::member_name;

const PRIMARY: &str = "Connected Primary/Secondary UpToDate/UpToDate";
const PRIMARY_CUT_OFF: &str = "WFConnection Primary/Unknown UpToDate/DUnknown";
const STANDBY: &str = "Connected Secondary/Primary UpToDate/UpToDate";
const BOTH_SECONDARY: &str = "Connected Secondary/Secondary UpToDate/UpToDate";
const STANDBY_CUT_OFF: &str = "WFConnection Secondary/Unknown UpToDate/DUnknown";
const REATTACHED: &str = "WFConnection Secondary/Unknown Consistent/DUnknown";
const RESTARTED_ALONE: &str = "WFConnection Secondary/Unknown UpToDate/Outdated";
/// 2030-01-01T00:00:00Z
const NOW: u64 = 1_893_456_000;
const SITES: [&str; 2] = ["a", "b"];

/// `text` has the connection, the roles and the disks, as in `/proc/drbd`.
fn state(text: &str) -> ResourceState {
    let line = text.replacen(' ', "\tro:", 1).replace(' ', " ds:");
    ResourceState::parse(&format!("0: cs:{line} C r-----"), &[0]).ok().flatten().expect("a state")
}

fn copy(site: usize) -> CopyName {
    (&member_name(SITES[site])).into()
}

struct DiskPair {
    ledger: ReplicationState,
    managers: [CopyManager; 2],
    disks: [DiskFacts; 2],
}

impl DiskPair {
    /// Site 0 is the primary, and site 1 its synchronous standby.
    fn new() -> Self {
        let disks = [1, 0].map(|peer| DiskFacts {
            state: state(BOTH_SECONDARY),
            stamp: Some(Stamp::initial(7)),
            written_offset: 1,
            confirmation: Confirmation::Missing,
            peer: copy(peer),
            follows_peer: false,
            awaits_peer: false,
            unsafe_setting: None,
        });
        let max_loss = MaxLoss::Log(Unit::Time.amount(0));
        let ledger = ReplicationState { max_loss, ..ReplicationState::default() };
        let mut pair = Self { ledger, managers: Default::default(), disks };
        pair.report(0, BOTH_SECONDARY);
        pair.report(1, BOTH_SECONDARY);
        assert!(pair.try_promotion(0), "the first promotion is refused");
        let stamp = Stamp::initial(7).promoted(2).refreshed(&state(PRIMARY), NOW);
        pair.disks.iter_mut().for_each(|disk| disk.stamp = Some(stamp));
        pair.report(1, STANDBY);
        pair.report(0, PRIMARY);
        assert_eq!(pair.takeover_loss(1).as_deref(), Ok("nothing"));
        pair
    }

    fn observe(&mut self, site: usize, text: &str) {
        let disk = &mut self.disks[site];
        disk.state = state(text);
        disk.confirmation = disk.confirmation.update(&disk.state, disk.stamp.as_ref());
    }

    fn ask<T>(&mut self, site: usize, ask: fn(&mut CopyManager, &CopyContext<'_>) -> T) -> T {
        let context = CopyContext {
            local_copy: &copy(site),
            session: SessionId(1),
            intent: ServiceIntent::Serve,
            other_copies: &[copy(1 - site)],
            live_copies: &[copy(1 - site)],
            replication_state: &self.ledger,
            observation: &self.disks[site].to_observation("r0"),
            ceiling_headroom: 0,
            min_takeover_offset: 0,
        };
        ask(&mut self.managers[site], &context)
    }

    fn commit(&mut self, site: usize, op: &DataOp) -> bool {
        let sites = SITES.map(member_name);
        let holder = Some(&sites[site]);
        let ownership = TicketOwnership { holder, is_planned_move: false, allowed_sites: &sites };
        self.ledger.apply_op(op, ownership).is_ok()
    }

    /// Observes a new state, and carries out the manager's reports and changes of the awaited set.
    fn report(&mut self, site: usize, text: &str) {
        self.observe(site, text);
        while let Some(step) = self.ask(site, CopyManager::next_step) {
            self.managers[site].on_step_started(&step);
            match &step {
                CopyStep::Commit(op) => assert!(self.commit(site, op), "{op:?}"),
                CopyStep::SetSynchronous(set) => self.disks[site].awaits_peer = !set.is_empty(),
                _ => break,
            }
            self.managers[site].on_step_succeeded(&step);
        }
    }

    /// Returns true if the ledger allows the promotion at the first or the second attempt.
    fn try_promotion(&mut self, site: usize) -> bool {
        (0..2).any(|_| {
            let steps = self.ask(site, CopyManager::promotion_steps).unwrap_or_default();
            matches!(steps.first(), Some(CopyStep::Commit(op))
                if self.commit(site, op) && matches!(op, DataOp::Promote { .. }))
        })
    }

    fn takeover_loss(&self, site: usize) -> Result<String, PromotionBlocker> {
        let ownership =
            TicketOwnership { holder: None, is_planned_move: false, allowed_sites: &[] };
        let loss = self.ledger.permitted_takeover_loss(&copy(site), ownership)?;
        Ok(loss.map_or("unknown".to_owned(), |loss| loss.to_string()))
    }

    fn accept_loss(&mut self, site: usize, count: u64) {
        assert!(self.commit(site, &DataOp::AcceptLoss { site: member_name(SITES[site]), count }));
    }
}

pub(super) fn thaw_needs_consent_and_lease() {
    use Authority::{LeaseEnded, LeaseHeld, NotPromoted};
    use FenceDecision::{AllowPromotion, Refuse, StepAndResume, Wait};
    for (text, authority, awaits_peer, expected) in [
        (PRIMARY_CUT_OFF, LeaseHeld, true, Wait),
        (PRIMARY_CUT_OFF, LeaseHeld, false, StepAndResume),
        (PRIMARY_CUT_OFF, LeaseEnded, false, Wait),
        (PRIMARY_CUT_OFF, NotPromoted, false, Refuse),
        (PRIMARY, LeaseHeld, false, Refuse),
        (STANDBY_CUT_OFF, LeaseHeld, false, AllowPromotion),
        (STANDBY_CUT_OFF, LeaseEnded, false, Refuse),
        (STANDBY_CUT_OFF, NotPromoted, false, Refuse),
    ] {
        let decision = decide_fencing(&state(text), authority, awaits_peer);
        assert!(decision == expected, "{decision:?} with {authority:?}, awaited: {awaits_peer}");
    }
    let mut pair = DiskPair::new();
    assert!(pair.disks[0].awaits_peer);
    pair.report(0, PRIMARY_CUT_OFF);
    assert!(!pair.disks[0].awaits_peer && pair.takeover_loss(1).is_err());
}

pub(super) fn each_period_alone_has_its_own_offset() {
    let complete = Stamp::initial(7).promoted(2).refreshed(&state(PRIMARY), NOW);
    for text in [
        "Connected Primary/Secondary UpToDate/Diskless",
        "Connected Primary/Secondary Diskless/UpToDate",
        "StandAlone Primary/Unknown UpToDate/Outdated",
    ] {
        let alone = complete.refreshed(&state(text), NOW + 5);
        assert!(alone.position.offset > complete.position.offset, "the peer's offset is reused");
        assert_eq!((alone.complete_at, alone.refreshed(&state(text), NOW + 9)), (NOW, alone));
        let again = alone.refreshed(&state(PRIMARY), NOW + 9).refreshed(&state(text), NOW + 14);
        assert!(again.position.offset > alone.position.offset);
    }
    // The primary's own disk is restored from before a period alone.
    let mut pair = DiskPair::new();
    pair.disks[0].stamp = Some(complete.alone());
    pair.report(0, PRIMARY_CUT_OFF);
    pair.disks[0].stamp = Some(complete);
    pair.report(0, RESTARTED_ALONE);
    assert!(!pair.try_promotion(0), "a restored disk is promoted");
}

pub(super) fn disk_that_has_not_met_its_peer_waits() {
    let diskless = "Connected Secondary/Primary Diskless/UpToDate";
    let beside_diskless = "Connected Secondary/Secondary UpToDate/Diskless";
    let outdated = "WFConnection Secondary/Unknown Outdated/DUnknown";
    let inconsistent = "WFConnection Secondary/Unknown Inconsistent/DUnknown";
    // The ledger hears of none of these states before the promotion.
    for (site, has_dropped_peer, states, by_itself, for_operator) in [
        (1, false, &[STANDBY_CUT_OFF][..], true, true),
        (1, false, &[diskless, REATTACHED], false, true),
        (1, false, &[REATTACHED, beside_diskless], false, true),
        (1, false, &[REATTACHED, STANDBY, STANDBY, STANDBY_CUT_OFF], false, true),
        (1, false, &[REATTACHED, BOTH_SECONDARY, STANDBY_CUT_OFF], true, true),
        (1, false, &[outdated], false, true),
        (1, false, &[inconsistent], false, false),
        (0, true, &[diskless, RESTARTED_ALONE], true, true),
        (0, false, &[diskless, RESTARTED_ALONE], false, true),
        (0, true, &[REATTACHED], false, true),
    ] {
        let mut pair = DiskPair::new();
        if has_dropped_peer {
            pair.report(0, PRIMARY_CUT_OFF);
        }
        for text in states {
            pair.observe(site, text);
        }
        assert!(pair.try_promotion(site) == by_itself, "wrong takeover after {states:?}");
        if !by_itself {
            pair.accept_loss(site, ANY_LOSS);
            assert_eq!(pair.try_promotion(site), for_operator, "{states:?}");
        }
    }
    let mut pair = DiskPair::new();
    for text in [REATTACHED, STANDBY] {
        pair.report(1, text);
    }
    assert_eq!(pair.takeover_loss(1), Err(PromotionBlocker::StaleDisk));
    pair.disks[1].stamp = pair.disks[1].stamp.map(|old| old.refreshed(&state(PRIMARY), NOW + 5));
    pair.report(1, STANDBY);
    assert_eq!(pair.takeover_loss(1).as_deref(), Ok("nothing"));
    pair.disks[1].unsafe_setting = Some("protocol A".to_owned());
    assert!(!pair.try_promotion(1), "a disk with unsafe settings is promoted");
}

pub(super) fn loss_is_nothing_or_all_since_a_time() {
    let mut pair = DiskPair::new();
    pair.report(0, PRIMARY_CUT_OFF);
    pair.report(1, STANDBY_CUT_OFF);
    // Equal offsets prove nothing, even after the primary's demotion.
    pair.report(0, STANDBY_CUT_OFF);
    let blocker = pair.takeover_loss(1).expect_err("the standby lacks writes");
    assert!(blocker.to_string().contains("lose all since 2030-01-01T00:00:00Z,"), "{blocker}");
    let amount = Unit::Time.amount(blocker.loss_to_accept().expect("an amount"));
    assert_eq!(format!("{amount:#}"), "since:2030-01-01T00:00:00Z");
    for (accepted, suffices) in [("00:00:01", false), ("00:00:00", true)] {
        let amount: LogAmount = format!("since:2030-01-01T{accepted}Z").parse().expect("a time");
        pair.accept_loss(1, amount.count);
        assert_eq!(pair.takeover_loss(1).is_ok(), suffices, "{accepted}");
    }
    pair.report(1, BOTH_SECONDARY);
    assert_eq!(pair.takeover_loss(1).as_deref(), Ok("nothing"));
}
