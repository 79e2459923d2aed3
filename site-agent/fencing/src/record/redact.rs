//! Replaces secrets, addresses, serial numbers and names with pseudonyms.
//!
//! A first pass collects the sensitive texts, and a second replaces each of them everywhere. So a
//! request that repeats part of a response still matches that response.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64_NOPAD;
use regex_lite::Regex;
use serde::Serialize;

use super::sensitive::{
    SensitivityKind, classify_keyed_values, encoded_secret_regex, find_sensitive_texts,
};

const SIMULATOR_ADDRESS: &str = "127.0.0.1";
const SIMULATOR_USER: &str = "fence";
const SIMULATOR_PASSWORD: &str = "secret";

const CLOUD_API_DOMAINS: &[&str] =
    &[".aliyuncs.com", ".amazonaws.com", ".azure.com", ".cloud.ibm.com", ".googleapis.com"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Replacement {
    /// "secret", "token", "address", "MAC address", "UUID", "name" or "value".
    pub kind: &'static str,
    /// `None` for a secret or a token, which must not be displayed.
    #[serde(rename = "was")]
    pub original: Option<String>,
    pub stand_in: String,
}

struct Pseudonym {
    kind: SensitivityKind,
    stand_in: String,
}

#[derive(Default)]
pub(super) struct Pseudonymizer {
    /// The agent's source code, plus cloud API host names. Words that occur here are not redacted,
    /// because they are public and the agent may depend on them.
    public_text: String,
    pseudonyms: BTreeMap<String, Pseudonym>,
    /// Each secret with a regex for its encoded forms.
    secret_patterns: Vec<(String, Regex)>,
    replaced_texts: BTreeSet<String>,
    unredacted_words: BTreeSet<String>,
}

impl Pseudonymizer {
    pub(super) fn new(public: impl Into<String>) -> Self {
        Self { public_text: public.into(), ..Self::default() }
    }

    fn insert_secret(&mut self, text: &str, stand_in: &str) {
        self.insert_pseudonym(text, SensitivityKind::Secret, stand_in.to_owned());
        let forms = encoded_secret_regex(text).filter(|_| !text.is_empty());
        self.secret_patterns.extend(forms.map(|forms| (text.to_owned(), forms)));
    }

    fn insert_pseudonym(&mut self, text: &str, kind: SensitivityKind, stand_in: String) {
        if !text.is_empty() {
            self.pseudonyms.entry(text.to_owned()).or_insert(Pseudonym { kind, stand_in });
        }
    }

    /// The pseudonym keeps the format of the original, because an agent may parse it.
    fn next_pseudonym(&self, kind: SensitivityKind, text: &str) -> String {
        let n = 1 + self.pseudonyms.values().filter(|pseudonym| pseudonym.kind == kind).count();
        let (high, low) = (n >> 8, n & 255);
        match kind {
            SensitivityKind::Secret => SIMULATOR_PASSWORD.to_owned(),
            SensitivityKind::Token => format!("token{n}"),
            SensitivityKind::IpAddress if text.contains(':') => format!("2001:db8::{n:x}"),
            SensitivityKind::IpAddress => format!("198.18.{high}.{low}"),
            SensitivityKind::MacAddress => format!("02:00:00:00:{high:02x}:{low:02x}"),
            SensitivityKind::Uuid => format!("00000000-0000-4000-8000-{n:012x}"),
            SensitivityKind::Name => format!("name{n}"),
            SensitivityKind::OtherValue | SensitivityKind::Public => format!("value{n}"),
        }
    }

    fn is_public(&self, text: &str) -> bool {
        text.len() < 2
            || ["true", "false", "null"].contains(&text)
            || self
                .public_text
                .match_indices(text)
                .any(|(offset, _)| is_whole_word(&self.public_text, offset, text))
    }

    /// Exempts the host names of public cloud APIs from redaction. An agent builds these names
    /// itself, so on replay it would not use a pseudonym.
    pub(super) fn mark_cloud_hosts_public<'a>(&mut self, hosts: impl Iterator<Item = &'a String>) {
        let is_cloud = |host: &&String| CLOUD_API_DOMAINS.iter().any(|cloud| host.ends_with(cloud));
        self.public_text.extend(hosts.filter(is_cloud).flat_map(|host| [" ", host]));
    }

    pub(super) fn learn_parameters(
        &mut self,
        parameters: &BTreeMap<String, String>,
        secrets: &[String],
    ) {
        let get = |names: [&str; 2]| names.iter().find_map(|name| parameters.get(*name));
        let user = get(["username", "login"]).map_or("", String::as_str);
        for secret in secrets {
            self.insert_secret(secret, SIMULATOR_PASSWORD);
            for text in [secret.clone(), format!("{user}:{secret}")].iter().filter(|t| t.len() > 5)
            {
                self.insert_secret(&BASE64_NOPAD.encode(text.as_bytes()), SIMULATOR_PASSWORD);
            }
        }
        if !self.is_public(user) {
            self.insert_pseudonym(user, SensitivityKind::Name, SIMULATOR_USER.to_owned());
        }
        if let Some(address) = get(["ip", "ipaddr"]) {
            self.insert_pseudonym(
                address,
                SensitivityKind::IpAddress,
                SIMULATOR_ADDRESS.to_owned(),
            );
        }
        for (kind, text) in parameters.values().flat_map(|value| find_sensitive_texts(value)) {
            self.assign_pseudonym(kind, text);
        }
        // Any other word in a parameter is treated as a private name, except in paths and prompts.
        let private = parameters
            .iter()
            .filter(|(name, value)| !name.contains("prompt") && !value.contains('/'));
        let words = private.flat_map(|(_, value)| value.split(['=', '&', ',']));
        for word in words.filter(|word| word.contains(char::is_alphabetic)) {
            self.assign_pseudonym(SensitivityKind::Name, word);
        }
    }

    fn assign_pseudonym(&mut self, kind: SensitivityKind, text: &str) {
        if !self.is_public(text) {
            self.insert_pseudonym(text, kind, self.next_pseudonym(kind, text));
        }
    }

    /// Assigns pseudonyms to plug names. Numbers and paths such as "fc1/2" are kept, because they
    /// only denote a position on the device. `texts_to_hide` are treated as secrets.
    pub(super) fn learn_plug_names(&mut self, names: &BTreeSet<String>, texts_to_hide: &[String]) {
        for text in texts_to_hide {
            self.insert_secret(text, "hidden");
        }
        for name in names.iter().filter(|n| n.contains(char::is_alphabetic) && !n.contains('/')) {
            let is_uuid =
                find_sensitive_texts(name).first() == Some(&(SensitivityKind::Uuid, name));
            self.assign_pseudonym(
                if is_uuid { SensitivityKind::Uuid } else { SensitivityKind::Name },
                name,
            );
        }
    }

    /// Assigns pseudonyms to the sensitive texts in `runs`. Each run is `[requests, responses]`.
    pub(super) fn learn_from_runs<'a>(&mut self, runs: &[[Vec<&'a str>; 2]]) {
        let responses = runs.iter().flat_map(|[_, responses]| responses);
        let (public_values, values): (Vec<_>, _) = responses
            .flat_map(|response| classify_keyed_values(response))
            .partition(|(kind, _)| *kind == SensitivityKind::Public);
        let find_in_run = |[requests, responses]: &[Vec<&'a str>; 2]| {
            // Search the requests for tokens too, because an agent may send a key that it read from
            // a file and that appears in no parameter.
            let sent = requests.iter().flat_map(|text| find_sensitive_texts(text));
            let sent = sent.filter(|(kind, text)| {
                *kind == SensitivityKind::Token && !text.contains(['=', '/'])
            });
            responses
                .iter()
                .flat_map(|text| find_sensitive_texts(text))
                .chain(sent)
                .collect::<Vec<_>>()
        };
        let runs: Vec<_> = runs.iter().map(find_in_run).collect();
        let sets: Vec<BTreeSet<_>> = runs.iter().map(|r| r.iter().map(|f| f.1).collect()).collect();
        for &(kind, text) in runs.iter().flatten() {
            // A token or UUID that occurs in only one run is taken to be a session ID. All of these
            // share one pseudonym, because the simulator replays a single session.
            let is_single_run = sets.iter().filter(|set| set.contains(text)).count() == 1;
            match kind {
                SensitivityKind::Token if is_single_run && !self.is_public(text) => {
                    self.insert_pseudonym(text, kind, "token0".to_owned());
                }
                SensitivityKind::Uuid if is_single_run => {
                    self.insert_pseudonym(
                        text,
                        kind,
                        "00000000-0000-4000-8000-000000000000".to_owned(),
                    );
                }
                _ => self.assign_pseudonym(kind, text),
            }
        }
        // A value that is public under one key, such as "Off" for a power state, is kept under all
        // keys, because a pseudonym would replace it everywhere.
        let public_values: BTreeSet<_> = public_values.into_iter().map(|(_, text)| text).collect();
        for (kind, text) in values.into_iter().filter(|(_, text)| !public_values.contains(text)) {
            self.assign_pseudonym(kind, text);
        }
    }

    pub(super) fn redact(&mut self, text: &str) -> String {
        let (mut spans, lower) = (Vec::new(), text.to_ascii_lowercase());
        for (secret, forms) in &self.secret_patterns {
            spans.extend(
                forms.find_iter(text).map(|found| (found.start(), Reverse(found.len()), secret)),
            );
        }
        for (original, Pseudonym { kind, .. }) in &self.pseudonyms {
            let offsets: Vec<_> = match kind {
                SensitivityKind::Name if original.len() > 4 => lower
                    .match_indices(&original.to_ascii_lowercase())
                    .map(|(offset, _)| offset)
                    .collect(),
                _ => text.match_indices(original.as_str()).map(|(offset, _)| offset).collect(),
            };
            let offsets =
                offsets.into_iter().filter(|offset| is_whole_word(text, *offset, original));
            spans.extend(offsets.map(|offset| (offset, Reverse(original.len()), original)));
        }
        spans.sort();
        let (mut redacted, mut rest, mut consumed) = (String::new(), Vec::new(), 0);
        for (offset, Reverse(length), original) in spans {
            if offset >= consumed {
                redacted.extend([&text[consumed..offset], &self.pseudonyms[original].stand_in]);
                rest.push(&text[consumed..offset]);
                self.replaced_texts.insert(original.clone());
            }
            consumed = consumed.max(offset + length);
        }
        rest.push(&text[consumed..]);
        let words = rest.into_iter().flat_map(|part| part.split(|c: char| !c.is_alphanumeric()));
        self.unredacted_words.extend(words.filter(|word| word.len() > 2).map(str::to_owned));
        redacted + &text[consumed..]
    }

    /// Returns the words that `redact` has left unchanged, for the operator to review. Short
    /// numbers, and words that occur in the agent's source code, are omitted.
    pub(super) fn unredacted_words(&self) -> Vec<String> {
        let public = self.public_text.to_lowercase();
        let public: BTreeSet<_> = public.split(|c: char| !c.is_alphanumeric()).collect();
        let is_significant = |word: &&String| word.len() > 4 || word.contains(char::is_alphabetic);
        let is_private = |word: &&String| !public.contains(&*word.to_lowercase());
        self.unredacted_words.iter().filter(is_significant).filter(is_private).cloned().collect()
    }

    pub(super) fn replacements(&self) -> Vec<Replacement> {
        let used = self.pseudonyms.iter().filter(|(text, _)| self.replaced_texts.contains(*text));
        let entry = |(text, Pseudonym { kind, stand_in }): (&String, &Pseudonym)| Replacement {
            kind: match kind {
                SensitivityKind::Secret => "secret",
                SensitivityKind::Token => "token",
                SensitivityKind::IpAddress => "address",
                SensitivityKind::MacAddress => "MAC address",
                SensitivityKind::Uuid => "UUID",
                SensitivityKind::Name => "name",
                SensitivityKind::OtherValue | SensitivityKind::Public => "value",
            },
            original: (!matches!(kind, SensitivityKind::Secret | SensitivityKind::Token))
                .then(|| text.clone()),
            stand_in: stand_in.clone(),
        };
        let mut replacements: Vec<_> = used.map(entry).collect();
        replacements
            .retain(|replacement| replacement.original.as_ref() != Some(&replacement.stand_in));
        replacements.sort_by(|a, b| (a.kind, &a.stand_in).cmp(&(b.kind, &b.stand_in)));
        replacements.dedup();
        replacements
    }
}

