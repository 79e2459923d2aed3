//! The operational events and their budgets. Each runs on all of `CLUSTER_SETUPS`.

use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::cost::MaxEventCost;
use super::service::ServiceClient;
use super::setups::Cluster;
use crate::machine::Machine;

/// Duration of a busy client, a slow stop or a frozen disk. It is longer than a lease of the `lan`
/// timing profile.
const STALL_DURATION: Duration = Duration::from_secs(8);
/// The default interval of a resource's monitor.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);

/// For events that clients should not notice. The two seconds of outage allow for the load of the
/// test host.
pub(super) const NO_IMPACT_BUDGET: MaxEventCost = MaxEventCost {
    outage: Duration::from_secs(2),
    restarts: 0,
    overlap: None,
    machine_resets: 0,
    command_may_fail: false,
    requests_may_fail: true,
    false_status_time: Duration::ZERO,
};
/// For restarts of Tierce's own daemons (S6).
const ZERO_OUTAGE_BUDGET: MaxEventCost =
    MaxEventCost { outage: Duration::ZERO, requests_may_fail: false, ..NO_IMPACT_BUDGET };
/// For events that stop the service once and start it again, on any machine.
pub(super) const RESTART_BUDGET: MaxEventCost =
    MaxEventCost { outage: Duration::from_secs(10), restarts: 1, ..NO_IMPACT_BUDGET };
const SLOW_RESTART_BUDGET: MaxEventCost =
    MaxEventCost { outage: RESTART_BUDGET.outage.saturating_add(STALL_DURATION), ..RESTART_BUDGET };
/// For failures that Tierce notices only at the resource's next monitor. Until then, the service is
/// down and the status is wrong.
const MONITOR_RECOVERY_BUDGET: MaxEventCost = MaxEventCost {
    outage: RESTART_BUDGET.outage.saturating_add(MONITOR_INTERVAL),
    false_status_time: MONITOR_INTERVAL,
    ..RESTART_BUDGET
};

/// Orders the boots of the set-ups that share a host. The year takes no such lock.
#[derive(Clone, Copy)]
pub(super) enum BootLock {
    /// The event boots machines while the service runs.
    Shared,
    /// The load of another set-up's boot would count as this event's outage.
    Exclusive,
}

