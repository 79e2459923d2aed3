//! The record of what may run on this machine, at every kind of site (C8).
//!
//! It has one file for each resource, and one for each promotion under a ticket. The executor
//! writes it before a start. A cluster writes it earlier, and keeps its tickets up to date.
//! An unreadable file never means "nothing runs".

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tierce_sys::fs::AtomicWrite;

use crate::settings::Settings;
use crate::spec::ResourceSpec;

/// Beneath the folder for the agents' state.
const FOLDER: &str = "tierce-records";

/// Processes share no lock, because a frozen one would block the emergency stop with it.
static UPDATES: Mutex<()> = Mutex::new(());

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
    /// It was started or seen running. Otherwise it has crashed, or its cluster may start it.
    pub active: bool,
    /// In a cluster, the resource with the highest number stops first.
    pub sequence: u64,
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
            sequence: 0,
            stop_timeout: spec.timeouts.stop,
            contained: spec.contained,
        }
    }

    /// Whether it must end with this ticket.
    pub fn has_ticket(&self, ticket: &str) -> bool {
        self.tickets.iter().any(|own| own == ticket)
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

/// The records of one executor. They end with a reboot.
#[derive(Clone, Debug)]
pub struct Records {
    directory: PathBuf,
}

impl Records {
    /// It touches no file.
    pub fn new(settings: &Settings) -> Self {
        Self { directory: settings.rsctmp.join(FOLDER).join(settings.node.replace('/', "%")) }
    }

    /// The file of a resource, or of its promotion. No id has a letter after a colon.
    pub fn path(&self, id: &str, promoted: bool) -> PathBuf {
        self.directory.join(format!("{id}{}", if promoted { ":promoted" } else { "" }))
    }

    /// The record of a resource, or of its promotion.
    pub fn get(
        &self,
        id: &str,
        promoted: bool,
    ) -> Result<Option<ResourceRecord>, UnreadableRecord> {
        read(&self.path(id, promoted))
    }

    /// Whether the resource or its promotion may run under a ticket.
    pub fn is_under_ticket(&self, id: &str) -> bool {
        [true, false].into_iter().any(|promoted| match self.get(id, promoted) {
            Ok(record) => record.is_some_and(|record| !record.tickets.is_empty()),
            Err(_) => true,
        })
    }

    /// All records in the order of their stops. An unreadable one may belong to any ticket.
    pub fn list(&self) -> (Vec<ResourceRecord>, Vec<UnreadableRecord>) {
        let (mut records, mut errors) = (Vec::<ResourceRecord>::new(), Vec::new());
        let listing =
            fs::read_dir(&self.directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = listing.unwrap_or_else(|e| {
            if e.kind() != io::ErrorKind::NotFound {
                errors.push(UnreadableRecord::new(&self.directory, e));
            }
            Vec::new()
        });
        // The other files are being written.
        for entry in entries.iter().filter(|e| !e.file_name().as_encoded_bytes().ends_with(b"~")) {
            match read(&entry.path()) {
                Ok(record) => records.extend(record),
                Err(e) => errors.push(e),
            }
        }
        records.sort_by_key(|record| std::cmp::Reverse(record.sequence));
        (records, errors)
    }

    /// Replaces a record atomically.
    pub fn insert(&self, record: &ResourceRecord) -> io::Result<()> {
        self.update(&record.id, record.promoted, |_| Some(record.clone()))
    }

    /// Puts a resource under the tickets of `record`. One that runs keeps the parameters of its
    /// start, and an existing record keeps its `active`.
    pub fn assign(&self, record: &ResourceRecord) -> io::Result<()> {
        self.update(&record.id, record.promoted, |old| {
            let new = record.clone();
            Some(match old {
                Some(old) if old.active => {
                    ResourceRecord { tickets: new.tickets, sequence: new.sequence, ..old }
                }
                Some(_) => ResourceRecord { active: false, ..new },
                None => new,
            })
        })
    }

    /// Removes a record, also an unreadable one. One that stays costs only another stop.
    pub fn remove(&self, id: &str, promoted: bool) {
        if let Err(error) = self.update(id, promoted, |_| None) {
            tracing::warn!(%error, "cannot record that a resource has ended");
        }
    }

    /// `change` gets `None` for a missing or an unreadable record. Without a ticket, only an active
    /// resource keeps a record.
    pub(crate) fn update(
        &self,
        id: &str,
        promoted: bool,
        change: impl FnOnce(Option<ResourceRecord>) -> Option<ResourceRecord>,
    ) -> io::Result<()> {
        let (_lock, path) = (UPDATES.lock(), self.path(id, promoted));
        let old = read(&path);
        let new = change(old.clone().ok().flatten())
            .filter(|new| !new.tickets.is_empty() || new.active && !promoted);
        let result = match &new {
            _ if old.as_ref() == Ok(&new) => Ok(()),
            None => fs::remove_file(&path),
            Some(record) => fs::create_dir_all(&self.directory).and_then(|()| {
                let boot = tierce_sys::boot_id().unwrap_or_default();
                let text = format!("{boot}\n{}", serde_json::to_string(record)?);
                AtomicWrite::volatile().write(&path, text)
            }),
        };
        result.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
    }
}

/// Returns `None` if there is no record of this boot.
fn read(path: &Path) -> Result<Option<ResourceRecord>, UnreadableRecord> {
    let text = match fs::read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.map_err(|e| UnreadableRecord::new(path, e))?,
    };
    let (boot, json) = text.split_once('\n').unwrap_or_default();
    // The folder may survive a reboot. An id that is missing or cut short does not prove one.
    let current = tierce_sys::boot_id().unwrap_or_default();
    if boot.len() == current.len() && boot != current {
        return Ok(None);
    }
    serde_json::from_str(json).map(Some).map_err(|e| UnreadableRecord::new(path, e))
}
