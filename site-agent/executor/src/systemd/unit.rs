//! Names and properties of systemd units. This module does no I/O.

use std::collections::HashMap;
use std::time::Duration;

use zbus::{OwnedObjectPath, OwnedVariant, Signature, Type};

use crate::limits::{CLEAN_EXIT_RESTART_WINDOW, MIN_UPTIME_FOR_CLEAN_EXIT};

const UNIT_TYPES: [&str; 11] = [
    "automount",
    "device",
    "mount",
    "path",
    "scope",
    "service",
    "slice",
    "socket",
    "swap",
    "target",
    "timer",
];

/// The full name of a systemd unit: `name` if it ends in a unit type, else `name.service`.
pub fn full_unit_name(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((_, suffix)) if UNIT_TYPES.contains(&suffix) => name.to_owned(),
        _ => format!("{name}.service"),
    }
}

/// Splits a full name into its stem and its type.
pub(super) fn split_stem_and_type(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or((name, ""))
}

/// The target that a managed service's `OnFailure=` activates.
pub(super) fn failure_target_name(unit: &str) -> String {
    format!("tierce-failed@{unit}.target")
}

/// The directory of a mount unit. `None` for other units.
pub(super) fn mount_point(name: &str) -> Option<String> {
    Some(format!("/{}", name.strip_suffix(".mount")?.replace('-', "/").replace("\\x2d", "-")))
}

/// Returns `true` if the name alone identifies a unit of the operating system or of Tierce.
pub(super) fn is_system_unit_name(name: &str) -> bool {
    matches!(split_stem_and_type(name).1, "device" | "slice" | "scope" | "swap")
        || ["systemd-", "sysinit.", "dbus", "tierce-"].iter().any(|prefix| name.starts_with(prefix))
}

/// Replaces each character other than an ASCII letter, a digit or `.` by `_` and its hex code, so
/// that the result is safe in a unit file and in a slice's name. This is not systemd's own
/// escaping.
pub(super) fn hex_escape_unit_name(name: &str) -> String {
    let encode = |c: char| match c {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '.' => c.to_string(),
        _ => format!("_{:02x}", u32::from(c)),
    };
    name.chars().map(encode).collect()
}

/// The inverse of `hex_escape_unit_name`.
pub(super) fn hex_unescape_unit_name(escaped: &str) -> Option<String> {
    let mut parts = escaped.split('_');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        name.push(char::from(u8::from_str_radix(code, 16).ok()?));
        name.push_str(rest);
    }
    Some(name)
}

/// Declares a reply to `GetAll`. A property that this systemd lacks gets its type's default.
macro_rules! properties {
    ($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty,)* }) => {
        #[derive(Clone, Debug, Default, serde::Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub(super) struct $name {
            $($(#[$attribute])* #[serde(with = "zbus::as_variant")] pub(super) $field: $type,)*
        }

        impl Type for $name {
            const SIGNATURE: &'static Signature = <HashMap<String, OwnedVariant>>::SIGNATURE;
        }
    };
}

properties!(UnitProperties {
    id: String,
    load_state: String,
    active_state: String,
    sub_state: String,
    freezer_state: String,
    state_change_timestamp_monotonic: u64,
    inactive_exit_timestamp_monotonic: u64,
    inactive_enter_timestamp_monotonic: u64,
    active_enter_timestamp_monotonic: u64,
    active_exit_timestamp_monotonic: u64,
    job: (u32, OwnedObjectPath),
    fragment_path: String,
    source_path: String,
    drop_in_paths: Vec<String>,
    documentation: Vec<String>,
    default_dependencies: bool,
    conditions: Vec<Condition>,
    on_failure: Vec<String>,
    before: Vec<String>,
    wants: Vec<String>,
    requires: Vec<String>,
    binds_to: Vec<String>,
    upholds: Vec<String>,
    wanted_by: Vec<String>,
    required_by: Vec<String>,
    bound_by: Vec<String>,
    part_of: Vec<String>,
    consists_of: Vec<String>,
    triggers: Vec<String>,
    triggered_by: Vec<String>,
});

// Services and sockets share this type.
properties!(ExecProperties {
    #[serde(rename = "Type")]
    service_type: String,
    accept: bool,
    remain_after_exit: bool,
    restart: String,
    result: String,
    slice: String,
    control_group: String,
    #[serde(rename = "MainPID")]
    main_pid: u32,
    #[serde(rename = "PAMName")]
    pam_name: String,
    #[serde(rename = "PIDFile")]
    pid_file: String,
    #[serde(rename = "TimeoutStartUSec")]
    timeout_start_usec: u64,
    #[serde(rename = "TimeoutStopUSec")]
    timeout_stop_usec: u64,
    exec_main_code: i32,
    exec_main_status: i32,
    exec_main_exit_timestamp_monotonic: u64,
    exec_start_pre: Vec<ExecCommand>,
    exec_start: Vec<ExecCommand>,
    exec_start_post: Vec<ExecCommand>,
    exec_stop: Vec<ExecCommand>,
    exec_stop_post: Vec<ExecCommand>,
    #[serde(rename = "CPUWeight")]
    cpu_weight: u64,
    #[serde(rename = "IOWeight")]
    io_weight: u64,
    memory_min: u64,
    memory_low: u64,
});

/// An entry in a unit's `Conditions` property. The field order is the D-Bus signature.
#[derive(Clone, Debug, serde::Deserialize, Type)]
pub(super) struct Condition {
    _kind: String,
    _is_trigger: bool,
    _is_negated: bool,
    pub(super) argument: String,
    _last_result: i32,
}

