//! One to eight peers behind one handle, so that a site's prefix goes to all of its edge routers.
//!
//! Each peer has its own speaker, and none waits for another. An announcement is validated against
//! the settings of all speakers first, so one that is invalid for any peer is sent to none. A
//! prefix goes only to the peers that have a next hop for its family.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Instant;

use ipnet::IpNet;
use tokio::time::timeout_at;

use crate::anomaly::Anomaly;
use crate::config::SpeakerConfig;
use crate::driver::{SpeakerHandle, SpeakerStatus};
use crate::error::BgpError;
use crate::limits::MAX_SPEAKERS_PER_GROUP;
use crate::med::BgpTerm;
use crate::notation::PeerAddress;
use crate::offer::RouteRole;
use crate::speaker::Speaker;

/// Running speakers, one for each peer. Dropping the group shuts them down cleanly.
#[derive(Debug)]
pub struct SpeakerGroup(Vec<SpeakerHandle>);

/// Counts the peers to which a prefix is currently advertised, by role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PrefixCoverage {
    /// Includes peers without an established session.
    pub total_peers: usize,
    /// A draining route counts as a holder's route.
    pub peers_with_holder_route: usize,
    pub peers_with_standby_route: usize,
}

impl SpeakerGroup {
    /// Starts a speaker for each peer on the current runtime.
    ///
    /// # Errors
    ///
    /// Fails if `validate` or `Speaker::spawn` fails.
    pub fn spawn(configs: Vec<SpeakerConfig>) -> Result<Self, BgpError> {
        Self::spawn_sharing(configs, &[])
    }

    /// Works like [`Self::spawn`], but uses the sessions of `running` between the same addresses. A
    /// session ends with the last group that uses it. It restarts with new settings at once, unless
    /// a holder's route depends on it.
    ///
    /// # Errors
    ///
    /// Fails like `spawn`.
    pub fn spawn_sharing(configs: Vec<SpeakerConfig>, running: &[&Self]) -> Result<Self, BgpError> {
        Self::validate(&configs)?;
        let running = || running.iter().flat_map(|group| &group.0);
        let (mut speakers, mut changed) = (Vec::new(), Vec::new());
        for config in configs {
            if let Some(shared) = running().find(|s| s.connects_endpoints_of(&config)) {
                if !shared.newest_config().has_same_session(&config) {
                    changed.push(shared);
                }
                speakers.push(shared.share_session(config)?);
            } else {
                speakers.push(Speaker::spawn(config)?);
            }
        }
        // Only this group's sessions are known to outlast the reload.
        let is_unchanged = |own: &&SpeakerHandle| {
            let mut users = running().filter(|other| other.shares_session_with(own));
            users.all(|other| other.config().has_same_session(own.config()))
        };
        let redundant: Vec<_> =
            speakers.iter().filter(is_unchanged).flat_map(SpeakerHandle::served_prefixes).collect();
        for speaker in changed {
            let served = speaker.served_prefixes();
            if !served.is_empty() && served.iter().all(|prefix| redundant.contains(prefix)) {
                speaker.apply_settings_now()?;
            }
        }
        Ok(Self(speakers))
    }

    /// Checks the settings without contacting a peer.
    ///
    /// # Errors
    ///
    /// Fails if there is no peer or more than `MAX_SPEAKERS_PER_GROUP`, a peer appears twice, or
    /// its settings are invalid.
    pub fn validate(configs: &[SpeakerConfig]) -> Result<(), BgpError> {
        let invalid = |reason: String| Err(BgpError::InvalidConfig { reason });
        if !(1..=MAX_SPEAKERS_PER_GROUP).contains(&configs.len()) {
            return invalid(format!(
                "{} peers are configured, but 1 to {MAX_SPEAKERS_PER_GROUP} are required",
                configs.len()
            ));
        }
        for (index, config) in configs.iter().enumerate() {
            config.validate()?;
            // Two sessions between the same addresses would keep replacing each other.
            let peer = config.peer_address();
            if configs[..index].iter().any(|earlier| earlier.peer_address() == peer) {
                return invalid(format!("{peer} is configured twice as a peer"));
            }
        }
        Ok(())
    }

