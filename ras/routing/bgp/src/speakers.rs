//! One to eight peers behind one handle, so that a site's prefix goes to all of its edge routers.
//!
//! Each peer has its own speaker, and none waits for another. A request is checked against all
//! speakers first, so either all of them get it or none does.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Instant;

use ipnet::IpNet;
use tokio::time::timeout_at;

use crate::config::SpeakerConfig;
use crate::driver::{SpeakerHandle, SpeakerStatus};
use crate::error::BgpError;
use crate::limits::MAX_SPEAKERS;
use crate::med::BgpTerm;
use crate::offer::Role;
use crate::speaker::Speaker;

/// Running speakers, one for each peer. Dropping them shuts them down cleanly.
#[derive(Debug)]
pub struct Speakers(Vec<SpeakerHandle>);

/// How many peers have been told of a prefix, by role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Coverage {
    /// All peers.
    pub peers: usize,
    /// Those to which we are the holder, draining or not.
    pub serving: usize,
    /// Those to which we stand by.
    pub standby: usize,
}

impl Speakers {
    /// Starts a speaker for each peer on the current runtime.
    pub fn spawn(configs: Vec<SpeakerConfig>) -> Result<Self, BgpError> {
        let invalid = |what: String| Err(BgpError::Invalid { what });
        if !(1..=MAX_SPEAKERS).contains(&configs.len()) {
            return invalid(format!(
                "{} peers where 1 to {MAX_SPEAKERS} are possible",
                configs.len()
            ));
        }
        for (at, config) in configs.iter().enumerate() {
            config.check()?;
            // Two sessions between the same addresses would keep replacing each other.
            if configs[..at].iter().any(|earlier| earlier.peer == config.peer) {
                return invalid(format!("{} is named twice as a peer", config.peer));
            }
        }
        configs.into_iter().map(Speaker::spawn).collect::<Result<_, _>>().map(Self)
    }

    /// Announces a prefix with a term to all peers; see [`SpeakerHandle::announce`].
    pub fn announce(&self, prefix: IpNet, term: BgpTerm) -> Result<(), BgpError> {
        self.check(prefix, Some(term))?;
        self.each(|speaker| speaker.announce(prefix, term))
    }

    /// Withdraws a prefix from all peers.
    pub fn withdraw(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.each(|speaker| speaker.withdraw(prefix))
    }

    /// Announces that a prefix is about to go; see [`SpeakerHandle::drain`].
    pub fn drain(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.each(|speaker| speaker.drain(prefix))
    }

    /// Announces a prefix as a standby; see [`SpeakerHandle::standby`].
    pub fn standby(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.check(prefix, None)?;
        self.each(|speaker| speaker.standby(prefix))
    }

    /// Takes all routes away from all peers; see [`SpeakerHandle::path_down`].
    pub fn path_down(&self) -> Result<(), BgpError> {
        self.each(SpeakerHandle::path_down)
    }

    /// Each peer with what its speaker is doing.
    pub fn status(&self) -> Vec<(SocketAddr, SpeakerStatus)> {
        let one =
            |speaker: &SpeakerHandle| (speaker.config().peer, speaker.status().borrow().clone());
        self.0.iter().map(one).collect()
    }

    /// How many peers have been told of a prefix.
    pub fn coverage(&self, prefix: IpNet) -> Coverage {
        let mut coverage = Coverage { peers: self.0.len(), ..Coverage::default() };
        for speaker in &self.0 {
            match speaker.status().borrow().advertised.get(&prefix).map(|offer| offer.role) {
                Some(Role::Holder | Role::Draining) => coverage.serving += 1,
                Some(Role::Standby) => coverage.standby += 1,
                None => {}
            }
        }
        coverage
    }

    /// Waits until the coverage is as `wanted` or the time is up, and returns the coverage.
    pub async fn wait(
        &self,
        prefix: IpNet,
        until: Instant,
        wanted: impl Fn(Coverage) -> bool,
    ) -> Coverage {
        let mut watches: Vec<_> = self.0.iter().map(SpeakerHandle::status).collect();
        loop {
            // Mark it as seen before reading it, so that no change is missed.
            for watch in &mut watches {
                drop(watch.borrow_and_update());
            }
            let coverage = self.coverage(prefix);
            if wanted(coverage) {
                return coverage;
            }
            let mut changes: Vec<Pin<Box<dyn Future<Output = ()> + Send>>> = Vec::new();
            for watch in &mut watches {
                changes.push(Box::pin(async {
                    if watch.changed().await.is_err() {
                        std::future::pending::<()>().await; // An ended speaker has no news.
                    }
                }));
            }
            let any = poll_fn(|context| {
                let news =
                    changes.iter_mut().any(|change| change.as_mut().poll(context).is_ready());
                if news { Poll::Ready(()) } else { Poll::Pending }
            });
            if timeout_at(until.into(), any).await.is_err() {
                return self.coverage(prefix);
            }
        }
    }

    /// Ends all sessions with a text for the routers' operators.
    pub async fn shutdown(self, text: &str) {
        let mut ends: Vec<Pin<Box<dyn Future<Output = ()> + Send + '_>>> = Vec::new();
        for speaker in self.0 {
            ends.push(Box::pin(speaker.shutdown(text)));
        }
        // In parallel, so that a peer that reads nothing cannot delay the others.
        poll_fn(|context| {
            ends.retain_mut(|end| end.as_mut().poll(context).is_pending());
            if ends.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn check(&self, prefix: IpNet, term: Option<BgpTerm>) -> Result<(), BgpError> {
        self.0.iter().map(SpeakerHandle::config).try_for_each(|config| {
            config.metric(prefix, term.unwrap_or(config.med_base.0)).map(drop)
        })
    }

    /// Tells everybody, whoever refuses; gives the first refusal.
    fn each(&self, tell: impl Fn(&SpeakerHandle) -> Result<(), BgpError>) -> Result<(), BgpError> {
        self.0.iter().map(tell).fold(Ok(()), Result::and)
    }
}
