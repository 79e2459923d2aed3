//! Serves a member's diagnostic report to a site of its tenant, for `tierce report`.
//!
//! The request is empty. A `ReportProvider` builds the response, which is opaque here. Sites may
//! query every member. An arbitrator may query none, because it is often a third party's machine
//! and must not see into the sites.

use std::path::Path;
use std::sync::Arc;

use tokio::time::timeout;

use crate::alpn::REPORT_ALPN;
use crate::error::Refusal;
use crate::identity::{Identity, Name, Role};
use crate::limits::{MAX_REPORT_BYTES, REPORT_CONNECT_TIMEOUT, REPORT_TIMEOUT, VERDICT_TIMEOUT};
use crate::pki::PkiError;
use crate::request_client::{RequestClient, RequestError, RequestProtocol};

pub(crate) const REPORT_PROTOCOL: RequestProtocol = RequestProtocol {
    alpn: REPORT_ALPN,
    max_response_bytes: MAX_REPORT_BYTES,
    connect_timeout: REPORT_CONNECT_TIMEOUT,
    request_timeout: REPORT_TIMEOUT,
};

/// Builds the report for the requesting site. It runs on a blocking thread, so it may do slow I/O.
pub type ReportProvider = Arc<dyn Fn(&Identity) -> Vec<u8> + Send + Sync>;

#[derive(Debug)]
pub struct ReportClient(RequestClient);

impl ReportClient {
    /// `dir` must hold a site's credentials, because members refuse reports to arbitrators.
    ///
    /// # Errors
    ///
    /// Fails if the credentials cannot be loaded.
    pub fn from_pki_dir(dir: &Path) -> Result<Self, PkiError> {
        RequestClient::from_pki_dir(dir).map(Self)
    }

    /// The server at `address` (`host:port`) must authenticate with this role and name.
    ///
    /// # Errors
    ///
    /// Fails if the member is unreachable, either side refuses the connection, or the report is
    /// late, incomplete or too large.
    pub async fn fetch_report(
        &self,
        role: Role,
        name: &Name,
        address: &str,
    ) -> Result<Vec<u8>, RequestError> {
        let tenant = self.0.local_identity().tenant.clone();
        let peer = Identity { tenant, role, name: name.clone() };
        self.0.request_on_new_connection(&REPORT_PROTOCOL, &peer, address, Vec::new).await
    }
}

/// The caller must have authenticated the client as `site`.
pub(crate) async fn serve_connection(
    conn: quinn::Connection,
    site: Identity,
    provider: ReportProvider,
) {
    let sent = timeout(REPORT_TIMEOUT, send_report(&conn, site, provider)).await;
    if let Ok(Some(())) = sent {
        // Closing first could discard the response, so wait for the client to close.
        let _ = timeout(VERDICT_TIMEOUT, conn.closed()).await;
    }
    conn.close(
        Refusal::ProtocolViolation.close_code(),
        b"a connection for a report carries one question",
    );
}

async fn send_report(
    conn: &quinn::Connection,
    site: Identity,
    provider: ReportProvider,
) -> Option<()> {
    let (mut send, mut recv) = conn.accept_bi().await.ok()?;
    recv.read_to_end(0).await.ok()?;
    tracing::info!(%site, "report requested");
    let report = tierce_sys::task::spawn_blocking(move || provider(&site)).await.ok()?;
    send.write_all(&report).await.ok()?;
    send.finish().ok()
}
