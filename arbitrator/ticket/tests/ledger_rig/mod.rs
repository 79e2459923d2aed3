//! A cluster of ledgers on a virtual clock. Journals lose unsynced records, and the network drops,
//! duplicates and reorders messages.
//!
//! After every event, an oracle checks these invariants across all members: election safety, one
//! vote per Raft term, log matching, leader completeness, state machine safety, a monotonic commit
//! index, no stale reads, and no alarm between healthy members. A violation panics with the
//! invariant's name.

mod oracle;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tierce_ticket::configuration::{Configuration, MemberInfo, Role};
use tierce_ticket::entry::{Entry, Op};
use tierce_ticket::ids::{ClusterId, Generation, LogIndex, MemberId, SessionId, StoreId};
use tierce_ticket::ledger::{
    DurableLedger, Ledger, LedgerEffect, LedgerMessage, LedgerRecord, LedgerRole, LedgerSettings,
};
use tierce_ticket::time::VoterTime;
use tierce_ticket::timing::Profile;

pub(crate) use self::oracle::{AppliedEntries, Oracle};

pub(crate) const ELECTION_TIMEOUT_RANGE: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(200));
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(30);
/// Stands in for the promise time, which must pass between two changes of voters (R11).
pub(crate) const VOTER_CHANGE_DELAY: Duration = Duration::from_millis(300);

/// A member's store and process. `ledger` is `None` while the process is down.
pub(crate) struct Node {
    pub(crate) ledger: Option<Ledger>,
    /// The encoded records that survive a crash.
    journal: Vec<Vec<u8>>,
    /// Records that a crash may lose, oldest first.
    unsynced: VecDeque<Vec<u8>>,
    /// This count and `synced_records` start again from zero when the member restarts.
    emitted_records: u64,
    synced_records: u64,
    /// Each message is sent once `synced_records` reaches the count stored with it.
    messages_awaiting_sync: VecDeque<(u64, Envelope)>,
    last_written_index: LogIndex,
    pub(crate) applied: AppliedEntries,
    /// Maps each read's context to the number of entries that any member had committed when the
    /// read started. A result below that number is stale.
    pending_reads: BTreeMap<u64, usize>,
    pub(crate) completed_reads: Vec<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub(crate) from: MemberId,
    pub(crate) to: MemberId,
    pub(crate) message: LedgerMessage,
}

pub(crate) struct Cluster {
    pub(crate) now: VoterTime,
    pub(crate) nodes: BTreeMap<MemberId, Node>,
    pub(crate) in_flight: Vec<Envelope>,
    cut_links: BTreeSet<(MemberId, MemberId)>,
    pub(crate) oracle: Oracle,
    pub(crate) trace: Vec<String>,
    seed: u64,
    proposal_count: u64,
    /// Injects a bug to test the oracle: messages are sent without waiting for the journal.
    pub(crate) sends_before_sync: bool,
}

pub(crate) fn member_info(id: MemberId) -> MemberInfo {
    MemberInfo {
        name: format!("m{id}").parse().unwrap(),
        role: Role::Site,
        store: StoreId([id.0 as u8; 16]),
        addresses: vec![],
    }
}

fn initial_configuration(voters: u32) -> Configuration {
    Configuration {
        cluster: ClusterId([1; 16]),
        generation: Generation(1),
        voters: (1..=voters).map(MemberId).map(|id| (id, member_info(id))).collect(),
        learners: BTreeMap::new(),
        next_member_id: MemberId(voters + 1),
        timing: Profile::Lan.timing(),
        digest: [0; 16],
    }
}

impl Cluster {
    pub(crate) fn new(voters: u32, seed: u64) -> Self {
        let mut cluster = Self {
            now: VoterTime::from_nanos(1_000_000_000),
            nodes: BTreeMap::new(),
            in_flight: Vec::new(),
            cut_links: BTreeSet::new(),
            oracle: Oracle::default(),
            trace: Vec::new(),
            seed,
            proposal_count: 0,
            sends_before_sync: false,
        };
        for id in (1..=voters).map(MemberId) {
            let founding =
                DurableLedger::from_founding(initial_configuration(voters).with_simulated_keys());
            let journal = founding.to_records().iter().map(encode_record).collect();
            cluster.add_store(id, journal);
            cluster.start(id);
        }
        cluster
    }

