//! Test fixture: a site's runner with real resource agents and a real guard. The test supplies the
//! lease.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tempfile::TempDir;
use tierce_agent::runner::{
    LocalTicketStatus, Runner, RunnerCommand, RunnerEvent, RunnerHandle, RunnerOptions, stop_ticket,
};
use tierce_config::Config;
use tierce_rig::Programs;
use tierce_rig::builder::{ClusterBuilder, machine_address};
use tierce_tests::wait::{ok_if, wait_for_async};
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::time::HolderTime;
use tokio::sync::mpsc;

/// The timeout is generous, because other tests load the machine at the same time.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const WEB_TICKET: TicketId = TicketId(4);
const SUBPROCESS_ROLE_ENV_VAR: &str = "TIERCE_RUNNER_TEST_ROLE";

pub(crate) fn holder_clock_now() -> HolderTime {
    let boot_time = clock_gettime(ClockId::CLOCK_BOOTTIME).unwrap();
    HolderTime::from_nanos(boot_time.tv_sec() as u64 * 1_000_000_000 + boot_time.tv_nsec() as u64)
}

/// Gives a lease of 2.9 s. Without a renewal, the stop begins after 1.6 s.
const TIMING_OVERRIDES: &[(&str, &str)] = &[
    ("promise", "3s"),
    ("watchdog", "300ms"),
    ("stop-budget", "1s"),
    ("renew-every", "200ms"),
    ("rtt-max", "50ms"),
    ("election", "500ms"),
];

/// A test's directory and configuration. Outlives each runner, so that a test can restart one.
pub(crate) struct RunnerFixture {
    pub(crate) dir: TempDir,
    last_resort: &'static str,
    has_installed_scripts: bool,
    pub(crate) guard_stop_command: Option<Vec<String>>,
}

