//! Undoes what another tool has changed in the gate's tables.
//!
//! Processes share no lock for this, because a frozen one would block a stop. Three rules keep a
//! repair from undoing a concurrent change:
//!
//! - A repair guards and opens an address in one transaction. It shuts one only if the intent is
//!   `SHUT`, which a process clears before it opens the address.
//! - A repair reads the ruleset's generation (the kernel's transaction counter) before it reads the
//!   intents. The kernel refuses the repair's transaction if the generation has changed since.
//! - A process that shuts an address writes the intent first, and then changes the generation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nix::errno::Errno;

use super::{
    Gate, GateError, ShutPolicy, errno_mapper, table_error_from_errno, table_supports_address,
};
use crate::clock::Deadline;
use crate::intent::{AddressIntent, IntentStore, SHUT};
use crate::limits::{MAX_ELEMENTS_PER_MESSAGE, MAX_REPAIR_ATTEMPTS, MIN_LEASE};
use crate::ruleset::{
    TABLE_NAME, TableFamily, build_generation_request, guarded_set_name, open_set_name,
    parse_ruleset_generation, policy_set_name,
};
use crate::vip::source_selection::avoid_as_sources;

/// Restores the gate of this network namespace to the state recorded in an `IntentStore`.
#[derive(Debug)]
pub struct GateRepairer {
    intent_store: IntentStore,
    gate: Option<Gate>,
    /// Read just before the last successful repair. As long as the current inputs are the same,
    /// `repair` does not inspect the tables.
    last_repair_inputs: Option<RepairInputs>,
}

/// Another repair is needed only after one of these values has changed.
#[derive(Debug, PartialEq, Eq)]
struct RepairInputs {
    ruleset_generation: u32,
    intents: BTreeMap<IpAddr, AddressIntent>,
}

impl GateRepairer {
    /// Does not open the netlink socket. `repair` opens it once the store lists a guarded address.
    pub fn new(intents: IntentStore) -> Self {
        Self { intent_store: intents, gate: None, last_repair_inputs: None }
    }

    /// Restores missing tables, rules and elements. It costs one request if nothing has changed.
    ///
    /// # Errors
    ///
    /// Fails if a netlink request fails, or if the ruleset changes concurrently during every
    /// attempt.
    pub fn repair(&mut self) -> Result<(), GateError> {
        let intents = self.intent_store.read_all();
        if intents.is_empty() {
            return Ok(());
        }
        let gate = match &mut self.gate {
            Some(gate) => gate,
            none => none.insert(Gate::connect_netlink(Some(self.intent_store.clone()))?),
        };
        let current =
            Some(RepairInputs { ruleset_generation: gate.read_ruleset_generation()?, intents });
        if current != self.last_repair_inputs {
            gate.repair()?;
            self.last_repair_inputs = current;
        }
        Ok(())
    }

    /// Makes the host prefer its own IPv6 addresses to guarded ones as a source. Returns the shut
    /// addresses that it still prefers. This may wait for the kernel's routing lock.
    ///
    /// # Errors
    ///
    /// Fails if a netlink request fails. It is no error if no gate is installed, or can be.
    pub fn repair_source_selection(&mut self) -> Result<Vec<IpAddr>, GateError> {
        match self.connect_gate().and_then(Gate::list_guarded_addresses) {
            Err(error) if means_no_gate(&error) => Ok(Vec::new()),
            guarded => avoid_as_sources(&guarded?).map_err(GateError::SourceSelection),
        }
    }

    fn connect_gate(&mut self) -> Result<&mut Gate, GateError> {
        Ok(match &mut self.gate {
            Some(gate) => gate,
            none => none.insert(Gate::connect_netlink(Some(self.intent_store.clone()))?),
        })
    }

    /// Returns each shut address without a known owner, and the `nft` commands that would free it.
    ///
    /// A restored ruleset brings back the gates of retired addresses. A repair leaves them, because
    /// they look the same as those of an owner whose intents are lost.
    ///
    /// # Errors
    ///
    /// Fails if a netlink request fails. It is no error if no gate is installed, or can be.
    pub fn find_unclaimed_gates(&mut self) -> Result<BTreeMap<IpAddr, Vec<String>>, GateError> {
        match self.list_unclaimed_gates() {
            Err(error) if means_no_gate(&error) => Ok(BTreeMap::new()),
            result => result,
        }
    }

