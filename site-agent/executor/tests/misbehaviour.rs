//! Tests with agents that hang, flood their output, fork, keep pipes open, or are missing.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use crate::common::{
    self, WAIT_TIMEOUT, context_with_timeout, executor_settings, is_alive, test_node,
    test_node_with, zombie_children,
};
use tierce_executor::{Action, ActionContext, Executor, ResourceSpec, Settings, Status, limits};
use tierce_tests::wait::{Wait, wait_for_async};

const SHORT_TIMEOUT: Duration = Duration::from_millis(1_500);

#[tokio::test]
async fn agent_gets_ocf_environment_and_inherits_nothing() {
    let node = test_node();
    let spec = node.install_agent("Env", "env; exit 0").with_param("ip", "192.0.2.7 with spaces");
    let mut context = ActionContext { check_level: Some(10), ..ActionContext::default() };
    context.env.insert("TIERCE_TICKET".into(), "web".into());
    context.env.insert("TIERCE_TERM".into(), "7".into());
    let outcome = node.executor.run(&spec, Action::Monitor, &context).await;
    assert_eq!((outcome.status, outcome.exit_code), (Status::Ok, Some(0)));
    let env: Vec<&str> = outcome.stdout.lines().collect();
    for expected in [
        "OCF_RESOURCE_INSTANCE=env",
        "OCF_RESOURCE_TYPE=Env",
        "OCF_RESOURCE_PROVIDER=test",
        "OCF_RESKEY_ip=192.0.2.7 with spaces",
        "OCF_RESKEY_CRM_meta_timeout=20000",
        "OCF_RESKEY_CRM_meta_interval=10000",
        "OCF_RESKEY_CRM_meta_name=monitor",
        "OCF_RESKEY_CRM_meta_on_node=node1",
        "OCF_CHECK_LEVEL=10",
        "OCF_RA_VERSION_MAJOR=1",
        "TIERCE_TICKET=web",
        "TIERCE_TERM=7",
        &format!("OCF_ROOT={}", node.temp_path("ocf").display()),
        &format!("HA_RSCTMP={}", node.temp_path("rsctmp").display()),
    ] {
        assert!(env.contains(&expected), "{expected} is not among {env:#?}");
    }
    assert!(!env.iter().any(|v| v.starts_with("CARGO")), "inherited: {env:#?}");
    let probe = ActionContext { is_probe: true, ..ActionContext::default() };
    let outcome = node.executor.run(&spec, Action::Monitor, &probe).await;
    assert!(outcome.stdout.contains("OCF_RESKEY_CRM_meta_interval=0\n"));
}

#[tokio::test]
async fn exit_codes_map_to_status_and_signal_is_error() {
    let node = test_node();
    let spec = node
        .install_agent("Code", "[ $OCF_RESKEY_code = kill ] && kill -9 $$; exit $OCF_RESKEY_code");
    for (code, status) in [
        (0, Status::Ok),
        (1, Status::Error),
        (5, Status::NotInstalled),
        (7, Status::NotRunning),
        (8, Status::RunningPromoted),
        (190, Status::Degraded),
        (191, Status::DegradedPromoted),
        (42, Status::Error),
    ] {
        let spec = spec.clone().with_param("code", code.to_string());
        let outcome = node.executor.run(&spec, Action::Monitor, &ActionContext::default()).await;
        assert_eq!((outcome.status, outcome.exit_code), (status, Some(code)));
    }
    let spec = spec.with_param("code", "kill");
    let outcome = node.executor.run(&spec, Action::Monitor, &ActionContext::default()).await;
    assert_eq!((outcome.status, outcome.signal, outcome.exit_code), (Status::Error, Some(9), None));
}

