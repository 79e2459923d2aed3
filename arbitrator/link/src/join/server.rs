//! The server side of joins and renewals. A connection carries one request and one response.
//!
//! Clients without a certificate cannot lock others out by staying silent. A client counts against
//! `MAX_CONCURRENT_JOINS` only after its request has been read. If too many clients have sent
//! nothing, the oldest of them is dropped.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::setup;
use super::{CredentialRequest, CredentialResponse, JoinRefusal};
use crate::counters::Counters;
use crate::error::Refusal;
use crate::limits::{
    JOIN_TIMEOUT, MAX_CONCURRENT_JOINS, MAX_IDLE_JOIN_CONNECTIONS, MAX_JOIN_MESSAGE_BYTES,
};
use crate::pki::{Ca, CertInfo, CertificateGrant};
use crate::sync::lock;

/// Time for the response to reach the client before the server closes the connection.
const CLOSE_LINGER: Duration = Duration::from_secs(2);

pub(crate) struct CredentialSources {
    /// `None` unless this member hosts the tenant's authority.
    pub(crate) ca: Option<Arc<Ca>>,
    /// `None` unless this member has created invitations.
    pub(crate) invitations_dir: Option<PathBuf>,
}

/// Limits the number of idle join connections and of concurrently served requests.
#[derive(Debug)]
pub(crate) struct JoinConnectionLimiter {
    /// Oldest first, which is the order of eviction.
    awaiting_request: Mutex<VecDeque<quinn::Connection>>,
    request_permits: Semaphore,
}

impl Default for JoinConnectionLimiter {
    fn default() -> Self {
        Self {
            awaiting_request: Mutex::default(),
            request_permits: Semaphore::new(MAX_CONCURRENT_JOINS),
        }
    }
}

impl JoinConnectionLimiter {
    fn add_waiting(&self, conn: &quinn::Connection) {
        let mut waiting = lock(&self.awaiting_request);
        if waiting.len() >= MAX_IDLE_JOIN_CONNECTIONS
            && let Some(oldest) = waiting.pop_front()
        {
            let refusal = Refusal::TooManyHandshakes;
            oldest.close(refusal.close_code(), refusal.as_str().as_bytes());
        }
        waiting.push_back(conn.clone());
    }

    fn remove_waiting(&self, conn: &quinn::Connection) {
        lock(&self.awaiting_request).retain(|c| c.stable_id() != conn.stable_id());
    }
}

/// The caller must have verified `client_cert` and checked that it belongs to the requested tenant.
pub(crate) async fn serve_connection(
    conn: quinn::Connection,
    sources: CredentialSources,
    client_cert: Option<CertInfo>,
    limiter: &JoinConnectionLimiter,
    counters: &Counters,
) {
    limiter.add_waiting(&conn);
    let received = timeout(JOIN_TIMEOUT, read_request(&conn)).await;
    limiter.remove_waiting(&conn);
    let served = match received {
        Ok(Some((send, bytes))) => {
            let responding = async {
                let _permit = limiter.request_permits.acquire().await.ok()?;
                respond(&conn, send, bytes, sources, client_cert, counters).await
            };
            timeout(JOIN_TIMEOUT, responding).await
        }
        _ => Ok(None),
    };
    if let Ok(Some(())) = served {
        // Closing first could discard the response, so wait for the client to close.
        let _ = timeout(CLOSE_LINGER, conn.closed()).await;
    }
    conn.close(Refusal::ProtocolViolation.close_code(), b"a join connection carries one request");
}

async fn read_request(conn: &quinn::Connection) -> Option<(quinn::SendStream, Vec<u8>)> {
    let (send, mut recv) = conn.accept_bi().await.ok()?;
    Some((send, recv.read_to_end(MAX_JOIN_MESSAGE_BYTES).await.ok()?))
}

