//! Finds the nodes in a corosync.conf: in its nodelist, or among the members of an interface
//! (corosync 1). A file that uses multicast may list none.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use super::conf::{Conf, Entry, Fault};

/// Where nodes hear each other; corosync has 5405 and on, so both can run side by side.
const PORT: u16 = 5411;
/// Networks of a node.
const LINKS: usize = 8;

/// A node of the new file.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) id: u32,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) votes: u32,
}

/// What counts for all nodes.
struct Reader<'a> {
    conf: &'a Conf,
    /// Names that somebody has given, by address.
    names: &'a [(String, String)],
}

/// A fault of the file as a whole.
fn fault<T>(what: impl Into<String>, next: impl Into<String>) -> Result<T, Fault> {
    Err((0, what.into(), next.into()))
}

/// All nodes, in the order of the file or of the names that were given.
pub(super) fn nodes(conf: &Conf, names: &[(String, String)]) -> Result<Vec<Node>, Fault> {
    let reader = Reader { conf, names };
    let listed = conf.parts("nodelist.node");
    let nodes = if listed.is_empty() {
        reader.unlisted()?
    } else {
        reader.unnamed(&listed)?;
        listed.iter().map(|entries| reader.listed(entries)).collect::<Result<Vec<_>, _>>()?
    };
    for (n, node) in nodes.iter().enumerate() {
        if nodes[..n].iter().any(|known| known.id == node.id || known.name == node.name) {
            let what = format!("the name {} or the number {} comes twice", node.name, node.id);
            return Err((
                listed.get(n).map_or(0, |part| part[0].line),
                what,
                "each is one node's".to_owned(),
            ));
        }
    }
    let known = |address: &str| nodes.iter().any(|node| node.has(address));
    match names
        .iter()
        .find(|(address, name)| !known(address) && nodes.iter().all(|n| n.name != *name))
    {
        Some((address, _)) => {
            let all: Vec<String> =
                nodes.iter().flat_map(|n| &n.addresses).map(|a| a.ip().to_string()).collect();
            fault(
                format!("--name: no node has the address {address}"),
                format!("they are {}", all.join(", ")),
            )
        }
        None => Ok(nodes),
    }
}

impl Node {
    fn has(&self, address: &str) -> bool {
        address.parse().is_ok_and(|ip: IpAddr| self.addresses.iter().any(|own| own.ip() == ip))
    }
}

/// The addresses of a node, by link.
fn links<'a>(entries: &[&'a Entry]) -> Vec<&'a Entry> {
    let get = |key: String| entries.iter().copied().rfind(|e| e.key == key);
    (0..LINKS).filter_map(|n| get(format!("ring{n}_addr"))).collect()
}

