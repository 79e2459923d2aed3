//! A client of a real Redis with two copies at each site: it writes numbers all the time and
//! remembers which of them both copies had. None of these may ever be missing, whichever copy is
//! asked for them later.
//!
//! The sites do not copy from each other: what was written while one had the ticket is looked for
//! there.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use tierce_rig::Mono;
use tierce_rig::net::{Namespace, Net};
use tierce_rig::redis::Redis;
use tierce_rig::sites::{NODES, machines};

/// Between two writes.
const PAUSE: Duration = Duration::from_millis(5);
/// Between two rounds of looking for somebody who takes them.
const LOOK: Duration = Duration::from_millis(50);
/// A copy that begins leads until its agent has told it whom to follow.
const BEGINS: Duration = Duration::from_secs(2);
/// What a leader answers to the question for its role begins so.
const LEADS: &str = "*3";
/// A map of bits, one for each number.
const KEY: &str = "numbers";

#[derive(Debug, Default)]
struct Written {
    /// Numbers that both copies of a site had.
    acknowledged: [Vec<u32>; 2],
    next: u32,
    last: Option<Mono>,
    /// The longest time without one, since somebody asked.
    longest: Duration,
}

/// The client; it ends when dropped.
#[derive(Debug)]
pub(crate) struct Client {
    from: Arc<Namespace>,
    written: Arc<Mutex<Written>>,
    end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    /// Begins to write from this place of the network.
    pub(crate) fn start(from: &Arc<Namespace>) -> Self {
        let (written, end) = (Arc::default(), Arc::new(AtomicBool::new(false)));
        let (place, to, stop) = (Arc::clone(from), Arc::clone(&written), Arc::clone(&end));
        let thread = std::thread::spawn(move || {
            let written = place.with(|| write(&to, &stop));
            written.expect("the client's place in the network is there");
        });
        Self { from: Arc::clone(from), written, end, thread: Some(thread) }
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The longest time without an acknowledged write since the last question.
    pub(crate) fn longest(&self) -> Duration {
        let mut written = self.written();
        let open = written.last.map_or(Duration::ZERO, |last| Mono::now().since(last));
        std::mem::take(&mut written.longest).max(open)
    }

    /// How many writes were acknowledged.
    pub(crate) fn count(&self) -> usize {
        self.written().acknowledged.iter().map(Vec::len).sum()
    }

    /// Whether writes are acknowledged now.
    pub(crate) fn serves(&self) -> bool {
        let last = self.written().last;
        last.is_some_and(|last| Mono::now().since(last) < 20 * PAUSE)
    }

    /// Asks the site's leader for every number that was acknowledged there; nobody else may lead.
    pub(crate) fn check(&self, site: usize) -> anyhow::Result<()> {
        let known = self.written().acknowledged[site].clone();
        let read = self.from.with(|| {
            let leads =
                |n: &usize| Redis::connect(Net::address(*n))?.ask("ROLE").filter(|r| r == LEADS);
            let mut leaders: Vec<usize> = (0..2 * NODES).filter(|n| leads(n).is_some()).collect();
            if leaders.len() > 1 {
                std::thread::sleep(BEGINS);
                leaders.retain(|n| leads(n).is_some());
            }
            let first = leaders.first().and_then(|n| Redis::connect(Net::address(*n)));
            (leaders, first.and_then(|mut redis| redis.get(KEY)).unwrap_or_default())
        });
        let (leaders, bits) = read?;
        anyhow::ensure!(
            matches!(leaders[..], [one] if machines(site).contains(&one)),
            "machines {leaders:?} lead, the ticket is at site {site}"
        );
        let has =
            |n: &u32| bits.get(*n as usize / 8).is_some_and(|byte| byte & (0x80 >> (n % 8)) != 0);
        let lost: Vec<_> = known.iter().filter(|n| !has(n)).collect();
        anyhow::ensure!(
            lost.is_empty(),
            "{} of {} acknowledged writes are lost at site {site}: {:?} ..",
            lost.len(),
            known.len(),
            &lost[..lost.len().min(5)]
        );
        Ok(())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.end.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn write(written: &Mutex<Written>, end: &AtomicBool) {
    let lock = || written.lock().unwrap_or_else(PoisonError::into_inner);
    while !end.load(Ordering::Acquire) {
        for n in (0..2).flat_map(|site| machines(site).take(2)) {
            let Some(mut redis) = Redis::connect(Net::address(n)) else { continue };
            while !end.load(Ordering::Acquire) {
                let number = lock().next;
                let taken = redis
                    .ask(&format!("SETBIT {KEY} {number} 1"))
                    .is_some_and(|r| r.starts_with(':'));
                // A number that one copy alone has is given up: it may be there later, or not.
                lock().next += 1;
                if !taken {
                    break;
                }
                if redis.is_with(1) {
                    lock().acknowledge(n / NODES, number);
                }
                std::thread::sleep(PAUSE);
            }
        }
        std::thread::sleep(LOOK);
    }
}

impl Written {
    fn acknowledge(&mut self, site: usize, number: u32) {
        let now = Mono::now();
        self.acknowledged[site].push(number);
        let gap = self.last.replace(now).map_or(Duration::ZERO, |last| now.since(last));
        self.longest = self.longest.max(gap);
    }
}
