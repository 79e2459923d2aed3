//! Fuzz test of the control socket's decoders. `docs/evidence/fuzz.md` describes long runs.

use tierce_api::control::{
    AlarmView, CommandSuccess, ControlOp, DecisionView, ErrorView, PolicyView, Reply, Request,
    StatusView, TenantView, TicketView,
};
use tierce_api::query::GetStatus;
use tierce_remedy::remedy;
use tierce_tests::fuzz;

fn seed_corpus() -> Vec<Vec<u8>> {
    let encode_request = |operation: ControlOp| serde_json::to_vec(&Request::from(operation));
    let name = || "web".to_owned();
    let requests = [
        Request::from(GetStatus { linear: true }).operation,
        ControlOp::Grant { name: name(), to: "paris".to_owned(), wait_ms: 1 },
        ControlOp::SetTicket { name: name(), policy: PolicyView::default() },
        ControlOp::SetAttribute { site: name(), ticket: None, name: name(), value: Some(name()) },
        ControlOp::Reload,
    ];
    let replies = [
        Reply::Progress { text: name() },
        Reply::Done(CommandSuccess { text: name(), term: Some(1), index: None, took_ms: 4 }),
        Reply::Status(Box::new(StatusView {
            alarms: vec![AlarmView::default()],
            tickets: vec![TicketView::default()],
            ..StatusView::default()
        })),
        Reply::History { decisions: vec![DecisionView::default()] },
        Reply::Tenants { tenants: vec![TenantView::default()] },
        Reply::Error(ErrorView {
            exit_code: 64,
            error: name(),
            effect: name(),
            inspect: remedy!("web"),
            safer_alternative: remedy!("web"),
        }),
    ];
    let replies = replies.iter().map(serde_json::to_vec);
    requests.map(encode_request).into_iter().chain(replies).map(|l| l.expect("JSON")).collect()
}

#[test]
fn fuzzed_requests_and_replies_round_trip_or_fail() {
    let samples = seed_corpus();
    bolero::check!().for_each(|bytes: &[u8]| {
        for line in fuzz::raw_and_mutated(&samples, bytes) {
            if let Ok(request) = serde_json::from_slice::<Request>(&line) {
                let reencoded = serde_json::to_vec(&request).expect("JSON");
                assert_eq!(serde_json::from_slice::<Request>(&reencoded).expect("read"), request);
            }
            if let Ok(reply) = serde_json::from_slice::<Reply>(&line) {
                let reencoded = serde_json::to_vec(&reply).expect("JSON");
                assert_eq!(serde_json::from_slice::<Reply>(&reencoded).expect("read"), reply);
            }
        }
    });
}
