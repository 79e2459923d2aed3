//! Tests the link against a real guard, whose event loop the tests step manually.

use std::path::Path;

use tierce_guard::options::MemoryLockPolicy;
use tierce_guard::{Daemon, GuardClient, LastResortSpec, Options, TicketListEntry, boottime_now};

use super::*;

const WEB_TICKET: Ticket = Ticket(1);
const DB_TICKET: Ticket = Ticket(2);
const SECOND: Duration = Duration::from_secs(1);

fn open_guard(dir: &Path) -> Daemon {
    let record = LastResortSpec::Record(dir.join("resets"));
    let mut options = Options::new(dir.join("socket"), record);
    (options.memory_lock_policy, options.requests_realtime) = (MemoryLockPolicy::Disabled, false);
    Daemon::open(&options).unwrap()
}

fn new_link(dir: &Path) -> GuardLink {
    let settings = GuardLinkSettings {
        socket_path: dir.join("socket"),
        last_resort: crate::GuardMode::On(tierce_guard::LastResortSpec::Record(dir.join("record"))),
        spawn_command: None,
    };
    let timing = GuardTiming {
        last_resort_margin: SECOND,
        stop_margin: SECOND,
        stop_budget: SECOND,
        response_timeout: SECOND * 600,
    };
    GuardLink::new(settings, timing)
}

fn spec_with_deadline(deadline: Option<BootTime>) -> TicketGuardSpec {
    TicketGuardSpec {
        term: Term(7),
        stop_command: vec!["/bin/true".to_owned()],
        stop_budget: SECOND,
        own_deadline: deadline,
        ticket_dir: None,
    }
}

fn run_until_idle(link: &mut GuardLink, guard: &mut Daemon) {
    for _ in 0..10 {
        link.tick(boottime_now());
        guard.run_once(Some(Duration::ZERO)).unwrap();
        link.receive_replies(boottime_now());
    }
    assert!(link.is_idle());
}

fn armed_deadlines(dir: &Path, guard: &mut Daemon) -> Vec<(Ticket, BootTime)> {
    let mut observer = GuardClient::connect(&dir.join("socket")).unwrap();
    observer.request_ticket_list(Ticket(0)).unwrap();
    loop {
        guard.run_once(Some(Duration::ZERO)).unwrap();
        if let Some(Reply::TicketList { entries, .. }) = observer.try_recv().unwrap() {
            let armed = entries.into_iter().filter(|entry| entry.phase_code == 1);
            return armed
                .map(|TicketListEntry { ticket, lease, .. }| (ticket, lease.deadline))
                .collect();
        }
    }
}

#[tokio::test]
async fn restarted_guard_receives_site_and_ticket_leases_again() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, now) = (dir.path(), boottime_now());
    let [site, individual, renewed] =
        [30, 40, 50].map(|seconds| now.saturating_add(SECOND * seconds));
    let (mut first, mut link) = (open_guard(dir), new_link(dir));
    link.renew_site_lease(site);
    link.arm(WEB_TICKET, spec_with_deadline(None));
    link.arm(DB_TICKET, spec_with_deadline(Some(individual)));
    assert_eq!(link.arm_state(DB_TICKET), Some(ArmState::Pending));
    run_until_idle(&mut link, &mut first);
    assert_eq!(link.arm_state(DB_TICKET), Some(ArmState::Armed));
    assert_eq!(armed_deadlines(dir, &mut first), [(WEB_TICKET, site), (DB_TICKET, individual)]);

    drop(first);
    link.receive_replies(boottime_now());
    assert!(link.unavailable_reason().is_some());
    assert_eq!(link.arm_state(DB_TICKET), Some(ArmState::Pending));
    link.renew_ticket(DB_TICKET, renewed);
    let mut second = open_guard(dir);
    run_until_idle(&mut link, &mut second);
    assert_eq!(armed_deadlines(dir, &mut second), [(WEB_TICKET, site), (DB_TICKET, renewed)]);
    link.disarm(DB_TICKET, Term(7));
    run_until_idle(&mut link, &mut second);
    assert_eq!(armed_deadlines(dir, &mut second), [(WEB_TICKET, site)]);
}

#[tokio::test]
async fn new_client_neither_extends_nor_disarms_inherited_ticket() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, now) = (dir.path(), boottime_now());
    let [old, new] = [30, 40].map(|seconds| now.saturating_add(SECOND * seconds));
    let (mut guard, mut earlier, mut later) = (open_guard(dir), new_link(dir), new_link(dir));
    earlier.arm(WEB_TICKET, spec_with_deadline(Some(old)));
    run_until_idle(&mut earlier, &mut guard);
    drop(earlier);
    later.arm(DB_TICKET, spec_with_deadline(None));
    later.renew_site_lease(new);
    run_until_idle(&mut later, &mut guard);
    later.disarm(WEB_TICKET, Term(7));
    run_until_idle(&mut later, &mut guard);
    assert_eq!(armed_deadlines(dir, &mut guard), [(WEB_TICKET, old), (DB_TICKET, new)]);
}

#[tokio::test]
async fn refused_lease_is_not_retried_after_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, deadline) = (dir.path(), boottime_now().saturating_add(SECOND * 30));
    let (mut guard, mut link) = (open_guard(dir), new_link(dir));
    link.arm(WEB_TICKET, spec_with_deadline(Some(deadline)));
    run_until_idle(&mut link, &mut guard);
    link.arm(WEB_TICKET, TicketGuardSpec { term: Term(6), ..spec_with_deadline(Some(deadline)) });
    for (now, sent) in
        [(deadline.saturating_sub(SECOND * 3), true), (deadline.saturating_sub(SECOND), false)]
    {
        run_until_idle(&mut link, &mut guard);
        assert_eq!(link.arm_state(WEB_TICKET), Some(ArmState::Refused(AckCode::StaleTerm)));
        link.tick(now);
        assert_eq!(!link.is_idle(), sent);
    }
}

#[tokio::test]
async fn new_guard_inherits_armed_tickets_of_dead_client() {
    if !tierce_tests::skip::has_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (dir, deadline) = (dir.path(), boottime_now().saturating_add(SECOND * 30));
    let owner = dir.display().to_string();
    let (mut kernel, mut link) = (KernelLeases::new(&owner), new_link(dir));
    let [stop_at, cut_at] =
        [2, 1].map(|n| Duration::from_nanos(deadline.saturating_sub(SECOND * n).0));
    let lease = tierce_containment::Lease {
        term: 7,
        stop_at,
        egress_cutoff_at: cut_at,
        has_unenrolled_dependents: false,
    };
    for (ticket, name) in [(WEB_TICKET, "web"), (DB_TICKET, "db")] {
        kernel.publish(name, lease);
        link.arm(
            ticket,
            TicketGuardSpec {
                ticket_dir: Some(kernel.ticket_dir(name)),
                ..spec_with_deadline(None)
            },
        );
    }
    link.disarm(DB_TICKET, Term(7));
    drop(link);
    let inherited = armed_deadlines(dir, &mut open_guard(dir));
    tierce_containment::Registry::new(&owner).purge().unwrap();
    assert_eq!(inherited, [(WEB_TICKET, deadline)]);
}
