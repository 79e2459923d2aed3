//! Tests authentication: authorities, identities, tenant isolation, expiry and revocation.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::common::*;
use bytes::Bytes;
use tierce_link::join::fetch_crl;
use tierce_link::pki::{MemberCredentials, RevocationTarget};
use tierce_link::{
    Ca, DisconnectReason, JoinError, Link, LinkEvent, PkiError, Refusal, RefusedBy, Role,
    TenantQuota,
};
use tierce_tests::wait::wait_for_async;
use tokio::time::sleep;

#[tokio::test]
async fn foreign_authority_is_refused_by_client_and_server() {
    let (trusted, foreign) = (TenantFixture::new("acme"), TenantFixture::new("acme"));
    let mut arb = trusted.start_arbitrator("arb");
    // This site trusts only the foreign authority, so it refuses the arbitrator's certificate.
    let mut site = foreign.start_site("north");
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_refusal(Refusal::WrongCa, RefusedBy::Local).await;
    arb.wait_for_refusal(Refusal::WrongCa, RefusedBy::Peer).await;
    // This site trusts the right authority but has a foreign certificate, so the arbitrator refuses
    // it.
    let dir = foreign.issue_credentials(Role::Site, "south");
    std::fs::copy(trusted.ca_dir().join("ca.pem"), dir.join("ca.pem")).unwrap();
    let mut impostor = TestMember::start(&dir, test_link_settings());
    impostor.dial(&arb.identity, &[arb.addr()]);
    impostor.wait_for_refusal(Refusal::WrongCa, RefusedBy::Peer).await;
    arb.wait_for_refusal(Refusal::WrongCa, RefusedBy::Local).await;
    assert!(arb.link.counters().refusal_count(Refusal::WrongCa) >= 1);
    assert!(arb.link.connected_peers().is_empty());
}

#[tokio::test]
async fn expired_certificate_is_refused_by_client_and_server() {
    let fixture = TenantFixture::new("acme");
    let short_lived_ca =
        Ca::open(&fixture.ca_dir()).unwrap().with_certificate_lifetime(Duration::from_secs(2));
    let short = fixture.member_dir("short");
    let info = short_lived_ca.issue_to_dir(Role::Site, &member_name("short"), &short).unwrap();
    let old_arb = fixture.member_dir("old-arb");
    // This certificate is issued later, so it may expire a whole second later.
    let last =
        short_lived_ca.issue_to_dir(Role::Arbitrator, &member_name("old-arb"), &old_arb).unwrap();
    assert!(info.needs_expiry_warning(SystemTime::now()), "expected an expiry warning");
    let mut arb = fixture.start_arbitrator("arb");
    let mut site = TestMember::start(&short, test_link_settings());
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_peer_up(&arb.identity).await;
    arb.wait_for_peer_up(&site.identity).await;
    sleep(last.remaining_lifetime(SystemTime::now()) + Duration::from_millis(1_100)).await;
    // Expiry leaves the existing connection open, and affects only new handshakes.
    assert_eq!(site.link.connected_peers().len(), 1);
    drop(site);
    let mut site = TestMember::start(&short, test_link_settings());
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_refusal(Refusal::OutsideValidityPeriod, RefusedBy::Peer).await;
    arb.wait_for_refusal(Refusal::OutsideValidityPeriod, RefusedBy::Local).await;
    // A client must refuse an expired server too.
    let mut old = TestMember::start(&old_arb, test_link_settings());
    let mut fresh = fixture.start_site("fresh");
    fresh.dial(&old.identity, &[old.addr()]);
    fresh.wait_for_refusal(Refusal::OutsideValidityPeriod, RefusedBy::Local).await;
    old.wait_for_refusal(Refusal::OutsideValidityPeriod, RefusedBy::Peer).await;
}

