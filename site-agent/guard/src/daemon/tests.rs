use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use super::*;
use crate::last_resort::{LastResortSpec, Order, Outcome};
use crate::options::LockMemory;

/// What became of a watchdog that is none.
#[derive(Default)]
struct Seen {
    pets: Cell<u32>,
    released: Cell<bool>,
}

struct Played(Rc<Seen>);

impl LastResort for Played {
    fn name(&self) -> &'static str {
        "watchdog"
    }

    fn number(&self) -> u8 {
        1
    }

    fn timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(1))
    }

    fn pet(&mut self) {
        self.0.pets.set(self.0.pets.get() + 1);
    }

    fn reset(&mut self, _order: &Order<'_>) -> Outcome {
        Outcome::Recorded
    }

    fn release(&mut self) {
        self.0.released.set(true);
    }
}

fn options(socket: PathBuf) -> Options {
    let mut options = Options::new(socket, LastResortSpec::Kill);
    (options.lock_memory, options.realtime) = (LockMemory::No, false);
    options
}

#[test]
fn a_watchdog_is_petted_from_the_start_though_nobody_connects() {
    let dir = tempfile::tempdir().unwrap();
    let seen = Rc::new(Seen::default());
    let open = || Ok(Box::new(Played(Rc::clone(&seen))) as Box<dyn LastResort>);
    let mut daemon = Daemon::with_resort(&options(dir.path().join("socket")), open).unwrap();
    let (begun, far) = (Instant::now(), Duration::from_secs(10));
    for pets in 1..=3 {
        daemon.turn(Some(far)).unwrap();
        assert_eq!(seen.pets.get(), pets);
    }
    assert!(begun.elapsed() < far, "it only woke because the test did not wait for ever");
    daemon.release();
    assert!(seen.released.get(), "nothing is guarded, so its end is no reason for a reset");
}

#[test]
fn a_start_that_fails_has_not_set_a_watchdog_going() {
    let dir = tempfile::tempdir().unwrap();
    let open = || panic!("the device was opened, and nobody will pet it");
    assert!(Daemon::with_resort(&options(dir.path().join("missing/socket")), open).is_err());
    let free = dir.path().join("socket");
    let refused = || Err(LastResortError::Unknown("none".to_owned()));
    assert!(Daemon::with_resort(&options(free.clone()), refused).is_err());
    assert!(!free.exists(), "no agent shall wait for an answer there");
}
