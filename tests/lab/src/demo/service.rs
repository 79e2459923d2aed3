//! The demo's service: a hidden subcommand that is both the resource agent and the server.
//!
//! `tierce-lab demo-service start|stop|monitor|meta-data` is an OCF resource agent, called through
//! a wrapper script. It starts `serve`, a UDP server. The server reads its term from `TIERCE_TERM`
//! (rule R18 in docs/explanation/protocol.md), so every response identifies the grant under which
//! it was sent.
//!
//! `put N` gets a response once the local store has acknowledged the record. `ask N` writes nothing
//! and gets one at once. A response is `ok N SITE TERM STARTED NOW PID`, with `CLOCK_MONOTONIC`
//! times. The server exits when the demo process is gone.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use clap::Args;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::limits::{
    DEMO_EXIT_POLL_INTERVAL, MAX_QUEUED_WRITES, SERVICE_MONITOR_TIMEOUT, SERVICE_START_TIMEOUT,
    SERVICE_STOP_TIMEOUT,
};
use super::processes::clean_up_after_demo_exits;
use super::stores::{RecordWriter, StoreEndpoint};
use tierce_output::evidence::clock::MonotonicTime;

const OCF_SUCCESS: u8 = 0;
const OCF_ERR_GENERIC: u8 = 1;
const OCF_ERR_ARGS: u8 = 2;
const OCF_ERR_UNIMPLEMENTED: u8 = 3;
const OCF_NOT_RUNNING: u8 = 7;

const OCF_METADATA_XML: &str = r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="demo-service" version="1.0">
<version>1.0</version>
<longdesc lang="en">The service of tierce demo.</longdesc>
<shortdesc lang="en">tierce demo</shortdesc>
<parameters>
<parameter name="program"><content type="string"/></parameter>
<parameter name="listen"><content type="string"/></parameter>
<parameter name="pidfile"><content type="string"/></parameter>
<parameter name="owner"><content type="integer"/></parameter>
<parameter name="store"><content type="string"/></parameter>
<parameter name="postgresql"><content type="string"/></parameter>
</parameters>
<actions>
<action name="start" timeout="5s"/><action name="stop" timeout="1s"/>
<action name="monitor" timeout="2s" interval="1s"/><action name="meta-data" timeout="5s"/>
<action name="validate-all" timeout="5s"/>
</actions>
</resource-agent>
"#;

/// The demo's service; started by the demo's resource agent only.
#[derive(Args, Clone, Debug)]
pub(crate) struct ServiceArgs {
    /// An OCF action, `serve` to run the server, or `tidy` to clean up after the demo.
    action: String,
    /// The UDP address to listen on.
    #[arg(long, env = "OCF_RESKEY_listen")]
    listen: Option<SocketAddr>,
    /// The file that receives the server's PID.
    #[arg(long, env = "OCF_RESKEY_pidfile")]
    pidfile: Option<PathBuf>,
    /// The demo's PID. The service exits when that process does.
    #[arg(long, env = "OCF_RESKEY_owner")]
    owner: Option<i32>,
    /// The address of this site's store. Without one, the service acknowledges no write.
    #[arg(long, env = "OCF_RESKEY_store")]
    store: Option<SocketAddr>,
    /// The directory of the servers, if the store is PostgreSQL.
    #[arg(long, env = "OCF_RESKEY_postgresql")]
    postgresql: Option<PathBuf>,
    /// The site name to put in responses.
    #[arg(long, env = "TIERCE_SITE", default_value = "?")]
    site: String,
    /// The term to put in responses.
    #[arg(long, env = "TIERCE_TERM", default_value_t = 0)]
    term: u64,
}

pub(crate) fn run(args: &ServiceArgs) -> ExitCode {
    if args.action == "meta-data" {
        print!("{OCF_METADATA_XML}");
        return ExitCode::SUCCESS;
    }
    let (Some(listen), Some(pidfile), Some(owner)) = (args.listen, &args.pidfile, args.owner)
    else {
        eprintln!("listen, pidfile and owner are needed: this is a part of tierce demo");
        return ExitCode::from(OCF_ERR_ARGS);
    };
    let service = DemoService { listen_addr: listen, pidfile, demo_pid: owner, args };
    ExitCode::from(match args.action.as_str() {
        "start" => service.start(),
        "stop" => service.stop(),
        "monitor" => service.monitor(),
        "validate-all" => OCF_SUCCESS,
        "tidy" => {
            clean_up_after_demo_exits(owner, pidfile);
            OCF_SUCCESS
        }
        "serve" => match service.serve() {
            Ok(()) => OCF_SUCCESS,
            Err(e) => {
                eprintln!("{listen}: {e}");
                OCF_ERR_GENERIC
            }
        },
        _ => OCF_ERR_UNIMPLEMENTED,
    })
}

