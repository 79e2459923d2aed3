//! Scripts in real cgroups, under a lease that the test publishes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::time::Duration;

use tierce_containment::{Lease, Publisher, Registry, probe};
use tierce_executor::containment::{Containment, Reason};
use tierce_executor::emergency::EmergencyStop;
use tierce_executor::record::ResourceRecord;
use tierce_executor::tag::{self, Tag};
use tierce_executor::{Action, Context, Executor, Outcome, ResourceSpec, Status};
use tierce_sys::clock::boottime;
use tierce_tests::skip;
use tokio::time::sleep;

use crate::common::{Node, TIMEOUT, alive, node_with};

const BUDGET: Duration = Duration::from_secs(2);
const LONG: Duration = Duration::from_mins(1);

/// A machine that holds the ticket `web`.
struct Holder {
    node: Node,
    registry: Registry,
    publisher: Publisher,
}

impl Holder {
    fn new() -> Option<Self> {
        let is_supported = || skip::require(probe().is_ok(), "cgroup v2 and BPF", "use Linux 5.14");
        (skip::has_root() && is_supported()).then_some(())?;
        let node = node_with(|settings| settings.owner = settings.rsctmp.display().to_string());
        let registry = Registry::new(&node.executor.settings().owner);
        let mut holder = Self { node, registry, publisher: Publisher::new(registry.ticket("web")) };
        holder.renew(LONG);
        Some(holder)
    }

    /// The stops are due after `left`.
    fn renew(&mut self, left: Duration) {
        let stop_at = boottime() + left;
        let lease = Lease { term: 1, stop_at, cut_at: stop_at + BUDGET, has_non_members: false };
        self.publisher.publish(lease).unwrap();
    }

    /// A daemon, unless the shell's `cases` match first.
    fn daemon(&self, id: &str, contained: Option<bool>, cases: &str) -> ResourceSpec {
        let script = format!(
            "cd $dir; runs() {{ grep -qs 'State:.[RSD]' /proc/$(cat $1)/status; }}
             case $1 in {cases}
             start) setsid sleep 100 >/dev/null 2>&1 & echo $! >{id};;
             monitor) runs {id} || exit 7;; esac"
        );
        ResourceSpec { contained, ..self.node.agent(id, &script) }
    }

    async fn start(&self, spec: &ResourceSpec) -> i32 {
        let outcome = self.run(spec, Action::Start).await;
        assert!(outcome.is_ok(), "{outcome}");
        self.node.pids(&spec.id)[0]
    }

    async fn run(&self, spec: &ResourceSpec, action: Action) -> Outcome {
        let (tickets, probe) = (vec!["web".to_owned()], action == Action::Monitor);
        let env = [("TIERCE_TICKET".to_owned(), "web".to_owned())].into();
        let context = Context { env, tickets, probe, ..Context::default() };
        self.node.executor.run(spec, action, &context).await
    }

    fn guard_has_proof(&self) -> bool {
        self.registry.ticket("web").proves_stop(1)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.registry.purge();
    }
}

#[tokio::test]
async fn a_daemon_has_a_cgroup_and_no_tag_and_does_not_outlive_a_successful_stop() {
    let Some(holder) = Holder::new() else { return };
    let spec = holder.daemon("db", Some(true), "");
    let pid = holder.start(&spec).await;
    assert!(fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap().contains("/tierce-db_"));
    assert!(Tag::of(pid).is_none() && !tag::is_needed(holder.node.executor.settings(), "web"));
    fs::remove_file(holder.node.path("db")).unwrap();
    assert_eq!(holder.run(&spec, Action::Monitor).await.status, Status::Error, "its probe lies");
    let outcome = holder.run(&spec, Action::Stop).await;
    assert!(outcome.is_ok() && !outcome.killed && !alive(pid), "{outcome}");
    assert_eq!(holder.registry.members().unwrap(), []);
}

