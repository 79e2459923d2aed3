//! Decides which lease the kernel enforces for a ticket's resources on this machine.

use std::time::Duration;

use tierce_containment::{Lease, TicketDirectory};

use super::RunPhase;
use super::event_loop::RunnerTask;
use super::removed::RemovedResource;
use super::settings::{LeaseLossAction, ServiceComponent};

/// Only resources that the executor runs are enrolled in the containment registry.
fn is_in_containment_registry(component: &ServiceComponent) -> bool {
    matches!(
        component,
        ServiceComponent::Resource(_) | ServiceComponent::Removed(RemovedResource::Recorded(_))
    )
}

/// A data store also has a cgroup under the lease, although `is_in_containment_registry` is false
/// for it. It is excluded there because an empty cgroup does not prove a demotion; only the store's
/// driver can.
fn may_have_cgroup(component: &ServiceComponent) -> bool {
    is_in_containment_registry(component) || matches!(component, ServiceComponent::DataPrimary(_))
}

impl RunnerTask {
    /// Returns true if some resource of the ticket may get a cgroup on this machine. Always true
    /// under Pacemaker, whose systemd units use this agent's lease and guard.
    fn may_have_cgroups(&self, index: usize) -> bool {
        self.tickets[index].settings.components.iter().any(may_have_cgroup)
            || self.backend.is_clustered() && !self.backend.enforces_leases()
    }

    /// `None` if the ticket has no resource that could get a cgroup.
    pub(super) fn containment_directory(&self, index: usize) -> Option<TicketDirectory> {
        let settings = &self.tickets[index].settings;
        self.may_have_cgroups(index).then(|| self.kernel_leases.ticket_dir(&settings.name))
    }

    /// Updates the lease that the kernel enforces. The last lease is left to expire during an
    /// unplanned stop, and while a restarted agent has no command for the ticket yet.
    pub(super) fn publish_kernel_lease(&mut self, index: usize) {
        let (settings, machine) =
            (&self.tickets[index].settings, &self.tickets[index].state_machine);
        if !self.may_have_cgroups(index) {
            return;
        }
        let term = machine.term().0;
        if !machine.needs_lease_renewals() {
            if machine.phase() == RunPhase::Stopped {
                self.kernel_leases.expire(&settings.name);
            }
        } else if settings.lease_loss_action == LeaseLossAction::Freeze {
            self.kernel_leases.publish(&settings.name, Lease::endless(term));
        } else if let Some(cut_at) = self.endpoints_shut_at(index) {
            let [stop_at, cut_at] = [self.lease_stop_due_at(index), cut_at]
                .map(|at| Duration::from_nanos(at.as_nanos()));
            let has_non_members = settings.components.iter().any(|component| {
                !is_in_containment_registry(component)
                    && !matches!(component, ServiceComponent::Borrowers(_))
            });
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
