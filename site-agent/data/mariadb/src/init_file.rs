//! Restricts root before a starting server admits clients.
//!
//! A former primary and a new seed have a root with `READ_ONLY ADMIN`. The driver's first login
//! would come too late for a client that keeps reconnecting.

use std::fs;
use std::path::PathBuf;

use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result, ensure};

use crate::Mariadb;
use crate::read_only_admins::restrict_root_statement;
use crate::settings::Settings;

/// In the data directory, where the server resolves a relative path.
pub(crate) const INIT_FILE: &str = "tierce.init";

impl Mariadb {
    /// The option replaces the `init_file` of the option files, so this appends that file's text.
    pub(crate) async fn write_init_file(&self) -> Result<()> {
        let Settings { directory, user, .. } = &self.settings;
        let path = directory.join(INIT_FILE);
        // The server ends a statement at a semicolon that ends a line.
        let statement = restrict_root_statement(user).replace('\n', " ");
        let own_text = format!(
            "set sql_mode = '', autocommit = 1, sql_log_bin = 0, tx_read_only = 0;\n{statement};\n\
            set sql_mode = default, autocommit = default, sql_log_bin = 1, tx_read_only = 1;\n"
        );
        let replaced = self.cached_options.borrow().options.get("init_file").map(str::to_owned);
        let appended =
            match replaced.filter(|file| !file.is_empty() && directory.join(file) != path) {
                Some(file) => read_regular_file(directory.join(file)).await,
                None => Ok(Vec::new()),
            };
        let content = [own_text.as_bytes(), appended.as_deref().unwrap_or_default()].concat();
        // After a failed read, the last copy still has the operator's statements.
        let is_usable = |current: Vec<u8>| {
            current == content || appended.is_err() && current.starts_with(own_text.as_bytes())
        };
        if !read_regular_file(path.clone()).await.is_ok_and(is_usable) {
            write_file(&path, content).await?;
        }
        appended.map(drop).context("cannot read its init_file; correct that option")
    }
}

/// A pipe would block the driver.
async fn read_regular_file(path: PathBuf) -> Result<Vec<u8>> {
    blocking(move || {
        ensure!(path.metadata()?.is_file(), "it is no regular file");
        Ok(fs::read(path)?)
    })
    .await
}
