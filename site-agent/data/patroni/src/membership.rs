//! Asks Patroni for the site's cluster, and for this copy's place in it.

use std::time::Duration;

use tierce_driver_api::Result;
use tierce_ticket::ids::CopyName;
use tokio::time::Instant;

use crate::cluster::{Cluster, DynamicConfig, Membership};
use crate::rest::REQUEST_TIMEOUT;
use crate::{POLL_TIMEOUT, Patroni};

/// A site's only copy has no election to watch, and each request costs Patroni a call to etcd.
const SOLE_POLL_INTERVAL: Duration = Duration::from_secs(4);

impl Patroni {
    /// Returns the copy of this site that has a member's name.
    fn find_copy(&self, member: &str) -> Option<&CopyName> {
        let local = &self.spec.local_copy;
        let mut copies = self.spec.other_copies().chain([local]);
        copies.find(|copy| copy.as_str() == member && copy.site() == local.site())
    }

    async fn read_cluster(&self, timeout: Duration) -> Result<(Cluster, DynamicConfig)> {
        let client = self.rest_client(timeout)?;
        let answers = tokio::try_join!(client.get::<Cluster>("/cluster"), client.get("/config"));
        answers.map_err(|error| client.explain_failure(error))
    }

    /// Returns the cluster, and what makes a promotion in it unsafe.
    pub(crate) async fn inspect_cluster(
        &self,
        timeout: Duration,
    ) -> Result<(Cluster, Option<String>)> {
        let (cluster, config) = self.read_cluster(timeout).await?;
        let is_copy = |member: &str| self.find_copy(member).is_some();
        let problem = cluster.problem(&config, self.config_file(), is_copy);
        Ok((cluster, problem))
    }

    /// Returns the copy's place in the cluster, the cluster's problem, and what blocks a promotion.
    pub(crate) async fn poll_patroni(&self) -> (Membership, Option<String>, Option<String>) {
        let is_recent = self.healthy_at.get().is_some_and(|at| at.elapsed() < SOLE_POLL_INTERVAL);
        if is_recent && self.spec.local_copy.node().is_none() {
            return (Membership::Unknown, None, None);
        }
        match self.read_cluster(POLL_TIMEOUT).await {
            Ok((cluster, config)) => {
                self.loop_wait.set(config.loop_wait());
                let is_copy = |member: &str| self.find_copy(member).is_some();
                let problem = cluster.problem(&config, self.config_file(), is_copy);
                let blocker = cluster.promotion_blocker(config, self.config_file(), is_copy);
                self.healthy_at.set((problem.is_none() && blocker.is_none()).then(Instant::now));
                (self.membership(&cluster), problem, blocker)
            }
            Err(error) => (Membership::Unknown, Some(error.to_string()), Some(error.to_string())),
        }
    }

    fn membership(&self, cluster: &Cluster) -> Membership {
        match cluster.leader().and_then(|leader| self.find_copy(leader)) {
            _ if self.spec.local_copy.node().is_none() => Membership::Unknown,
            Some(leader) if *leader == self.spec.local_copy => Membership::Leader,
            leader => Membership::Replica {
                leader: leader.cloned(),
                is_following: self.following_marker().exists(),
            },
        }
    }

    pub(crate) async fn leader(&self) -> Result<Option<String>> {
        let cluster: Cluster =
            self.rest_client(REQUEST_TIMEOUT)?.get_with_retries("/cluster").await?;
        Ok(cluster.leader().map(str::to_owned))
    }

    /// Returns the member that has the leader key, if that is another node of this site.
    pub(crate) async fn other_leader(&self) -> Result<Option<String>> {
        if self.spec.local_copy.node().is_none() {
            return Ok(None);
        }
        Ok(self.leader().await?.filter(|leader| leader != self.spec.local_copy.as_str()))
    }
}
