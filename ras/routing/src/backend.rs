//! The settings of an announcer, and the metrics that follow from them. Nothing here does I/O.

use std::net::IpAddr;

use tierce_bgp::offer::GRACEFUL_SHUTDOWN_COMMUNITY;
use tierce_bgp::{BgpError, BgpTerm, IpNet, Ipv4Net, Med, SpeakerConfig, SpeakerGroup};
use tierce_ospf::{OspfConfig, OspfError, OspfTerm};
use tierce_routing_daemons::{DaemonSettings, Route, RouterError, RoutingProtocol};

/// The state of a prefix that the routers should see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Advertisement {
    /// The routers have no route to this site.
    #[default]
    Withdrawn,
    /// The route is announced with the worst metric, so that routers prefer the holder's route.
    /// Only BGP supports this.
    Standby,
    /// This site holds the ticket in this term. A newer term gives a better metric.
    Holder(u64),
    /// The route that was announced with this term is about to be withdrawn (RFC 8326). BGP only.
    Draining(u64),
}

#[derive(Debug, thiserror::Error)]
pub enum AnnounceError {
    #[error(transparent)]
    Bgp(#[from] BgpError),
    #[error(transparent)]
    Ospf(#[from] OspfError),
    /// The routing daemon has refused the request, or does not answer.
    #[error(transparent)]
    Daemon(#[from] RouterError),
    #[error("{0}: the OSPF speaker supports only IPv4")]
    OspfNeedsIpv4(IpNet),
    #[error("OSPF cannot mark a route as a standby or as draining; nothing was changed")]
    StandbyOrDrainNeedsBgp,
}

/// The mechanism that delivers routes to the routers.
#[derive(Clone, Debug)]
pub enum Backend {
    /// Built-in BGP speakers, one per peer (one to eight).
    Bgp(Vec<SpeakerConfig>),
    /// Our own OSPF speaker, on one interface.
    Ospf(OspfConfig),
    /// A routing daemon on this machine.
    Daemon(DaemonConfig),
}

impl Backend {
    /// Checks that the settings are valid and can carry `prefix`.
    ///
    /// # Errors
    ///
    /// Fails if a built-in speaker's settings are invalid, or if it cannot announce `prefix`.
    pub fn validate(&self, prefix: IpNet) -> Result<(), AnnounceError> {
        match self {
            Self::Bgp(configs) => {
                SpeakerGroup::validate(configs)?;
                if !configs.iter().any(|config| config.carries(prefix)) {
                    return Err(BgpError::NoNextHop { prefix }.into());
                }
                for config in configs.iter().filter(|config| config.carries(prefix)) {
                    config.checked_med_for_prefix(prefix, config.med_base.0)?;
                }
            }
            Self::Ospf(config) => {
                config.validate()?;
                config.metric_for_term(require_ipv4(prefix)?, config.base_term)?;
            }
            Self::Daemon(config) => {
                config.protocol.metric_for_term(config.base_term, config.base_term)?;
            }
        }
        Ok(())
    }

    /// Returns a short label for messages: "BGP", the OSPF interface, or the daemon's name.
    pub fn label(&self) -> &str {
        match self {
            Self::Bgp(_) => "BGP",
            Self::Ospf(config) => &config.interface,
            Self::Daemon(config) => config.daemon.name(),
        }
    }

    /// Returns the metric that peers should see, or `None` if they should see no route.
    pub(crate) fn expected_metric(
        &self,
        prefix: IpNet,
        advertisement: Advertisement,
    ) -> Option<u32> {
        use Advertisement::{Draining, Holder, Standby};
        match (self, advertisement) {
            (Self::Bgp(_), Standby) => Some(Med::WORST.0),
            (Self::Bgp(configs), Holder(term) | Draining(term)) => {
                Some(configs.first()?.med_base.med_for_term(BgpTerm(term)).ok()?.0)
            }
            (Self::Ospf(config), Holder(term)) => {
                Some(config.metric_for_term(require_ipv4(prefix).ok()?, OspfTerm(term)).ok()?.0)
            }
            (Self::Daemon(config), _) => {
                Some(config.build_route(prefix, advertisement).ok()??.metric)
            }
            _ => None,
        }
    }
}

/// A routing daemon, and the attributes of the routes that it gets.
#[derive(Clone, Debug)]
pub struct DaemonConfig {
    pub daemon: DaemonSettings,
    pub protocol: RoutingProtocol,
    /// Metrics count down from this term: it gets the highest (worst) metric, and each newer term
    /// gets a lower one. It must be the same at all sites.
    pub base_term: u64,
    /// Each route uses the first of these addresses that is in its prefix's family (IPv4 or IPv6).
    /// If there is none, the daemon chooses the next hop.
    pub next_hops: Vec<IpAddr>,
    pub bgp_communities: Vec<u32>,
}

impl DaemonConfig {
    /// Checks that the daemon can announce `prefix` with all configured attributes.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid. For an unsupported attribute, the error says where to set
    /// it instead.
    pub fn validate_attributes(&self, prefix: IpNet) -> Result<(), AnnounceError> {
        let route = self.build_route(prefix, Advertisement::Holder(self.base_term))?;
        Ok(route.map_or(Ok(()), |route| self.daemon.validate_route(&route))?)
    }

    /// Returns the route that the daemon should have, or `None` for a withdrawal.
    pub(crate) fn build_route(
        &self,
        prefix: IpNet,
        advertisement: Advertisement,
    ) -> Result<Option<Route>, AnnounceError> {
        use Advertisement::{Draining, Holder, Standby, Withdrawn};
        let metric = match (advertisement, self.protocol) {
            (Withdrawn, _) => return Ok(None),
            (Standby | Draining(_), RoutingProtocol::Ospf) => {
                return Err(AnnounceError::StandbyOrDrainNeedsBgp);
            }
            (Standby, RoutingProtocol::Bgp) => Med::WORST.0,
            (Holder(term) | Draining(term), protocol) => {
                protocol.metric_for_term(self.base_term, term)?
            }
        };
        let is_ipv4 = prefix.addr().is_ipv4();
        let next_hop = self.next_hops.iter().copied().find(|hop| hop.is_ipv4() == is_ipv4);
        let mut communities = self.bgp_communities.clone();
        communities
            .extend(matches!(advertisement, Draining(_)).then_some(GRACEFUL_SHUTDOWN_COMMUNITY));
        Ok(Some(Route { prefix, metric, next_hop, communities }))
    }
}

pub(crate) fn require_ipv4(prefix: IpNet) -> Result<Ipv4Net, AnnounceError> {
    match prefix {
        IpNet::V4(prefix) => Ok(prefix),
        IpNet::V6(_) => Err(AnnounceError::OspfNeedsIpv4(prefix)),
    }
}
