//! Reloads the crash kernel with a key for signing its announcements.
//!
//! Only the distribution knows which kernel, initramfs and arguments to load, so this module runs
//! the distribution's loader, such as `kdump-config reload`. The loader runs in a private mount
//! namespace in which this program is mounted over `kexec`. When called as `kexec`, this program
//! appends the key to a copy of the initramfs, and calls the real `kexec`. The key and the copy are
//! kept in a ramfs, which is never swapped out and disappears with the namespace.

#![expect(clippy::disallowed_methods, reason = "this program has no async runtime")]

use std::ffi::{CString, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, FromRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use tierce_kdump::{PublicKey, SecretKey};

use crate::identity::CrashKernelIdentity;
use crate::prefix_error_with;

const RAMFS_DIR: &str = "/run/tierce-dump";
const REAL_KEXEC_PATH: &str = "/run/tierce-dump/kexec";
const KEY_ARCHIVE_PATH: &str = "/run/tierce-dump/archive";
const INITRAMFS_COPY_PATH: &str = "/run/tierce-dump/initramfs";
/// Exists only if the most recent `kexec -p` loaded the key.
const KEY_LOADED_MARKER: &str = "/run/tierce-dump/has-key";
/// A crash kernel loader calls `kexec` several times. The loader counts as finished once it has
/// made no call for this long.
const LOADER_SETTLE_MS: u16 = 2_000;
/// How often `keep_key_loaded` looks for `kexec` again while that program is not installed.
const KEXEC_SEARCH_INTERVAL_MS: u16 = 60_000;

/// The arguments of `tierce-dump arm` and `tierce-dump watch`: `NODE ADDRESS.. -- LOADER..`.
pub(crate) struct CrashKernelReloadArgs<'a> {
    node: &'a str,
    peers: Vec<SocketAddr>,
    loader_program: &'a str,
    loader_args: &'a [&'a str],
}

impl<'a> CrashKernelReloadArgs<'a> {
    pub(crate) fn parse(args: &'a [&'a str]) -> Option<Self> {
        let (node_args, loader) = args.split_at(args.iter().position(|arg| *arg == "--")?);
        let (node, peers) = node_args.split_first().filter(|(node, _)| !node.contains('\n'))?;
        let peers = peers.iter().map(|peer| peer.parse().ok()).collect::<Option<_>>()?;
        let (program, arguments) = loader[1..].split_first()?;
        Some(Self { node, peers, loader_program: program, loader_args: arguments })
    }
}

/// Prints exactly one line: `key=PUBLIC_KEY` or `error=REASON`.
pub(crate) fn print_key_or_error(result: io::Result<PublicKey>) -> ExitCode {
    let (line, code) = match result {
        Ok(key) => (format!("key={key}"), ExitCode::SUCCESS),
        Err(error) => (format!("error={error}").replace(char::is_control, " "), ExitCode::FAILURE),
    };
    // A write error is ignored, because the process that reads stdout may have exited.
    let _ = writeln!(io::stdout(), "{line}");
    code
}

fn find_kexec() -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = [PathBuf::from("/sbin")].into_iter().chain(std::env::split_paths(&path));
    let found = dirs.find_map(|dir| dir.join("kexec").canonicalize().ok());
    found.ok_or_else(|| io::Error::other("kexec is not installed"))
}

fn is_crash_kernel_loaded() -> bool {
    fs::read("/sys/kernel/kexec_crash_loaded").is_ok_and(|flag| flag.starts_with(b"1"))
}

