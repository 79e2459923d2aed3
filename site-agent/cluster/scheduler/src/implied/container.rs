//! Builds the primitives of a bundle replica, including the docker or podman command line.

use tierce_cib::xml::Element;

use super::{ImpliedOperation, ImpliedPrimitive};

const DEFAULT_CONTROL_PORT: &str = "3121";
/// The default `run-command` of a bundle with an inner resource.
const REMOTE_EXECUTOR_PATH: &str = "/usr/sbin/pacemaker-remoted";
const AUTHKEY_PATH: &str = "/etc/pacemaker/authkey";
const BUNDLE_LOG_DIR: &str = "/var/log/pacemaker/bundles";

struct StorageMapping {
    source: String,
    /// Each replica mounts a subdirectory of `source` (`source-dir-root`).
    has_subdir_per_replica: bool,
    target: String,
    options: Option<String>,
}

/// The container settings that all replicas of a bundle share.
pub(super) struct ContainerConfig {
    engine: String,
    image: String,
    network: Option<String>,
    options: Option<String>,
    command: Option<String>,
    control_port: Option<String>,
    adds_host_entries: bool,
    mounts: Vec<StorageMapping>,
    ports: Vec<PortMapping>,
}

/// Each side is a single port or a range.
struct PortMapping {
    host_port: String,
    container_port: String,
}

pub(super) struct ReplicaIdentity<'r> {
    pub bundle_id: &'r str,
    pub number: u32,
    pub name: &'r str,
    pub address: Option<String>,
    /// The name and address of every replica of the bundle, for `--add-host`.
    pub host_entries: &'r [(String, String)],
}

impl ContainerConfig {
    pub(super) fn from_xml(
        bundle: Element<'_>,
        engine: Element<'_>,
        control_port: Option<String>,
        has_primitive: bool,
    ) -> Self {
        let engine_attr = |name: &str| engine.attr(name).map(str::to_owned);
        let attr = |e: Element<'_>, name: &str| e.attr(name).map(str::to_owned);
        let mut mounts: Vec<StorageMapping> = bundle
            .children_named("storage")
            .flat_map(|s| s.children_named("storage-mapping"))
            .map(|m| StorageMapping {
                has_subdir_per_replica: m.attr("source-dir").is_none(),
                source: attr(m, "source-dir")
                    .or_else(|| attr(m, "source-dir-root"))
                    .unwrap_or_default(),
                target: attr(m, "target-dir").unwrap_or_default(),
                options: attr(m, "options"),
            })
            .collect();
        let network = bundle.child("network");
        let mut ports: Vec<PortMapping> = network
            .iter()
            .flat_map(|n| n.children_named("port-mapping"))
            .filter_map(|m| {
                let host_port = attr(m, "port").or_else(|| attr(m, "range"))?;
                let container_port = attr(m, "internal-port").unwrap_or_else(|| host_port.clone());
                Some(PortMapping { host_port, container_port })
            })
            .collect();
        if has_primitive {
            let mount = |source: &str, per_replica: bool, target: &str| StorageMapping {
                source: source.to_owned(),
                has_subdir_per_replica: per_replica,
                target: target.to_owned(),
                options: None,
            };
            mounts.push(mount(AUTHKEY_PATH, false, AUTHKEY_PATH));
            mounts.push(mount(BUNDLE_LOG_DIR, true, "/var/log"));
            let port = control_port.clone().unwrap_or_else(|| DEFAULT_CONTROL_PORT.to_owned());
            ports.push(PortMapping { host_port: port.clone(), container_port: port });
        }
        let default_command = has_primitive.then(|| REMOTE_EXECUTOR_PATH.to_owned());
        let add_host =
            network.and_then(|n| n.attr("add-host")).and_then(tierce_cib::values::parse_bool);
        Self {
            engine: engine.name().to_owned(),
            image: engine_attr("image").unwrap_or_default(),
            network: engine_attr("network"),
            options: engine_attr("options"),
            command: engine_attr("run-command").or(default_command),
            control_port,
            adds_host_entries: add_host != Some(false),
            mounts,
            ports,
        }
    }

