//! The ruleset in the kernel, as nf_tables messages: two tables with their sets, chains and rules.
//!
//! ```text
//! table inet tierce {                        table arp tierce {
//!   set guarded4, guarded6                     set guarded4
//!   set open4, open6 { flags timeout }         set open4 { flags timeout }
//!   set refused4, refused6
//!   chain ... { A @guarded A != @open drop }   chain output { likewise }
//! }                                          }
//! ```
//! A is the destination of incoming packets and the source of outgoing ones. Two rules before each
//! drop handle the addresses in `refused`. One sends the client a TCP reset or an ICMP error. The
//! other lets that reply out, although its source address is shut.
//!
//! The first hook comes before connection tracking and address translation, and the last hook after
//! them. So a translated flow is gated by the address on the wire. Attribute numbers are those of
//! `linux/netfilter/nf_tables.h`.

use crate::gate::Scope;
use crate::nl::{ACK, CREATE, DUMP, Messages, REQUEST, attr, attrs};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// Name of the tables.
pub(crate) const TABLE: &str = "tierce";
/// A set that exists to be tried out.
pub(crate) const PROBE: &str = "probe";

const SUBSYSTEM: u16 = 10 << 8;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// Requests, by their number within the subsystem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum Op {
    NewTable = 0,
    DelTable = 2,
    NewChain = 3,
    NewRule = 6,
    GetRule = 7,
    DelRule = 8,
    NewSet = 9,
    GetSet = 10,
    NewElements = 12,
    GetElements = 13,
    DelElements = 14,
    GetGeneration = 16,
}

/// Which table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    Inet = 1,
    Arp = 3,
}

/// Which end of a packet is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Source,
    Destination,
}

/// The set that holds guarded or open addresses of this family.
pub(crate) fn set_name(open: bool, v6: bool) -> &'static str {
    match (open, v6) {
        (false, false) => "guarded4",
        (false, true) => "guarded6",
        (true, false) => "open4",
        (true, true) => "open6",
    }
}

/// The set of addresses whose clients get a rejection while they are shut.
pub(crate) fn refused_set(v6: bool) -> &'static str {
    if v6 { "refused6" } else { "refused4" }
}

/// The name of the set whose presence shows that this layout is completely installed.
pub(crate) fn marker(table: Table, scope: Scope) -> &'static str {
    match (table, scope) {
        (Table::Inet, Scope::Everything) => "layout2-everything",
        (Table::Inet, Scope::HostOnly) => "layout2-host",
        (Table::Arp, _) => "layout3",
    }
}

/// Writes batches and counts their operations.
pub(crate) struct Batch<'a> {
    out: &'a mut Messages,
    /// The sequence number of the envelope. The operations have the following numbers.
    pub(crate) outer: u32,
    /// Of the last operation so far.
    pub(crate) last: u32,
}

impl<'a> Batch<'a> {
    pub(crate) fn begin(out: &'a mut Messages, seq: u32) -> Self {
        out.clear();
        out.begin(BATCH_BEGIN, REQUEST, seq, &[0, 0, 0, 10]);
        Self { out, outer: seq, last: seq }
    }

    /// Makes the batch fail with `ERESTART` in any other generation. It precedes the operations.
    pub(crate) fn require_generation(&mut self, generation: u32) {
        self.out.be32(1, generation);
    }

    /// Ends the batch; returns the sequence numbers of envelope, first and last operation.
    pub(crate) fn end(self) -> (u32, u32, u32) {
        let end = self.last.wrapping_add(1);
        self.out.begin(BATCH_END, REQUEST, end, &[0, 0, 0, 10]);
        (self.outer, self.outer.wrapping_add(1), self.last)
    }

    fn op(&mut self, op: Op, flags: u16, table: Table) {
        self.last = self.last.wrapping_add(1);
        let head = [table as u8, 0, 0, 0];
        self.out.begin(SUBSYSTEM | op as u16, REQUEST | ACK | flags, self.last, &head);
    }

    pub(crate) fn delete_table(&mut self, table: Table) {
        self.op(Op::DelTable, 0, table);
        self.out.text(1, TABLE);
    }

