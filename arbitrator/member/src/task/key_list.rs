//! Passes each committed key list on to the link, which stores it off the lease's thread.

use std::time::Duration;

use tierce_link::pki::{KeyList, KeyListSource};
use tierce_link::{Link, Tenant};
use tierce_ticket::registry::Registry;
use tokio::sync::watch;

use super::MemberTask;

const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Each list costs a few disk syncs, which must not slow the other tenants of an arbitrator.
const MIN_STORE_INTERVAL: Duration = Duration::from_millis(100);

impl MemberTask {
    pub(super) fn sync_key_list_to_link(&mut self) {
        let Some(list) = self.member.registry().map(Registry::key_list) else { return };
        let tenant = &self.identity.tenant;
        let loaded = self.link.trust_state(tenant).and_then(|t| Some(t.key_list()?.version()));
        if list.version <= loaded.unwrap_or(0) {
            return;
        }
        if let Some(sender) = &self.key_list_tx {
            sender.send_replace(list.bytes.clone());
        } else {
            let (sender, lists) = watch::channel(list.bytes.clone());
            tokio::spawn(store_key_lists(self.link.clone(), tenant.clone(), lists));
            self.key_list_tx = Some(sender);
        }
    }
}

/// Ends with the member's task.
async fn store_key_lists(link: Link, tenant: Tenant, mut lists: watch::Receiver<Vec<u8>>) {
    let mut has_warned = false;
    while lists.has_changed().is_ok() {
        let bytes = lists.borrow_and_update().clone();
        let decoded = tierce_sys::task::spawn_blocking(move || KeyList::decode(&bytes)).await;
        if let Ok(Some(list)) = decoded
            && let Err(error) = link.adopt_key_list(&tenant, list, KeyListSource::Ledger).await
        {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%tenant, "cannot store the list of keys: {error}");
            }
            let _ = tokio::time::timeout(STORE_RETRY_INTERVAL, lists.changed()).await;
            continue;
        }
        has_warned = false;
        if lists.changed().await.is_ok() {
            tokio::time::sleep(MIN_STORE_INTERVAL).await;
        }
    }
}
