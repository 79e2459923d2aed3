//! Parses a server's answers, and decides what they mean.
//!
//! An offset is the sum of the sequence numbers of all GTID domains. A standby applies the log in
//! order, so the sum names one place in it. The one row of the table `tierce.copy` has the
//! database's identity and its timeline. The first transaction of each timeline updates that row.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use tierce_driver_api::{Context as _, Result, ensure};
use tierce_ticket::data::{
    CommitWait, CopyRole, Position, StandbyName, StoreHealth, StoreObservation, WarningKind,
};
use tierce_ticket::ids::CopyName;

use crate::closed_log::CLOSED_LOG_PROBLEM;
use crate::foreign::ForeignConnection;

/// After `RESET MASTER`, nobody knows the last sequence number. No timeline has so many
/// transactions, so skipping them puts the primary ahead of every standby.
pub(crate) const RESET_GAP: u64 = 1_000_000_000_000;

/// A filter leaves transactions out, but the positions still count them.
pub(crate) const FILTER_PROBLEM: &str =
    "remove its replicate_* and binlog_*_db filters, and restart it: they lose writes";
pub(crate) const SKIPPED_EVENTS_PROBLEM: &str = "it may lack writes, because of filters, \
    skipped events, a foreign source or a lost relay log; only a reseed repairs that";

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

    /// Returns the first line of the applier's error, or else of the receiver's. It omits the
    /// failed statement, whose passwords and rows must stay out of the ledger.
    pub(crate) fn replication_error(&self) -> Option<&str> {
        let errors = ["Last_SQL_Error", "Last_IO_Error"].map(|name| self.text(name));
        errors.iter().find_map(|text| text.lines().next()?.split(". Query: ").next())
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<T> {
        self.text(name).parse().ok().with_context(|| format!("the server has sent no valid {name}"))
    }

    /// Turns the rows of `SHOW STATUS` into columns.
    pub(crate) fn pivot_variables(&mut self) {
        let [names, values] =
            ["Variable_name", "Value"].map(|name| self.0.remove(name).unwrap_or_default());
        self.0.extend(names.into_iter().zip(values.into_iter().map(|value| vec![value])));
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
    fn parse(text: &str) -> Result<Self> {
        let parse = || {
            let mut parts = text.trim().splitn(3, '-');
            Some(Self {
                domain: parts.next()?.parse().ok()?,
                server_id: parts.next()?.parse().ok()?,
                sequence: parts.next()?.parse().ok()?,
            })
        };
        parse().context("the server has sent an invalid GTID")
    }

    pub(crate) fn encode(self) -> String {
        format!("{}-{}-{}", self.domain, self.server_id, self.sequence)
    }
}

/// The last GTID of each domain.
#[derive(Clone, Debug, Default)]
pub(crate) struct GtidPosition(pub BTreeMap<u32, Gtid>);

impl GtidPosition {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let gtids = text.split_terminator(',').map(Gtid::parse);
        gtids.map(|gtid| gtid.map(|gtid| (gtid.domain, gtid))).collect::<Result<_>>().map(Self)
    }

    pub(crate) fn offset(&self) -> u64 {
        self.0.values().map(|gtid| gtid.sequence).fold(0, u64::saturating_add)
    }

    pub(crate) fn last_in(&self, domain: u32) -> Gtid {
        self.0.get(&domain).copied().unwrap_or_default()
    }

    pub(crate) fn contains(&self, gtid: Gtid) -> bool {
        gtid.sequence <= self.last_in(gtid.domain).sequence
    }

    pub(crate) fn encode(&self) -> String {
        self.0.values().copied().map(Gtid::encode).collect::<Vec<_>>().join(",")
    }
}

/// The newest row of `tierce.copy` that the server has shown.
///
/// Loading a dump drops the table and brings an old row back, but the history goes on. The cache
/// counts only if the log has that drop, so it cannot hide a restored data directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyRowCache {
    values: [String; 5],
    timeline_start: u64,
    /// Where the binary log ended before the row was read.
    pub log_file: String,
    pub log_byte: u64,
    /// The log has dropped the table since then, so the other copies load the same dump.
    pub is_drop_logged: bool,
}

impl CopyRowCache {
    const COLUMNS: [&str; 5] = ["identity", "timeline", "began", "server", "proof"];

