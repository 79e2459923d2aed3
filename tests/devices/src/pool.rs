//! Runs cells in parallel. Each worker process has private namespaces, which vanish when it exits.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, ensure};

use crate::worker::{CaseResult, TestCase};

const RETRY_TIMEOUT_SECS: u64 = 25;

pub(crate) struct Worker {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Worker {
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

    fn run_once(&mut self, cell: &TestCase) -> anyhow::Result<CaseResult> {
        let input = self.child.stdin.as_mut().context("no input")?;
        writeln!(input, "{}", serde_json::to_string(cell)?)?;
        let mut line = String::new();
        ensure!(self.stdout.read_line(&mut line)? > 0, "the worker ended in {}", cell.name());
        Ok(serde_json::from_str(&line)?)
    }

    /// Retries once with longer timeouts if `incomplete` rejects the result, because an agent can
    /// time out on a loaded host. A safety violation is never retried.
    pub(crate) fn run_with_retry(
        &mut self,
        cell: &TestCase,
        incomplete: impl Fn(&CaseResult) -> bool,
    ) -> anyhow::Result<CaseResult> {
        let row = self.run_once(cell)?;
        if !incomplete(&row) || row.is_false_dead() || row.switched_other_plug {
            return Ok(row);
        }
        self.run_once(&TestCase { timeout_secs: RETRY_TIMEOUT_SECS, ..cell.clone() })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // `wait` first closes the worker's stdin, which makes the worker exit.
        let _ = self.child.wait();
    }
}

/// Uses up to `jobs` sandboxes and requires root. The order of the results is unspecified.
pub(crate) fn map_parallel<T: Sync, R: Send>(
    tasks: &[T],
    jobs: usize,
    work: impl Fn(&mut Worker, &T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    ensure!(nix::unistd::geteuid().is_root(), "the devices need namespaces; run this as root");
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut worker = Worker::start()?;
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
