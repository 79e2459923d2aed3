//! The drill levels, from a mere prediction (L0) to faults in production (L5), and their impact.

use serde::Deserialize;

/// The kinds of drill, from least to most invasive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum DrillLevel {
    /// Predicts the effect of losing a site.
    #[serde(alias = "L0")]
    Plan,
    /// Injects faults into a test cluster on this machine.
    #[serde(alias = "L1")]
    Lab,
    /// Runs every step of a switch-over except the moves.
    #[serde(alias = "L2")]
    Observe,
    /// A trial start at a standby site, on a copy of the data.
    Rehearse,
    /// A switch-over of a ticket that is marked as a canary, and that no client needs.
    #[serde(alias = "L3")]
    Canary,
    /// A switch-over of a real ticket.
    #[serde(alias = "L4")]
    SwitchOver,
    /// Faults in production. Parsed only so that it can be refused with an explanation.
    #[serde(alias = "L5")]
    FaultInjection,
}

/// One row of the table of levels that `tierce drill` prints.
pub(super) struct LevelInfo {
    pub(super) level: DrillLevel,
    pub(super) description: &'static str,
    pub(super) affected_systems: &'static str,
    pub(super) typical_duration: &'static str,
    pub(super) risk: &'static str,
}

pub(super) const SUPPORTED_LEVELS: [LevelInfo; 6] = [
    LevelInfo {
        level: DrillLevel::Plan,
        description: "says what the loss of a site would do now, with predicted times",
        affected_systems: "nothing",
        typical_duration: "below 1 s",
        risk: "none",
    },
    LevelInfo {
        level: DrillLevel::Lab,
        description: "cuts, kills and freezes members while a client writes",
        affected_systems: "a cluster of its own on this machine",
        typical_duration: "15 s to 1 min",
        risk: "none for real services; two cores are busy",
    },
    LevelInfo {
        level: DrillLevel::Observe,
        description: "all of a switch-over but the moves: preflight, plan, probes",
        affected_systems: "nothing; the service is only probed",
        typical_duration: "baseline + hold: about 13 s",
        risk: "none",
    },
    LevelInfo {
        level: DrillLevel::Rehearse,
        description: "starts the service at this standby site, isolated and on a copy",
        affected_systems: "nothing; it reads the standby's data",
        typical_duration: "one copy of the data + one start",
        risk: "this machine's disk and memory are busy",
    },
    LevelInfo {
        level: DrillLevel::Canary,
        description: "a switch-over of a ticket that is marked as a canary",
        affected_systems: "one ticket that no client needs",
        typical_duration: "as switch-over",
        risk: "two planned outages of the canary",
    },
    LevelInfo {
        level: DrillLevel::SwitchOver,
        description: "moves a ticket to another site, holds, and moves it back",
        affected_systems: "one real ticket and its service",
        typical_duration: "baseline + hold + two moves: about 15 s",
        risk: "two planned outages, each as long as the plan says",
    },
];

/// L5 is unsupported because every effect of a drill must end with the drill's process.
pub(super) const FAULT_INJECTION_REFUSAL: &str = "L5 (faults in production) is not run by tierce: \
     nothing would restore a killed machine or a cut link if the drill's process died";

impl DrillLevel {
    pub(super) fn as_str(self) -> &'static str {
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

    pub(super) fn watches_live_ticket(self) -> bool {
        matches!(self, Self::Observe | Self::Canary | Self::SwitchOver)
    }

    pub(super) fn moves_ticket(self) -> bool {
        matches!(self, Self::Canary | Self::SwitchOver)
    }

    pub(super) fn unsupported_reason(self) -> Option<&'static str> {
        (self == Self::FaultInjection).then_some(FAULT_INJECTION_REFUSAL)
    }
}
