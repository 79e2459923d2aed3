//! Connection settings of each supported routing daemon, and the configuration that it requires.

use std::path::PathBuf;

use ipnet::IpNet;

use crate::error::RouterError;
use crate::limits::MAX_PROTOCOL_OR_MAP_NAME_LEN;
use crate::route::Route;
use crate::{bird, exabgp, frr, gobgp};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DaemonSettings {
    /// BIRD 2.
    Bird(BirdSettings),
    Frr(FrrSettings),
    /// GoBGP 3.
    GoBgp(GoBgpSettings),
    /// ExaBGP 4.2.
    ExaBgp(ExaBgpSettings),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RoutingProtocol {
    /// The term is encoded in the MED.
    Bgp,
    /// The term is encoded in the metric of a type 2 external route.
    Ospf,
}

impl RoutingProtocol {
    /// A newer term gets a lower, and thus better, metric. `base` is the term with the worst
    /// metric.
    ///
    /// # Errors
    ///
    /// Fails if `term` is below `base` or too far above it. The metric never wraps around.
    pub fn metric_for_term(self, base: u64, term: u64) -> Result<u32, RouterError> {
        let invalid = |message: String| RouterError::InvalidInput { reason: message };
        match self {
            Self::Bgp => {
                let med = tierce_bgp::MedBase(tierce_bgp::BgpTerm(base))
                    .med_for_term(tierce_bgp::BgpTerm(term));
                med.map(|med| med.0).map_err(|e| invalid(e.to_string()))
            }
            Self::Ospf => {
                let (base, worst) =
                    (tierce_ospf::OspfTerm(base), tierce_ospf::Metric::WORST_EXTERNAL);
                let scale = tierce_ospf::metric::MetricScale {
                    base_term: base,
                    worst_metric: worst,
                    step_per_term: 1,
                };
                let metric = scale.metric_for_term(tierce_ospf::OspfTerm(term));
                metric.map(|metric| metric.0).map_err(|e| invalid(e.to_string()))
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BirdSettings {
    /// The path of BIRD's control socket. Read-only access is enough.
    pub socket: PathBuf,
    pub protocol: RoutingProtocol,
    /// The BIRD protocol instances that face the neighbours. Empty selects all instances of
    /// `protocol`.
    pub protocol_names: Vec<String>,
    /// The kernel routing table through which routes are passed to BIRD. It must hold no other
    /// routes, and no policy routing rule may refer to it.
    pub kernel_table: u32,
    /// Selects the protocols that are bound to this VRF, unless `protocol_names` lists some.
    pub vrf: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrrSettings {
    /// Contains `bgpd.vty`, `ospfd.vty` and `ospf6d.vty`.
    pub socket_dir: PathBuf,
    pub protocol: RoutingProtocol,
    /// OSPF only: the route map of `redistribute connected`. Entries that Tierce did not create are
    /// preserved.
    pub route_map: String,
    /// The VRF of the BGP or OSPF instance. `None` is the default VRF.
    pub vrf: Option<String>,
    /// BGP only: one word that tells this client's routes from those of others that share bgpd.
    pub owner: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GoBgpSettings {
    /// The gRPC endpoint, such as `http://127.0.0.1:50051` or `unix:///run/gobgp.sock`.
    pub api_url: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExaBgpSettings {
    /// Path of both pipes without `.in` and `.out`.
    pub pipe_path_prefix: PathBuf,
}

impl Default for BirdSettings {
    fn default() -> Self {
        let socket = "/run/bird/bird.ctl".into();
        Self {
            socket,
            protocol: RoutingProtocol::Bgp,
            protocol_names: Vec::new(),
            kernel_table: 7_411,
            vrf: None,
        }
    }
}

impl Default for FrrSettings {
    fn default() -> Self {
        Self {
            socket_dir: "/run/frr".into(),
            protocol: RoutingProtocol::Bgp,
            route_map: "tierce".to_owned(),
            vrf: None,
            owner: None,
        }
    }
}

impl Default for GoBgpSettings {
    fn default() -> Self {
        Self { api_url: "http://127.0.0.1:50051".to_owned() }
    }
}

impl Default for ExaBgpSettings {
    fn default() -> Self {
        Self { pipe_path_prefix: "/run/exabgp/exabgp".into() }
    }
}

impl DaemonSettings {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Bird(_) => bird::DAEMON_NAME,
            Self::Frr(_) => frr::DAEMON_NAME,
            Self::GoBgp(_) => gobgp::DAEMON_NAME,
            Self::ExaBgp(_) => exabgp::DAEMON_NAME,
        }
    }

    /// The operator must add these lines to the daemon's configuration once, before any
    /// switch-over.
    pub fn required_config_lines(&self, prefix: IpNet) -> String {
        match self {
            Self::Bird(settings) => bird::required_config_lines(settings, prefix),
            Self::Frr(settings) => frr::required_config_lines(settings, prefix),
            Self::GoBgp(_) => gobgp::required_config_lines(prefix),
            Self::ExaBgp(settings) => exabgp::required_config_lines(settings, prefix),
        }
    }

    /// Removes the kernel route that BIRD would otherwise learn and announce at its next start. Use
    /// this to withdraw a route while BIRD is down. It does nothing for the other daemons, which
    /// forget their routes when they restart.
    ///
    /// # Errors
    ///
    /// Returns `RouterError::Kernel` if the netlink request fails.
    pub fn remove_kernel_route(&self, prefix: IpNet) -> Result<(), RouterError> {
        match self {
            Self::Bird(settings) => bird::remove_kernel_route(settings, prefix),
            Self::Frr(_) | Self::GoBgp(_) | Self::ExaBgp(_) => Ok(()),
        }
    }

    /// Withdraws `prefix` as far as that is possible without a response from the daemon. For
    /// ExaBGP, this bypasses the lock on its pipes, which a frozen process may hold.
    ///
    /// # Errors
    ///
    /// Fails if the kernel or ExaBGP's pipe refuses the request.
    pub fn send_unconfirmed_withdrawal(&self, prefix: IpNet) -> Result<(), RouterError> {
        match self {
            Self::ExaBgp(settings) => exabgp::send_unconfirmed_withdrawal(settings, prefix),
            _ => self.remove_kernel_route(prefix),
        }
    }

    /// Checks, without contacting the daemon, that it can carry all attributes of `route`.
    ///
    /// # Errors
    ///
    /// Fails if the settings or the route are invalid. For an unsupported attribute, the error says
    /// where to set it instead.
    pub fn validate_route(&self, route: &Route) -> Result<(), RouterError> {
        self.validate()?;
        route.validate()?;
        match self {
            Self::Bird(settings) => bird::reject_unsupported_route(route, settings.protocol),
            Self::Frr(settings) => frr::reject_unsupported_route(route, settings.protocol),
            Self::GoBgp(_) | Self::ExaBgp(_) => Ok(()),
        }
    }

    /// Rejects reserved kernel tables, and names that are not a single word. Such a name could
    /// inject commands into the daemon.
    pub(crate) fn validate(&self) -> Result<(), RouterError> {
        if let Self::Bird(BirdSettings { kernel_table: table @ (0 | 253..=255), .. }) = self {
            let message = format!("kernel table {table} is reserved for the system");
            return Err(RouterError::InvalidInput { reason: message });
        }
        let names: Vec<&str> = match self {
            Self::Bird(settings) => {
                settings.protocol_names.iter().chain(&settings.vrf).map(String::as_str).collect()
            }
            Self::Frr(settings) => {
                settings.vrf.iter().chain([&settings.route_map]).map(String::as_str).collect()
            }
            Self::GoBgp(_) | Self::ExaBgp(_) => Vec::new(),
        };
        let is_valid_name = |name: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
            !name.is_empty()
                && name.len() <= MAX_PROTOCOL_OR_MAP_NAME_LEN
                && name.chars().all(is_allowed)
        };
        match names.into_iter().find(|name| !is_valid_name(name)) {
            None => Ok(()),
            Some(name) => {
                let message = format!("{name:?} is not a valid protocol, route map or VRF name");
                Err(RouterError::InvalidInput { reason: message })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validate_rejects_unsafe_names_and_reserved_tables() {
        let frr = |map: &str| {
            DaemonSettings::Frr(FrrSettings { route_map: map.to_owned(), ..FrrSettings::default() })
        };
        assert_eq!(frr("tierce").validate(), Ok(()));
        assert!(frr("a\0no router bgp").validate().is_err());
        assert!(frr("a b").validate().is_err());
        assert!(frr("").validate().is_err());
        let vrf = Some("red\0no router bgp".to_owned());
        assert!(DaemonSettings::Frr(FrrSettings { vrf, ..Default::default() }).validate().is_err());
        let protocols = vec!["up\nconfigure".to_owned()];
        assert!(
            DaemonSettings::Bird(BirdSettings {
                protocol_names: protocols,
                ..BirdSettings::default()
            })
            .validate()
            .is_err()
        );
        assert!(
            DaemonSettings::Bird(BirdSettings { kernel_table: 254, ..BirdSettings::default() })
                .validate()
                .is_err()
        );
    }

    #[test]
    fn newer_term_has_lower_metric_in_bgp_and_ospf() {
        for protocol in [RoutingProtocol::Bgp, RoutingProtocol::Ospf] {
            assert!(
                protocol.metric_for_term(100, 108).unwrap()
                    < protocol.metric_for_term(100, 107).unwrap()
            );
            assert!(
                protocol.metric_for_term(100, 99).is_err()
                    && protocol.metric_for_term(100, u64::MAX).is_err()
            );
        }
    }
}
