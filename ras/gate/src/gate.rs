//! The gate: which service addresses are guarded, and until when each is open.

pub(crate) mod repair;

use crate::clock::{Deadline, JumpDetector};
use crate::intent::Intents;
use crate::limits::{MAX_ADDRESSES, MAX_ELEMENTS, MAX_OPEN, MIN_OPEN, UNTIL_SHUT};
use crate::nl::{Family, Socket};
use crate::ruleset::{
    Batch, Op, PROBE, Table, ask, elements_in, marker, refused_set, rule_count, set_in, set_name,
};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use thiserror::Error;

/// Why the gate could not do as asked, and what that leaves unprotected.
#[derive(Debug, Error)]
pub enum GateError {
    /// Not allowed to change the rules of this network namespace.
    #[error(
        "not permitted to set nftables rules: the service address is not gated by the kernel \
         (layer L1 is missing); run with CAP_NET_ADMIN"
    )]
    NotPermitted,
    /// The kernel has no nf_tables.
    #[error(
        "this kernel has no nf_tables ({0}): the service address is not gated by the kernel \
         (layer L1 is missing); load nf_tables or rely on the guard and say so in status"
    )]
    Unsupported(Errno),
    /// The table was removed or changed by somebody else.
    #[error(
        "table inet tierce is gone or damaged: service addresses are NOT gated now; find what \
         flushed the rules (nft flush ruleset, a firewall reload), then open the gate again"
    )]
    TableGone,
    /// The lease has too little time left to open the gate.
    #[error("only {0:?} left of the lease: not opened; a kernel timeout cannot be that short")]
    TooLate(Duration),
    /// The lease reaches too far to be one.
    #[error("a lease of {0:?} is not believable: not opened")]
    TooLong(Duration),
    /// The machine was suspended, and so were the kernel's timeouts.
    #[error(
        "the clocks jumped by {0:?} (the machine slept): every address was shut; renew only after \
         the lease has been confirmed anew"
    )]
    ClockJumped(Duration),
    /// An address that was not given to `protect`.
    #[error("{0} is not guarded: protect it first")]
    NotGuarded(IpAddr),
    /// More addresses than one node may have.
    #[error("{MAX_ADDRESSES} addresses are guarded already: {0} is not")]
    TooMany(IpAddr),
    /// Another failure of the kernel.
    #[error("nf_tables, {step}: {errno}; open addresses shut when their time is up")]
    Kernel {
        /// Which step.
        step: &'static str,
        /// What the kernel said.
        errno: Errno,
    },
}

fn at(step: &'static str) -> impl Fn(Errno) -> GateError {
    move |errno| match errno {
        Errno::EPERM | Errno::EACCES => GateError::NotPermitted,
        Errno::EOPNOTSUPP | Errno::EPROTONOSUPPORT | Errno::EAFNOSUPPORT => {
            GateError::Unsupported(errno)
        }
        errno => GateError::Kernel { step, errno },
    }
}

/// What is gated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Scope {
    /// Incoming, forwarded and outgoing traffic, translated or not. This also drops forwarded
    /// traffic to a guarded address, so do not use it on a node that routes to the other holder.
    #[default]
    Everything,
    /// Only traffic that this host receives or sends. Forwarded traffic passes.
    HostOnly,
}

/// How an open address is renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Renewal {
    /// As the self-test finds.
    #[default]
    Auto,
    /// One message: the kernel moves the expiry of the element (Linux 6.12 and later).
    Update,
    /// For older kernels: delete and add in one transaction. This leaves no gap either.
    Replace,
}

/// What a client of a shut address gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WhenShut {
    /// No reply. The client retries, and the next holder answers.
    #[default]
    Drop,
    /// A TCP reset or an ICMP error. The client fails at once and can try elsewhere. But a packet
    /// that arrives here on a stale route ends its connection, even one with the new holder.
    Reject,
}

