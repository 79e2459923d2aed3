//! What Patroni says about its cluster, and the decisions that follow from it. This has no I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tierce_driver_api::{Context as _, Error, Result};
use tierce_postgresql::control::{LIMITS, Limits};
use tierce_ticket::ids::CopyName;

/// The answer to `GET /cluster`.
#[derive(Debug, Deserialize)]
pub(crate) struct Cluster {
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    name: String,
    role: String,
    #[serde(default)]
    tags: BTreeMap<String, Value>,
}

/// The answer to `GET /config`. It applies to all members.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DynamicConfig {
    standby_cluster: Value,
    synchronous_mode: Value,
    pause: Value,
    loop_wait: Value,
    postgresql: Value,
}

impl DynamicConfig {
    /// The pause between two of Patroni's cycles.
    pub(crate) fn loop_wait(&self) -> Duration {
        let seconds = self.loop_wait.as_u64().or_else(|| self.loop_wait.as_str()?.parse().ok());
        Duration::from_secs(seconds.unwrap_or(10))
    }

    /// Patroni takes these settings from nowhere else. An invalid one is left out.
    pub(crate) fn limits(&self) -> Limits {
        let limits = LIMITS.into_iter().filter_map(|(name, _, default)| {
            let value = match &self.postgresql["parameters"][name] {
                Value::Null => default,
                value => value.to_string().trim_matches('"').parse().ok()?,
            };
            Some((name.to_owned(), value))
        });
        limits.collect()
    }

    pub(crate) fn is_standby_cluster(&self) -> bool {
        self.standby_cluster.is_object()
    }

    /// True if Patroni starts a stopped leader as a standby that follows nobody.
    pub(crate) fn is_idle(&self) -> bool {
        let command = self.standby_cluster["restore_command"].as_str().unwrap_or_default();
        (command == StandbyMode::Idle.to_string() || command.starts_with(DETACHED_PREFIX))
            && self.standby_cluster["host"].is_null()
            && !is_on(&self.pause)
    }
}

fn is_on(setting: &Value) -> bool {
    let text = setting.to_string().to_lowercase();
    ["true", "on", "yes", "1", "quorum"].contains(&text.trim_matches('"'))
}

impl Cluster {
    /// The member that has the leader key.
    pub(crate) fn leader(&self) -> Option<&str> {
        let is_leader = |member: &&Member| ["leader", "standby_leader"].contains(&&*member.role);
        self.members.iter().find(is_leader).map(|member| member.name.as_str())
    }

    /// Says why a promotion would fail now. A promotion ends a pause, and an election follows.
    pub(crate) fn promotion_blocker(
        &self,
        mut config: DynamicConfig,
        file: &Path,
        is_copy: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let is_paused = is_on(&config.pause.take());
        let problem = self.problem(&config, file, is_copy);
        if problem.is_some() || self.leader().is_some() {
            problem
        } else {
            (!is_paused).then(|| "Patroni has no leader; see: journalctl -u patroni".to_owned())
        }
    }

    /// Says what makes a promotion unsafe or impossible. `is_copy` knows this site's copies.
    pub(crate) fn problem(
        &self,
        config: &DynamicConfig,
        file: &Path,
        is_copy: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let stranger = self.members.iter().find(|member| {
            !is_copy(&member.name) && member.tags.get("nofailover") != Some(&Value::Bool(true))
        });
        // A standby leader is promoted without an election. A primary needs one after a restart.
        let cannot_lead = |member: &Member| {
            member.tags.get("nofailover").is_some_and(is_on) && member.role != "standby_leader"
        };
        if let Some(Member { name, .. }) = stranger {
            Some(format!("Tierce cannot stop a primary on member {name}; tag it nofailover: true"))
        } else if !self.members.is_empty() && self.members.iter().all(cannot_lead) {
            Some("Patroni can elect no leader; remove the tag nofailover, and reload it".to_owned())
        } else if is_on(&config.synchronous_mode) {
            Some("Tierce does not support Patroni's synchronous_mode; switch it off".to_owned())
        } else {
            let file = file.display();
            is_on(&config.pause)
                .then(|| format!("Patroni is paused; type: patronictl -c {file} resume"))
        }
    }
}

/// A value in the table `sites`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(address: &str) -> Result<Self> {
        let (host, port) = address.split_once(':').unwrap_or((address, "5432"));
        let is_valid = host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        let port = port.parse().ok().filter(|_| is_valid && !host.is_empty());
        let port = port.context("a value in [ticket.data.sites] must be HOST or HOST:PORT")?;
        Ok(Self { host: host.to_owned(), port })
    }
}

