//! The emergency stop, with real scripts, for each kind of site.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use tierce_executor::emergency::{EmergencyStop, StopFailure};
use tierce_executor::record::ResourceRecord;
use tierce_executor::{Action, Context, Executor, Settings};
use tokio::time::Instant;

use crate::common::{Node, TIMEOUT, node};

#[derive(Clone, Copy, Debug)]
enum Site {
    Agent,
    Node { probe_budget: Duration },
    Pacemaker,
}

const NODE: Site = Site::Node { probe_budget: TIMEOUT };
const SITES: [Site; 3] = [Site::Agent, NODE, Site::Pacemaker];

/// A resource that logs its actions. Without a match in the shell's `cases`, it stops properly.
fn resource(node: &Node, id: &str, cases: &str) -> ResourceRecord {
    let script = format!("cd $dir; echo $1-{id} >>log; case $1 in {cases} monitor) exit 7;; esac");
    ResourceRecord::new(&node.agent(id, &script), Vec::new())
}

fn log(node: &Node) -> String {
    fs::read_to_string(node.path("log")).unwrap().trim().replace('\n', " ")
}

async fn stop_all(node: &Node, kind: Site, records: &[ResourceRecord]) -> Vec<StopFailure> {
    let (_, unreadable) = node.executor.started();
    let is_foreign = matches!(kind, Site::Pacemaker);
    let executor =
        Executor::new(Settings { is_foreign, ..node.executor.settings().clone() }).unwrap();
    let mut stop = EmergencyStop::new(&executor, Instant::now(), BTreeMap::new(), unreadable);
    if let Site::Node { probe_budget } = kind {
        stop = stop.with_probe_budget(probe_budget);
    }
    for record in records {
        stop.stop(record.clone()).await;
    }
    stop.confirm().await.map_or_else(|error| error.0, |()| Vec::new())
}

#[tokio::test]
async fn resources_stop_in_the_given_order_and_are_probed() {
    for kind in SITES {
        let node = node();
        let records = ["b", "a"].map(|id| resource(&node, id, ""));
        assert!(stop_all(&node, kind, &records).await.is_empty());
        assert_eq!(log(&node), "stop-b stop-a monitor-b monitor-a");
    }
}

#[tokio::test]
async fn a_failed_stop_is_not_excused_by_a_probe_and_spares_no_other_resource() {
    for kind in SITES {
        let node = node();
        let records = [resource(&node, "b", "stop) exit 1;;"), resource(&node, "a", "")];
        let failures = stop_all(&node, kind, &records).await;
        assert!(matches!(&failures[..], [StopFailure::Stop(id, _)] if id == "b"), "{failures:?}");
        assert!(log(&node).starts_with("stop-b stop-a"));
    }
}

#[tokio::test]
async fn a_running_resource_refutes_its_successful_stop() {
    for kind in SITES {
        let node = node();
        let liar = resource(&node, "a", "monitor) exit 0;;");
        assert_eq!(stop_all(&node, kind, &[liar]).await.len(), 1, "{kind:?}");
    }
}

#[tokio::test]
async fn a_failed_probe_leaves_a_stop_valid_only_on_a_node() {
    for kind in SITES {
        let node = node();
        let failures = stop_all(&node, kind, &[resource(&node, "a", "monitor) exit 1;;")]).await;
        assert_eq!(failures.is_empty(), matches!(kind, Site::Node { .. }), "{kind:?}");
    }
}

#[tokio::test]
async fn hanging_probes_on_a_node_share_one_budget() {
    let node = node();
    let records = ["b", "a"].map(|id| resource(&node, id, "monitor) sleep 60;;"));
    let kind = Site::Node { probe_budget: Duration::from_millis(100) };
    assert!(stop_all(&node, kind, &records).await.is_empty());
    assert!("stop-b stop-a monitor-b".starts_with(&log(&node)), "{}", log(&node));
}

#[tokio::test]
async fn a_probe_that_ignores_sigterm_delays_no_stop_on_a_node() {
    let node = node();
    let term_grace = Duration::from_mins(1);
    let executor =
        Executor::new(Settings { term_grace, ..node.executor.settings().clone() }).unwrap();
    let mut stop = EmergencyStop::new(&executor, Instant::now(), BTreeMap::new(), Vec::new())
        .with_probe_budget(Duration::from_millis(500));
    let record = resource(&node, "a", "monitor) trap '' TERM; sleep 60;;");
    let began = Instant::now();
    stop.stop(record).await;
    stop.confirm().await.unwrap();
    assert!(began.elapsed() < term_grace / 2);
}

