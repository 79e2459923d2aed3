//! The resource agent `ocf:tierce:primary`: the primary of a ticket's data on a node of a site.
//!
//! It is this program under the name `primary`. A start promotes the node's copy, and a stop
//! demotes it. The node's agent runs the copy as a standby at all other times.
//!
//! A start needs that agent, because the ledger must allow the promotion. A stop needs nobody: the
//! start has left all that it needs in a file. The monitor fails if the agent stays away, because
//! commits would wait for ever for a standby that is lost.

pub(crate) mod request;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_cluster::commands::SOCKET;
use tierce_config::Config;
use tierce_executor::turn;
use tierce_sys::fs::AtomicWrite;
use tierce_ticket::data::CopyRole;
use tokio::time::timeout;

use self::request::{Ping, Promote, ReportDemoted, call_agent};
use super::driver::Driver;
use crate::clock;
use crate::limits::{
    AGENT_AWAY, AGENT_PING, AGENT_RETURNS, COPY_ACTION, COPY_POLL_SOON, DEMOTE_WAIT, STORE_ELECTS,
};
pub use tierce_cluster::observation::primary::{NAME, attribute, resources};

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

/// Why an action of the resource agent has failed.
#[derive(Debug, thiserror::Error)]
enum PrimaryError {
    #[error("no runtime: {0}")]
    Runtime(std::io::Error),
    #[error("it needs the parameter ticket, and a site of Tierce's own nodes")]
    NoTicket,
    #[error("only the cluster starts it, under {0}, and not as a clone")]
    NotUnderTicket(String),
    #[error("there is no action {0}")]
    UnknownAction(String),
    #[error("tierce-agent does not answer on this node; restart it")]
    NoAgent,
    #[error("{0}: {1}")]
    File(PathBuf, std::io::Error),
    #[error(transparent)]
    Agent(#[from] request::AgentError),
    #[error(transparent)]
    Driver(#[from] super::DriverError),
}

/// The exit codes of OCF.
const FAILED: u8 = 1;
const UNIMPLEMENTED: u8 = 3;
const NOT_CONFIGURED: u8 = 6;
const NOT_RUNNING: u8 = 7;

/// The agent's leave to promote a copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Promotion {
    pub(crate) timeline: u32,
    /// The store has a cluster of its own, which can elect another copy.
    #[serde(default)]
    pub(crate) elected: bool,
    pub(crate) driver: Driver,
    pub(crate) stop_budget: Duration,
    /// The time for a demotion while the lease is renewed.
    pub(crate) stop_timeout: Duration,
}

/// The files of one ticket. They lie beside the node's socket.
pub(crate) struct Files {
    /// The [`Promotion`], from before it begins until the copy is demoted.
    promotion: PathBuf,
    /// Since when the agent has not answered the monitor.
    unanswered: Since,
    /// Since when the store's own cluster seems to elect another copy.
    election: Since,
    /// It is locked during a demotion, and during a start of the store.
    pub(crate) lock: PathBuf,
}

/// A file that says since when a condition holds, in nanoseconds since the boot.
struct Since(PathBuf);

impl Since {
    /// How long the condition has held. The first call begins the count.
    fn elapsed(&self) -> Duration {
        let now = clock::now().as_nanos();
        let since = std::fs::read_to_string(&self.0).ok().and_then(|text| text.parse().ok());
        match since {
            Some(since) => Duration::from_nanos(now.saturating_sub(since)),
            // A count that cannot be kept must not excuse a fault for ever.
            None if std::fs::write(&self.0, now.to_string()).is_err() => Duration::MAX,
            None => Duration::ZERO,
        }
    }

