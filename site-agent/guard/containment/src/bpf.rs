//! The few commands of `bpf(2)` that the egress rule needs. The layouts are from `linux/bpf.h`.

use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd as _, OwnedFd, RawFd};

use nix::Result;
use nix::errno::Errno;

#[derive(Clone, Copy)]
enum Command {
    MapCreate = 0,
    MapLookup = 1,
    MapUpdate = 2,
    ProgramLoad = 5,
    ProgramAttach = 8,
    ProgramDetach = 9,
    ProgramById = 13,
    MapById = 14,
    ObjectInfo = 15,
    ProgramQuery = 16,
    BtfLoad = 18,
}

const MAP_TYPE_ARRAY: u32 = 2;
const MAP_TYPE_SK_STORAGE: u32 = 24;
const F_NO_PREALLOC: u32 = 1;
/// A connection inherits the entry of its listener.
pub(crate) const F_CLONE: u32 = 1 << 9;
const NOEXIST: u64 = 1;
const PROG_TYPE_CGROUP_SKB: u32 = 8;
const CGROUP_INET_EGRESS: u32 = 1;
/// A packet must pass all programs of its cgroup and of the ancestors. None can override ours.
const F_ALLOW_MULTI: u32 = 2;
const CGROUP_MAX_PROGS: usize = 64;
const NAME_SIZE: usize = 16;

/// A structure of the kernel, filled field by field. The remaining fields are zero.
struct Fields {
    bytes: [u8; 128],
    filled: usize,
}

impl Fields {
    fn new() -> Self {
        Self { bytes: [0; 128], filled: 0 }
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.bytes[self.filled..][..bytes.len()].copy_from_slice(bytes);
        self.skip(bytes.len())
    }

    fn skip(mut self, size: usize) -> Self {
        self.filled += size;
        self
    }

    fn u32s(self, values: &[u32]) -> Self {
        values.iter().fold(self, |fields, value| fields.bytes(&value.to_ne_bytes()))
    }

    fn fd(self, fd: &impl AsRawFd) -> Self {
        self.bytes(&fd.as_raw_fd().to_ne_bytes())
    }

    fn pointer<T>(mut self, pointer: *const T) -> Self {
        self.filled = self.filled.next_multiple_of(8);
        self.bytes(&(pointer.expose_provenance() as u64).to_ne_bytes())
    }

    fn name(self, name: &str) -> Self {
        self.bytes(name.as_bytes()).skip(NAME_SIZE - name.len())
    }

    fn u32_at(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.bytes[offset + index]))
    }

    fn has_name_at(&self, offset: usize, name: &str) -> bool {
        self.bytes[offset..].split(|byte| *byte == 0).next() == Some(name.as_bytes())
    }

    /// # Safety
    /// Each pointer among the fields must be valid for what `command` does with it.
    unsafe fn call(&mut self, command: Command) -> Result<RawFd> {
        let (size, fields) = (self.bytes.len(), self.bytes.as_mut_ptr());
        // SAFETY: `fields` has `size` bytes, and the caller vouches for the pointers in them.
        let result = unsafe { libc::syscall(libc::SYS_bpf, command as libc::c_int, fields, size) };
        Ok(Errno::result(result)? as RawFd)
    }

    /// # Safety
    /// As for [`Self::call`]. The command must return a descriptor.
    unsafe fn open(mut self, command: Command) -> Result<OwnedFd> {
        // SAFETY: the descriptor is new, so nobody else owns it.
        unsafe { self.call(command).map(|fd| OwnedFd::from_raw_fd(fd)) }
    }

    /// Lets the kernel fill in these fields with its information about `object`.
    ///
    /// # Safety
    /// As for [`Self::call`].
    unsafe fn describe(mut self, object: &OwnedFd) -> Result<Self> {
        let request = Self::new().fd(object).u32s(&[self.bytes.len() as u32]);
        // SAFETY: the kernel writes at most the given size.
        unsafe { request.pointer(self.bytes.as_mut_ptr()).call(Command::ObjectInfo) }?;
        Ok(self)
    }
}

pub(crate) fn open_map(id: u32) -> Result<OwnedFd> {
    // SAFETY: there is no pointer.
    unsafe { Fields::new().u32s(&[id]).open(Command::MapById) }
}

/// Creates a map that gives each socket 64 bits.
pub(crate) fn create_socket_storage(name: &str, flags: u32) -> Result<OwnedFd> {
    // Such a map needs type information: the unnamed integers 1 (32 bits) and 2 (64 bits).
    const INTEGER: u32 = 1 << 24;
    let header = Fields::new().bytes(&0xeb9f_u16.to_ne_bytes()).bytes(&[1, 0]);
    let header = header.u32s(&[24, 0, 32, 32, 1]);
    let btf = header.u32s(&[0, INTEGER, 4, 32]).u32s(&[0, INTEGER, 8, 64]).skip(1);
    let load = Fields::new().pointer(btf.bytes.as_ptr()).skip(8).u32s(&[btf.filled as u32]);
    // SAFETY: the kernel reads `filled` bytes of `btf`.
    let types = unsafe { load.open(Command::BtfLoad) }?;
    let map = Fields::new()
        .u32s(&[MAP_TYPE_SK_STORAGE, 4, 8, 0, F_NO_PREALLOC | flags])
        .skip(8)
        .name(name);
    // SAFETY: there is no pointer.
    unsafe { map.skip(4).fd(&types).u32s(&[1, 2]).open(Command::MapCreate) }
}

