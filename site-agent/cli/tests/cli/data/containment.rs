//! Tests that the kernel blocks a primary's traffic when its lease expires, no matter who started
//! the server.

use tierce_api::control::CopyState::{self, Diverged, Primary, Standby};
use tierce_rig::data_store::{PARIS, ROME};
use tierce_rig::poll_until;

use super::{ReplicationScenario, WAIT_TIMEOUT};

impl ReplicationScenario {
    fn copy_state(&self, observer: usize, copy: usize) -> Option<CopyState> {
        Some(self.cluster.status(observer)?.tickets.first()?.copies.get(copy)?.state)
    }

    /// Each machine has its own PID namespace, so `pkill` reaches only this site's guard.
    fn signal_guard(&self, site: usize, signal: &str) {
        self.run_shell(site, &format!("pkill -{signal} -x tierce-guard")).unwrap();
    }

    /// Freezes the agent and the guard of paris, and waits for rome to take over. The shell command
    /// `client` must succeed at paris before the freeze, and time out afterwards because the kernel
    /// blocks the server's traffic.
    fn freeze_paris_and_assert_traffic_blocked(&self, client: &str) {
        self.wait_for_copy_states(PARIS, [Primary, Standby]);
        self.run_shell(PARIS, client).unwrap();
        self.signal_guard(PARIS, "STOP");
        self.cluster.set_daemon_frozen(PARIS, true).unwrap();
        self.wait_for_acked_writes(ROME);
        assert_eq!(
            self.run_shell(PARIS, &format!("timeout 1 {client}; echo $?")).unwrap(),
            "124\n"
        );
    }
}

#[test]
fn muted_redis_is_demoted_over_loopback_without_restart() {
    let Some(scenario) = ReplicationScenario::start("redis", "max-loss = \"about 1MiB\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    let find_observer =
        || scenario.run_shell(PARIS, "pgrep -u redis -f '^[^ ]*driver observe'").ok();
    let (first, server) = (find_observer().unwrap(), scenario.run_shell(PARIS, "cat $DATA.pid"));
    scenario.run_shell(PARIS, &format!("kill -KILL {first}")).unwrap();
    let second = scenario
        .wait_until(PARIS, "a new observer", || find_observer().filter(|pid| *pid != first));
    assert_redis_is_blocked_and_demoted(&scenario);
    assert_eq!(find_observer(), Some(second));
    assert_eq!(scenario.run_shell(PARIS, "cat $DATA.pid").unwrap(), server.unwrap());
}

#[test]
fn a_primary_on_frozen_storage_hands_over_without_loss() {
    let settings = "max-loss = \"0\"\nstuck-timeout = \"3s\"";
    let Some(scenario) = ReplicationScenario::start_with_disks("postgresql", settings, true) else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, CopyState::Synchronous]);
    scenario.wait_for_acked_writes(PARIS);
    let (disk, before) = (scenario.disk(PARIS).unwrap(), scenario.acked_writes(ROME).len());
    disk.freeze().unwrap();
    let served =
        poll_until(WAIT_TIMEOUT, || (scenario.acked_writes(ROME).len() > before).then_some(()));
    disk.thaw();
    assert!(served.is_some(), "{}", scenario.collect_diagnostics(ROME));
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

#[test]
#[ignore = "a minute"]
fn hung_postmaster_and_broken_tablespace_move_the_ticket() {
    let settings = "max-loss = \"0\"\nrejoin = \"rewind\"\nstuck-timeout = \"5s\"";
    let Some(scenario) = ReplicationScenario::start("postgresql", settings) else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, CopyState::Synchronous]);
    scenario.set_system(PARIS, "full_page_writes", "off");
    scenario.wait_for_status_text(ROME, "full_page_writes must be on");
    scenario.set_system(PARIS, "full_page_writes", "on");
    let mount = "mkdir /run/space && mount -t tmpfs -o mode=700 none /run/space &&
        chown postgres: /run/space";
    for site in [PARIS, ROME] {
        scenario.run_shell(site, mount).unwrap();
    }
    scenario.run_database_statement(PARIS, "create tablespace space location '/run/space'");
    scenario.wait_for_copy_states(PARIS, [Primary, CopyState::Synchronous]);

    // The observer's session still answers, but no client can log in.
    scenario.run_shell(PARIS, "kill -STOP $(head -n 1 $DATA/postmaster.pid)").unwrap();
    scenario.wait_for_acked_writes(ROME);
    scenario.wait_for_copy_states(ROME, [CopyState::Synchronous, Primary]);

    scenario.run_shell(ROME, "mount -o remount,ro /run/space").unwrap();
    scenario.wait_for_acked_writes(PARIS);
    assert_eq!(scenario.count_lost_writes(PARIS), 0);
}

