//! The disasters of the year. Their budgets say only which restarts and fencings are needed.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::day::cost::MaxEventCost;
use crate::day::events::{NO_IMPACT_BUDGET, OperationalEvent, RESTART_BUDGET};
use crate::machine::{Machine, capture_output};

/// Five leases.
const DISASTER_DURATION: Duration = Duration::from_secs(30);

pub(super) const DISASTERS: &[OperationalEvent] = &[
    OperationalEvent {
        name: "site-power-cut",
        boot_lock: None,
        max_cost: RESTART_BUDGET,
        action: |cluster, holder| cut_power(&cluster.split_by_site(holder).0),
    },
    OperationalEvent {
        name: "site-partition",
        boot_lock: None,
        max_cost: RESTART_BUDGET,
        action: |cluster, holder| {
            let site = format_ports(&cluster.split_by_site(holder).0);
            partition(&site, &format!("!= {site}"))
        },
    },
    OperationalEvent {
        name: "holder-power-cut",
        boot_lock: None,
        max_cost: MaxEventCost { machine_resets: 1, ..RESTART_BUDGET },
        action: |_, holder| cut_power(&[holder]),
    },
    OperationalEvent {
        name: "standby-power-cut",
        boot_lock: None,
        max_cost: NO_IMPACT_BUDGET,
        action: |cluster, holder| cut_power(&cluster.split_by_site(holder).1),
    },
    OperationalEvent {
        name: "arbitrator-power-cut",
        boot_lock: None,
        max_cost: NO_IMPACT_BUDGET,
        action: |cluster, _| {
            cut_power(&[crate::find_by_name(cluster.machines, "third", |machine| &machine.name)?])
        },
    },
    OperationalEvent {
        name: "site-link-cut",
        boot_lock: None,
        max_cost: NO_IMPACT_BUDGET,
        action: |cluster, holder| {
            let (active, standby) = cluster.split_by_site(holder);
            partition(&format_ports(&active), &format_ports(&standby))
        },
    },
];

fn cut_power(machines: &[&Machine]) -> Result<()> {
    machines.iter().try_for_each(|machine| machine.power_off())?;
    sleep(DISASTER_DURATION);
    machines.iter().try_for_each(|machine| machine.power_on())?;
    machines.iter().try_for_each(|machine| machine.wait_for_boot())
}

/// Returns the machines' ports at the bridge, as a set of nftables.
fn format_ports(machines: &[&Machine]) -> String {
    let ports: Vec<_> = machines.iter().map(|machine| machine.bridge_port()).collect();
    format!("{{ {} }}", ports.join(", "))
}

/// Drops all frames between two sets of ports. Each node still reaches the BMCs.
fn partition(left: &str, right: &str) -> Result<()> {
    let run_nft = |rules: &str| capture_output(Command::new("nft").arg(rules)).map(drop);
    run_nft(&format!(
        "add table bridge cut
        add chain bridge cut frames {{ type filter hook forward priority 0; }}
        add rule bridge cut frames iifname {left} oifname {right} drop
        add rule bridge cut frames iifname {right} oifname {left} drop"
    ))?;
    sleep(DISASTER_DURATION);
    run_nft("delete table bridge cut")
}
