//! Builds the text of a generated configuration file, line by line.

#[derive(Debug, Default)]
pub(super) struct ConfigWriter(String);

impl ConfigWriter {
    pub(super) fn push_line(&mut self, line: &str) {
        self.0.push_str(line);
        self.0.push('\n');
    }

    /// Does nothing at the start of the file or after another blank line.
    pub(super) fn push_blank_line(&mut self) {
        if !self.0.is_empty() && !self.0.ends_with("\n\n") {
            self.0.push('\n');
        }
    }

    pub(super) fn push_toml_key(&mut self, key: &str, value: impl Into<toml::Value>) {
        self.push_line(&format!("{key} = {}", value.into()));
    }

    /// The result ends with exactly one newline.
    pub(super) fn into_string(mut self) -> String {
        self.0.truncate(self.0.trim_end().len());
        self.0.push('\n');
        self.0
    }
}
