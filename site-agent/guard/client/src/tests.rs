//! The link against the real guard, which the test turns by hand.

use std::path::Path;

use tierce_guard::options::LockMemory;
use tierce_guard::{Daemon, GuardClient, LastResortSpec, Listed, Options};

use super::*;

const WEB: Ticket = Ticket(1);
const DB: Ticket = Ticket(2);
const SECOND: Duration = Duration::from_secs(1);

fn guard(dir: &Path) -> Daemon {
    let record = LastResortSpec::Record(dir.join("resets"));
    let mut options = Options::new(dir.join("socket"), record);
    (options.lock_memory, options.realtime) = (LockMemory::No, false);
    Daemon::open(&options).unwrap()
}

fn link(dir: &Path) -> GuardLink {
    let settings = Settings {
        socket: dir.join("socket"),
        last_resort: crate::GuardMode::On(tierce_guard::LastResortSpec::Record(dir.join("record"))),
        program: None,
    };
    let times = Times { margin: SECOND, stretched: SECOND, budget: SECOND, answer: SECOND * 600 };
    GuardLink::new(settings, times)
}

fn watch(deadline: Option<BootTime>) -> Watch {
    Watch {
        term: Term(7),
        stop: vec!["/bin/true".to_owned()],
        budget: SECOND,
        deadline,
        directory: None,
    }
}

fn settle(link: &mut GuardLink, guard: &mut Daemon) {
    for _ in 0..10 {
        link.tick(boot_now());
        guard.turn(Some(Duration::ZERO)).unwrap();
        link.read(boot_now());
    }
    assert!(link.is_quiet());
}

/// What the guard has armed, with the deadlines.
fn armed(dir: &Path, guard: &mut Daemon) -> Vec<(Ticket, BootTime)> {
    let mut observer = GuardClient::connect(&dir.join("socket")).unwrap();
    observer.list(Ticket(0)).unwrap();
    loop {
        guard.turn(Some(Duration::ZERO)).unwrap();
        if let Some(Reply::List { entries, .. }) = observer.recv().unwrap() {
            let armed = entries.into_iter().filter(|entry| entry.phase == 1);
            return armed.map(|Listed { ticket, lease, .. }| (ticket, lease.deadline)).collect();
        }
    }
}

#[tokio::test]
async fn a_restarted_guard_learns_both_kinds_of_lease_again() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, now) = (dir.path(), boot_now());
    let [site, own, renewed] = [30, 40, 50].map(|seconds| now.after(SECOND * seconds));
    let (mut first, mut link) = (guard(dir), link(dir));
    link.lease(site);
    link.want(WEB, watch(None));
    link.want(DB, watch(Some(own)));
    assert_eq!(link.arming(DB), Some(Arming::Pending));
    settle(&mut link, &mut first);
    assert_eq!(link.arming(DB), Some(Arming::Armed));
    assert_eq!(armed(dir, &mut first), [(WEB, site), (DB, own)]);

    drop(first);
    link.read(boot_now());
    assert!(link.missing().is_some());
    assert_eq!(link.arming(DB), Some(Arming::Pending));
    link.renew(DB, renewed);
    let mut second = guard(dir);
    settle(&mut link, &mut second);
    assert_eq!(armed(dir, &mut second), [(WEB, site), (DB, renewed)]);
    link.release(DB, Term(7));
    settle(&mut link, &mut second);
    assert_eq!(armed(dir, &mut second), [(WEB, site)]);
}

#[tokio::test]
async fn a_new_client_neither_extends_nor_disarms_what_an_earlier_one_armed() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, now) = (dir.path(), boot_now());
    let [old, new] = [30, 40].map(|seconds| now.after(SECOND * seconds));
    let (mut guard, mut earlier, mut later) = (guard(dir), link(dir), link(dir));
    earlier.want(WEB, watch(Some(old)));
    settle(&mut earlier, &mut guard);
    drop(earlier);
    later.want(DB, watch(None));
    later.lease(new);
    settle(&mut later, &mut guard);
    later.release(WEB, Term(7));
    settle(&mut later, &mut guard);
    assert_eq!(armed(dir, &mut guard), [(WEB, old), (DB, new)]);
}

#[tokio::test]
async fn a_refused_lease_is_not_sent_again_after_it_has_run_out() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, deadline) = (dir.path(), boot_now().after(SECOND * 30));
    let (mut guard, mut link) = (guard(dir), link(dir));
    link.want(WEB, watch(Some(deadline)));
    settle(&mut link, &mut guard);
    link.want(WEB, Watch { term: Term(6), ..watch(Some(deadline)) });
    for (now, sent) in [(deadline.before(SECOND * 3), true), (deadline.before(SECOND), false)] {
        settle(&mut link, &mut guard);
        assert_eq!(link.arming(WEB), Some(Arming::Refused(Code::StaleTerm)));
        link.tick(now);
        assert_eq!(!link.is_quiet(), sent);
    }
}

#[tokio::test]
async fn a_new_guard_inherits_the_unreleased_tickets_of_a_dead_client() {
    if !tierce_tests::skip::has_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (dir, deadline) = (dir.path(), boot_now().after(SECOND * 30));
    let owner = dir.display().to_string();
    let (mut kernel, mut link) = (KernelLeases::new(&owner), link(dir));
    let [stop_at, cut_at] = [2, 1].map(|n| Duration::from_nanos(deadline.before(SECOND * n).0));
    let lease = tierce_containment::Lease { term: 7, stop_at, cut_at, has_non_members: false };
    for (ticket, name) in [(WEB, "web"), (DB, "db")] {
        kernel.publish(name, lease);
        link.want(ticket, Watch { directory: Some(kernel.directory(name)), ..watch(None) });
    }
    link.release(DB, Term(7));
    drop(link);
    let inherited = armed(dir, &mut guard(dir));
    tierce_containment::Registry::new(&owner).purge().unwrap();
    assert_eq!(inherited, [(WEB, deadline)]);
}
