//! The tie-breaking rule: at most one half of each site holds a grant at any time.

use std::collections::HashMap;
use std::time::Instant;

use super::{VERDICT_GRANT_DURATION, Verdict, VerdictRequest};
use crate::identity::Identity;

#[derive(Debug)]
struct HalfGrant {
    half_name: String,
    expires_at: Instant,
}

/// One instance serves all sites of all tenants. Its state is not persisted.
#[derive(Debug)]
pub(crate) struct TieBreaker {
    /// By this time, every grant of an earlier process has expired.
    renewals_only_until: Instant,
    grants_by_site: HashMap<Identity, HalfGrant>,
}

impl TieBreaker {
    pub(crate) fn new(now: Instant) -> Self {
        Self { renewals_only_until: now + VERDICT_GRANT_DURATION, grants_by_site: HashMap::new() }
    }

    /// Grants the request unless another ring of the site may hold a grant. Before
    /// `renewals_only_until`, a site without a known grant can only renew. That is safe: a renewing
    /// ring still holds the grant of the previous arbitrator process, so no other ring does.
    pub(crate) fn grant_or_deny(
        &mut self,
        now: Instant,
        site: &Identity,
        request: &VerdictRequest,
    ) -> Verdict {
        self.grants_by_site.retain(|_, grant| grant.expires_at > now);
        let blocked_until = match self.grants_by_site.get(site) {
            Some(grant) => (grant.half_name != request.half_name).then_some(grant.expires_at),
            None => Some(self.renewals_only_until)
                .filter(|hold_until| *hold_until > now && !request.is_renewal),
        };
        if let Some(until) = blocked_until {
            return Verdict::Denied(until - now);
        }
        let grant = HalfGrant {
            half_name: request.half_name.clone(),
            expires_at: now + VERDICT_GRANT_DURATION,
        };
        if self.grants_by_site.insert(site.clone(), grant).is_none() {
            tracing::info!(
                %site,
                half = request.half_name,
                "tie-break granted to one partition of the site"
            );
        }
        Verdict::Granted(VERDICT_GRANT_DURATION)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::identity::Role;

    fn initial_request(half: &str) -> VerdictRequest {
        VerdictRequest { half_name: half.to_owned(), is_renewal: false }
    }

    fn renewal_request(ring: &str) -> VerdictRequest {
        VerdictRequest { is_renewal: true, ..initial_request(ring) }
    }

    #[test]
    fn second_ring_is_denied_until_grant_expires() {
        let start = Instant::now();
        let site = Identity::new("acme", Role::Site, "paris").unwrap();
        let other = Identity::new("acme", Role::Site, "rome").unwrap();
        let mut tie_breaker = TieBreaker::new(start);
        let ready_at = start + VERDICT_GRANT_DURATION;
        assert_eq!(
            tie_breaker.grant_or_deny(ready_at, &site, &initial_request("1.8")),
            Verdict::Granted(VERDICT_GRANT_DURATION)
        );
        let second = Duration::from_secs(1);
        assert_eq!(
            tie_breaker.grant_or_deny(ready_at + second, &site, &initial_request("3.8")),
            Verdict::Denied(VERDICT_GRANT_DURATION * 2 / 3)
        );
        assert_eq!(
            tie_breaker.grant_or_deny(ready_at + second, &other, &initial_request("3.8")),
            Verdict::Granted(VERDICT_GRANT_DURATION)
        );
        assert_eq!(
            tie_breaker.grant_or_deny(ready_at + second, &site, &renewal_request("1.8")),
            Verdict::Granted(VERDICT_GRANT_DURATION)
        );
        assert_eq!(
            tie_breaker.grant_or_deny(
                ready_at + VERDICT_GRANT_DURATION,
                &site,
                &initial_request("3.8")
            ),
            Verdict::Denied(second)
        );
        assert_eq!(
            tie_breaker.grant_or_deny(
                ready_at + VERDICT_GRANT_DURATION + second,
                &site,
                &initial_request("3.8")
            ),
            Verdict::Granted(VERDICT_GRANT_DURATION)
        );
        // The previous holder cannot renew once another ring has the grant.
        let late = ready_at + VERDICT_GRANT_DURATION + second;
        assert_eq!(
            tie_breaker.grant_or_deny(late, &site, &renewal_request("1.8")),
            Verdict::Denied(VERDICT_GRANT_DURATION)
        );
    }

    #[test]
    fn restarted_arbitrator_grants_only_renewals() {
        let start = Instant::now();
        let site = Identity::new("acme", Role::Site, "paris").unwrap();
        let mut tie_breaker = TieBreaker::new(start);
        assert_eq!(
            tie_breaker.grant_or_deny(start, &site, &initial_request("3.8")),
            Verdict::Denied(VERDICT_GRANT_DURATION)
        );
        assert_eq!(
            tie_breaker.grant_or_deny(start, &site, &renewal_request("1.8")),
            Verdict::Granted(VERDICT_GRANT_DURATION)
        );
        let later = start + VERDICT_GRANT_DURATION / 2;
        assert_eq!(
            tie_breaker.grant_or_deny(later, &site, &initial_request("3.8")),
            Verdict::Denied(VERDICT_GRANT_DURATION / 2)
        );
        assert_eq!(
            tie_breaker.grant_or_deny(later, &site, &initial_request("1.8")),
            Verdict::Granted(VERDICT_GRANT_DURATION)
        );
    }

    #[test]
    fn grant_expires_at_requester_before_arbitrator() {
        // Worst case: the requester's clock is 1 % slow and the arbitrator's is 1 % fast.
        let held = Verdict::Granted(VERDICT_GRANT_DURATION).valid_until(Duration::ZERO).unwrap();
        assert!(
            held.as_secs_f64() / 0.99 <= VERDICT_GRANT_DURATION.as_secs_f64() / 1.01 + 1e-9,
            "{held:?}"
        );
        assert_eq!(Verdict::Denied(VERDICT_GRANT_DURATION).valid_until(Duration::ZERO), None);
    }
}
