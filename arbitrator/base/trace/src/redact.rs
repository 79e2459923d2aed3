//! Removes secrets from data that leaves the machine.
//!
//! A list of parameter names cannot find all secrets. Operators put them into URLs, command lines,
//! notes and parameters called `config`. So we keep only what is known to be harmless: plain words,
//! numbers, times, addresses and the cluster's names. Anything else becomes `[removed 3]`, with the
//! same number for the same value. A removed value is then also removed everywhere else, including
//! its quoted forms.

mod keywords;

use std::collections::{HashMap, HashSet};

use data_encoding::BASE64;

pub use self::keywords::is_secret_key;
use self::keywords::{
    SecretSpan, find_secret_after_keyword, has_harmless_shape, is_plain_name,
    is_too_trivial_for_secret, split_first_word,
};

/// A shorter secret is normally not searched for in other texts, because it would match too many
/// ordinary words.
const MIN_SEARCHED_SECRET_BYTES: usize = 4;
/// A shorter secret is matched only as a whole word.
const MIN_SUBSTRING_MATCH_BYTES: usize = 8;
/// A longer value is redacted as a whole and is not scanned for embedded secrets.
const MAX_SCANNED_VALUE_BYTES: usize = 4096;
/// JSON keys whose values are names of cluster objects, and thus safe to show.
const NAME_FIELD_KEYS: &[&str] = &[
    "cluster", "host", "member", "name", "node", "process", "resource", "site", "tenant", "ticket",
];

/// Replaces possible secrets with numbered placeholders, and remembers the values for a second pass
/// with `Redactions`.
#[derive(Clone, Debug, Default)]
pub struct Redactor {
    /// The names of the cluster's objects. A name is shown even if it equals a password. Readers
    /// can guess the names, so a placeholder in the place of one would give the password away.
    allowed_names: HashSet<String>,
    /// Words that the heuristics would otherwise mistake for secrets.
    allowed_words: HashSet<String>,
    /// Maps each redacted value to the N of its `[removed N]` placeholder.
    placeholder_numbers: HashMap<String, usize>,
    /// The redacted values that must also be removed from all other texts.
    secrets_to_remove_everywhere: HashSet<String>,
}

impl Redactor {
    /// Registers the name of a cluster object, so that it is shown even if it looks like a secret
    /// or equals one. If it is a DNS name, its parent domains become allowed words.
    pub fn allow_name(&mut self, name: &str) {
        if !name.is_empty() {
            self.allowed_names.insert(name.to_owned());
            self.allow_word(name);
            let mut domain = name.trim_end_matches('.');
            while let Some((_, parent)) = domain.split_once('.') {
                self.allowed_words.extend([domain.to_owned(), domain.to_ascii_lowercase()]);
                domain = parent;
            }
        }
    }

    /// Keeps `word`, and its parts between `:`, `/`, `@` and `=`, from being removed merely for
    /// looking like a secret. Unlike with `allow_name`, the word is still removed if it turns out
    /// to be a password.
    pub fn allow_word(&mut self, word: &str) {
        let parts = word.split([':', '/', '@', '=']).map(str::to_owned);
        self.allowed_words.extend(parts.chain([word.to_owned()]));
    }

    pub(crate) fn allow_name_from_field(&mut self, key: &str, value: &str) {
        if NAME_FIELD_KEYS.contains(&key) && is_plain_name(value) {
            self.allow_name(value);
        }
    }

    /// Returns a placeholder, unless the value is an allowed name or too trivial to be a secret,
    /// such as yes, no, 20s or 10.0.0.1.
    pub fn redact_unknown_value(&mut self, value: &str) -> String {
        if is_too_trivial_for_secret(value) || self.allowed_names.contains(value) {
            return value.to_owned();
        }
        self.assign_placeholder(value, true)
    }

    /// Returns a placeholder if `name` marks the value as a secret, even if the value is a common
    /// word. Otherwise returns `None`.
    pub fn redact_if_secret_key(&mut self, name: &str, value: &str) -> Option<String> {
        let everywhere = !is_too_trivial_for_secret(value) && !self.allowed_names.contains(value);
        if !is_secret_key(name) {
            return None;
        }
        let removed = self.assign_placeholder(value, everywhere);
        // A value under a secret key is searched for even below the usual minimum length.
        if everywhere && self.placeholder_numbers.contains_key(value.trim()) {
            self.secrets_to_remove_everywhere.insert(value.trim().to_owned());
        }
        Some(removed)
    }

