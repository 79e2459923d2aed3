//! Fuzzes the datagram parsers of the client and of the replayed BMC.

use tierce_replay::ipmi::Bmc;
use tierce_tests::fuzz;

use super::*;

const WORKING_BMC_CASSETTE: &str = include_str!("../../tests/cassettes/ipmi-obeys.json");
const GUID: [u8; 16] = *b"the right server";

fn sample_target() -> IpmiTarget {
    IpmiTarget {
        user: "fence".to_owned(),
        password: "hunter2".to_owned(),
        privilege: Privilege::Operator,
        cipher_suites: vec![CipherSuite::Sha256, CipherSuite::Sha1],
        expected_guid: Some(GUID),
        response_timeout: Duration::from_secs(2),
        power_change_timeout: Duration::from_secs(5),
    }
}

#[test]
fn fuzzed_datagrams_never_panic_or_complete_session() {
    let keys = packet::SessionKeys::derive(CipherSuite::Sha1, b"key");
    let message = packet::Message { netfn: 0, command: 1, sequence: 1, data: vec![0, 1, 0, 0] };
    let samples = vec![
        packet::seal(&keys, (1, 1), [0; 16], &message.encode_response()),
        packet::encode_unprotected(packet::PAYLOAD_OPEN_RESPONSE, &[0; 36]),
        packet::encode_unprotected(packet::PAYLOAD_RAKP2, &[1; 60]),
        message.encode_response(),
    ];
    bolero::check!().for_each(|bytes: &[u8]| {
        for datagram in fuzz::raw_and_mutated(&samples, bytes) {
            let _ = packet::unseal(&keys, &datagram);
            let _ = packet::Message::parse_response(&datagram);
            let now = Instant::now();
            let mut client =
                client::IpmiClient::new(sample_target(), PowerCommand::Off, [1; 32], now);
            let _ = client.poll_transmit(now);
            assert!(
                client.handle_datagram(now, &datagram).is_none()
                    && client.result().is_none_or(|e| e.is_err())
            );
            let _ = Bmc::from_cassette(WORKING_BMC_CASSETTE, "fence", "hunter2", GUID)
                .handle_datagram(&datagram);
        }
    });
}
