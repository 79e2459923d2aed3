//! Promotes and demotes a data store. While the store is the primary, an *egress rule* in the
//! kernel blocks its outgoing packets as soon as the lease ends (C3, C4, C7).

use std::future::pending;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpgid};
use serde::{Deserialize, Serialize};
use tierce_containment::{Lease, Registry, ReplicaContainment, find_cgroup_root, lacks_bpf};
use tierce_driver_protocol::{Action, Failure, Urgency};
use tierce_executor::limits::{CONNECTION_DRAIN_TIMEOUT, LEASE_POLL_INTERVAL};
use tierce_sys::clock::boottime;
use tierce_sys::task::spawn_blocking;
use tokio::time::sleep;

use super::DriverError;
use super::driver::DataDriver;

/// Locates a store's entry in the containment registry. `owner` is the agent or node that publishes
/// the store's lease there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ContainmentKey {
    pub(super) owner: String,
    pub(super) ticket: String,
}

impl ContainmentKey {
    pub(super) fn containment_replica(&self) -> ReplicaContainment {
        ReplicaContainment::for_ticket_store(Registry::new(&self.owner), &self.ticket)
    }

    /// Returns the time until the deadline that `select_deadline` picks from the lease, or
    /// `Duration::MAX` if there is no lease.
    fn time_until_deadline(&self, select_deadline: fn(Lease) -> Duration) -> Duration {
        let lease = Registry::new(&self.owner).ticket_dir(&self.ticket).read_lease();
        lease.map_or(Duration::MAX, |lease| select_deadline(lease).saturating_sub(boottime()))
    }

    async fn wait_until_stop_due(&self) {
        loop {
            match self.time_until_deadline(|lease| lease.stop_at) {
                Duration::ZERO => break,
                remaining => sleep(remaining.min(LEASE_POLL_INTERVAL)).await,
            }
        }
    }
}

impl DataDriver {
    /// Returns the store's containment handle, or `None` for a trial or without root privileges.
    pub(crate) fn containment_replica(&self) -> Option<ReplicaContainment> {
        self.registry_key.as_ref().map(ContainmentKey::containment_replica)
    }

    /// Promotes the store. The egress rule is armed first, so that the lease binds the primary from
    /// its first write.
    pub(crate) async fn promote(
        &self,
        timeline: u32,
        timeout: Duration,
    ) -> Result<(), DriverError> {
        // The observer refuses this request if a demotion overtakes it, and so lifts the rule.
        let request = self.request(Action::Promote { timeline }, timeout);
        // The time is recorded twice, because a promotion can fail halfway or restart the server.
        self.record_primary_time();
        self.arm_egress_rule(timeout).await?;
        self.send(&request).await?;
        self.record_primary_time();
        Ok(())
    }

    /// Arms the egress rule again if it may not cover the server, as after a restart or promotion
    /// outside Tierce.
    pub(crate) async fn rearm_egress_rule(&self, timeout: Duration) {
        let is_armed = self
            .containment_replica()
            .and_then(|replica| replica.load_enrollment())
            .is_some_and(|member| {
                match member.cgroup {
                    Some(cgroup) => cgroup.is_populated().unwrap_or(true),
                    // Without a cgroup, the rule is attached to individual sockets. The server may
                    // have opened new ones, so always arm again where rules are supported.
                    None => !supports_egress_rules(),
                }
            });
        if !is_armed && let Err(error) = self.arm_egress_rule(timeout).await {
            tracing::warn!(
                %error,
                "cannot confine the primary; it may send packets after the lease expires"
            );
        }
    }

    async fn arm_egress_rule(&self, timeout: Duration) -> Result<(), DriverError> {
        let Some(key) = &self.registry_key else { return Ok(()) };
        let (replica, ticket) = (key.containment_replica(), &key.ticket);
        let pids = self.server_pids(timeout).await.unwrap_or_default();
        let cgroup = replica.find_server_cgroup(&pids);
        let needs_socket_rule = cgroup.is_none() && supports_egress_rules();
        if let Some(error) =
            replica.enforce_lease(std::slice::from_ref(ticket), cgroup)?.egress_rule_error
        {
            tracing::warn!(
                ticket,
                %error,
                "cannot confine the primary; it may send packets after the lease expires"
            );
        }
        if needs_socket_rule && arm_socket_egress_rules(replica.clone(), pids).await {
            // Arm a second time, because a connection that was accepted just before the first pass
            // may belong to a new process.
            arm_socket_egress_rules(replica, self.server_pids(timeout).await.unwrap_or_default())
                .await;
        }
        Ok(())
    }

