//! Tests that garbage, floods and misbehaving members do not disrupt other peers.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::common::*;
use bytes::Bytes;
use tierce_link::{DisconnectReason, LinkEvent, Placement, Refusal, RefusedBy, Role};
use tierce_tests::random::Random;
use tokio::time::sleep;

#[tokio::test]
async fn garbage_datagram_flood_does_not_disrupt_service() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    let mut site = fixture.start_site("north");
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_peer_up(&arb.identity).await;
    arb.wait_for_peer_up(&site.identity).await;

    let seed = std::process::id().into();
    eprintln!("seed {seed}");
    let (stop, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (flood_stop, flood_sent, target) = (stop.clone(), sent.clone(), arb.addr());
    let flood = std::thread::spawn(move || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (mut rng, mut buffer) = (Random::new(seed), vec![0u8; 65_000]);
        while !flood_stop.load(Ordering::Relaxed) {
            rng.fill_bytes(&mut buffer[..2_048]);
            let len = match rng.below(10) {
                0 => 65_000,
                1 => 1,
                n => 20 + (n as usize * 150),
            };
            if rng.chance_percent(50) {
                // Looks like the first packet of a QUIC handshake.
                buffer[0] = 0xc0 | buffer[0] & 0x0f;
                buffer[1..5].copy_from_slice(&[0, 0, 0, 1]);
                buffer[5] %= 21;
            }
            if socket.send_to(&buffer[..len], target).is_ok() {
                flood_sent.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let start = Instant::now();
    let mut delivered = 0u32;
    while start.elapsed() < Duration::from_secs(3) {
        let frame = Bytes::from(delivered.to_be_bytes().to_vec());
        site.link.send_frame(&arb.identity.tenant, &arb.identity.name, frame.clone()).unwrap();
        let received = arb
            .wait_for_event("frame", |e| match e {
                LinkEvent::Frame { bytes, .. } => Some(bytes),
                LinkEvent::Down { reason, .. } => panic!("connection lost: {reason:?}"),
                _ => None,
            })
            .await;
        assert_eq!(received, frame);
        delivered += 1;
        sleep(Duration::from_millis(1)).await;
    }
    // New connections must succeed during the flood too.
    let mut late = fixture.start_site("late");
    late.dial(&arb.identity, &[arb.addr()]);
    late.wait_for_peer_up(&arb.identity).await;
    stop.store(true, Ordering::Relaxed);
    flood.join().unwrap();
    let sent = sent.load(Ordering::Relaxed);
    eprintln!("{sent} hostile datagrams in 3 s, {delivered} frames went through meanwhile");
    assert!(sent > 10_000, "too few flood datagrams: {sent}");
    assert!(delivered > 50, "{delivered} frames in 3 s");
}

/// Authenticates with a valid certificate, but leaves the hello and the framing to the test.
async fn connect_site_without_hello(
    fixture: &TenantFixture,
    arb: &TestMember,
    site_name: &str,
) -> (quinn::Endpoint, quinn::Connection) {
    let dir = fixture.issue_credentials(Role::Site, site_name);
    let (endpoint, conn) =
        connect_raw_client(arb.addr(), &fixture.tenant.to_sni(), &dir, Some(&dir), b"tierce/1")
            .await;
    (endpoint, conn.unwrap())
}

/// Hand-encoded in version 1 of the wire format.
fn encode_hello() -> Vec<u8> {
    encode_hello_of_dial(1, Placement::Movable)
}

fn encode_hello_of_dial(dial_seq: u64, placement: Placement) -> Vec<u8> {
    let mut hello = 44u32.to_be_bytes().to_vec();
    hello.extend(b"TRCE");
    for field in [77, dial_seq, 0, 0, placement as u64] {
        hello.extend(field.to_be_bytes());
    }
    hello
}

/// A copy of a running machine has the same process id as the original, and continues its dials.
#[tokio::test]
async fn copy_of_a_process_is_refused_only_while_the_original_answers() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    let (address, site) = (arb.addr(), fixture.identity(Role::Site, "north"));
    let (dir, sni) = (fixture.issue_credentials(Role::Site, "north"), fixture.tenant.to_sni());
    let dial = async |dial_seq| {
        let (endpoint, conn) =
            connect_raw_client(address, &sni, &dir, Some(&dir), b"tierce/1").await;
        let conn = conn.unwrap();
        let mut stream = conn.open_uni().await.unwrap();
        stream.write_all(&encode_hello_of_dial(dial_seq, Placement::Fixed)).await.unwrap();
        (endpoint, conn, stream)
    };
    let original = dial(1).await;
    arb.wait_for_peer_up(&site).await;
    let _copy = dial(2).await;
    arb.wait_for_refusal(Refusal::ClonedMachine, RefusedBy::Local).await;
    original.1.close(0u32.into(), b"");
    let _redial = dial(3).await;
    arb.wait_for_peer_up(&site).await;
}

#[tokio::test]
async fn malformed_hello_is_refused() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    for (i, bytes) in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 4, 1, 2, 3, 4], &[255; 600]].iter().enumerate()
    {
        let (_endpoint, conn) =
            connect_site_without_hello(&fixture, &arb, &format!("rude-{i}")).await;
        let mut stream = conn.open_uni().await.unwrap();
        stream.write_all(bytes).await.unwrap();
        conn.closed().await;
        arb.wait_for_refusal(Refusal::ProtocolViolation, RefusedBy::Local).await;
    }
}

