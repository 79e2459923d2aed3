//! The audit trail: who has changed what, on which machine, and why.
//!
//! The daemon that carries a command out writes a [`ChangeRecord`], and its site enters that into
//! the ledger. No decision depends on a record.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::{MAX_CHANGES_PER_RECORD, MAX_NOTE_BYTES};

/// The origin of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// The name of `login_uid`, or else of `uid`. The number stands in for an unknown name.
    pub user: String,
    /// The user of the client's process, according to the kernel. `None` for a signal.
    pub uid: Option<u32>,
    /// The user who logged in, according to the kernel. `sudo` and `su` do not change it.
    pub login_uid: Option<u32>,
    /// The client's `SUDO_USER`. The client can set it to anything.
    pub claimed_user: Option<String>,
    /// The host name of the machine on which the client ran.
    pub machine: String,
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.user, self.machine)?;
        match &self.claimed_user {
            Some(claimed) if *claimed != self.user => write!(f, " (claims to be {claimed})"),
            _ => Ok(()),
        }
    }
}

/// One value before and after a command. `None` means that it is not set.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ValueChange {
    pub subject: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl ValueChange {
    /// Returns one change for each key whose value differs, in the order of the keys.
    pub fn between(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Vec<Self> {
        let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        let changed = keys.into_iter().filter(|key| old.get(*key) != new.get(*key));
        changed
            .map(|key| Self {
                subject: key.clone(),
                old: old.get(key).cloned(),
                new: new.get(key).cloned(),
            })
            .collect()
    }
}

impl fmt::Display for ValueChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [old, new] = [&self.old, &self.new].map(|value| value.as_deref().unwrap_or("(none)"));
        write!(f, "{}: {old} -> {new}", self.subject)
    }
}

/// One command that has changed something. All members can read it, so it must hold no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeRecord {
    /// When the command began, in milliseconds since 1970 on the clock of its machine.
    pub unix_ms: u64,
    pub actor: Actor,
    /// The site of that machine. The leader accepts a record only from this site.
    pub site: String,
    /// The request, such as `move`, and its target.
    pub action: String,
    pub ticket: Option<String>,
    pub note: String,
    /// False if the command may have had no effect, for example because the majority was lost.
    pub is_confirmed: bool,
    #[serde(deserialize_with = "crate::bounded::list::<_, _, MAX_CHANGES_PER_RECORD>")]
    pub changes: Vec<ValueChange>,
    /// The number of further changes, which did not fit.
    pub omitted_changes: usize,
}

impl ChangeRecord {
    /// Keeps the first `MAX_CHANGES_PER_RECORD` changes, and counts the rest.
    pub fn set_changes(&mut self, mut changes: Vec<ValueChange>) {
        self.omitted_changes = changes.len().saturating_sub(MAX_CHANGES_PER_RECORD);
        changes.truncate(MAX_CHANGES_PER_RECORD);
        self.changes = changes;
    }

    /// Cuts each text to `MAX_NOTE_BYTES`.
    pub fn truncate_texts(&mut self) {
        let Actor { user, claimed_user, machine, .. } = &mut self.actor;
        let required = [user, machine, &mut self.site, &mut self.action, &mut self.note];
        let values = self.changes.iter_mut().flat_map(|ValueChange { subject, old, new }| {
            [Some(subject), old.as_mut(), new.as_mut()].into_iter().flatten()
        });
        for text in required.into_iter().chain(claimed_user).chain(&mut self.ticket).chain(values) {
            text.truncate(text.floor_char_boundary(MAX_NOTE_BYTES));
        }
    }

    pub fn is_within_bounds(&self) -> bool {
        let mut truncated = self.clone();
        truncated.truncate_texts();
        truncated == *self && self.changes.len() <= MAX_CHANGES_PER_RECORD
    }
}

/// Says who did what, in one line.
impl fmt::Display for ChangeRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.actor, self.site, self.action)?;
        if !self.is_confirmed {
            f.write_str(" (outcome unknown)")?;
        }
        self.changes.iter().try_for_each(|change| write!(f, "; {change}"))?;
        if self.omitted_changes > 0 {
            write!(f, "; {} more changes", self.omitted_changes)?;
        }
        if !self.note.is_empty() {
            write!(f, "; note: {}", self.note)?;
        }
        Ok(())
    }
}

/// A record with the ledger entry that carries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrailEntry {
    pub index: crate::ids::LogIndex,
    pub record: ChangeRecord,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_record_is_cut_to_fit_and_counts_what_it_omits() {
        let new = (0..40).map(|n| (format!("key{n:02}"), "é".repeat(200))).collect();
        let mut record = ChangeRecord::default();
        record.set_changes(ValueChange::between(&BTreeMap::new(), &new));
        assert!(!record.is_within_bounds());
        record.truncate_texts();
        assert!(record.is_within_bounds());
        assert_eq!(record.changes.len() + record.omitted_changes, 40);
    }
}