/// Gives `socket` an entry in `storage`. Returns `false` if it has one already.
///
/// # Safety
/// The map must come from [`create_socket_storage`].
pub(crate) unsafe fn insert_socket(storage: &OwnedFd, socket: &OwnedFd) -> Result<bool> {
    let (key, value) = (socket.as_raw_fd(), 0u64);
    let fields = Fields::new().fd(storage).pointer(&raw const key).pointer(&raw const value);
    // SAFETY: key and value have the sizes of such a map.
    match unsafe { fields.bytes(&NOEXIST.to_ne_bytes()).call(Command::MapUpdate) } {
        Err(Errno::EEXIST) => Ok(false),
        result => result.map(|_| true),
    }
}

/// `N` numbers that programs and processes share: an array map with one element.
#[derive(Debug)]
pub(crate) struct Variables<const N: usize> {
    pub(crate) fd: OwnedFd,
    pub(crate) id: u32,
}

impl<const N: usize> Variables<N> {
    /// The type of the map, and the sizes of its key and of its value.
    const SHAPE: [u32; 3] = [MAP_TYPE_ARRAY, 4, 8 * N as u32];

    /// All numbers begin as zero. `name` has at most 15 bytes.
    pub(crate) fn create(name: &str) -> Result<Self> {
        let map = Fields::new().u32s(&Self::SHAPE).u32s(&[1]).skip(12).name(name);
        // SAFETY: there is no pointer.
        Self::new(unsafe { map.open(Command::MapCreate) }?, name)
    }

    /// Fails with `ENOENT` if the map has another name or shape.
    pub(crate) fn new(fd: OwnedFd, name: &str) -> Result<Self> {
        // SAFETY: there is no pointer.
        let info = unsafe { Fields::new().describe(&fd) }?;
        if [0, 8, 12].map(|at| info.u32_at(at)) != Self::SHAPE || !info.has_name_at(24, name) {
            return Err(Errno::ENOENT);
        }
        Ok(Self { fd, id: info.u32_at(4) })
    }

    pub(crate) fn get(&self) -> Result<[u64; N]> {
        self.access(Command::MapLookup, [0; N])
    }

    pub(crate) fn set(&self, values: [u64; N]) -> Result<()> {
        self.access(Command::MapUpdate, values).map(drop)
    }

    fn access(&self, command: Command, mut values: [u64; N]) -> Result<[u64; N]> {
        let key = 0u32;
        let fields = Fields::new().fd(&self.fd).pointer(&raw const key);
        // SAFETY: `new` has checked the sizes of key and value.
        unsafe { fields.pointer(values.as_mut_ptr()).call(command) }?;
        Ok(values)
    }
}

/// One instruction of BPF.
#[derive(Clone, Copy)]
#[repr(C)]
pub(crate) struct Instruction {
    opcode: u8,
    registers: u8,
    offset: i16,
    immediate: i32,
}

impl Instruction {
    pub(crate) fn new(opcode: u8, target: u8, source: u8, offset: i16, immediate: i32) -> Self {
        let is_little_endian = cfg!(target_endian = "little");
        let (high, low) = if is_little_endian { (source, target) } else { (target, source) };
        Self { opcode, registers: (high << 4) | low, offset, immediate }
    }
}

/// A program that filters the packets that leave a cgroup.
pub(crate) struct Program(OwnedFd);

impl Program {
    pub(crate) fn load(name: &str, code: &[Instruction]) -> Result<Self> {
        let fields = Fields::new().u32s(&[PROG_TYPE_CGROUP_SKB, code.len() as u32]);
        let fields = fields.pointer(code.as_ptr()).pointer(c"Apache-2.0".as_ptr());
        // SAFETY: the kernel reads that many instructions, and a C string.
        unsafe { fields.skip(24).name(name).open(Command::ProgramLoad) }.map(Self)
    }

    /// The programs of this name on `cgroup`, with the ids of their maps in the order of first use.
    pub(crate) fn attached<const MAPS: usize>(
        cgroup: &File,
        name: &str,
    ) -> Result<Vec<(Self, [u32; MAPS])>> {
        let mut ids = [0u32; CGROUP_MAX_PROGS];
        let query = Fields::new().fd(cgroup).u32s(&[CGROUP_INET_EGRESS]).skip(8);
        let mut query = query.pointer(ids.as_mut_ptr()).u32s(&[CGROUP_MAX_PROGS as u32]);
        // SAFETY: the kernel writes at most that many ids.
        unsafe { query.call(Command::ProgramQuery) }?;
        let mut programs = Vec::new();
        for id in ids.into_iter().take_while(|id| *id != 0) {
            // SAFETY: there is no pointer.
            let program = match unsafe { Fields::new().u32s(&[id]).open(Command::ProgramById) } {
                Err(Errno::ENOENT) => continue,
                program => program?,
            };
            let mut maps = [0u32; MAPS];
            let info = Fields::new().skip(52).u32s(&[MAPS as u32]).pointer(maps.as_mut_ptr());
            // SAFETY: the kernel writes at most `MAPS` ids.
            if unsafe { info.describe(&program) }?.has_name_at(64, name) {
                programs.push((Self(program), maps));
            }
        }
        Ok(programs)
    }

    /// The cgroup keeps the program and its maps alive from now on.
    pub(crate) fn attach(&self, cgroup: &File) -> Result<()> {
        let fields = Fields::new().fd(cgroup).fd(&self.0).u32s(&[CGROUP_INET_EGRESS]);
        // SAFETY: there is no pointer.
        unsafe { fields.u32s(&[F_ALLOW_MULTI]).call(Command::ProgramAttach) }.map(drop)
    }

    pub(crate) fn detach(&self, cgroup: &File) -> Result<()> {
        let mut fields = Fields::new().fd(cgroup).fd(&self.0).u32s(&[CGROUP_INET_EGRESS]);
        // SAFETY: there is no pointer.
        unsafe { fields.call(Command::ProgramDetach) }.map(drop)
    }
}
