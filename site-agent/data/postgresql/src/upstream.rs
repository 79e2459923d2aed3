//! Connects a standby to its upstream, and disconnects it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tierce_driver_api::tools::{wait_until, write_file};
use tierce_driver_api::{Context as _, Result, bail, ensure};
use tierce_ticket::data::{StandbyId, StandbyName};
use tierce_ticket::ids::CopyName;
use tokio::time::{sleep, timeout};

use crate::conf_file::format_line;
use crate::control::limits_above;
use crate::lsn::Lsn;
use crate::observe::ServerStatus;
use crate::remote::{NETWORK_TIMEOUTS, RemoteServer};
use crate::session::Session;
use crate::settings::RECOVERY_TARGETS;
use crate::slots::{CAN_SYNC_SLOTS, slot_name};
use crate::{Postgresql, access_fault, conf_errors};

const STREAM_TIMEOUT: Duration = Duration::from_millis(1500);
/// A WAL receiver says "streaming" before the primary has answered its request.
const STREAM_SETTLE_TIME: Duration = Duration::from_millis(50);
const ARCHIVE_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const STANDBY_STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// PostgreSQL does not use the last word, which tells the driver the upstream.
pub(crate) fn format_conninfo(address: &str, name: &StandbyName, upstream: &CopyName) -> String {
    format!(
        "{NETWORK_TIMEOUTS} dbname=postgres {address} options='-c wal_sender_timeout=5s' \
         application_name={name} fallback_application_name={upstream}"
    )
}

pub(crate) fn parse_conninfo(conninfo: &str) -> Option<(StandbyName, CopyName)> {
    let (rest, upstream) = conninfo.rsplit_once(" fallback_application_name=")?;
    Some((rest.rsplit_once(" application_name=")?.1.parse().ok()?, upstream.parse().ok()?))
}

/// Says whether each segment in a listing of `pg_wal` is later than `segment`, on any timeline.
pub(crate) fn is_segment_removed(segment: &str, listing: &str) -> bool {
    let is_segment = |name: &&str| name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let segments = listing.lines().filter(|name| name.len() == 24).filter(is_segment);
    segments.map(|name| &name[8..]).min() > segment.get(8..)
}

impl crate::observe::StatusReader {
    /// Returns the segment for which a standby waits at `offset`, if `remote` surely removed it.
    ///
    /// # Errors
    ///
    /// Fails if the local server cannot be queried.
    pub async fn find_removed_segment(
        &self,
        server: &crate::server::LocalServer,
        remote: &RemoteServer,
        offset: u64,
    ) -> Result<Option<String>> {
        let session = self.session(server).await?;
        let size = session.value("select bytes_per_wal_segment from pg_control_init()").await?;
        let segment = Lsn(offset).segment_file(self.timeline(server).await?, size);
        let listing = remote.query(server, "select pg_ls_dir('pg_wal', true, false)").await;
        let is_held_up = "exists (select from pg_stat_activity where backend_type = 'startup'
            and (wait_event_type in ('Lock', 'BufferPin')
                or wait_event ~ '^Recovery(Conflict|Pause|ApplyDelay)'))";
        let is_removed = listing.is_ok_and(|listing| is_segment_removed(&segment, &listing));
        Ok((is_removed && !session.query_bool(is_held_up).await?).then_some(segment))
    }
}

impl Postgresql {
    /// The id changes with each start of the server, whoever makes it, and with each `rename`.
    pub(crate) async fn standby_name(&self, status: &ServerStatus) -> Result<StandbyName> {
        self.standby_name_for_start(&status.started_at).await
    }

    /// `start_id` differs for each start of the server: its start time, or else its process id.
    pub(crate) async fn standby_name_for_start(&self, start_id: &str) -> Result<StandbyName> {
        let sources = ["/proc/sys/kernel/random/boot_id".into(), self.nonce_file().await?];
        let random = sources.map(|file| fs::read(file).unwrap_or_default()).concat();
        let id = crc32c::crc32c_append(crc32c::crc32c(&random), start_id.as_bytes());
        Ok(StandbyName { copy: self.spec.local_copy.clone(), id: Some(StandbyId(id)) })
    }

