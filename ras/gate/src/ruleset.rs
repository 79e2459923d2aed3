//! The ruleset in the kernel, as nf_tables messages: two tables with their sets, chains and rules.
//!
//! ```text
//! table inet tierce {                        table arp tierce {
//!   set guarded4, guarded6                     set guarded4
//!   set open4, open6 { flags timeout }         set open4 { flags timeout }
//!   set refused4, refused6
//!   set forwarded4, forwarded6
//!   chain ... { A @guarded A != @open drop }   chain output { likewise }
//! }                                          }
//! ```
//! A is the destination address of incoming packets and the source address of outgoing ones. In the
//! inet table, two rules before each drop handle the addresses in `refused`. For incoming packets,
//! they send the client a TCP reset or an ICMP error. For outgoing packets, they let these replies
//! out, although the source address is shut.
//!
//! The chain `prerouting` runs before all other chains, and `postrouting` after them. So a packet
//! is gated by the address on the wire, however other rules translate it.
//!
//! A packet may pass through with a shut address in `forwarded`, but must neither gain that source
//! nor lose that destination on the way. So one chain tags the packet, and a later one compares the
//! tag with the address and clears it:
//!
//! ```text
//! prerouting ─► others ─► prerouting_end ─► routing ─► forward ─► others ─► postrouting
//!    tag                     compare                     tag                  compare
//! ```
//! The tag is the packet's priority, because other rules overwrite the mark and route by it, and
//! can turn connection tracking off. Routing resets the priority, hence the second round.
//!
//! A new destination before routing can lead to a local container, so that tag must survive rules
//! for traffic classes. It is the packet type "other host", which IP never passes to `prerouting`.
//!
//! Attribute numbers are those of `linux/netfilter/nf_tables.h`.

mod query;

use std::net::IpAddr;
use std::time::Duration;

pub(crate) use self::query::{
    build_dump_request, build_generation_request, parse_ruleset_generation, parse_set_elements,
    parse_set_name,
};
use crate::gate::ShutPolicy;
use crate::netlink::{MessageBuilder, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST};

pub(crate) const TABLE_NAME: &str = "tierce";
pub(crate) const SELF_TEST_SET_NAME: &str = "probe";
/// An empty set, whose name has the version of the rules. It tells a later process whether it may
/// adopt the table. A new version shuts the addresses of a holder that upgrades.
pub(crate) const LAYOUT_MARKER_SET_NAME: &str = "layout5";
/// A bridge uses `i32::MIN` to skip the chains that a packet has passed already.
const FIRST_CHAIN_PRIORITY: i32 = i32::MIN + 1;
/// Connection tracking uses `i32::MAX` to confirm the packets that no chain has dropped.
const LAST_CHAIN_PRIORITY: i32 = i32::MAX - 1;

const NFTABLES_SUBSYSTEM: u16 = 10 << 8;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// The values are the kernel's `NFT_MSG_*` numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum NftOperation {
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

/// The gate has one table per family. The values are the kernel's `NFPROTO_*` numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum TableFamily {
    Inet = 1,
    Arp = 3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressField {
    Source,
    Destination,
}

impl AddressField {
    /// Returns the priority of a packet that had a shut, forwarded address in this field. The
    /// values are arbitrary, but unlikely to name a traffic class.
    fn tag(self) -> u32 {
        match self {
            Self::Source => 0x71ce_1000,
            Self::Destination => 0x71ce_2000,
        }
    }
}

pub(crate) fn guarded_set_name(v6: bool) -> &'static str {
    if v6 { "guarded6" } else { "guarded4" }
}

pub(crate) fn open_set_name(v6: bool) -> &'static str {
    if v6 { "open6" } else { "open4" }
}

fn refused_set_name(v6: bool) -> &'static str {
    if v6 { "refused6" } else { "refused4" }
}

fn forwarded_set_name(v6: bool) -> &'static str {
    if v6 { "forwarded6" } else { "forwarded4" }
}

/// Names the set of the addresses that have `policy`. The default policy has no set.
pub(crate) fn policy_set_name(policy: ShutPolicy, v6: bool) -> Option<&'static str> {
    match policy {
        ShutPolicy::Drop => None,
        ShutPolicy::Reject => Some(refused_set_name(v6)),
        ShutPolicy::Forward => Some(forwarded_set_name(v6)),
    }
}

