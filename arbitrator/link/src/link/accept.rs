//! Admission and dispatch of incoming connections.
//!
//! New handshakes are limited in rate and in how many may be open at once. A client beyond either
//! limit is ignored. When at least `ADDRESS_VALIDATION_THRESHOLD` handshakes are open, a client
//! must first prove that it owns its address. After the handshake, the server name and the client
//! certificate must name the same tenant. The connection is then dispatched by its ALPN protocol.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;

use super::conn::{self, ConnectionIo, PeerConnection, read_hello};
use super::hello::{AcceptedDial, ConnectionOrigin, DialSeq, Hello, IncarnationId};
use super::state::LinkState;
use super::{LinkEvent, STANDBY_ALPN, crl_exchange, key_exchange};
use crate::alpn::{CRL_EXCHANGE_ALPN, KEY_EXCHANGE_ALPN};
use crate::counters::Counters;
use crate::error::{Refusal, RefusedBy, classify_handshake_error};
use crate::identity::{Identity, Name, Role, Tenant};
use crate::join::{JOIN_ALPN, server};
use crate::lease::{self, LEASE_PROTOCOL};
use crate::limits::{ADDRESS_VALIDATION_THRESHOLD, MAX_OPEN_HANDSHAKES};
use crate::pki::CertInfo;
use crate::relay::{self, RELAY_PROTOCOL};
use crate::report::{self, REPORT_PROTOCOL};
use crate::sync::lock;
use crate::tls::TenantTls;
use crate::token_bucket::TokenBucket;
use crate::verdict::{self, VERDICT_PROTOCOL};

/// Decrements the count of open handshakes when dropped.
struct OpenHandshakeGuard(Arc<AtomicUsize>);

impl Drop for OpenHandshakeGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct RefusedConnection {
    reason: Refusal,
    refused_by: RefusedBy,
    peer: Option<Identity>,
}

impl RefusedConnection {
    fn refused_locally(reason: Refusal) -> Self {
        Self { reason, refused_by: RefusedBy::Local, peer: None }
    }
}

pub(super) async fn accept_loop(state: Arc<LinkState>) {
    let settings = &state.settings;
    let mut bucket =
        TokenBucket::new(Instant::now(), settings.handshakes_per_second, settings.handshake_burst);
    while let Some(incoming) = state.endpoint.accept().await {
        let open_handshakes = state.open_handshakes.load(Ordering::Relaxed);
        if state.endpoint.open_connections() >= settings.max_connections {
            state.counters.count_refusal(Refusal::TooManyConnections);
            incoming.refuse();
        } else if open_handshakes >= MAX_OPEN_HANDSHAKES || !bucket.try_take(Instant::now()) {
            // Send no answer. An honest client retries, and a spoofed address gets no traffic.
            state.counters.count_refusal(Refusal::TooManyHandshakes);
            incoming.ignore();
        } else if open_handshakes >= ADDRESS_VALIDATION_THRESHOLD && incoming.may_retry() {
            Counters::increment(&state.counters.retries_demanded);
            // `may_retry` was checked, so this cannot fail.
            let _ = incoming.retry();
        } else {
            state.open_handshakes.fetch_add(1, Ordering::Relaxed);
            let guard = OpenHandshakeGuard(state.open_handshakes.clone());
            tokio::spawn(serve_or_report_refusal(state.clone(), incoming, guard));
        }
    }
}

async fn serve_or_report_refusal(
    state: Arc<LinkState>,
    incoming: quinn::Incoming,
    guard: OpenHandshakeGuard,
) {
    let remote = incoming.remote_address();
    if let Err(refused) = accept_and_serve(&state, incoming, guard).await {
        if refused.refused_by == RefusedBy::Local {
            state.counters.count_refusal(refused.reason);
        }
        if refused.reason != Refusal::DuplicateConnection {
            emit_refused_event(&state, remote, refused);
        }
    }
}

