//! Cluster options and their defaults. Options that Pacemaker has renamed are accepted under both
//! names.

use tierce_cib::nvset::NvPairs;
use tierce_cib::values;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoQuorumPolicy {
    Stop,
    /// Keep active resources running, but start no others.
    Freeze,
    Ignore,
    /// Demote promotable resources and stop all others.
    Demote,
    /// Fence the nodes of this partition.
    Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlacementStrategy {
    /// Ignores utilization.
    Default,
    /// Excludes nodes with too little free capacity.
    Utilization,
    /// Like `Utilization`, and packs resources onto few nodes.
    Minimal,
    /// Like `Utilization`, and prefers the node with the most free capacity.
    Balanced,
}

#[derive(Debug, Clone)]
pub(crate) struct ClusterOptions<'a> {
    /// All configured options, including those without a field here.
    pub configured_values: NvPairs<'a>,
    pub fencing_enabled: bool,
    pub fencing_action: &'a str,
    pub have_watchdog: bool,
    pub startup_fencing: bool,
    pub concurrent_fencing: bool,
    pub priority_fencing_delay_ms: u64,
    pub fence_remote_without_quorum: bool,
    pub no_quorum_policy: NoQuorumPolicy,
    pub symmetric_cluster: bool,
    pub maintenance_mode: bool,
    pub stop_all_resources: bool,
    pub stop_removed_resources: bool,
    pub cancel_removed_actions: bool,
    pub start_failure_fatal: bool,
    pub startup_probes: bool,
    pub shutdown_lock: bool,
    /// 0 means that locks never expire.
    pub shutdown_lock_limit_secs: i64,
    pub placement_strategy: PlacementStrategy,
    pub node_pending_timeout_ms: u64,
    pub remove_after_stop: bool,
}

impl<'a> ClusterOptions<'a> {
    /// Missing and unparsable values fall back to the defaults.
    pub(crate) fn new(raw: NvPairs<'a>) -> Self {
        let get = |names: &[&str]| names.iter().find_map(|n| raw.get(n));
        let flag = |names: &[&str], default: bool| {
            get(names).and_then(values::parse_bool).unwrap_or(default)
        };
        let millis = |names: &[&str], default: u64| {
            get(names).and_then(values::parse_duration_ms).unwrap_or(default)
        };
        let fencing_enabled = flag(&["fencing-enabled", "stonith-enabled"], true);
        let action = get(&["fencing-action", "stonith-action"]).unwrap_or("reboot");
        Self {
            fencing_enabled,
            fencing_action: if action == "poweroff" { "off" } else { action },
            have_watchdog: flag(&["have-watchdog"], false),
            startup_fencing: flag(&["startup-fencing", "startup_fencing"], true),
            concurrent_fencing: flag(&["concurrent-fencing"], true),
            priority_fencing_delay_ms: millis(&["priority-fencing-delay"], 0),
            fence_remote_without_quorum: flag(&["fence-remote-without-quorum"], false),
            no_quorum_policy: match get(&["no-quorum-policy", "no_quorum_policy"])
                .map(str::to_ascii_lowercase)
                .as_deref()
            {
                Some("ignore") => NoQuorumPolicy::Ignore,
                Some("freeze") => NoQuorumPolicy::Freeze,
                Some("demote") => NoQuorumPolicy::Demote,
                Some("suicide" | "fence") if fencing_enabled => NoQuorumPolicy::Fence,
                _ => NoQuorumPolicy::Stop,
            },
            symmetric_cluster: flag(&["symmetric-cluster", "symmetric_cluster"], true),
            maintenance_mode: flag(&["maintenance-mode"], false),
            stop_all_resources: flag(&["stop-all-resources"], false),
            stop_removed_resources: flag(
                &["stop-removed-resources", "stop-orphan-resources"],
                true,
            ),
            cancel_removed_actions: flag(&["cancel-removed-actions", "stop-orphan-actions"], true),
            start_failure_fatal: flag(&["start-failure-is-fatal"], true),
            startup_probes: flag(&["enable-startup-probes"], true),
            shutdown_lock: flag(&["shutdown-lock"], false),
            shutdown_lock_limit_secs: (millis(&["shutdown-lock-limit"], 0) / 1000).cast_signed(),
            placement_strategy: match get(&["placement-strategy"]) {
                Some("utilization") => PlacementStrategy::Utilization,
                Some("minimal") => PlacementStrategy::Minimal,
                Some("balanced") => PlacementStrategy::Balanced,
                _ => PlacementStrategy::Default,
            },
            node_pending_timeout_ms: millis(&["node-pending-timeout"], 0),
            remove_after_stop: flag(&["remove-after-stop"], false),
            configured_values: raw,
        }
    }
}
