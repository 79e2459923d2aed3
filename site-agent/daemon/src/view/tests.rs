//! Each state's word and its reasons, from registries made by real decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::StepKind;
use tierce_api::control::{Health, ResourceView, RoutePeer, RouteView, TicketState, TicketView};
use tierce_api::finding::Severity::{Critical, Degraded};
use tierce_api::finding::{Cause, Finding};
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::configuration::{Configuration, MemberInfo, Role};
use tierce_ticket::entry::{
    Entry, FenceTarget, FenceVote, Mode, Op, Payload, Policy, Proof, Regrant,
};
use tierce_ticket::failover::NotEligible;
use tierce_ticket::ids::{
    ClusterId, Generation, Incarnation, LogIndex, MemberId, MemberName, RaftTerm, SessionId,
    StoreId, Term, TicketId,
};
use tierce_ticket::member::Standing;
use tierce_ticket::registry::Registry;
use tierce_ticket::report::{Fault, NameList, SiteReport, SiteUpdate, StartReport, TicketUpdate};
use tierce_ticket::time::{HolderTime, Now};

use super::{Local, Scene};
use crate::facts::{Facts, PeerFacts, alive};
use crate::health::takers;
use crate::runner::{RunPhase, TicketRun};

const WEB: TicketId = TicketId(1);
const NAMES: [&str; 3] = ["paris", "rome", "zurich"];

fn name(s: &str) -> MemberName {
    s.parse().unwrap()
}

/// Paris's view of a cluster of three, in which everything works and `web` is free.
struct World {
    scene: Scene,
    paris: SessionId,
    rome: SessionId,
}

impl World {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl Fn(&mut Policy)) -> Self {
        let text = crate::SOUND;
        let config = Config::parse(text, Path::new("/x.toml")).unwrap();
        let voters = NAMES.iter().zip(1..).map(|(n, id)| {
            let role = if *n == "zurich" { Role::Arbitrator } else { Role::Site };
            let (store, addresses) = (StoreId([id; 16]), Vec::new());
            (MemberId(id.into()), MemberInfo { name: name(n), role, store, addresses })
        });
        let configuration = Configuration {
            cluster: ClusterId([1; 16]),
            generation: Generation(1),
            voters: voters.collect(),
            learners: BTreeMap::new(),
            next_member: MemberId(4),
            timing: config.timing(),
            digest: config.digest(),
        };
        let mut policy = config.policies().remove(0).1;
        change(&mut policy);
        let peers = NAMES.iter().zip(1..).skip(1).map(|(n, id)| {
            let store = StoreId([id; 16]);
            (name(n), PeerFacts { store, digest: config.digest(), wall_ms: 0, formed: true })
        });
        let now = Now { holder: HolderTime::from_nanos(5_000_000_000), ..Now::default() };
        let facts = Facts {
            now,
            me: name("paris"),
            digest: config.digest(),
            standing: Standing::TakingPart,
            identity: Some((ClusterId([1; 16]), MemberId(1))),
            leader: Some(name("zurich")),
            leads: false,
            registry: Some(Registry::new(configuration.clone().with_simulated_keys())),
            configuration: Some(configuration),
            session: Some(SessionId(2)),
            deadline: Some(now.holder + Duration::from_millis(900)),
            distrusted: None,
            voters: Vec::new(),
            peers: peers.collect(),
            suspects: BTreeSet::new(),
            promises: [2, 3].map(|s| (SessionId(s), Duration::from_millis(900))).into(),
            eligible: BTreeMap::new(),
            alive: BTreeMap::new(),
            fence_votes: 0,
        };
        let scene = Scene { facts, local: Local::default(), config: Arc::new(config) };
        let mut world = Self { scene, paris: SessionId(2), rome: SessionId(3) };
        for (site, n) in [("paris", 1), ("rome", 2)] {
            let incarnation = Incarnation([n; 16]);
            world.decide(vec![Op::OpenSession { site: name(site), incarnation, supersedes: None }]);
        }
        world.decide(vec![Op::SetTicket { name: "web".parse().unwrap(), policy }]);
        let sites = [(name("paris"), Ok(world.paris)), (name("rome"), Ok(world.rome))];
        world.scene.facts.eligible.insert(WEB, sites.into());
        world
    }

    fn decide(&mut self, ops: Vec<Op>) -> Term {
        let registry = self.scene.facts.registry.as_mut().unwrap();
        let index = registry.applied().next();
        let payload = Payload::Batch(ops);
        let events = registry.apply_trusted(&Entry {
            index,
            raft_term: RaftTerm(1),
            wall_ms: 1_700_000_000_000,
            payload,
        });
        let skipped = events.iter().any(|e| format!("{e:?}").starts_with("Skipped"));
        assert!(!skipped, "{events:?}");
        self.scene.facts.alive = alive(registry);
        Term::new(Generation(1), index)
    }

    fn record(&mut self, site: &str, update: TicketUpdate) {
        self.decide(vec![Op::RecordTicket {
            ticket: WEB,
            site: name(site),
            update: update.into(),
        }]);
    }

    fn report(&mut self, site: &str, serves: &str, findings: Vec<Finding>) {
        let report = SiteReport {
            findings,
            serves: NameList::Complete(vec![serves.parse().unwrap()]),
            fences: NameList::TooLong,
            unmanaged: NameList::Complete(Vec::new()),
        };
        let update = SiteUpdate::Report(report).into();
        self.decide(vec![Op::RecordSite { site: name(site), update }]);
    }

    fn grant(&mut self, to: SessionId) -> Term {
        self.decide(vec![Op::Grant { ticket: WEB, to, automatic: false }])
    }

    fn expire(&mut self, session: SessionId) {
        let target = FenceTarget::Session(session);
        let vote = |voter| FenceVote { voter: MemberId(voter), target, basis: Proof::Lapsed };
        self.decide(vec![Op::Expire { session, votes: vec![vote(1), vote(3)] }]);
    }

    fn cut(&mut self) {
        self.scene.facts.peers.clear();
        self.scene.facts.leader = None;
    }

    fn view(&self) -> TicketView {
        self.scene.ticket_view(self.scene.facts.ticket("web").unwrap())
    }
}

