//! Saves a copy's own writes, and replaces the copy with a dump of the primary.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use tierce_driver_api::helper::FileChange::{CreateDir, CreateFile, Remove, Rename};
use tierce_driver_api::tools::{run, sibling, timestamp, wait_until};
use tierce_driver_api::{
    Context as _, Driver as _, Error, Peer, Result, SavedData, anyhow, bail, ensure,
};
use tierce_ticket::data::Position;
use tokio::time::{Instant, sleep, timeout};

use crate::Mariadb;
use crate::seed_locks::ANNOUNCE_SEED;
use crate::session::{
    DUMP_PROBLEMS, OTHER_SESSIONS, SESSION_SETTINGS, Session, io_error_kind, is_not_listening,
    quote,
};
use crate::settings::{Settings, path_option};
use crate::status::{Gtid, GtidPosition, ServerStatus};
use crate::tools::{RemoteServer, run_piped};
use crate::verify::verify_copy;

pub(crate) const STAGING_SUFFIX: &str = "seeding";

const OLD_SERVER_LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A new copy is flushed once, when it is complete.
const NO_SYNC_OPTIONS: [&str; 2] = ["--debug-no-sync", "--innodb-flush-log-at-trx-commit=0"];

/// The unfinished copy replicates, but must not pass for the standby or acknowledge a commit.
const STAGING_OPTIONS: &str = "--skip-networking --max-allowed-packet=1G --report-host=(seed) \
    --skip-rpl-semi-sync-slave-enabled --skip-rpl-semi-sync-master-enabled --event-scheduler=OFF";

const WHOLE_SERVER: &str = "--all-databases --gtid --master-data --routines --events";
/// `--all-databases` omits `sys`, which belongs to the server's version except for this table.
const SYS_CONFIG: &str = "sys sys_config";
const FIND_SYS_CONFIG: &str = "select 1 from information_schema.tables
    where table_schema = 'sys' and table_name = 'sys_config'";

/// A condition that is true, or overflows if the dump's own session has a limit. A `LIMIT` clause
/// would not make the dump immune, because the limit also cuts its lists of tables and columns.
const SELECT_LIMIT_GUARD: &str = "~0 + (@@sql_select_limit <> ~0)";
/// Under a very low limit, the dump finds no table and never evaluates the guard. So it must bring
/// this table back, which a server reads only at its start.
const SENTINEL_TABLE: &str = "mysql.time_zone_leap_second";

/// The tools report only a lost connection if the primary has ended their session.
fn explain_lost_session(error: Error) -> Error {
    let signs = ["Lost connection", "has gone away", "was killed"];
    if signs.iter().any(|sign| error.to_string().contains(sign)) {
        anyhow!("{error}; the primary ends a seed if a statement waits for a metadata lock")
    } else {
        error
    }
}

