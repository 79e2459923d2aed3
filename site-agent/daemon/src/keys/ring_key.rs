//! Moves a site's ring to the key that the key list names, without interrupting the ring.
//!
//! A node first stores the new key beside the old one, and accepts both. The ring uses the new key
//! as soon as all its members have it, and they then delete the old one. A node that was away gets
//! the new key from any other node, which needs no ring.
//!
//! A new key is the beginning of the old one, followed by a random suffix. Only the suffix is sent.
//! A removed node lacks the suffix, and another site lacks the beginning.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_cluster::control::call_node_async;
use tierce_cluster::request::{GetMembership, ReloadRingKeys};
use tierce_cluster::settings::{next_ring_key_file, ring_key_id};
use tierce_config::Config;
use tierce_link::link::RingKeySuffix;
use tierce_link::pki::Fingerprint;
use tierce_store::secret;
use tierce_sys::fs::{AtomicWrite, rename_durably};
use tierce_sys::task::spawn_blocking;
use tokio::time::Instant;

use crate::authority::CertificateError;

const NODE_CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The length of the shortest key that a ring accepts.
const PREFIX_BYTES: usize = 32;
/// After this time, no node that is up has the key that the list names.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Done,
    /// This node has yet to fetch the key.
    Missing {
        since: Instant,
    },
    /// The key is stored, and the node process may not have read it yet.
    Stored,
    Loaded,
    /// The whole ring used the key one round ago, which gives slower nodes time to follow.
    InUse,
}

#[derive(Default)]
pub(super) struct RingKeyRotation {
    wanted: Option<Fingerprint>,
    key: Option<Vec<u8>>,
    phase: Phase,
}

impl RingKeyRotation {
    pub(super) fn suffix(&self) -> Option<RingKeySuffix> {
        self.key.as_ref()?.last_chunk().copied()
    }

    pub(super) fn is_key_missing(&self) -> bool {
        matches!(self.phase, Phase::Missing { .. })
    }

    pub(super) fn is_missing_or_unknown(&self, key: Option<Fingerprint>) -> bool {
        self.is_key_missing() || (key.is_some() && key != self.wanted)
    }

    /// True if this node accepts `key` and no earlier one.
    pub(super) fn has_finished(&self, key: Fingerprint) -> bool {
        self.phase == Phase::Done && self.wanted == Some(key)
    }

    /// True if the ring needs another key than the listed one, and no rotation is under way here.
    pub(super) fn is_new_key_due(&self, is_listed_key_exposed: bool) -> bool {
        match self.phase {
            Phase::Missing { since } => since.elapsed() >= FETCH_TIMEOUT,
            Phase::Done => is_listed_key_exposed,
            Phase::Stored | Phase::Loaded | Phase::InUse => false,
        }
    }

    /// Stores the missing key, if one of the suffixes completes it.
    pub(super) async fn accept_suffixes(
        &self,
        config: &Config,
        suffixes: Vec<RingKeySuffix>,
    ) -> Result<(), CertificateError> {
        for suffix in suffixes.into_iter().filter(|_| self.is_key_missing()) {
            let key = compose_key(config, suffix).await?;
            if Some(Fingerprint::compute(&key)) == self.wanted {
                return store_next_key(config, key).await;
            }
        }
        Ok(())
    }

