//! The state that the main loop, the control socket and the metrics share.
//!
//! The main loop writes, the others read and wait for changes. Nothing here decides anything.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tierce_api::control::AlarmView;
use tierce_api::finding::Finding;
use tierce_config::Config;
use tierce_member::{Host, MemberHandle};
use tierce_remedy::Tierce;
use tierce_ticket::ids::{MemberName, SessionId, Term, TicketId};
use tierce_ticket::limits::NOTE_BYTES;
use tierce_ticket::message::{Readiness, TicketReadiness};
use tierce_ticket::registry::Registry;
use tierce_ticket::report::{Fault, StartReport};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::backend::ReloadError;
use crate::format::utc;
use crate::handover::{HandoverCause, HandoverRecord};
use crate::health::Missing;
use crate::history::History;
use crate::limits::MAX_ALARMS;
use crate::runner::RunnerHandle;

/// What a client asks of the main loop.
#[derive(Debug)]
pub(crate) enum LoopRequest {
    /// Reads the file again.
    Reload(oneshot::Sender<Result<String, ReloadError>>),
    /// Ends the agent.
    Stop {
        /// Gives up tickets first.
        release: bool,
        /// Answered when the end begins.
        reply: oneshot::Sender<()>,
    },
}

/// Why a ticket is blocked at this site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Blocked {
    /// Under which term it happened.
    pub(crate) term: Term,
    pub(crate) cause: HandoverCause,
    /// The reason, without secrets.
    pub(crate) why: String,
    /// When a failed start is tried again; none: a stop has failed.
    pub(crate) retry_at: Option<Instant>,
    /// When a hand-over was last considered.
    pub(crate) offered: Option<Instant>,
}

impl Blocked {
    /// Whether something may still run.
    pub(crate) fn stop_failed(&self) -> bool {
        self.cause == HandoverCause::StopFailed
    }
}

/// A service that has started here, and that clients could not reach yet.
#[derive(Clone, Debug)]
pub(crate) struct Unreached {
    pub(crate) term: Term,
    pub(crate) started: Instant,
    /// The site from which the ticket was moved here.
    pub(crate) from: Option<MemberName>,
}

/// How long starts and stops of a ticket took here the last time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Measured {
    pub(crate) start: Option<Duration>,
    pub(crate) stop: Option<Duration>,
    /// Starts that failed since the last one that worked.
    pub(crate) failed_starts: u32,
}

/// What changes while the agent runs.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// When the agent of each node last asked about its copies.
    pub(crate) nodes_heard: BTreeMap<String, Instant>,
    pub(crate) alarms: VecDeque<AlarmView>,
    pub(crate) names: BTreeMap<TicketId, String>,
    /// Some of them came with an event, and the runner has not heard of them.
    names_untold: bool,
    pub(crate) blocked: BTreeMap<TicketId, Blocked>,
    pub(crate) measured: BTreeMap<TicketId, Measured>,
    pub(crate) handovers: BTreeMap<TicketId, HandoverRecord>,
    pub(crate) unreached: BTreeMap<TicketId, Unreached>,
    /// What became of the newest grant to this site.
    pub(crate) told: BTreeMap<TicketId, StartReport>,
    /// The names of the nodes and resources of the site's cluster, which are no secrets.
    pub(crate) cluster_names: Vec<String>,
    pub(crate) disk_full: bool,
    /// What the machine lacks, by ticket.
    pub(crate) missing: BTreeMap<String, Missing>,
    /// Fence devices that do not work, by the site that they switch off.
    pub(crate) devices: BTreeMap<String, Vec<Finding>>,
    pub(crate) readiness: Option<Readiness>,
    pub(crate) session: Option<SessionId>,
    pub(crate) leaving: bool,
    pub(crate) started: u64,
    pub(crate) start_failures: u64,
    pub(crate) stop_failures: u64,
    pub(crate) lease_losses: u64,
}

/// The file as it is in force, whether the agent acts or stands by.
#[derive(Clone)]
pub(crate) struct InForce(Arc<Mutex<Arc<Config>>>);

impl InForce {
    pub(crate) fn new(config: Config) -> Self {
        Self(Arc::new(Mutex::new(Arc::new(config))))
    }

    pub(crate) fn get(&self) -> Arc<Config> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, config: Config) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }
}

/// The parts of a running agent; see the module.
pub(crate) struct Shared {
    config: InForce,
    pub(crate) config_path: PathBuf,
    pub(crate) name: MemberName,
    pub(crate) host: Host,
    pub(crate) member: MemberHandle,
    pub(crate) runner: RunnerHandle,
    pub(crate) history: History,
    pub(crate) hooks: tierce_hooks::Hooks,
    /// When this agent began to act for its site.
    pub(crate) begun: Instant,
    pub(crate) requests: mpsc::Sender<LoopRequest>,
    pub(crate) changed: watch::Sender<u64>,
    /// Wakes the task that publishes this site's faults.
    pub(crate) health_changed: Notify,
    state: Mutex<State>,
}

impl Shared {
    #[allow(clippy::too_many_arguments)] // the parts of an agent, each once
    pub(crate) fn new(
        config: InForce,
        config_path: PathBuf,
        name: MemberName,
        host: Host,
        member: MemberHandle,
        runner: RunnerHandle,
        history: History,
        requests: mpsc::Sender<LoopRequest>,
    ) -> Self {
        Self {
            config,
            config_path,
            name,
            host,
            member,
            runner,
            history,
            hooks: tierce_hooks::Hooks::default(),
            begun: Instant::now(),
            requests,
            changed: watch::Sender::new(0),
            health_changed: Notify::new(),
            state: Mutex::default(),
        }
    }

