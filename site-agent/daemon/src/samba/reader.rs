//! Reads Samba's settings and databases directly from disk, because a standby site runs no CTDB.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_cluster::observation::samba::SambaPaths;
use tierce_sys::process::ProgramRunner;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::report::SambaReport;
use tokio::task::JoinHandle;

use super::{SambaReadError, TdbRecords, compute_digests};

const DIGEST_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// CTDB prepends a header to each value. It differs between nodes, so it is not compared.
const CTDB_HEADER_BYTES: usize = 24;

/// Reads in the background, because smb.conf may lie on a file system that hangs.
#[derive(Default)]
pub(crate) struct DigestReader {
    reports: BTreeMap<String, SambaReport>,
    read_task: Option<JoinHandle<BTreeMap<String, SambaReport>>>,
    read_started_at: Option<Instant>,
}

impl DigestReader {
    /// Returns the latest report of each ticket without waiting, and starts a new read if one is
    /// due.
    pub(crate) async fn poll_reports(
        &mut self,
        servers: &BTreeMap<String, SambaPaths>,
        data_dir: &Path,
    ) -> BTreeMap<String, SambaReport> {
        if let Some(finished) = self.read_task.take_if(|task| task.is_finished()) {
            self.reports = finished.await.unwrap_or_default();
        }
        let is_due = self.read_task.is_none()
            && self.read_started_at.is_none_or(|at| at.elapsed() >= DIGEST_REFRESH_INTERVAL);
        if is_due && !servers.is_empty() {
            let (servers, scratch_dir) = (servers.clone(), data_dir.join("samba"));
            let read = move |(ticket, server): (String, SambaPaths)| match read_digests(
                &server,
                &scratch_dir,
            ) {
                Ok(digests) => (ticket, SambaReport::Digests(digests)),
                Err(error) => (ticket, SambaReport::unreadable(&error.to_string())),
            };
            self.read_task = Some(spawn_blocking(|| servers.into_iter().map(read).collect()));
            self.read_started_at = Some(Instant::now());
        }
        self.reports.retain(|ticket, _| servers.contains_key(ticket));
        self.reports.clone()
    }
}

fn read_digests(server: &SambaPaths, scratch_dir: &Path) -> Result<Vec<u32>, SambaReadError> {
    // testparm gets a scratch state directory and no clustering, so that `include = registry` finds
    // an empty registry at every site, whether or not CTDB runs there.
    fs::create_dir_all(scratch_dir)
        .map_err(|source| SambaReadError::ScratchDir { path: scratch_dir.to_owned(), source })?;
    let state = format!("--option=state directory={}", scratch_dir.display());
    let settings =
        run_samba_tool("testparm", &["-s", "--option=clustering=no", &state], &server.smb_conf)?;
    let file = fs::read_to_string(server.config_dir.join("ctdb.conf")).unwrap_or_default();
    let mut pairs = file.lines().filter_map(|line| line.split_once('='));
    let dir = pairs.rfind(|(key, _)| key.trim() == "persistent database directory");
    let dir = Path::new(dir.map_or("/var/lib/ctdb/persistent", |(_, path)| path.trim()));
    compute_digests(&settings, |name| {
        let Some(file) = find_database_file(dir, name) else { return Ok(TdbRecords::new()) };
        let dump = run_samba_tool("tdbdump", &[], &file)?;
        parse_tdbdump(&dump)
            .ok_or_else(|| SambaReadError::UnknownFormat { database: name.to_owned() })
    })
}

/// CTDB appends the node number to a database's file name. If that number has changed, the newest
/// file wins.
fn find_database_file(dir: &Path, name: &str) -> Option<PathBuf> {
    let is_match = |file: &PathBuf| {
        let number = file.extension().and_then(OsStr::to_str).and_then(|n| n.parse::<u32>().ok());
        number.is_some() && file.file_stem() == Some(name.as_ref())
    };
    let paths = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    paths.filter(is_match).max_by_key(|file| file.metadata().and_then(|m| m.modified()).ok())
}

fn run_samba_tool(
    program: &'static str,
    args: &[&str],
    file: &Path,
) -> Result<String, SambaReadError> {
    let runner = ProgramRunner::new(Duration::from_secs(20));
    match runner.blocking_output(Command::new(program).args(args).arg(file)) {
        Ok(out) if out.status.success() => Ok(String::from_utf8_lossy(&out.stdout).into_owned()),
        Err(e) if e.kind() == ErrorKind::NotFound => Err(SambaReadError::NotInstalled(program)),
        _ => Err(SambaReadError::CommandFailed { program, file: file.to_owned() }),
    }
}

/// Skips deleted records and CTDB's internal ones. Returns `None` if the dump is malformed.
fn parse_tdbdump(dump: &str) -> Option<TdbRecords> {
    let bytes = |line: &str| {
        let mut pieces = line.split_once('"')?.1.strip_suffix('"')?.split('\\');
        let mut bytes = pieces.next()?.as_bytes().to_vec();
        for piece in pieces {
            let (hex, rest) = piece.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(hex, 16).ok()?);
            bytes.extend(rest.bytes());
        }
        Some(bytes)
    };
    let (mut lines, mut parsed) =
        (dump.lines().filter(|l| !matches!(*l, "{" | "}")), TdbRecords::new());
    while let Some(key) = lines.next() {
        let (key, value) = (bytes(key)?, bytes(lines.next()?)?);
        if value.len() > CTDB_HEADER_BYTES && !key.starts_with(b"__") {
            parsed.insert(key, value[CTDB_HEADER_BYTES..].to_vec());
        }
    }
    Some(parsed)
}
