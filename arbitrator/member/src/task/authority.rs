//! The protocol with which a site moves all members to a new certificate authority (decision 0027).
//!
//! The old authority's key may be stolen, and a thief could issue any certificate, so TLS does not
//! prove who sent a message. Each message is therefore signed with its sender's signing key, and
//! verified against that member's public key in the ledger (R21).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tierce_link::Name;
use tierce_link::join::KeyAwaitingCertificate;
use tierce_link::limits::MAX_JOIN_MESSAGE_BYTES;
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::{ClusterId, MemberName};
use tierce_ticket::signature::{Signature, SignatureScheme as _};
use tierce_wire::{Channel, encode_frame};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{MemberHandle, MemberTask, MemberUnavailable, TaskInput};

const STEP_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Offers are rate-limited, because a migration costs a key generation and synced writes, which
/// would slow the other tenants of an arbitrator.
const MIN_OFFER_INTERVAL: Duration = Duration::from_secs(1);
/// Old connections stay open this long after `Finish`, because they carry the last responses.
const OLD_CONNECTION_LINGER: Duration = Duration::from_secs(1);

/// The requests that the site with the new authority sends to each member, in this order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CaMigrationStep {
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
pub enum CaMigrationError {
    #[error("is not connected")]
    NotConnected,
    #[error("does not answer")]
    Timeout,
    #[error(transparent)]
    Refused(CaMigrationRefusal),
}

/// The error text has no subject ("is busy with another offer"), so callers put the member's name
/// in front of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CaMigrationRefusal {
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
type StepResponse = Result<Vec<u8>, CaMigrationRefusal>;
/// Binds a response to its request, so that an earlier response cannot be replayed.
type Nonce = [u8; 16];

#[derive(Serialize, Deserialize)]
enum CaMigrationMessage {
    Request(CaMigrationStep),
    Response(StepResponse),
}

pub(crate) enum CaMigrationInput {
    Request(MemberName, CaMigrationStep, oneshot::Sender<StepResponse>),
    RefuseOffers(CaMigrationRefusal),
}

#[derive(Default)]
pub(super) struct CaMigrationState {
    /// If set, every offer is refused with this reason.
    offer_refusal: Option<CaMigrationRefusal>,
    last_offer_at: Option<Instant>,
    accepted_offer: Option<AcceptedOffer>,
    is_awaiting_finish_step: bool,
    pending_requests: BTreeMap<MemberName, PendingStep>,
}

struct AcceptedOffer {
    offering_site: MemberName,
    key: KeyAwaitingCertificate,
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
    pub async fn request_ca_migration_step(
        &self,
        to: &MemberName,
        step: CaMigrationStep,
    ) -> Result<Vec<u8>, CaMigrationError> {
        let (reply, response) = oneshot::channel();
        let request = CaMigrationInput::Request(to.clone(), step, reply);
        let _ = self.input_tx.send(TaskInput::Authority(request)).await;
        match timeout(STEP_RESPONSE_TIMEOUT, response).await {
            Ok(Ok(response)) => response.map_err(CaMigrationError::Refused),
            Ok(Err(_)) => Err(CaMigrationError::NotConnected),
            Err(_) => Err(CaMigrationError::Timeout),
        }
    }

    /// Pins the current authority: all later offers are refused with `reason`.
    ///
    /// # Errors
    ///
    /// Fails if the member's input queue is full or its task has exited.
    pub fn refuse_ca_migration_offers(
        &self,
        reason: CaMigrationRefusal,
    ) -> Result<(), MemberUnavailable> {
        self.input_tx
            .try_send(TaskInput::Authority(CaMigrationInput::RefuseOffers(reason)))
            .map_err(|_| MemberUnavailable)
    }
}

impl MemberTask {
    /// Returns `None` if a request could not be sent. The requester then sees its channel close.
    pub(super) fn handle_ca_migration_input(&mut self, input: CaMigrationInput) -> Option<()> {
        match input {
            CaMigrationInput::RefuseOffers(reason) => {
                self.ca_migration.offer_refusal = Some(reason);
            }
            CaMigrationInput::Request(to, step, reply) if to == self.member.settings().name => {
                self.execute_ca_migration_step(&to, step, |response| drop(reply.send(response)));
            }
            CaMigrationInput::Request(to, step, reply) => {
                let mut nonce = Nonce::default();
                aws_lc_rs::rand::fill(&mut nonce).ok()?;
                self.signed_frame_sender(&to, nonce)?(CaMigrationMessage::Request(step))?;
                self.ca_migration.pending_requests.insert(to, PendingStep { nonce, reply });
            }
        }
        Some(())
    }

