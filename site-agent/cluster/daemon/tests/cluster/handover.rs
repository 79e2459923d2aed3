//! Rolling restart of a site's daemons while a client sends requests to a real Redis.
//!
//! `TIERCE_ROUNDS` sets how many times every node restarts. If it is unset, only the node with the
//! active agent restarts, once. If it is set, `TIERCE_PREVIOUS` may name a directory with the
//! programs of an earlier release, from which the first round upgrades.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use tierce_api::control::TicketState;
use tierce_rig::net::VirtualNetwork;
use tierce_rig::redis::RedisClient;
use tierce_rig::sites::{
    ARBITRATOR_INDEX, ClusterStack, MultiNodeOptions, MultiNodeRig, NODES_PER_SITE,
    site_machine_indices,
};

use super::harness::has_prerequisites;
use super::operator_commands::run_tierce_cli;
use super::sites::{default_rig_options, start_sites_with_extra_resources, wait_until};

const MAX_CLIENT_LATENCY: Duration = Duration::from_millis(200);

/// A Redis server. `REDIS_CONSTRAINTS_XML` puts it under the ticket, on the same node as the
/// witness resource `web`.
pub const REDIS_RESOURCE_XML: &str = concat!(
    r#"<primitive id="server" class="ocf" provider="heartbeat" type="anything">"#,
    r#"
<instance_attributes id="s"><nvpair id="s1" name="binfile" value="/usr/bin/redis-server"/>
<nvpair id="s2" name="cmdline_options" value="--protected-mode no --dir /run/tierce"/>
<nvpair id="s3" name="pidfile" value="/run/tierce/server.pid"/></instance_attributes></primitive>"#,
);
pub const REDIS_CONSTRAINTS_XML: &str = concat!(
    r#"<rsc_ticket id="b0" rsc="server" ticket="web" loss-policy="stop"/>"#,
    "\n",
    r#"<rsc_colocation id="b1" rsc="server" with-rsc="web" score="INFINITY"/>"#,
);

pub fn connect_to_redis() -> Option<(usize, RedisClient)> {
    site_machine_indices(0)
        .find_map(|n| Some((n, RedisClient::connect(VirtualNetwork::address(n))?)))
}

#[derive(Debug, Default)]
struct ClientStats {
    successful_requests: u64,
    /// The longest time from the first attempt of a request until its success, including all
    /// retries.
    max_latency: Duration,
    broken_connections: u32,
}

/// Sends requests until the sender of `stop_rx` is dropped.
fn run_redis_client(stop_rx: &Receiver<()>) -> ClientStats {
    let (mut stats, mut server, mut pending_since) = (ClientStats::default(), None, None);
    while stop_rx.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
        let sent_at = *pending_since.get_or_insert_with(Instant::now);
        server = server.or_else(connect_to_redis);
        if server.as_mut().and_then(|(_, redis)| redis.send_command("INCR requests")).is_some() {
            (pending_since, stats.successful_requests) = (None, stats.successful_requests + 1);
        } else {
            stats.broken_connections += u32::from(server.take().is_some());
        }
        stats.max_latency = stats.max_latency.max(sent_at.elapsed());
    }
    stats
}

/// Waits until the first site holds the ticket, all its nodes have joined, and Redis accepts
/// connections. Returns the machine that runs Redis.
pub fn wait_until_serving(sites: &MultiNodeRig) -> usize {
    wait_until(sites, "the site is whole and serves", || {
        sites.ticket_view(0, "web").filter(|ticket| ticket.state == TicketState::Held)?;
        site_machine_indices(0).all(|n| sites.is_fully_joined(n)).then_some(())?;
        Some(sites.net().namespace(ARBITRATOR_INDEX).run_inside(connect_to_redis).ok()??.0)
    })
}

