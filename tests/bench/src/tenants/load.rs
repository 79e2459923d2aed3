//! Load generator that simulates both sites of many tenants in one process.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde_json::json;
use tierce_link::{
    Identity, Link, LinkEvent, PeerToDial, QuicLinkSettings, Role as LinkRole, Tenant, TenantQuota,
};
use tierce_rig::Random;
use tierce_tests::wait::Wait;
use tierce_ticket::configuration::Role;
use tierce_ticket::member::{FoundingPlan, PlannedMember};
use tierce_ticket::message::Envelope;
use tierce_ticket::timing::{Profile, Timing};
use tokio::sync::mpsc::Receiver;
use tokio::task::yield_now;
use tokio::time::{Instant as TokioInstant, sleep_until};

use super::site::{RenewalStats, SITE_NAMES, SimulatedSite};
use super::tenant_name;
use crate::table::quantile;

const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// Time between the opening of the last session and the measurement window.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// A renewal that is still pending this long after the measurement window counts as unanswered.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time, the measurement starts even if some sessions are not open.
const SESSION_OPEN_TIMEOUT: Duration = Duration::from_mins(5);

const DIAL_BATCH_SIZE: usize = 10;
/// Each of the two sites connects to the arbitrator.
const CONNECTIONS_PER_TENANT: usize = 2;
/// After this time, the next batch dials even if connections are still missing.
const DIAL_BATCH_TIMEOUT: Duration = Duration::from_secs(20);

/// Also used as the handshake timeout and the maximum backoff.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Settings of the load generator.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadGeneratorArgs {
    /// Number of the first tenant.
    #[arg(long)]
    first: usize,
    /// Number of tenants to simulate.
    #[arg(long)]
    tenants: usize,
    /// Length of the measurement window in seconds.
    #[arg(long)]
    window: u64,
    /// Address of the arbitrator.
    #[arg(long)]
    arbitrator: SocketAddr,
    /// Directory with the certificates of all members.
    #[arg(long)]
    pki: PathBuf,
}

impl LoadGeneratorArgs {
    fn tenant_range(&self) -> Range<usize> {
        self.first..self.first + self.tenants
    }
}

/// Reports each phase, and the final statistics, as JSON lines on stdout.
pub(crate) fn run_load_generator(args: &LoadGeneratorArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, generate_load(args))
}

fn lease_timing() -> Timing {
    Timing { renew_interval: RENEWAL_INTERVAL, ..Profile::Lan.timing() }
}

/// A QUIC endpoint shared by one site of every tenant: all `north` sites, or all `south` sites.
struct SharedQuicEndpoint {
    link: Link,
    events: Receiver<LinkEvent>,
    site_index_by_tenant: HashMap<String, usize>,
}

