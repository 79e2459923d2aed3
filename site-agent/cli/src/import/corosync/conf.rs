//! Parses corosync.conf into a flat list of keys. Like corosync, it ignores extra text on lines
//! that open or close a section.

use crate::import::is_blank_or_comment;

#[derive(Clone, Debug)]
pub(super) struct KeyValueEntry {
    pub(super) line: usize,
    /// A dotted path, such as `nodelist.node`.
    pub(super) section_path: String,
    /// Distinguishes sections of the same name. Numbered from 1 in file order; 0 is the top level.
    pub(super) section_id: usize,
    pub(super) parent_section_id: usize,
    pub(super) key: String,
    pub(super) value: String,
}

pub(super) struct CorosyncConf {
    pub(super) entries: Vec<KeyValueEntry>,
}

#[derive(Debug)]
pub(super) struct ConfError {
    /// 1-based, or 0 if the error concerns the whole file.
    pub(super) line: usize,
    pub(super) message: String,
    pub(super) hint: String,
}

impl ConfError {
    pub(super) fn new(line: usize, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { line, message: message.into(), hint: hint.into() }
    }
}

impl CorosyncConf {
    pub(super) fn parse(text: &str) -> Result<Self, ConfError> {
        let mut entries = Vec::new();
        let (mut stack, mut section_count, mut last_line) = (Vec::<(String, usize)>::new(), 0, 0);
        for (line, text) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            last_line = line;
            let text = text.trim();
            if is_blank_or_comment(text) {
                continue;
            }
            if let Some((name, _)) = text.split_once('{') {
                section_count += 1;
                let name = name.trim_end_matches(|c: char| c == ':' || c.is_whitespace());
                stack.push((name.to_owned(), section_count));
            } else if let Some((key, value)) = text.split_once(':') {
                let names: Vec<&str> = stack.iter().map(|(name, _)| name.as_str()).collect();
                let section_id = |from_end: usize| {
                    stack.len().checked_sub(from_end).map_or(0, |index| stack[index].1)
                };
                entries.push(KeyValueEntry {
                    line,
                    section_path: names.join("."),
                    section_id: section_id(1),
                    parent_section_id: section_id(2),
                    key: key.trim().to_owned(),
                    value: value.trim().to_owned(),
                });
            } else if text.contains('}') {
                if stack.pop().is_none() {
                    return Err(ConfError::new(line, "no section is open", "remove the }"));
                }
            } else {
                let message = format!("{text:?} is neither a section nor a key");
                return Err(ConfError::new(line, message, "write NAME { or KEY: VALUE"));
            }
        }
        if let Some((name, _)) = stack.last() {
            let message = format!("the section `{name}` is not closed");
            return Err(ConfError::new(last_line, message, "close it with }"));
        }
        Ok(Self { entries })
    }

    /// The last occurrence of the key wins.
    pub(super) fn get(&self, section: &str, key: &str) -> Option<&str> {
        let found = self.entries.iter().rfind(|e| e.section_path == section && e.key == key);
        found.map(|e| e.value.as_str())
    }

    /// Returns one list per occurrence of `section`. No list is empty.
    pub(super) fn entries_by_section(&self, section: &str) -> Vec<Vec<&KeyValueEntry>> {
        let mut sections: Vec<Vec<&KeyValueEntry>> = Vec::new();
        for entry in self.entries.iter().filter(|e| e.section_path == section) {
            match sections.last_mut().filter(|group| group[0].section_id == entry.section_id) {
                Some(group) => group.push(entry),
                None => sections.push(vec![entry]),
            }
        }
        sections
    }

    /// Any value other than "0" counts as set.
    pub(super) fn is_quorum_option_set(&self, key: &str) -> bool {
        self.get("quorum", key).is_some_and(|value| value != "0")
    }
}
