//! The table that says what Tierce's own nodes do with each part of a CIB.
//!
//! After a change, write the page again: `TIERCE_WRITE=1 cargo test -p tierce-cib support`.

use super::{InactiveValue, Row, Scope, Support};

pub(super) const RULE_IN_ALERT: &str = "alert//rule";
pub(super) const RULE_IN_FENCE_DEVICE: &str = "stonith//rule";
pub(super) const DELAY_OF_SINGLE_ACTION: &str = "op[interval=0]//start-delay";

const fn applied(names: &'static str, remark: &'static str) -> Row {
    Row { names, support: Support::Applied, remark, inactive_value: InactiveValue::None }
}

const fn informational(names: &'static str, remark: &'static str) -> Row {
    Row { support: Support::Informational, ..applied(names, remark) }
}

const fn no_effect(names: &'static str, reason: &'static str) -> Row {
    Row { support: Support::NoEffect, ..applied(names, reason) }
}

const fn refused(names: &'static str, reason: &'static str) -> Row {
    Row { support: Support::Refused, ..applied(names, reason) }
}

impl Row {
    const fn unless(self, inactive_value: InactiveValue) -> Self {
        Self { inactive_value, ..self }
    }
}

const NO_REMOTE_NODES: &str = "resources run only on members of the ring, not on remote nodes";
const NO_ACLS: &str = "the nodes enforce no ACLs, and only root can change a CIB";
const NO_PACEMAKER_DAEMONS: &str = "it tunes a part of Pacemaker that Tierce does not have";
const NO_INTERVAL_ORIGIN: &str = "an interval begins when the resource has started";
const PENDING_IS_RECORDED: &str = "the history always shows pending operations";

const SCHEMA: &[Row] = &[
    applied("cib @validate-with @admin_epoch @epoch @num_updates", ""),
    informational(
        "cib@crm_feature_set @have-quorum @dc-uuid @cib-last-written @no-quorum-panic \
         @update-origin @update-client @update-user @execution-date status",
        "a push leaves them out, because the site keeps its own state",
    ),
    refused("cib@remote-tls-port @remote-clear-port", "the nodes serve the CIB on no TCP port")
        .unless(InactiveValue::Zero),
    applied("configuration crm_config rsc_defaults op_defaults nodes resources constraints", ""),
    applied(
        "cluster_property_set @id @id-ref @score meta_attributes @id @id-ref @score \
         instance_attributes @id @id-ref @score utilization @id @id-ref @score \
         nvpair @id @id-ref @name @value",
        "the value `#default` removes what sets of higher precedence gave",
    ),
    applied(
        "rule @id @id-ref @score @score-attribute @boolean-op @role \
         expression @id @attribute @operation @value @type @value-source",
        "rules know `#uname`, `#id`, `#kind`, `#cluster-name` and `#site-name`",
    ),
    refused("expression@attribute=#is_dc", "no plan depends on which node coordinates"),
    applied("rsc_expression @id @class @provider @type op_expression @id @name @interval", ""),
    applied(
        "date_expression @id @operation @start @end \
         duration @id @years @months @weeks @days @hours @minutes @seconds \
         date_spec @id @years @months @monthdays @yeardays @weekdays @weekyears @weeks @hours \
         @minutes @seconds",
        "a date without an offset is in UTC",
    ),
    refused(
        "duration@monthdays @weekdays @yearsdays @weekyears @moon date_spec@yearsdays @moon",
        "rules do not evaluate this field",
    ),
    applied("node @id @uname @type", "`agent.toml` decides which nodes the site has"),
    refused("node@type=remote @type=ping", NO_REMOTE_NODES),
    refused("node@score", "only location constraints give scores to nodes")
        .unless(InactiveValue::Zero),
    applied(
        "primitive @id @class @provider @type @template template @id @class @provider @type \
         group @id clone @id master @id",
        "",
    ),
    refused(
        "primitive@class=upstart @class=nagios @class=heartbeat \
         template@class=upstart @class=nagios @class=heartbeat",
        "the nodes run the classes ocf, lsb, systemd, service and stonith",
    ),
    refused("template@class=stonith", "a fence device needs its own class, type and parameters"),
    refused(
        "bundle @id @description \
         docker @image @replicas @replicas-per-host @masters @promoted-max @run-command @network \
         @options rkt @image @replicas @replicas-per-host @masters @promoted-max @run-command \
         @network @options podman @image @replicas @replicas-per-host @masters @promoted-max \
         @run-command @network @options network @ip-range-start @control-port @host-interface \
         @host-netmask @add-host port-mapping @id @port @internal-port @range storage \
         storage-mapping @id @source-dir @source-dir-root @target-dir @options",
        "the nodes run no bundles, but they run a container as ocf:heartbeat:podman or docker",
    ),
    applied(
        "operations @id @id-ref op @id @name @interval @timeout @enabled @role @on-fail \
         @start-delay",
        "",
    ),
    refused("op@interval-origin", NO_INTERVAL_ORIGIN),
    no_effect("op@record-pending", PENDING_IS_RECORDED).unless(InactiveValue::True),
    applied(
        "rsc_location @id @rsc @rsc-pattern @role @score @node @resource-discovery \
         rsc_colocation @id @score @influence @rsc @with-rsc @node-attribute @rsc-role \
         @with-rsc-role rsc_order @id @symmetrical @require-all @score @kind @first @then \
         @first-action @then-action lifetime",
        "",
    ),
    applied(
        "rsc_ticket @id @rsc @rsc-role @ticket @loss-policy",
        "the policy `fence` stops the resources instead if fencing would cost the quorum",
    ),
    applied(
        "resource_set @id @id-ref @sequential @require-all @ordering @action @role @score @kind \
         resource_ref @id tags tag @id obj_ref @id",
        "",
    ),
    refused(
        "resource_set@ordering=listed",
        "each member of a set follows the one before it, so list them in reverse",
    ),
    applied("fencing-topology fencing-level @id @target @target-pattern @index @devices", ""),
    refused(
        "fencing-level@target-attribute @target-value",
        "a fencing level names its nodes with target or target-pattern",
    ),
    informational("acls", "pcs leaves an empty one behind"),
    refused(
        "acl_target @id @name acl_group @id @name role @id acl_role @id @description \
         acl_permission @id @kind @xpath @reference @object-type @attribute @description",
        NO_ACLS,
    ),
    applied(
        "alerts alert @id @path recipient @id @value select select_attributes select_fencing \
         select_nodes select_resources attribute @id @name",
        "",
    ),
    informational(
        "node@description primitive@description template@description group@description \
         clone@description master@description op@description alert@description \
         recipient@description",
        "",
    ),
];

