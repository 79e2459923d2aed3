//! Runs cells in parallel. Each worker has its own namespaces, which end with it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, ensure};

use crate::worker::{Cell, Row};

/// The agent's timeouts on the second try, in seconds.
const PATIENT: u64 = 25;

pub(crate) struct Worker {
    child: Child,
    rows: BufReader<ChildStdout>,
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
        let rows = BufReader::new(child.stdout.take().context("no output")?);
        Ok(Self { child, rows })
    }

    fn once(&mut self, cell: &Cell) -> anyhow::Result<Row> {
        let input = self.child.stdin.as_mut().context("no input")?;
        writeln!(input, "{}", serde_json::to_string(cell)?)?;
        let mut line = String::new();
        ensure!(self.rows.read_line(&mut line)? > 0, "the worker ended in {}", cell.name());
        Ok(serde_json::from_str(&line)?)
    }

    /// Runs a cell. A busy machine can make an agent time out, which hides what the cell should
    /// show. So a row that `incomplete` rejects gets a second try, with longer timeouts.
    pub(crate) fn run(
        &mut self,
        cell: &Cell,
        incomplete: impl Fn(&Row) -> bool,
    ) -> anyhow::Result<Row> {
        let row = self.once(cell)?;
        if !incomplete(&row) || row.false_dead() || row.harmed {
            return Ok(row);
        }
        self.once(&Cell { timeout: PATIENT, ..cell.clone() })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // This closes the worker's input first, which ends it.
        let _ = self.child.wait();
    }
}

/// Does the work for each task, on up to `jobs` workers. The results are in no order.
pub(crate) fn each<T: Sync, R: Send>(
    tasks: &[T],
    jobs: usize,
    work: impl Fn(&mut Worker, &T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    ensure!(nix::unistd::geteuid().is_root(), "the devices need namespaces; run this as root");
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut worker = Worker::start()?;
        let mine = std::iter::from_fn(|| tasks.get(next.fetch_add(1, Ordering::Relaxed)));
        mine.map(|task| work(&mut worker, task)).collect::<anyhow::Result<Vec<R>>>()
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
