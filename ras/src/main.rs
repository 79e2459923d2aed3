//! Tierce's resource agents: `ocf:tierce:gate`, `vip`, `bgp`, `ospf`, `dns`, `drain` and `ctdb`.
//!
//! They are one program, linked as `/usr/lib/ocf/resource.d/tierce/NAME`. The name of the link, or
//! the first argument, selects the agent. Only `ctdb` needs a Tierce daemon. Any OCF cluster
//! manager can use the others, and a ticket constraint decides where they run.
//!
//! They share one goal: after a service has moved, it must not answer at its old site, whatever
//! stale routes and caches say. So endpoints close by themselves (`lease.rs`). Every route and name
//! carries the term of the grant (`cluster.rs`), and a newer term overrules it. Safety never
//! depends on a withdrawal, because a site that is cut off cannot withdraw anything.
//!
//! Reading order: `call` (request and reply) → `metadata` (meta-data and checks) → `agents`.
//!
//! Invariants: a stop reports success only after it has verified the stop; no action outlasts its
//! timeout; a probe changes nothing.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

mod agents;
mod call;
mod cluster;
mod files;
mod keeper;
mod lease;
mod limits;
mod metadata;
mod process;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::agents::{
    ResourceAgent, bgp::BgpAgent, ctdb::CtdbAgent, dispatch_action, dns::DnsAgent,
    drain::DrainAgent, gate::GateAgent, ospf::OspfAgent, vip::VipAgent,
};
use crate::call::{Action, ActionError, AgentCall, Health, OcfCode, Result};
use crate::metadata::AgentMetadata;

const ALL_AGENT_METADATA: [&AgentMetadata; 7] = [
    GateAgent::METADATA,
    VipAgent::METADATA,
    BgpAgent::METADATA,
    OspfAgent::METADATA,
    DnsAgent::METADATA,
    DrainAgent::METADATA,
    CtdbAgent::METADATA,
];

const OCF_PROVIDER_DIR: &str = "/usr/lib/ocf/resource.d/tierce";

fn main() -> ExitCode {
    // Abort on any panic, as `tierce_trace::abort_on_panic` does. Otherwise a panic would end only
    // one task, and a keeper would keep running without it.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
    let mut args = std::env::args().peekable();
    let program_name = args.next().unwrap_or_default();
    let program_name = program_name.rsplit('/').next().unwrap_or_default();
    let find_agent = |name: &str| ALL_AGENT_METADATA.into_iter().find(|agent| agent.name == name);
    let agent = find_agent(program_name)
        .or_else(|| find_agent(&args.next_if(|arg| find_agent(arg).is_some())?));
    let arg = args.next();
    if agent.is_none() && arg.as_deref() == Some("install") {
        return install_symlinks(&args.next().unwrap_or_else(|| OCF_PROVIDER_DIR.to_owned()));
    }
    let (Some(agent), Some(arg)) = (agent, arg) else { return print_usage() };
    let Some(action) = Action::from_name(&arg) else {
        let reason = format!("there is no action {arg:?}; nothing was done");
        return report_ocf_result(
            Action::Monitor,
            Err(ActionError::new(OcfCode::Unimplemented, reason)),
        );
    };
    if action == Action::MetaData {
        print!("{}", agent.to_xml());
        return ExitCode::SUCCESS;
    }
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => {
            runtime.block_on(run_action(&AgentCall::from_env(agent, environment), action))
        }
        Err(error) => Err(ActionError::generic(format!(
            "cannot start the async runtime: {error}; nothing was done"
        ))),
    };
    report_ocf_result(action, result)
}

async fn run_action(call: &AgentCall, action: Action) -> Result<Health> {
    let work = async {
        match call.metadata.name {
            "gate" => dispatch_action::<GateAgent>(call, action).await,
            "vip" => dispatch_action::<VipAgent>(call, action).await,
            "bgp" => dispatch_action::<BgpAgent>(call, action).await,
            "ospf" => dispatch_action::<OspfAgent>(call, action).await,
            "ctdb" => dispatch_action::<CtdbAgent>(call, action).await,
            "drain" => dispatch_action::<DrainAgent>(call, action).await,
            _ => dispatch_action::<DnsAgent>(call, action).await,
        }
    };
    if matches!(action, Action::RunKeeper | Action::RepeatAnnouncements) {
        return work.await;
    }
    // Every action is meant to finish by `call.deadline`. This slightly later deadline catches one
    // that overruns, so that we can still print an OCF exit reason before the cluster manager kills
    // us.
    let hard_deadline =
        call.deadline + (call.deadline - Instant::now()).min(Duration::from_secs(10)) / 20;
    timeout_at(hard_deadline, work).await.unwrap_or_else(|_| {
        Err(ActionError::generic(
            "the action timed out; check what this node is waiting for, or increase the timeout",
        ))
    })
}

/// Returns the exit code, and prints the reason where a manager expects it. Pacemaker shows the
/// first 128 characters, and logs the rest.
fn report_ocf_result(action: Action, result: Result<Health>) -> ExitCode {
    let (code, reason) = match result {
        Ok(Health::Promoted) => (OcfCode::Promoted, None),
        Ok(Health::Degraded { promoted: false, reason }) => (OcfCode::Degraded, Some(reason)),
        Ok(Health::Degraded { promoted: true, reason }) => {
            (OcfCode::DegradedPromoted, Some(reason))
        }
        Ok(Health::Stopped) if action == Action::Monitor => (OcfCode::NotRunning, None),
        Ok(Health::Running | Health::Stopped) => (OcfCode::Ok, None),
        Err(failure) => (failure.code, Some(failure.reason)),
    };
    if let Some(reason) = reason {
        let prefix = std::env::var("OCF_EXIT_REASON_PREFIX");
        let prefix = prefix.unwrap_or_else(|_| "ocf-exit-reason:".to_owned());
        let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
        eprintln!("{prefix}{reason}");
    }
    ExitCode::from(code as u8)
}

/// Links this program under the agents' names, where cluster managers look for `ocf:tierce:*`.
fn install_symlinks(dir: &str) -> ExitCode {
    let link = || {
        let program = std::env::current_exe()?;
        std::fs::create_dir_all(dir)?;
        ALL_AGENT_METADATA.iter().try_for_each(|agent| {
            // Replace an older link atomically, because a manager may be calling it.
            tierce_sys::fs::replace_symlink(&program, &Path::new(dir).join(agent.name))
        })
    };
    match link() {
        Ok(()) => {
            println!("{dir}: {}", ALL_AGENT_METADATA.map(|agent| agent.name).join(", "));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!(
                "{dir} cannot be written: {error}; run it as root, or name another directory"
            );
            ExitCode::FAILURE
        }
    }
}

fn print_usage() -> ExitCode {
    eprintln!("usage: tierce-ra AGENT ACTION, or a link named as an agent: AGENT ACTION");
    eprintln!("       tierce-ra install [DIR]: creates the links [default: {OCF_PROVIDER_DIR}]");
    for agent in ALL_AGENT_METADATA {
        eprintln!("  {:<6} {}", agent.name, agent.short_description);
    }
    eprintln!("Parameters come in the environment (OCF_RESKEY_name); see AGENT meta-data.");
    ExitCode::from(OcfCode::Unimplemented as u8)
}
