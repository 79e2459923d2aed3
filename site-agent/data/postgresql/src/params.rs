//! The driver's `params`, with the defaults of Debian and Red Hat.

use std::path::{Path, PathBuf};

use tierce_driver_api::tools::sibling;
use tierce_driver_api::{Context as _, Result, ServiceUnit, StoreSpec, ensure};

use crate::conf_file::parse_size;

/// PostgreSQL cuts a standby's name after 63 bytes, and its id takes 9 of them.
const MAX_COPY_NAME_BYTES: usize = 54;

#[derive(Clone, Debug)]
pub(crate) struct Params {
    pub(crate) config_file: PathBuf,
    /// The log of a server without a unit.
    pub(crate) log: PathBuf,
    pub(crate) unit: Option<ServiceUnit>,
    pub(crate) unit_log: Option<PathBuf>,
    pub(crate) wal_keep_bytes: u64,
    pub(crate) slot_keep_bytes: u64,
    pub(crate) may_discard_unlogged_tables: bool,
    /// The server's port, if a proxy or NAT gives it another one in `sites`.
    pub(crate) local_port: Option<u16>,
}

impl Params {
    pub(crate) fn parse(spec: &StoreSpec, directory: &Path) -> Result<Self> {
        ensure!(
            spec.local_copy.as_str().len() <= MAX_COPY_NAME_BYTES,
            "PostgreSQL allows {MAX_COPY_NAME_BYTES} bytes for {}; shorten the name",
            spec.local_copy
        );
        let size = |name, default| {
            parse_size(spec.param(name).unwrap_or(default))
                .with_context(|| format!("params.{name} must be a size such as {default}"))
        };
        let path = directory.to_string_lossy();
        let mut config_file = directory.join("postgresql.conf");
        let (mut unit, mut unit_log) = (None, None);
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", "var", "lib", "postgresql", version, name] => {
                let debian = format!("/etc/postgresql/{version}/{name}/postgresql.conf");
                if Path::new(&debian).exists() {
                    config_file = debian.into();
                    unit = Some(format!("postgresql@{version}-{name}.service"));
                    unit_log = Some(format!("/var/log/postgresql/postgresql-{version}-{name}.log"));
                }
            }
            ["", "var", "lib", "pgsql", version, "data"] => {
                unit = Some(format!("postgresql-{version}.service"));
            }
            ["", "var", "lib", "pgsql", "data"] => unit = Some("postgresql.service".to_owned()),
            _ => {}
        }
        // The distribution's unit would ignore these.
        if ["config-file", "programs", "log"].iter().any(|name| spec.param(name).is_some()) {
            unit = None;
        }
        let unit = spec.param("unit").map(str::to_owned).or(unit).map(|name| ServiceUnit {
            name,
            // Debian's stop command fails the unit if a signal has stopped the server already.
            overrides: ["ExecStop=", "KillSignal=SIGINT", "KillMode=mixed"].map(Into::into).into(),
            standby_start: None,
        });
        let unlogged_tables = spec.param("unlogged-tables");
        ensure!(
            matches!(unlogged_tables, None | Some("discard")),
            "params.unlogged-tables must be \"discard\""
        );
        let local_port = spec.param("local-port").map(str::parse::<u16>).transpose();
        Ok(Self {
            config_file: spec.param("config-file").map_or(config_file, PathBuf::from),
            log: spec.param("log").map_or_else(|| sibling(directory, "log"), PathBuf::from),
            unit,
            unit_log: unit_log.map(PathBuf::from),
            wal_keep_bytes: size("wal-keep-size", "1GB")?,
            slot_keep_bytes: size("slot-keep-size", "16GB")?,
            may_discard_unlogged_tables: unlogged_tables.is_some(),
            local_port: local_port.context("params.local-port must be a port such as 5432")?,
        })
    }
}
