//! The text forms of peers and communities, as operators write them.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const BGP_PORT: u16 = 179;
const MAX_INTERFACE_NAME_BYTES: usize = 15;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotationError {
    #[error("{0:?} is not a router's address such as 10.1.0.254:179 or [fe80::1%eth0]:179")]
    PeerAddress(String),
    #[error("{0:?} is not a community such as 65000:1, or a large one such as 65000:1:2")]
    Community(String),
}

/// Written as `10.1.0.254:179` or `[fe80::1%eth0]:179`. The port defaults to 179.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PeerAddress {
    pub socket: SocketAddr,
    /// The link of a link-local address. It is a name, because a recreated interface has a new
    /// index.
    pub interface: Option<String>,
}

impl FromStr for PeerAddress {
    type Err = NotationError;

    fn from_str(text: &str) -> Result<Self, NotationError> {
        let (address, interface) = match text.split_once('%') {
            Some((head, tail)) => {
                let (name, rest) = tail.split_at(tail.find(']').unwrap_or(tail.len()));
                (format!("{head}{rest}"), Some(name.to_owned()))
            }
            None => (text.to_owned(), None),
        };
        let with_default_port = |_| address.parse().map(|ip: IpAddr| SocketAddr::new(ip, BGP_PORT));
        let socket: Option<SocketAddr> = address.parse().or_else(with_default_port).ok();
        let is_name = |name: &String| (1..=MAX_INTERFACE_NAME_BYTES).contains(&name.len());
        match socket {
            Some(socket) if interface.iter().all(|name| socket.is_ipv6() && is_name(name)) => {
                Ok(Self { socket, interface })
            }
            _ => Err(NotationError::PeerAddress(text.to_owned())),
        }
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.interface {
            Some(name) => write!(f, "[{}%{name}]:{}", self.socket.ip(), self.socket.port()),
            None => self.socket.fmt(f),
        }
    }
}

impl TryFrom<String> for PeerAddress {
    type Error = NotationError;

    fn try_from(text: String) -> Result<Self, NotationError> {
        text.parse()
    }
}

impl From<PeerAddress> for String {
    fn from(address: PeerAddress) -> Self {
        address.to_string()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Community {
    /// RFC 1997. `65001:7` is `65001 << 16 | 7`.
    Standard(u32),
    /// RFC 8092, written as `65001:7:9`.
    Large(u32, u32, u32),
}

impl FromStr for Community {
    type Err = NotationError;

    fn from_str(text: &str) -> Result<Self, NotationError> {
        let numbers: Result<Vec<u32>, _> = text.split(':').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[high @ ..=0xffff, low @ ..=0xffff]) => Ok(Self::Standard(high << 16 | low)),
            Ok(&[global, data1, data2]) => Ok(Self::Large(global, data1, data2)),
            _ => Err(NotationError::Community(text.to_owned())),
        }
    }
}

impl TryFrom<String> for Community {
    type Error = NotationError;

    fn try_from(text: String) -> Result<Self, NotationError> {
        text.parse()
    }
}

impl From<Community> for String {
    fn from(community: Community) -> Self {
        match community {
            Community::Standard(value) => format!("{}:{}", value >> 16, value & 0xffff),
            Community::Large(global, data1, data2) => format!("{global}:{data1}:{data2}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_addresses_get_a_port_and_keep_their_interface() {
        for (text, expected) in [
            ("10.1.0.254", "10.1.0.254:179"),
            ("[2001:db8::1]:1790", "[2001:db8::1]:1790"),
            ("fe80::1%eth0.7", "[fe80::1%eth0.7]:179"),
            ("[fe80::1%eth0]:1790", "[fe80::1%eth0]:1790"),
        ] {
            assert_eq!(text.parse::<PeerAddress>().unwrap().to_string(), expected);
        }
        for text in ["router:179", "10.1.0.254%eth0", "[fe80::1%]:179", "[fe80::1%eth0"] {
            assert!(text.parse::<PeerAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn communities_round_trip_and_never_overflow() {
        for text in ["65535:0", "0:65535", "4200000000:1:2"] {
            assert_eq!(String::from(text.parse::<Community>().unwrap()), text);
        }
        for text in ["65536:1", "1:65536", "7", "1:2:3:4", "a:b"] {
            assert!(text.parse::<Community>().is_err(), "{text}");
        }
    }
}
