//! Fuzz targets for the decoders, and for the speaker with arbitrary packets in arbitrary order.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use tierce_ospf::speaker::{Effect, Input, LinkInfo};
use tierce_ospf::wire::lsa::{self, Lsa, LsaHeader, LsaKey};
use tierce_ospf::wire::{DatabaseDescription, Hello, OPTION_E, PacketBody, PacketHeader, auth};
use tierce_ospf::{
    AuthAlgorithm, InterfaceState, Ipv4Net, Metric, NetworkKind, OspfAuthKey, OspfConfig, OspfTerm,
    Speaker, limits,
};
use tierce_tests::fuzz;
use tierce_tests::memory::measure_peak_heap;

const LOCAL_ID: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
const LOCAL_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 5);
const AREA: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

/// The limit for the speaker's state plus the packet being decoded. The state stays small, because
/// a `PacketGenerator` makes the speaker store at most 88 LSAs of about 40 octets, and five
/// neighbours.
const MAX_SPEAKER_HEAP_BYTES: usize = 64 << 10;

fn build_lsa(kind: u8, host: u8, advertiser: Ipv4Addr, sequence: i32) -> Lsa<'static> {
    let key = LsaKey {
        ls_type: kind,
        link_state_id: Ipv4Addr::new(192, 0, 2, host),
        advertising_router: advertiser,
    };
    let body = lsa::encode_external_body(Ipv4Net::from(key.link_state_id), Metric(7), 0);
    Lsa::new(key, OPTION_E, sequence, &body)
}

fn build_hello(neighbours: Vec<Ipv4Addr>, dr: Ipv4Addr) -> PacketBody<'static> {
    let mask = Ipv4Addr::new(255, 255, 255, 0);
    let (bdr, priority) = (Ipv4Addr::UNSPECIFIED, 1);
    PacketBody::Hello(Hello {
        mask,
        hello_interval: 10,
        options: OPTION_E,
        priority,
        dead_interval: 40,
        dr,
        bdr,
        neighbours,
    })
}

fn sample_packets(keys: &[OspfAuthKey]) -> Vec<Vec<u8>> {
    let lsas =
        vec![build_lsa(5, 10, LOCAL_ID, lsa::INITIAL_SEQUENCE), build_lsa(1, 9, LOCAL_ADDRESS, 7)];
    let headers: Vec<LsaHeader> = lsas.iter().map(Lsa::header).collect();
    let requests = headers.iter().map(|header| header.key).collect();
    let description = DatabaseDescription {
        mtu: 1_500,
        options: 2,
        flags: 7,
        sequence: 1,
        lsa_headers: headers.clone(),
    };
    let bodies = [
        build_hello(vec![LOCAL_ID, LOCAL_ADDRESS], LOCAL_ADDRESS),
        PacketBody::Description(description),
        PacketBody::Request(requests),
        PacketBody::Update(lsas),
        PacketBody::Ack(headers),
    ];
    bodies.iter().map(|body| body.encode(LOCAL_ADDRESS, AREA, keys, 9)).collect()
}

#[test]
fn decoders_never_panic_and_decoded_packets_round_trip() {
    let keys = vec![OspfAuthKey::new(1, AuthAlgorithm::Md5, b"secret").unwrap()];
    let samples = [sample_packets(&[]), sample_packets(&keys)].concat();
    bolero::check!().for_each(|bytes: &[u8]| {
        for octets in fuzz::raw_and_mutated(&samples, bytes) {
            let Ok(header) = PacketHeader::decode(&octets) else { continue };
            let _ = auth::verify_packet(&header, &octets, &[]);
            let _ = auth::verify_packet(&header, &octets, &keys);
            let (body, peak_bytes) = measure_peak_heap(|| PacketBody::decode(&header, &octets));
            // The factor 16 allows for decoded LSAs being larger than their wire format, and for
            // vectors doubling their capacity.
            assert!(peak_bytes <= 16 * octets.len() + 4_096, "{peak_bytes} for {}", octets.len());
            let Ok(body) = body else { continue };
            if let PacketBody::Update(lsas) = &body {
                // The result is irrelevant: this only tests that the checksum code does not panic.
                let _ = lsas.iter().filter(|lsa| lsa.has_valid_checksum()).count();
            }
            let reencoded = body.encode(header.router_id, header.area, &[], 0);
            assert_eq!(
                PacketBody::decode(&PacketHeader::decode(&reencoded).unwrap(), &reencoded),
                Ok(body)
            );
        }
    });
}

/// Turns fuzzer bytes into packets. Tracks the speaker's output, so that the packets can reach
/// later protocol states.
struct PacketGenerator<'a> {
    remaining_input: &'a [u8],
    /// The sequence number and the flags of the speaker's most recent database description.
    last_dd_sequence_and_flags: (u32, u8),
    sent_lsa_headers: Vec<LsaHeader>,
}

