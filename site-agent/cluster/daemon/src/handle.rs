//! The handle of a running node, and the requests that go through it to the node's task.

use std::io;
use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Consequence, Held};
use tierce_fencing::Confirmation;
use tierce_rpc::Connection;
use tierce_scheduler::history::Change;
use tokio::sync::{mpsc, oneshot};

use crate::agent::{FromNode, ToNode, receive, send};
use crate::error::{NodeError, SiteError};
use crate::limits::MAX_WRITES;
use crate::request::{State, TicketUse};
use crate::settings::File;
use crate::view::{FencingView, Fencings, MembershipView, Trial};

/// Receives the result of a change.
pub(crate) type Ack = oneshot::Sender<Result<(), NodeError>>;

/// A request to the node's task.
#[derive(Debug)]
pub enum Ask {
    /// The CIB as it is here, status included.
    Cib(oneshot::Sender<String>),
    /// The same, unless it still has this version; then nothing.
    NewCib(Option<String>, oneshot::Sender<Option<Document>>),
    /// How the node is.
    State(oneshot::Sender<State>),
    /// Who is in the ring, who is not, and why.
    Membership(oneshot::Sender<MembershipView>),
    /// For a scraper: the CIB, and the fencings of this node.
    Scraped(oneshot::Sender<(Document, Fencings, tierce_reconciler::RepairCounts)>),
    /// Another configuration, as a v2 patchset; answered when every member has it.
    Patch(String, Ack),
    /// What speaks against another configuration.
    Compare(Box<Document>, oneshot::Sender<Vec<Consequence>>),
    /// Another configuration as a whole, forced or not; answered when every member has it.
    Push(Box<Document>, bool, Ack),
    /// Something that belongs into the status: tickets, attributes; answered when it is there.
    Status(Vec<Change>, Ack),
    /// Somebody requests the fencing of a node. Answered when the site knows it,
    /// or with the reason why not.
    Fence(String, Ack),
    /// Switch a node on. Answered when a device has done it.
    PowerOn(String, Ack),
    /// Try all fence devices. Nothing is switched.
    TryDevices(oneshot::Sender<Vec<Trial>>),
    /// The guard has stopped these resources on this node.
    Stopped(Vec<String>),
    /// A process here holds a ticket for the site. Answered when the site has it.
    Hold(Held, Ack),
    /// Whether anything may run under a ticket, or still does.
    Uses(String, oneshot::Sender<TicketUse>),
    /// The site gives a ticket back. Answered when nothing runs under it any more.
    Release(String, Option<u64>, Ack),
    /// The same as a planned stop, under this term.
    Drain(String, u64, Ack),
    /// Renews the leases of tickets that are still granted.
    Extend(Vec<Held>),
    /// The agent asked at this time to use a released term again.
    Reopen(String, Duration, Ack),
    /// The site's agent has connected, with this channel. Answered with a number for its
    /// connection.
    Agent(mpsc::Sender<FromNode>, oneshot::Sender<u64>),
    /// It has said something.
    Said(u64, ToNode),
    /// That connection has ended.
    Gone(u64),
    /// The state of the CIB's alert agents. `true` tests them first.
    Alerts(bool, oneshot::Sender<Vec<tierce_hooks::HookView>>),
    /// Which nodes this one has switched off.
    Fencings(oneshot::Sender<Vec<FencingView>>),
    /// A person has looked at a machine: it is off. Answered when the site knows it.
    Down(Confirmation, Ack),
    /// The journal of the site's agent is given up.
    Forget(Ack),
    /// Its file has changed: other nodes, other keys.
    Reload(Box<File>, oneshot::Sender<Result<(), SiteError>>),
    /// Stops everything here and leaves the site. The sender is dropped when the node has left.
    Leave(oneshot::Sender<()>),
}

/// A running node. It leaves the ring when all its handles are dropped. The other nodes must then
/// fence it or find what it still runs.
#[derive(Clone, Debug)]
pub struct Site {
    pub(crate) asks: mpsc::Sender<Ask>,
}

impl Site {
    /// Sends a request. The answer comes through the request's own channel.
    pub async fn ask(&self, ask: Ask) -> Result<(), SiteError> {
        self.asks.send(ask).await.map_err(|_| SiteError::Ended)
    }

    /// Asks and waits.
    pub async fn answer<T>(
        &self,
        ask: impl FnOnce(oneshot::Sender<T>) -> Ask,
    ) -> Result<T, SiteError> {
        let (tell, told) = oneshot::channel();
        self.ask(ask(tell)).await?;
        told.await.map_err(|_| SiteError::Ended)
    }
}

/// Carries messages between the node and its agent until the agent is gone.
pub(crate) async fn serve_agent(site: &Site, connection: &mut Connection) -> io::Result<()> {
    let (tell, mut told) = mpsc::channel(MAX_WRITES);
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    let number = site.answer(|number| Ask::Agent(tell, number)).await.map_err(gone)?;
    let (from, to) = connection.upgrade();
    let hear = async {
        loop {
            let said = receive(from).await?;
            site.ask(Ask::Said(number, said)).await.map_err(gone)?;
        }
    };
    let speak = async {
        while let Some(what) = told.recv().await {
            send(to, &what).await?;
        }
        Ok(())
    };
    let ended: io::Result<()> = tokio::select! { ended = hear => ended, ended = speak => ended };
    site.ask(Ask::Gone(number)).await.map_err(gone)?;
    ended
}
