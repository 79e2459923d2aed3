//! Paris has the primary, and rome has a standby within `max-loss`.

use tierce_ticket::data::{CopyRole, Position, ReplicationState, StoreHealth, TimelineFork};
use tierce_ticket::ids::CopyName;

use super::{ViewFixture, member_name};

#[test]
fn move_waits_for_a_disconnected_standby_and_plan_shows_its_failure() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    let (paris, rome) = (member_name("paris"), member_name("rome"));
    let snapshot = &fixture.snapshot;
    let mut ticket = snapshot.member_state.ticket("web").unwrap().clone();
    for (streaming, error, primary_stuck, expected) in [
        (true, Some("other"), false, (false, false)),
        (false, None, false, (true, false)),
        (false, Some("refused"), false, (true, true)),
        (false, Some("refused"), true, (false, false)),
    ] {
        let mut data = ReplicationState { primary_stuck, ..ReplicationState::default() };
        let from = Position { timeline: 1, offset: 0 };
        data.forks.push(TimelineFork { copy: CopyName::from(&paris), from, timeline: 2 });
        data.ceiling.enforced = true;
        let report = &mut data.copies.entry(CopyName::from(&rome)).or_default().report;
        report.role = CopyRole::Standby;
        report.position = Some(Position { timeline: 2, offset: 0 });
        report.streaming = streaming;
        report.driver_error = error.map(str::to_owned);
        ticket.data = Some(data.into());
        let waits = snapshot.replication_blocker(&ticket, &rome, |_| true).is_some();
        let refusal = snapshot.plan_view(&ticket, Some(&rome)).refusal;
        assert_eq!((waits, refusal.is_some()), expected, "{:?}", ticket.data);
    }
}

#[test]
fn standby_needs_no_repair_while_its_primary_loads() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    let [paris, rome] = ["paris", "rome"].map(|site| CopyName::from(&member_name(site)));
    let mut ticket = fixture.snapshot.member_state.ticket("web").unwrap().clone();
    for (role, advice) in
        [(CopyRole::Starting, "wait for the primary"), (CopyRole::Primary, "repair it")]
    {
        let mut data = ReplicationState::default();
        let from = Position { timeline: 1, offset: 0 };
        data.forks.push(TimelineFork { copy: paris.clone(), from, timeline: 2 });
        data.copies.entry(paris.clone()).or_default().report.role = role;
        let report = &mut data.copies.entry(rome.clone()).or_default().report;
        report.role = CopyRole::Standby;
        report.position = Some(Position { timeline: 2, offset: 0 });
        report.driver_error = Some("follow failed".to_owned());
        ticket.data = Some(data.into());
        let findings = fixture.snapshot.copy_findings(&ticket);
        let finding = findings.iter().find(|f| f.text.contains("follow failed")).unwrap();
        assert!(finding.remedy.to_string().starts_with(advice), "{finding:?}");
    }
}

#[test]
fn stuck_copy_is_blamed_on_its_disk_only_without_another_cause() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    let mut ticket = fixture.snapshot.member_state.ticket("web").unwrap().clone();
    for error in [None, Some("it has lost global/pg_control")] {
        let mut data = ReplicationState::default();
        let rome = CopyName::from(&member_name("rome"));
        let report = &mut data.copies.entry(rome).or_default().report;
        (report.health, report.driver_error) = (StoreHealth::Stuck, error.map(str::to_owned));
        ticket.data = Some(data.into());
        let findings = fixture.snapshot.copy_findings(&ticket);
        let finding = findings.iter().find(|f| f.text.contains("is stuck")).unwrap();
        assert_eq!(finding.remedy.contains("disk"), error.is_none(), "{finding:?}");
    }
}

#[test]
fn standby_that_has_stopped_without_an_error_points_to_its_log() {
    let mut fixture = ViewFixture::new();
    fixture.grant_web_ticket(fixture.paris_session);
    let mut ticket = fixture.snapshot.member_state.ticket("web").unwrap().clone();
    let mut data = ReplicationState::default();
    let rome = CopyName::from(&member_name("rome"));
    data.copies.entry(rome).or_default().report.role = CopyRole::Stopped;
    ticket.data = Some(data.into());
    let findings = fixture.snapshot.copy_findings(&ticket);
    let finding = findings.iter().find(|f| f.text.ends_with("at rome is stopped")).unwrap();
    assert!(finding.remedy.contains("its server's log at rome"), "{finding:?}");
}
