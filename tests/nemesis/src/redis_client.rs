//! A client that detects lost writes in a real Redis with two copies per site.
//!
//! The client writes numbers continuously, and records those that both copies acknowledged. None of
//! those may be missing later. The sites do not replicate to each other, so each write is checked
//! at the site that accepted it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use tierce_rig::MonoTime;
use tierce_rig::net::{Namespace, VirtualNetwork};
use tierce_rig::redis::RedisClient;
use tierce_rig::sites::{NODES_PER_SITE, site_machine_indices};

const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Pause between two scans for a node that accepts writes.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// A second primary is tolerated for this long, because a starting copy reports itself as primary
/// until its resource agent sets its upstream.
const SECOND_PRIMARY_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// First line of a primary's response to `ROLE`.
const PRIMARY_ROLE_REPLY_HEADER: &str = "*3";
/// The Redis key of the bitmap that holds all writes. Writing the number n sets bit n.
const WRITES_BITMAP_KEY: &str = "numbers";

#[derive(Debug, Default)]
struct WriteLog {
    /// Per site, the numbers that reached both copies.
    acknowledged_by_site: [Vec<u32>; 2],
    next_number: u32,
    last_ack_at: Option<MonoTime>,
    /// The longest time between two acknowledged writes. `take_longest_gap` resets it.
    longest_gap: Duration,
}

/// Writes from a background thread until dropped.
#[derive(Debug)]
pub(crate) struct RedisWriter {
    namespace: Arc<Namespace>,
    write_log: Arc<Mutex<WriteLog>>,
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl RedisWriter {
    pub(crate) fn start(namespace: &Arc<Namespace>) -> Self {
        let (write_log, should_stop) = (Arc::default(), Arc::new(AtomicBool::new(false)));
        let (thread_namespace, thread_log, stop) =
            (Arc::clone(namespace), Arc::clone(&write_log), Arc::clone(&should_stop));
        let thread = std::thread::spawn(move || {
            let result = thread_namespace.run_inside(|| run_write_loop(&thread_log, &stop));
            result.expect("the client's network namespace exists");
        });
        Self { namespace: Arc::clone(namespace), write_log, should_stop, thread: Some(thread) }
    }

    fn lock_log(&self) -> MutexGuard<'_, WriteLog> {
        self.write_log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the longest time without an acknowledged write since the previous call.
    pub(crate) fn take_longest_gap(&self) -> Duration {
        let mut write_log = self.lock_log();
        let current_gap = write_log
            .last_ack_at
            .map_or(Duration::ZERO, |last| MonoTime::now().duration_since(last));
        std::mem::take(&mut write_log.longest_gap).max(current_gap)
    }

    pub(crate) fn acknowledged_count(&self) -> usize {
        self.lock_log().acknowledged_by_site.iter().map(Vec::len).sum()
    }

    /// True if a write was acknowledged within the last 20 write intervals.
    pub(crate) fn is_accepting_writes(&self) -> bool {
        let last = self.lock_log().last_ack_at;
        last.is_some_and(|last| MonoTime::now().duration_since(last) < 20 * WRITE_INTERVAL)
    }

    /// Fails unless the only primary is at `site` and has every write acknowledged there.
    pub(crate) fn verify_no_lost_writes(&self, site: usize) -> anyhow::Result<()> {
        let acknowledged = self.lock_log().acknowledged_by_site[site].clone();
        let read = self.namespace.run_inside(|| {
            let primary_role = |n: &usize| {
                RedisClient::connect(VirtualNetwork::address(*n))?
                    .send_command("ROLE")
                    .filter(|r| r == PRIMARY_ROLE_REPLY_HEADER)
            };
            let mut primaries: Vec<usize> =
                (0..2 * NODES_PER_SITE).filter(|n| primary_role(n).is_some()).collect();
            if primaries.len() > 1 {
                std::thread::sleep(SECOND_PRIMARY_GRACE_PERIOD);
                primaries.retain(|n| primary_role(n).is_some());
            }
            let first =
                primaries.first().and_then(|n| RedisClient::connect(VirtualNetwork::address(*n)));
            (
                primaries,
                first.and_then(|mut redis| redis.get(WRITES_BITMAP_KEY)).unwrap_or_default(),
            )
        });
        let (primaries, bits) = read?;
        anyhow::ensure!(
            matches!(primaries[..], [primary] if site_machine_indices(site).contains(&primary)),
            "machines {primaries:?} lead, the ticket is at site {site}"
        );
        let is_stored =
            |n: &u32| bits.get(*n as usize / 8).is_some_and(|byte| byte & (0x80 >> (n % 8)) != 0);
        let lost: Vec<_> = acknowledged.iter().filter(|n| !is_stored(n)).collect();
        anyhow::ensure!(
            lost.is_empty(),
            "{} of {} acknowledged writes are lost at site {site}: {:?} ..",
            lost.len(),
            acknowledged.len(),
            &lost[..lost.len().min(5)]
        );
        Ok(())
    }
}

impl Drop for RedisWriter {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run_write_loop(write_log: &Mutex<WriteLog>, should_stop: &AtomicBool) {
    let lock = || write_log.lock().unwrap_or_else(PoisonError::into_inner);
    while !should_stop.load(Ordering::Acquire) {
        for n in (0..2).flat_map(|site| site_machine_indices(site).take(2)) {
            let Some(mut redis) = RedisClient::connect(VirtualNetwork::address(n)) else {
                continue;
            };
            while !should_stop.load(Ordering::Acquire) {
                let number = lock().next_number;
                let accepted = redis
                    .send_command(&format!("SETBIT {WRITES_BITMAP_KEY} {number} 1"))
                    .is_some_and(|r| r.starts_with(':'));
                // Never retry a number: an unacknowledged write may or may not have been stored.
                lock().next_number += 1;
                if !accepted {
                    break;
                }
                if redis.wait_for_replicas(1) {
                    lock().record_ack(n / NODES_PER_SITE, number);
                }
                std::thread::sleep(WRITE_INTERVAL);
            }
        }
        std::thread::sleep(RECONNECT_INTERVAL);
    }
}

impl WriteLog {
    fn record_ack(&mut self, site: usize, number: u32) {
        let now = MonoTime::now();
        self.acknowledged_by_site[site].push(number);
        let gap =
            self.last_ack_at.replace(now).map_or(Duration::ZERO, |last| now.duration_since(last));
        self.longest_gap = self.longest_gap.max(gap);
    }
}
