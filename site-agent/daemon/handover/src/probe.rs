//! Decides when the results of a probe amount to a failure, and whether that may move a ticket.

use std::time::Duration;

use tierce_ticket::finding::Cause;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::registry::{Ownership, Ticket};
use tierce_ticket::report::Fault;
use tierce_ticket::time::HolderTime;

use crate::limits::ROUTE_CONVERGENCE_TIME;

/// Returns the holder and its term, if its service should answer now. During a start, a stop or a
/// move it should not, and status already says so.
pub fn probed_grant(ticket: &Ticket) -> Option<(&MemberName, Term)> {
    let Ownership::Held { site, term, handover: None, .. } = &ticket.ownership else { return None };
    let is_down = ticket.reported_fault(site).is_some_and(|fault| {
        let causes = [Cause::Starting, Cause::NotRunning, Cause::StartFailed, Cause::StopFailed];
        fault.term() == Some(*term) && causes.contains(&fault.cause)
    });
    (!is_down).then_some((site, *term))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeTiming {
    pub interval: Duration,
    /// At most `interval`.
    pub timeout: Duration,
    /// How long resolvers may return the previous holder's address. `None` if the probe does not
    /// depend on a name.
    pub name_ttl: Option<Duration>,
}

impl ProbeTiming {
    /// The longest time from the failure of a service that has answered to the probe's report.
    pub fn max_detection_time(&self) -> Duration {
        self.interval * 3 + self.timeout
    }

    /// The same for a service that has not answered since its start.
    pub fn max_first_detection_time(&self) -> Duration {
        self.start_grace() + self.max_detection_time()
    }

    fn start_grace(&self) -> Duration {
        ROUTE_CONVERGENCE_TIME + self.name_ttl.unwrap_or_default()
    }
}

/// The strings are reasons for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    Answered,
    Failed(String),
    /// The probe could not ask the service, for example because the resolver is down.
    Unknown(String),
}

/// Follows one probe at one site. A failure needs two intervals to begin or to change its cause,
/// and two answers to end. It keeps its first reason. So an unsteady service causes few ledger
/// entries.
#[derive(Clone, Debug)]
pub struct ProbeMonitor {
    timing: ProbeTiming,
    term: Term,
    has_ever_answered: bool,
    has_answered_in_term: bool,
    works_at_other_holder: bool,
    /// The first attempt since the start of the service, until one attempt has succeeded.
    unanswered_since: Option<HolderTime>,
    is_paused: bool,
    failing_since: Option<HolderTime>,
    /// The cause of the last failed attempts, and the start of the first of them.
    latest_cause: Option<(Cause, HolderTime)>,
    failure: Option<Fault>,
}

impl ProbeMonitor {
    /// `answered_term` is a term in which an earlier agent at this site has seen an answer.
    pub fn new(timing: ProbeTiming, answered_term: Option<Term>) -> Self {
        Self {
            timing,
            term: answered_term.unwrap_or_default(),
            has_ever_answered: answered_term.is_some(),
            has_answered_in_term: answered_term.is_some(),
            works_at_other_holder: false,
            unanswered_since: None,
            is_paused: true,
            failing_since: None,
            latest_cause: None,
            failure: None,
        }
    }

    /// Forgets the failure. Call it instead of [`Self::record`] while the probe does not run.
    pub fn pause(&mut self) {
        (self.is_paused, self.failing_since, self.failure) = (true, None, None);
    }

    /// For a probe that runs only at the holder: call this while another site is the holder. The
    /// probe cannot prove itself here, so that site's experience with it counts.
    pub fn observe_other_holder(&mut self, doubts_its_probes: bool) {
        self.works_at_other_holder = !doubts_its_probes;
    }

