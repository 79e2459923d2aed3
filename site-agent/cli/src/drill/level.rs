//! The levels of drills, from thinking to breaking: what each does to whom.

use serde::Deserialize;

/// How far a drill goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Level {
    /// What the loss of a site would do.
    #[serde(alias = "L0")]
    Plan,
    /// Faults in a cluster of its own.
    #[serde(alias = "L1")]
    Lab,
    /// All of a switch-over but the moves.
    #[serde(alias = "L2")]
    Observe,
    /// A trial start at a standby site, on a copy of the data.
    Rehearse,
    /// A switch-over of a ticket that is there to be moved.
    #[serde(alias = "L3")]
    Canary,
    /// A switch-over of a real ticket.
    #[serde(alias = "L4")]
    SwitchOver,
    /// Faults in production.
    #[serde(alias = "L5")]
    FaultInjection,
}

/// What the list says of a level.
pub(super) struct About {
    pub(super) level: Level,
    pub(super) does: &'static str,
    pub(super) touches: &'static str,
    pub(super) time: &'static str,
    pub(super) risk: &'static str,
}

/// The levels that there are.
pub(super) const LEVELS: [About; 6] = [
    About {
        level: Level::Plan,
        does: "says what the loss of a site would do now, with predicted times",
        touches: "nothing",
        time: "below 1 s",
        risk: "none",
    },
    About {
        level: Level::Lab,
        does: "cuts, kills and freezes members while a client writes",
        touches: "a cluster of its own on this machine",
        time: "15 s to 1 min",
        risk: "none for real services; two cores are busy",
    },
    About {
        level: Level::Observe,
        does: "all of a switch-over but the moves: preflight, plan, probes",
        touches: "nothing; the service is asked by the probes",
        time: "baseline + hold: some 13 s",
        risk: "none",
    },
    About {
        level: Level::Rehearse,
        does: "starts the service at this standby site, isolated and on a copy",
        touches: "nothing; it reads the standby's data",
        time: "one copy of the data + one start",
        risk: "this machine's disk and memory are busy",
    },
    About {
        level: Level::Canary,
        does: "a switch-over of a ticket that is marked as a canary",
        touches: "one ticket that no client needs",
        time: "as switch-over",
        risk: "two planned outages of the canary",
    },
    About {
        level: Level::SwitchOver,
        does: "moves a ticket to another site, holds, and moves it back",
        touches: "one real ticket and its service",
        time: "baseline + hold + two moves: some 15 s",
        risk: "two planned outages, each as long as the plan says",
    },
];

/// Why there are no faults in production: whatever a drill does has to end with its conductor.
pub(super) const NO_INJECTION: &str = "L5 (faults in production) is not run by tierce: a killed \
    machine or a cut line stays so when the conductor dies, and nobody would take it back";

impl Level {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Plan => "plan",
            Self::Lab => "lab",
            Self::Observe => "observe",
            Self::Rehearse => "rehearse",
            Self::Canary => "canary",
            Self::SwitchOver => "switch-over",
            Self::FaultInjection => "fault-injection",
        }
    }

    pub(super) fn number(self) -> u8 {
        match self {
            Self::Plan => 0,
            Self::Lab => 1,
            Self::Observe | Self::Rehearse => 2,
            Self::Canary => 3,
            Self::SwitchOver => 4,
            Self::FaultInjection => 5,
        }
    }

    /// Whether a ticket of the cluster is looked at, or moved.
    pub(super) fn asks_cluster(self) -> bool {
        matches!(self, Self::Observe | Self::Canary | Self::SwitchOver)
    }

    /// Whether a ticket of the cluster is moved.
    pub(super) fn moves(self) -> bool {
        matches!(self, Self::Canary | Self::SwitchOver)
    }

    /// Why it cannot be run at all.
    pub(super) fn refused(self) -> Option<&'static str> {
        (self == Self::FaultInjection).then_some(NO_INJECTION)
    }
}
