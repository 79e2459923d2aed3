//! Tests PostgreSQL and Patroni at two sites of three nodes each. The first two nodes of each site
//! have a copy of the data.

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
use tierce_rig::cluster::BmcCluster;
use tierce_rig::data_store::AckedWrite;
use tierce_rig::sites::{
    ARBITRATOR_INDEX, MEMBER_NAMES, MultiNodeOptions, MultiNodeRig, NODES_PER_SITE,
    site_machine_indices,
};
use tierce_rig::{has_root_and_programs, poll_until};

const WORKSPACE_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const NODES_WITH_DATA_COPY: [usize; 4] = [0, 1, NODES_PER_SITE, NODES_PER_SITE + 1];
const FIRST_ROME_NODE: usize = NODES_PER_SITE;

/// The running sites, and the name of the data store's script in `tests/stores`.
struct MultiNodeScenario(MultiNodeRig, &'static str);

impl MultiNodeScenario {
    /// Starts both sites and configures their copies. The database is created on the first node.
    /// Only with Patroni have the other copies been cloned when this returns.
    fn start(store: &'static str, settings: &str) -> Self {
        let plan = MultiNodeOptions {
            tickets: vec!["db".into()],
            timing_profile: "lan".into(),
            ..MultiNodeOptions::default()
        };
        let scenario = Self(MultiNodeRig::start(&plan).unwrap(), store);
        fs::set_permissions(scenario.0.shared_path(""), Permissions::from_mode(0o755)).unwrap();
        let mut table = format!(
            "[ticket.data]\n{settings}\n{}",
            scenario.run_store_script(0, &["store"]).unwrap()
        );
        for site in 0..2 {
            scenario.0.configure_cib(site, "", "").unwrap();
        }
        for n in NODES_WITH_DATA_COPY {
            scenario.0.run_shell(n, "chmod 755 /run/data/.. && chown postgres /run/data/").unwrap();
            scenario.run_store_script(n, &["create"]).unwrap();
            let (site, node) = (MEMBER_NAMES[n / NODES_PER_SITE], BmcCluster::node_name(n));
            let login = format!("host={node} user=tierce password=sesame");
            let address = if store == "patroni" { &node } else { &login };
            writeln!(table, "sites.{site}.'{node}' = '{address}'").unwrap();
        }
        for n in 0..ARBITRATOR_INDEX {
            scenario.spawn_store_script(n, "boot", "boot.log");
        }
        if store == "patroni" {
            // Let Patroni finish cloning before the agents are told of the copies, because the
            // agents would otherwise seed the same copies concurrently.
            scenario.wait_until("Patroni has made all copies", || {
                NODES_WITH_DATA_COPY
                    .iter()
                    .try_for_each(|n| scenario.run_store_script(*n, &["run", "select 1"]).map(drop))
            });
        }
        let file = |n| scenario.0.machine_file_path(n, "agent.toml");
        for n in [0, NODES_PER_SITE] {
            fs::write(file(n), fs::read_to_string(file(n)).unwrap() + &table).unwrap();
            scenario.run_tierce_checked(n, "config reload");
        }
        scenario.wait_until("all nodes have the table", || {
            let has_table = |n| fs::read_to_string(file(n)).unwrap().contains("[ticket.data]");
            (0..ARBITRATOR_INDEX).all(has_table).then_some(())
        });
        scenario
    }

    fn store_script_command(&self, n: usize, args: &[&str]) -> Command {
        let mut command = Command::new(format!("{WORKSPACE_ROOT}/tests/stores/{}.sh", self.1));
        command.args(args).env("DATA", "/run/data/pg").env("PAUSE", "0.5");
        command.env("REPOSITORY", WORKSPACE_ROOT);
        command
            .env("SITE", MEMBER_NAMES[n / NODES_PER_SITE])
            .envs((n > 0).then_some(("EMPTY", "1")));
        // A node waits for `source` before it clones the database. Each site's second node clones
        // from the first, which thereby becomes that site's Patroni leader.
        let source = if n == FIRST_ROME_NODE + 1 || n == 0 { FIRST_ROME_NODE } else { 0 };
        let nodes = [
            ("ADDRESS", n),
            ("OTHER_ADDRESS", source),
            ("ETCD", n / NODES_PER_SITE * NODES_PER_SITE + 2),
        ];
        command.envs(nodes.map(|(name, n)| (name, BmcCluster::node_name(n))));
        command
    }

    fn run_store_script(&self, n: usize, args: &[&str]) -> Option<String> {
        let out = self.0.bmc(n).lock_machine().run(self.store_script_command(n, args)).ok()?;
        String::from_utf8(out.stdout).ok()
    }

    /// The process runs until it exits or the node is powered off.
    fn spawn_store_script(&self, n: usize, action: &str, log: &str) {
        let (command, log) =
            (self.store_script_command(n, &[action]), self.0.machine_file_path(n, log));
        std::mem::forget(
            self.0.bmc(n).lock_machine().start_process(action, command, log.as_ref()).unwrap(),
        );
    }

    fn start_writer(&self, n: usize) {
        self.spawn_store_script(n, "write", "acknowledged");
    }

    fn acknowledged_writes(&self, n: usize) -> Vec<AckedWrite> {
        AckedWrite::read_log(self.0.machine_file_path(n, "acknowledged").as_ref())
    }

    fn run_tierce(&self, n: usize, command_line: &str) -> (bool, String) {
        let file =
            |path| self.0.bmc(n).lock_machine().path_seen_from_host(path).unwrap_or_default();
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.env("TIERCE_SITE_SOCKET", file("/run/tierce/site.sock"));
        command.arg("--socket").arg(file("/run/tierce/agent.sock"));
        let out = command.arg("--yes").args(command_line.split(' ')).output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    }

    fn run_tierce_checked(&self, n: usize, command_line: &str) -> String {
        let (succeeded, output) = self.run_tierce(n, command_line);
        assert!(succeeded, "{command_line}: {output}\n{}", self.collect_diagnostics());
        output
    }

    fn collect_diagnostics(&self) -> String {
        let output = ["status", "tickets history db"]
            .map(|command_line| self.run_tierce(FIRST_ROME_NODE, command_line).1);
        let logs = self.0.run_shell(
            FIRST_ROME_NODE,
            &format!("tail -n 25 {}/*/boot.log", self.0.shared_path("").display()),
        );
        let sites = [
            self.0.format_diagnostics(0),
            self.0.format_diagnostics(1),
            self.0.log_tails(),
            logs.unwrap_or_default(),
        ];
        output.concat() + &sites.concat()
    }

    fn wait_until<T>(&self, description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let started_at = Instant::now();
        let found = poll_until(Duration::from_mins(2), || {
            std::thread::sleep(Duration::from_millis(100));
            poll()
        });
        println!("{:.2} s: {description}", started_at.elapsed().as_secs_f64());
        found.unwrap_or_else(|| panic!("{description}\n{}", self.collect_diagnostics()))
    }

    fn wait_for_copy_states(&self, states: [CopyState; 4]) {
        self.wait_until(&format!("the copies are {states:?}"), || {
            let copies = self.0.ticket_view(1, "db")?.copies;
            copies.iter().map(|copy| copy.state).eq(states).then_some(())
        });
    }

    /// Waits until one of these nodes acknowledges writes, and returns it.
    fn wait_for_acked_writes(&self, nodes: &[usize]) -> usize {
        let before: Vec<_> =
            nodes.iter().map(|n| (*n, self.acknowledged_writes(*n).len())).collect();
        self.wait_until(&format!("one of {nodes:?} acknowledges writes"), || {
            before
                .iter()
                .find(|(n, count)| self.acknowledged_writes(*n).len() > count + 5)
                .map(|(n, _)| *n)
        })
    }

    fn assert_no_writes_lost(&self, primary: usize) {
        let mut writes: Vec<_> =
            NODES_WITH_DATA_COPY.iter().flat_map(|n| self.acknowledged_writes(*n)).collect();
        writes.sort_by(|a, b| a.acked_at.total_cmp(&b.acked_at));
        assert!(writes.is_sorted_by_key(|write| write.timeline), "two copies accepted writes");
        let keys = self.run_store_script(primary, &["keys"]).unwrap();
        let keys: BTreeSet<&str> = keys.lines().collect();
        assert_eq!(writes.iter().find(|write| !keys.contains(write.key.as_str())), None);
    }

    /// Adds the primary resource at both sites, and grants the ticket to paris. The other three
    /// copies must all be in the state `before` at first, and must reach the states `after`.
    fn start_primary_at_paris(&self, before: CopyState, after: [CopyState; 3]) {
        self.wait_for_copy_states([Standby, before, before, before]);
        self.wait_until("status names the missing resource", || {
            self.run_tierce(0, "status").1.contains("tierce cluster add primary").then_some(())
        });
        for n in [0, FIRST_ROME_NODE] {
            self.run_tierce_checked(n, "cluster add primary --ticket db");
        }
        self.run_tierce_checked(2, "tickets grant db --to paris");
        for n in NODES_WITH_DATA_COPY {
            self.start_writer(n);
        }
        self.wait_for_copy_states([Primary, after[0], after[1], after[2]]);
        self.wait_until("all is well", || {
            (self.0.find_active_agent(1)?.1.health == Health::Ok).then_some(())
        });
    }

    fn signal_processes(&self, n: usize, programs: &[&str], signal: Signal) {
        for (pid, name) in self.0.bmc(n).lock_machine().processes() {
            if programs.iter().any(|program| name.starts_with(program)) {
                let _ = kill(pid, signal);
            }
        }
    }
}

#[test]
#[ignore = "half a minute"]
fn primary_on_frozen_node_is_muted() {
    if !has_root_and_programs(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("postgresql", "max-loss = '0'\nrejoin = 'rewind'");
    scenario.start_primary_at_paris(Empty, [Synchronous; 3]);
    let responds = |n| {
        scenario
            .0
            .run_shell(0, &format!("pg_isready -t 2 -h {}", BmcCluster::node_name(n)))
            .is_some()
    };
    assert!(responds(0));
    // Freeze all nodes of paris, because a working one would fence the primary's node.
    for n in 0..NODES_PER_SITE {
        scenario.signal_processes(n, &["tierce-"], Signal::SIGSTOP);
    }
    scenario.wait_for_acked_writes(&[FIRST_ROME_NODE, FIRST_ROME_NODE + 1]);
    assert_eq!([0, 1].map(responds), [false, true], "only the primary is muted");
    assert!(
        scenario.run_store_script(0, &["run", "select 1"]).is_some(),
        "it answers on its Unix socket"
    );
}

#[test]
#[ignore = "a minute"]
fn stuck_primary_moves_to_a_sibling_and_then_to_another_site() {
    if !has_root_and_programs(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("postgresql", "max-loss = '0'\nstuck-timeout = '8s'");
    scenario.start_primary_at_paris(Empty, [Synchronous; 3]);
    let break_storage = "mount --bind -o ro /run/data/pg /run/data/pg";
    scenario.0.run_shell(0, break_storage).unwrap();
    let successor = scenario.wait_for_acked_writes(&NODES_WITH_DATA_COPY[1..]);
    assert_eq!(successor, 1, "{}", scenario.collect_diagnostics());
    scenario.wait_until("rome is synchronous", || {
        (scenario.0.ticket_view(1, "db")?.copies[2].state == Synchronous).then_some(())
    });
    scenario.0.run_shell(1, break_storage).unwrap();
    scenario.assert_no_writes_lost(scenario.wait_for_acked_writes(&NODES_WITH_DATA_COPY[2..]));
}

#[test]
#[ignore = "a minute"]
fn move_between_nodes_waits_for_a_slow_crash_recovery() {
    if !has_root_and_programs(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("postgresql", "max-loss = 'about 16MiB'");
    scenario.start_primary_at_paris(Empty, [Standby; 3]);
    // The shutdown checkpoint fails, so only the next start finds the final position. That start
    // reads a pipe, which holds it up beyond the driver's time limit.
    let sabotage = "cd /run/data/pg/pg_logical && rmdir mappings && \
        mv replorigin_checkpoint /run/data/saved && mkfifo -m 644 replorigin_checkpoint";
    scenario.0.run_shell(0, sabotage).unwrap();
    scenario.run_tierce_checked(2, &format!("nodes standby {}", BmcCluster::node_name(0)));
    std::thread::sleep(Duration::from_secs(16));
    assert!(scenario.acknowledged_writes(1).is_empty(), "{}", scenario.collect_diagnostics());
    let resume = "timeout 9 dd if=/run/data/saved of=/run/data/pg/pg_logical/replorigin_checkpoint";
    scenario.0.run_shell(0, resume).expect("the server is waiting for the pipe");
    scenario.wait_for_acked_writes(&[1]);
    let history = scenario.run_tierce_checked(2, "tickets history db");
    let moved = history.lines().find(|line| line.contains("promotes its copy"));
    assert!(moved.is_some_and(|line| line.ends_with("and loses nothing")), "{history}");
    scenario.assert_no_writes_lost(1);
}

#[test]
#[ignore = "half a minute"]
fn lagging_sibling_replaces_a_stopped_primary_that_cannot_start() {
    if !has_root_and_programs(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("postgresql", "max-loss = 'about 64MiB'");
    scenario.start_primary_at_paris(Empty, [Standby; 3]);
    let cut = "nft 'add table inet x; add chain inet x i { type filter hook input priority 0; };\
               add rule inet x i tcp dport 5432 reject with tcp reset'";
    scenario.0.run_shell(0, cut).unwrap();
    scenario.wait_for_acked_writes(&[0]);
    let stop = "echo shared_preload_libraries = missing >>/run/data/pg/postgresql.auto.conf
                kill -INT $(head -1 /run/data/pg/postmaster.pid)";
    scenario.0.run_shell(0, stop).unwrap();
    let successor = scenario.wait_for_acked_writes(&NODES_WITH_DATA_COPY[1..]);
    assert_eq!(successor, 1, "{}", scenario.collect_diagnostics());
}

#[test]
fn primary_fails_over_within_site_first_without_loss() {
    if !has_root_and_programs(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("postgresql", "max-loss = '0'\nrejoin = 'rewind'");
    scenario.start_primary_at_paris(Empty, [Synchronous; 3]);
    scenario.wait_until("a drill's report has the nodes and the copies", || {
        let report = scenario.run_tierce(0, "-o json drill run plan").1;
        (report.contains("acts for the site") && report.contains("\"synchronous\"")).then_some(())
    });
    let term = scenario.0.ticket_view(0, "db").unwrap().term;

    scenario.0.bmc(0).lock_machine().power_off();
    scenario.wait_for_acked_writes(&[1]);
    assert_eq!(
        scenario.0.ticket_view(1, "db").unwrap().term,
        term,
        "{}",
        scenario.collect_diagnostics()
    );
    scenario.wait_until("the node is back", || {
        scenario.0.power_on(0).ok().filter(|()| scenario.0.is_fully_joined(0))
    });
    scenario.start_writer(0);
    scenario.wait_for_copy_states([Synchronous, Primary, Synchronous, Synchronous]);

    // Freeze every Tierce process but the guard on the primary's node, and cut paris off. Rome must
    // take over without losing a write.
    scenario.signal_processes(1, &["tierce-agent", "tierce-site"], Signal::SIGSTOP);
    scenario.0.set_site_isolated(0, true);
    let primary = scenario.wait_for_acked_writes(&[FIRST_ROME_NODE, FIRST_ROME_NODE + 1]);
    scenario.assert_no_writes_lost(primary);

    // Next, freeze the agent on the primary's node. It must not be the site's active agent, because
    // freezing that would lose the whole site. If it is, move the primary to the other node first.
    let (active_node, _) = scenario.0.find_active_agent(1).unwrap();
    let other = if primary == FIRST_ROME_NODE { FIRST_ROME_NODE + 1 } else { FIRST_ROME_NODE };
    scenario.wait_until("the other copy at rome is synchronous", || {
        (scenario.0.ticket_view(1, "db")?.copies[2 + other - FIRST_ROME_NODE].state == Synchronous)
            .then_some(())
    });
    let (from, to) = if primary == active_node { (other, primary) } else { (primary, other) };
    if from != primary {
        scenario.run_tierce_checked(
            to,
            &format!("cluster move primary-db --to {}", BmcCluster::node_name(from)),
        );
        scenario.wait_for_acked_writes(&[from]);
        scenario.run_tierce_checked(to, "cluster clear-move primary-db");
        scenario.wait_until("the former primary is synchronous", || {
            (scenario.0.ticket_view(1, "db")?.copies[2 + to - FIRST_ROME_NODE].state == Synchronous)
                .then_some(())
        });
    }
    scenario.signal_processes(from, &["tierce-agent"], Signal::SIGSTOP);
    scenario.wait_for_acked_writes(&[to]);
    scenario.assert_no_writes_lost(to);
}

#[test]
fn node_standby_moves_primary_then_ticket_without_loss() {
    if !has_root_and_programs(&["/usr/bin/pg_ctlcluster", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("postgresql", "max-loss = 'about 16MiB'");
    scenario.start_primary_at_paris(Empty, [Standby; 3]);

    let file = scenario.0.machine_file_path(0, "agent.toml");
    let original = fs::read_to_string(&file).unwrap();
    fs::write(&file, original.replace("/run/data/pg", "/run/data/other")).unwrap();
    let (succeeded, output) = scenario.run_tierce(0, "config reload");
    assert!(!succeeded && output.contains("the primary of db runs on this node"), "{output}");
    fs::write(&file, original).unwrap();

    // The old primary cannot start again, so its final position must come from its files.
    let preload = "alter system set shared_preload_libraries = missing";
    scenario.run_store_script(0, &["run", preload]).unwrap();
    scenario.run_tierce_checked(2, &format!("nodes standby {}", BmcCluster::node_name(0)));
    scenario.wait_for_acked_writes(&[1]);
    scenario.0.run_shell(0, "sed -i /^shared_preload/d /run/data/pg/postgresql.auto.conf").unwrap();
    scenario.wait_for_copy_states([Standby, Primary, Standby, Standby]);
    let history = scenario.run_tierce_checked(2, "tickets history db");
    assert!(history.contains("may lose about 16MiB"), "{history}");
    let moved = history.lines().find(|line| line.contains("promotes its copy"));
    assert!(moved.is_some_and(|line| line.ends_with("and loses nothing")), "{history}");

    // A standby is promoted by hand. The agent on its node stops it, and the reseed must run on
    // that node.
    let (active_node, _) = scenario.0.find_active_agent(1).unwrap();
    let other = site_machine_indices(1).take(2).find(|n| *n != active_node).unwrap();
    scenario.run_store_script(other, &["run", "select pg_promote(false)"]);
    let states = if other == FIRST_ROME_NODE { [Diverged, Standby] } else { [Standby, Diverged] };
    scenario.wait_for_copy_states([Standby, Primary, states[0], states[1]]);
    assert!(scenario.run_tierce(2, "tickets reseed db").1.contains("has no copy of db"));
    assert!(scenario.run_tierce_checked(other, "tickets reseed db").contains("is saved in"));
    scenario.wait_for_copy_states([Standby, Primary, Standby, Standby]);

    // Put the second node of paris on standby too. The one remaining node has no copy, so rome must
    // take the ticket over.
    scenario.run_tierce_checked(2, &format!("nodes standby {}", BmcCluster::node_name(1)));
    let primary = scenario.wait_for_acked_writes(&[FIRST_ROME_NODE, FIRST_ROME_NODE + 1]);
    scenario.assert_no_writes_lost(primary);
    let (succeeded, output) = scenario.run_tierce(primary, "tickets move db --to paris");
    assert!(!succeeded && output.contains("tierce nodes online"), "{output}");
    scenario.run_tierce_checked(2, &format!("nodes online {}", BmcCluster::node_name(1)));
    scenario.wait_until("paris takes the ticket back", || {
        scenario.run_tierce(primary, "tickets move db --to paris").0.then_some(())
    });
    scenario.wait_for_acked_writes(&[1]);
}

#[test]
#[ignore = "three minutes"]
fn primary_follows_patroni_election_without_loss() {
    if !has_root_and_programs(&["/usr/bin/patroni", "/usr/bin/etcd", "/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let scenario = MultiNodeScenario::start("patroni", "max-loss = '0'\nrejoin = 'rewind'");
    scenario.start_primary_at_paris(Standby, [Synchronous, Synchronous, Standby]);
    let term = scenario.0.ticket_view(0, "db").unwrap().term;

    let switchover = "patronictl -c /run/data/pg.yml switchover --force --candidate";
    scenario.0.run_shell(0, &format!("{switchover} paris.{}", BmcCluster::node_name(1)));
    scenario.wait_for_acked_writes(&[1]);
    scenario.wait_for_copy_states([Synchronous, Primary, Synchronous, Standby]);
    scenario.wait_until("all is well", || {
        (scenario.0.find_active_agent(0)?.1.health == Health::Ok).then_some(())
    });

    // Force Patroni to fail over to a member that lacks acknowledged writes. Tierce must bring the
    // primary back to node 1.
    let cut = "nft 'add table inet x; add chain inet x o { type filter hook output priority 0; };\
               add rule inet x o tcp dport 5432 ip daddr != 127.0.0.1 drop'";
    scenario.0.run_shell(0, cut).unwrap();
    scenario.wait_for_copy_states([Lagging, Primary, Synchronous, Standby]);
    scenario.wait_for_acked_writes(&[1]);
    let failover = "patronictl -c /run/data/pg.yml failover --force --candidate";
    scenario.0.run_shell(1, &format!("{failover} paris.{}", BmcCluster::node_name(0)));
    scenario.wait_for_acked_writes(&[1]);
    scenario.0.run_shell(0, "nft delete table inet x").unwrap();
    scenario.wait_for_copy_states([Synchronous, Primary, Synchronous, Standby]);
    scenario.wait_until("all is well", || {
        (scenario.0.find_active_agent(0)?.1.health == Health::Ok).then_some(())
    });
    // Clear the failures that the forced failover has recorded, because they could keep the primary
    // off a node in the next step.
    scenario.run_tierce_checked(0, "cluster cleanup");
    scenario.wait_for_acked_writes(&[1]);

    // Kill Patroni on node 1, which leaves its primary running, and hide the election of node 0
    // from Tierce by blocking Patroni's API there. Without Tierce, Patroni would promote a second
    // primary. Instead, node 0 must keep streaming until Tierce learns of the election.
    let hide = "nft 'add table inet x; add chain inet x o { type filter hook output priority 0; };\
                add rule inet x o tcp dport 8008 ip daddr 127.0.0.1 reject with tcp reset'";
    let receiver =
        || scenario.run_store_script(0, &["run", "select pid from pg_stat_wal_receiver"]);
    let before =
        scenario.wait_until("the standby streams", || receiver().filter(|pid| !pid.is_empty()));
    scenario.0.run_shell(0, hide).unwrap();
    scenario.signal_processes(1, &["patroni"], Signal::SIGKILL);
    let leads =
        format!("sleep 0.5; curl -fs --noproxy '*' {}:8008/leader", BmcCluster::node_name(0));
    scenario.wait_until("Patroni elects the standby", || scenario.0.run_shell(0, &leads));
    std::thread::sleep(Duration::from_secs(40)); // beyond any time limit of `pre-promote`
    assert_eq!(receiver(), Some(before), "{}", scenario.collect_diagnostics());
    scenario.0.run_shell(0, "nft delete table inet x").unwrap();
    assert_eq!(
        scenario.wait_for_acked_writes(&[0, FIRST_ROME_NODE, FIRST_ROME_NODE + 1]),
        0,
        "{}",
        scenario.collect_diagnostics()
    );
    assert_eq!(
        scenario.0.ticket_view(0, "db").unwrap().term,
        term,
        "{}",
        scenario.collect_diagnostics()
    );
    scenario.spawn_store_script(1, "boot", "boot.log");
    // Either copy at rome may end up as its leader, because Patroni may elect the other one while
    // the previous leader is being rewound.
    let (leader, other) = scenario.wait_until("all copies follow", || {
        let copies = scenario.0.ticket_view(1, "db")?.copies;
        match copies.iter().map(|copy| copy.state).collect::<Vec<_>>()[..] {
            [Primary, Synchronous, Synchronous, Standby] => {
                Some((FIRST_ROME_NODE, FIRST_ROME_NODE + 1))
            }
            [Primary, Synchronous, Standby, Synchronous] => {
                Some((FIRST_ROME_NODE + 1, FIRST_ROME_NODE))
            }
            _ => None,
        }
    });

    // Isolating paris leaves both of its copies with WAL that rome lacks, so exactly two rewinds
    // must follow. The history may already contain rewinds from the previous step, which happen if
    // its new primary missed the shutdown checkpoint. So compare the counts before and after.
    let rewinds = || {
        scenario
            .run_tierce_checked(FIRST_ROME_NODE, "tickets history db")
            .matches("is saved in")
            .count()
    };
    let before = rewinds();
    scenario.0.set_site_isolated(0, true);
    assert_eq!(scenario.wait_for_acked_writes(&[FIRST_ROME_NODE, FIRST_ROME_NODE + 1]), leader);
    scenario.0.set_site_isolated(0, false);
    let mut restarted = false;
    scenario.wait_until("paris has rejoined", || {
        // On a busy machine, the primary's stop can exceed its budget. Its node is then fenced and
        // reboots without Patroni, which must be started again.
        let machine = scenario.0.bmc(0).lock_machine();
        let booted = machine.is_on() && !machine.processes().iter().any(|p| p.1 == "patroni");
        drop(machine);
        if booted && !std::mem::replace(&mut restarted, true) {
            scenario.spawn_store_script(0, "boot", "boot.log");
        }
        (scenario.0.find_active_agent(1)?.1.health == Health::Ok).then_some(())
    });
    assert_eq!(rewinds(), before + 2, "{}", scenario.collect_diagnostics());

    // Put the leader's node on standby. The site's cluster moves the primary to the other node, and
    // Patroni must follow.
    scenario.run_tierce_checked(
        FIRST_ROME_NODE,
        &format!("nodes standby {}", BmcCluster::node_name(leader)),
    );
    scenario.wait_for_acked_writes(&[other]);
    scenario.assert_no_writes_lost(other);

    // Every standby must name the nonexistent synchronous standby `no-ticket`, so that it
    // acknowledges no commit if someone promotes it by hand.
    scenario.wait_until("the commits of all standbys would wait", || {
        let waits = |n| scenario.run_store_script(n, &["run", "show synchronous_standby_names"]);
        [0, 1, leader].into_iter().try_for_each(|n| waits(n)?.contains("no-ticket").then_some(()))
    });
}
