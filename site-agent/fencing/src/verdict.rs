//! The verdict on a node, and its proof.

use std::fmt;

use serde::Serialize;
use tierce_remedy::Tierce;

use crate::failure::Failure;
use crate::request::{Action, Verb};

/// What is known of a node after a request. There is no fourth value: whatever is not proven and
/// not seen is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// It has stopped. Only this verdict lets its resources start elsewhere.
    Dead(Proof),
    /// It has power, according to the last device that was asked.
    Alive(Seen),
    /// Neither is known.
    Unknown(Why),
}

impl Verdict {
    /// The proof, if there is one.
    pub fn proof(&self) -> Option<&Proof> {
        match self {
            Self::Dead(proof) => Some(proof),
            Self::Alive(_) | Self::Unknown(_) => None,
        }
    }
}

/// Why a node counts as dead. Other crates can read a proof and cannot make one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Proof {
    /// Every outlet that feeds it was seen without power, after the request was made.
    #[non_exhaustive]
    PowerOff {
        /// What was seen.
        seen: Vec<Seen>,
    },
    /// It was seen to be cut off from shared storage or the network. It may still run and hold an
    /// address. That protects its data, but is not enough to move a ticket.
    #[non_exhaustive]
    CutOff {
        /// What was seen.
        seen: Vec<Seen>,
    },
    /// The node has reset itself through SBD. It may be booting again.
    #[non_exhaustive]
    SelfReset {
        /// How that is known.
        reset: Reset,
        /// Which device knows it, and since when.
        seen: Seen,
    },
    /// Its crash kernel has signed that the boot which the ring knew has ended. It still has power.
    #[non_exhaustive]
    Crashed {
        /// The `boot_id` of the kernel that has crashed.
        boot: String,
        /// When that was known, in milliseconds after the request.
        after_ms: u64,
    },
    /// A person has looked, and says so.
    #[non_exhaustive]
    Confirmed {
        /// Who.
        by: String,
        /// How this person knows.
        note: String,
    },
}

impl Proof {
    /// Whether the machine itself has stopped, and not only its access to the data.
    pub fn stops_everything(&self) -> bool {
        !matches!(self, Self::CutOff { .. })
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, seen) = match self {
            Self::PowerOff { seen } => ("without power", seen),
            Self::CutOff { seen } => ("cut off", seen),
            Self::SelfReset { reset, seen } => return write!(f, "{reset}: {seen}"),
            Self::Crashed { boot, after_ms } => {
                return write!(f, "crashed: boot {boot} is writing its dump ({after_ms} ms)");
            }
            Self::Confirmed { by, note } => return write!(f, "confirmed by {by}: {note}"),
        };
        f.write_str(word)?;
        for (at, one) in seen.iter().enumerate() {
            write!(f, "{}{one}", if at == 0 { ": " } else { ", " })?;
        }
        Ok(())
    }
}

/// How it is known that a node has reset itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResetEvidence {
    /// It has answered the pill.
    Answered,
    /// Its watchdog was armed, and the pill lay in its mailbox.
    Silent,
    /// A later boot of it uses the disks.
    Rebooted,
    /// It runs sbd, and the pill lay in its mailbox for `msgwait`.
    Msgwait,
    /// Its watchdog was armed, it has no disks, and it was outside the quorate ring.
    Isolated,
}

impl ResetEvidence {
    pub(crate) const ALL: [Self; 5] =
        [Self::Answered, Self::Silent, Self::Rebooted, Self::Msgwait, Self::Isolated];

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Silent => "silent",
            Self::Rebooted => "rebooted",
            Self::Msgwait => "msgwait",
            Self::Isolated => "isolated",
        }
    }
}

/// A reset through SBD.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Reset {
    /// How it is known.
    pub evidence: ResetEvidence,
    /// The timeout of the node's watchdog. 0 if it is not known.
    pub watchdog_ms: u64,
}

impl fmt::Display for Reset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = match self.evidence {
            ResetEvidence::Rebooted => return f.write_str("it has booted again since"),
            ResetEvidence::Answered => "it answered the pill",
            ResetEvidence::Silent | ResetEvidence::Msgwait => "the pill was sent",
            ResetEvidence::Isolated => "it lost its quorum",
        };
        write!(f, "its watchdog of {} s has run out since {since}", self.watchdog_ms / 1000)
    }
}

/// What a device said about one of its plugs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Seen {
    /// The device.
    pub device: String,
    /// The plug.
    pub plug: String,
    /// When, in milliseconds after the request.
    pub after_ms: u64,
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} plug {} ({} ms)", self.device, self.plug, self.after_ms)
    }
}

/// Why nothing is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Why {
    /// No device is configured for the node.
    NoDevice,
    /// Every device failed; each with its reason in the tries.
    Failed,
    /// Devices said "done" or "off", and none can know it.
    Unproven,
    /// The time for the request was over.
    OutOfTime,
    /// The node rejoined, or this one lost its quorum, during the wait for a crash kernel.
    RingChanged,
    /// Too many requests at once.
    Busy,
    /// The fencer ended.
    Ended,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoDevice => {
                "no device can switch it; configure one, or look at the machine and confirm by hand"
            }
            Self::Failed => {
                "every device failed; repair one, or look at the machine and confirm by hand"
            }
            Self::Unproven => {
                "a device says that it is off and cannot know it; look at the machine and confirm \
                 by hand, or add a device that tells the power state"
            }
            Self::OutOfTime => {
                "no proof in the time given; repeat, or look at the machine and confirm by hand"
            }
            Self::RingChanged => {
                return write!(
                    f,
                    "the ring has changed meanwhile; nothing was switched; see {}",
                    Tierce::Nodes
                );
            }
            Self::Busy => "too many requests at once; repeat",
            Self::Ended => "fencing ended meanwhile; start it and repeat",
        })
    }
}

/// One order to one device, and what became of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Try {
    /// The device.
    pub device: String,
    /// The plug.
    pub plug: String,
    /// What was asked for.
    pub verb: Verb,
    /// When it ended, in milliseconds after the request.
    pub after_ms: u64,
    /// "done", "on", "off", "off already", "described", "listed".
    pub said: Result<&'static str, Failure>,
}

impl fmt::Display for Try {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms: {} plug {}: {}: ", self.after_ms, self.device, self.plug, self.verb)?;
        match &self.said {
            Ok(said) => f.write_str(said),
            Err(failure) => failure.fmt(f),
        }
    }
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outcome {
    /// The node.
    pub node: String,
    /// What was asked for.
    pub action: Action,
    /// What is known now.
    pub verdict: Verdict,
    /// What was tried so far, in order.
    pub tries: Vec<Try>,
    /// Milliseconds from the request to the verdict.
    pub took_ms: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}: ", self.action, self.node)?;
        match &self.verdict {
            Verdict::Dead(proof) => write!(f, "dead, {proof}"),
            Verdict::Alive(seen) => write!(f, "has power, says {seen}"),
            Verdict::Unknown(why) => write!(f, "unknown: {why}"),
        }
    }
}

/// Whether a node got its power back after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerBack {
    /// Nobody asked for it.
    NotAsked,
    /// It has.
    Done,
    /// It has not: the node stays down until somebody switches it on.
    Failed,
}

/// A fencing that is over, for the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Record {
    /// Result; its tries include those after the verdict.
    pub outcome: Outcome,
    /// Why it was asked for.
    pub reason: String,
    /// What became of the power afterwards.
    pub power_back: PowerBack,
    /// When it was over, in seconds since 1970.
    pub ended_at: u64,
}
