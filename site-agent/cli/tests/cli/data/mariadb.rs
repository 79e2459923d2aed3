//! Tests failover, rewind and reseed with the `mariadb` driver.

use tierce_api::control::CopyState::{Diverged, Lagging, Primary, Standby, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

/// Makes the session writable and bypasses the binary log, so that only one copy changes.
const DISABLE_BINLOG_SQL: &str = "set tx_read_only = 0, sql_log_bin = 0;";

#[test]
fn sync_replication_loses_no_writes_and_rejoins_automatically() {
    let Some(mut scenario) =
        ReplicationScenario::start("mariadb", "max-loss = \"0\"\nrejoin = \"rewind\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    let sql = "mariadb --no-defaults --socket $DATA.sock -BNe";
    let write = "create table if not exists app.drill select count(*) n from app.t;
        insert into app.drill values ($TIERCE_NUMBER)";
    scenario.assert_trial_passes(
        &format!("{sql} \"{write}\""),
        &format!("{sql} 'select n from app.drill'"),
    );
    assert_eq!(scenario.run_database_statement(ROME, "show tables in app"), "t\n");
    assert_busy_primary_moves_without_restart(&scenario);

    // Stall the standby at paris, so that some acknowledged writes are only in its relay log when
    // both sites lose power. These writes must survive.
    scenario.run_script_action(PARIS, &["stall"]).unwrap();
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.power_off(ROME);
    scenario.cluster.power_off(PARIS);
    scenario.power_on(PARIS).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);

    // The old primary must refuse writes when it starts before its agent does (rule D3).
    scenario.boot_without_agent(ROME).unwrap();
    scenario.run_script_action(ROME, &["unit"]).unwrap();
    assert!(scenario.run_script_action(ROME, &["run", "insert into app.t () values ()"]).is_err());
    scenario.cluster.start_daemon(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // Freeze the agent of paris. Its guard alone must end the writes there before rome takes over.
    scenario.cluster.set_daemon_frozen(PARIS, true).unwrap();
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.set_daemon_frozen(PARIS, false).unwrap();
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);

    // A commit at the isolated primary must not succeed. The attempt also makes sure that rome's
    // copy diverges, which the background writer alone might not, because its last commit may have
    // reached the standby.
    scenario.cluster.net().isolate(ROME);
    assert!(scenario.run_script_action(ROME, &["run", "insert into app.t () values ()"]).is_err());
    scenario.wait_for_acked_writes(PARIS);
    scenario.cluster.net().end_isolation(ROME);
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
    assert!(scenario.run_tierce_checked(PARIS, "tickets history db").contains("is saved in"));

    // With replication cut, the primary resumes commits only after the ledger no longer lists the
    // standby as synchronous (rule D6). A second waiting commit locks the log and the accounts.
    scenario.cut_replication(3306).unwrap();
    scenario.run_database_statement(PARIS, "do sleep(0.2); create user late");
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);
    scenario.wait_for_acked_writes(PARIS);
}

