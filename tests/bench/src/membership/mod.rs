//! Compares Tierce's ring with corosync. Both are encrypted and use the same machines and bridges.
//!
//! | part | scenario | metric |
//! |---|---|---|
//! | `death` | a node loses its power | until the survivors form a quorate ring |
//! | `heal` | one of three nodes was cut off, and is back | until all have one ring |
//! | `path` | two of three nodes lose their link for 10 s | the third's longest delivery time |
//! | `latency` | 64 octets, one message after another | until the sender has it back |
//! | `rate` | 1 KiB, at full rate, from one node and from three | time for each message |
//! | `idle` | nothing | memory and CPU of one daemon |
//! | `soak` | busy threads saturate the CPU | spurious view changes |
//! | `many` | a node of 32 loses its power; Tierce only | as `death` |
//!
//! corosync runs with its defaults, including real-time priority, and for `death` also with minimal
//! timeouts. Tierce has real-time priority only in the rows that say so. Tierce is driven
//! in-process, as in the agent. corosync is driven through its client libraries, its only
//! interface.

mod corosync;
#[path = "../../../ring-node/tests/lab/mod.rs"]
mod lab;

use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use tierce_rig::{MonoTime, Random, install_signal_cleanup};

use crate::host_info::HostInfo;
use crate::report::ReportOptions;
use crate::table::{Table, quantile};
use crate::testbed::ensure_root;
use corosync::Corosync;
use lab::{Load, RingDaemon, RingSite, TierceDaemon, field_value};

/// Tierce's token timeout in the `death.3.tuned` rows. It equals corosync's in
/// `TUNED_TOTEM_SETTINGS`, so that the comparison is fair.
const TUNED_TOKEN_TIMEOUT: Duration = Duration::from_millis(150);
const RING_FORMATION_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause that lets a ring settle. Faults wait for a further random fraction of this time, so
/// that they hit the slow token rotation of an idle ring at different points.
const RING_SETTLE_TIME: Duration = Duration::from_secs(1);
const LINK_CUT_DURATION: Duration = Duration::from_secs(10);
const FLOOD_DURATION: Duration = Duration::from_secs(3);
/// The measurement must be long, because an idle daemon uses little CPU time and the kernel reports
/// that time in steps of 10 ms.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(30);

/// Options of `membership`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Number of faults of each kind.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<MembershipScenario>,
    /// Skip the comparison with corosync.
    #[arg(long)]
    no_peer: bool,
    /// Duration of the part `soak` per product, in seconds.
    #[arg(long, default_value_t = 60)]
    soak: u64,
    /// Number of busy loops during `soak`. Use fewer on a host that has other work.
    #[arg(long, default_value_t = 6)]
    busy: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum MembershipScenario {
    /// Measure reconfiguration after a node loses power.
    Death,
    /// Measure the merge after an isolated node reconnects.
    Heal,
    /// Measure the delivery stall while the link between two nodes is down.
    Path,
    /// Measure the delivery time of sequential 64-byte messages.
    Latency,
    /// Measure the throughput of 1 KiB messages.
    Rate,
    /// Measure the memory and CPU use of an idle daemon.
    Idle,
    /// Count spurious view changes under CPU load.
    Soak,
    /// Measure reconfiguration after one of 32 nodes loses power.
    Many,
}

struct MembershipBench {
    runs: usize,
    soak_duration: Duration,
    busy_threads: usize,
    corosync: Option<Corosync>,
}