fn is_whole_word(text: &str, offset: usize, word: &str) -> bool {
    let joins = |left: &str, right: &str| {
        left.ends_with(char::is_alphanumeric) && right.starts_with(char::is_alphanumeric)
    };
    // A word may directly follow a terminal colour code. The letter that ends such a code must not
    // count as part of the word.
    let before = &text[..offset];
    let coloured = before.rsplit_once("\u{1b}[").is_some_and(|(_, code)| {
        code.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').len() == 1
    });
    (coloured || !joins(before, word)) && !joins(word, &text[offset + word.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trained_pseudonymizer(responses: &[&str]) -> Pseudonymizer {
        let mut pseudonymizer = Pseudonymizer::new("prompt = 'apc>'; url = 'api.vendor.com'");
        let parameters =
            [("ip", "10.1.2.3"), ("username", "jdoe")].map(|(n, v)| (n.into(), v.into()));
        pseudonymizer.learn_parameters(&parameters.into(), &["p&ss \"1\"".to_owned()]);
        pseudonymizer.learn_plug_names(
            &["7", "fc1/2", "payroll db", "apc"].map(str::to_owned).into(),
            &["Acme Corp".to_owned()],
        );
        pseudonymizer.learn_from_runs(
            &responses.iter().map(|response| [vec![], vec![*response]]).collect::<Vec<_>>(),
        );
        pseudonymizer
    }

    #[test]
    fn sensitive_text_is_redacted() {
        for (response, private) in [
            ("login jdoe p&ss \"1\"", "ss"),
            (r#"{"a":"p&ss \"1\""}"#, "ss"),
            ("<a b=\"p&amp;ss &quot;1&quot;\"/>", "ss"),
            ("pw=p&ss+\"1\"", "ss"),
            (r#"bad: p\u0026ss \"1\""#, "ss"),
            ("bad: p%26ss%20%221%22", "ss"),
            ("> p&s\ns \"1\"", "p&s"),
            ("ACME CORP", "ACME"),
            ("7: PAYROLL DB", "PAYROLL"),
            ("gateway 192.168.001.010", "168"),
            ("Location : hall, rack #9 - ours", "rack"),
            (r#"{"CommunityNames": ["a1", "trapcomm"]}"#, "trapcomm"),
            (r#"{"data": [{"node": "fra-hv1"}]}"#, "fra"),
            (r#"{"ExpressServiceCode": "12345678901"}"#, "1234"),
            (r#"<blade descr="billing/db"/>"#, "billing"),
            ("<serial><value>ZA1234</value></serial>", "ZA1234"),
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
            let redacted = trained_pseudonymizer(&[response]).redact(response);
            assert!(!redacted.contains(private), "{redacted}");
        }
    }

    #[test]
    fn text_that_agents_parse_is_preserved() {
        let response =
            "apc> 7 fc1/2 v6.4.4 .1.3.6.1.4.1.318 12:30:01 api.vendor.com power_state=ON";
        let json = r#"{"PowerState": "Going", "Lamp": "Going", "Id": "1", "Model": "R640"}"#;
        let mut pseudonymizer = trained_pseudonymizer(&[response, json]);
        assert_eq!([pseudonymizer.redact(response), pseudonymizer.redact(json)], [response, json]);
        assert_eq!(
            pseudonymizer.unredacted_words(),
            ["Going", "Lamp", "Model", "PowerState", "R640", "fc1", "power", "state"]
        );
    }

    #[test]
    fn session_tokens_share_pseudonym_and_report_omits_secrets() {
        let mut pseudonymizer = trained_pseudonymizer(&["cookie='aaa'", "cookie='bbb'"]);
        let redacted = pseudonymizer.redact("aaa bbb 10.1.2.3 10.1.2.30 p&ss \"1\"");
        assert_eq!(redacted, "token0 token0 127.0.0.1 10.1.2.30 secret");
        let originals: Vec<_> = pseudonymizer
            .replacements()
            .into_iter()
            .filter_map(|replacement| replacement.original)
            .collect();
        assert_eq!(originals, ["10.1.2.3"]);
    }
}