#[test]
#[ignore = "a minute"]
fn backups_neither_acknowledge_commits_nor_block_a_failover() {
    let Some(mut scenario) = ReplicationScenario::start("mariadb", "max-loss = \"0\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // A restored backup replicates in the name of rome, which is cut off (O4).
    scenario.run_script_action(ROME, &["backup"]).unwrap();
    scenario.cut_replication(3306).unwrap();
    scenario.run_script_action(PARIS, &["restore"]).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);
    scenario.wait_until(PARIS, "only the backup is connected", || {
        let query = "show slave hosts; show status like 'Rpl_semi_sync_master_clients'";
        let answer = scenario.run_database_statement(PARIS, query);
        (answer.contains("rome") && answer.ends_with("clients\t0\n")).then_some(())
    });
    for _ in 0..20 {
        scenario.wait_for_acked_writes(PARIS);
        let waits = scenario.run_database_statement(PARIS, "select @@rpl_semi_sync_master_enabled");
        assert_eq!(waits, "0\n");
    }
    scenario.run_shell(PARIS, "kill -9 $(cat $DATA/../backup/*.pid)").unwrap();
    scenario.heal_replication().unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // A backup's lock stops the applier. A move must leave the primary alone (O5).
    let timeline = || scenario.run_database_statement(PARIS, "select timeline from tierce.copy");
    let before = timeline();
    scenario.run_script_action(ROME, &["stall"]).unwrap();
    scenario.wait_until(PARIS, "rome lags", || {
        scenario.cluster.status(PARIS)?.tickets[0].copies[ROME].lag.filter(|lag| *lag > 100)
    });
    let (succeeded, output) = scenario.run_tierce(PARIS, "tickets move db --to rome --wait 4s");
    assert!(!succeeded && output.contains("does not catch up"), "{output}");
    assert_eq!(timeline(), before);
    scenario.cluster.power_off(PARIS);
    scenario.wait_for_acked_writes(ROME);
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

#[test]
#[ignore = "a minute"]
fn lagging_copy_takes_over_only_with_accept_loss() {
    let Some(mut scenario) = ReplicationScenario::start("mariadb", "max-loss = \"about 600tx\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    super::privileges::assert_mariadb_error_text_is_not_run(&scenario);

    scenario.run_database_statement(
        PARIS,
        &format!("{DISABLE_BINLOG_SQL} alter user tierce identified by 'other'; kill user tierce"),
    );
    scenario.wait_for_status_text(PARIS, "Access denied");
    scenario.run_database_statement(PARIS, &"insert into app.t () values ();".repeat(600));
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);
    scenario.cluster.power_off(PARIS);
    let status = scenario.wait_for_status_text(ROME, "--accept-loss");
    let advice = status.lines().find_map(|line| line.split_once(": tierce tickets grant")).unwrap();
    scenario.run_tierce_checked(ROME, &format!("tickets grant{}", advice.1));
    scenario.wait_for_acked_writes(ROME);
    assert!(scenario.count_lost_writes(ROME) > 5);

    // The diverged old primary stays untouched until an operator rewinds it, which saves its extra
    // writes (rules D7 and D8).
    scenario.power_on(PARIS).unwrap();
    scenario.wait_for_copy_states(ROME, [Diverged, Primary]);
    scenario.run_tierce_checked(PARIS, "tickets rewind db");
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);
    let renumber = "grep -a -v -E 'SET @@session.(gtid_seq_no|server_id)'";
    scenario
        .run_shell(ROME, &format!("{renumber} $DATA/../paris.saved-*.sql > $DATA.sql"))
        .unwrap();
    scenario.run_database_statement(
        ROME,
        &format!("source {}", scenario.data_dir(ROME).with_extension("sql").display()),
    );
    assert_eq!(scenario.count_lost_writes(ROME), 0);

    // The primary purges a binary log that the standby has not received.
    scenario.run_database_statement(
        ROME,
        &format!("{DISABLE_BINLOG_SQL} alter user tierce account lock; kill user tierce"),
    );
    scenario.wait_for_acked_writes(ROME);
    let status = scenario.run_database_statement(ROME, "show master status");
    let file = status.split('\t').next().unwrap();
    scenario.wait_until(ROME, "the log is purged", || {
        let purge = "flush local binary logs; purge binary logs before now() + interval 1 day";
        (!scenario
            .run_database_statement(ROME, &format!("{purge}; show binary logs"))
            .contains(file))
        .then_some(())
    });
    scenario.run_database_statement(
        ROME,
        &format!("{DISABLE_BINLOG_SQL} alter user tierce account unlock"),
    );
    scenario.wait_for_status_text(ROME, "it must be reseeded");

    // The database's root user overrides the read-only setting and writes on the standby. The
    // status must report that (rule D3).
    scenario.run_database_statement(PARIS, "set tx_read_only = 0; insert into app.t () values ()");
    scenario.wait_for_status_text(ROME, "writes that the ledger does not know");

    scenario.run_database_statement(
        PARIS,
        &format!("{DISABLE_BINLOG_SQL} update tierce.copy set identity = uuid()"),
    );
    scenario.wait_for_status_text(ROME, "another database");
    // A failed dump must not replace the copy.
    scenario.run_database_statement(ROME, "revoke event on *.* from tierce");
    let (succeeded, output) = scenario.run_tierce(PARIS, "tickets reseed db");
    assert!(!succeeded && output.contains("Access denied"), "{output}");
    scenario.wait_for_copy_states(ROME, [Diverged, Primary]);
    scenario.run_database_statement(ROME, "grant event on *.* to tierce");
    assert!(scenario.run_tierce_checked(PARIS, "tickets reseed db").contains("is saved in"));
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    scenario.run_database_statement(ROME, "grant read_only admin on *.* to public");
    scenario.wait_for_status_text(ROME, "PUBLIC can write on a standby");
    assert_filtered_standby_is_not_promoted(&scenario);
}