#[tokio::test]
async fn the_guard_kills_a_clone_only_while_it_is_promoted() {
    let Some(holder) = Holder::new() else { return };
    let mut spec = holder.daemon("db", None, "");
    spec.params.insert("CRM_meta_promoted_max".to_owned(), "1".to_owned());
    assert!(holder.node.executor.run(&spec, Action::Start, &Context::default()).await.is_ok());
    assert!(holder.run(&spec, Action::Promote).await.is_ok());
    for (action, kills) in [(Action::Demote, 0), (Action::Promote, 1)] {
        assert!(holder.run(&spec, action).await.is_ok());
        assert_eq!(holder.registry.ticket("web").kill_all(), kills);
    }
    assert!(!holder.guard_has_proof());
}

#[tokio::test]
async fn a_script_that_is_declared_uncontained_may_leave_a_shared_daemon() {
    let Some(holder) = Holder::new() else { return };
    let spec = holder.daemon("db", Some(false), "");
    let pid = holder.start(&spec).await;
    assert!(!holder.guard_has_proof());
    assert!(holder.run(&spec, Action::Stop).await.is_ok() && alive(pid));
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).unwrap();
}

#[tokio::test]
async fn only_a_contained_resource_is_stopped_after_a_failed_stop() {
    for cases in ["stop) exit 1;;", "stop) sleep 60;;"] {
        for contained in [Some(true), None] {
            let Some(holder) = Holder::new() else { return };
            let mut spec = holder.daemon("db", contained, cases);
            spec.timeouts.stop = Duration::from_millis(200);
            let pid = holder.start(&spec).await;
            let is_searched = tag::is_needed(holder.node.executor.settings(), "web");
            assert_eq!([is_searched, Tag::of(pid).is_some()], [contained.is_none(); 2]);
            let outcome = holder.run(&spec, Action::Stop).await;
            let results = [outcome.is_ok(), outcome.killed, !alive(pid), holder.guard_has_proof()];
            assert_eq!(results, [contained.is_some(); 4], "{outcome}");
        }
    }
}

#[tokio::test]
async fn a_slow_stop_goes_on_while_the_lease_is_renewed_and_ends_with_it() {
    let Some(mut holder) = Holder::new() else { return };
    let spec = holder.daemon("db", Some(true), "stop) sleep 60;;");
    let pid = holder.start(&spec).await;
    let (executor, context) = (holder.node.executor.clone(), Context::default());
    holder.renew(Duration::ZERO);
    let (outcome, ()) = tokio::join!(executor.run(&spec, Action::Stop, &context), async {
        sleep(BUDGET / 20).await;
        holder.renew(LONG);
        sleep(BUDGET).await;
        assert!(alive(pid));
        holder.renew(Duration::ZERO);
    });
    assert!(outcome.killed && !alive(pid) && outcome.reason.contains("lease"), "{outcome}");
    let other_process = Executor::new(executor.settings().clone()).unwrap();
    assert!(other_process.run(&spec, Action::Stop, &context).await.is_ok());
    holder.renew(LONG);
    let pid = holder.start(&spec).await;
    holder.renew(Duration::ZERO);
    assert!(holder.run(&spec, Action::Stop).await.killed && !alive(pid), "a start voids the proof");
}

#[tokio::test]
async fn an_emergency_stop_kills_slow_daemons_and_then_unmounts() {
    let Some(mut holder) = Holder::new() else { return };
    let specs = [
        holder.daemon("fs", None, "start) echo 0 >fs;; stop) ! runs db && ! runs app && rm fs;;"),
        holder.daemon("db", None, "stop) ! runs db || sleep 60;;"),
        holder.daemon("app", Some(true), "stop) sleep 60;; monitor) exit 0;;"),
    ];
    for spec in &specs {
        holder.start(spec).await;
    }
    holder.renew(Duration::ZERO);
    let began = boottime();
    let mut stop = EmergencyStop::new(
        &holder.node.executor,
        tokio::time::Instant::now(),
        BTreeMap::new(),
        Vec::new(),
    );
    for spec in specs.iter().rev() {
        stop.stop(ResourceRecord::new(spec, Vec::new())).await;
        assert!(!holder.node.executor.has_run(&spec.id), "{spec:?}");
    }
    stop.confirm().await.unwrap();
    assert!(boottime() < began + TIMEOUT / 2 && !holder.node.path("fs").exists());
}

