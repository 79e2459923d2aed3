//! Keeps Tierce's settings in files, so that they apply whoever starts the server (O6).
//!
//! `postgresql.conf` includes `postgresql.tierce.conf`, which includes two files below `/run`. Only
//! one of them has the upstream and the standby, so no backup has these names (O4).

use std::path::{Path, PathBuf};

use tierce_driver_api::Result;
use tierce_sys::fs::AtomicWrite;

use crate::Postgresql;
use crate::conf_file::{self, AUTO_CONF, Configuration, format_line};
use crate::control::Limits;
use crate::session::Session;

const HEADER: &str = "# Tierce writes this file, and undoes changes to it.\n";
const HELD_MARK: &str = "# only for this start, by Tierce";

const FIXED_SETTINGS: [(&str, &str); 10] = [
    ("hot_standby", "on"),
    ("wal_log_hints", "on"),
    ("wal_retrieve_retry_interval", "1s"),
    ("wal_receiver_timeout", "5s"),
    ("recovery_init_sync_method", "syncfs"),
    ("recovery_target_timeline", "latest"),
    // A failover would wait for the whole delay.
    ("recovery_min_apply_delay", "0"),
    ("primary_conninfo", ""),
    ("primary_slot_name", ""),
    // An archive would feed a detached standby, and lead it onto the timeline of a test restore.
    ("restore_command", ""),
];

/// Without it, commits would wait for a lost standby for ever. Versions before 17 reject it.
const ALLOW_ALTER_SYSTEM: &str = "allow_alter_system";

pub(crate) const SYNCHRONOUS_STANDBYS: &str = "synchronous_standby_names";

pub(crate) const RECOVERY_TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];

/// The settings with which a standby would promote itself. Version 16 has removed the trigger file.
fn promotion_triggers(has_trigger_file: bool) -> impl Iterator<Item = &'static str> {
    RECOVERY_TARGETS.into_iter().chain(has_trigger_file.then_some("promote_trigger_file"))
}

/// PostgreSQL refuses even an empty target while another is set, and it skips an overridden line
/// only if the names have the same case. So the operator's target is cleared first.
pub(crate) fn format_cleared_triggers(operator: &Configuration, has_trigger_file: bool) -> String {
    let mut names: Vec<_> = promotion_triggers(has_trigger_file).collect();
    names.sort_by_key(|name| operator.get(name).is_none_or(str::is_empty));
    names.into_iter().map(|name| format_line(name, "")).collect()
}

pub(crate) const FALLBACK_FILE: &str = "fallback.tierce.conf";

/// Returns true if the operator's standby names follow Tierce's files, so that
/// `ALTER SYSTEM RESET ALL` would uncover them instead of the fallback.
pub(crate) fn is_fallback_overridden(all: &Configuration) -> bool {
    all.0
        .iter()
        .rev()
        .take_while(|entry| !entry.file.to_string_lossy().ends_with(".tierce.conf"))
        .any(|entry| entry.name == SYNCHRONOUS_STANDBYS && !entry.file.ends_with(AUTO_CONF))
}

/// Returns true if the file has changed. The write needs no disk and no other thread, so a
/// cancelled action cannot overwrite what a later one has set.
pub(crate) fn write_runtime_file(file: &Path, text: &str) -> Result<bool> {
    let differs = !std::fs::read_to_string(file).is_ok_and(|old| old == text);
    if differs {
        AtomicWrite::volatile().write(file, text)?;
    }
    Ok(differs)
}

impl Postgresql {
    fn has_trigger_file(&self) -> bool {
        self.server.version().is_some_and(|version| version < 16)
    }