impl RemoteServer<'_> {
    /// Each query is watched by itself, because the polls can miss a long series of short sessions.
    pub(crate) async fn query_while_alive(&self, query: &str) -> Result<String> {
        tokio::select! {
            outcome = Box::pin(self.query(query)) => outcome.map_err(explain_lost_session),
            () = Box::pin(self.wait_for_lost_dump()) => bail!("the primary does not answer"),
        }
    }

    /// Returns once the primary has had no session for a minute that may be the dump. The tool
    /// itself would wait for hours for a primary that has lost its power.
    async fn wait_for_lost_dump(&self) {
        let query = format!(
            "select id from {OTHER_SESSIONS} and command <> 'Binlog Dump'
            and user = substring_index(user(), '@', 1)"
        );
        let mut seen_at = Instant::now();
        while seen_at.elapsed() < Duration::from_mins(1) {
            sleep(Duration::from_secs(5)).await;
            match timeout(Duration::from_secs(10), self.query(&query)).await {
                Ok(Ok(ids)) if !ids.is_empty() => seen_at = Instant::now(),
                // A primary that refuses one more connection is alive.
                Ok(Err(error)) if error.to_string().contains("1040") => seen_at = Instant::now(),
                _ => {}
            }
        }
    }

    /// `selection` has the arguments of `mariadb-dump` that say what it dumps.
    async fn dump_into(&self, target: &Settings, selection: &str) -> Result<()> {
        // `--compact` omits the dump's header, whose `sql_mode` would turn invalid dates into zero.
        // The options after it restore the statements that it also omits.
        // Since 11.5, a current row ends in 2106, and one that ends in 2038 would load as history.
        const DUMP_OPTIONS: &str = "--single-transaction --dump-history --loose-update-history \
            --hex-blob --max-allowed-packet=1G --default-character-set=utf8mb4 \
            --compact --add-drop-table --add-locks --disable-keys";
        // The load validates nothing, because it must accept whatever the primary has stored.
        const LOAD_SETTINGS: &str = "sql_log_bin = 0, enforce_storage_engine = null, \
            sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', check_constraint_checks = 0, \
            foreign_key_checks = 0, unique_checks = 0, time_zone = '+00:00', sql_notes = 0, \
            names utf8mb4";
        let (reader, writer) = std::io::pipe()?;
        let mut dump = self.tool("mariadb-dump")?;
        dump.args(DUMP_OPTIONS.split(' ')).args(["--where", SELECT_LIMIT_GUARD]);
        dump.args(selection.split(' ')).stdout(writer);
        let mut load = target.client(&format!("{SESSION_SETTINGS}, {LOAD_SETTINGS}"));
        // The dump of `SYS_CONFIG` selects no database.
        load.args(["--binary-mode", "--database=sys"]).stdin(reader).stdout(Stdio::null());
        let pipeline = async {
            let overflow = format!("'{SELECT_LIMIT_GUARD}' (1690)");
            match tokio::join!(run_piped(dump), run_piped(load)) {
                (Err(dump), _) if dump.to_string().contains(&overflow) => {
                    bail!("the dump has inherited a sql_select_limit; remove it at the primary")
                }
                (Err(dump), Err(load)) => bail!("{load}; {}", explain_lost_session(dump)),
                (dump, load) => dump.map_err(explain_lost_session).and(load).map(drop),
            }
        };
        tokio::select! {
            outcome = Box::pin(pipeline) => outcome,
            () = self.wait_for_lost_dump() => bail!("the primary sends no more data"),
        }
    }
}

fn sync_tree(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            sync_tree(&path)?;
        } else if path.is_file() {
            File::open(path)?.sync_all()?;
        }
    }
    tierce_sys::fs::sync_dir(directory)
}

/// Recognizes the header of a GTID event in the output of `mariadb-binlog`.
pub(crate) fn begins_transaction(line: &[u8]) -> bool {
    matches!(line, [b'#', b'0'..=b'9', ..]) && line.windows(6).any(|word| word == b"\tGTID ")
}

