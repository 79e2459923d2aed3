//! Measures the idle cost of many tickets, and the time to take them all over from a dead site.
//!
//! The tickets have no resources. CPU time covers all processes of a machine, including children.
//! Traffic is reported for the holder's link and for all links together. Only the total has a
//! limit, because the traffic of one link depends on which member leads the ledger. A takeover is
//! complete when the successor's status shows all tickets.
//!
//! booth runs with the shortest lease that sustains each ticket count. Its cost is per ticket and
//! renewal, so a longer lease favours it; each row's note names the lease.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tierce_api::control::TicketState;
use tierce_api::query::GetStatus;
use tierce_rig::booth::{self, BoothCluster};
use tierce_rig::net::{TrafficCounters, VirtualNetwork};
use tierce_rig::tierce::{self, ARBITRATOR, TwoSiteOptions, TwoSiteRig, other_site};
use tierce_rig::{Machine, MonoTime, read_rss_kib};

use crate::FailoverContext;
use crate::table::Table;

/// The first entry is the baseline for the packet rate.
const TICKET_COUNTS: [usize; 6] = [1, 10, 100, 300, 1_000, 10_000];
const MEASUREMENT_WINDOW: Duration = Duration::from_secs(12);
/// Idle time between the last grant and the measurement.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const GRANT_THREADS: usize = 16;
/// The time allowed for taking over all tickets of the dead site. For booth, twice its lease
/// duration is added.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, booth is measured with the tickets granted so far.
const BOOTH_GRANT_TIMEOUT: Duration = Duration::from_mins(4);
/// The limit for the packet rate with 10,000 tickets, relative to the rate with one. It is above 1
/// because two measurement windows can differ by a few renewals.
const MAX_PACKET_RATE_GROWTH: f64 = 1.05;