    /// Leaves out the proof, which may be out of date by the time that the text is read.
    pub(crate) fn encode(&self) -> String {
        format!("{} {} {}", self.values[..4].join(" "), self.log_byte, self.log_file)
    }

    /// Takes on the row in `text`, which comes from `encode`, unless it is older or damaged.
    pub(crate) fn restore(&mut self, text: &str) {
        let words: Vec<&str> = text.splitn(6, ' ').collect();
        if let [identity, timeline, began, server, byte, file] = words[..]
            && let (Ok(timeline_start), Ok(log_byte)) = (began.parse::<u64>(), byte.parse::<u64>())
            && timeline_start > self.timeline_start
        {
            let values = [identity, timeline, began, server, ""].map(str::to_owned);
            let log_file = file.to_owned();
            *self = Self { values, timeline_start, log_file, log_byte, is_drop_logged: false };
        }
    }

    pub(crate) fn update(&mut self, columns: &Columns, status: &ServerStatus) {
        if status.timeline_start >= self.timeline_start || status.identity != self.values[0] {
            self.values = Self::COLUMNS.map(|name| columns.text(name).to_owned());
            self.timeline_start = status.timeline_start;
            columns.text("Binlog_snapshot_file").clone_into(&mut self.log_file);
            self.log_byte = columns.number("Binlog_snapshot_position").unwrap_or(0);
            self.is_drop_logged = false;
        }
    }

    pub(crate) fn is_newer_than(&self, columns: &Columns) -> Result<bool> {
        Ok(match columns.all("identity") {
            [] => true,
            [identity] if *identity == self.values[0] => {
                columns.number::<u64>("began")? < self.timeline_start
            }
            _ => false,
        })
    }

    /// Replaces a row that a logged dump has removed or rolled back. Returns whether it has.
    pub(crate) fn correct(&self, columns: &mut Columns) -> Result<bool> {
        if !self.is_drop_logged || !self.is_newer_than(columns)? {
            return Ok(false);
        }
        for (name, value) in Self::COLUMNS.into_iter().zip(&self.values) {
            columns.0.insert(name.to_owned(), vec![value.clone()]);
        }
        Ok(true)
    }
}

/// Takes the column `Info` of `SHOW BINLOG EVENTS`.
pub(crate) fn drops_copy_table(info: &str) -> bool {
    (info.starts_with("use `tierce`;") && info.contains("; DROP TABLE IF EXISTS `copy`"))
        || info.ends_with("DROP DATABASE IF EXISTS `tierce`*/")
}

/// Identifies the binary log at the last promotion or renumbering.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogRecord {
    /// When log number 1 was created, in Unix seconds, or 0 if it had been purged.
    pub created_at: u32,
    /// The offset at which the renumbered log begins, or 0.
    pub base_offset: u64,
    /// The log lacks transactions that the data has, and has not begun again yet.
    pub has_hole: bool,
    /// A sequence number that each GTID domain has reached since then, if there were several.
    pub min_sequences: BTreeMap<u32, u64>,
}

impl LogRecord {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            created_at: words.next()?.parse().ok()?,
            base_offset: words.next()?.parse().ok()?,
            has_hole: words.next()?.parse().ok()?,
            min_sequences: words
                .filter_map(|word| word.split_once(':'))
                .map(|(domain, sequence)| {
                    domain.parse::<u32>().ok().zip(sequence.parse::<u64>().ok())
                })
                .collect::<Option<_>>()?,
        })
    }

    pub(crate) fn encode(&self) -> String {
        let Self { created_at, base_offset, has_hole, min_sequences } = self;
        let domains: Vec<_> =
            min_sequences.iter().map(|(domain, sequence)| format!("{domain}:{sequence}")).collect();
        format!("{created_at} {base_offset} {has_hole} {}\n", domains.join(" "))
    }

    /// Returns true if a power cut could still erase a new domain, which would then look deleted.
    /// The status of a read-only server has already waited for the disk.
    pub(crate) fn lacks_unsynced_domain(&self, status: &ServerStatus) -> bool {
        !status.is_read_only
            && status.committing_count > 0
            && status.logged.0.len() > 1
            && status.logged.0.keys().any(|domain| !self.min_sequences.contains_key(domain))
    }

    /// Returns whether they have changed.
    pub(crate) fn raise_min_sequences(&mut self, status: &ServerStatus) -> bool {
        if status.logged.0.len() < 2 {
            return false;
        }
        let before = self.min_sequences.clone();
        // A crash may take back the commits under way, and the applier's.
        let unsynced = status.committing_count.saturating_add(u64::from(status.source.is_some()));
        for gtid in status.logged.0.values() {
            let minimum = self.min_sequences.entry(gtid.domain).or_insert(1);
            *minimum = gtid.sequence.saturating_sub(unsynced).max(*minimum);
        }
        self.min_sequences != before
    }
}

