//! The shared fixture for tests in which a real data store follows a ticket between two sites.

mod alerts;
mod clients;
mod containment;
mod maintenance;
mod mariadb;
mod nodes;
mod patroni;
mod postgresql;
mod postgresql_archives;
mod privileges;
mod rejoin;
mod trial;
mod valkey;

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_api::control::CopyState::{self, Primary, Standby, Synchronous};
use tierce_api::control::Health;
use tierce_rig::data_store::{PARIS, ROME, ReplicatedSites, StoreScript};
use tierce_rig::tierce::{LeasePreset, MEMBER_NAMES, TwoSiteOptions};
use tierce_rig::{has_root_and_programs, poll_until};

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Wraps the rig's sites with helpers that panic with diagnostics on failure.
struct ReplicationScenario(ReplicatedSites);

impl Deref for ReplicationScenario {
    type Target = ReplicatedSites;
    fn deref(&self) -> &ReplicatedSites {
        &self.0
    }
}

impl DerefMut for ReplicationScenario {
    fn deref_mut(&mut self) -> &mut ReplicatedSites {
        &mut self.0
    }
}

impl ReplicationScenario {
    /// Starts both sites with the data at paris, grants the ticket to paris, and starts a writing
    /// client at each site. Returns `None` if root rights or a required program are missing.
    fn start(store: &str, settings: &str) -> Option<Self> {
        Self::start_with_disks(store, settings, false)
    }

    fn start_with_disks(store: &str, settings: &str, has_private_disks: bool) -> Option<Self> {
        // Two stores never report rome's copy as empty: the demo store treats an empty file as a
        // standby, and Patroni clones its database itself.
        let rome_state =
            if ["demo", "patroni"].contains(&store) { Standby } else { CopyState::Empty };
        let store = StoreScript::new(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), store);
        let needs = store.required_programs().unwrap();
        has_root_and_programs(&needs.iter().map(String::as_str).collect::<Vec<_>>())
            .then_some(())?;
        let options = TwoSiteOptions {
            lease: LeasePreset::THREE_SECONDS,
            has_private_disks,
            ..TwoSiteOptions::one_ticket("unused", 1)
        };
        let mut scenario = Self(ReplicatedSites::start(store, settings, options).unwrap());
        scenario.wait_for_copy_states(PARIS, [Standby, rome_state]);
        scenario.run_tierce_checked(PARIS, "tickets grant db --to paris");
        scenario.start_writer(PARIS).unwrap();
        scenario.start_writer(ROME).unwrap();
        Some(scenario)
    }

    /// The statement is in the data store's own language, such as SQL or a Redis command.
    fn run_database_statement(&self, site: usize, statement: &str) -> String {
        self.run_script_action(site, &["run", statement]).unwrap()
    }

    /// Passes `--yes`.
    fn tierce_command(&self, site: usize, command_line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command
            .arg("--socket")
            .arg(self.cluster.control_socket(site))
            .arg("--yes")
            .args(command_line.split(' '));
        command
    }

    /// Returns whether the command succeeded, and its stdout followed by its stderr.
    fn run_tierce(&self, site: usize, command_line: &str) -> (bool, String) {
        let out = self.tierce_command(site, command_line).output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    }

    fn run_tierce_checked(&self, site: usize, command_line: &str) -> String {
        let (succeeded, output) = self.run_tierce(site, command_line);
        assert!(succeeded, "{command_line}: {output}\n{}", self.collect_diagnostics(site));
        output
    }

    fn collect_diagnostics(&self, site: usize) -> String {
        let history = self.run_tierce(site, "tickets history db").1;
        format!("{}\n{history}\n{}", self.run_tierce(site, "status").1, self.log_tails())
    }

    fn wait_until<T>(&self, site: usize, description: &str, poll: impl FnMut() -> Option<T>) -> T {
        let started_at = Instant::now();
        let found = poll_until(WAIT_TIMEOUT, poll)
            .unwrap_or_else(|| panic!("{description}\n{}", self.collect_diagnostics(site)));
        println!("{:.2} s: {description}", started_at.elapsed().as_secs_f64());
        found
    }

    /// Waits until `site` reports the copies of paris and rome in `states`. If these are a primary
    /// and a working standby, it also waits for the cluster's health to be "ok".
    fn wait_for_copy_states(&self, site: usize, states: [CopyState; 2]) {
        self.wait_until(site, &format!("the copies are {states:?}"), || {
            let status = self.cluster.status(site)?;
            let current = status.tickets.first()?.copies.iter().map(|copy| copy.state);
            let healthy = states.contains(&Primary)
                && states.iter().any(|state| [Standby, Synchronous].contains(state));
            (current.eq(states) && (!healthy || status.health == Health::Ok)).then_some(())
        });
    }

    fn wait_for_status_text(&self, site: usize, expected: &str) -> String {
        self.wait_until(site, expected, || {
            Some(self.run_tierce(site, "status").1).filter(|output| output.contains(expected))
        })
    }

    fn wait_for_acked_writes(&self, site: usize) {
        let before = self.acked_writes(site).len();
        let description = format!("{} acknowledges writes", MEMBER_NAMES[site]);
        self.wait_until(site, &description, || {
            (self.acked_writes(site).len() > before + 5).then_some(())
        });
    }

    /// Counts the acknowledged writes that are missing at the site `primary`. Panics if an old
    /// primary accepted a write after its successor had accepted one.
    fn count_lost_writes(&self, primary: usize) -> usize {
        assert_eq!(self.count_stale_primary_writes(), 0, "two copies accepted writes");
        self.lost_writes(primary).unwrap().len()
    }
}
