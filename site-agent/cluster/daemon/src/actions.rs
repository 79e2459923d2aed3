//! Operations through the executor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tierce_cib::canonical::parameters_digest;
use tierce_coordinator::Held;
use tierce_executor::{Action, Context, Executor, Outcome, Reload, ResourceSpec, Status};
use tierce_scheduler::history::Ended;
use tierce_scheduler::{Ending, Operation, Task};
use tokio::time::sleep;

use crate::error::SiteError;
use crate::limits::SHORTEST_INTERVAL;
use crate::settings::File;

/// The feature set reported to resource agents. They use it to know which options the commands
/// have.
const FEATURES: &str = "3.19.0";

/// How agents are run on this node.
#[derive(Clone)]
pub(crate) struct Agents {
    pub(crate) executor: Executor,
    /// What they are told besides: where the cluster's commands are.
    pub(crate) env: Arc<BTreeMap<String, String>>,
    /// The timed tickets that cover the operation.
    tickets: Vec<String>,
}

impl Agents {
    /// Creates the commands that resource agents call, and tells the agents where they are. Only
    /// the node's own process may call this, because the commands are links to the calling program.
    pub(crate) fn new(file: &File) -> Result<Self, SiteError> {
        let folder = file.folder.join("commands");
        let made = crate::commands::link(&folder);
        made.map_err(|source| SiteError::Commands { folder, source })?;
        Self::resume(file, Duration::MAX)
    }

    /// Takes over from the node's process, whose actions may continue for `patience`.
    pub(crate) fn resume(file: &File, patience: Duration) -> Result<Self, SiteError> {
        Self::with(file, |settings| Executor::resume(settings, patience))
    }

    /// The same beside the node, whose commands are there.
    pub(crate) fn beside(file: &File) -> Result<Self, SiteError> {
        Self::with(file, Executor::new)
    }

    fn with(
        file: &File,
        executor: impl FnOnce(tierce_executor::Settings) -> tierce_executor::Result<Executor>,
    ) -> Result<Self, SiteError> {
        let mut settings = tierce_executor::Settings::new(&file.node);
        settings.owner = file.folder.display().to_string();
        settings.max_parallel = crate::limits::PARALLEL;
        if let Some(root) = &file.ocf_root {
            settings.ocf_root.clone_from(root);
        }
        let folder = file.folder.join("commands").display().to_string();
        settings.path = format!("{folder}:{}", settings.path);
        let env = [
            ("HA_SBIN_DIR", folder),
            (crate::commands::SOCKET, file.control.display().to_string()),
            ("OCF_RESKEY_crm_feature_set", FEATURES.to_owned()),
        ];
        let env = env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(Self { executor: executor(settings)?, env: Arc::new(env), tickets: Vec::new() })
    }
}

/// Runs an action once, as this file's node would, so that an operator can see what an agent does.
/// The node is not told.
pub async fn attempt(
    file: &File,
    spec: &ResourceSpec,
    action: Action,
    mut context: Context,
) -> Result<Outcome, SiteError> {
    let agents = Agents::beside(file)?;
    context.env.extend(agents.env.iter().map(|(name, value)| (name.clone(), value.clone())));
    Ok(agents.executor.run(spec, action, &context).await)
}

impl Agents {
    /// The same for what begins under a ticket: it is told which, and the term (R18).
    pub(crate) fn under(&self, held: &[Held]) -> Self {
        let mut agents = self.clone();
        agents.tickets = held.iter().map(|held| held.ticket.clone()).collect();
        if let Some(held) = held.first() {
            let env = Arc::make_mut(&mut agents.env);
            env.insert("TIERCE_TICKET".to_owned(), held.ticket.clone());
            env.insert("TIERCE_TERM".to_owned(), held.term.to_string());
        }
        agents
    }
}