#[tokio::test]
async fn timeout_kills_process_group_that_ignores_sigterm() {
    let node = test_node();
    let spec = node.install_agent(
        "Hang",
        "trap '' TERM\necho $$ >> $dir/pids\n\
         for i in 1 2 3; do\n  (trap '' TERM; while :; do sleep \
         1; done) & echo $! >> $dir/pids\ndone\necho waiting >&2\nwhile :; do sleep 1; done",
    );
    let start = Instant::now();
    let outcome =
        node.executor.run(&spec, Action::Start, &context_with_timeout(SHORT_TIMEOUT)).await;
    assert!(outcome.timed_out && !outcome.unkillable, "{outcome:?}");
    assert_eq!((outcome.status, outcome.signal), (Status::Error, Some(9)));
    assert!(
        start.elapsed() < SHORT_TIMEOUT + limits::SIGTERM_GRACE_PERIOD + Duration::from_secs(5),
        "{outcome}"
    );
    assert_eq!(outcome.stderr, "waiting\n");
    let pids = node.read_pids("pids");
    assert_eq!(pids.len(), 4);
    for pid in pids {
        wait_for_async("the whole group is gone", WAIT_TIMEOUT, async || !is_alive(pid)).await;
    }
    assert_eq!(zombie_children(), [] as [i32; 0]);
}

#[tokio::test]
async fn timeout_kills_children_after_leader_exits_on_sigterm() {
    let node = test_node();
    let spec = node.install_agent(
        "Parent",
        "(trap '' TERM; while :; do sleep 1; done) & echo $! > $dir/pids\n\
         trap 'exit 0' TERM\nwhile :; do sleep 0.05; done",
    );
    let outcome =
        node.executor.run(&spec, Action::Stop, &context_with_timeout(SHORT_TIMEOUT)).await;
    assert!(outcome.timed_out, "{outcome:?}");
    assert_eq!(outcome.status, Status::Error, "exit 0 after TERM is no success");
    let child = node.read_pids("pids")[0];
    wait_for_async("the child is gone", WAIT_TIMEOUT, async || !is_alive(child)).await;
}

#[tokio::test]
async fn daemon_holding_stdout_survives_and_does_not_delay_start() {
    let node = test_node();
    let spec = node.install_agent(
        "Daemon",
        "case $1 in start) setsid sleep 600 & echo $! > $dir/pids; echo started;; esac; exit 0",
    );
    let start = Instant::now();
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert!(start.elapsed() < Duration::from_secs(5), "{outcome:?}");
    assert_eq!((outcome.status, outcome.stdout.as_str()), (Status::Ok, "started\n"));
    assert!(outcome.output_left_open);
    let pid = node.read_pids("pids")[0];
    assert!(is_alive(pid), "a started daemon must not be killed");
    let pid = nix::unistd::Pid::from_raw(pid);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
}

#[test]
fn daemon_can_print_after_its_executor_has_gone() {
    let node = test_node();
    let spec = node.install_agent(
        "Talker",
        "(set -e; while [ -e $dir/quiet ]; do sleep 0.02; done\n\
         head -c 2000000 /dev/zero; head -c 2000000 /dev/zero >&2; touch $dir/survived) &",
    );
    let (quiet, survived) = (node.temp_path("quiet"), node.temp_path("survived"));
    fs::write(&quiet, "").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let context = ActionContext::default();
    assert!(runtime.block_on(node.executor.run(&spec, Action::Start, &context)).is_ok());
    drop((runtime, node.executor));
    fs::remove_file(quiet).unwrap();
    Wait::new("the daemon has printed", WAIT_TIMEOUT).until(|| survived.exists());
}

#[tokio::test]
async fn monitor_and_stop_wait_for_missing_script_of_started_resource() {
    let node = test_node_with(|s| s.waits_for_missing_scripts = true);
    let spec = node.install_agent("Upgraded", "exit 0");
    let (path, hidden) = (node.temp_path("ocf/resource.d/test/Upgraded"), node.temp_path("hidden"));
    let context = ActionContext::default();
    let brief = context_with_timeout(Duration::from_millis(200));
    assert!(node.executor.run(&spec, Action::Start, &context).await.is_ok());
    for action in [Action::Monitor, Action::Stop] {
        fs::rename(&path, &hidden).unwrap();
        let failed = node.executor.run(&spec, action, &brief).await;
        assert!(!failed.is_ok());
        let is_excused = node.executor.is_running_without_script(&spec, &failed);
        assert_eq!(is_excused, action == Action::Monitor);
        let restore = async {
            tokio::time::sleep(Duration::from_millis(150)).await;
            fs::rename(&hidden, &path).unwrap();
        };
        let (outcome, ()) = tokio::join!(node.executor.run(&spec, action, &context), restore);
        assert!(outcome.is_ok(), "{action}: {outcome}");
    }
}

