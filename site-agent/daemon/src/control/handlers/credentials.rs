//! Issues and revokes the credentials of borrowers (L8).

use tierce_api::credential::Credential;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::ids::{CredentialName, TicketName};
use tierce_ticket::report::{CredentialRecord, TicketUpdate};

use super::{HandlerResult, RequestContext, ticket_not_found_error};
use crate::control::response::{RequestError, error_view, exit_code};
use crate::lending::{api_addresses_checksum, api_identity};
use crate::snapshot::EligibilityScope;

fn refusal(code: u8, message: String, ticket: &TicketName, next: Remedy) -> RequestError {
    error_view(code, message, "nothing has changed", Tierce::TicketsShow(ticket), next).into()
}

impl RequestContext<'_> {
    pub(super) async fn create_credential(
        &self,
        ticket: TicketName,
        name: Option<CredentialName>,
    ) -> HandlerResult<Credential> {
        self.wait_for_ticket_in_ledger(ticket.clone()).await?;
        let (existing, config) = (self.credential_names(&ticket).await?, self.shared.config());
        if config.ticket(ticket.as_str()).is_none_or(|ticket| ticket.lend.is_none()) {
            let message = format!("{} does not lend {ticket}", config.site);
            let next = remedy!("add `lend` to the ticket in agent.toml: {}", Tierce::ConfigReload);
            return Err(refusal(exit_code::NOT_NOW, message, &ticket, next));
        }
        let mut numbered = (1_u32..).filter_map(|n| format!("borrower-{n}").parse().ok());
        let name = name.or_else(|| numbered.find(|name| !existing.contains(name)));
        let name = name.expect("a ticket has few credentials");
        if existing.contains(&name) {
            let message = format!("{ticket} has a credential {name} at {}", config.site);
            let next =
                remedy!("choose another name, or: {}", Tierce::PkiRevokeCredential(&ticket, &name));
            return Err(refusal(exit_code::NOT_NOW, message, &ticket, next));
        }
        let secrets = api_identity(&self.shared.member)
            .and_then(|identity| Ok((identity, tierce_lender::generate_token()?)));
        let (identity, token) = secrets.map_err(|error| {
            let message = format!("cannot create a secret: {error}");
            refusal(exit_code::ERROR, message, &ticket, remedy!("try again"))
        })?;
        let record = CredentialRecord {
            token: identity.token_digest(ticket.as_str(), &token),
            addresses_checksum: api_addresses_checksum(&config),
        };
        let command = self.credential_command(&ticket, &name, Some(record));
        self.submit_command(command, Some(ticket.as_str())).await?;
        // The caller may use the credential at once.
        self.shared.publish_ledger_to_lender().await;
        Ok(Credential {
            name: name.to_string(),
            ticket: ticket.to_string(),
            site: config.site.clone(),
            addresses: config.api_client_addresses(),
            token,
            certificate: identity.certificate_pem(),
        })
    }

    pub(super) async fn revoke_credential(
        &self,
        ticket: TicketName,
        name: CredentialName,
    ) -> HandlerResult {
        let site = &self.shared.member_name;
        if !self.credential_names(&ticket).await?.contains(&name) {
            let message = format!("{ticket} has no credential {name} at {site}");
            let next = remedy!("type it at the site that has issued the credential");
            return Err(refusal(exit_code::NOT_FOUND, message, &ticket, next));
        }
        let text = format!("{name} is revoked; its borrowers at {site} stop within one lease");
        let command = self.credential_command(&ticket, &name, None);
        self.submit_and_reply(command, Some(ticket.as_str()), text).await
    }

    fn credential_command(
        &self,
        ticket: &TicketName,
        name: &CredentialName,
        record: Option<CredentialRecord>,
    ) -> Command {
        let update = TicketUpdate::Credential(name.clone(), record);
        Command::from_ticket_update(ticket, &self.shared.member_name, update)
    }

    async fn credential_names(&self, ticket: &TicketName) -> HandlerResult<Vec<CredentialName>> {
        let state = self.capture_snapshot(EligibilityScope::None).await?;
        let found = state.member_state.ticket(ticket.as_str());
        let found = found.ok_or_else(|| ticket_not_found_error(&state, ticket.as_str()))?;
        let record = found.records.get(&self.shared.member_name).into_iter();
        Ok(record.flat_map(|record| record.credentials.keys().cloned()).collect())
    }
}
