//! Archives for `tierce report`. Each process contributes one, and the final report is one too.
//!
//! The format is a gzipped tar, which opens everywhere. An archive may come from another machine,
//! so an entry is refused if it would escape its directory, is not a regular file, or is too large.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs;
use std::io::Read as _;
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde_json::Value as Json;
use tierce_sys::clock::unix_time;

use crate::entry::{Entry, Value};
use crate::limits::{MAX_ARCHIVE_BYTES, MAX_ARCHIVE_FILES};
use crate::paths::open_regular_file;
use crate::recording::{filter_map_records, read_header};
use crate::redact::{Redactions, Redactor};
use crate::{Error, Recording, Result};

const RECORDING_EXTENSION: &str = "tfr";

/// The files of a diagnostic report, held in memory and keyed by their relative paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReportArchive {
    files: BTreeMap<String, Vec<u8>>,
}

impl ReportArchive {
    /// `name` may include directories. Replaces an existing file of that name.
    pub fn add_file(&mut self, name: impl Into<String>, bytes: impl Into<Vec<u8>>) {
        self.files.insert(name.into(), bytes.into());
    }

    /// Moves all files of `other` into the subdirectory `dir`.
    pub fn add_archive(&mut self, dir: &str, other: Self) {
        let files = other.files.into_iter();
        self.files.extend(files.map(|(name, bytes)| (format!("{dir}/{name}"), bytes)));
    }

    /// Adds the recordings in `dirs`, newest first, up to half of `MAX_ARCHIVE_BYTES`. The rest are
    /// only named in `left-out.txt`. `select` filters recordings by process and owner, and `keep`
    /// filters their records.
    pub fn add_recordings(
        &mut self,
        dirs: &[(&str, &Path)],
        select: &dyn Fn(&str, &str) -> bool,
        keep: &dyn Fn(&Entry) -> bool,
    ) {
        let mut candidates: Vec<(SystemTime, String, PathBuf, u64)> = Vec::new();
        for (name, dir) in dirs {
            let listing = fs::read_dir(dir).into_iter().flatten();
            for path in listing.filter_map(|entry| Some(entry.ok()?.path())) {
                let (Some(file), Ok(meta)) = (path.file_name(), fs::metadata(&path)) else {
                    continue;
                };
                let header = path
                    .extension()
                    .filter(|e| *e == RECORDING_EXTENSION)
                    .and_then(|_| read_header(&path));
                if header.is_some_and(|h| select(&h.process_name, &h.owner)) {
                    let modified_at = meta.modified().unwrap_or(UNIX_EPOCH);
                    let name = format!("{name}/{}", file.display());
                    candidates.push((modified_at, name, path, meta.len()));
                }
            }
        }
        candidates.sort_by(|a, b| b.cmp(a));
        let (mut remaining, mut left_out) = (MAX_ARCHIVE_BYTES as u64 / 2, String::new());
        for (_, name, path, size) in candidates {
            let read = || {
                let mut bytes = Vec::new();
                open_regular_file(&path)?.take(size).read_to_end(&mut bytes)?;
                Ok::<_, std::io::Error>(bytes)
            };
            let Some(bytes) = (size <= remaining).then(|| read().ok()).flatten() else {
                let _ = writeln!(left_out, "{name}\t{size} bytes");
                continue;
            };
            remaining -= size;
            if let Some(bytes) =
                filter_map_records(&bytes, &mut |entry| keep(&entry).then_some(entry))
            {
                self.add_file(name, bytes);
            }
        }
        if !left_out.is_empty() {
            self.add_file("left-out.txt", left_out);
        }
    }

    /// Removes whatever is not known to be harmless from all texts, including recordings.
    pub fn redact(&mut self, redactor: &mut Redactor) {
        for (name, bytes) in &self.files {
            // Logs mention the file names of recordings, which must not be mistaken for secrets.
            redactor.allow_word(name);
            if let Ok(json) = serde_json::from_slice::<Json>(bytes) {
                allow_names_from_json(&json, "", redactor);
            }
        }
        self.map_texts(&mut |key, text| redactor.redact_field(key, text));
    }

