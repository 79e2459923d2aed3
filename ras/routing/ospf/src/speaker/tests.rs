//! Tests the speaker in virtual time, against a fake router that enforces the intervals of RFC
//! 2328. Tests with real routers, which cannot skip time, are in `tests/routers.rs`.

use std::assert_matches;
use std::time::Duration;

use super::*;
use crate::wire::lsa::{INITIAL_SEQUENCE, MAX_SEQUENCE};
use crate::wire::{DD_INIT, DD_MASTER, DD_MORE, DatabaseDescription, OPTION_E, PacketHeader};

const LOCAL_ID: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const PEER_ID: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);
/// A speaker adds its `epoch` argument to the initial sequence number, and the fixture passes 1.
const FIRST_LSA_SEQUENCE: i32 = INITIAL_SEQUENCE + 1;
const LOCAL_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const PEER_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);

/// A router at the other end of the link.
struct FakeRouter {
    database: BTreeMap<LsaKey, (Instant, Lsa<'static>)>,
    accepted_lsas: Vec<(Instant, Lsa<'static>)>,
    sends_acks: bool,
    /// Overrides the DR in the router's hellos, and makes the router eligible.
    declared_dr: Option<Ipv4Addr>,
    /// Ignores descriptions until a hello omits the router.
    is_stuck_in_two_way: bool,
    dd_sequence: u32,
}

impl FakeRouter {
    fn new() -> Self {
        Self {
            database: BTreeMap::new(),
            accepted_lsas: vec![],
            sends_acks: true,
            declared_dr: None,
            is_stuck_in_two_way: false,
            dd_sequence: 0,
        }
    }

    fn handle_packet(&mut self, now: Instant, octets: &[u8]) -> Vec<PacketBody<'static>> {
        let header = PacketHeader::decode(octets).unwrap();
        match PacketBody::decode(&header, octets).unwrap() {
            PacketBody::Hello(mut hello) => {
                self.is_stuck_in_two_way &= hello.neighbours.contains(&PEER_ID);
                if let Some(dr) = self.declared_dr {
                    (hello.priority, hello.dr) = (1, dr);
                }
                vec![PacketBody::Hello(Hello { neighbours: vec![LOCAL_ID], ..hello })]
            }
            PacketBody::Description(_) if self.is_stuck_in_two_way => vec![],
            PacketBody::Description(theirs) => self.handle_description(&theirs),
            PacketBody::Request(keys) => {
                let lsas = keys.iter().map(|key| self.database[key].1.clone()).collect();
                vec![PacketBody::Update(lsas)]
            }
            PacketBody::Update(lsas) => {
                let acks: Vec<_> =
                    lsas.iter().filter_map(|lsa| self.accept_lsa(now, lsa)).collect();
                if self.sends_acks { vec![PacketBody::Ack(acks)] } else { vec![] }
            }
            PacketBody::Ack(_) => vec![],
        }
    }

    /// The fake router is always the master of the exchange, and sends its whole database in one
    /// description.
    fn handle_description(&mut self, theirs: &DatabaseDescription) -> Vec<PacketBody<'static>> {
        let (flags, headers) = match theirs.flags & DD_INIT {
            DD_INIT => {
                self.dd_sequence = (self.dd_sequence / 100 + 1) * 100;
                (DD_INIT | DD_MORE | DD_MASTER, vec![])
            }
            _ if theirs.sequence == self.dd_sequence && self.dd_sequence.is_multiple_of(100) => {
                self.dd_sequence += 1;
                (DD_MASTER, self.database.values().map(|(_, lsa)| lsa.header()).collect())
            }
            // The speaker has acknowledged the final description.
            _ => return vec![],
        };
        let sequence = self.dd_sequence;
        let ours = DatabaseDescription {
            mtu: 1_500,
            options: OPTION_E,
            flags,
            sequence,
            lsa_headers: headers,
        };
        vec![PacketBody::Description(ours)]
    }

