//! The consequences of a new configuration, their messages, and which of them block a change.

use std::fmt;

use serde::{Deserialize, Serialize};
use tierce_cib::ids::IdIndex;
use tierce_cib::rules::RuleContext;
use tierce_cib::time::Moment;
use tierce_cib::values;
use tierce_cib::views::options::ClusterOptions;
use tierce_cib::xml::Document;
use tierce_remedy::Tierce;
use tierce_ticket::finding::Finding;

/// Something that an operator should know before a configuration is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consequence {
    /// The configuration lists nodes that do not belong to the site.
    UnknownNodes {
        names: Vec<String>,
        site_nodes: Vec<String>,
    },
    /// The configuration omits nodes of the site.
    MissingNodes {
        names: Vec<String>,
    },
    /// These nodes have ids that belong to other nodes of the site.
    SwappedNodeIds {
        names: Vec<String>,
    },
    /// The configuration is based on an older version than the live one, so it would undo later
    /// changes.
    OutdatedVersion {
        /// `None` if the file has no valid version.
        file_version: Option<String>,
        live_version: String,
    },
    /// These resources would lose or weaken their dependency on `ticket`.
    TicketDependencyLost {
        resources: Vec<String>,
        ticket: String,
        /// The other tickets on which the resources would depend.
        other_tickets: Vec<String>,
    },
    /// These resources depend on no ticket, although the site uses tickets.
    NoTicket {
        resources: Vec<String>,
    },
    /// The scheduler fails on the new configuration, but not on the live one.
    Unplannable {
        reason: String,
    },
    FencesNode {
        node: String,
        reason: String,
    },
    /// These nodes would lose their last fence device.
    FenceDeviceLost {
        names: Vec<String>,
    },
    /// A cluster option would disable a site-wide protection.
    ProtectionDisabled {
        protection: SiteSafeguard,
    },
    /// All running instances of these resources would stop.
    StopsResources {
        resources: Vec<String>,
        cause: StopCause,
    },
    /// Running resources would be interrupted by a restart, a move or a demotion.
    InterruptsResources {
        resources: Vec<String>,
    },
    /// The configuration of a ticket's resources is risky but allowed. For example, their stops may
    /// take longer than the ticket's stop budget.
    Warning(Finding),
    /// A resource of a ticket with automatic takeover could outlive the lease: killing its cgroup
    /// does not end all its effects, and nothing else protects against that.
    Uncontained(Finding),
    /// These resource agents are not installed on the machine that ran the check, so the parameters
    /// of their resources could not be validated.
    AgentsNotInstalled {
        agents: Vec<String>,
    },
    /// A resource's definition does not match its agent's metadata. This crate cannot run agents,
    /// so the program that submits the configuration performs this check, with
    /// `tierce_cib::agents`.
    AgentMismatch {
        /// Describes the mismatch, and gives its line number in the configuration file.
        message: String,
    },
    /// A new or changed duration cannot be parsed.
    InvalidDuration {
        /// Names the element and its invalid value, and gives examples of valid durations.
        message: String,
    },
    /// The change adds something that the nodes do not carry out, such as a remote node.
    Unsupported {
        /// Names the element and the reason.
        message: String,
        remedy: String,
    },
    /// The change adds a setting that is harmless, but has no effect on these nodes.
    NoEffect {
        /// Names the element and the reason.
        message: String,
    },
    /// The option `cluster-name` would change, and rules depend on it.
    ClusterRenamed {
        old: String,
        new: String,
    },
}

/// A site-wide safeguard that a cluster option can disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteSafeguard {
    /// `stonith-enabled`: lost nodes are switched off before others take over.
    Fencing,
    /// Nodes without quorum start no resources, unless `no-quorum-policy` is `ignore`.
    Quorum,
    /// Failed resources are recovered, unless `maintenance-mode` is set.
    Recovery,
}

impl SiteSafeguard {
    pub(super) const ALL: [Self; 3] = [Self::Fencing, Self::Quorum, Self::Recovery];

