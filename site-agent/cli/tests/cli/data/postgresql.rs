//! Tests failover, rewind and reseed with the `postgresql` driver.

use tierce_api::control::CopyState::{Diverged, Lagging, Primary, Standby, Synchronous};
use tierce_rig::FakeWallClock;
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

const METRICS_ADDRESS: &str = "127.0.0.1:9931";

impl ReplicationScenario {
    pub(super) fn set_system(&self, site: usize, name: &str, value: &str) {
        self.run_database_statement(site, &format!("alter system set {name} = '{value}'"));
    }
}

#[test]
fn sync_replication_loses_no_writes_and_rejoins_automatically() {
    let Some(mut scenario) =
        ReplicationScenario::start("postgresql", "max-loss = \"0\"\nrejoin = \"rewind\"")
    else {
        return;
    };
    let file = std::fs::read_to_string(scenario.cluster.config_path(ROME)).unwrap();
    std::fs::write(
        scenario.cluster.config_path(ROME),
        format!("metrics = \"{METRICS_ADDRESS}\"\n{file}"),
    )
    .unwrap();
    scenario.cluster.restart_daemon(ROME).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.wait_until(PARIS, "two seconds of commits add no entry to the ledger", || {
        let before = scenario.cluster.status(PARIS)?.applied_index;
        let started_at = std::time::Instant::now();
        while started_at.elapsed().as_secs() < 2 {
            scenario.wait_for_acked_writes(PARIS);
        }
        (scenario.cluster.status(PARIS)?.applied_index == before).then_some(())
    });
    let scraped = scenario
        .run_shell(ROME, &format!("curl -s --noproxy '*' {METRICS_ADDRESS}/metrics"))
        .unwrap();
    assert!(scraped.contains(r#"copy="rome",state="synchronous"} 1"#), "{scraped}");
    let loss = r#"tierce_copy_loss_bytes{tenant="rig",site="rome",ticket="db",copy="rome"} 0"#;
    assert!(scraped.contains(loss), "{scraped}");
    assert!(
        scenario
            .run_tierce_checked(PARIS, "tickets move db --to rome --plan")
            .contains("would lose nothing")
    );
    // The move does not depend on the old primary's next start.
    scenario.run_shell(PARIS, "echo nonsense >>$DATA/pg_hba.conf").unwrap();
    println!("{}", scenario.run_tierce_checked(PARIS, "tickets move db --to rome"));
    scenario.wait_for_acked_writes(ROME);
    scenario.run_shell(PARIS, "sed -i /^nonsense/d $DATA/pg_hba.conf").unwrap();
    scenario.wait_for_copy_states(PARIS, [Synchronous, Primary]);

    // The archive is slow, and a test restore has left the next timeline's history there.
    let restore = "sleep 0.6; test %f = 00000004.history && echo 3 0/1 test >%p";
    scenario.set_system(PARIS, "restore_command", restore);
    scenario.set_system(PARIS, "recovery_min_apply_delay", "1h");
    scenario.run_database_statement(PARIS, "select pg_wal_replay_pause()");
    scenario.wait_for_status_text(ROME, "replay is paused");
    let (succeeded, output) = scenario.run_tierce(ROME, "tickets move db --to paris");
    assert!(!succeeded && output.contains("pg_wal_replay_resume"), "{output}");
    scenario.cluster.power_off(ROME);
    scenario.wait_for_acked_writes(PARIS);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
    assert_eq!(scenario.acked_writes(PARIS).last().unwrap().timeline, 5);
    scenario.set_system(PARIS, "restore_command", "");
    // The old primary must have `standby.signal`, so that it comes up as a standby even if it
    // starts before its agent does (rule D3).
    assert!(scenario.data_dir(ROME).join("standby.signal").exists());
    scenario.power_on(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // The primary is cut off, and its client goes on writing.
    scenario.cluster.net().isolate(PARIS);
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.net().end_isolation(PARIS);
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);

    // Freeze the agent of rome. Its guard alone must end the writes there before paris takes over.
    scenario.cluster.set_daemon_frozen(ROME, true).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    scenario.cluster.set_daemon_frozen(ROME, false).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
    assert!(scenario.run_tierce_checked(PARIS, "tickets history db").contains("is saved in"));

    scenario.run_database_statement(
        PARIS,
        "create role hasty; alter role hasty set synchronous_commit = off",
    );
    scenario.wait_for_status_text(PARIS, "synchronous_commit is not on");

    // The driver still sees a change while the server admits nobody.
    let server = || scenario.run_shell(PARIS, "head -n 1 $DATA/postmaster.pid").unwrap();
    let pid = server();
    let freeze =
        format!("drop role hasty; copy (select where false) to program 'kill -STOP {pid}'");
    scenario.run_database_statement(PARIS, &freeze);
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.run_shell(PARIS, &format!("kill -CONT {pid}")).unwrap();
    assert_eq!(server(), pid);

    // No backup of the standby has the name that commits wait for (rule O4).
    let names = scenario.run_database_statement(PARIS, "show synchronous_standby_names");
    let search =
        format!("! grep -F {} $DATA/*.conf $DATA/*.opts", names.split('"').nth(1).unwrap());
    scenario.run_shell(ROME, &search).unwrap();

    // A smart shutdown ends once the clients have left, because the observer leaves too.
    let standby = || scenario.run_shell(ROME, "head -n 1 $DATA/postmaster.pid").ok();
    let pid = standby().unwrap();
    let shutdown = format!(
        "copy (select where false) to program 'kill -TERM {pid}'; select pg_sleep(0.3);
         select pg_terminate_backend(pid) from pg_stat_activity
         where application_name = 'psql' and pid <> pg_backend_pid()"
    );
    scenario.run_database_statement(ROME, &shutdown);
    scenario.wait_until(ROME, "a new standby", || standby().filter(|new| *new != pid));
    scenario.wait_for_acked_writes(PARIS);

    // The ticket returns from a site whose promotion fails after the fork (rule D5).
    let break_promotion = "alter function pg_promote rename to real_promote;
        create function pg_catalog.pg_promote(bool) returns bool language plpgsql as 'begin
            assert current_setting(''data_directory'') not like ''%/rome'', ''broken promotion'';
            return real_promote(false);
        end'";
    scenario.run_database_statement(PARIS, break_promotion);
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    let timeline = || scenario.acked_writes(PARIS).last().unwrap().timeline;
    let before = timeline();
    let (succeeded, output) = scenario.run_tierce(PARIS, "tickets move db --to rome");
    assert!(!succeeded, "{output}");
    scenario.wait_until(PARIS, "paris serves after rome's fork", || {
        (timeline() > before + 1).then_some(())
    });
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
}

/// Replication is asynchronous, so the last writes survive only because each move waits for the
/// standby to catch up.
#[test]
fn evacuation_under_writes_loses_nothing() {
    let Some(scenario) = ReplicationScenario::start("postgresql", "max-loss = \"about 16MiB\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    for site in [PARIS, ROME] {
        scenario.set_system(site, "max_connections", "80");
        scenario.set_system(site, "wal_log_hints", "off");
    }
    for n in 0..std::env::var("TIERCE_EVACUATIONS").map_or(2, |n| n.parse().unwrap()) {
        let (to, verb) = [(ROME, "evacuate"), (PARIS, "failback")][n % 2];
        println!("{}", scenario.run_tierce_checked(PARIS, &format!("sites {verb} paris")));
        scenario.wait_for_acked_writes(to);
        assert_eq!(scenario.count_lost_writes(to), 0);
        let settings =
            "select current_setting('max_connections'), current_setting('wal_log_hints')";
        assert_eq!(scenario.run_database_statement(to, settings), "80|on\n");
        scenario.wait_until(PARIS, "the old primary follows", || {
            std::thread::sleep(std::time::Duration::from_millis(50));
            let status = scenario.cluster.status(PARIS)?;
            status.tickets[0].copies.iter().any(|copy| copy.state == Standby).then_some(())
        });
    }
    println!("{} writes", scenario.acked_writes(PARIS).len() + scenario.acked_writes(ROME).len());
}

#[test]
fn lagging_copy_takes_over_only_with_accept_loss() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", "max-loss = \"about 1MiB\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    // Create many dirty pages, so that rome's first checkpoint as the primary is still running when
    // its power fails below.
    scenario
        .run_database_statement(PARIS, "create table dirty as select generate_series(1, 15000)");
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);
    scenario.cut_replication(5432).unwrap();
    // Also drop rome's outgoing replication packets. Even without acknowledgements, TCP would still
    // deliver a whole window of WAL to paris.
    let cut_output = "nft 'add chain ip cut out { type filter hook output priority 0; };\
                      add rule ip cut out oifname != lo tcp sport 5432 drop'";
    scenario.run_shell(ROME, cut_output).unwrap();
    scenario.run_database_statement(ROME, "create table big as select generate_series(1, 50000)");
    scenario.wait_until(ROME, "the ledger knows of the big table", || {
        let behind = scenario.cluster.status(ROME)?.tickets.first()?.copies.get(PARIS)?.lag?;
        (behind > 2_500_000).then_some(())
    });
    scenario.wait_for_copy_states(ROME, [Lagging, Primary]);
    scenario.wait_for_acked_writes(ROME);
    scenario.cluster.power_off(ROME);
    let status = scenario.wait_for_status_text(PARIS, "--accept-loss");
    assert!(!scenario.run_tierce(PARIS, "tickets grant db --to paris").0);
    assert!(!scenario.run_tierce(PARIS, "tickets grant db --to paris --accept-loss 1MiB").0);
    let advice = status.lines().find_map(|line| line.split_once(": tierce tickets grant")).unwrap();
    scenario.run_tierce_checked(PARIS, &format!("tickets grant{}", advice.1));
    assert!(!scenario.run_tierce_checked(PARIS, "tickets history db").contains("automatically"));
    scenario.wait_for_acked_writes(PARIS);
    let lost = scenario.count_lost_writes(PARIS);
    assert!(lost > 5, "{lost}");

    // The diverged old primary stays untouched until an operator rewinds it (rules D7 and D8).
    scenario.power_on(ROME).unwrap();
    scenario.heal_replication().unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Diverged]);
    scenario.wait_for_status_text(PARIS, "at rome: tierce tickets rewind db");
    assert!(!scenario.run_tierce(PARIS, "tickets move db --to rome").0);
    // A file that the primary cannot read stops the rewind before it changes the copy.
    scenario.run_shell(PARIS, "install -m 600 $DATA/PG_VERSION $DATA/stray").unwrap();
    let (succeeded, output) = scenario.run_tierce(ROME, "tickets rewind db");
    assert!(!succeeded && output.contains("cannot read the primary's files"), "{output}");
    scenario.run_shell(PARIS, "rm $DATA/stray").unwrap();
    // Without disk space to save the diverged writes, the rewind must leave the copy unchanged.
    let saved = format!(
        "$DATA.saved-3-{}",
        scenario.run_database_statement(ROME, "select pg_last_wal_replay_lsn() - '0/0'")
    );
    let saved = saved.trim();
    scenario
        .run_shell(ROME, &format!("mkdir {saved} && mount -t tmpfs -o size=1m none {saved}"))
        .unwrap();
    let (succeeded, output) = scenario.run_tierce(ROME, "tickets rewind db");
    assert!(!succeeded && output.contains("no room"), "{output}");
    assert_eq!(scenario.run_database_statement(ROME, "select count(*) from big").trim(), "50000");
    scenario.run_shell(ROME, &format!("umount {saved} && rmdir {saved}")).unwrap();
    // The rewound copy becomes consistent even if it cannot stream.
    scenario.run_database_statement(PARIS, "alter role tierce noreplication");
    let output = scenario.run_tierce_checked(ROME, "tickets rewind db");
    scenario.wait_for_status_text(PARIS, "follow failed");
    scenario.run_database_statement(PARIS, "alter role tierce replication");
    let saved = output.split(" with ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
    assert!(saved.parse::<usize>().unwrap() >= lost, "{lost} were lost: {output}");
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    // A standby that is promoted by hand must be reported, and must acknowledge no write (rule D3).
    let before = scenario.acked_writes(ROME).len();
    scenario.run_database_statement(ROME, "select pg_promote(false)");
    scenario.wait_for_status_text(PARIS, "writes that the ledger does not know");
    assert_eq!(scenario.acked_writes(ROME).len(), before);
    assert!(scenario.run_tierce_checked(ROME, "tickets reseed db").contains("is saved in"));
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    // The next promotion must not reuse the timeline number that the manual promotion took, and the
    // standby must follow across that gap.
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_copy_states(PARIS, [Standby, Primary]);
}

