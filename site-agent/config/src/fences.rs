//! Validates the fencing settings, and converts `[[fence]]` tables into the devices that power off
//! another site's machines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_fencing::{Device, FencingError, FencingLevel, LevelTarget};
use tierce_guard_client::GuardMode;
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::MemberName;
use tierce_ticket::remote_fencing::PowerOffPolicy;

use crate::check::{ConfigChecker, DiagnosticLevel};
use crate::error_context::closest_match;
use crate::limits::MIN_SITE_FENCE_TIMEOUT;
use crate::types::{Config, FenceConfig};

/// Fence agents whose default wait for a power-off exceeds the default device timeout.
const SLOW_FENCE_AGENTS: [&str; 3] = ["fence_aws", "fence_azure_arm", "fence_gce"];

impl FenceConfig {
    pub fn machine_names(&self) -> BTreeSet<String> {
        self.devices.iter().map(|device| device.machine.clone()).collect()
    }

    /// Returns the timeout for powering one machine on or off, at least `MIN_SITE_FENCE_TIMEOUT`.
    /// It allows twice the longest device timeout for each fencing level, because a device must
    /// also list its plugs and verify the result.
    pub fn power_switch_timeout(&self) -> Duration {
        let (devices, _) = self.build_devices_and_levels().unwrap_or_default();
        let longest =
            devices.iter().filter_map(Device::longest_configured_timeout).max().unwrap_or_default();
        let levels: BTreeSet<u8> = self.devices.iter().map(|d| d.level.unwrap_or(1)).collect();
        MIN_SITE_FENCE_TIMEOUT.max(longest * 2 * levels.len() as u32)
    }

    /// Builds the devices and groups them into levels. All devices of a level must confirm the
    /// power-off.
    ///
    /// # Errors
    ///
    /// Fails if a device has an invalid agent name or parameter.
    pub fn build_devices_and_levels(
        &self,
    ) -> Result<(Vec<Device>, Vec<FencingLevel>), FencingError> {
        let mut levels: BTreeMap<(&str, u8), Vec<String>> = BTreeMap::new();
        let mut devices = Vec::new();
        for (n, device) in (1..).zip(&self.devices) {
            let name = format!("{} {} {n}", self.site, device.machine);
            // The plug is passed as the `plug` parameter instead of through `pcmk_host_map`, where
            // a colon or a space in its name would need escaping.
            let plug = device.plug.iter().map(|plug| ("plug", plug.clone()));
            let hosts = plug.chain([("pcmk_host_list", device.machine.clone())]);
            let params = device.params.iter().map(|(name, value)| (name.as_str(), value.clone()));
            devices.push(Device::new(&name, &device.agent, params.chain(hosts))?);
            let level = (device.machine.as_str(), device.level.unwrap_or(1));
            levels.entry(level).or_default().push(name);
        }
        let level = |((machine, index), devices): ((&str, u8), _)| FencingLevel {
            target: LevelTarget::Node(machine.to_owned()),
            index,
            devices,
        };
        Ok((devices, levels.into_iter().map(level).collect()))
    }
}

impl Config {
    /// Maps each site that this one can fence to the condition for fencing it.
    pub fn power_off_policies(&self) -> BTreeMap<MemberName, PowerOffPolicy> {
        let entry = |f: &FenceConfig| Some((f.site.parse().ok()?, f.when));
        self.fences.iter().filter_map(entry).collect()
    }
}

impl ConfigChecker {
    pub(crate) fn check_sbd(&mut self, config: &Config) {
        if config.sbd.is_none() {
            return;
        }
        let Some(mut node) = config.node_settings() else {
            let hint = "remove it; the nodes of a Pacemaker cluster run sbd themselves";
            return self.report_error("[sbd]", "it needs a site with `nodes`", hint);
        };
        if let Some(mode @ GuardMode::On(_)) = &config.guard.last_resort {
            node.guard.last_resort.clone_from(mode);
        }
        let mut slots = BTreeSet::new();
        for name in node.nodes.iter().map(|peer| &peer.name) {
            if !slots.insert(name.to_ascii_lowercase()) {
                let message = format!("`{name}` would share a slot, because SBD ignores case");
                self.report_error("[sbd]", message, "rename that node");
            }
        }
        // A node keeps a shorter margin while the lease grows, and SBD then uses that timeout.
        if node.guard.last_resort_margin() > self.timing.watchdog {
            self.report_error("[sbd]", "`guard-margin-ms` exceeds `watchdog`", "remove that key");
        } else if let Err(message) = node.sbd_guard_args() {
            self.report_error(
                "[sbd]",
                message.to_string(),
                "see docs/how-to/sbd.md; the timeout is `watchdog` in [timing], or \
                 `guard-margin-ms`",
            );
        }
    }

    pub(crate) fn check_crash_dump(&mut self, config: &Config) {
        let Some(dump) = config.node_settings().and_then(|node| node.dump) else { return };
        if dump.reload_command.first().is_none_or(String::is_empty) {
            let hint = "remove that key, or name the command that reloads the crash kernel";
            self.report_error("[cluster.dump]", "`loader` names no program", hint);
        }
        for (key, ms) in [("grace-ms", dump.grace_ms), ("timeout-ms", dump.timeout_ms)] {
            if ms < 1_000 {
                let message = format!("`{key}` is less than a second, so no dump would survive");
                self.report_error("[cluster.dump]", message, "give the time in milliseconds");
            }
        }
    }

