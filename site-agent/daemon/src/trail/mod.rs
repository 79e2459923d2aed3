//! Enters the changes that operators make on this machine into the audit trail.
//!
//! A record goes into the ledger, so that each site's history has it. If the ledger does not take
//! it at once, it waits on disk. A thread delivers those records, and those of the node process,
//! through this agent's control socket. So that also works on a node that stands by.

mod describe;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::{Caller, ChangeRecord, ControlOp};
use tierce_cluster::trail::{Spool, anonymous_actor, new_record};
use tierce_config::Config;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::command::{Command, CommandOutcome};
use tierce_trace::Redactor;
use tokio::time::timeout;

pub(crate) use self::describe::{describe_request, is_recorded, requested_changes};
use crate::background_write::write_in_background;
use crate::report::redact::redact_cib_value;
use crate::shared::{AgentContext, SharedConfig};

/// A command's reply waits this long for its record.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);
const DELIVERY_INTERVAL: Duration = Duration::from_secs(1);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns true if the ledger has the record now. Does not wait for a leader.
pub(crate) async fn commit(shared: &AgentContext, mut record: ChangeRecord) -> bool {
    record.site = shared.member_name.to_string();
    record.truncate_texts();
    if shared.member.inspect(|member, _| member.leader().is_some()).await != Some(true) {
        return false;
    }
    let command = Command::RecordChange(Box::new(record.clone()));
    if let CommandOutcome::Done { .. } = shared.member.execute_command(command).await {
        return true;
    }
    // The ledger refuses a repetition.
    let is_known = shared.member.inspect(move |member, _| {
        member.registry().is_some_and(|r| r.trail().iter().any(|entry| entry.record == record))
    });
    is_known.await == Some(true)
}

/// Returns within about `COMMIT_TIMEOUT`, whatever the ledger and the disk do.
pub(crate) async fn publish(shared: Arc<AgentContext>, record: ChangeRecord) {
    if timeout(COMMIT_TIMEOUT, commit(&shared, record.clone())).await != Ok(true) {
        store_for_delivery(&shared.config(), record).await;
    }
}

pub(crate) async fn store_for_delivery(config: &Config, record: ChangeRecord) {
    let spool = Spool::in_dir(&config.data);
    write_in_background(move || spool.store(&record)).await;
}

/// Adds the differences between the files to the record. Returns `None` if there are none.
async fn describe_reload(
    mut record: ChangeRecord,
    old: Arc<Config>,
    new: Arc<Config>,
) -> Option<ChangeRecord> {
    let diff = move || (old != new).then(|| describe::config_changes(&old, &new));
    record.set_changes(spawn_blocking(diff).await.ok()??);
    Some(record)
}

/// Records the reload of an agent on standby in the background.
pub(crate) fn record_standby_reload(record: ChangeRecord, old: Arc<Config>, new: Arc<Config>) {
    tokio::spawn(async move {
        if let Some(record) = describe_reload(record, old, new.clone()).await {
            store_for_delivery(&new, record).await;
        }
    });
}

/// Stands for the sender of a SIGHUP, who is unknown.
pub(crate) fn signal_caller() -> Caller {
    Caller { actor: anonymous_actor("SIGHUP"), note: String::new() }
}

/// `site_file` is set if this node only repeats a reload that `caller` has made on another.
pub(crate) fn reload_record(caller: Caller, site_file: Option<&Config>) -> ChangeRecord {
    let action = match site_file.and_then(|config| config.node.as_ref()) {
        Some(node) => format!("reload, repeated on {node}"),
        None => "reload".to_owned(),
    };
    new_record(caller, action)
}

/// Records a reload in the background.
pub(crate) fn record_reload(shared: &Arc<AgentContext>, old: Arc<Config>, record: ChangeRecord) {
    let (shared, new) = (shared.clone(), shared.config());
    tokio::spawn(async move {
        if let Some(record) = describe_reload(record, old, new).await {
            publish(shared, record).await;
        }
    });
}

/// Starts the thread that delivers stored records for as long as the process runs.
pub(crate) fn spawn_delivery(config: SharedConfig) -> io::Result<()> {
    let own = Spool::in_dir(&config.get().data);
    let node = config.get().node_settings().map(|node| Spool::in_dir(&node.state_dir));
    let socket = config.get().control_socket();
    std::thread::Builder::new().name("trail".to_owned()).spawn(move || {
        loop {
            std::thread::sleep(DELIVERY_INTERVAL);
            let result = deliver_all(&own, &socket, |_| {}).and_then(|()| {
                let redact = |record: &mut _| redact_cib_changes(record, &config.get());
                node.as_ref().map_or(Ok(()), |spool| deliver_all(spool, &socket, redact))
            });
            if let Err(error) = result {
                tracing::debug!(%error, "records of changes still wait for the ledger");
            }
        }
    })?;
    Ok(())
}

fn deliver_all(spool: &Spool, socket: &Path, redact: impl Fn(&mut ChangeRecord)) -> io::Result<()> {
    for path in spool.list() {
        match serde_json::from_slice::<Box<ChangeRecord>>(&std::fs::read(&path)?) {
            Ok(mut record) => {
                redact(&mut record);
                record.truncate_texts();
                let request = ControlOp::RecordChange { record };
                tierce_rpc::blocking::call(socket, request, DELIVERY_TIMEOUT)
                    .map_err(io::Error::other)?;
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "deleting a damaged record");
            }
        }
        std::fs::remove_file(path)?;
    }
    Ok(())
}

fn redact_cib_changes(record: &mut ChangeRecord, config: &Config) {
    let mut redactor = Redactor::default();
    let nodes = config.members.iter().flat_map(|member| &member.nodes);
    nodes.for_each(|node| redactor.allow_name(&node.name));
    for change in &mut record.changes {
        for value in change.old.iter_mut().chain(&mut change.new) {
            *value = redact_cib_value(&change.subject, value, &mut redactor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cib_values_keep_options_and_lose_secrets() {
        for (subject, value, is_shown) in [
            ("resources/primitive a/meta_attributes m/target-role", "Stopped", true),
            ("resources/primitive a/@type", "IPaddr2", true),
            ("nodes/node p1/instance_attributes n/standby", "on", true),
            ("resources/primitive a/instance_attributes i/passwd", "hunter", false),
            ("resources/primitive a/instance_attributes i/options", "-p hunter2", false),
            ("alerts/alert a/recipient r/@value", "https://example.org/hunter2", false),
        ] {
            let redacted = redact_cib_value(subject, value, &mut Redactor::default());
            assert_eq!(redacted == value, is_shown, "{subject}: {redacted}");
            assert!(!redacted.contains("hunter"), "{redacted}");
        }
    }
}