    fn end(&self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Files {
    pub(crate) fn of(socket: &Path, ticket: &str) -> Self {
        let file = |end| socket.with_extension(format!("{}.{end}", ticket.replace('/', "%")));
        // No primary survives a reboot, but the folder may.
        let boot = tierce_sys::boot_id().unwrap_or_default();
        let of_boot = |end| file(format!("{boot}.{end}"));
        Self {
            promotion: of_boot("primary"),
            unanswered: Since(of_boot("unanswered")),
            election: Since(of_boot("election")),
            lock: file("lock".to_owned()),
        }
    }

    /// Whether the cluster runs the primary on this node.
    pub(crate) fn is_promoted(&self) -> bool {
        self.promotion.exists()
    }

    fn read(&self) -> Result<Option<Promotion>, PrimaryError> {
        let unreadable = |error| PrimaryError::File(self.promotion.clone(), error);
        match std::fs::read(&self.promotion) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| unreadable(e.into())),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(unreadable(e)),
        }
    }
}

/// A ticket whose primary runs here, and whose copy the `new` file removes or makes another store.
pub(crate) fn changed_primary(old: &Config, new: &Config, socket: &Path) -> Option<String> {
    let copy = |c, name| {
        let data = Config::ticket(c, name)?.data.as_ref()?;
        Some((data.own_copy(c), data.store()))
    };
    let mut changed = old.tickets.iter().filter(|t| copy(old, &t.name) != copy(new, &t.name));
    changed.find(|t| Files::of(socket, &t.name).is_promoted()).map(|t| t.name.clone())
}

/// Carries out one action of OCF.
pub fn run(action: &str) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(PrimaryError::Runtime);
    done.and_then(|runtime| runtime.block_on(act(action))).map_or_else(
        |why| {
            eprintln!("ocf-exit-reason:{why}");
            ExitCode::from(match why {
                PrimaryError::NoTicket | PrimaryError::NotUnderTicket(_) => NOT_CONFIGURED,
                PrimaryError::UnknownAction(_) => UNIMPLEMENTED,
                _ => FAILED,
            })
        },
        ExitCode::from,
    )
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

async fn act(action: &str) -> Result<u8, PrimaryError> {
    if action == "meta-data" {
        print!("{META_DATA}");
        return Ok(0);
    }
    let (Some(socket), Some(ticket)) = (variable(SOCKET), variable("OCF_RESKEY_ticket")) else {
        return match action {
            "stop" => Ok(0),
            "monitor" => Ok(NOT_RUNNING),
            _ => Err(PrimaryError::NoTicket),
        };
    };
    let socket = Path::new(&socket);
    let files = Files::of(socket, &ticket);
    let time = variable("OCF_RESKEY_CRM_meta_timeout").and_then(|ms| ms.parse().ok());
    let time = time.map_or(COPY_ACTION, Duration::from_millis);
    match action {
        "monitor" if !is_well(&files, time).await? => Ok(NOT_RUNNING),
        "monitor" => check_agent(socket, &files).await.map(|()| 0),
        "stop" => stop(socket, &ticket, &files, time).await.map(|()| 0),
        "start" => {
            // Only the cluster sets the term, and only for what it starts under the ticket.
            let is_tied = variable("TIERCE_TICKET").as_ref() == Some(&ticket);
            let is_alone = variable("OCF_RESKEY_CRM_meta_clone_max").is_none();
            let Some(term) = variable("TIERCE_TERM").filter(|_| is_tied && is_alone) else {
                return Err(PrimaryError::NotUnderTicket(ticket));
            };
            start(socket, &ticket, &term, &files, time).await.map(|()| 0)
        }
        _ => Err(PrimaryError::UnknownAction(action.to_owned())),
    }
}

/// A copy that somebody has promoted by hand does not count. The node's agent demotes it (D3).
async fn runs(files: &Files, time: Duration) -> Result<bool, PrimaryError> {
    let Some(promotion) = files.read()? else { return Ok(false) };
    Ok(promotion.driver.position(time).await?.role == CopyRole::Primary)
}

/// The store's own cluster stops the primary before it elects another copy. That is no failure:
/// the site's cluster moves the resource when the new leader has published its rank.
async fn is_well(files: &Files, time: Duration) -> Result<bool, PrimaryError> {
    let Some(promotion) = files.read()? else { return Ok(false) };
    let seen = promotion.driver.position(time).await;
    match seen.map(|seen| (seen.role, seen.elected)) {
        Ok((CopyRole::Primary, _)) => {
            files.election.end();
            promotion.driver.rearm(time).await;
            Ok(true)
        }
        Ok((CopyRole::Standby, Some(true))) => Ok(false),
        _ if promotion.elected && files.election.elapsed() < STORE_ELECTS => Ok(true),
        other => Ok(other.map(|_| false)?),
    }
}

async fn ping(socket: &Path, files: &Files, time: Duration) -> bool {
    let answers = matches!(timeout(time, call_agent(socket, Ping)).await, Ok(Ok(_)));
    if answers {
        files.unanswered.end();
    }
    answers
}

/// One monitor waits only briefly, because a stop may be waiting for it.
async fn check_agent(socket: &Path, files: &Files) -> Result<(), PrimaryError> {
    let answers = ping(socket, files, AGENT_PING).await;
    if answers || files.unanswered.elapsed() < AGENT_AWAY {
        Ok(())
    } else {
        Err(PrimaryError::NoAgent)
    }
}

async fn start(
    socket: &Path,
    ticket: &str,
    term: &str,
    files: &Files,
    time: Duration,
) -> Result<(), PrimaryError> {
    if runs(files, time).await? {
        return Ok(());
    }
    if !ping(socket, files, AGENT_RETURNS).await {
        return Err(PrimaryError::NoAgent);
    }
    let (promotion, _permit) = call_agent(socket, Promote(ticket.to_owned())).await?;
    files.election.end();
    let unwritten = |error| PrimaryError::File(files.promotion.clone(), error);
    let text = serde_json::to_vec(&promotion).map_err(|e| unwritten(e.into()))?;
    let written = AtomicWrite::durable().write(&files.promotion, &text);
    written.map_err(unwritten)?;
    let driver = promotion.driver.with([("TIERCE_TERM".to_owned(), term.to_owned())].into());
    driver.promote(promotion.timeline, time).await?;
    Ok(())
}

async fn stop(
    socket: &Path,
    ticket: &str,
    files: &Files,
    time: Duration,
) -> Result<(), PrimaryError> {
    let Some(promotion) = files.read()? else { return Ok(()) };
    let lock = turn(&files.lock, DEMOTE_WAIT.min(promotion.stop_budget / 4)).await;
    let Promotion { driver, stop_budget, stop_timeout, .. } = promotion;
    let has_lease = driver.replica().is_some_and(|r| r.member().is_some() && !r.is_muted());
    // The driver's last measure must come before the operation's timeout, which fences the node.
    let time = if has_lease { stop_timeout.min(time * 9 / 10) } else { stop_budget.min(time) };
    driver.demote(time, stop_budget).await?;
    let _ = std::fs::remove_file(&files.promotion); // the guard's stop may have come first
    drop(lock);
    // The next primary waits for the final position.
    let _ = timeout(COPY_POLL_SOON, call_agent(socket, ReportDemoted(ticket.to_owned()))).await;
    Ok(())
}
