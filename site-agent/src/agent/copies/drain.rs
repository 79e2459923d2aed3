//! Holds the release of a ticket back until another copy has all the data (D4).

use std::sync::Arc;

use tierce_ticket::command::Command;
use tierce_ticket::ids::{MemberName, Term, TicketId, TicketName};
use tierce_ticket::member::{Input, Member};
use tierce_ticket::registry::Holding;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{CATCH_UP, COPY_POLL_SOON, LAST_REPORT, LOOK_AROUND};
use crate::shared::Shared;

/// What the release waits for.
enum Wait {
    /// The successor of a move must catch up.
    Successor { name: TicketName, to: MemberName, alive: bool },
    /// Nobody is named. The final position should be known, and some standby should have it.
    Anybody,
}

/// Tells the member that the ticket has stopped, as soon as it may be released.
pub(in crate::agent) async fn drain(shared: Arc<Shared>, ticket: TicketId, term: Term) {
    let (begun, mut changed) = (Instant::now(), shared.changed.subscribe());
    // A site whose service has failed cannot serve again, so it hands over what there is.
    let failed = shared.state().blocked.contains_key(&ticket);
    loop {
        changed.borrow_and_update();
        let leaving = shared.state().leaving;
        let read = shared.member.read(move |m, _| waits_for(m, ticket, term, leaving));
        match read.await.flatten() {
            None => break,
            Some(Wait::Successor { name, to, alive }) if !failed && !leaving => {
                if !alive || begun.elapsed() >= CATCH_UP {
                    let note = format!("the copy at {to} has not received all the data");
                    shared.alarm(format!("the move of {name} is called off: {note}"));
                    shared.member.command(Command::CancelMove { name, note }).await;
                }
            }
            Some(_) if begun.elapsed() >= LAST_REPORT => break,
            Some(_) => {}
        }
        let _ = timeout(LOOK_AROUND, changed.changed()).await;
        sleep(COPY_POLL_SOON / 4).await; // a refused command must not spin
    }
    while shared.member.input(Input::Stopped { ticket, term }).is_err() {
        sleep(COPY_POLL_SOON).await;
    }
}

fn waits_for(member: &Member, ticket: TicketId, term: Term, leaving: bool) -> Option<Wait> {
    let (registry, me) = (member.registry()?, &member.settings().name);
    let t = registry.ticket(ticket)?;
    let data = t.data.as_ref().filter(|data| data.head().is_some_and(|head| head.site == *me))?;
    let Holding::Held { term: held, handover, forced_revoke: false, .. } = &t.holding else {
        return None;
    };
    if *held != term {
        return None;
    }
    match handover.as_ref().map(|handover| &handover.to) {
        Some(Some(to)) => (!data.has_all(to)).then(|| {
            let alive = registry.session_of(to).is_some();
            Wait::Successor { name: t.name.clone(), to: to.clone(), alive }
        }),
        None if !leaving => None,
        _ => {
            let safe = data.copies.keys().any(|site| site != me && data.has_all(site));
            (!safe).then_some(Wait::Anybody)
        }
    }
}
