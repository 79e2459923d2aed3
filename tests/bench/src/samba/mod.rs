//! Compares clustered Samba under Tierce with stock CTDB, using default and tuned timeouts.
//!
//! docs/evidence/samba.md describes each metric.

mod exclusive_open;
mod freezes;
mod load;
mod outage;

use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use tierce_rig::install_signal_cleanup;
use tierce_rig::samba::{CtdbSetup, SambaCluster};

use crate::host_info::HostInfo;
use crate::report::ReportOptions;
use crate::table::Table;
use crate::testbed::ensure_root;

/// The wait before a fault is injected. Stock CTDB starts no recovery within ten seconds of the
/// previous one, which would inflate the measured outage.
const CTDB_RECOVERY_COOLDOWN: Duration = Duration::from_secs(11);

/// Options of `samba`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<SambaScenario>,
    /// Measure only these kinds of cluster.
    #[arg(long, value_enum, value_delimiter = ',')]
    with: Vec<ClusterVariant>,
    /// The number of random freezes.
    #[arg(long, default_value_t = 1_000)]
    freezes: usize,
    /// The number of clusters that share the freezes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    /// Seed for the random freezes, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SambaScenario {
    /// Measure the longest outage of a public address after each of five faults.
    Outage,
    /// Measure the rate of file opens with smbtorture while the leader loses power.
    Torture,
    /// Measure the response time of the cluster lock.
    Lock,
    /// Measure the outage when the ticket goes to another site, which starts its own CTDB.
    Site,
    /// Freeze nodes at random, and check for duplicate addresses and duplicate exclusive opens.
    Freezes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ClusterVariant {
    /// CTDB under Tierce.
    Tierce,
    /// Stock CTDB with its default timeouts.
    Default,
    /// Stock CTDB with short timeouts.
    Tuned,
}

impl Options {
    fn is_variant_selected(&self, variant: ClusterVariant) -> bool {
        self.with.is_empty() || self.with.contains(&variant)
    }

    /// Calls `measure` on a fresh cluster of each selected variant. The last argument of `measure`
    /// is the index of the node that is CTDB's leader.
    fn measure_each_variant<T>(
        &self,
        measure: impl Fn(&SambaCluster, CtdbSetup, usize) -> anyhow::Result<T>,
    ) -> anyhow::Result<VariantResults<T>> {
        let measure_variant = |variant, kind| {
            let run = || {
                let samba = SambaCluster::start(kind)?;
                std::thread::sleep(CTDB_RECOVERY_COOLDOWN);
                measure(&samba, kind, samba.wait_until_healthy()?)
            };
            self.is_variant_selected(variant)
                .then(run)
                .transpose()
                .with_context(|| cli_name(&variant))
        };
        Ok(VariantResults {
            tierce: measure_variant(ClusterVariant::Tierce, CtdbSetup::Tierce)?,
            default_ctdb: measure_variant(ClusterVariant::Default, CtdbSetup::Stock)?,
            tuned_ctdb: measure_variant(ClusterVariant::Tuned, CtdbSetup::Tuned)?,
        })
    }
}

/// A field is `None` if `--with` excludes that kind of cluster.
struct VariantResults<T> {
    tierce: Option<T>,
    default_ctdb: Option<T>,
    tuned_ctdb: Option<T>,
}

impl<T> VariantResults<T> {
    /// Adds one row per stock CTDB variant. `metric` returns `None` for an outage that never ended.
    fn add_rows(
        &self,
        table: &mut Table,
        (name, unit, limit): (&str, &'static str, Option<f64>),
        metric: impl Fn(&T) -> Option<f64>,
    ) {
        for (label, peer) in [("default", &self.default_ctdb), ("tuned", &self.tuned_ctdb)] {
            let (ours, peer) = (self.tierce.as_ref().map(&metric), peer.as_ref().map(&metric));
            let row =
                table.add_row(format!("{name}.{label}"), unit, ours.flatten(), peer.flatten());
            row.set_limit(ours.and(limit));
            if [ours, peer].contains(&Some(None)) {
                row.set_note(format!("no end within {:?}", outage::MAX_OUTAGE));
            }
        }
    }
}

fn cli_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned())
}

/// Returns `false` if a scenario fails, or if `--check` is given and a limit is exceeded.
pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    ensure_root()?;
    install_signal_cleanup()?;
    let host_info = HostInfo::gather()?;
    eprintln!("{host_info}");
    let (mut table, mut has_failed) = (Table::with_peer("ctdb"), false);
    let is_selected =
        |part: &&SambaScenario| options.only.is_empty() || options.only.contains(part);
    for part in SambaScenario::value_variants().iter().filter(is_selected) {
        eprintln!("== {}", cli_name(part));
        let result = match part {
            SambaScenario::Outage => outage::bench_node_faults(options, &mut table),
            SambaScenario::Torture => load::bench_smbtorture(options, &mut table),
            SambaScenario::Lock => load::bench_lock_latency(options, &mut table),
            SambaScenario::Site if options.is_variant_selected(ClusterVariant::Tierce) => {
                outage::bench_site_move_and_takeover(&mut table)
            }
            SambaScenario::Site => Ok(()),
            SambaScenario::Freezes => freezes::run(options, &mut table),
        };
        if let Err(e) = result {
            eprintln!("error: part {}: {e:#}", cli_name(part));
            table
                .add_row(format!("{}.broken", cli_name(part)), "-", None, None)
                .set_limit(0.0)
                .set_note("see stderr");
            has_failed = true;
        }
    }
    println!("{host_info}\n");
    Ok(options.report.print_and_check_limits(&table, &table.to_json_with_host(&host_info)?)?
        && !has_failed)
}
