//! Twenty years on shifted clocks, with real daemons.
//!
//! After each event the cluster must recover by itself, or by the first command that status prints.
//! A site that keeps running must keep its session, whose end would stop its services. No key that
//! was removed or replaced may ever get back in.

mod machines;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use tierce_api::control::{StatusView, VotingStatus};
use tierce_config::Config;
use tierce_link::pki::KeyList;
use tierce_link::report::ReportClient;
use tierce_link::{RequestError, Role};
use tierce_rig::FakeWallClock;
use tierce_tests::random::Random;
use tierce_tests::skip::{INSTALL_PACKAGES_REMEDY, require_or_skip};
use tierce_tests::wait::ok_if;

use self::machines::{ARBITRATOR, Machines, ROME};

const DAYS: i64 = 7_305;

#[derive(Clone, Copy, Debug)]
enum Event {
    LongPowerOff,
    WrongClock,
    ReplacedNode,
    ReplacedKey,
    LostAuthority,
}

const EVENTS: [Event; 5] = [
    Event::LongPowerOff,
    Event::WrongClock,
    Event::ReplacedNode,
    Event::ReplacedKey,
    Event::LostAuthority,
];

#[test]
fn cluster_outlasts_twenty_years_with_one_event_of_each_kind() {
    play(55, |_| EVENTS.to_vec());
}

#[test]
#[ignore = "takes minutes; `tests/run long twenty-years` runs it"]
fn cluster_outlasts_twenty_years_of_random_events() {
    let seed = std::env::var("TIERCE_SEED").map_or_else(|_| 1, |seed| seed.parse().unwrap());
    play(seed, |random| (0..30).map(|_| random.pick(&EVENTS)).collect());
}

fn play(seed: u64, choose_events: impl FnOnce(&mut Random) -> Vec<Event>) {
    let dir = tempfile::tempdir().unwrap();
    let has_faketime = FakeWallClock::new(dir.path().join("clock")).is_ok();
    if !require_or_skip(has_faketime, "libfaketime", INSTALL_PACKAGES_REMEDY) {
        return;
    }
    let mut random = Random::new(seed);
    let events = choose_events(&mut random);
    let mut run =
        Run { machines: Machines::found(), random, stolen_dir: dir.path().into(), stolen_count: 0 };
    run.settle();
    let days_between_events = DAYS / i64::try_from(events.len()).unwrap() + 1;
    for event in events {
        let session = session_of(&run.settle(), ROME);
        run.machines.advance(days_between_events);
        assert_eq!(session_of(&run.settle(), ROME), session, "a renewal has ended a session");
        eprintln!("seed {seed}, day {}: {event:?}", run.machines.day);
        match event {
            Event::LongPowerOff => run.power_off_for_months(),
            Event::WrongClock => run.start_with_wrong_clock(),
            Event::ReplacedNode => run.replace_node(),
            Event::ReplacedKey => run.replace_key(),
            Event::LostAuthority => run.lose_authority_site(),
        }
        run.settle();
        run.assert_stolen_keys_are_refused();
    }
    let list = KeyList::load(&run.machines.path(ROME, "data/pki")).unwrap();
    assert_eq!(list.certificates().count(), run.machines.all().len());
}

fn session_of(status: &StatusView, site: &str) -> Option<u64> {
    status.members.iter().find(|member| member.name == site)?.session
}

struct Run {
    machines: Machines,
    random: Random,
    /// Has a numbered copy of each `pki` folder that must be worthless by now.
    stolen_dir: PathBuf,
    stolen_count: usize,
}

impl Run {
    fn is_whole(status: &StatusView) -> bool {
        let votes = status.members.iter().filter(|m| {
            let has_session = m.session.is_some() || m.name == ARBITRATOR;
            m.connected && m.voting_status == VotingStatus::Voter && has_session
        });
        status.quorate && votes.count() == 3
    }

