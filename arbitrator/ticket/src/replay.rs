//! Records the inputs of members one by one, and replays them.
//!
//! A member is a function of its settings, journal, inputs and clock readings. So a recording of
//! these reproduces every state that it was in. A fault that took a thousand hours to appear can
//! then be examined any number of times. Each event carries a fingerprint of its effects. If the
//! fingerprint differs in a replay, the recording comes from another version of this code.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::durable::{Durable, Inconsistent, Record};
use crate::ids::MemberName;
use crate::member::{Effect, Input, Member, MemberSettings};
use crate::signature::Simulated;
use crate::time::Now;

/// One thing that happened to one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// When, nanoseconds on the recorder's clock; only for people.
    pub at_ns: u64,
    /// To whom.
    pub member: MemberName,
    /// What its clocks showed.
    pub now: Now,
    /// What.
    pub what: What,
    /// Fingerprint of the effects that it had.
    pub effects: u64,
}

/// What can happen to a member.
#[allow(clippy::large_enum_variant)] // most are inputs
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    /// Its process starts.
    Start {
        /// What it is told of itself.
        settings: MemberSettings,
        /// What its journal holds.
        records: Vec<Record>,
    },
    /// It is told something.
    Input(Input),
    /// Its process ends.
    End,
}

/// Members as they are after some events.
#[derive(Debug, Default)]
pub struct Stage {
    members: BTreeMap<MemberName, Member>,
}

/// Why an event cannot be played.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlayError {
    /// The member cannot start from the event's journal.
    #[error("{member} cannot start: {why}; the rest of the recording was not played")]
    Start {
        /// Which member.
        member: MemberName,
        /// Why.
        why: Inconsistent,
    },
    /// The event is an input for a member that was not started.
    #[error("{0} is told something before it starts; the recording lacks its beginning")]
    NotStarted(MemberName),
}

/// What an event did.
#[derive(Clone, Debug)]
pub struct Played {
    /// Its effects, in order.
    pub effects: Vec<Effect>,
    /// Whether they are the recorded ones.
    pub as_recorded: bool,
}

impl Stage {
    /// Plays the next event.
    pub fn play(&mut self, event: &Event) -> Result<Played, PlayError> {
        match &event.what {
            What::Start { settings, records } => {
                let failed = |why| PlayError::Start { member: event.member.clone(), why };
                let mut durable = Durable::default();
                for r in records {
                    durable.replay(r.clone()).map_err(failed)?;
                }
                let scheme = Arc::new(Simulated(settings.store));
                let member =
                    Member::new(settings.clone(), scheme, durable, event.now).map_err(failed)?;
                self.members.insert(event.member.clone(), member);
            }
            What::Input(input) => {
                let member = self.members.get_mut(&event.member);
                let member = member.ok_or_else(|| PlayError::NotStarted(event.member.clone()))?;
                member.step(event.now, input.clone());
            }
            What::End => {
                self.members.remove(&event.member);
            }
        }
        let member = self.members.get_mut(&event.member);
        let effects: Vec<Effect> =
            member.map(|m| std::iter::from_fn(|| m.poll_effect()).collect()).unwrap_or_default();
        let as_recorded = fingerprint(&effects) == event.effects;
        Ok(Played { effects, as_recorded })
    }

    /// A member as it is now; `None` while it does not run.
    pub fn member(&self, name: &MemberName) -> Option<&Member> {
        self.members.get(name)
    }

    /// All that run, by name.
    pub fn members(&self) -> impl Iterator<Item = (&MemberName, &Member)> {
        self.members.iter()
    }
}

/// A fingerprint of effects: the 64-bit FNV-1a hash of their debug output. It serves only to tell
/// versions apart.
pub fn fingerprint(effects: &[Effect]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for e in effects {
        for byte in format!("{e:?}\n").into_bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash
}