impl Mariadb {
    /// Refuses a copy that would be inconsistent, or that would overwrite files of the old one.
    async fn check_seed<'a>(&self, peer: &'a Peer) -> Result<RemoteServer<'a>> {
        let source = RemoteServer::new(&peer.address, self.read_credentials().await?)?;
        let options = self.settings.read_options().await?;
        self.settings.check_layout(&options)?;
        if let Some(problem) = options.filter_problem() {
            bail!("{problem}");
        }
        let domain = source.query("select @@global.gtid_domain_id").await?;
        ensure!(
            options.get("gtid_domain_id").unwrap_or("0") == domain.trim(),
            "set gtid_domain_id = {} in its option file, as at the primary",
            domain.trim()
        );
        let problem = source.query(DUMP_PROBLEMS).await?;
        ensure!(problem.is_empty(), "the primary cannot be copied: {}", problem.trim());
        source.check_select_limit().await?;
        source.check_definitions().await?;
        Ok(source)
    }

    /// Runs `work` with a server that no client can reach, and then stops that server.
    async fn with_staging_server(
        &self,
        staging: &Settings,
        work: impl AsyncFnOnce(&mut Session) -> Result<()>,
    ) -> Result<()> {
        let mut server = staging.server_command();
        server.args(STAGING_OPTIONS.split(' ')).args(NO_SYNC_OPTIONS);
        server.arg(path_option("pid-file", &staging.directory.join("seed.pid")));
        let log_start = self.log_length();
        let serve = async { run(&mut server).await.map_err(|_| self.start_error(log_start)) };
        let client = async {
            let connect = || Session::connect(&staging.socket, &staging.user);
            let is_up = async || Ok(!connect().await.is_err_and(|error| is_not_listening(&error)));
            wait_until(Duration::from_mins(10), is_up).await?;
            Box::pin(work(&mut connect().await?)).await?;
            self.helper.signal_server(&staging.directory, Signal::SIGTERM).await
        };
        tokio::try_join!(serve, client).map(drop)
    }

    /// Fills a new data directory, and verifies it.
    async fn load_dump(&self, source: &RemoteServer<'_>, directory: &Path) -> Result<()> {
        let source_options = self.read_source_options(source.address).await?;
        let socket = directory.join("seed.sock");
        let staging = Settings { directory: directory.into(), socket, ..self.settings.clone() };
        let mut install = staging.tool("mariadb-install-db");
        install.arg(format!("--auth-root-socket-user={}", staging.user));
        install.args(["--skip-test-db", "--skip-name-resolve", "--skip-log-bin"]);
        install.arg("--skip-transaction-read-only").args(NO_SYNC_OPTIONS);
        // The next query reports a primary that does not answer.
        let announcement = timeout(Duration::from_secs(5), Box::pin(source.query(ANNOUNCE_SEED)));
        tokio::join!(run(&mut install), announcement).0?;
        let version = Box::pin(source.query_while_alive("select @@version")).await?;
        crate::system_tables::record_source_version(directory, &version)?;

        let load = async |session: &mut Session| {
            let removal = format!("drop table {SENTINEL_TABLE}");
            session.run(&["set sql_log_bin = 0", &removal, "set sql_log_bin = 1"]).await?;
            Box::pin(source.dump_into(&staging, WHOLE_SERVER)).await?;
            let probe = format!("select 1 from {SENTINEL_TABLE} limit 0");
            let outcome = session.run(&[&probe]).await;
            outcome.context("the dump lacks tables; check the primary's sql_select_limit")?;
            if !Box::pin(source.query_while_alive(FIND_SYS_CONFIG)).await?.is_empty() {
                Box::pin(source.dump_into(&staging, SYS_CONFIG)).await?;
            }
            // A definition may have changed between the first scan and the dump.
            Box::pin(source.check_definitions()).await?;
            // The server hangs if one system variable is assigned straight to the log's state.
            let statements = [
                "reset slave all",
                "set @position = @@gtid_slave_pos",
                "set global gtid_binlog_state = @position",
            ];
            session.run(&statements).await.map(drop)
        };
        Box::pin(self.with_staging_server(&staging, load)).await?;
        // The log may refer to accounts and plugins, which only a new start loads.
        let verify = async |session: &mut Session| {
            verify_copy(source, &source_options, &staging, session).await
        };
        Box::pin(self.with_staging_server(&staging, verify)).await?;
        Ok(sync_tree(directory)?)
    }

    /// The server of an interrupted attempt may still write there.
    async fn remove_staging(&self, staging: &Path) -> Result<()> {
        self.helper.signal_server(staging, Signal::SIGKILL).await?;
        wait_until(Duration::from_mins(1), async || Ok(!self.helper.is_running(staging).await?))
            .await?;
        self.helper.change_file(Remove(staging.into())).await
    }

    /// Kills a server that does not answer, because SIGTERM during its start can hang it for good.
    async fn stop_old_server(&self) -> Result<()> {
        let signal = match timeout(OLD_SERVER_LOGIN_TIMEOUT, self.take_session()).await {
            Ok(Err(error)) if io_error_kind(&error).is_some() => Signal::SIGKILL,
            Ok(_) => Signal::SIGTERM,
            Err(_) => Signal::SIGKILL,
        };
        self.stop_server(signal).await
    }

    /// Moves the old copy to `old_copy`, but only when the new one is complete.
    async fn replace_copy(&self, source: &RemoteServer<'_>, old_copy: &Path) -> Result<()> {
        let directory = &self.settings.directory;
        let staging = sibling(directory, STAGING_SUFFIX);
        self.helper.change_file(CreateFile(self.settings.log.clone(), 0o640)).await?;
        self.remove_staging(&staging).await?;
        self.helper.change_file(CreateDir(staging.clone(), 0o700)).await?;
        // The machine may have memory for only one server.
        self.stop_old_server().await?;
        if let Err(error) = Box::pin(self.load_dump(source, &staging)).await {
            let _ = self.remove_staging(&staging).await;
            return Err(error);
        }
        ensure!(!self.is_running().await?, "somebody has started the old server meanwhile");
        if directory.exists() && fs::read_dir(directory)?.next().is_some() {
            self.helper.change_file(Rename(directory.clone(), old_copy.into())).await?;
        }
        self.helper.change_file(Rename(staging, directory.clone())).await
    }

    /// A failure here must not hide where the old copy is. The agent repeats both steps.
    async fn try_start_and_follow(&self, peer: &Peer) {
        if self.start().await.is_ok() {
            let _ = self.follow(peer).await;
        }
    }

    pub(crate) async fn save_copy_and_replace(&self, peer: &Peer) -> Result<SavedData> {
        let saved = sibling(&self.settings.directory, &format!("saved-{}", timestamp()));
        // A copy that needs a seed may have no server that answers.
        let query = Box::pin(self.with_session(Session::read_connections));
        let connections = timeout(Duration::from_secs(1), query).await.ok().and_then(Result::ok);
        let warning = connections.unwrap_or_default().foreign.first().map(|connection| {
            let name = &connection.quoted_name;
            format!("only the saved copy has the foreign connection {name}")
        });
        self.replace_copy(&self.check_seed(peer).await?, &saved).await?;
        self.try_start_and_follow(peer).await;
        Ok(SavedData { warning, ..SavedData::after_seed(saved.exists().then_some(saved)) })
    }

    /// Writes the transactions after `shared_offset` to `target`, and returns their number.
    async fn export_transactions(
        &self,
        status: &ServerStatus,
        shared_offset: u64,
        target: &Path,
    ) -> Result<u64> {
        // An offset does not tell where each domain was at the fork.
        ensure!(status.logged.0.len() <= 1, "it has several GTID domains, so it must be reseeded");
        let last = status.logged.0.values().next().copied().unwrap_or_default();
        let mut session = self.take_session().await?;
        let logs = session.run(&["show binary logs"]).await?;
        let logs = logs.all("Log_name");
        let mut first = logs.len();
        loop {
            first = first
                .checked_sub(1)
                .context("the binary log since the fork is gone, so it must be reseeded")?;
            let query = format!("select binlog_gtid_pos({}, 4) gtid", quote(&logs[first]));
            if GtidPosition::parse(session.run(&[&query]).await?.text("gtid"))?.offset()
                <= shared_offset
            {
                break;
            }
        }
        let mut export = Command::new("mariadb-binlog");
        export
            .args(["--no-defaults", "--verbose", "--skip-gtid-strict-mode", "--start-position"])
            .arg(Gtid { sequence: shared_offset, ..last }.encode())
            .args(logs[first..].iter().map(|log| self.settings.directory.join(log)))
            .stdin(Stdio::null())
            .stdout(File::options().write(true).truncate(true).open(target)?);
        let outcome = run_piped(export).await;
        outcome.with_context(|| format!("it cannot save its writes in {}", target.display()))?;
        let file = File::open(target)?;
        file.sync_all()?;
        let mut count = 0;
        for line in BufReader::new(file).split(b'\n') {
            count += u64::from(begins_transaction(&line?));
        }
        ensure!(
            count >= status.position().offset.saturating_sub(shared_offset),
            "its binary log has only {count} of its own transactions, so it must be reseeded"
        );
        Ok(count)
    }

    /// MariaDB cannot undo transactions. So the copy's own ones are saved as SQL, and it is seeded.
    pub(crate) async fn save_transactions_and_replace(
        &self,
        peer: &Peer,
        shared_offset: u64,
    ) -> Result<SavedData> {
        let query = ["select @@encrypt_binlog is_encrypted"];
        let answer = self.with_session(async |session| session.run(&query).await).await?;
        if answer.flag("is_encrypted")?
            || !self.with_session(Session::read_connections).await?.foreign.is_empty()
        {
            // Only the data directory has the definition and position of a foreign connection.
            // `mariadb-binlog` cannot decrypt the files, and an export would store plain text.
            return Box::pin(self.save_copy_and_replace(peer)).await;
        }
        let source = self.check_seed(peer).await?;
        let status = self.with_session(async |session| self.read_status(session).await).await?;
        let Position { timeline, offset } = status.position();
        let beside = |suffix: &str| sibling(&self.settings.directory, suffix);
        let (partial, saved) =
            (beside("saving"), beside(&format!("saved-{timeline}-{offset}.sql")));
        self.helper.change_file(CreateFile(partial.clone(), 0o600)).await?;
        let count = self.export_transactions(&status, shared_offset, &partial).await;
        let finish = if count.is_ok() { Rename(partial, saved.clone()) } else { Remove(partial) };
        self.helper.change_file(finish).await?;
        let transactions = Some(count?);
        let old_copy = beside("rewound");
        self.helper.change_file(Remove(old_copy.clone())).await?;
        self.replace_copy(&source, &old_copy).await?;
        self.helper.change_file(Remove(old_copy)).await?;
        self.try_start_and_follow(peer).await;
        Ok(SavedData { path: Some(saved), transactions, ..SavedData::default() })
    }
}
