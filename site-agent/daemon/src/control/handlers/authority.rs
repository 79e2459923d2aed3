//! Handles `tierce pki new-authority`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tierce_api::control::Reply;
use tierce_config::Config;
use tierce_link::pki::{AuthorityLocation, KeyList};
use tierce_link::{Ca, Name, Tenant};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_sys::fs::rename_durably;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::command::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{HandlerResult, RequestContext};
use crate::authority::{parse_tenant, serve_invitations_and_joins};
use crate::control::response::{RequestError, error_view, exit_code, usage_error};
use crate::keys::exchange_with_nodes;
use crate::keys::proposal::change_key_list;
use crate::shared::AgentContext;

/// A member's key is listed within a few seconds of its admission.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
const LISTING_POLL_INTERVAL: Duration = Duration::from_millis(100);

type AnyError = Box<dyn std::error::Error + Send + Sync>;

impl RequestContext<'_> {
    pub(super) async fn handle_new_authority(&self) -> HandlerResult {
        // Catch up with the ledger first, so that no recently admitted member is left out.
        let (index, _) = self.submit_command(Command::Read, None).await?;
        let location = self.key_list().and_then(|list| list.authority_location);
        let peers = self.shared.host.connected_peers(&self.shared.config().tenant);
        let lost_site = location.map(|at| at.site).filter(|site| {
            site.as_str() != self.shared.member_name.as_str()
                && peers.iter().all(|peer| peer.identity.name != *site)
        });
        if let Some(site) = lost_site {
            return self.remove_member(site.as_str()).await;
        }
        let text = self.replace_authority(None).await?;
        Ok(self.success_reply(text, index, None))
    }

    pub(super) fn key_list(&self) -> Option<KeyList> {
        let trust = self.shared.host.link().trust_state(&self.tenant().ok()?)?;
        trust.key_list().map(|list| KeyList::clone(list))
    }

    pub(super) fn tenant(&self) -> Result<Tenant, RequestError> {
        parse_tenant(&self.shared.config()).map_err(|e| usage_error(e.to_string()))
    }

    /// Makes a new authority on this machine, and returns a summary for the operator. `removed`
    /// is a former member, whose keys end with the old authority.
    pub(super) async fn replace_authority(
        &self,
        removed: Option<Name>,
    ) -> Result<String, RequestError> {
        let text = "moving all members to a new authority".to_owned();
        let _ = self.progress.send(Reply::Progress { text }).await;
        let (shared, tenant) = (self.shared.clone(), self.tenant()?);
        // Run in a separate task, so that a client that disconnects cannot cancel it halfway.
        let task = tokio::spawn(async move { create_authority(&shared, &tenant, removed).await });
        let dir = task.await.map_err(AnyError::from).flatten().map_err(|reason| {
            let next = remedy!("repair that, then: {}", Tierce::PkiNewAuthority);
            let effect = "the old authority may still be trusted; no service is affected";
            not_now(format!("the new authority is not in use: {reason}"), effect, next)
        })?;
        let config = self.shared.config();
        let node = config.node.as_ref().map_or(String::new(), |node| format!(" on {node}"));
        let mut text =
            format!("all members use a new authority now; back up {}{node}", dir.display());
        let unlisted = unlisted_machines(&config, self.key_list().as_ref(), &self.members().await);
        if !unlisted.is_empty() {
            let names = unlisted.join(", ");
            text = format!("{text}; the ledger lists no key of {names}: {}", Verb::Invite);
        }
        self.inform_nodes().await;
        Ok(text)
    }

    async fn members(&self) -> Vec<String> {
        ledger_member_names(self.shared).await
    }

    pub(super) async fn inform_nodes(&self) {
        let config = self.shared.config();
        let site = config.local_member().filter(|_| config.cluster.is_some());
        if let (Some(site), Ok(tenant)) = (site, self.tenant()) {
            exchange_with_nodes(self.shared.host.link(), &tenant, &site.addresses).await;
        }
    }
}

pub(super) fn not_now(message: String, effect: &str, next: Remedy) -> RequestError {
    error_view(exit_code::NOT_NOW, message, effect, Tierce::Status, next).into()
}