/// In a batch without operations, `last_op` equals `batch_begin`.
pub(crate) struct BatchSequenceNumbers {
    pub(crate) batch_begin: u32,
    pub(crate) first_op: u32,
    pub(crate) last_op: u32,
}

/// Builds an nf_tables transaction, which the kernel applies atomically.
pub(crate) struct NftBatch<'a> {
    builder: &'a mut MessageBuilder,
    /// The sequence number of the `BATCH_BEGIN` message. The operations get the numbers after it.
    pub(crate) envelope_seq: u32,
    pub(crate) last_seq: u32,
}

impl<'a> NftBatch<'a> {
    pub(crate) fn begin(out: &'a mut MessageBuilder, seq: u32) -> Self {
        out.clear();
        out.start_message(BATCH_BEGIN, NLM_F_REQUEST, seq, &[0, 0, 0, 10]);
        Self { builder: out, envelope_seq: seq, last_seq: seq }
    }

    /// Makes the batch fail with `ERESTART` unless the kernel's transaction counter still equals
    /// `generation`. Call this before adding operations, because it extends the `BATCH_BEGIN`
    /// message.
    pub(crate) fn require_generation(&mut self, generation: u32) {
        self.builder.put_be32(1, generation);
    }

    pub(crate) fn finish(self) -> BatchSequenceNumbers {
        let end_seq = self.last_seq.wrapping_add(1);
        self.builder.start_message(BATCH_END, NLM_F_REQUEST, end_seq, &[0, 0, 0, 10]);
        BatchSequenceNumbers {
            batch_begin: self.envelope_seq,
            first_op: self.envelope_seq.wrapping_add(1),
            last_op: self.last_seq,
        }
    }

    fn start_operation(&mut self, op: NftOperation, flags: u16, table: TableFamily) {
        self.last_seq = self.last_seq.wrapping_add(1);
        let header = [table as u8, 0, 0, 0];
        self.builder.start_message(
            NFTABLES_SUBSYSTEM | op as u16,
            NLM_F_REQUEST | NLM_F_ACK | flags,
            self.last_seq,
            &header,
        );
    }

    pub(crate) fn delete_table(&mut self, table: TableFamily) {
        self.start_operation(NftOperation::DelTable, 0, table);
        self.builder.put_str(1, TABLE_NAME);
    }

    /// Creates the table with its sets, chains and rules. If the table exists, its rules are
    /// replaced, and the elements of its sets are kept.
    pub(crate) fn create_table(&mut self, table: TableFamily) {
        self.start_operation(NftOperation::NewTable, NLM_F_CREATE, table);
        self.builder.put_str(1, TABLE_NAME);
        self.start_operation(NftOperation::DelRule, 0, table);
        self.builder.put_str(1, TABLE_NAME);
        let families: &[bool] = if table == TableFamily::Inet { &[false, true] } else { &[false] };
        let mut id = 0;
        for v6 in families {
            for (name, has_timeout) in [(guarded_set_name(*v6), false), (open_set_name(*v6), true)]
            {
                id += 1;
                self.add_set(table, name, id, *v6, has_timeout);
            }
            if table == TableFamily::Inet {
                for name in [refused_set_name(*v6), forwarded_set_name(*v6)] {
                    id += 1;
                    self.add_set(table, name, id, *v6, false);
                }
            }
        }
        if table == TableFamily::Inet {
            self.add_set(table, SELF_TEST_SET_NAME, id + 1, false, true);
        }
        for ChainSpec { name, hook, priority, rules } in chain_specs(table) {
            self.add_chain(table, name, *hook, *priority);
            for v6 in families {
                for (field, action) in *rules {
                    self.add_rule(table, name, *v6, *field, *action);
                }
            }
        }
        self.add_set(table, LAYOUT_MARKER_SET_NAME, id + 2, false, false);
    }

