//! Timed tickets, which several sites compete for. The site holds one for a limited time, and
//! releases it only when nothing runs under it (in-time).

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_cib::values::is_true;
use tierce_cib::xml::Element;
use tierce_ring::Guarantee;
use tierce_scheduler::Operation;
use tierce_scheduler::history::Change;

use crate::io::{Clock, Effect, Held, Refused};
use crate::limits::{PULL, QUICK_PULL, UNTIMELY};
use crate::message::{Message, Order};

use super::Node;

/// Attribute of a ticket that is held for a time.
const TIMED: &str = "timed";
/// Attribute of such a ticket: milliseconds from when things begin to stop until its lease ends.
const REST: &str = "rest";
/// Attribute of a ticket that is given back, until nothing runs under it.
const RELEASING: &str = "releasing";
/// Attribute of a ticket: the last term that was given back. No late renewal revives it (R17).
const RELEASED: &str = "released";
/// Attribute of a ticket that is on standby for a planned release.
const DRAINING: &str = "draining";

fn change(ticket: &str, attribute: &str, value: Option<String>) -> Change {
    Change::Ticket { ticket: ticket.to_owned(), attribute: attribute.to_owned(), value }
}

/// Begins or ends the standby of a planned release.
fn set_draining(ticket: &str, draining: bool) -> Vec<Change> {
    let set = |attribute| change(ticket, attribute, draining.then(|| "true".to_owned()));
    vec![set(DRAINING), set("standby")]
}

fn revocation(ticket: &str) -> Change {
    change(ticket, "granted", Some("false".to_owned()))
}

fn number(ticket: Element<'_>, attribute: &str) -> Option<u64> {
    ticket.attr(attribute)?.parse().ok()
}

