//! The connection on which the nodes of a site poll its active node for the leases that they may
//! use.
//!
//! Several machines may have a site's certificate. One of them, the active node, runs the site's
//! member, and the others follow it. The active node accepts queries only from machines with that
//! certificate. This module carries requests and responses as bytes, without decoding them.

use std::path::Path;
use std::sync::Arc;

use tokio::time::timeout;

use crate::alpn::LEASE_ALPN;
use crate::error::Refusal;
use crate::identity::Identity;
use crate::limits::{LEASE_QUERY_TIMEOUT, MAX_LEASE_MESSAGE_BYTES};
use crate::pki::PkiError;
use crate::request_client::{
    AddressedRequestError, RequestClient, RequestConnection, RequestError, RequestProtocol,
};

pub(crate) const LEASE_PROTOCOL: RequestProtocol = RequestProtocol {
    alpn: LEASE_ALPN,
    max_response_bytes: MAX_LEASE_MESSAGE_BYTES,
    connect_timeout: LEASE_QUERY_TIMEOUT,
    request_timeout: LEASE_QUERY_TIMEOUT,
};

/// Maps a request to its response. It runs on the async runtime, so it must not block.
/// An empty request is a probe, and must have no effect.
pub type LeaseQueryHandler = Arc<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// Finds the site's active node.
#[derive(Clone, Debug)]
pub struct LeaseClient {
    client: RequestClient,
    addresses: Vec<String>,
}

impl LeaseClient {
    /// `addresses` are the `host:port` candidates for the site's active node. Uses blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the site's credentials cannot be loaded from `pki_dir`.
    pub fn new(pki_dir: &Path, addresses: Vec<String>) -> Result<Self, PkiError> {
        Ok(Self { client: RequestClient::from_pki_dir(pki_dir)?, addresses })
    }

    /// Tries all addresses at once, and keeps the first that answers a probe. A real request must
    /// not race, because a late copy of it would report an outdated state.
    ///
    /// # Errors
    ///
    /// Returns the error of each address if none has an active node.
    pub async fn connect(self) -> Result<LeaseConnection, Vec<AddressedRequestError>> {
        let (address, conn) =
            self.client.connect_to_active_node(LEASE_PROTOCOL, &self.addresses, probe).await?;
        Ok(LeaseConnection { address, conn })
    }
}

/// Stays open between queries.
#[derive(Debug)]
pub struct LeaseConnection {
    address: String,
    conn: RequestConnection,
}

impl LeaseConnection {
    /// Sends `request` without retrying. Drop the connection after an error.
    ///
    /// # Errors
    ///
    /// Fails if the connection has ended, or the node does not respond in time.
    pub async fn query(&self, request: &[u8]) -> Result<Vec<u8>, AddressedRequestError> {
        let response = exchange(&self.conn, request).await;
        response.map_err(|error| AddressedRequestError { address: self.address.clone(), error })
    }
}

async fn probe(conn: RequestConnection) -> Result<RequestConnection, RequestError> {
    exchange(&conn, &[]).await?;
    Ok(conn)
}

async fn exchange(conn: &RequestConnection, request: &[u8]) -> Result<Vec<u8>, RequestError> {
    let response = conn.request_on_new_stream(request, LEASE_PROTOCOL.max_response_bytes);
    timeout(LEASE_PROTOCOL.request_timeout, response).await.ok().flatten().ok_or_else(|| {
        conn.close_error().unwrap_or_else(|| RequestError::unreachable("no answer in time"))
    })
}

/// Returns when the connection closes, or when a query fails or times out.
pub(crate) async fn serve_connection(
    conn: quinn::Connection,
    node: &Identity,
    handler: LeaseQueryHandler,
) {
    tracing::debug!(site = %node, at = %conn.remote_address(), "follower node connected");
    while let Some(()) = serve_next_query(&conn, &handler).await {}
    conn.close(
        Refusal::ProtocolViolation.close_code(),
        b"a node that follows asks questions, each on a stream",
    );
}

async fn serve_next_query(conn: &quinn::Connection, handler: &LeaseQueryHandler) -> Option<()> {
    let (mut send, mut recv) = conn.accept_bi().await.ok()?;
    let responding = async {
        let request = recv.read_to_end(MAX_LEASE_MESSAGE_BYTES).await.ok()?;
        send.write_all(&handler(&request)).await.ok()?;
        send.finish().ok()
    };
    timeout(LEASE_QUERY_TIMEOUT, responding).await.ok()?
}
