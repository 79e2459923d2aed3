//! Parses device files, the TOML descriptions of simulated fence devices.
//! docs/how-to/fence-simulator.md describes the format.
//!
//! Every transport turns a request into one line of text, and the first matching rule gives the
//! response. A file therefore works regardless of the order of an agent's requests.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DeviceTransport {
    Ssh,
    Telnet,
    /// Lines of text over TLS.
    Tls,
    Http,
    Https,
    Snmp,
    Ipmi,
    /// The Systems Management API of z/VM, over TLS.
    Smapi,
    /// An external tool that the agent runs, replaced by a stub that forwards its arguments.
    Program,
    /// A block device with the layout of SBD.
    Disk,
}

/// The source of a device file, which indicates how faithful the file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ScriptOrigin {
    /// A recording of a real device.
    Capture,
    /// A published standard.
    Standard,
    /// Derived from the agent's source code, and never compared with a real device.
    Agent,
}

/// The strings that `${power}` expands to.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PowerLabels {
    pub(crate) on: String,
    pub(crate) off: String,
    /// If unset, the device reports `on` until the power is off.
    pub(crate) stopping: Option<String>,
    pub(crate) suspended: Option<String>,
    pub(crate) unreadable: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SwitchAction {
    Off,
    On,
    /// Inverts the state, like a power button.
    Toggle,
    Cycle,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ResponseRule {
    /// Restricts the rule to one screen. By default it applies on all.
    #[serde(rename = "at")]
    pub(crate) screen: Option<String>,
    /// A regular expression for the whole request. Its group `plug` selects a plug.
    #[serde(rename = "hears")]
    pub(crate) request_pattern: String,
    /// Matches as soon as the input is typed, without waiting for the end of the line.
    #[serde(rename = "key")]
    pub(crate) matches_keypress: bool,
    /// The rule applies only if the device has more plugs than this.
    #[serde(rename = "over")]
    pub(crate) plug_count_above: usize,
    /// The terminal discards input for 450 ms after this response.
    #[serde(rename = "deaf")]
    pub(crate) drops_input_after: bool,
    #[serde(rename = "does")]
    pub(crate) switch_action: Option<SwitchAction>,
    /// Withholds the response until the machine has left the state "stopping".
    #[serde(rename = "waits")]
    pub(crate) waits_for_shutdown: bool,
    #[serde(rename = "says")]
    pub(crate) response_template: String,
    /// By default the session stays on the current screen.
    #[serde(rename = "goes")]
    pub(crate) next_screen: Option<String>,
    /// The HTTP status, or a program's exit code. Default: success.
    pub(crate) status: Option<u16>,
    /// Overrides `status` while the plug is off.
    pub(crate) status_if_off: Option<u16>,
    /// An additional header of the HTTP response.
    pub(crate) header: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeviceScript {
    /// The name of the file, without its extension.
    #[serde(default)]
    pub(crate) name: String,
    #[serde(rename = "device")]
    pub(crate) description: String,
    #[serde(rename = "from")]
    pub(crate) origin: ScriptOrigin,
    /// The fence agents that support this device. The first is tested with every applicable fault,
    /// and the others only without faults.
    pub(crate) agents: Vec<String>,
    #[serde(rename = "speaks")]
    pub(crate) transports: Vec<DeviceTransport>,
    /// The IDs of the plugs. The first one powers the machine to be fenced.
    pub(crate) plugs: Vec<String>,
    /// Whether plug IDs are names that users choose, as for virtual machines.
    #[serde(default)]
    #[serde(rename = "named")]
    pub(crate) has_named_plugs: bool,
    /// The agent's name for the target, if that is not its id.
    #[serde(rename = "plug")]
    pub(crate) target_alias: Option<String>,
    /// Host names that are hard-coded in the agent. The sandbox resolves them to this device.
    #[serde(default)]
    pub(crate) hosts: Vec<String>,
    #[serde(default)]
    pub(crate) parameters: BTreeMap<String, String>,
    /// Contents of files that the agent reads, keyed by path. Each path must be in /run.
    #[serde(default)]
    pub(crate) files: BTreeMap<String, String>,
    #[serde(rename = "words")]
    pub(crate) power_labels: PowerLabels,
    /// Shown before the greeting, on telnet only.
    #[serde(default)]
    #[serde(rename = "login")]
    pub(crate) login_prompts: Vec<String>,
    #[serde(default)]
    pub(crate) greeting: String,
    #[serde(default)]
    #[serde(rename = "quiet")]
    pub(crate) no_echo: bool,
    /// Only CR ends a line. LF becomes a part of the next line, which then matches no rule.
    #[serde(default)]
    #[serde(rename = "only_return")]
    pub(crate) only_cr_ends_line: bool,
    /// The menu or prompt appended to each response, by screen name. Sessions start on `main`.
    #[serde(default)]
    pub(crate) screens: BTreeMap<String, String>,
    /// Replaces the matching rule if the request names a plug that the device does not list.
    #[serde(default)]
    #[serde(rename = "missing")]
    pub(crate) missing_plug_rule: ResponseRule,
    /// SNMP objects. A value is `i NUMBER`, `s TEXT` or `o OID`.
    #[serde(default)]
    pub(crate) oids: BTreeMap<String, String>,
    #[serde(default, rename = "rule")]
    pub(crate) rules: Vec<ResponseRule>,
}

impl DeviceScript {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let read = || Self::parse(&name, &std::fs::read_to_string(path)?);
        read().with_context(|| format!("{}; see docs/how-to/fence-simulator.md", path.display()))
    }

    pub(crate) fn parse(name: &str, text: &str) -> anyhow::Result<Self> {
        let script = Self { name: name.to_owned(), ..toml::from_str(text)? };
        script.validate()?;
        Ok(script)
    }

    fn validate(&self) -> anyhow::Result<()> {
        let lists = [self.agents.len(), self.transports.len(), self.plugs.len()];
        ensure!(!lists.contains(&0), "agents, speaks and plugs each need an entry");
        for screen in self.rules.iter().flat_map(|rule| rule.screen.iter().chain(&rule.next_screen))
        {
            ensure!(self.screens.contains_key(screen), "[screens] has no {screen}");
        }
        for path in self.files.keys() {
            // Only /run is accepted, because the sandbox has its own copy of it. A file in most
            // other directories would be written to the host.
            ensure!(path.starts_with("/run/") && !path.contains(".."), "move {path} into /run");
        }
        let device = crate::device::SimulatedDevice::new(self.clone())?;
        for template in self.response_templates() {
            let text = device.render_template(template, 0).text();
            ensure!(!text.contains("${"), "an unknown placeholder is in {template:?}");
        }
        Ok(())
    }

    fn response_templates(&self) -> impl Iterator<Item = &String> {
        let rules =
            self.rules.iter().chain([&self.missing_plug_rule]).map(|rule| &rule.response_template);
        rules.chain(self.screens.values()).chain(self.oids.values()).chain([&self.greeting])
    }

    pub(crate) fn uses_placeholder(&self, placeholder: &str) -> bool {
        self.response_templates().any(|template| template.contains(placeholder))
    }
}

pub(crate) fn list_dir_sorted(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

pub(crate) fn path_in_crate(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Reads every file in tests/devices/files, sorted by name.
pub(crate) fn load_all_device_scripts() -> anyhow::Result<Vec<DeviceScript>> {
    list_dir_sorted(&path_in_crate("files"))?.iter().map(|path| DeviceScript::read(path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_error_names_the_invalid_value() {
        let good = DeviceScript::read(&path_in_crate("files/libvirt.toml")).unwrap();
        let error_for = |rule: ResponseRule| {
            let script = DeviceScript { rules: vec![rule], ..good.clone() };
            format!("{:#}", script.validate().unwrap_err())
        };
        assert!(
            error_for(ResponseRule { next_screen: Some("menu".into()), ..ResponseRule::default() })
                .contains("no menu")
        );
        assert!(
            error_for(ResponseRule {
                response_template: "${pwer}".into(),
                ..ResponseRule::default()
            })
            .contains("pwer")
        );
        assert!(
            error_for(ResponseRule { request_pattern: "off (".into(), ..ResponseRule::default() })
                .contains("off (")
        );
        for path in ["/etc/fstab", "/run/../etc/fstab"] {
            let script =
                DeviceScript { files: [(path.into(), String::new())].into(), ..good.clone() };
            assert!(script.validate().unwrap_err().to_string().contains(path));
        }
    }
}