/// Choices for [`Gate::open`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Options {
    /// What is gated.
    pub scope: Scope,
    /// How addresses are renewed.
    pub renewal: Renewal,
}

/// What [`Gate::self_test`] found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelfTest {
    /// The kernel moves the expiry of an existing element.
    pub update_in_place: bool,
    /// ARP is gated as well.
    pub arp: bool,
    /// Every rule stands.
    pub rules: bool,
}

/// One guarded address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guarded {
    /// Which.
    pub address: IpAddr,
    /// How long it stays open if nobody renews it, as the kernel says; `None`: shut.
    pub remaining: Option<Duration>,
}

/// What [`Gate::look`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// Every rule stands.
    pub rules: bool,
    /// The guarded addresses.
    pub addresses: Vec<Guarded>,
}

/// The gate of the network namespace in which it was opened.
#[derive(Debug)]
pub struct Gate {
    socket: Socket,
    scope: Scope,
    arp: bool,
    update: bool,
    /// The guarded addresses. True if an element was added and has not been removed.
    addresses: BTreeMap<IpAddr, bool>,
    clocks: JumpDetector,
    intents: Option<Intents>,
}

impl Gate {
    /// Creates the table, or adopts one that an earlier process left. Its guarded addresses stay
    /// guarded, and its open ones stay open until they expire.
    pub fn open(options: Options) -> Result<Self, GateError> {
        Self::set_up(Self::connect(options.scope, None)?, options.renewal)
    }

    /// The same with default options. Each change is recorded in `intents`, so that any process can
    /// repair the gate. A change that finds the tables missing repairs them first.
    pub fn open_recorded(intents: Intents) -> Result<Self, GateError> {
        let mut gate = Self::connect(Scope::default(), Some(intents))?;
        // The set-up reports a lasting error, or replaces the table that has caused it.
        let _ = gate.repair();
        Self::set_up(gate, Renewal::Auto)
    }

    fn set_up(mut gate: Self, renewal: Renewal) -> Result<Self, GateError> {
        gate.lay_out(Table::Inet)?;
        gate.arp = match gate.lay_out(Table::Arp) {
            Ok(()) => true,
            Err(GateError::Unsupported(_) | GateError::TableGone) => false,
            Err(other) => return Err(other),
        };
        for guarded in gate.state()? {
            gate.addresses.insert(guarded.address, guarded.remaining.is_some());
        }
        let found = gate.self_test()?;
        if !found.rules {
            return Err(GateError::TableGone);
        }
        gate.update = match renewal {
            Renewal::Auto => found.update_in_place,
            Renewal::Update => true,
            Renewal::Replace => false,
        };
        Ok(gate)
    }

    /// Reads the gate's state from the kernel. It changes nothing and runs no self-test. Returns
    /// `None` if no gate was ever set up.
    pub fn look() -> Result<Option<Standing>, GateError> {
        let mut gate = Self::connect(Scope::default(), None)?;
        let sets = gate.sets(Table::Inet)?;
        let laid_out = |scope: &Scope| sets.iter().any(|name| name == marker(Table::Inet, *scope));
        let scope = [Scope::Everything, Scope::HostOnly].into_iter().find(laid_out);
        let Some(scope) = scope else { return Ok(None) };
        gate.scope = scope;
        // A kernel that cannot gate ARP has no such table. If the table exists, it must be
        // complete.
        gate.arp = gate.sets(Table::Arp).is_ok_and(|sets| !sets.is_empty());
        Ok(Some(Standing { rules: gate.rules_stand()?, addresses: gate.state()? }))
    }

    fn connect(scope: Scope, intents: Option<Intents>) -> Result<Self, GateError> {
        Ok(Self {
            socket: Socket::open(Family::Netfilter).map_err(at("socket"))?,
            scope,
            arp: true,
            update: false,
            addresses: BTreeMap::new(),
            clocks: JumpDetector::new(),
            intents,
        })
    }