    /// For values whose key is known to be harmless. A plain name is kept and allowed from now on;
    /// anything else is redacted as free text.
    pub fn redact_value_of_harmless_key(&mut self, value: &str) -> String {
        if is_plain_name(value) {
            self.allow_word(value);
            return value.to_owned();
        }
        self.redact_text(value)
    }

    /// Keeps the program and the option names, and redacts all other arguments as unknown values.
    pub fn redact_command_line(&mut self, args: &[String]) -> Vec<String> {
        let mut secret_follows = false;
        let redact_arg = |(index, arg): (usize, &String)| {
            let (name, value) = arg.split_once('=').unwrap_or((arg, ""));
            let is_option = name.len() == 2 || name.starts_with("--");
            let is_option = is_option && name.starts_with('-') && is_plain_name(name);
            let is_secret =
                std::mem::replace(&mut secret_follows, is_option && is_secret_key(name));
            match () {
                () if index == 0 && is_plain_name(arg) => arg.clone(),
                () if is_option && value.is_empty() => arg.clone(),
                () if is_option => format!("{name}={}", self.redact_unknown_value(value)),
                () if is_secret => self.assign_placeholder(arg, true),
                () => self.redact_unknown_value(arg),
            }
        };
        args.iter().enumerate().map(redact_arg).collect()
    }

    pub fn redact_field(&mut self, key: &str, value: &str) -> String {
        if is_secret_key(key)
            && !is_too_trivial_for_secret(value)
            && !self.allowed_names.contains(value)
        {
            return self.assign_placeholder(value, true);
        }
        self.redact_text(value)
    }

    /// Redacts free text, such as a log or an error message, word by word.
    pub fn redact_text(&mut self, text: &str) -> String {
        let (mut out, mut rest) = (String::with_capacity(text.len()), text);
        while !rest.is_empty() {
            let (separator, word, after) = split_first_word(rest);
            out += separator;
            rest = &rest[separator.len()..];
            if word.contains("://") {
                out += &self.redact_url(word);
                rest = after;
            } else if let Some(SecretSpan {
                start: from,
                end: to,
                is_certainly_secret: is_certain,
            }) = find_secret_after_keyword(rest, word)
            {
                out += &rest[..from];
                out += &self.assign_placeholder(&rest[from..to], is_certain);
                rest = &rest[to..];
            } else {
                out += &self.redact_word(word);
                rest = after;
            }
        }
        out
    }