    pub(super) fn is_disabled_in(self, doc: &Document, now: Moment) -> bool {
        let context = RuleContext { now: Some(now), ..RuleContext::default() };
        let options = ClusterOptions::from_document(doc, &IdIndex::new(doc), &context);
        match self {
            Self::Fencing => !values::is_true(options.get("fencing-enabled")),
            Self::Quorum => options
                .get("no-quorum-policy")
                .is_some_and(|policy| policy.eq_ignore_ascii_case("ignore")),
            Self::Recovery => values::is_true(options.get("maintenance-mode")),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopCause {
    /// The change names the resource or edits its node, or does so for a resource that it cannot
    /// run without. Or the change ends a maintenance that has held the stop back.
    DirectChange,
    /// Nothing in the change mentions the resource, so the stop is probably unintended.
    SideEffect,
    /// The new configuration deletes more than half of all running resources, including this one.
    /// That suggests that the wrong file was pushed.
    MassRemoval,
}

impl Consequence {
    /// True if the consequence is probably unintended, so that the site accepts the configuration
    /// only with `--force`, if at all.
    pub fn blocks_unforced_push(&self) -> bool {
        match self {
            Self::MissingNodes { .. }
            | Self::NoTicket { .. }
            | Self::ProtectionDisabled { protection: SiteSafeguard::Recovery }
            | Self::InterruptsResources { .. }
            | Self::AgentsNotInstalled { .. }
            | Self::Warning(_)
            | Self::NoEffect { .. }
            | Self::StopsResources { cause: StopCause::DirectChange, .. } => false,
            Self::UnknownNodes { .. }
            | Self::SwappedNodeIds { .. }
            | Self::OutdatedVersion { .. }
            | Self::TicketDependencyLost { .. }
            | Self::Unplannable { .. }
            | Self::FencesNode { .. }
            | Self::FenceDeviceLost { .. }
            | Self::ProtectionDisabled { .. }
            | Self::AgentMismatch { .. }
            | Self::Uncontained(_)
            | Self::InvalidDuration { .. }
            | Self::Unsupported { .. }
            | Self::ClusterRenamed { .. }
            | Self::StopsResources { .. } => true,
        }
    }

    /// True if the configuration is refused even with `--force`, because the site could not accept
    /// a ticket grant under it, or would not carry it out.
    pub fn blocks_forced_push(&self) -> bool {
        matches!(self, Self::Uncontained(_) | Self::Unsupported { .. })
    }

    /// True if this consequence also blocks a patch, which is a single edit made by a command. A
    /// patch cannot be forced, so fewer consequences block it than block a push.
    pub(super) fn blocks_patch(&self) -> bool {
        matches!(
            self,
            Self::UnknownNodes { .. }
                | Self::SwappedNodeIds { .. }
                | Self::TicketDependencyLost { .. }
                | Self::InvalidDuration { .. }
                | Self::Unsupported { .. }
        )
    }

    pub fn describe_outcome_if_forced(&self) -> String {
        match self {
            Self::UnknownNodes { names, .. } => {
                format!("{} left out", join_names_with_is_or_are(names))
            }
            Self::MissingNodes { names } => {
                format!("{} kept as it is", join_names_with_is_or_are(names))
            }
            Self::SwappedNodeIds { names } => {
                format!(
                    "{} matched by name and given its correct id",
                    join_names_with_is_or_are(names)
                )
            }
            Self::OutdatedVersion { live_version: live, .. } => {
                format!("all changes up to {live} are undone")
            }
            Self::TicketDependencyLost { resources, .. } => {
                format!("{} run here, whoever has the ticket", join_names(resources))
            }
            Self::NoTicket { resources } => format!("{} run at every site", join_names(resources)),
            Self::Unplannable { .. } => "the site stops managing all resources".to_owned(),
            Self::FencesNode { node, .. } => format!("{node} is switched off"),
            Self::FenceDeviceLost { names } => {
                format!(
                    "resources on {} cannot be recovered after a node failure",
                    join_names(names)
                )
            }
            Self::ProtectionDisabled { protection } => match protection {
                SiteSafeguard::Fencing => "two nodes can run the same resource".to_owned(),
                SiteSafeguard::Quorum => {
                    "two halves of the site can run the same resource".to_owned()
                }
                SiteSafeguard::Recovery => "a resource that fails stays down".to_owned(),
            },
            Self::StopsResources { resources, .. } => {
                format!("{} stopped", join_names_with_is_or_are(resources))
            }
            Self::InterruptsResources { resources } => {
                format!("{} interrupted", join_names_with_is_or_are(resources))
            }
            Self::Warning(finding) => finding.text.clone(),
            Self::Uncontained(_) => "a resource may outlast its lease".to_owned(),
            Self::AgentsNotInstalled { .. } => {
                "resources that use these agents cannot start on this machine".to_owned()
            }
            Self::AgentMismatch { .. } => {
                "the resource may fail to start, or run with unintended settings".to_owned()
            }
            Self::InvalidDuration { .. } => "the default applies instead".to_owned(),
            Self::Unsupported { .. } | Self::NoEffect { .. } => "the nodes ignore it".to_owned(),
            Self::ClusterRenamed { new, .. } => format!("rules choose the values for {new}"),
        }
    }
}

fn join_names(names: &[String]) -> String {
    names.join(", ")
}

fn join_names_with_is_or_are(names: &[String]) -> String {
    format!("{} {}", join_names(names), if names.len() == 1 { "is" } else { "are each" })
}

impl fmt::Display for Consequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownNodes { names, site_nodes } => write!(
                f,
                "this site has no node {}; its nodes are {}: is this the file of another site?",
                names.join(", no "),
                join_names(site_nodes)
            ),
            Self::MissingNodes { names } => {
                write!(f, "the file does not have {}, which this site has", join_names(names))
            }
            Self::SwappedNodeIds { names } => write!(
                f,
                "{}: their ids belong to other nodes of this site; were names swapped?",
                join_names(names)
            ),
            Self::OutdatedVersion { file_version: Some(file), live_version: live } => write!(
                f,
                "the file was made from version {file}, and the site has {live}: somebody has \
                 changed it since; export it again ({}), or --force",
                Tierce::CibShow
            ),
            Self::OutdatedVersion { file_version: None, live_version: live } => write!(
                f,
                "the file does not say from which version it was made, and the site has {live}; \
                 begin with {}, or --force",
                Tierce::CibShow
            ),
            Self::TicketDependencyLost { resources, ticket, other_tickets }
                if !other_tickets.is_empty() =>
            {
                write!(
                    f,
                    "{} would run with the ticket {} instead of {ticket}; if that is meant, \
                     every site needs the same change, or two sites can run it",
                    join_names(resources),
                    join_names(other_tickets)
                )
            }
            Self::TicketDependencyLost { resources, ticket, .. } => write!(
                f,
                "{} would run without the ticket {ticket}, also while another site runs it; keep \
                 its rsc_ticket, with the same role and loss-policy",
                join_names(resources)
            ),
            Self::NoTicket { resources } => write!(
                f,
                "no ticket holds {}: each site that has such a configuration runs it all the time",
                join_names(resources)
            ),
            Self::Unplannable { reason } => {
                write!(f, "the scheduler cannot use this configuration: {reason}")
            }
            Self::FencesNode { node, reason } => {
                write!(f, "{node} would be switched off: {reason}")
            }
            Self::FenceDeviceLost { names } => {
                write!(f, "no fence device would cover {} any more", join_names(names))
            }
            Self::ProtectionDisabled { protection } => f.write_str(match protection {
                SiteSafeguard::Fencing => {
                    "stonith-enabled=false: a node that is lost would not be switched off before \
                     another one takes over"
                }
                SiteSafeguard::Quorum => {
                    "no-quorum-policy=ignore: if the site splits, each half would run everything"
                }
                SiteSafeguard::Recovery => {
                    "maintenance-mode=true: the site would start, stop and recover nothing"
                }
            }),
            Self::StopsResources { resources, cause: StopCause::DirectChange } => {
                write!(f, "{} would stop", join_names(resources))
            }
            Self::StopsResources { resources, cause: StopCause::SideEffect } => write!(
                f,
                "{} would stop, although the change does not mention it",
                join_names(resources)
            ),
            Self::StopsResources { resources, cause: StopCause::MassRemoval } => write!(
                f,
                "{} would stop, because the file does not have it: that is most of what runs here",
                join_names(resources)
            ),
            Self::InterruptsResources { resources } => {
                write!(f, "{} would be restarted or moved", join_names(resources))
            }
            Self::Warning(finding) | Self::Uncontained(finding) => finding.fmt(f),
            Self::AgentsNotInstalled { agents } => {
                write!(
                    f,
                    "{} not on this machine: its resources were not checked",
                    join_names_with_is_or_are(agents)
                )
            }
            Self::AgentMismatch { message }
            | Self::InvalidDuration { message }
            | Self::NoEffect { message } => f.write_str(message),
            Self::Unsupported { message, remedy } => write!(f, "{message}; {remedy}"),
            Self::ClusterRenamed { old, new } => write!(
                f,
                "cluster-name would change from {old} to {new}, and rules depend on it: is this \
                 the file of another site?"
            ),
        }
    }
}
