//! The scenarios of `tierce-machines pages`, and the Markdown pages that each one runs.

use std::path::Path;

use anyhow::Result;

use crate::find_by_name;
use crate::machine::InitSystem;
use crate::page::RunnableDocPage;

/// The scenario that runs without systemd.
const LSB_SCENARIO: &str = "tutorial-lsb";
/// These scenarios are slow, so they run only if named on the command line.
const OPT_IN_SCENARIOS: &[&str] = &[
    "samba",
    "ansible",
    "patroni-nodes",
    "mariadb",
    "sbd",
    "run",
    "evacuate-nodes",
    "kinds-faults",
    "store",
    "kinds-clusters",
    "data-maintenance",
    "data-setup-nodes",
    "postgresql-accidents",
    "postgresql-savepoints",
    "mariadb-accidents",
    "mariadb-closed-log",
    "mariadb-feed",
    "mariadb-standby",
    "valkey-accidents",
    "valkey-boot",
    "valkey-scripts",
    "patroni-accidents",
    "patroni-backups",
    "patroni-lost-disk",
    "patroni-settings",
    "postgresql-hidden-faults",
    "postgresql-logins",
    "postgresql-pause",
    "postgresql-reboot",
    "postgresql-slots",
    "stalled-disks",
    "unit-lifecycle",
    "unit-nodes",
    "node-muting",
    "node-maintenance",
    "partial-site-stop",
    "agent-timing",
    "stop-reload",
    "slow-client",
    "frr-prefix",
    "name-move",
    "many-names",
    "bgp-reload",
    "bgp-conflict",
    "bridge-port",
    "duplicate-address",
    "loopback-address",
    "host-routes",
    "partial-endpoints",
    "operator-mistakes",
    "node-address",
    "node-names",
    "unit-sessions",
    "unit-standby",
    "guests-kinds",
    "guests-limits",
    "guests-mounts",
    "restart-pacemaker",
    "pacemaker-stopped",
    "pacemaker-accidents",
    "primary-crashes",
    "restart-nodes",
    "profile-change",
    "growing",
    "drbd",
];

const SERVICES_PAGE: &str = "tests/machines/pages/kinds-services.md";
const PACEMAKER_PAGE: &str = "tests/machines/pages/pacemaker.md";
const MARIADB_PAGE: &str = "tests/machines/pages/mariadb-before.md";
const POSTGRESQL_PAGE: &str = "tests/machines/pages/postgresql-before.md";

