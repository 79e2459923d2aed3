use std::collections::BTreeMap;
use std::time::Duration;

use nix::errno::Errno;
use tierce_tests::fuzz;
use tierce_ticket::data::{CopyRole, Position, StoreHealth, StoreObservation};

use crate::settings::{find_renamed_command, restore_boot_rule, starts_as_standby};
use crate::status::{PrimaryRecord, ServerStatus, TimelineMarker, WriteRefusal};

const INFO: &str = "role:slave run_id:aa master_replid:bb master_repl_offset:500 loading:0 \
    repl_backlog_active:1 number_of_libraries:1 sync_full:0 maxmemory:0 maxclients:10 \
    connected_clients:1 connected_slaves:1 slave0:state=online,offset=500,lag=0";
const MARKER: &str = "tierce cc 3 2 100";

fn observe(changes: &str, marker: &str, record: Option<&str>) -> StoreObservation {
    let info = format!("{INFO} {changes}").replace(' ', "\r\n");
    let status = ServerStatus::parse(&info, marker, &BTreeMap::new()).unwrap();
    status.to_observation(record.map(PrimaryRecord::parse).as_ref())
}

#[test]
fn copy_with_unknown_writes_is_on_timeline_zero() {
    for (case, changes, marker, record, expected) in [
        ("standby", "", MARKER, None, ("cc", 3, 500)),
        ("never promoted", "", "", None, ("bb", 1, 500)),
        ("forged function", "", "tierce cc 3 2 100\nrole:master", None, ("bb", 1, 500)),
        ("code as an id", "", "tierce '..x..' 3 2 100", None, ("bb", 1, 500)),
        ("loaded from the AOF", "master_repl_offset:0", MARKER, None, ("cc", 0, 0)),
        ("promoted by hand", "role:master", MARKER, None, ("cc", 0, 0)),
        ("primary", "role:master", MARKER, Some("aa cc 3"), ("cc", 3, 500)),
        ("function flushed", "role:master", "", Some("aa cc 3"), ("cc", 3, 500)),
        ("no backlog", "role:master repl_backlog_active:0", MARKER, Some("aa cc 3"), ("cc", 0, 0)),
        ("crashed primary", "", MARKER, Some("99 cc 3"), ("cc", 0, 0)),
        ("saved after the demotion", "", MARKER, Some("99 cc 3\n500"), ("cc", 3, 500)),
        ("saved before the demotion", "", MARKER, Some("99 cc 3\n501"), ("cc", 0, 0)),
        ("damaged record", "", MARKER, Some(""), ("cc", 0, 0)),
    ] {
        let observation = observe(changes, marker, record);
        let Position { timeline, offset } = observation.position.unwrap();
        assert_eq!((observation.system_id.as_str(), timeline, offset), expected, "{case}");
    }
}

#[test]
fn lost_history_is_known_before_the_load_ends() {
    let info = format!("{INFO} loading:1 master_repl_offset:0").replace(' ', "\r\n");
    let loading = ServerStatus::parse(&info, "", &BTreeMap::new()).unwrap();
    for (record, expected) in
        [("99 cc 3", true), ("", true), ("99 cc 3\n500", false), ("aa cc 3", false)]
    {
        assert_eq!(PrimaryRecord::parse(record).has_lost_history(&loading), expected, "{record}");
        let position = observe("", MARKER, Some(record)).position.unwrap();
        assert_eq!(position.timeline == 0, expected, "{record}");
    }
}

#[test]
fn role_and_health_are_independent() {
    for (changes, role, health) in [
        ("role:master connected_clients:9", CopyRole::Primary, StoreHealth::Busy),
        ("role:master loading:1", CopyRole::Primary, StoreHealth::Serving),
        ("loading:1", CopyRole::Starting, StoreHealth::Serving),
        ("number_of_libraries:0", CopyRole::Empty, StoreHealth::Serving),
        ("number_of_libraries:0 db3:keys=1", CopyRole::Standby, StoreHealth::Serving),
    ] {
        let observation = observe(changes, MARKER, None);
        assert_eq!((observation.role, observation.health), (role, health), "{changes}");
    }
}

#[test]
fn lag_is_that_of_the_slowest_responsive_replica() {
    for (second, expected) in [
        ("state=online,offset=100,lag=1", 400),
        ("state=online,offset=100,lag=9", 10),
        ("state=wait_bgsave,offset=0,lag=0", 10),
    ] {
        let info = format!("{INFO} slave0:ip=::1,state=online,offset=490,lag=0 slave1:{second}");
        let status = ServerStatus::parse(&info.replace(' ', "\r\n"), "", &BTreeMap::new());
        assert_eq!(status.unwrap().max_lag_bytes, expected, "{second}");
    }
}

#[test]
fn standby_is_too_small_only_below_its_data_and_its_primary() {
    for (changes, primary_limit, expected) in [
        ("maxmemory:10", Some(100), true),
        ("maxmemory:10", Some(0), true),
        ("maxmemory:10", Some(10), false),
        ("maxmemory:10", None, false),
        ("maxmemory:0", Some(100), false),
        ("maxmemory:50", Some(100), false),
        ("maxmemory:10 mem_not_counted_for_evict:25", Some(100), false),
        ("maxmemory:10 role:master", Some(100), false),
    ] {
        let info = format!("{INFO} used_memory:30 {changes}").replace(' ', "\r\n");
        let status = ServerStatus::parse(&info, MARKER, &BTreeMap::new()).unwrap();
        assert_eq!(status.find_obstacle(primary_limit).is_some(), expected, "{changes}");
    }
}

