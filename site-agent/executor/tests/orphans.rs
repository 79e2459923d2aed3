//! Tests how a restarted executor handles an action whose previous executor was killed.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::{
    TestNode, WAIT_TIMEOUT, context_with_timeout, executor_settings, is_alive, test_node,
};
use tierce_executor::{Action, ActionContext, Executor, ResourceSpec, Status};
use tierce_tests::wait::wait_for_async;

/// These variables pass the node's directory and the start timeout to the child process.
const NODE_DIR_ENV_VAR: &str = "TIERCE_TEST_FOLDER";
const START_TIMEOUT_MS_ENV_VAR: &str = "TIERCE_TEST_MILLIS";

/// The entry point of the child process that the other tests kill. Does nothing when run directly.
#[tokio::test]
async fn child_process_runs_start() {
    let Some(dir) = std::env::var_os(NODE_DIR_ENV_VAR) else { return };
    let executor = Executor::new(executor_settings(Path::new(&dir))).unwrap();
    let timeout =
        Duration::from_millis(std::env::var(START_TIMEOUT_MS_ENV_VAR).unwrap().parse().unwrap());
    executor.run(&slow_resource_spec(), Action::Start, &context_with_timeout(timeout)).await;
    panic!("nobody has killed this process");
}

fn slow_resource_spec() -> ResourceSpec {
    ResourceSpec::new("slow", "ocf:test:Slow").unwrap()
}

/// Runs an executor in a child process, and kills that process while the agent runs `start_script`.
/// Returns the node, and a new executor that has taken over the orphaned start.
async fn kill_executor_during_start(start_script: &str, timeout: Duration) -> (TestNode, Executor) {
    let node = test_node();
    let monitor = "[ -e $dir/up ] && exit 0\nexit 7";
    node.install_agent(
        "Slow",
        &format!("[ $1 = monitor ] && {{\n{monitor}\n}}\necho $$ > $dir/pid\n{start_script}"),
    );
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "orphans::child_process_runs_start", "--nocapture"])
        .env(NODE_DIR_ENV_VAR, node.dir.path())
        .env(START_TIMEOUT_MS_ENV_VAR, timeout.as_millis().to_string())
        .spawn()
        .unwrap();
    wait_for_async("the start begins", WAIT_TIMEOUT, async || !node.read_pids("pid").is_empty())
        .await;
    child.kill().unwrap();
    child.wait().unwrap();
    let restarted =
        Executor::resume_after_restart(executor_settings(node.dir.path()), Duration::MAX).unwrap();
    (node, restarted)
}

fn count_running_action_markers(node: &TestNode) -> usize {
    node.temp_path("rsctmp/tierce-under-way").read_dir().unwrap().count()
}

#[tokio::test]
async fn probe_waits_for_orphaned_start() {
    let (node, restarted) =
        kill_executor_during_start("sleep 1; touch $dir/up", Duration::from_mins(1)).await;
    let probe = ActionContext { is_probe: true, ..ActionContext::default() };
    let outcome = restarted.run(&slow_resource_spec(), Action::Monitor, &probe).await;
    assert_eq!(outcome.status, Status::Ok, "an early probe would allow a second start elsewhere");
    // Resuming removes the marker of the finished action.
    Executor::resume_after_restart(executor_settings(node.dir.path()), Duration::MAX).unwrap();
    assert_eq!(count_running_action_markers(&node), 0);
}

#[tokio::test]
async fn orphaned_start_is_killed_at_its_timeout() {
    let (node, restarted) =
        kill_executor_during_start("while :; do sleep 1; done", Duration::from_secs(2)).await;
    let [pid] = node.read_pids("pid")[..] else { panic!("one start") };
    let started_at = Instant::now();
    let outcome =
        restarted.run(&slow_resource_spec(), Action::Monitor, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::NotRunning);
    assert!(
        !is_alive(pid) && started_at.elapsed() < Duration::from_secs(20),
        "{:?}",
        started_at.elapsed()
    );
}

#[tokio::test]
async fn cancel_kills_orphaned_start() {
    let (node, restarted) =
        kill_executor_during_start("while :; do sleep 1; done", Duration::from_mins(5)).await;
    let [pid] = node.read_pids("pid")[..] else { panic!("one start") };
    let stop_task = tokio::spawn({
        let restarted = restarted.clone();
        async move {
            restarted.run(&slow_resource_spec(), Action::Stop, &ActionContext::default()).await
        }
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(is_alive(pid) && !stop_task.is_finished());
    restarted.cancel_actions("slow");
    assert!(stop_task.await.unwrap().cancelled);
    assert!(!is_alive(pid));
}
