//! corosync.conf → the keys of agent.toml for one node of a site.

mod conf;
mod nodes;
mod times;

use std::path::PathBuf;

use clap::Args;
use tierce_cluster::settings::File;
use tierce_config::Level::{Info, Warning};
use tierce_config::{Level, node_keys};
use tierce_remedy::{Verb, remedy};

use self::conf::{Conf, Entry, Fault};
use self::nodes::{Node, nodes};
use super::page::Page;
use super::{ImportNote, Made, To, read, refused, uncopied, usage};
use crate::Ctx;
use crate::codes::Exit;
use crate::failure::Failure;
use tierce_output::args::pair;

/// Token timeouts that the ring takes, in ms.
const TOKEN: std::ops::RangeInclusive<u32> = 50..=60_000;

/// What a corosync.conf does not say.
#[derive(Clone, Debug, Args)]
pub(crate) struct CorosyncArgs {
    /// The corosync.conf, or - for standard input.
    #[arg(value_name = "FILE", default_value = "/etc/corosync/corosync.conf")]
    file: PathBuf,
    /// The node that the new file is for.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The name and address of a node. Repeat it for each node whose name or address is missing
    /// from the file.
    #[arg(long = "name", value_name = "ADDRESS=NAME", value_parser = pair)]
    names: Vec<(String, String)>,
    #[command(flatten)]
    to: To,
}

pub(super) fn run(ctx: &Ctx, args: &CorosyncArgs) -> Result<Exit, Failure> {
    let (made, settings) = make(&read(&args.file)?, args)?;
    Made { text: node_keys(&settings), ..made }.deliver(ctx, args.to.to.as_deref())
}

// ----- the file ------------------------------------------------------------------------------

fn make(text: &str, args: &CorosyncArgs) -> Result<(Made, File), Failure> {
    let wrong = |(line, what, next): Fault| match line {
        0 => usage("corosync", format!("{}: {what}", args.file.display()), remedy!("{next}")),
        _ => refused(&args.file, line, &what, &next),
    };
    let conf = Conf::read(text).map_err(wrong)?;
    let nodes = nodes(&conf, &args.names).map_err(wrong)?;
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    let own = args.node.as_deref().filter(|own| names.contains(own));
    let Some(own) = own else {
        let what = match &args.node {
            None => "--node is missing: every node has a file of its own".to_owned(),
            Some(node) => format!("--node: {node} is no node of this file"),
        };
        return Err(usage("corosync", what, remedy!("--node with one of {}", names.join(", "))));
    };
    let import = Import { conf: &conf, nodes: &nodes };
    let page = import.page(own);
    let file: File = toml::from_str(&page).map_err(|e| {
        usage(
            "corosync",
            format!("what comes out is no file of a node: {e}"),
            remedy!("report this as a defect"),
        )
    })?;
    let listed = !conf.parts("nodelist.node").is_empty();
    let times = times::compared(&conf, nodes.len(), listed, file.timing());
    let mut findings: Vec<ImportNote> = conf
        .entries
        .iter()
        .map(|e| {
            let (level, what) = import.became(e);
            let key = format!("{}.{}", e.section, e.key);
            ImportNote::new(e.line, key.trim_start_matches('.'), level, what)
        })
        .collect();
    let key = format!(
        "`{}` or `{}` makes the key, and invitations bring it to all nodes",
        Verb::Init,
        Verb::Join
    );
    findings.push(ImportNote::new(None, "keys", Info, key));
    findings.extend(import.unsaid());
    findings.extend(uncopied(text));
    Ok((Made { text: page, findings, times, ..Made::default() }, file))
}

struct Import<'a> {
    conf: &'a Conf,
    nodes: &'a [Node],
}

