//! Several peers as one, with collectors on loopback.

use std::time::{Duration, Instant};

use crate::common::{collector, prefix, site, soon};
use tierce_bgp::{BgpError, BgpTerm, Coverage, Speakers};

#[tokio::test]
async fn a_prefix_reaches_all_peers_and_the_loss_of_one_is_seen() {
    let hold = Duration::from_secs(9);
    let (first, second) = (collector(hold).await, collector(hold).await);
    let configs = [&first, &second].map(|router| site(1, router.local_addr()));
    let speakers = Speakers::spawn(configs.to_vec()).unwrap();
    let until = || Instant::now() + Duration::from_secs(20);

    speakers.standby(prefix()).unwrap();
    let ready = speakers.wait(prefix(), until(), |now| now.standby == 2).await;
    assert_eq!(ready, Coverage { peers: 2, serving: 0, standby: 2 });
    speakers.announce(prefix(), BgpTerm(1_007)).unwrap();
    let all = speakers.wait(prefix(), until(), |now| now.serving == 2).await;
    assert_eq!(all, Coverage { peers: 2, serving: 2, standby: 0 });
    for router in [&first, &second] {
        assert!(router.wait_best(&prefix(), soon(), |best| best.is_some()).await);
    }

    drop(second);
    let some = speakers.wait(prefix(), until(), |now| now.serving == 1).await;
    assert_eq!(some, Coverage { peers: 2, serving: 1, standby: 0 });

    speakers.shutdown("end of the test").await;
    assert!(first.wait_best(&prefix(), soon(), |best| best.is_none()).await);
}

#[tokio::test]
async fn what_one_peer_cannot_have_is_told_to_none() {
    let router = collector(Duration::from_secs(9)).await;
    let other = collector(Duration::from_secs(9)).await;
    let mut without_hop = site(1, other.local_addr());
    without_hop.next_hop_v4 = None;
    let speakers = Speakers::spawn(vec![site(1, router.local_addr()), without_hop]).unwrap();
    let refused = speakers.announce(prefix(), BgpTerm(1_007));
    assert_eq!(refused, Err(BgpError::NoNextHop { prefix: prefix() }));
    let twice = vec![site(1, router.local_addr()); 2];
    assert!(matches!(Speakers::spawn(twice), Err(BgpError::Invalid { .. })));
    assert!(matches!(Speakers::spawn(vec![]), Err(BgpError::Invalid { .. })));
}
