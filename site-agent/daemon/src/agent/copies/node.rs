//! The copies on one node of a site with many nodes.
//!
//! Each node's agent runs the tasks of its own copies, whether it acts or stands by. It reaches the
//! ledger through its control socket, like an operator. The site's cluster chooses the node of the
//! primary by the ranks that the nodes publish, and starts `crate::data::primary` there.

use std::collections::BTreeMap;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tierce_api::control::CopyFacts;
use tierce_api::query::{CommitCopy, ControlCall, GetCopies};
use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_cluster::concerns::attributes;
use tierce_cluster::control::call_node_async;
use tierce_cluster::request::{GetChangedCib, GetState, UpdateStatus};
use tierce_rpc::{CallError, Connection, Server};
use tierce_scheduler::history::Change;
use tierce_ticket::data::{CopyRole, DataOp, Rank};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::link::Link;
use super::start_tasks;
use crate::agent::StartError;
use crate::control;
use crate::data::CopyError;
use crate::data::driver::{Copies, CopyRequest, Driver, Permit};
use crate::data::primary::request::{Refusal, RejoinCopy, Request, socket_of};
use crate::data::primary::{self, Promotion};
use crate::limits::{COPY_COMMIT, COPY_POLL, RANK_EVERY, TURN_RETRY};
use crate::shared::InForce;

/// What the tasks of a node share.
pub(super) struct Node {
    pub(super) config: InForce,
    /// The socket of the node process.
    pub(super) socket: PathBuf,
    pub(super) changed: watch::Sender<u64>,
    copies: Copies,
    rank_changed: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    facts: BTreeMap<String, CopyFacts>,
    ranks: BTreeMap<String, Rank>,
    /// The tickets that have more than one resource for their primary.
    doubled: Vec<String>,
}

/// Starts the tasks that last as long as this process.
pub(in crate::agent) fn start(config: &InForce, socket: &Path) -> Result<(), StartError> {
    let path = socket_of(socket);
    let server = Server::bind(&path, control::LIMITS)
        .map_err(StartError::io(format!("binding {}", path.display())))?;
    let node = Arc::new(Node {
        config: config.clone(),
        socket: socket.to_owned(),
        changed: watch::Sender::new(0),
        copies: Copies::default(),
        rank_changed: Notify::new(),
        state: Mutex::default(),
    });
    tokio::spawn(node.clone().follow_ledger());
    tokio::spawn(node.clone().publish_ranks());
    tokio::spawn(server.serve(move |connection| node.clone().serve(connection)));
    Ok(())
}

/// The nodes in this node's ring. `None`: it does not answer, or has no quorum.
pub(super) async fn members(socket: &Path) -> Option<Vec<String>> {
    let state = call_node_async(socket, GetState, COPY_POLL).await.ok()?;
    state.quorate.then_some(state.members)
}

impl Node {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // ----- the ledger ----------------------------------------------------------------------

    /// The last facts that this node has heard.
    pub(super) fn facts(&self, ticket: &str) -> Option<CopyFacts> {
        self.state().facts.get(ticket).cloned()
    }

    pub(super) async fn commit(&self, name: String, op: Box<DataOp>) -> Result<(), CopyError> {
        let done = self.ask_site(CommitCopy { name, op }).await.map(drop);
        if done.is_err() {
            // The next try needs the revision that the ledger has now.
            let _ = self.ask_copies(Vec::new()).await;
        }
        done
    }

    /// The question also tells the acting agent that this one lives.
    async fn follow_ledger(self: Arc<Self>) {
        let mut unless = Vec::new();
        loop {
            start_tasks(&Link::Node(self.clone()), &self.copies);
            if !self.config.get().tickets.iter().any(|t| self.copies.has(&t.name)) {
                sleep(RANK_EVERY).await;
                continue;
            }
            let asked = self.ask_copies(std::mem::take(&mut unless));
            match timeout(COPY_POLL + COPY_COMMIT, asked).await {
                Ok(Ok(situations)) => unless = situations,
                _ => sleep(TURN_RETRY).await,
            }
        }
    }

    async fn ask_copies(&self, unless: Vec<u64>) -> Result<Vec<u64>, CopyError> {
        let node = self.config.get().node.clone().unwrap_or_default();
        self.ask_site(GetCopies { node, unless }).await
    }

    /// Keeps the facts in the answer, and returns their situations.
    async fn ask_site(
        &self,
        call: impl ControlCall<Response = BTreeMap<String, CopyFacts>>,
    ) -> Result<Vec<u64>, CopyError> {
        let socket = self.config.get().control_path();
        // Each caller has its own time limit.
        let tickets = match tierce_rpc::call(&socket, call, Duration::MAX).await {
            Ok(tickets) => tickets,
            Err(CallError::Refused(refused)) => return Err(CopyError::NotCommitted(refused.error)),
            Err(e) => return Err(CopyError::SiteUnreachable(e.into())),
        };
        let situations = tickets.values().map(|facts| facts.situation).collect();
        let known = &mut self.state().facts;
        for (name, facts) in tickets {
            // Answers overtake each other, and an agent that has just begun to act may be behind.
            if known.get(&name).is_none_or(|old| old.applied <= facts.applied) {
                known.insert(name, facts);
            }
        }
        self.changed.send_modify(|n| *n += 1);
        Ok(situations)
    }

