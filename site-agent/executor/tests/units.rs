//! Tests unit actions against a fake systemd on a private D-Bus. tests/machines covers the real
//! systemd.
#![allow(clippy::needless_pass_by_value)] // the D-Bus macro hands emitters over by value

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::common::{self, TestNode, context_with_timeout, test_node_with};
use tierce_executor::{
    Action, ActionContext, Executor, ResourceSpec, Settings, Status, SystemdBus,
};
use tierce_tests::skip::has_programs;
use tierce_tests::wait::wait_for_async;
use zbus::object_server::SignalEmitter;
use zbus::{Connection, ObjectServer, OwnedObjectPath, fdo, interface};

/// A private `dbus-daemon`, killed on drop.
struct DbusDaemon {
    process: Child,
    address: String,
}

impl DbusDaemon {
    async fn start(dir: &Path) -> Option<Self> {
        if !has_programs(&["dbus-daemon"]) {
            return None;
        }
        let (socket, config) = (dir.join("bus"), dir.join("bus.conf"));
        let address = format!("unix:path={}", socket.display());
        let text = format!(
            "<busconfig><type>session</type><listen>{address}</listen><policy context=\"default\">\
             <allow send_destination=\"*\"/><allow receive_sender=\"*\"/><allow own=\"*\"/>\
             </policy></busconfig>"
        );
        std::fs::write(&config, text).unwrap();
        let process = Command::new("dbus-daemon")
            .arg(format!("--config-file={}", config.display()))
            .args(["--nofork", "--nopidfile"])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let listens = || std::os::unix::net::UnixStream::connect(&socket).is_ok();
        wait_for_async("the bus listens", common::WAIT_TIMEOUT, async || listens()).await;
        Some(Self { process, address })
    }
}

impl Drop for DbusDaemon {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

const TIERCE_AGENT_UNIT: &str = "tierce-agent.service";
const RESOURCES_TARGET: &str = "tierce-resources.target";
/// The job ID that the fake systemd reports for the job that blocks a stop (see `stop_blocked_by`).
const BLOCKING_JOB_ID: u32 = 8_000;

type JobInfo = (u32, String, String, String, OwnedObjectPath, OwnedObjectPath);
type ExecStatus = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

#[derive(Clone, Default)]
struct FakeUnitState {
    ordered_before: Vec<String>,
    consists_of: Vec<String>,
    triggered_by: Vec<String>,
    on_failure_units: Vec<String>,
    pids: Vec<u32>,
    /// The unit's `ActiveState` once a stop job has finished. `None` means "inactive".
    state_after_stop: Option<&'static str>,
    stop_exit_code: i32,
    remain_after_exit: bool,
    /// The unit whose job blocks this unit's stop job.
    stop_blocked_by: Option<&'static str>,
    load_state: &'static str,
    active_state: &'static str,
    /// Microseconds from the unit's end to a `systemctl reset-failed`, or zero.
    reset_delay: u64,
    /// The result that a start job reports, and the unit's `ActiveState` after that job.
    start_result_and_state: (&'static str, &'static str),
}

type SharedUnitStates = Arc<Mutex<HashMap<String, FakeUnitState>>>;

#[derive(Default)]
struct Manager {
    unit_dir: PathBuf,
    units: SharedUnitStates,
    is_subscribed: bool,
    last_job_id: u32,
}

#[derive(Clone)]
struct Unit {
    name: String,
    units: SharedUnitStates,
}

#[interface(name = "org.freedesktop.systemd1.Unit")]
impl Unit {
    #[zbus(property)]
    fn id(&self) -> String {
        self.name.clone()
    }
    #[zbus(property)]
    fn active_state(&self) -> String {
        self.units.lock().unwrap()[&self.name].active_state.to_owned()
    }
    #[zbus(property)]
    fn state_change_timestamp_monotonic(&self) -> u64 {
        self.units.lock().unwrap()[&self.name].reset_delay
    }
    #[zbus(property)]
    fn load_state(&self) -> String {
        self.units.lock().unwrap()[&self.name].load_state.to_owned()
    }
    #[zbus(property)]
    fn consists_of(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].consists_of.clone()
    }
    #[zbus(property)]
    fn triggered_by(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].triggered_by.clone()
    }
    #[zbus(property)]
    fn on_failure(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].on_failure_units.clone()
    }
    #[zbus(property)]
    fn before(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].ordered_before.clone()
    }
}

