//! The records of what may run on this machine. An unreadable record never means "nothing runs".

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::spec::ResourceSpec;

/// A resource that may run on this machine, with all that another process needs to stop it. It is
/// written as JSON before the resource may start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceRecord {
    /// The resource's id, unique on this machine.
    pub id: String,
    /// The agent's full name, such as `ocf:heartbeat:IPaddr2`.
    pub agent: String,
    /// The parameters of the start. They may contain passwords.
    pub params: BTreeMap<String, String>,
    /// The tickets that it runs under.
    pub tickets: Vec<String>,
    /// The tickets cover its promotion, not its start.
    pub promoted: bool,
    /// It was started or seen running. Otherwise its cluster could start it here at any time.
    pub active: bool,
    /// The time for one stop action.
    pub stop_timeout: Duration,
    /// See [`ResourceSpec::contained`].
    pub contained: Option<bool>,
}

impl ResourceRecord {
    /// The record of a start of `spec` under `tickets`.
    pub fn new(spec: &ResourceSpec, tickets: Vec<String>) -> Self {
        Self {
            id: spec.id.clone(),
            agent: spec.agent.to_string(),
            params: spec.params.clone(),
            tickets,
            promoted: false,
            active: true,
            stop_timeout: spec.timeouts.stop,
            contained: spec.contained,
        }
    }

    /// The resource as it was started. Fails if its id or its agent's name is invalid.
    pub fn spec(&self) -> crate::Result<ResourceSpec> {
        let mut spec = ResourceSpec::new(&self.id, &self.agent)?;
        spec.params.clone_from(&self.params);
        spec.timeouts.stop = self.stop_timeout;
        spec.contained = self.contained;
        Ok(spec)
    }
}

/// A record of what runs on this machine cannot be read, so its resource may run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot read {path}: {reason}; its resource may still run; stop that by hand, then delete \
     the file"
)]
pub struct UnreadableRecord {
    /// The record, or its directory.
    pub path: PathBuf,
    /// The error of the system or of the parser.
    pub reason: String,
}

impl UnreadableRecord {
    /// Wraps an error of reading or parsing `path`.
    pub(crate) fn new(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Reads and parses the record at `path`. Returns `None` if it does not exist.
pub fn read<T>(
    path: &Path,
    parse: impl FnOnce(&str) -> io::Result<T>,
) -> Result<Option<T>, UnreadableRecord> {
    match fs::read_to_string(path).and_then(|text| parse(&text)) {
        Ok(record) => Ok(Some(record)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(UnreadableRecord::new(path, e)),
    }
}

/// Calls `read` for each file in `directory`, and returns the records and the errors. It skips
/// names that end in `~`, which are being written.
pub fn read_all<T>(
    directory: &Path,
    read: impl Fn(&Path) -> Result<Option<T>, UnreadableRecord>,
) -> (Vec<T>, Vec<UnreadableRecord>) {
    let (mut records, mut errors) = (Vec::new(), Vec::new());
    let listing = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = listing.unwrap_or_else(|e| {
        if e.kind() != io::ErrorKind::NotFound {
            errors.push(UnreadableRecord::new(directory, e));
        }
        Vec::new()
    });
    for entry in entries.iter().filter(|e| !e.file_name().as_encoded_bytes().ends_with(b"~")) {
        match read(&entry.path()) {
            Ok(record) => records.extend(record),
            Err(e) => errors.push(e),
        }
    }
    (records, errors)
}
