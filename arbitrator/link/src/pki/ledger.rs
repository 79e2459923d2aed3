//! The authority's records: one JSON object per line. An entry takes effect once its line is
//! appended and synced.
//!
//! Lines are never changed. A last line without a newline is a write that a crash interrupted. It
//! was never acknowledged, so it is removed. A crash cannot damage any other line, so such damage
//! makes opening the ledger fail. Skipping the line would be unsafe, because a lost "used" entry
//! would let an invitation be used twice.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::PkiError;
use super::cert::{Lineage, Serial};
use super::x509::{Subject, unix_now};
use crate::error::io_error_at_path;
use crate::files::ensure_regular_file;
use crate::identity::{Identity, Name};
use crate::limits::{MAX_CERTIFICATES_PER_MACHINE_AND_DAY, MAX_PKI_FILE_BYTES};

const SECONDS_PER_DAY: u64 = 86_400;

/// All times are Unix seconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "entry", rename_all = "lowercase")]
pub(super) enum CaLedgerEntry {
    Issued {
        at: u64,
        identity: Identity,
        node: Option<String>,
        serial: Serial,
        not_before: u64,
        not_after: u64,
    },
    /// Only the hash of the secret is stored.
    Invited {
        at: u64,
        identity: Identity,
        node: Option<String>,
        lineage: Lineage,
        hash: String,
        expires: u64,
        addresses: Vec<String>,
    },
    /// The invitation with this hash was redeemed or cancelled.
    Used {
        at: u64,
        hash: String,
        /// `None` for a cancelled invitation.
        redemption: Option<Redemption>,
    },
    Revoked {
        at: u64,
        serial: Serial,
    },
}

/// A request and its response, kept so that a client that lost the response can ask again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Redemption {
    /// The SHA-256 of the certificate signing request, in hex.
    pub(super) csr_hash: String,
    pub(super) cert_pem: String,
}

/// Holds an exclusive file lock until it is dropped.
pub(super) struct CaLedger {
    file: File,
    path: PathBuf,
    pub(super) entries: Vec<CaLedgerEntry>,
}

