//! Tracks the age of each member's store, to detect older copies (R5b).
//!
//! A hello says how often the sender's store was opened, and every message says how many records it
//! has. This member remembers both numbers. It writes them to disk no later than anything that
//! depends on them. A store that comes back with smaller numbers is an older copy.
//!
//! After a start, this member asks the others to check its own store before it takes part. It
//! writes nothing until then. Otherwise an older copy would grow with every start, until it passed
//! for the newer one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::{Alarm, Effect, Member, Standing};
use crate::configuration::MemberInfo;
use crate::durable::{Age, Durable, Record};
use crate::ids::{ClusterId, Incarnation, MemberId, MemberName, StoreId};
use crate::message::{Hello, HelloReply};
use crate::rules;
use crate::time::{Now, VoterTime};

/// What is known of another member's store.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    age: Age,
    /// In which start of that member.
    boot: Incarnation,
    /// What of it is on disk here.
    noted: Age,
}

/// All stores, and what the others have said of this one.
#[derive(Debug)]
pub(super) struct RollbackCheck {
    seen: BTreeMap<StoreId, Sighting>,
    /// When to write the new ages of other stores, even if there is nothing else to write.
    pub(super) note_at: Option<VoterTime>,
    /// Who has confirmed this store, while that counts.
    vouched: BTreeSet<MemberName>,
    /// From this time on, one confirmation is enough, because this store's promises have run out.
    alone_from: VoterTime,
}

impl RollbackCheck {
    /// With what the journal remembers, at the start of the process.
    pub(super) fn new(durable: &Durable, now: VoterTime) -> Self {
        let noted = |(store, (age, boot)): (&StoreId, &(Age, Incarnation))| {
            (*store, Sighting { age: *age, boot: *boot, noted: *age })
        };
        Self {
            seen: durable.seen.iter().map(noted).collect(),
            note_at: None,
            vouched: BTreeSet::new(),
            alone_from: now + durable.max_promise,
        }
    }

    /// When one confirmation becomes enough. `None` if no voter has confirmed this store yet.
    pub(super) fn enough_from(&self) -> Option<VoterTime> {
        (!self.vouched.is_empty()).then_some(self.alone_from)
    }

    /// Whether this hello is from the newest known opening of its store, or a newer one.
    pub(super) fn is_newest(&self, hello: &Hello) -> bool {
        self.seen.get(&hello.store).is_none_or(|s| s.age.opened <= hello.opened)
    }

    /// All sightings as records, which from now on count as noted.
    pub(super) fn note_all(&mut self) -> impl Iterator<Item = Record> {
        self.note_at = None;
        self.seen.iter_mut().map(|(store, s)| s.note(*store))
    }

    /// The same for those that have changed since they were noted last.
    fn note_changed(&mut self) -> impl Iterator<Item = Record> {
        self.note_at = None;
        self.seen.iter_mut().filter(|(_, s)| s.age != s.noted).map(|(store, s)| s.note(*store))
    }
}

impl Sighting {
    fn note(&mut self, store: StoreId) -> Record {
        self.noted = self.age;
        Record::Seen { store, age: self.age, boot: self.boot }
    }
}

impl Member {
    /// Records a voter's confirmation that it has seen no newer copy of this store.
    pub(super) fn vouched_by(&mut self, now: Now, from: &MemberName) {
        if self.standing == Standing::Confirming {
            self.stores.vouched.insert(from.clone());
            self.confirm(now);
        }
    }

    /// Asks again each peer that has not confirmed this store. Its answer may have been lost with a
    /// connection, or ignored while another node could have been running this member (R19).
    pub(super) fn ask_again(&mut self, now: Now) {
        let (Some(f), Standing::Confirming) = (&self.formed, &self.standing) else { return };
        let pause = f.config_seen.timing.election / 4;
        let silent = self.until.is_some_and(|until| now.holder >= until);
        let mut due = Vec::new();
        for (name, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.up) {
            let known = self.stores.vouched.contains(name);
            if !known && peer.asked.is_none_or(|at| now.voter >= at + pause) {
                // Skip the first time: the connection's hello has just asked the peer.
                if peer.asked.replace(now.voter).is_some() && !silent {
                    due.push(name.clone());
                }
            }
        }
        for name in due {
            self.greet(&name);
        }
    }

    /// When that is due.
    pub(super) fn ask_at(&self) -> Option<VoterTime> {
        let pause = self.formed.as_ref()?.config_seen.timing.election / 4;
        let open =
            self.peers.iter().filter(|(name, p)| p.up && !self.stores.vouched.contains(*name));
        open.filter_map(|(_, peer)| peer.asked).min().map(|at| at + pause)
    }

    /// Lets this member take part once it is sure that its store has lost nothing. Any other voter
    /// could know of a loss, so all must confirm the store. One confirmation is enough if the
    /// machine itself knows that nothing is missing. One is also enough after T, when every promise
    /// of a newer copy has run out. So a voter that stays down keeps nobody from starting.
    pub(super) fn confirm(&mut self, now: Now) {
        let Some(f) = &self.formed else { return };
        if self.standing != Standing::Confirming || self.stores.vouched.is_empty() {
            return;
        }
        let voters = f.ledger.configuration().0.voters.values().map(|m| &m.name);
        let mut others = voters.filter(|n| **n != self.settings.name);
        let waited = now.voter >= self.stores.alone_from;
        let enough = rules::r5c_one_confirmation_is_enough(self.settings.continued, waited);
        if enough || others.all(|n| self.stores.vouched.contains(n)) {
            self.standing = Standing::TakingPart;
            self.stores.vouched.clear();
            self.note_sightings();
        }
    }

