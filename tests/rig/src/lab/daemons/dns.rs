//! Configures DNS: BIND or Knot as authoritative servers for the lab's zone, and unbound as
//! resolver.
//!
//! The server whose name sorts first is the primary and accepts updates from any node. The others
//! follow by NOTIFY and zone transfer. The TTL is one second, so that clients notice a move.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use super::{BootSteps, DaemonSpec, NodeConfigContext, ReadinessCheck};
use crate::error::Result;
use crate::lab::topology::LabNodeKind;
use crate::net::unspecified_address_like;

pub(super) const NAMED_PATH: &str = "/usr/sbin/named";
pub(super) const KNOTD_PATH: &str = "/usr/sbin/knotd";
pub(super) const UNBOUND_PATH: &str = "/usr/sbin/unbound";
/// The lab's DNS zone, without the trailing dot of an absolute name.
pub(super) const ZONE: &str = "lab.test";
const SOA_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_CODE_MASK: u8 = 0x0f;

impl NodeConfigContext<'_> {
    /// The primary comes first.
    pub(super) fn name_server_ips(&self) -> Vec<IpAddr> {
        self.plan
            .nodes_of_kind(LabNodeKind::NameServer)
            .map(super::PlannedNode::primary_ip)
            .collect()
    }

    fn dns_address(&self) -> SocketAddr {
        SocketAddr::new(self.planned_node().primary_ip(), 53)
    }

    /// A secondary cannot serve the zone before the routers have a path to its primary, so only its
    /// port is checked.
    fn dns_readiness_check(&self) -> ReadinessCheck {
        match self.dns_primary_ip() {
            None => ReadinessCheck::ServesZone(self.dns_address()),
            Some(_) => ReadinessCheck::TcpPort(self.dns_address()),
        }
    }

    /// Returns `None` if this node is the primary itself.
    fn dns_primary_ip(&self) -> Option<IpAddr> {
        self.name_server_ips().first().copied().filter(|ip| *ip != self.planned_node().primary_ip())
    }

    fn write_zone_file(&self) -> Result<String> {
        let authorities: Vec<&str> =
            self.plan.nodes_of_kind(LabNodeKind::NameServer).map(|p| p.name.as_str()).collect();
        let primary = authorities.first().copied().unwrap_or_default();
        let mut text = format!("$TTL 1\n@ IN SOA {primary}.{ZONE}. root.{ZONE}. 1 60 10 600 1\n");
        for name in authorities {
            let _ = writeln!(text, "@ IN NS {name}.{ZONE}.");
        }
        for planned_node in &self.plan.nodes {
            let ip = planned_node.primary_ip();
            let record_type = if ip.is_ipv4() { "A" } else { "AAAA" };
            let _ = writeln!(text, "{} IN {record_type} {ip}", planned_node.name);
        }
        let path = self.file_path("zone");
        let written = std::fs::write(&path, text);
        written.map_err(super::RigError::io(format!("writing {path}")))?;
        Ok(path)
    }
}

/// Returns true if `server` answers a query for the lab zone's SOA with a record.
pub(in crate::lab) fn serves_zone(server: SocketAddr) -> std::io::Result<bool> {
    // The header has id 1 and one question, which ends with type SOA and class IN.
    let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in ZONE.split('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 6, 0, 1]);
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(SOA_QUERY_TIMEOUT))?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), &query[..]].concat())?;
    let mut response = [0; 10];
    stream.read_exact(&mut response)?;
    let [.., flags, _, _, _, answer_count] = response;
    Ok(flags & RESPONSE_CODE_MASK == 0 && answer_count > 0)
}

fn format_address_list(addresses: &[IpAddr], terminator: &str) -> String {
    addresses.iter().fold(String::new(), |list, ip| list + &format!("{ip}{terminator}"))
}

