//! Parses an agent's metadata.
//!
//! The FenceAgentAPI cannot express whether success means that the agent has *checked* the power.
//! So Tierce extends the API: an agent that checks declares a parameter `status_after`. When that
//! is set, a successful `off` also prints `Status: OFF`, as `status` does. That line must show the
//! power state that was read after the command. Without the line or the parameter, the fencer runs
//! its own status check.

use std::collections::BTreeSet;

use roxmltree::{Document, Node, ParsingOptions};

use crate::limits::MAX_METADATA_XML_NODES;
use crate::request::AgentAction;

/// The parameter by which an agent declares that it checks the power state itself.
pub const STATUS_AFTER_PARAMETER: &str = "status_after";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentMetadata {
    pub name: String,
    pub short_description: String,
    pub actions: BTreeSet<AgentAction>,
    /// The agent cuts nodes off from storage or the network instead of power. Such a node must be
    /// unfenced when it joins.
    pub is_fabric_fencing: bool,
    /// The "on" action must run on the node that is being unfenced.
    pub unfences_on_target: bool,
    /// The agent can check the power state after a command and report it.
    pub supports_status_after: bool,
    pub parameter_names: BTreeSet<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MetadataError {
    #[error(transparent)]
    Xml(roxmltree::Error),
    #[error("root element is {0}")]
    WrongRoot(String),
}

impl AgentMetadata {
    /// `text` is the output of the `metadata` action.
    pub(crate) fn parse_fence_agent(text: &str) -> Result<Self, MetadataError> {
        let document = parse_xml(text)?;
        let root = document.root_element();
        if !root.has_tag_name("resource-agent") {
            return Err(MetadataError::WrongRoot(root.tag_name().name().to_owned()));
        }
        let actions: Vec<_> =
            root.descendants().filter(|node| node.has_tag_name("action")).collect();
        let on = actions.iter().find(|action| action.attribute("name") == Some("on"));
        let on_action_flag =
            |name| on.is_some_and(|on| matches!(on.attribute(name), Some("1" | "true")));
        let is_declared = |candidate: &AgentAction| {
            actions.iter().any(|a| a.attribute("name") == Some(candidate.as_str()))
        };
        let parameters = collect_parameter_names(root);
        Ok(Self {
            name: root.attribute("name").unwrap_or_default().to_owned(),
            short_description: root.attribute("shortdesc").unwrap_or_default().to_owned(),
            actions: AgentAction::ALL.into_iter().filter(is_declared).collect(),
            is_fabric_fencing: on_action_flag("automatic"),
            unfences_on_target: on_action_flag("on_target"),
            supports_status_after: parameters.contains(STATUS_AFTER_PARAMETER),
            parameter_names: parameters,
        })
    }

    /// Parses a heartbeat plug-in's `getinfo-xml`, which lists only parameters. All plug-ins have
    /// the same actions, and none of them reads a node's power state.
    pub(crate) fn parse_heartbeat_plugin(name: &str, text: &str) -> Result<Self, MetadataError> {
        let document = parse_xml(text)?;
        let parameters = collect_parameter_names(document.root_element());
        let actions = [
            AgentAction::Metadata,
            AgentAction::Monitor,
            AgentAction::List,
            AgentAction::Off,
            AgentAction::On,
            AgentAction::Reboot,
        ];
        Ok(Self {
            name: format!("external/{name}"),
            actions: actions.into(),
            supports_status_after: parameters.contains(STATUS_AFTER_PARAMETER),
            parameter_names: parameters,
            ..Self::default()
        })
    }

    pub(crate) fn supports(&self, action: AgentAction) -> bool {
        self.actions.contains(&action)
    }
}

fn parse_xml(text: &str) -> Result<Document<'_>, MetadataError> {
    // Agents may name a DTD. We never load it, or anything else outside the text.
    let options = ParsingOptions {
        allow_dtd: true,
        nodes_limit: MAX_METADATA_XML_NODES,
        ..ParsingOptions::default()
    };
    Document::parse_with_options(text.trim_start(), options).map_err(MetadataError::Xml)
}

fn collect_parameter_names(root: Node<'_, '_>) -> BTreeSet<String> {
    let elements = root.descendants().filter(|node| node.has_tag_name("parameter"));
    elements.filter_map(|node| node.attribute("name")).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_parsed_from_actions() {
        let text = r#"<?xml version="1.0" ?>
            <resource-agent name="fence_scsi" shortdesc="SCSI">
            <parameters><parameter name="plug"/><parameter name="key"/></parameters>
            <actions><action name="on" on_target="1" automatic="1"/><action name="off"/>
            <action name="status"/><action name="manpage"/></actions></resource-agent>"#;
        let metadata = AgentMetadata::parse_fence_agent(text).unwrap();
        assert!(
            metadata.is_fabric_fencing
                && metadata.unfences_on_target
                && !metadata.supports_status_after
        );
        assert_eq!(
            metadata.actions,
            [AgentAction::Status, AgentAction::Off, AgentAction::On].into()
        );
        assert!(metadata.parameter_names.contains("key"));
    }

    #[test]
    fn heartbeat_plugin_has_no_status_action() {
        let text = "<parameters><parameter name=\"hostname\"/></parameters>";
        let metadata = AgentMetadata::parse_heartbeat_plugin("ssh", text).unwrap();
        assert!(
            metadata.supports(AgentAction::Off)
                && !metadata.supports(AgentAction::Status)
                && !metadata.supports_status_after
        );
    }

    #[test]
    fn invalid_metadata_is_rejected_with_reason() {
        assert!(AgentMetadata::parse_fence_agent("").is_err());
        assert!(AgentMetadata::parse_fence_agent("Traceback (most recent call last)").is_err());
        assert!(
            AgentMetadata::parse_fence_agent("<a/>")
                .unwrap_err()
                .to_string()
                .contains("root element is a")
        );
    }
}
