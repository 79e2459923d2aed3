//! Splits text into words, and lists the words that announce a secret.

use std::net::{IpAddr, SocketAddr};

const NUMBER_SUFFIXES: &[&str] = &[
    "", "B", "GB", "GiB", "K", "KB", "KiB", "M", "MB", "MiB", "T", "Z", "d", "h", "k", "kB", "m",
    "min", "ms", "nd", "ns", "rd", "s", "st", "th", "us", "x", "µs",
];
/// These mix letters and digits, so they would otherwise be taken for secrets.
const WELL_KNOWN_TERMS: &[&str] = &[
    "IPaddr2", "IPv4", "IPv6", "aarch64", "base64", "ed25519", "eui64", "ext4", "inet6", "ip4",
    "ip6", "ipv4", "ipv6", "md5", "ospfv2", "p2p", "sha256", "sha512", "utf-8", "utf8", "v1", "v2",
    "v3", "x86", "x86_64",
];
/// The SQL states, event types, character sets and files in the messages about MariaDB.
const MARIADB_TERMS: &[&str] = &[
    "08S01",
    "42S01",
    "42S02",
    "42S22",
    "90-tierce.cnf",
    "Delete_rows_v1",
    "HY000",
    "Update_rows_v1",
    "Write_rows_v1",
    "latin1",
    "utf8mb3",
    "utf8mb4",
];
/// Logs print typed numbers as a prefix followed by digits, as in `Term6`.
const NUMERIC_ID_PREFIXES: &[&str] = &[
    "AS",
    "ConfigIndex",
    "Generation",
    "LogIndex",
    "MemberId",
    "PersistId",
    "RaftTerm",
    "RenewalSeq",
    "RequestId",
    "SessionId",
    "Term",
    "TicketId",
    "V",
];
/// Matched anywhere in the lower-cased key.
const SECRET_KEY_SUBSTRINGS: &[&str] = &[
    "apikey",
    "authoriz",
    "bearer",
    "bindpw",
    "community",
    "cookie",
    "credential",
    "masterauth",
    "passphrase",
    "passw",
    "private",
    "requirepass",
    "rootpw",
    "secret",
    "token",
];
/// Matched only as whole words of a key, so that `pin` does not match `ping`.
const SECRET_KEY_WORDS: &[&str] =
    &["auth", "kg", "otp", "pass", "pin", "psk", "pw", "pwd", "salt", "sig", "signature"];
/// Words that commonly follow "password" in a sentence, as in "password expired".
const NON_SECRET_PROSE_WORDS: &[&str] = &[
    "and",
    "authentication",
    "can",
    "cannot",
    "changed",
    "does",
    "expired",
    "failed",
    "file",
    "files",
    "for",
    "from",
    "has",
    "hash",
    "invalid",
    "may",
    "missing",
    "must",
    "needed",
    "needs",
    "none",
    "not",
    "prompt",
    "refused",
    "removed",
    "required",
    "supplied",
    "that",
    "the",
    "too",
    "with",
    "wrong",
];
/// Bounds the search for the `-----END` line of a PEM block.
const MAX_PEM_KEY_BYTES: usize = 16 << 10;
/// A word with this many changes from lower to upper case counts as a random string, because real
/// names have fewer.
const MIN_CASE_CHANGES_IN_RANDOM_STRING: usize = 5;

/// Byte offsets, relative to the start of the keyword that announces the secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SecretSpan {
    pub(super) start: usize,
    pub(super) end: usize,
    /// False if the span may be just the next word of a sentence.
    pub(super) is_certainly_secret: bool,
}

fn is_word_delimiter(c: char) -> bool {
    c.is_whitespace() || "\"'`‘’“”<>()[]{}|,;\\".contains(c)
}

fn is_value_delimiter(c: char) -> bool {
    c.is_whitespace() || "\"'`‘’“”<>\\".contains(c)
}

