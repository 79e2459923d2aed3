//! The synchronization primitives of this crate. Programs and the tests under `tests/` use std's.
//! The unit tests use shuttle's, which try many thread interleavings
//! (`recorder/interleaving_tests.rs`).
//!
//! So a unit test that touches a lock or an atomic of this crate must run in
//! `shuttle_impl::explore_interleavings` or `shuttle_impl::run_single_threaded`.

#[cfg(test)]
pub(crate) use shuttle_impl::{AtomicU64, Mutex, MutexGuard, thread_local, yield_now, yield_point};
#[cfg(not(test))]
pub(crate) use std_impl::{AtomicU64, Mutex, MutexGuard, thread_local, yield_now, yield_point};

#[cfg(not(test))]
mod std_impl {
    pub(crate) use std::sync::atomic::AtomicU64;
    pub(crate) use std::sync::{Mutex, MutexGuard};
    pub(crate) use std::thread::yield_now;
    pub(crate) use std::thread_local;

    /// Marks a point at which another process may see a half-written ring. Unit tests switch
    /// threads here; in other builds it does nothing.
    #[inline(always)]
    #[allow(clippy::inline_always)] // called in the middle of every record write
    pub(crate) fn yield_point() {}
}

#[cfg(test)]
pub(crate) mod shuttle_impl {
    use std::cell::Cell;

    pub(crate) use shuttle::sync::atomic::AtomicU64;
    pub(crate) use shuttle::sync::{Mutex, MutexGuard};
    pub(crate) use shuttle::thread::yield_now;
    pub(crate) use shuttle::thread_local;

    use shuttle::scheduler::{PctScheduler, RandomScheduler, RoundRobinScheduler, Scheduler};
    use shuttle::{Config, Runner};

    /// Shuttle's scheduler for probabilistic concurrency testing (PCT) looks for bugs that need up
    /// to this many ordering constraints between threads. Most races need only one or two.
    const PCT_SCHEDULER_BUG_DEPTH: usize = 3;
    /// Large, because records are built on the stack.
    const STACK_BYTES: usize = 256 << 10;

    std::thread_local! {
        static IN_SHUTTLE_RUN: Cell<bool> = const { Cell::new(false) };
    }

    pub(crate) fn yield_point() {
        if IN_SHUTTLE_RUN.get() {
            yield_now();
        }
    }

    /// Half of the iterations use the random scheduler, and half the PCT scheduler. A failing
    /// schedule is printed for `shuttle::replay`.
    pub(crate) fn explore_interleavings(
        iterations: usize,
        scenario: impl Fn() + Clone + Send + Sync + 'static,
    ) {
        run_with_scheduler(RandomScheduler::new(iterations.div_ceil(2)), scenario.clone());
        run_with_scheduler(PctScheduler::new(PCT_SCHEDULER_BUG_DEPTH, iterations / 2), scenario);
    }

    /// Shuttle's primitives work only inside a runner, even with a single thread.
    pub(crate) fn run_single_threaded(scenario: impl Fn() + Send + Sync + 'static) {
        run_with_scheduler(RoundRobinScheduler::new(1), scenario);
    }

    fn run_with_scheduler(
        scheduler: impl Scheduler + 'static,
        scenario: impl Fn() + Send + Sync + 'static,
    ) {
        let mut config = Config::new();
        config.stack_size = STACK_BYTES;
        // Silences the warning that shuttle treats all atomic orderings as `SeqCst`.
        config.silence_warnings = true;
        IN_SHUTTLE_RUN.set(true);
        Runner::new(scheduler, config).run(scenario);
        IN_SHUTTLE_RUN.set(false);
    }
}