#[test]
fn a_free_ticket_says_how_to_grant_it() {
    let v = World::new().view();
    assert_eq!((v.state, v.site, v.term), (TicketState::Free, None, None));
    assert!(v.next.contains("tierce tickets grant web"), "{}", v.next);
    assert_eq!(v.since, "2023-11-14T22:13:20Z");
}

#[test]
fn a_held_ticket_names_holder_term_lease_and_proof() {
    let mut w = World::new();
    let term = w.grant(w.paris);
    let v = w.view();
    assert_eq!((v.state, v.site.as_deref()), (TicketState::Held, Some("paris")));
    assert_eq!((v.term, v.proof), (Some(term.0), Some(Proof::New)));
    assert!(v.until.contains("900 ms"), "{}", v.until);
}

#[test]
fn without_a_majority_it_says_unknown_never_free() {
    for give in [false, true] {
        let mut w = World::new();
        if give {
            w.grant(w.rome);
        }
        w.cut();
        let v = w.view();
        assert_eq!((v.state, v.site, v.term), (TicketState::Unknown, None, None));
        assert!(v.because.contains("no majority"), "{}", v.because);
    }
}

#[test]
fn what_is_held_here_is_known_until_the_lease_ends_and_no_longer() {
    let mut w = World::new();
    w.grant(w.paris);
    w.cut();
    assert_eq!(w.view().state, TicketState::Held);
    w.scene.facts.now.holder = w.scene.facts.deadline.unwrap() + Duration::from_millis(1);
    assert_eq!(w.view().state, TicketState::Unknown);
}

#[test]
fn a_handover_names_both_sites_and_a_revoke_is_stopping() {
    for (to, state) in [(Some(name("rome")), TicketState::Handover), (None, TicketState::Stopping)]
    {
        let mut w = World::new();
        let term = w.grant(w.paris);
        let note = "by a test".to_owned();
        w.decide(vec![Op::Handover { ticket: WEB, term, to: to.clone(), note }]);
        let v = w.view();
        assert_eq!(v.state, state);
        assert!(v.because.contains("by a test"), "{}", v.because);
        assert_eq!(v.next.contains("rome"), to.is_some(), "{}", v.next);
    }
}

