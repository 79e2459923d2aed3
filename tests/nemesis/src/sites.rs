//! Injects node and site faults into sites of several machines.
//!
//! A round starts with the ticket held and its witness running on one node, and injects one fault.
//! The witness must run again within a fixed bound, never twice, and never under a lower term.
//!
//! The nodes are managed by Tierce or by real Pacemaker. With Pacemaker, the faults include manual
//! grants and revokes. With `--database`, no acknowledged write may be missing after any round.
//! With `--two-nodes`, no round may switch off both nodes of a site. No round has a manual step.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use tierce_api::control::{ControlOp, TicketState};
use tierce_rig::sites::{
    ARBITRATOR_INDEX, ClusterStack, MEMBER_NAMES, MultiNodeOptions, MultiNodeRig, NODES_PER_SITE,
    site_machine_indices,
};
use tierce_rig::{MonoTime, Random, poll_until};

use crate::TICKET;
use crate::redis_client::RedisWriter;

const BOOT_TIME_SECS: u32 = 2;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for the cluster to notice a fault, so that the health check does not pass too early.
const FAULT_DETECTION_DELAY: Duration = Duration::from_secs(3);
/// Limit for `tierce report` to collect from all machines.
const MAX_REPORT_COLLECTION_TIME: Duration = Duration::from_secs(5);
/// Added to each outage bound, for load on the test host.
const ALLOWED_OUTAGE_OVERRUN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SiteFault {
    PowerOffNode,
    KillNodeDaemon,
    KillAgent,
    FreezeDaemons,
    IsolateNode,
    IsolateNodeWithHungBmc,
    FillDisk,
    IsolateSite,
    PowerOffSite,
    ManualGrant,
    ManualRevoke,
    IsolateBusySite,
    PowerOffIdleNode,
    CutBetweenNodes,
    CutWithoutArbitrator,
}

const FAULTS_FOR_TIERCE_SITES: &[SiteFault] = &[
    SiteFault::PowerOffNode,
    SiteFault::KillNodeDaemon,
    SiteFault::KillAgent,
    SiteFault::FreezeDaemons,
    SiteFault::IsolateNode,
    SiteFault::IsolateNodeWithHungBmc,
    SiteFault::FillDisk,
    SiteFault::IsolateSite,
    SiteFault::PowerOffSite,
];

const EXTRA_FAULTS_FOR_TWO_NODES: &[SiteFault] =
    &[SiteFault::PowerOffIdleNode, SiteFault::CutBetweenNodes, SiteFault::CutWithoutArbitrator];

const FAULTS_FOR_PACEMAKER_SITES: &[SiteFault] = &[
    SiteFault::PowerOffNode,
    SiteFault::ManualGrant,
    SiteFault::KillAgent,
    SiteFault::IsolateBusySite,
    SiteFault::FreezeDaemons,
    SiteFault::ManualRevoke,
    SiteFault::IsolateNode,
    SiteFault::IsolateSite,
    SiteFault::PowerOffSite,
];

/// Length of another service's operation that keeps Pacemaker busy.
const SLOW_PACEMAKER_OPERATION_SECS: u64 = 20;

impl fmt::Display for SiteFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            SiteFault::PowerOffNode => "a machine loses its power",
            SiteFault::KillNodeDaemon => "the node's process is killed",
            SiteFault::KillAgent => "the agent is killed",
            SiteFault::FreezeDaemons => "a machine's daemons are frozen",
            SiteFault::IsolateNode => "a machine is cut off",
            SiteFault::IsolateNodeWithHungBmc => "a machine is cut off, its BMC hangs",
            SiteFault::FillDisk => "a machine's disk is full",
            SiteFault::IsolateSite => "a site is cut off",
            SiteFault::PowerOffSite => "a site loses its power",
            SiteFault::ManualGrant => "the ticket is granted by hand elsewhere",
            SiteFault::ManualRevoke => "the ticket is revoked by hand",
            SiteFault::IsolateBusySite => "a site is cut off, Pacemaker is busy",
            SiteFault::PowerOffIdleNode => "the idle machine loses its power",
            SiteFault::CutBetweenNodes => "the link between the nodes is cut",
            SiteFault::CutWithoutArbitrator => "that link and the arbitrator are cut",
        })
    }
}