struct Socket(Unit);

#[interface(name = "org.freedesktop.systemd1.Socket")]
impl Socket {
    #[zbus(property)]
    fn file_descriptor_name(&self) -> String {
        self.0.name.clone()
    }
}

struct Service(Unit);

#[interface(name = "org.freedesktop.systemd1.Service")]
impl Service {
    #[zbus(property)]
    fn remain_after_exit(&self) -> bool {
        self.0.units.lock().unwrap()[&self.0.name].remain_after_exit
    }
    #[zbus(property)]
    fn exec_stop(&self) -> Vec<ExecStatus> {
        let code = self.0.units.lock().unwrap()[&self.0.name].stop_exit_code;
        vec![("/bin/stop".to_owned(), Vec::new(), false, 1, 1, 2, 2, 77, 1, code)]
    }
}

#[interface(name = "org.freedesktop.systemd1.Manager")]
impl Manager {
    fn subscribe(&mut self) {
        self.is_subscribed = true;
    }

    fn reload(&self) {
        for (name, unit) in self.units.lock().unwrap().iter_mut() {
            let drop_in = self.unit_dir.join(format!("{name}.d/50-tierce.conf"));
            let text = std::fs::read_to_string(drop_in).unwrap_or_default();
            let before = text.lines().filter_map(|line| line.strip_prefix("Before="));
            unit.ordered_before.extend(before.map(str::to_owned));
        }
    }

    fn get_unit_processes(&self, name: &str) -> Vec<(String, u32, String)> {
        let units = self.units.lock().unwrap();
        units[name].pids.iter().map(|pid| (String::new(), *pid, String::new())).collect()
    }

    fn get_job_before(&self, id: u32) -> Vec<JobInfo> {
        let root = || OwnedObjectPath::try_from("/").unwrap();
        let job = |unit: &str| {
            (BLOCKING_JOB_ID, unit.into(), "stop".into(), "running".into(), root(), root())
        };
        let units = self.units.lock().unwrap();
        units
            .values()
            .filter(|_| id != BLOCKING_JOB_ID)
            .filter_map(|u| u.stop_blocked_by)
            .map(job)
            .collect()
    }

    async fn load_unit(
        &self,
        name: &str,
        #[zbus(object_server)] server: &ObjectServer,
    ) -> fdo::Result<OwnedObjectPath> {
        self.units.lock().unwrap().entry(name.to_owned()).or_insert(FakeUnitState {
            load_state: "not-found",
            active_state: "inactive",
            start_result_and_state: ("done", "active"),
            ..FakeUnitState::default()
        });
        let escaped: String =
            name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
        let path = format!("/org/freedesktop/systemd1/unit/{escaped}");
        let unit = Unit { name: name.to_owned(), units: self.units.clone() };
        server.at(path.as_str(), Service(unit.clone())).await?;
        server.at(path.as_str(), Socket(unit.clone())).await?;
        server.at(path.as_str(), unit).await?;
        OwnedObjectPath::try_from(path).map_err(|e| fdo::Error::Failed(e.to_string()))
    }

    fn start_unit(
        &mut self,
        name: &str,
        mode: &str,
        #[zbus(connection)] connection: &Connection,
        #[zbus(signal_emitter)] emitter: SignalEmitter<'_>,
    ) -> fdo::Result<OwnedObjectPath> {
        let (result, state) = self.units.lock().unwrap()[name].start_result_and_state;
        self.simulate_job(name, mode, result, state, connection, &emitter)
    }

    fn stop_unit(
        &mut self,
        name: &str,
        mode: &str,
        #[zbus(connection)] connection: &Connection,
        #[zbus(signal_emitter)] emitter: SignalEmitter<'_>,
    ) -> fdo::Result<OwnedObjectPath> {
        let unit = self.units.lock().unwrap()[name].clone();
        let result =
            if unit.stop_blocked_by.is_some() && mode == "replace" { "never" } else { "done" };
        self.simulate_job(
            name,
            mode,
            result,
            unit.state_after_stop.unwrap_or("inactive"),
            connection,
            &emitter,
        )
    }

    #[zbus(signal)]
    async fn job_removed(
        emitter: &SignalEmitter<'_>,
        id: u32,
        job: OwnedObjectPath,
        unit: &str,
        result: &str,
    ) -> zbus::Result<()>;
}

