//! A connection to a routing daemon that opens at its first use.

use tierce_routing_daemons::{DaemonSettings, IpNet, Route, RouterClient, RouterError};
use tokio::time::Instant;

use crate::backend::{AnnounceError, DaemonConfig};

#[derive(Debug)]
pub(crate) struct LazyDaemonConnection {
    daemon: DaemonSettings,
    router: Option<RouterClient>,
}

impl LazyDaemonConnection {
    pub(crate) fn new(daemon: DaemonSettings) -> Self {
        Self { daemon, router: None }
    }

    pub(crate) async fn get_or_connect(
        &mut self,
        deadline: Instant,
    ) -> Result<&mut RouterClient, RouterError> {
        let router = match self.router.take() {
            Some(router) => router,
            None => RouterClient::open(self.daemon.clone(), deadline).await?,
        };
        Ok(self.router.insert(router))
    }

    /// Announces each prefix with its route, or withdraws it if it has none.
    pub(crate) async fn announce_or_withdraw(
        &mut self,
        routes: &[(IpNet, Option<Route>)],
        deadline: Instant,
    ) -> Result<(), RouterError> {
        // Remove the kernel routes of withdrawn prefixes before connecting, which may fail. A
        // daemon that is down now would otherwise import them from the kernel when it starts.
        for (prefix, _) in routes.iter().filter(|(_, route)| route.is_none()) {
            self.daemon.remove_kernel_route(*prefix)?;
        }
        let router = self.get_or_connect(deadline).await?;
        for (prefix, route) in routes {
            match route {
                Some(route) => router.announce(route, deadline).await?,
                None => router.withdraw(*prefix, deadline).await?,
            }
        }
        Ok(())
    }
}

impl DaemonConfig {
    /// Withdraws the route that a dead or frozen process has announced.
    ///
    /// # Errors
    ///
    /// Fails if the daemon does not confirm the withdrawal by `deadline`.
    pub async fn withdraw_for_failed_owner(
        &self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<(), AnnounceError> {
        // The confirmed withdrawal below reports any error that matters.
        let _ = self.daemon.send_unconfirmed_withdrawal(prefix);
        let mut connection = LazyDaemonConnection::new(self.daemon.clone());
        Ok(connection.announce_or_withdraw(&[(prefix, None)], deadline).await?)
    }
}
