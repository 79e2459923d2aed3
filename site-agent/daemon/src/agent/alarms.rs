//! Raises alarms, dumps the flight recorder, and publishes the results of starts.

use std::path::PathBuf;
use std::sync::Arc;

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::ids::{Term, TicketId, TicketName};
use tierce_ticket::member::Alarm;
use tierce_ticket::report::{Fault, StartReport, TicketUpdate};
use tokio::sync::mpsc;

use super::Agent;
use crate::limits::{
    EXPORT_CONFIRMATION_TIMEOUT, MAX_PENDING_RECORDER_DUMPS, MAX_START_REPORT_ATTEMPTS,
    MEMBER_TASK_RESPONSE_TIMEOUT, MIN_FREE_BYTES_FOR_DUMP,
};
use crate::shared::AgentContext;

/// Records that the start under `term` has failed, although the service runs. That record outlasts
/// the ticket's departure, until a start succeeds or an operator resumes the ticket. `reason` must
/// be redacted.
pub(super) async fn record_failed_start(
    shared: &AgentContext,
    (ticket, term): (TicketId, Term),
    reason: &str,
) {
    let Ok(name) = shared.ticket_name(ticket).parse::<TicketName>() else { return };
    let report = StartReport::failed(term, reason);
    shared.state().start_reports.insert(ticket, report.clone());
    publish_start_update(shared, &name, TicketUpdate::Start(Some(report))).await;
}

async fn publish_start_update(shared: &AgentContext, name: &TicketName, update: TicketUpdate) {
    let command = Command::from_ticket_update(name, &shared.member_name, update);
    for _ in 0..MAX_START_REPORT_ATTEMPTS {
        let outcome = shared.member.execute_command(command.clone()).await;
        if matches!(outcome, CommandOutcome::Done { .. }) {
            break;
        }
        tracing::warn!(
            ticket = %name,
            reason = %outcome,
            "cannot report the start result to the other sites"
        );
    }
}

/// The task dumps the flight recorder once per request, one dump at a time. Failures come in
/// bursts, and concurrent dumps would use more memory than the rest of the agent.
pub(super) fn spawn_recorder_dump_task(dir: PathBuf) -> mpsc::Sender<String> {
    let (request_tx, mut request_rx) = mpsc::channel::<String>(MAX_PENDING_RECORDER_DUMPS);
    tokio::spawn(async move {
        while let Some(reason) = request_rx.recv().await {
            // Skip the dump on a nearly full disk, because the ledger needs the remaining space.
            let data = dir.parent().map(PathBuf::from);
            let disk = tierce_sys::task::spawn_blocking(|| nix::sys::statvfs::statvfs(&data?).ok());
            let disk = disk.await.ok().flatten();
            let free = disk.filter(|disk| disk.blocks() > 0);
            if free
                .is_some_and(|d| d.blocks_available() * d.fragment_size() < MIN_FREE_BYTES_FOR_DUMP)
            {
                tracing::warn!(reason, "flight recording not saved: the disk is nearly full");
                continue;
            }
            let dir = dir.clone();
            // A new thread has normal priority. At that of the blocking pool, dumps would starve
            // the stop actions that run at the same time.
            let (result_tx, result_rx) = tokio::sync::oneshot::channel();
            let _ = std::thread::Builder::new()
                .name("dump".to_owned())
                .spawn(move || drop(result_tx.send(tierce_trace::dump(&reason, &dir))));
            match result_rx.await {
                Ok(Ok(path)) => {
                    tracing::info!(path = %path.display(), "flight recording saved");
                }
                Ok(Err(e)) => tracing::debug!("the flight recorder was not copied: {e}"),
                Err(e) => tracing::debug!("the flight recorder was not copied: {e}"),
            }
        }
    });
    request_tx
}

