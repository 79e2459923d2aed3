//! Restores what another tool has removed from the gate's tables.
//!
//! Processes share no lock for this, because a frozen one would block a stop. Three rules keep a
//! repair from undoing a concurrent change:
//!
//! - A repair deletes no element. It guards and opens an address in one transaction.
//! - It reads the ruleset's generation before the intents. The kernel refuses its transaction if
//!   the generation has changed since.
//! - Whoever shuts an address writes the intent first, and then changes the generation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nix::errno::Errno;

use super::{Gate, GateError, Scope, at, belongs, gone_or};
use crate::clock::Deadline;
use crate::intent::{Intent, Intents};
use crate::limits::{MAX_ELEMENTS, MIN_OPEN, REPAIR_ATTEMPTS};
use crate::ruleset::{Table, ask_generation, generation_in, refused_set, set_name};

/// Keeps the gate of this network namespace in step with one directory of intents.
#[derive(Debug)]
pub struct Repairer {
    intents: Intents,
    gate: Option<Gate>,
    /// The generation and the intents before the last successful pass.
    verified: Option<(u32, BTreeMap<IpAddr, Intent>)>,
}

impl Repairer {
    /// It opens its socket when it finds the first intent.
    pub fn new(intents: Intents) -> Self {
        Self { intents, gate: None, verified: None }
    }

    /// Restores missing tables, rules and elements. It costs one request if nothing has changed.
    pub fn repair(&mut self) -> Result<(), GateError> {
        let intents = self.intents.all();
        if intents.is_empty() {
            return Ok(());
        }
        let gate = match &mut self.gate {
            Some(gate) => gate,
            none => none.insert(Gate::connect(Scope::default(), Some(self.intents.clone()))?),
        };
        let current = Some((gate.generation()?, intents));
        if current != self.verified {
            gate.repair()?;
            self.verified = current;
        }
        Ok(())
    }
}

/// What one table lacks.
#[derive(Default)]
struct Damage {
    lacks_rules: bool,
    /// The missing elements, by set and expiry.
    elements: BTreeMap<(&'static str, Option<Deadline>), Vec<IpAddr>>,
    addresses: BTreeSet<IpAddr>,
}

impl Gate {
    pub(super) fn repair(&mut self) -> Result<(), GateError> {
        let Some(intents) = self.intents.clone() else { return Err(GateError::TableGone) };
        let mut repaired = self.repair_table(Table::Inet, &intents)?;
        if self.arp {
            match self.repair_table(Table::Arp, &intents) {
                Err(GateError::Unsupported(_) | GateError::TableGone) => self.arp = false,
                result => repaired.extend(result?),
            }
        }
        for address in repaired {
            intents.mark_repaired(address);
        }
        Ok(())
    }

    fn repair_table(
        &mut self,
        table: Table,
        intents: &Intents,
    ) -> Result<BTreeSet<IpAddr>, GateError> {
        for _ in 0..REPAIR_ATTEMPTS {
            let generation = self.generation()?;
            let damage = self.find_damage(table, intents)?;
            match self.restore(table, &damage, generation) {
                Ok(()) => return Ok(damage.addresses),
                Err(Errno::ERESTART) => {}
                Err(errno) => return Err(gone_or("repair", errno)),
            }
        }
        Err(at("repair")(Errno::EBUSY))
    }

    fn find_damage(&mut self, table: Table, intents: &Intents) -> Result<Damage, GateError> {
        let mut damage = Damage { lacks_rules: !self.has_rules(table)?, ..Damage::default() };
        let mut wanted = BTreeMap::<_, Vec<_>>::new();
        for (address, intent) in intents.all().into_iter().filter(|i| belongs(table, i.0)) {
            let v6 = address.is_ipv6();
            let mut want = |set, until| wanted.entry(set).or_default().push((address, until));
            want(set_name(false, v6), None);
            want(set_name(true, v6), Some(intent.open_until));
            if intent.rejects && table == Table::Inet {
                want(refused_set(v6), None);
            }
            damage.addresses.extend(damage.lacks_rules.then_some(address));
        }
        for (set, elements) in wanted {
            let present: BTreeMap<_, _> = match self.elements(table, set) {
                Err(GateError::TableGone) => BTreeMap::new(),
                result => result?.into_iter().collect(),
            };
            for (address, until) in elements {
                let has_expired = until.is_some_and(|at: Deadline| at.remaining() < MIN_OPEN);
                if !has_expired && !present.contains_key(&address) {
                    damage.elements.entry((set, until)).or_default().push(address);
                    damage.addresses.insert(address);
                }
            }
        }
        Ok(damage)
    }

