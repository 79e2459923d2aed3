//! Decides which lease the kernel enforces for a ticket's resources on this machine.

use std::time::Duration;

use tierce_containment::{Lease, TicketDirectory};

use super::RunPhase;
use super::event_loop::RunnerTask;
use super::removed::RemovedResource;
use super::settings::{LeaseLossAction, PartSpec};

/// The executor enrolls only the parts that it runs itself in the containment registry.
fn is_registry_member(kind: &PartSpec) -> bool {
    matches!(kind, PartSpec::Resource(_) | PartSpec::Removed(RemovedResource::Known(_)))
}

/// A data store has a cgroup under the lease too, although it does not count as a registry member.
/// The difference is that only the store's driver can prove a demotion.
fn has_cgroup(kind: &PartSpec) -> bool {
    is_registry_member(kind) || matches!(kind, PartSpec::DataPrimary(_))
}

impl RunnerTask {
    /// Returns true if some resource of the ticket may get a cgroup on this machine. Always true
    /// under Pacemaker, whose systemd units use this agent's lease and guard.
    fn has_cgroups(&self, index: usize) -> bool {
        self.tickets[index].settings.part_specs.iter().any(has_cgroup)
            || self.backend.is_clustered() && !self.backend.enforces_leases()
    }

    /// `None` if the ticket has no resource that could get a cgroup.
    pub(super) fn ticket_directory(&self, index: usize) -> Option<TicketDirectory> {
        let settings = &self.tickets[index].settings;
        self.has_cgroups(index).then(|| self.kernel_leases.directory(&settings.name))
    }

    /// Updates the lease that the kernel enforces. The last lease is left to expire during an
    /// unplanned stop, and while a restarted agent has no command for the ticket yet.
    pub(super) fn publish_kernel_lease(&mut self, index: usize) {
        let (settings, machine) = (&self.tickets[index].settings, &self.tickets[index].machine);
        if !self.has_cgroups(index) {
            return;
        }
        let term = machine.term().0;
        if !machine.needs_renewals() {
            if machine.phase() == RunPhase::Stopped {
                self.kernel_leases.expire(&settings.name);
            }
        } else if settings.loss_action == LeaseLossAction::Freeze {
            self.kernel_leases.publish(&settings.name, Lease::endless(term));
        } else if let Some(cut_at) = self.endpoint_deadline(index) {
            let [stop_at, cut_at] =
                [self.begin_stop_at(index), cut_at].map(|at| Duration::from_nanos(at.as_nanos()));
            let has_non_members = !settings.part_specs.iter().all(is_registry_member);
            self.kernel_leases.publish(
                &settings.name,
                Lease {
                    term,
                    stop_at,
                    egress_cutoff_at: cut_at,
                    has_unenrolled_dependents: has_non_members,
                },
            );
        }
    }
}
