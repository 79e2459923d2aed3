//! Tests failover, rewind and reseed with the driver for Valkey and Redis.

use std::fs;
use std::time::Duration;

use tierce_api::control::CopyState::{self, Diverged, Lagging, Primary, Standby};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

const KILL_SERVER_COMMAND: &str = "kill -9 $(cat $DATA.pid)";

/// Cuts the primary off while its client keeps writing, until rome has taken over.
fn start_with_paris_diverged() -> Option<ReplicationScenario> {
    let scenario = ReplicationScenario::start("redis", "max-loss = \"about 1MiB\"")?;
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.cluster.net().isolate(PARIS);
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.net().end_isolation(PARIS);
    scenario.wait_for_copy_states(ROME, [Diverged, Primary]);
    scenario.wait_for_copy_states(PARIS, [Diverged, Primary]);
    Some(scenario)
}

impl ReplicationScenario {
    /// Returns the primary's current keys, once the standby has confirmed that it has them. Unlike
    /// later writes, these keys must survive a crash of the primary.
    fn wait_for_replicated_keys(&self, primary: usize) -> String {
        let keys = self.run_script_action(primary, &["keys"]).unwrap();
        assert_eq!(
            self.run_database_statement(primary, "set confirmed 1\nwait 1 20000"),
            "OK\n1\n"
        );
        keys
    }

    fn assert_has_keys(&self, site: usize, keys: &str) {
        assert_eq!(self.count_stale_primary_writes(), 0, "two copies accepted writes");
        let stored = self.run_script_action(site, &["keys"]).unwrap();
        assert_eq!(keys.lines().find(|key| !stored.contains(key)), None, "a key is lost");
    }

    /// Lists the keys of the snapshot that a rewind or reseed saved. `output` is that command's
    /// output, which names the directory.
    fn list_keys_in_saved_snapshot(&self, site: usize, output: &str) -> String {
        let dir = output.rsplit_once("is saved in ").unwrap().1.split_whitespace().next().unwrap();
        let options = "--port 6380 --daemonize yes --pidfile $DATA.saved.pid --dir";
        let line = format!(
            "redis-server {options} {dir}; until redis-cli -p 6380 ping | grep -q PONG; \
             do sleep 0.02; done; redis-cli -p 6380 keys '*'; redis-cli -p 6380 shutdown nosave"
        );
        self.run_shell(site, &format!("timeout 20 sh -c \"{line}\"")).unwrap()
    }
}

