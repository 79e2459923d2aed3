//! Promotes and demotes a store under the kernel's lease (C3, C4, C7). It knows no kind of store.

use std::future::pending;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpgid};
use serde::{Deserialize, Serialize};
use tierce_containment::{Lease, Registry, Replica, hierarchy, lacks_bpf};
use tierce_executor::limits::{DRAIN, LEASE_POLL};
use tierce_sys::clock::boottime;
use tierce_ticket::data::CopyStep;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::DriverError;
use super::driver::Driver;

/// A store's place in the registry of the agent or node that holds its lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RegistryKey {
    pub(super) owner: String,
    pub(super) ticket: String,
}

impl RegistryKey {
    pub(super) fn replica(&self) -> Replica {
        Replica::of_ticket(Registry::new(&self.owner), &self.ticket)
    }

    /// `Duration::MAX` without a lease.
    fn time_until(&self, instant: fn(Lease) -> Duration) -> Duration {
        let lease = Registry::new(&self.owner).ticket(&self.ticket).lease();
        lease.map_or(Duration::MAX, |lease| instant(lease).saturating_sub(boottime()))
    }

    async fn stop_is_due(&self) {
        loop {
            match self.time_until(|lease| lease.stop_at) {
                Duration::ZERO => break,
                left => sleep(left.min(LEASE_POLL)).await,
            }
        }
    }
}

impl Driver {
    /// `None` for a trial, and without root.
    pub(crate) fn replica(&self) -> Option<Replica> {
        self.registry_key.as_ref().map(RegistryKey::replica)
    }

    /// Arms the egress rule, and promotes the store.
    pub(crate) async fn promote(&self, timeline: u32, time: Duration) -> Result<(), DriverError> {
        self.arm(time).await?;
        self.run(&CopyStep::Promote(timeline), time).await.map(drop)
    }

    /// Arms the rule for a primary that somebody else has restarted or promoted.
    pub(crate) async fn rearm(&self, time: Duration) {
        let is_armed = self.replica().and_then(|replica| replica.member()).is_some_and(|member| {
            match member.cgroup {
                Some(cgroup) => cgroup.is_populated().unwrap_or(true),
                // Nothing shows whether the server has new listeners.
                None => !supports_rules(),
            }
        });
        if !is_armed && let Err(error) = self.arm(time).await {
            tracing::warn!(%error, "the primary's packets may outlast the lease");
        }
    }

    async fn arm(&self, time: Duration) -> Result<(), DriverError> {
        let Some(key) = &self.registry_key else { return Ok(()) };
        let (replica, ticket) = (key.replica(), &key.ticket);
        let pids = self.processes(time).await;
        let cgroup = replica.locate(&pids);
        let needs_socket_rule = cgroup.is_none() && supports_rules();
        if let Some(error) = replica.arm(std::slice::from_ref(ticket), cgroup)?.unconfined {
            tracing::warn!(ticket, %error, "the primary's packets may outlast the lease");
        }
        if needs_socket_rule && arm_sockets(replica.clone(), pids).await {
            // A connection from just before that can belong to a new process.
            arm_sockets(replica, self.processes(time).await).await;
        }
        Ok(())
    }

    /// Demotes the store, and lifts the rule. The driver has `time` while the lease is renewed, and
    /// otherwise what is left of the stop `budget`. `Ok` proves that the store accepts no writes.
    pub(crate) async fn demote(&self, time: Duration, budget: Duration) -> Result<(), DriverError> {
        let Some(key) = &self.registry_key else { return self.run_demote(time).await };
        let replica = key.replica();
        kill_promotions(&replica);
        let until_stop = || key.time_until(|lease| lease.stop_at);
        let rest = || key.time_until(|lease| lease.cut_at).max(budget / 4).min(time);
        if replica.member().is_none() {
            self.run_demote(time).await?;
        } else if replica.is_muted() {
            self.demote_or_kill(&replica, time).await?;
        } else if until_stop() <= budget / 8 {
            self.demote_or_kill(&replica, rest()).await?;
        } else {
            tokio::select! {
                result = self.run_demote(time) => result?,
                () = key.stop_is_due() => self.demote_or_kill(&replica, rest()).await?,
            }
            let (replica, patience) = (replica.clone(), until_stop().min(DRAIN));
            let _ = spawn_blocking(move || replica.drain(patience)).await;
        }
        Ok(replica.disarm()?)
    }

    /// The driver must also confirm a kill, because another server may run outside the cgroup.
    async fn demote_or_kill(&self, replica: &Replica, time: Duration) -> Result<(), DriverError> {
        let kill_when_overdue = async {
            sleep(time * 7 / 8).await;
            if !kill_primary(replica) {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            result = self.run_demote(time) => if result.is_ok() || !kill_primary(replica) {
                return result;
            },
            () = kill_when_overdue => {}
        }
        let cgroup = replica.cgroup()?;
        let _ = spawn_blocking(move || cgroup.wait_empty(time)).await;
        self.run_demote(time).await
    }

    async fn run_demote(&self, time: Duration) -> Result<(), DriverError> {
        self.run(&CopyStep::Demote, time).await.map(drop)
    }
}

fn supports_rules() -> bool {
    hierarchy().is_ok() && !lacks_bpf()
}

/// Returns whether a socket was new. The copy's task reports a failure.
async fn arm_sockets(replica: Replica, pids: Vec<i32>) -> bool {
    let result = spawn_blocking(move || replica.arm_sockets(&pids)).await;
    if let Ok(Err(error)) = &result {
        tracing::debug!(%error, "the primary's sockets get no rule");
    }
    matches!(result, Ok(Ok(true)))
}

/// Returns whether it has killed anything. It spares a service, which may have a supervisor.
fn kill_primary(replica: &Replica) -> bool {
    let armed = replica.member().and_then(|member| member.cgroup);
    let own = replica.cgroup().ok().filter(|own| armed.as_ref() == Some(own));
    own.filter(|own| own.is_populated().unwrap_or(true)).is_some_and(|own| {
        tracing::warn!(store = replica.id(), "its demotion is not confirmed: killing its cgroup");
        own.kill().is_ok()
    })
}

/// The promotion of a frozen or dead agent must not overtake a demotion.
fn kill_promotions(replica: &Replica) {
    let Ok(Ok(pids)) = replica.control_cgroup().map(|cgroup| cgroup.processes()) else { return };
    for pid in pids {
        // The cgroup also has other actions, and any daemon that a promotion has left.
        let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let promotes = arguments.split(|byte| *byte == 0).any(|argument| argument == b"promote");
        if promotes && let Ok(group) = getpgid(Some(Pid::from_raw(pid))) {
            let _ = killpg(group, Signal::SIGKILL); // it may have ended
        }
    }
}