/// Each scenario's name and Markdown files. Slow scenarios come first, so that parallel jobs finish
/// at about the same time.
const SCENARIOS: &[(&str, &[&str])] = &[
    ("samba", &["docs/how-to/samba.md"]),
    (
        "tour",
        &[
            "docs/tutorials/first-failover.md",
            "tests/machines/pages/tour-before.md",
            "docs/tutorials/tour.md",
        ],
    ),
    (
        "ansible",
        &[
            "tests/machines/pages/ansible-before.md",
            "docs/how-to/ansible.md",
            "tests/machines/pages/ansible-after.md",
        ],
    ),
    ("patroni-nodes", &["docs/how-to/patroni-nodes.md"]),
    ("routed", &["tests/machines/pages/routed-before.md", "docs/tutorials/routed.md"]),
    (
        "sbd",
        &[
            "docs/tutorials/nodes.md",
            "tests/machines/pages/uncontained.md",
            "tests/machines/pages/sbd-before.md",
            "docs/how-to/sbd.md",
        ],
    ),
    ("patroni", &["docs/how-to/patroni.md"]),
    ("postgresql", &["docs/how-to/postgresql.md"]),
    (
        "data-maintenance",
        &["tests/machines/pages/data-maintenance-before.md", "docs/how-to/data-maintenance.md"],
    ),
    ("mariadb", &["docs/how-to/mariadb.md"]),
    ("drbd", &["docs/how-to/drbd.md", "tests/machines/pages/drbd-after.md"]),
    ("data-setup-nodes", &["tests/machines/pages/data-setup-nodes.md"]),
    ("data-nodes", &["docs/how-to/data-nodes.md"]),
    (
        "run",
        &["docs/how-to/run.md", "docs/how-to/http-api.md", "tests/machines/pages/run-after.md"],
    ),
    ("slow-stops", &["tests/machines/pages/slow-stops.md"]),
    ("node-stops", &["tests/machines/pages/node-stops.md"]),
    ("node-muting", &["tests/machines/pages/node-muting.md"]),
    ("node-address", &["tests/machines/pages/node-address.md"]),
    ("node-names", &["tests/machines/pages/node-names.md"]),
    ("node-maintenance", &["tests/machines/pages/node-maintenance.md"]),
    ("partial-site-stop", &["tests/machines/pages/partial-site-stop.md"]),
    ("patroni-accidents", &["docs/how-to/patroni.md", "tests/machines/pages/patroni-accidents.md"]),
    ("patroni-backups", &["docs/how-to/patroni.md", "tests/machines/pages/patroni-backups.md"]),
    ("patroni-settings", &["docs/how-to/patroni.md", "tests/machines/pages/patroni-settings.md"]),
    ("patroni-lost-disk", &["docs/how-to/patroni.md", "tests/machines/pages/patroni-lost-disk.md"]),
    (
        "postgresql-hidden-faults",
        &[POSTGRESQL_PAGE, "tests/machines/pages/postgresql-hidden-faults.md"],
    ),
    ("postgresql-logins", &[POSTGRESQL_PAGE, "tests/machines/pages/postgresql-logins.md"]),
    ("postgresql-reboot", &[POSTGRESQL_PAGE, "tests/machines/pages/postgresql-reboot.md"]),
    ("postgresql-pause", &[POSTGRESQL_PAGE, "tests/machines/pages/postgresql-pause.md"]),
    ("postgresql-slots", &[POSTGRESQL_PAGE, "tests/machines/pages/postgresql-slots.md"]),
    ("postgresql-accidents", &["tests/machines/pages/postgresql-accidents.md"]),
    ("postgresql-savepoints", &["tests/machines/pages/postgresql-savepoints.md"]),
    (
        "valkey-accidents",
        &["tests/machines/pages/valkey-day.md", "tests/machines/pages/valkey-accidents.md"],
    ),
    ("valkey-boot", &["tests/machines/pages/valkey-day.md", "tests/machines/pages/valkey-boot.md"]),
    (
        "valkey-scripts",
        &["tests/machines/pages/valkey-day.md", "tests/machines/pages/valkey-scripts.md"],
    ),
    ("mariadb-accidents", &["tests/machines/pages/mariadb-accidents.md"]),
    ("mariadb-closed-log", &[MARIADB_PAGE, "tests/machines/pages/mariadb-closed-log.md"]),
    ("mariadb-feed", &[MARIADB_PAGE, "tests/machines/pages/mariadb-feed.md"]),
    ("mariadb-standby", &[MARIADB_PAGE, "tests/machines/pages/mariadb-standby.md"]),
    ("agent-timing", &["tests/machines/pages/agent-timing.md"]),
    ("stop-reload", &["tests/machines/pages/stop-reload.md"]),
    ("slow-client", &["tests/machines/pages/slow-client.md"]),
    ("bgp-reload", &["tests/machines/pages/bgp-reload.md"]),
    ("bgp-conflict", &["tests/machines/pages/bgp-conflict.md"]),
    ("operator-mistakes", &["tests/machines/pages/operator-mistakes.md"]),
    ("bridge-port", &["tests/machines/pages/bridge-port.md"]),
    ("duplicate-address", &["tests/machines/pages/duplicate-address.md"]),
    ("loopback-address", &["tests/machines/pages/loopback-address.md"]),
    ("host-routes", &["tests/machines/pages/host-routes.md"]),
    ("name-move", &["tests/machines/pages/name-move.md"]),
    ("many-names", &["tests/machines/pages/many-names.md"]),
    ("partial-endpoints", &["tests/machines/pages/partial-endpoints.md"]),
    ("frr-prefix", &["tests/machines/pages/frr-prefix.md"]),
    ("no-bpf", &["tests/machines/pages/no-bpf.md"]),
    ("store", &["tests/machines/pages/store.md"]),
    ("journal", &["tests/machines/pages/journal.md"]),
    ("restart", &["tests/machines/pages/restart.md"]),
    ("restart-nodes", &["tests/machines/pages/restart-nodes.md"]),
    ("restart-pacemaker", &[PACEMAKER_PAGE, "tests/machines/pages/restart-pacemaker.md"]),
    ("profile-change", &["tests/machines/pages/profile-change.md"]),
    ("growing", &["tests/machines/pages/growing-before.md", "docs/how-to/growing.md"]),
    ("frozen", &["tests/machines/pages/frozen.md"]),
    ("evacuate-nodes", &["tests/machines/pages/evacuate-nodes.md"]),
    ("unit-failures", &["tests/machines/pages/unit-failures.md"]),
    (
        "unit-lifecycle",
        &["tests/machines/pages/unit-failures.md", "tests/machines/pages/unit-lifecycle.md"],
    ),
    ("unit-escapes", &["tests/machines/pages/unit-escapes.md"]),
    ("unit-nodes", &["tests/machines/pages/unit-nodes.md"]),
    ("unit-sessions", &["tests/machines/pages/unit-sessions.md"]),
    ("unit-standby", &["tests/machines/pages/unit-standby.md"]),
    ("units", &["tests/machines/pages/units.md"]),
    (
        "kinds",
        &[SERVICES_PAGE, "tests/machines/pages/kinds.md", "tests/machines/pages/kinds-starts.md"],
    ),
    ("guests-kinds", &["tests/machines/pages/guest.md", "tests/machines/pages/guest-faults.md"]),
    ("guests-limits", &["tests/machines/pages/guest.md", "tests/machines/pages/guest-limits.md"]),
    ("guests-mounts", &["tests/machines/pages/guest-mounts.md"]),
    (
        "kinds-faults",
        &[SERVICES_PAGE, "tests/machines/pages/kinds.md", "tests/machines/pages/kinds-faults.md"],
    ),
    ("kinds-clusters", &[SERVICES_PAGE, PACEMAKER_PAGE, "tests/machines/pages/kinds-clusters.md"]),
    ("stalled-disks", &[PACEMAKER_PAGE, "tests/machines/pages/stalled-disks.md"]),
    ("pacemaker-stopped", &[PACEMAKER_PAGE, "tests/machines/pages/pacemaker-stopped.md"]),
    ("pacemaker-units", &[PACEMAKER_PAGE, "tests/machines/pages/pacemaker-units.md"]),
    (
        "pacemaker-accidents",
        &[
            PACEMAKER_PAGE,
            "tests/machines/pages/pacemaker-units.md",
            "tests/machines/pages/pacemaker-accidents.md",
        ],
    ),
    (
        "primary-crashes",
        &[
            "tests/machines/pages/data-maintenance-before.md",
            "tests/machines/pages/primary-crashes.md",
        ],
    ),
    (LSB_SCENARIO, &["docs/tutorials/first-failover.md"]),
    (
        "ldap",
        &[
            "tests/machines/pages/ldap-before.md",
            "docs/how-to/ldap.md",
            "tests/machines/pages/ldap-after.md",
        ],
    ),
];

