//! Parses a server's answers, and decides what they mean.
//!
//! An offset is the sequence number of a GTID. The one row of the table `tierce.copy` has the
//! database's identity and its timeline. The first transaction of each timeline updates that row.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use tierce_driver_api::{Context as _, Result, ensure};
use tierce_ticket::data::{CopyRole, Position, StandbyName, StoreHealth, StoreObservation};
use tierce_ticket::ids::CopyName;

/// After `RESET MASTER`, nobody knows the last sequence number. No timeline has so many
/// transactions, so skipping them puts the primary ahead of every standby.
pub(crate) const RESET_GAP: u64 = 1_000_000_000_000;

/// A filter leaves transactions out, but the positions still count them.
pub(crate) const FILTER_PROBLEM: &str =
    "remove its replicate_* and binlog_*_db filters, and restart it: they lose writes";

/// The values in some result sets, by column name and then by row. NULL is the empty string.
#[derive(Debug, Default)]
pub(crate) struct Columns(pub BTreeMap<String, Vec<String>>);

impl Columns {
    pub(crate) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.all(name).first().map_or("", String::as_str)
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<T> {
        self.text(name).parse().ok().with_context(|| format!("the server has sent no valid {name}"))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        Ok(self.number::<u64>(name)? != 0)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gtid {
    pub domain: u32,
    pub server_id: u32,
    pub sequence: u64,
}

impl Gtid {
    /// Takes the last of several domains. An empty position has the sequence number 0.
    pub(crate) fn parse(position: &str) -> Result<Self> {
        let parse = || {
            let mut parts = position.rsplit(',').next()?.trim().splitn(3, '-');
            Some(Self {
                domain: parts.next()?.parse().ok()?,
                server_id: parts.next()?.parse().ok()?,
                sequence: parts.next()?.parse().ok()?,
            })
        };
        let empty = position.is_empty().then(Self::default);
        empty.or_else(parse).context("the server has sent an invalid GTID")
    }

    pub(crate) fn encode(self) -> String {
        format!("{}-{}-{}", self.domain, self.server_id, self.sequence)
    }
}

/// Identifies the binary log at the last promotion or renumbering.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogRecord {
    /// When log number 1 was created, in Unix seconds, or 0 if it had been purged.
    pub created_at: u32,
    /// The offset at which the renumbered log begins, or 0.
    pub base_offset: u64,
    pub is_renumbering: bool,
}

impl LogRecord {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            created_at: words.next()?.parse().ok()?,
            base_offset: words.next()?.parse().ok()?,
            is_renumbering: words.next()?.parse().ok()?,
        })
    }

    pub(crate) fn encode(self) -> String {
        format!("{} {} {}\n", self.created_at, self.base_offset, self.is_renumbering)
    }
}

/// A standby's connection to its primary.
#[derive(Clone, Debug)]
pub(crate) struct ReplicationSource {
    pub name: String,
    pub is_applying: bool,
    pub is_streaming: bool,
    pub uses_gtid: bool,
    /// `MASTER_DELAY` is set.
    pub is_delayed: bool,
    pub received_offset: u64,
    /// The primary cannot send its log from this standby's position.
    pub is_rejected: bool,
    /// The reason is that the primary no longer has that part.
    needs_purged_log: bool,
    /// The first line of the applier's error, or else of the receiver's.
    pub error: String,
}