    fn effective_control_port(&self) -> &str {
        self.control_port.as_deref().unwrap_or(DEFAULT_CONTROL_PORT)
    }

    pub(super) fn container_primitive(&self, replica: &ReplicaIdentity<'_>) -> ImpliedPrimitive {
        let (options, mount_points) = self.run_options_and_mount_points(replica);
        let mut parameters = vec![
            ("image", self.image.clone()),
            ("allow_pull", "true".to_owned()),
            ("force_kill", "false".to_owned()),
            ("reuse", "false".to_owned()),
            ("run_opts", options),
            ("mount_points", mount_points),
            ("monitor_cmd", "/bin/true".to_owned()),
        ];
        parameters.extend(self.command.clone().map(|c| ("run_cmd", c)));
        ImpliedPrimitive {
            id: format!("{}-{}-{}", replica.bundle_id, self.engine, replica.number),
            provider: "heartbeat",
            agent: self.engine.clone(),
            parameters,
            meta: Vec::new(),
            operations: vec![ImpliedOperation { name: "monitor", interval: "60s", timeout: None }],
        }
    }

    fn run_options_and_mount_points(&self, replica: &ReplicaIdentity<'_>) -> (String, String) {
        let on_host_network = self.network.as_deref() == Some("host");
        let mut line = String::new();
        let mut add = |part: String| {
            line.push(' ');
            line.push_str(&part);
        };
        if self.engine == "docker" {
            add("--restart=no".to_owned());
        }
        if replica.address.is_some() && !on_host_network {
            add(format!("-h {}", replica.name));
        }
        add("-e PCMK_stderr=1".to_owned());
        if let Some(network) = &self.network {
            add(format!("--net={network}"));
        }
        add(format!("-e PCMK_remote_port={}", self.effective_control_port()));
        let mut mount_points = Vec::new();
        for mount in &self.mounts {
            let source = if mount.has_subdir_per_replica {
                let source = format!("{}/{}", mount.source, replica.name);
                mount_points.push(source.clone());
                source
            } else {
                mount.source.clone()
            };
            let options = mount.options.as_ref().map_or(String::new(), |o| format!(":{o}"));
            add(format!("-v {source}:{}{options}", mount.target));
        }
        for PortMapping { host_port, container_port } in &self.ports {
            match &replica.address {
                Some(address) => add(format!("-p {address}:{host_port}:{container_port}")),
                None if !on_host_network => add(format!("-p {host_port}:{container_port}")),
                None => {}
            }
        }
        if let Some(options) = &self.options {
            add(options.clone());
        }
        add(String::new());
        if self.adds_host_entries {
            for (name, address) in replica.host_entries {
                add(format!("--add-host={name}:{address}"));
            }
        }
        (line, mount_points.join(","))
    }

    pub(super) fn ip_primitive(
        bundle: &str,
        address: &str,
        interface: Option<&str>,
        netmask: Option<&str>,
    ) -> ImpliedPrimitive {
        let mut parameters = vec![("ip", address.to_owned())];
        parameters.extend(interface.map(|i| ("nic", i.to_owned())));
        parameters.push(("cidr_netmask", netmask.unwrap_or("32").to_owned()));
        ImpliedPrimitive {
            id: format!("{bundle}-ip-{address}"),
            provider: "heartbeat",
            agent: "IPaddr2".to_owned(),
            parameters,
            meta: Vec::new(),
            operations: vec![ImpliedOperation { name: "monitor", interval: "60s", timeout: None }],
        }
    }

    /// A replica without an IP address gets `addr=#uname`, which later resolves to the container's
    /// host.
    pub(super) fn connection_primitive(&self, replica: &ReplicaIdentity<'_>) -> ImpliedPrimitive {
        let container = format!("{}-{}-{}", replica.bundle_id, self.engine, replica.number);
        let mut connection = ImpliedPrimitive::remote_connection(replica.name, &container);
        let address = replica.address.clone().unwrap_or_else(|| "#uname".to_owned());
        connection.parameters.push(("addr", address));
        connection.parameters.push(("port", self.effective_control_port().to_owned()));
        connection
    }
}