#[tokio::test]
async fn unknown_tenant_is_refused_and_counted() {
    let (acme, other) = (TenantFixture::new("acme"), TenantFixture::new("other"));
    let mut arb = acme.start_arbitrator("arb");
    let mut site = other.start_site("north");
    let expected_peer = other.identity(Role::Arbitrator, "arb");
    site.dial(&expected_peer, &[arb.addr()]);
    site.wait_for_refusal(Refusal::UnknownTenant, RefusedBy::Peer).await;
    arb.wait_for_refusal(Refusal::UnknownTenant, RefusedBy::Local).await;
    assert!(arb.link.counters().refusal_count(Refusal::UnknownTenant) >= 1);
}

#[tokio::test]
async fn tenants_on_one_socket_are_isolated() {
    let (a, b) = (TenantFixture::new("tenant-a"), TenantFixture::new("tenant-b"));
    let mut arb = a.start_arbitrator("arb");
    let b_arb = b.issue_credentials(Role::Arbitrator, "arb");
    arb.link.add_tenant(&b_arb, TenantQuota::default()).unwrap();
    // Honest members of both are served side by side.
    let (mut site_a, mut site_b) = (a.start_site("north"), b.start_site("north"));
    let b_arb_id = b.identity(Role::Arbitrator, "arb");
    site_a.dial(&arb.identity, &[arb.addr()]);
    site_b.dial(&b_arb_id, &[arb.addr()]);
    site_a.wait_for_peer_up(&arb.identity).await;
    site_b.wait_for_peer_up(&b_arb_id).await;
    arb.wait_for_peer_up(&site_a.identity).await;
    // A member of tenant A presents its valid certificate under the server name of tenant B.
    let attacker_dir = a.issue_credentials(Role::Site, "evil");
    let (_endpoint, conn) = connect_raw_client(
        arb.addr(),
        &b.tenant.to_sni(),
        &b_arb,
        Some(&attacker_dir),
        b"tierce/1",
    )
    .await;
    if let Ok(conn) = conn {
        let mut hello = conn.open_uni().await.unwrap();
        let _ = hello.write_all(b"anything").await;
        conn.closed().await;
    }
    arb.wait_for_event("refusal", |e| match e {
        LinkEvent::Refused {
            reason: Refusal::TenantMismatch,
            peer,
            refused_by: RefusedBy::Local,
            ..
        } => {
            assert_eq!(peer.unwrap().name, member_name("evil"));
            Some(())
        }
        LinkEvent::Up { peer, .. } => {
            assert_ne!(peer.name, member_name("evil"), "let in as {peer}");
            None
        }
        _ => None,
    })
    .await;
    // Datagrams stay in their tenant although the names are the same.
    site_a.link.send_datagram(&a.tenant, &arb.identity.name, Bytes::from_static(b"of a")).unwrap();
    let from = arb
        .wait_for_event("datagram", |e| match e {
            LinkEvent::Datagram { peer, bytes } => Some((peer.tenant, bytes)),
            _ => None,
        })
        .await;
    assert_eq!(from, (a.tenant.clone(), Bytes::from_static(b"of a")));
    // Removing tenant B must not affect the connections of tenant A.
    arb.link.remove_tenant(&b.tenant).unwrap();
    site_b
        .wait_for_event("Down", |e| match e {
            LinkEvent::Down { reason, .. } => Some(reason),
            _ => None,
        })
        .await;
    assert!(arb.link.remove_tenant(&b.tenant).is_err());
    sleep(Duration::from_millis(200)).await;
    assert_eq!(site_a.link.connected_peers().len(), 1);
}

#[tokio::test]
async fn peer_with_unexpected_name_or_role_is_refused() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    let mut site = fixture.start_site("north");
    for expected in
        [fixture.identity(Role::Arbitrator, "other"), fixture.identity(Role::Site, "arb")]
    {
        site.dial(&expected, &[arb.addr()]);
        site.wait_for_refusal(Refusal::NameMismatch, RefusedBy::Local).await;
        site.link.remove_peer(&fixture.tenant, &expected.name);
        site.drain_events();
    }
    arb.wait_for_event("refusal", |e| match e {
        LinkEvent::Refused { refused_by: RefusedBy::Peer, .. } => Some(()),
        LinkEvent::Up { peer, .. } => panic!("{peer} came up"),
        _ => None,
    })
    .await;
}

