//! The status socket, on which the members of a Unix group read status, tickets and history.
//!
//! The kernel admits the group by the socket's mode. A thread of its own passes the allowed queries
//! on to the control socket, one at a time and with pauses. So readers take at most one of the
//! agent's connections and a fraction of its time, however many of them there are. At a site of
//! many nodes, a second socket answers `tierce nodes` and `tierce cluster` at the same pace.

use std::error::Error;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{Group, geteuid};
use serde_json::Value;
use tierce_api::control::{ControlOp, MAX_LINE_BYTES, Reply, Request};
use tierce_cib::xml::Document;
use tierce_cluster::control::{NodeError, call_node, query_membership};
use tierce_cluster::overview::{ClusterOverview, ReaderRequest};
use tierce_cluster::request::GetCib;
use tierce_config::{Config, NODE_SOCKET_NAME, SiteKind};
use tierce_remedy::{Tierce, remedy};
use tierce_rpc::{Connection, Frame, FrameError, FrameReader, Listener, Server, ServerLimits};
use tierce_sys::task::spawn_blocking;
use tierce_trace::{Redactions, Redactor};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::receive_request;
use super::response::{error_view, exit_code};
use crate::report::redact::redact_cib;
use crate::report::{cached_redactor, redact_fault};
use crate::shared::SharedConfig;

const DEFAULT_GROUP: &str = "tierce-status";
const LIMITS: ServerLimits = ServerLimits {
    max_connections: 16,
    max_request_bytes: 1_024,
    request_timeout: Duration::from_secs(1),
    reply_timeout: Duration::from_secs(5),
};
/// Each connection keeps its slot this much longer, which limits the rate of invalid requests.
const SLOT_COOLDOWN: Duration = Duration::from_millis(100);
/// After a query, the next one waits this many times as long as that one took.
const PAUSE_FACTOR: u32 = 4;
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(14);

/// Starts the thread, which ends at once if the default group does not exist.
pub(crate) fn spawn(config: SharedConfig) -> io::Result<()> {
    std::thread::Builder::new().name("readers".to_owned()).spawn(move || {
        if let Err(error) = serve(&config) {
            tracing::warn!(%error, "only root can read the status");
        }
    })?;
    Ok(())
}

fn serve(config: &SharedConfig) -> io::Result<()> {
    let name = config.get().status_group.clone();
    let group = match (Group::from_name(name.as_deref().unwrap_or(DEFAULT_GROUP))?, name) {
        (Some(group), _) if geteuid().is_root() => group,
        (_, None) => return Ok(()),
        (_, Some(name)) => {
            let message = format!("the group {name} must exist, and root must run the agent");
            return Err(io::Error::other(message));
        }
    };
    let path = Config::status_socket_for(&config.get().control_socket());
    let dir = path.parent().unwrap_or(&path);
    fs::create_dir_all(dir)?;
    let entry = dir.symlink_metadata()?;
    if !entry.is_dir() || entry.uid() != 0 {
        return Err(io::Error::other(format!("{} is not a directory of root", dir.display())));
    }
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    let listener = Listener::bind_for_group(&path, group.gid.as_raw())?;
    let node_listener = matches!(config.get().site_kind(), SiteKind::Nodes(_))
        .then(|| Listener::bind_for_group(&dir.join(NODE_SOCKET_NAME), group.gid.as_raw()))
        .transpose()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let next_query_at = Arc::new(Mutex::new(Instant::now()));
        let handler = |connection| answer(connection, config.clone(), next_query_at.clone());
        if let Some(listener) = node_listener {
            let (config, next_query_at) = (config.clone(), next_query_at.clone());
            let server = Server::new(listener, LIMITS)?;
            let handler =
                move |client| answer_about_nodes(client, config.get(), next_query_at.clone());
            tokio::spawn(async move { server.serve(handler).await });
        }
        Server::new(listener, LIMITS)?.serve(handler).await;
        Ok(())
    })
}

