//! The `Announcer`, which gives the built-in speakers and the routing daemons one interface for
//! changing and querying routes.

use tierce_bgp::{BgpTerm, IpNet, SpeakerGroup};
use tierce_ospf::{OspfTerm, Speaker, SpeakerHandle};
use tokio::time::Instant;

use crate::backend::{Advertisement, AnnounceError, Backend, DaemonConfig, require_ipv4};
use crate::connection::LazyDaemonConnection;
use crate::drift::RouteDrift;
use crate::reconciler::RouteReconciler;
use crate::status::RouteStatus;

/// Announces prefixes through one backend.
///
/// Our own speakers accept a change at once, but a daemon can hang or fail. So a caller chooses one
/// of two pairs of methods, and does not mix them:
///
/// - `request_advertisement` and `cached_route_status` never wait, so they cannot delay a lease
///   renewal. A background task retries until the daemon accepts the change, restores routes
///   that the daemon loses, and removes withdrawn routes that return.
/// - `advertise_and_wait` and `query_route_status` wait for the daemon until a deadline. Nothing is
///   retried afterwards, so an action that has reported a failure is not repeated by surprise.
#[derive(Debug)]
pub struct Announcer(RunningBackend);

#[derive(Debug)]
enum RunningBackend {
    Bgp(SpeakerGroup),
    Ospf(Box<SpeakerHandle>),
    Daemon(Box<DaemonBackend>),
}

#[derive(Debug)]
struct DaemonBackend {
    config: DaemonConfig,
    connection: LazyDaemonConnection,
    reconciler: RouteReconciler,
}

impl Announcer {
    /// Starts the backend on the current runtime, without waiting for any peer or daemon.
    ///
    /// # Errors
    ///
    /// Fails if a built-in speaker has invalid settings, lacks a permission, or cannot find its
    /// interface.
    pub fn spawn(backend: Backend) -> Result<Self, AnnounceError> {
        Ok(Self(match backend {
            Backend::Bgp(configs) => RunningBackend::Bgp(SpeakerGroup::spawn(configs)?),
            Backend::Ospf(config) => RunningBackend::Ospf(Box::new(Speaker::spawn(config)?)),
            Backend::Daemon(config) => RunningBackend::Daemon(Box::new(DaemonBackend {
                connection: LazyDaemonConnection::new(config.daemon.clone()),
                reconciler: RouteReconciler::spawn(&config),
                config,
            })),
        }))
    }

    /// Works like [`Self::spawn`], but uses the BGP sessions of `running` between the same
    /// addresses, because a router accepts one session per host.
    ///
    /// # Errors
    ///
    /// Fails like `spawn`.
    pub fn spawn_sharing(backend: Backend, running: &[&Self]) -> Result<Self, AnnounceError> {
        let Backend::Bgp(configs) = backend else { return Self::spawn(backend) };
        Ok(Self(RunningBackend::Bgp(SpeakerGroup::spawn_sharing(configs, &bgp_groups(running))?)))
    }

    /// Works like [`Self::spawn`], but also connects to the routing daemon, if the backend is one.
    ///
    /// # Errors
    ///
    /// Fails like `spawn`, or if the daemon is still starting, or not reachable by `deadline`.
    pub async fn connect(backend: Backend, deadline: Instant) -> Result<Self, AnnounceError> {
        let mut announcer = Self::spawn(backend)?;
        if let RunningBackend::Daemon(daemon) = &mut announcer.0 {
            daemon.connection.get_or_connect(deadline).await?;
        }
        Ok(announcer)
    }

