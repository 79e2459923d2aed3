//! This member's history of decisions. Each applied entry adds rows to an index.
//!
//! Safety does not depend on the history: the ledger is authoritative, and the index only answers
//! queries. A separate thread writes it, because the agent's own thread must renew leases and
//! cannot wait for the disk. A slow or damaged index loses rows, but never delays the agent.
//!
//! After a restart, the member applies the entries in its journal again. The index's mark (how far
//! it got) tells old entries from new ones: [`History::is_new`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tierce_api::control::{DecisionView, HolderChange};
use tierce_history::{Index, IndexError};
use tierce_ticket::data::{ANY_LOSS, DataEvent};
use tierce_ticket::ids::LogIndex;
use tierce_ticket::registry::{Change, Event, Registry};

use crate::format::utc;
use crate::limits::{HISTORY_QUEUE, HISTORY_SYNC};

/// Rows of one page when history is searched for one ticket.
const PAGE: usize = 512;
/// Pages searched at the most.
const PAGES: usize = 64;

/// Why the history cannot be opened, read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    #[error("the history is unusable: {0}")]
    Index(#[from] IndexError),
    #[error("the history's thread cannot start: {0}")]
    Thread(std::io::Error),
    #[error("a row cannot be encoded: {0}")]
    Encoding(#[from] serde_json::Error),
    #[error("the history is closed")]
    Closed,
}

/// One stored decision. It has no sentence: [`Row::view`] makes that when somebody reads it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    wall_ms: u64,
    /// The ticket's name at that time. The registry forgets the names of removed tickets.
    ticket: Option<String>,
    source: Source,
}

#[derive(Debug, Serialize, Deserialize)]
enum Source {
    /// This member applied the entry.
    Entry(Event),
    /// This member missed the entry, and found the change in a snapshot.
    Snapshot(Change),
    /// The reconciler has repaired something here. No entry and no other member has this row.
    Repair(String),
}

impl Row {
    fn view(self, index: u64) -> Option<DecisionView> {
        let (what, holder) = match &self.source {
            Source::Entry(event) => (words(event, |_| String::new())?.1, holder_change(event)),
            Source::Snapshot(change) => remembered(change),
            Source::Repair(what) => (what.clone(), HolderChange::Unchanged),
        };
        Some(DecisionView { index, at: utc(self.wall_ms), ticket: self.ticket, what, holder })
    }
}

enum Job {
    Rows { index: u64, rows: Vec<Row> },
    Append(Row),
    Close,
}

/// The history; see the module.
pub(crate) struct History {
    index: Mutex<Option<Arc<Index>>>,
    jobs: mpsc::SyncSender<Job>,
    thread: Mutex<Option<JoinHandle<()>>>,
    mark: AtomicU64,
    lost: AtomicU64,
}

fn taken<T>(m: &Mutex<T>) -> MutexGuard<'_, T> {
    m.lock().unwrap_or_else(PoisonError::into_inner)
}

