//! The protocol with which a site moves all members to a new certificate authority (decision 0027).
//!
//! The old authority's key may be stolen, and a thief could issue any certificate, so TLS does not
//! prove who sent a message. Each message is therefore signed with its sender's signing key, and
//! verified against that member's public key in the ledger (R21).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tierce_link::Name;
use tierce_link::join::PendingKey;
use tierce_link::limits::MAX_JOIN_MESSAGE_BYTES;
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::{ClusterId, MemberName};
use tierce_ticket::signature::{Signature, SignatureScheme as _};
use tierce_wire::{Channel, encode_frame};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{MemberHandle, MemberTask, MemberUnavailable, TaskInput};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Offers are rate-limited, because a migration costs a key generation and synced writes, which
/// would slow the other tenants of an arbitrator.
const MIN_OFFER_INTERVAL: Duration = Duration::from_secs(1);
/// Old connections stay open this long after `Finish`, because they carry the last responses.
const OLD_CONNECTION_LINGER: Duration = Duration::from_secs(1);

/// The requests that the site with the new authority sends to each member, in this order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AuthorityStep {
    /// Generate a key and respond with its certificate signing request. Nothing changes yet.
    Offer,
    /// Store the certificates and use them for new connections.
    Install {
        /// The authority's certificate, DER.
        ca: Vec<u8>,
        /// The member's certificate, DER.
        cert: Vec<u8>,
    },
    /// Close the old connections. Sent once all members have installed their certificates.
    Finish,
}

/// The error text has no subject ("is not connected"), so callers put the member's name in front of
/// it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    #[error("is not connected")]
    NotConnected,
    #[error("does not answer")]
    Timeout,
    #[error(transparent)]
    Refused(AuthorityRefusal),
}

/// The error text has no subject ("is busy with another offer"), so callers put the member's name
/// in front of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AuthorityRefusal {
    #[error("has several nodes, which need their certificates by hand")]
    SeveralNodes,
    #[error("has the authority (`ca` in agent.toml, DATA/tenant-ca or DATA/authority)")]
    HasAuthority,
    #[error("is busy with another offer")]
    Busy,
    #[error("does not know the offer any more")]
    UnknownOffer,
    #[error("cannot generate a key: {0}")]
    KeyGeneration(String),
    #[error("cannot store the new certificate: {0}")]
    Storage(String),
}

/// Carries the certificate signing request after `Offer`, and is empty after the other steps.
type StepResponse = Result<Vec<u8>, AuthorityRefusal>;
/// Binds a response to its request, so that an earlier response cannot be replayed.
type Nonce = [u8; 16];

#[derive(Serialize, Deserialize)]
enum AuthorityMessage {
    Request(AuthorityStep),
    Response(StepResponse),
}

pub(crate) enum AuthorityInput {
    Request(MemberName, AuthorityStep, oneshot::Sender<StepResponse>),
    RefuseOffers(AuthorityRefusal),
}

#[derive(Default)]
pub(super) struct AuthorityMigration {
    /// If set, every offer is refused with this reason.
    offer_refusal: Option<AuthorityRefusal>,
    last_offer_at: Option<Instant>,
    accepted_offer: Option<AcceptedOffer>,
    is_installed: bool,
    pending_requests: BTreeMap<MemberName, PendingStep>,
}

struct AcceptedOffer {
    site: MemberName,
    key: PendingKey,
}

struct PendingStep {
    nonce: Nonce,
    reply: oneshot::Sender<StepResponse>,
}

impl MemberHandle {
    /// Returns the member's certificate signing request for `Offer`, and no bytes for other steps.
    ///
    /// # Errors
    ///
    /// Fails if the member is not connected, does not respond in time, or refuses the step.
    pub async fn request_authority_step(
        &self,
        to: &MemberName,
        step: AuthorityStep,
    ) -> Result<Vec<u8>, AuthorityError> {
        let (reply, response) = oneshot::channel();
        let request = AuthorityInput::Request(to.clone(), step, reply);
        let _ = self.input_tx.send(TaskInput::Authority(request)).await;
        match timeout(RESPONSE_TIMEOUT, response).await {
            Ok(Ok(response)) => response.map_err(AuthorityError::Refused),
            Ok(Err(_)) => Err(AuthorityError::NotConnected),
            Err(_) => Err(AuthorityError::Timeout),
        }
    }

    /// Pins the current authority: all later offers are refused with `reason`.
    ///
    /// # Errors
    ///
    /// Fails if the member's input queue is full or its task has exited.
    pub fn refuse_authority_offers(
        &self,
        reason: AuthorityRefusal,
    ) -> Result<(), MemberUnavailable> {
        self.input_tx
            .try_send(TaskInput::Authority(AuthorityInput::RefuseOffers(reason)))
            .map_err(|_| MemberUnavailable)
    }
}

impl MemberTask {
    /// Returns `None` if a request could not be sent. The requester then sees its channel close.
    pub(super) fn handle_authority_input(&mut self, input: AuthorityInput) -> Option<()> {
        match input {
            AuthorityInput::RefuseOffers(reason) => {
                self.authority_migration.offer_refusal = Some(reason);
            }
            AuthorityInput::Request(to, step, reply) if to == self.member.settings().name => {
                self.execute_authority_step(&to, step, |response| drop(reply.send(response)));
            }
            AuthorityInput::Request(to, step, reply) => {
                let mut nonce = Nonce::default();
                aws_lc_rs::rand::fill(&mut nonce).ok()?;
                self.signed_frame_sender(&to, nonce)?(AuthorityMessage::Request(step))?;
                self.authority_migration.pending_requests.insert(to, PendingStep { nonce, reply });
            }
        }
        Some(())
    }

