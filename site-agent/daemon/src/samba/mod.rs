//! Computes digests of the Samba state that must be equal at all sites (decision 0046).
//!
//! Each site publishes its digests in its record of the ticket. `tierce doctor` compares them.
//! The arbitrator stores them too, so no password and no password hash goes into a digest.

mod reader;

use std::collections::BTreeMap;
use std::path::PathBuf;

use sha2::{Digest as _, Sha256};

pub(crate) use reader::DigestReader;
pub use tierce_cluster::observation::samba::SambaPaths;

/// The digest of a section without items: the first four bytes of the SHA-256 of no input.
pub const EMPTY_SECTION_DIGEST: u32 = 0xe3b0_c442;

/// A failure to read Samba's files. No variant contains a program's output, because that may hold
/// secrets and the error is published in the ledger.
#[derive(Debug, thiserror::Error)]
enum SambaReadError {
    #[error("{}: {source}", path.display())]
    ScratchDir { path: PathBuf, source: std::io::Error },
    #[error("{0} is not installed")]
    NotInstalled(&'static str),
    #[error("`{program} {}` fails", file.display())]
    CommandFailed { program: &'static str, file: PathBuf },
    #[error("tdbdump prints {database} in an unknown format")]
    UnknownFormat { database: String },
}

type TdbRecords = BTreeMap<Vec<u8>, Vec<u8>>;
/// Takes a record's key and value. Returns the bytes to hash, or `None` to skip the record.
type HashedBytesSelector = fn(&[u8], &[u8]) -> Option<Vec<u8>>;

#[derive(Debug)]
pub enum DigestSource {
    /// The global parameters of smb.conf whose names begin with one of these.
    GlobalParameters(&'static [&'static str]),
    /// All sections of smb.conf except `[global]`.
    Shares,
    /// Persistent databases of CTDB.
    Databases(&'static [&'static str], HashedBytesSelector),
}

/// A part of Samba's state with its own digest, so that a mismatch can be named.
#[derive(Debug)]
pub struct DigestSection {
    id: &'static str,
    /// A noun phrase for use in messages.
    pub description: &'static str,
    pub source: DigestSource,
}

const SERVER_IDENTITY_PARAMETERS: &[&str] =
    &["netbios name", "workgroup", "realm", "security =", "server role", "passdb backend"];
const ACCESS_CONTROL_PARAMETERS: &[&str] =
    &["valid users", "invalid users", "admin users", "read list", "write list", "hosts "];
const IDMAP_DATABASES: &[&str] =
    &["winbindd_idmap.tdb", "idmap2.tdb", "autorid.tdb", "group_mapping.tdb"];

/// Reports list their digests in this order, so add new sections at the end.
pub const DIGEST_SECTIONS: &[DigestSection] = &[
    DigestSection {
        id: "server",
        description: "the server's name or domain",
        source: DigestSource::GlobalParameters(SERVER_IDENTITY_PARAMETERS),
    },
    DigestSection {
        id: "idmap",
        description: "the idmap settings",
        source: DigestSource::GlobalParameters(&["idmap config"]),
    },
    DigestSection {
        id: "access",
        description: "the allowed users or hosts",
        source: DigestSource::GlobalParameters(ACCESS_CONTROL_PARAMETERS),
    },
    DigestSection { id: "shares", description: "the shares", source: DigestSource::Shares },
    DigestSection {
        id: "sid",
        description: "the SID",
        source: DigestSource::Databases(&["secrets.tdb"], |key, value| {
            key.starts_with(b"SECRETS/SID/").then(|| value.to_vec())
        }),
    },
    DigestSection {
        id: "machine",
        description: "the machine account",
        source: DigestSource::Databases(&["secrets.tdb"], |key, value| {
            key.starts_with(b"SECRETS/MACHINE_LAST_CHANGE_TIME/").then(|| value.to_vec())
        }),
    },
    DigestSection {
        id: "users",
        description: "the users or their passwords",
        source: DigestSource::Databases(&["passdb.tdb"], |key, value| {
            key.starts_with(b"USER_").then(|| extract_account_fields(value).unwrap_or_default())
        }),
    },
    DigestSection {
        id: "ids",
        description: "the allocated ids or groups",
        source: DigestSource::Databases(IDMAP_DATABASES, |_, value| Some(value.to_vec())),
    },
    DigestSection {
        id: "registry",
        description: "the registry shares or share permissions",
        source: DigestSource::Databases(&["registry.tdb", "share_info.tdb"], |key, value| {
            let settings = key.starts_with(br"SAMBA_REGVAL\HKLM\SOFTWARE\SAMBA\SMBCONF\");
            (settings || key.starts_with(b"SECDESC/")).then(|| value.to_vec())
        }),
    },
];

/// Extracts the time of the last password change, both RIDs and the flags from a passdb record.
///
/// The record consists of 7 timestamps, 12 strings, 2 RIDs, 3 strings with the password hashes, and
/// the flags. Each number takes 4 bytes, and each string begins with its length.
fn extract_account_fields(record: &[u8]) -> Option<Vec<u8>> {
    fn skip_strings(bytes: &[u8], count: usize) -> Option<&[u8]> {
        (0..count).try_fold(bytes, |bytes, _| {
            let (length, rest) = bytes.split_first_chunk()?;
            rest.get(u32::from_le_bytes(*length) as usize..)
        })
    }
    let (times, rest) = record.split_at_checked(28)?;
    let (rids, rest) = skip_strings(rest, 12)?.split_at_checked(8)?;
    Some([&times[16..20], rids, skip_strings(rest, 3)?.get(..4)?].concat())
}

pub fn differing_sections(ours: &[u32], theirs: &[u32]) -> Vec<&'static DigestSection> {
    let pairs = DIGEST_SECTIONS.iter().zip(ours.iter().zip(theirs));
    pairs.filter(|(_, (ours, theirs))| ours != theirs).map(|(part, _)| part).collect()
}

