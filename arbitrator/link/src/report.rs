//! Serves a member's report to a site of its tenant, for `tierce report`.
//!
//! The request is empty. The member's process builds the answer ([`Teller`]), which is opaque here.
//! Sites may ask every member. An arbitrator may ask nobody, because it is often a third party's
//! machine and must not see into the sites.

use std::path::Path;
use std::sync::Arc;

use tokio::time::timeout;

use crate::alpn::REPORT_ALPN;
use crate::error::Refusal;
use crate::exchange::{AskError, Asker, Protocol};
use crate::identity::{Identity, Name, Role};
use crate::limits::{MAX_REPORT_BYTES, REPORT_CONNECT, REPORT_TIMEOUT, VERDICT_TIMEOUT};
use crate::pki::PkiError;

pub(crate) const REPORT: Protocol = Protocol {
    alpn: REPORT_ALPN,
    largest: MAX_REPORT_BYTES,
    connect: REPORT_CONNECT,
    wait: REPORT_TIMEOUT,
};

/// Makes the answer for the site that asks. It may take its time, and block.
pub type Teller = Arc<dyn Fn(&Identity) -> Vec<u8> + Send + Sync>;

/// Asks the members of a tenant what they can tell.
#[derive(Debug)]
pub struct Reporter(Asker);

impl Reporter {
    /// `dir`: the folder of the certificate of the site that asks.
    pub fn open(dir: &Path) -> Result<Self, PkiError> {
        Asker::open(dir).map(Self)
    }

    /// Asks the member of that role and name at an address, `host:port`.
    pub async fn ask(&self, role: Role, name: &Name, address: &str) -> Result<Vec<u8>, AskError> {
        let tenant = self.0.identity().tenant.clone();
        let whom = Identity { tenant, role, name: name.clone() };
        self.0.ask(&REPORT, &whom, address, Vec::new).await
    }
}

/// Serves one connection of a site whose certificate the handshake has checked.
pub(crate) async fn serve(conn: quinn::Connection, site: Identity, teller: Teller) {
    let told = timeout(REPORT_TIMEOUT, tell(&conn, site, teller)).await;
    if let Ok(Some(())) = told {
        // The client closes when it has the answer.
        let _ = timeout(VERDICT_TIMEOUT, conn.closed()).await;
    }
    conn.close(Refusal::Garbage.code(), b"a connection for a report carries one question");
}

async fn tell(conn: &quinn::Connection, site: Identity, teller: Teller) -> Option<()> {
    let (mut send, mut recv) = conn.accept_bi().await.ok()?;
    recv.read_to_end(0).await.ok()?;
    tracing::info!(%site, "asks for a report");
    let answer = tokio::task::spawn_blocking(move || teller(&site)).await.ok()?;
    send.write_all(&answer).await.ok()?;
    send.finish().ok()
}