/// A standby's connection to its primary.
#[derive(Clone, Debug)]
pub(crate) struct ReplicationSource {
    pub name: String,
    pub is_applying: bool,
    /// The connection has been active since its creation or the server's start.
    pub has_run: bool,
    /// The receiver is connected, and acknowledges commits.
    pub is_receiving: bool,
    pub is_streaming: bool,
    pub uses_gtid: bool,
    /// `MASTER_DELAY` is set.
    pub is_delayed: bool,
    /// Where the connection has started, advanced by all that it has received since.
    pub received: GtidPosition,
    /// The primary cannot send its log from this standby's position.
    pub is_rejected: bool,
    /// The reason is that the primary no longer has that part.
    needs_purged_log: bool,
    /// Empty if neither the applier nor the receiver has failed.
    pub error: String,
}

impl ReplicationSource {
    fn parse(columns: &Columns) -> Result<Self> {
        let is_applying = columns.text("Slave_SQL_Running") == "Yes";
        let is_receiving = columns.text("Slave_IO_Running") == "Yes"
            && columns.text("Rpl_semi_sync_slave_status") == "ON";
        let is_rejected = columns.text("Last_IO_Errno") == "1236";
        Ok(Self {
            name: columns.text("Connection_name").to_owned(),
            is_applying,
            has_run: is_applying
                || columns.text("Slave_IO_Running") == "Yes"
                || columns.text("Executed_log_entries") != "0",
            is_receiving,
            // The primary names its log only once it has accepted the standby's position.
            is_streaming: is_applying
                && is_receiving
                && !columns.text("Master_Log_File").is_empty(),
            uses_gtid: columns.text("Using_Gtid") != "No",
            is_delayed: !matches!(columns.text("SQL_Delay"), "" | "0"),
            received: GtidPosition::parse(columns.text("Gtid_IO_Pos"))?,
            is_rejected,
            needs_purged_log: is_rejected
                && columns.text("Last_IO_Error").contains("Could not find GTID state"),
            error: columns.replication_error().unwrap_or("").to_owned(),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SemiSyncStatus {
    pub is_enabled: bool,
    /// Commits wait for an acknowledgement without a time limit.
    always_waits: bool,
    /// The same, except that a commit may be visible while it waits.
    pub delays_commits: bool,
    client_count: u64,
    fallback_count: u64,
    unacknowledged_count: u64,
    /// A commit that has waited for 5 s.
    pub overdue_query_id: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct ServerStatus {
    pub version: String,
    pub is_read_only: bool,
    pub server_id: u32,
    pub domain: u32,
    pub log_basename: PathBuf,
    /// `parse` knows this only for a read-only server.
    pub is_log_closed: bool,
    /// A transaction enters this before it is on disk, and before its changes are visible.
    pub logged: GtidPosition,
    /// The same, but not newer than `source`.
    pub earlier_logged: GtidPosition,
    pub applied: GtidPosition,
    committing_count: u64,
    /// The table has lost its row or has an old one, so the values come from `CopyRowCache`.
    pub is_row_outdated: bool,
    pub identity: String,
    timeline: u32,
    /// The offset of the timeline's first transaction.
    timeline_start: u64,
    /// The server that has begun the timeline, once there has been a promotion.
    pub timeline_server_id: Option<u32>,
    /// This server has begun the timeline.
    pub owns_timeline: bool,
    pub committed_proof: String,
    /// One of the driver's own writes is under way.
    pub is_locked: bool,
    /// The binary log or the unnamed connection has a filter.
    pub has_filter: bool,
    /// A setting with which an existing connection, or each one, skips or rewrites events.
    pub replication_filter: Option<&'static str>,
    /// The copy has replicated with such a setting. It comes from a file.
    pub was_filtered: bool,
    is_full: bool,
    pub semi_sync: SemiSyncStatus,
    pub replica_hosts: Vec<String>,
    has_sent_whole_log: bool,
    pub source: Option<ReplicationSource>,
    pub source_count: usize,
    /// `parse` leaves this empty, and its columns must not have their rows.
    pub foreign_connections: Vec<ForeignConnection>,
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
        let delays_commits =
            columns.flag("has_no_fallback")? && columns.text("Rpl_semi_sync_master_status") == "ON";
        Ok(Self {
            version: columns.text("version").to_owned(),
            is_read_only: columns.flag("read_only")?,
            server_id: columns.number("own_id")?,
            domain: columns.number("domain")?,
            log_basename: columns.text("log").into(),
            is_log_closed: columns.flag("read_only")?
                && !columns.text("log").is_empty()
                && columns.text("File").is_empty(),
            logged: GtidPosition::parse(columns.text("logged"))?,
            earlier_logged: GtidPosition::parse(columns.text("earlier_logged"))?,
            applied: GtidPosition::parse(columns.text("applied"))?,
            committing_count: columns.number("committing")?,
            is_row_outdated: false,
            identity: identity.to_owned(),
            timeline: columns.number("timeline")?,
            timeline_start: columns.number("began")?,
            timeline_server_id: columns.number("server").ok(),
            owns_timeline: columns.text("server") == columns.text("own_id"),
            committed_proof: columns.text("proof").to_owned(),
            is_locked: columns.flag("locked")?,
            has_filter: filters.iter().any(|name| !columns.text(name).is_empty()),
            replication_filter: crate::filters::find_filter(columns),
            was_filtered: false,
            is_full: columns.number::<u64>("Threads_connected")?
                >= columns.number::<u64>("max_connections")?,
            semi_sync: SemiSyncStatus {
                is_enabled: columns.flag("semi_sync")?,
                always_waits: delays_commits && columns.flag("waits_after_sync")?,
                delays_commits,
                client_count: columns.number("Rpl_semi_sync_master_clients")?,
                fallback_count: columns.number("Rpl_semi_sync_master_no_times")?,
                unacknowledged_count: columns.number("Rpl_semi_sync_master_no_tx")?,
                overdue_query_id: columns.number("overdue").ok(),
            },
            replica_hosts: columns.all("Host").to_vec(),
            has_sent_whole_log: columns.flag("caught_up")?,
            source: (source_count > 0).then(|| ReplicationSource::parse(columns)).transpose()?,
            source_count,
            foreign_connections: Vec::new(),
            log_record: None,
            log_created_at: None,
        })
    }

    fn min_offset(&self) -> u64 {
        self.timeline_start.max(self.log_record.as_ref().map_or(0, |record| record.base_offset))
    }

    pub(crate) fn newest_position(&self) -> &GtidPosition {
        if self.logged.offset() > self.applied.offset() { &self.logged } else { &self.applied }
    }

    pub(crate) fn has_recorded_hole(&self) -> bool {
        self.log_record.as_ref().is_some_and(|record| record.has_hole)
    }

    /// `RESET MASTER` begins the sequence numbers again, so they no longer tell what a standby has.
    /// `DELETE_DOMAIN_ID` lowers their sum, with the same effect.
    pub(crate) fn was_log_reset(&self) -> bool {
        self.log_record.as_ref().is_some_and(|record| {
            if record.has_hole {
                // A standby's promotion erases such a log, and may have been interrupted.
                return self.owns_timeline;
            }
            record
                .min_sequences
                .iter()
                .any(|(&domain, &minimum)| self.logged.last_in(domain).sequence < minimum)
                || self.log_created_at.is_some_and(|time| time != record.created_at)
                || (self.owns_timeline
                    && !self.is_read_only
                    && self.logged.offset() < self.min_offset())
        })
    }

    /// Returns the offset at which the log must go on, if the timeline's own primary has reset it.
    ///
    /// Commits do not wait during `RESET MASTER`, so only this copy surely has them all. It
    /// therefore stays the primary. But a server that starts without its log may be a backup.
    pub(crate) fn offset_after_reset(&self) -> Option<u64> {
        (self.owns_timeline && self.has_recorded_hole())
            .then(|| self.min_offset().saturating_add(RESET_GAP).max(self.logged.offset()))
    }

    /// A standby has written in another domain, which would count in place of a missing commit.
    pub(crate) fn has_errant_domain(&self) -> bool {
        !self.owns_timeline
            && self.timeline_start > 0
            && self.logged.0.values().any(|&gtid| {
                gtid.domain != self.domain
                    && gtid.server_id == self.server_id
                    && !self.applied.contains(gtid)
            })
    }

    /// Returns the statement with which a primary commits `proof`, and repairs an old row.
    pub(crate) fn row_update(&self, proof: &str) -> String {
        let (timeline, began) = (self.timeline, self.timeline_start);
        let server = if self.owns_timeline { "@@server_id" } else { "server" };
        format!(
            "update tierce.copy
            set timeline = {timeline}, began = {began}, server = {server}, proof = {}
            where not @@read_only and began <= {began}",
            crate::session::quote(proof)
        )
    }

    pub(crate) fn position(&self) -> Position {
        let (logged, applied) = (self.logged.offset(), self.applied.offset());
        let has_errant_writes = self.logged.last_in(self.domain).server_id == self.server_id
            && !self.owns_timeline
            && self.timeline_start > 0
            && logged > self.timeline_start
            // A `follow` that comes before the next poll makes both equal.
            && logged >= applied;
        let (timeline, offset) = if self.was_filtered {
            (0, logged)
        } else if let Some(offset) = self.offset_after_reset() {
            (self.timeline, offset)
        } else if has_errant_writes || self.has_errant_domain() || self.was_log_reset() {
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
        } else if self.was_filtered {
            Some(SKIPPED_EVENTS_PROBLEM)
        } else if self.was_log_reset() && self.is_log_closed {
            Some(CLOSED_LOG_PROBLEM)
        } else if self.was_log_reset() {
            Some(
                "its log has a hole from RESET MASTER, missing files, a deleted domain or an error",
            )
        } else if self.is_read_only
            && self.timeline_start > 0
            && self.logged.offset() >= self.timeline_start
            && !self.logged.0.contains_key(&self.domain)
        {
            // As a former primary, it would take the end of its own domain for errant writes.
            Some("its gtid_domain_id differs from the primary's; make them equal")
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
            problem: self
                .problem()
                .map(str::to_owned)
                .or_else(|| self.ensure_unfiltered().err().map(|error| error.to_string())),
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
            [standby] if semi_sync.is_enabled && !self.is_read_only => {
                observation.synchronous.insert((*standby).clone().into());
                observation.commit_wait = CommitWait::Unproven;
            }
            // `commit_wait` needs a primary with one standby. No copy has this name, so
            // `synchronize` runs again.
            _ if semi_sync.is_enabled => {
                observation.synchronous.extend("unproven".parse::<StandbyName>());
            }
            _ => {}
        }
        if self.is_read_only {
            if self.is_log_closed && observation.problem.is_none() {
                observation.warnings.insert(WarningKind::Promotion, CLOSED_LOG_PROBLEM.to_owned());
            }
            if let Some(source) = &self.source {
                observation.upstream = source.name.parse().or_else(|_| "set-by-hand".parse()).ok();
                // The standby acknowledges a transaction before it applies it.
                observation.written_offset = source.received.offset();
                // A standby may take over only once it has applied the offset at which it became
                // synchronous. A delay would put that off, so `follow` must run and remove it.
                observation.streaming = source.is_streaming && !source.is_delayed;
                observation.needs_seed = source.needs_purged_log;
            }
            return observation;
        }
        observation.written_offset = self.logged.offset();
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

/// Finds the transactions in a relay log that follow a position.
#[derive(Debug, Default)]
pub(crate) struct RelayLogScan {
    applied: GtidPosition,
    current: GtidPosition,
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
    pub(crate) fn after(applied: GtidPosition) -> Self {
        Self { current: applied.clone(), applied, ..Self::default() }
    }

    /// Takes one row of `SHOW RELAYLOG EVENTS`.
    pub(crate) fn push_event(&mut self, event: &Columns) -> Result<()> {
        let info = event.text("Info");
        match event.text("Event_type") {
            "Gtid" => {
                let gtid = info.split(' ').skip_while(|word| *word != "GTID").nth(1);
                let gtid = Gtid::parse(gtid.context("an event has no GTID")?)?;
                let is_new = !self.applied.contains(gtid);
                if is_new {
                    self.current.0.insert(gtid.domain, gtid);
                }
                let offset = if is_new { self.current.offset() } else { self.applied.offset() };
                (self.current_offset, self.is_standalone) = (offset, info.starts_with("GTID"));
                // A transaction that was cut short is sent again, so its last beginning counts.
                if is_new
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
