//! The control socket of a standby agent, which forwards requests to the active agent.

use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::signal::{Signal, raise};
use tierce_api::control::{Caller, CommandSuccess, ControlOp, MAX_LINE_BYTES, Reply, Request};
use tierce_config::Config;
use tierce_link::relay::{RelayConnection, RelayError};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_rpc::{Connection, Frame, FrameError, FrameReader, Server};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::handlers::data::rejoin_local_copy;
use super::receive_request;
use super::response::{self, error_view, exit_code};
use crate::backend::{AgentRole, SiteBackend};
use crate::limits::{
    INTRA_SITE_RECONNECT_DELAY, LAST_ACTIVE_NODE_CONNECT_TIMEOUT, RELAY_CONNECT_TIMEOUT,
};
use crate::reload::reload_standby_config;
use crate::shared::SharedConfig;
use crate::trail;

struct RelayServer {
    backend: Arc<dyn SiteBackend>,
    config: SharedConfig,
    /// The command that shows the site's nodes.
    inspect_command: String,
    config_path: PathBuf,
    last_active_address: watch::Sender<Option<String>>,
}

/// Serves clients until the future is dropped. Requests in flight then still complete.
pub(crate) async fn serve(
    server: Server,
    backend: Arc<dyn SiteBackend>,
    config: SharedConfig,
    inspect_command: String,
    config_path: PathBuf,
) {
    let site = Arc::new(RelayServer {
        backend,
        config,
        inspect_command,
        config_path,
        last_active_address: watch::Sender::new(None),
    });
    server.serve(|connection| handle_connection(connection, site.clone())).await;
}

async fn handle_connection(
    mut connection: Connection,
    site: Arc<RelayServer>,
) -> std::io::Result<()> {
    let Some(request) = receive_request(&mut connection).await else { return Ok(()) };
    let (request, caller) = super::identify_caller(&connection, request).await;
    let record = caller.clone().map(|caller| trail::describe_request(&request, caller));
    // The active agent records the requests that it gets. These two stay on this node.
    if let (Some(mut record), ControlOp::Restart { .. }, _)
    | (Some(mut record), ControlOp::Rejoin { .. }, AgentRole::Elected(_)) =
        (record, &request, site.backend.agent_role())
    {
        record.action.insert_str(0, "request ");
        trail::store_for_delivery(&site.config.get(), record).await;
    }
    let (backend, config) = (&*site.backend, &*site.config.get());
    let config_path = &site.config_path;
    match (&request, backend.agent_role()) {
        (ControlOp::Restart { mode }, _) => {
            let result =
                crate::control::restart::handle_request(config, config_path, None, *mode).await;
            connection.send(response::into_reply(result.map(Reply::Done))).await
        }
        (ControlOp::Reload, AgentRole::Elected(_)) => {
            connection.send(site.reload_config(caller.unwrap_or_default()).await).await
        }
        // A rejoin is not forwarded, because each node manages its own copy.
        (ControlOp::Rejoin { name, how: method }, AgentRole::Elected(_)) => {
            let handler = |progress| async move {
                response::into_reply(
                    rejoin_local_copy(backend, config, None, name, *method, &progress)
                        .await
                        .map(Reply::Done),
                )
            };
            connection.respond_with_progress(handler).await
        }
        _ => match site.forward_request(&request, caller, &mut connection).await {
            Some(refusal) => connection.send(refusal).await,
            None => Ok(()),
        },
    }
}

impl RelayServer {
    /// Reloads the node, then raises SIGHUP so that the rest of this agent reloads too.
    async fn reload_config(&self, caller: Caller) -> Reply {
        let started_at = Instant::now();
        let (old, record) = (self.config.get(), trail::reload_record(caller.clone(), None));
        let reloaded = match Config::load(&self.config_path) {
            Ok(new) => reload_standby_config(&*self.backend, &old, new, caller).await,
            Err(error) => Err(Box::new(error).into()),
        };
        let new = match reloaded {
            Ok(new) => Arc::new(new),
            Err(reason) => {
                let (effect, next) =
                    ("the old settings stay", remedy!("correct the file, and reload again"));
                return Reply::Error(error_view(
                    exit_code::CONFIG,
                    reason.to_string(),
                    effect,
                    Tierce::ConfigCheck,
                    next,
                ));
            }
        };
        trail::record_standby_reload(record, old, new);
        let _ = raise(Signal::SIGHUP);
        let text = "the configuration was reloaded";
        let took_ms = u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Reply::Done(CommandSuccess { text: text.to_owned(), term: None, index: None, took_ms })
    }