/// Waits until `status` at paris contains `expected`, then asserts that `doctor` fails with the
/// same text.
fn wait_for_reported_fault(scenario: &ReplicationScenario, expected: &str) {
    scenario.wait_for_status_text(PARIS, expected);
    let (healthy, output) = scenario.run_tierce(
        PARIS,
        &format!("doctor --config {}", scenario.cluster.config_path(PARIS).display()),
    );
    assert!(!healthy && output.contains(expected), "{output}");
}

#[test]
fn broken_standby_reports_cause_and_cannot_take_over() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", "max-loss = \"about 8s\"")
    else {
        return;
    };
    let clock = FakeWallClock::new(scenario.data_dir(ROME).with_extension("clock")).unwrap();
    scenario.cluster.set_daemon_environment(ROME, clock.faketime_env_vars());
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.cluster.restart_daemon(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.run_shell(ROME, "cp -a $DATA $DATA.backup").unwrap();

    // Break replication with a wrong password, and shift rome's wall clock by an hour each way. The
    // copy's lag in seconds must not depend on that clock.
    scenario.run_database_statement(PARIS, "alter role tierce password 'other'");
    // Open sessions hide that fault and these two. Status shows them all, and refuses a move.
    let reject = "sed -i '1i local all all reject' $DATA/pg_hba.conf";
    let reload = "kill -HUP $(head -n 1 $DATA/postmaster.pid)";
    scenario.run_shell(ROME, &format!("{reject} && {reload}")).unwrap();
    scenario.run_shell(PARIS, "echo work_mem = 64 MB >>$DATA/postgresql.conf").unwrap();
    for text in ["cannot log in to paris again", "log in to the local server", "has an error"] {
        scenario.wait_for_status_text(PARIS, text);
    }
    let plan = scenario.run_tierce(PARIS, "tickets move db --to rome --plan").1;
    assert!(plan.contains("rome is not ready for a promotion"), "{plan}");
    scenario.run_shell(ROME, &format!("sed -i 1d $DATA/pg_hba.conf && {reload}")).unwrap();
    scenario.run_shell(PARIS, "sed -i '/= 64 MB/d' $DATA/postgresql.conf").unwrap();
    scenario
        .run_database_statement(PARIS, "select pg_terminate_backend(pid) from pg_stat_replication");
    clock.set_offset(-3_600).unwrap();
    wait_for_reported_fault(&scenario, "FATAL:  password authentication failed");
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);
    assert!(!scenario.run_tierce(PARIS, "tickets move db --to rome").0);
    clock.set_offset(3_600).unwrap();
    scenario.run_database_statement(PARIS, "alter role tierce password 'sesame'");
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);

    // Restore an old backup at rome, after deleting the WAL that it would need from the primary.
    let replace_data = |scenario: &mut ReplicationScenario, command: &str| {
        scenario.cluster.power_off(ROME);
        scenario.run_shell(PARIS, &format!("cd $DATA/.. && rm -r rome && {command}")).unwrap();
        scenario.power_on(ROME).unwrap();
    };
    scenario.run_database_statement(PARIS, "select pg_switch_wal()");
    scenario.wait_for_acked_writes(PARIS);
    scenario.run_database_statement(PARIS, "checkpoint");
    scenario
        .run_shell(
            PARIS,
            "cd $DATA/pg_wal && rm $(ls | grep -v '[.]' | grep '^0' | sort | head -n -1)",
        )
        .unwrap();
    replace_data(&mut scenario, "mv rome.backup rome");
    wait_for_reported_fault(&scenario, "has already been removed");
    scenario.wait_for_copy_states(PARIS, [Primary, Lagging]);

    // Replace rome's data directory with an unrelated database.
    let initdb = "runuser -u postgres -- \
        $(ls ${TIERCE_POSTGRESQL_BIN:-/usr/lib/postgresql/*/bin}/initdb | tail -1) -N rome";
    replace_data(
        &mut scenario,
        &format!("{initdb} -A trust && cp -p paris/p*ql.conf paris/pg_hba.conf rome"),
    );
    wait_for_reported_fault(&scenario, "it belongs to another database");
    assert!(!scenario.run_tierce(PARIS, "tickets move db --to rome").0);

    scenario.run_tierce_checked(ROME, "tickets reseed db");
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.cluster.power_off(PARIS);
    scenario.wait_for_acked_writes(ROME);
}