    /// Puts an address under guard: shut until renewed.
    pub fn protect(&mut self, address: IpAddr) -> Result<(), GateError> {
        if !self.addresses.contains_key(&address) {
            if self.addresses.len() >= MAX_ADDRESSES {
                return Err(GateError::TooMany(address));
            }
            self.with_repair(|gate| gate.add_guarded(address))?;
            self.addresses.insert(address, false);
        }
        self.record(&[address], |_| {});
        Ok(())
    }

    fn add_guarded(&mut self, address: IpAddr) -> Result<(), GateError> {
        self.everywhere("protect", |batch, table| {
            if belongs(table, address) {
                batch.add(table, set_name(false, address.is_ipv6()), &[address], None);
            }
        })
    }

    /// Sets what clients get while the address is shut. The default, also in a new table, is no
    /// reply.
    pub fn when_shut(&mut self, address: IpAddr, what: WhenShut) -> Result<(), GateError> {
        if !self.addresses.contains_key(&address) {
            return Err(GateError::NotGuarded(address));
        }
        let set = refused_set(address.is_ipv6());
        if what == WhenShut::Reject {
            self.with_repair(|gate| {
                gate.one("refuse", |batch| batch.add(Table::Inet, set, &[address], None))
            })?;
            self.record(&[address], |intent| intent.rejects = true);
            return Ok(());
        }
        let has_changed = self.record(&[address], |intent| intent.rejects = false);
        self.delete_from(Table::Inet, set, address, has_changed)
    }

    /// Stops guarding the address. Its traffic then passes, whoever holds the ticket.
    pub fn unprotect(&mut self, address: IpAddr) -> Result<(), GateError> {
        if !self.addresses.contains_key(&address) {
            return Ok(());
        }
        self.shut(address)?;
        self.when_shut(address, WhenShut::Drop)?;
        if let Some(intents) = &self.intents {
            intents.remove(address);
        }
        self.delete_element(set_name(false, address.is_ipv6()), address, self.intents.is_some())?;
        self.addresses.remove(&address);
        Ok(())
    }

    /// Opens an address, or keeps it open, until the deadline of the lease.
    pub fn renew(&mut self, address: IpAddr, deadline: Deadline) -> Result<(), GateError> {
        self.renew_many(&[address], deadline)
    }

    /// Opens or keeps open several addresses in one transaction: the common path of a renewal.
    pub fn renew_many(
        &mut self,
        addresses: &[IpAddr],
        deadline: Deadline,
    ) -> Result<(), GateError> {
        if let Some(jump) = self.clocks.jumped() {
            self.shut_all()?; // jump-shuts: first shut, then ask
            return Err(GateError::ClockJumped(jump));
        }
        let left = deadline.remaining();
        if left < MIN_OPEN {
            return Err(GateError::TooLate(left));
        }
        if left > MAX_OPEN {
            return Err(GateError::TooLong(left));
        }
        self.renew_all(addresses, deadline)
    }

    /// Opens addresses until they are shut explicitly; the kernel does not shut them. This is for
    /// holders without a lease, which somebody else stops when the ticket goes.
    pub fn open_until_shut(&mut self, addresses: &[IpAddr]) -> Result<(), GateError> {
        self.renew_all(addresses, Deadline::after(UNTIL_SHUT))
    }

    fn renew_all(&mut self, addresses: &[IpAddr], deadline: Deadline) -> Result<(), GateError> {
        let missing = addresses.iter().find(|address| !self.addresses.contains_key(address));
        if let Some(missing) = missing {
            return Err(GateError::NotGuarded(*missing));
        }
        // An intent never allows more than the kernel is known to allow.
        self.record(addresses, |intent| intent.open_until = intent.open_until.min(deadline));
        for chunk in addresses.chunks(MAX_ELEMENTS) {
            match self.renew_chunk(chunk, deadline) {
                Err(GateError::TableGone) => {
                    self.repair()?;
                    self.renew_chunk(chunk, deadline)?;
                    // The repair has missed an address whose intent could not be written.
                    chunk.iter().try_for_each(|address| self.add_guarded(*address))?;
                }
                result => result?,
            }
        }
        self.record(addresses, |intent| intent.open_until = deadline);
        Ok(())
    }

