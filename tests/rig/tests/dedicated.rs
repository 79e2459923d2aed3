//! The profile `dedicated`, as a client sees it.

use std::time::Duration;

use tierce_rig::MonoTime;
use tierce_rig::client_lan::{ClientLan, ServiceKind};
use tierce_rig::lab::find_handovers;
use tierce_rig::tierce::{LeasePreset, MEMBER_NAMES, TwoSiteOptions, TwoSiteRig, other_site};
use tierce_tests::wait::wait_for;

const TIMEOUT: Duration = Duration::from_mins(1);

/// A busy host may cost such a short lease at any time. So the test allows extra moves, and needs
/// only one fast takeover among several attempts.
#[test]
fn frozen_holder_is_replaced_quickly_and_never_answers_beside_its_successor() {
    if !crate::rig::has_root_and_tun_device() {
        return;
    }
    let rig = TwoSiteRig::start(TwoSiteOptions {
        lease: LeasePreset::DEDICATED,
        witnessed_tickets: Vec::new(),
        extra_toml: ServiceKind::Contained.ticket_toml("web"),
        ..TwoSiteOptions::one_ticket("web", 1)
    })
    .unwrap();
    let lan = ClientLan::new(rig.net(), ServiceKind::Contained).unwrap();
    lan.broadcast_requests().unwrap();
    let probe = lan.start_probe(Duration::from_millis(5)).unwrap();
    wait_for("the first grant", TIMEOUT, || {
        rig.grant("web", 0).is_ok() || probe.last_reply().is_some()
    });

    let (mut takeover_count, mut fastest) = (0, Duration::MAX);
    // No other profile can take over this soon.
    while takeover_count < 2 || fastest > Duration::from_millis(800) {
        assert!(takeover_count < 20, "the fastest takeover took {fastest:?}");
        let holder = rig.wait_for_stable_holder("web").unwrap();
        let frozen_at = MonoTime::now();
        rig.set_daemon_frozen(holder, true).unwrap();
        let reply = probe.wait_for_reply_from(MEMBER_NAMES[other_site(holder)], frozen_at, TIMEOUT);
        rig.set_daemon_frozen(holder, false).unwrap();
        let reply = reply.unwrap_or_else(|| panic!("no takeover: {}", rig.log_tails()));
        fastest = fastest.min(reply.received_at.duration_since(frozen_at));
        takeover_count += 1;
    }
    rig.wait_for_stable_holder("web").unwrap();
    let settled_at = MonoTime::now();
    wait_for("a reply", TIMEOUT, || probe.replies_since(settled_at).pop());
    let handovers = find_handovers(&probe.replies_since(MonoTime(0)));
    assert!(!handovers.is_empty());
    assert!(handovers.iter().all(|h| h.overlapping_reply_count == 0), "{handovers:?}");
}