    fn add_set(&mut self, table: TableFamily, name: &str, id: u32, v6: bool, has_timeout: bool) {
        let (key_type, len) = if v6 { (8, 16) } else { (7, 4) }; // nft's ipv6_addr, ipv4_addr
        self.start_operation(NftOperation::NewSet, NLM_F_CREATE, table);
        self.builder.put_str(1, TABLE_NAME);
        self.builder.put_str(2, name);
        self.builder.put_be32(3, if has_timeout { 0x10 } else { 0 });
        self.builder.put_be32(4, key_type);
        self.builder.put_be32(5, len);
        self.builder.put_be32(10, id);
        if has_timeout {
            // A default timeout of 1 s, so that an element added by hand expires too.
            self.builder.put_be64(11, 1000);
        }
    }

    fn add_chain(&mut self, table: TableFamily, name: &str, hook: u32, priority: i32) {
        self.start_operation(NftOperation::NewChain, NLM_F_CREATE, table);
        self.builder.put_str(1, TABLE_NAME);
        self.builder.put_str(3, name);
        self.builder.put_nested(4, |out| {
            out.put_be32(1, hook);
            out.put_attr(2, &priority.to_be_bytes());
        });
        self.builder.put_be32(5, 1); // policy accept: only the rules drop packets
        self.builder.put_str(7, "filter");
    }

    /// Appends a rule for one IP family.
    fn add_rule(
        &mut self,
        table: TableFamily,
        chain: &str,
        v6: bool,
        field: AddressField,
        action: RuleAction,
    ) {
        self.start_operation(NftOperation::NewRule, NLM_F_CREATE | 0x800, table); // 0x800: append
        self.builder.put_str(1, TABLE_NAME);
        self.builder.put_str(2, chain);
        self.builder.put_nested(4, |out| {
            if table == TableFamily::Inet {
                put_meta_load(out, 15); // nfproto
                put_comparison(out, NFT_CMP_EQ, &[if v6 { 10 } else { 2 }]);
            }
            if action.requires_tag() {
                put_meta_load(out, NFT_META_PRIORITY);
                put_comparison(out, NFT_CMP_EQ, &field.tag().to_ne_bytes());
            }
            if let Some(packet_type) = action.required_packet_type() {
                put_meta_load(out, NFT_META_PKTTYPE);
                put_comparison(out, NFT_CMP_EQ, &[packet_type]);
            }
            if let Some(set) = action.required_set(v6) {
                let (offset, len) = address_offset_and_len(table, v6, field);
                put_payload_load(out, NFT_PAYLOAD_NETWORK_HEADER, offset, len);
                put_shut_test(out, set, v6);
            }
            action.encode(out, v6, field);
        });
    }

    /// On Linux 6.12 and later, this also updates the expiry of existing elements. `timeout` is
    /// only valid for sets with the timeout flag.
    pub(crate) fn add_elements(
        &mut self,
        table: TableFamily,
        set: &str,
        addresses: &[IpAddr],
        timeout: Option<Duration>,
    ) {
        self.put_element_operation(
            NftOperation::NewElements,
            NLM_F_CREATE,
            table,
            set,
            addresses,
            timeout,
        );
    }

    pub(crate) fn delete_elements(&mut self, table: TableFamily, set: &str, addresses: &[IpAddr]) {
        self.put_element_operation(NftOperation::DelElements, 0, table, set, addresses, None);
    }

    /// Adds the elements first, so that the transaction succeeds. The kernel needs tens of
    /// milliseconds to abort one, which would delay the renewals of a site with many addresses.
    pub(crate) fn delete_elements_if_present(
        &mut self,
        table: TableFamily,
        set: &str,
        addresses: &[IpAddr],
    ) {
        self.add_elements(table, set, addresses, None);
        self.delete_elements(table, set, addresses);
    }

    fn put_element_operation(
        &mut self,
        op: NftOperation,
        flags: u16,
        table: TableFamily,
        set: &str,
        addresses: &[IpAddr],
        timeout: Option<Duration>,
    ) {
        self.start_operation(op, flags, table);
        self.builder.put_str(1, TABLE_NAME);
        self.builder.put_str(2, set);
        self.builder.put_nested(3, |out| {
            for address in addresses {
                out.put_nested(1, |out| {
                    out.put_nested(1, |out| put_element_key(out, *address));
                    if let Some(timeout) = timeout {
                        let ms = timeout.as_millis() as u64;
                        assert!(ms > 0, "a timeout of zero would never expire");
                        out.put_be64(4, ms);
                        out.put_be64(5, ms);
                    }
                });
            }
        });
    }
}

