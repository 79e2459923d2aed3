//! Tests the views against registries that are built by applying real ledger entries.

mod address_claims;
mod replication;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::{Health, ResourceView, RoutePeer, RouteView, TicketState, TicketView};
use tierce_api::control::{PlanStepKind, ResourceState};
use tierce_api::differences::{DifferenceKind, DifferenceSide, DifferenceView};
use tierce_api::finding::Severity::{Critical, Degraded};
use tierce_api::finding::{Cause, Finding};
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::configuration::{Configuration, MemberInfo, Role};
use tierce_ticket::entry::{
    Entry, EntryPayload, FailoverMode, FenceTarget, FenceVote, Op, Proof, RegrantCondition,
    TicketPolicy,
};
use tierce_ticket::failover::SiteIneligibility;
use tierce_ticket::ids::{
    ClusterId, Generation, Incarnation, LogIndex, MemberId, MemberName, RaftTerm, SessionId,
    StoreId, Term, TicketId,
};
use tierce_ticket::member::{Alarm, Participation};
use tierce_ticket::registry::Registry;
use tierce_ticket::report::{Fault, NameList, SiteReport, SiteUpdate, StartReport, TicketUpdate};
use tierce_ticket::time::{ClockReadings, HolderTime};

use super::{AgentSnapshot, LocalAgentState};
use crate::capabilities::sites_lacking_resources;
use crate::runner::{LocalTicketStatus, RunPhase};
use crate::snapshot::{MemberSnapshot, PeerSnapshot, live_site_findings};

const WEB_TICKET: TicketId = TicketId(1);
const MEMBER_NAMES: [&str; 3] = ["paris", "rome", "zurich"];

fn member_name(s: &str) -> MemberName {
    s.parse().unwrap()
}

/// Paris's view of a cluster of three, in which everything works and `web` is free.
struct ViewFixture {
    snapshot: AgentSnapshot,
    paris_session: SessionId,
    rome_session: SessionId,
}

impl ViewFixture {
    fn new() -> Self {
        Self::with_policy(|_| {})
    }

    fn with_policy(change: impl Fn(&mut TicketPolicy)) -> Self {
        let text = crate::VALID_TEST_CONFIG;
        let config = Config::parse(text, Path::new("/x.toml")).unwrap();
        let voters = MEMBER_NAMES.iter().zip(1..).map(|(n, id)| {
            let role = if *n == "zurich" { Role::Arbitrator } else { Role::Site };
            let (store, addresses) = (StoreId([id; 16]), Vec::new());
            (MemberId(id.into()), MemberInfo { name: member_name(n), role, store, addresses })
        });
        let configuration = Configuration {
            cluster: ClusterId([1; 16]),
            generation: Generation(1),
            voters: voters.collect(),
            learners: BTreeMap::new(),
            next_member_id: MemberId(4),
            timing: config.timing(),
            digest: config.shared_settings_digest(),
        };
        let mut policy = config.ticket_policies().remove(0).1;
        change(&mut policy);
        let peers = MEMBER_NAMES.iter().zip(1..).skip(1).map(|(n, id)| {
            let store = StoreId([id; 16]);
            (
                member_name(n),
                PeerSnapshot {
                    store_id: store,
                    config_digest: config.shared_settings_digest(),
                    wall_ms: 0,
                    has_joined_cluster: true,
                },
            )
        });
        let now = ClockReadings {
            holder: HolderTime::from_nanos(5_000_000_000),
            ..ClockReadings::default()
        };
        let member_state = MemberSnapshot {
            now,
            local_name: member_name("paris"),
            config_digest: config.shared_settings_digest(),
            participation: Participation::Active,
            lacks_confirmations_after_move: false,
            awaits_previous_lease: false,
            cluster_and_member_id: Some((ClusterId([1; 16]), MemberId(1))),
            leader: Some(member_name("zurich")),
            is_leader: false,
            applied_index: 0,
            registry: Some(Registry::new(configuration.clone().with_simulated_keys())),
            ledger_configuration: Some(configuration),
            session: Some(SessionId(2)),
            lease_deadline: Some(now.holder + Duration::from_millis(900)),
            distrusts_clock: false,
            voter_leases: Vec::new(),
            connected_peers: peers.collect(),
            pending_fence_targets: BTreeSet::new(),
            promise_remaining: [2, 3].map(|s| (SessionId(s), Duration::from_millis(900))).into(),
            eligibility: BTreeMap::new(),
            live_site_findings: BTreeMap::new(),
            fence_votes_cast: 0,
            stalled_disks: Vec::new(),
        };
        let snapshot = AgentSnapshot {
            member_state,
            local: LocalAgentState::default(),
            config: Arc::new(config),
            ticket_config_indices: std::sync::OnceLock::new(),
        };
        let mut fixture =
            Self { snapshot, paris_session: SessionId(2), rome_session: SessionId(3) };
        for (site, n) in [("paris", 1), ("rome", 2)] {
            let incarnation = Incarnation([n; 16]);
            fixture.apply_ledger_batch(vec![Op::OpenSession {
                site: member_name(site),
                incarnation,
                supersedes: None,
            }]);
        }
        fixture.apply_ledger_batch(vec![Op::SetTicket { name: "web".parse().unwrap(), policy }]);
        let sites = [
            (member_name("paris"), Ok(fixture.paris_session)),
            (member_name("rome"), Ok(fixture.rome_session)),
        ];
        fixture.snapshot.member_state.eligibility.insert(WEB_TICKET, sites.into());
        fixture
    }

