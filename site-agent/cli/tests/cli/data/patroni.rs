//! Tests failover, rewind and reseed with the `patroni` driver.

use std::fs;

use tierce_api::control::CopyState::{Diverged, Primary, Standby, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

fn signal_program(scenario: &ReplicationScenario, site: usize, signal: &str, program: &str) {
    scenario.run_shell(site, &format!("kill -s {signal} $(cat $DATA.{program}.pid)")).unwrap();
}

fn wait_for_standby_leader(scenario: &ReplicationScenario, site: usize) {
    let line = "sleep 0.2; curl -fs --noproxy '*' 127.0.0.1:8008/standby-leader | grep running";
    scenario
        .wait_until(PARIS, "Patroni is a standby leader", || scenario.run_shell(site, line).ok());
}

fn edit_patroni_config(scenario: &ReplicationScenario, site: usize, old: &str, new: &str) {
    let file = scenario.data_dir(site).with_extension("yml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
}

#[test]
#[ignore = "a minute"]
fn sync_replication_loses_no_writes_and_rejoins_automatically() {
    let Some(mut scenario) =
        ReplicationScenario::start("patroni", "max-loss = \"0\"\nrejoin = \"rewind\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    // The archive is a list of names, and fails without its file. Each server restarts below.
    let archive = scenario.data_dir(PARIS).with_extension("archive").display().to_string();
    let command = format!("archive_command = 'test -w {archive} && ls %p >>{archive}'");
    let open_archive = format!("install -o postgres /dev/null {archive}");
    scenario.run_shell(PARIS, &open_archive).unwrap();
    for site in [PARIS, ROME] {
        for setting in ["archive_mode = on", &command] {
            scenario.run_database_statement(site, &format!("alter system set {setting}"));
        }
    }
    println!("{}", scenario.run_tierce_checked(PARIS, "tickets move db --to rome"));
    scenario.wait_for_copy_states(PARIS, [Synchronous, Primary]);

    scenario.cluster.power_off(ROME);
    scenario.wait_for_acked_writes(PARIS);
    // Boot rome without its agent. Its etcd still names it as the leader, yet it must come up as a
    // standby (rule D3).
    let before = scenario.acked_writes(ROME).len();
    scenario.boot_without_agent(ROME).unwrap();
    wait_for_standby_leader(&scenario, ROME);
    // Retry the query, because Patroni's pre-promote script may stop the server once more.
    let query = || scenario.run_script_action(ROME, &["run", "select pg_is_in_recovery()"]).ok();
    assert_eq!(scenario.wait_until(PARIS, "rome answers", query), "t\n");
    assert_eq!(scenario.acked_writes(ROME).len(), before);
    scenario.cluster.start_daemon(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    fs::remove_file(&archive).unwrap();
    let unarchived =
        scenario.run_database_statement(PARIS, "select pg_walfile_name(pg_switch_wal())");
    scenario.wait_for_acked_writes(PARIS);

    // The primary is cut off while its Patroni and its etcd hang. Then both wake up.
    signal_program(&scenario, PARIS, "STOP", "patroni");
    signal_program(&scenario, PARIS, "STOP", "etcd");
    scenario.wait_for_status_text(ROME, "does not answer");
    scenario.cluster.net().isolate(PARIS);
    scenario.wait_for_acked_writes(ROME);
    scenario
        .run_shell(
            PARIS,
            "! test -e $DATA/postmaster.pid || ! test -e /proc/$(head -1 $DATA/postmaster.pid)",
        )
        .unwrap();
    scenario.run_shell(PARIS, &open_archive).unwrap();
    signal_program(&scenario, PARIS, "CONT", "etcd");
    signal_program(&scenario, PARIS, "CONT", "patroni");
    scenario.cluster.net().end_isolation(PARIS);
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);

    // Freeze the agent of rome. Its guard must stop the database server, and Patroni must not bring
    // it back as a primary.
    scenario.cluster.set_daemon_frozen(ROME, true).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    wait_for_standby_leader(&scenario, ROME);
    scenario.cluster.set_daemon_frozen(ROME, false).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.wait_until(ROME, "paris has archived its backlog", || {
        fs::read_to_string(&archive).unwrap().contains(&unarchived).then_some(())
    });
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
    let history = scenario.run_tierce_checked(PARIS, "tickets history db");
    assert!(history.contains("is saved in"), "{history}");
}

#[test]
#[ignore = "slow"]
fn async_cluster_reports_unsafe_settings_and_protects_diverged_copy() {
    let Some(mut scenario) = ReplicationScenario::start("patroni", "max-loss = \"about 16MiB\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    // After a crash, PostgreSQL must come back on a new timeline, which the ledger chooses (rule
    // D5).
    let timeline = |scenario: &ReplicationScenario| {
        scenario.acked_writes(PARIS).last().map(|write| write.timeline)
    };
    scenario.wait_for_acked_writes(PARIS);
    let before = timeline(&scenario);
    let marker = scenario.data_dir(PARIS).join("standby.signal");
    fs::remove_file(&marker).unwrap();
    let slot = "select pg_create_logical_replication_slot('feed', 'pgoutput')";
    scenario.run_database_statement(PARIS, slot);
    scenario
        .run_shell(PARIS, "echo host replication all 10.0.0.0/8 md5 >>$DATA/pg_hba.conf")
        .unwrap();
    // A primary that has no WAL sender left is only busy, and must stay as it is (rule O1).
    let fill = "for n in $(seq 11); do psql -h @pg -U postgres replication=database \
                -c 'select pg_sleep(3)' 2>&1 & done; wait";
    assert!(scenario.run_shell(PARIS, fill).unwrap().contains("max_wal_senders"));
    scenario.wait_for_acked_writes(PARIS);
    assert_eq!(timeline(&scenario), before);
    scenario.wait_for_status_text(ROME, "admits replicator");
    scenario.wait_for_status_text(ROME, "logical slot feed");
    scenario.wait_until(PARIS, "the primary has standby.signal again", || {
        marker.exists().then_some(())
    });
    scenario.run_database_statement(PARIS, "select pg_drop_replication_slot('feed')");
    scenario.run_shell(PARIS, "sed -i /md5/d $DATA/pg_hba.conf").unwrap();
    scenario.run_shell(PARIS, "kill -s QUIT $(head -1 $DATA/postmaster.pid)").unwrap();
    scenario.wait_until(PARIS, "a new timeline", || (timeline(&scenario) > before).then_some(()));
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    edit_patroni_config(&scenario, ROME, "pre_promote:", "#pre_promote:");
    scenario.wait_for_status_text(PARIS, "Patroni can promote without the ticket");
    edit_patroni_config(&scenario, ROME, "#pre_promote:", "pre_promote:");

    // Make the copy of paris diverge. Patroni must not rewind or overwrite it on its own (rule D7).
    scenario.cut_replication(5432).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    scenario.cluster.power_off(PARIS);
    scenario.wait_for_acked_writes(ROME);
    assert!(scenario.count_lost_writes(ROME) > 0);
    scenario.heal_replication().unwrap();
    scenario.power_on(PARIS).unwrap();
    scenario.wait_for_copy_states(ROME, [Diverged, Primary]);
    edit_patroni_config(
        &scenario,
        PARIS,
        "replicator, password: sesame",
        "replicator, password: wrong",
    );
    let (succeeded, output) = scenario.run_tierce(PARIS, "tickets reseed db");
    assert!(!succeeded && output.contains("password authentication failed"), "{output}");
    edit_patroni_config(&scenario, PARIS, "password: wrong", "password: sesame");
    assert!(scenario.run_tierce_checked(PARIS, "tickets reseed db").contains("is saved in"));
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    // Add a second Patroni member at rome. The status must report it until it is tagged
    // `nofailover`, because it must not be able to take over.
    scenario.run_script_action(ROME, &["member", ""]).unwrap();
    scenario.wait_for_status_text(PARIS, "member second; tag it nofailover");
    scenario
        .run_shell(ROME, "sed -i 's/^tags.*/tags: {nofailover: true}/' $DATA.second.yml")
        .unwrap();
    let reload = "curl -fs --noproxy '*' -u admin:sesame -X POST 127.0.0.1:8009/reload";
    scenario.run_shell(ROME, reload).unwrap();
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    // Recreate the files that a power loss in the middle of a rewind leaves behind: the data
    // directory is moved aside, and a placeholder is in its place. Paris must recover from that.
    scenario.cluster.power_off(PARIS);
    let data = scenario.data_dir(PARIS);
    fs::rename(&data, data.with_extension("rejoining")).unwrap();
    fs::create_dir(&data).unwrap();
    fs::write(data.join("README.tierce"), "").unwrap();
    fs::copy(data.with_extension("rejoining").join("PG_VERSION"), data.join("PG_VERSION")).unwrap();
    fs::write(data.with_extension("unfinished"), "").unwrap();
    scenario.run_shell(ROME, "cd $DATA/.. && chown -R postgres paris paris.unfinished").unwrap();
    scenario.power_on(PARIS).unwrap();
    scenario.wait_until(ROME, "paris is seeded", || {
        (!data.join("README.tierce").exists()).then_some(())
    });
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    // Paris comes back with another database.
    scenario.cluster.power_off(PARIS);
    fs::remove_dir_all(scenario.data_dir(PARIS).with_extension("etcd")).unwrap();
    fs::remove_dir_all(scenario.data_dir(PARIS)).unwrap();
    scenario
        .run_script_action(ROME, &["database", scenario.data_dir(PARIS).to_str().unwrap()])
        .unwrap();
    scenario.power_on(PARIS).unwrap();
    scenario.wait_for_copy_states(ROME, [Diverged, Primary]);
    let (succeeded, output) = scenario.run_tierce(PARIS, "tickets reseed db");
    assert!(!succeeded && output.contains("has another database"), "{output}");
    assert_eq!(scenario.count_stale_primary_writes(), 0);
}