/// The state of a standby cluster. It displays as a `restore_command` that always fails.
///
/// Patroni needs such a command for a standby cluster without a host. It applies that command and
/// `primary_conninfo` together, so the comment in it tells what the server has taken on.
#[derive(Debug)]
pub(crate) enum StandbyMode {
    Idle,
    Following(CopyName, Endpoint, UpstreamRole),
    /// The number is new each time. So Patroni has finished all earlier work when it shows.
    Detached(u128),
}

/// The role in which an upstream must be for the WAL receiver to connect.
///
/// A receiver fetches its last segment again. So a backup that runs as a standby in the primary's
/// place would overwrite that segment with the checkpoint of its crash recovery (D10).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpstreamRole {
    WritablePrimary,
    /// Only for an upstream that the driver has just checked.
    Any,
}

impl UpstreamRole {
    fn command_prefix(self) -> &'static str {
        match self {
            Self::WritablePrimary => "false # follows ",
            Self::Any => "false # catches up with ",
        }
    }
}

pub(crate) const DETACHED_PREFIX: &str = "false # detached at ";

/// Parses the `restore_command` of `StandbyMode::Following`.
pub(crate) fn parse_upstream(restore_command: &str) -> Option<(CopyName, UpstreamRole)> {
    [UpstreamRole::WritablePrimary, UpstreamRole::Any].into_iter().find_map(|role| {
        Some((restore_command.strip_prefix(role.command_prefix())?.parse().ok()?, role))
    })
}

impl fmt::Display for StandbyMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => f.write_str("false"),
            Self::Following(copy, _, role) => write!(f, "{}{copy}", role.command_prefix()),
            Self::Detached(time) => write!(f, "{DETACHED_PREFIX}{time}"),
        }
    }
}

impl StandbyMode {
    /// Returns the body of `PATCH /config`.
    pub(crate) fn to_patch(&self, current: &DynamicConfig) -> Value {
        // The text "0" overrides a delay in Patroni's own file. Patroni would skip the number.
        let mut table =
            json!({ "restore_command": self.to_string(), "recovery_min_apply_delay": "0" });
        // In a new table, Patroni would keep a null as a value.
        if current.is_standby_cluster() {
            for key in ["host", "port", "primary_slot_name"] {
                table[key] = Value::Null;
            }
        }
        if let Self::Following(_, Endpoint { host, port }, role) = self {
            (table["host"], table["port"]) = (json!(host), json!(port));
            // Patroni sets `target_session_attrs` only for several hosts and a slot. PostgreSQL
            // takes the empty name for no slot.
            if *role == UpstreamRole::WritablePrimary {
                table["host"] = json!(format!("{host},{host}"));
                table["primary_slot_name"] = json!("");
            }
        }
        // A rewound copy is behind its own last position, which must not keep it from leading.
        json!({ "standby_cluster": table, "pause": null, "maximum_lag_on_failover": 1_u64 << 62 })
    }
}

/// A copy's place in its Patroni cluster.
#[derive(Debug)]
pub(crate) enum Membership {
    /// The site has one copy, or Patroni does not answer.
    Unknown,
    Leader,
    /// A replica cannot leave its leader. It counts as detached unless it was told to follow.
    Replica {
        leader: Option<CopyName>,
        is_following: bool,
    },
}

impl Membership {
    pub(crate) fn is_elected(&self) -> Option<bool> {
        (!matches!(self, Self::Unknown)).then_some(matches!(self, Self::Leader))
    }