    /// Creates everything in one table. It replaces existing rules, and keeps existing elements.
    pub(crate) fn create(&mut self, table: Table, scope: Scope) {
        self.op(Op::NewTable, CREATE, table);
        self.out.text(1, TABLE);
        self.op(Op::DelRule, 0, table);
        self.out.text(1, TABLE);
        let families: &[bool] = if table == Table::Inet { &[false, true] } else { &[false] };
        let mut id = 0;
        for v6 in families {
            for open in [false, true] {
                id += 1;
                self.set(table, set_name(open, *v6), id, *v6, open);
            }
            if table == Table::Inet {
                id += 1;
                self.set(table, refused_set(*v6), id, *v6, false);
            }
        }
        if table == Table::Inet {
            self.set(table, PROBE, id + 1, false, true);
        }
        for (name, hook, priority, end) in chains(table, scope) {
            self.chain(table, name, *hook, *priority);
            for v6 in families {
                for fate in fates(table, *end) {
                    self.rule(table, name, *v6, *end, *fate);
                }
            }
        }
        self.set(table, marker(table, scope), id + 2, false, false);
    }

    fn set(&mut self, table: Table, name: &str, id: u32, v6: bool, timeout: bool) {
        let (key_type, len) = if v6 { (8, 16) } else { (7, 4) }; // as the nft tool shows them
        self.op(Op::NewSet, CREATE, table);
        self.out.text(1, TABLE);
        self.out.text(2, name);
        self.out.be32(3, if timeout { 0x10 } else { 0 });
        self.out.be32(4, key_type);
        self.out.be32(5, len);
        self.out.be32(10, id);
        if timeout {
            // An element added by hand without a timeout must not stay for ever either.
            self.out.be64(11, 1000);
        }
    }

    fn chain(&mut self, table: Table, name: &str, hook: u32, priority: i32) {
        self.op(Op::NewChain, CREATE, table);
        self.out.text(1, TABLE);
        self.out.text(3, name);
        self.out.nest(4, |out| {
            out.be32(1, hook);
            out.attr(2, &priority.to_be_bytes());
        });
        self.out.be32(5, 1); // accept: only what the rules name is dropped
        self.out.text(7, "filter");
    }

    /// `A @guarded A != @open counter drop`, or what comes before it, for one family.
    fn rule(&mut self, table: Table, chain: &str, v6: bool, end: End, fate: Fate) {
        self.op(Op::NewRule, CREATE | 0x800, table); // 0x800: append
        self.out.text(1, TABLE);
        self.out.text(2, chain);
        self.out.nest(4, |out| {
            if table == Table::Inet {
                meta(out, 15); // nfproto
                compare(out, EQUAL, if v6 { 10 } else { 2 });
            }
            let (offset, len) = field(table, v6, end);
            payload(out, NETWORK, offset, len);
            let first = if fate == Fate::Drop { set_name(false, v6) } else { refused_set(v6) };
            for (set, inverted) in [(first, 0), (set_name(true, v6), 1)] {
                expression(out, "lookup", |out| {
                    out.text(1, set);
                    out.be32(2, 1);
                    out.be32(5, inverted);
                });
            }
            fate.write(out, v6);
        });
    }

    /// Adds or renews elements; `timeout` for sets that have one.
    pub(crate) fn add(
        &mut self,
        table: Table,
        set: &str,
        addresses: &[IpAddr],
        timeout: Option<Duration>,
    ) {
        self.elements(Op::NewElements, CREATE, table, set, addresses, timeout);
    }

    pub(crate) fn delete(&mut self, table: Table, set: &str, addresses: &[IpAddr]) {
        self.elements(Op::DelElements, 0, table, set, addresses, None);
    }

