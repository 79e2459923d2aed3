//! Finds what would fail on the day of a failover.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{AccessFlags, access};
use tierce_driver_api::Result;

use crate::conf_file::Configuration;
use crate::observe::{ServerStatus, required_wal_senders};
use crate::session::Session;
use crate::slots::{CANNOT_FOLLOW, Slot};
use crate::{Postgresql, rejoin, tls_key};

const DEFAULT_PORT: u16 = 5432;
pub(crate) const NEEDS_ALTER_SYSTEM: &str = "allow_alter_system must be on for each change of role";

/// What the replication role needs in the database `postgres` for a rewind.
pub(crate) const REWIND_GRANTS: &str = "grant execute on function \
    pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text), \
    pg_read_binary_file(text, bigint, bigint, boolean) to tierce; \
    grant connect on database postgres to tierce";
const LACKS_REWIND_GRANTS: &str = "exists (select from pg_roles, unnest(array[
        'pg_ls_dir(text, boolean, boolean)', 'pg_stat_file(text, boolean)',
        'pg_read_binary_file(text)', 'pg_read_binary_file(text, bigint, bigint, boolean)'
    ]) signature
    where rolname = 'tierce' and not (has_function_privilege(oid, signature, 'execute')
        and has_database_privilege(oid, 'postgres', 'connect')))";

/// Only an unlogged relation has an `init` fork. The files spare a login to each database.
const DATABASES_WITH_UNLOGGED_TABLES: &str = "select string_agg(distinct datname, ', ')
    from pg_database, (
        select 'base' as folder union all select 'pg_tblspc/' || space || '/' || version
        from pg_ls_dir('pg_tblspc') space, pg_ls_dir('pg_tblspc/' || space, true, false) version
        where starts_with(version, 'PG_')
    ) folders, pg_ls_dir(folder || '/' || oid, true, false) file where right(file, 5) = '_init'";

fn applicable<const N: usize>(rules: [(bool, &str); N]) -> impl Iterator<Item = String> {
    rules.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned())
}

/// Lists the settings that a running server hides until its next change of role.
pub(crate) fn find_latent_problems(settings: &Configuration) -> Vec<String> {
    let is_set = |name: &str| settings.get(name).is_some_and(|value| !value.is_empty());
    applicable([
        (settings.get("wal_level") == Some("minimal"), "wal_level must be replica or logical"),
        (
            settings.flag("full_page_writes") == Some(false),
            "full_page_writes must be on, or a rewind fails",
        ),
        (
            crate::settings::RECOVERY_TARGETS.into_iter().any(is_set),
            "a recovery_target would end the replay of a standby; remove it",
        ),
        (
            is_set("promote_trigger_file"),
            "promote_trigger_file allows a promotion without the ticket; remove it",
        ),
        (
            is_set("archive_library") && settings.flag("archive_mode") == Some(true),
            "a former primary cannot run archive_library; set archive_mode = always",
        ),
    ])
    .collect()
}

pub(crate) fn find_setting_problems(settings: &Configuration, other_copies: usize) -> Vec<String> {
    let is_off = |name| settings.flag(name) == Some(false);
    let delay = settings.get("recovery_min_apply_delay").unwrap_or_default();
    let mut problems = find_latent_problems(settings);
    problems.extend(applicable([
        (is_off("fsync"), "fsync must be on, or a loss of power loses acknowledged writes"),
        (is_off("allow_alter_system"), NEEDS_ALTER_SYSTEM),
        (
            settings.get("unix_socket_directories") == Some(""),
            "unix_socket_directories must not be empty, because Tierce logs in there",
        ),
        (
            delay.contains(|digit| matches!(digit, '1'..='9')),
            "recovery_min_apply_delay would delay a failover, so Tierce overrides it; remove it",
        ),
    ]));
    // Each other copy has a slot, and takes a second one while it is seeded.
    for (name, required) in [
        ("max_wal_senders", required_wal_senders(other_copies)),
        ("max_replication_slots", 2 * other_copies),
    ] {
        if settings.get(name).unwrap_or("10").parse().is_ok_and(|value: usize| value < required) {
            problems.push(format!("{name} must be at least {required}"));
        }
    }
    problems
}

/// Returns `None` unless `address` plainly has one port. A service file may name any.
fn parse_port(address: &str) -> Option<u16> {
    let text = address.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let value = |key: &str| text.split_whitespace().rev().find_map(|word| word.strip_prefix(key));
    match value("port=") {
        Some(port) => port.trim_matches('\'').parse().ok(),
        None => (!text.is_empty() && value("service=").is_none()).then_some(DEFAULT_PORT),
    }
}

