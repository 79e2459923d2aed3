//! Handles `tierce pki new-authority`: this site creates a certificate authority and moves all
//! members to it.

use std::fs;
use std::iter::repeat;
use std::path::Path;
use std::sync::Arc;

use tierce_api::control::{ErrorView, Reply};
use tierce_config::Config;
use tierce_link::pki::CertificateGrant;
use tierce_link::{Ca, Identity, Tenant};
use tierce_member::CaMigrationStep;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::configuration::MemberInfo;
use tokio::task::{JoinSet, spawn_blocking};

use super::{HandlerResult, RequestContext};
use crate::authority::set_up_certificate_services;
use crate::control::response::{error_view, exit_code};
use crate::shared::AgentContext;

const INSPECT_HINT: Tierce<'_> = Tierce::Sites;

impl RequestContext<'_> {
    pub(super) async fn handle_new_authority(&self) -> HandlerResult {
        // Catch up with the ledger first, so that no recently admitted member is left out.
        let (index, _) = self.submit_command(Command::Read, None).await?;
        let text = self.replace_authority().await.map_err(|failed| *failed)?;
        Ok(self.success_reply(text, index, None))
    }

    /// Moves all members to a new certificate authority, and returns a summary for the operator.
    /// Nothing changes unless every member agrees to the move.
    pub(super) async fn replace_authority(&self) -> Result<String, Box<ErrorView>> {
        let text = "moving all members to a new authority".to_owned();
        let _ = self.progress.send(Reply::Progress { text }).await;
        // Run in a separate task, so that a client that disconnects cannot cancel the move halfway
        // and leave the members with two authorities.
        let moved = tokio::spawn(move_members_to_new_authority(self.shared.clone())).await;
        moved.map_err(|e| replacement_not_started_error(&e.to_string()))?
    }
}

#[allow(clippy::unnecessary_box_returns)] // the callers return `Box<ErrorView>`
fn replacement_not_started_error(reason: &str) -> Box<ErrorView> {
    let message = format!("the move to a new authority did not begin: {reason}");
    let next = remedy!(
        "repair that and type `{}`, or see docs/trust.md for a move by hand",
        Tierce::PkiNewAuthority
    );
    Box::new(error_view(
        exit_code::NOT_NOW,
        message,
        "the old authority is still trusted",
        INSPECT_HINT,
        next,
    ))
}

async fn move_members_to_new_authority(
    shared: Arc<AgentContext>,
) -> Result<String, Box<ErrorView>> {
    let members = shared.member.inspect(|m, _| {
        let registry = m.registry()?;
        Some(registry.configuration().members().map(|(_, m)| m.clone()).collect::<Vec<_>>())
    });
    let members = members.await.flatten();
    let members =
        members.ok_or_else(|| replacement_not_started_error("this member has no cluster yet"))?;
    let requests = run_step_on_members(&shared, &members, repeat(CaMigrationStep::Offer)).await;
    let requests =
        requests.map_err(|failed| replacement_not_started_error(&format_failures(&failed)))?;

    let config = shared.config();
    let dir = config.replacement_ca_dir();
    let (authority_dir, tenant, all_members) =
        (dir.clone(), config.tenant.clone(), members.clone());
    let created = spawn_blocking(move || {
        create_authority(&authority_dir, &tenant, &all_members, &requests)
            .map_err(|e| e.to_string())
    });
    let grants = created
        .await
        .unwrap_or_else(|e| Err(e.to_string()))
        .map_err(|e| replacement_not_started_error(&e))?;

    let steps =
        grants.into_iter().map(|CertificateGrant { ca_cert_der: ca, cert_der: cert, .. }| {
            CaMigrationStep::Install { ca, cert }
        });
    let installed = run_step_on_members(&shared, &members, steps).await;
    shared.set_config(Config { ca_dir: Some(dir.clone()), ..(*shared.config()).clone() });
    let has_nodes = shared.runner.backend().is_clustered();
    set_up_certificate_services(&shared.host, &shared.member, &shared.config(), has_nodes);
    installed.map_err(|failed| partial_install_error(&dir, &failed))?;

    let mut summary = format!("all members use a new authority now; back up {}", dir.display());
    if let Err(failed) =
        run_step_on_members(&shared, &members, repeat(CaMigrationStep::Finish)).await
    {
        summary = format!(
            "{summary}; {}: restart it to end its old connections",
            format_failures(&failed)
        );
    }
    Ok(summary)
}

struct MemberStepFailure {
    member: MemberInfo,
    reason: String,
}

/// Sends the n-th step to the n-th member, all concurrently. The responses are in the order of
/// `members`.
async fn run_step_on_members(
    shared: &AgentContext,
    members: &[MemberInfo],
    steps: impl Iterator<Item = CaMigrationStep>,
) -> Result<Vec<Vec<u8>>, Vec<MemberStepFailure>> {
    let mut tasks = JoinSet::new();
    for (index, (member, step)) in members.iter().zip(steps).enumerate() {
        let (handle, name) = (shared.member.clone(), member.name.clone());
        tasks.spawn(async move { (index, handle.request_ca_migration_step(&name, step).await) });
    }
    let (mut responses, mut failed) = (vec![Vec::new(); members.len()], Vec::new());
    for (index, response) in tasks.join_all().await {
        match response {
            Ok(bytes) => responses[index] = bytes,
            Err(reason) => failed.push(MemberStepFailure {
                member: members[index].clone(),
                reason: reason.to_string(),
            }),
        }
    }
    if failed.is_empty() { Ok(responses) } else { Err(failed) }
}

fn format_failures(failed: &[MemberStepFailure]) -> String {
    let reasons =
        failed.iter().map(|failure| format!("{} {}", failure.member.name, failure.reason));
    reasons.collect::<Vec<_>>().join("; ")
}

#[allow(clippy::unnecessary_box_returns)] // the caller returns `Box<ErrorView>`
fn partial_install_error(dir: &Path, failed: &[MemberStepFailure]) -> Box<ErrorView> {
    let message = format!("not all members have the new authority: {}", format_failures(failed));
    let effect =
        "the others have it, so a connection between the two groups stays down once it breaks";
    let issue = failed.iter().map(|failure| {
        let MemberInfo { role, name, .. } = &failure.member;
        Tierce::PkiIssue(name, &dir.display(), role, &format!("{name}.new")).to_string()
    });
    let issue = issue.collect::<Vec<_>>().join("; ");
    let next =
        remedy!("{issue}; replace that member's pki folder with it, then restart each member");
    Box::new(error_view(exit_code::ERROR, message, effect, INSPECT_HINT, next))
}

/// Creates the certificate authority in `dir`, and signs each member's certificate request. The
/// directory is renamed into place, so it appears complete or not at all.
fn create_authority(
    dir: &Path,
    tenant: &str,
    members: &[MemberInfo],
    requests: &[Vec<u8>],
) -> Result<Vec<CertificateGrant>, Box<dyn std::error::Error>> {
    let staged = dir.with_extension("new");
    let _ = fs::remove_dir_all(&staged); // a crash may have left an unused authority here
    let ca = Ca::init(&staged, &Tenant::new(tenant)?)?;
    let mut grants = Vec::new();
    for (MemberInfo { role, name, .. }, csr) in members.iter().zip(requests) {
        let identity: Identity = format!("tierce://{tenant}/{role}/{name}").parse()?;
        grants.push(ca.sign_csr(identity, csr)?);
    }
    tierce_sys::fs::rename_durably(&staged, dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    Ok(grants)
}
