//! Four sites repeatedly race to write one name. No term may have two winners.
//!
//! The default tests run a few hundred races. To run ten thousand per server:
//! `TIERCE_DNS_RACES=10000 cargo test --release -p tierce-dns real:: -- --ignored --nocapture`.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;

use tierce_dns::TsigKey;
use tierce_servers::dns::EmbeddedNameServer;

use super::servers::{NameServerProcess, ServerKind, authorized_tsig_key};
use crate::common::{dns_name, query_addresses, race_four_sites};

/// Returns the number of rounds in which a newer term replaced an older one.
async fn race_and_count_overwrites(server: SocketAddr, key: &TsigKey, rounds: u64) -> u64 {
    let mut overtaken = 0;
    for round in 0..rounds {
        let base = 1 + round * 4;
        let terms = match round % 3 {
            0 => [base; 4],                            // all sites claim the same term
            1 => [base, base + 1, base + 2, base + 3], // stale sites race the newest
            _ => [base + 1, base, base + 1, base],     // two sites claim each of two terms
        };
        overtaken += u64::from(race_four_sites(server, terms, Some(key)).await.len() > 1);
    }
    overtaken
}

async fn start_server_and_race(kind: ServerKind, rounds: u64) {
    let Some(server) = NameServerProcess::start(kind).await else { return };
    let started_at = Instant::now();
    let overtaken = race_and_count_overwrites(server.addr, &authorized_tsig_key(), rounds).await;
    let elapsed = started_at.elapsed();
    println!("{kind:?}: {rounds} races, 0 double winners, {overtaken} overtaken, {elapsed:.1?}");
    assert!(overtaken > 0, "no newer term ever replaced an older one within a round");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bind_races_have_one_winner_per_term() {
    start_server_and_race(ServerKind::Bind, 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn knot_races_have_one_winner_per_term() {
    start_server_and_race(ServerKind::Knot, 100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn powerdns_races_have_one_winner_per_term() {
    start_server_and_race(ServerKind::PowerDns, 100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; see the module documentation"]
async fn soak_races_have_one_winner_per_term_on_all_servers() {
    let rounds = std::env::var("TIERCE_DNS_RACES").map_or(10_000, |n| n.parse().unwrap());
    for kind in ServerKind::ALL {
        start_server_and_race(kind, rounds).await;
    }
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let name_server = EmbeddedNameServer::bind_with_tsig(
        any,
        &dns_name("demo.test."),
        &[],
        authorized_tsig_key(),
    )
    .await
    .unwrap();
    let server = name_server.local_addr();
    tokio::spawn(name_server.serve(std::future::pending()));
    let started_at = Instant::now();
    let overtaken = race_and_count_overwrites(server, &authorized_tsig_key(), rounds).await;
    let elapsed = started_at.elapsed();
    println!("embedded: {rounds} races, 0 double winners, {overtaken} overtaken, {elapsed:.1?}");
}

#[tokio::test]
async fn dig_returns_written_records() {
    let Some(server) = NameServerProcess::start(ServerKind::Bind).await else { return };
    server.signed_update(0, 800).apply(crate::common::test_deadline()).await.unwrap();
    let dig = Command::new("dig")
        .args(["+short", "+tries=1", "-p", &server.addr.port().to_string(), "@127.0.0.1"])
        .args(["www.demo.test", "A", "_ticket.www.demo.test", "TXT"])
        .output()
        .expect("dig runs (Debian package bind9-dnsutils)");
    let text = String::from_utf8_lossy(&dig.stdout);
    assert!(text.contains(&query_addresses(server.addr).await[0].to_string()), "dig says {text}");
    assert!(text.contains("v=1 term=800 site=site-0 "), "dig says {text}");
}
