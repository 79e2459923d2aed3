//! Reads and sets the standbys that commits wait for (D6).

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_driver_api::{Context as _, Error, Result};
use tierce_ticket::data::StandbyName;
use tokio::time::{Instant, timeout_at};

use crate::observe::ServerStatus;
use crate::server::LocalServer;
use crate::session::{Session, SessionKind};

/// Short, because the removal of a lost standby may be waiting.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(2);

pub fn format_names(standbys: &BTreeSet<StandbyName>) -> String {
    if standbys.is_empty() {
        return String::new();
    }
    let names: Vec<_> = standbys.iter().map(|name| format!("\"{name}\"")).collect();
    format!("FIRST {} ({})", names.len(), names.join(", "))
}

/// A value that Tierce would not write, such as a quorum, guarantees nothing. It gets a name that
/// no copy has, so that the agent replaces it.
pub(crate) fn parse_names(setting: &str) -> BTreeSet<StandbyName> {
    let names = setting.split('"').skip(1).step_by(2).flat_map(str::parse).collect();
    if format_names(&names) == setting {
        names
    } else {
        "set-by-hand".parse().into_iter().collect()
    }
}

/// Turns `synchronous_commit` on for each subscription of a primary that has it off.
///
/// # Errors
///
/// Fails if a subscription is locked, or if its database admits no connection.
pub async fn synchronize_subscriptions(server: &LocalServer, session: &Session) -> Result<()> {
    let subscriptions = ServerStatus::query(session).await?.async_subscriptions;
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    for (database, name) in &subscriptions {
        let alter = async {
            let writer =
                Session::connect_to_database(server, SessionKind::Ordinary, database).await?;
            // The database's owner can preset a role. The log tells the DBA about the change.
            writer.execute("set role none; set log_statement = ddl").await?;
            // The standby may be lost. It counts again only when it has this commit (D6).
            let sql = format!(
                "begin read write; set synchronous_commit = local; set lock_timeout = 500;
                 alter subscription {name} set (synchronous_commit = on); commit"
            );
            writer.execute(&sql).await?;
            Ok::<(), Error>(())
        };
        timeout_at(deadline, alter).await.context("no answer").flatten().with_context(|| {
            format!(
                "run `ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)` in the database \
                 {database}, and remove what blocks it"
            )
        })?;
    }
    Ok(())
}

/// Makes each later commit wait for all of `standbys`.
///
/// # Errors
///
/// Fails if the setting cannot be written, or if the server takes no further connection.
pub async fn synchronize(
    server: &LocalServer,
    session: &Session,
    standbys: &BTreeSet<StandbyName>,
) -> Result<()> {
    if !standbys.is_empty() {
        // A full `/run` must not keep commits waiting for a lost standby.
        let _ = crate::fallback::write(server, true).await; // `reconcile` reports a failure
    }
    crate::conf_errors::repair(server, session).await;
    session.set_system("synchronous_standby_names", &format_names(standbys)).await?;
    if standbys.is_empty() || session.query_bool("pg_is_in_recovery()").await? {
        return Ok(());
    }
    // The checkpointer applies the setting some time later. A commit that waits proves that it has.
    let probe = server.connect().await?;
    probe.execute("set synchronous_commit = on; set application_name = 'tierce-probe'").await?;
    let commit_repeatedly = async {
        loop {
            let commit = probe.execute("select pg_logical_emit_message(true, 'tierce', '')");
            if let Err(error) = commit.await {
                break error;
            }
        }
    };
    let probes = "from pg_stat_activity where application_name = 'tierce-probe'";
    let is_waiting = format!("exists (select {probes} and wait_event = 'SyncRep')");
    tokio::select! {
        error = commit_repeatedly => return Err(error),
        result = session.wait_until(&is_waiting) => result?,
    }
    session.execute(&format!("select pg_terminate_backend(pid) {probes}")).await
}
