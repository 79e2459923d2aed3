//! Requests to an agent's control socket, and waits for the cluster to settle.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_api::control::{ControlOp, ErrorView, Participation, Role, StatusView, TicketState};
use tierce_api::query::{ControlCall, GetStatus, GetTicket};
use tierce_rpc::{CallError, blocking};
use tierce_tests::wait::poll_until;

use super::{ARBITRATOR, MEMBER_NAMES, TwoSiteRig, other_site};
use crate::clock::MonoTime;
use crate::error::{Result, RigError};
use crate::limits::{BACKGROUND_MOVE_TIMEOUT, CLUSTER_FORMATION_TIMEOUT, DAEMON_RESPONSE_TIMEOUT};

/// After a restart, a voter is in quarantine for the promise duration T and does not vote to fence
/// a session (rule R2). The rig waits this much longer, to be sure that the quarantine is over.
const VOTER_QUARANTINE_MARGIN: Duration = Duration::from_millis(300);

/// The outer error is a transport failure or timeout. The inner error is the daemon's refusal.
pub fn call_control_socket<C: ControlCall + Clone>(
    socket: &Path,
    call: &C,
    timeout: Duration,
) -> Result<std::result::Result<C::Response, ErrorView>> {
    let map_error = || RigError::io(format!("calling the control socket {}", socket.display()));
    let mut client = blocking::Client::connect(socket, timeout).map_err(map_error())?;
    client.send(call.clone()).map_err(map_error())?;
    // Each progress report restarts the wait.
    loop {
        match client.receive::<C>(timeout) {
            Ok(ControlFlow::Continue(_)) => {}
            Ok(ControlFlow::Break(response)) => return Ok(Ok(response)),
            Err(CallError::Refused(error)) => return Ok(Err(error)),
            Err(error) => return Err(map_error()(std::io::Error::other(error))),
        }
    }
}

impl TwoSiteRig {
    pub fn control_socket(&self, site: usize) -> PathBuf {
        self.shared_path(MEMBER_NAMES[site]).join("control.sock")
    }

    /// Skips progress reports and returns the final response.
    pub fn call_agent<C: ControlCall + Clone>(
        &self,
        site: usize,
        request: &C,
    ) -> Result<std::result::Result<C::Response, ErrorView>> {
        call_control_socket(&self.control_socket(site), request, DAEMON_RESPONSE_TIMEOUT)
    }

    /// Returns `None` if the agent is unreachable or refuses.
    pub fn status(&self, site: usize) -> Option<StatusView> {
        self.call_agent(site, &GetStatus { linear: false }).ok()?.ok()
    }

    /// Treats a refusal as an error. Returns the resulting term, or 0 if there is none.
    pub fn execute_control_op(&self, site: usize, request: &ControlOp) -> Result<u64> {
        match self.call_agent(site, request)? {
            Ok(response) => Ok(response.term.unwrap_or(0)),
            Err(e) => Err(RigError::UnexpectedResponse {
                request: format!("{request:?}"),
                response: format!("{e:?}"),
            }),
        }
    }

    /// Sends the request to `site` itself. Returns the term once the resources run.
    pub fn grant(&self, ticket: &str, site: usize) -> Result<u64> {
        let wait_ms = DAEMON_RESPONSE_TIMEOUT.as_millis() as u64;
        let (name, to) = (ticket.to_owned(), MEMBER_NAMES[site].to_owned());
        self.execute_control_op(site, &ControlOp::Grant { name, to, wait_ms })
    }

    /// Sends the request to the site that is not `to`. Returns the term once the resources run at
    /// `to`.
    pub fn move_ticket(&self, ticket: &str, to: usize) -> Result<u64> {
        let wait_ms = DAEMON_RESPONSE_TIMEOUT.as_millis() as u64;
        let (name, note) = (ticket.to_owned(), "the rig".to_owned());
        let request = ControlOp::Move { name, to: MEMBER_NAMES[to].to_owned(), note, wait_ms };
        self.execute_control_op(other_site(to), &request)
    }

