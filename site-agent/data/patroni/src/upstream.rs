//! Connects the site's Patroni cluster to its upstream, and disconnects it.

use std::time::{Duration, UNIX_EPOCH};

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{DetachOutcome, Driver as _, Peer, Result, bail, ensure};
use tierce_postgresql::access_fault;
use tierce_postgresql::log_comparison::LogComparison;
use tierce_postgresql::observe::ServerStatus;
use tierce_postgresql::remote::AccessMode;
use tierce_postgresql::session::{REPLAYED_ALL, quote_literal};
use tokio::time::timeout;

use crate::cluster::{DynamicConfig, StandbyMode, UpstreamRole, parse_upstream};
use crate::readiness::CLOSED_PROBLEM;
use crate::rest::REQUEST_TIMEOUT;
use crate::{HAS_NO_UPSTREAM, POLL_TIMEOUT, Patroni, START_TIMEOUT, change_file};

/// Allows three logins over a long distance.
const ROLE_CHECK_TIMEOUT: Duration = Duration::from_secs(8);

impl Patroni {
    pub(crate) async fn set_mode(&self, mode: &StandbyMode) -> Result<()> {
        let client = self.rest_client(REQUEST_TIMEOUT)?;
        client.patch_config(&mode.to_patch(&client.get_with_retries("/config").await?)).await
    }

    /// Changes nothing if another member leads, and then returns that member.
    pub(crate) async fn set_mode_unless_led(&self, mode: &StandbyMode) -> Result<Option<String>> {
        let leader = self.other_leader().await?;
        if leader.is_none() {
            self.set_mode(mode).await?;
        }
        Ok(leader)
    }

    /// Returns an SQL condition that holds once the server has the new upstream.
    pub(crate) async fn set_upstream(&self, upstream: &Peer, role: UpstreamRole) -> Result<String> {
        let mode = StandbyMode::Following(upstream.name.clone(), upstream.address.parse()?, role);
        change_file(FileChange::CreateFile(self.following_marker(), 0o600)).await?;
        // The upstream may be taking the key right now, and must not be told to follow itself.
        if upstream.name.site() == self.spec.local_copy.site() && self.leader().await?.is_none() {
            return Ok("true".to_owned());
        }
        let leader = self.set_mode_unless_led(&mode).await?;
        let is_own_leader = leader.as_deref() == Some(upstream.name.as_str());
        Ok(if is_own_leader { "true".to_owned() } else { mode_condition(&mode) })
    }

    /// At boot, Patroni can start the server with its old upstream before it sees the idle mode.
    /// Its next cycle would end a stream that the primary's commits already wait for.
    pub(crate) async fn keep_upstream(&self) -> Result<()> {
        let query = async { self.session().await?.value("show restore_command").await };
        let command: String = timeout(POLL_TIMEOUT, query).await??;
        if let Some((upstream, _)) = self.parse_remote_upstream(&command) {
            self.set_upstream(&upstream, UpstreamRole::WritablePrimary).await?;
        }
        Ok(())
    }

    /// Without that table, Patroni answers a load balancer's `/primary` for a standby.
    pub(crate) async fn restore_standby_cluster(&self) -> Result<()> {
        if self.following_marker().exists() {
            let config: DynamicConfig = self.rest_client(POLL_TIMEOUT)?.get("/config").await?;
            if !config.is_standby_cluster() && self.is_leader().await? {
                self.keep_upstream().await?;
            }
        }
        Ok(())
    }

    /// A site's only copy always counts as its leader.
    async fn is_leader(&self) -> Result<bool> {
        let local = &self.spec.local_copy;
        Ok(local.node().is_none() || self.leader().await?.as_deref() == Some(local.as_str()))
    }

    /// Returns `None` for an upstream at this site, which Patroni connects by itself.
    fn parse_remote_upstream(&self, restore_command: &str) -> Option<(Peer, UpstreamRole)> {
        let (name, role) = parse_upstream(restore_command)?;
        let address = self.spec.addresses.get(&name)?.clone();
        (name.site() != self.spec.local_copy.site()).then_some((Peer { name, address }, role))
    }

