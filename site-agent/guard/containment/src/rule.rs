//! The egress rule (C7). A cgroup has one for each of its tickets.
//!
//! ```text
//! pass if the receiver is a local TCP socket in cgroup.exempt
//! generation = ticket.generation + cgroup.generation
//! if the packet belongs to a connection:
//!     its first packet stamps the socket with the generation
//!     drop if the stamp differs from the generation
//! drop if now >= ticket.deadline
//! ```
//!
//! A killed process leaves its queued writes in the kernel, which would send them under the next
//! lease. Nobody can destroy such a socket in a network namespace without processes. The stamp
//! mutes it all the same.

use std::fs::{self, File};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use tierce_sys::clock::boottime;

use crate::bpf::{self, Instruction, Program, Variables};
use crate::{Cgroup, Error, if_present, sockets};

const PROGRAM_NAME: &str = "tierce_lease";
const VARIABLES_NAME: &str = "tierce_cgroup";

/// A ticket's deadline and generation in the kernel.
#[derive(Debug)]
pub(crate) struct LeaseMap {
    variables: Variables<3>,
    /// Our time namespace is this many nanoseconds ahead of the clock that programs read.
    clock_offset: i64,
}

impl LeaseMap {
    /// Its deadline is in the past. `key` identifies the ticket.
    pub(crate) fn create(key: u64) -> Result<Self, Error> {
        Self::new(Variables::create(&Self::name(key))?)
    }

    /// `None`: the map has ended with its last user.
    pub(crate) fn open(id: u32, key: u64) -> Result<Option<Self>, Error> {
        match bpf::open_map(id).and_then(|fd| Variables::new(fd, &Self::name(key))) {
            Err(Errno::ENOENT) => Ok(None),
            variables => Self::new(variables?).map(Some),
        }
    }

    fn new(variables: Variables<3>) -> Result<Self, Error> {
        let path = "/proc/self/timens_offsets";
        let offsets = if_present(fs::read_to_string(path)).map_err(Error::at(path.as_ref()))?;
        Ok(Self { variables, clock_offset: parse_clock_offset(&offsets.unwrap_or_default()) })
    }

    fn name(key: u64) -> String {
        format!("tierce_{:08x}", key as u32)
    }

    pub(crate) fn id(&self) -> u32 {
        self.variables.id
    }

    pub(crate) fn set(&self, term: u64, deadline: Duration) -> Result<(), Error> {
        let [old_deadline, mut generation, old_term] = self.variables.get()?;
        // Another site may have served in between. The generation must change before the deadline.
        if term != old_term && old_deadline <= self.kernel_time(boottime()) {
            generation += 1;
            self.variables.set([old_deadline, generation, term])?;
        }
        Ok(self.variables.set([self.kernel_time(deadline), generation, term])?)
    }

    fn kernel_time(&self, instant: Duration) -> u64 {
        crate::lease::nanoseconds(instant).saturating_sub_signed(self.clock_offset)
    }
}

fn parse_clock_offset(offsets: &str) -> i64 {
    let line = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    let numbers = line.split_whitespace().flat_map(str::parse::<i64>);
    numbers.zip([1_000_000_000, 1]).map(|(number, unit)| number * unit).sum()
}

/// A rule that is attached to a cgroup.
pub(crate) struct Rule {
    program: Program,
    lease_id: u32,
    /// The generation, and the id of the exempt cgroup or zero.
    variables: Variables<2>,
    stamps: OwnedFd,
}

impl Rule {
    pub(crate) fn attached_to(cgroup: &Cgroup) -> Result<Vec<Self>, Error> {
        let directory = if_present(File::open(cgroup.path())).map_err(Error::at(cgroup.path()))?;
        let programs = match directory.map(|dir| Program::attached(&dir, PROGRAM_NAME)) {
            // Where BPF is missing or forbidden, we have attached nothing.
            None | Some(Err(Errno::ENOSYS | Errno::EPERM | Errno::EINVAL | Errno::ENOENT)) => {
                Vec::new()
            }
            Some(programs) => programs?,
        };
        let open = |(program, [lease_id, variables, stamps]): (Program, [u32; 3])| {
            let variables = Variables::new(bpf::open_map(variables)?, VARIABLES_NAME)?;
            Ok(Self { program, lease_id, variables, stamps: bpf::open_map(stamps)? })
        };
        programs.into_iter().map(open).collect()
    }

