//! What an OCF agent says about itself: its actions' default timeouts and its parameters.

use std::time::Duration;

use roxmltree::{Document, Node, ParsingOptions};
use tierce_cib::values::exact_duration;

use crate::limits::MAX_METADATA_NODES;
use crate::spec::Action;

/// An agent's description, as far as it is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// The agent's name for itself.
    pub name: String,
    /// Its own version.
    pub version: String,
    /// The version of the standard that it was written for: major, minor.
    pub standard: (u32, u32),
    /// Its actions, in the order given.
    pub actions: Vec<ActionDefaults>,
    /// Its parameters.
    pub parameters: Vec<Parameter>,
}

/// One action and its defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionDefaults {
    /// "start", "monitor", …
    pub name: String,
    /// Advised timeout.
    pub timeout: Option<Duration>,
    /// Advised interval.
    pub interval: Option<Duration>,
    /// Depth of a monitor.
    pub depth: Option<u32>,
    /// Role to which it applies.
    pub role: Option<String>,
}

/// One parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    /// Its name.
    pub name: String,
    /// The agent cannot do without.
    pub required: bool,
    /// No two resources have the same value. Before OCF 1.1, it also means that a change restarts.
    pub unique: bool,
    /// It can be changed while the resource runs.
    pub reloadable: bool,
    /// The value it has when not given.
    pub default: Option<String>,
    /// What it is for, in a few words.
    pub about: String,
    /// The older name that it has taken the place of.
    pub obsoletes: Option<String>,
}

/// How an agent takes changed parameters in while the resource runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reload<'a> {
    /// What it is asked.
    pub action: Action,
    /// Parameters whose change takes a restart all the same.
    pub restart: Vec<&'a str>,
}

/// Why an agent's `meta-data` output cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// It is not well-formed XML, or it is too large.
    #[error("{0}")]
    Xml(String),
    /// Its root element has this name, and not `resource-agent`.
    #[error("root element is {0}")]
    Root(String),
}

impl Metadata {
    /// Reads an agent's `meta-data` output.
    pub fn parse(text: &str) -> std::result::Result<Self, MetadataError> {
        // Agents name a DTD, which is not read: nothing outside the text is.
        let options = ParsingOptions {
            allow_dtd: true,
            nodes_limit: MAX_METADATA_NODES,
            ..Default::default()
        };
        let document = Document::parse_with_options(text.trim_start(), options)
            .map_err(|e| MetadataError::Xml(e.to_string()))?;
        let root = document.root_element();
        if !root.has_tag_name("resource-agent") {
            return Err(MetadataError::Root(root.tag_name().name().to_owned()));
        }
        let all = |list: &'static str, item: &'static str| {
            root.children()
                .filter(move |n| n.has_tag_name(list))
                .flat_map(|n| n.children())
                .filter(move |n| n.has_tag_name(item))
        };
        Ok(Self {
            name: attribute(root, "name"),
            version: attribute(root, "version"),
            standard: standard(root),
            actions: all("actions", "action").map(action).collect(),
            parameters: all("parameters", "parameter").map(parameter).collect(),
        })
    }

    /// `None` means that every change needs a restart. That is also so if no parameter is marked as
    /// needing one, because then the agent's author has not considered it.
    pub fn reload(&self) -> Option<Reload<'_>> {
        let old = self.standard < (1, 1);
        let action = if old { Action::ReloadOld } else { Action::Reload };
        let knows = self.actions.iter().any(|a| a.name == action.word());
        let restart = |p: &&Parameter| if old { p.unique } else { !p.reloadable };
        let restart: Vec<&str> =
            self.parameters.iter().filter(restart).map(|p| p.name.as_str()).collect();
        (knows && !restart.is_empty()).then_some(Reload { action, restart })
    }
}

fn attribute(node: Node<'_, '_>, name: &str) -> String {
    node.attribute(name).unwrap_or_default().to_owned()
}

fn is_true(node: Node<'_, '_>, name: &str) -> bool {
    matches!(node.attribute(name), Some("1" | "true" | "yes"))
}

/// Agents from before the standard had numbers say none.
fn standard(root: Node<'_, '_>) -> (u32, u32) {
    let said = root.children().find(|n| n.has_tag_name("version")).and_then(|n| n.text());
    let (major, minor) = said.unwrap_or_default().trim().split_once('.').unwrap_or_default();
    (major.parse().unwrap_or(1), minor.parse().unwrap_or(0))
}

fn action(node: Node<'_, '_>) -> ActionDefaults {
    ActionDefaults {
        name: attribute(node, "name"),
        timeout: node.attribute("timeout").and_then(exact_duration),
        interval: node.attribute("interval").and_then(exact_duration),
        depth: node.attribute("depth").and_then(|d| d.trim().parse().ok()),
        role: node.attribute("role").map(str::to_owned),
    }
}

fn parameter(node: Node<'_, '_>) -> Parameter {
    let child = |name| node.children().find(|n| n.has_tag_name(name));
    Parameter {
        name: attribute(node, "name"),
        required: is_true(node, "required"),
        unique: is_true(node, "unique") || node.has_attribute("unique-group"),
        reloadable: is_true(node, "reloadable"),
        default: child("content").and_then(|n| n.attribute("default")).map(str::to_owned),
        about: child("shortdesc").and_then(|n| n.text()).unwrap_or_default().trim().to_owned(),
        obsoletes: node.attribute("obsoletes").map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_reloaded_is_said_in_two_ways() {
        let of = |standard: &str, action: &str, parameters: &str| {
            let text = format!(
                "<resource-agent name=\"x\"><version>{standard}</version><parameters>{parameters}\
                 </parameters><actions><action name=\"{action}\"/></actions></resource-agent>"
            );
            let read = Metadata::parse(&text).expect("well formed");
            read.reload().map(|r| (r.action, r.restart.join(" ")))
        };
        let new = "<parameter name=\"a\" unique=\"1\"/><parameter name=\"b\" reloadable=\"1\"/>";
        assert_eq!(of("1.1", "reload-agent", new), Some((Action::Reload, "a".into())));
        // There `reload` is the service's own.
        assert_eq!(of("1.1", "reload", new), None);
        assert_eq!(of("1.0", "reload", new), Some((Action::ReloadOld, "a".into())));
        assert_eq!(of("", "reload", "<parameter name=\"b\"/>"), None);
    }

    #[test]
    fn metadata_that_is_none_is_refused_with_the_reason() {
        assert!(Metadata::parse("").is_err());
        assert!(Metadata::parse("usage: Dummy {start|stop}").is_err());
        assert_eq!(Metadata::parse("<a/>").unwrap_err(), MetadataError::Root("a".to_owned()));
        let bomb = "<!DOCTYPE r [<!ENTITY a \"aaaaaaaaaa\"><!ENTITY b \"&a;&a;&a;&a;&a;&a;\">\
                    <!ENTITY c \"&b;&b;&b;&b;&b;&b;\">]><resource-agent name=\"&c;\"/>";
        assert!(Metadata::parse(bomb).is_ok_and(|m| m.name.len() <= 360));
    }
}
