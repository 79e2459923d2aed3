//! Decides which lease the kernel enforces for a ticket's resources on this machine.

use std::time::Duration;

use tierce_containment::{Lease, TicketDirectory};

use super::RunPhase;
use super::removed::Removed;
use super::service::Service;
use super::settings::{Loss, Work};

/// Whether the executor runs it, and enrolls it in the registry.
fn is_member(work: &Work) -> bool {
    matches!(work, Work::Resource(_) | Work::Removed(Removed::Resource(_)))
}

/// A store needs the lease too, but only its driver proves its demotion.
fn has_cgroup(work: &Work) -> bool {
    is_member(work) || matches!(work, Work::Data(_))
}

impl Service {
    /// The units of Pacemaker share this agent's lease and guard.
    fn has_cgroups(&self, index: usize) -> bool {
        self.full[index].setting.specs.iter().any(has_cgroup)
            || self.backend.is_clustered() && !self.backend.enforces_leases()
    }

    /// `None` if the ticket has no resource that could get a cgroup.
    pub(super) fn ticket_directory(&self, index: usize) -> Option<TicketDirectory> {
        let setting = &self.full[index].setting;
        self.has_cgroups(index).then(|| self.kernel.directory(&setting.name))
    }

    /// An urgent stop keeps the last lease. So does a restarted agent that has no order yet.
    pub(super) fn publish_lease(&mut self, index: usize) {
        let (setting, machine) = (&self.full[index].setting, &self.full[index].machine);
        if !self.has_cgroups(index) {
            return;
        }
        let term = machine.term().0;
        if !machine.needs_lease() {
            if machine.phase() == RunPhase::Stopped {
                self.kernel.end(&setting.name);
            }
        } else if setting.loss == Loss::Freeze {
            self.kernel.publish(&setting.name, Lease::endless(term));
        } else if let Some(cut_at) = self.endpoint_deadline(index) {
            let [stop_at, cut_at] =
                [self.stop_at(index), cut_at].map(|at| Duration::from_nanos(at.as_nanos()));
            let has_non_members = !setting.specs.iter().all(is_member);
            self.kernel.publish(&setting.name, Lease { term, stop_at, cut_at, has_non_members });
        }
    }
}