impl ReplicationSource {
    fn parse(columns: &Columns) -> Result<Self> {
        let errors = ["Last_SQL_Error", "Last_IO_Error"].map(|name| columns.text(name));
        let is_applying = columns.text("Slave_SQL_Running") == "Yes";
        let is_rejected = columns.text("Last_IO_Errno") == "1236";
        Ok(Self {
            name: columns.text("Connection_name").to_owned(),
            is_applying,
            is_streaming: is_applying
                && columns.text("Slave_IO_Running") == "Yes"
                && columns.text("Rpl_semi_sync_slave_status") == "ON",
            uses_gtid: columns.text("Using_Gtid") != "No",
            is_delayed: !matches!(columns.text("SQL_Delay"), "" | "0"),
            received_offset: Gtid::parse(columns.text("Gtid_IO_Pos"))?.sequence,
            is_rejected,
            needs_purged_log: is_rejected && errors[1].contains("Could not find GTID state"),
            error: errors.iter().find_map(|text| text.lines().next()).unwrap_or("").to_owned(),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SemiSyncStatus {
    pub is_enabled: bool,
    /// Commits wait for an acknowledgement without a time limit.
    always_waits: bool,
    client_count: u64,
    fallback_count: u64,
    unacknowledged_count: u64,
    /// A commit that has waited for 5 s.
    pub overdue_query_id: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct ServerStatus {
    pub is_read_only: bool,
    pub server_id: u32,
    pub domain: u32,
    pub log_basename: PathBuf,
    /// A transaction enters this before it is on disk, and before its changes are visible.
    pub logged: Gtid,
    pub applied: Gtid,
    committing_count: u64,
    identity: String,
    timeline: u32,
    /// The offset of the timeline's first transaction.
    timeline_start: u64,
    /// This server has begun the timeline.
    owns_timeline: bool,
    committed_proof: String,
    /// One of the driver's own writes is under way.
    pub is_locked: bool,
    pub has_filter: bool,
    is_full: bool,
    pub semi_sync: SemiSyncStatus,
    pub replica_hosts: Vec<String>,
    has_sent_whole_log: bool,
    pub source: Option<ReplicationSource>,
    pub source_count: usize,
    /// `parse` leaves this empty, because it comes from a file.
    pub log_record: Option<LogRecord>,
    /// When log number 1 was created, unless it has been purged. It comes from a file, too.
    pub log_created_at: Option<u32>,
}

impl ServerStatus {
    pub(crate) fn parse(columns: &Columns) -> Result<Self> {
        let identity = columns.text("identity");
        ensure!(
            columns.all("identity").len() == 1
                && (1..=64).contains(&identity.len())
                && identity.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-'),
            "the table tierce.copy must have one row"
        );
        let source_count = columns.all("Connection_name").len();
        let filters = ["filter", "Binlog_Do_DB", "Binlog_Ignore_DB"];
        Ok(Self {
            is_read_only: columns.flag("read_only")?,
            server_id: columns.number("own_id")?,
            domain: columns.number("domain")?,
            log_basename: columns.text("log").into(),
            logged: Gtid::parse(columns.text("logged"))?,
            applied: Gtid::parse(columns.text("applied"))?,
            committing_count: columns.number("committing")?,
            identity: identity.to_owned(),
            timeline: columns.number("timeline")?,
            timeline_start: columns.number("began")?,
            owns_timeline: columns.text("server") == columns.text("own_id"),
            committed_proof: columns.text("proof").to_owned(),
            is_locked: columns.flag("locked")?,
            has_filter: filters.iter().any(|name| !columns.text(name).is_empty()),
            is_full: columns.number::<u64>("Threads_connected")?
                >= columns.number::<u64>("max_connections")?,
            semi_sync: SemiSyncStatus {
                is_enabled: columns.flag("semi_sync")?,
                always_waits: columns.flag("always_waits")?
                    && columns.text("Rpl_semi_sync_master_status") == "ON",
                client_count: columns.number("Rpl_semi_sync_master_clients")?,
                fallback_count: columns.number("Rpl_semi_sync_master_no_times")?,
                unacknowledged_count: columns.number("Rpl_semi_sync_master_no_tx")?,
                overdue_query_id: columns.number("overdue").ok(),
            },
            replica_hosts: columns.all("Host").to_vec(),
            has_sent_whole_log: columns.flag("caught_up")?,
            source: (source_count > 0).then(|| ReplicationSource::parse(columns)).transpose()?,
            source_count,
            log_record: None,
            log_created_at: None,
        })
    }

    fn min_offset(&self) -> u64 {
        self.timeline_start.max(self.log_record.unwrap_or_default().base_offset)
    }

    /// `RESET MASTER` begins the sequence numbers again, so they no longer tell what a standby has.
    fn was_log_reset(&self) -> bool {
        self.log_record.is_some_and(|record| {
            record.is_renumbering
                || self.log_created_at.is_some_and(|time| time != record.created_at)
                || (self.owns_timeline
                    && !self.is_read_only
                    && self.logged.sequence < self.min_offset())
        })
    }

    /// Returns the offset at which the log must go on, if the timeline's own primary has reset it.
    ///
    /// Commits do not wait during `RESET MASTER`, so only this copy surely has them all. It
    /// therefore stays the primary.
    pub(crate) fn offset_after_reset(&self) -> Option<u64> {
        (self.owns_timeline && self.was_log_reset())
            .then(|| self.min_offset().saturating_add(RESET_GAP).max(self.logged.sequence))
    }

    pub(crate) fn position(&self) -> Position {
        let (logged, applied) = (self.logged.sequence, self.applied.sequence);
        let has_errant_writes = self.logged.server_id == self.server_id
            && !self.owns_timeline
            && self.timeline_start > 0
            && logged > self.timeline_start
            // A `follow` that comes before the next poll makes both equal.
            && logged >= applied;
        let (timeline, offset) = if let Some(offset) = self.offset_after_reset() {
            (self.timeline, offset)
        } else if has_errant_writes || self.was_log_reset() {
            (0, logged)
        } else if self.source.as_ref().is_some_and(|source| source.is_applying) {
            (self.timeline, applied)
        } else {
            // The count may be too high. That is harmless at a primary, but a standby's offset may
            // be final.
            let unsynced = if self.is_read_only { 0 } else { self.committing_count };
            (self.timeline, logged.saturating_sub(unsynced).max(applied))
        };
        Position { timeline, offset: offset.max(self.min_offset()) }
    }

    /// The server counts each time that it stops waiting, and each commit that it lets go without
    /// an acknowledgement. `synchronize` commits these counts. While the table has the present
    /// ones, the standby has acknowledged that commit and every later one.
    pub(crate) fn expected_proof(&self) -> String {
        let SemiSyncStatus { fallback_count, unacknowledged_count, .. } = self.semi_sync;
        format!("{}-{}-{fallback_count}-{unacknowledged_count}", self.timeline, self.min_offset())
    }

    pub(crate) fn has_proof(&self) -> bool {
        self.committed_proof == self.expected_proof()
    }

    fn problem(&self) -> Option<&'static str> {
        if self.semi_sync.is_enabled && self.semi_sync.client_count > 1 {
            Some("a replica outside of Tierce acknowledges commits; switch its semi-sync off")
        } else if self.was_log_reset() {
            Some("RESET MASTER has erased its binary log")
        } else {
            self.has_filter.then_some(FILTER_PROBLEM)
        }
    }

    pub(crate) fn to_observation(&self, other_copies: &[&CopyName]) -> StoreObservation {
        let (position, semi_sync) = (self.position(), &self.semi_sync);
        let mut observation = StoreObservation {
            role: if self.is_read_only { CopyRole::Standby } else { CopyRole::Primary },
            health: if self.is_full { StoreHealth::Busy } else { StoreHealth::Serving },
            system_id: self.identity.clone(),
            position: Some(position),
            problem: self.problem().map(str::to_owned),
            ..StoreObservation::default()
        };
        let waits = semi_sync.is_enabled
            && semi_sync.always_waits
            && semi_sync.client_count <= 1
            && !self.was_log_reset();
        match other_copies {
            [standby] if waits && (self.is_read_only || self.has_proof() || self.is_locked) => {
                observation.synchronous.insert((*standby).clone().into());
            }
            // No copy has this name, so the ledger drops the standby, and `synchronize` runs again.
            _ if semi_sync.is_enabled => {
                observation.synchronous.extend("unproven".parse::<StandbyName>());
            }
            _ => {}
        }
        if self.is_read_only {
            if let Some(source) = &self.source {
                observation.upstream = source.name.parse().or_else(|_| "set-by-hand".parse()).ok();
                // The standby acknowledges a transaction before it applies it.
                observation.written_offset = source.received_offset;
                observation.streaming = source.is_streaming;
                observation.needs_seed = source.needs_purged_log;
            }
            return observation;
        }
        observation.written_offset = self.logged.sequence;
        // MariaDB notices a dead link only when TCP gives up. And a standby that is still catching
        // up would stall the commits, so it does not count yet.
        let keeps_up = if semi_sync.is_enabled {
            semi_sync.overdue_query_id.is_none()
        } else {
            self.has_sent_whole_log
        };
        let acknowledged = if waits && self.has_proof() { position.offset } else { 0 };
        for &copy in other_copies {
            let name = StandbyName::from(copy.clone());
            let count = self.replica_hosts.iter().filter(|host| *host == copy.as_str()).count();
            if count > 1 {
                observation.duplicate_replicas.insert(name.clone());
            }
            // A restored backup has the standby's name too, but commits would wait for it in vain.
            if count > 0 && semi_sync.client_count > 0 && keeps_up && !self.was_log_reset() {
                observation.replicas.insert(name, acknowledged);
            }
        }
        observation
    }
}

/// Finds the transactions in a relay log that follow an offset.
#[derive(Debug, Default)]
pub(crate) struct RelayLogScan {
    applied_offset: u64,
    current_offset: u64,
    /// The current transaction is one statement without `BEGIN`.
    is_standalone: bool,
    pub last_complete_offset: u64,
    pub first_unapplied: Option<RelayLogPosition>,
}

#[derive(Debug)]
pub(crate) struct RelayLogPosition {
    offset: u64,
    pub file: String,
    pub byte: u64,
}

impl RelayLogScan {
    pub(crate) fn after(applied_offset: u64) -> Self {
        Self { applied_offset, ..Self::default() }
    }

    /// Takes one row of `SHOW RELAYLOG EVENTS`.
    pub(crate) fn push_event(&mut self, event: &Columns) -> Result<()> {
        let info = event.text("Info");
        match event.text("Event_type") {
            "Gtid" => {
                let gtid = info.split(' ').skip_while(|word| *word != "GTID").nth(1);
                let offset = Gtid::parse(gtid.context("an event has no GTID")?)?.sequence;
                (self.current_offset, self.is_standalone) = (offset, info.starts_with("GTID"));
                // A transaction that was cut short is sent again, so its last beginning counts.
                if offset > self.applied_offset
                    && self.first_unapplied.as_ref().is_none_or(|first| first.offset == offset)
                {
                    let (file, byte) = (event.text("Log_name").to_owned(), event.number("Pos")?);
                    self.first_unapplied = Some(RelayLogPosition { offset, file, byte });
                }
            }
            "Xid" | "XA_prepare" => self.last_complete_offset = self.current_offset,
            "Query" | "Query_compressed"
                if self.is_standalone || matches!(info, "COMMIT" | "ROLLBACK") =>
            {
                self.last_complete_offset = self.current_offset;
            }
            _ => {}
        }
        Ok(())
    }
}
