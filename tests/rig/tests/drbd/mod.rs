//! Faults on a DRBD pair in guests. After each fault and its repair, both disks must be equal, pass
//! `e2fsck`, and have every acknowledged write.

mod pair;

use std::time::Duration;

use tierce_rig::guest::can_run_guests;
use tierce_rig::{MonoTime, Random};
use tierce_tests::wait::Wait;

use self::pair::Route::{Arbitrator, OtherAgent, Replication};
use self::pair::{DiskPair, SITES, lease};

const DEGRADED_STATUS_LIMIT: Duration = Duration::from_secs(3);
/// A piece of the long run starts no further fault after this time.
const RANDOM_RUN_TIME_LIMIT: Duration = Duration::from_mins(35);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    PlannedMove,
    /// DRBD's link fails between the unmount and the demotion.
    ReplicationCutDuringMove,
    PrimaryPower,
    StandbyPower,
    BothPower,
    PrimaryIsolated,
    StandbyIsolated,
    ReplicationCut,
    ArbitratorCut,
    /// DRBD's link stays up.
    PrimaryAgentCut,
    ReplicationCutThenPrimaryPower,
    PrimaryDisk,
    StandbyDisk,
    /// The standby's disk is away while the primary cannot tell the ledger, and then the primary
    /// loses its power.
    UnreportedStandbyDisk,
    PrimaryAgentFrozen,
    StandbyAgentFrozen,
    SourcePowerDuringResync,
    TargetPowerDuringResync,
    PromotionByHand,
    /// DRBD's link fails while its file has no handler.
    MissingHandler,
    /// Loses writes on purpose, so it is not among the random faults.
    AcceptedLoss,
}

const RANDOM_FAULTS: [Fault; 17] = [
    Fault::PrimaryPower,
    Fault::StandbyPower,
    Fault::BothPower,
    Fault::PrimaryIsolated,
    Fault::StandbyIsolated,
    Fault::ReplicationCut,
    Fault::ArbitratorCut,
    Fault::PrimaryAgentCut,
    Fault::ReplicationCutThenPrimaryPower,
    Fault::PrimaryDisk,
    Fault::StandbyDisk,
    Fault::UnreportedStandbyDisk,
    Fault::PrimaryAgentFrozen,
    Fault::StandbyAgentFrozen,
    Fault::SourcePowerDuringResync,
    Fault::TargetPowerDuringResync,
    Fault::PromotionByHand,
];

/// Keeps only the faults in `TIERCE_FAULTS`, such as `BothPower,PrimaryDisk`, if it is set.
fn select_faults(faults: impl IntoIterator<Item = Fault>) -> Vec<Fault> {
    let list = std::env::var("TIERCE_FAULTS").ok();
    let is_listed = |fault: &Fault| {
        list.as_ref().is_none_or(|list| list.split(',').any(|name| name == format!("{fault:?}")))
    };
    faults.into_iter().filter(is_listed).collect()
}

fn takeover_limit() -> Duration {
    lease() + Duration::from_secs(5)
}

struct FaultRun {
    pair: DiskPair,
    random: Random,
    primary: usize,
    /// The times that were too long. They fail the test at its end, so that a slow host does not
    /// hide what later faults do to the data.
    missed_limits: Vec<String>,
}

impl FaultRun {
    fn start(pair: DiskPair, seed: u64) -> Self {
        pair.start_agents_and_grant();
        let primary = pair.wait_until_healthy();
        let lacks_peer = |(.., line): &(_, _, String)| line.contains("no other site has a copy");
        assert!(!pair.console_lines().iter().any(lacks_peer), "the first probe must know the peer");
        Self { pair, random: Random::new(seed), primary, missed_limits: Vec::new() }
    }

    fn record_time(&mut self, what: &str, time: Duration, limit: Duration) {
        println!("  {what} after {:.1} s", time.as_secs_f64());
        if time > limit {
            self.pair.print_console_tail(100);
            self.missed_limits.push(format!("{what} after {time:.1?}"));
        }
    }

    fn expect_takeover(&mut self, start: MonoTime) {
        let write = self.pair.wait_for_write(Some(1 - self.primary), start);
        self.record_time("takeover", write.at.duration_since(start), takeover_limit());
    }

    /// Waits for longer than a takeover needs, and returns the standby's status.
    fn expect_no_takeover(&self) -> String {
        let standby = 1 - self.primary;
        let is_promoted = || self.pair.run(standby, "cat /proc/drbd").contains("ro:Primary");
        let wait = Wait::new("a takeover", takeover_limit()).with_interval(Duration::from_secs(2));
        assert!(wait.try_until(is_promoted).is_err(), "a stale disk has taken over");
        self.pair.try_run(standby, "tierce status").1
    }

