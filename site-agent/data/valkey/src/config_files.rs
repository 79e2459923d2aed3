//! Finds the lines that would harm the server at its next start.
//!
//! No start option can bring a renamed command back, so that line itself must go.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result, bail};

use crate::settings::{Settings, find_directive, find_renamed_command};

const DISABLED_MARK: &str = "# disabled by Tierce: ";

/// The main file, and all that it includes.
#[derive(Default)]
pub(crate) struct ConfigFiles {
    /// By canonical path.
    texts: BTreeMap<PathBuf, String>,
    pub(crate) enables_aof: bool,
    /// Empty for the standard output.
    pub(crate) log_file: String,
    pub(crate) omits_notices: bool,
}

impl ConfigFiles {
    /// Skips an unreadable file, which the server reports itself.
    pub(crate) async fn read(settings: &Settings) -> Result<Self> {
        let (path, directory) = (settings.config_file.clone(), settings.directory.clone());
        blocking(move || {
            let mut files = Self::default();
            files.include(&path, &directory);
            Ok(files)
        })
        .await
    }

    /// Follows the server's order, because the last line for a setting wins.
    fn include(&mut self, path: &Path, directory: &Path) -> Option<()> {
        let path = path.canonicalize().ok().filter(|path| !self.texts.contains_key(path))?;
        let text = fs::read_to_string(&path).ok()?;
        self.texts.insert(path, text.clone());
        for line in text.lines() {
            let value = |name| Some(find_directive(line, &[name])?.trim_matches(['"', '\'']));
            if let Some(value) = value("appendonly") {
                self.enables_aof = value.eq_ignore_ascii_case("yes");
            } else if let Some(name) = value("logfile") {
                name.clone_into(&mut self.log_file);
            } else if let Some(level) = value("loglevel") {
                self.omits_notices = matches!(&*level.to_lowercase(), "warning" | "nothing");
            } else if let Some(name) = value("include")
                && let Ok(paths) = glob::glob(&directory.join(name).to_string_lossy())
            {
                for path in paths.flatten() {
                    self.include(&path, directory);
                }
            }
        }
        Some(())
    }

    pub(crate) fn ensure_no_renamed_command(&self) -> Result<()> {
        for (path, text) in &self.texts {
            if let Some(name) = find_renamed_command(text) {
                bail!("Tierce needs {name}; remove rename-command {name} from {}", path.display());
            }
        }
        Ok(())
    }

    /// The operator must learn that clients can use the command again.
    pub(crate) fn disabled_line_warning(&self) -> Option<String> {
        let (path, _) = self.texts.iter().find(|(_, text)| text.contains(DISABLED_MARK))?;
        Some(format!(
            "Tierce has disabled a rename-command; use ACL users, and delete that line of {}",
            path.display()
        ))
    }

    pub(crate) async fn disable_renames(&mut self) -> Result<()> {
        for (path, text) in &mut self.texts {
            let Some(name) = find_renamed_command(text) else { continue };
            let mark = |line| [find_renamed_command(line).map_or("", |_| DISABLED_MARK), line];
            *text = text.split_inclusive('\n').flat_map(mark).collect();
            let written = write_file(path, text.clone()).await;
            written.with_context(|| format!("cannot remove rename-command {name}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_in_the_order_of_includes_decides_on_the_aof() {
        let folder = tempfile::tempdir().unwrap();
        let main = folder.path().join("main.conf");
        fs::write(folder.path().join("common.conf"), "appendonly yes\ninclude main.conf").unwrap();
        for (text, expected) in [
            ("include common.conf\nappendonly no", false),
            ("appendonly no\ninclude c*.conf", true),
        ] {
            fs::write(&main, text).unwrap();
            let mut files = ConfigFiles::default();
            files.include(&main, folder.path());
            assert_eq!(files.enables_aof, expected, "{text}");
        }
    }
}