#[test]
fn restarting_node_without_service_does_not_disrupt_client() {
    if !has_prerequisites(&["/usr/bin/redis-server", "/usr/lib/ocf/resource.d/heartbeat/anything"])
    {
        return;
    }
    // Give the daemons the priority that their systemd units set. They inherit it from this thread.
    let thread = nix::unistd::gettid().to_string();
    let _ = std::process::Command::new("renice").args(["-10", "-p", &thread]).output();
    let rounds: Option<u32> = std::env::var("TIERCE_ROUNDS").ok().map(|n| n.parse().unwrap());
    let previous = rounds.and(std::env::var_os("TIERCE_PREVIOUS")).map(Into::into);
    let options = MultiNodeOptions {
        previous_release_dir: previous,
        ..default_rig_options(0, ClusterStack::Tierce)
    };
    let (sites, _) =
        start_sites_with_extra_resources(&options, REDIS_RESOURCE_XML, REDIS_CONSTRAINTS_XML);
    let (mut requests, mut hand_overs, mut bystander_latencies, mut move_latencies) =
        (0, 0, Vec::new(), Vec::new());
    let mut disruptions = Vec::new();
    for round in 0..rounds.unwrap_or(1) {
        let mut remaining: Vec<usize> = site_machine_indices(0).collect();
        for _ in 0..if rounds.is_some() { NODES_PER_SITE } else { 1 } {
            let mut host = wait_until_serving(&sites);
            let (acting, _) = wait_until(&sites, "an agent acts", || sites.find_active_agent(0));
            if host == acting && remaining.len() == NODES_PER_SITE {
                let to = VirtualNetwork::address((host + 1) % NODES_PER_SITE).to_string();
                run_tierce_cli(&sites, host, &format!("cluster move server --to {to}")).unwrap();
                run_tierce_cli(&sites, host, "cluster clear-move server").unwrap();
                host = wait_until_serving(&sites);
            }
            // Restart the node with the active agent first. That is the hardest case, because the
            // service on another node must survive the agent's hand-over.
            remaining.sort_by_key(|n| (*n == acting, *n == host));
            let n = remaining.pop().unwrap();
            let (namespace, (stop_tx, stop_rx)) =
                (Arc::clone(sites.net().namespace(ARBITRATOR_INDEX)), channel());
            let client_thread = std::thread::spawn(move || {
                namespace.run_inside(move || run_redis_client(&stop_rx)).unwrap()
            });
            let started_at = Instant::now();
            sites.upgrade_node(n).unwrap_or_else(|e| panic!("{e}{}", sites.log_tails()));
            if n == acting && n != host {
                hand_overs += 1;
                // Keep the client running until the old agent's last lease has run out, so that a
                // failed hand-over would show as an outage.
                std::thread::sleep(Duration::from_secs(4).saturating_sub(started_at.elapsed()));
            }
            wait_until_serving(&sites);
            drop(stop_tx);
            let stats = client_thread.join().unwrap();
            eprintln!(
                "round {round}: restarted {n}, agent on {acting}, service on {host}: {stats:?}"
            );
            requests += stats.successful_requests;
            if n == host {
                move_latencies.push(stats.max_latency);
                continue;
            }
            bystander_latencies.push(stats.max_latency);
            if stats.broken_connections > 0 || stats.max_latency > MAX_CLIENT_LATENCY {
                eprintln!("{}", sites.log_tails());
                disruptions.push((round, n, stats));
            }
        }
    }
    let longest = |latencies: &[Duration]| latencies.iter().copied().max().unwrap_or_default();
    eprintln!("{requests} requests; {hand_overs} hand-overs while the service ran on another node");
    eprintln!(
        "{} restarts of other nodes: longest wait {:?}",
        bystander_latencies.len(),
        longest(&bystander_latencies)
    );
    eprintln!(
        "{} restarts moved the service: longest wait {:?}",
        move_latencies.len(),
        longest(&move_latencies)
    );
    assert!(requests > 0 && disruptions.is_empty(), "{disruptions:?}");
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{:?}",
        sites.find_overlapping_witness_runs("web")
    );
}
