//! PostgreSQL or Patroni at two sites of three nodes. The first two nodes of each site have a copy.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use tierce_api::control::CopyState::{
    self, Diverged, Empty, Lagging, Primary, Standby, Synchronous,
};
use tierce_api::control::Health;
use tierce_rig::cluster::Cluster;
use tierce_rig::data::Acknowledged;
use tierce_rig::sites::{NAMES, NODES, Plan, Sites, THIRD, machines};
use tierce_rig::{may_run, until};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const COPIES: [usize; 4] = [0, 1, NODES, NODES + 1];
const ROME: usize = NODES;

/// The sites, and the name of the store's script.
struct Scenario(Sites, &'static str);

impl Scenario {
    /// The first node has a database, and the others have none yet.
    fn start(store: &'static str, settings: &str) -> Self {
        let plan = Plan { tickets: vec!["db".into()], profile: "lan".into(), ..Plan::default() };
        let s = Self(Sites::start(&plan).unwrap(), store);
        fs::set_permissions(s.0.path(""), Permissions::from_mode(0o755)).unwrap();
        let mut table = format!("[ticket.data]\n{settings}\n{}", s.store(0, &["store"]).unwrap());
        for site in 0..2 {
            s.0.configure(site, "", "").unwrap();
        }
        for n in COPIES {
            s.0.shell(n, "chmod 755 /run/data/.. && chown postgres /run/data/").unwrap();
            s.store(n, &["create"]).unwrap();
            let (site, node) = (NAMES[n / NODES], Cluster::name(n));
            let login = format!("host={node} user=tierce password=sesame");
            let address = if store == "patroni" { &node } else { &login };
            writeln!(table, "sites.{site}.'{node}' = '{address}'").unwrap();
        }
        for n in 0..THIRD {
            s.spawn(n, "boot", "boot.log");
        }
        if store == "patroni" {
            // Patroni makes the copies. The agents would race with it.
            s.wait("Patroni has made all copies", || {
                COPIES.iter().try_for_each(|n| s.store(*n, &["run", "select 1"]).map(drop))
            });
        }
        for n in 0..THIRD {
            let file = s.0.file(n, "agent.toml");
            fs::write(&file, fs::read_to_string(&file).unwrap() + &table).unwrap();
            s.must(n, "config reload");
        }
        s
    }

    fn script(&self, n: usize, words: &[&str]) -> Command {
        let mut command = Command::new(format!("{ROOT}/tests/stores/{}.sh", self.1));
        command.args(words).env("DATA", "/run/data/pg").env("PAUSE", "0.5");
        command.env("DRIVERS", format!("{ROOT}/site-agent/data/drivers"));
        command.env("SITE", NAMES[n / NODES]).envs((n > 0).then_some(("EMPTY", "1")));
        // Each copy waits for the one that it is made from, so the first of a site leads.
        let source = if n == ROME + 1 || n == 0 { ROME } else { 0 };
        let nodes = [("ADDRESS", n), ("OTHER_ADDRESS", source), ("ETCD", n / NODES * NODES + 2)];
        command.envs(nodes.map(|(name, n)| (name, Cluster::name(n))));
        command
    }

    fn store(&self, n: usize, words: &[&str]) -> Option<String> {
        let out = self.0.node(n).machine().run(self.script(n, words)).ok()?;
        String::from_utf8(out.stdout).ok()
    }

    /// Starts an action of the store's script on a node. It ends with the node's power.
    fn spawn(&self, n: usize, action: &str, log: &str) {
        let (command, log) = (self.script(n, &[action]), self.0.file(n, log));
        std::mem::forget(self.0.node(n).machine().start(action, command, log.as_ref()).unwrap());
    }

    fn write_at(&self, n: usize) {
        self.spawn(n, "write", "acknowledged");
    }

    fn acknowledged(&self, n: usize) -> Vec<Acknowledged> {
        Acknowledged::read(self.0.file(n, "acknowledged").as_ref())
    }

    fn tierce(&self, n: usize, words: &str) -> (bool, String) {
        let file = |path| self.0.node(n).machine().file(path).unwrap_or_default();
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.env("TIERCE_SITE_SOCKET", file("/run/tierce/site.sock"));
        command.arg("--socket").arg(file("/run/tierce/agent.sock"));
        let out = command.arg("--yes").args(words.split(' ')).output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    }

    fn must(&self, n: usize, words: &str) -> String {
        let (done, said) = self.tierce(n, words);
        assert!(done, "{words}: {said}\n{}", self.story());
        said
    }

    fn story(&self) -> String {
        let said = ["status", "tickets history db"].map(|words| self.tierce(ROME, words).1);
        let logs =
            self.0.shell(ROME, &format!("tail -n 25 {}/*/boot.log", self.0.path("").display()));
        let sites = [self.0.shown(0), self.0.shown(1), self.0.tails(), logs.unwrap_or_default()];
        said.concat() + &sites.concat()
    }

    fn wait<T>(&self, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let begun = Instant::now();
        let found = until(Duration::from_mins(2), || {
            std::thread::sleep(Duration::from_millis(100));
            look()
        });
        println!("{:.2} s: {what}", begun.elapsed().as_secs_f64());
        found.unwrap_or_else(|| panic!("{what}\n{}", self.story()))
    }

    fn wait_for(&self, states: [CopyState; 4]) {
        self.wait(&format!("the copies are {states:?}"), || {
            let copies = self.0.ticket(1, "db")?.copies;
            copies.iter().map(|copy| copy.state).eq(states).then_some(())
        });
    }

    /// Waits until one of these nodes acknowledges writes, and returns it.
    fn wait_for_writes(&self, nodes: &[usize]) -> usize {
        let before: Vec<_> = nodes.iter().map(|n| (*n, self.acknowledged(*n).len())).collect();
        self.wait(&format!("one of {nodes:?} acknowledges writes"), || {
            before.iter().find(|(n, had)| self.acknowledged(*n).len() > had + 5).map(|(n, _)| *n)
        })
    }

    fn assert_nothing_is_lost(&self, primary: usize) {
        let mut all: Vec<_> = COPIES.iter().flat_map(|n| self.acknowledged(*n)).collect();
        all.sort_by(|a, b| a.at.total_cmp(&b.at));
        assert!(all.is_sorted_by_key(|write| write.timeline), "two copies accepted writes");
        let keys = self.store(primary, &["keys"]).unwrap();
        let keys: BTreeSet<&str> = keys.lines().collect();
        assert_eq!(all.iter().find(|write| !keys.contains(write.key.as_str())), None);
    }

    /// Adds the resource at both sites, and grants the ticket to paris.
    fn serve(&self, before: CopyState, after: [CopyState; 3]) {
        self.wait_for([Standby, before, before, before]);
        self.wait("status names the missing resource", || {
            self.tierce(0, "status").1.contains("tierce cluster add primary").then_some(())
        });
        for n in [0, ROME] {
            self.must(n, "cluster add primary --ticket db");
        }
        self.must(2, "tickets grant db --to paris");
        for n in COPIES {
            self.write_at(n);
        }
        self.wait_for([Primary, after[0], after[1], after[2]]);
        self.wait("all is well", || (self.0.acting(1)?.1.verdict == Health::Ok).then_some(()));
    }

    fn signal(&self, n: usize, programs: &[&str], signal: Signal) {
        for (pid, name) in self.0.node(n).machine().processes() {
            if programs.iter().any(|program| name.starts_with(program)) {
                let _ = kill(pid, signal);
            }
        }
    }
}

#[test]
#[ignore = "half a minute"]
fn the_primary_of_a_frozen_node_is_muted() {
    if !may_run(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let s = Scenario::start("postgresql", "max-loss = '0'\nrejoin = 'rewind'");
    s.serve(Empty, [Synchronous; 3]);
    let answers = |n| s.0.shell(0, &format!("pg_isready -t 2 -h {}", Cluster::name(n))).is_some();
    assert!(answers(0));
    // A node that still works would fence the primary's.
    for n in 0..NODES {
        s.signal(n, &["tierce-"], Signal::SIGSTOP);
    }
    s.wait_for_writes(&[ROME, ROME + 1]);
    assert_eq!([0, 1].map(answers), [false, true], "only the primary is muted");
    assert!(s.store(0, &["run", "select 1"]).is_some(), "it answers on its Unix socket");
}

#[test]
fn the_primary_fails_over_inside_its_site_first_and_loses_nothing() {
    if !may_run(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let s = Scenario::start("postgresql", "max-loss = '0'\nrejoin = 'rewind'");
    s.serve(Empty, [Synchronous; 3]);
    let term = s.0.ticket(0, "db").unwrap().term;

    s.0.node(0).machine().power_off();
    s.wait_for_writes(&[1]);
    assert_eq!(s.0.ticket(1, "db").unwrap().term, term, "{}", s.story());
    s.wait("the node is back", || s.0.power_on(0).ok().filter(|()| s.0.is_whole(0)));
    s.write_at(0);
    s.wait_for([Synchronous, Primary, Synchronous, Synchronous]);

    // The site is cut off while nothing but the guard works on the node of the primary.
    s.signal(1, &["tierce-agent", "tierce-site"], Signal::SIGSTOP);
    s.0.cut(0, true);
    let primary = s.wait_for_writes(&[ROME, ROME + 1]);
    s.assert_nothing_is_lost(primary);

    // The agent on the primary's node hangs. The acting one must not: the site would be lost.
    let (acting, _) = s.0.acting(1).unwrap();
    let other = if primary == ROME { ROME + 1 } else { ROME };
    s.wait("the other copy at rome is synchronous", || {
        (s.0.ticket(1, "db")?.copies[2 + other - ROME].state == Synchronous).then_some(())
    });
    let (from, to) = if primary == acting { (other, primary) } else { (primary, other) };
    if from != primary {
        s.must(to, &format!("cluster move primary-db --to {}", Cluster::name(from)));
        s.wait_for_writes(&[from]);
        s.must(to, "cluster clear-move primary-db");
        s.wait("the former primary is synchronous", || {
            (s.0.ticket(1, "db")?.copies[2 + to - ROME].state == Synchronous).then_some(())
        });
    }
    s.signal(from, &["tierce-agent"], Signal::SIGSTOP);
    s.wait_for_writes(&[to]);
    s.assert_nothing_is_lost(to);
}

#[test]
fn a_planned_move_loses_nothing_and_the_ticket_leaves_with_the_last_copy() {
    if !may_run(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let s = Scenario::start("postgresql", "max-loss = '16MiB'");
    s.serve(Empty, [Standby; 3]);

    let file = s.0.file(0, "agent.toml");
    let good = fs::read_to_string(&file).unwrap();
    fs::write(&file, good.replace("/run/data/pg", "/run/data/other")).unwrap();
    let (done, said) = s.tierce(0, "config reload");
    assert!(!done && said.contains("the primary of db runs on this node"), "{said}");
    fs::write(&file, good).unwrap();

    s.must(2, &format!("nodes standby {}", Cluster::name(0)));
    s.wait_for_writes(&[1]);
    s.wait_for([Standby, Primary, Standby, Standby]);
    let history = s.must(2, "tickets history db");
    let moved = history.lines().find(|line| line.contains("promotes its copy"));
    assert!(moved.is_some_and(|line| line.ends_with("and loses nothing")), "{history}");

    // Somebody promotes a standby by hand. Its own node's agent stops it, and takes the cure.
    let (acting, _) = s.0.acting(1).unwrap();
    let other = machines(1).take(2).find(|n| *n != acting).unwrap();
    s.store(other, &["run", "select pg_promote(false)"]);
    let states = if other == ROME { [Diverged, Standby] } else { [Standby, Diverged] };
    s.wait_for([Standby, Primary, states[0], states[1]]);
    assert!(s.tierce(2, "tickets reseed db").1.contains("has no copy of db"));
    assert!(s.must(other, "tickets reseed db").contains("is saved in"));
    s.wait_for([Standby, Primary, Standby, Standby]);

    // The only node of paris that is left has no copy.
    s.must(2, &format!("nodes standby {}", Cluster::name(1)));
    let primary = s.wait_for_writes(&[ROME, ROME + 1]);
    s.assert_nothing_is_lost(primary);
    let (done, said) = s.tierce(primary, "tickets move db --to paris");
    assert!(!done && said.contains("tierce nodes online"), "{said}");
}

#[test]
fn the_primary_follows_patronis_election_and_loses_nothing() {
    if !may_run(&["/usr/bin/patroni", "/usr/bin/etcd", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let s = Scenario::start("patroni", "max-loss = '0'\nrejoin = 'rewind'");
    s.serve(Standby, [Synchronous, Synchronous, Standby]);
    let term = s.0.ticket(0, "db").unwrap().term;

    let switchover = "patronictl -c /run/data/pg.yml switchover --force --candidate";
    s.0.shell(0, &format!("{switchover} paris.{}", Cluster::name(1)));
    s.wait_for_writes(&[1]);
    s.wait_for([Synchronous, Primary, Synchronous, Standby]);
    s.wait("all is well", || (s.0.acting(0)?.1.verdict == Health::Ok).then_some(()));

    // Patroni fails over to a member that lacks acknowledged writes, so Tierce undoes that.
    let cut = "nft 'add table inet x; add chain inet x o { type filter hook output priority 0; };\
               add rule inet x o tcp dport 5432 ip daddr != 127.0.0.1 drop'";
    s.0.shell(0, cut).unwrap();
    s.wait_for([Lagging, Primary, Synchronous, Standby]);
    s.wait_for_writes(&[1]);
    let failover = "patronictl -c /run/data/pg.yml failover --force --candidate";
    s.0.shell(1, &format!("{failover} paris.{}", Cluster::name(0)));
    s.wait_for_writes(&[1]);
    s.0.shell(0, "nft delete table inet x").unwrap();
    s.wait_for([Synchronous, Primary, Synchronous, Standby]);
    s.wait("all is well", || (s.0.acting(0)?.1.verdict == Health::Ok).then_some(()));
    // A failure from this step must not keep the primary off a node in the next one.
    s.must(0, "cluster cleanup");
    s.wait_for_writes(&[1]);

    // Patroni dies and leaves its primary running. Alone, Patroni would promote a second one.
    // Tierce learns of the election late, and the new leader must keep streaming until then.
    let hide = "nft 'add table inet x; add chain inet x o { type filter hook output priority 0; };\
                add rule inet x o tcp dport 8008 ip daddr 127.0.0.1 reject with tcp reset'";
    let receiver = || s.store(0, &["run", "select pid from pg_stat_wal_receiver"]);
    let before = s.wait("the standby streams", || receiver().filter(|pid| !pid.is_empty()));
    s.0.shell(0, hide).unwrap();
    s.signal(1, &["patroni"], Signal::SIGKILL);
    let leads = format!("sleep 0.5; curl -fs --noproxy '*' {}:8008/leader", Cluster::name(0));
    s.wait("Patroni elects the standby", || s.0.shell(0, &leads));
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(receiver(), Some(before), "{}", s.story());
    s.0.shell(0, "nft delete table inet x").unwrap();
    assert_eq!(s.wait_for_writes(&[0, ROME, ROME + 1]), 0, "{}", s.story());
    assert_eq!(s.0.ticket(0, "db").unwrap().term, term, "{}", s.story());
    s.spawn(1, "boot", "boot.log");
    // If the leader of rome is rewound now, Patroni may elect the other member there.
    let (leader, other) = s.wait("all copies follow", || {
        let copies = s.0.ticket(1, "db")?.copies;
        match copies.iter().map(|copy| copy.state).collect::<Vec<_>>()[..] {
            [Primary, Synchronous, Synchronous, Standby] => Some((ROME, ROME + 1)),
            [Primary, Synchronous, Standby, Synchronous] => Some((ROME + 1, ROME)),
            _ => None,
        }
    });

    // Both copies of paris get log that rome lacks, and are rewound at the same time. The last
    // step has rewound others, if its new primary missed the old one's shutdown checkpoint.
    let rewinds = || s.must(ROME, "tickets history db").matches("is saved in").count();
    let before = rewinds();
    s.0.cut(0, true);
    assert_eq!(s.wait_for_writes(&[ROME, ROME + 1]), leader);
    s.0.cut(0, false);
    let mut restarted = false;
    s.wait("paris has rejoined", || {
        // On a busy machine the stop can miss its budget. The node is then fenced, and boots again.
        let machine = s.0.node(0).machine();
        let booted = machine.is_on() && !machine.processes().iter().any(|p| p.1 == "patroni");
        drop(machine);
        if booted && !std::mem::replace(&mut restarted, true) {
            s.spawn(0, "boot", "boot.log");
        }
        (s.0.acting(1)?.1.verdict == Health::Ok).then_some(())
    });
    assert_eq!(rewinds(), before + 2, "{}", s.story());

    // The site's cluster chooses the node, and Patroni follows.
    s.must(ROME, &format!("nodes standby {}", Cluster::name(leader)));
    s.wait_for_writes(&[other]);
    s.assert_nothing_is_lost(other);

    // A standby that is promoted by hand would acknowledge nothing.
    s.wait("the commits of all standbys would wait", || {
        let waits = |n| s.store(n, &["run", "show synchronous_standby_names"]);
        [0, 1, leader].into_iter().try_for_each(|n| waits(n)?.contains("no-ticket").then_some(()))
    });
}
