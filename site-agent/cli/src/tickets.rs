//! `tierce tickets`: look at them, and ask for changes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_wire::control::ResourceState;
use tierce_wire::control::{
    Ask, LossPolicy, Mode, PolicyView, Proof, Regrant, Reply, Role, TicketView,
};

use crate::Ctx;
use crate::approve;
use crate::client::Client;
use crate::client::unfit;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::{ms, plain, when};
use crate::limits::{HISTORY, WAIT};
use crate::local;
use crate::status;
use crate::table::{Cell, Paint, Table};
use tierce_console::args::duration;
use tierce_console::args::pair;

/// How long to wait for the end of a change.
#[derive(Clone, Debug, Args)]
pub(crate) struct WaitArgs {
    /// Wait this long until it is done; then it goes on by itself and the exit code is 124
    /// [default: 2m].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
}

impl WaitArgs {
    fn limit(&self) -> Duration {
        self.wait.unwrap_or(WAIT)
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
    /// Shows all that is known of a ticket, or its history.
    Show {
        /// The ticket. The history is that of all tickets without it.
        #[arg(required_unless_present = "history")]
        ticket: Option<String>,
        /// Show the decisions, newest first.
        #[arg(long)]
        history: bool,
        /// Show at most so many decisions.
        #[arg(long, value_name = "N", default_value_t = HISTORY, requires = "history")]
        limit: u32,
    },
    /// Gives a free ticket to a site; done when its resources run there.
    Grant {
        /// The ticket.
        ticket: String,
        /// The site.
        #[arg(long, value_name = "SITE")]
        to: String,
        #[command(flatten)]
        wait: WaitArgs,
        /// Show the plan and change nothing.
        #[arg(long)]
        plan: bool,
        /// Two sites without an arbitrator: take it here without the other site, which may still
        /// run it.
        #[arg(long, conflicts_with = "plan")]
        force: bool,
    },
    /// Takes a ticket from its holder; done when its resources are stopped.
    Revoke {
        /// The ticket.
        ticket: String,
        /// Why, for the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
        #[command(flatten)]
        wait: WaitArgs,
        /// Show the plan and change nothing.
        #[arg(long)]
        plan: bool,
        /// At the holder: stop its resources without waiting for a majority.
        #[arg(long, conflicts_with_all = ["plan", "note"])]
        force: bool,
        /// Do not wait for a holder that does not give the ticket up: let its lease expire.
        #[arg(long, conflicts_with_all = ["plan", "force"])]
        expire: bool,
    },
    /// Moves a ticket to another site; done when its resources run there.
    Move {
        /// The ticket.
        ticket: String,
        /// The site.
        #[arg(long, value_name = "SITE", required_unless_present = "cancel")]
        to: Option<String>,
        /// Why, for the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
        #[command(flatten)]
        wait: WaitArgs,
        /// Show the plan and change nothing.
        #[arg(long)]
        plan: bool,
        /// Cancel a move that is under way. The holder keeps the ticket.
        #[arg(long, conflicts_with_all = ["to", "plan", "wait"])]
        cancel: bool,
    },
    /// Keeps a ticket where it is: it does not move by itself.
    Hold {
        /// The ticket.
        ticket: String,
        /// Why, for the history.
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
    },
    /// Ends a hold, retries failed starts, and clears a warning of diverged data.
    Resume {
        /// The ticket.
        ticket: String,
    },
    /// Makes a ticket, changes its policy, or removes it. Settings that you leave out stay.
    Set(SetArgs),
}

/// A policy on the command line; the words are those of the site's file.
#[derive(Clone, Debug, Args)]
pub(crate) struct SetArgs {
    /// The ticket.
    ticket: String,
    /// Who decides: manual, observe, confirm, auto.
    #[arg(long, value_name = "WORD")]
    mode: Option<Mode>,
    /// What a grant after a loss needs: lapse, fenced, operator.
    #[arg(long, value_name = "WORD")]
    regrant: Option<Regrant>,
    /// What happens when the lease ends: stop, fence, freeze.
    #[arg(long, value_name = "WORD")]
    loss_policy: Option<LossPolicy>,
    /// Sites, most wanted first.
    #[arg(long, value_name = "SITE,SITE", value_delimiter = ',')]
    prefer: Option<Vec<String>>,
    /// For this long after a move by itself it leaves a site only if that cannot serve.
    #[arg(long, value_name = "DURATION")]
    one_move_per: Option<String>,
    /// An attribute that the site must have; may be repeated and replaces the present ones.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    require: Option<Vec<(String, String)>>,
    /// Greatest replication lag.
    #[arg(long, value_name = "DURATION")]
    max_lag: Option<String>,
    /// Time to stop the resources in.
    #[arg(long, value_name = "DURATION")]
    stop_budget: Option<String>,
    /// Remove the ticket. It must be free.
    #[arg(
        long,
        conflicts_with_all = [
            "mode", "regrant", "loss_policy", "prefer", "one_move_per", "require", "max_lag",
            "stop_budget",
        ]
    )]
    remove: bool,
}