/// The number of tickets, a function that builds booth's options from a seed, and the note for the
/// table rows.
type BoothScaleCase = (usize, fn(u64) -> booth::BoothOptions, &'static str);

const BOOTH_CASES: [BoothScaleCase; 4] = [
    (10, booth::BoothOptions::with_1s_lease, "booth: 1 s"),
    (100, booth::BoothOptions::with_1s_lease, "booth: 1 s"),
    (300, booth_options_with_2s_lease, "booth: 2 s"),
    (1_000, booth::BoothOptions::with_30s_lease, "booth: 30 s"),
];
const LONG_LEASE_BOOTH_CASES: [BoothScaleCase; 2] = [
    (10, booth::BoothOptions::with_30s_lease, "booth: 30 s"),
    (100, booth::BoothOptions::with_30s_lease, "booth: 30 s"),
];

fn booth_options_with_2s_lease(seed: u64) -> booth::BoothOptions {
    booth::BoothOptions {
        expire: Duration::from_secs(2),
        timeout: Duration::from_millis(200),
        ..booth::BoothOptions::with_1s_lease(seed)
    }
}

#[derive(Clone, Debug, Default)]
struct ScaleMetrics {
    /// In order: holder, standby, arbitrator. 100 means one full core.
    cpu_percent: [f64; 3],
    /// On the holder's link, in both directions.
    holder_packets_per_sec: f64,
    holder_bytes_per_sec: f64,
    /// Summed over all links, so it does not depend on which member leads the ledger.
    total_packets_per_sec: f64,
    /// In order: the holder's daemon, the arbitrator.
    rss_mb: [f64; 2],
    /// Time to grant all tickets, with one request each.
    secs_to_grant_all: f64,
    /// Counted at the end of the measurement window.
    tickets_held: usize,
    /// Measured from the holder's power loss.
    first_takeover_ms: Option<f64>,
    last_takeover_ms: Option<f64>,
    tickets_taken_over: usize,
}

pub(crate) fn run(context: &FailoverContext, table: &mut Table) -> anyhow::Result<()> {
    let mut peers: BTreeMap<usize, (ScaleMetrics, &str)> = BTreeMap::new();
    for (n, options, lease) in BOOTH_CASES.into_iter().filter(|_| context.is_booth_enabled()) {
        if let Some(metrics) = measure_booth_at_scale(context, n, options, lease)? {
            peers.insert(n, (metrics, lease));
        }
    }
    let mut baseline_rate = None;
    for n in TICKET_COUNTS {
        let metrics = measure_tierce_at_scale(context, n)?;
        let baseline_rate = baseline_rate.get_or_insert(metrics.total_packets_per_sec);
        add_result_rows(table, n, &metrics, peers.get(&n), *baseline_rate);
    }
    if context.options.long && context.is_booth_enabled() {
        for (n, options, lease) in LONG_LEASE_BOOTH_CASES {
            if let Some(metrics) = measure_booth_at_scale(context, n, options, lease)? {
                add_long_lease_booth_rows(table, n, &metrics, lease);
            }
        }
    }
    Ok(())
}

fn add_result_rows(
    table: &mut Table,
    n: usize,
    ours: &ScaleMetrics,
    peer: Option<&(ScaleMetrics, &str)>,
    baseline_rate: f64,
) {
    let lease = peer.map_or("", |(_, lease)| lease);
    let mut row =
        |metric: &str, unit, extract: fn(&ScaleMetrics) -> Option<f64>, limit: Option<f64>| {
            let name = format!("scale.{n}.{metric}");
            table
                .add_row(name, unit, extract(ours), peer.and_then(|(p, _)| extract(p)))
                .set_limit(limit)
                .set_note(lease);
        };
    let limit_at = |tickets: usize, limit: f64| (n == tickets).then_some(limit);
    row("cpu-holder", "% core", |c| Some(c.cpu_percent[0]), limit_at(10_000, 2.0));
    row("cpu-other-site", "% core", |c| Some(c.cpu_percent[1]), limit_at(10_000, 2.0));
    row("cpu-arbitrator", "% core", |c| Some(c.cpu_percent[2]), limit_at(10_000, 2.0));
    row("packets", "1/s", |c| Some(c.holder_packets_per_sec), None);
    row("bytes", "B/s", |c| Some(c.holder_bytes_per_sec), None);
    row(
        "packets-in-all",
        "1/s",
        |c| Some(c.total_packets_per_sec),
        limit_at(10_000, baseline_rate * MAX_PACKET_RATE_GROWTH),
    );
    row("rss-holder", "MB", |c| Some(c.rss_mb[0]), None);
    row("rss-arbitrator", "MB", |c| Some(c.rss_mb[1]), None);
    row("granting", "s", |c| Some(c.secs_to_grant_all), None);
    row("takeover-first", "ms", |c| c.first_takeover_ms, None);
    row("takeover-last", "ms", |c| c.last_takeover_ms, None);
    row(
        "takeover-spread",
        "ms",
        |c| Some(c.last_takeover_ms? - c.first_takeover_ms?),
        limit_at(10_000, 1_000.0),
    );
    let not_taken_over =
        |c: &ScaleMetrics| c.tickets_held.saturating_sub(c.tickets_taken_over) as f64;
    let peer_not_taken_over = peer.map(|(p, _)| not_taken_over(p));
    let takeover_limit = limit_at(10_000, 0.0);
    table
        .add_row(
            format!("scale.{n}.not-taken-over"),
            "tickets",
            not_taken_over(ours),
            peer_not_taken_over,
        )
        .set_limit(takeover_limit);
    let lost_while_idle = |c: &ScaleMetrics| n.saturating_sub(c.tickets_held) as f64;
    let peer_lost_while_idle = peer.map(|(p, _)| lost_while_idle(p));
    table.add_row(
        format!("scale.{n}.lost-at-rest"),
        "tickets",
        lost_while_idle(ours),
        peer_lost_while_idle,
    );
}

fn add_long_lease_booth_rows(table: &mut Table, n: usize, metrics: &ScaleMetrics, lease: &str) {
    let mut row = |metric: &str, unit, value: Option<f64>| {
        table.add_row(format!("scale.{n}.30s.{metric}"), unit, None, value).set_note(lease);
    };
    row("cpu-holder", "% core", Some(metrics.cpu_percent[0]));
    row("packets", "1/s", Some(metrics.holder_packets_per_sec));
    row("takeover-last", "ms", metrics.last_takeover_ms);
    row(
        "not-taken-over",
        "tickets",
        Some(metrics.tickets_held.saturating_sub(metrics.tickets_taken_over) as f64),
    );
}

/// Blocks for `MEASUREMENT_WINDOW`. Fills in only the CPU and traffic fields.
fn measure_idle_cost(net: &VirtualNetwork, machines: [&Machine; 3], holder: usize) -> ScaleMetrics {
    let cpu = || machines.map(Machine::cpu_time);
    let count = || (net.switch().machine_traffic(holder), net.switch().total_traffic());
    let (cpu0, (at0, all0), started_at) = (cpu(), count(), Instant::now());
    std::thread::sleep(MEASUREMENT_WINDOW);
    let (cpu1, (at1, all1), elapsed) = (cpu(), count(), started_at.elapsed());
    let (TrafficCounters { packets, bytes, .. }, all) = (at1 - at0, all1 - all0);
    let seconds = elapsed.as_secs_f64();
    let percent = |n: usize| 100.0 * (cpu1[n] - cpu0[n]).total().as_secs_f64() / seconds;
    ScaleMetrics {
        cpu_percent: [percent(0), percent(1), percent(2)],
        holder_packets_per_sec: packets as f64 / seconds,
        holder_bytes_per_sec: bytes as f64 / seconds,
        total_packets_per_sec: all.packets as f64 / seconds,
        ..ScaleMetrics::default()
    }
}

fn kib_to_mb(kib: u64) -> f64 {
    kib as f64 * 1024.0 / 1e6
}

fn measure_tierce_at_scale(context: &FailoverContext, n: usize) -> anyhow::Result<ScaleMetrics> {
    eprintln!("== scale: {n} tickets, T = 1 s");
    let witnessed = vec![];
    let options = TwoSiteOptions {
        witnessed_tickets: witnessed,
        resourceless_ticket_count: n,
        ..context.one_ticket_options("")
    };
    let mut cluster = TwoSiteRig::start(options)?;
    let granting = Instant::now();
    grant_all_tickets(&cluster, n).context("granting all tickets")?;
    let granting = granting.elapsed().as_secs_f64();
    eprintln!("   tierce {n}: all granted after {granting:.1} s");
    std::thread::sleep(SETTLE_TIME);
    let holder = 0;
    let machines = [holder, other_site(holder), ARBITRATOR].map(|m| cluster.machine(m));
    let mut metrics = measure_idle_cost(cluster.net(), machines, holder);
    metrics.secs_to_grant_all = granting;
    metrics.rss_mb =
        [cluster.daemon(holder)?.rss_kib(), cluster.daemon(ARBITRATOR)?.rss_kib()].map(kib_to_mb);
    metrics.tickets_held = count_held_tickets(&cluster, holder)?;
    eprintln!("   tierce {n}: {metrics:?}");

    let successor = other_site(holder);
    let mut grants = cluster.watch_grants(successor);
    let from = MonoTime::now();
    cluster.power_off(holder);
    let deadline = Instant::now() + TAKEOVER_TIMEOUT;
    metrics.first_takeover_ms = grants.wait_for_grant(TAKEOVER_TIMEOUT).map(|at| at.ms_since(from));
    // Poll the status, because the daemon logs only the first few grants of a decision.
    while metrics.tickets_taken_over < metrics.tickets_held && Instant::now() < deadline {
        metrics.tickets_taken_over = count_held_tickets(&cluster, successor)?;
        metrics.last_takeover_ms = Some(MonoTime::now().ms_since(from));
    }
    eprintln!(
        "   tierce {n}: {} taken over, {:?} to {:?} ms",
        metrics.tickets_taken_over, metrics.first_takeover_ms, metrics.last_takeover_ms
    );
    Ok(metrics)
}

fn grant_all_tickets(cluster: &TwoSiteRig, n: usize) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let worker = |k: usize| {
            scope.spawn(move || {
                (k..n).step_by(GRANT_THREADS).try_for_each(|t| {
                    cluster.grant(&TwoSiteOptions::resourceless_ticket_name(t), 0).map(drop)
                })
            })
        };
        let workers: Vec<_> = (0..GRANT_THREADS).map(worker).collect();
        for worker in workers {
            worker.join().map_err(|_| anyhow::anyhow!("a grant thread panicked"))??;
        }
        Ok(())
    })
}