    pub(crate) fn check_fence_tables(&mut self, config: &Config) {
        let others =
            config.members.iter().filter(|m| m.role == Role::Site && m.name != config.site);
        let others: Vec<&str> = others.map(|m| m.name.as_str()).collect();
        let mut fenced_sites = BTreeSet::new();
        for fence in &config.fences {
            let location = format!("[[fence]] {}", fence.site);
            if fence.site == config.site {
                let hint = "name another site: this site's own nodes are fenced by its cluster";
                self.report_error(&location, "a site cannot fence itself", hint);
            } else if !others.contains(&fence.site.as_str()) {
                let hint = match closest_match(&fence.site, &others) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => format!("the others are: {}", others.join(", ")),
                };
                self.report_error(
                    &location,
                    format!("`{}` is not one of the other sites", fence.site),
                    hint,
                );
            }
            if !fenced_sites.insert(&fence.site) {
                self.report_error(
                    &location,
                    "the site appears twice",
                    "put all its devices into one table",
                );
            }
            for device in fence
                .devices
                .iter()
                .filter(|device| !device.params.contains_key("pcmk_off_timeout"))
            {
                if SLOW_FENCE_AGENTS.contains(&device.agent.trim_start_matches("stonith:")) {
                    let message =
                        format!("{} may need over a minute for {}", device.agent, device.machine);
                    self.report_warning(
                        &location,
                        message,
                        "set pcmk_off_timeout in its params: docs/how-to/clouds.md",
                    );
                }
            }
            match fence.build_devices_and_levels() {
                _ if fence.devices.is_empty() => {
                    let hint = "add a [[fence.device]] for each of its machines";
                    self.report_error(&location, "it has no device", hint);
                }
                Ok((devices, _)) if devices.iter().any(Device::is_sbd) => {
                    let message = "SBD cannot prove that a paused machine stays down";
                    self.report_error(&location, message, "use a device that switches the power");
                }
                Ok(_) => {
                    let machines = fence.machine_names().into_iter().collect::<Vec<_>>().join(", ");
                    let message = format!("{machines} count as all machines of {}", fence.site);
                    let hint =
                        "a machine that is not listed here keeps running when the site is fenced";
                    self.add_diagnostic(DiagnosticLevel::Info, &location, message, hint);
                }
                Err(e) => self.report_error(&location, e.to_string(), "see the agent's own help"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{VALID_TOML, check_config, parse_toml};

    const FENCE_TOML: &str = r#"
[[fence]]
site = "rome"
when = "early"

[[fence.device]]
machine = "r1"
agent = "fence_tierce_ipmi"
params = { ip = "10.9.0.1", username = "fence", password_script = "/etc/tierce/bmc" }

[[fence.device]]
machine = "r2"
agent = "fence_apc_snmp"
plug = "3"
params = { ip = "10.9.0.9" }

[[fence.device]]
machine = "r2"
agent = "fence_apc_snmp"
plug = "3"
params = { ip = "10.9.0.10" }
"#;

    fn fence_config_with_edit(from: &str, to: &str) -> Config {
        assert!(FENCE_TOML.contains(from));
        let text = format!("{VALID_TOML}{}", FENCE_TOML.replacen(from, to, 1));
        parse_toml(&text, Path::new("x.toml")).expect("well formed")
    }

    #[test]
    fn devices_of_one_machine_share_a_level() {
        let config = fence_config_with_edit("", "");
        assert!(check_config(&config).iter().all(|d| d.level != DiagnosticLevel::Error));
        let (devices, levels) = config.fences[0].build_devices_and_levels().expect("sound");
        assert_eq!(devices.len(), 3);
        let sizes: Vec<_> = levels.iter().map(|level| level.devices.len()).collect();
        assert_eq!(sizes, [1, 2]);
        assert_eq!(
            config.power_off_policies().into_values().collect::<Vec<_>>(),
            [PowerOffPolicy::Early]
        );
        let named = fence_config_with_edit("plug = \"3\"", "plug = \"web: 1\"");
        assert!(
            named.fences[0].build_devices_and_levels().is_ok(),
            "a plug name needs no escaping"
        );
    }

    #[test]
    fn power_timeout_scales_with_device_timeout_and_levels() {
        let azure = |rest| {
            fence_config_with_edit("tierce_ipmi\"\nparams = {", &format!("azure_arm\"\n{rest}"))
        };
        for (rest, secs, warns) in [
            ("params = {", 60, true),
            ("params = { pcmk_off_timeout = '180s',", 360, false),
            ("level = 2\nparams = { pcmk_off_timeout = '180s',", 720, false),
        ] {
            let config = azure(rest);
            assert_eq!(config.fences[0].power_switch_timeout().as_secs(), secs);
            assert_eq!(
                check_config(&config).iter().any(|f| f.hint.contains("pcmk_off_timeout")),
                warns
            );
        }
    }

    #[test]
    fn invalid_fence_site_trigger_or_agent_is_rejected() {
        for (from, to, expected) in [
            ("\"rome\"", "\"paris\"", "cannot fence itself"),
            ("\"rome\"", "\"zurich\"", "is not one of the other sites"),
            ("\"rome\"", "\"rom\"", "did you mean `rome`?"),
            ("\"early\"", "\"erly\"", "did you mean `early`?"),
            ("fence_tierce_ipmi", "ipmi", "names no fence agent"),
        ] {
            let file = format!("{VALID_TOML}{}", FENCE_TOML.replacen(from, to, 1));
            let text = Config::parse(&file, Path::new("x.toml")).expect_err(to).to_string();
            assert!(text.contains(expected), "{to}: {text}");
        }
    }
}