fn emit_refused_event(state: &LinkState, remote: SocketAddr, refused: RefusedConnection) {
    let RefusedConnection { reason, refused_by: by, peer } = refused;
    state.emit_refusal(LinkEvent::Refused { remote: Some(remote), peer, reason, refused_by: by });
}

async fn accept_and_serve(
    state: &Arc<LinkState>,
    incoming: quinn::Incoming,
    guard: OpenHandshakeGuard,
) -> Result<(), RefusedConnection> {
    let from_error = |error: quinn::ConnectionError| {
        let (reason, by) = classify_handshake_error(&error);
        RefusedConnection { reason, refused_by: by, peer: None }
    };
    let handshake_timeout = state.settings.handshake_timeout;
    let connecting = incoming.accept().map_err(from_error)?;
    let quic = timeout(handshake_timeout, connecting)
        .await
        .map_err(|_| RefusedConnection::refused_locally(Refusal::Timeout))?
        .map_err(from_error)?;
    let refuse = |reason: Refusal, peer: Option<Identity>| {
        quic.close(reason.close_code(), reason.as_str().as_bytes());
        RefusedConnection { reason, refused_by: RefusedBy::Local, peer }
    };
    let kind = authorize_connection(state, &quic).map_err(|(reason, peer)| refuse(reason, peer))?;
    match kind {
        ConnectionKind::Member { tls, peer, alpn } => {
            let hello_result =
                timeout(handshake_timeout, accept_hello(state, &quic, &tls, peer.clone(), alpn))
                    .await;
            // If the peer refused this side, its close reason explains why the hello failed.
            match (hello_result, quic.close_reason()) {
                (Ok(Ok(())), _) => Ok(()),
                (_, Some(error)) => {
                    Err(RefusedConnection { peer: Some(peer.identity), ..from_error(error) })
                }
                (Ok(Err(reason)), None) => Err(refuse(reason, Some(peer.identity))),
                (Err(_), None) => Err(refuse(Refusal::Timeout, Some(peer.identity))),
            }
        }
        ConnectionKind::Join { tenant, client_cert } => {
            let ca = state.served_authority(&tenant);
            let invitations = state.invitations_dir.get().cloned();
            let existing =
                tierce_sys::task::spawn_blocking(|| invitations.filter(|dir| dir.is_dir()));
            let Ok(Ok(invitations)) = timeout(handshake_timeout, existing).await else {
                return Err(refuse(Refusal::Timeout, None));
            };
            if ca.is_none() && invitations.is_none() {
                return Err(refuse(Refusal::JoinNotServed, None));
            }
            drop(guard);
            let queue = if client_cert.is_some() {
                &state.certificate_renewal_queue
            } else {
                &state.join_queue
            };
            let services = server::CredentialSources { ca, invitations_dir: invitations };
            server::serve_connection(quic, services, client_cert, queue, &state.counters).await;
            Ok(())
        }
        // Keep `guard` here: the client is unauthenticated, so it counts as an open handshake until
        // the exchange ends.
        ConnectionKind::CrlExchange { tls } => {
            crl_exchange::serve_connection(state, quic, tls).await;
            Ok(())
        }
        ConnectionKind::VerdictRequest { site } => {
            let permit = state.verdict_request_permits.try_acquire();
            let _permit = permit.map_err(|_| refuse(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            verdict::serve_connection(quic, &site, &state.tie_breaker).await;
            Ok(())
        }
        ConnectionKind::ReportRequest { site, tls } => {
            let provider = state.report_provider.get().cloned();
            let provider = provider.ok_or_else(|| refuse(Refusal::NoCommonVersion, None))?;
            let tenant_permit = tls.budget.diagnostic_report_permits.try_acquire();
            let _tenant_permit =
                tenant_permit.map_err(|_| refuse(Refusal::TooManyHandshakes, None))?;
            let permit = state.report_permits.try_acquire();
            let _permit = permit.map_err(|_| refuse(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            report::serve_connection(quic, site, provider).await;
            Ok(())
        }
        ConnectionKind::ControlRelay => {
            let socket =
                state.relay_socket_path.get().ok_or_else(|| refuse(Refusal::StandbyNode, None))?;
            let permit = state.follower_connection_permits.try_acquire();
            let _permit = permit.map_err(|_| refuse(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            let _ = relay::serve_connection(quic, socket).await; // the relaying node reports errors
            Ok(())
        }
        ConnectionKind::KeyExchange => {
            let permit = state.follower_connection_permits.try_acquire();
            let _permit = permit.map_err(|_| refuse(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            key_exchange::serve_connection(state, quic).await;
            Ok(())
        }
        ConnectionKind::LeaseQuery { site } => {
            let handler = state.lease_query_handler.get().cloned();
            let handler = handler.ok_or_else(|| refuse(Refusal::NoCommonVersion, None))?;
            let permit = state.follower_connection_permits.try_acquire();
            let _permit = permit.map_err(|_| refuse(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            lease::serve_connection(quic, &site, handler).await;
            Ok(())
        }
    }
}

enum ConnectionKind {
    Member {
        tls: Arc<TenantTls>,
        peer: CertInfo,
        alpn: Bytes,
    },
    Join {
        tenant: Tenant,
        client_cert: Option<CertInfo>,
    },
    CrlExchange {
        tls: Arc<TenantTls>,
    },
    /// One half of a split site asks the arbitrator whether it may continue.
    VerdictRequest {
        site: Identity,
    },
    ReportRequest {
        site: Identity,
        tls: Arc<TenantTls>,
    },
    /// Another node of this member's site forwards a control command.
    ControlRelay,
    KeyExchange,
    LeaseQuery {
        site: Identity,
    },
}

/// Checks the tenant, revocation and role of the client against the negotiated protocol. The error
/// includes the client's identity, if known.
fn authorize_connection(
    state: &LinkState,
    quic: &quinn::Connection,
) -> Result<ConnectionKind, (Refusal, Option<Identity>)> {
    let data = quic.handshake_data().and_then(|d| d.downcast::<HandshakeData>().ok());
    let (sni, alpn) = data.map_or((None, None), |d| (d.server_name, d.protocol));
    let tenant = sni.as_deref().and_then(Tenant::from_sni);
    let tenant = tenant.ok_or((Refusal::UnknownTenant, None))?;
    // The tenant may have been removed since the handshake began.
    let tls = state.tenants.get(&tenant).ok_or((Refusal::UnknownTenant, None))?;
    let client_cert = peer_certificate(quic).map(|presented| tls.authentic_certificate(presented));
    if let Some(info) = &client_cert
        && info.identity.tenant != tenant
    {
        return Err((Refusal::TenantMismatch, Some(info.identity.clone())));
    }
    // The local member's own name never counts as removed, because the nodes of a removed site must
    // still reach each other.
    let is_removed = |name: &Name| {
        *name != tls.local_cert.identity.name
            && lock(&state.removed_members).get(&tenant).is_some_and(|names| names.contains(name))
    };
    match (alpn, client_cert) {
        (Some(alpn), Some(info))
            if !state.settings.alpns.contains(&alpn) && is_removed(&info.identity.name) =>
        {
            Err((Refusal::Revoked, Some(info.identity)))
        }
        (None, _) => Err((Refusal::NoCommonVersion, None)),
        (Some(alpn), client_cert) if alpn == JOIN_ALPN => {
            Ok(ConnectionKind::Join { tenant, client_cert })
        }
        (Some(alpn), _) if alpn == CRL_EXCHANGE_ALPN => Ok(ConnectionKind::CrlExchange { tls }),
        (Some(_), None) => Err((Refusal::NoCertificate, None)),
        (Some(alpn), Some(info))
            if ![
                REPORT_PROTOCOL.alpn,
                LEASE_PROTOCOL.alpn,
                RELAY_PROTOCOL.alpn,
                KEY_EXCHANGE_ALPN,
            ]
            .contains(&&alpn[..])
                && info.identity.name == tls.local_cert.identity.name =>
        {
            Err((Refusal::NameMismatch, Some(info.identity)))
        }
        // The handshake checked revocation too, but the CRL may have been reloaded since.
        (Some(_), Some(info)) if tls.is_revoked_or_retired(&info) => {
            Err((Refusal::Revoked, Some(info.identity)))
        }
        (Some(alpn), Some(peer)) if alpn == STANDBY_ALPN => {
            Err((Refusal::StandbyNode, Some(peer.identity)))
        }
        (Some(alpn), Some(peer)) if alpn == REPORT_PROTOCOL.alpn => match peer.identity {
            site if site.role == Role::Site => Ok(ConnectionKind::ReportRequest { site, tls }),
            other => Err((Refusal::NameMismatch, Some(other))),
        },
        (Some(alpn), Some(peer))
            if [LEASE_PROTOCOL.alpn, RELAY_PROTOCOL.alpn, KEY_EXCHANGE_ALPN]
                .contains(&&alpn[..]) =>
        {
            match peer.identity {
                site if site == tls.local_cert.identity && site.role == Role::Site => {
                    Ok(if alpn == RELAY_PROTOCOL.alpn {
                        ConnectionKind::ControlRelay
                    } else if alpn == KEY_EXCHANGE_ALPN {
                        ConnectionKind::KeyExchange
                    } else {
                        ConnectionKind::LeaseQuery { site }
                    })
                }
                other => Err((Refusal::NameMismatch, Some(other))),
            }
        }
        (Some(alpn), Some(peer)) if alpn == VERDICT_PROTOCOL.alpn => {
            let roles_match = (tls.local_cert.identity.role, peer.identity.role)
                == (Role::Arbitrator, Role::Site);
            let site = peer.identity;
            if roles_match {
                Ok(ConnectionKind::VerdictRequest { site })
            } else {
                Err((Refusal::NameMismatch, Some(site)))
            }
        }
        (Some(alpn), Some(peer)) => Ok(ConnectionKind::Member { tls, peer, alpn: alpn.into() }),
    }
}

/// The TLS handshake has already verified this certificate.
pub(super) fn peer_certificate(quic: &quinn::Connection) -> Option<CertInfo> {
    CertInfo::from_der(&peer_certificate_der(quic)?)
}

pub(super) fn peer_certificate_der(quic: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let chain = quic.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.into_iter().next()
}

/// Reads the dialler's hello and tries to make this the peer's current connection. The dialler gets
/// a reply only if that succeeds.
async fn accept_hello(
    state: &Arc<LinkState>,
    quic: &quinn::Connection,
    tls: &TenantTls,
    peer: CertInfo,
    alpn: Bytes,
) -> Result<(), Refusal> {
    let mut recv = quic.accept_uni().await.map_err(|_| Refusal::ProtocolViolation)?;
    let (hello, decoder) = read_hello(&mut recv).await.ok_or(Refusal::ProtocolViolation)?;
    state.refuse_clone(&peer.identity, &hello, quic.remote_address()).await?;
    let send = quic.open_uni().await.map_err(|_| Refusal::ProtocolViolation)?;
    let is_current_incarnation = hello.last_accepted.incarnation == state.incarnation;
    let origin = ConnectionOrigin {
        dialled_locally: false,
        peer_incarnation: hello.incarnation,
        dial_seq: hello.dial_seq,
        last_accepted_by_peer: if is_current_incarnation {
            hello.last_accepted.dial_seq
        } else {
            DialSeq(0)
        },
    };
    let (conn, queue) = PeerConnection::new(state, quic.clone(), peer, alpn, origin);
    let reply = Hello {
        incarnation: state.incarnation,
        dial_seq: DialSeq(0),
        last_accepted: AcceptedDial { incarnation: IncarnationId(0), dial_seq: DialSeq(0) },
        placement: super::Placement::default(),
    };
    state.adopt_connection(&tls.local_cert.identity.name, &conn).await?;
    let streams = ConnectionIo { send, hello_reply: Some(reply), recv, decoder, frame_rx: queue };
    conn::spawn_io_tasks(state, conn, streams, tls);
    Ok(())
}
