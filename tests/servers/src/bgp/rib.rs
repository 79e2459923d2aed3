//! Routes by peer (Adj-RIB-In), and the best of them.
//!
//! The selection is simple on purpose. The lowest MED wins, whatever the neighbouring AS (routers
//! call this `always-compare-med`), and the lowest peer identifier breaks a tie. Other attributes
//! are ignored, so they cannot make an old holder's route win. Real routers that carry a ticket's
//! routes must be configured the same way.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Instant;

use netgauze_bgp_pkt::path_attribute::{MpReach, MpUnreach, PathAttributeValue};
use netgauze_bgp_pkt::update::BgpUpdateMessage;
use tierce_bgp::wire::Notification;
use tierce_bgp::{IpNet, Med};

const MAX_ROUTES_PER_PEER: usize = 10_000;

/// A peer, by its BGP identifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub Ipv4Addr);

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub peer: PeerId,
    pub next_hop: IpAddr,
    /// A missing MED is stored as the worst value.
    pub med: Med,
    /// A repeated announcement with the same next hop and MED does not reset this.
    pub updated_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BestRouteChange {
    pub changed_at: Instant,
    pub prefix: IpNet,
    /// `None` if the last route to the prefix is gone.
    pub new_best_route: Option<Route>,
}

#[derive(Debug, Default)]
pub struct Rib {
    routes_by_peer: BTreeMap<PeerId, BTreeMap<IpNet, Route>>,
}

impl Rib {
    pub fn best_route(&self, prefix: &IpNet) -> Option<Route> {
        // The lowest peer ID wins a tie, because `routes` is sorted by peer ID and `min_by_key`
        // returns the first minimum.
        self.routes(prefix).min_by_key(|route| route.med)
    }

    /// Sorted by peer ID.
    pub fn routes<'a>(&'a self, prefix: &'a IpNet) -> impl Iterator<Item = Route> + 'a {
        self.routes_by_peer.values().filter_map(|routes| routes.get(prefix).copied())
    }

    pub fn route_count(&self, peer: PeerId) -> usize {
        self.routes_by_peer.get(&peer).map_or(0, BTreeMap::len)
    }

    /// An error is the NOTIFICATION to send before closing the session.
    pub fn apply_update(
        &mut self,
        peer: PeerId,
        update: &BgpUpdateMessage,
        now: Instant,
    ) -> Result<Vec<BestRouteChange>, Notification> {
        let change = RouteUpdate::from_message(update)?;
        let route_count = self.routes_by_peer.get(&peer).map_or(0, BTreeMap::len);
        if route_count + change.announced.len() > MAX_ROUTES_PER_PEER {
            return Err(Notification::new(Notification::MAX_PREFIXES_REACHED, []));
        }
        let touched: Vec<IpNet> =
            change.withdrawn.iter().copied().chain(change.announced.iter().map(|a| a.0)).collect();
        let before: Vec<_> = touched.iter().map(|prefix| self.best_route(prefix)).collect();
        let routes = self.routes_by_peer.entry(peer).or_default();
        for prefix in &change.withdrawn {
            routes.remove(prefix);
        }
        for (prefix, next_hop) in change.announced {
            let med = change.med;
            let same = routes.get(&prefix).filter(|r| r.med == med && r.next_hop == next_hop);
            let since = same.map_or(now, |route| route.updated_at);
            routes.insert(prefix, Route { peer, next_hop, med, updated_at: since });
        }
        Ok(self.best_route_changes(touched, before, now))
    }

    /// Removes all routes of a peer whose session has ended.
    pub fn remove_peer_routes(&mut self, peer: PeerId, now: Instant) -> Vec<BestRouteChange> {
        let touched: Vec<IpNet> =
            self.routes_by_peer.get(&peer).into_iter().flat_map(BTreeMap::keys).copied().collect();
        let before = touched.iter().map(|prefix| self.best_route(prefix)).collect();
        self.routes_by_peer.remove(&peer);
        self.best_route_changes(touched, before, now)
    }

    fn best_route_changes(
        &self,
        touched: Vec<IpNet>,
        before: Vec<Option<Route>>,
        at: Instant,
    ) -> Vec<BestRouteChange> {
        let changed = |(prefix, before): (IpNet, Option<Route>)| {
            let best = self.best_route(&prefix);
            (best != before).then_some(BestRouteChange {
                changed_at: at,
                prefix,
                new_best_route: best,
            })
        };
        touched.into_iter().zip(before).filter_map(changed).collect()
    }
}

/// The parts of an UPDATE message that route selection needs.
struct RouteUpdate {
    withdrawn: Vec<IpNet>,
    announced: Vec<(IpNet, IpAddr)>,
    med: Med,
}