    /// A replica follows what its leader follows, or else the leader.
    pub(crate) fn upstream(&self, restore_command: &str) -> Option<CopyName> {
        let named = parse_upstream(restore_command).map(|(name, _)| name);
        match self {
            Self::Unknown | Self::Leader => named,
            Self::Replica { is_following: false, .. } => None,
            Self::Replica { leader, .. } => named.or_else(|| leader.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = r#"{"members": [{"name": "a.1", "role": "standby_leader"},
        {"name": "report", "role": "replica", "tags": {"nofailover": true}}]}"#;

    fn following() -> StandbyMode {
        following_in_role(UpstreamRole::WritablePrimary)
    }

    fn following_in_role(role: UpstreamRole) -> StandbyMode {
        StandbyMode::Following("b".parse().unwrap(), "db.example".parse().unwrap(), role)
    }

    #[test]
    fn unsafe_clusters_have_a_problem() {
        for (tag, config, expected) in [
            ("true", r#"{"synchronous_mode": "off", "pause": false}"#, None),
            ("false", "{}", Some("member report")),
            ("true", r#"{"synchronous_mode": "quorum"}"#, Some("synchronous_mode")),
            ("true", r#"{"synchronous_mode": true}"#, Some("synchronous_mode")),
            ("true", r#"{"pause": true}"#, Some("paused")),
        ] {
            let cluster: Cluster = serde_json::from_str(&CLUSTER.replace("true", tag)).unwrap();
            assert_eq!(cluster.leader(), Some("a.1"));
            let config = serde_json::from_str(config).unwrap();
            match (cluster.problem(&config, "f".as_ref(), |name| name == "a.1"), expected) {
                (Some(problem), Some(part)) => assert!(problem.contains(part), "{problem}"),
                (problem, _) => assert_eq!(problem.as_deref(), expected),
            }
        }
    }

    #[test]
    fn a_missing_leader_blocks_a_promotion_but_a_pause_does_not() {
        for (role, tag, pause, expected) in [
            ("standby_leader", true, true, false),
            ("replica", true, true, true),
            ("replica", false, false, true),
            ("replica", false, true, false),
        ] {
            let member = json!({"name": "a", "role": role, "tags": {"nofailover": tag}});
            let cluster = Cluster { members: vec![serde_json::from_value(member).unwrap()] };
            let config = DynamicConfig { pause: json!(pause), ..DynamicConfig::default() };
            assert_eq!(
                cluster.promotion_blocker(config, "f".as_ref(), |_| true).is_some(),
                expected
            );
        }
    }

    #[test]
    fn a_limit_is_a_number_or_its_text() {
        for (value, expected) in [
            (json!(80), Some(80)),
            (json!("80"), Some(80)),
            (Value::Null, Some(100)),
            (json!("many"), None),
        ] {
            let postgresql = json!({"parameters": {"max_connections": value}});
            let limits = DynamicConfig { postgresql, ..DynamicConfig::default() }.limits();
            assert_eq!(limits.get("max_connections").copied(), expected);
        }
    }

    #[test]
    fn upstream_depends_on_membership() {
        let replica =
            |is_following| Membership::Replica { leader: "a.1".parse().ok(), is_following };
        for (membership, mode, expected) in [
            (Membership::Unknown, following(), Some("b")),
            (Membership::Leader, following_in_role(UpstreamRole::Any), Some("b")),
            (Membership::Leader, StandbyMode::Detached(1), None),
            (replica(true), following(), Some("b")),
            (replica(true), StandbyMode::Idle, Some("a.1")),
            (replica(false), following(), None),
        ] {
            let upstream = membership.upstream(&mode.to_string());
            assert_eq!(upstream.as_ref().map(CopyName::as_str), expected, "{membership:?}");
        }
    }

    #[test]
    fn patch_removes_the_host_only_from_an_existing_table() {
        let primary = DynamicConfig::default();
        let standby = serde_json::from_value(following().to_patch(&primary)).unwrap();
        let host = |mode: StandbyMode, current| {
            mode.to_patch(current)["standby_cluster"].get("host").cloned()
        };
        assert_eq!(host(StandbyMode::Idle, &primary), None);
        assert_eq!(host(StandbyMode::Idle, &standby), Some(Value::Null));
        assert_eq!(host(following(), &standby), Some(json!("db.example,db.example")));
        assert_eq!(host(following_in_role(UpstreamRole::Any), &standby), Some(json!("db.example")));
        assert!(["", "a b", "a:x", "::1"].iter().all(|text| text.parse::<Endpoint>().is_err()));
    }

    #[test]
    fn a_start_has_nothing_to_change_during_a_promotion() {
        let primary = DynamicConfig::default();
        let config = |mode: StandbyMode| -> DynamicConfig {
            serde_json::from_value(mode.to_patch(&primary)).unwrap()
        };
        assert!(config(StandbyMode::Idle).is_idle() && config(StandbyMode::Detached(1)).is_idle());
        let paused = DynamicConfig { pause: json!(true), ..config(StandbyMode::Idle) };
        assert!(!paused.is_idle() && !config(following()).is_idle() && !primary.is_idle());
    }

    #[test]
    fn fuzzed_patroni_answer_never_panics() {
        let patch = following().to_patch(&DynamicConfig::default()).to_string();
        let samples = [CLUSTER.to_owned(), patch, following().to_string()].map(String::into_bytes);
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in tierce_tests::fuzz::raw_and_mutated(&samples, bytes) {
                let config = serde_json::from_slice(&input).unwrap_or_default();
                assert!(StandbyMode::Idle.to_patch(&config)["standby_cluster"].is_object());
                config.limits();
                Membership::Leader.upstream(&String::from_utf8_lossy(&input));
                if let Ok(cluster) = serde_json::from_slice::<Cluster>(&input) {
                    cluster.problem(&config, "f".as_ref(), |name| cluster.leader() == Some(name));
                }
            }
        });
    }
}