#[tokio::test]
async fn client_without_certificate_is_refused_after_handshake() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    let arb_dir = fixture.member_dir("arb");
    let (_endpoint, conn) =
        connect_raw_client(arb.addr(), &fixture.tenant.to_sni(), &arb_dir, None, b"tierce/1").await;
    if let Ok(conn) = conn {
        conn.closed().await;
    }
    arb.wait_for_refusal(Refusal::NoCertificate, RefusedBy::Local).await;
    // Joins are refused until `serve_joins` is called.
    let (_endpoint, conn) =
        connect_raw_client(arb.addr(), &fixture.tenant.to_sni(), &arb_dir, None, b"tierce-join/1")
            .await;
    if let Ok(conn) = conn {
        conn.closed().await;
    }
    arb.wait_for_refusal(Refusal::JoinNotServed, RefusedBy::Local).await;
}

#[tokio::test]
async fn certificate_rotation_affects_only_new_connections() {
    let fixture = TenantFixture::new("acme");
    let arb = fixture.start_arbitrator("arb");
    let mut site = fixture.start_site("north");
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_peer_up(&arb.identity).await;
    let serial_at_arb = || arb.link.connected_peers().first().map(|p| p.certificate.serial.clone());
    let old = serial_at_arb().unwrap();
    let new = fixture.ca.rotate_member_credentials(&fixture.member_dir("north")).unwrap();
    assert_ne!(new.serial, old);
    let reloaded = site.link.reload_tenant(&fixture.tenant).unwrap();
    assert_eq!(reloaded.serial, new.serial);
    let new_arb = fixture.ca.rotate_member_credentials(&fixture.member_dir("arb")).unwrap();
    arb.link.reload_tenant(&fixture.tenant).unwrap();
    sleep(Duration::from_millis(500)).await;
    assert_eq!(serial_at_arb().unwrap(), old, "the old connection goes on");
    assert!(!site.drain_events().iter().any(|e| matches!(e, LinkEvent::Down { .. })));
    site.link.remove_peer(&fixture.tenant, &arb.identity.name);
    wait_for_async("the connection is closed", EVENT_TIMEOUT, async || serial_at_arb().is_none())
        .await;
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_peer_up(&arb.identity).await;
    assert_eq!(serial_at_arb().unwrap(), new.serial);
    assert_eq!(site.link.connected_peers()[0].certificate.serial, new_arb.serial);
}

#[tokio::test]
async fn revoked_member_is_disconnected_and_cannot_reconnect() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    let (mut bad, mut good) = (fixture.start_site("bad"), fixture.start_site("good"));
    for site in [&mut bad, &mut good] {
        site.dial(&arb.identity, &[arb.addr()]);
        site.wait_for_peer_up(&arb.identity).await;
    }
    assert_eq!(fixture.ca.revoke(&RevocationTarget::Member(member_name("bad"))).unwrap(), 1);
    assert!(matches!(
        fixture.ca.revoke(&RevocationTarget::Member(member_name("bad"))),
        Err(PkiError::NothingToRevoke(_))
    ));
    std::fs::copy(fixture.ca_dir().join("crl.pem"), fixture.member_dir("arb").join("crl.pem"))
        .unwrap();
    arb.link.reload_tenant(&fixture.tenant).unwrap();
    arb.wait_for_event("Down", |e| match e {
        LinkEvent::Down { peer, reason: DisconnectReason::Revoked, .. } => {
            assert_eq!(peer.name, member_name("bad"));
            Some(())
        }
        _ => None,
    })
    .await;
    arb.wait_for_refusal(Refusal::Revoked, RefusedBy::Local).await;
    bad.wait_for_event("refusal", |e| match e {
        LinkEvent::Refused { reason: Refusal::Revoked, refused_by: RefusedBy::Peer, .. } => {
            Some(())
        }
        _ => None,
    })
    .await;
    assert_eq!(good.link.connected_peers().len(), 1);
    let names: Vec<_> = arb.link.connected_peers().into_iter().map(|p| p.identity.name).collect();
    assert_eq!(names, [member_name("good")]);
    // A revoked server is refused by a client that has the list.
    std::fs::copy(fixture.ca_dir().join("crl.pem"), fixture.member_dir("good").join("crl.pem"))
        .unwrap();
    good.link.reload_tenant(&fixture.tenant).unwrap();
    good.dial(&bad.identity, &[bad.addr()]);
    good.wait_for_refusal(Refusal::Revoked, RefusedBy::Local).await;
    let listing = fixture.ca.inventory().unwrap();
    let revoked: Vec<_> =
        listing.certificates.iter().filter(|c| c.is_revoked).map(|c| &c.identity.name).collect();
    assert_eq!(revoked, [&member_name("bad")]);
}

