//! Skips tests that lack privileges, programs or data.
//!
//! A test returns early if a check of this module fails. The check prints the skip, and appends
//! `BINARY_ID TEST_NAME<TAB>what is missing<TAB>how to get it` to the file `$TIERCE_SKIP_LOG`.
//!
//! - With `TIERCE_TESTS_STRICT=1`, missing privileges or programs panic. Missing third-party data
//!   is still a skip.
//! - With `TIERCE_TESTS_QUICK=1`, each test that needs privileges or programs skips, even if it has
//!   them. This overrides strict mode.

use std::env;
use std::fs::OpenOptions;
use std::io::Write as _;

pub const INSTALL_PACKAGES_REMEDY: &str = "install the packages in tests/packages.txt";

/// Records a skip for the first missing prerequisite.
#[must_use]
#[track_caller]
pub fn has_root_and_programs(programs: &[&str]) -> bool {
    has_root() && has_programs(programs)
}

/// Records a skip when it returns false, which it always does in quick mode.
#[must_use]
#[track_caller]
pub fn has_root() -> bool {
    require_or_skip(nix::unistd::geteuid().is_root(), "root", "run the tests as root")
}

/// Returns whether the test may use all `programs`, and records a skip if not.
///
/// Each is a name to find in `PATH`, or the absolute path of any installed file.
#[must_use]
#[track_caller]
pub fn has_programs(programs: &[&str]) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    // This also works for an absolute `name`, because `join` then discards `dir`.
    let is_installed = |name: &str| env::split_paths(&path).any(|dir| dir.join(name).exists());
    programs.iter().all(|name| require_or_skip(is_installed(name), name, INSTALL_PACKAGES_REMEDY))
}

/// Returns true if the test may use `prerequisite`, a privilege, program or host feature. Otherwise
/// records a skip with `remedy`, an instruction in the imperative.
///
/// # Panics
/// In strict mode, if `is_present` is false.
#[must_use]
#[track_caller]
pub fn require_or_skip(is_present: bool, prerequisite: &str, remedy: &str) -> bool {
    if is_env_flag_set("TIERCE_TESTS_QUICK") {
        record_skip(prerequisite, "run tests/run without `quick`");
        return false;
    }
    if !is_present {
        assert!(
            !is_env_flag_set("TIERCE_TESTS_STRICT"),
            "this test needs {prerequisite}: {remedy}"
        );
        record_skip(prerequisite, remedy);
    }
    is_present
}

/// Like `require_or_skip`, for a prerequisite that `tests/run` cannot install, such as third-party
/// data. Strict mode and quick mode have no effect on this check.
#[must_use]
pub fn require_external_or_skip(is_present: bool, prerequisite: &str, remedy: &str) -> bool {
    if !is_present {
        record_skip(prerequisite, remedy);
    }
    is_present
}

fn is_env_flag_set(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| value == "1")
}

fn record_skip(prerequisite: &str, remedy: &str) {
    let fields = [&test_id(), prerequisite, remedy].map(|field| field.replace(['\t', '\n'], " "));
    let line = fields.join("\t") + "\n";
    eprint!("SKIPPED: {line}");
    if let Some(path) = env::var_os("TIERCE_SKIP_LOG").filter(|path| !path.is_empty()) {
        // Append the line with a single write, so that it cannot interleave with the line of a
        // concurrent test.
        let log = OpenOptions::new().create(true).append(true).open(&path);
        log.and_then(|mut log| log.write_all(line.as_bytes()))
            .unwrap_or_else(|error| panic!("cannot append to {}: {error}", path.display()));
    }
}

/// Returns `BINARY_ID TEST_NAME` from nextest's variables. Under `cargo test`, falls back to the
/// package name and the thread name, which is the test's name.
fn test_id() -> String {
    let binary = env::var("NEXTEST_BINARY_ID").or_else(|_| env::var("CARGO_PKG_NAME"));
    let test = env::var("NEXTEST_TEST_NAME").ok();
    let thread = std::thread::current();
    let test = test.as_deref().or(thread.name()).unwrap_or("unknown");
    format!("{} {test}", binary.as_deref().unwrap_or("unknown"))
}