async fn answer(mut client: Connection, config: SharedConfig, next_query_at: Arc<Mutex<Instant>>) {
    if let Some(Request { operation, .. }) = receive_request(&mut client).await {
        if matches!(
            operation,
            ControlOp::Status { .. } | ControlOp::Ticket { .. } | ControlOp::History { .. }
        ) {
            let config = config.get();
            let query = async { timeout(QUERY_TIMEOUT, query_agent(&config, operation)).await };
            if let Ok(Ok(mut reply)) = run_paced(&next_query_at, query).await {
                let mut redactor = cached_redactor(&config);
                let secrets = redactor.build_redactions();
                redact_reply(&mut reply, false, &mut redactor, &secrets);
                let _ = client.send(reply).await;
            }
        } else {
            let refusal = error_view(
                exit_code::UNAVAILABLE,
                "access denied: this user may only read status, tickets and history",
                "nothing has changed",
                Tierce::Status,
                remedy!("run the command as root"),
            );
            let _ = client.send(Reply::Error(refusal)).await;
        }
    }
    sleep(SLOT_COOLDOWN).await;
}

/// Runs one query at a time, and pauses after it.
async fn run_paced<T>(next_query_at: &Mutex<Instant>, query: impl Future<Output = T>) -> T {
    let mut next_query_at = next_query_at.lock().await;
    tokio::time::sleep_until(*next_query_at).await;
    let started_at = Instant::now();
    let reply = query.await;
    let pause = (started_at.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
    *next_query_at = Instant::now() + pause;
    reply
}

async fn answer_about_nodes(
    mut client: Connection,
    config: Arc<Config>,
    next_query_at: Arc<Mutex<Instant>>,
) {
    if let Ok(request) = client.receive().await {
        let query = async { spawn_blocking(move || query_node(&config, &request)).await };
        if let Ok(reply) = run_paced(&next_query_at, query).await {
            let _ = client.send(reply.map_err(NodeError::ObservationFailed)).await;
        }
    }
    sleep(SLOT_COOLDOWN).await;
}

/// Returns the redacted response or reason.
fn query_node(config: &Arc<Config>, request: &ReaderRequest) -> Result<Value, String> {
    let SiteKind::Nodes(socket) = config.site_kind() else {
        return Err("this site has no nodes".to_owned());
    };
    let mut redactor = cached_redactor(config);
    let mut query = || -> Result<Value, Box<dyn Error>> {
        if matches!(request, ReaderRequest::ReadMembership(_)) {
            return Ok(serde_json::to_value(query_membership(&socket)?)?);
        }
        let cib = Document::parse(call_node(&socket, GetCib)?)?;
        // The redactor learns the CIB's names, and the passwords that an agent may quote.
        redact_cib(&cib.to_xml(), &mut redactor);
        Ok(serde_json::to_value(ClusterOverview::read(&socket, &cib)?)?)
    };
    let reply = query();
    let secrets = redactor.build_redactions();
    let mut reply = reply.map_err(|error| redact_fault(&mut redactor, &error.to_string()))?;
    redact_reply(&mut reply, false, &mut redactor, &secrets);
    Ok(reply)
}

/// Returns the agent's final reply.
async fn query_agent(config: &Config, query: ControlOp) -> Result<Value, FrameError> {
    let mut stream = UnixStream::connect(config.control_socket()).await?;
    stream.write_all(Frame::encode(&Request::from(query))?.as_bytes()).await?;
    let mut replies = FrameReader::new(stream);
    loop {
        let reply: Value = replies.read(MAX_LINE_BYTES).await?.decode()?;
        if reply["reply"] != "progress" {
            return Ok(reply);
        }
    }
}

/// Redacts sentences and URLs, which may quote a resource agent or the configuration. Single words
/// are names, times and keywords that the client parses, except in a field of free text.
fn redact_reply(
    value: &mut Value,
    is_free_text: bool,
    redactor: &mut Redactor,
    known: &Redactions,
) {
    match value {
        Value::String(text)
            if is_free_text || text.contains([' ', '=']) || text.contains("://") =>
        {
            *text = known.remove_secrets_from(&redact_fault(redactor, text));
        }
        Value::Array(items) => {
            for item in items {
                redact_reply(item, is_free_text, redactor, known);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let is_free_text = matches!(name.as_str(), "last" | "text" | "because");
                redact_reply(field, is_free_text, redactor, known);
            }
        }
        _ => {}
    }
}
