//! Nodes of a site ask the one whose agent acts for it, and nobody else may.

use std::sync::Arc;

use crate::common::*;
use tierce_link::Role;
use tierce_link::lease::Follower;

#[tokio::test]
async fn only_machines_with_the_sites_own_certificate_are_told_of_its_leases() {
    let world = World::new("acme");
    let dir = world.member(Role::Site, "rome");
    let rome = Node::start(&dir, fast());
    rome.link.lease_to_nodes(Arc::new(|question| [question, b"!".as_slice()].concat()));
    let free = std::net::UdpSocket::bind(loopback()).unwrap().local_addr().unwrap();
    let addresses = vec![free.to_string(), rome.addr().to_string()];

    let mut node = Follower::open(&dir, addresses.clone()).unwrap();
    assert!(
        node.ask(b"a").await.unwrap_err().to_string().contains(&free.to_string()),
        "nobody is there"
    );
    for question in [&b"b"[..], b"c"] {
        assert_eq!(node.ask(question).await.unwrap(), [question, b"!"].concat());
    }
    // An idle connection stays.
    tokio::time::sleep(fast().idle_timeout * 2).await;
    assert_eq!(node.ask(b"d").await.unwrap(), b"d!");

    for (role, name) in [(Role::Site, "paris"), (Role::Arbitrator, "zurich")] {
        let dir = world.member(role, name);
        let mut other = Follower::open(&dir, vec![rome.addr().to_string()]).unwrap();
        let why = other.ask(b"until when?").await.unwrap_err().to_string();
        assert!(why.contains("name-mismatch"), "{why}");
    }
    let others = World::new("acme");
    let mut stranger =
        Follower::open(&others.member(Role::Site, "rome"), vec![rome.addr().to_string()]).unwrap();
    assert!(stranger.ask(b"until when?").await.unwrap_err().to_string().contains("wrong-ca"));
}
