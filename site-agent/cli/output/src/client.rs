//! Sends one request to a daemon over its control socket.
//!
//! A command must not claim more than it knows. Only a final `Done` means success. If the
//! connection breaks after a change was requested, the outcome is unknown, which has its own exit
//! code. A wait that runs out is a timeout.
//!
//! Connecting, the daemon's silence and the whole request each have a time limit.

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tierce_api::control::{Ask, Done, Role, StatusView};
use tierce_api::query::{ControlCall, GetStatus};
use tierce_remedy::{Tierce, remedy};
use tierce_rpc::{CallError, blocking};

use crate::Ctx;
use crate::codes;
use crate::failure::Failure;
use crate::format::{plain, span};
use crate::limits::{CHANGE, REPEAT_PROGRESS, SILENCE, SPEAK_AFTER};

/// Where an agent of a package listens.
pub const DEFAULT_SOCKET: &str = "/run/tierce/control.sock";
/// Names another file than the usual one of the agent.
pub const CONFIG_VARIABLE: &str = "TIERCE_CONFIG";

/// A daemon's control socket.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
    silence: Duration,
}

/// What a lost answer means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Look,
    Change,
}

impl Client {
    /// The daemon at a socket, with the patience that the command line asks for.
    pub fn new(ctx: &Ctx, socket: PathBuf) -> Self {
        Self { socket, silence: ctx.globals.timeout.unwrap_or(SILENCE) }
    }

    /// The same for another daemon.
    #[must_use]
    pub fn at(&self, socket: PathBuf) -> Self {
        Self { socket, silence: self.silence }
    }

    /// Where it asks.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Asks for a view; nothing changes.
    pub fn look<C: ControlCall>(&self, call: C) -> Result<C::Response, Failure> {
        self.ask(call, Kind::Look, self.silence)
    }

    /// What the daemon knows; `linear`: as new as the ledger, or an error.
    pub fn status(&self, linear: bool) -> Result<StatusView, Failure> {
        self.look(GetStatus { linear })
    }

    /// The same from a site: an arbitrator knows of no tickets,
    /// and an empty list would be no truth.
    pub fn status_of_site(&self) -> Result<StatusView, Failure> {
        let status = self.status(false)?;
        if status.role == Role::Arbitrator {
            let what = "this is an arbitrator, which holds no tickets";
            let next = remedy!("ask the agent of a site");
            return Err(Failure::new(
                codes::USAGE,
                what,
                "nothing was changed",
                remedy!("tierce-arbitrator tenant list"),
                next,
            ));
        }
        Ok(status)
    }

    /// Asks for a change and waits until it is done. `wait`: what the daemon was told to wait.
    pub fn change(&self, ask: Ask, wait: Duration) -> Result<Done, Failure> {
        self.ask(ask, Kind::Change, wait.saturating_add(CHANGE))
    }

    fn ask<C: ControlCall>(
        &self,
        call: C,
        kind: Kind,
        most: Duration,
    ) -> Result<C::Response, Failure> {
        let mut connection = connect(&self.socket, self.silence)?;
        // A request without its line end is refused by the daemon, so nothing has changed yet.
        connection.send(call).map_err(|e| self.lost(Kind::Look, &e))?;
        let mut progress = Progress::new();
        let response = self.receive::<C>(&mut connection, kind, most, &mut progress);
        progress.end();
        response
    }

    fn receive<C: ControlCall>(
        &self,
        connection: &mut blocking::Client,
        kind: Kind,
        most: Duration,
        progress: &mut Progress,
    ) -> Result<C::Response, Failure> {
        let begun = Instant::now();
        let mut heard = begun;
        let mut answered = false;
        loop {
            let left = most.saturating_sub(begun.elapsed());
            let quiet = self.silence.saturating_sub(heard.elapsed());
            let slice = left.min(quiet).min(SPEAK_AFTER);
            if slice.is_zero() {
                return Err(self.late(kind, begun.elapsed()));
            }
            match connection.receive::<C>(slice) {
                Ok(ControlFlow::Break(response)) => return Ok(response),
                Ok(ControlFlow::Continue(text)) => {
                    heard = Instant::now();
                    answered = true;
                    progress.say(&text);
                }
                Err(CallError::Refused(view)) => return Err(Failure::from(view)),
                Err(CallError::Mismatch) if kind == Kind::Look => return Err(unfit()),
                Err(e) if e.is_timeout() => {
                    if !answered && begun.elapsed() >= SPEAK_AFTER {
                        progress.say("waiting for the daemon's answer");
                    }
                }
                Err(e) => return Err(self.lost(kind, &e)),
            }
        }
    }

