//! Load generator: a client at each site inserts numbered rows and records the acknowledged ones.
//!
//! The clients run in this process. They must outlive the simulated machine, or a power loss would
//! destroy their latest records.
//!
//! The main client uses a local socket, so no partition stops it. An optional second client per
//! site uses PostgreSQL's service address like an application, and is also blocked by the gate.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::MonoTime;
use tierce_rig::net::Namespace;
use tierce_tests::store_client::{Protocol, StoreConnection};
use tierce_tests::wait::Wait;

use super::RECOVERY_TIMEOUT;
use super::downtime::DatabaseCluster;
use super::store::{Store, TIMELINE_SQL};
use super::workload::CLIENT_HOST;

/// Takes the place of a site in queries, and stands for the logical subscriber.
pub(super) const SUBSCRIBER: usize = 2;
const VALKEY_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 6379);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const THROTTLED_WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// A throttled client also waits this long after a refusal, and between the polls of a recovery.
const THROTTLED_RETRY_INTERVAL: Duration = Duration::from_millis(400);
/// An abstract socket is private to its network namespace and unaffected by partitions.
const POSTGRES_SOCKET_NAME: &str = "pg/.s.PGSQL.5432";
/// The floating address that follows the ticket, in runs that configure one.
pub(super) const SERVICE_ADDRESS: SocketAddrV4 =
    SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 54), 5432);
/// A closed gate sends no TCP reset, so a service client would hang without this timeout. It
/// exceeds the longest injected freeze, so that a connection survives one.
const SERVICE_READ_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AckedWrite {
    pub(super) key: u64,
    pub(super) site: usize,
    pub(super) timeline: u64,
    /// The position in the store's log: see [`Store::parse_position`].
    pub(super) wal_offset: u64,
    pub(super) sent_at: MonoTime,
    pub(super) acked_at: MonoTime,
}

#[derive(Clone)]
struct Endpoint {
    store: Store,
    namespace: Arc<Namespace>,
    data_dir: PathBuf,
}

impl Endpoint {
    fn connect_local(&self, timeout: Option<Duration>) -> anyhow::Result<StoreConnection> {
        let address = match self.store.protocol() {
            Protocol::Postgresql => SocketAddr::from_abstract_name(POSTGRES_SOCKET_NAME)?,
            Protocol::Mariadb => SocketAddr::from_pathname(self.data_dir.with_extension("sock"))?,
            Protocol::Valkey => return self.connect_tcp(VALKEY_ADDRESS),
        };
        let stream = self.namespace.run_inside(|| UnixStream::connect_addr(&address))??;
        stream.set_read_timeout(timeout)?;
        Ok(StoreConnection::log_in(self.store.protocol(), stream)?)
    }

    fn connect_tcp(&self, address: SocketAddrV4) -> anyhow::Result<StoreConnection> {
        let connect = || TcpStream::connect_timeout(&address.into(), 20 * WRITE_INTERVAL);
        let stream = self.namespace.run_inside(connect)??;
        stream.set_read_timeout(Some(SERVICE_READ_TIMEOUT))?;
        Ok(StoreConnection::log_in(self.store.protocol(), stream)?)
    }
}

#[derive(Default)]
struct WriteLog {
    next_key: AtomicU64,
    is_throttled: AtomicBool,
    is_closed: AtomicBool,
    local_writes: Mutex<Vec<AckedWrite>>,
    service_address_writes: Mutex<Vec<AckedWrite>>,
}

impl WriteLog {
    fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }

    fn pause(&self, has_succeeded: bool) {
        sleep(match (self.is_throttled.load(Ordering::Relaxed), has_succeeded) {
            (false, _) => WRITE_INTERVAL,
            (true, true) => THROTTLED_WRITE_INTERVAL,
            (true, false) => THROTTLED_RETRY_INTERVAL,
        });
    }
}

/// Writes at a site until the connection breaks.
type ClientLoop = fn(usize, &Endpoint, &WriteLog) -> anyhow::Result<()>;

/// Handle to the client threads of both sites. Dropping it stops them.
pub(super) struct LoadClients {
    /// The two sites, then [`SUBSCRIBER`].
    endpoints: [Endpoint; 3],
    pub(super) recovery_timeout: Duration,
    log: Arc<WriteLog>,
}

