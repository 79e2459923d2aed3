//! Expands a bundle into its replicas (a container, and an address and a connection if needed) and
//! a clone of its inner resource.

use core::net::Ipv4Addr;

use tierce_cib::values;
use tierce_cib::xml::{Document, Element, NodeId};

use super::container::{ContainerConfig, ReplicaIdentity};
use super::{IMPLIED_ATTRIBUTE, REPLICA_ELEMENT, append_nvset};
use crate::Error;

/// Each replica is a node, and the cost of scheduling is quadratic in the number of nodes.
const MAX_REPLICAS: u32 = 256;

pub(super) struct BundleConfig {
    element: NodeId,
    id: String,
    container: ContainerConfig,
    replica_count: u32,
    replicas_per_host: u32,
    promoted_max: Option<u32>,
    has_primitive: bool,
    interface: Option<String>,
    netmask: Option<String>,
    first_address: Option<Ipv4Addr>,
}

pub(super) fn parse_bundles(resources: Element<'_>) -> Result<Vec<BundleConfig>, Error> {
    resources.children_named("bundle").map(BundleConfig::from_xml).collect()
}

impl BundleConfig {
    fn from_xml(element: Element<'_>) -> Result<Self, Error> {
        let id = element.id().unwrap_or("").to_owned();
        let invalid = |problem: &str| {
            Err(Error::InvalidConfig {
                reason: problem.to_owned(),
                location: format!("bundle id={id}"),
            })
        };
        let Some(engine) = element.children().find(|c| matches!(c.name(), "docker" | "podman"))
        else {
            if element.child("rkt").is_some() {
                return Err(Error::Unsupported {
                    feature: "rkt containers",
                    location: format!("bundle id={id}"),
                });
            }
            return invalid("a bundle needs a docker or podman element");
        };
        let number = |name: &str| engine.attr(name).and_then(|w| w.parse::<u32>().ok());
        let promoted_max = number("promoted-max").or_else(|| number("masters")).filter(|n| *n > 0);
        let replicas = number("replicas").filter(|n| *n > 0).or(promoted_max).unwrap_or(1);
        if replicas > MAX_REPLICAS {
            return invalid(&format!("a bundle can have at most {MAX_REPLICAS} replicas"));
        }
        let has_primitive = element.child("primitive").is_some();
        let network = element.child("network");
        let from_network = |name: &str| network.and_then(|n| n.attr(name)).map(str::to_owned);
        let range_start = from_network("ip-range-start");
        let control_port = from_network("control-port");
        if has_primitive && range_start.is_none() && control_port.is_none() {
            return invalid("a bundle with a resource inside needs ip-range-start or control-port");
        }
        let first_address = match &range_start {
            None => None,
            Some(text) => match text.parse() {
                Ok(address) => Some(address),
                Err(_) => {
                    return Err(Error::Unsupported {
                        feature: "an ip-range-start that is not an IPv4 address",
                        location: format!("bundle id={id}"),
                    });
                }
            },
        };
        // Without separate addresses, two replicas on a host would listen on the same control port.
        let may_share = !has_primitive || range_start.is_some();
        let per_host = number("replicas-per-host").filter(|n| *n > 0 && may_share).unwrap_or(1);
        Ok(Self {
            element: element.node_id(),
            container: ContainerConfig::from_xml(element, engine, control_port, has_primitive),
            id,
            replica_count: replicas,
            replicas_per_host: per_host,
            promoted_max,
            has_primitive,
            interface: from_network("host-interface"),
            netmask: from_network("host-netmask"),
            first_address,
        })
    }

    fn replica_address(&self, number: u32) -> Option<String> {
        let first = u32::from(self.first_address?);
        Some(Ipv4Addr::from(first.wrapping_add(number)).to_string())
    }

    pub(super) fn append_implied_resources(&self, doc: &mut Document) {
        let hosts: Vec<(String, String)> = (0..self.replica_count)
            .filter_map(|n| Some((format!("{}-{n}", self.id), self.replica_address(n)?)))
            .collect();
        for number in 0..self.replica_count {
            let name = format!("{}-{number}", self.id);
            let replica = ReplicaIdentity {
                bundle_id: &self.id,
                number,
                name: &name,
                address: self.replica_address(number),
                host_entries: &hosts,
            };
            let replica_element = doc.append_element(self.element, REPLICA_ELEMENT);
            doc.set_attr(replica_element, "id", &name);
            doc.set_attr(replica_element, IMPLIED_ATTRIBUTE, "true");
            if let Some(address) = &replica.address {
                let (interface, netmask) = (self.interface.as_deref(), self.netmask.as_deref());
                ContainerConfig::ip_primitive(&self.id, address, interface, netmask)
                    .append_to(doc, replica_element);
            }
            self.container.container_primitive(&replica).append_to(doc, replica_element);
            if self.has_primitive {
                self.container.connection_primitive(&replica).append_to(doc, replica_element);
            }
        }
        if self.has_primitive {
            self.append_inner_clone(doc);
        }
    }

    fn append_inner_clone(&self, doc: &mut Document) {
        let kind = if self.promoted_max.is_some() { "master" } else { "clone" };
        let id = format!("{}-{kind}", self.id);
        let clone = doc.append_element(self.element, "clone");
        doc.set_attr(clone, "id", &id);
        doc.set_attr(clone, IMPLIED_ATTRIBUTE, "true");
        let mut meta = vec![
            ("ordered", "true".to_owned()),
            ("clone-max", self.replica_count.to_string()),
            ("clone-node-max", self.replicas_per_host.to_string()),
            ("globally-unique", (self.replicas_per_host > 1).to_string()),
        ];
        if let Some(max) = self.promoted_max {
            meta.push(("promotable", "true".to_owned()));
            meta.push(("promoted-max", max.to_string()));
        }
        let original = doc.clone();
        let inner = original.element(self.element).child("primitive");
        let sets = inner.iter().flat_map(|i| i.children_named("meta_attributes"));
        let mut pairs = sets.flat_map(Element::children);
        if pairs.any(|p| p.attr("name") == Some("notify") && values::is_true(p.attr("value"))) {
            // The generated clone cannot be configured, so it takes `notify` from the primitive.
            meta.push(("notify", "true".to_owned()));
        }
        append_nvset(doc, clone, "meta_attributes", &id, &meta);
        if let Some(inner) = inner {
            doc.insert_copy(clone, None, inner);
        }
    }
}
