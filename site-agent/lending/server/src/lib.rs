//! The agent's HTTP API: the state of tickets for load balancers, and leases for borrowers.
//!
//! The API has a thread of its own, at normal priority. The rest of the agent only sends it
//! messages and shares no lock with it, so no client can delay the site's lease.
//!
//! | module | what it does |
//! |---|---|
//! | `state` | what the agent has told the API, and each lent ticket's [`tierce_lending::SeatTable`] |
//! | `routes` | answers the requests |
//! | `identity` | the API's certificate, and the digests of tokens |

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

mod identity;
mod routes;
mod state;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tierce_enforcement::runner::RunPhase;
use tierce_metrics::http;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::report::TokenDigest;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tokio::sync::{mpsc, oneshot};

pub use self::identity::{ApiIdentity, generate_token};
use self::routes::Server;

/// How soon the API notices that a seat has expired.
const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// What the runner does with a ticket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TicketRun {
    pub term: Term,
    pub phase: RunPhase,
    /// True while the site's renewals extend this ticket's lease.
    pub is_renewed: bool,
    /// Replaces the site's deadline during a forced revoke.
    pub pinned_deadline: Option<HolderTime>,
    pub stop_budget: Duration,
    /// True under the loss policy `freeze`.
    pub ignores_lease: bool,
}

/// What the ledger says about a ticket.
#[derive(Clone, Debug)]
pub struct LedgerTicket {
    pub id: TicketId,
    pub is_lent: bool,
    /// True if this site has held the ticket since before this agent started.
    pub is_inherited: bool,
    /// The credentials that this site has issued for the ticket.
    pub tokens: Vec<TokenDigest>,
}

#[derive(Debug, Default)]
pub struct LedgerView {
    pub tickets: HashMap<String, LedgerTicket>,
    /// False until this agent has a session. The local ledger may be outdated until then.
    pub is_current: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeatUsage {
    pub running: u32,
    pub waiting: u32,
    /// True if a borrower has run for [`LendSettings::stable_after`].
    pub has_stable_borrower: bool,
    /// True while no seat is given out, because an earlier agent's borrowers may have it (L3).
    pub are_seats_withheld: bool,
}

#[derive(Clone, Debug)]
pub struct LendSettings {
    pub seats: u32,
    /// If true, the service counts as running without a borrower.
    pub is_on_demand: bool,
    pub stable_after: Duration,
    pub stop_timeout: Duration,
    /// Gets the ticket's name and usage after each change.
    pub reports: mpsc::UnboundedSender<(String, SeatUsage)>,
}

/// The API applies updates in the order in which they were sent.
#[derive(Debug)]
pub enum Update {
    /// The end of the site's lease (D), and the lease times in force.
    SiteLease(HolderTime, Timing),
    /// No other node acts for the site before this time (R19).
    ActiveUntil(HolderTime),
    Run(TicketId, TicketRun),
    Ledger(LedgerView),
    /// `None` ends the lending of a ticket whose borrowers have stopped.
    Settings(String, Option<LendSettings>),
    /// Closes the port and all connections.
    Shutdown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BorrowerAction {
    /// Finishes as soon as the agent knows whether it has inherited the ticket.
    Probe,
    /// Opens the seats. Finishes when a borrower runs, or at once for a ticket on demand.
    Start,
    /// Orders the borrowers to stop. Finishes when none can be running (L3).
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupancy {
    Open,
    /// The seats are not open, but a borrower may run.
    Lingering,
    Vacant,
}

#[derive(Debug)]
enum Message {
    Update(Update),
    Action(String, BorrowerAction, oneshot::Sender<Occupancy>),
}

#[derive(Debug)]
pub struct LenderOptions {
    pub site: String,
    pub identity: ApiIdentity,
    pub timing: Timing,
    /// All loans of earlier agents have ended by this time.
    pub previous_lease_end: HolderTime,
    /// If true, the API lends nothing before the first [`Update::ActiveUntil`].
    pub is_elected: bool,
}

/// A handle to the API. It does nothing before [`Self::start`], and never blocks.
#[derive(Clone, Debug, Default)]
pub struct Lender(Arc<OnceLock<mpsc::UnboundedSender<Message>>>);

impl Lender {
    /// Serves the API until [`Update::Shutdown`], or until all handles are dropped.
    ///
    /// # Errors
    ///
    /// Fails if it runs already, or if its thread or its TLS settings cannot be created.
    pub fn start(&self, listener: std::net::TcpListener, options: LenderOptions) -> io::Result<()> {
        let tls = options.identity.server_config()?;
        let (sender, messages) = mpsc::unbounded_channel();
        let server = Arc::new(Server::new(options));
        std::thread::Builder::new().name("lender".to_owned()).spawn(move || {
            let handler = {
                let server = server.clone();
                move |request| server.clone().respond(request)
            };
            let serving = async {
                tokio::select! {
                    result = http::serve_api(listener, tls, handler) => result,
                    () = apply_messages(&server, messages) => Ok(()),
                }
            };
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
            if let Err(error) = runtime.and_then(|runtime| runtime.block_on(serving)) {
                tracing::error!(%error, "cannot serve the API");
            }
        })?;
        self.0.set(sender).map_err(|_| io::Error::other("the API runs already"))
    }

    pub fn is_started(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn update(&self, update: Update) {
        self.send(Message::Update(update));
    }

    /// Begins `action` at once, and replaces the ticket's previous action. The future gives `None`
    /// if the API does not run or does not lend the ticket.
    pub fn perform(
        &self,
        ticket: &str,
        action: BorrowerAction,
    ) -> impl Future<Output = Option<Occupancy>> + use<> {
        let (reply, result) = oneshot::channel();
        self.send(Message::Action(ticket.to_owned(), action, reply));
        async { result.await.ok() }
    }

    fn send(&self, message: Message) {
        if let Some(sender) = self.0.get() {
            let _ = sender.send(message); // an API that has ended lends nothing
        }
    }
}

async fn apply_messages(server: &Server, mut messages: mpsc::UnboundedReceiver<Message>) {
    loop {
        let message = tokio::select! {
            message = messages.recv() => match message {
                None | Some(Message::Update(Update::Shutdown)) => return,
                message => message,
            },
            () = server.seats_changed() => None,
            () = tokio::time::sleep(TICK_INTERVAL) => None,
        };
        server.step(message);
    }
}

fn now() -> HolderTime {
    HolderTime::default() + tierce_sys::clock::boottime()
}