/// A command of a unit, with the result of its last run. Times are in microseconds.
#[derive(Clone, Debug, Default, serde::Deserialize, Type)]
pub(super) struct ExecCommand {
    pub(super) program: String,
    pub(super) argv: Vec<String>,
    pub(super) may_fail: bool,
    _start_realtime: u64,
    pub(super) start_monotonic: u64,
    _exit_realtime: u64,
    _exit_monotonic: u64,
    _pid: u32,
    /// A `CLD_*` value, or zero if the command has not run.
    pub(super) code: i32,
    /// The exit code or the signal.
    pub(super) status: i32,
}

/// A snapshot of a unit's properties.
#[derive(Clone, Debug, Default)]
pub(super) struct Unit {
    /// The canonical name, even if the unit was loaded through an alias.
    pub(super) name: String,
    pub(super) properties: UnitProperties,
    /// Has default values unless the unit is a service or a socket.
    pub(super) exec: ExecProperties,
}

impl Unit {
    pub(super) fn unit_type(&self) -> &str {
        split_stem_and_type(&self.name).1
    }

    pub(super) fn active_state(&self) -> &str {
        &self.properties.active_state
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.properties.load_state == "loaded"
    }

    /// Includes reloading, during which a unit keeps serving.
    pub(super) fn is_active(&self) -> bool {
        matches!(self.active_state(), "active" | "reloading" | "refreshing")
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.active_state(), "inactive" | "failed")
    }

    /// Returns `true` if the latest start reached the state `active`.
    pub(super) fn has_completed_start(&self) -> bool {
        let started_at = self.properties.inactive_exit_timestamp_monotonic;
        (1..=self.properties.active_enter_timestamp_monotonic).contains(&started_at)
    }

    /// Requires that the main process ran for `MIN_UPTIME_FOR_CLEAN_EXIT` and then exited on its
    /// own. `now` is a reading of the monotonic clock.
    pub(super) fn has_just_exited_cleanly(&self, now: Duration) -> bool {
        let earliest = self.properties.active_enter_timestamp_monotonic
            + MIN_UPTIME_FOR_CLEAN_EXIT.as_micros() as u64;
        let while_active = earliest..=self.properties.active_exit_timestamp_monotonic;
        // Count from when the unit became inactive, because stop commands can run long after the
        // exit.
        let end = Duration::from_micros(self.properties.inactive_enter_timestamp_monotonic);
        self.active_state() == "inactive"
            && now < end + CLEAN_EXIT_RESTART_WINDOW
            && self.exec.exec_main_code == nix::libc::CLD_EXITED
            && while_active.contains(&self.exec.exec_main_exit_timestamp_monotonic)
    }

    pub(super) fn main_pid(&self) -> Option<nix::unistd::Pid> {
        let pid = self.exec.main_pid.cast_signed();
        (pid > 0).then(|| nix::unistd::Pid::from_raw(pid))
    }

    pub(super) fn has_job(&self) -> bool {
        self.properties.job.0 != 0
    }

    /// Returns `true` if the unit has crashed and systemd is about to restart it.
    pub(super) fn awaits_restart_after_crash(&self) -> bool {
        self.properties.sub_state.starts_with("auto-restart") && self.exec.result != "success"
    }

    pub(super) fn is_activator_type(&self) -> bool {
        matches!(self.unit_type(), "socket" | "timer" | "path" | "automount")
    }

    /// Matches a target, and a service that runs nothing but `true`, like Debian's
    /// postgresql.service. Such a unit is called an umbrella.
    pub(super) fn only_groups_other_units(&self) -> bool {
        let does_nothing =
            |command: &ExecCommand| command.program.rsplit('/').next() == Some("true");
        self.unit_type() == "target"
            || self.exec.remain_after_exit && self.commands().all(does_nothing)
    }

    /// A worker is a service that does real work, unlike one that only groups other units.
    pub(super) fn is_worker_service(&self) -> bool {
        self.unit_type() == "service" && !self.only_groups_other_units()
    }

    /// System units are those that the machine itself needs, including early-boot units.
    pub(super) fn is_system_unit(&self) -> bool {
        !self.properties.default_dependencies
            || self.is_systemd_special()
            || is_system_unit_name(&self.name)
    }

    /// Matches the units documented in systemd.special(7), such as multi-user.target.
    pub(super) fn is_systemd_special(&self) -> bool {
        self.properties.documentation.iter().any(|page| page == "man:systemd.special(7)")
    }

    /// The units that a start of this unit pulls in.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = &String> {
        let UnitProperties { wants, requires, binds_to, upholds, .. } = &self.properties;
        [wants, requires, binds_to, upholds].into_iter().flatten()
    }

    /// The loaded units that can start this unit, including its triggers.
    pub(super) fn reverse_dependencies(&self) -> impl Iterator<Item = &String> {
        let UnitProperties { wanted_by, required_by, bound_by, triggered_by, .. } =
            &self.properties;
        [wanted_by, required_by, bound_by, triggered_by].into_iter().flatten()
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &ExecCommand> {
        let ExecProperties { exec_start_pre, exec_start, exec_start_post, .. } = &self.exec;
        [exec_start_pre, exec_start, exec_start_post]
            .into_iter()
            .flatten()
            .chain(self.stop_commands())
    }

    pub(super) fn stop_commands(&self) -> impl Iterator<Item = &ExecCommand> {
        self.exec.exec_stop.iter().chain(&self.exec.exec_stop_post)
    }
}
