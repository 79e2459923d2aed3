//! Serves the site's locks ([`tierce_lock`]) to the processes of this node.
//!
//! It has a socket and a thread of its own, so that no plan and no disk delays an answer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tierce_coordinator::Held;
use tierce_executor::record::Records;
use tierce_lock::wire::{Denied, GetStanding, MAX_LINE, Name, Request, Standing, socket};
use tierce_lock::{Claim, Locks};
use tierce_ring::{NodeId, RingId};
use tierce_rpc::{Connection, FrameError, Limits, Listener};
use tierce_transport::{Event, Events, Membership};
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

use crate::limits::{ANSWER, LOCK_CLIENTS, LOCK_ORDERED};
use crate::settings::File;

pub(crate) fn now() -> Duration {
    Duration::from_nanos(tierce_guard::boot_now().0)
}

/// This file exists if the node's process has lent its quorum to a client.
fn mark(file: &File) -> PathBuf {
    file.control.with_extension("lent")
}

/// Waits until the leases of this node's last process are over. The ring would forget them.
pub(crate) async fn outwait(file: &File) {
    if mark(file).exists() {
        sleep(file.timing().bound()).await;
        let _ = fs::remove_file(mark(file));
    }
}

/// What the node's task knows.
struct Facts {
    /// The end of each ticket that this node has held for a time. One granted by hand has none.
    tickets: BTreeMap<String, Duration>,
    token: Duration,
}

/// The handle that the node's task uses. The thread ends when it is dropped.
pub(crate) struct Lender {
    facts: watch::Sender<Facts>,
    /// The end of the last lease that a client got.
    lent: Arc<Mutex<Option<Duration>>>,
}

impl Lender {
    pub(crate) async fn start(file: &File, me: NodeId, ring: Arc<Membership>) -> io::Result<Self> {
        let events = ring.subscribe().await.map_err(io::Error::other)?;
        let listener = Listener::bind(&socket(&file.control))?;
        let (facts, told) =
            watch::channel(Facts { tickets: BTreeMap::new(), token: file.timing().token });
        let lent = Arc::default();
        let server = Server {
            locks: RefCell::new(Locks::new(me)),
            viewed: Cell::new(None),
            changed: Notify::new(),
            ring,
            facts: told,
            lent: Arc::clone(&lent),
            file: file.clone(),
        };
        std::thread::Builder::new().name("locks".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let work = Rc::new(server).run(listener, events);
            if let Err(error) = runtime.and_then(|it| LocalSet::new().block_on(&it, work)) {
                tracing::error!(%error, "this node serves no locks");
            }
        })?;
        Ok(Self { facts, lent })
    }

    pub(crate) fn tell(&self, held: Vec<Held>, token: Duration) {
        // The thread reads them when it is asked, so it is not woken.
        self.facts.send_if_modified(|facts| {
            facts.tickets.values_mut().for_each(|end| *end = Duration::ZERO);
            facts.tickets.extend(held.into_iter().map(|held| (held.ticket, held.until)));
            facts.token = token;
            false
        });
    }

    /// Takes back the quorum that the site's agent had, unless a client relies on it too.
    pub(crate) async fn redeem(&self, ring: &Membership) {
        let lent = self.lent.lock().await;
        if lent.is_none_or(|until| until <= now()) {
            let _ = ring.redeem().await;
        }
    }
}

struct Server {
    locks: RefCell<Locks>,
    /// The ring that `locks` describes.
    viewed: Cell<Option<RingId>>,
    changed: Notify,
    ring: Arc<Membership>,
    facts: watch::Receiver<Facts>,
    lent: Arc<Mutex<Option<Duration>>>,
    file: File,
}

/// What ends with a connection.
#[derive(Default)]
struct Client {
    claim: Option<(Name, Claim)>,
    user: Option<(Name, u32)>,
}

