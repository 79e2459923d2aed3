//! One process: socket, journal thread, and the members in it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tierce_link::memory::Account;
use tierce_link::pki::KEY_FILE;
use tierce_link::{
    Identity, Link, LinkError, LinkEvent, Name, PeerStatus, Refusal, RefusedBy, Role as LinkRole,
    Settings, Tenant, TenantQuota,
};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_store::{
    Completion, OwnedRecord, Owner, Recovered, Store, StoreError, StoreKey, StoreUuid, Writer,
    check_room, secret,
};
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::{Age, Durable, Inconsistent, Record};
use tierce_ticket::ids::{ClusterId, Incarnation, MemberName, StoreId};
use tierce_ticket::member::{FoundingPlan, Input, Member, MemberSettings};
use tierce_ticket::time::HolderTime;
use tokio::sync::mpsc;
use tracing::Instrument as _;

use crate::boot_marker::BootMarker;
use crate::clocks;
use crate::journal::{Journal, SiteJournal, Written};
use crate::key::SigningKey;
use crate::task::{self, MemberEvent, MemberHandle, Task, TaskInput};

/// Submissions that may wait for the journal thread, all members together. The queue's memory is
/// taken at once, 56 bytes for each.
const JOURNAL_QUEUE: usize = 16_384;
/// The same when there is one member: its outstanding writes, and its pulses.
const JOURNAL_QUEUE_OF_ONE: usize = task::MAX_OUTSTANDING_WRITES + 64;
/// Inputs that may wait for one member.
const INPUT_QUEUE: usize = 2_048;
/// Completions that may wait for one member: its outstanding writes are fewer (see `task`).
const COMPLETION_QUEUE: usize = 2 * task::MAX_OUTSTANDING_WRITES;
/// Kind of the journal records of this crate: postcard of `tierce_ticket::durable::Record`.
pub(crate) const RECORD_KIND: u8 = 1;

/// A refused connection is logged again after this long.
const REFUSAL_AGAIN: Duration = Duration::from_mins(5);
/// The most refused connections that we remember, so that strangers cannot fill the memory.
const REFUSALS_KNOWN: usize = 256;

/// Returns the effect of [`HostError::OlderStore`], and its remedy.
pub fn older_store_advice() -> (&'static str, Remedy) {
    (
        "votes and promises would be forgotten, so this store is no voter any more (R5a)",
        remedy!(
            "move it away, start with an empty one and have the member re-admitted: {}",
            Tierce::SitesAdmit(&"NAME")
        ),
    )
}

/// What a process is told.
#[derive(Clone, Debug)]
pub struct HostOptions {
    /// Where QUIC listens.
    pub listen: SocketAddr,
    /// Settings of the link.
    pub link: Settings,
    /// The directory for boot markers (R5c). A reboot must empty it, and no backup may contain it.
    /// Without one, a member that restarts waits for the confirmation of all others.
    pub marks: Option<PathBuf>,
}

/// Where a member is reached, before the ledger says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// Its name.
    pub name: MemberName,
    /// Its role.
    pub role: Role,
    /// `host:port`, best first.
    pub addresses: Vec<String>,
}

/// What a member is told.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// Tenant.
    pub tenant: String,
    /// Own name.
    pub name: MemberName,
    /// Own role.
    pub role: Role,
    /// Directory of its store, where it has one of its own; made when missing.
    pub store_dir: PathBuf,
    /// Directory of its certificate.
    pub pki_dir: PathBuf,
    /// The digest of the settings that all sites must share. It is zero at arbitrators.
    pub digest: [u8; 16],
    /// How the cluster begins; arbitrators have none.
    pub plan: Option<FoundingPlan>,
    /// The peers to dial until the ledger has newer addresses. Arbitrators dial nobody.
    pub peers: Vec<PeerAddress>,
    /// What the tenant may use of the socket.
    pub quota: TenantQuota,
}

/// Why a process or a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The link.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store is intact, but its records do not form a valid member.
    #[error(transparent)]
    Inconsistent(#[from] Inconsistent),
    /// Names.
    #[error("{0}")]
    Name(String),
    /// The certificate is another member's.
    #[error(
        "the certificate in {dir} is {found}; this member is {expected}; give it its own \
         certificate ({})",
        Verb::Join
    )]
    Certificate {
        /// Directory.
        dir: PathBuf,
        /// What it says.
        found: String,
        /// What is needed.
        expected: String,
    },
    /// Others may read the member's key.
    #[error("{0}; nothing was started")]
    Secret(std::io::Error),
    /// The store is an older copy: this machine has written more to it since it was booted.
    #[error(
        "the store in {dir} is an older copy: it ends with record {has}, and this machine has \
         written record {written} to it since it was booted"
    )]
    OlderStore {
        /// Directory.
        dir: PathBuf,
        /// Its last record.
        has: u64,
        /// The last record that was written.
        written: u64,
    },
    /// The member is there already.
    #[error("tenant {0} has a member in this process already; remove it first")]
    Twice(String),
    /// The system.
    #[error("{what}: {source}; nothing was started")]
    Io {
        /// What was tried.
        what: String,
        /// Why it failed.
        source: std::io::Error,
    },
}

