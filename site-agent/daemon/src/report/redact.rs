//! Redacts configurations for a report. Keys that are known to be harmless keep their values. Other
//! keys only show that they have a value.

use std::collections::HashMap;
use std::path::Path;

use tierce_cib::views::options::KNOWN_OPTIONS;
use tierce_cib::xml::{Document, Element};
use tierce_config::Config;
use tierce_trace::Redactor;
use toml::Value;

/// A larger file cannot be a key file, and is not read.
const MAX_KEY_FILE_BYTES: u64 = 4096;
/// Keys of `agent.toml` whose values are names. The redactor also keeps these names in logs.
const NAME_VALUED_CONFIG_KEYS: &[&str] = &[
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
const NON_SECRET_CONFIG_KEYS: &[&str] = &[
    "accept-differences",
    "address",
    "addresses",
    "api",
    "area",
    "ca",
    "communities",
    "control",
    "daemon",
    "data",
    "driver",
    "fence-agents",
    "folder",
    "from",
    "gate",
    "key-file",
    "keys",
    "last-resort",
    "listen",
    "local-keys",
    "loss-policy",
    "manager",
    "max-loss",
    "metrics",
    "mode",
    "network",
    "next-hop",
    "max-disk-stall",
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
    "source",
    "speaks",
    "url",
    "user",
    "verify",
    "vrf",
    "when",
    "when-alone",
    "when-shut",
];
/// Keys whose values are a program and its arguments, which may include secrets.
const COMMAND_LINE_CONFIG_KEYS: &[&str] = &["handler", "program"];
/// The names whose values may appear in a report: parameters of resource and fence agents, and
/// attributes of resources and nodes.
const NON_SECRET_PARAMETERS: &[&str] = &[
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
    "resource",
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
/// The cluster itself writes the node attributes with these prefixes, so they hold no secrets.
const INTERNAL_NODE_ATTRIBUTE_PREFIXES: &[&str] =
    &["#", "fail-count-", "last-failure-", "master-", "shutdown", "terminate"];
/// These CIB attributes hold no secrets: the cluster writes them itself, or they are fixed
/// keywords, numbers or the names of other objects.
const NON_SECRET_XML_ATTRIBUTES: &[&str] = &[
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

/// Returns the parsed configuration as redacted TOML, without comments and defaults.
pub(crate) fn redact_config(config: &Config, redactor: &mut Redactor) -> String {
    let redacted = Value::try_from(config).map(|value| redact_toml_value("", value, redactor));
    let text = redacted.and_then(|value| toml::to_string(&value));
    text.unwrap_or_else(|e| format!("# cannot serialize the configuration: {e}\n"))
}

fn redact_toml_value(key: &str, value: Value, redactor: &mut Redactor) -> Value {
    match value {
        Value::Table(table) => {
            let redact_entry = |(name, value): (String, Value)| {
                let value = match &value {
                    Value::String(text) if key == "params" => {
                        Value::String(redact_parameter(&name, text, redactor))
                    }
                    _ if key == "require" => redact_toml_value(key, value, redactor),
                    _ => redact_toml_value(&name, value, redactor),
                };
                (name, value)
            };
            Value::Table(table.into_iter().map(redact_entry).collect())
        }
        Value::Array(argv) if COMMAND_LINE_CONFIG_KEYS.contains(&key) => {
            let argv: Vec<_> = argv.iter().filter_map(Value::as_str).map(str::to_owned).collect();
            Value::Array(
                redactor.redact_command_line(&argv).into_iter().map(Value::String).collect(),
            )
        }
        Value::Array(items) => Value::Array(
            items.into_iter().map(|item| redact_toml_value(key, item, redactor)).collect(),
        ),
        Value::String(text) => Value::String(if NAME_VALUED_CONFIG_KEYS.contains(&key) {
            redactor.allow_name(&text);
            text
        } else if NON_SECRET_CONFIG_KEYS.contains(&key) {
            if key == "key-file" {
                learn_key_file_secrets(Path::new(&text), redactor);
            }
            redactor.redact_value_of_harmless_key(&text)
        } else {
            redactor.redact_unknown_value(&text)
        }),
        other => other,
    }
}

/// Registers each line of a key file as a secret, because the key may also appear in a log.
fn learn_key_file_secrets(path: &Path, redactor: &mut Redactor) {
    if std::fs::metadata(path)
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() <= MAX_KEY_FILE_BYTES)
    {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.lines().for_each(|line| drop(redactor.redact_unknown_value(line.trim())));
    }
}

/// Returns true if a resource's parameter may be shown as it is. A path or an address can hold a
/// password only as part of a URL or of a list of options.
pub(crate) fn is_harmless_parameter(name: &str, value: &str) -> bool {
    is_known_parameter(name, value) && !value.contains(['@', '=', '?'])
}

fn is_known_parameter(name: &str, value: &str) -> bool {
    // Account and port fields are kept only if they look harmless, because people append the
    // password to the account name or enter it in the wrong field.
    let is_account_field = ["ipport", "login", "port", "user", "username"].contains(&name);
    let looks_harmless = value.bytes().all(|b| b.is_ascii_lowercase() || b"_-".contains(&b))
        || value.len() <= 5 && value.bytes().all(|b| b.is_ascii_digit());
    NON_SECRET_PARAMETERS.contains(&name) && (!is_account_field || looks_harmless)
}

fn redact_parameter(name: &str, value: &str, redactor: &mut Redactor) -> String {
    if let Some(removed) = redactor.redact_if_secret_key(name, value) {
        return removed;
    }
    if is_known_parameter(name, value) {
        return redactor.redact_value_of_harmless_key(value);
    }
    redactor.redact_unknown_value(value)
}

/// Returns the redacted CIB, without comments and text nodes. Parameter digests are removed too,
/// because they expose a short password to brute force. The scheduler can still read such a CIB,
/// and treats all parameters as unchanged.
pub(crate) fn redact_cib(text: &str, redactor: &mut Redactor) -> String {
    let start = text.find("<cib").unwrap_or_default();
    let cib = match Document::parse(&text[start..]) {
        Ok(cib) => cib,
        Err(e) => {
            return format!("<!-- invalid CIB: {} -->\n", redactor.redact_text(&e.to_string()));
        }
    };
    let root = cib.root();
    let mut redacted = Document::new(root.name());
    let mut copied_nodes = HashMap::from([(root.node_id().index(), redacted.root().node_id())]);
    for element in std::iter::once(root).chain(root.descendants()) {
        let parent =
            element.parent().and_then(|parent| copied_nodes.get(&parent.node_id().index()));
        let copy = match parent {
            Some(parent) => redacted.append_element(*parent, element.name()),
            None => redacted.root().node_id(),
        };
        copied_nodes.insert(element.node_id().index(), copy);
        for (name, value) in element.attrs().filter(|(name, _)| !name.ends_with("digest")) {
            redacted.set_attr(copy, name, &redact_xml_attribute(element, name, value, redactor));
        }
    }
    redacted.to_xml()
}

/// Redacts one value of a CIB, by the rules of `redact_cib`. `subject` ends with `/@NAME` for an
/// attribute, and with `/NAME` for an `nvpair`.
pub(crate) fn redact_cib_value(subject: &str, value: &str, redactor: &mut Redactor) -> String {
    let (parent, name) = subject.rsplit_once('/').unwrap_or(("", subject));
    let parent = parent.rsplit('/').next().and_then(|step| step.split(' ').next());
    let mut cib = Document::new(parent.unwrap_or_default());
    let pair = cib.append_element(cib.root().node_id(), "nvpair");
    cib.set_attr(pair, "name", name);
    match (name.strip_prefix('@'), cib.root().child("nvpair")) {
        (Some("members"), _) => value.to_owned(),
        (None, Some(pair)) => redact_xml_attribute(pair, "value", value, redactor),
        (attribute, _) => {
            redact_xml_attribute(cib.root(), attribute.unwrap_or(name), value, redactor)
        }
    }
}

fn redact_xml_attribute(
    element: Element<'_>,
    name: &str,
    value: &str,
    redactor: &mut Redactor,
) -> String {
    match name {
        "id" | "uname" | "type" | "provider" | "ticket" => {
            redactor.allow_name(value);
            value.to_owned()
        }
        "exit-reason" => redactor.redact_text(value),
        "value" if is_non_secret_nvpair(element) => {
            let name = element.attr("name").unwrap_or_default();
            if NON_SECRET_PARAMETERS.contains(&name) {
                redact_parameter(name, value, redactor)
            } else {
                redactor.redact_value_of_harmless_key(value)
            }
        }
        "value" if element.name() == "nvpair" => {
            redact_parameter(element.attr("name").unwrap_or_default(), value, redactor)
        }
        name if NON_SECRET_XML_ATTRIBUTES.contains(&name) => value.to_owned(),
        _ => redactor.redact_unknown_value(value),
    }
}

fn is_non_secret_nvpair(pair: Element<'_>) -> bool {
    let name = pair.attr("name").unwrap_or_default();
    pair.name() == "nvpair"
        && (NON_SECRET_PARAMETERS.contains(&name)
            || KNOWN_OPTIONS.iter().any(|known| known.name == name || known.old_name == Some(name))
            || INTERNAL_NODE_ATTRIBUTE_PREFIXES.iter().any(|state| name.starts_with(state))
            || pair.parent().is_some_and(|set| set.name() == "utilization")
                && !tierce_trace::is_secret_key(name))
}