#[tokio::test]
async fn oversized_frame_or_finished_stream_closes_connection() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    for (site_name, finishes_stream) in [("huge", false), ("ender", true)] {
        let (_endpoint, conn) = connect_site_without_hello(&fixture, &arb, site_name).await;
        let mut stream = conn.open_uni().await.unwrap();
        stream.write_all(&encode_hello()).await.unwrap();
        arb.wait_for_peer_up(&fixture.identity(Role::Site, site_name)).await;
        if finishes_stream {
            stream.finish().unwrap();
        } else {
            stream.write_all(&(5u32 << 20).to_be_bytes()).await.unwrap();
        }
        let reason = arb
            .wait_for_event("Down", |e| match e {
                LinkEvent::Down { reason, .. } => Some(reason),
                _ => None,
            })
            .await;
        assert_eq!(reason, DisconnectReason::ProtocolViolation, "{site_name}");
        conn.closed().await;
    }
}

#[tokio::test]
async fn missing_hello_times_out() {
    let fixture = TenantFixture::new("acme");
    let mut arb = fixture.start_arbitrator("arb");
    let (_endpoint, conn) = connect_site_without_hello(&fixture, &arb, "mute").await;
    let start = Instant::now();
    arb.wait_for_event("refusal", |e| match e {
        LinkEvent::Refused { reason: Refusal::Timeout, .. } => Some(()),
        LinkEvent::Up { peer, .. } => panic!("{peer} came up"),
        _ => None,
    })
    .await;
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    drop(conn);
}

#[tokio::test]
async fn connections_beyond_tenant_quota_are_refused() {
    let fixture = TenantFixture::new("acme");
    let (link, events) =
        tierce_link::Link::bind(ephemeral_loopback_addr(), test_link_settings()).unwrap();
    let quota = tierce_link::TenantQuota { max_connections: 2, ..Default::default() };
    let info = link.add_tenant(&fixture.issue_credentials(Role::Arbitrator, "arb"), quota).unwrap();
    let arb = TestMember { link, events, identity: info.identity };
    let mut sites: Vec<_> = ["a", "b", "c"].map(|n| fixture.start_site(n)).into();
    for site in &mut sites[..2] {
        site.dial(&arb.identity, &[arb.addr()]);
        site.wait_for_peer_up(&arb.identity).await;
    }
    sites[2].dial(&arb.identity, &[arb.addr()]);
    sites[2].wait_for_refusal(Refusal::TooManyConnections, RefusedBy::Peer).await;
    assert!(arb.link.tenant_counters(&arb.identity.tenant).unwrap().connections_refused > 0);
    assert_eq!(arb.link.connected_peers().len(), 2);
    // The refused site connects as soon as another one disconnects.
    drop(sites.remove(0));
    sites[1].wait_for_peer_up(&arb.identity).await;
}

#[tokio::test]
async fn frame_flood_is_throttled_without_delaying_other_tenants() {
    let (quiet_tenant, flooding_tenant) = (TenantFixture::new("calm"), TenantFixture::new("loud"));
    let mut arb = quiet_tenant.start_arbitrator("arb");
    let quota = tierce_link::TenantQuota { frames_per_second: 500, ..Default::default() };
    arb.link
        .add_tenant(&flooding_tenant.issue_credentials(Role::Arbitrator, "arb"), quota)
        .unwrap();
    let mut site = quiet_tenant.start_site("north");
    site.dial(&arb.identity, &[arb.addr()]);
    site.wait_for_peer_up(&arb.identity).await;

    let (_endpoint, conn) = connect_site_without_hello(&flooding_tenant, &arb, "rude").await;
    let mut stream = conn.open_uni().await.unwrap();
    stream.write_all(&encode_hello()).await.unwrap();
    // Every four zero bytes form an empty frame, the cheapest possible flood.
    let flood = tokio::spawn(async move { while stream.write_all(&[0; 4_000]).await.is_ok() {} });

    let started_at = Instant::now();
    let (mut flood_frames, mut calls, mut slowest) = (0, 0, Duration::ZERO);
    while started_at.elapsed() < Duration::from_secs(2) {
        let sent_at = Instant::now();
        site.link
            .send_frame(&arb.identity.tenant, &arb.identity.name, Bytes::from_static(b"hello"))
            .unwrap();
        arb.wait_for_event("frame", |event| match event {
            LinkEvent::Frame { peer, .. } if peer.tenant == flooding_tenant.tenant => {
                flood_frames += 1;
                None
            }
            LinkEvent::Frame { .. } => Some(()),
            _ => None,
        })
        .await;
        (calls, slowest) = (calls + 1, slowest.max(sent_at.elapsed()));
    }
    eprintln!("{flood_frames} frames of the flood, {calls} calls, the slowest {slowest:?}");
    assert!(flood_frames <= 500 + 500 * 3, "{flood_frames}");
    assert!(calls > 100 && slowest < Duration::from_secs(1), "{calls}, {slowest:?}");
    assert!(arb.link.tenant_counters(&flooding_tenant.tenant).unwrap().frames_delayed > 0);
    flood.abort();
}
