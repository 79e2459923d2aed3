//! The files that released versions have written, in `tests/golden/RELEASE`.
//! docs/reference/compatibility.md says what they promise.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden");
pub const ADVICE: &str = "a released format has changed; see docs/reference/compatibility.md";

/// Returns the path of `name` in each release that has it, and panics if none has.
///
/// With `TIERCE_RECORD_GOLDEN=RELEASE`, `record` first creates it for that release. An existing
/// file is never replaced, so recording cannot hide a changed format.
pub fn paths(name: &str, record: impl FnOnce(&Path)) -> Vec<PathBuf> {
    if let Some(release) = std::env::var_os("TIERCE_RECORD_GOLDEN") {
        let path = Path::new(ROOT).join(release).join(name);
        if !path.exists() {
            fs::create_dir_all(path.parent().expect("a folder")).expect("writable");
            record(&path);
        }
    }
    let releases = fs::read_dir(ROOT).expect(ROOT).map(|entry| entry.expect(ROOT).path());
    let found: Vec<_> = releases.map(|dir| dir.join(name)).filter(|path| path.exists()).collect();
    assert!(!found.is_empty(), "no release in {ROOT} has {name}");
    found
}

/// Returns each line of the files that [`paths`] finds, after its `file:line`.
pub fn lines(name: &str, record: impl FnOnce() -> Vec<String>) -> Vec<(String, String)> {
    let write = |path: &Path| fs::write(path, record().join("\n") + "\n").expect("writable");
    let mut lines = Vec::new();
    for path in paths(name, write) {
        let text = fs::read_to_string(&path).expect("readable");
        assert!(!text.is_empty(), "{} is empty", path.display());
        for (index, line) in text.lines().enumerate() {
            lines.push((format!("{}:{}", path.display(), index + 1), line.to_owned()));
        }
    }
    lines
}

/// Asserts that `samples` begins with the samples that each release has encoded. A round-trip test
/// must cover the decoder.
pub fn assert_same_bytes(name: &str, samples: &[impl AsRef<[u8]>]) {
    let current: String = samples.iter().map(|bytes| to_hex(bytes.as_ref()) + "\n").collect();
    for path in paths(name, |path| fs::write(path, &current).expect("writable")) {
        let released = fs::read_to_string(&path).expect("readable");
        let is_same = !released.is_empty() && current.starts_with(&released);
        assert!(is_same, "{}: {ADVICE}\nreleased:\n{released}now:\n{current}", path.display());
    }
}

pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