fn assert_failover_and_rejoin(store: &str) {
    let Some(mut scenario) =
        ReplicationScenario::start(store, "max-loss = \"about 1MiB\"\nrejoin = \"reseed\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.wait_for_acked_writes(PARIS);

    // A pool fills the server. It must go on serving, and move cleanly even if it refuses Tierce.
    let pid = scenario.run_shell(PARIS, "cat $DATA.pid").unwrap();
    scenario.run_script_action(PARIS, &["crowd"]).unwrap();
    scenario.wait_for_status_text(PARIS, "busy");
    scenario.wait_for_acked_writes(PARIS);
    scenario.run_script_action(PARIS, &["lock_out"]).unwrap();
    scenario.wait_until(PARIS, "the observer is refused", || {
        (scenario.cluster.status(PARIS)?.tickets[0].copies[PARIS].detail == "busy").then_some(())
    });
    println!("{}", scenario.run_tierce_checked(PARIS, "tickets move db --to rome"));
    assert_eq!(scenario.run_shell(PARIS, "cat $DATA.pid").unwrap(), pid);
    scenario.wait_for_copy_states(PARIS, [Standby, Primary]);
    scenario.wait_for_acked_writes(ROME);
    assert_eq!(scenario.count_lost_writes(ROME), 0);
    assert!(
        scenario.run_database_statement(ROME, "info stats").contains("sync_full:0"),
        "a move needs no new copy"
    );

    // After the failover, the old primary must be read-only when it starts before its agent does
    // (rule D3).
    let keys = scenario.wait_for_replicated_keys(ROME);
    scenario.cluster.power_off(ROME);
    scenario.wait_for_acked_writes(PARIS);
    scenario.assert_has_keys(PARIS, &keys);
    scenario.boot_without_agent(ROME).unwrap();
    scenario.run_script_action(ROME, &["serve"]).unwrap();
    assert!(scenario.run_database_statement(ROME, "set early 1").contains("READONLY"));
    scenario.cluster.start_daemon(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    let cli = "redis-cli --no-auth-warning -a sesame";
    let write = format!("{cli} get hello | grep world && {cli} sadd drill $TIERCE_NUMBER");
    scenario.assert_trial_passes(&write, &format!("{cli} smembers drill"));
    assert_eq!(scenario.run_database_statement(ROME, "exists drill"), "0\n");

    // Freeze the agent of paris. Its guard alone must end the writes there before rome takes over.
    scenario.cluster.set_daemon_frozen(PARIS, true).unwrap();
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.set_daemon_frozen(PARIS, false).unwrap();
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    // The primary crashes, and restarts empty and without its `replicaof` setting. The standby must
    // not lose its keys by resynchronizing from that empty server.
    let keys = scenario.wait_for_replicated_keys(ROME);
    scenario.cluster.set_daemon_frozen(ROME, true).unwrap();
    let wipe = "sleep 0.1; rm -r $DATA/*; sed -i s/^replicaof/#replicaof/ $DATA.conf";
    scenario.run_shell(ROME, &format!("{KILL_SERVER_COMMAND}; {wipe}")).unwrap();
    scenario.run_script_action(ROME, &["serve", "--repl-diskless-sync-delay", "0"]).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    scenario.cluster.set_daemon_frozen(ROME, false).unwrap();
    scenario.wait_until(PARIS, "the line is back in the file", || {
        scenario.run_shell(ROME, "grep -x 'replicaof 127.0.0.1 0' $DATA.conf").ok()
    });
    scenario.assert_has_keys(PARIS, &keys);
    println!(
        "{} of {} writes are lost",
        scenario.count_lost_writes(PARIS),
        scenario.all_acked_writes().len()
    );
}

#[test]
#[ignore = "half a minute; Valkey takes the same steps"]
fn redis_fails_over_and_rejoins_automatically() {
    assert_failover_and_rejoin("redis");
}

#[test]
fn valkey_fails_over_and_rejoins_automatically() {
    assert_failover_and_rejoin("valkey");
}

#[test]
#[ignore = "half a minute"]
fn unobservable_primary_is_replaced_only_if_it_admits_nobody() {
    let settings = "max-loss = \"about 1MiB\"\nrejoin = \"reseed\"\nstuck-timeout = \"5s\"";
    let Some(scenario) = ReplicationScenario::start("redis", settings) else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    let password = scenario.data_dir(PARIS).with_extension("password");
    fs::write(&password, "other").unwrap();
    scenario.run_database_statement(PARIS, "client kill type normal");
    scenario.wait_for_status_text(ROME, "cannot be observed");
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(scenario.run_database_statement(PARIS, "set served 1"), "OK\n");

    scenario.run_database_statement(PARIS, "config set port 0");
    fs::write(&password, "sesame").unwrap();
    scenario.wait_for_acked_writes(ROME);
    assert_eq!(scenario.run_database_statement(ROME, "get served"), "1\n");
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    // At the end of a lease, a full server is demoted, not killed, even if it refuses Tierce.
    let pid = scenario.run_shell(ROME, "cat $DATA.pid").unwrap();
    scenario.run_script_action(ROME, &["crowd"]).unwrap();
    scenario.run_script_action(ROME, &["lock_out"]).unwrap();
    scenario.cluster.net().isolate(ROME);
    scenario.wait_until(PARIS, "paris serves", || {
        (scenario.run_database_statement(PARIS, "set served 2") == "OK\n").then_some(())
    });
    assert!(scenario.run_database_statement(ROME, "set late 1").contains("READONLY"));
    assert_eq!(scenario.run_shell(ROME, "cat $DATA.pid").unwrap(), pid);
}

#[test]
#[ignore = "half a minute"]
fn revoke_waits_for_a_stuck_primary_that_has_the_only_copy() {
    let settings = "max-loss = \"about 1MiB\"\nstuck-timeout = \"3s\"";
    let Some(mut scenario) = ReplicationScenario::start("redis", settings) else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.cluster.power_off(ROME);
    scenario.wait_for_copy_states(PARIS, [Primary, CopyState::Unknown]);
    scenario.run_database_statement(PARIS, "set unsaved 1");
    scenario.run_shell(PARIS, "kill -STOP $(cat $DATA.pid)").unwrap();
    scenario.wait_for_status_text(PARIS, "is stuck");
    let thaw = "setsid -f sh -c 'sleep 5; kill -CONT $(cat $DATA.pid)' >/dev/null 2>&1";
    scenario.run_shell(PARIS, thaw).unwrap();
    scenario.run_tierce_checked(PARIS, "tickets revoke db");
    scenario.wait_until(PARIS, "the server still has the key", || {
        scenario.run_script_action(PARIS, &["run", "get unsaved"]).ok().filter(|v| v == "1\n")
    });
}

#[test]
#[ignore = "half a minute"]
fn rewind_that_is_queued_behind_a_failed_one_reaches_the_driver() {
    let Some(scenario) = start_with_paris_diverged() else { return };

    // One request waits in the queue while the other times out, so no poll runs between them.
    scenario.cut_replication(6379).unwrap();
    let requests = [PARIS; 2].map(|site| {
        let mut command = scenario.tierce_command(site, "tickets rewind db");
        std::thread::spawn(move || command.output().unwrap())
    });
    for request in requests {
        let error = String::from_utf8(request.join().unwrap().stderr).unwrap();
        assert!(error.contains(":6379"), "{error}");
    }
}

#[test]
fn status_advice_restores_primary_after_total_power_loss() {
    let Some(mut scenario) = ReplicationScenario::start("redis", "max-loss = \"about 1MiB\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    let refusal = scenario.run_script_action(ROME, &["set_up", "false", "/run/other"]).unwrap_err();
    assert!(refusal.to_string().contains("a standby must be empty"), "{refusal}");
    scenario.run_database_statement(ROME, "config set replica-read-only no");
    scenario.wait_for_status_text(PARIS, "accepts writes as a standby");
    for site in [PARIS, ROME] {
        scenario.run_shell(site, "echo appendonly yes >>$DATA.conf").unwrap();
        scenario.run_database_statement(site, "config set appendonly yes");
    }
    scenario.wait_for_acked_writes(PARIS);
    scenario.run_shell(ROME, "sleep 2; sync -f $DATA").unwrap();
    scenario.run_shell(PARIS, "sync -f $DATA").unwrap();
    scenario.cluster.power_off(ROME);
    scenario.cluster.power_off(PARIS);
    scenario.power_on(ROME).unwrap();
    scenario.power_on(PARIS).unwrap();
    let before = scenario.all_acked_writes().len();
    scenario.wait_until(PARIS, "the first advice of the status brings the writes back", || {
        std::thread::sleep(Duration::from_millis(500));
        let status = scenario.run_tierce(PARIS, "status").1;
        let next = status.lines().find(|line| line.contains("next: "));
        if let Some((_, command)) = next.and_then(|line| line.rsplit_once("tierce tickets ")) {
            scenario.run_tierce(PARIS, &format!("tickets {command}"));
        }
        (scenario.all_acked_writes().len() > before + 5).then_some(())
    });
}

#[test]
fn diverged_copy_is_saved_and_stale_copy_is_not_promoted() {
    let Some(scenario) = start_with_paris_diverged() else { return };

    // The rewind must save the writes that only paris has (rule D7).
    assert!(scenario.count_lost_writes(ROME) > 5);
    let saved = scenario.list_keys_in_saved_snapshot(
        PARIS,
        &scenario.run_tierce_checked(PARIS, "tickets rewind db"),
    );
    assert!(scenario.lost_writes(ROME).unwrap().iter().all(|write| saved.contains(&write.key)));
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    // The primary crashes. Its last snapshot is within `max-loss`, but the standby has more data
    // and must take over.
    scenario.run_database_statement(ROME, "save");
    scenario.wait_for_acked_writes(ROME);
    let keys = scenario.wait_for_replicated_keys(ROME);
    scenario.run_shell(ROME, KILL_SERVER_COMMAND).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    scenario.assert_has_keys(PARIS, &keys);
    scenario.wait_for_copy_states(PARIS, [Primary, Diverged]);

    // Rome gets another database, and another password.
    let password = scenario.data_dir(ROME).with_extension("password");
    scenario.run_database_statement(
        ROME,
        "config set replica-read-only no\nset foreign 1\nfunction flush",
    );
    // This file goes last. Without it, the unchanged copy would be fit to follow paris.
    fs::remove_file(scenario.data_dir(ROME).join("tierce/primary")).unwrap();
    scenario.run_database_statement(ROME, "config set requirepass other");
    fs::write(&password, "other").unwrap();
    scenario.wait_for_status_text(PARIS, "another database");
    let (succeeded, output) = scenario.run_tierce(ROME, "tickets reseed db");
    assert!(!succeeded && output.contains("WRONGPASS"), "{output}");
    scenario.run_shell(ROME, "redis-cli -a other config set requirepass sesame").unwrap();
    fs::write(&password, "sesame").unwrap();
    let output = scenario.run_tierce_checked(ROME, "tickets reseed db");
    assert!(scenario.list_keys_in_saved_snapshot(ROME, &output).contains("foreign"));
    assert_eq!(scenario.run_database_statement(ROME, "exists foreign"), "0\n");

    // FLUSHALL must not erase the database's identity or timeline, so the copies stay healthy.
    // After replication is cut, the standby must be reported as lagging.
    scenario.run_database_statement(PARIS, "flushall");
    scenario.wait_for_acked_writes(PARIS);
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.cut_replication(6379).unwrap();
    scenario.run_database_statement(
        PARIS,
        "eval \"redis.call('set', 'big', string.rep('x', 2^20))\" 0",
    );
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);
}
