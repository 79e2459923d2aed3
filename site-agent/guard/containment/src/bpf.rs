//! The few commands of `bpf(2)` that the egress rule needs. The layouts are from `linux/bpf.h`.

use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd as _, OwnedFd, RawFd};

use nix::Result;
use nix::errno::Errno;

#[derive(Clone, Copy)]
enum BpfCommand {
    MapCreate = 0,
    MapLookup = 1,
    MapUpdate = 2,
    ProgramLoad = 5,
    ProgramAttach = 8,
    ProgramDetach = 9,
    ProgramGetFdById = 13,
    MapGetFdById = 14,
    ObjectGetInfo = 15,
    ProgramQuery = 16,
    BtfLoad = 18,
}

const MAP_TYPE_ARRAY: u32 = 2;
const MAP_TYPE_SK_STORAGE: u32 = 24;
const F_NO_PREALLOC: u32 = 1;
/// Accepted connections inherit the storage entry of their listener.
pub(crate) const F_CLONE: u32 = 1 << 9;
const UPDATE_NOEXIST: u64 = 1;
const PROG_TYPE_CGROUP_SKB: u32 = 8;
const CGROUP_INET_EGRESS: u32 = 1;
/// With this attach flag, a packet must pass every program of its cgroup and of all ancestors, so
/// no other program can override the egress rule.
const F_ALLOW_MULTI: u32 = 2;
const CGROUP_MAX_PROGS: usize = 64;
const OBJECT_NAME_SIZE: usize = 16;

/// A zero-initialized `bpf_attr` or similar kernel struct, built by appending fields in order.
struct AttrBuffer {
    bytes: [u8; 128],
    len: usize,
}

impl AttrBuffer {
    fn new() -> Self {
        Self { bytes: [0; 128], len: 0 }
    }

    fn push_bytes(mut self, bytes: &[u8]) -> Self {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.skip(bytes.len())
    }

    fn skip(mut self, size: usize) -> Self {
        self.len += size;
        self
    }

    fn push_u32s(self, values: &[u32]) -> Self {
        values.iter().fold(self, |attr, value| attr.push_bytes(&value.to_ne_bytes()))
    }

    fn push_fd(self, fd: &impl AsRawFd) -> Self {
        self.push_bytes(&fd.as_raw_fd().to_ne_bytes())
    }

    fn push_pointer<T>(mut self, pointer: *const T) -> Self {
        self.len = self.len.next_multiple_of(8);
        self.push_bytes(&(pointer.expose_provenance() as u64).to_ne_bytes())
    }

    fn push_name(self, name: &str) -> Self {
        self.push_bytes(name.as_bytes()).skip(OBJECT_NAME_SIZE - name.len())
    }

    fn u32_at(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.bytes[offset + index]))
    }

    fn has_name_at(&self, offset: usize, name: &str) -> bool {
        self.bytes[offset..].split(|byte| *byte == 0).next() == Some(name.as_bytes())
    }

    /// # Safety
    /// Each pointer among the fields must be valid for what `command` does with it.
    unsafe fn syscall(&mut self, command: BpfCommand) -> Result<RawFd> {
        let (size, attr) = (self.bytes.len(), self.bytes.as_mut_ptr());
        // SAFETY: `attr` has `size` bytes, and the caller vouches for the pointers in them.
        let result = unsafe { libc::syscall(libc::SYS_bpf, command as libc::c_int, attr, size) };
        Ok(Errno::result(result)? as RawFd)
    }

    /// # Safety
    /// As for [`Self::syscall`]. The command must return a descriptor.
    unsafe fn syscall_for_fd(mut self, command: BpfCommand) -> Result<OwnedFd> {
        // SAFETY: the descriptor is new, so nobody else owns it.
        unsafe { self.syscall(command).map(|fd| OwnedFd::from_raw_fd(fd)) }
    }

    /// Uses this buffer as the `bpf_map_info` or `bpf_prog_info` that the kernel fills in.
    ///
    /// # Safety
    /// As for [`Self::syscall`].
    unsafe fn query_object_info(mut self, object: &OwnedFd) -> Result<Self> {
        let request = Self::new().push_fd(object).push_u32s(&[self.bytes.len() as u32]);
        // SAFETY: the kernel writes at most `self.bytes.len()` bytes to `self.bytes`. The caller
        // vouches for the pointers in it.
        unsafe {
            request.push_pointer(self.bytes.as_mut_ptr()).syscall(BpfCommand::ObjectGetInfo)
        }?;
        Ok(self)
    }
}