    // ----- the site's cluster --------------------------------------------------------------

    pub(super) fn rank(&self, ticket: &str, rank: Rank) {
        if self.state().ranks.insert(ticket.to_owned(), rank) != Some(rank) {
            self.rank_changed.notify_one();
        }
    }

    /// Compares with the CIB each time, because a node loses its attributes when it rejoins.
    async fn publish_ranks(self: Arc<Self>) {
        let node = self.config.get().node.clone().unwrap_or_default();
        let (mut version, mut published) = (None, BTreeMap::new());
        loop {
            let _ = timeout(RANK_EVERY, self.rank_changed.notified()).await;
            let scores = self.scores();
            if scores.is_empty() {
                continue;
            }
            let request = GetChangedCib(version.clone());
            let Ok(changed) = call_node_async(&self.socket, request, COPY_COMMIT).await else {
                continue;
            };
            if let Some(text) = changed {
                let node = node.clone();
                let Ok(Some(read)) = spawn_blocking(move || read(text, &node)).await else {
                    continue;
                };
                let (current, attributes, doubled) = read;
                (version, published, self.state().doubled) = (Some(current), attributes, doubled);
            }
            let changes = scores.into_iter().filter_map(|(name, score)| {
                let value = Some(score.to_owned());
                let differs = published.get(&name) != value.as_ref();
                differs.then(|| Change::Attribute { node: node.clone(), name, value })
            });
            let changes: Vec<_> = changes.collect();
            if !changes.is_empty() {
                let _ = call_node_async(&self.socket, UpdateStatus(changes), COPY_COMMIT).await;
            }
        }
    }

    /// The attributes of this node, with the location scores of the primaries.
    fn scores(&self) -> Vec<(String, &'static str)> {
        let (config, state) = (self.config.get(), self.state());
        let scores = config.tickets.iter().filter_map(|t| {
            let score = match (t.data.as_ref()?.own_copy(&config), state.ranks.get(&t.name)) {
                (None, _) => "-INFINITY",
                (_, None | Some(Rank::Unfit)) => "1",
                (_, Some(Rank::Behind)) => "50",
                (_, Some(Rank::Newest)) => "100",
                (_, Some(Rank::Primary)) => "1000",
                // It outweighs the stickiness, so the primary follows the store's own failover.
                (_, Some(Rank::Elected)) => "500000",
            };
            Some((primary::attribute(&t.name), score))
        });
        scores.collect()
    }

    // ----- programs on this node -----------------------------------------------------------

    async fn serve(self: Arc<Self>, mut connection: Connection) -> std::io::Result<()> {
        let Ok(request) = connection.receive().await else { return Ok(()) };
        match request {
            Request::Ping(call) => connection.respond(call, |_| ready(Ok(()))).await,
            Request::ReportDemoted(call) => {
                self.copies.wake(&call.0);
                connection.respond(call, |_| ready(Ok(()))).await
            }
            Request::RejoinCopy(call) => {
                let RejoinCopy { ticket, how } = &call;
                let rejoin = self.copies.ask(ticket, |tell| CopyRequest::Rejoin(*how, tell));
                let Some(result) = connection.while_open(rejoin).await else { return Ok(()) };
                connection.respond(call, |_| ready(result.map_err(Refusal::from))).await
            }
            Request::Promote(call) => {
                let (result, _permit) = match connection.while_open(self.prepare(&call.0)).await {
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

    async fn prepare(&self, ticket: &str) -> Result<(Promotion, Permit), Refusal> {
        let config = self.config.get();
        let missing = || Refusal::NoCopy(ticket.to_owned());
        let t = config.ticket(ticket).ok_or_else(missing)?;
        let data = t.data.as_ref().ok_or_else(missing)?;
        let me = data.own_copy(&config).ok_or_else(missing)?;
        if self.state().doubled.iter().any(|name| name == ticket) {
            return Err(Refusal::SeveralPrimaries(ticket.to_owned()));
        }
        // The task takes no request before a seed has ended.
        let role = self.facts(ticket).and_then(|f| Some(f.data.copies.get(&me)?.report.role));
        if role == Some(CopyRole::Seeding) {
            return Err(Refusal::Seeding);
        }
        let permit = self.copies.ask(ticket, CopyRequest::Promote).await.map_err(Refusal::from)?;
        let most = config.timing().stop_budget;
        let promotion = Promotion {
            timeline: permit.timeline,
            elected: permit.elected,
            driver: Driver::new(&config, ticket, data),
            stop_budget: t.stop_budget.map_or(most, Duration::from).min(most),
            stop_timeout: data.demote_timeout(),
        };
        Ok((promotion, permit))
    }
}

/// The version of a CIB, a node's attributes, and the tickets with several primaries.
fn read(text: String, node: &str) -> Option<(String, BTreeMap<String, String>, Vec<String>)> {
    let doc = Document::parse(text).ok()?;
    let own = attributes(&doc, node).into_iter().map(|(k, v)| (k.to_owned(), v.to_owned()));
    let doubled = primary::resources(&doc).into_iter().filter(|(_, count)| *count > 1);
    let doubled = doubled.map(|(ticket, _)| ticket).collect();
    Some((Version::of(doc.root()).ok()?.to_string(), own.collect(), doubled))
}
