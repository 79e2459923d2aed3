//! Logs the starts and stops of services, and queues events and history lines for the agent.

use std::mem::discriminant;

use tierce_enforcement::runner::LifecycleEvent;

use super::RunnerEvent;
use super::event_loop::{RunnerTask, TaskResult};
use super::limits::{MAX_QUEUED_EVENTS, MAX_QUEUED_HISTORY_LINES, PROCESS_RESCAN_DELAY};
use super::settings::ServiceComponent;

impl RunnerTask {
    pub(super) fn report_lifecycle_event(&mut self, index: usize, notification: LifecycleEvent) {
        self.log_lifecycle_event(index, &notification);
        let (notification, message) = match notification {
            LifecycleEvent::ResourceMessage { resource_index, message, .. } => {
                return self.queue_history_line(index, Some(resource_index), &message);
            }
            LifecycleEvent::Started { elapsed, .. } => {
                // Extend the leases at once. Adopted resources still have the previous agent's
                // lease, which may expire before the next renewal.
                self.extend_cluster_leases();
                (notification, format!("started in {elapsed:?}"))
            }
            LifecycleEvent::Stopped { elapsed, .. } => {
                (notification, format!("stopped in {elapsed:?}"))
            }
            LifecycleEvent::StopRecovered => {
                (notification, "stopped after an earlier failure".to_owned())
            }
            LifecycleEvent::StartFailed { ref reason, .. } => {
                (notification.clone(), format!("start failed: {reason}"))
            }
            LifecycleEvent::StopFailed { ref reason, .. } => {
                (notification.clone(), format!("stop failed: {reason}"))
            }
        };
        self.queue_history_line(index, None, &message);
        let started = matches!(notification, LifecycleEvent::Started { .. });
        if self.guard.needs_process_groups()
            && (started || matches!(notification, LifecycleEvent::StopFailed { .. }))
        {
            self.tickets_awaiting_process_scan.insert(self.tickets[index].settings.name.clone());
        }
        if self.guard.needs_process_groups() && started {
            // Scan again later: a daemon that has just started may still move to a new process
            // group, which the guard's last resort must reach.
            self.tasks.spawn(async move {
                tokio::time::sleep(PROCESS_RESCAN_DELAY).await;
                TaskResult::ProcessRescanDue { ticket_index: index }
            });
        }
        let Some(ticket) = self.tickets[index].id else { return };
        let event = match notification {
            LifecycleEvent::Started { term, elapsed } => {
                RunnerEvent::Started { ticket, term, elapsed }
            }
            LifecycleEvent::StartFailed { term, reason } => {
                RunnerEvent::StartFailed { ticket, term, reason }
            }
            LifecycleEvent::Stopped { term, elapsed } => {
                RunnerEvent::Stopped { ticket, term, elapsed }
            }
            LifecycleEvent::StopFailed { term, reason } => {
                RunnerEvent::StopFailed { ticket, term, reason }
            }
            LifecycleEvent::StopRecovered => RunnerEvent::StopRecovered { ticket },
            LifecycleEvent::ResourceMessage { .. } => return,
        };
        self.queue_event(event);
    }

    fn log_lifecycle_event(&self, index: usize, transition: &LifecycleEvent) {
        let settings = &self.tickets[index].settings;
        let (ticket, site) = (&settings.name, &self.options.config.site);
        match transition {
            LifecycleEvent::Started { term, elapsed } => {
                let duration_ms = elapsed.as_micros() as f64 / 1e3;
                tracing::info!(ticket, site, %term, duration_ms, "service started");
            }
            LifecycleEvent::Stopped { term, elapsed } => {
                let duration_ms = elapsed.as_micros() as f64 / 1e3;
                tracing::info!(ticket, site, %term, duration_ms, "service stopped");
            }
            LifecycleEvent::StartFailed { term, reason: failure_reason } => {
                tracing::error!(ticket, site, %term, reason = failure_reason, "service cannot run \
                     here");
            }
            LifecycleEvent::StopFailed { term, reason: failure_reason } => {
                tracing::error!(ticket, site, %term, reason = failure_reason, "service stop \
                     failed; retrying");
            }
            LifecycleEvent::StopRecovered => {
                tracing::info!(ticket, site, "service stopped after a retry");
            }
            LifecycleEvent::ResourceMessage { resource_index, message, is_probe_fault: true } => {
                let resource = settings.components.get(*resource_index).map(ServiceComponent::id);
                tracing::warn!(
                    resource,
                    node = self.executor.settings().node_name,
                    ticket,
                    "{message}"
                );
            }
            LifecycleEvent::ResourceMessage { .. } => {}
        }
    }

    pub(super) fn log_and_record_warning(&mut self, index: usize, message: &str) {
        tracing::warn!(ticket = self.tickets[index].settings.name, "{message}");
        self.queue_history_line(index, None, message);
    }

    pub(super) fn queue_history_line(
        &mut self,
        index: usize,
        resource_index: Option<usize>,
        message: &str,
    ) {
        let settings = &self.tickets[index].settings;
        let resource = resource_index
            .and_then(|p| settings.components.get(p))
            .map_or("", ServiceComponent::id)
            .to_owned();
        tracing::debug!(ticket = %settings.name, %resource, what = %message, "runner");
        let name = settings.name.clone();
        self.queue_event(RunnerEvent::HistoryLine {
            ticket_name: name,
            resource,
            message: message.to_owned(),
        });
    }

    /// Queues an event for the agent. When the queue is over its bound, history lines are dropped,
    /// and a newer event about a ticket replaces an older one that is still queued.
    pub(super) fn queue_event(&mut self, event: RunnerEvent) {
        if matches!(event, RunnerEvent::HistoryLine { .. }) {
            if self.queued_history_lines >= MAX_QUEUED_HISTORY_LINES {
                return;
            }
            self.queued_history_lines += 1;
        } else if self.event_outbox.len() >= MAX_QUEUED_EVENTS {
            match event_ticket_id(&event) {
                Some(ticket) => self.event_outbox.retain(|e| event_ticket_id(e) != Some(ticket)),
                None => self.event_outbox.retain(|e| discriminant(e) != discriminant(&event)),
            }
        }
        self.event_outbox.push_back(event);
    }

    pub(super) fn pop_event(&mut self) -> Option<RunnerEvent> {
        let event = self.event_outbox.pop_front();
        if matches!(event, Some(RunnerEvent::HistoryLine { .. })) {
            self.queued_history_lines -= 1;
        }
        event
    }
}

fn event_ticket_id(event: &RunnerEvent) -> Option<tierce_ticket::ids::TicketId> {
    match event {
        RunnerEvent::Started { ticket, .. }
        | RunnerEvent::StartFailed { ticket, .. }
        | RunnerEvent::Stopped { ticket, .. }
        | RunnerEvent::StopFailed { ticket, .. } => Some(*ticket),
        _ => None,
    }
}
