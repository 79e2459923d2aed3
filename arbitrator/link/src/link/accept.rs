//! Incoming connections: which are answered, which are accepted, and under which name.
//!
//! Before it shows a certificate, a client costs one token and one of a bounded number of open
//! handshakes. Beyond those limits it gets no answer. Above a lower threshold, it must first prove
//! that it receives packets at its address. After the handshake comes the last check of the tenant:
//! the server name and the certificate must name the same one. Then the greeting is read.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;

use super::conn::{self, Conn, Streams, read_hello};
use super::hello::{Accepted, Claim, DialSeq, Hello, ProcessId};
use super::revoked;
use super::table::Inner;
use super::{LinkEvent, STANDBY_ALPN};
use crate::alpn::REVOKED_ALPN;
use crate::bucket::Bucket;
use crate::counters::Counters;
use crate::error::{Refusal, RefusedBy, refusal_of};
use crate::identity::{Identity, Name, Role, Tenant};
use crate::join::{JOIN_ALPN, server};
use crate::lease::{self, LEASE};
use crate::limits::{MAX_OPEN_HANDSHAKES, RETRY_FROM_OPEN_HANDSHAKES};
use crate::pki::CertInfo;
use crate::relay::{self, RELAY};
use crate::report::{self, REPORT};
use crate::sync::lock;
use crate::tls::TenantTls;
use crate::verdict::{self, VERDICT};

/// One open handshake; counted until it is dropped.
struct OpenHandshake(Arc<AtomicUsize>);

