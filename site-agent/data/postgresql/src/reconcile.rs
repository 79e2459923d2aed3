//! Repairs the settings, slots and archive of a running server, and collects its warnings.

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_driver_api::{Context as _, Result};
use tierce_ticket::data::WarningKind;
use tokio::time::{sleep, timeout};

use crate::Postgresql;
use crate::conf_file::{AUTO_CONF, unlock_auto_conf};
use crate::control::limits_above;
use crate::observe::ServerStatus;
use crate::remote::{PEER_QUERY_TIMEOUT, RemoteServer};
use crate::server::{LocalServer, available_bytes};
use crate::session::{END_BLOCKING_READERS, Session, quote_literal};
use crate::slots::{
    CAN_SYNC_SLOTS, Slot, SlotChange, SlotPolicy, SlotRole, USABLE_FAILOVER_SLOTS, awaited_slots,
    slot_name,
};
use crate::startup::running_limits;
use crate::synchronous::parse_names;
use crate::upstream::{STANDBY_STOP_TIMEOUT, parse_conninfo};

const UNLISTED_SLOTS: &str = "it cannot list the failover slots of the primary";
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(250);
/// Outlasts the 30 seconds for which a standby's worker for slots may sleep.
const SNAPSHOT_COUNT: usize = 160;

impl Postgresql {
    /// Acts once for each timeline of a primary, and does not wait. A standby passes `None`.
    pub(crate) fn request_first_checkpoint(&self, timeline: Option<u32>) {
        if self.checkpointed_timeline.replace(timeline) != timeline && timeline.is_some() {
            tokio::task::spawn_local(finish_first_checkpoint(self.server.clone()));
        }
    }

    /// A failed part does not prevent the later ones.
    pub(crate) async fn reconcile_server(&self) -> Result<()> {
        let session = self.session().await?;
        let status = ServerStatus::query(&session).await?;
        if status.is_standby {
            self.reject_recovery_target(&session).await?;
        }
        self.request_first_checkpoint(status.primary_timeline);
        // A demotion has no time for this. `ALTER SYSTEM` reports the file if it stays locked.
        let _ = unlock_auto_conf(&self.server.directory.join(AUTO_CONF)).await;
        let archive = self.reconcile_archive(&status).await;
        let settings = self.reconcile_settings(&session, &status).await;
        let fallback = crate::fallback::reconcile(&self.server, &self.params.config_file).await;
        let slots = self.reconcile_slots(&session, &status).await;
        let readiness = self.report_readiness(&session, &status).await;
        let replay = self.unblock_replay(&session, &status).await;
        archive.and(settings).and(fallback).and(slots).and(readiness).and(replay)
    }

    pub(crate) fn set_warning(&self, kind: WarningKind, text: Option<String>) {
        let mut warnings = self.warnings.borrow_mut();
        warnings.remove(&kind);
        warnings.extend(text.map(|text| (kind, text)));
    }

    async fn reconcile_archive(&self, status: &ServerStatus) -> Result<()> {
        let archive = self.archive()?;
        let gap = self.gap_filler.borrow_mut().poll(&archive, status.primary_timeline);
        self.set_warning(WarningKind::Archive, archive.warning()?.or(gap));
        self.archive_task.start_if_needed(archive, status).await
    }

    async fn reconcile_settings(&self, session: &Session, status: &ServerStatus) -> Result<()> {
        if !self.server.is_marked_standby() {
            self.server.mark_standby().await?;
        }
        let start_blocker = self.server.directory.join("recovery.signal");
        if !status.is_standby && start_blocker.exists() {
            crate::server::remove_file(&start_blocker).await?; // left by a cancelled promotion
        }
        self.install_settings(Some(session)).await?;
        if status.is_streaming && !status.restore_command.is_empty() {
            self.rewrite_upstream(session).await?;
        }
        let pending = "select left(string_agg(name, ', ' order by name), 100)
            || ' will change at the next restart' from pg_settings where pending_restart";
        let text: String = session.value(pending).await?;
        self.set_warning(WarningKind::PendingRestart, Some(text).filter(|text| !text.is_empty()));
        Ok(())
    }

