//! An operator's decisions on a ticket's data.

use tierce_ticket::command::Command;
use tierce_ticket::data::{ANY_LOSS, Amount, DataOp, Rejoin};
use tierce_ticket::ids::{MemberName, TicketName};
use tierce_wire::control::Reply;
use tokio::time::{Instant, interval_at, sleep};

use super::{Answer, Client, no_such};
use crate::control::answer::{Failure, code, error, inspect};
use crate::facts::Eligibility;
use crate::format::ms;
use crate::limits::{COPY_ACTION, PROGRESS_EVERY, PUBLISH_PAUSE};
use crate::runner::CopyRequest;

fn refused(code: u8, n: &TicketName, what: String, next: impl Into<String>) -> Failure {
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
        let grant = format!("tierce tickets grant {n} --to {to}");
        let Some(data) = &t.data else {
            return Err(refused(code::NOT_NOW, &n, format!("{n} has no [ticket.data]"), grant));
        };
        let amount = amount.unwrap_or(data.amount(ANY_LOSS));
        if let Some((_, holder, _)) = t.holder().filter(|(_, holder, _)| **holder != to) {
            let next = format!("a move loses nothing: tierce tickets move {n} --to {to}");
            return Err(refused(code::NOT_NOW, &n, format!("{holder} holds {n}"), next));
        }
        let sites = scene.facts.sites();
        let Err(why) = t.loss_at(&to, &sites) else {
            return Ok(self.done(format!("{to} may take {n} over without that"), index, None));
        };
        let what = format!("{to} may not take {n} over: {why}");
        match why.price().filter(|_| scene.facts.alive.contains_key(&to)) {
            None => Err(refused(code::NOT_NOW, &n, what, format!("repair {to}, then: {grant}"))),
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
        let mut told = false;
        while has_data && self.begun.elapsed() < COPY_ACTION {
            if self.begun.elapsed() >= PROGRESS_EVERY && !std::mem::replace(&mut told, true) {
                let text = format!("waiting until the copies of {n} show that {to} has the newest");
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            let (n, to) = (n.clone(), to.clone());
            let waits = self.shared.member.read(move |m, _| {
                let (t, sites) = (m.registry()?.ticket_named(&n)?, m.registry()?.site_names());
                let first = t.data.as_ref().is_none_or(|data| data.head().is_none());
                Some(first && (t.data.is_none() || t.loss_at(&to, &sites).is_err()))
            });
            if waits.await.flatten() != Some(true) {
                return;
            }
            sleep(PUBLISH_PAUSE).await;
        }
    }

    /// Rewinds or reseeds this site's copy.
    pub(super) async fn rejoin(&self, n: TicketName, how: Rejoin) -> Answer {
        if self.shared.config().ticket(n.as_str()).is_none_or(|t| t.data.is_none()) {
            let what = format!("this site's file has no [ticket.data] for {n}");
            return Err(refused(code::NO_SUCH, &n, what, "tierce config show"));
        }
        let copies = self.shared.runner.copies();
        let mut done =
            std::pin::pin!(copies.ask(n.as_str(), |tell| CopyRequest::Rejoin(how, tell)));
        let mut every = interval_at(Instant::now() + PROGRESS_EVERY, PROGRESS_EVERY);
        let done = loop {
            tokio::select! {
                done = &mut done => break done,
                _ = every.tick() => {
                    let text = format!("the {how} of {n} is under way");
                    let _ = self.progress.send(Reply::Progress { text }).await;
                }
            }
        };
        let said = done.map_err(|why| {
            let effect = "the copy has not rejoined";
            let next = "see which copy needs what: tierce status";
            error(code::ERROR, why, effect, inspect(Some(n.as_str())), next)
        })?;
        let (text, took_ms) = (format!("the copy of {n} was {said}"), ms(self.begun.elapsed()));
        Ok(Reply::Done { text, term: None, index: None, took_ms })
    }
}
