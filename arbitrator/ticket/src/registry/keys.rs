//! The members' public keys, and which signature each operation needs (R21).
//!
//! The founding entry carries the first keys, and a site vouches for each later one. Only a key's
//! own signature replaces it. No key is dropped, even when its member is removed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Forgery, Registry, RegistryEvent, SessionState, SkipReason};
use crate::configuration::{FoundingConfiguration, Role};
use crate::entry::{FenceVote, Op, Proof};
use crate::ids::{MemberId, MemberName, SessionId};
use crate::limits::MAX_KEPT_KEY_REPLACEMENTS;
use crate::rules;
use crate::signature::{
    EncodedKeyList, KeyListUpdate, KeyReplacement, MemberKey, SignatureScheme, SignedStatement,
    Statement,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keyring {
    keys: BTreeMap<MemberId, MemberKey>,
    /// The member that opened each session and signs for it. A later member with the same name does
    /// not inherit the session.
    pub(super) session_owners: BTreeMap<SessionId, MemberId>,
    /// The last session that each member opened. A signed request to open a session must name it,
    /// so an old request cannot be replayed.
    last_opened: BTreeMap<MemberId, SessionId>,
    key_list: EncodedKeyList,
    /// The last replacements of each member's key, oldest first.
    replacements: BTreeMap<MemberId, Vec<SignedStatement>>,
}

impl Keyring {
    pub(super) fn new(founding: &FoundingConfiguration) -> Self {
        let keys = founding.configuration.voters.iter().filter_map(|(&member, info)| {
            let key = *founding.keys.get(&member)?;
            Some((member, MemberKey { member, name: info.name.clone(), role: info.role, key }))
        });
        Self { keys: keys.collect(), ..Self::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthorizationError {
    /// An earlier entry has made the operation obsolete. This can happen with an honest leader.
    Stale(SkipReason),
    /// A required signature is missing. An honest leader never writes such an entry.
    Forged(Forgery),
}

fn require_signature(signed: bool, forgery: Forgery) -> Result<(), AuthorizationError> {
    rules::r21_require_signature(signed, forgery).map_err(AuthorizationError::Forged)
}

impl Registry {
    /// Names that have had a key and are not in the configuration now.
    pub fn former_members(&self) -> impl Iterator<Item = &MemberName> {
        let names = self.keyring.keys.values().map(|key| &key.name);
        names.filter(|name| self.configuration.member_id(name).is_none())
    }

    pub fn member_key(&self, member: MemberId) -> Option<&MemberKey> {
        self.keyring.keys.get(&member)
    }

    pub fn key_list(&self) -> &EncodedKeyList {
        &self.keyring.key_list
    }

    pub fn last_session_opened_by(&self, member: MemberId) -> Option<SessionId> {
        self.keyring.last_opened.get(&member).copied()
    }

    pub fn last_key_replacement(&self, member: MemberId) -> Option<&KeyReplacement> {
        self.keyring.replacements.get(&member)?.last()?.statement.as_key_replacement()
    }

    /// True if each key of `earlier` is here too, or a chain of its signatures has replaced it.
    pub(crate) fn has_all_keys_of(&self, earlier: &Self, scheme: &dyn SignatureScheme) -> bool {
        let cluster = earlier.configuration.cluster;
        let newest_key = |known: &MemberKey| {
            let replacements = self.keyring.replacements.get(&known.member).into_iter().flatten();
            let key =
                replacements.take(MAX_KEPT_KEY_REPLACEMENTS).fold(known.key, |key, signed| {
                    let replacement = signed.statement.as_key_replacement();
                    replacement
                        .filter(|r| r.previous == key && signed.is_valid(scheme, cluster, &key))
                        .map_or(key, |r| r.key)
                });
            MemberKey { key, ..known.clone() }
        };
        let mut keys = earlier.keyring.keys.iter();
        rules::r21_accepts_snapshot(
            keys.all(|(id, key)| self.member_key(*id) == Some(&newest_key(key))),
        )
    }

    pub(super) fn has_previous_key_signed(
        &self,
        scheme: &dyn SignatureScheme,
        signed: &SignedStatement,
    ) -> bool {
        let replacement = self.last_key_replacement(signed.signer);
        replacement
            .is_some_and(|r| signed.is_valid(scheme, self.configuration.cluster, &r.previous))
    }

    /// Verifies the signature with the signer's key in the registry. Also returns false if the
    /// configuration now lists the signer under another name or role than the key does.
    pub(crate) fn is_signature_valid(
        &self,
        scheme: &dyn SignatureScheme,
        signed: &SignedStatement,
    ) -> bool {
        let cluster = self.configuration.cluster;
        self.member_key(signed.signer).is_some_and(|k| {
            (self.configuration.member(k.member).is_none() || self.key_matches_configuration(k))
                && rules::r21_accepts_signature(signed.is_valid(scheme, cluster, &k.key))
        })
    }

    fn key_matches_configuration(&self, key: &MemberKey) -> bool {
        let member = self.configuration.member(key.member);
        member.is_some_and(|m| m.name == key.name && m.role == key.role)
    }

    fn has_site_key(&self, member: MemberId) -> bool {
        self.member_key(member).is_some_and(|k| k.role == Role::Site)
    }

    /// Only a voting site may confirm a power-off or vouch for a key.
    pub(crate) fn is_voting_site_with_key(&self, member: MemberId) -> bool {
        self.has_site_key(member) && self.configuration.is_voter(member)
    }

    /// An arbitrator has no fence device, so its vote never proves a power-off.
    pub(crate) fn proves_power_off(&self, vote: &FenceVote) -> bool {
        vote.basis == Proof::Fenced
            && rules::r21_vote_proves_power_off(self.is_voting_site_with_key(vote.voter))
    }

    /// Checks that `signed` contains the statements that `op` requires. The caller must have
    /// verified their signatures.
    pub(crate) fn authorize_op(
        &self,
        op: &Op,
        signed: &[&SignedStatement],
    ) -> Result<(), AuthorizationError> {
        let statements_by =
            |signer| signed.iter().filter(move |s| s.signer == signer).map(|s| &s.statement);
        let owner_statements = |session: &SessionId| {
            let owner = self.keyring.session_owners.get(session);
            owner
                .map(|signer| statements_by(*signer))
                .ok_or(AuthorizationError::Stale(SkipReason::OwnerGone))
        };
        match op {
            Op::OpenSession { site, incarnation, supersedes } => {
                let opening = signed.iter().find_map(|s| match &s.statement {
                    Statement::Open {
                        incarnation: i,
                        supersedes: old,
                        previous: previous_session,
                    } if (i, old) == (incarnation, supersedes)
                        && self.member_key(s.signer).is_some_and(|k| k.name == *site) =>
                    {
                        Some((s.signer, *previous_session))
                    }
                    _ => None,
                });
                match opening {
                    Some((signer, previous_session)) => {
                        self.authorize_open_session(signer, previous_session, *supersedes)
                    }
                    None => require_signature(false, Forgery::SessionOpen),
                }
            }
            Op::CloseSession { session } => {
                let closed = owner_statements(session)?.any(|s| *s == Statement::Close(*session));
                require_signature(closed, Forgery::SessionClose)
            }
            Op::Release { ticket, session, term } => {
                let released = owner_statements(session)?.any(|s| {
                    matches!(s, Statement::Release { session: released_by, tickets }
                        if released_by == session && tickets.contains(&(*ticket, *term)))
                });
                require_signature(released, Forgery::Release)
            }
            Op::Expire { votes, .. } | Op::ExpireTicket { votes, .. } => {
                let is_signed =
                    |v: &FenceVote| statements_by(v.voter).any(|s| *s == Statement::Vote(*v));
                require_signature(votes.iter().all(is_signed), Forgery::Vote)
            }
            Op::ConfirmDown { session, proof, .. } => {
                let down = Statement::ConfirmDown { session: *session, proof: *proof };
                require_signature(self.is_signed_by_voting_site(&down, signed)?, Forgery::PowerOff)
            }
            Op::AddKey(key) => {
                let is_first_key = self.member_key(key.member).is_none_or(|known| known == key);
                require_signature(is_first_key, Forgery::SecondKey)?;
                let vouched =
                    self.is_signed_by_voting_site(&Statement::Vouch(key.clone()), signed)?;
                require_signature(vouched, Forgery::NewKey)
            }
            Op::SetKeyList(update) => {
                let statement = Statement::SetKeyList(update.clone());
                let is_signed = self.is_signed_by_voting_site(&statement, signed)?;
                require_signature(is_signed, Forgery::KeyList)?;
                let version = self.keyring.key_list.version;
                if update.replaces == version && update.list.version > version {
                    Ok(())
                } else {
                    Err(AuthorizationError::Stale(SkipReason::KeyListOutdated))
                }
            }
            Op::ReplaceKey(replacement) => {
                require_signature(signed.contains(&&**replacement), Forgery::SecondKey)
            }
            // These operations are not made on behalf of a member, so they need no signature.
            Op::Grant { .. }
            | Op::Handover { .. }
            | Op::CancelHandover { .. }
            | Op::ForcedRevoke { .. }
            | Op::SetTicket { .. }
            | Op::RemoveTicket { .. }
            | Op::Hold { .. }
            | Op::Resume { .. }
            | Op::ProposeTakeover { .. }
            | Op::SetAttribute { .. }
            | Op::RecordSite { .. }
            | Op::RecordChange(_)
            | Op::RecordTicket { .. }
            | Op::DeclareSite { .. }
            | Op::Data { .. }
            | Op::Signed(_) => Ok(()),
        }
    }

    fn authorize_open_session(
        &self,
        signer: MemberId,
        previous_session: Option<SessionId>,
        supersedes: Option<SessionId>,
    ) -> Result<(), AuthorizationError> {
        let inherited = supersedes
            .filter(|old| self.session(*old).is_some_and(|s| s.state == SessionState::Open));
        let owner = |old| self.keyring.session_owners.get(&old).copied();
        if !self.is_voting_site_with_key(signer) {
            Err(AuthorizationError::Stale(SkipReason::SignerNotVoting))
        } else if !rules::r21_session_open_is_not_replayed(
            previous_session == self.last_session_opened_by(signer),
        ) {
            Err(AuthorizationError::Stale(SkipReason::OpeningOutdated))
        } else if inherited.is_some_and(|old| !rules::r21_may_supersede(owner(old), signer)) {
            Err(AuthorizationError::Stale(SkipReason::EarlierStoreHasSession))
        } else {
            Ok(())
        }
    }

    /// Returns true if a site has signed `statement`. Fails if that site is not a voter.
    fn is_signed_by_voting_site(
        &self,
        statement: &Statement,
        signed: &[&SignedStatement],
    ) -> Result<bool, AuthorizationError> {
        match signed.iter().find(|s| s.statement == *statement && self.has_site_key(s.signer)) {
            Some(s) if !self.is_voting_site_with_key(s.signer) => {
                Err(AuthorizationError::Stale(SkipReason::SignerNotVoting))
            }
            found => Ok(found.is_some()),
        }
    }

    pub(super) fn record_session_owner(&mut self, session: SessionId) {
        if let Some(signer) =
            self.session(session).and_then(|s| self.configuration.member_id(&s.site))
        {
            self.keyring.session_owners.insert(session, signer);
            self.keyring.last_opened.insert(signer, session);
        }
    }

    pub(super) fn set_key_list(&mut self, update: &KeyListUpdate) -> RegistryEvent {
        self.keyring.key_list.clone_from(&update.list);
        RegistryEvent::KeyListChanged
    }

    pub(super) fn replace_key(
        &mut self,
        signed: &SignedStatement,
    ) -> Result<RegistryEvent, SkipReason> {
        let replacement = signed.statement.as_key_replacement().ok_or(SkipReason::BareStatement)?;
        let current = self.keyring.keys.get_mut(&signed.signer);
        let current = current.filter(|current| current.key == replacement.previous);
        let current = current.ok_or(SkipReason::SignerKeyReplaced)?;
        current.key = replacement.key;
        let replacements = self.keyring.replacements.entry(signed.signer).or_default();
        if replacements.len() >= MAX_KEPT_KEY_REPLACEMENTS {
            replacements.remove(0);
        }
        replacements.push(signed.clone());
        Ok(RegistryEvent::KeyReplaced { member: current.name.clone() })
    }

    pub(super) fn add_key(&mut self, key: &MemberKey) -> Result<RegistryEvent, SkipReason> {
        if !self.key_matches_configuration(key) || self.member_key(key.member) == Some(key) {
            return Err(SkipReason::KeyNotNeeded(key.name.clone()));
        }
        self.keyring.keys.insert(key.member, key.clone());
        Ok(RegistryEvent::KeyAdded { member: key.name.clone() })
    }
}
