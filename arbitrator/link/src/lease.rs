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
pub type LeaseQueryHandler = Arc<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// Queries the site's active node for leases. The connection stays open between queries.
#[derive(Debug)]
pub struct LeaseClient {
    client: RequestClient,
    addresses: Vec<String>,
    conn: Option<RequestConnection>,
}

impl LeaseClient {
    /// `addresses` are the `host:port` candidates for the site's active node, tried in order.
    /// Nothing is connected until the first query.
    ///
    /// # Errors
    ///
    /// Fails if the site's credentials cannot be loaded from `pki_dir`.
    pub fn new(pki_dir: &Path, addresses: Vec<String>) -> Result<Self, PkiError> {
        Ok(Self { client: RequestClient::from_pki_dir(pki_dir)?, addresses, conn: None })
    }

    /// Connects to the current address, unless a connection exists.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable or refuses the connection.
    pub async fn connect(&mut self) -> Result<(), AddressedRequestError> {
        if self.conn.is_none() {
            let address = self.addresses.first().cloned().unwrap_or_default();
            let conn =
                self.client.connect(&LEASE_PROTOCOL, self.client.local_identity(), &address).await;
            self.conn = Some(conn.map_err(|error| self.rotate_address_after_error(error))?);
        }
        Ok(())
    }

    /// Sends `request` to the current address, without retrying. After an error, the next query
    /// goes to the next address.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable, refuses the connection, or does not respond in time.
    pub async fn query(&mut self, request: &[u8]) -> Result<Vec<u8>, AddressedRequestError> {
        self.connect().await?;
        let Some(conn) = &self.conn else {
            return Err(self
                .rotate_address_after_error(RequestError::unreachable("there is no connection")));
        };
        let error = match timeout(
            LEASE_PROTOCOL.request_timeout,
            conn.request_on_new_stream(request, LEASE_PROTOCOL.max_response_bytes),
        )
        .await
        {
            Ok(Some(response)) => return Ok(response),
            Ok(None) => match self.conn.take() {
                Some(conn) => conn.close().await,
                None => None,
            },
            Err(_) => None,
        };
        self.conn = None;
        Err(self.rotate_address_after_error(
            error.unwrap_or_else(|| RequestError::unreachable("no answer in time")),
        ))
    }

    fn rotate_address_after_error(&mut self, error: RequestError) -> AddressedRequestError {
        let address = self.addresses.first().cloned().unwrap_or_default();
        let next = 1.min(self.addresses.len());
        self.addresses.rotate_left(next);
        AddressedRequestError { address, error }
    }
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
