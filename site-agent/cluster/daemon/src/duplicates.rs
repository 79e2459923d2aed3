//! Refuses a change of the CIB that duplicates a service through a unit's alias or a copy of an OCF
//! resource. The node that receives the change checks it, because the coordinator reads no files.

use tierce_cib::agents::InstalledAgents;
use tierce_cib::duplicates::{agents_to_identify, find_new_duplicates, primitive_definitions};
use tierce_cib::xml::Document;
use tierce_coordinator::{ChangeError, Consequence};
use tierce_sys::task::spawn_blocking;
use tokio::time::timeout;

use crate::error::NodeError;
use crate::handle::{NodeCommand, NodeHandle};
use crate::limits::DUPLICATE_CHECK_TIMEOUT;
use crate::metadata::identify_agents;

/// `change` builds the new CIB from the live one. It returns `None` for a change that the
/// coordinator will reject anyway.
pub(crate) async fn predict_duplicates(
    handle: &NodeHandle,
    change: impl FnOnce(&Document) -> Option<Document> + Send + 'static,
) -> Result<Vec<Consequence>, NodeError> {
    let live = handle.request(|reply| NodeCommand::GetCibIfChanged(None, reply)).await;
    let live = live.ok().flatten().ok_or(NodeError::TaskExited)?;
    // A large CIB must not block this thread, which also forwards lease renewals.
    let prepared = spawn_blocking(move || {
        let new = change(&live)?;
        let agents =
            agents_to_identify(&primitive_definitions(&live), &primitive_definitions(&new));
        (!agents.is_empty()).then_some((live, new, agents))
    });
    let Some((live, new, agents)) = prepared.await.map_err(|_| NodeError::TaskExited)? else {
        return Ok(Vec::new());
    };
    let read = timeout(DUPLICATE_CHECK_TIMEOUT, identify_agents(&handle.executor, agents));
    let Ok(installed) = read.await else {
        return Ok(vec![Consequence::Unsupported {
            message: "a changed resource may duplicate another, and this node has not read the \
                      unit files or the agent's metadata in time"
                .to_owned(),
            remedy: "try again, or at another node".to_owned(),
        }]);
    };
    let search = spawn_blocking(move || {
        // The coordinator reports the duplicates that their names reveal.
        let by_name = find_new_duplicates(&live, &new, &InstalledAgents::default());
        let problems = find_new_duplicates(&live, &new, &installed).into_iter();
        problems
            .filter(|problem| !by_name.contains(problem))
            .map(|p| Consequence::Unsupported { message: p.message, remedy: p.hint })
            .collect()
    });
    search.await.map_err(|_| NodeError::TaskExited)
}

pub(crate) async fn reject_duplicates(
    handle: &NodeHandle,
    change: impl FnOnce(&Document) -> Option<Document> + Send + 'static,
) -> Result<(), NodeError> {
    let consequences = Box::pin(predict_duplicates(handle, change)).await?;
    if consequences.is_empty() {
        Ok(())
    } else {
        Err(ChangeError::BlockingConsequences(consequences).into())
    }
}
