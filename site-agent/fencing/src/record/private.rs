//! Finds the parts of a device's answer that are private.
//!
//! In JSON and XML, every value is private unless its key is about the power or the product. In
//! other text, only patterns can tell.

use std::net::Ipv6Addr;
use std::sync::LazyLock;

use regex_lite::{Regex, escape};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Secret,
    Token,
    Address,
    Mac,
    Uuid,
    Name,
    Value,
    /// Not private: a state, a version, an error.
    Fact,
}

/// The group `it` is the text. The first pattern that finds a text decides its kind.
const PATTERNS: &[(Kind, &str)] = &[
    (Kind::Uuid, r"(?i)(?<it>[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})"),
    (Kind::Mac, r"(?i)\b(?<it>([\da-f]{2}[: -]){5,7}[\da-f]{2}|([\da-f]{4}\.){2}[\da-f]{4})\b"),
    (Kind::Address, r"(?:^|[^\d.])(?<it>\d+(\.\d+)+)"),
    (Kind::Address, r"(?i)(?<it>[\da-f]*:[\da-f]*:[\da-f:]*[\da-f])"),
    (Kind::Token, r"(?i)^(set-cookie: *[^=]*=|[\w-]*(token|authorization): *)(?<it>.+)"),
    (
        Kind::Token,
        r#"(?ix) (token|pass(word|wd|phrase)|secret|(^|[^-])cookie|ticket|session_?id|key|community)
            ["']? [\ \t]* [:=>] [\ \t]* ["']? (?<it>[^"'<>,;&\s{\[]+)"#,
    ),
    (Kind::Token, r"(?<it>[A-Za-z\d+/]{40,}=+|[\w+=-]{20,})"),
    // A string in SNMP.
    (Kind::Name, r"^s (?<it>[^/\n]*[A-Za-z][^/\n]*)$"),
    (Kind::Name, r"(?<it>[\w.-]+)@[\w.-]"),
    (Kind::Name, r"[\w.-]@(?<it>[\w.-]*\w)"),
    (Kind::Name, r"(?i)\b(?<it>([a-z\d-]+\.){2,}[a-z]{2,})\b"),
];

/// A labelled value on a terminal. It ends with its line, or with two blanks. After "=", a comma
/// ends it, too.
const LABELLED: &str = r"(?ix)
    (serial[\w\ .]{0,8}|s/n|\bsn|\bsku|asset[\w\ ]{0,5}|location|contact|owner|name|descr\w*|label)
    [\ \t]* (: [\ \t]* (?<it>(\S+\ ?)+) | = [\ \t]* (?<field>([^\s,]+\ ?)+))";
/// A string of JSON. With `key`, it is the key of what follows.
const JSON: &str = r#""(?<it>([^"\\]|\\.)*)"(?<key>\s*:)?"#;
const XML: &[&str] =
    &[r#"(?<key>[\w:-]+)\s*=\s*"(?<it>[^"]*)""#, r"<(?<key>[\w:-]+)[^<>]*>(?<it>[^<>]+)<"];
/// The keys whose values are facts about the device.
const FACTS: &str = r"(?ix) state|status|power|presence|health|online|running|type|version|model
    |firmware|manufacturer|vendor|message|error|result|code$|href|dn$|odata|xmlns|encoding";

fn compiled(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a test compiles each pattern")
}

/// A pattern for a secret in each form in which a device may repeat it: escaped for a URL, for JSON
/// or for XML, in another case, or wrapped over lines.
pub(super) fn disguises(secret: &str) -> Option<Regex> {
    let forms = secret.chars().map(|c| match escape(&c.to_string()) {
        plain if c.is_ascii_alphanumeric() => plain,
        other => format!(
            r"(?:&#?\w+;|(?:%\w\w){{1,{}}}|(?:\\u\w{{4}}){{1,{}}}|\\?{other}|\+)",
            c.len_utf8(),
            c.len_utf16()
        ),
    });
    // A very short one would hit parts of ordinary words.
    let edge = |c: Option<char>| secret.len() < 4 && c.is_some_and(char::is_alphanumeric);
    let [start, end] =
        [secret.chars().next(), secret.chars().last()].map(|c| if edge(c) { r"\b" } else { "" });
    let case = if secret.len() < 8 { "" } else { "(?i)" };
    Regex::new(&format!("{case}{start}{}{end}", forms.collect::<Vec<_>>().join(r"(?: ?\n)?"))).ok()
}

/// What the patterns find.
pub(super) fn by_form(text: &str) -> Vec<(Kind, &str)> {
    static ALL: LazyLock<Vec<(Kind, Regex)>> =
        LazyLock::new(|| PATTERNS.iter().map(|(kind, text)| (*kind, compiled(text))).collect());
    let mut all = Vec::new();
    for (kind, pattern) in &*ALL {
        for groups in pattern.captures_iter(text) {
            let Some(it) = groups.name("it") else { continue };
            let (alone, it) = (groups[0].len() == it.len(), it.as_str().trim());
            let private = match kind {
                Kind::Address => is_address(it),
                // A long word without a digit is a name in the device's API.
                Kind::Token if alone => {
                    it.contains(char::is_numeric) && it.contains(char::is_alphabetic)
                }
                _ => true,
            };
            all.extend(private.then_some((*kind, it)));
        }
    }
    all
}

/// Some devices pad the parts of an IPv4 address with zeros.
fn is_address(text: &str) -> bool {
    let parts: Option<Vec<u8>> = text.split('.').map(|part| part.parse().ok()).collect();
    parts.is_some_and(|parts| parts.len() == 4 && parts != [0; 4])
        || text.parse::<Ipv6Addr>().is_ok()
}

/// The values in an answer, each a [`Kind::Fact`] or a [`Kind::Value`].
pub(super) fn by_key(text: &str) -> Vec<(Kind, &str)> {
    static ALL: LazyLock<[Regex; 5]> =
        LazyLock::new(|| [LABELLED, JSON, XML[0], XML[1], FACTS].map(compiled));
    let [labelled, json, attribute, element, facts] = &*ALL;
    let mut pairs = Vec::new();
    if text.trim_start().starts_with(['{', '[']) && text.contains('"') {
        // The strings of an array belong to the key before it.
        let mut key = "";
        for groups in json.captures_iter(text) {
            let it = groups.name("it").map_or("", |it| it.as_str());
            if groups.name("key").is_some() { key = it } else { pairs.push((key, it)) }
        }
    } else if text.contains("</") || text.contains("/>") {
        for groups in [attribute, element].into_iter().flat_map(|one| one.captures_iter(text)) {
            let Some((key, it)) = groups.name("key").zip(groups.name("it")) else { continue };
            // There, XML-RPC has the name of a field.
            let is_field = text[..key.start()].ends_with("<member><");
            pairs.push((if is_field { "type" } else { key.as_str() }, it.as_str()));
        }
    } else {
        let values = labelled.captures_iter(text).filter_map(|g| g.name("it").or(g.name("field")));
        pairs.extend(values.map(|it| ("", it.as_str())));
    }
    let kind = |(key, it): (&str, _)| {
        let it: &str = str::trim(it);
        let is_number = it.len() < 6 && !it.contains(char::is_alphabetic);
        // A request may repeat a part of a path. So only the names in it are replaced.
        let is_fact = is_number
            || it.starts_with('/')
            || facts.is_match(key) && !key.to_lowercase().contains("service");
        (if is_fact { Kind::Fact } else { Kind::Value }, it)
    };
    pairs.into_iter().map(kind).collect()
}
