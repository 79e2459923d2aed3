//! Helpers that create recorders and re-run a test function as a child process.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tierce_trace::{Recorder, RecorderOptions};

const CHILD_DIR_ENV: &str = "TIERCE_TEST_CHILD_DIR";

pub fn child_test_command(test_name: &str, dir: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", test_name, "--nocapture", "--test-threads=1"])
        .env(CHILD_DIR_ENV, dir)
        .env_remove("TIERCE_LOG")
        .stdin(Stdio::null());
    command
}

/// Returns `None` unless this process was started by `child_test_command`.
pub fn dir_from_parent_test() -> Option<PathBuf> {
    std::env::var_os(CHILD_DIR_ENV).map(PathBuf::from)
}

pub fn create_small_recorder(process: &str, dir: &Path) -> Recorder {
    Recorder::create(RecorderOptions { ring_bytes: 64 << 10, ..RecorderOptions::new(process, dir) })
        .unwrap()
}
