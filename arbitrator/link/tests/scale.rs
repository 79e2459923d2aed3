//! Measures an arbitrator's memory and CPU use with 2,000 connections. Ignored by default, because
//! it takes minutes.
//!
//! Run it with `cargo nextest run --release -p tierce-link --run-ignored all -E
//! 'test(two_thousand)' --no-capture`. The sites run in a child process of the same test binary, so
//! that only the arbitrator's memory is measured.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::*;
use bytes::Bytes;
use tierce_link::{
    Ca, DisconnectReason, Identity, Link, LinkEvent, PeerToDial, QuicLinkSettings, Role, Tenant,
    TenantQuota,
};
use tierce_tests::wait::{Wait, ok_if};
use tokio::time::sleep;

const TENANT_COUNT: usize = 1_000;
const PKI_DIR_ENV: &str = "TIERCE_LINK_SCALE_DIR";
const ARBITRATOR_ADDR_ENV: &str = "TIERCE_LINK_SCALE_ADDR";

fn scale_test_link_settings() -> QuicLinkSettings {
    // The memory target assumes two lease renewals per second, of which six in a row may be lost.
    QuicLinkSettings {
        event_queue_capacity: 8_192,
        ..QuicLinkSettings::for_renewal_period(Duration::from_millis(500), 6)
    }
}

fn rss_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|l| l.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn process_cpu_time_ms() -> u64 {
    // Fields 14 and 15: user and system time in ticks of 10 ms.
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let after = stat.rsplit_once(')').unwrap().1;
    let fields: Vec<u64> =
        after.split_whitespace().skip(11).take(2).map(|f| f.parse().unwrap()).collect();
    (fields[0] + fields[1]) * 10
}

fn tenant_name(i: usize) -> String {
    format!("tenant-{i}")
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs in the child process and never returns. Two sites per tenant each send about two datagrams
/// per second.
async fn send_site_traffic_forever(dir: &Path, addr: &str) {
    let mut links = Vec::new();
    for site in ["north", "south"] {
        let (link, mut events) =
            Link::bind(ephemeral_loopback_addr(), scale_test_link_settings()).unwrap();
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        for i in 0..TENANT_COUNT {
            let member = dir.join(tenant_name(i)).join(site);
            link.add_tenant(&member, TenantQuota::default()).unwrap();
            let identity = Identity::new(&tenant_name(i), Role::Arbitrator, "arb").unwrap();
            link.add_peer(PeerToDial { identity, addresses: vec![addr.into()] }).unwrap();
            sleep(Duration::from_millis(4)).await;
        }
        links.push(link);
    }
    let arb = member_name("arb");
    let tenants: Vec<_> =
        (0..TENANT_COUNT).map(|i| Tenant::new(&tenant_name(i)).unwrap()).collect();
    loop {
        for chunk in tenants.chunks(20) {
            for link in &links {
                for tenant in chunk {
                    let _ = link.send_datagram(tenant, &arb, Bytes::from_static(&[0; 64]));
                }
            }
            sleep(Duration::from_millis(9)).await;
        }
    }
}

#[tokio::test]
#[ignore = "measures; takes minutes"]
async fn two_thousand_connections_fit_into_three_hundred_megabytes() {
    if let (Ok(dir), Ok(addr)) = (std::env::var(PKI_DIR_ENV), std::env::var(ARBITRATOR_ADDR_ENV)) {
        return send_site_traffic_forever(Path::new(&dir), &addr).await;
    }
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    for i in 0..TENANT_COUNT {
        let tenant_dir = dir.path().join(tenant_name(i));
        let ca = Ca::init(&tenant_dir.join("ca"), &Tenant::new(&tenant_name(i)).unwrap()).unwrap();
        ca.issue_to_dir(Role::Arbitrator, &member_name("arb"), &tenant_dir.join("arb")).unwrap();
        ca.issue_to_dir(Role::Site, &member_name("north"), &tenant_dir.join("north")).unwrap();
        ca.issue_to_dir(Role::Site, &member_name("south"), &tenant_dir.join("south")).unwrap();
    }
    let link = start_echo_arbitrator(dir.path(), ephemeral_loopback_addr());
    let addr = link.local_addr().unwrap();
    let idle_rss = rss_kib();
    let sites = Command::new(std::env::current_exe().unwrap())
        .args([
            "--ignored",
            "--exact",
            "scale::two_thousand_connections_fit_into_three_hundred_megabytes",
        ])
        .env(PKI_DIR_ENV, dir.path())
        .env(ARBITRATOR_ADDR_ENV, addr.to_string())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let _sites = KillOnDrop(sites);
    let elapsed = wait_for_all_peers(&link).await;
    eprintln!("{} connections after {elapsed:?}, dialled one after the other", 2 * TENANT_COUNT);
    sleep(Duration::from_secs(5)).await;
    let (before, cpu, started_at) = (link.counters(), process_cpu_time_ms(), Instant::now());
    sleep(Duration::from_secs(20)).await;
    let (after, cpu, span) = (link.counters(), process_cpu_time_ms() - cpu, started_at.elapsed());
    let loaded_rss = rss_kib();
    let rate = (after.datagrams_in - before.datagrams_in) as f64 / span.as_secs_f64();
    eprintln!(
        "rss {} MiB with tenants only, {} MiB with {} connections; \
         {rate:.0} datagrams/s answered at {:.1} % of a core",
        idle_rss / 1024,
        loaded_rss / 1024,
        2 * TENANT_COUNT,
        cpu as f64 / span.as_millis() as f64 * 100.0,
    );
    assert_eq!(after.connections_down, before.connections_down);
    assert!(rate > 3_000.0, "{rate} datagrams/s came through");
    assert!(loaded_rss < 300 * 1024, "{loaded_rss} KiB");
    // After a restart of the arbitrator, all sites redial at once.
    link.shutdown("restart").await;
    drop(link);
    sleep(Duration::from_secs(3)).await;
    let link = start_echo_arbitrator(dir.path(), addr);
    let elapsed = wait_for_all_peers(&link).await;
    eprintln!("all back {elapsed:?} after a restart; {:?}", link.counters());
    eprintln!("rss {} MiB", rss_kib() / 1024);
}

fn start_echo_arbitrator(dir: &Path, addr: SocketAddr) -> Link {
    let (link, mut events) = Link::bind(addr, scale_test_link_settings()).unwrap();
    for i in 0..TENANT_COUNT {
        link.add_tenant(&dir.join(tenant_name(i)).join("arb"), TenantQuota::default()).unwrap();
    }
    let echo_link = link.clone();
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            match event {
                LinkEvent::Datagram { peer, bytes } => {
                    let _ = echo_link.send_datagram(&peer.tenant, &peer.name, bytes);
                }
                // Drop this task's handle, so that the port is released.
                LinkEvent::Down { reason: DisconnectReason::Shutdown, .. } => break,
                _ => {}
            }
        }
    });
    link
}

async fn wait_for_all_peers(link: &Link) -> Duration {
    let start = Instant::now();
    Wait::new("all peers are up", Duration::from_mins(4))
        .with_interval(Duration::from_millis(100))
        .until_async(async || ok_if(link.connected_peers().len(), |up| *up >= 2 * TENANT_COUNT))
        .await;
    start.elapsed()
}
