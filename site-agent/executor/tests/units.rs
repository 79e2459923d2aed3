//! Units, through a D-Bus of the test's own on which a small service speaks systemd's interface.
//! tests/machines has the real systemd.
#![allow(clippy::needless_pass_by_value)] // the D-Bus macro hands emitters over by value

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::common::{self, Node, node_with, within};
use tierce_executor::{Action, Bus, Context, Executor, ResourceSpec, Settings, Status};
use tierce_tests::skip::has_programs;
use tierce_tests::wait::wait_for_async;
use zbus::object_server::SignalEmitter;
use zbus::{Connection, ObjectServer, OwnedObjectPath, fdo, interface};

/// A message bus; ended by its process id when dropped.
struct Daemon {
    process: Child,
    address: String,
}

impl Daemon {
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
        wait_for_async("the bus listens", common::TIMEOUT, async || listens()).await;
        Some(Self { process, address })
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

const AGENT: &str = "tierce-agent.service";
const TARGET: &str = "tierce-resources.target";
/// The ID of the job that a queued job waits for.
const BLOCKING_JOB: u32 = 8_000;

type JobInfo = (u32, String, String, String, OwnedObjectPath, OwnedObjectPath);
type ExecStatus = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

#[derive(Clone, Default)]
struct UnitState {
    before: Vec<String>,
    parts: Vec<String>,
    triggered_by: Vec<String>,
    on_failure: Vec<String>,
    processes: Vec<u32>,
    /// The state that a stop leads to, if it is not "inactive".
    stops_as: Option<&'static str>,
    stop_exit_code: i32,
    remain_after_exit: bool,
    /// Its stop job waits for a job of this unit.
    blocked_by: Option<&'static str>,
    load: &'static str,
    active: &'static str,
    /// What a start leads to: job result, then state.
    start: (&'static str, &'static str),
}

type Units = Arc<Mutex<HashMap<String, UnitState>>>;

#[derive(Default)]
struct Manager {
    unit_dir: PathBuf,
    units: Units,
    subscribed: bool,
    jobs: u32,
}

#[derive(Clone)]
struct Unit {
    name: String,
    units: Units,
}

#[interface(name = "org.freedesktop.systemd1.Unit")]
impl Unit {
    #[zbus(property)]
    fn id(&self) -> String {
        self.name.clone()
    }
    #[zbus(property)]
    fn active_state(&self) -> String {
        self.units.lock().unwrap()[&self.name].active.to_owned()
    }
    #[zbus(property)]
    fn load_state(&self) -> String {
        self.units.lock().unwrap()[&self.name].load.to_owned()
    }
    #[zbus(property)]
    fn consists_of(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].parts.clone()
    }
    #[zbus(property)]
    fn triggered_by(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].triggered_by.clone()
    }
    #[zbus(property)]
    fn on_failure(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].on_failure.clone()
    }
    #[zbus(property)]
    fn before(&self) -> Vec<String> {
        self.units.lock().unwrap()[&self.name].before.clone()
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
        self.subscribed = true;
    }

    fn reload(&self) {
        for (name, unit) in self.units.lock().unwrap().iter_mut() {
            let drop_in = self.unit_dir.join(format!("{name}.d/50-tierce.conf"));
            let text = std::fs::read_to_string(drop_in).unwrap_or_default();
            let before = text.lines().filter_map(|line| line.strip_prefix("Before="));
            unit.before.extend(before.map(str::to_owned));
        }
    }

    fn get_unit_processes(&self, name: &str) -> Vec<(String, u32, String)> {
        let units = self.units.lock().unwrap();
        units[name].processes.iter().map(|pid| (String::new(), *pid, String::new())).collect()
    }

    fn get_job_before(&self, id: u32) -> Vec<JobInfo> {
        let root = || OwnedObjectPath::try_from("/").unwrap();
        let job = |unit: &str| {
            (BLOCKING_JOB, unit.into(), "stop".into(), "running".into(), root(), root())
        };
        let units = self.units.lock().unwrap();
        units
            .values()
            .filter(|_| id != BLOCKING_JOB)
            .filter_map(|u| u.blocked_by)
            .map(job)
            .collect()
    }

    async fn load_unit(
        &self,
        name: &str,
        #[zbus(object_server)] server: &ObjectServer,
    ) -> fdo::Result<OwnedObjectPath> {
        self.units.lock().unwrap().entry(name.to_owned()).or_insert(UnitState {
            load: "not-found",
            active: "inactive",
            start: ("done", "active"),
            ..UnitState::default()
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
        let (result, state) = self.units.lock().unwrap()[name].start;
        self.job(name, mode, result, state, connection, &emitter)
    }

    fn stop_unit(
        &mut self,
        name: &str,
        mode: &str,
        #[zbus(connection)] connection: &Connection,
        #[zbus(signal_emitter)] emitter: SignalEmitter<'_>,
    ) -> fdo::Result<OwnedObjectPath> {
        let unit = self.units.lock().unwrap()[name].clone();
        let result = if unit.blocked_by.is_some() && mode == "replace" { "never" } else { "done" };
        self.job(name, mode, result, unit.stops_as.unwrap_or("inactive"), connection, &emitter)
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
    /// The unit passes through an intermediate state; the job's end is told afterwards, after one
    /// of another job. Result "never" means that it never ends.
    fn job(
        &mut self,
        name: &str,
        mode: &str,
        result: &'static str,
        state: &'static str,
        connection: &Connection,
        emitter: &SignalEmitter<'_>,
    ) -> fdo::Result<OwnedObjectPath> {
        assert!(self.subscribed);
        match mode {
            "replace" => self.jobs += 1,
            _ => assert_eq!(mode, "ignore-dependencies", "it merges with the queued job"),
        }
        let id = self.jobs;
        let path = |id: u32| {
            OwnedObjectPath::try_from(format!("/org/freedesktop/systemd1/job/{id}"))
                .map_err(|e| fdo::Error::Failed(e.to_string()))
        };
        let (job, other) = (path(id)?, path(9_000 + id)?);
        self.set(name, if state == "active" { "activating" } else { "deactivating" });
        if result != "never" {
            let (units, name) = (self.units.clone(), name.to_owned());
            let (connection, at, told) =
                (connection.clone(), emitter.path().to_owned(), job.clone());
            tokio::spawn(async move {
                let emitter = SignalEmitter::new(&connection, at).unwrap();
                Self::job_removed(&emitter, 9_000 + id, other, "x", "failed").await.unwrap();
                tokio::time::sleep(Duration::from_millis(150)).await;
                Self::job_removed(&emitter, id, told, &name, result).await.unwrap();
                // The state may follow the job's end a little later.
                tokio::time::sleep(Duration::from_millis(150)).await;
                units.lock().unwrap().get_mut(&name).unwrap().active = state;
            });
        }
        Ok(job)
    }

    fn set(&self, name: &str, active: &'static str) {
        self.units.lock().unwrap().get_mut(name).unwrap().active = active;
    }
}

struct Rig {
    _bus: Daemon,
    _service: Connection,
    _dir: tempfile::TempDir,
    units: Units,
    node: Node,
}

async fn rig() -> Option<Rig> {
    let dir = tempfile::tempdir().unwrap();
    let bus = Daemon::start(dir.path()).await?;
    let unit = |load, active, start| UnitState { load, active, start, ..UnitState::default() };
    let units: Units = Arc::new(Mutex::new(HashMap::from([
        ("web.service".to_owned(), unit("loaded", "inactive", ("done", "active"))),
        ("php8.4-fpm.service".to_owned(), unit("loaded", "inactive", ("done", "active"))),
        ("srv.mount".to_owned(), unit("loaded", "inactive", ("done", "active"))),
        ("broken.service".to_owned(), unit("loaded", "inactive", ("failed", "failed"))),
        ("fleeting.service".to_owned(), unit("loaded", "inactive", ("done", "failed"))),
        ("stuck.service".to_owned(), unit("loaded", "inactive", ("never", "active"))),
        ("masked.service".to_owned(), unit("masked", "inactive", ("done", "active"))),
    ])));
    let node = node_with(|s| s.bus = Bus::Address(bus.address.clone()));
    let manager =
        Manager { units: units.clone(), unit_dir: node.path("units"), ..Manager::default() };
    let service = zbus::connection::Builder::address(bus.address.as_str())
        .serve_at("/org/freedesktop/systemd1", manager)
        .name("org.freedesktop.systemd1")
        .build()
        .await
        .unwrap();
    Some(Rig { _bus: bus, _service: service, _dir: dir, units, node })
}

impl Rig {
    fn boot_with_systemd(&self) {
        std::fs::create_dir(self.node.path("units")).unwrap();
    }

    fn web<T>(&self, access: impl FnOnce(&mut UnitState) -> T) -> T {
        access(self.units.lock().unwrap().get_mut("web.service").unwrap())
    }

    async fn run(&self, agent: &str, action: Action) -> Status {
        let spec = ResourceSpec::new("u", agent).unwrap();
        let outcome = self.node.executor.run(&spec, action, &within(Duration::from_secs(10))).await;
        eprintln!("{agent} {action}: {outcome}");
        assert!(!outcome.timed_out);
        outcome.status
    }
}

#[tokio::test]
async fn a_unit_lives_and_dies() {
    let Some(rig) = rig().await else { return };
    for agent in ["systemd:web", "systemd:web.service", "service:web"] {
        assert_eq!(rig.run(agent, Action::ValidateAll).await, Status::Ok);
        assert_eq!(rig.run(agent, Action::Monitor).await, Status::NotRunning);
        assert_eq!(rig.run(agent, Action::Start).await, Status::Ok);
        assert_eq!(rig.run(agent, Action::Monitor).await, Status::Ok);
        assert_eq!(rig.run(agent, Action::Stop).await, Status::Ok);
        assert_eq!(rig.run(agent, Action::Stop).await, Status::Ok);
        assert_eq!(rig.run(agent, Action::Monitor).await, Status::NotRunning);
    }
    rig.units.lock().unwrap().get_mut("web.service").unwrap().active = "reloading";
    assert_eq!(rig.run("systemd:web", Action::Monitor).await, Status::Ok);
}

#[tokio::test]
async fn a_failure_marker_counts_only_where_tierce_starts_the_unit() {
    let Some(mut rig) = rig().await else { return };
    let [socket, marker] = ["web.socket", "tierce-failed@web.service.target"].map(str::to_owned);
    let active = UnitState { load: "loaded", active: "active", ..UnitState::default() };
    let (triggered_by, on_failure) = (vec![socket.clone()], vec![marker.clone()]);
    rig.web(|web| *web = UnitState { triggered_by, on_failure, ..active.clone() });
    rig.units.lock().unwrap().extend([(socket, active.clone()), (marker, active)]);
    assert_eq!(rig.run("systemd:web", Action::Monitor).await, Status::Error);
    let settings = Settings { is_foreign: true, ..rig.node.executor.settings().clone() };
    rig.node.executor = Executor::new(settings).unwrap();
    assert_eq!(rig.run("systemd:web", Action::Monitor).await, Status::Ok);
}

#[tokio::test]
async fn a_service_is_the_init_script_where_there_is_one() {
    let Some(rig) = rig().await else { return };
    rig.node.init_script("web", "exit 3");
    assert_eq!(rig.run("service:web", Action::Start).await, Status::Unimplemented);
    assert_eq!(rig.run("systemd:web", Action::Start).await, Status::Ok);
}

#[tokio::test]
async fn a_start_fails_when_its_job_fails_or_the_service_ends_at_once() {
    let Some(rig) = rig().await else { return };
    assert_eq!(rig.run("systemd:broken", Action::Start).await, Status::Error);
    assert_eq!(rig.run("systemd:broken", Action::Monitor).await, Status::NotRunning);
    assert_eq!(rig.run("systemd:fleeting", Action::Start).await, Status::Error);
}

#[tokio::test]
async fn a_unit_that_is_missing_or_masked_is_not_installed_and_counts_as_stopped() {
    let Some(rig) = rig().await else { return };
    for agent in ["systemd:nosuch", "systemd:masked"] {
        assert_eq!(rig.run(agent, Action::Start).await, Status::NotInstalled);
        assert_eq!(rig.run(agent, Action::Monitor).await, Status::NotInstalled);
        assert_eq!(rig.run(agent, Action::Stop).await, Status::Ok);
    }
}

#[tokio::test]
async fn a_job_that_never_ends_is_left_at_the_timeout_and_at_a_cancel() {
    let Some(rig) = rig().await else { return };
    let spec = ResourceSpec::new("u", "systemd:stuck").unwrap();
    let start = Instant::now();
    let short = within(Duration::from_millis(400));
    let outcome = rig.node.executor.run(&spec, Action::Start, &short).await;
    assert!(outcome.timed_out && outcome.status == Status::Error, "{outcome:?}");
    assert!(start.elapsed() < Duration::from_secs(5));
    let (context, cancel) = (Context::default(), async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        rig.node.executor.cancel("u");
    });
    let run = rig.node.executor.run(&spec, Action::Start, &context);
    let (outcome, ()) = futures::future::join(run, cancel).await;
    assert!(outcome.cancelled, "{outcome:?}");
}

#[tokio::test]
async fn a_bus_that_is_not_there_is_an_error_and_one_that_comes_later_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("unix:path={}/bus", dir.path().display());
    let node = node_with(|s| s.bus = Bus::Address(address.clone()));
    let spec = ResourceSpec::new("u", "systemd:web").unwrap();
    let outcome = node.executor.run(&spec, Action::Monitor, &Context::default()).await;
    assert_eq!(outcome.status, Status::Error, "unknown is not \"not running\": {outcome}");
    let Some(_bus) = Daemon::start(dir.path()).await else { return };
    let units: Units = Arc::new(Mutex::new(HashMap::new()));
    let manager = Manager { units, ..Manager::default() };
    let _service = zbus::connection::Builder::address(address.as_str())
        .serve_at("/org/freedesktop/systemd1", manager)
        .name("org.freedesktop.systemd1")
        .build()
        .await
        .unwrap();
    let outcome = node.executor.run(&spec, Action::Start, &Context::default()).await;
    assert_eq!(outcome.status, Status::NotInstalled, "{outcome}");
}

