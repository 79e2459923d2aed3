//! Conditions shared by the benchmarks: the host, the seed, and one network setup for both
//! products.

use anyhow::Context as _;
use tierce_rig::Random;
use tierce_rig::booth::{self, BoothCluster};
use tierce_rig::net::LinkRule;
use tierce_rig::tierce;

use crate::host_info::HostInfo;

#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) host_info: HostInfo,
    pub(crate) seed: u64,
    skips_booth: bool,
}

pub(crate) fn ensure_root() -> anyhow::Result<()> {
    anyhow::ensure!(
        nix::unistd::geteuid().is_root(),
        "must run as root to create network namespaces and simulated machines"
    );
    Ok(())
}

impl Testbed {
    /// Calibrates the network, and prints the host description and the seed to stderr.
    pub(crate) fn new(seed: Option<u64>, no_peer: bool) -> anyhow::Result<Self> {
        let host_info = HostInfo::gather().context("measuring the host")?;
        let testbed =
            Self { host_info, seed: seed.unwrap_or_else(Random::fresh_seed), skips_booth: no_peer };
        eprintln!("{}", testbed.host_info);
        eprintln!("to reproduce: --seed {}", testbed.seed);
        if !testbed.is_booth_enabled() {
            eprintln!("skipping the comparison: booth is not installed, or --no-peer");
        }
        Ok(testbed)
    }

    pub(crate) fn is_booth_enabled(&self) -> bool {
        !self.skips_booth && BoothCluster::is_installed()
    }

    /// Returns the options for a cluster with a one-second lease, the calibrated link delay, and
    /// one ticket that runs a witness service.
    pub(crate) fn one_ticket_options(&self, ticket: &str) -> tierce::TwoSiteOptions {
        let rule = LinkRule::with_delay(self.host_info.link_delay);
        tierce::TwoSiteOptions {
            link_rule: rule,
            ..tierce::TwoSiteOptions::one_ticket(ticket, self.seed)
        }
    }

    /// Gives booth the same network conditions as Tierce.
    pub(crate) fn with_link_delay(&self, mut options: booth::BoothOptions) -> booth::BoothOptions {
        options.link_rule = LinkRule::with_delay(self.host_info.link_delay);
        options
    }

    /// The same seed and `stream` always give the same sequence.
    pub(crate) fn seeded_rng(&self, stream: u64) -> Random {
        Random::new(self.seed ^ stream)
    }
}
