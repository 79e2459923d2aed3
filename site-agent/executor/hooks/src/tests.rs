//! Runs real hook programs that hang, fail and recover.

use tierce_tests::wait::wait_for;

use super::*;

fn shell_hook(script: &str) -> Hook {
    Hook {
        name: "h".into(),
        argv: ["/bin/sh", "-c", script].map(str::to_owned).into(),
        env: Vec::new(),
        timeout: Duration::from_mins(2),
        max_attempts: 1,
        run_as: RunAs::DaemonUser,
    }
}

fn event_with_text(text: &str) -> Arc<EnvVars> {
    Arc::new(Event::new("test", "test", text).to_env_vars())
}

const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

fn deliver_one_event(hook: Hook) -> AlertHookView {
    let hooks = HookDispatcher::default();
    hooks.replace_hooks([hook]);
    hooks.enqueue_event("h", event_with_text("a\nb\0c"));
    wait_for("an empty queue", WAIT_TIMEOUT, || hooks.hook_statuses()[0].waiting == 0);
    hooks.hook_statuses().remove(0)
}

#[test]
fn each_failure_mode_has_its_own_message() {
    for (hook, expected) in [
        (shell_hook("exit 3"), "exit code 3"),
        (shell_hook("kill -9 $$"), "killed by signal 9"),
        (Hook { argv: vec!["/missing".into()], ..shell_hook("") }, "exit code 127"),
        (Hook { run_as: RunAs::User("no-one".into()), ..shell_hook("") }, "no user no-one"),
        (
            Hook { timeout: Duration::from_millis(300), ..shell_hook("trap '' TERM; sleep 999") },
            "300ms",
        ),
    ] {
        let status = deliver_one_event(hook);
        assert!(
            status.lost == 1 && status.last_failure.as_ref().unwrap().contains(expected),
            "{status:?}"
        );
    }
}

#[test]
fn unprivileged_hook_gets_clean_environment_and_sanitized_text() {
    let script =
        "id -G | grep -w 0 || echo $TIERCE_ALERT_TEXT $CARGO $(cat /proc/$$/oom_score_adj)";
    assert_eq!(
        deliver_one_event(Hook { run_as: RunAs::Unprivileged, ..shell_hook(script) }).last_output,
        "a b c 500"
    );
}

#[test]
fn failed_delivery_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    let status = deliver_one_event(Hook {
        max_attempts: 3,
        ..shell_hook(&format!("! rmdir {}", dir.path().display()))
    });
    assert_eq!((status.sent, status.lost, status.last_failure), (1, 0, None));
}

#[test]
fn full_queue_drops_oldest_events_and_reports_it() {
    let dir = tempfile::tempdir().unwrap();
    let hooks = HookDispatcher::default();
    hooks.replace_hooks([shell_hook(&format!(
        "cd {}; echo $TIERCE_ALERT_TEXT >>log; while [ -e log -a ! -e go ]; do sleep 0.1; done",
        dir.path().display()
    ))]);
    let log = || std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    hooks.enqueue_event("h", event_with_text("first"));
    wait_for("the first hook", WAIT_TIMEOUT, || !log().is_empty());
    (0..MAX_QUEUED_EVENTS + 5)
        .for_each(|n| hooks.enqueue_event("h", event_with_text(&n.to_string())));
    let status = hooks.hook_statuses().remove(0);
    assert_eq!((status.lost, status.waiting), (5, MAX_QUEUED_EVENTS as u64 + 1));
    assert_eq!(status.last_failure.as_deref(), Some("its queue is full"));
    std::fs::write(dir.path().join("go"), "").unwrap();
    wait_for("the queued hooks", WAIT_TIMEOUT, || log().starts_with("first\n5\n6\n7\n"));
    hooks.replace_hooks([]);
}
