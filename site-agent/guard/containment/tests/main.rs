//! Cgroups, the egress rule and sock_diag on the real kernel. All traffic stays on loopback.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tierce_containment::{
    Cgroup, Error, Lease, Member, Publisher, Registry, Repair, Replica, probe,
};
use tierce_sys::clock::boottime;
use tierce_tests::skip;

const LONG: Duration = Duration::from_mins(1);
/// It covers the first retries of a connection whose packets were dropped.
const SILENCE: Duration = Duration::from_millis(1_500);

/// The resource `db` under the ticket `web`.
struct Service {
    registry: Registry,
    publisher: Publisher,
    member: Member,
    cgroup: Cgroup,
}

fn lease(term: u64, left: Duration) -> Lease {
    let end = boottime() + left;
    Lease { term, stop_at: end, cut_at: end, has_non_members: false }
}

impl Service {
    fn enroll() -> Option<Self> {
        let is_supported = || skip::require(probe().is_ok(), "cgroup v2 and BPF", "use Linux 5.14");
        (skip::has_root() && is_supported()).then_some(())?;
        let registry = Registry::new(&format!("{} {:?}", std::process::id(), boottime()));
        let mut publisher = Publisher::new(registry.ticket("web"));
        publisher.publish(lease(1, LONG)).unwrap();
        let cgroup = registry.cgroup("db").unwrap();
        let member = Member {
            resource: "db".to_owned(),
            tickets: vec!["web".to_owned()],
            cgroup: Some(cgroup.clone()),
            confined: true,
            contained: true,
            spared: false,
        };
        let enrollment = registry.enroll(&member).unwrap();
        assert!(enrollment.unconfined.is_none() && enrollment.repairs.is_empty(), "{enrollment:?}");
        Some(Self { registry, publisher, member, cgroup })
    }

    /// The child cgroup, as systemd would make it for a unit.
    fn unit(&self) -> Cgroup {
        Cgroup::at(self.cgroup.path().join("unit"))
    }

    fn spawn(&self, script: &str) -> Child {
        fs::create_dir_all(self.unit().path()).unwrap();
        let entrance = self.unit().entrance().unwrap();
        let mut command = Command::new("bash");
        // SAFETY: `enter` makes one system call.
        unsafe { command.pre_exec(move || entrance.enter()) };
        command.args(["-c", script]).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
    }

    fn can_send(&self) -> bool {
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        let script = format!("echo >/dev/udp/127.0.0.1/{}", peer.local_addr().unwrap().port());
        self.spawn(&script).wait().unwrap().success()
    }

    /// Returns a process that copies its input to the returned stream.
    fn connect(&self) -> (Child, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let child = self.spawn(&format!("exec cat >/dev/tcp/127.0.0.1/{port}"));
        let (peer, _) = listener.accept().unwrap();
        peer.set_read_timeout(Some(SILENCE)).unwrap();
        (child, peer)
    }

    /// Ends the lease, and leaves an orphan with a queued write in a removed cgroup.
    fn leave_queued_write(&mut self) -> TcpStream {
        let (mut child, peer) = self.connect();
        self.publisher.publish(lease(1, Duration::ZERO)).unwrap();
        child.stdin.take().unwrap().write_all(b"late").unwrap();
        assert!(child.wait().unwrap().success());
        assert!(self.cgroup.wait_empty(LONG).unwrap());
        self.unit().remove().unwrap();
        peer
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.registry.purge();
    }
}

