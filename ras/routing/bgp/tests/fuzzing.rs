//! Fuzz targets for `BgpSession` and `Speaker`. Neither may panic, and a session that closes must
//! emit exactly one `SessionEvent::Down`.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::common::{self, ROUTER_AS, peer_id};
use netgauze_bgp_pkt::update::BgpUpdateMessage;
use tierce_bgp::session::{BgpSession, SessionConfig, SessionEvent};
use tierce_bgp::speaker::{SpeakerEffect, SpeakerInput};
use tierce_bgp::wire::{self, Notification, PathAttributeTemplate};
use tierce_bgp::{Asn, BgpTerm, GracefulRestartPolicy, IpNet, RouteOffer, Speaker, SpeakerState};
use tierce_servers::bgp::{PeerId, Rib};
use tierce_tests::fuzz;

fn router_session(decodes_updates: bool, now: Instant) -> BgpSession {
    let config = SessionConfig {
        local_as: Asn(65_000),
        router_id: Ipv4Addr::new(10, 0, 0, 254),
        hold_time: Duration::from_secs(9),
        allowed_peer_as: vec![],
        graceful_restart_policy: GracefulRestartPolicy::Report,
        decodes_updates,
    };
    BgpSession::new(config, now)
}

fn speaker_with_routes() -> Speaker {
    let config = common::site_speaker_config(1, "127.0.0.1:179".parse().unwrap());
    let mut speaker = Speaker::new(config.clone()).unwrap();
    for prefix in ["192.0.2.10/32", "2001:db8::/48"].map(|p| p.parse().unwrap()) {
        let term = BgpTerm(common::BASE_TERM.0 + 7);
        let med = config.checked_med_for_prefix(prefix, term).unwrap();
        speaker.handle_input(Instant::now(), SpeakerInput::Announce { prefix, term, med });
    }
    speaker
}

fn sample_template() -> PathAttributeTemplate {
    PathAttributeTemplate {
        local_as: Asn(4_200_000_001),
        is_ibgp: false,
        as_prepend_count: 2,
        next_hop_v4: Some(Ipv4Addr::LOCALHOST),
        next_hop_v6: Some(Ipv4Addr::LOCALHOST.to_ipv6_mapped()),
        communities: vec![0xffff_0000],
        large_communities: vec![(1, 2, 3)],
    }
}

fn sample_messages() -> Vec<Vec<u8>> {
    let prefixes: Vec<IpNet> =
        ["192.0.2.10/32", "0.0.0.0/0", "2001:db8::/48"].map(|p| p.parse().unwrap()).to_vec();
    let mut samples = vec![
        wire::encode_keepalive().to_vec(),
        wire::encode_open(Asn(65_001), 9, Ipv4Addr::new(10, 0, 0, 1)).to_vec(),
        Notification::shutdown("bye").encode().to_vec(),
    ];
    samples.extend(
        sample_template()
            .encode_announcements(RouteOffer::standby(), &prefixes)
            .iter()
            .map(|update| update.to_vec()),
    );
    samples.extend(wire::encode_withdrawals(&prefixes).iter().map(|update| update.to_vec()));
    // Cover attributes that we never send: one UPDATE per type code, with 24 octets to mutate.
    for code in 0..=255_u8 {
        let value = [code, 0, 1, 1, 0, 4, 10, 0, 0, 1, 2, 0, 0, 0, 9, 1, 2, 3, 4, 5, 6, 7, 8, 9];
        let mut body = vec![0, 0, 0, 27, 0xc0, code, 24];
        body.extend_from_slice(&value);
        body.extend_from_slice(&[32, 192, 0, 2, 1]);
        let mut octets = vec![0xff; 16];
        octets.extend_from_slice(&((19 + body.len()) as u16).to_be_bytes());
        octets.push(2);
        octets.extend_from_slice(&body);
        samples.push(octets);
    }
    samples
}

/// A correct length field lets a mutated message reach the body parser.
fn with_corrected_length(mut message: Vec<u8>) -> Vec<u8> {
    if message.len() >= 19 {
        let length = (message.len() as u16).to_be_bytes();
        message[16..18].copy_from_slice(&length);
    }
    message
}

