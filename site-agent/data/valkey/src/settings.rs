//! The driver's parameters, and the server's configuration file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tierce_driver_api::{Context as _, Result, ServiceUnit, StandbyStart, ensure};

/// A replica of this address follows nobody, and refuses to feed other replicas. The text is both a
/// command and a line of the configuration file.
pub(crate) const FOLLOW_NOBODY: &str = "replicaof 127.0.0.1 0";

/// `params`, with Debian's defaults.
#[derive(Debug)]
pub(crate) struct Settings {
    /// `valkey` or `redis`.
    pub product: &'static str,
    pub user: String,
    pub directory: PathBuf,
    pub config_file: PathBuf,
    pub password_file: PathBuf,
    pub port: u16,
    pub unit: Option<String>,
    programs: Option<PathBuf>,
}

impl Settings {
    pub(crate) fn parse(driver: &str, params: &BTreeMap<String, String>) -> Result<Self> {
        let product = if driver == "redis" { "redis" } else { "valkey" };
        let path = |name: &str, default: &String| -> Result<PathBuf> {
            let path = Path::new(params.get(name).unwrap_or(default));
            ensure!(path.is_absolute(), "params.{name} must be an absolute path");
            Ok(path.components().collect())
        };
        let default_directory = format!("/var/lib/{product}");
        let default_config = format!("/etc/{product}/{product}.conf");
        let directory = path("directory", &default_directory)?;
        let config_file = path("config-file", &default_config)?;
        let user = params.get("user").map_or(product, String::as_str);
        let is_packaged = directory == Path::new(&default_directory)
            && config_file == Path::new(&default_config)
            && user == product
            && !params.contains_key("programs");
        let packaged_unit = is_packaged.then(|| format!("{product}-server.service"));
        let port = params.get("port").map_or(Ok(6379), |port| port.parse());
        Ok(Self {
            product,
            user: user.to_owned(),
            directory,
            config_file,
            password_file: path("password-file", &format!("/etc/tierce/{product}.password"))?,
            port: port.context("params.port must be a port number")?,
            unit: params.get("unit").cloned().or(packaged_unit),
            programs: params.get("programs").map(PathBuf::from),
        })
    }

    /// `kind` is `server` or `cli`.
    pub(crate) fn program(&self, kind: &str) -> PathBuf {
        self.programs.clone().unwrap_or_default().join(format!("{}-{kind}", self.product))
    }

    pub(crate) fn local_address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// These start a standby, whatever the file says. A process title would overwrite the arguments
    /// and the environment, by which Tierce recognizes the server.
    pub(crate) fn server_arguments(&self, supervisor: &str) -> Vec<String> {
        let config = self.config_file.display().to_string();
        let directory = self.directory.display().to_string();
        let fixed = format!(
            "--daemonize no --supervised {supervisor} --set-proc-title no --{FOLLOW_NOBODY} \
             --min-replicas-to-write 999"
        );
        let words = [config.as_str(), "--dir", &directory, "--masteruser", ""];
        words.into_iter().chain(fixed.split(' ')).map(str::to_owned).collect()
    }

    pub(crate) fn service_unit(&self) -> Option<ServiceUnit> {
        let program = Path::new("/usr/bin").join(self.program("server")).display().to_string();
        let command = [vec![program], self.server_arguments("systemd")].concat();
        Some(ServiceUnit {
            name: self.unit.clone()?,
            overrides: Vec::new(),
            standby_start: Some(StandbyStart::Command(command)),
        })
    }
}

/// Returns the arguments of the last line that has one of these directives.
pub(crate) fn find_directive<'a>(config: &'a str, names: &[&str]) -> Option<&'a str> {
    config.lines().rev().find_map(|line| {
        let (name, arguments) = line.trim().split_once([' ', '\t'])?;
        names.iter().any(|wanted| name.eq_ignore_ascii_case(wanted)).then(|| arguments.trim())
    })
}

pub(crate) fn starts_as_standby(config: &str) -> bool {
    find_directive(config, &["replicaof", "slaveof"]) == FOLLOW_NOBODY.strip_prefix("replicaof ")
}

/// Finds a `rename-command` that would make the server unmanageable after its next start.
pub(crate) fn find_renamed_command(config: &str) -> Option<&'static str> {
    const REQUIRED: [&str; 11] = [
        "ACL",
        "AUTH",
        "CLIENT",
        "CONFIG",
        "FCALL_RO",
        "FUNCTION",
        "INFO",
        "PING",
        "PSYNC",
        "REPLCONF",
        "REPLICAOF",
    ];
    config.lines().find_map(|line| {
        let name = find_directive(line, &["rename-command"])?.split_whitespace().next()?;
        let name = name.trim_matches(['"', '\'']);
        REQUIRED.into_iter().find(|required| name.eq_ignore_ascii_case(required))
    })
}

/// Undoes what `CONFIG REWRITE` has saved of the server's role.
pub(crate) fn restore_boot_rule(config: &str) -> String {
    let describes_role = |line: &str| {
        find_directive(line, &["replicaof", "slaveof", "masteruser", "primaryuser"]).is_some()
            || line.starts_with("user tierce-")
    };
    let kept = config.lines().filter(|line| !describes_role(line));
    kept.chain([FOLLOW_NOBODY, ""]).collect::<Vec<_>>().join("\n")
}
