//! Lets the driver log in although `pg_hba.conf` no longer admits it.
//!
//! Without a session, Tierce can neither promote a server nor drop its lost standby. A lasting rule
//! would lock out those who log in to the same role with a password. So a copy of the file with one
//! more rule stands in for it during one login. The driver's user owns the server's files anyway.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_driver_api::tools::{run, sibling, wait_until, write_file};
use tierce_driver_api::{Context as _, Error, Result, bail, ensure};
use tierce_sys::fs::{AtomicWrite, rename_durably, sync_dir};

const RULE_COMMENT: &str = " # Tierce adds this line for one login\n";
/// For the turn of another login, and then for the server's reload.
const WAIT_LIMIT: Duration = Duration::from_secs(2);
/// Each attempt reloads the server twice, and a role without `LOGIN` fails them all.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The server refuses the driver's user, or asks it for a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AccessDenied(pub(crate) String);

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct HbaBypass {
    last_failure: Arc<Mutex<Option<(Instant, String)>>>,
    is_needed: Arc<AtomicBool>,
}

impl HbaBypass {
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needed(&self, is_needed: bool) {
        self.is_needed.store(is_needed, Ordering::Relaxed);
    }

    /// Repeats `log_in` while a rule admits `user`. The outer error says why that does not help.
    pub(crate) async fn log_in<T>(
        &self,
        directory: &Path,
        postmaster: Pid,
        user: &str,
        log_in: impl AsyncFn() -> Result<T>,
    ) -> Result<Result<T>> {
        self.set_needed(true);
        let last_failure = || self.last_failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, cause)) = last_failure().as_ref().filter(|f| f.0.elapsed() < RETRY_DELAY) {
            bail!("{cause}");
        }
        let attempt = async {
            let _rule =
                TemporaryRule::add(find_hba_file(directory).await?, postmaster, user).await?;
            let mut outcome = None;
            let is_answered = async || {
                outcome = Some(log_in().await)
                    .filter(|result| !result.as_ref().is_err_and(Error::is::<AccessDenied>));
                Ok(outcome.is_some())
            };
            wait_until(WAIT_LIMIT, is_answered).await?;
            outcome.context("the server still refuses")
        };
        let result = attempt.await;
        *last_failure() = result.as_ref().err().map(|error| (Instant::now(), format!("{error:#}")));
        result
    }
}

/// Removes a rule that a killed driver has left, or that an editor or a backup has copied.
pub(crate) async fn remove_leftover(hba_file: &Path, postmaster: Pid) -> Result<()> {
    let path = hba_file.canonicalize()?;
    if without_rule(&fs::read(&path)?).is_some() {
        drop(TemporaryRule::lock(path, postmaster).await?);
    }
    Ok(())
}

/// Asks a second `postgres` with the running one's options, which may name any file.
async fn find_hba_file(directory: &Path) -> Result<PathBuf> {
    let options = fs::read(directory.join("postmaster.opts"))?;
    let mut parts = options.trim_ascii_end().split(|byte| *byte == b'"');
    let program = parts.next().unwrap_or_default().trim_ascii_end();
    let mut command = Command::new(OsStr::from_bytes(program));
    command.args(parts.step_by(2).map(OsStr::from_bytes)).args(["-C", "hba_file"]);
    let path = run(command.env("PGDATA", directory)).await?;
    Ok(Path::new(path.trim_end()).canonicalize()?)
}

/// Holds the file that is not in force.
fn spare_path(path: &Path) -> PathBuf {
    sibling(path, "tierce-spare")
}

/// Collects the edits that have collided with a temporary rule, oldest first.
pub(crate) fn conflict_path(path: &Path) -> PathBuf {
    sibling(path, "tierce-conflict")
}

/// The original keeps its owner and mode, and a crash leaves one of the two in force.
fn exchange_with_spare(path: &Path) -> Result<()> {
    Ok(renameat2(AT_FDCWD, path, AT_FDCWD, &spare_path(path), RenameFlags::RENAME_EXCHANGE)?)
}

/// Returns `None` if `text` has no temporary rule.
fn without_rule(text: &[u8]) -> Option<Vec<u8>> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let kept: Vec<u8> =
        lines.filter(|line| !line.ends_with(RULE_COMMENT.as_bytes())).flatten().copied().collect();
    (kept != text).then_some(kept)
}

/// Restores the file when it is dropped, so also if the login is cancelled.
struct TemporaryRule {
    path: PathBuf,
    postmaster: Pid,
    /// What the stand-in has below the rule. `None` unless this value has made the exchange.
    copied_text: Option<Vec<u8>>,
    /// The driver has several processes.
    _folder_lock: File,
}

