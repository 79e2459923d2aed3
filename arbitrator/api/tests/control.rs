//! The words of the control socket, on which scripts depend.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tierce_api::check::Grade;
use tierce_api::control::{
    Ask, Health, HolderChange, Participation, ResourceState, Suffrage, TicketState,
};

/// Reads it, and checks that it is written back unchanged.
fn read<T: Serialize + DeserializeOwned>(json: &Value) -> T {
    let typed = serde_json::from_value(json.clone()).expect("it is read");
    assert_eq!(&serde_json::to_value(&typed).expect("it is written"), json);
    typed
}

#[test]
fn every_word_is_read_and_written_unchanged() {
    read::<Vec<Health>>(&json!(["ok", "degraded", "critical", "unknown"]));
    read::<Vec<Participation>>(&json!(["unformed", "confirming", "taking-part", "out", ""]));
    read::<Vec<Suffrage>>(&json!(["voter", "learner", "planned", "no vote"]));
    read::<Vec<TicketState>>(&json!(["free", "held", "handover", "suspect", "stopping"]));
    read::<Vec<TicketState>>(&json!(["waiting-proof", "hold", "blocked", "unknown"]));
    read::<Vec<ResourceState>>(&json!(["stopped", "starting", "running", "stopping", "failed"]));
    read::<Vec<Grade>>(&json!(["good", "weak", "bad"]));
    let asks: Vec<Ask> = read(&json!([
        {"ask": "forced-revoke", "name": "web", "note": "", "wait_ms": 1},
        {"ask": "local-revoke", "name": "web", "wait_ms": 1},
        {"ask": "declare-site", "site": "rome", "state": "disconnect", "note": ""},
        {"ask": "set-ticket", "name": "web",
         "policy": {"mode": "auto", "regrant": "fenced", "loss": "freeze"}},
    ]));
    assert!(matches!(asks[..2], [Ask::ForcedRevoke { .. }, Ask::LocalRevoke { .. }]));
}

#[test]
fn words_of_a_later_release_do_not_spoil_an_answer() {
    let later = json!(["splendid", "parked", {"change": "split", "site": "rome"}]);
    let read = serde_json::from_value::<(Health, TicketState, HolderChange)>(later);
    assert_eq!(read.ok(), Some((Health::Unknown, TicketState::Unknown, HolderChange::Unchanged)));
}
