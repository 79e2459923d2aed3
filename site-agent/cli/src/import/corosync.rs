//! corosync.conf → the keys of agent.toml for one node of a site.

mod conf;
mod nodes;
mod timing;

use std::path::PathBuf;

use clap::Args;
use tierce_cluster::settings::NodeSettings;
use tierce_config::DiagnosticLevel::{Info, Warning};
use tierce_config::{DiagnosticLevel, node_settings_to_toml_fragments};
use tierce_remedy::{Verb, remedy};

use self::conf::{ConfError, CorosyncConf, KeyValueEntry};
use self::nodes::{Node, resolve_nodes};
use super::config_writer::ConfigWriter;
use super::{
    Conversion, ConversionNote, OutputArgs, dropped_comments_note, invalid_input_error, read_input,
    usage_error,
};
use crate::CliContext;
use crate::codes::Exit;
use crate::failure::Failure;
use tierce_output::args::parse_name_value;

/// The ring rejects token timeouts outside this range.
const TOKEN_TIMEOUT_RANGE_MS: std::ops::RangeInclusive<u32> = 50..=60_000;

/// Settings that corosync.conf does not contain.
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
    #[arg(long = "name", value_name = "ADDRESS=NAME", value_parser = parse_name_value)]
    names: Vec<(String, String)>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(ctx: &CliContext, args: &CorosyncArgs) -> Result<Exit, Failure> {
    let (conversion, settings) = convert_corosync_conf(&read_input(&args.file)?, args)?;
    Conversion { generated_text: node_settings_to_toml_fragments(&settings), ..conversion }
        .write_output(ctx, args.output.to.as_deref())
}

fn convert_corosync_conf(
    text: &str,
    args: &CorosyncArgs,
) -> Result<(Conversion, NodeSettings), Failure> {
    let to_failure = |ConfError { line, message, hint }: ConfError| match line {
        0 => usage_error(
            "corosync",
            format!("{}: {message}", args.file.display()),
            remedy!("{hint}"),
        ),
        _ => invalid_input_error(&args.file, line, &message, &hint),
    };
    let conf = CorosyncConf::parse(text).map_err(to_failure)?;
    let nodes = resolve_nodes(&conf, &args.names).map_err(to_failure)?;
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    let local_node = args.node.as_deref().filter(|local_node| names.contains(local_node));
    let Some(local_node) = local_node else {
        let message = match &args.node {
            None => "--node is missing: every node has a file of its own".to_owned(),
            Some(node) => format!("--node: {node} is not a node in this file"),
        };
        return Err(usage_error(
            "corosync",
            message,
            remedy!("--node with one of {}", names.join(", ")),
        ));
    };
    let import = CorosyncImport { conf: &conf, nodes: &nodes };
    let output = import.render_node_settings(local_node);
    let file: NodeSettings = toml::from_str(&output).map_err(|e| {
        usage_error(
            "corosync",
            format!("the generated node settings are invalid: {e}"),
            remedy!("report this as a defect"),
        )
    })?;
    let has_nodelist = !conf.entries_by_section("nodelist.node").is_empty();
    let times = timing::compare_failure_detection_times(
        &conf,
        nodes.len(),
        has_nodelist,
        file.token_ms.map(|_| file.ring_timing()),
    );
    let mut notes: Vec<ConversionNote> = conf
        .entries
        .iter()
        .map(|e| {
            let (level, message) = import.explain_entry(e);
            let key = format!("{}.{}", e.section_path, e.key);
            ConversionNote::new(e.line, key.trim_start_matches('.'), level, message)
        })
        .collect();
    let key = format!(
        "`{}` or `{}` creates the key, and invitations carry it to all nodes",
        Verb::Init,
        Verb::Join
    );
    notes.push(ConversionNote::new(None, "keys", Info, key));
    notes.extend(import.absent_setting_warnings());
    notes.extend(dropped_comments_note(text));
    Ok((
        Conversion {
            generated_text: output,
            notes,
            timing_comparisons: times,
            ..Conversion::default()
        },
        file,
    ))
}

struct CorosyncImport<'a> {
    conf: &'a CorosyncConf,
    nodes: &'a [Node],
}

