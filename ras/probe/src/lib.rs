//! Asks a service as a client would. The agent's `[[ticket.probe]]` and the drills both use it.
//!
//! Each attempt resolves the host's name again, and then asks *each* of its addresses. A client
//! may get any of them, so the attempt succeeds only if all of them answer.

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

mod http;
mod mysql_greeting;
#[cfg(test)]
mod tests;
mod url;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use nix::sys::socket::{SockaddrIn, SockaddrIn6};
use tierce_dns::{Name, RecordType, ResponseCode, query_recursive};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use self::url::Protocol;
pub use self::url::{ParseUrlError, ProbeUrl};

/// Further addresses of a name are not asked.
const MAX_ADDRESSES: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("cannot resolve {host}: {reason}")]
    Unresolved { host: String, reason: String },
    /// The machine that probes lacks something, such as its certificate authorities.
    #[error("cannot probe: {0}")]
    Local(String),
    #[error("{address}: {failure}")]
    Failed { address: IpAddr, failure: RequestFailure },
}

impl ProbeError {
    /// Returns false if the probe has not reached the point of asking the service.
    pub fn is_conclusive(&self) -> bool {
        matches!(self, Self::Failed { .. })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RequestFailure {
    #[error("no answer in time")]
    Timeout,
    #[error("{}", .0.kind())]
    Io(std::io::Error),
    #[error("HTTP status {0}")]
    HttpStatus(u16),
    #[error("no {0} record, and the response code is {1:?}")]
    NoRecord(RecordType, ResponseCode),
    /// An error of TLS, HTTP or DNS, as its library describes it.
    #[error("{0}")]
    Protocol(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub url: ProbeUrl,
    /// The certificate authorities for HTTPS. `None` stands for those of the system.
    pub ca_file: Option<PathBuf>,
    /// The name server to use instead of the system's resolver.
    pub resolver: Option<SocketAddr>,
    /// How long the service may take to answer.
    pub timeout: Duration,
}

impl Probe {
    /// Makes one attempt. The timeout includes the lookup of the name.
    ///
    /// # Errors
    ///
    /// See [`Self::resolve`] and [`Self::request`].
    pub async fn run(&self) -> Result<(), ProbeError> {
        let deadline = Instant::now() + self.timeout;
        let addresses = timeout_at(deadline, self.resolve())
            .await
            .map_err(|_| self.unresolved(&RequestFailure::Timeout))??;
        self.request_until(&addresses, deadline).await
    }

    /// Returns at least one address. Only the system's own limits bound its resolver, so a caller
    /// that awaits each lookup never accumulates blocked threads.
    ///
    /// # Errors
    ///
    /// Fails if the lookup fails, or finds no address.
    pub async fn resolve(&self) -> Result<Vec<SocketAddr>, ProbeError> {
        let (host, port) = (self.url.host(), self.url.port());
        let mut addresses: Vec<_> = match self.resolver {
            Some(server) if self.url.has_host_name() => self.resolve_via(server).await?,
            _ if !self.url.has_host_name() => {
                (host, port).to_socket_addrs().into_iter().flatten().collect()
            }
            _ => {
                let target = (host.to_owned(), port);
                let lookup = move || target.to_socket_addrs();
                let found = tierce_sys::task::run_blocking(lookup).await;
                found.map_err(|e| self.unresolved(&e))?.collect()
            }
        };
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(MAX_ADDRESSES);
        if addresses.is_empty() {
            return Err(self.unresolved(&"it has no address"));
        }
        Ok(addresses)
    }

    /// Asks all `addresses` at once.
    ///
    /// # Errors
    ///
    /// Returns the failure of the first address that does not answer correctly within the timeout.
    pub async fn request(&self, addresses: &[SocketAddr]) -> Result<(), ProbeError> {
        self.request_until(addresses, Instant::now() + self.timeout).await
    }

    async fn request_until(
        &self,
        addresses: &[SocketAddr],
        deadline: Instant,
    ) -> Result<(), ProbeError> {
        let requests = addresses.iter().map(|address| self.request_address(*address, deadline));
        join_all(requests).await.into_iter().collect()
    }

    async fn request_address(
        &self,
        address: SocketAddr,
        deadline: Instant,
    ) -> Result<(), ProbeError> {
        let result = match self.url.protocol() {
            Protocol::Tcp if self.url.risks_host_block() && mysql_greeting::is_mysql(address) => {
                return Err(ProbeError::Local(ParseUrlError::HostBlocking.to_string()));
            }
            Protocol::Tcp => match timeout_at(deadline, TcpStream::connect(address)).await {
                Ok(connection) => connection
                    .map(|stream| mysql_greeting::inspect_and_close(address, stream))
                    .map_err(RequestFailure::Io),
                Err(_) => Err(RequestFailure::Timeout),
            },
            Protocol::Http | Protocol::Https => {
                let probe = self.clone();
                let get = move || http::get(&probe, address, deadline.into_std());
                let outcome = tierce_sys::task::spawn_blocking(get).await;
                outcome.map_err(|e| ProbeError::Local(e.to_string()))??
            }
            Protocol::Dns(name, kind) => query_record(address, name, *kind, deadline).await,
        };
        result.map_err(|failure| match failure {
            RequestFailure::Io(e) if is_local_shortage(&e) => ProbeError::Local(e.to_string()),
            failure => ProbeError::Failed { address: address.ip(), failure },
        })
    }

    async fn resolve_via(&self, server: SocketAddr) -> Result<Vec<SocketAddr>, ProbeError> {
        let name = Name::from_ascii(self.url.host()).map_err(|e| self.unresolved(&e))?;
        let deadline = Instant::now() + self.timeout;
        let queries =
            [RecordType::A, RecordType::AAAA].map(|t| query_recursive(server, &name, t, deadline));
        let mut addresses = Vec::new();
        for response in join_all(queries).await {
            addresses.extend(response.map_err(|e| self.unresolved(&e))?.addresses());
        }
        Ok(addresses.into_iter().map(|ip| SocketAddr::new(ip, self.url.port())).collect())
    }

    fn unresolved(&self, reason: &dyn std::fmt::Display) -> ProbeError {
        ProbeError::Unresolved { host: self.url.host().to_owned(), reason: reason.to_string() }
    }
}

/// Returns true if this machine has run out of descriptors, memory or ports.
fn is_local_shortage(error: &std::io::Error) -> bool {
    use nix::libc::{EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM};
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM | EADDRNOTAVAIL))
}

async fn query_record(
    server: SocketAddr,
    name: &Name,
    kind: RecordType,
    deadline: Instant,
) -> Result<(), RequestFailure> {
    // The query's error does not tell a lack of sockets from a fault of the server.
    drop(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).map_err(RequestFailure::Io)?);
    let response = query_recursive(server, name, kind, deadline)
        .await
        .map_err(|e| RequestFailure::Protocol(e.to_string()))?;
    if response.records.iter().any(|record| record.record_type() == kind) {
        Ok(())
    } else {
        Err(RequestFailure::NoRecord(kind, response.code))
    }
}

/// Returns the addresses of this machine's interfaces. A request to one of them never leaves the
/// machine. The call may wait for the kernel's network lock.
///
/// # Errors
///
/// Fails if the kernel does not list the interfaces.
pub fn local_addresses() -> Result<Vec<IpAddr>, ProbeError> {
    let interfaces = nix::ifaddrs::getifaddrs().map_err(|e| ProbeError::Local(e.to_string()))?;
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(SockaddrIn::ip).map(IpAddr::V4);
        v4.or_else(|| address.as_sockaddr_in6().map(SockaddrIn6::ip).map(IpAddr::V6))
    });
    Ok(addresses.collect())
}