#[tokio::test]
async fn a_bad_record_prevents_the_confirmation_but_no_stop() {
    for kind in SITES {
        let node = node();
        let folder = node.path("rsctmp/tierce-records/node1");
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("c"), "{").unwrap();
        let invalid = ResourceRecord { agent: "upstart:b".into(), ..resource(&node, "b", "") };
        let failures = stop_all(&node, kind, &[invalid, resource(&node, "a", "")]).await;
        assert!(matches!(
            failures[..],
            [StopFailure::UnreadableRecord(_), StopFailure::InvalidRecord(..)]
        ));
        assert_eq!(log(&node), "stop-a monitor-a");
    }
}

#[tokio::test]
async fn a_stop_that_must_wait_for_another_is_repeated() {
    for kind in SITES {
        let node = node();
        let mount = resource(&node, "mount", "stop) test -e unused;;");
        let user = resource(&node, "user", "stop) touch unused;;");
        assert!(stop_all(&node, kind, &[mount, user]).await.is_empty(), "{kind:?}");
    }
}

#[tokio::test]
async fn a_start_that_overtakes_the_stop_is_found() {
    let node = node();
    let record = resource(&node, "a", "monitor) test -e up || exit 7;;");
    let mut stop = EmergencyStop::new(&node.executor, Instant::now(), BTreeMap::new(), vec![]);
    stop.stop(record).await;
    fs::write(node.path("up"), "").unwrap();
    assert!(matches!(stop.confirm().await.unwrap_err().0[..], [StopFailure::Probe(..)]));
}

#[tokio::test]
async fn missing_software_proves_a_stop_only_of_what_has_never_run() {
    let node = node();
    let active = [resource(&node, "a", "stop|monitor) exit 5;;")];
    let inactive = [ResourceRecord { active: false, ..active[0].clone() }];
    for kind in SITES {
        assert!(stop_all(&node, kind, &inactive).await.is_empty());
        assert_eq!(stop_all(&node, kind, &active).await.len(), 1);
    }
    node.executor.run(&active[0].spec().unwrap(), Action::Start, &Context::default()).await;
    assert_eq!(stop_all(&node, Site::Agent, &inactive).await.len(), 1);
}

#[tokio::test]
async fn pacemakers_promotions_are_demoted_and_its_inactive_resources_are_probed_first() {
    let runs_until_stopped = "monitor) test ! -e down || exit 7;; stop) touch down;;";
    for (promoted, active, cases, expected) in [
        (true, true, runs_until_stopped, "demote-a monitor-a"),
        (true, true, "demote) exit 1;;", "demote-a stop-a monitor-a"),
        (false, false, "", "monitor-a monitor-a"),
        (false, false, runs_until_stopped, "monitor-a stop-a monitor-a"),
    ] {
        let node = node();
        let record = ResourceRecord { promoted, active, ..resource(&node, "a", cases) };
        assert!(stop_all(&node, Site::Pacemaker, &[record]).await.is_empty());
        assert_eq!(log(&node), expected);
    }
}

#[tokio::test]
async fn a_resource_that_stays_promoted_is_not_confirmed() {
    for kind in SITES {
        let node = node();
        let record = ResourceRecord { promoted: true, ..resource(&node, "a", "monitor) exit 8;;") };
        assert_eq!(stop_all(&node, kind, &[record]).await.len(), 1, "{kind:?}");
    }
}

#[tokio::test]
async fn only_a_stop_that_no_probe_refutes_ends_a_record_under_a_ticket() {
    let node = node();
    let records = node.executor.records();
    let mut record = resource(&node, "a", "monitor) test -e up || exit 7;;");
    record.tickets.push("web".to_owned());
    for promoted in [false, true] {
        records.assign(&ResourceRecord { promoted, ..record.clone() }).unwrap();
    }
    let probe = Context { probe: true, ..Context::default() };
    node.executor.run(&record.spec().unwrap(), Action::Monitor, &probe).await;
    assert!(!node.executor.has_run("a") && records.list().0.len() == 2);
    fs::write(node.path("up"), "").unwrap();
    assert_eq!(stop_all(&node, NODE, &[record]).await.len(), 1);
    assert!(records.is_under_ticket("a"));
    fs::remove_file(node.path("up")).unwrap();
    assert!(stop_all(&node, NODE, &records.list().0).await.is_empty());
    assert_eq!(records.list().0, []);
}

#[tokio::test]
async fn an_idle_script_that_pacemaker_starts_after_its_first_probe_is_found() {
    let node = node();
    let record = resource(&node, "a", "monitor) test -e up || { touch up; exit 7; };;");
    let failures =
        stop_all(&node, Site::Pacemaker, &[ResourceRecord { active: false, ..record }]).await;
    assert!(matches!(failures[..], [StopFailure::Probe(..)]), "{failures:?}");
}
