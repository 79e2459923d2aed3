//! Runs test cases in parallel. Each worker process has private namespaces, which vanish when it
//! exits.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, ensure};

use crate::worker::{CaseResult, TestCase};

const AGENT_TIMEOUT_ON_RETRY_SECS: u64 = 25;

pub(crate) struct SandboxWorker {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl SandboxWorker {
    fn start() -> anyhow::Result<Self> {
        let mut child = Command::new("unshare")
            .args(["--net", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c"])
            .args([include_str!("sandbox.sh"), "sandbox"])
            .arg(std::env::current_exe()?)
            .arg(include_str!("forkserver.py"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting unshare")?;
        let stdout = BufReader::new(child.stdout.take().context("no output")?);
        Ok(Self { child, stdout })
    }

    fn run_case(&mut self, case: &TestCase) -> anyhow::Result<CaseResult> {
        let input = self.child.stdin.as_mut().context("no input")?;
        writeln!(input, "{}", serde_json::to_string(case)?)?;
        let mut line = String::new();
        ensure!(self.stdout.read_line(&mut line)? > 0, "the worker ended in {}", case.name());
        Ok(serde_json::from_str(&line)?)
    }

    /// Retries once with longer timeouts if `should_retry` returns `true`, because an agent can
    /// time out on a loaded host. A false "dead" verdict or the switching of a wrong plug is never
    /// retried.
    pub(crate) fn run_with_retry(
        &mut self,
        case: &TestCase,
        should_retry: impl Fn(&CaseResult) -> bool,
    ) -> anyhow::Result<CaseResult> {
        let result = self.run_case(case)?;
        if !should_retry(&result) || result.has_false_dead_verdict() || result.switched_other_plug {
            return Ok(result);
        }
        self.run_case(&TestCase { timeout_secs: AGENT_TIMEOUT_ON_RETRY_SECS, ..case.clone() })
    }
}

impl Drop for SandboxWorker {
    fn drop(&mut self) {
        // `wait` first closes the worker's stdin, which makes the worker exit.
        let _ = self.child.wait();
    }
}

/// Uses up to `jobs` sandboxes and requires root. The order of the results is unspecified.
pub(crate) fn map_in_parallel_sandboxes<T: Sync, R: Send>(
    tasks: &[T],
    jobs: usize,
    work: impl Fn(&mut SandboxWorker, &T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    ensure!(nix::unistd::geteuid().is_root(), "the devices need namespaces; run this as root");
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut worker = SandboxWorker::start()?;
        let claimed = std::iter::from_fn(|| tasks.get(next.fetch_add(1, Ordering::Relaxed)));
        claimed.map(|task| work(&mut worker, task)).collect::<anyhow::Result<Vec<R>>>()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.min(tasks.len())).map(|_| scope.spawn(worker)).collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().ok().context("a thread panicked")??);
        }
        Ok(results)
    })
}
