//! Switch-over of a service's route: ours beside the way people do it today, in the same lab.
//!
//! Two sites have the service; a client asks its address every millisecond through a router that is
//! BIRD or FRR. Which site answers is the route's doing alone. A figure is the time from the first
//! command, or from the fault, to the client's first answer from the new site: everything between
//! is counted, the router's own slowness too. The bars are those of the plan for an idle machine.
//!
//! | part | what happens |
//! |---|---|
//! | `planned` | the route moves on purpose: our speaker; birdc, vtysh, gobgp as processes |
//! | `ospf` | the same by OSPF on an FRR router: our speaker's external route, ospfd's stub link |
//! | `stale` | a site is cut off silently; its route stays, and the new one must win all the same |
//! | `killed` | SIGKILL to what speaks at the holder; the other site stands by |
//! | `silent` | the holder's cable dies without a sign; the other site stands by; hold time 3 s |
//! | `bfd` | the same with BFD, 50 ms × 3, and a long hold time |
//! | `gate` | SIGSTOP to the agent's part at the holder; the kernel must shut its gate |
//! | `faults` | real agents hold the ticket under random faults; does an old holder answer late? |
//! | `dns` | a name is changed at a BIND primary: our fenced update, and nsupdate |
//!
//! Where the adapters of running daemons go: a [`Way`] in `field.rs` (how a site
//! announces) and a row in the part that it belongs to.

mod faults;
mod field;
mod names;
mod speaker;

use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use tierce_rig::lab::FaultKind;
use tierce_rig::{Mono, Random, tidy_on_signals};

use crate::facts::Facts;
use crate::ground::must_be_root;
use crate::report::Report;
use crate::row::{Table, ms, quantile};
use field::{Core, Field, SITES, Setting, Switch, Way};
pub(crate) use speaker::{SpeakerArgs, speak};

/// Hold times: long enough to last through every cut, and the shortest that BGP knows.
const LONG: Duration = Duration::from_secs(90);
const SHORT: Duration = Duration::from_secs(3);
/// Routers drop the second change of an LSA within a second.
const LSA_PAUSE: Duration = Duration::from_millis(1_200);
/// Between two packets of BFD; three may be missing.
const BFD: Duration = Duration::from_millis(50);
/// A BFD session is slow until both ends have agreed, and flaps when it is cut before that.
const STEADY: Duration = Duration::from_secs(3);
/// Lease of the gate.
const LEASE: Duration = Duration::from_millis(300);

/// Options of `switchover`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: Report,
    /// Switches of each kind.
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Faults of the part `faults`, five seconds each; the bar of a release is for 1,000.
    #[arg(long, default_value_t = 20)]
    faults: usize,
    /// Only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Without the ways of today.
    #[arg(long)]
    no_peer: bool,
    /// Seed of the pauses between switches.
    #[arg(long)]
    seed: Option<u64>,
}

/// Parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The route moves on purpose.
    Planned,
    /// The same by OSPF.
    Ospf,
    /// A cut-off site's route is overruled.
    Stale,
    /// What speaks at the holder is killed.
    Killed,
    /// The holder's cable dies silently.
    Silent,
    /// The same with BFD.
    Bfd,
    /// The agent is frozen, the kernel shuts its gate.
    Gate,
    /// Faults at random with real agents.
    Faults,
    /// A name is changed.
    Dns,
}

struct Run {
    options: Options,
    seed: u64,
}

type Switches = Vec<Switch>;

/// All parts.
pub(crate) fn bench(options: Options) -> anyhow::Result<bool> {
    must_be_root()?;
    tidy_on_signals()?;
    let facts = Facts::gather()?;
    let seed = options.seed.unwrap_or_else(Random::any_seed);
    eprintln!("{facts}\nagain with: --seed {seed}");
    let run = Run { options, seed };
    let (mut table, mut broken) = (Table::beside("today"), false);
    let wanted = |part: &&Part| run.options.only.is_empty() || run.options.only.contains(part);
    for part in Part::value_variants().iter().filter(wanted) {
        let name = part.to_possible_value().map_or(String::new(), |v| v.get_name().to_owned());
        let runs = if *part == Part::Faults { run.options.faults } else { run.options.runs };
        eprintln!("== {name}: {runs} runs");
        // A part that breaks leaves the others their figures, and fails the run.
        if let Err(e) = run.part(*part, &mut table) {
            eprintln!("error: part {name}: {e:#}");
            table.row(format!("{name}.broken"), "-", None, None).bar(0.0).note("see stderr");
            broken = true;
        }
    }
    println!("{facts}\n");
    Ok(run.options.report.finish(&table, &table.json(&facts)?)? && !broken)
}