impl SiteFault {
    /// The bound follows from the lease times of the profile `lan`, and from the time a site needs
    /// to detect a lost node (1 s), fence it and start the service elsewhere.
    fn max_outage(self) -> Duration {
        let local_recovery = Duration::from_secs(1 + 5);
        // A takeover takes the promise duration (6 s) and two round trips, plus one recovery inside
        // a site.
        let takeover = Duration::from_millis(6_000 + 500) + local_recovery;
        match self {
            SiteFault::KillAgent | SiteFault::ManualRevoke => local_recovery,
            SiteFault::PowerOffNode
            | SiteFault::KillNodeDaemon
            | SiteFault::FreezeDaemons
            | SiteFault::IsolateNode
            | SiteFault::CutBetweenNodes
            | SiteFault::FillDisk => local_recovery + local_recovery,
            // Fencing cannot be confirmed, so recovery waits until the node is back.
            SiteFault::IsolateNodeWithHungBmc => {
                local_recovery + local_recovery + Duration::from_secs(8)
            }
            SiteFault::IsolateSite | SiteFault::PowerOffSite | SiteFault::IsolateBusySite => {
                takeover + local_recovery
            }
            // The node waits 10 s for its turn. Then the other site confirms its journal.
            SiteFault::CutWithoutArbitrator => Duration::from_secs(10) + local_recovery + takeover,
            SiteFault::ManualGrant | SiteFault::PowerOffIdleNode => Duration::ZERO,
        }
    }
}

struct WitnessLocation {
    site: usize,
    node: usize,
}

#[derive(Debug)]
struct ReportCollectionStats {
    /// Machines that contributed to the report, including the arbitrator.
    machine_count: usize,
    elapsed: Duration,
}

struct MultiNodeFaultRig {
    sites: MultiNodeRig,
    random: Random,
    last_term: u64,
    redis_writer: Option<RedisWriter>,
    has_two_nodes: bool,
}