#[tokio::test]
async fn background_child_survives_start_but_not_monitor() {
    let node = test_node();
    let spec = node.install_agent("Left", "sleep 600 & echo $! > $dir/pids; exit 0");
    assert!(node.executor.run(&spec, Action::Monitor, &ActionContext::default()).await.is_ok());
    let child = node.read_pids("pids")[0];
    wait_for_async("a monitor leaves nothing behind", WAIT_TIMEOUT, async || !is_alive(child))
        .await;
    assert!(node.executor.run(&spec, Action::Start, &ActionContext::default()).await.is_ok());
    let child = node.read_pids("pids")[0];
    assert!(is_alive(child));
    let child = nix::unistd::Pid::from_raw(child);
    nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL).unwrap();
}

#[tokio::test]
async fn large_output_is_truncated_without_blocking_agent() {
    let node = test_node();
    let spec = node.install_agent(
        "Flood",
        "head -c 30000000 /dev/zero | tr '\\0' x; echo; head -c 30000000 /dev/zero | tr \
         '\\0' y >&2\n\
         echo last words; echo last error >&2; exit 0",
    );
    let outcome = node.executor.run(&spec, Action::Monitor, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::Ok, "{:?}", outcome.reason);
    for (text, end) in [(&outcome.stdout, "x\nlast words\n"), (&outcome.stderr, "ylast error\n")] {
        assert_eq!(text.len(), limits::MAX_ACTION_OUTPUT_BYTES);
        assert!(text.ends_with(end), "{}", &text[text.len() - 40..]);
    }
}

#[tokio::test]
async fn agent_with_endless_output_times_out() {
    let node = test_node();
    let spec = node.install_agent("Yes", "exec yes");
    let outcome =
        node.executor.run(&spec, Action::Monitor, &context_with_timeout(SHORT_TIMEOUT)).await;
    assert!(outcome.timed_out);
    assert!(outcome.duration < Duration::from_secs(5), "{:?}", outcome.duration);
    assert!(outcome.stdout.len() <= limits::MAX_ACTION_OUTPUT_BYTES);
}

#[tokio::test]
async fn missing_or_unexecutable_agent_reports_matching_status() {
    let node = test_node();
    let missing = ResourceSpec::new("m", "ocf:test:Missing").unwrap();
    let outcome = node.executor.run(&missing, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::NotInstalled, "{outcome}");
    assert!(outcome.reason.contains("resource.d/test/Missing"), "{outcome}");

    let spec = node.install_agent("Locked", "exit 0");
    let path = node.temp_path("ocf/resource.d/test/Locked");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::InsufficientPermissions, "{outcome}");

    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&path, "#!/no/such/interpreter\n").unwrap();
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::NotInstalled, "{outcome}");

    fs::write(&path, b"\x00\x01 not a program").unwrap();
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::Error, "{outcome}");

    let bad = spec.with_param("a=b", "c");
    let outcome = node.executor.run(&bad, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::NotConfigured, "{outcome}");
    assert_eq!(zombie_children(), [] as [i32; 0]);
}