impl Run {
    fn part(&self, part: Part, table: &mut Table) -> anyhow::Result<()> {
        match part {
            Part::Planned => self.planned(table),
            Part::Ospf => self.ospf(table),
            Part::Stale => self.beside(table, ("stale", Some(80.0)), (LONG, SHORT), None, cut_off),
            Part::Killed => self.beside(table, ("killed", Some(100.0)), (LONG, LONG), None, killed),
            Part::Silent => self.beside(table, ("silent", None), (SHORT, SHORT), None, silent),
            Part::Bfd => self.beside(table, ("bfd", None), (LONG, LONG), Some(BFD), steady),
            Part::Gate => self.gate(table),
            Part::Faults => faults::run(self.options.faults, self.seed, table),
            Part::Dns => names::run(self.options.runs, !self.options.no_peer, table),
        }
    }

    /// So many times the same on a fresh lab.
    fn repeat(
        &self,
        setting: Setting,
        mut once: impl FnMut(&mut Field) -> anyhow::Result<Switch>,
    ) -> anyhow::Result<Switches> {
        let mut field = Field::new(setting)?;
        let mut random = Random::new(self.seed);
        let mut all = Vec::new();
        for n in 0..self.options.runs {
            std::thread::sleep(Duration::from_millis(100) + random.up_to(LEASE));
            let done = once(&mut field).with_context(|| format!("run {n}"))?;
            eprintln!(
                "   {} {n}: {:.1} ms; without an answer {:.1} ms",
                setting.way.word(),
                done.took,
                done.loss
            );
            all.push(done);
        }
        Ok(all)
    }

    fn planned(&self, table: &mut Table) -> anyhow::Result<()> {
        let on = |core, way| {
            let setting = Setting::new(core, way);
            self.repeat(setting, |field| field.switch(field.other()))
        };
        for (core, bar, today) in [
            (Core::Bird, 5.0, &[Way::Birdc][..]),
            (Core::Frr, 70.0, &[Way::Vtysh, Way::Birdc, Way::Gobgp]),
        ] {
            let ours = on(core, Way::Native)?;
            let name = format!("planned.{}", core.word());
            let today = if self.options.no_peer { &[] } else { today };
            let mut first = Vec::new();
            for (n, way) in today.iter().enumerate() {
                let theirs = on(core, *way)?;
                if n == 0 {
                    first = theirs;
                    continue;
                }
                let [ours, theirs] = [&ours, &theirs].map(|all| quantile(&took(all), 0.5));
                let name = format!("{name}.beside-{}", way.word());
                table.row(name, "ms", ours, theirs).note("median");
            }
            spread(table, &name, &ours, &first, Some(bar));
        }
        Ok(())
    }

    fn ospf(&self, table: &mut Table) -> anyhow::Result<()> {
        let on = |way| {
            let setting = Setting::new(Core::Frr, way);
            self.repeat(setting, |field| {
                std::thread::sleep(LSA_PAUSE);
                field.switch(field.other())
            })
        };
        let ours = on(Way::Ospf)?;
        let today = if self.options.no_peer { vec![] } else { on(Way::Ospfd)? };
        spread(table, "ospf.frr", &ours, &today, Some(30.0));
        Ok(())
    }

    /// One kind of fault on an FRR router; today's way is a BIRD at each site. What differs from
    /// the usual setting: hold times of both, and BFD.
    fn beside(
        &self,
        table: &mut Table,
        (name, bar): (&str, Option<f64>),
        (ours, today): (Duration, Duration),
        bfd: Option<Duration>,
        once: fn(&mut Field) -> anyhow::Result<Switch>,
    ) -> anyhow::Result<()> {
        let on =
            |way, hold| self.repeat(Setting { hold, bfd, ..Setting::new(Core::Frr, way) }, once);
        let ours = on(Way::Native, ours)?;
        let today = if self.options.no_peer { vec![] } else { on(Way::Birdc, today)? };
        spread(table, name, &ours, &today, bar);
        Ok(())
    }

