//! The backend for a single-machine site. It manages no resources itself, because the runner runs
//! all of them from agent.toml.

use std::time::Duration;

use async_trait::async_trait;
use tierce_cluster::control::HeldLease;
use tierce_config::Config;

use super::{AgentRole, BackendError, ReloadError, ResourceActivity, SiteBackend, SiteObservation};

#[derive(Debug)]
pub(crate) struct Standalone;

#[async_trait]
impl SiteBackend for Standalone {
    fn resource_manager_name(&self) -> Option<String> {
        None
    }

    fn is_clustered(&self) -> bool {
        false
    }

    fn agent_role(&self) -> AgentRole<'_> {
        AgentRole::Permanent
    }

    fn enforces_leases(&self) -> bool {
        false
    }

    async fn start_ticket(&self, _: &HeldLease, _: Duration) -> Result<(), BackendError> {
        Ok(())
    }

    async fn stop_ticket(&self, _: &HeldLease, _: Duration) -> Result<(), BackendError> {
        Ok(())
    }

    async fn emergency_stop(&self, _: &str, _: Duration) -> Result<(), BackendError> {
        Ok(())
    }

    async fn probe_resource_activity(
        &self,
        _: &str,
        _: Duration,
    ) -> Result<ResourceActivity, BackendError> {
        Ok(ResourceActivity::Stopped)
    }

    async fn reload_config(
        &self,
        old: &Config,
        new: &Config,
        active: &[String],
    ) -> Result<(), ReloadError> {
        let store =
            |c, name| Config::ticket(c, name)?.data.as_ref().map(|data| data.data_store_identity());
        match active.iter().find(|name| store(old, name) != store(new, name)) {
            Some(name) => Err(ReloadError::DataStoreChanged(name.clone())),
            None => Ok(()),
        }
    }

    async fn observe_site(
        &self,
        _: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError> {
        Ok(previous)
    }
}
