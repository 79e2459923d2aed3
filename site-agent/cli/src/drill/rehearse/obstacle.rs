//! The reasons to refuse a trial, each with its remedy.

use std::path::PathBuf;

use nix::errno::Errno;
use tierce_agent::runner::trial::TrialError;
use tierce_api::control::{CopyState, TicketState};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::data::Unit;

/// Why a trial cannot run on this machine now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("this machine is {site}, and the agent is {agent}")]
    RemoteAgent { site: String, agent: String },
    #[error("a site of many nodes cannot run a trial")]
    Clustered,
    #[error("both this command and the agent must run as root")]
    NotRoot,
    #[error("{site} holds {ticket}; a trial needs a standby site of one machine")]
    Holder { site: String, ticket: String, standbys: Vec<String> },
    #[error("the state of {ticket} is {state}, so a real start may come")]
    Unsettled { ticket: String, state: TicketState },
    #[error("the copy at {site} is {state}: {detail}")]
    UnusableCopy { site: String, state: CopyState, detail: String },
    #[error(transparent)]
    Trial(#[from] TrialError),
    #[error("the ticket starts nothing in {}", .0.display())]
    NoResources(PathBuf),
    #[error("none can be tried: {}", .0.join(", "))]
    AllSkipped(Vec<String>),
    #[error("{}: {source}", .folder.display())]
    ScratchUnreadable { folder: PathBuf, source: Errno },
    #[error("{} is in memory", .0.display())]
    ScratchInMemory(PathBuf),
    #[error(
        "it needs {}, and may use only half of the {} that are free in {}",
        Unit::Bytes.of(*.needed_bytes), Unit::Bytes.of(*.free_bytes), .folder.display()
    )]
    ScratchTooSmall { folder: PathBuf, needed_bytes: u64, free_bytes: u64 },
}

impl Obstacle {
    pub(super) fn remedy(&self, ticket: &str) -> Remedy {
        match self {
            Self::RemoteAgent { agent, .. } => remedy!("type the command at {agent}"),
            Self::Clustered
            | Self::AllSkipped(_)
            | Self::Trial(TrialError::NoSnapshots(_) | TrialError::Root) => {
                let check = Tierce::DrillCheckTicket(&"switch-over", &ticket);
                remedy!("use a switch-over drill: {check}")
            }
            Self::NotRoot => remedy!("run both as root"),
            Self::Holder { standbys, .. } if standbys.is_empty() => remedy!("try a standby"),
            Self::Holder { standbys, .. } => remedy!("try {}", standbys.join(" or ")),
            Self::Unsettled { .. } | Self::UnusableCopy { .. } => {
                Tierce::TicketsShow(&ticket).into()
            }
            Self::NoResources(_) | Self::Trial(TrialError::UnknownResource(_)) => {
                Tierce::ConfigShow.into()
            }
            Self::Trial(_) => Tierce::ConfigCheck.into(),
            Self::ScratchUnreadable { .. }
            | Self::ScratchInMemory(_)
            | Self::ScratchTooSmall { .. } => {
                remedy!("name a folder on another disk with --scratch")
            }
        }
    }
}
