//! Clustered Samba under Tierce, beside stock CTDB with its default times and with tuned ones.
//!
//! docs/evidence/samba.md describes each figure.

mod duel;
mod freezes;
mod load;
mod outage;

use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use tierce_rig::samba::{Kind, Samba};
use tierce_rig::tidy_on_signals;

use crate::facts::Facts;
use crate::ground::must_be_root;
use crate::report::Report;
use crate::row::Table;

/// Stock CTDB starts no recovery for ten seconds after the last one.
const CALM: Duration = Duration::from_secs(11);

/// Options of `samba`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: Report,
    /// Only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Only these clusters.
    #[arg(long, value_enum, value_delimiter = ',')]
    with: Vec<Who>,
    /// The number of random freezes.
    #[arg(long, default_value_t = 1_000)]
    freezes: usize,
    /// The number of clusters that share the freezes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    /// Seed of the freezes.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The longest silence of a public address after each of five faults.
    Outage,
    /// smbtorture opens files while the leader loses its power.
    Torture,
    /// The time in which the cluster lock answers.
    Lock,
    /// The ticket goes to another site, which starts its own CTDB.
    Site,
    /// Random freezes: two nodes on one address, two exclusive opens of one file.
    Freezes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Who {
    /// CTDB under Tierce.
    Tierce,
    /// Stock CTDB with its default times.
    Default,
    /// Stock CTDB with short times.
    Tuned,
}

impl Options {
    fn has(&self, who: Who) -> bool {
        self.with.is_empty() || self.with.contains(&who)
    }

    /// Measures on a fresh cluster of each kind. `measure` also gets the leader.
    fn each<T>(
        &self,
        measure: impl Fn(&Samba, Kind, usize) -> anyhow::Result<T>,
    ) -> anyhow::Result<Three<T>> {
        let one = |who, kind| {
            let run = || {
                let samba = Samba::start(kind)?;
                std::thread::sleep(CALM);
                measure(&samba, kind, samba.healthy()?)
            };
            self.has(who).then(run).transpose().with_context(|| name(&who))
        };
        Ok(Three {
            ours: one(Who::Tierce, Kind::Tierce)?,
            default: one(Who::Default, Kind::Stock)?,
            tuned: one(Who::Tuned, Kind::Tuned)?,
        })
    }
}

/// A result of each cluster that was asked for.
struct Three<T> {
    ours: Option<T>,
    default: Option<T>,
    tuned: Option<T>,
}

impl<T> Three<T> {
    /// Adds one row beside each peer. `figure` gives nothing for an outage without an end.
    fn rows(
        &self,
        table: &mut Table,
        (name, unit, bar): (&str, &'static str, Option<f64>),
        figure: impl Fn(&T) -> Option<f64>,
    ) {
        for (word, peer) in [("default", &self.default), ("tuned", &self.tuned)] {
            let (ours, peer) = (self.ours.as_ref().map(&figure), peer.as_ref().map(&figure));
            let row = table.row(format!("{name}.{word}"), unit, ours.flatten(), peer.flatten());
            row.bar(ours.and(bar));
            if [ours, peer].contains(&Some(None)) {
                row.note(format!("no end within {:?}", outage::WATCH));
            }
        }
    }
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned())
}

/// All parts.
pub(crate) fn bench(options: &Options) -> anyhow::Result<bool> {
    must_be_root()?;
    tidy_on_signals()?;
    let facts = Facts::gather()?;
    eprintln!("{facts}");
    let (mut table, mut broken) = (Table::beside("ctdb"), false);
    let wanted = |part: &&Part| options.only.is_empty() || options.only.contains(part);
    for part in Part::value_variants().iter().filter(wanted) {
        eprintln!("== {}", name(part));
        let done = match part {
            Part::Outage => outage::faults(options, &mut table),
            Part::Torture => load::torture(options, &mut table),
            Part::Lock => load::lock(options, &mut table),
            Part::Site if options.has(Who::Tierce) => outage::site_change(&mut table),
            Part::Site => Ok(()),
            Part::Freezes => freezes::run(options, &mut table),
        };
        if let Err(e) = done {
            eprintln!("error: part {}: {e:#}", name(part));
            table
                .row(format!("{}.broken", name(part)), "-", None, None)
                .bar(0.0)
                .note("see stderr");
            broken = true;
        }
    }
    println!("{facts}\n");
    Ok(options.report.finish(&table, &table.json(&facts)?)? && !broken)
}