    /// Waits until all members vote, and each machine has a listed key with a fresh certificate.
    fn settle(&self) -> StatusView {
        let machines = BTreeSet::from_iter(self.machines.all());
        self.machines.wait_for("the cluster has recovered", || {
            let status = self.machines.status(ROME)?;
            let fresh = status.certificates.iter().filter(|c| {
                c.days_left > 29.0 && !c.is_not_yet_valid && status.authority.is_some()
            });
            let fresh: BTreeSet<_> =
                fresh.map(|c| c.node.clone().unwrap_or(c.member.clone())).collect();
            // The agent's own clock may not have jumped yet.
            let list = KeyList::load(&self.machines.path(ROME, "data/pki"));
            let today = std::time::SystemTime::now()
                + std::time::Duration::from_hours(24 * self.machines.day.cast_unsigned());
            let is_renewed = list.is_some_and(|list| {
                !list.is_authority_renewal_due(today)
                    && list.certificates().all(|c| !list.needs_renewal(c, today))
            });
            let is_settled = Self::is_whole(&status) && fresh == machines && is_renewed;
            if is_settled { Ok(status) } else { Err(format!("{status:?}")) }
        })
    }

    fn authority_machine(&self) -> String {
        let authority = self.settle().authority.unwrap();
        authority.node.unwrap_or(authority.site)
    }

    fn steal_key(&mut self, machine: &str) {
        let copy = self.stolen_dir.join(self.stolen_count.to_string());
        fs::create_dir(&copy).unwrap();
        for file in ["ca.pem", "cert.pem", "key.pem", "key-list"] {
            fs::copy(self.machines.path(machine, "data/pki").join(file), copy.join(file)).unwrap();
        }
        self.stolen_count += 1;
    }

    /// Each machine must refuse each stolen key. The thief has the newest key list, so that it
    /// accepts the machines.
    fn assert_stolen_keys_are_refused(&self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let config = Config::load(&self.machines.path(ROME, "agent.toml")).unwrap();
        for dir in (0..self.stolen_count).map(|n| self.stolen_dir.join(n.to_string())) {
            fs::copy(self.machines.path(ROME, "data/pki/key-list"), dir.join("key-list")).unwrap();
            let thief = ReportClient::from_pki_dir(&dir).unwrap();
            for member in &config.members {
                let role = if member.name == ARBITRATOR { Role::Arbitrator } else { Role::Site };
                let name = member.name.parse().unwrap();
                for address in &member.addresses {
                    self.machines.wait_for(&format!("{address} refuses {}", dir.display()), || {
                        match runtime.block_on(thief.fetch_report(role, &name, address)) {
                            Err(RequestError::Refused(_)) => Ok(()),
                            other => Err(format!("{:?}", other.map(|report| report.len()))),
                        }
                    });
                }
            }
        }
    }

    fn restart_all_after(&mut self, machines: &[String], days: i64) {
        self.machines.stop(&self.machines.all());
        self.machines.advance(days);
        for machine in machines {
            self.machines.start(machine);
        }
    }

    fn power_off_for_months(&mut self) {
        let days = self.random.range(100, 500).cast_signed();
        self.restart_all_after(&self.machines.all(), days);
    }

    fn start_with_wrong_clock(&mut self) {
        let (authority, all) = (self.authority_machine(), self.machines.all());
        let other = self.random.choose(&all).unwrap().clone();
        let wrong = Vec::from_iter(BTreeSet::from([authority.clone(), other]));
        for machine in &wrong {
            self.machines.stop(std::slice::from_ref(machine));
            let error = self.random.pick(&[-400, 70, 365, 4_000]);
            self.machines.set_clock(machine, self.machines.day + error);
            self.machines.start(machine);
            self.machines.wait_for("all vote despite the wrong clock", || {
                let asked = if machine == ARBITRATOR { ROME } else { machine };
                self.machines.status(asked).is_ok_and(|status| Self::is_whole(&status))
            });
        }
        self.machines.advance(0);
    }

    fn reload_configs(&self) {
        for machine in self.machines.all().iter().filter(|machine| *machine != ARBITRATOR) {
            self.machines.write_config(machine);
            self.machines.run_until_success(machine, &["config", "reload"]);
        }
    }

