//! Finds the nodes in a corosync.conf: in its nodelist, or among the members of an interface
//! (corosync 1). A file that uses multicast may list none.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use super::conf::{ConfError, CorosyncConf, KeyValueEntry};

/// The port of Tierce's ring. It differs from corosync's default of 5405, so that both can run side
/// by side.
const RING_PORT: u16 = 5411;
const MAX_LINKS_PER_NODE: usize = 8;

pub(super) struct Node {
    pub(super) name: String,
    pub(super) id: u32,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) votes: u32,
}

struct NodeResolver<'a> {
    conf: &'a CorosyncConf,
    /// The (address, name) pairs from `--name`.
    name_overrides: &'a [(String, String)],
}

fn whole_file_error<T>(
    message: impl Into<String>,
    hint: impl Into<String>,
) -> Result<T, ConfError> {
    Err(ConfError::new(0, message, hint))
}

/// Keeps the order of the file, or that of `names` if the file lists no nodes.
pub(super) fn resolve_nodes(
    conf: &CorosyncConf,
    names: &[(String, String)],
) -> Result<Vec<Node>, ConfError> {
    let resolver = NodeResolver { conf, name_overrides: names };
    let listed = conf.entries_by_section("nodelist.node");
    let nodes = if listed.is_empty() {
        resolver.nodes_without_nodelist()?
    } else {
        resolver.ensure_all_named(&listed)?;
        listed
            .iter()
            .map(|entries| resolver.parse_nodelist_node(entries))
            .collect::<Result<Vec<_>, _>>()?
    };
    for (n, node) in nodes.iter().enumerate() {
        if nodes[..n].iter().any(|known| known.id == node.id || known.name == node.name) {
            let message = format!("the name {} or the id {} appears twice", node.name, node.id);
            return Err(ConfError::new(
                listed.get(n).map_or(0, |part| part[0].line),
                message,
                "give each node a unique name and id",
            ));
        }
    }
    let known = |address: &str| nodes.iter().any(|node| node.has_address(address));
    match names
        .iter()
        .find(|(address, name)| !known(address) && nodes.iter().all(|n| n.name != *name))
    {
        Some((address, _)) => {
            let addrs: Vec<String> =
                nodes.iter().flat_map(|n| &n.addresses).map(|a| a.ip().to_string()).collect();
            whole_file_error(
                format!("--name: no node has the address {address}"),
                format!("the known addresses are {}", addrs.join(", ")),
            )
        }
        None => Ok(nodes),
    }
}

impl Node {
    fn has_address(&self, address: &str) -> bool {
        address.parse().is_ok_and(|ip: IpAddr| self.addresses.iter().any(|addr| addr.ip() == ip))
    }
}

/// The `ringN_addr` entries, ordered by link number.
fn ring_addr_entries<'a>(entries: &[&'a KeyValueEntry]) -> Vec<&'a KeyValueEntry> {
    let get = |key: String| entries.iter().copied().rfind(|e| e.key == key);
    (0..MAX_LINKS_PER_NODE).filter_map(|n| get(format!("ring{n}_addr"))).collect()
}