impl Server {
    async fn run(self: Rc<Self>, listener: Listener, mut events: Events) -> io::Result<()> {
        let limits = Limits {
            connections: LOCK_CLIENTS,
            request_bytes: MAX_LINE,
            // A claim lasts as long as its connection.
            request_timeout: Duration::MAX,
            reply_timeout: ANSWER,
        };
        let server = tierce_rpc::Server::new(listener, limits)?;
        let (mut clients, mut handle) = (JoinSet::new(), self.facts.clone());
        loop {
            tokio::select! {
                biased;
                event = events.next() => match event {
                    Some(Event::GroupView(view)) => {
                        self.locks.borrow_mut().viewed(&view);
                        self.changed.notify_waiters();
                    }
                    Some(Event::View(view)) => self.viewed.set(Some(view.ring)),
                    Some(_) => {}
                    None if self.ring.status().await.is_err() => return Ok(()),
                    None => return Err(io::Error::other("it was too slow for the ring")),
                },
                Err(_) = handle.changed() => return Ok(()),
                Some(_) = clients.join_next() => {}
                connection = server.accept() => {
                    clients.spawn_local(Rc::clone(&self).serve(connection));
                }
            }
        }
    }

    async fn serve(self: Rc<Self>, mut connection: Connection) {
        let mut client = Client::default();
        while self.answer(&mut client, &mut connection).await.is_ok() {}
        if let Some((name, number)) = client.user {
            self.change(|locks| locks.publish(&name, number, false)).await;
        }
        if let Some((_, claim)) = client.claim {
            self.change(|locks| locks.release(claim)).await;
        }
    }

    async fn answer(
        &self,
        client: &mut Client,
        connection: &mut Connection,
    ) -> Result<(), FrameError> {
        match connection.receive().await? {
            Request::Acquire(call) => {
                connection.respond(call, |call| self.take(client, call.0)).await?;
            }
            Request::GetStanding(call) => {
                let handler = |GetStanding { name, publish }| async move {
                    if let (Some(number), None) = (publish, &client.user) {
                        self.change(|locks| locks.publish(&name, number, true)).await;
                        client.user = Some((name.clone(), number));
                    }
                    Ok(self.look(&name).await)
                };
                connection.respond(call, handler).await?;
            }
        }
        Ok(())
    }

    async fn take(&self, client: &mut Client, name: Name) -> Result<Duration, Denied> {
        if client.claim.is_none() && self.ring.quorate() {
            let claim = self.change(|locks| locks.claim(&name)).await;
            client.claim = claim.map(|claim| (name.clone(), claim));
        }
        if let Some((_, claim)) = client.claim.as_ref().filter(|(claimed, _)| *claimed == name) {
            let ordered = async {
                while self.locks.borrow().is_pending(*claim) {
                    self.changed.notified().await;
                }
            };
            let ordered = timeout(LOCK_ORDERED, ordered).await.is_ok();
            let lent = if ordered { self.lend().await } else { None };
            if let Some(until) = self.locks.borrow_mut().renew(*claim, now(), lent) {
                return Ok(until);
            }
        }
        Err(if self.ring.quorate() { Denied::Contended } else { Denied::NoQuorum })
    }

    async fn look(&self, name: &Name) -> Standing {
        let records = Records::new(&tierce_executor::Settings::new(&self.file.node));
        let record = records.get(&name.to_string(), false);
        let needed = record.map(|record| record.map(|record| record.tickets).unwrap_or_default());
        let lent = self.lend().await.filter(|(ring, _)| Some(*ring) == self.viewed.get());
        let Facts { tickets, token } = &*self.facts.borrow();
        let needed = needed.unwrap_or_else(|_| tickets.keys().cloned().collect());
        Standing {
            quorum: lent.map(|(_, until)| until),
            ticket: needed.iter().filter_map(|ticket| tickets.get(ticket).copied()).min(),
            holder: self.locks.borrow().holder(name),
            token: *token,
        }
    }

    async fn lend(&self) -> Option<(RingId, Duration)> {
        let mut last = self.lent.lock().await;
        if last.is_none() {
            fs::write(mark(&self.file), "").ok()?;
        }
        let (ring, until) = self.ring.lend().await.ok()??;
        *last = Some(until);
        Some((ring, until))
    }

    /// Changes the locks, and tells the ring.
    async fn change<T>(&self, change: impl FnOnce(&mut Locks) -> T) -> T {
        let result = change(&mut self.locks.borrow_mut());
        let next = || self.locks.borrow_mut().poll_effect();
        while let Some(input) = next() {
            let _ = self.ring.tell(input).await;
        }
        result
    }
}
