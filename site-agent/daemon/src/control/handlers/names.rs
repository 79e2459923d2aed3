//! Proves before a planned move that the name servers still store updates.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::Reply;
use tierce_api::finding::Cause;
use tierce_config::DnsConfig;
use tierce_dns::{DnsError, NOTIFY_DELAY, StorageTestOutcome, may_have_secondaries, test_storage};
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
        has_secondaries: bool,
    },
    ServerFailure(DnsError),
    /// The cause may be this site's link or key, which says nothing about the target's update.
    Unknown,
}

async fn test_primary(dns: DnsConfig, site: String, deadline: Instant) -> StorageVerdict {
    let load = timeout_at(deadline, run_blocking(move || dns.load_update_settings(&site)));
    let Ok(Ok(settings)) = load.await else { return StorageVerdict::Unknown };
    match test_storage(&settings, deadline).await {
        Ok(StorageTestOutcome::Stored) => StorageVerdict::Stored {
            has_secondaries: may_have_secondaries(&settings, deadline).await,
        },
        Err(error) if error.failing_server().is_some() => StorageVerdict::ServerFailure(error),
        Ok(StorageTestOutcome::NoFence) | Err(_) => StorageVerdict::Unknown,
    }
}

impl RequestContext<'_> {
    /// Refuses a move to `to` if all primaries of a zone fail to store an update, since the service
    /// would stop in vain. Returns the time from which their secondaries would follow at once.
    pub(super) async fn test_name_servers(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Result<Option<Instant>, RequestError> {
        let config = self.shared.config();
        if Duration::from_millis(wait_ms) <= STORAGE_TEST_TIMEOUT + NOTIFY_DELAY {
            return Ok(None);
        }
        let names = self.select_test_names(name, to).await?;
        let (deadline, mut tests) = (Instant::now() + STORAGE_TEST_TIMEOUT, JoinSet::new());
        for dns in names {
            let test = |primary| test_primary(primary, config.site.clone(), deadline);
            let primaries: JoinSet<_> = dns.split_by_primary().into_iter().map(test).collect();
            tests.spawn(async move { (dns.name, primaries.join_all().await) });
        }
        let mut delays_secondaries = false;
        for (dns_name, verdicts) in tests.join_all().await {
            if verdicts.iter().all(|verdict| matches!(verdict, StorageVerdict::ServerFailure(_)))
                && let Some(StorageVerdict::ServerFailure(error)) = verdicts.first()
            {
                let cause = error.diagnose().cause;
                let message = format!("{dns_name} would not follow a move: {cause}");
                let next =
                    remedy!("repair the name server, or: {}", Tierce::TicketsMoveForce(&name, &to));
                return Err(refusal_error(exit_code::NOT_NOW, name, message, next));
            }
            delays_secondaries |= verdicts
                .iter()
                .any(|verdict| matches!(verdict, StorageVerdict::Stored { has_secondaries: true }));
        }
        Ok(delays_secondaries.then(|| Instant::now() + NOTIFY_DELAY))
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
