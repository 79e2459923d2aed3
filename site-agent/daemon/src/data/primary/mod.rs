//! The resource agent `ocf:tierce:primary`, which makes a node's copy the primary of a ticket's
//! data.
//!
//! The resource agent is the `tierce-agent` binary, invoked under the name `primary`. A start
//! promotes the node's copy, and a stop demotes it. At all other times, the node's agent daemon
//! runs the copy as a standby.
//!
//! A start needs the daemon, because the ledger must allow the promotion. A stop needs only the
//! state file that the start has written. The monitor fails if the daemon stays unreachable: only
//! the daemon can drop a lost synchronous standby, for which commits would otherwise wait for ever.

pub(crate) mod request;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_cluster::commands::CONTROL_SOCKET_ENV_VAR;
use tierce_config::Config;
use tierce_executor::lock_with_timeout;
use tierce_executor::primary_stamp::PrimaryStamp;
use tierce_sys::fs::AtomicWrite;
use tierce_ticket::data::CopyRole;
use tokio::time::timeout;

use self::request::{Ping, Promote, ReportDemoted, call_agent};
use super::driver::DataDriver;
use crate::clock;
use crate::limits::{
    AGENT_PING_TIMEOUT, AGENT_RESTART_TIMEOUT, AGENT_UNRESPONSIVE_TIMEOUT, COPY_FAST_POLL_INTERVAL,
    DEMOTE_LOCK_TIMEOUT, DRIVER_ACTION_TIMEOUT, STORE_ELECTION_TIMEOUT,
};
pub use tierce_cluster::observation::primary::{
    PRIMARY_AGENT_TYPE, count_primary_resources_by_ticket, data_copy_score_attribute,
};

const META_DATA: &str = r#"<?xml version="1.0"?>
<resource-agent name="primary" version="1.0">
<version>1.1</version>
<longdesc lang="en">
The primary of a ticket's data, at a site of Tierce's own nodes. A start promotes the copy on this
node, and a stop demotes it. The command "tierce cluster add primary" adds this resource.
</longdesc>
<shortdesc lang="en">Promotes this node's copy of a ticket's data</shortdesc>
<parameters>
<parameter name="ticket" required="1">
<longdesc lang="en">
A ticket with [ticket.data] in agent.toml. The resource must depend on it by an rsc_ticket.
</longdesc>
<shortdesc lang="en">The ticket</shortdesc>
<content type="string"/>
</parameter>
</parameters>
<actions>
<action name="start" timeout="60s"/>
<action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="2s"/>
<action name="meta-data" timeout="5s"/>
</actions>
</resource-agent>
"#;

#[derive(Debug, thiserror::Error)]
enum PrimaryError {
    #[error("cannot start the runtime: {0}")]
    Runtime(std::io::Error),
    #[error("it needs the parameter ticket, and a site of Tierce's own nodes")]
    MissingTicketOrSocket,
    #[error("only the cluster starts it, under {0}, and not as a clone")]
    NotUnderTicket(String),
    #[error("there is no action {0}")]
    UnknownAction(String),
    #[error("tierce-agent does not answer on this node; restart it")]
    AgentUnresponsive,
    #[error("{0}: {1}")]
    File(PathBuf, std::io::Error),
    #[error(transparent)]
    Agent(#[from] request::AgentCallError),
    #[error(transparent)]
    Driver(#[from] super::DriverError),
}

const OCF_ERR_GENERIC: u8 = 1;
const OCF_ERR_UNIMPLEMENTED: u8 = 3;
const OCF_ERR_CONFIGURED: u8 = 6;
const OCF_NOT_RUNNING: u8 = 7;

/// The agent's permission to promote a copy, with all that the later demotion needs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Promotion {
    pub(crate) timeline: u32,
    /// The store has a cluster of its own, which can elect another copy.
    #[serde(default)]
    pub(crate) elected: bool,
    pub(crate) driver: DataDriver,
    pub(crate) stop_budget: Duration,
    /// The time limit for a demotion while the lease is still being renewed. Otherwise
    /// `stop_budget` applies.
    pub(crate) stop_timeout: Duration,
}

/// The state files of one ticket, stored next to the node's socket.
pub(crate) struct PrimaryStateFiles {
    /// Holds the `Promotion`, from before the store is promoted until it is demoted.
    promotion_path: PathBuf,
    agent_unresponsive_timer: FileTimer,
    /// Runs while the store's own cluster seems to be electing another copy.
    election_timer: FileTimer,
    /// Exists once the monitor has found the server down, which makes the next stop unplanned.
    failure_marker: PathBuf,
    /// Locked during a demotion, and during a start of the store.
    pub(crate) lock_path: PathBuf,
}

/// A timer that outlives the process. The file holds its start time in nanoseconds since boot.
struct FileTimer(PathBuf);

impl FileTimer {
    fn elapsed_or_start(&self) -> Duration {
        let now = clock::now().as_nanos();
        let since = std::fs::read_to_string(&self.0).ok().and_then(|text| text.parse().ok());
        match since {
            Some(since) => Duration::from_nanos(now.saturating_sub(since)),
            // A timer that cannot be stored counts as expired, so that it cannot hide a fault for
            // ever.
            None if std::fs::write(&self.0, now.to_string()).is_err() => Duration::MAX,
            None => Duration::ZERO,
        }
    }

