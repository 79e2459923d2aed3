//! Fuzz target: no sequence of datagrams and pauses makes a session panic, send without a pause, or
//! exceed its limits.

use std::time::{Duration, Instant};

use tierce_bfd::limits::MAX_RECORDED_ANOMALIES;
use tierce_bfd::session::SessionInput;
use tierce_bfd::{BfdConfig, BfdSession, ControlPacket, SessionState};
use tierce_tests::fuzz;

/// Decodes `step` into one input, applies it, and asserts the session's invariants.
fn apply_fuzz_step(session: &mut BfdSession, now: Instant, step: &[u8]) {
    let [opcode, data @ ..] = step else { return };
    let before = session.status();
    // Build a packet with a valid layout, so that the state machine is exercised. For half of the
    // opcodes, it is replaced below with raw fuzz data.
    let byte_at = |index: usize| data.get(index).copied().unwrap_or(0);
    let micros = |index: usize| {
        Duration::from_micros(u64::from(byte_at(index)) << (byte_at(index + 1) % 25))
    };
    let mut octets = ControlPacket {
        state: [SessionState::AdminDown, SessionState::Down, SessionState::Init, SessionState::Up]
            [usize::from(byte_at(0) % 4)],
        is_poll: byte_at(1) & 1 != 0,
        is_final: byte_at(1) & 2 != 0,
        requests_demand_mode: byte_at(1) & 4 != 0,
        detect_multiplier: byte_at(2),
        my_discriminator: 7,
        // Use the session's real discriminator half of the time, because the session drops packets
        // with an unknown one.
        your_discriminator: if byte_at(1) & 8 == 0 {
            LOCAL_DISCRIMINATOR
        } else {
            byte_at(3).into()
        },
        desired_min_tx: micros(4),
        required_min_rx: micros(6),
        ..ControlPacket::default()
    }
    .encode()
    .to_vec();
    if opcode & 0x10 != 0 {
        octets = data.to_vec();
    }
    let ttl = if opcode & 0x20 == 0 { 255 } else { byte_at(8) };
    let input = match opcode % 16 {
        0 => SessionInput::PathDown,
        1 => SessionInput::PathUp,
        2 | 3 => SessionInput::Tick,
        _ => SessionInput::Received { octets: &octets, ttl },
    };
    session.handle_input(now, input);
    let mut sent = 0;
    while let Some(packet) = session.poll_transmit() {
        assert_eq!(
            ControlPacket::decode(&packet.encode()).map(|decoded| decoded.state),
            Ok(packet.state)
        );
        assert_ne!(packet.state, SessionState::AdminDown);
        sent += 1;
    }
    assert!(sent <= 1, "one input must produce at most one packet");
    let status = session.status();
    assert!(status.anomalies.len() <= MAX_RECORDED_ANOMALIES);
    assert!(status.path_loss_count >= before.path_loss_count);
}

const SESSION_SEED: u64 = 0x0123_4567_89ab_cdef;
const LOCAL_DISCRIMINATOR: u32 = (SESSION_SEED >> 32) as u32 | 1;

#[test]
fn fuzzed_input_never_causes_panic_or_send_loop() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let mut now = Instant::now();
        let config = BfdConfig::new("198.51.100.1".parse().unwrap());
        let mut session = BfdSession::new(config, SESSION_SEED, now).unwrap();
        for step in bytes.chunks(12) {
            now += Duration::from_millis(u64::from(step[0]) * 7);
            apply_fuzz_step(&mut session, now, step);
            // After a tick, the next deadline must be in the future, or the driver would spin.
            session.handle_input(now, SessionInput::Tick);
            let _ = session.poll_transmit();
            assert!(session.poll_deadline() > Some(now), "the deadline did not advance");
        }
    });
}

#[test]
fn fuzzed_packet_round_trips_if_it_decodes() {
    let samples =
        [ControlPacket { detect_multiplier: 3, my_discriminator: 1, ..ControlPacket::default() }
            .encode()
            .to_vec()];
    bolero::check!().for_each(|bytes: &[u8]| {
        for octets in fuzz::raw_and_mutated(&samples, bytes) {
            if let Ok(packet) = ControlPacket::decode(&octets) {
                assert_eq!(ControlPacket::decode(&packet.encode()), Ok(packet));
            }
        }
    });
}
