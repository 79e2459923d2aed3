//! Decides whether a holder that cannot serve hands its ticket to another site. It does no I/O.
//!
//! A hand-over is an ordinary move, so it ends with a confirmed stop and a release. If that stop
//! fails, the holder revokes its own ticket by force, but only where the end of the lease is
//! certain to end the service. `agent::failed` collects the facts and carries the decision out.

use std::time::{Duration, Instant};

use tierce_ticket::entry::Regrant;
use tierce_ticket::ids::{MemberName, Term};

use crate::limits::{HANDOVER_BACKOFF, HANDOVER_MEMORY, MAX_HANDOVER_BACKOFF};

/// Why a site cannot serve a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandoverCause {
    #[error("its resources did not start")]
    StartFailed,
    /// The service has started, and restarts have not kept it running.
    #[error("its resources keep failing")]
    CrashLoop,
    #[error("its clients are cut off")]
    Unreachable,
    #[error("its resources did not stop")]
    StopFailed,
}

/// What a site has reported about a ticket. The best sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    Fit,
    /// The service failed there the last time. Only another start can show a repair.
    FailedBefore,
    /// It has a fault now.
    Unfit,
}

/// The facts for one decision.
#[derive(Clone, Debug)]
pub(crate) struct Situation {
    pub(crate) cause: HandoverCause,
    /// The sites that the mode, holds, outages and `max-loss` allow, the most preferred first.
    /// During a hand-over, this is at most its successor.
    pub(crate) candidates: Vec<(MemberName, Fitness)>,
    /// The mode is `auto`, and no operator holds the ticket in place.
    pub(crate) is_automatic: bool,
    /// A resource runs that the site's cluster would not stop.
    pub(crate) in_maintenance: bool,
    /// See [`HandoverRecord::is_backing_off`].
    pub(crate) is_backing_off: bool,
    /// This site has asked for the hand-over that is under way.
    pub(crate) is_own_handover: bool,
    pub(crate) regrant: Regrant,
    /// Each resource is contained, or the guard resets the machine.
    pub(crate) ends_with_lease: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Stay,
    Move(MemberName),
    /// Ends the hand-over to this site without a confirmed stop.
    ForcedRevoke(MemberName),
}

pub(crate) fn decide(situation: &Situation) -> Decision {
    let best = situation.candidates.iter().min_by_key(|(_, fitness)| *fitness);
    let Some((site, fitness)) = best.filter(|_| !situation.in_maintenance) else {
        return Decision::Stay;
    };
    let may_force = situation.is_own_handover
        && situation.is_automatic
        && situation.regrant == Regrant::Lapse
        && situation.ends_with_lease;
    match (situation.cause, fitness) {
        (HandoverCause::StopFailed, Fitness::Fit) if may_force => {
            Decision::ForcedRevoke(site.clone())
        }
        // A service without clients still runs, and answers right after the repair.
        (HandoverCause::Unreachable, Fitness::FailedBefore)
        | (HandoverCause::StopFailed, _)
        | (_, Fitness::Unfit) => Decision::Stay,
        (_, Fitness::FailedBefore) if situation.is_backing_off => Decision::Stay,
        _ => Decision::Move(site.clone()),
    }
}

/// The last hand-over that this site has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandoverRecord {
    /// The term that it ends. `None` if it was called off.
    pub(crate) term: Option<Term>,
    at: Instant,
    backoff: Duration,
}

impl HandoverRecord {
    /// A hand-over soon after the `previous` one shows that the latter has not helped.
    pub(crate) fn new(previous: Option<Self>, term: Term, now: Instant) -> Self {
        let recent = previous.filter(|previous| now < previous.at + HANDOVER_MEMORY);
        let backoff = recent.map_or(HANDOVER_BACKOFF, |previous| previous.backoff * 2);
        Self { term: Some(term), at: now, backoff: backoff.min(MAX_HANDOVER_BACKOFF) }
    }