    fn reset(&self) {
        remove_if_present(&self.0);
    }
}

fn remove_if_present(path: &Path) {
    // Even the removal of a missing file waits for a frozen disk.
    if path.exists() {
        let _ = std::fs::remove_file(path);
    }
}

impl PrimaryStateFiles {
    pub(crate) fn new(socket: &Path, ticket: &str) -> Self {
        let file = |suffix| socket.with_extension(format!("{}.{suffix}", ticket.replace('/', "%")));
        // The boot id is part of the names, because the directory may survive a reboot and a
        // primary does not.
        let boot = tierce_sys::boot_id().unwrap_or_default();
        let per_boot_file = |suffix| file(format!("{boot}.{suffix}"));
        Self {
            promotion_path: per_boot_file("primary"),
            agent_unresponsive_timer: FileTimer(per_boot_file("unanswered")),
            election_timer: FileTimer(per_boot_file("election")),
            failure_marker: per_boot_file("failure"),
            lock_path: file("lock".to_owned()),
        }
    }

    /// Also true while a promotion or a demotion is in progress.
    pub(crate) fn is_promoted(&self) -> bool {
        self.promotion_path.exists()
    }

    /// Stays true after the demotion, until the next promotion.
    pub(crate) fn has_failed(&self) -> bool {
        self.failure_marker.exists()
    }

    /// A valid stamp replaces the monitor, so this also resets the monitor's timers.
    pub(crate) fn stamp(&self, driver: &DataDriver, is_primary: bool) {
        let Some(key) = &driver.registry_key else { return };
        if is_primary {
            self.election_timer.reset();
            remove_if_present(&self.failure_marker);
            self.agent_unresponsive_timer.reset();
        }
        PrimaryStamp::new(&key.owner, &key.ticket).update(is_primary);
    }

    fn read_promotion(&self) -> Result<Option<Promotion>, PrimaryError> {
        let read_error = |error| PrimaryError::File(self.promotion_path.clone(), error);
        match std::fs::read(&self.promotion_path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| read_error(e.into())),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(read_error(e)),
        }
    }
}

/// Finds a ticket whose primary runs here, and whose copy `new` removes or points to another store.
pub(crate) fn find_reconfigured_primary(
    old: &Config,
    new: &Config,
    socket: &Path,
) -> Option<String> {
    let copy = |config, name| {
        let data = Config::ticket(config, name)?.data.as_ref()?;
        Some((data.local_copy_name(config), data.data_store_identity()))
    };
    let mut changed = old.tickets.iter().filter(|t| copy(old, &t.name) != copy(new, &t.name));
    changed.find(|t| PrimaryStateFiles::new(socket, &t.name).is_promoted()).map(|t| t.name.clone())
}