#[test]
fn load_rejects_crl_signed_by_foreign_authority() {
    let (trusted, foreign) = (TenantFixture::new("acme"), TenantFixture::new("acme"));
    let dir = trusted.issue_credentials(Role::Site, "north");
    foreign.issue_credentials(Role::Site, "x");
    foreign.ca.revoke(&RevocationTarget::Member(member_name("x"))).unwrap();
    std::fs::copy(foreign.ca_dir().join("crl.pem"), dir.join("crl.pem")).unwrap();
    let error = MemberCredentials::load(&dir).unwrap_err().to_string();
    assert!(error.contains("did not sign"), "{error}");
}

/// Returns three things: an old authority that has a CRL, a new authority of the same tenant, and
/// the directory with the credentials that the new one issued to `north`.
fn old_and_new_authorities() -> (TenantFixture, TenantFixture, PathBuf) {
    let (old, new) = (TenantFixture::new("acme"), TenantFixture::new("acme"));
    old.issue_credentials(Role::Site, "north");
    old.issue_credentials(Role::Site, "gone");
    old.ca.revoke(&RevocationTarget::Member(member_name("gone"))).unwrap();
    assert!(old.ca.sync_crl_with_member(&old.member_dir("north")).unwrap());
    let dir = new.issue_credentials(Role::Site, "north");
    (old, new, dir)
}

#[test]
fn authority_refuses_to_modify_foreign_member_dir() {
    let (old, _new, dir) = old_and_new_authorities();
    let refused = |e| assert!(matches!(e, PkiError::AuthorityMismatch { .. }), "{e}");
    refused(old.ca.sync_crl_with_member(&dir).unwrap_err());
    refused(old.ca.rotate_member_credentials(&dir).unwrap_err());
    assert!(!dir.join("crl.pem").exists());
    MemberCredentials::load(&dir).unwrap();
}

#[tokio::test]
async fn serve_joins_rejects_untrusted_authority() {
    let (old, _new, dir) = old_and_new_authorities();
    let node = TestMember::start(&dir, test_link_settings());
    let refused = node.link.serve_joins(Ca::open(&old.ca_dir()).unwrap()).unwrap_err();
    assert!(refused.to_string().contains("`ca` in agent.toml"), "{refused}");
}

#[test]
fn reissuing_under_new_authority_discards_old_crl() {
    let (old, new, _) = old_and_new_authorities();
    let dir = old.member_dir("north");
    new.ca.issue_to_dir(Role::Site, &member_name("north"), &dir).unwrap();
    MemberCredentials::load(&dir).unwrap();
}

fn replace_dir_with_copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

fn revoked_member_names(ca: &Ca) -> Vec<String> {
    let certificates = ca.inventory().unwrap().certificates;
    certificates.into_iter().filter(|c| c.is_revoked).map(|c| c.identity.name.to_string()).collect()
}

