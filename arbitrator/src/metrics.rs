//! The daemon's Prometheus metrics. Each scrape builds them from one snapshot.
//!
//! The number of series is bounded: the first 2,000 tenants by name have their own, and the rest
//! are summed under `tenant="_others"` (for certificate expiry: the earliest). No label carries a
//! peer's name or address, because untrusted peers choose those.

use std::time::{SystemTime, UNIX_EPOCH};

use tierce_link::memory::MemoryAccount;
use tierce_link::{CountersSnapshot, Refusal};
use tierce_metrics::{Metric, MetricsPage, arbitrator as arbitrator_metrics};

use crate::limits::MAX_TENANTS_WITH_OWN_METRICS;
use crate::stats::{Phase, TenantSnapshot};

/// The `tenant` label under which all tenants beyond `MAX_TENANTS_WITH_OWN_METRICS` are aggregated.
const OVERFLOW_TENANT_LABEL: &str = "_others";

pub(crate) struct MetricsSnapshot<'a> {
    pub(crate) tenants: &'a [TenantSnapshot],
    pub(crate) link_counters: CountersSnapshot,
    pub(crate) resident_bytes: Option<u64>,
    pub(crate) hardening_steps: &'a [crate::hardening::HardeningOutcome],
}

/// Returns the Prometheus text exposition format.
pub(crate) fn render_metrics(snapshot: &MetricsSnapshot<'_>) -> String {
    let mut page = MetricsPage::default();
    page.add_sample(&arbitrator_metrics::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1.0);
    add_tenant_counts(&mut page, snapshot.tenants);
    add_per_tenant_series(&mut page, snapshot.tenants);
    add_link_counters(&mut page, &snapshot.link_counters);
    if let Some(bytes) = snapshot.resident_bytes {
        page.add_sample(&arbitrator_metrics::RESIDENT_BYTES, &[], bytes as f64);
    }
    for s in snapshot.hardening_steps {
        page.add_bool_sample(&arbitrator_metrics::HARDENING, &[s.step], s.applied);
    }
    page.render()
}

fn add_tenant_counts(page: &mut MetricsPage, tenants: &[TenantSnapshot]) {
    for &state in Phase::ALL {
        let count = tenants.iter().filter(|t| t.phase == state).count();
        page.add_sample(&arbitrator_metrics::TENANTS, &[state.word()], count as f64);
    }
    let expiring = tenants.iter().filter(|t| t.certificate_expiring).count();
    page.add_sample(&arbitrator_metrics::CERTS_EXPIRING, &[], expiring as f64);
}

fn add_per_tenant_series(page: &mut MetricsPage, tenants: &[TenantSnapshot]) {
    let (labelled, others) = tenants.split_at(tenants.len().min(MAX_TENANTS_WITH_OWN_METRICS));
    let flag = |is_set: bool| f64::from(u8::from(is_set));
    let mut add_series = |metric: &'static Metric, value_of: &dyn Fn(&TenantSnapshot) -> f64| {
        for t in labelled {
            page.add_sample(metric, &[&t.name], value_of(t));
        }
        if !others.is_empty() {
            page.add_sample(metric, &[OVERFLOW_TENANT_LABEL], others.iter().map(value_of).sum());
        }
    };
    add_series(&arbitrator_metrics::TENANT_UP, &|t| flag(t.phase == Phase::Serving));
    add_series(&arbitrator_metrics::QUORUM, &|t| flag(t.is_quorate));
    add_series(&arbitrator_metrics::CONNECTIONS, &|t| t.connection_count.into());
    add_series(&arbitrator_metrics::TICKETS, &|t| t.ticket_count.into());
    add_series(&arbitrator_metrics::TICKETS_UNHELD, &|t| t.unheld_ticket_count.into());
    add_series(&arbitrator_metrics::STORE_BYTES, &|t| t.store_bytes as f64);
    add_series(&arbitrator_metrics::HEAP_BYTES, &|t| {
        MemoryAccount::for_tenant(&t.name).used_bytes() as f64
    });
    add_series(&arbitrator_metrics::OVER_QUOTA, &|t| flag(t.is_over_quota));
    add_series(&arbitrator_metrics::APPLIED_INDEX, &|t| t.applied_index as f64);
    add_series(&arbitrator_metrics::JOURNAL_WRITE_DURATION, &|t| {
        t.member_counters.avg_write_latency_us as f64 / 1e6
    });
    add_series(&arbitrator_metrics::JOURNAL_WRITES, &|t| t.member_counters.journal_writes as f64);
    add_series(&arbitrator_metrics::RENEWALS_ANSWERED, &|t| {
        t.member_counters.lease_renewals_received as f64
    });
    add_series(&arbitrator_metrics::OVER_QUOTA_DATAGRAMS, &|t| {
        t.throttle_counters.datagrams_over_quota as f64
    });
    add_series(&arbitrator_metrics::DELAYED_FRAMES, &|t| t.throttle_counters.frames_delayed as f64);
    add_series(&arbitrator_metrics::MESSAGES_MALFORMED, &|t| {
        t.member_counters.malformed_messages as f64
    });
    add_series(&arbitrator_metrics::ALARMS, &|t| t.alarms_total as f64);
    for t in labelled {
        if let Some(at) = t.certificate_expires_at {
            page.add_sample(&arbitrator_metrics::CERT_EXPIRY, &[&t.name], unix_seconds(at));
        }
    }
    if let Some(first) = others.iter().filter_map(|t| t.certificate_expires_at).min() {
        page.add_sample(
            &arbitrator_metrics::CERT_EXPIRY,
            &[OVERFLOW_TENANT_LABEL],
            unix_seconds(first),
        );
    }
}