    /// Announces a prefix with a term to all peers; see [`SpeakerHandle::announce`].
    ///
    /// # Errors
    ///
    /// Fails without announcing anything if the prefix or term is invalid for any peer. Also fails
    /// if a speaker is busy or has stopped.
    pub fn announce(&self, prefix: IpNet, term: BgpTerm) -> Result<(), BgpError> {
        self.validate_announcement(prefix, Some(term))?;
        send_to_all(self.carriers(prefix), |speaker| speaker.announce(prefix, term))
    }

    /// Withdraws a prefix from all peers.
    ///
    /// # Errors
    ///
    /// Fails if a speaker is busy or has stopped. The other speakers still get the command.
    pub fn withdraw(&self, prefix: IpNet) -> Result<(), BgpError> {
        send_to_all(self.carriers(prefix), |speaker| speaker.withdraw(prefix))
    }

    /// Withdraws a prefix from the sessions on which none of `successors` carries it.
    ///
    /// # Errors
    ///
    /// Fails like `withdraw`.
    pub fn release_prefix(&self, prefix: IpNet, successors: &[&Self]) -> Result<(), BgpError> {
        let is_abandoned = |speaker: &&SpeakerHandle| {
            let mut heirs = successors.iter().flat_map(|group| group.carriers(prefix));
            !heirs.any(|heir| heir.shares_session_with(speaker))
        };
        send_to_all(self.carriers(prefix).filter(is_abandoned), |speaker| speaker.withdraw(prefix))
    }

    /// Marks a prefix with GRACEFUL_SHUTDOWN at all peers; see `SpeakerHandle::drain`.
    ///
    /// # Errors
    ///
    /// Fails if a speaker is busy or has stopped. The other speakers still get the command.
    pub fn drain(&self, prefix: IpNet) -> Result<(), BgpError> {
        send_to_all(self.carriers(prefix), |speaker| speaker.drain(prefix))
    }

    /// Announces a prefix as a standby; see [`SpeakerHandle::announce_standby`].
    ///
    /// # Errors
    ///
    /// Fails without announcing anything if the prefix is invalid for any peer. Also fails if a
    /// speaker is busy or has stopped.
    pub fn announce_standby(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.validate_announcement(prefix, None)?;
        send_to_all(self.carriers(prefix), |speaker| speaker.announce_standby(prefix))
    }

    /// Takes all routes away from all peers; see [`SpeakerHandle::set_path_down`].
    ///
    /// # Errors
    ///
    /// Fails if a speaker is busy or has stopped. The other speakers still get the command.
    pub fn set_path_down(&self) -> Result<(), BgpError> {
        send_to_all(self.0.iter(), SpeakerHandle::set_path_down)
    }

    /// Takes the keys for future connections from `configs`, which are in the order given to
    /// `spawn`. Sessions that are up continue. Returns true if a key has changed.
    ///
    /// # Errors
    ///
    /// Fails if a speaker is no longer running.
    pub fn replace_tcp_auth(&mut self, configs: &[SpeakerConfig]) -> Result<bool, BgpError> {
        self.0.iter_mut().zip(configs).try_fold(false, |has_changed, (speaker, config)| {
            Ok(speaker.replace_tcp_auth(config)? || has_changed)
        })
    }

    /// Omits the peers that do not get `prefix`.
    pub fn status_by_peer(&self, prefix: IpNet) -> Vec<(PeerAddress, SpeakerStatus)> {
        let local_ips: Vec<_> = self.0.iter().map(|s| s.watch_status().borrow().local_ip).collect();
        let peer_status = |speaker: &SpeakerHandle| {
            let (config, mut status) = (speaker.config(), speaker.watch_status().borrow().clone());
            let next_hop = match status.local_ip {
                Some(IpAddr::V4(_)) => config.next_hop_v4.map(IpAddr::V4),
                Some(IpAddr::V6(_)) => config.next_hop_v6.map(IpAddr::V6),
                None => None,
            };
            if let Some(next_hop) = next_hop
                && status.local_ip != Some(next_hop)
                && local_ips.contains(&Some(next_hop))
            {
                status.anomalies.push(Anomaly::NextHopOfOtherSession { next_hop });
            }
            (config.peer_address(), status)
        };
        self.carriers(prefix).map(peer_status).collect()
    }