#[test]
fn restored_authority_recovers_revocations_from_local_member() {
    let fixture = TenantFixture::new("acme");
    let [north, ..] =
        ["north", "x", "y", "z"].map(|member| fixture.issue_credentials(Role::Site, member));
    replace_dir_with_copy(&fixture.ca_dir(), &fixture.member_dir("copy"));
    fixture.ca.revoke(&RevocationTarget::Member(member_name("x"))).unwrap();
    assert!(fixture.ca.sync_crl_with_member(&north).unwrap());
    replace_dir_with_copy(&fixture.member_dir("copy"), &fixture.ca_dir());
    assert_eq!(revoked_member_names(&fixture.ca), [] as [&str; 0]);
    // The restored authority has forgotten that x is revoked. It must recover that from north's
    // CRL, and keep it through further revocations.
    for (member, expected) in [("y", &["x", "y"][..]), ("z", &["x", "y", "z"])] {
        fixture.ca.revoke(&RevocationTarget::Member(member_name(member))).unwrap();
        assert!(fixture.ca.sync_crl_with_member(&north).unwrap());
        assert_eq!(revoked_member_names(&fixture.ca), expected);
    }
    assert!(!fixture.ca.sync_crl_with_member(&north).unwrap(), "the CRL is already current");
}

#[tokio::test]
async fn restored_authority_crl_propagates_between_revoked_members() {
    let fixture = TenantFixture::new("acme");
    let last = fixture.issue_credentials(Role::Site, "last");
    replace_dir_with_copy(&fixture.ca_dir(), &fixture.member_dir("copy"));
    // The backup contains neither these certificates nor the revocation in north's CRL.
    let (north, arb, south) =
        (fixture.start_site("north"), fixture.start_arbitrator("arb"), fixture.start_site("south"));
    fixture.issue_credentials(Role::Site, "x");
    fixture.ca.revoke(&RevocationTarget::Member(member_name("x"))).unwrap();
    fixture.ca.sync_crl_with_member(&fixture.member_dir("north")).unwrap();
    replace_dir_with_copy(&fixture.member_dir("copy"), &fixture.ca_dir());
    sleep(Duration::from_millis(1_100)).await;
    fixture.ca.revoke_members_by_name(&["north", "arb", "south"].map(member_name)).unwrap();
    fixture.ca.sync_crl_with_member(&last).unwrap();
    let mut last = TestMember::start(&last, test_link_settings());
    for (from, to, recipient) in
        [(&north, &last, &north), (&north, &arb, &arb), (&south, &arb, &south)]
    {
        assert!(!recipient.link.is_local_certificate_revoked(&fixture.tenant));
        from.dial(&to.identity, &[to.addr()]);
        wait_for_async("the member receives the CRL", EVENT_TIMEOUT, async || {
            recipient.link.is_local_certificate_revoked(&fixture.tenant)
        })
        .await;
    }
    assert!(
        TestMember::start(&fixture.member_dir("arb"), test_link_settings())
            .link
            .is_local_certificate_revoked(&fixture.tenant),
        "restarted"
    );
    // Revocation by name does not affect certificates that are issued later.
    let reissued = fixture.start_site("south");
    reissued.dial(&last.identity, &[last.addr()]);
    last.wait_for_peer_up(&reissued.identity).await;
}

#[tokio::test]
async fn crl_exchange_ignores_crl_of_foreign_authority() {
    let (trusted, foreign) = (TenantFixture::new("acme"), TenantFixture::new("acme"));
    let (arb, dir) = (trusted.start_arbitrator("arb"), trusted.member_dir("arb"));
    for (fixture, is_accepted) in [(&foreign, false), (&trusted, true)] {
        fixture.ca.revoke_members_by_name(&[member_name("arb")]).unwrap();
        let (_endpoint, conn) = connect_raw_client(
            arb.addr(),
            &trusted.tenant.to_sni(),
            &dir,
            None,
            b"tierce-revoked/1",
        )
        .await;
        let conn = conn.unwrap();
        let (mut send, _recv) = conn.open_bi().await.unwrap();
        send.write_all(&fixture.ca.current_crl().unwrap().unwrap()).await.unwrap();
        send.finish().unwrap();
        conn.closed().await;
        assert_eq!(dir.join("crl.pem").exists(), is_accepted);
        assert_eq!(arb.link.is_local_certificate_revoked(&trusted.tenant), is_accepted);
    }
}

