//! Compares Tierce's route switchover with scripted routing daemons in the same lab.
//!
//! Both sites run the service, so the route alone decides which one responds. A client probes the
//! address every millisecond through a BIRD or FRR router. A switchover is timed from the first
//! command, or the fault, to the first response from the new site, and includes the router's delay.
//! The limits assume an idle host.
//!
//! | part | what happens |
//! |---|---|
//! | `planned` | a BGP route is moved on purpose, by Tierce or by running birdc, vtysh or gobgp |
//! | `ospf` | an OSPF route is moved on purpose: Tierce's external route, or ospfd's stub link |
//! | `stale` | the holder is cut off and its route stays at the router; the new route must win |
//! | `killed` | the holder's speaker is killed while the standby announces a backup route |
//! | `silent` | the holder's link fails silently, and the BGP hold timer of 3 s detects it |
//! | `bfd` | the holder's link fails silently, and BFD detects it after 3 × 50 ms |
//! | `gate` | the process that renews the holder's gate is frozen; the kernel must close the gate |
//! | `faults` | real agents suffer random faults; an old holder must not answer after a new one |
//! | `dns` | a record is changed at a BIND primary, by Tierce's fenced update or by nsupdate |
//! | `sabotage` | random damage must be repaired, answered by a move, or named; only with `--only` |
//!
//! To measure another way of announcing routes, add a `SpeakerKind` variant and a row in the
//! matching scenario.

mod dns;
mod faults;
mod fixture;
mod sabotage;
mod speaker;

use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use tierce_rig::lab::FaultKind;
use tierce_rig::{MonoTime, Random, install_signal_cleanup};

use crate::host_info::HostInfo;
use crate::report::ReportOptions;
use crate::table::{Table, quantile, to_ms};
use crate::testbed::ensure_root;
use fixture::{
    CoreRouter, FixtureConfig, RoutingFixture, SITE_NAMES, SpeakerKind, SwitchoverSample,
};
pub(crate) use speaker::{SpeakerArgs, run_speaker};

/// Long enough for a BGP session to survive every injected cut.
const LONG_BGP_HOLD_TIME: Duration = Duration::from_secs(90);
/// The lowest nonzero hold time that BGP allows.
const MIN_BGP_HOLD_TIME: Duration = Duration::from_secs(3);
/// The pause before each OSPF switchover. Routers discard a link-state advertisement (LSA) that
/// changes twice within a second.
const PAUSE_BEFORE_OSPF_SWITCHOVER: Duration = Duration::from_millis(1_200);
/// The time between BFD packets. A BFD session goes down after three missed packets.
const BFD_INTERVAL: Duration = Duration::from_millis(50);
/// The wait before a link with BFD is cut. A new BFD session sends slowly until both ends have
/// agreed on the interval, and flaps if it is cut before that.
const BFD_SETTLE_TIME: Duration = Duration::from_secs(3);
const GATE_LEASE: Duration = Duration::from_millis(300);

/// Options of `switchover`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Number of switchovers of each kind.
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Number of faults in the parts `faults` and `sabotage`. A release requires 1,000 and 300.
    #[arg(long, default_value_t = 20)]
    faults: usize,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<SwitchoverScenario>,
    /// Skip the comparison with BIRD, FRR, GoBGP and nsupdate.
    #[arg(long)]
    no_peer: bool,
    /// Seed for the pauses and faults, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SwitchoverScenario {
    /// Move the route on purpose, using BGP.
    Planned,
    /// Move the route on purpose, using OSPF.
    Ospf,
    /// Override the stale route of an isolated site.
    Stale,
    /// Kill the holder's speaker.
    Killed,
    /// Cut the holder's link silently, so that the hold timer detects it.
    Silent,
    /// Cut the holder's link silently, so that BFD detects it.
    Bfd,
    /// Freeze the agent, so that the kernel closes its gate.
    Gate,
    /// Inject random faults into a cluster of real agents.
    Faults,
    /// Update an address record on a BIND primary.
    Dns,
    /// Damage the network at random, about 30 s for each act. Runs only if it is named.
    Sabotage,
}

struct SwitchoverBench {
    options: Options,
    seed: u64,
}

type SwitchoverSamples = Vec<SwitchoverSample>;

