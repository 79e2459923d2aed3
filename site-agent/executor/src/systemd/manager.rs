//! Typed wrappers for systemd's D-Bus methods.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures::StreamExt as _;
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use zbus::proxy::{Builder, CacheProperties};
use zbus::{Connection, OwnedObjectPath, Proxy, Type, Variant};

use super::RESOURCES_TARGET_UNIT;
use super::unit::{ExecProperties, Unit, UnitProperties, split_stem_and_type};
use crate::limits::UNIT_POLL_INTERVAL;
use crate::outcome::{Outcome, Status};

const SYSTEMD_BUS_NAME: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
const UNIT_INTERFACE: &str = "org.freedesktop.systemd1.Unit";
const SERVICE_INTERFACE: &str = "org.freedesktop.systemd1.Service";
const SOCKET_INTERFACE: &str = "org.freedesktop.systemd1.Socket";
const SLICE_INTERFACE: &str = "org.freedesktop.systemd1.Slice";
const PROPERTIES_INTERFACE: &str = "org.freedesktop.DBus.Properties";
pub const AGENT_UNIT: &str = "tierce-agent.service";

/// An entry in the reply to `GetJobBefore`. The field order is the D-Bus signature.
#[derive(serde::Deserialize, Type)]
struct JobInfo {
    id: u32,
    unit: String,
    _job_type: String,
    _state: String,
    _job_path: OwnedObjectPath,
    _unit_path: OwnedObjectPath,
}

/// An entry in the reply to `ListUnitsByPatterns`. The field order is the D-Bus signature.
#[derive(serde::Deserialize, Type)]
struct UnitInfo {
    name: String,
    _description: String,
    _load_state: String,
    _active_state: String,
    _sub_state: String,
    _followed_unit: String,
    _unit_path: OwnedObjectPath,
    _job_id: u32,
    _job_type: String,
    _job_path: OwnedObjectPath,
}

/// An entry in the reply to `GetUnitProcesses`. The field order is the D-Bus signature.
#[derive(serde::Deserialize, Type)]
pub(super) struct ProcessInfo {
    pub(super) cgroup: String,
    pub(super) pid: u32,
    pub(super) command_line: String,
}

