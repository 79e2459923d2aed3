//! Tests `tierce data pause`, `restart` and `upgrade`, and `config check` of a store.

use tierce_api::control::CopyState::{Primary, Stopped, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};
use tierce_rig::has_root_and_programs;

use super::ReplicationScenario;

const SETTINGS: &str = "max-loss = \"0\"\nrejoin = \"rewind\"";

impl ReplicationScenario {
    /// Runs `tierce` on the site's own machine, and returns all its output with its exit status.
    fn run_tierce_locally(&self, site: usize, arguments: &str) -> String {
        let line = format!(
            "TIERCE_CONFIG={} {} --socket {} --yes {arguments} 2>&1; echo status $?",
            self.cluster.config_path(site).display(),
            env!("CARGO_BIN_EXE_tierce"),
            self.cluster.control_socket(site).display()
        );
        self.run_shell(site, &line).unwrap()
    }
}

#[test]
#[ignore = "half a minute"]
fn routine_work_loses_nothing_and_a_pause_keeps_the_lease() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", SETTINGS) else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    scenario.run_database_statement(ROME, "alter system set wal_level = minimal");
    let output = scenario.run_tierce_locally(ROME, "config check");
    assert!(output.contains("wal_level must be") && output.contains("status 78"), "{output}");
    scenario.run_database_statement(ROME, "alter system reset wal_level");

    for limit in ["120", "80"] {
        for site in [PARIS, ROME] {
            let statement = format!("alter system set max_connections = {limit}");
            scenario.run_database_statement(site, &statement);
        }
        scenario.run_tierce_checked(ROME, "data restart db");
        for site in [PARIS, ROME] {
            assert_eq!(scenario.run_database_statement(site, "show max_connections").trim(), limit);
        }
    }

    scenario.run_tierce_checked(PARIS, "data pause db --copy rome");
    assert!(scenario.run_tierce(PARIS, "tickets move db --to rome").1.contains("is paused"));
    scenario.cluster.power_off(ROME);
    scenario.power_on(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Stopped]);
    scenario.wait_for_acked_writes(PARIS);
    scenario.wait_for_status_text(PARIS, "tierce data resume db --copy rome");
    scenario.run_tierce_checked(ROME, "data resume db");
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    scenario.run_tierce_checked(PARIS, "data pause db");
    assert!(scenario.run_tierce(PARIS, "tickets move db --to rome").1.contains("is paused"));
    scenario.cluster.net().isolate(PARIS);
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.net().end_isolation(PARIS);
    scenario.wait_for_copy_states(ROME, [Stopped, Primary]);
    scenario.run_tierce_checked(ROME, "data resume db --copy paris");
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

#[test]
#[ignore = "half a minute; needs a newer PostgreSQL"]
fn major_upgrade_keeps_each_write_and_survives_a_failed_conversion() {
    let programs = std::env::var("TIERCE_NEW_POSTGRESQL");
    let programs = programs.as_deref().unwrap_or("/usr/lib/postgresql/18/bin");
    if !has_root_and_programs(&[&format!("{programs}/pg_upgrade")]) {
        return;
    }
    let Some(scenario) = ReplicationScenario::start("postgresql", SETTINGS) else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    let upgrade = |site, options: &str, expected: &str| {
        let initdb = format!("runuser -u postgres -- {programs}/initdb -N -A trust -D $DATA-new");
        scenario.run_shell(site, &format!("cd /; rm -rf $DATA-new; {initdb} {options}")).unwrap();
        let line =
            format!("data upgrade db --param directory=$DATA-new --param programs={programs}");
        let output = scenario.run_tierce_locally(site, &line);
        assert!(output.contains(expected), "{output}\n{}", scenario.collect_diagnostics(site));
        scenario.wait_for_acked_writes(PARIS);
    };
    upgrade(ROME, "", "the primary's machine first");
    // The fixture has created its table in single-user mode.
    upgrade(PARIS, "--no-data-checksums", "would lose the rows of public.t");
    let recreate = "alter table t rename to old; create table t (like old including all);
        insert into t table old; drop table old";
    scenario.run_database_statement(PARIS, recreate);
    upgrade(PARIS, "--data-checksums", "does not use data checksums");
    // This passes the check, and fails in the middle of the conversion.
    let undeletable = "--no-data-checksums && mkdir -p $DATA-new/pg_xact/of/root";
    // A copy of the old server during the conversion shows what a crash would leave.
    let crash = "setsid -f sh -c 'while [ -e $DATA/standby.signal ]; do sleep 0.1; done
        cp -a $DATA $DATA-crashed; rm $DATA-crashed/postmaster.pid' >/dev/null 2>&1";
    scenario.run_shell(PARIS, crash).unwrap();
    upgrade(PARIS, undeletable, "the old version serves again");
    for (programs, copy) in
        [("/usr/lib/postgresql/$(cat $DATA/PG_VERSION)/bin", "crashed"), (programs, "new")]
    {
        let start = format!("timeout 20 {programs}/postgres -D $DATA-{copy} -p 5499 2>&1");
        let output =
            scenario.run_shell(PARIS, &format!("runuser -u postgres -- {start}; :")).unwrap();
        assert!(output.contains("only Tierce may start"), "{output}");
    }
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    upgrade(PARIS, "--no-data-checksums", "status 0");
    upgrade(ROME, "", "status 0");
    let history = scenario.run_tierce_checked(PARIS, "tickets history db");
    assert!(history.contains("as in an upgrade") && !history.contains("unknown"), "{history}");
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_acked_writes(ROME);
    assert!(scenario.run_database_statement(ROME, "show data_directory").contains("-new"));
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}
