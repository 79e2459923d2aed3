//! Records which resource of this node has each BGP session, because a router accepts only one
//! session from an address. Resources cannot share a keeper, whose exit proves a stop.
//!
//! A claim counts only while its keeper runs. An unreadable claim refuses nothing, because a
//! failover must not depend on this check.

use std::collections::BTreeMap;

use tierce_bgp::{SpeakerConfig, select_source};
use tierce_routing::Backend;
use tokio::time::{Instant, sleep};

use super::route::RouteResource;
use crate::call::{ActionError, AgentCall, Result};
use crate::files;
use crate::keeper::KeeperClient;
use crate::limits::{KEEPER_REQUEST_TIMEOUT, STATE_POLL_INTERVAL};

/// The file's first line is the resource's name, and each further line is a session.
const CLAIM_EXTENSION: &str = "sessions";

pub(super) struct SessionClaims<'a> {
    call: &'a AgentCall,
    sessions: Vec<String>,
    min_peers: usize,
}

impl<'a> SessionClaims<'a> {
    /// Returns `None` if a routing daemon has the sessions.
    pub(super) fn new(call: &'a AgentCall, resource: &RouteResource) -> Option<Self> {
        let Backend::Bgp(configs) = &resource.backend else { return None };
        let sessions = configs.iter().map(describe_session).collect();
        let min_peers = resource.keeper_settings.min_peers.min(configs.len()).max(1);
        Some(Self { call, sessions, min_peers })
    }

    /// Waits for enough free sessions during half of the action's time, because their owner may be
    /// about to stop, as after a rename.
    pub(super) async fn claim_and_spawn_keeper(&self) -> Result<()> {
        let keeper = KeeperClient::for_current_resource(self.call);
        let deadline = Instant::now() + (self.call.deadline - Instant::now()) / 2;
        let lock_path = self.call.state_file_path_for("bgp", "claims", "lock");
        while !keeper.is_running()? {
            // Of two simultaneous starts, the second must see the first one's keeper.
            let lock_deadline = deadline.min(Instant::now() + KEEPER_REQUEST_TIMEOUT);
            let lock = files::wait_for_lock(&lock_path, lock_deadline).await;
            match self.require_free(self.min_peers) {
                Ok(()) => {
                    self.claim_free_sessions();
                    return keeper.spawn_unless_running().await;
                }
                Err(refusal) if Instant::now() >= deadline => return Err(refusal),
                Err(_) => drop(lock),
            }
            sleep(STATE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) fn require_all_free(&self) -> Result<()> {
        self.require_free(self.sessions.len())
    }

    fn require_free(&self, count: usize) -> Result<()> {
        let owners = self.find_other_owners();
        match owners.first_key_value() {
            Some((session, owner)) if self.sessions.len() - owners.len() < count => {
                Err(ActionError::generic(format!(
                    "resource {owner} has the BGP session {session}; set another source, or use \
                     BIRD or FRR as the backend"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn claim_free_sessions(&self) {
        let owners = self.find_other_owners();
        let mut lines = vec![&self.call.resource_name];
        lines.extend(self.sessions.iter().filter(|session| !owners.contains_key(*session)));
        let path = self.call.state_file_path(CLAIM_EXTENSION);
        if files::write_record(&path, &lines).is_err() {
            let _ = files::remove_if_exists(&path); // An old claim could refuse a free session.
        }
    }

    /// Maps those of this resource's sessions that another one has to that resource's name.
    fn find_other_owners(&self) -> BTreeMap<String, String> {
        let entries = std::fs::read_dir(&self.call.state_dir).into_iter().flatten().flatten();
        let mut owners = BTreeMap::new();
        for path in entries.map(|entry| entry.path()) {
            if path.extension().is_some_and(|extension| extension == CLAIM_EXTENSION)
                && let Ok(lines) = files::read_record::<String>(&path)
                && let Some((owner, sessions)) = lines.split_first()
                && *owner != self.call.resource_name
                && KeeperClient::for_resource(self.call, "bgp", owner).is_running() == Ok(true)
            {
                let contested = sessions.iter().filter(|session| self.sessions.contains(session));
                owners.extend(contested.map(|session| (session.clone(), owner.clone())));
            }
        }
        owners
    }
}

fn describe_session(config: &SpeakerConfig) -> String {
    let peer = config.peer_address();
    match select_source(config.local_addr, config.peer) {
        Ok(source) => format!("from {source} to {peer}"),
        Err(_) => format!("to {peer}"),
    }
}
