//! The state of a route and of its sessions, in one form for all backends.

use std::fmt;
use std::time::Instant;

use tierce_bgp::anomaly::suggest_remedy;
use tierce_bgp::{DownReason, IpNet, PeerAddress, RouteRole, SpeakerState};
use tierce_ospf::{FloodState, NeighbourState, TopologyState};
use tierce_routing_daemons::{ExportReport, PreflightAssessment, PreflightCheck, PreflightGrade};

use crate::backend::{Advertisement, Backend, require_ipv4};
use crate::drift::RouteDrift;

/// The state of one prefix at all peers.
#[derive(Clone, Debug, Default)]
pub struct RouteStatus {
    /// All known peers, including those that are down.
    pub peers: Vec<Peer>,
    pub diagnostics: Vec<Diagnostic>,
}

/// A neighbouring router, as seen for one prefix.
#[derive(Clone, Debug)]
pub struct Peer {
    /// An address and port, a router id, or a daemon's name for the session.
    pub name: String,
    pub session: SessionState,
    /// `None` if the prefix is not advertised to this peer.
    pub advertised_metric: Option<u32>,
}

/// The `Display` form is shown to operators.
#[derive(Clone, Debug)]
pub enum SessionState {
    /// The first connection attempt is still in progress.
    Connecting,
    /// Holds the reason if the backend is the built-in BGP speaker. Routing daemons report none.
    Down(Option<DownReason>),
    /// Holds the role (holder, standby or draining) in which the built-in BGP speaker has sent the
    /// prefix. `None` if it has not sent the prefix, or if the backend is a routing daemon.
    Up(Option<RouteRole>),
    /// The BGP session is established, but not for the prefix's address family.
    FamilyNotNegotiated,
    /// A neighbour of our OSPF speaker.
    Ospf {
        state: NeighbourState,
        /// True once all adjacent neighbours have acknowledged the prefix's current LSA.
        is_lsa_acknowledged: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Diagnostic {
    /// `Bad` means that a switch-over would fail.
    pub grade: PreflightGrade,
    pub subject: DiagnosticSubject,
    /// A description for operators, with the next step if there is one.
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiagnosticSubject {
    /// The backend as a whole.
    Backend,
    /// The peer with this [`Peer::name`].
    Peer(String),
    /// BFD stays down although its BGP session is up.
    Bfd,
    /// An OSPF neighbour is full, but the area's topology has no path to this site.
    Topology,
    /// One aspect of a routing daemon.
    Daemon(PreflightCheck),
    /// A repair of a routing daemon's route has not helped, or the OSPF speaker refuses a route.
    Drift(RouteDrift),
    /// A routing daemon may run, but has not told the state of its sessions.
    Query,
    /// The route or an OSPF adjacency is new, and it is too early to tell whether routers use it.
    PendingExport,
}

impl Diagnostic {
    pub(crate) fn new(grade: PreflightGrade, text: impl fmt::Display) -> Self {
        Self { grade, subject: DiagnosticSubject::Backend, text: text.to_string() }
    }

    pub(crate) fn for_peer(
        peer: &PeerAddress,
        grade: PreflightGrade,
        text: impl fmt::Display,
    ) -> Self {
        Self { subject: DiagnosticSubject::Peer(peer.to_string()), ..Self::new(grade, text) }
    }
}

impl Peer {
    /// An OSPF neighbour counts as up only in state Full.
    pub fn is_up(&self) -> bool {
        matches!(
            self.session,
            SessionState::Up(_) | SessionState::Ospf { state: NeighbourState::Full, .. }
        )
    }

    /// Returns false for an OSPF neighbour in state 2-Way. Such a neighbour gets its routes from
    /// the designated router, not from this host.
    pub fn exchanges_routes(&self) -> bool {
        !matches!(self.session, SessionState::Ospf { state: NeighbourState::TwoWay, .. })
    }

    /// Compares the role and metric sent to this peer with those that `backend` derives from
    /// `expected`. Always false for `Withdrawn`.
    pub fn has_expected_route(
        &self,
        backend: &Backend,
        prefix: IpNet,
        expected: Advertisement,
    ) -> bool {
        let role = match expected {
            Advertisement::Withdrawn => return false,
            Advertisement::Standby => RouteRole::Standby,
            Advertisement::Holder(_) => RouteRole::Holder,
            Advertisement::Draining(_) => RouteRole::Draining,
        };
        let delivered = match self.session {
            SessionState::Up(sent) => sent.is_none_or(|sent| sent == role),
            SessionState::Ospf { is_lsa_acknowledged: acknowledged, .. } => {
                acknowledged && self.is_up()
            }
            SessionState::Connecting
            | SessionState::Down(_)
            | SessionState::FamilyNotNegotiated => false,
        };
        delivered
            && self.advertised_metric.is_some()
            && self.advertised_metric == backend.expected_metric(prefix, expected)
    }
}

impl fmt::Display for SessionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FamilyNotNegotiated => f.write_str("the router lacks the address family"),
            Self::Connecting => f.write_str("connecting"),
            Self::Down(None) => f.write_str("down"),
            Self::Down(Some(reason)) => write!(f, "down: {reason}; {}", suggest_remedy(reason)),
            Self::Up(None) => f.write_str("up"),
            Self::Up(Some(role)) => role.fmt(f),
            Self::Ospf { state, .. } => f.write_str(&format!("{state:?}").to_lowercase()),
        }
    }
}

