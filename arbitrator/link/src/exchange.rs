//! The client side of one request and answer on a dedicated connection. It opens its own socket, so
//! it needs no daemon.

use std::fmt::Display;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quinn::TransportConfig;
use quinn::crypto::rustls::QuicClientConfig;
use thiserror::Error;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::error::{Refusal, refusal_of};
use crate::identity::{Identity, Tenant};
use crate::limits::{EXCHANGE_KEEP_ALIVE, TenantQuota};
use crate::pki::PkiError;
use crate::tls::{self, TenantTls, Trust};

/// What is spoken on such a connection, and its bounds.
pub(crate) struct Protocol {
    /// Its name in the handshake.
    pub(crate) alpn: &'static [u8],
    /// Largest answer.
    pub(crate) largest: usize,
    /// Time until somebody answers at all.
    pub(crate) connect: Duration,
    /// Time for one exchange.
    pub(crate) wait: Duration,
}

/// Asks members of a tenant in the name of one of them.
#[derive(Debug)]
pub(crate) struct Asker(Arc<TenantTls>);

impl Asker {
    /// `dir`: the folder of the certificate that is shown.
    pub(crate) fn open(dir: &Path) -> Result<Self, PkiError> {
        Ok(Self(Arc::new(TenantTls::load(dir, TenantQuota::default())?)))
    }

    /// In whose name.
    pub(crate) fn identity(&self) -> &Identity {
        &self.0.info.identity
    }

    /// Asks whoever is at an address, which must be `whom`.
    pub(crate) async fn ask(
        &self,
        protocol: &Protocol,
        whom: &Identity,
        address: &str,
        request: impl FnOnce() -> Vec<u8>,
    ) -> Result<Vec<u8>, AskError> {
        let asked = async {
            let line = self.connect(protocol, whom, address).await?;
            let answer = line.ask(&request(), protocol.largest).await;
            // The connection's close reason is more useful than the stream's error.
            let ended = line.end().await;
            answer.ok_or_else(|| ended.unwrap_or(AskError::Answer("it ended too early")))
        };
        let asked = timeout(protocol.wait, asked).await;
        asked.map_err(|_| AskError::unreachable("no answer in time"))?
    }

    /// A connection to whoever is at an address, which must be `whom`.
    pub(crate) async fn connect(
        &self,
        protocol: &Protocol,
        whom: &Identity,
        address: &str,
    ) -> Result<Line, AskError> {
        let connecting = async {
            let mut found = lookup_host(address).await.map_err(AskError::unreachable)?;
            let target =
                found.next().ok_or_else(|| AskError::unreachable("its name has no address"))?;
            let trust = Trust::Tenant { tls: self.0.clone(), peer: Some(whom.clone()) };
            let (config, refusal) =
                tls::client_config(trust, Some(&self.0), vec![protocol.alpn.to_vec()])
                    .map_err(AskError::unreachable)?;
            let line = Line::open(target, &whom.tenant, config).await;
            line.map_err(|failure| refusal.get().map_or(failure, AskError::Refused))
        };
        let connected = timeout(protocol.connect, connecting).await;
        connected.map_err(|_| AskError::unreachable("nobody answers"))?
    }
}

/// Why a question to another member has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AskError {
    /// Nobody is there, or nobody answers in time.
    #[error("{0}")]
    Unreachable(String),
    /// One of the two ends has refused the connection.
    #[error("{0}")]
    Refused(Refusal),
    /// The answer is incomplete or unusable.
    #[error("{0}")]
    Answer(&'static str),
}

impl AskError {
    pub(crate) fn unreachable(why: impl Display) -> Self {
        Self::Unreachable(why.to_string())
    }
}

/// An [`AskError`] with the address that was tried.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{address}: {why}")]
pub struct AskErrorAt {
    /// `host:port`.
    pub address: String,
    /// What went wrong there.
    pub why: AskError,
}

impl From<quinn::ConnectionError> for AskError {
    fn from(error: quinn::ConnectionError) -> Self {
        match refusal_of(&error).0 {
            Refusal::Other | Refusal::Timeout => Self::Unreachable(error.to_string()),
            refusal => Self::Refused(refusal),
        }
    }
}

/// Sends a request to an address. The request is built once the connection is up, which must happen
/// within `connect`. The caller must put a timeout around the whole call.
pub(crate) async fn exchange(
    target: SocketAddr,
    tenant: &Tenant,
    config: rustls::ClientConfig,
    connect: Duration,
    request: impl FnOnce() -> Vec<u8>,
    largest: usize,
) -> Result<Vec<u8>, AskError> {
    let connected = timeout(connect, Line::open(target, tenant, config)).await;
    let line = connected.map_err(|_| AskError::unreachable("nobody answers"))??;
    let answer = line.ask(&request(), largest).await;
    let ended = line.end().await;
    // The connection's close reason is more useful than the stream's error.
    answer.ok_or_else(|| ended.unwrap_or(AskError::Answer("it ended too early")))
}

/// A connection for questions. It ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Line {
    endpoint: quinn::Endpoint,
    conn: quinn::Connection,
}

impl Line {
    async fn open(
        target: SocketAddr,
        tenant: &Tenant,
        config: rustls::ClientConfig,
    ) -> Result<Self, AskError> {
        let local: SocketAddr = match target {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let endpoint = quinn::Endpoint::client(local).map_err(AskError::unreachable)?;
        let crypto = QuicClientConfig::try_from(config).map_err(AskError::unreachable)?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        // Keep the connection alive during a slow answer, because members soon close idle ones.
        let mut transport = TransportConfig::default();
        transport.keep_alive_interval(Some(EXCHANGE_KEEP_ALIVE));
        config.transport_config(Arc::new(transport));
        let connecting = endpoint.connect_with(config, target, &tenant.sni());
        let conn = connecting.map_err(AskError::unreachable)?.await?;
        Ok(Self { endpoint, conn })
    }

    /// A new stream; nothing: the connection has ended.
    pub(crate) async fn stream(&self) -> Option<(quinn::SendStream, quinn::RecvStream)> {
        self.conn.open_bi().await.ok()
    }

    /// Sends one request on a new stream. `None` if the connection has ended or the answer is too
    /// large.
    pub(crate) async fn ask(&self, request: &[u8], largest: usize) -> Option<Vec<u8>> {
        let (mut send, mut recv) = self.stream().await?;
        send.write_all(request).await.ok()?;
        send.finish().ok()?;
        recv.read_to_end(largest).await.ok()
    }

    /// Closes the connection cleanly. If it had already ended, returns why.
    pub(crate) async fn end(self) -> Option<AskError> {
        // Read before we close, which would overwrite it.
        let ended = self.conn.close_reason();
        self.conn.close(0u32.into(), b"done");
        // So that the server hears of it.
        self.endpoint.wait_idle().await;
        ended.map(AskError::from)
    }
}
