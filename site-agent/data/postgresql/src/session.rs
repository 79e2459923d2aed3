//! A superuser's connection to the local server.

use std::cell::{Cell, RefCell};
use std::error::Error as StdError;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{Context as _, Error, Result, anyhow, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy_bidirectional, duplex};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::control::LockFile;
use crate::hba_bypass::{AccessDenied, conflict_path, remove_leftover};
use crate::maintenance_db;
use crate::server::LocalServer;

/// The search path keeps a plain role's function or operator from replacing a built-in one. The
/// other options override what a DBA may have set for applications.
const SESSION_OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=0 -c lock_timeout=0 \
    -c idle_session_timeout=0 -c jit=off -c default_transaction_isolation=read\\ committed \
    -c max_parallel_workers_per_gather=0";
const SUPERUSER_OPTIONS: &str = "-c log_statement=none -c log_duration=off \
    -c log_min_duration_statement=-1 -c log_replication_commands=off";

const SUMMARIZER_WAKE_INTERVAL: Duration = Duration::from_millis(250);
const LOCK_LIMIT: &str = "max_locks_per_transaction";
const NO_LOCK_FILE: &str = "PostgreSQL has no postmaster.pid";

const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(8);

/// True if recovery has found no more log anywhere. A slow `restore_command` would hide this wait.
pub const REPLAYED_ALL: &str = "not exists (select from pg_stat_wal_receiver) and exists (
    select from pg_stat_get_activity(null)
    where backend_type = 'startup' and wait_event = 'RecoveryRetrieveRetryInterval')";

/// A reader can hold the replay up for `max_standby_streaming_delay`, which may be for ever.
/// `pg_blocking_pids` does not know the startup process.
pub(crate) const END_BLOCKING_READERS: &str = "select pg_terminate_backend(reader.pid)
    from pg_stat_activity reader, pg_stat_activity replay
    where reader.backend_type = 'client backend' and reader.xact_start is not null
    and reader.pid <> pg_backend_pid() and replay.backend_type = 'startup'
    and (reader.pid in (select held.pid from pg_locks held join pg_locks awaited
            using (database, relation) where awaited.pid = replay.pid and not awaited.granted)
        or replay.wait_event_type = 'BufferPin' or replay.wait_event like 'RecoveryConflict%')";

/// Also suits the other copies, which have the same major version.
pub(crate) fn session_options(server: &LocalServer) -> String {
    // An older server refuses a login with this option.
    let newer = if server.data_version() >= Some(17) { " -c transaction_timeout=0" } else { "" };
    format!("{SESSION_OPTIONS}{newer}")
}

/// Quotes text for SQL, whatever `standard_conforming_strings` is.
pub fn quote_literal(text: &str) -> String {
    format!("E{}", crate::conf_file::quote(text))
}

/// The server has not taken a connection, for a reason that can pass by itself.
#[derive(Debug, thiserror::Error)]
#[error("PostgreSQL takes no connection: {0}")]
pub struct ConnectionRefused(pub(crate) String);

/// The server does not admit this user.
#[derive(Debug, thiserror::Error)]
#[error("{0} cannot log in to the local server")]
pub(crate) struct LoginRejected(String);

/// The database does not exist, or accepts no connections.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct DatabaseUnavailable(String);

/// A new backend cannot open one of the server's files.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct MissingFile(String);

#[derive(Debug, thiserror::Error)]
#[error("its lock table is full; end the session with most locks, or raise {LOCK_LIMIT}")]
pub(crate) struct LockTableFull;

/// Each kind counts against a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionKind {
    Ordinary,
    /// Also understands `IDENTIFY_SYSTEM`.
    WalSender,
}

/// Clones share the connection, so a slow statement needs a session of its own.
#[derive(Clone, Debug)]
pub struct Session {
    client: Rc<Client>,
    has_prepared_status: Rc<Cell<bool>>,
    /// Why a faulty configuration line is still enabled. It explains a reload without effect.
    pub(crate) repair_error: Rc<RefCell<Option<String>>>,
}

#[expect(clippy::missing_errors_doc, reason = "each fails if its statement or the connection does")]
impl Session {
    pub(crate) async fn connect_to_database(
        server: &LocalServer,
        kind: SessionKind,
        database: &str,
    ) -> Result<Self> {
        let options = format!("{} {SUPERUSER_OPTIONS}", session_options(server));
        Self::log_in(server, kind, database, &options).await
    }

