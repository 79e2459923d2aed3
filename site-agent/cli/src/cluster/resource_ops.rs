//! Restarts or moves a resource, and waits for the result.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use tierce_cluster::commands::{CibEdit, submit_edit};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_scheduler::{ResourceExplanation, schedule, strip_instance_number};

use crate::codes;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::{self, refused_request_failure, run_pacemaker_command};

/// The meta attribute that sets a resource's desired state, such as `Stopped`.
pub(super) const TARGET_ROLE_ATTRIBUTE: &str = "target-role";
pub(crate) const CIB_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Moves a resource, and returns the command that ends its preference for the node.
pub(super) fn move_resource(
    socket: &Path,
    id: &str,
    to: &str,
    timeout: Duration,
) -> Result<String, Failure> {
    submit_edit(socket, CibEdit::PreferNode(id, Some(to)))
        .map_err(|reason| refused_request_failure(&reason))?;
    let runs_on_target = |primitive: &ResourceExplanation| {
        primitive.active_on.iter().any(|node| node == to) && primitive.role != "Unpromoted"
    };
    let undo = Remedy::from(Tierce::ClusterClearMove(&id));
    if wait_until_settled(socket, id, timeout, |primitives| primitives.iter().any(runs_on_target))?
    {
        return Ok(undo.into());
    }
    Err(state_not_reached_failure(
        id,
        &format!("does not run on {to}"),
        "it moves as soon as it can",
        &undo,
    ))
}

/// Refuses a resource that the CIB lacks, or that the cluster would neither start nor stop.
pub(crate) fn require_managed_resource(socket: &Path, id: &str) -> Result<(), Failure> {
    let refuse = |code, message: String, next| {
        Err(Failure::new(code, message, "nothing was changed", Tierce::Cluster, next))
    };
    let primitives = fetch_resource_activity(socket, id)?.primitives;
    if primitives.is_empty() {
        let next = remedy!("for the names: {}", Tierce::CibShowResources);
        refuse(codes::NOT_FOUND, format!("this site has no resource {id}"), next)
    } else if primitives.iter().all(|primitive| !primitive.managed) {
        let message =
            format!("{id} is in maintenance or unmanaged, or the site has no fence device");
        refuse(
            codes::INVALID_STATE,
            message,
            remedy!("the cluster neither starts nor stops it until that is fixed"),
        )
    } else {
        Ok(())
    }
}

fn run_crm_resource(socket: &Path, id: &str, args: &[&str]) -> Result<String, Failure> {
    run_pacemaker_command(socket, "crm_resource", &[&["-r", id], args].concat())
}

/// Returns whether the resource has stopped in time. It has its old target role again either way.
fn disable_until_stopped(socket: &Path, id: &str, timeout: Duration) -> Result<bool, Failure> {
    let set_role = |role: &str| {
        run_crm_resource(socket, id, &["--meta", "-p", TARGET_ROLE_ATTRIBUTE, "-v", role])
    };
    let role = run_crm_resource(socket, id, &["--meta", "-g", TARGET_ROLE_ATTRIBUTE]).ok();
    set_role("Stopped")?;
    let stopped = wait_until_settled(socket, id, timeout, |primitives| {
        count_active_primitives(primitives) == 0
    });
    match role {
        Some(role) => set_role(role.trim())?,
        None => run_crm_resource(socket, id, &["--meta", "-d", TARGET_ROLE_ATTRIBUTE])?,
    };
    stopped
}

pub(crate) fn restart_resource(socket: &Path, id: &str, timeout: Duration) -> Result<(), Failure> {
    let active_before = count_active_or_fail(socket, id)?;
    eprintln!("{} stops; Ctrl-C takes effect once it is enabled again", escape_controls(id));
    // A dropped SSH session must not leave the resource disabled.
    let signals = SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM]);
    signals.thread_block().expect("the signal set is valid");
    let stopped = disable_until_stopped(socket, id, timeout);
    signals.thread_unblock().expect("the signal set is valid");
    let message = if !stopped? {
        "has not stopped"
    } else if !wait_until_settled(socket, id, timeout, |primitives| {
        count_active_primitives(primitives) >= active_before
    })? {
        "has not started again"
    } else {
        return Ok(());
    };
    Err(state_not_reached_failure(
        id,
        message,
        "it is enabled, as before",
        &remedy!("remove the cause, then {}", Tierce::ClusterCleanupAll),
    ))
}

fn state_not_reached_failure(id: &str, message: &str, effect: &str, next: &Remedy) -> Failure {
    Failure::new(
        codes::ERROR,
        escape_controls(&format!("{id} {message}")),
        effect,
        Tierce::Cluster,
        remedy!("{}", escape_controls(next)),
    )
}

fn count_active_primitives(primitives: &[ResourceExplanation]) -> usize {
    primitives.iter().filter(|primitive| !primitive.active_on.is_empty()).count()
}

/// Returns the number of active instances or members of the resource, and fails if there is none.
pub(super) fn count_active_or_fail(socket: &Path, id: &str) -> Result<usize, Failure> {
    match count_active_primitives(&fetch_resource_activity(socket, id)?.primitives) {
        0 => Err(refused_request_failure(&format!("no resource {id} runs at this site"))),
        primitives => Ok(primitives),
    }
}

/// Waits until no operation is pending for the resource. Returns false on timeout, or if the final
/// state fails `is_desired`.
fn wait_until_settled(
    socket: &Path,
    id: &str,
    timeout: Duration,
    is_desired: impl Fn(&[ResourceExplanation]) -> bool,
) -> Result<bool, Failure> {
    let started = Instant::now();
    loop {
        let ResourceActivity { primitives, has_pending_operations: busy } =
            fetch_resource_activity(socket, id)?;
        if !busy || started.elapsed() >= timeout {
            return Ok(!busy && is_desired(&primitives));
        }
        std::thread::sleep(CIB_POLL_INTERVAL);
    }
}

struct ResourceActivity {
    /// The resource itself, or its instances or members. Empty for an unknown id.
    primitives: Vec<ResourceExplanation>,
    /// Covers both running operations and those that the scheduler would start next.
    has_pending_operations: bool,
}

fn fetch_resource_activity(socket: &Path, id: &str) -> Result<ResourceActivity, Failure> {
    let mut doc = node::fetch_cib(socket)?;
    let pending = doc.root().descendants().filter(|op| op.attr("op-status") == Some("-1"));
    let mut busy: Vec<String> =
        pending.filter_map(|op| Some(op.parent()?.id()?.to_owned())).collect();
    let plan = schedule(&mut doc, crate::simulate::current_local_time()?)
        .map_err(|e| refused_request_failure(&e.to_string()))?;
    busy.extend(plan.jobs().into_iter().filter_map(|job| job.resource));
    let primitives = plan.primitive_ids(id);
    let busy = primitives.iter().any(|primitive| {
        busy.iter().any(|rsc| strip_instance_number(rsc) == strip_instance_number(primitive))
    });
    let primitives = primitives.iter().filter_map(|primitive| plan.explain(primitive)).collect();
    Ok(ResourceActivity { primitives, has_pending_operations: busy })
}
