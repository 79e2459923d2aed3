//! The events that the controller reports.

use tierce_scheduler::RemainingResource;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControllerEvent {
    /// Nothing runs under a lost ticket any more.
    TicketReleased {
        ticket: String,
    },
    /// Resources of a lost ticket are still active, and the controller cannot stop them.
    ReleaseFailed {
        ticket: String,
        still_active: Vec<RemainingResource>,
    },
    CallTimedOut {
        description: String,
    },
    /// Fencing has reached its attempt limit, and is retried only after the next
    /// `Input::ClusterChanged`.
    FencingAbandoned {
        node: String,
        attempts: u32,
    },
    TransitionComplete,
}

impl ControllerEvent {
    /// Whether an administrator should be warned.
    pub fn is_failure(&self) -> bool {
        !matches!(self, Self::TicketReleased { .. } | Self::TransitionComplete)
    }
}

impl core::fmt::Display for ControllerEvent {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::TicketReleased { ticket } => {
                write!(f, "all resources of ticket {ticket} have stopped")
            }
            Self::ReleaseFailed { ticket, still_active: remains } => {
                write!(f, "cannot stop all resources of ticket {ticket}")?;
                remains.iter().try_for_each(|active| {
                    write!(f, "; {} on {}: {}", active.resource, active.node, active.reason)
                })
            }
            Self::CallTimedOut { description } => write!(f, "action timed out: {description}"),
            Self::FencingAbandoned { node, attempts } => {
                write!(f, "fencing of {node} suspended after {attempts} failed attempts")
            }
            Self::TransitionComplete => f.write_str("all planned actions are complete"),
        }
    }
}
