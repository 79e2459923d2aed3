//! Proves before a planned move that the name servers still store and pass on updates.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::Reply;
use tierce_api::finding::Cause;
use tierce_config::DnsConfig;
use tierce_dns::{
    DnsError, LaggingSecondary, NOTIFY_DELAY, StorageTestOutcome, ZONE_TRANSFER_TIMEOUT,
    find_lagging_secondary, may_have_secondaries, test_storage,
};
use tierce_remedy::{Diagnose as _, Tierce, remedy};
use tierce_sys::task::run_blocking;
use tierce_ticket::ids::{MemberName, TicketName};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::RequestContext;
use super::data::refusal_error;
use crate::control::response::{RequestError, exit_code};
use crate::endpoint_report::may_change_names;
use crate::snapshot::EligibilityScope;

const STORAGE_TEST_TIMEOUT: Duration = Duration::from_secs(2);

enum StorageVerdict {
    Stored {
        /// The time from which the zone's secondaries would follow a change at once.
        notify_at: Option<Instant>,
    },
    LaggingSecondary(LaggingSecondary),
    ServerFailure(DnsError),
    /// The cause may be this site's link or key, which says nothing about the target's update.
    Unknown,
}

/// `has_verify` refers to the name, because only its first primary keeps that list.
async fn test_primary(
    dns: DnsConfig,
    site: String,
    has_verify: bool,
    deadline: Instant,
) -> StorageVerdict {
    let load = timeout_at(deadline, run_blocking(move || dns.load_update_settings(&site)));
    let Ok(Ok(settings)) = load.await else { return StorageVerdict::Unknown };
    match test_storage(&settings, deadline).await {
        Ok(StorageTestOutcome::Stored) if !may_have_secondaries(&settings, deadline).await => {
            StorageVerdict::Stored { notify_at: None }
        }
        // Nothing shows when the test's own notification has left, so assume its longest delay.
        Ok(StorageTestOutcome::Stored) if !has_verify => {
            StorageVerdict::Stored { notify_at: Some(Instant::now() + 2 * NOTIFY_DELAY) }
        }
        Ok(StorageTestOutcome::Stored) => {
            match find_lagging_secondary(&settings, Instant::now() + ZONE_TRANSFER_TIMEOUT).await {
                Some(secondary) => StorageVerdict::LaggingSecondary(secondary),
                None => StorageVerdict::Stored { notify_at: Some(Instant::now() + NOTIFY_DELAY) },
            }
        }
        Err(error) if error.failing_server().is_some() => StorageVerdict::ServerFailure(error),
        Ok(StorageTestOutcome::NoFence) | Err(_) => StorageVerdict::Unknown,
    }
}

impl RequestContext<'_> {
    /// Refuses a move to `to` if all primaries of a zone fail to store an update, or if a secondary
    /// does not get it, since the service would stop in vain. Returns the time from which the
    /// secondaries would follow at once.
    pub(super) async fn test_name_servers(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Result<Option<Instant>, RequestError> {
        let config = self.shared.config();
        if Duration::from_millis(wait_ms)
            <= STORAGE_TEST_TIMEOUT + ZONE_TRANSFER_TIMEOUT + NOTIFY_DELAY
        {
            return Ok(None);
        }
        let names = self.select_test_names(name, to).await?;
        let (deadline, mut tests) = (Instant::now() + STORAGE_TEST_TIMEOUT, JoinSet::new());
        for dns in names {
            let has_verify = !dns.verify.is_empty();
            let test = |primary| test_primary(primary, config.site.clone(), has_verify, deadline);
            let primaries: JoinSet<_> = dns.split_by_primary().into_iter().map(test).collect();
            tests.spawn(async move { (dns.name, primaries.join_all().await) });
        }
        let text = "testing the name servers; clients are still served".to_owned();
        let mut latest_notify_at = None;
        for (dns_name, verdicts) in self.with_progress(text, tests.join_all()).await {
            let refuse = |cause: String, repair: &str| {
                let message = format!("{dns_name} would not follow a move: {cause}");
                let next = remedy!("{repair}, or: {}", Tierce::TicketsMoveForce(&name, &to));
                Err(refusal_error(exit_code::NOT_NOW, name, message, next))
            };
            let have_all_failed =
                verdicts.iter().all(|verdict| matches!(verdict, StorageVerdict::ServerFailure(_)));
            for verdict in verdicts {
                match verdict {
                    StorageVerdict::ServerFailure(error) if have_all_failed => {
                        return refuse(error.diagnose().cause, "repair the name server");
                    }
                    StorageVerdict::LaggingSecondary(secondary) => {
                        let diagnosis = secondary.diagnose();
                        let repair = diagnosis.remedy.unwrap_or_default().to_string();
                        return refuse(diagnosis.cause, &repair);
                    }
                    StorageVerdict::Stored { notify_at } => {
                        latest_notify_at = latest_notify_at.max(notify_at);
                    }
                    StorageVerdict::ServerFailure(_) | StorageVerdict::Unknown => {}
                }
            }
        }
        Ok(latest_notify_at)
    }

    pub(super) async fn wait_for_notify_delay(&self, ends_at: Option<Instant>) {
        if let Some(ends_at) = ends_at.filter(|at| Instant::now() < *at) {
            let text = "waiting until the name servers notify their secondaries again; clients are \
                        still served";
            let _ = self.progress.send(Reply::Progress { text: text.to_owned() }).await;
            sleep_until(ends_at).await;
        }
    }

    /// Returns one name of each zone and list of primaries that the move would update.
    async fn select_test_names(
        &self,
        name: &TicketName,
        to: &MemberName,
    ) -> Result<Vec<DnsConfig>, RequestError> {
        let config = self.shared.config();
        let configured = config.ticket(name.as_str()).map_or_default(|t| t.dns.clone());
        let run = self.shared.runner.ticket_status(name.as_str()).await;
        let mut names = run.map_or_default(|run| run.dns.resource_names);
        if names.is_empty() && configured.is_empty() {
            return Ok(names);
        }
        let state = self.capture_snapshot(EligibilityScope::None).await?;
        let held =
            state.member_state.ticket(name.as_str()).and_then(|t| Some((t, t.holder()?.site)));
        // A holder that serves no clients has nothing to lose by a move, which may even cure it.
        let Some((ticket, from)) = held.filter(|(ticket, from)| {
            let fault = state.current_fault(ticket, from);
            *from != to && fault.is_none_or(|fault| fault.cause == Cause::PathLost)
        }) else {
            return Ok(Vec::new());
        };
        if may_change_names(ticket, [from, to]) {
            names.extend(configured);
        }
        let zones = names.into_iter().map(|dns| ((dns.servers.clone(), dns.zone.clone()), dns));
        Ok(zones.collect::<BTreeMap<_, _>>().into_values().collect())
    }
}
