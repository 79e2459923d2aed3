//! Speaker settings and their validation.

use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;

use crate::error::OspfError;
use crate::limits::{
    DEFAULT_DEAD_INTERVAL, DEFAULT_HELLO_INTERVAL, MIN_LS_INTERVAL, MIN_LSA_ARRIVAL_GAP,
};
use crate::metric::{Metric, MetricScale, OspfTerm};
use crate::wire::auth::OspfAuthKey;
use crate::wire::{OPTION_E, OPTION_N};

/// The OSPF network type. All routers on the link must use the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkKind {
    /// One router at the other end.
    PointToPoint,
    /// The link has any number of routers, which elect a designated router. This host is never
    /// elected.
    Broadcast,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AreaKind {
    Normal,
    /// Does not allow external routes, so prefixes must be announced as stub links.
    Stub,
    /// Allows only type 7 external LSAs, which this speaker does not support.
    Nssa,
}

/// How prefixes are announced. All sites of a ticket must use the same: routers prefer a stub link
/// to any external route, whatever the metrics say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnnounceMethod {
    /// As external routes with a metric of type 2. That metric outweighs any path cost within OSPF,
    /// so the newer term wins wherever its site is.
    External {
        /// Route tag, for the routers' filters.
        tag: u32,
    },
    /// As stub links of this host, for areas without external routes. The path cost to the site is
    /// added to the metric.
    StubLink {
        /// The decrease of the metric per term. It must exceed the highest path cost between two
        /// sites, or a newer term will not always win. Only 65,535 / `metric_step` terms above the
        /// base term have a metric.
        metric_step: u16,
    },
}

/// One speaker's settings: one interface, one area.
#[derive(Debug, Clone)]
pub struct OspfConfig {
    pub interface: String,
    /// Defaults to the host's own IPv4 address on the interface.
    pub address: Option<Ipv4Addr>,
    /// Must be unique in the whole routing domain.
    pub router_id: Ipv4Addr,
    pub area: Ipv4Addr,
    pub area_kind: AreaKind,
    pub network_kind: NetworkKind,
    /// The time between two hellos, which must be the same on the whole link. For less than a
    /// second, the routers need a special setting (FRR: `dead-interval minimal hello-multiplier`).
    pub hello_interval: Duration,
    /// A neighbour that is silent for this long counts as dead, and so does this host at the
    /// routers. It must be the same on the whole link, in whole seconds.
    pub dead_interval: Duration,
    pub announce_method: AnnounceMethod,
    /// Metrics count down from this term: it gets the highest (worst) metric, and each newer term
    /// gets a lower one. It must be the same at all sites.
    pub base_term: OspfTerm,
    /// The link's keys. The first signs, and all are accepted. Empty means no authentication.
    pub auth_keys: Vec<OspfAuthKey>,
    /// The minimum time between two changes of one LSA. The first change is never delayed. RFC 2328
    /// wants 5 s. Less is safe if the link's routers have `MinLSArrival` at 1 s or below.
    pub min_ls_interval: Duration,
}

impl OspfConfig {
    /// Settings for a point-to-point link in area 0.0.0.0, with the routers' usual intervals.
    pub fn new(interface: &str, router_id: Ipv4Addr) -> Self {
        Self {
            interface: interface.to_owned(),
            address: None,
            router_id,
            area: Ipv4Addr::UNSPECIFIED,
            area_kind: AreaKind::Normal,
            network_kind: NetworkKind::PointToPoint,
            hello_interval: DEFAULT_HELLO_INTERVAL,
            dead_interval: DEFAULT_DEAD_INTERVAL,
            announce_method: AnnounceMethod::External { tag: 0 },
            base_term: OspfTerm(0),
            auth_keys: Vec::new(),
            min_ls_interval: MIN_LS_INTERVAL,
        }
    }

