//! Tests PostgreSQL with a WAL archive, replication slots and readers at the standby.

use std::fs;

use tierce_api::control::CopyState::{Primary, Standby, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};
use tierce_rig::has_root_and_programs;

use super::ReplicationScenario;

const SYNCHRONOUS: &str = "max-loss = \"0\"\nrejoin = \"reseed\"";
/// Like pgBackRest, this refuses a file that it has archived with another content.
const STRICT_ARCHIVE_COMMAND: &str = "[ ! -e ../outage ] && gzip -n1 <%p >../%f.new && \
    { [ ! -e ../%f.gz ] || cmp ../%f.new ../%f.gz; } && mv ../%f.new ../%f.gz";

impl ReplicationScenario {
    /// Runs in the folder that both sites share.
    fn run_as_postgres(&self, site: usize, line: &str) -> String {
        let path = "${TIERCE_POSTGRESQL_BIN:-$(ls -d /usr/lib/postgresql/*/bin | tail -n 1)}:$PATH";
        let shell = format!("runuser -u postgres -- env PGHOST=@pg PATH={path} sh -e");
        self.run_shell(site, &format!("cd $DATA/.. && {shell} <<'END'\n{line}\nEND")).unwrap()
    }

    fn wait_for_sql(&self, site: usize, condition: &str) {
        self.wait_until(site, condition, || {
            let answer = self.run_script_action(site, &["run", &format!("select {condition}")]);
            answer.ok().filter(|answer| answer == "t\n")
        });
    }

    /// Restarts both servers with these settings. Paris is the primary again afterwards.
    fn restart_with(&self, settings: &[(&str, &str)]) {
        self.wait_for_copy_states(PARIS, [Primary, Synchronous]);
        for (name, value) in settings {
            self.set_system(PARIS, name, value);
            self.set_system(ROME, name, value);
        }
        self.run_tierce_checked(PARIS, "data restart db");
        self.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    }

    fn add_params_at_paris(&self, params: &str) {
        let (edit, file) =
            (format!("s/^params = {{/& {params},/"), self.cluster.config_path(PARIS));
        self.run_shell(PARIS, &format!("sed -i '{edit}' {}", file.display())).unwrap();
        // Only a standby's site accepts new params.
        self.wait_for_copy_states(PARIS, [Primary, Synchronous]);
        self.run_tierce_checked(PARIS, "tickets move db --to rome");
        self.run_tierce_checked(PARIS, "config reload");
        self.wait_for_copy_states(PARIS, [Synchronous, Primary]);
        self.run_tierce_checked(PARIS, "tickets move db --to paris");
    }

    /// Returns the name of the segment. Later writes have been acknowledged.
    fn finish_segment(&self, site: usize) -> String {
        self.wait_for_acked_writes(site);
        let segment = self.run_database_statement(site, "select pg_walfile_name(pg_switch_wal())");
        self.wait_for_acked_writes(site);
        segment.trim().to_owned()
    }

    fn write_until_paris_removes(&self, segment: &str) {
        self.wait_until(PARIS, "the log is removed", || {
            self.run_database_statement(PARIS, "select pg_switch_wal(), pg_sleep(1); checkpoint");
            (!self.data_dir(PARIS).join("pg_wal").join(segment).exists()).then_some(())
        });
    }

    /// Begins an outage of the archive. Returns a finished segment that has no `.ready` file.
    fn lose_ready_file_at_paris(&self) -> String {
        self.restart_with(&[("archive_mode", "on"), ("archive_command", STRICT_ARCHIVE_COMMAND)]);
        self.run_as_postgres(PARIS, "touch outage");
        let segment = self.finish_segment(PARIS);
        let erase = format!("rm $DATA/pg_wal/archive_status/{segment}.ready && sync -f $DATA");
        self.run_shell(PARIS, &erase).unwrap();
        segment
    }

