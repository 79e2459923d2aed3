//! Parses a server's answers, and decides what they mean.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tierce_driver_api::{Context as _, Result};
use tierce_ticket::data::{CopyRole, Position, StoreHealth, StoreObservation};
use tierce_ticket::ids::CopyName;
use tokio::time::Instant;

/// The reply of the function `tierce`. Unlike a key, a function survives `FLUSHALL` and eviction.
/// It travels in the replication stream, in snapshots and in the AOF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimelineMarker {
    pub system_id: String,
    pub timeline: u32,
    pub fork: Position,
}

fn parse_id(text: &str) -> Option<String> {
    let is_valid = (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
    is_valid.then(|| text.to_owned())
}

/// Takes a row such as `ip=10.0.0.2,state=online,offset=70,lag=1`. A replica confirms its offset
/// each second, and `lag` is the age of that confirmation.
fn parse_replica_offset(row: &str) -> Option<u64> {
    let field = |name| row.split(',').find_map(|field| field.strip_prefix(name));
    let is_responsive = field("state=")? == "online" && field("lag=")?.parse::<u64>().ok()? <= 3;
    field("offset=").filter(|_| is_responsive)?.parse().ok()
}

impl TimelineMarker {
    /// A client can replace the function, so an invalid reply counts as a missing function.
    pub(crate) fn parse(reply: &str) -> Option<Self> {
        let words: Vec<_> = reply.splitn(5, ' ').collect();
        let ["tierce", system_id, timeline, parent, offset] = words[..] else { return None };
        Some(Self {
            system_id: parse_id(system_id)?,
            timeline: timeline.parse().ok()?,
            fork: Position { timeline: parent.parse().ok()?, offset: offset.parse().ok()? },
        })
    }

    pub(crate) fn encode(&self) -> String {
        let Self { system_id, timeline, fork } = self;
        format!("tierce {system_id} {timeline} {} {}", fork.timeline, fork.offset)
    }

    /// Catches a copy whose site has missed the last promotion. The ledger judges older forks.
    pub(crate) fn descends_from(&self, position: Position) -> bool {
        position.timeline == self.timeline
            || (position.timeline, position.offset) <= (self.fork.timeline, self.fork.offset)
    }
}

/// The Lua library whose function returns `reply`.
pub(crate) fn library_source(reply: &str) -> String {
    format!(
        "#!lua name=tierce\nredis.register_function{{function_name='tierce', \
         flags={{'no-writes', 'allow-stale'}}, callback=function() return '{reply}' end}}"
    )
}

/// The file that a copy keeps from its promotion until it follows another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrimaryRecord {
    run_id: String,
    system_id: Option<String>,
    timeline: u32,
    pub pid: Option<u64>,
    /// The second line, which is appended after a demotion or a clean shutdown.
    final_offset: Option<u64>,
}

impl PrimaryRecord {
    /// A damaged record matches no server, and so makes the copy's history unknown.
    pub(crate) fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let mut words = lines.next().unwrap_or_default().split_whitespace();
        Self {
            run_id: words.next().unwrap_or_default().to_owned(),
            system_id: words.next().and_then(parse_id),
            timeline: words.next().and_then(|word| word.parse().ok()).unwrap_or(0),
            pid: words.next().and_then(|word| word.parse().ok()),
            final_offset: lines.next().and_then(|line| line.parse().ok()),
        }
    }

    /// A primary that has ended without a demotion may have lost its last writes.
    pub(crate) fn has_lost_history(&self, status: &ServerStatus) -> bool {
        !self.describes(status) && self.final_offset.is_none()
    }

    /// Returns true for such a primary that has loaded a snapshot of its own timeline.
    pub(crate) fn has_own_snapshot(&self, status: &ServerStatus) -> bool {
        let (system_id, position) = status.locate(None);
        self.has_lost_history(status)
            && status.role == CopyRole::Standby
            && !status.has_aof
            && status.marker.is_some()
            && (self.system_id.as_ref(), self.timeline) == (Some(&system_id), position.timeline)
    }

    pub(crate) fn describes(&self, status: &ServerStatus) -> bool {
        self.run_id == status.run_id
    }
}

