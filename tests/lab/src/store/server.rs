//! The store's server: a log of records, which a standby fetches from the primary.
//!
//! The primary role is not persisted, so the server restarts as a standby after a crash (data rule
//! D3).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Error, Result, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{PEER_TIMEOUT, RECORD_BYTES, StoreClient};

/// A `fetch` waits this long for a new record, and a standby this long before it connects again.
const REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A timeline, and the number that a client has written. A promotion appends a record with the
/// number 0 to begin its timeline.
type LogRecord = (u32, u64);

struct ReplicaProgress {
    offset: u64,
    reported_at: Instant,
}

#[derive(Clone, PartialEq)]
struct Upstream {
    site: String,
    address: SocketAddr,
}

#[derive(Default)]
struct StoreState {
    log: Vec<LogRecord>,
    is_primary: bool,
    /// No commit goes beyond this offset (rule D1 in docs/explanation/protocol.md).
    ceiling: u64,
    /// Each commit waits until these sites have replicated it (rule D6 in
    /// docs/explanation/protocol.md).
    synchronous_sites: Vec<String>,
    /// Keyed by site name.
    replicas: BTreeMap<String, ReplicaProgress>,
    upstream: Option<Upstream>,
    is_streaming: bool,
}

impl StoreState {
    fn end_offset(&self) -> u64 {
        self.log.len() as u64 * RECORD_BYTES
    }

    /// Returns the timeline of the record that ends at `offset`, or `None` beyond the end of the
    /// log. Offset 0 is on timeline 1.
    fn timeline_at(&self, offset: u64) -> Option<u32> {
        Some(self.log.get(..(offset / RECORD_BYTES) as usize)?.last().map_or(1, |record| record.0))
    }

    fn timeline(&self) -> u32 {
        self.log.last().map_or(1, |record| record.0)
    }
}

type StateGuard<'a> = MutexGuard<'a, StoreState>;

struct Server {
    site: String,
    system_id: String,
    log_path: String,
    log_file: File,
    state: Mutex<StoreState>,
    state_changed: Condvar,
}

/// Runs until the process is killed.
pub(super) fn serve(
    listener: &TcpListener,
    path: &str,
    site: String,
    system: String,
) -> Result<Value> {
    let file = File::options().create(true).append(true).open(path)?;
    let text = fs::read_to_string(path)?;
    let record = |line: &str| Ok((parse_field(&line[..5])?, parse_field(&line[5..])?));
    let log = text.lines().map(record).collect::<Result<_>>()?;
    let (state, changed) =
        (Mutex::new(StoreState { log, ..StoreState::default() }), Condvar::new());
    let server = Arc::new(Server {
        site,
        system_id: system,
        log_path: path.to_owned(),
        log_file: file,
        state,
        state_changed: changed,
    });
    let standby = server.clone();
    std::thread::spawn(move || {
        loop {
            // `position` shows the failure as not streaming.
            let _ = standby.replicate_from_upstream();
            standby.lock().is_streaming = false;
            std::thread::sleep(REPLICATION_POLL_INTERVAL);
        }
    });
    loop {
        let (server, (client, _)) = (server.clone(), listener.accept()?);
        std::thread::spawn(move || server.serve_connection(&client));
    }
}

fn parse_field<T: FromStr>(field: &str) -> Result<T> {
    field.trim().parse().map_err(|_| Error::other(format!("`{field}` is not valid")))
}

/// Each line has [`RECORD_BYTES`] bytes.
fn format_records(records: &[LogRecord]) -> String {
    records
        .iter()
        .map(|(timeline, n)| format!("{timeline:<5}{n:>10}\n"))
        .collect::<Vec<_>>()
        .concat()
}

fn require(condition: bool, message: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(Error::other(message)) }
}

