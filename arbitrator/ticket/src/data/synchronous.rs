//! Chooses the standbys that a primary's commits wait for (D6, O4).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{CopyContext, NoStandbyPolicy, StandbyId, StandbyName, StoreHealth};
use crate::ids::CopyName;
use crate::rules;

/// Evidence that another server uses a standby's name. It ends when the standby has a new name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NameDispute {
    pub id: Option<StandbyId>,
    /// A standby that cannot change its name must report this offset itself instead.
    pub offset: u64,
}

pub type NameDisputes = BTreeMap<CopyName, NameDispute>;

impl CopyContext<'_> {
    /// The name that the copy itself has reported.
    pub(super) fn reported_name(&self, copy: &CopyName) -> StandbyName {
        let record = self.replication_state.copies.get(copy);
        StandbyName { copy: copy.clone(), id: record.and_then(|record| record.report.standby_id) }
    }

    pub(super) fn name_disputes(&self) -> NameDisputes {
        let dispute = |copy: &CopyName| Some((copy.clone(), self.name_dispute(copy)?));
        self.other_copies.iter().filter_map(dispute).collect()
    }

    fn name_dispute(&self, copy: &CopyName) -> Option<NameDispute> {
        let (data, name) = (self.replication_state, self.reported_name(copy));
        let report = &data.copies.get(copy)?.report;
        let acknowledged = self.observation.replicas.get(&name).copied();
        let is_suspect = rules::o4_is_name_suspect(
            self.observation.duplicate_replicas.contains(&name),
            acknowledged.is_some()
                && self.observation.synchronous.contains(&name)
                && report.missing_offset.is_some(),
        );
        let ongoing = data.disputes.get(copy).copied().filter(|dispute| match name.id {
            Some(_) => name.id == dispute.id,
            None => {
                is_suspect || !report.streaming || data.reported_offset(copy) < Some(dispute.offset)
            }
        });
        ongoing
            .or(is_suspect
                .then_some(NameDispute { id: name.id, offset: acknowledged.unwrap_or(0) }))
    }

    /// Returns true if acknowledgements under `name` may come from another server than the copy.
    pub(super) fn may_be_impostor(&self, name: &StandbyName) -> bool {
        self.name_dispute(&name.copy).is_some()
            || self.observation.replicas.contains_key(name)
                && self.reported_name(&name.copy).id.is_some_and(|id| name.id != Some(id))
    }

    /// Empty unless `max-loss` is zero.
    pub(super) fn desired_synchronous_standbys(
        &self,
        policy: NoStandbyPolicy,
    ) -> BTreeSet<StandbyName> {
        let data = self.replication_state;
        if !data.max_loss.is_zero() {
            return BTreeSet::new();
        }
        let follows = |name: &StandbyName| {
            self.observation.replicas.contains_key(name)
                && data.reported_offset(&name.copy).is_some()
                && data.copies[&name.copy].report.health != StoreHealth::Stuck
                && !data.is_under_maintenance(&name.copy)
                && !self.may_be_impostor(name)
        };
        let mut following: BTreeSet<_> =
            self.live_copies.iter().map(|copy| self.reported_name(copy)).filter(follows).collect();
        // Under the `wait` policy, commits must wait for a copy at another site even if none is
        // connected, because a local standby does not survive the loss of the site.
        let is_remote = |name: &StandbyName| self.is_at_other_site(&name.copy);
        if policy == NoStandbyPolicy::Wait && !following.iter().any(is_remote) {
            let previous = self.observation.synchronous.iter().cloned();
            following
                .extend(previous.filter(|name| is_remote(name) && !self.may_be_impostor(name)));
            if !following.iter().any(is_remote) {
                following.extend(self.remote_standby_names());
            }
        }
        following
    }

    /// A disputed name loses its random part, so that no server acknowledges under it.
    pub(super) fn remote_standby_names(&self) -> impl Iterator<Item = StandbyName> {
        let remote = self.other_copies.iter().filter(|copy| self.is_at_other_site(copy));
        remote.map(|copy| match self.name_dispute(copy) {
            Some(_) => copy.clone().into(),
            None => self.reported_name(copy),
        })
    }
}