    fn apply_ledger_batch(&mut self, ops: Vec<Op>) -> Term {
        let registry = self.snapshot.member_state.registry.as_mut().unwrap();
        let index = registry.last_applied().next();
        let payload = EntryPayload::Batch(ops);
        let events = registry.apply_trusted_entry(&Entry {
            index,
            raft_term: RaftTerm(1),
            wall_ms: 1_700_000_000_000,
            payload,
        });
        let skipped = events.iter().any(|e| format!("{e:?}").starts_with("Skipped"));
        assert!(!skipped, "{events:?}");
        self.snapshot.member_state.live_site_findings = live_site_findings(registry);
        Term::new(Generation(1), index)
    }

    fn record_ticket_update(&mut self, site: &str, update: TicketUpdate) {
        self.apply_ledger_batch(vec![Op::RecordTicket {
            ticket: WEB_TICKET,
            site: member_name(site),
            update: update.into(),
        }]);
    }

    fn record_site_report(&mut self, site: &str, serves: &str, findings: Vec<Finding>) {
        let report = SiteReport {
            findings,
            served_tickets: NameList::Complete(vec![serves.parse().unwrap()]),
            fenceable_sites: NameList::TooLong,
            unmanaged_tickets: NameList::Complete(Vec::new()),
        };
        let update = SiteUpdate::Report(report).into();
        self.apply_ledger_batch(vec![Op::RecordSite { site: member_name(site), update }]);
    }

    fn grant_web_ticket(&mut self, to: SessionId) -> Term {
        self.apply_ledger_batch(vec![Op::Grant { ticket: WEB_TICKET, to, automatic: false }])
    }

    fn expire_session(&mut self, session: SessionId) {
        let target = FenceTarget::Session(session);
        let vote = |voter| FenceVote { voter: MemberId(voter), target, basis: Proof::Lapsed };
        self.apply_ledger_batch(vec![Op::Expire { session, votes: vec![vote(1), vote(3)] }]);
    }

    fn disconnect_peers(&mut self) {
        self.snapshot.member_state.connected_peers.clear();
        self.snapshot.member_state.leader = None;
    }

    fn web_ticket_view(&self) -> TicketView {
        self.snapshot.ticket_view(self.snapshot.member_state.ticket("web").unwrap())
    }
}

#[test]
fn free_ticket_suggests_grant_command() {
    let view = ViewFixture::new().web_ticket_view();
    assert_eq!((view.state, view.site, view.term), (TicketState::Free, None, None));
    assert!(view.remedy.contains("tierce tickets grant web"), "{}", view.remedy);
    assert_eq!(view.since, "2023-11-14T22:13:20Z");
}

