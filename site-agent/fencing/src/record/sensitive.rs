//! Finds sensitive text in device responses.
//!
//! In JSON and XML, a value is sensitive unless it is a short number or a path, or its key matches
//! `PUBLIC_FIELD_REGEX`. Other text can only be searched with patterns.

use std::net::Ipv6Addr;
use std::sync::LazyLock;

use regex_lite::{Regex, escape};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SensitivityKind {
    Secret,
    Token,
    IpAddress,
    MacAddress,
    Uuid,
    Name,
    OtherValue,
    /// Not sensitive, such as a state, a version or an error.
    Public,
}

/// In each regex, the group `value` captures the sensitive text. If several match the same text,
/// the first decides its kind.
const SENSITIVE_PATTERNS: &[(SensitivityKind, &str)] = &[
    (SensitivityKind::Uuid, r"(?i)(?<value>[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})"),
    (
        SensitivityKind::MacAddress,
        r"(?i)\b(?<value>([\da-f]{2}[: -]){5,7}[\da-f]{2}|([\da-f]{4}\.){2}[\da-f]{4})\b",
    ),
    (SensitivityKind::IpAddress, r"(?:^|[^\d.])(?<value>\d+(\.\d+)+)"),
    (SensitivityKind::IpAddress, r"(?i)(?<value>[\da-f]*:[\da-f]*:[\da-f:]*[\da-f])"),
    (
        SensitivityKind::Token,
        r"(?i)^(set-cookie: *[^=]*=|[\w-]*(token|authorization): *)(?<value>.+)",
    ),
    (
        SensitivityKind::Token,
        r#"(?ix) (token|pass(word|wd|phrase)|secret|(^|[^-])cookie|ticket|session_?id|key|community)
            ["']? [\ \t]* [:=>] [\ \t]* ["']? (?<value>[^"'<>,;&\s{\[]+)"#,
    ),
    (SensitivityKind::Token, r"(?<value>[A-Za-z\d+/]{40,}=+|[\w+=-]{20,})"),
    // An SNMP string value, which the dialogue stores with the prefix "s ".
    (SensitivityKind::Name, r"^s (?<value>[^/\n]*[A-Za-z][^/\n]*)$"),
    (SensitivityKind::Name, r"(?<value>[\w.-]+)@[\w.-]"),
    (SensitivityKind::Name, r"[\w.-]@(?<value>[\w.-]*\w)"),
    (SensitivityKind::Name, r"(?i)\b(?<value>([a-z\d-]+\.){2,}[a-z]{2,})\b"),
];

/// Matches `label: value` and `label = value` in terminal output, for labels such as "serial" or
/// "contact". The value ends at the end of the line or at two spaces. After "=", a comma also ends
/// it.
const LABELLED_VALUE_REGEX: &str = r"(?ix)
    (serial[\w\ .]{0,8}|s/n|\bsn|\bsku|asset[\w\ ]{0,5}|location|contact|owner|name|descr\w*|label)
    [\ \t]* (: [\ \t]* (?<value>(\S+\ ?)+) | = [\ \t]* (?<field>([^\s,]+\ ?)+))";
/// Matches a JSON string and captures its content as `value`. The group `key` matches only if a
/// colon follows, which makes the string an object key.
const JSON_STRING_REGEX: &str = r#""(?<value>([^"\\]|\\.)*)"(?<key>\s*:)?"#;
const XML_VALUE_REGEXES: &[&str] =
    &[r#"(?<key>[\w:-]+)\s*=\s*"(?<value>[^"]*)""#, r"<(?<key>[\w:-]+)[^<>]*>(?<value>[^<>]+)<"];
const PUBLIC_FIELD_REGEX: &str = "(?ix) state|status|power|presence|health|online|running|type\
    |version|model
    |firmware|manufacturer|vendor|message|error|result|code$|href|dn$|odata|xmlns|encoding";

fn compile_regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a test compiles each pattern")
}

/// A pattern for a secret in each form in which a device may repeat it: escaped for a URL, for JSON
/// or for XML, in another case, or wrapped over lines.
pub(super) fn encoded_secret_regex(secret: &str) -> Option<Regex> {
    let forms = secret.chars().map(|c| match escape(&c.to_string()) {
        plain if c.is_ascii_alphanumeric() => plain,
        other => format!(
            r"(?:&#?\w+;|(?:%\w\w){{1,{}}}|(?:\\u\w{{4}}){{1,{}}}|\\?{other}|\+)",
            c.len_utf8(),
            c.len_utf16()
        ),
    });
    // A very short secret needs word boundaries, or it would match inside ordinary words.
    let needs_boundary = |c: Option<char>| secret.len() < 4 && c.is_some_and(char::is_alphanumeric);
    let [start, end] = [secret.chars().next(), secret.chars().last()]
        .map(|c| if needs_boundary(c) { r"\b" } else { "" });
    let case = if secret.len() < 8 { "" } else { "(?i)" };
    Regex::new(&format!("{case}{start}{}{end}", forms.collect::<Vec<_>>().join(r"(?: ?\n)?"))).ok()
}

pub(super) fn find_sensitive_texts(text: &str) -> Vec<(SensitivityKind, &str)> {
    static KEYED_VALUE_REGEXES: LazyLock<Vec<(SensitivityKind, Regex)>> = LazyLock::new(|| {
        SENSITIVE_PATTERNS.iter().map(|(kind, text)| (*kind, compile_regex(text))).collect()
    });
    let mut matches = Vec::new();
    for (kind, pattern) in &*KEYED_VALUE_REGEXES {
        for groups in pattern.captures_iter(text) {
            let Some(value) = groups.name("value") else { continue };
            let (is_whole_match, value) = (groups[0].len() == value.len(), value.as_str().trim());
            let is_sensitive = match kind {
                SensitivityKind::IpAddress => is_ip_address(value),
                // A long word without a label counts as a token only if it mixes letters and
                // digits. Otherwise it is probably an identifier of the device's API.
                SensitivityKind::Token if is_whole_match => {
                    value.contains(char::is_numeric) && value.contains(char::is_alphabetic)
                }
                _ => true,
            };
            matches.extend(is_sensitive.then_some((*kind, value)));
        }
    }
    matches
}

/// Parses IPv4 by hand, because some devices pad its parts with zeros, which `Ipv4Addr` rejects.
/// 0.0.0.0 does not count.
fn is_ip_address(text: &str) -> bool {
    let parts: Option<Vec<u8>> = text.split('.').map(|part| part.parse().ok()).collect();
    parts.is_some_and(|parts| parts.len() == 4 && parts != [0; 4])
        || text.parse::<Ipv6Addr>().is_ok()
}

/// Classifies each JSON, XML or labelled value as `Public` or `OtherValue`.
pub(super) fn classify_keyed_values(text: &str) -> Vec<(SensitivityKind, &str)> {
    static KEYED_VALUE_REGEXES: LazyLock<[Regex; 5]> = LazyLock::new(|| {
        [
            LABELLED_VALUE_REGEX,
            JSON_STRING_REGEX,
            XML_VALUE_REGEXES[0],
            XML_VALUE_REGEXES[1],
            PUBLIC_FIELD_REGEX,
        ]
        .map(compile_regex)
    });
    let [labelled, json, attribute, element, public_fields] = &*KEYED_VALUE_REGEXES;
    let mut pairs = Vec::new();
    if text.trim_start().starts_with(['{', '[']) && text.contains('"') {
        // The strings of an array belong to the key before it.
        let mut key = "";
        for groups in json.captures_iter(text) {
            let value = groups.name("value").map_or("", |value| value.as_str());
            if groups.name("key").is_some() { key = value } else { pairs.push((key, value)) }
        }
    } else if text.contains("</") || text.contains("/>") {
        for groups in [attribute, element].into_iter().flat_map(|regex| regex.captures_iter(text)) {
            let Some((key, value)) = groups.name("key").zip(groups.name("value")) else { continue };
            // In XML-RPC, the first element of a `<member>` holds a field name, which is public.
            let is_field = text[..key.start()].ends_with("<member><");
            pairs.push((if is_field { "type" } else { key.as_str() }, value.as_str()));
        }
    } else {
        let values =
            labelled.captures_iter(text).filter_map(|g| g.name("value").or(g.name("field")));
        pairs.extend(values.map(|value| ("", value.as_str())));
    }
    let kind = |(key, value): (&str, _)| {
        let value: &str = str::trim(value);
        let is_number = value.len() < 6 && !value.contains(char::is_alphabetic);
        // A path is not replaced as a whole, because later requests may reuse parts of it.
        // Sensitive names inside the path are still replaced.
        let is_public = is_number
            || value.starts_with('/')
            || public_fields.is_match(key) && !key.to_lowercase().contains("service");
        (if is_public { SensitivityKind::Public } else { SensitivityKind::OtherValue }, value)
    };
    pairs.into_iter().map(kind).collect()
}
