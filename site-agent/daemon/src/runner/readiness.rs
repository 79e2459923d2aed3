//! Schedules a ticket's handlers, whose results decide whether this site is ready to hold it.
//!
//! A ticket without handlers is always ready. A handler that has not run yet, hangs, fails or
//! cannot be started blocks the ticket, with a reason.

use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_config::GateConfig;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::message::TicketReadiness;
use tierce_ticket::time::HolderTime;

use super::limits::{DEFAULT_HANDLER_INTERVAL, DEFAULT_HANDLER_TIMEOUT};
use crate::handler::HandlerError;

#[derive(Debug)]
struct ReadinessCheck {
    /// Never reused, so that the result of a replaced handler is ignored.
    id: u64,
    config: GateConfig,
    due_at: HolderTime,
    is_running: bool,
    /// A reload has added the handler to a running service, and it has never passed. It may be
    /// mistyped, so its failure must not move the service.
    is_unproven: bool,
    last_result: Result<String, HandlerError>,
}

fn handler_name(argv: &[String]) -> &str {
    argv.first().map_or("the handler", |w| w.rsplit('/').next().unwrap_or(w))
}

#[derive(Debug, Default)]
pub(crate) struct ReadinessChecks {
    checks: Vec<ReadinessCheck>,
    last_id: u64,
}

pub(crate) struct DueReadinessCheck {
    pub(crate) id: u64,
    pub(crate) argv: Vec<String>,
    pub(crate) timeout: Duration,
}

impl ReadinessChecks {
    pub(crate) fn new(handlers: &[GateConfig], now: HolderTime) -> Self {
        let mut checks = Self::default();
        checks.set_handlers(handlers, now, false);
        checks
    }

    /// A handler with an unchanged command keeps its result.
    pub(crate) fn set_handlers(
        &mut self,
        handlers: &[GateConfig],
        now: HolderTime,
        is_active: bool,
    ) {
        let mut old = std::mem::take(&mut self.checks);
        for config in handlers {
            if let Some(position) =
                old.iter().position(|check| check.config.handler == config.handler)
            {
                let check = old.swap_remove(position);
                let due_at = if check.config == *config { check.due_at } else { now };
                self.checks.push(ReadinessCheck { config: config.clone(), due_at, ..check });
                continue;
            }
            self.last_id += 1;
            self.checks.push(ReadinessCheck {
                id: self.last_id,
                config: config.clone(),
                due_at: now,
                is_running: false,
                is_unproven: is_active,
                last_result: Err(HandlerError::Pending(handler_name(&config.handler).to_owned())),
            });
        }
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
        for check in &mut self.checks {
            if !check.is_running && now >= check.due_at {
                check.is_running = true;
                let GateConfig { handler, timeout, interval } = &check.config;
                check.due_at = now + interval.map_or(DEFAULT_HANDLER_INTERVAL, Duration::from);
                due_checks.push(DueReadinessCheck {
                    id: check.id,
                    argv: handler.clone(),
                    timeout: timeout.map_or(DEFAULT_HANDLER_TIMEOUT, Duration::from),
                });
            }
        }
        due_checks
    }

    pub(crate) fn record_result(
        &mut self,
        now: HolderTime,
        id: u64,
        result: Result<String, HandlerError>,
    ) {
        if let Some(check) = self.checks.iter_mut().find(|check| check.id == id) {
            check.is_unproven &= result.is_err();
            check.is_running = false;
            check.due_at = check.due_at.max(now); // missed runs are not made up
            check.last_result = result;
        }
    }

    pub(crate) fn failed_handler(&self) -> Option<&str> {
        self.failed_checks().find(|c| !c.is_unproven).map(|c| handler_name(&c.config.handler))
    }

    /// Reports a failure that `failed_handler` leaves out.
    pub(crate) fn unproven_handler_finding(&self, ticket: &str) -> Option<Finding> {
        let name = handler_name(&self.failed_checks().find(|c| c.is_unproven)?.config.handler);
        let text = format!("the new gate handler {name} of {ticket} has never passed");
        let next = remedy!("repair it, or correct the file and then: {}", Tierce::ConfigReload);
        Some(Finding::site_fault(text, next))
    }

    /// A handler that has not answered yet has not failed.
    fn failed_checks(&self) -> impl Iterator<Item = &ReadinessCheck> {
        let checks = self.checks.iter();
        checks.filter(|check| !matches!(check.last_result, Ok(_) | Err(HandlerError::Pending(_))))
    }

    /// Reports the first failing handler. `None` means that the ticket is ready.
    pub(crate) fn readiness(&self) -> Option<TicketReadiness> {
        self.checks.iter().find_map(|c| {
            let reason = format!(
                "handler {}: {}",
                handler_name(&c.config.handler),
                c.last_result.as_ref().err()?
            );
            Some(TicketReadiness { blocked_reason: Some(reason) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tierce_config::Span;

    fn at_ms(ms: u64) -> HolderTime {
        HolderTime::from_nanos(ms * 1_000_000)
    }

    fn gates(handlers: &[&str]) -> Vec<GateConfig> {
        let gate = |handler: &&str| GateConfig {
            handler: vec![(*handler).to_owned()],
            timeout: None,
            interval: Some(Span(Duration::from_secs(1))),
        };
        handlers.iter().map(gate).collect()
    }

    fn checks_for_handlers(handlers: &[&str]) -> ReadinessChecks {
        ReadinessChecks::new(&gates(handlers), at_ms(0))
    }

    #[test]
    fn reloaded_handler_fails_a_running_service_only_after_it_has_passed() {
        let failure = || Err(HandlerError::EmptyDir("/bin".into()));
        let mut checks = checks_for_handlers(&["/bin/old"]);
        let old = checks.take_due(at_ms(0))[0].id;
        checks.set_handlers(&gates(&["/bin/new"]), at_ms(1), true);
        let new = checks.take_due(at_ms(1))[0].id;
        for (id, result, expected) in [
            (new, failure(), None),
            (new, Ok(String::new()), None),
            (old, failure(), None),
            (new, failure(), Some("new")),
        ] {
            checks.record_result(at_ms(2), id, result);
            assert_eq!(checks.failed_handler(), expected);
        }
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
        c.record_result(at_ms(10), 1, Ok(String::new()));
        c.record_result(at_ms(10), 2, Err(HandlerError::EmptyDir("/bin/b".into())));
        assert_eq!(blocked(&c), "handler b: /bin/b has no program in it");
        c.record_result(at_ms(20), 2, Ok(String::new()));
        assert_eq!(c.readiness(), None);
        assert_eq!(c.poll_deadline(), Some(at_ms(1_000)));
    }
}
