//! Client for ExaBGP's two named pipes, one for commands and one for responses.
//!
//! Pipes have no connections. Responses that an earlier client did not read come out first, and two
//! clients would read each other's responses. So a client holds a lock on the pipe. The lock keeps
//! Tierce's own processes apart, but `exabgpcli` ignores it. After anything unexpected, the client
//! resynchronizes with *markers*: a random sequence of commands with recognizable responses.

use std::fs::File;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::{OpenOptions, Receiver, Sender};
use tokio::time::{Instant, sleep, timeout_at};

use super::DAEMON_NAME;
use super::response::{ResponseTerminator, parse_terminator};
use crate::control_socket::map_open_error;
use crate::error::RouterError;
use crate::limits::{
    DAEMON_POLL_INTERVAL, EXABGP_SYNC_COMMAND_COUNT, MAX_RESPONSE_BYTES, READ_CHUNK_BYTES,
};

/// One of the two marker commands that `discard_stale_responses` sends. ExaBGP responds with `done`
/// alone.
const SYNC_COMMAND_WITHOUT_OUTPUT: &str = "# tierce";
/// One of the two marker commands that `discard_stale_responses` sends. ExaBGP responds with a line
/// of text, and then `done`.
const SYNC_COMMAND_WITH_OUTPUT: &str = "version";

#[derive(Debug)]
pub(super) struct ControlPipes {
    command_pipe: Sender,
    response_pipe: Receiver,
    /// A duplicate of the descriptor of `response_pipe`. It is locked during each command, to
    /// exclude other Tierce processes.
    response_pipe_lock: File,
    read_buffer: Vec<u8>,
    /// False if the pipe may hold responses to earlier commands.
    is_synchronized: bool,
}

impl ControlPipes {
    pub(super) fn open(path: &Path) -> Result<Self, RouterError> {
        let [input, output] = ["in", "out"].map(|extension| append_extension(path, extension));
        // Fails if the pipe has no reader, that is, if ExaBGP is not running.
        let commands = OpenOptions::new()
            .open_sender(&input)
            .map_err(|error| map_open_error(DAEMON_NAME, &input, &error))?;
        // ExaBGP reopens this pipe for each line. We also open it for writing, so that we do not
        // see end-of-file in between.
        let responses = OpenOptions::new()
            .read_write(true)
            .open_receiver(&output)
            .map_err(|error| map_open_error(DAEMON_NAME, &output, &error))?;
        let lock = responses.as_fd().try_clone_to_owned();
        let lock = File::from(lock.map_err(|error| map_open_error(DAEMON_NAME, &output, &error))?);
        Ok(Self {
            command_pipe: commands,
            response_pipe: responses,
            response_pipe_lock: lock,
            read_buffer: Vec::new(),
            is_synchronized: false,
        })
    }

    /// Holds the pipe's lock until the response has arrived.
    pub(super) async fn run_command(
        &mut self,
        command: &str,
        deadline: Instant,
    ) -> Result<(ResponseTerminator, String), RouterError> {
        while self.response_pipe_lock.try_lock().is_err() {
            if Instant::now() >= deadline {
                return Err(RouterError::PipesLocked { daemon: DAEMON_NAME });
            }
            sleep(DAEMON_POLL_INTERVAL).await;
        }
        let result = self.run_command_locked(command, deadline).await;
        // Closing the file also releases the lock, so an error here does not matter.
        let _ = self.response_pipe_lock.unlock();
        result
    }

    async fn run_command_locked(
        &mut self,
        command: &str,
        deadline: Instant,
    ) -> Result<(ResponseTerminator, String), RouterError> {
        while self.response_pipe.try_read_buf(&mut self.read_buffer).is_ok_and(|octets| octets > 0)
        {
            self.is_synchronized = false;
            self.read_buffer.clear();
        }
        let needs_sync = !self.is_synchronized;
        if needs_sync {
            self.discard_stale_responses(deadline).await?;
        }
        match self.send_and_receive(command, deadline).await? {
            // The error may be the response to a command of another client. Resynchronize and send
            // ours again, which is safe because all commands are idempotent.
            (ResponseTerminator::Error, _) if !needs_sync => {
                self.discard_stale_responses(deadline).await?;
                self.send_and_receive(command, deadline).await
            }
            response => Ok(response),
        }
    }

