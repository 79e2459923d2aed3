//! Controls a running guest through its serial shell, its console and QEMU's QMP socket.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, SystemTime};

use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use tierce_tests::wait::poll_until;

use crate::clock::MonoTime;
use crate::error::{Result, RigError};
use crate::limits::{GUEST_TIMEOUT, LOG_TAIL_LINES, POWER_OFF_TIMEOUT};
use crate::machine::kill_on_parent_exit;
use crate::proc::read_cpu_time;

/// Runs one quoted command for each line on the second serial port. An answer is the command's
/// output, the byte 0x1e, and a line with the exit status.
pub const SERIAL_SHELL_SCRIPT: &str = concat!(
    r"exec 3<>/dev/ttyS1; stty raw -echo <&3; printf '\0360\n' >&3",
    r#"
while IFS= read -r line <&3; do
	eval "line=$line"; (eval "$line") </dev/null >&3 2>&3 3>&-; printf '\036%s\n' $? >&3
done"#
);
const EXIT_STATUS_SEPARATOR: u8 = 0o36;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitCause {
    /// The hardware watchdog has fired.
    Watchdog,
    /// The kernel has reset the machine: sysrq, `softdog` or `reboot`.
    Reset,
    /// The kernel has panicked, and no other kernel has started.
    Panic,
    /// The kernel has switched the machine off.
    PowerOff,
    /// QEMU was ended from outside.
    Killed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuestExit {
    /// Taken from the QMP event if there is one, so that it excludes the host's delay in reading.
    pub exited_at: MonoTime,
    pub cause: ExitCause,
}

#[derive(Debug, Default)]
struct GuestOutput {
    console_lines: Vec<(MonoTime, String)>,
    exit: Option<GuestExit>,
    /// Reaches 2 when both the console reader and the QMP reader have hit end of file.
    finished_reader_count: u8,
}

#[derive(Clone, Debug, Default)]
struct SharedOutput(Arc<Mutex<GuestOutput>>);

impl SharedOutput {
    fn lock(&self) -> MutexGuard<'_, GuestOutput> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct QemuProcess(Child);

impl Drop for QemuProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// One boot of a guest. Dropping it cuts the power.
#[derive(Debug)]
pub struct Guest {
    qemu: QemuProcess,
    shell: Mutex<SerialShell>,
    qmp_socket: UnixStream,
    output: SharedOutput,
    _dir: TempDir,
}

impl Guest {
    pub(super) fn start(mut command: Command, dir: TempDir) -> Result<Self> {
        let context = || RigError::io::<std::io::Error>("starting QEMU");
        command.args(["-serial", "stdio"]);
        let mut listen = |option: &str| {
            let path = dir.path().join(option);
            command.arg(option).arg(format!("unix:{}", path.display()));
            let listener = UnixListener::bind(path)?;
            listener.set_nonblocking(true).map(|()| listener)
        };
        let listeners = [listen("-serial").map_err(context())?, listen("-qmp").map_err(context())?];
        let output = SharedOutput::default();
        let qemu = spawn_qemu(command, output.clone()).map_err(context())?;
        let [shell, monitor] = listeners.map(|listener| {
            let accept = || listener.accept().ok().map(|(stream, _)| stream);
            let has_exited = || (output.lock().finished_reader_count > 0).then_some(None);
            let stream =
                poll_until(GUEST_TIMEOUT, || accept().map(Some).or_else(has_exited)).flatten();
            stream.ok_or_else(|| timeout_error(&output, "QEMU starts"))
        });
        let (shell, monitor) = (shell?, monitor?);
        shell.set_read_timeout(Some(GUEST_TIMEOUT)).map_err(context())?;
        let (events, thread_output) = (monitor.try_clone().map_err(context())?, output.clone());
        std::thread::spawn(move || record_exit_from_qmp_events(events, &thread_output));
        let shell = Mutex::new(SerialShell { port: BufReader::new(shell), pending_responses: 0 });
        let guest = Self { qemu, shell, qmp_socket: monitor, output, _dir: dir };
        guest.send_qmp_command("qmp_capabilities")?;
        Ok(guest)
    }

    /// Waits until the guest has started [`SERIAL_SHELL_SCRIPT`]. Call it once, and only for a
    /// guest with an initramfs of its own.
    pub fn wait_for_shell(&self) -> Result<()> {
        self.shell_round_trip("the guest boots", "").map(drop)
    }

    pub fn type_on_console(&self, line: &str) -> Result<()> {
        let typed = self.qemu.0.stdin.as_ref().and_then(|mut stdin| writeln!(stdin, "{line}").ok());
        typed.ok_or_else(|| timeout_error(&self.output, line))
    }

    /// Runs a shell command in a subshell, and returns its combined stdout and stderr, trimmed.
    /// Fails if the exit status is not 0, or if the guest does not respond.
    pub fn run(&self, command: &str) -> Result<String> {
        match self.run_with_status(command)? {
            (0, output) => Ok(output),
            (code, output) => Err(RigError::ProgramFailed {
                command: command.into(),
                exit_code: Some(code),
                stderr: output,
            }),
        }
    }

    /// Like [`Guest::run`], but returns any exit status with the output.
    pub fn run_with_status(&self, command: &str) -> Result<(i32, String)> {
        self.shell_round_trip(command, &quote_command(command))
    }

    /// Starts one program in the background, and returns its process ID in the guest. Its output
    /// goes to the console. For several commands, use `sh -c`.
    pub fn spawn_in_background(&self, program: &str) -> Result<String> {
        self.run(&format!("{program} >/dev/console 2>&1 & echo $!"))
    }

    /// Sends a command that may crash the guest, and returns the time of sending. Does not wait for
    /// a response: if a kdump kernel takes over, the guest keeps running but has no shell to
    /// respond.
    pub fn run_without_waiting(&self, command: &str) -> Result<MonoTime> {
        let mut shell = self.shell.lock().unwrap_or_else(PoisonError::into_inner);
        let (sent_at, line) =
            (MonoTime::now(), quote_command(&format!("({command}) >/dev/console 2>&1 &")));
        shell.send_line(&line).map(|()| sent_at).map_err(|_| timeout_error(&self.output, command))
    }

    /// Returns the first line since boot that contains `text`, and the time at which the host read
    /// it.
    pub fn wait_for_console_line(
        &self,
        text: &str,
        timeout: Duration,
    ) -> Result<(MonoTime, String)> {
        let poll = || {
            let output = self.output.lock();
            let found = output.console_lines.iter().find(|(_, line)| line.contains(text)).cloned();
            (found.is_some() || output.finished_reader_count == 2).then_some(found)
        };
        let condition = format!("the console prints {text:?}");
        let logs = || console_tail(&self.output);
        poll_until(timeout, poll).flatten().ok_or_else(|| RigError::TimedOut {
            condition,
            timeout,
            log_tails: logs(),
        })
    }

    /// All lines of the console so far, each with the moment when the host read it.
    pub fn console_lines(&self) -> Vec<(MonoTime, String)> {
        self.output.lock().console_lines.clone()
    }

    /// Returns `None` if the guest is still running after `timeout`.
    pub fn wait_for_exit(&self, timeout: Duration) -> Option<GuestExit> {
        poll_until(timeout, || {
            let output = self.output.lock();
            (output.finished_reader_count == 2 || output.exit.is_some()).then_some(())
        })?;
        poll_until(POWER_OFF_TIMEOUT, || {
            (self.output.lock().finished_reader_count == 2).then_some(())
        });
        let output = self.output.lock();
        let mut exit = output
            .exit
            .unwrap_or(GuestExit { exited_at: MonoTime::now(), cause: ExitCause::Killed });
        if exit.cause == ExitCause::Reset
            && output.console_lines.iter().any(|(_, l)| l.contains("Kernel panic"))
        {
            exit.cause = ExitCause::Panic;
        }
        Some(exit)
    }

    /// Sends a non-maskable interrupt, as a BMC's diagnostic interrupt does.
    pub fn inject_nmi(&self) -> Result<()> {
        self.send_qmp_command("inject-nmi")
    }

    /// Stops the virtual CPU, and with it the guest's clocks and watchdog.
    pub fn pause(&self) -> Result<()> {
        self.send_qmp_command("stop")
    }

    pub fn resume(&self) -> Result<()> {
        self.send_qmp_command("cont")
    }

    /// Quits QEMU without shutting the guest down.
    pub fn power_off(&self) -> Result<()> {
        self.send_qmp_command("quit")
    }

    /// The CPU time that the guest has cost the host so far.
    pub fn cpu_time(&self) -> Duration {
        read_cpu_time(Pid::from_raw(self.qemu.0.id().cast_signed())).unwrap_or_default().process
    }

    fn send_qmp_command(&self, command: &str) -> Result<()> {
        let line = format!("{{\"execute\":\"{command}\"}}\n");
        (&self.qmp_socket)
            .write_all(line.as_bytes())
            .map_err(|_| timeout_error(&self.output, command))
    }

    fn shell_round_trip(&self, condition: &str, line: &str) -> Result<(i32, String)> {
        let mut shell = self.shell.lock().unwrap_or_else(PoisonError::into_inner);
        let response = shell.send_line(line).ok().and_then(|()| shell.read_last_response());
        response.ok_or_else(|| timeout_error(&self.output, condition))
    }
}

/// The host's end of [`SERIAL_SHELL_SCRIPT`].
#[derive(Debug)]
struct SerialShell {
    port: BufReader<UnixStream>,
    pending_responses: usize,
}

impl SerialShell {
    fn send_line(&mut self, line: &str) -> std::io::Result<()> {
        self.pending_responses += 1;
        self.port.get_mut().write_all(line.as_bytes())
    }

    /// Returns the exit status and output of the latest command, and discards earlier responses.
    /// Returns `None` if the shell does not respond.
    fn read_last_response(&mut self) -> Option<(i32, String)> {
        let mut last = None;
        while self.pending_responses > 0 {
            let (mut output, mut status) = (Vec::new(), String::new());
            self.port.read_until(EXIT_STATUS_SEPARATOR, &mut output).ok()?;
            self.port.read_line(&mut status).ok()?;
            output.pop();
            let output = String::from_utf8_lossy(&output).trim().to_owned();
            last = Some((status.trim().parse().ok()?, output));
            self.pending_responses -= 1;
        }
        last
    }
}

/// Uses `$'…'` quoting, so that a multi-line command fits on one line.
fn quote_command(command: &str) -> String {
    format!("$'{}'\n", command.replace('\\', r"\\").replace('\'', r"\'").replace('\n', r"\n"))
}

fn console_tail(output: &SharedOutput) -> String {
    let output = output.lock();
    let last = &output.console_lines[output.console_lines.len().saturating_sub(LOG_TAIL_LINES)..];
    let lines: Vec<&str> = last.iter().map(|(_, line)| line.as_str()).collect();
    format!("\n--- the guest's console (exit: {:?})\n{}", output.exit, lines.join("\n"))
}

fn timeout_error(output: &SharedOutput, condition: &str) -> RigError {
    RigError::TimedOut {
        condition: condition.to_owned(),
        timeout: GUEST_TIMEOUT,
        log_tails: console_tail(output),
    }
}

/// Spawns QEMU on the console reader's thread, because the parent-death signal fires when the
/// spawning thread exits.
fn spawn_qemu(mut command: Command, output: SharedOutput) -> std::io::Result<QemuProcess> {
    let (console, writer) = std::io::pipe()?;
    command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
    kill_on_parent_exit(&mut command);
    let (sender, started) = mpsc::channel();
    std::thread::spawn(move || {
        let qemu = command.spawn().map(QemuProcess);
        let echo_pid =
            std::env::var_os("TIERCE_CONSOLES").and(qemu.as_ref().ok().map(|q| q.0.id()));
        let _ = sender.send(qemu);
        drop(command);
        for line in BufReader::new(console).split(b'\n').map_while(std::io::Result::ok) {
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if let Some(guest) = echo_pid {
                eprintln!("{} guest {guest}: {line}", MonoTime::now());
            }
            output.lock().console_lines.push((MonoTime::now(), line));
        }
        output.lock().finished_reader_count += 1;
    });
    started.recv().map_err(std::io::Error::other)?
}

fn record_exit_from_qmp_events(monitor: UnixStream, output: &SharedOutput) {
    for line in BufReader::new(monitor).lines().map_while(std::io::Result::ok) {
        let Ok(report) = serde_json::from_str::<Value>(&line) else { continue };
        let cause = match (report["event"].as_str(), report["data"]["reason"].as_str()) {
            (Some("WATCHDOG"), _) => ExitCause::Watchdog,
            (Some("SHUTDOWN"), Some("guest-reset")) => ExitCause::Reset,
            (Some("SHUTDOWN"), Some("guest-shutdown")) => ExitCause::PowerOff,
            (Some("SHUTDOWN"), _) => ExitCause::Killed,
            _ => continue,
        };
        let part = |name: &str| report["timestamp"][name].as_u64().unwrap_or(0);
        let stamp = Duration::from_micros(part("seconds") * 1_000_000 + part("microseconds"));
        let age = (SystemTime::UNIX_EPOCH + stamp).elapsed().unwrap_or_default();
        output.lock().exit.get_or_insert(GuestExit { exited_at: MonoTime::now() - age, cause });
    }
    output.lock().finished_reader_count += 1;
}
