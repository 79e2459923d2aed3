//! Runs a store's tools, writes its files, and waits for it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
pub use tierce_driver_protocol::Account;
use tierce_sys::fs::AtomicWrite;
use tierce_sys::process::ProgramRunner;
use tokio::time::{Instant, sleep};

/// Runs a tool, and returns its standard output. Cancelling the future kills the tool.
///
/// # Errors
///
/// Fails with the tool's first error message unless it exits with 0.
pub async fn run(command: &mut Command) -> Result<String> {
    run_with_input(command, &[]).await
}

/// Like [`run`], with the tool's standard input.
///
/// # Errors
///
/// Fails with the tool's first error message unless it exits with 0.
pub async fn run_with_input(command: &mut Command, stdin: &[u8]) -> Result<String> {
    let name = command.get_program().display().to_string();
    let runner = ProgramRunner { stdin, ..ProgramRunner::foreground(Duration::MAX) };
    let output = runner.output(command).await.with_context(|| format!("cannot run {name}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    match first_error(&String::from_utf8_lossy(&output.stderr)).or_else(|| first_error(&stdout)) {
        Some(line) => bail!("{line}"),
        None => bail!("{name} has ended with {}", output.status),
    }
}

/// Returns the first line that mentions an error, or else the last one that has text.
pub fn first_error(output: &str) -> Option<&str> {
    let is_error = |line: &&str| ["error", "fatal"].iter().any(|w| line.to_lowercase().contains(w));
    output.lines().find(is_error).or_else(|| output.lines().rfind(|line| !line.trim().is_empty()))
}

/// Runs `work` on another thread. Use it for all that can hang on a frozen disk.
///
/// # Errors
///
/// Returns the error of `work`.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tierce_sys::task::spawn_blocking(work).await?
}

/// Replaces a file atomically and durably. It keeps its mode; a new file gets 0600.
///
/// # Errors
///
/// Fails if the file cannot be written. It then has its old content.
pub async fn write_file(path: &Path, content: impl Into<Vec<u8>>) -> Result<()> {
    let (path, content) = (path.to_owned(), content.into());
    blocking(move || {
        let write = AtomicWrite::durable();
        let write = if path.exists() { write.keep_permissions() } else { write };
        write.write(&path, content).with_context(|| path.display().to_string())
    })
    .await
}

/// Polls until `condition` holds, and returns false after `limit`. The pauses grow, because fast
/// polls take the processor from the server.
///
/// # Errors
///
/// Returns the first error of `condition`.
pub async fn wait_until(
    limit: Duration,
    mut condition: impl AsyncFnMut() -> Result<bool>,
) -> Result<bool> {
    let start = Instant::now();
    while !condition().await? {
        let Some(remaining) = limit.checked_sub(start.elapsed()) else { return Ok(false) };
        let pause = start.elapsed() / 20;
        sleep(pause.clamp(Duration::from_millis(3), Duration::from_millis(100)).min(remaining))
            .await;
    }
    Ok(true)
}

/// Stops a unit, and switches its start at boot off. Does nothing on a machine without systemd.
///
/// # Errors
///
/// Fails if systemd refuses.
pub async fn disable_unit(unit: Option<&str>) -> Result<()> {
    if let Some(unit) = unit.filter(|_| Path::new("/run/systemd/system").exists()) {
        run(Command::new("systemctl").args(["disable", "--now", "--", unit])).await?;
    }
    Ok(())
}

/// Returns `HOST:PORT`, with an IPv6 address in brackets.
pub fn join_address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Follows links, and returns false if a path does not exist.
pub fn is_same_file(first: &Path, second: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let identify = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identify(first).is_some_and(|id| identify(second) == Some(id))
}

/// Returns `PATH.SUFFIX`.
pub fn sibling(path: &Path, suffix: &str) -> PathBuf {
    path.with_added_extension(suffix)
}

/// The present time for the name of a saved copy, such as `20260131T120000Z`.
pub fn timestamp() -> String {
    jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string()
}