fn unix_seconds(at: SystemTime) -> f64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as f64
}

fn add_link_counters(page: &mut MetricsPage, counters: &CountersSnapshot) {
    for (metric, count) in [
        (&arbitrator_metrics::DATAGRAMS_IN, counters.datagrams_in),
        (&arbitrator_metrics::DATAGRAMS_OUT, counters.datagrams_out),
        (&arbitrator_metrics::BYTES_IN, counters.datagram_bytes_in + counters.frame_bytes_in),
        (&arbitrator_metrics::BYTES_OUT, counters.datagram_bytes_out + counters.frame_bytes_out),
        (&arbitrator_metrics::FRAMES_IN, counters.frames_in),
        (&arbitrator_metrics::FRAMES_OUT, counters.frames_out),
        (&arbitrator_metrics::LINK_OVER_QUOTA, counters.datagrams_over_quota),
        (&arbitrator_metrics::PACKETS_OVER_LIMIT, counters.packets_over_limit),
        (&arbitrator_metrics::QUEUE_FULL_DROPS, counters.datagrams_queue_full),
        (&arbitrator_metrics::CONNECTIONS_UP, counters.connections_up),
        (&arbitrator_metrics::CONNECTIONS_DOWN, counters.connections_down),
    ] {
        page.add_sample(metric, &[], count as f64);
    }
    for reason in Refusal::ALL {
        page.add_sample(
            &arbitrator_metrics::REFUSALS,
            &[reason.as_str()],
            counters.refusal_count(reason) as f64,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tierce_link::TenantCountersSnapshot;
    use tierce_member::MemberCountersSnapshot;

    fn tenant_snapshot(name: &str, renewals: u64, expires_at: u64) -> TenantSnapshot {
        TenantSnapshot {
            name: name.to_owned(),
            phase: Phase::Serving,
            phase_detail: String::new(),
            connection_count: 2,
            ticket_count: 3,
            unheld_ticket_count: 0,
            is_quorate: true,
            is_local_disk_stalled: false,
            applied_index: 4,
            member_counters: MemberCountersSnapshot {
                lease_renewals_received: renewals,
                ..MemberCountersSnapshot::default()
            },
            store_bytes: 5,
            is_over_quota: false,
            not_admitted_reason: None,
            throttle_counters: TenantCountersSnapshot {
                datagrams_over_quota: 11,
                frames_delayed: 12,
                ..TenantCountersSnapshot::default()
            },
            certificate_expires_at: Some(UNIX_EPOCH + Duration::from_secs(expires_at)),
            certificate_expiring: false,
            alarms: vec![],
            alarms_total: 0,
        }
    }

    fn render_tenants(tenants: &[TenantSnapshot]) -> String {
        let link = CountersSnapshot::default();
        render_metrics(&MetricsSnapshot {
            tenants,
            link_counters: link,
            resident_bytes: Some(1024),
            hardening_steps: &[],
        })
    }

    #[test]
    fn render_includes_tenant_series_and_zero_refusal_counters() {
        let text = render_tenants(&[tenant_snapshot("acme", 7, 99)]);
        for line in [
            r#"tierce_renewals_answered_total{tenant="acme"} 7"#,
            r#"tierce_tenant_datagrams_over_quota_total{tenant="acme"} 11"#,
            r#"tierce_tenant_frames_delayed_total{tenant="acme"} 12"#,
            r#"tierce_cert_expiry_timestamp_seconds{tenant="acme"} 99"#,
            r#"tierce_arbitrator_tenants{state="serving"} 1"#,
            r#"tierce_link_refusals_total{reason="wrong-ca"} 0"#,
            "tierce_process_resident_memory_bytes 1024",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn tenants_beyond_label_limit_are_aggregated() {
        let tenants: Vec<_> = (0..MAX_TENANTS_WITH_OWN_METRICS + 3)
            .map(|n| tenant_snapshot(&format!("t{n:05}"), 1, 50_000 - n as u64))
            .collect();
        let text = render_tenants(&tenants);
        let series =
            text.lines().filter(|l| l.starts_with("tierce_renewals_answered_total{")).count();
        assert_eq!(series, MAX_TENANTS_WITH_OWN_METRICS + 1);
        assert!(text.contains(r#"tierce_renewals_answered_total{tenant="_others"} 3"#));
        let earliest = 50_000 - (MAX_TENANTS_WITH_OWN_METRICS + 2);
        let line =
            format!(r#"tierce_cert_expiry_timestamp_seconds{{tenant="_others"}} {earliest}"#);
        assert!(text.contains(&line));
    }
}