/// Returns `false` if a scenario fails, or if `--check` is given and a limit is exceeded.
pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    ensure_root()?;
    install_signal_cleanup()?;
    let host_info = HostInfo::gather()?;
    eprintln!("{host_info}");
    let use_corosync = !options.no_peer && Corosync::is_installed();
    let (runs, soak) = (options.runs, Duration::from_secs(options.soak));
    let bench = MembershipBench {
        runs,
        soak_duration: soak,
        busy_threads: options.busy,
        corosync: use_corosync.then(Corosync::new).transpose()?,
    };
    let (mut table, mut has_failed) = (Table::with_peer("corosync"), false);
    let is_selected =
        |part: &&MembershipScenario| options.only.is_empty() || options.only.contains(part);
    for part in MembershipScenario::value_variants().iter().filter(is_selected) {
        let name = part.to_possible_value().map_or(String::new(), |v| v.get_name().to_owned());
        eprintln!("== {name}");
        // A failed scenario fails the run, but the remaining ones are still measured.
        if let Err(e) = bench.run_scenario(*part, &mut table) {
            eprintln!("error: part {name}: {e:#}");
            table
                .add_row(format!("{name}.broken"), "-", None, None)
                .set_limit(0.0)
                .set_note("see stderr");
            has_failed = true;
        }
    }
    println!("{host_info}\n");
    Ok(options.report.print_and_check_limits(&table, &table.to_json_with_host(&host_info)?)?
        && !has_failed)
}

/// Runs `$measure` on a fresh Tierce site and, if `$peer` is `Some`, on a fresh corosync site.
macro_rules! measure_both {
    ($ours:expr, $peer:expr, $nodes:expr, $measure:expr) => {{
        let ours = $measure(&mut RingSite::start_ring($ours, $nodes, 1)?)?;
        let peer = match $peer {
            Some(peer) => {
                Some($measure(&mut RingSite::start_ring(peer, $nodes, 1)?).context("corosync")?)
            }
            None => None,
        };
        (ours, peer)
    }};
}

impl MembershipBench {
    fn run_scenario(&self, part: MembershipScenario, table: &mut Table) -> anyhow::Result<()> {
        match part {
            MembershipScenario::Death => self.bench_node_failure(table),
            MembershipScenario::Heal => self.bench_partition_heal(table),
            MembershipScenario::Path => self.bench_link_cut(table),
            MembershipScenario::Latency => self.bench_latency(table),
            MembershipScenario::Rate => self.bench_throughput(table),
            MembershipScenario::Idle => self.bench_idle_usage(table),
            MembershipScenario::Soak => self.bench_cpu_contention(table),
            MembershipScenario::Many => self.bench_large_ring(table),
        }
    }

    fn bench_node_failure(&self, table: &mut Table) -> anyhow::Result<()> {
        for nodes in [3, 5] {
            let (ours, peer) = measure_both!(
                TierceDaemon::default(),
                self.corosync.clone(),
                nodes,
                |s: &mut _| { measure_ring_recovery_ms(s, self.runs) }
            );
            add_median_and_max_rows(
                table,
                &format!("death.{nodes}"),
                &ours,
                peer.as_deref(),
                1_000.0,
            );
        }
        let peer = self.corosync.as_ref().map(Corosync::with_tuned_timeouts);
        let (ours, peer) = measure_both!(
            TierceDaemon { token_timeout: Some(TUNED_TOKEN_TIMEOUT) },
            peer,
            3,
            |s: &mut _| measure_ring_recovery_ms(s, self.runs)
        );
        add_median_and_max_rows(table, "death.3.tuned", &ours, peer.as_deref(), 300.0);
        Ok(())
    }

    fn bench_partition_heal(&self, table: &mut Table) -> anyhow::Result<()> {
        let (ours, peer) =
            measure_both!(TierceDaemon::default(), self.corosync.clone(), 3, |s: &mut _| {
                measure_ring_merge_ms(s, self.runs)
            });
        add_median_and_max_rows(table, "heal.3", &ours, peer.as_deref(), 500.0);
        Ok(())
    }

    fn bench_link_cut(&self, table: &mut Table) -> anyhow::Result<()> {
        let (ours, peer) =
            measure_both!(TierceDaemon::default(), self.corosync.clone(), 3, |s: &mut _| {
                measure_link_cut_stall(s)
            });
        let note =
            format!("longest wait of the node that hears both; cut for {LINK_CUT_DURATION:?}");
        table.add_row("path.stall", "ms", ours, peer).set_limit(1_000.0).set_note(note);
        Ok(())
    }

