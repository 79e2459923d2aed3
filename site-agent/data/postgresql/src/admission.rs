//! Detects a postmaster that refuses or ignores new clients. Open sessions hide that.

use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tierce_driver_api::{Result, bail};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use crate::control::LockFile;
use crate::server::{LocalServer, read_process_field};
use crate::session::connect_socket;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
/// Shorter than the minute for which an idle postmaster sleeps.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(45);
/// Longer than that minute.
const MAX_IDLE_SLEEP: Duration = Duration::from_secs(70);
/// An ordinary failover ends before the first check for a hang.
const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HANG_TIMEOUT: Duration = Duration::from_secs(4);
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

#[derive(Clone, Copy, Debug, Default)]
struct ProbeState {
    is_refused: bool,
    /// The start of the oldest probe since which the server has answered none.
    unanswered_since: Option<Instant>,
}

/// A probe starts a process, so an idle server gets none.
#[derive(Debug, Default)]
pub(crate) struct AdmissionProbe {
    pid: i32,
    sampled_at: Option<Instant>,
    probed_at: Option<Instant>,
    wakeups: Option<u64>,
    last_wakeup_at: Option<Instant>,
    /// The first wakeup that `detect_activity` has not counted yet.
    woke_at: Option<Instant>,
    state: Rc<Cell<ProbeState>>,
}

impl AdmissionProbe {
    /// Returns true if the last probe was refused. It never waits for a probe, because a late
    /// observation counts towards `stuck-timeout`.
    pub(crate) fn poll(&mut self, lock: LockFile, now: Instant) -> bool {
        if self.pid != lock.pid {
            *self = Self { pid: lock.pid, ..Self::default() };
        }
        if self.sampled_at.is_none_or(|at| now.duration_since(at) >= SAMPLE_INTERVAL) {
            self.sampled_at = Some(now);
            if self.start_probe_if_due(read_wakeups(lock.pid), now) {
                let state = Rc::clone(&self.state);
                tokio::task::spawn_local(async move {
                    let is_refused = refuses_client(&lock).await;
                    state.set(ProbeState { is_refused, unanswered_since: None });
                });
            }
        }
        self.state.get().is_refused
    }

    /// A late answer to any probe ends this state, so a server under load does not stay in it.
    pub(crate) fn is_unanswered(&self, now: Instant) -> bool {
        self.state.get().unanswered_since.is_some_and(|at| now - at >= SAMPLE_INTERVAL)
    }

    /// The pause doubles while no answer comes, because each probe may leave a hung process.
    fn start_probe_if_due(&mut self, wakeups: Option<u64>, now: Instant) -> bool {
        let (state, is_active) = (self.state.get(), self.detect_activity(wakeups, now));
        let is_due = match state.unanswered_since.zip(self.probed_at) {
            Some((first, last)) => now - last >= last - first,
            None => is_active || state.is_refused,
        };
        if is_due {
            self.probed_at = Some(now);
            let unanswered_since = state.unanswered_since.or(self.probed_at);
            self.state.set(ProbeState { unanswered_since, ..state });
        }
        is_due
    }

    /// Needs two samples with a wakeup, because the last probe or a timer may have caused one. A
    /// postmaster that misses its own timer may hang, and hide its clients.
    fn detect_activity(&mut self, wakeups: Option<u64>, now: Instant) -> bool {
        let previous = std::mem::replace(&mut self.wakeups, wakeups);
        if wakeups.is_some() && wakeups == previous {
            return self.last_wakeup_at.is_some_and(|at| now - at > MAX_IDLE_SLEEP);
        }
        self.last_wakeup_at = Some(now);
        let is_active = self.woke_at.is_some_and(|at| now.duration_since(at) < ACTIVITY_WINDOW);
        self.woke_at = (!is_active).then_some(now);
        is_active
    }
}

impl LocalServer {
    /// Runs `action` for a standby, and stops the server if its postmaster hangs meanwhile. Such a
    /// postmaster applies no setting and passes no promotion on, so only a new start helps.
    ///
    /// # Errors
    ///
    /// Fails if `action` does, and after such a stop.
    pub async fn stop_if_hung_during<T>(
        &self,
        action: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            result = Box::pin(action) => return result,
            () = self.wait_until_hung() => {}
        }
        self.stop(HANG_TIMEOUT).await?;
        bail!("its postmaster did not respond, so Tierce has stopped the server")
    }

    async fn wait_until_hung(&self) {
        loop {
            sleep(HANG_CHECK_INTERVAL).await;
            let Some(lock) = self.lock_file() else { continue };
            let wakeups = read_wakeups(lock.pid);
            if timeout(HANG_TIMEOUT, refuses_client(&lock)).await.is_err()
                && has_slept_since(lock.pid, wakeups)
            {
                return;
            }
        }
    }
}

fn read_wakeups(pid: i32) -> Option<u64> {
    read_process_field(pid, "voluntary_ctxt_switches:")
}

/// False for a process that waits for a processor or a disk, because that one is only slow.
fn has_slept_since(pid: i32, wakeups: Option<u64>) -> bool {
    read_wakeups(pid) == wakeups && matches!(read_process_field(pid, "State:"), Some('S' | 'T'))
}

/// A new process declines the request, without a login. After a failed fork, the postmaster sends
/// an error instead, and may close the socket before the request is written.
async fn refuses_client(lock: &LockFile) -> bool {
    let wakeups = read_wakeups(lock.pid);
    let mut socket = loop {
        match connect_socket(lock).await {
            Ok(socket) => break socket,
            // A full listen queue is no answer, unless the postmaster works through it.
            Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(HANG_CHECK_INTERVAL).await,
            Err(_) => return false,
        }
        if !has_slept_since(lock.pid, wakeups) {
            return false;
        }
    };
    let _ = socket.write_all(&SSL_REQUEST).await;
    matches!(socket.read_u8().await, Ok(b'E'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_postmaster_gets_no_probe() {
        let (mut probe, start) = (AdmissionProbe::default(), Instant::now());
        let samples = [(0, 1), (3, 1), (60, 2), (70, 3), (73, 4), (76, 4), (130, 5)];
        for (second, wakeups) in samples {
            let now = start + Duration::from_secs(second);
            assert_eq!(probe.detect_activity(Some(wakeups), now), second == 70);
        }
    }

    #[test]
    fn postmaster_that_misses_its_timer_gets_a_probe() {
        let (mut probe, start) = (AdmissionProbe::default(), Instant::now());
        for (second, expected) in [(0, false), (66, false), (72, true)] {
            let now = start + Duration::from_secs(second);
            assert_eq!(probe.detect_activity(Some(1), now), expected);
        }
    }

    #[test]
    fn unanswered_probe_is_repeated_ever_more_rarely() {
        let (mut probe, start) = (AdmissionProbe::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let is_due = |second: &u64| probe.start_probe_if_due(Some(*second), at(*second));
        let probed: Vec<_> = (0..60).step_by(3).filter(is_due).collect();
        assert_eq!(probed, [3, 6, 9, 15, 27, 51]);
        assert!(!probe.is_unanswered(at(4)) && probe.is_unanswered(at(6)));
    }
}