    /// Takes responsibility for `prefix` without changing its route. An earlier process may have
    /// left that route in a routing daemon, where it stays until `request_advertisement` is
    /// called for the prefix.
    ///
    /// # Errors
    ///
    /// Fails if the built-in OSPF speaker is given an IPv6 prefix.
    pub fn adopt_prefix(&self, prefix: IpNet) -> Result<(), AnnounceError> {
        match &self.0 {
            RunningBackend::Bgp(_) => {}
            RunningBackend::Ospf(_) => return require_ipv4(prefix).map(drop),
            RunningBackend::Daemon(daemon) => daemon.reconciler.adopt_prefix(prefix),
        }
        Ok(())
    }

    /// Replaces the advertisement of `prefix`, without waiting for the backend. A routing daemon's
    /// errors appear later in `cached_route_status`.
    ///
    /// # Errors
    ///
    /// Fails if the backend cannot express the advertisement, or if a speaker has stopped or its
    /// queue is full.
    pub fn request_advertisement(
        &self,
        prefix: IpNet,
        advertisement: Advertisement,
    ) -> Result<(), AnnounceError> {
        use Advertisement::{Draining, Holder, Standby, Withdrawn};
        match (&self.0, advertisement) {
            (RunningBackend::Bgp(speakers), Withdrawn) => speakers.withdraw(prefix)?,
            (RunningBackend::Bgp(speakers), Standby) => speakers.announce_standby(prefix)?,
            (RunningBackend::Bgp(speakers), Holder(term)) => {
                speakers.announce(prefix, BgpTerm(term))?;
            }
            (RunningBackend::Bgp(speakers), Draining(_)) => speakers.drain(prefix)?,
            (RunningBackend::Ospf(speaker), Withdrawn) => {
                speaker.withdraw(require_ipv4(prefix)?)?;
            }
            (RunningBackend::Ospf(speaker), Holder(term)) => {
                speaker.announce(require_ipv4(prefix)?, OspfTerm(term))?;
            }
            (RunningBackend::Ospf(_), Standby | Draining(_)) => {
                return Err(AnnounceError::StandbyOrDrainNeedsBgp);
            }
            (RunningBackend::Daemon(daemon), _) => {
                daemon
                    .reconciler
                    .set_desired_route(prefix, daemon.config.build_route(prefix, advertisement)?);
            }
        }
        Ok(())
    }

    /// Ends this announcer's responsibility for `prefix`, which `successors` have announced with
    /// new settings. Withdraws it wherever their announcement does not replace this one.
    ///
    /// # Errors
    ///
    /// Fails like `request_advertisement`.
    pub fn release_prefix(&self, prefix: IpNet, successors: &[&Self]) -> Result<(), AnnounceError> {
        match &self.0 {
            RunningBackend::Bgp(speakers) => {
                speakers.release_prefix(prefix, &bgp_groups(successors))?;
            }
            RunningBackend::Daemon(own) if successors.iter().any(|s| s.uses_daemon(own)) => {
                own.reconciler.forget_prefix(prefix);
            }
            RunningBackend::Daemon(own) => own.reconciler.release_prefix(prefix),
            RunningBackend::Ospf(_) => {
                self.request_advertisement(prefix, Advertisement::Withdrawn)?;
            }
        }
        Ok(())
    }

    fn uses_daemon(&self, other: &DaemonBackend) -> bool {
        matches!(&self.0, RunningBackend::Daemon(own) if own.config.daemon == other.config.daemon)
    }

    /// Returns the routes that were repaired in a routing daemon since the last call.
    pub fn take_repairs(&mut self) -> Vec<(IpNet, RouteDrift)> {
        match &mut self.0 {
            RunningBackend::Daemon(daemon) => daemon.reconciler.take_repairs(),
            RunningBackend::Bgp(_) | RunningBackend::Ospf(_) => Vec::new(),
        }
    }