    /// Tries the last active node alone before trying all nodes, because every standby node logs
    /// the connection that it refuses.
    async fn connect_to_active_agent(
        &self,
        addresses: &[String],
    ) -> Result<RelayConnection, RelayError> {
        let (pki, last) = (self.config.get().pki_dir(), self.last_active_address.borrow().clone());
        if let Some(last) = last
            && let Ok(Ok(relay)) =
                timeout(LAST_ACTIVE_NODE_CONNECT_TIMEOUT, RelayConnection::connect(&pki, &[last]))
                    .await
        {
            return Ok(relay);
        }
        let relay = RelayConnection::connect(&pki, addresses).await;
        self.last_active_address
            .send_replace(relay.as_ref().ok().map(|relay| relay.agent_address().to_owned()));
        relay
    }

    /// Returns an error reply if the request was not forwarded or the active agent did not respond.
    async fn forward_request(
        &self,
        request: &ControlOp,
        caller: Option<Caller>,
        client: &mut Connection,
    ) -> Option<Reply> {
        let config = self.config.get();
        let site = &config.site;
        let refuse = |message: String, effect: &str, next: Remedy| {
            Some(Reply::Error(error_view(
                exit_code::UNAVAILABLE,
                message,
                effect,
                remedy!("{}", self.inspect_command),
                next,
            )))
        };
        // These requests are not forwarded, because the operator means this machine's agent.
        if matches!(request, ControlOp::Reload | ControlOp::Stop { .. }) {
            return refuse(
                format!("the agent of this node stands by: another node acts for {site}"),
                "nothing has changed",
                remedy!("type it on the node that acts; restart or stop this agent with systemctl"),
            );
        }
        // The active agent would report the health of the original.
        if matches!(request, ControlOp::Status { .. })
            && let Some(clone) = crate::clones::cloned_node_finding(&config)
        {
            return refuse(clone.text, "this machine takes no part in its site", clone.remedy);
        }
        let is_read_only = matches!(
            request,
            ControlOp::Status { .. }
                | ControlOp::Ticket { .. }
                | ControlOp::Plan { .. }
                | ControlOp::History { .. }
                | ControlOp::MeasureLinks { .. }
        );
        let request = &Request { forwarded_for: caller, ..request.clone().into() };
        let local_member = config.members.iter().filter(|member| member.name == *site);
        let addresses: Vec<String> =
            local_member.flat_map(|member| member.addresses.clone()).collect();
        let deadline = Instant::now() + RELAY_CONNECT_TIMEOUT.max(config.max_node_failover_time());
        loop {
            let reason =
                match client.run_until_closed(self.connect_to_active_agent(&addresses)).await? {
                    Err(reason) => reason.to_string(),
                    Ok(relay) => match relay_request_and_replies(relay, request, client).await {
                        Ok(()) => return None,
                        Err(e) if is_read_only => e.to_string(),
                        // Only queries are retried. A command may already have been executed.
                        Err(e) => {
                            return refuse(
                                format!("the agent that acts for {site} stopped answering: {e}"),
                                "the command may have been carried out",
                                remedy!("look at {} before you repeat it", Tierce::Status),
                            );
                        }
                    },
                };
            if Instant::now() >= deadline {
                return refuse(
                    format!("this node reaches no agent that acts for {site} ({reason})"),
                    "nothing has changed",
                    remedy!("start the nodes and agents that are missing, or ask at another site"),
                );
            }
            sleep(INTRA_SITE_RECONNECT_DELAY).await;
        }
    }
}

/// Sends the request, and forwards the replies up to the final one. The replies are not re-encoded,
/// because a newer release may send fields that this one does not know.
async fn relay_request_and_replies(
    mut relay: RelayConnection,
    request: &Request,
    client: &mut Connection,
) -> Result<(), FrameError> {
    let frame = Frame::encode(request)?;
    let mut replies = FrameReader::new(relay.send_request(frame.as_bytes()).await?);
    loop {
        let reply = client.run_until_closed(replies.read(MAX_LINE_BYTES)).await;
        let Some(reply) = reply.transpose()? else { return Ok(()) };
        client.send_frame(&reply).await?;
        if !matches!(reply.decode(), Ok(Reply::Progress { .. })) {
            return Ok(());
        }
    }
}
