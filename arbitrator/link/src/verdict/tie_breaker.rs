//! The rule: one ring of a site at a time.

use std::collections::HashMap;
use std::time::Instant;

use super::{LEASE, Question, Verdict};
use crate::identity::Identity;

/// What is decided, for all sites of all tenants.
#[derive(Debug)]
pub(crate) struct TieBreaker {
    /// What an earlier process may have decided is over then.
    free_from: Instant,
    /// For each site the ring that goes on, and until when.
    decided: HashMap<Identity, (String, Instant)>,
}

impl TieBreaker {
    pub(crate) fn new(now: Instant) -> Self {
        Self { free_from: now + LEASE, decided: HashMap::new() }
    }

    /// Decides for a site's ring.
    ///
    /// A ring that renews a verdict unknown to *this* process got it from the previous process,
    /// which has ended. No other ring can have one, so it may continue even before `free_from`.
    pub(crate) fn decide(&mut self, now: Instant, site: &Identity, question: &Question) -> Verdict {
        self.decided.retain(|_, (_, until)| *until > now);
        let taken = match self.decided.get(site) {
            Some((ring, until)) => Some(*until).filter(|_| *ring != question.ring),
            None => Some(self.free_from).filter(|free| *free > now && !question.renews),
        };
        if let Some(until) = taken {
            return Verdict::No(until - now);
        }
        if self.decided.insert(site.clone(), (question.ring.clone(), now + LEASE)).is_none() {
            tracing::info!(
                %site,
                ring = question.ring,
                "a part of this site goes on by our verdict"
            );
        }
        Verdict::Yes(LEASE)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::identity::Role;

    fn ask(ring: &str) -> Question {
        Question { ring: ring.to_owned(), renews: false }
    }

    fn renew(ring: &str) -> Question {
        Question { renews: true, ..ask(ring) }
    }

    #[test]
    fn another_ring_waits_until_the_last_verdict_is_over() {
        let start = Instant::now();
        let site = Identity::new("acme", Role::Site, "paris").unwrap();
        let other = Identity::new("acme", Role::Site, "rome").unwrap();
        let mut tie_breaker = TieBreaker::new(start);
        let begun = start + LEASE;
        assert_eq!(tie_breaker.decide(begun, &site, &ask("1.8")), Verdict::Yes(LEASE));
        let second = Duration::from_secs(1);
        assert_eq!(
            tie_breaker.decide(begun + second, &site, &ask("3.8")),
            Verdict::No(LEASE * 2 / 3)
        );
        assert_eq!(tie_breaker.decide(begun + second, &other, &ask("3.8")), Verdict::Yes(LEASE));
        assert_eq!(tie_breaker.decide(begun + second, &site, &renew("1.8")), Verdict::Yes(LEASE));
        assert_eq!(tie_breaker.decide(begun + LEASE, &site, &ask("3.8")), Verdict::No(second));
        assert_eq!(
            tie_breaker.decide(begun + LEASE + second, &site, &ask("3.8")),
            Verdict::Yes(LEASE)
        );
        // One that had it before believes so in vain.
        let late = begun + LEASE + second;
        assert_eq!(tie_breaker.decide(late, &site, &renew("1.8")), Verdict::No(LEASE));
    }

    #[test]
    fn an_arbitrator_that_has_just_begun_goes_on_with_whom_it_had_chosen_and_chooses_nobody_else() {
        let start = Instant::now();
        let site = Identity::new("acme", Role::Site, "paris").unwrap();
        let mut tie_breaker = TieBreaker::new(start);
        assert_eq!(tie_breaker.decide(start, &site, &ask("3.8")), Verdict::No(LEASE));
        assert_eq!(tie_breaker.decide(start, &site, &renew("1.8")), Verdict::Yes(LEASE));
        let later = start + LEASE / 2;
        assert_eq!(tie_breaker.decide(later, &site, &ask("3.8")), Verdict::No(LEASE / 2));
        assert_eq!(tie_breaker.decide(later, &site, &ask("1.8")), Verdict::Yes(LEASE));
    }

    #[test]
    fn a_verdict_is_over_where_it_was_asked_for_before_it_is_over_at_the_arbitrator() {
        // One clock a hundredth slow, the other a hundredth fast.
        let held = Verdict::Yes(LEASE).until(Duration::ZERO).unwrap();
        assert!(held.as_secs_f64() / 0.99 <= LEASE.as_secs_f64() / 1.01 + 1e-9, "{held:?}");
        assert_eq!(Verdict::No(LEASE).until(Duration::ZERO), None);
    }
}
