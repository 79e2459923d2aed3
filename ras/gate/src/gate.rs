//! The gate: which service addresses are guarded, and until when each is open.

mod error;
pub(crate) mod expiry_self_test;
pub(crate) mod repair;

use crate::clock::{Deadline, SuspendDetector};
use crate::intent::{IntentStore, SHUT};
use crate::limits::{
    MAX_ELEMENTS_PER_MESSAGE, MAX_GUARDED_ADDRESSES, MAX_LEASE, MIN_LEASE, OPEN_UNTIL_SHUT_TIMEOUT,
};
use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::ruleset::{
    BatchSequenceNumbers, LAYOUT_MARKER_SET_NAME, NftBatch, NftOperation, SELF_TEST_SET_NAME,
    TableFamily, build_dump_request, expected_rule_count, guarded_set_name, open_set_name,
    parse_set_elements, parse_set_name, policy_set_name,
};
use nix::errno::Errno;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

pub use error::GateError;
use error::{errno_mapper, table_error_from_errno};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RenewalMethod {
    /// Updates in place if the self-test shows that the kernel supports it, and replaces otherwise.
    #[default]
    Auto,
    /// Changes the expiry of the existing set element with one message (Linux 6.12 and later).
    UpdateInPlace,
    /// Deletes the set element and adds it again, which also works on older kernels. No packet is
    /// lost, because both steps are one transaction.
    Replace,
}

/// The treatment of packets that clients send to a shut address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ShutPolicy {
    /// Sends no reply, so the client keeps retrying until it reaches the next holder.
    #[default]
    Drop,
    /// Replies with a TCP reset or an ICMP error, so the client fails at once and can try
    /// elsewhere. The drawback is that one packet that arrives here over a stale route can reset a
    /// working connection with the new holder.
    Reject,
    /// Drops what this host receives or sends, but lets it forward packets, so that its containers
    /// reach the holder. A service to which this host routes the address is then not gated.
    /// Drops a packet if another rule gives it that source, or takes that destination from it.
    Forward,
}

