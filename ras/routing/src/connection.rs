//! A connection to a routing daemon that opens at its first use.

use tierce_routing_daemons::{Daemon, IpNet, Route, Router, RouterError};
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct LazyConnection {
    daemon: Daemon,
    router: Option<Router>,
}

impl LazyConnection {
    pub(crate) fn new(daemon: Daemon) -> Self {
        Self { daemon, router: None }
    }

    pub(crate) async fn get_or_connect(
        &mut self,
        deadline: Instant,
    ) -> Result<&mut Router, RouterError> {
        let router = match self.router.take() {
            Some(router) => router,
            None => Router::open(self.daemon.clone(), deadline).await?,
        };
        Ok(self.router.insert(router))
    }

    /// Announces each prefix with its route, or withdraws it if it has none.
    pub(crate) async fn apply_routes(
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