    fn wait_for_archived(&self, site: usize, segment: &str) {
        self.wait_until(site, "the segment is archived", || {
            self.run_shell(site, &format!("test -e $DATA/../{segment}.gz")).ok()
        });
    }

    /// Writes so many segments at paris that it releases rome's slot and removes the older ones.
    fn outrun_rome(&mut self) {
        self.cluster.power_off(ROME);
        self.write_until_paris_removes(&self.finish_segment(PARIS));
        self.run_tierce_checked(PARIS, "data resume db");
        self.power_on(ROME).unwrap();
        self.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    }
}

#[test]
#[ignore = "a minute"]
fn pgbackrest_recovers_across_a_move_during_which_the_archive_hung() {
    if !has_root_and_programs(&["/usr/bin/pgbackrest"]) {
        return;
    }
    let Some(scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    let shared = scenario.data_dir(PARIS).with_file_name("backrest").display().to_string();
    let program = std::env::var("TIERCE_PGBACKREST").unwrap_or("pgbackrest".to_owned());
    let backrest = format!(
        "{program} --stanza=db --repo1-path={shared} --lock-path={shared}.lock \
         --log-level-file=off --pg1-path=$PWD"
    );
    // Either the file or the option alone would select the asynchronous mode.
    scenario.run_as_postgres(PARIS, r"printf '[global]\narchive-async=y\n' >async.conf");
    let push = format!(
        "while [ -e ../hang ]; do sleep 0.1; done; \
         {backrest} --config=$PWD/../async.conf --archive-async --spool-path=$PWD.spool \
         archive-push %p"
    );
    let get = format!("{backrest} archive-get %f %p");
    scenario.run_as_postgres(PARIS, &format!("{backrest}/paris stanza-create"));
    scenario.restart_with(&[
        ("archive_mode", "on"),
        ("archive_command", &push),
        ("restore_command", &get),
    ]);
    scenario.run_as_postgres(PARIS, &format!("{backrest}/paris backup --start-fast; touch hang"));
    for _ in 0..3 {
        scenario
            .run_database_statement(PARIS, "insert into t default values; select pg_switch_wal()");
    }
    // Rome sees a timeline that the archive lacks. It skips that number, as it would after a
    // promotion that only the ledger has.
    scenario.wait_for_acked_writes(PARIS);
    let skipped =
        format!("{:08X}.history", scenario.acked_writes(PARIS).last().unwrap().timeline + 1);
    scenario.set_system(
        ROME,
        "restore_command",
        &format!("[ %f = {skipped} ] && mkdir ../seen && touch %p || {get}"),
    );
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_acked_writes(ROME);
    scenario.run_shell(ROME, &format!("grep reserved $DATA/pg_wal/{skipped}")).unwrap();
    let before = scenario.all_acked_writes();
    scenario.run_database_statement(ROME, "select pg_create_restore_point('good')");
    scenario.run_database_statement(ROME, "create table mistake ()");
    scenario.run_database_statement(ROME, "select pg_switch_wal()");
    scenario.run_as_postgres(ROME, "rm hang");
    scenario.wait_until(ROME, "all is archived", || {
        scenario.run_shell(ROME, &format!("ls {shared}/archive/db/*/{skipped}")).ok()?;
        scenario.run_shell(ROME, "! find $DATA/.. -name '*.ready' | grep .").ok()
    });

    let restore = format!(
        "{backrest}/restored restore --type=name --target=good; rm restored/*.tierce.conf
         pg_ctl -s start -D restored -l restored.log -o '-p 5499 -c archive_mode=off'"
    );
    scenario.run_as_postgres(ROME, &restore);
    let query = |sql| scenario.run_as_postgres(ROME, &format!("psql -p 5499 -AtXc \"{sql}\""));
    scenario.wait_until(ROME, "the recovery has reached its target", || {
        (query("select pg_is_wal_replay_paused()") == "t\n").then_some(())
    });
    let keys = query("table t");
    assert!(before.iter().all(|write| keys.contains(&write.key)));
    assert_eq!(query("select to_regclass('mistake')"), "\n");
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);
    scenario.wait_for_acked_writes(ROME);
}