impl PacketGenerator<'_> {
    fn next_byte(&mut self) -> u8 {
        let (first, rest) = self.remaining_input.split_first().unwrap_or((&0, &[]));
        self.remaining_input = rest;
        *first
    }

    fn next_lsas(&mut self) -> Vec<Lsa<'static>> {
        let count = self.next_byte() % 4;
        let mut next_lsa = || {
            let (kind, host, origin, number) =
                (self.next_byte(), self.next_byte(), self.next_byte(), self.next_byte());
            let advertiser = if origin < 200 { LOCAL_ID } else { LOCAL_ADDRESS };
            let sequence = match number % 4 {
                0 => lsa::INITIAL_SEQUENCE + i32::from(number),
                1 => lsa::MAX_SEQUENCE,
                _ => i32::from(number),
            };
            let lsa = build_lsa(1 + kind % 11, host % 8, advertiser, sequence);
            if number > 240 { lsa.with_age(3_600) } else { lsa }
        };
        (0..count).map(|_| next_lsa()).collect()
    }

    /// The body is well-formed, so that it reaches the handler of its type.
    fn next_body(&mut self, from: Ipv4Addr) -> PacketBody<'static> {
        match self.next_byte() % 6 {
            0 => {
                let neighbours = if self.next_byte() < 200 { vec![LOCAL_ID] } else { vec![] };
                build_hello(neighbours, if self.next_byte() < 128 { from } else { AREA })
            }
            1 => {
                let (sequence, flags) = self.last_dd_sequence_and_flags;
                let sequence = sequence.wrapping_add(u32::from(self.next_byte() % 3));
                // Usually take the role opposite to the speaker's (master or slave), as a real
                // router would.
                let flags =
                    if self.next_byte() < 200 { (flags & 1) ^ 1 } else { self.next_byte() % 8 };
                let headers = self.next_lsas().iter().map(Lsa::header).collect();
                let mtu = if self.next_byte() < 240 { 1_500 } else { 9_000 };
                PacketBody::Description(DatabaseDescription {
                    mtu,
                    options: 2,
                    flags,
                    sequence,
                    lsa_headers: headers,
                })
            }
            2 => PacketBody::Description(DatabaseDescription {
                mtu: 1_500,
                options: 2,
                flags: 7,
                sequence: self.next_byte().into(),
                lsa_headers: vec![],
            }),
            3 => PacketBody::Request(self.next_lsas().iter().map(|lsa| lsa.header().key).collect()),
            4 => PacketBody::Update(self.next_lsas()),
            _ => PacketBody::Ack(self.sent_lsa_headers.iter().rev().take(8).copied().collect()),
        }
    }

    /// Asserts that the speaker sends a bounded number of valid packets, each within the MTU.
    fn drain_and_check_effects(&mut self, speaker: &mut Speaker) {
        let mut effects = 0;
        while let Some(effect) = speaker.poll_effect() {
            effects += 1;
            assert!(effects < 1_000, "one input sets off a flood");
            let Effect::Send { octets, .. } = effect else { continue };
            assert!(octets.len() <= 1_480);
            let header = PacketHeader::decode(&octets).unwrap();
            match PacketBody::decode(&header, &octets).unwrap() {
                PacketBody::Description(ours) => {
                    self.last_dd_sequence_and_flags = (ours.sequence, ours.flags);
                }
                PacketBody::Update(lsas) => {
                    self.sent_lsa_headers.extend(lsas.iter().map(Lsa::header));
                }
                _ => {}
            }
        }
        let surplus = self.sent_lsa_headers.len().saturating_sub(8);
        self.sent_lsa_headers.drain(..surplus);
    }
}

/// Brings a router with a higher id to Full, a state that random input hardly ever reaches.
fn establish_adjacency(speaker: &mut Speaker, now: Instant) {
    let [id, from] = [[10, 0, 0, 7], [198, 51, 100, 7]].map(Ipv4Addr::from);
    let describe = |flags, sequence| {
        PacketBody::Description(DatabaseDescription {
            mtu: 1_500,
            options: 2,
            flags,
            sequence,
            lsa_headers: vec![],
        })
    };
    for body in [build_hello(vec![LOCAL_ID], from), describe(7, 50), describe(1, 51)] {
        let octets = body.encode(id, AREA, &[], 0);
        speaker.step(now, Input::Received { from, octets: &octets });
    }
    assert_eq!(speaker.interface_state(), InterfaceState::Attached);
}