type Routes<K, V> = Arc<Mutex<HashMap<K, mpsc::Sender<V>>>>;

fn held<T>(m: &Mutex<T>) -> MutexGuard<'_, T> {
    m.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One process; see the module. Clones are handles of the same.
#[derive(Clone)]
pub struct Host {
    link: Link,
    writer: Arc<Writer>,
    inputs: Routes<String, TaskInput>,
    completions: Routes<StoreKey, Completion>,
    marks: Option<PathBuf>,
}

impl Host {
    /// Opens the socket and starts the journal thread. Must be called within a tokio runtime.
    pub fn start(options: HostOptions) -> Result<Self, HostError> {
        Self::start_with(options, JOURNAL_QUEUE)
    }

    /// The same for a process that will have one member.
    pub fn start_for_one(options: HostOptions) -> Result<Self, HostError> {
        Self::start_with(options, JOURNAL_QUEUE_OF_ONE)
    }

    fn start_with(options: HostOptions, journal_queue: usize) -> Result<Self, HostError> {
        let (link, events) = Link::bind(options.listen, options.link)?;
        let completions: Routes<StoreKey, Completion> = Arc::default();
        let routes = completions.clone();
        let writer = Writer::spawn(journal_queue, move |c: Completion| {
            if let Some(to) = held(&routes).get(&c.store)
                && to.try_send(c).is_err()
            {
                tracing::error!("a journal completion found no room; its member stops");
            }
        })
        .map_err(|source| HostError::Io {
            what: "starting the journal thread".to_owned(),
            source,
        })?;
        let inputs: Routes<String, TaskInput> = Arc::default();
        tokio::spawn(route(events, inputs.clone()));
        Ok(Self { link, writer: Arc::new(writer), inputs, completions, marks: options.marks })
    }

