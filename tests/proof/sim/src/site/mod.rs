//! Simulates one machine with misbehaving services, using the real state machines of the service
//! runner ([`tierce_enforcement`]) and the guard ([`tierce_guard::core`]).
//!
//! The kernel, the services and the code that drives the state machines are models. The ledger is
//! reduced to its worst case: another site starts the services at the very instant at which the
//! lease ends or the ticket is released.
//!
//! A run panics if it breaks one of these invariants:
//! - EXCL: the machine has no effect while the other site runs.
//! - PERMIT: nothing starts without a lease.
//! - PATIENCE: a service that would stop in its own time is not killed under a renewed lease, nor
//!   in the first half of the stop budget.
//! - NO RESET: a working guard resets no machine under a renewed lease, or for contained services.
//! - RECOVERY: services that can stop run again after the faults.
//!
//! Each run picks a last resort for the guard, and injects only the faults that this last resort
//! covers according to docs/explanation/safety.md.

mod agent;
mod executor;
mod guard;
mod host;

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_tests::random::Random;
use tierce_ticket::timing::Profile;

use agent::Agent;
use guard::GuardProcess;
use host::{Host, LastResort, ServiceBehavior, ServiceKind, StopBehavior};

const TICK_INTERVAL: Duration = ms(10);
const FAULT_ROUNDS_PER_SEED: usize = 4;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