    /// Lets a standby connect to a demoted primary, for as long as that is needed and safe. Returns
    /// true if it may. A paused copy may not, because no check would end the permission.
    pub(crate) async fn reconcile_upstream_role(&self, is_paused: bool) -> Result<bool> {
        let status = ServerStatus::query(&self.session().await?).await?;
        let Some((upstream, current)) = self.parse_remote_upstream(&status.restore_command) else {
            return Ok(false);
        };
        let is_settled =
            (status.is_streaming || is_paused) && current == UpstreamRole::WritablePrimary;
        if is_settled || !status.is_standby || !self.following_marker().exists() {
            return Ok(false);
        }
        // The mode applies to all members, and the leader has the longest log.
        if !self.is_leader().await? {
            return Ok(false);
        }
        if is_paused {
            return self
                .set_upstream(&upstream, UpstreamRole::WritablePrimary)
                .await
                .map(|_| false);
        }
        let role = match timeout(ROLE_CHECK_TIMEOUT, self.choose_upstream_role(&upstream, &status))
            .await
        {
            Ok(Ok(role)) => role,
            _ if status.is_streaming => current,
            _ => UpstreamRole::WritablePrimary,
        };
        if role != current {
            self.set_upstream(&upstream, role).await?;
        }
        Ok(role == UpstreamRole::Any)
    }

    async fn choose_upstream_role(
        &self,
        upstream: &Peer,
        status: &ServerStatus,
    ) -> Result<UpstreamRole> {
        let (server, remote) = (self.server(), self.remote_server(&upstream.address)?);
        let has_more_log = async || -> Result<bool> {
            // The comparison would miss acknowledged log that awaits its replay.
            let has_replayed_all = async || Ok(self.server_confirms(REPLAYED_ALL).await);
            if !status.is_streaming && !wait_until(POLL_TIMEOUT / 2, has_replayed_all).await? {
                return Ok(false);
            }
            let status = ServerStatus::query(&self.session().await?).await?;
            let timeline = self.status_reader.timeline(&server).await?;
            let comparison = LogComparison::query(&server, &status, timeline, &remote).await?;
            Ok(comparison.remote_extends_local())
        };
        let is_demoted = remote.access_mode(&server).await? == AccessMode::Standby;
        let must_catch_up = is_demoted && has_more_log().await?;
        Ok(if must_catch_up { UpstreamRole::Any } else { UpstreamRole::WritablePrimary })
    }

    /// Such a standby has no promotion pending, because only a detached one gets a permit. The
    /// marker comes first, so that a primary loses no time to the query.
    pub(crate) async fn is_still_attached(&self) -> bool {
        self.following_marker().exists()
            && !self.permit_file().exists()
            && self.server().has_only_standby_signal()
            && self.server_confirms(&format!("pg_is_in_recovery() and not {HAS_NO_UPSTREAM}")).await
    }

    /// Every promotion begins here, so an unsafe set-up fails before the ledger has a fork.
    pub(crate) async fn detach_upstream(&self) -> Result<DetachOutcome> {
        self.cancel_promotion().await?;
        self.unblock_patroni().await;
        let mut may_restart = true;
        loop {
            let mode = StandbyMode::Detached(UNIX_EPOCH.elapsed()?.as_micros());
            let is_applied = format!("{} and {HAS_NO_UPSTREAM}", mode_condition(&mode));
            loop {
                let other_leader = self.set_mode_unless_led(&mode).await?;
                change_file(FileChange::Remove(self.following_marker())).await?;
                if other_leader.is_some() {
                    return Ok(DetachOutcome::NotElected);
                }
                if wait_until(POLL_TIMEOUT, async || Ok(self.server_confirms(&is_applied).await))
                    .await?
                {
                    break;
                }
                self.ensure_directory_exists()?;
                if !self.server().is_running().await? {
                    self.await_start(START_TIMEOUT).await?;
                }
                ensure!(!self.stays_closed().await, "{CLOSED_PROBLEM}");
                // This Patroni applies no mode, but the failed attempt needs a final position.
                if self.has_watchdog_failed().await && self.server_confirms(HAS_NO_UPSTREAM).await {
                    self.session().await?.replay_all().await?;
                    return Ok(DetachOutcome::NotElected);
                }
            }
            let session = self.session().await?;
            session.replay_all().await?;
            access_fault::ensure_sessions_can_start(&self.server(), &session).await?;
            let must_restart = std::mem::take(&mut may_restart)
                && (self.has_outdated_limit().await?
                    || access_fault::needs_restart(&self.server(), &session).await?);
            if !must_restart {
                break;
            }
            let _ = self.restart().await; // the old server is better than no primary
        }
        let (_, problem) = self.inspect_cluster(REQUEST_TIMEOUT).await?;
        match self.file_problems().into_iter().next().or(problem) {
            Some(problem) => bail!(problem),
            None => Ok(DetachOutcome::Detached),
        }
    }
}

fn mode_condition(mode: &StandbyMode) -> String {
    format!("current_setting('restore_command') = {}", quote_literal(&mode.to_string()))
}