impl TemporaryRule {
    async fn lock(path: PathBuf, postmaster: Pid) -> Result<Self> {
        let folder = File::open(path.parent().context("hba_file names no file")?)?;
        let is_locked = wait_until(WAIT_LIMIT, async || Ok(folder.try_lock().is_ok())).await?;
        ensure!(is_locked, "another login does not end");
        Ok(Self { path, postmaster, copied_text: None, _folder_lock: folder })
    }

    async fn add(path: PathBuf, postmaster: Pid, user: &str) -> Result<Self> {
        // The server ignores a file without rules. Ours would become its only one, and stay.
        let has_rule = |text: &[u8]| {
            let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_start);
            lines.any(|line| line.starts_with(b"local") || line.starts_with(b"host"))
        };
        let mut rule = Self::lock(path, postmaster).await?;
        rule.restore()?;
        let (text, spare) = (fs::read(&rule.path)?, spare_path(&rule.path));
        ensure!(has_rule(&text), "{} has no rules", rule.path.display());
        let line = format!("local all \"{user}\" peer{RULE_COMMENT}");
        write_file(&spare, [line.as_bytes(), &text].concat()).await?;
        fs::set_permissions(&spare, rule.path.metadata()?.permissions())?;
        exchange_with_spare(&rule.path)?;
        rule.copied_text = Some(text);
        kill(postmaster, Signal::SIGHUP)?;
        Ok(rule)
    }

    /// Somebody may have edited either file. If both have changed, the stand-in is kept beside the
    /// original.
    fn restore(&mut self) -> Result<()> {
        let (path, spare) = (&self.path, spare_path(&self.path));
        let replace = |text| AtomicWrite::durable().keep_permissions().write(path, text);
        match (without_rule(&fs::read(path)?), self.copied_text.take()) {
            (None, _) => {}
            (Some(text), None) => replace(text)?,
            (Some(_), Some(copied)) => {
                exchange_with_spare(path)?;
                sync_dir(path.parent().unwrap_or(path))?;
                match without_rule(&fs::read(&spare)?) {
                    Some(text) if text == copied => {}
                    Some(text) if fs::read(path)? == copied => replace(text)?,
                    _ => {
                        let conflict = conflict_path(path);
                        if conflict.try_exists()? {
                            let edits = [fs::read(&conflict)?, fs::read(&spare)?].join(&b'\n');
                            AtomicWrite::durable().keep_permissions().write(&conflict, edits)?;
                        } else {
                            rename_durably(&spare, &conflict)?;
                        }
                    }
                }
            }
        }
        if spare.try_exists()? {
            fs::remove_file(spare)?;
        }
        Ok(())
    }
}

impl Drop for TemporaryRule {
    fn drop(&mut self) {
        let _ = self.restore(); // `remove_leftover` repeats it
        let _ = kill(self.postmaster, Signal::SIGHUP); // the server may have ended
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    const ORIGINAL: &str = "local all all scram-sha-256";

    #[tokio::test]
    async fn file_is_restored_and_keeps_a_concurrent_edit() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pg_hba.conf");
        fs::write(&path, ORIGINAL).unwrap();
        let inode = path.metadata().unwrap().ino();
        let add_rule = || TemporaryRule::add(path.clone(), Pid::this(), "postgres");
        let _hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());

        let rule = add_rule().await.unwrap();
        assert!(fs::read_to_string(&path).unwrap().starts_with("local all \"postgres\" peer #"));
        drop(rule);
        assert_eq!(fs::read_to_string(&path).unwrap(), ORIGINAL);
        assert_eq!(path.metadata().unwrap().ino(), inode);

        let rule = add_rule().await.unwrap();
        fs::write(&path, fs::read_to_string(&path).unwrap() + " # edited").unwrap();
        drop(rule);
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{ORIGINAL} # edited"));
        assert!(!spare_path(&path).exists());

        let mut open_file = File::options().append(true).open(&path).unwrap();
        let rule = add_rule().await.unwrap();
        open_file.write_all(b" twice").unwrap();
        drop(rule);
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{ORIGINAL} # edited twice"));

        for edit in [" # first", " # second"] {
            let rule = add_rule().await.unwrap();
            open_file.write_all(b" again").unwrap();
            fs::write(&path, fs::read_to_string(&path).unwrap() + edit).unwrap();
            drop(rule);
        }
        let conflicts = fs::read_to_string(conflict_path(&path)).unwrap();
        assert!(conflicts.contains("first") && conflicts.contains("second"), "{conflicts}");

        fs::write(&path, "# local all all peer\n").unwrap();
        assert!(add_rule().await.is_err());
    }

    #[tokio::test]
    async fn rule_of_a_killed_driver_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pg_hba.conf");
        fs::write(&path, format!("local all postgres peer{RULE_COMMENT}{ORIGINAL}")).unwrap();
        fs::write(spare_path(&path), ORIGINAL).unwrap();
        let _hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
        remove_leftover(&path, Pid::this()).await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), ORIGINAL);
        assert!(!spare_path(&path).exists());
    }
}
