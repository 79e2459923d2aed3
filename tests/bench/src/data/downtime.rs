//! Measures how long clients cannot write after a power loss and during a planned move.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::{LeasePreset, other_site};
use tierce_rig::{MonoTime, Random};

use super::checker::{find_losses, find_split_brain_writes};
use super::client::{AckedWrite, LoadClients, poll_until};
use super::patroni::{DEFAULT_TIMING, MIN_TIMING, PatroniCluster, PatroniTiming};
use super::under_tierce::{TiercePostgres, postgres_store_script};
use crate::table::{Table, quantile, to_ms};
use crate::testbed::Testbed;

/// A takeover may last the promise duration T, plus PostgreSQL's own promotion time, plus this
/// margin.
const TAKEOVER_MARGIN_MS: f64 = 300.0;
/// Limit for the former primary to become a standby again.
pub(super) const MAX_REJOIN_MS: f64 = 10_000.0;
/// The minimum pause before each run. A restarted voter must wait before it votes for a takeover
/// (rule R2), and that wait must not be part of the next measurement.
const MIN_PAUSE_BEFORE_RUN: Duration = Duration::from_secs(2);

/// A failover manager that runs PostgreSQL at two sites: Tierce or Patroni.
pub(super) trait PostgresCluster {
    fn net(&self) -> &VirtualNetwork;
    /// Returns the primary's site, or `None` unless the manager reports a healthy cluster.
    fn healthy_primary(&mut self) -> Option<usize>;
    fn power_off(&mut self, site: usize);
    fn power_on(&mut self, site: usize) -> anyhow::Result<()>;
    fn switch_over_to(&self, site: usize) -> anyhow::Result<()>;
    /// Status and log tails, for inclusion in error messages.
    fn diagnostics(&self) -> String;
}

/// Waits until a new write has reached the standby and the manager reports a healthy cluster.
/// Returns that write, and the time when its timeline was first observed on the standby.
pub(super) fn wait_for_replication(
    cluster: &mut impl PostgresCluster,
    clients: &LoadClients,
) -> anyhow::Result<(AckedWrite, MonoTime)> {
    let mut since = BTreeMap::new();
    let found = poll_until(|| {
        let (from, primary) = (MonoTime::now(), cluster.healthy_primary());
        sleep(Duration::from_millis(50));
        let write =
            clients.first_write_after(0, from).or_else(|| clients.first_write_after(1, from))?;
        sleep(Duration::from_millis(50));
        clients.site_has_write(other_site(write.site), write).then_some(())?;
        let since = *since.entry(write.timeline).or_insert_with(MonoTime::now);
        (primary == Some(write.site)).then_some((write, since))
    });
    found.with_context(|| format!("replication did not recover\n{}", cluster.diagnostics()))
}

#[derive(Debug, Default)]
struct DowntimeResults {
    move_downtimes_ms: Vec<f64>,
    writes_lost_in_moves: usize,
    takeover_downtimes_ms: Vec<f64>,
    promotion_ms: Vec<f64>,
    rejoin_ms: Vec<f64>,
    writes_lost_in_takeovers: usize,
    split_brain_write_count: usize,
}

fn measure_downtime<P: PostgresCluster>(
    mut cluster: P,
    runs: usize,
    mut random: Random,
    max_jitter: Duration,
    promotion: impl Fn(&P, usize) -> Option<f64>,
) -> anyhow::Result<DowntimeResults> {
    let clients = LoadClients::start(cluster.net()).with_context(|| cluster.diagnostics())?;
    let count_lost = |last: AckedWrite| -> anyhow::Result<usize> {
        let keys =
            clients.query_keys(last.site, last.key).context("the primary does not answer")?;
        let writes: Vec<_> =
            clients.lock_local_writes().iter().filter(|w| w.key <= last.key).copied().collect();
        Ok(find_losses(&writes, &keys, &[]).iter().map(|loss| loss.write_count).sum())
    };
    let wait_for_write = |cluster: &P, site, after| {
        let write = poll_until(|| clients.first_write_after(site, after));
        write
            .with_context(|| format!("the other site accepts no writes\n{}", cluster.diagnostics()))
    };
    let mut results = DowntimeResults::default();
    let mut last = wait_for_replication(&mut cluster, &clients)?.0;
    for _ in 0..runs {
        sleep(MIN_PAUSE_BEFORE_RUN + random.duration_up_to(max_jitter));
        let started_at = MonoTime::now();
        cluster.switch_over_to(other_site(last.site))?;
        let new = wait_for_write(&cluster, other_site(last.site), started_at)?;
        let old =
            clients.lock_local_writes().iter().rfind(|write| write.site == last.site).copied();
        results.move_downtimes_ms.extend(old.map(|old| new.acked_at.ms_since(old.acked_at)));
        last = wait_for_replication(&mut cluster, &clients)?.0;
    }
    results.writes_lost_in_moves = count_lost(last)?;
    for _ in 0..runs {
        sleep(MIN_PAUSE_BEFORE_RUN + random.duration_up_to(max_jitter));
        let started_at = MonoTime::now();
        cluster.power_off(last.site);
        let new = wait_for_write(&cluster, other_site(last.site), started_at)?;
        results.takeover_downtimes_ms.push(new.acked_at.ms_since(started_at));
        results.promotion_ms.extend(promotion(&cluster, new.site));
        let booted = MonoTime::now();
        cluster.power_on(last.site)?;
        let rejoined;
        (last, rejoined) = wait_for_replication(&mut cluster, &clients)?;
        results.rejoin_ms.push(rejoined.ms_since(booted));
    }
    results.writes_lost_in_takeovers = count_lost(last)? - results.writes_lost_in_moves;
    let writes = clients.lock_local_writes().clone();
    results.split_brain_write_count = find_split_brain_writes(&writes, &writes).len();
    eprintln!("  {results:.0?}");
    Ok(results)
}

