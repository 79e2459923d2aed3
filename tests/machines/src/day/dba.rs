//! The events of `tests/stores/dba.sh`, and their budgets. Each runs on all of `STORE_SETUPS`.

use std::time::Duration;

use anyhow::Result;

use super::cost::MaxEventCost;
use super::events::{NO_IMPACT_BUDGET, OPERATIONAL_EVENTS, OperationalEvent, RESTART_BUDGET};
use super::setups::Cluster;
use crate::machine::Machine;

/// The server does not answer for 4.5 s, and is only busy meanwhile.
const HICCUP_BUDGET: MaxEventCost = MaxEventCost {
    outage: NO_IMPACT_BUDGET.outage.saturating_add(Duration::from_secs(5)),
    ..NO_IMPACT_BUDGET
};
const TWO_MOVES_BUDGET: MaxEventCost =
    MaxEventCost { outage: RESTART_BUDGET.outage.saturating_mul(2), restarts: 2, ..RESTART_BUDGET };

macro_rules! script_event {
    ($name:literal, $budget:expr) => {
        OperationalEvent {
            name: $name,
            boot_lock: None,
            max_cost: $budget,
            action: |cluster, holder| run_script(cluster, holder, $name),
        }
    };
}

pub(super) const SCRIPT_EVENTS: &[OperationalEvent] = &[
    script_event!("full-pool", NO_IMPACT_BUDGET),
    script_event!("silent-clients", NO_IMPACT_BUDGET),
    script_event!("hiccup", HICCUP_BUDGET),
    script_event!("backup", NO_IMPACT_BUDGET),
    script_event!("report", NO_IMPACT_BUDGET),
    script_event!("housekeeping", NO_IMPACT_BUDGET),
    script_event!("stop-standby", NO_IMPACT_BUDGET),
    script_event!("change-limit", TWO_MOVES_BUDGET),
];

/// Also has the general events in which the driver has a part.
pub(super) fn all_events() -> Vec<&'static OperationalEvent> {
    let names = ["reboot-others", "reboot-holder", "busy-move", "upgrade-holder", "agent-crash"];
    let general = OPERATIONAL_EVENTS.iter().filter(|event| names.contains(&event.name));
    SCRIPT_EVENTS.iter().chain(general).collect()
}

fn run_script(cluster: &Cluster<'_>, holder: &Machine, event: &str) -> Result<()> {
    let script = std::fs::read_to_string("tests/stores/dba.sh")?;
    let store = format!("{:?}", cluster.setup.service).to_lowercase();
    let standbys = cluster.servers.iter().filter(|server| server.name != holder.name);
    for (server, role) in standbys.map(|server| (*server, "standby")).chain([(holder, "primary")]) {
        let (ticket, site) = (cluster.setup.ticket, &server.name);
        let script = format!("STORE={store} TICKET={ticket} SITE={site} ROLE={role} {script}");
        eprint!("{}", server.exec(&["bash", "-c", &script, "dba.sh", event])?);
    }
    Ok(())
}
