//! The kernel, the files on tmpfs and the services. The invariants are checked here.

use std::fmt;
use std::time::Duration;

use tierce_enforcement::lease::{Lease, permits_start};
use tierce_enforcement::stop::CgroupState;
use tierce_tests::random::Random;
use tierce_ticket::timing::Timing;

use super::{Case, Coverage, TICK, ms};

const KILL_LATENCY: Duration = ms(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastResort {
    Kill,
    Sysrq,
    Watchdog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Unit,
    /// An OCF agent that is declared to be contained.
    Script,
    /// It has processes, and an effect outside its cgroup.
    EscapingDaemon,
    /// It has a process only during its start.
    Mount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopBehavior {
    Takes(Duration),
    Hangs,
    Fails,
    /// The action succeeds at once, and leaves a process that ignores SIGTERM.
    LeavesProcess,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Service {
    pub(super) kind: Kind,
    pub(super) start_time: Duration,
    pub(super) stop: StopBehavior,
    /// Its probe says "not running" as soon as a stop has begun.
    pub(super) lies_in_probes: bool,
    /// A socket or a timer starts it, if it is a unit.
    pub(super) starts_itself: bool,
}

impl Service {
    fn is_contained(&self) -> bool {
        matches!(self.kind, Kind::Unit | Kind::Script)
    }

    pub(super) fn can_stop(&self) -> bool {
        self.is_contained() || !matches!(self.stop, StopBehavior::Hangs | StopBehavior::Fails)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Down,
    Starting {
        until: Duration,
    },
    Up,
    Stopping {
        until: Duration,
    },
}

/// What the executor has recorded of a resource.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) is_member: bool,
    pub(super) has_permit: bool,
    pub(super) has_unfinished_start: bool,
    pub(super) has_pending_stop: bool,
}

#[derive(Debug)]
pub(super) struct Resource {
    pub(super) service: Service,
    pub(super) phase: Phase,
    pub(super) has_processes: bool,
    /// A fatal signal takes effect then.
    pub(super) dies_at: Option<Duration>,
    pub(super) records: Records,
}

impl Resource {
    fn new(service: Service) -> Self {
        let records = Records::default();
        Self { service, phase: Phase::Down, has_processes: false, dies_at: None, records }
    }

    pub(super) fn cgroup(&self) -> CgroupState {
        let is_contained = self.records.is_member && self.service.is_contained();
        CgroupState { is_contained, is_populated: Some(self.has_processes) }
    }

    pub(super) fn is_starting(&self) -> bool {
        matches!(self.phase, Phase::Starting { .. })
    }

    pub(super) fn end_processes(&mut self) {
        (self.has_processes, self.dies_at) = (false, None);
        if !self.has_outside_effect() {
            self.phase = Phase::Down;
        }
    }

    fn has_outside_effect(&self) -> bool {
        !self.service.is_contained() && matches!(self.phase, Phase::Up | Phase::Stopping { .. })
    }
}

pub(super) struct Host {
    pub(super) now: Duration,
    pub(super) timing: Timing,
    pub(super) resort: LastResort,
    pub(super) resources: Vec<Resource>,
    pub(super) lease_file: Option<Lease>,
    /// The egress rule drops the members' packets from then on.
    cut_at: Duration,
    /// The term of the ticket that a new guard must take over.
    pub(super) guarded_term: Option<u64>,
    /// D − W − B of the last renewal in this boot.
    pub(super) stop_at: Option<Duration>,
    /// The first such instant that has passed since the services last started.
    pub(super) lapsed_at: Option<Duration>,
    pub(super) watchdog_fires_at: Option<Duration>,
    /// No process ends until then.
    pub(super) disk_hangs_until: Duration,
    /// The last instant at which the guard was dead or frozen.
    pub(super) guard_absent_at: Duration,
    pub(super) was_reset: bool,
    pub(super) coverage: Coverage,
    is_verbose: bool,
}

impl Host {
    pub(super) fn new(
        timing: Timing,
        resort: LastResort,
        services: Vec<Service>,
        is_verbose: bool,
    ) -> Self {
        if is_verbose {
            println!("{resort:?}: {services:?}");
        }
        Self {
            now: ms(100_000),
            timing,
            resort,
            resources: services.into_iter().map(Resource::new).collect(),
            lease_file: None,
            cut_at: Duration::ZERO,
            guarded_term: None,
            stop_at: None,
            lapsed_at: None,
            watchdog_fires_at: None,
            disk_hangs_until: Duration::ZERO,
            guard_absent_at: Duration::ZERO,
            was_reset: false,
            coverage: Coverage::new(),
            is_verbose,
        }
    }

    pub(super) fn log(&self, event: fmt::Arguments<'_>) {
        if self.is_verbose {
            println!("{:.2?} {event}", self.now);
        }
    }

    pub(super) fn cover(&mut self, case: Case) {
        if case != Case::Muted {
            self.log(format_args!("{case:?}"));
        }
        *self.coverage.entry(case).or_default() += 1;
    }

    pub(super) fn is_all_contained(&self) -> bool {
        self.resources.iter().all(|resource| resource.service.is_contained())
    }

    pub(super) fn is_serving(&self) -> bool {
        // A new agent adopts a service that has ignored its stop.
        let runs =
            |r: &Resource| matches!(r.phase, Phase::Up | Phase::Stopping { until: Duration::MAX });
        self.now < self.cut_at && self.resources.iter().all(runs)
    }

    pub(super) fn publish(&mut self, lease: Lease) {
        (self.lease_file, self.cut_at) = (Some(lease), lease.cut_at);
    }

    /// Whether the cgroup of each member proves its stop.
    pub(super) fn have_members_ended(&self) -> bool {
        self.resources.iter().all(|r| !r.records.is_member || r.cgroup().proves_stop())
    }

    pub(super) fn tick(&mut self, random: &mut Random) {
        self.now += TICK;
        let now = self.now;
        self.lapsed_at = self.lapsed_at.or(self.stop_at.filter(|at| now >= *at));
        if self.watchdog_fires_at.is_some_and(|at| now >= at) {
            self.reset(Case::ResetByWatchdog);
        }
        if now < self.disk_hangs_until {
            return;
        }
        for index in 0..self.resources.len() {
            let resource = &mut self.resources[index];
            let Service { kind, starts_itself, .. } = resource.service;
            match resource.phase {
                // A signal does not undo a system call that is under way.
                Phase::Starting { until } if now >= until => {
                    resource.phase = Phase::Up;
                    if kind == Kind::Mount {
                        resource.end_processes();
                    }
                }
                Phase::Stopping { until } if now >= until => {
                    resource.phase = Phase::Down;
                    resource.end_processes();
                }
                _ if resource.dies_at.is_some_and(|at| now >= at) => resource.end_processes(),
                Phase::Down if kind == Kind::Unit && starts_itself && random.one_in(20) => {
                    self.activate_unit(index);
                }
                _ => {}
            }
        }
    }

    fn activate_unit(&mut self, index: usize) {
        let had_permit = self.resources[index].records.has_permit;
        if self.start(index) {
            self.cover(Case::SelfStart);
        } else if had_permit {
            self.cover(Case::ExpiredPermit);
        }
    }

    /// Returns `false` if systemd skips the start.
    pub(super) fn start(&mut self, index: usize) -> bool {
        let resource = &mut self.resources[index];
        resource.records.has_permit &= permits_start(self.lease_file, self.now);
        if resource.service.kind == Kind::Unit && !resource.records.has_permit {
            return false;
        }
        assert!(self.stop_at.is_some_and(|at| self.now < at), "PERMIT: a start without a lease");
        if resource.phase == Phase::Down {
            resource.phase = Phase::Starting { until: self.now + resource.service.start_time };
            resource.has_processes = true;
        }
        true
    }

    pub(super) fn kill(&mut self, index: usize, case: Case) {
        let resource = &mut self.resources[index];
        if !resource.has_processes || resource.dies_at.is_some() {
            return;
        }
        let is_due = self.lapsed_at.is_some_and(|at| self.now >= at + self.timing.stop_budget / 2);
        assert!(
            is_due || !matches!(resource.service.stop, StopBehavior::Takes(_)),
            "PATIENCE: a service is killed before its time"
        );
        resource.dies_at = Some(self.now + KILL_LATENCY);
        self.cover(case);
    }

    pub(super) fn kill_contained(&mut self, case: Case) {
        for index in 0..self.resources.len() {
            if self.resources[index].cgroup().is_contained {
                self.kill(index, case);
            }
        }
    }

    pub(super) fn reset(&mut self, case: Case) {
        self.cover(case);
        let is_recent = |at: Duration| self.now <= at + KILL_LATENCY + 2 * TICK;
        let is_guard_late = is_recent(self.guard_absent_at);
        assert!(
            self.lapsed_at.is_some() || (is_guard_late && case == Case::ResetByWatchdog),
            "NO RESET: a reset under a renewed lease"
        );
        let lacks_proof = is_recent(self.disk_hangs_until) || self.lease_file.is_none();
        assert!(
            !self.is_all_contained() || is_guard_late || lacks_proof,
            "NO RESET: a reset for contained services"
        );
        for resource in &mut self.resources {
            *resource = Resource::new(resource.service);
        }
        (self.lease_file, self.guarded_term, self.watchdog_fires_at) = (None, None, None);
        (self.stop_at, self.was_reset) = (None, true);
    }

    /// A process can write to a shared disk, so the egress rule is enough only where nothing else
    /// is promised: without a watchdog, until a guard is back and has had its stop budget.
    pub(super) fn assert_no_effect(&mut self) {
        let is_muted = self.resort != LastResort::Watchdog
            && self.now <= self.guard_absent_at + self.timing.stop_budget + TICK
            && self.now >= self.cut_at;
        for Resource { service: Service { kind, .. }, has_processes, records, .. } in
            &self.resources
        {
            assert!(
                !has_processes || (is_muted && records.is_member),
                "EXCL: a process ({kind:?}) runs after the takeover"
            );
        }
        assert!(
            !self.resources.iter().any(Resource::has_outside_effect),
            "EXCL: an effect outside the cgroups outlasts the takeover"
        );
        if self.resources.iter().any(|resource| resource.has_processes) {
            self.cover(Case::Muted);
        }
    }
}