#[tokio::test]
async fn member_rejects_crl_rollback_and_its_crl_repairs_authority() {
    let fixture = TenantFixture::new("acme");
    let arb = fixture.start_arbitrator("arb");
    arb.link.serve_joins(Ca::open(&fixture.ca_dir()).unwrap()).unwrap();
    let addresses = [arb.addr().to_string()];
    let [north, ..] =
        ["north", "x", "y", "z"].map(|member| fixture.issue_credentials(Role::Site, member));
    replace_dir_with_copy(&fixture.ca_dir(), &fixture.member_dir("copy"));
    fixture.ca.revoke(&RevocationTarget::Member(member_name("x"))).unwrap();
    assert!(fetch_crl(&north, &addresses).await.unwrap());
    let saved_crl = std::fs::read(north.join("crl.pem")).unwrap();
    replace_dir_with_copy(&fixture.member_dir("copy"), &fixture.ca_dir());
    for newer in [None, Some("y"), Some("z")] {
        if let Some(member) = newer {
            fixture.ca.revoke(&RevocationTarget::Member(member_name(member))).unwrap();
        }
        let error = fetch_crl(&north, &addresses).await.unwrap_err();
        assert!(
            matches!(error, JoinError::Pki(PkiError::MissingRevocations { missing_count: 1, .. })),
            "{error}"
        );
        assert_eq!(std::fs::read(north.join("crl.pem")).unwrap(), saved_crl);
    }
    std::fs::copy(north.join("crl.pem"), fixture.ca_dir().join("crl.pem")).unwrap();
    assert!(fetch_crl(&north, &addresses).await.unwrap());
    assert_eq!(revoked_member_names(&fixture.ca), ["x", "y", "z"]);
}

#[test]
fn ca_rejects_name_conflict_reinit_and_foreign_tenant() {
    let fixture = TenantFixture::new("acme");
    fixture.issue_credentials(Role::Site, "north");
    assert!(matches!(
        fixture.ca.issue_credentials(Role::Arbitrator, &member_name("north")),
        Err(PkiError::NameTaken { .. })
    ));
    assert!(matches!(Ca::init(&fixture.ca_dir(), &fixture.tenant), Err(PkiError::CaExists(_))));
    let other = TenantFixture::new("other");
    assert!(matches!(
        other.ca.rotate_member_credentials(&fixture.member_dir("north")),
        Err(PkiError::TenantMismatch { .. })
    ));
}

#[test]
fn credentials_load_at_every_step_of_rotation() {
    let fixture = TenantFixture::new("acme");
    let dir = fixture.issue_credentials(Role::Site, "north");
    let read = |f: &str| std::fs::read(dir.join(f)).unwrap();
    let (old_cert, old_key) = (read("cert.pem"), read("key.pem"));
    fixture.ca.rotate_member_credentials(&dir).unwrap();
    let (new_cert, new_key) = (read("cert.pem"), read("key.pem"));
    let both = [&new_key[..], b"\n", &old_key].concat();
    // These are the combinations of files that a rotation passes through, in order. A crash can
    // leave any of them.
    for (cert, key) in
        [(&old_cert, &old_key), (&old_cert, &both), (&new_cert, &both), (&new_cert, &new_key)]
    {
        std::fs::write(dir.join("cert.pem"), cert).unwrap();
        std::fs::write(dir.join("key.pem"), key).unwrap();
        MemberCredentials::load(&dir).unwrap();
    }
    std::fs::write(dir.join("key.pem"), &old_key).unwrap();
    assert!(matches!(MemberCredentials::load(&dir), Err(PkiError::InvalidFile { .. })));
}

