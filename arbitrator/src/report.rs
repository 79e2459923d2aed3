//! The arbitrator's part of `tierce report`. A site gets the data of its own tenant only.

use std::sync::Arc;

use serde_json::json;
use tierce_api::control::API_VERSION;
use tierce_link::report::ReportProvider;
use tierce_trace::{Entry, Redactor, ReportArchive, Value};
use tokio::runtime::Handle;

use crate::state::DaemonState;

/// The handler holds a weak reference, and returns an empty report once the daemon has shut down.
pub(crate) fn register_report_handler(shared: &Arc<DaemonState>) {
    let (weak_shared, runtime) = (Arc::downgrade(shared), Handle::current());
    let handler: ReportProvider = Arc::new(move |site| {
        let shared = weak_shared.upgrade();
        let report = shared.map(|shared| collect_report(&shared, &runtime, site.tenant.as_str()));
        let packed = report.and_then(|archive| archive.pack("report").ok());
        packed.unwrap_or_default()
    });
    shared.supervisor.host.link().serve_reports(handler);
}

fn collect_report(shared: &DaemonState, runtime: &Handle, tenant: &str) -> ReportArchive {
    let mut archive = ReportArchive::default();
    let snapshot = runtime.block_on(shared.snapshot_cache.get_or_refresh(&shared.supervisor));
    let is_only_tenant = snapshot.len() == 1;
    let snapshot = snapshot.iter().find(|snapshot| snapshot.name == tenant);
    let view = json!({
        "apiVersion": API_VERSION,
        "version": env!("CARGO_PKG_VERSION"),
        "tenant": snapshot.map(crate::stats::TenantSnapshot::to_view),
        "alarms": snapshot.map(|snapshot| &snapshot.alarms),
    });
    archive.add_file("arbitrator.json", view.to_string());
    let mut redactor = Redactor::default();
    redactor.allow_name(tenant);
    if let Some(recorder) = tierce_trace::global_recorder() {
        // An entry that names no tenant could reveal something about another tenant. It is
        // therefore included only if the arbitrator has a single tenant.
        let belongs_to_tenant = |entry: &Entry| {
            // A member's log entries carry the tenant in their enclosing span.
            let entry_tenant =
                entry.field_value("tenant").or_else(|| entry.field_value("member.tenant"));
            entry_tenant
                .and_then(Value::as_str)
                .map_or(is_only_tenant, |entry_tenant| entry_tenant == tenant)
        };
        let is_this_process = |process: &str, _: &str| process == recorder.process_name();
        // Add the flight recordings of this run and the previous one. Saved dumps are omitted,
        // because loading them would let one tenant's request use too much of the shared machine's
        // memory.
        let recorder_dir = recorder.ring_file_path().parent().unwrap_or(recorder.ring_file_path());
        redactor.allow_word(&recorder_dir.display().to_string());
        archive.add_recordings(&[("recorder", recorder_dir)], &is_this_process, &belongs_to_tenant);
    }
    archive.redact(&mut redactor);
    archive.remove_known_secrets(&redactor.build_redactions());
    archive
}
