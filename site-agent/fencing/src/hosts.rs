//! Maps nodes to plugs: `pcmk_host_map` and related parameters, as Pacemaker reads them.
//!
//! | in the text | meaning in Pacemaker |
//! |---|---|
//! | `;` or a blank | the next node begins |
//! | `:` or `=` | the node's name ends; with a second one, the name is the text between the two |
//! | `\` | the next character is a literal part of the plug; in a node's name the backslash stays |
//! | `\\` | nothing: both are dropped |
//! | `,` in a plug | nothing: the agent splits the value into plugs, even after a backslash |
//! | `"` and `'` | nothing; the agent strips `"` from both ends of a plug |
//! | a repeated node | the last one counts |
//!
//! Some of these cases would switch off the wrong machine, or only one of a node's two power
//! supplies. So we either read a text as Pacemaker does, or refuse it and show how to write it.

use std::collections::BTreeMap;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostMapError {
    #[error("{0:?} is not of the form node:plug; a space in a plug name is written \"\\ \"")]
    MissingSeparator(String),
    #[error("{0:?} has more than one : or =; in a plug's name they are \\: and \\=")]
    ExtraSeparator(String),
    #[error("{0:?}: agents split plugs at a comma even if it is escaped")]
    EscapedComma(String),
    #[error("{0:?}: a plug name cannot contain a backslash")]
    BackslashInPlug(String),
    #[error("{0} appears twice; list all its plugs in one entry")]
    DuplicateNode(String),
    #[error("the value ends with a backslash")]
    TrailingBackslash,
    #[error("{0:?} is not a valid node name")]
    InvalidNode(String),
    #[error(
        "{plug:?} in {text:?} is not a valid plug; write it without quotes or surrounding spaces"
    )]
    InvalidPlug { plug: String, text: String },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostMap {
    /// Keys are in lower case, because node names are case-insensitive.
    plugs_by_node: BTreeMap<String, Vec<String>>,
    /// The device's `list` output decides which nodes it can fence
    /// (`pcmk_host_check=dynamic-list`).
    pub(crate) uses_dynamic_plug_list: bool,
}

impl HostMap {
    /// Adds the nodes of a `pcmk_host_list`. Each node that is not mapped yet gets one plug, which
    /// has the node's name.
    pub(crate) fn add_host_list(&mut self, text: &str) -> Result<(), HostMapError> {
        for node in text
            .split(is_entry_separator)
            .flat_map(|entry| entry.split(','))
            .filter(|n| !n.is_empty())
        {
            validate_node_name(node)?;
            self.plugs_by_node.entry(node.to_lowercase()).or_insert_with(|| vec![node.to_owned()]);
        }
        Ok(())
    }

    /// `separator` is the agent's `plug_separator`.
    pub(crate) fn add_host_map(&mut self, text: &str, separator: &str) -> Result<(), HostMapError> {
        for (node, value) in parse_node_map(text)? {
            self.plugs_by_node.insert(node, parse_plugs(&value, separator)?);
        }
        Ok(())
    }

    /// Returns `None` unless exactly one node is mapped.
    pub(crate) fn sole_node_plugs_mut(&mut self) -> Option<&mut Vec<String>> {
        let mut nodes = self.plugs_by_node.values_mut();
        nodes.next().filter(|_| nodes.next().is_none())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.plugs_by_node.is_empty()
    }

    pub(crate) fn plugs_for(&self, node: &str) -> Vec<String> {
        match self.plugs_by_node.get(&node.to_lowercase()) {
            Some(plugs) => plugs.clone(),
            None if self.uses_dynamic_plug_list => vec![node.to_owned()],
            None => Vec::new(),
        }
    }
}

fn is_entry_separator(c: char) -> bool {
    c == ';' || c.is_ascii_whitespace()
}

/// Parses `node:value` entries, whose values are plugs or delays. Node names are lowercased.
pub(crate) fn parse_node_map(text: &str) -> Result<BTreeMap<String, String>, HostMapError> {
    let mut map = BTreeMap::new();
    for entry in split_entries(text)? {
        let separators = entry
            .iter()
            .enumerate()
            .filter(|(_, c)| matches!(c, HostMapChar::Unescaped(':' | '=')));
        let separators: Vec<usize> = separators.map(|(index, _)| index).collect();
        let source: String = entry.iter().map(|c| c.to_source_text()).collect();
        let [index] = separators[..] else {
            return Err(if separators.is_empty() {
                HostMapError::MissingSeparator(source)
            } else {
                HostMapError::ExtraSeparator(source)
            });
        };
        let node: String = entry[..index].iter().map(|c| c.to_source_text()).collect();
        validate_node_name(&node)?;
        let value: String = entry[index + 1..].iter().map(|c| c.to_char()).collect();
        if entry[index + 1..].contains(&HostMapChar::Escaped(',')) {
            return Err(HostMapError::EscapedComma(source));
        }
        if entry[index + 1..].contains(&HostMapChar::Escaped('\\')) {
            return Err(HostMapError::BackslashInPlug(source));
        }
        match map.insert(node.to_lowercase(), value.clone()) {
            Some(previous) if previous != value => {
                return Err(HostMapError::DuplicateNode(node));
            }
            _ => {}
        }
    }
    Ok(map)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HostMapChar {
    Unescaped(char),
    Escaped(char),
}

impl HostMapChar {
    fn to_char(self) -> char {
        let (Self::Unescaped(c) | Self::Escaped(c)) = self;
        c
    }

    fn to_source_text(self) -> String {
        match self {
            Self::Unescaped(c) => c.to_string(),
            Self::Escaped(c) => format!("\\{c}"),
        }
    }
}

fn split_entries(text: &str) -> Result<Vec<Vec<HostMapChar>>, HostMapError> {
    let mut entries = vec![Vec::new()];
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        let parsed = match c {
            '\\' => HostMapChar::Escaped(rest.next().ok_or(HostMapError::TrailingBackslash)?),
            _ if is_entry_separator(c) => {
                entries.push(Vec::new());
                continue;
            }
            _ => HostMapChar::Unescaped(c),
        };
        entries.last_mut().expect("the list starts with one entry").push(parsed);
    }
    entries.retain(|entry| !entry.is_empty());
    Ok(entries)
}