#[test]
fn redis_in_shared_cgroup_is_muted() {
    let Some(scenario) = ReplicationScenario::start("redis", "max-loss = \"about 1MiB\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_copy_states(PARIS, [Standby, Primary]);
    scenario
        .run_shell(PARIS, "cat $DATA.pid >$(findmnt -fn -t cgroup2 -o TARGET)/cgroup.procs")
        .unwrap();
    scenario.run_tierce_checked(PARIS, "tickets move db --to paris");
    assert_redis_is_blocked_and_demoted(&scenario);
}

fn assert_redis_is_blocked_and_demoted(scenario: &ReplicationScenario) {
    let pid = || scenario.run_shell(PARIS, "cat $DATA.pid").unwrap();
    let before = pid();
    scenario.freeze_paris_and_assert_traffic_blocked("redis-cli -h $ADDRESS -a sesame ping");
    // Wake only the agent. The lease has expired, so a woken guard would apply its last resort
    // before the agent could demote Redis.
    scenario.cluster.set_daemon_frozen(PARIS, false).unwrap();
    scenario.wait_until(ROME, "paris is demoted", || {
        let state = scenario.copy_state(ROME, PARIS)?;
        [Standby, Diverged].contains(&state).then_some(())
    });
    assert!(scenario.run_database_statement(PARIS, "set late 1").contains("READONLY"));
    assert_eq!((pid(), scenario.count_stale_primary_writes()), (before, 0));
}

fn assert_primary_is_blocked_then_rejoins(store: &str, settings: &str, client: &str) {
    let Some(scenario) =
        ReplicationScenario::start(store, &format!("{settings}\nrejoin = \"rewind\""))
    else {
        return;
    };
    scenario.freeze_paris_and_assert_traffic_blocked(client);
    scenario.signal_guard(PARIS, "CONT");
    scenario.cluster.set_daemon_frozen(PARIS, false).unwrap();
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);
}

const PG_PROBE_COMMAND: &str = "pg_isready -h $ADDRESS";

#[test]
fn postgresql_is_muted_then_rejoins_as_standby() {
    assert_primary_is_blocked_then_rejoins(
        "postgresql",
        "max-loss = \"about 1GiB\"",
        PG_PROBE_COMMAND,
    );
}

#[test]
#[ignore = "half a minute"]
fn patroni_is_muted_then_rejoins_as_standby() {
    assert_primary_is_blocked_then_rejoins(
        "patroni",
        "max-loss = \"about 1GiB\"",
        PG_PROBE_COMMAND,
    );
}

#[test]
#[ignore = "half a minute"]
fn mariadb_is_muted_then_rejoins_as_standby() {
    let client = "mariadb-admin --no-defaults --connect-timeout 3 -h $ADDRESS ping";
    assert_primary_is_blocked_then_rejoins("mariadb", "max-loss = \"about 10000tx\"", client);
}

#[test]
fn slow_demotion_is_not_killed_and_empty_cgroup_is_no_proof_of_stop() {
    let Some(scenario) = ReplicationScenario::start("redis", "max-loss = \"about 1MiB\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario
        .run_shell(ROME, "cat $DATA.pid >$(findmnt -fn -t cgroup2 -o TARGET)/cgroup.procs")
        .unwrap();
    let pid = scenario.run_shell(PARIS, "cat $DATA.pid").unwrap();
    scenario.run_database_statement(PARIS, "client pause 2000");
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    assert_eq!(scenario.run_shell(PARIS, "cat $DATA.pid").unwrap(), pid);
    assert_eq!(scenario.count_lost_writes(ROME), 0);

    let file = scenario.cluster.config_path(ROME);
    scenario.run_shell(ROME, &format!("sed -i /^accept-uncontained/d {}", file.display())).unwrap();
    scenario.run_tierce_checked(ROME, "config reload");
    scenario.wait_for_copy_states(PARIS, [Standby, Primary]);
    scenario.wait_until(PARIS, "paris follows", || {
        let state = scenario.copy_state(PARIS, PARIS)?;
        (state == Standby && scenario.run_database_statement(PARIS, "role").contains("connected"))
            .then_some(())
    });
    scenario.cluster.set_daemon_frozen(ROME, true).unwrap();
    scenario.wait_for_acked_writes(PARIS);
    assert_eq!(scenario.count_stale_primary_writes(), 0);
}

#[test]
fn primary_is_killed_if_demotion_hangs() {
    let Some(scenario) =
        ReplicationScenario::start("demo", "max-loss = \"16KiB\"\nrejoin = \"rewind\"")
    else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    let pid = scenario.run_shell(PARIS, "pgrep -f '^demo-store serve'").unwrap();
    scenario.signal_guard(PARIS, "STOP");
    scenario.run_shell(PARIS, &format!("kill -STOP {pid}")).unwrap();
    scenario.cluster.net().isolate(PARIS);
    scenario.wait_until(ROME, "the server has ended", || {
        scenario.run_shell(PARIS, &format!("kill -0 {pid}")).err()
    });
    scenario.wait_until(ROME, "rome takes over", || {
        (scenario.copy_state(ROME, ROME)? == Primary).then_some(())
    });
    scenario.signal_guard(PARIS, "CONT");
    scenario.cluster.net().end_isolation(PARIS);
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);
}