pub(crate) struct Scenario {
    pub(crate) page: RunnableDocPage,
    pub(crate) init: InitSystem,
}

impl Scenario {
    /// `name` is an entry of `SCENARIOS`, or the path of a page.
    pub(crate) fn load(name: &str) -> Result<Self> {
        let mut page = if Path::new(name).is_file() {
            RunnableDocPage::load(&[name])?
        } else {
            RunnableDocPage::load(find_by_name(SCENARIOS, name, |scenario| scenario.0)?.1)?
        };
        if name != LSB_SCENARIO {
            return Ok(Self { page, init: InitSystem::Systemd });
        }
        for block in &mut page.command_blocks {
            block.commands =
                block.commands.replace(r#""systemd:nginx""#, r#""lsb:nginx", contained = true"#);
        }
        Ok(Self { page, init: InitSystem::None })
    }
}

/// Validates `names`. An empty list selects all scenarios but [`OPT_IN_SCENARIOS`].
pub(crate) fn select_named_or_default(names: &[String]) -> Result<Vec<&str>> {
    if names.is_empty() {
        return Ok(SCENARIOS
            .iter()
            .map(|scenario| scenario.0)
            .filter(|name| !OPT_IN_SCENARIOS.contains(name))
            .collect());
    }
    names.iter().map(|name| Scenario::load(name).map(|_| name.as_str())).collect()
}