    /// Drops a newer LSA that comes within a second of the last one (RFC 2328 section 13, step 5a).
    /// Returns the header to acknowledge.
    fn accept_lsa(&mut self, now: Instant, lsa: &Lsa<'_>) -> Option<crate::wire::lsa::LsaHeader> {
        assert!(lsa.has_valid_checksum());
        let (key, header) = (lsa.header().key, lsa.header());
        if let Some((since, known)) = self.database.get(&key) {
            let newer = header.cmp_instance(&known.header()).is_gt();
            if newer && now < *since + Duration::from_secs(1) {
                return None;
            }
            if !newer {
                return Some(header);
            }
        }
        let lsa = lsa.with_age(header.age);
        self.accepted_lsas.push((now, lsa.clone()));
        self.database.insert(key, (now, lsa));
        if header.is_max_age() {
            self.database.remove(&key);
        }
        Some(header)
    }
}

struct Fixture {
    now: Instant,
    speaker: Speaker,
    router: FakeRouter,
    delivers_packets: bool,
}

impl Fixture {
    fn new(change: impl FnOnce(&mut OspfConfig)) -> Self {
        let mut config = OspfConfig::new("lab0", LOCAL_ID);
        change(&mut config);
        let now = Instant::now();
        let mut speaker = Speaker::new(config, now, 1).unwrap();
        let address = Ipv4Net::new(LOCAL_ADDRESS, 30).unwrap();
        speaker.step(now, Input::LinkUp(LinkInfo { address, mtu: 1_500 }));
        Self { now, speaker, router: FakeRouter::new(), delivers_packets: true }
    }

    /// Runs until neither side has anything to send.
    fn exchange_packets(&mut self) {
        let mut packets = 0..100;
        while let Some(effect) = self.speaker.poll_effect() {
            assert!(packets.next().is_some(), "the packet exchange does not terminate");
            let Effect::Send { octets, .. } = effect else { continue };
            assert!(octets.len() <= 1_480);
            if !self.delivers_packets {
                continue;
            }
            for body in self.router.handle_packet(self.now, &octets) {
                self.send_to_speaker(PEER_ID, &body);
            }
        }
    }

    fn send_to_speaker(&mut self, id: Ipv4Addr, body: &PacketBody<'_>) {
        let octets = body.encode(id, Ipv4Addr::UNSPECIFIED, &[], 0);
        self.speaker.step(self.now, Input::Received { from: PEER_ADDRESS, octets: &octets });
    }

    fn advance_time(&mut self, time: Duration) {
        let end = self.now + time;
        self.exchange_packets();
        while let Some(at) = self.speaker.poll_deadline().filter(|at| *at <= end) {
            assert!(at >= self.now, "a deadline in the past");
            self.now = at;
            self.speaker.step(self.now, Input::Tick);
            self.exchange_packets();
        }
        self.now = end;
    }

    fn announce(&mut self, term: u64) {
        let (prefix, term) = (service_prefix(), OspfTerm(term));
        let metric = self.speaker.config.metric_for_term(prefix, term).unwrap();
        self.speaker.step(self.now, Input::Announce { prefix, term, metric });
        self.exchange_packets();
    }

    fn withdraw(&mut self) {
        self.speaker.step(self.now, Input::Withdraw { prefix: service_prefix() });
        self.exchange_packets();
    }

    /// Simulates an LSA that an earlier run of the speaker left in the router's database.
    fn insert_stale_lsa(&mut self, sequence: i32, address: Ipv4Addr) -> LsaKey {
        let key = LsaKey {
            ls_type: lsa::LS_TYPE_AS_EXTERNAL,
            link_state_id: address,
            advertising_router: LOCAL_ID,
        };
        let body = lsa::encode_external_body(Ipv4Net::from(address), Metric(7), 0);
        let long_ago = self.now.checked_sub(Duration::from_mins(1)).unwrap();
        let lsa = Lsa::new(key, OPTION_E, sequence, &body).with_age(60);
        self.router.database.insert(key, (long_ago, lsa));
        key
    }

