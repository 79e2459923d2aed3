//! A site of several machines, each with its own BMC, so that fencing really powers a node off.

use std::fmt::Write as _;
use std::net::SocketAddrV4;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use tierce_cluster::settings::{NodeEntry, NodeSettings};

use crate::bmc::{Bmc, fence_ipmilan_params};
use crate::net::{LinkRule, Namespace, VirtualNetwork};
use crate::{Machine, Programs, Result};

/// The BMCs share one IP address and use consecutive ports.
const BMC_BASE_PORT: u16 = 6_230;

#[derive(Debug)]
pub struct BmcCluster {
    // Declared first, so that the machines are dropped before their network.
    pub nodes: Vec<Bmc>,
    net: Arc<VirtualNetwork>,
}

impl BmcCluster {
    /// Calls `boot` with the node's index at each power-on, including the first.
    pub fn new(
        nodes: usize,
        boot: impl Fn(usize, &Machine) + Clone + Send + 'static,
    ) -> Result<Self> {
        // The extra host runs the BMCs and external clients.
        let net = Arc::new(VirtualNetwork::new(nodes + 1, &LinkRule::default(), 1)?);
        let tool = Programs::locate()?.rig_tool_path()?;
        let node = |n: usize| {
            let machine = Machine::new(&format!("n{}", n + 1), &tool, net.namespace(n))?;
            let boot = boot.clone();
            let address = bmc_address(nodes, n);
            Bmc::new(machine, net.namespace(nodes), address, move |machine| boot(n, machine))
        };
        let bmcs = (0..nodes).map(node).collect::<Result<_>>()?;
        Ok(Self { nodes: bmcs, net })
    }

    /// The name is the node's IP address, so that database copies can use it to reach each other.
    pub fn node_name(n: usize) -> String {
        VirtualNetwork::address(n).to_string()
    }

    /// The host outside the cluster, which also runs the BMCs.
    pub fn external_namespace(&self) -> &Arc<Namespace> {
        self.net.namespace(self.nodes.len())
    }

    /// Renders one CIB `<primitive>` per node. `agent` must accept the parameters of
    /// `fence_ipmilan`.
    pub fn fence_devices_xml(&self, agent: &str) -> String {
        fence_devices_xml(0..self.nodes.len(), self.nodes.len(), agent)
    }
}

/// `bmc_host` is the network index of the host that runs the BMCs.
pub(crate) fn fence_devices_xml(nodes: Range<usize>, bmc_host: usize, agent: &str) -> String {
    nodes.fold(String::new(), |mut text, n| {
        let (address, id) = (bmc_address(bmc_host, n), format!("power-{n}"));
        let pairs = fence_ipmilan_params(address)
            .into_iter()
            .chain([("pcmk_host_list", BmcCluster::node_name(n))]);
        let pairs = pairs.map(|(name, value)| {
            format!(r#"<nvpair id="{id}-{name}" name="{name}" value="{value}"/>"#)
        });
        let _ = write!(
            text,
            r#"<primitive id="{id}" class="stonith" type="{agent}">
<instance_attributes id="{id}-p">{}</instance_attributes>
<operations><op id="{id}-monitor" name="monitor" interval="60s" timeout="20s"/></operations>
</primitive>"#,
            pairs.collect::<Vec<_>>().concat()
        );
        text
    })
}

pub(crate) fn bmc_address(bmc_host: usize, n: usize) -> SocketAddrV4 {
    SocketAddrV4::new(VirtualNetwork::address(bmc_host), BMC_BASE_PORT + n as u16)
}

/// Builds the cluster daemon's settings for machine `n` of `nodes`, with its state in `dir`. The
/// agent normally generates them. A test without an agent passes them on with
/// [`NodeSettings::write`].
pub fn node_settings(n: usize, nodes: Range<usize>, dir: &Path, key: &Path) -> NodeSettings {
    let node = |n| NodeEntry {
        name: BmcCluster::node_name(n),
        id: n as u32 + 1,
        addresses: vec![(VirtualNetwork::address(n), 5411).into()],
        votes: 1,
    };
    NodeSettings {
        state_dir: dir.to_owned(),
        key_files: vec![key.to_owned()],
        nodes: nodes.map(node).collect(),
        ..NodeSettings::standalone(&BmcCluster::node_name(n))
    }
}
