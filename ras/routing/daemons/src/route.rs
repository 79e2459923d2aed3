//! Daemon-independent types for routes, export reports and preflight results.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use crate::error::RouterError;
use crate::limits::MAX_COMMUNITIES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub prefix: IpNet,
    /// The BGP MED or the OSPF type 2 external metric. A newer ticket term has a lower value, which
    /// routers prefer.
    pub metric: u32,
    /// The next hop, if it is not the router itself.
    pub next_hop: Option<IpAddr>,
    /// BGP communities (RFC 1997), each with the AS number in its upper 16 bits.
    pub communities: Vec<u32>,
}

impl Route {
    /// A route to this router, without communities.
    pub fn new(prefix: IpNet, metric: u32) -> Self {
        Self { prefix, metric, next_hop: None, communities: Vec::new() }
    }

    /// Checks only the rules that apply to all daemons.
    pub(crate) fn validate(&self) -> Result<(), RouterError> {
        validate_prefix(self.prefix)?;
        let invalid = |message: String| Err(RouterError::InvalidInput { reason: message });
        if self.communities.len() > MAX_COMMUNITIES {
            return invalid(format!("more than {MAX_COMMUNITIES} communities on {}", self.prefix));
        }
        match self.next_hop {
            Some(hop) if hop.is_ipv4() != self.prefix.addr().is_ipv4() => {
                invalid(format!("next hop {hop} is not in the address family of {}", self.prefix))
            }
            _ => Ok(()),
        }
    }
}

/// Refuses a prefix with host bits set, because the daemons do not agree on what such a prefix
/// means.
pub(crate) fn validate_prefix(prefix: IpNet) -> Result<(), RouterError> {
    if prefix.trunc() == prefix {
        return Ok(());
    }
    let message = format!("{prefix} has host bits set (did you mean {}?)", prefix.trunc());
    Err(RouterError::InvalidInput { reason: message })
}

/// Uses the usual notation (`65001:7`), separated by spaces.
pub(crate) fn format_communities(route: &Route) -> String {
    let pairs = route.communities.iter().map(|c| format!("{}:{}", c >> 16, c & 0xffff));
    pairs.collect::<Vec<_>>().join(" ")
}

/// An IPv6 route to an IPv4 neighbour needs an explicit next hop, because the local end of that
/// session is not an IPv6 address.
pub(crate) fn validate_implicit_next_hop<'a>(
    daemon: &'static str,
    prefix: IpNet,
    mut neighbours: impl Iterator<Item = &'a str>,
) -> Result<(), RouterError> {
    match neighbours.find(|name| name.parse::<Ipv4Addr>().is_ok()) {
        Some(neighbour) if !prefix.addr().is_ipv4() => {
            let message = format!("{prefix} without a next hop to {neighbour}");
            Err(RouterError::Unsupported {
                daemon,
                feature: message,
                remedy: "give the route a next hop",
            })
        }
        _ => Ok(()),
    }
}

/// Returns true if an established BGP session cannot carry IPv4 or IPv6, given whether the
/// neighbour offers that family or any. One that offers none speaks IPv4 (RFC 4271).
pub(crate) fn is_family_declined(is_ipv4: bool, offers_family: bool, offers_any: bool) -> bool {
    !offers_family && (offers_any || !is_ipv4)
}

/// The advertisement state of one prefix at each of the daemon's neighbours.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExportReport {
    /// Includes neighbours that are down.
    pub peers: Vec<PeerExportStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerExportStatus {
    /// An address, router id or session name, depending on the daemon.
    pub name: String,
    /// BGP: the session is established. OSPF: the adjacency is full.
    pub is_up: bool,
    /// `None` if the prefix is not advertised to this peer.
    pub advertised_metric: Option<u32>,
}

impl ExportReport {
    pub fn count_peers_up(&self) -> usize {
        self.peers.iter().filter(|peer| peer.is_up).count()
    }

    pub fn has_advertised_route(&self) -> bool {
        self.peers.iter().any(|peer| peer.is_up && peer.advertised_metric.is_some())
    }

