//! `tierce tickets`: shows tickets and changes them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_agent::limits::REJOIN_LONGEST;
use tierce_api::control::{
    Ask, Done, LossPolicy, Mode, PolicyView, Proof, Regrant, Reply, ResourceState, Role, TicketView,
};
use tierce_api::query::{GetHistory, GetTicket};
use tierce_api::units::Span;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::data::{Amount, ParseAmountError, Rejoin};

use crate::Ctx;
use crate::approve;
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::{ms, plain, when};
use crate::limits::{HISTORY, MOVE_WAIT};
use crate::local;
use crate::status;
use crate::table::{Cell, Paint, Table};
use tierce_output::args::{duration, pair};

/// How long to wait for the end of a change.
#[derive(Clone, Debug, Args)]
pub(crate) struct WaitArgs {
    /// How long to wait for the result. After this time the command exits with 124, and the change
    /// continues [default: 15m].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
}

impl WaitArgs {
    fn limit(&self) -> Duration {
        self.wait.unwrap_or(MOVE_WAIT)
    }

    fn ms(&self) -> u64 {
        u64::try_from(self.limit().as_millis()).unwrap_or(u64::MAX)
    }
}

/// What is done with tickets.
#[derive(Clone, Debug, Args)]
pub(crate) struct TicketsArgs {
    #[command(subcommand)]
    command: Option<TicketsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum TicketsCommand {
    /// Shows the details of a ticket.
    Show {
        /// The ticket.
        ticket: String,
    },
    /// Shows the past decisions, newest first.
    History {
        /// The ticket [default: all tickets].
        ticket: Option<String>,
        /// Show at most this many decisions.
        #[arg(long, value_name = "N", default_value_t = HISTORY)]
        limit: u32,
    },
    /// Grants a free ticket to a site, and waits until its resources run there.
    Grant {
        /// The ticket.
        ticket: String,
        /// The site that gets the ticket.
        #[arg(long, value_name = "SITE")]
        to: String,
        #[command(flatten)]
        wait: WaitArgs,
        /// Show what would happen, and change nothing.
        #[arg(long)]
        plan: bool,
        /// Take the ticket without the other site's consent. Only for two sites without an
        /// arbitrator. Make sure first that the other site does not run the service.
        #[arg(long, conflicts_with = "plan")]
        force: bool,
        /// Grant the ticket although the site's copy lacks up to this much of the data, such as
        /// 12MiB or 300tx. `any` also accepts a loss that nobody can count.
        #[arg(long, value_name = "AMOUNT", value_parser = loss)]
        #[arg(conflicts_with_all = ["plan", "force"])]
        accept_loss: Option<Accepted>,
    },
    /// Takes a ticket from its holder, and waits until its resources have stopped.
    Revoke {
        /// The ticket.
        ticket: String,
        /// The reason, which is kept in the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
        #[command(flatten)]
        wait: WaitArgs,
        /// Show what would happen, and change nothing.
        #[arg(long)]
        plan: bool,
        /// Stop the resources at once, even without a majority. Works only at the holder.
        #[arg(long, conflicts_with_all = ["plan", "note"])]
        force: bool,
        /// Let the ticket's lease expire if the holder does not release it (a forced revoke). The
        /// holder's guard then applies its last resort, which may reset the machine.
        #[arg(long, conflicts_with_all = ["plan", "force"])]
        expire: bool,
    },
    /// Moves a ticket to another site, and waits until its resources run there.
    Move {
        /// The ticket.
        ticket: String,
        /// The site that gets the ticket.
        #[arg(long, value_name = "SITE")]
        to: String,
        /// The reason, which is kept in the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
        #[command(flatten)]
        wait: WaitArgs,
        /// Show what would happen, and change nothing.
        #[arg(long)]
        plan: bool,
        /// Move the ticket even if the site reports that it cannot run the service, or a resource
        /// is in maintenance. The service may then run nowhere.
        #[arg(long, conflicts_with = "plan")]
        force: bool,
    },
    /// Cancels a move that is under way. The holder keeps the ticket.
    CancelMove {
        /// The ticket.
        ticket: String,
        /// The reason, which is kept in the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
    },
    /// Keeps a ticket from moving automatically, even if its holder is lost.
    Hold {
        /// The ticket.
        ticket: String,
        /// The reason, which is kept in the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
    },
    /// Ends a hold, retries failed starts, and clears the warning after two forced grants.
    Resume {
        /// The ticket.
        ticket: String,
    },
    /// Saves and undoes the writes that only this copy of the data has, so that it follows the
    /// primary again.
    Rewind {
        /// The ticket.
        ticket: String,
    },
    /// Saves this copy of the data, and replaces it with a new copy of the primary.
    Reseed {
        /// The ticket.
        ticket: String,
    },
    /// Creates a ticket, or changes its policy. Other settings stay as they are.
    Set(SetArgs),
    /// Removes a ticket. No site may be holding it.
    Remove {
        /// The ticket.
        ticket: String,
    },
}

/// A ticket's policy. The options have the same names as the keys in agent.toml.
#[derive(Clone, Debug, Args)]
pub(crate) struct SetArgs {
    /// The ticket.
    ticket: String,
    /// Who starts a takeover. manual: an operator. observe: an operator, and Tierce records what it
    /// would have done. confirm: Tierce proposes a site, and an operator grants the ticket. auto:
    /// Tierce.
    #[arg(long, value_name = "WORD")]
    mode: Option<Mode>,
    /// What a takeover waits for. lapse: the end of the old holder's lease. fenced: proof from a
    /// fence device or an operator that the old holder is off. operator: proof from an operator.
    #[arg(long, value_name = "WORD")]
    regrant: Option<Regrant>,
    /// What the holder does when it loses the lease: stop, fence or freeze. With stop and fence, it
    /// stops the service. With freeze, the service keeps running; this needs the mode manual.
    #[arg(long, value_name = "WORD")]
    loss_policy: Option<LossPolicy>,
    /// The sites that may hold the ticket, in order of preference.
    #[arg(long, value_name = "SITE,SITE", value_delimiter = ',')]
    prefer: Option<Vec<String>>,
    /// For this long after an automatic move, the ticket stays with its new site if that site can
    /// run the service, even if another site is preferred.
    #[arg(long, value_name = "DURATION")]
    one_move_per: Option<Span>,
    /// An attribute that a site needs to get the ticket. May be repeated. Replaces all earlier
    /// requirements.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    require: Option<Vec<(String, String)>>,
    /// The time within which the ticket's resources must stop.
    #[arg(long, value_name = "DURATION")]
    stop_budget: Option<Span>,
}

impl SetArgs {
    fn policy(&self) -> PolicyView {
        PolicyView {
            mode: self.mode,
            regrant: self.regrant,
            loss: self.loss_policy,
            prefer: self.prefer.clone(),
            one_move_per: self.one_move_per,
            require: self.require.clone().map(BTreeMap::from_iter),
            stop_budget: self.stop_budget,
        }
    }
}

/// The value of `--accept-loss`. Without an amount, any loss is accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted(Option<Amount>);

fn loss(text: &str) -> Result<Accepted, ParseAmountError> {
    Ok(Accepted(if text == "any" { None } else { Some(text.parse()?) }))
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, args: TicketsArgs) -> Result<Exit, Failure> {
    use TicketsCommand as T;
    let client = local::client(ctx);
    let Some(command) = args.command else { return list(ctx, &client) };
    match command {
        T::Show { ticket } => show(ctx, &client, ticket),
        T::History { ticket, limit } => history(ctx, &client, ticket, limit),
        T::Grant { ticket, to, plan: true, .. } | T::Move { ticket, to, plan: true, .. } => {
            show_plan(ctx, &client, &ticket, Some(&to))
        }
        T::Revoke { ticket, plan: true, .. } => show_plan(ctx, &client, &ticket, None),
        T::Grant { ticket, to, wait, force: true, .. } => {
            approve_force(ctx, &client, &ticket, &to)?;
            change(ctx, &client, Ask::ForceGrant { name: ticket, wait_ms: wait.ms() }, wait.limit())
        }
        T::Revoke { ticket, wait, force: true, .. } => {
            approve::ordinary(
                ctx,
                &format!("The resources of {ticket} stop at this site. Go on?"),
            )?;
            change(
                ctx,
                &client,
                Ask::LocalRevoke { name: ticket, wait_ms: wait.ms() },
                wait.limit(),
            )
        }
        T::Grant { ticket, to, wait, accept_loss: Some(Accepted(amount)), .. } => {
            let what = format!("{to} takes {ticket} over, and loses the writes that it lacks");
            approve::grave(ctx, &what, &to)?;
            client.look(Ask::AcceptLoss { name: ticket.clone(), to: to.clone(), amount })?;
            change(ctx, &client, Ask::Grant { name: ticket, to, wait_ms: wait.ms() }, wait.limit())
        }
        T::Grant { ticket, to, wait, .. } => {
            approve::planned(ctx, &client, &ticket, Some(&to))?;
            let ask = Ask::Grant { name: ticket, to, wait_ms: wait.ms() };
            change(ctx, &client, ask, wait.limit())
        }
        T::Move { ticket, to, note, wait, force, .. } => {
            approve::planned(ctx, &client, &ticket, Some(&to))?;
            let (name, wait_ms) = (ticket, wait.ms());
            let ask = if force {
                Ask::ForceMove { name, to, note, wait_ms }
            } else {
                Ask::Move { name, to, note, wait_ms }
            };
            change(ctx, &client, ask, wait.limit())
        }
        T::Revoke { ticket, note, wait, expire: false, .. } => {
            approve::planned(ctx, &client, &ticket, None)?;
            let ask = Ask::Revoke { name: ticket, note, wait_ms: wait.ms() };
            change(ctx, &client, ask, wait.limit())
        }
        T::Revoke { ticket, note, wait, .. } => {
            let what = format!(
                "Ticket {ticket} is revoked by force: the voters let its lease run out, and its \
                 resources stop by then, however they are. Go on?"
            );
            approve::ordinary(ctx, &what)?;
            let ask = Ask::ForcedRevoke { name: ticket, note, wait_ms: wait.ms() };
            change(ctx, &client, ask, wait.limit())
        }
        T::CancelMove { ticket, note } => {
            let what =
                format!("The handover of {ticket} is called off; its holder keeps it. Go on?");
            small(ctx, &client, &what, Ask::CancelMove { name: ticket, note })
        }
        T::Hold { ticket, note } => {
            let what = format!("{ticket} does not move by itself any more, until resumed. Go on?");
            small(ctx, &client, &what, Ask::Hold { name: ticket, note })
        }
        T::Rewind { ticket } => rejoin(ctx, &client, ticket, Rejoin::Rewind),
        T::Reseed { ticket } => rejoin(ctx, &client, ticket, Rejoin::Reseed),
        T::Resume { ticket } => {
            let what =
                format!("This clears the hold, failed starts and warnings of {ticket}. Go on?");
            small(ctx, &client, &what, Ask::Resume { name: ticket })
        }
        T::Set(args) => {
            let what = format!("The policy of {} is set at all sites. Go on?", args.ticket);
            let policy = args.policy();
            small(ctx, &client, &what, Ask::SetTicket { name: args.ticket, policy })
        }
        T::Remove { ticket } => {
            let what = format!("Ticket {ticket} is removed with its history of terms. Go on?");
            small(ctx, &client, &what, Ask::RemoveTicket { name: ticket })
        }
    }
}

fn rejoin(ctx: &Ctx, client: &Client, name: String, how: Rejoin) -> Result<Exit, Failure> {
    approve::ordinary(ctx, &format!("This site's copy of {name} is saved and replaced. Go on?"))?;
    change(ctx, client, Ask::Rejoin { name, how }, REJOIN_LONGEST)
}

/// Says what a forced grant risks, and asks.
fn approve_force(ctx: &Ctx, client: &Client, ticket: &str, to: &str) -> Result<(), Failure> {
    let status = client.status_of_site()?;
    if status.member != to {
        return Err(Failure::new(
            codes::NOT_NOW,
            format!("this is {}, and a site can force a ticket only to itself", status.member),
            "nothing has changed",
            Tierce::Sites,
            remedy!("run the same command at {to}"),
        ));
    }
    let other = status.members.iter().find(|m| m.role == Role::Site && m.name != to);
    let other = other.map_or("the other site", |m| &m.name);
    let risk = format!(
        "Risk: {to} cannot tell whether {other} is down or only cut off. If {other} runs \
         {ticket},\nit runs at two sites until they connect again, and their data diverges. \
         Exclude it first:\n- switch {other} off, or\n- at {other}: {}\nA forced grant does not \
         check gates or required attributes.",
        Tierce::TicketsRevokeForce(&ticket)
    );
    approve::risky(ctx, &risk, &format!("{to} will take {ticket} without a majority"), to)
}

/// A change that is done as soon as it is decided.
pub(crate) fn small(ctx: &Ctx, client: &Client, what: &str, ask: Ask) -> Result<Exit, Failure> {
    approve::ordinary(ctx, what)?;
    change(ctx, client, ask, Duration::ZERO)
}

/// Asks for a change, and says what was done.
pub(crate) fn change(
    ctx: &Ctx,
    client: &Client,
    ask: Ask,
    wait: Duration,
) -> Result<Exit, Failure> {
    let done = client.change(ask, wait)?;
    if ctx.out.is_json() {
        ctx.out.json(&Reply::Done(done))?;
    } else {
        let Done { text, term, index, took_ms } = &done;
        let term = term.map(|t| format!("term {t}, "));
        let index = index.map(|i| format!("decision {i}, "));
        let (term, index) = (term.unwrap_or_default(), index.unwrap_or_default());
        ctx.out.line(&format!("{} ({term}{index}took {})", plain(text), ms(*took_ms)))?;
    }
    Ok(Exit::Ok)
}

// ----- looking -------------------------------------------------------------------------------

fn list(ctx: &Ctx, client: &Client) -> Result<Exit, Failure> {
    let status = client.status_of_site()?;
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "tickets": status.tickets }))?;
    } else {
        let table = status::tickets(&status.tickets, ctx.out.is_wide(), SystemTime::now());
        ctx.out.text(&table.text(ctx.out.colour()))?;
    }
    Ok(Exit::Ok)
}