    /// The address that was bound.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.link.local_addr()
    }

    /// The link, for certificates, joins, counters and round trips.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Peers that are connected, of one tenant.
    pub fn peers(&self, tenant: &str) -> Vec<PeerStatus> {
        let mut all = self.link.peers();
        all.retain(|p| p.identity.tenant.as_str() == tenant);
        all
    }

    /// Starts a member: opens (or makes) its store, shows its certificate, begins to dial. Refused
    /// where there is no room for its next decisions ([`StoreError::NoRoom`]).
    pub fn add_member(
        &self,
        options: MemberOptions,
    ) -> Result<(MemberHandle, mpsc::Receiver<MemberEvent>), HostError> {
        let identity = self.identity(&options)?;
        let (store, recovered) = open_store(&options)?;
        let mark = self.marks.as_ref().and_then(|dir| BootMarker::open(dir, recovered.store_id));
        let seen = mark.as_ref().and_then(|m| m.seen);
        let (has, written) = (recovered.last_seq.0, seen.unwrap_or(0));
        if written > has {
            return Err(HostError::OlderStore { dir: options.store_dir, has, written });
        }
        let age = Age { opened: recovered.incarnation, written: has };
        let found = Found { store: recovered.store_id.0, age, continued: seen.is_some() };
        let member = make_member(&options, found, &recovered.records)?;
        self.show(&options, &identity)?;
        let (completed, completions) = mpsc::channel(COMPLETION_QUEUE);
        // The lock is held across registering, so that no completion finds no route.
        let mut routes = held(&self.completions);
        let key = self.writer.register(store);
        routes.insert(key, completed);
        drop(routes);
        let journal = Journal::Disk { writer: self.writer.clone(), key, mark };
        Ok(self.begin(&options, member, identity, journal, Written::Disk(completions)))
    }

    /// The same for a member whose journal is kept by the nodes of its site. It answers nobody
    /// until it is told for how long it may ([`tierce_ticket::member::Input::Until`], R19).
    pub fn add_member_of_site(
        &self,
        options: &MemberOptions,
        journal: SiteJournal,
    ) -> Result<(MemberHandle, mpsc::Receiver<MemberEvent>), HostError> {
        let identity = self.identity(options)?;
        let SiteJournal { store, age, whole, records, writes, written } = journal;
        let (mut member, key) =
            make_member(options, Found { store, age, continued: whole }, &records)?;
        member.step(clocks::now(), Input::Until(HolderTime::default()));
        self.show(options, &identity)?;
        let journal = Journal::Site { writes, confirmed: false };
        Ok(self.begin(options, (member, key), identity, journal, Written::Site(written)))
    }

    fn identity(&self, options: &MemberOptions) -> Result<Identity, HostError> {
        let role = match options.role {
            Role::Site => LinkRole::Site,
            Role::Arbitrator => LinkRole::Arbitrator,
        };
        if held(&self.inputs).contains_key(&options.tenant) {
            return Err(HostError::Twice(options.tenant.clone()));
        }
        Identity::new(&options.tenant, role, options.name.as_str())
            .map_err(|e| HostError::Name(e.to_string()))
    }

    /// Shows the member's certificate, which must be its own.
    fn show(&self, options: &MemberOptions, identity: &Identity) -> Result<(), HostError> {
        // If the folder has no key, the link reports that.
        if let Err(e) = secret::check(&options.pki_dir.join(KEY_FILE))
            && e.kind() == std::io::ErrorKind::PermissionDenied
        {
            return Err(HostError::Secret(e));
        }
        let shown = self.link.add_tenant(&options.pki_dir, options.quota)?;
        if shown.identity != *identity {
            let _ = self.link.remove_tenant(&identity.tenant);
            return Err(HostError::Certificate {
                dir: options.pki_dir.clone(),
                found: shown.identity.uri(),
                expected: identity.uri(),
            });
        }
        Ok(())
    }

    fn begin(
        &self,
        options: &MemberOptions,
        member: (Member, Arc<SigningKey>),
        identity: Identity,
        journal: Journal,
        written: Written,
    ) -> (MemberHandle, mpsc::Receiver<MemberEvent>) {
        let (input, inputs) = mpsc::channel(INPUT_QUEUE);
        held(&self.inputs).insert(options.tenant.clone(), input.clone());
        let disk = if let Journal::Disk { writer, key, .. } = &journal {
            Some((writer.clone(), *key))
        } else {
            None
        };
        let alone = options.role == Role::Site;
        let (task, events, stats) =
            Task::new(member, identity, self.link.clone(), journal, &options.peers);
        let (inputs_route, completions_route) = (self.inputs.clone(), self.completions.clone());
        let (tenant, link) = (options.tenant.clone(), self.link.clone());
        // An arbitrator has many members, so each log line must name its tenant.
        let span = match options.role {
            Role::Arbitrator => tracing::info_span!(target: "tierce_member", "member", tenant),
            Role::Site => tracing::Span::none(),
        };
        let running = async move {
            let (identity, events) = (task.identity().clone(), task.events());
            let running = Box::pin(task.run(inputs, written));
            if alone {
                running.await;
            } else if let Err(broken) = tierce_trace::contain_task(running).await {
                // A stopped voter is a safe one,
                // and the other tenants' members share nothing with it.
                let why = format!("a broken invariant: {broken}");
                let _ = events.send(MemberEvent::Fatal(why)).await;
                // The store's lock is given up, so that the tenant can be started again.
                if let Some((writer, key)) = &disk {
                    let _ = writer.submit_close(*key, task::CLOSE);
                }
            }
            held(&inputs_route).remove(&tenant);
            if let Some((_, key)) = disk {
                held(&completions_route).remove(&key);
            }
            let _ = link.remove_tenant(&identity.tenant);
        };
        tokio::spawn(Account::of(&options.tenant).charge_task(running.instrument(span)));
        (MemberHandle::new(input, stats), events)
    }

    /// Closes connections and waits, within a bound, until peers know.
    pub async fn shutdown(&self, reason: &str) {
        self.link.shutdown(reason).await;
    }
}

/// Routes the link's events to their members. If a queue is full, the message is dropped. The
/// protocol tolerates the loss of any message.
async fn route(mut events: mpsc::Receiver<LinkEvent>, inputs: Routes<String, TaskInput>) {
    let mut refusals = Refusals::default();
    while let Some(event) = events.recv().await {
        let tenant = match &event {
            LinkEvent::Up { peer, .. }
            | LinkEvent::Down { peer, .. }
            | LinkEvent::Datagram { peer, .. }
            | LinkEvent::Frame { peer, .. } => peer.tenant.as_str().to_owned(),
            LinkEvent::Refused { remote, peer, reason, by } => {
                let (peer_uri, word) = (peer.as_ref().map(Identity::uri), reason.as_str());
                let place = remote.map(|remote| remote.ip().to_string());
                let who = peer_uri.clone().or(place).unwrap_or_default();
                if refusals.is_news(who, *reason, Instant::now()) {
                    tracing::warn!(
                        ?remote, peer = ?peer_uri, ?by,
                        "connection refused: {word}; {}", reason.hint()
                    );
                } else {
                    tracing::debug!(?remote, peer = ?peer_uri, ?by, "connection refused: {word}");
                }
                match peer {
                    Some(peer) if (*reason, *by) == (Refusal::Revoked, RefusedBy::Peer) => {
                        peer.tenant.as_str().to_owned()
                    }
                    _ => continue,
                }
            }
        };
        let to = held(&inputs).get(&tenant).cloned();
        let Some(to) = to else { continue };
        let changes_peers = matches!(event, LinkEvent::Up { .. } | LinkEvent::Down { .. });
        let input = TaskInput::Link(event);
        if changes_peers {
            // These must not be lost; the member takes them within one step.
            let _ = to.send(input).await;
        } else if to.try_send(input).is_err() {
            tracing::debug!(tenant, "a message found no room");
        }
    }
}

