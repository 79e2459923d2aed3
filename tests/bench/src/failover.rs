//! Measures the takeover time after the holder's site is isolated or loses power.
//!
//! For both products, the clock stops when the successor learns of its grant. For Tierce, that is
//! when the agent sees the committed grant and commands its runner. For booth, it is the start of
//! the write to the ticket's state. For Tierce, the time until the witness runs is also reported.

use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::booth::{self, BoothCluster};
use tierce_rig::tierce::{self, LeasePreset, TwoSiteRig, other_site};
use tierce_rig::{MonoTime, Random, poll_until};

use crate::FailoverContext;
use crate::table::{Table, to_ms};

const TICKET: &str = "web";
/// A run fails if no takeover happens within two lease times plus this margin.
const TAKEOVER_TIMEOUT_MARGIN: Duration = Duration::from_secs(20);
/// The runs with 30-second leases are spread over this many clusters, because running them one
/// after another would be slow.
const PARALLEL_CLUSTERS: usize = 5;
/// A takeover may last the promise duration T, two round trips and two fsync calls, plus this
/// margin.
const TAKEOVER_MARGIN_MS: f64 = 50.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiteFault {
    Isolate,
    PowerOff,
}

impl SiteFault {
    fn label(self) -> &'static str {
        match self {
            SiteFault::Isolate => "cut",
            SiteFault::PowerOff => "power-off",
        }
    }
}

/// One sample per run, measured from the injection of the fault.
#[derive(Debug, Default)]
struct TakeoverTimes {
    fault_to_grant_ms: Vec<f64>,
    fault_to_service_start_ms: Vec<f64>,
    max_overlap: Duration,
}

impl TakeoverTimes {
    fn merge(&mut self, other_times: TakeoverTimes) {
        self.fault_to_grant_ms.extend(other_times.fault_to_grant_ms);
        self.fault_to_service_start_ms.extend(other_times.fault_to_service_start_ms);
        self.max_overlap = self.max_overlap.max(other_times.max_overlap);
    }
}

pub(crate) fn run_takeover_benchmark(
    context: &FailoverContext,
    table: &mut Table,
    fault: SiteFault,
) -> anyhow::Result<()> {
    let (label, runs) = (fault.label(), context.options.runs);
    eprintln!("== {label}: {runs} runs, T = 1 s");
    let times = measure_tierce_takeovers(context, fault, &LeasePreset::METRO_FAST, runs, 0)?;
    let options = context.with_link_delay(booth::BoothOptions::with_1s_lease(context.seed));
    let booth_times = if context.is_booth_enabled() {
        measure_booth_takeovers(context, fault, &options, runs)?
    } else {
        vec![]
    };
    add_result_rows(context, table, label, &LeasePreset::METRO_FAST, &times, &booth_times);
    if context.options.long {
        eprintln!("== {label}: {runs} runs, T = 30 s, {PARALLEL_CLUSTERS} clusters at once");
        let (times, booth_times) = measure_takeovers_with_30s_lease(context, fault)?;
        add_result_rows(
            context,
            table,
            &format!("{label}-30s"),
            &LeasePreset::THIRTY_SECONDS,
            &times,
            &booth_times,
        );
    }
    Ok(())
}

fn add_result_rows(
    context: &FailoverContext,
    table: &mut Table,
    label: &str,
    lease: &LeasePreset,
    ours: &TakeoverTimes,
    peer: &[f64],
) {
    let host_info = &context.host_info;
    let limit = to_ms(lease.promise)
        + 2.0 * host_info.rtt_ms
        + 2.0 * host_info.fsync_ms
        + TAKEOVER_MARGIN_MS;
    table.add_min_median_max_rows(
        &format!("{label}.granted"),
        &ours.fault_to_grant_ms,
        peer,
        Some(limit),
    );
    table.add_min_median_max_rows(
        &format!("{label}.running"),
        &ours.fault_to_service_start_ms,
        &[],
        None,
    );
    let runs = ours.fault_to_grant_ms.len();
    table
        .add_row(format!("{label}.overlap"), "ms", to_ms(ours.max_overlap), None)
        .set_limit(0.0)
        .set_note(format!("greatest of {runs} runs"));
}

/// Spreads the runs over parallel clusters. Returns the results of Tierce and of booth.
fn measure_takeovers_with_30s_lease(
    context: &FailoverContext,
    fault: SiteFault,
) -> anyhow::Result<(TakeoverTimes, Vec<f64>)> {
    let runs_per_cluster = context.options.runs.div_ceil(PARALLEL_CLUSTERS);
    let run_tierce = |n| {
        measure_tierce_takeovers(context, fault, &LeasePreset::THIRTY_SECONDS, runs_per_cluster, n)
    };
    let run_booth = |n: u64| {
        measure_booth_takeovers(
            context,
            fault,
            &context.with_link_delay(booth::BoothOptions::with_30s_lease(context.seed ^ n)),
            runs_per_cluster,
        )
    };
    let mut times = TakeoverTimes::default();
    let mut peers = Vec::new();
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let labs: Vec<_> =
            (1..=PARALLEL_CLUSTERS as u64).map(|n| scope.spawn(move || run_tierce(n))).collect();
        for lab in labs {
            times.merge(lab.join().map_err(|_| anyhow::anyhow!("a lab panicked"))??);
        }
        if context.is_booth_enabled() {
            let labs: Vec<_> =
                (1..=PARALLEL_CLUSTERS as u64).map(|n| scope.spawn(move || run_booth(n))).collect();
            for lab in labs {
                peers.extend(lab.join().map_err(|_| anyhow::anyhow!("a lab panicked"))??);
            }
        }
        Ok(())
    })?;
    Ok((times, peers))
}

