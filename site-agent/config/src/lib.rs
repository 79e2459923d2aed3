//! Reads and checks the agent's file, and derives the values that the rest of the agent uses.
//!
//! A mistake in the file must never make a service misbehave. So an unknown key is an error, which
//! gives its line and the word that was probably meant. A file that contradicts itself or breaks an
//! inequality is refused, with all findings at once.
//!
//! The data flows from text → [`types`] (`parse`) → findings (`check`) → derived values (`derive`):
//! timing, founding plan, policies and digest. `change` says what a reload may change.
//!
//! Invariant: a [`Config`] that [`Config::load`] or [`Config::parse`] returned has no finding of
//! level error.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod alerts;
mod change;
mod check;
mod data;
mod derive;
mod drivers;
mod explain;
mod faults;
mod fences;
mod invited;
mod keys;
pub mod limits;
mod names;
mod nodes;
mod order;
mod place;
mod protection;
mod root;
pub mod speakers;
mod tickets;
pub mod types;
mod values;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub use check::{Diagnostic, Level, check};
pub use drivers::{DataDriver, Shipped};
pub use explain::explain_timing;
pub use invited::InvitedFile;
pub use keys::check_keys;
pub use nodes::{NODE_SOCKET, node_keys};
use place::Unknown;
pub use place::nearest;
pub use root::ROOT_DATA;
use serde::de::DeserializeOwned;
pub use tierce_api::units::{Span, SpanError};
pub use tierce_guard_client::GuardMode;
use tierce_sys::fs::AtomicWrite;
pub use types::{
    AddressConfig, AlertConfig, BgpConfig, BgpPeerConfig, ClusterConfig, Config, DataConfig,
    DnsConfig, FenceConfig, FenceDeviceConfig, GateConfig, GuardConfig, MemberConfig, NodeConfig,
    OspfConfig, ResourceConfig, Route53Config, RouteConfig, RouterConfig, SbdConfig, SiteKind,
    TicketConfig, TimingConfig,
};
pub use values::{AlertKind, GateMode, LossLimit, Manager, RoutingDaemon};

/// Largest file that is read: 16,384 tickets with their resources stay below.
pub const MAX_FILE_BYTES: u64 = 16 * 1024 * 1024;

/// The most misspelt words that one check reports. Each costs another pass over the file.
const MAX_CORRECTIONS: usize = 16;

/// Why a file does not become a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It could not be read.
    #[error("{}: {source}; nothing was changed; check the path and its owner", path.display())]
    Read {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// It is no TOML, or has a key or value that is not known.
    #[error("{}: line {line}, column {column}: {what}", path.display())]
    Syntax {
        /// Which file.
        path: PathBuf,
        /// Line, from 1.
        line: usize,
        /// Column, from 1.
        column: usize,
        /// What is wrong, and what was probably meant.
        what: String,
    },
    /// It is well formed and contradicts itself or breaks a rule.
    #[error("{}: {}", path.display(), list(findings))]
    Unsound {
        /// Which file.
        path: PathBuf,
        /// Everything found, errors first.
        findings: Vec<Diagnostic>,
    },
}

fn list(findings: &[Diagnostic]) -> String {
    let errors: Vec<String> =
        findings.iter().filter(|f| f.level == Level::Error).map(ToString::to_string).collect();
    errors.join("\n")
}

impl Config {
    /// Reads a file. Relative paths in it are relative to the file's own directory.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::parse(&read_text(path)?, path)
    }

    /// The same from a text; `path` names the file in errors and is the base of relative paths.
    pub fn parse(text: &str, path: &Path) -> Result<Self, ConfigError> {
        let (mut config, mut findings) = Self::parse_lenient(text, path)?;
        config.complete();
        findings.extend(check(&config));
        if findings.iter().any(|f| f.level == Level::Error) {
            return Err(ConfigError::Unsound { path: path.to_owned(), findings });
        }
        config.resolve_paths(path);
        if config.ca.is_none() {
            let made = [config.own_authority(), config.first_authority()];
            config.ca = made.into_iter().find(|dir| dir.is_dir());
        }
        // The nodes have their own guards. A guard for a standby agent would give back the ticket
        // that the acting agent holds.
        if matches!(config.site_kind(), SiteKind::Nodes(_)) {
            config.guard.of_node = config.guard.last_resort.replace(GuardMode::Off);
        }
        Ok(config)
    }

    /// Parses a text without semantic checks. Each misspelt word becomes a finding of level error,
    /// and an allowed word takes its place, so that the caller can report all other mistakes too.
    /// The result is only good for diagnostics; [`Self::parse`] refuses such a file.
    pub fn parse_lenient(text: &str, path: &Path) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        let (mut text, mut findings) = (text.to_owned(), Vec::new());
        loop {
            let error = match toml::from_str(&text) {
                Ok(config) => return Ok((config, findings)),
                Err(error) => error,
            };
            let correction =
                correct_word(&text, &error).filter(|_| findings.len() < MAX_CORRECTIONS);
            let (corrected, finding) =
                correction.ok_or_else(|| syntax_error(&text, path, &error))?;
            text = corrected;
            findings.push(finding);
        }
    }

    /// Service addresses in the settings that were in use before ([`Self::keep`]),
    /// and not in these.
    pub fn addresses_before(&self) -> Vec<IpAddr> {
        let Ok(before) = Self::load(&self.runtime_dir().join(IN_USE)) else { return Vec::new() };
        let all = |config: &Self| {
            let addresses = config.tickets.iter().filter_map(|ticket| ticket.address.as_ref());
            addresses.map(|address| address.ip).collect::<Vec<_>>()
        };
        let now = all(self);
        all(&before).into_iter().filter(|address| !now.contains(address)).collect()
    }

    /// Writes the settings in use to the runtime directory, and returns the path. The program that
    /// stops services when the agent cannot needs them, and the original may be broken by then.
    pub fn keep(&self) -> std::io::Result<PathBuf> {
        let mut kept = self.clone();
        kept.resolve_paths(&std::env::current_dir()?.join("agent.toml"));
        let text = toml::to_string(&kept).map_err(std::io::Error::other)?;
        let path = kept.runtime_dir().join(IN_USE);
        AtomicWrite::volatile().write(&path, &text)?;
        // The keeper of a root ticket falls back on this copy if the original is broken.
        if kept.root_ticket().is_some() {
            AtomicWrite::durable().write(&kept.data.join(IN_USE), &text)?;
        }
        Ok(path)
    }
}

