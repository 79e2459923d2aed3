//! What each request does. Names and words are checked here, where they enter.

mod agent;
mod alone;
mod authority;
pub(super) mod data;
mod protection;
mod remove;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::{
    Ask, CopyFacts, DecisionView, Done, HookView, PlanView, PolicyView, Reply, StatusView,
    TicketView,
};
use tierce_api::query::{
    CommitCopy, GetAlerts, GetCopies, GetHistory, GetPlan, GetStatus, GetTicket, Handler, dispatch,
};
use tierce_config::TicketConfig;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::{AttributeScope, Command, Outcome};
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{LossPolicy, Policy, Proof, SiteState};
use tierce_ticket::ids::{LogIndex, MemberName, NameError, StoreId, Term, TicketName};
use tierce_ticket::registry::Holding;
use tierce_ticket::report::{SiteUpdate, TicketUpdate};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::answer::{self, Failure, code, error, inspect, not_done, usage};
use super::wait::{Goal, wait};
use crate::abilities;
use crate::facts::{Eligibility, Facts};
use crate::format::ms;
use crate::limits::{LOOK_AROUND, PUBLISH_PAUSE, REPORT_REFRESH_TIMEOUT};
use crate::limits::{MAX_HISTORY, PROGRESS_EVERY, TICKET_APPEARS};
use crate::shared::Shared;
use crate::view::Scene;

type Answer<T = Done> = Result<T, Failure>;

/// Answers one request.
pub(super) async fn answer(shared: &Arc<Shared>, ask: Ask, progress: mpsc::Sender<Reply>) -> Reply {
    let c = Client { shared, progress, begun: Instant::now() };
    answer::reply(dispatch(&c, ask).await)
}

struct Client<'a> {
    shared: &'a Arc<Shared>,
    progress: mpsc::Sender<Reply>,
    begun: Instant,
}

fn name<T: FromStr<Err = NameError>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|e: NameError| usage(e.to_string()))
}

