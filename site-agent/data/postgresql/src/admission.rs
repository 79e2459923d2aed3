//! Detects a postmaster that cannot start a process for a new client. Open sessions hide that.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::control::LockFile;
use crate::session::connect_socket;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
/// Shorter than the minute for which an idle postmaster sleeps.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(45);
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// A probe starts a process, so an idle server gets none.
#[derive(Debug, Default)]
pub(crate) struct AdmissionProbe {
    pid: i32,
    sampled_at: Option<Instant>,
    wakeups: Option<u64>,
    woke_at: Option<Instant>,
    is_refused: Arc<AtomicBool>,
}

impl AdmissionProbe {
    /// Returns true if the last probe was refused. It never waits for a probe, because a late
    /// observation counts towards `stuck-timeout`.
    pub(crate) fn poll(&mut self, lock: LockFile, now: Instant) -> bool {
        if self.pid != lock.pid {
            *self = Self { pid: lock.pid, ..Self::default() };
        }
        let was_refused = self.is_refused.load(Ordering::Relaxed);
        if self.sampled_at.is_none_or(|at| now.duration_since(at) >= SAMPLE_INTERVAL) {
            self.sampled_at = Some(now);
            if self.detect_activity(read_wakeups(lock.pid), now) || was_refused {
                let is_refused = Arc::clone(&self.is_refused);
                tokio::spawn(async move {
                    if let Ok(answer) = timeout(SAMPLE_INTERVAL, refuses_client(&lock)).await {
                        is_refused.store(answer, Ordering::Relaxed);
                    }
                });
            }
        }
        was_refused
    }

    /// Needs two samples with a wakeup, because the last probe or a timer may have caused one.
    fn detect_activity(&mut self, wakeups: Option<u64>, now: Instant) -> bool {
        let previous = std::mem::replace(&mut self.wakeups, wakeups);
        if wakeups.is_some() && wakeups == previous {
            return false;
        }
        let is_active = self.woke_at.is_some_and(|at| now.duration_since(at) < ACTIVITY_WINDOW);
        self.woke_at = (!is_active).then_some(now);
        is_active
    }
}

fn read_wakeups(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    count.trim().parse().ok()
}

/// A new process declines the request, without a login. After a failed fork, the postmaster sends
/// an error instead, and may close the socket before the request is written.
async fn refuses_client(lock: &LockFile) -> bool {
    let Ok(mut socket) = connect_socket(lock).await else { return false };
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
}
