//! Handles the requests that need no majority: `tierce sites go-alone`, a forced grant and a local
//! revoke.

use std::time::Duration;

use tierce_link::{Ca, Name, PkiError};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::ids::TicketName;
use tokio::time::sleep;

use super::{HandlerResult, RequestContext};
use crate::authority::update_revocation_list;
use crate::control::response::{self, error_view, exit_code, inspect_hint};
use crate::control::wait::CommandGoal;
use crate::limits::MAX_CLIENT_WAIT;
use crate::runner::RunPhase;

const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl RequestContext<'_> {
    /// A clone reaches no majority, but its original may well have one.
    async fn reject_on_clone(&self) -> HandlerResult<()> {
        let has_moved = self.shared.member.inspect(|m, _| m.lacks_confirmations_after_move());
        let moved = (has_moved.await == Some(true)).then(crate::clones::describe_moved_store);
        let clone = crate::clones::own_finding(self.shared, &self.shared.config()).or(moved);
        clone.map_or(Ok(()), |clone| {
            let effect = "nothing has changed";
            Err(error_view(exit_code::UNSAFE, clone.text, effect, Tierce::Status, clone.remedy)
                .into())
        })
    }

    pub(super) async fn recover_as_sole_member(&self, unsigned: bool) -> HandlerResult {
        self.reject_on_clone().await?;
        let (local_site, config) = (self.shared.member_name.clone(), self.shared.config());
        let (dir, pki) = (config.ca_dir.clone(), config.pki_dir());
        // Open the certificate authority first, because that can fail, and going alone cannot be
        // undone.
        let opened = self.run_blocking(move || {
            let dir = dir.ok_or_else(|| "its folder is not at this site".to_owned())?;
            let ca = Ca::open(&dir).and_then(|ca| ca.sync_crl_with_member(&pki).map(|_| ca));
            ca.map_err(|e: PkiError| e.to_string())
        });
        let ca = opened.await?;
        if let (Err(reason), false) = (&ca, unsigned) {
            let message = format!("the authority cannot tell the old members to stop: {reason}");
            let next = remedy!(
                "restore its backup, name it as `ca` in agent.toml and restart the agent; \
                 if there is no backup, add --without-authority"
            );
            let effect = "nothing has changed";
            return Err(error_view(exit_code::UNSAFE, message, effect, Tierce::Sites, next).into());
        }
        let read = self.shared.member.inspect(move |m, _| {
            let configurations =
                m.ledger().map(|l| [l.configuration().0, l.committed_configuration().0]);
            let names = configurations
                .into_iter()
                .flatten()
                .flat_map(|c| c.members().map(|(_, m)| &m.name));
            names.filter(|n| **n != local_site).filter_map(|n| Name::new(n.as_str()).ok()).collect()
        });
        let mut others: Vec<Name> = read.await.ok_or_else(response::member_stopped_error)?;
        others.sort();
        others.dedup();
        let (index, _) = self.submit_command(Command::RecoverAlone, None).await?;
        let mut text = format!("{} decides alone now", self.shared.member_name);
        if let Ok(ca) = ca {
            let revoked =
                match self.run_blocking(move || ca.revoke_members_by_name(&others)).await? {
                    Ok(()) => update_revocation_list(self.shared.host.link(), &config).await,
                    Err(e) => Err(e.into()),
                };
            if let Err(reason) = revoked {
                let message =
                    format!("the certificates of the old members are still valid: {reason}");
                let next = remedy!("for each of them: {}", Tierce::PkiRevoke(&"DIR", &"NAME"));
                return Err(error_view(
                    exit_code::ERROR,
                    message,
                    text,
                    remedy!("the agent's log"),
                    next,
                )
                .into());
            }
            text.push_str("; the certificates of the old members are revoked");
        }
        // The read completes only when the new generation is on disk, so success is not reported
        // before it is durable.
        self.submit_command(Command::Read, None).await?;
        Ok(self.success_reply(text, index, None))
    }

    pub(super) async fn force_grant(&self, name: TicketName, wait_ms: u64) -> HandlerResult {
        self.reject_on_clone().await?;
        let command = Command::ForceGrant { name: name.clone() };
        let (index, _) = self.submit_command(command, Some(name.as_str())).await?;
        self.shared
            .raise_alarm(format!("an operator has forced {name} to this site without a majority"));
        self.wait_for_goal(
            &name,
            CommandGoal::Running { site: self.shared.member_name.clone(), command_index: index },
            wait_ms,
        )
        .await
    }

    pub(super) async fn local_revoke(&self, name: TicketName, wait_ms: u64) -> HandlerResult {
        let ticket = name.as_str();
        let (index, _) =
            self.submit_command(Command::LocalRevoke { name: name.clone() }, Some(ticket)).await?;
        loop {
            sleep(STOP_POLL_INTERVAL).await;
            let runs = self.shared.runner.view().await.tickets;
            let Some(run) = runs.get(ticket).filter(|run| run.phase != RunPhase::Stopped) else {
                let text = format!("{name} has stopped here; the next majority records the revoke");
                return Ok(self.success_reply(text, index, None));
            };
            if self.started_at.elapsed() >= Duration::from_millis(wait_ms).min(MAX_CLIENT_WAIT) {
                let message = format!("{name} has not stopped yet ({})", run.phase);
                let (effect, next) =
                    ("the agent keeps trying", remedy!("do not grant it elsewhere yet"));
                return Err(error_view(
                    exit_code::TIMEOUT,
                    message,
                    effect,
                    inspect_hint(Some(ticket)),
                    next,
                )
                .into());
            }
        }
    }
}