pub(crate) fn open_map(id: u32) -> Result<OwnedFd> {
    // SAFETY: the attributes contain no pointer, and the command returns a new descriptor.
    unsafe { AttrBuffer::new().push_u32s(&[id]).syscall_for_fd(BpfCommand::MapGetFdById) }
}

/// Creates a socket-local storage map with one `u64` per socket.
pub(crate) fn create_socket_storage_map(name: &str, flags: u32) -> Result<OwnedFd> {
    // The kernel requires type descriptions (BTF) for a socket storage map. This blob defines type
    // 1 as the 32-bit key, and type 2 as the 64-bit value.
    const BTF_INFO_INT: u32 = 1 << 24;
    let header = AttrBuffer::new().push_bytes(&0xeb9f_u16.to_ne_bytes()).push_bytes(&[1, 0]);
    let header = header.push_u32s(&[24, 0, 32, 32, 1]);
    let btf =
        header.push_u32s(&[0, BTF_INFO_INT, 4, 32]).push_u32s(&[0, BTF_INFO_INT, 8, 64]).skip(1);
    let load =
        AttrBuffer::new().push_pointer(btf.bytes.as_ptr()).skip(8).push_u32s(&[btf.len as u32]);
    // SAFETY: the kernel reads `len` bytes of `btf`.
    let types = unsafe { load.syscall_for_fd(BpfCommand::BtfLoad) }?;
    let map = AttrBuffer::new()
        .push_u32s(&[MAP_TYPE_SK_STORAGE, 4, 8, 0, F_NO_PREALLOC | flags])
        .skip(8)
        .push_name(name);
    // SAFETY: the attributes contain no pointer, and the command returns a new descriptor.
    unsafe { map.skip(4).push_fd(&types).push_u32s(&[1, 2]).syscall_for_fd(BpfCommand::MapCreate) }
}

/// Gives `socket` an entry in `storage`. Returns `false` if it has one already.
///
/// # Safety
/// The map must come from `create_socket_storage_map`.
pub(crate) unsafe fn insert_socket(storage: &OwnedFd, socket: &OwnedFd) -> Result<bool> {
    let (key, value) = (socket.as_raw_fd(), 0u64);
    let attr = AttrBuffer::new()
        .push_fd(storage)
        .push_pointer(&raw const key)
        .push_pointer(&raw const value);
    // SAFETY: `key` has 4 bytes and `value` has 8, as in every map from
    // `create_socket_storage_map`.
    match unsafe { attr.push_bytes(&UPDATE_NOEXIST.to_ne_bytes()).syscall(BpfCommand::MapUpdate) } {
        Err(Errno::EEXIST) => Ok(false),
        result => result.map(|_| true),
    }
}

/// `N` integers shared between BPF programs and user space, stored in a one-element array map.
#[derive(Debug)]
pub(crate) struct BpfVariables<const N: usize> {
    pub(crate) fd: OwnedFd,
    pub(crate) map_id: u32,
}

impl<const N: usize> BpfVariables<N> {
    /// The type of the map, and the sizes of its key and of its value.
    const MAP_LAYOUT: [u32; 3] = [MAP_TYPE_ARRAY, 4, 8 * N as u32];

    /// All values start at zero. The kernel limits `name` to 15 bytes.
    pub(crate) fn create(name: &str) -> Result<Self> {
        let map =
            AttrBuffer::new().push_u32s(&Self::MAP_LAYOUT).push_u32s(&[1]).skip(12).push_name(name);
        // SAFETY: the attributes contain no pointer, and the command returns a new descriptor.
        Self::from_fd(unsafe { map.syscall_for_fd(BpfCommand::MapCreate) }?, name)
    }

    /// Fails with `ENOENT` if the map has a different name or layout.
    pub(crate) fn from_fd(fd: OwnedFd, name: &str) -> Result<Self> {
        // SAFETY: the buffer is all zeros, so it holds no pointer for the kernel to follow.
        let info = unsafe { AttrBuffer::new().query_object_info(&fd) }?;
        if [0, 8, 12].map(|offset| info.u32_at(offset)) != Self::MAP_LAYOUT
            || !info.has_name_at(24, name)
        {
            return Err(Errno::ENOENT);
        }
        Ok(Self { fd, map_id: info.u32_at(4) })
    }