    /// Records an attempt that began at `started_at` and ended at `now`.
    pub fn record(
        &mut self,
        (started_at, now): (HolderTime, HolderTime),
        term: Term,
        outcome: ProbeOutcome,
    ) {
        if std::mem::replace(&mut self.term, term) != term {
            self.pause();
            self.has_answered_in_term = false;
        }
        if std::mem::take(&mut self.is_paused) {
            self.unanswered_since = Some(started_at);
        }
        let (cause, reason) = match outcome {
            ProbeOutcome::Answered => {
                (self.has_answered_in_term, self.unanswered_since) = (true, None);
                (self.has_ever_answered, self.latest_cause) = (true, None);
                if self.failing_since.take().is_none() {
                    self.failure = None;
                }
                return;
            }
            ProbeOutcome::Failed(reason) if self.is_trusted() => (Cause::Unreachable, reason),
            ProbeOutcome::Failed(reason) | ProbeOutcome::Unknown(reason) => {
                (Cause::ProbeFailed, reason)
            }
        };
        // The margin keeps a third attempt from missing the two intervals by a timer's jitter.
        let threshold = self.timing.interval * 19 / 10;
        self.latest_cause.take_if(|(previous, _)| *previous != cause);
        let is_cause_steady =
            now >= self.latest_cause.get_or_insert((cause, started_at)).1 + threshold;
        if now >= *self.failing_since.get_or_insert(started_at) + threshold
            && self.unanswered_since.is_none_or(|at| now >= at + self.timing.start_grace())
            && self.failure.as_ref().is_none_or(|failure| failure.cause != cause && is_cause_steady)
        {
            self.failure = Some(Fault::new(term, cause, reason));
        }
    }

    /// Returns the failure to publish. Only the cause `Unreachable` may move the ticket; the cause
    /// `ProbeFailed` says that the probe itself may be at fault.
    pub fn failure(&self) -> Option<&Fault> {
        self.failure.as_ref()
    }

    /// Until it has seen an answer, a new probe may have a typing error, and a name may still
    /// lead to the previous holder.
    fn is_trusted(&self) -> bool {
        let has_worked = self.has_ever_answered || self.works_at_other_holder;
        self.has_answered_in_term || has_worked && self.timing.name_ttl.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes one attempt every 2 s. In `script`, `+` answers, `-` fails, `?` is unknown, `|` is a
    /// pause and `>` a new term. Another holder trusts its probes at `o`, and doubts them at `x`.
    /// Returns the report after each: `U`nreachable, `p`robe failed, `.`.
    fn run(name_ttl: Option<Duration>, script: &str) -> String {
        run_after(None, name_ttl, script)
    }

    fn run_after(answered_term: Option<Term>, name_ttl: Option<Duration>, script: &str) -> String {
        let interval = Duration::from_secs(2);
        let timing = ProbeTiming { interval, timeout: interval, name_ttl };
        let (mut term, mut now) = (Term(1), HolderTime::default());
        let mut monitor = ProbeMonitor::new(timing, answered_term);
        let step = |symbol| {
            now = now + interval;
            let mut record = |outcome| monitor.record((now, now), term, outcome);
            match symbol {
                '+' => record(ProbeOutcome::Answered),
                '-' => record(ProbeOutcome::Failed(format!("{now:?}"))),
                '?' => record(ProbeOutcome::Unknown(String::new())),
                '>' => term.0 += 1,
                'o' | 'x' => monitor.observe_other_holder(symbol == 'x'),
                _ => monitor.pause(),
            }
            monitor.failure().map_or('.', |f| if f.cuts_off_clients() { 'U' } else { 'p' })
        };
        script.chars().map(step).collect()
    }

    #[test]
    fn probe_that_works_at_the_previous_holder_is_trusted() {
        assert_eq!(run(None, "o>------"), ".......U");
        assert_eq!(run(None, "ox>------"), "........p", "that holder has seen no answer either");
    }

    #[test]
    fn failure_needs_three_attempts_and_ends_after_two_answers() {
        assert_eq!(run(None, "+--+---+-++"), "......UUUU.");
    }

    #[test]
    fn change_of_cause_needs_three_attempts() {
        assert_eq!(run(None, "+---?-?-???"), "...UUUUUUUp");
    }

    #[test]
    fn restarted_agent_trusts_a_probe_that_its_predecessor_trusted() {
        assert_eq!(run_after(Some(Term(1)), None, "------"), ".....U");
    }

    #[test]
    fn start_and_restart_have_a_grace() {
        assert_eq!(run(None, "+>------|------"), ".......U......U");
    }

    #[test]
    fn doubtful_failures_are_only_findings() {
        assert_eq!(run(None, "------"), ".....p", "a new probe");
        assert_eq!(run(None, "->------"), ".......p", "a probe that has never answered");
        assert_eq!(run(None, "+???"), "...p", "a dead resolver");
        let ttl = Some(Duration::from_secs(4));
        assert_eq!(run(ttl, "+>--------++---"), ".........pp...U", "a name that has not followed");
    }
}