    /// Follows docs/how-to/site.md. The oldest node has the authority at first.
    fn replace_node(&mut self) {
        let (session, old) = (session_of(&self.settle(), ROME), self.machines.nodes().remove(0));
        let had_authority = self.authority_machine() == old;
        self.add_node();
        self.machines.stop(std::slice::from_ref(&old));
        self.steal_key(&old);
        self.machines.node_ids.remove(0);
        self.reload_configs();
        let nodes = self.machines.nodes();
        let typo = self.machines.run(&nodes[0], &["nodes", "remove", "p0", "--yes"]);
        assert_ne!(typo.exit_code, 0, "{}", typo.stdout);
        // One node misses the removal, and must still find its way back into the ring.
        self.machines.stop(&nodes[2..]);
        self.machines.run_until_success(&nodes[0], &["nodes", "remove", &old, "--yes"]);
        self.machines.wait_for("the history of rome has the new signing key", || {
            let history = self.machines.run(ROME, &["tickets", "history"]).assert_success().stdout;
            ok_if(history, |history| history.contains("paris has a new signing key"))
        });
        self.machines.start(&nodes[2]);
        let ring_key = |node: &str| fs::read(self.machines.path(node, "data/site.key")).unwrap();
        self.machines.wait_for("all nodes have the ring's new key", || {
            ring_key(&nodes[0]) != ring_key(&old)
                && nodes.iter().all(|node| ring_key(node) == ring_key(&nodes[0]))
        });
        if had_authority {
            // The removed disk has the old authority's key, and can sign any name.
            self.machines.run(&old, &["pki", "rotate"]).assert_success();
            self.steal_key(&old);
        } else {
            assert_ne!(self.machines.run(&old, &["pki", "rotate"]).exit_code, 0);
        }
        assert_eq!(session_of(&self.settle(), ROME), session);
    }

    fn add_node(&mut self) {
        let (nodes, id) = (self.machines.nodes(), self.machines.node_ids[2] + 1);
        self.machines.node_ids.push(id);
        let new = format!("p{id}");
        self.machines.install(&new);
        for machine in nodes.iter().map(String::as_str).chain([ROME]) {
            self.machines.write_config(machine);
            self.machines.run_until_success(machine, &["config", "reload"]);
        }
        self.machines.join(&new, &nodes[1], &[]);
        self.machines.start(&new);
        self.settle();
    }

    fn replace_key(&mut self) {
        let session = session_of(&self.settle(), ROME);
        let node = self.random.choose(&self.machines.nodes()).unwrap().clone();
        for machine in [ROME, &node] {
            self.steal_key(machine);
        }
        self.machines.run(ROME, &["pki", "rotate"]).assert_success();
        self.machines.run(ROME, &["config", "reload"]).assert_success();
        let inviter = self.machines.nodes().into_iter().find(|other| *other != node).unwrap();
        self.machines.join(&node, &inviter, &["--replace"]);
        self.assert_stolen_keys_are_refused();
        assert_eq!(session_of(&self.settle(), ROME), session);
    }

    /// The authority is lost with rome, and all certificates end before anybody acts.
    fn lose_authority_site(&mut self) {
        if self.authority_machine() != ROME {
            self.machines.run(ROME, &["pki", "new-authority", "--yes"]).assert_success();
            assert_eq!(self.authority_machine(), ROME);
        }
        self.steal_key(ROME);
        let survivors = [self.machines.nodes(), vec![ARBITRATOR.to_owned()]].concat();
        let days = self.random.range(100, 300).cast_signed();
        self.restart_all_after(&survivors, days);
        let remedy = self.machines.wait_for("status names a command", || {
            let status = self.machines.status(&survivors[0])?;
            assert!(!status.quorate || !status.remedy.contains("go-alone"), "{status:?}");
            let command = status.remedy.split_once("tierce ").map(|(_, args)| args.to_owned());
            command
                .filter(|_| status.quorate && status.reason.contains("authority"))
                .ok_or(status.summary)
        });
        let args: Vec<&str> = remedy.split(' ').chain(["--yes"]).collect();
        self.machines.run(&survivors[0], &args).assert_success();

        let authority =
            self.machines.status(&survivors[0]).unwrap().authority.unwrap().node.unwrap();
        self.machines.install(ROME);
        self.machines.join(ROME, &authority, &[]);
        self.machines.start(ROME);
        self.machines.run_until_success(&authority, &["sites", "admit", ROME, "--yes"]);
    }
}
