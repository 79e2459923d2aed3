//! Combinations of setup and event that are known to exceed their budget. Remove an entry when its
//! cause is fixed.

use std::fmt;

use super::cost::{CostViolation, EventCost, MaxEventCost};
use super::events::{MONITOR_RECOVERY_BUDGET, OperationalEvent};

struct KnownFault {
    setups: &'static [&'static str],
    events: &'static [&'static str],
    /// A higher cost still fails the test.
    max_cost: MaxEventCost,
    cause: &'static str,
}

const KNOWN_FAULTS: &[KnownFault] = &[KnownFault {
    setups: &["nodes", "two-nodes"],
    events: &["reload-network"],
    max_cost: MONITOR_RECOVERY_BUDGET,
    cause: "networkd removes the service address, and only the next monitor repairs it",
}];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CostVerdict {
    Passed,
    /// A known fault did not occur. This does not fail the test, because some faults depend on
    /// timing.
    UnexpectedPass,
    KnownFault {
        violations: Vec<CostViolation>,
        cause: &'static str,
    },
    Failed(Vec<CostViolation>),
}

pub(super) fn evaluate_cost(
    setup: &str,
    event: &OperationalEvent,
    cost: &EventCost,
) -> CostVerdict {
    let violations = cost.violations(&event.max_cost);
    match KNOWN_FAULTS.iter().find(|f| f.setups.contains(&setup) && f.events.contains(&event.name))
    {
        None if violations.is_empty() => CostVerdict::Passed,
        Some(_) if violations.is_empty() => CostVerdict::UnexpectedPass,
        Some(fault) if cost.violations(&fault.max_cost).is_empty() => {
            CostVerdict::KnownFault { violations, cause: fault.cause }
        }
        _ => CostVerdict::Failed(violations),
    }
}

impl fmt::Display for CostVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => write!(f, "ok"),
            Self::UnexpectedPass => write!(f, "ok, BUT LISTED as a known fault"),
            Self::KnownFault { violations, cause } => write!(f, "known {violations:?}: {cause}"),
            Self::Failed(violations) => write!(f, "FAILED {violations:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::day::{CLUSTER_SETUPS, OPERATIONAL_EVENTS};

    #[test]
    fn known_faults_name_real_events_and_fail_above_max_cost() {
        for KnownFault { setups, events, max_cost, .. } in KNOWN_FAULTS {
            for (setup, event) in setups.iter().flat_map(|s| events.iter().map(move |e| (*s, *e))) {
                assert!(CLUSTER_SETUPS.iter().any(|known| known.name == setup), "{setup}");
                let event =
                    OPERATIONAL_EVENTS.iter().find(|known| known.name == event).expect(event);
                assert_eq!(
                    evaluate_cost(setup, event, &EventCost::default()),
                    CostVerdict::UnexpectedPass
                );
                let worse = EventCost { outage: max_cost.outage * 2, ..EventCost::default() };
                assert_eq!(
                    evaluate_cost(setup, event, &worse),
                    CostVerdict::Failed(vec![CostViolation::Outage])
                );
            }
        }
    }

    #[test]
    fn no_budget_allows_overlap_reset_or_failed_command() {
        for OperationalEvent { name, max_cost: budget, .. } in OPERATIONAL_EVENTS {
            assert_eq!(
                (budget.overlap, budget.machine_resets, budget.command_may_fail),
                (None, 0, false),
                "{name}"
            );
        }
    }
}
