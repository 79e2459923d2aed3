//! Restricts root before a starting server admits clients.
//!
//! A former primary and a new seed have a root with `READ_ONLY ADMIN`. The driver's first login
//! would come too late for a client that keeps reconnecting.

use std::fs;

use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result};

use crate::Mariadb;
use crate::read_only_admins::restrict_root_statement;

/// In the data directory, where the server resolves a relative path.
pub(crate) const INIT_FILE: &str = "tierce.init";

impl Mariadb {
    /// The option replaces the `init_file` of the option files, so this appends that file's text.
    pub(crate) async fn write_init_file(&self) -> Result<()> {
        let directory = self.settings.directory.clone();
        let replaced = self.cached_options.borrow().options.get("init_file").map(str::to_owned);
        // The server ends a statement at a semicolon that ends a line.
        let statement = restrict_root_statement(&self.settings.user).replace('\n', " ");
        let mut content = format!(
            "set sql_log_bin = 0, tx_read_only = 0;\n{statement};\n\
            set sql_log_bin = 1, tx_read_only = 1;\n"
        )
        .into_bytes();
        let path = directory.join(INIT_FILE);
        let current = path.clone();
        let (appended, current) = blocking(move || {
            let appended = replaced.filter(|file| !file.is_empty());
            Ok((appended.map(|file| fs::read(directory.join(file))), fs::read(current).ok()))
        })
        .await?;
        let appended = appended.transpose();
        content.extend(appended.iter().flatten().flatten());
        if current.as_ref() != Some(&content) {
            write_file(&path, content).await?;
        }
        appended.map(drop).context("cannot read its init_file")
    }
}
