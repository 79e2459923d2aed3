//! Stop commands: registered beforehand, run without allocating, several at a time.
//!
//! The guard forks, because `posix_spawn` waits for the `exec`, and so for a disk that may hang.
//! The kill and the reset must not wait (C4). Each command gets its own process group, reads
//! `/dev/null`, writes to the guard's standard error, and uses ordinary scheduling.

use crate::core::{SlotId, Term, Ticket};
use crate::limits::{MAX_COMMAND, MAX_PARALLEL_STOPS, MAX_WORDS};
use crate::sys;
use nix::errno::Errno;
use nix::sys::signal::SigSet;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, setpgid};
use std::ffi::{CStr, CString, c_char};
use std::fmt::Write;
use std::ptr;

#[derive(Clone, Copy)]
struct Running {
    pid: i32,
    ticket: Ticket,
    term: Term,
    is_overdue: bool,
}

/// A stop command that ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ended {
    /// Whose.
    pub ticket: Ticket,
    /// For which grant it was run.
    pub term: Term,
    /// Exit status 0.
    pub ok: bool,
}

/// Commands per place in the table, and what is running now.
pub struct Stopper {
    /// `MAX_COMMAND` bytes per place; pages are touched only where a command is registered.
    commands: Vec<u8>,
    lengths: Vec<u16>,
    running: [Option<Running>; MAX_PARALLEL_STOPS],
    path: CString,
}

impl Stopper {
    /// Room for so many tickets. Allocates everything that will ever be needed.
    pub fn new(max_tickets: usize) -> Self {
        let path = std::env::var("PATH").unwrap_or_default();
        let path = if path.is_empty() { "/usr/sbin:/usr/bin:/sbin:/bin" } else { path.as_str() };
        Self {
            commands: vec![0; max_tickets * MAX_COMMAND],
            lengths: vec![0; max_tickets],
            running: [None; MAX_PARALLEL_STOPS],
            path: CString::new(format!("PATH={path}")).unwrap_or_default(),
        }
    }

    /// Registers the command of a place: words each ended by NUL, as the decoder checked.
    pub fn set(&mut self, slot: SlotId, words: &[u8]) {
        assert!(words.len() <= MAX_COMMAND && words.last() == Some(&0), "the decoder checks");
        let start = slot.index() * MAX_COMMAND;
        self.commands[start..start + words.len()].copy_from_slice(words);
        self.lengths[slot.index()] = words.len() as u16;
    }

    /// Runs the command of a place. An error counts as a failed stop.
    pub fn run(&mut self, slot: SlotId, ticket: Ticket, term: Term) -> Result<(), Errno> {
        let free = self.running.iter().position(Option::is_none).ok_or(Errno::EAGAIN)?;
        let start = slot.index() * MAX_COMMAND;
        let words = &self.commands[start..start + usize::from(self.lengths[slot.index()])];
        let pid = spawn(words, &self.path, ticket, term)?;
        self.running[free] = Some(Running { pid, ticket, term, is_overdue: false });
        Ok(())
    }

    /// The next command that has ended. Called until `None` after SIGCHLD.
    pub fn reap(&mut self) -> Option<Ended> {
        for place in &mut self.running {
            let Some(Running { pid, ticket, term, .. }) = *place else { continue };
            let ok = match waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) | Err(Errno::EINTR) => continue,
                Ok(WaitStatus::Exited(_, code)) => code == 0,
                Ok(_) | Err(_) => false,
            };
            *place = None;
            return Some(Ended { ticket, term, ok });
        }
        None
    }

    /// Notes that the ticket's stop budget is over. Returns whether its command still runs.
    pub fn mark_overdue(&mut self, ticket: Ticket) -> bool {
        let running = self.running.iter_mut().flatten().find(|r| r.ticket == ticket);
        running.map(|running| running.is_overdue = true).is_some()
    }

    /// Kills an overdue stop command with everything in its process group.
    pub fn kill_overdue(&mut self, ticket: Ticket) {
        for running in self.running.iter().flatten().filter(|r| r.ticket == ticket && r.is_overdue)
        {
            let _ = sys::kill_group(running.pid, libc::SIGKILL); // gone already is as good
        }
    }
}

/// Text on the stack, ended by NUL.
struct Word([u8; 48], usize);

impl Write for Word {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let end = self.1 + text.len();
        if end >= self.0.len() {
            return Err(std::fmt::Error);
        }
        self.0[self.1..end].copy_from_slice(text.as_bytes());
        self.1 = end;
        Ok(())
    }
}

fn spawn(words: &[u8], path: &CStr, ticket: Ticket, term: Term) -> Result<i32, Errno> {
    let mut argv: [*const c_char; MAX_WORDS + 1] = [ptr::null(); MAX_WORDS + 1];
    let mut count = 0;
    for word in words.split_inclusive(|byte| *byte == 0).take(MAX_WORDS) {
        argv[count] = word.as_ptr().cast();
        count += 1;
    }
    if count == 0 {
        return Err(Errno::ENOENT);
    }
    let mut ticket_word = Word([0; 48], 0);
    let mut term_word = Word([0; 48], 0);
    write!(ticket_word, "TIERCE_TICKET_ID={}", ticket.0).map_err(|_| Errno::EINVAL)?;
    write!(term_word, "TIERCE_TERM={}", term.0).map_err(|_| Errno::EINVAL)?;
    let env = [
        path.as_ptr(),
        ticket_word.0.as_ptr().cast(),
        term_word.0.as_ptr().cast(),
        ptr::null::<c_char>(),
    ];
    // SAFETY: the child makes only async-signal-safe calls, and never returns.
    match unsafe { fork() }? {
        // SAFETY: `words` ends with NUL (asserted in `set`), so each entry of `argv` is a C string
        // within it. Both arrays end with a null pointer.
        ForkResult::Child => unsafe { exec_command(&argv, &env) },
        ForkResult::Parent { child } => {
            // The child does the same, but a kill of its group may come before it has run.
            let _ = setpgid(child, child);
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
    // SAFETY: the caller vouches for the pointers. No owner of a closed descriptor runs again.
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
