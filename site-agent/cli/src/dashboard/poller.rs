//! Queries all sources, and keeps the latest dashboard.
//!
//! Polling must not delay the agent's lease renewals. So the agent is queried about once a second
//! however many people are watching, and not at all if nobody is. Its history is read again only
//! after a new decision.

use std::path::PathBuf;
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use std::time::{Duration, SystemTime};

use clap::Args;
use tierce_api::control::{DecisionView, ErrorView, StatusView};
use tierce_api::query::GetHistory;
use tierce_cluster::NodeState;
use tierce_cluster::control::call_node_async;
use tierce_cluster::request::{GetMembership, GetState};
use tierce_cluster::view::MembershipView;
use tierce_output::overview::ClusterOverview;
use tierce_remedy::remedy;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::dns_cache::DnsCache;
use super::limits::{
    LOCAL_AGENT_QUERY_TIMEOUT, MAX_FETCHED_DECISIONS, OPTIONAL_SOURCE_TIMEOUT, POLL_RESULT_TTL,
    REPORT_DNS_TIMEOUT,
};
use super::overlap::OverlapDetector;
use super::view::{Dashboard, PollSnapshot, unix_ms};
use crate::CliContext;
use crate::codes;
use crate::evidence::query::{QueryError, call_daemon, fetch_status};
use crate::failure::Failure;
use crate::local;

/// Other sources to query besides the local agent.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct DashboardArgs {
    /// Also query another site's agent at this control socket, to detect a service that runs at two
    /// sites. May be repeated.
    #[arg(long, value_name = "PATH")]
    observer: Vec<PathBuf>,
    /// The configuration file with the DNS names to watch [default: /etc/tierce/agent.toml, if it
    /// belongs to the agent that is queried].
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
}

/// Queries the cluster once, for a drill's report about `ticket` or about all tickets. Returns
/// `None` if the agent does not respond.
pub(crate) fn fetch_overview(ctx: &CliContext, ticket: Option<&str>) -> Option<ClusterOverview> {
    let poller = DashboardPoller::new(ctx, &DashboardArgs::default()).ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let (status, (ring, node), dns_rows) = runtime.block_on(async {
        tokio::join!(
            fetch_status(&poller.agent_socket, false, poller.agent_timeout),
            poller.query_local_node(),
            poller.dns_cache.query_rows(ticket, REPORT_DNS_TIMEOUT),
        )
    });
    let mut status = *status.ok()?;
    status.tickets.retain(|view| ticket.is_none_or(|name| name == view.name));
    let snapshot = PollSnapshot {
        received_at_ms: unix_ms(SystemTime::now()),
        status,
        ring,
        active_node: node.and_then(|node| node.active_agent_node),
        dns_rows,
        ..PollSnapshot::default()
    };
    Some(snapshot.to_overview())
}

#[derive(Default)]
struct PollState {
    polled_at: Option<Instant>,
    overlap_detector: OverlapDetector,
    /// The ledger index that the agent had applied at the last poll.
    applied_index: u64,
    /// The number of consecutive polls that found `applied_index` unchanged.
    unchanged_polls: u8,
    decisions: Arc<Vec<DecisionView>>,
}

/// Polls the cluster on behalf of all viewers, and caches the result.
pub(crate) struct DashboardPoller {
    agent_socket: PathBuf,
    observer_sockets: Vec<PathBuf>,
    node_socket: PathBuf,
    agent_timeout: Duration,
    dns_cache: DnsCache,
    poll_state: Mutex<PollState>,
    latest_dashboard: StdMutex<Arc<Dashboard>>,
}

impl DashboardPoller {
    /// Sends no request until the first `poll`.
    pub(crate) fn new(ctx: &CliContext, args: &DashboardArgs) -> Result<Self, Failure> {
        let client = local::daemon_client(ctx);
        Ok(Self {
            agent_socket: client.socket().to_owned(),
            observer_sockets: args.observer.clone(),
            node_socket: crate::node::socket_path(ctx),
            agent_timeout: ctx
                .globals
                .timeout
                .map_or(LOCAL_AGENT_QUERY_TIMEOUT, |t| t.min(LOCAL_AGENT_QUERY_TIMEOUT)),
            dns_cache: DnsCache::from_config_file(args.config.as_deref(), &client)?,
            poll_state: Mutex::default(),
            latest_dashboard: StdMutex::default(),
        })
    }