    fn bench_latency(&self, table: &mut Table) -> anyhow::Result<()> {
        let (ours, peer) =
            measure_both!(TierceDaemon::default(), self.corosync.clone(), 3, |s: &mut _| {
                measure_delivery_latency(s)
            });
        let realtime = {
            let mut site = RingSite::start_ring(TierceDaemon::default(), 3, 1)?;
            set_realtime_priority(&mut site)?;
            measure_delivery_latency(&mut site)?
        };
        let limits = [Some(0.25), Some(1.0)];
        for (name, ours, n, limits) in [
            ("latency.64", ours, 0, [None, None]),
            ("latency.64.real-time", realtime, 0, limits),
            ("latency.64.idle", ours, 1, [None, None]),
            ("latency.64.idle.real-time", realtime, 1, [None, None]),
        ] {
            for (label, percentile) in [("p50", 0), ("p99", 1)] {
                let peer = peer.map(|peer| peer[n][percentile]);
                table
                    .add_row(format!("{name}.{label}"), "ms", ours[n][percentile], peer)
                    .set_limit(limits[percentile]);
            }
        }
        Ok(())
    }

    fn bench_throughput(&self, table: &mut Table) -> anyhow::Result<()> {
        let (ours, peer) =
            measure_both!(TierceDaemon::default(), self.corosync.clone(), 3, |s: &mut _| {
                measure_throughput(s)
            });
        for (n, senders) in SENDER_COUNTS.into_iter().enumerate() {
            let us_per_message = |per_second: f64| 1e6 / per_second;
            let peer = peer.map(|peer| peer[n]);
            let peer_note = peer.map_or(String::new(), |peer| format!(" beside {peer:.0}"));
            let row = table.add_row(
                format!("rate.1k.{senders}"),
                "us/msg",
                us_per_message(ours[n]),
                peer.map(us_per_message),
            );
            row.set_limit(peer.map(|peer| us_per_message(2.0 * peer)));
            row.set_note(format!(
                "{:.0} messages a second{peer_note}; the bar is twice as many",
                ours[n]
            ));
        }
        Ok(())
    }

    fn bench_idle_usage(&self, table: &mut Table) -> anyhow::Result<()> {
        let (ours, peer) =
            measure_both!(TierceDaemon::default(), self.corosync.clone(), 3, |s: &mut _| {
                anyhow::Ok(measure_idle_usage(s))
            });
        table
            .add_row("idle.memory", "MB", ours.rss_mb, peer.map(|peer| peer.rss_mb))
            .set_limit(15.0);
        table
            .add_row("idle.cpu", "%", ours.cpu_percent, peer.map(|peer| peer.cpu_percent))
            .set_limit(0.3)
            .set_note("of one core");
        Ok(())
    }

    fn bench_cpu_contention(&self, table: &mut Table) -> anyhow::Result<()> {
        let (ours, peer) =
            measure_both!(TierceDaemon::default(), self.corosync.clone(), 3, |s: &mut _| {
                anyhow::Ok(count_view_changes_under_cpu_load(
                    s,
                    self.soak_duration,
                    self.busy_threads,
                ))
            });
        let load = std::fs::read_to_string("/proc/loadavg")?;
        let load = load.split(' ').next().unwrap_or_default();
        let note =
            format!("{} busy programs, load {load}, {:?}", self.busy_threads, self.soak_duration);
        table.add_row("soak.false-views", "views", ours, peer).set_limit(0.0).set_note(note);
        Ok(())
    }

    fn bench_large_ring(&self, table: &mut Table) -> anyhow::Result<()> {
        let mut site = RingSite::start_ring(TierceDaemon::default(), 32, 1)?;
        let ours = measure_ring_recovery_ms(&mut site, self.runs.min(3))?;
        add_median_and_max_rows(table, "death.32", &ours, None, 1_000.0);
        Ok(())
    }
}

