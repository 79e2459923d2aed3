//! Connects the other nodes of a site to the control socket of the site's active agent.
//!
//! Only a machine with the site's own certificate is accepted. Such a machine could run the site's
//! agent itself, so the relay gives it no new privilege. The relay copies bytes without decoding
//! them.

use std::path::Path;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional, join};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::alpn::RELAY_ALPN;
use crate::join::run_blocking;
use crate::limits::RELAY_CONNECT_TIMEOUT;
use crate::pki::PkiError;
use crate::request_client::{
    AddressedRequestError, RequestClient, RequestConnection, RequestError, RequestProtocol,
};

pub(crate) const RELAY_PROTOCOL: RequestProtocol = RequestProtocol {
    alpn: RELAY_ALPN,
    max_response_bytes: 0,
    connect_timeout: RELAY_CONNECT_TIMEOUT,
    request_timeout: RELAY_CONNECT_TIMEOUT,
};

#[derive(Debug, Error)]
pub enum RelayError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// Holds one error for each address that was tried.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    NoActiveAgent(Vec<AddressedRequestError>),
}

/// Dropping this value closes the connection to the active agent.
#[derive(Debug)]
pub struct RelayConnection {
    send: quinn::SendStream,
    recv: quinn::RecvStream,
    agent_address: String,
    _conn: RequestConnection,
}

impl RelayConnection {
    /// Tries all addresses of the site concurrently, and keeps the first that has an active agent.
    ///
    /// # Errors
    ///
    /// Fails if the site's credentials cannot be loaded, or no active agent responds.
    pub async fn connect(pki_dir: &Path, addresses: &[String]) -> Result<Self, RelayError> {
        let pki_dir = pki_dir.to_owned();
        let client = run_blocking(move || RequestClient::from_pki_dir(&pki_dir)).await?;
        let (agent_address, (send, recv, conn)) = client
            .connect_to_active_node(RELAY_PROTOCOL, addresses, Self::confirm_active)
            .await
            .map_err(RelayError::NoActiveAgent)?;
        Ok(Self { send, recv, agent_address, _conn: conn })
    }

    /// Exchanges one byte to confirm that the agent is active, so that a command is sent to one
    /// agent only.
    async fn confirm_active(
        conn: RequestConnection,
    ) -> Result<(quinn::SendStream, quinn::RecvStream, RequestConnection), RequestError> {
        let handshake = async {
            let (mut send, mut recv) = conn.open_stream().await?;
            send.write_u8(0).await.ok()?;
            recv.read_u8().await.ok()?;
            Some((send, recv))
        };
        let (send, recv) = timeout(RELAY_PROTOCOL.request_timeout, handshake)
            .await
            .ok()
            .flatten()
            .ok_or(RequestError::InvalidResponse("not the active agent"))?;
        Ok((send, recv, conn))
    }

    pub fn agent_address(&self) -> &str {
        &self.agent_address
    }

    /// Returns the raw stream of replies; the caller does the framing.
    ///
    /// # Errors
    ///
    /// Fails if the stream or the connection is closed.
    pub async fn send_request(
        &mut self,
        request: &[u8],
    ) -> std::io::Result<impl AsyncRead + Unpin + use<'_>> {
        self.send.write_all(request).await?;
        Ok(&mut self.recv)
    }
}

/// Copies bytes between the QUIC stream and the Unix socket until the node disconnects.
pub(crate) async fn serve_connection(
    conn: quinn::Connection,
    socket: &Path,
) -> std::io::Result<()> {
    let (mut send, mut recv) = timeout(RELAY_PROTOCOL.request_timeout, conn.accept_bi()).await??;
    timeout(RELAY_PROTOCOL.request_timeout, recv.read_u8()).await??;
    let mut local = UnixStream::connect(socket).await?;
    send.write_u8(0).await?;
    copy_bidirectional(&mut join(recv, send), &mut local).await.map(drop)
}