/// Runs rounds for `duration` or until the first failure. Returns `true` if all passed.
pub(crate) fn run(
    duration: Duration,
    seed: u64,
    database: bool,
    manager: ClusterStack,
    has_two_nodes: bool,
    mut log_json: impl FnMut(Value) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let plan = MultiNodeOptions {
        tickets: vec![TICKET.into()],
        timing_profile: "lan".into(),
        uses_profile_token: true,
        boot_delay_secs: BOOT_TIME_SECS,
        network_seed: seed,
        has_private_disks: manager == ClusterStack::Tierce,
        cluster_stack: manager,
        has_two_nodes,
        ..MultiNodeOptions::default()
    };
    let mut rig = MultiNodeFaultRig {
        sites: MultiNodeRig::start(&plan)?,
        random: Random::new(seed),
        last_term: 0,
        redis_writer: None,
        has_two_nodes,
    };
    for site in 0..2 {
        let (mut resource, mut constraint) = rig.sites.witness_resource_and_constraint_xml(TICKET);
        if database {
            let (redis_resource, redis_constraint) =
                rig.sites.prepare_redis_resource(TICKET, site)?;
            resource += &redis_resource;
            constraint += &redis_constraint;
        }
        if manager == ClusterStack::Pacemaker {
            resource += &MultiNodeRig::slow_resource_xml(SLOW_PACEMAKER_OPERATION_SECS);
        }
        rig.sites.configure_cib(site, &resource, &constraint)?;
    }
    let request =
        ControlOp::Grant { name: TICKET.into(), to: MEMBER_NAMES[0].into(), wait_ms: 20_000 };
    let granted = poll_until(RECOVERY_TIMEOUT, || {
        let (acting, _) = rig.sites.find_active_agent(0)?;
        rig.sites.call_agent(acting, &request)?.is_ok().then_some(())
    });
    anyhow::ensure!(granted.is_some(), "no site takes the ticket{}", rig.sites.log_tails());
    rig.redis_writer =
        database.then(|| RedisWriter::start(rig.sites.net().namespace(ARBITRATOR_INDEX)));
    let (started_at, mut rounds) = (Instant::now(), 0);
    let mut outages: BTreeMap<SiteFault, Vec<Duration>> = BTreeMap::new();
    let mut failed = 0;
    let kinds = match manager {
        ClusterStack::Pacemaker => FAULTS_FOR_PACEMAKER_SITES.to_vec(),
        _ if has_two_nodes => [EXTRA_FAULTS_FOR_TWO_NODES, FAULTS_FOR_TIERCE_SITES].concat(),
        ClusterStack::Tierce => FAULTS_FOR_TIERCE_SITES.to_vec(),
    };
    while started_at.elapsed() < duration {
        let kind = kinds[rounds % kinds.len()];
        rounds += 1;
        let (elapsed, failure) = match rig.run_round(kind) {
            Ok(elapsed) if elapsed <= kind.max_outage() + ALLOWED_OUTAGE_OVERRUN => (elapsed, None),
            Ok(elapsed) => (elapsed, Some("longer than its bound".to_owned())),
            Err(e) => (Duration::ZERO, Some(format!("{e:#}"))),
        };
        println!(
            "{rounds:>4} {:>5} s  {kind:<38} down for {elapsed:>6.1?} {}",
            started_at.elapsed().as_secs(),
            failure.as_deref().unwrap_or_default()
        );
        let write_gap =
            rig.redis_writer.as_ref().map(|writer| writer.take_longest_gap().as_millis() as u64);
        if let Some(write_gap) = write_gap {
            println!("{:>13} the database accepted no writes for {write_gap} ms", "");
        }
        log_json(json!({
            "round": rounds,
            "database_away_ms": write_gap,
            "fault": kind.to_string(),
            "away_ms": elapsed.as_millis() as u64,
            "failed": failure,
        }))?;
        outages.entry(kind).or_default().push(elapsed);
        if failure.is_some() {
            failed += 1;
            // Collect the flight recordings now, because they are on the machines' tmpfs and vanish
            // with the rig.
            let report = rig.collect_diagnostic_report();
            println!("a report: {report:?}");
            println!("FAILED: files are kept in {}", rig.sites.keep_files().display());
            break;
        }
    }
    println!("\n{:<38} {:>6} {:>9} {:>9} {:>9}", "fault", "times", "median", "worst", "bound");
    for (kind, mut times) in outages {
        times.sort();
        let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
        println!(
            "{:<38} {:>6} {median:>9.1?} {worst:>9.1?} {:>9.1?}",
            kind.to_string(),
            times.len(),
            kind.max_outage()
        );
    }
    if let Some(writer) = &rig.redis_writer {
        println!("{} writes were acknowledged by both copies", writer.acknowledged_count());
    }
    println!("{rounds} rounds, {failed} failed, seed {seed}");
    if failed == 0 {
        let ReportCollectionStats { machine_count, elapsed } = rig.collect_diagnostic_report()?;
        println!(
            "a report of {machine_count} machines took {elapsed:.1?} (limit \
             {MAX_REPORT_COLLECTION_TIME:?})"
        );
        log_json(json!({ "report_ms": elapsed.as_millis() as u64, "machines": machine_count }))?;
        let node_count = 2 * rig.sites.node_indices(0).len();
        failed += usize::from(machine_count <= node_count || elapsed > MAX_REPORT_COLLECTION_TIME);
    }
    Ok(failed == 0)
}

impl MultiNodeFaultRig {
    /// Runs `tierce report` on the first machine, which collects from all the others.
    fn collect_diagnostic_report(&self) -> anyhow::Result<ReportCollectionStats> {
        let (config, to) = (
            self.sites.machine_file_path(0, "agent.toml"),
            self.sites.shared_path("report.tar.gz"),
        );
        let to = to.to_str().context("the report path is not UTF-8")?;
        let started_at = Instant::now();
        let args = ["report", "-o", "json", "--config", &config, "--to", to];
        let output = self.sites.run_program(0, "tierce", &args).context("there is no report")?;
        let view: Value = serde_json::from_str(&output)?;
        let contributors =
            view["members"].as_array().into_iter().flatten().filter(|m| m["folder"].is_string());
        Ok(ReportCollectionStats {
            machine_count: contributors.count(),
            elapsed: started_at.elapsed(),
        })
    }

    fn random_index(&mut self, range: Range<usize>) -> usize {
        range.start + (self.random.fraction() * range.len() as f64) as usize
    }

