//! Finds the credentials of borrowers that this site must replace.

use tierce_api::finding::{Cause, Finding, Severity};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::registry::Ticket;

use super::AgentSnapshot;
use super::findings::ticket_finding;
use crate::lending::api_addresses_checksum;

impl AgentSnapshot {
    /// A borrower cannot reach a node that its credential lacks, and it trusts a removed one.
    pub(super) fn outdated_credential_finding(&self, ticket: &Ticket) -> Option<Finding> {
        let (site, name) = (self.config.site.as_str(), &ticket.name);
        let mut credentials = ticket.records.get(site)?.credentials.iter();
        let (credential, _) = credentials.find(|(_, record)| {
            record.addresses_checksum != api_addresses_checksum(&self.config)
        })?;
        self.config.ticket(name.as_str())?.lend.as_ref()?;
        let text = format!(
            "the credential {credential} of {name} has old addresses of {site}, so its borrowers \
             may not reach the acting agent"
        );
        let next = remedy!(
            "restart them with a new one from {}; then: {}",
            Tierce::InviteBorrower(name),
            Tierce::PkiRevokeCredential(name, credential)
        );
        Some(ticket_finding(ticket, Severity::Degraded, Cause::Config, text, next))
    }
}
