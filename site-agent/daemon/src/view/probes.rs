//! Shows the results of probes, and how soon a holder that cannot serve hands its ticket over.

use std::collections::BTreeMap;

use tierce_api::control::ProbeView;
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::{ProbeConfig, SiteKind, TicketConfig};
use tierce_handover::{may_move_automatically, probed_grant};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::registry::Ticket;

use super::AgentSnapshot;
use super::findings::ticket_finding;
use crate::format::saturating_millis;
use crate::outage_timing::{handover_bounds, is_holder_only};

impl AgentSnapshot {
    pub(super) fn ticket_config(&self, name: &str) -> Option<&TicketConfig> {
        let index = self.ticket_config_indices.get_or_init(|| {
            let names = self.config.tickets.iter().map(|ticket| ticket.name.clone());
            names.zip(0..).collect()
        });
        self.config.tickets.get(*index.get(name)?)
    }

    /// A standby's failure is not critical, because the fault may be its own (G3).
    pub(super) fn probe_findings(&self, ticket: &Ticket) -> Vec<Finding> {
        let Some((holder, _)) = probed_grant(ticket) else { return Vec::new() };
        let (name, sites) = (&ticket.name, self.member_state.live_site_findings.keys());
        let findings = sites.filter_map(|site| {
            let failure = ticket.reported_probe_failure(site)?;
            if site == holder {
                return Some(self.fault_finding(ticket, site, failure));
            }
            let text = format!("{site} cannot reach {name} at {holder}: {}", failure.reason);
            let remedy = if let Some(to) = self.best_takeover_site(ticket) {
                remedy!(
                    "check the path from {site}; if clients fail too: {}",
                    Tierce::TicketsMove(&name, &to)
                )
            } else {
                remedy!("check the path; at {site}: {}", Tierce::TicketsShow(&name))
            };
            Some(ticket_finding(ticket, Severity::Degraded, Cause::ProbeFailed, text, remedy))
        });
        findings.collect()
    }

    pub(super) fn probe_views(&self, ticket: &TicketConfig) -> Vec<ProbeView> {
        let view = |(index, probe): (usize, &ProbeConfig)| {
            let status = self.local.probe_statuses.get(&(ticket.name.clone(), index));
            ProbeView {
                url: probe.url.to_string(),
                ca_file: probe.ca_file.clone(),
                is_holder_only: is_holder_only(ticket, probe),
                state: status.map_or("has not run yet", |status| &status.state).to_owned(),
            }
        };
        ticket.probes.iter().enumerate().map(view).collect()
    }

    /// Includes this site's backoff after its last handover (G2).
    pub(super) fn handover_bounds_ms(
        &self,
        ticket: &Ticket,
        config: Option<&TicketConfig>,
    ) -> BTreeMap<String, u64> {
        let Some(config) = config.filter(|_| may_move_automatically(ticket)) else {
            return BTreeMap::new();
        };
        let is_holder = ticket.holder().is_some_and(|g| *g.site == self.member_state.local_name);
        let last = self.local.last_handovers.get(&ticket.id).filter(|_| is_holder);
        let backoff = last.map(|last| last.remaining_backoff(self.member_state.now.holder));
        let bounds = handover_bounds(config, self.config.site_kind() != SiteKind::Standalone);
        let to_millis = |bound| saturating_millis(backoff.unwrap_or_default().max(bound));
        bounds.into_iter().map(|(cause, bound)| (cause.to_owned(), to_millis(bound))).collect()
    }
}