    /// The file as it is in force.
    pub(crate) fn config(&self) -> Arc<Config> {
        self.config.get()
    }

    pub(crate) fn set_config(&self, config: Config) {
        self.config.set(config);
    }

    /// The state; held for as long as a copy takes, never across a wait.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whoever waits looks again.
    pub(crate) fn tell_changed(&self) {
        self.changed.send_modify(|n| *n += 1);
    }

    /// Somebody should look.
    pub(crate) fn alarm(&self, text: impl Into<String>) {
        let text = text.into();
        tracing::warn!(alarm = %text, "alarm");
        let at = utc(tierce_member::now().wall_ms);
        let mut state = self.state();
        if state.alarms.front().is_some_and(|a| a.text == text) {
            state.alarms.pop_front();
        }
        state.alarms.push_front(AlarmView { at, text });
        state.alarms.truncate(MAX_ALARMS);
        drop(state);
        self.tell_changed();
    }

    /// Name of a ticket as last seen; its number when it was never seen.
    pub(crate) fn ticket_name(&self, id: TicketId) -> String {
        self.state().names.get(&id).cloned().unwrap_or_else(|| format!("number {id}"))
    }

    /// What is wrong with a ticket on this machine now.
    pub(crate) async fn fault(&self, ticket: &str) -> Option<Fault> {
        let run = self.runner.view_of(ticket).await?;
        crate::health::fault_of(&run, self.state().missing.get(ticket))
    }

    /// Takes over the names in the registry; true when they changed.
    pub(crate) fn learn_names(&self, names: BTreeMap<TicketId, String>) -> bool {
        let mut state = self.state();
        let changed = std::mem::take(&mut state.names_untold) || state.names != names;
        if changed {
            state.names = names;
        }
        changed
    }

    /// Records one name as soon as an event needs it. The runner must still be told, because
    /// without the ticket's number it could never report a handler's refusal.
    pub(crate) fn learn_name(&self, ticket: TicketId, name: String) {
        let mut state = self.state();
        state.names_untold |= state.names.insert(ticket, name).is_none();
    }

    /// The member's readiness with what this agent knows of failed starts and stops.
    pub(crate) fn merged_readiness(&self) -> Option<Readiness> {
        self.state().merged_readiness()
    }
}

impl State {
    fn merged_readiness(&self) -> Option<Readiness> {
        let mut merged = self.readiness.clone()?;
        if self.leaving {
            merged.not_ready = Some("the site's agent is leaving".to_owned());
        }
        for (id, blocked) in &self.blocked {
            let cause = format!("{}: ", blocked.cause);
            let why = if blocked.stop_failed() {
                note(&cause, &blocked.why, "")
            } else {
                let name = self.names.get(id).map_or("TICKET", String::as_str);
                let next = format!("; once repaired: {}", Tierce::TicketsResume(&name));
                note(&cause, &blocked.why, &next)
            };
            match merged.tickets.iter_mut().find(|(t, _)| t == id) {
                Some((_, own)) => own.blocked = Some(why),
                None => {
                    merged.tickets.push((*id, TicketReadiness { blocked: Some(why) }));
                }
            }
        }
        // Other members drop a whole report for one reason that is too long.
        let reasons = merged.tickets.iter_mut().filter_map(|(_, t)| t.blocked.as_mut());
        for why in reasons.chain(&mut merged.not_ready) {
            why.truncate(why.floor_char_boundary(NOTE_BYTES));
        }
        Some(merged)
    }
}

/// Builds a note that fits the bound of other members, by shortening the reason.
pub(crate) fn note(before: &str, why: &str, after: &str) -> String {
    let room = NOTE_BYTES.saturating_sub(before.len() + after.len());
    format!("{before}{}{after}", &why[..why.floor_char_boundary(room)])
}

/// Names of all tickets.
pub(crate) fn names_of(registry: &Registry) -> BTreeMap<TicketId, String> {
    registry.tickets().map(|t| (t.id, t.name.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use tierce_ticket::durable::Age;
    use tierce_ticket::ids::{ClusterId, MemberId};
    use tierce_ticket::message::{Envelope, Message};

    use super::*;

    #[test]
    fn a_report_with_a_long_reason_is_one_that_others_accept() {
        let blocked = Some("ü".repeat(400));
        let tickets = vec![(TicketId(1), TicketReadiness { blocked })];
        let readiness =
            Readiness { not_ready: Some("x".repeat(400)), tickets, ..Readiness::default() };
        let state = State { readiness: Some(readiness), ..State::default() };
        let envelope = Envelope {
            cluster: ClusterId::default(),
            from: MemberId(1),
            age: Age::default(),
            message: Message::Readiness(state.merged_readiness().unwrap()),
        };
        let sent = tierce_wire::encode(0, &envelope).unwrap();
        assert_eq!(tierce_wire::decode(&sent).map(|d| d.envelope), Ok(envelope));
    }

    #[test]
    fn a_long_reason_leaves_room_for_what_to_type() {
        let said = note("it failed: ", &"ü".repeat(300), "; next: tierce status");
        assert!(said.len() <= NOTE_BYTES && said.ends_with("ü; next: tierce status"), "{said}");
        assert_eq!(note("it failed: ", "no disk", ""), "it failed: no disk");
    }
}