impl Manager {
    /// Puts the unit into a transitional state, and returns the path of its job. A background task
    /// signals the end of an unrelated job, which the executor must ignore, and then the end of
    /// this job. If `result` is "never", nothing is signalled.
    fn simulate_job(
        &mut self,
        name: &str,
        mode: &str,
        result: &'static str,
        state: &'static str,
        connection: &Connection,
        emitter: &SignalEmitter<'_>,
    ) -> fdo::Result<OwnedObjectPath> {
        assert!(self.is_subscribed);
        match mode {
            "replace" | "replace-irreversibly" => self.last_job_id += 1,
            _ => assert_eq!(mode, "ignore-dependencies", "it merges with the queued job"),
        }
        let id = self.last_job_id;
        let path = |id: u32| {
            OwnedObjectPath::try_from(format!("/org/freedesktop/systemd1/job/{id}"))
                .map_err(|e| fdo::Error::Failed(e.to_string()))
        };
        let (job, other) = (path(id)?, path(9_000 + id)?);
        self.set_active_state(name, if state == "active" { "activating" } else { "deactivating" });
        if result != "never" {
            let (units, name) = (self.units.clone(), name.to_owned());
            let (connection, emitter_path, finished_job) =
                (connection.clone(), emitter.path().to_owned(), job.clone());
            tokio::spawn(async move {
                let emitter = SignalEmitter::new(&connection, emitter_path).unwrap();
                Self::job_removed(&emitter, 9_000 + id, other, "x", "failed").await.unwrap();
                tokio::time::sleep(Duration::from_millis(150)).await;
                Self::job_removed(&emitter, id, finished_job, &name, result).await.unwrap();
                // Delay the state change, because systemd may report it slightly after the job
                // ends.
                tokio::time::sleep(Duration::from_millis(150)).await;
                units.lock().unwrap().get_mut(&name).unwrap().active_state = state;
            });
        }
        Ok(job)
    }

    fn set_active_state(&self, name: &str, active: &'static str) {
        self.units.lock().unwrap().get_mut(name).unwrap().active_state = active;
    }
}

struct SystemdFixture {
    _bus: DbusDaemon,
    _systemd_connection: Connection,
    _dir: tempfile::TempDir,
    units: SharedUnitStates,
    node: TestNode,
}

async fn start_fake_systemd() -> Option<SystemdFixture> {
    let dir = tempfile::tempdir().unwrap();
    let bus = DbusDaemon::start(dir.path()).await?;
    let unit = |load_state, active_state, start_outcome| FakeUnitState {
        load_state,
        active_state,
        start_result_and_state: start_outcome,
        ..FakeUnitState::default()
    };
    let units: SharedUnitStates = Arc::new(Mutex::new(HashMap::from([
        ("web.service".to_owned(), unit("loaded", "inactive", ("done", "active"))),
        ("php8.4-fpm.service".to_owned(), unit("loaded", "inactive", ("done", "active"))),
        ("srv.mount".to_owned(), unit("loaded", "inactive", ("done", "active"))),
        ("broken.service".to_owned(), unit("loaded", "inactive", ("failed", "failed"))),
        ("fleeting.service".to_owned(), unit("loaded", "inactive", ("done", "failed"))),
        ("stuck.service".to_owned(), unit("loaded", "inactive", ("never", "active"))),
        ("masked.service".to_owned(), unit("masked", "inactive", ("done", "active"))),
    ])));
    let node = test_node_with(|s| s.systemd_bus = SystemdBus::Address(bus.address.clone()));
    let manager =
        Manager { units: units.clone(), unit_dir: node.temp_path("units"), ..Manager::default() };
    let service = zbus::connection::Builder::address(bus.address.as_str())
        .serve_at("/org/freedesktop/systemd1", manager)
        .name("org.freedesktop.systemd1")
        .build()
        .await
        .unwrap();
    Some(SystemdFixture { _bus: bus, _systemd_connection: service, _dir: dir, units, node })
}

impl SystemdFixture {
    /// The executor takes this directory as the sign that the machine runs systemd.
    fn create_runtime_unit_dir(&self) {
        std::fs::create_dir(self.node.temp_path("units")).unwrap();
    }

    fn with_web_unit<T>(&self, access: impl FnOnce(&mut FakeUnitState) -> T) -> T {
        access(self.units.lock().unwrap().get_mut("web.service").unwrap())
    }

