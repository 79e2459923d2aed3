//! Sessions with real routers, BIRD 2 and FRR's bfdd.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use crate::common::link::{RouterLink, SITE_IP, run_in_namespace};
use crate::common::{
    session_config, start_bird_peer, start_frr_peer, wait_for_status, wait_until_up,
};
use tierce_bfd::{BfdSession, BfdSessionHandle, ControlPacket, DiagnosticCode, SessionState};
use tierce_tests::skip::has_root_and_programs;

/// Returns the time from `since` until the router signals Down. The local BFD session must have
/// ended, because this function listens on the session's UDP port.
fn wait_for_down_packet(since: Instant) -> Duration {
    let socket = UdpSocket::bind(SocketAddr::new(SITE_IP.parse().unwrap(), 3_784)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    loop {
        let mut octets = [0; 255];
        let length = socket.recv(&mut octets).unwrap();
        let packet = ControlPacket::decode(&octets[..length]).unwrap();
        if packet.state != SessionState::Up {
            assert_eq!(packet.diagnostic, DiagnosticCode::DETECTION_TIME_EXPIRED);
            return since.elapsed();
        }
    }
}

/// Returns the time that the router takes to declare the session down.
async fn kill_and_time_detection(session: BfdSessionHandle) -> Duration {
    session.kill();
    let since = Instant::now();
    session.wait_for_exit().await;
    wait_for_down_packet(since)
}

/// Covers establishment, path down and up, a frozen router, and a killed session.
async fn assert_session_lifecycle(
    (link, show_command): &(RouterLink, &str),
    shows_down: impl Fn(&str) -> bool,
) {
    let session = BfdSession::spawn(session_config(100)).unwrap();
    wait_until_up(&session).await;
    let is_negotiated = |status: &tierce_bfd::SessionStatus| {
        status.detection_time == Some(Duration::from_millis(300))
            && status.peer_detection_time == Some(Duration::from_millis(300))
    };
    wait_for_status(&session, is_negotiated).await;
    link.wait_for_output(show_command, |observed| observed.to_lowercase().contains("up")).await;

    session.set_path_down();
    let observed =
        wait_for_status(&session, |status| status.remote_state != SessionState::Up).await;
    assert_eq!(observed.diagnostic, DiagnosticCode::PATH_DOWN);
    assert_eq!(observed.remote_diagnostic, DiagnosticCode::NEIGHBOUR_DOWN);
    println!("{}", link.wait_for_output(show_command, shows_down).await);
    session.set_path_up();
    wait_until_up(&session).await;
    // The session comes up with the slow interval. Wait for the fast one before timing detection.
    wait_for_status(&session, is_negotiated).await;

    link.set_frozen(true);
    let frozen_at = Instant::now();
    let lost = wait_for_status(&session, |status| status.state == SessionState::Down).await;
    let local_detection = lost.last_path_loss.unwrap().lost_at.saturating_duration_since(frozen_at);
    assert_eq!(lost.diagnostic, DiagnosticCode::DETECTION_TIME_EXPIRED);
    assert!(local_detection < Duration::from_secs(2), "{local_detection:?}");
    link.set_frozen(false);
    wait_until_up(&session).await;
    let router_detection = kill_and_time_detection(session).await;
    println!(
        "100 ms x 3: a silent router noticed after {local_detection:?}, a silent site after \
         {router_detection:?}"
    );
    assert!(router_detection < Duration::from_secs(2), "{router_detection:?}");
}

#[test]
fn bird_detects_path_down_and_dead_site() {
    if !has_root_and_programs(&["/usr/sbin/bird", "/usr/sbin/birdc"]) {
        return;
    }
    let router = start_bird_peer(100);
    run_in_namespace(&router.0.site_ns, async || {
        assert_session_lifecycle(&router, |output| !output.contains("Up")).await;
    });
}

#[test]
fn frr_detects_path_down_and_dead_site() {
    if !has_root_and_programs(&["/usr/lib/frr/bfdd", "/usr/bin/vtysh"]) {
        return;
    }
    let router = start_frr_peer(100);
    run_in_namespace(&router.0.site_ns, async || {
        assert_session_lifecycle(&router, |output| output.contains("path down")).await;
    });
}

/// Produces the detection times that docs/evidence/bfd.md reports.
#[test]
#[ignore = "a measurement that takes minutes; run manually"]
fn measure_detection_times() {
    assert!(has_root_and_programs(&["/usr/sbin/bird", "/usr/lib/frr/bfdd"]));
    for (router, interval_ms) in [("BIRD", 50), ("FRR", 50), ("BIRD", 300), ("FRR", 300)] {
        let (link, _) = if router == "BIRD" {
            start_bird_peer(interval_ms)
        } else {
            start_frr_peer(interval_ms)
        };
        let (mut local_detection, mut router_detection, mut flaps) = (Vec::new(), Vec::new(), 0);
        run_in_namespace(&link.site_ns, async || {
            for _ in 0..20 {
                let session = BfdSession::spawn(session_config(interval_ms)).unwrap();
                let initial_losses = wait_for_stable_fast_interval(&session, interval_ms).await;
                link.set_frozen(true);
                let frozen = Instant::now();
                let lost =
                    wait_for_status(&session, |status| status.path_loss_count > initial_losses)
                        .await;
                local_detection.push(lost.last_path_loss.unwrap().lost_at - frozen);
                link.set_frozen(false);
                flaps += wait_for_stable_fast_interval(&session, interval_ms).await - 1;
                router_detection.push(kill_and_time_detection(session).await);
            }
        });
        println!("{router} {interval_ms} ms x 3, sessions lost without a reason: {flaps}");
        for (label, times) in [
            ("router, seen by us", local_detection),
            ("site, seen by the router", router_detection),
        ] {
            let mut times: Vec<_> = times.iter().map(Duration::as_millis).collect();
            times.sort_unstable();
            println!("  silent {label}: median {} ms, {}..{}", times[10], times[0], times[19]);
        }
    }
}

/// Waits until both sides have used the fast interval for 1.5 s, and returns the loss count.
async fn wait_for_stable_fast_interval(session: &BfdSessionHandle, interval_ms: u64) -> u64 {
    let detection_time = Duration::from_millis(3 * interval_ms);
    wait_for_status(session, |status| status.peer_detection_time == Some(detection_time)).await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    wait_for_status(session, |status| status.peer_detection_time == Some(detection_time))
        .await
        .path_loss_count
}
