//! Compares what a routing daemon exports with the route that it was given. Nothing here does I/O.

use tierce_routing_daemons::{ExportReport, IpNet};

/// A difference between the intended route and the one that the neighbours get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteDrift {
    /// A session is up, but no neighbour gets the route.
    Missing,
    /// No neighbour gets the route, but one gets this aggregate. So clients may still arrive.
    Aggregated(IpNet),
    /// No neighbour gets the metric of the current term.
    WrongMetric,
    /// The daemon announces a prefix that should be withdrawn.
    NotWithdrawn,
}

impl RouteDrift {
    /// Describes a drift that a repair has not removed, with the next step.
    pub(crate) fn describe(self, daemon: &str, prefix: IpNet) -> String {
        match self {
            Self::Missing => format!(
                "{daemon} sends {prefix} to no router; check its export policy and the address"
            ),
            Self::Aggregated(aggregate) => format!(
                "{daemon} sends only the aggregate {aggregate}, so routers cannot tell which site \
                 has {prefix}; let that prefix pass the aggregate and the export policy"
            ),
            Self::WrongMetric => format!(
                "{daemon} sends {prefix} without the term as its metric; check its export policy"
            ),
            Self::NotWithdrawn => format!(
                "{daemon} announces {prefix} without the ticket, which attracts clients; remove \
                 the prefix from its configuration"
            ),
        }
    }
}

/// What one check calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DriftVerdict {
    NoAction,
    Resend,
    /// An earlier `Resend` has removed this drift.
    Repaired(RouteDrift),
}

/// The history of the checks of one route. A new route needs a new tracker.
#[derive(Debug, Default)]
pub(crate) struct DriftTracker {
    drift: Option<RouteDrift>,
    resend_count: u32,
    /// False if the drift may only be the delay with which a new route or session gets its update.
    is_external_change: bool,
    was_in_sync: bool,
    had_peer_up: bool,
}

impl DriftTracker {
    /// `metric` is `None` for a withdrawn route. `is_originated` is true if the daemon has a route
    /// of its own for the prefix, as opposed to one that it passes on from the holder.
    pub(crate) fn record_check(
        &mut self,
        metric: Option<u32>,
        report: &ExportReport,
        is_originated: bool,
    ) -> DriftVerdict {
        let has_peer_up = report.count_peers_up() > 0;
        let had_peer_up = std::mem::replace(&mut self.had_peer_up, has_peer_up);
        let is_exported = is_originated && report.has_advertised_route();
        let drift = match metric {
            // Without a session, the exports say nothing about the route.
            _ if !has_peer_up => {
                (self.drift, self.resend_count) = (None, 0);
                return DriftVerdict::NoAction;
            }
            None => is_exported.then_some(RouteDrift::NotWithdrawn),
            Some(metric) if is_originated && report.count_peers_with_metric(metric) > 0 => None,
            Some(_) if is_exported => Some(RouteDrift::WrongMetric),
            Some(_) => Some(RouteDrift::Missing),
        };
        let previous = std::mem::replace(&mut self.drift, drift);
        if drift.is_none() {
            (self.was_in_sync, self.resend_count) = (true, 0);
            let repaired = previous.filter(|_| self.is_external_change);
            return repaired.map_or(DriftVerdict::NoAction, DriftVerdict::Repaired);
        }
        if previous.is_none() {
            self.is_external_change =
                metric.is_none() || self.was_in_sync && (had_peer_up || !is_originated);
        }
        self.resend_count = self.resend_count.saturating_add(1);
        DriftVerdict::Resend
    }

    /// Returns the drift if it has outlasted an attempt to repair it.
    pub(crate) fn unrepaired_drift(&self) -> Option<RouteDrift> {
        self.drift.filter(|_| self.resend_count > 1)
    }
}

#[cfg(test)]
mod tests {
    use tierce_routing_daemons::PeerExportStatus;

    use super::DriftVerdict::{NoAction, Repaired, Resend};
    use super::*;

    fn report(is_up: bool, advertised_metric: Option<u32>) -> ExportReport {
        let peer = PeerExportStatus { name: "edge".to_owned(), is_up, advertised_metric };
        ExportReport { peers: vec![peer] }
    }

    #[test]
    fn lost_route_is_resent_and_becomes_a_fault_only_if_that_does_not_help() {
        let mut tracker = DriftTracker::default();
        let mut check = |metric| {
            (tracker.record_check(Some(7), &report(true, metric), true), tracker.unrepaired_drift())
        };
        assert_eq!(check(Some(7)), (NoAction, None));
        assert_eq!(check(None), (Resend, None));
        assert_eq!(check(Some(7)), (Repaired(RouteDrift::Missing), None));
        assert_eq!(check(Some(0)), (Resend, None));
        assert_eq!(check(Some(0)), (Resend, Some(RouteDrift::WrongMetric)));
    }

    #[test]
    fn slow_first_update_of_a_session_is_no_repair() {
        let mut tracker = DriftTracker::default();
        let reports = [(true, Some(7)), (false, None), (true, None), (true, Some(7))];
        let verdicts =
            reports.map(|(up, metric)| tracker.record_check(Some(7), &report(up, metric), true));
        assert_eq!(verdicts, [NoAction, NoAction, Resend, NoAction]);
    }

    #[test]
    fn standby_withdraws_its_own_route_but_may_pass_on_the_holders() {
        let (mut tracker, exported) = (DriftTracker::default(), report(true, Some(0)));
        assert_eq!(tracker.record_check(None, &exported, false), NoAction);
        assert_eq!(tracker.record_check(None, &exported, true), Resend);
        let verdict = tracker.record_check(None, &exported, false);
        assert_eq!(verdict, Repaired(RouteDrift::NotWithdrawn));
    }
}
