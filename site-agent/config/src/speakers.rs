//! Converts a ticket's route configuration into settings for the BGP and OSPF speakers or a routing
//! daemon.

use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use tierce_bgp::{
    Asn, BfdConfig, BgpError, Community, HopMode, IpNet, MedBase, PeerAddress, SpeakerConfig,
    TcpAuth, TcpAuthKey,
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

pub(crate) const USE_ROUTING_DAEMON_HINT: &str =
    "announce the route through BIRD or FRR, with [ticket.router]";

/// Returns true if `key` asks a built-in speaker for something that only a routing daemon has.
/// `table_keys` are the valid keys of the table in which it stands.
pub(crate) fn needs_routing_daemon(key: &str, table_keys: &[&str]) -> bool {
    let is_ospf = table_keys.contains(&"hello-interval");
    let is_bgp = table_keys.contains(&"local-as") || table_keys.contains(&"ttl-security");
    (is_ospf || is_bgp) && key == "vrf" || is_ospf && key == "bfd"
}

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
    #[error("next-hop lists two addresses of one family")]
    DuplicateNextHopFamily,
    #[error("the session with {0} has no next hop in the family of any prefix")]
    PeerWithoutPrefix(PeerAddress),
    #[error("no peer and no next hop is in the address family of {0}")]
    PrefixWithoutPeer(IpNet),
    #[error("{0} supports only BGP")]
    OspfUnsupported(RoutingDaemon),
    #[error("Tierce cannot use a VRF through {0}; use BIRD or FRR")]
    VrfUnsupported(RoutingDaemon),
    #[error(
        "Tierce does not prepend through a routing daemon; use `bgp_path.prepend` in BIRD's export \
         filter, or the export policy of the neighbour in FRR, GoBGP or ExaBGP"
    )]
    PrependUnsupported,
    #[error("Tierce sets no large community through {0}; set it in the daemon's export policy")]
    LargeCommunityUnsupported(RoutingDaemon),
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
    /// True if sites without the ticket announce the route too, with the worst metric.
    pub fn is_announced_on_standby(&self) -> bool {
        matches!(self, Self::Bgp(bgp) if bgp.announce_on_standby == Some(true))
    }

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

    pub fn has_key_file(&self) -> bool {
        match self {
            Self::Bgp(bgp) => bgp.peers.iter().any(|peer| peer.key_file.is_some()),
            Self::Ospf(ospf) => ospf.key_file.is_some(),
            Self::Router(_) => false,
        }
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
        let backend = self.load_backend_settings()?;
        if let Backend::Daemon(config) = &backend {
            config.validate_attributes(self.prefix())?;
        }
        backend.validate(self.prefix()).map_err(RouteConfigError::RejectedBySpeaker)
    }
}

impl BgpConfig {
    fn load_backend_settings(&self) -> Result<Backend, RouteConfigError> {
        if self.peers.is_empty() {
            return Err(RouteConfigError::NoBgpPeer);
        }
        let mut speakers: Vec<_> = self
            .peers
            .iter()
            .map(|peer| self.load_speaker_config(peer))
            .collect::<Result<_, _>>()?;
        tierce_bgp::assign_common_next_hops(&mut speakers, &self.next_hops);
        Ok(Backend::Bgp(speakers))
    }

    /// Checks what needs all prefixes of the table: each prefix must have a peer, and each peer and
    /// each key `next-hop` must serve a prefix. Reads no key file.
    pub(crate) fn validate_families(&self) -> Result<(), RouteConfigError> {
        let lists = self.peers.iter().map(|peer| &peer.next_hops).chain([&self.next_hops]);
        for hops in lists {
            if hops.len() > 2 || matches!(hops[..], [a, b] if a.is_ipv4() == b.is_ipv4()) {
                return Err(RouteConfigError::DuplicateNextHopFamily);
            }
            if let (&[next_hop], Some(&prefix)) = (&hops[..], self.prefixes.first())
                && self.prefixes.iter().all(|p| p.addr().is_ipv4() != next_hop.is_ipv4())
            {
                return Err(RouteConfigError::NextHopFamilyMismatch { next_hop, prefix });
            }
        }
        let mut speakers: Vec<_> = self.peers.iter().map(|p| self.speaker_config(p)).collect();
        tierce_bgp::assign_common_next_hops(&mut speakers, &self.next_hops);
        let is_idle = |speaker: &&SpeakerConfig| !self.prefixes.iter().any(|p| speaker.carries(*p));
        if let Some(speaker) = speakers.iter().find(is_idle) {
            return Err(RouteConfigError::PeerWithoutPrefix(speaker.peer_address()));
        }
        let has_no_peer = |prefix: &&IpNet| !speakers.iter().any(|s| s.carries(**prefix));
        match self.prefixes.iter().find(has_no_peer) {
            Some(prefix) if !speakers.is_empty() => {
                Err(RouteConfigError::PrefixWithoutPeer(*prefix))
            }
            _ => Ok(()),
        }
    }