impl RouteUpdate {
    fn from_message(update: &BgpUpdateMessage) -> Result<Self, Notification> {
        let v4 = |net: &netgauze_bgp_pkt::nlri::Ipv4UnicastAddress| {
            IpNet::V4(net.network().address().trunc())
        };
        let v6 = |net: &netgauze_bgp_pkt::nlri::Ipv6UnicastAddress| {
            IpNet::V6(net.network().address().trunc())
        };
        let mut withdrawn: Vec<IpNet> = update.withdraw_routes().iter().map(v4).collect();
        let mut announced = Vec::new();
        let (mut med, mut next_hop) = (Med::WORST, None);
        let (mut has_origin, mut has_as_path) = (false, false);
        for attribute in update.path_attributes() {
            match attribute.value() {
                PathAttributeValue::Origin(_) => has_origin = true,
                PathAttributeValue::AsPath(_) => has_as_path = true,
                PathAttributeValue::NextHop(hop) => next_hop = Some(hop.next_hop()),
                PathAttributeValue::MultiExitDiscriminator(metric) => med = Med(metric.metric()),
                PathAttributeValue::MpReach(MpReach::Ipv6Unicast {
                    next_hop_global, nlri, ..
                }) => {
                    let hop = IpAddr::V6(*next_hop_global);
                    announced.extend(nlri.iter().map(|net| (v6(net), hop)));
                }
                PathAttributeValue::MpReach(MpReach::Ipv4Unicast { next_hop, nlri, .. }) => {
                    announced.extend(nlri.iter().map(|net| (v4(net), *next_hop)));
                }
                PathAttributeValue::MpUnreach(MpUnreach::Ipv6Unicast { nlri }) => {
                    withdrawn.extend(nlri.iter().map(v6));
                }
                PathAttributeValue::MpUnreach(MpUnreach::Ipv4Unicast { nlri }) => {
                    withdrawn.extend(nlri.iter().map(v4));
                }
                _ => {}
            }
        }
        if !update.nlri().is_empty() {
            // A missing mandatory attribute is error code 3, subcode 3 (RFC 4271 section 6.3). The
            // data is the attribute's type: 1 for ORIGIN, 2 for AS_PATH, 3 for NEXT_HOP.
            let hop = next_hop.ok_or_else(|| Notification::new((3, 3), [3]))?;
            announced.extend(update.nlri().iter().map(|net| (v4(net), IpAddr::V4(hop))));
        }
        let complete = has_origin && has_as_path;
        if !announced.is_empty() && !complete {
            return Err(Notification::new((3, 3), [if has_origin { 2 } else { 1 }]));
        }
        Ok(Self { withdrawn, announced, med })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tierce_bgp::med::Asn;
    use tierce_bgp::offer::RouteOffer;
    use tierce_bgp::wire::{PathAttributeTemplate, decode_update, encode_withdrawals};

    fn peer_id(id: u8) -> PeerId {
        PeerId(Ipv4Addr::new(10, 0, 0, id))
    }

    fn service_prefix() -> IpNet {
        "192.0.2.10/32".parse().unwrap()
    }

    fn announcement_with_med(med: u32) -> BgpUpdateMessage {
        let template = PathAttributeTemplate {
            local_as: Asn(65_001),
            is_ibgp: false,
            as_prepend_count: 0,
            next_hop_v4: Some(Ipv4Addr::LOCALHOST),
            next_hop_v6: None,
            communities: vec![],
            large_communities: vec![],
        };
        decode_update(
            &template.encode_announcements(RouteOffer::holder(Med(med)), &[service_prefix()])[0],
        )
        .unwrap()
    }

    #[test]
    fn lowest_med_wins_and_lowest_peer_id_breaks_ties() {
        let now = Instant::now();
        let mut rib = Rib::default();
        for (id, med) in [(3, 100), (1, 100), (2, 90)] {
            rib.apply_update(peer_id(id), &announcement_with_med(med), now).unwrap();
        }
        assert_eq!(rib.best_route(&service_prefix()).unwrap().peer, peer_id(2));
        rib.remove_peer_routes(peer_id(2), now);
        assert_eq!(rib.best_route(&service_prefix()).unwrap().peer, peer_id(1));
    }

    #[test]
    fn event_is_emitted_only_when_best_route_changes() {
        let now = Instant::now();
        let mut rib = Rib::default();
        assert_eq!(
            rib.apply_update(peer_id(1), &announcement_with_med(100), now).unwrap().len(),
            1
        );
        assert_eq!(rib.apply_update(peer_id(1), &announcement_with_med(100), now).unwrap(), []);
        assert_eq!(rib.apply_update(peer_id(2), &announcement_with_med(200), now).unwrap(), []);
        let withdrawal = decode_update(&encode_withdrawals(&[service_prefix()])[0]).unwrap();
        assert_eq!(rib.apply_update(peer_id(2), &withdrawal, now).unwrap(), []);
        let events = rib.apply_update(peer_id(1), &withdrawal, now).unwrap();
        assert_eq!(
            events,
            [BestRouteChange { changed_at: now, prefix: service_prefix(), new_best_route: None }]
        );
    }
}
