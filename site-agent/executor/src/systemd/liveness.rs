//! Finds out whether a unit has ended, while systemd does not answer.

use std::path::Path;

use super::unit::{mount_point, split_stem_and_type};
use crate::membership::RegistryMembership;

/// Checks systemd's invocation link on tmpfs, which works without D-Bus. A missing link does not
/// prove a complete stop.
pub(super) fn has_service_exited(unit: &str) -> bool {
    let link = format!("/run/systemd/units/invocation:{unit}");
    split_stem_and_type(unit).1 == "service" && !Path::new(&link).is_symlink()
}

/// A systemd that hangs removes no invocation link, so only the kernel knows of an exit.
pub(super) fn has_empty_cgroup(membership: RegistryMembership<'_>) -> bool {
    let cgroup = membership.load_registry_entry().and_then(|entry| entry.cgroup);
    cgroup.is_some_and(|cgroup| matches!(cgroup.is_populated(), Ok(false)))
}

/// Returns `false` for other types of unit, and if the mount table cannot tell.
pub(super) fn is_unmounted(unit: &str) -> bool {
    // systemd and the kernel escape special characters differently.
    let is_plain = |dir: &String| !dir.contains('\\') && !dir.ends_with('/');
    let Some(dir) = mount_point(unit).filter(is_plain) else { return false };
    std::fs::read_to_string("/proc/1/mounts")
        .is_ok_and(|table| table.lines().all(|line| line.split(' ').nth(1) != Some(dir.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_that_the_table_lacks_is_unmounted() {
        assert!(is_unmounted(r"srv-no\x2dsuch.mount"));
        for unit in ["proc.mount", "-.mount", r"a\x20b.mount", "srv.swap"] {
            assert!(!is_unmounted(unit), "{unit}");
        }
    }
}