/// Uses the agent's local view, not a linearizable read.
fn count_held_tickets(cluster: &TwoSiteRig, holder: usize) -> anyhow::Result<usize> {
    match cluster.call_agent(holder, &GetStatus { linear: false })? {
        Ok(s) => Ok(s
            .tickets
            .iter()
            .filter(|t| {
                t.state == TicketState::Held
                    && t.site.as_deref() == Some(tierce::MEMBER_NAMES[holder])
            })
            .count()),
        Err(error) => anyhow::bail!("no status: {error:?}"),
    }
}

fn measure_booth_at_scale(
    context: &FailoverContext,
    n: usize,
    options: fn(u64) -> booth::BoothOptions,
    lease: &str,
) -> anyhow::Result<Option<ScaleMetrics>> {
    eprintln!("== scale: {n} tickets, {lease}");
    let options =
        booth::BoothOptions { ticket_count: n, ..context.with_link_delay(options(context.seed)) };
    let expire = options.expire;
    let mut booth = BoothCluster::new(options)?;
    booth.reset_and_start()?;
    let started_at = Instant::now();
    for t in 0..n {
        // Try each grant up to three times. A ticket that is still not granted is missing from
        // `tickets_held` below.
        let accepted = (0..3).any(|_| {
            let answer = booth.request_and_wait(0, booth::BoothCommand::Grant, &format!("t{t}"));
            answer.is_ok_and(|a| matches!(&*a.result_code, "ok" | "Pend" | "Over"))
        });
        if !accepted && !booth.exited_daemons().is_empty() {
            break;
        }
        if started_at.elapsed() > BOOTH_GRANT_TIMEOUT {
            eprintln!("   booth {n}: {t} granted after {BOOTH_GRANT_TIMEOUT:?}, no more");
            break;
        }
    }
    let granting = started_at.elapsed().as_secs_f64();
    eprintln!("   booth {n}: granted after {granting:.1} s");
    std::thread::sleep(SETTLE_TIME.max(expire / 4));
    let mut metrics = measure_idle_cost(booth.net(), [0, 1, 2].map(|m| booth.machine(m)), 0);
    let dead = booth.exited_daemons();
    if !dead.is_empty() {
        eprintln!("   booth {n}: {} exited unexpectedly{}", dead.join(", "), booth.log_tails());
        return Ok(None);
    }
    metrics.secs_to_grant_all = granting;
    metrics.rss_mb = [booth.daemon(0)?.pid(), booth.daemon(2)?.pid()]
        .map(|pid| kib_to_mb(read_rss_kib(pid).unwrap_or(0)));
    let leader = format!("leader: {}", VirtualNetwork::address(0));
    metrics.tickets_held = booth.list_tickets(0).lines().filter(|l| l.contains(&leader)).count();
    eprintln!("   booth {n}: {metrics:?}");

    let mut writes = booth.watch_ticket_writes(1);
    let from = MonoTime::now();
    booth.power_off(0);
    let deadline = Instant::now() + expire * 2 + TAKEOVER_TIMEOUT;
    let mut taken: BTreeMap<String, f64> = BTreeMap::new();
    while taken.len() < metrics.tickets_held && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(50));
        for e in writes.poll_writes().into_iter().filter(|e| e.is_grant) {
            taken.entry(e.ticket).or_insert(e.started_at.ms_since(from));
        }
    }
    metrics.tickets_taken_over = taken.len();
    metrics.first_takeover_ms = taken.values().copied().min_by(f64::total_cmp);
    metrics.last_takeover_ms = taken.values().copied().max_by(f64::total_cmp);
    eprintln!(
        "   booth {n}: {} taken over, {:?} to {:?} ms",
        metrics.tickets_taken_over, metrics.first_takeover_ms, metrics.last_takeover_ms
    );
    Ok(Some(metrics))
}