    /// Demotes the store and disarms the egress rule. `Ok` proves that the store accepts no writes.
    ///
    /// The driver normally gets `timeout`. Once the lease is running out, it gets the time until
    /// the egress cutoff, but at least a quarter of `budget` and at most `timeout`. If the lease is
    /// running out or over, and the driver fails or is late, the server's cgroup is killed.
    pub(crate) async fn demote(
        &self,
        timeout: Duration,
        budget: Duration,
    ) -> Result<(), DriverError> {
        let Some(key) = &self.registry_key else {
            return self.end_writes(Urgency::Emergency, timeout).await;
        };
        let replica = key.containment_replica();
        kill_running_promotions(&replica);
        let until_stop = || key.time_until_deadline(|lease| lease.stop_at);
        let remaining_budget =
            || key.time_until_deadline(|lease| lease.egress_cutoff_at).max(budget / 4).min(timeout);
        if replica.load_enrollment().is_none() {
            self.end_writes(Urgency::Emergency, timeout).await?;
        } else if replica.is_muted() {
            self.demote_or_kill(&replica, timeout).await?;
        } else if until_stop() <= budget / 8 {
            self.demote_or_kill(&replica, remaining_budget()).await?;
        } else {
            tokio::select! {
                result = self.end_writes(Urgency::Planned, timeout) => result?,
                () = key.wait_until_stop_due() => {
                    self.demote_or_kill(&replica, remaining_budget()).await?;
                }
            }
            let (replica, drain_timeout) =
                (replica.clone(), until_stop().min(CONNECTION_DRAIN_TIMEOUT));
            let _ = spawn_blocking(move || replica.drain_closed_connections(drain_timeout)).await;
        }
        Ok(replica.lift_enforcement()?)
    }

    /// Like `demote`, but kills the server if need be, even while the lease holds.
    pub(super) async fn force_demotion(&self, timeout: Duration) -> Result<(), DriverError> {
        self.end_writes(Urgency::Emergency, timeout).await?;
        Ok(self.containment_replica().map_or(Ok(()), |replica| replica.lift_enforcement())?)
    }

    /// Demotes the store, and kills its cgroup if the driver fails or has used 7/8 of `timeout`.
    /// After a kill the demotion runs again, because another server may be running outside the
    /// cgroup.
    async fn demote_or_kill(
        &self,
        replica: &ReplicaContainment,
        timeout: Duration,
    ) -> Result<(), DriverError> {
        let kill_when_overdue = async {
            sleep(timeout * 7 / 8).await;
            if !kill_primary_cgroup(replica) {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            result = self.end_writes(Urgency::Emergency, timeout) => {
                if result.is_ok() || !kill_primary_cgroup(replica) {
                    return result;
                }
            }
            () = kill_when_overdue => {}
        }
        let cgroup = replica.server_cgroup()?;
        let _ = spawn_blocking(move || cgroup.wait_until_empty(timeout)).await;
        self.end_writes(Urgency::Emergency, timeout).await
    }

    /// Runs the driver's demotion. Root kills the server of a shipped driver if that fails in an
    /// emergency, or if the store is stuck (O3). The last quarter of `timeout` is for the kill.
    pub(super) async fn end_writes(
        &self,
        urgency: Urgency,
        timeout: Duration,
    ) -> Result<(), DriverError> {
        let may_kill = urgency == Urgency::Emergency && !self.is_script();
        let time_limit = if may_kill { timeout * 3 / 4 } else { timeout };
        let Err(error) = self.call(Action::Demote(urgency), time_limit).await else {
            return Ok(());
        };
        // A restarted server has accepted no writes, so a kill loses nothing.
        let must_kill = may_kill
            || matches!(error, DriverError::Refused(_, Failure::Stuck))
            || self.has_restarted(timeout / 16).await;
        if !must_kill {
            return Err(error);
        }
        tracing::warn!(%error, "demotion not confirmed; killing the server");
        if matches!(error, DriverError::Timeout(..)) {
            self.kill_observer().await; // it may still be in the middle of a promotion
        }
        self.call(Action::Kill, timeout).await.map(drop)
    }
}

fn supports_egress_rules() -> bool {
    find_cgroup_root().is_ok() && !lacks_bpf()
}

/// Attaches the egress rule to the sockets of `pids`. Returns true if any socket did not have the
/// rule yet. An error is only logged, because the copy's task reports an unprotected primary.
async fn arm_socket_egress_rules(replica: ReplicaContainment, pids: Vec<i32>) -> bool {
    let result = spawn_blocking(move || replica.enforce_lease_on_sockets(&pids)).await;
    if let Ok(Err(error)) = &result {
        tracing::debug!(%error, "the primary's sockets get no rule");
    }
    matches!(result, Ok(Ok(true)))
}

/// Kills the cgroup that Tierce has created for the store, and returns true if it did so. A server
/// in another cgroup, such as that of a systemd service, is not killed, because a supervisor could
/// restart it there.
fn kill_primary_cgroup(replica: &ReplicaContainment) -> bool {
    let armed = replica.load_enrollment().and_then(|member| member.cgroup);
    let store_cgroup =
        replica.server_cgroup().ok().filter(|store_cgroup| armed.as_ref() == Some(store_cgroup));
    store_cgroup.filter(|store_cgroup| store_cgroup.is_populated().unwrap_or(true)).is_some_and(
        |store_cgroup| {
            tracing::warn!(
                store = replica.id(),
                "demotion not confirmed; killing the primary's cgroup"
            );
            store_cgroup.kill().is_ok()
        },
    )
}

/// Kills `promote` actions that a frozen or dead agent has left running. They could otherwise
/// finish after the demotion.
fn kill_running_promotions(replica: &ReplicaContainment) {
    let Ok(Ok(pids)) = replica.control_cgroup().map(|cgroup| cgroup.list_pids()) else { return };
    for pid in pids {
        // Check the command line, because the cgroup also holds other driver actions, and any
        // daemon that a promotion has started.
        let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let is_promotion =
            arguments.split(|byte| *byte == 0).any(|argument| argument == b"promote");
        if is_promotion && let Ok(group) = getpgid(Some(Pid::from_raw(pid))) {
            let _ = killpg(group, Signal::SIGKILL); // the group may have exited
        }
    }
}