fn measure_tierce_takeovers(
    context: &FailoverContext,
    fault: SiteFault,
    lease: &LeasePreset,
    runs: usize,
    cluster_index: u64,
) -> anyhow::Result<TakeoverTimes> {
    let mut random = context.seeded_rng(fault as u64 + 16 * cluster_index);
    let seed = context.seed ^ cluster_index;
    let options = tierce::TwoSiteOptions {
        lease: lease.clone(),
        network_seed: seed,
        ..context.one_ticket_options(TICKET)
    };
    let mut cluster = TwoSiteRig::start(options)?;
    cluster.grant(TICKET, 0)?;
    let mut times = TakeoverTimes::default();
    for n in 0..runs {
        let sample = measure_takeover(&mut cluster, fault, &mut random)
            .with_context(|| format!("run {n}; files in {}", cluster.keep_files().display()))?;
        eprintln!(
            "   tierce {} {n}: granted {:.1} ms, running {:.1} ms, overlap {:.1} ms",
            fault.label(),
            sample.fault_to_grant_ms[0],
            sample.fault_to_service_start_ms[0],
            to_ms(sample.max_overlap)
        );
        if !sample.max_overlap.is_zero() {
            eprintln!("   OVERLAP; files are kept in {}", cluster.keep_files().display());
        }
        times.merge(sample);
    }
    Ok(times)
}

fn measure_takeover(
    cluster: &mut TwoSiteRig,
    fault: SiteFault,
    random: &mut Random,
) -> anyhow::Result<TakeoverTimes> {
    let holder = cluster.wait_for_stable_holder(TICKET)?;
    // Inject the fault at a random phase of the renewal cycle. A quarter of the promise duration
    // covers a whole cycle, because all presets used here renew at least five times per promise.
    std::thread::sleep(random.duration_up_to(cluster.options().lease.promise / 4));
    let successor = other_site(holder);
    let mut grants = cluster.watch_grants(successor);
    let fault_at = MonoTime::now();
    match fault {
        SiteFault::Isolate => cluster.net().isolate(holder),
        SiteFault::PowerOff => cluster.power_off(holder),
    }
    let timeout = cluster.options().lease.promise * 2 + TAKEOVER_TIMEOUT_MARGIN;
    let granted =
        grants.wait_for_grant(timeout).context("the other site was not granted the ticket")?;
    let witness = cluster.witness(successor, TICKET);
    let running = poll_until(timeout, || {
        witness.run_history().last().map(|l| l.started_at).filter(|f| *f > fault_at)
    });
    let running = running.context("the service did not start at the other site")?;
    // Give a service that still runs at the old site time to record an overlap.
    std::thread::sleep(Duration::from_millis(300));
    match fault {
        SiteFault::Isolate => cluster.net().end_isolation(holder),
        SiteFault::PowerOff => cluster.power_on(holder)?,
    }
    Ok(TakeoverTimes {
        fault_to_grant_ms: vec![granted.ms_since(fault_at)],
        fault_to_service_start_ms: vec![running.ms_since(fault_at)],
        max_overlap: cluster.overlap_since(TICKET, fault_at),
    })
}

fn measure_booth_takeovers(
    context: &FailoverContext,
    fault: SiteFault,
    options: &booth::BoothOptions,
    runs: usize,
) -> anyhow::Result<Vec<f64>> {
    let mut random = context.seeded_rng(fault as u64 ^ options.network_seed);
    let mut booth = BoothCluster::new(options.clone())?;
    let mut granted = Vec::new();
    for n in 0..runs {
        booth.reset_and_start()?;
        booth.grant(0, "t0")?;
        // Hit a random phase of booth's renewal cycle, which is half a lease.
        std::thread::sleep(
            options.expire.mul_f64(0.55) + random.duration_up_to(options.expire / 2),
        );
        if !booth.reports_holder(0, "t0", 0) {
            eprintln!("   booth {} {n}: ticket lost before the fault", fault.label());
            continue;
        }
        let mut writes = booth.watch_ticket_writes(1);
        let fault_at = MonoTime::now();
        match fault {
            SiteFault::Isolate => booth.net().isolate(0),
            SiteFault::PowerOff => booth.power_off(0),
        }
        let Some(write) = writes.wait_for_grant(options.expire * 2 + TAKEOVER_TIMEOUT_MARGIN)
        else {
            eprintln!("   booth {} {n}: no takeover", fault.label());
            continue;
        };
        let elapsed_ms = write.started_at.ms_since(fault_at);
        eprintln!("   booth {} {n}: granted {elapsed_ms:.1} ms", fault.label());
        granted.push(elapsed_ms);
    }
    Ok(granted)
}
