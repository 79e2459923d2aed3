//! Connects a standby to its primary, and replaces its data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{blocking, timestamp, wait_until, write_file};
use tierce_driver_api::{Context as _, Driver as _, Error, Peer, Result, bail, ensure};
use tierce_sys::fs::{rename_durably, sync_dir};
use tierce_ticket::data::{CopyRole, Position};
use tokio::time::{Instant, sleep, timeout};

use crate::config_files::ConfigFiles;
use crate::session::{Session, command};
use crate::settings::FOLLOW_NOBODY;
use crate::status::{ServerStatus, TimelineMarker};
use crate::{BLOCK_WRITES, FORBID_EVICTION, FORBID_SKIPPING, PENDING_AOF_WARNING, Valkey};

const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_TRANSFER_STALL: Duration = Duration::from_secs(15);
const MAX_MEMORY_FILE: &str = "tierce/primary-maxmemory";
const CRASH_HINT: &str = "it may have crashed at a command of its primary; see CRITICAL in its \
    log, and give both servers the same databases, modules and rename-command";
/// Redis 7.0 does not count the clients that exceed the limit, so only its log can confirm this.
const SYNC_HINT: &str = "see both servers' logs; if the primary's names output buffer limits, \
    raise its client-output-buffer-limit for replicas";

pub(crate) fn split_address(address: &str) -> Result<(&str, &str)> {
    let parts = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let (host, port) = parts.context("each value in sites must be HOST:PORT")?;
    Ok((host.trim_matches(['[', ']']), port))
}

/// Lists the snapshots and append-only files.
pub(crate) fn list_data_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).context(directory.display().to_string())? {
        let name = PathBuf::from(entry?.file_name());
        if name.extension().is_some_and(|extension| extension == "rdb")
            || name.to_string_lossy().starts_with("appendonly")
        {
            names.push(name);
        }
    }
    Ok(names)
}

/// Another site's server, which Tierce has promoted.
struct Primary<'a> {
    peer: &'a Peer,
    session: Session,
    marker: TimelineMarker,
    full_sync_count: u64,
}

impl Primary<'_> {
    fn ensure_descends_from(&self, system_id: &str, position: Position) -> Result<()> {
        let name = &self.peer.name;
        ensure!(self.marker.system_id == system_id, "the server at {name} has another database");
        ensure!(
            self.marker.descends_from(position),
            "it has writes that the primary at {name} lacks"
        );
        Ok(())
    }
}