    /// Replaces each occurrence of `secrets` with its placeholder in all texts, including
    /// recordings.
    pub fn remove_known_secrets(&mut self, secrets: &Redactions) {
        self.map_texts(&mut |_, text| secrets.remove_secrets_from(text));
    }

    /// Rewrites the texts in all files. `transform` receives the JSON key or field name, which is
    /// empty for a plain text file, and the text.
    fn map_texts(&mut self, transform: &mut dyn FnMut(&str, &str) -> String) {
        for (name, bytes) in &mut self.files {
            let kind = Path::new(name).extension().and_then(OsStr::to_str).unwrap_or_default();
            let json = if kind == "json" { serde_json::from_slice(bytes).ok() } else { None };
            *bytes = match (kind, json) {
                (RECORDING_EXTENSION, _) => {
                    let recording = filter_map_records(bytes, &mut |entry| {
                        Some(map_entry_texts(entry, transform))
                    });
                    recording.unwrap_or_default()
                }
                (_, Some(mut json)) => {
                    map_json_texts(&mut json, "", transform);
                    json.to_string().into_bytes()
                }
                _ => transform("", &String::from_utf8_lossy(bytes)).into_bytes(),
            };
        }
    }

    /// Names and contents, in the order of the names.
    pub fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice()))
    }

    pub fn file_content(&self, name: &str) -> Option<&[u8]> {
        self.files.get(name).map(Vec::as_slice)
    }

    /// An unreadable recording yields an error and does not affect the others.
    pub fn parse_recordings(&self) -> (Vec<Recording>, Vec<Error>) {
        let (mut recordings, mut errors) = (Vec::new(), Vec::new());
        for (name, bytes) in self.files().filter(|(name, _)| {
            Path::new(name).extension().is_some_and(|e| e == RECORDING_EXTENSION)
        }) {
            match Recording::from_bytes(Path::new(name), bytes) {
                Ok(recording) => recordings.push(recording),
                Err(e) => errors.push(e),
            }
        }
        (recordings, errors)
    }

    /// Returns a gzipped tar with all files under `dir`.
    ///
    /// # Errors
    ///
    /// Fails if a name is not a valid relative path for tar.
    pub fn pack(&self, dir: &str) -> std::io::Result<Vec<u8>> {
        let now = unix_time().as_secs();
        let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, bytes) in self.files() {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(now);
            tar.append_data(&mut header, Path::new(dir).join(name), bytes)?;
        }
        tar.into_inner()?.finish()
    }

    /// Reads and unpacks an archive file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or if `unpack` refuses it.
    pub fn open(path: &Path) -> Result<Self> {
        let packed = fs::read(path).map_err(Error::io_error_mapper("reading", path))?;
        Self::unpack(&packed)
    }

    /// Unpacks a gzipped tar, and strips the top directory from each name.
    ///
    /// # Errors
    ///
    /// Fails if the archive is malformed, exceeds the limits, or has an entry that is not a regular
    /// file inside a top directory.
    pub fn unpack(packed: &[u8]) -> Result<Self> {
        let refused =
            |detail: &dyn std::fmt::Display| Error::InvalidArchive { detail: detail.to_string() };
        let mut tar = tar::Archive::new(GzDecoder::new(packed).take(MAX_ARCHIVE_BYTES as u64));
        let mut archive = Self::default();
        for entry in tar.entries().map_err(|e| refused(&e))? {
            let mut entry = entry.map_err(|e| refused(&e))?;
            let path = entry.path().map_err(|e| refused(&e))?.into_owned();
            let mut parts = path.components();
            let inside = parts.clone().all(|part| matches!(part, Component::Normal(_)));
            let name = parts.next().and(parts.as_path().to_str()).filter(|name| !name.is_empty());
            let is_regular = entry.header().entry_type().is_file();
            let (Some(name), true, true) = (name, inside, is_regular) else {
                return Err(refused(&"an entry is not a regular file inside the top directory"));
            };
            if archive.files.len() >= MAX_ARCHIVE_FILES {
                return Err(refused(&format!("it has more than {MAX_ARCHIVE_FILES} files")));
            }
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).map_err(|e| refused(&e))?;
            archive.add_file(name, bytes);
        }
        Ok(archive)
    }
}