    /// A peer has seen a newer copy of this store. Writes that to the store, because the peer may
    /// be unreachable after the next start.
    pub(super) fn found_older(&mut self, seen: Age, by: MemberName) {
        let own = Age { written: self.written, ..self.settings.age };
        let news = !matches!(self.standing, Standing::Out(Alarm::OlderStore { .. }));
        self.out(Alarm::OlderStore { own, seen, by });
        if news && self.formed.is_some() && rules::r5d_records_rollback() {
            let (store, boot) = (self.settings.store, self.settings.boot);
            let records = vec![Record::Seen { store, age: seen, boot }];
            let id = self.new_batch(&records);
            self.effects.push_back(Effect::Persist { id, records });
        }
    }

    /// Records the age of a peer's store, which each message carries. It is written to disk with
    /// the next record, or after a short delay. There are three special cases:
    /// - A late message may date from before its sender lost its store. It has the old member
    ///   number.
    /// - A store that was admitted over an existing connection first appears here, because it was
    ///   unknown when its hello arrived.
    /// - A late message from the peer's previous process says nothing about the current one.
    pub(super) fn sight(&mut self, now: Now, from: &MemberName, id: MemberId, told: Age) {
        let Some(f) = &self.formed else { return };
        let Some(hello) = self.peers.get(from).and_then(|p| p.hello.as_ref()) else { return };
        let own = |m: &&MemberInfo| rules::r20_reports_store_of(from, &m.name);
        let its = f.ledger.configuration().0.member(id).filter(own).map(|m| m.store);
        if !rules::r5b_is_current_store(its, hello.store) {
            return;
        }
        if told != Age::default() && told.opened != hello.opened {
            return;
        }
        let written = told.written;
        let news = match self.stores.seen.entry(hello.store) {
            Entry::Occupied(mut known) => {
                let s = known.get_mut();
                let same = s.age.opened == hello.opened && s.boot == hello.boot;
                let more = same && s.age.written < written;
                s.age.written = if more { written } else { s.age.written };
                more
            }
            Entry::Vacant(place) if rules::r5b_tracks_new_store() => {
                let age = Age { opened: hello.opened, written };
                place.insert(Sighting { age, boot: hello.boot, noted: Age::default() });
                true
            }
            Entry::Vacant(_) => false,
        };
        if news {
            let soon = now.voter + f.config_seen.timing.election / 4;
            self.stores.note_at.get_or_insert(soon);
        }
    }

    /// Writes the ages of other stores that have changed. One of our records may depend on a peer's
    /// message (an expiry depends on its vote), so both go into the same write.
    pub(super) fn note_sightings(&mut self) {
        if self.standing != Standing::TakingPart {
            self.stores.note_at = None; // later, if ever
            return;
        }
        let changed = self.stores.note_changed();
        self.records.extend(changed);
    }

    /// Returns this member's verdict on a peer's store, and records the store's age.
    pub(super) fn judge(
        &mut self,
        from: &MemberName,
        cluster: ClusterId,
        id: MemberId,
        written: u64,
        hello: &Hello,
    ) -> HelloReply {
        let told = Age { opened: hello.opened, written };
        let known = self.stores.seen.get(&hello.store).copied();
        let same = known.is_some_and(|s| s.age.opened == told.opened && s.boot == hello.boot);
        if let Some(s) = known
            && !same
            && !rules::r5c_confirms_store(s.age.may_become(told))
        {
            let alarm = Alarm::PeerOlder { member: from.clone(), told, seen: s.age };
            self.alarm_once(&format!("older {from} {}", hello.boot), alarm);
            return HelloReply::Older { seen: s.age };
        }
        let Some(f) = &self.formed else { return HelloReply::Stranger };
        // One that is being removed is known until that is final.
        let its = [f.ledger.configuration().0, f.ledger.committed_configuration().0];
        let shown = |m: &MemberInfo| m.name == *from && m.store == hello.store;
        let in_it = its.iter().any(|c| c.members().any(|(_, m)| shown(m)));
        let its = its.iter().filter_map(|c| c.member(id));
        let ours = f.cluster == cluster && its.map(|m| m.store).any(|s| s == hello.store);
        if in_it && !same {
            let (store, boot) = (hello.store, hello.boot);
            // A store that reports no count has at least the records that it had before.
            let least = known.map_or(0, |s| s.age.written);
            let age = Age { written: told.written.max(least), ..told };
            let noted = Age::default();
            self.stores.seen.insert(store, Sighting { age, boot, noted });
            self.note_sightings();
        }
        // A founding or admitted member may still be waiting for its configuration. Any other valid
        // store names its own member number.
        let on_its_way = in_it && cluster == ClusterId::default();
        if ours || on_its_way { HelloReply::Known } else { HelloReply::Stranger }
    }
}
