//! Reports a unit that is under different tickets. Tierce cannot refuse an edit of Pacemaker's CIB.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use tierce_api::finding::Finding;
use tierce_cib::agents::{InstalledAgents, configured_agents};
use tierce_cib::duplicates::primitives_by_service;
use tierce_cib::views::ticket_deps::ticket_dependencies;
use tierce_cib::xml::Document;
use tierce_executor::unit_names::resolve_unit_names;
use tierce_remedy::remedy;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::backend::limits::DUPLICATE_SEARCH_TIMEOUT;

/// A read from a stalled disk cannot be cancelled, so further searches would use up the threads.
static SEARCH_PERMIT: Semaphore = Semaphore::const_new(1);
static LAST_FINDINGS: Mutex<Vec<Finding>> = Mutex::new(Vec::new());

/// Returns the findings of the last search that has ended, and whether that is this one.
pub(super) async fn search_with_timeout(
    search: impl FnOnce() -> Vec<Finding> + Send + 'static,
) -> (Vec<Finding>, bool) {
    let is_current = if let Ok(permit) = SEARCH_PERMIT.try_acquire() {
        let task = spawn_blocking(move || {
            let findings = search();
            *LAST_FINDINGS.lock().unwrap_or_else(PoisonError::into_inner) = findings;
            drop(permit);
        });
        matches!(timeout(DUPLICATE_SEARCH_TIMEOUT, task).await, Ok(Ok(())))
    } else {
        false
    };
    (LAST_FINDINGS.lock().unwrap_or_else(PoisonError::into_inner).clone(), is_current)
}

/// Duplicates with equal tickets stay at one site, and may be meant for different nodes. Blocks on
/// the file system.
pub(super) fn duplicate_unit_findings(doc: &Document) -> Vec<Finding> {
    let unit_by_agent = resolve_unit_names(&configured_agents(doc));
    let installed = InstalledAgents { unit_by_agent, ..InstalledAgents::default() };
    let dependencies = ticket_dependencies(doc);
    let mut findings = Vec::new();
    for (service, ids) in primitives_by_service(doc, &installed) {
        let tickets: BTreeSet<Vec<_>> = ids
            .iter()
            .filter_map(|id| Some(dependencies.get(id)?.loss_effect_by_ticket.keys().collect()))
            .collect();
        if tickets.len() > 1 {
            let (ids, unit) = (ids.join(" and "), service.name);
            findings.push(Finding::site_fault(
                format!("{ids} manage {unit} under different tickets, so two sites may run it"),
                remedy!("keep one of them; when the service may restart: pcs resource delete ID"),
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stalled_search_keeps_the_last_findings_and_is_not_repeated() {
        let known = || vec![Finding::site_fault("duplicate", remedy!("keep one of them"))];
        search_with_timeout(known).await;
        drop(SEARCH_PERMIT.acquire().await);
        let (_release, stall) = std::sync::mpsc::channel::<Vec<Finding>>();
        let stalled = search_with_timeout(move || stall.recv().unwrap_or_default()).await;
        assert_eq!(stalled, (known(), false));
        assert_eq!(search_with_timeout(Vec::new).await, stalled);
    }

    #[test]
    fn unit_is_reported_only_under_different_tickets() {
        for (ticket, expected) in [("t", 0), ("u", 1)] {
            let doc = Document::parse(format!(
                "<cib><configuration><resources><primitive id='a' class='systemd' type='web'/>\
                 <primitive id='b' class='service' type='web'/></resources><constraints>\
                 <rsc_ticket id='c' rsc='a' ticket='t'/>\
                 <rsc_ticket id='d' rsc='b' ticket='{ticket}'/></constraints></configuration></cib>"
            ))
            .unwrap();
            assert_eq!(duplicate_unit_findings(&doc).len(), expected);
        }
    }
}