/// Runs one OCF action and returns its OCF exit code.
pub fn run(action: &str) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let built = runtime.map_err(PrimaryError::Runtime);
    built.and_then(|runtime| runtime.block_on(run_action(action))).map_or_else(
        |error| {
            eprintln!("ocf-exit-reason:{error}");
            ExitCode::from(match error {
                PrimaryError::MissingTicketOrSocket | PrimaryError::NotUnderTicket(_) => {
                    OCF_ERR_CONFIGURED
                }
                PrimaryError::UnknownAction(_) => OCF_ERR_UNIMPLEMENTED,
                _ => OCF_ERR_GENERIC,
            })
        },
        ExitCode::from,
    )
}

fn non_empty_env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

async fn run_action(action: &str) -> Result<u8, PrimaryError> {
    if action == "meta-data" {
        print!("{META_DATA}");
        return Ok(0);
    }
    let (Some(socket), Some(ticket)) =
        (non_empty_env_var(CONTROL_SOCKET_ENV_VAR), non_empty_env_var("OCF_RESKEY_ticket"))
    else {
        return match action {
            "stop" => Ok(0),
            "monitor" => Ok(OCF_NOT_RUNNING),
            _ => Err(PrimaryError::MissingTicketOrSocket),
        };
    };
    let socket = Path::new(&socket);
    let files = PrimaryStateFiles::new(socket, &ticket);
    let time_limit =
        non_empty_env_var("OCF_RESKEY_CRM_meta_timeout").and_then(|ms| ms.parse().ok());
    let time_limit = time_limit.map_or(DRIVER_ACTION_TIMEOUT, Duration::from_millis);
    match action {
        "monitor" if !check_primary_or_electing(&files, time_limit).await? => Ok(OCF_NOT_RUNNING),
        "monitor" => require_responsive_agent(socket, &files).await.map(|()| 0),
        "stop" => stop_primary(socket, &ticket, &files, time_limit).await.map(|()| 0),
        "start" => {
            // Only the cluster sets the term, and only for what it starts under the ticket.
            let is_under_ticket = non_empty_env_var("TIERCE_TICKET").as_ref() == Some(&ticket);
            let is_not_clone = non_empty_env_var("OCF_RESKEY_CRM_meta_clone_max").is_none();
            let Some(term) =
                non_empty_env_var("TIERCE_TERM").filter(|_| is_under_ticket && is_not_clone)
            else {
                return Err(PrimaryError::NotUnderTicket(ticket));
            };
            start_primary(socket, &ticket, &term, &files, time_limit).await.map(|()| 0)
        }
        _ => Err(PrimaryError::UnknownAction(action.to_owned())),
    }
}

/// Returns true only if this resource agent promoted the copy. A copy that was promoted by hand
/// does not count, and the node's agent demotes it (D3).
async fn is_running_as_primary(
    files: &PrimaryStateFiles,
    time_limit: Duration,
) -> Result<bool, PrimaryError> {
    let Some(promotion) = files.read_promotion()? else { return Ok(false) };
    Ok(promotion.driver.observe_store(time_limit).await?.role == CopyRole::Primary)
}

/// Returns true if the store is the primary, or its own cluster may be electing another copy. An
/// election stops the primary, but is no failure: the site's cluster moves the resource when the
/// new leader has published its rank.
async fn check_primary_or_electing(
    files: &PrimaryStateFiles,
    time_limit: Duration,
) -> Result<bool, PrimaryError> {
    let Some(promotion) = files.read_promotion()? else { return Ok(false) };
    let observation = promotion.driver.monitor_store(time_limit).await;
    match observation.map(|observation| (observation.role, observation.elected)) {
        Ok((CopyRole::Primary, _)) => {
            files.election_timer.reset();
            remove_if_present(&files.failure_marker);
            promotion.driver.rearm_egress_rule(time_limit).await;
            Ok(true)
        }
        Ok((CopyRole::Unknown, _)) => Ok(true),
        Ok((CopyRole::Standby, Some(true))) => Ok(false),
        _ if promotion.elected
            && files.election_timer.elapsed_or_start() < STORE_ELECTION_TIMEOUT =>
        {
            Ok(true)
        }
        other => {
            // A frozen disk must not delay the result, so only a server that is down leaves a mark.
            if matches!(other, Ok((CopyRole::Stopped | CopyRole::Starting, _)))
                && !files.has_failed()
            {
                let _ = std::fs::write(&files.failure_marker, "");
            }
            Ok(other.map(|_| false)?)
        }
    }
}

