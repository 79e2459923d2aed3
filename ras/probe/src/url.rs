//! The URL that describes a probe.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tierce_dns::{Name, RecordType};
use ureq::http::Uri;

use self::ParseUrlError::Malformed;

/// A login without an account would not avoid a block: the server may assign an unknown user the
/// plugin of any real account, and then counts that handshake as an error too.
const MYSQL_PORT: u16 = 3306;
/// The query with which the operator states that the server never blocks a probing host.
const NO_HOST_BLOCKING: &str = "host-blocking=off";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseUrlError {
    #[error("{0}; write tcp://HOST:PORT, http://HOST/PATH, https://HOST/PATH or dns://SERVER/NAME")]
    Malformed(&'static str),
    #[error(
        "MariaDB and MySQL block a host after 100 such probes (error 1129); probe an HTTP health \
         check, or set max_connect_errors = 4294967295 on each server and append \
         ?{NO_HOST_BLOCKING} to the URL"
    )]
    HostBlocking,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp,
    Http,
    Https,
    Dns(Name, RecordType),
}

/// One of these, each with an optional `:PORT`:
/// - `tcp://HOST:PORT` only connects. Port 3306 needs `?host-blocking=off`.
/// - `http://HOST/PATH` and `https://HOST/PATH` send a GET, and expect a status of 2xx or 3xx.
/// - `dns://SERVER/NAME?type=TYPE` expects a record of that type, by default A (RFC 4501).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeUrl {
    uri: Uri,
    protocol: Protocol,
    port: u16,
}

impl ProbeUrl {
    /// An IPv6 address has no brackets here.
    pub fn host(&self) -> &str {
        self.uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']')
    }

    pub fn has_host_name(&self) -> bool {
        self.host().parse::<IpAddr>().is_err()
    }

    pub fn uses_tls(&self) -> bool {
        self.protocol == Protocol::Https
    }

    /// Returns the URL without its path and query, which may contain a secret.
    pub fn origin(&self) -> String {
        let (scheme, host) = (self.uri.scheme_str(), self.uri.host());
        format!("{}://{}:{}", scheme.unwrap_or_default(), host.unwrap_or_default(), self.port)
    }

    /// False once the operator has stated that the server never blocks a probing host.
    pub(crate) fn risks_host_block(&self) -> bool {
        self.protocol == Protocol::Tcp && self.uri.query().is_none()
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn protocol(&self) -> &Protocol {
        &self.protocol
    }
}

impl FromStr for ProbeUrl {
    type Err = ParseUrlError;

    fn from_str(text: &str) -> Result<Self, ParseUrlError> {
        let uri: Uri = text.parse().map_err(|_| Malformed("this is no URL"))?;
        let (protocol, default_port) = match uri.scheme_str() {
            Some("tcp")
                if uri.path() == "/" && uri.query().is_none_or(|q| q == NO_HOST_BLOCKING) =>
            {
                (Protocol::Tcp, None)
            }
            Some("tcp") => {
                return Err(Malformed("tcp has no path, and only the option ?host-blocking=off"));
            }
            Some("http") => (Protocol::Http, Some(80)),
            Some("https") => (Protocol::Https, Some(443)),
            Some("dns") => (parse_dns_question(&uri)?, Some(53)),
            _ => return Err(Malformed("the scheme is not supported")),
        };
        let authority = uri.authority().filter(|authority| !authority.host().is_empty());
        let authority = authority.ok_or(Malformed("the host is missing"))?;
        if authority.as_str().contains('@') {
            return Err(Malformed("a probe sends no user name or password"));
        }
        let has_port = authority.as_str() != authority.host();
        let port = if has_port { authority.port_u16() } else { default_port };
        let port = port.filter(|port| *port != 0);
        let port = port.ok_or(Malformed("the port is missing or invalid"))?;
        let url = Self { uri, protocol, port };
        if url.risks_host_block() && port == MYSQL_PORT {
            return Err(ParseUrlError::HostBlocking);
        }
        Ok(url)
    }
}

fn parse_dns_question(uri: &Uri) -> Result<Protocol, ParseUrlError> {
    let name = uri.path().strip_prefix('/').filter(|name| !name.is_empty());
    let name = name.and_then(|name| Name::from_ascii(name).ok());
    let kind = uri.query().map_or(Some(RecordType::A), |query| {
        query.strip_prefix("type=")?.to_ascii_uppercase().parse().ok()
    });
    Ok(Protocol::Dns(
        name.ok_or(Malformed("the name to look up is missing or invalid"))?,
        kind.ok_or(Malformed("the only option of dns is a record type, as in ?type=AAAA"))?,
    ))
}

impl fmt::Display for ProbeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.protocol, self.uri.query()) {
            (Protocol::Tcp, None) => f.write_str(&self.origin()),
            (Protocol::Tcp, Some(query)) => write!(f, "{}?{query}", self.origin()),
            _ => self.uri.fmt(f),
        }
    }
}

impl Serialize for ProbeUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ProbeUrl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}
