//! Runs each scenario in a child process with its own network, mounts, processes and cgroup.

use std::fs::{self, File};
use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{env, thread};

use anyhow::{Result, bail, ensure};

use crate::Cli;
use crate::machine::{capture_output, script_path};

/// The overlay layer with the installed package, relative to the log directory.
const PACKAGE_OVERLAY_DIR: &str = "package";
const TRANSCRIPT_TAIL_LINES: usize = 59;
const JOURNAL_TAIL_LINES: usize = 40;

pub(crate) struct ScenarioPaths {
    /// The layers of each machine's root, in the syntax of overlayfs.
    pub(crate) overlay_lower_dirs: String,
    pub(crate) log_dir: PathBuf,
}

impl ScenarioPaths {
    pub(crate) fn new(cli: &Cli, scenario: &str) -> Result<Self> {
        let (image, layer) =
            (absolute(&cli.image_dir)?, absolute(cli.log_dir.join(PACKAGE_OVERLAY_DIR))?);
        Ok(Self {
            overlay_lower_dirs: format!("{}/upper:{}/root", layer.display(), image.display()),
            log_dir: cli.log_dir.join(Path::new(scenario).file_stem().unwrap_or_default()),
        })
    }
}

/// Runs all `scenarios`, and fails if one of them has failed.
pub(crate) fn install_and_run_scenarios(cli: &Cli, scenarios: &[&str]) -> Result<()> {
    let layer = cli.log_dir.join(PACKAGE_OVERLAY_DIR);
    let mut install = Command::new("unshare");
    install.args(["--mount", "--pid", "--net", "--fork"]).arg(script_path("install.sh"));
    capture_output(install.args([
        absolute(&cli.image_dir)?,
        absolute(&cli.package)?,
        absolute(&layer)?,
        absolute(&cli.lab_package)?,
    ]))?;

    let (next, failures) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let worker = || {
        while let Some(name) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            println!("{name}: started");
            let started = Instant::now();
            match run_sandboxed(cli, name) {
                Ok(()) => println!("{name}: passed in {:.0?}", started.elapsed()),
                Err(error) => {
                    println!("FAILED: {name}: {error:#}");
                    failures.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..cli.jobs.get() {
            scope.spawn(worker);
        }
    });
    fs::remove_dir_all(layer)?;
    let failures = failures.into_inner();
    ensure!(failures == 0, "{failures} of {} scenarios have failed", scenarios.len());
    Ok(())
}

/// The child prints its results to standard output, and its transcript to standard error.
fn run_sandboxed(cli: &Cli, name: &str) -> Result<()> {
    let logs = ScenarioPaths::new(cli, name)?.log_dir;
    fs::create_dir_all(&logs)?;
    let transcript = logs.join("transcript.log");
    let status = Command::new(script_path("sandbox.sh"))
        .arg(env::current_exe()?)
        .args(["--sandboxed", name])
        .args(env::args_os().skip(1))
        .stderr(File::create(&transcript)?)
        .status()?;
    if status.success() {
        return Ok(());
    }
    let text = fs::read_to_string(transcript)?;
    let transcript = join_last(&text.lines().collect::<Vec<_>>(), TRANSCRIPT_TAIL_LINES);
    let journals = merge_journal_tails(&logs)?;
    bail!("{} has the transcript and the journals\n{transcript}\n{journals}", logs.display())
}

/// A command often fails because of another machine, and a CI run keeps only the output.
fn merge_journal_tails(log_dir: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in fs::read_dir(log_dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "log") && !path.ends_with("transcript.log") {
            text += &String::from_utf8_lossy(&fs::read(path)?);
        }
    }
    // Each entry begins with its time, and names its process as `name[pid]`.
    let mut lines: Vec<_> = text.lines().filter(|line| line.contains("]: ")).collect();
    lines.sort_unstable();
    Ok(join_last(&lines, JOURNAL_TAIL_LINES))
}

fn join_last(lines: &[&str], count: usize) -> String {
    lines[lines.len().saturating_sub(count)..].join("\n")
}
