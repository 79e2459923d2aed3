//! Serves joins and enforces revocations for the tenant's certificate authority.

use tierce_config::Config;
use tierce_link::{Ca, IdentityError, JoinError, Link, LinkError, PkiError};
use tierce_store::secret;
use tierce_ticket::limits::MAX_KEY_LIST_BYTES;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyListError {
    #[error("this site has no vote, or reaches no majority")]
    NoMajority,
    #[error("the list of keys would exceed {MAX_KEY_LIST_BYTES} bytes")]
    TooLarge,
    #[error("the ledger has not confirmed the change: {0}")]
    NotCommitted(String),
    #[error("the list of keys cannot be stored: {0}")]
    NotStored(#[from] LinkError),
}

/// A failure to update this member's certificate or revocation list.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error(transparent)]
    Tenant(#[from] IdentityError),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    KeyList(#[from] KeyListError),
    #[error("the ring's new key cannot be stored: {0}")]
    RingKey(std::io::Error),
}

/// Deletes the invitations of machines that agent.toml no longer lists, because invitations contain
/// secret keys.
pub(crate) fn withdraw_stale_invitations(config: &Config) {
    let nodes = config.members.iter().flat_map(|member| &member.nodes).map(|node| &*node.name);
    let listed: Vec<&str> = config.members.iter().map(|m| &*m.name).chain(nodes).collect();
    if let Err(e) =
        tierce_link::join::Invitation::delete_all_except_for(&config.invitations_dir(), &listed)
    {
        tracing::error!("cannot withdraw the invitation of a removed machine: {e}");
    }
}

/// Serves this machine's invitations, and joins and renewals if it has the authority.
pub(crate) fn serve_invitations_and_joins(link: &Link, config: &Config) {
    withdraw_stale_invitations(config);
    link.serve_invitation_setups(&config.invitations_dir());
    let Some(dir) = config.current_ca_dir() else { return };
    let key_check = secret::check_permissions(&dir.join("ca-key.pem")).map_err(|e| e.to_string());
    let served = key_check.and_then(|()| Ca::open(dir).map_err(|e| e.to_string()));
    let served = served.and_then(|ca| link.serve_joins(ca).map_err(|e| e.to_string()));
    if let Err(e) = served {
        tracing::warn!("cannot serve join requests: {e}");
    }
}

/// Fetches and enforces the authority's revocation list. An authority that does not answer is no
/// error: the old list stays in force. Any returned error needs an operator, because it will not
/// clear by itself.
pub(crate) async fn update_revocation_list(
    link: &Link,
    config: &Config,
) -> Result<(), CertificateError> {
    let tenant = parse_tenant(config)?;
    let local = config.clone();
    let find_authority =
        move || (local.current_ca_dir().map(ToOwned::to_owned), local.authority_addresses());
    let (dir, addresses) = tierce_sys::task::spawn_blocking(find_authority).await?;
    let is_newer = if let Some(dir) = dir {
        let pki = config.pki_dir();
        let is_newer =
            tierce_sys::task::spawn_blocking(move || Ca::open(&dir)?.sync_crl_with_member(&pki))
                .await??;
        if is_newer {
            link.reload_tenant_async(&tenant).await?;
        }
        is_newer
    } else {
        match link.fetch_and_enforce_crl(&tenant, &addresses).await {
            Ok(is_newer) => is_newer,
            Err(JoinError::Pki(e @ PkiError::MissingRevocations { .. })) => return Err(e.into()),
            Err(error) => {
                tracing::debug!("no list of revoked certificates: {error}");
                false
            }
        }
    };
    if is_newer {
        tracing::info!("certificate revocation list updated");
    }
    Ok(())
}

pub(crate) fn parse_tenant(config: &Config) -> Result<tierce_link::Tenant, IdentityError> {
    tierce_link::Tenant::new(&config.tenant)
}