async fn ping_agent(socket: &Path, files: &PrimaryStateFiles, time_limit: Duration) -> bool {
    let responded = matches!(timeout(time_limit, call_agent(socket, Ping)).await, Ok(Ok(_)));
    if responded {
        files.agent_unresponsive_timer.reset();
    }
    responded
}

/// Fails once the node's agent has been silent for `AGENT_UNRESPONSIVE_TIMEOUT`, measured across
/// monitor runs. Each run waits only briefly, because a stop may be queued behind it.
async fn require_responsive_agent(
    socket: &Path,
    files: &PrimaryStateFiles,
) -> Result<(), PrimaryError> {
    let responded = ping_agent(socket, files, AGENT_PING_TIMEOUT).await;
    if responded || files.agent_unresponsive_timer.elapsed_or_start() < AGENT_UNRESPONSIVE_TIMEOUT {
        Ok(())
    } else {
        Err(PrimaryError::AgentUnresponsive)
    }
}

async fn start_primary(
    socket: &Path,
    ticket: &str,
    term: &str,
    files: &PrimaryStateFiles,
    time_limit: Duration,
) -> Result<(), PrimaryError> {
    if is_running_as_primary(files, time_limit).await? {
        return Ok(());
    }
    if !ping_agent(socket, files, AGENT_RESTART_TIMEOUT).await {
        return Err(PrimaryError::AgentUnresponsive);
    }
    let (promotion, _permit) = call_agent(socket, Promote(ticket.to_owned())).await?;
    files.election_timer.reset();
    remove_if_present(&files.failure_marker);
    let write_error = |error| PrimaryError::File(files.promotion_path.clone(), error);
    let text = serde_json::to_vec(&promotion).map_err(|e| write_error(e.into()))?;
    let written = AtomicWrite::durable().write(&files.promotion_path, &text);
    written.map_err(write_error)?;
    let driver = promotion.driver.with_env([("TIERCE_TERM".to_owned(), term.to_owned())].into());
    driver.promote(promotion.timeline, time_limit).await?;
    Ok(())
}

async fn stop_primary(
    socket: &Path,
    ticket: &str,
    files: &PrimaryStateFiles,
    time_limit: Duration,
) -> Result<(), PrimaryError> {
    let Some(promotion) = files.read_promotion()? else { return Ok(()) };
    let lock =
        lock_with_timeout(&files.lock_path, DEMOTE_LOCK_TIMEOUT.min(promotion.stop_budget / 4))
            .await;
    let Promotion { driver, stop_budget, stop_timeout, .. } = promotion;
    let has_lease = driver
        .containment_replica()
        .is_some_and(|r| r.load_enrollment().is_some() && !r.is_muted());
    // Give the driver less time than the stop operation has, so that it can still kill the server.
    // A stop that times out gets the node fenced.
    let time_limit =
        if has_lease { stop_timeout.min(time_limit * 9 / 10) } else { stop_budget.min(time_limit) };
    match driver.demote(time_limit, stop_budget).await {
        // The fencing that follows a failed stop would kill the server too, and much else.
        Err(_) if has_lease => driver.force_demotion(time_limit / 20).await?,
        result => result?,
    }
    let _ = std::fs::remove_file(&files.promotion_path); // the guard may have removed it already
    drop(lock);
    // Have the agent report the final position at once, because the next primary waits for it.
    let _ = timeout(COPY_FAST_POLL_INTERVAL, call_agent(socket, ReportDemoted(ticket.to_owned())))
        .await;
    Ok(())
}
