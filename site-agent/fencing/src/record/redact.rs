//! Replaces secrets, addresses, serial numbers and names with stand-ins.
//!
//! It first learns which texts to replace, and then replaces each of them everywhere. So a request
//! that repeats a part of an answer still fits that answer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use data_encoding::BASE64_NOPAD;
use regex_lite::Regex;
use serde::Serialize;

/// The simulator's own address, user and password.
const ADDRESS: &str = "127.0.0.1";
const USER: &str = "fence";
const SECRET: &str = "secret";

/// The domains of the APIs of public clouds.
const CLOUDS: &[&str] =
    &[".aliyuncs.com", ".amazonaws.com", ".azure.com", ".cloud.ibm.com", ".googleapis.com"];

/// A text that is not in the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Replaced {
    /// "secret", "token", "address", "MAC address", "UUID", "name" or "value".
    pub kind: &'static str,
    /// The text. `None` for a secret or a token.
    pub was: Option<String>,
    /// What the file has instead.
    pub stand_in: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Secret,
    Token,
    Address,
    Mac,
    Uuid,
    Name,
    Value,
}

/// The group `it` is the text to replace. The first pattern that finds a text decides its kind.
const PATTERNS: &[(Kind, &str)] = &[
    (Kind::Uuid, r"(?i)(?<it>[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})"),
    (Kind::Mac, r"(?i)\b(?<it>([\da-f]{2}[: -]){5,7}[\da-f]{2}|([\da-f]{4}\.){2}[\da-f]{4})\b"),
    (Kind::Address, r"(?:^|[^\d.])(?<it>\d+(\.\d+)+)"),
    (Kind::Address, r"(?i)(?<it>[\da-f]*:[\da-f]*:[\da-f:]*[\da-f])"),
    (Kind::Token, r"(?i)^(set-cookie: *[^=]*=|[\w-]*(token|authorization): *)(?<it>.+)"),
    (
        Kind::Token,
        r#"(?ix) (token|pass(word|wd|phrase)|secret|(^|[^-])cookie|ticket|session_?id|key|community)
            ["']? [\ \t]* [:=>] [\ \t]* ["']? (?<it>[^"'<>,;\s{\[]+)"#,
    ),
    (Kind::Token, r"(?<it>[A-Za-z\d+/]{40,}=+|[\w+=-]{20,})"),
    (
        Kind::Value,
        r#"(?ix) (serial[\w\ .]{0,8}|s/n|\bsn|\bsku|asset[\w\ ]{0,5}|location|contact|owner
            |name|description|label)
            ["']? [\ \t]* [:=>] [\ \t]* ["']? (?<it>([^"'<>,;\s{\[/]+\ ?)+)"#,
    ),
    // A string in SNMP.
    (Kind::Name, r"^s (?<it>[^/\n]*[A-Za-z][^/\n]*)$"),
    (Kind::Name, r"(?<it>[\w.-]+)@[\w.-]"),
    (Kind::Name, r"[\w.-]@(?<it>[\w.-]*\w)"),
    (Kind::Name, r"(?i)\b(?<it>([a-z\d-]+\.){2,}[a-z]{2,})\b"),
];

pub(super) struct Redactor {
    /// The agent's source code. What it contains is public, and the agent may depend on it.
    public: String,
    /// Longest first.
    known: BTreeMap<(Reverse<usize>, String), (Kind, String)>,
    used: BTreeSet<String>,
}

impl Redactor {
    pub(super) fn new(public: impl Into<String>) -> Self {
        Self { public: public.into(), known: BTreeMap::new(), used: BTreeSet::new() }
    }

    fn insert(&mut self, text: &str, kind: Kind, stand_in: String) {
        if !text.is_empty() {
            self.known.entry((Reverse(text.len()), text.to_owned())).or_insert((kind, stand_in));
        }
    }

    /// The next stand-in. It keeps the form of the text, which an agent may parse.
    fn stand_in(&self, kind: Kind, text: &str) -> String {
        let n = 1 + self.known.values().filter(|(other, _)| *other == kind).count();
        let (high, low) = (n >> 8, n & 255);
        match kind {
            Kind::Secret => SECRET.to_owned(),
            Kind::Token => format!("token{n}"),
            Kind::Address if text.contains(':') => format!("2001:db8::{n:x}"),
            Kind::Address => format!("198.18.{high}.{low}"),
            Kind::Mac => format!("02:00:00:00:{high:02x}:{low:02x}"),
            Kind::Uuid => format!("00000000-0000-4000-8000-{n:012x}"),
            Kind::Name => format!("name{n}"),
            Kind::Value => format!("value{n}"),
        }
    }

    fn is_public(&self, text: &str) -> bool {
        text.len() < 2
            || ["true", "false", "null"].contains(&text)
            || self.public.match_indices(text).any(|(at, _)| is_word(&self.public, at, text))
    }

