//! Connections under cuts, NAT rebindings and restarts (S1, S5, I4).

use std::time::{Duration, Instant};

use bytes::Bytes;
use tierce_link::{ConnectionTimers, DisconnectReason, LinkEvent, Role};
use tokio::time::sleep;

use crate::common::*;

/// Sets an idle timeout that outlasts the test.
fn keep_silent_connections(member: &TestMember) {
    let timers =
        ConnectionTimers { idle_timeout: Duration::from_mins(1), ..test_link_settings().timers };
    member.link.set_connection_timers(&member.identity.tenant, timers);
}

/// Returns the site that has dialled, and the arbitrator.
async fn connect_through_proxy() -> (TestMember, TestMember, UdpProxy) {
    let fixture = TenantFixture::new("acme");
    let (mut site, mut arb) = (fixture.start_site("north"), fixture.start_arbitrator("arb"));
    let proxy = UdpProxy::spawn(arb.addr()).await;
    site.dial(&arb.identity, &[proxy.addr]);
    site.wait_for_peer_up(&arb.identity).await;
    arb.wait_for_peer_up(&site.identity).await;
    (site, arb, proxy)
}

async fn wait_on_same_connection(member: &mut TestMember, is_awaited: impl Fn(LinkEvent) -> bool) {
    let select = |event| {
        assert!(!matches!(event, LinkEvent::Up { .. } | LinkEvent::Down { .. }), "{event:?}");
        is_awaited(event).then_some(())
    };
    member.wait_for_event("awaited event", select).await;
}

/// The datagram is sent once, and must be the next one that arrives.
async fn deliver_datagram(from: &TestMember, to: &mut TestMember) {
    from.link.send_datagram(&to.identity.tenant, &to.identity.name, "fresh".into()).unwrap();
    wait_on_same_connection(to, |event| {
        let LinkEvent::Datagram { bytes, .. } = event else { return false };
        assert!(bytes == "fresh", "a datagram was held back");
        true
    })
    .await;
}

#[tokio::test]
async fn cut_is_reported_at_both_ends_and_holds_no_datagram_back() {
    let (mut site, mut arb, proxy) = connect_through_proxy().await;
    proxy.block_traffic();
    for (from, to) in [(&site, &arb.identity), (&arb, &site.identity)] {
        keep_silent_connections(from);
        // This frame fills the congestion window.
        from.link.send_frame(&to.tenant, &to.name, Bytes::from(vec![0; 200_000])).unwrap();
    }
    for _ in 0..50 {
        sleep(Duration::from_millis(30)).await;
        for (from, to) in [(&site, &arb.identity), (&arb, &site.identity)] {
            from.link.send_datagram(&to.tenant, &to.name, Bytes::from(vec![0; 900])).unwrap();
        }
    }
    for member in [&mut site, &mut arb] {
        let is_silent = |e| matches!(e, LinkEvent::Reachability { is_reachable: false, .. });
        wait_on_same_connection(member, is_silent).await;
        assert!(member.link.connected_peers().is_empty());
        // The proxy must read the last datagrams while it still drops them.
        sleep(Duration::from_millis(100)).await;
    }
    proxy.restore_traffic();
    deliver_datagram(&site, &mut arb).await;
    deliver_datagram(&arb, &mut site).await;
    tierce_tests::wait::wait_for_async("both ends recover", EVENT_TIMEOUT, async || {
        [&site.link, &arb.link]
            .iter()
            .all(|link| link.connected_peers().len() == 1 && link.counters().frames_in == 1)
    })
    .await;
}

#[tokio::test]
async fn long_cut_ends_connection_as_idle_and_heals_quickly() {
    let (mut site, mut arb, proxy) = connect_through_proxy().await;
    proxy.block_traffic();
    for member in [&mut site, &mut arb] {
        let reason = member.wait_for_event("Down", |event| match event {
            LinkEvent::Down { reason, .. } => Some(reason),
            _ => None,
        });
        assert_eq!(reason.await, DisconnectReason::IdleTimeout);
    }
    // By then, QUIC's own retransmissions would be seconds apart.
    sleep(Duration::from_secs(2)).await;
    proxy.restore_traffic();
    let start = Instant::now();
    site.wait_for_peer_up(&arb.identity).await;
    assert!(start.elapsed() < Duration::from_secs(1), "healed after {:?}", start.elapsed());
}

#[tokio::test]
async fn only_path_that_drops_handshakes_but_passes_renewals_is_named() {
    let (site, arb, proxy) = connect_through_proxy().await;
    keep_silent_connections(&site);
    keep_silent_connections(&arb);
    // The first two limits are the UDP payloads that fit the MTUs 1,280 and 1,200.
    for (max_payload, expected) in
        [(1_232, vec![]), (1_172, vec![arb.identity.name.clone()]), (0, vec![])]
    {
        proxy.limit_payload(max_payload);
        let peers = site.link.find_peers_with_small_mtu(&site.identity.tenant).await;
        assert_eq!(peers, expected, "at {max_payload} bytes");
    }
}

#[tokio::test]
async fn connection_follows_nat_rebinding() {
    let (mut site, mut arb, proxy) = connect_through_proxy().await;
    for _ in 0..10 {
        proxy.rebind.notify_one();
        deliver_datagram(&site, &mut arb).await;
        deliver_datagram(&arb, &mut site).await;
    }
}

#[tokio::test]
async fn restarted_arbitrator_is_reconnected_before_idle_timeout() {
    let fixture = TenantFixture::new("acme");
    let dir = fixture.issue_credentials(Role::Arbitrator, "arb");
    let arb = KillableMember::start(&dir, ephemeral_loopback_addr());
    let (addr, mut site) = (arb.addr(), fixture.start_site("north"));
    keep_silent_connections(&site);
    site.dial(&arb.identity, &[addr]);
    site.wait_for_peer_up(&arb.identity).await;
    arb.kill();
    let arb = TestMember::start_at(&dir, test_link_settings(), addr);
    site.wait_for_peer_up(&arb.identity).await;
}

#[tokio::test]
async fn close_during_blocked_write_is_not_reported_as_garbage() {
    let (mut site, arb, _proxy) = connect_through_proxy().await;
    let to = &arb.identity;
    site.link.send_frame(&to.tenant, &to.name, Bytes::from(vec![0; 4 << 20])).unwrap();
    arb.link.shutdown("maintenance").await;
    let reason = site.wait_for_event("Down", |event| match event {
        LinkEvent::Down { reason, .. } => Some(reason.as_str()),
        _ => None,
    });
    assert_eq!(reason.await, "closed-by-peer");
}

#[tokio::test]
async fn dial_avoids_service_address_that_kernel_would_choose() {
    for wildcard in ["0.0.0.0:0", "[::]:0"] {
        let fixture = TenantFixture::new("acme");
        let mut arb = fixture.start_arbitrator("arb");
        let dir = fixture.issue_credentials(Role::Site, "north");
        let site = TestMember::start_at(&dir, test_link_settings(), wildcard.parse().unwrap());
        let own_addresses = ["203.0.113.77:1", "127.0.0.7:1"].map(String::from).into();
        site.link.avoid_source_addresses(vec![[127, 0, 0, 1].into()], own_addresses);
        site.dial(&arb.identity, &[arb.addr()]);
        arb.wait_for_peer_up(&site.identity).await;
        assert_eq!(arb.link.connected_peers()[0].remote.ip().to_string(), "127.0.0.7");
    }
}
