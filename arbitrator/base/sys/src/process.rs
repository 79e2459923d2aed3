//! Runs a program to its end, in bounded time and memory.
//!
//! The runner reads the output continuously, so the program never blocks on a full pipe. After the
//! program exits, the runner waits only briefly for the end of the output, because a daemon that
//! the program started may keep the pipe open.
//!
//! The runner reaps the program only after it has sent its last signal. Until then the pid cannot
//! be reused, so no signal hits another process. Dropping the future of a run kills the program.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::net::Shutdown;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{sleep, timeout};

use crate::priority;
use crate::task::{Queue, spawn_realtime_thread, start_spawner};

/// The longest wait for the end of the output after the program has ended.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
const READ_BUFFER_BYTES: usize = 16 << 10;

/// The process group of a program, which decides whom the runner's signals reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessGroup {
    /// The runner makes a new group, and signals all its processes.
    New,
    /// The command calls `setsid` before `exec`. The runner signals the group that results.
    FromSetsid,
    /// The program stays in the caller's group. The runner signals only the program.
    Inherited,
}

impl ProcessGroup {
    fn signal(self, pid: Pid, signal: Signal) {
        // Errors are ignored, because waiting for the exit shows whether the signal worked.
        let _ = match self {
            Self::New | Self::FromSetsid => killpg(pid, signal),
            Self::Inherited => kill(pid, signal),
        };
    }
}

/// The part of an output stream that the runner keeps.
#[derive(Clone, Copy, Debug)]
pub enum CaptureLimit {
    /// At most this many bytes from the start.
    Head(usize),
    /// At most this many bytes from the end.
    Tail(usize),
}

/// Runs a program with these limits on time and output. It overrides all three standard streams of
/// the command.
#[derive(Clone, Copy)]
pub struct ProgramRunner<'a> {
    /// The time until the first signal. Use `Duration::MAX` if the caller enforces its own limit.
    pub timeout: Duration,
    /// The time between SIGTERM and SIGKILL. With `None`, the first signal is SIGKILL.
    pub sigterm_grace: Option<Duration>,
    /// The time after SIGKILL until the runner stops waiting for the exit.
    pub wait_after_sigkill: Duration,
    /// Determines which processes receive SIGTERM and SIGKILL.
    pub group: ProcessGroup,
    /// Kills the rest of the group even if the program exits by itself.
    pub kills_group_on_exit: bool,
    /// The program's whole input.
    pub stdin: &'a [u8],
    pub stdout_limit: CaptureLimit,
    pub stderr_limit: CaptureLimit,
}

/// The reason why the runner has signalled a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// [`ProgramRunner::timeout`] has passed.
    TimedOut,
    /// The future given to `ProgramRunner::run_until_cancelled` has completed.
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Termination {
    /// The program ended without a signal from the runner.
    Exited(ExitStatus),
    /// The runner signalled the program. The status is `None` if the program outlasted
    /// `ProgramRunner::wait_after_sigkill`, for example because it is stuck in the kernel.
    Interrupted(Interruption, Option<ExitStatus>),
}

#[derive(Debug)]
pub struct CapturedOutput {
    /// The bytes that [`CaptureLimit`] has selected.
    pub bytes: Vec<u8>,
    /// True if the program wrote more than the limit.
    pub truncated: bool,
}