/// Creates and deletes a scratch table, only to increment the kernel's transaction counter (the
/// ruleset's generation). This works even while the gate's tables are missing.
pub(crate) fn bump_ruleset_generation(batch: &mut NftBatch<'_>) {
    for (op, flags) in [(NftOperation::NewTable, NLM_F_CREATE), (NftOperation::DelTable, 0)] {
        batch.start_operation(op, flags, TableFamily::Inet);
        batch.builder.put_str(1, "tierce-touch");
    }
}

fn put_element_key(out: &mut MessageBuilder, address: IpAddr) {
    match address {
        IpAddr::V4(address) => out.put_attr(1, &address.octets()),
        IpAddr::V6(address) => out.put_attr(1, &address.octets()),
    }
}

fn put_expression(out: &mut MessageBuilder, name: &str, fill: impl FnOnce(&mut MessageBuilder)) {
    out.put_nested(1, |out| {
        out.put_str(1, name);
        out.put_nested(2, fill);
    });
}

const NFT_PAYLOAD_NETWORK_HEADER: u32 = 1;
const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = 2;
const NFT_CMP_EQ: u32 = 0;
const NFT_CMP_NEQ: u32 = 1;
const NFT_META_PRIORITY: u32 = 2;
const NFT_META_PKTTYPE: u32 = 19;
const PACKET_HOST: u8 = 0;
const PACKET_OTHERHOST: u8 = 3;
pub(crate) const IPPROTO_TCP: u8 = 6;

fn put_meta_load(out: &mut MessageBuilder, key: u32) {
    put_expression(out, "meta", |out| {
        out.put_be32(1, 1);
        out.put_be32(2, key);
    });
}

fn put_meta_store(out: &mut MessageBuilder, key: u32, value: &[u8]) {
    put_expression(out, "immediate", |out| {
        out.put_be32(1, 1);
        out.put_nested(2, |out| out.put_attr(1, value));
    });
    put_expression(out, "meta", |out| {
        out.put_be32(2, key);
        out.put_be32(3, 1);
    });
}

fn put_priority_store(out: &mut MessageBuilder, priority: u32) {
    put_meta_store(out, NFT_META_PRIORITY, &priority.to_ne_bytes());
}

/// Matches if the loaded address is in `match_set`, and is not open.
fn put_shut_test(out: &mut MessageBuilder, match_set: &str, v6: bool) {
    for (set, inverted) in [(match_set, 0), (open_set_name(v6), 1)] {
        put_expression(out, "lookup", |out| {
            out.put_str(1, set);
            out.put_be32(2, 1);
            out.put_be32(5, inverted);
        });
    }
}

fn put_payload_load(out: &mut MessageBuilder, header: u32, offset: u32, len: u32) {
    put_expression(out, "payload", |out| {
        out.put_be32(1, 1);
        out.put_be32(2, header);
        out.put_be32(3, offset);
        out.put_be32(4, len);
    });
}

fn put_comparison(out: &mut MessageBuilder, operator: u32, value: &[u8]) {
    put_expression(out, "cmp", |out| {
        out.put_be32(1, 1);
        out.put_be32(2, operator);
        out.put_nested(3, |out| out.put_attr(1, value));
    });
}

fn put_flag_test<const N: usize>(out: &mut MessageBuilder, mask: [u8; N]) {
    put_expression(out, "bitwise", |out| {
        out.put_be32(1, 1);
        out.put_be32(2, 1);
        out.put_be32(3, N as u32);
        out.put_nested(4, |out| out.put_attr(1, &mask));
        out.put_nested(5, |out| out.put_attr(1, &[0; N]));
    });
    put_comparison(out, NFT_CMP_NEQ, &[0; N]);
}

