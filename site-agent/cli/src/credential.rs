//! `tierce invite --ticket` and `tierce pki revoke --ticket`: the credentials of borrowers.

use tierce_api::control::ControlOp;
use tierce_api::query::IssueCredential;
use tierce_remedy::Tierce;

use crate::CliContext;
use crate::codes::Exit;
use crate::failure::Failure;
use crate::local;
use crate::tickets::confirm_and_submit;

/// Prints the credential alone on stdout, in any output format as the JSON that a borrower reads.
pub(crate) fn issue(ctx: &CliContext, ticket: &str, name: Option<String>) -> Result<Exit, Failure> {
    let request = IssueCredential { name: ticket.to_owned(), credential: name };
    let credential =
        local::daemon_client(ctx).request_change(request, std::time::Duration::ZERO)?;
    ctx.out.print_line(&serde_json::to_string_pretty(&credential).unwrap_or_default())?;
    eprintln!(
        "this is a secret: save it as /etc/tierce/{ticket}.credential, readable only by the \
         program's user\nto revoke it: {}",
        Tierce::PkiRevokeCredential(&ticket, &credential.name)
    );
    Ok(Exit::Ok)
}

pub(crate) fn revoke(ctx: &CliContext, ticket: String, name: String) -> Result<Exit, Failure> {
    let prompt = format!("revoke {name}, and stop the borrowers of {ticket} that use it");
    let request = ControlOp::RevokeCredential { name: ticket, credential: name };
    confirm_and_submit(ctx, &local::daemon_client(ctx), &prompt, request)
}
