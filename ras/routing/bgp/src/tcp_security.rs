//! Protects the TCP connection of a session with signed segments and TTL security.
//!
//! - TCP MD5 (RFC 2385): every router has it. It is weak by today's standards, but keeps a stranger
//!   from resetting connections.
//! - TCP-AO (RFC 5925): its successor. Linux has it since 6.7, if the kernel was built with it.
//! - GTSM (RFC 5082): packets leave with TTL 255. The kernel drops those that have passed too many
//!   routers.
//!
//! All three are socket options that are set before connecting. If the two sides disagree, there is
//! no error message: the kernel silently drops the other side's segments.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};

use socket2::SockRef;

use crate::error::BgpError;

/// The kernel's limit, for both TCP MD5 and TCP-AO.
pub const MAX_KEY_BYTES: usize = 80;

/// From `linux/tcp.h`. The libc crate does not define this option.
const TCP_AO_ADD_KEY: libc::c_int = 38;

/// The `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct TcpAuthKey(Vec<u8>);

impl TcpAuthKey {
    /// Wraps a secret that is shared with the router.
    ///
    /// # Errors
    ///
    /// Fails if the key is empty or longer than `MAX_KEY_BYTES`.
    pub fn new(octets: impl Into<Vec<u8>>) -> Result<Self, BgpError> {
        let octets = octets.into();
        if (1..=MAX_KEY_BYTES).contains(&octets.len()) {
            return Ok(Self(octets));
        }
        Err(BgpError::InvalidConfig { reason: "a key must be 1 to 80 bytes long".into() })
    }
}

impl fmt::Debug for TcpAuthKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// The MAC algorithms of RFC 5926. Both sides must use the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpAoAlgorithm {
    /// HMAC-SHA-1-96.
    HmacSha1,
    /// AES-128-CMAC-96.
    AesCmac,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TcpAuth {
    /// The TCP MD5 signature option (RFC 2385).
    Md5(TcpAuthKey),
    /// The TCP Authentication Option (RFC 5925), with a single master key.
    Ao {
        key: TcpAuthKey,
        /// The KeyID in outgoing segments.
        send_id: u8,
        /// The KeyID expected in incoming segments.
        receive_id: u8,
        algorithm: TcpAoAlgorithm,
    },
}

/// Must be called before connecting. If `max_routers` is set, the kernel drops segments that have
/// crossed more routers than that (GTSM, RFC 5082).
pub(crate) fn apply_security_options(
    socket: &impl AsFd,
    peer: IpAddr,
    tcp_auth: Option<&TcpAuth>,
    max_routers: Option<u8>,
) -> io::Result<()> {
    let socket = socket.as_fd();
    match tcp_auth {
        Some(TcpAuth::Md5(key)) => {
            set_raw_sockopt(
                socket,
                libc::IPPROTO_TCP,
                libc::TCP_MD5SIG,
                &encode_tcp_md5sig(peer, key),
            )?;
        }
        Some(TcpAuth::Ao { key, send_id, receive_id, algorithm }) => {
            let request = encode_tcp_ao_add(peer, key, [*send_id, *receive_id], *algorithm);
            set_raw_sockopt(socket, libc::IPPROTO_TCP, TCP_AO_ADD_KEY, &request)?;
        }
        None => {}
    }
    let Some(max_routers) = max_routers else { return Ok(()) };
    let min_ttl = libc::c_int::from(255 - max_routers).to_ne_bytes();
    let options = SockRef::from(&socket);
    match peer {
        IpAddr::V4(_) => {
            options.set_ttl_v4(255)?;
            set_raw_sockopt(socket, libc::IPPROTO_IP, libc::IP_MINTTL, &min_ttl)
        }
        IpAddr::V6(_) => {
            options.set_unicast_hops_v6(255)?;
            set_raw_sockopt(socket, libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT, &min_ttl)
        }
    }
}

/// Sets `tcp_auth` on a scratch socket, so that missing kernel support is reported at startup.
pub(crate) fn check_kernel_supports_tcp_auth(
    peer: IpAddr,
    tcp_auth: Option<&TcpAuth>,
) -> Result<(), BgpError> {
    let Some(requested) = tcp_auth else { return Ok(()) };
    let domain = if peer.is_ipv4() { socket2::Domain::IPV4 } else { socket2::Domain::IPV6 };
    let result = socket2::Socket::new(domain, socket2::Type::STREAM, None)
        .and_then(|socket| apply_security_options(&socket, peer, tcp_auth, None));
    let mechanism = match requested {
        TcpAuth::Md5(_) => "TCP MD5",
        TcpAuth::Ao { .. } => "TCP-AO",
    };
    result.map_err(|error| BgpError::TcpAuthUnavailable {
        mechanism,
        reason: describe_sockopt_error(&error),
    })
}