impl CorosyncImport<'_> {
    fn total_votes(&self) -> u32 {
        self.nodes.iter().map(|node| node.votes).sum()
    }

    fn absent_setting_warnings(&self) -> Vec<ConversionNote> {
        let has_node_ids = self
            .conf
            .entries
            .iter()
            .any(|e| e.section_path == "nodelist.node" && e.key == "nodeid");
        let derived_id =
            "derived from the first address, as corosync does; compare with crm_node -l".to_owned();
        let note = ConversionNote::new(None, "nodeid", Warning, derived_id);
        if has_node_ids { Vec::new() } else { vec![note] }
    }

    fn render_node_settings(&self, local_node: &str) -> String {
        let conf = self.conf;
        let mut output = ConfigWriter::default();
        output.push_toml_key("node", local_node);
        output.push_toml_key("folder", "/var/lib/tierce/site");
        output.push_toml_key("control", "/run/tierce/site.sock");
        output.push_toml_key("keys", vec!["/var/lib/tierce/site.key"]);
        if let Some(token) = token_timeout_ms(conf) {
            output.push_toml_key("token-ms", i64::from(token));
        }
        for node in self.nodes {
            output.push_blank_line();
            output.push_line("[[nodes]]");
            output.push_toml_key("name", node.name.as_str());
            output.push_toml_key("id", i64::from(node.id));
            output.push_toml_key(
                "addresses",
                node.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
            );
            if node.votes != 1 {
                output.push_toml_key("votes", i64::from(node.votes));
            }
        }
        output.into_string()
    }

    fn explain_entry(&self, e: &KeyValueEntry) -> (DiagnosticLevel, String) {
        let conf = self.conf;
        let (level, message) = match (e.section_path.as_str(), e.key.as_str()) {
            ("nodelist.node", "name" | "nodeid" | "quorum_votes") => (Info, "copied to `nodes`"),
            ("nodelist.node", key) if key.starts_with("ring") && key.ends_with("_addr") => (
                Info,
                "an address in `nodes`, port 5411 on every link: corosync can keep running \
                 beside it",
            ),
            ("totem", "token") if token_timeout_ms(conf).is_some() => (
                Info,
                "token-ms; it must fit the lease times (I6); without it, the token timeout \
                 follows the profile",
            ),
            ("totem", "ip_version") => {
                (Info, "used to resolve host names; `nodes` lists IP addresses")
            }
            ("totem", "nodeid") => {
                (Warning, "not carried over: each node has its number in `nodes`")
            }
            (
                "totem.interface",
                "bindnetaddr" | "mcastaddr" | "mcastport" | "broadcast" | "ttl",
            ) => (Info, "not needed: nodes speak to the addresses in `nodes`, without multicast"),
            ("totem.interface.member", _)
                if conf.entries_by_section("nodelist.node").is_empty() =>
            {
                (Info, "an address in `nodes`")
            }
            ("totem.interface.member", _) => (Info, "not needed: the nodelist takes precedence"),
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
                "not needed: the ring chooses among all addresses itself, and its timeouts follow \
                 from token-ms",
            ),
            ("quorum", "provider") => (Info, "quorum is always based on node votes"),
            ("quorum", "expected_votes") if e.value.parse() != Ok(self.total_votes()) => (
                Warning,
                "differs from the sum of the nodes' votes, which Tierce uses: is a node missing?",
            ),
            ("quorum", "expected_votes") => (Info, "the sum of the votes in `nodes`"),
            ("quorum", "two_node" | "auto_tie_breaker" | "auto_tie_breaker_node") => (
                Info,
                "not needed: the arbitrator or a fencing decides a tie, for the half that serves",
            ),
            ("quorum", "wait_for_all") => (
                Info,
                "not needed: a site starts nothing until each node was seen or is known to be off",
            ),
            ("quorum", "last_man_standing") if conf.is_quorum_option_set("last_man_standing") => (
                Warning,
                "not carried over: votes are never given up for lost nodes; below a majority the \
                 site stops",
            ),
            ("quorum", "allow_downscale" | "expected_votes_tracking")
                if conf.is_quorum_option_set(&e.key) =>
            {
                (
                    Warning,
                    "not carried over: take a node that has gone for good out of `nodes`, on all \
                 others",
                )
            }
            ("quorum", _) => (Info, "disabled, or without effect in this configuration"),
            (section, _) if section.starts_with("quorum.device") => (
                Warning,
                "the tenant's arbitrator does this: it votes while the number of node votes is \
                 even",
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
            _ => (Warning, "not carried over: unknown key"),
        };
        (level, message.to_owned())
    }
}

fn token_timeout_ms(conf: &CorosyncConf) -> Option<u32> {
    conf.get("totem", "token")?.parse().ok().filter(|token| TOKEN_TIMEOUT_RANGE_MS.contains(token))
}

#[cfg(test)]
mod tests;
