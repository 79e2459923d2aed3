//! The failover managers that the benchmark compares.

use std::time::Duration;

use tierce_rig::tierce::{LeasePreset, TwoSiteOptions};

use super::downtime::DatabaseCluster;
use super::patroni::{DEFAULT_TIMING, MIN_TIMING, Patroni};
use super::peer::{PeerCluster, PeerProduct};
use super::pg_auto_failover::PgAutoFailover;
use super::store::Store;
use super::under_tierce::TierceDatabase;
use super::workload::{Settings, format_settings};
use crate::testbed::Testbed;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Peer {
    TunedPatroni,
    DefaultPatroni,
    PgAutoFailover,
}

impl Peer {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::TunedPatroni => "tuned-patroni",
            Self::DefaultPatroni => "default-patroni",
            Self::PgAutoFailover => "pg-auto-failover",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Product {
    Tierce(&'static LeasePreset),
    Peer(Peer),
}

impl Product {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tierce(_) => "tierce",
            Self::Peer(peer) => peer.name(),
        }
    }

    /// A fault comes at a random moment of this period, so that it meets each phase of the timers.
    pub(super) fn timer_period(self) -> Duration {
        match self {
            Self::Tierce(lease) => lease.promise,
            Self::Peer(Peer::TunedPatroni) => Duration::from_secs(MIN_TIMING[1].into()),
            Self::Peer(Peer::DefaultPatroni) => Duration::from_secs(DEFAULT_TIMING[1].into()),
            Self::Peer(Peer::PgAutoFailover) => Duration::from_secs(5),
        }
    }

    pub(super) fn start(
        self,
        testbed: &Testbed,
        settings: Settings,
    ) -> anyhow::Result<Box<dyn DatabaseCluster>> {
        let peer: Box<dyn PeerProduct> = match self {
            Self::Tierce(lease) => {
                let store = Store::Postgresql;
                let script = store.script().with_env("SETTING", &format_settings(&settings));
                let options =
                    TwoSiteOptions { lease: lease.clone(), ..testbed.one_ticket_options("unused") };
                return Ok(Box::new(TierceDatabase::start(store, script, "0", options)?));
            }
            Self::Peer(Peer::TunedPatroni) => Box::new(Patroni { timing: MIN_TIMING, settings }),
            Self::Peer(Peer::DefaultPatroni) => {
                Box::new(Patroni { timing: DEFAULT_TIMING, settings })
            }
            Self::Peer(Peer::PgAutoFailover) => Box::new(PgAutoFailover { settings }),
        };
        Ok(Box::new(PeerCluster::start(testbed, peer)?))
    }
}