    fn add_store(&mut self, id: MemberId, journal: Vec<Vec<u8>>) {
        let node = Node {
            ledger: None,
            journal,
            unsynced: VecDeque::new(),
            emitted_records: 0,
            synced_records: 0,
            messages_awaiting_sync: VecDeque::new(),
            last_written_index: LogIndex(0),
            applied: AppliedEntries::default(),
            pending_reads: BTreeMap::new(),
            completed_reads: Vec::new(),
        };
        self.nodes.insert(id, node);
    }

    /// Restores the ledger from its journal. Does nothing if the member is already up.
    pub(crate) fn start(&mut self, id: MemberId) {
        let node = self.nodes.get_mut(&id).unwrap();
        if node.ledger.is_some() {
            return;
        }
        let mut durable = DurableLedger::default();
        for bytes in &node.journal {
            let record: LedgerRecord = postcard::from_bytes(bytes).unwrap();
            durable.replay(record).unwrap_or_else(|e| panic!("journal of {id}: {e}"));
        }
        durable.validate().unwrap_or_else(|e| panic!("journal of {id}: {e}"));
        let settings = LedgerSettings {
            local_id: id,
            min_election_timeout: ELECTION_TIMEOUT_RANGE.0,
            max_election_timeout: ELECTION_TIMEOUT_RANGE.1,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            seed: self.seed,
            voter_change_delay: VOTER_CHANGE_DELAY,
            may_lead: true,
        };
        (node.emitted_records, node.synced_records, node.applied) =
            (0, 0, AppliedEntries::default());
        node.last_written_index = durable.last_index();
        node.ledger = Some(Ledger::new(settings, durable, self.now));
        self.process_effects(id);
    }

    /// Kills the member's process. Of its unsynced records, only the first `keep` survive.
    pub(crate) fn crash(&mut self, id: MemberId, keep: usize) {
        let node = self.nodes.get_mut(&id).unwrap();
        if node.ledger.take().is_some() {
            let surviving = node.unsynced.drain(..).take(keep).collect::<Vec<_>>();
            node.journal.extend(surviving);
            node.messages_awaiting_sync.clear();
            node.pending_reads.clear();
            self.oracle.on_crash(id);
        }
    }

    pub(crate) fn is_up(&self, id: MemberId) -> bool {
        self.nodes.get(&id).is_some_and(|n| n.ledger.is_some())
    }

    pub(crate) fn ledger(&self, id: MemberId) -> &Ledger {
        self.nodes[&id].ledger.as_ref().expect("the process is up")
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        let leads = |ledger: &&Ledger| ledger.role() == LedgerRole::Leader;
        let ledgers = self.nodes.iter().filter_map(|(id, n)| Some((*id, n.ledger.as_ref()?)));
        ledgers
            .filter(|(_, ledger)| leads(ledger))
            .max_by_key(|(_, ledger)| ledger.raft_term())
            .map(|(id, _)| id)
    }

    /// Runs `f` and processes the resulting effects. Returns `None` if the member is down.
    pub(crate) fn with_ledger<T>(
        &mut self,
        id: MemberId,
        f: impl FnOnce(&mut Ledger, VoterTime) -> T,
    ) -> Option<T> {
        let now = self.now;
        let result = f(self.nodes.get_mut(&id)?.ledger.as_mut()?, now);
        self.process_effects(id);
        Some(result)
    }