const CLUSTER_OPTIONS: &[Row] = &[
    applied(
        "maintenance-mode stop-all-resources symmetric-cluster placement-strategy \
         start-failure-is-fatal enable-startup-probes remove-after-stop stop-removed-resources \
         stop-orphan-resources cancel-removed-actions stop-orphan-actions no-quorum-policy",
        "",
    ),
    applied(
        "fencing-enabled stonith-enabled fencing-action stonith-action fencing-timeout \
         stonith-timeout fencing-max-attempts stonith-max-attempts concurrent-fencing \
         startup-fencing",
        "",
    ),
    applied(
        "node-health-strategy node-health-base node-health-green node-health-yellow \
         node-health-red",
        "",
    ),
    applied("batch-limit node-action-limit migration-limit", ""),
    applied("cluster-recheck-interval", "the nodes plan again after 15 minutes at the latest"),
    applied("cluster-name", "the site writes its own name here unless you have set one"),
    informational("dc-version cluster-infrastructure last-lrm-refresh", "Pacemaker writes them"),
    no_effect(
        "cluster-delay cluster-ipc-limit dc-deadtime election-timeout join-finalization-timeout \
         crmd-finalization-timeout join-integration-timeout crmd-integration-timeout \
         load-threshold node-pending-timeout pe-error-series-max pe-input-series-max \
         pe-warn-series-max shutdown-escalation",
        NO_PACEMAKER_DAEMONS,
    ),
    refused("enable-acl", NO_ACLS).unless(InactiveValue::False),
    refused("fence-remote-without-quorum", NO_REMOTE_NODES).unless(InactiveValue::False),
    refused("have-watchdog", "a watchdog fences through the device fence_tierce_sbd")
        .unless(InactiveValue::False),
    refused(
        "fencing-watchdog-timeout stonith-watchdog-timeout",
        "a watchdog fences through the device fence_tierce_sbd, with times from agent.toml",
    )
    .unless(InactiveValue::Zero),
    refused("priority-fencing-delay", "only a fence device has a delay, such as pcmk_delay_base")
        .unless(InactiveValue::Zero),
    informational("fencing-reaction fence-reaction", "a node gets no notice of its own fencing"),
    refused("fencing-reaction=panic fence-reaction=panic", "a node never resets itself for this"),
    refused(
        "no-quorum-policy=fence no-quorum-policy=suicide",
        "nodes without quorum fence nobody, and the policy stop ends their resources",
    ),
    refused("shutdown-lock", "the resources of a node that shuts down move to other nodes")
        .unless(InactiveValue::False),
    no_effect("shutdown-lock-limit", "the nodes take no shutdown locks")
        .unless(InactiveValue::Zero),
    refused(
        "transition-delay crmd-transition-delay",
        "the nodes plan at once, but an attribute can be dampened",
    )
    .unless(InactiveValue::Zero),
];