impl Reader<'_> {
    fn given(&self, address: &str) -> Option<&str> {
        self.names.iter().find(|(known, _)| known == address).map(|(_, name)| name.as_str())
    }

    /// Pacemaker takes a name from the nodelist, else the first address if that is a name, else the
    /// one that the machine has given itself: that is in no file.
    fn name(&self, entries: &[&Entry]) -> Option<String> {
        let links = links(entries);
        let given = links.iter().find_map(|link| self.given(&link.value));
        let own = || entries.iter().rfind(|e| e.key == "name").map(|e| e.value.as_str());
        let host = || links.first().map(|e| e.value.as_str()).filter(|host| !is_address(host));
        given.or_else(own).or_else(host).map(str::to_owned)
    }

    /// All that have no name are told at once, as options to be completed.
    fn unnamed(&self, listed: &[Vec<&Entry>]) -> Result<(), Fault> {
        let without = listed.iter().filter(|entries| self.name(entries).is_none());
        let without: Vec<&Entry> =
            without.filter_map(|entries| links(entries).first().copied()).collect();
        let Some(first) = without.first() else { return Ok(()) };
        let options: Vec<String> =
            without.iter().map(|link| format!("--name {}=NAME", link.value)).collect();
        let what = format!("{} of its nodes have no name", without.len());
        Err((first.line, what, format!("name them as crm_node -l does: {}", options.join(" "))))
    }

    fn listed(&self, entries: &[&Entry]) -> Result<Node, Fault> {
        let line = entries[0].line;
        let links = links(entries);
        let missing = || {
            (
                line,
                "the node has no address".to_owned(),
                "add ring0_addr: with its address".to_owned(),
            )
        };
        let name = self.name(entries).ok_or_else(missing)?;
        let addresses = links.iter().map(|e| self.address(e)).collect::<Result<Vec<_>, _>>()?;
        let first = addresses.first().ok_or_else(missing)?;
        let number = |key: &str| {
            let entry = entries.iter().rfind(|e| e.key == key);
            let read = |e: &&Entry| {
                let wrong =
                    |_| (e.line, format!("{key} is {:?}", e.value), "write a number".to_owned());
                e.value.parse::<u32>().map_err(wrong)
            };
            entry.map(read).transpose()
        };
        let id = match number("nodeid")? {
            Some(id) => id,
            None => self.number_of(first.ip()).ok_or_else(|| {
                let next = "add nodeid: as crm_node -l shows it";
                (line, "the node has no number".to_owned(), next.to_owned())
            })?,
        };
        Ok(Node { name, id, addresses, votes: number("quorum_votes")?.unwrap_or(1) })
    }

    /// Without a number, corosync makes one of an IPv4 address; not so with knet.
    fn number_of(&self, ip: IpAddr) -> Option<u32> {
        let IpAddr::V4(ip) = ip else { return None };
        if self.conf.get("totem", "transport") == Some("knet") {
            return None;
        }
        let positive = self.conf.get("totem", "clear_node_high_bit") == Some("yes");
        Some(u32::from(ip) & if positive { u32::MAX >> 1 } else { u32::MAX })
    }

    /// Nodes without a nodelist: the members of the interfaces, or whom somebody has named.
    fn unlisted(&self) -> Result<Vec<Node>, Fault> {
        let members = self.conf.parts("totem.interface.member");
        let members: Vec<&Entry> =
            members.into_iter().flatten().filter(|e| e.key == "memberaddr").collect();
        let first = members.first().map_or(0, |e| e.around);
        let addresses: Vec<&str> = if members.is_empty() {
            self.names.iter().map(|(address, _)| address.as_str()).collect()
        } else {
            members.iter().filter(|e| e.around == first).map(|e| e.value.as_str()).collect()
        };
        if addresses.is_empty() {
            return fault(
                "the file names no nodes: they find each other by multicast",
                "name all of them as crm_node -l does: --name ADDRESS=NAME, once for each",
            );
        }
        let missing: Vec<String> = { addresses.iter() }
            .filter(|address| is_address(address) && self.given(address).is_none())
            .map(|address| format!("--name {address}=NAME"))
            .collect();
        if !missing.is_empty() {
            let next = format!("name them as crm_node -l does: {}", missing.join(" "));
            return fault(format!("{} of its nodes have no name", missing.len()), next);
        }
        // The members of each interface stand in the same order.
        let others = |n: usize| {
            let mut rings: Vec<Vec<&Entry>> = Vec::new();
            for member in members.iter().filter(|e| e.around != first) {
                match rings.last_mut().filter(|ring| ring[0].around == member.around) {
                    Some(ring) => ring.push(member),
                    None => rings.push(vec![member]),
                }
            }
            rings.into_iter().filter_map(move |ring| ring.get(n).copied())
        };
        let node = |(n, address): (usize, &&str)| {
            let mut all = vec![self.resolved(address, 0)?];
            for other in others(n) {
                all.push(self.address(other)?);
            }
            let name = self.given(address).unwrap_or(address).to_owned();
            let Some(id) = self.number_of(all[0].ip()) else {
                let next = "write a nodelist with a nodeid for each, as crm_node -l shows it";
                return fault(format!("{name} has no number"), next);
            };
            Ok(Node { name, id, addresses: all, votes: 1 })
        };
        addresses.iter().enumerate().map(node).collect()
    }

    fn address(&self, entry: &Entry) -> Result<SocketAddr, Fault> {
        self.resolved(&entry.value, entry.line)
    }

    /// Our file has addresses; a host name is one that was given, or is looked up here and now, as
    /// corosync does it at each start.
    fn resolved(&self, host: &str, line: usize) -> Result<SocketAddr, Fault> {
        let given = self.names.iter().find(|(_, name)| name == host).map(|(address, _)| address);
        if let Ok(ip) = given.map_or(host, String::as_str).parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, PORT));
        }
        // Debian gives a machine's own name a loopback address.
        let mut found: Vec<SocketAddr> = (host, PORT).to_socket_addrs().map_or_else(
            |_| Vec::new(),
            |all| all.filter(|found| !found.ip().is_loopback()).collect(),
        );
        self.prefer(&mut found);
        found.first().copied().ok_or_else(|| {
            let what = format!("this machine knows no address of {host} that others could reach");
            (
                line,
                what,
                format!("give it: --name ADDRESS={host}; or write the address instead of the name"),
            )
        })
    }

    /// `ip_version` says which addresses of a name count, and which of them is first.
    fn prefer(&self, found: &mut Vec<SocketAddr>) {
        let multicast = self.conf.get("totem", "transport") == Some("udp");
        let usual = if multicast { "ipv4" } else { "ipv6-4" };
        match self.conf.get("totem", "ip_version").unwrap_or(usual) {
            "ipv4" => found.retain(SocketAddr::is_ipv4),
            "ipv6" => found.retain(SocketAddr::is_ipv6),
            "ipv4-6" => found.sort_by_key(SocketAddr::is_ipv6),
            _ => found.sort_by_key(SocketAddr::is_ipv4),
        }
    }
}

fn is_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_name_is_of_the_version_that_corosync_takes() {
        let both: Vec<SocketAddr> =
            ["[2001:db8::1]:1", "192.0.2.1:1"].map(|a| a.parse().unwrap()).into();
        for (totem, first, count) in [
            ("", "2001:db8::1", 2),
            ("ip_version: ipv4", "192.0.2.1", 1),
            ("ip_version: ipv6", "2001:db8::1", 1),
            ("ip_version: ipv4-6", "192.0.2.1", 2),
            ("transport: udp", "192.0.2.1", 1),
        ] {
            let conf = Conf::read(&format!("totem {{\n{totem}\n}}")).unwrap();
            let mut found = both.clone();
            Reader { conf: &conf, names: &[] }.prefer(&mut found);
            assert_eq!(
                (found[0].ip().to_string().as_str(), found.len()),
                (first, count),
                "{totem}"
            );
        }
    }
}
