//! Runs clusters side by side on an overloaded host, where no site fails.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tierce_rig::client_lan::ServiceKind;
use tierce_rig::net::Namespace;
use tierce_rig::tierce::{DEFAULT_MEMBER_PORT, LeasePreset, TwoSiteOptions, TwoSiteRig};
use tierce_rig::{ChildProcess, Machine, Programs, Random, create_temp_dir};

use super::cluster::{Cluster, Disruptions};
use super::products::Setup;
use super::{Context, map_concurrently};
use crate::table::{Table, to_ms};

const BUSY_PROCESS_COUNT: usize = 40;
const FREEZE_DURATION: Duration = Duration::from_secs(10);
const LOSS_PROBABILITY: f64 = 0.01;
/// The members whose disks freeze in successive rounds. Member 0 holds the ticket.
const FREEZE_ROTATION: [&[usize]; 5] = [&[0], &[0, 1, 2], &[2], &[0], &[1]];
/// The candidates for the shortest lease that holds, in ascending order.
const SHORT_LEASES: [LeasePreset; 4] = [
    LeasePreset::DEDICATED,
    LeasePreset {
        promise: Duration::from_millis(500),
        timing_overrides: &[("promise", "500ms"), ("renew-every", "40ms"), ("election", "330ms")],
        ..LeasePreset::DEDICATED
    },
    LeasePreset {
        promise: Duration::from_millis(800),
        timing_overrides: &[("promise", "800ms"), ("renew-every", "60ms"), ("election", "530ms")],
        ..LeasePreset::DEDICATED
    },
    LeasePreset {
        promise: Duration::from_millis(1_500),
        timing_overrides: &[("promise", "1500ms"), ("renew-every", "100ms"), ("election", "1s")],
        ..LeasePreset::DEDICATED
    },
];

pub(super) fn run(context: &Context, table: &mut Table) -> Result<()> {
    let setup = Setup::new(context, "soak.lan", LeasePreset::LAN);
    let options = setup.tierce_options(ServiceKind::Contained);
    let mut rig = TwoSiteRig::start(TwoSiteOptions { has_private_disks: true, ..options })?;
    rebind_nat(&rig, 0)?;
    // Ends the connections from before the NAT existed.
    rig.restart_daemon(0)?;
    let mut lan = setup.grant_ticket(rig, ServiceKind::Contained)?;
    let mut booth = setup.start_booth()?;
    let min_lease = Duration::from_millis(context.options.min_lease);
    let mut leases = vec![LeasePreset::METRO_FAST];
    leases.extend(SHORT_LEASES.into_iter().filter(|lease| lease.promise >= min_lease));
    let mut pairs = map_concurrently(leases.clone(), |lease| -> Result<[Box<Cluster>; 2]> {
        let setup = Setup::new(context, figure_name(&lease), lease);
        Ok([setup.start_tierce(ServiceKind::AddressOnly)?, setup.start_keepalived()?])
    })?;
    for net in [lan.product.rig.net(), booth.product.net()] {
        net.update_all_rules(|rule| rule.loss_probability = LOSS_PROBABILITY);
    }
    let mut others: Vec<_> = pairs.iter_mut().flatten().chain([&mut booth]).collect();
    lan.start_counting()?;
    map_concurrently(&mut others, |cluster| cluster.start_counting())?;

    let mut load = HostLoad::start()?;
    let mut random = context.testbed.seeded_rng(0);
    let (started_at, mut round) = (Instant::now(), 0);
    while started_at.elapsed() < Duration::from_mins(context.options.minutes) {
        inject_faults(&lan.product.rig, round, &mut random)?;
        round += 1;
        load.ensure_running()?;
        lan.update_disruptions();
        let counts = map_concurrently(&mut others, |cluster| {
            cluster.update_disruptions();
            let name = cluster.name.trim_start_matches("soak.");
            Ok(format!("{name} {}", cluster.disruptions.false_failovers()))
        })?;
        let (seconds, counts) = (started_at.elapsed().as_secs(), counts.join(", "));
        eprintln!("soak: {seconds} s: lan: {}; false failovers: {counts}", lan.disruptions);
    }
    let seconds = started_at.elapsed().as_secs();
    drop(load);

    let note = format!("{seconds} s, {round} freezes, {} rebindings", 2 * round);
    lan.disruptions.add_rows(table, "soak.lan", booth.disruptions, &note);
    let totals = pairs.iter().map(|[ours, peer]| [ours.disruptions, peer.disruptions]);
    add_keepalived_rows(table, &leases, &totals.collect::<Vec<_>>());
    // A member that has died or lost its connections for good must fail the run too.
    lan.wait_for_holder()?;
    pairs.iter().try_for_each(|[tierce, _]| tierce.wait_for_holder().map(drop))
}