fn show(ctx: &Ctx, client: &Client, ticket: String) -> Result<Exit, Failure> {
    let ticket = client.look(GetTicket { name: ticket })?;
    if ctx.out.is_json() {
        ctx.out.json(&ticket)?;
    } else {
        ctx.out.text(&ticket_text(&ticket, ctx.out.colour(), SystemTime::now()))?;
    }
    Ok(Exit::Ok)
}

fn show_plan(ctx: &Ctx, client: &Client, ticket: &str, to: Option<&str>) -> Result<Exit, Failure> {
    let plan = approve::plan(client, ticket, to)?;
    if ctx.out.is_json() {
        ctx.out.json(&plan)?;
    } else {
        ctx.out.text(&approve::plan_text(&plan, ctx.out.colour()))?;
    }
    Ok(Exit::Ok)
}

fn history(ctx: &Ctx, client: &Client, name: Option<String>, limit: u32) -> Result<Exit, Failure> {
    let decisions = client.look(GetHistory { name, limit })?;
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "decisions": decisions }))?;
        return Ok(Exit::Ok);
    }
    let now = SystemTime::now();
    let mut table = Table::new(&["DECISION", "AT", "TICKET", "WHAT"]);
    for d in &decisions {
        let at = when(&d.at, now);
        table.row(vec![
            d.index.to_string().into(),
            at.into(),
            d.ticket.as_ref().into(),
            (&d.what).into(),
        ]);
    }
    ctx.out.text(&table.text(ctx.out.colour()))?;
    Ok(Exit::Ok)
}

