//! Decides whether a holder that cannot serve hands its ticket over, and to which site.
//!
//! A handover is an ordinary move, so it ends with a confirmed stop and a release. If that stop
//! fails, the holder revokes its own ticket by force, but only where the end of the lease is
//! certain to stop the service.

use std::time::Duration;

use tierce_ticket::entry::RegrantCondition;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::time::HolderTime;

use crate::limits::{HANDOVER_BACKOFF_RESET_AFTER, INITIAL_HANDOVER_BACKOFF, MAX_HANDOVER_BACKOFF};

/// The reason that a site cannot serve a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandoverCause {
    #[error("its resources did not start")]
    StartFailed,
    /// The service has started, and restarts have not kept it running.
    #[error("its resources keep failing")]
    CrashLoop,
    #[error("its clients are cut off")]
    Unreachable,
    /// A session is up, but the routing daemon does not export the route. No standby can see that.
    #[error("no router gets its route")]
    RouteNotExported,
    #[error("its probe fails")]
    HolderProbeFailed,
    #[error("the probes of all other sites fail")]
    RemoteProbesFailed,
    #[error("its gate handler fails")]
    HandlerFailed,
    /// At a site of many nodes, a part of the service can work on none of them.
    #[error("no node can serve it")]
    NoUsableNode,
    /// The service was on a node that is lost, and the fencing of that node has failed.
    #[error("its node cannot be fenced")]
    FencingFailed,
    #[error("its resources did not stop")]
    StopFailed,
    #[error("the disk is stalled")]
    DiskStalled,
    #[error("its database is stuck")]
    StoreStuck,
    /// The lease ends with that node, and the site cannot release all tickets (decision 0059).
    #[error("a required node is stopping")]
    SiteStopping,
}

impl HandoverCause {
    /// The beginning of the ledger's note for a handover that `site` asks for.
    pub fn note_prefix(self, site: &MemberName) -> String {
        format!("{self} at {site}: ")
    }
}

/// A site's suitability for a ticket, according to its reports. The best sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteFitness {
    Fit,
    /// The service failed at this site the last time. Only another start can show whether it has
    /// been repaired.
    FailedBefore,
    /// The site currently reports a fault.
    Unfit,
}

#[derive(Clone, Debug)]
pub struct HandoverInputs {
    pub cause: HandoverCause,
    /// The sites that are eligible for the ticket, the most preferred first. If a handover is
    /// already under way, the list has at most the target of that handover.
    pub candidates: Vec<(MemberName, SiteFitness)>,
    /// The mode is `auto`, and no operator holds the ticket in place.
    pub may_move_automatically: bool,
    /// True if one of the ticket's resources runs unmanaged, so that the site's cluster would not
    /// stop it. The ticket then stays here.
    pub in_maintenance: bool,
    /// This site has handed the ticket over recently: see [`LastHandover`].
    pub is_backing_off: bool,
    /// True if this site itself, and not an operator, asked for the handover that is under way.
    /// Only such a handover may be completed by a forced revoke.
    pub is_requested_by_this_site: bool,
    pub regrant_condition: RegrantCondition,
    /// The end of the lease is certain to stop the service, because each resource is contained or
    /// the guard resets the machine.
    pub stops_on_lease_expiry: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverDecision {
    Stay,
    Move(MemberName),
    /// Completes the handover to the named site without a confirmed stop, by letting the lease
    /// expire.
    ForcedRevoke(MemberName),
}

pub fn decide_handover(inputs: &HandoverInputs) -> HandoverDecision {
    let best = inputs.candidates.iter().min_by_key(|(_, fitness)| *fitness);
    let Some((site, fitness)) = best.filter(|_| !inputs.in_maintenance) else {
        return HandoverDecision::Stay;
    };
    let may_force = inputs.may_move_automatically
        && inputs.regrant_condition == RegrantCondition::Lapse
        && inputs.stops_on_lease_expiry;
    let (is_fit, has_waited) = (*fitness == SiteFitness::Fit, !inputs.is_backing_off);
    let moves = match inputs.cause {
        _ if *fitness == SiteFitness::Unfit => false,
        HandoverCause::StopFailed if is_fit && may_force && inputs.is_requested_by_this_site => {
            return HandoverDecision::ForcedRevoke(site.clone());
        }
        HandoverCause::StopFailed => false,
        // The service ends here in any case.
        HandoverCause::SiteStopping => true,
        HandoverCause::StartFailed | HandoverCause::CrashLoop => is_fit || has_waited,
        HandoverCause::StoreStuck | HandoverCause::NoUsableNode => has_waited,
        // A lost node cannot confirm its stop. A move that cannot be forced would never end.
        HandoverCause::FencingFailed => is_fit && has_waited && may_force,
        // The service still runs here, and answers as soon as the fault ends. So it does not move
        // to a site where it has failed before.
        HandoverCause::Unreachable
        | HandoverCause::RouteNotExported
        | HandoverCause::HolderProbeFailed
        | HandoverCause::RemoteProbesFailed
        | HandoverCause::HandlerFailed
        | HandoverCause::DiskStalled => is_fit && has_waited,
    };
    if moves { HandoverDecision::Move(site.clone()) } else { HandoverDecision::Stay }
}

/// The last handover of a ticket that this site has asked for, and the backoff that keeps a failing
/// service from bouncing between sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastHandover {
    /// The term that the handover ends. `None` if the handover was cancelled.
    pub ending_term: Option<Term>,
    backoff_started_at: HolderTime,
    backoff: Duration,
}

