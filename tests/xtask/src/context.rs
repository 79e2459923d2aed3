//! The settings of a run, and the context through which a part runs its commands.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use crate::process::{CHILD_POLL_INTERVAL, InterruptFlag, ProcessGroupChild};
use crate::report::{PartOutcome, SkippedTest};

#[derive(Default)]
pub(crate) struct RunSettings {
    /// Always an absolute path.
    pub(crate) target_dir: PathBuf,
    pub(crate) log_dir: PathBuf,
    /// Turns missing privileges or programs into failures instead of skips.
    pub(crate) is_strict: bool,
    pub(crate) is_root: bool,
    /// The arguments that follow a command, as in `tests/run sim --seed 1`. Empty if the command
    /// line names no command.
    pub(crate) command_args: Vec<String>,
    /// The seed for the randomized tests of `tests/run long`. Zero in all other runs.
    pub(crate) long_run_seed: u32,
    /// The number of repetitions, if it differs from the default of a piece of `tests/run long`.
    pub(crate) long_run_count: Option<u32>,
    pub(crate) soak_minutes: Option<u32>,
    pub(crate) soak_size_mib: Option<u32>,
    pub(crate) interrupt_flag: InterruptFlag,
}

impl RunSettings {
    pub(crate) fn from_env() -> io::Result<Self> {
        let is_set = |name, value| std::env::var(name).as_deref() == Ok(value);
        let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
        let target = std::path::absolute(target)?;
        Ok(Self {
            log_dir: target.join("logs"),
            target_dir: target,
            is_strict: is_set("CI", "true") || is_set("TIERCE_TESTS_STRICT", "1"),
            is_root: nix::unistd::geteuid().is_root(),
            ..Self::default()
        })
    }

    /// Returns the path of a part's log, or of another file of that part.
    pub(crate) fn part_file_path(&self, part: &str, extension: &str) -> PathBuf {
        self.log_dir.join(format!("{part}.{extension}"))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The output goes to the log and to standard output.
    Foreground,
    /// The output goes only to the log.
    Background,
    /// Like `Background`, at the lowest priority.
    Idle,
}

/// The state of one running `Part`. Commands started through it get the part's log, priority and
/// deadline.
pub(crate) struct PartContext<'a> {
    pub(crate) settings: &'a RunSettings,
    pub(crate) part_name: &'static str,
    pub(crate) outcome: RefCell<PartOutcome>,
    lane: Lane,
    deadline: Option<Instant>,
    /// Children write directly to this file. With a pipe, a leftover daemon could keep the pipe
    /// open and block the run.
    log: File,
    log_reader: File,
}

impl<'a> PartContext<'a> {
    pub(crate) fn new(
        settings: &'a RunSettings,
        name: &'static str,
        lane: Lane,
        deadline: Option<Instant>,
    ) -> io::Result<Self> {
        fs::create_dir_all(&settings.log_dir)?;
        let path = settings.part_file_path(name, "log");
        File::create(settings.part_file_path(name, "skips"))?;
        File::create(&path)?;
        let (log, log_reader) = (File::options().append(true).open(&path)?, File::open(&path)?);
        Ok(Self {
            settings,
            part_name: name,
            outcome: RefCell::default(),
            lane,
            deadline,
            log,
            log_reader,
        })
    }

    pub(crate) fn target_path(&self, path: &str) -> PathBuf {
        self.settings.target_dir.join(path)
    }

    /// Returns `<log_dir>/<part_name>.<extension>`.
    pub(crate) fn part_file_path(&self, extension: &str) -> PathBuf {
        self.settings.part_file_path(self.part_name, extension)
    }

    /// `line` is the name of a release binary, followed by space-separated arguments.
    pub(crate) fn release_binary_command(&self, line: &str) -> Command {
        let (name, args) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = Command::new(self.target_path("release").join(name));
        command.args(args.split_whitespace());
        command
    }

    /// Runs a command to its end. Fails on any exit code but 0, a signal, or the part's deadline.
    pub(crate) fn run(&self, command: &mut Command) -> Result<()> {
        self.run_with_stdout_to(command, self.log.try_clone()?)
    }