/// Nobody connects to a standby, so a wrong port in its `address` would show only after a failover.
/// A forwarded port may be closed to this machine, so the operator declares it with `local_port`.
pub(crate) fn find_port_problem(
    address: &str,
    server_port: u16,
    local_port: Option<u16>,
) -> Option<String> {
    let listed = parse_port(address)?;
    (listed != server_port && local_port != Some(server_port)).then(|| {
        format!(
            "PostgreSQL has port {server_port}, but `sites` sends the other copies to port \
             {listed}; correct one of them, or set the parameter local-port={server_port} if a \
             proxy or NAT forwards the port"
        )
    })
}

impl Postgresql {
    pub(crate) async fn find_problems(&self) -> Result<Vec<String>> {
        let settings = self.operator_configuration()?;
        let mut problems = find_setting_problems(&settings, self.spec.other_copies().count());
        // The file decides at the next start. Without a line there, a unit may set PGPORT.
        let port = settings.get("port").and_then(|port| port.parse::<u16>().ok());
        if let Some(port) = port.or_else(|| self.server.lock_file().map(|lock| lock.port))
            && let Some(address) = self.spec.addresses.get(&self.spec.local_copy)
        {
            problems.extend(find_port_problem(address, port, self.params.local_port));
        }
        problems.extend(rejoin::layout_problems(&self.server.directory));
        problems.extend(find_mode_problem(&self.server.directory));
        problems.extend(tls_key::find_problem(&self.params.config_file, &self.server.directory));
        problems.extend(self.server.find_version_problem());
        if let Some(folder) = self.params.config_file.parent()
            && folder.exists()
            && access(folder, AccessFlags::W_OK).is_err()
        {
            let (user, folder) = (&self.server.user, folder.display());
            problems.push(format!("{user} must be able to write Tierce's settings into {folder}"));
        }
        problems.extend(self.find_configuration_error().await);
        // A check must change no file, and a session would then need a temporary rule.
        let login_error = self.server.find_login_error().await;
        let session = if login_error.is_none() { self.server.connect().await.ok() } else { None };
        if let Some(session) = &session {
            problems.extend(session.find_hba_error().await);
        }
        problems.extend(login_error);
        problems.extend(self.find_remote_login_error(self.spec.other_copies()).await);
        if let Some(session) = session
            && !session.query_bool("pg_is_in_recovery()").await?
        {
            problems.extend(ServerStatus::query(&session).await?.find_subscription_problem());
            let slots = Slot::query_all(&session).await?;
            let lost = slots.iter().filter(|slot| slot.is_logical && !slot.is_failover);
            problems.extend(lost.map(|slot| format!("the slot {} {CANNOT_FOLLOW}", slot.name)));
            if !self.params.may_discard_unlogged_tables {
                problems.extend(find_unlogged_table_problem(&session).await?);
            }
            problems.extend(self.find_rewind_problem(&session).await?);
        }
        Ok(problems)
    }

    /// A restored dump can replace the database `postgres`, and with it the grants.
    pub(crate) async fn find_rewind_problem(&self, session: &Session) -> Result<Option<String>> {
        if session.query_bool("current_database() <> 'postgres'").await? {
            let text = "a rewind would fail; create the database postgres, or make it admit logins";
            return Ok(Some(text.to_owned()));
        }
        let mut words = self.spec.addresses.values().flat_map(|address| address.split(' '));
        let lacks_grants = words.any(|word| word == "user=tierce")
            && session.query_bool(LACKS_REWIND_GRANTS).await?;
        Ok(lacks_grants
            .then(|| format!("a rewind would fail; run in the database postgres: {REWIND_GRANTS}")))
    }
}

/// The server checks the mode of its data directory only when it starts.
pub(crate) fn find_mode_problem(directory: &Path) -> Option<String> {
    // A directory that waits for its seed has no server yet.
    directory.join("PG_VERSION").exists().then_some(())?;
    (directory.metadata().ok()?.mode() & 0o027 != 0).then(|| {
        format!("the server cannot restart until you type: chmod g-w,o= {}", directory.display())
    })
}

/// Each server starts as a standby, and recovery empties these tables.
pub(crate) async fn find_unlogged_table_problem(session: &Session) -> Result<Option<String>> {
    let databases: String = session.value(DATABASES_WITH_UNLOGGED_TABLES).await?;
    Ok((!databases.is_empty()).then(|| {
        format!(
            "each restart or move would empty the unlogged tables in: {databases}; run ALTER \
             TABLE .. SET LOGGED, or set the parameter unlogged-tables=discard"
        )
    }))
}
