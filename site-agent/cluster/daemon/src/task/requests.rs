//! Handles the requests that arrive through the node's handle.

use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_coordinator::{Input, Role};
use tierce_fencing::Action as FenceAction;

use super::{BackgroundTaskOutcome, NodeTask, read_clock};
use crate::agent::{self, AgentToNode};
use crate::handle::{AckSender, NodeCommand};
use crate::request::{NodeState, TicketUse};
use crate::site_file::SiteFileStatus;
use crate::view::FencingView;
use crate::view::NodeRole;

impl NodeTask {
    pub(super) fn handle_command(&mut self, command: NodeCommand) {
        // Send errors are ignored: they only mean that the caller has stopped waiting.
        match command {
            // The event loop handles these requests itself, because they are asynchronous.
            NodeCommand::GetMembership(_)
            | NodeCommand::AgentConnected(..)
            | NodeCommand::ReloadSettings(..)
            | NodeCommand::ReloadRingKeys(_) => {}
            NodeCommand::GetCib(reply) => drop(reply.send(self.node.cib().to_xml())),
            NodeCommand::GetCibIfChanged(known_version, reply) => {
                let cib = self.node.cib();
                let is_unchanged = Version::from_element(cib.root())
                    .is_ok_and(|version| Some(version.to_string()) == known_version);
                let _ = reply.send((!is_unchanged).then(|| cib.clone()));
            }
            NodeCommand::GetState(reply) => drop(reply.send(self.node_state())),
            NodeCommand::GetMetricsData(reply) => {
                let repairs = self.reconciler.repair_counts();
                let _ = reply.send((self.node.cib().clone(), self.fencing_counts, repairs));
            }
            NodeCommand::PatchCib(text, reply) => self.patch_cib(text, reply),
            NodeCommand::CompareCib(new, reply) => {
                let mut consequences = self.node.predict_consequences(&new, read_clock().wall);
                consequences.extend(self.predict_protection_losses(&new));
                let [old_delay, new_delay] = [self.node.cib(), &*new]
                    .map(|cib| crate::tie::long_fence_delay_finding(cib, &self.settings));
                let new_delay = new_delay.filter(|new| old_delay.as_ref() != Some(new));
                consequences.extend(new_delay.map(tierce_coordinator::Consequence::Warning));
                let _ = reply.send(consequences);
            }
            NodeCommand::PushCib(new, force, reply) => self.push_cib(new, force, reply),
            NodeCommand::UpdateStatus(changes, reply) => {
                self.submit_request(reply, |id| Input::UpdateStatus { request_id: id, changes });
            }
            NodeCommand::HoldTicket(held, reply) => {
                self.submit_request(reply, |id| Input::HoldTicket { request_id: id, lease: held });
            }
            NodeCommand::ExtendLeases(leases) => {
                for lease in leases {
                    self.node.step(read_clock(), Input::ExtendLease(lease));
                }
            }
            NodeCommand::DrainTicket(ticket, term, reply) => {
                self.submit_request(reply, |id| Input::DrainTicket {
                    request_id: id,
                    ticket,
                    term,
                });
            }
            NodeCommand::GetTicketUse(ticket, reply) => {
                let active = self.node.is_ticket_in_use(&ticket);
                let _ = reply.send(if active { TicketUse::Active } else { TicketUse::Idle });
            }
            NodeCommand::ReleaseTicket(ticket, term, reply) => {
                self.submit_request(reply, |id| Input::ReleaseTicket {
                    request_id: id,
                    ticket,
                    term,
                });
            }
            NodeCommand::ReopenTicket(ticket, requested_at, reply) => {
                self.submit_request(reply, |id| Input::ReopenTicket {
                    request_id: id,
                    ticket,
                    requested_at,
                });
            }
            NodeCommand::AgentMessage(id, message) => {
                if self.agent_connection.as_ref().is_some_and(|agent| agent.id == id) {
                    let input = match message {
                        AgentToNode::WriteJournal { write_id: id, write } => {
                            Input::WriteJournal { write_id: id, write }
                        }
                        AgentToNode::JournalConfirmed => Input::JournalConfirmedComplete,
                    };
                    self.node.step(read_clock(), input);
                }
            }
            NodeCommand::AgentDisconnected(id) => {
                // If a newer agent has connected, the disconnected agent is known to have exited,
                // so there is no need to wait for its exit.
                if self.agent_connection.as_ref().is_some_and(|agent| agent.id != id) {
                    return;
                }
                self.agent_connection = None;
                let (socket, lease_bound) =
                    (self.settings.control_socket.clone(), self.max_agent_lease);
                self.background_tasks.spawn(async move {
                    agent::wait_for_agent_exit(&socket, lease_bound).await;
                    BackgroundTaskOutcome::AgentExited { connection_id: id }
                });
            }
            NodeCommand::FenceNode(node, reply) => {
                if let Err(error) = self.require_fenceable(&node) {
                    return drop(reply.send(Err(error)));
                }
                // The scheduler never fences a node that is already down, so power-cycle it
                // directly.
                if crate::findings::is_confirmed_down(self.node.cib(), &node) {
                    return self.power_on_or_reboot_down_node(&node, FenceAction::Reboot, reply);
                }
                self.submit_request(reply, |id| Input::RequestFencing { request_id: id, node });
            }
            NodeCommand::GetAlertAgents(test, reply) => {
                if test {
                    self.alerts.send_test_event();
                }
                let _ = reply.send(self.alerts.alert_agent_views());
            }
            NodeCommand::GetFencings(reply) => {
                let _ = reply.send(FencingView::read_history(self.node.cib()));
            }
            NodeCommand::ConfirmNodeDown(message, reply) => self.confirm_node_down(message, reply),
            NodeCommand::GetSiteFileStatus(reply) => drop(reply.send(self.site_file_status())),
            NodeCommand::GetSiteFile(reply) => {
                let _ = reply.send(self.node.site_file().and_then(|state| state.file.clone()));
            }
            NodeCommand::ChangeSiteFile(change, reply) => {
                self.submit_request(reply, |id| Input::ChangeSiteFile { request_id: id, change });
            }
            NodeCommand::DiscardJournal(reply) => {
                let id = self.allocate_request_id(Some(reply));
                self.cib_writer.requests_awaiting_disk.insert(id);
                self.node.step(read_clock(), Input::DiscardJournal { request_id: id });
            }
            NodeCommand::Leave(reply) => self.start_shutdown(reply),
            NodeCommand::PowerOnNode(node, reply) => {
                self.power_on_or_reboot_down_node(&node, FenceAction::On, reply);
            }
            NodeCommand::TestFenceDevices(reply) => self.start_fence_device_tests(reply),
            NodeCommand::ReportStopped(resources) => {
                self.reprobe_resources_stopped_by_guard(resources);
            }
        }
    }

