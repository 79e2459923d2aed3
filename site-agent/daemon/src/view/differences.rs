//! Presents the keys in which the sites differ from each other or from the ledger.

use std::collections::BTreeMap;

use tierce_api::differences::{DifferenceKind, DifferenceSide, DifferenceView};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::policy_settings;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::Ticket;

use super::AgentSnapshot;
use crate::comparison::DISABLED_KEY_SUFFIX;
use crate::limits::{MAX_DIFFERENCE_WARNINGS, MAX_REPORTED_DIFFERENCES};

const MAX_DIFFERENCES_PER_SENTENCE: usize = 3;

fn summarize(differences: &[&DifferenceView]) -> String {
    let named = differences.iter().take(MAX_DIFFERENCES_PER_SENTENCE);
    let mut parts: Vec<_> = named.map(ToString::to_string).collect();
    let more = differences.len() - parts.len();
    parts.extend((more > 0).then(|| format!("and {more} more")));
    parts.join("; ")
}

/// Returns one warning for each ticket and kind. Such a difference may be intended, so it does not
/// affect the health.
pub(super) fn difference_warnings(differences: &[DifferenceView]) -> Vec<Finding> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for difference in differences {
        groups.entry((difference.kind, &difference.ticket)).or_default().push(difference);
    }
    let warnings = groups.into_iter().filter_map(|((kind, ticket), group)| {
        let (name, keys) = (ticket.as_ref()?, summarize(&group));
        let (text, remedy) = match kind {
            DifferenceKind::Shared | DifferenceKind::Accepted => return None,
            DifferenceKind::Ledger => (
                format!("the policy of {name} that is in force is not that of the file: {keys}"),
                remedy!("write it into the files, or set it back: {}", Tierce::TicketsSet(&name)),
            ),
            DifferenceKind::Service => (
                format!("{name} is not the same at all sites: {keys}"),
                remedy!(
                    "correct it, or add the key to accept-differences in agent.toml: {}",
                    Tierce::ConfigDiff
                ),
            ),
        };
        let finding = Finding::new(Severity::Degraded, Cause::Config, text, remedy);
        Some(Finding { ticket: ticket.clone(), ..finding })
    });
    warnings.take(MAX_DIFFERENCE_WARNINGS).collect()
}

impl AgentSnapshot {
    /// Empty without a majority, because the ledger and the comparison may be outdated then.
    pub(super) fn differences(&self) -> Vec<DifferenceView> {
        if !self.member_state.is_quorate() {
            return Vec::new();
        }
        let mut differences = self.local.site_comparison.differences.clone();
        differences.extend(self.ledger_differences());
        differences.sort_by_key(|difference| difference.kind);
        differences
    }

    fn ledger_differences(&self) -> Vec<DifferenceView> {
        let (Some(registry), Some(timing)) =
            (&self.member_state.registry, self.member_state.ledger_timing())
        else {
            return Vec::new();
        };
        let mut differences = Vec::new();
        for ticket in &self.config.tickets {
            // With the ledger's timing, a default stop budget does not differ while the lease times
            // are being changed.
            let configured = ticket.to_ledger_policy(&timing);
            let stored = ticket.name.parse().ok().and_then(|name| registry.ticket_by_name(&name));
            let Some(stored) = stored.filter(|stored| stored.policy != configured) else {
                continue;
            };
            let pairs =
                policy_settings(&stored.policy).into_iter().zip(policy_settings(&configured));
            differences.extend(pairs.filter(|(a, b)| a != b).map(
                |((key, in_ledger), (_, in_file))| DifferenceView {
                    kind: DifferenceKind::Ledger,
                    key: format!("ticket.{}.{key}", ticket.name),
                    ticket: Some(ticket.name.clone()),
                    sides: [
                        DifferenceSide { site: None, value: Some(in_ledger) },
                        DifferenceSide {
                            site: Some(self.config.site.clone()),
                            value: Some(in_file),
                        },
                    ],
                },
            ));
            if differences.len() >= MAX_REPORTED_DIFFERENCES {
                break;
            }
        }
        differences
    }

    /// Appends the keys to a finding that the shared settings of `site` differ from the local ones.
    pub(super) fn with_differing_keys(&self, finding: Finding, site: &str) -> Finding {
        let mut keys: Vec<_> = self.local.site_comparison.differences.iter().collect();
        keys.retain(|difference| {
            difference.kind == DifferenceKind::Shared
                && difference.involves(site)
                && difference.involves(&self.config.site)
        });
        if keys.is_empty() {
            return finding;
        }
        Finding { text: format!("{}: {}", finding.text, summarize(&keys)), ..finding }
    }

    /// Returns how the service at `to` differs from that at the holder, or else at any site.
    pub(super) fn service_differences(
        &self,
        ticket: &Ticket,
        to: &MemberName,
    ) -> Vec<DifferenceView> {
        let is_relevant = |difference: &&DifferenceView| {
            difference.kind == DifferenceKind::Service
                && difference.ticket.as_deref() == Some(ticket.name.as_str())
                && difference.involves(to.as_str())
                && ticket.holder().is_none_or(|grant| difference.involves(grant.site.as_str()))
        };
        self.local.site_comparison.differences.iter().filter(is_relevant).cloned().collect()
    }

    /// Returns a finding if a resource is disabled at `to`, but not at the holder.
    pub(super) fn disabled_resource_blocker(
        &self,
        ticket: &Ticket,
        to: &MemberName,
    ) -> Option<Finding> {
        let is_set_at_target = |side: &DifferenceSide| {
            side.site.as_deref() == Some(to.as_str()) && side.value.is_some()
        };
        let difference = self.service_differences(ticket, to).into_iter().find(|difference| {
            difference.key.ends_with(DISABLED_KEY_SUFFIX)
                && difference.sides.iter().any(is_set_at_target)
        })?;
        let text = format!("{to} could not run it: {difference}");
        let remedy = remedy!("enable the resource at {to}, or add the key to accept-differences");
        let finding = Finding::new(Severity::Degraded, Cause::StandbyUnfit, text, remedy);
        Some(Finding { ticket: difference.ticket, ..finding })
    }

    /// The reasons stay at the site, because a finding enters the ledger.
    pub(super) fn node_file_finding(&self) -> Option<Finding> {
        let nodes = &self.local.nodes_with_other_file;
        let first = nodes.first()?;
        let text = format!("the site's agent.toml is not in force on {}", nodes.join(", "));
        Some(Finding::site_fault(text, remedy!("on {first}: {}", Tierce::ConfigDiff)))
    }
}
