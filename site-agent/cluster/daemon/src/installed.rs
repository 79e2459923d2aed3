//! Discovers the installed resource and fence agents and their metadata, for validating a
//! configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tierce_cib::agents::InstalledAgents;
use tierce_executor::AgentMetadata;
use tierce_executor::unit_names::SYSTEMD_UNIT_DIRS;
use tierce_fencing::AgentDirs;
use tierce_sys::process::{CaptureLimit, ProgramRunner};

use crate::NodeRuntimeError;
use crate::actions::ActionExecutor;
use crate::limits::{FENCE_AGENT_METADATA_TIMEOUT, MAX_FENCE_AGENT_METADATA_BYTES};
use crate::metadata::{fetch_resource_agent_metadata, to_agent_parameters};
use crate::settings::NodeSettings;

const INIT_SCRIPT_DIR: &str = "/etc/init.d";

/// Lists all installed agents, and fetches the parameters of those in `used`.
///
/// # Errors
///
/// Fails if the executor cannot be created.
pub async fn discover_installed_agents(
    settings: &NodeSettings,
    used: &BTreeSet<String>,
) -> Result<InstalledAgents, NodeRuntimeError> {
    let agents = ActionExecutor::for_external_process(settings)?;
    let ocf = agents.executor.settings().ocf_root.join("resource.d");
    let fence =
        settings.fence_agent_dir.clone().unwrap_or_else(|| AgentDirs::default().fence_agents);
    let names = installed_agent_names(&ocf, &fence, used);
    let mut discovered = InstalledAgents { names, ..InstalledAgents::default() };
    let used_names = used.intersection(&discovered.names).cloned().collect::<Vec<_>>();
    for name in used_names {
        let metadata = match name.strip_prefix("stonith:") {
            Some(program) if program.starts_with("fence_") => {
                fetch_fence_agent_metadata(&fence.join(program)).await
            }
            _ => fetch_resource_agent_metadata(&agents.executor, &name).await,
        };
        // Without metadata, an agent's parameters are not validated.
        if let Some(metadata) = metadata.filter(|metadata| !metadata.parameters.is_empty()) {
            discovered.parameters_by_agent.insert(name, to_agent_parameters(metadata));
        }
    }
    Ok(discovered)
}

fn list_dir(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

fn installed_agent_names(ocf: &Path, fence: &Path, used: &BTreeSet<String>) -> BTreeSet<String> {
    let providers = list_dir(ocf);
    let ocf = providers.flat_map(|(provider, dir)| {
        list_dir(&dir).map(move |(kind, _)| format!("ocf:{provider}:{kind}"))
    });
    let scripts = list_dir(Path::new(INIT_SCRIPT_DIR)).map(|(name, _)| name);
    let scripts = scripts.flat_map(|name| [format!("lsb:{name}"), format!("service:{name}")]);
    let units: BTreeSet<String> = SYSTEMD_UNIT_DIRS
        .iter()
        .flat_map(|dir| list_dir(Path::new(dir)))
        .map(|(name, _)| name)
        .collect();
    let services = units.iter().filter_map(|unit| unit.strip_suffix(".service"));
    let services = services.flat_map(|name| [format!("systemd:{name}"), format!("service:{name}")]);
    // The CIB may name a unit with its suffix (`web.service`), or as an instance (`web@1`) for
    // which only the template `web@.service` is installed.
    let is_unit = |name: &str| {
        let full_name = tierce_executor::full_unit_name(name);
        let template = full_name.split_once('@').and_then(|(template, instance)| {
            Some(format!("{template}@.{}", instance.rsplit_once('.')?.1))
        });
        units.contains(&full_name) || template.is_some_and(|template| units.contains(&template))
    };
    let used_units = used.iter().filter(|name| {
        let unit = name.strip_prefix("systemd:").or_else(|| name.strip_prefix("service:"));
        unit.is_some_and(is_unit)
    });
    let devices = list_dir(fence).map(|(name, _)| name).filter(|name| name.starts_with("fence_"));
    let plug_ins = list_dir(&AgentDirs::default().heartbeat_plugins)
        .map(|(name, _)| format!("external/{name}"));
    let devices = devices.chain(plug_ins).map(|name| format!("stonith:{name}"));
    // A template without an instance cannot run.
    let units = services.chain(used_units.cloned());
    let units = units.filter(|name| !tierce_executor::full_unit_name(name).contains("@."));
    ocf.chain(scripts).chain(units).chain(devices).collect()
}

/// Returns `None` if the agent times out or prints no valid metadata.
async fn fetch_fence_agent_metadata(program: &Path) -> Option<AgentMetadata> {
    let mut command = Command::new(program);
    command.args(["-o", "metadata"]).env_clear().env("PATH", AgentDirs::default().search_path);
    let runner = ProgramRunner {
        stdout_limit: CaptureLimit::Head(MAX_FENCE_AGENT_METADATA_BYTES),
        wait_after_sigkill: Duration::ZERO,
        ..ProgramRunner::new(FENCE_AGENT_METADATA_TIMEOUT)
    };
    let output = runner.output(&mut command).await.ok()?;
    AgentMetadata::parse(str::from_utf8(&output.stdout).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn write_fake_agent(path: &Path, metadata: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("#!/bin/sh\ncat <<E\n{metadata}\nE\n")).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    #[tokio::test]
    async fn discovery_lists_agents_and_reads_their_parameters() {
        let dir = tempfile::tempdir().unwrap();
        let (ocf, fence) = (dir.path().join("ocf"), dir.path().join("fence"));
        let metadata = r#"<resource-agent name="x"><parameters>
<parameter name="ip" required="1" obsoletes="old"/>
<parameter name="port" required="1"><content default="80"/></parameter></parameters>
</resource-agent>"#;
        write_fake_agent(&ocf.join("resource.d/acme/turbine"), metadata);
        write_fake_agent(&ocf.join("resource.d/acme/mute"), "");
        write_fake_agent(&fence.join("fence_acme"), metadata);
        write_fake_agent(&fence.join("ls"), metadata);
        let mut settings = NodeSettings::standalone("n1");
        settings.state_dir = dir.path().join("site");
        (settings.ocf_root, settings.fence_agent_dir) = (Some(ocf), Some(fence));
        let used = ["ocf:acme:turbine", "ocf:acme:mute", "stonith:fence_acme", "ocf:acme:none"];
        let discovered =
            discover_installed_agents(&settings, &used.map(str::to_owned).into()).await.unwrap();
        let names: Vec<bool> = used.map(|name| discovered.names.contains(name)).into();
        assert_eq!(names, [true, true, true, false]);
        assert!(!discovered.names.contains("stonith:ls"));
        assert_eq!(discovered.parameters_by_agent.len(), 2, "{discovered:?}");
        for parameters in discovered.parameters_by_agent.values() {
            assert_eq!(parameters[0].obsoletes.as_deref(), Some("old"));
            assert!(parameters[0].required && !parameters[1].required);
        }
    }
}
