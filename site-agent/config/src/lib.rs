//! Parses and validates `agent.toml`, and derives the values that the rest of the agent uses.
//!
//! A configuration mistake must never make a service misbehave. An unknown key is therefore an
//! error, reported with its line and a spelling suggestion. A file that contradicts itself or
//! violates a timing inequality is rejected, with all diagnostics at once.
//!
//! The text is parsed into [`types`] and validated by `check`. `derive` then computes the timing,
//! founding plan, policies and digest. `reload` defines which changes a running agent accepts.
//!
//! Invariant: a [`Config`] returned by [`Config::load`] or [`Config::parse`] has no error-level
//! diagnostic.

#![warn(clippy::disallowed_methods)]

mod alerts;
mod authority;
mod check;
mod data;
mod derive;
mod dns;
mod drbd;
mod drivers;
mod error_context;
mod explain;
mod fences;
mod invitee;
mod lend;
pub mod limits;
mod listen;
mod node_timing;
mod nodes;
mod one_or_many;
mod order;
mod probes;
mod protection;
mod referenced_files;
mod reload;
mod root_ticket;
mod shared_settings;
mod short_lease;
mod site_file;
pub mod speakers;
mod tickets;
pub mod types;
mod value_syntax;
mod values;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub use check::{Diagnostic, DiagnosticLevel, check_config};
pub use drivers::{BuiltinDriver, DataDriver};
use error_context::UnknownKeyOrValue;
pub use error_context::closest_match;
pub use explain::explain_timing;
pub use invitee::InviteeConfig;
pub use node_timing::NodeTiming;
pub use nodes::{NODE_SOCKET_NAME, node_settings_to_toml_fragments};
pub use referenced_files::check_referenced_files;
pub use root_ticket::INITRAMFS_DATA_DIR;
use serde::de::DeserializeOwned;
pub use shared_settings::policy_settings;
pub use short_lease::needs_kernel_enforcement;
pub use site_file::{MergeError, merge_site_file, site_file_digest};
pub use tierce_api::units::{ParseSpanError, Span};
pub use tierce_guard_client::GuardMode;
use tierce_sys::fs::AtomicWrite;
pub use types::{
    AddressConfig, AlertConfig, BgpConfig, BgpPeerConfig, ClusterConfig, Config, DataConfig,
    DnsConfig, FenceConfig, FenceDeviceConfig, GateConfig, GuardConfig, LendConfig, MemberConfig,
    NodeConfig, OspfConfig, ProbeConfig, ResourceConfig, Route53Config, RouteConfig, RouterConfig,
    SbdConfig, SiteKind, TicketConfig, TimingConfig,
};
pub use values::{AlertKind, GateMode, LossLimit, Manager, ProbingSites, RoutingDaemon};

/// Large enough for 16,384 tickets with their resources.
pub const MAX_CONFIG_FILE_BYTES: u64 = 16 * 1024 * 1024;

/// The number of misspelt enum values that are reported at once is limited, because finding each
/// one costs another parse of the file.
const MAX_REPORTED_MISSPELLINGS: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: {source}; nothing was changed; check the path and its owner", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    /// The file is not valid TOML, or has an unknown key or value.
    #[error("{}: line {line}, column {column}: {message}", path.display())]
    Syntax {
        path: PathBuf,
        /// The line of the mistake, counted from 1.
        line: usize,
        /// The column of the mistake, counted in characters from 1.
        column: usize,
        /// Includes a spelling suggestion where one exists.
        message: String,
    },
    /// The file parses, but fails semantic validation.
    #[error("{}: {}", path.display(), format_errors(diagnostics))]
    Invalid {
        path: PathBuf,
        /// Diagnostics of all levels, errors first.
        diagnostics: Vec<Diagnostic>,
    },
}

fn format_errors(diagnostics: &[Diagnostic]) -> String {
    let errors: Vec<String> = diagnostics
        .iter()
        .filter(|f| f.level == DiagnosticLevel::Error)
        .map(ToString::to_string)
        .collect();
    errors.join("\n")
}