    pub(crate) fn cached_dashboard(&self) -> Arc<Dashboard> {
        self.latest_dashboard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a dashboard that is at most a second old. If the agent does not respond, returns the
    /// previous one with the error attached.
    pub(crate) async fn poll(&self) -> Arc<Dashboard> {
        // Concurrent callers wait on this lock and then share one result.
        let mut state = self.poll_state.lock().await;
        if state.polled_at.is_some_and(|at| at.elapsed() < POLL_RESULT_TTL) {
            return self.cached_dashboard();
        }
        let dashboard = match self.fetch_snapshot(&mut state).await {
            Ok(snapshot) => Dashboard::from_snapshot(snapshot),
            Err(error) => self.cached_dashboard().with_poll_error(error),
        };
        state.polled_at = Some(Instant::now());
        let dashboard = Arc::new(dashboard);
        *self.latest_dashboard.lock().unwrap_or_else(PoisonError::into_inner) = dashboard.clone();
        dashboard
    }

    /// Waits for the name servers first, so that one-shot output includes the DNS rows.
    pub(crate) async fn poll_with_fresh_dns(&self) -> Arc<Dashboard> {
        self.dns_cache.refresh().await;
        self.poll().await
    }

    async fn fetch_snapshot(&self, state: &mut PollState) -> Result<PollSnapshot, ErrorView> {
        let (status, (others, unreachable), (ring, node)) = tokio::join!(
            fetch_status(&self.agent_socket, false, self.agent_timeout),
            self.query_observers(),
            self.query_local_node(),
        );
        let status = *status.map_err(|e| self.to_error_view(e))?;
        let received_ms = unix_ms(SystemTime::now());
        if state.applied_index == status.applied_index {
            state.unchanged_polls = state.unchanged_polls.saturating_add(1);
        } else {
            state.applied_index = status.applied_index;
            state.unchanged_polls = 0;
        }
        // The agent writes a decision to its history slightly after it has applied it. So read the
        // history when `applied_index` changes, and once more at the next poll.
        if state.unchanged_polls < 2 {
            let request = GetHistory { name: None, limit: MAX_FETCHED_DECISIONS };
            if let Ok(decisions) =
                call_daemon(&self.agent_socket, request, self.agent_timeout).await
            {
                state.decisions = Arc::new(decisions);
            }
        }
        state.overlap_detector.record_poll(received_ms, &status, &others);
        Ok(PollSnapshot {
            received_at_ms: received_ms,
            status,
            decisions: state.decisions.clone(),
            ring,
            active_node: node.and_then(|node| node.active_agent_node),
            dns_rows: self.dns_cache.cached_rows(),
            overlaps: state.overlap_detector.overlaps().to_vec(),
            unreachable_observers: unreachable,
        })
    }

    /// Returns the statuses of the `--observer` agents, and the sockets of those that failed to
    /// respond.
    async fn query_observers(&self) -> (Vec<StatusView>, Vec<String>) {
        let mut queries = JoinSet::new();
        for socket in self.observer_sockets.clone() {
            queries.spawn(async move {
                (fetch_status(&socket, false, OPTIONAL_SOURCE_TIMEOUT).await, socket)
            });
        }
        let (mut statuses, mut unreachable) = (Vec::new(), Vec::new());
        while let Some(response) = queries.join_next().await {
            match response {
                Ok((Ok(status), _)) => statuses.push(*status),
                Ok((Err(_), socket)) => unreachable.push(socket.display().to_string()),
                Err(_) => {}
            }
        }
        unreachable.sort();
        (statuses, unreachable)
    }

    /// Returns `None` for a failed query, and for both values if this machine has no node process.
    async fn query_local_node(&self) -> (Option<MembershipView>, Option<NodeState>) {
        if !self.node_socket.exists() {
            return (None, None);
        }
        let node = self.node_socket.as_path();
        let (membership, state) = tokio::join!(
            call_node_async(node, GetMembership, OPTIONAL_SOURCE_TIMEOUT),
            call_node_async(node, GetState, OPTIONAL_SOURCE_TIMEOUT)
        );
        (membership.ok(), state.ok())
    }

    fn to_error_view(&self, reason: QueryError) -> ErrorView {
        match reason {
            QueryError::Refused(view) => *view,
            QueryError::NoResponse(reason) => ErrorView {
                exit_code: codes::UNAVAILABLE,
                error: format!(
                    "no answer from the agent at {}: {reason}",
                    self.agent_socket.display()
                ),
                effect: "the agent's last known status is shown".to_owned(),
                inspect: remedy!("systemctl status tierce-agent"),
                safer_alternative: remedy!("check from another site"),
            },
        }
    }
}
