//! IPv4 packet inspection for the switch, and round-trip measurement.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use super::namespace::Namespace;
use super::rule::PayloadPattern;
use crate::error::{Result, RigError};

/// Returns `None` for anything but IPv4, such as IPv6 neighbour discovery.
pub(super) fn ipv4_destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let header = packet.get(..20)?;
    (header[0] >> 4 == 4).then(|| Ipv4Addr::new(header[16], header[17], header[18], header[19]))
}

pub(super) fn udp_payload_matches(packet: &[u8], pattern: &PayloadPattern) -> bool {
    const UDP: u8 = 17;
    if packet.len() < 20 || packet[9] != UDP {
        return false;
    }
    let payload_offset = usize::from(packet[0] & 15) * 4 + 8;
    let start = payload_offset + pattern.offset;
    packet.get(start..start + pattern.bytes.len()) == Some(pattern.bytes.as_slice())
}

/// Times sequential UDP echoes. A single lost datagram is an error.
pub(super) fn measure_round_trips(
    from: &Namespace,
    to: &Namespace,
    address: Ipv4Addr,
    count: usize,
) -> Result<Vec<Duration>> {
    const ECHO_TIMEOUT: Duration = Duration::from_secs(1);
    let map_error = || RigError::io("a probe through the switch");
    let bind = |ip: Ipv4Addr| {
        let socket = UdpSocket::bind((ip, 0))?;
        socket.set_read_timeout(Some(ECHO_TIMEOUT))?;
        Ok::<_, std::io::Error>(socket)
    };
    let echo = to.run_inside(|| bind(address))?.map_err(map_error())?;
    let probe = from.run_inside(|| bind(Ipv4Addr::UNSPECIFIED))?.map_err(map_error())?;
    let target = echo.local_addr().map_err(map_error())?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut bytes = [0; 16];
            for _ in 0..count {
                let Ok((len, peer)) = echo.recv_from(&mut bytes) else { return };
                let _ = echo.send_to(&bytes[..len], peer);
            }
        });
        let mut samples = Vec::new();
        for number in 0..count {
            let sent_at = Instant::now();
            let mut bytes = [0; 16];
            probe.send_to(&(number as u64).to_be_bytes(), target).map_err(map_error())?;
            probe.recv_from(&mut bytes).map_err(map_error())?;
            samples.push(sent_at.elapsed());
        }
        Ok(samples)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_udp_packet(payload: &[u8]) -> Vec<u8> {
        let mut packet = vec![0u8; 28];
        packet[0] = 0x45;
        packet[9] = 17;
        packet[16..20].copy_from_slice(&[10, 77, 0, 2]);
        packet.extend_from_slice(payload);
        packet
    }

    #[test]
    fn destination_requires_complete_ipv4_header() {
        assert_eq!(ipv4_destination(&build_udp_packet(b"x")), Some(Ipv4Addr::new(10, 77, 0, 2)));
        assert_eq!(ipv4_destination(&[0x45; 19]), None);
        assert_eq!(ipv4_destination(&[0x60; 40]), None);
    }

    #[test]
    fn pattern_matches_only_udp_payload_at_its_offset() {
        let pattern = PayloadPattern { offset: 2, bytes: b"UpdE".to_vec() };
        assert!(udp_payload_matches(&build_udp_packet(b"..UpdE"), &pattern));
        assert!(!udp_payload_matches(&build_udp_packet(b".UpdE."), &pattern));
        assert!(!udp_payload_matches(&build_udp_packet(b"..Up"), &pattern));
        let mut tcp = build_udp_packet(b"..UpdE");
        tcp[9] = 6;
        assert!(!udp_payload_matches(&tcp, &pattern));
    }
}
