//! Restricts the files that the process can reach, and forbids new TCP connections and listeners.
//!
//! The process may read and write the data directory, and the directories of the flight recorder,
//! the boot markers and the control socket. It may read what is needed to resolve the names of join
//! servers, and the source of random numbers. Everything else is out of reach, even for root. That
//! includes the system's certificates, because only the tenants' own authorities are trusted.

use std::path::PathBuf;

use landlock::{
    ABI, Access, AccessFs, AccessNet, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetStatus,
    path_beneath_rules,
};

use super::HardeningOutcome;

/// Paths that do not exist on this system are skipped.
const READ_ONLY_PATHS: &[&str] = &[
    "/etc/hosts",
    "/etc/host.conf",
    "/etc/resolv.conf",
    "/etc/nsswitch.conf",
    "/etc/gai.conf",
    "/etc/services",
    "/etc/ld.so.cache",
    "/lib",
    "/lib64",
    "/usr/lib",
    "/dev/urandom",
    "/proc/sys/kernel/random",
];

#[derive(Debug)]
pub(crate) struct WritableDirs(pub(crate) Vec<PathBuf>);

/// Affects only the calling thread and the threads that it spawns later.
pub(crate) fn apply_landlock(writable_dirs: &WritableDirs) -> HardeningOutcome {
    const STEP_NAME: &str = "landlock";
    // V5 is the newest Landlock version that this code was written for. An older kernel enforces
    // only the restrictions that it supports.
    let abi = ABI::V5;
    let all_but_execute = AccessFs::from_all(abi) & !AccessFs::Execute;
    let read_access = AccessFs::ReadFile | AccessFs::ReadDir;
    let restricted = Ruleset::default()
        .handle_access(AccessFs::from_all(abi))
        .and_then(|r| r.handle_access(AccessNet::BindTcp | AccessNet::ConnectTcp))
        .and_then(Ruleset::create)
        .and_then(|r| r.add_rules(path_beneath_rules(READ_ONLY_PATHS, read_access)))
        .and_then(|r| r.add_rules(path_beneath_rules(&writable_dirs.0, all_but_execute)))
        .and_then(landlock::RulesetCreated::restrict_self);
    let dir_list: Vec<_> = writable_dirs.0.iter().map(|p| p.display().to_string()).collect();
    let dir_list = dir_list.join(", ");
    match restricted.map(|status| status.ruleset) {
        Ok(RulesetStatus::FullyEnforced) => HardeningOutcome::applied(
            STEP_NAME,
            format!("writes only below {dir_list}; opens no TCP socket"),
        ),
        Ok(RulesetStatus::PartiallyEnforced) => HardeningOutcome::applied(
            STEP_NAME,
            format!("writes only below {dir_list}, as far as this kernel supports it"),
        ),
        Ok(RulesetStatus::NotEnforced) => {
            HardeningOutcome::unavailable(STEP_NAME, "not supported by this kernel")
        }
        Err(e) => HardeningOutcome::unavailable(STEP_NAME, e.to_string()),
    }
}
