//! Runs pre-registered stop commands in parallel, without allocating.
//!
//! The guard uses `fork`, because `posix_spawn` waits for the `exec`, which can block on a hung
//! disk. That would delay the cgroup kill and the last resort (rule C4 in
//! docs/explanation/safety.md). Each command gets its own process group, reads `/dev/null`, writes
//! to the guard's standard error, and uses ordinary scheduling.

use crate::core::{SlotId, Term, Ticket};
use crate::limits::{MAX_PARALLEL_STOPS, MAX_STOP_COMMAND_ARGS, MAX_STOP_COMMAND_BYTES};
use crate::sys;
use nix::errno::Errno;
use nix::sys::signal::SigSet;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, setpgid};
use std::ffi::{CStr, CString, c_char};
use std::fmt::Write;
use std::ptr;

#[derive(Clone, Copy)]
struct RunningCommand {
    pid: i32,
    ticket: Ticket,
    term: Term,
    is_overdue: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopCommandExit {
    pub ticket: Ticket,
    /// The term for which the command was started.
    pub term: Term,
    pub succeeded: bool,
}

pub struct StopRunner {
    /// The stop commands, with `MAX_STOP_COMMAND_BYTES` reserved for each ticket slot. Memory pages
    /// are touched only where a command is registered.
    packed_commands: Vec<u8>,
    command_lengths: Vec<u16>,
    running_commands: [Option<RunningCommand>; MAX_PARALLEL_STOPS],
    path_env: CString,
}

impl StopRunner {
    /// Allocates all memory that the runner will ever need.
    pub fn new(max_tickets: usize) -> Self {
        let path = std::env::var("PATH").unwrap_or_default();
        let path = if path.is_empty() { "/usr/sbin:/usr/bin:/sbin:/bin" } else { path.as_str() };
        Self {
            packed_commands: vec![0; max_tickets * MAX_STOP_COMMAND_BYTES],
            command_lengths: vec![0; max_tickets],
            running_commands: [None; MAX_PARALLEL_STOPS],
            path_env: CString::new(format!("PATH={path}")).unwrap_or_default(),
        }
    }

    /// `argv` holds NUL-terminated arguments, as validated by the wire decoder.
    pub fn set_command(&mut self, slot: SlotId, argv: &[u8]) {
        assert!(
            argv.len() <= MAX_STOP_COMMAND_BYTES && argv.last() == Some(&0),
            "unvalidated stop command"
        );
        let start = slot.index() * MAX_STOP_COMMAND_BYTES;
        self.packed_commands[start..start + argv.len()].copy_from_slice(argv);
        self.command_lengths[slot.index()] = argv.len() as u16;
    }

    /// Starts the slot's stop command without waiting for its `exec`.
    ///
    /// # Errors
    ///
    /// Returns `EAGAIN` if too many commands are running, `ENOENT` if none is registered, or the
    /// error of `fork`. The caller counts each as a failed stop.
    pub fn spawn_command(&mut self, slot: SlotId, ticket: Ticket, term: Term) -> Result<(), Errno> {
        let free_index =
            self.running_commands.iter().position(Option::is_none).ok_or(Errno::EAGAIN)?;
        let start = slot.index() * MAX_STOP_COMMAND_BYTES;
        let argv =
            &self.packed_commands[start..start + usize::from(self.command_lengths[slot.index()])];
        let pid = fork_and_exec(argv, &self.path_env, ticket, term)?;
        self.running_commands[free_index] =
            Some(RunningCommand { pid, ticket, term, is_overdue: false });
        Ok(())
    }

