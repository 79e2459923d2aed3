//! The loop of a member's task.
//!
//! All tenants of an arbitrator share one thread, and verifying a signature takes about 0.05 ms. So
//! an arbitrator's task yields after each step that verified one. A step that may have to verify
//! many signatures is moved to a blocking thread.

use tierce_link::memory::MemoryAccount;
use tierce_link::{LinkEvent, Role};
use tierce_sys::task::spawn_blocking;
use tierce_ticket::ledger::LedgerMessage;
use tierce_ticket::member::Input;
use tierce_ticket::message::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant as TokioInstant, sleep_until};

use super::{CLOSE_WRITE_ID, MAX_IDLE_SLEEP, MemberEvent, MemberTask, TaskInput};
use crate::clocks;
use crate::disk_probe::PROBE_INTERVAL;
use crate::journal::{JournalCompletion, JournalCompletionReceiver};

/// Verifying this many signatures takes about 3 ms. A step that may verify more runs on a blocking
/// thread, so that it does not delay the other tenants.
const MAX_SIGNATURES_ON_SHARED_THREAD: usize = 64;
const SIGNATURE_BYTES: usize = 64;
/// The assumed ratio of a snapshot's decoded size to its encoded size. Decoding cannot be
/// interrupted, so the memory budget is checked beforehand with this estimate.
const SNAPSHOT_EXPANSION_FACTOR: usize = 12;

#[allow(clippy::large_enum_variant)] // one at a time, on the stack
enum WorkItem {
    JournalCompletion(JournalCompletion),
    Input(TaskInput),
}

impl WorkItem {
    fn may_hold_many_signatures(&self) -> bool {
        let Self::Input(TaskInput::Link(LinkEvent::Frame { bytes, .. })) = self else {
            return false;
        };
        bytes.len() > MAX_SIGNATURES_ON_SHARED_THREAD * SIGNATURE_BYTES
    }
}

impl MemberTask {
    pub(crate) async fn run(
        mut self,
        inputs: &mut mpsc::Receiver<TaskInput>,
        mut completions: JournalCompletionReceiver,
    ) {
        self.notify_core_if_revoked();
        self.sync_removed_members_to_link();
        self.sync_key_list_to_link();
        self.sync_timers_to_link();
        self.execute_effects();
        let mut shutdown_reply: Option<oneshot::Sender<()>> = None;
        let shares_thread = self.identity.role == Role::Arbitrator;
        let account = MemoryAccount::for_tenant(self.identity.tenant.as_str());
        loop {
            if let Some(reason) = self.fatal_error.take() {
                tracing::error!(tenant = %self.identity.tenant, "member stopped voting: {reason}");
                let _ = self.event_tx.try_send(MemberEvent::Fatal(reason));
                // Release the store's lock, so that the tenant can be restarted.
                let _ = self.journal.submit_close(CLOSE_WRITE_ID);
                break;
            }
            let now = clocks::now();
            let wait = self
                .member
                .poll_deadline(now)
                .time_until_next(now)
                .unwrap_or(MAX_IDLE_SLEEP)
                .min(MAX_IDLE_SLEEP);
            // An arbitrator's tenants share one probe, and messages wake them often enough.
            let wait = if shares_thread { wait } else { wait.min(PROBE_INTERVAL) };
            let wake_at = TokioInstant::now() + wait;
            let work = tokio::select! {
                biased;
                done = completions.recv() => match done {
                    Some(JournalCompletion::Closed) | None => break,
                    Some(done) => WorkItem::JournalCompletion(done),
                },
                input = inputs.recv(), if shutdown_reply.is_none() => match input {
                    Some(TaskInput::Shutdown(done)) => {
                        shutdown_reply = Some(done);
                        if !self.journal.submit_close(CLOSE_WRITE_ID) {
                            break;
                        }
                        continue;
                    }
                    Some(input) => WorkItem::Input(input),
                    None => break,
                },
                () = sleep_until(wake_at) => WorkItem::Input(TaskInput::Core(Input::Tick.into())),
            };
            if shares_thread
                && (work.may_hold_many_signatures()
                    || self.member.unverified_signatures_exceed(MAX_SIGNATURES_ON_SHARED_THREAD))
            {
                let Some(task) = run_blocking(move || {
                    account.charge_allocations(|| self.handle_work_item(work));
                    self
                })
                .await
                else {
                    return;
                };
                self = task;
            } else {
                self.handle_work_item(work);
            }
            // Check the budget before persisting, so that a restart never loads state that exceeds
            // it.
            if account.is_over_budget() {
                self.fatal_error = Some(format!(
                    "the tenant uses {} bytes of memory, and its budget is {}; it restarts after a \
                     delay; next: tierce-arbitrator tenant quota {} --memory-bytes N",
                    account.used_bytes(),
                    account.budget_bytes(),
                    self.identity.tenant
                ));
                continue;
            }
            if shutdown_reply.is_none() {
                self.monitor_disk();
            }
            self.execute_effects();
            if shares_thread && self.signing_key.take_verify_called_flag() {
                yield_now().await;
            }
        }
        drop(shutdown_reply);
    }

    /// Returns false if the message carries a snapshot that would exceed the tenant's memory budget
    /// once decoded. The caller drops such a message instead of stopping the member, because the
    /// core has not yet checked that the sender is entitled to send it (R20).
    pub(super) fn fits_memory_budget(&self, message: &Message) -> bool {
        let snapshot = match message {
            Message::Ledger(LedgerMessage::SnapshotPart(part)) => part.total_bytes as usize,
            Message::Admitted { snapshot, .. } => snapshot.state.len(),
            _ => return true,
        };
        let required_bytes = snapshot.saturating_mul(SNAPSHOT_EXPANSION_FACTOR);
        MemoryAccount::for_tenant(self.identity.tenant.as_str())
            .fits_or_count_refusal(required_bytes)
    }

    fn handle_work_item(&mut self, work: WorkItem) {
        match work {
            WorkItem::JournalCompletion(done) => self.handle_journal_completion(done),
            WorkItem::Input(input) => self.dispatch_task_input(input),
        }
    }
}

/// A panic in `work` is propagated to the caller. Returns `None` if the runtime is shutting down.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let span = tracing::Span::current();
    let done =
        spawn_blocking(move || tierce_trace::contain_panic(|| span.in_scope(work))).await.ok()?;
    Some(done.unwrap_or_else(|panic| panic!("{panic}")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn run_blocking_lets_other_tasks_run_and_propagates_panic() {
        let (sender, receiver) = std::sync::mpsc::channel();
        tokio::spawn(async move { sender.send(()) });
        assert_eq!(
            run_blocking(move || receiver.recv_timeout(Duration::from_secs(10))).await,
            Some(Ok(()))
        );
        let panicking = Box::pin(async {
            run_blocking::<()>(|| panic!("two holders")).await;
        });
        assert!(
            tierce_trace::contain_task_panic(panicking)
                .await
                .unwrap_err()
                .0
                .contains("two holders")
        );
    }
}