    /// The search path is then unsafe, so qualify each name, and use no operator.
    pub(crate) async fn connect_without_options(server: &LocalServer) -> Result<Self> {
        Self::log_in(server, SessionKind::Ordinary, "postgres", "").await
    }

    /// Fails if `pg_hba.conf` itself does not admit the driver.
    pub async fn check_login(server: &LocalServer) -> Result<()> {
        let lock = server.lock_file().context(NO_LOCK_FILE)?;
        let options = format!("{} {SUPERUSER_OPTIONS}", session_options(server));
        let log_in = |name| Self::log_in_once(server, &lock, SessionKind::Ordinary, name, &options);
        maintenance_db::connect(log_in).await.map(drop)
    }

    async fn log_in(
        server: &LocalServer,
        kind: SessionKind,
        database: &str,
        options: &str,
    ) -> Result<Self> {
        let lock = server.lock_file().context(NO_LOCK_FILE)?;
        let (bypass, postmaster) = (&server.hba_bypass, Pid::from_raw(lock.pid));
        let log_in = async || Self::log_in_once(server, &lock, kind, database, options).await;
        match log_in().await {
            // A signal to a number below 1 would reach other processes.
            result if lock.pid < 1 => result,
            Err(error) if error.is::<AccessDenied>() => {
                let retry = bypass.log_in(&server.directory, postmaster, &server.user, log_in);
                Box::pin(retry).await.unwrap_or_else(|cause| {
                    Err(error.context(format!("a temporary rule in pg_hba.conf failed: {cause:#}")))
                })
            }
            Ok(session) => {
                session.remove_temporary_rule(server).await;
                Ok(session)
            }
            failure => failure,
        }
    }

    /// Ignores a failure, because the next login or reload leads here again.
    pub(crate) async fn remove_temporary_rule(&self, server: &LocalServer) {
        if let Some(lock) = server.lock_file().filter(|lock| lock.pid > 0)
            && let Ok(hba_file) = self.value::<PathBuf>("show hba_file").await
        {
            let _ = remove_leftover(&hba_file, Pid::from_raw(lock.pid)).await;
        }
    }