    /// Keeps the scheme and the host, and redacts the credentials and the path.
    fn redact_url(&mut self, url: &str) -> String {
        let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(u, r)| (Some(u), r));
        let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        if scheme.split_once('=').is_some_and(|(key, _)| is_secret_key(key)) {
            return self.assign_placeholder(url, true);
        }
        let mut out = format!("{}://", self.redact_word(scheme));
        if let Some(user) = user {
            out += &self.assign_placeholder(user, true);
            out.push('@');
            user.split(':')
                .skip(1)
                .for_each(|password| drop(self.assign_placeholder(password, true)));
        }
        out += host;
        match path {
            "" | "/" => out += path,
            // The path of a `tierce://` identity or a host-less URL holds names that are worth
            // keeping.
            path if host.is_empty() || scheme.ends_with("tierce") => out += &self.redact_word(path),
            path => {
                let is_certain =
                    path.split(['/', '?', '&', '=']).any(|part| !self.is_harmless(part));
                out += &self.assign_placeholder(path, is_certain);
            }
        }
        out
    }

    /// Decides by the shape of the word alone; the caller has found no keyword that marks it as a
    /// secret.
    fn redact_word(&mut self, word: &str) -> String {
        if self.is_harmless(word) {
            return word.to_owned();
        }
        match (word.split_once('='), word.rsplit_once('@')) {
            _ if word.len() > MAX_SCANNED_VALUE_BYTES => self.assign_placeholder(word, true),
            (Some((key, value)), _) if self.is_harmless(key) => {
                format!("{key}={}", self.redact_word(value))
            }
            (_, Some((user, host))) if self.is_harmless(host) => {
                user.split(':')
                    .skip(1)
                    .for_each(|password| drop(self.assign_placeholder(password, true)));
                format!("{}@{host}", self.assign_placeholder(user, true))
            }
            _ => self.assign_placeholder(word, true),
        }
    }

    fn is_harmless(&self, word: &str) -> bool {
        let is_allowed = |part: &str| {
            self.allowed_words.contains(part)
                || strip_underscored_label(part)
                    .is_some_and(|name| self.allowed_words.contains(name))
        };
        let word = word.trim_matches(|c: char| c.is_ascii_punctuation() && !"-/_".contains(c));
        // USER:PASSWORD@HOST is checked separately, because each of its parts may look like a plain
        // word.
        let has_password = word.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
        is_allowed(word) || !has_password && has_harmless_shape(word, &is_allowed)
    }

    /// With `everywhere`, the value is also registered for removal from all other texts.
    fn assign_placeholder(&mut self, value: &str, everywhere: bool) -> String {
        let value = value.trim();
        if value.is_empty() || value.starts_with("[removed") {
            return value.to_owned();
        }
        let next_number = self.placeholder_numbers.len() + 1;
        let is_new = !self.placeholder_numbers.contains_key(value);
        let number = *self.placeholder_numbers.entry(value.to_owned()).or_insert(next_number);
        if everywhere
            && value.len() >= MIN_SEARCHED_SECRET_BYTES
            && !is_too_trivial_for_secret(value)
        {
            self.secrets_to_remove_everywhere.insert(value.to_owned());
        }
        // Scan the value for embedded secrets too, because a log may contain only a part of it,
        // such as the password from a line of options.
        if is_new
            && value.len() <= MAX_SCANNED_VALUE_BYTES
            && value.contains(|c: char| c.is_whitespace() || "=:,;&".contains(c))
        {
            self.redact_text(value);
        }
        if is_new && everywhere && value.len() <= MAX_SCANNED_VALUE_BYTES {
            for part in split_into_fragments(value) {
                self.redact_unknown_value(&part);
            }
        }
        format!("[removed {number}]")
    }

    /// Call this after the first pass: the result covers only the secrets found so far, in all
    /// their encodings.
    pub fn build_redactions(&self) -> Redactions {
        let mut redactions = Redactions::default();
        for value in self.secrets_to_remove_everywhere.difference(&self.allowed_names) {
            for form in encoded_forms(value) {
                redactions.add_pattern(&form, self.placeholder_numbers[value]);
            }
        }
        for forms in redactions.patterns_by_prefix.values_mut() {
            forms.sort_by_key(|pattern| std::cmp::Reverse(pattern.bytes.len()));
        }
        redactions
    }
}

#[derive(Debug)]
struct SecretPattern {
    bytes: Vec<u8>,
    placeholder_number: usize,
}

/// The second pass of redaction: removes known secrets wherever they occur, regardless of context.
#[derive(Debug, Default)]
pub struct Redactions {
    /// Keyed by the first two bytes. Each list is sorted longest first, so that the longest match
    /// wins.
    patterns_by_prefix: HashMap<[u8; 2], Vec<SecretPattern>>,
    omits_placeholder_numbers: bool,
}

impl Redactions {
    /// Writes a bare `[removed]`. Use it for texts redacted on another machine, whose numbers mean
    /// different values.
    #[must_use]
    pub fn without_placeholder_numbers(self) -> Self {
        Self { omits_placeholder_numbers: true, ..self }
    }

    fn add_pattern(&mut self, form: &str, number: usize) {
        if let Some(first) = form.as_bytes().first_chunk() {
            let pattern = SecretPattern { bytes: form.into(), placeholder_number: number };
            self.patterns_by_prefix.entry(*first).or_default().push(pattern);
        }
    }

    pub fn remove_secrets_from(&self, text: &str) -> String {
        let (bytes, mut out, mut offset) = (text.as_bytes(), Vec::with_capacity(text.len()), 0);
        while offset < bytes.len() {
            let Some(SecretPattern { bytes: form, placeholder_number: number }) =
                self.match_at(bytes, offset)
            else {
                out.push(bytes[offset]);
                offset += 1;
                continue;
            };
            let number =
                if self.omits_placeholder_numbers { String::new() } else { format!(" {number}") };
            out.extend(format!("[removed{number}]").into_bytes());
            offset += form.len();
        }
        String::from_utf8_lossy(&out).into_owned()
    }

