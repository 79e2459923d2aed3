//! The parts of a cluster that the screens and the reports both show.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tierce_api::control::{CopyState, CopyView, RoutePeer, RouteView, StatusView, TicketView};
use tierce_api::headroom::HeadroomView;

use crate::evidence::report::format_timestamp;
use crate::table::Tone;

/// The cluster as one member saw it at one time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterOverview {
    /// `nodes` and `routes` are those of this member.
    pub member: String,
    /// RFC 3339 in UTC.
    pub observed_at: String,
    /// By site.
    pub headroom: BTreeMap<String, HeadroomView>,
    pub nodes: Option<SiteNodes>,
    /// By ticket.
    pub copies: BTreeMap<String, Vec<CopyView>>,
    pub routes: Vec<RouteRow>,
    pub names: Vec<DnsRow>,
}

impl ClusterOverview {
    /// Leaves `nodes` and `names` empty, because a status does not contain them.
    pub fn from_status(status: &StatusView, now: SystemTime) -> Self {
        let headroom =
            status.members.iter().filter_map(|m| Some((m.name.clone(), m.headroom.clone()?)));
        let with_data = status.tickets.iter().filter(|t| !t.copies.is_empty());
        Self {
            member: status.member.clone(),
            observed_at: format_timestamp(now),
            headroom: headroom.collect(),
            copies: with_data.map(|t| (t.name.clone(), t.copies.clone())).collect(),
            routes: status.tickets.iter().flat_map(route_rows).collect(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteNodes {
    pub quorate: bool,
    pub quorum_reason: String,
    pub members: Vec<NodeRow>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeRow {
    pub name: String,
    pub grade: Tone,
    pub state: String,
}

/// The state of one route at one of the routers to which it is announced.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RouteRow {
    pub ticket: String,
    pub prefix: String,
    #[serde(rename = "by")]
    pub announced_by: String,
    pub router: String,
    pub metric: Option<u32>,
    pub grade: Tone,
    pub state: String,
}

/// The records that one authoritative server returns for a ticket's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsRow {
    pub ticket: String,
    pub name: String,
    pub server: String,
    pub site: Option<String>,
    pub term: Option<u64>,
    pub addresses: Vec<String>,
    pub grade: Tone,
    pub state: String,
}

pub fn route_rows(t: &TicketView) -> Vec<RouteRow> {
    let row = |prefix: &str, by: &str, peer: &RoutePeer| RouteRow {
        ticket: t.name.clone(),
        prefix: prefix.to_owned(),
        announced_by: by.to_owned(),
        router: peer.name.clone(),
        metric: peer.metric,
        grade: if peer.up { Tone::Good } else { Tone::Bad },
        state: peer.state.clone(),
    };
    let rows_for_route = |route: &RouteView| -> Vec<RouteRow> {
        let placeholder = RoutePeer { state: "no router".to_owned(), ..RoutePeer::default() };
        let peers = if route.peers.is_empty() { vec![placeholder] } else { route.peers.clone() };
        peers.iter().map(|peer| row(&route.prefix, &route.announcer, peer)).collect()
    };
    t.routes.iter().flat_map(rows_for_route).collect()
}

pub fn tone_for_copy_state(state: CopyState) -> Tone {
    match state {
        CopyState::Primary | CopyState::Synchronous | CopyState::Standby => Tone::Good,
        CopyState::Diverged => Tone::Bad,
        _ => Tone::Warn,
    }
}

/// The state and the loss on one line, for views without columns.
pub fn format_copy_detail(copy: &CopyView) -> String {
    let loss = copy.failover_loss().map(|loss| format!("; a failover loses {loss}"));
    format!("{}{}", copy.detail, loss.unwrap_or_default())
}
