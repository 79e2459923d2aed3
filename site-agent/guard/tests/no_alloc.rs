//! After start the guard allocates nothing: not on renewal, not on stop, not on the last resort.
//!
//! On a node under memory pressure, an allocation could block past the deadline.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::process::Command;
use std::time::Duration;
use tierce_containment::{self as containment, EnrolledResource, LeasePublisher, Registry};
use tierce_guard::{
    AckCode, ArmEntry, ClientRole, Daemon, GuardClient, LastResortSpec, Lease, Options, Reply,
    Term, Ticket, boottime_now,
};
use tierce_tests::skip;
use tierce_tests::wait::wait_for;

struct CountingAllocator;

thread_local! {
    static ALLOCATION_COUNT: Cell<Option<u64>> = const { Cell::new(None) };
}

// SAFETY: every call is handed on unchanged to the system's allocator; counting touches only a
// constant-initialised thread local, which allocates nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let _ = ALLOCATION_COUNT.try_with(|count| count.set(count.get().map(|n| n + 1)));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the pointer came from `System.alloc` with the same layout.
        unsafe { System.dealloc(ptr, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn run_once_counting_allocations(daemon: &mut Daemon) -> u64 {
    ALLOCATION_COUNT.set(Some(0));
    let result = daemon.run_once(Some(Duration::from_millis(5)));
    let count = ALLOCATION_COUNT.replace(None).unwrap_or(0);
    result.expect("the event loop runs");
    count
}

#[test]
fn nothing_is_allocated_after_start() {
    let dir = tempfile::tempdir().unwrap();
    let record = dir.path().join("record");
    let socket = dir.path().join("socket");
    let mut options = Options::new(socket.clone(), LastResortSpec::Record(record.clone()));
    options.memory_lock_policy = tierce_guard::options::MemoryLockPolicy::Disabled;
    options.requests_realtime = false;
    options.event_file = Some(dir.path().join("events"));
    let mut daemon = Daemon::open(&options).unwrap();
    let mut client = GuardClient::connect(&socket).unwrap();
    let margin = Duration::from_millis(100);
    client.send_hello(ClientRole::Agent, margin).unwrap();
    let scripts = ["exit 0", "exit 1", "exec sleep 100"];
    for (ticket, script) in (0u32..).zip(scripts) {
        client.set_stop_command(Ticket(ticket), &[b"/bin/sh", b"-c", script.as_bytes()]).unwrap();
    }
    let now = boottime_now();
    let lease = Lease {
        stop_at: now.saturating_add(Duration::from_millis(300)),
        deadline: now.saturating_add(Duration::from_millis(1200)),
    };
    let entry = |ticket| ArmEntry { ticket: Ticket(ticket), term: Term(1), lease };
    client.arm(&[entry(0), entry(1), entry(2)]).unwrap();
    client.renew_all(lease).unwrap();
    client.request_status().unwrap();
    client.request_ticket_list(Ticket(0)).unwrap();
    let mut allocations = 0;
    let end_at = lease.deadline.saturating_add(margin);
    while boottime_now() < end_at {
        allocations += run_once_counting_allocations(&mut daemon);
        while client.try_recv().unwrap().is_some() {}
    }
    let text = std::fs::read_to_string(&record).unwrap();
    assert!(text.contains("ticket=1") && text.contains("ticket=2"), "{text}");
    let events = std::fs::read_to_string(dir.path().join("events")).unwrap();
    assert!(events.contains("stopped ticket=0"), "{events}");
    drop(client);
    allocations += run_once_counting_allocations(&mut daemon);
    assert_eq!(allocations, 0);
}

#[test]
fn hung_stop_resets_machine_only_for_uncontained_resource() {
    let is_supported = containment::check_kernel_support().is_ok();
    if !skip::has_root()
        || !skip::require_or_skip(is_supported, "cgroup v2 and BPF", "use Linux 5.14")
    {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [record, socket] = ["record", "socket"].map(|name| dir.path().join(name));
    let mut options = Options::new(socket.clone(), LastResortSpec::Record(record.clone()));
    (options.memory_lock_policy, options.requests_realtime) =
        (tierce_guard::options::MemoryLockPolicy::Disabled, false);
    let mut daemon = Daemon::open(&options).unwrap();
    let mut client = GuardClient::connect(&socket).unwrap();
    client.send_hello(ClientRole::Agent, Duration::ZERO).unwrap();
    let registry = Registry::new(dir.path().to_str().unwrap());
    let mut services = [(0, true), (1, false)].map(|(id, contained): (u32, _)| {
        let resource = id.to_string();
        let mut publisher = LeasePublisher::new(registry.ticket_dir(&resource));
        publisher.publish(containment::Lease::default()).unwrap();
        client.set_stop_command(Ticket(id), &[b"/bin/sleep", b"100"]).unwrap();
        client.set_ticket_dir(Ticket(id), Some(registry.ticket_dir(&resource))).unwrap();
        let cgroup = registry.resource_cgroup(&resource).unwrap();
        let (procs, tickets) = (cgroup.path().join("cgroup.procs"), vec![resource.clone()]);
        let member = EnrolledResource {
            resource_id: resource,
            tickets,
            cgroup: Some(cgroup),
            needs_egress_rule: true,
            is_contained: contained,
            is_kill_exempt: false,
        };
        registry.enroll(&member).unwrap();
        let service = Command::new("sleep").arg("100").spawn().unwrap();
        std::fs::write(procs, service.id().to_string()).unwrap();
        service
    });
    let lease = Lease {
        stop_at: boottime_now(),
        deadline: boottime_now().saturating_add(Duration::from_secs(2)),
    };
    client.arm(&[0, 1].map(|id| ArmEntry { ticket: Ticket(id), term: Term(0), lease })).unwrap();
    let (mut allocations, timeout) = (0, Duration::from_secs(20));
    let resets = wait_for("the last resort", timeout, || {
        allocations += run_once_counting_allocations(&mut daemon);
        std::fs::read_to_string(&record).ok().filter(|text| text.contains("ticket=1"))
    });
    let have_ended = services.each_mut().map(|service| service.try_wait().unwrap().is_some());
    registry.purge().unwrap();
    assert_eq!((have_ended, resets.contains("ticket=0"), allocations), ([true, false], false, 0));

    let lease = Lease {
        stop_at: boottime_now().saturating_add(timeout),
        deadline: boottime_now().saturating_add(timeout),
    };
    wait_for("a new lease in spite of the hanging command", timeout, || {
        let seq = client.arm(&[ArmEntry { ticket: Ticket(0), term: Term(1), lease }]).unwrap();
        run_once_counting_allocations(&mut daemon);
        let mut replies = std::iter::from_fn(|| client.try_recv().unwrap());
        replies.any(
            |r| matches!(r, Reply::Ack(ack) if (ack.seq, ack.code) == (seq, AckCode::Accepted)),
        )
    });
}
