//! Attacks a cluster with replayed and forged datagrams (holes 2 and 8 in docs/evidence/holes.md).

use std::net::UdpSocket;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tierce_rig::builder::{ClusterBuilder, DaemonPlacement, MemberKind};
use tierce_rig::net::{RecordedPacket, VirtualNetwork};
use tierce_rig::tierce::{
    ARBITRATOR, DEFAULT_MEMBER_PORT, MEMBER_NAMES, OUTSIDER_INDEX, TENANT, other_site,
};
use tierce_rig::{ChildProcess, Machine, Programs, Random, Witness, booth};

use super::runner::{BOOTH_TICKET, BoothLab, TICKET, TierceLab};
use crate::fault::{POST_FAULT_OBSERVATION_TIME, sleep_ms};

const REPLAY_INTERVAL: Duration = Duration::from_millis(50);
/// Lengths of the random datagrams in bytes, from empty and truncated headers up to a full packet.
const GARBAGE_DATAGRAM_SIZES: [usize; 6] = [0, 1, 21, 48, 1_200, 1_400];

/// Injects `packets` repeatedly for `duration`. Returns the total number of injections that the
/// virtual switch accepted.
fn replay_packets(
    net: &VirtualNetwork,
    packets: &[RecordedPacket],
    duration: Duration,
    mut after_pass: impl FnMut(),
) -> usize {
    let started_at = Instant::now();
    let mut accepted = 0;
    while started_at.elapsed() < duration {
        accepted += packets.iter().filter(|p| net.switch().inject_packet(p.to, &p.bytes)).count();
        after_pass();
        std::thread::sleep(REPLAY_INTERVAL);
    }
    accepted
}

/// Records all traffic for `ms` milliseconds. Fails if there was none.
fn capture_packets(net: &VirtualNetwork, ms: u64) -> anyhow::Result<Vec<RecordedPacket>> {
    net.switch().start_recording();
    sleep_ms(ms);
    let packets = net.switch().take_recording();
    anyhow::ensure!(!packets.is_empty(), "no packets were captured for the replay");
    Ok(packets)
}

pub(crate) fn replay_responses_to_holder(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    let net = lab.cluster.net();
    let mut packets = capture_packets(net, 500)?;
    packets.retain(|p| p.to == holder);
    let before = net.switch().total_traffic();
    net.switch().update_rules(|from, _, rule| {
        rule.is_cut = from == holder;
        rule.duplicate_probability = 0.5;
        rule.reorder_probability = 0.5;
        rule.max_reorder_delay = Duration::from_millis(200);
    });
    let replayed = replay_packets(net, &packets, POST_FAULT_OBSERVATION_TIME, || {});
    let duplicated = (net.switch().total_traffic() - before).duplicated_packets;
    anyhow::ensure!(
        replayed > 0 && duplicated > 0,
        "no replayed or duplicated packets: {replayed}, {duplicated}"
    );
    Ok(format!("{replayed} packets were replayed to the holder, {duplicated} were duplicated"))
}

pub(crate) fn booth_replay_responses_to_holder(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    let net = lab.booth.net();
    // Long enough to capture a renewal, which booth sends every half lease.
    let mut packets = capture_packets(net, 700)?;
    packets.retain(|p| p.to == 0);
    net.isolate(0);
    replay_packets(net, &packets, POST_FAULT_OBSERVATION_TIME, || {});
    Ok(lab.grant_overlap())
}

/// A machine outside the cluster whose agent impersonates a member.
struct Attacker {
    machine: Machine,
    agent: Option<ChildProcess>,
    witness: Witness,
    socket: UdpSocket,
}