#[tokio::test]
async fn a_stop_waits_for_a_bus_that_it_has_never_reached() {
    let Some(rig) = rig().await else { return };
    let Bus::Address(address) = &rig.node.executor.settings().bus else { unreachable!() };
    let socket = address.trim_start_matches("unix:path=").split(',').next().unwrap();
    let hidden = format!("{socket}.hidden");
    std::fs::rename(socket, &hidden).unwrap();
    let restore = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        std::fs::rename(&hidden, socket).unwrap();
    };
    let (status, ()) = tokio::join!(rig.run("systemd:web", Action::Stop), restore);
    assert_eq!(status, Status::Ok);
}

#[tokio::test]
async fn only_a_unit_type_counts_as_a_suffix() {
    let Some(rig) = rig().await else { return };
    assert_eq!(rig.run("systemd:php8.4-fpm", Action::Start).await, Status::Ok);
    assert_eq!(rig.run("systemd:srv.mount", Action::Start).await, Status::Ok);
}

#[tokio::test]
async fn under_systemd_an_init_script_is_its_unit_and_deactivating_is_not_stopped() {
    let Some(rig) = rig().await else { return };
    rig.boot_with_systemd();
    rig.node.init_script("web", "[ $1 != status ] || exit 3");
    for agent in ["lsb:web", "lsb:web.sh", "service:web"] {
        assert_eq!(rig.run(agent, Action::Start).await, Status::Ok);
        assert_eq!(rig.web(|unit| unit.active), "active");
        assert!(rig.node.executor.has_run("u"));
        rig.web(|unit| unit.active = "deactivating");
        let (spec, short) = (ResourceSpec::new("u", agent).unwrap(), Duration::from_millis(300));
        let outcome = rig.node.executor.run(&spec, Action::Monitor, &within(short)).await;
        assert_eq!(outcome.status, Status::Error);
        assert_eq!(rig.run(agent, Action::Stop).await, Status::Ok);
    }
}

