//! The file `guard`, from which a new guard learns the tickets of a dead one.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_sys::fs::AtomicWrite;

use crate::{Error, RUNTIME_DIRECTORY, Registry, TicketDirectory, create_private_directory};

const FILE: &str = "guard";

/// All that a guard needs for a ticket, except its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The socket of the responsible guard.
    pub socket: PathBuf,
    /// The ticket's number at that guard.
    pub ticket: u32,
    /// The term of the grant.
    pub term: u64,
    /// W, in whole milliseconds.
    pub margin: Duration,
    /// B, in whole milliseconds.
    pub budget: Duration,
    /// An absolute path and its arguments.
    pub stop_command: Vec<String>,
}

impl Registration {
    /// Replaces the ticket's registration. Without root it does nothing.
    pub fn save(&self, directory: TicketDirectory) -> Result<(), Error> {
        if !Registry::is_available() {
            return Ok(());
        }
        let Self { socket, ticket, term, margin, budget, stop_command } = self;
        let (socket, command) = (socket.display(), stop_command.join("\0"));
        let (margin, budget) = (margin.as_millis(), budget.as_millis());
        let text = format!("{socket}\0{ticket}\0{term}\0{margin}\0{budget}\0{command}");
        let path = directory.path().join(FILE);
        create_private_directory(&directory.path())?;
        AtomicWrite::volatile().write(&path, text).map_err(Error::at(&path))
    }

    /// Whether a guard should watch the ticket. Its lease must then be readable.
    pub fn exists(directory: TicketDirectory) -> bool {
        directory.path().join(FILE).exists()
    }

    /// Call it after the proof of the ticket's stop.
    pub fn remove(directory: TicketDirectory) {
        let _ = fs::remove_file(directory.path().join(FILE)); // it is usually gone already
    }

    /// The readable registrations for the guard at `socket`.
    pub fn list(socket: &Path) -> Vec<(TicketDirectory, Self)> {
        let tickets = |(owner, path): (u64, PathBuf)| {
            subdirectories(&path).map(move |(ticket, _)| TicketDirectory { owner, ticket })
        };
        let directories = subdirectories(Path::new(RUNTIME_DIRECTORY)).flat_map(tickets);
        let all = directories.filter_map(|directory| Some((directory, Self::load(directory)?)));
        all.filter(|(_, registration)| registration.socket == socket).collect()
    }

    fn load(directory: TicketDirectory) -> Option<Self> {
        let text = fs::read_to_string(directory.path().join(FILE)).ok()?;
        let mut fields = text.split('\0');
        Some(Self {
            socket: fields.next()?.into(),
            ticket: fields.next()?.parse().ok()?,
            term: fields.next()?.parse().ok()?,
            margin: Duration::from_millis(fields.next()?.parse().ok()?),
            budget: Duration::from_millis(fields.next()?.parse().ok()?),
            stop_command: fields.map(str::to_owned).collect(),
        })
    }
}

/// The entries whose name is a hash.
fn subdirectories(path: &Path) -> impl Iterator<Item = (u64, PathBuf)> + use<> {
    fs::read_dir(path).into_iter().flatten().flatten().filter_map(|entry| {
        Some((u64::from_str_radix(entry.file_name().to_str()?, 16).ok()?, entry.path()))
    })
}