#[test]
fn a_ticket_being_revoked_by_force_is_stopping() {
    let mut w = World::new();
    let term = w.grant(w.rome);
    w.decide(vec![Op::ForcedRevoke { ticket: WEB, term, note: "stuck".to_owned() }]);
    let v = w.view();
    assert!(
        v.state == TicketState::Stopping && v.because.contains("revoked by force from rome"),
        "{v:?}"
    );
}

#[test]
fn a_holder_that_does_not_renew_is_suspect() {
    let mut w = World::new();
    w.grant(w.rome);
    assert_eq!(w.view().state, TicketState::Held);
    w.scene.facts.promises.insert(w.rome, Duration::ZERO);
    assert_eq!(w.view().state, TicketState::Suspect);
}

#[test]
fn a_lost_ticket_waits_for_the_proof_that_its_policy_asks_for() {
    for (regrant, state) in
        [(Regrant::Operator, TicketState::WaitingProof), (Regrant::Lapse, TicketState::Free)]
    {
        let mut w = World::with(|p| p.regrant = regrant);
        w.grant(w.rome);
        w.expire(w.rome);
        let v = w.view();
        assert_eq!(v.state, state, "{v:?}");
        assert_eq!(
            v.next.contains("tierce sites confirm-off rome"),
            state == TicketState::WaitingProof
        );
    }
}

#[test]
fn a_ticket_that_no_site_may_hold_is_blocked_with_all_reasons() {
    let mut w = World::new();
    w.grant(w.rome);
    w.expire(w.rome);
    let no = |why: &str| Err(NotEligible::NotReady(why.to_owned()));
    let sites = [(name("paris"), no("lag")), (name("rome"), no("no session"))];
    w.scene.facts.eligible.insert(WEB, sites.into());
    let v = w.view();
    assert!(
        v.state == TicketState::Blocked && v.because.contains("paris: lag; rome: no session"),
        "{v:?}"
    );
    assert_eq!(v.sites["paris"], "lag");
}

#[test]
fn a_ticket_held_in_place_says_how_it_moves_again() {
    let mut w = World::new();
    w.grant(w.paris);
    w.decide(vec![Op::Hold { ticket: WEB, note: "backup".to_owned() }]);
    let v = w.view();
    assert!(v.state == TicketState::Hold && v.because.contains("backup"), "{v:?}");
    assert_eq!(v.site.as_deref(), Some("paris"), "held in place is held");
    assert!(v.next.contains("resume web"), "{}", v.next);
    assert!(v.held_in_place);
}

#[test]
fn the_start_that_a_site_told_of_is_in_the_view_and_what_is_none_is_not() {
    let mut w = World::new();
    w.grant(w.rome);
    let mut told = |site: &str, start| {
        w.record(site, TicketUpdate::Start(start));
        w.view().starts.get(site).map(|s| (s.term, s.took_ms))
    };
    let running = StartReport { term: Term(7), result: Ok(Duration::from_millis(21)) };
    assert_eq!(told("rome", Some(running)), Some((7, Some(21))));
    assert_eq!(told("paris", Some(StartReport::failed(Term(5), "exit 1"))), Some((5, None)));
    assert_eq!(told("paris", None), None);
}