    /// Returns `None` if the frame was dropped as oversized, malformed, badly signed or unexpected.
    pub(super) fn handle_authority_frame(&mut self, from: &MemberName, frame: &[u8]) -> Option<()> {
        let frame = Some(frame).filter(|frame| frame.len() <= MAX_JOIN_MESSAGE_BYTES)?;
        let (nonce, body, signature): (Nonce, AuthorityMessage, Signature) =
            postcard::from_bytes(frame).ok()?;
        let registry = self.member.registry()?;
        let sender = registry.member_key(registry.configuration().member_id(from)?)?;
        let payload =
            signing_payload(self.member.identity()?.0, &self.member.settings().name, nonce, &body)?;
        self.signing_key.verify(&sender.key, &payload, &signature).then_some(())?;
        match body {
            AuthorityMessage::Request(step) if sender.role == Role::Site => {
                let send = self.signed_frame_sender(from, nonce)?;
                self.execute_authority_step(from, step, |response| {
                    _ = send(AuthorityMessage::Response(response));
                });
                Some(())
            }
            AuthorityMessage::Response(response)
                if self.authority_migration.pending_requests.get(from)?.nonce == nonce =>
            {
                self.authority_migration.pending_requests.remove(from)?.reply.send(response).ok()
            }
            _ => None,
        }
    }

    fn execute_authority_step(
        &mut self,
        site: &MemberName,
        step: AuthorityStep,
        reply: impl FnOnce(StepResponse) + Send + 'static,
    ) {
        let (link, tenant) = (self.link.clone(), self.identity.tenant.clone());
        let state = &mut self.authority_migration;
        match step {
            AuthorityStep::Offer => reply(state.handle_offer(site)),
            AuthorityStep::Install { ca, cert } => {
                let Some(AcceptedOffer { key, .. }) =
                    state.accepted_offer.take_if(|offer| offer.site == *site)
                else {
                    return reply(Err(AuthorityRefusal::UnknownOffer));
                };
                state.is_installed = true;
                tracing::warn!("switching to a new certificate authority at the request of {site}");
                spawn_blocking(move || {
                    let stored = link.change_authority(&tenant, key, ca, cert);
                    reply(
                        stored
                            .map(|()| Vec::new())
                            .map_err(|e| AuthorityRefusal::Storage(e.to_string())),
                    );
                });
            }
            AuthorityStep::Finish => {
                // A member that restarted after `Install` has no old connections to close.
                if std::mem::take(&mut state.is_installed) {
                    tokio::spawn(async move {
                        sleep(OLD_CONNECTION_LINGER).await;
                        link.close_old_authority_connections(&tenant).await;
                    });
                }
                reply(Ok(Vec::new()));
            }
        }
    }

    /// The returned closure owns all its state, so a blocking thread can send the response.
    fn signed_frame_sender(
        &self,
        to: &MemberName,
        nonce: Nonce,
    ) -> Option<impl FnOnce(AuthorityMessage) -> Option<()> + use<>> {
        let (link, tenant) = (self.link.clone(), self.identity.tenant.clone());
        let (key, cluster, to) = (self.signing_key.clone(), self.member.identity()?.0, to.clone());
        Some(move |body| {
            let signature = key.sign(&signing_payload(cluster, &to, nonce, &body)?);
            let frame = encode_frame(Channel::Authority, &(nonce, body, signature)).ok()?;
            link.send_frame(&tenant, &Name::new(to.as_str()).ok()?, frame.into()).ok()
        })
    }
}

/// Includes the cluster and the recipient, so that a signed frame is valid nowhere else.
fn signing_payload(
    cluster: ClusterId,
    to: &MemberName,
    nonce: Nonce,
    body: &AuthorityMessage,
) -> Option<Vec<u8>> {
    postcard::to_stdvec(&("tierce authority 1", cluster, to, nonce, body)).ok()
}

impl AuthorityMigration {
    fn handle_offer(&mut self, site: &MemberName) -> StepResponse {
        if let Some(reason) = &self.offer_refusal {
            return Err(reason.clone());
        }
        // An accepted offer blocks other sites for longer. Otherwise two sites that offer at once
        // could each move some of the members to their own authority.
        let has_competing_offer =
            self.accepted_offer.as_ref().is_some_and(|offer| offer.site != *site);
        let min_interval =
            if has_competing_offer { RESPONSE_TIMEOUT * 6 } else { MIN_OFFER_INTERVAL };
        if self.last_offer_at.is_some_and(|at| at.elapsed() < min_interval) {
            return Err(AuthorityRefusal::Busy);
        }
        let key = PendingKey::new().map_err(|e| AuthorityRefusal::KeyGeneration(e.to_string()))?;
        let csr = key.csr.clone();
        self.last_offer_at = Some(Instant::now());
        self.accepted_offer = Some(AcceptedOffer { site: site.clone(), key });
        Ok(csr)
    }
}