async fn generate_load(args: &LoadGeneratorArgs) -> anyhow::Result<()> {
    let (mut endpoints, mut sites) = (Vec::new(), Vec::new());
    for _ in SITE_NAMES {
        // Generous timeouts keep an overloaded generator from dropping its connections.
        let settings = QuicLinkSettings {
            event_queue_capacity: 16_384,
            dial_timeout: DIAL_TIMEOUT,
            handshake_timeout: DIAL_TIMEOUT,
            backoff_max: DIAL_TIMEOUT,
            ..QuicLinkSettings::for_renewal_period(RENEWAL_INTERVAL * 4, 6)
        };
        let (link, events) = Link::bind("127.0.0.1:0".parse()?, settings)?;
        endpoints.push(SharedQuicEndpoint { link, events, site_index_by_tenant: HashMap::new() });
    }
    let addresses: Vec<String> = endpoints
        .iter()
        .filter_map(|endpoint_index| endpoint_index.link.local_addr())
        .map(|a| a.to_string())
        .collect();
    let mut random = Random::new(Random::fresh_seed());
    for n in args.tenant_range() {
        let name = tenant_name(n);
        let plan = founding_plan(&addresses, args.arbitrator)?;
        for (endpoint_index, endpoint) in endpoints.iter_mut().enumerate() {
            let mut bytes = [0; 16];
            bytes[..8].copy_from_slice(&random.next_u64().to_le_bytes());
            bytes[8..].copy_from_slice(&random.next_u64().to_le_bytes());
            let site =
                SimulatedSite::new(&Tenant::new(&name)?, endpoint_index, plan.clone(), bytes)?;
            endpoint.site_index_by_tenant.insert(name.clone(), sites.len());
            sites.push((endpoint_index, site));
        }
    }
    let links: Vec<Link> =
        endpoints.iter().map(|endpoint_index| endpoint_index.link.clone()).collect();
    let mut load = LoadGenerator::new(endpoints, sites);
    let open_connections = load.open_connections.clone();
    let dial = dial_in_batches(
        links,
        args.tenant_range(),
        args.pki.clone(),
        args.arbitrator,
        open_connections,
    );
    let dial_task = tokio::task::spawn_local(dial);
    load.connect_site_pairs();
    let started_at = Instant::now();
    while load.count_sites_without_session() > 0 && started_at.elapsed() < SESSION_OPEN_TIMEOUT {
        load.run_for(Duration::from_secs(2)).await;
        let missing = load.count_sites_without_session();
        println!(
            "{missing} of {} sessions missing; so far {:?}",
            2 * args.tenants,
            load.link_event_counts
        );
    }
    dial_task.await??;
    load.run_for(SETTLE_TIME).await;
    load.start_measurement_window();
    println!("{}", json!({ "now": "begins", "after_s": started_at.elapsed().as_secs_f64() }));
    let window = Instant::now();
    load.run_for(Duration::from_secs(args.window)).await;
    let seconds = window.elapsed().as_secs_f64();
    load.stats.is_measuring = false;
    println!("{}", json!({ "now": "closes", "seconds": seconds }));
    load.run_for(RESPONSE_TIMEOUT).await;
    let unanswered = load.unanswered_renewals();
    let stats = &load.stats;
    let lags: Vec<f64> = stats.timer_lags_us.iter().map(|us| f64::from(*us) / 1_000.0).collect();
    let answered = stats.latencies_us.iter().map(|us| f64::from(*us) / 1_000.0);
    // Unanswered renewals count as infinitely slow in the percentiles.
    let never = std::iter::repeat_n(f64::INFINITY, unanswered as usize);
    let latencies: Vec<f64> = answered.chain(never).collect();
    let slowest = latencies.iter().copied().filter(|ms| ms.is_finite()).fold(0.0, f64::max);
    let summary = json!({
        "now": "ends", "seconds": seconds, "sent": stats.sent, "answers": stats.latencies_us.len(),
        "refused": stats.refused, "unanswered": unanswered,
        "missing": load.count_sites_without_session(),
        "p50_ms": quantile(&latencies, 0.5), "p99_ms": quantile(&latencies, 0.99),
        "max_ms": slowest,
        "lag_p99_ms": quantile(&lags, 0.99),
    });
    println!("{summary}");
    // Stay alive until the parent has taken its measurements and kills this process.
    load.run_for(Duration::from_mins(1)).await;
    Ok(())
}

fn founding_plan(addresses: &[String], arbitrator: SocketAddr) -> anyhow::Result<FoundingPlan> {
    let site = |(name, address): (&&str, &String)| {
        let addresses = vec![address.clone()];
        Ok(PlannedMember { name: name.parse()?, role: Role::Site, addresses })
    };
    let mut members: Vec<PlannedMember> =
        SITE_NAMES.iter().zip(addresses).map(site).collect::<anyhow::Result<_>>()?;
    members.push(PlannedMember {
        name: "arb".parse()?,
        role: Role::Arbitrator,
        addresses: vec![arbitrator.to_string()],
    });
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(FoundingPlan { members, timing: lease_timing() })
}