impl History {
    /// Opens the index in `dir` and starts its thread.
    pub(crate) fn open(dir: &Path) -> Result<Self, HistoryError> {
        let opened = Index::open(dir)?;
        if let Some(aside) = &opened.set_aside {
            let aside = aside.display();
            tracing::warn!(%aside, "a damaged index was set aside; history begins anew");
        }
        let index = Arc::new(opened.index);
        let mark = index.applied_mark()?;
        let (jobs, queue) = mpsc::sync_channel(HISTORY_QUEUE);
        let of = index.clone();
        let thread = std::thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || work(&of, &queue))
            .map_err(HistoryError::Thread)?;
        Ok(Self {
            index: Mutex::new(Some(index)),
            jobs,
            thread: Mutex::new(Some(thread)),
            mark: AtomicU64::new(mark),
            lost: AtomicU64::new(0),
        })
    }

    /// Whether this entry is newer than everything seen before, also before a restart.
    pub(crate) fn is_new(&self, index: LogIndex) -> bool {
        index.0 > self.mark.load(Ordering::Relaxed)
    }

    /// Notes what an entry did.
    pub(crate) fn decided(&self, index: LogIndex, rows: Vec<Row>) {
        self.mark.fetch_max(index.0, Ordering::Relaxed);
        if self.jobs.try_send(Job::Rows { index: index.0, rows }).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Notes a repair at this site, after the newest entry.
    pub(crate) fn repaired(&self, event: tierce_cluster::repairs::RepairEvent) {
        let row = Row {
            wall_ms: event.wall_ms,
            ticket: event.ticket,
            source: Source::Repair(event.text),
        };
        if self.jobs.try_send(Job::Append(row)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The registry was replaced by a snapshot: what it remembers of each ticket is taken over.
    pub(crate) fn registry_replaced(&self, registry: &Registry) {
        let since = self.mark.load(Ordering::Relaxed);
        let mut rows: BTreeMap<u64, Vec<Row>> = BTreeMap::new();
        for t in registry.tickets() {
            for d in t.history.iter().filter(|d| d.index.0 > since) {
                let (ticket, source) = (Some(t.name.to_string()), Source::Snapshot(d.what.clone()));
                rows.entry(d.index.0).or_default().push(Row { wall_ms: d.wall_ms, ticket, source });
            }
        }
        for (index, rows) in rows {
            self.decided(LogIndex(index), rows);
        }
        self.decided(registry.applied(), Vec::new());
    }

    /// The number of rows that were dropped because the queue was full.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Reads decisions, newest first. It touches the disk: call it off the agent's own thread.
    pub(crate) fn reader(&self) -> Reader {
        Reader { index: taken(&self.index).clone() }
    }

    /// Writes what waits and closes. Blocks for as long as the disk takes.
    pub(crate) fn close(&self) {
        let _ = self.jobs.send(Job::Close);
        if let Some(thread) = taken(&self.thread).take() {
            let _ = thread.join();
        }
        let index = taken(&self.index).take().and_then(Arc::into_inner);
        match index.map(Index::close) {
            Some(Ok(())) => {}
            Some(Err(e)) => tracing::warn!("the history was not closed in order: {e}"),
            None => tracing::debug!("the history is still read from; it is rebuilt if need be"),
        }
    }
}

/// Reads history on another thread.
pub(crate) struct Reader {
    index: Option<Arc<Index>>,
}

impl Reader {
    /// Decisions, newest first.
    pub(crate) fn newest(
        &self,
        ticket: Option<&str>,
        limit: usize,
    ) -> Result<Vec<DecisionView>, HistoryError> {
        let Some(index) = &self.index else { return Err(HistoryError::Closed) };
        let mut found = Vec::new();
        let mut before = None;
        for _ in 0..PAGES {
            let page = index.newest(before, PAGE)?;
            let Some((last, _)) = page.last() else { break };
            before = Some(*last);
            let rows = page.iter().filter_map(|(key, row)| {
                serde_json::from_slice::<Row>(row).ok()?.view(key.log_index)
            });
            found.extend(rows.filter(|d| ticket.is_none() || d.ticket.as_deref() == ticket));
            if found.len() >= limit {
                break;
            }
        }
        found.truncate(limit);
        Ok(found)
    }
}

fn work(index: &Index, queue: &mpsc::Receiver<Job>) {
    let mut synced = Instant::now();
    let mut dirty = false;
    loop {
        match queue.recv_timeout(HISTORY_SYNC) {
            Ok(Job::Rows { index: at, rows }) => {
                dirty = true;
                if let Err(e) = write(index, at, &rows) {
                    tracing::warn!("a row of history is lost: {e}");
                }
            }
            Ok(Job::Append(row)) => {
                dirty = true;
                if let Err(e) = append(index, &row) {
                    tracing::warn!("a row of history is lost: {e}");
                }
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Ok(Job::Close) | Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
        if dirty && synced.elapsed() >= HISTORY_SYNC {
            (synced, dirty) = (Instant::now(), false);
            if let Err(e) = index.sync() {
                tracing::warn!("the history is not durable: {e}");
            }
        }
    }
}

fn append(index: &Index, row: &Row) -> Result<(), HistoryError> {
    let row = serde_json::to_vec(row)?;
    // The nodes report their newest repairs to each agent that starts.
    if index.newest(None, PAGE)?.iter().all(|(_, known)| *known != row) {
        index.append(&row)?;
    }
    Ok(())
}

fn write(index: &Index, at: u64, rows: &[Row]) -> Result<(), HistoryError> {
    let rows = rows.iter().map(serde_json::to_vec).collect::<Result<Vec<_>, _>>()?;
    Ok(index.apply(at, &rows)?)
}

/// The events of an entry that the history shows. `name`: a ticket's name by its number.
pub(crate) fn rows(
    wall_ms: u64,
    events: &[Event],
    name: impl Fn(tierce_ticket::ids::TicketId) -> String,
) -> Vec<Row> {
    let row = |event: &Event| {
        let (ticket, _) = words(event, &name)?;
        Some(Row { wall_ms, ticket, source: Source::Entry(event.clone()) })
    };
    events.iter().filter_map(row).collect()
}

fn holder_change(event: &Event) -> HolderChange {
    match event {
        Event::Granted { site, term, .. } => {
            HolderChange::Granted { site: site.to_string(), term: term.0 }
        }
        Event::Released { site, term, .. } | Event::TicketLost { site, term, .. } => {
            HolderChange::Ended { site: site.to_string(), term: term.0 }
        }
        Event::SessionExpired { site, .. } => HolderChange::SiteLost { site: site.to_string() },
        _ => HolderChange::Unchanged,
    }
}

/// A line of the history in a snapshot: its words, and what it changed about the holder.
fn remembered(change: &Change) -> (String, HolderChange) {
    let what = match change {
        Change::Granted { site, term, proof } => {
            let holder = HolderChange::Granted { site: site.to_string(), term: term.0 };
            return (format!("granted to {site}, term {term}, proof {proof}"), holder);
        }
        Change::Released { site, term } => {
            let holder = HolderChange::Ended { site: site.to_string(), term: term.0 };
            return (format!("released by {site}, term {term}"), holder);
        }
        Change::Created => "created".to_owned(),
        Change::PolicyChanged => "policy changed".to_owned(),
        Change::Lost { site, proof } => format!("lost by {site}, proof {proof}"),
        Change::ConfirmedDown { proof, note } => {
            format!("the old holder is down, proof {proof}: {note}")
        }
        Change::HandoverBegun { from, to: Some(to), note } => {
            format!("handover from {from} to {to} begun: {note}")
        }
        Change::HandoverBegun { from, to: None, note } => {
            format!("revoke from {from} begun: {note}")
        }
        Change::HandoverCancelled(note) => format!("handover called off: {note}"),
        Change::ForcedRevokeBegun(note) => format!("forced revoke begun: {note}"),
        Change::HeldInPlace(note) => format!("held in place: {note}"),
        Change::Resumed => "may move again".to_owned(),
        Change::Proposed { to, note } => format!("proposed: grant to {to}: {note}"),
        Change::ForcedGrant(site) => format!("{site} forces a grant without a majority"),
        Change::NewTerm(term) => format!("stays in place under term {term}"),
    };
    (what, HolderChange::Unchanged)
}

pub(crate) fn words(
    event: &Event,
    name: impl Fn(tierce_ticket::ids::TicketId) -> String,
) -> Option<(Option<String>, String)> {
    let of = |id: &tierce_ticket::ids::TicketId| Some(name(*id));
    Some(match event {
        Event::ConfigurationChanged { index } => (None, format!("configuration {index} in force")),
        Event::MemberRemoved { name } => (None, format!("{name} was removed")),
        Event::SessionOpened { session, site, supersedes } => {
            let from = supersedes.map(|s| format!(", takes over session {s}")).unwrap_or_default();
            (None, format!("{site} opened session {session}{from}"))
        }
        Event::SessionClosed { session, site } => {
            (None, format!("{site} closed session {session}"))
        }
        Event::SessionExpired { session, site, proof, tickets } => (
            None,
            format!("session {session} of {site} expired, proof {proof}; {tickets} tickets lost"),
        ),
        Event::Granted { ticket, site, term, proof, automatic, .. } => {
            let how = if *automatic { " by itself" } else { "" };
            (of(ticket), format!("granted to {site}{how}, term {term}, proof {proof}"))
        }
        Event::Released { ticket, site, term } => {
            (of(ticket), format!("released by {site}, term {term}"))
        }
        Event::HandoverBegun { ticket, from, to, .. } => {
            let to = to.as_ref().map_or("nobody (revoke)".to_owned(), ToString::to_string);
            (of(ticket), format!("handover from {from} to {to} begun"))
        }
        Event::HandoverCancelled { ticket, note, .. } => {
            (of(ticket), format!("handover called off: {note}"))
        }
        Event::ForcedRevokeBegun { ticket, term } => {
            (of(ticket), format!("forced revoke begun, term {term}"))
        }
        Event::TicketLost { ticket, site, term, proof } => {
            (of(ticket), format!("taken back from {site}, term {term}, proof {proof}"))
        }
        Event::ProofImproved { session, proof } => {
            (None, format!("the holder of session {session} is down, proof {proof}"))
        }
        Event::TicketSet { ticket } => (of(ticket), "made, or its policy changed".to_owned()),
        Event::TicketRemoved { name, .. } => (Some(name.to_string()), "removed".to_owned()),
        Event::HoldChanged { ticket } => {
            (of(ticket), "held in place, or free to move again".to_owned())
        }
        Event::Proposed { ticket, to, mode } => {
            (of(ticket), format!("proposed: grant to {to} (mode {mode})"))
        }
        Event::SiteDeclared { site, state } => (None, format!("{site} declared {state}")),
        Event::KeyAdded { member } => (None, format!("{member} has a signing key")),
        Event::Forged { what, .. } => (None, format!("refused as forged: {what}")),
        Event::Data { ticket, what } => (of(ticket), data_words(what)?),
        Event::AttributeSet { .. }
        | Event::Recorded { .. }
        | Event::StartCleared { .. }
        | Event::Skipped { .. } => return None,
    })
}

fn data_words(what: &DataEvent) -> Option<String> {
    Some(match what {
        DataEvent::Reported => return None,
        DataEvent::Configured { max_loss: Some(most) } => format!("a failover may lose {most}"),
        DataEvent::Configured { max_loss: None } => "it has no data any more".to_owned(),
        DataEvent::Diverged { copy, own: Some(own) } => {
            format!("the copy at {copy} has diverged: the primary lacks {own}")
        }
        DataEvent::Diverged { copy, own: None } => format!("the copy at {copy} has diverged"),
        DataEvent::Rejoined { copy, note } => format!("the copy at {copy} was {note}"),
        DataEvent::Promoted { fork, loss } => {
            let loss = loss.map_or("an unknown amount".to_owned(), |loss| loss.to_string());
            format!(
                "{} promotes its copy to timeline {}, and loses {loss}",
                fork.copy, fork.timeline
            )
        }
        DataEvent::LossAccepted { site, amount } if amount.count == ANY_LOSS => {
            format!("an operator accepts any loss at {site}")
        }
        DataEvent::LossAccepted { site, amount } => {
            format!("an operator accepts a loss of {amount} at {site}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(wall_ms: u64, ticket: &str) -> Row {
        Row { wall_ms, ticket: Some(ticket.to_owned()), source: Source::Snapshot(Change::Created) }
    }

    #[test]
    fn rows_tell_who_got_and_lost_a_ticket() {
        use tierce_ticket::entry::Proof;
        use tierce_ticket::ids::{SessionId, Term, TicketId};
        let (ticket, session, term, proof) = (TicketId(1), SessionId(4), Term(9), Proof::Lapsed);
        let site = || "rome".parse().unwrap();
        let events = [
            Event::Granted { ticket, session, site: site(), term, proof, automatic: true },
            Event::ForcedRevokeBegun { ticket, term },
            Event::TicketLost { ticket, site: site(), term, proof },
            Event::SessionExpired { session, site: site(), proof, tickets: 0 },
        ];
        let rows = rows(1, &events, |_| "web".to_owned());
        let site = || "rome".to_owned();
        let expected = [
            HolderChange::Granted { site: site(), term: 9 },
            HolderChange::Unchanged,
            HolderChange::Ended { site: site(), term: 9 },
            HolderChange::SiteLost { site: site() },
        ];
        let stored: Vec<Row> = serde_json::from_slice(&serde_json::to_vec(&rows).unwrap()).unwrap();
        let holders: Vec<_> = stored.into_iter().map(|row| row.view(9).unwrap().holder).collect();
        assert_eq!(holders, expected);
    }

    #[test]
    fn history_is_newest_first_by_ticket_and_outlives_the_process() {
        let dir = tempfile::tempdir().unwrap();
        let h = History::open(dir.path()).unwrap();
        for i in 1..=20 {
            assert!(h.is_new(LogIndex(i)));
            h.decided(LogIndex(i), vec![row(i, if i % 2 == 0 { "web" } else { "db" })]);
        }
        h.close();
        let h = History::open(dir.path()).unwrap();
        assert!(!h.is_new(LogIndex(20)) && h.is_new(LogIndex(21)));
        let all: Vec<u64> = h.reader().newest(None, 3).unwrap().iter().map(|d| d.index).collect();
        assert_eq!(all, [20, 19, 18]);
        let db: Vec<u64> =
            h.reader().newest(Some("db"), 2).unwrap().iter().map(|d| d.index).collect();
        assert_eq!(db, [19, 17]);
        assert_eq!(h.lost(), 0);
        h.close();
    }
}
