//! Grades FRR's answers for the preflight. Does no I/O.

use std::time::Duration;

use ipnet::IpNet;

use super::commands::OspfRedistributionConfig;
use super::show_json::{self, Neighbour};
use crate::route::{PreflightAssessment, PreflightCheck};

/// A longer interval would add a noticeable outage to each move.
const MAX_ADVERTISEMENT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn assess_version(output: &str) -> PreflightAssessment {
    let line = output.lines().next().unwrap_or_default();
    let major =
        line.strip_prefix("FRRouting ").and_then(|rest| rest.split('.').next()?.parse().ok());
    match major {
        Some(8_u32..) => PreflightAssessment::good(PreflightCheck::Version, line),
        _ => PreflightAssessment::weak(
            PreflightCheck::Version,
            format!("{line:?} is older than FRR 8"),
            "try it in a lab first",
        ),
    }
}

pub(super) fn assess_bgp_graceful_restart(neighbour: &Neighbour) -> PreflightAssessment {
    let name = &neighbour.name;
    if neighbour.requests_graceful_restart {
        return PreflightAssessment::bad(
            PreflightCheck::GracefulRestart,
            format!("{name} is asked to keep our routes after this router fails"),
            format!("set `neighbor {name} graceful-restart-disable`, then reset the session"),
        );
    }
    PreflightAssessment::good(
        PreflightCheck::GracefulRestart,
        format!("graceful restart is not requested from {name}"),
    )
}

/// The grade is bad if no neighbour would get the route in time.
pub(super) fn assess_advertisement_intervals(
    neighbours: &[Neighbour],
) -> Option<PreflightAssessment> {
    let receivers = neighbours.iter().filter(|n| n.is_established && n.is_queried_family_active);
    let (delayed, prompt): (Vec<_>, Vec<_>) =
        receivers.partition(|n| n.advertisement_interval > MAX_ADVERTISEMENT_INTERVAL);
    let Neighbour { name, advertisement_interval, .. } = delayed.first()?;
    let seconds = advertisement_interval.as_secs();
    let message = format!("FRR holds a route for {name} back by up to {seconds} s");
    let remedy = format!("set `neighbor {name} advertisement-interval 0`");
    Some(if prompt.is_empty() {
        PreflightAssessment::bad(PreflightCheck::AnnouncementDelay, message, remedy)
    } else {
        PreflightAssessment::weak(PreflightCheck::AnnouncementDelay, message, remedy)
    })
}

/// This counts as a delay, because the holder's loss may meet the condition at FRR's next scan.
pub(super) fn assess_withholding_map(map: &str, prefix: IpNet) -> PreflightAssessment {
    PreflightAssessment::bad(
        PreflightCheck::AnnouncementDelay,
        format!("FRR holds {prefix} back until the condition of its advertise-map {map} is met"),
        "meet it, or take the prefix out of that map",
    )
}

pub(super) fn assess_denying_filter(filter: &str, prefix: IpNet) -> PreflightAssessment {
    let message = format!("FRR would send {prefix} to no router: its {filter} denies it");
    PreflightAssessment::bad(PreflightCheck::ExportPolicy, message, "permit the prefix there")
}

pub(super) fn assess_export_policy(neighbour: &Neighbour) -> PreflightAssessment {
    let name = &neighbour.name;
    if neighbour.lacks_outbound_policy {
        return PreflightAssessment::bad(
            PreflightCheck::ExportPolicy,
            format!("no routes are exported to {name}: it has no outbound policy (RFC 8212)"),
            "add the lines that `route setup` prints",
        );
    }
    let message =
        format!("{name} has a policy; its effect can only be checked once the route is announced");
    PreflightAssessment::good(PreflightCheck::ExportPolicy, message)
}

/// A redistributed prefix is an external route, which no stub area carries (RFC 2328 section 3.6).
/// FRR still shows its LSA. BIRD needs no such check, because it refuses that configuration.
pub(super) fn assess_only_stub_areas(prefix: IpNet) -> PreflightAssessment {
    let message = format!("{prefix} would reach no router: all OSPF areas here are stub areas");
    PreflightAssessment::bad(PreflightCheck::Configuration, message, "use an NSSA or a normal area")
}

pub(super) fn assess_redistribution(
    redistribution: &OspfRedistributionConfig,
    map: &str,
) -> PreflightAssessment {
    match &redistribution.redistribute_line {
        Some(line) => {
            PreflightAssessment::good(PreflightCheck::Configuration, format!("ospfd has `{line}`"))
        }
        None => PreflightAssessment::bad(
            PreflightCheck::Configuration,
            format!("ospfd redistributes no connected routes by route map {map}"),
            "add the lines that `route setup` prints",
        ),
    }
}

/// The longest summary around `prefix` replaces its route.
pub(super) fn assess_summaries(
    redistribution: &OspfRedistributionConfig,
    prefix: IpNet,
) -> Option<PreflightAssessment> {
    let covering = redistribution.summaries.iter().filter(|(summary, _)| summary.contains(&prefix));
    let (summary, is_advertised) = covering.max_by_key(|(summary, _)| summary.prefix_len())?;
    let (check, effect) = if *is_advertised {
        (PreflightCheck::Metric, "so a lost holder's route would win until its dead interval ends")
    } else {
        (PreflightCheck::Configuration, "and sends nothing in its place")
    };
    let message = format!("ospfd hides {prefix} in the summary-address {summary}, {effect}");
    Some(PreflightAssessment::bad(check, message, "keep the prefix out of that summary"))
}

pub(super) fn assess_ospf_graceful_restart(
    redistribution: &OspfRedistributionConfig,
) -> PreflightAssessment {
    if redistribution.requests_graceful_restart {
        return PreflightAssessment::bad(
            PreflightCheck::GracefulRestart,
            "ospfd asks its neighbours to keep our routes after this router fails",
            "set `no graceful-restart` in `router ospf`",
        );
    }
    PreflightAssessment::good(
        PreflightCheck::GracefulRestart,
        "ospfd does not request graceful restart",
    )
}

/// Without a fixed id, FRR takes the highest address on `lo` at its start, so sites can share it.
pub(super) fn assess_router_id(database: &str, prefix: IpNet) -> Option<PreflightAssessment> {
    (IpNet::from(show_json::parse_router_id(database)?) == prefix).then(|| {
        PreflightAssessment::weak(
            PreflightCheck::Configuration,
            format!("ospfd has taken the service address {} as its router id", prefix.addr()),
            "set `ospf router-id` in `router ospf`, then: vtysh -c 'clear ip ospf process'",
        )
    })
}

pub(super) fn assess_competing_stub_link(database: &str, prefix: IpNet) -> PreflightAssessment {
    if show_json::has_stub_link(database, prefix) {
        return PreflightAssessment::bad(
            PreflightCheck::Configuration,
            format!(
                "{prefix} is also an intra-area route, which is preferred regardless of the metric"
            ),
            "take the address's interface out of the area",
        );
    }
    PreflightAssessment::good(
        PreflightCheck::Configuration,
        format!("{prefix} is not an intra-area route"),
    )
}
