//! Waits for a seat, keeps it while the command runs, and returns it.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tierce_api::credential::Credential;
use tierce_lending::BorrowedLease;
use tierce_lending::api::{ApiError, ErrorCode, MAX_WAIT};
use tierce_remedy::Tierce;
use tierce_ticket::ids::TicketName;
use tierce_ticket::time::HolderTime;

use crate::child::{Launcher, Run};
use crate::client::{CallError, Client, Pace, Response};
use crate::error::{Error, TEMPORARY_FAILURE};
use crate::keeper::exit_code_for;
use crate::log::Log;
use crate::{RunArgs, now};

const FORWARDED_SIGNALS: [Signal; 7] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGHUP,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
];
const WAITING_PACE: Pace = Pace {
    wait: Duration::from_secs(2),
    response_timeout: Duration::from_secs(1),
    retry: Duration::from_millis(200),
};
/// With `--if-held`, how long no agent may answer. It outlasts a restart of the agent.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// With `--if-held`, how long the site may take to become ready. It outlasts the longest profile.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(90);
const MIN_RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the exit waits for the agent to take the seat back.
const RETURN_TIMEOUT: Duration = Duration::from_secs(3);
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) enum Event {
    Response(Response),
    /// A terminal sends its signals to the whole process group.
    Signal {
        signal: Signal,
        is_from_terminal: bool,
    },
}

struct Supervisor<'a> {
    args: &'a RunArgs,
    site: String,
    client: Client,
    launcher: Launcher,
    events: mpsc::Receiver<Event>,
    log: Log,
    /// The signal with which somebody has asked this process to end.
    exit_signal: Option<Signal>,
}

/// Returns the exit code.
pub(crate) fn run(args: &RunArgs) -> Result<u8, Error> {
    if let Err(error) = args.ticket.parse::<TicketName>() {
        let message = format!("{error}; for the names: {}", Tierce::Tickets);
        return Err(Error::Refused(ApiError::new(ErrorCode::NotFound, message)));
    }
    let launcher = Launcher::new(&args.command, args.group_only)?;
    let default_path = || PathBuf::from(format!("/etc/tierce/{}.credential", args.ticket));
    let path = args.credential.clone().unwrap_or_else(default_path);
    let credential = read_credential(&path, &args.ticket)?;
    let (sender, events) = mpsc::channel();
    let client = Client::new(&credential, &args.ticket, sender.clone());
    let client = client.map_err(|reason| Error::InvalidCredential { path, reason })?;
    spawn_signal_thread(sender).map_err(Error::system("cannot receive signals"))?;
    let log = Log::spawn().map_err(Error::system("cannot start a thread"))?;

    let site = credential.site;
    let mut supervisor =
        Supervisor { args, site, client, launcher, events, log, exit_signal: None };
    let result = supervisor.run_under_ticket();
    if !matches!(result, Err(Error::Unreachable(_))) {
        let _ = supervisor.client.return_seat().recv_timeout(RETURN_TIMEOUT);
    }
    supervisor.log.flush();
    // A service manager tells a requested stop from a failure by the signal.
    if let (Ok(code), Some(signal)) = (&result, supervisor.exit_signal)
        && *code == exit_code_for(signal)
        && signal != Signal::SIGQUIT
    {
        let _ = SigSet::from(signal).thread_unblock().and_then(|()| raise(signal));
    }
    result
}

fn read_credential(path: &Path, ticket: &str) -> Result<Credential, Error> {
    let text = std::fs::read(path).map_err(|source| Error::UnreadableCredential {
        path: path.to_owned(),
        ticket: ticket.to_owned(),
        source,
    })?;
    serde_json::from_slice(&text)
        .map_err(|e| Error::InvalidCredential { path: path.to_owned(), reason: e.to_string() })
}

/// Call this before any other thread exists, because threads inherit the signal mask.
fn spawn_signal_thread(events: mpsc::Sender<Event>) -> std::io::Result<()> {
    let signals: SigSet = FORWARDED_SIGNALS.into_iter().chain([Signal::SIGCHLD]).collect();
    signals.thread_block()?;
    let queue = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
    std::thread::Builder::new().spawn(move || {
        loop {
            if let Ok(Some(info)) = queue.read_signal()
                && let Ok(signal) = Signal::try_from(info.ssi_signo.cast_signed())
            {
                let is_from_terminal = info.ssi_code == libc::SI_KERNEL;
                let _ = events.send(Event::Signal { signal, is_from_terminal });
            }
        }
    })?;
    Ok(())
}

