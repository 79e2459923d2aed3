//! Tests `SpeakerGroup` against several collectors on loopback.

use std::time::{Duration, Instant};

use crate::common::{service_prefix, site_config, spawn_collector, test_deadline};
use tierce_bgp::{BgpError, BgpTerm, PrefixCoverage, SpeakerGroup};

#[tokio::test]
async fn prefix_reaches_all_peers_and_coverage_drops_with_lost_peer() {
    let hold = Duration::from_secs(9);
    let (first, second) = (spawn_collector(hold).await, spawn_collector(hold).await);
    let configs = [&first, &second].map(|router| site_config(1, router.local_addr()));
    let speakers = SpeakerGroup::spawn(configs.to_vec()).unwrap();
    let deadline = || Instant::now() + Duration::from_secs(20);

    speakers.announce_standby(service_prefix()).unwrap();
    let ready = speakers
        .wait_for_coverage(service_prefix(), deadline(), |coverage| coverage.as_standby == 2)
        .await;
    assert_eq!(ready, PrefixCoverage { total_peers: 2, as_holder: 0, as_standby: 2 });
    speakers.announce(service_prefix(), BgpTerm(1_007)).unwrap();
    let full = speakers
        .wait_for_coverage(service_prefix(), deadline(), |coverage| coverage.as_holder == 2)
        .await;
    assert_eq!(full, PrefixCoverage { total_peers: 2, as_holder: 2, as_standby: 0 });
    for router in [&first, &second] {
        assert!(
            router
                .wait_for_best_route(&service_prefix(), test_deadline(), |best| best.is_some())
                .await
        );
    }

    drop(second);
    let partial = speakers
        .wait_for_coverage(service_prefix(), deadline(), |coverage| coverage.as_holder == 1)
        .await;
    assert_eq!(partial, PrefixCoverage { total_peers: 2, as_holder: 1, as_standby: 0 });

    speakers.shutdown("end of the test").await;
    assert!(
        first.wait_for_best_route(&service_prefix(), test_deadline(), |best| best.is_none()).await
    );
}

#[tokio::test]
async fn group_rejects_missing_next_hop_and_invalid_peer_lists() {
    let router = spawn_collector(Duration::from_secs(9)).await;
    let other = spawn_collector(Duration::from_secs(9)).await;
    let mut without_hop = site_config(1, other.local_addr());
    without_hop.next_hop_v4 = None;
    let speakers =
        SpeakerGroup::spawn(vec![site_config(1, router.local_addr()), without_hop]).unwrap();
    let result = speakers.announce(service_prefix(), BgpTerm(1_007));
    assert_eq!(result, Err(BgpError::NoNextHop { prefix: service_prefix() }));
    let duplicates = vec![site_config(1, router.local_addr()); 2];
    assert!(matches!(SpeakerGroup::spawn(duplicates), Err(BgpError::InvalidConfig { .. })));
    assert!(matches!(SpeakerGroup::spawn(vec![]), Err(BgpError::InvalidConfig { .. })));
}
