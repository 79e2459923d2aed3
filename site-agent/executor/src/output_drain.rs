//! Keeps a daemon alive that has inherited the output pipes of its script.
//!
//! A write to a pipe without a reader raises SIGPIPE. The reader must outlive this process, even if
//! that dies during the action. So a separate process holds both pipes from the beginning. When the
//! executor stops reading, that process discards the output until the last writer has gone.

use std::ffi::CStr;
use std::io::{self, PipeReader};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::ptr;

use nix::errno::Errno;
use nix::libc;

/// Descriptors 1 and 2 are the read ends. A signal to the agent's whole unit must not close them.
const SCRIPT: &CStr = c"trap '' HUP INT TERM; exec 3<&1 4<&2 >/dev/null 2>&1; read -r line
cat <&3 & cat <&4; wait";

/// Makes `command` fork the drain, which begins to read when the write end of `trigger` closes.
///
/// Call this before the command gets its cgroup and process tag, or the drain would count as a
/// process of the resource. If the drain cannot start, the action runs without it.
pub(crate) fn attach_output_drain(command: &mut Command, trigger: PipeReader) {
    // SAFETY: runs between fork and exec, in a process with one thread, and does not allocate.
    unsafe {
        command.pre_exec(move || -> io::Result<()> {
            // The second fork hands the drain to init, so that the script cannot wait for it.
            let pid = libc::fork();
            if pid == 0 {
                if libc::fork() == 0 {
                    exec_drain(trigger.as_raw_fd());
                }
                libc::_exit(0);
            }
            while pid > 0
                && Errno::result(libc::waitpid(pid, ptr::null_mut(), 0)) == Err(Errno::EINTR)
            {
            }
            Ok(())
        });
    }
}

/// The forked drain cannot log its own failure. This does not wait, because a disk may be frozen.
pub(crate) fn warn_if_drain_is_unavailable(resource: String) {
    drop(tierce_sys::task::spawn_blocking(move || {
        if let Some(missing) = missing_prerequisite(Path::new("/")) {
            tracing::warn!(
                resource = resource.as_str(),
                missing,
                "cannot drain a daemon's output, so a write may kill it; redirect it in the script"
            );
        }
    }));
}

fn missing_prerequisite(root: &Path) -> Option<&'static str> {
    let exists = |path: &str| root.join(path.trim_start_matches('/')).exists();
    let cat = if exists("/usr/bin/cat") { "/usr/bin/cat" } else { "/bin/cat" };
    ["/proc/self/fd", "/bin/sh", cat].into_iter().find(|path| !exists(path))
}

/// Replaces the calling process. Returns only on failure.
fn exec_drain(trigger: RawFd) {
    let argv = [c"sh".as_ptr(), c"-c".as_ptr(), SCRIPT.as_ptr(), ptr::null()];
    let env = [c"PATH=/usr/bin:/bin".as_ptr(), ptr::null()];
    // SAFETY: these are plain system calls. The strings are static, and both arrays end with null.
    unsafe {
        libc::setsid();
        libc::setpriority(libc::PRIO_PROCESS, 0, 0);
        // Opening a pipe through /proc can give the other end.
        let stdout = libc::open(c"/proc/self/fd/1".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC);
        let stderr = libc::open(c"/proc/self/fd/2".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC);
        if libc::dup2(trigger, 0) == 0 && libc::dup2(stdout, 1) == 1 && libc::dup2(stderr, 2) == 2 {
            libc::execve(c"/bin/sh".as_ptr(), argv.as_ptr(), env.as_ptr());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_prerequisite_is_named() {
        let root = tempfile::tempdir().unwrap();
        for path in ["/proc/self/fd", "/bin/sh", "/bin/cat"] {
            assert_eq!(missing_prerequisite(root.path()), Some(path));
            std::fs::create_dir_all(root.path().join(path.trim_start_matches('/'))).unwrap();
        }
        assert_eq!(missing_prerequisite(root.path()), None);
    }
}