/// Connects every site to the arbitrator, `DIAL_BATCH_SIZE` tenants at a time.
async fn dial_in_batches(
    links: Vec<Link>,
    tenants: Range<usize>,
    pki: PathBuf,
    arbitrator: SocketAddr,
    open_connections: Rc<Cell<usize>>,
) -> anyhow::Result<()> {
    for (n, tenant_number) in tenants.enumerate() {
        let name = tenant_name(tenant_number);
        for (link, site) in links.iter().zip(SITE_NAMES) {
            link.add_tenant(&Path::new(&pki).join(&name).join(site), TenantQuota::default())?;
        }
        for link in &links {
            let identity = Identity::new(&name, LinkRole::Arbitrator, "arb")?;
            link.add_peer(PeerToDial { identity, addresses: vec![arbitrator.to_string()] })?;
        }
        // Wait for the earlier batches, because a handshake storm is not what is being measured.
        if n % DIAL_BATCH_SIZE == DIAL_BATCH_SIZE - 1 {
            let expected = CONNECTIONS_PER_TENANT * (n + 1 - DIAL_BATCH_SIZE);
            // A timeout is not an error: the next batch starts anyway.
            let _ = Wait::new("the batch", DIAL_BATCH_TIMEOUT)
                .try_until_async(async || open_connections.get() >= expected)
                .await;
        }
    }
    Ok(())
}

/// Single-threaded event loop. A tenant's two sites have the adjacent indices `n` and `n ^ 1`.
struct LoadGenerator {
    endpoints: Vec<SharedQuicEndpoint>,
    sites: Vec<(usize, SimulatedSite)>,
    tick_timers: BinaryHeap<Reverse<(TokioInstant, usize)>>,
    /// The time of each site's next tick. An entry in `tick_timers` with a different time is stale.
    next_tick_by_site: Vec<TokioInstant>,
    stats: RenewalStats,
    open_connections: Rc<Cell<usize>>,
    /// Counts of connects, disconnects and refusals, keyed by reason.
    link_event_counts: BTreeMap<String, u64>,
}

impl LoadGenerator {
    fn new(endpoints: Vec<SharedQuicEndpoint>, sites: Vec<(usize, SimulatedSite)>) -> Self {
        let now = TokioInstant::now();
        let timers = (0..sites.len()).map(|n| Reverse((now, n))).collect();
        let deadlines = vec![now; sites.len()];
        let (stats, open_connections, link_event_counts) =
            (RenewalStats::default(), Rc::default(), BTreeMap::new());
        Self {
            endpoints,
            sites,
            tick_timers: timers,
            next_tick_by_site: deadlines,
            stats,
            open_connections,
            link_event_counts,
        }
    }

    fn count_sites_without_session(&self) -> usize {
        self.sites.iter().filter(|(_, s)| !s.has_session()).count()
    }

    fn start_measurement_window(&mut self) {
        self.stats = RenewalStats { is_measuring: true, ..RenewalStats::default() };
        self.sites.iter_mut().for_each(|(_, s)| s.clear_pending_renewals());
    }

    fn unanswered_renewals(&self) -> u64 {
        self.stats.unanswered
            + self.sites.iter().map(|(_, s)| s.pending_renewal_count()).sum::<u64>()
    }

    async fn run_for(&mut self, duration: Duration) {
        let end = TokioInstant::now() + duration;
        while TokioInstant::now() < end {
            let wake =
                self.tick_timers.peek().map_or(end, |Reverse((deadline, _))| *deadline).min(end);
            let [north, south] = &mut self.endpoints[..] else { return };
            let received = tokio::select! {
                Some(event) = north.events.recv() => Some((0, event)),
                Some(event) = south.events.recv() => Some((1, event)),
                () = sleep_until(wake) => None,
            };
            if let Some((endpoint, event)) = received {
                self.handle_link_event(endpoint, event);
            }
            self.tick_next_due_site();
            yield_now().await;
        }
    }

