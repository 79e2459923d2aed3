//! Scalar value types of `agent.toml`, with their serde helpers.

use std::net::{IpAddr, SocketAddr};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tierce_api::units::Span;
use tierce_bgp::IpNet;
use tierce_gate::ShutPolicy;
use tierce_ospf::NetworkKind;
use tierce_routing_daemons::RoutingProtocol;
use tierce_ticket::data::LogAmount;
use tierce_ticket::remote_fencing::PowerOffPolicy;

const DEFAULT_RING_PORT: u16 = 5411;

tierce_ticket::keywords! {
    /// The event categories that an alert's `on` key can select.
    pub enum AlertKind {
        Ticket = "ticket",
        /// A site became reachable or unreachable.
        Site = "site",
        /// A copy of data has changed its state.
        Data = "data",
        /// The fencing of a node or a site succeeded or failed.
        Fencing = "fencing",
        /// A finding of `tierce status` appeared or cleared.
        Status = "status",
    }

    /// Controls the use of the nftables gate for a service address.
    #[derive(Default)]
    pub enum GateMode {
        /// The service does not start without the gate.
        Required = "required",
        /// The address uses the gate if the kernel has one.
        #[default]
        Preferred = "preferred",
        Off = "off",
    }

    /// The sites that run a probe.
    #[derive(Default)]
    pub enum ProbingSites {
        #[default]
        All = "all",
        Holder = "holder",
        Standbys = "standbys",
    }

    /// The cluster manager of a site with many nodes.
    #[derive(Default)]
    pub enum Manager {
        /// Tierce runs the nodes.
        #[default]
        Tierce = "tierce",
        /// An existing Pacemaker runs the nodes.
        Pacemaker = "pacemaker",
    }

    /// A routing daemon that can announce a ticket's route.
    pub enum RoutingDaemon {
        /// Tierce controls BIRD through its control socket and a kernel routing table.
        Bird = "bird",
        /// Tierce controls FRR through the sockets in its socket directory.
        Frr = "frr",
        /// Tierce controls GoBGP through its API.
        GoBgp = "gobgp",
        /// Tierce controls ExaBGP through its named pipes.
        ExaBgp = "exabgp",
    }
}

/// How much data a failover may lose, as written in the key `max-loss`.
/// [`crate::DataConfig::max_loss`] combines it with the driver's unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossLimit {
    /// No write may be lost. Written as "0", without a unit.
    Zero,
    /// An amount of the store's log at which the store makes commits wait, such as "16MiB".
    Enforced(LogAmount),
    /// An amount that a burst of writes can exceed, such as "about 16MiB" (O7).
    Estimated(LogAmount),
    /// The writes of this much time, such as "about 30s". No store enforces a time.
    Time(Span),
}

const ESTIMATE_PREFIX: &str = "about ";

impl Serialize for LossLimit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The short form, such as "16MiB", rounds up and could raise the limit.
        let format_exact = |amount: LogAmount| {
            let short = format!("{amount:#}");
            if short.parse() == Ok(amount) { short } else { format!("{}B", amount.count) }
        };
        serializer.serialize_str(&match *self {
            Self::Zero => "0".to_owned(),
            Self::Enforced(amount) => format_exact(amount),
            Self::Estimated(amount) => format!("{ESTIMATE_PREFIX}{}", format_exact(amount)),
            Self::Time(time) => format!("{ESTIMATE_PREFIX}{time}"),
        })
    }
}

impl<'de> Deserialize<'de> for LossLimit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let estimate = text.strip_prefix(ESTIMATE_PREFIX);
        let value = estimate.unwrap_or(&text);
        match (value.parse::<LogAmount>(), value.parse::<Span>()) {
            _ if text == "0" => Ok(Self::Zero),
            (Ok(LogAmount { count: 0, .. }), _) => Ok(Self::Zero),
            (Ok(amount), _) if estimate.is_some() => Ok(Self::Estimated(amount)),
            (Ok(amount), _) => Ok(Self::Enforced(amount)),
            (_, Ok(time)) if estimate.is_some() => Ok(Self::Time(time)),
            (_, Ok(_)) => Err(format!("no store enforces a time; write \"about {text}\" or \"0\"")),
            _ => {
                let examples = r#""about 16MiB", "about 1000tx", "about 1m" or "0""#;
                Err(format!("`{text}` is neither an amount nor a time; write {examples}"))
            }
        }
        .map_err(D::Error::custom)
    }
}

pub(crate) fn deserialize_prefixes<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<IpNet>, D::Error> {
    let mut prefixes = Vec::new();
    for text in crate::one_or_many::deserialize::<_, String>(deserializer)? {
        let invalid =
            |_| D::Error::custom(format!("{text:?} is not a prefix such as 192.0.2.10/32"));
        let prefix = text.parse().map_err(invalid)?;
        if prefixes.contains(&prefix) {
            return Err(D::Error::custom(format!("the prefix {prefix} is listed twice")));
        }
        prefixes.push(prefix);
    }
    if prefixes.is_empty() {
        return Err(D::Error::custom("the list needs at least one prefix"));
    }
    Ok(prefixes)
}

pub(crate) fn deserialize_ring_addresses<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<SocketAddr>, D::Error> {
    let parse = |text: &String| {
        let with_default_port =
            |_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DEFAULT_RING_PORT));
        text.parse().or_else(with_default_port).map_err(|_| {
            let hint = "the ring does not resolve host names; write IP or IP:PORT";
            D::Error::custom(format!("{text:?} is not an IP address, and {hint}"))
        })
    };
    Vec::<String>::deserialize(deserializer)?.iter().map(parse).collect()
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PowerOffPolicy", rename_all = "kebab-case")]
pub(crate) enum PowerOffPolicyDef {
    #[serde(rename = "proof")]
    WhenProofNeeded,
    Early,
}

pub(crate) fn default_fence_trigger() -> PowerOffPolicy {
    PowerOffPolicy::WhenProofNeeded
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ShutPolicy", rename_all = "kebab-case")]
pub(crate) enum ShutPolicyDef {
    Drop,
    Reject,
    Forward,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "NetworkKind", rename_all = "kebab-case")]
pub(crate) enum NetworkKindDef {
    PointToPoint,
    Broadcast,
}

pub(crate) fn default_network_kind() -> NetworkKind {
    NetworkKind::PointToPoint
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RoutingProtocol", rename_all = "kebab-case")]
pub(crate) enum RoutingProtocolDef {
    Bgp,
    Ospf,
}

pub(crate) fn default_routing_protocol() -> RoutingProtocol {
    RoutingProtocol::Bgp
}

#[cfg(test)]
mod tests {
    use tierce_guard_client::GuardMode;
    use toml::Value;

    use super::*;

    #[test]
    fn loss_limit_and_guard_mode_round_trip() {
        for text in ["0", "16MiB", "16777217B", "12tx", "about 30s"] {
            let limit = LossLimit::deserialize(Value::from(text)).unwrap();
            assert_eq!(Value::try_from(limit).unwrap().as_str(), Some(text));
        }
        for text in ["off", "kill", "sysrq", "watchdog", "watchdog:/dev/w1", "record:/a:b"] {
            assert_eq!(GuardMode::deserialize(Value::from(text)).unwrap().to_string(), text);
        }
    }
}