impl CaLedger {
    /// Blocks until the lock is free, and truncates a torn last line.
    pub(super) fn open(dir: &Path) -> Result<Self, PkiError> {
        let path = dir.join("ledger.jsonl");
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)
            .map_err(io_error_at_path(&path))?;
        ensure_regular_file(&file).map_err(io_error_at_path(&path))?;
        // Waiting for the lock is acceptable, because whoever has it releases it after a few disk
        // syncs at most.
        file.lock().map_err(io_error_at_path(&path))?;
        let mut text = Vec::new();
        (&mut file)
            .take(MAX_PKI_FILE_BYTES + 1)
            .read_to_end(&mut text)
            .map_err(io_error_at_path(&path))?;
        let invalid_file = |reason: String| PkiError::InvalidFile { path: path.clone(), reason };
        if text.len() as u64 > MAX_PKI_FILE_BYTES {
            return Err(invalid_file("the ledger is larger than 16 MiB".into()));
        }
        let complete_len = text.iter().rposition(|&b| b == b'\n').map_or(0, |i| i + 1);
        if complete_len < text.len() {
            file.set_len(complete_len as u64).map_err(io_error_at_path(&path))?;
            file.sync_all().map_err(io_error_at_path(&path))?;
            text.truncate(complete_len);
        }
        let mut entries = Vec::new();
        for (index, line) in text.split(|&b| b == b'\n').enumerate() {
            if line.is_empty() {
                continue;
            }
            let entry = serde_json::from_slice(line)
                .map_err(|e| invalid_file(format!("line {} is not an entry: {e}", index + 1)))?;
            entries.push(entry);
        }
        Ok(Self { file, path, entries })
    }

    /// Returns only after the entries are synced to disk.
    pub(super) fn append(&mut self, new_entries: &[CaLedgerEntry]) -> Result<(), PkiError> {
        let mut lines = Vec::new();
        for entry in new_entries {
            serde_json::to_writer(&mut lines, entry)
                .map_err(PkiError::crypto_error_mapper("writing a ledger entry"))?;
            lines.push(b'\n');
        }
        let original_len =
            self.file.seek(SeekFrom::End(0)).map_err(io_error_at_path(&self.path))?;
        if original_len + lines.len() as u64 > MAX_PKI_FILE_BYTES {
            let reason = format!(
                "it has reached 16 MiB; start afresh: {}",
                tierce_remedy::Tierce::PkiNewAuthority
            );
            return Err(PkiError::InvalidFile { path: self.path.clone(), reason });
        }
        let written = self.file.write_all(&lines).and_then(|()| self.file.sync_all());
        if let Err(source) = written {
            // Remove any partial write, because the caller is told that nothing happened.
            let _ = self.file.set_len(original_len);
            let _ = self.file.sync_all();
            return Err(PkiError::Io { path: self.path.clone(), source });
        }
        self.entries.extend_from_slice(new_entries);
        Ok(())
    }

    pub(super) fn revoked_serials(&self) -> BTreeSet<Serial> {
        let serial = |e: &CaLedgerEntry| match e {
            CaLedgerEntry::Revoked { serial, .. } => Some(serial.clone()),
            _ => None,
        };
        self.entries.iter().filter_map(serial).collect()
    }

    /// Oldest first. A renewed certificate appears several times.
    pub(super) fn serials_of(&self, name: &Name) -> Vec<Serial> {
        let serial = |entry: &CaLedgerEntry| match entry {
            CaLedgerEntry::Issued { identity, serial, .. } if identity.name == *name => {
                Some(serial.clone())
            }
            _ => None,
        };
        self.entries.iter().filter_map(serial).collect()
    }

    pub(super) fn has_issued(&self, wanted: &Serial) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|e| matches!(e, CaLedgerEntry::Issued { serial, .. } if serial == wanted))
    }

    /// Counts a day in both directions, so that entries from a wrong clock block nothing for long.
    pub(super) fn is_over_certificate_quota(&self, subject: &Subject, now: u64) -> bool {
        let recent = self.entries.iter().filter(|entry| {
            matches!(entry, CaLedgerEntry::Issued { at, identity, node, .. }
                if at.abs_diff(now) < SECONDS_PER_DAY
                    && (identity, node) == (&subject.identity, &subject.node))
        });
        recent.count() >= MAX_CERTIFICATES_PER_MACHINE_AND_DAY
    }

    /// Counts the member's certificates and invitations within a day of `now`.
    pub(super) fn count_recent_records(&self, member: &Identity, now: u64) -> usize {
        let recent = self.entries.iter().filter(|entry| {
            matches!(entry,
                CaLedgerEntry::Issued { at, identity, .. }
                | CaLedgerEntry::Invited { at, identity, .. }
                if identity == member && at.abs_diff(now) < SECONDS_PER_DAY)
        });
        recent.count()
    }

    /// Marks the open invitations as used that `is_cancelled` selects by their member, node and
    /// Unix time. Returns their number.
    pub(super) fn cancel_invitations(
        &mut self,
        is_cancelled: impl Fn(&Identity, Option<&str>, u64) -> bool,
    ) -> Result<usize, PkiError> {
        let now = unix_now();
        let open = self.entries.iter().filter_map(|entry| match entry {
            CaLedgerEntry::Invited { identity, node, at, hash, expires, .. }
                if now < *expires
                    && is_cancelled(identity, node.as_deref(), *at)
                    && !self.is_invitation_used(hash) =>
            {
                Some(CaLedgerEntry::Used { at: now, hash: hash.clone(), redemption: None })
            }
            _ => None,
        });
        let cancelled: Vec<CaLedgerEntry> = open.collect();
        if !cancelled.is_empty() {
            self.append(&cancelled)?;
        }
        Ok(cancelled.len())
    }

    pub(super) fn is_invitation_used(&self, hash: &str) -> bool {
        self.entries.iter().any(|e| matches!(e, CaLedgerEntry::Used { hash: h, .. } if h == hash))
    }

    pub(super) fn find_redemption(&self, invitation_hash: &str) -> Option<&Redemption> {
        self.entries.iter().find_map(|entry| match entry {
            CaLedgerEntry::Used { hash, redemption, .. } if hash == invitation_hash => {
                redemption.as_ref()
            }
            _ => None,
        })
    }

    pub(super) fn is_revoked(&self, serial: &Serial) -> bool {
        self.entries
            .iter()
            .any(|e| matches!(e, CaLedgerEntry::Revoked { serial: s, .. } if s == serial))
    }

    /// Finds a valid certificate or open invitation with the same name but the other role.
    pub(super) fn find_name_conflict(&self, candidate: &Identity, now: u64) -> Option<&Identity> {
        self.entries.iter().find_map(|entry| match entry {
            CaLedgerEntry::Issued { identity, serial, not_after, .. }
                if identity.name == candidate.name
                    && identity.role != candidate.role
                    && *not_after > now
                    && !self.is_revoked(serial) =>
            {
                Some(identity)
            }
            CaLedgerEntry::Invited { identity, hash, expires, .. }
                if identity.name == candidate.name
                    && identity.role != candidate.role
                    && *expires > now
                    && !self.is_invitation_used(hash) =>
            {
                Some(identity)
            }
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invitation_used_entry(hash: &str) -> CaLedgerEntry {
        CaLedgerEntry::Used { at: 1, hash: hash.into(), redemption: None }
    }

    #[test]
    fn open_truncates_torn_last_line_and_keeps_earlier_entries() {
        let dir = tempfile::tempdir().unwrap();
        CaLedger::open(dir.path())
            .unwrap()
            .append(&[invitation_used_entry("aa"), invitation_used_entry("bb")])
            .unwrap();
        let path = dir.path().join("ledger.jsonl");
        let original = std::fs::read(&path).unwrap();
        for torn_len in 0..60 {
            let mut bytes = original.clone();
            bytes.extend_from_slice(&original[..torn_len.min(original.len() / 2 - 1)]);
            std::fs::write(&path, &bytes).unwrap();
            let ledger = CaLedger::open(dir.path()).unwrap();
            assert!(ledger.is_invitation_used("aa") && ledger.is_invitation_used("bb"));
            assert_eq!(ledger.entries.len(), 2);
            drop(ledger);
            assert_eq!(std::fs::read(&path).unwrap(), original);
        }
    }

    #[test]
    fn open_rejects_corruption_before_last_line() {
        let dir = tempfile::tempdir().unwrap();
        CaLedger::open(dir.path())
            .unwrap()
            .append(&[invitation_used_entry("aa"), invitation_used_entry("bb")])
            .unwrap();
        let path = dir.path().join("ledger.jsonl");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[3] ^= 0xff;
        std::fs::write(&path, &bytes).unwrap();
        assert!(matches!(CaLedger::open(dir.path()), Err(PkiError::InvalidFile { .. })));
    }
}
