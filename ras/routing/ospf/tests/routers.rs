//! Speakers against real routers, FRR and BIRD 2: a router and two sites, each in a network
//! namespace of its own, joined by cables or by a shared link.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::lab::{Lab, Site, prefix};
use tierce_ospf::limits::ARRIVAL_GAP;
use tierce_ospf::{
    Algorithm, Anomaly, AreaKind, InterfaceState, Key, Lost, Method, NeighbourState, NetworkKind,
    OspfConfig, OspfTerm, SpeakerHandle, SpeakerStatus, Spread,
};

const ACKNOWLEDGED: Spread = Spread::Acknowledged;

fn attached(status: &SpeakerStatus) -> bool {
    status.interface == InterfaceState::Attached
}

fn spread(status: &SpeakerStatus) -> Option<Spread> {
    status.announced.get(&prefix(10)).map(|announced| announced.spread)
}

fn key(algorithm: Algorithm, secret: &str) -> Vec<Key> {
    vec![Key::new(1, algorithm, secret.as_bytes()).unwrap()]
}

/// FRR as its operators tune it for fast moves; the intervals are the lab's.
fn frr(interfaces: &str) -> String {
    format!(
        "{interfaces}router ospf\n ospf router-id 10.0.0.254\n timers throttle spf 0 20 200\n \
         timers throttle lsa all 0\n timers lsa min-arrival 0\n network 10.1.0.0/16 area 0\n"
    )
}

const POINT_TO_POINT: &str = " ip ospf network point-to-point\n ip ospf hello-interval 1\n \
                              ip ospf dead-interval 4\n";

fn on_cables(lab: &Lab) -> (Site, Site) {
    (lab.cabled_site(1), lab.cabled_site(2))
}

fn median(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort();
    (times[times.len() / 2], times[times.len() - 1])
}

#[test]
fn frr_routes_to_the_newest_term_while_the_stale_one_is_still_announced() {
    let Some(lab) = Lab::new("/usr/lib/frr/ospfd") else { return };
    let (a, b) = on_cables(&lab);
    lab.frr(&frr(&format!("interface site1\n{POINT_TO_POINT}interface site2\n{POINT_TO_POINT}")));
    let (at_a, at_b) = (a.start(a.config()), b.start(b.config()));
    let begun = Instant::now();
    a.until(&at_a, attached);
    b.until(&at_b, attached);
    println!("FRR, both sites attached after {:?}", begun.elapsed());

    // Each prefix is first announced by A with an old term, then overruled by B.
    let (mut first, mut overruled) = (Vec::new(), Vec::new());
    for n in 10..40 {
        let begun = Instant::now();
        at_a.announce(prefix(n), OspfTerm(1_007)).unwrap();
        lab.until_route(prefix(n), Some(a.address));
        first.push(begun.elapsed());
        let begun = Instant::now();
        at_b.announce(prefix(n), OspfTerm(1_008)).unwrap();
        lab.until_route(prefix(n), Some(b.address));
        overruled.push(begun.elapsed());
    }
    let ((first, first_worst), (newer, newer_worst)) = (median(first), median(overruled));
    println!("FRR, announce to route in the kernel: median {first:?}, worst {first_worst:?}");
    println!("FRR, newer term to route in the kernel: median {newer:?}, worst {newer_worst:?}");
    assert!(first < Duration::from_millis(500) && newer < Duration::from_millis(500));

    let said = lab.vtysh("show ip ospf database external 192.0.2.10");
    for metric in [0xff_fffe - 7, 0xff_fffe - 8] {
        assert!(said.contains(&format!("Metric: {metric}")), "{said}");
    }
    let said = lab.vtysh("show ip ospf neighbor");
    assert_eq!(said.matches("Full/").count(), 2, "{said}");
    let begun = Instant::now();
    at_a.announce(prefix(40), OspfTerm(1_007)).unwrap();
    let told = |status: &SpeakerStatus| status.announced[&prefix(40)].spread == ACKNOWLEDGED;
    let status = a.until(&at_a, |status| status.announced.len() == 31 && told(status));
    println!("FRR, announce to acknowledgement: {:?}", begun.elapsed());
    assert_eq!(status.findings, []);

    // What the newer site takes back leaves the older one's route.
    at_b.withdraw(prefix(10)).unwrap();
    lab.until_route(prefix(10), Some(a.address));

    // So does what it takes back as it ends.
    b.finish(at_b);
    lab.until_route(prefix(11), Some(a.address));
}