    fn lost(&self, kind: Kind, why: &dyn std::fmt::Display) -> Failure {
        let what = format!("no answer from the daemon at {}: {why}", self.socket.display());
        match kind {
            Kind::Look => Failure::new(
                codes::UNAVAILABLE,
                what,
                "nothing was changed",
                remedy!("the daemon's log; systemctl status tierce-agent"),
                remedy!("ask again, or ask the daemon of another site"),
            ),
            Kind::Change => unknown(&what),
        }
    }

    fn late(&self, kind: Kind, after: Duration) -> Failure {
        let at = self.socket.display();
        let what = format!("the daemon at {at} gave no final answer within {}", span(after));
        match kind {
            Kind::Look => Failure::new(
                codes::TIMEOUT,
                what,
                "nothing was changed",
                remedy!("the daemon's log; systemctl status tierce-agent"),
                remedy!("ask again with a longer --timeout, or ask the daemon of another site"),
            ),
            Kind::Change => unknown(&what),
        }
    }
}

fn unknown(what: &str) -> Failure {
    Failure::new(
        codes::OUTCOME_UNKNOWN,
        what,
        "the change may or may not have been made; nothing runs twice in either case",
        remedy!("{} here and at another site", Tierce::Status),
        remedy!("look at the present state before you ask again"),
    )
}

/// A daemon that answers another question than was asked.
fn unfit() -> Failure {
    Failure::new(
        codes::UNAVAILABLE,
        "the daemon gave an answer that does not fit the question",
        "nothing was changed",
        remedy!("{} and the daemon's --version", Tierce::Version),
        remedy!("update the older of the two"),
    )
}

fn connect(path: &Path, silence: Duration) -> Result<blocking::Client, Failure> {
    blocking::Client::connect(path, silence).map_err(|e| {
        let (why, safer) = match e.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                let next = remedy!(
                    "see why it has ended: journalctl -u 'tierce*' -n 50; then start it, or name \
                     its socket with --socket"
                );
                ("no daemon runs there", next)
            }
            ErrorKind::PermissionDenied => {
                ("this user may not", remedy!("ask as root or as the daemon's own user"))
            }
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                ("it does not take clients; it may be frozen", remedy!("look at the process first"))
            }
            _ => ("it cannot be reached", remedy!("name the daemon's socket with --socket")),
        };
        Failure::new(
            codes::NOT_CONNECTED,
            format!("not connected to a daemon at {}: {why} ({e})", path.display()),
            "nothing was asked and nothing was changed",
            remedy!("systemctl status 'tierce*'; ls -l the socket"),
            safer,
        )
    })
}

/// What is waited for, on stderr: rewritten in place on a terminal, else only when it changes.
struct Progress {
    terminal: bool,
    open: bool,
    gist: String,
    said: Option<Instant>,
}

impl Progress {
    fn new() -> Self {
        let terminal = std::io::stderr().is_terminal();
        Self { terminal, open: false, gist: String::new(), said: None }
    }

    fn say(&mut self, text: &str) {
        let text = plain(text);
        if self.terminal {
            let _ = write!(std::io::stderr(), "\r\x1b[K{text}");
            self.open = true;
        } else if self.is_news(&text) {
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// The time that is left changes every second; the part before it is the news.
    fn is_news(&mut self, text: &str) -> bool {
        let gist = text.split(';').next().unwrap_or_default();
        let lately = self.said.is_some_and(|at| at.elapsed() < REPEAT_PROGRESS);
        if lately && gist == self.gist {
            return false;
        }
        gist.clone_into(&mut self.gist);
        self.said = Some(Instant::now());
        true
    }

    fn end(&mut self) {
        if std::mem::take(&mut self.open) {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_wait_is_not_repeated_every_second_into_a_log() {
        let mut p = Progress { terminal: false, open: false, gist: String::new(), said: None };
        assert!(p.is_news("paris stops; waiting for another 9 s"));
        assert!(!p.is_news("paris stops; waiting for another 8 s"));
        assert!(p.is_news("rome starts; waiting for another 7 s"));
    }
}
