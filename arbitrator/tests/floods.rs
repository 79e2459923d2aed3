//! A tenant that floods the arbitrator, or fills its memory, does not disturb the others.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use tierce_link::{Link, LinkEvent, Name, PeerToDial, QuicLinkSettings, Role, Tenant, TenantQuota};
use tierce_tests::random::Random;
use tierce_tests::wait::wait_for_async;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{Entry, EntryPayload, Op};
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{RaftTerm, RenewalSeq, SessionId, TicketId};
use tierce_ticket::ledger::{AppendEntries, LedgerMessage, ReadRound};
use tierce_ticket::message::{Envelope, Hello, Message, RenewRequest};
use tierce_ticket::signature::Signature;

use crate::common::{
    ArbitratorProcess, SitePair, TestTenant, WAIT_TIMEOUT, expect_tenant_command_success,
    run_blocking, world_readable_tempdir,
};

#[tokio::test]
async fn garbage_datagrams_do_not_disrupt_renewals() {
    let temp_dir = world_readable_tempdir();
    let daemon = ArbitratorProcess::start(&temp_dir.path().join("arb"));
    let fixture = TestTenant::new("acme");
    fixture.add_to_arbitrator(&daemon.data_dir);
    let mut sites = SitePair::form_cluster(&fixture, daemon.listen_addr).await;
    let before = daemon.tenant_row("acme")["renewals"].as_u64().unwrap();
    let initial_session = east_site_session_id(&sites).await;
    assert!(initial_session.is_some());
    let mut probe = LatencyProbe::replace_west_site(&mut sites, &fixture, daemon.listen_addr).await;
    let baseline = probe.measure_p99_round_trip(200).await;
    let target = daemon.listen_addr;
    let stop = Arc::new(AtomicBool::new(false));
    let sent = Arc::new(AtomicU64::new(0));
    let sending = std::thread::spawn({
        let (stop, sent) = (stop.clone(), sent.clone());
        move || send_garbage(target, &stop, &sent)
    });
    // The arbitrator preempts the sender, so one measurement may see too little garbage.
    let mut under_garbage = probe.measure_p99_round_trip(300).await;
    while sent.load(Ordering::Relaxed) <= 10_000 && !sending.is_finished() {
        under_garbage = under_garbage.max(probe.measure_p99_round_trip(300).await);
    }
    stop.store(true, Ordering::Relaxed);
    run_blocking(move || sending.join().unwrap()).await;
    let sent = sent.load(Ordering::Relaxed);
    eprintln!("p99 of an answer: quiet {baseline:?}, under garbage {under_garbage:?}; {sent} sent");
    assert!(sent > 10_000, "only {sent} datagrams of garbage");
    assert!(under_garbage < Duration::from_millis(200), "{under_garbage:?} (quiet: {baseline:?})");
    wait_for_async("renewals went on", WAIT_TIMEOUT, async || {
        daemon.tenant_row("acme")["renewals"].as_u64().unwrap() > before + 2
    })
    .await;
    assert_eq!(
        east_site_session_id(&sites).await,
        initial_session,
        "the honest site's session was lost"
    );
    assert_eq!(daemon.tenant_state("acme"), "serving");
    sites.stop().await;
    let (status, elapsed) = run_blocking(move || daemon.terminate()).await;
    assert_eq!(status.code(), Some(0));
    assert!(elapsed < Duration::from_secs(2), "{elapsed:?}");
}

async fn east_site_session_id(sites: &SitePair) -> Option<SessionId> {
    let read = sites.0[0].handle.inspect(|m, _| m.holder().and_then(Holder::session));
    read.await.flatten()
}