fn validate_node_name(node: &str) -> Result<(), HostMapError> {
    let is_valid = |c: char| c.is_alphanumeric() || "_-.".contains(c);
    if !node.is_empty() && node.chars().all(is_valid) {
        return Ok(());
    }
    Err(HostMapError::InvalidNode(node.to_owned()))
}

/// Splits a value such as "2,3" into plugs. A node has one plug for each of its power supplies.
pub(crate) fn parse_plugs(text: &str, separator: &str) -> Result<Vec<String>, HostMapError> {
    let is_valid = |plug: &str| {
        // Reject surrounding blanks and quotes. An agent may strip them, and what remains could be
        // the name of another machine.
        let is_quote = |c: Option<char>| matches!(c, Some('"' | '\''));
        let bare = plug.trim() == plug && !plug.contains(char::is_control);
        !plug.is_empty() && bare && !is_quote(plug.chars().next()) && !is_quote(plug.chars().last())
    };
    let plugs: Vec<String> = text.split(separator).map(str::to_owned).collect();
    match plugs.iter().find(|plug| !is_valid(plug)) {
        None => Ok(plugs),
        Some(plug) => Err(HostMapError::InvalidPlug { plug: plug.clone(), text: text.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type PlugsByNode = &'static [(&'static str, &'static [&'static str])];

    /// Each `pcmk_host_map` value with the plugs that Pacemaker and the agents derive from it, or
    /// `None` if Tierce must reject the value.
    const HOST_MAP_CASES: &[(&str, Option<PlugsByNode>)] = &[
        ("n1:1", Some(&[("n1", &["1"])])),
        ("n1:1;N2:2,3", Some(&[("n1", &["1"]), ("n2", &["2", "3"])])),
        ("n1=1 n2=2\tn3:3", Some(&[("n1", &["1"]), ("n2", &["2"]), ("n3", &["3"])])),
        (" ; n1:1 ;; ", Some(&[("n1", &["1"])])),
        (" ; ", Some(&[])),
        (r"n1:web\ 1", Some(&[("n1", &["web 1"])])),
        (r"n1:web\ 1,web\ 2;n2:db", Some(&[("n1", &["web 1", "web 2"]), ("n2", &["db"])])),
        (r"n1:a\;b;n2:a\:b\=c", Some(&[("n1", &["a;b"]), ("n2", &["a:b=c"])])),
        (r"n1:a\\b", None),
        ("n1:Ana's;n2:ü-1", Some(&[("n1", &["Ana's"]), ("n2", &["ü-1"])])),
        ("n1:1;N1:1", Some(&[("n1", &["1"])])),
        ("n1:web 1", None),
        ("n1:\"web 1\"", None),
        ("n1:'web'", None),
        ("\"n1:1;n2:2\"", None),
        ("n1:1, 2", None),
        ("n1:1, n2:2", None),
        ("n1:1,n2:2", None),
        ("n1:1,,2", None),
        (r"n1:a\,b", None),
        (r"n1:web\ ", None),
        (r"n1:\ web", None),
        ("n1:1\\\naction=on", None),
        ("n1:1;n1:2", None),
        ("n1,n2:1", None),
        (r"n\ 1:1", None),
        ("n1:a:b", None),
        ("n1:a=b", None),
        ("n1", None),
        ("n1:", None),
        (":1", None),
        ("n1:1;n2", None),
        ("n1 : 1", None),
        (r"n1:1\", None),
    ];

    #[test]
    fn host_map_parses_like_pacemaker_or_is_rejected() {
        for (text, expected) in HOST_MAP_CASES {
            let mut hosts = HostMap::default();
            let result = hosts.add_host_map(text, ",");
            let Some(expected) = expected else {
                assert!(result.is_err(), "{text:?} was read as {hosts:?}");
                continue;
            };
            assert_eq!(result, Ok(()), "{text:?}");
            let to_owned = |(node, plugs): &(&str, &[&str])| {
                ((*node).to_owned(), plugs.iter().map(|plug| (*plug).to_owned()).collect())
            };
            assert_eq!(hosts.plugs_by_node, expected.iter().map(to_owned).collect(), "{text:?}");
        }
    }

    #[test]
    fn plugs_split_at_configured_separator() {
        let mut hosts = HostMap::default();
        hosts.add_host_map(r"n1:web,1|web,2", "|").unwrap();
        assert_eq!(hosts.plugs_for("n1"), ["web,1", "web,2"]);
    }

    #[test]
    fn host_map_takes_precedence_over_host_list() {
        let mut hosts = HostMap::default();
        hosts.add_host_map("n1:1", ",").unwrap();
        hosts.add_host_list("N1, n2;n3\nn4").unwrap();
        let plugs: Vec<_> = ["n1", "n2", "n3", "n4", "n5"].map(|n| hosts.plugs_for(n)).into();
        assert_eq!(plugs, [vec!["1"], vec!["n2"], vec!["n3"], vec!["n4"], vec![]]);
        for invalid in ["n1:1 n2:2", "\"n1 n2\"", r"n\ 1"] {
            assert!(HostMap::default().add_host_list(invalid).is_err(), "{invalid}");
        }
    }
}