impl Config {
    /// Loads and validates a config file. Relative paths are resolved against its directory.
    ///
    /// # Errors
    ///
    /// Returns `ConfigError::Read` if the file is unreadable or too large, and otherwise fails like
    /// `parse`.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::parse(&read_config_text(path)?, path)
    }

    /// Parses and validates `text`. `path` appears in errors and is the base of relative paths.
    ///
    /// # Errors
    ///
    /// Returns `ConfigError::Syntax` if `text` cannot be deserialized, and `ConfigError::Invalid`
    /// if validation finds an error.
    pub fn parse(text: &str, path: &Path) -> Result<Self, ConfigError> {
        let (mut config, mut diagnostics) = Self::parse_lenient(text, path)?;
        config.fill_derived_defaults();
        diagnostics.extend(check_config(&config));
        if diagnostics.iter().any(|f| f.level == DiagnosticLevel::Error) {
            return Err(ConfigError::Invalid { path: path.to_owned(), diagnostics });
        }
        config.resolve_paths(path);
        if let Some(cluster) = &mut config.cluster {
            cluster.source_digest.0 = site_file_digest(text).unwrap_or_default();
        }
        if config.ca_dir.is_none() {
            let candidates = [config.replacement_ca_dir(), config.initial_ca_dir()];
            config.ca_dir = candidates.into_iter().find(|dir| dir.is_dir());
        }
        // At a multi-node site the node process runs the guard, so the agent's own guard is turned
        // off. Otherwise the guard of a standby agent would release the ticket that the active
        // agent holds.
        if matches!(config.site_kind(), SiteKind::Nodes(_)) {
            config.guard.node_last_resort = config.guard.last_resort.replace(GuardMode::Off);
        }
        Ok(config)
    }

    /// Parses `text` without semantic checks. Each misspelt enum value is reported as an error and
    /// replaced by a valid one, so that the caller can report all other mistakes too. Use the
    /// result only for diagnostics; [`Self::parse`] rejects such a file.
    ///
    /// # Errors
    ///
    /// Returns `ConfigError::Syntax` for any other parse error, or for too many misspelt values.
    pub fn parse_lenient(text: &str, path: &Path) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        let (mut text, mut diagnostics) = (text.to_owned(), Vec::new());
        loop {
            let error = match toml::from_str(&text) {
                Ok(config) => return Ok((config, diagnostics)),
                Err(error) => error,
            };
            let correction = correct_misspelt_value(&text, &error)
                .filter(|_| diagnostics.len() < MAX_REPORTED_MISSPELLINGS);
            let (corrected, diagnostic) =
                correction.ok_or_else(|| syntax_error_from_toml(&text, path, &error))?;
            text = corrected;
            diagnostics.push(diagnostic);
        }
    }

    /// Returns the service addresses that are in the copy last written by `save_as_in_use_config`,
    /// but not in `self`. Returns an empty list if that copy cannot be loaded.
    pub fn service_addresses_removed_since_save(&self) -> Vec<IpAddr> {
        let Ok(previous) = Self::load(&self.runtime_dir().join(IN_USE_CONFIG_FILE_NAME)) else {
            return Vec::new();
        };
        let service_addresses = |config: &Self| {
            let addresses = config.tickets.iter().flat_map(|ticket| &ticket.addresses);
            addresses.map(|address| address.ip).collect::<Vec<_>>()
        };
        let current = service_addresses(self);
        service_addresses(&previous)
            .into_iter()
            .filter(|address| !current.contains(address))
            .collect()
    }

    /// Saves this configuration in the runtime directory, and returns the path of the copy. The
    /// guard's stop command reads the copy, so that it can stop the services even if somebody has
    /// since broken `agent.toml`.
    ///
    /// # Errors
    ///
    /// Fails if the working directory is unavailable, or the copy cannot be serialized or written.
    pub fn save_runtime_copy(&self) -> std::io::Result<PathBuf> {
        let (resolved, text) = self.resolve_and_serialize()?;
        let path = resolved.runtime_dir().join(IN_USE_CONFIG_FILE_NAME);
        AtomicWrite::volatile().write(&path, &text)?;
        Ok(path)
    }

    /// Works like `save_runtime_copy`, but `pending_tickets` also keep the resources, addresses and
    /// daemon routes of the previous copy. They still run with those, so an emergency stop and the
    /// successor of a crashed agent need them.
    ///
    /// # Errors
    ///
    /// Fails like `save_runtime_copy`. If the old endpoints cannot be added, it saves the copy
    /// without them, and fails too.
    pub fn save_reloaded_runtime_copy(&self, pending_tickets: &[String]) -> std::io::Result<()> {
        if pending_tickets.is_empty() {
            return self.save_runtime_copy().map(drop);
        }
        let previous = Self::load(&self.runtime_dir().join(IN_USE_CONFIG_FILE_NAME)).ok();
        let merged = previous.and_then(|old| {
            let merged = self.with_endpoints_of(&old, pending_tickets)?;
            Some(merged.with_resources_of(&old, pending_tickets))
        });
        merged.as_ref().unwrap_or(self).save_runtime_copy()?;
        merged.map(drop).ok_or_else(|| {
            let names = pending_tickets.join(", ");
            std::io::Error::other(format!("it lacks the old addresses and routes of {names}"))
        })
    }

    /// With a root ticket, saves a copy that survives a reboot. The initramfs starts the agent with
    /// that copy if `agent.toml` is broken. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// Fails like `save_runtime_copy`.
    pub fn save_boot_copy(&self) -> std::io::Result<()> {
        if self.root_ticket().is_none() {
            return Ok(());
        }
        let (resolved, text) = self.resolve_and_serialize()?;
        AtomicWrite::durable().write(&resolved.data.join(IN_USE_CONFIG_FILE_NAME), &text)
    }

    /// Saves both copies, and returns the path of the one in the runtime directory.
    ///
    /// # Errors
    ///
    /// Fails like `save_runtime_copy`.
    pub fn save_as_in_use_config(&self) -> std::io::Result<PathBuf> {
        let path = self.save_runtime_copy()?;
        self.save_boot_copy().map(|()| path)
    }

    fn resolve_and_serialize(&self) -> std::io::Result<(Self, String)> {
        let mut resolved = self.clone();
        resolved.resolve_paths(&std::env::current_dir()?.join("agent.toml"));
        let text = toml::to_string(&resolved).map_err(std::io::Error::other)?;
        Ok((resolved, text))
    }
}

