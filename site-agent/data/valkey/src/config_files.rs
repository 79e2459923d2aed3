//! Finds the lines that would harm the server at its next start.
//!
//! No start option can bring a renamed command back, so that line itself must go.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result, bail};

use crate::settings::{Settings, find_directive, find_renamed_command};

const DISABLED_MARK: &str = "# disabled by Tierce: ";

/// The text of the main file and of all that it includes, by canonical path.
pub(crate) struct ConfigFiles(BTreeMap<PathBuf, String>);

impl ConfigFiles {
    /// Skips an unreadable file, which the server reports itself.
    pub(crate) async fn read(settings: &Settings) -> Result<Self> {
        let mut pending = vec![settings.config_file.clone()];
        let directory = settings.directory.clone();
        blocking(move || {
            let mut files = BTreeMap::new();
            while let Some(path) = pending.pop() {
                if let Ok(path) = path.canonicalize()
                    && !files.contains_key(&path)
                    && let Ok(text) = fs::read_to_string(&path)
                {
                    for name in text.lines().filter_map(|line| find_directive(line, &["include"])) {
                        let pattern = directory.join(name.trim_matches(['"', '\'']));
                        if let Ok(paths) = glob::glob(&pattern.to_string_lossy()) {
                            pending.extend(paths.flatten());
                        }
                    }
                    files.insert(path, text);
                }
            }
            Ok(Self(files))
        })
        .await
    }

    pub(crate) fn ensure_no_renamed_command(&self) -> Result<()> {
        for (path, text) in &self.0 {
            if let Some(name) = find_renamed_command(text) {
                bail!("Tierce needs {name}; remove rename-command {name} from {}", path.display());
            }
        }
        Ok(())
    }

    pub(crate) fn enables_aof(&self) -> bool {
        let mut values = self.0.values().filter_map(|text| find_directive(text, &["appendonly"]));
        values.any(|value| value.trim_matches(['"', '\'']).eq_ignore_ascii_case("yes"))
    }

    /// The operator must learn that clients can use the command again.
    pub(crate) fn disabled_line_warning(&self) -> Option<String> {
        let (path, _) = self.0.iter().find(|(_, text)| text.contains(DISABLED_MARK))?;
        Some(format!(
            "Tierce has disabled a rename-command; use ACL users, and delete that line of {}",
            path.display()
        ))
    }

    pub(crate) async fn disable_renames(&mut self) -> Result<()> {
        for (path, text) in &mut self.0 {
            let Some(name) = find_renamed_command(text) else { continue };
            let mark = |line| [find_renamed_command(line).map_or("", |_| DISABLED_MARK), line];
            *text = text.split_inclusive('\n').flat_map(mark).collect();
            let written = write_file(path, text.clone()).await;
            written.with_context(|| format!("cannot remove rename-command {name}"))?;
        }
        Ok(())
    }
}
