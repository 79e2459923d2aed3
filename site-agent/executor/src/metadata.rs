//! Parses an OCF agent's `meta-data` output: action defaults and parameters.

use std::time::Duration;

use roxmltree::{Document, Node, ParsingOptions};
use tierce_cib::values::parse_exact_duration;

use crate::limits::MAX_METADATA_XML_NODES;
use crate::spec::Action;

/// Only the parts of the metadata that Tierce uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentMetadata {
    pub name: String,
    /// The version of the agent, not of the OCF standard.
    pub version: String,
    /// Major and minor version.
    pub ocf_version: (u32, u32),
    /// In document order.
    pub actions: Vec<ActionDefaults>,
    pub parameters: Vec<AgentParameter>,
}

/// The values that the agent recommends for one action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionDefaults {
    /// For example `start` or `monitor`.
    pub name: String,
    pub timeout: Option<Duration>,
    pub interval: Option<Duration>,
    /// The `OCF_CHECK_LEVEL` of a monitor.
    pub check_level: Option<u32>,
    pub role: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentParameter {
    pub name: String,
    pub required: bool,
    /// No two resources may share the value. Before OCF 1.1, a change also requires a restart.
    pub unique: bool,
    /// The value can change without a restart.
    pub reloadable: bool,
    pub default: Option<String>,
    /// The text of the `shortdesc` element.
    pub short_description: String,
    /// The deprecated parameter name that this one replaces.
    pub obsoleted_name: Option<String>,
}

/// Describes how an agent applies changed parameters to a running resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReloadSupport<'a> {
    /// `reload-agent`, or `reload` before OCF 1.1.
    pub action: Action,
    /// A change to any of these parameters still requires a restart.
    pub params_requiring_restart: Vec<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// The output is not well-formed XML, or has too many nodes.
    #[error("{0}")]
    Xml(String),
    #[error("root element is {0}")]
    UnexpectedRoot(String),
}

impl AgentMetadata {
    /// # Errors
    ///
    /// Fails if `text` is not well-formed XML, has too many nodes, or has a root other than
    /// `resource-agent`.
    pub fn parse(text: &str) -> std::result::Result<Self, MetadataError> {
        // Agents declare a DTD. The parser accepts the declaration, but never loads external files.
        let options = ParsingOptions {
            allow_dtd: true,
            nodes_limit: MAX_METADATA_XML_NODES,
            ..Default::default()
        };
        let document = Document::parse_with_options(text.trim_start(), options)
            .map_err(|e| MetadataError::Xml(e.to_string()))?;
        let root = document.root_element();
        if !root.has_tag_name("resource-agent") {
            return Err(MetadataError::UnexpectedRoot(root.tag_name().name().to_owned()));
        }
        let list_items = |list: &'static str, item: &'static str| {
            root.children()
                .filter(move |n| n.has_tag_name(list))
                .flat_map(|n| n.children())
                .filter(move |n| n.has_tag_name(item))
        };
        Ok(Self {
            name: attribute_or_empty(root, "name"),
            version: attribute_or_empty(root, "version"),
            ocf_version: parse_ocf_version(root),
            actions: list_items("actions", "action").map(parse_action_defaults).collect(),
            parameters: list_items("parameters", "parameter").map(parse_parameter).collect(),
        })
    }

    /// Returns `None` if the agent has no reload action, so that every change needs a restart. Also
    /// returns `None` if the agent marks no parameter as needing a restart, which suggests that its
    /// author has not considered reloads.
    pub fn reload_support(&self) -> Option<ReloadSupport<'_>> {
        let is_legacy = self.ocf_version < (1, 1);
        let action = if is_legacy { Action::LegacyReload } else { Action::Reload };
        let is_supported = self.actions.iter().any(|a| a.name == action.as_str());
        let restart = |p: &&AgentParameter| if is_legacy { p.unique } else { !p.reloadable };
        let restart: Vec<&str> =
            self.parameters.iter().filter(restart).map(|p| p.name.as_str()).collect();
        (is_supported && !restart.is_empty())
            .then_some(ReloadSupport { action, params_requiring_restart: restart })
    }
}

