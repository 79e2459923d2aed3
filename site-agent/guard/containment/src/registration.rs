//! The per-ticket `guard` file, from which a restarted guard recovers the tickets of its
//! predecessor.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_sys::fs::AtomicWrite;

use crate::{Error, RUNTIME_DIRECTORY, Registry, TicketDirectory, create_private_directory};

const REGISTRATION_FILE_NAME: &str = "guard";

/// Everything a guard needs to take over a ticket, except the lease, which is published separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardRegistration {
    pub guard_socket: PathBuf,
    /// The numeric id that identifies the ticket in the guard protocol.
    pub ticket_id: u32,
    pub term: u64,
    /// How long before the lease deadline the guard takes its last resort (W in
    /// docs/explanation/protocol.md). Stored in whole milliseconds.
    pub watchdog_margin: Duration,
    /// How long the ticket's services may take to stop (B in docs/explanation/protocol.md). Stored
    /// in whole milliseconds.
    pub stop_budget: Duration,
    /// An absolute path and its arguments.
    pub stop_command: Vec<String>,
}

impl GuardRegistration {
    /// Atomically replaces the ticket's registration. Does nothing without root.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the file cannot be written.
    pub fn save(&self, directory: TicketDirectory) -> Result<(), Error> {
        if !Registry::is_available() {
            return Ok(());
        }
        let Self {
            guard_socket: socket,
            ticket_id: ticket,
            term,
            watchdog_margin: margin,
            stop_budget: budget,
            stop_command,
        } = self;
        let (socket, command) = (socket.display(), stop_command.join("\0"));
        let (margin, budget) = (margin.as_millis(), budget.as_millis());
        let text = format!("{socket}\0{ticket}\0{term}\0{margin}\0{budget}\0{command}");
        let path = directory.path().join(REGISTRATION_FILE_NAME);
        create_private_directory(&directory.path())?;
        AtomicWrite::volatile().write(&path, text).map_err(Error::with_path(&path))
    }

    /// True from the time the ticket is armed until it is disarmed or its published lease is ended.
    /// The file outlives both the guard and the process that saved it.
    pub fn exists(directory: TicketDirectory) -> bool {
        directory.path().join(REGISTRATION_FILE_NAME).exists()
    }

    /// Call this only once the ticket's services are proven stopped, because a restarted guard will
    /// no longer know the ticket.
    pub fn remove(directory: TicketDirectory) {
        // Errors are ignored, because the file is usually gone already.
        let _ = fs::remove_file(directory.path().join(REGISTRATION_FILE_NAME));
    }

    /// Returns the registrations, of all agents and nodes on this machine, that name the guard at
    /// `socket`. Unreadable registrations are skipped.
    pub fn list_for_guard(socket: &Path) -> Vec<(TicketDirectory, Self)> {
        let tickets = |(owner, path): (u64, PathBuf)| {
            hash_named_entries(&path)
                .map(move |(ticket, _)| TicketDirectory { owner_hash: owner, ticket_hash: ticket })
        };
        let directories = hash_named_entries(Path::new(RUNTIME_DIRECTORY)).flat_map(tickets);
        let registrations =
            directories.filter_map(|directory| Some((directory, Self::load(directory)?)));
        registrations.filter(|(_, registration)| registration.guard_socket == socket).collect()
    }

    fn load(directory: TicketDirectory) -> Option<Self> {
        let text = fs::read_to_string(directory.path().join(REGISTRATION_FILE_NAME)).ok()?;
        let mut fields = text.split('\0');
        Some(Self {
            guard_socket: fields.next()?.into(),
            ticket_id: fields.next()?.parse().ok()?,
            term: fields.next()?.parse().ok()?,
            watchdog_margin: Duration::from_millis(fields.next()?.parse().ok()?),
            stop_budget: Duration::from_millis(fields.next()?.parse().ok()?),
            stop_command: fields.map(str::to_owned).collect(),
        })
    }
}

fn hash_named_entries(path: &Path) -> impl Iterator<Item = (u64, PathBuf)> + use<> {
    fs::read_dir(path).into_iter().flatten().flatten().filter_map(|entry| {
        Some((u64::from_str_radix(entry.file_name().to_str()?, 16).ok()?, entry.path()))
    })
}