    pub(crate) fn stamps(&self) -> BorrowedFd<'_> {
        self.stamps.as_fd()
    }

    /// The connections that have sent so far never send again.
    pub(crate) fn mute_connections(&self) -> Result<(), Error> {
        let [generation, exempt] = self.variables.get()?;
        Ok(self.variables.set([generation + 1, exempt])?)
    }

    /// Lets packets reach the local TCP sockets of the cgroup with this id, also after the lease.
    pub(crate) fn exempt_peers_in(&self, cgroup_id: u64) -> Result<(), Error> {
        let [generation, _] = self.variables.get()?;
        Ok(self.variables.set([generation, cgroup_id])?)
    }
}

/// Gives `cgroup` the rules of exactly these leases. Returns whether that has changed anything.
pub(crate) fn apply(cgroup: &Cgroup, leases: &[LeaseMap]) -> Result<bool, Error> {
    let directory = File::open(cgroup.path()).map_err(Error::at(cgroup.path()))?;
    let rules = Rule::attached_to(cgroup)?;
    let mut has_changed = false;
    for lease in leases.iter().filter(|lease| rules.iter().all(|r| r.lease_id != lease.id())) {
        load(lease)?.attach(&directory)?;
        has_changed = true;
    }
    for rule in rules.iter().filter(|rule| leases.iter().all(|l| l.id() != rule.lease_id)) {
        // The stamps go with the rule. A service that runs on keeps its live connections.
        let _ = sockets::destroy_orphans(rule.stamps());
        rule.program.detach(&directory)?;
        has_changed = true;
    }
    Ok(has_changed)
}

pub(crate) fn load(lease: &LeaseMap) -> Result<Program, Error> {
    let variables = Variables::<2>::create(VARIABLES_NAME)?;
    let stamps = bpf::create_socket_storage("tierce_stamps")?;
    Ok(Program::load(PROGRAM_NAME, &assemble(&lease.variables.fd, &variables.fd, &stamps))?)
}

fn assemble(lease: &OwnedFd, variables: &OwnedFd, stamps: &OwnedFd) -> Vec<Instruction> {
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

    let op = Instruction::new;
    let set = |target, value| op(0xb7, target, 0, 0, value);
    let copy = |target, source| op(0xbf, target, source, 0, 0);
    let add = |target, source| op(0x0f, target, source, 0, 0);
    let subtract = |target, source| op(0x1f, target, source, 0, 0);
    let load32 = |target, base, offset| op(0x61, target, base, offset, 0);
    let load64 = |target, base, offset| op(0x79, target, base, offset, 0);
    let store64 = |base, offset, source| op(0x7b, base, source, offset, 0);
    let call = |function| op(0x85, 0, 0, 0, function);
    let verdict = |pass| [set(0, pass), op(0x95, 0, 0, 0, 0)];
    let wide = |target, kind, fd| [op(0x18, target, kind, 0, fd), op(0, 0, 0, 0, 0)];
    let map = |target, map: &OwnedFd| wide(target, 1, map.as_raw_fd());
    let value_of = |target, map: &OwnedFd| wide(target, 2, map.as_raw_fd());
    // Each of these jumps over `body` under the opposite condition.
    let jump = |opcode, left, right, value, body: &[&[Instruction]]| {
        let body = body.concat();
        [vec![op(opcode, left, right, (body.len() as u16).cast_signed(), value)], body].concat()
    };
    let if_is = |register, value, body: &[&[_]]| jump(0x55, register, 0, value, body);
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
        &if_is_not(EXEMPT, 0, &[&pass_if_exempt(0x0800, 12, 12), &pass_if_exempt(0x86dd, 8, 36)]),
        &[load64(1, PACKET, PACKET_SOCKET)],
        &check_connection,
        &[call(KTIME_GET_BOOT_NS)],
        &drop_unless_less(0, DEADLINE),
        &verdict(1),
    ]
    .concat()
}