/// Reloads the crash kernel with a new signing key, and returns the public key. Refuses if no crash
/// kernel is loaded, because an operator may have unloaded it on purpose.
pub(crate) fn reload_with_new_key(request: &CrashKernelReloadArgs<'_>) -> io::Result<PublicKey> {
    if !is_crash_kernel_loaded() {
        return Err(io::Error::other("no crash kernel is loaded"));
    }
    let mut key = SecretKey([0; 32]);
    getrandom::fill(&mut key.0).map_err(prefix_error_with("generating a key"))?;
    let boot_id = tierce_sys::boot_id()?;
    let identity = CrashKernelIdentity {
        key,
        node: request.node.to_owned(),
        boot_id,
        peers: request.peers.clone(),
    };
    intercept_kexec(&find_kexec()?)
        .map_err(prefix_error_with("creating a private mount namespace"))?;
    fs::write(KEY_ARCHIVE_PATH, identity.to_cpio())?;
    let program = request.loader_program;
    let mut loader = Command::new(program);
    loader.args(request.loader_args).stdin(Stdio::null()).stdout(io::stderr());
    let status = loader.status().map_err(prefix_error_with(program))?;
    if !status.success() {
        return Err(prefix_error_with(program)(status));
    }
    if !is_crash_kernel_loaded() || !Path::new(KEY_LOADED_MARKER).exists() {
        return Err(io::Error::other(format!(
            "{program} has not loaded an initramfs with the key"
        )));
    }
    Ok(identity.key.public_key())
}

/// Enters a private mount namespace, and bind-mounts this program over `kexec` there.
fn intercept_kexec(kexec: &Path) -> io::Result<()> {
    const NONE: Option<&str> = None;
    let bind = |from: &Path, to: &Path| mount(Some(from), to, NONE, MsFlags::MS_BIND, NONE);
    // Look up this program's path before `unshare`. Afterwards, the kernel would report a path that
    // ignores an enclosing chroot.
    let program = std::env::current_exe()?;
    fs::create_dir_all(RAMFS_DIR)?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    mount(Some("ramfs"), RAMFS_DIR, Some("ramfs"), MsFlags::empty(), Some("mode=700"))?;
    File::create(REAL_KEXEC_PATH)?;
    bind(kexec, Path::new(REAL_KEXEC_PATH))?;
    Ok(bind(&program, kexec)?)
}

/// Handles the loader's call of `kexec`, and adds the key if the call loads a crash kernel. If the
/// key cannot be added, runs the real `kexec` with the original arguments, because a crash kernel
/// without a key is better than none.
pub(crate) fn run_as_kexec(arguments: &[OsString]) -> ExitCode {
    if arguments.iter().any(|arg| arg == "-p" || arg == "--load-panic") {
        let _ = fs::remove_file(KEY_LOADED_MARKER);
        if let Some((initramfs, rewritten)) = redirect_initrd_arg(arguments) {
            match load_crash_kernel_with_key(&initramfs, &rewritten) {
                Ok(()) => return ExitCode::SUCCESS,
                Err(error) => eprintln!("tierce-dump: the crash kernel gets no key: {error}"),
            }
        }
    }
    eprintln!("error: {REAL_KEXEC_PATH}: {}", Command::new(REAL_KEXEC_PATH).args(arguments).exec());
    ExitCode::FAILURE
}

/// Returns the original initramfs path, and the arguments with `INITRAMFS_COPY_PATH` in its place.
/// Returns `None` if the arguments name no initramfs.
fn redirect_initrd_arg(arguments: &[OsString]) -> Option<(PathBuf, Vec<OsString>)> {
    let mut rewritten = arguments.to_vec();
    let is_initrd = |arg: &OsString| arg.as_bytes().starts_with(b"--initrd");
    let index = arguments.iter().rposition(is_initrd)?;
    let original = match arguments[index].to_str()?.split_once('=') {
        Some((_, path)) => path.into(),
        None => (index + 1 < rewritten.len()).then(|| rewritten.remove(index + 1))?,
    };
    rewritten[index] = format!("--initrd={INITRAMFS_COPY_PATH}").into();
    Some((original.into(), rewritten))
}

