//! Keeps the host from sending from a gated address, or reports that it does.

use std::net::IpAddr;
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

/// Says that the host prefers the service address `ip` to its own, and how to change that.
pub fn preferred_source_finding(ip: IpAddr) -> Finding {
    let text = format!("this host sends from {ip}, so a shut gate drops its own connections");
    let setting = if ip.is_ipv4() { "as a /32" } else { "with preferred_lft 0" };
    let next = remedy!(
        "give the interface an address of its own, then set {ip} {setting}, and as no route's \
         src; check: ip address show"
    );
    Finding::site_fault(text, next)
}

fn repair_source_selection(repairer: &mut GateRepairer) -> ReconcileReport {
    let fault = match repairer.repair_source_selection() {
        Ok(shut_sources) => shut_sources.first().copied().map(preferred_source_finding),
        Err(error) => Some(Finding::site_fault(
            format!("this host may send from a gated address: {error}"),
            remedy!("ip address show"),
        )),
    };
    ReconcileReport { repairs: Vec::new(), unrepaired_faults: fault.into_iter().collect() }
}
