//! Request builders, assertions and waits for tests on a cluster of agent processes.

use std::time::Duration;

use serde_json::Value;
use tierce_tests::wait::{Wait, ok_if};

use super::cluster::{AgentCluster, SITES};

/// The awaited events take about a second on an idle machine. The rest allows for load.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn str_field<'a>(reply: &'a Value, key: &str) -> &'a str {
    reply[key].as_str().unwrap_or_default()
}

/// Sends `request` to `site`, and panics with the agents' logs unless the final reply is of type
/// `kind`.
pub(crate) fn expect_reply(
    cluster: &AgentCluster,
    site: &str,
    request: &Value,
    kind: &str,
) -> Value {
    let reply = cluster.control_request(site, request);
    assert_eq!(
        str_field(&reply, "reply"),
        kind,
        "{request} at {site}: {reply}\n{}",
        cluster.log_tails()
    );
    reply
}

pub(crate) fn fetch_web_ticket(cluster: &AgentCluster, site: &str) -> Value {
    expect_reply(cluster, site, &serde_json::json!({"ask": "ticket", "name": "web"}), "ticket")
}

/// Polls until `predicate` accepts the status. Every poll also asserts that the resource does not
/// run at both sites.
pub(crate) fn wait_for_status(
    cluster: &AgentCluster,
    site: &str,
    description: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Value {
    Wait::new(description, WAIT_TIMEOUT)
        .with_interval(Duration::from_millis(50))
        .with_diagnostics(|| cluster.log_tails())
        .until(|| {
            let status = cluster
                .control_request(site, &serde_json::json!({"ask": "status", "linear": false}));
            cluster.assert_no_overlap();
            ok_if(status, &predicate)
        })
}

pub(crate) fn is_cluster_formed(status: &Value) -> bool {
    let has_sessions = |s: &Value| {
        s["members"].as_array().is_some_and(|members| {
            members.iter().filter(|m| m["role"] == "site").all(|m| m["session"].is_u64())
        })
    };
    status["quorate"] == true
        && has_sessions(status)
        && status["tickets"].as_array().is_some_and(|t| !t.is_empty())
}

pub(crate) fn first_ticket_holder(status: &Value) -> Option<&str> {
    status["tickets"][0]["site"].as_str()
}

/// Returns once both sites have quorum, sessions and the configured ticket.
pub(crate) fn start_cluster(edit_config: impl Fn(&str, String) -> String) -> AgentCluster {
    let mut cluster = AgentCluster::new(edit_config);
    for site in SITES {
        cluster.start_agent(site);
    }
    for site in SITES {
        wait_for_status(
            &cluster,
            site,
            "a cluster with both sessions and the file's ticket",
            is_cluster_formed,
        );
    }
    cluster
}

pub(crate) fn unchanged_config(_: &str, text: String) -> String {
    text
}

pub(crate) fn grant_request(to: &str, wait_ms: u64) -> Value {
    serde_json::json!({"ask": "grant", "name": "web", "to": to, "wait_ms": wait_ms})
}

pub(crate) fn revoke_request() -> Value {
    serde_json::json!({"ask": "revoke", "name": "web", "note": "test", "wait_ms": 20_000})
}

pub(crate) fn move_request(to: &str) -> Value {
    serde_json::json!({"ask": "move", "name": "web", "to": to, "note": "test", "wait_ms": 20_000})
}
