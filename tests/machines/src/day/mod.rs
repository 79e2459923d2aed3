//! The "ordinary day" test: runs routine operational events on documented setups, and measures
//! their impact on the service.

mod cost;
mod dba;
mod events;
mod product;
mod router;
mod service;
mod setups;
mod witness;
pub(crate) mod year;

use std::fs::{self, File};

use anyhow::{Context as _, Result, ensure};
use tierce_tests::random::Random;

use self::events::{BootLock, OPERATIONAL_EVENTS, OperationalEvent};
use self::setups::{CLUSTER_SETUPS, Cluster, ClusterSetup, OPT_IN_SETUPS, STORE_SETUPS};
use self::witness::ClusterWitness;
use crate::find_by_name;
use crate::machine::{InitSystem, script_path};
use crate::page::RunnableDocPage;
use crate::sandbox::ScenarioPaths;
use crate::testbed::Testbed;

/// With `--seed`, this many randomly chosen events run after the selected ones.
const RANDOM_EVENT_COUNT: usize = 25;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Names of set-ups. The default is single and database.
    setups: Vec<String>,
    /// Plays a DBA's events. Name some of the set-ups database, patroni, mariadb and valkey.
    #[arg(long, requires = "setups")]
    dba: bool,
    /// Plays only these events, in this order.
    #[arg(long, value_delimiter = ',')]
    events: Vec<String>,
    /// Plays the events this many times.
    #[arg(long, default_value_t = 1)]
    count: usize,
    /// Afterwards plays more of the events, in a random order that follows from this seed.
    #[arg(long)]
    seed: Option<u64>,
}

impl Options {
    fn available_setups(&self) -> &'static [ClusterSetup] {
        if self.dba { STORE_SETUPS } else { CLUSTER_SETUPS }
    }

    /// Validates the options, and returns the selected set-ups.
    pub(crate) fn setup_names(&self) -> Result<Vec<&'static str>> {
        self.build_event_sequence()?;
        Ok(select_named_or_all(self.available_setups(), &self.setups, |s| s.name)?
            .iter()
            .map(|s| s.name)
            .filter(|name| !OPT_IN_SETUPS.contains(name) || !self.setups.is_empty())
            .collect())
    }

    fn build_event_sequence(&self) -> Result<Vec<&'static OperationalEvent>> {
        let events = if self.dba { dba::all_events() } else { OPERATIONAL_EVENTS.iter().collect() };
        let selected = select_named_or_all(&events, &self.events, |event| event.name)?;
        let mut schedule = selected.repeat(self.count);
        if let Some(mut random) = self.seed.map(Random::new) {
            schedule.extend((0..RANDOM_EVENT_COUNT).map(|_| random.pick(&selected)));
        }
        Ok(schedule.into_iter().copied().collect())
    }
}

fn select_named_or_all<'a, T>(
    table: &'a [T],
    names: &[String],
    name_of: fn(&T) -> &str,
) -> Result<Vec<&'a T>> {
    if names.is_empty() {
        return Ok(table.iter().collect());
    }
    names.iter().map(|name| find_by_name(table, name, name_of)).collect()
}

/// Fails if an event exceeds its budget.
pub(crate) fn run_events_on_setup(
    paths: &ScenarioPaths,
    name: &str,
    options: &Options,
) -> Result<()> {
    let setup: &ClusterSetup = find_by_name(options.available_setups(), name, |setup| setup.name)?;
    // Boots saturate a small host. A holder's reboot waits for those of the other set-ups, because
    // their load would count as its outage.
    let boot_lock = File::create(paths.log_dir.with_file_name("boot.lock"))?;
    boot_lock.lock_shared()?;
    observe_setup(paths, setup, |cluster, witness| {
        let mut failures = Vec::new();
        for event in options.build_event_sequence()? {
            boot_lock.unlock()?;
            let (cost, recovery) = witness.measure_cost(event.name, |holder| {
                match event.boot_lock {
                    Some(BootLock::Shared) => boot_lock.lock_shared()?,
                    Some(BootLock::Exclusive) => boot_lock.lock()?,
                    None => {}
                }
                (event.action)(cluster, holder)
            })?;
            recovery?;
            let violations = cost.violations(&event.max_cost);
            let verdict =
                if violations.is_empty() { "ok".into() } else { format!("FAILED {violations:?}") };
            println!("{name:<9} {:<16} {cost}: {verdict}", event.name);
            if !violations.is_empty() {
                failures.push(format!("{}: {cost}: {verdict}", event.name));
            }
        }
        ensure!(failures.is_empty(), "events have exceeded their budget:\n{}", failures.join("\n"));
        Ok(())
    })
}

/// Builds `setup` from its pages, without the teardown, and runs `scenario` once it serves.
fn observe_setup(
    paths: &ScenarioPaths,
    setup: &ClusterSetup,
    scenario: impl FnOnce(&Cluster<'_>, &ClusterWitness<'_>) -> Result<()>,
) -> Result<()> {
    let mut page = RunnableDocPage::load(setup.page_paths)?;
    let teardown =
        page.command_blocks.iter().position(|block| block.commands.contains("tickets revoke"));
    page.command_blocks.truncate(teardown.unwrap_or(usize::MAX));
    let testbed = Testbed::boot(paths, &page, InitSystem::Systemd)?;
    let cluster = Cluster::new(setup, &testbed)?;
    if let Some(script) = setup.service.setup_script_name() {
        let preparation = fs::read_to_string(script_path(script))?;
        for server in &cluster.servers {
            server.run_shell(&preparation)?;
        }
    }
    testbed.run_page(&page)?;
    testbed.power_on()?;
    if setup.is_routed {
        router::add_client_route()?;
    }

    ClusterWitness::observe_during(&cluster, |witness| {
        witness.wait_for_recovery().context("after the page")?;
        scenario(&cluster, witness)
    })
}
