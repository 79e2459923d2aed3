//! The reasons to refuse a trial, each with its remedy.

use std::path::PathBuf;

use nix::errno::Errno;
use tierce_agent::runner::trial::TrialError;
use tierce_api::control::{CopyState, TicketState};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::data::Unit;

#[derive(Debug, thiserror::Error)]
pub(super) enum TrialObstacle {
    #[error("this machine is {site}, and the agent is {agent}")]
    AgentOfOtherSite { site: String, agent: String },
    #[error("a site of many nodes cannot run a trial")]
    MultiNodeSite,
    #[error("both this command and the agent must run as root")]
    NotRoot,
    #[error("{site} holds {ticket}; a trial needs a standby site of one machine")]
    SiteIsHolder { site: String, ticket: String, standbys: Vec<String> },
    #[error("the state of {ticket} is {state}, so a real start may come")]
    TicketUnsettled { ticket: String, state: TicketState },
    #[error("the copy at {site} is {state}: {detail}")]
    UnusableCopy { site: String, state: CopyState, detail: String },
    #[error(transparent)]
    SetupFailed(#[from] TrialError),
    #[error("the ticket starts nothing in {}", .0.display())]
    NoResources(PathBuf),
    #[error("none can be tried: {}", .0.join(", "))]
    AllResourcesSkipped(Vec<String>),
    #[error("{}: {source}", .dir.display())]
    ScratchUnreadable { dir: PathBuf, source: Errno },
    #[error("{} is in memory", .0.display())]
    ScratchInMemory(PathBuf),
    #[error(
        "it needs {}, and may use only half of the {} that are free in {}",
        Unit::Bytes.amount(*.needed_bytes), Unit::Bytes.amount(*.free_bytes), .dir.display()
    )]
    ScratchTooSmall { dir: PathBuf, needed_bytes: u64, free_bytes: u64 },
}

impl TrialObstacle {
    pub(super) fn remedy(&self, ticket: &str) -> Remedy {
        match self {
            Self::AgentOfOtherSite { agent, .. } => remedy!("type the command at {agent}"),
            Self::MultiNodeSite
            | Self::AllResourcesSkipped(_)
            | Self::SetupFailed(
                TrialError::SnapshotsUnsupported(_) | TrialError::RootFsUnsupported,
            ) => {
                let check = Tierce::DrillCheckTicket(&"switch-over", &ticket);
                remedy!("use a switch-over drill: {check}")
            }
            Self::NotRoot => remedy!("run both as root"),
            Self::SiteIsHolder { standbys, .. } if standbys.is_empty() => remedy!("try a standby"),
            Self::SiteIsHolder { standbys, .. } => remedy!("try {}", standbys.join(" or ")),
            Self::TicketUnsettled { .. } | Self::UnusableCopy { .. } => {
                Tierce::TicketsShow(&ticket).into()
            }
            Self::NoResources(_) | Self::SetupFailed(TrialError::UnknownResource(_)) => {
                Tierce::ConfigShow.into()
            }
            Self::SetupFailed(_) => Tierce::ConfigCheck.into(),
            Self::ScratchUnreadable { .. }
            | Self::ScratchInMemory(_)
            | Self::ScratchTooSmall { .. } => {
                remedy!("name a directory on another disk with --scratch")
            }
        }
    }
}