/// The test changes a resource's IP address while the resource runs. If the stop and the probe used
/// the new address, the old one would stay up while the resource was reported as stopped.
#[tokio::test]
async fn probe_and_stop_use_parameters_of_last_start() {
    let node = test_node();
    let up = "up=$dir/up-$OCF_RESKEY_ip";
    let script = format!(
        "{up}\n[ $1 = start ] && touch $up\n[ $1 = stop ] && rm -f $up\n\
         [ $1 = monitor ] && [ ! -e $up ] && exit 7\nexit 0"
    );
    let old_spec = node.install_agent("Address", &script).with_param("ip", "1");
    let new_spec = old_spec.clone().with_param("ip", "2");
    let run_action = async |executor: &Executor, spec: &ResourceSpec, action| {
        executor
            .run(spec, action, &ActionContext { is_probe: true, ..ActionContext::default() })
            .await
            .status
    };
    assert_eq!(run_action(&node.executor, &old_spec, Action::Start).await, Status::Ok);
    let restarted = Executor::new(executor_settings(node.dir.path())).unwrap();
    assert_eq!(run_action(&restarted, &new_spec, Action::Monitor).await, Status::Ok);
    let by_hand =
        ActionContext { is_run_by_operator: true, is_probe: true, ..ActionContext::default() };
    let manual_probe = restarted.run(&new_spec, Action::Monitor, &by_hand).await;
    assert_eq!(manual_probe.status, Status::NotRunning, "a manual probe uses the new parameters");
    // A recurring monitor also uses the current parameters.
    let recurring_monitor =
        restarted.run(&new_spec, Action::Monitor, &ActionContext::default()).await;
    assert_eq!(recurring_monitor.status, Status::NotRunning);

    assert_eq!(run_action(&restarted, &new_spec, Action::Stop).await, Status::Ok);
    assert!(!node.temp_path("up-1").exists());
    assert_eq!(run_action(&restarted, &new_spec, Action::Start).await, Status::Ok);
    assert_eq!(run_action(&restarted, &new_spec, Action::Monitor).await, Status::Ok);
    assert!(node.temp_path("up-2").exists());
}

/// "Not installed" would count as stopped. That would be wrong here, because a mount or an address
/// persists after the agent that created it is uninstalled.
#[tokio::test]
async fn missing_agent_is_error_if_resource_has_run() {
    let node = test_node();
    let script = "[ $1 = start ] && touch $dir/up\n[ $1 = stop ] && rm -f $dir/up\n\
                  [ $1 = monitor ] && [ ! -e $dir/up ] && exit 7\nexit 0";
    let spec = node.install_agent("Mount", script);
    let uninstall_agent = || fs::remove_file(node.temp_path("ocf/resource.d/test/Mount")).unwrap();
    let run_action = async |executor: &Executor, action| {
        executor
            .run(&spec, action, &ActionContext { is_probe: true, ..ActionContext::default() })
            .await
    };
    let first = &node.executor;
    assert_eq!(run_action(first, Action::Start).await.status, Status::Ok);
    uninstall_agent();
    // The record of the start is on disk, so a second executor must give the same answers. Such an
    // executor exists after a restart, and in the guard's stop command.
    let restarted = Executor::new(executor_settings(node.dir.path())).unwrap();
    for executor in [first, &restarted] {
        for action in [Action::Stop, Action::Monitor] {
            let outcome = run_action(executor, action).await;
            assert_eq!(outcome.status, Status::Error, "{action}: {outcome}");
            assert!(outcome.reason.contains("may still"), "{outcome}");
        }
    }

    node.install_agent("Mount", script);
    assert_eq!(run_action(&restarted, Action::Stop).await.status, Status::Ok);
    uninstall_agent();
    assert_eq!(run_action(first, Action::Monitor).await.status, Status::NotInstalled);
    // A start that fails because the agent is missing must not mark the resource as possibly
    // running.
    assert_eq!(run_action(first, Action::Start).await.status, Status::NotInstalled);
    assert_eq!(run_action(first, Action::Monitor).await.status, Status::NotInstalled);

    // A resource also counts as possibly running if it was started externally and a monitor has
    // seen it.
    node.install_agent("Mount", script);
    fs::write(node.temp_path("up"), "").unwrap();
    assert_eq!(run_action(first, Action::Monitor).await.status, Status::Ok);
    uninstall_agent();
    assert_eq!(run_action(&restarted, Action::Monitor).await.status, Status::Error);
}