    /// Never blocks. After SIGCHLD, call this until it returns `None`.
    pub fn reap_exited_command(&mut self) -> Option<StopCommandExit> {
        for entry in &mut self.running_commands {
            let Some(RunningCommand { pid, ticket, term, .. }) = *entry else { continue };
            let succeeded = match waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) | Err(Errno::EINTR) => continue,
                Ok(WaitStatus::Exited(_, code)) => code == 0,
                Ok(_) | Err(_) => false,
            };
            *entry = None;
            return Some(StopCommandExit { ticket, term, succeeded });
        }
        None
    }

    /// Records that the ticket's stop budget is spent. Returns whether its command is still
    /// running.
    pub fn mark_overdue(&mut self, ticket: Ticket) -> bool {
        let running = self.running_commands.iter_mut().flatten().find(|r| r.ticket == ticket);
        running.map(|running| running.is_overdue = true).is_some()
    }

    /// Kills an overdue stop command with everything in its process group.
    pub fn kill_overdue(&mut self, ticket: Ticket) {
        for running in
            self.running_commands.iter().flatten().filter(|r| r.ticket == ticket && r.is_overdue)
        {
            // An error is ignored, because the process group may have exited already.
            let _ = sys::signal_process_group(running.pid, libc::SIGKILL);
        }
    }
}

/// The last byte is never written, so the text is always NUL-terminated.
struct StackCString {
    bytes: [u8; 48],
    len: usize,
}

impl Write for StackCString {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let end = self.len + text.len();
        if end >= self.bytes.len() {
            return Err(std::fmt::Error);
        }
        self.bytes[self.len..end].copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}

fn fork_and_exec(
    packed_args: &[u8],
    path: &CStr,
    ticket: Ticket,
    term: Term,
) -> Result<i32, Errno> {
    let mut argv: [*const c_char; MAX_STOP_COMMAND_ARGS + 1] =
        [ptr::null(); MAX_STOP_COMMAND_ARGS + 1];
    let mut count = 0;
    for arg in packed_args.split_inclusive(|byte| *byte == 0).take(MAX_STOP_COMMAND_ARGS) {
        argv[count] = arg.as_ptr().cast();
        count += 1;
    }
    if count == 0 {
        return Err(Errno::ENOENT);
    }
    let mut ticket_env = StackCString { bytes: [0; 48], len: 0 };
    let mut term_env = StackCString { bytes: [0; 48], len: 0 };
    write!(ticket_env, "TIERCE_TICKET_ID={}", ticket.0).map_err(|_| Errno::EINVAL)?;
    write!(term_env, "TIERCE_TERM={}", term.0).map_err(|_| Errno::EINVAL)?;
    let env = [
        path.as_ptr(),
        ticket_env.bytes.as_ptr().cast(),
        term_env.bytes.as_ptr().cast(),
        ptr::null::<c_char>(),
    ];
    // SAFETY: the child makes only async-signal-safe calls, and never returns.
    match unsafe { fork() }? {
        // SAFETY: `packed_args` ends with NUL (asserted in `set_command`), so each entry of `argv`
        // is a C string within it. Both arrays end with a null pointer.
        ForkResult::Child => unsafe { exec_command(&argv, &env) },
        ForkResult::Parent { child } => {
            // The child also calls `setpgid`, but the guard may need to kill the group before the
            // child has been scheduled.
            let _ = setpgid(child, child);
            tierce_sys::priority::reduce_nice(child);
            Ok(child.as_raw())
        }
    }
}

/// Replaces the process with the command, or exits with status 127.
///
/// # Safety
///
/// Only the child of a fork may call it. Both slices hold C strings, and end with a null pointer.
unsafe fn exec_command(argv: &[*const c_char], env: &[*const c_char]) -> ! {
    // SAFETY: the caller vouches for the pointers. Closing all descriptors is sound, because this
    // function never returns to the code that owns them.
    unsafe {
        // A child that hangs in its `exec` must not keep the watchdog, the lock or a socket open.
        libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32);
        libc::setpgid(0, 0);
        for signal in 1..=libc::SIGRTMAX() {
            libc::signal(signal, libc::SIG_DFL);
        }
        let _ = SigSet::empty().thread_set_mask();
        libc::dup2(libc::open(c"/dev/null".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC), 0);
        libc::dup2(2, 1);
        libc::execve(argv[0], argv.as_ptr(), env.as_ptr());
        for text in ["tierce-guard: stop command not run: ", Errno::last().desc(), "\n"] {
            libc::write(2, text.as_ptr().cast(), text.len());
        }
        libc::_exit(127)
    }
}