/// Measures Tierce first. Both Patroni configurations then run in parallel, as they mostly wait.
pub(super) fn run_downtime_benchmark(
    testbed: &Testbed,
    runs: usize,
    with_peer: bool,
    table: &mut Table,
) -> anyhow::Result<()> {
    let promise = LeasePreset::METRO_FAST.promise;
    eprintln!("== times: {runs} moves and {runs} losses of power, T = 1 s, max-loss = \"0\"");
    let ours =
        TiercePostgres::start(postgres_store_script(), "0", testbed.one_ticket_options("unused"))?;
    let ours = measure_downtime(
        ours,
        runs,
        testbed.seeded_rng(1),
        promise,
        TiercePostgres::last_promotion_ms,
    )?;
    let measure_patroni = |timing @ [_, loop_wait, _]: PatroniTiming| {
        if !with_peer {
            return Ok(DowntimeResults::default());
        }
        eprintln!("== times: Patroni, with ttl, loop_wait and retry_timeout of {timing:?} s");
        let max_jitter = Duration::from_secs(loop_wait.into());
        measure_downtime(
            PatroniCluster::start(testbed, timing)?,
            runs,
            testbed.seeded_rng(2),
            max_jitter,
            |_, _| None,
        )
    };
    let (defaults, tuned) = std::thread::scope(|scope| {
        let defaults = scope.spawn(|| measure_patroni(DEFAULT_TIMING));
        let tuned = measure_patroni(MIN_TIMING);
        (defaults.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), tuned)
    });
    let (defaults, tuned) = (defaults.context("Patroni")?, tuned.context("the tuned Patroni")?);

    let median = |values: &[f64]| quantile(values, 0.5);
    let promotion = median(&ours.promotion_ms).context("the server's log has no promotion")?;
    let limit = to_ms(promise) + promotion + TAKEOVER_MARGIN_MS;
    table.add_min_median_max_rows(
        "power-off.writes",
        &ours.takeover_downtimes_ms,
        &tuned.takeover_downtimes_ms,
        Some(limit),
    );
    table
        .add_row("power-off.promotion", "ms", promotion, None)
        .set_note("the server's own part, median");
    let [takeover, peers] = [&ours, &tuned].map(|results| median(&results.takeover_downtimes_ms));
    table
        .add_row("power-off.ten-times-faster", "ms", takeover, peers)
        .set_limit(peers.map(|ms| ms / 10.0));
    table
        .add_row(
            "power-off.lost",
            "writes",
            ours.writes_lost_in_takeovers as f64,
            with_peer.then_some(tuned.writes_lost_in_takeovers as f64),
        )
        .set_limit(0.0);
    table.add_min_median_max_rows(
        "move.no-writes",
        &ours.move_downtimes_ms,
        &tuned.move_downtimes_ms,
        Some(1_000.0),
    );
    let count = |results: &DowntimeResults| results.writes_lost_in_moves as f64;
    table
        .add_row("move.lost", "writes", count(&ours), with_peer.then(|| count(&tuned)))
        .set_limit(0.0);
    let [longest, peers] = [&ours, &tuned].map(|results| quantile(&results.rejoin_ms, 1.0));
    table.add_row("rejoin.median", "ms", median(&ours.rejoin_ms), median(&tuned.rejoin_ms));
    table.add_row("rejoin.max", "ms", longest, peers).set_limit(MAX_REJOIN_MS);
    let count = |results: &DowntimeResults| results.split_brain_write_count as f64;
    table
        .add_row("two-writers", "writes", count(&ours), with_peer.then(|| count(&tuned)))
        .set_limit(0.0);
    for (name, ours, defaults) in [
        ("power-off.writes", &ours.takeover_downtimes_ms, &defaults.takeover_downtimes_ms),
        ("move.no-writes", &ours.move_downtimes_ms, &defaults.move_downtimes_ms),
        ("rejoin", &ours.rejoin_ms, &defaults.rejoin_ms),
    ] {
        let row =
            table.add_row(format!("defaults.{name}.median"), "ms", median(ours), median(defaults));
        row.set_note("the peer has its default times");
    }
    Ok(())
}