    fn match_at(&self, text: &[u8], offset: usize) -> Option<&SecretPattern> {
        let forms = self.patterns_by_prefix.get(text[offset..].first_chunk::<2>()?)?;
        forms.iter().find(|SecretPattern { bytes: form, .. }| {
            let is_word_byte = |offset: Option<usize>| {
                offset.and_then(|offset| text.get(offset)).is_some_and(u8::is_ascii_alphanumeric)
            };
            let whole_word_only =
                form.len() < MIN_SUBSTRING_MATCH_BYTES || form.iter().all(u8::is_ascii_digit);
            text[offset..].starts_with(form)
                && !(whole_word_only
                    && (is_word_byte(offset.checked_sub(1))
                        || is_word_byte(Some(offset + form.len()))))
        })
    }
}

/// The replacement for a secret in a log or an error.
pub const MASK: &str = "***";

/// Replaces each of the known `secrets` with [`MASK`], also in its encodings for URLs, JSON, XML,
/// shells and base64. Unlike [`Redactor::redact_text`], it leaves all other words as they are.
pub fn mask_secrets(text: &str, secrets: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut patterns: Vec<_> =
        secrets.into_iter().flat_map(|secret| encoded_forms(secret.as_ref())).collect();
    patterns.retain(|form| !form.is_empty());
    // The longest go first, because one secret may contain another.
    patterns.sort_by(|a, b| (b.len(), b).cmp(&(a.len(), a)));
    patterns.iter().fold(text.to_owned(), |text, form| text.replace(form, MASK))
}

/// Returns the DNS name that a record such as `_ticket.NAME` belongs to (RFC 8552).
fn strip_underscored_label(record: &str) -> Option<&str> {
    let (label, name) = record.strip_prefix('_')?.split_once('.')?;
    label.bytes().all(|b| b.is_ascii_lowercase()).then_some(name)
}

/// The parts of a value that a program may print alone: the strings in JSON, or else its lines.
fn split_into_fragments(value: &str) -> Vec<String> {
    use serde_json::Value;
    let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_str(value) else {
        return value.lines().filter(|line| *line != value).map(str::to_owned).collect();
    };
    let (mut pending, mut strings) = (vec![json], Vec::new());
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) => strings.push(text),
            Value::Array(items) => pending.extend(items),
            Value::Object(items) => pending.extend(items.into_values()),
            _ => {}
        }
    }
    strings
}

/// Includes the plain value, and its JSON, URL, XML, shell and base64 encodings.
fn encoded_forms(value: &str) -> HashSet<String> {
    let json = |text: &str| {
        let quoted = serde_json::Value::from(text).to_string();
        quoted[1..quoted.len() - 1].to_owned()
    };
    let url = |hex: fn(u8) -> String| {
        let is_unreserved = |b: u8| b.is_ascii_alphanumeric() || b"-_.~".contains(&b);
        let byte = |b: u8| if is_unreserved(b) { char::from(b).to_string() } else { hex(b) };
        value.bytes().map(byte).collect::<String>()
    };
    let xml = value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let mut forms = HashSet::from([
        value.to_owned(),
        json(value),
        json(&json(value)),
        url(|b| format!("%{b:02X}")),
        url(|b| format!("%{b:02x}")),
        url(|b| if b == b' ' { "+".to_owned() } else { format!("%{b:02X}") }),
        xml.replace('"', "&quot;"),
        xml.replace('"', "&quot;").replace('\'', "&apos;"),
        xml,
        value.replace('\'', r"'\''"),
    ]);
    // Within a longer text, the value can start at any of the three offsets of a base64 group.
    for skipped in 0..3 {
        let rest = value.as_bytes().get(skipped..).unwrap_or_default();
        let full_groups = &rest[..rest.len() / 3 * 3];
        if full_groups.len() >= 6 {
            forms.insert(BASE64.encode(full_groups));
        }
    }
    forms
}
