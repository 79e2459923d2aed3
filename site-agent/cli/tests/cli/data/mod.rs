//! Real data stores follow the ticket between two sites. This file has what all their tests use.

mod alerts;
mod clients;
mod containment;
mod mariadb;
mod nodes;
mod patroni;
mod postgresql;
mod privileges;
mod trial;
mod valkey;

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_api::control::CopyState::{self, Primary, Standby, Synchronous};
use tierce_api::control::Health;
use tierce_rig::data::{PARIS, ROME, Sites, Store};
use tierce_rig::tierce::{Lease, NAMES, Options};
use tierce_rig::{may_run, until};

const PATIENCE: Duration = Duration::from_secs(40);

/// The rig's sites, with an operator who panics when something fails.
struct Scenario(Sites);

impl Deref for Scenario {
    type Target = Sites;
    fn deref(&self) -> &Sites {
        &self.0
    }
}

impl DerefMut for Scenario {
    fn deref_mut(&mut self) -> &mut Sites {
        &mut self.0
    }
}

impl Scenario {
    /// Paris has a database and gets the ticket. Rome has no data yet. `None`: the test is skipped.
    fn start(store: &str, settings: &str) -> Option<Self> {
        // The demo's store takes an empty file for a copy. Patroni copies its database itself.
        let rome = if ["demo", "patroni"].contains(&store) { Standby } else { CopyState::Empty };
        let store = Store::of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), store);
        let needs = store.needs().unwrap();
        may_run(&needs.iter().map(String::as_str).collect::<Vec<_>>()).then_some(())?;
        let options = Options { lease: Lease::THREE_SECONDS, ..Options::one_ticket("unused", 1) };
        let mut s = Self(Sites::start(store, settings, options).unwrap());
        s.wait_for(PARIS, [Standby, rome]);
        s.must(PARIS, "tickets grant db --to paris");
        s.write_at(PARIS).unwrap();
        s.write_at(ROME).unwrap();
        Some(s)
    }

    /// Runs a statement in the store's own language.
    fn run(&self, site: usize, statement: &str) -> String {
        self.call(site, &["run", statement]).unwrap()
    }

    /// Types a command. Returns whether it has succeeded, and all that it has printed.
    fn tierce(&self, site: usize, words: &str) -> (bool, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.arg("--socket").arg(self.cluster.socket(site)).arg("--yes").args(words.split(' '));
        let out = command.output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    }

    fn must(&self, site: usize, words: &str) -> String {
        let (done, said) = self.tierce(site, words);
        assert!(done, "{words}: {said}\n{}", self.story(site));
        said
    }

    fn story(&self, site: usize) -> String {
        let history = self.tierce(site, "tickets history db").1;
        format!("{}\n{history}\n{}", self.tierce(site, "status").1, self.tails())
    }

    fn wait<T>(&self, site: usize, what: &str, look: impl FnMut() -> Option<T>) -> T {
        let begun = Instant::now();
        let found = until(PATIENCE, look).unwrap_or_else(|| panic!("{what}\n{}", self.story(site)));
        println!("{:.2} s: {what}", begun.elapsed().as_secs_f64());
        found
    }

    /// Waits until `site` sees the copies of paris and rome in these states. If those are healthy,
    /// the verdict must be "ok", too.
    fn wait_for(&self, site: usize, states: [CopyState; 2]) {
        self.wait(site, &format!("the copies are {states:?}"), || {
            let status = self.cluster.status(site)?;
            let now = status.tickets.first()?.copies.iter().map(|copy| copy.state);
            let healthy = states.contains(&Primary)
                && states.iter().any(|state| [Standby, Synchronous].contains(state));
            (now.eq(states) && (!healthy || status.verdict == Health::Ok)).then_some(())
        });
    }

    fn wait_for_status(&self, site: usize, words: &str) -> String {
        self.wait(site, words, || {
            Some(self.tierce(site, "status").1).filter(|said| said.contains(words))
        })
    }

    fn wait_for_writes(&self, site: usize) {
        let before = self.acknowledged(site).len();
        let what = format!("{} acknowledges writes", NAMES[site]);
        self.wait(site, &what, || (self.acknowledged(site).len() > before + 5).then_some(()));
    }

    /// Counts the acknowledged writes that the primary at this site lacks. It also checks that no
    /// copy accepted a write after a later primary had.
    fn count_lost(&self, primary: usize) -> usize {
        assert_eq!(self.second_writers(), 0, "two copies accepted writes");
        self.lost(primary).unwrap().len()
    }
}
