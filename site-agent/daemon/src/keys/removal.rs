//! Replaces the secrets that a removed node knew: first the ring's key, then the signing key.
//!
//! The order matters, because the ring carries the journal, which holds the signing key. The key
//! list and the registry show what is left to do, so any node that acts can continue.

use tierce_config::Config;
use tierce_link::link::TrustState;
use tierce_link::pki::KeyList;
use tierce_link::{Name, Tenant};
use tierce_ticket::command::CommandOutcome;
use tierce_ticket::ids::MemberId;
use tierce_ticket::registry::Registry;

use super::proposal::change_key_list;
use super::ring_key::{self, RingKeyRotation};
use crate::authority::{CertificateError, KeyListError};
use crate::shared::AgentContext;

/// True if the site with the id `member` has replaced all secrets since that version of the list.
pub(crate) fn is_removal_finished(registry: &Registry, member: MemberId, version: u64) -> bool {
    registry.last_key_replacement(member).is_some_and(|last| last.removal_version >= version)
}

/// The version of the list that has removed a node, unless this site has replaced its secrets.
pub(crate) async fn unfinished_removal(shared: &AgentContext, list: &KeyList) -> Option<u64> {
    let version = list.last_node_removal(&Name::new(shared.member_name.as_str()).ok()?)?;
    let is_finished = shared.member.inspect(move |member, _| {
        Some(is_removal_finished(member.registry()?, member.cluster_and_member_id()?.1, version))
    });
    (is_finished.await.flatten() != Some(true)).then_some(version)
}

/// Takes the next step, if there is one. The stored key list must be the one in the ledger.
pub(super) async fn replace_known_secrets(
    shared: &AgentContext,
    config: &Config,
    (tenant, site): (&Tenant, &Name),
    rotation: &RingKeyRotation,
) -> Result<(), CertificateError> {
    let trust = shared.host.link().trust_state(tenant);
    let Some(list) = trust.as_ref().and_then(TrustState::key_list) else { return Ok(()) };
    if list.last_node_removal(site).is_none() {
        return Ok(());
    }
    if ring_key::key_file(config).is_some() {
        let is_exposed = list.is_ring_key_exposed(site);
        if rotation.is_new_key_due(is_exposed) {
            let key = ring_key::create_next_key(config).await?;
            let edit = |list: &mut KeyList, _: &[Name]| list.set_ring_key(site, key);
            return Ok(change_key_list(shared, tenant, edit).await?);
        }
        if is_exposed || !list.ring_key(site).is_some_and(|key| rotation.has_finished(key)) {
            return Ok(());
        }
    }
    let Some(version) = unfinished_removal(shared, list).await else { return Ok(()) };
    // The other site's generation may win, and would bring the old key back.
    let is_split = shared.member.inspect(|member, _| {
        Some(member.registry()?.configuration().site_lagging_after_forced_grant().is_some())
    });
    if is_split.await.flatten() != Some(false) {
        return Ok(());
    }
    match shared.member.replace_signing_key(version).await {
        CommandOutcome::Done { .. } => Ok(()),
        CommandOutcome::Refused(refusal) => Err(KeyListError::NotCommitted(refusal.reason).into()),
        CommandOutcome::Unknown { reason } => Err(KeyListError::NotCommitted(reason).into()),
    }
}
