//! Serving joins and renewals: one request, one answer, then the connection ends.
//!
//! Clients without a certificate cannot lock others out. A client takes a slot at the authority
//! only after its request has been read. If too many clients stay silent, the oldest is dropped.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::setup;
use super::{JoinRefusal, JoinRequest, JoinResponse};
use crate::counters::Counters;
use crate::error::Refusal;
use crate::limits::{
    JOIN_TIMEOUT, MAX_CONCURRENT_JOINS, MAX_JOIN_MESSAGE_BYTES, MAX_SILENT_JOINERS,
};
use crate::pki::{Ca, CertInfo, Granted};
use crate::sync::lock;

/// The answer may take this long to arrive after it was written.
const LINGER: Duration = Duration::from_secs(2);

/// What this member can hand out.
pub(crate) struct Offers {
    /// Certificates, if it has the authority.
    pub(crate) ca: Option<Arc<Ca>>,
    /// Set-ups, if it has made invitations: their folder.
    pub(crate) invitations: Option<PathBuf>,
}

/// The places of those who ask the authority.
#[derive(Debug)]
pub(crate) struct Queue {
    /// Connections without a request yet, the oldest first.
    silent: Mutex<VecDeque<quinn::Connection>>,
    served: Semaphore,
}

impl Default for Queue {
    fn default() -> Self {
        Self { silent: Mutex::default(), served: Semaphore::new(MAX_CONCURRENT_JOINS) }
    }
}

impl Queue {
    fn enter(&self, conn: &quinn::Connection) {
        let mut silent = lock(&self.silent);
        if silent.len() >= MAX_SILENT_JOINERS
            && let Some(oldest) = silent.pop_front()
        {
            let refusal = Refusal::TooManyHandshakes;
            oldest.close(refusal.code(), refusal.as_str().as_bytes());
        }
        silent.push_back(conn.clone());
    }

    fn leave(&self, conn: &quinn::Connection) {
        lock(&self.silent).retain(|c| c.stable_id() != conn.stable_id());
    }
}

/// Serves one connection. `shown` is the client's certificate, already checked by the handshake
/// and of the same tenant.
pub(crate) async fn serve(
    conn: quinn::Connection,
    offers: Offers,
    shown: Option<CertInfo>,
    queue: &Queue,
    counters: &Counters,
) {
    queue.enter(&conn);
    let asked = timeout(JOIN_TIMEOUT, request(&conn)).await;
    queue.leave(&conn);
    let served = match asked {
        Ok(Some((send, bytes))) => {
            let answering = async {
                let _place = queue.served.acquire().await.ok()?;
                answer(&conn, send, bytes, offers, shown, counters).await
            };
            timeout(JOIN_TIMEOUT, answering).await
        }
        _ => Ok(None),
    };
    if let Ok(Some(())) = served {
        // The client closes when it has the answer.
        let _ = timeout(LINGER, conn.closed()).await;
    }
    conn.close(Refusal::Garbage.code(), b"a join connection carries one request");
}

async fn request(conn: &quinn::Connection) -> Option<(quinn::SendStream, Vec<u8>)> {
    let (send, mut recv) = conn.accept_bi().await.ok()?;
    Some((send, recv.read_to_end(MAX_JOIN_MESSAGE_BYTES).await.ok()?))
}

async fn answer(
    conn: &quinn::Connection,
    mut send: quinn::SendStream,
    bytes: Vec<u8>,
    offers: Offers,
    shown: Option<CertInfo>,
    counters: &Counters,
) -> Option<()> {
    // The authority blocks on its disk; the daemon's one thread must not.
    let response = tokio::task::spawn_blocking(move || decide(&offers, shown.as_ref(), &bytes))
        .await
        .unwrap_or(Some(JoinResponse::Refused(JoinRefusal::Internal)));
    // An answer would be final. After a closed connection the client asks the next address.
    let Some(response) = response else {
        let refusal = Refusal::JoinNotServed;
        counters.refuse(refusal);
        conn.close(refusal.code(), refusal.as_str().as_bytes());
        return None;
    };
    Counters::bump(outcome(&response, counters));
    if let JoinResponse::Refused(refusal) = &response {
        tracing::warn!(remote = %conn.remote_address(), %refusal, "join refused");
    }
    send.write_all(&response.encode()?).await.ok()?;
    send.finish().ok()
}

/// `None`: this member does not have what is asked for.
fn decide(offers: &Offers, shown: Option<&CertInfo>, bytes: &[u8]) -> Option<JoinResponse> {
    let ca = offers.ca.as_deref();
    let granted = match (JoinRequest::decode(bytes), shown) {
        (None, _) => Err(JoinRefusal::BadRequest),
        (Some(JoinRequest::Setup(id)), _) => {
            let taken = setup::take(offers.invitations.as_ref()?, &id)?;
            return Some(taken.map_or_else(JoinResponse::Refused, JoinResponse::Setup));
        }
        (Some(JoinRequest::Join { identity, secret, csr }), _) => {
            ca?.redeem(&secret, &identity, &csr)
        }
        // The list is signed and public, and a member on it has no valid certificate to show.
        (Some(JoinRequest::Crl), _) => match ca?.crl() {
            Ok(crl) => return Some(JoinResponse::Crl(crl)),
            Err(_) => Err(JoinRefusal::Internal),
        },
        (Some(JoinRequest::Renew { .. }), None) => Err(JoinRefusal::NoCertificate),
        (Some(JoinRequest::Renew { csr }), Some(shown)) => ca?.renew(shown, &csr),
    };
    Some(match granted {
        Ok(Granted { cert, ca, crl }) => JoinResponse::Granted { cert, ca, crl },
        Err(refusal) => JoinResponse::Refused(refusal),
    })
}

fn outcome<'a>(response: &JoinResponse, counters: &'a Counters) -> &'a AtomicU64 {
    match response {
        JoinResponse::Granted { .. } | JoinResponse::Setup(_) => &counters.joins_granted,
        JoinResponse::Crl(_) => &counters.crls_served,
        JoinResponse::Refused(_) => &counters.joins_refused,
    }
}
