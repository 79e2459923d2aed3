//! What differs between the stores, for clients and faults.

use std::path::{Path, PathBuf};

use tierce_rig::data_store::StoreScript;
use tierce_tests::store_client::{Protocol, find_info_field};

/// The timeline ID is the first eight hex digits of the current WAL file name.
pub(super) const TIMELINE_SQL: &str =
    "('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Store {
    Postgresql,
    Patroni,
    Mariadb,
    Valkey,
}

impl Store {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn script(self) -> StoreScript {
        StoreScript::new(&repository(), &self.name())
    }

    pub(super) fn protocol(self) -> Protocol {
        match self {
            Self::Postgresql | Self::Patroni => Protocol::Postgresql,
            Self::Mariadb => Protocol::Mariadb,
            Self::Valkey => Protocol::Valkey,
        }
    }

    pub(super) fn create_table_query(self) -> &'static str {
        match self.protocol() {
            Protocol::Postgresql => "create table w (key bigint primary key)",
            Protocol::Mariadb => "create table app.w (id bigint primary key)",
            Protocol::Valkey => "del w",
        }
    }

    /// In PostgreSQL, each write also puts 3 kB into the WAL.
    pub(super) fn write_query(self, key: u64) -> String {
        match self.protocol() {
            Protocol::Postgresql => format!(
                "insert into w values ({key}) returning {TIMELINE_SQL},
                    pg_logical_emit_message(true, 'load', repeat('x', 3000)) - '0/0'"
            ),
            Protocol::Mariadb => format!(
                "insert into app.w values ({key}) returning (select timeline from tierce.copy), id"
            ),
            Protocol::Valkey => {
                format!("multi\nzadd w {key} {key}\nfcall_ro tierce 0\ninfo replication\nexec")
            }
        }
    }

    /// Returns a write's timeline and its offset in the log. MariaDB gives the key as the offset.
    pub(super) fn parse_position(self, values: &[String]) -> Option<(u64, u64)> {
        let [timeline, offset] = values.last_chunk()?.each_ref().map(String::as_str);
        let (timeline, offset) = match self {
            Self::Valkey => {
                (timeline.split(' ').nth(2)?, find_info_field(offset, "master_repl_offset")?)
            }
            _ => (timeline, offset),
        };
        timeline.parse().ok().zip(offset.parse().ok())
    }

    /// Both limits are inclusive.
    pub(super) fn keys_query(self, min: u64, max: u64) -> String {
        match self.protocol() {
            Protocol::Postgresql => format!("select key from w where key between {min} and {max}"),
            Protocol::Mariadb => format!("select id from app.w where id between {min} and {max}"),
            Protocol::Valkey => format!("zrange w {min} {max} byscore"),
        }
    }
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

pub(super) fn script_path(name: &str) -> PathBuf {
    repository().join("tests/stores").join(name)
}

/// The folder with the programs of the newest PostgreSQL that Debian has installed.
pub(super) fn packaged_postgres_programs() -> anyhow::Result<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql")?.flatten().map(|entry| entry.path());
    Ok(versions.max().ok_or_else(|| anyhow::anyhow!("PostgreSQL is not installed"))?.join("bin"))
}