async fn respond(
    conn: &quinn::Connection,
    mut send: quinn::SendStream,
    bytes: Vec<u8>,
    sources: CredentialSources,
    client_cert: Option<CertInfo>,
    counters: &Counters,
) -> Option<()> {
    // The authority does blocking disk I/O, which must stay off the link's thread.
    let response = tierce_sys::task::spawn_blocking(move || {
        answer_credential_request(&sources, client_cert.as_ref(), &bytes)
    })
    .await
    .unwrap_or(Some(CredentialResponse::Refused(JoinRefusal::Internal)));
    // If this member cannot serve the request, close without a response. The client treats any
    // response as final, but tries the next address after a close.
    let Some(response) = response else {
        let refusal = Refusal::JoinNotServed;
        counters.count_refusal(refusal);
        conn.close(refusal.close_code(), refusal.as_str().as_bytes());
        return None;
    };
    Counters::increment(counter_for_response(&response, counters));
    if let CredentialResponse::Refused(refusal) = &response {
        tracing::warn!(remote = %conn.remote_address(), %refusal, "join refused");
    }
    send.write_all(&response.encode()?).await.ok()?;
    send.finish().ok()
}

/// Returns `None` if this member lacks the authority or the requested invitation.
fn answer_credential_request(
    sources: &CredentialSources,
    client_cert: Option<&CertInfo>,
    bytes: &[u8],
) -> Option<CredentialResponse> {
    let ca = sources.ca.as_deref();
    let granted = match (CredentialRequest::decode(bytes), client_cert) {
        (None, _) => Err(JoinRefusal::BadRequest),
        (Some(CredentialRequest::FetchSetup { invitation_id, idempotency_key }), _) => {
            let dir = sources.invitations_dir.as_ref()?;
            let claimed = setup::claim_setup(dir, &invitation_id, &idempotency_key)?;
            return Some(
                claimed.map_or_else(CredentialResponse::Refused, CredentialResponse::Setup),
            );
        }
        (Some(CredentialRequest::Join { identity, proof, csr }), _) => {
            ca?.redeem_invitation(&proof, &identity, &csr)
        }
        // No client certificate is required: the CRL is signed and public, and a revoked member has
        // no valid certificate to show.
        (Some(CredentialRequest::FetchCrl), _) => match ca?.current_crl() {
            Ok(crl) => return Some(CredentialResponse::Crl(crl)),
            Err(_) => Err(JoinRefusal::Internal),
        },
        (
            Some(CredentialRequest::ReplaceKey { .. } | CredentialRequest::InviteNode { .. }),
            None,
        ) => Err(JoinRefusal::NoCertificate),
        (Some(CredentialRequest::ReplaceKey { node, csr }), Some(client_cert)) => {
            ca?.replace_key(client_cert, node.as_deref(), &csr)
        }
        (Some(CredentialRequest::InviteNode { node, ttl }), Some(client_cert)) => {
            // The client enters the address at which it has reached this server.
            let addresses = ["authority.invalid:1".to_owned()];
            match ca?.invite_node_for(client_cert, &node, &addresses, ttl) {
                Ok(invitation) => {
                    return Some(CredentialResponse::Invitation(invitation.to_string()));
                }
                Err(refusal) => Err(refusal),
            }
        }
    };
    Some(match granted {
        Ok(CertificateGrant { cert_der: cert, ca_cert_der: ca, crl_der: crl, key_list, proof }) => {
            CredentialResponse::Granted { cert, ca, crl, key_list: key_list.map(Box::new), proof }
        }
        Err(refusal) => CredentialResponse::Refused(refusal),
    })
}

fn counter_for_response<'a>(
    response: &CredentialResponse,
    counters: &'a Counters,
) -> &'a AtomicU64 {
    match response {
        CredentialResponse::Granted { .. }
        | CredentialResponse::Setup(_)
        | CredentialResponse::Invitation(_) => &counters.joins_granted,
        CredentialResponse::Crl(_) => &counters.crls_served,
        CredentialResponse::Refused(_) => &counters.joins_refused,
    }
}
