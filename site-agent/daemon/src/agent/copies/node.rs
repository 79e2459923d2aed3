//! Manages the data copies on one node of a multi-node site.
//!
//! Every node's agent runs the tasks for its local copies, even while it is on standby. The tasks
//! reach the ledger through the local agent's control socket, which relays requests to the active
//! agent. Each node also publishes a rank for its copy. The site's cluster chooses the node for the
//! primary by these ranks, and promotes it with the resource agent in `crate::data::primary`.

use std::collections::BTreeMap;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tierce_api::control::CopyFacts;
use tierce_api::query::{CommitCopy, ControlCall, GetCopies};
use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_cluster::control::call_node_async;
use tierce_cluster::findings::transient_attributes;
use tierce_cluster::request::{GetChangedCib, GetState, UpdateStatus};
use tierce_rpc::{CallError, Connection, Server};
use tierce_scheduler::history::StatusChange;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::data::{CopyRole, DataOp, PromotionRank};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::host::CopyHost;
use super::spawn_copy_tasks;
use crate::agent::StartError;
use crate::control;
use crate::data::CopyError;
use crate::data::driver::{CopyRequest, CopyTasks, DataDriver, PromotionPermit};
use crate::data::primary::request::{Refusal, RejoinCopy, Request, copy_socket_path};
use crate::data::primary::{self, Promotion};
use crate::limits::{
    COPY_LEDGER_COMMIT_TIMEOUT, COPY_POLL_INTERVAL, COPY_RANK_SYNC_INTERVAL,
    INTRA_SITE_RECONNECT_DELAY,
};
use crate::shared::SharedConfig;

/// State shared by the copy tasks of one node.
pub(super) struct NodeCopyHost {
    pub(super) config: SharedConfig,
    /// The control socket of the cluster daemon on this node.
    pub(super) node_socket: PathBuf,
    pub(super) facts_changed: watch::Sender<u64>,
    copy_tasks: CopyTasks,
    rank_changed: Notify,
    state: Mutex<CopyHostState>,
}

#[derive(Default)]
struct CopyHostState {
    facts_by_ticket: BTreeMap<String, CopyFacts>,
    ranks_by_ticket: BTreeMap<String, PromotionRank>,
    /// The tickets for which the CIB defines more than one primary resource. Their copies refuse a
    /// promotion.
    multi_primary_tickets: Vec<String>,
}

/// Spawns the tasks that poll the ledger, publish the ranks and serve this node's copy socket. They
/// run until the process exits.
pub(in crate::agent) fn start_copy_host(
    config: &SharedConfig,
    socket: &Path,
) -> Result<(), StartError> {
    let path = copy_socket_path(socket);
    let server = Server::bind(&path, control::SOCKET_LIMITS)
        .map_err(StartError::io(format!("binding {}", path.display())))?;
    let node = Arc::new(NodeCopyHost {
        config: config.clone(),
        node_socket: socket.to_owned(),
        facts_changed: watch::Sender::new(0),
        copy_tasks: CopyTasks::default(),
        rank_changed: Notify::new(),
        state: Mutex::default(),
    });
    tokio::spawn(node.clone().poll_ledger());
    tokio::spawn(node.clone().publish_promotion_ranks());
    tokio::spawn(server.serve(move |connection| node.clone().handle_connection(connection)));
    Ok(())
}

/// Returns `None` if the node process does not respond or has no quorum.
pub(super) async fn query_ring_members(socket: &Path) -> Option<Vec<String>> {
    let state = call_node_async(socket, GetState, COPY_POLL_INTERVAL).await.ok()?;
    state.quorate.then_some(state.members)
}

