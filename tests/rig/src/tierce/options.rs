//! The options of a cluster of single machines.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{NAMES, TENANT};
use crate::build::Programs;
use crate::builder::{ClusterBuilder, Placement, Ticket, machine_address};
use crate::net::Rule;

/// Lease times of a cluster in the rig.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// T, which the words must result in.
    pub promise: Duration,
    /// The profile's word.
    pub profile: &'static str,
    /// Lease times that differ from it, as keys and values of `timing`.
    pub timing: &'static [(&'static str, &'static str)],
}

impl Lease {
    /// T = 1 s.
    pub const METRO_FAST: Self =
        Self { promise: Duration::from_secs(1), profile: "metro-fast", timing: &[] };
    /// T = 3 s, which leaves a database a second to stop.
    pub const THREE_SECONDS: Self = Self {
        promise: Duration::from_secs(3),
        profile: "metro-fast",
        timing: &[
            ("promise", "3s"),
            ("watchdog", "400ms"),
            ("stop-budget", "1s"),
            ("renew-every", "200ms"),
        ],
    };
    /// T = 10 s, for comparison with a lease of ten seconds; shares as in the profiles.
    pub const TEN_SECONDS: Self = Self {
        promise: Duration::from_secs(10),
        profile: "wan",
        timing: &[
            ("promise", "10s"),
            ("watchdog", "1s"),
            ("stop-budget", "3s"),
            ("renew-every", "1s"),
            ("election", "3s"),
        ],
    };
    /// T = 30 s, for comparison with a lease of thirty seconds; shares as in the profiles.
    pub const HALF_A_MINUTE: Self = Self {
        promise: Duration::from_secs(30),
        profile: "wan",
        timing: &[
            ("promise", "30s"),
            ("watchdog", "3s"),
            ("stop-budget", "12s"),
            ("renew-every", "4s"),
            ("election", "6s"),
        ],
    };
}

/// What a cluster is made from.
#[derive(Clone, Debug)]
pub struct Options {
    /// The network in all directions.
    pub rule: Rule,
    /// Lease times.
    pub lease: Lease,
    /// Tickets with a witness under each.
    pub witnessed: Vec<String>,
    /// Their `one-move-per`.
    pub one_move_per: &'static str,
    /// So many more tickets with nothing to run: t00000, t00001 and on.
    pub bare: usize,
    /// Whether each site has its guard. Without one a killed agent's resources run on, which shows
    /// that the witness would see it.
    pub guarded: bool,
    /// A socket of a shared store that the witnesses write to.
    pub shared: Option<PathBuf>,
    /// Each member's data on a disk of its own. The rig must have mounts of its own then.
    pub disks: bool,
    /// Builds that a member can be given, each in a folder of its own on the disk of temporary
    /// files: this release, then perhaps the previous one. The arbitrator begins with the last of
    /// them. None: the programs as found, which nobody replaces.
    pub builds: Vec<Programs>,
    /// Whether the network has one more place, for somebody who is no member.
    pub stranger: bool,
    /// Seed of the switch.
    pub seed: u64,
}

impl Options {
    /// One witnessed ticket, T = 1 s, 2 ms round trips.
    pub fn one_ticket(ticket: &str, seed: u64) -> Self {
        Self {
            rule: Rule::delayed(Duration::from_millis(1)),
            lease: Lease::METRO_FAST,
            witnessed: vec![ticket.to_owned()],
            one_move_per: "0s",
            bare: 0,
            guarded: true,
            shared: None,
            disks: false,
            builds: Vec::new(),
            stranger: false,
            seed,
        }
    }

    /// All tickets.
    pub fn tickets(&self) -> usize {
        self.witnessed.len() + self.bare
    }

    /// Name of a ticket with nothing to run.
    pub fn bare_name(n: usize) -> String {
        format!("t{n:05}")
    }

    pub(super) fn builder(&self, dir: &Path, programs: &Programs) -> ClusterBuilder {
        let shared_build = self.builds.is_empty().then(|| programs.dir.to_string_lossy());
        let guard = shared_build.unwrap_or("{dir}/installed-{site}".into()) + "/tierce-guard";
        let mut builder = ClusterBuilder::new(TENANT, self.lease.profile)
            .placement(Placement::Machines, dir)
            .standard_members(&[0, 1, 2].map(machine_address))
            .authority_at(&NAMES[..1])
            .timing(self.lease.timing)
            .guard(if self.guarded { "kill" } else { "off" }, &[&guard])
            .private_ocf_root();
        let shared = self.shared.as_ref().map(|socket| socket.to_string_lossy());
        for name in &self.witnessed {
            let log = format!("{{dir}}/{name}-{{site}}.witness");
            let mut params = vec![("log", log.as_str())];
            params.extend(shared.iter().flat_map(|at| [("shared", &**at), ("site", "{site}")]));
            let auto = Ticket::new(name).set("mode", "auto").set("one-move-per", self.one_move_per);
            builder = builder.ticket(&auto.accept_uncontained().resource(
                "witness",
                "ocf:rig:witness",
                &params,
            ));
        }
        (0..self.bare).fold(builder, |all, n| all.ticket(&Ticket::automatic(&Self::bare_name(n))))
    }
}
