//! Fail counts and migration threshold.
//!
//! Failed operations are counted in the transient node attribute `fail-count-RSC#OP_INTERVAL`, and
//! `last-failure-RSC#OP_INTERVAL` holds the time of the latest. All instances of an anonymous clone
//! share their counts. Before version 1.1.17, Pacemaker kept one count for all operations,
//! `fail-count-RSC`. Like Pacemaker 3, Tierce ignores that attribute.

use tierce_cib::values::{self, INFINITY, add_scores};

use crate::arena::{NodeIx, RscIx};
use crate::facts::Facts;
use crate::model::{FailCount, ResourceKind};

pub(crate) fn strip_instance_number(name: &str) -> &str {
    match name.rsplit_once(':') {
        Some((base, digits))
            if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) =>
        {
            base
        }
        _ => name,
    }
}

/// Splits an attribute name such as `fail-count-db#monitor_10000` into the resource and the
/// operation. Returns `None` if it lacks `prefix` or the `#`.
fn parse_failure_attribute<'a>(name: &'a str, prefix: &str) -> Option<(&'a str, &'a str)> {
    name.strip_prefix(prefix)?.split_once('#')
}

impl<'a> Facts<'a> {
    pub(super) fn unpack_fail_counts(&mut self, node: NodeIx) {
        let attributes = &self.nodes[node].attributes;
        let mut counts: Vec<FailCount<'a>> = attributes
            .iter()
            .filter_map(|(name, value)| {
                let (resource, operation) = parse_failure_attribute(name, "fail-count-")?;
                let count = values::parse_score(value)?;
                Some(FailCount { resource, operation, count })
            })
            .collect();
        counts.sort_by(|a, b| (a.resource, a.operation).cmp(&(b.resource, b.operation)));
        self.nodes[node].fail_counts = counts;
    }

    /// All instances of an anonymous clone share their fail counts.
    fn matches_fail_count_name(&self, rsc: RscIx, name: &str) -> bool {
        let r = &self.rscs[rsc];
        if r.instance_number.is_some() && self.is_in_anonymous_clone(rsc) {
            strip_instance_number(name) == r.base_id
        } else {
            name == r.id
        }
    }

    /// Failures of a primitive on a node, whether or not they have expired.
    pub(crate) fn recorded_fail_count(&self, rsc: RscIx, node: NodeIx) -> i32 {
        let mut sum = 0;
        for fc in &self.nodes[node].fail_counts {
            if fc.count != 0 && self.matches_fail_count_name(rsc, fc.resource) {
                sum = add_scores(sum, fc.count);
            }
        }
        sum
    }

    /// Seconds since the Unix epoch, or 0 if no failure is recorded.
    pub(crate) fn last_failure_time(&self, rsc: RscIx, node: NodeIx) -> i64 {
        self.nodes[node]
            .attributes
            .iter()
            .filter_map(|(name, value)| {
                let (resource, _) = parse_failure_attribute(name, "last-failure-")?;
                self.matches_fail_count_name(rsc, resource)
                    .then(|| values::parse_leading_integer(value).unwrap_or(0))
            })
            .max()
            .unwrap_or(0)
    }

    /// The count of a container includes the failures of the resources inside it. With
    /// `exclude_expired`, a count is 0 once `failure-timeout` has passed since the last failure,
    /// unless a failure blocks the resource.
    pub(crate) fn fail_count(&self, rsc: RscIx, node: NodeIx, exclude_expired: bool) -> i32 {
        if self.nodes[node].fail_counts.is_empty() {
            return 0;
        }
        let mut count = self.recorded_fail_count(rsc, node);
        let r = &self.rscs[rsc];
        if exclude_expired && count > 0 && r.failure_timeout_secs > 0 {
            let last = self.last_failure_time(rsc, node);
            let blocked = self.blocking_failures.contains(&(rsc, node));
            if !blocked && last > 0 {
                if self.now.epoch_seconds() > last + r.failure_timeout_secs {
                    count = 0;
                } else {
                    // Plan again when the count expires. The failed history entry normally requests
                    // that, but a later stop may have overwritten the entry.
                    self.request_recheck(last + r.failure_timeout_secs + 1);
                }
            }
        }
        // A failed connection to a bundle's container does not count against the container.
        let is_bundle_connection =
            |f: RscIx| self.replica_of(f).is_some_and(|replica| replica.connection == Some(f));
        for hosted in r.hosted_resources.iter().filter(|f| !is_bundle_connection(**f)) {
            count = add_scores(count, self.fail_count(*hosted, node, exclude_expired));
        }
        count
    }

    /// If the primitive has reached `migration-threshold` on `node`, returns the resource to ban:
    /// the whole clone for an anonymous instance.
    pub(crate) fn resource_to_ban_for_failures(&self, rsc: RscIx, node: NodeIx) -> Option<RscIx> {
        if self.nodes[node].fail_counts.is_empty() || self.rscs[rsc].kind != ResourceKind::Primitive
        {
            return None;
        }
        let r = &self.rscs[rsc];
        if r.failure_ignored {
            // Ignored failures do not count towards the threshold.
            return None;
        }
        let count = self.fail_count(rsc, node, true);
        if count <= 0 {
            return None;
        }
        let threshold = r.migration_threshold;
        if count < INFINITY && (threshold == 0 || threshold > count || threshold >= INFINITY) {
            return None;
        }
        if count >= INFINITY && threshold == 0 {
            return None;
        }
        let clone = self.is_in_anonymous_clone(rsc).then(|| self.top_level_of(rsc));
        Some(clone.unwrap_or(rsc))
    }
}
