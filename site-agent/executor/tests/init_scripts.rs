//! Tests the lifecycle and the exit codes of LSB init scripts.

use crate::common::{executor_settings, test_node};
use tierce_executor::{Action, ActionContext, Executor, ResourceSpec, Status};

const STATEFUL_INIT_SCRIPT: &str = r#"
echo "$1" >> $dir/calls
case $1 in
    start) touch $dir/up ;;
    stop) rm -f $dir/up ;;
    status) [ -e $dir/up ] || { echo "stateful is stopped"; exit 3; } ;;
    *) exit 2 ;;
esac
exit 0
"#;

#[tokio::test]
async fn init_script_starts_and_stops_idempotently() {
    let node = test_node();
    node.install_init_script("stateful", STATEFUL_INIT_SCRIPT);
    for class in ["lsb", "service"] {
        let spec = ResourceSpec::new("s", &format!("{class}:stateful")).unwrap();
        for (action, status) in [
            (Action::Monitor, Status::NotRunning),
            (Action::Start, Status::Ok),
            (Action::Monitor, Status::Ok),
            (Action::Start, Status::Ok),
            (Action::Stop, Status::Ok),
            (Action::Stop, Status::Ok),
            (Action::Monitor, Status::NotRunning),
        ] {
            let outcome = node.executor.run(&spec, action, &ActionContext::default()).await;
            assert_eq!(outcome.status, status, "{class} {action}: {outcome:?}");
        }
    }
    let calls = std::fs::read_to_string(node.temp_path("calls")).unwrap();
    assert!(calls.starts_with("status\nstart\nstatus\n"), "{calls}");
}

#[tokio::test]
async fn status_and_action_exit_codes_map_differently() {
    let node = test_node();
    node.install_init_script("codes", "exit $CODE");
    let spec = ResourceSpec::new("c", "lsb:codes").unwrap();
    for (action, code, status) in [
        (Action::Monitor, 1, Status::NotRunning),
        (Action::Monitor, 2, Status::NotRunning),
        (Action::Monitor, 3, Status::NotRunning),
        (Action::Monitor, 4, Status::Error),
        (Action::Start, 3, Status::Unimplemented),
        (Action::Start, 4, Status::InsufficientPermissions),
        (Action::Start, 5, Status::NotInstalled),
        (Action::Stop, 6, Status::NotConfigured),
        (Action::Stop, 150, Status::Error),
    ] {
        let mut context = ActionContext::default();
        context.env.insert("CODE".into(), code.to_string());
        let outcome = node.executor.run(&spec, action, &context).await;
        assert_eq!(outcome.status, status, "{action} with {code}: {outcome:?}");
    }
}

#[tokio::test]
async fn ocf_actions_are_unimplemented_and_missing_script_not_installed() {
    let node = test_node();
    node.install_init_script("plain", "exit 0");
    let spec = ResourceSpec::new("p", "lsb:plain").unwrap();
    for action in [Action::MetaData, Action::ValidateAll] {
        let outcome = node.executor.run(&spec, action, &ActionContext::default()).await;
        assert_eq!(outcome.status, Status::Unimplemented, "{outcome:?}");
    }
    let missing = ResourceSpec::new("m", "lsb:missing").unwrap();
    let outcome = node.executor.run(&missing, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::NotInstalled);
}

#[tokio::test]
async fn probe_fails_after_failed_stop_until_stop_succeeds() {
    let node = test_node();
    node.install_init_script("slow", "case $1 in status) exit 3;; stop) test -e $dir/ended;; esac");
    let spec = ResourceSpec::new("s", "lsb:slow").unwrap();
    let run = async |action| {
        let restarted = Executor::new(executor_settings(node.dir.path())).unwrap();
        restarted
            .run(&spec, action, &ActionContext { is_probe: true, ..ActionContext::default() })
            .await
            .status
    };
    assert_eq!(run(Action::Start).await, Status::Ok);
    assert_eq!(run(Action::Stop).await, Status::Error);
    assert_eq!(run(Action::Monitor).await, Status::Error);
    assert!(node.executor.may_be_running("s"));
    std::fs::write(node.temp_path("ended"), "").unwrap();
    assert_eq!(run(Action::Stop).await, Status::Ok);
    assert_eq!(run(Action::Monitor).await, Status::NotRunning);
}