impl Handler for Client<'_> {
    type Error = Failure;

    fn unsupported() -> Failure {
        usage("tenants belong to an arbitrator; this is a site's agent")
    }

    async fn execute(&self, ask: Ask) -> Answer {
        match ask {
            Ask::SetTicket { name: n, policy } => self.set_ticket(name(&n)?, &policy).await,
            Ask::RemoveTicket { name: n } => self.remove_ticket(name(&n)?).await,
            Ask::Grant { name: n, to, wait_ms } => {
                self.await_ticket(name(&n)?).await?;
                self.grant(name(&n)?, name(&to)?, wait_ms).await
            }
            Ask::Revoke { name: n, note, wait_ms } => {
                let n: TicketName = name(&n)?;
                self.check_handover(&n, None, wait_ms).await?;
                self.give_up(Command::Revoke { name: n.clone(), note }, n, wait_ms).await
            }
            Ask::ForcedRevoke { name: n, note, wait_ms } => {
                let n: TicketName = name(&n)?;
                self.give_up(Command::ForcedRevoke { name: n.clone(), note }, n, wait_ms).await
            }
            Ask::Move { name: n, to, note, wait_ms } => {
                let (n, to) = (name(&n)?, name(&to)?);
                self.check_handover(&n, Some(&to), wait_ms).await?;
                self.move_to(n, to, note, wait_ms).await
            }
            Ask::ForceMove { name: n, to, note, wait_ms } => {
                self.move_to(name(&n)?, name(&to)?, note, wait_ms).await
            }
            Ask::CancelMove { name: n, note } => {
                let command = Command::CancelMove { name: name(&n)?, note };
                self.simple(command, Some(&n), format!("the handover of {n} is called off")).await
            }
            Ask::Hold { name: n, note } => {
                let command = Command::Hold { name: name(&n)?, note };
                self.simple(command, Some(&n), format!("{n} does not move by itself any more"))
                    .await
            }
            Ask::AcceptLoss { name: n, to, amount } => {
                self.accept_loss(name(&n)?, name(&to)?, amount).await
            }
            Ask::Rejoin { name: n, how } => self.rejoin(name(&n)?, how).await,
            Ask::Resume { name: n } => self.resume(name(&n)?).await,
            Ask::SetAttribute { site, ticket, name: attribute, value } => {
                self.set_attribute(&site, ticket.as_deref(), &attribute, value).await
            }
            Ask::RecordDrill { name, site, at } => {
                self.record(&name, &site, TicketUpdate::DrilledAt(at)).await
            }
            Ask::RecordEvacuated { name, site, evacuated } => {
                self.record(&name, &site, TicketUpdate::Evacuated(evacuated)).await
            }
            Ask::SetEvacuationLock { site, id, note } => {
                let text =
                    if note.is_some() { "the lock is taken" } else { "the lock is released" };
                let update = Box::new(SiteUpdate::EvacuationLock { id, note });
                let command = Command::RecordSite { site: name(&site)?, update };
                self.simple(command, None, text.to_owned()).await
            }
            Ask::DeclareSite { site, state, note } => self.declare(&site, state, note).await,
            Ask::ConfirmDown { site, note } => {
                let command =
                    Command::ConfirmDown { site: name(&site)?, proof: Proof::Operator, note };
                let text = format!("{site} is confirmed to be down; its tickets may be granted");
                self.simple(command, None, text).await
            }
            Ask::Admit { member } => self.admit(&member).await,
            Ask::NewAuthority => self.new_authority().await,
            Ask::RemoveMember { member } => self.remove_member(&member).await,
            Ask::GoAlone { unsigned } => self.go_alone(unsigned).await,
            Ask::ForceGrant { name: n, wait_ms } => self.force_grant(name(&n)?, wait_ms).await,
            Ask::LocalRevoke { name: n, wait_ms } => self.local_revoke(name(&n)?, wait_ms).await,
            Ask::Dump { reason } => self.dump(reason).await,
            Ask::Reload => self.reload().await,
            Ask::Stop { release } => self.stop(release).await,
            // `dispatch` passes no query here. The list keeps the match exhaustive.
            Ask::Status { .. }
            | Ask::Ticket { .. }
            | Ask::Plan { .. }
            | Ask::History { .. }
            | Ask::Copies { .. }
            | Ask::CommitCopy { .. }
            | Ask::Alerts { .. }
            | Ask::TenantList { .. }
            | Ask::TenantAdd { .. }
            | Ask::TenantRemove { .. } => Err(Self::unsupported()),
        }
    }

    async fn get_status(&self, query: GetStatus) -> Answer<StatusView> {
        if query.linear {
            self.command(Command::Read, None).await?;
        }
        let scene = self.look(Eligibility::All).await?;
        self.off_thread(move || scene.status_view()).await
    }

    async fn get_ticket(&self, query: GetTicket) -> Answer<TicketView> {
        let n = query.name.as_str();
        let scene = self.look(Eligibility::Of(name(n)?)).await?;
        match scene.facts.ticket(n) {
            Some(t) => Ok(scene.ticket_view(t)),
            None => Err(no_such(&scene, n)),
        }
    }

    async fn get_plan(&self, query: GetPlan) -> Answer<PlanView> {
        let n = query.name.as_str();
        self.await_ticket(name(n)?).await?;
        let to: Option<MemberName> = query.to.as_deref().map(name).transpose()?;
        let scene = self.look(Eligibility::Of(name(n)?)).await?;
        match scene.facts.ticket(n) {
            Some(t) => Ok(scene.plan_view(t, to.as_ref())),
            None => Err(no_such(&scene, n)),
        }
    }

    async fn get_history(&self, query: GetHistory) -> Answer<Vec<DecisionView>> {
        let limit = query.limit.min(MAX_HISTORY) as usize;
        let reader = self.shared.history.reader();
        let found = self.off_thread(move || reader.newest(query.name.as_deref(), limit)).await?;
        found.map_err(|why| {
            let effect = "decisions are taken and kept in the ledger nevertheless";
            let safer = remedy!("restart the agent: a damaged index is set aside and rebuilt");
            Failure::from(error(
                code::ERROR,
                why.to_string(),
                effect,
                remedy!("the agent's log"),
                safer,
            ))
        })
    }

    async fn get_alerts(&self, query: GetAlerts) -> Answer<Vec<HookView>> {
        if query.test {
            crate::alerts::test(self.shared);
        }
        Ok(self.shared.hooks.views())
    }

    async fn get_copies(&self, query: GetCopies) -> Answer<BTreeMap<String, CopyFacts>> {
        Ok(self.copies(query.node, &query.unless).await)
    }

    async fn commit_copy(&self, query: CommitCopy) -> Answer<BTreeMap<String, CopyFacts>> {
        self.commit_data_op(name(&query.name)?, query.op).await
    }
}

