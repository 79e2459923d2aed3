//! One session with the source of a rewind, through `psql` and the binary format of `COPY`.

use std::process::Stdio;
use std::time::Duration;

use tierce_driver_api::tools::first_error;
use tierce_driver_api::{Context as _, Error, Result, anyhow, ensure};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::remote::{Login, RemoteServer};
use crate::server::LocalServer;

const COPY_HEADER: &[u8; 19] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const READ_TIMEOUT: Duration = Duration::from_mins(2);
/// `psql` passes only whole rows on, and each must arrive within `READ_TIMEOUT`.
const FILE_CHUNK_BYTES: u64 = 1 << 20;
const MAX_COLUMNS: i16 = 4;
pub(super) const MAX_VALUE_BYTES: u64 = 16 << 20;

/// `None` is NULL.
pub(super) type Row = Vec<Option<Vec<u8>>>;

/// TCP's timeouts miss a backend that hangs, because its kernel still answers.
async fn with_read_timeout<T, E: Into<Error>>(
    read: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    let result = timeout(READ_TIMEOUT, read).await.ok();
    result.context("the primary has stopped sending files")?.map_err(Into::into)
}

/// It never reconnects, so all answers come from one run of the source's server.
pub(super) struct SourceSession {
    psql: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl SourceSession {
    #[expect(clippy::disallowed_methods, reason = "it converses with the program")]
    pub(super) fn open(server: &LocalServer, remote: &RemoteServer) -> Result<Self> {
        let mut command = Command::from(remote.command(server, Login::Rewind, "psql"));
        command.args(["-AtXqw", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse"]);
        command.arg(remote.session_conninfo(server));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut psql = command.kill_on_drop(true).spawn().context("cannot run psql")?;
        let (input, output) = psql.stdin.take().zip(psql.stdout.take()).context("no pipes")?;
        Ok(Self { psql, input, output: BufReader::new(output) })
    }

    /// Sends a statement without waiting. If it fails, the next query does.
    pub(super) async fn send(&mut self, sql: &str) -> Result<()> {
        let result = self.input.write_all(format!("{sql};\n").as_bytes()).await;
        self.explain(result.map_err(Error::from)).await
    }

    /// The caller must then read all rows.
    pub(super) async fn start_query(&mut self, sql: &str) -> Result<()> {
        self.send(&format!("copy ({sql}) to stdout (format binary)")).await?;
        let mut header = [0; COPY_HEADER.len()];
        let result = with_read_timeout(self.output.read_exact(&mut header)).await;
        self.explain(result).await?;
        ensure!(header == *COPY_HEADER, "the primary has sent an invalid header");
        Ok(())
    }

    pub(super) async fn next_row(&mut self) -> Result<Option<Row>> {
        let result = with_read_timeout(read_row(&mut self.output)).await;
        self.explain(result).await
    }

    pub(super) async fn read_file(
        &mut self,
        path: &str,
        start: u64,
        bytes: u64,
    ) -> Result<Vec<u8>> {
        let path = text_literal(path.as_bytes());
        let sql = format!(
            "select pg_read_binary_file({path}, {start} + done,
                least({FILE_CHUNK_BYTES}, {bytes} - done), false)
            from generate_series(0, {bytes}::bigint - 1, {FILE_CHUNK_BYTES}) done"
        );
        self.start_query(&sql).await?;
        let mut content = Vec::new();
        while let Some(mut row) = self.next_row().await? {
            content.extend(row.pop().flatten().unwrap_or_default());
            ensure!(content.len() as u64 <= bytes, "the primary has sent too much log");
        }
        ensure!(content.len() as u64 == bytes, "the primary has sent an incomplete log");
        Ok(content)
    }

    /// Replaces an error of a pipe by the reason why `psql` has ended.
    async fn explain<T>(&mut self, result: Result<T>) -> Result<T> {
        let Err(error) = result else { return result };
        let _ = self.psql.start_kill();
        let mut errors = Vec::new();
        if let Some(mut stderr) = self.psql.stderr.take() {
            let _ = stderr.read_to_end(&mut errors).await;
        }
        Err(first_error(&String::from_utf8_lossy(&errors)).map_or(error, |line| anyhow!("{line}")))
    }
}

/// Hexadecimal digits mean nothing to `psql`, which has commands of its own.
pub(super) fn text_literal(text: &[u8]) -> String {
    let hex = data_encoding::HEXLOWER.encode(text);
    format!("convert_from(decode('{hex}', 'hex'), pg_client_encoding())")
}

/// Reads a count and so many values, each with its length. A count of -1 ends the rows.
pub(super) async fn read_row(input: &mut (impl AsyncRead + Unpin)) -> Result<Option<Row>> {
    let columns = input.read_i16().await?;
    ensure!((-1..=MAX_COLUMNS).contains(&columns), "a row has {columns} columns");
    let mut row = Row::new();
    for _ in 0..columns {
        let Ok(length) = u64::try_from(input.read_i32().await?) else {
            row.push(None);
            continue;
        };
        ensure!(length <= MAX_VALUE_BYTES, "a value has {length} bytes");
        let mut value = vec![0; length as usize];
        input.read_exact(&mut value).await?;
        row.push(Some(value));
    }
    Ok((columns >= 0).then_some(row))
}
