//! Detects that an upgrade has replaced a running program, and executes the new one.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::libc;

/// The kernel appends this to the path of a running program whose file was unlinked.
const DELETED_SUFFIX: &str = " (deleted)";
/// The start of an ELF file holds the sizes of its segments and its build id.
const ELF_HEADER_BYTES: u64 = 4096;

/// Returns the path from which this process was started. An upgrade puts the new program there.
pub fn installed_path() -> PathBuf {
    let running = std::env::current_exe().unwrap_or_default();
    strip_deleted_suffix(&running).unwrap_or(running)
}

/// Returns true if the program file of process `pid` was replaced or removed. Reads no disk.
pub fn is_replaced(pid: u32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe"))
        .is_ok_and(|path| strip_deleted_suffix(&path).is_some())
}

/// Like [`is_replaced`], but false if the same build was installed again. May block on the disk.
pub fn differs_from_installed(pid: u32) -> bool {
    let running = PathBuf::from(format!("/proc/{pid}/exe"));
    let installed = fs::read_link(&running).ok().and_then(|path| strip_deleted_suffix(&path));
    installed
        .is_some_and(|path| read_size_and_header(&path).ok() != read_size_and_header(&running).ok())
}

/// Replaces this process with the installed program, with the same arguments and process id.
/// Returns only if that fails.
pub fn exec_installed() -> io::Error {
    let mut args = std::env::args_os();
    let error =
        Command::new(installed_path()).arg0(args.next().unwrap_or_default()).args(args).exec();
    // `exec` has restored the default action, with which a closed log pipe would kill the caller.
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    error
}

fn strip_deleted_suffix(path: &Path) -> Option<PathBuf> {
    path.to_str()?.strip_suffix(DELETED_SUFFIX).map(PathBuf::from)
}

fn read_size_and_header(path: &Path) -> io::Result<(u64, Vec<u8>)> {
    let (file, mut header) = (File::open(path)?, Vec::new());
    (&file).take(ELF_HEADER_BYTES).read_to_end(&mut header)?;
    Ok((file.metadata()?.len(), header))
}
