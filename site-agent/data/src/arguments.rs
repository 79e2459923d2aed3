//! `tierce-driver call`, which takes the arguments and the environment of a driver script.

use std::env::var;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tierce_driver_protocol::{
    Action, DetachOutcome, Peer, Reply, Request, Response, StoreSpec, Urgency,
};

pub(crate) fn parse_request(driver: &str, arguments: &[&str]) -> Result<Request> {
    let address = var("TIERCE_ADDRESS").unwrap_or_default();
    let peer = |name: &str| anyhow::Ok(Peer { name: name.parse()?, address: address.clone() });
    let action = match *arguments {
        ["position"] => Action::Observe,
        ["processes"] => Action::ListProcesses,
        ["check"] => Action::Check,
        ["reconcile"] => Action::Reconcile,
        ["reconcile-paused"] => Action::ReconcilePaused,
        ["check-promotion"] => Action::CheckPromotion,
        ["start"] => Action::Start,
        ["restart"] => Action::Restart,
        ["follow", copy] => Action::Follow(peer(copy)?),
        ["rename"] => Action::Rename,
        ["detach"] => Action::Detach,
        ["elect"] => Action::Elect,
        ["prepare"] => Action::Prepare,
        ["abort-transactions"] => Action::AbortTransactions,
        ["promote", timeline] => Action::Promote { timeline: timeline.parse()? },
        ["demote"] => Action::Demote(Urgency::Planned),
        ["kill"] => Action::Kill,
        ["synchronize", ref names @ ..] => {
            Action::Synchronize(names.iter().map(|name| name.parse()).collect::<Result<_, _>>()?)
        }
        ["rewind", copy, offset] => {
            Action::Rewind { source: peer(copy)?, shared_offset: offset.parse()? }
        }
        ["seed", copy] => Action::Seed(peer(copy)?),
        ["snapshot", target] => Action::Snapshot(target.into()),
        _ => bail!("there is no action `{}`", arguments.join(" ")),
    };
    let params = std::env::vars().filter_map(|(name, value)| {
        Some((name.strip_prefix("TIERCE_PARAM_")?.replace('_', "-"), value))
    });
    let copies = var("TIERCE_SITES").unwrap_or_default();
    let addresses = copies.split_whitespace().map(|name| Ok((name.parse()?, address.clone())));
    let store = StoreSpec {
        driver: driver.to_owned(),
        params: params.collect(),
        local_copy: var("TIERCE_SITE").context("TIERCE_SITE")?.parse()?,
        addresses: addresses.collect::<Result<_>>()?,
        stuck_timeout: Duration::MAX,
        is_trial: false,
    };
    let milliseconds = var("TIERCE_TIMEOUT_MS").map_or(Ok(600_000), |text| text.parse())?;
    Ok(Request::new(store, action, Duration::from_millis(milliseconds)))
}

pub(crate) fn print_reply(reply: &Reply) -> Result<()> {
    let lines = match reply.clone()? {
        Response::Done | Response::Detach(DetachOutcome::Detached) => return Ok(()),
        Response::Detach(DetachOutcome::NotElected) => vec![r#"{"elected": false}"#.to_owned()],
        Response::Detach(DetachOutcome::HistoryLost) => vec![r#"{"role": "starting"}"#.to_owned()],
        Response::Observation(observation) => vec![serde_json::to_string(&observation)?],
        Response::Saved(saved) => vec![serde_json::to_string(&saved)?],
        Response::Processes(pids) => pids.iter().map(i32::to_string).collect(),
        Response::Problems(problems) => problems,
        Response::Paths(paths) => paths.iter().map(|path| path.display().to_string()).collect(),
    };
    for line in lines {
        println!("{line}");
    }
    Ok(())
}