    /// Keeps those of these host names that belong to a cloud. An agent builds them from parts.
    pub(super) fn spare_clouds<'a>(&mut self, hosts: impl Iterator<Item = &'a String>) {
        let is_cloud = |host: &&String| CLOUDS.iter().any(|cloud| host.ends_with(cloud));
        self.public.extend(hosts.filter(is_cloud).flat_map(|host| [" ", host]));
    }

    pub(super) fn learn_parameters(&mut self, all: &BTreeMap<String, String>, secrets: &[String]) {
        let get = |names: [&str; 2]| names.iter().find_map(|name| all.get(*name));
        let user = get(["username", "login"]).map_or("", String::as_str);
        for secret in secrets {
            let json = serde_json::to_string(secret).unwrap_or_default();
            let xml = secret.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            let forms = [
                secret.clone(),
                secret.replace(' ', "+"),
                json.get(1..json.len().saturating_sub(1)).unwrap_or_default().to_owned(),
                xml.replace('"', "&quot;"),
                xml,
                BASE64_NOPAD.encode(secret.as_bytes()),
                BASE64_NOPAD.encode(format!("{user}:{secret}").as_bytes()),
            ];
            for form in forms {
                self.insert(&form, Kind::Secret, SECRET.to_owned());
            }
        }
        if !self.is_public(user) {
            self.insert(user, Kind::Name, USER.to_owned());
        }
        if let Some(address) = get(["ip", "ipaddr"]) {
            self.insert(address, Kind::Address, ADDRESS.to_owned());
        }
        for (kind, text) in all.values().flat_map(|value| found(value)) {
            self.learn(kind, text);
        }
    }

    fn learn(&mut self, kind: Kind, text: &str) {
        if !self.is_public(text) {
            self.insert(text, kind, self.stand_in(kind, text));
        }
    }

    /// `names` are those of plugs. A number or a path such as "fc1/2" is a position, and stays.
    pub(super) fn learn_names(&mut self, names: &BTreeSet<String>, hide: &[String]) {
        for text in hide {
            self.insert(text, Kind::Secret, "hidden".to_owned());
        }
        for name in names.iter().filter(|n| n.contains(char::is_alphabetic) && !n.contains('/')) {
            let is_uuid = found(name).first() == Some(&(Kind::Uuid, name));
            self.learn(if is_uuid { Kind::Uuid } else { Kind::Name }, name);
        }
    }

    /// Learns from the answers of each run of the agent.
    pub(super) fn learn_from<'a>(&mut self, runs: impl Iterator<Item = Vec<&'a str>>) {
        let runs: Vec<Vec<_>> = runs.map(|run| run.into_iter().flat_map(found).collect()).collect();
        let sets: Vec<BTreeSet<_>> = runs.iter().map(|r| r.iter().map(|f| f.1).collect()).collect();
        for &(kind, text) in runs.iter().flatten() {
            // Each login has a session of its own. The simulator plays one and the same for all.
            let once = sets.iter().filter(|set| set.contains(text)).count() == 1;
            match kind {
                Kind::Token if once && !self.is_public(text) => {
                    self.insert(text, kind, "token0".to_owned());
                }
                Kind::Uuid if once => {
                    self.insert(text, kind, "00000000-0000-4000-8000-000000000000".to_owned());
                }
                _ => self.learn(kind, text),
            }
        }
    }

    pub(super) fn apply(&mut self, text: &str) -> String {
        let mut spans = Vec::new();
        for ((_, known), (kind, stand_in)) in &self.known {
            // A very short secret would hit parts of ordinary words.
            let anywhere = *kind == Kind::Secret && known.len() > 3;
            let places = text.match_indices(known.as_str()).map(|(at, _)| at);
            let places = places.filter(|at| anywhere || is_word(text, *at, known));
            spans.extend(places.map(|at| (at, Reverse(known.len()), known, stand_in)));
        }
        spans.sort();
        let (mut clean, mut done) = (String::new(), 0);
        for (at, Reverse(length), known, stand_in) in spans {
            if at >= done {
                clean.extend([&text[done..at], stand_in]);
                self.used.insert(known.clone());
            }
            done = done.max(at + length);
        }
        clean + &text[done..]
    }

    /// What [`Self::apply`] has replaced so far.
    pub(super) fn replaced(&self) -> Vec<Replaced> {
        let used = self.known.iter().filter(|((_, text), _)| self.used.contains(text));
        let entry = |((_, text), (kind, stand_in)): (&(_, String), &(Kind, String))| Replaced {
            kind: match kind {
                Kind::Secret => "secret",
                Kind::Token => "token",
                Kind::Address => "address",
                Kind::Mac => "MAC address",
                Kind::Uuid => "UUID",
                Kind::Name => "name",
                Kind::Value => "value",
            },
            was: (!matches!(kind, Kind::Secret | Kind::Token)).then(|| text.clone()),
            stand_in: stand_in.clone(),
        };
        let mut all: Vec<_> = used.map(entry).collect();
        all.retain(|one| one.was.as_ref() != Some(&one.stand_in));
        all.sort_by(|a, b| (a.kind, &a.stand_in).cmp(&(b.kind, &b.stand_in)));
        all.dedup();
        all
    }
}