/// Returns `false` if a scenario fails, or if `--check` is given and a limit is exceeded.
pub(crate) fn run_benchmark(options: Options) -> anyhow::Result<bool> {
    ensure_root()?;
    install_signal_cleanup()?;
    let host_info = HostInfo::gather()?;
    let seed = options.seed.unwrap_or_else(Random::fresh_seed);
    eprintln!("{host_info}\nto reproduce: --seed {seed}");
    let bench = SwitchoverBench { options, seed };
    let (mut table, mut has_failed) = (Table::with_peer("today"), false);
    let is_selected = |part: &&SwitchoverScenario| {
        bench.options.only.is_empty() && **part != SwitchoverScenario::Sabotage
            || bench.options.only.contains(part)
    };
    for part in SwitchoverScenario::value_variants().iter().filter(is_selected) {
        let name = part.to_possible_value().map_or(String::new(), |v| v.get_name().to_owned());
        let runs = if matches!(part, SwitchoverScenario::Faults | SwitchoverScenario::Sabotage) {
            bench.options.faults
        } else {
            bench.options.runs
        };
        eprintln!("== {name}: {runs} runs");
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
    Ok(bench
        .options
        .report
        .print_and_check_limits(&table, &table.to_json_with_host(&host_info)?)?
        && !has_failed)
}

impl SwitchoverBench {
    fn run_scenario(&self, part: SwitchoverScenario, table: &mut Table) -> anyhow::Result<()> {
        match part {
            SwitchoverScenario::Planned => self.bench_planned_bgp(table),
            SwitchoverScenario::Ospf => self.bench_planned_ospf(table),
            SwitchoverScenario::Stale => self.compare_with_bird(
                table,
                ("stale", Some(80.0)),
                (LONG_BGP_HOLD_TIME, MIN_BGP_HOLD_TIME),
                None,
                measure_stale_route_override,
            ),
            SwitchoverScenario::Killed => self.compare_with_bird(
                table,
                ("killed", Some(100.0)),
                (LONG_BGP_HOLD_TIME, LONG_BGP_HOLD_TIME),
                None,
                measure_speaker_kill,
            ),
            SwitchoverScenario::Silent => self.compare_with_bird(
                table,
                ("silent", None),
                (MIN_BGP_HOLD_TIME, MIN_BGP_HOLD_TIME),
                None,
                measure_silent_cut,
            ),
            SwitchoverScenario::Bfd => self.compare_with_bird(
                table,
                ("bfd", None),
                (LONG_BGP_HOLD_TIME, LONG_BGP_HOLD_TIME),
                Some(BFD_INTERVAL),
                measure_cut_with_bfd,
            ),
            SwitchoverScenario::Gate => self.bench_gate_expiry(table),
            SwitchoverScenario::Faults => faults::run(self.options.faults, self.seed, table),
            SwitchoverScenario::Sabotage => sabotage::run(self.options.faults, self.seed, table),
            SwitchoverScenario::Dns => dns::run(self.options.runs, !self.options.no_peer, table),
        }
    }

    /// Builds one lab and runs `scenario` in it `--runs` times, with random pauses.
    fn collect_samples(
        &self,
        config: FixtureConfig,
        mut scenario: impl FnMut(&mut RoutingFixture) -> anyhow::Result<SwitchoverSample>,
    ) -> anyhow::Result<SwitchoverSamples> {
        let mut fixture = RoutingFixture::new(config)?;
        let mut random = Random::new(self.seed);
        let mut samples = Vec::new();
        for n in 0..self.options.runs {
            std::thread::sleep(Duration::from_millis(100) + random.duration_up_to(GATE_LEASE));
            let sample = scenario(&mut fixture).with_context(|| format!("run {n}"))?;
            eprintln!(
                "   {} {n}: {:.1} ms; without an answer {:.1} ms",
                config.speaker.label(),
                sample.elapsed_ms,
                sample.outage_ms
            );
            samples.push(sample);
        }
        Ok(samples)
    }

    fn bench_planned_bgp(&self, table: &mut Table) -> anyhow::Result<()> {
        let measure = |router, speaker| {
            let config = FixtureConfig::new(router, speaker);
            self.collect_samples(config, |fixture| fixture.switch_over(fixture.standby_site()))
        };
        for (router, limit, peer) in [
            (CoreRouter::Bird, 5.0, &[SpeakerKind::Bird][..]),
            (CoreRouter::Frr, 70.0, &[SpeakerKind::FrrBgp, SpeakerKind::Bird, SpeakerKind::Gobgp]),
        ] {
            let ours = measure(router, SpeakerKind::TierceBgp)?;
            let name = format!("planned.{}", router.label());
            let peer = if self.options.no_peer { &[] } else { peer };
            let mut first = Vec::new();
            for (n, speaker) in peer.iter().enumerate() {
                let theirs = measure(router, *speaker)?;
                if n == 0 {
                    first = theirs;
                    continue;
                }
                let [ours, theirs] =
                    [&ours, &theirs].map(|samples| quantile(&elapsed_times_ms(samples), 0.5));
                let name = format!("{name}.beside-{}", speaker.label());
                table.add_row(name, "ms", ours, theirs).set_note("median");
            }
            add_result_rows(table, &name, &ours, &first, Some(limit));
        }
        Ok(())
    }

    fn bench_planned_ospf(&self, table: &mut Table) -> anyhow::Result<()> {
        let measure = |speaker| {
            let config = FixtureConfig::new(CoreRouter::Frr, speaker);
            self.collect_samples(config, |fixture| {
                std::thread::sleep(PAUSE_BEFORE_OSPF_SWITCHOVER);
                fixture.switch_over(fixture.standby_site())
            })
        };
        let ours = measure(SpeakerKind::TierceOspf)?;
        let peer = if self.options.no_peer { vec![] } else { measure(SpeakerKind::FrrOspf)? };
        add_result_rows(table, "ospf.frr", &ours, &peer, Some(30.0));
        Ok(())
    }

    /// Runs `scenario` behind an FRR router, first with Tierce's BGP speaker at the sites and then
    /// with BIRD. `bfd` is the interval between BFD packets; `None` disables BFD.
    fn compare_with_bird(
        &self,
        table: &mut Table,
        (name, limit): (&str, Option<f64>),
        (tierce_hold_time, bird_hold_time): (Duration, Duration),
        bfd: Option<Duration>,
        scenario: fn(&mut RoutingFixture) -> anyhow::Result<SwitchoverSample>,
    ) -> anyhow::Result<()> {
        let measure = |speaker, hold| {
            self.collect_samples(
                FixtureConfig {
                    bgp_hold_time: hold,
                    bfd_interval: bfd,
                    ..FixtureConfig::new(CoreRouter::Frr, speaker)
                },
                scenario,
            )
        };
        let tierce_hold_time = measure(SpeakerKind::TierceBgp, tierce_hold_time)?;
        let bird_hold_time =
            if self.options.no_peer { vec![] } else { measure(SpeakerKind::Bird, bird_hold_time)? };
        add_result_rows(table, name, &tierce_hold_time, &bird_hold_time, limit);
        Ok(())
    }

    fn bench_gate_expiry(&self, table: &mut Table) -> anyhow::Result<()> {
        let config = FixtureConfig {
            gate_lease: Some(GATE_LEASE),
            ..FixtureConfig::new(CoreRouter::Bird, SpeakerKind::TierceBgp)
        };
        let open = self.collect_samples(config, measure_gate_expiry)?;
        let limit = to_ms(GATE_LEASE) + 20.0;
        let worst = quantile(&elapsed_times_ms(&open), 1.0);
        table.add_row(
            "gate.frozen-agent.median",
            "ms",
            quantile(&elapsed_times_ms(&open), 0.5),
            None,
        );
        table
            .add_row("gate.frozen-agent.max", "ms", worst, None)
            .set_limit(limit)
            .set_note(format!("last answer after SIGSTOP; lease {} ms", to_ms(GATE_LEASE)));
        Ok(())
    }
}

fn elapsed_times_ms(samples: &[SwitchoverSample]) -> Vec<f64> {
    samples.iter().map(|s| s.elapsed_ms).collect()
}

fn add_result_rows(
    table: &mut Table,
    name: &str,
    ours: &[SwitchoverSample],
    peer: &[SwitchoverSample],
    limit: Option<f64>,
) {
    table.add_min_median_max_rows(name, &elapsed_times_ms(ours), &elapsed_times_ms(peer), limit);
    let loss = |samples: &[SwitchoverSample]| {
        quantile(&samples.iter().map(|s| s.outage_ms).collect::<Vec<_>>(), 0.5)
    };
    table.add_row(format!("{name}.loss"), "ms", loss(ours), loss(peer)).set_note("median");
    let overlap = |samples: &[SwitchoverSample]| {
        samples.iter().map(|s| s.late_old_site_responses as f64).reduce(|a, b| a + b)
    };
    let row = table.add_row(format!("{name}.overlap"), "answers", overlap(ours), overlap(peer));
    row.set_limit(0.0).set_note("all runs");
}

/// Isolates the holder, whose route stays at the router, and measures how long the other site's new
/// route takes to win. That site becomes the holder at once, without waiting for the lease to
/// expire, because the `failover` benchmark measures that wait.
fn measure_stale_route_override(fixture: &mut RoutingFixture) -> anyhow::Result<SwitchoverSample> {
    let (old, new) = (fixture.holder_site, fixture.standby_site());
    fixture.inject_site_fault(FaultKind::Cut, old)?;
    fixture.grant_next_term(new)?;
    let from = MonoTime::now();
    fixture.announce_route(new, fixture.term)?;
    let result = fixture.measure_switchover(from, new)?;
    fixture.inject_site_fault(FaultKind::Heal, old)?;
    fixture.withdraw_route(old)?;
    // Switch back to the reconnected site, so that its BGP session is established again before the
    // next run.
    fixture.switch_over(old)?;
    Ok(result)
}

/// Kills the holder's speaker, and measures how long the router takes to switch to the backup route
/// that the standby already announces.
fn measure_speaker_kill(fixture: &mut RoutingFixture) -> anyhow::Result<SwitchoverSample> {
    let (old, new) = fixture.prepare_backup_route_takeover()?;
    let from = MonoTime::now();
    fixture.inject_speaker_fault(FaultKind::Kill, old)?;
    let result = fixture.measure_switchover(from, new)?;
    fixture.restart_speaker(old)?;
    fixture.announce_route(new, fixture.term)?;
    Ok(result)
}

/// Drops all packets on the holder's link, and measures how long the router takes to switch to the
/// backup route that the standby already announces.
fn measure_silent_cut(fixture: &mut RoutingFixture) -> anyhow::Result<SwitchoverSample> {
    let (old, new) = fixture.prepare_backup_route_takeover()?;
    let from = MonoTime::now();
    fixture.inject_site_fault(FaultKind::Cut, old)?;
    let result = fixture.measure_switchover(from, new)?;
    fixture.announce_route(new, fixture.term)?;
    fixture.inject_site_fault(FaultKind::Heal, old)?;
    Ok(result)
}

fn measure_cut_with_bfd(fixture: &mut RoutingFixture) -> anyhow::Result<SwitchoverSample> {
    fixture.prepare_backup_route_takeover()?;
    // `prepare_backup_route_takeover` was called only to bring up the routing sessions of both
    // sites, so undo its change of holder.
    fixture.holder_site = fixture.standby_site();
    std::thread::sleep(BFD_SETTLE_TIME);
    measure_silent_cut(fixture)
}

/// The returned `elapsed_ms` is how long the holder kept responding after SIGSTOP.
fn measure_gate_expiry(fixture: &mut RoutingFixture) -> anyhow::Result<SwitchoverSample> {
    let holder = fixture.holder_site;
    let from = MonoTime::now();
    fixture.inject_speaker_fault(FaultKind::Freeze, holder)?;
    std::thread::sleep(GATE_LEASE * 2);
    let replies = fixture.lab.udp_probe()?.replies_since(from);
    let last = replies.iter().filter(|r| *r.site == *SITE_NAMES[holder]).map(|r| r.sent_at).max();
    fixture.inject_speaker_fault(FaultKind::Thaw, holder)?;
    let last = last.context("inconclusive: the holder never responded")?;
    let back = fixture.lab.udp_probe()?.wait_for_reply_from(
        SITE_NAMES[holder],
        MonoTime::now(),
        fixture::CONVERGENCE_TIMEOUT,
    );
    back.context("the gate does not open again")?;
    Ok(SwitchoverSample { elapsed_ms: last.ms_since(from), ..SwitchoverSample::default() })
}
