//! The failover controller's decisions, on a registry without a ledger.

use super::*;
use crate::configuration::{Configuration, MemberInfo, Role};
use crate::entry::{LossPolicy, RegrantCondition, TicketPolicy};
use crate::ids::{ClusterId, Generation, Incarnation, StoreId, Term};
use crate::timing::Profile;

fn voter_time(ms: u64) -> VoterTime {
    VoterTime::from_nanos(ms * 1_000_000)
}

fn two_site_configuration() -> Configuration {
    let info = |name: &str| MemberInfo {
        name: name.parse().unwrap(),
        role: Role::Site,
        store: StoreId::default(),
        addresses: Vec::new(),
    };
    let names = ["paris", "rome"];
    Configuration {
        cluster: ClusterId::default(),
        generation: Generation(0),
        voters: (1..).map(MemberId).zip(names.map(info)).collect(),
        learners: BTreeMap::new(),
        next_member_id: MemberId(3),
        timing: Profile::MetroFast.timing(),
        digest: [0; 16],
    }
}

struct FailoverFixture {
    registry: Registry,
    promises: Promises,
    failover: FailoverController,
}

impl FailoverFixture {
    fn new() -> Self {
        let t = Profile::MetroFast.timing().promise;
        let mut failover = FailoverController::default();
        failover.set_leadership(voter_time(0), Some(RaftTerm(1)));
        let promises = Promises::new(MemberId(1), voter_time(0), t, BTreeMap::new());
        Self {
            registry: Registry::new(two_site_configuration().with_simulated_keys()),
            promises,
            failover,
        }
    }

    fn apply_batch(&mut self, ops: Vec<Op>) -> LogIndex {
        let index = self.registry.last_applied().next();
        let payload = EntryPayload::Batch(ops);
        self.registry.apply_trusted_entry(&Entry {
            index,
            raft_term: RaftTerm(1),
            wall_ms: 0,
            payload,
        });
        self.registry.assert_invariants();
        index
    }

    fn tick_and_collect_ops(&mut self, now: VoterTime) -> Vec<Op> {
        let voters = self.registry.configuration().voter_ids();
        let context = FailoverContext {
            local_id: MemberId(1),
            now,
            wall_ms: 0,
            voters: &voters,
            timing: &Profile::MetroFast.timing(),
            registry: &self.registry,
            promises: &self.promises,
            targets_with_durable_vote: &BTreeSet::new(),
        };
        self.failover.tick(&context);
        let actions = std::iter::from_fn(|| self.failover.poll_action());
        let ops = actions.filter_map(|action| match action {
            FailoverAction::AppendBatch(ops) => Some(ops),
            FailoverAction::RequestFenceVote { .. } | FailoverAction::CastLocalVote { .. } => None,
        });
        ops.flatten().collect()
    }

    /// Does not report readiness, so the site is not yet eligible for a grant.
    fn open_session(&mut self, now: VoterTime, site: &str, boot: u8) -> SessionId {
        let (site, incarnation) = (site.parse().unwrap(), Incarnation([boot; 16]));
        let op = Op::OpenSession { site, incarnation, supersedes: None };
        let session = SessionId(self.apply_batch(vec![op]).0);
        self.promises.on_session_opened(now, session, Duration::from_hours(9));
        session
    }

    /// Grants each ticket to paris and releases it, so that all of them need a new holder.
    fn create_released_tickets(
        &mut self,
        count: u32,
        paris: SessionId,
        min_move_interval: Duration,
    ) {
        let policy = TicketPolicy {
            mode: FailoverMode::Auto,
            regrant: RegrantCondition::Lapse,
            on_loss: LossPolicy::Stop,
            preferred_sites: ["paris", "rome"].map(|s| s.parse().unwrap()).to_vec(),
            min_move_interval,
            required_attributes: BTreeMap::new(),
            stop_budget: Duration::from_millis(100),
            is_lent: false,
        };
        let name = |n| format!("t{n}").parse().unwrap();
        let set = |n| Op::SetTicket { name: name(n), policy: policy.clone() };
        self.apply_batch((1..=count).map(set).collect());
        let grant = |n| Op::Grant { ticket: TicketId(n), to: paris, automatic: false };
        let term = Term::new(Generation(0), self.apply_batch((1..=count).map(grant).collect()));
        let release = |n| Op::Release { ticket: TicketId(n), session: paris, term };
        self.apply_batch((1..=count).map(release).collect());
    }
}

