//! The fence devices of this site's own nodes.

use tierce_agent::config::{Cluster, Config};
use tierce_site::control::try_devices;

use super::Found;

/// Tries them as `tierce nodes fence --test` does.
pub(super) fn fencing(config: &Config) -> Vec<Found> {
    let Some(Cluster::Nodes(socket)) = config.cluster() else { return Vec::new() };
    match try_devices(&socket) {
        Err(e) => vec![Found::bad("fencing", e.to_string(), "systemctl restart tierce-agent")],
        Ok(trials) if trials.iter().all(|trial| trial.works) => {
            vec![Found::good("fencing", "all devices of this site answer, and each node has one")]
        }
        Ok(trials) => {
            let next = "repair it, then tierce nodes fence --test";
            let bad = trials.into_iter().filter(|trial| !trial.works);
            bad.map(|t| Found::bad("fencing", format!("{}: {}", t.of, t.found), next)).collect()
        }
    }
}
