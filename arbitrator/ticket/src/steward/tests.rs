//! The steward's decisions, on a docket without a ledger.

use super::*;
use crate::configuration::{Configuration, MemberInfo, Role};
use crate::entry::{LossPolicy, Policy, Regrant};
use crate::ids::{ClusterId, Generation, Incarnation, StoreId, Term};
use crate::timing::Profile;

fn at(ms: u64) -> VoterTime {
    VoterTime::from_nanos(ms * 1_000_000)
}

fn configuration() -> Configuration {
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
        next_member: MemberId(3),
        timing: Profile::MetroFast.timing(),
        digest: [0; 16],
    }
}

/// One docket, one voter, and a leader's steward.
struct Desk {
    docket: Docket,
    promises: Promises,
    steward: Steward,
}

impl Desk {
    fn new() -> Self {
        let t = Profile::MetroFast.timing().promise;
        let mut steward = Steward::default();
        steward.lead(at(0), Some(Ballot(1)));
        let promises = Promises::new(MemberId(1), at(0), t, BTreeMap::new());
        Self { docket: Docket::new(configuration()), promises, steward }
    }

    fn apply(&mut self, ops: Vec<Op>) -> LogIndex {
        let index = self.docket.applied().next();
        let payload = Payload::Batch(ops);
        self.docket.apply(&Entry { index, ballot: Ballot(1), wall_ms: 0, payload });
        self.docket.invariants();
        index
    }

    fn decided(&mut self, now: VoterTime) -> Vec<Op> {
        let voters = self.docket.configuration().voter_ids();
        let scene = Scene {
            me: MemberId(1),
            now,
            wall_ms: 0,
            voters: &voters,
            timing: &Profile::MetroFast.timing(),
            docket: &self.docket,
            promises: &self.promises,
            own_durable: &BTreeSet::new(),
        };
        self.steward.tick(&scene);
        let wishes = std::iter::from_fn(|| self.steward.poll());
        let ops = wishes.filter_map(|w| match w {
            Wish::Decide(ops) => Some(ops),
            Wish::Ask { .. } | Wish::VoteHere { .. } => None,
        });
        ops.flatten().collect()
    }

    /// A site's session; nothing is known of its readiness yet.
    fn open(&mut self, now: VoterTime, site: &str, boot: u8) -> SessionId {
        let (site, incarnation) = (site.parse().unwrap(), Incarnation([boot; 16]));
        let op = Op::OpenSession { site, incarnation, supersedes: None };
        let session = SessionId(self.apply(vec![op]).0);
        self.promises.session_opened(now, session, Duration::from_hours(9));
        session
    }

    /// Tickets that paris gave up: each wants a holder.
    fn wanted(&mut self, count: u32, paris: SessionId, one_move_per: Duration) {
        let policy = Policy {
            mode: Mode::Auto,
            regrant: Regrant::Lapse,
            loss: LossPolicy::Stop,
            prefer: ["paris", "rome"].map(|s| s.parse().unwrap()).to_vec(),
            one_move_per,
            require: BTreeMap::new(),
            max_lag: None,
            stop_budget: Duration::from_millis(100),
        };
        let name = |n| format!("t{n}").parse().unwrap();
        let set = |n| Op::SetTicket { name: name(n), policy: policy.clone() };
        self.apply((1..=count).map(set).collect());
        let grant = |n| Op::Grant { ticket: TicketId(n), to: paris, automatic: false };
        let term = Term::new(Generation(0), self.apply((1..=count).map(grant).collect()));
        let release = |n| Op::Release { ticket: TicketId(n), session: paris, term };
        self.apply((1..=count).map(release).collect());
    }
}