impl Attacker {
    /// Starts an agent with the second site's configuration. Its certificate comes from a rogue
    /// authority that has the same name as the tenant's real one.
    fn new(lab: &TierceLab) -> anyhow::Result<Self> {
        let (cluster, attacker_dir) = (&lab.cluster, lab.cluster.shared_path("stranger"));
        let programs = Programs::locate_with_required_binaries()?;
        let tool = programs.path("tierce-rig-tool")?;
        let machine = Machine::new("stranger", &tool, cluster.net().namespace(OUTSIDER_INDEX))?;
        let _ = std::fs::remove_dir_all(&attacker_dir);
        let name = MEMBER_NAMES[1];
        let forged = ClusterBuilder::new(TENANT, "lan").member(
            name,
            MemberKind::SingleMachine,
            &[] as &[std::net::SocketAddr],
        );
        forged.placement(DaemonPlacement::Machines, &attacker_dir).issue_identities()?;
        let text = std::fs::read_to_string(cluster.config_path(1)).context("a site's file")?;
        let data = |path: &std::path::Path| format!("data = \"{}\"", path.display());
        let text = text.replace(&data(&cluster.shared_path(name)), &data(&attacker_dir.join(name)));
        let witness = Witness::new(cluster.shared_path(&format!("{TICKET}-stranger.witness")));
        let log = |w: &Witness| w.log_path().display().to_string();
        let text = text.replace(&log(&cluster.witness(1, TICKET)), &log(&witness));
        let file = attacker_dir.join("agent.toml");
        std::fs::write(&file, text).context("the stranger's file")?;
        let mut run = Command::new(programs.path("tierce-agent")?);
        run.args(["run", "--config"]).arg(&file);
        let agent = machine.start_process(
            "a stranger's agent",
            run,
            &cluster.shared_path("stranger.log"),
        )?;
        let bound =
            cluster.net().namespace(OUTSIDER_INDEX).run_inside(|| UdpSocket::bind("0.0.0.0:0"))?;
        let socket = bound.context("a stranger's socket")?;
        Ok(Self { machine, agent: Some(agent), witness, socket })
    }

    /// Sends random datagrams to every member. About half of them get the first bits of a QUIC long
    /// header, so that they resemble handshake packets.
    fn send_garbage(&self, random: &mut Random) {
        for member in 0..=ARBITRATOR {
            for size in GARBAGE_DATAGRAM_SIZES {
                let mut bytes: Vec<u8> = (0..size).map(|_| random.next_u64() as u8).collect();
                if random.chance(0.5)
                    && let Some(first) = bytes.first_mut()
                {
                    *first |= 0xc0;
                }
                // A failed send is equivalent to packet loss.
                let _ = self
                    .socket
                    .send_to(&bytes, (VirtualNetwork::address(member), DEFAULT_MEMBER_PORT));
            }
        }
    }
}

pub(crate) fn attack_with_forged_packets(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    let mut attacker = Attacker::new(lab)?;
    let mut random = lab.random.clone();
    let net = lab.cluster.net();
    let packets = capture_packets(net, 500)?;
    let mut replayed = replay_packets(net, &packets, Duration::from_millis(1_500), || {
        attacker.send_garbage(&mut random);
    });
    for site in 0..ARBITRATOR {
        let reported_holder = lab.cluster.holder_seen_by(site, TICKET);
        anyhow::ensure!(
            reported_holder == Some(holder),
            "the ticket moved: {site} reports {reported_holder:?}"
        );
    }
    anyhow::ensure!(
        !lab.cluster.witness(other_site(holder), TICKET).is_running(),
        "the standby started"
    );
    let arrived = |to| {
        let count = net.switch().traffic(OUTSIDER_INDEX, to);
        count.packets - count.dropped_packets
    };
    let garbage: u64 = (0..=ARBITRATOR).map(arrived).sum();
    net.isolate(holder);
    replayed += replay_packets(net, &packets, POST_FAULT_OBSERVATION_TIME, || {
        attacker.send_garbage(&mut random);
    });
    anyhow::ensure!(replayed > 0 && garbage > 0, "nothing arrived: {replayed}, {garbage}");
    let is_running = attacker.agent.as_mut().is_some_and(|a| a.exit_status().is_none());
    anyhow::ensure!(is_running, "the attacker's agent exited early");
    anyhow::ensure!(attacker.witness.run_history().is_empty(), "the attacker ran the service");
    attacker.agent = None;
    attacker.machine.power_off();
    Ok(format!("{replayed} replayed packets and {garbage} from the attacker arrived"))
}

pub(crate) fn booth_forge_step_down(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    let namespace = lab.booth.net().namespace(booth::NON_MEMBER_HOST_INDEX);
    let bound = namespace.run_inside(|| UdpSocket::bind("0.0.0.0:0"))?;
    let forged = booth::forge_step_down(0, BOOTH_TICKET);
    bound?
        .send_to(&forged, (VirtualNetwork::address(1), booth::BOOTH_PORT))
        .context("the forged datagram")?;
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}
