//! An operator's decisions on a ticket's data, and the questions of the nodes that have its copies.

use std::collections::BTreeMap;

use tierce_api::control::{CopyFacts, Done, Reply};
use tierce_config::Config;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::data::{ANY_LOSS, Amount, CopyRole, DataOp, Rejoin, Unfit};
use tierce_ticket::ids::{MemberName, TicketName};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at, sleep, timeout_at};

use super::{Answer, Client, no_such};
use crate::backend::SiteBackend;
use crate::control::answer::{Failure, code, error, inspect, usage};
use crate::copy_facts::facts;
use crate::data::driver::Copies;
use crate::facts::Eligibility;
use crate::format::ms;
use crate::limits::{COPY_ACTION, COPY_POLL, COPY_STARTUP_TIMEOUT, PROGRESS_EVERY, PUBLISH_PAUSE};

fn refused(code: u8, n: &TicketName, what: String, next: impl Into<Remedy>) -> Failure {
    error(code, what, "nothing has changed", inspect(Some(n.as_str())), next).into()
}

impl Client<'_> {
    /// Records that a takeover by `to` may lose so much, if that is needed and enough.
    pub(super) async fn accept_loss(
        &self,
        n: TicketName,
        to: MemberName,
        amount: Option<Amount>,
    ) -> Answer {
        let (index, _) = self.command(Command::Read, None).await?;
        let scene = self.look(Eligibility::None).await?;
        let t = scene.facts.ticket(n.as_str()).ok_or_else(|| no_such(&scene, n.as_str()))?;
        let grant = Tierce::TicketsGrant(&n, &to);
        let Some(data) = &t.data else {
            return Err(refused(code::NOT_NOW, &n, format!("{n} has no [ticket.data]"), grant));
        };
        let amount = amount.unwrap_or(data.amount(ANY_LOSS));
        if let Some((_, holder, _)) = t.holder().filter(|(_, holder, _)| **holder != to) {
            let next = remedy!("a move loses nothing: {}", Tierce::TicketsMove(&n, &to));
            return Err(refused(code::NOT_NOW, &n, format!("{holder} holds {n}"), next));
        }
        let sites = scene.facts.sites();
        let Err(why) = t.loss_at(&to, &sites) else {
            return Ok(self.done(format!("{to} may take {n} over without that"), index, None));
        };
        let what = format!("{to} may not take {n} over: {why}");
        match why.price().filter(|_| scene.facts.alive.contains_key(&to)) {
            None => Err(refused(code::NOT_NOW, &n, what, remedy!("repair {to}, then: {grant}"))),
            Some(price) if price > amount.count || amount.unit != data.max_loss.unit() => {
                let what = format!("{what}; {amount} does not cover that");
                Err(refused(code::UNSAFE, &n, what, t.way_with_loss(&to, price)))
            }
            Some(_) => {
                let text = format!("the loss is accepted for {to}");
                let op = Box::new(DataOp::AcceptLoss { site: to, count: amount.count });
                self.simple(Command::Data { name: n.clone(), op }, Some(n.as_str()), text).await
            }
        }
    }

    /// Gives the copies a moment to be reported, as after a reload that has added the data.
    pub(super) async fn await_copies(&self, n: &TicketName, to: &MemberName) {
        let has_data = self.shared.config().ticket(n.as_str()).is_some_and(|t| t.data.is_some());
        let (mut progress_due, mut timeout) = (PROGRESS_EVERY, COPY_ACTION);
        while has_data && self.begun.elapsed() < timeout {
            if self.begun.elapsed() >= progress_due {
                progress_due += PROGRESS_EVERY;
                let text = format!("waiting until the copies of {n} show that {to} has the newest");
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            let (n, to) = (n.clone(), to.clone());
            let obstacle = self.shared.member.read(move |m, _| {
                let (t, sites) = (m.registry()?.ticket_named(&n)?, m.registry()?.site_names());
                let Some(data) = &t.data else { return Some(Unfit::NoReport) };
                t.loss_at(&to, &sites).err().filter(|_| data.head().is_none())
            });
            match obstacle.await.flatten() {
                None => return,
                Some(Unfit::NotRunning(CopyRole::Starting)) => timeout = COPY_STARTUP_TIMEOUT,
                Some(_) => {}
            }
            sleep(PUBLISH_PAUSE).await;
        }
    }

    /// Answers the agent of a node, as soon as the situation of some copy is not in `unless`.
    pub(super) async fn copies(&self, node: String, unless: &[u64]) -> BTreeMap<String, CopyFacts> {
        let config = self.shared.config();
        if config.own_nodes().iter().any(|known| known.name == node) {
            self.shared.state().nodes_heard.insert(node, std::time::Instant::now());
        }
        let with_data = config.tickets.iter().filter(|t| t.data.is_some());
        let names: Vec<String> = with_data.map(|t| t.name.clone()).collect();
        let mut changed = self.shared.changed.subscribe();
        loop {
            let tickets = facts(self.shared, names.clone()).await;
            let same = tickets.values().map(|facts| &facts.situation).eq(unless);
            if !same || timeout_at(self.begun + COPY_POLL, changed.changed()).await.is_err() {
                return tickets;
            }
        }
    }

    /// Commits what the agent of a node says of its copy.
    pub(super) async fn commit_data_op(
        &self,
        n: TicketName,
        op: Box<DataOp>,
    ) -> Answer<BTreeMap<String, CopyFacts>> {
        if op.speaker() != Some(self.shared.name.as_str()) {
            return Err(usage("the operation is not about a copy at this site"));
        }
        self.command(Command::Data { name: n.clone(), op }, Some(n.as_str())).await?;
        Ok(facts(self.shared, vec![n.to_string()]).await)
    }

    /// Rewinds or reseeds this machine's copy.
    pub(super) async fn rejoin(&self, n: TicketName, how: Rejoin) -> Answer {
        let copies = self.shared.runner.copies();
        rejoin(
            self.shared.runner.backend(),
            &self.shared.config(),
            Some(copies),
            n.as_str(),
            how,
            &self.progress,
        )
        .await
    }
}

/// Rewinds or reseeds this machine's copy. `copies` are the tasks at a site of one machine.
pub(in crate::control) async fn rejoin(
    backend: &dyn SiteBackend,
    config: &Config,
    copies: Option<&Copies>,
    n: &str,
    how: Rejoin,
    progress: &mpsc::Sender<Reply>,
) -> Answer {
    let data = config.ticket(n).and_then(|t| t.data.as_ref());
    if data.is_none_or(|data| data.own_copy(config).is_none()) {
        let what = format!("this machine has no copy of {n}");
        let next = remedy!("type it on the machine whose copy needs it: {}", Tierce::Status);
        return Err(
            error(code::NO_SUCH, what, "nothing has changed", inspect(Some(n)), next).into()
        );
    }
    let mut done = backend.rejoin_copy(copies, n, how);
    let begun = Instant::now();
    let mut every = interval_at(begun + PROGRESS_EVERY, PROGRESS_EVERY);
    let done = loop {
        tokio::select! {
            done = &mut done => break done,
            _ = every.tick() => {
                let text = format!("the {how} of {n} is under way");
                let _ = progress.send(Reply::Progress { text }).await;
            }
        }
    };
    let said = done.map_err(|why| {
        let effect = "the copy has not rejoined";
        let next = remedy!("see which copy needs what: {}", Tierce::Status);
        error(code::ERROR, why.to_string(), effect, inspect(Some(n)), next)
    })?;
    let (text, took_ms) = (format!("the copy of {n} was {said}"), ms(begun.elapsed()));
    Ok(Done { text, term: None, index: None, took_ms })
}
