//! Seeds and rewinds a PostgreSQL that is spread over several volumes.

use tierce_api::control::CopyState::{Primary, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

const SEGMENT_BYTES: u64 = 16 << 20;

#[test]
#[ignore = "half a minute"]
fn seed_keeps_volumes_and_rewind_fetches_only_new_log() {
    let settings = "max-loss = \"0\"\nrejoin = \"rewind\"";
    let Some(mut scenario) = ReplicationScenario::start("postgresql", settings) else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // Rome returns with new disks: mount points for data and tablespace, and a folder for the log.
    scenario.cluster.power_off(ROME);
    scenario.boot_without_agent(ROME).unwrap();
    let mount = "set -e; for d in $DATA /run/space /run/volume; do
            mkdir -p $d; mount -t tmpfs -o mode=700 none $d; chown postgres: $d; done
        install -d -o postgres /run/volume/wal; ln -s /run/volume/wal $DATA/pg_wal";
    scenario.run_shell(ROME, mount).unwrap();
    scenario.run_shell(PARIS, "install -d -o postgres /run/space").unwrap();
    scenario.run_database_statement(PARIS, "create tablespace space location '/run/space'");
    scenario.run_database_statement(PARIS, "alter table t set tablespace space");
    scenario.cluster.start_daemon(ROME).unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // The saved copy is complete, and none of its links leads into the new one.
    let _ = scenario.run_script_action(ROME, &["run", "select pg_promote(false)"]);
    scenario.wait_for_status_text(PARIS, "writes that the ledger does not know");
    assert!(scenario.run_tierce_checked(ROME, "tickets reseed db").contains("is saved in"));
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    let links = scenario.run_shell(ROME, "readlink $DATA/pg_wal $DATA/pg_tblspc/*").unwrap();
    assert_eq!(links, "/run/volume/wal\n/run/space\n");
    let saved = "cd $DATA.saved-*Z && realpath -e global/pg_control pg_wal/0* pg_tblspc/*/PG_*/*/*";
    let saved = scenario.run_shell(ROME, saved).unwrap();
    assert!(saved.lines().all(|file| file.contains(".saved-")), "{saved}");

    // Rome's log gets three segments before the fork, and three recycled ones.
    for _ in 0..3 {
        scenario
            .run_database_statement(PARIS, "insert into t default values; select pg_switch_wal()");
    }
    let recycled =
        "cd $DATA/pg_wal; for n in 1 2 3; do truncate -s 16M 00000001000000010000000$n; done";
    scenario.run_shell(ROME, &format!("{recycled}; chown postgres 0*")).unwrap();
    for site in [PARIS, ROME] {
        scenario.run_shell(site, "install -m 444 $DATA/PG_VERSION $DATA/read-only").unwrap();
    }
    let log = "install -d -o postgres $DATA/log; install -m 644 $DATA/PG_VERSION $DATA/log/crash";
    scenario.run_shell(PARIS, log).unwrap();
    scenario.run_shell(PARIS, "install -m 600 /dev/null $DATA/log/unreadable").unwrap();
    // The switches must not have taken rome out of the synchronous set.
    scenario.cut_replication(5432).unwrap();
    scenario.run_database_statement(PARIS, "set synchronous_commit = local; create table own ()");
    scenario.cluster.net().isolate(PARIS);
    scenario.wait_for_acked_writes(ROME);
    let count = "nft 'add table ip n; add chain ip n o { type filter hook output priority 0; };\
                 add rule ip n o tcp sport 5432 counter'";
    scenario.run_shell(ROME, count).unwrap();
    scenario.heal_replication().unwrap();
    scenario.cluster.net().end_isolation(PARIS);
    scenario.wait_for_copy_states(ROME, [Synchronous, Primary]);
    let history = scenario.run_tierce_checked(ROME, "tickets history db");
    assert!(history.contains("rewound") && history.contains("not all server logs"), "{history}");
    scenario.run_shell(PARIS, "ls $DATA.saved-*/server-logs/log/crash").unwrap();
    let bytes = scenario.run_shell(ROME, "nft list table ip n | sed -n 's/.*bytes //p'").unwrap();
    assert!(bytes.trim().parse::<u64>().unwrap() < 4 * SEGMENT_BYTES, "{bytes}");

    // Rome crashes with a nearly full disk. It must not try a promotion, or paris would lag.
    let crash = "mount -o remount,size=$(($(du -sm /run/volume | cut -f 1) + 4))m /run/volume &&
        kill -QUIT $(head -n 1 $DATA/postmaster.pid)";
    scenario.run_shell(ROME, crash).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
}