#[tokio::test]
async fn a_failed_unit_is_stopped_only_if_nothing_of_it_can_remain() {
    let Some(rig) = rig().await else { return };
    rig.web(|unit| (unit.stops_as, unit.processes) = (Some("failed"), vec![42]));
    assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Error);
    rig.web(|unit| (unit.processes, unit.stop_exit_code) = (Vec::new(), 1));
    assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Ok);

    rig.web(|unit| unit.remain_after_exit = true);
    assert_eq!(rig.run("systemd:web", Action::Monitor).await, Status::Error);
    assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Error);
    rig.web(|unit| unit.stops_as = None); // systemctl reset-failed
    assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn an_inactive_unit_with_processes_or_a_failed_part_has_not_stopped() {
    let Some(rig) = rig().await else { return };
    rig.web(|unit| unit.processes = vec![42]);
    assert_eq!(rig.run("systemd:web", Action::Monitor).await, Status::Error);
    rig.web(|unit| unit.stops_as = Some("failed"));
    rig.units.lock().unwrap().get_mut("srv.mount").unwrap().parts = vec!["web.service".to_owned()];
    assert_eq!(rig.run("systemd:srv.mount", Action::Stop).await, Status::Error);
    rig.web(|unit| unit.processes.clear());
    assert_eq!(rig.run("systemd:srv.mount", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn a_probe_orders_the_unit_before_the_agent_so_that_a_start_needs_no_reload() {
    let Some(rig) = rig().await else { return };
    rig.boot_with_systemd();
    let spec = ResourceSpec::new("u", "systemd:web").unwrap();
    let probe = Context { probe: true, ..Context::default() };
    rig.node.executor.run(&spec, Action::Monitor, &probe).await;
    assert_eq!(rig.web(|unit| unit.before.clone()), [TARGET]);
    assert_eq!(rig.run("systemd:web", Action::Start).await, Status::Ok);
    assert_eq!(rig.web(|unit| unit.before.clone()), [TARGET], "each reload adds an entry");
}

#[tokio::test]
async fn a_stop_job_overtakes_the_job_of_the_agent_but_no_other() {
    let Some(rig) = rig().await else { return };
    let (spec, short) = (ResourceSpec::new("u", "systemd:web").unwrap(), Duration::from_secs(1));
    rig.web(|unit| unit.blocked_by = Some("worker.service"));
    assert!(rig.node.executor.run(&spec, Action::Stop, &within(short)).await.timed_out);
    rig.web(|unit| unit.blocked_by = Some(AGENT));
    assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Ok);
}

#[tokio::test]
async fn masking_or_removing_a_unit_does_not_hide_its_processes() {
    let Some(rig) = rig().await else { return };
    for load in ["masked", "not-found"] {
        rig.web(|unit| (unit.load, unit.processes) = (load, vec![42]));
        assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Error);
        assert_eq!(rig.run("systemd:web", Action::Monitor).await, Status::Error);
        rig.web(|unit| unit.processes.clear());
        assert_eq!(rig.run("systemd:web", Action::Stop).await, Status::Ok);
    }
}