impl Agent {
    /// `reason` becomes part of the dump's file name.
    pub(super) fn raise_alarm_with_dump(&self, reason: &str, text: String) {
        tracing::warn!("{text}");
        self.record_alarm_with_dump(reason, text);
    }

    /// Like `raise_alarm_with_dump`, but writes no log line. Use it for a fault that has already
    /// been logged.
    pub(super) fn record_alarm_with_dump(&self, reason: &str, text: String) {
        self.shared.raise_alarm_without_logging(text);
        if self.recorder_dump_requests.try_send(reason.to_owned()).is_err() {
            tracing::debug!("the flight recorder was not copied: copies wait already");
        }
    }

    pub(super) fn handle_member_alarm(&self, alarm: &Alarm) {
        let reason = match alarm {
            Alarm::TicketsMoved { tickets, more, .. } => match &tickets[..] {
                [ticket] if *more == 0 => format!("moved-{ticket}"),
                _ => "moved-several".to_owned(),
            },
            Alarm::LocalClockRecovered
            | Alarm::WallClockSkew { .. }
            | Alarm::ConfigMismatch { .. } => {
                return self.shared.raise_alarm_without_logging(alarm.to_string());
            }
            Alarm::VoterClockDrift { .. } | Alarm::LocalClockDistrusted => "clock".to_owned(),
            _ => "member".to_owned(),
        };
        self.record_alarm_with_dump(&reason, alarm.to_string());
    }

    /// Records the result locally. Writes it to the ledger if the start failed or an operator may
    /// be waiting for it.
    pub(super) fn publish_start_result(&mut self, ticket: TicketId, report: &StartReport) {
        self.shared.state().start_reports.insert(ticket, report.clone());
        // A failure is always written to the ledger, because the status at other sites shows it.
        if self.grants_awaiting_start_report.get(&ticket) != Some(&report.term)
            && report.result.is_ok()
        {
            return;
        }
        self.grants_awaiting_start_report.remove(&ticket);
        let Ok(name) = self.shared.ticket_name(ticket).parse::<TicketName>() else { return };
        let (shared, permits) = (self.shared.clone(), self.ledger_command_permits.clone());
        let (mut redactor, report) = (self.redactor.clone(), report.clone());
        tokio::spawn(async move {
            if report.result.is_ok() {
                let export = shared.wait_for_export(name.as_str());
                let _ = tokio::time::timeout(EXPORT_CONFIRMATION_TIMEOUT, export).await;
            }
            let Ok(_permit) = permits.acquire_owned().await else { return };
            // If clients cannot reach the service, publish that fault before the start result.
            // Otherwise an operator's command that waits for the start would report success.
            let fault = shared.local_fault(name.as_str()).await;
            if let Some(fault) = fault.filter(Fault::cuts_off_clients) {
                let fault = fault.redacted_for_ledger(|reason| {
                    crate::report::redact_fault(Arc::make_mut(&mut redactor), reason)
                });
                publish_start_update(&shared, &name, TicketUpdate::Fault(Some(fault))).await;
            }
            // A success must not overwrite a failure that has been found meanwhile.
            let is_outdated = report.result.is_ok()
                && shared.state().start_reports.get(&ticket).is_some_and(|r| r.result.is_err());
            if !is_outdated {
                publish_start_update(&shared, &name, TicketUpdate::Start(Some(report))).await;
            }
        });
    }

    /// Feeds the watchdog only after the member has answered, so a stuck member counts as a hang.
    pub(super) fn feed_systemd_watchdog(&self) {
        if sd_notify::watchdog_enabled().is_none() {
            return;
        }
        let promise = self.lease_timing.promise;
        let member = self.shared.member.clone();
        tokio::spawn(async move {
            let response =
                tokio::time::timeout(MEMBER_TASK_RESPONSE_TIMEOUT, member.inspect(|_, _| ())).await;
            if matches!(response, Ok(Some(()))) {
                super::startup::notify_systemd_watchdog(promise);
            }
        });
    }
}