/// Returns the raw input, a mutated sample with and without a corrected length, and the input
/// behind a valid header.
fn fuzzed_messages(samples: &[Vec<u8>], bytes: &[u8]) -> Vec<Vec<u8>> {
    let [raw, damaged] = fuzz::raw_and_mutated(samples, bytes);
    let mut framed = vec![0xff; 18];
    framed.push(1 + bytes.len() as u8 % 5);
    framed.extend(&bytes[..bytes.len().min(4_000)]);
    vec![raw, with_corrected_length(damaged.clone()), damaged, with_corrected_length(framed)]
}

/// Returns true if the session has closed.
fn drain_events_and_assert_invariants(
    session: &mut BgpSession,
    mut on_update: impl FnMut(&BgpUpdateMessage),
) -> bool {
    let mut down_count = 0;
    while let Some(event) = session.poll_event() {
        match event {
            SessionEvent::Update(u) => on_update(&u),
            SessionEvent::Send(octets) => assert!(octets.len() <= 4_096),
            SessionEvent::Down(_) => down_count += 1,
            _ => {}
        }
    }
    assert!(down_count <= 1, "a session ended {down_count} times");
    assert_eq!(down_count == 1, session.next_deadline().is_none());
    down_count == 1
}

#[test]
fn fuzzed_input_never_panics_session_or_rib() {
    let samples = sample_messages();
    let peer = PeerId(Ipv4Addr::new(10, 0, 0, 1));
    bolero::check!().for_each(|bytes: &[u8]| {
        let now = Instant::now();
        let split_at = usize::from(bytes.last().copied().unwrap_or(0));
        for stream in fuzzed_messages(&samples, bytes) {
            let _ = wire::decode_update(&stream);
            for established in [false, true] {
                let mut session = router_session(true, now);
                if established {
                    session.handle_received_bytes(now, &wire::encode_open(Asn(65_001), 9, peer.0));
                    session.handle_received_bytes(now, &wire::encode_keepalive());
                    assert!(session.is_established());
                }
                let (first, second) = stream.split_at(split_at.min(stream.len()));
                session.handle_received_bytes(now, first);
                session.handle_received_bytes(now, second);
                session.handle_timeout(now + Duration::from_secs(split_at as u64 % 20));
                let mut rib = Rib::default();
                let ended = drain_events_and_assert_invariants(&mut session, |update| {
                    let _ = rib.apply_update(peer, update, now);
                });
                if ended {
                    rib.remove_peer_routes(peer, now);
                    assert_eq!(rib.route_count(peer), 0, "no route outlives its session");
                }
            }
        }
    });
}

#[test]
fn speaker_survives_fuzzed_input_and_reconnects() {
    let samples = sample_messages();
    bolero::check!().for_each(|bytes: &[u8]| {
        let mut now = Instant::now();
        let mut speaker = speaker_with_routes();
        speaker.handle_input(now, SpeakerInput::Start);
        // Each variant of the input gets a new connection.
        for (n, stream) in fuzzed_messages(&samples, bytes).into_iter().enumerate() {
            while let Some(effect) = speaker.poll_effect() {
                assert!(
                    !matches!(effect, SpeakerEffect::Up(_)),
                    "established without a connection"
                );
            }
            assert_eq!(speaker.state(), SpeakerState::Connect, "connection {n}");
            speaker.handle_input(now, SpeakerInput::Connected);
            if bytes.len().is_multiple_of(2) {
                speaker.handle_input(
                    now,
                    SpeakerInput::Received(&wire::encode_open(ROUTER_AS, 9, peer_id(9).0)),
                );
                speaker.handle_input(now, SpeakerInput::Received(&wire::encode_keepalive()));
                assert_eq!(speaker.state(), SpeakerState::Established);
            }
            speaker.handle_input(now, SpeakerInput::Received(&stream));
            speaker.handle_input(now, SpeakerInput::Tick);
            while let Some(effect) = speaker.poll_effect() {
                if let SpeakerEffect::Send(octets) = effect {
                    assert!(octets.len() <= 4_096);
                }
            }
            // After any input, a closed connection must lead to a new connection attempt.
            speaker.handle_input(now, SpeakerInput::ConnectionClosed);
            assert_eq!(speaker.state(), SpeakerState::Idle);
            while let Some(due) =
                speaker.poll_deadline().filter(|_| speaker.state() == SpeakerState::Idle)
            {
                now = due;
                speaker.handle_input(now, SpeakerInput::Tick);
            }
        }
    });
}
