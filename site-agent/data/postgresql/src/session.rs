//! A superuser's connection to the local server.

use std::os::unix::ffi::OsStrExt as _;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{Context as _, Error, Result, anyhow, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy_bidirectional, duplex};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::control::LockFile;

/// The search path keeps a plain role's function or operator from replacing a built-in one. The
/// other options override what a DBA may have set for applications.
pub(crate) const SESSION_OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=0 \
    -c lock_timeout=0 -c idle_session_timeout=0 -c jit=off";
const SUPERUSER_OPTIONS: &str = "-c default_transaction_isolation=read\\ committed \
    -c log_statement=none -c log_duration=off -c log_min_duration_statement=-1 \
    -c log_replication_commands=off";

const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(8);

/// True if recovery has found no more log anywhere. A slow `restore_command` would hide this wait.
pub(crate) const REPLAYED_ALL: &str = "not exists (select from pg_stat_wal_receiver) and exists (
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

/// Quotes text for SQL, whatever `standard_conforming_strings` is.
pub fn quote_literal(text: &str) -> String {
    format!("E{}", crate::conf_file::quote(text))
}

/// The server has not taken a connection, for a reason that can pass by itself.
#[derive(Debug, thiserror::Error)]
#[error("PostgreSQL takes no connection: {0}")]
pub struct Refused(pub(crate) String);

/// Each kind counts against a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionKind {
    Ordinary,
    /// Also understands `IDENTIFY_SYSTEM`.
    WalSender,
}

/// Clones share the connection, so a slow statement needs a session of its own.
#[derive(Clone, Debug)]
pub struct Session(Rc<Client>);

#[expect(clippy::missing_errors_doc, reason = "each fails if its statement or the connection does")]
impl Session {
    pub(crate) async fn connect(lock: &LockFile, user: &str, kind: SessionKind) -> Result<Self> {
        ensure!(!lock.socket_dir.is_empty(), "unix_socket_directories must not be empty");
        let mut path = format!("{}/.s.PGSQL.{}", lock.socket_dir, lock.port).into_bytes();
        if path[0] == b'@' {
            path[0] = 0;
        }
        let socket = UnixStream::connect(std::ffi::OsStr::from_bytes(&path)).await;
        let socket = socket.map_err(|error| Refused(error.to_string()))?;
        let (stream, relayed) = duplex(1 << 16);
        tokio::spawn(relay(relayed, socket, kind));
        let mut config = Config::new();
        config.user(user).dbname("postgres").application_name("tierce-driver");
        config.options(format!("{SESSION_OPTIONS} {SUPERUSER_OPTIONS}"));
        config.ssl_mode(tokio_postgres::config::SslMode::Disable);
        let login = timeout(LOGIN_TIMEOUT, config.connect_raw(stream, NoTls)).await;
        let login = login.map_err(|_| Refused("it does not answer".to_owned()))?;
        let (client, connection) = login.map_err(|error| {
            // The classes are "insufficient resources" and "operator intervention".
            let class = error.code().and_then(|code| code.code().get(..2));
            if error.is_closed() || matches!(class, Some("53" | "57")) {
                Refused(describe(error).to_string()).into()
            } else {
                describe(error).context(format!("{user} cannot log in to the local server"))
            }
        })?;
        tokio::spawn(connection);
        Ok(Self(Rc::new(client)))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Several statements form one transaction.
    pub async fn execute(&self, sql: &str) -> Result<()> {
        self.0.batch_execute(sql).await.map_err(describe)
    }

    /// Returns the first row, with empty text for NULL.
    pub async fn row(&self, sql: &str) -> Result<Vec<String>> {
        for message in self.0.simple_query(sql).await.map_err(describe)? {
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

    pub async fn holds(&self, condition: &str) -> Result<bool> {
        Ok(self.value::<String>(&format!("select {condition}")).await? == "t")
    }

    /// Has no time limit.
    pub async fn wait_until(&self, condition: &str) -> Result<()> {
        wait_until(Duration::MAX, async || self.holds(condition).await).await.map(drop)
    }

    /// Runs `ALTER SYSTEM`, and returns when this session has the value.
    pub async fn set_system(&self, name: &str, value: &str) -> Result<()> {
        self.execute(&format!("alter system set {name} = {}", quote_literal(value))).await?;
        self.reload_until(name, value).await
    }

    pub(crate) async fn reload_until(&self, name: &str, value: &str) -> Result<()> {
        self.execute("select pg_reload_conf()").await?;
        let is_applied = format!("current_setting('{name}') = {}", quote_literal(value));
        ensure!(
            wait_until(RELOAD_TIMEOUT, async || self.holds(&is_applied).await).await?,
            "PostgreSQL does not apply {name}; look for an error in its configuration files"
        );
        Ok(())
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
            let is_done = self.holds(REPLAYED_ALL).await?;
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

pub(crate) fn parse_column<T: FromStr>(row: &[impl AsRef<str>], index: usize) -> Result<T> {
    let text = row.get(index).context("PostgreSQL has sent too few columns")?.as_ref();
    text.parse().map_err(|_| anyhow!("PostgreSQL has sent the unexpected value {text:?}"))
}

fn describe(error: tokio_postgres::Error) -> Error {
    match error.as_db_error() {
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