    pub(crate) fn get(&self) -> Result<[u64; N]> {
        self.lookup_or_update(BpfCommand::MapLookup, [0; N])
    }

    pub(crate) fn set(&self, values: [u64; N]) -> Result<()> {
        self.lookup_or_update(BpfCommand::MapUpdate, values).map(drop)
    }

    fn lookup_or_update(&self, command: BpfCommand, mut values: [u64; N]) -> Result<[u64; N]> {
        let key = 0u32;
        let attr = AttrBuffer::new().push_fd(&self.fd).push_pointer(&raw const key);
        // SAFETY: `from_fd` has checked the sizes of key and value.
        unsafe { attr.push_pointer(values.as_mut_ptr()).syscall(command) }?;
        Ok(values)
    }
}

/// Matches `struct bpf_insn`.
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

pub(crate) struct EgressProgram(OwnedFd);

impl EgressProgram {
    pub(crate) fn load(name: &str, code: &[Instruction]) -> Result<Self> {
        let attr = AttrBuffer::new().push_u32s(&[PROG_TYPE_CGROUP_SKB, code.len() as u32]);
        let attr = attr.push_pointer(code.as_ptr()).push_pointer(c"Apache-2.0".as_ptr());
        // SAFETY: the kernel reads `code.len()` instructions from `code`, and the licence is a
        // static C string.
        unsafe { attr.skip(24).push_name(name).syscall_for_fd(BpfCommand::ProgramLoad) }.map(Self)
    }

    /// Returns each egress program on `cgroup` that is called `name`, with the ids of its maps in
    /// the order in which its code first refers to them.
    pub(crate) fn list_attached<const MAPS: usize>(
        cgroup: &File,
        name: &str,
    ) -> Result<Vec<(Self, [u32; MAPS])>> {
        let mut ids = [0u32; CGROUP_MAX_PROGS];
        let query = AttrBuffer::new().push_fd(cgroup).push_u32s(&[CGROUP_INET_EGRESS]).skip(8);
        let mut query = query.push_pointer(ids.as_mut_ptr()).push_u32s(&[CGROUP_MAX_PROGS as u32]);
        // SAFETY: the kernel writes at most `CGROUP_MAX_PROGS` ids, which is the length of `ids`.
        unsafe { query.syscall(BpfCommand::ProgramQuery) }?;
        let mut programs = Vec::new();
        for id in ids.into_iter().take_while(|id| *id != 0) {
            // SAFETY: the attributes contain no pointer, and the command returns a new descriptor.
            let program = match unsafe {
                AttrBuffer::new().push_u32s(&[id]).syscall_for_fd(BpfCommand::ProgramGetFdById)
            } {
                Err(Errno::ENOENT) => continue,
                program => program?,
            };
            let mut maps = [0u32; MAPS];
            let info = AttrBuffer::new()
                .skip(52)
                .push_u32s(&[MAPS as u32])
                .push_pointer(maps.as_mut_ptr());
            // SAFETY: the kernel writes at most `MAPS` ids.
            if unsafe { info.query_object_info(&program) }?.has_name_at(64, name) {
                programs.push((Self(program), maps));
            }
        }
        Ok(programs)
    }

    /// The cgroup keeps the program and its maps alive, even after this process has exited.
    pub(crate) fn attach(&self, cgroup: &File) -> Result<()> {
        let attr =
            AttrBuffer::new().push_fd(cgroup).push_fd(&self.0).push_u32s(&[CGROUP_INET_EGRESS]);
        // SAFETY: the attributes are only descriptors and flags, with no pointer.
        unsafe { attr.push_u32s(&[F_ALLOW_MULTI]).syscall(BpfCommand::ProgramAttach) }.map(drop)
    }

    pub(crate) fn detach(&self, cgroup: &File) -> Result<()> {
        let mut attr =
            AttrBuffer::new().push_fd(cgroup).push_fd(&self.0).push_u32s(&[CGROUP_INET_EGRESS]);
        // SAFETY: the attributes are only descriptors and flags, with no pointer.
        unsafe { attr.syscall(BpfCommand::ProgramDetach) }.map(drop)
    }
}