#[test]
fn tickets_that_nobody_may_have_are_looked_at_again_only_when_something_changed() {
    let mut desk = Desk::new();
    let paris = desk.open(at(0), "paris", 1);
    let rome = desk.open(at(0), "rome", 2);
    desk.wanted(3, paris, Duration::ZERO);
    assert_eq!(desk.decided(at(1)), [], "rome has not reported");
    let looked = desk.steward.in_vain.clone();
    assert!(looked.is_some(), "what was looked at is remembered");
    assert_eq!(desk.decided(at(2)), []);
    assert_eq!(desk.steward.in_vain, looked, "and nothing has changed");

    let report = Readiness { session: rome, not_ready: None, tickets: Vec::new() };
    desk.steward.readiness("rome".parse().unwrap(), report);
    let grant = |n| Op::Grant { ticket: TicketId(n), to: rome, automatic: true };
    assert_eq!(desk.decided(at(3)), [grant(1), grant(2), grant(3)], "a report is news");
    assert_eq!(desk.decided(at(4)).len(), 3, "a decision that was not taken is wished again");
}

#[test]
fn a_declaration_in_the_docket_is_news_too() {
    let mut desk = Desk::new();
    let paris = desk.open(at(0), "paris", 1);
    let rome = desk.open(at(0), "rome", 2);
    let report = Readiness { session: rome, not_ready: None, tickets: Vec::new() };
    desk.steward.readiness("rome".parse().unwrap(), report);
    let declare =
        |state| vec![Op::DeclareSite { site: "rome".parse().unwrap(), state, note: String::new() }];
    desk.apply(declare(SiteState::Outage));
    desk.wanted(1, paris, Duration::ZERO);
    assert_eq!(desk.decided(at(1)), []);
    desk.apply(declare(SiteState::Normal));
    assert_eq!(desk.decided(at(2)).len(), 1);
}

#[test]
fn soon_after_a_move_a_ticket_leaves_its_site_only_if_that_cannot_serve() {
    let mut desk = Desk::new();
    let [paris, rome] = [("paris", 1), ("rome", 2)].map(|(s, n)| desk.open(at(0), s, n));
    let report = |session, why: Option<&str>| Readiness {
        session,
        not_ready: why.map(str::to_owned),
        tickets: Vec::new(),
    };
    desk.steward.readiness("paris".parse().unwrap(), report(paris, None));
    desk.steward.readiness("rome".parse().unwrap(), report(rome, None));
    desk.wanted(1, paris, Duration::from_hours(1));
    let ticket = TicketId(1);
    let moved = desk.apply(vec![Op::Grant { ticket, to: rome, automatic: true }]);
    let term = Term::new(Generation(0), moved);
    desk.apply(vec![Op::Release { ticket, session: rome, term }]);
    let to = |to| [Op::Grant { ticket, to, automatic: true }];
    assert_eq!(desk.decided(at(1)), to(rome), "paris is wanted more, but rome can serve");
    desk.steward.readiness("rome".parse().unwrap(), report(rome, Some("no disk")));
    assert_eq!(desk.decided(at(2)), to(paris));
}

#[test]
fn windows_end_in_their_order_however_many_there_are() {
    let mut desk = Desk::new();
    let paris = desk.open(at(0), "paris", 1);
    let rome = desk.open(at(0), "rome", 2);
    desk.wanted(2, paris, Duration::from_mins(1));
    for n in 1..=2 {
        desk.apply(vec![Op::Grant { ticket: TicketId(n), to: rome, automatic: true }]);
        // Each window begins when this leader first sees it.
        assert_eq!(desk.decided(at(1_000 * u64::from(n))), []);
    }
    assert_eq!(desk.steward.windows.next(), Some(at(61_000)));
    assert_eq!(desk.decided(at(60_999)), []);
    assert_eq!(desk.decided(at(61_000)), [Op::Resume { ticket: TicketId(1) }]);
    desk.apply(vec![Op::Resume { ticket: TicketId(1) }]);
    assert_eq!(desk.decided(at(61_999)), []);
    assert_eq!(desk.decided(at(62_000)), [Op::Resume { ticket: TicketId(2) }]);
    desk.apply(vec![Op::Resume { ticket: TicketId(2) }]);
    assert_eq!(desk.decided(at(62_001)), []);
    assert_eq!(desk.steward.windows.next(), None);
}