/// A pool fills `max_connections`, and an UPDATE of ten minutes is under way.
fn assert_busy_primary_moves_without_restart(scenario: &ReplicationScenario) {
    let pid = || scenario.run_shell(PARIS, "cat $DATA/*.pid").unwrap();
    let before = pid();
    scenario.run_database_statement(PARIS, "set global sync_binlog = 0");
    for site in [PARIS, ROME] {
        scenario.run_script_action(site, &["take_lock"]).unwrap();
    }
    scenario.run_script_action(PARIS, &["crowd"]).unwrap();
    scenario.wait_for_status_text(PARIS, "busy");
    scenario.wait_for_acked_writes(PARIS);
    println!("{}", scenario.run_tierce_checked(PARIS, "tickets move db --to rome"));
    scenario.wait_for_copy_states(PARIS, [Synchronous, Primary]);
    assert_eq!(pid(), before);
    let state = "select @@sync_binlog, n from app.batch";
    assert_eq!(scenario.run_database_statement(PARIS, state), "1\t0\n");
}

#[test]
#[ignore = "one more failover"]
fn delayed_standby_takes_over_without_loss() {
    let Some(mut scenario) = ReplicationScenario::start("mariadb", "max-loss = \"0\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    let delay = "set default_master_connection = 'paris';
        stop slave; change master to master_delay = 3600; start slave";
    scenario.run_database_statement(ROME, delay);
    scenario.wait_until(ROME, "the delay is removed", || {
        let status = scenario.run_database_statement(ROME, "show all slaves status");
        (status.contains("\tYes\tYes\t") && !status.contains("\t3600\t")).then_some(())
    });
    scenario.wait_for_acked_writes(PARIS);
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.cluster.power_off(PARIS);
    scenario.wait_for_acked_writes(ROME);
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

/// A session of the replication account stands for a long seed.
fn assert_seed_yields_its_locks(scenario: &ReplicationScenario) {
    let seed = "setsid mariadb --defaults-file=$DATA.credentials --socket $DATA.sock \
        -e 'begin; select count(*) from app.t; do sleep(600)' </dev/null >/dev/null 2>&1 &";
    scenario.run_shell(PARIS, seed).unwrap();
    scenario.wait_until(PARIS, "the seed has its lock", || {
        scenario.run_database_statement(PARIS, "show processlist").contains("(600)").then_some(())
    });
    scenario.run_database_statement(PARIS, "alter table app.t wait 15 comment 'changed'");
}

/// Commits do not wait during `RESET MASTER`, so the standby must not take over afterwards.
#[test]
#[ignore = "two seeds"]
fn primary_survives_log_reset() {
    let Some(scenario) = ReplicationScenario::start("mariadb", "max-loss = \"0\"") else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    assert_seed_yields_its_locks(&scenario);
    // The server's default character set, latin1, cannot hold these names.
    scenario.run_database_statement(PARIS, "set names utf8mb4; create table app.注文 (名 int)");
    scenario.run_database_statement(PARIS, "create table app.f (x float); reset master");
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);
    scenario.wait_until(PARIS, "the log is renumbered", || {
        let query = "select substring_index(@@gtid_binlog_pos, '-', -1) > 1e12";
        (scenario.run_database_statement(PARIS, query) == "1\n").then_some(())
    });
    // The standby keeps connecting, and counts as streaming until the primary rejects it.
    let reseed = || {
        scenario.wait_until(ROME, "the standby is not streaming", || {
            Some(scenario.run_tierce(ROME, "tickets reseed db"))
                .filter(|(_, output)| !output.contains("is in use"))
        })
    };
    for (problem, change) in [
        ("make app.f.x a DOUBLE", "create view app.v as select x from app.f; drop table app.f"),
        ("invalid view app.v", "drop view app.v"),
    ] {
        let (succeeded, output) = reseed();
        assert!(!succeeded && output.contains(problem), "{output}");
        scenario.run_database_statement(PARIS, change);
    }
    let (succeeded, output) = reseed();
    assert!(succeeded, "{output}");
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
}

fn assert_filtered_standby_is_not_promoted(scenario: &ReplicationScenario) {
    scenario.run_shell(PARIS, "echo replicate_ignore_db = app >>$DATA.cnf").unwrap();
    scenario.run_database_statement(PARIS, "shutdown");
    scenario.wait_for_status_text(ROME, "filters");
    scenario.wait_for_acked_writes(ROME);
    assert!(!scenario.run_tierce(ROME, "tickets move db --to paris").0);
    scenario.wait_for_acked_writes(ROME);
}