    fn handle_link_event(&mut self, endpoint: usize, event: LinkEvent) {
        let label = match &event {
            LinkEvent::Up { .. } => {
                self.open_connections.set(self.open_connections.get() + 1);
                Some("up".to_owned())
            }
            LinkEvent::Down { reason, .. } => {
                self.open_connections.set(self.open_connections.get().saturating_sub(1));
                Some(format!("down: {reason:?}"))
            }
            LinkEvent::Refused { reason, refused_by: by, .. } => {
                Some(format!("refused {by:?}: {reason:?}"))
            }
            _ => None,
        };
        if let Some(label) = label {
            *self.link_event_counts.entry(label).or_default() += 1;
        }
        let endpoint = &self.endpoints[endpoint];
        let tenant = match &event {
            LinkEvent::Up { peer, .. }
            | LinkEvent::Down { peer, .. }
            | LinkEvent::Datagram { peer, .. }
            | LinkEvent::Frame { peer, .. } => &peer.tenant,
            LinkEvent::Refused { .. } | LinkEvent::Reachability { .. } => return,
        };
        let Some(n) = endpoint.site_index_by_tenant.get(tenant.as_str()).copied() else { return };
        let messages = self.sites[n].1.handle_link_event(event, &endpoint.link, &mut self.stats);
        self.schedule_next_tick(n);
        self.relay_between_sites(n, messages);
    }

    /// Ticks at most one site, so that its packets are sent before the next site runs. This avoids
    /// bursts of packets, which sites on separate machines would not produce.
    fn tick_next_due_site(&mut self) {
        let now = TokioInstant::now();
        while let Some(Reverse((deadline, n))) = self.tick_timers.peek().copied() {
            if deadline > now {
                return;
            }
            self.tick_timers.pop();
            if self.next_tick_by_site[n] == deadline {
                if self.stats.is_measuring {
                    self.stats.timer_lags_us.push(deadline.elapsed().as_micros() as u32);
                }
                let (endpoint, site) = &mut self.sites[n];
                let messages = site.tick(&self.endpoints[*endpoint].link, &mut self.stats);
                self.schedule_next_tick(n);
                return self.relay_between_sites(n, messages);
            }
        }
    }

    /// Passes messages back and forth between a tenant's two sites until neither has more to send.
    fn relay_between_sites(&mut self, n: usize, messages: Vec<Envelope>) {
        let (mut from, mut messages) = (n, messages);
        while !messages.is_empty() {
            let to = from ^ 1;
            let (endpoint, site) = &mut self.sites[to];
            let link = &self.endpoints[*endpoint].link;
            let mut responses = Vec::new();
            for envelope in messages {
                responses.extend(site.handle_other_site_message(envelope, link, &mut self.stats));
            }
            self.schedule_next_tick(to);
            (from, messages) = (to, responses);
        }
    }

    /// Notifies every site that the other site of its tenant is up.
    fn connect_site_pairs(&mut self) {
        let mut messages = Vec::new();
        for (endpoint, site) in &mut self.sites {
            messages
                .push(site.handle_other_site_up(&self.endpoints[*endpoint].link, &mut self.stats));
        }
        for (n, messages) in messages.into_iter().enumerate() {
            self.relay_between_sites(n, messages);
        }
    }

    fn schedule_next_tick(&mut self, n: usize) {
        let deadline =
            TokioInstant::now() + self.sites[n].1.time_until_tick().max(Duration::from_micros(100));
        // Keep an earlier pending timer: the site is rescheduled when it fires.
        let old = self.next_tick_by_site[n];
        if old <= deadline && old > TokioInstant::now() {
            return;
        }
        self.next_tick_by_site[n] = deadline;
        self.tick_timers.push(Reverse((deadline, n)));
    }
}