impl Client<'_> {
    // ----- looking -------------------------------------------------------------------------

    async fn look(&self, which: Eligibility) -> Result<Scene, Failure> {
        Scene::look(self.shared, which).await.ok_or_else(answer::ended)
    }

    /// Gives a ticket of the file a moment to appear in the ledger, as after the founding.
    async fn await_ticket(&self, n: TicketName) -> Result<(), Failure> {
        if self.shared.config().ticket(n.as_str()).is_none() {
            return Ok(());
        }
        loop {
            let wanted = n.clone();
            let lacks = self.shared.member.read(move |m, _| {
                let lacks = m.registry().is_none_or(|d| d.ticket_named(&wanted).is_none());
                lacks.then(|| m.leader().is_some())
            });
            let Some(has_leader) = lacks.await.flatten() else { return Ok(()) };
            let late = self.begun.elapsed() >= TICKET_APPEARS;
            if late && !has_leader {
                return Ok(()); // the command says that there is no majority
            }
            if late {
                return Err(Failure::from(error(
                    code::NO_SUCH,
                    format!("there is no ticket {n} in the ledger, although agent.toml has it"),
                    "nothing has changed",
                    Tierce::Sites,
                    remedy!(
                        "just after a join, try again; otherwise connect the site that is first \
                         in the alphabet, and put the ticket into its file: that site creates \
                         tickets"
                    ),
                )));
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
    }

    /// Views of thousands of tickets take a while: not on the thread that renews leases.
    async fn off_thread<R: Send + 'static>(
        &self,
        make: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Failure> {
        tokio::task::spawn_blocking(make).await.map_err(|_| answer::ended())
    }

    // ----- deciding ------------------------------------------------------------------------

    /// A command; a client that waits longer than a second hears for what.
    async fn command(
        &self,
        command: Command,
        ticket: Option<&str>,
    ) -> Result<(LogIndex, Option<Term>), Failure> {
        let outcome = self.shared.member.command(command);
        tokio::pin!(outcome);
        let mut every = tokio::time::interval_at(Instant::now() + PROGRESS_EVERY, PROGRESS_EVERY);
        let outcome = loop {
            tokio::select! {
                done = &mut outcome => break done,
                _ = every.tick() => {
                    let text = format!(
                        "waiting for the ledger's decision, for {} at the most",
                        crate::format::about(tierce_ticket::limits::COMMAND_WAIT)
                    );
                    let _ = self.progress.send(Reply::Progress { text }).await;
                }
            }
        };
        match (not_done(&outcome, ticket), outcome) {
            (None, Outcome::Done { index, term }) => Ok((index, term)),
            (Some(e), _) => Err(e.into()),
            (None, _) => Err(answer::ended()),
        }
    }

    fn done(&self, text: String, index: LogIndex, term: Option<Term>) -> Done {
        let took_ms = ms(self.begun.elapsed());
        Done { text, term: term.map(|t| t.0), index: Some(index.0), took_ms }
    }

    /// A command that is done when it is decided.
    async fn simple(&self, command: Command, ticket: Option<&str>, text: String) -> Answer {
        let (index, term) = self.command(command, ticket).await?;
        Ok(self.done(text, index, term))
    }

    async fn grant(&self, n: TicketName, to: MemberName, wait_ms: u64) -> Answer {
        self.await_copies(&n, &to).await;
        self.must_serve(&n, &to).await?;
        self.await_stray_stops(&n, &to, wait_ms).await?;
        let risk = self.grant_risk(&n, &to).await;
        let command = Command::Grant { name: n.clone(), to: to.clone() };
        let index = match self.command(command, Some(n.as_str())).await {
            Ok((index, _)) => index,
            // The ticket may be there already, even through this command. A command that is
            // repeated after a change of leader can find its own result.
            Err(refused) => match self.held_by(&n).await {
                Some((site, term)) if site == to => term.index(),
                _ => return Err(refused),
            },
        };
        let mut done = self.wait(&n, Goal::Runs { to, index }, wait_ms).await?;
        done.text.extend(risk.map(|risk| format!("; {risk}")));
        Ok(done)
    }

    /// Refuses a site that would hold the ticket and run nothing.
    async fn must_serve(&self, n: &TicketName, to: &MemberName) -> Result<(), Failure> {
        loop {
            let (asked, site) = (n.clone(), to.clone());
            let read = self.shared.member.read(move |m, _| {
                abilities::nothing_to_run(m.registry()?, m.registry()?.ticket_named(&asked)?, &site)
            });
            let Some(why) = read.await.flatten() else { return Ok(()) };
            // The site may have got its resources just now, and not have published that yet.
            if self.begun.elapsed() >= 2 * LOOK_AROUND {
                let (what, inspect) =
                    (format!("{to} cannot run {n}: {why}"), answer::inspect(Some(n.as_str())));
                let next = remedy!("at {to}: add the resources to agent.toml, or to the CIB");
                return Err(answer::error(
                    code::NOT_NOW,
                    what,
                    "nothing has changed",
                    inspect,
                    next,
                )
                .into());
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
    }

    /// Refuses a move or a revoke that would stop the service in vain. A site's report may be older
    /// than its repair, so this waits for the next one first.
    async fn check_handover(
        &self,
        n: &TicketName,
        to: Option<&MemberName>,
        wait_ms: u64,
    ) -> Result<(), Failure> {
        let timeout = REPORT_REFRESH_TIMEOUT.min(Duration::from_millis(wait_ms));
        let mut announced = false;
        loop {
            let scene = self.look(Eligibility::None).await?;
            let ticket = scene.facts.ticket(n.as_str());
            if let Some(Holding::Held { site, handover: Some(_), .. }) = ticket.map(|t| &t.holding)
                && to == Some(site)
            {
                let (what, look) =
                    (format!("{site} is still stopping {n}"), inspect(Some(n.as_str())));
                let next = remedy!("use cancel-move: {site} then starts it again after that stop");
                return Err(error(code::NOT_NOW, what, "nothing has changed", look, next).into());
            }
            let mut obstacle = ticket.and_then(|t| scene.handover_obstacle(t, to));
            // This site's report lacks a maintenance that has only just begun.
            if obstacle.is_none()
                && to != Some(&self.shared.name)
                && self.shared.runner.backend().runs_unmanaged(n.as_str()).await
            {
                obstacle = Some(abilities::unmanaged_reason(&self.shared.name));
            }
            let Some(why) = obstacle else {
                return Ok(());
            };
            if self.begun.elapsed() >= timeout {
                let next = match to {
                    Some(to) => format!("or: {}", Tierce::TicketsMoveForce(&n, &to)),
                    None => format!("or at the holder: {}", Tierce::TicketsRevokeForce(&n)),
                };
                let (look, next) =
                    (inspect(Some(n.as_str())), remedy!("remove the cause ({}), {next}", why.next));
                return Err(
                    error(code::NOT_NOW, why.text, "nothing has changed", look, next).into()
                );
            }
            if !std::mem::replace(&mut announced, true) {
                let limit = crate::format::about(timeout);
                let text = format!("waiting up to {limit} for a newer report: {}", why.text);
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
    }

    /// Who holds a ticket, and under which term.
    async fn held_by(&self, n: &TicketName) -> Option<(MemberName, Term)> {
        let asked = n.clone();
        let read = self.shared.member.read(move |m, _| {
            let t = m.registry().and_then(|d| d.ticket_named(&asked));
            t.and_then(|t| t.holder()).map(|(_, site, term)| (site.clone(), term))
        });
        read.await.flatten()
    }

    async fn move_to(&self, n: TicketName, to: MemberName, note: String, wait_ms: u64) -> Answer {
        let checked = Instant::now();
        let command = Command::Move { name: n.clone(), to: to.clone(), note };
        let from = self.held_by(&n).await;
        let (index, _) = self.command(command, Some(n.as_str())).await?;
        let done = self.wait(&n, Goal::Runs { to: to.clone(), index }, wait_ms).await?;
        // In the ledger, the time outlasts a restart, and every site can plan with it.
        if let Some((from, _)) = from {
            let moved = TicketUpdate::Moved { to, took_ms: ms(checked.elapsed()) };
            let record = Command::record_ticket(&n, &from, moved);
            let member = self.shared.member.clone();
            tokio::spawn(async move { member.command(record).await });
        }
        Ok(done)
    }

    async fn give_up(&self, command: Command, n: TicketName, wait_ms: u64) -> Answer {
        let term = self.held_by(&n).await.map(|(_, term)| term);
        let (index, _) = self.command(command, Some(n.as_str())).await?;
        self.wait(&n, Goal::Free { term, index }, wait_ms).await
    }

    async fn wait(&self, n: &TicketName, goal: Goal, wait_ms: u64) -> Answer {
        wait(self.shared, n, goal, self.begun, wait_ms, &self.progress).await
    }

    /// Ends a hold, and clears the failed starts of all sites.
    async fn resume(&self, n: TicketName) -> Answer {
        let scene = self.look(Eligibility::None).await?;
        let Some(t) = scene.facts.ticket(n.as_str()) else {
            return Err(no_such(&scene, n.as_str()));
        };
        let mut steps = Vec::new();
        for site in &scene.facts.sites() {
            if t.start_at(site).is_some_and(|told| told.result.is_err()) {
                let command = Command::record_ticket(&n, site, TicketUpdate::Start(None));
                steps.push((command, format!("{site} may start {n} again")));
            }
        }
        if let Some(site) = t.diverged() {
            let command = Command::record_ticket(&n, site, TicketUpdate::Diverged(false));
            steps.push((command, format!("the data of {n} counts as checked")));
        }
        if steps.is_empty() || t.hold.is_some() {
            steps.push((
                Command::Resume { name: n.clone() },
                format!("{n} may move by itself again"),
            ));
        }
        let (mut index, mut said) = (LogIndex(0), Vec::new());
        for (command, text) in steps {
            (index, _) = self.command(command, Some(n.as_str())).await?;
            said.push(text);
        }
        Ok(self.done(said.join("; "), index, None))
    }

    async fn set_ticket(&self, n: TicketName, view: &PolicyView) -> Answer {
        let asked = n.clone();
        let read = self.shared.member.read(move |m, _| {
            let d = m.registry();
            let old = d.and_then(|d| d.ticket_named(&asked)).map(|t| t.policy.clone());
            (old, d.map(|d| d.configuration().timing))
        });
        let (old, timing) = read.await.ok_or_else(answer::ended)?;
        let timing = timing.unwrap_or_else(|| self.shared.config().timing());
        let made = old.is_none();
        let default = bare_ticket(n.as_str()).policy(&timing);
        let policy = policy_from(view, old.unwrap_or(default))?;
        let file = self.shared.config();
        if policy.loss != LossPolicy::Freeze
            && file.ticket(n.as_str()).is_some_and(TicketConfig::freezes)
        {
            let what = format!("agent.toml says loss policy freeze, so no guard would stop {n}");
            let next = remedy!("change the file at each site, then: {}", Tierce::ConfigReload);
            return Err(error(
                code::UNSAFE,
                what,
                "nothing has changed",
                Tierce::ConfigCheck,
                next,
            )
            .into());
        }
        self.check_protection(&n, &policy).await?;
        let text = format!("{n} is {}", if made { "made" } else { "changed" });
        self.simple(Command::SetTicket { name: n.clone(), policy }, Some(n.as_str()), text).await
    }

    async fn remove_ticket(&self, n: TicketName) -> Answer {
        if self.shared.config().ticket(n.as_str()).is_some() {
            return Err(Failure::from(error(
                code::NOT_NOW,
                format!("{n} is named in this site's file: it would be made again"),
                "nothing has changed",
                Tierce::ConfigCheck,
                remedy!("take it out of the sites' files, reload them, then remove it"),
            )));
        }
        let text = format!("{n} is removed");
        self.simple(Command::RemoveTicket { name: n.clone() }, Some(n.as_str()), text).await
    }

    async fn set_attribute(
        &self,
        site: &str,
        ticket: Option<&str>,
        attribute: &str,
        value: Option<String>,
    ) -> Answer {
        let site: MemberName = name(site)?;
        let text = match &value {
            Some(v) => format!("{attribute} at {site} is {v:?}"),
            None => format!("{attribute} at {site} is removed"),
        };
        let scope = match ticket {
            Some(t) => AttributeScope::TicketAt(name(t)?, site),
            None => AttributeScope::Site(site),
        };
        let command = Command::SetAttribute { scope, name: name(attribute)?, value };
        self.simple(command, ticket, text).await
    }

    async fn record(&self, ticket: &str, site: &str, update: TicketUpdate) -> Answer {
        let command = Command::record_ticket(&name(ticket)?, &name(site)?, update);
        self.simple(command, Some(ticket), format!("the record of {ticket} at {site} is set")).await
    }

    async fn declare(&self, site: &str, state: SiteState, note: String) -> Answer {
        let command = Command::DeclareSite { site: name(site)?, state, note };
        self.simple(command, None, format!("{site} is declared {state}")).await
    }

    async fn admit(&self, member: &str) -> Answer {
        let n: MemberName = name(member)?;
        let planned = self.shared.config().plan().members.into_iter().find(|m| m.name == n);
        let known = n.clone();
        let read = self.shared.member.read(move |m, _| {
            let c = m.ledger().map(|l| l.configuration().0);
            c.and_then(|c| {
                c.members().find(|(_, m)| m.name == known).map(|(_, m)| m.addresses.clone())
            })
        });
        let addresses = match (planned, read.await.flatten()) {
            (Some(p), _) => p.addresses,
            (None, Some(known)) => known,
            (None, None) => Vec::new(),
        };
        // Without a store in it the leader takes the one that the member presents, with its role.
        let store = StoreId::default();
        let command = Command::Admit { name: n.clone(), role: Role::Site, store, addresses };
        let (index, _) = self.command(command, None).await?;
        if !self.votes(&n).await? {
            return Err(Failure::from(error(
                code::NOT_NOW,
                format!("{member} is a member, but it does not answer this site's renewals"),
                "its vote is still missing",
                remedy!("at {member}: {}", Tierce::Status),
                remedy!(
                    "if its store is an old copy: move the store away, restart it, and admit it \
                     again"
                ),
            )));
        }
        Ok(self.done(format!("{member} is admitted and votes"), index, None))
    }

    /// Waits for a promise of this member, for two leases at most.
    async fn votes(&self, member: &MemberName) -> Result<bool, Failure> {
        let timing = self.shared.config().timing();
        let until = Instant::now() + timing.promise * 2;
        loop {
            let f =
                self.shared.member.read(Facts::beside_tickets).await.ok_or_else(answer::ended)?;
            let promised =
                f.voter(member).and_then(|v| v.until).is_some_and(|at| at > f.now.holder);
            if promised || Instant::now() >= until {
                return Ok(promised);
            }
            let text = format!("waiting for the first vote of {member}");
            let _ = self.progress.send(Reply::Progress { text }).await;
            tokio::time::sleep(PROGRESS_EVERY).await;
        }
    }
}

fn busy() -> Failure {
    let safer = remedy!("try again in a moment");
    Failure::from(error(
        code::RETRY,
        "the agent is busy",
        "nothing has changed",
        inspect(None),
        safer,
    ))
}

fn no_such(scene: &Scene, n: &str) -> Failure {
    let (quorate, known) = (scene.facts.quorate(), scene.facts.registry.is_some());
    if !quorate && !known {
        let why = scene.facts.why_not_quorate();
        let safer = remedy!("ask a member that reaches a majority");
        return Failure::from(error(
            code::NO_QUORUM,
            why,
            "nothing is known",
            inspect(None),
            safer,
        ));
    }
    let safer = remedy!("for the names: {}", Tierce::Tickets);
    Failure::from(error(
        code::NO_SUCH,
        format!("there is no ticket {n}"),
        "nothing has changed",
        inspect(None),
        safer,
    ))
}

fn bare_ticket(name: &str) -> TicketConfig {
    TicketConfig { name: name.to_owned(), ..TicketConfig::default() }
}

/// The policy with what the client says; what it leaves out stays.
fn policy_from(view: &PolicyView, old: Policy) -> Result<Policy, Failure> {
    let mut p = old;
    p.mode = view.mode.unwrap_or(p.mode);
    p.regrant = view.regrant.unwrap_or(p.regrant);
    p.loss = view.loss.unwrap_or(p.loss);
    if let Some(sites) = &view.prefer {
        p.prefer = sites.iter().map(|s| name(s)).collect::<Result<_, _>>()?;
    }
    p.one_move_per = view.one_move_per.map_or(p.one_move_per, Duration::from);
    if let Some(r) = &view.require {
        p.require =
            r.iter().map(|(k, v)| Ok((name(k)?, v.clone()))).collect::<Result<_, Failure>>()?;
    }
    p.stop_budget = view.stop_budget.map_or(p.stop_budget, Duration::from);
    Ok(p)
}

#[cfg(test)]
mod tests {
    use tierce_ticket::entry::Mode;
    use tierce_ticket::timing::Profile;

    use super::*;

    #[test]
    fn a_policy_changes_only_in_what_is_said() {
        let timing = Profile::Lan.timing();
        let old = bare_ticket("web").policy(&timing);
        let view = PolicyView {
            mode: Some(Mode::Auto),
            one_move_per: Some("5s".parse().unwrap()),
            ..PolicyView::default()
        };
        let new = policy_from(&view, old).unwrap();
        assert_eq!((new.mode, new.loss), (Mode::Auto, LossPolicy::Stop));
        assert_eq!(new.one_move_per, Duration::from_secs(5));
        assert_eq!(new.stop_budget, timing.stop_budget);
        let e = serde_json::from_str::<PolicyView>(r#"{"stop-budget":"soon"}"#).unwrap_err();
        assert!(e.to_string().contains("not a duration"), "{e}");
    }
}
