//! Redacts configurations for a report. Keys that are known to be harmless keep their values. Other
//! keys only show that they have a value.

use std::collections::HashMap;
use std::path::Path;

use tierce_cib::views::options::KNOWN;
use tierce_cib::xml::{Document, Element};
use tierce_config::Config;
use tierce_trace::Redactor;
use toml::Value;

/// Longer than any file of a key.
const KEY_FILE_BYTES: u64 = 4096;
/// Keys of the agent's file whose values are names.
const NAMES: &[&str] = &[
    "accept-uncontained",
    "agent",
    "arbitrator",
    "id",
    "interface",
    "machine",
    "name",
    "node",
    "plug",
    "prefer",
    "site",
    "tenant",
    "zone",
];
/// Keys whose values are harmless, too.
const PLAIN: &[&str] = &[
    "address",
    "addresses",
    "area",
    "ca",
    "control",
    "daemon",
    "data",
    "driver",
    "fence-agents",
    "folder",
    "gate",
    "key-file",
    "keys",
    "last-resort",
    "listen",
    "loss-policy",
    "manager",
    "max-loss",
    "metrics",
    "mode",
    "network",
    "next-hop",
    "ocf-root",
    "on",
    "pki",
    "prefix",
    "profile",
    "protocols",
    "recorder",
    "regrant",
    "rejoin",
    "require",
    "role",
    "route-map",
    "router-id",
    "server",
    "socket",
    "speaks",
    "user",
    "verify",
    "when",
    "when-alone",
    "when-shut",
];
/// Keys whose values are words of a command.
const COMMANDS: &[&str] = &["handler", "program"];
/// Parameters of resource agents and fence agents, and attributes of resources and nodes, that are
/// no secret.
const PARAMETERS: &[&str] = &[
    "action",
    "allow-migrate",
    "allow-unhealthy-nodes",
    "binary",
    "cidr_netmask",
    "clone-max",
    "clone-node-max",
    "cluster-infrastructure",
    "cluster-name",
    "configfile",
    "container-attribute-target",
    "critical",
    "datadir",
    "dc-version",
    "delay",
    "device",
    "directory",
    "drbd_resource",
    "failure-timeout",
    "fstype",
    "globally-unique",
    "host_list",
    "iflabel",
    "interface",
    "interleave",
    "ip",
    "ipaddr",
    "ipport",
    "is-managed",
    "keyfile",
    "lanplus",
    "log",
    "login",
    "login_timeout",
    "lvname",
    "maintenance",
    "method",
    "migration-threshold",
    "mountpoint",
    "multiple-active",
    "nic",
    "notify",
    "ordered",
    "pcmk_action_limit",
    "pcmk_delay_base",
    "pcmk_delay_max",
    "pcmk_host_argument",
    "pcmk_host_check",
    "pcmk_host_list",
    "pcmk_host_map",
    "pcmk_monitor_timeout",
    "pcmk_off_timeout",
    "pcmk_on_timeout",
    "pcmk_reboot_action",
    "pcmk_reboot_timeout",
    "pcmk_status_timeout",
    "pid",
    "pidfile",
    "plug",
    "port",
    "power_timeout",
    "power_wait",
    "prefix",
    "priority",
    "promotable",
    "promoted-max",
    "promoted-node-max",
    "remote-addr",
    "remote-node",
    "remote-port",
    "requires",
    "resource-stickiness",
    "restart-type",
    "shell_timeout",
    "site",
    "socket",
    "standby",
    "state",
    "target-role",
    "ticket",
    "user",
    "username",
    "vg_access_mode",
    "vgname",
    "zone",
];
/// What the cluster writes into the attributes of nodes.
const STATES: &[&str] = &["#", "fail-count-", "last-failure-", "master-", "shutdown", "terminate"];
/// Attributes of a CIB's elements that the cluster writes, or that name things.
const ATTRIBUTES: &[&str] = &[
    "action",
    "admin_epoch",
    "attribute",
    "boolean-op",
    "call-id",
    "cib-last-written",
    "class",
    "control-port",
    "crm-debug-origin",
    "crm_feature_set",
    "crmd",
    "days",
    "dc-uuid",
    "devices",
    "enabled",
    "end",
    "epoch",
    "exec-time",
    "execution-date",
    "expected",
    "first",
    "first-action",
    "have-quorum",
    "host-interface",
    "host-netmask",
    "hours",
    "id",
    "id-ref",
    "image",
    "in_ccm",
    "index",
    "influence",
    "internal-port",
    "interval",
    "interval-origin",
    "ip-range-start",
    "join",
    "kind",
    "last-granted",
    "last-rc-change",
    "loss-policy",
    "max",
    "monthdays",
    "months",
    "name",
    "network",
    "node",
    "node-attribute",
    "num_updates",
    "object-type",
    "on-fail",
    "on_node",
    "op-force-restart",
    "op-secure-params",
    "op-status",
    "operation",
    "operation_key",
    "ordering",
    "port",
    "promoted-max",
    "provider",
    "queue-time",
    "range",
    "rc-code",
    "reference",
    "remote-clear-port",
    "remote-tls-port",
    "replicas",
    "replicas-per-host",
    "require-all",
    "resource-discovery",
    "role",
    "rsc",
    "rsc-pattern",
    "rsc-role",
    "score",
    "score-attribute",
    "sequential",
    "start",
    "start-delay",
    "symmetrical",
    "target",
    "target-attribute",
    "target-pattern",
    "template",
    "then",
    "then-action",
    "ticket",
    "timeout",
    "transition-key",
    "transition-magic",
    "type",
    "uname",
    "update-client",
    "update-origin",
    "update-user",
    "validate-with",
    "weekdays",
    "weeks",
    "weekyears",
    "with-rsc",
    "with-rsc-role",
    "years",
];