/// The name of the file with the settings in use.
pub const IN_USE: &str = "in-use.toml";

/// The text of a file, within [`MAX_FILE_BYTES`].
pub fn read_text(path: &Path) -> Result<String, ConfigError> {
    let read = |source| ConfigError::Read { path: path.to_owned(), source };
    let size = std::fs::metadata(path).map_err(read)?.len();
    if size > MAX_FILE_BYTES {
        let what = format!("it has {size} bytes, the most is {MAX_FILE_BYTES}");
        return Err(read(std::io::Error::new(std::io::ErrorKind::InvalidData, what)));
    }
    std::fs::read_to_string(path).map_err(read)
}

/// Parses TOML without semantic checks. An error gives the line and the word that was probably
/// meant. `path` names the file in errors.
pub fn read_toml<T: DeserializeOwned>(text: &str, path: &Path) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| syntax_error(text, path, &error))
}

fn syntax_error(text: &str, path: &Path, error: &toml::de::Error) -> ConfigError {
    let place = place::place_of(text, error.span().map_or(text.len(), |span| span.start));
    let table = place::table_above(text, place.line + 1);
    let within = table.map_or_else(|| "at the top".to_owned(), |table| format!("in {table}"));
    let message = error.message();
    let what = if let Some(key) = Unknown::key(message) {
        format!("unknown key `{}` {within}; {}", key.written, key.hint())
    } else if let Some(word) = Unknown::word(message) {
        format!("unknown word `{}` {within}; {}", word.written, word.hint())
    } else {
        format!("{message} {within}")
    };
    ConfigError::Syntax { path: path.to_owned(), line: place.line, column: place.column, what }
}

/// If `error` is about a misspelt word, returns `text` with an allowed word, and the finding.
fn correct_word(text: &str, error: &toml::de::Error) -> Option<(String, Diagnostic)> {
    let (word, span) = (Unknown::word(error.message())?, error.span()?);
    let (before, after) = (text.get(..span.start)?, text.get(span.end..)?);
    let substitute = nearest(word.written, &word.allowed).or(word.allowed.first().copied())?;
    let finding = Diagnostic {
        level: Level::Error,
        what: format!("`{}` is none of the words that go here", word.written),
        place: place::last_key(before)?.to_owned(),
        line: Some(place::place_of(text, span.start).line),
        next: word.hint(),
    };
    Some((format!("{before}{substitute:?}{after}"), finding))
}

