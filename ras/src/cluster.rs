//! Talks to the cluster manager: whether a ticket is granted here, its term, and promotion scores.
//!
//! It uses the commands that every Pacemaker has, and links no cluster library. So the same program
//! works with any version, and also without a cluster.

use std::io::ErrorKind;
use std::process::{Command, Output};

use tierce_sys::process::ProgramRunner;
use tokio::time::Instant;

use crate::call::{ActionError, AgentCall, OcfCode, Result};

/// The exit code of `crm_ticket` if the ticket or its attribute does not exist.
const CRM_EX_NOSUCH: i32 = 105;

/// The `term` parameter takes precedence over the ticket's `term` attribute in the CIB.
pub(crate) async fn resolve_term(call: &AgentCall) -> Result<Option<u64>> {
    const EXPECTED_NUMBER: &str = "a whole number";
    if let Some(term) = call.optional_param("term", EXPECTED_NUMBER)? {
        return Ok(Some(term));
    }
    let Some(ticket) = call.raw_param("ticket") else { return Ok(None) };
    let Some(text) = query_ticket_attribute(call, ticket, "term").await? else { return Ok(None) };
    let term = text.parse().map_err(|_| {
        ActionError::generic(format!(
            "the term of ticket {ticket} in the CIB is {text:?}, not {EXPECTED_NUMBER}; nothing \
             was done; see who writes it (crm_ticket --ticket {ticket} --query-xml)"
        ))
    })?;
    Ok(Some(term))
}

pub(crate) async fn require_term(call: &AgentCall) -> Result<u64> {
    if let Some(term) = resolve_term(call).await? {
        return Ok(term);
    }
    let remedy = match call.raw_param("ticket") {
        Some(ticket) => format!(
            "ticket {ticket} has no attribute \"term\"; let booth or Tierce grant it, or set one \
             that grows with every grant: crm_ticket --ticket {ticket} --set-attr term \
             --attr-value N"
        ),
        None => "set ticket (its term is read from the CIB) or term".to_owned(),
    };
    Err(ActionError::not_configured(format!(
        "the term of the grant is not known; nothing was done; {remedy}"
    )))
}

pub(crate) async fn is_ticket_granted(call: &AgentCall, ticket: &str) -> Result<bool> {
    Ok(query_ticket_attribute(call, ticket, "granted").await?.as_deref() == Some("true"))
}

async fn query_ticket_attribute(
    call: &AgentCall,
    ticket: &str,
    name: &str,
) -> Result<Option<String>> {
    let args = [format!("--ticket={ticket}"), format!("--get-attr={name}")];
    let output = run_cluster_tool(call, "crm_ticket", &args).await?;
    match output.status.code() {
        Some(0) => Ok(Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())),
        Some(CRM_EX_NOSUCH) => Ok(None),
        _ => Err(ActionError::generic(format!(
            "{name} of ticket {ticket} cannot be read from the CIB: {}; check that the cluster is \
             running (crm_mon -1)",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
    }
}

/// Sets this node's promotion score if `is_eligible`, and deletes it otherwise. The cluster manager
/// promotes only instances that have a score.
pub(crate) async fn update_promotion_score(call: &AgentCall, is_eligible: bool) {
    let option = if is_eligible { "--update=10" } else { "--delete" };
    let result =
        run_cluster_tool(call, "crm_attribute", &["--promotion".to_owned(), option.to_owned()])
            .await;
    // A failure is only logged, because the route works without the score. Promotion then needs a
    // location constraint.
    match result {
        Err(error) => eprintln!("no promotion score was set: {error}"),
        Ok(output) if !output.status.success() => {
            eprintln!("no promotion score was set: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(_) => {}
    }
}

async fn run_cluster_tool(call: &AgentCall, program: &str, args: &[String]) -> Result<Output> {
    let runner = ProgramRunner::foreground(call.deadline.saturating_duration_since(Instant::now()));
    match runner.output(Command::new(program).args(args)).await {
        Ok(output) => Ok(output),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(ActionError::new(
            OcfCode::NotInstalled,
            format!(
                "{program} is not installed, but is needed to query the cluster; install \
                 pacemaker-cli-utils, or set term instead of ticket"
            ),
        )),
        Err(error) if error.kind() == ErrorKind::TimedOut => Err(ActionError::generic(format!(
            "{program} did not answer in time; check the cluster"
        ))),
        Err(error) => Err(ActionError::generic(format!("{program}: {error}"))),
    }
}