/// The start of a period in which a primary answers each write with `MISCONF`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRefusal {
    started_at: Instant,
    offset: u64,
}

impl WriteRefusal {
    pub(crate) fn track(previous: Option<Self>, status: &ServerStatus) -> Option<Self> {
        let current =
            previous.unwrap_or_else(|| Self { started_at: Instant::now(), offset: status.offset });
        (status.role == CopyRole::Primary && status.has_blocking_save_error).then_some(current)
    }

    /// The last writes are only in memory, so the ticket stays until the standbys have them.
    pub(crate) fn needs_handover(self, status: &ServerStatus, stuck_timeout: Duration) -> bool {
        self.started_at.elapsed() >= stuck_timeout
            && status.slowest_replica_offset >= Some(self.offset)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ServerStatus {
    pub role: CopyRole,
    pub run_id: String,
    pub pid: u64,
    pub config_file: PathBuf,
    pub marker: Option<TimelineMarker>,
    replication_id: String,
    /// In bytes of the replication stream. It counts writes only while there is a backlog.
    pub offset: u64,
    /// How far the slowest responsive replica is behind.
    pub max_lag_bytes: u64,
    slowest_replica_offset: Option<u64>,
    pub has_backlog: bool,
    pub has_data: bool,
    pub has_aof: bool,
    pub upstream: Option<CopyName>,
    pub is_streaming: bool,
    pub is_receiving_snapshot: bool,
    pub is_preparing_snapshot: bool,
    pub full_sync_count: u64,
    pub max_memory: u64,
    pub evicts_as_standby: bool,
    pub skips_failed_commands: bool,
    /// The bytes that a primary compares with `max_memory`.
    counted_memory: u64,
    /// The part of `counted_memory` that is in the buffers of clients.
    client_memory: u64,
    pub dataset_bytes: u64,
    pub stops_writes_on_save_error: bool,
    /// A primary then answers each write with `MISCONF`, and a standby crashes at the next one.
    pub has_blocking_save_error: bool,
    /// `min-replicas-to-write` refuses all writes, even in the role of a primary.
    pub is_write_blocked: bool,
    /// `min-replicas-to-write` is in force, with any number.
    pub requires_replicas: bool,
    /// A manual `FAILOVER` pauses writes and refuses `REPLICAOF`. Once a replica has caught up,
    /// the server is a replica itself, and stays in this state while its login there fails.
    pub has_manual_failover: bool,
    pub keeps_backlog: bool,
    is_writable_replica: bool,
    is_full: bool,
    pub unsupported_reason: Option<&'static str>,
}

impl ServerStatus {
    /// The parameters that `parse` expects in `config`.
    pub(crate) const PARAMETERS: &str = "masteruser min-replicas-to-write min-replicas-max-lag \
        repl-backlog-ttl replica-ignore-maxmemory save stop-writes-on-bgsave-error \
        propagation-error-behavior";

    pub(crate) fn parse(
        info: &str,
        marker: &str,
        config: &BTreeMap<String, String>,
    ) -> Result<Self> {
        let fields: BTreeMap<_, _> = info.lines().filter_map(|line| line.split_once(':')).collect();
        let text = |name: &str| fields.get(name).copied().unwrap_or_default();
        let invalid = |name: &str| format!("the server has sent no valid {name}");
        let number = |name| text(name).parse::<u64>().with_context(|| invalid(name));
        let id = |name| parse_id(text(name)).with_context(|| invalid(name));
        let parameter = |name: &str| config.get(name).map_or("", String::as_str);
        let has_data = text("number_of_libraries") != "0"
            || fields.iter().any(|(name, row)| name.starts_with("db") && row.starts_with("keys="));
        let role = match text("role") {
            "master" => Some(CopyRole::Primary),
            "slave" if number("loading")? != 0 => Some(CopyRole::Starting),
            "slave" if has_data => Some(CopyRole::Standby),
            "slave" => Some(CopyRole::Empty),
            _ => None,
        };
        let clients = number("connected_clients")?.saturating_add(number("connected_slaves")?);
        let offset = number("master_repl_offset")?;
        let slowest = fields.values().filter_map(|row| parse_replica_offset(row)).min();
        let unsupported_reason = if text("cluster_enabled") == "1" {
            Some("cluster mode is not supported")
        } else {
            text("number_of_libraries").is_empty().then_some("Redis must be version 7 or later")
        };
        let stops_writes_on_save_error = parameter("stop-writes-on-bgsave-error") == "yes";
        let has_snapshot_error =
            !parameter("save").is_empty() && text("rdb_last_bgsave_status") == "err";
        let has_aof_error = text("aof_enabled") == "1" && text("aof_last_write_status") == "err";
        let exempt_memory = number("mem_not_counted_for_evict").unwrap_or(0);
        Ok(Self {
            role: role.with_context(|| invalid("role"))?,
            run_id: id("run_id")?,
            pid: number("process_id").unwrap_or(0),
            config_file: text("config_file").into(),
            marker: TimelineMarker::parse(marker),
            replication_id: id("master_replid")?,
            offset,
            max_lag_bytes: slowest.map_or(0, |slowest| offset.saturating_sub(slowest)),
            slowest_replica_offset: slowest,
            has_backlog: text("repl_backlog_active") == "1",
            has_data,
            has_aof: text("aof_enabled") == "1",
            upstream: parameter("masteruser").strip_prefix("tierce-").and_then(|n| n.parse().ok()),
            is_streaming: text("master_link_status") == "up",
            is_receiving_snapshot: text("master_sync_in_progress") == "1",
            is_preparing_snapshot: info.contains("state=wait_bgsave"),
            full_sync_count: number("sync_full")?,
            max_memory: number("maxmemory")?,
            evicts_as_standby: parameter("replica-ignore-maxmemory") == "no",
            skips_failed_commands: parameter("propagation-error-behavior") == "ignore",
            counted_memory: number("used_memory").unwrap_or(0).saturating_sub(exempt_memory),
            client_memory: number("mem_clients_normal").unwrap_or(0),
            dataset_bytes: number("used_memory_dataset").unwrap_or(0),
            stops_writes_on_save_error,
            has_blocking_save_error: has_aof_error
                || (has_snapshot_error && stops_writes_on_save_error),
            is_write_blocked: parameter("min-replicas-to-write") == "999"
                && parameter("min-replicas-max-lag") != "0",
            requires_replicas: ["min-replicas-to-write", "min-replicas-max-lag"]
                .into_iter()
                .all(|name| !matches!(parameter(name), "" | "0")),
            has_manual_failover: matches!(
                text("master_failover_state"),
                "waiting-for-sync" | "failover-in-progress"
            ),
            keeps_backlog: parameter("repl-backlog-ttl") == "0",
            is_writable_replica: text("slave_read_only") == "0",
            is_full: number("maxclients").is_ok_and(|limit| clients >= limit),
            unsupported_reason,
        })
    }

    /// Returns the system id and the position.
    ///
    /// A snapshot has the offset of its data, but the AOF has none. And nobody knows what a primary
    /// wrote between its last snapshot and its crash, or after a promotion by hand. Such copies are
    /// on timeline 0, so they do not take over, and they are saved before they follow anybody.
    pub(crate) fn locate(&self, record: Option<&PrimaryRecord>) -> (String, Position) {
        let marker = self.marker.as_ref();
        let marked_id = marker.map(|marker| &marker.system_id);
        let timeline = marker.map_or(1, |marker| marker.timeline);
        let is_primary = self.role == CopyRole::Primary;
        let (system_id, timeline) = match record {
            Some(record) if record.describes(self) => {
                let counts_writes = self.has_backlog || !is_primary || self.is_write_blocked;
                (record.system_id.as_ref(), if counts_writes { record.timeline } else { 0 })
            }
            Some(old) if (old.timeline, old.final_offset) != (timeline, Some(self.offset)) => {
                (marked_id.or(old.system_id.as_ref()), 0)
            }
            _ if is_primary || marker.is_some_and(|m| self.offset <= m.fork.offset) => {
                (marked_id, 0)
            }
            _ => (marked_id, timeline),
        };
        let offset = if timeline == 0 { 0 } else { self.offset };
        (system_id.unwrap_or(&self.replication_id).clone(), Position { timeline, offset })
    }

    /// Says why the server is unfit as a primary. `primary_limit` is the `maxmemory` of its primary
    /// in bytes, if that is known.
    pub(crate) fn find_obstacle(&self, primary_limit: Option<u64>) -> Option<&'static str> {
        if self.has_blocking_save_error {
            return Some("it refuses all writes (MISCONF), because it cannot save; see its log");
        }
        (self.inherited_max_memory(primary_limit) != self.max_memory)
            .then_some("its data exceeds its limit, which a failover overrides; raise maxmemory")
    }

    /// Data far above the primary's last known limit shows that the limit has grown since. The
    /// margin allows for a standby that stores the same keys in more memory than its primary.
    pub(crate) fn max_memory_for_promotion(&self, primary_limit: Option<u64>) -> u64 {
        let limit = self.inherited_max_memory(primary_limit);
        let add_margin = |bytes: u64| bytes.saturating_add(bytes / 8);
        let data = self.counted_memory.saturating_sub(self.client_memory);
        let is_outdated = limit != 0 && data > add_margin(limit);
        if is_outdated { add_margin(self.counted_memory) } else { limit }
    }

    /// Returns `primary_limit` if the server's own, smaller one would evict keys or refuse writes.
    /// That needs no more memory than before, because a standby ignores its limit.
    fn inherited_max_memory(&self, primary_limit: Option<u64>) -> u64 {
        let is_exceeded =
            self.role == CopyRole::Standby && (1..self.counted_memory).contains(&self.max_memory);
        primary_limit
            .filter(|&limit| is_exceeded && (limit == 0 || limit > self.max_memory))
            .unwrap_or(self.max_memory)
    }

    pub(crate) fn to_observation(&self, record: Option<&PrimaryRecord>) -> StoreObservation {
        let health = if self.is_full { StoreHealth::Busy } else { StoreHealth::Serving };
        let base = StoreObservation { role: self.role, health, ..StoreObservation::default() };
        if matches!(self.role, CopyRole::Starting | CopyRole::Empty) {
            return base;
        }
        let (system_id, position) = self.locate(record);
        let marked = self.marker.as_ref().map(|marker| (&marker.system_id, marker.timeline));
        let problem = if self.is_writable_replica {
            Some("it accepts writes as a standby (replica-read-only no); reseed it")
        } else if self.has_manual_failover {
            Some("a manual FAILOVER pauses its writes; send FAILOVER ABORT, and move the ticket")
        } else if self.role == CopyRole::Primary
            && position.timeline != 0
            && marked != Some((&system_id, position.timeline))
        {
            Some("its function `tierce` is gone; revoke and grant the ticket; reseed the standby")
        } else {
            self.unsupported_reason
        };
        let upstream = self.upstream.clone().filter(|_| self.role == CopyRole::Standby);
        StoreObservation {
            system_id,
            position: Some(position),
            streaming: self.is_streaming && upstream.is_some(),
            upstream,
            problem: problem.map(str::to_owned),
            ..base
        }
    }
}
