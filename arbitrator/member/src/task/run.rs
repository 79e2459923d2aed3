//! The loop of a member's task.
//!
//! All tenants of an arbitrator share one thread, and a signature check takes about 0.05 ms. So a
//! tenant yields after each step with a check. A step that may need many runs on another thread.

use tierce_link::memory::Account;
use tierce_link::{LinkEvent, Role};
use tierce_ticket::ledger::LedgerMessage;
use tierce_ticket::member::Input;
use tierce_ticket::message::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{Instant as Timer, sleep_until};

use super::{CLOSE, IDLE, MemberEvent, Task, TaskInput};
use crate::clocks;
use crate::journal::{Done, Written};

/// About 3 ms of checks.
const MANY_SIGNATURES: usize = 64;
const SIGNATURE_BYTES: usize = 64;
/// A snapshot is decoded in one step. It needs room for this many times its size beforehand.
const SNAPSHOT_GROWTH: usize = 12;

#[allow(clippy::large_enum_variant)] // one at a time, on the stack
enum Work {
    Done(Done),
    Input(TaskInput),
}

impl Work {
    fn is_large(&self) -> bool {
        let Self::Input(TaskInput::Link(LinkEvent::Frame { bytes, .. })) = self else {
            return false;
        };
        bytes.len() > MANY_SIGNATURES * SIGNATURE_BYTES
    }
}

impl Task {
    pub(crate) async fn run(mut self, mut inputs: mpsc::Receiver<TaskInput>, mut written: Written) {
        self.stop_if_revoked();
        self.bar_removed();
        self.carry_out();
        let mut ending: Option<oneshot::Sender<()>> = None;
        let shares_thread = self.identity.role == Role::Arbitrator;
        let account = Account::of(self.identity.tenant.as_str());
        loop {
            if let Some(why) = self.fatal.take() {
                tracing::error!(tenant = %self.identity.tenant, "the member stops (R6): {why}");
                let _ = self.events.try_send(MemberEvent::Fatal(why));
                // The store's lock is given up, so that a tenant can be started again.
                let _ = self.journal.close(CLOSE);
                break;
            }
            let now = clocks::now();
            let wait = self.member.poll_deadline(now).after(now).unwrap_or(IDLE).min(IDLE);
            let mut wake = Timer::now() + wait;
            if let Some(pulse) = self.next_pulse {
                wake = wake.min(pulse);
            }
            let work = tokio::select! {
                biased;
                done = written.next() => match done {
                    Some(Done::Closed) | None => break,
                    Some(done) => Work::Done(done),
                },
                input = inputs.recv(), if ending.is_none() => match input {
                    Some(TaskInput::Shutdown(done)) => {
                        ending = Some(done);
                        if !self.journal.close(CLOSE) {
                            break;
                        }
                        continue;
                    }
                    Some(input) => Work::Input(input),
                    None => break,
                },
                () = sleep_until(wake) => Work::Input(TaskInput::Core(Input::Tick)),
            };
            if shares_thread
                && (work.is_large() || self.member.has_unchecked_signatures(MANY_SIGNATURES))
            {
                let Some(task) = aside(move || {
                    account.charge(|| self.work(work));
                    self
                })
                .await
                else {
                    return;
                };
                self = task;
            } else {
                self.work(work);
            }
            // Before anything is written: the next start must not load what exceeds the budget.
            if account.is_exceeded() {
                self.fatal = Some(format!(
                    "it holds {} bytes of memory, and its budget is {}; it starts again after a \
                     pause; next: tierce-arbitrator tenant quota {} --memory-bytes N",
                    account.used(),
                    account.budget(),
                    self.identity.tenant
                ));
                continue;
            }
            self.pulse();
            self.carry_out();
            if shares_thread && self.key.take_checked() {
                yield_now().await;
            }
        }
        drop(ending);
    }

    /// Whether there is memory for what a message unpacks to. If not, the message counts as lost.
    /// It does not stop the member, because its sender has not passed the gate yet (R20).
    pub(super) fn has_room_for(&self, message: &Message) -> bool {
        let snapshot = match message {
            Message::Ledger(LedgerMessage::SnapshotPart(part)) => part.total as usize,
            Message::Admitted { snapshot, .. } => snapshot.state.len(),
            _ => return true,
        };
        let needs = snapshot.saturating_mul(SNAPSHOT_GROWTH);
        Account::of(self.identity.tenant.as_str()).admit(needs)
    }

    fn work(&mut self, work: Work) {
        match work {
            Work::Done(done) => self.completed(done),
            Work::Input(input) => self.input(input),
        }
    }
}

/// Runs `work` on another thread. A panic there continues here. `None`: the process is ending.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let span = tracing::Span::current();
    let done = spawn_blocking(move || tierce_trace::contain(|| span.in_scope(work))).await.ok()?;
    Some(done.unwrap_or_else(|panic| panic!("{panic}")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_long_step_lets_other_tenants_run_and_its_panic_stays_with_its_tenant() {
        let (other, heard) = std::sync::mpsc::channel();
        tokio::spawn(async move { other.send(()) });
        assert_eq!(aside(move || heard.recv_timeout(Duration::from_secs(10))).await, Some(Ok(())));
        let broken = Box::pin(async {
            aside::<()>(|| panic!("two holders")).await;
        });
        assert!(tierce_trace::contain_task(broken).await.unwrap_err().0.contains("two holders"));
    }
}