    async fn nonce_file(&self) -> Result<PathBuf> {
        Ok(self.server.helper.runtime_dir().await?.join("nonce"))
    }

    pub(crate) async fn renew_standby_name(&self) -> Result<()> {
        let nonce = fs::read("/proc/sys/kernel/random/uuid")?;
        if let Some(closed) = self.find_closed_standby().await {
            self.disconnect_closed(&closed).await?;
            return write_file(&self.nonce_file().await?, nonce).await;
        }
        let session = self.session().await?;
        self.install_settings(Some(&session)).await?;
        write_file(&self.nonce_file().await?, nonce).await?;
        self.rewrite_upstream(&session).await
    }

    /// Brings the settings for the present upstream up to date, and ends the use of the archive.
    pub(crate) async fn rewrite_upstream(&self, session: &Session) -> Result<()> {
        let status = ServerStatus::query(session).await?;
        let Some((_, upstream)) = parse_conninfo(&status.conninfo) else { return Ok(()) };
        let address = self.spec.addresses.get(&upstream).context("its upstream has no address")?;
        let conninfo = format_conninfo(address, &self.standby_name(&status).await?, &upstream);
        self.write_upstream(session, &conninfo, "").await
    }

    async fn write_upstream(&self, session: &Session, conninfo: &str, restore: &str) -> Result<()> {
        let slot = slot_name(&self.spec.local_copy);
        let mut settings = vec![
            ("primary_conninfo", conninfo),
            ("primary_slot_name", &slot),
            ("restore_command", restore),
        ];
        if session.query_bool(CAN_SYNC_SLOTS).await? {
            settings.extend([("sync_replication_slots", "on"), ("hot_standby_feedback", "on")]);
        }
        let text: String = settings.iter().map(|(name, value)| format_line(name, value)).collect();
        if self.write_upstream_file(&text).await?
            || session.value::<String>("show primary_conninfo").await? != conninfo
        {
            session.reload_until("primary_conninfo", conninfo).await?;
        }
        Ok(())
    }

    /// A standby can promote itself at a recovery target, and only a start clears one. Returns true
    /// if it has stopped the server, which the agent then starts. It does so only once.
    async fn stop_for_recovery_target(&self, session: &Session) -> Result<bool> {
        let targets = RECOVERY_TARGETS.map(|name| format!("current_setting('{name}')"));
        let condition = format!("pg_is_in_recovery() and concat({}) <> ''", targets.join(", "));
        let has_target = session.query_bool(&condition).await?;
        let must_stop = has_target && !self.has_stopped_for_target.get();
        if must_stop {
            self.crash_tracker.take();
            self.server.stop(STANDBY_STOP_TIMEOUT).await?;
        }
        self.has_stopped_for_target.set(has_target);
        Ok(must_stop)
    }

    /// Fails if a standby has a recovery target, after ending its supply of log.
    pub(crate) async fn reject_recovery_target(&self, session: &Session) -> Result<()> {
        let has_stopped = self.stop_for_recovery_target(session).await?;
        ensure!(!has_stopped, "it restarts to clear its recovery target");
        if self.has_stopped_for_target.get() {
            if self.write_upstream_file("").await? {
                session.reload_until("primary_conninfo", "").await?;
            }
            bail!("remove the recovery target from the server's command line, and stop the server");
        }
        Ok(())
    }

