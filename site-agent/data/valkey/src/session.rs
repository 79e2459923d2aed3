//! A connection to a server.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, Pipeline, RedisConnectionInfo, RedisError, Value};
use tierce_driver_api::tools::is_same_file;
use tierce_driver_api::{Context as _, Error, Result, bail};
use tokio::net::TcpStream;

use crate::status::ServerStatus;

/// Clones share the connection, and the server runs their commands in order. So a cancelled
/// promotion cannot overtake a demotion.
#[derive(Clone)]
pub(crate) struct Session(MultiplexedConnection);

/// Builds a command from words without spaces, and from further arguments of any kind.
pub(crate) fn command(words: &str, arguments: &[&str]) -> Cmd {
    let mut command = Cmd::new();
    for argument in words.split(' ').chain(arguments.iter().copied()) {
        command.arg(argument);
    }
    command
}

impl Session {
    /// No request has a timeout, because a full server would not admit a new connection.
    pub(crate) async fn connect(address: &str, password: Option<&str>) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (connection, transport) = MultiplexedConnection::new_with_config(
            &RedisConnectionInfo::default().set_skip_set_lib_name(),
            stream,
            AsyncConnectionConfig::new().set_response_timeout(None),
        )
        .await?;
        tokio::spawn(transport);
        let session = Self(connection);
        // The library's own login would hide the server's reason for a refusal.
        if let Some(password) = password {
            session.send(&[command("AUTH default", &[password])]).await?;
        }
        Ok(session)
    }

    /// Sends one packet, so that no client's command runs in between. A transaction would not do:
    /// the server may forbid it, and refuses to queue its commands when the memory is full.
    async fn exchange(&self, commands: &[Cmd]) -> Result<Vec<Value>> {
        let mut pipeline = Pipeline::new();
        for command in commands {
            pipeline.add_command(command.clone());
        }
        Ok(self.0.clone().send_packed_commands(&pipeline, 0, commands.len()).await?)
    }

    /// Runs all commands, and fails with the first error.
    pub(crate) async fn send(&self, commands: &[Cmd]) -> Result<()> {
        for reply in self.exchange(commands).await? {
            reply.extract_error()?;
        }
        Ok(())
    }

    /// Ends a `CLIENT PAUSE`, which outlives a change of role and holds back the timeline marker.
    /// The server must be a replica, so that it refuses the writes that were waiting.
    pub(crate) async fn unpause(&self) {
        // A server that forbids the command must still be able to follow and to take over.
        // `find_forbidden_command` reports that.
        let _ = self.send(&[command("CLIENT UNPAUSE", &[])]).await;
    }

    /// Unlike `INFO` and `ROLE`, this gets an answer while a script runs.
    pub(crate) async fn is_replica(&self) -> Result<bool> {
        let mut fields: BTreeMap<String, Value> =
            command("HELLO", &[]).query_async(&mut self.0.clone()).await?;
        Ok(fields.remove("role") == Some(Value::BulkString(b"replica".to_vec())))
    }

    /// Returns true if it has ended a script or a function. The server spares one that has written.
    pub(crate) async fn kill_script(&self) -> bool {
        let kills = ["SCRIPT KILL", "FUNCTION KILL"].map(|words| command(words, &[]));
        let replies = self.exchange(&kills).await.unwrap_or_default();
        replies.into_iter().any(|reply| reply.extract_error().is_ok())
    }

    /// Checks the commands without running them.
    pub(crate) async fn find_forbidden_command(
        &self,
        commands: &[&'static str],
    ) -> Result<Option<&'static str>> {
        for &words in commands {
            let dry_run = command(&format!("ACL DRYRUN default {words}"), &[]);
            let reply: redis::RedisResult<String> = dry_run.query_async(&mut self.0.clone()).await;
            match reply {
                Ok(text) if text == "OK" => {}
                Err(error) if error.code() == Some("NOPERM") => return Ok(Some("ACL DRYRUN")),
                Err(error) if error.code() != Some("ERR") => bail!(error),
                // `ERR` means that the command has been renamed.
                _ => return Ok(Some(words)),
            }
        }
        Ok(None)
    }

    /// The session stays logged in after a refusal.
    pub(crate) async fn rejects_password(&self, password: &str) -> bool {
        let result = self.send(&[command("AUTH default", &[password])]).await;
        result.is_err_and(|error| {
            error.downcast_ref::<RedisError>().and_then(RedisError::code) == Some("WRONGPASS")
        })
    }

    /// Saves a snapshot, and ends the server. It answers only if it refuses.
    pub(crate) async fn shut_down(&self) -> Result<()> {
        match self.send(&[command("SHUTDOWN SAVE", &[])]).await {
            Err(error) if error.downcast_ref().is_some_and(RedisError::is_io_error) => Ok(()),
            result => result,
        }
    }

    pub(crate) async fn is_rewriting_aof(&self) -> Result<bool> {
        let info: String =
            command("INFO persistence", &[]).query_async(&mut self.0.clone()).await?;
        Ok(info.contains("aof_rewrite_in_progress:1") || info.contains("aof_rewrite_scheduled:1"))
    }

    /// Returns true if the server has no `CONFIG`, and still follows nobody, as at its start.
    pub(crate) async fn is_detached_without_config(&self, config_file: &Path) -> Result<bool> {
        let info: String = command("INFO", &[]).query_async(&mut self.0.clone()).await?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        let is_unknown = |error: Error| {
            let detail = error.downcast_ref().and_then(RedisError::detail);
            detail.is_some_and(|text| text.starts_with("unknown command"))
        };
        Ok(field("master_port:") == Some("0")
            && field("config_file:").is_some_and(|path| is_same_file(Path::new(path), config_file))
            && self.parameter("port").await.is_err_and(is_unknown))
    }

    pub(crate) async fn parameter(&self, name: &str) -> Result<String> {
        let mut values: BTreeMap<String, String> =
            command("CONFIG GET", &[name]).query_async(&mut self.0.clone()).await?;
        values.remove(name).with_context(|| format!("the server has no parameter {name}"))
    }

    pub(crate) async fn status(&self) -> Result<ServerStatus> {
        let config = format!("CONFIG GET {}", ServerStatus::PARAMETERS);
        let commands = ["INFO", "FCALL_RO tierce 0", &config].map(|words| command(words, &[]));
        let Ok([info, marker, config]) = <[Value; 3]>::try_from(self.exchange(&commands).await?)
        else {
            bail!("the server has sent too few replies")
        };
        let info: Vec<u8> = redis::from_redis_value(info.extract_error()?)?;
        let marker = match marker.extract_error() {
            Ok(Value::BulkString(reply)) => reply,
            Err(error) if !matches!(error.code(), Some("ERR" | "LOADING")) => bail!(error),
            _ => Vec::new(),
        };
        let config = config
            .extract_error()
            .context("it needs Redis 7 or later, and CONFIG must not be renamed")?;
        ServerStatus::parse(
            &String::from_utf8_lossy(&info),
            &String::from_utf8_lossy(&marker),
            &redis::from_redis_value(config)?,
        )
    }
}

pub(crate) fn is_not_listening(error: &Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
}

pub(crate) fn is_running_script(error: &Error) -> bool {
    error.downcast_ref::<RedisError>().is_some_and(|error| error.code() == Some("BUSY"))
}

/// A full server closes a new connection at once, so its message often gets lost.
pub(crate) fn is_busy(error: &Error) -> bool {
    let is_full = |error: &RedisError| {
        error.is_io_error() || error.detail().is_some_and(|text| text.starts_with("max number"))
    };
    is_running_script(error) || error.downcast_ref().is_some_and(is_full)
}