/// Everything known of a ticket, as text.
pub(crate) fn ticket_text(t: &TicketView, colour: bool, now: SystemTime) -> String {
    let mut out = String::new();
    let mut say = |word: &str, value: &str| {
        if !value.is_empty() {
            let _ = writeln!(out, "{word:<12} {}", plain(value));
        }
    };
    say("ticket", &t.name);
    say("state", t.state.word());
    say("site", t.site.as_deref().unwrap_or("none"));
    say("term", &t.term.map(|t| t.to_string()).unwrap_or_default());
    say("proof", t.proof.map_or("", Proof::word));
    say("since", &when(&t.since, now));
    say("until", &t.until);
    say("because", &t.because);
    say("next", &t.next);
    say("blip budget", &format!("a cut below {} never moves it", ms(t.blip_budget_ms)));
    say("protection", &t.protection.join(", "));
    say("warning", &t.warning.as_ref().map(ToString::to_string).unwrap_or_default());
    let p = &t.policy;

    let duration = |span: Option<Span>| span.map(|span| span.to_string()).unwrap_or_default();
    say("mode", p.mode.map_or("", Mode::word));
    say("regrant", p.regrant.map_or("", Regrant::word));
    say("loss-policy", p.loss.map_or("", LossPolicy::word));
    say("prefer", &p.prefer.as_ref().map(|s| s.join(", ")).unwrap_or_default());
    say("one-move-per", &duration(p.one_move_per));
    let pairs = |m: &BTreeMap<String, String>| {
        m.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(", ")
    };
    say("require", &p.require.as_ref().map(pairs).unwrap_or_default());
    say("stop-budget", &duration(p.stop_budget));
    say("attributes", &pairs(&t.attributes));
    let mut sites = Table::new(&["SITE", "AGAINST A GRANT"]);
    for (site, why) in &t.sites {
        let why = match why.as_str() {
            "" => Cell::painted("nothing", Paint::Good),
            why => Cell::painted(why, Paint::Warn),
        };
        sites.row(vec![site.into(), why]);
    }
    let mut resources = Table::new(&["RESOURCE", "AGENT", "STATE", "FAILURES", "LAST"]);
    for r in &t.resources {
        let paint = match r.state {
            ResourceState::Running => Paint::Good,
            ResourceState::Failed | ResourceState::Unknown => Paint::Bad,
            _ => Paint::Plain,
        };
        let failures = (r.failures > 0).then_some(r.failures);
        let state = Cell::painted(r.state.word(), paint);
        resources.row(vec![
            (&r.id).into(),
            (&r.agent).into(),
            state,
            failures.into(),
            (&r.last).into(),
        ]);
    }
    let mut safeguards = Table::new(&["RESOURCE", "PROTECTED BY", "CONTAINMENT"]);
    for view in &t.safeguards {
        let paint = if view.safeguard.is_enforced() { Paint::Good } else { Paint::Warn };
        let safeguard = Cell::painted(view.safeguard.description(), paint);
        safeguards.row(vec![(&view.resource).into(), safeguard, (&view.containment).into()]);
    }
    for table in [sites, status::copies(std::slice::from_ref(t)), resources, safeguards] {
        let text = table.text(colour);
        if !text.is_empty() {
            let _ = write!(out, "\n{text}");
        }
    }
    out
}
