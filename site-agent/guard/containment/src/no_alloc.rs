//! File access without the allocator, for the guard.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, AsRawFd as _};

use nix::NixPath;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, openat};
use nix::sys::stat::Mode;

/// Does not allocate for paths under 1,024 bytes, which `nix` keeps on the stack.
pub(crate) fn open_at(
    directory: impl AsFd,
    path: &(impl NixPath + ?Sized),
    flags: OFlag,
) -> io::Result<File> {
    Ok(openat(directory, path, flags | OFlag::O_CLOEXEC, Mode::S_IRUSR | Mode::S_IWUSR)?.into())
}

/// Formats the path on the stack, and fails if it exceeds 128 bytes.
pub(crate) fn open_formatted_path(path: std::fmt::Arguments<'_>, flags: OFlag) -> io::Result<File> {
    let mut buffer = io::Cursor::new([0; 128]);
    buffer.write_fmt(path)?;
    open_at(AT_FDCWD, &buffer.get_ref()[..buffer.position() as usize], flags)
}

/// Calls `visit` with each name in `directory` that does not begin with a dot.
pub(crate) fn for_each_entry(directory: &File, mut visit: impl FnMut(&CStr)) -> io::Result<()> {
    // Offsets in `struct linux_dirent64`.
    const RECLEN_OFFSET: usize = 16;
    const NAME_OFFSET: usize = 19;
    let mut buffer = [0u8; 2048];
    loop {
        let (fd, size) = (directory.as_raw_fd(), buffer.len());
        // SAFETY: the kernel writes at most `size` bytes to `buffer`.
        let bytes_read =
            unsafe { libc::syscall(libc::SYS_getdents64, fd, buffer.as_mut_ptr(), size) };
        let mut entries = &buffer[..Errno::result(bytes_read)? as usize];
        if entries.is_empty() {
            return Ok(());
        }
        while !entries.is_empty() {
            let length = u16::from_ne_bytes([entries[RECLEN_OFFSET], entries[RECLEN_OFFSET + 1]]);
            if entries[NAME_OFFSET] != b'.' {
                visit(CStr::from_bytes_until_nul(&entries[NAME_OFFSET..]).map_err(|_| Errno::EIO)?);
            }
            entries = &entries[length.into()..];
        }
    }
}