    /// Expects a degraded status soon after DRBD's notice, and then further writes.
    fn expect_primary_to_go_on_alone(&mut self) {
        let measure = "while [ $(grep -c UpToDate/UpToDate /proc/drbd) = 2 ]; do sleep 0.1; done
            read -r start _ </proc/uptime
            while tierce status --check >/dev/null; do :; done
            read -r end _ </proc/uptime; echo $start $end";
        let times = self.pair.run(self.primary, measure);
        let times: Vec<f64> = times.split(' ').map(|time| time.parse().unwrap()).collect();
        let delay = Duration::from_secs_f64(times[1] - times[0]);
        self.record_time("degraded", delay, DEGRADED_STATUS_LIMIT);
        self.pair.wait_for_write(Some(self.primary), MonoTime::now() + Duration::from_secs(1));
    }

    /// Like a write error, a forced detach leaves DRBD's metadata as it was.
    fn fail_disk(&mut self, site: usize) {
        let volumes = self.random.pick(&["r0", "r0/0", "r0/99"]);
        self.pair.run(site, &format!("drbdadm detach --force {volumes}"));
    }

    fn restore_disk(&self, site: usize) {
        self.pair.run(site, "drbdadm adjust r0");
    }

    fn signal_agent(&self, site: usize, signal: &str) {
        self.pair.try_run(site, &format!("kill -{signal} $(pidof tierce-agent)"));
    }

    fn set_resync_rate(&self, site: usize, rate: &str) {
        self.pair.run(site, &format!("drbdsetup disk-options 0 --resync-rate={rate}"));
    }

    fn start_slow_resync(&mut self) {
        let (primary, standby) = (self.primary, 1 - self.primary);
        self.pair.cut(primary, &[Replication]);
        self.expect_primary_to_go_on_alone();
        // At a connect, each side can take the other's rate.
        (0..2).for_each(|site| self.set_resync_rate(site, "250k"));
        self.pair.run(primary, "dd if=/dev/urandom of=/mnt/bulk bs=1M count=4 conv=fsync");
        self.pair.repair();
        self.pair.wait_for_output(standby, "cat /proc/drbd", "0: cs:SyncTarget");
    }

    fn reseed(&self, site: usize) {
        self.pair.wait_for_output(site, "tierce status", "tierce tickets reseed files");
        self.pair.wait_for_output(site, "tierce tickets reseed files --yes", "is saved in");
        self.pair.run(site, "cd /var/lib/tierce-drbd; ls r0.saved-*/volume-0.img && rm -r r0.*");
    }