#[test]
fn free_ticket_that_the_file_lacks_suggests_its_removal() {
    let mut fixture = ViewFixture::new();
    let policy = fixture.snapshot.config.ticket_policies().remove(0).1;
    fixture.apply_ledger_batch(vec![Op::SetTicket { name: "mail".parse().unwrap(), policy }]);
    for (name, is_obsolete) in [("web", false), ("mail", true)] {
        let ticket = fixture.snapshot.member_state.ticket(name).unwrap();
        let next = fixture.snapshot.free_ticket_finding(ticket).unwrap().remedy.to_string();
        assert_eq!(next.contains("tickets remove"), is_obsolete, "{next}");
    }
}

#[test]
fn held_ticket_shows_holder_term_lease_and_proof() {
    let mut fixture = ViewFixture::new();
    let term = fixture.grant_web_ticket(fixture.paris_session);
    let view = fixture.web_ticket_view();
    assert_eq!((view.state, view.site.as_deref()), (TicketState::Held, Some("paris")));
    assert_eq!((view.term, view.proof), (Some(term.0), Some(Proof::New)));
    assert!(view.until.contains("900 ms"), "{}", view.until);
}

#[test]
fn ticket_is_unknown_without_majority() {
    for is_granted in [false, true] {
        let mut fixture = ViewFixture::new();
        if is_granted {
            fixture.grant_web_ticket(fixture.rome_session);
        }
        fixture.disconnect_peers();
        let view = fixture.web_ticket_view();
        assert_eq!((view.state, view.site, view.term), (TicketState::Unknown, None, None));
        assert!(view.reason.contains("no majority"), "{}", view.reason);
    }
}

#[test]
fn isolated_holder_shows_held_until_lease_expires() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    fixture.disconnect_peers();
    assert_eq!(fixture.web_ticket_view().state, TicketState::Held);
    fixture.snapshot.member_state.now.holder =
        fixture.snapshot.member_state.lease_deadline.unwrap() + Duration::from_millis(1);
    assert_eq!(fixture.web_ticket_view().state, TicketState::Unknown);
}

#[test]
fn move_shows_handover_and_revoke_shows_stopping() {
    for (to, state) in
        [(Some(member_name("rome")), TicketState::Handover), (None, TicketState::Stopping)]
    {
        let mut fixture = ViewFixture::new();
        let term = fixture.grant_web_ticket(fixture.paris_session);
        let note = "by a test".to_owned();
        fixture.apply_ledger_batch(vec![Op::Handover {
            ticket: WEB_TICKET,
            term,
            to: to.clone(),
            note,
        }]);
        let view = fixture.web_ticket_view();
        assert_eq!(view.state, state);
        assert!(view.reason.contains("by a test"), "{}", view.reason);
        assert_eq!(view.remedy.contains("rome"), to.is_some(), "{}", view.remedy);
    }
}

#[test]
fn a_ticket_being_revoked_by_force_is_stopping() {
    let mut fixture = ViewFixture::new();
    let term = fixture.grant_web_ticket(fixture.rome_session);
    fixture.apply_ledger_batch(vec![Op::ForcedRevoke {
        ticket: WEB_TICKET,
        term,
        note: "stuck".to_owned(),
    }]);
    let view = fixture.web_ticket_view();
    assert!(
        view.state == TicketState::Stopping && view.reason.contains("revoked by force from rome"),
        "{view:?}"
    );
}

#[test]
fn a_holder_that_does_not_renew_is_suspect() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.rome_session);
    assert_eq!(fixture.web_ticket_view().state, TicketState::Held);
    fixture.snapshot.member_state.promise_remaining.insert(fixture.rome_session, Duration::ZERO);
    assert_eq!(fixture.web_ticket_view().state, TicketState::Suspect);
}

