//! Parses ExaBGP's responses. Each ends with a line `done`, `error` or `shutdown`.

use crate::route::PeerExportStatus;

/// The last line of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseTerminator {
    Done,
    /// The reason appears only in ExaBGP's log.
    Error,
    Shutdown,
}

pub fn parse_terminator(line: &str) -> Option<ResponseTerminator> {
    match line {
        "done" => Some(ResponseTerminator::Done),
        "error" => Some(ResponseTerminator::Error),
        "shutdown" => Some(ResponseTerminator::Shutdown),
        _ => None,
    }
}

/// One entry of `show neighbor extensive`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Neighbour {
    pub address: String,
    pub is_established: bool,
    /// Whether ExaBGP asks this neighbour to keep its routes after ExaBGP fails.
    pub requests_graceful_restart: bool,
    /// Locally enabled unicast address families: `ipv4`, `ipv6`.
    pub families: Vec<String>,
    /// The unicast families that the neighbour has offered.
    pub remote_families: Vec<String>,
}

/// Expects the output of `show neighbor extensive`.
pub fn parse_neighbours(response: &str) -> Vec<Neighbour> {
    let mut neighbours: Vec<Neighbour> = Vec::new();
    for line in response.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match (fields.as_slice(), neighbours.last_mut()) {
            (["Neighbor", name], _) => {
                neighbours.push(Neighbour { address: (*name).to_owned(), ..Neighbour::default() });
            }
            (["state", state], Some(last)) => {
                last.is_established = state.eq_ignore_ascii_case("established");
            }
            (["graceful-restart:", local, ..], Some(last)) => {
                last.requests_graceful_restart = *local == "enabled";
            }
            ([family, "unicast:", local, remote, ..], Some(last)) => {
                last.families.extend((*local == "enabled").then(|| (*family).to_owned()));
                last.remote_families.extend((*remote == "enabled").then(|| (*family).to_owned()));
            }
            _ => {}
        }
    }
    neighbours
}

/// Expects the output of `show adj-rib out extensive`.
pub fn parse_advertised_metric(response: &str, neighbour: &str, prefix: &str) -> Option<u32> {
    let parse_line = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let ["neighbor", name, rest @ ..] = fields.as_slice() else { return None };
        if *name != neighbour || !rest.contains(&prefix) {
            return None;
        }
        let med = rest.iter().position(|word| *word == "med");
        // The neighbour treats a missing MED as 0, the best value.
        Some(med.and_then(|index| rest.get(index + 1)?.parse().ok()).unwrap_or(0))
    };
    response.lines().find_map(parse_line)
}

/// `routes` is the output of `show adj-rib out extensive`.
pub fn peers_with_metrics(
    neighbours: &[Neighbour],
    routes: &str,
    prefix: &str,
) -> Vec<PeerExportStatus> {
    let peer = |neighbour: &Neighbour| PeerExportStatus {
        name: neighbour.address.clone(),
        is_up: neighbour.is_established,
        // Ignore the metric for a neighbour that is down, because ExaBGP lists routes for it that
        // were never sent.
        advertised_metric: parse_advertised_metric(routes, &neighbour.address, prefix)
            .filter(|_| neighbour.is_established),
    };
    neighbours.iter().map(peer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_neighbours_and_advertised_metrics() {
        let output = "Neighbor 10.9.0.2\n\n  Session  Local\n   state    ESTABLISHED    \n   \
            graceful-restart:    enabled     disabled\n  ipv4 unicast:  enabled  enabled\n  \
            ipv6 unicast:  disabled  enabled\n\nNeighbor 10.9.0.3\n   state  IDLE\n   \
            graceful-restart:   disabled    enabled\n";
        let routes = "neighbor 10.9.0.2 local-ip 10.9.0.1 ipv4 unicast 192.0.2.10/32 next-hop self \
            med 4294967285 community 65001:7\nneighbor 10.9.0.3 ipv4 unicast 192.0.2.10/32 \
            next-hop self med 5\n";
        let neighbours = parse_neighbours(output);
        assert!(
            neighbours[0].is_established
                && neighbours[0].requests_graceful_restart
                && !neighbours[1].is_established
                && !neighbours[1].requests_graceful_restart
        );
        assert_eq!(neighbours[0].families, ["ipv4"]);
        let peers = peers_with_metrics(&neighbours, routes, "192.0.2.10/32");
        assert_eq!(
            (peers[0].advertised_metric, peers[1].advertised_metric),
            (Some(4_294_967_285), None)
        );
        assert_eq!(parse_advertised_metric(routes, "10.9.0.2", "192.0.2.1/32"), None);
    }
}