impl Node {
    /// What the CIB knows of tickets.
    fn states(&self) -> impl Iterator<Item = Element<'_>> {
        let status = self.replica.doc().root().child("status");
        let tickets = status.and_then(|s| s.child("tickets")).into_iter();
        tickets.flat_map(|t| t.children_named("ticket_state"))
    }

    pub(super) fn hold(&mut self, asked: u64, held: &Held) {
        let Held { ticket, term, rest, .. } = held;
        let term = *term;
        let state = self.states().find(|t| t.id() == Some(ticket));
        let known = state.and_then(|t| number(t, "term"));
        let released = state.and_then(|t| number(t, RELEASED));
        let refused = match (known, released) {
            _ if self.replica.waits() => Some(Refused::Joining),
            _ if !self.ring().1 => Some(Refused::NoQuorum),
            (Some(known), _) if known > term => Some(Refused::OldTerm { term, known }),
            (_, Some(released)) if released >= term => Some(Refused::Released { term }),
            _ => None,
        };
        if let Some(why) = refused {
            return self.answer(asked, Err(why));
        }
        self.leases.hold(held.clone());
        let is_draining = self.is_draining(ticket);
        if self.is_granted(ticket, term) && !is_draining {
            return self.answer(asked, Ok(()));
        }
        let mut changes = vec![
            change(ticket, "term", Some(term.to_string())),
            change(ticket, REST, Some(rest.as_millis().to_string())),
            change(ticket, TIMED, Some("true".to_owned())),
            change(ticket, "granted", Some("true".to_owned())),
        ];
        if is_draining {
            changes.extend(set_draining(ticket, false));
        }
        self.status(asked, changes);
    }

    fn is_granted(&self, ticket: &str, term: u64) -> bool {
        self.granted.get(ticket) == Some(&Some(term))
    }

    fn is_draining(&self, ticket: &str) -> bool {
        self.states().any(|t| t.id() == Some(ticket) && is_true(t.attr(DRAINING)))
    }

    pub(super) fn extend(&mut self, held: Held) {
        if !self.replica.waits() && self.ring().1 && self.is_granted(&held.ticket, held.term) {
            self.leases.hold(held);
        }
    }

    pub(super) fn drain(&mut self, clock: Clock, request: u64, ticket: String, term: u64) {
        if !self.is_granted(&ticket, term) {
            return self.revoke(clock, request, ticket, Some(term));
        }
        let changes = set_draining(&ticket, true);
        self.release(clock, request, ticket, Some(term), changes);
    }

    pub(super) fn revoke(&mut self, clock: Clock, request: u64, ticket: String, term: Option<u64>) {
        let changes = vec![revocation(&ticket)];
        self.release(clock, request, ticket, term, changes);
    }

    /// Begins a release. `changes` makes the scheduler stop the ticket's resources.
    fn release(
        &mut self,
        clock: Clock,
        asked: u64,
        ticket: String,
        of: Option<u64>,
        mut changes: Vec<Change>,
    ) {
        self.leases.released_at.insert(ticket.clone(), clock.since);
        if self.replica.waits() {
            return self.answer(asked, Err(Refused::Joining));
        }
        let state = self.states().find(|t| t.id() == Some(&ticket));
        let term = state.and_then(|t| number(t, "term")).unwrap_or(0);
        if of.is_some_and(|of| of < term) {
            // Nothing is left of the older term, and the request is not about the newer one.
            return self.answer(asked, Ok(()));
        }
        changes.push(change(&ticket, RELEASED, Some(term.to_string())));
        changes.push(change(&ticket, RELEASING, Some("true".to_owned())));
        self.submit(&Message::Status(changes), Guarantee::Agreed);
        self.releases.entry(ticket).or_default().push(asked);
    }

    /// A request that was on its way while the ticket was given back must not undo that (R17).
    pub(super) fn reopen(&mut self, asked: u64, ticket: &str, at: Duration, now: Duration) {
        let overtaken = self.leases.released_at.get(ticket).is_some_and(|released| at <= *released);
        if overtaken || at + UNTIMELY < now || !self.acts() {
            return self.answer(asked, Err(Refused::StaleReopen));
        }
        self.status(asked, vec![change(ticket, RELEASED, None)]);
    }

    /// Whether anything may run under a ticket, or still does.
    pub fn uses(&self, ticket: &str) -> bool {
        let state = self.states().find(|t| t.id() == Some(ticket));
        state.is_some_and(|t| is_true(t.attr("granted")) || is_true(t.attr(RELEASING)))
    }

    /// Tickets that are held for a time, as far as this node knows how much is left.
    pub fn held(&self) -> Vec<Held> {
        let held = |(ticket, term): (&str, u64)| {
            let lease = self.leases.get(ticket, term)?;
            let state = self.states().find(|t| t.id() == Some(ticket))?;
            let rest = Duration::from_millis(number(state, REST)?);
            Some(Held { rest, ..lease })
        };
        self.timed().filter_map(held).collect()
    }

    /// Writes changes to the status, and returns the tickets whose resources must stop.
    pub(super) fn apply_status(&mut self, changes: &[Change], ring: (u64, bool)) -> Vec<String> {
        let lost = self.lost(changes);
        self.replica.status(changes, ring);
        if changes.iter().any(|change| matches!(change, Change::Ticket { .. })) {
            self.read_tickets();
        }
        // Revoked tickets are no longer timed, so that an operator can grant them by hand.
        let revoked = lost.iter().filter(|ticket| !self.granted.contains_key(*ticket));
        let untimed: Vec<_> = revoked.map(|ticket| change(ticket, TIMED, None)).collect();
        self.replica.status(&untimed, ring);
        lost
    }

    /// Tickets that are granted without a lease.
    pub fn untimed_tickets(&self) -> impl Iterator<Item = &str> {
        self.granted.iter().filter(|(_, term)| term.is_none()).map(|(ticket, _)| ticket.as_str())
    }

    /// What the CIB says of tickets has changed.
    pub(super) fn read_tickets(&mut self) {
        let granted = self.states().filter(|t| is_true(t.attr("granted"))).filter_map(|t| {
            let term = number(t, "term").unwrap_or(0);
            Some((t.id()?.to_owned(), is_true(t.attr(TIMED)).then_some(term)))
        });
        let granted = granted.collect();
        let before = std::mem::replace(&mut self.granted, granted);
        for ticket in before.keys().filter(|ticket| !self.granted.contains_key(*ticket)) {
            self.leases.end(ticket);
        }
    }

    /// Whether an operation may begin here. `None` if that is not known yet.
    fn may_begin(&self, operation: &Operation, now: Duration) -> Option<bool> {
        let mut may = Some(true);
        for ticket in &operation.tickets {
            match self.granted.get(ticket) {
                None => return Some(false),
                Some(None) => {}
                // The plan of the release may not know of an order that was on its way.
                Some(_) if self.is_draining(ticket) => return Some(false),
                Some(Some(term))
                    if self.leases.ends(ticket, *term).is_some_and(|end| now < end) => {}
                Some(Some(_)) => may = None,
            }
        }
        may
    }

    /// Begins an operation, delays it for a while, or drops it.
    pub(super) fn begin(
        &mut self,
        call: u64,
        operation: Box<Operation>,
        now: Duration,
        until: Duration,
    ) {
        match self.may_begin(&operation, now) {
            None if now < until => self.untimely.push((until, call, operation)),
            Some(true) => {
                self.orders.insert(call, operation.clone());
                let order = Order::Operation(operation);
                self.effects.push_back(Effect::Order { call, order });
            }
            None => {
                let what = format!("{} of {}", operation.record.task, operation.record.rsc);
                self.alarm(format!("no {what}: nobody says how much time its ticket has left"));
                self.let_be(call, &operation);
            }
            Some(false) => self.let_be(call, &operation),
        }
    }

    /// Drops an order that was not begun, and removes it from the history.
    pub(super) fn let_be(&mut self, call: u64, operation: &Operation) {
        let (node, rsc) = (operation.record.node.clone(), operation.record.rsc.clone());
        let changes = vec![Change::Forget { node, instance: rsc.clone(), rsc }];
        self.submit(&Message::Answer { call, ok: false, changes }, Guarantee::Agreed);
    }

    /// When to ask again how much time is left. A renewal at the last moment must not be missed.
    pub(super) fn next_pull(&self) -> Option<Duration> {
        let due = |(ticket, term)| {
            let Some(asked) = self.leases.asked() else { return Duration::ZERO };
            let left = self.leases.ends(ticket, term).map(|end| end.saturating_sub(asked));
            asked + left.map_or(PULL, |left| (left / 3).clamp(QUICK_PULL, PULL))
        };
        self.timed().map(due).min()
    }

    /// Revokes expired tickets, asks how much time is left, and begins orders that waited for that.
    pub(super) fn watch(&mut self, now: Duration) {
        let over = |(ticket, term): &(&str, u64)| {
            self.leases.ends(ticket, *term).is_some_and(|end| end <= now)
        };
        let over: Vec<String> = self.timed().filter(over).map(|(t, _)| t.to_owned()).collect();
        for ticket in over {
            self.leases.end(&ticket);
            self.alarm(format!("the time of {ticket} is over: what it allowed ends"));
            let lost = vec![revocation(&ticket)];
            self.submit(&Message::Status(lost), Guarantee::Agreed);
        }
        if self.view.is_some() && self.next_pull().is_some_and(|due| due <= now) {
            let question = self.leases.ask(now);
            self.submit(&Message::Pull { node: self.name.clone(), question }, Guarantee::Agreed);
        }
        for (until, call, operation) in std::mem::take(&mut self.untimely) {
            self.begin(call, operation, now, until);
        }
    }

    /// A ticket is given back, or can not be.
    pub(super) fn released(
        &mut self,
        ticket: &str,
        result: &Result<(), Refused>,
        ring: (u64, bool),
    ) {
        if result.is_ok() {
            let mut changes = vec![change(ticket, RELEASING, None)];
            if self.is_draining(ticket) {
                changes.push(revocation(ticket));
                changes.extend(set_draining(ticket, false));
            }
            self.apply_status(&changes, ring);
        }
        for number in self.releases.remove(ticket).unwrap_or_default() {
            self.answer(number, result.clone());
        }
    }

    /// Tickets whose release the previous coordinator has not reported.
    pub(super) fn releasing(&self) -> BTreeSet<String> {
        let under_way = self.states().filter(|t| is_true(t.attr(RELEASING)));
        under_way.filter_map(|t| t.id().map(str::to_owned)).collect()
    }

    /// Tickets that are granted now and will not be after these changes.
    fn lost(&self, changes: &[Change]) -> Vec<String> {
        let granted =
            |name: &str| self.states().any(|t| t.id() == Some(name) && is_true(t.attr("granted")));
        let lost = changes.iter().filter_map(|change| match change {
            Change::Ticket { ticket, attribute, value } if attribute == "granted" => {
                (!is_true(value.as_deref()) && granted(ticket)).then(|| ticket.clone())
            }
            Change::Ticket { ticket, attribute, value: Some(_) } if attribute == RELEASING => {
                Some(ticket.clone())
            }
            _ => None,
        });
        lost.collect()
    }

    /// Tickets that are held for a time, with their terms.
    pub(super) fn timed(&self) -> impl Iterator<Item = (&str, u64)> {
        self.granted.iter().filter_map(|(ticket, term)| Some((ticket.as_str(), (*term)?)))
    }
}