async fn ledger_member_names(shared: &AgentContext) -> Vec<String> {
    let names = shared.member.inspect(|m, _| {
        Some(m.registry()?.configuration().members().map(|(_, m)| m.name.to_string()).collect())
    });
    names.await.flatten().unwrap_or_default()
}

/// The members and nodes that depend on a certificate of the current authority.
fn unlisted_machines(config: &Config, list: Option<&KeyList>, members: &[String]) -> Vec<String> {
    let mut unlisted = Vec::new();
    for member in members {
        let certificates = list.iter().flat_map(|list| list.certificates()).map(|c| &c.info);
        let keys: Vec<_> = certificates.filter(|c| c.identity.name.as_str() == member).collect();
        if keys.is_empty() {
            unlisted.push(member.clone());
        } else if keys.iter().all(|key| key.node.is_some()) {
            let sites = config.members.iter().filter(|site| site.name == *member);
            let nodes = sites.flat_map(|site| &site.nodes).map(|node| node.name.clone());
            unlisted.extend(nodes.filter(|n| keys.iter().all(|key| key.node.as_ref() != Some(n))));
        }
    }
    unlisted
}

/// Waits until each connection to a member rests on a listed key, and so outlasts the authority.
async fn wait_for_listed_keys(shared: &AgentContext, tenant: &Tenant) -> Result<(), AnyError> {
    let deadline = Instant::now() + LISTING_TIMEOUT;
    loop {
        let members = ledger_member_names(shared).await;
        let trust = shared.host.link().trust_state(tenant).ok_or("the member has stopped")?;
        let peers = shared.host.connected_peers(tenant.as_str()).into_iter().map(|p| p.certificate);
        let mut keys = peers.chain([trust.local_certificate().info]);
        let unlisted = keys.find(|key| {
            members.iter().any(|member| member == key.identity.name.as_str())
                && trust.key_list().is_none_or(|list| !list.is_listed(key))
        });
        match unlisted {
            None => return Ok(()),
            Some(key) if Instant::now() >= deadline => {
                return Err(format!("the ledger lists no key of {} yet", key.identity.name).into());
            }
            Some(_) => sleep(LISTING_POLL_INTERVAL).await,
        }
    }
}

/// Returns the new authority's directory. It gets that name only after the ledger has committed
/// the change, so a failure leaves an earlier authority in its place.
async fn create_authority(
    shared: &AgentContext,
    tenant: &Tenant,
    removed: Option<Name>,
) -> Result<PathBuf, AnyError> {
    static STAGING_DIR: Mutex<()> = Mutex::const_new(());
    let _guard = STAGING_DIR.lock().await;
    wait_for_listed_keys(shared, tenant).await?;
    let (config, link) = (shared.config(), shared.host.link().clone());
    let dir = config.ca_dir.clone().unwrap_or_else(|| config.replacement_ca_dir());
    let staged = dir.with_added_extension("new");
    let (new_dir, new_tenant) = (staged.clone(), tenant.clone());
    let ca = spawn_blocking(move || {
        let _ = fs::remove_dir_all(&new_dir); // a crash may have left an unused authority here
        Ca::init(&new_dir, &new_tenant)
    });
    let ca = ca.await??;
    let location = AuthorityLocation { site: Name::new(&config.site)?, node: config.node.clone() };
    let trust = link.trust_state(tenant).ok_or("the member has stopped")?;
    let edit = |list: &mut KeyList, _: &[Name]| {
        list.retain_members(|name| Some(name) != removed.as_ref());
        let der = ca.certificate_der().to_vec();
        list.replace_authority(der, location.clone(), |key| trust.is_revoked(key));
    };
    change_key_list(shared, tenant, edit).await?;
    let final_dir = dir.clone();
    spawn_blocking(move || {
        if final_dir.exists() {
            let old = final_dir.with_added_extension("old");
            let _ = fs::remove_dir_all(&old);
            rename_durably(&final_dir, &old)?;
        }
        rename_durably(&staged, &final_dir)
    })
    .await??;
    shared.set_config(Config { ca_dir: Some(dir.clone()), ..(*shared.config()).clone() });
    let config = shared.config();
    spawn_blocking(move || serve_invitations_and_joins(&link, &config)).await?;
    Ok(dir)
}