    async fn run_action(&self, agent: &str, action: Action) -> Status {
        let spec = ResourceSpec::new("u", agent).unwrap();
        let outcome = self
            .node
            .executor
            .run(&spec, action, &context_with_timeout(Duration::from_secs(10)))
            .await;
        eprintln!("{agent} {action}: {outcome}");
        assert!(!outcome.timed_out);
        outcome.status
    }
}

#[tokio::test]
async fn unit_starts_and_stops() {
    let Some(fixture) = start_fake_systemd().await else { return };
    for agent in ["systemd:web", "systemd:web.service", "service:web"] {
        assert_eq!(fixture.run_action(agent, Action::ValidateAll).await, Status::Ok);
        assert_eq!(fixture.run_action(agent, Action::Monitor).await, Status::NotRunning);
        assert_eq!(fixture.run_action(agent, Action::Start).await, Status::Ok);
        assert_eq!(fixture.run_action(agent, Action::Monitor).await, Status::Ok);
        assert_eq!(fixture.run_action(agent, Action::Stop).await, Status::Ok);
        assert_eq!(fixture.run_action(agent, Action::Stop).await, Status::Ok);
        assert_eq!(fixture.run_action(agent, Action::Monitor).await, Status::NotRunning);
    }
    fixture.units.lock().unwrap().get_mut("web.service").unwrap().active_state = "reloading";
    assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::Ok);
}

#[tokio::test]
async fn failure_marker_is_ignored_under_pacemaker() {
    let Some(mut fixture) = start_fake_systemd().await else { return };
    let [socket, marker] = ["web.socket", "tierce-failed@web.service.target"].map(str::to_owned);
    let active =
        FakeUnitState { load_state: "loaded", active_state: "active", ..FakeUnitState::default() };
    let (triggered_by, on_failure) = (vec![socket.clone()], vec![marker.clone()]);
    fixture.with_web_unit(|web| {
        *web = FakeUnitState { triggered_by, on_failure_units: on_failure, ..active.clone() }
    });
    fixture.units.lock().unwrap().extend([(socket, active.clone()), (marker, active)]);
    assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::Error);
    let settings =
        Settings { is_pacemaker_managed: true, ..fixture.node.executor.settings().clone() };
    fixture.node.executor = Executor::new(settings).unwrap();
    assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::Ok);
}

#[tokio::test]
async fn service_class_prefers_init_script() {
    let Some(fixture) = start_fake_systemd().await else { return };
    fixture.node.install_init_script("web", "exit 3");
    assert_eq!(fixture.run_action("service:web", Action::Start).await, Status::Unimplemented);
    assert_eq!(fixture.run_action("systemd:web", Action::Start).await, Status::Ok);
}

#[tokio::test]
async fn start_fails_if_job_fails_or_service_exits_immediately() {
    let Some(fixture) = start_fake_systemd().await else { return };
    assert_eq!(fixture.run_action("systemd:broken", Action::Start).await, Status::Error);
    assert_eq!(fixture.run_action("systemd:broken", Action::Monitor).await, Status::NotRunning);
    assert_eq!(fixture.run_action("systemd:fleeting", Action::Start).await, Status::Error);
}

#[tokio::test]
async fn missing_or_masked_unit_reports_not_installed_but_stop_succeeds() {
    let Some(fixture) = start_fake_systemd().await else { return };
    for agent in ["systemd:nosuch", "systemd:masked"] {
        assert_eq!(fixture.run_action(agent, Action::Start).await, Status::NotInstalled);
        assert_eq!(fixture.run_action(agent, Action::Monitor).await, Status::NotInstalled);
        assert_eq!(fixture.run_action(agent, Action::Stop).await, Status::Ok);
    }
}

#[tokio::test]
async fn stuck_job_is_abandoned_on_timeout_or_cancel() {
    let Some(fixture) = start_fake_systemd().await else { return };
    let spec = ResourceSpec::new("u", "systemd:stuck").unwrap();
    let start = Instant::now();
    let short = context_with_timeout(Duration::from_millis(400));
    let outcome = fixture.node.executor.run(&spec, Action::Start, &short).await;
    assert!(outcome.timed_out && outcome.status == Status::Error, "{outcome:?}");
    assert!(start.elapsed() < Duration::from_secs(5));
    let (context, cancel) = (ActionContext::default(), async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        fixture.node.executor.cancel_actions("u");
    });
    let run = fixture.node.executor.run(&spec, Action::Start, &context);
    let (outcome, ()) = futures::future::join(run, cancel).await;
    assert!(outcome.cancelled, "{outcome:?}");
}