    async fn unblock_replay(&self, session: &Session, status: &ServerStatus) -> Result<()> {
        // Without a primary, a takeover may be waiting for this copy's position.
        if status.is_standby && !status.is_streaming {
            session.execute(END_BLOCKING_READERS).await?;
        }
        if status.is_replay_paused {
            let logged = self.server.control_data().await?.limits;
            if !limits_above(&logged, &running_limits(session).await?).is_empty() {
                // The primary has raised a limit. The next start takes it over.
                self.server.stop(STANDBY_STOP_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    fn slot_policy(&self, role: SlotRole, max_bytes: u64) -> SlotPolicy {
        let wanted = self.spec.other_copies().map(slot_name).collect();
        SlotPolicy { role, wanted, max_bytes, upstream_slots: BTreeSet::new() }
    }

    pub(crate) async fn create_missing_slots(&self, session: &Session) -> Result<()> {
        let policy = self.slot_policy(SlotRole::DetachedStandby, u64::MAX);
        apply_slot_changes(session, &policy.plan(&Slot::query_all(session).await?)).await
    }

    /// For a standby that has just joined, because it may take over before the next `reconcile`.
    /// That call reports any failure.
    pub(crate) async fn reconcile_failover_slots(&self, session: &Session) {
        if session.query_bool(CAN_SYNC_SLOTS).await.unwrap_or(false)
            && let Ok(status) = ServerStatus::query(session).await
        {
            let _ = self.reconcile_slots(session, &status).await;
        }
    }

    /// PostgreSQL may take 30 seconds to notice a new slot. The warning comes first, so that it
    /// stays if the caller's time ends before the primary answers.
    pub(crate) async fn recheck_failover_slots(&self) -> Result<()> {
        let session = self.session().await?;
        if session.query_bool(CAN_SYNC_SLOTS).await? {
            self.has_upstream_slots.set(false);
            self.set_warning(WarningKind::UnsyncedSlot, Some(format!("{UNLISTED_SLOTS} in time")));
            self.reconcile_slots(&session, &ServerStatus::query(&session).await?).await?;
        }
        Ok(())
    }

    async fn current_slot_policy(
        &self,
        session: &Session,
        status: &ServerStatus,
    ) -> Result<SlotPolicy> {
        let role = match (status.is_standby, status.is_streaming) {
            (false, _) => SlotRole::Primary,
            (true, false) => SlotRole::DetachedStandby,
            (true, true) => SlotRole::StreamingStandby,
        };
        // A slot thus fills at most half of the free space. The server keeps the log since its last
        // checkpoint in any case, and a new slot begins there.
        let free_bytes = available_bytes(&self.server.directory.join("pg_wal"))?;
        let checkpoint: u64 =
            session.value("select redo_lsn - '0/0' from pg_control_checkpoint()").await?;
        let kept_anyway = status.written_offset.saturating_sub(checkpoint).saturating_mul(2);
        let max_bytes = self.params.slot_keep_bytes.min(free_bytes);
        let max_bytes = max_bytes.max(self.params.wal_keep_bytes).max(kept_anyway);
        Ok(self.slot_policy(role, max_bytes))
    }

    /// Renews those of Tierce's slots that exceed their limit, and changes nothing else.
    pub(crate) async fn bound_own_slots(&self) -> Result<()> {
        let session = self.session().await?;
        let status = ServerStatus::query(&session).await?;
        let mut policy = self.current_slot_policy(&session, &status).await?;
        let mut slots = Slot::query_all(&session).await?;
        slots.retain(|slot| slot.is_own() && policy.is_over_limit(slot));
        policy.wanted.retain(|name| slots.iter().any(|slot| slot.name == *name));
        apply_slot_changes(&session, &policy.plan(&slots)).await
    }

    async fn reconcile_slots(&self, session: &Session, status: &ServerStatus) -> Result<()> {
        let mut policy = self.current_slot_policy(session, status).await?;
        let slots = Slot::query_all(session).await?;
        let mut listing_error = None;
        // The query starts a process, so it ends when this standby has all slots.
        let has_orphan = slots.iter().any(|slot| slot.is_orphan() && slot.is_failover);
        if status.is_standby
            && (has_orphan || !self.has_upstream_slots.get())
            && let Some((_, upstream)) = parse_conninfo(&status.conninfo)
            && let Some(address) = self.spec.addresses.get(&upstream)
            && session.query_bool(CAN_SYNC_SLOTS).await?
        {
            match self.peer_slots(address, USABLE_FAILOVER_SLOTS).await {
                Ok(names) => {
                    policy.upstream_slots = names;
                    self.has_upstream_slots.set(policy.find_unsynced(&slots).is_none());
                }
                Err(error) if status.is_streaming => {
                    listing_error = Some(format!("{UNLISTED_SLOTS}: {error}"));
                }
                Err(_) => {} // status reports a lost upstream already
            }
        }
        self.set_warning(WarningKind::Slot, policy.warning(&slots));
        let unsynced = policy.unsynced_slot_warning(&slots).or(listing_error);
        self.set_warning(WarningKind::UnsyncedSlot, unsynced);
        apply_slot_changes(session, &policy.plan(&slots)).await?;

        let setting = "synchronized_standby_slots";
        let current: String =
            session.value(&format!("select current_setting('{setting}', true)")).await?;
        let synchronous = parse_names(&status.synchronous_names);
        let synchronous = synchronous.iter().map(|name| slot_name(&name.copy)).collect();
        let awaited =
            awaited_slots(&current, if status.is_standby { &[] } else { &slots }, &synchronous);
        if awaited.replace(' ', "") != current.replace(' ', "") {
            session.set_system(setting, &awaited).await?;
            if awaited.len() > current.len() {
                tokio::task::spawn_local(log_snapshots(self.server.clone()));
            }
        }
        Ok(())
    }

    /// Lists the lasting slots at another copy that meet an SQL condition.
    pub(crate) async fn peer_slots(
        &self,
        address: &str,
        condition: &str,
    ) -> Result<BTreeSet<String>> {
        let sql = format!(
            "select slot_name from pg_replication_slots where not temporary and {condition}"
        );
        // `max_connections` does not limit this kind of login.
        let remote = RemoteServer::new(&format!("{address} replication=database"));
        let names = timeout(PEER_QUERY_TIMEOUT, remote.query(&self.server, &sql)).await??;
        Ok(names.lines().map(str::to_owned).collect())
    }
}

/// PostgreSQL spreads the checkpoint after a promotion over minutes. Until its end, `pg_control`
/// has the old timeline, and pgBackRest refuses to back the server up.
async fn finish_first_checkpoint(server: LocalServer) -> Result<()> {
    let session = server.connect().await?;
    let logged: u32 = session.value("select timeline_id from pg_control_checkpoint()").await?;
    if ServerStatus::query(&session).await?.primary_timeline > Some(logged) {
        session.execute("checkpoint").await?;
    }
    Ok(())
}

/// A new standby keeps a failover slot only after the primary's has advanced, which takes several
/// of these records. PostgreSQL writes just one in 15 seconds.
async fn log_snapshots(server: LocalServer) -> Result<()> {
    let session = server.connect().await?;
    for _ in 0..SNAPSHOT_COUNT {
        session.execute("select pg_log_standby_snapshot()").await?;
        sleep(SNAPSHOT_INTERVAL).await;
    }
    Ok(())
}

/// Sends all changes at once, so that a cancelled call leaves no copy without its slot.
async fn apply_slot_changes(session: &Session, changes: &[SlotChange]) -> Result<()> {
    for change in changes {
        if let SlotChange::Drop(name) = change {
            let end_sender = format!(
                "select pg_terminate_backend(active_pid, 500) from pg_replication_slots
                 where slot_name = {}",
                quote_literal(name)
            );
            session.execute(&end_sender).await?;
        }
    }
    let sql: String = changes.iter().map(SlotChange::to_sql).collect();
    session.execute(&sql).await.context("cannot change the replication slots")
}