#[test]
fn with_bfd_beside_it_frr_does_not_wait_for_the_dead_interval_of_a_dead_site() {
    let Some(lab) = Lab::new("/usr/lib/frr/bfdd") else { return };
    let (a, b) = on_cables(&lab);
    let interface = format!("{POINT_TO_POINT} ip ospf bfd\n ip ospf bfd profile fast\n");
    lab.frr_with_bfd(&frr(&format!("interface site1\n{interface}interface site2\n{interface}")));
    let (at_a, at_b) = (a.start(a.config()), b.start(b.config()));
    at_a.announce(prefix(10), OspfTerm(1_007)).unwrap();
    at_b.announce(prefix(10), OspfTerm(1_008)).unwrap();
    a.until(&at_a, attached);
    b.until(&at_b, attached);
    let session = b.bfd();
    lab.until_route(prefix(10), Some(b.address));

    // One process dies with both.
    let begun = Instant::now();
    session.kill();
    at_b.kill();
    lab.until_route(prefix(10), Some(a.address));
    println!("FRR with BFD at 50 ms x 3, route of a dead site gone after {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_millis(3_500), "earlier than by the dead interval");
}

#[test]
fn a_restarted_speaker_replaces_or_takes_back_what_its_earlier_life_announced() {
    let Some(lab) = Lab::new("/usr/lib/frr/ospfd") else { return };
    let site = lab.cabled_site(1);
    lab.frr(&frr(&format!("interface site1\n{POINT_TO_POINT}")));
    let earlier = site.start(site.config());
    for n in [10, 11] {
        earlier.announce(prefix(n), OspfTerm(1_007)).unwrap();
    }
    site.until(&earlier, |status| spread(status) == Some(ACKNOWLEDGED));
    earlier.kill();

    // The routers' dead interval is not over: the old LSAs are all there.
    let later = site.start(site.config());
    later.announce(prefix(10), OspfTerm(1_009)).unwrap();
    let begun = Instant::now();
    site.until(&later, |status| spread(status) == Some(ACKNOWLEDGED));
    println!("FRR, a restarted speaker's route acknowledged after {:?}", begun.elapsed());
    lab.until_route(prefix(11), None);
    lab.until_route(prefix(10), Some(site.address));
    let said = lab.vtysh("show ip ospf database external 192.0.2.10");
    assert!(said.contains(&format!("Metric: {}", 0xff_fffe - 9)), "{said}");
    assert_eq!(later.status().borrow().findings, []);

    // FRR remembers for a minute what was taken back: a new life has to begin at a higher number.
    site.finish(later);
    lab.until_route(prefix(10), None);
    let last = site.start(site.config());
    last.announce(prefix(10), OspfTerm(1_010)).unwrap();
    site.until(&last, attached);
    let begun = Instant::now();
    lab.until_route(prefix(10), Some(site.address));
    println!(
        "FRR, route after an orderly end and a new start, from adjacent: {:?}",
        begun.elapsed()
    );
    assert!(begun.elapsed() < Duration::from_secs(4));
}

#[test]
fn a_link_that_went_down_is_named_and_used_again_when_it_is_back() {
    let Some(lab) = Lab::new("/usr/lib/frr/ospfd") else { return };
    let site = lab.cabled_site(1);
    lab.frr(&frr(&format!("interface site1\n{POINT_TO_POINT}")));
    let speaker = site.start(site.config());
    speaker.announce(prefix(10), OspfTerm(1_007)).unwrap();
    lab.until_route(prefix(10), Some(site.address));
    site.space.ip(&["link", "set", "eth0", "down"]).unwrap();
    let status = site.until(&speaker, |status| status.interface == InterfaceState::Down);
    let why = status.trouble.unwrap().to_string();
    assert!(why.contains("eth0: Network is"), "{why}");
    assert_eq!(status.last_lost.unwrap().1, Lost::LinkDown);
    // The old route would pass for the new one.
    lab.until_route(prefix(10), None);
    site.space.ip(&["link", "set", "eth0", "up"]).unwrap();
    lab.until_route(prefix(10), Some(site.address));
    assert_eq!(speaker.status().borrow().trouble, None);
}

#[test]
fn frr_is_the_designated_router_of_a_shared_link_with_keyed_md5_and_fast_hellos() {
    let Some(lab) = Lab::new("/usr/lib/frr/ospfd") else { return };
    let (a, b) = (lab.site_on_shared_link(1), lab.site_on_shared_link(2));
    lab.frr(&frr("interface lan\n ip ospf network broadcast\n \
         ip ospf dead-interval minimal hello-multiplier 5\n \
         ip ospf authentication message-digest\n ip ospf message-digest-key 1 md5 secret\n"));
    let config = |site: &Site| {
        let mut config = site.config();
        config.network = NetworkKind::Broadcast;
        config.hello_interval = Duration::from_millis(200);
        config.dead_interval = Duration::from_secs(1);
        config.keys = key(Algorithm::Md5, "secret");
        config
    };
    let (at_a, at_b) = (a.start(config(&a)), b.start(config(&b)));
    a.until(&at_a, attached);
    let status = b.until(&at_b, |status| attached(status) && status.neighbours.len() == 2);
    let router = status.neighbours[&Ipv4Addr::new(10, 0, 0, 254)];
    assert!(router.designated && router.state == NeighbourState::Full, "{status:?}");
    // Two hosts have nothing to tell each other.
    assert_eq!(status.neighbours[&a.router_id].state, NeighbourState::TwoWay);

    at_a.announce(prefix(10), OspfTerm(1_007)).unwrap();
    lab.until_route(prefix(10), Some(a.address));
    at_b.announce(prefix(10), OspfTerm(1_008)).unwrap();
    lab.until_route(prefix(10), Some(b.address));
    let said = lab.vtysh("show ip ospf neighbor");
    assert_eq!(said.matches("Full/DROther").count(), 2, "{said}");

    let begun = Instant::now();
    at_b.kill();
    lab.until_route(prefix(10), Some(a.address));
    println!("FRR, dead interval 1 s, route of a killed speaker gone after {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(10));
}

#[test]
fn whatever_keeps_frr_from_being_a_neighbour_is_named() {
    let Some(lab) = Lab::new("/usr/lib/frr/ospfd") else { return };
    let site = lab.cabled_site(1);
    lab.frr(&frr(&format!("interface site1\n{POINT_TO_POINT}")));
    let finding = |change: fn(&mut OspfConfig)| {
        let mut config = site.config();
        change(&mut config);
        let speaker = site.start(config);
        let status = site.until(&speaker, |status| !status.findings.is_empty());
        speaker.kill();
        println!("{}", status.findings[0]);
        status.findings[0].clone()
    };
    let hello = finding(|config| config.hello_interval = Duration::from_secs(2));
    assert!(matches!(hello, Anomaly::HelloInterval { ours: 2, theirs: 1, .. }));
    let dead = finding(|config| config.dead_interval = Duration::from_secs(5));
    assert!(matches!(dead, Anomaly::DeadInterval { ours: 5, theirs: 4, .. }));
    let area = finding(|config| config.area = Ipv4Addr::new(0, 0, 0, 7));
    assert!(matches!(area, Anomaly::Area { theirs: Ipv4Addr::UNSPECIFIED, .. }));
    let keys = finding(|config| config.keys = key(Algorithm::Md5, "secret"));
    assert!(matches!(keys, Anomaly::Authentication { .. }));
    let id = finding(|config| config.router_id = Ipv4Addr::new(10, 0, 0, 254));
    assert!(matches!(id, Anomaly::DuplicateRouterId { from: Some(_) }));
    site.space.ip(&["link", "set", "eth0", "mtu", "1400"]).unwrap();
    assert!(matches!(finding(|_| {}), Anomaly::Mtu { ours: 1_400, theirs: 1_500, .. }));
}

#[test]
fn bird_takes_the_route_with_its_metric_and_hmac_sha_256() {
    let Some(lab) = Lab::new("/usr/sbin/bird") else { return };
    let (a, b) = on_cables(&lab);
    lab.bird(
        r#"interface "site*" { type ptp; hello 1; dead 4; authentication cryptographic;
             password "secret" { id 1; algorithm hmac sha256; }; };"#,
    );
    let start = |site: &Site| -> SpeakerHandle {
        let mut config = site.config();
        config.method = Method::External { tag: 77 };
        config.keys = key(Algorithm::HmacSha256, "secret");
        site.start(config)
    };
    let (at_a, at_b) = (start(&a), start(&b));
    at_a.announce(prefix(10), OspfTerm(1_007)).unwrap();
    lab.until_route(prefix(10), Some(a.address));
    at_b.announce(prefix(10), OspfTerm(1_008)).unwrap();
    lab.until_route(prefix(10), Some(b.address));
    let said = lab.birdc("show route 192.0.2.10/32 all");
    for word in [&format!("OSPF.metric2: {}", 0xff_fffe - 8), "OSPF-E2", "OSPF.tag: 0x0000004d"] {
        assert!(said.contains(word), "{said}");
    }
    at_b.withdraw(prefix(10)).unwrap();
    lab.until_route(prefix(10), Some(a.address));
}

#[test]
fn bird_takes_stub_links_in_a_stub_area_on_a_shared_link() {
    let Some(lab) = Lab::new("/usr/sbin/bird") else { return };
    let (a, b) = (lab.site_on_shared_link(1), lab.site_on_shared_link(2));
    lab.bird(r#"stub yes; interface "lan" { type broadcast; hello 1; dead 4; wait 2; };"#);
    let start = |site: &Site, area_kind: AreaKind| {
        let mut config = site.config();
        config.network = NetworkKind::Broadcast;
        config.area = Ipv4Addr::new(0, 0, 0, 1);
        config.area_kind = area_kind;
        config.method = Method::StubLink { step: 100 };
        // Prefixes change the one router-LSA, which has just been sent.
        // BIRD takes it again by then.
        config.change_interval = ARRIVAL_GAP;
        site.start(config)
    };
    let wrong = start(&a, AreaKind::Normal);
    let status = a.until(&wrong, |status| !status.findings.is_empty());
    assert!(matches!(status.findings[0], Anomaly::AreaKind { .. }), "{status:?}");
    wrong.kill();

    let (at_a, at_b) = (start(&a, AreaKind::Stub), start(&b, AreaKind::Stub));
    at_a.announce(prefix(10), OspfTerm(1_007)).unwrap();
    lab.until_route(prefix(10), Some(a.address));
    at_b.announce(prefix(10), OspfTerm(1_008)).unwrap();
    lab.until_route(prefix(10), Some(b.address));
    b.finish(at_b);
    lab.until_route(prefix(10), Some(a.address));
}
