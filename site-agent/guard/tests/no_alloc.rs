//! After start the guard allocates nothing: not on renewal, not on stop, not on the last resort.
//!
//! An allocation can wait for memory that a sick node does not have, just when the deadline comes.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::process::Command;
use std::time::Duration;
use tierce_containment::{self as containment, Member, Publisher, Registry};
use tierce_guard::{
    ArmEntry, Code, Daemon, GuardClient, LastResortSpec, Lease, Options, Reply, Role, Term, Ticket,
    boot_now,
};
use tierce_tests::skip;
use tierce_tests::wait::wait_for;

struct Counting;

thread_local! {
    static COUNT: Cell<Option<u64>> = const { Cell::new(None) };
}

// SAFETY: every call is handed on unchanged to the system's allocator; counting touches only a
// constant-initialised thread local, which allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let _ = COUNT.try_with(|count| count.set(count.get().map(|n| n + 1)));
        // SAFETY: as above.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(place, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn counted(daemon: &mut Daemon) -> u64 {
    COUNT.set(Some(0));
    let turn = daemon.turn(Some(Duration::from_millis(5)));
    let count = COUNT.replace(None).unwrap_or(0);
    turn.expect("a turn");
    count
}

#[test]
fn nothing_is_allocated_after_start() {
    let dir = tempfile::tempdir().unwrap();
    let record = dir.path().join("record");
    let socket = dir.path().join("socket");
    let mut options = Options::new(socket.clone(), LastResortSpec::Record(record.clone()));
    options.lock_memory = tierce_guard::options::LockMemory::No;
    options.realtime = false;
    options.events = Some(dir.path().join("events"));
    let mut daemon = Daemon::open(&options).unwrap();
    let mut client = GuardClient::connect(&socket).unwrap();
    let margin = Duration::from_millis(100);
    client.hello(Role::Agent, margin).unwrap();
    let scripts = ["exit 0", "exit 1", "exec sleep 100"];
    for (ticket, script) in (0u32..).zip(scripts) {
        client.set_stop(Ticket(ticket), &[b"/bin/sh", b"-c", script.as_bytes()]).unwrap();
    }
    let now = boot_now();
    let lease = Lease {
        stop_at: now.after(Duration::from_millis(300)),
        deadline: now.after(Duration::from_millis(1200)),
    };
    let entry = |ticket| ArmEntry { ticket: Ticket(ticket), term: Term(1), lease };
    client.arm(&[entry(0), entry(1), entry(2)]).unwrap();
    client.arm_all(lease).unwrap();
    client.status().unwrap();
    client.list(Ticket(0)).unwrap();
    let mut allocations = 0;
    let done = lease.deadline.after(margin);
    while boot_now() < done {
        allocations += counted(&mut daemon);
        while client.recv().unwrap().is_some() {}
    }
    let text = std::fs::read_to_string(&record).unwrap();
    assert!(text.contains("ticket=1") && text.contains("ticket=2"), "{text}");
    let events = std::fs::read_to_string(dir.path().join("events")).unwrap();
    assert!(events.contains("stopped ticket=0"), "{events}");
    drop(client);
    allocations += counted(&mut daemon);
    assert_eq!(allocations, 0);
}

#[test]
fn a_hanging_stop_resets_the_machine_only_for_an_uncontained_resource() {
    let is_supported = containment::probe().is_ok();
    if !skip::has_root() || !skip::require(is_supported, "cgroup v2 and BPF", "use Linux 5.14") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [record, socket] = ["record", "socket"].map(|name| dir.path().join(name));
    let mut options = Options::new(socket.clone(), LastResortSpec::Record(record.clone()));
    (options.lock_memory, options.realtime) = (tierce_guard::options::LockMemory::No, false);
    let mut daemon = Daemon::open(&options).unwrap();
    let mut client = GuardClient::connect(&socket).unwrap();
    client.hello(Role::Agent, Duration::ZERO).unwrap();
    let registry = Registry::new(dir.path().to_str().unwrap());
    let mut services = [(0, true), (1, false)].map(|(id, contained): (u32, _)| {
        let resource = id.to_string();
        let mut publisher = Publisher::new(registry.ticket(&resource));
        publisher.publish(containment::Lease::default()).unwrap();
        client.set_stop(Ticket(id), &[b"/bin/sleep", b"100"]).unwrap();
        client.set_directory(Ticket(id), Some(registry.ticket(&resource))).unwrap();
        let cgroup = registry.cgroup(&resource).unwrap();
        let (procs, tickets) = (cgroup.path().join("cgroup.procs"), vec![resource.clone()]);
        let member = Member {
            resource,
            tickets,
            cgroup: Some(cgroup),
            confined: true,
            contained,
            spared: false,
        };
        registry.enroll(&member).unwrap();
        let service = Command::new("sleep").arg("100").spawn().unwrap();
        std::fs::write(procs, service.id().to_string()).unwrap();
        service
    });
    let lease = Lease { stop_at: boot_now(), deadline: boot_now().after(Duration::from_secs(2)) };
    client.arm(&[0, 1].map(|id| ArmEntry { ticket: Ticket(id), term: Term(0), lease })).unwrap();
    let (mut allocations, long) = (0, Duration::from_secs(20));
    let resets = wait_for("the last resort", long, || {
        allocations += counted(&mut daemon);
        std::fs::read_to_string(&record).ok().filter(|text| text.contains("ticket=1"))
    });
    let have_ended = services.each_mut().map(|service| service.try_wait().unwrap().is_some());
    registry.purge().unwrap();
    assert_eq!((have_ended, resets.contains("ticket=0"), allocations), ([true, false], false, 0));

    let lease = Lease { stop_at: boot_now().after(long), deadline: boot_now().after(long) };
    wait_for("a new lease in spite of the hanging command", long, || {
        let seq = client.arm(&[ArmEntry { ticket: Ticket(0), term: Term(1), lease }]).unwrap();
        counted(&mut daemon);
        let mut replies = std::iter::from_fn(|| client.recv().unwrap());
        replies.any(|r| matches!(r, Reply::Ack(ack) if (ack.seq, ack.code) == (seq, Code::Done)))
    });
}