impl RouteStatus {
    /// Returns true if a session is up, no peer has `metric`, and no check has judged that yet.
    pub(crate) fn awaits_export(&self, metric: u32) -> bool {
        let is_verdict = |d: &Diagnostic| match d.subject {
            DiagnosticSubject::Drift(_) => true,
            DiagnosticSubject::Daemon(PreflightCheck::Metric) => d.grade == PreflightGrade::Bad,
            _ => false,
        };
        self.peers.iter().any(Peer::is_up)
            && !self.peers.iter().any(|p| p.is_up() && p.advertised_metric == Some(metric))
            && !self.diagnostics.iter().any(is_verdict)
    }

    pub(crate) fn from_bgp(
        speakers: Vec<(PeerAddress, tierce_bgp::SpeakerStatus)>,
        prefix: IpNet,
    ) -> Self {
        let mut status = Self::default();
        for (peer, speaker) in speakers {
            let bfd_down = speaker.bfd_down_anomaly(Instant::now());
            status.diagnostics.extend(bfd_down.map(|anomaly| Diagnostic {
                grade: PreflightGrade::Weak,
                subject: DiagnosticSubject::Bfd,
                text: format!("router {peer}: {anomaly}"),
            }));
            if speaker.has_pending_settings {
                let text = "the session keeps its old settings until the router ends it, or until \
                            this site serves none of its routes";
                status.diagnostics.push(Diagnostic::for_peer(&peer, PreflightGrade::Weak, text));
            }
            let problems = speaker.anomalies.iter().filter(|finding| finding.is_problem());
            status
                .diagnostics
                .extend(problems.map(|p| Diagnostic::for_peer(&peer, PreflightGrade::Weak, p)));
            let offer = speaker.advertised_routes.get(&prefix);
            let lacks_family = speaker.negotiated_params.is_some_and(|peer| match prefix {
                IpNet::V4(_) => !peer.supports_ipv4,
                IpNet::V6(_) => !peer.supports_ipv6,
            });
            let session = match (speaker.state, speaker.last_down_reason) {
                _ if lacks_family => SessionState::FamilyNotNegotiated,
                (SpeakerState::Established, _) => SessionState::Up(offer.map(|offer| offer.role)),
                (_, None) => SessionState::Connecting,
                (_, reason) => SessionState::Down(reason),
            };
            let metric = offer.map(|offer| offer.med.0);
            status.peers.push(Peer { name: peer.to_string(), session, advertised_metric: metric });
        }
        status
    }

    pub(crate) fn from_ospf(speaker: &tierce_ospf::SpeakerStatus, prefix: IpNet) -> Self {
        let errors =
            speaker.link_error.iter().map(|error| Diagnostic::new(PreflightGrade::Bad, error));
        let route = require_ipv4(prefix).ok().and_then(|prefix| speaker.announcements.get(&prefix));
        let anomalies = speaker.anomalies.iter().map(|anomaly| {
            if route.is_none() && anomaly.prefix().map(IpNet::V4) == Some(prefix) {
                let subject = DiagnosticSubject::Drift(RouteDrift::Missing);
                Diagnostic { subject, ..Diagnostic::new(PreflightGrade::Bad, anomaly) }
            } else {
                Diagnostic::new(PreflightGrade::Weak, anomaly)
            }
        });
        let mut diagnostics: Vec<_> = errors.chain(anomalies).collect();
        match speaker.topology {
            TopologyState::Consistent => {}
            TopologyState::Converging => diagnostics.push(Diagnostic {
                grade: PreflightGrade::Good,
                subject: DiagnosticSubject::PendingExport,
                text: "the OSPF neighbours do not agree on the designated router yet".to_owned(),
            }),
            TopologyState::Faulty(fault) => diagnostics.push(Diagnostic {
                grade: PreflightGrade::Bad,
                subject: DiagnosticSubject::Topology,
                text: format!("no OSPF router uses the routes of this site: {fault}"),
            }),
        }
        if speaker.neighbours.is_empty() && speaker.link_error.is_none() {
            diagnostics.push(Diagnostic::new(PreflightGrade::Bad, "no OSPF neighbour answers"));
        }
        let acknowledged = route.is_some_and(|route| route.flood_state == FloodState::Acknowledged);
        let peers = speaker.neighbours.iter().map(|(id, neighbour)| Peer {
            name: id.to_string(),
            session: SessionState::Ospf {
                state: neighbour.state,
                is_lsa_acknowledged: acknowledged,
            },
            advertised_metric: route
                .filter(|_| neighbour.state == NeighbourState::Full)
                .map(|r| r.metric.0),
        });
        Self { peers: peers.collect(), diagnostics }
    }

    pub(crate) fn from_daemon(report: ExportReport, findings: &[PreflightAssessment]) -> Self {
        let peers = report.peers.into_iter().map(|peer| Peer {
            name: peer.name,
            session: if peer.is_up { SessionState::Up(None) } else { SessionState::Down(None) },
            advertised_metric: peer.advertised_metric,
        });
        let diagnostics = findings.iter().map(|finding| Diagnostic {
            grade: finding.grade,
            subject: match finding.check {
                PreflightCheck::Topology => DiagnosticSubject::Topology,
                check => DiagnosticSubject::Daemon(check),
            },
            text: match finding.grade {
                PreflightGrade::Good => finding.message.clone(),
                PreflightGrade::Weak | PreflightGrade::Bad => {
                    format!("{}; {}", finding.message, finding.remedy)
                }
            },
        });
        Self { peers: peers.collect(), diagnostics: diagnostics.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_session_shows_the_next_step() {
        let text = SessionState::Down(Some(DownReason::HoldTimerExpired)).to_string();
        assert!(text.contains("check the router's load"), "{text}");
    }
}
