//! The cells that fail today. The change that removes a cause also removes its entries.

use std::fmt;

use super::cost::{Budget, Cost, Violation};
use super::events::{Event, RECOVERY, RESTART, SLOW_RESTART};

struct KnownFault {
    setups: &'static [&'static str],
    events: &'static [&'static str],
    /// A higher cost still fails the cell.
    ceiling: Budget,
    cause: &'static str,
}

const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        setups: &["single", "stack", "nodes", "database"],
        events: &["frozen-disk"],
        ceiling: SLOW_RESTART,
        cause: "the renewal of a lease waits for the disk",
    },
    KnownFault {
        setups: &["database"],
        events: &["reboot-others", "reboot-holder"],
        ceiling: Budget { command_may_fail: true, ..RESTART },
        cause: "nothing stops a standby server, so it can block the shutdown for 90 s",
    },
    KnownFault {
        setups: &["nodes"],
        events: &["reload-network"],
        ceiling: RECOVERY,
        cause: "networkd removes the service address, and only the next monitor repairs it",
    },
    KnownFault {
        setups: &["nodes"],
        events: &["brief-partition"],
        ceiling: Budget { resets: 1, ..RECOVERY },
        cause: "the ring's timeout is shorter than the lease's blip budget",
    },
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// Some faults depend on timing, so this is reported but is no failure.
    PassedThoughListed,
    KnownFault {
        violations: Vec<Violation>,
        cause: &'static str,
    },
    Failed(Vec<Violation>),
}

pub(super) fn judge(setup: &str, event: &Event, cost: &Cost) -> Verdict {
    let violations = cost.violations(&event.budget);
    match KNOWN_FAULTS.iter().find(|f| f.setups.contains(&setup) && f.events.contains(&event.name))
    {
        None if violations.is_empty() => Verdict::Passed,
        Some(_) if violations.is_empty() => Verdict::PassedThoughListed,
        Some(fault) if cost.violations(&fault.ceiling).is_empty() => {
            Verdict::KnownFault { violations, cause: fault.cause }
        }
        _ => Verdict::Failed(violations),
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => write!(f, "ok"),
            Self::PassedThoughListed => write!(f, "ok, BUT LISTED as a known fault"),
            Self::KnownFault { violations, cause } => write!(f, "known {violations:?}: {cause}"),
            Self::Failed(violations) => write!(f, "FAILED {violations:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::day::{EVENTS, SETUPS};

    #[test]
    fn each_entry_names_real_cells_and_excuses_nothing_above_its_ceiling() {
        for KnownFault { setups, events, ceiling, .. } in KNOWN_FAULTS {
            for (setup, event) in setups.iter().flat_map(|s| events.iter().map(move |e| (*s, *e))) {
                assert!(SETUPS.iter().any(|known| known.name == setup), "{setup}");
                let event = EVENTS.iter().find(|known| known.name == event).expect(event);
                assert_eq!(judge(setup, event, &Cost::default()), Verdict::PassedThoughListed);
                let worse = Cost { outage: ceiling.outage * 2, ..Cost::default() };
                assert_eq!(judge(setup, event, &worse), Verdict::Failed(vec![Violation::Outage]));
            }
        }
    }

    #[test]
    fn no_event_has_a_budget_for_harm() {
        for Event { name, budget, .. } in EVENTS {
            assert_eq!(
                (budget.overlap, budget.resets, budget.command_may_fail),
                (None, 0, false),
                "{name}"
            );
        }
    }
}
