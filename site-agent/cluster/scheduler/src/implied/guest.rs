//! Guest nodes: a resource with the meta-attribute `remote-node` is a machine in which resources
//! can run.

use tierce_cib::xml::{Document, Element, NodeId};

use super::{ImpliedOperation, ImpliedPrimitive, direct_meta_attribute};

pub(super) struct GuestConfig {
    node_name: String,
    container_id: String,
    connection_parameters: Vec<(&'static str, String)>,
    /// Meta-attributes that the connection inherits from the container resource.
    meta: Vec<(&'static str, String)>,
    connect_timeout: Option<String>,
}

/// Returns the guest nodes in configuration order. Skips duplicates, and names that collide with a
/// resource id.
pub(super) fn parse_guests(resources: Element<'_>) -> Vec<GuestConfig> {
    let ids: std::collections::HashSet<&str> = resources
        .descendants()
        .filter(|element| is_resource(*element))
        .filter_map(Element::id)
        .collect();
    let mut guests: Vec<GuestConfig> = Vec::new();
    for element in resources.descendants().filter(|element| element.name() == "primitive") {
        let (Some(node), Some(container)) =
            (direct_meta_attribute(element, "remote-node"), element.id())
        else {
            continue;
        };
        if ids.contains(node) || guests.iter().any(|g| g.node_name == node) {
            continue;
        }
        let meta_value = |name: &str| direct_meta_attribute(element, name).map(str::to_owned);
        let mut guest = GuestConfig {
            node_name: node.to_owned(),
            container_id: container.to_owned(),
            connection_parameters: Vec::new(),
            meta: Vec::new(),
            connect_timeout: meta_value("remote-connect-timeout"),
        };
        guest.connection_parameters.extend(meta_value("remote-addr").map(|v| ("addr", v)));
        guest.connection_parameters.extend(meta_value("remote-port").map(|v| ("port", v)));
        guest.meta.extend(meta_value("remote-allow-migrate").map(|v| ("allow-migrate", v)));
        guest.meta.extend(meta_value("is-managed").map(|v| ("is-managed", v)));
        guests.push(guest);
    }
    guests
}

fn is_resource(element: Element<'_>) -> bool {
    matches!(element.name(), "primitive" | "group" | "clone" | "master" | "bundle" | "template")
}

impl GuestConfig {
    pub(super) fn append_connection(&self, doc: &mut Document, resources: NodeId) {
        let mut connection =
            ImpliedPrimitive::remote_connection(&self.node_name, &self.container_id);
        connection.parameters.clone_from(&self.connection_parameters);
        connection.meta.extend(self.meta.iter().cloned());
        if let Some(timeout) = &self.connect_timeout {
            connection.operations.push(ImpliedOperation {
                name: "start",
                interval: "0",
                timeout: Some(timeout.clone()),
            });
        }
        connection.append_to(doc, resources);
    }
}
