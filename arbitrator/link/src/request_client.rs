//! The client side of the request-response protocols, such as reports and verdicts. Each connection
//! binds its own UDP socket, so the caller needs no running `Link`.

use std::fmt::Display;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quinn::TransportConfig;
use quinn::crypto::rustls::QuicClientConfig;
use thiserror::Error;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{Refusal, classify_handshake_error};
use crate::identity::{Identity, Tenant};
use crate::limits::{REQUEST_IDLE_TIMEOUT, REQUEST_KEEP_ALIVE_INTERVAL, TenantQuota};
use crate::pki::PkiError;
use crate::race::first_success;
use crate::resolver::Resolver;
use crate::tls::{self, ServerTrust, TenantTls};

#[derive(Clone, Copy)]
pub(crate) struct RequestProtocol {
    pub(crate) alpn: &'static [u8],
    pub(crate) max_response_bytes: usize,
    pub(crate) connect_timeout: Duration,
    /// In `RequestClient::request_on_new_connection`, this includes the time to connect.
    pub(crate) request_timeout: Duration,
}

/// Authenticates to other members of the tenant with the local member's certificate.
#[derive(Clone, Debug)]
pub(crate) struct RequestClient(pub(crate) Arc<TenantTls>);

impl RequestClient {
    pub(crate) fn from_pki_dir(dir: &Path) -> Result<Self, PkiError> {
        Ok(Self(Arc::new(TenantTls::load(dir, TenantQuota::default())?)))
    }

    pub(crate) fn local_identity(&self) -> &Identity {
        &self.0.local_cert.identity
    }

    /// Calls `build_request` only after the handshake has succeeded, so that the request is up to
    /// date when it is sent.
    pub(crate) async fn request_on_new_connection(
        &self,
        protocol: &RequestProtocol,
        peer: &Identity,
        address: &str,
        build_request: impl FnOnce() -> Vec<u8>,
    ) -> Result<Vec<u8>, RequestError> {
        let exchange = async {
            let conn = self.connect(protocol, peer, address).await?;
            let response =
                conn.request_on_new_stream(&build_request(), protocol.max_response_bytes).await;
            // The connection's close reason is more useful than the stream's error.
            let close_error = conn.close().await;
            response.ok_or_else(|| {
                close_error.unwrap_or(RequestError::InvalidResponse("the response is incomplete"))
            })
        };
        let exchange = timeout(protocol.request_timeout, exchange).await;
        exchange.map_err(|_| RequestError::unreachable("no answer in time"))?
    }

    /// Tries all addresses that the name resolves to. The server must authenticate as `peer`.
    pub(crate) async fn connect(
        &self,
        protocol: &RequestProtocol,
        peer: &Identity,
        address: &str,
    ) -> Result<RequestConnection, RequestError> {
        self.connect_and_confirm(protocol, peer, address, |conn| std::future::ready(Ok(conn))).await
    }

    /// Like `connect`, but a server counts only if `confirm` succeeds, which needs its own timeout.
    /// A handshake alone does not tell a site's active node from its standbys.
    pub(crate) async fn connect_and_confirm<T, F>(
        &self,
        protocol: &RequestProtocol,
        peer: &Identity,
        address: &str,
        confirm: fn(RequestConnection) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let deadline = Instant::now() + protocol.connect_timeout;
        let dial = |target: SocketAddr| {
            let (client, peer, alpn) = (self.clone(), peer.clone(), protocol.alpn.to_vec());
            async move {
                match timeout_at(deadline, client.handshake(target, peer, alpn)).await {
                    Ok(Ok(conn)) => confirm(conn).await,
                    Ok(Err(error)) => Err(error),
                    Err(_) => Err(RequestError::unreachable("connection timed out")),
                }
            }
        };
        let result = Resolver::global().race_targets(address, protocol.connect_timeout, dial).await;
        result.map_err(|errors| {
            // A refusal says more than a timeout.
            errors
                .into_iter()
                .min_by_key(|error| matches!(error, RequestError::Unreachable(_)))
                .unwrap_or_else(|| {
                    RequestError::unreachable("the host name resolves to no address")
                })
        })
    }

    async fn handshake(
        self,
        target: SocketAddr,
        peer: Identity,
        alpn: Vec<u8>,
    ) -> Result<RequestConnection, RequestError> {
        let trust = ServerTrust::TenantCa { tls: self.0.clone(), peer: Some(peer.clone()) };
        let (config, refusal) = tls::client_config(trust, Some(&self.0), vec![alpn])
            .map_err(RequestError::unreachable)?;
        let conn = RequestConnection::connect(target, &peer.tenant, config).await;
        conn.map_err(|failure| refusal.get().map_or(failure, RequestError::Refused))
    }

