//! Options and lease presets for `TwoSiteRig`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{MEMBER_NAMES, TENANT};
use crate::builder::{ClusterBuilder, DaemonPlacement, TicketBuilder, machine_address};
use crate::net::LinkRule;
use crate::programs::Programs;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeasePreset {
    /// The promise duration T. It is not written to the config file, so it must match the value
    /// that `timing_profile` and `timing_overrides` result in.
    pub promise: Duration,
    pub timing_profile: &'static str,
    /// Keys and values for the `timing` table of the config file.
    pub timing_overrides: &'static [(&'static str, &'static str)],
}

impl LeasePreset {
    pub const DEDICATED: Self = Self {
        promise: Duration::from_millis(300),
        timing_profile: "dedicated",
        timing_overrides: &[],
    };
    pub const LAN: Self =
        Self { promise: Duration::from_secs(6), timing_profile: "lan", timing_overrides: &[] };
    pub const WAN: Self =
        Self { promise: Duration::from_secs(20), timing_profile: "wan", timing_overrides: &[] };
    /// The unmodified `metro-fast` profile, whose promises last one second.
    pub const METRO_FAST: Self = Self {
        promise: Duration::from_secs(1),
        timing_profile: "metro-fast",
        timing_overrides: &[],
    };
    /// Promises last three seconds, which leaves a database one second to stop.
    pub const THREE_SECONDS: Self = Self {
        promise: Duration::from_secs(3),
        timing_profile: "metro-fast",
        timing_overrides: &[
            ("promise", "3s"),
            ("watchdog", "400ms"),
            ("stop-budget", "1s"),
            ("renew-every", "200ms"),
        ],
    };
    /// For comparisons at a lease of ten seconds. The other timings are scaled to roughly the
    /// proportions of the built-in profiles.
    pub const TEN_SECONDS: Self = Self {
        promise: Duration::from_secs(10),
        timing_profile: "wan",
        timing_overrides: &[
            ("promise", "10s"),
            ("watchdog", "1s"),
            ("stop-budget", "3s"),
            ("renew-every", "1s"),
            ("election", "3s"),
        ],
    };
    /// For comparisons at a lease of thirty seconds. The other timings are scaled to roughly the
    /// proportions of the built-in profiles.
    pub const THIRTY_SECONDS: Self = Self {
        promise: Duration::from_secs(30),
        timing_profile: "wan",
        timing_overrides: &[
            ("promise", "30s"),
            ("watchdog", "3s"),
            ("stop-budget", "12s"),
            ("renew-every", "4s"),
            ("election", "6s"),
        ],
    };
}

#[derive(Clone, Debug)]
pub struct TwoSiteOptions {
    /// The initial network impairments between all machines, in both directions.
    pub link_rule: LinkRule,
    pub lease: LeasePreset,
    /// Each of these tickets gets one witness resource.
    pub witnessed_tickets: Vec<String>,
    /// The `one-move-per` setting of the witnessed tickets.
    pub min_move_interval: &'static str,
    /// Additional tickets without resources, named t00000, t00001 and so on.
    pub resourceless_ticket_count: usize,
    /// Without a guard, a killed agent's resources keep running. Tests use this to show that the
    /// witness detects an overlap.
    pub has_guard: bool,
    /// If set, the witnesses write to this store.
    pub fenced_store_socket: Option<PathBuf>,
    /// Gives each member a disk that a test can fill or cut the power to. Requires the rig to be in
    /// a private mount namespace.
    pub has_private_disks: bool,
    /// The builds that members can switch between: the current release, then optionally the
    /// previous one. Each has its own directory on the temporary file system. The sites start with
    /// the first build and the arbitrator with the last. If the list is empty, members run the
    /// workspace's binaries directly.
    pub installable_builds: Vec<Programs>,
    /// Adds a network host that is not a cluster member.
    pub has_outsider_host: bool,
    pub network_seed: u64,
    /// Further tables for the file of each site, such as a ticket.
    pub extra_toml: String,
    /// The port of each site's HTTP API.
    pub api_port: Option<u16>,
}

impl TwoSiteOptions {
    /// Options for one ticket with a witness resource, one-second promises and 2 ms round trips.
    pub fn one_ticket(ticket: &str, seed: u64) -> Self {
        Self {
            link_rule: LinkRule::with_delay(Duration::from_millis(1)),
            lease: LeasePreset::METRO_FAST,
            witnessed_tickets: vec![ticket.to_owned()],
            min_move_interval: "0s",
            resourceless_ticket_count: 0,
            has_guard: true,
            fenced_store_socket: None,
            has_private_disks: false,
            installable_builds: Vec::new(),
            has_outsider_host: false,
            network_seed: seed,
            extra_toml: String::new(),
            api_port: None,
        }
    }

    pub fn ticket_count(&self) -> usize {
        self.witnessed_tickets.len() + self.resourceless_ticket_count
    }

    pub fn resourceless_ticket_name(n: usize) -> String {
        format!("t{n:05}")
    }

    pub(super) fn cluster_builder(&self, dir: &Path, programs: &Programs) -> ClusterBuilder {
        let shared_build =
            self.installable_builds.is_empty().then(|| programs.dir.to_string_lossy());
        let guard = shared_build.unwrap_or("{dir}/installed-{site}".into()) + "/tierce-guard";
        let mut builder = ClusterBuilder::new(TENANT, self.lease.timing_profile)
            .placement(DaemonPlacement::Machines, dir)
            .standard_members(&[0, 1, 2].map(machine_address))
            .ca_sites(&MEMBER_NAMES[..1])
            .with_timing_overrides(self.lease.timing_overrides)
            .with_guard_settings(if self.has_guard { "kill" } else { "off" }, &[&guard])
            .private_ocf_root();
        let shared = self.fenced_store_socket.as_ref().map(|socket| socket.to_string_lossy());
        for name in &self.witnessed_tickets {
            let log = format!("{{dir}}/{name}-{{site}}.witness");
            let mut params = vec![("log", log.as_str())];
            params.extend(shared.iter().flat_map(|path| [("shared", &**path), ("site", "{site}")]));
            let auto = TicketBuilder::new(name)
                .with_setting("mode", "auto")
                .with_setting("one-move-per", self.min_move_interval);
            builder = builder.ticket(&auto.accept_uncontained().resource(
                "witness",
                "ocf:rig:witness",
                &params,
            ));
        }
        builder = builder.with_api(self.api_port).append_toml(&self.extra_toml);
        (0..self.resourceless_ticket_count).fold(builder, |partial, n| {
            partial.ticket(&TicketBuilder::automatic(&Self::resourceless_ticket_name(n)))
        })
    }
}
