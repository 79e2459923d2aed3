//! An abstract global log, in which a decision is committed as soon as it is appended.
//!
//! Each member has applied a prefix of the log. The real `Registry` is computed once per entry, and
//! shared by all members. This assumes that the members agree on the entries, which the scopes with
//! real ledgers check.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tierce_ticket::configuration::Configuration;
use tierce_ticket::entry::{Entry, EntryPayload, FenceTarget};
use tierce_ticket::ids::{LogIndex, RaftTerm, SessionId, Term, TicketId};
use tierce_ticket::registry::{Registry, RegistryEvent};

use crate::digest::new_deterministic_hasher;

#[derive(Clone, Debug)]
pub struct DecisionLog {
    registry_after_each_entry: Vec<Arc<Registry>>,
    events_of_each_entry: Vec<Arc<[RegistryEvent]>>,
    entries: Vec<Arc<Entry>>,
    digest: u64,
    pub sessions_ever_opened: Vec<SessionId>,
    /// Tickets ever revoked by force, with the term.
    pub forced_revokes: Vec<FenceTarget>,
    newest_term: BTreeMap<TicketId, Term>,
    /// Set if a grant's term did not exceed that of the previous grant, which violates the property
    /// EPOCH.
    pub has_term_regressed: bool,
}

impl DecisionLog {
    /// The log starts with the founding entry.
    pub fn new(configuration: Configuration) -> Self {
        let founding = configuration.with_simulated_keys();
        Self {
            registry_after_each_entry: vec![Arc::new(Registry::new(founding.clone()))],
            entries: vec![Arc::new(Entry {
                index: LogIndex(1),
                raft_term: RaftTerm(0),
                wall_ms: 0,
                payload: EntryPayload::Founding(Box::new(founding)),
            })],
            events_of_each_entry: vec![Arc::from([])],
            digest: 0,
            sessions_ever_opened: Vec::new(),
            forced_revokes: Vec::new(),
            newest_term: BTreeMap::new(),
            has_term_regressed: false,
        }
    }

    pub fn len(&self) -> usize {
        self.registry_after_each_entry.len()
    }
    /// Always false, because of the founding entry.
    pub fn is_empty(&self) -> bool {
        self.registry_after_each_entry.is_empty()
    }
    /// The registry after the first `applied` entries.
    pub fn registry_at(&self, applied: usize) -> &Registry {
        &self.registry_after_each_entry[applied - 1]
    }
    /// Used to seed the members' real ledgers.
    pub fn entries(&self) -> Vec<Entry> {
        self.entries.iter().map(|entry| Entry::clone(entry)).collect()
    }
    pub fn latest_registry(&self) -> &Registry {
        self.registry_at(self.len())
    }
    /// Entries are numbered from 1.
    pub fn events_at(&self, number: usize) -> &[RegistryEvent] {
        &self.events_of_each_entry[number - 1]
    }
    /// A hash of the entries' effects on the registry. The fence votes inside entries are left out,
    /// because they have no later effect.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the registry events that the entry caused.
    pub fn append(&mut self, payload: EntryPayload) -> Arc<[RegistryEvent]> {
        let entry = Entry {
            index: LogIndex(self.len() as u64 + 1),
            raft_term: RaftTerm(1),
            wall_ms: 0,
            payload,
        };
        let mut registry = self.latest_registry().clone();
        let events: Arc<[RegistryEvent]> = registry.apply_trusted_entry(&entry).into();
        registry.assert_invariants();
        let mut hasher = new_deterministic_hasher();
        (self.digest, self.len()).hash(&mut hasher);
        for event in &*events {
            self.record_session_revoke_or_grant(event);
            event.hash(&mut hasher);
        }
        if let EntryPayload::Configuration(c) = &entry.payload {
            (c.voter_ids(), c.timing).hash(&mut hasher);
        }
        self.digest = hasher.finish();
        self.entries.push(Arc::new(entry));
        self.registry_after_each_entry.push(Arc::new(registry));
        self.events_of_each_entry.push(Arc::clone(&events));
        events
    }

    fn record_session_revoke_or_grant(&mut self, event: &RegistryEvent) {
        match event {
            RegistryEvent::SessionOpened { session, .. } => {
                self.sessions_ever_opened.push(*session);
            }
            RegistryEvent::ForcedRevokeStarted { ticket, term } => {
                self.forced_revokes.push(FenceTarget::Ticket(*ticket, *term));
            }
            RegistryEvent::Granted { ticket, term, .. } => {
                let before = self.newest_term.insert(*ticket, *term);
                self.has_term_regressed |= before.is_some_and(|t| t >= *term);
            }
            _ => {}
        }
    }
}
