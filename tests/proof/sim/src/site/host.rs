//! Models the kernel, the files on tmpfs and the services, and asserts the invariants.

use std::fmt;
use std::time::Duration;

use tierce_enforcement::lease::{Lease, permits_start};
use tierce_enforcement::stop::CgroupState;
use tierce_tests::random::Random;
use tierce_ticket::timing::Timing;

use super::{CoverageCounts, CoveragePoint, TICK_INTERVAL, ms};

const KILL_LATENCY: Duration = ms(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastResort {
    Kill,
    Sysrq,
    Watchdog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceKind {
    SystemdUnit,
    /// An OCF agent that is declared to be contained.
    ContainedScript,
    /// Has an effect outside its cgroup, which killing its processes does not end.
    EscapingDaemon,
    /// Has a process only while it starts. The mount itself outlives that process.
    Mount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopBehavior {
    Takes(Duration),
    Hangs,
    Fails,
    /// The stop action succeeds at once, but leaves a process that ignores SIGTERM.
    LeavesProcess,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ServiceBehavior {
    pub(super) kind: ServiceKind,
    pub(super) start_duration: Duration,
    pub(super) stop_behavior: StopBehavior,
    /// The probe reports "not running" as soon as a stop has begun.
    pub(super) lies_in_probes: bool,
    /// Models socket or timer activation. Applies only to systemd units.
    pub(super) is_self_activating: bool,
}

impl ServiceBehavior {
    fn is_contained(&self) -> bool {
        matches!(self.kind, ServiceKind::SystemdUnit | ServiceKind::ContainedScript)
    }

    pub(super) fn can_stop(&self) -> bool {
        self.is_contained()
            || !matches!(self.stop_behavior, StopBehavior::Hangs | StopBehavior::Fails)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ServicePhase {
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

#[derive(Debug, Default)]
pub(super) struct ExecutorFlags {
    pub(super) is_under_lease: bool,
    pub(super) has_start_permit: bool,
    pub(super) has_unfinished_start: bool,
    pub(super) has_pending_stop: bool,
}

#[derive(Debug)]
pub(super) struct Resource {
    pub(super) service: ServiceBehavior,
    pub(super) phase: ServicePhase,
    pub(super) has_processes: bool,
    /// The time at which a pending fatal signal takes effect.
    pub(super) dies_at: Option<Duration>,
    pub(super) executor_flags: ExecutorFlags,
}

impl Resource {
    fn new(service: ServiceBehavior) -> Self {
        let records = ExecutorFlags::default();
        Self {
            service,
            phase: ServicePhase::Down,
            has_processes: false,
            dies_at: None,
            executor_flags: records,
        }
    }

    pub(super) fn cgroup_state(&self) -> CgroupState {
        let is_contained = self.executor_flags.is_under_lease && self.service.is_contained();
        CgroupState { is_contained, is_populated: Some(self.has_processes) }
    }

    pub(super) fn is_starting(&self) -> bool {
        matches!(self.phase, ServicePhase::Starting { .. })
    }

    pub(super) fn end_processes(&mut self) {
        (self.has_processes, self.dies_at) = (false, None);
        if !self.has_effect_outside_cgroup() {
            self.phase = ServicePhase::Down;
        }
    }

    fn has_effect_outside_cgroup(&self) -> bool {
        !self.service.is_contained()
            && matches!(self.phase, ServicePhase::Up | ServicePhase::Stopping { .. })
    }
}

pub(super) struct Host {
    pub(super) now: Duration,
    pub(super) timing: Timing,
    pub(super) last_resort: LastResort,
    pub(super) resources: Vec<Resource>,
    pub(super) lease_file: Option<Lease>,
    /// From this time on, the firewall drops the services' outgoing packets.
    egress_cut_at: Duration,
    /// The term of the ticket that a new guard must take over.
    pub(super) guarded_term: Option<u64>,
    /// When the services must begin to stop: the lease deadline minus the watchdog timeout and the
    /// stop budget (D − W − B). `None` until the first renewal after a boot.
    pub(super) services_stop_at: Option<Duration>,
    /// The first time since the services last started at which `services_stop_at` passed without a
    /// renewal. `None` if that has not happened.
    pub(super) lease_lapsed_at: Option<Duration>,
    pub(super) watchdog_fires_at: Option<Duration>,
    /// No process can exit while the disk hangs.
    pub(super) disk_hangs_until: Duration,
    /// The last instant at which the guard was dead or frozen.
    pub(super) guard_last_absent_at: Duration,
    pub(super) was_reset: bool,
    pub(super) coverage: CoverageCounts,
    is_verbose: bool,
}

impl Host {
    pub(super) fn new(
        timing: Timing,
        last_resort: LastResort,
        services: Vec<ServiceBehavior>,
        is_verbose: bool,
    ) -> Self {
        if is_verbose {
            println!("{last_resort:?}: {services:?}");
        }
        Self {
            now: ms(100_000),
            timing,
            last_resort,
            resources: services.into_iter().map(Resource::new).collect(),
            lease_file: None,
            egress_cut_at: Duration::ZERO,
            guarded_term: None,
            services_stop_at: None,
            lease_lapsed_at: None,
            watchdog_fires_at: None,
            disk_hangs_until: Duration::ZERO,
            guard_last_absent_at: Duration::ZERO,
            was_reset: false,
            coverage: CoverageCounts::new(),
            is_verbose,
        }
    }

    pub(super) fn log(&self, event: fmt::Arguments<'_>) {
        if self.is_verbose {
            println!("{:.2?} {event}", self.now);
        }
    }

    pub(super) fn record_coverage(&mut self, coverage_point: CoveragePoint) {
        if coverage_point != CoveragePoint::Muted {
            self.log(format_args!("{coverage_point:?}"));
        }
        *self.coverage.entry(coverage_point).or_default() += 1;
    }

    pub(super) fn are_all_services_contained(&self) -> bool {
        self.resources.iter().all(|resource| resource.service.is_contained())
    }

    pub(super) fn is_serving(&self) -> bool {
        // A service whose stop never ends counts as running, because a new agent adopts it.
        let is_running = |r: &Resource| {
            matches!(r.phase, ServicePhase::Up | ServicePhase::Stopping { until: Duration::MAX })
        };
        self.now < self.egress_cut_at && self.resources.iter().all(is_running)
    }

    pub(super) fn publish_lease(&mut self, lease: Lease) {
        (self.lease_file, self.egress_cut_at) = (Some(lease), lease.egress_cutoff_at);
    }

    /// True only if the cgroup of every resource under the lease proves that it has stopped.
    pub(super) fn have_leased_resources_ended(&self) -> bool {
        self.resources
            .iter()
            .all(|r| !r.executor_flags.is_under_lease || r.cgroup_state().proves_stop())
    }

    pub(super) fn tick(&mut self, random: &mut Random) {
        self.now += TICK_INTERVAL;
        let now = self.now;
        self.lease_lapsed_at =
            self.lease_lapsed_at.or(self.services_stop_at.filter(|at| now >= *at));
        if self.watchdog_fires_at.is_some_and(|at| now >= at) {
            self.reset_machine(CoveragePoint::ResetByWatchdog);
        }
        if now < self.disk_hangs_until {
            return;
        }
        for index in 0..self.resources.len() {
            let resource = &mut self.resources[index];
            let ServiceBehavior { kind, is_self_activating: starts_itself, .. } = resource.service;
            match resource.phase {
                // This arm precedes the check of `dies_at`, so a start can complete despite a
                // pending kill. A real signal does not undo a system call in progress either.
                ServicePhase::Starting { until } if now >= until => {
                    resource.phase = ServicePhase::Up;
                    if kind == ServiceKind::Mount {
                        resource.end_processes();
                    }
                }
                ServicePhase::Stopping { until } if now >= until => {
                    resource.phase = ServicePhase::Down;
                    resource.end_processes();
                }
                _ if resource.dies_at.is_some_and(|at| now >= at) => resource.end_processes(),
                ServicePhase::Down
                    if kind == ServiceKind::SystemdUnit && starts_itself && random.one_in(20) =>
                {
                    self.activate_unit(index);
                }
                _ => {}
            }
        }
    }

    fn activate_unit(&mut self, index: usize) {
        let had_permit = self.resources[index].executor_flags.has_start_permit;
        if self.start_resource(index) {
            self.record_coverage(CoveragePoint::SelfStart);
        } else if had_permit {
            self.record_coverage(CoveragePoint::ExpiredPermit);
        }
    }

    /// Returns `false` if the resource is a systemd unit without a valid start permit, because
    /// systemd skips such a start.
    pub(super) fn start_resource(&mut self, index: usize) -> bool {
        let resource = &mut self.resources[index];
        resource.executor_flags.has_start_permit &= permits_start(self.lease_file, self.now);
        if resource.service.kind == ServiceKind::SystemdUnit
            && !resource.executor_flags.has_start_permit
        {
            return false;
        }
        assert!(
            self.services_stop_at.is_some_and(|at| self.now < at),
            "PERMIT: a start without a lease"
        );
        if resource.phase == ServicePhase::Down {
            resource.phase =
                ServicePhase::Starting { until: self.now + resource.service.start_duration };
            resource.has_processes = true;
        }
        true
    }

    pub(super) fn kill_resource(&mut self, index: usize, coverage_point: CoveragePoint) {
        let resource = &mut self.resources[index];
        if !resource.has_processes || resource.dies_at.is_some() {
            return;
        }
        let is_due =
            self.lease_lapsed_at.is_some_and(|at| self.now >= at + self.timing.stop_budget / 2);
        assert!(
            is_due || !matches!(resource.service.stop_behavior, StopBehavior::Takes(_)),
            "PATIENCE: a service is killed before its time"
        );
        resource.dies_at = Some(self.now + KILL_LATENCY);
        self.record_coverage(coverage_point);
    }

    pub(super) fn kill_contained_resources(&mut self, coverage_point: CoveragePoint) {
        for index in 0..self.resources.len() {
            if self.resources[index].cgroup_state().is_contained {
                self.kill_resource(index, coverage_point);
            }
        }
    }

    pub(super) fn reset_machine(&mut self, coverage_point: CoveragePoint) {
        self.record_coverage(coverage_point);
        let is_recent = |at: Duration| self.now <= at + KILL_LATENCY + 2 * TICK_INTERVAL;
        let is_guard_late = is_recent(self.guard_last_absent_at);
        assert!(
            self.lease_lapsed_at.is_some()
                || (is_guard_late && coverage_point == CoveragePoint::ResetByWatchdog),
            "NO RESET: a reset under a renewed lease"
        );
        let lacks_proof = is_recent(self.disk_hangs_until) || self.lease_file.is_none();
        assert!(
            !self.are_all_services_contained() || is_guard_late || lacks_proof,
            "NO RESET: a reset for contained services"
        );
        for resource in &mut self.resources {
            *resource = Resource::new(resource.service);
        }
        (self.lease_file, self.guarded_term, self.watchdog_fires_at) = (None, None, None);
        (self.services_stop_at, self.was_reset) = (None, true);
    }

    /// Asserts that the machine has no effect while the other site runs the services (EXCL).
    ///
    /// A process whose packets are dropped can still write to a shared disk. Such a process is
    /// therefore tolerated only on a machine without a watchdog, and only while the guard is absent
    /// or for one stop budget after its return.
    pub(super) fn assert_no_effect_after_takeover(&mut self) {
        let is_muted = self.last_resort != LastResort::Watchdog
            && self.now <= self.guard_last_absent_at + self.timing.stop_budget + TICK_INTERVAL
            && self.now >= self.egress_cut_at;
        for Resource {
            service: ServiceBehavior { kind, .. },
            has_processes,
            executor_flags: records,
            ..
        } in &self.resources
        {
            assert!(
                !has_processes || (is_muted && records.is_under_lease),
                "EXCL: a process ({kind:?}) runs after the takeover"
            );
        }
        assert!(
            !self.resources.iter().any(Resource::has_effect_outside_cgroup),
            "EXCL: an effect outside the cgroups outlasts the takeover"
        );
        if self.resources.iter().any(|resource| resource.has_processes) {
            self.record_coverage(CoveragePoint::Muted);
        }
    }
}