    pub(crate) async fn follow_upstream(&self, upstream: &CopyName, address: &str) -> Result<()> {
        let (session, log) = (self.session().await?, self.log_cursor());
        conf_errors::repair(&self.server, &session).await;
        self.install_settings(Some(&session)).await?;
        self.reject_recovery_target(&session).await?;
        let before = ServerStatus::query(&session).await?;
        let conninfo = format_conninfo(address, &self.standby_name(&before).await?, upstream);
        let is_retry = before.conninfo == conninfo;
        self.has_upstream_slots.set(false);
        if !is_retry {
            self.unreachable_offset.set(None);
        }
        let restore = if is_retry { before.restore_command.as_str() } else { "" };
        self.write_upstream(&session, &conninfo, restore).await?;
        if self.unreachable_offset.get() != Some(before.durable_offset)
            && wait_until(STREAM_TIMEOUT, async || streams_steadily(&session).await).await?
        {
            self.reconcile_failover_slots(&session).await;
            return Ok(());
        }
        let offset = ServerStatus::query(&session).await?.durable_offset;
        if offset > before.durable_offset {
            return Ok(()); // it still replays its own log, or the archive's
        }
        let remote = RemoteServer::new(address);
        remote.identify(&self.server).await?;
        self.status_reader.recheck_log_origin();
        let Some(segment) =
            self.status_reader.find_removed_segment(&self.server, &remote, offset).await?
        else {
            self.unreachable_offset.set(None);
            bail!("it receives no log from {upstream}: {}", log.last_error());
        };
        let archive = self.archive()?;
        let is_archived = timeout(ARCHIVE_PROBE_TIMEOUT, archive.contains(&segment)).await;
        if let Some(restore) = archive.segment_restore_command()
            && is_archived.unwrap_or(true)
        {
            self.unreachable_offset.set(None);
            self.write_upstream(&session, &conninfo, &restore).await?;
            bail!("{upstream} has removed log that it needs, so it reads the archive");
        }
        self.unreachable_offset.set(Some(offset));
        bail!("the log that it needs has already been removed at {upstream}; reseed this copy")
    }

    pub(crate) async fn detach_upstream(&self) -> Result<()> {
        if let Some(closed) = self.find_closed_standby().await {
            self.search_archive(closed.control.timeline).await?;
            return self.disconnect_closed(&closed).await;
        }
        let session = self.session().await?;
        conf_errors::repair(&self.server, &session).await;
        self.install_settings(Some(&session)).await?;
        self.unreachable_offset.set(None);
        if self.stop_for_recovery_target(&session).await? {
            return Ok(());
        }
        let replay = async {
            self.write_upstream_file("").await?;
            session.reload_until("primary_conninfo", "").await?;
            session.replay_all().await
        };
        let search_archive = async {
            let timeline = self.status_reader.timeline(&self.server).await?;
            self.search_archive(timeline).await
        };
        tokio::try_join!(replay, search_archive)?;
        access_fault::ensure_sessions_can_start(&self.server, &session).await?;
        self.stop_if_restart_is_needed(&session).await
    }

    async fn search_archive(&self, timeline: u32) -> Result<()> {
        let known = timeline.max(self.archived_timeline.get());
        let newest = self.archive()?.find_newer_timeline(known).await;
        self.archived_timeline.set(newest.unwrap_or(self.archived_timeline.get()));
        Ok(())
    }

    /// A promotion would log this server's old limits again, although the log has lower ones.
    async fn has_outdated_limits(&self, session: &Session) -> Result<bool> {
        let lowered = self.lowered_limits(session).await?;
        Ok(!lowered.is_empty()
            && !limits_above(&lowered, &self.server.control_data().await?.limits).is_empty())
    }

    /// The agent then starts the server. That happens once for each position, so it cannot loop.
    async fn stop_if_restart_is_needed(&self, session: &Session) -> Result<()> {
        if !self.has_outdated_limits(session).await?
            && !access_fault::needs_restart(&self.server, session).await?
        {
            return Ok(());
        }
        let status = ServerStatus::query(session).await?;
        ensure!(status.is_standby, "it is a primary");
        if self.restarted_at_offset.replace(status.durable_offset) != status.durable_offset {
            self.server.stop(STANDBY_STOP_TIMEOUT).await?;
        }
        Ok(())
    }
}

async fn streams_steadily(session: &Session) -> Result<bool> {
    let is_streaming = "exists (select from pg_stat_wal_receiver where status = 'streaming')";
    if !session.query_bool(is_streaming).await? {
        return Ok(false);
    }
    sleep(STREAM_SETTLE_TIME).await;
    session.query_bool(is_streaming).await
}
