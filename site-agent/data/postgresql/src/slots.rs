//! Decides about replication slots.
//!
//! Each copy has a physical slot for each other copy, so that a standby can follow it at once. The
//! driver bounds them itself, because `max_slot_wal_keep_size` would also invalidate the slot of a
//! logical subscriber.

use std::collections::BTreeSet;

use serde::Deserialize;
use tierce_driver_api::Result;
use tierce_ticket::ids::CopyName;

use crate::session::{Session, quote_literal};

pub(crate) const SLOT_PREFIX: &str = "tierce_";
pub(crate) const CAN_SYNC_SLOTS: &str = "current_setting('wal_level') = 'logical'
    and current_setting('sync_replication_slots', true) is not null";
/// A standby never copies an invalidated slot.
pub(crate) const USABLE_FAILOVER_SLOTS: &str =
    "failover and invalidation_reason is null and not pg_is_in_recovery()";

/// A slot's name has at most 63 lower-case letters, digits and underscores.
pub(crate) fn slot_name(copy: &CopyName) -> String {
    let name = copy.as_str();
    let plain = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    if plain == name {
        format!("{SLOT_PREFIX}{name}")
    } else {
        format!("{SLOT_PREFIX}{plain:.47}_{:08x}", crc32c::crc32c(name.as_bytes()))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Slot {
    pub(crate) name: String,
    pub(crate) is_logical: bool,
    pub(crate) is_active: bool,
    /// Its client has left within the last 30 seconds. Needs PostgreSQL 17, as do the next two.
    pub(crate) was_active: bool,
    pub(crate) is_failover: bool,
    /// It is the copy of a primary's failover slot.
    pub(crate) is_synced: bool,
    /// For a synced slot: it would not survive a promotion yet.
    pub(crate) is_temporary: bool,
    /// `None` if it keeps no log.
    pub(crate) retained_bytes: Option<u64>,
}

impl Slot {
    /// Leaves out the short-lived slots of base backups and of a subscription's first copy.
    pub(crate) async fn query_all(session: &Session) -> Result<Vec<Self>> {
        let sql = r"select slot_name as name, slot_type = 'logical' is_logical, active is_active,
                (more->>'inactive_since')::timestamptz > now() - interval '30s' is true was_active,
                (more->>'failover')::bool is true is_failover,
                (more->>'synced')::bool is true is_synced, temporary is_temporary,
                greatest(restart_lsn, case when pg_is_in_recovery() then pg_last_wal_replay_lsn()
                    else pg_current_wal_lsn() end) - restart_lsn retained_bytes
            from pg_replication_slots slot, to_jsonb(slot) more
            where (not temporary or (more->>'synced')::bool) and slot_name !~ '^pg_[0-9]+_sync_'
            order by slot_name";
        session.records(sql).await
    }

    pub(crate) fn is_own(&self) -> bool {
        !self.is_logical && self.name.starts_with(SLOT_PREFIX)
    }

    /// At a standby: the slot stems from its time as the primary, and nobody advances it.
    pub(crate) fn is_orphan(&self) -> bool {
        !self.is_own() && !self.is_synced && !self.is_active && self.retained_bytes.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotRole {
    Primary,
    /// It may be the last primary, and be promoted again.
    DetachedStandby,
    StreamingStandby,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotChange {
    Create { name: String, keeps_log: bool },
    Drop(String),
}

impl SlotChange {
    pub(crate) fn to_sql(&self) -> String {
        match self {
            Self::Create { name, keeps_log } => {
                let name = quote_literal(name);
                format!("select pg_create_physical_replication_slot({name}, {keeps_log});")
            }
            Self::Drop(name) => {
                format!("select pg_drop_replication_slot({});", quote_literal(name))
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SlotPolicy {
    pub(crate) role: SlotRole,
    /// The names of the other copies' slots.
    pub(crate) wanted: BTreeSet<String>,
    pub(crate) max_bytes: u64,
    /// The failover slots that the upstream is known to have.
    pub(crate) upstream_slots: BTreeSet<String>,
}

impl SlotPolicy {
    pub(crate) fn is_over_limit(&self, slot: &Slot) -> bool {
        slot.retained_bytes > Some(self.max_bytes)
    }

    pub(crate) fn plan(&self, slots: &[Slot]) -> Vec<SlotChange> {
        let (dropped, kept): (Vec<_>, Vec<_>) = slots.iter().partition(|s| self.must_drop(s));
        let missing = self.wanted.iter().filter(|name| kept.iter().all(|s| s.name != **name));
        let keeps_log = self.role == SlotRole::Primary;
        let creations = missing.map(|name| SlotChange::Create { name: name.clone(), keeps_log });
        dropped.iter().map(|slot| SlotChange::Drop(slot.name.clone())).chain(creations).collect()
    }

    fn must_drop(&self, slot: &Slot) -> bool {
        if !slot.is_own() {
            // An orphan keeps the server from copying the upstream's slot of the same name.
            let is_replaced = slot.is_failover && self.upstream_slots.contains(&slot.name);
            return self.role == SlotRole::StreamingStandby
                && slot.is_orphan()
                && (is_replaced || self.is_over_limit(slot));
        }
        let misfits_role = match self.role {
            SlotRole::Primary => slot.retained_bytes.is_none(),
            SlotRole::DetachedStandby => false,
            SlotRole::StreamingStandby => slot.retained_bytes.is_some(),
        };
        self.is_over_limit(slot)
            || !slot.is_active && (misfits_role || !self.wanted.contains(&slot.name))
    }

    /// Returns a failover slot of the upstream that has no lasting copy among `slots`.
    pub(crate) fn find_unsynced(&self, slots: &[Slot]) -> Option<&String> {
        let is_synced =
            |name: &str| slots.iter().any(|s| s.name == name && s.is_synced && !s.is_temporary);
        self.upstream_slots.iter().find(|name| !is_synced(name))
    }

    pub(crate) fn unsynced_slot_warning(&self, slots: &[Slot]) -> Option<String> {
        let is_streaming = self.role == SlotRole::StreamingStandby;
        let temporary = slots.iter().find(|slot| is_streaming && slot.is_temporary);
        let name = self.find_unsynced(slots).or(temporary.map(|slot| &slot.name))?;
        Some(format!("the slot {name} would not survive a promotion yet"))
    }

    pub(crate) fn warning(&self, slots: &[Slot]) -> Option<String> {
        slots.iter().filter(|slot| !slot.is_own() && !self.must_drop(slot)).find_map(|slot| {
            let text = match self.role {
                SlotRole::Primary if self.is_over_limit(slot) => {
                    "keeps much log; repair its client, or drop it"
                }
                SlotRole::Primary if slot.is_logical && !slot.is_failover => CANNOT_FOLLOW,
                SlotRole::StreamingStandby if slot.is_orphan() => {
                    "has not followed the primary, and keeps log; drop it at this standby"
                }
                _ => return None,
            };
            Some(format!("the slot {} {text}", slot.name))
        })
    }
}

pub(crate) const CANNOT_FOLLOW: &str =
    "would be lost at a move; it needs PostgreSQL 17 and the option failover";

/// Returns the next value of `synchronized_standby_slots`, which keeps subscribers behind the
/// standbys. A standby counts while commits wait for it, and until shortly after it has left.
pub(crate) fn awaited_slots(
    current: &str,
    slots: &[Slot],
    synchronous: &BTreeSet<String>,
) -> String {
    let listed: Vec<_> = current.split(',').map(str::trim).filter(|n| !n.is_empty()).collect();
    let has_subscriber = slots.iter().any(|slot| slot.is_failover);
    let own = slots.iter().filter(|slot| {
        let lingers = slot.was_active && listed.contains(&slot.name.as_str());
        has_subscriber
            && slot.is_own()
            && (slot.is_active || lingers || synchronous.contains(&slot.name))
    });
    let foreign = listed.iter().copied().filter(|name| !name.starts_with(SLOT_PREFIX));
    foreign.chain(own.map(|slot| slot.name.as_str())).collect::<Vec<_>>().join(", ")
}