/// Splits a text into what precedes the first word, that word, and the rest.
pub(super) fn split_first_word(text: &str) -> (&str, &str, &str) {
    let (separator, rest) =
        text.split_at(text.find(|c| !is_word_delimiter(c)).unwrap_or(text.len()));
    let end = |is_delimiter: fn(char) -> bool| rest.find(is_delimiter).unwrap_or(rest.len());
    let mut offset = end(is_word_delimiter);
    if rest[..offset].contains("://") {
        offset = end(is_value_delimiter);
    }
    (separator, &rest[..offset], &rest[offset..])
}

/// Case-insensitive. Keys that name the location of a secret, such as `password_file`, do not
/// count.
pub fn is_secret_key(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words =
        name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    // The path of a secret helps in debugging and reveals nothing.
    let names_location = ["file", "path", "script", "dir"].iter().any(|end| name.ends_with(end));
    !names_location
        && (SECRET_KEY_SUBSTRINGS.iter().any(|part| name.contains(part))
            || name.ends_with("key")
            || words.any(|word| SECRET_KEY_WORDS.contains(&word)))
}

/// Recognizes forms such as `password=x`, `"password": "x"`, `--password x` and `Authorization:
/// Bearer x`. `text` must start with `word`.
pub(super) fn find_secret_after_keyword(text: &str, word: &str) -> Option<SecretSpan> {
    if word.starts_with("-----BEGIN") {
        let key = &text[..text.floor_char_boundary(MAX_PEM_KEY_BYTES)];
        let pem_end = key
            .find("-----END")
            .and_then(|offset| Some(offset + 8 + key[offset + 8..].find("-----")? + 5));
        let end = pem_end.or_else(|| text.find('\n')).unwrap_or(text.len());
        return Some(SecretSpan { start: 0, end, is_certainly_secret: true });
    }
    let keys = word.match_indices(['=', ':']).map(|(offset, _)| offset).chain([word.len()]);
    let key =
        |offset: usize| word[..offset].rsplit(['&', '?', '=', ':', '/']).next().unwrap_or_default();
    // A password attached to its option, as in `mysql -px`.
    if let Some(joined) = word.strip_prefix("-p").filter(|rest| rest.len() > 4) {
        let is_certain = joined.contains(|c: char| !c.is_alphabetic());
        return Some(SecretSpan { start: 2, end: word.len(), is_certainly_secret: is_certain });
    }
    if ["-u", "--user"].contains(&word) {
        let login = find_value_after_key(text, word.len(), word, true)?;
        return text[login.start..login.end].contains(':').then_some(login);
    }
    let offset = keys
        .into_iter()
        .find(|offset| is_secret_key(key(*offset)) && !key(*offset).contains('@'))?;
    find_value_after_key(text, offset, key(offset), word.starts_with('-'))
}

fn find_value_after_key(
    text: &str,
    key_end: usize,
    key: &str,
    is_option: bool,
) -> Option<SecretSpan> {
    let quotes = ['"', '\'', '\\'];
    let rest = text[key_end..].trim_start_matches(quotes);
    let quoted = rest.len() < text[key_end..].len();
    let trimmed = rest.trim_start_matches([' ', '\t']);
    // The value may be in a separate attribute, as in the CIB's `name="password" value="x"`.
    let after_value_attr =
        rest.trim_start_matches(|c| is_word_delimiter(c) && c != '\n').strip_prefix("value");
    let after_value_attr = after_value_attr.map(|rest| rest.trim_start_matches(quotes));
    let mut candidates = [Some(trimmed), after_value_attr.filter(|_| quoted)].into_iter().flatten();
    let at_assignment = candidates.find(|rest| rest.starts_with(['=', ':', '>']));
    let bearer = key.eq_ignore_ascii_case("bearer");
    let value = match at_assignment {
        Some(at_assignment) => at_assignment.trim_start_matches(['=', ':', '>', ' ', '\t']),
        None if is_option || bearer => trimmed.trim_start_matches([',', ' ']),
        None if !quoted && trimmed.len() < rest.len() => {
            return find_secret_in_prose(text, trimmed, key);
        }
        None => return None,
    };
    let (inside, length) = locate_unquoted_value(value, key);
    let start = text.len() - inside.len();
    let candidate = &inside[..length];
    let is_next_option = is_option && at_assignment.is_none() && candidate.starts_with('-');
    // MariaDB ends a refusal with "(using password: YES)".
    let is_flag = matches!(candidate.trim_end_matches(['.', ',', ';']), "YES)" | "NO)");
    (!is_too_trivial_for_secret(candidate) && !is_next_option && !is_flag).then_some(SecretSpan {
        start,
        end: start + length,
        is_certainly_secret: true,
    })
}