    /// Returns the time, sequence number and metric of each LSA. The metric is `None` for a flush.
    fn accepted_external_lsas(&self) -> Vec<(Instant, i32, Option<u32>)> {
        let external =
            self.router.accepted_lsas.iter().filter(|(_, lsa)| lsa.header().key.ls_type == 5);
        let accepted = external.map(|(at, lsa)| {
            let metric = u32::from_be_bytes(*lsa.body()[4..].first_chunk().unwrap());
            let header = lsa.header();
            (*at, header.sequence, (!header.is_max_age()).then_some(metric & 0xff_ffff))
        });
        accepted.collect()
    }

    fn flood_state(&self) -> FloodState {
        self.speaker.announcements()[&service_prefix()].flood_state
    }
}

fn service_prefix() -> Ipv4Net {
    "192.0.2.10/32".parse().unwrap()
}

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

#[test]
fn early_announcement_is_flooded_once_after_adjacency() {
    let mut fixture = Fixture::new(|_| {});
    fixture.delivers_packets = false;
    fixture.announce(5);
    assert_eq!(fixture.flood_state(), FloodState::Waiting);
    fixture.delivers_packets = true;
    fixture.advance_time(seconds(20));
    assert_eq!(fixture.speaker.interface_state(), InterfaceState::Attached);
    assert_eq!(fixture.speaker.neighbours()[&PEER_ID].state, NeighbourState::Full);
    assert_eq!(fixture.flood_state(), FloodState::Acknowledged);
    let kinds: Vec<_> =
        fixture.router.accepted_lsas.iter().map(|(_, lsa)| lsa.header().key.ls_type).collect();
    assert_eq!(
        kinds,
        [lsa::LS_TYPE_ROUTER, lsa::LS_TYPE_AS_EXTERNAL],
        "each once, none corrected afterwards"
    );
    assert_eq!(
        fixture.router.accepted_lsas[0].1.body()[0],
        ROUTER_FLAG_HOST | ROUTER_FLAG_EXTERNAL
    );
    assert_eq!(fixture.accepted_external_lsas()[0].1, FIRST_LSA_SEQUENCE);
    assert_eq!(fixture.accepted_external_lsas()[0].2, Some(0xff_fffe - 5));
}

#[test]
fn changes_within_min_ls_interval_are_delayed_and_coalesced() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    let started_at = fixture.now;
    for term in [5, 6, 7] {
        fixture.announce(term);
        fixture.advance_time(Duration::from_millis(100));
    }
    assert_eq!(fixture.flood_state(), FloodState::Waiting);
    assert_eq!(
        fixture.speaker.announcements()[&service_prefix()].flood_delayed_until,
        Some(started_at + seconds(5))
    );
    fixture.advance_time(seconds(10));
    let accepted: Vec<_> = fixture
        .accepted_external_lsas()
        .iter()
        .map(|(at, _, metric)| (*at - started_at, *metric))
        .collect();
    let metric = |term: u32| Some(0xff_fffe - term);
    assert_eq!(accepted, [(seconds(0), metric(5)), (seconds(5), metric(7))]);
    assert_eq!(fixture.flood_state(), FloodState::Acknowledged);
}

#[test]
fn withdrawn_prefix_is_flushed_and_reannounced_with_next_sequence() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.announce(5);
    fixture.withdraw();
    fixture.advance_time(seconds(3));
    let accepted: Vec<_> =
        fixture.accepted_external_lsas().iter().map(|(_, _, metric)| *metric).collect();
    assert_eq!(accepted, [Some(0xff_fffe - 5), None], "the flush must wait for MinLSArrival");
    fixture.announce(4);
    fixture.advance_time(seconds(10));
    assert_eq!(fixture.accepted_external_lsas().len(), 2, "an older term never comes back");
    assert_matches!(fixture.speaker.anomalies(), [Anomaly::StaleTerm { .. }]);
    fixture.announce(6);
    assert_eq!(fixture.accepted_external_lsas()[2].1, FIRST_LSA_SEQUENCE + 1);
}

