//! Handles `tierce sites remove`, including the revocation of the member's certificates.

use std::path::PathBuf;
use std::time::Duration;

use tierce_api::control::Reply;
use tierce_link::pki::{KeyList, RevocationTarget};
use tierce_link::{Ca, IdentityError, Name, PkiError, Role};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::ids::{LogIndex, MemberName};
use tierce_ticket::member::{Input, Member};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{HandlerResult, RequestContext, parse_name};
use crate::authority::update_revocation_list;
use crate::control::response::{self, RequestError, error_view, exit_code, usage_error};
use crate::keys::proposal::change_key_list;
use crate::snapshot::MemberSnapshot;

const MEMBER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl RequestContext<'_> {
    /// Also revokes the member's certificates if this machine has the authority's directory.
    pub(super) async fn remove_member(&self, member: &str) -> HandlerResult {
        let removed: Name =
            member.parse().map_err(|e: IdentityError| usage_error(e.to_string()))?;
        if member == self.shared.member_name.as_str() {
            // A site that removed itself would never learn the outcome, and its certificates would
            // stay valid.
            return Err(RequestError::from(error_view(
                exit_code::NOT_NOW,
                format!("{member} is this site: a site cannot remove itself"),
                "nothing has changed",
                Tierce::Sites,
                remedy!("at another site: {}", Tierce::SitesRemove(&member)),
            )));
        }
        self.reject_loss_of_majority(parse_name(member)?).await?;
        let location = self.key_list().and_then(|list| list.authority_location);
        let mut authorities = self.find_authority_sites().await;
        authorities.extend(location.map(|at| at.site));
        let (index, _) =
            self.submit_command(Command::Remove { name: parse_name(member)? }, None).await?;
        let mut messages = vec![format!("{member} is no longer a member")];
        let config = self.shared.config();
        let dir = self.run_blocking(move || config.current_ca_dir().map(PathBuf::from)).await?;
        let removes_authority = authorities.contains(&removed);
        let is_authority_unknown = dir.is_none() && authorities.is_empty();
        if let Some(dir) = dir {
            messages.push(self.revoke_certificates(dir, removed.clone()).await?);
        } else if let Some(site) = authorities.iter().find(|site| **site != removed) {
            messages.push(format!("the agent at {site} revokes its certificates"));
        }
        messages.push(self.wait_for_removal_confirmations(index).await?);
        let drop_keys = |list: &mut KeyList, _: &[Name]| list.retain_members(|n| *n != removed);
        // After a failure, any site drops the keys as soon as the member is disconnected.
        let _ = change_key_list(self.shared, &self.tenant()?, drop_keys).await;
        if removes_authority {
            messages
                .push(format!("{member} has the authority's folder and could pose as any member"));
            match self.replace_authority(Some(removed)).await {
                Ok(text) => messages.push(text),
                Err(mut failed) => {
                    failed.0.effect = format!("{}; {}", messages.join("; "), failed.0.effect);
                    return Err(failed);
                }
            }
        } else if is_authority_unknown {
            messages.push(format!(
                "no connected site has the authority's folder\nIf {member} had it, type: \
                 {}\nOtherwise type where it is: {}",
                Tierce::PkiNewAuthority,
                Tierce::PkiRevoke(&"DIR", &member)
            ));
        }
        Ok(self.success_reply(messages.join("; "), index, None))
    }

    /// A removal takes effect before it is committed. Without a majority of the remaining voters,
    /// it could neither finish nor be undone, and all leases would expire.
    async fn reject_loss_of_majority(&self, removed: MemberName) -> Result<(), RequestError> {
        let read = self.shared.member.inspect(MemberSnapshot::capture_without_tickets);
        let state = read.await.ok_or_else(response::member_stopped_error)?;
        let Some(mut remaining) = state.ledger_configuration.clone() else { return Ok(()) };
        // A connection outlives a cut, so the voter must also have answered a recent renewal.
        let fresh_until = state.now.holder + remaining.timing.usable_lease() / 2;
        let is_answering = |name: &MemberName| {
            *name == state.local_name
                || state.connected_peers.contains_key(name)
                    && state.voter_lease(name).is_none_or(|v| v.expires_at > Some(fresh_until))
        };
        let had_majority = remaining.has_reachable_majority(is_answering);
        remaining.voters.retain(|_, voter| voter.name != removed);
        // The ledger has its own refusal for a cluster without a majority.
        if !had_majority || remaining.has_reachable_majority(is_answering) {
            return Ok(());
        }
        let silent = remaining.voters.values().filter(|voter| !is_answering(&voter.name));
        let silent = silent.map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(", ");
        Err(RequestError::from(error_view(
            exit_code::NOT_NOW,
            format!("without {removed}, no majority would remain, and all services would stop"),
            "nothing has changed",
            Tierce::Sites,
            remedy!("first bring back or remove what does not answer: {silent}"),
        )))
    }

    /// A connected site counts as the authority if it serves a revocation list.
    async fn find_authority_sites(&self) -> Vec<Name> {
        let mut tasks = JoinSet::new();
        let link = self.shared.host.link();
        for peer in
            link.connected_peers().into_iter().filter(|peer| peer.identity.role == Role::Site)
        {
            let link = link.clone();
            tasks.spawn(async move {
                let addresses = [peer.remote.to_string()];
                timeout(
                    MEMBER_RESPONSE_TIMEOUT,
                    link.fetch_and_enforce_crl(&peer.identity.tenant, &addresses),
                )
                .await
                .ok()?
                .ok()?;
                Some(peer.identity.name)
            });
        }
        tasks.join_all().await.into_iter().flatten().collect()
    }

    /// Waits until the connected members know that the entry at `index` is committed. Returns a
    /// text for the operator that names each member that has not confirmed it.
    async fn wait_for_removal_confirmations(
        &self,
        index: LogIndex,
    ) -> Result<String, RequestError> {
        let text = "waiting until the other members know of the removal".to_owned();
        let _ = self.progress.send(Reply::Progress { text }).await;
        let deadline = Instant::now() + MEMBER_RESPONSE_TIMEOUT;
        loop {
            // If the member's queue is full, the next iteration retries.
            let _ = self.shared.member.try_send_core_input(Input::RequestHellos);
            sleep(CONFIRMATION_POLL_INTERVAL).await;
            let read = self.shared.member.inspect(move |m, _| unconfirmed_members(m, index));
            let unconfirmed = read.await.ok_or_else(response::member_stopped_error)?;
            if unconfirmed.is_empty() {
                return Ok("all members know it".to_owned());
            }
            if unconfirmed.iter().all(|(_, connected)| !connected) || Instant::now() >= deadline {
                let messages = unconfirmed.iter().map(|(name, connected)| {
                    let reason =
                        if *connected { "has not confirmed it" } else { "is not connected" };
                    format!("{name} {reason} and may not know yet")
                });
                return Ok(messages.collect::<Vec<_>>().join("; "));
            }
        }
    }

    /// A failed revocation is described in the returned text, not as an error.
    async fn revoke_certificates(
        &self,
        dir: PathBuf,
        member: Name,
    ) -> Result<String, RequestError> {
        let revoked = self.run_blocking(move || {
            let target = RevocationTarget::Member(member.clone());
            match Ca::open(&dir).and_then(|ca| ca.revoke(&target)) {
                // The main loop may have revoked them already, when it applied the removal.
                Ok(_) | Err(PkiError::NothingToRevoke(_)) => {
                    format!("the certificates of {member} are revoked")
                }
                Err(e) => format!(
                    "the certificates of {member} are still valid ({e}); next: {}",
                    Tierce::PkiRevoke(&dir.display(), &member.as_str())
                ),
            }
        });
        let text = revoked.await?;
        match update_revocation_list(self.shared.host.link(), &self.shared.config()).await {
            Ok(()) => Ok(text),
            Err(reason) => Ok(format!("{text}; {reason}")),
        }
    }
}

/// Members that have not confirmed the configuration at `index`, and whether each is connected.
fn unconfirmed_members(member: &Member, index: LogIndex) -> Vec<(MemberName, bool)> {
    let local_site = &member.settings().name;
    let Some(registry) = member.registry().filter(|d| d.last_applied() >= index) else {
        return vec![(local_site.clone(), true)];
    };
    let others =
        registry.configuration().members().map(|(_, m)| &m.name).filter(|name| *name != local_site);
    others
        .map(|name| (name, member.peer_hello(name)))
        .filter(|(_, hello)| hello.is_none_or(|h| h.config_index < registry.config_index()))
        .map(|(name, hello)| (name.clone(), hello.is_some()))
        .collect()
}