#[test]
fn lost_ticket_waits_for_proof_only_if_policy_requires_it() {
    for (regrant, state) in [
        (RegrantCondition::Operator, TicketState::WaitingProof),
        (RegrantCondition::Lapse, TicketState::Free),
    ] {
        let mut fixture = ViewFixture::with_policy(|p| p.regrant = regrant);
        fixture.grant_web_ticket(fixture.rome_session);
        fixture.expire_session(fixture.rome_session);
        let view = fixture.web_ticket_view();
        assert_eq!(view.state, state, "{view:?}");
        assert_eq!(
            view.remedy.contains("tierce sites confirm-off rome"),
            state == TicketState::WaitingProof
        );
    }
}

#[test]
fn a_ticket_that_no_site_may_hold_is_blocked_with_all_reasons() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.rome_session);
    fixture.expire_session(fixture.rome_session);
    let not_ready = |reason: &str| Err(SiteIneligibility::NotReady(reason.to_owned()));
    let sites =
        [(member_name("paris"), not_ready("lag")), (member_name("rome"), not_ready("no session"))];
    fixture.snapshot.member_state.eligibility.insert(WEB_TICKET, sites.into());
    let view = fixture.web_ticket_view();
    assert!(
        view.state == TicketState::Blocked && view.reason.contains("paris: lag; rome: no session"),
        "{view:?}"
    );
    assert_eq!(view.grant_blockers["paris"], "lag");
}

#[test]
fn ticket_on_hold_suggests_resume_command() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    fixture.apply_ledger_batch(vec![Op::Hold { ticket: WEB_TICKET, note: "backup".to_owned() }]);
    let view = fixture.web_ticket_view();
    assert!(view.state == TicketState::Hold && view.reason.contains("backup"), "{view:?}");
    assert_eq!(view.site.as_deref(), Some("paris"), "a ticket on hold keeps its holder");
    assert!(view.remedy.contains("resume web"), "{}", view.remedy);
    assert!(view.held_in_place);
}

#[test]
fn view_shows_start_reports_until_cleared() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.rome_session);
    let mut report_start = |site: &str, start| {
        fixture.record_ticket_update(site, TicketUpdate::Start(start));
        fixture.web_ticket_view().starts.get(site).map(|s| (s.term, s.took_ms))
    };
    let running = StartReport { term: Term(7), result: Ok(Duration::from_millis(21)) };
    assert_eq!(report_start("rome", Some(running)), Some((7, Some(21))));
    assert_eq!(
        report_start("paris", Some(StartReport::failed(Term(5), "exit 1"))),
        Some((5, None))
    );
    assert_eq!(report_start("paris", None), None);
}

#[test]
fn probes_of_a_restarted_agent_are_no_outage() {
    for (has_started, state, health) in [
        (true, ResourceState::Unknown, Health::Ok),
        (true, ResourceState::Starting, Health::Critical),
        (false, ResourceState::Unknown, Health::Critical),
    ] {
        let mut fixture = ViewFixture::new();
        let term = fixture.grant_web_ticket(fixture.paris_session);
        let start = has_started.then_some(StartReport { term, result: Ok(Duration::ZERO) });
        fixture.record_ticket_update("paris", TicketUpdate::Start(start));
        let mut run =
            LocalTicketStatus { phase: RunPhase::Starting, term, ..LocalTicketStatus::default() };
        run.resources.push(ResourceView { state, ..ResourceView::default() });
        let fault = crate::health::local_ticket_fault(&run, None).unwrap();
        fixture.snapshot.local.ticket_faults.insert("web".to_owned(), fault);
        fixture.snapshot.local.runner.tickets.insert("web".to_owned(), run);
        assert_eq!(fixture.snapshot.status_view().health, health, "{has_started} {state}");
    }
}