impl RunnerFixture {
    /// Creates a directory with an `agent.toml` that includes the TOML text `tickets`. If
    /// `last_resort` is "record", the guard logs its last resort to the file `record` instead of
    /// carrying it out.
    pub(crate) fn new(last_resort: &'static str, tickets: &str) -> Self {
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
            last_resort,
            has_installed_scripts: false,
            guard_stop_command: None,
        };
        fixture.write_config(tickets);
        fixture
    }

    /// Writes `agent.toml`. `DIR` in `tickets` is replaced by the test's directory.
    pub(crate) fn write_config(&self, tickets: &str) {
        let resort = match self.last_resort {
            "record" => format!("record:{}", self.path("record").display()),
            other => other.to_owned(),
        };
        let program = (self.last_resort != "off")
            .then(|| Programs::build_if_missing("tierce-guard").unwrap());
        let program = program.map(|path| path.display().to_string());
        let command: Vec<&str> = program.iter().flat_map(|path| [path, "--no-realtime"]).collect();
        let tenant = self.dir.path().file_name().unwrap().to_string_lossy();
        let tenant: String =
            tenant.to_lowercase().chars().filter(char::is_ascii_alphanumeric).collect();
        let tickets = tickets.replace("DIR", &self.dir.path().display().to_string());
        let builder = ClusterBuilder::new(&tenant, "lan")
            .with_timing_overrides(TIMING_OVERRIDES)
            .with_setting("data", ".");
        let builder = builder.standard_members(&[0, 1, 2].map(machine_address));
        let text = builder
            .with_guard_settings(&resort, &command)
            .append_toml(&tickets)
            .render_agent_config("paris");
        std::fs::write(self.path("agent.toml"), text).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn read_file(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(crate) fn read_guard_events(&self) -> String {
        self.read_file("guard.events")
    }

    /// Writes an executable shell script. `DIR` in `body` is replaced by the test's directory.
    pub(crate) fn install_script(&mut self, name: &str, body: &str) {
        use std::os::unix::fs::PermissionsExt;
        let path = self.path(name);
        let body = body.replace("DIR", &self.dir.path().display().to_string());
        std::fs::write(&path, format!("#!/bin/sh\n{body}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        self.has_installed_scripts = true;
    }

    pub(crate) fn load_config(&self) -> Config {
        Config::load(&self.path("agent.toml")).unwrap()
    }

    /// Starts a runner and gives it the first lease.
    pub(crate) fn start_runner(&self) -> TestRunner {
        let config = self.load_config();
        let timing = config.timing();
        let mut options = RunnerOptions::new(config, self.path("agent.toml"));
        options.guard_stop_command =
            Some(self.guard_stop_command.clone().unwrap_or_else(default_guard_stop_command));
        if self.has_installed_scripts {
            self.dir.path().clone_into(&mut options.executor_settings.init_script_dir);
            options.executor_settings.runtime_unit_dir = None;
        }
        let (runner, events) = Runner::spawn(options).unwrap();
        let lease_duration = timing.usable_lease();
        let site = TestRunner {
            handle: runner,
            event_rx: events,
            received_events: vec![],
            lease_duration,
        };
        site.renew_lease();
        site
    }
}

impl Drop for RunnerFixture {
    /// Kills a leftover guard, which would otherwise outlive the test.
    fn drop(&mut self) {
        let socket = self.path("guard.sock");
        if let Ok(mut client) = tierce_guard::GuardClient::connect(&socket) {
            let _ = client.request_status();
            while let Ok(Some(reply)) = client.recv_timeout(Duration::from_secs(5)) {
                if let tierce_guard::Reply::Status(status) = reply {
                    let pid = nix::unistd::Pid::from_raw(status.pid.cast_signed());
                    let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
                    break;
                }
            }
        }
        let config = self.load_config();
        let runtime_dir = tierce_agent::runner::executor_settings(&config).agent_state_dir;
        let _ = std::fs::remove_dir_all(runtime_dir);
    }
}

pub(crate) struct TestRunner {
    pub(crate) handle: RunnerHandle,
    pub(crate) event_rx: mpsc::Receiver<RunnerEvent>,
    pub(crate) received_events: Vec<RunnerEvent>,
    lease_duration: Duration,
}

impl TestRunner {
    /// Simulates one renewal with a round-trip time of zero.
    pub(crate) fn renew_lease(&self) {
        self.handle.send_command(RunnerCommand::RenewLease {
            deadline: holder_clock_now() + self.lease_duration,
        });
    }

    /// Spawns a task that renews the lease every 200 ms until the tokio runtime is dropped.
    pub(crate) fn spawn_lease_renewal(&self) {
        let (runner, lease_duration) = (self.handle.clone(), self.lease_duration);
        tokio::spawn(async move {
            loop {
                runner.send_command(RunnerCommand::RenewLease {
                    deadline: holder_clock_now() + lease_duration,
                });
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }

    pub(crate) fn start_web_ticket(&self, term: u64) {
        let name = "web".to_owned();
        self.handle.send_command(RunnerCommand::Run { ticket: WEB_TICKET, name, term: Term(term) });
    }

    pub(crate) fn stop_web_ticket(&self, term: u64, reason: StopReason) {
        let (name, term) = ("web".to_owned(), Term(term));
        self.handle.send_command(RunnerCommand::Stop {
            ticket: WEB_TICKET,
            name,
            term,
            reason,
            deadline: holder_clock_now(),
        });
    }

    /// Returns the next event that satisfies `predicate`. Every event read on the way, including
    /// that one, is appended to `received_events`, unless it is `Alive`.
    pub(crate) async fn wait_for_event(
        &mut self,
        description: &str,
        predicate: impl Fn(&RunnerEvent) -> bool,
    ) -> RunnerEvent {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let Ok(event) = tokio::time::timeout_at(deadline, self.event_rx.recv()).await else {
                panic!(
                    "waited {WAIT_TIMEOUT:?} for {description}; seen {:#?}",
                    self.received_events
                );
            };
            let Some(event) = event else {
                panic!("the runner ended before {description}; seen {:#?}", self.received_events);
            };
            if !matches!(event, RunnerEvent::Alive) {
                self.received_events.push(event.clone());
            }
            if predicate(&event) {
                return event;
            }
        }
    }

    pub(crate) async fn wait_until_web_started(&mut self, term: u64) {
        let is_started = |e: &RunnerEvent| {
            matches!(e, RunnerEvent::Started { ticket: WEB_TICKET, term: t, .. }
                if t.0 == term)
        };
        self.wait_for_event("started", is_started).await;
    }

    pub(crate) async fn wait_until_web_stopped(&mut self, term: u64) {
        let is_stopped = |e: &RunnerEvent| {
            matches!(e, RunnerEvent::Stopped { ticket: WEB_TICKET, term: t, .. }
                if t.0 == term)
        };
        self.wait_for_event("stopped", is_stopped).await;
    }

    pub(crate) async fn wait_for_web_status(
        &self,
        description: &str,
        predicate: impl Fn(&LocalTicketStatus) -> bool,
    ) -> LocalTicketStatus {
        wait_for_async(description, WAIT_TIMEOUT, async || {
            let status = self.handle.view().await.tickets.get("web").cloned().unwrap_or_default();
            ok_if(status, &predicate).map_err(|status| format!("{status:#?}"))
        })
        .await
    }

    /// Formats each resource event received so far as "resource: message".
    pub(crate) fn resource_history_lines(&self) -> Vec<String> {
        let line = |e: &RunnerEvent| match e {
            RunnerEvent::HistoryLine { resource, message: description, .. }
                if !resource.is_empty() =>
            {
                Some(format!("{resource}: {description}"))
            }
            _ => None,
        };
        self.received_events.iter().filter_map(line).collect()
    }
}

/// Builds a single-threaded runtime, because the real agent uses one too.
pub(crate) fn build_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Returns the TOML of ticket `web`, with one `ocf:heartbeat:Dummy` resource per name.
pub(crate) fn dummy_ticket_toml(names: &[&str]) -> String {
    let resource_table = |name: &&str| {
        format!(
            "[[ticket.resource]]\nid = \"{name}\"\nagent = \"ocf:heartbeat:Dummy\"\n\
             params = {{ state = \"DIR/{name}.state\" }}\nmonitor-interval = \"200ms\"\n"
        )
    };
    let head = "[[ticket]]\nname = \"web\"\n".to_owned();
    names.iter().map(resource_table).fold(head, |text, resource_table| text + &resource_table)
}

/// Makes the guard re-execute this test binary in place of `tierce-agent stop-ticket`.
fn default_guard_stop_command() -> Vec<String> {
    let exe = std::env::current_exe().unwrap();
    let script = format!(
        "{SUBPROCESS_ROLE_ENV_VAR}=stop-ticket CONFIG=\"$2\" TICKET=\"$4\" \
         exec {} --exact runner::rig::stop_ticket_subprocess_main",
        exe.display()
    );
    ["/bin/sh", "-c", &script, "stop-ticket"].map(str::to_owned).to_vec()
}

/// Entry point of the guard's stop command. Does nothing in a normal test run.
#[test]
pub(crate) fn stop_ticket_subprocess_main() {
    if std::env::var(SUBPROCESS_ROLE_ENV_VAR).as_deref() != Ok("stop-ticket") {
        return;
    }
    let config = Config::load(Path::new(&std::env::var("CONFIG").unwrap())).unwrap();
    let ticket = std::env::var("TICKET").unwrap();
    let outcome = build_runtime().block_on(stop_ticket(&config, &ticket));
    if let Err(error) = &outcome {
        eprintln!("stop-ticket: {error}");
    }
    assert!(outcome.is_ok());
}
