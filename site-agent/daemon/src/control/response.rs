//! Builds the errors that clients receive. Each has an exit code, a cause, an effect, a place to
//! inspect and a next step.

use tierce_api::control::{ErrorView, Reply};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::command::{CommandOutcome, Refusal, RefusalCode};

pub(crate) mod exit_code {
    pub(crate) const ERROR: u8 = 1;
    pub(crate) const USAGE: u8 = 64;
    pub(crate) const UNAVAILABLE: u8 = 69;
    pub(crate) const RETRY: u8 = 75;
    pub(crate) const CONFIG: u8 = 78;
    pub(crate) const NOT_FOUND: u8 = 105;
    pub(crate) const NO_QUORUM: u8 = 106;
    pub(crate) const UNSAFE: u8 = 107;
    pub(crate) const OUTCOME_UNKNOWN: u8 = 112;
    pub(crate) const NOT_NOW: u8 = 113;
    pub(crate) const TIMEOUT: u8 = 124;
}

/// The `ErrorView` is boxed to keep the handlers' results small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestError(pub(crate) Box<ErrorView>);

impl From<ErrorView> for RequestError {
    fn from(view: ErrorView) -> Self {
        Self(Box::new(view))
    }
}

/// Every error states its cause, its effect, the place to inspect, and a safer next step.
pub(crate) fn error_view(
    code: u8,
    error: impl Into<String>,
    effect: impl Into<String>,
    inspect: impl Into<Remedy>,
    safer: impl Into<Remedy>,
) -> ErrorView {
    ErrorView {
        exit_code: code,
        error: error.into(),
        effect: effect.into(),
        inspect: inspect.into(),
        safer_alternative: safer.into(),
    }
}

/// Suggests `tickets show` for a ticket, and `status` otherwise.
pub(crate) fn inspect_hint(ticket: Option<&str>) -> Remedy {
    ticket.map_or_else(|| Tierce::Status.into(), |t| Tierce::TicketsShow(&t).into())
}

pub(crate) fn refusal_to_error(refusal: &Refusal, ticket: Option<&str>) -> ErrorView {
    let code = match refusal.code {
        RefusalCode::NoQuorum => exit_code::NO_QUORUM,
        RefusalCode::NotFound => exit_code::NOT_FOUND,
        RefusalCode::WrongState => exit_code::NOT_NOW,
        RefusalCode::Unsafe => exit_code::UNSAFE,
        RefusalCode::Invalid => exit_code::USAGE,
        RefusalCode::Busy => exit_code::RETRY,
    };
    error_view(
        code,
        &refusal.reason,
        "nothing has changed",
        inspect_hint(ticket),
        refusal.remedy.clone(),
    )
}

/// Returns `None` if the command succeeded.
pub(crate) fn outcome_to_error(
    outcome: &CommandOutcome,
    ticket: Option<&str>,
) -> Option<ErrorView> {
    match outcome {
        CommandOutcome::Done { .. } => None,
        CommandOutcome::Refused(refusal) => Some(refusal_to_error(refusal, ticket)),
        CommandOutcome::Unknown { reason } => Some(error_view(
            exit_code::OUTCOME_UNKNOWN,
            format!("the outcome is unknown: {reason}"),
            "it may or may not have been decided; nothing runs twice in either case",
            inspect_hint(ticket),
            remedy!("check the current state before you retry"),
        )),
    }
}

pub(crate) fn usage_error(message: impl Into<String>) -> RequestError {
    let safer = remedy!("{} shows the usage", Tierce::Help);
    RequestError::from(error_view(
        exit_code::USAGE,
        message,
        "nothing has changed",
        Tierce::Help,
        safer,
    ))
}

pub(crate) fn member_stopped_error() -> RequestError {
    RequestError::from(error_view(
        exit_code::UNAVAILABLE,
        "this agent's member task has stopped",
        "this site does not vote; the resources of its tickets are stopped",
        remedy!("the agent's log"),
        remedy!("restart the agent once the cause is known"),
    ))
}

pub(crate) fn into_reply(result: Result<Reply, RequestError>) -> Reply {
    result.unwrap_or_else(|e| Reply::Error(*e.0))
}

#[cfg(test)]
mod tests {
    use tierce_ticket::ids::LogIndex;

    use super::*;

    #[test]
    fn refusals_map_to_distinct_nonzero_exit_codes() {
        let codes = [
            (RefusalCode::NoQuorum, 106),
            (RefusalCode::NotFound, 105),
            (RefusalCode::WrongState, 113),
            (RefusalCode::Unsafe, 107),
            (RefusalCode::Invalid, 64),
            (RefusalCode::Busy, 75),
        ];
        for (refusal_code, expected) in codes {
            let refusal =
                Refusal { code: refusal_code, reason: "w".to_owned(), remedy: remedy!("n") };
            assert_eq!(refusal_to_error(&refusal, Some("web")).exit_code, expected);
        }
        let unknown =
            outcome_to_error(&CommandOutcome::Unknown { reason: "x".to_owned() }, None).unwrap();
        assert_eq!(unknown.exit_code, 112);
        assert!(
            outcome_to_error(&CommandOutcome::Done { index: LogIndex(1), term: None }, None)
                .is_none()
        );
    }
}