    fn inject(&mut self, fault: Fault) {
        let (primary, standby, start) = (self.primary, 1 - self.primary, MonoTime::now());
        match fault {
            Fault::PlannedMove => {
                let command = format!("tierce tickets move files --to {} --yes", SITES[standby]);
                self.pair.run(primary, &command);
                let write = self.pair.wait_for_write(Some(standby), start);
                self.record_time("move", write.at.duration_since(start), lease());
            }
            Fault::ReplicationCutDuringMove => {
                let cut = DiskPair::cut_command(primary, &[Replication]);
                self.pair.run(primary, &format!("echo 'rm $0; {cut}' >/run/after-unmount"));
                let command = format!("tierce tickets move files --to {} --yes", SITES[standby]);
                self.pair.try_run(primary, &command);
                self.pair.wait_for_write(Some(primary), MonoTime::now());
            }
            Fault::PrimaryPower => {
                self.pair.power_off(primary);
                self.expect_takeover(start);
            }
            Fault::StandbyPower => {
                self.pair.power_off(standby);
                self.expect_primary_to_go_on_alone();
            }
            Fault::BothPower => (0..2).for_each(|site| self.pair.power_off(site)),
            Fault::PrimaryIsolated => {
                self.pair.cut(primary, &[OtherAgent, Arbitrator, Replication]);
                self.expect_takeover(start);
                let reset = self.pair.guest(primary).wait_for_exit(Duration::ZERO);
                assert!(reset.is_some(), "the frozen primary was not reset before the takeover");
            }
            Fault::StandbyIsolated => {
                self.pair.cut(standby, &[OtherAgent, Arbitrator, Replication]);
                self.expect_primary_to_go_on_alone();
            }
            Fault::ReplicationCut => {
                self.pair.cut(self.random.index(2), &[Replication]);
                self.expect_primary_to_go_on_alone();
            }
            Fault::MissingHandler => {
                self.pair.run(primary, "cp /etc/drbd.conf /tmp; sed -i /handlers/d /etc/drbd.conf");
                self.pair.cut(primary, &[Replication]);
                self.pair.wait_for_output(primary, "dmesg", "fence-peer helper broken");
                self.pair.wait_for_write(Some(primary), MonoTime::now());
                self.pair.run(primary, "cp /tmp/drbd.conf /etc");
            }
            Fault::ArbitratorCut => {
                self.pair.cut(self.random.index(2), &[Arbitrator]);
                self.pair.wait_for_write(Some(primary), start + lease());
            }
            Fault::PrimaryAgentCut => {
                self.pair.cut(primary, &[OtherAgent, Arbitrator]);
                self.expect_takeover(start);
            }
            Fault::ReplicationCutThenPrimaryPower | Fault::AcceptedLoss => {
                self.pair.cut(primary, &[Replication]);
                self.expect_primary_to_go_on_alone();
                self.pair.power_off(primary);
                let status = self.expect_no_takeover();
                assert!(status.contains("--accept-loss since:"), "{status}");
                if fault == Fault::AcceptedLoss {
                    let lost = self.pair.acknowledgements().into_iter().filter(|w| w.at > start);
                    self.pair.abandoned_writes.extend(lost.map(|write| write.id));
                    let time = status.split("since:").nth(1).unwrap().split_whitespace().next();
                    let grant = format!("tierce tickets grant files --yes --to {}", SITES[standby]);
                    self.pair
                        .run(standby, &format!("{grant} --accept-loss since:{}", time.unwrap()));
                    self.pair.repair();
                    self.reseed(primary);
                }
            }
            Fault::PrimaryDisk => {
                self.fail_disk(primary);
                self.expect_takeover(start);
                self.restore_disk(primary);
            }
            Fault::StandbyDisk => {
                self.fail_disk(standby);
                self.expect_primary_to_go_on_alone();
                self.pair.wait_for_output(standby, "tierce status", "drbdadm adjust r0");
                self.restore_disk(standby);
            }
            Fault::UnreportedStandbyDisk => {
                self.pair.cut(primary, &[OtherAgent, Arbitrator]);
                self.pair.run(standby, "drbdadm detach --force r0");
                self.pair.wait_for_write(Some(primary), MonoTime::now() + Duration::from_secs(1));
                self.pair.power_off(primary);
                self.pair.wait_for_output(standby, "cat /proc/drbd", "cs:WFConnection");
                self.restore_disk(standby);
                let status = self.expect_no_takeover();
                assert!(status.contains("--accept-loss any"), "{status}");
            }
            Fault::PrimaryAgentFrozen => {
                self.signal_agent(primary, "STOP");
                self.expect_takeover(start);
                self.signal_agent(primary, "CONT");
            }
            Fault::StandbyAgentFrozen => {
                self.signal_agent(standby, "STOP");
                self.pair.wait_for_write(Some(primary), start + takeover_limit());
                self.signal_agent(standby, "CONT");
            }
            Fault::SourcePowerDuringResync => {
                self.start_slow_resync();
                self.pair.power_off(primary);
                self.expect_no_takeover();
                self.set_resync_rate(standby, "50M");
            }
            Fault::TargetPowerDuringResync => {
                self.start_slow_resync();
                self.pair.power_off(standby);
                self.pair.wait_for_write(Some(primary), MonoTime::now() + Duration::from_secs(8));
                self.set_resync_rate(primary, "50M");
            }
            Fault::PromotionByHand => {
                self.pair.cut(primary, &[Replication]);
                self.expect_primary_to_go_on_alone();
                self.pair.wait_for_output(standby, "cat /proc/drbd", "cs:WFConnection");
                assert_ne!(self.pair.try_run(standby, "drbdadm primary r0").0, 0);
                let damage = "dd if=/dev/zero of=/dev/drbd0 bs=64k count=1 conv=fsync";
                self.pair.try_run(standby, &format!("drbdadm primary --force r0; {damage}"));
                self.pair.wait_for_output(standby, "drbdadm role r0", "Secondary/Unknown\nSec");
                self.pair.repair();
                self.reseed(standby);
            }
        }
    }