/// Sends random and QUIC-like datagrams at full rate, and counts them in `sent`.
fn send_garbage(target: SocketAddr, stop: &AtomicBool, sent: &AtomicU64) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (start, mut rng) = (Instant::now(), Random::new(0));
    let mut bytes = vec![0u8; 65_000];
    while !stop.load(Ordering::Relaxed) && start.elapsed() < Duration::from_mins(1) {
        bytes[..1_500].fill_with(|| rng.next_u64() as u8);
        let x = rng.next_u64();
        // About one datagram in 4 starts with a QUIC version 1 long header, and one in 64 is
        // oversized.
        if x.is_multiple_of(4) {
            bytes[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]);
        }
        let length = if x.is_multiple_of(64) { 65_000 } else { 1 + (x >> 32) as usize % 1_500 };
        if socket.send_to(&bytes[..length], target).is_ok() {
            sent.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[tokio::test]
async fn flooding_tenant_does_not_delay_other_tenant() {
    let temp_dir = world_readable_tempdir();
    let daemon = ArbitratorProcess::start(&temp_dir.path().join("arb"));
    let (calm, loud) = (TestTenant::new("calm"), TestTenant::new("loud"));
    calm.add_to_arbitrator(&daemon.data_dir);
    loud.add_to_arbitrator(&daemon.data_dir);
    let mut sites = SitePair::form_cluster(&calm, daemon.listen_addr).await;

    let mut probe = LatencyProbe::replace_west_site(&mut sites, &calm, daemon.listen_addr).await;
    let baseline = probe.measure_p99_round_trip(300).await;

    let (initial_session, before) = (east_site_session_id(&sites).await, daemon.resident_kib());
    let state = Arc::new(FloodState::default());
    for thread in std::fs::read_dir(format!("/proc/{}/task", daemon.pid())).unwrap().flatten() {
        pin_to_core(Pid::from_raw(thread.file_name().to_string_lossy().parse().unwrap()), 1);
    }
    let flooding = spawn_flood(&loud, daemon.listen_addr, state.clone());
    wait_for_async("the flood is on", WAIT_TIMEOUT, async || {
        state.datagrams_sent.load(Ordering::Relaxed) > 5_000
    })
    .await;
    let under_flood = probe.measure_p99_round_trip(600).await;
    // Flooding at 1 Gbit/s needs two idle cores, so it is done only if `TIERCE_FLOOD_ROUNDS` is
    // set. Ordinary runs use a tenth of that rate.
    let long_run_rounds = std::env::var("TIERCE_FLOOD_ROUNDS").ok().map(|n| n.parse().unwrap());
    let (rounds, line_rate, limit_ms) = long_run_rounds
        .map_or((300, GIGABIT_BYTES_PER_SECOND / 10, 200), |rounds| {
            (rounds, GIGABIT_BYTES_PER_SECOND, 20)
        });
    state.replay_bytes_per_second.store(line_rate, Ordering::Relaxed);
    let started_at = Instant::now();
    let at_line_rate = probe.measure_p99_round_trip(rounds).await;
    let seconds = started_at.elapsed().as_secs_f64();
    let rate = state.replayed_bytes.load(Ordering::Relaxed) as f64 * 8e-9 / seconds;
    eprintln!("p99 {at_line_rate:?} at {rate:.2} Gbit/s for {seconds:.0} s");
    assert!(
        at_line_rate < Duration::from_millis(limit_ms),
        "{at_line_rate:?} (quiet: {baseline:?})"
    );
    state.stop.store(true, Ordering::Relaxed);
    flooding.join().unwrap();
    let dropped = daemon.scrape_metric("tierce_link_datagrams_over_quota_total");
    // Drops must be attributed to the flooding tenant, in the metrics and in `tenant list`.
    let dropped_series = |t| format!("tierce_tenant_datagrams_over_quota_total{{tenant=\"{t}\"}}");
    assert!(daemon.scrape_metric(&dropped_series("loud")) > 1_000.0);
    assert!(daemon.scrape_metric(&dropped_series("calm")) < 1.0);
    assert!(daemon.tenant_row("loud")["over_quota"].as_u64() > Some(1_000));
    assert_eq!(daemon.tenant_row("calm")["over_quota"], 0);
    assert!(daemon.tenant_row("loud")["delayed"].as_u64() > Some(100));
    assert_eq!(daemon.tenant_row("calm")["delayed"], 0);
    let sent = state.datagrams_sent.load(Ordering::Relaxed);
    let growth_mib = daemon.resident_kib().saturating_sub(before) >> 10;
    eprintln!(
        "p99 quiet {baseline:?}, under flood {under_flood:?}; {sent} sent, {dropped} dropped; \
         {growth_mib} MiB more"
    );
    assert_eq!(
        east_site_session_id(&sites).await,
        initial_session,
        "the calm tenant's session was lost"
    );
    // Some growth is expected: each flooding connection can fill its receive window, and the tenant
    // can fill its queue.
    assert!(growth_mib < 64, "{growth_mib} MiB");
    assert!(dropped > 1_000.0, "the flood was not beyond its quota: {dropped} of {sent}");
    assert!(under_flood < Duration::from_millis(200), "{under_flood:?} (quiet: {baseline:?})");
    sites.stop().await;
    run_blocking(move || drop(daemon)).await;
}

#[tokio::test]
async fn tenant_over_memory_budget_restarts_without_affecting_others() {
    let temp_dir = world_readable_tempdir();
    let mut daemon = ArbitratorProcess::start(&temp_dir.path().join("arb"));
    let (calm, greedy) = (TestTenant::new("calm"), TestTenant::new("greedy"));
    calm.add_to_arbitrator(&daemon.data_dir);
    greedy.add_to_arbitrator(&daemon.data_dir);
    expect_tenant_command_success(
        &daemon.data_dir,
        &["quota", "greedy", "--memory-bytes", "4000000"],
    );
    let others = SitePair::form_cluster(&calm, daemon.listen_addr).await;
    let mut sites = SitePair::form_cluster(&greedy, daemon.listen_addr).await;
    let memory_used = |daemon: &ArbitratorProcess, name| {
        daemon.tenant_row(name)["memory_bytes"].as_u64().unwrap()
    };
    assert!((10_000..1_000_000).contains(&memory_used(&daemon, "greedy")));
    let initial_session = east_site_session_id(&others).await;

    // A site poses as the leader and sends an entry that exhausts the memory budget. Each operation
    // in the entry takes 2 bytes on the wire, but about 100 bytes once decoded.
    let hostile = LatencyProbe::replace_west_site(&mut sites, &greedy, daemon.listen_addr).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let last =
        sites.0[0].handle.inspect(|m, _| m.ledger().map(|l| (l.last_index(), l.raft_term())));
    let (prev_index, prev_raft_term) = last.await.flatten().unwrap();
    let raft_term = RaftTerm(prev_raft_term.0 + 10);
    let payload = EntryPayload::Batch(vec![Op::Resume { ticket: TicketId(1) }; 32_000]);
    let entries = vec![Entry { index: prev_index.next(), raft_term, wall_ms: 0, payload }];
    let (commit, round) = (prev_index, ReadRound(1));
    let append = AppendEntries {
        raft_term,
        prev_index,
        prev_raft_term,
        entries,
        commit_index: commit,
        round,
    };
    hostile.send(Message::Ledger(LedgerMessage::Append(append)));

    wait_for_async("it stops", WAIT_TIMEOUT, async || {
        daemon.read_log().contains("its budget is 4000000")
    })
    .await;
    daemon.wait_for_log_line("tenant quota greedy --memory-bytes");
    wait_for_async("it starts again", WAIT_TIMEOUT, async || {
        daemon.tenant_state("greedy") == "serving"
    })
    .await;
    assert!(memory_used(&daemon, "greedy") < 1_000_000 && memory_used(&daemon, "calm") < 1_000_000);
    assert_eq!(daemon.tenant_state("calm"), "serving");
    assert_eq!(east_site_session_id(&others).await, initial_session);
}

/// Keeps the arbitrator and the flooder from competing for a core. Pid 0 is the calling thread.
fn pin_to_core(process: Pid, core: usize) {
    let mut cores = CpuSet::new();
    // Failure is ignored: on a single-core machine both share the core.
    if cores.set(core).is_ok() {
        let _ = sched_setaffinity(process, &cores);
    }
}

/// Poses as a site, sends lease renewals to the arbitrator, and times the responses.
struct LatencyProbe {
    link: Link,
    events: tokio::sync::mpsc::Receiver<LinkEvent>,
    tenant: Tenant,
    cluster_and_member_id: (tierce_ticket::ids::ClusterId, tierce_ticket::ids::MemberId),
    renewal_seq: u64,
}

impl LatencyProbe {
    /// Stops the site `west`, and connects a probe to the arbitrator with that site's identity.
    async fn replace_west_site(sites: &mut SitePair, fixture: &TestTenant, to: SocketAddr) -> Self {
        let ids =
            sites.0[1].handle.inspect(|m, _| m.cluster_and_member_id()).await.flatten().unwrap();
        let east = &sites.0[0].handle;
        let hello = east.inspect(|m, _| m.peer_hello(&"west".parse().unwrap()).cloned()).await;
        let hello = hello.flatten().unwrap();
        let west = sites.0.pop().unwrap();
        west.handle.shutdown().await;
        west.host.shut_down_link("replaced").await;
        Self::connect(fixture, "west", to, ids, hello).await
    }

    async fn connect(
        fixture: &TestTenant,
        name: &str,
        to: SocketAddr,
        ids: (tierce_ticket::ids::ClusterId, tierce_ticket::ids::MemberId),
        hello: Hello,
    ) -> Self {
        let settings = QuicLinkSettings::for_renewal_period(Duration::from_millis(500), 6);
        let (link, mut events) = Link::bind("127.0.0.1:0".parse().unwrap(), settings).unwrap();
        link.add_tenant(&fixture.member_path(name), TenantQuota::default()).unwrap();
        let tenant = Tenant::new(&fixture.name).unwrap();
        let identity = format!("tierce://{tenant}/arbitrator/arb").parse().unwrap();
        link.add_peer(PeerToDial { identity, addresses: vec![to.to_string()] }).unwrap();
        while !matches!(events.recv().await.unwrap(), LinkEvent::Up { .. }) {}
        let probe = Self { link, events, tenant, cluster_and_member_id: ids, renewal_seq: 0 };
        // The arbitrator ignores a peer that has not sent a hello (R5b).
        probe.send(Message::Hello(Hello { reply: None, ..hello }));
        probe
    }

    fn send(&self, message: Message) {
        let (cluster, from) = self.cluster_and_member_id;
        let envelope = Envelope {
            cluster,
            from,
            age: StoreProgress::default(),
            age_signature: Signature::default(),
            message,
        };
        let bytes = Bytes::from(tierce_wire::encode_envelope(0, &envelope).unwrap());
        self.link.send_frame(&self.tenant, &Name::new("arb").unwrap(), bytes).unwrap();
    }

    /// Returns the round-trip time, or 2 s if no response arrives.
    async fn measure_renewal(&mut self) -> Duration {
        self.renewal_seq += 1;
        let seq = RenewalSeq(self.renewal_seq);
        let renew = Message::Renew(RenewRequest { session: SessionId(1), seq });
        let (cluster, from) = self.cluster_and_member_id;
        let envelope = Envelope {
            cluster,
            from,
            age: StoreProgress::default(),
            age_signature: Signature::default(),
            message: renew,
        };
        let bytes = Bytes::from(tierce_wire::encode_envelope(0, &envelope).unwrap());
        let start = Instant::now();
        self.link.send_datagram(&self.tenant, &Name::new("arb").unwrap(), bytes).unwrap();
        while start.elapsed() < Duration::from_secs(2) {
            let event = tokio::time::timeout(Duration::from_secs(2), self.events.recv()).await;
            let Ok(Some(LinkEvent::Datagram { bytes, .. })) = event else { continue };
            let decoded = tierce_wire::decode_envelope(&bytes).unwrap();
            if matches!(&decoded.envelope.message, Message::RenewResponse(a) if a.seq == seq) {
                return start.elapsed();
            }
        }
        Duration::from_secs(2)
    }

    async fn measure_p99_round_trip(&mut self, rounds: usize) -> Duration {
        let mut times = Vec::new();
        for _ in 0..rounds {
            times.push(self.measure_renewal().await);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        times.sort();
        times[rounds * 99 / 100]
    }
}

const FLOODER_COUNT: usize = 8;

const GIGABIT_BYTES_PER_SECOND: u64 = 125_000_000;

#[derive(Default)]
struct FloodState {
    stop: AtomicBool,
    /// Captured packets are replayed at this rate, which bypasses QUIC's congestion control.
    replay_bytes_per_second: AtomicU64,
    datagrams_sent: AtomicU64,
    replayed_bytes: AtomicU64,
}

/// Forwards one connection, and captures the member's largest packet for replay.
struct ReplayProxy {
    socket: UdpSocket,
    member_addr: SocketAddr,
    arbitrator_addr: SocketAddr,
    captured_packet: Vec<u8>,
}

impl ReplayProxy {
    fn forward_packets(&mut self) {
        let mut packet = [0; 2_048];
        while let Ok((length, from)) = self.socket.recv_from(&mut packet) {
            let to = if from == self.member_addr { self.arbitrator_addr } else { self.member_addr };
            let _ = self.socket.send_to(&packet[..length], to);
            if from == self.member_addr && length >= self.captured_packet.len() {
                self.captured_packet = packet[..length].to_vec();
            }
        }
    }

    /// Returns the number of bytes sent, or 0 if sending fails.
    fn replay_packet(&self) -> u64 {
        self.socket.send_to(&self.captured_packet, self.arbitrator_addr).unwrap_or(0) as u64
    }
}

/// `FLOODER_COUNT` members send datagrams and frames at full rate until `state.stop` is set.
fn spawn_flood(
    fixture: &TestTenant,
    to: SocketAddr,
    state: Arc<FloodState>,
) -> std::thread::JoinHandle<()> {
    let dirs: Vec<_> = (0..FLOODER_COUNT)
        .map(|n| fixture.issue_member_dir(Role::Site, &format!("loud-{n}")))
        .collect();
    let tenant = Tenant::new(&fixture.name).unwrap();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        pin_to_core(Pid::from_raw(0), 0);
        runtime.block_on(async {
            let mut links = Vec::new();
            for dir in &dirs {
                let settings = QuicLinkSettings::for_renewal_period(Duration::from_millis(500), 6);
                let (link, events) = Link::bind("127.0.0.1:0".parse().unwrap(), settings).unwrap();
                link.add_tenant(dir, TenantQuota::default()).unwrap();
                let identity = format!("tierce://{tenant}/arbitrator/arb").parse().unwrap();
                let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
                socket.set_nonblocking(true).unwrap();
                let addresses = vec![socket.local_addr().unwrap().to_string()];
                link.add_peer(PeerToDial { identity, addresses }).unwrap();
                let member = link.local_addr().unwrap();
                links.push((
                    link,
                    events,
                    ReplayProxy {
                        socket,
                        member_addr: member,
                        arbitrator_addr: to,
                        captured_packet: vec![],
                    },
                ));
            }
            let name = Name::new("arb").unwrap();
            let (mut started_at, mut repeated) = (None, 0);
            while !state.stop.load(Ordering::Relaxed) {
                for (link, events, proxy) in &mut links {
                    proxy.forward_packets();
                    let line_rate = state.replay_bytes_per_second.load(Ordering::Relaxed);
                    if line_rate > 0 {
                        let seconds =
                            started_at.get_or_insert_with(Instant::now).elapsed().as_secs_f64();
                        for _ in 0..64 {
                            if (repeated as f64) < seconds * line_rate as f64 {
                                repeated += proxy.replay_packet();
                            }
                        }
                        state.replayed_bytes.store(repeated, Ordering::Relaxed);
                    }
                    for n in 0..32 {
                        let bytes = Bytes::from_static(&[0x55; 900]);
                        let ok = link.send_datagram(&tenant, &name, bytes).is_ok();
                        // Empty frames cost the most CPU per byte, and large frames use up the
                        // bandwidth.
                        let bytes = Bytes::from_static(&[0x55; 16_000]);
                        let frame = if n % 8 == 0 { bytes } else { Bytes::new() };
                        let _ = link.send_frame(&tenant, &name, frame);
                        state.datagrams_sent.fetch_add(u64::from(ok), Ordering::Relaxed);
                    }
                    while events.try_recv().is_ok() {}
                    tokio::task::yield_now().await;
                }
            }
        });
    })
}