impl SetArgs {
    fn policy(&self) -> PolicyView {
        PolicyView {
            mode: self.mode,
            regrant: self.regrant,
            loss: self.loss_policy,
            prefer: self.prefer.clone(),
            one_move_per: self.one_move_per.clone(),
            require: self.require.clone().map(BTreeMap::from_iter),
            max_lag: self.max_lag.clone(),
            stop_budget: self.stop_budget.clone(),
        }
    }
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, args: TicketsArgs) -> Result<Exit, Failure> {
    use TicketsCommand as T;
    let client = local::client(ctx);
    let Some(command) = args.command else { return list(ctx, &client) };
    match command {
        T::Show { ticket: Some(ticket), history: false, .. } => show(ctx, &client, ticket),
        T::Show { ticket, limit, .. } => history(ctx, &client, ticket, limit),
        T::Grant { ticket, to, plan: true, .. }
        | T::Move { ticket, to: Some(to), plan: true, .. } => {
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
        T::Grant { ticket, to, wait, .. } => {
            approve::planned(ctx, &client, &ticket, Some(&to))?;
            let ask = Ask::Grant { name: ticket, to, wait_ms: wait.ms() };
            change(ctx, &client, ask, wait.limit())
        }
        T::Move { ticket, to: Some(to), note, wait, .. } => {
            approve::planned(ctx, &client, &ticket, Some(&to))?;
            let ask = Ask::Move { name: ticket, to, note, wait_ms: wait.ms() };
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
        T::Move { ticket, note, .. } => {
            let what =
                format!("The handover of {ticket} is called off; its holder keeps it. Go on?");
            small(ctx, &client, &what, Ask::CancelMove { name: ticket, note })
        }
        T::Hold { ticket, note } => {
            let what = format!("{ticket} does not move by itself any more, until resumed. Go on?");
            small(ctx, &client, &what, Ask::Hold { name: ticket, note })
        }
        T::Resume { ticket } => {
            let what =
                format!("This clears the hold, failed starts and warnings of {ticket}. Go on?");
            small(ctx, &client, &what, Ask::Resume { name: ticket })
        }
        T::Set(args) if !args.remove => {
            let what = format!("The policy of {} is set at all sites. Go on?", args.ticket);
            let policy = args.policy();
            small(ctx, &client, &what, Ask::SetTicket { name: args.ticket, policy })
        }
        T::Set(SetArgs { ticket, .. }) => {
            let what = format!("Ticket {ticket} is removed with its history of terms. Go on?");
            small(ctx, &client, &what, Ask::RemoveTicket { name: ticket })
        }
    }
}

/// Says what a forced grant risks, and asks.
fn approve_force(ctx: &Ctx, client: &Client, ticket: &str, to: &str) -> Result<(), Failure> {
    let status = client.status_of_site()?;
    if status.member != to {
        return Err(Failure::new(
            codes::NOT_NOW,
            format!("this is {}, and a site can force a ticket only to itself", status.member),
            "nothing has changed",
            "tierce sites",
            format!("run the same command at {to}"),
        ));
    }
    let other = status.members.iter().find(|m| m.role == Role::Site && m.name != to);
    let other = other.map_or("the other site", |m| &m.name);
    let risk = format!(
        "Risk: {to} cannot tell whether {other} is down or only cut off. If {other} runs \
         {ticket},\n\
         it runs at two sites until they connect again, and their data diverges. Exclude \
         it first:\n\
         - switch {other} off, or\n\
         - at {other}: tierce tickets revoke {ticket} --force\n\
         A forced grant does not check gates, required attributes or replication lag."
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
    let reply = client.change(ask, wait)?;
    if ctx.out.is_json() {
        ctx.out.json(&reply)?;
    } else if let Reply::Done { text, term, index, took_ms } = &reply {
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
    let Reply::Ticket(ticket) = client.look(Ask::Ticket { name: ticket })? else {
        return Err(unfit());
    };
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
    let Reply::History { decisions } = client.look(Ask::History { name, limit })? else {
        return Err(unfit());
    };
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
    let p = &t.policy;

    let word = |w: &Option<String>| w.clone().unwrap_or_default();
    say("mode", p.mode.map_or("", Mode::word));
    say("regrant", p.regrant.map_or("", Regrant::word));
    say("loss-policy", p.loss.map_or("", LossPolicy::word));
    say("prefer", &p.prefer.as_ref().map(|s| s.join(", ")).unwrap_or_default());
    say("one-move-per", &word(&p.one_move_per));
    let pairs = |m: &BTreeMap<String, String>| {
        m.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(", ")
    };
    say("require", &p.require.as_ref().map(pairs).unwrap_or_default());
    say("max-lag", &word(&p.max_lag));
    say("stop-budget", &word(&p.stop_budget));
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
    for table in [sites, resources] {
        let text = table.text(colour);
        if !text.is_empty() {
            let _ = write!(out, "\n{text}");
        }
    }
    out
}
