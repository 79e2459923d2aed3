//! The site's agent, where it runs on this node, and its journal on this node's disk.

use tierce_coordinator::{Input, Journal};
use tierce_store::Completion;
use tokio::sync::{mpsc, oneshot};

use super::{Agent, Task, clock};
use crate::agent::FromNode;
use crate::journal::DiskError;
use crate::limits::MEND_AGAIN;

impl Task {
    pub(super) fn tell_agent(&mut self, what: FromNode) {
        // One that does not listen has to end, and to begin anew.
        if self.agent.as_ref().is_some_and(|agent| agent.tell.try_send(what).is_err()) {
            self.agent = None;
        }
    }

    pub(super) fn begin_agent(&mut self, journal: Box<Journal>) {
        tracing::info!(
            opened = journal.head.opened,
            written = journal.head.written,
            "the agent here acts for the site"
        );
        self.tell_agent(FromNode::Acts(journal));
    }

    /// The connection ends after this message. The turn is free once the process has ended too.
    pub(super) fn end_agent(&mut self, why: &str) {
        tracing::info!(why, "the agent here ends");
        self.tell_agent(FromNode::Ends(why.to_owned()));
        self.agent = None;
    }

    /// Tells the agent until when it may act. It does so only for the ring that the node knows,
    /// because another ring may have another agent.
    pub(super) async fn prolong(&mut self) {
        self.health.acted_at = Some(clock().since);
        if let Ok(Some((ring, until))) = self.membership.lend().await
            && self.view.as_ref().is_some_and(|view| view.ring == ring)
        {
            self.tell_agent(FromNode::Until(until));
        }
    }

    /// The one before, if there was one, is dead.
    pub(super) async fn agent_is_here(
        &mut self,
        tell: mpsc::Sender<FromNode>,
        number: oneshot::Sender<u64>,
    ) {
        let connection = self.awaited(None);
        self.agent = Some(Agent { tell, number: connection });
        let _ = number.send(connection);
        if self.leaving.is_some() {
            // The agent before this one is dead, so its place is free.
            self.end_agent("this node leaves the site");
            return self.agent_has_ended(connection).await;
        }
        if self.disk.is_broken() {
            return self.end_agent("this node's disk does not take the journal");
        }
        self.lender.redeem(&self.membership).await;
        match tierce_store::StoreUuid::random() {
            Ok(id) => self.node.step(clock(), Input::Agent(Some(id.0))),
            Err(e) => self.end_agent(&format!("no random number: {e}")),
        }
    }

    pub(super) async fn agent_has_ended(&mut self, number: u64) {
        if self.agent.is_none() {
            tracing::info!(number, "the agent here has ended");
            self.lender.redeem(&self.membership).await;
            self.node.step(clock(), Input::Agent(None));
        }
    }

    pub(super) fn written(&mut self, write: &Completion) {
        if let Err(why) = self.disk.done(write) {
            return self.journal_fails(&why);
        }
        self.tell_written();
    }

    pub(super) fn tell_written(&mut self) {
        while let Some((write, last)) = self.disk.poll_told() {
            self.tell_agent(FromNode::Written { write, last });
        }
    }

    /// Other nodes have it, but an agent here could not say what is durable (R6).
    pub(super) fn journal_fails(&mut self, why: &DiskError) {
        self.disk.give_up();
        self.mend_at = clock().since + MEND_AGAIN;
        self.alarm(format!("the journal of the site's agent is not kept on this node: {why}"));
        self.end_agent(&why.to_string());
    }

    /// What a full disk did not take is written when it has room again.
    pub(super) fn mend_disk(&mut self) {
        // The whole journal would repeat the records that wait for the CIB.
        if self.cib_writer.is_writing()
            || !(self.disk.is_broken() || self.unkept)
            || clock().since < self.mend_at
        {
            return;
        }
        self.mend_at = clock().since + MEND_AGAIN;
        if self.disk.is_broken() && self.disk.mend(self.node.journal()).is_ok() {
            tracing::info!("the journal of the site's agent is kept here again");
        }
        if self.unkept {
            self.keep();
        }
    }
}