#[test]
fn holder_fault_gives_same_findings_at_every_site() {
    type FaultInjector = fn(&mut LocalTicketStatus);
    fn set_router_states(run: &mut LocalTicketStatus, up: [bool; 2]) {
        let peer = |up: bool| RoutePeer { name: "r1".to_owned(), up, ..RoutePeer::default() };
        run.routes = vec![RouteView { peers: up.map(peer).to_vec(), ..RouteView::default() }];
    }
    let cases: [(FaultInjector, _, _); 8] = [
        (|r| r.phase = RunPhase::Failed, Critical, Cause::StartFailed),
        (|r| r.phase = RunPhase::StopFailed, Critical, Cause::StopFailed),
        (
            |r| r.not_running_finding = Some(Finding::not_running("", Tierce::Cluster)),
            Critical,
            Cause::NotRunning,
        ),
        (|r| r.resources.push(ResourceView::default()), Critical, Cause::NotRunning),
        (|r| set_router_states(r, [false, false]), Critical, Cause::Unreachable),
        (|r| set_router_states(r, [true, false]), Degraded, Cause::PathLost),
        (|r| r.dns.fault = Some(name_fault(r, Cause::PathLost)), Degraded, Cause::PathLost),
        (
            |r| r.dns.fault = Some(name_fault(r, Cause::NameNotWritten)),
            Critical,
            Cause::NameNotWritten,
        ),
    ];
    for (change, severity, cause) in cases {
        let mut fixture = ViewFixture::new();
        let term = fixture.grant_web_ticket(fixture.paris_session);
        let mut run =
            LocalTicketStatus { phase: RunPhase::Running, term, ..LocalTicketStatus::default() };
        assert_eq!(crate::health::local_ticket_fault(&run, None), None);
        change(&mut run);
        let fault = crate::health::local_ticket_fault(&run, None).unwrap();
        fixture.record_ticket_update("paris", TicketUpdate::Fault(Some(fault.clone())));
        let mut rome = fixture.snapshot.clone();
        fixture.snapshot.local.ticket_faults.insert("web".to_owned(), fault);
        let findings = fixture.snapshot.status_view().findings;
        assert_eq!((findings[0].severity, findings[0].cause), (severity, cause));

        let paris = PeerSnapshot {
            store_id: StoreId([1; 16]),
            ..rome.member_state.connected_peers["rome"].clone()
        };
        rome.member_state.connected_peers.insert(member_name("paris"), paris);
        (rome.member_state.local_name, rome.member_state.session) =
            (member_name("rome"), Some(fixture.rome_session));
        assert_eq!(rome.status_view().findings, findings);
    }
}

#[test]
fn verdict_goes_from_ok_to_degraded_to_unknown_as_peers_are_lost() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    let status = fixture.snapshot.status_view();
    assert!(
        status.health == Health::Ok && status.summary.contains("1 of 1 tickets are held"),
        "{}",
        status.summary
    );
    fixture.snapshot.member_state.connected_peers.remove("zurich");
    let status = fixture.snapshot.status_view();
    assert!(
        status.health == Health::Degraded && status.summary.contains("zurich"),
        "{}",
        status.summary
    );
    fixture.disconnect_peers();
    let status = fixture.snapshot.status_view();
    assert!(
        status.health == Health::Unknown && !status.quorate && !status.remedy.is_empty(),
        "{}",
        status.summary
    );
}