pub const IN_USE_CONFIG_FILE_NAME: &str = "in-use.toml";

/// Reads a config file without parsing it.
///
/// # Errors
///
/// Fails if the file is unreadable, is not UTF-8, or exceeds [`MAX_CONFIG_FILE_BYTES`].
pub fn read_config_text(path: &Path) -> Result<String, ConfigError> {
    let read_error = |source| ConfigError::Read { path: path.to_owned(), source };
    let size = std::fs::metadata(path).map_err(read_error)?.len();
    if size > MAX_CONFIG_FILE_BYTES {
        let message =
            format!("the file has {size} bytes, but the limit is {MAX_CONFIG_FILE_BYTES}");
        return Err(read_error(std::io::Error::new(std::io::ErrorKind::InvalidData, message)));
    }
    std::fs::read_to_string(path).map_err(read_error)
}

/// Parses TOML without semantic checks. `path` is used only in errors.
///
/// # Errors
///
/// Returns `ConfigError::Syntax`, with the position and a spelling suggestion, if `text` does not
/// deserialize into `T`.
pub fn parse_toml<T: DeserializeOwned>(text: &str, path: &Path) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| syntax_error_from_toml(text, path, &error))
}

fn syntax_error_from_toml(text: &str, path: &Path, error: &toml::de::Error) -> ConfigError {
    let position =
        error_context::position_at_offset(text, error.span().map_or(text.len(), |span| span.start));
    let table = error_context::table_header_above(text, position.line + 1);
    let location = table.map_or_else(|| "at the top".to_owned(), |table| format!("in {table}"));
    let message = error.message();
    let description = if let Some(key) = UnknownKeyOrValue::from_field_error(message) {
        let hint = if speakers::needs_routing_daemon(key.given_name, &key.allowed_names) {
            speakers::USE_ROUTING_DAEMON_HINT.to_owned()
        } else {
            key.hint()
        };
        format!("unknown key `{}` {location}; {hint}", key.given_name)
    } else if let Some(unknown_value) = UnknownKeyOrValue::from_variant_error(message) {
        format!("unknown value `{}` {location}; {}", unknown_value.given_name, unknown_value.hint())
    } else {
        format!("{message} {location}")
    };
    ConfigError::Syntax {
        path: path.to_owned(),
        line: position.line,
        column: position.column,
        message: description,
    }
}