    /// Tries all `addresses` of the local site at once. Returns the first that passes `confirm`.
    pub(crate) async fn connect_to_active_node<T, F>(
        &self,
        protocol: RequestProtocol,
        addresses: &[String],
        confirm: fn(RequestConnection) -> F,
    ) -> Result<(String, T), Vec<AddressedRequestError>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let mut attempts = Vec::new();
        for address in addresses {
            let (client, address) = (self.clone(), address.clone());
            attempts.push(async move {
                let site = client.local_identity();
                let result = client.connect_and_confirm(&protocol, site, &address, confirm).await;
                result.map_err(|error| AddressedRequestError { address, error })
            });
        }
        let (winner, confirmed) = first_success(attempts, Duration::ZERO).await?;
        Ok((addresses[winner].clone(), confirmed))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Covers name resolution failures, socket errors and timeouts.
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(Refusal),
    #[error("{0}")]
    InvalidResponse(&'static str),
}

impl RequestError {
    pub(crate) fn unreachable(reason: impl Display) -> Self {
        Self::Unreachable(reason.to_string())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{address}: {error}")]
pub struct AddressedRequestError {
    /// In the form `host:port`.
    pub address: String,
    pub error: RequestError,
}

impl From<quinn::ConnectionError> for RequestError {
    fn from(error: quinn::ConnectionError) -> Self {
        match classify_handshake_error(&error).0 {
            Refusal::Other | Refusal::Timeout => Self::Unreachable(error.to_string()),
            refusal => Self::Refused(refusal),
        }
    }
}

/// Sends a request to an address. The request is built once the connection is up, which must happen
/// within `connect_timeout`. The caller must put a timeout around the whole call.
pub(crate) async fn connect_and_request(
    target: SocketAddr,
    tenant: &Tenant,
    config: rustls::ClientConfig,
    connect_timeout: Duration,
    build_request: impl FnOnce() -> Vec<u8>,
    max_response_bytes: usize,
) -> Result<Vec<u8>, RequestError> {
    let connected =
        timeout(connect_timeout, RequestConnection::connect(target, tenant, config)).await;
    let conn = connected.map_err(|_| RequestError::unreachable("connection timed out"))??;
    let response = conn.request_on_new_stream(&build_request(), max_response_bytes).await;
    let close_error = conn.close().await;
    // The connection's close reason is more useful than the stream's error.
    response.ok_or_else(|| {
        close_error.unwrap_or(RequestError::InvalidResponse("the response is incomplete"))
    })
}

/// Owns its UDP socket. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct RequestConnection {
    endpoint: quinn::Endpoint,
    conn: quinn::Connection,
}

impl RequestConnection {
    async fn connect(
        target: SocketAddr,
        tenant: &Tenant,
        config: rustls::ClientConfig,
    ) -> Result<Self, RequestError> {
        let local: SocketAddr = match target {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let endpoint = quinn::Endpoint::client(local).map_err(RequestError::unreachable)?;
        let crypto = QuicClientConfig::try_from(config).map_err(RequestError::unreachable)?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        // Keep the connection alive during a slow response.
        let mut transport = TransportConfig::default();
        transport.keep_alive_interval(Some(REQUEST_KEEP_ALIVE_INTERVAL));
        transport.max_idle_timeout(REQUEST_IDLE_TIMEOUT.try_into().ok());
        config.transport_config(Arc::new(transport));
        let connecting = endpoint.connect_with(config, target, &tenant.to_sni());
        let conn = connecting.map_err(RequestError::unreachable)?.await?;
        Ok(Self { endpoint, conn })
    }

    /// Returns `None` if the connection is closed.
    pub(crate) async fn open_stream(&self) -> Option<(quinn::SendStream, quinn::RecvStream)> {
        self.conn.open_bi().await.ok()
    }

    /// Returns `None` if the connection is closed or the response is too large.
    pub(crate) async fn request_on_new_stream(
        &self,
        request: &[u8],
        max_response_bytes: usize,
    ) -> Option<Vec<u8>> {
        let (mut send, mut recv) = self.open_stream().await?;
        send.write_all(request).await.ok()?;
        send.finish().ok()?;
        recv.read_to_end(max_response_bytes).await.ok()
    }

    pub(crate) fn close_error(&self) -> Option<RequestError> {
        self.conn.close_reason().map(RequestError::from)
    }

    /// Closes the connection cleanly. If it had already ended, returns why.
    pub(crate) async fn close(self) -> Option<RequestError> {
        // Read the reason first, because closing would overwrite it.
        let close_error = self.close_error();
        self.conn.close(0u32.into(), b"done");
        // Give the close frame time to reach the server.
        self.endpoint.wait_idle().await;
        close_error
    }
}