    fn load_speaker_config(&self, peer: &BgpPeerConfig) -> Result<SpeakerConfig, RouteConfigError> {
        let mut config = self.speaker_config(peer);
        if let Some(path) = &peer.key_file {
            config.tcp_auth = Some(TcpAuth::Md5(TcpAuthKey::new(read_secret(path)?)?));
        }
        Ok(config)
    }

    pub(crate) fn speaker_config(&self, peer: &BgpPeerConfig) -> SpeakerConfig {
        let (local, remote) = (Asn(self.local_as), Asn(peer.remote_as));
        let mut config = SpeakerConfig::new(peer.address.socket, remote, local, self.router_id);
        config.hold_time = self.hold_time.map_or(DEFAULT_BGP_HOLD_TIME, Duration::from);
        config.med_base = MedBase(tierce_bgp::BgpTerm(self.base_term.unwrap_or(0)));
        config.peer_interface.clone_from(&peer.address.interface);
        config.local_addr = peer.source;
        config.as_prepend_count = self.prepend.unwrap_or(0);
        for next_hop in &peer.next_hops {
            config.add_next_hop(*next_hop);
        }
        for community in &self.communities {
            config.add_community(*community);
        }
        config.ttl_security_max_routers = peer.ttl_security.unwrap_or(false).then_some(0);
        if let Some(interval) = peer.bfd_interval {
            let mut bfd = BfdConfig::new(peer.address.socket.ip());
            bfd.packet_interval = interval.into();
            if let Some(routers) = peer.bfd_multihop {
                bfd.hop_mode = HopMode::MultiHop { max_intermediate_routers: routers };
            }
            config.bfd = Some(bfd);
        }
        config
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
    /// Fails if the daemon cannot carry out a setting, or if the next hop and the prefix differ in
    /// address family.
    pub fn to_daemon_config(&self) -> Result<DaemonConfig, RouteConfigError> {
        if self.prepend.is_some_and(|count| count > 0) {
            return Err(RouteConfigError::PrependUnsupported);
        }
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
                    vrf: self.vrf.clone(),
                })
            }
            RoutingDaemon::Frr => {
                let defaults = FrrSettings::default();
                let route_map = self.route_map.clone().unwrap_or(defaults.route_map);
                DaemonSettings::Frr(FrrSettings {
                    socket_dir: path(defaults.socket_dir),
                    protocol,
                    route_map,
                    vrf: self.vrf.clone(),
                    owner: None,
                })
            }
            RoutingDaemon::GoBgp | RoutingDaemon::ExaBgp if protocol == RoutingProtocol::Ospf => {
                return Err(RouteConfigError::OspfUnsupported(self.daemon));
            }
            RoutingDaemon::GoBgp | RoutingDaemon::ExaBgp if self.vrf.is_some() => {
                return Err(RouteConfigError::VrfUnsupported(self.daemon));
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
        let to_standard = |community: &Community| match community {
            Community::Standard(value) => Ok(*value),
            Community::Large(..) => Err(RouteConfigError::LargeCommunityUnsupported(self.daemon)),
        };
        Ok(DaemonConfig {
            daemon,
            protocol,
            base_term: self.base_term.unwrap_or(0),
            next_hops: self.next_hop.into_iter().collect(),
            bgp_communities: self.communities.iter().map(to_standard).collect::<Result<_, _>>()?,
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

    fn parse_route(tables: &str) -> Result<crate::Config, String> {
        let text = format!("{}{tables}", crate::VALID_TOML);
        crate::Config::parse(&text, "x.toml".as_ref()).map_err(|error| error.to_string())
    }

    fn bgp_table(keys: &str, peers: &[&str]) -> String {
        let peers = peers.iter().map(|peer| format!("{{ address = '{peer}', as = 65000 }}"));
        let peers = peers.collect::<Vec<_>>().join(", ");
        format!("[ticket.bgp]\nlocal-as = 65001\nrouter-id = '10.1.0.1'\npeer = [{peers}]\n{keys}")
    }

    #[test]
    fn tickets_must_agree_on_a_shared_bgp_session() {
        let parse = |keys: &str, peer: &str| {
            let first = bgp_table("prefix = '192.0.2.10/32'", &["10.1.0.254"]);
            let second = bgp_table(&format!("prefix = '192.0.2.11/32'\n{keys}"), &[peer]);
            parse_route(&format!("{first}\n[[ticket]]\nname = 'second'\n{second}"))
        };
        parse("hold-time = '9s'\nprepend = 1", "10.1.0.254").unwrap();
        parse("hold-time = '3s'", "10.1.0.253").unwrap();
        let error = parse("hold-time = '3s'", "10.1.0.254").unwrap_err();
        assert!(error.contains("share the BGP session"), "{error}");
    }

    #[test]
    fn tickets_must_agree_on_a_shared_ospf_interface() {
        let parse = |keys: &str| {
            let table = "[ticket.ospf]\nrouter-id = '10.1.0.1'";
            parse_route(&format!(
                "{table}\nprefix = '192.0.2.10/32'\ninterface = 'eth1'\n\
                 [[ticket]]\nname = 'second'\n{table}\nprefix = '192.0.2.11/32'\n{keys}"
            ))
        };
        parse("interface = 'eth1'").unwrap();
        parse("interface = 'eth2'\ntag = 1").unwrap();
        let error = parse("interface = 'eth1'\ntag = 1").unwrap_err();
        assert!(error.contains("share OSPF on eth1"), "{error}");
    }

    #[test]
    fn routing_daemon_refuses_what_it_cannot_carry_out() {
        let validate = |keys: &str| {
            let router = toml::from_str(&format!("prefix = '192.0.2.10/32'\n{keys}")).unwrap();
            RouteConfig::Router(router).validate().map_err(|error| error.to_string())
        };
        assert_eq!(validate("daemon = 'frr'\nvrf = 'red'\ncommunities = ['65000:1']"), Ok(()));
        for (keys, hint) in [
            ("daemon = 'bird'\ncommunities = ['65000:1']", "bgp_community.add"),
            ("daemon = 'bird'\nnext-hop = '10.0.0.1'", "next hop address"),
            ("daemon = 'frr'\ncommunities = ['65000:1:2']", "export policy"),
            ("daemon = 'frr'\nprepend = 2", "export policy"),
            ("daemon = 'gobgp'\nvrf = 'red'", "BIRD or FRR"),
        ] {
            assert!(validate(keys).unwrap_err().contains(hint), "{keys}");
        }
    }

    #[test]
    fn missing_features_of_built_in_speakers_name_the_routing_daemons() {
        let ospf = "[ticket.ospf]\ninterface = 'eth1'\nrouter-id = '10.1.0.1'\n";
        let (v4, v6) = ("prefix = '192.0.2.10/32'\n", "prefix = '2001:db8::10/128'\n");
        let both = "prefix = ['192.0.2.10/32', '2001:db8::10/128']\n";
        for tables in [
            bgp_table(&format!("{v4}next-hop = '2001:db8::1'"), &["10.1.0.254"]),
            bgp_table(v4, &["10.1.0.254", "fe80::1%eth0"]),
            bgp_table(both, &["fe80::1%eth0"]),
            bgp_table(&format!("{v4}vrf = 'red'"), &["10.1.0.254"]),
            format!("{ospf}{v6}"),
            format!("{ospf}{v4}bfd = '300ms'"),
        ] {
            let error = parse_route(&tables).unwrap_err();
            assert!(error.contains("BIRD or FRR"), "{tables}: {error}");
        }
    }

    #[test]
    fn common_next_hop_reaches_other_family_only_if_it_has_no_session() {
        let keys = "prefix = ['192.0.2.10/32', '2001:db8::10/128']\nnext-hop = '2001:db8::1'";
        let count_ipv6_carriers = |peers: &[&str]| {
            let route = parse_route(&bgp_table(keys, peers)).unwrap().tickets[0].routes().remove(1);
            let Ok(Backend::Bgp(speakers)) = route.load_backend_settings() else { panic!() };
            speakers.iter().filter(|speaker| speaker.carries(route.prefix())).count()
        };
        assert_eq!(count_ipv6_carriers(&["10.1.0.253", "10.1.0.254"]), 2);
        assert_eq!(count_ipv6_carriers(&["10.1.0.253", "2001:db8::254"]), 1);
    }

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
