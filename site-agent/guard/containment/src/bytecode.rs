//! The instructions of the programs that [`crate::rule`] describes.

use std::os::fd::{AsRawFd as _, OwnedFd};

use crate::bpf::Instruction;

// The kernel's helper functions.
const SKB_LOAD_BYTES: i32 = 26;
const SK_LOOKUP_TCP: i32 = 84;
const SK_RELEASE: i32 = 86;
const SK_FULLSOCK: i32 = 95;
const SK_STORAGE_GET: i32 = 107;
const KTIME_GET_BOOT_NS: i32 = 125;
const SK_CGROUP_ID: i32 = 128;
// Offsets in `struct __sk_buff` and `struct bpf_sock`.
const PACKET_PROTOCOL: i16 = 16;
const PACKET_SOCKET: i16 = 168;
const SOCKET_TYPE: i16 = 8;
const SOCKET_STATE: i16 = 72;
const TCP_LISTEN: i32 = 10;
// Calls preserve these registers. They take their arguments in 1 to 5, and return in 0.
const DEADLINE: u8 = 6;
const GENERATION: u8 = 7;
const PACKET: u8 = 8;
const EXEMPT: u8 = 9;
const STACK: u8 = 10;

fn set(target: u8, value: i32) -> Instruction {
    Instruction::new(0xb7, target, 0, 0, value)
}

fn copy(target: u8, source: u8) -> Instruction {
    Instruction::new(0xbf, target, source, 0, 0)
}

fn load64(target: u8, base: u8, offset: i16) -> Instruction {
    Instruction::new(0x79, target, base, offset, 0)
}

fn call(function: i32) -> Instruction {
    Instruction::new(0x85, 0, 0, 0, function)
}

fn verdict(pass: i32) -> [Instruction; 2] {
    [set(0, pass), Instruction::new(0x95, 0, 0, 0, 0)]
}

fn wide(target: u8, kind: u8, map: &OwnedFd) -> [Instruction; 2] {
    [Instruction::new(0x18, target, kind, 0, map.as_raw_fd()), Instruction::new(0, 0, 0, 0, 0)]
}

fn map(target: u8, map: &OwnedFd) -> [Instruction; 2] {
    wide(target, 1, map)
}

/// Jumps over `body`, so the conditionals below pass the opposite of their condition.
fn jump(opcode: u8, left: u8, right: u8, value: i32, body: &[&[Instruction]]) -> Vec<Instruction> {
    let body = body.concat();
    let length = (body.len() as u16).cast_signed();
    [vec![Instruction::new(opcode, left, right, length, value)], body].concat()
}

fn if_is(register: u8, value: i32, body: &[&[Instruction]]) -> Vec<Instruction> {
    jump(0x55, register, 0, value, body)
}

/// Lets the packet pass unless its socket has an entry in `storage`.
fn pass_unless_in(storage: &OwnedFd) -> Vec<Instruction> {
    let pass_if_null = |register| if_is(register, 0, &[&verdict(1)]);
    [
        &[load64(1, PACKET, PACKET_SOCKET)][..],
        &pass_if_null(1),
        &[call(SK_FULLSOCK)],
        &pass_if_null(0),
        &map(1, storage),
        &[copy(2, 0), set(3, 0), set(4, 0), call(SK_STORAGE_GET)],
        &pass_if_null(0),
    ]
    .concat()
}

/// Drops the packets of the sockets that have a stamp.
pub(crate) fn assemble_blocklist(stamps: &OwnedFd) -> Vec<Instruction> {
    [&[copy(PACKET, 1)][..], &pass_unless_in(stamps), &verdict(0)].concat()
}

/// The egress rule. It first uses the maps in this order, because the kernel lists them so.
pub(crate) fn assemble(
    lease: &OwnedFd,
    variables: &OwnedFd,
    stamps: &OwnedFd,
    selection: Option<&OwnedFd>,
) -> Vec<Instruction> {
    let op = Instruction::new;
    let add = |target, source| op(0x0f, target, source, 0, 0);
    let subtract = |target, source| op(0x1f, target, source, 0, 0);
    let load32 = |target, base, offset| op(0x61, target, base, offset, 0);
    let store64 = |base, offset, source| op(0x7b, base, source, offset, 0);
    let value_of = |target, map: &OwnedFd| wide(target, 2, map);
    let if_is_not = |register, value, body: &[&[_]]| jump(0x15, register, 0, value, body);
    let drop_unless_equal = |left, right| jump(0x1d, left, right, 0, &[&verdict(0)]);
    let drop_unless_less = |left, right| jump(0xad, left, right, 0, &[&verdict(0)]);

    // Without IP options, a packet's addresses and ports have the layout of `bpf_sock_tuple`.
    let pass_if_exempt = |ethertype: u16, offset, size| {
        let compare = [
            &[store64(STACK, -8, 0), copy(1, 0), call(SK_CGROUP_ID), subtract(EXEMPT, 0)][..],
            &[load64(1, STACK, -8), call(SK_RELEASE)],
            &if_is(EXEMPT, 0, &[&verdict(1)]),
        ]
        .concat();
        let find_receiver = [
            &[copy(1, PACKET), set(2, offset), set(3, -48), add(3, STACK), set(4, size)][..],
            &[call(SKB_LOAD_BYTES), copy(1, PACKET), set(2, -48), add(2, STACK), set(3, size)],
            &[set(4, -1), set(5, 0), call(SK_LOOKUP_TCP)], // in the packet's network namespace
            &if_is_not(0, 0, &[&compare]),
        ]
        .concat();
        let check = if_is(1, i32::from(ethertype.to_be()), &[&find_receiver]);
        [vec![load32(1, PACKET, PACKET_PROTOCOL)], check].concat()
    };
    let check_stamp = [
        &map(1, stamps)[..],
        &[copy(2, 0), store64(STACK, -8, GENERATION), set(3, -8), add(3, STACK)],
        &[set(4, 1), call(SK_STORAGE_GET)], // creates a missing stamp from the stack
        &if_is_not(0, 0, &[&[load64(1, 0, 0)], &drop_unless_equal(1, GENERATION)]),
    ]
    .concat();
    let check = if_is_not(1, TCP_LISTEN, &[&check_stamp]);
    let check = if_is(1, libc::SOCK_STREAM, &[&[load32(1, 0, SOCKET_STATE)], &check]);
    let check = if_is_not(0, 0, &[&[load32(1, 0, SOCKET_TYPE)], &check]);
    let check_connection = if_is_not(1, 0, &[&[call(SK_FULLSOCK)], &check]);
    [
        &value_of(2, lease)[..],
        &[load64(DEADLINE, 2, 0), load64(GENERATION, 2, 8)],
        &value_of(2, variables),
        &[load64(EXEMPT, 2, 8), load64(2, 2, 0), add(GENERATION, 2), copy(PACKET, 1)],
        &map(1, stamps),
        &selection.map(pass_unless_in).unwrap_or_default(),
        &if_is_not(EXEMPT, 0, &[&pass_if_exempt(0x0800, 12, 12), &pass_if_exempt(0x86dd, 8, 36)]),
        &[load64(1, PACKET, PACKET_SOCKET)],
        &check_connection,
        &[call(KTIME_GET_BOOT_NS)],
        &drop_unless_less(0, DEADLINE),
        &verdict(1),
    ]
    .concat()
}