    async fn log_in_once(
        server: &LocalServer,
        lock: &LockFile,
        kind: SessionKind,
        database: &str,
        options: &str,
    ) -> Result<Self> {
        let user = &server.user;
        ensure!(!lock.socket_dir.is_empty(), "unix_socket_directories must not be empty");
        let socket = connect_socket(lock).await;
        let socket = socket.map_err(|error| ConnectionRefused(error.to_string()))?;
        let (stream, relayed) = duplex(1 << 16);
        tokio::spawn(relay(relayed, socket, kind));
        let mut config = Config::new();
        config.user(user).dbname(database).application_name("tierce-driver");
        config.options(options);
        config.ssl_mode(tokio_postgres::config::SslMode::Disable);
        let login = timeout(LOGIN_TIMEOUT, config.connect_raw(stream, NoTls)).await;
        let login = login.map_err(|_| ConnectionRefused("it does not answer".to_owned()))?;
        let (client, connection) = login.map_err(|error| classify_login_error(error, user))?;
        tokio::spawn(connection);
        Ok(Self {
            client: Rc::new(client),
            has_prepared_status: Rc::default(),
            repair_error: Rc::default(),
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Several statements form one transaction.
    pub async fn execute(&self, sql: &str) -> Result<()> {
        self.client.batch_execute(sql).await.map_err(describe)
    }

    /// Returns the first row, with empty text for NULL.
    pub async fn row(&self, sql: &str) -> Result<Vec<String>> {
        for message in self.client.simple_query(sql).await.map_err(describe)? {
            if let SimpleQueryMessage::Row(row) = message {
                let column = |n: usize| Ok(row.try_get(n)?.unwrap_or_default().to_owned());
                return (0..row.len()).map(column).collect();
            }
        }
        Err(anyhow!("PostgreSQL has returned no row"))
    }

    /// Returns the first column of the first row.
    pub async fn value<T: FromStr>(&self, sql: &str) -> Result<T> {
        parse_column(&self.row(sql).await?, 0)
    }

    /// Returns all rows. The columns have the names of the fields of `T`.
    pub async fn records<T: DeserializeOwned>(&self, sql: &str) -> Result<Vec<T>> {
        let sql = format!("select coalesce(json_agg(result), '[]') from ({sql}) result");
        let json: String = self.value(&sql).await?;
        serde_json::from_str(&json).context("PostgreSQL has sent an invalid answer")
    }

    /// Returns the row of `status.sql` as JSON. It is prepared, because each poll would plan it.
    pub(crate) async fn query_status(&self) -> Result<String> {
        if !self.has_prepared_status.get() {
            let sql = include_str!("status.sql").replace(":replayed_all", REPLAYED_ALL);
            // A cancelled call may have prepared it already.
            let prepare = "deallocate all; prepare status as select to_json(result)";
            self.execute(&format!("{prepare} from ({sql}) result")).await?;
            self.has_prepared_status.set(true);
        }
        self.value("execute status").await
    }

    pub async fn query_bool(&self, condition: &str) -> Result<bool> {
        Ok(self.value::<String>(&format!("select {condition}")).await? == "t")
    }

    /// Describes a fault of `pg_hba.conf` that would prevent the next start.
    pub async fn find_hba_error(&self) -> Option<String> {
        // A line with both a type and an error is harmless, such as `hostssl` without TLS.
        let sql = "select min('line ' || line_number || coalesce(': ' || error, ''))
            from pg_hba_file_rules where type is null";
        let error = self.value::<String>(sql).await.unwrap_or_else(|error| error.to_string());
        (!error.is_empty() && !self.is_closed())
            .then(|| format!("the server cannot restart until you correct pg_hba.conf: {error}"))
    }

    /// Names the file with an edit of `pg_hba.conf` that a temporary rule has displaced.
    pub async fn find_hba_conflict(&self) -> Option<String> {
        let hba_file = self.value::<PathBuf>("show hba_file").await.ok()?.canonicalize().ok()?;
        let file = Some(conflict_path(&hba_file)).filter(|file| file.exists())?;
        Some(format!("an edit is not in force; merge and delete {}", file.display()))
    }

    /// Has no time limit.
    pub async fn wait_until(&self, condition: &str) -> Result<()> {
        wait_until(Duration::MAX, async || self.query_bool(condition).await).await.map(drop)
    }

    /// Has no time limit.
    pub async fn wait_for_promotion(&self) -> Result<()> {
        let is_primary = async || self.query_bool("not pg_is_in_recovery()").await;
        while !wait_until(SUMMARIZER_WAKE_INTERVAL, is_primary).await? {
            // The promotion waits for the WAL summarizer, which sleeps for up to 30 seconds unless
            // a signal wakes it.
            let wake =
                "select pg_reload_conf() where current_setting('summarize_wal', true) = 'on'";
            self.execute(wake).await?;
        }
        Ok(())
    }

    /// Runs `ALTER SYSTEM`, and returns when this session has the value.
    pub async fn set_system(&self, name: &str, value: &str) -> Result<()> {
        self.execute(&format!("alter system set {name} = {}", quote_literal(value))).await?;
        self.reload_until(name, value).await
    }

    pub(crate) async fn reload_until(&self, name: &str, value: &str) -> Result<()> {
        self.execute("select pg_reload_conf()").await?;
        let is_applied = format!("current_setting('{name}') = {}", quote_literal(value));
        if wait_until(RELOAD_TIMEOUT, async || self.query_bool(&is_applied).await).await? {
            return Ok(());
        }
        match self.repair_error.borrow().as_deref() {
            Some(error) => bail!("cannot apply {name}, or disable a faulty line: {error}"),
            None => bail!(
                "PostgreSQL does not apply {name}; look for an error in its configuration files"
            ),
        }
    }

    /// Waits until a standby without an upstream has applied all of its log. Ends the readers that
    /// are in the way.
    pub async fn replay_all(&self) -> Result<()> {
        // A promotion waits for this worker, which may itself wait for the lost primary.
        self.execute(
            "select pg_wal_replay_resume(); select pg_terminate_backend(pid)
             from pg_stat_activity where backend_type = 'slotsync worker'",
        )
        .await?;
        // A reload reaches the startup process after the sessions.
        sleep(Duration::from_millis(10)).await;
        let has_replayed_all = async || {
            let is_done = self.query_bool(REPLAYED_ALL).await?;
            if !is_done {
                self.execute(END_BLOCKING_READERS).await?;
            }
            Ok(is_done)
        };
        wait_until(Duration::MAX, has_replayed_all).await.map(drop)
    }

    /// Needs a WAL sender. No SQL function tells which timeline a standby replays.
    pub(crate) async fn timeline(&self) -> Result<u32> {
        parse_column(&self.row("IDENTIFY_SYSTEM").await?, 1)
    }
}

pub(crate) async fn connect_socket(lock: &LockFile) -> io::Result<UnixStream> {
    let mut path = format!("{}/.s.PGSQL.{}", lock.socket_dir, lock.port).into_bytes();
    if path[0] == b'@' {
        path[0] = 0;
    }
    UnixStream::connect(std::ffi::OsStr::from_bytes(&path)).await
}

pub(crate) fn parse_column<T: FromStr>(row: &[impl AsRef<str>], index: usize) -> Result<T> {
    let text = row.get(index).context("PostgreSQL has sent too few columns")?.as_ref();
    text.parse().map_err(|_| anyhow!("PostgreSQL has sent the unexpected value {text:?}"))
}

fn classify_login_error(error: tokio_postgres::Error, user: &str) -> Error {
    // A postmaster that cannot fork answers in an older protocol, which looks like a cut stream.
    let is_cut = error.is_closed() || error.source().is_some_and(<dyn StdError>::is::<io::Error>);
    let code = error.code().map_or("", SqlState::code);
    // 53 is "insufficient resources", and 57 is "operator intervention". 25 has
    // `transaction_timeout`, which can end a slow login before the options apply.
    if is_cut || matches!(code.get(..2), Some("25" | "53" | "57")) {
        let cause = describe(error);
        let refusal = ConnectionRefused(cause.to_string());
        return if cause.is::<LockTableFull>() { cause } else { refusal.into() };
    }
    let cause = match code {
        "3D000" | "55000" => DatabaseUnavailable(describe(error).to_string()).into(),
        "58P01" => MissingFile(describe(error).to_string()).into(),
        // The library fails without a code if it has no password, or lacks the server's method.
        "" | "28000" | "28P01" => AccessDenied(format!("{:#}", describe(error))).into(),
        _ => describe(error),
    };
    cause.context(LoginRejected(user.to_owned()))
}

fn describe(error: tokio_postgres::Error) -> Error {
    match error.as_db_error() {
        // Other shortages have the same code, and the message depends on the language.
        Some(error)
            if *error.code() == SqlState::OUT_OF_MEMORY
                && error.hint().is_some_and(|hint| hint.contains(LOCK_LIMIT)) =>
        {
            LockTableFull.into()
        }
        Some(error) => anyhow!("{}", error.message()),
        None => error.into(),
    }
}

/// Adds the parameter `replication` to the startup message, because the library cannot send it.
async fn relay(mut client: DuplexStream, mut server: UnixStream, kind: SessionKind) -> Result<()> {
    if kind == SessionKind::WalSender {
        let mut startup = vec![0; client.read_u32().await? as usize - 4];
        client.read_exact(&mut startup).await?;
        startup.pop();
        startup.extend(b"replication\0database\0\0");
        server.write_u32(startup.len() as u32 + 4).await?;
        server.write_all(&startup).await?;
    }
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn login_error(response: &[u8]) -> Error {
        let (client, mut server) = duplex(1 << 10);
        server.write_all(response).await.unwrap();
        server.shutdown().await.unwrap();
        let mut config = Config::new();
        config.user("postgres").ssl_mode(tokio_postgres::config::SslMode::Disable);
        classify_login_error(config.connect_raw(client, NoTls).await.err().unwrap(), "postgres")
    }

    #[tokio::test]
    async fn failed_fork_is_no_rejection() {
        let error = login_error(b"Ecould not fork new process for connection: no memory\n\0").await;
        assert!(error.is::<ConnectionRefused>(), "{error:#}");
    }

    #[tokio::test]
    async fn missing_database_differs_from_other_rejections() {
        for (code, is_unavailable) in [("3D000", true), ("55000", true), ("28000", false)] {
            let error =
                login_error(format!("E\0\0\0\x17SFATAL\0C{code}\0Mno\0\0").as_bytes()).await;
            assert!(error.is::<LoginRejected>(), "{error:#}");
            assert_eq!(error.is::<DatabaseUnavailable>(), is_unavailable);
        }
    }

    #[tokio::test]
    async fn request_for_a_password_is_a_rejection() {
        let error = login_error(b"R\0\0\0\x08\0\0\0\x03").await;
        assert!(error.is::<LoginRejected>() && error.is::<AccessDenied>(), "{error:#}");
    }
}