    /// Catches settings that routers would reject silently.
    ///
    /// # Errors
    ///
    /// Returns `OspfError::InvalidConfig` if the interface or router id is unset, if the area type
    /// conflicts with the area or the method, or if the step or an interval is out of range.
    pub fn validate(&self) -> Result<(), OspfError> {
        let invalid = |reason: &str| Err(OspfError::InvalidConfig { reason: reason.into() });
        if self.interface.is_empty() {
            return invalid("no interface is named");
        }
        if self.router_id.is_unspecified() {
            return invalid("the router id is 0.0.0.0");
        }
        if self.area.is_unspecified() && self.area_kind != AreaKind::Normal {
            return invalid("area 0.0.0.0 is the backbone and can be neither stub nor NSSA");
        }
        match (self.announce_method, self.area_kind) {
            (AnnounceMethod::External { .. }, AreaKind::Stub) => {
                return invalid(
                    "a stub area does not allow external routes; announce with stub links",
                );
            }
            (AnnounceMethod::External { .. }, AreaKind::Nssa) => {
                return invalid(
                    "an NSSA takes external routes of type 7 only, which are not supported; \
                     announce by stub links",
                );
            }
            (AnnounceMethod::StubLink { metric_step: 0 }, _) => {
                return invalid("a step of 0 gives every term the same metric");
            }
            _ => {}
        }
        let (hello, dead) = (self.hello_interval, self.dead_interval);
        if dead.subsec_nanos() != 0 || !(1..=65_535).contains(&dead.as_secs()) {
            return invalid("the dead interval is not a whole number of seconds from 1 to 65535");
        }
        if hello < Duration::from_millis(20) || hello >= dead {
            return invalid("the hello interval is outside 20 ms to the dead interval");
        }
        if hello.as_secs() > 0 && hello.subsec_nanos() != 0 {
            return invalid("a hello interval above one second must be a whole number of seconds");
        }
        if self.min_ls_interval < MIN_LSA_ARRIVAL_GAP {
            return invalid("a change interval below 1.1 s loses changes: routers drop them");
        }
        Ok(())
    }

    /// Validates `prefix`, and scales `term` to the metric range of the configured method.
    ///
    /// # Errors
    ///
    /// Fails if `prefix` has host bits set or is not unicast, or if `term` is out of range.
    pub fn metric_for_term(&self, prefix: Ipv4Net, term: OspfTerm) -> Result<Metric, OspfError> {
        let invalid = |reason| Err(OspfError::BadPrefix { prefix, reason });
        if prefix != prefix.trunc() {
            return invalid("host bits are set");
        }
        let address = prefix.addr();
        let is_unspecified = address.is_unspecified() && prefix.prefix_len() > 0;
        if address.is_multicast()
            || address.is_broadcast()
            || address.is_loopback()
            || is_unspecified
        {
            return invalid("not a unicast prefix");
        }
        let (worst, step) = match self.announce_method {
            AnnounceMethod::External { .. } => (Metric::WORST_EXTERNAL, 1),
            AnnounceMethod::StubLink { metric_step: step } => (Metric::WORST_STUB, step),
        };
        MetricScale { base_term: self.base_term, worst_metric: worst, step_per_term: step }
            .metric_for_term(term)
    }

    /// The options that all routers of the area must agree on.
    pub(crate) fn area_option_bits(&self) -> u8 {
        match self.area_kind {
            AreaKind::Normal => OPTION_E,
            AreaKind::Stub => 0,
            AreaKind::Nssa => OPTION_N,
        }
    }

    /// The value for Hello packets, in which 0 stands for a sub-second interval.
    pub(crate) fn hello_interval_secs(&self) -> u16 {
        self.hello_interval.as_secs() as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_config() -> OspfConfig {
        OspfConfig::new("eth0", Ipv4Addr::new(10, 0, 0, 1))
    }

    #[test]
    fn validate_rejects_invalid_settings() {
        test_config().validate().unwrap();
        let error_for = |change: fn(&mut OspfConfig)| {
            let mut config = test_config();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        assert!(error_for(|config| config.router_id = Ipv4Addr::UNSPECIFIED).contains("router id"));
        assert!(error_for(|config| config.area_kind = AreaKind::Stub).contains("backbone"));
        assert!(
            error_for(|config| config.dead_interval = Duration::from_millis(1_500))
                .contains("dead")
        );
        assert!(error_for(|config| config.hello_interval = config.dead_interval).contains("hello"));
        assert!(error_for(|config| config.min_ls_interval = Duration::ZERO).contains("change"));
        assert!(
            error_for(|config| config.announce_method = AnnounceMethod::StubLink { metric_step: 0 })
                .contains("step")
        );
    }

    #[test]
    fn validate_rejects_external_routes_in_stub_and_nssa_areas() {
        let mut config = test_config();
        config.area = Ipv4Addr::new(0, 0, 0, 1);
        for (kind, word) in [(AreaKind::Stub, "stub area"), (AreaKind::Nssa, "NSSA")] {
            config.area_kind = kind;
            config.announce_method = AnnounceMethod::External { tag: 0 };
            assert!(config.validate().unwrap_err().to_string().contains(word));
            config.announce_method = AnnounceMethod::StubLink { metric_step: 100 };
            config.validate().unwrap();
        }
    }

    #[test]
    fn unroutable_prefixes_are_rejected() {
        let is_rejected =
            |text: &str| test_config().metric_for_term(text.parse().unwrap(), OspfTerm(1)).is_err();
        assert!(!is_rejected("192.0.2.10/32"));
        assert!(!is_rejected("0.0.0.0/0"));
        assert!(is_rejected("192.0.2.1/24"));
        assert!(is_rejected("224.0.0.1/32"));
        assert!(is_rejected("127.0.0.1/32"));
        assert!(is_rejected("255.255.255.255/32"));
    }
}
