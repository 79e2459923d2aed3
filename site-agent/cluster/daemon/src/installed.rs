//! The agents on this machine and their metadata, for checking a configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tierce_cib::agents::{Installed, Parameter};
use tierce_executor::{Metadata, ResourceSpec};
use tierce_fencing::Folders;
use tierce_sys::process::{Keep, Runner};

use crate::SiteError;
use crate::actions::Agents;
use crate::limits::{DESCRIBE, MAX_DESCRIPTION_BYTES};
use crate::settings::File;

/// Where systemd has units, and init scripts are.
const UNITS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
const SCRIPTS: &str = "/etc/init.d";

/// All agents that are here, with the parameters of those that are used.
pub async fn installed(file: &File, used: &BTreeSet<String>) -> Result<Installed, SiteError> {
    let agents = Agents::beside(file)?;
    let ocf = agents.executor.settings().ocf_root.join("resource.d");
    let fence = file.fence_agents.clone().unwrap_or_else(|| Folders::default().fence);
    let mut found = Installed { names: names(&ocf, &fence, used), ..Installed::default() };
    let asked = used.intersection(&found.names).cloned().collect::<Vec<_>>();
    for name in asked {
        let said = match name.strip_prefix("stonith:") {
            Some(program) if program.starts_with("fence_") => of_device(&fence.join(program)).await,
            _ => match ResourceSpec::new("described", &name) {
                Ok(spec) => agents.executor.described(&spec).await.map(|said| (*said).clone()),
                Err(_) => None,
            },
        };
        // One that does not describe itself is not judged.
        if let Some(said) = said.filter(|said| !said.parameters.is_empty()) {
            let parameters = said.parameters.into_iter().map(|parameter| Parameter {
                required: parameter.required
                    && parameter.default.is_none_or(|text| text.is_empty()),
                name: parameter.name,
                obsoletes: parameter.obsoletes,
            });
            found.parameters.insert(name, parameters.collect());
        }
    }
    Ok(found)
}

fn files(folder: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

fn names(ocf: &Path, fence: &Path, used: &BTreeSet<String>) -> BTreeSet<String> {
    let providers = files(ocf);
    let ocf = providers.flat_map(|(provider, folder)| {
        files(&folder).map(move |(kind, _)| format!("ocf:{provider}:{kind}"))
    });
    let scripts = files(Path::new(SCRIPTS)).map(|(name, _)| name);
    let scripts = scripts.flat_map(|name| [format!("lsb:{name}"), format!("service:{name}")]);
    let units: BTreeSet<String> =
        UNITS.iter().flat_map(|folder| files(Path::new(folder))).map(|(name, _)| name).collect();
    let services = units.iter().filter_map(|unit| unit.strip_suffix(".service"));
    let services = services.flat_map(|name| [format!("systemd:{name}"), format!("service:{name}")]);
    // A unit may be named with its suffix, and a template unit by its instance.
    let is_unit = |name: &str| {
        let whole = tierce_executor::unit_name(name);
        let template = whole.split_once('@').and_then(|(template, instance)| {
            Some(format!("{template}@.{}", instance.rsplit_once('.')?.1))
        });
        units.contains(&whole) || template.is_some_and(|template| units.contains(&template))
    };
    let of_units = used.iter().filter(|name| {
        let unit = name.strip_prefix("systemd:").or_else(|| name.strip_prefix("service:"));
        unit.is_some_and(is_unit)
    });
    let devices = files(fence).map(|(name, _)| name).filter(|name| name.starts_with("fence_"));
    let plug_ins = files(&Folders::default().external).map(|(name, _)| format!("external/{name}"));
    let devices = devices.chain(plug_ins).map(|name| format!("stonith:{name}"));
    ocf.chain(scripts).chain(services).chain(devices).chain(of_units.cloned()).collect()
}

/// A fence agent's metadata. `None` if it gives none, or not in time.
async fn of_device(program: &Path) -> Option<Metadata> {
    let mut command = Command::new(program);
    command.args(["-o", "metadata"]).env_clear().env("PATH", Folders::default().path);
    let runner = Runner {
        stdout: Keep::Head(MAX_DESCRIPTION_BYTES),
        kill_wait: Duration::ZERO,
        ..Runner::new(DESCRIBE)
    };
    let output = runner.output(&mut command).await.ok()?;
    Metadata::parse(str::from_utf8(&output.stdout).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn agent(path: &Path, said: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("#!/bin/sh\ncat <<E\n{said}\nE\n")).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    #[tokio::test]
    async fn agents_are_found_by_their_files_and_asked_for_their_parameters() {
        let dir = tempfile::tempdir().unwrap();
        let (ocf, fence) = (dir.path().join("ocf"), dir.path().join("fence"));
        let said = r#"<resource-agent name="x"><parameters>
<parameter name="ip" required="1" obsoletes="old"/>
<parameter name="port" required="1"><content default="80"/></parameter></parameters>
</resource-agent>"#;
        agent(&ocf.join("resource.d/acme/turbine"), said);
        agent(&ocf.join("resource.d/acme/mute"), "");
        agent(&fence.join("fence_acme"), said);
        agent(&fence.join("ls"), said);
        let mut file = File::alone("n1");
        file.folder = dir.path().join("site");
        (file.ocf_root, file.fence_agents) = (Some(ocf), Some(fence));
        let used = ["ocf:acme:turbine", "ocf:acme:mute", "stonith:fence_acme", "ocf:acme:none"];
        let found = installed(&file, &used.map(str::to_owned).into()).await.unwrap();
        let names: Vec<bool> = used.map(|name| found.names.contains(name)).into();
        assert_eq!(names, [true, true, true, false]);
        assert!(!found.names.contains("stonith:ls"));
        assert_eq!(found.parameters.len(), 2, "{found:?}");
        for known in found.parameters.values() {
            assert_eq!(known[0].obsoletes.as_deref(), Some("old"));
            assert!(known[0].required && !known[1].required);
        }
    }
}
