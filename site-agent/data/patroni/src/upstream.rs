//! Connects the site's Patroni cluster to its upstream, and disconnects it.

use std::time::UNIX_EPOCH;

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{DetachOutcome, Driver as _, Peer, Result, bail, ensure};
use tierce_postgresql::access_fault;
use tierce_postgresql::session::quote_literal;
use tokio::time::timeout;

use crate::cluster::{StandbyMode, parse_upstream};
use crate::readiness::CLOSED_PROBLEM;
use crate::rest::REQUEST_TIMEOUT;
use crate::{HAS_NO_UPSTREAM, POLL_TIMEOUT, Patroni, START_TIMEOUT, change_file};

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
    pub(crate) async fn set_upstream(&self, upstream: &Peer) -> Result<String> {
        let mode = StandbyMode::Following(upstream.name.clone(), upstream.address.parse()?);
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
        if let Some(name) = parse_upstream(&command)
            && name.site() != self.spec.local_copy.site()
            && let Some(address) = self.spec.addresses.get(&name).cloned()
        {
            self.set_upstream(&Peer { name, address }).await?;
        }
        Ok(())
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