#[tokio::test]
async fn what_runs_outside_its_cgroup_is_not_contained() {
    for action in [Action::Monitor, Action::Start] {
        let Some(holder) = Holder::new() else { return };
        let spec = holder.daemon("db", Some(true), "start|monitor) ;; stop) exit 1;;");
        assert_eq!(holder.node.executor.containment(&spec), Containment::Declared);
        assert!(holder.run(&spec, action).await.is_ok());
        let containment = holder.node.executor.containment(&spec);
        assert_eq!(containment, Containment::Uncontained(Reason::Adopted));
        assert!(!holder.run(&spec, Action::Stop).await.is_ok() && !holder.guard_has_proof());
    }
}

#[tokio::test]
async fn the_guard_knows_a_promotion_and_an_adoption() {
    let Some(holder) = Holder::new() else { return };
    let spec = holder.daemon("db", Some(true), "");
    for (action, has_proof) in [(Action::Promote, false), (Action::Demote, true)] {
        assert!(holder.run(&spec, action).await.is_ok());
        assert_eq!(holder.guard_has_proof(), has_proof);
    }
    for (tickets, has_proof) in [(vec!["web".to_owned()], false), (Vec::new(), true)] {
        holder.node.executor.adopt(&ResourceRecord::new(&spec, tickets)).unwrap();
        assert_eq!(holder.guard_has_proof(), has_proof);
    }
}

#[tokio::test]
async fn queued_writes_do_not_outlive_a_stop() {
    let Some(holder) = Holder::new() else { return };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let writer = format!("bash -c 'exec yes >/dev/tcp/127.0.0.1/{port}' >/dev/null 2>&1");
    let spec = holder.daemon("db", Some(true), &format!("start) {writer} & echo $! >db;;"));
    holder.start(&spec).await;
    let (mut peer, _) = listener.accept().unwrap();
    sleep(Duration::from_millis(500)).await; // the writer fills both queues
    assert!(holder.run(&spec, Action::Stop).await.is_ok());
    // Only the whole queue would be followed by an orderly end.
    peer.set_read_timeout(Some(BUDGET)).unwrap();
    let error = io::copy(&mut peer, &mut io::sink()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::WouldBlock), "{error}");
}

#[tokio::test]
async fn a_cgroup_that_has_emptied_by_itself_proves_a_crash_but_no_restart_by_hand() {
    for has_crashed in [true, false] {
        let Some(holder) = Holder::new() else { return };
        let spec = holder.daemon("db", Some(true), "stop) exit 1;;");
        holder.start(&spec).await;
        let cgroup = holder.registry.cgroup("db").unwrap();
        assert!(cgroup.kill().and_then(|()| cgroup.wait_empty(TIMEOUT)).unwrap());
        if !has_crashed {
            fs::write(holder.node.path("db"), std::process::id().to_string()).unwrap();
        }
        holder.registry.ticket("web").kill_contained();
        assert!(!holder.guard_has_proof());
        let outcome = holder.run(&spec, Action::Stop).await;
        assert_eq!([outcome.is_ok(), holder.guard_has_proof()], [has_crashed; 2], "{outcome}");
    }
}

#[tokio::test]
async fn the_kill_of_a_live_daemon_needs_no_probe() {
    let Some(holder) = Holder::new() else { return };
    let spec = holder.daemon("db", Some(true), "stop) exit 1;; monitor) ;;");
    holder.start(&spec).await;
    holder.registry.ticket("web").kill_contained();
    assert!(holder.registry.cgroup("db").unwrap().wait_empty(TIMEOUT).unwrap());
    assert!(holder.guard_has_proof() && holder.run(&spec, Action::Stop).await.killed);
}

