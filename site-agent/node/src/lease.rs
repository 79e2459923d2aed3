//! Tracks the time left on the tickets that this site shares with other sites.
//!
//! A site holds such a ticket for a limited time, and keeps renewing it. A process on one node does
//! that, and tells its node the deadline. The other nodes *pull* the time that is left. They count
//! from when they asked, and slightly faster than their own clock. So their time ends before the
//! holder's, whatever the network did in between (R16 of the ticket protocol). Time is never
//! pushed, so a message that waited in a queue cannot extend a lease.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::{DRIFT, HEAD_START, OPEN_PULLS};

/// Times by the node's own clock.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// What a process on this node holds: term, until when.
    own: BTreeMap<String, (u64, Duration)>,
    /// What the holder's answers allow.
    allowed: BTreeMap<String, (u64, Duration)>,
    /// The last questions, and when each was asked.
    asked: BTreeMap<u64, Duration>,
    questions: u64,
    /// When a process on this node last gave each ticket back.
    pub(crate) released_at: BTreeMap<String, Duration>,
}

/// What is left of a ticket: name, term, time.
pub(crate) type Left = (String, u64, Duration);

impl Leases {
    /// The holder is here, and may go on until then.
    pub(crate) fn hold(&mut self, ticket: &str, term: u64, until: Duration) {
        self.own.insert(ticket.to_owned(), (term, until));
    }

    /// Nothing is allowed any more.
    pub(crate) fn end(&mut self, ticket: &str) {
        self.own.remove(ticket);
        self.allowed.remove(ticket);
        // An old answer must not bring back a time that is over.
        self.asked = self.asked.split_off(&self.questions);
    }

    /// Number of a new question. Earlier ones stay open, for a busy ring answers late.
    pub(crate) fn ask(&mut self, now: Duration) -> u64 {
        self.questions += 1;
        self.asked.insert(self.questions, now);
        if self.asked.len() > OPEN_PULLS {
            self.asked.pop_first();
        }
        self.questions
    }

    /// When the last question was asked.
    pub(crate) fn asked(&self) -> Option<Duration> {
        self.asked.last_key_value().map(|(_, at)| *at)
    }

    /// What this node can answer.
    pub(crate) fn left(&self, now: Duration) -> Vec<Left> {
        let own = self
            .own
            .iter()
            .map(|(ticket, (term, until))| (ticket.clone(), *term, until.saturating_sub(now)));
        own.filter(|(_, _, left)| !left.is_zero()).collect()
    }

    /// An answer, which never shortens what an earlier one of its term allowed.
    pub(crate) fn answered(&mut self, question: u64, left: Vec<Left>) {
        let Some(asked) = self.asked.get(&question).copied() else { return };
        for (ticket, term, left) in left {
            let until = asked + left.saturating_sub(left / DRIFT);
            match self.allowed.get_mut(&ticket) {
                Some((known, _)) if *known > term => {}
                Some((known, old)) if *known == term => *old = (*old).max(until),
                _ => drop(self.allowed.insert(ticket, (term, until))),
            }
        }
    }

    /// Until when a ticket may be used here under this term; nothing: it is not known (yet).
    pub(crate) fn until(&self, ticket: &str, term: u64) -> Option<Duration> {
        let known = [self.own.get(ticket), self.allowed.get(ticket)].into_iter().flatten();
        known.filter(|(of, _)| *of == term).map(|(_, until)| *until).max()
    }

    /// When the ticket's resources begin to stop here, shortly before the guard would act at
    /// `until`.
    pub(crate) fn ends(&self, ticket: &str, term: u64) -> Option<Duration> {
        self.until(ticket, term).map(|until| until.saturating_sub(HEAD_START))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_late_answer_brings_no_time_with_it() {
        let (mut holder, mut other) = (Leases::default(), Leases::default());
        holder.hold("t", 7, ms(1_000));
        let question = other.ask(ms(0));
        let left = holder.left(ms(500));
        assert_eq!(left, [("t".to_owned(), 7, ms(500))]);
        other.answered(question, left); // it may have come at any time: it counts from 0
        assert!(other.until("t", 7).unwrap() < ms(500));
        assert_eq!(holder.left(ms(1_000)), []);
    }

    #[test]
    fn an_answer_counts_from_its_own_question_and_an_older_term_not_at_all() {
        let mut other = Leases::default();
        let left = |term| vec![("t".to_owned(), term, ms(1_000))];
        let old = other.ask(ms(0));
        let new = other.ask(ms(100));
        other.answered(old, left(7));
        assert_eq!(other.until("t", 7), Some(ms(980)));
        other.answered(new, left(8));
        let until = other.until("t", 8);
        let late = other.ask(ms(900));
        other.answered(late, left(7));
        assert!(until.is_some() && other.until("t", 8) == until);
    }
}