impl Supervisor<'_> {
    fn run_under_ticket(&mut self) -> Result<u8, Error> {
        loop {
            let Some((lease, renew_interval)) = self.wait_for_seat()? else {
                return Ok(self.exit_signal.map_or(0, exit_code_for));
            };
            let (code, was_interrupted) = self.run_command(lease, renew_interval)?;
            if was_interrupted && self.args.if_held && code == 0 {
                return Ok(TEMPORARY_FAILURE);
            }
            if !was_interrupted || self.args.if_held || self.exit_signal.is_some() {
                return Ok(code);
            }
            self.client.return_seat();
        }
    }

    /// Also notes a request to exit.
    fn next_event(&mut self, deadline: HolderTime) -> Option<Event> {
        let event = self.events.recv_timeout(deadline.since(now())).ok()?;
        if let Event::Signal {
            signal: signal @ (Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT),
            ..
        } = event
        {
            self.exit_signal = Some(signal);
        }
        Some(event)
    }

    /// Returns the lease and the site's renewal interval. `None` means that the command must not
    /// run, because of a signal or `--if-held`.
    fn wait_for_seat(&mut self) -> Result<Option<(BorrowedLease, Duration)>, Error> {
        let (started_at, if_held) = (now(), self.args.if_held);
        let pace =
            if if_held { Pace { wait: Duration::ZERO, ..WAITING_PACE } } else { WAITING_PACE };
        let (mut last_answer_at, mut last_failure) = (started_at, "no answer in time".to_owned());
        let mut has_reported_outage = false;
        while self.exit_signal.is_none() {
            if if_held && now().since(last_answer_at) >= UNREACHABLE_TIMEOUT {
                return Err(Error::Unreachable(last_failure));
            }
            let deadline = self.client.poll(pace);
            let response = match self.next_event(deadline) {
                Some(Event::Response(response)) if self.client.accept(&response, pace) => response,
                Some(Event::Signal { .. }) => {
                    Launcher::reap_orphans();
                    continue;
                }
                _ => continue,
            };
            let refusal = match response.result {
                Ok(grant) => match BorrowedLease::accept(now(), response.sent_at, &grant) {
                    Some(lease) if self.exit_signal.is_none() => {
                        return Ok(Some((lease, Duration::from_millis(grant.renew_every_ms))));
                    }
                    _ => continue,
                },
                Err(CallError::Refused(refusal)) => refusal,
                Err(CallError::NoAnswer(reason)) => {
                    // A standby node refuses at once, while the acting one holds the request back.
                    let is_outage = !self.client.is_connected()
                        && now().since(last_answer_at) > pace.wait + pace.response_timeout;
                    if is_outage && !if_held && !std::mem::replace(&mut has_reported_outage, true) {
                        let site = &self.site;
                        self.log.write(format!("waiting: no agent of {site} answers ({reason})"));
                    }
                    last_failure = reason;
                    continue;
                }
            };
            (last_answer_at, has_reported_outage) = (now(), false);
            match refusal.code {
                ErrorCode::NotHeld if if_held => return Ok(None),
                ErrorCode::NotReady if if_held && now().since(started_at) < NOT_READY_TIMEOUT => {}
                code if if_held || !code.is_transient() => return Err(Error::Refused(refusal)),
                _ => self.log.write(format!("waiting: {refusal}")),
            }
        }
        Ok(None)
    }

    /// Returns when all of the command's processes have ended, with its exit code. The flag is true
    /// if the lease has ended the command.
    fn run_command(
        &mut self,
        mut lease: BorrowedLease,
        renew_interval: Duration,
    ) -> Result<(u8, bool), Error> {
        let (ticket, term) = (&self.args.ticket, lease.term().0);
        let environment = [
            ("TIERCE_TICKET", ticket.clone()),
            ("TIERCE_SITE", self.site.clone()),
            ("TIERCE_TERM", term.to_string()),
        ];
        let mut run = self.launcher.start(lease.kill_at(), &environment)?;
        if !self.args.if_held {
            self.log.write(format!("{} holds {ticket} under term {term}: starting", self.site));
        }
        self.client.begin_renewals(term);
        let pace = Pace {
            wait: (renew_interval * 3 / 2).min(MAX_WAIT),
            response_timeout: renew_interval.max(MIN_RESPONSE_TIMEOUT),
            retry: (renew_interval / 5).clamp(Duration::from_millis(10), MIN_RESPONSE_TIMEOUT),
        };
        let (mut is_stopping, mut last_failure) = (false, None);
        let code = loop {
            if !is_stopping && lease.must_stop(now()) {
                is_stopping = true;
                // A second SIGTERM makes many programs skip their clean-up.
                if self.exit_signal != Some(Signal::SIGTERM) {
                    run.send_signal(Signal::SIGTERM);
                }
                self.log_stop(&lease, last_failure.take());
            }
            let next_poll_at = self.client.poll(pace);
            let deadline =
                if is_stopping { next_poll_at } else { next_poll_at.min(lease.stop_at()) };
            match self.next_event(deadline) {
                Some(Event::Response(response)) if self.client.accept(&response, pace) => {
                    if let Ok(grant) = &response.result {
                        lease.renew(now(), response.sent_at, grant);
                        run.set_kill_time(lease.kill_at());
                    }
                    last_failure = response.result.err();
                }
                Some(Event::Signal { signal: Signal::SIGCHLD, .. }) => {
                    if let Some(code) = run.poll_exit_code() {
                        break code;
                    }
                }
                Some(Event::Signal { signal, is_from_terminal }) => {
                    let is_repeat = is_stopping && signal == Signal::SIGTERM;
                    if !(is_repeat || is_from_terminal && run.shares_process_group()) {
                        run.send_signal(signal);
                    }
                }
                Some(Event::Response(_)) | None => {}
            }
        };
        if run.was_killed() {
            self.log.write("the command was killed, because its time had run out".to_owned());
        }
        self.wait_until_gone(&run);
        Ok((code, is_stopping || run.was_killed()))
    }

    fn log_stop(&mut self, lease: &BorrowedLease, last_failure: Option<CallError>) {
        let reason = match last_failure {
            _ if lease.is_stop_ordered() => format!("{} stops {}", self.site, self.args.ticket),
            Some(failure) => format!("the lease was not renewed in time ({failure})"),
            None => "the lease was not renewed in time".to_owned(),
        };
        self.log.write(format!("stopping the command: {reason}"));
    }

    /// The seat may be returned only after this (L3).
    fn wait_until_gone(&mut self, run: &Run) {
        let started_at = now();
        while !self.launcher.kill_leftovers(run) {
            if now().since(started_at) >= Duration::from_secs(1) {
                self.log.write("waiting for killed processes to end".to_owned());
            }
            self.next_event(now() + KILL_POLL_INTERVAL);
        }
    }
}