    async fn send_and_receive(
        &mut self,
        command: &str,
        deadline: Instant,
    ) -> Result<(ResponseTerminator, String), RouterError> {
        self.is_synchronized = false;
        self.send(&format!("{command}\n"), deadline).await?;
        let mut text = String::new();
        loop {
            let line = self.read_line(command, deadline).await?;
            if let Some(terminator) = parse_terminator(&line) {
                self.is_synchronized = true;
                return Ok((terminator, text));
            }
            if text.len() > MAX_RESPONSE_BYTES {
                let reason = format!("more than {MAX_RESPONSE_BYTES} octets");
                return Err(RouterError::InvalidResponse {
                    daemon: DAEMON_NAME,
                    command: command.into(),
                    reason,
                });
            }
            text.push_str(&line);
            text.push('\n');
        }
    }

    /// Sends a random sequence of two marker commands whose responses differ, and reads until the
    /// responses show the same sequence. Everything before that belongs to earlier commands.
    async fn discard_stale_responses(&mut self, deadline: Instant) -> Result<(), RouterError> {
        self.read_buffer.clear();
        let random = RandomState::new().build_hasher().finish();
        let pattern: Vec<bool> =
            (0..EXABGP_SYNC_COMMAND_COUNT).map(|bit| random >> bit & 1 == 1).collect();
        let commands = pattern.iter().map(|is_long| {
            if *is_long { SYNC_COMMAND_WITH_OUTPUT } else { SYNC_COMMAND_WITHOUT_OUTPUT }
        });
        let commands: String = commands.flat_map(|command| [command, "\n"]).collect();
        self.send(&commands, deadline).await?;
        let (mut received, mut is_long) = (Vec::new(), false);
        while !received.ends_with(&pattern) {
            let line = self.read_line("(marks)", deadline).await?;
            match parse_terminator(&line) {
                Some(_) => received.push(std::mem::take(&mut is_long)),
                None => is_long = true,
            }
            if received.len() > READ_CHUNK_BYTES {
                let reason = "too many responses to other clients' commands".to_owned();
                return Err(RouterError::InvalidResponse {
                    daemon: DAEMON_NAME,
                    command: "(marks)".into(),
                    reason,
                });
            }
        }
        Ok(())
    }

    async fn send(&mut self, commands: &str, deadline: Instant) -> Result<(), RouterError> {
        match timeout_at(deadline, self.command_pipe.write_all(commands.as_bytes())).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => {
                let command = commands.trim_end().to_owned();
                Err(RouterError::ConnectionClosed { daemon: DAEMON_NAME, command })
            }
            Err(_) => Err(RouterError::WriteTimeout { daemon: DAEMON_NAME }),
        }
    }

    async fn read_line(&mut self, command: &str, deadline: Instant) -> Result<String, RouterError> {
        let mut scanned = 0;
        loop {
            if let Some(offset) =
                self.read_buffer[scanned..].iter().position(|octet| *octet == b'\n')
            {
                let line: Vec<u8> = self.read_buffer.drain(..=scanned + offset).collect();
                return Ok(String::from_utf8_lossy(&line[..line.len() - 1]).into_owned());
            }
            scanned = self.read_buffer.len();
            let command = command.to_owned();
            if scanned > MAX_RESPONSE_BYTES {
                let reason = "line too long".to_owned();
                return Err(RouterError::InvalidResponse { daemon: DAEMON_NAME, command, reason });
            }
            match timeout_at(deadline, self.response_pipe.read_buf(&mut self.read_buffer)).await {
                Ok(Ok(0) | Err(_)) => {
                    return Err(RouterError::ConnectionClosed { daemon: DAEMON_NAME, command });
                }
                Ok(Ok(_)) => {}
                Err(_) => {
                    return Err(RouterError::ResponseTimeout { daemon: DAEMON_NAME, command });
                }
            }
        }
    }
}

/// Leaves the response in the pipe, where the next client discards it. A short write to a pipe is
/// atomic, so the command cannot mix with that of another client.
pub(super) fn send_without_lock(path: &Path, command: &str) -> Result<(), RouterError> {
    let input = append_extension(path, "in");
    let pipe = File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&input);
    pipe.map_err(|error| map_open_error(DAEMON_NAME, &input, &error))?
        .write_all(format!("{command}\n").as_bytes())
        .map_err(|_| RouterError::WriteTimeout { daemon: DAEMON_NAME })
}

fn append_extension(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(extension);
    name.into()
}
