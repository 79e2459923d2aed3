//! Freezes nodes at random, while checking for duplicate addresses and duplicate exclusive opens.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use tierce_rig::Random;
use tierce_rig::samba::{AddressPinger, CtdbSetup, NODES_PER_SITE, SambaCluster, SignalTarget};

use super::exclusive_open::{ExclusiveOpenProbe, FileSnapshot};
use super::{CTDB_RECOVERY_COOLDOWN, ClusterVariant, Options};
use crate::table::Table;

const MAX_FREEZE_DURATION: Duration = Duration::from_secs(8);
/// Gives a thawed node time to misbehave before the next freeze.
const POST_THAW_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
struct Freeze {
    /// The index of the node to freeze is the index of CTDB's leader plus this offset, modulo
    /// `NODES_PER_SITE`.
    victim_offset_from_leader: usize,
    target: SignalTarget,
    duration: Duration,
}

impl Freeze {
    /// Three quarters of the freezes last under 400 ms, because longer ones can get the node
    /// evicted, and rejoining takes many seconds. A fifth last 0.4 to 4 s, so that they can end in
    /// the middle of the takeover.
    fn random(random: &mut Random) -> Self {
        let mut below = |n: u64| random.next_u64() % n;
        let (min_ms, max_ms) = match below(20) {
            0..15 => (50, 400),
            15..19 => (400, 4_000),
            _ => (4_000, MAX_FREEZE_DURATION.as_millis() as u64),
        };
        Self {
            victim_offset_from_leader: [0, 0, 1, 2][below(4) as usize],
            target: [
                SignalTarget::Ctdbd,
                SignalTarget::Samba,
                SignalTarget::TierceNode,
                SignalTarget::All,
            ][below(4) as usize],
            duration: Duration::from_millis(min_ms + below(max_ms - min_ms)),
        }
    }
}

/// Event counts, summed over all clusters of one variant that run in parallel.
#[derive(Default)]
struct FreezeCounters {
    freezes: AtomicUsize,
    address_takeovers: AtomicUsize,
    files_taken_over: AtomicUsize,
    address_conflicts: AtomicUsize,
    duplicate_exclusive_opens: AtomicUsize,
    failed_recoveries: AtomicUsize,
}

impl FreezeCounters {
    /// Each entry is (row name, count, must be zero).
    fn table_rows(&self) -> [(&str, usize, bool); 6] {
        [
            ("done", self.freezes.load(SeqCst), false),
            ("takeovers", self.address_takeovers.load(SeqCst), false),
            ("files-taken-over", self.files_taken_over.load(SeqCst), false),
            ("two-on-one-address", self.address_conflicts.load(SeqCst), true),
            ("two-exclusive-opens", self.duplicate_exclusive_opens.load(SeqCst), true),
            ("not-healthy-again", self.failed_recoveries.load(SeqCst), true),
        ]
    }
}

impl fmt::Display for FreezeCounters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.table_rows().map(|(name, count, _)| format!("{name} {count}")).join(", "))
    }
}

pub(super) fn run(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    let peer = options
        .is_variant_selected(ClusterVariant::Tuned)
        .then(run_positive_control)
        .transpose()?;
    let ours = options
        .is_variant_selected(ClusterVariant::Tierce)
        .then(|| run_random_freezes(options))
        .transpose()?;
    for (n, (name, _, must_be_zero)) in
        FreezeCounters::default().table_rows().into_iter().enumerate()
    {
        let [ours, peer] =
            [&ours, &peer].map(|counters| Some(counters.as_ref()?.table_rows()[n].1 as f64));
        let limit = ours.and(must_be_zero.then_some(0.0));
        table.add_row(format!("freezes.{name}"), "count", ours, peer).set_limit(limit);
    }
    Ok(())
}

/// Freezes a node of stock CTDB, and fails unless both a duplicate address and a duplicate
/// exclusive open are detected. This proves that the two detectors work.
fn run_positive_control() -> anyhow::Result<FreezeCounters> {
    let counters = FreezeCounters::default();
    let freeze = Freeze {
        victim_offset_from_leader: 1,
        target: SignalTarget::Ctdbd,
        duration: MAX_FREEZE_DURATION,
    };
    let plan = std::iter::once(freeze).inspect(|_| sleep(CTDB_RECOVERY_COOLDOWN));
    inject_freezes_and_count_conflicts(&SambaCluster::start(CtdbSetup::Tuned)?, plan, &counters)?;
    let fired = counters.address_conflicts.load(SeqCst) > 0
        && counters.duplicate_exclusive_opens.load(SeqCst) > 0;
    ensure!(fired, "a detector has found nothing with stock CTDB: {counters}");
    Ok(counters)
}