    fn restore(&mut self, table: Table, damage: &Damage, generation: u32) -> Result<(), Errno> {
        let scope = self.scope;
        self.transaction(|batch| {
            batch.require_generation(generation);
            if damage.lacks_rules {
                batch.create(table, scope);
            }
            for ((set, until), addresses) in &damage.elements {
                let timeout = until.map(Deadline::remaining);
                if timeout.is_none_or(|timeout| timeout >= MIN_OPEN) {
                    for chunk in addresses.chunks(MAX_ELEMENTS) {
                        batch.add(table, set, chunk, timeout);
                    }
                }
            }
        })
    }

    /// Changes the intents of these addresses, and returns whether any was different.
    pub(super) fn record(&self, addresses: &[IpAddr], change: impl Fn(&mut Intent)) -> bool {
        let Some(intents) = &self.intents else { return false };
        addresses.iter().filter(|address| intents.update(**address, &change)).count() > 0
    }

    /// Runs `change`, and repeats it after a repair if a table was gone.
    pub(super) fn with_repair(
        &mut self,
        change: impl Fn(&mut Self) -> Result<(), GateError>,
    ) -> Result<(), GateError> {
        match change(self) {
            Err(GateError::TableGone) => self.repair().and_then(|()| change(self)),
            result => result,
        }
    }

    /// Makes each repair fail that is under way, so that it reads the intents again.
    pub(super) fn advance_generation(&mut self) -> Result<(), GateError> {
        self.one("shut", crate::ruleset::touch)
    }

    fn generation(&mut self) -> Result<u32, GateError> {
        let (seq, mut generation) = (self.socket.next_seq(), None);
        ask_generation(&mut self.socket.out, seq);
        let result = self.socket.dump(seq, |message| generation = generation_in(message.body));
        result.and(generation.ok_or(Errno::EBADMSG)).map_err(at("read the generation"))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::WhenShut;

    const OPEN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 10));

    fn nft(command: &str) -> String {
        let output = Command::new("nft").args(["--stateless", command]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn open_gate() -> Option<(tempfile::TempDir, Intents, Gate)> {
        tierce_tests::skip::may_run(&["/usr/sbin/nft"]).then_some(())?;
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let intents = Intents::new(directory.path());
        let mut gate = Gate::open_recorded(intents.clone()).unwrap();
        gate.protect(OPEN).unwrap();
        gate.renew(OPEN, Deadline::after(Duration::from_mins(1))).unwrap();
        Some((directory, intents, gate))
    }

    #[test]
    fn each_kind_of_damage_is_repaired_and_reported_once() {
        let Some((_directory, intents, mut gate)) = open_gate() else { return };
        let shut = "2001:db8::1".parse().unwrap();
        gate.protect(shut).unwrap();
        gate.when_shut(shut, WhenShut::Reject).unwrap();
        let ruleset = || {
            let text = nft("list ruleset");
            let lines = text.lines().filter_map(|line| line.split(" timeout ").next());
            let mut lines: Vec<_> = lines.map(str::to_owned).collect();
            lines.sort();
            lines
        };
        let (intact, mut repairer) = (ruleset(), Repairer::new(intents.clone()));
        for damage in [
            "flush ruleset",
            "delete table arp tierce",
            "flush table inet tierce",
            "flush chain inet tierce output; delete chain inet tierce output",
            "flush set inet tierce guarded6",
            "flush set inet tierce refused6",
            "flush set inet tierce open4",
        ] {
            repairer.repair().unwrap();
            assert!(intents.take_repaired().is_empty(), "before {damage}");
            let remaining = gate.state().unwrap()[0].remaining;
            nft(damage);
            repairer.repair().unwrap();
            assert_eq!(ruleset(), intact, "{damage}");
            assert!(!intents.take_repaired().is_empty(), "{damage}");
            assert!(gate.state().unwrap()[0].remaining <= remaining.map(|r| r + MIN_OPEN));
        }
        nft("flush ruleset");
        gate.renew(OPEN, Deadline::after(Duration::from_mins(1))).unwrap();
        assert_eq!(ruleset(), intact, "a renewal restores the other addresses too");
    }

    #[test]
    fn a_repair_never_undoes_a_concurrent_change() {
        let shut: fn(&mut Gate) -> _ = |gate| gate.shut(OPEN);
        let unprotect: fn(&mut Gate) -> _ = |gate| gate.unprotect(OPEN);
        for damage in ["flush ruleset", "flush set inet tierce open4; flush set arp tierce open4"] {
            for (change, guarded) in [(shut, 1), (unprotect, 0)] {
                let Some((_directory, intents, mut gate)) = open_gate() else { return };
                nft(damage);
                let generation = gate.generation().unwrap();
                let stale = gate.find_damage(Table::Inet, &intents).unwrap();
                change(&mut gate).unwrap();
                assert_eq!(gate.restore(Table::Inet, &stale, generation), Err(Errno::ERESTART));
                gate.repair().unwrap();
                let state = gate.state().unwrap();
                assert!(state.len() == guarded && state.iter().all(|a| a.remaining.is_none()));
            }
        }
    }
}