#[test]
fn each_fault_lowers_verdict_and_suggests_its_remedy() {
    type FaultInjector = fn(&mut ViewFixture);
    let cases: [(FaultInjector, &str, &str, &str); 6] = [
        (
            |fixture| fixture.snapshot.local.is_disk_full = true,
            "degraded",
            "paris: the disk is full",
            "at paris: free some space: df /var/lib/tierce",
        ),
        (
            |fixture| {
                fixture.snapshot.member_state.connected_peers.get_mut("rome").unwrap().store_id =
                    StoreId([9; 16]);
            },
            "degraded",
            "rome has no vote",
            "tierce sites admit rome",
        ),
        (
            |fixture| {
                let mut config = (*fixture.snapshot.config).clone();
                config.tickets[0].name = "www".to_owned();
                fixture.snapshot.config = config.into();
            },
            "degraded",
            "agent.toml has no ticket web",
            "add it to the file of each site, then: tierce config reload",
        ),
        (
            |fixture| {
                _ = fixture.apply_ledger_batch(vec![Op::Hold {
                    ticket: WEB_TICKET,
                    note: "backup".to_owned(),
                }]);
            },
            "degraded",
            "web has no automatic failover until its hold ends: backup",
            "tierce tickets resume web",
        ),
        (
            |fixture| {
                let sites = [
                    ("paris", Ok(fixture.paris_session)),
                    ("rome", Err(SiteIneligibility::NotReady("its disk is full".to_owned()))),
                ];
                fixture
                    .snapshot
                    .member_state
                    .eligibility
                    .insert(WEB_TICKET, sites.map(|(s, e)| (member_name(s), e)).into());
            },
            "degraded",
            "no other site can take web over (rome: its disk is full)",
            "wait if rome is restarting, or repair it; at rome: tierce tickets show web",
        ),
        (
            |fixture| {
                fixture.expire_session(fixture.paris_session);
                let term = fixture.grant_web_ticket(fixture.rome_session);
                fixture.record_ticket_update(
                    "rome",
                    TicketUpdate::Start(Some(StartReport::failed(term, "x"))),
                );
            },
            "critical",
            "web does not start at rome: x",
            "repair it, or: tierce tickets move web --to paris",
        ),
    ];
    for (change, verdict, summary, next) in cases {
        let mut fixture = ViewFixture::with_policy(|p| p.mode = FailoverMode::Auto);
        fixture.grant_web_ticket(fixture.paris_session);
        assert_eq!(fixture.snapshot.status_view().health, Health::Ok);
        change(&mut fixture);
        let s = fixture.snapshot.status_view();
        assert_eq!((s.health.word(), &*s.remedy), (verdict, next), "{}", s.summary);
        assert!(s.summary.contains(summary), "{}", s.summary);
    }
}

#[test]
fn site_without_resources_is_no_takeover_candidate() {
    let mut fixture = ViewFixture::with_policy(|p| p.mode = FailoverMode::Auto);
    fixture.grant_web_ticket(fixture.paris_session);
    let rome = member_name("rome");
    for (at_rome, fit) in [("web", true), ("other", false)] {
        for (site, list) in [("paris", "web"), ("rome", at_rome)] {
            fixture.record_site_report(site, list, Vec::new());
        }
        let registry = fixture.snapshot.member_state.registry.as_ref().unwrap();
        let web = registry.ticket(WEB_TICKET).unwrap();
        assert_eq!(!sites_lacking_resources(registry, web).contains(&rome), fit, "{at_rome}");
        assert_eq!(fixture.snapshot.best_takeover_site(web).is_some(), fit, "{at_rome}");
    }
}

#[test]
fn free_ticket_is_critical_and_suggests_grant() {
    let mut fixture = ViewFixture::with_policy(|p| p.mode = FailoverMode::Manual);
    let status = fixture.snapshot.status_view();
    assert_eq!(
        status.summary,
        "critical: no site has run web since 2023-11-14T22:13:20Z: it was never granted"
    );
    assert_eq!(status.remedy, "tierce tickets grant web --to paris");
    fixture.grant_web_ticket(fixture.rome_session);
    fixture.expire_session(fixture.rome_session);
    let status = fixture.snapshot.status_view();
    assert!(
        status.health == Health::Critical && status.summary.contains("web"),
        "{}",
        status.summary
    );
    assert_eq!(status.remedy, "tierce tickets grant web --to rome");

    let term = fixture.grant_web_ticket(fixture.paris_session);
    let note = "not needed".to_owned();
    fixture.apply_ledger_batch(vec![Op::Handover { ticket: WEB_TICKET, term, to: None, note }]);
    fixture.apply_ledger_batch(vec![Op::Release {
        ticket: WEB_TICKET,
        session: fixture.paris_session,
        term,
    }]);
    let status = fixture.snapshot.status_view();
    assert_eq!(
        status.summary,
        "critical: no site has run web since 2023-11-14T22:13:20Z: paris released it"
    );
}