const RESOURCE_META_ATTRIBUTES: &[Row] = &[
    applied(
        "target-role is-managed maintenance priority critical resource-stickiness requires \
         provides migration-threshold failure-timeout multiple-active allow-migrate \
         allow-unhealthy-nodes container",
        "",
    ),
    applied(
        "clone-max clone-min clone-node-max globally-unique interleave notify ordered collocated \
         promotable promoted-max promoted-node-max master-max master-node-max",
        "",
    ),
    applied("tierce-contained tierce-site-local tierce-ticket", "Tierce's own"),
    refused("remote-node", NO_REMOTE_NODES),
    no_effect(
        "remote-addr remote-port remote-connect-timeout remote-allow-migrate \
         container-attribute-target",
        "it matters only on guest nodes and in bundles",
    ),
    informational("restart-type", "`ignore` is the default"),
    refused("restart-type=restart", "use a mandatory ordering to restart a dependent resource"),
    refused(
        "isolation isolation-host isolation-instance isolation-wrapper",
        "the nodes run no isolation wrappers",
    ),
];

const OPERATION_META_ATTRIBUTES: &[Row] = &[
    applied("timeout interval enabled role on-fail start-delay", ""),
    refused("interval-origin", NO_INTERVAL_ORIGIN),
    no_effect("record-pending", PENDING_IS_RECORDED).unless(InactiveValue::True),
    refused("requires", "only a resource has this meta-attribute"),
    refused("can_fail", "use on-fail=ignore").unless(InactiveValue::False),
    refused("role_after_failure", "on-fail decides what follows a failure"),
];

const ALERT_META_ATTRIBUTES: &[Row] = &[applied("enabled timeout timestamp-format", "")];

const AGENTS: &[Row] = &[
    refused("ocf:pacemaker:remote", NO_REMOTE_NODES),
    refused(
        "ocf:pacemaker:booth-site ocf:booth:geostore",
        "Tierce takes the place of booth, and has its tickets in agent.toml",
    ),
    refused(
        "ocf:pacemaker:controld ocf:pacemaker:o2cb ocf:heartbeat:clvm lsb:dlm systemd:dlm \
         service:dlm",
        "DLM needs corosync, so GFS2, OCFS2 and clustered LVM do not run",
    ),
    applied(
        "ocf:pacemaker:ping ocf:pacemaker:ifspeed ocf:pacemaker:HealthSMART",
        "`dampen` delays a change, and then writes the values of all nodes together",
    ),
    applied(
        "ocf:pacemaker:ClusterMon ocf:heartbeat:ClusterMon",
        "only as root, and without `-E`: use alerts for that",
    ),
    applied(
        "ocf:heartbeat:storage-mon",
        "it calls `/usr/sbin/attrd_updater`, so it needs the package `tierce-pacemaker-compat`",
    ),
];

const COMBINATIONS: &[Row] = &[
    refused(RULE_IN_ALERT, "the settings of an alert cannot have rules"),
    refused(RULE_IN_FENCE_DEVICE, "the parameters of a fence device cannot have rules"),
    applied(
        "stonith//target-role=Stopped",
        "a stopped fence device is not used, and a fencing level that names it is skipped",
    ),
    refused(DELAY_OF_SINGLE_ACTION, "only a recurring operation can have a start-delay"),
];

pub(super) const TABLE: [(Scope, &[Row]); 7] = [
    (Scope::Schema, SCHEMA),
    (Scope::ClusterOption, CLUSTER_OPTIONS),
    (Scope::ResourceMeta, RESOURCE_META_ATTRIBUTES),
    (Scope::OperationMeta, OPERATION_META_ATTRIBUTES),
    (Scope::AlertMeta, ALERT_META_ATTRIBUTES),
    (Scope::Agent, AGENTS),
    (Scope::Combination, COMBINATIONS),
];