    fn gate(&self, table: &mut Table) -> anyhow::Result<()> {
        let setting = Setting { lease: Some(LEASE), ..Setting::new(Core::Bird, Way::Native) };
        let open = self.repeat(setting, frozen)?;
        let bar = ms(LEASE) + 20.0;
        let worst = quantile(&took(&open), 1.0);
        table.row("gate.frozen-agent.median", "ms", quantile(&took(&open), 0.5), None);
        table
            .row("gate.frozen-agent.max", "ms", worst, None)
            .bar(bar)
            .note(format!("last answer after SIGSTOP; lease {} ms", ms(LEASE)));
        Ok(())
    }
}

fn took(all: &[Switch]) -> Vec<f64> {
    all.iter().map(|s| s.took).collect()
}

fn spread(table: &mut Table, name: &str, ours: &[Switch], today: &[Switch], bar: Option<f64>) {
    table.spread(name, &took(ours), &took(today), bar);
    let loss = |all: &[Switch]| quantile(&all.iter().map(|s| s.loss).collect::<Vec<_>>(), 0.5);
    table.row(format!("{name}.loss"), "ms", loss(ours), loss(today)).note("median");
    let overlap = |all: &[Switch]| all.iter().map(|s| s.overlap as f64).reduce(|a, b| a + b);
    let row = table.row(format!("{name}.overlap"), "answers", overlap(ours), overlap(today));
    row.bar(0.0).note("all runs");
}

// ---- faults -----------------------------------------------------------------------------------

/// The holder is cut off, its route stays at the router; the other site is granted at once. (Its
/// lease would have to end first. That is not the route's time, and is measured elsewhere.)
fn cut_off(field: &mut Field) -> anyhow::Result<Switch> {
    let (old, new) = (field.holder, field.other());
    field.fault(FaultKind::Cut, old)?;
    field.grant(new)?;
    let from = Mono::now();
    field.announce(new, field.term)?;
    let done = field.measured(from, new)?;
    field.fault(FaultKind::Heal, old)?;
    field.withdraw(old)?;
    // The next one is to find a session again.
    field.switch(old)?;
    Ok(done)
}

/// The other site stands by with a worse route; then the holder's speaker dies.
fn killed(field: &mut Field) -> anyhow::Result<Switch> {
    let (old, new) = field.stand_by()?;
    let from = Mono::now();
    field.speaker_fault(FaultKind::Kill, old)?;
    let done = field.measured(from, new)?;
    field.revive(old)?;
    field.announce(new, field.term)?;
    Ok(done)
}

/// The same, and the holder's cable carries nothing any more, without a sign.
fn silent(field: &mut Field) -> anyhow::Result<Switch> {
    let (old, new) = field.stand_by()?;
    let from = Mono::now();
    field.fault(FaultKind::Cut, old)?;
    let done = field.measured(from, new)?;
    field.announce(new, field.term)?;
    field.fault(FaultKind::Heal, old)?;
    Ok(done)
}

fn steady(field: &mut Field) -> anyhow::Result<Switch> {
    field.stand_by()?;
    // That was a look at both sessions; the holder is still the one before.
    field.holder = field.other();
    std::thread::sleep(STEADY);
    silent(field)
}

/// How long a frozen holder still answers.
fn frozen(field: &mut Field) -> anyhow::Result<Switch> {
    let holder = field.holder;
    let from = Mono::now();
    field.speaker_fault(FaultKind::Freeze, holder)?;
    std::thread::sleep(LEASE * 2);
    let seen = field.lab.probe()?.since(from);
    let last = seen.iter().filter(|r| *r.site == *SITES[holder]).map(|r| r.given).max();
    field.speaker_fault(FaultKind::Thaw, holder)?;
    let last = last.context("it answered nothing at all, so nothing was shown")?;
    let back = field.lab.probe()?.first_of(SITES[holder], Mono::now(), field::PATIENCE);
    back.context("the gate does not open again")?;
    Ok(Switch { took: last.ms_since(from), ..Switch::default() })
}
