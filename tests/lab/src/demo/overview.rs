//! Observes the headroom, the copies, the route and the name for the demo's report.

use std::time::SystemTime;

use tierce_dns::{Name, RecordType};
use tierce_output::evidence::query::fetch_status;
use tierce_output::overview::{ClusterOverview, DnsRow};
use tierce_output::table::Tone;
use tokio::time::Instant;

use super::cluster::{SERVICE_NAME, SITES};
use super::limits::DAEMON_REQUEST_TIMEOUT;
use super::phases::PhaseRunner;

/// Asks the site that has served last. Returns `None` if its agent does not respond.
pub(super) async fn fetch_overview(runner: &PhaseRunner) -> Option<ClusterOverview> {
    let holder = runner.observations.last_client_response()?.site_index;
    let socket = runner.cluster.control_socket(holder);
    let status = fetch_status(&socket, false, DAEMON_REQUEST_TIMEOUT).await.ok()?;
    let mut overview = ClusterOverview::from_status(&status, SystemTime::now());
    overview.names.extend(query_service_name(runner, holder).await);
    Some(overview)
}

async fn query_service_name(runner: &PhaseRunner, holder: usize) -> Option<DnsRow> {
    let (server, name) = (runner.net.dns_addr, Name::from_ascii(SERVICE_NAME).ok()?);
    let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
    let response = tierce_dns::query(server, &name, RecordType::A, deadline).await.ok()?;
    let addresses = response.addresses();
    let site = runner.cluster.service_addrs.iter().position(|at| addresses.contains(&at.ip()));
    let (grade, state) =
        if site == Some(holder) { (Tone::Good, "in sync") } else { (Tone::Bad, "WRONG ADDRESS") };
    Some(DnsRow {
        ticket: runner.cluster.ticket.clone(),
        name: SERVICE_NAME.to_owned(),
        server: server.to_string(),
        site: site.map(|site| SITES[site].to_owned()),
        term: None,
        addresses: addresses.iter().map(ToString::to_string).collect(),
        grade,
        state: state.to_owned(),
    })
}