    /// Sends the request to the destination site, and ignores the outcome.
    pub fn move_in_background(&self, ticket: &str, to: usize) -> Result<()> {
        let (name, note) = (ticket.to_owned(), "the rig".to_owned());
        let wait_ms = BACKGROUND_MOVE_TIMEOUT.as_millis() as u64;
        let request = ControlOp::Move { name, to: MEMBER_NAMES[to].to_owned(), note, wait_ms };
        let socket = self.control_socket(to);
        let thread = std::thread::Builder::new().name("a move".to_owned());
        // Call on a thread, because a dead or frozen site does not respond, and the caller must be
        // able to go on injecting faults.
        let spawned = thread
            .spawn(move || drop(call_control_socket(&socket, &request, BACKGROUND_MOVE_TIMEOUT)));
        spawned.map(drop).map_err(RigError::io("asking for a move"))
    }

    /// Sets a dummy attribute `count` times, so that every member has to write to its disk.
    pub fn write_ledger_entries_in_background(&self, site: usize, count: usize) -> Result<()> {
        const TIMEOUT: Duration = Duration::from_secs(1);
        let (socket, site) = (self.control_socket(site), MEMBER_NAMES[site].to_owned());
        let thread = std::thread::Builder::new().name("decisions".to_owned());
        let spawned = thread.spawn(move || {
            for n in 0..count {
                let (site, name) = (site.clone(), "filler".to_owned());
                let request = ControlOp::SetAttribute {
                    site,
                    ticket: None,
                    name,
                    value: Some(n.to_string()),
                };
                if call_control_socket(&socket, &request, TIMEOUT).is_err() {
                    return;
                }
            }
        });
        spawned.map(drop).map_err(RigError::io("asking for decisions"))
    }

    /// True if `site` reports quorum, all members connected, both sessions open and all configured
    /// tickets present.
    pub fn is_healthy_at(&self, site: usize) -> bool {
        let Some(status) = self.status(site) else { return false };
        let sites = status.members.iter().filter(|m| m.role == Role::Site);
        let mut members = status.members.iter().filter(|m| m.name != MEMBER_NAMES[site]);
        status.quorate
            && status.participation == Participation::Active
            && sites.clone().count() == 2
            && sites.clone().all(|m| m.session.is_some())
            && members.all(|m| m.connected)
            && status.tickets.len() >= self.options.ticket_count()
    }

    /// Waits until `is_healthy_at` holds at each site.
    pub fn wait_until_formed(&self) -> Result<()> {
        for (site, name) in MEMBER_NAMES.iter().enumerate().take(ARBITRATOR) {
            let timed_out = || {
                self.timeout_error(
                    &format!("the cluster is healthy at {name}"),
                    CLUSTER_FORMATION_TIMEOUT,
                )
            };
            poll_until(CLUSTER_FORMATION_TIMEOUT, || self.is_healthy_at(site).then_some(()))
                .ok_or_else(timed_out)?;
        }
        Ok(())
    }

    pub fn holder_seen_by(&self, site: usize, ticket: &str) -> Option<usize> {
        match self.call_agent(site, &GetTicket { name: ticket.to_owned() }) {
            Ok(Ok(t)) if t.state == TicketState::Held => {
                MEMBER_NAMES[..ARBITRATOR].iter().position(|n| Some(*n) == t.site.as_deref())
            }
            _ => None,
        }
    }

    /// Waits until both sites agree on the holder, the witness runs only there, and restarted
    /// voters may vote again (R2). Returns the holder.
    pub fn wait_for_stable_holder(&self, ticket: &str) -> Result<usize> {
        self.wait_until_formed()?;
        let found = poll_until(CLUSTER_FORMATION_TIMEOUT, || {
            let holder = self.holder_seen_by(0, ticket)?;
            let agreed = self.holder_seen_by(1, ticket) == Some(holder);
            let is_running = |site| self.witness(site, ticket).is_running();
            (agreed && is_running(holder) && !is_running(other_site(holder))).then_some(holder)
        });
        let holder = found.ok_or_else(|| {
            self.timeout_error(&format!("{ticket} has a stable holder"), CLUSTER_FORMATION_TIMEOUT)
        })?;
        let votes_from =
            self.last_daemon_start + self.options.lease.promise + VOTER_QUARANTINE_MARGIN;
        std::thread::sleep(votes_from.duration_since(MonoTime::now()));
        Ok(holder)
    }
}