    pub fn prefix_coverage(&self, prefix: IpNet) -> PrefixCoverage {
        let mut coverage = PrefixCoverage {
            total_peers: self.carriers(prefix).count(),
            ..PrefixCoverage::default()
        };
        for speaker in self.carriers(prefix) {
            match speaker
                .watch_status()
                .borrow()
                .advertised_routes
                .get(&prefix)
                .map(|offer| offer.role)
            {
                Some(RouteRole::Holder | RouteRole::Draining) => {
                    coverage.peers_with_holder_route += 1;
                }
                Some(RouteRole::Standby) => coverage.peers_with_standby_route += 1,
                None => {}
            }
        }
        coverage
    }

    /// Returns the coverage once `predicate` holds, or the current coverage at `deadline`.
    pub async fn wait_for_coverage(
        &self,
        prefix: IpNet,
        deadline: Instant,
        predicate: impl Fn(PrefixCoverage) -> bool,
    ) -> PrefixCoverage {
        let mut watches: Vec<_> = self.0.iter().map(SpeakerHandle::watch_status).collect();
        loop {
            // Mark each status as seen before reading the coverage, so that no change is missed.
            for watch in &mut watches {
                drop(watch.borrow_and_update());
            }
            let coverage = self.prefix_coverage(prefix);
            if predicate(coverage) {
                return coverage;
            }
            let mut changes: Vec<Pin<Box<dyn Future<Output = ()> + Send>>> = Vec::new();
            for watch in &mut watches {
                changes.push(Box::pin(async {
                    if watch.changed().await.is_err() {
                        std::future::pending::<()>().await; // A stopped speaker's status is final.
                    }
                }));
            }
            let any_change = poll_fn(|context| {
                let has_changed =
                    changes.iter_mut().any(|change| change.as_mut().poll(context).is_ready());
                if has_changed { Poll::Ready(()) } else { Poll::Pending }
            });
            if timeout_at(deadline.into(), any_change).await.is_err() {
                return self.prefix_coverage(prefix);
            }
        }
    }

    /// Ends all sessions with a text for the routers' operators.
    pub async fn shutdown(self, text: &str) {
        let mut shutdowns: Vec<Pin<Box<dyn Future<Output = ()> + Send + '_>>> = Vec::new();
        for speaker in self.0 {
            shutdowns.push(Box::pin(speaker.shutdown(text)));
        }
        // Poll all shutdowns concurrently, so that a peer that reads nothing cannot delay the
        // others.
        poll_fn(|context| {
            shutdowns.retain_mut(|shutdown| shutdown.as_mut().poll(context).is_pending());
            if shutdowns.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn validate_announcement(&self, prefix: IpNet, term: Option<BgpTerm>) -> Result<(), BgpError> {
        if self.carriers(prefix).next().is_none() {
            return Err(BgpError::NoNextHop { prefix });
        }
        self.carriers(prefix).map(SpeakerHandle::config).try_for_each(|config| {
            config.checked_med_for_prefix(prefix, term.unwrap_or(config.med_base.0)).map(drop)
        })
    }

    fn carriers(&self, prefix: IpNet) -> impl Iterator<Item = &SpeakerHandle> {
        self.0.iter().filter(move |speaker| speaker.config().carries(prefix))
    }
}

/// Continues after a failure, and returns the first error.
fn send_to_all<'a>(
    speakers: impl Iterator<Item = &'a SpeakerHandle>,
    send: impl Fn(&SpeakerHandle) -> Result<(), BgpError>,
) -> Result<(), BgpError> {
    speakers.map(send).fold(Ok(()), Result::and)
}