    fn renew_chunk(&mut self, addresses: &[IpAddr], deadline: Deadline) -> Result<(), GateError> {
        let known = |address: &IpAddr| self.addresses.get(address) == Some(&true);
        let replace = !self.update && addresses.iter().any(known);
        let result = self.add_open(addresses, deadline, replace);
        let result = match result {
            // An element that we wanted to replace has expired, so there is nothing to delete.
            Err(GateError::TableGone) if replace => {
                for address in addresses {
                    self.delete_element(set_name(true, address.is_ipv6()), *address, false)?;
                    self.addresses.insert(*address, false);
                }
                self.add_open(addresses, deadline, false)
            }
            other => other,
        };
        result?;
        for address in addresses {
            self.addresses.insert(*address, true);
        }
        Ok(())
    }

    fn add_open(
        &mut self,
        addresses: &[IpAddr],
        deadline: Deadline,
        replace: bool,
    ) -> Result<(), GateError> {
        // never-longer: read last, rounded down.
        let left = deadline.remaining();
        if left < MIN_OPEN {
            return Err(GateError::TooLate(left));
        }
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.iter().partition(|a| a.is_ipv4());
        let held = |list: &[IpAddr]| -> Vec<IpAddr> {
            let held = |a: &&IpAddr| replace && self.addresses.get(a) == Some(&true);
            list.iter().filter(held).copied().collect()
        };
        let work = [(false, held(&v4), v4), (true, held(&v6), v6)];
        self.everywhere("renew", |batch, table| {
            for (is_v6, old, list) in &work {
                if list.is_empty() || (*is_v6 && table == Table::Arp) {
                    continue;
                }
                let set = set_name(true, *is_v6);
                if !old.is_empty() {
                    batch.delete(table, set, old);
                }
                batch.add(table, set, list, Some(left));
            }
        })
    }

    /// Shuts an address now. It is no error if it is already shut.
    pub fn shut(&mut self, address: IpAddr) -> Result<(), GateError> {
        if !self.addresses.contains_key(&address) {
            return Err(GateError::NotGuarded(address));
        }
        let has_changed = self.record(&[address], |intent| intent.open_until = Deadline(0));
        self.delete_element(set_name(true, address.is_ipv6()), address, has_changed)?;
        self.addresses.insert(address, false);
        Ok(())
    }

    /// One batch per table: an element that has expired in one must not keep the other open.
    fn delete_element(
        &mut self,
        set: &str,
        address: IpAddr,
        was_intended: bool,
    ) -> Result<(), GateError> {
        let mut tables = self.tables().into_iter().filter(|table| belongs(*table, address));
        tables.try_for_each(|table| self.delete_from(table, set, address, was_intended))
    }

    /// `was_intended`: a repair that has read the old intent may be about to add the element.
    fn delete_from(
        &mut self,
        table: Table,
        set: &str,
        address: IpAddr,
        was_intended: bool,
    ) -> Result<(), GateError> {
        match self.transaction(|batch| batch.delete(table, set, &[address])) {
            Err(Errno::ENOENT) if was_intended => {
                self.advance_generation()?;
                self.delete_from(table, set, address, false)
            }
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(errno) => Err(at("shut")(errno)),
        }
    }

    /// Shuts every guarded address now; tries all, and returns the first failure.
    pub fn shut_all(&mut self) -> Result<(), GateError> {
        let all: Vec<IpAddr> = self.addresses.keys().copied().collect();
        let mut result = Ok(());
        for address in all {
            let one = self.shut(address);
            result = result.and(one);
        }
        result
    }

