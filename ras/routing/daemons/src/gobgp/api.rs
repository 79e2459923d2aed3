//! The messages and fields of GoBGP's gRPC API that this crate uses.
//!
//! They are written by hand from `gobgp.proto` and `attribute.proto` of GoBGP 3 (package `apipb`),
//! so the build needs no protoc. Enumerations are plain numbers, as on the wire.

use std::net::IpAddr;

use ipnet::IpNet;
use prost::Message;

use crate::route::Route;

/// `TableType.GLOBAL`: the daemon's own table.
pub const TABLE_TYPE_GLOBAL: i32 = 0;
/// `TableType.ADJ_OUT`: the routes advertised to one neighbour.
pub const TABLE_TYPE_ADJ_OUT: i32 = 3;
pub const SESSION_STATE_ESTABLISHED: i32 = 6;

const TYPE_URL_PREFIX: &str = "type.googleapis.com/apipb.";

/// An encoded message together with the name of its type (`google.protobuf.Any`).
#[derive(Clone, PartialEq, Message)]
pub struct Any {
    #[prost(string, tag = "1")]
    pub type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Family {
    /// 1: IPv4, 2: IPv6.
    #[prost(int32, tag = "1")]
    pub afi: i32,
    /// The subsequent address family identifier. This crate uses only 1, unicast.
    #[prost(int32, tag = "2")]
    pub safi: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct IpAddressPrefix {
    #[prost(uint32, tag = "1")]
    pub prefix_len: u32,
    #[prost(string, tag = "2")]
    pub prefix: String,
}

/// Serves for both ORIGIN and MULTI_EXIT_DISC, which have the same layout.
#[derive(Clone, PartialEq, Message)]
pub struct NumericAttribute {
    #[prost(uint32, tag = "1")]
    pub value: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct NextHopAttribute {
    /// The unspecified address (`0.0.0.0`) makes GoBGP use its own address as the next hop.
    #[prost(string, tag = "1")]
    pub next_hop: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct CommunitiesAttribute {
    /// RFC 1997 communities, each with the AS number in its upper 16 bits.
    #[prost(uint32, repeated, tag = "1")]
    pub communities: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MpReachNlriAttribute {
    #[prost(message, optional, tag = "1")]
    pub family: Option<Family>,
    #[prost(string, repeated, tag = "2")]
    pub next_hops: Vec<String>,
    #[prost(message, repeated, tag = "3")]
    pub nlris: Vec<Any>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Path {
    #[prost(message, optional, tag = "1")]
    pub nlri: Option<Any>,
    #[prost(message, repeated, tag = "2")]
    pub attributes: Vec<Any>,
    #[prost(message, optional, tag = "9")]
    pub family: Option<Family>,
    /// The neighbour that has sent the path. It is no valid address for a local path.
    #[prost(string, tag = "15")]
    pub neighbour_address: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct AddPathRequest {
    #[prost(int32, tag = "1")]
    pub table_type: i32,
    #[prost(message, optional, tag = "3")]
    pub path: Option<Path>,
}

/// `path` must be set, because GoBGP treats a request without one as "delete all paths".
#[derive(Clone, PartialEq, Message)]
pub struct DeletePathRequest {
    #[prost(int32, tag = "1")]
    pub table_type: i32,
    #[prost(message, optional, tag = "3")]
    pub family: Option<Family>,
    #[prost(message, optional, tag = "4")]
    pub path: Option<Path>,
}

/// Stands in for any response whose fields are not needed.
#[derive(Clone, PartialEq, Message)]
pub struct EmptyResponse {}

#[derive(Clone, PartialEq, Message)]
pub struct GetBgpRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct GetBgpResponse {
    #[prost(message, optional, tag = "1")]
    pub global: Option<GlobalConfig>,
}

#[derive(Clone, PartialEq, Message)]
pub struct GlobalConfig {
    /// Zero when BGP was not started.
    #[prost(uint32, tag = "1")]
    pub asn: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListPathRequest {
    #[prost(int32, tag = "1")]
    pub table_type: i32,
    #[prost(string, tag = "2")]
    pub neighbour_address: String,
    #[prost(message, optional, tag = "3")]
    pub family: Option<Family>,
    /// Restricts the listing to these prefixes.
    #[prost(message, repeated, tag = "4")]
    pub prefixes: Vec<TableLookupPrefix>,
}

/// Selects a prefix by exact match.
#[derive(Clone, PartialEq, Message)]
pub struct TableLookupPrefix {
    #[prost(string, tag = "1")]
    pub prefix: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListPathResponse {
    #[prost(message, optional, tag = "1")]
    pub destination: Option<Destination>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Destination {
    #[prost(string, tag = "1")]
    pub prefix: String,
    #[prost(message, repeated, tag = "2")]
    pub paths: Vec<Path>,
}

/// Has no filter fields, so GoBGP lists all peers.
#[derive(Clone, PartialEq, Message)]
pub struct ListPeerRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct ListPeerResponse {
    #[prost(message, optional, tag = "1")]
    pub peer: Option<Neighbour>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Neighbour {
    #[prost(message, optional, tag = "5")]
    pub state: Option<PeerState>,
    #[prost(message, optional, tag = "9")]
    pub graceful_restart: Option<GracefulRestart>,
    #[prost(message, repeated, tag = "10")]
    pub families: Vec<AfiSafi>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PeerState {
    #[prost(string, tag = "5")]
    pub address: String,
    #[prost(int32, tag = "13")]
    pub session_state: i32,
    #[prost(message, repeated, tag = "18")]
    pub remote_capabilities: Vec<Any>,
}

#[derive(Clone, PartialEq, Message)]
struct MultiProtocolCapability {
    #[prost(message, optional, tag = "1")]
    family: Option<Family>,
}

#[derive(Clone, PartialEq, Message)]
pub struct GracefulRestart {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    /// GoBGP keeps a restarting neighbour's routes, but does not request the same for itself.
    #[prost(bool, tag = "3")]
    pub helper_only: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct AfiSafi {
    #[prost(message, optional, tag = "2")]
    pub config: Option<AfiSafiConfig>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AfiSafiConfig {
    #[prost(message, optional, tag = "1")]
    pub family: Option<Family>,
}

pub fn unicast_family(prefix: IpNet) -> Family {
    Family { afi: if prefix.addr().is_ipv4() { 1 } else { 2 }, safi: 1 }
}

fn pack_any(name: &str, message: &impl Message) -> Any {
    Any { type_url: format!("{TYPE_URL_PREFIX}{name}"), value: message.encode_to_vec() }
}

/// The next hop is the daemon itself unless the route names one.
pub fn build_path(route: &Route) -> Path {
    let prefix = route.prefix;
    let family = unicast_family(prefix);
    let nlri = IpAddressPrefix {
        prefix_len: prefix.prefix_len().into(),
        prefix: prefix.network().to_string(),
    };
    let nlri = pack_any("IPAddressPrefix", &nlri);
    let unspecified = match prefix.addr() {
        IpAddr::V4(_) => "0.0.0.0",
        IpAddr::V6(_) => "::",
    };
    let hop = route.next_hop.map_or_else(|| unspecified.to_owned(), |hop| hop.to_string());
    let mut attributes = vec![
        pack_any("OriginAttribute", &NumericAttribute { value: 0 }),
        pack_any("MultiExitDiscAttribute", &NumericAttribute { value: route.metric }),
    ];
    attributes.push(match prefix.addr() {
        IpAddr::V4(_) => pack_any("NextHopAttribute", &NextHopAttribute { next_hop: hop }),
        IpAddr::V6(_) => {
            let reach = MpReachNlriAttribute {
                family: Some(family),
                next_hops: vec![hop],
                nlris: vec![nlri.clone()],
            };
            pack_any("MpReachNLRIAttribute", &reach)
        }
    });
    if !route.communities.is_empty() {
        let communities = route.communities.clone();
        attributes.push(pack_any("CommunitiesAttribute", &CommunitiesAttribute { communities }));
    }
    Path { nlri: Some(nlri), attributes, family: Some(family), ..Path::default() }
}

/// Returns the address families that the neighbour has offered when it opened the session.
pub fn decode_remote_families(state: &PeerState) -> Vec<Family> {
    let name = format!("{TYPE_URL_PREFIX}MultiProtocolCapability");
    let offers = state.remote_capabilities.iter().filter(|offer| offer.type_url == name);
    offers.filter_map(|offer| MultiProtocolCapability::decode(&*offer.value).ok()?.family).collect()
}

pub fn decode_med(path: &Path) -> Option<u32> {
    let name = format!("{TYPE_URL_PREFIX}MultiExitDiscAttribute");
    let attribute = path.attributes.iter().find(|attribute| attribute.type_url == name)?;
    Some(NumericAttribute::decode(attribute.value.as_slice()).ok()?.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn med_survives_path_encoding() {
        for prefix in ["192.0.2.10/32", "2001:db8::1/128"] {
            let route = Route::new(prefix.parse().unwrap(), u32::MAX - 7);
            let octets = build_path(&route).encode_to_vec();
            assert_eq!(decode_med(&Path::decode(octets.as_slice()).unwrap()), Some(u32::MAX - 7));
        }
        assert_eq!(decode_med(&Path::default()), None);
    }
}
