//! Holds the release of a ticket back until another copy has all the data (D4).

use std::sync::Arc;

use tierce_ticket::command::Command;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::member::Input;
use tierce_ticket::registry::ReleaseCondition;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{
    COPY_FAST_POLL_INTERVAL, HOUSEKEEPING_INTERVAL, LAST_WRITES_REPLICATION_TIMEOUT,
    SUCCESSOR_CATCH_UP_TIMEOUT,
};
use crate::shared::AgentContext;

/// Tells the member that the ticket has stopped, which releases it, once a standby has the last
/// writes. If the target of a move is lost or does not catch up in time, the move is cancelled
/// instead. Where no move can be cancelled, the wait ends after a timeout.
pub(in crate::agent) async fn release_after_catch_up(
    shared: Arc<AgentContext>,
    ticket: TicketId,
    term: Term,
) {
    let (started_at, mut changed) = (Instant::now(), shared.state_change_counter.subscribe());
    // A move away from a failed service is never cancelled, because this site could not resume the
    // service.
    let failed = shared.state().ticket_failures.contains_key(&ticket);
    loop {
        changed.borrow_and_update();
        let leaving = shared.state().is_shutting_down;
        let read = shared.member.inspect(move |member, _| {
            let (registry, local_site) = (member.registry()?, &member.settings().name);
            let t = registry.ticket(ticket)?;
            // Timeline 0 means that the copy has lost its history. Such a copy cannot report where
            // its log ended, so there is no position to wait for.
            let local_position = t
                .data
                .as_ref()
                .and_then(|data| data.copies.get(local_site.as_str())?.report.position);
            let has_lost_history =
                failed && local_position.is_some_and(|position| position.timeline == 0);
            let release = if has_lost_history {
                ReleaseCondition::Immediate
            } else {
                t.release_condition(local_site, term, leaving)
            };
            let has_session = |site| registry.newest_open_session(site).is_some();
            let is_successor_alive =
                matches!(&release, ReleaseCondition::AfterSuccessor(to) if has_session(to));
            Some((release, t.name.clone(), is_successor_alive))
        });
        match read.await.flatten() {
            None | Some((ReleaseCondition::Immediate, ..)) => break,
            Some((ReleaseCondition::AfterSuccessor(to), name, is_successor_alive))
                if !failed && !leaving =>
            {
                if !is_successor_alive || started_at.elapsed() >= SUCCESSOR_CATCH_UP_TIMEOUT {
                    let note = format!("the copy at {to} has not received all the data");
                    shared.raise_alarm(format!("the move of {name} was cancelled: {note}"));
                    shared.member.execute_command(Command::CancelMove { name, note }).await;
                }
            }
            Some(_) if started_at.elapsed() >= LAST_WRITES_REPLICATION_TIMEOUT => break,
            Some(_) => {}
        }
        let _ = timeout(HOUSEKEEPING_INTERVAL, changed.changed()).await;
        sleep(COPY_FAST_POLL_INTERVAL / 4).await; // avoids a busy loop if the cancel is refused
    }
    while shared.member.try_send_core_input(Input::Stopped { ticket, term }).is_err() {
        sleep(COPY_FAST_POLL_INTERVAL).await;
    }
}
