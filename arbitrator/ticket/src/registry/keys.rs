//! The members' public keys, and which signature each operation needs (R21).
//!
//! Signatures are enforced once the registry has keys. A key is never replaced or dropped, even
//! when its member is removed. So no entry can switch the rule off.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Event, Registry, SessionState};
use crate::configuration::Role;
use crate::entry::{FenceVote, Op, Proof};
use crate::ids::{MemberId, MemberName, SessionId};
use crate::mutants::{Bug, is_active};
use crate::signature::{MemberKey, Scheme, Signed, Statement};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keyring {
    keys: BTreeMap<MemberId, MemberKey>,
    /// Who signs for each session. A member that is admitted under the same name does not.
    pub(super) owners: BTreeMap<SessionId, MemberId>,
    /// The last session that each member opened with a signature.
    opened: BTreeMap<MemberId, SessionId>,
}

/// Why an operation is not authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// Another entry came first. This happens to honest leaders.
    Stale(&'static str),
    /// No honest leader writes this.
    Forged(&'static str),
}

fn require(signed: bool, bug: Bug, what: &'static str) -> Result<(), Denied> {
    if signed || is_active(bug) { Ok(()) } else { Err(Denied::Forged(what)) }
}

impl Registry {
    /// Whether operations need signatures.
    pub fn enforces_signatures(&self) -> bool {
        !self.keyring.keys.is_empty()
    }

    /// Names that have had a key and are not in the configuration now.
    pub fn former_members(&self) -> impl Iterator<Item = &MemberName> {
        let names = self.keyring.keys.values().map(|key| &key.name);
        names.filter(|name| self.configuration.id_of(name).is_none())
    }

    /// A member's public key.
    pub fn key_of(&self, member: MemberId) -> Option<&MemberKey> {
        self.keyring.keys.get(&member)
    }

    /// The last session that a member opened with a signature.
    pub fn last_opened_by(&self, member: MemberId) -> Option<SessionId> {
        self.keyring.opened.get(&member).copied()
    }

    /// Whether this registry has every key of an earlier one.
    pub(crate) fn keeps_keys_of(&self, earlier: &Self) -> bool {
        earlier.keyring.keys.iter().all(|(id, key)| self.key_of(*id) == Some(key))
            || is_active(Bug::SnapshotDropsKeys)
    }

    /// Whether the signature is its signer's. A key does not count for a member that a leader has
    /// given another name or role.
    pub(crate) fn verifies(&self, scheme: &dyn Scheme, signed: &Signed) -> bool {
        self.key_of(signed.by).is_some_and(|k| {
            (self.configuration.member(k.member).is_none() || self.fits(k))
                && (signed.is_valid(scheme, self.configuration.cluster, &k.key)
                    || is_active(Bug::AnySignatureCounts))
        })
    }

    fn fits(&self, key: &MemberKey) -> bool {
        let member = self.configuration.member(key.member);
        member.is_some_and(|m| m.name == key.name && m.role == key.role)
    }

    fn has_site_key(&self, member: MemberId) -> bool {
        self.key_of(member).is_some_and(|k| k.role == Role::Site)
    }

    /// Whether a member may confirm a power-off or vouch for a key: only a voting site may.
    pub(crate) fn may_attest(&self, member: MemberId) -> bool {
        self.has_site_key(member) && self.configuration.is_voter(member)
    }

    /// Whether a vote proves a power-off. An arbitrator has no fence device, so its vote does not.
    pub(crate) fn proves_power_off(&self, vote: &FenceVote) -> bool {
        vote.basis == Proof::Fenced
            && (!self.enforces_signatures()
                || self.may_attest(vote.voter)
                || is_active(Bug::AnyBasisCounts))
    }

    /// Whether the verified statements in `signed` authorize an operation.
    pub(crate) fn authorize(&self, op: &Op, signed: &[&Signed]) -> Result<(), Denied> {
        if !self.enforces_signatures() {
            return Ok(());
        }
        let said_by = |by| signed.iter().filter(move |s| s.by == by).map(|s| &s.statement);
        let owner_said = |session: &SessionId| {
            let owner = self.keyring.owners.get(session);
            owner.map(|by| said_by(*by)).ok_or(Denied::Stale("the session or its member is gone"))
        };
        match op {
            Op::OpenSession { site, incarnation, supersedes } => {
                let opening = signed.iter().find_map(|s| match &s.statement {
                    Statement::Open { incarnation: i, supersedes: old, after }
                        if (i, old) == (incarnation, supersedes)
                            && self.key_of(s.by).is_some_and(|k| k.name == *site) =>
                    {
                        Some((s.by, *after))
                    }
                    _ => None,
                });
                match opening {
                    Some((by, after)) => self.may_open(by, after, *supersedes),
                    None => require(false, Bug::UnsignedOpening, "the opening of a session"),
                }
            }
            Op::CloseSession { session } => {
                let closed = owner_said(session)?.any(|s| *s == Statement::Close(*session));
                require(closed, Bug::UnsignedClosing, "the closing of a session")
            }
            Op::Release { ticket, session, term } => {
                let released = owner_said(session)?.any(|s| {
                    matches!(s, Statement::Release { session: of, tickets }
                        if of == session && tickets.contains(&(*ticket, *term)))
                });
                require(released, Bug::UnsignedRelease, "the release of a ticket")
            }
            Op::Expire { votes, .. } | Op::ExpireTicket { votes, .. } => {
                let given = |v: &FenceVote| said_by(v.voter).any(|s| *s == Statement::Vote(*v));
                require(votes.iter().all(given), Bug::UnsignedVote, "a fence vote")
            }
            Op::ConfirmDown { session, proof, .. } => {
                let down = Statement::Down { session: *session, proof: *proof };
                require(self.attested(&down, signed)?, Bug::UnsignedDown, "a proof of power-off")
            }
            Op::EnforceSignatures(_) => require(false, Bug::KeyReplaced, "a second set of keys"),
            Op::AddKey(key) => {
                let first = self.key_of(key.member).is_none_or(|known| known == key);
                require(first, Bug::KeyReplaced, "a second key for a member")?;
                let vouched = self.attested(&Statement::Vouch(key.clone()), signed)?;
                require(vouched, Bug::UnvouchedKey, "the key of a new member")
            }
            // These speak for no member.
            Op::Grant { .. }
            | Op::Handover { .. }
            | Op::CancelHandover { .. }
            | Op::TakeBack { .. }
            | Op::SetTicket { .. }
            | Op::RemoveTicket { .. }
            | Op::Hold { .. }
            | Op::Resume { .. }
            | Op::Propose { .. }
            | Op::SetAttribute { .. }
            | Op::DeclareSite { .. }
            | Op::Signed(_) => Ok(()),
        }
    }

    fn may_open(
        &self,
        by: MemberId,
        after: Option<SessionId>,
        supersedes: Option<SessionId>,
    ) -> Result<(), Denied> {
        let inherits = supersedes
            .filter(|old| self.session(*old).is_some_and(|s| s.state == SessionState::Open));
        if !self.may_attest(by) {
            Err(Denied::Stale("the signer is not a voting site"))
        } else if after != self.last_opened_by(by) && !is_active(Bug::OpeningReplayed) {
            Err(Denied::Stale("the site has opened another session since"))
        } else if inherits.is_some_and(|old| self.keyring.owners.get(&old) != Some(&by))
            && !is_active(Bug::NamesakeInherits)
        {
            Err(Denied::Stale("the session of the site's earlier store has to expire first"))
        } else {
            Ok(())
        }
    }

    /// Whether a site has signed this statement.
    fn attested(&self, statement: &Statement, signed: &[&Signed]) -> Result<bool, Denied> {
        match signed.iter().find(|s| s.statement == *statement && self.has_site_key(s.by)) {
            Some(s) if !self.may_attest(s.by) => Err(Denied::Stale("the signer does not vote")),
            found => Ok(found.is_some()),
        }
    }

    /// Records the owner of a session that was just opened.
    pub(super) fn note_owner(&mut self, session: SessionId) {
        if self.enforces_signatures()
            && let Some(by) = self.session(session).and_then(|s| self.configuration.id_of(&s.site))
        {
            self.keyring.owners.insert(session, by);
            self.keyring.opened.insert(by, session);
        }
    }

    pub(super) fn enforce_signatures(&mut self, keys: &[MemberKey]) -> Result<Event, String> {
        let of_voters = keys.iter().map(|k| &k.member).eq(self.configuration.voters.keys());
        if !of_voters || !keys.iter().all(|k| self.fits(k)) {
            return Err("signatures need one key for each voter".to_owned());
        }
        self.keyring.keys = keys.iter().map(|k| (k.member, k.clone())).collect();
        self.keyring.owners = self
            .open_sessions()
            .filter_map(|(id, s)| Some((id, self.configuration.id_of(&s.site)?)))
            .collect();
        Ok(Event::SignaturesEnforced)
    }

    pub(super) fn add_key(&mut self, key: &MemberKey) -> Result<Event, String> {
        if !self.enforces_signatures() || !self.fits(key) || self.key_of(key.member) == Some(key) {
            return Err(format!("{} needs no key", key.name));
        }
        self.keyring.keys.insert(key.member, key.clone());
        Ok(Event::KeyAdded { member: key.name.clone() })
    }
}