impl Import<'_> {
    fn votes(&self) -> u32 {
        self.nodes.iter().map(|node| node.votes).sum()
    }

    /// With more nodes, corosync ignores `two_node`.
    fn is_for_two(&self) -> bool {
        let single = self.nodes.iter().all(|node| node.votes == 1);
        self.conf.is_on("two_node") && self.nodes.len() == 2 && single
    }

    /// Whether anything decides which half goes on when half of the votes are lost.
    fn decides_halves(&self) -> bool {
        let device = self.conf.entries.iter().any(|e| e.section.starts_with("quorum.device"));
        self.is_for_two() || self.conf.is_on("auto_tie_breaker") || device
    }

    /// What follows from keys that are not there.
    fn unsaid(&self) -> Vec<ImportNote> {
        let numbered =
            self.conf.entries.iter().any(|e| e.section == "nodelist.node" && e.key == "nodeid");
        let no_number =
            "made of its first address, as corosync makes it; compare with crm_node -l".to_owned();
        let halves = "there is none: when half of the votes are lost, the other half stops \
                      everything, too; name the tenant's arbitrator in [cluster] arbitrator; \
                      without one, see With two nodes, or four in docs/site.md"
            .to_owned();
        [
            (!numbered, "nodeid", no_number),
            (self.votes().is_multiple_of(2) && !self.decides_halves(), "quorum.two_node", halves),
        ]
        .into_iter()
        .filter(|(is, ..)| *is)
        .map(|(_, key, what)| ImportNote::new(None, key, Warning, what))
        .collect()
    }

    fn page(&self, own: &str) -> String {
        let conf = self.conf;
        let mut page = Page::default();
        page.key("node", own);
        page.key("folder", "/var/lib/tierce/site");
        page.key("control", "/run/tierce/site.sock");
        page.key("keys", vec!["/var/lib/tierce/site.key"]);
        if let Some(token) = token(conf) {
            page.key("token-ms", i64::from(token));
        }
        // With two nodes corosync waits for both, unless told otherwise.
        let waits =
            conf.get("quorum", "wait_for_all").map_or(self.is_for_two(), |value| value != "0");
        for (key, is) in [
            ("two-node", self.is_for_two()),
            ("wait-for-all", waits),
            ("tie-breaker", breaks_ties(conf)),
        ] {
            if is {
                page.key(key, true);
            }
        }
        for node in self.nodes {
            page.gap();
            page.line("[[nodes]]");
            page.key("name", node.name.as_str());
            page.key("id", i64::from(node.id));
            page.key(
                "addresses",
                node.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
            );
            if node.votes != 1 {
                page.key("votes", i64::from(node.votes));
            }
        }
        page.text()
    }

    /// What became of a key, and why.
    fn became(&self, e: &Entry) -> (Level, String) {
        let conf = self.conf;
        let (level, what) = match (e.section.as_str(), e.key.as_str()) {
            ("nodelist.node", "name" | "nodeid" | "quorum_votes") => (Info, "as it is, in `nodes`"),
            ("nodelist.node", key) if key.starts_with("ring") && key.ends_with("_addr") => (
                Info,
                "an address in `nodes`, port 5411 on every link: corosync can run on beside it",
            ),
            ("totem", "token") if token(conf).is_some() => (
                Info,
                "token-ms; without it the ring takes 600 ms and finds a dead node within a \
                 second: see the times below",
            ),
            ("totem", "ip_version") => {
                (Info, "it has chosen among the addresses of a name; `nodes` has addresses")
            }
            ("totem", "nodeid") => {
                (Warning, "not carried over: each node has its number in `nodes`")
            }
            (
                "totem.interface",
                "bindnetaddr" | "mcastaddr" | "mcastport" | "broadcast" | "ttl",
            ) => (Info, "not needed: nodes speak to the addresses in `nodes`, without multicast"),
            ("totem.interface.member", _) if conf.parts("nodelist.node").is_empty() => {
                (Info, "an address in `nodes`")
            }
            ("totem.interface.member", _) => (Info, "not needed: the nodelist counts"),
            ("totem", "token") => (Warning, "not carried over: token-ms is 50 to 60000"),
            (
                "totem",
                "crypto_cipher" | "crypto_hash" | "crypto_model" | "secauth" | "keyfile" | "key",
            ) => (Info, "always encrypted; the key is a new one: see `keys`"),
            ("totem", "cluster_name") => {
                (Info, "not needed: the key tells one site's nodes from another's")
            }
            ("totem" | "totem.interface", _) => (
                Info,
                "not needed: the ring finds its own way over all addresses, and all its times \
                 follow from token-ms",
            ),
            ("quorum", "provider") => (Info, "votes of the nodes, always"),
            ("quorum", "expected_votes") if e.value.parse() != Ok(self.votes()) => (
                Warning,
                "the nodes have another number of votes together, and that is what counts here: \
                 is one missing?",
            ),
            ("quorum", "expected_votes") => (Info, "the sum of the votes in `nodes`"),
            ("quorum", "two_node") if self.is_for_two() => {
                (Info, "two-node = true: one node goes on alone; only fencing makes that safe")
            }
            ("quorum", "wait_for_all") if conf.is_on("wait_for_all") => {
                (Info, "wait-for-all = true")
            }
            ("quorum", "auto_tie_breaker") if breaks_ties(conf) => (Info, "tie-breaker = true"),
            ("quorum", "auto_tie_breaker" | "auto_tie_breaker_node")
                if conf.is_on("auto_tie_breaker") =>
            {
                if breaks_ties(conf) {
                    (Info, "the half with the lowest number goes on, as here")
                } else {
                    (
                        Warning,
                        "not carried over: of two halves only the one with the lowest number can \
                         go on (tie-breaker = true)",
                    )
                }
            }
            ("quorum", "last_man_standing") if conf.is_on("last_man_standing") => (
                Warning,
                "not carried over: votes are never given up for lost nodes; below a majority the \
                 site stops",
            ),
            ("quorum", "allow_downscale" | "expected_votes_tracking") if conf.is_on(&e.key) => (
                Warning,
                "not carried over: take a node that has gone for good out of `nodes`, on all \
                 others",
            ),
            ("quorum", _) => (Info, "off, or of no use without what it belongs to"),
            (section, _) if section.starts_with("quorum.device") => (
                Warning,
                "the tenant's arbitrator does this: name it in [cluster] arbitrator; it has a say \
                 while the votes are an even number",
            ),
            (section, _) if section.starts_with("logging") => {
                (Info, "not carried over; TIERCE_LOG says what is logged")
            }
            ("system" | "resources" | "uidgid" | "aisexec" | "qb" | "pload" | "nozzle", _) => {
                (Info, "not needed: the node's service file says how it runs")
            }
            ("", "compatibility") | ("amf" | "service", _) => {
                (Info, "not needed: it was for corosync 1")
            }
            _ => (Warning, "not carried over: not known here"),
        };
        (level, what.to_owned())
    }
}

fn token(conf: &Conf) -> Option<u32> {
    conf.get("totem", "token")?.parse().ok().filter(|token| TOKEN.contains(token))
}

/// Ours keeps the half with the lowest number, corosync's default.
fn breaks_ties(conf: &Conf) -> bool {
    let lowest = conf.get("quorum", "auto_tie_breaker_node").is_none_or(|node| node == "lowest");
    conf.is_on("auto_tie_breaker") && lowest
}

#[cfg(test)]
mod tests;
