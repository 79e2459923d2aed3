//! Connects the other nodes of a site to the control socket of the agent that acts for it.
//!
//! Only a machine with the site's own certificate gets through. Such a machine could act for the
//! site itself, so it gains no right. The bytes are opaque here.

use std::path::Path;
use std::sync::Arc;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional, join};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::alpn::RELAY_ALPN;
use crate::exchange::{AskError, AskErrorAt, Asker, Line, Protocol};
use crate::limits::RELAY_TIMEOUT;
use crate::pki::PkiError;

pub(crate) const RELAY: Protocol =
    Protocol { alpn: RELAY_ALPN, largest: 0, connect: RELAY_TIMEOUT, wait: RELAY_TIMEOUT };

/// Why there is no connection to the agent that acts.
#[derive(Debug, Error)]
pub enum RelayError {
    /// The site's certificate cannot be used.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// No agent acts at any of the addresses.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    NobodyActs(Vec<AskErrorAt>),
}

/// A connection to the agent that acts. It ends when it is dropped.
#[derive(Debug)]
pub struct Relay {
    send: quinn::SendStream,
    recv: quinn::RecvStream,
    address: String,
    _line: Line,
}

impl Relay {
    /// Tries all addresses of the site at once. `dir` is the folder of the site's certificate.
    pub async fn open(dir: &Path, addresses: &[String]) -> Result<Self, RelayError> {
        let asker = Arc::new(Asker::open(dir)?);
        let mut tries = JoinSet::new();
        for address in addresses {
            let (asker, address) = (asker.clone(), address.clone());
            tries.spawn(async move {
                Self::at(&asker, &address).await.map_err(|why| AskErrorAt { address, why })
            });
        }
        let mut reasons = Vec::new();
        while let Some(Ok(tried)) = tries.join_next().await {
            match tried {
                Ok(relay) => return Ok(relay),
                Err(why) => reasons.push(why),
            }
        }
        reasons.sort_by_key(ToString::to_string);
        Err(RelayError::NobodyActs(reasons))
    }

    /// One byte each way shows who acts, so that a command goes to one agent only.
    async fn at(asker: &Asker, address: &str) -> Result<Self, AskError> {
        let line = asker.connect(&RELAY, asker.identity(), address).await?;
        let greeted = async {
            let (mut send, mut recv) = line.stream().await?;
            send.write_u8(0).await.ok()?;
            recv.read_u8().await.ok()?;
            Some((send, recv))
        };
        let (send, recv) = timeout(RELAY.wait, greeted)
            .await
            .ok()
            .flatten()
            .ok_or(AskError::Answer("does not act"))?;
        Ok(Self { send, recv, address: address.to_owned(), _line: line })
    }

    /// The address of the agent that acts.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request, and returns the stream of replies.
    pub async fn ask(
        &mut self,
        request: &[u8],
    ) -> std::io::Result<impl AsyncRead + Unpin + use<'_>> {
        self.send.write_all(request).await?;
        Ok(&mut self.recv)
    }
}

/// Copies both ways until the node has hung up.
pub(crate) async fn serve(conn: quinn::Connection, socket: &Path) -> std::io::Result<()> {
    let (mut send, mut recv) = timeout(RELAY.wait, conn.accept_bi()).await??;
    timeout(RELAY.wait, recv.read_u8()).await??;
    let mut local = UnixStream::connect(socket).await?;
    send.write_u8(0).await?;
    copy_bidirectional(&mut join(recv, send), &mut local).await.map(drop)
}
