//! A site asks the members of its tenant what they can tell.

use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use tierce_link::report::{Reporter, Teller};
use tierce_link::{Link, LinkEvent, Role};

/// Long enough for a connection to be idle meanwhile, and long.
fn teller(text: &'static str) -> Teller {
    Arc::new(move |site| {
        std::thread::sleep(Duration::from_millis(1_500));
        let mut answer = format!("{text} to {}: ", site.name).into_bytes();
        answer.resize(3 << 20, b'.');
        answer
    })
}

#[tokio::test]
async fn a_site_hears_every_member_of_its_tenant_and_an_arbitrator_hears_nobody() {
    let world = World::new("acme");
    let (rome, zurich) = (world.site("rome"), world.arbitrator("zurich"));
    let paris = Reporter::open(&world.member(Role::Site, "paris")).unwrap();
    let at = |node: &Node| node.addr().to_string();
    let ask = async |role, who: &str, at: String| paris.ask(role, &name(who), &at).await;

    // Nobody has said yet what is to be told.
    let why = ask(Role::Site, "rome", at(&rome)).await.unwrap_err().to_string();
    assert!(why.contains("no-common-version"), "{why}");
    rome.link.tell_reports(teller("rome"));
    zurich.link.tell_reports(teller("zurich"));
    for (role, who, node) in [(Role::Site, "rome", &rome), (Role::Arbitrator, "zurich", &zurich)] {
        let told = ask(role, who, at(node)).await.unwrap();
        assert!(told.starts_with(format!("{who} to paris: ").as_bytes()));
        assert_eq!(told.len(), 3 << 20);
    }
    let why = ask(Role::Site, "bern", at(&rome)).await.unwrap_err().to_string();
    assert!(why.contains("name-mismatch"), "{why}");

    let third = Reporter::open(&world.path("zurich")).unwrap();
    let why = third.ask(Role::Site, &name("rome"), &at(&rome)).await.unwrap_err().to_string();
    assert!(why.contains("name-mismatch"), "{why}");
    let stranger = World::new("acme");
    let stranger = Reporter::open(&stranger.member(Role::Site, "paris")).unwrap();
    let why = stranger.ask(Role::Site, &name("rome"), &at(&rome)).await.unwrap_err().to_string();
    assert!(why.contains("wrong-ca"), "{why}");
}

/// A site has two nodes: one stands by, the other acts. Whoever dials both finds the second, and
/// may ask the first.
#[tokio::test]
async fn a_node_that_stands_by_tells_its_part_and_is_no_member() {
    let world = World::new("acme");
    let dir = world.member(Role::Site, "rome");
    let standing_by = Link::stand_by(loopback(), &dir, teller("n2")).unwrap();
    let idle = standing_by.local_addr().unwrap();
    let mut paris = world.site("paris");
    let rome = world.id(Role::Site, "rome");
    // The first address answers first, and must not win.
    let acts = std::net::UdpSocket::bind(loopback()).unwrap().local_addr().unwrap();
    paris.dial(&rome, &[idle, acts]);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(paris.link.peers().is_empty());
    let acting = Node::start_at(&dir, fast(), acts);
    let up = paris.until("Up", |e| match e {
        LinkEvent::Up { remote, .. } => Some(remote),
        LinkEvent::Refused { reason, .. } => panic!("refused: {reason}"),
        _ => None,
    });
    assert_eq!(up.await, acts);

    // Also the site itself asks its other nodes.
    let reporter = Reporter::open(&dir).unwrap();
    let told = reporter.ask(Role::Site, &name("rome"), &idle.to_string()).await.unwrap();
    assert!(told.starts_with(b"n2 to rome: "));
    drop((acting, standing_by));
}

#[tokio::test]
async fn only_a_node_of_the_same_site_reaches_the_control_socket_of_the_agent_that_acts() {
    use tierce_link::relay::Relay;
    use tokio::io::AsyncReadExt as _;

    let world = World::new("acme");
    let (rome, socket) = (world.site("rome"), world.path("control"));
    let echo = tokio::net::UnixListener::bind(&socket).unwrap();
    tokio::spawn(async move {
        let (mut from, mut to) = echo.accept().await.unwrap().0.into_split();
        tokio::io::copy(&mut from, &mut to).await
    });
    rome.link.relay_to(&socket);
    let idle = Link::stand_by(loopback(), &world.path("rome"), teller("n2")).unwrap();
    let at = [idle.local_addr().unwrap().to_string(), rome.addr().to_string()];
    assert!(Relay::open(&world.path("rome"), &at[..1]).await.is_err());
    assert!(Relay::open(&world.member(Role::Site, "paris"), &at).await.is_err());
    let mut relay = Relay::open(&world.path("rome"), &at).await.unwrap();
    assert_eq!(relay.ask(b"?").await.unwrap().read_u8().await.unwrap(), b'?');
}

#[tokio::test]
async fn a_removed_site_gets_no_report_verdict_or_certificate_until_it_is_back() {
    let world = World::new("acme");
    let (zurich, paris) = (world.arbitrator("zurich"), world.site("paris"));
    zurich.link.tell_reports(Arc::new(|_| Vec::new()));
    zurich.link.serve_joins(tierce_link::Ca::open(&world.path("ca")).unwrap()).unwrap();
    let (dir, at) = (world.path("paris"), vec![zurich.addr().to_string()]);
    for (removed, served) in [(vec![name("paris")], false), (vec![name("rome")], true)] {
        zurich.link.set_removed(&world.tenant, removed);
        let report =
            Reporter::open(&dir).unwrap().ask(Role::Arbitrator, &name("zurich"), &at[0]).await;
        let arbiter = tierce_link::verdict::Arbiter::open(&dir, name("zurich"), at.clone());
        let verdict = arbiter.unwrap().ask("1.8", || true).await;
        let renewal = paris.link.renew_tenant(&world.tenant, &at).await;
        assert_eq!([report.is_ok(), verdict.is_ok(), renewal.is_ok()], [served; 3]);
        paris.link.update_revocations(&world.tenant, &at).await.unwrap();
    }
}