#[test]
fn site_with_empty_store_suggests_admit_command() {
    let mut fixture = ViewFixture::new();
    fixture.snapshot.member_state.participation = Participation::NoCluster;
    assert_eq!(fixture.snapshot.status_view().remedy, "at another site: tierce sites admit paris");
}

#[test]
fn plan_shows_steps_outage_undo_and_refusals() {
    let mut fixture = ViewFixture::with_policy(|p| p.mode = FailoverMode::Manual);
    fixture.grant_web_ticket(fixture.paris_session);
    let ticket = fixture.snapshot.member_state.ticket("web").unwrap().clone();
    fixture
        .snapshot
        .member_state
        .eligibility
        .insert(WEB_TICKET, [(member_name("rome"), Ok(SessionId(3)))].into());
    let p = fixture.snapshot.plan_view(&ticket, Some(&member_name("rome")));
    assert_eq!(p.refusal, None);
    let kinds: Vec<_> = p.steps.iter().map(|step| step.kind).collect();
    assert_eq!(
        kinds,
        [
            PlanStepKind::Decision,
            PlanStepKind::BudgetedStop,
            PlanStepKind::Decision,
            PlanStepKind::UnknownStart
        ]
    );
    assert!(p.outage_ms >= 300, "the stop budget stands in: {p:?}");
    assert_eq!(p.undo, "tierce tickets move web --to paris");
    for disabled_at in ["rome", "paris"] {
        let differences = vec![DifferenceView {
            kind: DifferenceKind::Service,
            key: "ticket.web.resource.app.target-role".to_owned(),
            ticket: Some("web".to_owned()),
            sides: ["paris", "rome"].map(|site| DifferenceSide {
                site: Some(site.to_owned()),
                value: (site == disabled_at).then(|| "Stopped".to_owned()),
            }),
        }];
        fixture.snapshot.local.site_comparison =
            Arc::new(crate::shared::SiteComparison { sites: Vec::new(), differences });
        let refusal = fixture.snapshot.plan_view(&ticket, Some(&member_name("rome"))).refusal;
        assert_eq!(refusal.is_some(), disabled_at == "rome");
    }
    let unfit = Finding::new(Degraded, Cause::StandbyUnfit, "no node", remedy!("add one"));
    fixture.record_site_report(
        "rome",
        "web",
        vec![Finding { ticket: Some("web".to_owned()), ..unfit }],
    );
    let empty = fixture.snapshot.plan_view(&ticket, Some(&member_name("rome")));
    assert_eq!(
        empty.refusal.unwrap().to_string(),
        "rome could not run it: no node; next: at rome: add one"
    );
    let fault = Fault::standby_unfit("no disk".to_owned());
    fixture.record_ticket_update("rome", TicketUpdate::Fault(Some(fault)));
    let unfit = fixture.snapshot.plan_view(
        fixture.snapshot.member_state.ticket("web").unwrap(),
        Some(&member_name("rome")),
    );
    assert_eq!(unfit.refusal.unwrap().text, "rome could not run it: no disk");
    let same = fixture.snapshot.plan_view(&ticket, Some(&member_name("paris")));
    assert!(same.refusal.is_some_and(|r| r.text.contains("holds it already")));
    assert!(ticket.last_term.index() > LogIndex(0));
}

#[test]
fn member_out_of_service_names_its_way_back() {
    for (alarm, command) in [
        (Alarm::Removed, "tierce invite paris"),
        (Alarm::CertificatesRevoked, "tierce invite paris"),
        (Alarm::SnapshotDropsKeys, "systemctl restart tierce-agent"),
        (Alarm::WrongSigningKey, "tierce sites admit paris"),
        (Alarm::LedgerViolation(String::new()), "tierce sites admit paris"),
    ] {
        let mut fixture = ViewFixture::new();
        fixture.snapshot.member_state.participation = Participation::OutOfService(alarm);
        let remedy = fixture.snapshot.status_view().remedy;
        assert!(remedy.ends_with(command), "{remedy}");
    }
}

fn name_fault(status: &LocalTicketStatus, cause: Cause) -> Fault {
    Fault::new(status.term, cause, "refused".to_owned())
}
