//! Probes that test whether the service responds at its address.
//!
//! `tcp://host:port` only connects. `http://host:port/path` sends a GET and expects a 2xx or 3xx
//! status. Each probe resolves the name again, like a client that follows DNS. It uses either the
//! system resolver or a given name server, because resolvers learn of a move at different times.
//!
//! `SITE=tcp://…` probes one site's own address instead of the service's. If two such sites respond
//! at once, that is an overlap.

use std::fmt;
use std::io::{Error, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};
use tierce_dns::{Name, RecordType, query_recursive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::limits::{MAX_CONCURRENT_PROBES, MAX_HTTP_STATUS_LINE_BYTES, PROBE_TIMEOUT};

const SYNTAX_HINT: &str = "write [SITE=]tcp://HOST:PORT or [SITE=]http://HOST:PORT/PATH";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseTargetError {
    #[error("{SYNTAX_HINT}")]
    Malformed,
    #[error("a target must not contain spaces or control characters; {SYNTAX_HINT}")]
    InvalidCharacter,
    #[error("tcp has no path; {SYNTAX_HINT}")]
    PathWithTcp,
    #[error("{0:?} is not a supported scheme; {SYNTAX_HINT}")]
    UnsupportedScheme(String),
    #[error("{0:?} has no port; {SYNTAX_HINT}")]
    MissingPort(String),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error(transparent)]
    InvalidTarget(#[from] ParseTargetError),
    #[error(transparent)]
    Io(#[from] Error),
    #[error("no answer within {} ms", PROBE_TIMEOUT.as_millis())]
    Timeout,
    #[error("{MAX_CONCURRENT_PROBES} probes are unanswered")]
    TooManyPending,
    #[error("HTTP status {0}")]
    HttpStatus(u16),
    #[error("the response is not HTTP")]
    NotHttp,
}

/// A TCP or HTTP endpoint, written as `[SITE=]URL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeTarget {
    /// Set if the address belongs to one site, and does not follow the service.
    pub(super) site: Option<String>,
    address: String,
    /// `None` for a TCP probe.
    http_path: Option<String>,
    /// The name server to use instead of the system resolver.
    resolver: Option<SocketAddr>,
}

impl<'de> Deserialize<'de> for ProbeTarget {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        String::deserialize(d)?.parse().map_err(de::Error::custom)
    }
}

impl FromStr for ProbeTarget {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, ParseTargetError> {
        if text.chars().any(|c| c.is_control() || c == ' ') {
            return Err(ParseTargetError::InvalidCharacter);
        }
        let (head, rest) = text.split_once("://").ok_or(ParseTargetError::Malformed)?;
        let (site, scheme) = match head.split_once('=') {
            Some((site, scheme)) if !site.is_empty() => (Some(site.to_owned()), scheme),
            Some(_) => return Err(ParseTargetError::Malformed),
            None => (None, head),
        };
        let (address, path) = match (scheme, rest.split_once('/')) {
            ("tcp", None) => (rest, None),
            ("http", Some((address, path))) => (address, Some(format!("/{path}"))),
            ("http", None) => (rest, Some("/".to_owned())),
            ("tcp", Some(_)) => return Err(ParseTargetError::PathWithTcp),
            _ => return Err(ParseTargetError::UnsupportedScheme(scheme.to_owned())),
        };
        let port = address.rsplit_once(':').and_then(|(_, p)| p.parse::<u16>().ok());
        match port {
            Some(1..) => {
                Ok(Self { site, address: address.to_owned(), http_path: path, resolver: None })
            }
            _ => Err(ParseTargetError::MissingPort(address.to_owned())),
        }
    }
}

impl fmt::Display for ProbeTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(site) = &self.site {
            write!(f, "{site}=")?;
        }
        match &self.http_path {
            Some(path) => write!(f, "http://{}{path}", self.address)?,
            None => write!(f, "tcp://{}", self.address)?,
        }
        self.resolver.map_or(Ok(()), |server| write!(f, " by {server}"))
    }
}

impl ProbeTarget {
    /// Returns `None` if the host is an IP address, which needs no resolver.
    pub(super) fn with_resolver(&self, resolver: SocketAddr) -> Option<Self> {
        let host = self.host()?;
        host.parse::<IpAddr>().is_err().then(|| Self { resolver: Some(resolver), ..self.clone() })
    }

    pub(super) fn host(&self) -> Option<&str> {
        let (host, _) = self.address.rsplit_once(':')?;
        Some(host.trim_start_matches('[').trim_end_matches(']'))
    }

    /// Makes one attempt, bounded by `PROBE_TIMEOUT`.
    pub(super) async fn probe(&self) -> Result<(), ProbeError> {
        timeout(PROBE_TIMEOUT, self.connect_and_request()).await.unwrap_or(Err(ProbeError::Timeout))
    }

    async fn connect_and_request(&self) -> Result<(), ProbeError> {
        let mut stream = match self.resolver {
            None => TcpStream::connect(&self.address).await?,
            Some(server) => TcpStream::connect(&self.resolve_via(server).await?[..]).await?,
        };
        let Some(path) = &self.http_path else { return Ok(()) };
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: tierce-drill\r\n\
             Connection: close\r\n\r\n",
            self.address
        );
        stream.write_all(request.as_bytes()).await?;
        let mut head = Vec::new();
        let mut chunk = [0; MAX_HTTP_STATUS_LINE_BYTES];
        while head.len() < MAX_HTTP_STATUS_LINE_BYTES && !head.contains(&b'\n') {
            match stream.read(&mut chunk).await? {
                0 => break,
                n => head.extend_from_slice(&chunk[..n]),
            }
        }
        require_2xx_or_3xx_status(&head)
    }
}