#[test]
fn promotion_makes_room_for_the_data_even_if_the_known_limit_is_outdated() {
    for (own_limit, primary_limit, expected) in [
        (100, Some(1000), 1000),
        (100, Some(0), 0),
        (0, Some(100), 0),
        (900, Some(1000), 900),
        // A full cache keeps its limit, although the standby needs a little more memory.
        (780, Some(780), 780),
        (100, Some(100), 900),
        (100, Some(200), 900),
        (100, None, 900),
    ] {
        let info = format!("{INFO} used_memory:800 maxmemory:{own_limit}").replace(' ', "\r\n");
        let status = ServerStatus::parse(&info, MARKER, &BTreeMap::new()).unwrap();
        let limit = status.max_memory_for_promotion(primary_limit);
        assert_eq!(limit, expected, "{own_limit} {primary_limit:?}");
    }
    let info = format!("{INFO} used_memory:800 mem_clients_normal:700 maxmemory:100");
    let status = ServerStatus::parse(&info.replace(' ', "\r\n"), MARKER, &BTreeMap::new());
    assert_eq!(status.unwrap().max_memory_for_promotion(Some(100)), 100, "buffers are no data");
}

#[test]
fn failed_save_is_an_obstacle_only_if_it_stops_writes() {
    for (changes, save, stops_writes, expected) in [
        ("rdb_last_bgsave_status:ok", "60 1", "yes", false),
        ("rdb_last_bgsave_status:err", "60 1", "yes", true),
        ("rdb_last_bgsave_status:err role:master", "60 1", "yes", true),
        ("rdb_last_bgsave_status:err", "", "yes", false),
        ("rdb_last_bgsave_status:err", "60 1", "no", false),
        ("aof_last_write_status:err aof_enabled:1", "", "no", true),
        ("aof_last_write_status:err aof_enabled:0", "", "no", false),
    ] {
        let info = format!("{INFO} {changes}").replace(' ', "\r\n");
        let config = BTreeMap::from([
            ("save".to_owned(), save.to_owned()),
            ("stop-writes-on-bgsave-error".to_owned(), stops_writes.to_owned()),
        ]);
        let status = ServerStatus::parse(&info, MARKER, &config).unwrap();
        assert_eq!(status.find_obstacle(None).is_some(), expected, "{changes} {config:?}");
    }
}

#[test]
fn primary_that_cannot_save_hands_over_once_its_standby_has_all_writes() {
    let parse = |changes: &str| {
        let info = format!("{INFO} role:master aof_enabled:1 aof_last_write_status:err {changes}");
        ServerStatus::parse(&info.replace(' ', "\r\n"), MARKER, &BTreeMap::new()).unwrap()
    };
    let first = WriteRefusal::track(None, &parse(""));
    for (changes, limit, expected) in [
        ("master_repl_offset:514", Duration::ZERO, true),
        ("", Duration::MAX, false),
        ("slave0:state=online,offset=499,lag=0", Duration::ZERO, false),
        ("slave0:state=online,offset=500,lag=9", Duration::ZERO, false),
        ("aof_last_write_status:ok", Duration::ZERO, false),
        ("role:slave", Duration::ZERO, false),
    ] {
        let status = parse(changes);
        let refusal = WriteRefusal::track(first, &status);
        let hands_over = refusal.is_some_and(|refusal| refusal.needs_handover(&status, limit));
        assert_eq!(hands_over, expected, "{changes}");
    }
}

#[test]
fn permissions_block_a_failover_only_if_the_promotion_would_fail() {
    let (denied, missing) = (Some(Errno::EACCES), Some(Errno::ENOENT));
    for (errors, expected) in [
        ([denied, None], false),
        ([None, missing], false),
        ([denied, missing], true),
        ([None, denied], true),
    ] {
        assert_eq!(crate::is_record_unwritable(errors), expected, "{errors:?}");
    }
}

#[test]
fn copy_beyond_the_fork_may_not_follow() {
    let marker = TimelineMarker::parse(MARKER).unwrap();
    for (timeline, offset, expected) in
        [(3, 900, true), (2, 100, true), (2, 101, false), (1, 50, true), (4, 0, false)]
    {
        assert_eq!(marker.descends_from(Position { timeline, offset }), expected);
    }
}

#[test]
fn rewritten_file_loses_its_role() {
    let config = "replicaof 127.0.0.1 0\nport 1\nSLAVEOF a 1\nmasteruser x\nuser tierce-a on\n";
    assert!(!starts_as_standby(config));
    assert_eq!(restore_boot_rule(config), "port 1\nreplicaof 127.0.0.1 0\n");
}

#[test]
fn fuzzed_answers_never_put_code_into_the_system_id() {
    let samples = [format!("{MARKER}|aa cc 3\n500|{}", INFO.replace(' ', "\n")).into_bytes()];
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            let text = String::from_utf8_lossy(&input);
            assert!(starts_as_standby(&restore_boot_rule(&text)));
            let parts: Vec<_> = text.splitn(3, '|').collect();
            if let [marker, record, info] = parts[..]
                && let Ok(status) = ServerStatus::parse(info, marker, &BTreeMap::new())
            {
                let observation = status.to_observation(Some(&PrimaryRecord::parse(record)));
                assert!(observation.system_id.bytes().all(|byte| byte.is_ascii_hexdigit()));
            }
        }
    });
}

#[test]
fn only_a_required_command_may_not_be_renamed() {
    for (line, expected) in [
        ("rename-command CONFIG \"\"", Some("CONFIG")),
        (" Rename-Command \"replicaof\" other", Some("REPLICAOF")),
        ("rename-command FLUSHALL CONFIG2", None),
        ("# rename-command CONFIG \"\"", None),
    ] {
        assert_eq!(find_renamed_command(&format!("port 1\n{line}\n")), expected, "{line}");
    }
}
