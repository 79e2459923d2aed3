//! `tierce pki new-authority`: this site makes an authority and moves all members to it.

use std::fs;
use std::iter::repeat;
use std::path::Path;
use std::sync::Arc;

use tierce_api::control::{ErrorView, Reply};
use tierce_config::Config;
use tierce_link::pki::Granted;
use tierce_link::{Ca, Identity, Tenant};
use tierce_member::AuthorityStep;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::configuration::MemberInfo;
use tokio::task::{JoinSet, spawn_blocking};

use super::{Answer, Client};
use crate::authority::serve_joins;
use crate::control::answer::{code, error};
use crate::shared::Shared;

const INSPECT: Tierce<'_> = Tierce::Sites;

impl Client<'_> {
    pub(super) async fn new_authority(&self) -> Answer {
        // The list of members must be the newest.
        let (index, _) = self.command(Command::Read, None).await?;
        let text = self.move_authority().await.map_err(|failed| *failed)?;
        Ok(self.done(text, index, None))
    }

    /// Returns what was done. Nothing changes unless every member has accepted the offer.
    pub(super) async fn move_authority(&self) -> Result<String, Box<ErrorView>> {
        let text = "moving all members to a new authority".to_owned();
        let _ = self.progress.send(Reply::Progress { text }).await;
        // A client that hangs up must not leave the members with two authorities.
        let moved = tokio::spawn(move_all(self.shared.clone())).await;
        moved.map_err(|e| unchanged(&e.to_string()))?
    }
}

#[allow(clippy::unnecessary_box_returns)] // results carry it boxed
fn unchanged(why: &str) -> Box<ErrorView> {
    let what = format!("the move to a new authority did not begin: {why}");
    let next = remedy!(
        "repair that and type `{}`, or see docs/trust.md for a move by hand",
        Tierce::PkiNewAuthority
    );
    Box::new(error(code::NOT_NOW, what, "the old authority is still trusted", INSPECT, next))
}

async fn move_all(shared: Arc<Shared>) -> Result<String, Box<ErrorView>> {
    let members = shared.member.read(|m, _| {
        let registry = m.registry()?;
        Some(registry.configuration().members().map(|(_, m)| m.clone()).collect::<Vec<_>>())
    });
    let members = members.await.flatten();
    let members = members.ok_or_else(|| unchanged("this member has no cluster yet"))?;
    let requests = ask_all(&shared, &members, repeat(AuthorityStep::Offer)).await;
    let requests = requests.map_err(|failed| unchanged(&reasons(&failed)))?;

    let config = shared.config();
    let dir = config.own_authority();
    let (at, tenant, all) = (dir.clone(), config.tenant.clone(), members.clone());
    let made =
        spawn_blocking(move || make(&at, &tenant, &all, &requests).map_err(|e| e.to_string()));
    let grants = made.await.unwrap_or_else(|e| Err(e.to_string())).map_err(|e| unchanged(&e))?;

    let steps =
        grants.into_iter().map(|Granted { ca, cert, .. }| AuthorityStep::Install { ca, cert });
    let installed = ask_all(&shared, &members, steps).await;
    shared.set_config(Config { ca: Some(dir.clone()), ..(*shared.config()).clone() });
    let has_nodes = shared.runner.backend().is_clustered();
    serve_joins(&shared.host, &shared.member, &shared.config(), has_nodes);
    installed.map_err(|failed| incomplete(&dir, &failed))?;

    let mut said = format!("all members use a new authority now; back up {}", dir.display());
    if let Err(failed) = ask_all(&shared, &members, repeat(AuthorityStep::Finish)).await {
        said = format!("{said}; {}: restart it to end its old connections", reasons(&failed));
    }
    Ok(said)
}

/// Members that did not take a step, each with the reason.
type Failed = Vec<(MemberInfo, String)>;

/// Asks all members at once. The answers are in the order of the members.
async fn ask_all(
    shared: &Shared,
    members: &[MemberInfo],
    steps: impl Iterator<Item = AuthorityStep>,
) -> Result<Vec<Vec<u8>>, Failed> {
    let mut asked = JoinSet::new();
    for (at, (member, step)) in members.iter().zip(steps).enumerate() {
        let (handle, name) = (shared.member.clone(), member.name.clone());
        asked.spawn(async move { (at, handle.authority_step(&name, step).await) });
    }
    let (mut answers, mut failed) = (vec![Vec::new(); members.len()], Failed::new());
    for (at, answer) in asked.join_all().await {
        match answer {
            Ok(bytes) => answers[at] = bytes,
            Err(why) => failed.push((members[at].clone(), why.to_string())),
        }
    }
    if failed.is_empty() { Ok(answers) } else { Err(failed) }
}

fn reasons(failed: &Failed) -> String {
    let reasons = failed.iter().map(|(member, why)| format!("{} {why}", member.name));
    reasons.collect::<Vec<_>>().join("; ")
}

#[allow(clippy::unnecessary_box_returns)] // results carry it boxed
fn incomplete(dir: &Path, failed: &Failed) -> Box<ErrorView> {
    let what = format!("not all members have the new authority: {}", reasons(failed));
    let effect =
        "the others have it, so a connection between the two groups stays down once it breaks";
    let issue = failed.iter().map(|(MemberInfo { role, name, .. }, _)| {
        Tierce::PkiIssue(name, &dir.display(), role, &format!("{name}.new")).to_string()
    });
    let issue = issue.collect::<Vec<_>>().join("; ");
    let next =
        remedy!("{issue}; replace that member's pki folder with it, then restart each member");
    Box::new(error(code::ERROR, what, effect, INSPECT, next))
}

/// Makes the authority and signs the requests. The folder appears complete, or not at all.
fn make(
    dir: &Path,
    tenant: &str,
    members: &[MemberInfo],
    requests: &[Vec<u8>],
) -> Result<Vec<Granted>, Box<dyn std::error::Error>> {
    let staged = dir.with_extension("new");
    let _ = fs::remove_dir_all(&staged); // left by a crash; nobody trusts it
    let ca = Ca::init(&staged, &Tenant::new(tenant)?)?;
    let mut grants = Vec::new();
    for (MemberInfo { role, name, .. }, csr) in members.iter().zip(requests) {
        let identity: Identity = format!("tierce://{tenant}/{role}/{name}").parse()?;
        grants.push(ca.certify(identity, csr)?);
    }
    tierce_sys::fs::rename_durably(&staged, dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    Ok(grants)
}
