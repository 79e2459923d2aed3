//! Converts a ticket's route configuration into settings for the BGP and OSPF speakers or a routing
//! daemon.

use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use tierce_bgp::{
    Asn, BfdConfig, BgpError, HopMode, IpNet, MedBase, SpeakerConfig, TcpAuth, TcpAuthKey,
};
use tierce_ospf::{AnnounceMethod, AuthAlgorithm};
use tierce_routing::{AnnounceError, Backend, DaemonConfig};
use tierce_routing_daemons::{
    BirdSettings, DaemonSettings, ExaBgpSettings, FrrSettings, GoBgpSettings, RoutingProtocol,
};

use crate::limits::DEFAULT_BGP_HOLD_TIME;
use crate::types::{BgpConfig, BgpPeerConfig, OspfConfig, RouteConfig, RouterConfig};
use crate::values::RoutingDaemon;

/// At most this much of a key file is read. Every valid BGP or OSPF key is shorter.
const MAX_SECRET_BYTES: u64 = 256;

#[derive(Debug, thiserror::Error)]
pub enum RouteConfigError {
    /// The speaker refuses the settings or the prefix.
    #[error(transparent)]
    RejectedBySpeaker(#[from] AnnounceError),
    /// TCP MD5 cannot use the password.
    #[error(transparent)]
    InvalidBgpKey(#[from] BgpError),
    #[error("there is no [[ticket.bgp.peer]]")]
    NoBgpPeer,
    #[error("next hop {next_hop} is not in the same address family as {prefix}")]
    NextHopFamilyMismatch { next_hop: IpAddr, prefix: IpNet },
    #[error("{0} supports only BGP")]
    OspfUnsupported(RoutingDaemon),
    #[error("{} cannot be used: {reason}", path.display())]
    KeyFile { path: PathBuf, reason: KeyFileError },
}

#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The file mode grants access to the group or to other users.
    #[error("others may read it: chmod 600")]
    NotPrivate,
    #[error("its first line is empty")]
    Empty,
    /// The secret is too long for OSPF.
    #[error("the key must be 1 to 32 octets long")]
    TooLong,
}

impl RouteConfig {
    pub fn prefix(&self) -> IpNet {
        let prefixes = match self {
            Self::Bgp(bgp) => &bgp.prefixes,
            Self::Ospf(ospf) => &ospf.prefixes,
            Self::Router(router) => &router.prefixes,
        };
        prefixes.first().copied().unwrap_or_default()
    }

    fn prefixes_mut(&mut self) -> &mut Vec<IpNet> {
        match self {
            Self::Bgp(bgp) => &mut bgp.prefixes,
            Self::Ospf(ospf) => &mut ospf.prefixes,
            Self::Router(router) => &mut router.prefixes,
        }
    }

    pub(crate) fn split_by_prefix(mut self) -> impl Iterator<Item = Self> {
        std::mem::take(self.prefixes_mut()).into_iter().map(move |prefix| {
            let mut route = self.clone();
            route.prefixes_mut().push(prefix);
            route
        })
    }

    /// Returns a key that covers all settings except the prefix. Routes with equal keys can share
    /// one speaker.
    pub fn speaker_sharing_key(&self) -> String {
        let mut without_prefix = self.clone();
        without_prefix.prefixes_mut().clear();
        format!("{without_prefix:?}")
    }

    /// Builds the settings of the speaker or routing daemon. Reads the key files.
    ///
    /// # Errors
    ///
    /// Fails if a key file is unusable, a BGP route has no peer, or the daemon's settings are
    /// inconsistent.
    pub fn load_backend_settings(&self) -> Result<Backend, RouteConfigError> {
        match self {
            Self::Bgp(bgp) => bgp.load_backend_settings(),
            Self::Ospf(ospf) => ospf.load_backend_settings(),
            Self::Router(router) => router.to_daemon_config().map(Backend::Daemon),
        }
    }

    /// Validates the route without contacting a router.
    ///
    /// # Errors
    ///
    /// Fails if `load_backend_settings` fails, or if the backend rejects its settings or the
    /// prefix.
    pub fn validate(&self) -> Result<(), RouteConfigError> {
        self.load_backend_settings()?
            .validate(self.prefix())
            .map_err(RouteConfigError::RejectedBySpeaker)
    }
}

impl BgpConfig {
    fn load_backend_settings(&self) -> Result<Backend, RouteConfigError> {
        if self.peers.is_empty() {
            return Err(RouteConfigError::NoBgpPeer);
        }
        let speakers = self
            .peers
            .iter()
            .map(|peer| self.load_speaker_config(peer))
            .collect::<Result<_, _>>()?;
        Ok(Backend::Bgp(speakers))
    }

