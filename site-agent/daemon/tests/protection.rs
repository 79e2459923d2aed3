//! An automatic ticket needs a choice for its uncontained resources (C5).

use serde_json::json;

use crate::agent::asking::{formed, grant, holder, move_to, must, text, ticket, until};
use crate::agent::cluster::{SITES, may_run};

const ACCEPTED: &str = r#"accept-uncontained = ["*"]"#;
const NO_CHOICE: &str = "accept-uncontained = []";

/// Replaces the last resort `record`, which counts as a reset.
fn without_reset(file: &str) -> String {
    let (before, rest) = file.split_once("\"record:").unwrap();
    format!("{before}\"kill\"{}", rest.split_once('"').unwrap().1)
}

#[test]
fn a_missing_choice_refuses_a_reload_and_a_move_but_stops_nothing() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = formed(|_, file| without_reset(&file).replace("metro-fast", "wan"));
    must(&cluster, paris, &grant(paris, 20_000), "done");
    let state = cluster.path("paris.state");
    let start_time = || std::fs::metadata(&state).unwrap().modified().unwrap();
    let started = start_time();
    for site in SITES {
        cluster.edit(site, ACCEPTED, NO_CHOICE);
        let refusal = must(&cluster, site, &json!({"ask": "reload"}), "error");
        assert!(text(&refusal, "error").contains(r#"accept-uncontained = ["dummy"]"#), "{refusal}");
        cluster.kill(site);
        cluster.start(site);
        for observer in SITES {
            until(&cluster, observer, "the finding and the refusal", |status| {
                status["findings"].to_string().contains(&format!("{site}: it takes no new grant"))
                    && text(&status["tickets"][0]["sites"], site).contains("accept-uncontained")
                    && holder(status) == Some(paris)
            });
        }
    }
    must(&cluster, paris, &move_to(rome), "error");
    for site in SITES {
        cluster.edit(site, NO_CHOICE, ACCEPTED);
        must(&cluster, site, &json!({"ask": "reload"}), "done");
    }
    until(&cluster, paris, "the verdict ok", |status| status["verdict"] == "ok");
    assert_eq!(start_time(), started);
}

#[test]
fn a_grant_waits_for_a_copy_that_another_site_has_found_running() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = formed(|_, file| file.replace("metro-fast", "wan"));
    cluster.kill(rome);
    let state = cluster.path("rome.state");
    std::fs::write(&state, "").unwrap();
    cluster.start(rome);
    until(&cluster, paris, "the finding", |status| {
        status["findings"].to_string().contains("web may run at rome without the ticket")
    });
    must(&cluster, paris, &grant(paris, 30_000), "done");
    assert!(!state.exists());
}

#[test]
fn a_manual_ticket_cannot_become_automatic_and_its_grant_names_what_may_run() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = formed(|_, file| {
        without_reset(&file).replace(ACCEPTED, NO_CHOICE).replace("\"auto\"", "\"manual\"")
    });
    let set_auto = json!({"ask": "set-ticket", "name": "web", "policy": {"mode": "auto"}});
    assert!(must(&cluster, paris, &set_auto, "error").to_string().contains("accept-uncontained"));
    assert_eq!(ticket(&cluster, rome)["safeguards"][0]["safeguard"], "operator");
    must(&cluster, paris, &grant(paris, 20_000), "done");
    cluster.kill(paris);
    until(&cluster, rome, "the lapse", |status| {
        let ticket = &status["tickets"][0];
        text(ticket, "because").contains("paris lost it") && ticket["sites"][rome] == ""
    });
    let done = must(&cluster, rome, &grant(rome, 20_000), "done");
    assert!(text(&done, "text").contains("dummy may still run at paris"), "{done}");
}
