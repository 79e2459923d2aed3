//! The addresses, routes and names through which clients reach a ticket at one site.
//!
//! Each site has its own file, so no site knows the endpoints of the others. The sites therefore
//! publish them, and status compares the reports. A site reads them before it opens an address.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::entry::Note;
use crate::limits::{MAX_NOTE_BYTES, MAX_REPORTED_NAMES, MAX_SERVICE_ADDRESSES};

const MAX_ENDPOINTS: usize = MAX_SERVICE_ADDRESSES + MAX_REPORTED_NAMES;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EndpointReport {
    #[serde(deserialize_with = "crate::bounded::list::<_, _, MAX_ENDPOINTS>")]
    pub endpoints: Vec<Endpoint>,
    /// The site may have further endpoints: its resources manage some, or the list was too long.
    pub is_partial: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Endpoint {
    /// A service address, with the prefix length that it has on its interface.
    Address { ip: IpAddr, prefix_len: u8 },
    /// An announced prefix. It appears once for each distinct `bgp_path`.
    Route {
        network: IpAddr,
        prefix_len: u8,
        /// `None` unless the built-in BGP speaker announces the prefix.
        bgp_path: Option<BgpPath>,
        /// The site also announces the prefix while another site holds the ticket.
        is_announced_on_standby: bool,
    },
    /// A DNS name in lower case, without the final dot.
    Name(Note),
    /// An address to which one of the names points while the site holds the ticket.
    NameTarget(IpAddr),
    /// A service address that the site's file lacks, but that may be open because of a reload.
    ReservedAddress(IpAddr),
}

impl Endpoint {
    pub fn service_address(&self) -> Option<IpAddr> {
        match self {
            Self::Address { ip, .. } | Self::ReservedAddress(ip) => Some(*ip),
            Self::Route { .. } | Self::Name(_) | Self::NameTarget(_) => None,
        }
    }
}

/// The properties of a BGP route that a router may compare before the MED.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BgpPath {
    pub local_as: u32,
    pub peer_as: u32,
    /// A checksum of the prepending and the communities.
    pub policy_checksum: u32,
}

impl EndpointReport {
    pub(crate) fn is_within_bounds(&self) -> bool {
        let is_too_long = |e: &Endpoint| matches!(e, Endpoint::Name(n) if n.len() > MAX_NOTE_BYTES);
        let addresses = self.endpoints.iter().filter_map(Endpoint::service_address).count();
        addresses <= MAX_SERVICE_ADDRESSES
            && self.endpoints.len() - addresses <= MAX_REPORTED_NAMES
            && !self.endpoints.iter().any(is_too_long)
    }
}