    /// Ignores peers that are down.
    pub fn count_peers_with_metric(&self, metric: u32) -> usize {
        self.peers
            .iter()
            .filter(|peer| peer.is_up && peer.advertised_metric == Some(metric))
            .count()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreflightAssessment {
    pub check: PreflightCheck,
    pub grade: PreflightGrade,
    pub message: String,
    /// Empty if the grade is `Good`.
    pub remedy: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PreflightCheck {
    /// The daemon answers, and is a version that this crate knows.
    Version,
    /// The daemon's configuration has the lines that announcing requires.
    Configuration,
    /// The daemon has at least one neighbour, and all of its neighbours are up.
    Peers,
    /// The LSAs of the daemon and of a full OSPF neighbour describe the same link. It also fails
    /// for a few seconds after an adjacency has formed.
    Topology,
    /// The daemon does not request graceful restart, which would make its neighbours keep the route
    /// of a dead site.
    GracefulRestart,
    /// The outbound filter accepts the prefix.
    ExportPolicy,
    /// The outbound filter passes the term on as the route's metric.
    Metric,
    /// The daemon has ended the phase after its start in which it sends nothing.
    UpdateDelay,
    /// Neither a timer nor a busy helper of the daemon holds an announcement back.
    AnnouncementDelay,
    /// The daemon will send the prefix only if an address with its prefix length appears. The grade
    /// is `Good`, because only the caller knows which addresses it will add.
    NeedsConnectedRoute,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PreflightGrade {
    Good,
    /// The switch-over should work, but it may be degraded, or the check could not confirm it.
    Weak,
    /// The switch-over will fail, or a dead site's route will linger.
    Bad,
}

impl PreflightAssessment {
    pub(crate) fn good(check: PreflightCheck, message: impl Into<String>) -> Self {
        Self { check, grade: PreflightGrade::Good, message: message.into(), remedy: String::new() }
    }

    pub(crate) fn weak(
        check: PreflightCheck,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { check, grade: PreflightGrade::Weak, message: message.into(), remedy: remedy.into() }
    }

    pub(crate) fn bad(
        check: PreflightCheck,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { check, grade: PreflightGrade::Bad, message: message.into(), remedy: remedy.into() }
    }

    pub(crate) fn one_way_ospf_links() -> Self {
        Self::bad(
            PreflightCheck::Topology,
            "no OSPF router uses the routes of this site: no full neighbour's LSA has a link back",
            "compare the network types, and check the path to the designated router",
        )
    }

    /// Returns one assessment per peer that is down, or a single summary if none is.
    pub(crate) fn from_peer_states(report: &ExportReport) -> Vec<Self> {
        let down: Vec<_> = report.peers.iter().filter(|peer| !peer.is_up).collect();
        let remedy = "compare both ends' address and password, and BGP's AS and port, or OSPF's \
                      area and timers";
        if report.count_peers_up() == 0 && down.is_empty() {
            let message = "there are no neighbours for the address family";
            return vec![Self::bad(
                PreflightCheck::Peers,
                message,
                "configure and activate one at both ends, or correct the names",
            )];
        }
        if down.is_empty() {
            return vec![Self::good(
                PreflightCheck::Peers,
                format!("{} up, none down", report.count_peers_up()),
            )];
        }
        let grade =
            if report.count_peers_up() == 0 { PreflightGrade::Bad } else { PreflightGrade::Weak };
        let message = |peer: &&PeerExportStatus| format!("{} is down", peer.name);
        let to_assessment = |message| Self {
            check: PreflightCheck::Peers,
            grade,
            message,
            remedy: remedy.to_owned(),
        };
        down.iter().map(message).map(to_assessment).collect()
    }
}

impl fmt::Display for PreflightAssessment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grade = match self.grade {
            PreflightGrade::Good => "good",
            PreflightGrade::Weak => "weak",
            PreflightGrade::Bad => "bad",
        };
        write!(f, "{grade}: {}", self.message)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validate_rejects_host_bits_wrong_family_and_excess_communities() {
        let route = |prefix: &str| Route::new(prefix.parse().unwrap(), 1);
        assert_eq!(route("192.0.2.10/32").validate(), Ok(()));
        assert!(route("192.0.2.10/24").validate().is_err());
        let mut other = route("2001:db8::/48");
        other.next_hop = Some("192.0.2.1".parse().unwrap());
        assert!(other.validate().is_err());
        let mut many = route("192.0.2.10/32");
        many.communities = vec![1; MAX_COMMUNITIES + 1];
        assert!(many.validate().is_err());
    }

    #[test]
    fn down_peer_is_not_counted_as_having_metric() {
        let peer = |up, metric| PeerExportStatus {
            name: String::new(),
            is_up: up,
            advertised_metric: metric,
        };
        let peers = vec![peer(true, Some(7)), peer(false, Some(7)), peer(true, None)];
        let report = ExportReport { peers };
        assert_eq!(
            (
                report.count_peers_up(),
                report.count_peers_with_metric(7),
                report.count_peers_with_metric(8)
            ),
            (2, 1, 0)
        );
    }
}