#[test]
fn arbitrary_packets_cause_no_panic_memory_growth_or_busy_loop() {
    let samples = sample_packets(&[]);
    bolero::check!().with_max_len(4_096).for_each(|bytes: &[u8]| {
        // Inputs are short in a normal test run. Replaying them from eight offsets yields more
        // distinct actions.
        let script: Vec<u8> = (0..8).flat_map(|n| bytes.iter().skip(n)).copied().collect();
        let mut script = PacketGenerator {
            remaining_input: &script,
            last_dd_sequence_and_flags: (0, 0),
            sent_lsa_headers: vec![],
        };
        let mut now = Instant::now();
        let mut config = OspfConfig::new("lab0", LOCAL_ID);
        if script.next_byte() < 128 {
            config.network_kind = NetworkKind::Broadcast;
        }
        let prefix = Ipv4Net::from(Ipv4Addr::new(192, 0, 2, 3));
        let link = LinkInfo { address: Ipv4Net::new(LOCAL_ADDRESS, 24).unwrap(), mtu: 1_500 };
        let run_script = || {
            let mut speaker = Speaker::new(config.clone(), now, 1).unwrap();
            speaker.step(now, Input::LinkUp(link));
            establish_adjacency(&mut speaker, now);
            while !script.remaining_input.is_empty() {
                // Pick one of five senders, whose router ids are below, equal to or above ours
                // (host 5).
                let host = 3 + script.next_byte() % 5;
                let [id, from] = [[10, 0, 0, host], [198, 51, 100, host]].map(Ipv4Addr::from);
                match script.next_byte() {
                    0..180 => {
                        let octets = script.next_body(from).encode(id, AREA, &[], 0);
                        speaker.step(now, Input::Received { from, octets: &octets });
                    }
                    180..200 => {
                        let octets = fuzz::mutate_sample(&samples, script.remaining_input);
                        speaker.step(now, Input::Received { from, octets: &octets });
                    }
                    200..215 => {
                        let term = OspfTerm(script.next_byte().into());
                        let metric = config.metric_for_term(prefix, term).unwrap();
                        speaker.step(now, Input::Announce { prefix, term, metric });
                    }
                    215..225 => speaker.step(now, Input::Withdraw { prefix }),
                    225..228 => speaker.step(now, Input::LinkDown),
                    228..232 => speaker.step(now, Input::LinkUp(link)),
                    232 => speaker.step(now, Input::Shutdown),
                    _ => {
                        now = speaker.poll_deadline().unwrap_or(now + Duration::from_secs(1));
                        speaker.step(now, Input::Tick);
                        let next = speaker.poll_deadline();
                        assert!(next.is_none_or(|next| next > now), "the deadline did not advance");
                    }
                }
                script.drain_and_check_effects(&mut speaker);
            }
        };
        let ((), peak_bytes) = measure_peak_heap(run_script);
        assert!(peak_bytes < MAX_SPEAKER_HEAP_BYTES, "{peak_bytes} bytes");
    });
}

#[test]
fn flood_of_fake_routers_and_stale_lsas_uses_bounded_memory() {
    let now = Instant::now();
    let mut config = OspfConfig::new("lab0", LOCAL_ID);
    config.network_kind = NetworkKind::Broadcast;
    let mut speaker = Speaker::new(config, now, 1).unwrap();
    let address = Ipv4Net::new(LOCAL_ADDRESS, 16).unwrap();
    speaker.step(now, Input::LinkUp(LinkInfo { address, mtu: 1_500 }));
    let flood = || {
        for n in 0..5_000_u16 {
            let [high, low] = n.to_be_bytes();
            // Each router sends a valid hello, and then one with the wrong netmask.
            let [id, from] = [[10, 9, high, low], [198, 51, high, low]].map(Ipv4Addr::from);
            for mask in [[255, 255, 0, 0], [255, 255, 255, 0]] {
                let PacketBody::Hello(hello) = build_hello(vec![LOCAL_ID], AREA) else {
                    unreachable!()
                };
                let body = PacketBody::Hello(Hello { mask: mask.into(), ..hello });
                let octets = body.encode(id, AREA, &[], 0);
                speaker.step(now, Input::Received { from, octets: &octets });
            }
            while speaker.poll_effect().is_some() {}
        }
        assert_eq!(speaker.neighbours().len(), limits::MAX_NEIGHBOURS);
        assert_eq!(speaker.anomalies().len(), limits::MAX_ANOMALIES);
    };
    let ((), peak_bytes) = measure_peak_heap(flood);
    assert!(peak_bytes < 256 << 10, "{peak_bytes} bytes for neighbours and findings");

    let mut speaker = Speaker::new(OspfConfig::new("lab0", LOCAL_ID), now, 1).unwrap();
    speaker.step(now, Input::LinkUp(LinkInfo { address, mtu: 1_500 }));
    establish_adjacency(&mut speaker, now);
    let flood = || {
        for n in 0..5_000_u16 {
            let [high, low] = n.to_be_bytes();
            let key = LsaKey {
                ls_type: 11,
                link_state_id: [1, 2, high, low].into(),
                advertising_router: LOCAL_ID,
            };
            let lsa = Lsa::new(key, OPTION_E, 7, &[0; limits::MAX_ADOPTED_LSA_BYTES - 20]);
            let octets = PacketBody::Update(vec![lsa]).encode([10, 0, 0, 7].into(), AREA, &[], 0);
            let from = [198, 51, 100, 7].into();
            speaker.step(now, Input::Received { from, octets: &octets });
            while speaker.poll_effect().is_some() {}
        }
    };
    let ((), peak_bytes) = measure_peak_heap(flood);
    let max_bytes = limits::MAX_ADOPTED_LSAS * (limits::MAX_ADOPTED_LSA_BYTES + 512) + (64 << 10);
    assert!(peak_bytes < max_bytes, "{peak_bytes} bytes for old LSAs");
    assert!(peak_bytes > max_bytes / 2, "only {peak_bytes} bytes: the flood did not arrive");
}