#[test]
fn a_fault_at_the_holder_reads_the_same_at_every_site() {
    type Change = fn(&mut TicketRun);
    fn routers(run: &mut TicketRun, up: [bool; 2]) {
        let peer = |up: bool| RoutePeer { name: "r1".to_owned(), up, ..RoutePeer::default() };
        run.routes = vec![RouteView { peers: up.map(peer).to_vec(), ..RouteView::default() }];
    }
    let cases: [(Change, _, _); 8] = [
        (|r| r.phase = RunPhase::Failed, Critical, Cause::StartFailed),
        (|r| r.phase = RunPhase::StopFailed, Critical, Cause::StopFailed),
        (|r| r.idle = Some(Finding::not_running("", Tierce::Cluster)), Critical, Cause::NotRunning),
        (|r| r.resources.push(ResourceView::default()), Critical, Cause::NotRunning),
        (|r| routers(r, [false, false]), Critical, Cause::Unreachable),
        (|r| routers(r, [true, false]), Degraded, Cause::PathLost),
        (|r| r.name_error = Some("refused".into()), Degraded, Cause::PathLost),
        (
            |r| (r.name_error, r.name_moves) = (Some("refused".into()), true),
            Critical,
            Cause::NameNotWritten,
        ),
    ];
    for (change, severity, cause) in cases {
        let mut w = World::new();
        let term = w.grant(w.paris);
        let mut run = TicketRun { phase: RunPhase::Running, term, ..TicketRun::default() };
        assert_eq!(crate::health::fault_of(&run, None), None);
        change(&mut run);
        let fault = crate::health::fault_of(&run, None).unwrap();
        w.record("paris", TicketUpdate::Fault(Some(fault.clone())));
        let mut rome = w.scene.clone();
        w.scene.local.faults.insert("web".to_owned(), fault);
        let findings = w.scene.status_view().findings;
        assert_eq!((findings[0].severity, findings[0].cause), (severity, cause));

        let paris = PeerFacts { store: StoreId([1; 16]), ..rome.facts.peers["rome"].clone() };
        rome.facts.peers.insert(name("paris"), paris);
        (rome.facts.me, rome.facts.session) = (name("rome"), Some(w.rome));
        assert_eq!(rome.status_view().findings, findings);
    }
}

#[test]
fn the_status_begins_with_a_verdict_a_reason_and_the_next_command() {
    let mut w = World::new();
    w.grant(w.paris);
    let s = w.scene.status_view();
    assert!(
        s.verdict == Health::Ok && s.summary.contains("1 of 1 tickets are held"),
        "{}",
        s.summary
    );
    w.scene.facts.peers.remove("zurich");
    let s = w.scene.status_view();
    assert!(s.verdict == Health::Degraded && s.summary.contains("zurich"), "{}", s.summary);
    w.cut();
    let s = w.scene.status_view();
    assert!(s.verdict == Health::Unknown && !s.quorate && !s.next.is_empty(), "{}", s.summary);
}

#[test]
fn a_status_is_not_ok_while_something_is_missing_that_only_shows_on_a_bad_day() {
    type Change = fn(&mut World);
    let cases: [(Change, &str, &str, &str); 6] = [
        (
            |w| w.scene.local.disk_full = true,
            "degraded",
            "paris: the disk is full",
            "at paris: free some space: df /var/lib/tierce",
        ),
        (
            |w| w.scene.facts.peers.get_mut("rome").unwrap().store = StoreId([9; 16]),
            "degraded",
            "rome has no vote",
            "tierce sites admit rome",
        ),
        (
            |w| {
                let mut config = (*w.scene.config).clone();
                config.tickets[0].name = "www".to_owned();
                w.scene.config = config.into();
            },
            "degraded",
            "agent.toml has no ticket web",
            "add it to the file of each site, then: tierce config reload",
        ),
        (
            |w| _ = w.decide(vec![Op::Hold { ticket: WEB, note: "backup".to_owned() }]),
            "degraded",
            "web has no automatic failover until its hold ends: backup",
            "tierce tickets resume web",
        ),
        (
            |w| {
                let sites = [
                    ("paris", Ok(w.paris)),
                    ("rome", Err(NotEligible::NotReady("its disk is full".to_owned()))),
                ];
                w.scene.facts.eligible.insert(WEB, sites.map(|(s, e)| (name(s), e)).into());
            },
            "degraded",
            "no other site can take web over (rome: its disk is full)",
            "wait if rome is restarting, or repair it; at rome: tierce tickets show web",
        ),
        (
            |w| {
                w.expire(w.paris);
                let term = w.grant(w.rome);
                w.record("rome", TicketUpdate::Start(Some(StartReport::failed(term, "x"))));
            },
            "critical",
            "web does not start at rome: x",
            "repair it, or: tierce tickets move web --to paris",
        ),
    ];
    for (change, verdict, summary, next) in cases {
        let mut w = World::with(|p| p.mode = Mode::Auto);
        w.grant(w.paris);
        assert_eq!(w.scene.status_view().verdict, Health::Ok);
        change(&mut w);
        let s = w.scene.status_view();
        assert_eq!((s.verdict.word(), &*s.next), (verdict, next), "{}", s.summary);
        assert!(s.summary.contains(summary), "{}", s.summary);
    }
}

