//! Keeps the host from sending from a gated address, or reports that it does.

use std::path::Path;
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_gate::{GateRepairer, IntentStore};
use tierce_remedy::remedy;

use crate::protections::reconcile_on_blocking_thread;
use crate::{ReconcileReport, RepairTarget};

/// Lengthens the interval to just under 2 s, because each pass lists all addresses of the host.
const PASS_DELAY: Duration = Duration::from_millis(1400);

/// Separate from the repair of gates, which must not wait for the kernel's routing lock.
pub(crate) struct SourceSelectionRepairTarget(Option<GateRepairer>);

impl SourceSelectionRepairTarget {
    pub(crate) fn new(runtime_dir: &Path) -> Self {
        Self(Some(GateRepairer::new(IntentStore::new(runtime_dir))))
    }
}

impl RepairTarget for SourceSelectionRepairTarget {
    const KIND: &'static str = "gate";

    async fn reconcile(&mut self) -> ReconcileReport {
        tokio::time::sleep(PASS_DELAY).await;
        reconcile_on_blocking_thread(&mut self.0, repair_source_selection).await
    }
}

fn repair_source_selection(repairer: &mut GateRepairer) -> ReconcileReport {
    let fault = match repairer.repair_source_selection() {
        Ok(shut_sources) => shut_sources.first().map(|ip| {
            Finding::site_fault(
                format!("{ip} is a primary address, so its gate drops the host's traffic"),
                remedy!("set {ip} as a /32, after the host's own address; check: ip address show"),
            )
        }),
        Err(error) => Some(Finding::site_fault(
            format!("this host may send from a gated address: {error}"),
            remedy!("ip address show"),
        )),
    };
    ReconcileReport { repairs: Vec::new(), unrepaired_faults: fault.into_iter().collect() }
}