#[test]
#[ignore = "a minute"]
fn former_primary_archives_a_segment_without_a_ready_file() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    let segment = scenario.lose_ready_file_at_paris();
    scenario.cluster.power_off(PARIS);
    scenario.wait_for_acked_writes(ROME);
    scenario.run_as_postgres(ROME, "rm outage");
    scenario.power_on(PARIS).unwrap();
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);
    scenario.wait_for_archived(ROME, &segment);
}

#[test]
#[ignore = "a minute"]
fn restarted_primary_archives_a_segment_without_a_ready_file() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    let segment = scenario.lose_ready_file_at_paris();
    scenario.cluster.power_off(ROME);
    scenario.wait_for_acked_writes(PARIS);
    scenario.run_as_postgres(PARIS, "pg_ctl stop -m immediate -D paris; rm outage");
    scenario.wait_for_acked_writes(PARIS);
    scenario.wait_for_archived(PARIS, &segment);
}

#[test]
#[ignore = "a minute"]
fn segment_with_half_received_padding_does_not_stall_the_archiver() {
    let Some(scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    scenario.add_params_at_paris(r#"wal-keep-size = "96MB""#);
    scenario.restart_with(&[("archive_mode", "on"), ("archive_command", STRICT_ARCHIVE_COMMAND)]);
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_copy_states(PARIS, [Synchronous, Primary]);
    let segment = scenario.finish_segment(ROME);
    scenario.wait_for_archived(ROME, &segment);
    scenario.wait_until(PARIS, "paris records the timeline", || {
        let text = fs::read_to_string(scenario.data_dir(PARIS).join("tierce.received-timeline"));
        (format!("{:08X}", text.ok()?.parse::<u32>().ok()?) == segment[..8]).then_some(())
    });
    let cut_stream = format!(
        "cd $DATA/pg_wal && rm archive_status/{segment}.done &&
         echo recycled | dd of={segment} bs=1MiB seek=15 conv=notrunc"
    );
    scenario.run_shell(PARIS, &cut_stream).unwrap();
    scenario.run_tierce_checked(PARIS, "tickets move db --to paris");
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.write_until_paris_removes(&segment);
    scenario.wait_for_archived(PARIS, &scenario.finish_segment(PARIS));
}

#[test]
#[ignore = "a minute"]
fn standby_beyond_its_slot_reads_the_archive_or_is_reseeded() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    scenario.add_params_at_paris(r#"wal-keep-size = "16MB", slot-keep-size = "32MB""#);
    scenario.restart_with(&[
        ("archive_mode", "on"),
        ("archive_command", "gzip -1 <%p >../%f.new && mv ../%f.new ../%f.gz"),
        ("restore_command", "test -e ../%f.gz && zcat ../%f.gz >%p"),
    ]);
    for is_reseeded in [false, true] {
        if is_reseeded {
            scenario.run_tierce_checked(PARIS, "data pause db");
        }
        scenario.outrun_rome();
        let history = scenario.run_tierce_checked(PARIS, "tickets history db");
        assert_eq!(history.contains("is saved in"), is_reseeded, "{history}");
        scenario.wait_for_sql(ROME, "current_setting('restore_command') = ''");
        scenario.set_system(ROME, "restore_command", "false");
    }
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_acked_writes(ROME);
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

#[test]
#[ignore = "a minute"]
fn logical_slot_follows_the_primary_or_is_reported() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    scenario.restart_with(&[("wal_level", "logical")]);
    let create = "select pg_create_logical_replication_slot('feed', 'test_decoding'";
    if scenario.run_database_statement(PARIS, "show server_version_num").as_str() < "17" {
        scenario.run_database_statement(PARIS, &format!("{create})"));
        scenario.wait_for_status_text(PARIS, "would be lost");
        scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
        scenario.wait_for_status_text(ROME, "has not followed");
        return scenario.wait_for_acked_writes(ROME);
    }
    scenario.run_database_statement(PARIS, &format!("{create}, failover => true)"));
    scenario.wait_for_acked_writes(PARIS);
    let first = scenario.all_acked_writes().len();
    let consume = "select pg_log_standby_snapshot(), pg_sleep(0.2);
        select data from pg_logical_slot_get_changes('feed', null, null)";
    let mut changes = String::new();
    for (from, to) in [(PARIS, ROME), (ROME, PARIS)] {
        scenario.wait_until(from, "the standby has the slot", || {
            changes += &scenario.run_database_statement(from, consume);
            let synced = "select 1 from pg_replication_slots where synced and not temporary";
            (scenario.run_database_statement(to, synced) == "1\n").then_some(())
        });
        scenario.wait_for_sql(from, "current_setting('synchronized_standby_slots') <> ''");
        if from == PARIS {
            scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
        } else {
            scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);
            scenario.cluster.power_off(ROME);
        }
        scenario.wait_for_acked_writes(to);
    }
    let writes = scenario.all_acked_writes();
    changes += &scenario.run_database_statement(PARIS, consume);
    assert!(writes[first..].iter().all(|write| changes.contains(&write.key)));
}

#[test]
#[ignore = "half a minute"]
fn reader_at_the_standby_does_not_prevent_a_failover() {
    let Some(mut scenario) = ReplicationScenario::start("postgresql", SYNCHRONOUS) else { return };
    scenario.run_database_statement(PARIS, "create table report as select 1");
    scenario.wait_for_sql(ROME, "exists (table report)");
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.set_system(ROME, "max_standby_streaming_delay", "-1");
    let read = "psql -c 'select pg_reload_conf(), pg_sleep(300) from report'";
    scenario.run_as_postgres(ROME, &format!("setsid -f {read} >/dev/null 2>&1"));
    scenario.wait_for_sql(ROME, "current_setting('max_standby_streaming_delay') = '-1'");
    scenario.run_database_statement(PARIS, "drop table report");
    scenario.wait_for_sql(ROME, "exists (select from pg_locks where not granted)");
    scenario.wait_for_acked_writes(PARIS);
    scenario.cluster.power_off(PARIS);
    scenario.wait_for_acked_writes(ROME);
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

#[test]
#[ignore = "a minute"]
fn standby_with_half_of_a_fork_segment_takes_over() {
    let settings = "max-loss = \"about 16MiB\"\nrejoin = \"rewind\"";
    for is_rebooted in [false, true] {
        let Some(mut scenario) = ReplicationScenario::start("postgresql", settings) else { return };
        scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
        let fill = "select pg_switch_wal(); create table big as select generate_series(1, 50000)";
        scenario.run_database_statement(PARIS, fill);
        scenario.wait_for_sql(ROME, "exists (table big)");
        // Paris receives these 3.3 MB twice: on the old timeline, and then on the new one.
        let quota = "nft 'add table ip q; add chain ip q in { type filter hook input priority 0; };\
                     add rule ip q in tcp sport 5432 quota over 5000 kbytes drop'";
        scenario.run_shell(PARIS, quota).unwrap();
        scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
        scenario.wait_until(PARIS, "the new timeline's segment has only its beginning", || {
            let compare = "cd $DATA/pg_wal; new=$(echo 000000030*); old=00000002${new#00000003}
                cmp -n 8192 $old $new && ! cmp -n 3000000 $old $new";
            scenario.run_shell(PARIS, compare).ok()
        });
        if is_rebooted {
            scenario.cluster.power_off(PARIS);
            scenario.power_on(PARIS).unwrap();
        }
        scenario.cluster.power_off(ROME);
        scenario.wait_for_acked_writes(PARIS);
        assert_eq!(scenario.run_database_statement(PARIS, "select count(*) from big"), "50000\n");
        scenario.run_shell(PARIS, "! grep PANIC $DATA.log").unwrap();
    }
}
