//! Reaches the server of another copy.
//!
//! This uses `psql`, so that password files, TLS and Kerberos work as they do for the WAL receiver.

use std::process::Command;
use std::time::Duration;

use tierce_driver_api::tools::{first_error, run};
use tierce_driver_api::{Context as _, Result, bail};
use tierce_sys::process::ProgramRunner;

use crate::conf_file::quote;
use crate::lsn::Lsn;
use crate::server::LocalServer;
use crate::session::{parse_column, session_options};

/// Without these, a transfer from a primary that has lost its power would wait for hours.
pub(crate) const NETWORK_TIMEOUTS: &str =
    "connect_timeout=3 keepalives_idle=3 keepalives_interval=2 tcp_user_timeout=20000";

/// For the queries that a poll or a repair waits for.
pub(crate) const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Patroni has a role for each of these purposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    Replication,
    Rewind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessMode {
    WritablePrimary,
    /// It has `default_transaction_read_only`.
    ReadOnlyPrimary,
    Standby,
}

/// The answer to `IDENTIFY_SYSTEM`.
#[derive(Clone, Debug)]
pub struct SystemIdentity {
    pub system_id: String,
    pub timeline: u32,
    /// The end of the durable log on that timeline, even if a standby has not replayed it yet.
    pub flushed: Lsn,
}

#[derive(Clone, Debug, Default)]
pub struct RemoteServer {
    pub conninfo: String,
    /// Variables such as `PGUSER`.
    pub replication_env: Vec<(String, String)>,
    pub rewind_env: Vec<(String, String)>,
}

#[expect(clippy::missing_errors_doc, reason = "each fails with the first error of psql")]
impl RemoteServer {
    /// `address` consists of libpq's `key=value` pairs.
    pub fn new(address: &str) -> Self {
        Self { conninfo: format!("{NETWORK_TIMEOUTS} {address}"), ..Self::default() }
    }

    /// The caller adds `conninfo`, because the programs have different options for it.
    pub fn command(&self, server: &LocalServer, login: Login, program: &str) -> Command {
        let mut command = server.command(program);
        command.envs(match login {
            Login::Replication => self.replication_env.clone(),
            Login::Rewind => self.rewind_env.clone(),
        });
        command
    }

    pub(crate) fn session_conninfo(&self, server: &LocalServer) -> String {
        let options = quote(&format!("{} -c client_min_messages=error", session_options(server)));
        format!("{} dbname=postgres options={options}", self.conninfo)
    }

    /// Returns one line for each row, with `|` between the columns and no final line break.
    pub async fn query(&self, server: &LocalServer, sql: &str) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.query_bytes(server, sql).await?).trim_end().to_owned())
    }

    /// Each statement is a transaction of its own.
    pub async fn query_bytes(&self, server: &LocalServer, sql: &str) -> Result<Vec<u8>> {
        let mut psql = self.command(server, Login::Rewind, "psql");
        psql.args(["-AtXqw", "-v", "ON_ERROR_STOP=1"]);
        psql.arg(self.session_conninfo(server));
        let runner =
            ProgramRunner { stdin: sql.as_bytes(), ..ProgramRunner::foreground(Duration::MAX) };
        let output = runner.output(&mut psql).await.context("cannot run psql")?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            bail!("{}", first_error(&errors).unwrap_or("psql has failed"));
        }
        Ok(output.stdout)
    }

    /// Logs in for replication.
    pub async fn identify(&self, server: &LocalServer) -> Result<SystemIdentity> {
        let output = self.run_replication_commands(server, &["IDENTIFY_SYSTEM"]).await?;
        let row: Vec<_> = output.split('|').collect();
        Ok(SystemIdentity {
            system_id: parse_column(&row, 0)?,
            timeline: parse_column(&row, 1)?,
            flushed: parse_column::<String>(&row, 2)?.parse()?,
        })
    }

    /// Asks as a WAL receiver would, because the settings of a role do not apply to that.
    pub async fn access_mode(&self, server: &LocalServer) -> Result<AccessMode> {
        let commands = ["SHOW in_hot_standby", "SHOW default_transaction_read_only"];
        let output = self.run_replication_commands(server, &commands).await?;
        Ok(match output.split_whitespace().collect::<Vec<_>>()[..] {
            ["off", "off"] => AccessMode::WritablePrimary,
            ["off", "on"] => AccessMode::ReadOnlyPrimary,
            _ => AccessMode::Standby,
        })
    }

    async fn run_replication_commands(
        &self,
        server: &LocalServer,
        commands: &[&str],
    ) -> Result<String> {
        let mut psql = self.command(server, Login::Replication, "psql");
        psql.arg("-AtXqw").args(commands.iter().flat_map(|command| ["-c", command]));
        run(psql.arg(format!("{} replication=true", self.conninfo))).await
    }
}
