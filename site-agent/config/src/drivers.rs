//! The data drivers that `tierce-driver` contains. docs/how-to/data-drivers.md has their contract.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tierce_ticket::data::Unit;

/// The value of `driver` in `[ticket.data]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDriver {
    /// Holds the name as written in the config file next to the driver, because one driver can have
    /// several aliases.
    Builtin(&'static str, &'static BuiltinDriver),
    /// The absolute path of the user's own driver.
    Custom(String),
}

impl DataDriver {
    /// Returns the name or path as written in the config file.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Builtin(name, _) => name,
            Self::Custom(path) => path,
        }
    }
}

impl fmt::Display for DataDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for DataDriver {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for DataDriver {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.starts_with('/') {
            return Ok(Self::Custom(text));
        }
        let builtins = BUILTIN_DRIVERS
            .iter()
            .flat_map(|driver| driver.aliases.iter().map(move |name| Self::Builtin(name, driver)));
        builtins.clone().find(|driver| driver.as_str() == text).ok_or_else(|| {
            let names = builtins.map(|driver| driver.to_string()).collect::<Vec<_>>().join(", ");
            de::Error::custom(format!(
                "there is no driver `{text}`; write {names}, or the absolute path of your own"
            ))
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncCommitSupport {
    Unsupported,
    /// Commits can wait for one standby, and only while it stays connected.
    SingleStandby,
    MultipleStandbys,
}

#[derive(Debug, PartialEq, Eq)]
pub struct BuiltinDriver {
    /// The values of `driver` that select this driver.
    pub(crate) aliases: &'static [&'static str],
    pub(crate) offset_unit: Unit,
    /// Determines whether the driver can honour `max-loss = "0"`.
    pub(crate) sync_commit_support: SyncCommitSupport,
    pub supports_snapshot: bool,
    /// If true, only one copy per site replicates from another site, and the others replicate from
    /// that copy.
    pub cascades_replication: bool,
    /// Name and example value of each parameter that must be set to an absolute path.
    pub(crate) required_path_params: &'static [(&'static str, &'static str)],
    pub(crate) optional_params: &'static [&'static str],
}

pub(crate) const DRBD_DRIVER_NAME: &str = "drbd";

static BUILTIN_DRIVERS: &[BuiltinDriver] = &[
    BuiltinDriver {
        aliases: &["postgresql"],
        offset_unit: Unit::Bytes,
        sync_commit_support: SyncCommitSupport::MultipleStandbys,
        supports_snapshot: true,
        cascades_replication: false,
        required_path_params: &[("directory", "/var/lib/postgresql/15/main")],
        optional_params: &[
            "user",
            "log",
            "config-file",
            "programs",
            "unit",
            "wal-keep-size",
            "slot-keep-size",
            "unlogged-tables",
            "local-port",
        ],
    },
    BuiltinDriver {
        aliases: &["patroni"],
        offset_unit: Unit::Bytes,
        sync_commit_support: SyncCommitSupport::MultipleStandbys,
        supports_snapshot: false,
        cascades_replication: true,
        required_path_params: &[("directory", "/var/lib/postgresql/15/main")],
        optional_params: &["config-file", "url", "user", "programs"],
    },
    BuiltinDriver {
        aliases: &["mariadb"],
        offset_unit: Unit::Transactions,
        sync_commit_support: SyncCommitSupport::SingleStandby,
        supports_snapshot: true,
        cascades_replication: false,
        required_path_params: &[("directory", "/var/lib/mysql")],
        optional_params: &[
            "socket",
            "credentials",
            "config-file",
            "master-options",
            "unit",
            "user",
            "log",
        ],
    },
    BuiltinDriver {
        aliases: &["valkey", "redis"],
        offset_unit: Unit::Bytes,
        sync_commit_support: SyncCommitSupport::Unsupported,
        supports_snapshot: true,
        cascades_replication: false,
        required_path_params: &[("password-file", "/etc/tierce/redis.password")],
        optional_params: &["directory", "config-file", "port", "unit", "user", "programs"],
    },
    BuiltinDriver {
        aliases: &[DRBD_DRIVER_NAME],
        offset_unit: Unit::Time,
        sync_commit_support: SyncCommitSupport::SingleStandby,
        supports_snapshot: false,
        cascades_replication: false,
        required_path_params: &[],
        optional_params: &["resource"],
    },
];
