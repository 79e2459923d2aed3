//! Freezes nodes at random, while pings watch the addresses and clients fight for files.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use tierce_rig::Random;
use tierce_rig::samba::{Echo, Kind, NODES, Samba, Whom};

use super::duel::{Duel, Taken};
use super::{CALM, Options, Who};
use crate::row::Table;

const LONGEST: Duration = Duration::from_secs(8);
/// A node that thaws has this time to do harm before the next freeze.
const AFTER: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
struct Freeze {
    /// 0 is the leader.
    after_leader: usize,
    whom: Whom,
    length: Duration,
}

impl Freeze {
    /// Most are short, because a node needs many seconds to come back. The middle ones end while
    /// the others take over.
    fn random(random: &mut Random) -> Self {
        let mut below = |n: u64| random.next_u64() % n;
        let (least, most) = match below(20) {
            0..15 => (50, 400),
            15..19 => (400, 4_000),
            _ => (4_000, LONGEST.as_millis() as u64),
        };
        Self {
            after_leader: [0, 0, 1, 2][below(4) as usize],
            whom: [Whom::Ctdbd, Whom::Samba, Whom::Node, Whom::All][below(4) as usize],
            length: Duration::from_millis(least + below(most - least)),
        }
    }
}

/// The counts of all clusters of one kind.
#[derive(Default)]
struct Totals {
    done: AtomicUsize,
    takeovers: AtomicUsize,
    files: AtomicUsize,
    moments: AtomicUsize,
    pairs: AtomicUsize,
    stuck: AtomicUsize,
}

impl Totals {
    /// Name, count, and whether it must be 0.
    fn all(&self) -> [(&str, usize, bool); 6] {
        [
            ("done", self.done.load(SeqCst), false),
            ("takeovers", self.takeovers.load(SeqCst), false),
            ("files-taken-over", self.files.load(SeqCst), false),
            ("two-on-one-address", self.moments.load(SeqCst), true),
            ("two-exclusive-opens", self.pairs.load(SeqCst), true),
            ("not-healthy-again", self.stuck.load(SeqCst), true),
        ]
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.all().map(|(name, count, _)| format!("{name} {count}")).join(", "))
    }
}

pub(super) fn run(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    let peer = options.has(Who::Tuned).then(control).transpose()?;
    let ours = options.has(Who::Tierce).then(|| many(options)).transpose()?;
    for (n, (name, _, never)) in Totals::default().all().into_iter().enumerate() {
        let [ours, peer] = [&ours, &peer].map(|totals| Some(totals.as_ref()?.all()[n].1 as f64));
        let bar = ours.and(never.then_some(0.0));
        table.row(format!("freezes.{name}"), "count", ours, peer).bar(bar);
    }
    Ok(())
}

/// Shows that both detectors fire with stock CTDB.
fn control() -> anyhow::Result<Totals> {
    let totals = Totals::default();
    let freeze = Freeze { after_leader: 1, whom: Whom::Ctdbd, length: LONGEST };
    let plan = std::iter::once(freeze).inspect(|_| sleep(CALM));
    on_cluster(&Samba::start(Kind::Tuned)?, plan, &totals)?;
    let fired = totals.moments.load(SeqCst) > 0 && totals.pairs.load(SeqCst) > 0;
    ensure!(fired, "a detector has found nothing with stock CTDB: {totals}");
    Ok(totals)
}

fn many(options: &Options) -> anyhow::Result<Totals> {
    let seed = options.seed.unwrap_or_else(Random::any_seed);
    eprintln!("again with: --seed {seed}");
    let (totals, begun, mut random) = (Totals::default(), AtomicUsize::new(0), Random::new(seed));
    let all: Vec<_> = (0..options.freezes).map(|_| Freeze::random(&mut random)).collect();
    let job = || -> anyhow::Result<()> {
        while begun.load(SeqCst) < all.len() {
            let plan = std::iter::from_fn(|| all.get(begun.fetch_add(1, SeqCst)).copied());
            let samba = Samba::start(Kind::Tierce).inspect_err(|e| eprintln!("{e}"))?;
            if let Err(e) = on_cluster(&samba, plan, &totals) {
                totals.stuck.fetch_add(1, SeqCst);
                eprintln!("{e:#}\nlogs: {}; a new cluster goes on", samba.keep_logs()?.display());
            }
        }
        Ok(())
    };
    scope(|threads| {
        let jobs: Vec<_> = (0..options.jobs).map(|_| threads.spawn(job)).collect();
        jobs.into_iter().try_for_each(|job| job.join().ok().context("a job has panicked")?)
    })?;
    Ok(totals)
}

fn on_cluster(
    samba: &Samba,
    mut plan: impl Iterator<Item = Freeze>,
    totals: &Totals,
) -> anyhow::Result<()> {
    let (heads, over) = (samba.heads(), &AtomicBool::new(false));
    let (mut echo, duels) = (Echo::new(heads, NODES)?, <[Duel; NODES]>::default());
    // For each address, one bit for each node that has answered on it since the freeze began.
    let (answered, moments) = (<[AtomicUsize; NODES]>::default(), AtomicUsize::new(0));
    let ((sender, new), mut taken) = (channel(), Vec::<Taken>::new());
    let mut leader = samba.healthy()?;
    scope(|threads| {
        threads.spawn(|| {
            let mut before = false;
            while !over.load(SeqCst) {
                let now = echo.twice();
                moments.fetch_add(usize::from(now && !before), SeqCst);
                before = now;
                for (bits, nodes) in answered.iter().zip(echo.last()) {
                    bits.fetch_or(nodes.iter().map(|n| 1 << n).sum(), SeqCst);
                }
            }
        });
        for (n, duel) in duels.iter().enumerate() {
            let sender = &sender;
            threads.spawn(move || heads.window(n).with(|| duel.run((heads, n), over, sender)));
        }
        let done = plan.try_for_each(|freeze| {
            let (victim, begun) = ((leader + freeze.after_leader) % NODES, Instant::now());
            let mut act = || -> tierce_rig::Result<()> {
                samba.wait("a client writes", || duels[victim].is_armed().then_some(()))?;
                for bits in &answered {
                    bits.store(0, SeqCst);
                }
                samba.signal(victim, freeze.whom, SIGSTOP);
                duels[victim].contested.store(true, SeqCst);
                sleep(freeze.length);
                samba.signal(victim, Whom::All, SIGCONT);
                totals.done.fetch_add(1, SeqCst);
                sleep(AFTER);
                leader = samba.healthy()?;
                Ok(())
            };
            let healthy = act();
            duels[victim].contested.store(false, SeqCst);
            let moved = answered.iter().any(|bits| bits.load(SeqCst).count_ones() > 1);
            totals.takeovers.fetch_add(moved.into(), SeqCst);
            for file in new.try_iter() {
                totals.files.fetch_add(1, SeqCst);
                taken.push(file);
            }
            let pairs = taken.extract_if(.., |file| file.is_damaged()).count();
            let moments = moments.swap(0, SeqCst);
            totals.pairs.fetch_add(pairs, SeqCst);
            totals.moments.fetch_add(moments, SeqCst);
            let (Freeze { whom, length, .. }, took) = (freeze, begun.elapsed());
            eprintln!("  {whom:?} of node {victim} for {length:.1?} ({took:.0?} in all): {totals}");
            if pairs + moments > 0 {
                eprintln!("  a detector has fired; logs: {}", samba.keep_logs()?.display());
            }
            Ok(healthy?)
        });
        over.store(true, SeqCst);
        done
    })
}