#[tokio::test]
async fn missing_bus_is_error_and_later_action_connects() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("unix:path={}/bus", dir.path().display());
    let node = test_node_with(|s| s.systemd_bus = SystemdBus::Address(address.clone()));
    let spec = ResourceSpec::new("u", "systemd:web").unwrap();
    let outcome = node.executor.run(&spec, Action::Monitor, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::Error, "unknown is not \"not running\": {outcome}");
    let Some(_bus) = DbusDaemon::start(dir.path()).await else { return };
    let units: SharedUnitStates = Arc::new(Mutex::new(HashMap::new()));
    let manager = Manager { units, ..Manager::default() };
    let _service = zbus::connection::Builder::address(address.as_str())
        .serve_at("/org/freedesktop/systemd1", manager)
        .name("org.freedesktop.systemd1")
        .build()
        .await
        .unwrap();
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::NotInstalled, "{outcome}");
}

#[tokio::test]
async fn stop_retries_initial_bus_connection() {
    let Some(fixture) = start_fake_systemd().await else { return };
    let SystemdBus::Address(address) = &fixture.node.executor.settings().systemd_bus else {
        unreachable!()
    };
    let socket = address.trim_start_matches("unix:path=").split(',').next().unwrap();
    let hidden = format!("{socket}.hidden");
    std::fs::rename(socket, &hidden).unwrap();
    let restore = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        std::fs::rename(&hidden, socket).unwrap();
    };
    let (status, ()) = tokio::join!(fixture.run_action("systemd:web", Action::Stop), restore);
    assert_eq!(status, Status::Ok);
}

#[tokio::test]
async fn service_suffix_is_added_unless_name_ends_in_unit_type() {
    let Some(fixture) = start_fake_systemd().await else { return };
    assert_eq!(fixture.run_action("systemd:php8.4-fpm", Action::Start).await, Status::Ok);
    assert_eq!(fixture.run_action("systemd:srv.mount", Action::Start).await, Status::Ok);
}

#[tokio::test]
async fn init_script_runs_as_unit_and_deactivating_is_not_stopped() {
    let Some(fixture) = start_fake_systemd().await else { return };
    fixture.create_runtime_unit_dir();
    fixture.node.install_init_script("web", "[ $1 != status ] || exit 3");
    for agent in ["lsb:web", "lsb:web.sh", "service:web"] {
        assert_eq!(fixture.run_action(agent, Action::Start).await, Status::Ok);
        assert_eq!(fixture.with_web_unit(|unit| unit.active_state), "active");
        assert!(fixture.node.executor.may_be_running("u"));
        fixture.with_web_unit(|unit| unit.active_state = "deactivating");
        let (spec, short) = (ResourceSpec::new("u", agent).unwrap(), Duration::from_millis(300));
        let outcome =
            fixture.node.executor.run(&spec, Action::Monitor, &context_with_timeout(short)).await;
        assert_eq!(outcome.status, Status::Error);
        assert_eq!(fixture.run_action(agent, Action::Stop).await, Status::Ok);
    }
}