/// `limit` applies to the maximum, not to the median.
fn add_median_and_max_rows(
    table: &mut Table,
    name: &str,
    ours: &[f64],
    peer: Option<&[f64]>,
    limit: f64,
) {
    let peer = peer.unwrap_or_default();
    for (label, q, limit) in [("median", 0.5, None), ("max", 1.0, Some(limit))] {
        table
            .add_row(format!("{name}.{label}"), "ms", quantile(ours, q), quantile(peer, q))
            .set_limit(limit);
    }
}

fn sleep_with_jitter() {
    std::thread::sleep(
        RING_SETTLE_TIME + Random::new(Random::fresh_seed()).duration_up_to(RING_SETTLE_TIME),
    );
}

fn measure_ring_recovery_ms<D: RingDaemon>(
    site: &mut RingSite<D>,
    runs: usize,
) -> anyhow::Result<Vec<f64>> {
    let mut samples = Vec::new();
    for run in 0..runs {
        sleep_with_jitter();
        let victim = run % site.node_ids().len() + 1;
        let survivors: Vec<_> =
            site.node_ids().into_iter().filter(|node| *node != victim).collect();
        let powered_off_at = site.power_off(victim)?;
        let ring = site.wait_for_ring(&survivors, powered_off_at, RING_FORMATION_TIMEOUT);
        let ring = ring.with_context(|| format!("no ring without node {victim}"))?;
        samples.push(ring.ms_since(powered_off_at));
        let powered_on_at = MonoTime::now();
        site.power_on(victim)?;
        site.wait_for_full_ring(powered_on_at)?;
    }
    eprintln!("   {samples:.0?}");
    Ok(samples)
}

fn measure_ring_merge_ms<D: RingDaemon>(
    site: &mut RingSite<D>,
    runs: usize,
) -> anyhow::Result<Vec<f64>> {
    let mut samples = Vec::new();
    for _ in 0..runs {
        let cut = MonoTime::now();
        site.set_connected(0, 3, false)?;
        site.wait_for_ring(&[1, 2], cut, RING_FORMATION_TIMEOUT).context("no ring of two")?;
        // Give node 3 time to form a view on its own. `wait_for_ring` cannot detect that view,
        // because it has no quorum.
        std::thread::sleep(RING_SETTLE_TIME * 5);
        sleep_with_jitter();
        let healed = MonoTime::now();
        site.set_connected(0, 3, true)?;
        samples.push(site.wait_for_full_ring(healed)?.ms_since(healed));
    }
    eprintln!("   {samples:.0?}");
    Ok(samples)
}

/// Cuts the link between nodes 1 and 2, and returns node 3's longest delivery time in milliseconds.
fn measure_link_cut_stall<D: RingDaemon + Sync>(site: &mut RingSite<D>) -> anyhow::Result<f64> {
    const PING_INTERVAL: Duration = Duration::from_millis(20);
    let count = ((LINK_CUT_DURATION + RING_SETTLE_TIME * 2).as_millis() / PING_INTERVAL.as_millis())
        as usize;
    let site = &*site;
    std::thread::scope(|scope| {
        let pings =
            scope.spawn(|| site.run_load(3, Load::Ping { size: 64, count, gap: PING_INTERVAL }));
        std::thread::sleep(RING_SETTLE_TIME);
        site.set_isolated(0, &[1, 2], true)?;
        std::thread::sleep(LINK_CUT_DURATION);
        site.set_isolated(0, &[1, 2], false)?;
        let output = pings.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(parse_metric(&output, "max_us")? / 1e3)
    })
}

/// Returns `[p50, p99]` in milliseconds, first for back-to-back messages and then with 20 ms gaps.
fn measure_delivery_latency<D: RingDaemon>(
    site: &mut RingSite<D>,
) -> anyhow::Result<[[f64; 2]; 2]> {
    let ping = |count, gap| {
        let output = site.run_load(2, Load::Ping { size: 64, count, gap })?;
        anyhow::Ok([parse_metric(&output, "p50_us")? / 1e3, parse_metric(&output, "p99_us")? / 1e3])
    };
    Ok([ping(5_000, Duration::ZERO)?, ping(300, Duration::from_millis(20))?])
}