    fn list_unclaimed_gates(&mut self) -> Result<BTreeMap<IpAddr, Vec<String>>, GateError> {
        let gate = match &mut self.gate {
            Some(gate) => gate,
            none => none.insert(Gate::connect_netlink(Some(self.intent_store.clone()))?),
        };
        let mut unclaimed = BTreeMap::<IpAddr, Vec<String>>::new();
        for guarded in gate.list_guarded_addresses()? {
            if guarded.time_until_shut.is_none()
                && !self.intent_store.is_claimed_on_machine(guarded.address)
            {
                unclaimed.insert(guarded.address, Vec::new());
            }
        }
        if unclaimed.is_empty() {
            return Ok(unclaimed);
        }
        let mut sets = vec![(TableFamily::Arp, "arp", guarded_set_name(false))];
        for v6 in [false, true] {
            let policies = ShutPolicy::ALL.into_iter().filter_map(|p| policy_set_name(p, v6));
            let names = policies.chain([guarded_set_name(v6)]);
            sets.extend(names.map(|set| (TableFamily::Inet, "inet", set)));
        }
        for (table, family, set) in sets {
            let elements = match gate.list_elements(table, set) {
                // A kernel without ARP filtering lacks that table.
                Err(error) if means_no_gate(&error) => continue,
                result => result?,
            };
            for (ip, _) in elements {
                if let Some(commands) = unclaimed.get_mut(&ip) {
                    commands.push(format!("delete element {family} {TABLE_NAME} {set} {{ {ip} }}"));
                }
            }
        }
        Ok(unclaimed)
    }
}

/// A kernel that has netfilter's netlink socket, but not nf_tables, answers `EINVAL`.
fn means_no_gate(error: &GateError) -> bool {
    matches!(
        error,
        GateError::TableMissing
            | GateError::NotPermitted
            | GateError::Unsupported(_)
            | GateError::Kernel { errno: Errno::EINVAL, .. }
    )
}