impl NodeResolver<'_> {
    fn name_override(&self, address: &str) -> Option<&str> {
        self.name_overrides
            .iter()
            .find(|(known, _)| known == address)
            .map(|(_, name)| name.as_str())
    }

    /// Chooses a node's name: from `--name`, or else as Pacemaker does, from the `name` key or from
    /// the first address if that is a host name. Returns `None` where Pacemaker would use the
    /// machine's own host name, which corosync.conf does not contain.
    fn node_name(&self, entries: &[&KeyValueEntry]) -> Option<String> {
        let links = ring_addr_entries(entries);
        let given = links.iter().find_map(|link| self.name_override(&link.value));
        let configured = || entries.iter().rfind(|e| e.key == "name").map(|e| e.value.as_str());
        let host = || links.first().map(|e| e.value.as_str()).filter(|host| !is_ip_address(host));
        given.or_else(configured).or_else(host).map(str::to_owned)
    }

    /// The error lists a `--name` option for every unnamed node, so that one retry is enough.
    fn ensure_all_named(&self, listed: &[Vec<&KeyValueEntry>]) -> Result<(), ConfError> {
        let unnamed = listed.iter().filter(|entries| self.node_name(entries).is_none());
        let unnamed: Vec<&KeyValueEntry> =
            unnamed.filter_map(|entries| ring_addr_entries(entries).first().copied()).collect();
        let Some(first) = unnamed.first() else { return Ok(()) };
        let options: Vec<String> =
            unnamed.iter().map(|link| format!("--name {}=NAME", link.value)).collect();
        let message = format!("{} of its nodes have no name", unnamed.len());
        Err(ConfError::new(
            first.line,
            message,
            format!("name them as crm_node -l does: {}", options.join(" ")),
        ))
    }

    fn parse_nodelist_node(&self, entries: &[&KeyValueEntry]) -> Result<Node, ConfError> {
        let line = entries[0].line;
        let links = ring_addr_entries(entries);
        let missing =
            || ConfError::new(line, "the node has no address", "add ring0_addr: with its address");
        let name = self.node_name(entries).ok_or_else(missing)?;
        let addresses =
            links.iter().map(|e| self.resolve_address_entry(e)).collect::<Result<Vec<_>, _>>()?;
        let first = addresses.first().ok_or_else(missing)?;
        let number = |key: &str| {
            let entry = entries.iter().rfind(|e| e.key == key);
            let read = |e: &&KeyValueEntry| {
                let invalid =
                    |_| ConfError::new(e.line, format!("{key} is {:?}", e.value), "write a number");
                e.value.parse::<u32>().map_err(invalid)
            };
            entry.map(read).transpose()
        };
        let id = match number("nodeid")? {
            Some(id) => id,
            None => self.derive_node_id(first.ip()).ok_or_else(|| {
                let hint = "add nodeid: as crm_node -l shows it";
                ConfError::new(line, "the node has no nodeid", hint)
            })?,
        };
        Ok(Node { name, id, addresses, votes: number("quorum_votes")?.unwrap_or(1) })
    }

    /// corosync derives a missing `nodeid` from the IPv4 address, except with knet.
    fn derive_node_id(&self, ip: IpAddr) -> Option<u32> {
        let IpAddr::V4(ip) = ip else { return None };
        if self.conf.get("totem", "transport") == Some("knet") {
            return None;
        }
        let clears_high_bit = self.conf.get("totem", "clear_node_high_bit") == Some("yes");
        Some(u32::from(ip) & if clears_high_bit { u32::MAX >> 1 } else { u32::MAX })
    }

    /// Uses the `memberaddr` entries of corosync 1, or else the addresses from `--name`.
    fn nodes_without_nodelist(&self) -> Result<Vec<Node>, ConfError> {
        let members = self.conf.entries_by_section("totem.interface.member");
        let members: Vec<&KeyValueEntry> =
            members.into_iter().flatten().filter(|e| e.key == "memberaddr").collect();
        let first = members.first().map_or(0, |e| e.parent_section_id);
        let addresses: Vec<&str> = if members.is_empty() {
            self.name_overrides.iter().map(|(address, _)| address.as_str()).collect()
        } else {
            members
                .iter()
                .filter(|e| e.parent_section_id == first)
                .map(|e| e.value.as_str())
                .collect()
        };
        if addresses.is_empty() {
            return whole_file_error(
                "the file names no nodes: they find each other by multicast",
                "name all of them as crm_node -l does: --name ADDRESS=NAME, once for each",
            );
        }
        let missing: Vec<String> = { addresses.iter() }
            .filter(|address| is_ip_address(address) && self.name_override(address).is_none())
            .map(|address| format!("--name {address}=NAME"))
            .collect();
        if !missing.is_empty() {
            let hint = format!("name them as crm_node -l does: {}", missing.join(" "));
            return whole_file_error(format!("{} of its nodes have no name", missing.len()), hint);
        }
        // Every interface is assumed to list its members in the same order.
        let other_links = |n: usize| {
            let mut rings: Vec<Vec<&KeyValueEntry>> = Vec::new();
            for member in members.iter().filter(|e| e.parent_section_id != first) {
                match rings
                    .last_mut()
                    .filter(|ring| ring[0].parent_section_id == member.parent_section_id)
                {
                    Some(ring) => ring.push(member),
                    None => rings.push(vec![member]),
                }
            }
            rings.into_iter().filter_map(move |ring| ring.get(n).copied())
        };
        let node = |(n, address): (usize, &&str)| {
            let mut addrs = vec![self.resolve_host(address, 0)?];
            for other in other_links(n) {
                addrs.push(self.resolve_address_entry(other)?);
            }
            let name = self.name_override(address).unwrap_or(address).to_owned();
            let Some(id) = self.derive_node_id(addrs[0].ip()) else {
                let hint = "write a nodelist with a nodeid for each, as crm_node -l shows it";
                return whole_file_error(format!("{name} has no nodeid"), hint);
            };
            Ok(Node { name, id, addresses: addrs, votes: 1 })
        };
        addresses.iter().enumerate().map(node).collect()
    }

    fn resolve_address_entry(&self, entry: &KeyValueEntry) -> Result<SocketAddr, ConfError> {
        self.resolve_host(&entry.value, entry.line)
    }

    /// agent.toml needs IP addresses. A host name is looked up in `--name`, and otherwise resolved
    /// now, whereas corosync resolves it at each start.
    fn resolve_host(&self, host: &str, line: usize) -> Result<SocketAddr, ConfError> {
        let given =
            self.name_overrides.iter().find(|(_, name)| name == host).map(|(address, _)| address);
        if let Ok(ip) = given.map_or(host, String::as_str).parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, RING_PORT));
        }
        // Drop loopback addresses, which other nodes cannot reach. Debian's /etc/hosts maps the
        // machine's own name to one.
        let mut candidates: Vec<SocketAddr> = (host, RING_PORT).to_socket_addrs().map_or_else(
            |_| Vec::new(),
            |addrs| addrs.filter(|candidates| !candidates.ip().is_loopback()).collect(),
        );
        self.select_by_ip_version(&mut candidates);
        candidates.first().copied().ok_or_else(|| {
            let message =
                format!("this machine knows no address of {host} that others could reach");
            ConfError::new(
                line,
                message,
                format!("give it: --name ADDRESS={host}; or write the address instead of the name"),
            )
        })
    }

    /// Filters or sorts `candidates` by corosync's `ip_version`, so that the preferred one is
    /// first.
    fn select_by_ip_version(&self, candidates: &mut Vec<SocketAddr>) {
        let multicast = self.conf.get("totem", "transport") == Some("udp");
        let default_version = if multicast { "ipv4" } else { "ipv6-4" };
        match self.conf.get("totem", "ip_version").unwrap_or(default_version) {
            "ipv4" => candidates.retain(SocketAddr::is_ipv4),
            "ipv6" => candidates.retain(SocketAddr::is_ipv6),
            "ipv4-6" => candidates.sort_by_key(SocketAddr::is_ipv6),
            _ => candidates.sort_by_key(SocketAddr::is_ipv4),
        }
    }
}

fn is_ip_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_preference_follows_ip_version() {
        let both: Vec<SocketAddr> =
            ["[2001:db8::1]:1", "192.0.2.1:1"].map(|a| a.parse().unwrap()).into();
        for (totem, first, count) in [
            ("", "2001:db8::1", 2),
            ("ip_version: ipv4", "192.0.2.1", 1),
            ("ip_version: ipv6", "2001:db8::1", 1),
            ("ip_version: ipv4-6", "192.0.2.1", 2),
            ("transport: udp", "192.0.2.1", 1),
        ] {
            let conf = CorosyncConf::parse(&format!("totem {{\n{totem}\n}}")).unwrap();
            let mut candidates = both.clone();
            NodeResolver { conf: &conf, name_overrides: &[] }.select_by_ip_version(&mut candidates);
            assert_eq!(
                (candidates[0].ip().to_string().as_str(), candidates.len()),
                (first, count),
                "{totem}"
            );
        }
    }
}
