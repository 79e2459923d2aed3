//! Queries the state of the sites' nodes, agents and witnesses.

use std::time::Duration;

use tierce_api::control::{ErrorView, Participation, StatusView, TicketView};
use tierce_api::query::{ControlCall, GetStatus};
use tierce_cluster::request::{GetState, NodeState};
use tierce_cluster::view::NodeRole;

use super::{
    ARBITRATOR_INDEX, ClusterStack, MEMBER_NAMES, MultiNodeRig, NODES_PER_SITE,
    site_machine_indices,
};
use crate::cluster::BmcCluster;
use crate::limits::DAEMON_RESPONSE_TIMEOUT;
use crate::tierce::call_control_socket;
use crate::witness::{Witness, WitnessRun};

impl MultiNodeRig {
    /// True if the node is in a quorate ring with all nodes of its site and has synchronized the
    /// CIB. Under Pacemaker, all nodes must be online. A spare machine always passes.
    pub fn is_fully_joined(&self, n: usize) -> bool {
        if self.options.cluster_stack == ClusterStack::Pacemaker {
            let nodes = self.options.cluster_stack.node_indices(n / NODES_PER_SITE);
            let status = nodes.contains(&n).then(|| self.run_shell(n, "crm_mon -1")).flatten();
            let online =
                status.as_deref().and_then(|text| text.lines().find(|l| l.contains("Online:")));
            let all_online = online
                .is_some_and(|l| nodes.clone().all(|n| l.contains(&BmcCluster::node_name(n))));
            return !nodes.contains(&n) || all_online;
        }
        let nodes = self.node_indices(n / NODES_PER_SITE);
        !nodes.contains(&n)
            || self.query_node_state(n, DAEMON_RESPONSE_TIMEOUT).is_some_and(|state| {
                state.members.len() == nodes.len()
                    && state.quorate
                    && state.role != NodeRole::Joining
            })
    }

    fn query_node_state(&self, n: usize, timeout: Duration) -> Option<NodeState> {
        let socket = self.bmcs[n].lock_machine().path_seen_from_host("/run/tierce/site.sock")?;
        tierce_rpc::blocking::call(&socket, GetState, timeout).ok()
    }

    /// Returns the machine index and the status of the site's active agent. Returns `None` unless
    /// that agent reports `Participation::Active`.
    pub fn find_active_agent(&self, site: usize) -> Option<(usize, StatusView)> {
        site_machine_indices(site).filter(|n| self.runs_active_agent(*n)).find_map(|n| {
            let status = self.call_agent(n, &GetStatus { linear: false })?.ok()?;
            (status.participation == Participation::Active).then_some((n, status))
        })
    }

    /// True if node `n` runs its site's active agent. The agents on the other nodes only forward
    /// requests to that agent.
    fn runs_active_agent(&self, n: usize) -> bool {
        if self.options.cluster_stack == ClusterStack::Pacemaker {
            return n.is_multiple_of(NODES_PER_SITE);
        }
        let state = self.query_node_state(n, Duration::from_secs(2));
        state.is_some_and(|state| state.active_agent_node == Some(state.node))
    }

    /// Returns `None` if the agent is unreachable or times out.
    pub fn call_agent<C: ControlCall + Clone>(
        &self,
        n: usize,
        request: &C,
    ) -> Option<Result<C::Response, ErrorView>> {
        let socket = self.bmcs[n].lock_machine().path_seen_from_host("/run/tierce/agent.sock")?;
        call_control_socket(&socket, request, DAEMON_RESPONSE_TIMEOUT).ok()
    }

    /// Returns the ticket as the site's active agent reports it.
    pub fn ticket_view(&self, site: usize, name: &str) -> Option<TicketView> {
        let (_, status) = self.find_active_agent(site)?;
        status.tickets.into_iter().find(|ticket| ticket.name == name)
    }

    pub fn machines_running_witness(&self, ticket: &str) -> Vec<usize> {
        let log = self.witness(ticket).log_path().to_string_lossy().replace('/', "-");
        let file = format!("/run/resource-agents/witness{log}.pid");
        let runs = |n: &usize| {
            let machine = self.bmcs[*n].lock_machine();
            let pid = machine
                .path_seen_from_host(&file)
                .and_then(|file| std::fs::read_to_string(file).ok());
            let process =
                pid.and_then(|pid| machine.path_seen_from_host(&format!("/proc/{}", pid.trim())));
            process.is_some_and(|process| process.exists())
        };
        (0..ARBITRATOR_INDEX).filter(runs).collect()
    }

    /// All machines share one witness log per ticket.
    pub fn witness(&self, ticket: &str) -> Witness {
        Witness::new(self.shared_path(&format!("{ticket}.witness")))
    }

    pub fn find_overlapping_witness_runs(&self, ticket: &str) -> Option<[WitnessRun; 2]> {
        let mut runs = self.witness(ticket).run_history();
        runs.sort();
        runs.windows(2)
            .find(|pair| pair[0].ended_at > pair[1].started_at)
            .map(|pair| [pair[0], pair[1]])
    }

    /// The output of `crm_mon`, plus the CIB lines about failures, scores and tickets.
    pub fn format_diagnostics(&self, site: usize) -> String {
        let run_on = |n: usize, command: &str| {
            let commands = self.machine_file_path(n, "commands");
            self.run_shell(n, &format!("PATH={commands}:$PATH; {command}"))
        };
        let grep_cib =
            "cibadmin -Q | grep -E 'last_failure|ticket_state|status-|REPL' | cut -c 1-400";
        let run_on_any = |command| {
            site_machine_indices(site).find_map(|n| run_on(n, command)).unwrap_or_default()
        };
        format!(
            "\n--- {}\n{}{}",
            MEMBER_NAMES[site],
            run_on_any("crm_mon -1"),
            run_on_any(grep_cib)
        )
    }
}
