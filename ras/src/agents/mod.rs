//! The OCF resource agents, and the dispatch of actions to them.
//!
//! `start` and `stop` are idempotent. `monitor` reports the state and changes nothing, except that
//! a recurring monitor extends a lease (`lease.rs`) and restores lost gate rules. An agent's
//! metadata lists only the actions that it supports; any other action fails as unimplemented.

pub(crate) mod bgp;
mod bgp_claims;
pub(crate) mod ctdb;
pub(crate) mod dns;
pub(crate) mod drain;
pub(crate) mod gate;
pub(crate) mod ospf;
mod route;
pub(crate) mod vip;

use crate::call::{Action, ActionError, AgentCall, Health, OcfCode, Result};
use crate::metadata::AgentMetadata;

/// An OCF resource agent. A new value is built from the parameters of each invocation.
pub(crate) trait ResourceAgent: Sized {
    const METADATA: &AgentMetadata;

    /// Parses the parameters, without checking anything on this node.
    fn from_parameters(call: &AgentCall) -> Result<Self>;

    async fn start(&self, call: &AgentCall) -> Result<Health>;
    async fn stop(&self, call: &AgentCall) -> Result<()>;
    async fn monitor(&self, call: &AgentCall) -> Result<Health>;

    /// Stops what has been started with other parameters than those of `call`, which may be
    /// invalid. An agent needs this if a reload can change what it sets.
    async fn stop_recorded(_: &AgentCall) -> Result<()> {
        Ok(())
    }

    /// Checks that this node can run the resource. `validate-all` calls it above check level 0.
    async fn check_prerequisites(&self, call: &AgentCall) -> Result<()>;

    /// Applies changed parameters to the running resource (`reload-agent`).
    async fn reload(&self, _: &AgentCall) -> Result<()> {
        Err(unsupported_action_error("reload-agent"))
    }

    async fn promote(&self, _: &AgentCall) -> Result<()> {
        Err(unsupported_action_error("promote"))
    }

    async fn demote(&self, _: &AgentCall) -> Result<()> {
        Err(unsupported_action_error("demote"))
    }

    /// The entry point of the background process that `start` spawns.
    async fn run_background_process(&self, _: &AgentCall, _: Action) -> Result<()> {
        Err(unsupported_action_error("that"))
    }
}

fn unsupported_action_error(action: &str) -> ActionError {
    ActionError::new(
        OcfCode::Unimplemented,
        format!("this agent has no action {action}; nothing was done"),
    )
}

/// Only `start` and `validate-all` reject unknown parameters.
pub(crate) async fn dispatch_action<A: ResourceAgent>(
    call: &AgentCall,
    action: Action,
) -> Result<Health> {
    let strict = matches!(action, Action::Start | Action::ValidateAll);
    let agent = match A::from_parameters(call).and_then(|a| {
        if strict { A::METADATA.validate_parameters(call).map(|()| a) } else { Ok(a) }
    }) {
        Ok(agent) => agent,
        Err(error) if action == Action::Stop => {
            // A start refuses these parameters too, so nothing can be running with them. A failed
            // stop would get the node fenced, which is too much for a typing error.
            A::stop_recorded(call).await?;
            eprintln!("nothing can have been started with these parameters: {error}");
            return Ok(Health::Stopped);
        }
        Err(error) => return Err(error),
    };
    match action {
        Action::Start => return agent.start(call).await,
        Action::Monitor => return agent.monitor(call).await,
        Action::Stop => agent.stop(call).await?,
        Action::Promote => agent.promote(call).await?,
        Action::Demote => agent.demote(call).await?,
        Action::ReloadAgent => agent.reload(call).await?,
        // At check level 0, parsing the parameters is the whole validation, because the manager may
        // run it on a machine that will never host the resource.
        Action::ValidateAll if call.check_level == 0 => {}
        Action::ValidateAll => agent.check_prerequisites(call).await?,
        Action::Notify => return Err(unsupported_action_error("notify")),
        Action::MetaData => {}
        Action::RunKeeper | Action::RepeatAnnouncements => {
            agent.run_background_process(call, action).await?;
        }
    }
    Ok(Health::Running)
}

/// The result of a reload on a node that has not started the resource.
fn not_started_error() -> ActionError {
    ActionError::new(OcfCode::NotRunning, "the resource is not running here; nothing was done")
}