#[tokio::test]
async fn not_installed_is_no_proof_for_a_started_resource() {
    let node = test_node();
    let spec = node.install_agent("Mount", "[ $1 = start ] || exit 5");
    let context = ActionContext::default();
    let outcome = node.executor.run(&spec, Action::Stop, &context).await;
    assert!(node.executor.outcome_proves_unusable(&spec, &outcome));
    assert!(node.executor.run(&spec, Action::Start, &context).await.is_ok());
    let restarted = Executor::new(executor_settings(node.dir.path())).unwrap();
    assert!(!restarted.outcome_proves_unusable(&spec, &outcome));
}

#[tokio::test]
async fn actions_of_one_resource_run_serially_in_order() {
    let node = test_node();
    let spec = node.install_agent(
        "Order",
        "mkdir $dir/lock || { echo overlap >> $dir/log; exit 1; }\nsleep 0.05\n\
         echo $OCF_RESKEY_n >> $dir/log; rmdir $dir/lock",
    );
    let runs = (0..8).map(|n| {
        let (executor, spec) = (node.executor.clone(), spec.clone().with_param("n", n.to_string()));
        async move { executor.run(&spec, Action::Start, &ActionContext::default()).await }
    });
    let outcomes = futures::future::join_all(runs).await;
    assert!(outcomes.iter().all(tierce_executor::Outcome::is_ok), "{outcomes:?}");
    let log = fs::read_to_string(node.temp_path("log")).unwrap();
    assert_eq!(log, "0\n1\n2\n3\n4\n5\n6\n7\n");
}

#[tokio::test]
async fn parallel_limit_applies_to_starts_but_not_stops() {
    let node = test_node_with(|s| s.max_parallel_actions = 2);
    let script = "[ $1 = stop ] && exit 0\nmkdir -p $dir/now; touch $dir/now/$$\n\
                  ls $dir/now | wc -l >> $dir/counts; sleep 0.4; rm $dir/now/$$";
    let specs: Vec<ResourceSpec> =
        (0..6).map(|n| node.install_agent(&format!("P{n}"), script)).collect();
    let context = ActionContext::default();
    let starts = specs.iter().map(|s| node.executor.run(s, Action::Start, &context));
    let stop = async {
        let other = node.install_agent("Other", script);
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.executor.run(&other, Action::Stop, &ActionContext::default()).await;
        node.read_pids("counts").len()
    };
    let (outcomes, started_when_stopped) =
        futures::future::join(futures::future::join_all(starts), stop).await;
    assert!(outcomes.iter().all(tierce_executor::Outcome::is_ok), "{outcomes:?}");
    let counts = node.read_pids("counts");
    assert_eq!(counts.len(), 6);
    assert!(counts.iter().all(|n| *n <= 2), "{counts:?}");
    assert!(started_when_stopped < 6, "the stop waited for all the starts");
}

#[tokio::test]
async fn stop_cancels_running_and_queued_monitors() {
    let node = test_node();
    let spec =
        node.install_agent("Mon", "[ $1 = stop ] && exit 0; touch $dir/monitoring; sleep 600");
    let monitor = || {
        let (executor, spec) = (node.executor.clone(), spec.clone());
        async move { executor.run(&spec, Action::Monitor, &ActionContext::default()).await }
    };
    let monitors = tokio::spawn(futures::future::join(monitor(), monitor()));
    wait_for_async("the monitor runs", WAIT_TIMEOUT, async || {
        node.temp_path("monitoring").exists()
    })
    .await;
    let start = Instant::now();
    let stopped = node.executor.run(&spec, Action::Stop, &ActionContext::default()).await;
    assert!(stopped.is_ok(), "{stopped}");
    assert!(start.elapsed() < Duration::from_secs(5));
    let (first, second) = monitors.await.unwrap();
    assert!(first.cancelled && second.cancelled, "{first:?} {second:?}");
    assert_ne!(first.status, Status::NotRunning, "a cancelled monitor must not report a stop");
}