    /// Every guarded address, with the remaining time that the kernel reports.
    pub fn state(&mut self) -> Result<Vec<Guarded>, GateError> {
        let mut found = BTreeMap::new();
        for v6 in [false, true] {
            for (address, _) in self.elements(Table::Inet, set_name(false, v6))? {
                found.insert(address, None);
            }
            for (address, left) in self.elements(Table::Inet, set_name(true, v6))? {
                if let Some(entry) = found.get_mut(&address) {
                    *entry = left;
                }
            }
        }
        Ok(found.into_iter().map(|(address, remaining)| Guarded { address, remaining }).collect())
    }

    /// Checks that every rule is in place, and uses a test set to see how the kernel renews.
    pub fn self_test(&mut self) -> Result<SelfTest, GateError> {
        let rules = self.rules_stand()?;
        let probe = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)); // documentation range, RFC 5737
        let (long, short) = (Duration::from_mins(1), Duration::from_secs(30));
        for left in [long, short] {
            self.one("self-test", |batch| {
                batch.add(Table::Inet, PROBE, &[probe], Some(left));
            })?;
        }
        let left = self.elements(Table::Inet, PROBE)?.into_iter().find(|e| e.0 == probe);
        let update_in_place =
            left.is_some_and(|(_, left)| left.is_some_and(|left| left <= short && left > MIN_OPEN));
        self.one("self-test", |batch| batch.delete(Table::Inet, PROBE, &[probe]))?;
        Ok(SelfTest { update_in_place, arp: self.arp, rules })
    }

    /// Removes the tables: nothing is guarded any more. Dropping the gate does not do this.
    pub fn remove(mut self) -> Result<(), GateError> {
        for table in self.tables() {
            self.one("remove", |batch| batch.delete_table(table))?;
        }
        Ok(())
    }

    // ---- messages -----------------------------------------------------------------------------

    fn tables(&self) -> Vec<Table> {
        if self.arp { vec![Table::Inet, Table::Arp] } else { vec![Table::Inet] }
    }

    /// Creates a table. An existing one is kept if it has the same layout, and replaced otherwise.
    fn lay_out(&mut self, table: Table) -> Result<(), GateError> {
        let sets = self.sets(table)?;
        if sets.iter().any(|name| name == marker(table, self.scope)) {
            return Ok(());
        }
        let mut guarded = Vec::new();
        for v6 in [false, true] {
            let name = set_name(false, v6);
            if sets.iter().any(|set| set == name) {
                guarded.push((name, self.elements(table, name)?));
            }
        }
        let scope = self.scope;
        self.one("set up", |batch| {
            if !sets.is_empty() {
                batch.delete_table(table);
            }
            batch.create(table, scope);
            for (set, elements) in &guarded {
                let addresses: Vec<IpAddr> = elements.iter().map(|element| element.0).collect();
                for chunk in addresses.chunks(MAX_ELEMENTS) {
                    batch.add(table, set, chunk, None);
                }
            }
        })
    }

    /// One transaction over all tables.
    fn everywhere(
        &mut self,
        step: &'static str,
        mut fill: impl FnMut(&mut Batch<'_>, Table),
    ) -> Result<(), GateError> {
        let tables = self.tables();
        let result = self.transaction(|batch| {
            for table in tables {
                fill(batch, table);
            }
        });
        result.map_err(|errno| gone_or(step, errno))
    }

    /// One transaction in one table.
    fn one(
        &mut self,
        step: &'static str,
        fill: impl FnOnce(&mut Batch<'_>),
    ) -> Result<(), GateError> {
        self.transaction(fill).map_err(|errno| gone_or(step, errno))
    }

    fn transaction(&mut self, fill: impl FnOnce(&mut Batch<'_>)) -> Result<(), Errno> {
        let seq = self.socket.next_seq();
        let mut batch = Batch::begin(&mut self.socket.out, seq);
        fill(&mut batch);
        let (outer, first, last) = batch.end();
        self.socket.used_up_to(last.wrapping_add(1));
        if last == outer {
            return Ok(()); // nothing to do
        }
        self.socket.transact(outer, first, last)
    }

    /// Names of the sets of a table; none where there is no table.
    fn sets(&mut self, table: Table) -> Result<Vec<String>, GateError> {
        let mut names = Vec::new();
        let seq = self.socket.next_seq();
        ask(&mut self.socket.out, seq, Op::GetSet, table, None);
        let result = self.socket.dump(seq, |message| {
            names.extend(set_in(message.body).map(str::to_owned));
        });
        match result {
            Ok(()) | Err(Errno::ENOENT) => Ok(names),
            Err(errno) => Err(at("look at the table")(errno)),
        }
    }

    fn elements(
        &mut self,
        table: Table,
        set: &str,
    ) -> Result<Vec<(IpAddr, Option<Duration>)>, GateError> {
        let mut found = Vec::new();
        let seq = self.socket.next_seq();
        ask(&mut self.socket.out, seq, Op::GetElements, table, Some(set));
        let result = self.socket.dump(seq, |message| found.extend(elements_in(message.body)));
        result.map_err(|errno| gone_or("read a set", errno))?;
        Ok(found)
    }

    fn rules_stand(&mut self) -> Result<bool, GateError> {
        Ok(self.has_rules(Table::Inet)? && (!self.arp || self.has_rules(Table::Arp)?))
    }

    fn has_rules(&mut self, table: Table) -> Result<bool, GateError> {
        let mut count = 0;
        let seq = self.socket.next_seq();
        ask(&mut self.socket.out, seq, Op::GetRule, table, None);
        let result = self.socket.dump(seq, |_| count += 1);
        result.map_err(|errno| gone_or("read the rules", errno))?;
        Ok(count == rule_count(table, self.scope))
    }
}

/// ARP carries IPv4 only.
fn belongs(table: Table, address: IpAddr) -> bool {
    table == Table::Inet || address.is_ipv4()
}

/// The request names only our own objects. So if one is missing, somebody has removed it.
fn gone_or(step: &'static str, errno: Errno) -> GateError {
    if errno == Errno::ENOENT { GateError::TableGone } else { at(step)(errno) }
}

/// What came of [`try_out`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trial {
    /// What the kernel can do.
    pub found: SelfTest,
    /// How long after the end of its lease an address was shut, by the kernel alone.
    pub late: Duration,
}

/// Tests a whole lease in a separate network namespace, without touching this host's network. This
/// shows in advance that this kernel shuts the gate.
pub fn try_out() -> Result<Trial, GateError> {
    const LEASE: Duration = Duration::from_millis(100);
    const PATIENCE: Duration = Duration::from_secs(1);
    let trial = || {
        unshare(CloneFlags::CLONE_NEWNET).map_err(at("a network to try it in"))?;
        let mut gate = Gate::open(Options::default())?;
        let found = gate.self_test()?;
        let address = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
        gate.protect(address)?;
        let end = Deadline::after(LEASE);
        gate.renew(address, end)?;
        loop {
            let open = gate.state()?.iter().any(|guarded| guarded.remaining.is_some());
            let late =
                Duration::from_nanos(Deadline::after(Duration::ZERO).0.saturating_sub(end.0));
            if !open || late > PATIENCE {
                return Ok(Trial { found, late });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    // The namespace belongs to a thread, and ends with it.
    let thread = std::thread::Builder::new().name("gate-trial".to_owned()).spawn(trial);
    let thread =
        thread.map_err(|e| at("a thread")(Errno::from_raw(e.raw_os_error().unwrap_or(0))))?;
    thread.join().unwrap_or(Err(GateError::TableGone))
}
