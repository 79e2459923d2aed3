//! Key files in BIND's format, as `tsig-keygen` writes them and `nsupdate -k` reads them: `key
//! "site." { algorithm hmac-sha256; secret "…"; };`. Comments in shell, C and C++ style are
//! allowed.
//!
//! Anybody who has the key can redirect the service's name. So a key file is refused if anybody but
//! its owner can read it.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::error::DnsError;
use crate::key::TsigKey;
use crate::limits::MAX_KEY_FILE_BYTES;

/// Fails if the file is not a regular file, exceeds `MAX_KEY_FILE_BYTES`, or grants any permission
/// to its group or to other users.
pub(crate) fn read_secret_file(path: &Path) -> Result<String, DnsError> {
    let key_file_error =
        |reason: String| DnsError::KeyFile { path: path.display().to_string(), reason };
    // Check the type first, because opening a pipe would wait for its writer.
    let kind = std::fs::metadata(path).map_err(|error| key_file_error(error.to_string()))?;
    if !kind.is_file() {
        return Err(key_file_error("it is not a file".into()));
    }
    let file = File::open(path).map_err(|error| key_file_error(error.to_string()))?;
    let meta = file.metadata().map_err(|error| key_file_error(error.to_string()))?;
    let mode = meta.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(key_file_error(format!("its mode {mode:o} lets others use it: chmod 600")));
    }
    let mut text = String::new();
    let read = file.take(MAX_KEY_FILE_BYTES + 1).read_to_string(&mut text);
    read.map_err(|error| key_file_error(error.to_string()))?;
    if text.len() as u64 > MAX_KEY_FILE_BYTES {
        return Err(key_file_error(format!("it is longer than {MAX_KEY_FILE_BYTES} octets")));
    }
    Ok(text)
}

impl TsigKey {
    /// Reads a key file in BIND's format.
    ///
    /// # Errors
    ///
    /// Returns `KeyFile` if the file is unreadable, is accessible to other users, or cannot be
    /// parsed.
    pub fn from_file(path: &Path) -> Result<Self, DnsError> {
        let key_file_error =
            |reason: String| DnsError::KeyFile { path: path.display().to_string(), reason };
        Self::parse(&read_secret_file(path)?).map_err(|reason| key_file_error(reason.to_string()))
    }

    /// Parses exactly one `key` statement in BIND's format.
    ///
    /// # Errors
    ///
    /// Fails on a syntax error, an algorithm other than hmac-sha256, or an invalid name or secret.
    pub fn parse(text: &str) -> Result<Self, DnsError> {
        let invalid = |reason: &str| DnsError::InvalidInput { reason: reason.into() };
        let tokens = tokenize(text).ok_or_else(|| invalid("unterminated comment or string"))?;
        let tokens: Vec<&str> = tokens.iter().map(String::as_str).collect();
        let ["key", name, "{", body @ .., "}", ";"] = tokens.as_slice() else {
            return Err(invalid("it is not of the form key NAME { algorithm …; secret …; };"));
        };
        let (mut algorithm, mut secret) = (None, None);
        for statement in body.split(|token| *token == ";").filter(|tokens| !tokens.is_empty()) {
            let slot = match statement {
                ["algorithm", _] => &mut algorithm,
                ["secret", _] => &mut secret,
                _ => return Err(invalid("expected only one algorithm and one secret")),
            };
            if slot.replace(statement[1]).is_some() {
                return Err(invalid("expected only one algorithm and one secret"));
            }
        }
        let (Some(algorithm), Some(secret)) = (algorithm, secret) else {
            return Err(invalid("algorithm or secret is missing"));
        };
        if !algorithm.trim_end_matches('.').eq_ignore_ascii_case("hmac-sha256") {
            // Redaction would take the hyphenated name for a secret.
            return Err(invalid("its algorithm is not HMAC sha256: tsig-keygen NAME makes one"));
        }
        Self::from_base64(name, secret)
    }
}

/// Splits the text into words, quoted strings (without their quotes) and the signs `{`, `}`, `;`.
/// Returns `None` if a string or comment is not terminated.
fn tokenize(text: &str) -> Option<Vec<String>> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        if rest.starts_with("/*") {
            rest = &rest[2 + rest[2..].find("*/")? + 2..];
        } else if first == '#' || rest.starts_with("//") {
            rest = rest.find('\n').map_or("", |end| &rest[end..]);
        } else if first == '"' {
            let (token, after) = rest[1..].split_once('"')?;
            tokens.push(token.to_owned());
            rest = after;
        } else if matches!(first, '{' | '}' | ';') {
            tokens.push(first.to_string());
            rest = &rest[1..];
        } else {
            let is_delimiter =
                |c: char| c.is_whitespace() || matches!(c, '{' | '}' | ';' | '"' | '#');
            let end = rest.find(is_delimiter).unwrap_or(rest.len());
            tokens.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        rest = rest.trim_start();
    }
    Some(tokens)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE64_SECRET: &str = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlYzE=";

    #[test]
    fn parse_accepts_tsig_keygen_output_comments_and_bare_words() {
        for text in [
            format!(
                "key \"site\" {{\n\talgorithm hmac-sha256;\n\tsecret \"{BASE64_SECRET}\";\n}};\n"
            ),
            format!(
                "# a\n// b\nkey site. {{ /* c; */ secret {BASE64_SECRET}; algorithm \
                 HMAC-SHA256; }};"
            ),
        ] {
            assert_eq!(TsigKey::parse(&text).unwrap().name().to_string(), "site.");
        }
    }

    #[test]
    fn parse_rejects_invalid_key_without_leaking_secret() {
        for (text, expected) in [
            (String::new(), "not of the form"),
            (BASE64_SECRET.to_owned(), "not of the form"),
            ("key a { secret \"".to_owned(), "unterminated"),
            (format!("key a {{ secret \"{BASE64_SECRET}\"; }};"), "missing"),
            (
                format!("key a {{ algorithm hmac-md5; secret \"{BASE64_SECRET}\"; }};"),
                "not HMAC sha256",
            ),
            ("key a { algorithm hmac-sha256; secret \"AAAA\"; };".to_owned(), "under 128 bits"),
            ("key a { algorithm hmac-sha256; secret \"!\"; };".to_owned(), "not base64"),
            (
                format!("key a {{ secret {BASE64_SECRET}; secret {BASE64_SECRET}; }};"),
                "expected only one",
            ),
        ] {
            let error = TsigKey::parse(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
            assert!(!error.contains(BASE64_SECRET), "the error leaks the secret: {error}");
        }
    }

    #[test]
    fn key_file_readable_by_others_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("site.key");
        let text = format!("key site {{ algorithm hmac-sha256; secret \"{BASE64_SECRET}\"; }};");
        std::fs::write(&path, text).unwrap();
        for (mode, refused) in [(0o644, true), (0o604, true), (0o640, true), (0o600, false)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(TsigKey::from_file(&path).is_err(), refused, "{mode:o}");
        }
        let absent = TsigKey::from_file(&dir.path().join("absent")).unwrap_err().to_string();
        assert!(absent.contains("No such file"), "{absent}");
    }
}