    /// Injects one fault, waits for recovery and returns the outage.
    fn run_round(&mut self, kind: SiteFault) -> anyhow::Result<Duration> {
        let WitnessLocation { site, node } = self.wait_until_healthy()?;
        let from = MonoTime::now();
        // Half of the time, target the service's node. Otherwise pick any node of its site, which
        // may be the one with the agent.
        let nodes = self.sites.node_indices(site);
        let idle = nodes.clone().find(|n| *n != node).context("the site has only one node")?;
        let target = match kind {
            SiteFault::PowerOffIdleNode => idle,
            _ if self.random.chance(0.5) => node,
            _ => self.random_index(nodes),
        };
        let counts_before = self.power_off_counts();
        let start_count = self.sites.witness(TICKET).run_history().len();
        match kind {
            SiteFault::CutBetweenNodes | SiteFault::CutWithoutArbitrator => {
                self.cut_until_one_node_serves(site, kind == SiteFault::CutWithoutArbitrator)?;
            }
            SiteFault::PowerOffNode | SiteFault::PowerOffIdleNode => {
                self.sites.bmc(target).lock_machine().power_off();
            }
            SiteFault::KillNodeDaemon => {
                self.signal_processes(target, &["tierce-site"], Signal::SIGKILL);
            }
            SiteFault::KillAgent => {
                self.signal_processes(target, &["tierce-agent"], Signal::SIGKILL);
            }
            SiteFault::FreezeDaemons => {
                self.signal_processes(target, &["tierce-site", "tierce-agent"], Signal::SIGSTOP);
                std::thread::sleep(Duration::from_secs_f64(0.2 + 3.0 * self.random.fraction()));
                self.signal_processes(target, &["tierce-site", "tierce-agent"], Signal::SIGCONT);
            }
            SiteFault::IsolateNode | SiteFault::IsolateNodeWithHungBmc => {
                self.sites.bmc(target).set_hung(kind == SiteFault::IsolateNodeWithHungBmc)?;
                self.sites.net().isolate(target);
                std::thread::sleep(Duration::from_secs_f64(0.2 + 6.0 * self.random.fraction()));
                self.sites.net().end_isolation(target);
                self.sites.bmc(target).set_hung(false)?;
            }
            SiteFault::FillDisk => {
                let disk = self.sites.disk(target).context("the machine has no disk")?;
                disk.fill()?;
                std::thread::sleep(Duration::from_secs_f64(1.0 + 5.0 * self.random.fraction()));
                disk.remove_filler()?;
            }
            SiteFault::IsolateSite => {
                self.sites.set_site_isolated(site, true);
                std::thread::sleep(Duration::from_secs(12));
                self.sites.set_site_isolated(site, false);
            }
            SiteFault::IsolateBusySite => {
                self.sites
                    .set_slow_resource_started(site, true)
                    .context("Pacemaker rejected the command")?;
                self.sites.set_site_isolated(site, true);
                std::thread::sleep(Duration::from_secs(12));
                self.sites.set_site_isolated(site, false);
                poll_until(RECOVERY_TIMEOUT, || self.sites.set_slow_resource_started(site, false));
            }
            SiteFault::ManualGrant => {
                let other = site_machine_indices(1 - site).start;
                let grant = format!("crm_ticket --ticket {TICKET} --grant --force");
                self.sites.run_shell(other, &grant).context("Pacemaker rejected the command")?;
            }
            SiteFault::ManualRevoke => {
                let revoke = format!("crm_ticket --ticket {TICKET} --revoke --force");
                self.sites.run_shell(node, &revoke).context("Pacemaker rejected the command")?;
            }
            SiteFault::PowerOffSite => {
                for target in self.sites.node_indices(site) {
                    self.sites.bmc(target).lock_machine().power_off();
                }
                std::thread::sleep(Duration::from_secs(12));
                for target in self.sites.node_indices(site) {
                    self.sites.power_on(target)?;
                }
            }
        }
        std::thread::sleep(FAULT_DETECTION_DELAY);
        self.wait_until_healthy()?;
        anyhow::ensure!(
            self.sites.find_overlapping_witness_runs(TICKET).is_none(),
            "the witness ran twice: {:?}",
            self.sites.find_overlapping_witness_runs(TICKET)
        );
        anyhow::ensure!(
            kind != SiteFault::PowerOffIdleNode
                || self.sites.witness(TICKET).run_history().len() == start_count,
            "the witness was restarted"
        );
        let counts = self.power_off_counts();
        let is_unplugged = matches!(kind, SiteFault::PowerOffNode | SiteFault::PowerOffIdleNode);
        let was_off = |n: usize| counts[n] > counts_before[n] || (is_unplugged && n == target);
        anyhow::ensure!(
            !(self.has_two_nodes && (0..2).any(|site| self.sites.node_indices(site).all(was_off))),
            "both nodes of a site were switched off"
        );
        Ok(self.longest_outage_since(from))
    }