impl CapturedOutput {
    /// Decodes the bytes as UTF-8, and replaces invalid sequences.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

/// How a program has ended, and the output that was captured from it.
#[derive(Debug)]
pub struct FinishedProgram {
    pub termination: Termination,
    /// Captured even after an interruption.
    pub stdout: CapturedOutput,
    /// Captured even after an interruption.
    pub stderr: CapturedOutput,
    /// Another process still had one of the pipes open at the end.
    pub pipes_still_open: bool,
}

impl ProgramRunner<'_> {
    /// Creates a runner that starts the program in a new process group, and kills that group after
    /// `timeout`. It gives no input, and keeps the first 256 MiB of standard output and the last 64
    /// KiB of standard error.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            sigterm_grace: None,
            wait_after_sigkill: Duration::from_secs(5),
            group: ProcessGroup::New,
            kills_group_on_exit: false,
            stdin: &[],
            stdout_limit: CaptureLimit::Head(256 << 20),
            stderr_limit: CaptureLimit::Tail(64 << 10),
        }
    }

    /// Like [`Self::new`], but keeps the program in the caller's process group, so that a signal to
    /// that group, such as Ctrl-C, ends the program too. This suits terminal commands and resource
    /// agents. At `timeout`, the run returns without waiting for the killed program.
    pub fn foreground(timeout: Duration) -> Self {
        Self {
            group: ProcessGroup::Inherited,
            wait_after_sigkill: Duration::ZERO,
            ..Self::new(timeout)
        }
    }

    /// Runs `command` to its end. A timeout or a non-zero exit status is not an error.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started or monitored.
    pub async fn run(self, command: &mut Command) -> io::Result<FinishedProgram> {
        self.run_until_cancelled(command, std::future::pending()).await
    }

    /// Like [`Self::run`], but also interrupts the program when `cancel` completes.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started or monitored.
    pub async fn run_until_cancelled(
        self,
        command: &mut Command,
        cancel: impl Future<Output = ()>,
    ) -> io::Result<FinishedProgram> {
        if self.group == ProcessGroup::New {
            command.process_group(0);
        }
        command.stdin(stdin_from_bytes(self.stdin)?).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = spawn_child(command, self.group).await?;
        let pipes = child.child.as_mut().map(|child| (child.stdout.take(), child.stderr.take()));
        let (stdout, stderr) = pipes.unwrap_or_default();
        let mut stdout = OutputCollector::new(stdout.map(OwnedFd::from), self.stdout_limit)?;
        let mut stderr = OutputCollector::new(stderr.map(OwnedFd::from), self.stderr_limit)?;
        let mut supervision = Box::pin(self.wait_or_kill(child, cancel));
        let termination = tokio::select! {
            biased;
            termination = &mut supervision => termination?,
            () = drain_both(&mut stdout, &mut stderr) => supervision.await?,
        };
        let pipes_still_open =
            timeout(OUTPUT_DRAIN_TIMEOUT, drain_both(&mut stdout, &mut stderr)).await.is_err();
        Ok(FinishedProgram {
            termination,
            stdout: stdout.finish(),
            stderr: stderr.finish(),
            pipes_still_open,
        })
    }

    /// Runs a program whose standard output is useful only if it is complete.
    ///
    /// # Errors
    ///
    /// Fails like `run`, and also with `TimedOut`, or with `FileTooLarge` if the output was
    /// truncated.
    pub async fn output(self, command: &mut Command) -> io::Result<Output> {
        let FinishedProgram { termination, stdout, stderr, .. } = self.run(command).await?;
        if stdout.truncated {
            let message = format!("the output is longer than {} bytes", stdout.bytes.len());
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        let Termination::Exited(status) = termination else {
            let message = format!("it was still running after {:?}", self.timeout);
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        };
        Ok(Output { status, stdout: stdout.bytes, stderr: stderr.bytes })
    }

    /// Like [`Self::run`], but blocks the thread.
    ///
    /// # Errors
    ///
    /// Fails like `run`, or if no runtime or thread can be created.
    pub fn blocking_run(self, command: &mut Command) -> io::Result<FinishedProgram> {
        block_on(self.run(command))
    }

    /// Like [`Self::output`], but blocks the thread.
    ///
    /// # Errors
    ///
    /// Fails like `output`, or if no runtime or thread can be created.
    pub fn blocking_output(self, command: &mut Command) -> io::Result<Output> {
        block_on(self.output(command))
    }

    async fn wait_or_kill(
        self,
        child: KillOnDropChild,
        cancel: impl Future<Output = ()>,
    ) -> io::Result<Termination> {
        let exit = open_pidfd(child.pid)?;
        let interruption = tokio::select! {
            biased;
            ready = exit.readable() => {
                ready?.retain_ready();
                if self.kills_group_on_exit {
                    child.signal(Signal::SIGKILL);
                }
                return child.reap().map(Termination::Exited);
            }
            () = cancel => Interruption::Cancelled,
            () = sleep(self.timeout) => Interruption::TimedOut,
        };
        if let Some(grace) = self.sigterm_grace {
            child.signal(Signal::SIGTERM);
            let _ = timeout(grace, exit.readable()).await;
        }
        // SIGKILL is sent even if the program has exited, because other processes in its group may
        // have ignored SIGTERM.
        child.signal(Signal::SIGKILL);
        let ended = matches!(timeout(self.wait_after_sigkill, exit.readable()).await, Ok(Ok(_)));
        Ok(Termination::Interrupted(interruption, ended.then(|| child.reap()).transpose()?))
    }
}

/// Returns a descriptor that becomes readable when the process ends.
///
/// # Errors
///
/// Fails if the process does not exist, or the descriptor cannot be opened or registered.
pub fn open_pidfd(pid: Pid) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: this system call takes no pointers.
    let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) })?;
    // SAFETY: the kernel has just opened this descriptor, so it has no other owner.
    let fd = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    // SAFETY: the `AsyncFd` owns the descriptor, which stays open and the same while it lives.
    Ok(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE)? })
}

/// Puts the input into a file in memory rather than a pipe. If this process died while writing to a
/// pipe, the program would mistake the partial input for the whole.
fn stdin_from_bytes(bytes: &[u8]) -> io::Result<Stdio> {
    if bytes.is_empty() {
        return Ok(Stdio::null());
    }
    let file = File::from(memfd_create(c"stdin", MFdFlags::MFD_CLOEXEC)?);
    file.write_all_at(bytes, 0)?;
    Ok(file.into())
}

