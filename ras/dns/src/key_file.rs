//! Key files in BIND's format, as `tsig-keygen` writes them and `nsupdate -k` reads them:
//! `key "site." { algorithm hmac-sha256; secret "…"; };`. All three comment styles are allowed.
//!
//! Anybody who can read the file can move the service. So a file is refused if anybody but its
//! owner can read it.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::error::DnsError;
use crate::key::Key;
use crate::limits::MAX_KEY_FILE;

/// The text of a file that only its owner can read.
pub(crate) fn read_secret(path: &Path) -> Result<String, DnsError> {
    let fault = |why: String| DnsError::KeyFile { path: path.display().to_string(), why };
    // Check the type first, because opening a pipe would wait for its writer.
    let kind = std::fs::metadata(path).map_err(|error| fault(error.to_string()))?;
    if !kind.is_file() {
        return Err(fault("it is not a file".into()));
    }
    let file = File::open(path).map_err(|error| fault(error.to_string()))?;
    let meta = file.metadata().map_err(|error| fault(error.to_string()))?;
    let mode = meta.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(fault(format!("its mode {mode:o} lets others use it: chmod 600")));
    }
    let mut text = String::new();
    let read = file.take(MAX_KEY_FILE + 1).read_to_string(&mut text);
    read.map_err(|error| fault(error.to_string()))?;
    if text.len() as u64 > MAX_KEY_FILE {
        return Err(fault(format!("it is longer than {MAX_KEY_FILE} octets")));
    }
    Ok(text)
}

impl Key {
    /// Reads the key from a file. Only the file's owner may be able to read it.
    pub fn from_file(path: &Path) -> Result<Self, DnsError> {
        let fault = |why: String| DnsError::KeyFile { path: path.display().to_string(), why };
        Self::from_text(&read_secret(path)?).map_err(|why| fault(why.to_string()))
    }

    /// The one key in a text of BIND's format.
    pub fn from_text(text: &str) -> Result<Self, DnsError> {
        let invalid = |what: &str| DnsError::Invalid { what: what.into() };
        let words = words(text).ok_or_else(|| invalid("a comment or a quote has no end"))?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let ["key", name, "{", body @ .., "}", ";"] = words.as_slice() else {
            return Err(invalid("it is not of the form key NAME { algorithm …; secret …; };"));
        };
        let (mut algorithm, mut secret) = (None, None);
        for statement in body.split(|word| *word == ";").filter(|words| !words.is_empty()) {
            let place = match statement {
                ["algorithm", _] => &mut algorithm,
                ["secret", _] => &mut secret,
                _ => return Err(invalid("it has more in it than one algorithm and one secret")),
            };
            if place.replace(statement[1]).is_some() {
                return Err(invalid("it has more in it than one algorithm and one secret"));
            }
        }
        let (Some(algorithm), Some(secret)) = (algorithm, secret) else {
            return Err(invalid("algorithm or secret is missing"));
        };
        if !algorithm.trim_end_matches('.').eq_ignore_ascii_case("hmac-sha256") {
            return Err(invalid("its algorithm is not hmac-sha256: tsig-keygen NAME makes one"));
        }
        Self::from_base64(name, secret)
    }
}

/// Splits the text into words, quoted strings (without their quotes) and the signs `{`, `}`, `;`.
/// Returns `None` if a string or comment is not terminated.
fn words(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        if rest.starts_with("/*") {
            rest = &rest[2 + rest[2..].find("*/")? + 2..];
        } else if first == '#' || rest.starts_with("//") {
            rest = rest.find('\n').map_or("", |end| &rest[end..]);
        } else if first == '"' {
            let (word, after) = rest[1..].split_once('"')?;
            words.push(word.to_owned());
            rest = after;
        } else if matches!(first, '{' | '}' | ';') {
            words.push(first.to_string());
            rest = &rest[1..];
        } else {
            let ends = |c: char| c.is_whitespace() || matches!(c, '{' | '}' | ';' | '"' | '#');
            let end = rest.find(ends).unwrap_or(rest.len());
            words.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        rest = rest.trim_start();
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlYzE=";

    #[test]
    fn what_tsig_keygen_writes_is_read_with_comments_and_without_quotes() {
        for text in [
            format!("key \"site\" {{\n\talgorithm hmac-sha256;\n\tsecret \"{SECRET}\";\n}};\n"),
            format!("# a\n// b\nkey site. {{ /* c; */ secret {SECRET}; algorithm HMAC-SHA256; }};"),
        ] {
            assert_eq!(Key::from_text(&text).unwrap().name().to_string(), "site.");
        }
    }

    #[test]
    fn everything_else_is_refused_with_its_reason() {
        for (text, word) in [
            (String::new(), "not of the form"),
            (SECRET.to_owned(), "not of the form"),
            ("key a { secret \"".to_owned(), "no end"),
            (format!("key a {{ secret \"{SECRET}\"; }};"), "missing"),
            (format!("key a {{ algorithm hmac-md5; secret \"{SECRET}\"; }};"), "not hmac-sha256"),
            ("key a { algorithm hmac-sha256; secret \"AAAA\"; };".to_owned(), "under 128 bits"),
            ("key a { algorithm hmac-sha256; secret \"!\"; };".to_owned(), "not base64"),
            (format!("key a {{ secret {SECRET}; secret {SECRET}; }};"), "more in it"),
        ] {
            let error = Key::from_text(&text).unwrap_err().to_string();
            assert!(error.contains(word), "{text}: {error}");
            assert!(!error.contains(SECRET), "the secret is told: {error}");
        }
    }

    #[test]
    fn a_file_that_others_may_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("site.key");
        let text = format!("key site {{ algorithm hmac-sha256; secret \"{SECRET}\"; }};");
        std::fs::write(&path, text).unwrap();
        for (mode, refused) in [(0o644, true), (0o604, true), (0o640, true), (0o600, false)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(Key::from_file(&path).is_err(), refused, "{mode:o}");
        }
        let absent = Key::from_file(&dir.path().join("absent")).unwrap_err().to_string();
        assert!(absent.contains("No such file"), "{absent}");
    }
}