impl Valkey {
    async fn connect_to_primary<'a>(&self, peer: &'a Peer) -> Result<Primary<'a>> {
        split_address(&peer.address)?;
        let password = self.password().await?;
        let query = async {
            let session = Session::connect(&peer.address, Some(&password)).await?;
            // The ledger names the new primary a moment before its promotion.
            let is_promoted = async || {
                let status = session.status().await?;
                Ok(status.role == CopyRole::Primary && !status.is_write_blocked)
            };
            wait_until(Duration::from_secs(1), is_promoted).await?;
            Ok::<_, Error>((session.status().await?, session))
        };
        let reply = timeout(PEER_TIMEOUT, query).await.context("no answer").flatten();
        let (status, session) = reply.context(peer.address.clone())?;
        let (CopyRole::Primary, Some(marker)) = (status.role, status.marker) else {
            bail!("the server at {} is not a primary", peer.name)
        };
        self.primary_max_memory.set(Some(status.max_memory));
        Ok(Primary { peer, session, marker, full_sync_count: status.full_sync_count })
    }

    fn streaming_upstream(&self, status: &ServerStatus) -> Option<Peer> {
        let name = status.upstream.clone().filter(|_| status.is_streaming)?;
        Some(Peer { address: self.spec.addresses.get(&name)?.clone(), name })
    }

    /// Keeps the last value if the primary does not answer, as a busy one may not.
    pub(crate) async fn refresh_primary_max_memory(&self, status: &ServerStatus) {
        if status.role == CopyRole::Primary {
            self.primary_max_memory.set(Some(status.max_memory));
        } else if status.max_memory != 0
            && let Some(upstream) = self.streaming_upstream(status)
        {
            let _ = self.connect_to_primary(&upstream).await;
        }
    }

    pub(crate) async fn load_primary_max_memory(&self) -> Option<u64> {
        let path = self.settings.directory.join(MAX_MEMORY_FILE);
        blocking(move || Ok(fs::read_to_string(path)?.parse::<u64>()?)).await.ok()
    }

    /// A driver that starts after the loss of the primary cannot ask it.
    pub(crate) async fn save_primary_max_memory(&self) -> Result<()> {
        if let Some(limit) = self.primary_max_memory.get()
            && self.load_primary_max_memory().await != Some(limit)
        {
            let folder = self.settings.directory.join("tierce");
            blocking(move || Ok(fs::create_dir_all(folder)?)).await?;
            write_file(&self.settings.directory.join(MAX_MEMORY_FILE), limit.to_string()).await?;
        }
        Ok(())
    }

    /// A replica reconnects by itself, and discards its data if the primary has other data. So it
    /// logs in as a user that the primary forgets at each restart and at each promotion. Only the
    /// next `follow` lets it in again, and the agent calls that only if the copy has not diverged.
    async fn replicate_from(&self, local: &Session, primary: &Primary<'_>) -> Result<()> {
        let (host, port) = split_address(&primary.peer.address)?;
        let user = format!("tierce-{}", primary.peer.name);
        let secret = format!("{}.{}", primary.marker.timeline, self.password().await?);
        let rights = format!("ACL SETUSER {user} on +ping +replconf +psync +sync");
        let grant = [command(&rights, &[&format!(">{secret}")])];
        let reply = timeout(PEER_TIMEOUT, primary.session.send(&grant)).await;
        reply.context("the primary does not answer")??;
        let removal = FileChange::Remove(self.record_path());
        blocking(move || Ok(removal.apply()?)).await?;
        let commands = [
            command(BLOCK_WRITES, &["masteruser", &user, "masterauth", &secret]),
            command("CONFIG SET replica-read-only yes repl-diskless-load disabled", &[]),
            command(FORBID_EVICTION, &[]),
            command(FORBID_SKIPPING, &[]),
            command("REPLICAOF", &[host, port]),
        ];
        // A paused Redis 7.0 applies only the `SELECT` before the marker. It is then beyond the
        // fork on its old timeline, which looks like a divergence.
        local.unpause().await;
        local.send(&commands).await
    }

    async fn known_location(&self, status: &ServerStatus) -> Result<(String, Position)> {
        let (system_id, position) = status.locate(self.read_record().await?.as_ref());
        ensure!(
            position.timeline != 0,
            "it has lost its offset in a restart, so it must be reseeded"
        );
        Ok((system_id, position))
    }

    pub(crate) async fn start_following(&self, upstream: &Peer) -> Result<()> {
        let (session, mut status) = self.query_standby().await?;
        if status.upstream.as_ref() != Some(&upstream.name) {
            let user = format!("tierce-{}", upstream.name);
            let login = command("CONFIG SET masterauth none masteruser", &[&user]);
            session.send(&[command(FOLLOW_NOBODY, &[]), login]).await?;
            status = session.status().await?;
            self.initial_sync_count.set(None);
        }
        let (system_id, position) = self.known_location(&status).await?;
        let primary = self.connect_to_primary(upstream).await?;
        primary.ensure_descends_from(&system_id, position)?;
        self.replicate_from(&session, &primary).await?;
        let initial_count = self.initial_sync_count.get().unwrap_or(primary.full_sync_count);
        self.initial_sync_count.set(Some(initial_count));
        // Each standby may need one. The server goes on trying after this error.
        ensure!(
            primary.full_sync_count.saturating_sub(initial_count)
                <= self.spec.other_copies().count() as u64,
            "its full synchronisation keeps failing; {SYNC_HINT}"
        );
        let receives = async || {
            let now = session.status().await.context(CRASH_HINT)?;
            Ok(now.is_streaming || now.is_receiving_snapshot || now.role == CopyRole::Starting)
        };
        let is_receiving = wait_until(Duration::from_secs(2), receives).await?;
        ensure!(is_receiving, "it receives nothing from {} yet; see its log", upstream.name);
        Ok(())
    }

    /// The server replaces its snapshots by renaming, so a hard link keeps one. A repeated attempt
    /// uses the same folder.
    async fn save_copy(&self, session: &Session, status: &ServerStatus) -> Result<PathBuf> {
        let directory = &self.settings.directory;
        // A disconnected standby that serves no stale data also refuses to save it.
        let serves_stale_data = session.parameter("replica-serve-stale-data").await?;
        let serve = |value| command("CONFIG SET replica-serve-stale-data", &[value]);
        let commands = [serve("yes"), command("SAVE", &[]), serve(&serves_stale_data)];
        let saved = session.send(&commands).await;
        saved.with_context(|| format!("it cannot save its copy in {}", directory.display()))?;
        let (_, Position { timeline, offset }) = status.locate(self.read_record().await?.as_ref());
        let name = format!("tierce/saved-{timeline}-{offset}-{:.8}", status.run_id);
        let folder = directory.join(name);
        fs::create_dir_all(&folder)?;
        let link = folder.join("dump.rdb");
        FileChange::Remove(link.clone()).apply()?;
        fs::hard_link(directory.join(session.parameter("dbfilename").await?), link)?;
        folder.ancestors().take(3).try_for_each(sync_dir)?;
        Ok(folder)
    }

    /// The server answers while it loads its files, and exits when it meets damage.
    async fn start_and_load(&self) -> Result<Session> {
        self.start().await?;
        let (session, _) = self.query_local().await?;
        let has_loaded = async || Ok(session.status().await?.role != CopyRole::Starting);
        wait_until(Duration::MAX, has_loaded).await?;
        Ok(session)
    }

    /// Returns the folder with the old copy, if there was one.
    pub(crate) async fn replace_copy(&self, source: &Peer) -> Result<Option<PathBuf>> {
        self.connect_to_primary(source).await?;
        let mut saved = None;
        let result = self.save_and_transfer(source, &mut saved).await;
        match &saved {
            // The next attempt may find nothing to save, and would name no folder.
            Some(folder) => {
                result.with_context(|| format!("its old copy is saved in {}", folder.display()))?;
            }
            None => result?,
        }
        Ok(saved)
    }

    async fn save_and_transfer(&self, source: &Peer, saved: &mut Option<PathBuf>) -> Result<()> {
        let has_exited = async || Ok(!self.is_running().await?);
        if self.start_and_load().await.is_err() && wait_until(EXIT_TIMEOUT, has_exited).await? {
            // Its files may be damaged.
            let directory = &self.settings.directory;
            let folder = directory.join(format!("tierce/saved-{}", timestamp()));
            for name in list_data_files(directory)? {
                fs::create_dir_all(saved.insert(folder.clone()))?;
                rename_durably(&directory.join(&name), &folder.join(&name))?;
            }
            self.start_and_load().await?;
        }
        self.detach().await?;
        let (session, status) = self.query_local().await?;
        ensure!(status.role != CopyRole::Starting, "it is still loading its data");
        if status.has_data {
            *saved = Some(self.save_copy(&session, &status).await?);
        }
        self.transfer_snapshot(&session, &self.connect_to_primary(source).await?).await
    }

    /// The server keeps its data until it has received the primary's whole snapshot.
    async fn transfer_snapshot(&self, session: &Session, primary: &Primary<'_>) -> Result<()> {
        let attempts = 3 * self.spec.other_copies().count().max(1) as u64;
        let max_sync_count = primary.full_sync_count.saturating_add(attempts);
        // A new replication id rules out a partial resynchronization, which would keep old data.
        let new_id = [BLOCK_WRITES, "REPLICAOF NO ONE", FOLLOW_NOBODY];
        session.send(&new_id.map(|words| command(words, &[]))).await?;
        self.replicate_from(session, primary).await?;
        let mut progressed_at = Instant::now();
        loop {
            sleep(Duration::from_millis(100)).await;
            let remote = timeout(PEER_TIMEOUT, primary.session.status()).await;
            let remote = remote.ok().and_then(Result::ok);
            let (_, local) = self.query_local().await.context("it has failed in the transfer")?;
            if local.is_streaming {
                return Ok(());
            }
            let is_preparing = remote.as_ref().is_some_and(|remote| remote.is_preparing_snapshot);
            if local.is_receiving_snapshot || is_preparing {
                progressed_at = Instant::now();
            }
            let has_failed = progressed_at.elapsed() > MAX_TRANSFER_STALL
                || remote.is_some_and(|remote| {
                    remote.role != CopyRole::Primary || remote.full_sync_count > max_sync_count
                });
            if has_failed && local.role != CopyRole::Starting {
                self.detach().await?;
                bail!("the transfer from {} fails; {SYNC_HINT}", primary.peer.name);
            }
        }
    }

    /// A server with an AOF forgets its offset, so it then copies its primary again.
    pub(crate) async fn restart_standby(&self) -> Result<()> {
        if !self.is_running().await? {
            return self.start().await;
        }
        let (session, status) = self.query_standby().await?;
        let upstream = self.streaming_upstream(&status);
        ensure!(
            upstream.is_some() || !status.has_aof,
            "it would lose its offset, because it has an AOF; restart it while it follows a primary"
        );
        ensure!(
            status.has_aof || !ConfigFiles::read(&self.settings).await?.enables_aof,
            PENDING_AOF_WARNING
        );
        // After a full copy, the server refuses to shut down until it has written its first AOF.
        wait_until(Duration::MAX, async || Ok(!session.is_rewriting_aof().await?)).await?;
        self.detach().await?;
        let location = self.known_location(&session.status().await?).await;
        session.shut_down().await?;
        wait_until(Duration::MAX, async || Ok(!self.is_running().await?)).await?;
        let session = self.start_and_load().await?;
        if let (Some(upstream), Ok((system_id, position))) = (upstream, location)
            && session.status().await?.has_aof
        {
            let primary = self.connect_to_primary(&upstream).await?;
            primary.ensure_descends_from(&system_id, position)?;
            self.transfer_snapshot(&session, &primary).await?;
        }
        Ok(())
    }
}