impl Server {
    fn lock(&self) -> StateGuard<'_> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the other threads, and releases the lock until `condition` holds or `timeout` expires.
    fn notify_and_wait_until<'a>(
        &self,
        state: StateGuard<'a>,
        timeout: Duration,
        condition: impl Fn(&StoreState) -> bool,
    ) -> StateGuard<'a> {
        self.state_changed.notify_all();
        let waited =
            self.state_changed.wait_timeout_while(state, timeout, |state| !condition(state));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// A real store calls fsync here. This one only has to survive the end of its process.
    fn append(&self, state: &mut StoreState, records: &[LogRecord]) -> Result<()> {
        (&self.log_file).write_all(format_records(records).as_bytes())?;
        state.log.extend(records);
        Ok(())
    }

    fn serve_connection(&self, mut client: &TcpStream) -> Result<()> {
        for line in BufReader::new(client).lines() {
            let response = self.handle_request(&line?.split_whitespace().collect::<Vec<_>>());
            self.state_changed.notify_all();
            let response = json!(response.map_err(|error| error.to_string()));
            client.write_all(format!("{response}\n").as_bytes())?;
        }
        Ok(())
    }

    fn handle_request(&self, request: &[&str]) -> Result<Value> {
        let mut state = self.lock();
        match *request {
            ["position"] => return Ok(self.position_json(&state)),
            ["start"] => {}
            ["follow", site, address] => self.follow_upstream(state, site, address)?,
            ["detach"] => (state.upstream, state.is_streaming) = (None, false),
            ["promote", timeline] => {
                self.append(&mut state, &[(parse_field(timeline)?, 0)])?;
                state.replicas.clear();
                (state.is_primary, state.upstream) = (true, None);
            }
            // The server keeps running, so the successor can fetch the rest of the log (D4).
            ["demote"] => state.is_primary = false,
            ["synchronize", ref sites @ ..] => {
                state.synchronous_sites = sites.iter().map(ToString::to_string).collect();
            }
            ["limit", offset] => state.ceiling = parse_field(offset)?,
            ["rewind", site, offset, address] => {
                return self.rewind(state, site, address, parse_field(offset)?);
            }
            ["seed", site, address] => return self.rewind(state, site, address, 0),
            ["put", number] => self.commit_write(state, parse_field(number)?)?,
            ["numbers"] => return Ok(state.log.iter().map(|record| record.1).collect()),
            ["fetch", site, timeline, offset] => {
                return self.serve_records_to_standby(
                    state,
                    site,
                    parse_field(timeline)?,
                    parse_field(offset)?,
                );
            }
            _ => require(false, "there is no such action")?,
        }
        Ok(Value::Null)
    }

    fn position_json(&self, state: &StoreState) -> Value {
        let connected = state
            .replicas
            .iter()
            .filter(|(_, replica)| replica.reported_at.elapsed() < PEER_TIMEOUT);
        let replicas: BTreeMap<_, _> =
            connected.map(|(site, replica)| (site, replica.offset)).collect();
        json!({
            "role": if state.is_primary { "primary" } else { "standby" },
            "system": self.system_id,
            "position": {"timeline": state.timeline(), "offset": state.end_offset()},
            "replicas": replicas,
            "synchronous": state.synchronous_sites,
            "limit": state.ceiling,
            "upstream": state.upstream.as_ref().map(|upstream| &upstream.site),
            "streaming": state.is_streaming,
        })
    }

    fn commit_write(&self, state: StateGuard<'_>, number: u32) -> Result<()> {
        let timeline = state.timeline();
        let is_primary = |state: &StoreState| state.is_primary && state.timeline() == timeline;
        let mut state = self.notify_and_wait_until(state, Duration::MAX, |state| {
            !is_primary(state) || state.end_offset() + RECORD_BYTES <= state.ceiling
        });
        require(is_primary(&state), "this copy is not the primary")?;
        self.append(&mut state, &[(timeline, number.into())])?;
        let end = state.end_offset();
        let has_replicated = |state: &StoreState, site: &str| {
            state.replicas.get(site).is_some_and(|replica| replica.offset >= end)
        };
        let state = self.notify_and_wait_until(state, Duration::MAX, |state| {
            !is_primary(state)
                || state.synchronous_sites.iter().all(|site| has_replicated(state, site))
        });
        require(is_primary(&state), "this copy is not the primary any more")
    }

    /// Notes the standby's position, and returns the records after it, waiting up to
    /// `REPLICATION_POLL_INTERVAL` for one. Fails if the standby has diverged.
    fn serve_records_to_standby(
        &self,
        mut state: StateGuard<'_>,
        site: &str,
        timeline: u32,
        offset: u64,
    ) -> Result<Value> {
        let shares_history = |state: &StoreState| state.timeline_at(offset) == Some(timeline);
        if shares_history(&state) {
            state
                .replicas
                .insert(site.to_owned(), ReplicaProgress { offset, reported_at: Instant::now() });
            state = self.notify_and_wait_until(state, REPLICATION_POLL_INTERVAL, |state| {
                state.end_offset() > offset
            });
        }
        require(shares_history(&state), "the standby has diverged")?;
        Ok(json!(state.log[(offset / RECORD_BYTES) as usize..]))
    }

    fn follow_upstream(&self, mut state: StateGuard<'_>, site: &str, address: &str) -> Result<()> {
        require(!state.is_primary, "this copy is the primary")?;
        state.upstream = Some(Upstream { site: site.to_owned(), address: parse_field(address)? });
        state.is_streaming = false;
        let state = self.notify_and_wait_until(state, PEER_TIMEOUT / 2, |state| state.is_streaming);
        require(state.is_streaming, &format!("this copy receives no log from {site}"))
    }

    /// Fetches the upstream's log until a request fails, or until a driver action changes this
    /// copy's upstream or position.
    fn replicate_from_upstream(&self) -> Result<()> {
        let position =
            |state: &StoreState| (state.upstream.clone(), state.timeline(), state.end_offset());
        let (upstream, ..) =
            position(&self.notify_and_wait_until(self.lock(), Duration::MAX, |state| {
                state.upstream.is_some()
            }));
        let Some(Upstream { address, .. }) = upstream else { return Ok(()) };
        let mut primary = StoreClient::connect(address, PEER_TIMEOUT)?;
        loop {
            let (_, timeline, offset) = position(&self.lock());
            let records =
                primary.send_request(&format!("fetch {} {timeline} {offset}", self.site))?;
            let mut state = self.lock();
            // After `detach`, the agent treats the position as final, so drop a late response.
            require(
                position(&state) == (upstream.clone(), timeline, offset),
                "the standby has changed",
            )?;
            self.append(&mut state, &serde_json::from_value::<Vec<LogRecord>>(records)?)?;
            state.is_streaming = true;
            self.state_changed.notify_all();
        }
    }

    /// Truncates the log to `offset`, and then follows `site`. The removed records are first saved
    /// to a separate file (data rule D7).
    fn rewind(
        &self,
        mut state: StateGuard<'_>,
        site: &str,
        address: &str,
        offset: u64,
    ) -> Result<Value> {
        require(
            !state.is_primary && offset <= state.end_offset(),
            "this copy cannot go back to that offset",
        )?;
        let (kept, diverged) = state.log.split_at((offset / RECORD_BYTES) as usize);
        let (kept, transactions) =
            (kept.len(), diverged.iter().filter(|record| record.1 > 0).count());
        let saved = format!("{}.saved-{}-{}", self.log_path, state.timeline(), state.end_offset());
        File::options()
            .create(true)
            .append(true)
            .open(&saved)?
            .write_all(format_records(diverged).as_bytes())?;
        self.log_file.set_len(offset)?;
        state.log.truncate(kept);
        self.follow_upstream(state, site, address)?;
        Ok(json!({"saved": saved, "transactions": transactions}))
    }
}