    /// Gives the built-in speakers the keys in `backend`, whose other settings must be theirs.
    /// A session that is up keeps its key, because its router still accepts that one. Returns true
    /// if a key has changed.
    ///
    /// # Errors
    ///
    /// Fails if a speaker has stopped or its queue is full.
    pub fn replace_keys(&mut self, backend: &Backend) -> Result<bool, AnnounceError> {
        Ok(match (&mut self.0, backend) {
            (RunningBackend::Bgp(speakers), Backend::Bgp(configs)) => {
                speakers.replace_tcp_auth(configs)?
            }
            (RunningBackend::Ospf(speaker), Backend::Ospf(config)) => {
                speaker.replace_auth_keys(&config.auth_keys)?
            }
            _ => false,
        })
    }

    /// With a routing daemon, this is the result of a background check that runs every few seconds.
    /// The status of a built-in speaker is current.
    pub fn cached_route_status(&self, prefix: IpNet) -> RouteStatus {
        match &self.0 {
            RunningBackend::Bgp(speakers) => {
                RouteStatus::from_bgp(speakers.status_by_peer(prefix), prefix)
            }
            RunningBackend::Ospf(speaker) => {
                RouteStatus::from_ospf(&speaker.watch_status().borrow(), prefix)
            }
            RunningBackend::Daemon(daemon) => daemon.reconciler.cached_route_status(prefix),
        }
    }

    /// Returns a future that has a routing daemon checked at once, and ends when
    /// `cached_route_status` has the result. Returns `None` for a built-in speaker, whose status is
    /// always current.
    pub fn refresh_route_status(&self, prefix: IpNet) -> Option<impl Future<Output = ()> + use<>> {
        let RunningBackend::Daemon(daemon) = &self.0 else { return None };
        Some(daemon.reconciler.refresh_route_status(prefix))
    }

    /// Replaces the advertisement of each prefix. If the backend is a routing daemon, waits until
    /// it has confirmed the change.
    ///
    /// # Errors
    ///
    /// Fails like `request_advertisement`, or if a daemon refuses the change or misses `deadline`.
    /// Some of the prefixes may have changed by then.
    pub async fn advertise_and_wait(
        &mut self,
        prefixes: &[IpNet],
        advertisement: Advertisement,
        deadline: Instant,
    ) -> Result<(), AnnounceError> {
        let RunningBackend::Daemon(daemon) = &mut self.0 else {
            return prefixes
                .iter()
                .try_for_each(|prefix| self.request_advertisement(*prefix, advertisement));
        };
        let mut routes = Vec::new();
        for prefix in prefixes {
            routes.push((*prefix, daemon.config.build_route(*prefix, advertisement)?));
        }
        Ok(daemon.connection.announce_or_withdraw(&routes, deadline).await?)
    }

    /// Unlike `cached_route_status`, asks a routing daemon for its current state.
    ///
    /// # Errors
    ///
    /// Fails if a daemon is unreachable or gives no valid response by `deadline`.
    pub async fn query_route_status(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<RouteStatus, AnnounceError> {
        let RunningBackend::Daemon(daemon) = &mut self.0 else {
            return Ok(self.cached_route_status(prefix));
        };
        let report = daemon
            .connection
            .get_or_connect(deadline)
            .await?
            .query_exports(prefix, deadline)
            .await?;
        Ok(RouteStatus::from_daemon(report, &[]))
    }

    /// Closes our own sessions, which removes their routes. BGP peers log `reason`. A daemon keeps
    /// the routes that the caller has not withdrawn.
    pub async fn shutdown(self, reason: &str) {
        match self.0 {
            RunningBackend::Bgp(speakers) => speakers.shutdown(reason).await,
            RunningBackend::Ospf(speaker) => speaker.shutdown().await,
            RunningBackend::Daemon(daemon) => daemon.reconciler.shutdown().await,
        }
    }
}

fn bgp_groups<'a>(announcers: &[&'a Announcer]) -> Vec<&'a SpeakerGroup> {
    let group = |announcer: &&'a Announcer| match &announcer.0 {
        RunningBackend::Bgp(speakers) => Some(speakers),
        _ => None,
    };
    announcers.iter().filter_map(group).collect()
}
