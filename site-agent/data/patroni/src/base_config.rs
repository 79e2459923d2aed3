//! Restores a lost `postgresql.base.conf`.
//!
//! Patroni would rename its own `postgresql.conf` to that name. The file then includes itself, so
//! the server cannot start, and its `primary_conninfo` outlasts each change of the upstream.

use std::io::ErrorKind;

use tierce_driver_api::Result;
use tierce_driver_api::tools::{sibling, write_file};
use tokio::fs;

use crate::Patroni;
use crate::config::{BASE_CONFIG_FILE, PatroniConfig};

/// Recognizes the line by which Patroni's `postgresql.conf` includes the base file.
fn includes_base_file(text: &[u8]) -> bool {
    let include = format!("include '{BASE_CONFIG_FILE}'");
    text.split(|byte| *byte == b'\n').any(|line| line == include.as_bytes())
}

impl Patroni {
    /// Uses the copy that Patroni saves at each start. Does nothing without a usable one.
    pub(crate) async fn restore_base_config(&self) -> Result<()> {
        let main_file =
            PatroniConfig::load(self.config_file())?.server_config_file(&self.server().directory);
        let base_file = main_file.with_file_name(BASE_CONFIG_FILE);
        let is_lost = match fs::read(&base_file).await {
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            text => includes_base_file(&text?),
        };
        // With `custom_conf`, and before Patroni's first start, the file is rightly missing.
        if !is_lost || !includes_base_file(&fs::read(&main_file).await?) {
            return Ok(());
        }
        let backup_file = sibling(&self.server().directory.join(BASE_CONFIG_FILE), "backup");
        let backup = fs::read(&backup_file).await?;
        if !includes_base_file(&backup) {
            write_file(&base_file, backup).await?;
            self.notices
                .push(format!("restored {BASE_CONFIG_FILE} from {}", backup_file.display()));
        }
        Ok(())
    }
}