fn block_on<T: Send>(work: impl Future<Output = io::Result<T>> + Send) -> io::Result<T> {
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work);
    if tokio::runtime::Handle::try_current().is_err() {
        return run();
    }
    // The caller is inside a runtime, and Tokio cannot nest another on the same thread.
    thread::scope(|scope| {
        let result = thread::Builder::new().spawn_scoped(scope, run)?.join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// `Command::spawn` blocks until the child has been scheduled, has joined its cgroup and has read
/// its program. That can outlast a short lease, so a thread on the lease's path delegates it.
async fn spawn_child(command: &mut Command, group: ProcessGroup) -> io::Result<KillOnDropChild> {
    if !priority::is_current_thread_preferred() {
        return KillOnDropChild::spawn(command, group);
    }
    let (pid_rx, pid_tx) = UnixStream::pair()?;
    pid_rx.set_nonblocking(true)?;
    let pid_tx = Arc::new(pid_tx);
    // The closure stays in the command, and must do nothing in a later run.
    let weak_pid_tx = Arc::downgrade(&pid_tx);
    // SAFETY: the closure makes only system calls and atomic operations. It frees nothing, because
    // the spawning thread holds a strong reference.
    unsafe {
        command.pre_exec(move || {
            let Some(socket) = weak_pid_tx.upgrade() else { return Ok(()) };
            io::Write::write_all(&mut &*socket, &std::process::id().to_ne_bytes())
        });
    }
    let mut owned_command = std::mem::replace(command, Command::new(command.get_program()));
    let (result_tx, result_rx) = oneshot::channel();
    run_on_new_thread(move || {
        let child = KillOnDropChild::spawn(&mut owned_command, group);
        drop(pid_tx);
        let _ = result_tx.send((owned_command, child));
    })?;
    let mut pending = PendingSpawn { result_rx, pid_rx, group };
    let (returned_command, child) = (&mut pending.result_rx).await.map_err(io::Error::other)?;
    *command = returned_command;
    child
}

/// A job without a thread is dropped.
fn run_on_new_thread(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let create_thread = move || {
        if let Err(error) = spawn_realtime_thread("spawn", job) {
            tracing::warn!(%error, "cannot create the thread that starts a program");
        }
    };
    start_spawner(Queue::Programs)?
        .send(Box::new(create_thread))
        .map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// Ensures, without waiting, that no program starts after its cancellation.
///
/// The child sends its pid just before `exec`. A drop shuts the socket down. Then either the pid
/// has arrived and the child is killed, or the child fails to send it and ends.
struct PendingSpawn {
    result_rx: oneshot::Receiver<(Command, io::Result<KillOnDropChild>)>,
    pid_rx: UnixStream,
    group: ProcessGroup,
}

impl Drop for PendingSpawn {
    fn drop(&mut self) {
        let _ = self.pid_rx.shutdown(Shutdown::Read);
        let mut pid = [0; 4];
        // After the spawn, `KillOnDropChild` is responsible.
        if io::Read::read_exact(&mut self.pid_rx, &mut pid).is_ok()
            && matches!(self.result_rx.try_recv(), Err(TryRecvError::Empty))
        {
            self.group.signal(Pid::from_raw(i32::from_ne_bytes(pid)), Signal::SIGKILL);
        }
    }
}

/// Kills and reaps a child when dropped, unless it is reaped already.
struct KillOnDropChild {
    child: Option<Child>,
    pid: Pid,
    group: ProcessGroup,
}

impl KillOnDropChild {
    fn spawn(command: &mut Command, group: ProcessGroup) -> io::Result<Self> {
        let child = command.spawn()?;
        let pid = Pid::from_raw(child.id().cast_signed());
        Ok(Self { child: Some(child), pid, group })
    }

    fn signal(&self, signal: Signal) {
        self.group.signal(self.pid, signal);
    }

    /// The child must have ended, or this blocks.
    fn reap(mut self) -> io::Result<ExitStatus> {
        self.child.take().expect("only reaping takes the child").wait()
    }
}

impl Drop for KillOnDropChild {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        self.signal(Signal::SIGKILL);
        // If the child has not ended yet, a thread reaps it, so that `drop` neither blocks nor
        // leaves a zombie.
        if !matches!(child.try_wait(), Ok(Some(_)))
            && let Err(error) =
                thread::Builder::new().name("reaper".into()).spawn(move || child.wait())
        {
            tracing::warn!(%error, "no thread to reap a killed program; a zombie stays");
        }
    }
}

struct OutputCollector {
    pipe: Option<Receiver>,
    limit: CaptureLimit,
    captured: VecDeque<u8>,
    truncated: bool,
}

impl OutputCollector {
    fn new(pipe: Option<OwnedFd>, limit: CaptureLimit) -> io::Result<Self> {
        let pipe = pipe.map(Receiver::from_owned_fd).transpose()?;
        Ok(Self { pipe, limit, captured: VecDeque::new(), truncated: false })
    }

    /// Reads to the end. Cancelling it loses no data.
    async fn drain(&mut self) {
        let Some(pipe) = &mut self.pipe else { return };
        let (CaptureLimit::Head(limit) | CaptureLimit::Tail(limit)) = self.limit;
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        while let Ok(length @ 1..) = pipe.read(&mut buffer).await {
            self.captured.extend(&buffer[..length]);
            let surplus = self.captured.len().saturating_sub(limit);
            self.truncated |= surplus > 0;
            match self.limit {
                CaptureLimit::Head(_) => self.captured.truncate(limit),
                CaptureLimit::Tail(_) => drop(self.captured.drain(..surplus)),
            }
        }
        self.pipe = None;
    }

    fn finish(self) -> CapturedOutput {
        CapturedOutput { bytes: self.captured.into(), truncated: self.truncated }
    }
}

async fn drain_both(stdout: &mut OutputCollector, stderr: &mut OutputCollector) {
    tokio::join!(stdout.drain(), stderr.drain());
}

// The tests of the executor and of fencing cover misbehaving programs and their children.
#[cfg(test)]
mod tests {
    use super::*;

    const LONG_TIMEOUT: Duration = Duration::from_mins(1);

    fn shell_command(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn large_stdin_is_delivered_completely() {
        let input = vec![b'x'; 3 << 20];
        let runner = ProgramRunner { stdin: &input, ..ProgramRunner::new(Duration::MAX) };
        let output = runner.blocking_output(&mut shell_command("cat; exit 3")).unwrap();
        assert_eq!((output.status.code(), output.stdout.len()), (Some(3), input.len()));
    }

    #[test]
    fn truncated_stdout_fails_output_but_not_run() {
        let runner = ProgramRunner {
            stdout_limit: CaptureLimit::Head(2),
            stderr_limit: CaptureLimit::Tail(2),
            ..ProgramRunner::new(LONG_TIMEOUT)
        };
        let mut command = shell_command("printf abc; printf abc >&2");
        let completion = runner.blocking_run(&mut command).unwrap();
        assert_eq!([completion.stdout.text(), completion.stderr.text()], ["ab", "bc"]);
        let error = runner.blocking_output(&mut command).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }

    #[tokio::test]
    async fn slow_spawn_does_not_block_a_preferred_thread_and_ends_with_its_future() {
        priority::prefer_current_thread();
        let (mut parent, child) = UnixStream::pair().unwrap();
        child.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut command = Command::new("sleep");
        // SAFETY: the closure makes only system calls.
        unsafe {
            command.arg("60").pre_exec(move || {
                io::Read::read_exact(&mut &child, &mut [0])?;
                io::Write::write_all(&mut &child, &std::process::id().to_ne_bytes())
            });
        }
        let mut run = Box::pin(spawn_child(&mut command, ProcessGroup::Inherited));
        assert!(timeout(Duration::from_millis(10), &mut run).await.is_err());
        // A drop that waited would let the child time out, and the next lines fail.
        drop(run);
        io::Write::write_all(&mut parent, &[0]).unwrap();
        let mut pid = [0; 4];
        io::Read::read_exact(&mut parent, &mut pid).unwrap();
        let exit = async {
            while kill(Pid::from_raw(i32::from_ne_bytes(pid)), None).is_ok() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(20), exit).await.unwrap();
    }

    #[tokio::test]
    async fn preferred_thread_runs_one_command_twice() {
        priority::prefer_current_thread();
        let mut command = shell_command("printf abc");
        for _ in 0..2 {
            let output = ProgramRunner::new(LONG_TIMEOUT).output(&mut command).await.unwrap();
            assert_eq!(output.stdout, b"abc");
        }
    }

    #[tokio::test]
    async fn a_blocking_run_times_out_inside_a_runtime() {
        for runner in [ProgramRunner::new, ProgramRunner::foreground]
            .map(|new| new(Duration::from_millis(50)))
        {
            let error = runner.blocking_output(&mut shell_command("exec yes >&2")).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        }
    }

    #[test]
    fn only_a_foreground_program_shares_our_group() {
        let shares_group = |runner: ProgramRunner<'_>| {
            let completion =
                runner.blocking_run(&mut shell_command("cut -d' ' -f5 /proc/self/stat"));
            completion.unwrap().stdout.text().trim() == nix::unistd::getpgrp().to_string()
        };
        assert!(
            shares_group(ProgramRunner::foreground(LONG_TIMEOUT))
                && !shares_group(ProgramRunner::new(LONG_TIMEOUT))
        );
    }
}