fn run_random_freezes(options: &Options) -> anyhow::Result<FreezeCounters> {
    let seed = options.seed.unwrap_or_else(Random::fresh_seed);
    eprintln!("to reproduce: --seed {seed}");
    let (counters, next_index, mut random) =
        (FreezeCounters::default(), AtomicUsize::new(0), Random::new(seed));
    let freezes: Vec<_> = (0..options.freezes).map(|_| Freeze::random(&mut random)).collect();
    let job = || -> anyhow::Result<()> {
        while next_index.load(SeqCst) < freezes.len() {
            let plan = std::iter::from_fn(|| freezes.get(next_index.fetch_add(1, SeqCst)).copied());
            let samba = SambaCluster::start(CtdbSetup::Tierce).inspect_err(|e| eprintln!("{e}"))?;
            if let Err(e) = inject_freezes_and_count_conflicts(&samba, plan, &counters) {
                counters.failed_recoveries.fetch_add(1, SeqCst);
                eprintln!("{e:#}\nlogs: {}; using a new cluster", samba.preserve_logs()?.display());
            }
        }
        Ok(())
    };
    scope(|threads| {
        let jobs: Vec<_> = (0..options.jobs).map(|_| threads.spawn(job)).collect();
        jobs.into_iter().try_for_each(|job| job.join().ok().context("a job has panicked")?)
    })?;
    Ok(counters)
}

fn inject_freezes_and_count_conflicts(
    samba: &SambaCluster,
    mut plan: impl Iterator<Item = Freeze>,
    counters: &FreezeCounters,
) -> anyhow::Result<()> {
    let (servers, finished) = (samba.file_servers(), &AtomicBool::new(false));
    let (mut pinger, probes) = (
        AddressPinger::new(servers, NODES_PER_SITE)?,
        <[ExclusiveOpenProbe; NODES_PER_SITE]>::default(),
    );
    // For each address, one bit for each node that has answered on it since the freeze began.
    let (responders, conflicts) = (<[AtomicUsize; NODES_PER_SITE]>::default(), AtomicUsize::new(0));
    let ((sender, receiver), mut snapshots) = (channel(), Vec::<FileSnapshot>::new());
    let mut leader = samba.wait_until_healthy()?;
    scope(|threads| {
        threads.spawn(|| {
            let mut had_conflict = false;
            while !finished.load(SeqCst) {
                let has_conflict = pinger.detect_duplicate_address();
                conflicts.fetch_add(usize::from(has_conflict && !had_conflict), SeqCst);
                had_conflict = has_conflict;
                for (bits, nodes) in responders.iter().zip(pinger.last_responders()) {
                    bits.fetch_or(nodes.iter().map(|n| 1 << n).sum(), SeqCst);
                }
            }
        });
        for (n, probe) in probes.iter().enumerate() {
            let sender = &sender;
            threads.spawn(move || {
                servers
                    .static_arp_namespace(n)
                    .run_inside(|| probe.run((servers, n), finished, sender))
            });
        }
        let result = plan.try_for_each(|freeze| {
            let (victim, started_at) =
                ((leader + freeze.victim_offset_from_leader) % NODES_PER_SITE, Instant::now());
            let mut freeze_and_thaw = || -> tierce_rig::Result<()> {
                samba.wait_for("a client writes", || {
                    probes[victim].is_holder_writing().then_some(())
                })?;
                for bits in &responders {
                    bits.store(0, SeqCst);
                }
                samba.signal_processes(victim, freeze.target, SIGSTOP);
                probes[victim].may_rival_open_file.store(true, SeqCst);
                sleep(freeze.duration);
                samba.signal_processes(victim, SignalTarget::All, SIGCONT);
                counters.freezes.fetch_add(1, SeqCst);
                sleep(POST_THAW_DELAY);
                leader = samba.wait_until_healthy()?;
                Ok(())
            };
            let healthy = freeze_and_thaw();
            probes[victim].may_rival_open_file.store(false, SeqCst);
            let moved = responders.iter().any(|bits| bits.load(SeqCst).count_ones() > 1);
            counters.address_takeovers.fetch_add(moved.into(), SeqCst);
            for file in receiver.try_iter() {
                counters.files_taken_over.fetch_add(1, SeqCst);
                snapshots.push(file);
            }
            let double_opens = snapshots.extract_if(.., |file| file.has_changed()).count();
            let conflicts = conflicts.swap(0, SeqCst);
            counters.duplicate_exclusive_opens.fetch_add(double_opens, SeqCst);
            counters.address_conflicts.fetch_add(conflicts, SeqCst);
            let (Freeze { target, duration, .. }, elapsed) = (freeze, started_at.elapsed());
            eprintln!(
                "  {target:?} of node {victim} for {duration:.1?} ({elapsed:.0?} in all): \
                 {counters}"
            );
            if double_opens + conflicts > 0 {
                eprintln!("  a detector has fired; logs: {}", samba.preserve_logs()?.display());
            }
            Ok(healthy?)
        });
        finished.store(true, SeqCst);
        result
    })
}
