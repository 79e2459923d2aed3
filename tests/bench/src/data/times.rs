//! How long clients cannot write after a loss of power and during a planned move.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::net::Net;
use tierce_rig::tierce::{Lease, other};
use tierce_rig::{Mono, Random};

use super::client::{Clients, Write, patiently};
use super::ours::{Ours, store};
use super::patroni::{DEFAULTS, Patroni, SMALLEST, Timing};
use super::verdict::{losses, of_second_writers};
use crate::ground::Ground;
use crate::row::{Table, ms, quantile};

/// What the bar allows beyond T and the server's own promotion.
const ALLOWED_MS: f64 = 300.0;
/// Until the former primary is a standby again.
pub(super) const REJOIN_MS: f64 = 10_000.0;
/// The rest before each run. A voter that has restarted votes again by then (R2).
const REST: Duration = Duration::from_secs(2);

/// Something that runs PostgreSQL at two sites.
pub(super) trait Product {
    fn net(&self) -> &Net;
    /// The primary's site, if the product says that all is in order.
    fn primary(&mut self) -> Option<usize>;
    fn power_off(&mut self, site: usize);
    fn power_on(&mut self, site: usize) -> anyhow::Result<()>;
    fn move_to(&self, site: usize) -> anyhow::Result<()>;
    /// Its state and its logs, for an error.
    fn story(&self) -> String;
}

/// Waits until a new write has reached the standby, and the product says that all is in order.
/// Returns that write, and since when the standby is seen to have writes of this primary.
pub(super) fn whole(
    product: &mut impl Product,
    clients: &Clients,
) -> anyhow::Result<(Write, Mono)> {
    let mut since = BTreeMap::new();
    let found = patiently(|| {
        let (from, primary) = (Mono::now(), product.primary());
        sleep(Duration::from_millis(50));
        let write = clients.first(0, from).or_else(|| clients.first(1, from))?;
        sleep(Duration::from_millis(50));
        clients.has(other(write.site), write).then_some(())?;
        let since = *since.entry(write.timeline).or_insert_with(Mono::now);
        (primary == Some(write.site)).then_some((write, since))
    });
    found.with_context(|| format!("the copies do not come into order\n{}", product.story()))
}

/// Milliseconds of each run, and counts of writes.
#[derive(Debug, Default)]
struct Times {
    moves: Vec<f64>,
    lost_in_moves: usize,
    takeovers: Vec<f64>,
    promotions: Vec<f64>,
    rejoins: Vec<f64>,
    lost: usize,
    second_writes: usize,
}

fn measure<P: Product>(
    mut product: P,
    runs: usize,
    mut random: Random,
    phase: Duration,
    promotion: impl Fn(&P, usize) -> Option<f64>,
) -> anyhow::Result<Times> {
    let clients = Clients::start(product.net()).with_context(|| product.story())?;
    let count_lost = |last: Write| -> anyhow::Result<usize> {
        let keys = clients.keys(last.site, last.key).context("the primary does not answer")?;
        let writes: Vec<_> =
            clients.writes().iter().filter(|w| w.key <= last.key).copied().collect();
        Ok(losses(&writes, &keys, &[]).iter().map(|loss| loss.writes).sum())
    };
    let first = |product: &P, site, after| {
        let write = patiently(|| clients.first(site, after));
        write.with_context(|| format!("the other site accepts no writes\n{}", product.story()))
    };
    let mut times = Times::default();
    let mut last = whole(&mut product, &clients)?.0;
    for _ in 0..runs {
        sleep(REST + random.up_to(phase));
        let begun = Mono::now();
        product.move_to(other(last.site))?;
        let new = first(&product, other(last.site), begun)?;
        let old = clients.writes().iter().rfind(|write| write.site == last.site).copied();
        times.moves.extend(old.map(|old| new.acknowledged.ms_since(old.acknowledged)));
        last = whole(&mut product, &clients)?.0;
    }
    times.lost_in_moves = count_lost(last)?;
    for _ in 0..runs {
        sleep(REST + random.up_to(phase));
        let begun = Mono::now();
        product.power_off(last.site);
        let new = first(&product, other(last.site), begun)?;
        times.takeovers.push(new.acknowledged.ms_since(begun));
        times.promotions.extend(promotion(&product, new.site));
        let booted = Mono::now();
        product.power_on(last.site)?;
        let rejoined;
        (last, rejoined) = whole(&mut product, &clients)?;
        times.rejoins.push(rejoined.ms_since(booted));
    }
    times.lost = count_lost(last)? - times.lost_in_moves;
    let writes = clients.writes().clone();
    times.second_writes = of_second_writers(&writes, &writes).len();
    eprintln!("  {times:.0?}");
    Ok(times)
}