pub(super) struct OperationalEvent {
    pub(super) name: &'static str,
    pub(super) boot_lock: Option<BootLock>,
    pub(super) max_cost: MaxEventCost,
    /// The second argument is the machine that runs the service.
    pub(super) action: fn(&Cluster<'_>, &Machine) -> Result<()>,
}

pub(super) const OPERATIONAL_EVENTS: &[OperationalEvent] = &[
    OperationalEvent {
        name: "reboot-others",
        boot_lock: Some(BootLock::Shared),
        max_cost: NO_IMPACT_BUDGET,
        action: reboot_non_holders,
    },
    OperationalEvent {
        name: "reboot-holder",
        boot_lock: Some(BootLock::Exclusive),
        max_cost: RESTART_BUDGET,
        action: |_, holder| holder.reboot(),
    },
    OperationalEvent {
        name: "move",
        boot_lock: None,
        max_cost: RESTART_BUDGET,
        action: move_ticket,
    },
    OperationalEvent {
        name: "busy-move",
        boot_lock: None,
        max_cost: SLOW_RESTART_BUDGET,
        action: move_with_busy_client,
    },
    OperationalEvent {
        name: "slow-stop",
        boot_lock: None,
        max_cost: SLOW_RESTART_BUDGET,
        action: move_with_slow_stop,
    },
    OperationalEvent {
        name: "upgrade-others",
        boot_lock: None,
        max_cost: ZERO_OUTAGE_BUDGET,
        action: upgrade_others,
    },
    OperationalEvent {
        name: "upgrade-holder",
        boot_lock: None,
        max_cost: ZERO_OUTAGE_BUDGET,
        action: upgrade_holder,
    },
    OperationalEvent {
        name: "agent-restart",
        boot_lock: None,
        max_cost: ZERO_OUTAGE_BUDGET,
        action: |cluster, holder| {
            holder.run_logged(cluster.setup.product.restart_command()).map(drop)
        },
    },
    OperationalEvent {
        name: "upgrade-service",
        boot_lock: None,
        max_cost: RESTART_BUDGET,
        action: upgrade_service,
    },
    OperationalEvent {
        name: "agent-crash",
        boot_lock: None,
        max_cost: ZERO_OUTAGE_BUDGET,
        action: crash_agent,
    },
    OperationalEvent {
        name: "service-crash",
        boot_lock: None,
        max_cost: MONITOR_RECOVERY_BUDGET,
        action: crash_service,
    },
    OperationalEvent {
        name: "reload-firewall",
        boot_lock: None,
        max_cost: NO_IMPACT_BUDGET,
        action: reload_firewall,
    },
    OperationalEvent {
        name: "reload-network",
        boot_lock: None,
        max_cost: NO_IMPACT_BUDGET,
        action: reload_network,
    },
    OperationalEvent {
        name: "frozen-disk",
        boot_lock: None,
        max_cost: NO_IMPACT_BUDGET,
        action: freeze_disk,
    },
    OperationalEvent {
        name: "brief-partition",
        boot_lock: None,
        max_cost: BRIEF_PARTITION_BUDGET,
        action: partition_briefly,
    },
];

fn reboot_non_holders(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    for machine in cluster.machines.iter().filter(|machine| machine.name != holder.name) {
        machine.reboot()?;
        cluster.wait_for_health()?;
    }
    Ok(())
}

fn move_ticket(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    let (ticket, site) = (cluster.setup.ticket, cluster.other_site(holder)?);
    holder.run_logged(&cluster.setup.product.move_command(ticket, site))?;
    let write =
        ServiceClient::new(cluster.setup.service, holder.witness_network_address()).write(0);
    ensure!(write.is_err(), "{} still accepts writes after the move", holder.name);
    Ok(())
}

fn move_with_busy_client(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    let requests = cluster
        .setup
        .service
        .start_slow_requests(holder.witness_network_address(), STALL_DURATION)?;
    scope(|scope| {
        scope.spawn(|| requests.finish());
        move_ticket(cluster, holder)
    })
}

/// Suspends one process that the service's shutdown waits for. The other processes keep serving.
fn move_with_slow_stop(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    let process =
        cluster.setup.service.shutdown_process_pattern().context("the service has one process")?;
    let pid = holder.run_logged(&format!("pgrep -f '^{process}'"))?;
    holder.run_logged(&format!("kill -STOP {pid}"))?;
    scope(|scope| {
        scope.spawn(|| {
            sleep(STALL_DURATION);
            // An error is ignored, because stopping the service may have killed the process.
            let _ = holder.run_shell(&format!("kill -CONT {pid}"));
        });
        move_ticket(cluster, holder)
    })
}

fn upgrade_others(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    let mut others = cluster.machines.iter().filter(|machine| machine.name != holder.name);
    others.try_for_each(|machine| upgrade_product(cluster, machine))
}

/// A second client sends requests almost without a pause, so that it notices even a short gap.
fn upgrade_holder(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    let service = cluster.setup.service;
    let read_pid =
        || holder.run_shell(&format!("pgrep --oldest --exact {}", service.process_name()));
    let pid = read_pid()?;
    let address = cluster.setup.service_address.unwrap_or(holder.address);
    let mut client = ServiceClient::new(service, address);
    scope(|scope| {
        let upgrade = scope.spawn(|| upgrade_product(cluster, holder));
        while !upgrade.is_finished() {
            client.request_heartbeat()?;
            sleep(Duration::from_millis(5));
        }
        upgrade.join().expect("the upgrade does not panic")
    })?;
    ensure!(read_pid()? == pid, "the service has a new process id");
    Ok(())
}

/// Fails unless Tierce's new programs run afterwards. A node process and its guard keep theirs.
fn upgrade_product(cluster: &Cluster<'_>, machine: &Machine) -> Result<()> {
    machine.run_logged(cluster.setup.product.upgrade_command())?;
    cluster.wait_for_health()?;
    let programs =
        machine.run_shell("for p in $(pgrep ^tierce-); do readlink /proc/$p/exe || true; done")?;
    let is_old = |name| programs.contains(&format!("{name} (deleted)"));
    ensure!(
        !is_old("agent") && !is_old("arbitrator") && (is_old("site-node") || !is_old("guard")),
        "{} still runs an old program:\n{programs}",
        machine.name
    );
    Ok(())
}

fn upgrade_service(cluster: &Cluster<'_>, _: &Machine) -> Result<()> {
    let package = cluster.setup.service.package_name().context("the image lacks the package")?;
    run_on_servers_and_await_monitor(
        cluster,
        &format!("DEBIAN_FRONTEND=noninteractive dpkg -i /opt/{package}_*.deb"),
    )
}

fn crash_agent(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    holder.run_logged(cluster.setup.product.crash_command())?;
    sleep(STALL_DURATION);
    Ok(())
}

fn crash_service(cluster: &Cluster<'_>, holder: &Machine) -> Result<()> {
    holder
        .run_logged(&format!("pkill -KILL --exact {}", cluster.setup.service.process_name()))
        .map(drop)
}

fn reload_firewall(cluster: &Cluster<'_>, _: &Machine) -> Result<()> {
    run_on_servers_and_await_monitor(cluster, "systemctl restart nftables")
}

fn reload_network(cluster: &Cluster<'_>, _: &Machine) -> Result<()> {
    run_on_servers_and_await_monitor(cluster, "systemctl restart systemd-networkd")
}

/// Simulates a backup that freezes the file system for a snapshot.
fn freeze_disk(_: &Cluster<'_>, holder: &Machine) -> Result<()> {
    holder.set_disk_frozen(true)?;
    sleep(STALL_DURATION);
    holder.set_disk_frozen(false)
}

const PARTITION_DURATION: Duration = Duration::from_secs(1);
/// Allows for twice the partition's duration, because TCP's retransmission backoff can double the
/// outage that the client sees.
const BRIEF_PARTITION_BUDGET: MaxEventCost = MaxEventCost {
    outage: NO_IMPACT_BUDGET.outage.saturating_add(PARTITION_DURATION.saturating_mul(2)),
    ..NO_IMPACT_BUDGET
};

fn partition_briefly(_: &Cluster<'_>, holder: &Machine) -> Result<()> {
    holder.set_connected(false)?;
    sleep(PARTITION_DURATION);
    // This fails if the machine was fenced meanwhile, because its link is then gone. That is
    // harmless: the next boot connects the machine again.
    let _ = holder.set_connected(true);
    sleep(STALL_DURATION);
    Ok(())
}

/// Waits one monitor interval after the commands, so that any recovery that they trigger is charged
/// to this event and not to the next.
fn run_on_servers_and_await_monitor(cluster: &Cluster<'_>, commands: &str) -> Result<()> {
    cluster.servers.iter().try_for_each(|server| server.run_logged(commands).map(drop))?;
    sleep(MONITOR_INTERVAL);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_budget_allows_overlap_reset_or_failed_command() {
        for OperationalEvent { name, max_cost: budget, .. } in OPERATIONAL_EVENTS {
            assert_eq!(
                (budget.overlap, budget.machine_resets, budget.command_may_fail),
                (None, 0, false),
                "{name}"
            );
        }
    }
}