#[test]
fn a_site_without_resources_is_neither_recommended_nor_offered_a_failed_start() {
    let mut w = World::with(|p| p.mode = Mode::Auto);
    w.grant(w.paris);
    let rome = name("rome");
    for (at_rome, fit) in [("web", true), ("other", false)] {
        for (site, list) in [("paris", "web"), ("rome", at_rome)] {
            w.report(site, list, Vec::new());
        }
        let registry = w.scene.facts.registry.as_ref().unwrap();
        let web = registry.ticket(WEB).unwrap();
        for from in [None, Some(&rome)] {
            assert_eq!(takers(registry, web, from).contains(&rome), fit, "{at_rome} {from:?}");
        }
        assert_eq!(w.scene.fit_site(web).is_some(), fit, "{at_rome}");
    }
}

#[test]
fn a_ticket_that_was_lost_and_is_free_is_not_ok_and_the_next_command_grants_it() {
    let mut w = World::with(|p| p.mode = Mode::Manual);
    let s = w.scene.status_view();
    assert_eq!(
        s.summary,
        "critical: no site has run web since 2023-11-14T22:13:20Z: it was never granted"
    );
    assert_eq!(s.next, "tierce tickets grant web --to paris");
    w.grant(w.rome);
    w.expire(w.rome);
    let s = w.scene.status_view();
    assert!(s.verdict == Health::Critical && s.summary.contains("web"), "{}", s.summary);
    assert_eq!(s.next, "tierce tickets grant web --to rome");

    let term = w.grant(w.paris);
    let note = "not needed".to_owned();
    w.decide(vec![Op::Handover { ticket: WEB, term, to: None, note }]);
    w.decide(vec![Op::Release { ticket: WEB, session: w.paris, term }]);
    let s = w.scene.status_view();
    assert_eq!(
        s.summary,
        "critical: no site has run web since 2023-11-14T22:13:20Z: paris released it"
    );
}

#[test]
fn a_site_with_an_empty_store_says_how_it_is_admitted() {
    let mut w = World::new();
    w.scene.facts.standing = Standing::Unformed;
    assert_eq!(w.scene.status_view().next, "at another site: tierce sites admit paris");
}

#[test]
fn a_plan_shows_steps_outage_and_the_way_back() {
    let mut w = World::with(|p| p.mode = Mode::Manual);
    w.grant(w.paris);
    let t = w.scene.facts.ticket("web").unwrap().clone();
    w.scene.facts.eligible.insert(WEB, [(name("rome"), Ok(SessionId(3)))].into());
    let p = w.scene.plan_view(&t, Some(&name("rome")));
    assert_eq!(p.refused, None);
    let kinds: Vec<_> = p.steps.iter().map(|step| step.kind).collect();
    assert_eq!(
        kinds,
        [StepKind::Decision, StepKind::BudgetedStop, StepKind::Decision, StepKind::UnknownStart]
    );
    assert!(p.outage_ms >= 300, "the stop budget stands in: {p:?}");
    assert_eq!(p.undo, "tierce tickets move web --to paris");
    let unfit = Finding::new(Degraded, Cause::StandbyUnfit, "no node", remedy!("add one"));
    w.report("rome", "web", vec![Finding { ticket: Some("web".to_owned()), ..unfit }]);
    let empty = w.scene.plan_view(&t, Some(&name("rome")));
    assert_eq!(
        empty.refused.unwrap().to_string(),
        "rome could not run it: no node; next: at rome: add one"
    );
    let fault = Fault::standby("no disk".to_owned());
    w.record("rome", TicketUpdate::Fault(Some(fault)));
    let unfit = w.scene.plan_view(w.scene.facts.ticket("web").unwrap(), Some(&name("rome")));
    assert_eq!(unfit.refused.unwrap().text, "rome could not run it: no disk");
    let same = w.scene.plan_view(&t, Some(&name("paris")));
    assert!(same.refused.is_some_and(|r| r.text.contains("holds it already")));
    assert!(t.last_term.index() > LogIndex(0));
}