fn is_silent(mut peer: &TcpStream) -> bool {
    peer.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn other_end_exists(peer: &TcpStream) -> bool {
    let [from, to] = [peer.peer_addr(), peer.local_addr()].map(|address| address.unwrap().port());
    let ends = format!(":{from:04X} 0100007F:{to:04X}");
    fs::read_to_string("/proc/thread-self/net/tcp").unwrap().contains(&ends)
}

#[test]
fn the_rule_outlives_its_publisher_and_obeys_the_next_one() {
    let Some(mut service) = Service::enroll() else { return };
    assert!(service.can_send());
    service.publisher.publish(lease(1, Duration::from_millis(100))).unwrap();
    service.publisher = Publisher::new(service.registry.ticket("web"));
    std::thread::sleep(Duration::from_millis(100));
    assert!(!service.can_send());
    service.publisher.publish(Lease::endless(1)).unwrap();
    assert!(service.can_send());
}

#[test]
fn a_time_namespace_does_not_shift_the_deadline() {
    if !skip::may_run(&["unshare"]) {
        return;
    }
    for offset in ["--boottime=-10", "--boottime=1000"] {
        let mut command = Command::new("unshare");
        command.args(["--time", "--fork", offset]).arg(std::env::current_exe().unwrap());
        assert!(command.arg("the_rule_outlives").status().unwrap().success());
    }
}

#[test]
fn a_resource_ends_with_the_earliest_of_its_tickets() {
    let Some(mut service) = Service::enroll() else { return };
    service.member.tickets.push("mail".to_owned());
    let enrollment = service.registry.enroll(&service.member).unwrap();
    assert!(matches!(enrollment.unconfined, Some(Error::NoLease(_))));
    assert!(!service.registry.is_contained("db"));
    let mut mail = Publisher::new(service.registry.ticket("mail"));
    mail.publish(lease(1, Duration::ZERO)).unwrap();
    service.registry.enroll(&service.member).unwrap();
    assert!(!service.can_send());
    service.member.tickets.pop();
    service.registry.enroll(&service.member).unwrap();
    assert!(service.can_send());
    service.registry.withdraw("db").unwrap();
    assert!(!service.cgroup.path().exists());
}

#[test]
fn a_queued_write_arrives_only_under_its_own_term() {
    for term in [1, 2] {
        let Some(mut service) = Service::enroll() else { return };
        let peer = service.leave_queued_write();
        service.publisher.publish(lease(term, LONG)).unwrap();
        assert_eq!(is_silent(&peer), term == 2);
    }
}

#[test]
fn a_new_term_without_a_lapse_keeps_the_connections() {
    let Some(mut service) = Service::enroll() else { return };
    let (mut child, peer) = service.connect();
    service.publisher.publish(lease(2, LONG)).unwrap();
    child.wait().unwrap();
    assert!(!is_silent(&peer));
}

#[test]
fn closing_destroys_the_orphans_of_this_cgroup_alone() {
    let Some((mut service, neighbour)) = Service::enroll().zip(Service::enroll()) else { return };
    let (peer, (mut child, other)) = (service.leave_queued_write(), neighbour.connect());
    assert!(other_end_exists(&peer));
    service.cgroup.close_connections(Duration::ZERO).unwrap();
    assert!(!other_end_exists(&peer) && other_end_exists(&other));
    child.wait().unwrap();
}

#[test]
fn closing_waits_for_queued_data() {
    let Some(mut service) = Service::enroll() else { return };
    let peer = service.leave_queued_write();
    service.publisher.publish(lease(1, LONG)).unwrap();
    service.cgroup.close_connections(LONG).unwrap();
    assert_eq!(std::io::read_to_string(peer).unwrap(), "late");
}

#[test]
fn closing_mutes_the_orphans_of_other_network_namespaces() {
    let Some(mut service) = Service::enroll() else { return };
    let elsewhere = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        service.leave_queued_write()
    };
    let peer = std::thread::scope(|scope| scope.spawn(elsewhere).join().unwrap());
    service.cgroup.close_connections(Duration::ZERO).unwrap();
    service.publisher.publish(lease(1, LONG)).unwrap();
    assert!(is_silent(&peer));
    let (mut child, peer) = service.connect();
    child.wait().unwrap();
    assert!(!is_silent(&peer));
}

