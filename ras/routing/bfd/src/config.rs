//! A session's settings, and the detection time that follows from them.

use std::net::IpAddr;
use std::time::Duration;

use crate::error::BfdError;
use crate::limits::{MAX_PACKET_INTERVAL, MIN_PACKET_INTERVAL};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HopMode {
    /// The peer is on the same link (RFC 5881, UDP port 3784). Packets that a router has forwarded
    /// are dropped.
    SingleHop,
    /// The peer may be behind routers (RFC 5883, UDP port 4784). FRR treats a BGP neighbour with
    /// TTL security as multi-hop, even on the same link.
    MultiHop {
        /// The largest number of routers allowed between the peers, 1 to 254.
        max_intermediate_routers: u8,
    },
}

impl HopMode {
    /// The port that both sides listen on.
    pub fn port(self) -> u16 {
        match self {
            Self::SingleHop => 3_784,
            Self::MultiHop { .. } => 4_784,
        }
    }

    /// Packets are sent with TTL 255, so a lower value than this means too many hops (RFC 5082).
    pub fn min_ttl(self) -> u8 {
        match self {
            Self::SingleHop => 255,
            Self::MultiHop { max_intermediate_routers: max_routers } => 255 - max_routers,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BfdConfig {
    pub peer: IpAddr,
    /// Our address, if the router requires a certain one. By default the system chooses.
    pub local_addr: Option<IpAddr>,
    pub hop_mode: HopMode,
    /// The desired transmit interval and the required receive interval while the session is up.
    pub packet_interval: Duration,
    /// The number of consecutive missed packets after which the peer declares the session down.
    pub detect_multiplier: u8,
}

impl BfdConfig {
    /// Returns single-hop settings with an interval of 300 ms and a multiplier of 3. An interval of
    /// 50 ms would make the session flap on a loaded virtual machine.
    pub fn new(peer: IpAddr) -> Self {
        let interval = Duration::from_millis(300);
        Self {
            peer,
            local_addr: None,
            hop_mode: HopMode::SingleHop,
            packet_interval: interval,
            detect_multiplier: 3,
        }
    }

    /// Checks the settings without opening a socket.
    ///
    /// # Errors
    ///
    /// Fails if an address is not unicast, the address families differ, the peer is IPv6
    /// link-local, or the interval, multiplier or router count is out of range.
    pub fn validate(&self) -> Result<(), BfdError> {
        let invalid = |reason| Err(BfdError::InvalidConfig { reason });
        let is_unusable = |addr: IpAddr| addr.is_unspecified() || addr.is_multicast();
        if is_unusable(self.peer) || self.local_addr.is_some_and(is_unusable) {
            return invalid("an address of the BFD session is not a unicast address");
        }
        if self.local_addr.is_some_and(|local| local.is_ipv4() != self.peer.is_ipv4()) {
            return invalid("the addresses of the BFD session are of different families");
        }
        if matches!(self.peer, IpAddr::V6(v6) if v6.is_unicast_link_local()) {
            return invalid(
                "link-local BFD peers are not supported; use a global address, BIRD or FRR",
            );
        }
        if !(MIN_PACKET_INTERVAL..=MAX_PACKET_INTERVAL).contains(&self.packet_interval) {
            return invalid("the BFD interval is outside 10 ms to 10 s");
        }
        if self.detect_multiplier == 0 {
            return invalid("the BFD multiplier must be at least 1");
        }
        if matches!(self.hop_mode, HopMode::MultiHop { max_intermediate_routers: 0 | 255 }) {
            return invalid("multi-hop BFD requires 1 to 254 intermediate routers");
        }
        Ok(())
    }

    /// The time after which a silent side is declared dead, unless the peer asks for a slower rate.
    /// [`crate::SessionStatus`] has the negotiated time.
    pub fn detection_time(&self) -> Duration {
        self.packet_interval * self.detect_multiplier.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validate_rejects_invalid_settings() {
        let config = BfdConfig::new("198.51.100.1".parse().unwrap());
        config.validate().unwrap();
        assert_eq!(config.detection_time(), Duration::from_millis(900));
        let changes: [fn(&mut BfdConfig); 7] = [
            |config| config.peer = "0.0.0.0".parse().unwrap(),
            |config| config.peer = "fe80::1".parse().unwrap(),
            |config| config.local_addr = Some("2001:db8::1".parse().unwrap()),
            |config| config.packet_interval = Duration::from_millis(9),
            |config| config.packet_interval = Duration::from_secs(11),
            |config| config.detect_multiplier = 0,
            |config| config.hop_mode = HopMode::MultiHop { max_intermediate_routers: 0 },
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut changed = config;
            change(&mut changed);
            assert!(changed.validate().is_err(), "change {index}: {changed:?}");
        }
    }
}