    fn inject_and_verify(&mut self, fault: Fault) {
        let start = MonoTime::now();
        println!("{start} {fault:?}, while {} serves", SITES[self.primary]);
        self.inject(fault);
        self.pair.repair();
        self.primary = self.pair.wait_until_healthy();
        let write_count = self.pair.verify_disks(self.primary);
        let mut lines = self.pair.console_lines().into_iter();
        let has_split_brain = lines.any(|(at, _, line)| at > start && line.contains("Split-Brain"));
        let is_by_operator = matches!(fault, Fault::PromotionByHand | Fault::AcceptedLoss);
        assert!(is_by_operator || !has_split_brain, "DRBD reports a split brain");
        // Each mount has its own prefix. Its writes must all precede those of the next mount.
        let writes = self.pair.acknowledgements();
        let mut mounts: Vec<_> = writes.iter().map(|write| write.id.split('-').next()).collect();
        mounts.dedup();
        let overlaps = mounts.iter().enumerate().any(|(n, mount)| mounts[..n].contains(mount));
        assert!(!overlaps, "both sites have acknowledged writes at the same time");
        let seconds = MonoTime::now().duration_since(start).as_secs();
        println!("  verified {fault:?} in {seconds} s; {write_count} writes so far");
    }

    fn finish(self) {
        let Self { pair, missed_limits, .. } = self;
        drop(pair);
        assert!(missed_limits.is_empty(), "too slow: {missed_limits:?}");
    }
}

fn expect_refusals_of_unsafe_settings(pair: &DiskPair) {
    pair.run(0, "tierce config check");
    for (change, undo, expected) in [
        ("sed -i 's/protocol C/protocol A/' /etc/drbd.conf", "", "net { protocol C; }"),
        ("sed -i /handlers/d /etc/drbd.conf", "", "tierce-driver drbd-fence-peer"),
        (
            "drbdsetup disk-options 0 --fencing=dont-care",
            "drbdadm adjust r0",
            "fencing resource-and-stonith",
        ),
        (
            "echo x | dd of=/dev/vdc conv=fsync",
            "dd if=/dev/zero of=/dev/vdc count=1 conv=fsync",
            "not a stamp",
        ),
    ] {
        pair.run(0, &format!("cp /etc/drbd.conf /tmp; {change}"));
        for command in ["tierce config check", "tierce doctor"] {
            let (status, output) = pair.try_run(0, command);
            let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(status != 0 && output.contains(expected), "{change}: {output}");
        }
        pair.run(0, &format!("cp /tmp/drbd.conf /etc; {undo}"));
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn guests_with_drbd_survive_fixed_faults() {
    if !can_run_guests() {
        return;
    }
    let pair = DiskPair::new();
    expect_refusals_of_unsafe_settings(&pair);
    let mut run = FaultRun::start(pair, 0);
    run.pair.run(1, "drbdsetup disk-options 0 --fencing=dont-care");
    run.pair.wait_for_output(0, "tierce status", "fencing resource-and-stonith");
    run.pair.run(1, "drbdadm adjust r0");
    run.pair.wait_until_healthy();
    run.pair.run(0, "echo typo >>/etc/drbd.conf");
    let status = run.pair.wait_for_output(0, "tierce status", "drbdadm dump");
    assert!(!status.contains("not synchronous"), "{status}");
    run.pair.run(0, "sed -i /typo/d /etc/drbd.conf");
    run.pair.wait_until_healthy();
    for fault in select_faults([
        Fault::PlannedMove,
        Fault::PrimaryIsolated,
        Fault::ReplicationCutThenPrimaryPower,
        Fault::UnreportedStandbyDisk,
        Fault::PrimaryDisk,
        Fault::MissingHandler,
        Fault::ReplicationCutDuringMove,
        Fault::AcceptedLoss,
    ]) {
        run.inject_and_verify(fault);
    }
    run.finish();
}

/// Injects each kind of fault once, in an order and at moments that `TIERCE_SEED` decides.
#[test]
#[ignore = "by hand: tests/run long drbd-1"]
fn drbd_survives_random_faults() {
    if !can_run_guests() {
        return;
    }
    let seed = crate::early::env_u64("TIERCE_SEED").unwrap_or_else(Random::fresh_seed);
    println!("TIERCE_SEED={seed}");
    let (start, mut remaining) = (MonoTime::now(), select_faults(RANDOM_FAULTS));
    let mut run = FaultRun::start(DiskPair::new(), seed);
    while !remaining.is_empty() {
        let elapsed = MonoTime::now().duration_since(start);
        assert!(elapsed < RANDOM_RUN_TIME_LIMIT, "no time is left for {remaining:?}");
        let delay = run.random.duration_up_to(Duration::from_secs(5));
        run.pair.wait_for_write(None, MonoTime::now() + delay);
        let fault = remaining.swap_remove(run.random.index(remaining.len()));
        run.inject_and_verify(fault);
    }
    run.finish();
}