#[tokio::test]
async fn failed_unit_counts_as_stopped_only_without_leftovers() {
    let Some(fixture) = start_fake_systemd().await else { return };
    fixture.with_web_unit(|unit| (unit.state_after_stop, unit.pids) = (Some("failed"), vec![42]));
    assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Error);
    fixture.with_web_unit(|unit| (unit.pids, unit.stop_exit_code) = (Vec::new(), 1));
    assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Ok);

    fixture.with_web_unit(|unit| unit.remain_after_exit = true);
    assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::Error);
    assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Error);
    fixture.with_web_unit(|unit| unit.state_after_stop = None); // systemctl reset-failed
    assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn unclean_end_outlasts_reset_failed_until_its_marker_is_removed() {
    let Some(mut fixture) = start_fake_systemd().await else { return };
    fixture.create_runtime_unit_dir();
    // Under Pacemaker, no cleanup unit is written to the real systemd's directory.
    let settings =
        Settings { is_pacemaker_managed: true, ..fixture.node.executor.settings().clone() };
    fixture.node.executor = Executor::new(settings).unwrap();
    let target = "tierce-failed@web.service.target".to_owned();
    fixture.with_web_unit(|unit| {
        (unit.remain_after_exit, unit.stop_exit_code) = (true, 1);
        unit.on_failure_units.push(target.clone());
    });
    let active =
        FakeUnitState { load_state: "loaded", active_state: "active", ..FakeUnitState::default() };
    fixture.units.lock().unwrap().insert(target, active);
    assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::NotRunning);
    fixture.with_web_unit(|unit| unit.reset_delay = 1);
    for action in [Action::Monitor, Action::Stop, Action::Stop] {
        assert_eq!(fixture.run_action("systemd:web", action).await, Status::Error);
    }
    std::fs::remove_file(fixture.node.temp_path("units/tierce-stop-web.service.unclean")).unwrap();
    assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn leftover_processes_in_unit_or_its_part_of_units_are_errors() {
    let Some(fixture) = start_fake_systemd().await else { return };
    fixture.with_web_unit(|unit| unit.pids = vec![42]);
    assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::Error);
    fixture.with_web_unit(|unit| unit.state_after_stop = Some("failed"));
    fixture.units.lock().unwrap().get_mut("srv.mount").unwrap().consists_of =
        vec!["web.service".to_owned()];
    assert_eq!(fixture.run_action("systemd:srv.mount", Action::Stop).await, Status::Error);
    fixture.with_web_unit(|unit| unit.pids.clear());
    assert_eq!(fixture.run_action("systemd:srv.mount", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn probe_installs_ordering_drop_in_so_start_needs_no_reload() {
    let Some(fixture) = start_fake_systemd().await else { return };
    fixture.create_runtime_unit_dir();
    let spec = ResourceSpec::new("u", "systemd:web").unwrap();
    let probe = ActionContext { is_probe: true, ..ActionContext::default() };
    fixture.node.executor.run(&spec, Action::Monitor, &probe).await;
    assert_eq!(fixture.with_web_unit(|unit| unit.ordered_before.clone()), [RESOURCES_TARGET]);
    assert_eq!(fixture.run_action("systemd:web", Action::Start).await, Status::Ok);
    assert_eq!(
        fixture.with_web_unit(|unit| unit.ordered_before.clone()),
        [RESOURCES_TARGET],
        "each reload adds an entry"
    );
}

#[tokio::test]
async fn blocked_stop_ignores_dependencies_only_if_agent_unit_blocks_it() {
    let Some(fixture) = start_fake_systemd().await else { return };
    let (spec, short) = (ResourceSpec::new("u", "systemd:web").unwrap(), Duration::from_secs(1));
    fixture.with_web_unit(|unit| unit.stop_blocked_by = Some("worker.service"));
    assert!(
        fixture
            .node
            .executor
            .run(&spec, Action::Stop, &context_with_timeout(short))
            .await
            .timed_out
    );
    fixture.with_web_unit(|unit| unit.stop_blocked_by = Some(TIERCE_AGENT_UNIT));
    assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn masking_or_removing_a_unit_does_not_hide_its_processes() {
    let Some(fixture) = start_fake_systemd().await else { return };
    for load in ["masked", "not-found"] {
        fixture.with_web_unit(|unit| (unit.load_state, unit.pids) = (load, vec![42]));
        assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Error);
        assert_eq!(fixture.run_action("systemd:web", Action::Monitor).await, Status::Error);
        fixture.with_web_unit(|unit| unit.pids.clear());
        assert_eq!(fixture.run_action("systemd:web", Action::Stop).await, Status::Ok);
    }
}

#[tokio::test]
async fn missing_init_script_is_reported_only_for_a_generated_unit() {
    let Some(fixture) = start_fake_systemd().await else { return };
    fixture.create_runtime_unit_dir();
    fixture.with_web_unit(|unit| unit.active_state = "active");
    let (node, spec) = (&fixture.node, ResourceSpec::new("u", "lsb:web").unwrap());
    let monitor = node.executor.run(&spec, Action::Monitor, &ActionContext::default()).await;
    assert!(!node.executor.is_running_without_script(&spec, &monitor));
    let unit = format!("[Unit]\nSourcePath={}\n", node.temp_path("init.d/web").display());
    std::fs::create_dir(node.temp_path("generator.late")).unwrap();
    std::fs::write(node.temp_path("generator.late/web.service"), unit).unwrap();
    assert!(node.executor.is_running_without_script(&spec, &monitor));
    node.install_init_script("web", "exit 0");
    assert!(!node.executor.is_running_without_script(&spec, &monitor));
}
