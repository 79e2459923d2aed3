//! The verdict on a node, and its proof.

use std::fmt;

use serde::Serialize;
use tierce_remedy::Tierce;

use crate::failure::Failure;
use crate::request::{Action, AgentAction};

/// The state of a node after a request. Anything that is neither proven dead nor observed alive is
/// unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Only this verdict allows the node's resources to start elsewhere.
    Dead(Proof),
    /// The last device that responded reported that the node has power.
    Alive(Observation),
    Unknown(UnknownReason),
}

impl Verdict {
    pub fn proof(&self) -> Option<&Proof> {
        match self {
            Self::Dead(proof) => Some(proof),
            Self::Alive(_) | Self::Unknown(_) => None,
        }
    }
}

/// The evidence that a node is dead. The variants are `non_exhaustive`, so other crates cannot
/// construct a proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Proof {
    /// Every outlet that feeds the node was observed off after the request was made.
    #[non_exhaustive]
    PowerOff { observations: Vec<Observation> },
    /// The node is cut off from shared storage or the network, but may still run and hold an
    /// address. That protects the data, but is not enough to move a ticket.
    #[non_exhaustive]
    CutOff { observations: Vec<Observation> },
    /// The node has reset itself through SBD. It may be booting again.
    #[non_exhaustive]
    SelfReset { reset: ResetProof, observation: Observation },
    /// The node's crash kernel (kdump) has sent a signed message that the node's last known boot
    /// has ended. The node still has power.
    #[non_exhaustive]
    Crashed {
        /// The `boot_id` of the kernel that has crashed.
        boot_id: String,
        /// The time from the fencing request to this proof.
        elapsed_ms: u64,
    },
    /// An operator has confirmed that the node is off.
    #[non_exhaustive]
    Confirmed { operator: String, note: String },
}

impl Proof {
    /// False for fabric fencing, which only removes the machine's access to the data.
    pub fn is_machine_stopped(&self) -> bool {
        !matches!(self, Self::CutOff { .. })
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (label, observed) = match self {
            Self::PowerOff { observations: observed } => ("without power", observed),
            Self::CutOff { observations: observed } => ("cut off", observed),
            Self::SelfReset { reset, observation: observed } => {
                return write!(f, "{reset}: {observed}");
            }
            Self::Crashed { boot_id, elapsed_ms } => {
                return write!(f, "crashed: boot {boot_id} is writing its dump ({elapsed_ms} ms)");
            }
            Self::Confirmed { operator, note } => {
                return write!(f, "confirmed by {operator}: {note}");
            }
        };
        f.write_str(label)?;
        for (index, observation) in observed.iter().enumerate() {
            write!(f, "{}{observation}", if index == 0 { ": " } else { ", " })?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResetEvidence {
    /// The node acknowledged the poison pill.
    Answered,
    /// The node's watchdog was armed, and the poison pill stayed unanswered for so long that the
    /// watchdog must have fired.
    Silent,
    /// The shared disks show that the node has booted again, so the boot that had to end is over.
    Rebooted,
    /// The node runs ClusterLabs sbd, and the pill stayed in its mailbox for `msgwait`.
    Msgwait,
    /// The node is diskless, had an armed watchdog, and was outside the quorate ring.
    Isolated,
}

impl ResetEvidence {
    pub(crate) const ALL: [Self; 5] =
        [Self::Answered, Self::Silent, Self::Rebooted, Self::Msgwait, Self::Isolated];

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Silent => "silent",
            Self::Rebooted => "rebooted",
            Self::Msgwait => "msgwait",
            Self::Isolated => "isolated",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ResetProof {
    pub evidence: ResetEvidence,
    /// The timeout of the fenced node's watchdog, or 0 if it is unknown.
    pub watchdog_timeout_ms: u64,
}

impl fmt::Display for ResetProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = match self.evidence {
            ResetEvidence::Rebooted => return f.write_str("it has booted again since"),
            ResetEvidence::Answered => "it answered the pill",
            ResetEvidence::Silent | ResetEvidence::Msgwait => "the pill was sent",
            ResetEvidence::Isolated => "it lost its quorum",
        };
        write!(f, "its watchdog of {} s has run out since {since}", self.watchdog_timeout_ms / 1000)
    }
}

/// The source and time of a reported power state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Observation {
    pub device: String,
    pub plug: String,
    /// The time since the fencing was requested.
    pub elapsed_ms: u64,
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} plug {} ({} ms)", self.device, self.plug, self.elapsed_ms)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnknownReason {
    /// No device is configured for the node.
    NoDevice,
    /// Every level failed. `Outcome::attempts` has the reasons.
    DevicesFailed,
    /// Devices reported success or "off", but none of them reliably.
    Unproven,
    TimedOut,
    /// The node rejoined, or the local node lost quorum, during the wait for a crash kernel.
    RingChanged,
    TooManyRequests,
    FencerStopped,
}

impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoDevice => {
                "no device can switch it; configure one, or look at the machine and confirm by hand"
            }
            Self::DevicesFailed => {
                "every device failed; repair one, or look at the machine and confirm by hand"
            }
            Self::Unproven => {
                "a device reports it as off but cannot prove that; look at the machine and confirm \
                 by hand, or add a device that reports the power state"
            }
            Self::TimedOut => {
                "no proof before the timeout; try again, or look at the machine and confirm by hand"
            }
            Self::RingChanged => {
                return write!(
                    f,
                    "the ring has changed meanwhile; nothing was switched; see {}",
                    Tierce::Nodes
                );
            }
            Self::TooManyRequests => "too many requests at once; try again",
            Self::FencerStopped => "the fencer stopped during the request; start it and try again",
        })
    }
}

/// One command to one device, with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DeviceAttempt {
    pub device: String,
    pub plug: String,
    pub action: AgentAction,
    /// The time from the fencing request to the device's response.
    pub elapsed_ms: u64,
    /// On success, one of "done", "reset", "on", "off", "off already", "described" and "listed".
    pub result: Result<&'static str, Failure>,
}

impl fmt::Display for DeviceAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms: {} plug {}: {}: ", self.elapsed_ms, self.device, self.plug, self.action)?;
        match &self.result {
            Ok(message) => f.write_str(message),
            Err(failure) => failure.fmt(f),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outcome {
    pub node: String,
    pub action: Action,
    pub verdict: Verdict,
    /// In order of completion, at most `MAX_RECORDED_ATTEMPTS`.
    pub attempts: Vec<DeviceAttempt>,
    /// The time from the fencing request to the verdict.
    pub duration_ms: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}: ", self.action, self.node)?;
        match &self.verdict {
            Verdict::Dead(proof) => write!(f, "dead, {proof}"),
            Verdict::Alive(observation) => write!(f, "has power, says {observation}"),
            Verdict::Unknown(reason) => write!(f, "unknown: {reason}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerRestoration {
    /// The fencing did not try to switch the node on again.
    NotRequested,
    Restored,
    /// The node stays down until an operator switches it on.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FencingRecord {
    /// Unlike the outcome that the requester got, this also lists the attempts after the verdict,
    /// such as restoring the power.
    pub outcome: Outcome,
    pub reason: String,
    pub power_restoration: PowerRestoration,
    /// Unix time in seconds.
    pub ended_at: u64,
}