/// Measures Tierce, and then Patroni with both timings side by side, because it mostly waits.
pub(super) fn run(
    ground: &Ground,
    runs: usize,
    peer: bool,
    table: &mut Table,
) -> anyhow::Result<()> {
    let promise = Lease::METRO_FAST.promise;
    eprintln!("== times: {runs} moves and {runs} losses of power, T = 1 s, max-loss = \"0\"");
    let ours = Ours::start(store(), "0", ground.one_ticket("unused"))?;
    let ours = measure(ours, runs, ground.random(1), promise, Ours::promotion)?;
    let beside = |timing @ [_, loop_wait, _]: Timing| {
        if !peer {
            return Ok(Times::default());
        }
        eprintln!("== times: Patroni, with ttl, loop_wait and retry_timeout of {timing:?} s");
        let phase = Duration::from_secs(loop_wait.into());
        measure(Patroni::start(ground, timing)?, runs, ground.random(2), phase, |_, _| None)
    };
    let (usual, tuned) = std::thread::scope(|scope| {
        let usual = scope.spawn(|| beside(DEFAULTS));
        let tuned = beside(SMALLEST);
        (usual.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), tuned)
    });
    let (usual, tuned) = (usual.context("Patroni")?, tuned.context("the tuned Patroni")?);

    let median = |values: &[f64]| quantile(values, 0.5);
    let promotion = median(&ours.promotions).context("the server's log has no promotion")?;
    let bar = ms(promise) + promotion + ALLOWED_MS;
    table.spread("power-off.writes", &ours.takeovers, &tuned.takeovers, Some(bar));
    table.row("power-off.promotion", "ms", promotion, None).note("the server's own part, median");
    let [takeover, peers] = [&ours, &tuned].map(|times| median(&times.takeovers));
    table.row("power-off.ten-times-faster", "ms", takeover, peers).bar(peers.map(|ms| ms / 10.0));
    table
        .row("power-off.lost", "writes", ours.lost as f64, peer.then_some(tuned.lost as f64))
        .bar(0.0);
    table.spread("move.no-writes", &ours.moves, &tuned.moves, Some(1_000.0));
    let count = |times: &Times| times.lost_in_moves as f64;
    table.row("move.lost", "writes", count(&ours), peer.then(|| count(&tuned))).bar(0.0);
    let [longest, peers] = [&ours, &tuned].map(|times| quantile(&times.rejoins, 1.0));
    table.row("rejoin.median", "ms", median(&ours.rejoins), median(&tuned.rejoins));
    table.row("rejoin.max", "ms", longest, peers).bar(REJOIN_MS);
    let count = |times: &Times| times.second_writes as f64;
    table.row("two-writers", "writes", count(&ours), peer.then(|| count(&tuned))).bar(0.0);
    for (name, ours, usual) in [
        ("power-off.writes", &ours.takeovers, &usual.takeovers),
        ("move.no-writes", &ours.moves, &usual.moves),
        ("rejoin", &ours.rejoins, &usual.rejoins),
    ] {
        let row = table.row(format!("defaults.{name}.median"), "ms", median(ours), median(usual));
        row.note("the peer has its default times");
    }
    Ok(())
}
