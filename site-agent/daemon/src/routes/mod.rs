//! Gives each route of the configuration an [`Announcer`].
//!
//! Sessions and sockets are opened when the settings are read, long before a grant. So a grant only
//! has to send one message, and never waits.
//!
//! Invariant *one session*: tickets whose settings differ only in the prefix share an announcer,
//! because a router accepts one session per host. Announcers share the BGP sessions that they have
//! in common, even if one ticket still has the settings from before a reload.

mod diagnostics;
mod frr;
mod repair;
mod speaker_thread;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_api::control::RouteView;
use tierce_config::{AddressConfig, BgpConfig, BgpPeerConfig, Config, RouteConfig, TicketConfig};
use tierce_routing::{Advertisement, AnnounceError, Announcer, Backend};
use tierce_routing_daemons::DaemonSettings;
use tierce_ticket::ids::Term;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::repair::RouteRepairState;
use self::speaker_thread::SpeakerThread;
use crate::endpoint_report::RemotePrefixes;
pub(crate) use diagnostics::{
    bfd_warnings, describe_pending_export, describe_slow_announcement, find_unusable_new_routes,
    has_pending_export, has_unexported_route,
};
pub use diagnostics::{check_gate_expiry, preflight_route, required_daemon_config};

pub use tierce_config::speakers::RouteConfigError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RouteUpdateError {
    #[error(transparent)]
    Config(#[from] RouteConfigError),
    #[error(transparent)]
    Announce(#[from] AnnounceError),
    #[error("cannot start the routing thread: {0}")]
    Thread(#[from] std::io::Error),
    /// Holds the error of the last attempt to start the announcer.
    #[error("{0}")]
    NotStarted(String),
}

/// The settings and keys of the routes that have a key file, by
/// [`RouteConfig::speaker_sharing_key`]. An error is the reason for the operator.
#[derive(Default)]
pub(crate) struct PreloadedBackends(BTreeMap<String, Result<Backend, String>>);

impl PreloadedBackends {
    /// Blocks on the file system.
    pub(crate) fn load(config: &Config) -> Self {
        let routes = config.tickets.iter().flat_map(TicketConfig::routes);
        let load = |route: RouteConfig| {
            (route.speaker_sharing_key(), route.load_backend_settings().map_err(|e| e.to_string()))
        };
        Self(routes.filter(RouteConfig::has_key_file).map(load).collect())
    }
}

/// This node's announcers, keyed by [`RouteConfig::speaker_sharing_key`].
#[derive(Default)]
pub(crate) struct RouteAnnouncers {
    announcers: BTreeMap<String, Announcer>,
    /// Started with the first built-in speaker.
    speaker_thread: Option<SpeakerThread>,
    repair: RouteRepairState,
    /// Marks this agent's routes in FRR.
    owner: Option<String>,
    /// Keyed by ticket name. `None` while the agent may be behind the ledger.
    remote_prefixes: Option<BTreeMap<String, RemotePrefixes>>,
    /// From the last reload.
    pub(crate) preloaded_backends: PreloadedBackends,
}

impl RouteAnnouncers {
    pub(crate) fn new(config: &Config) -> Self {
        Self { owner: Some(format!("{}/{}", config.tenant, config.site)), ..Self::default() }
    }

    /// From now on, this agent's other routes are removed from FRR in the background.
    pub(crate) fn set_routes_in_use(&self, routes: &[&RouteConfig]) {
        self.repair.target.orphan_sweeper.set_routes(self.owner.clone(), routes);
    }

    /// Returns those of `routes` whose standby advertisement changes, for `ensure_withdrawn`.
    /// Sending all routes again could fill a speaker's queue.
    pub(crate) fn set_remote_prefixes<'a>(
        &mut self,
        routes: &[(&'a str, &'a RouteConfig)],
        by_ticket: Option<BTreeMap<String, RemotePrefixes>>,
    ) -> Vec<(&'a str, &'a RouteConfig)> {
        let before: Vec<_> = routes
            .iter()
            .map(|&(ticket, route)| self.advertisement_without_ticket(ticket, route))
            .collect();
        self.remote_prefixes = by_ticket;
        let mut changed = Vec::new();
        for (&(ticket, route), before) in routes.iter().zip(before) {
            if self.advertisement_without_ticket(ticket, route) != before {
                self.repair.withdrawn_routes.remove(&(route.speaker_sharing_key(), route.prefix()));
                changed.push((ticket, route));
            }
        }
        changed
    }

    /// A standby route only saves time, so it is withheld if it could lead clients to a shut gate.
    fn advertisement_without_ticket(&self, ticket: &str, route: &RouteConfig) -> Advertisement {
        let is_safe = self.remote_prefixes.as_ref().is_some_and(|by_ticket| {
            by_ticket.get(ticket).and_then(|r| r.find_site_losing_to(route.prefix())).is_none()
        });
        if route.is_announced_on_standby() && is_safe {
            Advertisement::Standby
        } else {
            Advertisement::Withdrawn
        }
    }

    /// Starts the route's announcer, and advertises a standby route if one is configured. An
    /// announcer that cannot start is no error: the route's view shows why, and a repair retries.
    pub(crate) fn start_announcer(
        &mut self,
        ticket: &str,
        route: &RouteConfig,
    ) -> Result<(), RouteUpdateError> {
        let advertisement = self.advertisement_without_ticket(ticket, route);
        let announcer = match self.get_or_spawn_announcer(route) {
            Ok(announcer) => announcer,
            Err(reason) => {
                tracing::warn!(%reason, "cannot start a route's announcer; retrying");
                self.repair.start_errors.insert(route.speaker_sharing_key(), reason.to_string());
                return Ok(());
            }
        };
        match advertisement {
            // Adopt a route that an external routing daemon still announces, instead of withdrawing
            // it. A restarted agent may still hold the ticket.
            Advertisement::Withdrawn => announcer.adopt_prefix(route.prefix())?,
            standby => announcer.request_advertisement(route.prefix(), standby)?,
        }
        Ok(())
    }

    /// Announces the route under `term`. An existing announcement is updated in place.
    pub(crate) fn announce(
        &mut self,
        route: &RouteConfig,
        term: Term,
    ) -> Result<(), RouteUpdateError> {
        self.repair.target.orphan_sweeper.keep_prefix(route.prefix());
        self.repair.withdrawn_routes.remove(&(route.speaker_sharing_key(), route.prefix()));
        Ok(self
            .get_or_spawn_announcer(route)?
            .request_advertisement(route.prefix(), Advertisement::Holder(term.0))?)
    }

    /// Withdraws the route, or reduces it to a standby route. Safety does not depend on this,
    /// because the gate is shut.
    pub(crate) fn withdraw(
        &mut self,
        ticket: &str,
        route: &RouteConfig,
    ) -> Result<(), RouteUpdateError> {
        let advertisement = self.advertisement_without_ticket(ticket, route);
        let Some(announcer) = self.announcers.get(&route.speaker_sharing_key()) else {
            return Ok(());
        };
        Ok(announcer.request_advertisement(route.prefix(), advertisement)?)
    }

    /// After a change of settings, withdraws the routes that no ticket has any more, including
    /// standby routes. Also closes unused router sessions: a router accepts one session per host,
    /// so an old session would block its replacement. Start the routes of `in_use` first.
    pub(crate) fn remove_unused(&mut self, old_routes: &[RouteConfig], in_use: &[&RouteConfig]) {
        for route in old_routes.iter().filter(|route| !in_use.contains(route)) {
            let prefix = route.prefix();
            let find = |route: &RouteConfig| self.announcers.get(&route.speaker_sharing_key());
            let successors = in_use.iter().filter(|other| other.prefix() == prefix);
            let successors: Vec<_> = successors.filter_map(|other| find(other)).collect();
            if let Some(announcer) = find(route)
                && let Err(error) = announcer.release_prefix(prefix, &successors)
            {
                tracing::warn!(
                    %prefix,
                    reason = %error,
                    "cannot withdraw a route that is no longer configured"
                );
            }
        }
        let in_use: BTreeSet<String> =
            in_use.iter().map(|route| route.speaker_sharing_key()).collect();
        self.announcers.retain(|speaker, _| in_use.contains(speaker));
        self.repair.withdrawn_routes.clear();
    }

    /// Returns true if a prefix that stays would lose all of its established sessions.
    pub(crate) fn would_interrupt(&self, old: &[RouteConfig], new: &[RouteConfig]) -> bool {
        let mut survives_by_prefix = BTreeMap::new();
        for route in old {
            let peers = self.route_view(route, &[]).peers;
            for successor in new.iter().filter(|other| other.prefix() == route.prefix()) {
                // Another ticket may have brought the new settings to the shared sessions already.
                // Until they apply there, the view has a check that says so.
                let view = self.route_view(successor, &[]);
                let is_established = matches!(successor, RouteConfig::Bgp(_))
                    && view.checks.is_empty()
                    && view
                        .peers
                        .iter()
                        .any(|new| new.up && peers.iter().any(|old| old.name == new.name));
                for peer in peers.iter().filter(|peer| peer.up) {
                    *survives_by_prefix.entry(route.prefix()).or_insert(false) |=
                        is_established || keeps_session(route, successor, &peer.name);
                }
            }
        }
        survives_by_prefix.values().any(|survives| !survives)
    }

    /// See [`Announcer::refresh_route_status`].
    pub(crate) fn refresh_route_status(
        &self,
        route: &RouteConfig,
    ) -> Option<impl Future<Output = ()> + use<>> {
        self.announcers.get(&route.speaker_sharing_key())?.refresh_route_status(route.prefix())
    }

    /// Returns the last known state of a route. `addresses` are those of its ticket.
    pub(crate) fn route_view(&self, route: &RouteConfig, addresses: &[AddressConfig]) -> RouteView {
        let key = route.speaker_sharing_key();
        let Some(announcer) = self.announcers.get(&key) else {
            let reason = self.repair.start_errors.get(&key).map(String::as_str);
            return diagnostics::failed_route_view(route, reason.unwrap_or("it has no announcer"));
        };
        let mut status = announcer.cached_route_status(route.prefix());
        frr::grade_connected_route(&mut status, route.prefix(), addresses);
        diagnostics::route_view(route, status)
    }

    /// Describes which protections the route currently provides: routers drop a silent node (L3),
    /// and prefer the newer term (L4).
    pub(crate) fn describe_protections(&self, route: &RouteConfig) -> Vec<String> {
        diagnostics::describe_protections(route, &self.route_view(route, &[]))
    }

    /// The built-in speakers fall silent unless the next call follows within `max_silence`.
    pub(crate) fn keep_alive(&self, max_silence: Duration) {
        if let Some(thread) = &self.speaker_thread {
            thread.keep_alive(max_silence);
        }
    }

    /// Closes all sessions gracefully. An external routing daemon keeps its routes.
    pub(crate) async fn shutdown(&mut self) {
        self.keep_alive(Duration::MAX);
        for announcer in std::mem::take(&mut self.announcers).into_values() {
            announcer.shutdown("tierce: the agent ends").await;
        }
    }

    /// Reads a key file only when the agent starts. Later, the reload or the repair reads it,
    /// because the main loop must not wait for a disk.
    pub(crate) fn get_or_spawn_announcer(
        &mut self,
        route: &RouteConfig,
    ) -> Result<&Announcer, RouteUpdateError> {
        let key = route.speaker_sharing_key();
        if !self.announcers.contains_key(&key) {
            let start_error = self.repair.start_errors.get(&key).filter(|_| route.has_key_file());
            let backend = match (self.preloaded_backends.0.get(&key), start_error) {
                (Some(Ok(backend)), _) => backend.clone(),
                (Some(Err(reason)), _) | (None, Some(reason)) => {
                    return Err(RouteUpdateError::NotStarted(reason.clone()));
                }
                (None, None) => route.load_backend_settings()?,
            };
            self.spawn_announcer(&key, backend)?;
        }
        Ok(&self.announcers[&key])
    }

    fn spawn_announcer(&mut self, key: &str, mut backend: Backend) -> Result<(), RouteUpdateError> {
        if let Backend::Daemon(config) = &mut backend
            && let DaemonSettings::Frr(settings) = &mut config.daemon
        {
            settings.owner.clone_from(&self.owner);
        }
        // A routing daemon sends its own keepalives.
        let _runtime = match (&backend, &mut self.speaker_thread) {
            (Backend::Daemon(_), _) => None,
            (_, Some(thread)) => Some(thread.handle().enter()),
            (_, vacant @ None) => Some(vacant.insert(SpeakerThread::spawn()?).handle().enter()),
        };
        let running: Vec<_> = self.announcers.values().collect();
        let announcer = Announcer::spawn_sharing(backend, &running)?;
        self.repair.start_errors.remove(key);
        self.announcers.insert(key.to_owned(), announcer);
        Ok(())
    }
}

/// Starts to withdraw the routes that routing daemons announce for a dead or frozen agent. The
/// tasks end by `deadline`. A failure is only logged, because it must not lead to the last resort.
pub(crate) fn spawn_emergency_withdrawals(
    routes: &[RouteConfig],
    deadline: Instant,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for route in routes {
        let RouteConfig::Router(router) = route else { continue };
        let (Ok(config), prefix) = (router.to_daemon_config(), route.prefix()) else { continue };
        tasks.spawn(async move {
            if let Err(reason) = config.withdraw_for_failed_owner(prefix, deadline).await {
                tracing::warn!(%prefix, %reason, "cannot confirm the withdrawal of a route");
            }
        });
    }
    tasks
}

/// Returns true if both lists name the same BGP peers and OSPF interfaces.
pub(crate) fn have_same_routers(old: &[RouteConfig], new: &[RouteConfig]) -> bool {
    let routers = |route: &RouteConfig| match route {
        RouteConfig::Bgp(bgp) => bgp.peers.iter().map(|peer| peer.address.to_string()).collect(),
        RouteConfig::Ospf(ospf) => vec![ospf.interface.clone()],
        RouteConfig::Router(_) => Vec::new(),
    };
    let [old, new] = [old, new].map(|all| all.iter().flat_map(routers).collect::<BTreeSet<_>>());
    !old.is_empty() && old == new
}

/// Returns true if `new` goes on using the session that `old` has with the router `peer_name`.
fn keeps_session(old: &RouteConfig, new: &RouteConfig, peer_name: &str) -> bool {
    let bgp_session = |bgp: &BgpConfig| {
        let peer = bgp.peers.iter().find(|peer| peer.address.to_string() == peer_name)?;
        let peer = BgpPeerConfig { next_hops: Vec::new(), ..peer.clone() };
        Some((bgp.local_as, bgp.router_id, bgp.hold_time, peer))
    };
    match (old, new) {
        _ if old.speaker_sharing_key() == new.speaker_sharing_key() => true,
        (RouteConfig::Bgp(old), RouteConfig::Bgp(new)) => {
            bgp_session(old).is_some_and(|session| Some(session) == bgp_session(new))
        }
        (RouteConfig::Router(old), RouteConfig::Router(new)) => {
            let [old, new] = [old, new].map(|router| router.to_daemon_config().ok());
            old.zip(new).is_some_and(|(old, new)| old.daemon == new.daemon)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_route_waits_for_the_prefixes_of_the_other_sites() {
        let table = "local-as = 65001\nrouter-id = '10.0.0.1'\nprefix = '192.0.2.10/32'\n\
                     standby = true\npeer = [{ address = '10.0.0.2:179', as = 65000 }]";
        let route = RouteConfig::Bgp(toml::from_str(table).unwrap());
        let (mut all, routes) = (RouteAnnouncers::default(), [("web", &route)]);
        assert_eq!(all.advertisement_without_ticket("web", &route), Advertisement::Withdrawn);
        assert_eq!(all.set_remote_prefixes(&routes, Some(BTreeMap::new())), routes);
        assert_eq!(all.advertisement_without_ticket("web", &route), Advertisement::Standby);
        assert!(all.set_remote_prefixes(&routes, Some(BTreeMap::new())).is_empty());
    }
}
