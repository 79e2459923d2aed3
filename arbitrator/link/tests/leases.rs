//! Tests that only the nodes of a site can query its active agent for leases.

use std::sync::Arc;

use crate::common::*;
use tierce_link::Role;
use tierce_link::lease::LeaseClient;

#[tokio::test]
async fn lease_queries_require_the_sites_own_certificate() {
    let fixture = TenantFixture::new("acme");
    let dir = fixture.issue_credentials(Role::Site, "rome");
    let rome = TestMember::start(&dir, test_link_settings());
    rome.link.serve_lease_queries(Arc::new(|request| [request, b"!".as_slice()].concat()));
    let unused_addr =
        std::net::UdpSocket::bind(ephemeral_loopback_addr()).unwrap().local_addr().unwrap();
    let standby = TestMember::start(&dir, test_link_settings());
    let mut addresses = vec![unused_addr.to_string(), standby.addr().to_string()];
    let errors = LeaseClient::new(&dir, addresses.clone()).unwrap().connect().await.unwrap_err();
    assert_eq!(errors.into_iter().map(|error| error.address).collect::<Vec<_>>(), addresses);

    // Neither a dead address nor a standby hides the active node from the first attempt.
    addresses.push(rome.addr().to_string());
    let node = LeaseClient::new(&dir, addresses).unwrap().connect().await.unwrap();
    for request in [&b"b"[..], b"c"] {
        assert_eq!(node.query(request).await.unwrap(), [request, b"!"].concat());
    }
    // Keep-alives must hold the connection open beyond the idle timeout.
    tokio::time::sleep(tierce_link::limits::REQUEST_IDLE_TIMEOUT * 5 / 4).await;
    assert_eq!(node.query(b"d").await.unwrap(), b"d!");

    for (role, name) in [(Role::Site, "paris"), (Role::Arbitrator, "zurich")] {
        let dir = fixture.issue_credentials(role, name);
        let other = LeaseClient::new(&dir, vec![rome.addr().to_string()]).unwrap();
        let error = other.connect().await.unwrap_err()[0].to_string();
        assert!(error.contains("name-mismatch"), "{error}");
    }
    let foreign_ca = TenantFixture::new("acme");
    let foreign_client = LeaseClient::new(
        &foreign_ca.issue_credentials(Role::Site, "rome"),
        vec![rome.addr().to_string()],
    )
    .unwrap();
    assert!(foreign_client.connect().await.unwrap_err()[0].to_string().contains("wrong-ca"));
}
