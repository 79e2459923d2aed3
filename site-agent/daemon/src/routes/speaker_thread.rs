//! The thread of the built-in BGP, BFD and OSPF speakers (S2).
//!
//! A short stall of the main loop must not cost a session, because a router may refuse the next one
//! for a minute. But a main loop that hangs cannot withdraw its routes. So the thread falls silent
//! once the stall has outlasted the lease, and the routers drop the site.

use std::io;
use std::time::Duration;

use tierce_sys::priority::PriorityRuntime;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct SpeakerThread {
    /// Declared first, because dropping the runtime waits for the thread, which may wait for this.
    heartbeat: watch::Sender<Duration>,
    runtime: PriorityRuntime,
}

impl SpeakerThread {
    pub(super) fn spawn() -> io::Result<Self> {
        let runtime = PriorityRuntime::spawn("routing")?;
        let (heartbeat, mut heartbeats) = watch::channel(Duration::MAX);
        runtime.handle().spawn(async move {
            while heartbeats.has_changed().is_ok() {
                let max_silence = *heartbeats.borrow_and_update();
                if timeout(max_silence, heartbeats.changed()).await.is_err() {
                    tracing::warn!("the main loop hangs; suspending BGP, BFD and OSPF");
                    // Blocking the thread suspends all speakers, and keeps their routes for later.
                    while matches!(heartbeats.has_changed(), Ok(false)) {
                        std::thread::sleep(RESUME_POLL_INTERVAL);
                    }
                }
            }
        });
        Ok(Self { heartbeat, runtime })
    }

    pub(super) fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    /// The speakers fall silent unless the next call follows within `max_silence`.
    pub(super) fn keep_alive(&self, max_silence: Duration) {
        self.heartbeat.send_replace(max_silence);
    }
}

#[cfg(test)]
mod tests {
    use tierce_tests::wait::Wait;

    use super::*;

    #[test]
    fn tasks_run_beside_a_blocked_owner_only_until_its_heartbeat_expires() {
        let (thread, patience) = (SpeakerThread::spawn().unwrap(), Duration::from_secs(30));
        let responds_within = |limit| {
            let (sender, receiver) = std::sync::mpsc::channel();
            thread.handle().spawn(async move { sender.send(()) });
            receiver.recv_timeout(limit).is_ok()
        };
        for _ in 0..2 {
            thread.keep_alive(patience * 2);
            assert!(responds_within(patience));
            thread.keep_alive(Duration::from_millis(10));
            Wait::new("silence", patience).until(|| !responds_within(Duration::from_millis(300)));
        }
    }
}
