//! Output of `tenant list`, which combines the daemon's live state with the files on disk.

use std::fmt::Write as _;
use std::time::SystemTime;

use serde::Serialize;
use tierce_api::control::{API_VERSION, TenantView};
use tierce_link::limits::{QUEUE_SLOT_BYTES, TENANT_QUEUE_SLOTS};

use crate::data_dir::{Quota, TenantDir};
use crate::time_format;

/// One tenant in the output of `tenant list`. The counters are `None` unless a running daemon has
/// loaded the tenant.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct TenantRow {
    name: String,
    state: String,
    #[serde(rename = "connected")]
    connections: Option<u32>,
    tickets: Option<u32>,
    renewals: Option<u64>,
    /// Counts only refusals due to `Quota::max_connections`.
    #[serde(rename = "refused")]
    connections_refused: Option<u64>,
    /// Counts only drops due to `Quota::datagrams_per_second`.
    #[serde(rename = "over_quota")]
    datagrams_dropped: Option<u64>,
    /// Counts delays due to `Quota::frames_per_second`.
    #[serde(rename = "delayed")]
    frames_delayed: Option<u64>,
    /// Messages refused because they would have exceeded `Quota::memory_bytes`.
    #[serde(rename = "over_memory")]
    messages_over_memory: Option<u64>,
    store_bytes: u64,
    memory_bytes: Option<u64>,
    certificate: Option<CertificateSummary>,
    quota: Option<Quota>,
    /// Bounds the received messages that are queued for the voter.
    #[serde(rename = "inbox_bytes")]
    max_inbox_bytes: usize,
}

#[derive(Clone, Debug, Serialize)]
struct CertificateSummary {
    member: String,
    not_after: String,
    days_left: f64,
    state: CertificateValidity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum CertificateValidity {
    #[serde(rename = "good")]
    Valid,
    /// The certificate is in the last third of its lifetime.
    #[serde(rename = "renew")]
    RenewalDue,
    #[serde(rename = "ended")]
    Expired,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum TenantLoadStatus<'a> {
    NoDaemon,
    NotLoaded,
    Loaded(&'a TenantView),
}

impl TenantRow {
    pub(crate) fn load(
        name: &str,
        dir: &TenantDir,
        load_status: TenantLoadStatus<'_>,
        now: SystemTime,
    ) -> Self {
        let certificate = dir.load_certificate(name).ok().map(|info| CertificateSummary {
            member: info.identity.name.to_string(),
            not_after: time_format::format_utc(info.not_after),
            days_left: info.remaining_lifetime(now).as_secs_f64() / 86_400.0,
            state: match (info.not_after <= now, info.needs_expiry_warning(now)) {
                (true, _) => CertificateValidity::Expired,
                (_, true) => CertificateValidity::RenewalDue,
                _ => CertificateValidity::Valid,
            },
        });
        let (view, state) = match load_status {
            TenantLoadStatus::NoDaemon => (None, "stopped: the daemon is not running".to_owned()),
            TenantLoadStatus::NotLoaded => {
                (None, "stopped: the daemon has not read it yet (reload it)".to_owned())
            }
            TenantLoadStatus::Loaded(view) => (Some(view), view.state.clone()),
        };
        Self {
            name: name.to_owned(),
            state,
            connections: view.map(|v| v.connection_count),
            tickets: view.map(|v| v.ticket_count),
            renewals: view.map(|v| v.renewals),
            connections_refused: view.map(|v| v.refused_connections),
            datagrams_dropped: view.map(|v| v.datagrams_over_quota),
            frames_delayed: view.map(|v| v.delayed_frames),
            messages_over_memory: view.map(|v| v.messages_over_memory),
            store_bytes: dir.store_size_bytes(),
            memory_bytes: view.and_then(|v| v.memory_bytes),
            certificate,
            quota: dir.read_quota().ok(),
            max_inbox_bytes: TENANT_QUEUE_SLOTS as usize * QUEUE_SLOT_BYTES,
        }
    }

    fn format_certificate(&self) -> String {
        match &self.certificate {
            None => "unreadable".to_owned(),
            Some(c) if c.state == CertificateValidity::Expired => format!("ended {}", c.not_after),
            Some(c) if c.state == CertificateValidity::RenewalDue => {
                format!("{:.1} d left: renew", c.days_left)
            }
            Some(c) => format!("{:.0} d left", c.days_left),
        }
    }
}

pub(crate) fn format_json(tenants: &[TenantRow]) -> String {
    let value = serde_json::json!({ "apiVersion": API_VERSION, "tenants": tenants });
    format!("{value:#}")
}

/// Returns `used/budget`, with `-` for an unknown value.
fn format_quota_usage(used: Option<u64>, budget: Option<u64>) -> String {
    let format_count = |n: Option<u64>| n.map_or("-".to_owned(), |n| n.to_string());
    format!("{}/{}", format_count(used), format_count(budget))
}

fn format_throttling(t: &TenantRow) -> String {
    let parts = [
        (t.connections_refused, "connections refused"),
        (t.datagrams_dropped, "datagrams dropped"),
        (t.frames_delayed, "frames delayed"),
        (t.messages_over_memory, "messages refused for lack of memory"),
    ];
    let parts: Vec<String> = parts
        .iter()
        .filter_map(|(n, label)| n.filter(|n| *n > 0).map(|n| format!("{n} {label}")))
        .collect();
    if parts.is_empty() { "-".to_owned() } else { parts.join(", ") }
}

/// Columns with a quota show `used/quota`.
pub(crate) fn format_table(tenants: &[TenantRow]) -> String {
    if tenants.is_empty() {
        return "no tenants; next: tierce-arbitrator tenant add NAME --join -\n".to_owned();
    }
    let header = [
        "NAME",
        "CONNECTED",
        "TICKETS",
        "STORE (KiB)",
        "MEMORY (KiB)",
        "DATAGRAMS/S",
        "FRAMES/S",
        "RENEWALS",
        "LIMITED",
        "CERTIFICATE",
        "STATE",
    ]
    .map(str::to_owned);
    let mut rows = vec![header];
    rows.extend(tenants.iter().map(|t| {
        [
            t.name.clone(),
            format_quota_usage(
                t.connections.map(u64::from),
                t.quota.map(|q| q.max_connections as u64),
            ),
            format_quota_usage(t.tickets.map(u64::from), t.quota.map(|q| q.max_tickets.into())),
            format_quota_usage(Some(t.store_bytes / 1024), t.quota.map(|q| q.store_bytes / 1024)),
            format_quota_usage(
                t.memory_bytes.map(|n| n / 1024),
                t.quota.map(|q| q.memory_bytes as u64 / 1024),
            ),
            t.quota.map_or("-".to_owned(), |q| format!("max {}", q.datagrams_per_second)),
            t.quota.map_or("-".to_owned(), |q| format!("max {}", q.frames_per_second)),
            t.renewals.map_or("-".to_owned(), |n| n.to_string()),
            format_throttling(t),
            t.format_certificate(),
            t.state.clone(),
        ]
    }));
    let widths: Vec<usize> = (0..rows[0].len())
        .map(|i| rows.iter().map(|r| r[i].chars().count()).max().unwrap_or(0))
        .collect();
    let mut text = String::new();
    for row in rows {
        for (i, cell) in row.iter().enumerate() {
            // The last column is not padded, to avoid trailing spaces.
            let width = if i + 1 == row.len() { 0 } else { widths[i] + 2 };
            let _ = write!(text, "{cell:<width$}");
        }
        text.push('\n');
    }
    text
}
