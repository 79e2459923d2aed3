//! The faults of whole sites, as opposed to those of a ticket.

use tierce_api::finding::Finding;
use tierce_api::health;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::limits::MAX_SITE_FINDINGS;

use super::AgentSnapshot;
use super::findings::read_logs_remedy;

impl AgentSnapshot {
    pub(super) fn all_site_findings(&self) -> Vec<Finding> {
        let member_state = &self.member_state;
        let local = self.local_site_findings();
        let others = member_state
            .live_site_findings
            .iter()
            .filter(|(site, _)| **site != member_state.local_name && member_state.is_quorate());
        let mut findings = Vec::new();
        for (site, reported) in others.chain([(&member_state.local_name, &local)]) {
            findings.extend(
                reported
                    .iter()
                    .map(|finding| health::prefix_finding_with_site(site.as_str(), finding)),
            );
        }
        findings
    }

    /// Reports the faults of this site as a whole, worst first, truncated to the number that a site
    /// may publish.
    pub(crate) fn local_site_findings(&self) -> Vec<Finding> {
        let (local, mut findings) = (&self.local, Vec::new());

        findings.extend(self.member_state.distrusts_clock.then(health::distrusted_clock_finding));
        findings.extend(local.peer_clone_findings.iter().cloned());
        let guarded = self.config.guard.is_enabled();
        if guarded && local.runner.guard_error.is_some() && !local.runner.tickets.is_empty() {
            findings.push(Finding::site_fault("the guard does not answer", read_logs_remedy()));
        }
        findings.extend(self.unusable_key_files_finding());
        if local.is_disk_full {
            let remedy = remedy!("free some space: df {}", self.config.data.display());
            let text = "the disk is full, so this site may be unable to vote";
            findings.push(Finding::site_fault(text, remedy));
        }
        let unlisted =
            local.certificate_days_remaining().filter(|_| !local.keys.is_local_key_listed);
        findings.extend(unlisted.and_then(health::check_certificate_expiry));
        findings.extend(local.fence_device_findings.iter().chain(&local.runner.findings).cloned());
        findings.extend(self.node_file_finding());
        findings.extend(local.resolver_finding.clone());
        findings.extend(local.peers_with_small_mtu.first().map(|peer| {
            Finding::site_fault(
                format!("the path to {peer} drops large packets, so a new connection would fail"),
                remedy!("raise its MTU to 1280; test it with: ping -M do -s 1232 ADDRESS"),
            )
        }));
        if let Some(lease) = self.member_state.ledger_timing()
            && let Some(token) = self.config.required_token_timeout(lease)
        {
            let text = "the loss of one node could end the lease that is in force (I6)";
            let remedy = remedy!(
                "use one profile at all sites, or restart the nodes with token-ms = {}",
                token.as_millis()
            );
            findings.push(Finding::site_fault(text, remedy));
        }
        findings.extend(local.alert_hooks.iter().filter_map(|hook| {
            let description =
                format!("the alert {} fails: {}", hook.name, hook.last_failure.as_ref()?);
            Some(Finding::site_fault(
                description,
                remedy!("repair it, then: {}", Tierce::AlertsTest),
            ))
        }));
        findings.truncate(MAX_SITE_FINDINGS);
        findings
    }
}