pub(super) fn configure_bind(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let dir = context.node_dir().display().to_string();
    let role = match context.dns_primary_ip() {
        None => {
            let secondaries = format_address_list(&context.name_server_ips()[1..], "; ");
            let zone = context.write_zone_file()?;
            format!(
                "type primary; file \"{zone}\"; allow-update {{ any; }}; notify explicit; \
                 also-notify {{ {secondaries}}};"
            )
        }
        Some(primary) => format!(
            "type secondary; file \"{dir}/copy\"; masterfile-format text; \
             primaries {{ {primary}; }};"
        ),
    };
    let text = format!(
        "options {{\n  directory \"{dir}\";\n  pid-file none;\n  \
         session-keyfile \"{dir}/session.key\";\n  listen-on {{ any; }};\n  \
         listen-on-v6 {{ any; }};\n  recursion no;\n  allow-query {{ any; }};\n  \
         allow-transfer {{ any; }};\n  notify-delay 0;\n}};\ncontrols {{ }};\n\
         zone \"{ZONE}\" {{ {role} }};\n"
    );
    let file = context.write_config("named.conf", &text)?;
    let named = DaemonSpec::new("named", NAMED_PATH, &["-g", "-c", &file])
        .with_readiness_check(context.dns_readiness_check());
    Ok(BootSteps::single_daemon(named))
}

pub(super) fn configure_knot(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let dir = context.node_dir().display().to_string();
    let mut remotes = String::new();
    let role = match context.dns_primary_ip() {
        None => {
            context.write_zone_file()?;
            let secondaries = context.name_server_ips().split_off(1);
            let names: Vec<String> = (0..secondaries.len()).map(|n| format!("other{n}")).collect();
            for (name, ip) in names.iter().zip(secondaries) {
                let _ = write!(remotes, "  - id: {name}\n    address: {ip}@53\n");
            }
            format!("    file: zone\n    notify: [{}]\n", names.join(", "))
        }
        Some(primary) => {
            let _ = write!(remotes, "  - id: primary\n    address: {primary}@53\n");
            "    file: copy\n    master: primary\n".to_owned()
        }
    };
    let remotes = if remotes.is_empty() { remotes } else { format!("remote:\n{remotes}") };
    let text = format!(
        "server:\n    listen: {}@53\n    rundir: {dir}\n\
         log:\n  - target: stderr\n    any: info\n\
         database:\n    storage: {dir}\n\
         acl:\n  - id: lab\n    address: [0.0.0.0/0, \"::/0\"]\n    \
         action: [update, transfer, notify]\n\
         {remotes}zone:\n  - domain: {ZONE}\n    storage: {dir}\n    acl: lab\n{role}",
        unspecified_address_like(context.plan.service.address),
    );
    let file = context.write_config("knot.conf", &text)?;
    let knotd = DaemonSpec::new("knotd", KNOTD_PATH, &["-c", &file])
        .with_readiness_check(context.dns_readiness_check());
    Ok(BootSteps::single_daemon(knotd))
}

pub(super) fn configure_unbound(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let any = unspecified_address_like(context.plan.service.address);
    let ipv6 = if any.is_ipv6() { "yes" } else { "no" };
    let mut text = format!(
        "server:\n  interface: {any}\n  access-control: {any}/0 allow\n  do-ip6: {ipv6}\n  \
         username: \"\"\n  chroot: \"\"\n  directory: \"{}\"\n  pidfile: \"\"\n  use-syslog: no\n  \
         module-config: \"iterator\"\n  local-zone: \"test.\" nodefault\n\
         remote-control:\n  control-enable: no\nstub-zone:\n  name: \"{ZONE}\"\n",
        context.node_dir().display()
    );
    for ip in context.name_server_ips() {
        let _ = writeln!(text, "  stub-addr: {ip}");
    }
    let file = context.write_config("unbound.conf", &text)?;
    let unbound = DaemonSpec::new("unbound", UNBOUND_PATH, &["-d", "-p", "-c", &file]);
    let readiness = ReadinessCheck::TcpPort(context.dns_address());
    Ok(BootSteps::single_daemon(unbound.with_readiness_check(readiness)))
}
