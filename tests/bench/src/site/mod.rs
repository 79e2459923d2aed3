//! Compares Tierce with Pacemaker on corosync when one of three nodes loses power.
//!
//! Both use the same unmodified agents, BMCs and configuration. The measured time is the outage
//! that a client sees, from the power loss until the service runs on another node. It includes
//! detection, confirmed fencing and the start.
//!
//! | part | metric |
//! |---|---|
//! | `death` | failover time; Tierce with `fence_ipmilan` and with its own fence agent |
//! | `memory` | total memory of one node's processes, with 100 resources in the site |

mod pacemaker;
mod under_tierce;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tierce_rig::cluster::BmcCluster;
use tierce_rig::{install_signal_cleanup, read_rss_kib};
use tierce_tests::wait::Wait;

use crate::host_info::HostInfo;
use crate::report::ReportOptions;
use crate::table::{Table, to_ms};
use crate::testbed::ensure_root;

const NODE_COUNT: usize = 3;
const WAIT_TIMEOUT: Duration = Duration::from_mins(3);
const MEMORY_TEST_RESOURCE_COUNT: usize = 100;

/// Options of `site`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Number of power losses.
    #[arg(long, default_value_t = 6)]
    runs: usize,
    /// Skip the comparison with Pacemaker.
    #[arg(long)]
    no_peer: bool,
}

trait ClusterManager {
    fn cluster(&self) -> &BmcCluster;
    /// Returns `true` if all nodes are online and no transition is pending.
    fn is_settled(&self) -> bool;
    /// Returns the index of the coordinating node, which Pacemaker calls the DC.
    fn coordinator(&self) -> Option<usize>;
    /// `xml` becomes the content of the CIB's `resources` element.
    fn replace_resources(&self, xml: &str) -> anyhow::Result<()>;
}

#[derive(Debug, Default)]
struct SiteMetrics {
    failover_ms: Vec<f64>,
    max_node_rss_kib: Option<f64>,
}

/// Returns `false` if `--check` is given and a limit is exceeded.
pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    ensure_root()?;
    install_signal_cleanup()?;
    let host_info = HostInfo::gather()?;
    eprintln!("{host_info}");
    eprintln!("== tierce");
    let ours = measure_failover_and_memory(
        &under_tierce::TierceSite::start()?,
        "fence_ipmilan",
        options.runs,
    )?;
    eprintln!("== tierce, with its own fence agent");
    let native_agent = measure_failover_and_memory(
        &under_tierce::TierceSite::start()?,
        "fence_tierce_ipmi",
        options.runs,
    )?;
    let peer = if options.no_peer || !pacemaker::PacemakerSite::is_installed() {
        eprintln!("skipping the comparison: pacemaker is not installed, or --no-peer");
        SiteMetrics::default()
    } else {
        eprintln!("== pacemaker");
        measure_failover_and_memory(
            &pacemaker::PacemakerSite::start()?,
            "fence_ipmilan",
            options.runs,
        )
        .context("pacemaker")?
    };
    let mut table = Table::with_peer("pacemaker");
    table.add_min_median_max_rows("site.death", &ours.failover_ms, &peer.failover_ms, None);
    table.add_min_median_max_rows(
        "site.death.own-agent",
        &native_agent.failover_ms,
        &peer.failover_ms,
        Some(2_000.0),
    );
    let mib = |kib: Option<f64>| kib.map(|kib| kib / 1024.0);
    table
        .add_row("site.memory.node", "MiB", mib(ours.max_node_rss_kib), mib(peer.max_node_rss_kib))
        .set_limit(60.0)
        .set_note(format!(
            "all processes of a node, {MEMORY_TEST_RESOURCE_COUNT} resources in the site"
        ));
    println!("{host_info}\n");
    options.report.print_and_check_limits(&table, &table.to_json_with_host(&host_info)?)
}

fn dummy_primitive_xml(id: &str) -> String {
    format!(
        r#"<primitive id="{id}" class="ocf" provider="heartbeat" type="Dummy"><operations>
<op id="{id}-monitor" name="monitor" interval="10s" timeout="20s"/></operations></primitive>"#
    )
}

/// Looks for the Dummy agent's state file, so the result does not depend on the cluster manager.
fn find_node_running_resource(cluster: &BmcCluster, id: &str) -> Option<usize> {
    let state_file = format!("/run/resource-agents/Dummy-{id}.state");
    let runs = |n: &usize| {
        let file = cluster.nodes[*n].lock_machine().path_seen_from_host(&state_file);
        file.is_some_and(|file| file.exists())
    };
    (0..NODE_COUNT).find(runs)
}

fn wait_until<T>(description: &str, check: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    Ok(Wait::new(description, WAIT_TIMEOUT).try_until(check)?)
}

fn measure_failover_and_memory(
    site: &impl ClusterManager,
    fence_agent: &str,
    runs: usize,
) -> anyhow::Result<SiteMetrics> {
    let cluster = site.cluster();
    let settled = || site.is_settled().then_some(());
    wait_until("the site is settled", settled)?;
    let devices = cluster.fence_devices_xml(fence_agent);
    site.replace_resources(&format!("{devices}{}", dummy_primitive_xml("web")))?;
    let mut metrics = SiteMetrics::default();
    for run in 1..=runs {
        let old_node =
            wait_until("the service runs", || find_node_running_resource(cluster, "web"))?;
        wait_until("the site is settled", settled)?;
        let is_coordinator = site.coordinator() == Some(old_node);
        let power_offs_before = cluster.nodes[old_node].ipmi_power_off_count();
        cluster.nodes[old_node].lock_machine().power_off();
        let started_at = Instant::now();
        let new_node = wait_until("it runs elsewhere", || {
            find_node_running_resource(cluster, "web").filter(|n| *n != old_node)
        })?;
        let elapsed_ms = to_ms(started_at.elapsed());
        ensure!(
            cluster.nodes[old_node].ipmi_power_off_count() > power_offs_before,
            "nobody has fenced node {old_node}"
        );
        eprintln!(
            "  {run}: node {old_node} → {new_node}: {elapsed_ms:.0} ms (coordinator: \
             {is_coordinator})"
        );
        metrics.failover_ms.push(elapsed_ms);
    }
    wait_until("the site is settled", settled)?;
    let primitives: String =
        (0..MEMORY_TEST_RESOURCE_COUNT).map(|n| dummy_primitive_xml(&format!("s{n}"))).collect();
    site.replace_resources(&format!("{devices}{primitives}"))?;
    let last = format!("s{}", MEMORY_TEST_RESOURCE_COUNT - 1);
    wait_until("all resources run", || find_node_running_resource(cluster, &last))?;
    wait_until("the site is settled", settled)?;
    let node = |n: usize| {
        let processes = cluster.nodes[n].lock_machine().processes();
        processes.into_iter().map(|(pid, _)| read_rss_kib(pid).unwrap_or(0)).sum::<u64>()
    };
    metrics.max_node_rss_kib = (0..NODE_COUNT).map(|n| node(n) as f64).reduce(f64::max);
    Ok(metrics)
}
