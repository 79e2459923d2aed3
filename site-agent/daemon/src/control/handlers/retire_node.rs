//! Handles the part of `tierce nodes remove` that ends all trust in the node.

use std::fmt::Display;
use std::time::Duration;

use tierce_api::control::Reply;
use tierce_link::Name;
use tierce_link::pki::{AuthorityLocation, KeyList};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::Command;
use tokio::time::{sleep, timeout};

use super::authority::not_now;
use super::{HandlerResult, RequestContext};
use crate::control::response::{RequestError, error_view, exit_code};
use crate::keys::proposal::change_key_list;
use crate::keys::removal::unfinished_removal;

/// The ring changes its key in a few seconds, or in about twenty while another node is off.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(50);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl RequestContext<'_> {
    pub(super) async fn retire_node(&self, node: &str, was_in_cib: bool) -> HandlerResult {
        let (config, tenant) = (self.shared.config(), self.tenant()?);
        let nodes = config.local_site_nodes();
        let is_configured = |name: &str| nodes.iter().any(|listed| listed.name == name);
        if config.node.as_deref() == Some(node) || is_configured(node) {
            let message = format!("{node} is still in agent.toml of the node that acts");
            let next = remedy!("delete it there, type {}, and repeat this", Tierce::ConfigReload);
            return Err(not_now(message, "its key is still trusted", next));
        }
        let failed = |reason: &dyn Display| {
            let next = remedy!("when {} shows a majority, repeat this", Tierce::Status);
            not_now(format!("{node} is not shut out: {reason}"), "its keys may still work", next)
        };
        let site = Name::new(&config.site).map_err(|e| failed(&e))?;
        let (index, _) = self.submit_command(Command::Read, None).await?;
        let list = self.key_list();
        let has_key = |owner: Option<&str>| {
            let mut keys = list.iter().flat_map(|list| list.certificates_of(&site));
            keys.any(|key| key.node.as_deref() == owner)
        };
        let its_location = AuthorityLocation { site: site.clone(), node: Some(node.to_owned()) };
        let has_authority =
            list.iter().any(|l| l.authority_location.as_ref() == Some(&its_location));
        if !(was_in_cib || has_authority || has_key(Some(node)) || has_key(None)) {
            return Err(unknown_node_error(node));
        }
        let mut messages = Vec::new();
        // The authority goes first, or the node could certify a key and fetch the new secrets.
        if has_authority {
            messages.push(format!("{node} had the authority"));
            messages.push(self.replace_authority(None).await?);
        }
        // The node may have obtained a key under a second name.
        let is_removed = |name: Option<&str>| {
            name.is_some_and(|name| name == node || !(nodes.is_empty() || is_configured(name)))
        };
        let remove = |list: &mut KeyList, _: &[Name]| list.remove_nodes(&site, is_removed);
        change_key_list(self.shared, &tenant, remove).await.map_err(|e| failed(&e))?;
        self.inform_nodes().await;
        messages.push(if self.key_list().is_some_and(|list| list.is_shared_key_exposed(&site)) {
            format!("{node} has the key that the nodes share: type {} on each", Tierce::PkiRotate)
        } else {
            self.wait_for_new_secrets(node).await?;
            format!("the key of {node} is retired, and the site has replaced its secrets")
        });
        Ok(self.success_reply(messages.join("; "), index, None))
    }

    async fn wait_for_new_secrets(&self, node: &str) -> Result<(), RequestError> {
        let replaced = async {
            loop {
                if let Some(list) = self.key_list()
                    && unfinished_removal(self.shared, &list).await.is_none()
                {
                    return;
                }
                // The client gives up on a daemon that is silent.
                let text = "replacing the ring's key and the site's signing key".to_owned();
                let _ = self.progress.send(Reply::Progress { text }).await;
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(REPLACEMENT_TIMEOUT, replaced).await.map_err(|_| {
            let message =
                format!("the key of {node} is retired, but it still knows the site's keys");
            let next = remedy!("do what {} says", Tierce::Status);
            not_now(message, "the site keeps trying to replace them", next)
        })
    }
}

fn unknown_node_error(node: &str) -> RequestError {
    let message = format!("neither the CIB nor the list of keys has a node {node:?}");
    let next = remedy!("check the name; it may have been removed already");
    error_view(exit_code::NOT_FOUND, message, "nothing was changed", Tierce::Nodes, next).into()
}
