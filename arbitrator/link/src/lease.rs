//! The connection on which the nodes of a site keep asking the acting node what they may run, and
//! until when.
//!
//! Several machines may have a site's certificate. One of them is the site's member, and the others
//! follow it. Questions and answers are opaque here. Only machines with the site's own certificate
//! are accepted.

use std::path::Path;
use std::sync::Arc;

use tokio::time::timeout;

use crate::alpn::LEASE_ALPN;
use crate::error::Refusal;
use crate::exchange::{AskError, AskErrorAt, Asker, Line, Protocol};
use crate::identity::Identity;
use crate::limits::{LEASE_TIMEOUT, MAX_LEASE_BYTES};
use crate::pki::PkiError;

pub(crate) const LEASE: Protocol = Protocol {
    alpn: LEASE_ALPN,
    largest: MAX_LEASE_BYTES,
    connect: LEASE_TIMEOUT,
    wait: LEASE_TIMEOUT,
};

/// Makes the answer to a question, at once.
pub type Lessor = Arc<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// Asks the site's member, on a connection that stays.
#[derive(Debug)]
pub struct Follower {
    asker: Asker,
    addresses: Vec<String>,
    line: Option<Line>,
}

impl Follower {
    /// `dir`: the folder of the site's certificate. `addresses`: where its member is, `host:port`;
    /// they are tried in turn.
    pub fn open(dir: &Path, addresses: Vec<String>) -> Result<Self, PkiError> {
        Ok(Self { asker: Asker::open(dir)?, addresses, line: None })
    }

    /// Asks once. After an error, the next question goes to the next address.
    pub async fn ask(&mut self, question: &[u8]) -> Result<Vec<u8>, AskErrorAt> {
        let address = self.addresses.first().cloned().unwrap_or_default();
        if self.line.is_none() {
            match self.asker.connect(&LEASE, self.asker.identity(), &address).await {
                Ok(line) => self.line = Some(line),
                Err(why) => return Err(self.failed(why)),
            }
        }
        let Some(line) = &self.line else {
            return Err(self.failed(AskError::unreachable("there is no connection")));
        };
        let why = match timeout(LEASE.wait, line.ask(question, LEASE.largest)).await {
            Ok(Some(answer)) => return Ok(answer),
            Ok(None) => match self.line.take() {
                Some(line) => line.end().await,
                None => None,
            },
            Err(_) => None,
        };
        self.line = None;
        Err(self.failed(why.unwrap_or_else(|| AskError::unreachable("no answer in time"))))
    }

    fn failed(&mut self, why: AskError) -> AskErrorAt {
        let address = self.addresses.first().cloned().unwrap_or_default();
        let next = 1.min(self.addresses.len());
        self.addresses.rotate_left(next);
        AskErrorAt { address, why }
    }
}

/// Serves a node until it ends the connection, or says nothing for too long.
pub(crate) async fn serve(conn: quinn::Connection, node: &Identity, lessor: Lessor) {
    tracing::debug!(site = %node, at = %conn.remote_address(), "a node follows");
    while let Some(()) = answer(&conn, &lessor).await {}
    conn.close(Refusal::Garbage.code(), b"a node that follows asks questions, each on a stream");
}

async fn answer(conn: &quinn::Connection, lessor: &Lessor) -> Option<()> {
    let (mut send, mut recv) = conn.accept_bi().await.ok()?;
    let answering = async {
        let question = recv.read_to_end(MAX_LEASE_BYTES).await.ok()?;
        send.write_all(&lessor(&question)).await.ok()?;
        send.finish().ok()
    };
    timeout(LEASE_TIMEOUT, answering).await.ok()?
}