#[tokio::test]
async fn link_rejects_duplicate_tenant_busy_port_and_self_as_peer() {
    let fixture = TenantFixture::new("acme");
    let arb = fixture.start_arbitrator("arb");
    let duplicate = arb.link.add_tenant(&fixture.member_dir("arb"), TenantQuota::default());
    assert!(matches!(duplicate, Err(tierce_link::LinkError::TenantExists(_))));
    let taken = Link::bind(arb.addr(), test_link_settings());
    assert!(matches!(taken, Err(tierce_link::LinkError::Bind { .. })));
    let self_spec =
        tierce_link::PeerToDial { identity: arb.identity.clone(), addresses: vec!["a:1".into()] };
    assert!(matches!(
        arb.link.add_peer(self_spec),
        Err(tierce_link::LinkError::InvalidPeer { .. })
    ));
}

#[tokio::test]
async fn authority_change_keeps_existing_connections() {
    let (old, new) = (TenantFixture::new("acme"), TenantFixture::new("acme"));
    let (mut arb, mut site) = (old.start_arbitrator("arb"), old.start_site("north"));
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_peer_up(&arb.identity).await;
    arb.wait_for_peer_up(&site.identity).await;
    for (node, role) in [(&site, Role::Site), (&arb, Role::Arbitrator)] {
        let node_name = node.identity.name.as_str();
        std::fs::remove_dir_all(old.member_dir(node_name)).unwrap();
        std::fs::rename(new.issue_credentials(role, node_name), old.member_dir(node_name)).unwrap();
        node.link.reload_tenant(&old.tenant).unwrap();
        // Long enough for a dead connection to be noticed.
        tokio::time::sleep(test_link_settings().timers.idle_timeout * 2).await;
        assert_eq!(
            node.link.connected_peers().len(),
            1,
            "after {node_name} has its new credentials"
        );
    }
    assert!(!site.drain_events().iter().any(|e| matches!(e, LinkEvent::Down { .. })));
    // New connections are made under the new authority, and under no other.
    let mut south =
        TestMember::start(&new.issue_credentials(Role::Site, "south"), test_link_settings());
    south.dial(&arb.identity, &[arb.addr()]);
    south.wait_for_peer_up(&arb.identity).await;
    let mut late = old.start_site("late");
    late.dial(&arb.identity, &[arb.addr()]);
    late.wait_for_refusal(Refusal::WrongCa, RefusedBy::Local).await;
}

#[test]
fn removal_revokes_renewed_certificates_but_not_reinvited_member() {
    let (fixture, x) = (TenantFixture::new("acme"), member_name("x"));
    let issue = || drop(fixture.ca.issue_credentials(Role::Site, &x).unwrap());
    issue();
    let removed_at = SystemTime::now();
    issue();
    fixture.ca.invite(Role::Site, &x, &["a:1".to_owned()], Duration::from_mins(1)).unwrap();
    issue();
    fixture.ca.revoke_removed_member(&x, removed_at).unwrap();
    let certificates = fixture.ca.inventory().unwrap().certificates;
    assert_eq!(certificates.iter().map(|c| c.is_revoked).collect::<Vec<_>>(), [true, true, false]);
}

#[test]
fn revoking_or_removing_member_cancels_open_invitation() {
    let (fixture, soon) = (TenantFixture::new("acme"), SystemTime::now() + Duration::from_mins(1));
    for member in ["w", "x", "y", "z"].map(member_name) {
        fixture
            .ca
            .invite(Role::Site, &member, &["a:1".to_owned()], Duration::from_hours(1))
            .unwrap();
    }
    fixture.ca.revoke(&RevocationTarget::Member(member_name("x"))).unwrap();
    fixture.ca.revoke_removed_member(&member_name("y"), soon).unwrap();
    fixture.ca.revoke_members_by_name(&[member_name("z")]).unwrap();
    let invitations = fixture.ca.inventory().unwrap().invitations;
    let open = invitations
        .iter()
        .map(|invitation| invitation.state == tierce_link::pki::InvitationState::Open);
    assert_eq!(open.collect::<Vec<_>>(), [true, false, false, false]);
}
