use tempfile::TempDir;

use super::*;
use crate::process::parse_command;

fn test_runner(strict: bool) -> (PartRunner, TempDir) {
    let dir = TempDir::new().unwrap();
    (
        PartRunner::new(RunSettings {
            log_dir: dir.path().into(),
            is_strict: strict,
            ..RunSettings::default()
        }),
        dir,
    )
}

fn run_shell(cx: &PartContext<'_>, script: &str) -> Result<()> {
    cx.run(parse_command("sh -c").arg(script).current_dir(&cx.settings.log_dir))
}

fn append_name_to_trace(cx: &PartContext<'_>) -> Result<()> {
    run_shell(cx, &format!("echo {} >>trace", cx.part_name))
}

fn read_file(dir: &TempDir, name: &str) -> String {
    fs::read_to_string(dir.path().join(name)).unwrap()
}

#[test]
fn a_failure_stops_only_its_dependents() {
    const BROKEN: Part = Part::new("broken", "", |cx| run_shell(cx, "echo cause >&2; exit 3"));
    let dependent = Part::new("dependent", "", append_name_to_trace).with_prerequisites(&[&BROKEN]);
    let (runner, dir) = test_runner(false);
    runner.run_lane(&[&dependent, &Part::new("other", "", append_name_to_trace)], Lane::Background);
    assert_eq!(read_file(&dir, "trace"), "other\n");
    assert!(read_file(&dir, "broken.log").contains("\ncause\n"));
    assert_eq!(runner.finish_with_summary(""), ExitCode::FAILURE);
}

#[test]
fn lanes_wait_for_one_run_of_a_shared_prerequisite() {
    const BUILD: Part = Part::new("build", "", |cx| run_shell(cx, "sleep 0.3; echo build >>trace"));
    let [a, b] = ["a", "b"]
        .map(|name| Part::new(name, "", append_name_to_trace).with_prerequisites(&[&BUILD]));
    let (runner, dir) = test_runner(false);
    runner.run_stage(&[(Lane::Background, &[&a]), (Lane::Background, &[&b])]);
    assert!(["build\na\nb\n", "build\nb\na\n"].contains(&read_file(&dir, "trace").as_str()));
    assert_eq!(runner.finish_with_summary(""), ExitCode::SUCCESS);
}

#[test]
fn missing_root_skips_part_or_fails_in_strict_mode() {
    for (strict, verdict) in [(false, "skipped"), (true, "FAILED")] {
        let (runner, dir) = test_runner(strict);
        let outcome = runner.run_part_once(
            &Part::new("rig", "", append_name_to_trace).requiring_root(),
            Lane::Background,
        );
        assert_eq!(outcome.verdict(), verdict);
        assert!(!dir.path().join("trace").exists());
    }
}

#[test]
fn child_processes_can_report_skips() {
    let (runner, _dir) = test_runner(false);
    for part in [
        Part::new("test", "", |cx| run_shell(cx, r#"printf 'a b\tc\td\n' >>"$TIERCE_SKIP_LOG""#)),
        Part::new("script", "", |cx| run_shell(cx, "echo SKIPPED: no mirror")),
    ] {
        assert_eq!(runner.run_part_once(&part, Lane::Background).counts().skipped, 1);
    }
}

#[test]
fn timed_out_job_lets_its_descendant_processes_clean_up() {
    const SCRIPT: &str = "trap wait TERM
        (trap 'sleep 0.2; echo stopped >trace' TERM; sleep 100 & wait) & wait";
    let part = Part::new("hang", "", |cx| run_shell(cx, SCRIPT));
    let (runner, dir) = test_runner(false);
    let outcome =
        runner.run_part_once(&part.with_time_limit(Duration::from_secs(5)), Lane::Background);
    assert_eq!(outcome.error.as_deref(), Some("time limit exceeded"));
    assert_eq!(read_file(&dir, "trace"), "stopped\n");
}