    /// Runs each line as a `release_binary_command`, even after a failure. Returns the first error.
    pub(crate) fn run_release_binaries(&self, lines: &[&str]) -> Result<()> {
        let results: Vec<_> =
            lines.iter().map(|line| self.run(&mut self.release_binary_command(line))).collect();
        results.into_iter().collect()
    }

    /// Like `run`, but returns the command's standard output.
    pub(crate) fn capture_stdout(&self, command: &mut Command) -> Result<String> {
        let path = self.part_file_path("stdout");
        self.run_with_stdout_to(command, File::create(&path)?)?;
        Ok(fs::read_to_string(path)?.trim_end().to_owned())
    }

    /// Replaces the runner's process, so that `command` gets the terminal and sets the exit code.
    pub(crate) fn exec(&self, command: &mut Command) -> Result<()> {
        let error = self.add_skip_env_vars(command).exec();
        Err(error).with_context(|| format!("starting {}", command.get_program().display()))
    }

    /// Records that the part cannot run on this machine. `missing` names what it lacks, and
    /// `remedy` says how to get that.
    pub(crate) fn skip_or_fail_if_strict(&self, missing: &str, remedy: &str) -> Result<()> {
        ensure!(!self.settings.is_strict, "it needs {missing}; next: {remedy}");
        self.skip_even_if_strict(missing, remedy);
        Ok(())
    }

    /// For prerequisites that even a CI machine may lack, such as the advisory database of
    /// cargo-deny.
    pub(crate) fn skip_even_if_strict(&self, missing: &str, remedy: &str) {
        self.outcome.borrow_mut().skips.push(SkippedTest::new(self.part_name, missing, remedy));
    }

    fn add_skip_env_vars<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        if self.settings.is_strict {
            command.env("TIERCE_TESTS_STRICT", "1");
        }
        command.env("TIERCE_SKIP_LOG", self.part_file_path("skips"))
    }

    fn run_with_stdout_to(&self, command: &mut Command, stdout: File) -> Result<()> {
        let argv = [command.get_program()].into_iter().chain(command.get_args());
        let line = argv.map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ");
        self.fail_if_interrupted_or_timed_out()?;
        writeln!(&self.log, "$ {line}")?;
        self.echo_new_output(io::stderr());
        let (idle, stderr) = (self.lane == Lane::Idle, self.log.try_clone()?);
        let mut child =
            ProcessGroupChild::spawn(self.add_skip_env_vars(command), idle, stdout, stderr)?;
        loop {
            std::thread::sleep(CHILD_POLL_INTERVAL);
            let exit = child.try_wait()?;
            self.echo_new_output(io::stdout());
            if let Some((status, cpu_time)) = exit {
                self.outcome.borrow_mut().cpu_time += cpu_time;
                if !status.success() {
                    writeln!(&self.log, "FAILED: {status}")?;
                    anyhow::bail!("{line:.150}: {status}");
                }
                return Ok(());
            }
            self.fail_if_interrupted_or_timed_out()?;
        }
    }

    fn fail_if_interrupted_or_timed_out(&self) -> Result<()> {
        ensure!(self.settings.interrupt_flag.received_signal().is_none(), "interrupted");
        ensure!(self.deadline.is_none_or(|end| Instant::now() < end), "time limit exceeded");
        Ok(())
    }

    /// Copies the unread end of the log to `output`, but only in the foreground lane. Write errors
    /// are ignored, so that a closed terminal does not fail a test.
    fn echo_new_output(&self, mut output: impl io::Write) {
        let mut bytes = Vec::new();
        if self.lane == Lane::Foreground && (&self.log_reader).read_to_end(&mut bytes).is_ok() {
            let _ = output.write_all(&bytes).and_then(|()| output.flush());
        }
    }
}

pub(crate) fn recreate_dir(path: &Path) -> io::Result<()> {
    if path.exists() {
        fs::remove_dir_all(path)?;
    }
    fs::create_dir_all(path)
}
