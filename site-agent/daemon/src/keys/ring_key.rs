//! Moves a site's ring to the key that the key list names, without interrupting the ring.
//!
//! A node first stores the new key beside the old one, and accepts both. The ring uses the new key
//! as soon as all its members have it. A node deletes the old key only once every node of the site
//! is in the ring and uses the new one, so no node is ever locked out.

use std::io::{self, Read as _};
use std::path::PathBuf;
use std::time::Duration;

use tierce_cluster::control::call_node_async;
use tierce_cluster::request::{GetMembership, ReloadRingKeys};
use tierce_cluster::settings::{next_ring_key_file, ring_key_id};
use tierce_config::Config;
use tierce_link::pki::Fingerprint;
use tierce_store::secret;
use tierce_sys::fs::{AtomicWrite, rename_durably};
use tokio::task::spawn_blocking;

use crate::authority::CertificateError;

const NODE_CALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Done,
    /// This node has yet to fetch the key.
    Missing,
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
    is_new_request: bool,
}

impl RingKeyRotation {
    /// The key leaves this node only during a rotation.
    pub(super) fn shareable_key(&self) -> Option<Vec<u8>> {
        self.key.clone().filter(|_| self.phase != Phase::Done)
    }

    pub(super) fn is_key_missing(&self) -> bool {
        self.phase == Phase::Missing
    }

    /// True once after the list has named another key.
    pub(super) fn take_new_request(&mut self) -> bool {
        std::mem::take(&mut self.is_new_request)
    }

    /// Takes the steps that are possible now. `wanted` is the SHA-256 in the key list.
    pub(super) async fn advance(
        &mut self,
        config: &Config,
        wanted: Option<Fingerprint>,
    ) -> Result<(), CertificateError> {
        if wanted.is_some() && wanted != self.wanted {
            *self = Self { wanted, key: None, phase: Phase::Missing, is_new_request: true };
        }
        if self.phase == Phase::Done {
            return Ok(());
        }
        let (Some(settings), Some(file)) = (config.node_settings(), key_file(config)) else {
            self.phase = Phase::Done;
            return Ok(());
        };
        let (socket, next) = (&settings.control_socket, next_ring_key_file(&file));
        if self.phase == Phase::Missing {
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
            let ring = call_node_async(socket, GetMembership, NODE_CALL_TIMEOUT).await;
            let is_in_use = ring.is_ok_and(|ring| {
                Some(ring.active_key) == self.key.as_deref().and_then(ring_key_id)
                    && ring.nodes.iter().all(|node| node.absence_reason.is_none())
            });
            if !(is_in_use && self.phase == Phase::InUse) {
                self.phase = if is_in_use { Phase::InUse } else { Phase::Loaded };
                return Ok(());
            }
            let (from, key) = (next.clone(), self.key.clone());
            let replace = move || match secret::read(&from) {
                Ok(stored) if Some(&stored) == key.as_ref() => rename_durably(&from, &file),
                _ => Ok(()),
            };
            spawn_blocking(replace).await?.map_err(CertificateError::RingKey)?;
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
}

/// The file that a rotation replaces. `None` unless Tierce manages this site's nodes.
pub(crate) fn key_file(config: &Config) -> Option<PathBuf> {
    config.node_settings()?.key_files.pop()
}

pub(crate) fn generate_key() -> io::Result<Vec<u8>> {
    let mut key = vec![0; 32];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut key)?;
    Ok(key)
}

pub(crate) async fn store_next_key(config: &Config, key: Vec<u8>) -> Result<(), CertificateError> {
    let Some(file) = key_file(config) else { return Ok(()) };
    let write = move || AtomicWrite::durable().write(&next_ring_key_file(&file), key);
    spawn_blocking(write).await?.map_err(CertificateError::RingKey)
}