impl LastHandover {
    /// Doubles the backoff if `previous` is recent, because that handover has not helped.
    pub fn new(previous: Option<Self>, term: Term, now: HolderTime) -> Self {
        let recent = previous
            .filter(|previous| now < previous.backoff_started_at + HANDOVER_BACKOFF_RESET_AFTER);
        let backoff = recent.map_or(INITIAL_HANDOVER_BACKOFF, |previous| previous.backoff * 2);
        Self {
            ending_term: Some(term),
            backoff_started_at: now,
            backoff: backoff.min(MAX_HANDOVER_BACKOFF),
        }
    }

    /// Restarts the backoff when the ticket returns to this site. Otherwise the backoff would
    /// elapse while the other site held the ticket, and this site would pass it on again at once.
    pub fn restart_backoff(&mut self, now: HolderTime) {
        if now < self.backoff_started_at + HANDOVER_BACKOFF_RESET_AFTER {
            self.backoff_started_at = now;
        }
    }

    /// Until the backoff has run out, only the site's stop, a failed start or a crash loop moves
    /// the ticket. The last two need a fit site.
    pub fn remaining_backoff(&self, now: HolderTime) -> Duration {
        (self.backoff_started_at + self.backoff).since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::HandoverCause::{
        CrashLoop, DiskStalled, FencingFailed, NoUsableNode, StartFailed, StopFailed, Unreachable,
    };
    use super::HandoverDecision::{ForcedRevoke, Move, Stay};
    use super::SiteFitness::{FailedBefore, Fit, Unfit};
    use super::*;

    fn site_name(index: usize) -> MemberName {
        ["rome", "oslo"][index].parse().unwrap()
    }

    fn handover_inputs(cause: HandoverCause, sites: &[SiteFitness]) -> HandoverInputs {
        HandoverInputs {
            cause,
            candidates: sites
                .iter()
                .enumerate()
                .map(|(n, fitness)| (site_name(n), *fitness))
                .collect(),
            may_move_automatically: true,
            in_maintenance: false,
            is_backing_off: false,
            is_requested_by_this_site: cause == StopFailed,
            regrant_condition: RegrantCondition::Lapse,
            stops_on_lease_expiry: true,
        }
    }

    #[test]
    fn ticket_moves_to_fittest_site_or_stays() {
        for (cause, sites, is_backing_off, expected) in [
            (CrashLoop, &[Fit, Fit][..], false, Move(site_name(0))),
            (CrashLoop, &[FailedBefore, Fit], true, Move(site_name(1))),
            (CrashLoop, &[Unfit, FailedBefore], false, Move(site_name(1))),
            (CrashLoop, &[FailedBefore], true, Stay),
            (CrashLoop, &[], false, Stay),
            (StartFailed, &[Unfit], false, Stay),
            (StartFailed, &[FailedBefore], false, Move(site_name(0))),
            (Unreachable, &[Fit], false, Move(site_name(0))),
            (Unreachable, &[FailedBefore], false, Stay),
            (Unreachable, &[Fit], true, Stay),
            (NoUsableNode, &[FailedBefore], false, Move(site_name(0))),
            (FencingFailed, &[Fit], false, Move(site_name(0))),
            (DiskStalled, &[Unfit, Fit], false, Move(site_name(1))),
            (DiskStalled, &[FailedBefore, Unfit], false, Stay),
            (DiskStalled, &[Fit], true, Stay),
            (StopFailed, &[Fit], true, ForcedRevoke(site_name(0))),
            (StopFailed, &[FailedBefore], false, Stay),
            (StopFailed, &[], false, Stay),
        ] {
            let inputs = HandoverInputs { is_backing_off, ..handover_inputs(cause, sites) };
            assert_eq!(decide_handover(&inputs), expected, "{inputs:?}");
            assert_eq!(decide_handover(&HandoverInputs { in_maintenance: true, ..inputs }), Stay);
        }
    }

    #[test]
    fn forced_revoke_requires_all_conditions() {
        let operators_move = HandoverInputs {
            is_requested_by_this_site: false,
            ..handover_inputs(StopFailed, &[Fit])
        };
        assert_eq!(decide_handover(&operators_move), Stay);
        for cause in [StopFailed, FencingFailed] {
            let base = || handover_inputs(cause, &[Fit]);
            for inputs in [
                HandoverInputs { may_move_automatically: false, ..base() },
                HandoverInputs { regrant_condition: RegrantCondition::Fenced, ..base() },
                HandoverInputs { regrant_condition: RegrantCondition::Operator, ..base() },
                HandoverInputs { stops_on_lease_expiry: false, ..base() },
            ] {
                assert_eq!(decide_handover(&inputs), Stay, "{inputs:?}");
            }
        }
    }

    #[test]
    fn early_return_of_ticket_restarts_backoff() {
        for (absence, expected) in
            [(INITIAL_HANDOVER_BACKOFF, true), (HANDOVER_BACKOFF_RESET_AFTER, false)]
        {
            let now = HolderTime::default();
            let mut record = LastHandover::new(None, Term(1), now);
            record.restart_backoff(now + absence);
            assert_eq!(!record.remaining_backoff(now + absence).is_zero(), expected);
        }
    }

    #[test]
    fn backoff_doubles_and_resets_after_stable_period() {
        let (mut now, mut last) = (HolderTime::default(), None);
        for seconds in [20, 40, 80, 160, 320, 600, 600] {
            let record = *last.insert(LastHandover::new(last, Term(1), now));
            assert_eq!(record.remaining_backoff(now), Duration::from_secs(seconds));
            now = now + Duration::from_secs(seconds);
        }
        let later = LastHandover::new(last, Term(1), now + HANDOVER_BACKOFF_RESET_AFTER);
        assert_eq!(later.backoff, INITIAL_HANDOVER_BACKOFF);
    }
}
