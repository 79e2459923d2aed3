//! On-disk records of the resources that may be running on this machine, at every kind of site
//! (C8).
//!
//! There is one file per resource, and one per promotion under a ticket. The executor writes the
//! file before a start. At a site with a cluster, the cluster code writes the file earlier, and
//! keeps the tickets in it up to date. An unreadable file never means "not running".

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tierce_sys::fs::AtomicWrite;

use crate::settings::Settings;
use crate::spec::ResourceSpec;

/// Relative to `HA_RSCTMP`.
const RESOURCE_RECORD_DIR: &str = "tierce-records";

/// The lock is per process, because a frozen process that held a shared lock would block the
/// emergency stop.
static RECORD_UPDATE_LOCK: Mutex<()> = Mutex::new(());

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
    pub tickets: Vec<String>,
    /// If set, the resource needs `tickets` only to be promoted, not to run.
    pub promoted: bool,
    /// Set if the resource was started or observed running. Otherwise the resource has crashed, or
    /// the record was written in advance because the cluster may start the resource.
    pub active: bool,
    /// In a cluster, the resource with the highest number stops first.
    pub start_sequence: u64,
    pub stop_timeout: Duration,
    /// See [`ResourceSpec::declared_contained`].
    pub contained: Option<bool>,
}

impl ResourceRecord {
    pub fn new(spec: &ResourceSpec, tickets: Vec<String>) -> Self {
        Self {
            id: spec.id.clone(),
            agent: spec.agent.to_string(),
            params: spec.params.clone(),
            tickets,
            promoted: false,
            active: true,
            start_sequence: 0,
            stop_timeout: spec.timeouts.stop,
            contained: spec.declared_contained,
        }
    }

    pub fn has_ticket(&self, ticket: &str) -> bool {
        self.tickets.iter().any(|name| name == ticket)
    }

    /// Rebuilds the specification with which the resource was started.
    ///
    /// # Errors
    ///
    /// Fails if the resource id or the agent name is invalid.
    pub fn to_spec(&self) -> crate::Result<ResourceSpec> {
        let mut spec = ResourceSpec::new(&self.id, &self.agent)?;
        spec.params.clone_from(&self.params);
        spec.timeouts.stop = self.stop_timeout;
        spec.declared_contained = self.contained;
        Ok(spec)
    }
}

/// The resource of an unreadable record must be assumed to be running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot read {path}: {reason}; its resource may still run; stop that by hand, then delete \
     the file"
)]
pub struct UnreadableRecord {
    /// The record, or its directory.
    pub path: PathBuf,
    pub reason: String,
}

impl UnreadableRecord {
    pub(crate) fn new(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// The records of one executor. Records from an earlier boot are ignored.
#[derive(Clone, Debug)]
pub struct ResourceRecordStore {
    directory: PathBuf,
}

impl ResourceRecordStore {
    /// Performs no I/O: the first write creates the directory.
    pub fn new(settings: &Settings) -> Self {
        Self {
            directory: settings
                .agent_state_dir
                .join(RESOURCE_RECORD_DIR)
                .join(settings.node_name.replace('/', "%")),
        }
    }

    /// The file of a promotion gets the suffix `:promoted`. That cannot collide with another
    /// resource's file, because resource ids use a colon only before a clone instance number.
    pub fn path(&self, id: &str, promoted: bool) -> PathBuf {
        self.directory.join(format!("{id}{}", if promoted { ":promoted" } else { "" }))
    }

    /// Returns `None` if there is no record from the current boot.
    ///
    /// # Errors
    ///
    /// Fails if the file exists but cannot be read or parsed.
    pub fn get(
        &self,
        id: &str,
        promoted: bool,
    ) -> Result<Option<ResourceRecord>, UnreadableRecord> {
        read_record(&self.path(id, promoted))
    }

    /// Also checks the promotion record. An unreadable record counts as being under a ticket.
    pub fn is_under_ticket(&self, id: &str) -> bool {
        [true, false].into_iter().any(|promoted| match self.get(id, promoted) {
            Ok(record) => record.is_some_and(|record| !record.tickets.is_empty()),
            Err(_) => true,
        })
    }

    /// Returns the records in stop order. An unreadable record may belong to any ticket.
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
        // Names that end in `~` are temporary files of writes in progress.
        for entry in entries.iter().filter(|e| !e.file_name().as_encoded_bytes().ends_with(b"~")) {
            match read_record(&entry.path()) {
                Ok(record) => records.extend(record),
                Err(e) => errors.push(e),
            }
        }
        records.sort_by_key(|record| std::cmp::Reverse(record.start_sequence));
        (records, errors)
    }

    /// Replaces a record atomically.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the file cannot be written.
    pub fn insert(&self, record: &ResourceRecord) -> io::Result<()> {
        self.update(&record.id, record.promoted, |_| Some(record.clone()))
    }

    /// Puts a resource under the tickets of `record`. A running resource keeps the parameters of
    /// its start, and an existing record keeps its `active` flag.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the file cannot be written.
    pub fn assign_tickets(&self, record: &ResourceRecord) -> io::Result<()> {
        self.update(&record.id, record.promoted, |old| {
            let new = record.clone();
            Some(match old {
                Some(old) if old.active => ResourceRecord {
                    tickets: new.tickets,
                    start_sequence: new.start_sequence,
                    ..old
                },
                Some(_) => ResourceRecord { active: false, ..new },
                None => new,
            })
        })
    }

    /// Also removes an unreadable record. Errors are only logged, because a leftover just costs
    /// another stop.
    pub fn remove(&self, id: &str, promoted: bool) {
        if let Err(error) = self.update(id, promoted, |_| None) {
            tracing::warn!(%error, "cannot record that a resource has stopped");
        }
    }

    /// `change` receives `None` for a missing or unreadable record, and returns `None` to delete
    /// the record. A record without tickets is kept only if it is active and not a promotion.
    pub(crate) fn update(
        &self,
        id: &str,
        promoted: bool,
        change: impl FnOnce(Option<ResourceRecord>) -> Option<ResourceRecord>,
    ) -> io::Result<()> {
        let (_lock, path) = (RECORD_UPDATE_LOCK.lock(), self.path(id, promoted));
        let old = read_record(&path);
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
fn read_record(path: &Path) -> Result<Option<ResourceRecord>, UnreadableRecord> {
    let text = match fs::read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.map_err(|e| UnreadableRecord::new(path, e))?,
    };
    let (boot, json) = text.split_once('\n').unwrap_or_default();
    // Ignore a record from an earlier boot, because the directory may survive a reboot. The lengths
    // must match, because a missing or truncated boot id does not prove a reboot.
    let current = tierce_sys::boot_id().unwrap_or_default();
    if boot.len() == current.len() && boot != current {
        return Ok(None);
    }
    serde_json::from_str(json).map(Some).map_err(|e| UnreadableRecord::new(path, e))
}