/// Gives Tierce's membership threads the real-time priority that corosync gives itself. The senders
/// keep their normal priority in both products.
fn set_realtime_priority(site: &mut RingSite<TierceDaemon>) -> anyhow::Result<()> {
    for node in site.node_ids() {
        let tasks = format!("/proc/{}/task", site.daemon_process(node).pid());
        for task in std::fs::read_dir(tasks)?.flatten() {
            if std::fs::read_to_string(task.path().join("comm"))?.trim() == "membership" {
                let mut chrt = Command::new("chrt");
                chrt.args(["--rr", "--pid", "99"]).arg(task.file_name());
                let result = chrt.status().context("chrt (package util-linux)")?;
                anyhow::ensure!(result.success(), "chrt: {result}");
            }
        }
    }
    Ok(())
}

const SENDER_COUNTS: [usize; 2] = [1, 3];

/// Returns the total messages per second for each entry of `SENDER_COUNTS`.
fn measure_throughput<D: RingDaemon + Sync>(site: &mut RingSite<D>) -> anyhow::Result<[f64; 2]> {
    let site = &*site;
    let flood = |senders: usize| {
        std::thread::sleep(RING_SETTLE_TIME);
        std::thread::scope(|scope| {
            let load = Load::Flood { size: 1_024, time: FLOOD_DURATION };
            let handles: Vec<_> =
                (1..=senders).map(|node| scope.spawn(move || site.run_load(node, load))).collect();
            let rates = handles.into_iter().map(|handle| {
                let output =
                    handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                parse_metric(&output, "msgs_s")
            });
            rates.sum::<anyhow::Result<f64>>()
        })
    };
    Ok([flood(SENDER_COUNTS[0])?, flood(SENDER_COUNTS[1])?])
}

/// The resource use of one idle daemon, averaged over all nodes.
#[derive(Clone, Copy)]
struct IdleUsage {
    rss_mb: f64,
    /// 100 means one full core.
    cpu_percent: f64,
}

fn measure_idle_usage<D: RingDaemon>(site: &mut RingSite<D>) -> IdleUsage {
    std::thread::sleep(RING_SETTLE_TIME * 3);
    let nodes = site.node_ids();
    let cpu = |site: &mut RingSite<D>| -> f64 {
        nodes.iter().map(|node| site.daemon_process(*node).cpu_time().total().as_secs_f64()).sum()
    };
    let (before, started_at) = (cpu(site), MonoTime::now());
    std::thread::sleep(IDLE_MEASUREMENT_TIME);
    let share = (cpu(site) - before) * 1e5 / MonoTime::now().ms_since(started_at);
    let memory: u64 = nodes.iter().map(|node| site.daemon_process(*node).rss_kib()).sum();
    let weight_per_node = 1.0 / nodes.len() as f64;
    IdleUsage {
        rss_mb: memory as f64 / 1e3 * weight_per_node,
        cpu_percent: share * weight_per_node,
    }
}

/// No fault is injected, so every view change counted here is spurious.
fn count_view_changes_under_cpu_load<D: RingDaemon>(
    site: &mut RingSite<D>,
    time: Duration,
    threads: usize,
) -> f64 {
    std::thread::sleep(RING_SETTLE_TIME);
    let views = |site: &RingSite<D>| {
        site.node_ids().iter().map(|node| site.observed_views(*node).len()).sum::<usize>()
    };
    let before = views(site);
    let end = MonoTime::now() + time;
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| while MonoTime::now() < end {});
        }
        std::thread::sleep(time);
    });
    (views(site) - before) as f64
}

fn parse_metric(output: &str, key: &str) -> anyhow::Result<f64> {
    let found = field_value(output, key).and_then(|value| value.parse().ok());
    found.with_context(|| format!("{key} is not in {output:?}"))
}