#[tokio::test]
async fn a_start_has_the_egress_rule_but_a_mount_does_not_keep_it() {
    for code in [0, 1] {
        let Some(holder) = Holder::new() else { return };
        let spec = holder.daemon("fs", None, &format!("start) exit {code};; stop) exit 1;;"));
        let has_rule = || holder.registry.member("fs").unwrap().unwrap().confined;
        holder.run(&spec, Action::Start).await;
        assert_eq!(has_rule(), code != 0);
        holder.run(&spec, Action::Stop).await;
        assert!(!has_rule());
    }
}

#[tokio::test]
async fn a_script_does_not_start_after_its_lease() {
    let Some(mut holder) = Holder::new() else { return };
    let spec = holder.daemon("files", None, "start) touch mounted;;");
    holder.renew(Duration::ZERO);
    assert_eq!(holder.run(&spec, Action::Start).await.status, Status::Error);
    assert!(!holder.node.path("mounted").exists());
}

#[tokio::test]
async fn a_stop_undoes_a_start_that_takes_effect_after_its_action() {
    let Some(holder) = Holder::new() else { return };
    let cases =
        "start) trap 'touch mounted; exit' TERM; touch begun; while :; do sleep 0.05; done;;
                 stop) rm -f mounted;;";
    let spec = holder.daemon("files", None, cases);
    let guard = Executor::new(holder.node.executor.settings().clone()).unwrap();
    let stop = async {
        while !holder.node.path("begun").exists() {
            sleep(Duration::from_millis(10)).await;
        }
        guard.run(&spec, Action::Stop, &Context::default()).await
    };
    let (_, outcome) = tokio::join!(holder.run(&spec, Action::Start), stop);
    assert!(outcome.is_ok() && !holder.node.path("mounted").exists(), "{outcome}");
}

#[tokio::test]
async fn a_script_does_not_start_if_its_lease_ends_just_before_the_fork() {
    let Some(mut holder) = Holder::new() else { return };
    let spec = holder.daemon("files", None, "start) touch mounted;;");
    // The executor writes this file last, so a FIFO freezes it there.
    let marker = holder.node.path("rsctmp/tierce-observed/node1/files:starting");
    fs::create_dir_all(marker.parent().unwrap()).unwrap();
    nix::unistd::mkfifo(&marker, nix::sys::stat::Mode::S_IRWXU).unwrap();
    holder.renew(BUDGET / 2);
    std::thread::spawn(move || {
        std::thread::sleep(BUDGET / 2);
        fs::read(marker)
    });
    let outcome = holder.run(&spec, Action::Start).await;
    assert!(outcome.reason.contains("lease") && !holder.node.path("mounted").exists(), "{outcome}");
}

#[tokio::test]
async fn the_kill_of_a_helper_proves_a_crash_but_no_restart_by_hand() {
    for (has_crashed, guard_kills) in [(true, false), (false, false), (false, true)] {
        let Some(holder) = Holder::new() else { return };
        let cases = "start) for n in helper db; do sleep 100 >/dev/null 2>&1 & echo $! >$n; done;;
                     stop) exit 1;;";
        let spec = holder.daemon("db", Some(true), cases);
        let pid = holder.start(&spec).await;
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).unwrap();
        while alive(pid) {
            sleep(Duration::from_millis(10)).await;
        }
        if !has_crashed {
            fs::write(holder.node.path("db"), std::process::id().to_string()).unwrap();
        }
        if guard_kills {
            holder.run(&spec, Action::Monitor).await;
            holder.registry.ticket("web").kill_contained();
            assert!(holder.registry.cgroup("db").unwrap().wait_empty(TIMEOUT).unwrap());
            assert!(!holder.guard_has_proof());
        }
        let outcome = holder.run(&spec, Action::Stop).await;
        assert_eq!([outcome.is_ok(), holder.guard_has_proof()], [has_crashed; 2], "{outcome}");
    }
}