/// A sound file of three members and one ticket.
#[cfg(test)]
pub(crate) const SOUND: &str = include_str!("../tests/sound.toml");

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tierce_tests::fuzz;

    pub(crate) fn sound() -> Config {
        Config::parse(SOUND, Path::new("/etc/tierce/agent.toml")).expect("the sound file is sound")
    }

    /// The sound file with one piece replaced, read without the checks.
    pub(crate) fn changed(from: &str, to: &str) -> Config {
        assert!(SOUND.contains(from), "the sound file has no {from:?}");
        read_toml(&SOUND.replacen(from, to, 1), Path::new("x.toml")).expect("well formed")
    }

    pub(crate) fn error(from: &str, to: &str) -> String {
        assert!(SOUND.contains(from));
        let text = SOUND.replacen(from, to, 1);
        Config::parse(&text, Path::new("x.toml")).expect_err("it was accepted").to_string()
    }

    #[test]
    fn a_misspelt_key_names_its_line_its_table_and_the_word_that_was_meant() {
        let e = error("prefer =", "prefered =");
        assert!(e.contains("line 25, column 1"), "{e}");
        assert!(e.contains("unknown key `prefered` in [[ticket]]; did you mean `prefer`?"), "{e}");
        let e = error("params =", "parms =");
        assert!(e.contains("in [[ticket.resource]]; did you mean `params`?"), "{e}");
        let e = error("tenant =", "tennant =");
        assert!(e.contains("line 1, column 1: unknown key `tennant` at the top"), "{e}");
        assert!(e.contains("did you mean `tenant`?"), "{e}");
        let e = error("prefer =", "zzz =");
        assert!(e.contains("allowed: ") && e.contains("one-move-per"), "{e}");
    }

    #[test]
    fn an_agent_among_nodes_has_no_guard_whatever_its_file_says() {
        let guard = |more: &str| {
            let text = SOUND.replacen("profile", &format!("{more}\nprofile"), 1);
            Config::parse(&text, Path::new("x.toml")).expect("sound").guard.last_resort
        };
        let kill = "guard = { last-resort = \"kill\" }";
        assert_eq!(guard(kill), Some(GuardMode::KILL));
        let nodes = SOUND[..SOUND.find("[[ticket.resource]]").expect("a resource")].replacen(
            "profile",
            &format!("{kill}\ncluster = {{}}\nprofile"),
            1,
        );
        let config = Config::parse(&nodes, Path::new("x.toml")).expect("sound");
        assert_eq!(config.guard.last_resort, Some(GuardMode::Off));
        assert!(!check(&config).iter().any(|found| found.place.contains("guard")));
    }

    #[test]
    fn a_value_of_the_wrong_kind_names_its_place() {
        let e = error("\"300ms\"", "300");
        assert!(e.contains("line 26, column 15") && e.contains("such as \"10s\""), "{e}");
        let e = error("\"300ms\"", "\"300\"");
        assert!(e.contains("line 26") && e.contains("the unit is missing"), "{e}");
        let e = error("\"0.0.0.0:7800\"", "\"7800\"");
        assert!(e.contains("line 4"), "{e}");
    }

    #[test]
    fn broken_toml_and_missing_keys_say_where() {
        let e = error("mode = \"auto\"", "mode = \"auto");
        assert!(e.contains("line 24"), "{e}");
        let e = error("site = \"paris\"\n", "");
        assert!(e.contains("missing field `site`"), "{e}");
    }

    #[test]
    fn every_unsound_point_is_listed_at_once() {
        let text = SOUND
            .replace("profile = \"metro-fast\"", "profile = \"fast\"\nmetrics = \"0.0.0.0:9\"")
            .replace("site = \"paris\"", "site = \"Paris\"");
        let e = Config::parse(&text, Path::new("x.toml")).expect_err("accepted").to_string();
        for part in ["profile", "metrics", "Paris"] {
            assert!(e.contains(part), "{part} is missing in: {e}");
        }
    }

    #[test]
    fn each_misspelt_word_is_refused_with_its_line_and_key() {
        let e = error("mode = \"auto\"", "mode = 'atuo'\naddress = { ip = '::1', gate = 'zzz' }");
        assert!(e.contains("line 24, mode: `atuo`") && e.contains("did you mean `auto`?"), "{e}");
        assert!(e.contains("line 25, gate: `zzz`") && e.contains("allowed: required, "), "{e}");
    }

    #[test]
    fn a_missing_file_is_an_error_with_its_path() {
        let e = Config::load(Path::new("/nonexistent/agent.toml")).expect_err("read").to_string();
        assert!(e.contains("/nonexistent/agent.toml"), "{e}");
    }

    /// Whatever somebody saved as the file: an answer, and an error that says where and what.
    #[test]
    fn any_text_is_a_configuration_or_an_error_that_says_what() {
        let files = [SOUND, nodes::NODES, &everything()].map(|file| file.as_bytes().to_vec());
        bolero::check!().for_each(|bytes: &[u8]| {
            for text in fuzz::inputs(&files, bytes) {
                let text = String::from_utf8_lossy(&text);
                match Config::parse(&text, Path::new("/etc/tierce/agent.toml")) {
                    Ok(config) => {
                        assert!(check(&config).iter().all(|f| f.level != Level::Error));
                        let again = toml::to_string(&config).expect("what was read can be written");
                        let again = Config::parse(&again, Path::new("/etc/tierce/agent.toml"));
                        assert_eq!(again.expect("and read").digest(), config.digest());
                    }
                    Err(e) => assert!(!e.to_string().is_empty()),
                }
            }
        });
    }

    #[test]
    fn a_file_with_every_kind_of_table_is_read() {
        Config::parse(&everything(), Path::new("x.toml")).expect("all of it is sound");
    }

    #[test]
    fn every_block_of_the_page_on_switch_over_is_read() {
        let page = include_str!("../../../docs/switchover.md");
        let blocks: Vec<&str> =
            page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
        assert!(blocks.len() >= 5);
        for block in blocks {
            let read = Config::parse(&format!("{SOUND}\n{block}"), Path::new("x.toml"));
            assert!(read.is_ok(), "{block}: {}", read.unwrap_err());
        }
    }

    fn everything() -> String {
        let more = r#"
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
losses = 3
"#;
        format!("{SOUND}{more}")
    }
}
