//! Sends one request to a daemon over its control socket.
//!
//! A command must not claim more than it knows. A change has succeeded only if the daemon sends a
//! final `CommandSuccess`. If the connection breaks or times out after a change was requested, the
//! outcome is reported as unknown, which has its own exit code.
//!
//! Connecting, the daemon's silence and the whole request each have a time limit.

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tierce_api::control::{Role, StatusView};
use tierce_api::query::{ControlCall, GetStatus};
use tierce_remedy::{Tierce, remedy};
use tierce_rpc::{CallError, blocking};

use crate::CliContext;
use crate::codes;
use crate::failure::Failure;
use crate::format::{escape_controls, format_duration};
use crate::limits::{
    CHANGE_REQUEST_TIMEOUT, DEFAULT_IDLE_TIMEOUT, PROGRESS_REPEAT_INTERVAL, WAITING_NOTICE_DELAY,
};

/// The control socket of an agent that was installed from a package.
pub const DEFAULT_AGENT_SOCKET: &str = "/run/tierce/control.sock";
/// Overrides the path of the agent's configuration file.
pub const CONFIG_ENV_VAR: &str = "TIERCE_CONFIG";

/// A blocking client of a daemon's control socket. Each request uses a new connection.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
    idle_timeout: Duration,
}

/// Decides how a lost response is reported: after a mutation, the outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Query,
    Mutation,
}

impl Client {
    /// Takes the idle timeout from `--timeout`. Does not connect yet.
    pub fn new(ctx: &CliContext, socket: PathBuf) -> Self {
        Self { socket, idle_timeout: ctx.globals.timeout.unwrap_or(DEFAULT_IDLE_TIMEOUT) }
    }

    /// Returns a client for another daemon, with the same timeout.
    #[must_use]
    pub fn with_socket(&self, socket: PathBuf) -> Self {
        Self { socket, idle_timeout: self.idle_timeout }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Sends a read-only request.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is unreachable, refuses the request, times out, or sends an unexpected
    /// response.
    pub fn query<C: ControlCall>(&self, call: C) -> Result<C::Response, Failure> {
        self.call(call, RequestKind::Query, self.idle_timeout)
    }

    /// Sends a read-only request on which the daemon works for `duration`.
    ///
    /// # Errors
    ///
    /// Fails like `query`.
    pub fn long_query<C: ControlCall>(
        &self,
        call: C,
        duration: Duration,
    ) -> Result<C::Response, Failure> {
        self.call(call, RequestKind::Query, duration.saturating_add(self.idle_timeout))
    }

    /// Fetches the daemon's status. With `linearizable`, it reflects every decision that the ledger
    /// had committed before this call.
    ///
    /// # Errors
    ///
    /// Fails like `query`, including when the daemon cannot serve a linearizable read.
    pub fn fetch_status(&self, linearizable: bool) -> Result<StatusView, Failure> {
        self.query(GetStatus { linear: linearizable })
    }

    /// Fetches the status of a site's agent.
    ///
    /// # Errors
    ///
    /// Fails like `query`, or if the daemon is an arbitrator, whose empty ticket list would
    /// mislead.
    pub fn fetch_site_status(&self) -> Result<StatusView, Failure> {
        let status = self.fetch_status(false)?;
        if status.role == Role::Arbitrator {
            let message = "this is an arbitrator, which holds no tickets";
            let next = remedy!("ask the agent of a site");
            return Err(Failure::new(
                codes::USAGE,
                message,
                "nothing was changed",
                remedy!("tierce-arbitrator tenant list"),
                next,
            ));
        }
        Ok(status)
    }

    /// Requests a change, and blocks until it is complete. `wait` must be the waiting time that
    /// `request` grants the daemon. The client gives up `CHANGE_REQUEST_TIMEOUT` after that.
    ///
    /// # Errors
    ///
    /// Fails if the daemon is unreachable or refuses the change. A timeout or disconnect after the
    /// request was sent yields `OUTCOME_UNKNOWN`.
    pub fn request_change<C: ControlCall>(
        &self,
        request: C,
        wait: Duration,
    ) -> Result<C::Response, Failure> {
        self.call(request, RequestKind::Mutation, wait.saturating_add(CHANGE_REQUEST_TIMEOUT))
    }

    fn call<C: ControlCall>(
        &self,
        call: C,
        kind: RequestKind,
        timeout: Duration,
    ) -> Result<C::Response, Failure> {
        let mut connection = connect(&self.socket, self.idle_timeout)?;
        // The daemon rejects a partly sent request, so a send error cannot have changed anything.
        connection.send(call).map_err(|e| self.connection_failure(RequestKind::Query, &e))?;
        let mut progress = ProgressLine::default();
        let response = self.wait_for_response::<C>(&mut connection, kind, timeout, &mut progress);
        progress.clear();
        response
    }

    fn wait_for_response<C: ControlCall>(
        &self,
        connection: &mut blocking::Client,
        kind: RequestKind,
        timeout: Duration,
        progress: &mut ProgressLine,
    ) -> Result<C::Response, Failure> {
        let started_at = Instant::now();
        let mut last_received_at = started_at;
        let mut has_progress = false;
        loop {
            let remaining = timeout.saturating_sub(started_at.elapsed());
            let idle_remaining = self.idle_timeout.saturating_sub(last_received_at.elapsed());
            let slice = remaining.min(idle_remaining).min(WAITING_NOTICE_DELAY);
            if slice.is_zero() {
                return Err(self.timeout_failure(kind, started_at.elapsed()));
            }
            match connection.receive::<C>(slice) {
                Ok(ControlFlow::Break(response)) => return Ok(response),
                Ok(ControlFlow::Continue(text)) => {
                    last_received_at = Instant::now();
                    has_progress = true;
                    progress.update(&text);
                }
                Err(CallError::Refused(view)) => return Err(Failure::from(view)),
                Err(CallError::UnexpectedReply) if kind == RequestKind::Query => {
                    return Err(mismatched_response_failure());
                }
                Err(e) if e.is_timeout() => {
                    if !has_progress && started_at.elapsed() >= WAITING_NOTICE_DELAY {
                        progress.update("waiting for the daemon's answer");
                    }
                }
                Err(e) => return Err(self.connection_failure(kind, &e)),
            }
        }
    }

    fn connection_failure(&self, kind: RequestKind, reason: &dyn std::fmt::Display) -> Failure {
        let message = format!("no answer from the daemon at {}: {reason}", self.socket.display());
        match kind {
            RequestKind::Query => Failure::new(
                codes::UNAVAILABLE,
                message,
                "nothing was changed",
                remedy!("the daemon's log; systemctl status tierce-agent"),
                remedy!("retry, or run the command at another site"),
            ),
            RequestKind::Mutation => outcome_unknown_failure(&message),
        }
    }

    fn timeout_failure(&self, kind: RequestKind, elapsed: Duration) -> Failure {
        let socket = self.socket.display();
        let message = format!(
            "the daemon at {socket} gave no final answer within {}",
            format_duration(elapsed)
        );
        match kind {
            RequestKind::Query => Failure::new(
                codes::TIMEOUT,
                message,
                "nothing was changed",
                remedy!("the daemon's log; systemctl status tierce-agent"),
                remedy!("retry with a longer --timeout, or run the command at another site"),
            ),
            RequestKind::Mutation => outcome_unknown_failure(&message),
        }
    }
}

fn outcome_unknown_failure(message: &str) -> Failure {
    Failure::new(
        codes::OUTCOME_UNKNOWN,
        message,
        "the change may or may not have been made; nothing runs twice in either case",
        remedy!("{} here and at another site", Tierce::Status),
        remedy!("check the current state before you retry"),
    )
}

fn mismatched_response_failure() -> Failure {
    Failure::new(
        codes::UNAVAILABLE,
        "the daemon's response does not match the request",
        "nothing was changed",
        remedy!("{} and the daemon's --version", Tierce::Version),
        remedy!("update the older of the two"),
    )
}

fn connect(path: &Path, timeout: Duration) -> Result<blocking::Client, Failure> {
    blocking::Client::connect(path, timeout).map_err(|e| {
        let (reason, safer) = match e.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                let next = remedy!(
                    "see why it has ended: journalctl -u 'tierce*' -n 50; then start it, or name \
                     its socket with --socket"
                );
                ("no daemon runs there", next)
            }
            ErrorKind::PermissionDenied => {
                let next = remedy!(
                    "run the command as root or as the daemon's own user; the group tierce-status \
                     may read the status"
                );
                ("access denied", next)
            }
            ErrorKind::WouldBlock | ErrorKind::TimedOut => (
                "it does not accept connections; it may be frozen",
                remedy!("check the daemon's process first"),
            ),
            _ => ("it cannot be reached", remedy!("name the daemon's socket with --socket")),
        };
        Failure::new(
            codes::NOT_CONNECTED,
            format!("not connected to a daemon at {}: {reason} ({e})", path.display()),
            "no request was sent and nothing was changed",
            remedy!("systemctl status 'tierce*'; ls -l the socket"),
            safer,
        )
    })
}