impl Drop for OpenHandshake {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A refusal with whoever showed a certificate before it.
struct Turned {
    reason: Refusal,
    by: RefusedBy,
    peer: Option<Identity>,
}

impl Turned {
    fn us(reason: Refusal) -> Self {
        Self { reason, by: RefusedBy::Us, peer: None }
    }
}

pub(super) async fn accept_loop(inner: Arc<Inner>) {
    let settings = &inner.settings;
    let mut bucket =
        Bucket::new(Instant::now(), settings.handshakes_per_second, settings.handshake_burst);
    while let Some(incoming) = inner.endpoint.accept().await {
        let open = inner.open_handshakes.load(Ordering::Relaxed);
        if inner.endpoint.open_connections() >= settings.max_connections {
            inner.counters.refuse(Refusal::TooManyConnections);
            incoming.refuse();
        } else if open >= MAX_OPEN_HANDSHAKES || !bucket.take(Instant::now()) {
            // Send no answer. An honest client retries, and a spoofed address gets no traffic.
            inner.counters.refuse(Refusal::TooManyHandshakes);
            incoming.ignore();
        } else if open >= RETRY_FROM_OPEN_HANDSHAKES && incoming.may_retry() {
            Counters::bump(&inner.counters.retries_demanded);
            // It may be retried, so this cannot fail; if it did, the client would try again.
            let _ = incoming.retry();
        } else {
            inner.open_handshakes.fetch_add(1, Ordering::Relaxed);
            let guard = OpenHandshake(inner.open_handshakes.clone());
            tokio::spawn(handle(inner.clone(), incoming, guard));
        }
    }
}

async fn handle(inner: Arc<Inner>, incoming: quinn::Incoming, guard: OpenHandshake) {
    let remote = incoming.remote_address();
    if let Err(turned) = welcome(&inner, incoming, guard).await {
        if turned.by == RefusedBy::Us {
            inner.counters.refuse(turned.reason);
        }
        if turned.reason != Refusal::Duplicate {
            tell(&inner, remote, turned);
        }
    }
}

fn tell(inner: &Inner, remote: SocketAddr, turned: Turned) {
    let Turned { reason, by, peer } = turned;
    inner.report(LinkEvent::Refused { remote: Some(remote), peer, reason, by });
}

async fn welcome(
    inner: &Arc<Inner>,
    incoming: quinn::Incoming,
    guard: OpenHandshake,
) -> Result<(), Turned> {
    let failed = |error: quinn::ConnectionError| {
        let (reason, by) = refusal_of(&error);
        Turned { reason, by, peer: None }
    };
    let wait = inner.settings.handshake_timeout;
    let connecting = incoming.accept().map_err(failed)?;
    let quic = timeout(wait, connecting)
        .await
        .map_err(|_| Turned::us(Refusal::Timeout))?
        .map_err(failed)?;
    let turn = |reason: Refusal, peer: Option<Identity>| {
        quic.close(reason.code(), reason.as_str().as_bytes());
        Turned { reason, by: RefusedBy::Us, peer }
    };
    let admitted = admit(inner, &quic).map_err(|(reason, peer)| turn(reason, peer))?;
    match admitted {
        Admitted::Member { tls, peer, alpn } => {
            let greeted = timeout(wait, greet(inner, &quic, &tls, peer.clone(), alpn)).await;
            // The greeting may have failed because the peer refused *us*: then it has said so.
            match (greeted, quic.close_reason()) {
                (Ok(Ok(())), _) => Ok(()),
                (_, Some(error)) => Err(Turned { peer: Some(peer.identity), ..failed(error) }),
                (Ok(Err(reason)), None) => Err(turn(reason, Some(peer.identity))),
                (Err(_), None) => Err(turn(Refusal::Timeout, Some(peer.identity))),
            }
        }
        Admitted::Joiner { tenant, shown } => {
            let ca = lock(&inner.joins).get(&tenant).cloned();
            let invitations = inner.invitations.get().filter(|dir| dir.is_dir()).cloned();
            if ca.is_none() && invitations.is_none() {
                return Err(turn(Refusal::JoinNotServed, None));
            }
            drop(guard);
            let queue = if shown.is_some() { &inner.renewals } else { &inner.newcomers };
            let offers = server::Offers { ca, invitations };
            server::serve(quic, offers, shown, queue, &inner.counters).await;
            Ok(())
        }
        // It has shown no certificate, so it counts as an open handshake until it ends.
        Admitted::Lists { tls } => {
            revoked::serve(inner, quic, tls).await;
            Ok(())
        }
        Admitted::Half { site } => {
            let permit = inner.verdict_permits.try_acquire();
            let _permit = permit.map_err(|_| turn(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            verdict::serve(quic, &site, &inner.verdicts).await;
            Ok(())
        }
        Admitted::Reader { site, tls } => {
            let teller = inner.teller.get().cloned();
            let teller = teller.ok_or_else(|| turn(Refusal::NoCommonVersion, None))?;
            let share = tls.budget.reports.try_acquire();
            let _share = share.map_err(|_| turn(Refusal::TooManyHandshakes, None))?;
            let permit = inner.report_permits.try_acquire();
            let _permit = permit.map_err(|_| turn(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            report::serve(quic, site, teller).await;
            Ok(())
        }
        Admitted::Operator => {
            let socket = inner.relay.get().ok_or_else(|| turn(Refusal::StandsBy, None))?;
            let permit = inner.follower_permits.try_acquire();
            let _permit = permit.map_err(|_| turn(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            let _ = relay::serve(quic, socket).await; // the other node tells its client
            Ok(())
        }
        Admitted::Node { site } => {
            let lessor = inner.lessor.get().cloned();
            let lessor = lessor.ok_or_else(|| turn(Refusal::NoCommonVersion, None))?;
            let permit = inner.follower_permits.try_acquire();
            let _permit = permit.map_err(|_| turn(Refusal::TooManyHandshakes, None))?;
            drop(guard);
            lease::serve(quic, &site, lessor).await;
            Ok(())
        }
    }
}

enum Admitted {
    Member {
        tls: Arc<TenantTls>,
        peer: CertInfo,
        alpn: Bytes,
    },
    Joiner {
        tenant: Tenant,
        shown: Option<CertInfo>,
    },
    /// Somebody who swaps revocation lists.
    Lists {
        tls: Arc<TenantTls>,
    },
    /// Nodes of a site that ask whether they go on.
    Half {
        site: Identity,
    },
    /// Somebody at a site who wants a report; it may be this one.
    Reader {
        site: Identity,
        tls: Arc<TenantTls>,
    },
    /// A command that another node of this member's own site passes on.
    Operator,
    /// Another node of this member's own site.
    Node {
        site: Identity,
    },
}

/// The checks between handshake and greeting.
fn admit(inner: &Inner, quic: &quinn::Connection) -> Result<Admitted, (Refusal, Option<Identity>)> {
    let data = quic.handshake_data().and_then(|d| d.downcast::<HandshakeData>().ok());
    let (sni, alpn) = data.map_or((None, None), |d| (d.server_name, d.protocol));
    let tenant = sni.as_deref().and_then(Tenant::from_sni);
    let tenant = tenant.ok_or((Refusal::UnknownTenant, None))?;
    // It may have been removed since the handshake began.
    let tls = inner.tenants.get(&tenant).ok_or((Refusal::UnknownTenant, None))?;
    let shown = peer_certificate(quic);
    if let Some(info) = &shown
        && info.identity.tenant != tenant
    {
        return Err((Refusal::TenantMismatch, Some(info.identity.clone())));
    }
    // The nodes of a removed site still talk to each other.
    let removed = |name: &Name| {
        *name != tls.info.identity.name
            && lock(&inner.removed).get(&tenant).is_some_and(|names| names.contains(name))
    };
    match (alpn, shown) {
        (Some(alpn), Some(info))
            if !inner.settings.alpns.contains(&alpn) && removed(&info.identity.name) =>
        {
            Err((Refusal::Revoked, Some(info.identity)))
        }
        (None, _) => Err((Refusal::NoCommonVersion, None)),
        (Some(alpn), shown) if alpn == JOIN_ALPN => Ok(Admitted::Joiner { tenant, shown }),
        (Some(alpn), _) if alpn == REVOKED_ALPN => Ok(Admitted::Lists { tls }),
        (Some(_), None) => Err((Refusal::NoCertificate, None)),
        (Some(alpn), Some(info))
            if ![REPORT.alpn, LEASE.alpn, RELAY.alpn].contains(&&alpn[..])
                && info.identity.name == tls.info.identity.name =>
        {
            Err((Refusal::NameMismatch, Some(info.identity)))
        }
        // Checked in the handshake; the list may have been reloaded since.
        (Some(_), Some(info)) if tls.revokes(&info) => Err((Refusal::Revoked, Some(info.identity))),
        (Some(alpn), Some(peer)) if alpn == STANDBY_ALPN => {
            Err((Refusal::StandsBy, Some(peer.identity)))
        }
        (Some(alpn), Some(peer)) if alpn == REPORT.alpn => match peer.identity {
            site if site.role == Role::Site => Ok(Admitted::Reader { site, tls }),
            other => Err((Refusal::NameMismatch, Some(other))),
        },
        (Some(alpn), Some(peer)) if alpn == LEASE.alpn || alpn == RELAY.alpn => match peer.identity
        {
            site if site == tls.info.identity && site.role == Role::Site => {
                Ok(if alpn == RELAY.alpn { Admitted::Operator } else { Admitted::Node { site } })
            }
            other => Err((Refusal::NameMismatch, Some(other))),
        },
        (Some(alpn), Some(peer)) if alpn == VERDICT.alpn => {
            let fits =
                (tls.info.identity.role, peer.identity.role) == (Role::Arbitrator, Role::Site);
            let site = peer.identity;
            if fits {
                Ok(Admitted::Half { site })
            } else {
                Err((Refusal::NameMismatch, Some(site)))
            }
        }
        (Some(alpn), Some(peer)) => Ok(Admitted::Member { tls, peer, alpn: alpn.into() }),
    }
}

/// What the peer's certificate says. The handshake has checked it.
pub(super) fn peer_certificate(quic: &quinn::Connection) -> Option<CertInfo> {
    CertInfo::from_der(&peer_der(quic)?)
}

pub(super) fn peer_der(quic: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let chain = quic.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.into_iter().next()
}

/// Reads the dialler's greeting, decides, answers.
async fn greet(
    inner: &Arc<Inner>,
    quic: &quinn::Connection,
    tls: &TenantTls,
    peer: CertInfo,
    alpn: Bytes,
) -> Result<(), Refusal> {
    let mut recv = quic.accept_uni().await.map_err(|_| Refusal::Garbage)?;
    let (hello, decoder) = read_hello(&mut recv).await.ok_or(Refusal::Garbage)?;
    let send = quic.open_uni().await.map_err(|_| Refusal::Garbage)?;
    let known = hello.accepted.run == inner.run;
    let claim = Claim {
        ours: false,
        peer_run: hello.run,
        dial: hello.dial,
        peer_had: if known { hello.accepted.dial } else { DialSeq(0) },
    };
    let (conn, queue) = Conn::new(inner, quic.clone(), peer, alpn, claim);
    let answer = Hello {
        run: inner.run,
        dial: DialSeq(0),
        accepted: Accepted { run: ProcessId(0), dial: DialSeq(0) },
    };
    inner.adopt(&tls.info.identity.name, &conn).await?;
    let streams = Streams { send, answer: Some(answer), recv, decoder, queue };
    conn::run(inner, conn, streams, tls);
    Ok(())
}
