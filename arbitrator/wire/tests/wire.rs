//! The format: golden bytes that must not change, both versions; hostile input is in `fuzz.rs`.

use std::time::Duration;

use crate::common::{answer, envelope, samples, signed_samples};
use tierce_ticket::ids::{ConfigIndex, RenewalSeq, SessionId};
use tierce_ticket::message::{Answer, Message, Renew, Verdict};
use tierce_ticket::time::VoterTime;
use tierce_wire::{MAX_MESSAGE_BYTES, Version, WireError, decode, encode};

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, b| {
        write!(text, "{b:02x}").expect("a string takes everything");
        text
    })
}

/// These bytes are the format. If this test fails, the change needs a new version.
#[test]
fn golden_bytes_of_both_versions() {
    let renew = envelope(Message::Renew(Renew { session: SessionId(300), seq: RenewalSeq(7) }));
    let cluster = "c1".repeat(16);
    for (version, byte) in [(Version::V2, "02"), (Version::V3, "03")] {
        let golden = format!("{byte}0807060504030201{cluster}02034d04ac0207");
        assert_eq!(hex(&encode(version, 0x0102_0304_0506_0708, &renew).expect("encodes")), golden);
        let golden = format!("{byte}0000000000000000{cluster}02034d05ac0207c0843d0001000101092c");
        assert_eq!(hex(&encode(version, 0, &envelope(answer())).expect("encodes")), golden);
    }
}

#[test]
fn every_message_survives_this_version() {
    for m in samples() {
        let bytes = encode(Version::V3, 77, &envelope(m.clone())).expect("encodes");
        let back = decode(&bytes).expect("decodes");
        assert_eq!((back.version, back.hlc, back.envelope.message), (Version::V3, 77, m));
    }
}

#[test]
fn the_version_before_lacks_only_keys_and_signatures() {
    for m in samples() {
        assert!(Version::V3.carries(&m));
        assert_eq!(Version::V2.carries(&m), !signed_samples().contains(&m), "{m:?}");
    }
}

#[test]
fn what_is_no_message_is_named() {
    let good = encode(Version::V3, 1, &envelope(answer())).expect("encodes");
    assert_eq!(decode(&[]), Err(WireError::Short(0)));
    assert_eq!(decode(&good[..8]), Err(WireError::Short(8)));
    let mut other = good.clone();
    other[0] = 9;
    assert_eq!(decode(&other), Err(WireError::Version(9)));
    let mut long = good.clone();
    long.push(0);
    assert_eq!(decode(&long), Err(WireError::Trailing(1)));
    assert_eq!(
        decode(&vec![2; MAX_MESSAGE_BYTES + 1]),
        Err(WireError::Large(MAX_MESSAGE_BYTES + 1))
    );
    for cut in 9..good.len() {
        assert_eq!(decode(&good[..cut]), Err(WireError::Malformed), "cut at {cut}");
    }
}

#[test]
fn a_promise_longer_than_any_configuration_allows_is_refused() {
    let message = Message::Answer(Answer {
        session: SessionId(1),
        seq: RenewalSeq(1),
        clock: VoterTime::from_nanos(1),
        verdict: Verdict::Promised {
            promise: Duration::from_hours(24),
            config_index: ConfigIndex(1),
            revoking: vec![],
        },
    });
    let bytes = encode(Version::V3, 1, &envelope(message)).expect("encodes");
    assert_eq!(decode(&bytes), Err(WireError::Bounds("a promise")));
}

#[test]
fn only_version_4_carries_data_and_its_bytes_are_fixed() {
    use tierce_ticket::command::Command;
    use tierce_ticket::data::DataOp;
    let op = Box::new(DataOp::AcceptLoss { site: "rome".parse().expect("a name"), count: 5 });
    let command = Command::Data { name: "db".parse().expect("a name"), op };
    let message = Message::Command { request: tierce_ticket::ids::RequestId(1), command };
    let carried = [Version::V2, Version::V3, Version::V4].map(|v| v.carries(&message));
    assert_eq!(carried, [false, false, true]);
    let bytes = encode(Version::V4, 1, &envelope(message.clone())).expect("encodes");
    assert!(bytes.ends_with(b"\x17\x02db\x03\x04rome\x05"), "{bytes:?}");
    assert_eq!(decode(&bytes).map(|d| d.envelope.message), Ok(message));
}
