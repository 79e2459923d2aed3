//! Device files. docs/fence-simulator.md describes the format.
//!
//! Every transport turns a request into one line of text. The first rule that matches the line
//! gives the answer. So a file also answers an agent that asks in another order.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

/// A transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Wire {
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
    /// A tool that the agent runs.
    Program,
    /// A block device with the layout of SBD.
    Disk,
}

/// Where a file's facts come from. That says how far it can be believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Origin {
    /// A recording of a real device.
    Capture,
    /// A published standard.
    Standard,
    /// What the agent sends and expects. No real device was compared with the file.
    Agent,
}

/// A device's words for the states of a plug.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Words {
    pub(crate) on: String,
    pub(crate) off: String,
    /// Without it, the device says `on` until the power is off.
    pub(crate) stopping: Option<String>,
    pub(crate) suspended: Option<String>,
    pub(crate) unreadable: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Switch {
    Off,
    On,
    /// A power button.
    Toggle,
    /// Off, and on again.
    Cycle,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Rule {
    /// The screen on which it applies. Default: all.
    pub(crate) at: Option<String>,
    /// A regular expression for the whole request. Its group `plug` selects a plug.
    pub(crate) hears: String,
    /// It does not wait for the end of the line.
    pub(crate) key: bool,
    /// It applies only if the device has more plugs than this.
    pub(crate) over: usize,
    /// The terminal loses the keys that come in the 450 ms after this answer.
    pub(crate) deaf: bool,
    pub(crate) does: Option<Switch>,
    /// It answers only when the machine has left the state "stopping".
    pub(crate) waits: bool,
    pub(crate) says: String,
    /// The next screen. Default: the same.
    pub(crate) goes: Option<String>,
    /// The HTTP status, or a program's exit code. Default: success.
    pub(crate) status: Option<u16>,
    /// The status while the plug is off. Default: the same.
    pub(crate) status_if_off: Option<u16>,
    /// One more HTTP header.
    pub(crate) header: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Script {
    /// The name of the file, without its extension.
    #[serde(default)]
    pub(crate) name: String,
    pub(crate) device: String,
    pub(crate) from: Origin,
    /// The first agent meets every fault on the first transport. The others get a healthy device.
    pub(crate) agents: Vec<String>,
    pub(crate) speaks: Vec<Wire>,
    /// The ids of the plugs. The first is the target.
    pub(crate) plugs: Vec<String>,
    /// Users choose the ids, as they do for virtual machines.
    #[serde(default)]
    pub(crate) named: bool,
    /// The agent's name for the target, if that is not its id.
    pub(crate) plug: Option<String>,
    /// Host names that are fixed in the agent.
    #[serde(default)]
    pub(crate) hosts: Vec<String>,
    #[serde(default)]
    pub(crate) parameters: BTreeMap<String, String>,
    /// The text of files that the agent reads, by their paths. These must be in /run.
    #[serde(default)]
    pub(crate) files: BTreeMap<String, String>,
    pub(crate) words: Words,
    /// The questions before the greeting, on telnet.
    #[serde(default)]
    pub(crate) login: Vec<String>,
    #[serde(default)]
    pub(crate) greeting: String,
    /// The terminal does not echo.
    #[serde(default)]
    pub(crate) quiet: bool,
    /// Only CR ends a line. LF becomes a part of the next line, which then matches no rule.
    #[serde(default)]
    pub(crate) only_return: bool,
    /// What follows each answer. A session begins on the screen `main`.
    #[serde(default)]
    pub(crate) screens: BTreeMap<String, String>,
    /// The answer for a plug that the device does not have.
    #[serde(default)]
    pub(crate) missing: Rule,
    /// SNMP objects. A value is `i NUMBER`, `s TEXT` or `o OID`.
    #[serde(default)]
    pub(crate) oids: BTreeMap<String, String>,
    #[serde(default, rename = "rule")]
    pub(crate) rules: Vec<Rule>,
}

impl Script {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let read = || Self::parse(&name, &std::fs::read_to_string(path)?);
        read().with_context(|| format!("{}; see docs/fence-simulator.md", path.display()))
    }

    pub(crate) fn parse(name: &str, text: &str) -> anyhow::Result<Self> {
        let script = Self { name: name.to_owned(), ..toml::from_str(text)? };
        script.check()?;
        Ok(script)
    }

    fn check(&self) -> anyhow::Result<()> {
        let lists = [self.agents.len(), self.speaks.len(), self.plugs.len()];
        ensure!(!lists.contains(&0), "agents, speaks and plugs each need an entry");
        for screen in self.rules.iter().flat_map(|rule| rule.at.iter().chain(&rule.goes)) {
            ensure!(self.screens.contains_key(screen), "[screens] has no {screen}");
        }
        for path in self.files.keys() {
            // The sandbox has its own /run. It shares most other folders with the host.
            ensure!(path.starts_with("/run/") && !path.contains(".."), "move {path} into /run");
        }
        let device = crate::device::Device::new(self.clone())?;
        for template in self.templates() {
            let text = device.render(template, 0).text();
            ensure!(!text.contains("${"), "an unknown placeholder is in {template:?}");
        }
        Ok(())
    }

    fn templates(&self) -> impl Iterator<Item = &String> {
        let rules = self.rules.iter().chain([&self.missing]).map(|rule| &rule.says);
        rules.chain(self.screens.values()).chain(self.oids.values()).chain([&self.greeting])
    }

    pub(crate) fn shows(&self, placeholder: &str) -> bool {
        self.templates().any(|template| template.contains(placeholder))
    }
}

/// The entries of a folder, sorted.
pub(crate) fn files(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// A path in this crate's source folder.
pub(crate) fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// All device files of the repository.
pub(crate) fn library() -> anyhow::Result<Vec<Script>> {
    files(&source("files"))?.iter().map(|path| Script::read(path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_in_a_file_is_named() {
        let good = Script::read(&source("files/libvirt.toml")).unwrap();
        let spoilt = |rule: Rule| {
            let script = Script { rules: vec![rule], ..good.clone() };
            format!("{:#}", script.check().unwrap_err())
        };
        assert!(spoilt(Rule { goes: Some("menu".into()), ..Rule::default() }).contains("no menu"));
        assert!(spoilt(Rule { says: "${pwer}".into(), ..Rule::default() }).contains("pwer"));
        assert!(spoilt(Rule { hears: "off (".into(), ..Rule::default() }).contains("off ("));
        for path in ["/etc/fstab", "/run/../etc/fstab"] {
            let script = Script { files: [(path.into(), String::new())].into(), ..good.clone() };
            assert!(script.check().unwrap_err().to_string().contains(path));
        }
    }
}