    /// Returns `None` if the frame was dropped as oversized, malformed, badly signed or unexpected.
    pub(super) fn handle_ca_migration_frame(
        &mut self,
        from: &MemberName,
        frame: &[u8],
    ) -> Option<()> {
        let frame = Some(frame).filter(|frame| frame.len() <= MAX_JOIN_MESSAGE_BYTES)?;
        let (nonce, body, signature): (Nonce, CaMigrationMessage, Signature) =
            postcard::from_bytes(frame).ok()?;
        let registry = self.member.registry()?;
        let sender = registry.member_key(registry.configuration().member_id(from)?)?;
        let payload = signing_payload(
            self.member.cluster_and_member_id()?.0,
            &self.member.settings().name,
            nonce,
            &body,
        )?;
        self.signing_key.verify(&sender.key, &payload, &signature).then_some(())?;
        match body {
            CaMigrationMessage::Request(step) if sender.role == Role::Site => {
                let send = self.signed_frame_sender(from, nonce)?;
                self.execute_ca_migration_step(from, step, |response| {
                    _ = send(CaMigrationMessage::Response(response));
                });
                Some(())
            }
            CaMigrationMessage::Response(response)
                if self.ca_migration.pending_requests.get(from)?.nonce == nonce =>
            {
                self.ca_migration.pending_requests.remove(from)?.reply.send(response).ok()
            }
            _ => None,
        }
    }

    fn execute_ca_migration_step(
        &mut self,
        site: &MemberName,
        step: CaMigrationStep,
        reply: impl FnOnce(StepResponse) + Send + 'static,
    ) {
        let (link, tenant) = (self.link.clone(), self.identity.tenant.clone());
        let state = &mut self.ca_migration;
        match step {
            CaMigrationStep::Offer => reply(state.accept_or_refuse_offer(site)),
            CaMigrationStep::Install { ca, cert } => {
                let Some(AcceptedOffer { key, .. }) =
                    state.accepted_offer.take_if(|offer| offer.offering_site == *site)
                else {
                    return reply(Err(CaMigrationRefusal::UnknownOffer));
                };
                state.is_awaiting_finish_step = true;
                tracing::warn!("switching to a new certificate authority at the request of {site}");
                spawn_blocking(move || {
                    let stored = link.install_new_authority(&tenant, key, ca, cert);
                    reply(
                        stored
                            .map(|()| Vec::new())
                            .map_err(|e| CaMigrationRefusal::Storage(e.to_string())),
                    );
                });
            }
            CaMigrationStep::Finish => {
                // A member that restarted after `Install` has no old connections to close.
                if std::mem::take(&mut state.is_awaiting_finish_step) {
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
    ) -> Option<impl FnOnce(CaMigrationMessage) -> Option<()> + use<>> {
        let (link, tenant) = (self.link.clone(), self.identity.tenant.clone());
        let (key, cluster, to) =
            (self.signing_key.clone(), self.member.cluster_and_member_id()?.0, to.clone());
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
    body: &CaMigrationMessage,
) -> Option<Vec<u8>> {
    postcard::to_stdvec(&("tierce authority 1", cluster, to, nonce, body)).ok()
}

impl CaMigrationState {
    fn accept_or_refuse_offer(&mut self, site: &MemberName) -> StepResponse {
        if let Some(reason) = &self.offer_refusal {
            return Err(reason.clone());
        }
        // After accepting one site's offer, refuse those of other sites for much longer than
        // `MIN_OFFER_INTERVAL`. Otherwise two sites that offer at once could each move some of the
        // members to their own authority.
        let has_competing_offer =
            self.accepted_offer.as_ref().is_some_and(|offer| offer.offering_site != *site);
        let min_interval =
            if has_competing_offer { STEP_RESPONSE_TIMEOUT * 6 } else { MIN_OFFER_INTERVAL };
        if self.last_offer_at.is_some_and(|at| at.elapsed() < min_interval) {
            return Err(CaMigrationRefusal::Busy);
        }
        let key = KeyAwaitingCertificate::new()
            .map_err(|e| CaMigrationRefusal::KeyGeneration(e.to_string()))?;
        let csr = key.csr.clone();
        self.last_offer_at = Some(Instant::now());
        self.accepted_offer = Some(AcceptedOffer { offering_site: site.clone(), key });
        Ok(csr)
    }
}