fn put_counted_verdict(out: &mut MessageBuilder, code: u32) {
    put_expression(out, "counter", |_| {});
    put_expression(out, "immediate", |out| {
        out.put_be32(1, 0); // NFT_REG_VERDICT
        out.put_nested(2, |out| out.put_nested(2, |out| out.put_be32(1, code)));
    });
}

/// The action that a rule applies to packets from or to a shut address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RuleAction {
    Drop,
    /// This and the next three actions apply only to the addresses in `forwarded`.
    Tag,
    AcceptAsOtherHost,
    RestoreHostType,
    DropForwarded,
    /// Applies to a packet with any address.
    DropOtherHost,
    /// Removes the tag if the field still has a shut, forwarded address.
    UntagUnchanged,
    /// Like `UntagUnchanged`, but also accepts the packet.
    AcceptUnchanged,
    /// This and the next action apply to a tagged packet with any address.
    Untag,
    DropTagged,
    RejectWithReset,
    /// An ICMP error, "administratively prohibited", goes to the sender.
    RejectWithIcmp,
    /// An outgoing TCP reset may pass, because it carries no service data.
    AcceptReset,
    /// An outgoing ICMP "destination unreachable" may pass, so that a rejection reaches the client.
    AcceptUnreachable,
}

impl RuleAction {
    fn requires_tag(self) -> bool {
        matches!(
            self,
            Self::UntagUnchanged | Self::AcceptUnchanged | Self::Untag | Self::DropTagged
        )
    }

    fn required_packet_type(self) -> Option<u8> {
        match self {
            Self::AcceptAsOtherHost => Some(PACKET_HOST),
            Self::RestoreHostType | Self::DropOtherHost => Some(PACKET_OTHERHOST),
            _ => None,
        }
    }

    /// Names the set in which the address must be. It must also be shut.
    fn required_set(self, v6: bool) -> Option<&'static str> {
        match self {
            Self::Drop => Some(guarded_set_name(v6)),
            Self::Tag
            | Self::AcceptAsOtherHost
            | Self::RestoreHostType
            | Self::DropForwarded
            | Self::UntagUnchanged
            | Self::AcceptUnchanged => Some(forwarded_set_name(v6)),
            Self::Untag | Self::DropTagged | Self::DropOtherHost => None,
            Self::RejectWithReset
            | Self::RejectWithIcmp
            | Self::AcceptReset
            | Self::AcceptUnreachable => Some(refused_set_name(v6)),
        }
    }

    fn encode(self, out: &mut MessageBuilder, v6: bool, field: AddressField) {
        match self {
            Self::Drop | Self::DropForwarded | Self::DropTagged | Self::DropOtherHost => {
                put_counted_verdict(out, 0);
            }
            Self::Tag => put_priority_store(out, field.tag()),
            Self::AcceptAsOtherHost => {
                put_meta_store(out, NFT_META_PKTTYPE, &[PACKET_OTHERHOST]);
                put_counted_verdict(out, 1);
            }
            Self::RestoreHostType => put_meta_store(out, NFT_META_PKTTYPE, &[PACKET_HOST]),
            Self::UntagUnchanged | Self::Untag => put_priority_store(out, 0),
            Self::AcceptUnchanged => {
                put_priority_store(out, 0);
                put_counted_verdict(out, 1);
            }
            Self::RejectWithReset => {
                put_meta_load(out, 16); // l4proto
                put_comparison(out, NFT_CMP_EQ, &[IPPROTO_TCP]);
                put_expression(out, "counter", |_| {});
                put_expression(out, "reject", |out| out.put_be32(1, 1));
            }
            Self::RejectWithIcmp => {
                put_expression(out, "counter", |_| {});
                put_expression(out, "reject", |out| {
                    out.put_be32(1, 2); // ICMP or ICMPv6, to match the packet
                    out.put_attr(2, &[3]);
                });
            }
            Self::AcceptReset => {
                put_meta_load(out, 16);
                put_comparison(out, NFT_CMP_EQ, &[IPPROTO_TCP]);
                put_payload_load(out, NFT_PAYLOAD_TRANSPORT_HEADER, 13, 1); // TCP flags
                put_flag_test(out, [4]); // RST
                put_counted_verdict(out, 1);
            }
            Self::AcceptUnreachable => {
                put_meta_load(out, 16);
                put_comparison(out, NFT_CMP_EQ, &[if v6 { 58 } else { 1 }]);
                put_payload_load(out, NFT_PAYLOAD_TRANSPORT_HEADER, 0, 1); // ICMP type
                put_comparison(out, NFT_CMP_EQ, &[if v6 { 1 } else { 3 }]);
                put_counted_verdict(out, 1);
            }
        }
    }
}