    /// Calls `input` with a new request id and feeds the result to `self.node`, whose response goes
    /// to `reply`.
    fn submit_request(&mut self, reply: AckSender, input: impl FnOnce(u64) -> Input) {
        let request_id = self.allocate_request_id(Some(reply));
        self.node.step(read_clock(), input(request_id));
    }

    fn patch_cib(&mut self, text: String, reply: AckSender) {
        if let Err(refusal) = self.refuse_patch_losing_protection(&text) {
            return drop(reply.send(Err(refusal.into())));
        }
        let request_id = self.allocate_request_id(Some(reply));
        self.cib_writer.requests_awaiting_disk.insert(request_id);
        self.node.step(read_clock(), Input::Patch { request_id, patchset: text });
    }

    fn push_cib(&mut self, new: Box<Document>, force: bool, reply: AckSender) {
        if let Err(refusal) = self.refuse_cib_losing_protection(&new) {
            return drop(reply.send(Err(refusal.into())));
        }
        let request_id = self.allocate_request_id(Some(reply));
        self.cib_writer.requests_awaiting_disk.insert(request_id);
        self.node.step(read_clock(), Input::Push { request_id, cib: new, force });
    }

    fn site_file_status(&self) -> Option<SiteFileStatus> {
        let state = self.ring_view.as_ref().and(self.node.site_file())?;
        let NodeState { quorate, members, .. } = self.node_state();
        let reports = members.iter().map(|node| (node.clone(), state.reports.get(node).cloned()));
        Some(SiteFileStatus {
            version: state.version(),
            is_quorate: quorate,
            reports: reports.collect(),
        })
    }

    pub(super) fn node_state(&self) -> NodeState {
        let name = |id: u32| {
            let node = self.settings.nodes.iter().find(|node| node.id == id);
            node.map_or_else(|| id.to_string(), |node| node.name.clone())
        };
        let view = self.ring_view.as_ref();
        let role = self.node.role();
        NodeState {
            node: self.settings.node.clone(),
            role: match role {
                Role::Joining => NodeRole::Joining,
                Role::Member => NodeRole::Member,
                Role::Coordinator => NodeRole::Coordinator,
            },
            coordinator: self.node.coordinator().map(|id| id.0),
            quorate: view.is_some_and(|view| view.quorum.quorate),
            ring: view.map(|view| view.ring.to_string()),
            members: view
                .map_or_else(Vec::new, |v| v.members.iter().map(|m| name(m.node.0)).collect()),
            settled: (role == Role::Coordinator).then(|| self.node.is_idle_coordinator()),
            alarms: self.recent_alarms.clone(),
            active_agent_node: self.node.active_agent_node().map(str::to_owned),
            is_journal_confirmed: self.node.journal().is_complete,
            withheld_fencings: self
                .node
                .withheld_fencings()
                .iter()
                .map(ToString::to_string)
                .collect(),
        }
    }
}