#[test]
fn lsas_of_earlier_run_are_replaced_or_flushed() {
    let mut fixture = Fixture::new(|_| {});
    let wanted = fixture.insert_stale_lsa(INITIAL_SEQUENCE + 40, service_prefix().addr());
    let unwanted = fixture.insert_stale_lsa(INITIAL_SEQUENCE + 9, Ipv4Addr::new(192, 0, 2, 99));
    fixture.announce(8);
    fixture.advance_time(seconds(1));
    assert_eq!(fixture.router.database[&wanted].1.header().sequence, INITIAL_SEQUENCE + 41);
    assert!(!fixture.router.database.contains_key(&unwanted));
}

#[test]
fn flushed_lsa_with_higher_sequence_is_superseded_immediately() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.announce(8);
    let key = fixture.insert_stale_lsa(FIRST_LSA_SEQUENCE + 40, service_prefix().addr());
    let (_, flushed) = fixture.router.database.remove(&key).unwrap();
    fixture.send_to_speaker(PEER_ID, &PacketBody::Update(vec![flushed.with_age(3_600)]));
    fixture.advance_time(Duration::from_millis(1));
    assert_eq!(fixture.router.database[&key].1.header().sequence, FIRST_LSA_SEQUENCE + 41);
    assert_eq!(fixture.speaker.anomalies(), []);
}

#[test]
fn lsa_at_max_sequence_is_flushed_before_wrapping() {
    let mut fixture = Fixture::new(|_| {});
    let key = fixture.insert_stale_lsa(MAX_SEQUENCE, service_prefix().addr());
    fixture.announce(8);
    fixture.advance_time(seconds(10));
    let accepted: Vec<_> = fixture
        .accepted_external_lsas()
        .iter()
        .map(|(_, number, metric)| (*number, *metric))
        .collect();
    assert_eq!(accepted, [(MAX_SEQUENCE, None), (FIRST_LSA_SEQUENCE, Some(0xff_fffe - 8))]);
    assert!(fixture.router.database.contains_key(&key));
}

#[test]
fn unacknowledged_lsa_is_retransmitted_and_reported_as_flooded() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.router.sends_acks = false;
    fixture.announce(5);
    fixture.advance_time(seconds(5));
    assert_eq!(fixture.flood_state(), FloodState::Flooded);
    fixture.router.sends_acks = true;
    fixture.advance_time(seconds(2));
    assert_eq!(fixture.flood_state(), FloodState::Acknowledged);
    assert_eq!(fixture.accepted_external_lsas().len(), 1);
}

#[test]
fn lost_update_is_retransmitted_after_100_ms() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.delivers_packets = false;
    fixture.announce(5);
    fixture.delivers_packets = true;
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(
        (fixture.accepted_external_lsas().len(), fixture.flood_state()),
        (1, FloodState::Acknowledged)
    );
}

#[test]
fn lsa_is_refreshed_every_30_minutes() {
    let mut fixture = Fixture::new(|_| {});
    fixture.announce(5);
    fixture.advance_time(seconds(3 * 3_600 - 1));
    let accepted = fixture.accepted_external_lsas();
    assert_eq!(accepted.len(), 6, "every half an hour");
    assert!(accepted.windows(2).all(|pair| pair[1].0 - pair[0].0 == seconds(1_800)));
}

#[test]
fn duplicate_router_id_is_reported_on_and_off_link() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.send_to_speaker(LOCAL_ID, &PacketBody::Ack(vec![]));
    assert_eq!(
        fixture.speaker.anomalies(),
        [Anomaly::DuplicateRouterId { from: Some(PEER_ADDRESS) }]
    );

    let mut fixture = Fixture::new(|_| {});
    fixture.announce(5);
    fixture.advance_time(seconds(20));
    for _ in 0..2 {
        let (_, last, _) = fixture.accepted_external_lsas().last().copied().unwrap();
        let key = fixture.insert_stale_lsa(last + 1, service_prefix().addr());
        let theirs = fixture.router.database[&key].1.clone();
        fixture.send_to_speaker(PEER_ID, &PacketBody::Update(vec![theirs]));
        fixture.advance_time(seconds(10));
    }
    assert_eq!(fixture.speaker.anomalies(), [Anomaly::DuplicateRouterId { from: None }]);
    assert_eq!(
        fixture.accepted_external_lsas().last().unwrap().2,
        Some(0xff_fffe - 5),
        "the local LSA must win"
    );
}

