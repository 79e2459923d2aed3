//! Answers the requests that come through the node's handle.

use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_coordinator::{Input, Role};
use tierce_fencing::Action as Power;

use super::{Done, Task, clock};
use crate::agent::{self, ToNode};
use crate::handle::{Ack, Ask};
use crate::request::{State, TicketUse};
use crate::view::FencingView;
use crate::view::NodeRole;

impl Task {
    pub(super) fn ask(&mut self, ask: Ask) {
        // A failed send is fine: that caller no longer waits for the answer.
        match ask {
            // The loop answers these, because they have to wait.
            Ask::Membership(_) | Ask::Agent(..) | Ask::Reload(..) => {}
            Ask::Cib(tell) => drop(tell.send(self.node.cib().write())),
            Ask::NewCib(known, tell) => {
                let cib = self.node.cib();
                let same = Version::of(cib.root()).is_ok_and(|now| Some(now.to_string()) == known);
                let _ = tell.send((!same).then(|| cib.clone()));
            }
            Ask::State(tell) => drop(tell.send(self.state())),
            Ask::Scraped(tell) => {
                let repairs = self.reconciler.counts();
                let _ = tell.send((self.node.cib().clone(), self.fencings, repairs));
            }
            Ask::Patch(text, tell) => self.patch_cib(text, tell),
            Ask::Compare(new, tell) => {
                let mut found = self.node.compare(&new, clock().moment);
                found.extend(self.protection_consequences(&new));
                let _ = tell.send(found);
            }
            Ask::Push(new, force, tell) => self.push_cib(new, force, tell),
            Ask::Status(changes, tell) => {
                self.step_awaited(tell, |number| Input::Status { number, changes });
            }
            Ask::Hold(held, tell) => self.step_awaited(tell, |number| Input::Hold { number, held }),
            Ask::Extend(leases) => {
                for lease in leases {
                    self.node.step(clock(), Input::Extend(lease));
                }
            }
            Ask::Drain(ticket, term, tell) => {
                self.step_awaited(tell, |number| Input::Drain { number, ticket, term });
            }
            Ask::Uses(ticket, tell) => {
                let active = self.node.uses(&ticket);
                let _ = tell.send(if active { TicketUse::Active } else { TicketUse::Idle });
            }
            Ask::Release(ticket, term, tell) => {
                self.step_awaited(tell, |number| Input::Release { number, ticket, term });
            }
            Ask::Reopen(ticket, at, tell) => {
                self.step_awaited(tell, |number| Input::Reopen { number, ticket, at });
            }
            Ask::Said(number, said) => {
                if self.agent.as_ref().is_some_and(|agent| agent.number == number) {
                    let input = match said {
                        ToNode::Write { number, write } => Input::Write { number, write },
                        ToNode::Whole => Input::Whole,
                    };
                    self.node.step(clock(), input);
                }
            }
            Ask::Gone(number) => {
                // The next agent has already connected, which proves that this one is dead.
                if self.agent.as_ref().is_some_and(|agent| agent.number != number) {
                    return;
                }
                self.agent = None;
                let (control, belief) = (self.file.control.clone(), self.belief);
                self.work.spawn(async move {
                    agent::wait_for_end(&control, belief).await;
                    Done::AgentEnded { number }
                });
            }
            Ask::Fence(node, tell) => {
                if let Err(why) = self.may_prove(&node) {
                    return drop(tell.send(Err(why)));
                }
                // No plan fences a node that is down already.
                if crate::concerns::is_down(self.node.cib(), &node) {
                    return self.switch(&node, Power::Reboot, tell);
                }
                self.step_awaited(tell, |number| Input::RequestFencing { number, node });
            }
            Ask::Alerts(test, tell) => {
                if test {
                    self.alerts.test();
                }
                let _ = tell.send(self.alerts.views());
            }
            Ask::Fencings(tell) => {
                let _ = tell.send(FencingView::all(self.node.cib()));
            }
            Ask::Down(said, tell) => self.is_down(said, tell),
            Ask::Forget(tell) => {
                let number = self.awaited(Some(tell));
                self.cib_writer.durable_requests.insert(number);
                self.node.step(clock(), Input::Forget { number });
            }
            Ask::Leave(tell) => self.begin_leaving(tell),
            Ask::PowerOn(node, tell) => self.switch(&node, Power::On, tell),
            Ask::TryDevices(tell) => self.try_devices(tell),
            Ask::Stopped(resources) => self.stopped_by_guard(resources),
        }
    }

    /// Gives the core a numbered input, whose answer goes to `ack`.
    fn step_awaited(&mut self, ack: Ack, input: impl FnOnce(u64) -> Input) {
        let number = self.awaited(Some(ack));
        self.node.step(clock(), input(number));
    }

    fn patch_cib(&mut self, text: String, reply: Ack) {
        if let Err(refusal) = self.check_patch(&text) {
            return drop(reply.send(Err(refusal.into())));
        }
        let number = self.awaited(Some(reply));
        self.cib_writer.durable_requests.insert(number);
        self.node.step(clock(), Input::Patch { number, text });
    }

    fn push_cib(&mut self, new: Box<Document>, force: bool, reply: Ack) {
        if let Err(refusal) = self.check_push(&new) {
            return drop(reply.send(Err(refusal.into())));
        }
        let number = self.awaited(Some(reply));
        self.cib_writer.durable_requests.insert(number);
        self.node.step(clock(), Input::Push { number, new, force });
    }

    pub(super) fn state(&self) -> State {
        let name = |id: u32| {
            let node = self.file.nodes.iter().find(|node| node.id == id);
            node.map_or_else(|| id.to_string(), |node| node.name.clone())
        };
        let view = self.view.as_ref();
        let role = self.node.role();
        State {
            node: self.file.node.clone(),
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
            settled: (role == Role::Coordinator).then(|| self.node.is_settled()),
            alarms: self.alarms.clone(),
            acting: self.node.acting().map(str::to_owned),
            spared: self.node.spared().iter().map(ToString::to_string).collect(),
        }
    }
}