struct ChainSpec {
    name: &'static str,
    /// An `NF_INET_*` or `NF_ARP_*` hook number, depending on the table.
    hook: u32,
    priority: i32,
    /// In evaluation order.
    rules: &'static [(AddressField, RuleAction)],
}

fn chain_specs(table: TableFamily) -> &'static [ChainSpec] {
    use AddressField::{Destination, Source};
    use RuleAction::{
        AcceptAsOtherHost, AcceptReset, AcceptUnchanged, AcceptUnreachable, Drop, DropForwarded,
        DropOtherHost, DropTagged, RejectWithIcmp, RejectWithReset, RestoreHostType, Tag, Untag,
        UntagUnchanged,
    };
    match table {
        TableFamily::Inet => &[
            ChainSpec {
                name: "prerouting",
                hook: 0,
                priority: FIRST_CHAIN_PRIORITY,
                rules: &[
                    (Source, Tag),
                    (Destination, AcceptAsOtherHost),
                    (Destination, RejectWithReset),
                    (Destination, RejectWithIcmp),
                    (Destination, Drop),
                ],
            },
            ChainSpec {
                name: "prerouting_end",
                hook: 0,
                priority: LAST_CHAIN_PRIORITY,
                rules: &[
                    (Destination, RestoreHostType),
                    (Destination, DropOtherHost),
                    (Source, AcceptUnchanged),
                    (Source, Untag),
                    (Source, DropForwarded),
                ],
            },
            ChainSpec {
                name: "input",
                hook: 1,
                priority: FIRST_CHAIN_PRIORITY,
                rules: &[(Destination, Drop)],
            },
            // A packet between two shut addresses keeps only the second tag, and so is dropped.
            ChainSpec {
                name: "forward",
                hook: 2,
                priority: FIRST_CHAIN_PRIORITY,
                rules: &[(Source, Tag), (Destination, Tag)],
            },
            ChainSpec {
                name: "output",
                hook: 3,
                priority: FIRST_CHAIN_PRIORITY,
                rules: &[(Source, AcceptReset), (Source, AcceptUnreachable), (Source, Drop)],
            },
            ChainSpec {
                name: "postrouting",
                hook: 4,
                priority: LAST_CHAIN_PRIORITY,
                rules: &[
                    (Destination, UntagUnchanged),
                    (Destination, DropTagged),
                    (Source, AcceptUnchanged),
                    (Source, Untag),
                    (Source, AcceptReset),
                    (Source, AcceptUnreachable),
                    (Source, Drop),
                ],
            },
        ],
        // Incoming ARP passes, because a standby must receive the new holder's gratuitous ARP.
        TableFamily::Arp => {
            &[ChainSpec { name: "output", hook: 1, priority: -300, rules: &[(Source, Drop)] }]
        }
    }
}

fn address_offset_and_len(table: TableFamily, v6: bool, field: AddressField) -> (u32, u32) {
    match (table, v6, field) {
        (TableFamily::Inet, false, AddressField::Source) => (12, 4),
        (TableFamily::Inet, false, AddressField::Destination) => (16, 4),
        (TableFamily::Inet, true, AddressField::Source) => (8, 16),
        (TableFamily::Inet, true, AddressField::Destination) => (24, 16),
        // These offsets apply to ARP for IPv4 over Ethernet.
        (TableFamily::Arp, _, AddressField::Source) => (14, 4),
        (TableFamily::Arp, _, AddressField::Destination) => (24, 4),
    }
}

pub(crate) fn expected_rule_count(table: TableFamily) -> usize {
    let families = if table == TableFamily::Inet { 2 } else { 1 };
    chain_specs(table).iter().map(|chain| chain.rules.len() * families).sum()
}
