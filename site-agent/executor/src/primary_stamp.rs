//! Spares the monitor of `ocf:tierce:primary` its process while the store is healthy.
//!
//! A node's agent polls its store anyway, and renews a stamp each time that it finds the primary.
//! Without a valid stamp the resource agent runs, and judges for itself.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tierce_containment::{Registry, ReplicaContainment};
use tierce_sys::clock::boottime;

use crate::containment::is_self_protected;
use crate::settings::Settings;
use crate::spec::ResourceSpec;

/// Two polls of the store.
const VALIDITY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct PrimaryStamp {
    /// Holds the end of the validity, in milliseconds since boot.
    path: PathBuf,
    replica: ReplicaContainment,
}

impl PrimaryStamp {
    pub fn new(owner: &str, ticket: &str) -> Self {
        let registry = Registry::new(owner);
        let path = PathBuf::from("/run/tierce/observers").join(registry.slice_name(ticket));
        let replica = ReplicaContainment::for_ticket_store(registry, ticket);
        Self { path: path.with_extension("primary"), replica }
    }

    pub(crate) fn for_resource(settings: &Settings, spec: &ResourceSpec) -> Option<Self> {
        (is_self_protected(&spec.agent) && spec.agent.agent_type == "primary").then_some(())?;
        Some(Self::new(&settings.process_owner_id, spec.params.get("ticket")?))
    }

    /// Ignores errors, because a missing or torn stamp only costs a process.
    pub fn update(&self, is_primary: bool) {
        let _ = if is_primary {
            fs::write(&self.path, (boottime() + VALIDITY).as_millis().to_string())
        } else {
            fs::remove_file(&self.path)
        };
    }

    /// A server outside the armed cgroup needs the resource agent, which arms the rule again.
    pub(crate) fn is_valid(&self) -> bool {
        let end = fs::read_to_string(&self.path).ok().and_then(|text| text.parse().ok());
        let cgroup = self.replica.load_enrollment().and_then(|armed| armed.cgroup);
        end.is_some_and(|end| boottime() < Duration::from_millis(end))
            && cgroup.is_some_and(|cgroup| cgroup.is_populated().unwrap_or(false))
    }
}
