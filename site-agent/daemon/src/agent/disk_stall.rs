//! Moves the tickets away from a site whose disk stays stalled (S3).

use std::time::Duration;

use tierce_ticket::limits::DISK_STALL_THRESHOLD;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Agent;
use super::start_failure::try_hand_over;
use crate::format::format_duration;
use crate::limits::{DEFAULT_MAX_DISK_STALL, MAX_LEDGER_COMMANDS_IN_FLIGHT};
use tierce_handover::HandoverCause;
use tierce_handover::limits::HANDOVER_RETRY_INTERVAL;

impl Agent {
    /// Refuses new tickets during a stall, and hands the held ones over after `max-disk-stall`.
    pub(super) async fn handle_disk_stall(&mut self) {
        let stall =
            self.shared.member.inspect(tierce_ticket::member::Member::disk_stall).await.flatten();
        let was_stalled =
            std::mem::replace(&mut self.shared.state().is_disk_stalled, stall.is_some());
        if was_stalled != stall.is_some() {
            self.send_readiness_to_member();
        }
        let limit =
            self.shared.config().max_disk_stall.map_or(DEFAULT_MAX_DISK_STALL, Duration::from);
        if stall.is_none_or(|stall| stall + DISK_STALL_THRESHOLD < limit)
            || self.disk_stall_handovers.as_ref().is_some_and(|task| !task.is_finished())
        {
            return;
        }
        let shared = self.shared.clone();
        self.disk_stall_handovers = Some(tokio::spawn(async move {
            let held = shared.member.inspect(|member, _| {
                let grants = member.registry()?.tickets().filter_map(|ticket| {
                    let grant = ticket.holder()?;
                    (*grant.site == member.settings().name).then_some((ticket.id, grant.term))
                });
                Some(grants.collect::<Vec<_>>())
            });
            let held = held.await.flatten().unwrap_or_default();
            let (cause, reason) =
                (HandoverCause::DiskStalled, format!("it has lasted {}", format_duration(limit)));
            for batch in held.chunks(MAX_LEDGER_COMMANDS_IN_FLIGHT) {
                let mut handovers = JoinSet::new();
                for &(ticket, term) in batch {
                    handovers.spawn(try_hand_over(
                        shared.clone(),
                        ticket,
                        term,
                        cause,
                        reason.clone(),
                        None,
                    ));
                }
                handovers.join_all().await;
            }
            sleep(HANDOVER_RETRY_INTERVAL).await;
        }));
    }
}
