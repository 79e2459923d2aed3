//! Runs a request so that its change gets into the audit trail exactly once, even if the client
//! hangs up.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::{Caller, ChangeRecord, ControlOp, Reply, ValueChange};
use tokio::sync::{mpsc, watch};

use super::handlers::handle_request;
use super::response::exit_code;
use crate::shared::AgentContext;
use crate::trail;

/// A longer command is recorded while it runs. A shorter one is not slowed by another entry.
const RECORDING_DELAY: Duration = Duration::from_secs(1);

/// Publishes its record when it is dropped, which happens when the client hangs up.
struct PendingRecord {
    shared: Arc<AgentContext>,
    record: Option<ChangeRecord>,
    is_committed: watch::Receiver<bool>,
}

impl PendingRecord {
    fn publish(&mut self, is_confirmed: bool) -> Option<tokio::task::JoinHandle<()>> {
        let record = ChangeRecord { is_confirmed, ..self.record.take()? };
        Some(tokio::spawn(trail::publish(self.shared.clone(), record)))
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        let is_committed = *self.is_committed.borrow();
        self.publish(is_committed);
    }
}

/// `caller` is `None` for a request that is not recorded.
pub(super) async fn handle_and_record(
    shared: &Arc<AgentContext>,
    request: ControlOp,
    caller: Option<Caller>,
    progress: mpsc::Sender<Reply>,
) -> Reply {
    let (committed_tx, mut is_committed) = watch::channel(false);
    let handle = |request, caller| handle_request(shared, request, caller, progress, committed_tx);
    // The main loop records a reload, because only it knows the old and the new file.
    let Some(caller) = caller.clone().filter(|_| request != ControlOp::Reload) else {
        return handle(request, caller).await;
    };
    let mut record = trail::describe_request(&request, caller);
    if matches!(request, ControlOp::Stop { .. } | ControlOp::Restart { .. }) {
        // Afterwards the process may be gone.
        record.action.insert_str(0, "request ");
        trail::publish(shared.clone(), record).await;
        return handle(request, None).await;
    }
    record.set_changes(read_changes(shared, request.clone()).await);
    let mut pending = PendingRecord {
        shared: shared.clone(),
        record: Some(record),
        is_committed: is_committed.clone(),
    };
    let mut work = pin!(handle(request, None));
    let runs_long = async {
        let is_committed = is_committed.wait_for(|is_committed| *is_committed).await.is_ok();
        tokio::time::sleep(RECORDING_DELAY).await;
        is_committed
    };
    let reply = tokio::select! {
        reply = &mut work => reply,
        true = runs_long => {
            pending.publish(true);
            work.await
        }
    };
    let is_committed = *pending.is_committed.borrow();
    let publishing = match &reply {
        Reply::Error(error) if !is_committed => match error.exit_code {
            exit_code::OUTCOME_UNKNOWN | exit_code::TIMEOUT => pending.publish(false),
            _ => {
                pending.record = None;
                None
            }
        },
        _ => pending.publish(true),
    };
    if let Some(task) = publishing {
        let _ = task.await;
    }
    reply
}

async fn read_changes(shared: &AgentContext, request: ControlOp) -> Vec<ValueChange> {
    let read = shared.member.inspect(move |member, _| {
        let registry = member.registry()?;
        let request = match request {
            ControlOp::ForceGrant { name, wait_ms } => {
                ControlOp::Grant { name, to: member.settings().name.to_string(), wait_ms }
            }
            other => other,
        };
        Some(trail::requested_changes(&request, registry))
    });
    read.await.flatten().unwrap_or_default()
}