    /// Takes the steps that are possible now. `wanted` is the SHA-256 in the key list.
    pub(super) async fn advance(
        &mut self,
        config: &Config,
        wanted: Option<Fingerprint>,
    ) -> Result<(), CertificateError> {
        if wanted.is_some() && wanted != self.wanted {
            *self = Self { wanted, key: None, phase: Phase::Missing { since: Instant::now() } };
        }
        if self.phase == Phase::Done {
            return Ok(());
        }
        let (Some(settings), Some(file)) = (config.node_settings(), key_file(config)) else {
            self.phase = Phase::Done;
            return Ok(());
        };
        let (socket, next) = (&settings.control_socket, next_ring_key_file(&file));
        if self.is_key_missing() {
            let (files, wanted) = ([vec![next.clone()], settings.key_files.clone()], self.wanted);
            let find_key = move || {
                let mut keys = files.iter().flatten().filter_map(|file| secret::read(file).ok());
                keys.find(|key| Some(Fingerprint::compute(key)) == wanted)
            };
            self.key = spawn_blocking(find_key).await?;
            if self.key.is_none() {
                return Ok(());
            }
            self.phase = Phase::Stored;
        }
        if self.phase != Phase::Stored {
            let active_key = query_active_key(socket).await;
            let is_in_use = active_key.is_some() && active_key == self.key_id();
            if !(is_in_use && self.phase == Phase::InUse) {
                self.phase = if is_in_use { Phase::InUse } else { Phase::Loaded };
                return Ok(());
            }
            promote_next_key(file, active_key).await?;
            tracing::info!("the ring has a new key, and no longer accepts the old one");
            self.phase = Phase::Stored;
        }
        // A node process that does not answer now is asked again in the next round.
        if call_node_async(socket, ReloadRingKeys, NODE_CALL_TIMEOUT).await.is_ok() {
            let is_pending = spawn_blocking(move || secret::read(&next).ok()).await? == self.key;
            self.phase = if is_pending { Phase::Loaded } else { Phase::Done };
        }
        Ok(())
    }

    fn key_id(&self) -> Option<String> {
        self.key.as_deref().and_then(ring_key_id)
    }
}

/// The file that a rotation replaces. `None` unless Tierce manages this site's nodes.
pub(super) fn key_file(config: &Config) -> Option<PathBuf> {
    config.node_settings()?.key_files.pop()
}

/// Stores a new key beside the current one, and returns its SHA-256 for the key list.
pub(super) async fn create_next_key(config: &Config) -> Result<Fingerprint, CertificateError> {
    let mut suffix = RingKeySuffix::default();
    let random = std::fs::File::open("/dev/urandom");
    random.and_then(|mut file| file.read_exact(&mut suffix)).map_err(CertificateError::RingKey)?;
    let key = compose_key(config, suffix).await?;
    let fingerprint = Fingerprint::compute(&key);
    store_next_key(config, key).await.map(|()| fingerprint)
}

async fn compose_key(config: &Config, suffix: RingKeySuffix) -> Result<Vec<u8>, CertificateError> {
    let file = key_file(config).unwrap_or_default();
    let current = spawn_blocking(move || secret::read(&file).map_err(io::Error::other)).await?;
    let current = current.map_err(CertificateError::RingKey)?;
    Ok(current.into_iter().take(PREFIX_BYTES).chain(suffix).collect())
}

async fn query_active_key(socket: &Path) -> Option<String> {
    Some(call_node_async(socket, GetMembership, NODE_CALL_TIMEOUT).await.ok()?.active_key)
}

/// Replaces the key in `file` with the next one, if that has the id `active_key`.
async fn promote_next_key(
    file: PathBuf,
    active_key: Option<String>,
) -> Result<(), CertificateError> {
    let next = next_ring_key_file(&file);
    let promote = move || match secret::read(&next) {
        Ok(key) if active_key.is_some() && ring_key_id(&key) == active_key => {
            rename_durably(&next, &file)
        }
        _ => Ok(()),
    };
    spawn_blocking(promote).await?.map_err(CertificateError::RingKey)
}

async fn store_next_key(config: &Config, key: Vec<u8>) -> Result<(), CertificateError> {
    let (Some(settings), Some(file)) = (config.node_settings(), key_file(config)) else {
        return Ok(());
    };
    // After two removals in a row, the other nodes may accept only the key that is next here.
    promote_next_key(file.clone(), query_active_key(&settings.control_socket).await).await?;
    let write = move || AtomicWrite::durable().write(&next_ring_key_file(&file), key);
    spawn_blocking(write).await?.map_err(CertificateError::RingKey)
}
