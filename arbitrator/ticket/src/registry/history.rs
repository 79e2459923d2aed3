//! The last decisions on a ticket, as part of the replicated state.
//!
//! A [`Change`] has no text for people: the agent makes that. Its *encoding* in a snapshot is a
//! string, because earlier releases kept English sentences here. These strings are now a frozen
//! format. Never reword one, or members of two versions have different snapshots. `tests.rs` pins
//! them with bytes from such a release.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{Note, Proof};
use crate::ids::{LogIndex, MemberName, Term};

/// One line of a ticket's recent history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// Ledger index.
    pub index: LogIndex,
    /// The leader's wall clock then, milliseconds since 1970.
    pub wall_ms: u64,
    /// What was decided.
    pub what: Change,
}

/// What a decision did to a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the fields repeat those of the operations
pub enum Change {
    /// The ticket was created.
    Created,
    /// Its policy was set.
    PolicyChanged,
    /// A site got it.
    Granted { site: MemberName, term: Term, proof: Proof },
    /// Its holder gave it up.
    Released { site: MemberName, term: Term },
    /// Its holder's lease ended.
    Lost { site: MemberName, proof: Proof },
    /// A device or an operator confirmed that the old holder is down.
    ConfirmedDown { proof: Proof, note: Note },
    /// The holder was asked to give it up. A revoke has no successor.
    HandoverBegun { from: MemberName, to: Option<MemberName>, note: Note },
    /// The handover was called off.
    HandoverCancelled(Note),
    /// The voters stopped extending its lease.
    ForcedRevokeBegun(Note),
    /// An operator stopped automatic moves.
    HeldInPlace(Note),
    /// Automatic moves are allowed again.
    Resumed,
    /// Mode `observe` or `confirm` chose a site.
    Proposed { to: MemberName, note: Note },
    /// This site of a pair took it without a majority.
    ForcedGrant(MemberName),
    /// It kept its holder and got this term of a new generation.
    NewTerm(Term),
    /// An encoding that this version does not know. It is written back unchanged.
    Unknown(String),
}

const NO_SUCCESSOR: &str = "nobody (revoke)";

impl Change {
    fn encode(&self) -> String {
        match self {
            Self::Created => "made".to_owned(),
            Self::PolicyChanged => "policy changed".to_owned(),
            Self::Granted { site, term, proof } => {
                format!("granted to {site}, term {term}, proof {proof}")
            }
            Self::Released { site, term } => format!("released by {site}, term {term}"),
            Self::Lost { site, proof } => format!("lost by {site}, proof {proof}"),
            Self::ConfirmedDown { proof, note } => {
                format!("the old holder is down, proof {proof}: {note}")
            }
            Self::HandoverBegun { from, to, note } => {
                let to = to.as_ref().map_or(NO_SUCCESSOR, MemberName::as_str);
                format!("handover from {from} to {to} begun: {note}")
            }
            Self::HandoverCancelled(note) => format!("handover called off: {note}"),
            Self::ForcedRevokeBegun(note) => format!("being taken back: {note}"),
            Self::HeldInPlace(note) => format!("held in place: {note}"),
            Self::Resumed => "may move again".to_owned(),
            Self::Proposed { to, note } => format!("proposed: grant to {to}: {note}"),
            Self::ForcedGrant(site) => format!("{site} forces a grant without a majority"),
            Self::NewTerm(term) => format!("stays in place under term {term}"),
            Self::Unknown(text) => text.clone(),
        }
    }

    /// Names have no spaces and a note comes last, so each encoding has only one reading.
    fn decode(text: &str) -> Option<Self> {
        let term = |number: &str| number.parse().ok().map(Term);
        let after = |prefix| text.strip_prefix(prefix);
        Some(if let Some(rest) = after("granted to ") {
            let (site, rest) = rest.split_once(", term ")?;
            let (number, proof) = rest.split_once(", proof ")?;
            let (site, proof) = (site.parse().ok()?, proof.parse().ok()?);
            Self::Granted { site, term: term(number)?, proof }
        } else if let Some(rest) = after("released by ") {
            let (site, number) = rest.split_once(", term ")?;
            Self::Released { site: site.parse().ok()?, term: term(number)? }
        } else if let Some(rest) = after("lost by ") {
            let (site, proof) = rest.split_once(", proof ")?;
            Self::Lost { site: site.parse().ok()?, proof: proof.parse().ok()? }
        } else if let Some(rest) = after("the old holder is down, proof ") {
            let (proof, note) = rest.split_once(": ")?;
            Self::ConfirmedDown { proof: proof.parse().ok()?, note: note.to_owned() }
        } else if let Some(rest) = after("handover from ") {
            let (from, rest) = rest.split_once(" to ")?;
            let (to, note) = rest.split_once(" begun: ")?;
            let to = if to == NO_SUCCESSOR { None } else { Some(to.parse().ok()?) };
            Self::HandoverBegun { from: from.parse().ok()?, to, note: note.to_owned() }
        } else if let Some(note) = after("handover called off: ") {
            Self::HandoverCancelled(note.to_owned())
        } else if let Some(note) = after("being taken back: ") {
            Self::ForcedRevokeBegun(note.to_owned())
        } else if let Some(note) = after("held in place: ") {
            Self::HeldInPlace(note.to_owned())
        } else if let Some(rest) = after("proposed: grant to ") {
            let (to, note) = rest.split_once(": ")?;
            Self::Proposed { to: to.parse().ok()?, note: note.to_owned() }
        } else if let Some(number) = after("stays in place under term ") {
            Self::NewTerm(term(number)?)
        } else if let Some(site) = text.strip_suffix(" forces a grant without a majority") {
            Self::ForcedGrant(site.parse().ok()?)
        } else {
            match text {
                "made" => Self::Created,
                "policy changed" => Self::PolicyChanged,
                "may move again" => Self::Resumed,
                _ => return None,
            }
        })
    }
}

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        // Whatever is read must be written back as the same bytes.
        Ok(Self::decode(&text).filter(|c| c.encode() == text).unwrap_or(Self::Unknown(text)))
    }
}