/// The refused connections that were logged. A member that is down is dialled twice a second,
/// perhaps for days, so the log mentions it only now and then.
#[derive(Debug, Default)]
struct Refusals(HashMap<(String, Refusal), Instant>);

impl Refusals {
    fn is_news(&mut self, who: String, reason: Refusal, now: Instant) -> bool {
        // Others ask every member for the authority until they find it.
        if reason == Refusal::JoinNotServed {
            return false;
        }
        if self.0.len() >= REFUSALS_KNOWN {
            self.0.clear();
        }
        let known = self.0.get(&(who.clone(), reason));
        let news = known.is_none_or(|at| now.duration_since(*at) >= REFUSAL_AGAIN);
        if news {
            self.0.insert((who, reason), now);
        }
        news
    }
}

fn open_store(options: &MemberOptions) -> Result<(Store, Recovered), HostError> {
    let owner = Owner { tenant: options.tenant.clone(), member: options.name.to_string() };
    let dir = &options.store_dir;
    check_room(dir)?;
    Ok(Store::open_or_create(dir, &owner)?)
}

fn random() -> Result<[u8; 16], HostError> {
    StoreUuid::random()
        .map(|id| id.0)
        .map_err(|source| HostError::Io { what: "drawing a random number".to_owned(), source })
}

/// What is known of a journal.
#[derive(Clone, Copy)]
struct Found {
    store: [u8; 16],
    age: Age,
    continued: bool,
}

fn make_member(
    options: &MemberOptions,
    found: Found,
    records: &[OwnedRecord],
) -> Result<(Member, Arc<SigningKey>), HostError> {
    let mut durable = Durable::default();
    let mut secret = None;
    for r in records {
        let unreadable = || Inconsistent(format!("a record of kind {} is unreadable", r.kind));
        if r.kind != RECORD_KIND {
            return Err(unreadable().into());
        }
        let (record, rest) = postcard::take_from_bytes(&r.payload).map_err(|_| unreadable())?;
        if record == Record::SigningKey {
            secret = Some(rest.try_into().map_err(|_| unreadable())?);
        }
        durable.replay(record)?;
    }
    let boot = random()?;
    let mut seed = [0; 8];
    seed.copy_from_slice(&boot[..8]);
    let settings = MemberSettings {
        name: options.name.clone(),
        role: options.role,
        store: StoreId(found.store),
        age: found.age,
        continued: found.continued,
        boot: Incarnation(boot),
        seed: u64::from_le_bytes(seed),
        digest: options.digest,
        plan: options.plan.clone(),
        new_cluster: ClusterId(random()?),
    };
    let key = SigningKey::new(secret)
        .map(Arc::new)
        .map_err(|source| HostError::Io { what: "making the signing key".to_owned(), source })?;
    let member = Member::new(settings, key.clone(), durable, clocks::now())?;
    Ok((member, key))
}

/// Identity of a peer on the link.
pub(crate) fn peer_identity(tenant: &Tenant, role: Role, name: &MemberName) -> Option<Identity> {
    let role = match role {
        Role::Site => LinkRole::Site,
        Role::Arbitrator => LinkRole::Arbitrator,
    };
    Some(Identity { tenant: tenant.clone(), role, name: Name::new(name.as_str()).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_once_in_a_while_and_strangers_fill_no_memory() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let mut is_news = |who: &str, reason, at| refusals.is_news(who.to_owned(), reason, at);
        assert!(is_news("rome", Refusal::Timeout, now));
        assert!(!is_news("rome", Refusal::Timeout, now));
        assert!(is_news("rome", Refusal::Revoked, now), "another reason is news");
        assert!(is_news("rome", Refusal::Timeout, now + REFUSAL_AGAIN));
        assert!(!is_news("oslo", Refusal::JoinNotServed, now));
        for n in 0..10_000 {
            is_news(&n.to_string(), Refusal::Timeout, now);
        }
        assert!(refusals.0.len() <= REFUSALS_KNOWN);
    }
}
