//! Keeps an edit of `agent.toml` from stopping the services after a crash (decision 0082).
//!
//! A new address needs a claim in the ledger, which can be slow or fail. A reload waits for it
//! while the service runs, but an adoption has only the rest of the old lease. A reload
//! also keeps a removed resource running until its ticket stops, but a new agent would stop it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tierce_config::{Config, DiagnosticLevel, IN_USE_CONFIG_FILE_NAME, check_config};

use crate::address_claims::address_owners;
use crate::runner::{LeaseDeadlineFile, now};

/// A file that exists from an agent's start until its orderly exit. Its errors are ignored, because
/// they must not prevent a start.
pub(super) struct CrashMarker(PathBuf);

impl CrashMarker {
    pub(super) fn new(runtime_dir: &Path) -> Self {
        Self(runtime_dir.join("agent.running"))
    }

    pub(super) fn set(&self) {
        let _ = std::fs::write(&self.0, "");
    }

    pub(super) fn clear(&self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Returns `file` with the tickets of a crashed agent, if its services may still run and `file`
/// adds an address or removes a resource. Other changes may depend on that one, so they wait too.
pub(super) fn restore_previous_tickets(file: &Config, runtime_dir: &Path) -> Option<Config> {
    if !CrashMarker::new(runtime_dir).0.exists() {
        return None;
    }
    let lease_end = LeaseDeadlineFile::open(runtime_dir).1?;
    let previous = Config::load(&runtime_dir.join(IN_USE_CONFIG_FILE_NAME)).ok()?;
    let may_run = now() < lease_end || !previous.tickets_with_freeze_policy().is_empty();
    let owners = address_owners(&file.tickets);
    let claimed = address_owners(&previous.tickets);
    let adds_address = owners.iter().any(|(ip, name)| claimed.get(ip) != Some(name));
    let removes_resource = !resource_ids(&previous).is_subset(&resource_ids(file));
    let is_same_site = previous.data == file.data && previous.site_kind() == file.site_kind();
    if !may_run || !(adds_address || removes_resource) || !is_same_site {
        return None;
    }
    let mut restored = file.clone();
    restored.tickets = previous.tickets;
    let is_valid = check_config(&restored).iter().all(|d| d.level != DiagnosticLevel::Error);
    is_valid.then_some(restored)
}

fn resource_ids(config: &Config) -> BTreeSet<&str> {
    config.tickets.iter().flat_map(|ticket| &ticket.resources).map(|r| r.id.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn new_address_waits_only_after_a_crash_within_the_lease() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new] = [1, 2].map(|host| {
            let text =
                format!("{}[[ticket.address]]\nip = '192.0.2.{host}'\n", crate::VALID_TEST_CONFIG);
            Config::parse(&text, Path::new("/none/agent.toml")).unwrap()
        });
        let (lease, _) = LeaseDeadlineFile::open(dir.path());
        lease.write_deadline(now() + Duration::from_hours(1));
        let saved = toml::to_string(&old).unwrap();
        std::fs::write(dir.path().join(IN_USE_CONFIG_FILE_NAME), saved).unwrap();
        let restore = |file: &Config| restore_previous_tickets(file, dir.path());
        assert!(restore(&new).is_none(), "an orderly restart applies the file");
        CrashMarker::new(dir.path()).set();
        assert_eq!(restore(&new).unwrap().tickets, old.tickets);
        assert!(restore(&old).is_none());
        lease.write_deadline(now());
        assert!(restore(&new).is_none(), "nothing is left to adopt");
    }
}