impl ShutPolicy {
    pub(crate) const ALL: [Self; 3] = [Self::Drop, Self::Reject, Self::Forward];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Drop => "drop",
            Self::Reject => "reject",
            Self::Forward => "forward",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelfTestReport {
    /// Whether the kernel can change the expiry of an existing set element.
    pub can_update_in_place: bool,
    pub gates_arp: bool,
    pub rules_intact: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardedAddress {
    pub address: IpAddr,
    /// `None` if the address is already shut.
    pub time_until_shut: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GateStatus {
    pub rules_intact: bool,
    pub addresses: Vec<GuardedAddress>,
}

/// A handle to the gate of the network namespace in which the handle was created.
#[derive(Debug)]
pub struct Gate {
    socket: NetlinkSocket,
    gates_arp: bool,
    updates_in_place: bool,
    /// Has an entry for each guarded address. The value is the last known state: it stays `true`
    /// when the kernel shuts the address at the end of the lease.
    is_open_by_address: BTreeMap<IpAddr, bool>,
    suspend_detector: SuspendDetector,
    intent_store: Option<IntentStore>,
}

impl Gate {
    /// Creates the table, or adopts one that an earlier process left. Its guarded addresses stay
    /// guarded, and its open ones stay open until they expire.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_ADMIN` or nf_tables, if an adopted table lacks rules, or if a netlink
    /// request fails.
    pub fn install(renewal_method: RenewalMethod) -> Result<Self, GateError> {
        Self::finish_install(Self::connect_netlink(None)?, renewal_method)
    }

    /// Like `install` with `RenewalMethod::Auto`, but records each change in `intents`, so that any
    /// process can repair the gate. A change that finds the tables missing repairs them first.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_ADMIN` or nf_tables, or if the tables cannot be set up.
    pub fn install_with_intents(intents: IntentStore) -> Result<Self, GateError> {
        let mut gate = Self::connect_netlink(Some(intents))?;
        // A failed repair can be ignored, because `finish_install` either replaces the table that
        // caused the failure or reports an error itself.
        let _ = gate.repair();
        Self::finish_install(gate, RenewalMethod::Auto)
    }

    fn finish_install(mut gate: Self, renewal: RenewalMethod) -> Result<Self, GateError> {
        gate.ensure_table(TableFamily::Inet)?;
        gate.gates_arp = match gate.ensure_table(TableFamily::Arp) {
            Ok(()) => true,
            Err(GateError::Unsupported(_) | GateError::TableMissing) => false,
            Err(other) => return Err(other),
        };
        for guarded in gate.list_guarded_addresses()? {
            gate.is_open_by_address.insert(guarded.address, guarded.time_until_shut.is_some());
        }
        let report = gate.self_test()?;
        if !report.rules_intact {
            return Err(GateError::TableMissing);
        }
        gate.updates_in_place = match renewal {
            RenewalMethod::Auto => report.can_update_in_place,
            RenewalMethod::UpdateInPlace => true,
            RenewalMethod::Replace => false,
        };
        Ok(gate)
    }

    /// Reads the gate's state from the kernel, without changing anything or running a self-test.
    /// Returns `None` if no gate is installed.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_ADMIN` or nf_tables, or if a table cannot be read.
    pub fn read_status() -> Result<Option<GateStatus>, GateError> {
        let mut gate = Self::connect_netlink(None)?;
        let sets = gate.list_sets(TableFamily::Inet)?;
        if !sets.iter().any(|name| name == LAYOUT_MARKER_SET_NAME) {
            return Ok(None);
        }
        // Check the ARP rules only if the ARP table exists, because a kernel without ARP filtering
        // never has that table.
        gate.gates_arp = gate.list_sets(TableFamily::Arp).is_ok_and(|sets| !sets.is_empty());
        Ok(Some(GateStatus {
            rules_intact: gate.are_rules_intact()?,
            addresses: gate.list_guarded_addresses()?,
        }))
    }

    fn connect_netlink(intents: Option<IntentStore>) -> Result<Self, GateError> {
        Ok(Self {
            socket: NetlinkSocket::open(NetlinkFamily::Netfilter)
                .map_err(errno_mapper("socket"))?,
            gates_arp: true,
            updates_in_place: false,
            is_open_by_address: BTreeMap::new(),
            suspend_detector: SuspendDetector::new(),
            intent_store: intents,
        })
    }

    /// Starts gating `address`, which stays shut until it is renewed.
    ///
    /// # Errors
    ///
    /// Fails if `MAX_GUARDED_ADDRESSES` addresses are guarded already, if a table is missing and
    /// cannot be repaired, or if the kernel rejects the change.
    pub fn guard_address(&mut self, address: IpAddr) -> Result<(), GateError> {
        let is_known = self.is_open_by_address.contains_key(&address);
        if !is_known {
            if self.is_open_by_address.len() >= MAX_GUARDED_ADDRESSES {
                return Err(GateError::TooManyAddresses(address));
            }
            self.retry_after_repair(|gate| gate.add_to_guarded_set(address))?;
            self.is_open_by_address.insert(address, false);
        }
        if self.update_intents(&[address], |_| {}) && is_known {
            // An operator may have deleted the adopted element while it had no intent.
            self.retry_after_repair(|gate| gate.add_to_guarded_set(address))?;
        }
        Ok(())
    }

    /// Returns false if the kernel cannot filter ARP, so that a shut IPv4 address still answers it.
    pub fn gates_arp(&self) -> bool {
        self.gates_arp
    }

    pub fn is_guarded(&self, address: IpAddr) -> bool {
        self.is_open_by_address.contains_key(&address)
    }

    fn add_to_guarded_set(&mut self, address: IpAddr) -> Result<(), GateError> {
        self.commit_to_all_tables("protect", |batch, table| {
            if table_supports_address(table, address) {
                batch.add_elements(table, guarded_set_name(address.is_ipv6()), &[address], None);
            }
        })
    }

    /// Sets how packets to `address` are treated while it is shut. The default is
    /// `ShutPolicy::Drop`.
    ///
    /// # Errors
    ///
    /// Fails if `address` is not guarded or the kernel rejects the change.
    pub fn set_shut_policy(
        &mut self,
        address: IpAddr,
        policy: ShutPolicy,
    ) -> Result<(), GateError> {
        if !self.is_open_by_address.contains_key(&address) {
            return Err(GateError::NotGuarded(address));
        }
        let has_changed = self.update_intents(&[address], |intent| intent.shut_policy = policy);
        for candidate in ShutPolicy::ALL {
            match policy_set_name(candidate, address.is_ipv6()) {
                Some(set) if candidate == policy => self.retry_after_repair(|gate| {
                    gate.commit_batch("set the policy", |batch| {
                        batch.add_elements(TableFamily::Inet, set, &[address], None);
                    })
                })?,
                Some(set) => {
                    self.delete_from_table(TableFamily::Inet, set, address, has_changed)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Stops guarding the address. Its traffic then passes, whoever holds the ticket.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects a deletion.
    pub fn unguard_address(&mut self, address: IpAddr) -> Result<(), GateError> {
        if !self.is_open_by_address.contains_key(&address) {
            return Ok(());
        }
        self.shut(address)?;
        self.set_shut_policy(address, ShutPolicy::Drop)?;
        if let Some(intents) = &self.intent_store {
            intents.remove(address);
        }
        self.delete_from_all_tables(
            guarded_set_name(address.is_ipv6()),
            address,
            self.intent_store.is_some(),
        )?;
        self.is_open_by_address.remove(&address);
        Ok(())
    }

    /// Opens an address, or keeps it open, until the deadline of the lease.
    ///
    /// # Errors
    ///
    /// Fails under the same conditions as `renew_many`.
    pub fn renew(&mut self, address: IpAddr, deadline: Deadline) -> Result<(), GateError> {
        self.renew_many(&[address], deadline)
    }

    /// Opens several addresses, or keeps them open, with one transaction per
    /// `MAX_ELEMENTS_PER_MESSAGE` addresses.
    ///
    /// # Errors
    ///
    /// Fails if the remaining lease is too short or too long, an address is not guarded, or the
    /// kernel rejects the change. After a suspend, shuts all addresses and returns `ClockJumped`.
    pub fn renew_many(
        &mut self,
        addresses: &[IpAddr],
        deadline: Deadline,
    ) -> Result<(), GateError> {
        if let Some(jump) = self.suspend_detector.detect_clock_jump() {
            self.shut_all()?; // The kernel's timeouts stood still (invariant `jump-shuts`).
            return Err(GateError::ClockJumped(jump));
        }
        let remaining = deadline.remaining();
        if remaining < MIN_LEASE {
            return Err(GateError::LeaseTooShort(remaining));
        }
        if remaining > MAX_LEASE {
            return Err(GateError::LeaseTooLong(remaining));
        }
        self.open_until(addresses, deadline)
    }

    /// Opens addresses without a lease deadline. The kernel will not shut them, so another
    /// component must do that when the site loses the ticket.
    ///
    /// # Errors
    ///
    /// Fails if an address is not guarded or the kernel rejects the change.
    pub fn open_until_shut(&mut self, addresses: &[IpAddr]) -> Result<(), GateError> {
        self.open_until(addresses, Deadline::after(OPEN_UNTIL_SHUT_TIMEOUT))
    }

    fn open_until(&mut self, addresses: &[IpAddr], deadline: Deadline) -> Result<(), GateError> {
        let missing =
            addresses.iter().find(|address| !self.is_open_by_address.contains_key(address));
        if let Some(missing) = missing {
            return Err(GateError::NotGuarded(*missing));
        }
        // A repair reopens an address until the deadline in its intent file, so that deadline must
        // never be later than the kernel's. Therefore shorten the intents before changing the
        // kernel's timeouts, and extend them only afterwards.
        self.update_intents(addresses, |intent| {
            intent.open_until = if intent.open_until == SHUT {
                Deadline(0)
            } else {
                intent.open_until.min(deadline)
            };
        });
        for chunk in addresses.chunks(MAX_ELEMENTS_PER_MESSAGE) {
            match self.renew_in_one_transaction(chunk, deadline) {
                Err(GateError::TableMissing) => {
                    self.repair()?;
                    self.renew_in_one_transaction(chunk, deadline)?;
                    // Guard the addresses again, because the repair has skipped any address whose
                    // intent file could not be written.
                    chunk.iter().try_for_each(|address| self.add_to_guarded_set(*address))?;
                }
                result => result?,
            }
        }
        self.update_intents(addresses, |intent| intent.open_until = deadline);
        Ok(())
    }

    fn renew_in_one_transaction(
        &mut self,
        addresses: &[IpAddr],
        deadline: Deadline,
    ) -> Result<(), GateError> {
        let is_open = |address: &IpAddr| self.is_open_by_address.get(address) == Some(&true);
        let replace = !self.updates_in_place && addresses.iter().any(is_open);
        let result = self.add_to_open_set(addresses, deadline, replace);
        let result = match result {
            // Deleting an element that has already expired fails with the same error as a missing
            // table. So delete the elements one by one, ignoring absent ones, and add them again.
            Err(GateError::TableMissing) if replace => {
                for address in addresses {
                    self.delete_from_all_tables(open_set_name(address.is_ipv6()), *address, false)?;
                    self.is_open_by_address.insert(*address, false);
                }
                self.add_to_open_set(addresses, deadline, false)
            }
            other => other,
        };
        result?;
        for address in addresses {
            self.is_open_by_address.insert(*address, true);
        }
        Ok(())
    }

    fn add_to_open_set(
        &mut self,
        addresses: &[IpAddr],
        deadline: Deadline,
        replace: bool,
    ) -> Result<(), GateError> {
        // The kernel's timeout must not outlast the lease (invariant `never-longer`), so read the
        // clock as late as possible, and round down.
        let remaining = deadline.remaining();
        if remaining < MIN_LEASE {
            return Err(GateError::LeaseTooShort(remaining));
        }
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.iter().partition(|a| a.is_ipv4());
        let to_replace = |family_addresses: &[IpAddr]| -> Vec<IpAddr> {
            let to_replace = |a: &&IpAddr| replace && self.is_open_by_address.get(a) == Some(&true);
            family_addresses.iter().filter(to_replace).copied().collect()
        };
        let families = [(false, to_replace(&v4), v4), (true, to_replace(&v6), v6)];
        self.commit_to_all_tables("renew", |batch, table| {
            for (is_v6, old, family_addresses) in &families {
                if family_addresses.is_empty() || (*is_v6 && table == TableFamily::Arp) {
                    continue;
                }
                let set = open_set_name(*is_v6);
                if !old.is_empty() {
                    batch.delete_elements(table, set, old);
                }
                batch.add_elements(table, set, family_addresses, Some(remaining));
            }
        })
    }

    /// Blocks the address's traffic immediately. Succeeds if the address is already shut.
    ///
    /// # Errors
    ///
    /// Fails if `address` is not guarded or the kernel rejects the deletion.
    pub fn shut(&mut self, address: IpAddr) -> Result<(), GateError> {
        if !self.is_open_by_address.contains_key(&address) {
            return Err(GateError::NotGuarded(address));
        }
        let has_changed = self.update_intents(&[address], |intent| intent.open_until = SHUT);
        self.delete_from_all_tables(open_set_name(address.is_ipv6()), address, has_changed)?;
        self.is_open_by_address.insert(address, false);
        Ok(())
    }

    /// Uses one transaction per table. A joint transaction would fail if the element had already
    /// expired in one table, and would leave the address open in the other.
    fn delete_from_all_tables(
        &mut self,
        set: &str,
        address: IpAddr,
        may_race_repair: bool,
    ) -> Result<(), GateError> {
        let mut tables = self
            .active_tables()
            .into_iter()
            .filter(|table| table_supports_address(*table, address));
        tables.try_for_each(|table| self.delete_from_table(table, set, address, may_race_repair))
    }

    /// Deletes `address` from `set`, and succeeds if it is absent.
    ///
    /// Set `may_race_repair` if the address's intent has just changed. A concurrent repair that
    /// read the old intent could add an absent element again. The flag makes this function abort
    /// such a repair by advancing the ruleset's generation.
    fn delete_from_table(
        &mut self,
        table: TableFamily,
        set: &str,
        address: IpAddr,
        may_race_repair: bool,
    ) -> Result<(), GateError> {
        match self.send_batch(|batch| batch.delete_elements_if_present(table, set, &[address])) {
            Err(Errno::ENOENT) if may_race_repair => {
                self.advance_ruleset_generation()?;
                self.delete_from_table(table, set, address, false)
            }
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(errno) => Err(errno_mapper("shut")(errno)),
        }
    }

    /// Shuts every guarded address, and continues after a failure.
    ///
    /// # Errors
    ///
    /// Returns the first error from `shut`.
    pub fn shut_all(&mut self) -> Result<(), GateError> {
        let addresses: Vec<IpAddr> = self.is_open_by_address.keys().copied().collect();
        let mut result = Ok(());
        for address in addresses {
            let shut_result = self.shut(address);
            result = result.and(shut_result);
        }
        result
    }

    /// Reads the addresses and their remaining times from the kernel.
    ///
    /// # Errors
    ///
    /// Fails if the table is missing or cannot be read.
    pub fn list_guarded_addresses(&mut self) -> Result<Vec<GuardedAddress>, GateError> {
        let mut remaining_by_address = BTreeMap::new();
        for v6 in [false, true] {
            for (address, _) in self.list_elements(TableFamily::Inet, guarded_set_name(v6))? {
                remaining_by_address.insert(address, None);
            }
            for (address, expires_in) in self.list_elements(TableFamily::Inet, open_set_name(v6))? {
                if let Some(entry) = remaining_by_address.get_mut(&address) {
                    *entry = expires_in;
                }
            }
        }
        Ok(remaining_by_address
            .into_iter()
            .map(|(address, remaining)| GuardedAddress { address, time_until_shut: remaining })
            .collect())
    }

    /// Checks that all rules exist, and uses a scratch set to detect support for in-place updates.
    ///
    /// # Errors
    ///
    /// Fails if a table is missing or a netlink request fails.
    pub fn self_test(&mut self) -> Result<SelfTestReport, GateError> {
        let rules_intact = self.are_rules_intact()?;
        let probe = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)); // documentation range, RFC 5737
        let (long, short) = (Duration::from_mins(1), Duration::from_secs(30));
        for remaining in [long, short] {
            self.commit_batch("self-test", |batch| {
                batch.add_elements(
                    TableFamily::Inet,
                    SELF_TEST_SET_NAME,
                    &[probe],
                    Some(remaining),
                );
            })?;
        }
        let remaining = self
            .list_elements(TableFamily::Inet, SELF_TEST_SET_NAME)?
            .into_iter()
            .find(|e| e.0 == probe);
        let update_in_place = remaining.is_some_and(|(_, remaining)| {
            remaining.is_some_and(|remaining| remaining <= short && remaining > MIN_LEASE)
        });
        self.commit_batch("self-test", |batch| {
            batch.delete_elements(TableFamily::Inet, SELF_TEST_SET_NAME, &[probe]);
        })?;
        Ok(SelfTestReport {
            can_update_in_place: update_in_place,
            gates_arp: self.gates_arp,
            rules_intact,
        })
    }

    /// Removes the tables: nothing is guarded any more. Dropping the gate does not do this.
    ///
    /// # Errors
    ///
    /// Fails if a table is missing or the kernel rejects the deletion.
    pub fn uninstall(mut self) -> Result<(), GateError> {
        for table in self.active_tables() {
            self.commit_batch("remove", |batch| batch.delete_table(table))?;
        }
        Ok(())
    }

    fn active_tables(&self) -> Vec<TableFamily> {
        if self.gates_arp {
            vec![TableFamily::Inet, TableFamily::Arp]
        } else {
            vec![TableFamily::Inet]
        }
    }

    /// Creates a table. An existing one is kept if it has the same layout, and replaced otherwise.
    fn ensure_table(&mut self, table: TableFamily) -> Result<(), GateError> {
        let sets = self.list_sets(table)?;
        if sets.iter().any(|name| name == LAYOUT_MARKER_SET_NAME) {
            return Ok(());
        }
        let mut guarded = Vec::new();
        for v6 in [false, true] {
            let name = guarded_set_name(v6);
            if sets.iter().any(|set| set == name) {
                guarded.push((name, self.list_elements(table, name)?));
            }
        }
        self.commit_batch("set up", |batch| {
            if !sets.is_empty() {
                batch.delete_table(table);
            }
            batch.create_table(table);
            for (set, elements) in &guarded {
                let addresses: Vec<IpAddr> = elements.iter().map(|element| element.0).collect();
                for chunk in addresses.chunks(MAX_ELEMENTS_PER_MESSAGE) {
                    batch.add_elements(table, set, chunk, None);
                }
            }
        })
    }

    /// Calls `fill` once per table, and commits all operations as one transaction.
    fn commit_to_all_tables(
        &mut self,
        operation: &'static str,
        mut fill: impl FnMut(&mut NftBatch<'_>, TableFamily),
    ) -> Result<(), GateError> {
        let tables = self.active_tables();
        let result = self.send_batch(|batch| {
            for table in tables {
                fill(batch, table);
            }
        });
        result.map_err(|errno| table_error_from_errno(operation, errno))
    }

    fn commit_batch(
        &mut self,
        operation: &'static str,
        fill: impl FnOnce(&mut NftBatch<'_>),
    ) -> Result<(), GateError> {
        self.send_batch(fill).map_err(|errno| table_error_from_errno(operation, errno))
    }

    fn send_batch(&mut self, fill: impl FnOnce(&mut NftBatch<'_>)) -> Result<(), Errno> {
        let seq = self.socket.next_seq();
        let mut batch = NftBatch::begin(&mut self.socket.request_buffer, seq);
        fill(&mut batch);
        let BatchSequenceNumbers { batch_begin: envelope, first_op, last_op } = batch.finish();
        self.socket.set_last_seq(last_op.wrapping_add(1));
        if last_op == envelope {
            return Ok(()); // The batch is empty.
        }
        self.socket.send_and_await_acks(envelope, first_op, last_op)
    }

    /// Returns an empty list if the table does not exist.
    fn list_sets(&mut self, table: TableFamily) -> Result<Vec<String>, GateError> {
        let mut names = Vec::new();
        let seq = self.socket.next_seq();
        build_dump_request(&mut self.socket.request_buffer, seq, NftOperation::GetSet, table, None);
        let result = self.socket.dump(seq, |message| {
            names.extend(parse_set_name(message.body).map(str::to_owned));
        });
        match result {
            Ok(()) | Err(Errno::ENOENT) => Ok(names),
            Err(errno) => Err(errno_mapper("list the sets")(errno)),
        }
    }

    fn list_elements(
        &mut self,
        table: TableFamily,
        set: &str,
    ) -> Result<Vec<(IpAddr, Option<Duration>)>, GateError> {
        let mut elements = Vec::new();
        let seq = self.socket.next_seq();
        build_dump_request(
            &mut self.socket.request_buffer,
            seq,
            NftOperation::GetElements,
            table,
            Some(set),
        );
        let result =
            self.socket.dump(seq, |message| elements.extend(parse_set_elements(message.body)));
        result.map_err(|errno| table_error_from_errno("read a set", errno))?;
        Ok(elements)
    }

    fn are_rules_intact(&mut self) -> Result<bool, GateError> {
        Ok(self.has_all_rules(TableFamily::Inet)?
            && (!self.gates_arp || self.has_all_rules(TableFamily::Arp)?))
    }

    fn has_all_rules(&mut self, table: TableFamily) -> Result<bool, GateError> {
        let mut count = 0;
        let seq = self.socket.next_seq();
        build_dump_request(
            &mut self.socket.request_buffer,
            seq,
            NftOperation::GetRule,
            table,
            None,
        );
        let result = self.socket.dump(seq, |_| count += 1);
        result.map_err(|errno| table_error_from_errno("read the rules", errno))?;
        Ok(count == expected_rule_count(table))
    }
}

/// ARP carries IPv4 only.
fn table_supports_address(table: TableFamily, address: IpAddr) -> bool {
    table == TableFamily::Inet || address.is_ipv4()
}