/// Whether `word` at this place of `text` is not a part of a longer one.
fn is_word(text: &str, at: usize, word: &str) -> bool {
    let joins = |left: &str, right: &str| {
        left.ends_with(char::is_alphanumeric) && right.starts_with(char::is_alphanumeric)
    };
    // A terminal's colour code ends with a letter.
    let before = &text[..at];
    let coloured = before.rsplit_once("\u{1b}[").is_some_and(|(_, code)| {
        code.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').len() == 1
    });
    (coloured || !joins(before, word)) && !joins(word, &text[at + word.len()..])
}

/// The parts of a text that look private.
fn found(text: &str) -> Vec<(Kind, &str)> {
    static COMPILED: std::sync::LazyLock<Vec<(Kind, Regex)>> = std::sync::LazyLock::new(|| {
        PATTERNS.iter().filter_map(|(kind, text)| Some((*kind, Regex::new(text).ok()?))).collect()
    });
    let mut all = Vec::new();
    for (kind, pattern) in &*COMPILED {
        for groups in pattern.captures_iter(text) {
            let Some(it) = groups.name("it") else { continue };
            // There, XML-RPC has the name of a field.
            if groups.get(0).is_some_and(|all| text[..all.start()].ends_with("<member><")) {
                continue;
            }
            let (alone, it) = (groups[0].len() == it.len(), it.as_str().trim());
            let private = match kind {
                Kind::Address => it.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified()),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn redactor(answers: &[&str]) -> Redactor {
        let mut redactor = Redactor::new("prompt = 'apc>'; url = 'api.vendor.com'");
        let parameters =
            [("ip", "10.1.2.3"), ("username", "jdoe")].map(|(n, v)| (n.into(), v.into()));
        redactor.learn_parameters(&parameters.into(), &["p&ss \"1\"".to_owned()]);
        redactor.learn_names(&["7", "fc1/2", "payroll db", "apc"].map(str::to_owned).into(), &[]);
        redactor.learn_from(answers.iter().map(|answer| vec![*answer]));
        redactor
    }

    #[test]
    fn each_pattern_is_valid() {
        for (_, pattern) in PATTERNS {
            Regex::new(pattern).unwrap();
        }
    }

    #[test]
    fn private_text_goes() {
        for (answer, private) in [
            ("login jdoe p&ss \"1\"", "ss"),
            (r#"{"a":"p&ss \"1\""}"#, "ss"),
            ("<a b=\"p&amp;ss &quot;1&quot;\"/>", "ss"),
            ("pw=p&ss+\"1\"", "ss"),
            ("Basic amRvZTpwJnNzICIxIg==", "amRv"),
            ("[jdoe@kvm7 ~]#", "kvm7"),
            ("Last login: from 172.16.4.9.", "172"),
            ("via fe80::1c2:3ff:fe44:5566%eth0", "fe80"),
            ("MAC Address : 00 C0 B7 4A 12 9F", "4A"),
            ("Serial Number : ZA0737009413", "ZA07"),
            ("<serial_number>CZ1234</serial_number>", "CZ1234"),
            ("{\"SerialNumber\": \"X 99\"}", "99"),
            ("Name : rack-12   Date : 01/02\nContact : Jane Doe   Time", "Jane"),
            ("Name : rack-12   Date : 01/02", "rack"),
            ("mail ops@corp.example", "corp"),
            ("at vc.dc1.corp.lan", "dc1"),
            ("{\"value\":\"0f8e2b7a91c34d55a6e1b2c3d4e5f607\"}", "0f8e"),
            ("{\"ticket\":\"PVE:a:5F::x/y+z\"}", "x/y"),
            ("Set-Cookie: SID=abc", "abc"),
            ("7: \u{1b}[1;32mpayroll db\u{1b}[0m", "payroll"),
            ("id 4c4c4544-0042-3510-8052-b4c04f564433", "4c4c"),
        ] {
            let clean = redactor(&[answer]).apply(answer);
            assert!(!clean.contains(private), "{clean}");
        }
    }

    #[test]
    fn what_an_agent_parses_stays() {
        let answer = "apc> 7 fc1/2 v6.4.4 .1.3.6.1.4.1.318 12:30:01 api.vendor.com power_state=ON";
        assert_eq!(redactor(&[answer]).apply(answer), answer);
    }

    #[test]
    fn all_sessions_get_one_stand_in_and_the_list_shows_no_secret() {
        let mut redactor = redactor(&["cookie='aaa'", "cookie='bbb'"]);
        let clean = redactor.apply("aaa bbb 10.1.2.3 10.1.2.30 p&ss \"1\"");
        assert_eq!(clean, "token0 token0 127.0.0.1 10.1.2.30 secret");
        let shown: Vec<_> = redactor.replaced().into_iter().filter_map(|one| one.was).collect();
        assert_eq!(shown, ["10.1.2.3"]);
    }
}
