//! The witness: an OCF resource agent whose service records when it really ran.
//!
//! The agent logs one line per start or stop. The service writes its start time to a separate file,
//! and updates its last-alive time there every two milliseconds. Only the running service writes
//! that file, so the record is accurate even if the service is killed, frozen or orphaned.
//!
//! | file | content |
//! |---|---|
//! | `LOG` | `start\|stop BEGAN ENDED PID`, nanoseconds of CLOCK_MONOTONIC |
//! | `LOG.stop` | input: an injected [`StopBehavior`]; such a stop is logged as `odd-stop` |
//! | `LOG.broken` | input: while it exists, starts fail, as do monitors of a running service |
//! | `LOG.BEGAN.life` | `FIRST LAST\n`, first and last heartbeat time, twenty digits each |
//!
//! If the parameter `shared` names the socket of a fenced store, the service also sends writes to
//! it, tagged with the parameter `site` and its term. If `answer` is a socket address, the service
//! responds to probes there (see `responder`).

use std::fs::{self, File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

use super::responder;
use crate::fenced_store::send_write;
use crate::limits::WITNESS_HEARTBEAT_INTERVAL;
use crate::witness::{StopBehavior, path_with_suffix};

const OCF_SUCCESS: u8 = 0;
const OCF_ERR_GENERIC: u8 = 1;
const OCF_ERR_ARGS: u8 = 2;
const OCF_ERR_UNIMPLEMENTED: u8 = 3;
const OCF_NOT_RUNNING: u8 = 7;
/// A killed process normally exits within microseconds. After this time the stop fails.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

const OCF_METADATA_XML: &str = r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="witness" version="1.0">
<version>1.0</version>
<longdesc lang="en">Notes when it really ran.</longdesc>
<shortdesc lang="en">witness</shortdesc>
<parameters>
<parameter name="log" required="1"><content type="string"/></parameter>
<parameter name="shared"><content type="string"/></parameter>
<parameter name="site"><content type="string"/></parameter>
<parameter name="answer"><content type="string"/></parameter>
</parameters>
<actions>
<action name="start" timeout="5s"/><action name="stop" timeout="5s"/>
<action name="monitor" timeout="5s" interval="1s"/><action name="meta-data" timeout="5s"/>
<action name="validate-all" timeout="5s"/>
</actions>
</resource-agent>
"#;

pub(crate) fn run_ocf_action(action: &str) -> ExitCode {
    if action == "meta-data" {
        print!("{OCF_METADATA_XML}");
        return ExitCode::SUCCESS;
    }
    let Some(log) = std::env::var_os("OCF_RESKEY_log").map(PathBuf::from) else {
        eprintln!("witness: the required parameter OCF_RESKEY_log is not set");
        return ExitCode::from(OCF_ERR_ARGS);
    };
    let is_broken = path_with_suffix(&log, ".broken").exists();
    let result = match action {
        "start" | "monitor"
            if is_broken && (action == "start" || running_service_pid(&log).is_some()) =>
        {
            eprintln!("ocf-exit-reason:its disk is missing");
            Ok(OCF_ERR_GENERIC)
        }
        "start" => start_service(&log),
        "stop" => stop_service(&log),
        "monitor" | "status" => {
            Ok(if running_service_pid(&log).is_some() { OCF_SUCCESS } else { OCF_NOT_RUNNING })
        }
        "validate-all" => Ok(OCF_SUCCESS),
        "serve" => run_service(&log).map(|()| OCF_SUCCESS),
        _ => Ok(OCF_ERR_UNIMPLEMENTED),
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(e) => {
            eprintln!("{action}: {}: {e}", log.display());
            ExitCode::from(OCF_ERR_GENERIC)
        }
    }
}

fn monotonic_ns() -> u64 {
    clock_gettime(ClockId::CLOCK_MONOTONIC)
        .map_or(0, |t| t.tv_sec().unsigned_abs() * 1_000_000_000 + t.tv_nsec().unsigned_abs())
}

/// The file is in the machine's private `/run`, so a stale PID cannot survive a power-off.
fn pidfile_path(log: &Path) -> PathBuf {
    let name = log.to_string_lossy().replace('/', "-");
    PathBuf::from(format!("/run/resource-agents/witness{name}.pid"))
}

fn running_service_pid(log: &Path) -> Option<Pid> {
    let pid: i32 = fs::read_to_string(pidfile_path(log)).ok()?.trim().parse().ok()?;
    // Check the command line, in case the PID was reused.
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    cmdline.windows(5).any(|w| w == b"serve").then(|| Pid::from_raw(pid))
}

fn log_action(log: &Path, action: &str, started_at: u64, pid: i32) -> std::io::Result<()> {
    let line = format!("{action} {started_at} {} {pid}\n", monotonic_ns());
    OpenOptions::new().create(true).append(true).open(log)?.write_all(line.as_bytes())
}

fn start_service(log: &Path) -> std::io::Result<u8> {
    let started_at = monotonic_ns();
    if running_service_pid(log).is_some() {
        return Ok(OCF_SUCCESS);
    }
    let mut service = Command::new(std::env::current_exe()?);
    service
        .arg0(super::WITNESS_PROGRAM_NAME)
        .arg("serve")
        .env("OCF_RESKEY_log", log)
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    service.stderr(Stdio::null()).process_group(0);
    let mut child = service.spawn()?;
    let pid = child.id().cast_signed();
    fs::write(pidfile_path(log), pid.to_string())?;
    let mut greeting = [0; 3];
    if let Some(mut stdout) = child.stdout.take() {
        stdout.read_exact(&mut greeting)?;
    }
    log_action(log, "start", started_at, pid)?;
    Ok(if greeting == *b"up\n" { OCF_SUCCESS } else { OCF_ERR_GENERIC })
}

fn stop_service(log: &Path) -> std::io::Result<u8> {
    let started_at = monotonic_ns();
    let Some(pid) = running_service_pid(log) else { return Ok(OCF_SUCCESS) };
    let behavior = StopBehavior::load(log);
    if behavior != StopBehavior::Immediate {
        log_action(log, "odd-stop", started_at, pid.as_raw())?;
    }
    match behavior {
        StopBehavior::Immediate => {}
        StopBehavior::Fails => return Ok(OCF_ERR_GENERIC),
        StopBehavior::Hangs => loop {
            std::thread::sleep(KILL_TIMEOUT);
        },
        StopBehavior::Delayed(d) => std::thread::sleep(d),
    }
    kill(pid, Signal::SIGKILL)?;
    let deadline = monotonic_ns() + u64::try_from(KILL_TIMEOUT.as_nanos()).unwrap_or(u64::MAX);
    while running_service_pid(log).is_some() {
        if monotonic_ns() > deadline {
            return Ok(OCF_ERR_GENERIC);
        }
        std::thread::sleep(Duration::from_micros(100));
    }
    log_action(log, "stop", started_at, pid.as_raw())?;
    Ok(OCF_SUCCESS)
}

/// Runs until killed. Each heartbeat updates the last-alive time and writes to the shared store, if
/// any.
fn run_service(log: &Path) -> std::io::Result<()> {
    let env_var = |name: &str| std::env::var(name).unwrap_or_default();
    let shared = std::env::var_os("OCF_RESKEY_shared").map(PathBuf::from);
    let site = env_var("OCF_RESKEY_site");
    let term: u64 = env_var("TIERCE_TERM").parse().unwrap_or(0);
    if let Some(address) =
        std::env::var("OCF_RESKEY_answer").ok().filter(|address| !address.is_empty())
    {
        responder::spawn_responders(&address, &site, term, log)?;
    }
    let socket = UnixDatagram::unbound()?;
    let mut sequence = 0;
    let started_at = monotonic_ns();
    let lifetime_file = File::create(path_with_suffix(log, &format!(".{started_at}.life")))?;
    lifetime_file.write_all_at(format!("{started_at:020} {started_at:020}\n").as_bytes(), 0)?;
    println!("up");
    std::io::stdout().flush()?;
    loop {
        std::thread::sleep(WITNESS_HEARTBEAT_INTERVAL);
        if let Some(shared) = &shared {
            sequence += 1;
            send_write(&socket, shared, &site, term, sequence);
        }
        lifetime_file.write_all_at(format!("{:020}", monotonic_ns()).as_bytes(), 21)?;
    }
}