    /// Drains the ledger's effects, then checks the invariants.
    fn process_effects(&mut self, id: MemberId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let mut log_changed = false;
        let starting = node.emitted_records == 0;
        while let Some(effect) = node.ledger.as_mut().unwrap().poll_effect() {
            match effect {
                LedgerEffect::Persist(record) => {
                    let bytes = encode_record(&record);
                    assert_eq!(postcard::from_bytes(&bytes).as_ref(), Ok(&record));
                    self.trace.push(format!("{id}: {}", oracle::format_record(&record)));
                    log_changed |= !matches!(record, LedgerRecord::HardState(_));
                    if let LedgerRecord::Entries(e) = &record {
                        let first = e[0].index;
                        self.oracle.log_truncations +=
                            usize::from(first <= node.last_written_index);
                        node.last_written_index = e[e.len() - 1].index;
                    }
                    node.emitted_records += 1;
                    node.unsynced.push_back(bytes);
                }
                LedgerEffect::Send { to, message, needs_persist } => {
                    let bytes = postcard::to_stdvec(&message).unwrap();
                    assert_eq!(postcard::from_bytes(&bytes).as_ref(), Ok(&message));
                    let wait = needs_persist && !self.sends_before_sync;
                    let needed = if wait { node.emitted_records } else { 0 };
                    let envelope = Envelope { from: id, to, message };
                    if needed > node.synced_records {
                        node.messages_awaiting_sync.push_back((needed, envelope));
                    } else {
                        self.oracle.check_sent_vote(&envelope);
                        self.in_flight.push(envelope);
                    }
                }
                LedgerEffect::Commit { up_to } => {
                    let leader_id = node.ledger.as_ref().unwrap();
                    let from = node.applied.last_index().next();
                    let entries: Vec<Entry> =
                        leader_id.entries_between(from, up_to).cloned().collect();
                    assert_eq!(leader_id.commit_index().max(up_to), leader_id.commit_index());
                    for e in &entries {
                        node.applied.apply(e);
                    }
                    assert_eq!(
                        node.applied.last_index(),
                        up_to,
                        "{id}: all entries to apply are kept"
                    );
                    self.trace.push(format!("{id}: commit {up_to}"));
                    self.oracle.check_applied(id, &node.applied);
                }
                LedgerEffect::InstallSnapshot(s) => {
                    self.oracle.snapshots_installed += usize::from(!starting);
                    node.applied = postcard::from_bytes(&s.state).unwrap();
                    assert_eq!(node.applied.last_index(), s.last_index);
                    self.trace.push(format!("{id}: install snapshot {}", s.last_index));
                    self.oracle.check_applied(id, &node.applied);
                }
                LedgerEffect::BecameLeader { raft_term } => {
                    self.trace.push(format!("{id}: LEADS Raft term {raft_term}"));
                    self.oracle.check_new_leader(id, node.ledger.as_ref().unwrap());
                }
                LedgerEffect::BecameFollower { leader, raft_term } => {
                    let leader_name =
                        leader.map_or("nobody".to_owned(), |leader_id| leader_id.to_string());
                    self.trace.push(format!("{id}: follows {leader_name} Raft term {raft_term}"));
                }
                LedgerEffect::ReadReady { context, index } => {
                    self.trace.push(format!("{id}: read {context} at {index}"));
                    let committed_at_start =
                        node.pending_reads.remove(&context).expect("a read was asked");
                    assert!(
                        index.0 >= committed_at_start as u64,
                        "read {context} at {id} is stale"
                    );
                    node.completed_reads.push(context);
                }
                LedgerEffect::ReadFailed { context } => {
                    self.trace.push(format!("{id}: read {context} failed"));
                    node.pending_reads.remove(&context).expect("a read was asked");
                }
                LedgerEffect::Alarm(alarm) => panic!("alarm between working members: {alarm}"),
            }
        }
        self.oracle.check_invariants(id, log_changed, &self.nodes);
    }

    /// Makes up to `records` records durable, oldest first, and sends the messages that waited for
    /// them.
    pub(crate) fn sync(&mut self, id: MemberId, records: usize) {
        if !self.is_up(id) {
            return;
        }
        let node = self.nodes.get_mut(&id).unwrap();
        let count = records.min(node.unsynced.len());
        node.journal.extend(node.unsynced.drain(..count));
        node.synced_records += count as u64;
        let synced = node.synced_records;
        while let Some((_, envelope)) =
            node.messages_awaiting_sync.pop_front_if(|(needed, _)| *needed <= synced)
        {
            self.oracle.check_sent_vote(&envelope);
            self.in_flight.push(envelope);
        }
        self.with_ledger(id, |ledger, now| ledger.on_persisted(now, synced));
    }

    pub(crate) fn sync_all(&mut self) {
        for id in self.member_ids() {
            self.sync(id, usize::MAX);
        }
    }

    /// Rewrites the journal from the ledger's durable state.
    pub(crate) fn checkpoint(&mut self, id: MemberId) {
        self.sync(id, usize::MAX);
        let node = self.nodes.get_mut(&id).unwrap();
        if let Some(ledger) = &node.ledger {
            node.journal = ledger.durable_state().to_records().iter().map(encode_record).collect();
        }
    }

