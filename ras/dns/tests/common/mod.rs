//! Shared helpers of the DNS tests, including a race of four sites and its invariants.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tierce_dns::{
    AppliedUpdate, DnsError, DnsTerm, FenceRecord, FencedUpdate, Name, Nonce, RecordType, SiteName,
    TsigKey, query,
};
use tokio::time::Instant;

pub(crate) fn dns_name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

pub(crate) fn test_deadline() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

/// Each site has a distinct address, so a record shows which site wrote it.
pub(crate) fn site_address(site: usize) -> IpAddr {
    IpAddr::from([192, 0, 2, u8::try_from(site).unwrap() + 1])
}

pub(crate) fn site_name(site: usize) -> SiteName {
    SiteName::new(format!("site-{site}")).unwrap()
}

pub(crate) fn unsigned_update(server: SocketAddr, site: usize, term: u64) -> FencedUpdate {
    FencedUpdate {
        server,
        zone: dns_name("demo.test."),
        name: dns_name("www.demo.test."),
        addrs: vec![site_address(site)],
        ttl: 1,
        term: DnsTerm(term),
        site: site_name(site),
        nonce: Nonce::random().unwrap(),
        tsig_key: None,
    }
}

pub(crate) fn with_tsig_key(mut update: FencedUpdate, key: &TsigKey) -> FencedUpdate {
    update.tsig_key = Some(key.clone());
    update
}

pub(crate) async fn query_fence(server: SocketAddr) -> Option<FenceRecord> {
    let fence = dns_name("_ticket.www.demo.test.");
    let response = query(server, &fence, RecordType::TXT, test_deadline()).await.unwrap();
    assert!(response.authoritative);
    response.txt_values().first().map(|text| text.parse().unwrap())
}

pub(crate) async fn query_addresses(server: SocketAddr) -> Vec<IpAddr> {
    query(server, &dns_name("www.demo.test."), RecordType::A, test_deadline())
        .await
        .unwrap()
        .addresses()
}

/// Site `i` writes with `terms[i]`, all concurrently. Asserts the invariants that hold for any
/// order, and returns the sites whose update succeeded.
pub(crate) async fn race_four_sites(
    server: SocketAddr,
    terms: [u64; 4],
    key: Option<&TsigKey>,
) -> Vec<usize> {
    let tasks: Vec<_> = terms
        .into_iter()
        .enumerate()
        .map(|(site, term)| {
            let update = unsigned_update(server, site, term);
            let update = key.map_or(update.clone(), |key| with_tsig_key(update, key));
            tokio::spawn(async move { update.apply(test_deadline()).await })
        })
        .collect();
    let mut results: Vec<Result<AppliedUpdate, DnsError>> = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap());
    }
    let context = format!("terms {terms:?}, results {results:?}");
    let newest = terms.into_iter().max().unwrap();
    let fence = query_fence(server).await.expect("a fence is in place after a race");
    assert_eq!(fence.term, DnsTerm(newest), "a stale term was left in the fence: {context}");

    let winners: Vec<usize> = (0..4).filter(|&site| results[site].is_ok()).collect();
    for term in terms {
        let term_winners = winners.iter().filter(|&&site| terms[site] == term).count();
        assert!(term_winners <= 1, "two sites won term {term}: {context}");
        assert!(term < newest || term_winners == 1, "nobody won the newest term: {context}");
    }
    for (site, result) in results.iter().enumerate() {
        match result {
            Ok(_) => {}
            Err(DnsError::Superseded { term, .. }) => assert!(term.0 > terms[site], "{context}"),
            Err(DnsError::TermConflict { term, .. }) => {
                assert_eq!(term.0, terms[site], "{context}");
            }
            Err(other) => panic!("unexpected refusal {other}: {context}"),
        }
    }
    let holder = *winners.iter().find(|&&site| terms[site] == newest).unwrap();
    assert_eq!(fence.site, site_name(holder), "{context}");
    assert_eq!(query_addresses(server).await, [site_address(holder)], "{context}");
    winners
}