/// Returns the text from the start of the value, after any opening quote, and the value's length in
/// bytes.
fn locate_unquoted_value<'t>(value: &'t str, key: &str) -> (&'t str, usize) {
    // Skip a `Debug` wrapper, as in `Some("x")`.
    let in_parens = value.trim_start_matches(char::is_alphanumeric).strip_prefix('(');
    let value = in_parens.filter(|rest| rest.starts_with(['"', '\'', '\\'])).unwrap_or(value);
    let opened = value.trim_start_matches('\\');
    if let Some(quote @ ('"' | '\'')) = opened.chars().next() {
        let inside = &opened[1..];
        return (inside, find_closing_quote(inside, quote, value.len() - opened.len()));
    }
    let key = key.to_ascii_lowercase();
    let is_header = ["authoriz", "cookie"].iter().any(|name| key.contains(name));
    let is_delimiter = |c| if is_header { "\n\"'\\".contains(c) } else { is_value_delimiter(c) };
    (value, value.find(is_delimiter).unwrap_or(value.len()))
}

/// The closing quote is preceded by exactly `slashes` backslashes, like the opening one. A newline
/// also ends the value.
fn find_closing_quote(inside: &str, quote: char, slashes: usize) -> usize {
    let mut backslashes = 0;
    for (offset, c) in inside.char_indices() {
        if c == quote && backslashes == slashes {
            return offset - slashes;
        }
        if c == '\n' {
            return offset;
        }
        backslashes = if c == '\\' { backslashes + 1 } else { 0 };
    }
    inside.len()
}

/// Recognizes sentences such as "the password was x".
fn find_secret_in_prose(text: &str, rest: &str, key: &str) -> Option<SecretSpan> {
    let key = key.to_ascii_lowercase();
    if !["passw", "passphrase", "secret", "credential"].iter().any(|part| key.contains(part)) {
        return None;
    }
    let clause = &rest[..rest.find(['.', ',', ';', '\n']).unwrap_or(rest.len())];
    let after_verb = [" is ", " was ", "is ", "was "].iter().find_map(|verb| {
        let offset = clause.find(verb).filter(|offset| *offset == 0 || verb.starts_with(' '))?;
        Some(&rest[offset + verb.len()..])
    });
    let rest = after_verb.unwrap_or(rest);
    let word = &rest[..rest.find(is_value_delimiter).unwrap_or(rest.len())];
    let word = word.trim_end_matches(['.', ',', ':', ';', '!', ')']);
    let start = text.len() - rest.len();
    let is_certain = word.contains(|c: char| !c.is_alphabetic());
    let is_prose = word.len() < 3 || NON_SECRET_PROSE_WORDS.contains(&word);
    (!is_prose).then_some(SecretSpan {
        start,
        end: start + word.len(),
        is_certainly_secret: is_certain,
    })
}

/// Returns true for booleans, short numbers with or without a unit, and IP addresses.
pub(super) fn is_too_trivial_for_secret(value: &str) -> bool {
    let digits = value.trim_start_matches('-').trim_end_matches(char::is_alphabetic);
    let unit = value.trim_start_matches('-').trim_start_matches(|c: char| c.is_ascii_digit());
    let number = digits.bytes().all(|b| b.is_ascii_digit()) && NUMBER_SUFFIXES.contains(&unit);
    let literals =
        ["true", "false", "yes", "no", "on", "off", "none", "null", "INFINITY", "-INFINITY"];
    literals.contains(&value)
        || number && digits.len() <= if unit.is_empty() { 3 } else { 6 }
        || is_ip_or_socket_address(value)
}