#[test]
fn shutdown_flushes_all_lsas_or_times_out() {
    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.announce(5);
    fixture.speaker.step(fixture.now, Input::Shutdown);
    fixture.advance_time(seconds(3));
    assert!(fixture.speaker.has_stopped());
    assert!(fixture.router.database.is_empty(), "{:?}", fixture.router.database);

    let mut fixture = Fixture::new(|_| {});
    fixture.advance_time(seconds(20));
    fixture.delivers_packets = false;
    fixture.speaker.step(fixture.now, Input::Shutdown);
    fixture.advance_time(seconds(3));
    assert!(!fixture.speaker.has_stopped());
    fixture.advance_time(seconds(1));
    assert!(fixture.speaker.has_stopped());
}

#[test]
fn silent_neighbour_is_dropped_and_resynchronized_on_return() {
    let mut fixture = Fixture::new(|_| {});
    fixture.announce(5);
    fixture.advance_time(seconds(20));
    fixture.delivers_packets = false;
    fixture.advance_time(seconds(50));
    assert!(fixture.speaker.neighbours().is_empty());
    assert_eq!(
        (fixture.speaker.interface_state(), fixture.flood_state()),
        (InterfaceState::Waiting, FloodState::Waiting)
    );
    (fixture.delivers_packets, fixture.router) = (true, FakeRouter::new());
    fixture.advance_time(seconds(20));
    assert_eq!(
        (fixture.speaker.interface_state(), fixture.flood_state()),
        (InterfaceState::Attached, FloodState::Acknowledged)
    );
}

#[test]
fn designated_router_stuck_in_two_way_is_reset() {
    let mut fixture = Fixture::new(|config| config.network_kind = NetworkKind::Broadcast);
    fixture.announce(5);
    fixture.router.is_stuck_in_two_way = true;
    fixture.router.declared_dr = Some(Ipv4Addr::UNSPECIFIED);
    fixture.advance_time(seconds(40));
    let state = fixture.speaker.neighbours()[&PEER_ID].state;
    assert_eq!(state, NeighbourState::ExStart, "no reset before the election");
    fixture.router.declared_dr = Some(PEER_ADDRESS);
    fixture.advance_time(seconds(30));
    assert_eq!(fixture.flood_state(), FloodState::Acknowledged);
    fixture.router.is_stuck_in_two_way = true;
    fixture.advance_time(seconds(40));
    assert!(fixture.router.is_stuck_in_two_way, "every hello must list a Full neighbour");
}

#[test]
fn full_neighbour_does_not_hide_a_topology_fault() {
    use NetworkKind::{Broadcast, PointToPoint};
    let other = Ipv4Addr::new(198, 51, 100, 3);
    let mismatch = Some(TopologyFault::NetworkTypeMismatch { router: PEER_ADDRESS });
    for (kind, declared_dr, fault) in [
        (Broadcast, PEER_ADDRESS, None),
        (Broadcast, other, Some(TopologyFault::DesignatedRouterLost { router: other })),
        (Broadcast, Ipv4Addr::UNSPECIFIED, mismatch),
        (PointToPoint, Ipv4Addr::UNSPECIFIED, None),
        (PointToPoint, PEER_ADDRESS, mismatch),
    ] {
        let mut fixture = Fixture::new(|config| config.network_kind = kind);
        fixture.router.declared_dr = Some(declared_dr);
        fixture.advance_time(seconds(15));
        let early = fault.map_or(TopologyState::Consistent, |_| TopologyState::Converging);
        assert_eq!(fixture.speaker.topology(), early, "{kind:?}, {declared_dr}");
        fixture.advance_time(seconds(30));
        assert_eq!(fixture.speaker.neighbours()[&PEER_ID].state, NeighbourState::Full);
        let late = fault.map_or(TopologyState::Consistent, TopologyState::Faulty);
        assert_eq!(fixture.speaker.topology(), late, "{kind:?}, {declared_dr}");
    }
}