    fn owned_names(&self) -> impl Iterator<Item = &'static str> {
        let fixed = FIXED_SETTINGS.into_iter().map(|(name, _)| name);
        fixed.chain(["wal_keep_size"]).chain(promotion_triggers(self.has_trigger_file()))
    }

    pub(crate) async fn upstream_file(&self) -> Result<PathBuf> {
        Ok(self.server.helper.runtime_dir().await?.join("upstream.tierce.conf"))
    }

    /// Returns true if the file has changed.
    pub(crate) async fn write_upstream_file(&self, text: &str) -> Result<bool> {
        write_runtime_file(&self.upstream_file().await?, text)
    }

    fn settings_file(&self) -> PathBuf {
        self.params.config_file.with_extension("tierce.conf")
    }

    /// The configuration without Tierce's own files.
    pub(crate) fn operator_configuration(&self) -> Result<Configuration> {
        let mut all = Configuration::read(&self.params.config_file, &self.server.directory)?;
        all.0.retain(|entry| !entry.file.to_string_lossy().ends_with(".tierce.conf"));
        Ok(all)
    }

    /// Writes Tierce's file, and sees to it that nothing overrides it. `session` is `None` if the
    /// server is stopped, which then forgets its upstream.
    pub(crate) async fn install_settings(&self, session: Option<&Session>) -> Result<()> {
        let own_files = [self.settings_file(), self.upstream_file().await?];
        if session.is_none() || !own_files[1].exists() {
            // The server would log each look for a missing file.
            self.write_upstream_file("").await?;
        }
        let fallback_file = own_files[1].with_file_name(FALLBACK_FILE);
        if !fallback_file.exists() {
            write_runtime_file(&fallback_file, "")?;
        }
        let mut text = HEADER.to_owned();
        text.extend(FIXED_SETTINGS.map(|(name, value)| format_line(name, value)));
        let mut operator = self.operator_configuration()?;
        operator.0.retain(|entry| !entry.file.ends_with(AUTO_CONF));
        text += &format_cleared_triggers(&operator, self.has_trigger_file());
        text += &format_line("wal_keep_size", &format!("{}MB", self.params.wal_keep_bytes >> 20));
        let alter_system = (self.server.version() >= Some(17)).then_some(ALLOW_ALTER_SYSTEM);
        text.extend(alter_system.map(|name| format_line(name, "on")));
        text += &format_line("include_if_exists", &fallback_file.to_string_lossy());
        text += &format_line("include_if_exists", &own_files[1].to_string_lossy());
        let mut has_changed = conf_file::edit(&own_files[0], |_| text.into_bytes()).await?;

        let all = Configuration::read(&self.params.config_file, &self.server.directory)?;
        let is_own = |name| all.entry(name).is_some_and(|entry| own_files.contains(&entry.file));
        if !self.owned_names().chain(alter_system).all(is_own) || is_fallback_overridden(&all) {
            self.remove_overrides(&all, session).await?;
            has_changed = true;
        }
        if let Some(session) = session.filter(|_| has_changed) {
            session.execute("select pg_reload_conf()").await?;
        }
        Ok(())
    }

    async fn remove_overrides(&self, all: &Configuration, session: Option<&Session>) -> Result<()> {
        let auto_conf = self.server.directory.join(AUTO_CONF);
        let altered = |name: &str| all.entry(name).filter(|entry| entry.file == auto_conf);
        let settings_file = self.settings_file();
        let file_name = settings_file.file_name().unwrap_or_default().to_string_lossy();
        let include = format_line("include_if_exists", &file_name);
        // The driver still uses the operator's command, so it only moves to the other file.
        let moved = altered("restore_command").map(|entry| format_line(&entry.name, &entry.value));
        conf_file::edit(&self.params.config_file, |text| {
            let kept = conf_file::without(text, |_, line| line == include);
            [&kept, moved.unwrap_or_default().as_bytes(), include.as_bytes()].concat()
        })
        .await?;
        if altered(ALLOW_ALTER_SYSTEM).is_some() {
            // `ALTER SYSTEM` cannot reset this one.
            let is_ban = |name: &str, _: &str| name == ALLOW_ALTER_SYSTEM;
            conf_file::edit(&auto_conf, |text| conf_file::without(text, is_ban)).await?;
        }
        let Some(session) = session else {
            let is_owned = |name: &str, _: &str| self.owned_names().any(|owned| owned == name);
            conf_file::edit(&auto_conf, |text| conf_file::without(text, is_owned)).await?;
            return Ok(());
        };
        for name in self.owned_names().filter(|name| altered(name).is_some()) {
            session.execute(&format!("alter system reset {name}")).await?;
        }
        Ok(())
    }

    /// Overrides the configured limits, until a call with none.
    pub(crate) async fn hold_limits(&self, limits: &Limits) -> Result<()> {
        conf_file::edit(&self.server.directory.join(AUTO_CONF), |text| {
            let mut text = conf_file::without(text, |_, line| line.contains(HELD_MARK));
            for (name, value) in limits {
                text.extend(format!("{name} = {value} {HELD_MARK}\n").bytes());
            }
            text
        })
        .await
        .map(drop)
    }
}
