//! Keeps a site from founding a second cluster beside its old one.
//!
//! An operator who has lost the other members may delete the store and remove those members from
//! agent.toml. Terms would then start again from the beginning, and nothing would stop the old
//! members when they return. To detect this, the names of the cluster's sites are also kept outside
//! the store.

use std::fs;
use std::path::PathBuf;

use tierce_config::Config;
use tierce_ticket::configuration::Role;

use super::Agent;
use super::startup::StartError;
use crate::stores::store_dir;

fn known_sites_path(config: &Config) -> PathBuf {
    config.data.join("known-sites")
}

/// Fails if the store is empty and the configuration omits a site of the previous cluster.
pub(super) fn reject_second_cluster(config: &Config) -> Result<(), StartError> {
    let has_store = fs::read_dir(store_dir(config)).is_ok_and(|mut files| files.next().is_some());
    if has_store {
        return Ok(());
    }
    let known = fs::read_to_string(known_sites_path(config)).unwrap_or_default();
    let omitted = known.lines().find(|site| config.members.iter().all(|m| m.name != *site));
    omitted.map_or(Ok(()), |site| Err(StartError::SecondCluster(site.to_owned())))
}

impl Agent {
    /// Saves the names of the cluster's sites for `reject_second_cluster`. The file is written in
    /// the background, and a failure is only logged.
    pub(super) async fn persist_known_sites(&self) {
        let read = self.shared.member.inspect(|m, _| {
            let members = m.ledger()?.configuration().0.members();
            let sites = members.filter(|(_, m)| m.role == Role::Site);
            Some(sites.flat_map(|(_, m)| [m.name.as_str(), "\n"]).collect::<String>())
        });
        let Some(sites) = read.await.flatten() else { return };
        let path = known_sites_path(&self.shared.config());
        tierce_sys::task::spawn_blocking(move || {
            if fs::read_to_string(&path).ok().as_ref() != Some(&sites)
                && let Err(e) = fs::write(&path, sites)
            {
                tracing::warn!("cannot write {}: {e}", path.display());
            }
        });
    }
}