/// Shows progress on stderr. On a terminal, one line is rewritten in place. Otherwise each message
/// gets a line, and repetitions are suppressed.
#[derive(Debug)]
pub struct ProgressLine {
    is_terminal: bool,
    is_visible: bool,
    last_text_without_countdown: String,
    last_printed_at: Option<Instant>,
}

impl Default for ProgressLine {
    fn default() -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        Self {
            is_terminal,
            is_visible: false,
            last_text_without_countdown: String::new(),
            last_printed_at: None,
        }
    }
}

impl ProgressLine {
    pub fn update(&mut self, text: &str) {
        let text = escape_controls(text);
        if self.is_terminal {
            let _ = write!(std::io::stderr(), "\r\x1b[K{text}");
            self.is_visible = true;
        } else if self.should_print(&text) {
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// Compares only the text before the first `;`, because the countdown after it changes every
    /// second.
    fn should_print(&mut self, text: &str) -> bool {
        let prefix = text.split(';').next().unwrap_or_default();
        let is_recent =
            self.last_printed_at.is_some_and(|at| at.elapsed() < PROGRESS_REPEAT_INTERVAL);
        if is_recent && prefix == self.last_text_without_countdown {
            return false;
        }
        prefix.clone_into(&mut self.last_text_without_countdown);
        self.last_printed_at = Some(Instant::now());
        true
    }

    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_visible) {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_that_differs_only_in_countdown_is_not_repeated() {
        let mut progress = ProgressLine {
            is_terminal: false,
            is_visible: false,
            last_text_without_countdown: String::new(),
            last_printed_at: None,
        };
        assert!(progress.should_print("paris stops; waiting for another 9 s"));
        assert!(!progress.should_print("paris stops; waiting for another 8 s"));
        assert!(progress.should_print("rome starts; waiting for another 7 s"));
    }
}