    fn load_speaker_config(&self, peer: &BgpPeerConfig) -> Result<SpeakerConfig, RouteConfigError> {
        let (local, remote) = (Asn(self.local_as), Asn(peer.remote_as));
        let mut config = SpeakerConfig::new(peer.address, remote, local, self.router_id);
        config.hold_time = self.hold_time.map_or(DEFAULT_BGP_HOLD_TIME, Duration::from);
        config.med_base = MedBase(tierce_bgp::BgpTerm(self.base_term.unwrap_or(0)));
        match self.next_hop {
            IpAddr::V4(hop) => config.next_hop_v4 = Some(hop),
            IpAddr::V6(hop) => config.next_hop_v6 = Some(hop),
        }
        if let Some(path) = &peer.key_file {
            let key = TcpAuthKey::new(read_secret(path)?)?;
            config.tcp_auth = Some(TcpAuth::Md5(key));
        }
        config.ttl_security_max_routers = peer.ttl_security.unwrap_or(false).then_some(0);
        if let Some(interval) = peer.bfd_interval {
            let mut bfd = BfdConfig::new(peer.address.ip());
            bfd.packet_interval = interval.into();
            if let Some(routers) = peer.bfd_multihop {
                bfd.hop_mode = HopMode::MultiHop { max_intermediate_routers: routers };
            }
            config.bfd = Some(bfd);
        }
        Ok(config)
    }
}

impl OspfConfig {
    fn load_backend_settings(&self) -> Result<Backend, RouteConfigError> {
        let mut config = tierce_ospf::OspfConfig::new(&self.interface, self.router_id);
        config.area = self.area.unwrap_or(config.area);
        config.network_kind = self.network;
        config.hello_interval = self.hello_interval.map_or(config.hello_interval, Duration::from);
        config.dead_interval = self.dead_interval.map_or(config.dead_interval, Duration::from);
        config.announce_method = AnnounceMethod::External { tag: self.tag.unwrap_or(0) };
        config.base_term = tierce_ospf::OspfTerm(self.base_term.unwrap_or(0));
        if let Some(path) = &self.key_file {
            let key = read_secret(path)?;
            let id = self.key_id.unwrap_or(1);
            let key = tierce_ospf::OspfAuthKey::new(id, AuthAlgorithm::HmacSha256, &key);
            let too_long =
                || RouteConfigError::KeyFile { path: path.clone(), reason: KeyFileError::TooLong };
            config.auth_keys = vec![key.ok_or_else(too_long)?];
        }
        Ok(Backend::Ospf(config))
    }
}

impl RouterConfig {
    /// Builds the routing daemon's settings, with defaults filled in.
    ///
    /// # Errors
    ///
    /// Fails if OSPF is configured for a daemon that supports only BGP, or if the next hop and the
    /// prefix differ in address family.
    pub fn to_daemon_config(&self) -> Result<DaemonConfig, RouteConfigError> {
        let protocol = self.speaks;
        let socket = self.socket.clone();
        let path = |defaults: PathBuf| socket.clone().map_or(defaults, PathBuf::from);
        let daemon = match self.daemon {
            RoutingDaemon::Bird => {
                let defaults = BirdSettings::default();
                DaemonSettings::Bird(BirdSettings {
                    socket: path(defaults.socket),
                    protocol,
                    protocol_names: self.protocols.clone(),
                    kernel_table: self.kernel_table.unwrap_or(defaults.kernel_table),
                })
            }
            RoutingDaemon::Frr => {
                let defaults = FrrSettings::default();
                let route_map = self.route_map.clone().unwrap_or(defaults.route_map);
                DaemonSettings::Frr(FrrSettings {
                    socket_dir: path(defaults.socket_dir),
                    protocol,
                    route_map,
                })
            }
            RoutingDaemon::GoBgp | RoutingDaemon::ExaBgp if protocol == RoutingProtocol::Ospf => {
                return Err(RouteConfigError::OspfUnsupported(self.daemon));
            }
            RoutingDaemon::GoBgp => DaemonSettings::GoBgp(
                socket.map_or_else(GoBgpSettings::default, |api| GoBgpSettings { api_url: api }),
            ),
            RoutingDaemon::ExaBgp => DaemonSettings::ExaBgp(ExaBgpSettings {
                pipe_path_prefix: path(ExaBgpSettings::default().pipe_path_prefix),
            }),
        };
        if let Some(hop) = self.next_hop
            && let Some(&prefix) =
                self.prefixes.iter().find(|p| p.addr().is_ipv4() != hop.is_ipv4())
        {
            return Err(RouteConfigError::NextHopFamilyMismatch { next_hop: hop, prefix });
        }
        Ok(DaemonConfig {
            daemon,
            protocol,
            base_term: self.base_term.unwrap_or(0),
            next_hops: self.next_hop.into_iter().collect(),
            bgp_communities: Vec::new(),
        })
    }
}

/// Returns the trimmed first line of the file. Fails if that line is empty, or if anyone but the
/// owner has access to the file.
fn read_secret(path: &std::path::Path) -> Result<Vec<u8>, RouteConfigError> {
    let key_error =
        |reason: KeyFileError| RouteConfigError::KeyFile { path: path.to_owned(), reason };
    let file = File::open(path).map_err(|e| key_error(e.into()))?;
    let metadata = file.metadata().map_err(|e| key_error(e.into()))?;
    if metadata.mode() & 0o077 != 0 {
        return Err(key_error(KeyFileError::NotPrivate));
    }
    let mut text = Vec::new();
    file.take(MAX_SECRET_BYTES).read_to_end(&mut text).map_err(|e| key_error(e.into()))?;
    let line = text.split(|b| *b == b'\n').next().unwrap_or_default().trim_ascii().to_vec();
    if line.is_empty() { Err(key_error(KeyFileError::Empty)) } else { Ok(line) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn read_secret_needs_private_file_with_non_empty_first_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, "s3cret\nand a note\n").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert!(read_secret(&path).unwrap_err().to_string().contains("chmod 600"));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(read_secret(&path).unwrap(), b"s3cret");
        std::fs::write(&path, "\n").unwrap();
        assert!(read_secret(&path).is_err());
    }
}
