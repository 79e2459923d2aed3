//! Temporary directories with cleanup, and readers for growing log files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::disk::unmount_below;
use crate::error::{Result, RigError};
use crate::limits::LOG_TAIL_LINES;
use crate::machine::{is_alive, lock_running_machines, remove_cgroups};

/// The signal handler cleans up only in these directories and in the default temporary one.
const TEMP_ROOTS_TO_CLEAN: [&str; 2] = ["/tmp", "/dev/shm"];
/// In a directory's name, the PID of the creating process follows this prefix, so that orphaned
/// directories can be recognized.
const TEMP_DIR_PREFIX: &str = "tierce-rig-";

fn process_dir_prefix() -> String {
    format!("{TEMP_DIR_PREFIX}{}-", std::process::id())
}

/// The directory's name starts with `tierce-rig-PID-` followed by `label`. Cleanup after a signal
/// or a crash finds the directory by that prefix.
pub fn create_temp_dir(label: &str) -> Result<TempDir> {
    create_temp_dir_in(&std::env::temp_dir(), label)
}

pub fn create_temp_dir_in(parent: &Path, label: &str) -> Result<TempDir> {
    let prefix = process_dir_prefix() + label;
    let result = tempfile::Builder::new().prefix(&prefix).tempdir_in(parent);
    result.map_err(RigError::io(format!("creating a directory in {}", parent.display())))
}

/// Removes the directories with this label whose owning process no longer exists.
pub(crate) fn remove_orphaned_dirs(label: &str) {
    let parent = std::env::temp_dir();
    for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let rest = name.strip_prefix(TEMP_DIR_PREFIX).and_then(|rest| rest.split_once('-'));
        let Some((owner, rest)) = rest else { continue };
        let is_dead = |pid| !is_alive(Pid::from_raw(pid));
        if rest.starts_with(label) && owner.parse().is_ok_and(is_dead) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

/// On SIGINT or SIGTERM, removes this process's machines and temporary directories, and exits. Must
/// be called before any other thread starts, so that all threads inherit the signal mask.
pub fn install_signal_cleanup() -> Result<()> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block().map_err(RigError::io("blocking signals"))?;
    let waiter = std::thread::Builder::new().name("signals".to_owned());
    let waiter = waiter.spawn(move || {
        let Ok(signal) = signals.wait() else { return };
        let (machines, dirs) = (lock_running_machines(), process_temp_dirs());
        // Thaw the disks first, because a process that waits for one cannot die.
        for dir in &dirs {
            unmount_below(dir);
        }
        for (init, run_device) in machines.iter() {
            let _ = kill(*init, Signal::SIGKILL);
            remove_cgroups(*run_device);
        }
        for dir in dirs {
            let _ = std::fs::remove_dir_all(dir);
        }
        std::process::exit(128 + signal as i32);
    });
    waiter.map(drop).map_err(RigError::io("spawning the signal thread"))
}

fn process_temp_dirs() -> Vec<PathBuf> {
    let roots = TEMP_ROOTS_TO_CLEAN.iter().map(PathBuf::from).chain([std::env::temp_dir()]);
    let entries = roots.flat_map(std::fs::read_dir).flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&process_dir_prefix()))
        .map(|entry| entry.path())
        .collect()
}

/// Follows a file that another process appends to, like `tail -f`.
#[derive(Clone, Debug)]
pub struct LineFollower {
    path: PathBuf,
    offset: u64,
    partial_line: Vec<u8>,
}

impl LineFollower {
    /// The file need not exist yet.
    pub fn from_start(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), offset: 0, partial_line: Vec::new() }
    }

    pub fn from_end(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let offset = path.metadata().map_or(0, |m| m.len());
        Self { path, offset, partial_line: Vec::new() }
    }

    /// Holds back an incomplete last line. Returns no lines if the file cannot be read.
    pub fn read_new_lines(&mut self) -> Vec<String> {
        let mut read = || -> std::io::Result<()> {
            let mut file = File::open(&self.path)?;
            file.seek(SeekFrom::Start(self.offset))?;
            self.offset += file.read_to_end(&mut self.partial_line)? as u64;
            Ok(())
        };
        if read().is_err() {
            return Vec::new();
        }
        let Some(end) = self.partial_line.iter().rposition(|b| *b == b'\n') else {
            return Vec::new();
        };
        let partial = self.partial_line.split_off(end + 1);
        let complete = std::mem::replace(&mut self.partial_line, partial);
        String::from_utf8_lossy(&complete).lines().map(str::to_owned).collect()
    }
}

/// Formats the end of a log for an error message. Keeps only the last three of any lines that
/// differ only in their digits, so that repetition cannot hide the cause.
pub(crate) fn log_tail(path: &Path) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut counts = BTreeMap::new();
    let deduplicated = text.lines().rev().filter(|line| {
        let count = counts.entry(line.replace(char::is_numeric, "")).or_insert(0);
        *count += 1;
        *count <= 3
    });
    let mut lines: Vec<&str> = deduplicated.take(LOG_TAIL_LINES).collect();
    lines.reverse();
    format!("\n--- {}\n{}", path.display(), lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn log_tail_keeps_line_before_repeated_messages() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "the cause").unwrap();
        for n in 0..1_000 {
            writeln!(file, "[{n}] refused").unwrap();
        }
        let output = log_tail(file.path());
        assert!(
            output.ends_with("the cause\n[997] refused\n[998] refused\n[999] refused"),
            "{output}"
        );
    }

    #[test]
    fn follower_returns_each_complete_line_once() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut lines = LineFollower::from_start(file.path());
        assert!(lines.read_new_lines().is_empty());
        file.write_all(b"one\ntw").unwrap();
        assert_eq!(lines.read_new_lines(), ["one"]);
        let mut late = LineFollower::from_end(file.path());
        file.write_all(b"o\nthree\n").unwrap();
        assert_eq!(lines.read_new_lines(), ["two", "three"]);
        assert_eq!(late.read_new_lines(), ["o", "three"]);
    }
}
