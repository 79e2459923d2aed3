//! The contract of a third party's driver, which docs/how-to/data-drivers.md describes.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use tierce_driver_protocol::{Account, Action, DetachOutcome, Request, Response};
use tierce_sys::task::spawn_blocking;
use tierce_ticket::data::StoreObservation;

use super::DriverError;
use crate::handler::{ProgramError, run_with_input};

const DEFAULT_USER: &str = "nobody";

/// Adds the request to `command`, and runs it as `params.user`.
pub(super) async fn run(mut command: Command, request: &Request) -> Result<Response, DriverError> {
    let Request { store, action, .. } = request;
    let failed = |error| DriverError::ActionFailed(action.name(), error);
    let account = if nix::unistd::geteuid().is_root() {
        let user = store.param("user").unwrap_or(DEFAULT_USER).to_owned();
        let lookup = spawn_blocking(move || Account::resolve(&user)).await;
        Some(lookup.unwrap_or_else(|e| Err(e.into())).map_err(|e| failed(ProgramError::Spawn(e)))?)
    } else {
        None
    };
    add_request(&mut command, request);
    if let Some(account) = &account {
        account.apply_to(&mut command);
    }
    let output = match run_with_input(command, &[]).await {
        Err(ProgramError::Failed { .. } | ProgramError::FailedWithoutOutput { .. })
            if matches!(action, Action::Check | Action::Prepare | Action::AbortTransactions) =>
        {
            String::new() // these actions are optional
        }
        result => result.map_err(failed)?,
    };
    let mut response = parse_output(action, &output)?;
    // Root mutes these processes, so a script may name only those of its own user.
    if let Response::Processes(pids) = &mut response
        && let Some(Account { uid, .. }) = account.filter(|account| !account.uid.is_root())
    {
        let owner = |pid: &i32| Some(std::fs::metadata(format!("/proc/{pid}")).ok()?.uid());
        pids.retain(|pid| owner(pid) == Some(uid.as_raw()));
    }
    Ok(response)
}

fn add_request(command: &mut Command, request: &Request) {
    let Request { store, action, .. } = request;
    let copies: Vec<_> = store.addresses.keys().map(ToString::to_string).collect();
    command.arg(action.name()).env("TIERCE_SITES", copies.join(" "));
    command.env("TIERCE_TIMEOUT_MS", request.remaining_time().as_millis().to_string());
    for (name, value) in &store.params {
        command.env(format!("TIERCE_PARAM_{}", name.replace('-', "_")), value);
    }
    if let Action::Follow(peer) | Action::Seed(peer) | Action::Rewind { source: peer, .. } = action
    {
        command.arg(peer.name.as_str()).env("TIERCE_ADDRESS", &peer.address);
    }
    match action {
        Action::Promote { timeline } => command.arg(timeline.to_string()),
        Action::Limit { offset } | Action::Rewind { shared_offset: offset, .. } => {
            command.arg(offset.to_string())
        }
        Action::Synchronize(names) => command.args(names.iter().map(ToString::to_string)),
        Action::Snapshot(target) => command.arg(target),
        _ => command,
    };
}

fn parse_output(action: &Action, output: &str) -> serde_json::Result<Response> {
    Ok(match action {
        Action::Observe => Response::Observation(serde_json::from_str(output)?),
        Action::ListProcesses => {
            Response::Processes(output.split_whitespace().flat_map(str::parse).collect())
        }
        Action::Check => Response::Problems(output.lines().map(str::to_owned).collect()),
        Action::Snapshot(_) => Response::Paths(output.lines().map(PathBuf::from).collect()),
        Action::Detach => Response::Detach(match serde_json::from_str(output) {
            Ok(StoreObservation { elected: Some(false), .. }) => DetachOutcome::NotElected,
            _ => DetachOutcome::Detached,
        }),
        Action::Rewind { .. } | Action::Seed(_) => {
            Response::Saved(serde_json::from_str(output).unwrap_or_default())
        }
        _ => Response::Done,
    })
}

#[cfg(test)]
mod tests {
    use tierce_driver_protocol::Peer;

    use super::*;

    #[test]
    fn fuzzed_script_output_round_trips_or_is_rejected() {
        let position = r#"{"role": "primary", "system": "7", "warnings": {"slot": "full"},
            "position": {"timeline": 3, "offset": 9}, "replicas": {"rome~0badcafe": 8}}"#;
        let samples = [position, r#"{"saved": "/a", "transactions": 3}"#, "12 13"].map(Vec::from);
        let seed = Action::Seed(Peer { name: "rome".parse().unwrap(), address: String::new() });
        assert!(parse_output(&Action::Observe, position).is_ok());
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in tierce_tests::fuzz::raw_and_mutated(&samples, bytes) {
                let text = String::from_utf8_lossy(&input);
                for action in [&Action::ListProcesses, &Action::Detach, &seed] {
                    assert!(parse_output(action, &text).is_ok());
                }
                if let Ok(Response::Observation(parsed)) = parse_output(&Action::Observe, &text) {
                    let json = serde_json::to_string(&parsed).unwrap();
                    assert_eq!(serde_json::from_str::<StoreObservation>(&json).unwrap(), *parsed);
                }
            }
        });
    }
}