fn is_ip_or_socket_address(text: &str) -> bool {
    let (ip, rest) = text.split_once(['/', '%']).unwrap_or((text, ""));
    ip.parse::<IpAddr>().is_ok()
        && rest.len() <= 15
        && rest.bytes().all(|b| b.is_ascii_alphanumeric())
        || text.parse::<SocketAddr>().is_ok()
}

/// Returns true if `text` has only characters that occur in names, paths and lists of them. URLs
/// and `USER:PASSWORD@HOST` do not count, because they may contain a secret.
pub(super) fn is_plain_name(text: &str) -> bool {
    let has_password = text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
    !text.contains("://")
        && !has_password
        && text.chars().all(|c| c.is_alphanumeric() || "._:/,;@-+#".contains(c))
}

/// A word is harmless if it consists only of plain letters, numbers, times, addresses and parts
/// that the callback allows.
pub(super) fn has_harmless_shape(word: &str, is_allowed: &dyn Fn(&str) -> bool) -> bool {
    let is_library = |part: &str| {
        part.split_once(".so.")
            .is_some_and(|(name, version)| is_alphabetic_word(name) && is_numeric_token(version))
    };
    let is_numeric_id = |part: &str| {
        NUMERIC_ID_PREFIXES.contains(&part.trim_end_matches(|c: char| c.is_ascii_digit()))
    };
    let is_well_known =
        |part: &str| WELL_KNOWN_TERMS.contains(&part) || is_numeric_id(part) || is_library(part);
    let is_system_path = SYSTEM_DIRECTORIES.iter().any(|directory| word.starts_with(directory))
        && !word.contains([':', '=', '@', '?']);
    let part = |part: &str| {
        is_allowed(part)
            || is_system_path && is_plain_file_name(part)
            || is_alphabetic_word(part)
            || is_numeric_token(part)
            || is_well_known(part)
            || MARIADB_TERMS.contains(&part)
            || is_binary_log_name(part)
    };
    is_ip_or_socket_address(word)
        || word.split([':', '/', '=', '@', '+', '%', '~', '#', '&', '?']).all(part)
}

/// Accepts MariaDB's log files, such as `binlog.000002` and `mysqld-relay-bin.000017`.
fn is_binary_log_name(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(stem, number)| {
        matches!(stem.rsplit('-').next(), Some("bin" | "binlog" | "relay"))
            && is_alphabetic_word(stem)
            && number.bytes().all(|b| b.is_ascii_digit())
    })
}

const SYSTEM_DIRECTORIES: [&str; 10] =
    ["/data/", "/dev/", "/etc/", "/home/", "/mnt/", "/run/", "/srv/", "/tmp/", "/usr/", "/var/"];

/// Accepts words and numbers between separators, as in `.s.PGSQL.5432`, `90-tierce.cnf` and
/// `main.saved-20260131T120000Z`.
fn is_plain_file_name(name: &str) -> bool {
    name.split(['.', '-', '_']).all(|piece| {
        is_alphabetic_word(piece) || piece.chars().all(|c| c.is_ascii_digit() || "TZ".contains(c))
    })
}

fn is_alphabetic_word(text: &str) -> bool {
    let pairs = text.as_bytes().windows(2);
    let changes = pairs.filter(|p| p[0].is_ascii_lowercase() && p[1].is_ascii_uppercase()).count();
    changes < MIN_CASE_CHANGES_IN_RANDOM_STRING
        && text.chars().all(|c| c.is_alphabetic() || "-_.".contains(c))
}

/// Accepts forms such as 593ms, 1.2.3, 2026-12-24T07, 0x7f00, and one octet of a MAC address.
fn is_numeric_token(text: &str) -> bool {
    let hex = |text: &str| text.bytes().all(|b| b.is_ascii_hexdigit());
    let letters: String =
        text.chars().filter(|c| !c.is_ascii_digit() && !"-.+_".contains(*c)).collect();
    text.len() == 2 && hex(text)
        || text.len() <= 18 && text.strip_prefix("0x").is_some_and(hex)
        || text.starts_with(|c: char| c.is_ascii_digit() || c == '-')
            && NUMBER_SUFFIXES.contains(&&*letters)
}
