//! The parts of the audit trail that the agent, the node process and the command share: the
//! identity of a client, and the directory in which records wait for the ledger.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::unistd::{User, geteuid, gethostname};
use tierce_api::control::{Actor, Caller, ChangeRecord};
use tierce_sys::clock::unix_time;
use tierce_sys::fs::AtomicWrite;
use tierce_sys::task::spawn_blocking;
use tokio::net::unix::UCred;
use tokio::time::timeout;

/// A client puts the reason for its command into this environment variable.
pub const NOTE_VARIABLE: &str = "TIERCE_NOTE";
/// Beyond this number, a record goes only into the log.
const MAX_SPOOLED_RECORDS: usize = 1_000;
/// A directory service that hangs must not hold up an operator's command.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ENVIRONMENT_BYTES: u64 = 256 * 1024;

/// Returns an actor of this machine that has no user id, such as a signal.
pub fn anonymous_actor(description: &str) -> Actor {
    let machine = gethostname().unwrap_or_default().to_string_lossy().into_owned();
    Actor { user: description.to_owned(), machine, ..Actor::default() }
}

/// Identifies a client that is still connected. The user ids come from the kernel. If the lookups
/// take more than a second, the result has only those numbers.
pub async fn identify_caller(peer: UCred) -> Caller {
    // A client in another PID namespace has the process id 0, which `/proc` does not list.
    let process = PathBuf::from(format!("/proc/{}", peer.pid().unwrap_or(0)));
    let numeric = numeric_caller(&process, peer.uid());
    let caller = numeric.clone();
    let lookup = spawn_blocking(move || add_names_and_note(caller, &process));
    timeout(LOOKUP_TIMEOUT, lookup).await.ok().and_then(Result::ok).unwrap_or(numeric)
}

/// Identifies the user of a command that makes its change without a daemon.
pub fn identify_this_process() -> Caller {
    let process = Path::new("/proc/self");
    add_names_and_note(numeric_caller(process, geteuid().as_raw()), process)
}

fn numeric_caller(process: &Path, uid: u32) -> Caller {
    let login_uid = fs::read_to_string(process.join("loginuid")).ok();
    let login_uid = login_uid.and_then(|text| text.parse().ok()).filter(|uid| *uid != u32::MAX);
    let user = login_uid.unwrap_or(uid).to_string();
    Caller {
        actor: Actor { uid: Some(uid), login_uid, ..anonymous_actor(&user) },
        note: String::new(),
    }
}

/// May wait for a directory service.
fn add_names_and_note(mut caller: Caller, process: &Path) -> Caller {
    let mut environment = Vec::new();
    if let Ok(file) = File::open(process.join("environ")) {
        let _ = file.take(MAX_ENVIRONMENT_BYTES).read_to_end(&mut environment);
    }
    let environment = String::from_utf8_lossy(&environment);
    let variable = |name: &str| {
        let mut entries = environment.split('\0');
        entries.find_map(|entry| Some(entry.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    caller.actor.claimed_user = variable("SUDO_USER");
    caller.note = variable(NOTE_VARIABLE).unwrap_or_default();
    if let Some(user_id) = caller.actor.login_uid.or(caller.actor.uid)
        && let Ok(Some(user)) = User::from_uid(user_id.into())
    {
        caller.actor.user = user.name;
    }
    caller
}

/// Returns a confirmed record of the present time, without site, ticket or changes.
pub fn new_record(Caller { actor, note }: Caller, action: String) -> ChangeRecord {
    let unix_ms = unix_time().as_millis() as u64;
    ChangeRecord { unix_ms, actor, action, note, is_confirmed: true, ..ChangeRecord::default() }
}

/// A directory with one file for each record that the ledger lacks. All methods wait for the disk.
#[derive(Clone, Debug)]
pub struct Spool(PathBuf);

impl Spool {
    pub fn in_dir(state_dir: &Path) -> Self {
        Self(state_dir.join("trail"))
    }

    /// Logs the record's actor and action if it cannot be stored.
    pub fn store(&self, record: &ChangeRecord) {
        if let Err(error) = self.try_store(record) {
            let (actor, action) = (&record.actor, &record.action);
            tracing::warn!(%actor, action, %error, "a change is missing from the history");
        }
    }

    /// # Errors
    ///
    /// Fails if too many records wait, or the file cannot be written.
    pub fn try_store(&self, record: &ChangeRecord) -> io::Result<()> {
        static SEQUENCE: AtomicU64 = AtomicU64::new(0);
        if self.list().len() >= MAX_SPOOLED_RECORDS {
            return Err(io::Error::other("too many records wait for the ledger"));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let sequence = SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let path = self.0.join(format!("{:015}-{sequence:09}.json", record.unix_ms));
        AtomicWrite::durable().write(&path, serde_json::to_vec(record)?)
    }

    /// Returns the files of the records, oldest first.
    pub fn list(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let is_record = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == "json");
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).filter(is_record).collect();
        paths.sort();
        paths
    }
}
