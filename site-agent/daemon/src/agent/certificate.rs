//! Fetches the authority's revocation list, and revokes the certificates of removed members.
//!
//! The agent refuses any peer that presents a revoked certificate. `crate::keys` renews
//! certificates.

use std::time::{Duration, SystemTime};

use tierce_config::Config;
use tierce_link::{Ca, Link, Name};
use tierce_remedy::Tierce;
use tierce_ticket::ids::MemberName;
use tierce_ticket::member::Input;
use tokio::time::{Instant, sleep};

use super::Agent;
use crate::authority::{parse_tenant, update_revocation_list};
use crate::shared::AgentContext;

const STANDBY_REVOCATION_FETCH_INTERVAL: Duration = Duration::from_hours(1);
const REVOCATION_FETCH_INTERVAL: Duration = Duration::from_mins(10);
/// The wait before an extra fetch of the revocation list. Such a fetch follows a peer's refusal of
/// our certificate, or a membership change, which may revoke certificates.
const REVOCATION_FETCH_DELAY: Duration = Duration::from_secs(10);

impl Agent {
    /// Revokes the member's certificates if this machine has the authority's directory, unless the
    /// member has been admitted again.
    pub(super) fn revoke_removed_member(&self, member: MemberName, wall_ms: u64) {
        let shared = self.shared.clone();
        let (Some(dir), Ok(name)) = (shared.config().ca_dir.clone(), Name::new(member.as_str()))
        else {
            return;
        };
        let removed_at = SystemTime::UNIX_EPOCH + Duration::from_millis(wall_ms);
        let remedy = Tierce::PkiRevoke(&dir.display(), &name.as_str()).to_string();
        tokio::spawn(async move {
            let readmitted_id =
                shared.member.inspect(move |m, _| m.ledger()?.configuration().0.member_id(&member));
            if readmitted_id.await.flatten().is_some() {
                return;
            }
            let revoked = tierce_sys::task::spawn_blocking(move || {
                Ca::open(&dir)?.revoke_removed_member(&name, removed_at)
            });
            if let Ok(Err(e)) = revoked.await {
                shared.raise_alarm(format!(
                    "cannot revoke the certificates of a removed member: {e}; next: {remedy}"
                ));
            } else if let Err(error) =
                update_revocation_list(shared.host.link(), &shared.config()).await
            {
                shared.raise_alarm(error.to_string());
            }
        });
    }

    /// Call after a membership change, which may revoke certificates.
    pub(super) fn schedule_revocation_fetch(&mut self) {
        self.next_revocation_fetch = Instant::now() + REVOCATION_FETCH_DELAY;
    }

    /// Handles a peer's claim that our certificate is revoked. Only the authority's own list is
    /// trusted, so this schedules a fetch of that list. The delay limits how often a peer can cause
    /// a fetch.
    pub(super) fn handle_revocation_notice(&mut self) {
        self.next_revocation_fetch =
            self.next_revocation_fetch.min(Instant::now() + REVOCATION_FETCH_DELAY);
    }

    pub(super) fn fetch_revocations_if_due(&mut self) {
        if Instant::now() < self.next_revocation_fetch {
            return;
        }
        self.next_revocation_fetch = Instant::now() + REVOCATION_FETCH_INTERVAL;
        let shared = self.shared.clone();
        tokio::spawn(async move {
            if let Err(error) = update_revocation_list(shared.host.link(), &shared.config()).await {
                shared.raise_alarm(error.to_string());
            }
            notify_member_if_revoked(&shared);
        });
    }
}

fn notify_member_if_revoked(shared: &AgentContext) {
    let revoked = parse_tenant(&shared.config())
        .is_ok_and(|t| shared.host.link().is_local_certificate_revoked(&t));
    if revoked && shared.member.try_send_core_input(Input::CertificatesRevoked).is_err() {
        tracing::warn!("this member's certificate is revoked; handling is delayed by a full queue");
    }
}

/// Keeps the revocation list current while the agent is on standby.
pub(super) async fn fetch_revocations_on_standby(link: &Link, config: &Config) {
    loop {
        if let Err(error) = update_revocation_list(link, config).await {
            tracing::warn!("cannot update the revocation list: {error}");
        }
        sleep(STANDBY_REVOCATION_FETCH_INTERVAL).await;
    }
}