#[test]
fn prefix_replaces_one_with_another_mask() {
    // The /32 has the LSA id of the old prefix.
    for (new, conflicts) in [("192.0.2.0/23", 0), ("192.0.2.0/25", 0), ("192.0.2.127/32", 1)] {
        let [old, new] = ["192.0.2.0/24", new].map(|text| text.parse::<Ipv4Net>().unwrap());
        let mut fixture = Fixture::new(|_| {});
        for prefix in [old, new] {
            let input = Input::Announce { prefix, term: OspfTerm(5), metric: Metric(7) };
            fixture.speaker.step(fixture.now, input);
            fixture.advance_time(seconds(20));
        }
        assert_eq!(fixture.speaker.anomalies().len(), conflicts);
        fixture.speaker.step(fixture.now, Input::Withdraw { prefix: old });
        fixture.advance_time(seconds(1));
        assert_eq!(fixture.speaker.anomalies(), []);
        let key = fixture.speaker.external_lsa_key(new);
        assert!(new.contains(&key.link_state_id));
        assert!(fixture.router.database[&key].1.body().starts_with(&new.netmask().octets()));
        assert_eq!(fixture.router.database.len(), 2, "the router-LSA and the new prefix");
    }
}

#[test]
fn stub_link_metric_encodes_term() {
    let mut fixture = Fixture::new(|config| {
        config.announce_method = AnnounceMethod::StubLink { metric_step: 100 }
    });
    fixture.advance_time(seconds(20));
    fixture.announce(5);
    fixture.advance_time(seconds(10));
    assert_eq!(fixture.flood_state(), FloodState::Acknowledged);
    let (_, lsa) = fixture.router.accepted_lsas.last().unwrap();
    let stub = [
        &service_prefix().addr().octets()[..],
        &[255; 4],
        &[3, 0],
        &(0xffff_u16 - 500).to_be_bytes(),
    ];
    assert!(lsa.body().ends_with(&stub.concat()), "{:?}", lsa.body());
    assert_eq!(lsa.body()[0], ROUTER_FLAG_HOST, "the E bit must be clear");
}

#[test]
fn anomalies_end_after_their_routers_have_left() {
    let mut fixture = Fixture::new(|_| {});
    fixture.delivers_packets = false;
    let config = &fixture.speaker.config;
    let hello = PacketBody::Hello(Hello {
        mask: Ipv4Addr::new(255, 255, 255, 252),
        hello_interval: config.hello_interval_secs(),
        options: OPTION_E,
        priority: 0,
        dead_interval: config.dead_interval.as_secs() as u32,
        dr: Ipv4Addr::UNSPECIFIED,
        bdr: Ipv4Addr::UNSPECIFIED,
        neighbours: vec![],
    });
    for n in 0..=MAX_NEIGHBOURS as u32 {
        fixture.send_to_speaker(Ipv4Addr::from(1_000 + n), &hello);
        fixture.advance_time(Duration::from_millis(1));
    }
    assert_eq!(fixture.speaker.anomalies(), [Anomaly::TooManyNeighbours]);
    for _ in 0..2 {
        fixture.send_to_speaker(LOCAL_ID, &hello);
        fixture.advance_time(ANOMALY_LIFETIME * 3 / 4);
        let duplicate = Anomaly::DuplicateRouterId { from: Some(PEER_ADDRESS) };
        assert_eq!(fixture.speaker.anomalies(), [duplicate]);
    }
    fixture.advance_time(ANOMALY_LIFETIME);
    assert_eq!(fixture.speaker.anomalies(), []);
}
