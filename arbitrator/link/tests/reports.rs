//! Tests access to reports and to the control relay, including on standby nodes.

use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use tierce_link::report::{ReportClient, ReportProvider};
use tierce_link::{Link, LinkEvent, Role};

/// The delay exceeds the idle timeout, and the 3 MiB response exceeds the flow control window.
fn slow_report_provider(text: &'static str) -> ReportProvider {
    Arc::new(move |site| {
        std::thread::sleep(Duration::from_millis(1_500));
        let mut report = format!("{text} to {}: ", site.name).into_bytes();
        report.resize(3 << 20, b'.');
        report
    })
}

#[tokio::test]
async fn only_sites_of_the_tenant_can_fetch_reports() {
    let fixture = TenantFixture::new("acme");
    let (rome, zurich) = (fixture.start_site("rome"), fixture.start_arbitrator("zurich"));
    let paris =
        ReportClient::from_pki_dir(&fixture.issue_credentials(Role::Site, "paris")).unwrap();
    let address = |node: &TestMember| node.addr().to_string();
    let fetch = async |role, peer_name: &str, address: String| {
        paris.fetch_report(role, &member_name(peer_name), &address).await
    };

    // No report provider is registered yet.
    let error = fetch(Role::Site, "rome", address(&rome)).await.unwrap_err().to_string();
    assert!(error.contains("no-common-version"), "{error}");
    rome.link.serve_reports(slow_report_provider("rome"));
    zurich.link.serve_reports(slow_report_provider("zurich"));
    for (role, peer_name, node) in
        [(Role::Site, "rome", &rome), (Role::Arbitrator, "zurich", &zurich)]
    {
        let report = fetch(role, peer_name, address(node)).await.unwrap();
        assert!(report.starts_with(format!("{peer_name} to paris: ").as_bytes()));
        assert_eq!(report.len(), 3 << 20);
    }
    let error = fetch(Role::Site, "bern", address(&rome)).await.unwrap_err().to_string();
    assert!(error.contains("name-mismatch"), "{error}");

    let arbitrator_client = ReportClient::from_pki_dir(&fixture.member_dir("zurich")).unwrap();
    let error = arbitrator_client
        .fetch_report(Role::Site, &member_name("rome"), &address(&rome))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("name-mismatch"), "{error}");
    let foreign = TenantFixture::new("acme");
    let foreign =
        ReportClient::from_pki_dir(&foreign.issue_credentials(Role::Site, "paris")).unwrap();
    let error = foreign
        .fetch_report(Role::Site, &member_name("rome"), &address(&rome))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("wrong-ca"), "{error}");
}

/// A peer that dials both nodes of a site must connect to the active one.
#[tokio::test]
async fn standby_node_serves_reports_but_refuses_member_connections() {
    let fixture = TenantFixture::new("acme");
    let dir = fixture.issue_credentials(Role::Site, "rome");
    let standby_link =
        Link::bind_for_standby_node(ephemeral_loopback_addr(), &dir, slow_report_provider("n2"))
            .unwrap();
    let standby = standby_link.local_addr().unwrap();
    let mut paris = fixture.start_site("paris");
    let rome = fixture.identity(Role::Site, "rome");
    // The standby node responds first, but must not win the dial race.
    let active_addr =
        std::net::UdpSocket::bind(ephemeral_loopback_addr()).unwrap().local_addr().unwrap();
    paris.dial(&rome, &[standby, active_addr]);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(paris.link.connected_peers().is_empty());
    let active = TestMember::start_at(&dir, test_link_settings(), active_addr);
    let up = paris.wait_for_event("Up", |e| match e {
        LinkEvent::Up { remote, .. } => Some(remote),
        LinkEvent::Refused { reason, .. } => panic!("refused: {reason}"),
        _ => None,
    });
    assert_eq!(up.await, active_addr);

    // A site may also fetch reports from its own nodes.
    let reporter = ReportClient::from_pki_dir(&dir).unwrap();
    let report = reporter
        .fetch_report(Role::Site, &member_name("rome"), &standby.to_string())
        .await
        .unwrap();
    assert!(report.starts_with(b"n2 to rome: "));
    drop((active, standby_link));
}

#[tokio::test]
async fn relay_connects_only_same_site_nodes_to_active_agent() {
    use tierce_link::relay::RelayConnection;
    use tokio::io::AsyncReadExt as _;

    let fixture = TenantFixture::new("acme");
    let (rome, socket) = (fixture.start_site("rome"), fixture.member_dir("control"));
    let echo = tokio::net::UnixListener::bind(&socket).unwrap();
    tokio::spawn(async move {
        let (mut from, mut to) = echo.accept().await.unwrap().0.into_split();
        tokio::io::copy(&mut from, &mut to).await
    });
    rome.link.serve_control_relay(&socket);
    let standby = Link::bind_for_standby_node(
        ephemeral_loopback_addr(),
        &fixture.member_dir("rome"),
        slow_report_provider("n2"),
    )
    .unwrap();
    let addresses = [standby.local_addr().unwrap().to_string(), rome.addr().to_string()];
    assert!(RelayConnection::connect(&fixture.member_dir("rome"), &addresses[..1]).await.is_err());
    assert!(
        RelayConnection::connect(&fixture.issue_credentials(Role::Site, "paris"), &addresses)
            .await
            .is_err()
    );
    let mut relay =
        RelayConnection::connect(&fixture.member_dir("rome"), &addresses).await.unwrap();
    assert_eq!(relay.send_request(b"?").await.unwrap().read_u8().await.unwrap(), b'?');
}

#[tokio::test]
async fn removed_site_gets_no_report_verdict_or_renewal_until_readmitted() {
    let fixture = TenantFixture::new("acme");
    let (zurich, paris) = (fixture.start_arbitrator("zurich"), fixture.start_site("paris"));
    zurich.link.serve_reports(Arc::new(|_| Vec::new()));
    zurich.link.serve_joins(tierce_link::Ca::open(&fixture.member_dir("ca")).unwrap()).unwrap();
    let (dir, addresses) = (fixture.member_dir("paris"), vec![zurich.addr().to_string()]);
    for (removed, served) in
        [(vec![member_name("paris")], false), (vec![member_name("rome")], true)]
    {
        zurich.link.set_removed_members(&fixture.tenant, removed);
        let report = ReportClient::from_pki_dir(&dir)
            .unwrap()
            .fetch_report(Role::Arbitrator, &member_name("zurich"), &addresses[0])
            .await;
        let verdict_client = tierce_link::verdict::VerdictClient::new(
            &dir,
            member_name("zurich"),
            addresses.clone(),
        );
        let verdict = verdict_client.unwrap().request_verdict("1.8", || true).await;
        let renewal = tierce_link::join::replace_key(&dir, &addresses).await;
        assert_eq!([report.is_ok(), verdict.is_ok(), renewal.is_ok()], [served; 3]);
        paris.link.fetch_and_enforce_crl(&fixture.tenant, &addresses).await.unwrap();
    }
}