/// The agent's file as it was understood, which has defaults left out and no comments.
pub(super) fn file(config: &Config, redactor: &mut Redactor) -> String {
    let judged = Value::try_from(config).map(|view| judged("", view, redactor));
    let text = judged.and_then(|view| toml::to_string(&view));
    text.unwrap_or_else(|e| format!("# it cannot be written: {e}\n"))
}

fn judged(key: &str, value: Value, redactor: &mut Redactor) -> Value {
    match value {
        Value::Table(table) => {
            let pair = |(name, value): (String, Value)| {
                let value = match &value {
                    Value::String(text) if key == "params" => {
                        Value::String(parameter(&name, text, redactor))
                    }
                    _ if key == "require" => judged(key, value, redactor),
                    _ => judged(&name, value, redactor),
                };
                (name, value)
            };
            Value::Table(table.into_iter().map(pair).collect())
        }
        Value::Array(words) if COMMANDS.contains(&key) => {
            let words: Vec<_> = words.iter().filter_map(Value::as_str).map(str::to_owned).collect();
            Value::Array(redactor.command(&words).into_iter().map(Value::String).collect())
        }
        Value::Array(all) => {
            Value::Array(all.into_iter().map(|one| judged(key, one, redactor)).collect())
        }
        Value::String(text) => Value::String(if NAMES.contains(&key) {
            redactor.name(&text);
            text
        } else if PLAIN.contains(&key) {
            if key == "key-file" {
                secrets_of(Path::new(&text), redactor);
            }
            redactor.known(&text)
        } else {
            redactor.value(&text)
        }),
        other => other,
    }
}

/// What is in a file of secrets may be in a log, too.
fn secrets_of(path: &Path, redactor: &mut Redactor) {
    if std::fs::metadata(path).is_ok_and(|about| about.is_file() && about.len() <= KEY_FILE_BYTES) {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.lines().for_each(|line| drop(redactor.value(line.trim())));
    }
}

fn parameter(name: &str, value: &str, redactor: &mut Redactor) -> String {
    if let Some(removed) = redactor.secret(name, value) {
        return removed;
    }
    // People append the password to the account name, or put it on the wrong line.
    let account = ["ipport", "login", "port", "user", "username"].contains(&name);
    let usual = value.bytes().all(|b| b.is_ascii_lowercase() || b"_-".contains(&b))
        || value.len() <= 5 && value.bytes().all(|b| b.is_ascii_digit());
    if PARAMETERS.contains(&name) && (!account || usual) {
        return redactor.known(value);
    }
    redactor.value(value)
}

/// A CIB without comments and text nodes. Digests are removed too, because they expose a short
/// password to brute force. A plan works without them, and treats no parameter as changed.
pub(super) fn cib(text: &str, redactor: &mut Redactor) -> String {
    let from = text.find("<cib").unwrap_or_default();
    let cib = match Document::parse(&text[from..]) {
        Ok(cib) => cib,
        Err(e) => return format!("<!-- this is no CIB: {} -->\n", redactor.text(&e.to_string())),
    };
    let root = cib.root();
    let mut shown = Document::new(root.name());
    let mut places = HashMap::from([(root.node_id().index(), shown.root().node_id())]);
    for element in std::iter::once(root).chain(root.descendants()) {
        let parent = element.parent().and_then(|parent| places.get(&parent.node_id().index()));
        let place = match parent {
            Some(parent) => shown.create(*parent, element.name()),
            None => shown.root().node_id(),
        };
        places.insert(element.node_id().index(), place);
        for (name, value) in element.attrs().filter(|(name, _)| !name.ends_with("digest")) {
            shown.set(place, name, &attribute(element, name, value, redactor));
        }
    }
    shown.write()
}

fn attribute(element: Element<'_>, name: &str, value: &str, redactor: &mut Redactor) -> String {
    match name {
        "id" | "uname" | "type" | "provider" | "ticket" => {
            redactor.name(value);
            value.to_owned()
        }
        "exit-reason" => redactor.text(value),
        "value" if is_plain(element) => {
            let name = element.attr("name").unwrap_or_default();
            if PARAMETERS.contains(&name) {
                parameter(name, value, redactor)
            } else {
                redactor.known(value)
            }
        }
        "value" if element.name() == "nvpair" => {
            parameter(element.attr("name").unwrap_or_default(), value, redactor)
        }
        name if ATTRIBUTES.contains(&name) => value.to_owned(),
        _ => redactor.value(value),
    }
}

/// Whether the value of this pair is known to be harmless.
fn is_plain(pair: Element<'_>) -> bool {
    let name = pair.attr("name").unwrap_or_default();
    pair.name() == "nvpair"
        && (PARAMETERS.contains(&name)
            || KNOWN.iter().any(|known| known.name == name || known.old_name == Some(name))
            || STATES.iter().any(|state| name.starts_with(state))
            || pair.parent().is_some_and(|set| set.name() == "utilization")
                && !tierce_trace::is_secret_key(name))
}
