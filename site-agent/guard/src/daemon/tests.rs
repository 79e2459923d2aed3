use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use super::*;
use crate::last_resort::{LastResortOutcome, LastResortRequest, LastResortSpec};
use crate::options::MemoryLockPolicy;

#[derive(Default)]
struct WatchdogCalls {
    pet_count: Cell<u32>,
    is_disabled: Cell<bool>,
}

struct FakeWatchdog(Rc<WatchdogCalls>);

impl LastResort for FakeWatchdog {
    fn name(&self) -> &'static str {
        "watchdog"
    }

    fn wire_code(&self) -> u8 {
        1
    }

    fn watchdog_timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(1))
    }

    fn pet(&mut self) {
        self.0.pet_count.set(self.0.pet_count.get() + 1);
    }

    fn reset(&mut self, _request: &LastResortRequest<'_>) -> LastResortOutcome {
        LastResortOutcome::Recorded
    }

    fn disable_watchdog(&mut self) {
        self.0.is_disabled.set(true);
    }
}

fn unprivileged_options(socket: PathBuf) -> Options {
    let mut options = Options::new(socket, LastResortSpec::Kill);
    (options.memory_lock_policy, options.requests_realtime) = (MemoryLockPolicy::Disabled, false);
    options
}

#[test]
fn watchdog_is_petted_before_any_client_connects() {
    let dir = tempfile::tempdir().unwrap();
    let calls = Rc::new(WatchdogCalls::default());
    let open = || Ok(Box::new(FakeWatchdog(Rc::clone(&calls))) as Box<dyn LastResort>);
    let mut daemon =
        Daemon::open_with_last_resort(&unprivileged_options(dir.path().join("socket")), open)
            .unwrap();
    let (started_at, max_wait) = (Instant::now(), Duration::from_secs(10));
    for pets in 1..=3 {
        daemon.run_once(Some(max_wait)).unwrap();
        assert_eq!(calls.pet_count.get(), pets);
    }
    assert!(started_at.elapsed() < max_wait, "the pet timer did not wake the loop");
    daemon.disable_watchdog_if_idle();
    assert!(calls.is_disabled.get(), "an idle guard must disable the watchdog on exit");
}

#[test]
fn failed_start_leaves_no_open_watchdog_or_socket() {
    let dir = tempfile::tempdir().unwrap();
    let open = || panic!("the device was opened, and nobody will pet it");
    assert!(
        Daemon::open_with_last_resort(
            &unprivileged_options(dir.path().join("missing/socket")),
            open
        )
        .is_err()
    );
    let socket = dir.path().join("socket");
    let failing_open = || Err(LastResortError::UnknownName("none".to_owned()));
    assert!(
        Daemon::open_with_last_resort(&unprivileged_options(socket.clone()), failing_open).is_err()
    );
    assert!(!socket.exists(), "a failed start must remove the socket");
}
