//! Derives from a ticket's configuration how soon an outage is noticed, and when the ticket moves.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_config::limits::{DEFAULT_BGP_HOLD_TIME, DEFAULT_DNS_TTL_SECS};
use tierce_config::{ProbeConfig, ProbingSites, RouteConfig, TicketConfig};
use tierce_handover::ProbeTiming;

use crate::limits::HOUSEKEEPING_INTERVAL;
use crate::runner::limits::{DEFAULT_HANDLER_INTERVAL, DEFAULT_HANDLER_TIMEOUT};

/// An outage is polled, so both its beginning and the end of its delay can be seen one poll late.
const POLLING_DELAY: Duration = HOUSEKEEPING_INTERVAL.saturating_mul(3);

pub(crate) fn probe_timing(ticket: &TicketConfig, probe: &ProbeConfig) -> ProbeTiming {
    let ttl = ticket.dns.iter().map(|dns| dns.ttl.unwrap_or(DEFAULT_DNS_TTL_SECS)).max();
    let ttl = Duration::from_secs(ttl.unwrap_or(0).into());
    ProbeTiming {
        interval: probe.interval(),
        timeout: probe.to_probe().timeout,
        name_ttl: probe.url.has_host_name().then_some(ttl),
    }
}

/// Returns true if standbys may not run the probe. They may have an address that Tierce does not
/// set themselves, and would then only ask their own closed gate.
pub(crate) fn is_holder_only(ticket: &TicketConfig, probe: &ProbeConfig) -> bool {
    let mut unmanaged = ticket.addresses.iter().filter(|address| address.interface.is_none());
    probe.from == ProbingSites::Holder
        || unmanaged.any(|address| probe.url.host().parse() == Ok(address.ip))
}

/// The longest time between a fault and the result of a handler that finds it.
fn handler_period(ticket: &TicketConfig) -> Option<Duration> {
    let periods = ticket.gates.iter().map(|gate| {
        gate.interval.map_or(DEFAULT_HANDLER_INTERVAL, Duration::from)
            + gate.timeout.map_or(DEFAULT_HANDLER_TIMEOUT, Duration::from)
    });
    periods.max()
}

/// One failed run of a handler moves nothing, and the standbys' handlers have run meanwhile.
pub(crate) fn handler_delay(ticket: &TicketConfig) -> Duration {
    let period = handler_period(ticket).unwrap_or_default();
    ticket.handover_delay().max(period + HOUSEKEEPING_INTERVAL * 2)
}

/// See [`tierce_handover::OutageObservation::recovery_time`].
pub(crate) fn recovery_time(ticket: &TicketConfig) -> Duration {
    let probes = ticket.probes.iter().map(|p| probe_timing(ticket, p).max_first_detection_time());
    ticket.handover_delay() + probes.chain(handler_period(ticket)).max().unwrap_or_default()
}

/// For each way in which the holder can fail to serve, returns the longest time until it asks for
/// the handover. For a routing daemon and for nodes, the time counts from their own report.
pub(crate) fn handover_bounds(
    ticket: &TicketConfig,
    is_clustered: bool,
) -> BTreeMap<&'static str, Duration> {
    let mut bounds = BTreeMap::new();
    let mut add = |cause, time: Duration| {
        let bound = bounds.entry(cause).or_insert(Duration::ZERO);
        *bound = (time + POLLING_DELAY).max(*bound);
    };
    let delay = ticket.handover_delay();
    if ticket.addresses.iter().any(|address| address.interface.is_some()) {
        add("interface", HOUSEKEEPING_INTERVAL + delay);
    }
    for route in ticket.routes() {
        let cause = match route {
            RouteConfig::Bgp(_) => "bgp",
            RouteConfig::Ospf(_) => "ospf",
            RouteConfig::Router(_) => "daemon-report",
        };
        add(cause, session_timeout(&route).unwrap_or_default() + delay);
    }
    for probe in &ticket.probes {
        let time = probe_timing(ticket, probe).max_detection_time() + delay;
        if probe.from != ProbingSites::Standbys {
            add("probe", time);
        }
        if !is_holder_only(ticket, probe) && ticket.move_on_remote_probes == Some(true) {
            add("remote-probes", time);
        }
    }
    if let Some(period) = handler_period(ticket) {
        add("handler", period + handler_delay(ticket));
    }
    if is_clustered {
        add("node-report", HOUSEKEEPING_INTERVAL + delay);
    }
    bounds
}

/// The longest time for which routers keep a route of a site that has fallen silent. `None` unless
/// the agent itself announces a route.
pub(crate) fn route_expiry(ticket: &TicketConfig) -> Option<Duration> {
    ticket.routes().iter().filter_map(session_timeout).max()
}

/// Returns `None` for a routing daemon, whose timers are not in our configuration.
fn session_timeout(route: &RouteConfig) -> Option<Duration> {
    let (timer, default) = match route {
        RouteConfig::Bgp(bgp) => (bgp.hold_time, DEFAULT_BGP_HOLD_TIME),
        RouteConfig::Ospf(ospf) => (ospf.dead_interval, tierce_ospf::limits::DEFAULT_DEAD_INTERVAL),
        RouteConfig::Router(_) => return None,
    };
    Some(timer.map_or(default, Duration::from))
}