fn describe_sockopt_error(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(libc::ENOPROTOOPT) => "this kernel was built without it".into(),
        _ if error.kind() == ErrorKind::PermissionDenied => "not permitted".into(),
        _ => error.to_string(),
    }
}

/// Lays out the kernel's `struct tcp_md5sig`. Its fields are: address, flags, prefix length, key
/// length, interface and key.
fn encode_tcp_md5sig(peer: IpAddr, TcpAuthKey(key): &TcpAuthKey) -> [u8; 216] {
    let mut request = [0; 216];
    request[..128].copy_from_slice(&encode_sockaddr(peer));
    request[130..132].copy_from_slice(&(key.len() as u16).to_ne_bytes());
    request[136..136 + key.len()].copy_from_slice(key);
    request
}

/// Lays out the kernel's `struct tcp_ao_add`. Its fields are: address, algorithm, interface, flags,
/// reserved, prefix length, send and receive KeyID, MAC length (0 selects the default of 12), key
/// flags, key length and key.
fn encode_tcp_ao_add(
    peer: IpAddr,
    TcpAuthKey(key): &TcpAuthKey,
    key_ids: [u8; 2],
    algorithm: TcpAoAlgorithm,
) -> [u8; 288] {
    let name: &[u8] = match algorithm {
        TcpAoAlgorithm::HmacSha1 => b"hmac(sha1)",
        TcpAoAlgorithm::AesCmac => b"cmac(aes128)",
    };
    let mut request = [0; 288];
    request[..128].copy_from_slice(&encode_sockaddr(peer));
    request[128..128 + name.len()].copy_from_slice(name);
    request[202] = if peer.is_ipv4() { 32 } else { 128 };
    request[203..205].copy_from_slice(&key_ids);
    request[207] = key.len() as u8;
    request[208..208 + key.len()].copy_from_slice(key);
    request
}

/// Lays out a `struct sockaddr_storage`. The port stays 0, because an authentication key applies to
/// all ports of the peer.
fn encode_sockaddr(peer: IpAddr) -> [u8; 128] {
    let mut storage = [0; 128];
    let (family, offset) = if peer.is_ipv4() { (libc::AF_INET, 4) } else { (libc::AF_INET6, 8) };
    storage[..2].copy_from_slice(&(family as libc::sa_family_t).to_ne_bytes());
    match peer {
        IpAddr::V4(v4) => storage[offset..offset + 4].copy_from_slice(&v4.octets()),
        IpAddr::V6(v6) => storage[offset..offset + 16].copy_from_slice(&v6.octets()),
    }
    storage
}

fn set_raw_sockopt(
    socket: BorrowedFd<'_>,
    level: libc::c_int,
    name: libc::c_int,
    value: &[u8],
) -> io::Result<()> {
    let length = value.len() as libc::socklen_t;
    // SAFETY: the descriptor is open while it is borrowed, and the kernel reads `length` octets of
    // `value`, which lives through the call.
    #[allow(unsafe_code)]
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value.as_ptr().cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_redacted_in_debug_and_checked_for_length() {
        let key = TcpAuthKey::new("secret").unwrap();
        assert!(!format!("{:?}", TcpAuth::Md5(key)).contains("secret"));
        assert!(TcpAuthKey::new("").is_err());
        assert!(TcpAuthKey::new([7; 81]).is_err());
    }

    #[test]
    fn support_check_accepts_md5_and_reports_missing_tcp_ao() {
        let peer = "198.51.100.254".parse().unwrap();
        let key = TcpAuthKey::new([7; MAX_KEY_BYTES]).unwrap();
        check_kernel_supports_tcp_auth(peer, Some(&TcpAuth::Md5(key.clone()))).unwrap();
        let algorithm = TcpAoAlgorithm::HmacSha1;
        let ao = TcpAuth::Ao { key, send_id: 1, receive_id: 2, algorithm };
        match check_kernel_supports_tcp_auth(peer, Some(&ao)) {
            Ok(()) => println!("this kernel has TCP-AO"),
            Err(error) => {
                assert!(error.to_string().contains("TCP-AO: this kernel was built without it"));
            }
        }
    }
}