    fn power_off_counts(&self) -> Vec<usize> {
        (0..ARBITRATOR_INDEX).map(|n| self.sites.bmc(n).ipmi_power_off_count()).collect()
    }

    /// The cut outlasts the reboot of the fenced node, which must not strike back.
    fn cut_until_one_node_serves(&self, site: usize, cuts_arbitrator: bool) -> anyhow::Result<()> {
        let (first, counts_before) = (self.sites.node_indices(site).start, self.power_off_counts());
        if cuts_arbitrator {
            self.sites.net().isolate(ARBITRATOR_INDEX);
        }
        self.sites.set_link_cut(first, first + 1, true);
        let fenced = poll_until(RECOVERY_TIMEOUT, || {
            (self.power_off_counts() != counts_before).then_some(())
        });
        std::thread::sleep(Duration::from_secs(8));
        let serves = fenced.and_then(|()| {
            poll_until(RECOVERY_TIMEOUT, || self.sites.machines_running_witness(TICKET).pop())
        });
        self.sites.set_link_cut(first, first + 1, false);
        self.sites.net().end_isolation(ARBITRATOR_INDEX);
        serves.map(drop).context("no node was fenced, or none serves during the cut")
    }

    fn signal_processes(&self, n: usize, names: &[&str], signal: Signal) {
        for (pid, name) in self.sites.bmc(n).lock_machine().processes() {
            if names.iter().any(|wanted| name.starts_with(wanted)) {
                let _ = kill(pid, signal); // the process may have exited already
            }
        }
    }

    fn longest_outage_since(&self, from: MonoTime) -> Duration {
        let mut intervals = self.sites.witness(TICKET).run_history();
        intervals.sort();
        let gaps = intervals.windows(2).filter(|pair| pair[1].started_at > from);
        gaps.map(|pair| pair[1].started_at.duration_since(pair[0].ended_at))
            .max()
            .unwrap_or_default()
    }

    /// Waits until all nodes are up, both sites agree on the holder, and the witness runs on
    /// exactly one node, which belongs to the holder. Fails if the term has decreased or the
    /// database has lost writes.
    fn wait_until_healthy(&mut self) -> anyhow::Result<WitnessLocation> {
        let term = self.last_term;
        let found = poll_until(RECOVERY_TIMEOUT, || {
            let held = [0, 1].map(|site| self.sites.ticket_view(site, TICKET));
            let [Some(a), Some(b)] = held else { return None };
            let site = MEMBER_NAMES.iter().position(|name| Some(*name) == a.site.as_deref())?;
            let sites_agree =
                a.state == TicketState::Held && (&a.site, a.term) == (&b.site, b.term);
            let [node] = self.sites.machines_running_witness(TICKET)[..] else { return None };
            let all_up = (0..2 * NODES_PER_SITE).all(|n| self.sites.is_fully_joined(n));
            (sites_agree && all_up && site_machine_indices(site).contains(&node))
                .then_some((site, node, a.term?))
        });
        let (site, node, new_term) = found.ok_or_else(|| {
            anyhow::anyhow!(
                "the cluster did not recover within {RECOVERY_TIMEOUT:?}{}",
                self.sites.log_tails()
            )
        })?;
        anyhow::ensure!(new_term >= term, "term {new_term} after term {term}");
        self.last_term = new_term;
        if let Some(writer) = &self.redis_writer {
            let serves =
                poll_until(RECOVERY_TIMEOUT, || writer.is_accepting_writes().then_some(()));
            let site_status = || self.sites.format_diagnostics(site);
            anyhow::ensure!(serves.is_some(), "the database accepts no writes{}", site_status());
            writer.verify_no_lost_writes(site)?;
        }
        Ok(WitnessLocation { site, node })
    }
}