    /// Restarts the wait when the ticket comes back. Otherwise the waits of two sites would run
    /// side by side, and every second move would follow at once.
    pub(crate) fn restart_backoff(&mut self, now: Instant) {
        if now < self.at + HANDOVER_MEMORY {
            self.at = now;
        }
    }

    /// Whether it is too early to try a site where the service has failed before.
    pub(crate) fn is_backing_off(&self, now: Instant) -> bool {
        now < self.at + self.backoff
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{ForcedRevoke, Move, Stay};
    use super::Fitness::{FailedBefore, Fit, Unfit};
    use super::HandoverCause::{CrashLoop, StartFailed, StopFailed, Unreachable};
    use super::*;

    fn site(index: usize) -> MemberName {
        ["rome", "oslo"][index].parse().unwrap()
    }

    fn situation(cause: HandoverCause, sites: &[Fitness]) -> Situation {
        Situation {
            cause,
            candidates: sites.iter().enumerate().map(|(n, fitness)| (site(n), *fitness)).collect(),
            is_automatic: true,
            in_maintenance: false,
            is_backing_off: false,
            is_own_handover: cause == StopFailed,
            regrant: Regrant::Lapse,
            ends_with_lease: true,
        }
    }

    #[test]
    fn a_ticket_goes_to_the_fittest_site_or_stays() {
        for (cause, sites, is_backing_off, expected) in [
            (CrashLoop, &[Fit, Fit][..], false, Move(site(0))),
            (CrashLoop, &[FailedBefore, Fit], true, Move(site(1))),
            (CrashLoop, &[Unfit, FailedBefore], false, Move(site(1))),
            (CrashLoop, &[FailedBefore], true, Stay),
            (CrashLoop, &[], false, Stay),
            (StartFailed, &[Unfit], false, Stay),
            (StartFailed, &[FailedBefore], false, Move(site(0))),
            (Unreachable, &[Fit], false, Move(site(0))),
            (Unreachable, &[FailedBefore], false, Stay),
            (StopFailed, &[Fit], true, ForcedRevoke(site(0))),
            (StopFailed, &[FailedBefore], false, Stay),
            (StopFailed, &[], false, Stay),
        ] {
            let situation = Situation { is_backing_off, ..situation(cause, sites) };
            assert_eq!(decide(&situation), expected, "{situation:?}");
            assert_eq!(decide(&Situation { in_maintenance: true, ..situation }), Stay);
        }
    }

    #[test]
    fn a_forced_revoke_needs_each_of_its_conditions() {
        let base = || situation(StopFailed, &[Fit]);
        for situation in [
            Situation { is_own_handover: false, ..base() },
            Situation { is_automatic: false, ..base() },
            Situation { regrant: Regrant::Fenced, ..base() },
            Situation { regrant: Regrant::Operator, ..base() },
            Situation { ends_with_lease: false, ..base() },
        ] {
            assert_eq!(decide(&situation), Stay, "{situation:?}");
        }
    }

    #[test]
    fn the_backoff_counts_from_an_early_return_of_the_ticket() {
        for (absence, waits) in [(HANDOVER_BACKOFF, true), (HANDOVER_MEMORY, false)] {
            let now = Instant::now();
            let mut record = HandoverRecord::new(None, Term(1), now);
            record.restart_backoff(now + absence);
            assert_eq!(record.is_backing_off(now + absence), waits);
        }
    }

    #[test]
    fn the_backoff_doubles_until_the_service_has_been_stable() {
        let (mut now, mut last) = (Instant::now(), None);
        for seconds in [20, 40, 80, 160, 320, 600, 600] {
            let record = *last.insert(HandoverRecord::new(last, Term(1), now));
            assert!(record.is_backing_off(now + Duration::from_secs(seconds - 1)));
            now += Duration::from_secs(seconds);
            assert!(!record.is_backing_off(now));
        }
        let later = HandoverRecord::new(last, Term(1), now + HANDOVER_MEMORY);
        assert_eq!(later.backoff, HANDOVER_BACKOFF);
    }
}