impl ProbeTarget {
    /// Queries `server` for A records, and for AAAA records only if there are none.
    async fn resolve_via(&self, server: SocketAddr) -> std::io::Result<Vec<SocketAddr>> {
        let port = self.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let name = self.host().and_then(|host| Name::from_ascii(host).ok());
        let (Some(port), Some(name)) = (port, name) else {
            return Err(Error::new(ErrorKind::InvalidInput, "the target has no valid host name"));
        };
        let deadline = Instant::now() + PROBE_TIMEOUT;
        for kind in [RecordType::A, RecordType::AAAA] {
            let response =
                query_recursive(server, &name, kind, deadline).await.map_err(Error::other)?;
            let addresses = response.addresses();
            if !addresses.is_empty() {
                return Ok(addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect());
            }
        }
        Err(Error::new(ErrorKind::NotFound, format!("{server} knows no address of {name}")))
    }
}

fn require_2xx_or_3xx_status(head: &[u8]) -> Result<(), ProbeError> {
    let line = String::from_utf8_lossy(head);
    let line = line.lines().next().unwrap_or_default();
    let mut fields = line.split(' ');
    let version = fields.next().unwrap_or_default();
    let status: Option<u16> = fields.next().and_then(|w| w.parse().ok());
    match status {
        Some(200..=399) if version.starts_with("HTTP/1.") => Ok(()),
        Some(status) if version.starts_with("HTTP/1.") => Err(ProbeError::HttpStatus(status)),
        _ => Err(ProbeError::NotHttp),
    }
}

#[cfg(test)]
mod tests {
    use tierce_dns::{RData, Record};
    use tierce_servers::dns::EmbeddedNameServer;

    use super::*;

    #[test]
    fn valid_targets_round_trip_and_invalid_ones_are_rejected() {
        for text in ["tcp://web.example:80", "http://[::1]:8080/health", "rome=tcp://10.0.0.2:80"] {
            assert_eq!(text.parse::<ProbeTarget>().map(|t| t.to_string()).as_deref(), Ok(text));
        }
        let bare: ProbeTarget = "http://web:80".parse().unwrap();
        assert_eq!(bare.to_string(), "http://web:80/");
        let bad = ["web:80", "ftp://web:80", "tcp://web", "tcp://web:0", "tcp://web:80/x"];
        for text in bad.into_iter().chain(["=tcp://web:80", "http://w:80/a b", "tcp://w:99999"]) {
            assert!(text.parse::<ProbeTarget>().is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn custom_resolver_applies_to_names_but_not_addresses() {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let zone = Name::from_ascii("shop.test.").unwrap();
        let web = Name::from_ascii("web.shop.test.").unwrap();
        let record = Record::from_rdata(web, 5, RData::A(std::net::Ipv4Addr::LOCALHOST.into()));
        let authority = EmbeddedNameServer::bind(loopback, &zone, &[record]).await.unwrap();
        let server = authority.local_addr();
        tokio::spawn(authority.serve(std::future::pending()));
        let listener = tokio::net::TcpListener::bind(loopback).await.unwrap();
        let port = listener.local_addr().unwrap().port();

        let probe = |name: &str| format!("tcp://{name}:{port}").parse::<ProbeTarget>().unwrap();
        let target = probe("web.shop.test").with_resolver(server).unwrap();
        target.probe().await.unwrap();
        assert_eq!(target.to_string(), format!("tcp://web.shop.test:{port} by {server}"));
        let error = probe("db.shop.test")
            .with_resolver(server)
            .unwrap()
            .probe()
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("knows no address"), "{error}");
        assert_eq!(probe("127.0.0.1").with_resolver(server), None);
        assert_eq!(probe("[::1]").with_resolver(server), None);
    }

    #[test]
    fn only_2xx_and_3xx_status_lines_succeed() {
        require_2xx_or_3xx_status(b"HTTP/1.1 204 No Content\r\n").unwrap();
        require_2xx_or_3xx_status(b"HTTP/1.0 302 Found\r\n").unwrap();
        for bad in
            [&b"HTTP/1.1 503 No\r\n"[..], b"SSH-2.0 200 x\r\n", b"", b"HTTP/1.1\r\n", b"\xff"]
        {
            assert!(require_2xx_or_3xx_status(bad).is_err(), "{bad:?}");
        }
    }

    #[tokio::test]
    async fn probes_succeed_on_live_service_and_fail_on_error_or_closed_port() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            for status in ["200 OK", "500 No"] {
                let (mut s, _) = listener.accept().await.unwrap();
                let mut request = [0; 512];
                let _ = s.read(&mut request).await.unwrap();
                s.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            }
            let _ = listener.accept().await.unwrap();
        });
        let http: ProbeTarget = format!("http://{address}/x").parse().unwrap();
        http.probe().await.unwrap();
        assert_eq!(http.probe().await.unwrap_err().to_string(), "HTTP status 500");
        let tcp: ProbeTarget = format!("tcp://{address}").parse().unwrap();
        tcp.probe().await.unwrap();
        server.await.unwrap();
        assert!(tcp.probe().await.is_err());
    }
}