fn attribute_or_empty(node: Node<'_, '_>, name: &str) -> String {
    node.attribute(name).unwrap_or_default().to_owned()
}

fn is_attribute_true(node: Node<'_, '_>, name: &str) -> bool {
    matches!(node.attribute(name), Some("1" | "true" | "yes"))
}

/// Defaults to 1.0, because old agents declare no version.
fn parse_ocf_version(root: Node<'_, '_>) -> (u32, u32) {
    let text = root.children().find(|n| n.has_tag_name("version")).and_then(|n| n.text());
    let (major, minor) = text.unwrap_or_default().trim().split_once('.').unwrap_or_default();
    (major.parse().unwrap_or(1), minor.parse().unwrap_or(0))
}

fn parse_action_defaults(node: Node<'_, '_>) -> ActionDefaults {
    ActionDefaults {
        name: attribute_or_empty(node, "name"),
        timeout: node.attribute("timeout").and_then(parse_exact_duration),
        interval: node.attribute("interval").and_then(parse_exact_duration),
        check_level: node.attribute("depth").and_then(|d| d.trim().parse().ok()),
        role: node.attribute("role").map(str::to_owned),
    }
}

fn parse_parameter(node: Node<'_, '_>) -> AgentParameter {
    let child = |name| node.children().find(|n| n.has_tag_name(name));
    AgentParameter {
        name: attribute_or_empty(node, "name"),
        required: is_attribute_true(node, "required"),
        unique: is_attribute_true(node, "unique") || node.has_attribute("unique-group"),
        reloadable: is_attribute_true(node, "reloadable"),
        default: child("content").and_then(|n| n.attribute("default")).map(str::to_owned),
        short_description: child("shortdesc")
            .and_then(|n| n.text())
            .unwrap_or_default()
            .trim()
            .to_owned(),
        obsoleted_name: node.attribute("obsoletes").map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_action_depends_on_ocf_version() {
        let reload_support = |standard: &str, action: &str, parameters: &str| {
            let text = format!(
                "<resource-agent name=\"x\"><version>{standard}</version><parameters>{parameters}\
                 </parameters><actions><action name=\"{action}\"/></actions></resource-agent>"
            );
            let metadata = AgentMetadata::parse(&text).expect("well formed");
            metadata.reload_support().map(|r| (r.action, r.params_requiring_restart.join(" ")))
        };
        let params = "<parameter name=\"a\" unique=\"1\"/><parameter name=\"b\" reloadable=\"1\"/>";
        assert_eq!(
            reload_support("1.1", "reload-agent", params),
            Some((Action::Reload, "a".into()))
        );
        // Since OCF 1.1, `reload` reloads the service's own configuration.
        assert_eq!(reload_support("1.1", "reload", params), None);
        assert_eq!(
            reload_support("1.0", "reload", params),
            Some((Action::LegacyReload, "a".into()))
        );
        assert_eq!(reload_support("", "reload", "<parameter name=\"b\"/>"), None);
    }

    #[test]
    fn parse_rejects_invalid_metadata_and_bounds_entity_expansion() {
        assert!(AgentMetadata::parse("").is_err());
        assert!(AgentMetadata::parse("usage: Dummy {start|stop}").is_err());
        assert_eq!(
            AgentMetadata::parse("<a/>").unwrap_err(),
            MetadataError::UnexpectedRoot("a".to_owned())
        );
        let bomb = "<!DOCTYPE r [<!ENTITY a \"aaaaaaaaaa\"><!ENTITY b \"&a;&a;&a;&a;&a;&a;\">\
                    <!ENTITY c \"&b;&b;&b;&b;&b;&b;\">]><resource-agent name=\"&c;\"/>";
        assert!(AgentMetadata::parse(bomb).is_ok_and(|m| m.name.len() <= 360));
    }
}