#[test]
fn only_empty_cgroups_of_contained_members_prove_a_stop() {
    let Some(mut service) = Service::enroll() else { return };
    let (registry, ticket) = (service.registry, service.registry.ticket("web"));
    service.spawn("setsid -f sleep 600").wait().unwrap();
    assert!(!ticket.proves_stop(1) && !service.cgroup.processes().unwrap().is_empty());
    assert_eq!(ticket.kill_contained(), 1);
    assert!(service.cgroup.wait_empty(LONG).unwrap() && ticket.proves_stop(1));

    let mount = Member { resource: "mount".to_owned(), cgroup: None, ..service.member.clone() };
    registry.enroll(&mount).unwrap();
    assert!(!ticket.proves_stop(1));
    registry.withdraw("mount").unwrap();
    assert!(ticket.proves_stop(1) && !ticket.proves_stop(2));
    service.publisher.publish(Lease { has_non_members: true, ..lease(1, LONG) }).unwrap();
    assert!(!ticket.proves_stop(1));
}

#[test]
fn the_last_resort_spares_the_stop_commands_that_must_finish() {
    let Some(service) = Service::enroll() else { return };
    service.spawn("setsid -f sleep 600").wait().unwrap();
    for (spared, killed) in [(true, 0), (false, 1)] {
        let member = Member { contained: false, spared, ..service.member.clone() };
        service.registry.enroll(&member).unwrap();
        assert_eq!(service.registry.ticket("web").kill_all(), killed);
    }
}

#[test]
fn a_repair_restores_what_was_removed() {
    let Some(mut service) = Service::enroll() else { return };
    let (registry, ticket) = (service.registry, service.registry.ticket("web"));
    service.cgroup.remove().unwrap();
    fs::remove_dir_all(ticket.to_string()).unwrap();
    service.publisher.publish(lease(1, Duration::ZERO)).unwrap();
    assert!(!ticket.proves_stop(1));
    let repairs = registry.repair().remove(0).1.unwrap().repairs;
    assert_eq!(repairs, [Repair::Cgroup, Repair::Rule, Repair::Membership]);
    assert!(!service.can_send() && registry.repair().is_empty());
}

#[test]
fn an_empty_slice_is_restored_without_a_report() {
    let Some(mut service) = Service::enroll() else { return };
    service.registry.withdraw("db").unwrap();
    service.cgroup = Cgroup::at(service.cgroup.path().with_extension("slice"));
    service.member.cgroup = Some(service.cgroup.clone());
    service.registry.enroll(&service.member).unwrap();
    service.publisher.publish(lease(1, Duration::ZERO)).unwrap();
    service.cgroup.remove().unwrap();
    let (reports, can_send) = (service.registry.repair(), service.can_send());
    service.cgroup.wait_empty(LONG).and_then(|_| service.cgroup.remove()).unwrap();
    assert!(reports.is_empty() && !can_send, "{reports:?}");
}

impl Service {
    /// Turns the resource into a replica that is about to be promoted.
    fn arm_as_replica(&self) -> Replica {
        self.registry.withdraw("db").unwrap();
        let replica = Replica::new(self.registry, "db");
        replica.arm(&self.member.tickets, Some(replica.create_cgroup().unwrap())).unwrap();
        replica
    }
}

#[test]
fn a_demotion_keeps_connections_only_within_the_lease() {
    let Some(mut service) = Service::enroll() else { return };
    let (replica, ticket) = (service.arm_as_replica(), service.registry.ticket("web"));
    assert!(!ticket.proves_stop(1), "a server may run outside the empty cgroup");
    let (mut child, mut peer) = service.connect();
    replica.disarm().unwrap();
    service.publisher.publish(lease(1, Duration::ZERO)).unwrap();
    assert_eq!(ticket.kill_all(), 0);
    child.stdin.as_ref().unwrap().write_all(b"log").unwrap();
    peer.read_exact(&mut [0; 3]).unwrap();

    service.arm_as_replica();
    child.stdin.as_ref().unwrap().write_all(b"late").unwrap();
    assert!(is_silent(&peer));
    replica.disarm().unwrap();
    assert!(!other_end_exists(&peer) && service.can_send());
    service.arm_as_replica();
    assert_eq!((ticket.kill_contained(), ticket.kill_all()), (0, 1));
    child.wait().unwrap();
}