/// A proxy for `org.freedesktop.systemd1.Manager`.
#[derive(Clone)]
pub(super) struct ManagerProxy(Proxy<'static>);

impl ManagerProxy {
    pub(super) async fn new(connection: &Connection) -> zbus::Result<Self> {
        build_proxy(connection, MANAGER_PATH, MANAGER_INTERFACE).await.map(Self)
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.0.connection().is_closed()
    }

    async fn unit_proxy(
        &self,
        unit: &str,
        interface: &'static str,
    ) -> zbus::Result<Proxy<'static>> {
        let path: OwnedObjectPath = self.0.call("LoadUnit", &(unit,)).await?;
        build_proxy(self.0.connection(), path.as_str(), interface).await
    }

    /// Also succeeds for a unit that does not exist.
    pub(super) async fn load_unit(&self, name: &str) -> zbus::Result<Unit> {
        let object = self.unit_proxy(name, PROPERTIES_INTERFACE).await?;
        let properties: UnitProperties = get_all_properties(&object, UNIT_INTERFACE).await?;
        let is_absent = properties.load_state != "loaded" && properties.active_state == "inactive";
        let exec = match split_stem_and_type(name).1 {
            "service" if !is_absent => get_all_properties(&object, SERVICE_INTERFACE).await?,
            "socket" if !is_absent => get_all_properties(&object, SOCKET_INTERFACE).await?,
            _ => ExecProperties::default(),
        };
        Ok(Unit { name: properties.id.clone(), properties, exec })
    }

    /// Names the units in systemd's memory that match the shell pattern, in any state.
    pub(super) async fn list_unit_names(&self, pattern: &str) -> zbus::Result<BTreeSet<String>> {
        let filter = (Vec::<String>::new(), vec![pattern.to_owned()]);
        let units: Vec<UnitInfo> = self.0.call("ListUnitsByPatterns", &filter).await?;
        Ok(units.into_iter().map(|unit| unit.name).collect())
    }

    /// Reports a reloading unit as "active". There is no timeout, so the caller must bound the
    /// wait.
    pub(super) async fn wait_for_stable_state(&self, unit: &str) -> zbus::Result<String> {
        let object = self.unit_proxy(unit, UNIT_INTERFACE).await?;
        loop {
            let state: String = object.get_property("ActiveState").await?;
            match state.as_str() {
                "activating" | "deactivating" | "maintenance" => sleep(UNIT_POLL_INTERVAL).await,
                "reloading" | "refreshing" => return Ok("active".to_owned()),
                _ => return Ok(state),
            }
        }
    }

    /// Waits up to 250 ms until a simple service has executed its program, or has ended.
    /// systemd calls such a service active as soon as it has forked.
    pub(super) async fn wait_for_exec(&self, name: &str) -> zbus::Result<()> {
        const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(1);
        const MAX_WAIT: std::time::Duration = std::time::Duration::from_millis(250);
        let started_at = std::time::Instant::now();
        let service = self.unit_proxy(name, SERVICE_INTERFACE).await?;
        let pid: u32 = service.get_property("MainPID").await?;
        while pid != 0 && started_at.elapsed() < MAX_WAIT {
            let is_pending = match std::fs::read_link(format!("/proc/{pid}/exe")) {
                Ok(program) => {
                    let program = program.to_string_lossy();
                    let file = program.trim_end_matches(" (deleted)").rsplit('/').next();
                    matches!(file, Some("systemd" | "systemd-executor"))
                }
                // The process has ended, and systemd may have yet to notice.
                Err(error) => {
                    error.kind() == std::io::ErrorKind::NotFound
                        && service.get_property::<u32>("MainPID").await? == pid
                }
            };
            if !is_pending {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// For an inactive mount, `What` and `Options` are those of its unit file.
    pub(super) async fn mount_property(&self, unit: &str, name: &str) -> zbus::Result<String> {
        self.unit_proxy(unit, "org.freedesktop.systemd1.Mount").await?.get_property(name).await
    }

    /// Waits for the end of the unit's main process. Returns `false` if there is none to wait for,
    /// or if the unit has not failed, as when a package script stops or restarts it.
    pub(super) async fn wait_for_crash(&self, name: &str) -> zbus::Result<bool> {
        let Some(pid) = self.load_unit(name).await?.main_pid() else { return Ok(false) };
        let Ok(pidfd) = tierce_sys::process::open_pidfd(pid) else { return Ok(false) };
        if pidfd.readable().await.is_err() {
            return Ok(false);
        }
        loop {
            let unit = self.load_unit(name).await?;
            if unit.has_job() {
                return Ok(false);
            }
            if unit.main_pid() != Some(pid) && unit.active_state() != "deactivating" {
                return Ok(unit.active_state() == "failed");
            }
            sleep(UNIT_POLL_INTERVAL).await;
        }
    }

    pub(super) async fn list_processes(&self, unit: &str) -> zbus::Result<Vec<ProcessInfo>> {
        // An unknown unit has no processes, because systemd unloads a unit only after its last
        // process has ended.
        self.0
            .call("GetUnitProcesses", &(unit,))
            .await
            .or_else(|e| ignore_method_error(e, ".NoSuchUnit"))
    }

    pub(super) async fn has_processes(&self, unit: &str) -> zbus::Result<bool> {
        Ok(!self.list_processes(unit).await?.is_empty())
    }

    /// Sends SIGTERM to all processes of the unit.
    pub(super) async fn send_sigterm(&self, unit: &str) -> zbus::Result<()> {
        self.0.call("KillUnit", &(unit, "all", nix::libc::SIGTERM)).await
    }

    pub(super) async fn daemon_reload(&self) -> zbus::Result<()> {
        self.0.call("Reload", &()).await
    }

    /// Clears the state `failed`, and the counter that limits the rate of starts.
    pub(super) async fn reset_failed(&self, unit: &str) -> zbus::Result<()> {
        self.0
            .call("ResetFailedUnit", &(unit,))
            .await
            .or_else(|e| ignore_method_error(e, ".NoSuchUnit"))
    }

    pub(super) async fn queue_start(&self, unit: &str) -> zbus::Result<OwnedObjectPath> {
        self.0.call("StartUnit", &(unit, "replace")).await
    }

    /// Returns the job's result, such as "done".
    pub(super) async fn start_unit(&self, unit: &str) -> zbus::Result<String> {
        self.run_job(self.queue_start(unit), None).await
    }

    /// Returns the job's result, such as "done".
    pub(super) async fn stop_unit(&self, unit: &str) -> zbus::Result<String> {
        self.run_job(self.queue_stop(unit, "replace"), Some(unit)).await
    }

    /// Like `stop_unit`, but the start of a dependent unit fails instead of cancelling the job.
    pub(super) async fn stop_unit_irreversibly(&self, unit: &str) -> zbus::Result<String> {
        self.run_job(self.queue_stop(unit, "replace-irreversibly"), Some(unit)).await
    }

    /// Undoes `systemctl freeze`.
    pub(super) async fn thaw_unit(&self, unit: &str) -> zbus::Result<()> {
        self.0.call("ThawUnit", &(unit,)).await
    }

    async fn queue_stop(&self, unit: &str, mode: &str) -> zbus::Result<OwnedObjectPath> {
        self.0.call("StopUnit", &(unit, mode)).await
    }

    /// Returns the slice's cgroup, such as `/tierce.slice/tierce-web.slice`.
    pub(super) async fn start_slice(&self, slice: &str) -> zbus::Result<PathBuf> {
        let state: String =
            self.unit_proxy(slice, UNIT_INTERFACE).await?.get_property("ActiveState").await?;
        if state != "active" {
            require_start_job_done(slice, &self.start_unit(slice).await?)?;
        }
        let cgroup: String =
            self.unit_proxy(slice, SLICE_INTERFACE).await?.get_property("ControlGroup").await?;
        // Reject an empty path, which would name the root cgroup and thus the whole machine.
        if !cgroup.ends_with(slice) {
            return Err(zbus::Error::Failure(format!("{slice} has no cgroup")));
        }
        Ok(cgroup.into())
    }

    /// Creates `scope` as a transient unit in `slice`, and moves the process `pid` into it.
    pub(super) async fn start_scope(&self, scope: &str, slice: &str, pid: u32) -> zbus::Result<()> {
        let properties = vec![
            ("OOMPolicy", Variant::new("continue")),
            ("Slice", Variant::new(slice)),
            ("PIDs", Variant::new(vec![pid])),
            ("Before", Variant::new(vec![RESOURCES_TARGET_UNIT])),
            ("CollectMode", Variant::new("inactive-or-failed")),
        ];
        let queue = async {
            match self.queue_transient_unit(scope, &properties).await {
                // Scopes have had an `OOMPolicy` only since systemd 253.
                Err(e) if !is_transport_error(&e) => {
                    self.queue_transient_unit(scope, &properties[1..]).await
                }
                job => job,
            }
        };
        require_start_job_done(scope, &self.run_job(queue, None).await?)
    }

    async fn queue_transient_unit(
        &self,
        unit: &str,
        properties: &[(&str, Variant<'_>)],
    ) -> zbus::Result<OwnedObjectPath> {
        let auxiliary = Vec::<(String, Vec<(String, zbus::OwnedVariant)>)>::new();
        self.0.call("StartTransientUnit", &(unit, "fail", properties, auxiliary)).await
    }

    /// Queues a job, and waits for its result. `stopping` names the unit of a stop job.
    async fn run_job(
        &self,
        queue: impl Future<Output = zbus::Result<OwnedObjectPath>>,
        stopping: Option<&str>,
    ) -> zbus::Result<String> {
        // systemd sends no signals without a subscription.
        let subscription = self.0.call::<_, _, ()>("Subscribe", &()).await;
        subscription.or_else(|e| ignore_method_error(e, ".AlreadySubscribed"))?;
        let mut removed = self.0.receive_signal("JobRemoved").await?;
        let job = queue.await?;
        let completion = async {
            while let Some(signal) = removed.next().await {
                let body = signal.body();
                let (_, path, _, result): (u32, OwnedObjectPath, String, String) =
                    body.deserialize()?;
                if path == job {
                    return Ok(result);
                }
            }
            Err(zbus::Error::Failure("the connection ended before the job did".to_owned()))
        };
        let Some(unit) = stopping else { return completion.await };
        // Avoid a deadlock at shutdown: the agent waits for this stop job, which systemd orders
        // after the agent's own stop. A second request lifts that ordering, because systemd merges
        // the request into the queued job.
        let bypass_agent_ordering = async {
            while !self.waits_only_for_agent(&job).await {
                sleep(UNIT_POLL_INTERVAL).await;
            }
            self.queue_stop(unit, "ignore-dependencies").await
        };
        tokio::select! {
            result = completion => result,
            Err(error) = bypass_agent_ordering => Err(error),
        }
    }

    /// Returns `true` if every chain of jobs that blocks `job` ends at a job of the agent's unit.
    async fn waits_only_for_agent(&self, job: &OwnedObjectPath) -> bool {
        let Some(Ok(id)) = job.as_str().rsplit('/').next().map(str::parse::<u32>) else {
            return false;
        };
        let (mut pending, mut visited) = (vec![id], BTreeSet::new());
        while let Some(id) = pending.pop() {
            // The call fails if the job has just ended.
            let blockers: Vec<JobInfo> =
                self.0.call("GetJobBefore", &(id,)).await.unwrap_or_default();
            if blockers.is_empty() {
                return false;
            }
            let others = blockers.into_iter().filter(|blocker| blocker.unit != AGENT_UNIT);
            pending.extend(others.map(|blocker| blocker.id).filter(|id| visited.insert(*id)));
        }
        true
    }
}

/// Properties are never cached, because we must not act on an old state.
async fn build_proxy(
    connection: &Connection,
    path: &str,
    interface: &'static str,
) -> zbus::Result<Proxy<'static>> {
    Builder::new(connection)
        .destination(SYSTEMD_BUS_NAME)
        .path(path.to_owned())
        .interface(interface)
        .cache_properties(CacheProperties::No)
        .build()
        .await
}

async fn get_all_properties<T: DeserializeOwned + Type>(
    object: &Proxy<'_>,
    interface: &str,
) -> zbus::Result<T> {
    object.call("GetAll", &(interface,)).await
}

fn require_start_job_done(unit: &str, result: &str) -> zbus::Result<()> {
    match result {
        "done" => Ok(()),
        _ => Err(zbus::Error::Failure(format!("start job for {unit} ended with {result}"))),
    }
}

/// Turns the error whose name ends in `suffix` into an empty reply.
fn ignore_method_error<T: Default>(error: zbus::Error, suffix: &str) -> zbus::Result<T> {
    match &error {
        zbus::Error::MethodError(name, ..) if name.ends_with(suffix) => Ok(T::default()),
        _ => Err(error),
    }
}

pub(super) fn is_transport_error(error: &zbus::Error) -> bool {
    use zbus::fdo::Error as Fdo;
    let error = match error {
        zbus::Error::MethodError(..) => &Fdo::from(error.clone()),
        zbus::Error::FDO(error) => &**error,
        _ => return true,
    };
    match error {
        Fdo::ZBus(error) => !matches!(error, zbus::Error::MethodError(..)),
        Fdo::NoReply(_)
        | Fdo::Disconnected(_)
        | Fdo::ServiceUnknown(_)
        | Fdo::NameHasNoOwner(_) => true,
        _ => false,
    }
}

pub(super) fn dbus_error_to_outcome(unit: &str, error: &zbus::Error) -> Outcome {
    let name = match error {
        zbus::Error::MethodError(name, ..) => name.as_str(),
        _ => "",
    };
    let denied = matches!(error, zbus::Error::FDO(e)
        if matches!(**e, zbus::fdo::Error::AccessDenied(_)
            | zbus::fdo::Error::InteractiveAuthorizationRequired(_)));
    let status = match name.rsplit('.').next().unwrap_or_default() {
        "NoSuchUnit" | "UnitMasked" | "LoadFailed" => Status::NotInstalled,
        "InvalidArgs" if error.to_string().contains("Unit name") => Status::NotInstalled,
        _ if denied => Status::InsufficientPermissions,
        _ => Status::Error,
    };
    Outcome::with_reason(status, format!("systemd request for {unit} failed: {error}"))
}