fn figure_name(lease: &LeasePreset) -> String {
    format!("soak.{}-{}ms", lease.timing_profile, lease.promise.as_millis())
}

/// `totals` has Tierce's and keepalived's counts for each of `leases`. The first is `metro-fast`.
fn add_keepalived_rows(table: &mut Table, leases: &[LeasePreset], totals: &[[Disruptions; 2]]) {
    for (lease, pair) in leases.iter().zip(totals) {
        let [ours, peer] = pair.map(|total| total.false_failovers() as f64);
        table
            .add_row(figure_name(lease) + ".false-failovers", "count", ours, peer)
            .set_limit((*lease == LeasePreset::METRO_FAST).then_some(peer))
            .set_note(format!("keepalived; Tierce: {}", pair[0]));
    }
    // A lease that held while a longer one failed was only lucky.
    let [ours, peer] = [0, 1].map(|product| {
        let descending = leases[1..].iter().zip(&totals[1..]).rev();
        let held = descending.take_while(|(_, pair)| pair[product].false_failovers() == 0);
        held.last().map(|(lease, _)| to_ms(lease.promise))
    });
    table.add_row("soak.shortest-lease-held", "ms", ours, peer).set_note("keepalived");
}

/// Freezes disks once, and rebinds the NAT during and after the freeze. Takes about 25 s.
fn inject_faults(rig: &TwoSiteRig, round: usize, random: &mut Random) -> Result<()> {
    let promise = rig.options().lease.promise;
    let members = FREEZE_ROTATION[round % FREEZE_ROTATION.len()].iter();
    let disks: Vec<_> = members.filter_map(|member| rig.disk(*member)).collect();
    let rebind_delay = random.duration_up_to(FREEZE_DURATION);
    // Each disk has its own thread, so that a slow freeze or rebinding prolongs no other freeze.
    map_concurrently(disks.into_iter().map(Some).chain([None]), |disk| {
        let Some(disk) = disk else {
            sleep(rebind_delay);
            return rebind_nat(rig, 2 * round + 1);
        };
        disk.freeze()?;
        sleep(FREEZE_DURATION);
        disk.thaw();
        Ok(())
    })?;
    sleep(promise + random.duration_up_to(promise));
    rebind_nat(rig, 2 * round + 2)?;
    sleep(promise);
    Ok(())
}

/// Gives member 0 a new outer port, and drops all datagrams for its other ports.
fn rebind_nat(rig: &TwoSiteRig, binding_number: usize) -> Result<()> {
    let (inner, outer) = (DEFAULT_MEMBER_PORT, 20_000 + binding_number % 10_000);
    let interface = tierce_rig::limits::TUN_INTERFACE;
    let mut nft = Command::new("nft");
    nft.arg(format!(
        "add table ip rebinding
        delete table ip rebinding
        table ip rebinding {{
            chain inbound {{
                type filter hook prerouting priority -300
                iifname {interface} udp dport != {outer} drop
                iifname {interface} udp dport set {inner}
            }}
            chain outbound {{
                type filter hook postrouting priority 300
                udp sport {inner} udp sport set {outer}
            }}
        }}"
    ));
    // `Machine::run` would fork, which stalls all switches of this process.
    let status = rig.net().namespace(0).run_inside(|| nft.status())?.context("running nft")?;
    ensure!(status.success(), "nft could not rebind the NAT");
    Ok(())
}

/// Busy loops and a disk writer. They run on a machine, so that they end with this process. They
/// share the daemons' session and cgroup, so that group scheduling does not shield the daemons.
struct HostLoad {
    writer: ChildProcess,
    _machine: Machine,
    _dir: TempDir,
}

impl HostLoad {
    fn start() -> Result<Self> {
        const WRITER: &str =
            "while dd if=/dev/zero of=\"$0\" bs=1M count=256 conv=fsync status=none; do :; done";
        let tool = Programs::locate()?.rig_tool_path()?;
        let machine = Machine::new("load", &tool, &Namespace::new()?.into())?;
        let dir = create_temp_dir("load-")?;
        // At the priority of the busy loops, the writer could not keep the disk busy.
        let script = format!(
            "for _ in $(seq {BUSY_PROCESS_COUNT}); do while :; do :; done & done
            exec nice -n -10 sh -c '{WRITER}' \"$0\""
        );
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).arg(dir.path().join("filler"));
        // The machine's own thread starts the load, and keeps its priority.
        tierce_rig::shield_from_load()?;
        let writer = machine.start_process("load", shell, &dir.path().join("log"))?;
        Ok(Self { writer, _machine: machine, _dir: dir })
    }

    fn ensure_running(&mut self) -> Result<()> {
        let is_running = self.writer.exit_status().is_none();
        ensure!(is_running, "the disk writer has ended; check that the disk has free space");
        Ok(())
    }
}
