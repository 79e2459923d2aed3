//! Schedules a ticket's handlers, whose results decide whether this site is ready to hold it.
//!
//! A ticket without handlers is always ready. A handler that has not run yet, hangs, fails or
//! cannot be started blocks the ticket, with a reason.

use std::time::Duration;

use tierce_config::Span;
use tierce_ticket::message::TicketReadiness;
use tierce_ticket::time::HolderTime;

use super::limits::{DEFAULT_HANDLER_INTERVAL, DEFAULT_HANDLER_TIMEOUT};
use super::settings::TicketSettings;
use crate::handler::HandlerError;

#[derive(Debug)]
struct ReadinessCheck {
    argv: Vec<String>,
    timeout: Duration,
    interval: Duration,
    due_at: HolderTime,
    is_running: bool,
    last_result: Result<String, HandlerError>,
}

impl ReadinessCheck {
    fn new(
        argv: &[String],
        timeout: Option<Span>,
        interval: Option<Span>,
        now: HolderTime,
    ) -> Self {
        Self {
            argv: argv.to_vec(),
            timeout: timeout.map_or(DEFAULT_HANDLER_TIMEOUT, Duration::from),
            interval: interval.map_or(DEFAULT_HANDLER_INTERVAL, Duration::from),
            due_at: now,
            is_running: false,
            last_result: Err(HandlerError::Pending(handler_name(argv).to_owned())),
        }
    }
}

fn handler_name(argv: &[String]) -> &str {
    argv.first().map_or("the handler", |w| w.rsplit('/').next().unwrap_or(w))
}

#[derive(Debug, Default)]
pub(crate) struct ReadinessChecks {
    checks: Vec<ReadinessCheck>,
}

pub(crate) struct DueReadinessCheck {
    pub(crate) index: usize,
    pub(crate) argv: Vec<String>,
    pub(crate) timeout: Duration,
}

impl ReadinessChecks {
    pub(crate) fn new(settings: &TicketSettings, now: HolderTime) -> Self {
        let gate = |g: &tierce_config::GateConfig| {
            ReadinessCheck::new(&g.handler, g.timeout, g.interval, now)
        };
        Self { checks: settings.readiness_handlers.iter().map(gate).collect() }
    }

    /// Returns the earliest due time among the checks that are not running.
    pub(crate) fn poll_deadline(&self) -> Option<HolderTime> {
        self.checks.iter().filter(|c| !c.is_running).map(|c| c.due_at).min()
    }

    pub(crate) fn schedule_all_now(&mut self, now: HolderTime) {
        for check in &mut self.checks {
            check.due_at = now;
        }
    }

    /// Marks the due checks as running and returns them. A check never runs concurrently with
    /// itself.
    pub(crate) fn take_due(&mut self, now: HolderTime) -> Vec<DueReadinessCheck> {
        let mut due_checks = Vec::new();
        for (index, check) in self.checks.iter_mut().enumerate() {
            if !check.is_running && now >= check.due_at {
                check.is_running = true;
                check.due_at = now + check.interval;
                due_checks.push(DueReadinessCheck {
                    index,
                    argv: check.argv.clone(),
                    timeout: check.timeout,
                });
            }
        }
        due_checks
    }

    pub(crate) fn record_result(
        &mut self,
        now: HolderTime,
        index: usize,
        result: Result<String, HandlerError>,
    ) {
        if let Some(check) = self.checks.get_mut(index) {
            check.is_running = false;
            check.due_at = check.due_at.max(now); // missed runs are not made up
            check.last_result = result;
        }
    }

    /// A handler that has not answered yet has not failed.
    pub(crate) fn failed_handler(&self) -> Option<&str> {
        let has_failed = |check: &&ReadinessCheck| {
            !matches!(check.last_result, Ok(_) | Err(HandlerError::Pending(_)))
        };
        self.checks.iter().find(has_failed).map(|check| handler_name(&check.argv))
    }

    /// Reports the first failing handler. `None` means that the ticket is ready.
    pub(crate) fn readiness(&self) -> Option<TicketReadiness> {
        self.checks.iter().find_map(|c| {
            let reason =
                format!("handler {}: {}", handler_name(&c.argv), c.last_result.as_ref().err()?);
            Some(TicketReadiness { blocked_reason: Some(reason) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tierce_config::{GateConfig, TicketConfig};
    use tierce_ticket::timing::Profile;

    fn at_ms(ms: u64) -> HolderTime {
        HolderTime::from_nanos(ms * 1_000_000)
    }

    fn checks_for_handlers(handlers: &[&str]) -> ReadinessChecks {
        let gates = handlers.iter().map(|h| GateConfig {
            handler: vec![(*h).to_owned()],
            timeout: None,
            interval: Some(Span(Duration::from_secs(1))),
        });
        let text = "name = \"web\"";
        let mut ticket: TicketConfig = toml::from_str(text).unwrap();
        ticket.gates = gates.collect();
        ReadinessChecks::new(
            &TicketSettings::new(
                &ticket,
                &Profile::Lan.timing(),
                true,
                &crate::backend::Standalone,
            ),
            at_ms(0),
        )
    }

    #[test]
    fn a_ticket_without_handlers_is_ready_and_never_due() {
        let c = checks_for_handlers(&[]);
        assert_eq!((c.readiness(), c.poll_deadline()), (None, None));
    }

    #[test]
    fn pending_or_failed_handler_blocks_ticket_and_is_named() {
        let mut c = checks_for_handlers(&["/bin/a", "/bin/b"]);
        let blocked =
            |c: &ReadinessChecks| c.readiness().and_then(|r| r.blocked_reason).unwrap_or_default();
        assert!(blocked(&c).contains("handler a: a has not answered yet"));
        assert_eq!(c.take_due(at_ms(0)).len(), 2);
        assert_eq!(c.take_due(at_ms(5_000)).len(), 0, "each runs once at a time");
        c.record_result(at_ms(10), 0, Ok(String::new()));
        c.record_result(at_ms(10), 1, Err(HandlerError::EmptyDir("/bin/b".into())));
        assert_eq!(blocked(&c), "handler b: /bin/b has no program in it");
        c.record_result(at_ms(20), 1, Ok(String::new()));
        assert_eq!(c.readiness(), None);
        assert_eq!(c.poll_deadline(), Some(at_ms(1_000)));
    }
}