macro_rules! cases {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A situation that at least one seed must reach, to show that the invariants were tested
        /// in it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum CoveragePoint { $($(#[$doc])+ $name,)+ }

        impl CoveragePoint {
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

cases! {
    /// The lease has expired, so the other site has started the services.
    Takeover,
    /// A planned stop has outlasted a whole lease, and has ended with a release.
    SlowMove,
    /// The lease has run out during a planned stop.
    LapseDuringMove,
    /// The executor has killed a process in order to stop a resource.
    KillByExecutor,
    /// The guard has killed a process.
    KillByGuard,
    /// The guard's stop command has confirmed that the services are stopped.
    StopByGuard,
    /// The guard has skipped its last resort, because empty cgroups proved that the services had
    /// ended.
    ProofByCgroups,
    /// A new guard has taken over the ticket of a dead one.
    GuardInherits,
    /// The guard has reset the machine.
    ResetByGuard,
    /// The watchdog has reset the machine.
    ResetByWatchdog,
    /// A process has survived the takeover, and only the firewall rule that drops its outgoing
    /// packets has kept it from having an effect.
    Muted,
    /// A probe has reported a running service as stopped.
    ProbeLies,
    /// A process was still running after a successful stop action.
    Leftover,
    /// systemd has activated a unit on its own, as for a socket or timer, while the lease was
    /// valid.
    SelfStart,
    /// systemd has tried to activate a unit on its own, but the unit's permission to start had
    /// expired with the lease.
    ExpiredPermit,
    /// An agent that was frozen while starting the services has resumed after the lease deadline.
    ThawDuringStart,
    /// The services have run again after all faults.
    Recovery,
}

/// A point that was never reached has no entry.
pub type CoverageCounts = BTreeMap<CoveragePoint, u64>;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Partition,
    MoveTicket,
    KillAgent,
    FreezeAgent,
    KillGuard,
    FreezeGuard,
    KillAgentAndGuard,
    FreezeAgentAndGuard,
    CrashService,
    HangDisk,
    DeleteLeaseFile,
}

/// The ticket's state as the voters see it. It stands in for the whole ledger and the other site.
#[derive(Debug, Default)]
struct LedgerModel {
    term: u64,
    /// While this is false, the other site is assumed to run the services.
    is_held_locally: bool,
    is_moving: bool,
    lease_deadline: Duration,
}

struct SiteSim {
    random: Random,
    host: Host,
    ledger: LedgerModel,
    agent: Option<Agent>,
    guard: Option<GuardProcess>,
    /// If true, this run may delete the lease file but never kills the guard. The two faults are
    /// not combined, because a restarted guard needs that file.
    may_delete_lease_file: bool,
    partitioned_until: Duration,
    /// Until this time the agent is frozen, or dead if `agent` is `None`.
    agent_resumes_at: Duration,
    guard_resumes_at: Duration,
}

/// Panics if an invariant is violated. `is_verbose` prints each event.
pub fn run_seed(seed: u64, is_verbose: bool) -> CoverageCounts {
    let mut site = SiteSim::new(seed, is_verbose);
    for _ in 0..FAULT_ROUNDS_PER_SEED {
        site.grant_ticket_if_reachable();
        for _ in 0..site.random.range_inclusive(1, 4) {
            let max_duration = site.random.pick(&[ms(300), ms(2_000), ms(6_000)]);
            let pause = site.random.duration_up_to(max_duration);
            site.run_for(pause);
            site.inject_random_fault();
        }
        let idle = site.random.pick(&[ms(4_000), ms(14_000), ms(25_000)]);
        site.run_for(idle);
    }
    site.assert_recovery();
    site.host.coverage
}

impl SiteSim {
    fn new(seed: u64, is_verbose: bool) -> Self {
        use StopBehavior::{Fails, Hangs, LeavesProcess, Takes};
        let mut random = Random::new(seed);
        let last_resort = random.pick(&[LastResort::Kill, LastResort::Sysrq, LastResort::Watchdog]);
        let kinds = [
            ServiceKind::SystemdUnit,
            ServiceKind::ContainedScript,
            ServiceKind::EscapingDaemon,
            ServiceKind::Mount,
        ];
        // Services that are not contained require a reset as the last resort (rule C5). So `Kill`
        // is tested only with the first two kinds, which are contained.
        let kinds = if last_resort == LastResort::Kill { &kinds[..2] } else { &kinds };
        let services = (0..random.range_inclusive(1, 3)).map(|_| {
            let slow = Takes(random.pick(&[ms(700), ms(1_500), ms(9_000), ms(60_000)]));
            ServiceBehavior {
                kind: random.pick(kinds),
                start_duration: random.pick(&[ms(20), ms(400), ms(3_000)]),
                stop_behavior: random.pick(&[
                    Takes(ms(50)),
                    slow,
                    slow,
                    slow,
                    Hangs,
                    Fails,
                    LeavesProcess,
                ]),
                lies_in_probes: random.one_in(2),
                is_self_activating: random.one_in(2),
            }
        });
        Self {
            host: Host::new(Profile::Lan.timing(), last_resort, services.collect(), is_verbose),
            may_delete_lease_file: random.one_in(5),
            random,
            ledger: LedgerModel::default(),
            agent: None,
            guard: None,
            partitioned_until: Duration::ZERO,
            agent_resumes_at: Duration::ZERO,
            guard_resumes_at: Duration::ZERO,
        }
    }

    fn grant_ticket_if_reachable(&mut self) {
        let now = self.host.now;
        if !self.ledger.is_held_locally && now >= self.partitioned_until.max(self.agent_resumes_at)
        {
            let (term, deadline) = (self.ledger.term + 2, now + self.host.timing.usable_lease());
            self.ledger = LedgerModel {
                term,
                is_held_locally: true,
                is_moving: false,
                lease_deadline: deadline,
            };
            self.host.log(format_args!("granted under term {term}"));
        }
    }

    fn inject_random_fault(&mut self) {
        let fault = self.random.pick_weighted(&[
            (4, Fault::Partition),
            (4, Fault::MoveTicket),
            (3, Fault::KillAgent),
            (3, Fault::FreezeAgent),
            (2, Fault::KillGuard),
            (1, Fault::FreezeGuard),
            (1, Fault::KillAgentAndGuard),
            (2, Fault::FreezeAgentAndGuard),
            (2, Fault::CrashService),
            (1, Fault::HangDisk),
            (if self.may_delete_lease_file { 6 } else { 0 }, Fault::DeleteLeaseFile),
        ]);
        let max_duration = self.random.pick(&[ms(2_000), ms(7_000), ms(20_000)]);
        let until = self.host.now + self.random.duration_up_to(max_duration);
        self.host.log(format_args!("{fault:?} until {until:.2?}"));
        self.apply_fault(fault, until);
    }

    fn apply_fault(&mut self, fault: Fault, until: Duration) {
        let host = &mut self.host;
        let index = self.random.index(host.resources.len());
        let tolerates_absent_guard =
            host.last_resort == LastResort::Watchdog || host.are_all_services_contained();
        match fault {
            Fault::Partition => self.partitioned_until = until,
            Fault::MoveTicket => self.ledger.is_moving = true,
            Fault::KillAgent => (self.agent, self.agent_resumes_at) = (None, until),
            Fault::FreezeAgent => self.agent_resumes_at = until,
            Fault::KillGuard if !self.may_delete_lease_file && self.guard.take().is_some() => {
                let is_late = tolerates_absent_guard && self.random.one_in(3);
                self.guard_resumes_at = if is_late { until } else { host.now + ms(300) };
            }
            Fault::FreezeGuard if tolerates_absent_guard => self.guard_resumes_at = until,
            Fault::KillAgentAndGuard => {
                self.apply_fault(Fault::KillAgent, until);
                self.apply_fault(Fault::KillGuard, until);
            }
            Fault::FreezeAgentAndGuard => {
                self.apply_fault(Fault::FreezeAgent, until);
                self.apply_fault(Fault::FreezeGuard, until);
            }
            Fault::CrashService => host.resources[index].end_processes(),
            Fault::HangDisk if host.last_resort != LastResort::Kill => {
                host.disk_hangs_until = until;
            }
            Fault::DeleteLeaseFile => host.lease_file = None,
            Fault::KillGuard | Fault::FreezeGuard | Fault::HangDisk => {}
        }
    }

    fn run_for(&mut self, span: Duration) {
        let until = self.host.now + span;
        while self.host.now < until {
            self.tick();
        }
    }

    fn tick(&mut self) {
        self.host.tick(&mut self.random);
        if self.random.one_in(2) {
            self.tick_agent();
            self.tick_guard();
        } else {
            self.tick_guard();
            self.tick_agent();
        }
        let host = &mut self.host;
        if std::mem::take(&mut host.was_reset) {
            (self.agent, self.guard) = (None, None);
            let booted_at = host.now + ms(3_000);
            (self.agent_resumes_at, self.guard_resumes_at) = (booted_at, booted_at);
        }
        if self.ledger.is_held_locally && host.now >= self.ledger.lease_deadline {
            self.ledger.is_held_locally = false;
            host.record_coverage(CoveragePoint::Takeover);
        }
        if !self.ledger.is_held_locally {
            host.assert_no_effect_after_takeover();
        }
    }

    fn tick_agent(&mut self) {
        let host = &mut self.host;
        if host.now >= self.agent_resumes_at {
            let agent = self.agent.get_or_insert_with(|| Agent::new(host));
            let ledger = (host.now >= self.partitioned_until).then_some(&mut self.ledger);
            agent.tick(host, ledger, self.guard.as_mut().map(|guard| &mut guard.socket));
        }
    }

    fn tick_guard(&mut self) {
        let host = &mut self.host;
        if host.now >= self.guard_resumes_at {
            let is_locked = self.agent.as_ref().is_some_and(Agent::has_running_jobs);
            self.guard.get_or_insert_with(|| GuardProcess::new(host)).tick(host, is_locked);
        } else {
            host.guard_last_absent_at = host.now;
        }
        if let Some(guard) = &mut self.guard {
            guard.advance_stop_command(host);
        }
    }

    fn assert_recovery(&mut self) {
        if !self.host.resources.iter().all(|resource| resource.service.can_stop()) {
            return;
        }
        for _ in 0..600 {
            self.grant_ticket_if_reachable();
            self.run_for(ms(1_000));
            let has_started = self.agent.as_ref().is_some_and(Agent::has_started_services);
            if has_started
                && self.host.is_serving()
                && self.ledger.is_held_locally
                && !self.ledger.is_moving
            {
                return self.host.record_coverage(CoveragePoint::Recovery);
            }
        }
        panic!("RECOVERY: the services stay down");
    }
}