/// Returns true if the digests show no Samba SID, which means that Samba has never run on the
/// reporting node.
pub fn lacks_sid(digests: &[u32]) -> bool {
    DIGEST_SECTIONS
        .iter()
        .zip(digests)
        .any(|(part, digest)| part.id == "sid" && *digest == EMPTY_SECTION_DIGEST)
}

/// Returns a digest for each of [`DIGEST_SECTIONS`]. `settings` is the output of testparm.
fn compute_digests(
    settings: &str,
    read_database: impl Fn(&str) -> Result<TdbRecords, SambaReadError>,
) -> Result<Vec<u32>, SambaReadError> {
    let (mut section, mut global, mut shares) = (String::new(), Vec::new(), Vec::new());
    for line in settings.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#')) {
        if line.starts_with('[') {
            section = line.to_lowercase();
        } else if section == "[global]" {
            global.push(line.to_lowercase());
        } else {
            shares.push(format!("{section}{line}").into_bytes());
        }
    }
    let digest = |part: &DigestSection| {
        let mut items = Vec::new();
        match part.source {
            DigestSource::GlobalParameters(names) => {
                let named = global.iter().filter(|line| names.iter().any(|n| line.starts_with(n)));
                items.extend(named.map(|line| line.as_bytes().to_vec()));
            }
            DigestSource::Shares => items.clone_from(&shares),
            DigestSource::Databases(names, selector) => {
                for name in names {
                    let select = |(key, value): (Vec<u8>, Vec<u8>)| {
                        Some([selector(&key, &value)?, key].concat())
                    };
                    items.extend(read_database(name)?.into_iter().filter_map(select));
                }
            }
        }
        items.sort();
        let sum = Sha256::digest(items.join(&b'\n'));
        Ok(u32::from_be_bytes([sum[0], sum[1], sum[2], sum[3]]))
    };
    DIGEST_SECTIONS.iter().map(digest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differing_section_ids(a: &[u32], b: &[u32]) -> Vec<&'static str> {
        super::differing_sections(a, b).iter().map(|p| p.id).collect()
    }

    #[test]
    fn digests_ignore_share_order_and_local_settings() {
        let digests_for = |text| compute_digests(text, |_| Ok(TdbRecords::new())).unwrap();
        let baseline = digests_for("[global]\ninterfaces = a\n[a]\npath = /a\n[b]\npath = /b");
        assert!(lacks_sid(&baseline));
        assert!(baseline.len() <= tierce_ticket::limits::MAX_SAMBA_DIGESTS);
        assert_eq!(
            baseline,
            digests_for("[global]\ninterfaces = b\n[B]\npath = /b\n[a]\npath = /a")
        );
        let other =
            digests_for("[global]\nrealm = X\nhosts deny = ALL\n[a]\npath = /b\n[b]\npath = /a");
        assert_eq!(differing_section_ids(&baseline, &other), ["server", "access", "shares"]);
    }

    #[test]
    fn digests_cover_password_change_time_but_not_password() {
        let digests_for = |password: u8, time: u8| {
            let user = [&[time; 28][..], &[0; 60], &[1, 0, 0, 0, password], &[0; 8]].concat();
            let secrets = TdbRecords::from([
                (b"SECRETS/MACHINE_PASSWORD/ACME".to_vec(), vec![password]),
                (b"SECRETS/MACHINE_LAST_CHANGE_TIME/ACME".to_vec(), vec![time]),
            ]);
            let read_database = |name: &str| match name {
                "secrets.tdb" => Ok(secrets.clone()),
                "passdb.tdb" => Ok([(b"USER_ann".to_vec(), user.clone())].into()),
                _ => Ok(TdbRecords::new()),
            };
            compute_digests("", read_database).unwrap()
        };
        assert_eq!(digests_for(1, 1), digests_for(2, 1));
        assert_eq!(
            differing_section_ids(&digests_for(1, 1), &digests_for(1, 2)),
            ["machine", "users"]
        );
    }
}
