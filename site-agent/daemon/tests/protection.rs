//! Tests that a ticket with uncontained resources fails over automatically only if the operator has
//! chosen a safeguard or accepted the risk (C5).

use serde_json::json;

use crate::agent::cluster::{SITES, has_root_and_dummy_agent};
use crate::agent::requests::{
    expect_reply, fetch_web_ticket, first_ticket_holder, grant_request, move_request,
    start_cluster, str_field, wait_for_status,
};

const ACCEPT_ALL_UNCONTAINED: &str = r#"accept-uncontained = ["*"]"#;
const ACCEPT_NO_UNCONTAINED: &str = "accept-uncontained = []";

/// The fixture's default last resort, `record`, counts as a machine reset and would protect
/// uncontained resources. `kill` does not.
fn with_kill_last_resort(file: &str) -> String {
    let (before, rest) = file.split_once("\"record:").unwrap();
    format!("{before}\"kill\"{}", rest.split_once('"').unwrap().1)
}

#[test]
fn unaccepted_risk_refuses_reload_and_move_but_stops_nothing() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster =
        start_cluster(|_, file| with_kill_last_resort(&file).replace("metro-fast", "wan"));
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let state = cluster.temp_path("paris.state");
    let start_time = || std::fs::metadata(&state).unwrap().modified().unwrap();
    let started = start_time();
    for site in SITES {
        cluster.replace_in_config(site, ACCEPT_ALL_UNCONTAINED, ACCEPT_NO_UNCONTAINED);
        let refusal = expect_reply(&cluster, site, &json!({"ask": "reload"}), "error");
        assert!(
            str_field(&refusal, "error").contains(r#"accept-uncontained = ["dummy"]"#),
            "{refusal}"
        );
        cluster.kill_agent(site);
        cluster.start_agent(site);
        for observer in SITES {
            wait_for_status(&cluster, observer, "the finding and the refusal", |status| {
                status["findings"].to_string().contains(&format!("{site}: it refuses new grants"))
                    && str_field(&status["tickets"][0]["sites"], site)
                        .contains("accept-uncontained")
                    && first_ticket_holder(status) == Some(paris)
            });
        }
    }
    expect_reply(&cluster, paris, &move_request(rome), "error");
    for site in SITES {
        cluster.replace_in_config(site, ACCEPT_NO_UNCONTAINED, ACCEPT_ALL_UNCONTAINED);
        expect_reply(&cluster, site, &json!({"ask": "reload"}), "done");
    }
    wait_for_status(&cluster, paris, "the verdict ok", |status| status["verdict"] == "ok");
    assert_eq!(start_time(), started);
}

#[test]
fn grant_waits_until_stray_resource_at_other_site_stops() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(|_, file| file.replace("metro-fast", "wan"));
    cluster.kill_agent(rome);
    let state = cluster.temp_path("rome.state");
    std::fs::write(&state, "").unwrap();
    cluster.start_agent(rome);
    wait_for_status(&cluster, paris, "the finding", |status| {
        status["findings"].to_string().contains("web may run at rome without the ticket")
    });
    expect_reply(&cluster, paris, &grant_request(paris, 30_000), "done");
    assert!(!state.exists());
}

#[test]
fn uncontained_manual_ticket_refuses_auto_mode_and_warns_on_grant() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(|_, file| {
        with_kill_last_resort(&file)
            .replace(ACCEPT_ALL_UNCONTAINED, ACCEPT_NO_UNCONTAINED)
            .replace("\"auto\"", "\"manual\"")
    });
    let set_auto = json!({"ask": "set-ticket", "name": "web", "policy": {"mode": "auto"}});
    assert!(
        expect_reply(&cluster, paris, &set_auto, "error")
            .to_string()
            .contains("accept-uncontained")
    );
    assert_eq!(fetch_web_ticket(&cluster, rome)["safeguards"][0]["safeguard"], "operator");
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    cluster.kill_agent(paris);
    wait_for_status(&cluster, rome, "the lapse", |status| {
        let ticket = &status["tickets"][0];
        str_field(ticket, "because").contains("paris lost it") && ticket["sites"][rome] == ""
    });
    let done = expect_reply(&cluster, rome, &grant_request(rome, 20_000), "done");
    assert!(str_field(&done, "text").contains("dummy may still run at paris"), "{done}");
}
