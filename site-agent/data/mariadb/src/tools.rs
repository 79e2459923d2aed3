//! Runs MariaDB's tools with pipes.

use std::io::Write as _;
use std::process::{Command, Stdio};

use tierce_driver_api::tools::first_error;
use tierce_driver_api::{Context as _, Result, bail, ensure};

use crate::session::SESSION_SETTINGS;
use crate::settings::split_address;

/// Another copy's server. MariaDB's own tools reach it, and honour all options in the credentials.
pub(crate) struct RemoteServer<'a> {
    pub address: &'a str,
    host: &'a str,
    port: u16,
    credentials: String,
}

impl<'a> RemoteServer<'a> {
    pub(crate) fn new(address: &'a str, credentials: String) -> Result<Self> {
        let (host, port) = split_address(address)?;
        Ok(Self { address, host, port, credentials })
    }

    pub(crate) fn tool(&self, name: &str) -> Result<Command> {
        let mut tool = tool_with_options(name, &self.credentials)?;
        tool.args(["--protocol=tcp", "-h", self.host]);
        tool.arg(format!("--port={}", self.port));
        Ok(tool)
    }

    pub(crate) async fn query(&self, query: &str) -> Result<String> {
        self.query_with_defaults(&format!("{SESSION_SETTINGS}, names utf8mb4; {query}")).await
    }

    /// `mariadb-dump` has no `--init-command`, and under a limit it omits rows and whole tables
    /// without an error. A session of the same account also shows the effect of `init_connect`.
    pub(crate) async fn check_select_limit(&self) -> Result<()> {
        let answer = self.query_with_defaults("select @@sql_select_limit = ~0 limit 1").await?;
        ensure!(
            answer.trim() == "1",
            "a dump would omit rows; remove the primary's sql_select_limit, also from init_connect"
        );
        Ok(())
    }

    async fn query_with_defaults(&self, query: &str) -> Result<String> {
        let mut client = self.tool("mariadb")?;
        // The receiver waits as long for a login (`slave_net_timeout`).
        client.args(["--connect-timeout=5", "--skip-print-query-on-error", "-BNe", query]);
        run_piped(client).await
    }
}

/// Only root may be able to read the credentials, so a tool gets them through a pipe.
pub(crate) fn tool_with_options(name: &str, option_file: &str) -> Result<Command> {
    ensure!(option_file.len() <= 4096, "params.credentials must not be longer than 4 KiB");
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(option_file.as_bytes())?;
    let mut tool = Command::new(name);
    tool.arg("--defaults-file=/dev/stdin").stdin(reader).stdout(Stdio::piped());
    Ok(tool)
}

/// Keeps the command's input and output, and returns the output if it is `Stdio::piped`.
#[expect(clippy::disallowed_methods, reason = "the runner would keep a whole dump in memory")]
pub(crate) async fn run_piped(command: Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let child =
        tokio::process::Command::from(command).stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let output = child.with_context(|| format!("cannot run {name}"))?.wait_with_output().await?;
    match first_error(&String::from_utf8_lossy(&output.stderr)) {
        _ if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(error) => bail!("{error}"),
        None => bail!("{name} has ended with {}", output.status),
    }
}
