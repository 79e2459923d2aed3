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
    let addresses = vec![unused_addr.to_string(), rome.addr().to_string()];

    let mut node = LeaseClient::new(&dir, addresses.clone()).unwrap();
    assert!(
        node.query(b"a").await.unwrap_err().to_string().contains(&unused_addr.to_string()),
        "the error must name the unreachable address"
    );
    for request in [&b"b"[..], b"c"] {
        assert_eq!(node.query(request).await.unwrap(), [request, b"!"].concat());
    }
    // Keep-alives must hold the connection open beyond the idle timeout.
    tokio::time::sleep(tierce_link::limits::REQUEST_IDLE_TIMEOUT * 5 / 4).await;
    assert_eq!(node.query(b"d").await.unwrap(), b"d!");

    for (role, name) in [(Role::Site, "paris"), (Role::Arbitrator, "zurich")] {
        let dir = fixture.issue_credentials(role, name);
        let mut other = LeaseClient::new(&dir, vec![rome.addr().to_string()]).unwrap();
        let error = other.query(b"until when?").await.unwrap_err().to_string();
        assert!(error.contains("name-mismatch"), "{error}");
    }
    let foreign_ca = TenantFixture::new("acme");
    let mut foreign_client = LeaseClient::new(
        &foreign_ca.issue_credentials(Role::Site, "rome"),
        vec![rome.addr().to_string()],
    )
    .unwrap();
    assert!(
        foreign_client.query(b"until when?").await.unwrap_err().to_string().contains("wrong-ca")
    );
}