    fn elements(
        &mut self,
        op: Op,
        flags: u16,
        table: Table,
        set: &str,
        addresses: &[IpAddr],
        timeout: Option<Duration>,
    ) {
        self.op(op, flags, table);
        self.out.text(1, TABLE);
        self.out.text(2, set);
        self.out.nest(3, |out| {
            for address in addresses {
                out.nest(1, |out| {
                    out.nest(1, |out| key(out, *address));
                    if let Some(timeout) = timeout {
                        let ms = timeout.as_millis() as u64;
                        assert!(ms > 0, "a timeout of zero would be one without end");
                        out.be64(4, ms);
                        out.be64(5, ms);
                    }
                });
            }
        });
    }
}

/// Changes the ruleset's generation and nothing else, also while the gate's tables are missing.
pub(crate) fn touch(batch: &mut Batch<'_>) {
    for (op, flags) in [(Op::NewTable, CREATE), (Op::DelTable, 0)] {
        batch.op(op, flags, Table::Inet);
        batch.out.text(1, "tierce-touch");
    }
}

fn key(out: &mut Messages, address: IpAddr) {
    match address {
        IpAddr::V4(address) => out.attr(1, &address.octets()),
        IpAddr::V6(address) => out.attr(1, &address.octets()),
    }
}

fn expression(out: &mut Messages, name: &str, fill: impl FnOnce(&mut Messages)) {
    out.nest(1, |out| {
        out.text(1, name);
        out.nest(2, fill);
    });
}

// ---- expressions ------------------------------------------------------------------------------

/// Headers that a payload is taken from.
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;
/// Comparisons.
const EQUAL: u32 = 0;
const DIFFERENT: u32 = 1;
const TCP: u8 = 6;

fn meta(out: &mut Messages, key: u32) {
    expression(out, "meta", |out| {
        out.be32(1, 1);
        out.be32(2, key);
    });
}

fn payload(out: &mut Messages, header: u32, offset: u32, len: u32) {
    expression(out, "payload", |out| {
        out.be32(1, 1);
        out.be32(2, header);
        out.be32(3, offset);
        out.be32(4, len);
    });
}

fn compare(out: &mut Messages, how: u32, value: u8) {
    expression(out, "cmp", |out| {
        out.be32(1, 1);
        out.be32(2, how);
        out.nest(3, |out| out.attr(1, &[value]));
    });
}

fn verdict(out: &mut Messages, code: u32) {
    expression(out, "counter", |_| {});
    expression(out, "immediate", |out| {
        out.be32(1, 0); // the verdict
        out.nest(2, |out| out.nest(2, |out| out.be32(1, code)));
    });
}

/// What becomes of a packet of a shut address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Drop,
    /// A TCP reset to who sent it.
    Reset,
    /// An ICMP error, "administratively prohibited", goes to the sender.
    Prohibited,
    /// A TCP reset passes: it carries nothing of the service.
    LetReset,
    /// So does an ICMP "destination unreachable".
    LetUnreachable,
}

impl Fate {
    fn write(self, out: &mut Messages, v6: bool) {
        match self {
            Self::Drop => verdict(out, 0),
            Self::Reset => {
                meta(out, 16); // l4proto
                compare(out, EQUAL, TCP);
                expression(out, "counter", |_| {});
                expression(out, "reject", |out| out.be32(1, 1));
            }
            Self::Prohibited => {
                expression(out, "counter", |_| {});
                expression(out, "reject", |out| {
                    out.be32(1, 2); // of the packet's own family
                    out.attr(2, &[3]);
                });
            }
            Self::LetReset => {
                meta(out, 16);
                compare(out, EQUAL, TCP);
                payload(out, TRANSPORT, 13, 1); // the flags
                expression(out, "bitwise", |out| {
                    out.be32(1, 1);
                    out.be32(2, 1);
                    out.be32(3, 1);
                    out.nest(4, |out| out.attr(1, &[4])); // RST
                    out.nest(5, |out| out.attr(1, &[0]));
                });
                compare(out, DIFFERENT, 0);
                verdict(out, 1);
            }
            Self::LetUnreachable => {
                meta(out, 16);
                compare(out, EQUAL, if v6 { 58 } else { 1 });
                payload(out, TRANSPORT, 0, 1); // the type
                compare(out, EQUAL, if v6 { 1 } else { 3 });
                verdict(out, 1);
            }
        }
    }
}