#[tokio::test]
async fn next_action_waits_for_cancelled_start_to_exit() {
    let node = test_node();
    let spec = node.install_agent(
        "Slow",
        "[ $1 = stop ] && exit 0\necho $$ > $dir/pids\ntrap 'sleep 0.3; exit 1' TERM\n\
         while :; do sleep 0.05; done",
    );
    let start = {
        let (executor, spec) = (node.executor.clone(), spec.clone());
        tokio::spawn(
            async move { executor.run(&spec, Action::Start, &ActionContext::default()).await },
        )
    };
    wait_for_async("the agent runs", WAIT_TIMEOUT, async || !node.read_pids("pids").is_empty())
        .await;
    node.executor.cancel_actions("slow");
    let stopped = node.executor.run(&spec, Action::Stop, &ActionContext::default()).await;
    assert!(stopped.is_ok(), "a cancel must not affect later actions: {stopped}");
    assert!(
        !is_alive(node.read_pids("pids")[0]),
        "the stop began while the start was still running"
    );
    assert!(start.await.unwrap().cancelled);
}

#[tokio::test]
async fn dropping_future_kills_action_before_next_one_runs() {
    let node = test_node();
    let spec =
        node.install_agent("Drop", "[ $1 = stop ] && exit 0; echo $$ > $dir/pids; sleep 600");
    {
        let context = ActionContext::default();
        let run = node.executor.run(&spec, Action::Start, &context);
        tokio::select! {
            _ = run => panic!("the start returned early"),
            () = wait_for_async("agent runs", WAIT_TIMEOUT, async || {
                !node.read_pids("pids").is_empty()
            }) => {}
        }
    }
    assert!(node.executor.run(&spec, Action::Stop, &ActionContext::default()).await.is_ok());
    assert_eq!(
        common::process_state(node.read_pids("pids")[0]),
        None,
        "neither alive nor a zombie"
    );
}

#[test]
fn runtime_shutdown_kills_and_reaps_agent() {
    let node = test_node();
    let spec = node.install_agent("Gone", "echo $$ > $dir/pids; sleep 600");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (executor, spec) = (node.executor.clone(), spec.clone());
        tokio::spawn(
            async move { executor.run(&spec, Action::Start, &ActionContext::default()).await },
        );
        wait_for_async("the agent runs", WAIT_TIMEOUT, async || !node.read_pids("pids").is_empty())
            .await;
    });
    drop(runtime);
    let pid = node.read_pids("pids")[0];
    Wait::new("the process is reaped", Duration::from_secs(10))
        .with_diagnostics(|| format!("{:?}", common::process_state(pid)))
        .until(|| !is_alive(pid) && zombie_children().is_empty());
}

#[test]
fn settings_out_of_bounds_are_refused() {
    for limit in [0, limits::MAX_PARALLEL_ACTIONS + 1] {
        let mut settings = Settings::new("node1");
        settings.max_parallel_actions = limit;
        assert!(Executor::new(settings).is_err());
    }
    assert!(Executor::new(Settings::new("")).is_err());
}

#[tokio::test]
async fn start_is_refused_if_resource_record_cannot_be_written() {
    let node = test_node();
    let spec = node.install_agent("Touch", "touch $HA_RSCTMP/started");
    std::fs::write(node.temp_path("rsctmp/tierce-records"), "not a directory").unwrap();
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert!(outcome.reason.starts_with("cannot record the start"), "{outcome}");
    assert!(!outcome.is_ok() && !node.temp_path("rsctmp/started").exists());
}

#[tokio::test]
async fn password_printed_by_failing_agent_is_masked() {
    let node = test_node();
    let mut spec = node.install_agent("Leak", "echo \"bad $OCF_RESKEY_password\" >&2\nexit 1");
    spec.params.insert("password".to_owned(), "hunter2".to_owned());
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.summary(), "error: bad ***");
}
