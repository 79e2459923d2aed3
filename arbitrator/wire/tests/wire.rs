//! Tests the wire format against golden bytes, and the decoder's errors. `fuzz.rs` tests arbitrary
//! input.

use std::time::Duration;

use crate::common::{
    sample_founding_configuration, sample_messages, sample_renew_response, wrap_in_envelope,
};
use tierce_ticket::ids::{ConfigIndex, RenewalSeq, SessionId};
use tierce_ticket::message::{Message, RenewRequest, RenewResponse, RenewVerdict};
use tierce_ticket::time::{ClockId, VoterTime};
use tierce_wire::{
    Channel, MAX_MESSAGE_BYTES, WireError, decode_envelope, encode_envelope, encode_frame,
    split_frame,
};

fn to_hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, b| {
        write!(text, "{b:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// If this test fails, the wire format has changed and `WIRE_VERSION` must be raised.
#[test]
fn encoding_matches_golden_bytes() {
    let renew = wrap_in_envelope(Message::Renew(RenewRequest {
        session: SessionId(300),
        seq: RenewalSeq(7),
    }));
    let (cluster, signature) = ("c1".repeat(16), "00".repeat(64));
    let golden = format!("01000807060504030201{cluster}02034d{signature}04ac0207");
    assert_eq!(to_hex(&encode_envelope(0x0102_0304_0506_0708, &renew).expect("encodes")), golden);
    let clock = "b0".repeat(8);
    let response = format!("05ac0207c0843d{clock}0001000101092c");
    let golden = format!("01000000000000000000{cluster}02034d{signature}{response}");
    assert_eq!(
        to_hex(&encode_envelope(0, &wrap_in_envelope(sample_renew_response())).expect("encodes")),
        golden
    );
}

#[test]
fn every_message_survives_a_round_trip() {
    for m in sample_messages() {
        let bytes = encode_envelope(77, &wrap_in_envelope(m.clone())).expect("encodes");
        let decoded = decode_envelope(&bytes).expect("decodes");
        assert_eq!((decoded.hlc, decoded.envelope.message), (77, m));
    }
}

#[test]
fn every_channel_begins_with_the_version() {
    for (channel, byte) in [(Channel::Protocol, 0), (Channel::Links, 1), (Channel::Diagnostics, 2)]
    {
        assert_eq!(encode_frame(channel, &7_u8), Ok(vec![1, byte, 7]));
        assert_eq!(split_frame(&[1, byte, 7]), Ok((channel, &[7][..])));
        assert_eq!(split_frame(&[2, byte, 7]), Err(WireError::UnsupportedVersion(2)));
    }
    assert_eq!(split_frame(&[1, 4, 7]), Err(WireError::Malformed));
}

#[test]
fn a_founding_entry_needs_the_key_of_every_voter() {
    let mut founding = sample_founding_configuration();
    founding.keys.clear();
    let bytes =
        encode_envelope(1, &wrap_in_envelope(Message::Founding(founding))).expect("encodes");
    assert_eq!(decode_envelope(&bytes), Err(WireError::OutOfBounds("a founding entry")));
}

#[test]
fn decode_reports_specific_error_for_each_bad_frame() {
    let good = encode_envelope(1, &wrap_in_envelope(sample_renew_response())).expect("encodes");
    assert_eq!(decode_envelope(&[]), Err(WireError::TooShort(0)));
    assert_eq!(decode_envelope(&good[..8]), Err(WireError::TooShort(8)));
    let mut other = good.clone();
    other[0] = 9;
    assert_eq!(decode_envelope(&other), Err(WireError::UnsupportedVersion(9)));
    let mut long = good.clone();
    long.push(0);
    assert_eq!(decode_envelope(&long), Err(WireError::TrailingBytes(1)));
    assert_eq!(
        decode_envelope(&vec![2; MAX_MESSAGE_BYTES + 1]),
        Err(WireError::TooLarge(MAX_MESSAGE_BYTES + 1))
    );
    for cut in 10..good.len() {
        assert_eq!(decode_envelope(&good[..cut]), Err(WireError::Malformed), "cut at {cut}");
    }
}

#[test]
fn decode_rejects_promise_above_maximum() {
    let message = Message::RenewResponse(RenewResponse {
        session: SessionId(1),
        seq: RenewalSeq(1),
        voter_time: VoterTime::from_nanos(1),
        clock_id: ClockId([0xB0; 8]),
        verdict: RenewVerdict::Promised {
            promise: Duration::from_hours(24),
            config_index: ConfigIndex(1),
            revoking: vec![],
        },
    });
    let bytes = encode_envelope(1, &wrap_in_envelope(message)).expect("encodes");
    assert_eq!(decode_envelope(&bytes), Err(WireError::OutOfBounds("a promise")));
}

#[test]
fn data_command_matches_golden_bytes() {
    use tierce_ticket::command::Command;
    use tierce_ticket::data::DataOp;
    let op = Box::new(DataOp::AcceptLoss { site: "rome".parse().expect("a name"), count: 5 });
    let command = Command::Data { name: "db".parse().expect("a name"), op };
    let message = Message::Command { request: tierce_ticket::ids::RequestId(1), command };
    let bytes = encode_envelope(1, &wrap_in_envelope(message.clone())).expect("encodes");
    assert!(bytes.ends_with(b"\x14\x02db\x03\x04rome\x05"), "{bytes:?}");
    assert_eq!(decode_envelope(&bytes).map(|d| d.envelope.message), Ok(message));
}