/// The rules of a chain, in their order.
fn fates(table: Table, end: End) -> &'static [Fate] {
    match (table, end) {
        (Table::Arp, _) => &[Fate::Drop],
        (Table::Inet, End::Destination) => &[Fate::Reset, Fate::Prohibited, Fate::Drop],
        (Table::Inet, End::Source) => &[Fate::LetReset, Fate::LetUnreachable, Fate::Drop],
    }
}

type Chain = (&'static str, u32, i32, End);

fn chains(table: Table, scope: Scope) -> &'static [Chain] {
    match (table, scope) {
        // Incoming and forwarded packets before translation, outgoing ones before and after it.
        (Table::Inet, Scope::Everything) => &[
            ("prerouting", 0, -300, End::Destination),
            ("output", 3, -300, End::Source),
            ("postrouting", 4, 300, End::Source),
        ],
        (Table::Inet, Scope::HostOnly) => {
            &[("input", 1, -300, End::Destination), ("output", 3, -300, End::Source)]
        }
        // ARP may come in: a standby must hear the gratuitous ARP of the new holder.
        (Table::Arp, _) => &[("output", 1, -300, End::Source)],
    }
}

/// Offset and length of an address in its header.
fn field(table: Table, v6: bool, end: End) -> (u32, u32) {
    match (table, v6, end) {
        (Table::Inet, false, End::Source) => (12, 4),
        (Table::Inet, false, End::Destination) => (16, 4),
        (Table::Inet, true, End::Source) => (8, 16),
        (Table::Inet, true, End::Destination) => (24, 16),
        (Table::Arp, _, End::Source) => (14, 4), // sender address of Ethernet and IPv4
        (Table::Arp, _, End::Destination) => (24, 4),
    }
}

/// How many rules a complete table has.
pub(crate) fn rule_count(table: Table, scope: Scope) -> usize {
    let families = if table == Table::Inet { 2 } else { 1 };
    chains(table, scope).iter().map(|chain| fates(table, chain.3).len() * families).sum()
}

// ---- asking -----------------------------------------------------------------------------------

/// Writes a request for everything of a kind in one table, or in one set of it.
pub(crate) fn ask(out: &mut Messages, seq: u32, op: Op, table: Table, set: Option<&str>) {
    out.clear();
    out.begin(SUBSYSTEM | op as u16, REQUEST | DUMP, seq, &[table as u8, 0, 0, 0]);
    out.text(1, TABLE);
    if let Some(set) = set {
        out.text(2, set);
    }
}

/// Writes a request for the ruleset's generation, which each transaction advances.
pub(crate) fn ask_generation(out: &mut Messages, seq: u32) {
    out.clear();
    out.begin(SUBSYSTEM | Op::GetGeneration as u16, REQUEST | ACK, seq, &[0; 4]);
}

/// The number in an answer to [`Op::GetGeneration`].
pub(crate) fn generation_in(body: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(attr(body.get(4..)?, 1)?.try_into().ok()?))
}

/// The name in an answer to [`Op::GetSet`].
pub(crate) fn set_in(body: &[u8]) -> Option<&str> {
    let name = attr(body.get(4..)?, 2)?;
    std::str::from_utf8(name.strip_suffix(&[0])?).ok()
}

/// Addresses in an answer to [`Op::GetElements`], each with the time until it expires.
pub(crate) fn elements_in(body: &[u8]) -> impl Iterator<Item = (IpAddr, Option<Duration>)> + '_ {
    let list = body.get(4..).and_then(|body| attr(body, 3)).unwrap_or(&[]);
    attrs(list).filter_map(|(_, element)| {
        let key = attr(attr(element, 1)?, 1)?;
        let address = match key.len() {
            4 => IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(key).ok()?)),
            16 => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(key).ok()?)),
            _ => return None,
        };
        let left =
            attr(element, 5).and_then(|left| Some(u64::from_be_bytes(left.try_into().ok()?)));
        Some((address, left.map(Duration::from_millis)))
    })
}