struct DemoService<'a> {
    listen_addr: SocketAddr,
    pidfile: &'a Path,
    demo_pid: i32,
    args: &'a ServiceArgs,
}

impl DemoService<'_> {
    fn start(&self) -> u8 {
        match self.probe(SERVICE_MONITOR_TIMEOUT.min(Duration::from_millis(20))) {
            Some(response) if response.term == self.args.term => return OCF_SUCCESS,
            Some(_) if self.stop() != OCF_SUCCESS => return OCF_ERR_GENERIC,
            _ => {}
        }
        let argv: [OsString; 8] = [
            "demo-service".into(),
            "serve".into(),
            "--listen".into(),
            self.listen_addr.to_string().into(),
            "--pidfile".into(),
            self.pidfile.into(),
            "--owner".into(),
            self.demo_pid.to_string().into(),
        ];
        let Ok(program) = std::env::current_exe() else { return OCF_ERR_GENERIC };
        let spawned = Command::new(program)
            .args(argv)
            .args(["--site", &self.args.site])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        let mut child = match spawned {
            Ok(child) => child,
            Err(e) => {
                eprintln!("not started: {e}");
                return OCF_ERR_GENERIC;
            }
        };
        let deadline = Instant::now() + SERVICE_START_TIMEOUT;
        while Instant::now() < deadline {
            let response = self.probe(Duration::from_millis(5));
            if response.is_some_and(|a| a.pid == child.id()) {
                return OCF_SUCCESS;
            }
            if let Ok(Some(status)) = child.try_wait() {
                eprintln!("the server exited during startup: {status}");
                return OCF_ERR_GENERIC;
            }
        }
        eprintln!("the server does not answer at {}", self.listen_addr);
        OCF_ERR_GENERIC
    }

    fn stop(&self) -> u8 {
        let Some(pid) = self.running_pid() else { return OCF_SUCCESS };
        let _ = kill(pid, Signal::SIGTERM); // the server may have exited already
        let deadline = Instant::now() + SERVICE_STOP_TIMEOUT;
        while is_alive(pid) {
            if Instant::now() >= deadline {
                let _ = kill(pid, Signal::SIGKILL);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let _ = fs::remove_file(self.pidfile);
        OCF_SUCCESS
    }

    fn monitor(&self) -> u8 {
        if self.running_pid().is_none() {
            return OCF_NOT_RUNNING;
        }
        if self.probe(SERVICE_MONITOR_TIMEOUT).is_some() { OCF_SUCCESS } else { OCF_ERR_GENERIC }
    }

    /// Guards against PID reuse by requiring the pidfile's path on the process's command line.
    fn running_pid(&self) -> Option<Pid> {
        let pid: i32 = fs::read_to_string(self.pidfile).ok()?.trim().parse().ok()?;
        let argv = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let pidfile = self.pidfile.as_os_str().as_encoded_bytes();
        let names_pidfile = argv.split(|b| *b == 0).any(|arg| arg == pidfile);
        (names_pidfile && is_alive(Pid::from_raw(pid))).then(|| Pid::from_raw(pid))
    }

    fn probe(&self, timeout: Duration) -> Option<ServiceReply> {
        let socket = UdpSocket::bind((self.listen_addr.ip(), 0)).ok()?;
        socket.connect(self.listen_addr).ok()?;
        socket.set_read_timeout(Some(timeout)).ok()?;
        if socket.send(b"ask 0").is_err() {
            std::thread::sleep(timeout.min(Duration::from_millis(5)));
            return None;
        }
        let mut buffer = [0; 256];
        match socket.recv(&mut buffer) {
            Ok(length) => ServiceReply::parse(&buffer[..length]),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => None,
            Err(_) => {
                // The request fails at once while no server is bound. Pause, so that a polling
                // caller does not spin.
                std::thread::sleep(timeout.min(Duration::from_millis(5)));
                None
            }
        }
    }

    fn serve(&self) -> std::io::Result<()> {
        // Write the pidfile before binding, so that any server that responds can be stopped.
        let temp_path = self.pidfile.with_extension("new");
        fs::write(&temp_path, std::process::id().to_string())?;
        fs::rename(&temp_path, self.pidfile)?;
        let socket = UdpSocket::bind(self.listen_addr)?;
        socket.set_read_timeout(Some(DEMO_EXIT_POLL_INTERVAL))?;
        let (started_at, pid) = (MonotonicTime::now(), std::process::id());
        let (site, term, reply_socket) =
            (self.args.site.clone(), self.args.term, socket.try_clone()?);
        let reply = Arc::new(move |n: u64, to: SocketAddr| {
            let reply =
                format!("ok {n} {site} {term} {} {} {pid}", started_at.0, MonotonicTime::now().0);
            let _ = reply_socket.send_to(reply.as_bytes(), to); // the client may be gone
        });
        let postgresql_dir = self.args.postgresql.clone();
        let database = self.args.store.map(|address| StoreEndpoint { address, postgresql_dir });
        // Write on another thread, so that the witness gets responses while a commit blocks.
        let (queue, records) = sync_channel(MAX_QUEUED_WRITES);
        let acknowledge = reply.clone();
        std::thread::spawn(move || {
            let mut writer: Option<RecordWriter> = None;
            for (n, from) in records {
                writer = writer.or_else(|| database.as_ref()?.open_writer().ok());
                match writer.as_mut().map(|write| write(n)) {
                    Some(Ok(())) => acknowledge(n, from),
                    _ => writer = None,
                }
            }
        });
        let mut buffer = [0; 256];
        let mut owner_checked_at = Instant::now();
        loop {
            if owner_checked_at.elapsed() >= DEMO_EXIT_POLL_INTERVAL {
                owner_checked_at = Instant::now();
                if !is_alive(Pid::from_raw(self.demo_pid)) {
                    return Ok(());
                }
            }
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
            match parse_request(&buffer[..length]) {
                Some(("put", n)) => drop(queue.try_send((n, from))),
                Some(("ask", n)) => reply(n, from),
                _ => {}
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceReply {
    pub(super) request_number: u64,
    pub(super) site: String,
    pub(super) term: u64,
    pub(super) server_started_at: MonotonicTime,
    pub(super) sent_at: MonotonicTime,
    pub(super) pid: u32,
}

impl ServiceReply {
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut fields = text.strip_prefix("ok ")?.split(' ');
        let mut next = || fields.next();
        let response = Self {
            request_number: next()?.parse().ok()?,
            site: next()?.to_owned(),
            term: next()?.parse().ok()?,
            server_started_at: MonotonicTime(next()?.parse().ok()?),
            sent_at: MonotonicTime(next()?.parse().ok()?),
            pid: next()?.parse().ok()?,
        };
        next().is_none().then_some(response)
    }
}

fn parse_request(bytes: &[u8]) -> Option<(&str, u64)> {
    let (verb, n) = std::str::from_utf8(bytes).ok()?.split_once(' ')?;
    Some((verb, n.parse().ok()?))
}

/// A zombie counts as dead.
pub(super) fn is_alive(pid: Pid) -> bool {
    if kill(pid, None) == Err(Errno::ESRCH) {
        return false;
    }
    let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    !matches!(state, Some('Z' | 'X') | None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_rejects_truncated_or_malformed_response() {
        let valid = "ok 7 paris 3 100 200 4711";
        let parsed = ServiceReply::parse(valid.as_bytes()).expect("the response is complete");
        assert_eq!((parsed.request_number, parsed.term, parsed.pid), (7, 3, 4711));
        assert_eq!(
            (parsed.site.as_str(), parsed.server_started_at, parsed.sent_at),
            ("paris", MonotonicTime(100), MonotonicTime(200))
        );
        for cut in 0..valid.len() - 4 {
            assert_eq!(ServiceReply::parse(&valid.as_bytes()[..cut]), None, "{cut}");
        }
        assert_eq!(ServiceReply::parse(b"ok 7 paris 3 100 200 4711 more"), None);
        assert_eq!(ServiceReply::parse(b"ok 7 paris x 100 200 4711"), None);
    }

    #[test]
    fn parse_request_requires_unsigned_sequence_number() {
        assert_eq!(parse_request(b"put 12"), Some(("put", 12)));
        assert_eq!(parse_request(b"put -1"), None);
        assert_eq!(parse_request(b"ask"), None);
    }
}