fn map_entry_texts(mut entry: Entry, transform: &mut dyn FnMut(&str, &str) -> String) -> Entry {
    for (key, value) in &mut entry.fields {
        match value {
            Value::Str(text) => *text = transform(key, text),
            Value::Bytes(bytes) => *value = Value::Str(format!("{} bytes", bytes.len())),
            _ => {}
        }
    }
    entry
}

fn map_json_texts(json: &mut Json, key: &str, transform: &mut dyn FnMut(&str, &str) -> String) {
    match json {
        Json::String(text) => *text = transform(key, text),
        Json::Number(number) => {
            let (old, new) = (number.to_string(), transform(key, &number.to_string()));
            if new != old {
                *json = new.into();
            }
        }
        Json::Array(items) => {
            for item in items {
                map_json_texts(item, key, transform);
            }
        }
        Json::Object(items) => {
            items.iter_mut().for_each(|(key, item)| map_json_texts(item, key, transform));
        }
        Json::Null | Json::Bool(_) => {}
    }
}

/// Tells the redactor the names of sites, tickets and other objects in `json`, so that it does not
/// mistake them for secrets in other texts.
fn allow_names_from_json(json: &Json, key: &str, redactor: &mut Redactor) {
    match json {
        Json::String(text) => redactor.allow_name_from_field(key, text),
        Json::Array(items) => {
            for item in items {
                allow_names_from_json(item, key, redactor);
            }
        }
        Json::Object(items) => {
            items.iter().for_each(|(key, item)| allow_names_from_json(item, key, redactor));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use tierce_tests::fuzz;

    use super::*;

    fn sample_archive() -> ReportArchive {
        let mut archive = ReportArchive::default();
        archive.add_file("machine.txt", "n1");
        archive.add_file("recorder/agent.tfr", vec![0; 70_000]);
        archive
    }

    /// Writes the name directly, to bypass the path checks of the `tar` crate.
    fn single_entry_tar(path: &str, kind: tar::EntryType) -> Vec<u8> {
        let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        let mut header = tar::Header::new_gnu();
        header.as_gnu_mut().unwrap().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();
        tar.append(&header, &[][..]).unwrap();
        tar.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn pack_and_unpack_round_trip() {
        let packed = sample_archive().pack("report").unwrap();
        assert!(packed.len() < 1_000, "{} bytes", packed.len());
        assert_eq!(ReportArchive::unpack(&packed).unwrap(), sample_archive());
    }

    #[test]
    fn unpack_rejects_links_and_path_traversal() {
        use tar::EntryType::{Link, Regular, Symlink};
        for (path, kind) in [
            ("../etc/x", Regular),
            ("/etc/x", Regular),
            ("a/../../x", Regular),
            ("x", Regular),
            ("a/x", Symlink),
            ("a/x", Link),
        ] {
            assert!(
                ReportArchive::unpack(&single_entry_tar(path, kind)).is_err(),
                "{path} {kind:?}"
            );
        }
        assert!(ReportArchive::unpack(&single_entry_tar("a/x", Regular)).is_ok());
    }

    /// An archive may come from another machine, so it is untrusted input.
    #[test]
    fn fuzzed_archive_unpacks_within_limit_or_fails() {
        let packed = vec![
            sample_archive().pack("report").unwrap(),
            single_entry_tar("a/x", tar::EntryType::Regular),
        ];
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::raw_and_mutated(&packed, bytes) {
                if let Ok(archive) = ReportArchive::unpack(&input) {
                    let total_bytes: usize = archive.files().map(|(_, bytes)| bytes.len()).sum();
                    assert!(total_bytes <= MAX_ARCHIVE_BYTES);
                    let _ = archive.parse_recordings();
                }
            }
        });
    }
}
