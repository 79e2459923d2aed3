//! Keeps a site from founding a second cluster beside its old one.
//!
//! An operator who has lost the other members may delete the store and take them out of the file.
//! Terms would begin anew, and nothing would stop the old members when they return. So the names of
//! the cluster's sites are also kept outside the store.

use std::fs;
use std::path::PathBuf;

use tierce_config::Config;
use tierce_ticket::configuration::Role;

use super::Agent;
use super::start::StartError;
use crate::stores::store_dir;

fn path(config: &Config) -> PathBuf {
    config.data.join("known-sites")
}

/// Refuses an empty store together with a file that leaves out a site of the old cluster.
pub(super) fn check(config: &Config) -> Result<(), StartError> {
    let has_store = fs::read_dir(store_dir(config)).is_ok_and(|mut files| files.next().is_some());
    if has_store {
        return Ok(());
    }
    let known = fs::read_to_string(path(config)).unwrap_or_default();
    let left_out = known.lines().find(|site| config.members.iter().all(|m| m.name != *site));
    left_out.map_or(Ok(()), |site| Err(StartError::SecondCluster(site.to_owned())))
}

impl Agent {
    /// Writes down the sites that the ledger has now.
    pub(super) async fn note_sites(&self) {
        let read = self.shared.member.read(|m, _| {
            let members = m.ledger()?.configuration().0.members();
            let sites = members.filter(|(_, m)| m.role == Role::Site);
            Some(sites.flat_map(|(_, m)| [m.name.as_str(), "\n"]).collect::<String>())
        });
        let Some(sites) = read.await.flatten() else { return };
        let path = path(&self.shared.config());
        tokio::task::spawn_blocking(move || {
            if fs::read_to_string(&path).ok().as_ref() != Some(&sites)
                && let Err(e) = fs::write(&path, sites)
            {
                tracing::warn!("{} was not written: {e}", path.display());
            }
        });
    }
}