    pub(crate) fn member_ids(&self) -> Vec<MemberId> {
        self.nodes.keys().copied().collect()
    }

    /// Delivers `in_flight[index]`, or drops it if the link is cut or the receiver is down.
    pub(crate) fn deliver(&mut self, index: usize) {
        let Envelope { from, to, message } = self.in_flight.remove(index);
        if self.cut_links.contains(&(from, to)) || !self.is_up(to) {
            return;
        }
        self.trace.push(format!("{from} -> {to} {message}"));
        self.with_ledger(to, |ledger, now| ledger.receive(now, from, message));
    }

    /// Syncs and delivers until nothing is left to deliver.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            self.sync_all();
            if self.in_flight.is_empty() {
                return;
            }
            self.deliver(0);
        }
        panic!("the network does not come to rest");
    }

    pub(crate) fn partition(&mut self, a: &[MemberId], b: &[MemberId]) {
        for (x, y) in a.iter().flat_map(|x| b.iter().map(move |y| (*x, *y))) {
            self.cut_links.extend([(x, y), (y, x)]);
        }
    }

    pub(crate) fn cut_one_way(&mut self, from: MemberId, to: MemberId) {
        self.cut_links.insert((from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.cut_links.clear();
    }

    /// Advances the clock and ticks each member whose deadline has passed.
    pub(crate) fn advance(&mut self, by: Duration) {
        self.now = self.now + by;
        for id in self.member_ids() {
            self.tick_if_due(id);
        }
    }

    pub(crate) fn tick_if_due(&mut self, id: MemberId) {
        let due = |ledger: &Ledger| ledger.next_tick_at().is_some_and(|d| d <= self.now);
        if self.nodes[&id].ledger.as_ref().is_some_and(due) {
            self.with_ledger(id, Ledger::tick);
        }
    }

    /// Advances the clock in steps of 5 ms, syncing and delivering everything in between.
    pub(crate) fn run_for(&mut self, total: Duration) {
        let end = self.now + total;
        while self.now < end {
            self.settle();
            self.advance(Duration::from_millis(5).min(end - self.now));
        }
        self.settle();
    }

    /// Proposes a unique operation, so that the oracle can tell entries apart.
    pub(crate) fn propose(&mut self, id: MemberId) -> Option<LogIndex> {
        self.proposal_count += 1;
        let (n, wall) = (self.proposal_count, self.now.as_nanos() / 1_000_000);
        let ops = vec![Op::CloseSession { session: SessionId(n) }];
        self.with_ledger(id, |ledger, now| ledger.propose(now, wall, ops).ok()).flatten()
    }

    pub(crate) fn start_read(&mut self, id: MemberId, context: u64) -> bool {
        let committed = self.oracle.committed_count();
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        node.pending_reads.insert(context, committed);
        let accepted = self
            .with_ledger(id, |ledger, now| ledger.request_read(now, context).is_ok())
            .unwrap_or(false);
        if !accepted {
            self.nodes.get_mut(&id).unwrap().pending_reads.remove(&context);
        }
        accepted
    }

    /// Proposes the edited configuration at member `id`. If that succeeds, starts each new member
    /// with an empty store.
    pub(crate) fn propose_configuration(
        &mut self,
        id: MemberId,
        edit: impl FnOnce(&mut Configuration),
    ) -> Result<LogIndex, String> {
        if !self.is_up(id) {
            return Err("down".to_owned());
        }
        let mut next = self.ledger(id).configuration().0.clone();
        edit(&mut next);
        let members: Vec<_> = next.members().map(|(m, _)| m).collect();
        let result = self.with_ledger(id, |ledger, now| ledger.propose_configuration(now, 0, next));
        let index = result.expect("it is up").map_err(|e| e.to_string())?;
        for m in members {
            if !self.nodes.contains_key(&m) {
                self.add_store(m, Vec::new());
                self.start(m);
            }
        }
        Ok(index)
    }

    pub(crate) fn compact(&mut self, id: MemberId) {
        let Some(node) = self.nodes.get(&id) else { return };
        let (up_to, state) =
            (node.applied.last_index(), postcard::to_stdvec(&node.applied).unwrap());
        self.with_ledger(id, |ledger, _| ledger.compact(up_to, state));
    }
}

fn encode_record(record: &LedgerRecord) -> Vec<u8> {
    postcard::to_stdvec(record).unwrap()
}