#[test]
fn a_muted_replica_reaches_only_its_control_cgroup() {
    let Some(mut service) = Service::enroll() else { return };
    let replica = service.arm_as_replica();
    service.publisher.publish(lease(1, Duration::ZERO)).unwrap();
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap();
    let path = cgroups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap();
    let original = Cgroup::at(tierce_containment::hierarchy().unwrap().join(path));
    for (cgroup, is_exempt) in [(replica.open_control_cgroup().unwrap(), true), (original, false)] {
        cgroup.entrance().unwrap().enter().unwrap();
        for host in ["127.0.0.1", "::1"] {
            let listener = TcpListener::bind((host, 0)).unwrap();
            let (port, seconds) = (listener.local_addr().unwrap().port(), u8::from(is_exempt) * 20);
            let script = format!("timeout {seconds}.5 bash -c ': >/dev/tcp/{host}/{port}'");
            assert_eq!(service.spawn(&script).wait().unwrap().success(), is_exempt, "{host}");
        }
    }
    replica.remove_cgroups();
}

/// Makes this thread's `SOCK_DESTROY` requests fail. No other write of a replica has their size.
fn forbid_socket_destruction() {
    use seccompiler::{
        BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
        SeccompRule,
    };
    let has_size = SeccompCondition::new(2, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, 72).unwrap();
    let rules = [(libc::SYS_write, vec![SeccompRule::new(vec![has_size]).unwrap()])].into();
    let refusal = SeccompAction::Errno(libc::EOPNOTSUPP.cast_unsigned());
    let arch = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, refusal, arch).unwrap();
    seccompiler::apply_filter(&BpfProgram::try_from(filter).unwrap()).unwrap();
}

#[test]
fn a_late_demotion_needs_no_kernel_that_destroys_sockets() {
    let Some(mut service) = Service::enroll() else { return };
    let replica = service.arm_as_replica();
    let peer = service.leave_queued_write();
    let disarm = || {
        forbid_socket_destruction();
        replica.disarm()
    };
    std::thread::scope(|scope| scope.spawn(disarm).join().unwrap()).unwrap();
    assert!(service.can_send() && is_silent(&peer));
    service.publisher.publish(lease(2, LONG)).unwrap();
    service.arm_as_replica();
    let (mut child, new_peer) = service.connect();
    child.wait().unwrap();
    assert!(!is_silent(&new_peer) && other_end_exists(&peer));
    assert!(is_silent(&peer) && is_silent(&peer), "the pauses between retries have grown");
}

#[test]
fn a_store_in_a_shared_cgroup_is_muted_without_its_neighbours() {
    let Some(mut service) = Service::enroll() else { return };
    let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
    let connect = |listener: &TcpListener| {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(SILENCE)).unwrap();
        (listener.accept().unwrap().0, client)
    };
    let answers = |(server, client): &(TcpStream, TcpStream)| {
        (&*server).write_all(b"x").unwrap();
        !is_silent(client)
    };
    let (listener, neighbour) = (listen(), listen());
    let earlier = connect(&listener);
    let mut command = Command::new("sleep");
    command.arg("60").stdin(OwnedFd::from(listener.try_clone().unwrap()));
    let mut server = command.stdout(OwnedFd::from(earlier.0.try_clone().unwrap())).spawn().unwrap();
    let replica = Replica::of_ticket(service.registry, "web");
    replica.arm(&service.member.tickets, None).unwrap();
    let pids = [server.id().cast_signed()];
    let results = [&pids[..], &[], &pids]
        .map(|pids| (replica.arm_sockets(pids).ok(), replica.has_socket_rule()));
    server.kill().and_then(|()| server.wait()).unwrap();
    assert_eq!(results, [(Some(true), true), (Some(false), false), (Some(false), true)]);
    let connections = [earlier, connect(&listener), connect(&neighbour)];
    let within_lease = connections.each_ref().map(answers);
    service.publisher.publish(lease(1, Duration::ZERO)).unwrap();
    let after_lease = connections.each_ref().map(answers);
    replica.disarm().unwrap();
    assert_eq!([within_lease, after_lease], [[true; 3], [false, false, true]]);
    assert_eq!(connections.each_ref().map(|(_, client)| other_end_exists(client)), after_lease);
    assert!(!replica.has_socket_rule() && answers(&connect(&listener)));
}
