//! Load generator: a client at each site inserts numbered rows and records the acknowledged ones.
//!
//! The client implements PostgreSQL's wire protocol in this process, for two reasons. It must see
//! warnings, because a commit with a warning may not be replicated and so does not count as
//! acknowledged. It must also outlive the simulated machine, or a power loss would destroy its
//! latest records.
//!
//! The main client uses a Unix socket, so only the server's exit stops it. An optional second
//! client per site uses the service address like an application, and is also blocked by the gate.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tierce_rig::MonoTime;
use tierce_rig::net::{Namespace, VirtualNetwork};
use tierce_tests::wait::Wait;

use super::RECOVERY_TIMEOUT;

const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// An abstract socket is private to its network namespace and unaffected by partitions.
const POSTGRES_SOCKET_NAME: &str = "pg/.s.PGSQL.5432";
/// The floating address that follows the ticket, in runs that configure one.
pub(super) const SERVICE_ADDRESS: SocketAddrV4 =
    SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 54), 5432);
/// A closed gate sends no TCP reset, so a service client would hang without this timeout. It
/// exceeds the longest injected freeze, so that a connection survives one.
const SERVICE_READ_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeline ID is the first eight hex digits of the current WAL file name.
const TIMELINE_SQL: &str = "('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int";
/// PostgreSQL's startup message for protocol 3.0. It raises `log_min_messages`, because the failed
/// writes at the standby would otherwise flood the server's log.
const STARTUP_MESSAGE: &[u8] = b"\0\x03\0\0user\0postgres\0log_min_messages\0fatal\0\0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AckedWrite {
    pub(super) key: u64,
    pub(super) site: usize,
    pub(super) timeline: u64,
    /// The position in PostgreSQL's write-ahead log, in bytes, just after the row was inserted.
    pub(super) wal_offset: u64,
    pub(super) sent_at: MonoTime,
    pub(super) acked_at: MonoTime,
}

struct PostgresConnection<S>(BufReader<S>);

impl PostgresConnection<UnixStream> {
    fn connect_local(namespace: &Namespace, timeout: Option<Duration>) -> anyhow::Result<Self> {
        let address = SocketAddr::from_abstract_name(POSTGRES_SOCKET_NAME)?;
        let stream = namespace.run_inside(|| UnixStream::connect_addr(&address))??;
        stream.set_read_timeout(timeout)?;
        Self::log_in(stream)
    }
}

impl PostgresConnection<TcpStream> {
    fn connect_service(namespace: &Namespace) -> anyhow::Result<Self> {
        let stream = namespace.run_inside(|| {
            TcpStream::connect_timeout(&SERVICE_ADDRESS.into(), 20 * WRITE_INTERVAL)
        })??;
        stream.set_read_timeout(Some(SERVICE_READ_TIMEOUT))?;
        Self::log_in(stream)
    }
}

impl<S: Read + io::Write> PostgresConnection<S> {
    fn log_in(stream: S) -> anyhow::Result<Self> {
        let mut connection = Self(BufReader::new(stream));
        connection
            .send_and_read_rows(b"", STARTUP_MESSAGE)?
            .context("the server refuses the connection")?;
        Ok(connection)
    }

    /// Returns the values of all rows, flattened, or `None` after an SQL error or warning. Every
    /// value must be an unsigned integer.
    fn query(&mut self, sql: &str) -> anyhow::Result<Option<Vec<u64>>> {
        self.send_and_read_rows(b"Q", format!("{sql}\0").as_bytes())
    }

    fn send_and_read_rows(&mut self, tag: &[u8], body: &[u8]) -> anyhow::Result<Option<Vec<u64>>> {
        let length = u32::try_from(body.len() + 4)?.to_be_bytes();
        self.0.get_mut().write_all(&[tag, &length, body].concat())?;
        let (mut values, mut succeeded) = (Vec::new(), true);
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [tag, length @ ..] = header;
            let mut body = vec![0; (u32::from_be_bytes(length) as usize).saturating_sub(4)];
            self.0.read_exact(&mut body)?;
            match tag {
                b'Z' => return Ok(succeeded.then_some(values)),
                b'E' | b'N' => succeeded = false,
                b'D' => {
                    let mut rest = body.get(2..).unwrap_or_default();
                    while let Some((length, tail)) = rest.split_first_chunk() {
                        let field = tail.split_at_checked(u32::from_be_bytes(*length) as usize);
                        let Some((value, tail)) = field else { bail!("a value is null") };
                        values.push(std::str::from_utf8(value)?.parse()?);
                        rest = tail;
                    }
                }
                _ => {}
            }
        }
    }
}

#[derive(Default)]
struct WriteLog {
    next_key: AtomicU64,
    local_writes: Mutex<Vec<AckedWrite>>,
    service_address_writes: Mutex<Vec<AckedWrite>>,
}

/// Writes at a site until the connection breaks.
type ClientLoop = fn(usize, &Namespace, &Weak<WriteLog>) -> anyhow::Result<()>;

/// Handle to the client threads of both sites. Dropping it stops them.
pub(super) struct LoadClients {
    namespaces: [Arc<Namespace>; 2],
    log: Arc<WriteLog>,
}

