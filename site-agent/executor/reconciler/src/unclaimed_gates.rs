//! Reports the gates of retired addresses, which a restored ruleset brings back.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use tierce_api::finding::Finding;
use tierce_gate::{GateRepairer, IntentStore};
use tierce_remedy::remedy;
use tierce_sys::task::spawn_blocking;
use tokio::sync::watch;

use crate::{ReconcileReport, RepairTarget};

/// Gives one scan in about 10 s while there is nothing to report.
const PASSES_BETWEEN_SCANS: u32 = 24;
/// Leaves room for the other findings of the site.
const MAX_REPORTED_GATES: usize = 2;

pub(crate) struct UnclaimedGateScan {
    reader: Option<GateRepairer>,
    gated_addresses: watch::Receiver<BTreeSet<IpAddr>>,
    passes_until_scan: u32,
}

impl UnclaimedGateScan {
    pub(crate) fn new(
        runtime_dir: &Path,
        gated_addresses: watch::Receiver<BTreeSet<IpAddr>>,
    ) -> Self {
        let reader = Some(GateRepairer::new(IntentStore::new(runtime_dir)));
        Self { reader, gated_addresses, passes_until_scan: 0 }
    }
}

impl RepairTarget for UnclaimedGateScan {
    const KIND: &'static str = "gate";

    async fn reconcile(&mut self) -> ReconcileReport {
        let mut report = ReconcileReport::default();
        if self.passes_until_scan > 0 {
            self.passes_until_scan -= 1;
            return report;
        }
        let Some(mut reader) = self.reader.take() else { return report };
        let scan = spawn_blocking(move || (reader.find_unclaimed_gates(), reader));
        let Ok((result, reader)) = scan.await else { return report };
        self.reader = Some(reader);
        match result {
            Ok(mut unclaimed) => {
                unclaimed.retain(|ip, _| !self.gated_addresses.borrow().contains(ip));
                for (ip, commands) in unclaimed.into_iter().take(MAX_REPORTED_GATES) {
                    report.unrepaired_faults.push(unclaimed_gate_finding(ip, &commands));
                }
            }
            Err(error) => report.unrepaired_faults.push(Finding::site_fault(
                format!("the search for gates without an owner fails: {error}"),
                remedy!("nft list table inet tierce"),
            )),
        }
        if report.unrepaired_faults.is_empty() {
            self.passes_until_scan = PASSES_BETWEEN_SCANS;
        }
        report
    }
}

fn unclaimed_gate_finding(ip: IpAddr, commands: &[String]) -> Finding {
    let commands = commands.join("; ");
    Finding::site_fault(
        format!("a gate with no known owner blocks {ip}, probably from a saved ruleset"),
        remedy!(
            "only if no ticket or resource uses {ip} any more, delete it from the saved ruleset, \
             then: nft '{commands}'"
        ),
    )
}