#[derive(Default)]
struct TableDamage {
    lacks_rules: bool,
    /// Keyed by set name and expiry.
    missing_elements: BTreeMap<(&'static str, Option<Deadline>), Vec<IpAddr>>,
    /// A restored copy of the ruleset opens what was open when it was saved, and brings back
    /// old policies. Keyed by set name.
    surplus_elements: BTreeMap<&'static str, Vec<IpAddr>>,
    affected_addresses: BTreeSet<IpAddr>,
}

impl Gate {
    pub(super) fn repair(&mut self) -> Result<(), GateError> {
        let Some(intents) = self.intent_store.clone() else { return Err(GateError::TableMissing) };
        let mut repaired = self.repair_table(TableFamily::Inet, &intents)?;
        if self.gates_arp {
            match self.repair_table(TableFamily::Arp, &intents) {
                Err(GateError::Unsupported(_) | GateError::TableMissing) => self.gates_arp = false,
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
        table: TableFamily,
        intents: &IntentStore,
    ) -> Result<BTreeSet<IpAddr>, GateError> {
        for _ in 0..MAX_REPAIR_ATTEMPTS {
            let generation = self.read_ruleset_generation()?;
            let damage = self.find_damage(table, intents)?;
            match self.restore_table(table, &damage, generation) {
                Ok(()) => return Ok(damage.affected_addresses),
                Err(Errno::ERESTART) => {}
                Err(errno) => return Err(table_error_from_errno("repair", errno)),
            }
        }
        Err(errno_mapper("repair")(Errno::EBUSY))
    }

    fn find_damage(
        &mut self,
        table: TableFamily,
        intents: &IntentStore,
    ) -> Result<TableDamage, GateError> {
        let mut damage =
            TableDamage { lacks_rules: !self.has_all_rules(table)?, ..TableDamage::default() };
        let mut expected = BTreeMap::<_, Vec<_>>::new();
        for (address, intent) in
            intents.read_all().into_iter().filter(|i| table_supports_address(table, i.0))
        {
            let v6 = address.is_ipv6();
            let mut expect_element =
                |set, expiry| expected.entry(set).or_default().push((address, expiry));
            expect_element(guarded_set_name(v6), None);
            expect_element(open_set_name(v6), Some(intent.open_until));
            for policy in ShutPolicy::ALL.into_iter().filter(|_| table == TableFamily::Inet) {
                if let Some(set) = policy_set_name(policy, v6) {
                    expect_element(set, (policy != intent.shut_policy).then_some(SHUT));
                }
            }
            damage.affected_addresses.extend(damage.lacks_rules.then_some(address));
        }
        for (set, elements) in expected {
            let present: BTreeMap<_, _> = match self.list_elements(table, set) {
                Err(GateError::TableMissing) => BTreeMap::new(),
                result => result?.into_iter().collect(),
            };
            for (address, expiry) in elements {
                let has_expired =
                    expiry.is_some_and(|deadline: Deadline| deadline.remaining() < MIN_LEASE);
                if !has_expired && !present.contains_key(&address) {
                    damage.missing_elements.entry((set, expiry)).or_default().push(address);
                    damage.affected_addresses.insert(address);
                } else if expiry == Some(SHUT) && present.contains_key(&address) {
                    damage.surplus_elements.entry(set).or_default().push(address);
                    damage.affected_addresses.insert(address);
                }
            }
        }
        Ok(damage)
    }

    fn restore_table(
        &mut self,
        table: TableFamily,
        damage: &TableDamage,
        generation: u32,
    ) -> Result<(), Errno> {
        self.send_batch(|batch| {
            batch.require_generation(generation);
            if damage.lacks_rules {
                batch.create_table(table);
            }
            for (set, addresses) in &damage.surplus_elements {
                for chunk in addresses.chunks(MAX_ELEMENTS_PER_MESSAGE) {
                    batch.delete_elements_if_present(table, set, chunk);
                }
            }
            for ((set, expiry), addresses) in &damage.missing_elements {
                let timeout = expiry.map(Deadline::remaining);
                if timeout.is_none_or(|timeout| timeout >= MIN_LEASE) {
                    for chunk in addresses.chunks(MAX_ELEMENTS_PER_MESSAGE) {
                        batch.add_elements(table, set, chunk, timeout);
                    }
                }
            }
        })
    }

    /// Returns true if any intent has changed.
    pub(super) fn update_intents(
        &self,
        addresses: &[IpAddr],
        change: impl Fn(&mut AddressIntent),
    ) -> bool {
        let Some(intents) = &self.intent_store else { return false };
        addresses.iter().filter(|address| intents.update(**address, &change)).count() > 0
    }

    /// Runs `change`. If a table is missing, repairs the gate and runs `change` once more.
    pub(super) fn retry_after_repair(
        &mut self,
        change: impl Fn(&mut Self) -> Result<(), GateError>,
    ) -> Result<(), GateError> {
        match change(self) {
            Err(GateError::TableMissing) => self.repair().and_then(|()| change(self)),
            result => result,
        }
    }

    /// Increments the kernel's transaction counter for the ruleset. This aborts all repairs in
    /// progress, so that they read the intents again.
    pub(super) fn advance_ruleset_generation(&mut self) -> Result<(), GateError> {
        self.commit_batch("shut", crate::ruleset::bump_ruleset_generation)
    }

    fn read_ruleset_generation(&mut self) -> Result<u32, GateError> {
        let (seq, mut generation) = (self.socket.next_seq(), None);
        build_generation_request(&mut self.socket.request_buffer, seq);
        let result =
            self.socket.dump(seq, |message| generation = parse_ruleset_generation(message.body));
        result.and(generation.ok_or(Errno::EBADMSG)).map_err(errno_mapper("read the generation"))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    const OPEN_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 10));

    fn run_nft(command: &str) -> String {
        let output = Command::new("nft").args(["--stateless", command]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn gate_with_open_address() -> Option<(tempfile::TempDir, IntentStore, Gate)> {
        tierce_tests::skip::has_root_and_programs(&["/usr/sbin/nft"]).then_some(())?;
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let intents = IntentStore::new(directory.path());
        let mut gate = Gate::install_with_intents(intents.clone()).unwrap();
        gate.guard_address(OPEN_ADDRESS).unwrap();
        gate.renew(OPEN_ADDRESS, Deadline::after(Duration::from_mins(1))).unwrap();
        Some((directory, intents, gate))
    }

    #[test]
    fn each_kind_of_damage_is_repaired_and_reported_once() {
        let Some((_directory, intents, mut gate)) = gate_with_open_address() else { return };
        let shut = "2001:db8::1".parse().unwrap();
        gate.guard_address(shut).unwrap();
        gate.set_shut_policy(shut, ShutPolicy::Reject).unwrap();
        gate.shut(shut).unwrap();
        gate.set_shut_policy(OPEN_ADDRESS, ShutPolicy::Forward).unwrap();
        assert!(!run_nft("list ruleset").contains("ct status"), "no policy needs tracking");
        let ruleset = || {
            let text = run_nft("list ruleset");
            let lines = text.lines().filter_map(|line| line.split(" timeout ").next());
            let mut lines: Vec<_> = lines.map(str::to_owned).collect();
            lines.sort();
            lines
        };
        let (intact, mut repairer) = (ruleset(), GateRepairer::new(intents.clone()));
        for damage in [
            "flush ruleset",
            "delete table arp tierce",
            "flush table inet tierce",
            "flush chain inet tierce output; delete chain inet tierce output",
            "flush chain inet tierce forward",
            "flush chain inet tierce prerouting_end; delete chain inet tierce prerouting_end",
            "flush set inet tierce guarded6",
            "flush set inet tierce refused6",
            "flush set inet tierce open4",
            "add element inet tierce open6 { 2001:db8::1 timeout 1m }",
        ] {
            repairer.repair().unwrap();
            assert!(intents.take_repaired_addresses().is_empty(), "before {damage}");
            let remaining = gate.list_guarded_addresses().unwrap()[0].time_until_shut;
            run_nft(damage);
            repairer.repair().unwrap();
            assert_eq!(ruleset(), intact, "{damage}");
            assert!(!intents.take_repaired_addresses().is_empty(), "{damage}");
            assert!(
                gate.list_guarded_addresses().unwrap()[0].time_until_shut
                    <= remaining.map(|r| r + MIN_LEASE)
            );
        }
        run_nft("flush ruleset");
        gate.renew(OPEN_ADDRESS, Deadline::after(Duration::from_mins(1))).unwrap();
        assert_eq!(ruleset(), intact, "a renewal restores the other addresses too");
    }

    #[test]
    fn unclaimed_gate_stays_shut_until_the_reported_commands_run() {
        let Some((_directory, intents, mut gate)) = gate_with_open_address() else { return };
        let retired = IpAddr::from([192, 0, 2, 213]);
        gate.shut(OPEN_ADDRESS).unwrap();
        gate.guard_address(retired).unwrap();
        gate.set_shut_policy(retired, ShutPolicy::Reject).unwrap();
        intents.remove(retired);
        let mut repairer = GateRepairer::new(intents);
        repairer.repair().unwrap();
        let unclaimed = repairer.find_unclaimed_gates().unwrap();
        assert_eq!(unclaimed.len(), 1);
        run_nft(&unclaimed[&retired].join("; "));
        assert!(!run_nft("list ruleset").contains("192.0.2.213"));
        gate.guard_address(retired).unwrap();
        assert_eq!(gate.list_guarded_addresses().unwrap().len(), 2);
    }

    #[test]
    fn intent_in_a_custom_directory_claims_its_gate() {
        let Some((directory, intents, mut gate)) = gate_with_open_address() else { return };
        let standby = IpAddr::from([192, 0, 2, 214]);
        gate.guard_address(standby).unwrap();
        let mut other = GateRepairer::new(IntentStore::new(&directory.path().join("other")));
        assert!(other.find_unclaimed_gates().unwrap().is_empty());
        intents.remove(standby);
        assert!(other.find_unclaimed_gates().unwrap().contains_key(&standby));
        run_nft("flush ruleset");
        assert!(other.find_unclaimed_gates().unwrap().is_empty(), "no table is no error");
        assert!(!means_no_gate(&table_error_from_errno("read a set", Errno::ENOBUFS)));
    }

    /// Only a transaction that succeeds advances the generation.
    #[test]
    fn shutting_a_shut_address_aborts_no_transaction() {
        let Some((_directory, _, mut gate)) = gate_with_open_address() else { return };
        gate.shut(OPEN_ADDRESS).unwrap();
        let generation = gate.read_ruleset_generation().unwrap();
        gate.shut(OPEN_ADDRESS).unwrap();
        let commits = gate.read_ruleset_generation().unwrap() - generation;
        assert_eq!(commits as usize, gate.active_tables().len());
        assert_eq!(gate.list_guarded_addresses().unwrap()[0].time_until_shut, None);
    }

    #[test]
    fn repair_never_undoes_concurrent_change() {
        let shut: fn(&mut Gate) -> _ = |gate| gate.shut(OPEN_ADDRESS);
        let unprotect: fn(&mut Gate) -> _ = |gate| gate.unguard_address(OPEN_ADDRESS);
        for damage in ["flush ruleset", "flush set inet tierce open4; flush set arp tierce open4"] {
            for (change, guarded) in [(shut, 1), (unprotect, 0)] {
                let Some((_directory, intents, mut gate)) = gate_with_open_address() else {
                    return;
                };
                run_nft(damage);
                let generation = gate.read_ruleset_generation().unwrap();
                let stale = gate.find_damage(TableFamily::Inet, &intents).unwrap();
                change(&mut gate).unwrap();
                assert_eq!(
                    gate.restore_table(TableFamily::Inet, &stale, generation),
                    Err(Errno::ERESTART)
                );
                gate.repair().unwrap();
                let state = gate.list_guarded_addresses().unwrap();
                assert!(
                    state.len() == guarded && state.iter().all(|a| a.time_until_shut.is_none())
                );
            }
        }
    }
}