impl LoadClients {
    /// Waits until one site accepts writes, creates the table there, and starts the clients.
    pub(super) fn start(net: &VirtualNetwork) -> anyhow::Result<Self> {
        let namespaces = [0, 1].map(|site| Arc::clone(net.namespace(site)));
        let clients = Self { namespaces, log: Arc::default() };
        let create = |site| clients.query(site, "create table w (key bigint primary key)");
        poll_until(|| create(0).or_else(|| create(1))).context("no site accepts writes")?;
        clients.spawn_at_each_site(run_local_client);
        Ok(clients)
    }

    pub(super) fn start_service_clients(&self) {
        self.spawn_at_each_site(run_service_client);
    }

    pub(super) fn take_service_address_writes(&self) -> Vec<AckedWrite> {
        std::mem::take(
            &mut self.log.service_address_writes.lock().unwrap_or_else(PoisonError::into_inner),
        )
    }

    fn spawn_at_each_site(&self, client: ClientLoop) {
        for (site, namespace) in self.namespaces.iter().cloned().enumerate() {
            let log = Arc::downgrade(&self.log);
            std::thread::spawn(move || {
                while client(site, &namespace, &log).is_err() && log.strong_count() > 0 {
                    sleep(2 * WRITE_INTERVAL);
                }
            });
        }
    }

    fn query(&self, site: usize, sql: &str) -> Option<Vec<u64>> {
        PostgresConnection::connect_local(&self.namespaces[site], Some(RECOVERY_TIMEOUT))
            .ok()?
            .query(sql)
            .ok()?
    }

    /// Locks the list of acknowledged writes. The local clients block while the guard is held.
    pub(super) fn lock_local_writes(&self) -> MutexGuard<'_, Vec<AckedWrite>> {
        self.log.local_writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only writes that were sent after `after` count, not those merely acknowledged after it.
    pub(super) fn first_write_after(&self, site: usize, after: MonoTime) -> Option<AckedWrite> {
        let writes = self.lock_local_writes();
        let recent = writes.iter().rev().take_while(|write| write.acked_at > after);
        recent.filter(|write| write.site == site && write.sent_at > after).last().copied()
    }

    pub(super) fn site_has_write(&self, site: usize, write: AckedWrite) -> bool {
        let sql = format!("select key from w where key = {}", write.key);
        self.query(site, &sql).is_some_and(|keys| !keys.is_empty())
    }

    /// `max_key` is inclusive. Returns `None` if the site's server cannot be queried.
    pub(super) fn query_keys(&self, site: usize, max_key: u64) -> Option<BTreeSet<u64>> {
        self.query(site, &format!("select key from w where key <= {max_key}"))
            .map(BTreeSet::from_iter)
    }
}

/// Inserts rows over the local socket. Each write also puts 3 kB into the WAL.
fn run_local_client(
    site: usize,
    namespace: &Namespace,
    log: &Weak<WriteLog>,
) -> anyhow::Result<()> {
    let mut connection = PostgresConnection::connect_local(namespace, None)?;
    while let Some(log) = log.upgrade() {
        let (key, sent_at) = (log.next_key.fetch_add(1, Ordering::Relaxed), MonoTime::now());
        let row = connection.query(&format!(
            "insert into w values ({key}) returning {TIMELINE_SQL},
                pg_logical_emit_message(true, 'load', repeat('x', 3000)) - '0/0'"
        ))?;
        if let Some(&[timeline, offset]) = row.as_deref() {
            let acked_at = MonoTime::now();
            let mut writes = log.local_writes.lock().unwrap_or_else(PoisonError::into_inner);
            writes.push(AckedWrite { key, site, timeline, wal_offset: offset, sent_at, acked_at });
        }
        sleep(WRITE_INTERVAL);
    }
    Ok(())
}

/// Commits over the service address. It emits only WAL messages and inserts no rows, because the
/// loss check needs rows to be committed in key order, which a second inserting client would break.
fn run_service_client(
    site: usize,
    namespace: &Namespace,
    log: &Weak<WriteLog>,
) -> anyhow::Result<()> {
    let mut connection = PostgresConnection::connect_service(namespace)?;
    let sql =
        format!("select {TIMELINE_SQL}, pg_logical_emit_message(true, 'service', '') - '0/0'");
    while let Some(log) = log.upgrade() {
        let sent_at = MonoTime::now();
        if let Some(&[timeline, offset]) = connection.query(&sql)?.as_deref() {
            let write = AckedWrite {
                key: 0,
                site,
                timeline,
                wal_offset: offset,
                sent_at,
                acked_at: MonoTime::now(),
            };
            log.service_address_writes.lock().unwrap_or_else(PoisonError::into_inner).push(write);
        }
        sleep(WRITE_INTERVAL);
    }
    Ok(())
}

/// Polls only ten times a second, because each connection makes the server fork a backend.
pub(super) fn poll_until<T>(check: impl FnMut() -> Option<T>) -> Option<T> {
    Wait::new("the store", RECOVERY_TIMEOUT)
        .with_interval(10 * WRITE_INTERVAL)
        .try_until(check)
        .ok()
}