impl LoadClients {
    /// Waits until one site accepts writes, creates the table there, and starts the clients.
    pub(super) fn start(cluster: &dyn DatabaseCluster, store: Store) -> anyhow::Result<Self> {
        let endpoints = [0, 1, CLIENT_HOST].map(|host| Endpoint {
            store,
            namespace: Arc::clone(cluster.net().namespace(host)),
            data_dir: if host == CLIENT_HOST { PathBuf::new() } else { cluster.data_dir(host) },
        });
        let clients = Self { endpoints, recovery_timeout: RECOVERY_TIMEOUT, log: Arc::default() };
        let create = |site| clients.query(site, store.create_table_query());
        poll_until(RECOVERY_TIMEOUT, || create(0).or_else(|| create(1)))
            .with_context(|| format!("no site accepts writes\n{}", cluster.diagnostics()))?;
        clients.spawn_at_each_site(run_local_client);
        Ok(clients)
    }

    /// Saves processor time in runs that measure no downtime.
    pub(super) fn throttle(&self) {
        self.log.is_throttled.store(true, Ordering::Relaxed);
    }

    /// Sleeps as long as a client does after a refusal.
    pub(super) fn back_off(&self) {
        self.log.pause(false);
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
        for (site, endpoint) in self.endpoints[..SUBSCRIBER].iter().cloned().enumerate() {
            let log = Arc::clone(&self.log);
            std::thread::spawn(move || {
                while client(site, &endpoint, &log).is_err() && log.is_open() {
                    sleep(WRITE_INTERVAL);
                    log.pause(false);
                }
            });
        }
    }

    fn query(&self, site: usize, text: &str) -> Option<BTreeSet<u64>> {
        let mut connection = self.endpoints[site].connect_local(Some(RECOVERY_TIMEOUT)).ok()?;
        connection.query(text).ok()?.ok()?.iter().map(|value| value.parse().ok()).collect()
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
        let sql = self.endpoints[site].store.keys_query(write.key, write.key);
        self.query(site, &sql).is_some_and(|keys| !keys.is_empty())
    }

    /// `max_key` is inclusive. Returns `None` if the site's server cannot be queried.
    pub(super) fn query_keys(&self, site: usize, max_key: u64) -> Option<BTreeSet<u64>> {
        self.query(site, &self.endpoints[site].store.keys_query(0, max_key))
    }
}

impl Drop for LoadClients {
    fn drop(&mut self) {
        self.log.is_closed.store(true, Ordering::Relaxed);
    }
}

fn run_local_client(site: usize, endpoint: &Endpoint, log: &WriteLog) -> anyhow::Result<()> {
    let mut connection = endpoint.connect_local(None)?;
    while log.is_open() {
        let (key, sent_at) = (log.next_key.fetch_add(1, Ordering::Relaxed), MonoTime::now());
        let row = connection.query(&endpoint.store.write_query(key))?.unwrap_or_default();
        if let Some((timeline, offset)) = endpoint.store.parse_position(&row) {
            let acked_at = MonoTime::now();
            let mut writes = log.local_writes.lock().unwrap_or_else(PoisonError::into_inner);
            writes.push(AckedWrite { key, site, timeline, wal_offset: offset, sent_at, acked_at });
        }
        log.pause(!row.is_empty());
    }
    Ok(())
}

/// Commits over the service address. It emits only WAL messages and inserts no rows, because the
/// loss check needs rows to be committed in key order, which a second inserting client would break.
fn run_service_client(site: usize, endpoint: &Endpoint, log: &WriteLog) -> anyhow::Result<()> {
    let mut connection = endpoint.connect_tcp(SERVICE_ADDRESS)?;
    let sql =
        format!("select {TIMELINE_SQL}, pg_logical_emit_message(true, 'service', '') - '0/0'");
    while log.is_open() {
        let sent_at = MonoTime::now();
        let row = connection.query(&sql)?.unwrap_or_default();
        if let Some((timeline, offset)) = endpoint.store.parse_position(&row) {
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
        log.pause(!row.is_empty());
    }
    Ok(())
}

/// Polls only ten times a second, because each connection makes the server fork a backend.
pub(super) fn poll_until<T>(timeout: Duration, check: impl FnMut() -> Option<T>) -> Option<T> {
    Wait::new("the store", timeout).with_interval(10 * WRITE_INTERVAL).try_until(check).ok()
}
