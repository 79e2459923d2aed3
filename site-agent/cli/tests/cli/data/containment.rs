//! The kernel ends a primary's answers with its lease, whoever has started the server.

use tierce_api::control::CopyState::{self, Diverged, Primary, Standby};
use tierce_rig::data::{PARIS, ROME};

use super::Scenario;

impl Scenario {
    fn state(&self, observer: usize, copy: usize) -> Option<CopyState> {
        Some(self.cluster.status(observer)?.tickets.first()?.copies.get(copy)?.state)
    }

    /// Sends a signal to the guard of a site's machine, which has its own process numbers.
    fn signal_guard(&self, site: usize, signal: &str) {
        self.sh(site, &format!("pkill -{signal} -x tierce-guard")).unwrap();
    }

    /// Freezes the agent and the guard of paris. `client` must succeed before, and time out after.
    fn assert_muted_when_frozen(&self, client: &str) {
        self.wait_for(PARIS, [Primary, Standby]);
        self.sh(PARIS, client).unwrap();
        self.signal_guard(PARIS, "STOP");
        self.cluster.freeze_daemon(PARIS, true).unwrap();
        self.wait_for_writes(ROME);
        assert_eq!(self.sh(PARIS, &format!("timeout 1 {client}; echo $?")).unwrap(), "124\n");
    }
}

#[test]
fn a_muted_redis_is_demoted_over_loopback_and_keeps_its_memory() {
    let Some(s) = Scenario::start("redis", "max-loss = \"1MiB\"") else { return };
    assert_redis_is_muted_and_demoted(&s);
}

#[test]
fn a_redis_without_a_cgroup_to_itself_is_muted_too() {
    let Some(s) = Scenario::start("redis", "max-loss = \"1MiB\"") else { return };
    s.wait_for(PARIS, [Primary, Standby]);
    s.must(PARIS, "tickets move db --to rome");
    s.wait_for(PARIS, [Standby, Primary]);
    s.sh(PARIS, "cat $DATA.pid >$(findmnt -fn -t cgroup2 -o TARGET)/cgroup.procs").unwrap();
    s.must(PARIS, "tickets move db --to paris");
    assert_redis_is_muted_and_demoted(&s);
}

fn assert_redis_is_muted_and_demoted(s: &Scenario) {
    let pid = || s.sh(PARIS, "cat $DATA.pid").unwrap();
    let before = pid();
    s.assert_muted_when_frozen("redis-cli -h $ADDRESS -a sesame ping");
    // The guard stays frozen, because it would take its last resort at once.
    s.cluster.freeze_daemon(PARIS, false).unwrap();
    s.wait(ROME, "paris is demoted", || {
        let state = s.state(ROME, PARIS)?;
        [Standby, Diverged].contains(&state).then_some(())
    });
    assert!(s.run(PARIS, "set late 1").contains("READONLY"));
    assert_eq!((pid(), s.second_writers()), (before, 0));
}

fn is_muted_and_follows_again(store: &str, settings: &str, client: &str) {
    let Some(s) = Scenario::start(store, &format!("{settings}\nrejoin = \"rewind\"")) else {
        return;
    };
    s.assert_muted_when_frozen(client);
    s.signal_guard(PARIS, "CONT");
    s.cluster.freeze_daemon(PARIS, false).unwrap();
    s.wait_for(ROME, [Standby, Primary]);
}

const PG_CLIENT: &str = "pg_isready -h $ADDRESS";

#[test]
fn postgresql_is_muted_and_follows_again() {
    is_muted_and_follows_again("postgresql", "max-loss = \"1GiB\"", PG_CLIENT);
}

#[test]
#[ignore = "half a minute"]
fn patroni_is_muted_in_its_own_service() {
    is_muted_and_follows_again("patroni", "max-loss = \"1GiB\"", PG_CLIENT);
}

#[test]
#[ignore = "half a minute"]
fn mariadb_is_muted_and_follows_again() {
    let client = "mariadb-admin --no-defaults --connect-timeout 3 -h $ADDRESS ping";
    is_muted_and_follows_again("mariadb", "max-loss = \"10000tx\"", client);
}

#[test]
fn a_planned_demotion_has_its_time_and_an_empty_cgroup_proves_nothing() {
    let Some(s) = Scenario::start("redis", "max-loss = \"1MiB\"") else { return };
    s.wait_for(PARIS, [Primary, Standby]);
    s.sh(ROME, "cat $DATA.pid >$(findmnt -fn -t cgroup2 -o TARGET)/cgroup.procs").unwrap();
    let pid = s.sh(PARIS, "cat $DATA.pid").unwrap();
    s.run(PARIS, "client pause 2000");
    s.must(PARIS, "tickets move db --to rome");
    assert_eq!(s.sh(PARIS, "cat $DATA.pid").unwrap(), pid);
    assert_eq!(s.count_lost(ROME), 0);

    let file = s.cluster.file(ROME);
    s.sh(ROME, &format!("sed -i /^accept-uncontained/d {}", file.display())).unwrap();
    s.must(ROME, "config reload");
    s.wait_for(PARIS, [Standby, Primary]);
    s.wait(PARIS, "paris follows", || {
        let state = s.state(PARIS, PARIS)?;
        (state == Standby && s.run(PARIS, "role").contains("connected")).then_some(())
    });
    s.cluster.freeze_daemon(ROME, true).unwrap();
    s.wait_for_writes(PARIS);
    assert_eq!(s.second_writers(), 0);
}

#[test]
fn a_primary_that_its_driver_cannot_demote_is_killed() {
    let Some(s) = Scenario::start("demo", "max-loss = \"16KiB\"\nrejoin = \"rewind\"") else {
        return;
    };
    s.wait_for(PARIS, [Primary, Standby]);
    let pid = s.sh(PARIS, "pgrep -f '^demo-store serve'").unwrap();
    s.signal_guard(PARIS, "STOP");
    s.sh(PARIS, &format!("kill -STOP {pid}")).unwrap();
    s.cluster.net().isolate(PARIS);
    s.wait(ROME, "the server has ended", || s.sh(PARIS, &format!("kill -0 {pid}")).err());
    s.wait(ROME, "rome takes over", || (s.state(ROME, ROME)? == Primary).then_some(()));
    s.signal_guard(PARIS, "CONT");
    s.cluster.net().rejoin(PARIS);
    s.wait_for(ROME, [Standby, Primary]);
}