#[test]
fn ungrantable_tickets_are_reevaluated_only_after_change() {
    let mut fixture = FailoverFixture::new();
    let paris = fixture.open_session(voter_time(0), "paris", 1);
    let rome = fixture.open_session(voter_time(0), "rome", 2);
    fixture.create_released_tickets(3, paris, Duration::ZERO);
    assert_eq!(fixture.tick_and_collect_ops(voter_time(1)), [], "rome has not reported");
    let inputs = fixture.failover.last_inputs_without_grants.clone();
    assert!(inputs.is_some(), "the evaluated inputs are cached");
    assert_eq!(fixture.tick_and_collect_ops(voter_time(2)), []);
    assert_eq!(fixture.failover.last_inputs_without_grants, inputs, "and nothing has changed");

    let report = Readiness { session: rome, not_ready_reason: None, tickets: Vec::new() };
    fixture.failover.record_readiness("rome".parse().unwrap(), report);
    let grant = |n| Op::Grant { ticket: TicketId(n), to: rome, automatic: true };
    assert_eq!(
        fixture.tick_and_collect_ops(voter_time(3)),
        [grant(1), grant(2), grant(3)],
        "rome is ready now"
    );
    assert_eq!(
        fixture.tick_and_collect_ops(voter_time(4)).len(),
        3,
        "a decision that was not taken is proposed again"
    );
}

#[test]
fn site_declaration_triggers_reevaluation() {
    let mut fixture = FailoverFixture::new();
    let paris = fixture.open_session(voter_time(0), "paris", 1);
    let rome = fixture.open_session(voter_time(0), "rome", 2);
    let report = Readiness { session: rome, not_ready_reason: None, tickets: Vec::new() };
    fixture.failover.record_readiness("rome".parse().unwrap(), report);
    let declare =
        |state| vec![Op::DeclareSite { site: "rome".parse().unwrap(), state, note: String::new() }];
    fixture.apply_batch(declare(SiteState::Outage));
    fixture.create_released_tickets(1, paris, Duration::ZERO);
    assert_eq!(fixture.tick_and_collect_ops(voter_time(1)), []);
    fixture.apply_batch(declare(SiteState::Normal));
    assert_eq!(fixture.tick_and_collect_ops(voter_time(2)).len(), 1);
}

#[test]
fn ticket_in_move_cooldown_stays_unless_site_is_ineligible() {
    let mut fixture = FailoverFixture::new();
    let [paris, rome] =
        [("paris", 1), ("rome", 2)].map(|(s, n)| fixture.open_session(voter_time(0), s, n));
    let report = |session, reason: Option<&str>| Readiness {
        session,
        not_ready_reason: reason.map(str::to_owned),
        tickets: Vec::new(),
    };
    fixture.failover.record_readiness("paris".parse().unwrap(), report(paris, None));
    fixture.failover.record_readiness("rome".parse().unwrap(), report(rome, None));
    fixture.create_released_tickets(1, paris, Duration::from_hours(1));
    let ticket = TicketId(1);
    let moved = fixture.apply_batch(vec![Op::Grant { ticket, to: rome, automatic: true }]);
    let term = Term::new(Generation(0), moved);
    fixture.apply_batch(vec![Op::Release { ticket, session: rome, term }]);
    let to = |to| [Op::Grant { ticket, to, automatic: true }];
    assert_eq!(
        fixture.tick_and_collect_ops(voter_time(1)),
        to(rome),
        "paris is preferred, but rome can serve"
    );
    fixture.failover.record_readiness("rome".parse().unwrap(), report(rome, Some("no disk")));
    assert_eq!(fixture.tick_and_collect_ops(voter_time(2)), to(paris));
}

#[test]
fn move_cooldowns_expire_in_order() {
    let mut fixture = FailoverFixture::new();
    let paris = fixture.open_session(voter_time(0), "paris", 1);
    let rome = fixture.open_session(voter_time(0), "rome", 2);
    fixture.create_released_tickets(2, paris, Duration::from_mins(1));
    for n in 1..=2 {
        fixture.apply_batch(vec![Op::Grant { ticket: TicketId(n), to: rome, automatic: true }]);
        // Each cooldown begins when this leader first sees it.
        assert_eq!(fixture.tick_and_collect_ops(voter_time(1_000 * u64::from(n))), []);
    }
    assert_eq!(fixture.failover.move_cooldowns.next_expiry(), Some(voter_time(61_000)));
    assert_eq!(fixture.tick_and_collect_ops(voter_time(60_999)), []);
    assert_eq!(
        fixture.tick_and_collect_ops(voter_time(61_000)),
        [Op::Resume { ticket: TicketId(1) }]
    );
    fixture.apply_batch(vec![Op::Resume { ticket: TicketId(1) }]);
    assert_eq!(fixture.tick_and_collect_ops(voter_time(61_999)), []);
    assert_eq!(
        fixture.tick_and_collect_ops(voter_time(62_000)),
        [Op::Resume { ticket: TicketId(2) }]
    );
    fixture.apply_batch(vec![Op::Resume { ticket: TicketId(2) }]);
    assert_eq!(fixture.tick_and_collect_ops(voter_time(62_001)), []);
    assert_eq!(fixture.failover.move_cooldowns.next_expiry(), None);
}