impl NodeCopyHost {
    fn lock_state(&self) -> MutexGuard<'_, CopyHostState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn cached_facts(&self, ticket: &str) -> Option<CopyFacts> {
        self.lock_state().facts_by_ticket.get(ticket).cloned()
    }

    pub(super) async fn commit_data_op(
        &self,
        name: String,
        op: Box<DataOp>,
    ) -> Result<(), CopyError> {
        let result = self.call_active_agent(CommitCopy { name, op }).await.map(drop);
        if result.is_err() {
            // Refresh the cache, because a retry must name the copy's current revision in the
            // ledger.
            let _ = self.fetch_copy_facts(Vec::new()).await;
        }
        result
    }

    /// Keeps the cached copy facts current by long-polling the active agent, and starts missing
    /// copy tasks. Each request is also this node's heartbeat to the active agent.
    async fn poll_ledger(self: Arc<Self>) {
        let mut known_hashes = Vec::new();
        loop {
            spawn_copy_tasks(&CopyHost::Node(self.clone()), &self.copy_tasks);
            if !self.config.get().tickets.iter().any(|t| self.copy_tasks.has_task(&t.name)) {
                sleep(COPY_RANK_SYNC_INTERVAL).await;
                continue;
            }
            let request = self.fetch_copy_facts(std::mem::take(&mut known_hashes));
            match timeout(COPY_POLL_INTERVAL + COPY_LEDGER_COMMIT_TIMEOUT, request).await {
                Ok(Ok(hashes)) => known_hashes = hashes,
                _ => sleep(INTRA_SITE_RECONNECT_DELAY).await,
            }
        }
    }

    async fn fetch_copy_facts(&self, known_hashes: Vec<u64>) -> Result<Vec<u64>, CopyError> {
        let node = self.config.get().node.clone().unwrap_or_default();
        self.call_active_agent(GetCopies { node, unless: known_hashes }).await
    }

    /// Caches the facts in the response, and returns their state hashes.
    async fn call_active_agent(
        &self,
        call: impl ControlCall<Response = BTreeMap<String, CopyFacts>>,
    ) -> Result<Vec<u64>, CopyError> {
        let socket = self.config.get().control_socket();
        // No timeout is needed here, because each caller sets its own.
        let tickets = match tierce_rpc::call(&socket, call, Duration::MAX).await {
            Ok(tickets) => tickets,
            Err(CallError::Refused(refused)) => return Err(CopyError::NotCommitted(refused.error)),
            Err(e) => return Err(CopyError::SiteUnreachable(e.into())),
        };
        let hashes = tickets.values().map(|facts| facts.state_hash).collect();
        let cached = &mut self.lock_state().facts_by_ticket;
        for (name, facts) in tickets {
            // Never replace facts with older ones. Responses can arrive out of order, and a newly
            // activated agent may be behind.
            if cached.get(&name).is_none_or(|old| old.applied_index <= facts.applied_index) {
                cached.insert(name, facts);
            }
        }
        self.facts_changed.send_modify(|n| *n += 1);
        Ok(hashes)
    }

    pub(super) fn set_promotion_rank(&self, ticket: &str, rank: PromotionRank) {
        if self.lock_state().ranks_by_ticket.insert(ticket.to_owned(), rank) != Some(rank) {
            self.rank_changed.notify_one();
        }
    }

    /// Publishes the copies' ranks as node attributes. The ranks are compared with the CIB, not
    /// with the values last sent, because a node loses its attributes when it rejoins.
    async fn publish_promotion_ranks(self: Arc<Self>) {
        let node = self.config.get().node.clone().unwrap_or_default();
        let (mut version, mut published) = (None, BTreeMap::new());
        loop {
            let _ = timeout(COPY_RANK_SYNC_INTERVAL, self.rank_changed.notified()).await;
            let scores = self.location_scores();
            if scores.is_empty() {
                continue;
            }
            let request = GetChangedCib(version.clone());
            let Ok(changed) =
                call_node_async(&self.node_socket, request, COPY_LEDGER_COMMIT_TIMEOUT).await
            else {
                continue;
            };
            if let Some(text) = changed {
                let node = node.clone();
                let Ok(Some(summary)) =
                    spawn_blocking(move || parse_cib_summary(text, &node)).await
                else {
                    continue;
                };
                version = Some(summary.version);
                published = summary.node_attributes;
                self.lock_state().multi_primary_tickets = summary.multi_primary_tickets;
            }
            let changes = scores.into_iter().filter_map(|(name, score)| {
                let value = Some(score.to_owned());
                let differs = published.get(&name) != value.as_ref();
                differs.then(|| StatusChange::TransientAttribute {
                    node: node.clone(),
                    name,
                    value,
                })
            });
            let changes: Vec<_> = changes.collect();
            if !changes.is_empty() {
                let _ = call_node_async(
                    &self.node_socket,
                    UpdateStatus(changes),
                    COPY_LEDGER_COMMIT_TIMEOUT,
                )
                .await;
            }
        }
    }

    /// Returns the node attributes, as name and value, that hold the primaries' location scores.
    fn location_scores(&self) -> Vec<(String, &'static str)> {
        let (config, state) = (self.config.get(), self.lock_state());
        let scores = config.tickets.iter().filter_map(|t| {
            let score = match (
                t.data.as_ref()?.local_copy_name(&config),
                state.ranks_by_ticket.get(&t.name),
            ) {
                (None, _) => "-INFINITY",
                (_, None | Some(PromotionRank::Ineligible)) => "1",
                (_, Some(PromotionRank::Behind)) => "50",
                (_, Some(PromotionRank::Newest)) => "100",
                (_, Some(PromotionRank::Primary)) => "1000",
                // This outweighs the stickiness. If the node cannot take over, the primary stays.
                (_, Some(PromotionRank::Successor)) => "250000",
                // The data store's own cluster has elected this copy. The score outweighs the
                // resource stickiness, so that the primary resource follows the election.
                (_, Some(PromotionRank::Elected)) => "500000",
            };
            Some((primary::data_copy_score_attribute(&t.name), score))
        });
        scores.collect()
    }

    async fn handle_connection(self: Arc<Self>, mut connection: Connection) -> std::io::Result<()> {
        let Ok(request) = connection.receive().await else { return Ok(()) };
        match request {
            Request::Ping(call) => connection.respond(call, |_| ready(Ok(()))).await,
            Request::ReportDemoted(call) => {
                self.copy_tasks.wake(&call.0);
                connection.respond(call, |_| ready(Ok(()))).await
            }
            Request::RejoinCopy(call) => {
                let RejoinCopy { ticket, method } = &call;
                let rejoin = self
                    .copy_tasks
                    .send_request(ticket, |reply| CopyRequest::Rejoin(*method, reply));
                let Some(result) = connection.run_until_closed(rejoin).await else { return Ok(()) };
                connection.respond(call, |_| ready(result.map_err(Refusal::from))).await
            }
            Request::Promote(call) => {
                let (result, _permit) =
                    match connection.run_until_closed(self.prepare_promotion(&call.0)).await {
                        Some(Ok((promotion, permit))) => (Ok(promotion), Some(permit)),
                        Some(Err(refusal)) => (Err(refusal), None),
                        None => return Ok(()),
                    };
                connection.respond(call, |_| ready(result)).await?;
                // The permit keeps the copy's task waiting while the client promotes.
                connection.closed().await;
                Ok(())
            }
        }
    }

    async fn prepare_promotion(
        &self,
        ticket: &str,
    ) -> Result<(Promotion, PromotionPermit), Refusal> {
        let config = self.config.get();
        let missing = || Refusal::NoCopy(ticket.to_owned());
        let t = config.ticket(ticket).ok_or_else(missing)?;
        let data = t.data.as_ref().ok_or_else(missing)?;
        let local_copy = data.local_copy_name(&config).ok_or_else(missing)?;
        if self.lock_state().multi_primary_tickets.iter().any(|name| name == ticket) {
            return Err(Refusal::SeveralPrimaries(ticket.to_owned()));
        }
        // Fail early: the copy task handles no request until the seed has finished.
        let role = self
            .cached_facts(ticket)
            .and_then(|f| Some(f.data.copies.get(&local_copy)?.report.role));
        if role == Some(CopyRole::Seeding) {
            return Err(Refusal::Seeding);
        }
        let permit = self
            .copy_tasks
            .send_request(ticket, CopyRequest::Promote)
            .await
            .map_err(Refusal::from)?;
        let max_stop_budget = config.timing().stop_budget;
        let promotion = Promotion {
            timeline: permit.timeline,
            elected: permit.is_elected,
            driver: DataDriver::new(&config, ticket, data),
            stop_budget: t.stop_budget.map_or(max_stop_budget, Duration::from).min(max_stop_budget),
            stop_timeout: data.demote_timeout(),
        };
        Ok((promotion, permit))
    }
}

/// The parts of the CIB that the copy tasks of one node need.
struct CibSummary {
    version: String,
    node_attributes: BTreeMap<String, String>,
    multi_primary_tickets: Vec<String>,
}

fn parse_cib_summary(text: String, node: &str) -> Option<CibSummary> {
    let doc = Document::parse(text).ok()?;
    let node_attributes =
        transient_attributes(&doc, node).into_iter().map(|(k, v)| (k.to_owned(), v.to_owned()));
    let multi_primary = primary::count_primary_resources_by_ticket(&doc)
        .into_iter()
        .filter(|(_, count)| *count > 1);
    Some(CibSummary {
        version: Version::from_element(doc.root()).ok()?.to_string(),
        node_attributes: node_attributes.collect(),
        multi_primary_tickets: multi_primary.map(|(ticket, _)| ticket).collect(),
    })
}