/// Runs an operation once.
pub(crate) async fn run(agents: &Agents, operation: &Operation) -> Ending {
    let (spec, action, context) = match described(operation, agents) {
        Ok(described) => described,
        // A resource that has run may still be running, even if its agent is now misconfigured.
        Err(why) if agents.executor.has_run(&operation.record.rsc) => {
            return ending(1, Some(Ended::Failed), why.to_string(), Duration::ZERO);
        }
        Err(why) => return ending(5, Some(Ended::NotInstalled), why.to_string(), Duration::ZERO),
    };
    let executor = &agents.executor;
    // Asked along with the probe, so that no start waits for it.
    let about = async {
        let asked = context.probe || matches!(action, Action::Start | Action::Reload);
        if asked { executor.described(&spec).await } else { None }
    };
    let (outcome, about) = if action == Action::Reload {
        let about = about.await;
        let action = about.as_ref().and_then(|a| a.reload()).map_or(action, |r| r.action);
        (executor.run(&spec, action, &context).await, about)
    } else {
        tokio::join!(executor.run(&spec, action, &context), about)
    };
    let reload = about.as_ref().filter(|_| !context.probe).and_then(|about| about.reload());
    let noted = reload.map(|reload| takes_a_restart(operation, &reload)).unwrap_or_default();
    // Nobody else cancels than who has to release a ticket.
    Ending { noted, blameless: outcome.cancelled, ..told(&outcome) }
}

/// The history has a second digest, of the parameters whose change needs a restart. The other
/// parameters can then change while the resource runs.
fn takes_a_restart(operation: &Operation, reload: &Reload<'_>) -> Vec<(String, String)> {
    let parameters =
        operation.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let restart = parameters.filter(|(name, _)| reload.restart.contains(name));
    // With a blank at both ends, as its readers look for it.
    let names = reload.restart.iter().fold(" ".to_owned(), |names, name| names + name + " ");
    vec![
        ("op-force-restart".to_owned(), names),
        ("op-restart-digest".to_owned(), parameters_digest(restart)),
    ]
}

/// Repeats a recurring operation, and returns when its result changes.
pub(crate) async fn watch(agents: Agents, operation: Arc<Operation>, mut last: i32) -> Ending {
    let interval = Duration::from_millis(operation.record.interval).max(SHORTEST_INTERVAL);
    loop {
        sleep(interval).await;
        let ending = run(&agents, &operation).await;
        if ending.rc != last || ending.ended.is_some() {
            return ending;
        }
        last = ending.rc;
    }
}

/// The full name of an operation's resource agent.
pub(crate) fn agent_name(Operation { record, .. }: &Operation) -> String {
    match record.provider.as_str() {
        "" => format!("{}:{}", record.class, record.agent),
        provider => format!("{}:{provider}:{}", record.class, record.agent),
    }
}

#[derive(Debug, thiserror::Error)]
enum InvalidOperation {
    #[error("{0} is no action that an agent knows")]
    Action(Task),
    #[error(transparent)]
    Resource(#[from] tierce_executor::Error),
}

fn described(
    operation: &Operation,
    agents: &Agents,
) -> Result<(ResourceSpec, Action, Context), InvalidOperation> {
    let record = &operation.record;
    let agent = agent_name(operation);
    let action = match record.task {
        _ if operation.reload => Action::Reload,
        Task::Start => Action::Start,
        Task::Stop => Action::Stop,
        Task::Monitor => Action::Monitor,
        Task::Promote => Action::Promote,
        Task::Demote => Action::Demote,
        Task::Notify => Action::Notify,
        Task::MigrateTo => Action::MigrateTo,
        Task::MigrateFrom => Action::MigrateFrom,
        other => return Err(InvalidOperation::Action(other)),
    };
    let mut spec = ResourceSpec::new(&record.rsc, &agent)?;
    spec.contained = operation.contained;
    spec.params = operation.parameters.iter().cloned().collect();
    let level = spec.params.remove("OCF_CHECK_LEVEL").and_then(|level| level.parse().ok());
    let context = Context {
        env: (*agents.env).clone(),
        tickets: agents.tickets.clone(),
        check_level: level,
        probe: action == Action::Monitor && record.interval == 0,
        timeout: Some(Duration::from_millis(operation.timeout)),
        by_hand: false,
    };
    Ok((spec, action, context))
}

fn told(outcome: &Outcome) -> Ending {
    let ended = match outcome.status {
        _ if outcome.timed_out => Some(Ended::TimedOut),
        _ if outcome.cancelled => Some(Ended::Failed),
        Status::NotInstalled => Some(Ended::NotInstalled),
        _ => None,
    };
    let rc = match (ended, outcome.status) {
        (Some(Ended::TimedOut | Ended::Failed), _) => 1,
        (_, status) => status.code(),
    };
    ending(rc, ended, outcome.exit_reason(), outcome.duration)
}

pub(crate) fn ending(rc: i32, ended: Option<Ended>, reason: String, took: Duration) -> Ending {
    let now = Timestamp::now().as_second();
    let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
    Ending { rc, ended, reason, took, now, noted: Vec::new(), blameless: false }
}