/// If `error` is an unknown enum value, returns `text` with a valid value substituted, and a
/// diagnostic.
fn correct_misspelt_value(text: &str, error: &toml::de::Error) -> Option<(String, Diagnostic)> {
    let (unknown_value, span) =
        (UnknownKeyOrValue::from_variant_error(error.message())?, error.span()?);
    let (before, after) = (text.get(..span.start)?, text.get(span.end..)?);
    let substitute = closest_match(unknown_value.given_name, &unknown_value.allowed_names)
        .or(unknown_value.allowed_names.first().copied())?;
    let diagnostic = Diagnostic {
        level: DiagnosticLevel::Error,
        message: format!("`{}` is not a valid value", unknown_value.given_name),
        location: error_context::last_assigned_key(before)?.to_owned(),
        line: Some(error_context::position_at_offset(text, span.start).line),
        hint: unknown_value.hint(),
    };
    Some((format!("{before}{substitute:?}{after}"), diagnostic))
}

/// Has three members and one ticket, and produces no diagnostics.
#[cfg(test)]
pub(crate) const VALID_TOML: &str = include_str!("../tests/sound.toml");

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tierce_tests::fuzz;

    pub(crate) fn valid_config() -> Config {
        Config::parse(VALID_TOML, Path::new("/etc/tierce/agent.toml"))
            .expect("the fixture is valid")
    }

    /// Replaces the first `from` in `VALID_TOML`, and parses the result without validation.
    pub(crate) fn unvalidated_config_with_edit(from: &str, to: &str) -> Config {
        assert!(VALID_TOML.contains(from), "the fixture has no {from:?}");
        parse_toml(&VALID_TOML.replacen(from, to, 1), Path::new("x.toml")).expect("well formed")
    }

    pub(crate) fn error_message_after_edit(from: &str, to: &str) -> String {
        assert!(VALID_TOML.contains(from));
        let text = VALID_TOML.replacen(from, to, 1);
        Config::parse(&text, Path::new("x.toml")).expect_err("it was accepted").to_string()
    }

    #[test]
    fn misspelt_key_error_has_line_table_and_suggestion() {
        let e = error_message_after_edit("prefer =", "prefered =");
        assert!(e.contains("line 25, column 1"), "{e}");
        assert!(e.contains("unknown key `prefered` in [[ticket]]; did you mean `prefer`?"), "{e}");
        let e = error_message_after_edit("params =", "parms =");
        assert!(e.contains("in [[ticket.resource]]; did you mean `params`?"), "{e}");
        let e = error_message_after_edit("tenant =", "tennant =");
        assert!(e.contains("line 1, column 1: unknown key `tennant` at the top"), "{e}");
        assert!(e.contains("did you mean `tenant`?"), "{e}");
        let e = error_message_after_edit("prefer =", "zzz =");
        assert!(e.contains("allowed: ") && e.contains("one-move-per"), "{e}");
    }

    #[test]
    fn agent_guard_is_forced_off_at_multi_node_site() {
        let guard = |extra_toml: &str| {
            let text = VALID_TOML.replacen("profile", &format!("{extra_toml}\nprofile"), 1);
            Config::parse(&text, Path::new("x.toml")).expect("sound").guard.last_resort
        };
        let kill = "guard = { last-resort = \"kill\" }";
        assert_eq!(guard(kill), Some(GuardMode::KILL));
        let nodes = VALID_TOML[..VALID_TOML.find("[[ticket.resource]]").expect("a resource")]
            .replacen("profile", &format!("{kill}\ncluster = {{}}\nprofile"), 1);
        let config = Config::parse(&nodes, Path::new("x.toml")).expect("sound");
        assert_eq!(config.guard.last_resort, Some(GuardMode::Off));
        assert!(
            !check_config(&config).iter().any(|diagnostic| diagnostic.location.contains("guard"))
        );
    }

    #[test]
    fn wrong_value_type_error_has_position() {
        let e = error_message_after_edit("\"300ms\"", "300");
        assert!(e.contains("line 26, column 15") && e.contains("such as \"10s\""), "{e}");
        let e = error_message_after_edit("\"300ms\"", "\"300\"");
        assert!(e.contains("line 26") && e.contains("the unit is missing"), "{e}");
        let e = error_message_after_edit("\"0.0.0.0:7800\"", "\"7800\"");
        assert!(e.contains("line 4"), "{e}");
    }

    #[test]
    fn invalid_toml_and_missing_key_errors_locate_the_mistake() {
        let e = error_message_after_edit("mode = \"auto\"", "mode = \"auto");
        assert!(e.contains("line 24"), "{e}");
        let e = error_message_after_edit("site = \"paris\"\n", "");
        assert!(e.contains("missing field `site`"), "{e}");
    }

    #[test]
    fn all_validation_errors_are_reported_together() {
        let text = VALID_TOML
            .replace("profile = \"metro-fast\"", "profile = \"fast\"\nmetrics = \"0.0.0.0:9\"")
            .replace("site = \"paris\"", "site = \"Paris\"");
        let e = Config::parse(&text, Path::new("x.toml")).expect_err("accepted").to_string();
        for part in ["profile", "metrics", "Paris"] {
            assert!(e.contains(part), "{part} is missing in: {e}");
        }
    }

    #[test]
    fn misspelt_values_are_rejected_with_line_and_key() {
        let e = error_message_after_edit(
            "mode = \"auto\"",
            "mode = 'atuo'\naddress = { ip = '::1', gate = 'zzz' }",
        );
        assert!(e.contains("line 24, mode: `atuo`") && e.contains("did you mean `auto`?"), "{e}");
        assert!(e.contains("line 25, gate: `zzz`") && e.contains("allowed: required, "), "{e}");
    }

    #[test]
    fn missing_file_error_includes_path() {
        let e = Config::load(Path::new("/nonexistent/agent.toml")).expect_err("read").to_string();
        assert!(e.contains("/nonexistent/agent.toml"), "{e}");
    }

    #[test]
    fn fuzzed_input_round_trips_or_fails_with_message() {
        let files = [VALID_TOML, nodes::MULTI_NODE_TOML, &toml_with_optional_tables()]
            .map(|file| file.as_bytes().to_vec());
        bolero::check!().for_each(|bytes: &[u8]| {
            for text in fuzz::raw_and_mutated(&files, bytes) {
                let text = String::from_utf8_lossy(&text);
                match Config::parse(&text, Path::new("/etc/tierce/agent.toml")) {
                    Ok(config) => {
                        assert!(
                            check_config(&config).iter().all(|f| f.level != DiagnosticLevel::Error)
                        );
                        let round_tripped =
                            toml::to_string(&config).expect("a parsed config serializes");
                        let round_tripped =
                            Config::parse(&round_tripped, Path::new("/etc/tierce/agent.toml"));
                        assert_eq!(
                            round_tripped
                                .expect("a serialized config parses")
                                .shared_settings_digest(),
                            config.shared_settings_digest()
                        );
                    }
                    Err(e) => assert!(!e.to_string().is_empty()),
                }
            }
        });
    }

    #[test]
    fn config_with_optional_tables_parses() {
        Config::parse(&toml_with_optional_tables(), Path::new("x.toml"))
            .expect("the fixture is valid");
    }

    #[test]
    fn switchover_doc_examples_parse() {
        let page = include_str!("../../../docs/how-to/switchover.md");
        let blocks: Vec<&str> =
            page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
        assert!(blocks.len() >= 5);
        for block in blocks {
            let result = Config::parse(&format!("{VALID_TOML}\n{block}"), Path::new("x.toml"));
            assert!(result.is_ok(), "{block}: {}", result.unwrap_err());
        }
    }

    fn toml_with_optional_tables() -> String {
        let extra_toml = r#"
[[ticket.gate]]
handler = ["/bin/true"]
timeout = "1s"

[ticket.address]
ip = "192.0.2.10"
prefix = 24
interface = "eth0"
gate = "required"

[ticket.dns]
server = "192.0.2.53:53"
zone = "example.net."
name = "web.example.net."
addresses = ["192.0.2.10"]
ttl = 5
key-file = "/etc/tierce/site.key"
verify = ["192.0.2.54:53"]

[ticket.bgp]
local-as = 65001
router-id = "192.0.2.1"
prefix = "192.0.2.10/32"
next-hop = "192.0.2.1"
standby = true

[[ticket.bgp.peer]]
address = "192.0.2.254:179"
as = 65000
ttl-security = true
bfd = "300ms"
bfd-multihop = 1

[[ticket.bgp.peer]]
address = "192.0.2.253:179"
as = 65000

[ticket.ospf]
interface = "eth1"
router-id = "192.0.2.1"
prefix = "192.0.2.10/32"
area = "0.0.0.1"
dead-interval = "4s"
hello-interval = "1s"

[ticket.router]
daemon = "bird"
speaks = "ospf"
prefix = "192.0.2.10/32"

[[fence]]
site = "rome"
when = "early"

[[fence.device]]
machine = "r1"
agent = "fence_ipmilan"
plug = "1"
level = 2
params = { ip = "10.9.0.1" }

[guard]
last-resort = "kill"
spawn = true

[timing]
promise = "1s"
rho-ppm = 10000
"#;
        format!("{VALID_TOML}{extra_toml}")
    }
}
