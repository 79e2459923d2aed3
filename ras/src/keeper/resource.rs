//! Role changes and health checks for the agents that keep routing sessions.

use std::time::Duration;

use tokio::time::Instant;

use super::{Command, KeeperClient, KeeperStatus, NeighbourStatus, Reload, Role};
use crate::call::{ActionError, Health, OcfCode, Result};
use crate::lease;

#[derive(Debug, Clone, Copy)]
pub(crate) struct KeeperSettings {
    /// The number of neighbours that must have the route.
    pub(crate) min_peers: usize,
    /// The keeper exits this long after the last monitor.
    pub(crate) lease_duration: Option<Duration>,
}

impl KeeperClient<'_> {
    /// Stops the keeper on failure, because it could otherwise announce the route after the start
    /// was reported as failed.
    pub(crate) async fn start_in_role(
        &self,
        command: Command,
        settings: KeeperSettings,
    ) -> Result<()> {
        self.spawn_unless_running().await?;
        let result = self.change_role(command, settings).await;
        if result.is_err() {
            self.stop().await?;
        }
        result
    }

    /// Waits until `min_peers` neighbours have the route in the new role.
    pub(crate) async fn change_role(
        &self,
        command: Command,
        settings: KeeperSettings,
    ) -> Result<()> {
        // Extend the lease by the action's remaining time. The sessions may take longer than one
        // lease to come up, and no monitor renews the lease until this action ends.
        let remaining = self.call.deadline - Instant::now();
        self.renew_lease(settings.lease_duration.map(|lease| lease + remaining)).await?;
        self.send_command(command).await?;
        let min_peers = settings.min_peers.max(1);
        let enough = |status: &KeeperStatus| {
            status.neighbours.iter().filter(|n| n.has_routes).count() >= min_peers
        };
        evaluate_health(&self.wait_for_status(enough).await?, min_peers, 10)?;
        self.renew_lease(settings.lease_duration).await
    }

    /// Passes the call's parameters to the keeper, and waits until `min_peers` neighbours have the
    /// new routes.
    pub(crate) async fn reload(&self, settings: KeeperSettings) -> Result<()> {
        self.send_command(Reload(self.call.parameters().clone())).await?;
        self.change_role(Command::Status, settings).await
    }

    /// A recurring monitor also renews the lease.
    pub(crate) async fn monitor(&self, settings: KeeperSettings) -> Result<Health> {
        if !self.is_running()? {
            return match self.call.monitor_interval {
                None => Ok(Health::Stopped),
                Some(_) => Err(ActionError::new(
                    OcfCode::NotRunning,
                    "the speaker has ended: it was killed, or its lease expired; no route is left; \
                     start it again",
                )),
            };
        }
        if let Some(lease) = settings.lease_duration
            && lease::should_renew_lease(self.call, lease).await?
        {
            self.renew_lease(Some(lease)).await?;
        }
        evaluate_health(
            &self.send_command(Command::Status).await?,
            settings.min_peers,
            self.call.check_level,
        )
    }

    /// With `None`, the keeper runs until it is stopped.
    pub(crate) async fn renew_lease(&self, lease: Option<Duration>) -> Result<()> {
        let ms = lease.map(|lease| lease.as_millis() as u64);
        self.send_command(Command::SetLease(ms)).await.map(drop)
    }
}

/// Below check level 10, an established session counts as healthy even without the route.
fn evaluate_health(status: &KeeperStatus, min_peers: usize, check_level: u32) -> Result<Health> {
    let promoted = status.role == Role::Promoted;
    let is_healthy =
        |n: &&NeighbourStatus| if check_level >= 10 { n.is_up && n.has_routes } else { n.is_up };
    let (total, healthy) =
        (status.neighbours.len(), status.neighbours.iter().filter(is_healthy).count());
    let problems: Vec<String> = status
        .neighbours
        .iter()
        .filter(|n| !is_healthy(n))
        .map(|n| {
            format!(
                "{}: {}",
                n.name,
                if n.diagnosis.is_empty() { "route not sent yet" } else { &n.diagnosis }
            )
        })
        .collect();
    let reason =
        format!("{healthy} of {total} neighbours have the route ({})", problems.join("; "));
    if healthy < min_peers.min(total).max(1) {
        let code = if promoted { OcfCode::FailedPromoted } else { OcfCode::GenericError };
        return Err(ActionError::new(
            code,
            format!("{reason}; clients may not reach this site; check these sessions"),
        ));
    }
    Ok(match (problems.is_empty(), promoted) {
        (false, promoted) => Health::Degraded { promoted, reason },
        (true, true) => Health::Promoted,
        (true, false) => Health::Running,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_status(role: Role, neighbours: &[(bool, bool)]) -> KeeperStatus {
        let neighbour = |(up, has_routes): &(bool, bool)| NeighbourStatus {
            name: "r".to_owned(),
            is_up: *up,
            has_routes: *has_routes,
            diagnosis: String::new(),
        };
        KeeperStatus {
            role,
            neighbours: neighbours.iter().map(neighbour).collect(),
            ..KeeperStatus::default()
        }
    }

    #[test]
    fn down_neighbour_degrades_and_too_few_neighbours_fail() {
        let degraded = |health| matches!(health, Ok(Health::Degraded { promoted: true, .. }));
        let both_up = [(true, true), (true, true)];
        let one_down = [(true, true), (false, false)];
        assert_eq!(
            evaluate_health(&build_status(Role::Serving, &both_up), 1, 0),
            Ok(Health::Running)
        );
        assert_eq!(
            evaluate_health(&build_status(Role::Promoted, &both_up), 2, 10),
            Ok(Health::Promoted)
        );
        assert!(degraded(evaluate_health(&build_status(Role::Promoted, &one_down), 1, 0)));
        let failed = evaluate_health(&build_status(Role::Promoted, &one_down), 2, 0).unwrap_err();
        assert_eq!(failed.code, OcfCode::FailedPromoted);
        assert!(
            evaluate_health(&build_status(Role::Serving, &[]), 0, 0).is_err(),
            "no neighbours must be a failure"
        );
    }

    #[test]
    fn missing_route_is_detected_only_at_check_level_10() {
        let without_route = build_status(Role::Serving, &[(true, false)]);
        assert_eq!(evaluate_health(&without_route, 1, 0), Ok(Health::Running));
        assert!(evaluate_health(&without_route, 1, 10).is_err());
    }
}
