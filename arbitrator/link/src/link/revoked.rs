//! The revocation list travels from member to member.
//!
//! When a dial fails because either side has revoked the other, the dialler connects once more and
//! the two swap their lists. The dialler shows no certificate and accepts a revoked one. That is
//! safe because the authority's signature makes a list valid, whoever delivers it. Sites dial all
//! members, so the list reaches every member that can talk to one that has it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::table::Inner;
use super::{LinkEvent, transport};
use crate::alpn::REVOKED_ALPN;
use crate::error::{Refusal, RefusedBy};
use crate::identity::Tenant;
use crate::limits::MAX_JOIN_MESSAGE_BYTES;
use crate::pki::{Fingerprint, take_up_crl};
use crate::tls::{self, TenantTls, Trust};

/// The pause after a swap that worked.
pub(super) const PAUSE: Duration = Duration::from_secs(5);

fn list(tls: &TenantTls) -> Vec<u8> {
    tls.crl.as_ref().map(|crl| crl.der.to_vec()).unwrap_or_default()
}

/// Swaps lists with the member at `remote`. `None`: it did not answer.
pub(super) async fn swap(inner: &Inner, tenant: &Tenant, remote: SocketAddr) -> Option<()> {
    let tls = inner.tenants.get(tenant)?;
    let trust = Trust::Pinned { tenant: tenant.clone(), ca: Fingerprint::of(&tls.ca) };
    let (config, _) = tls::client_config(trust, None, vec![REVOKED_ALPN.to_vec()]).ok()?;
    let config = transport::client(config, inner.dial_transport.clone()).ok()?;
    // From the member's own port: firewalls may let no other one pass.
    let asked = async {
        let conn = inner.endpoint.connect_with(config, remote, &tenant.sni()).ok()?.await.ok()?;
        let (mut send, mut recv) = conn.open_bi().await.ok()?;
        send.write_all(&list(&tls)).await.ok()?;
        send.finish().ok()?;
        recv.read_to_end(MAX_JOIN_MESSAGE_BYTES).await.ok()
    };
    let theirs = timeout(inner.settings.dial_timeout * 2, asked).await.ok()??;
    take_up(inner, tls, theirs).await;
    Some(())
}

/// The other end of [`swap`].
pub(super) async fn serve(inner: &Inner, conn: quinn::Connection, tls: Arc<TenantTls>) {
    let asked = async {
        let (mut send, mut recv) = conn.accept_bi().await.ok()?;
        let theirs = recv.read_to_end(MAX_JOIN_MESSAGE_BYTES).await.ok()?;
        send.write_all(&list(&tls)).await.ok()?;
        send.finish().ok().map(|()| theirs)
    };
    let wait = inner.settings.handshake_timeout;
    if let Ok(Some(theirs)) = timeout(wait, asked).await {
        take_up(inner, tls, theirs).await;
        let _ = timeout(wait, conn.closed()).await;
    }
    conn.close(Refusal::Garbage.code(), b"this connection carries one request");
}

/// Stores and enforces a list, if the authority has signed it and it is newer.
async fn take_up(inner: &Inner, tls: Arc<TenantTls>, theirs: Vec<u8>) {
    if theirs.is_empty() || theirs == list(&tls) {
        return;
    }
    let stored = spawn_blocking(move || {
        take_up_crl(&tls.dir, &tls.ca, Some(&theirs))?;
        tls.reload()
    });
    let new = match stored.await {
        Ok(Ok(new)) => Arc::new(new),
        Ok(Err(why)) => return tracing::debug!("a peer's revocation list is not taken: {why}"),
        Err(_) => return,
    };
    let own = &new.info.identity;
    if inner.tenants.get(&own.tenant).is_none_or(|old| old.info.identity != *own) {
        return;
    }
    inner.tenants.insert(new.clone());
    inner.drop_revoked(&new);
    if new.revokes(&new.info) {
        let (peer, reason, by) = (Some(own.clone()), Refusal::Revoked, RefusedBy::Peer);
        inner.report(LinkEvent::Refused { remote: None, peer, reason, by });
    }
}