fn load_crash_kernel_with_key(initramfs: &Path, arguments: &[OsString]) -> io::Result<()> {
    let mut combined = fs::read(initramfs)?;
    // Pad with zeros: the appended cpio archive must start at a multiple of four bytes, and the
    // kernel's LZ4 decompressor needs four zero bytes to detect the end of the original initramfs.
    combined.resize(combined.len().next_multiple_of(4) + 4, 0);
    combined.extend(fs::read(KEY_ARCHIVE_PATH)?);
    fs::write(INITRAMFS_COPY_PATH, combined)?;
    let status = Command::new(REAL_KEXEC_PATH).args(arguments).status()?;
    if status.success() {
        fs::write(KEY_LOADED_MARKER, "")
    } else {
        Err(prefix_error_with("kexec")(status))
    }
}

/// Gives the crash kernel a key now, and again after each use of `kexec` by another program, until
/// stdin closes.
///
/// The distribution reloads the crash kernel when processors or memory change, which drops the key.
/// The kernel does not report a reload, so this function watches the `kexec` binary instead.
pub(crate) fn keep_key_loaded(args: &[&str]) -> io::Result<()> {
    let program = std::env::current_exe()?;
    loop {
        // A child process generates the key, so that this long-lived process never holds it.
        Command::new(&program)
            .arg("arm")
            .args(args)
            .status()
            .map_err(prefix_error_with("tierce-dump"))?;
        let mut inotify = find_kexec().ok().map(|kexec| watch_executions(&kexec)).transpose()?;
        let mut timeout =
            if inotify.is_some() { PollTimeout::NONE } else { KEXEC_SEARCH_INTERVAL_MS.into() };
        loop {
            let input = io::stdin();
            let files = [Some(input.as_fd()), inotify.as_ref().map(File::as_fd)];
            let poll_fds = files.into_iter().flatten().map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            let mut poll_fds: Vec<_> = poll_fds.collect();
            if poll(&mut poll_fds, timeout)? == 0 {
                break;
            }
            if poll_fds[0].any() == Some(true) {
                return Ok(());
            }
            inotify.as_mut().map(|inotify| inotify.read(&mut [0; 4096])).transpose()?;
            timeout = LOADER_SETTLE_MS.into();
        }
    }
}

/// Returns an inotify descriptor that becomes readable when `program` has run or has been replaced.
fn watch_executions(program: &Path) -> io::Result<File> {
    let checked = |result| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) };
    let path = CString::new(program.as_os_str().as_bytes())?;
    // SAFETY: the call takes no pointer.
    let fd = checked(unsafe { libc::inotify_init1(libc::IN_CLOEXEC) })?;
    // SAFETY: the descriptor is new, and nothing else owns it.
    let file = unsafe { File::from_raw_fd(fd) };
    let events = libc::IN_CLOSE_NOWRITE | libc::IN_DELETE_SELF;
    // SAFETY: the path ends with NUL, and lives through the call.
    checked(unsafe { libc::inotify_add_watch(fd, path.as_ptr(), events) })?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initrd_arg_is_redirected_with_or_without_equals_sign() {
        let split_args = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        let rewritten = split_args(&format!("-p --initrd={INITRAMFS_COPY_PATH} /vmlinuz"));
        for line in ["-p --initrd=/a=b /vmlinuz", "-p --initrd /a=b /vmlinuz"] {
            assert_eq!(
                redirect_initrd_arg(&split_args(line)),
                Some(("/a=b".into(), rewritten.clone()))
            );
        }
        assert_eq!(redirect_initrd_arg(&split_args("-p -u")), None);
        assert_eq!(redirect_initrd_arg(&split_args("-p --initrd")), None);
    }

    #[test]
    fn parse_requires_node_peer_ports_and_loader() {
        let parses = |line: &str| {
            CrashKernelReloadArgs::parse(&line.split(' ').collect::<Vec<_>>()).is_some()
        };
        assert!(parses("n1 10.0.0.2:5412 -- kdump-config reload"));
        for invalid in ["-- load", "n1 10.0.0.2 -- load", "n1 10.0.0.2:5412 --", "n1"] {
            assert!(!parses(invalid), "{invalid}");
        }
    }
}
