//! The configuration of a cluster: who votes. Ledger entries change it, one voter at a time (R11).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, Generation, MemberId, MemberName, StoreId};
use crate::limits;
use crate::quorum;
use crate::signature::{PublicKey, SignatureScheme as _, SimulatedSignatureScheme};
use crate::timing::Timing;

crate::keywords! {
    #[derive(Default)]
    pub enum Role {
        /// Votes, and may hold tickets.
        #[default]
        Site = "site",
        /// Votes, but never holds a ticket.
        Arbitrator = "arbitrator",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Must match the name in the member's certificate.
    pub name: MemberName,
    pub role: Role,
    /// A member id is bound to one store for its lifetime (R5a).
    pub store: StoreId,
    /// `host:port`, in order of preference. Empty for a member that only connects outwards.
    #[serde(
        deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_ADDRESSES_PER_MEMBER }>"
    )]
    pub addresses: Vec<String>,
}

/// The cluster's members and the lease timing that all of them use.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Configuration {
    /// Identity of the cluster; never changes.
    pub cluster: ClusterId,
    /// The upper part of all new terms. Only a disaster recovery or a forced grant raises it.
    pub generation: Generation,
    /// Members whose promises and votes count towards a majority.
    #[serde(deserialize_with = "crate::bounded::map::<_, _, _, { limits::MAX_VOTERS }>")]
    pub voters: BTreeMap<MemberId, MemberInfo>,
    /// Members that receive the ledger but do not count towards a majority yet.
    #[serde(deserialize_with = "crate::bounded::map::<_, _, _, { limits::MAX_LEARNERS }>")]
    pub learners: BTreeMap<MemberId, MemberInfo>,
    /// Only grows, so that an id is never reused.
    pub next_member_id: MemberId,
    /// Satisfies the timing inequalities I1 to I5 of docs/explanation/protocol.md.
    pub timing: Timing,
    /// The first 16 bytes of a SHA-256 over the settings that must be equal in all configuration
    /// files.
    pub digest: [u8; 16],
}

/// The content of the ledger's first entry: the first voters, and the keys that verify their
/// signatures (R21).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FoundingConfiguration {
    /// The first configuration. It has no learners.
    pub configuration: Configuration,
    /// One public key for each voter.
    #[serde(deserialize_with = "crate::bounded::map::<_, _, _, { limits::MAX_VOTERS }>")]
    pub keys: BTreeMap<MemberId, PublicKey>,
}

impl FoundingConfiguration {
    pub fn is_valid(&self) -> bool {
        let Self { configuration, keys } = self;
        configuration.validate().is_ok()
            && configuration.timing.validate().is_ok()
            && configuration.learners.is_empty()
            && configuration.cluster != ClusterId::default()
            && keys.keys().eq(configuration.voters.keys())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ConfigurationError {
    #[error("voters change one at a time (R11); this change touches {0}")]
    MultipleVoterChanges(usize),
    #[error("{0} voters; allowed are 1 to {max}", max = limits::MAX_VOTERS)]
    InvalidVoterCount(usize),
    #[error("member {0} appears twice")]
    DuplicateMember(MemberName),
    #[error("there is no member {0}")]
    NoSuchMember(MemberName),
    /// The change alters something immutable, such as the cluster id, or exceeds a limit.
    #[error("a change may not alter {0}")]
    ForbiddenChange(String),
}

impl Configuration {
    /// Gives each voter the insecure [`SimulatedSignatureScheme`] key of its store, for models and
    /// tests.
    pub fn with_simulated_keys(self) -> FoundingConfiguration {
        let keys = self
            .voters
            .iter()
            .map(|(id, info)| (*id, SimulatedSignatureScheme(info.store).public_key()));
        FoundingConfiguration { keys: keys.collect(), configuration: self }
    }

    /// Returns the member that `next` removes permanently. A member that is readmitted with a new
    /// store also disappears for a while. To tell the two cases apart, a permanent removal advances
    /// `next_member_id` without assigning the skipped id.
    pub(crate) fn member_removed_by(&self, next: &Self) -> Option<&MemberName> {
        let skips = next.generation == self.generation
            && next.next_member_id > self.next_member_id
            && next.member(self.next_member_id).is_none();
        self.members()
            .map(|(_, member)| &member.name)
            .find(|name| skips && next.member_id(name).is_none())
    }

    pub fn voter_ids(&self) -> BTreeSet<MemberId> {
        // `collect` would first sort a temporary copy, and this runs several times in each step.
        let mut ids = BTreeSet::new();
        ids.extend(self.voters.keys());
        ids
    }

    /// All members, voters first.
    pub fn members(&self) -> impl Iterator<Item = (MemberId, &MemberInfo)> {
        self.voters.iter().chain(&self.learners).map(|(id, member)| (*id, member))
    }

    pub fn member(&self, id: MemberId) -> Option<&MemberInfo> {
        self.voters.get(&id).or_else(|| self.learners.get(&id))
    }

    pub fn member_id(&self, name: &MemberName) -> Option<MemberId> {
        self.members().find(|(_, member)| member.name == *name).map(|(id, _)| id)
    }

    pub fn has_reachable_majority(&self, reachable: impl Fn(&MemberName) -> bool) -> bool {
        let reachable =
            self.voters.iter().filter(|(_, member)| reachable(&member.name)).map(|(id, _)| id);
        quorum::has_majority(&self.voter_ids(), reachable)
    }

    pub fn is_voter(&self, id: MemberId) -> bool {
        self.voters.contains_key(&id)
    }

    /// Checks the rules that do not depend on the previous configuration.
    ///
    /// # Errors
    ///
    /// Fails if there are no voters, too many voters or learners, a duplicate name, an unassigned
    /// member id, or addresses beyond their limits.
    pub fn validate(&self) -> Result<(), ConfigurationError> {
        if self.voters.is_empty() || self.voters.len() > limits::MAX_VOTERS {
            return Err(ConfigurationError::InvalidVoterCount(self.voters.len()));
        }
        if self.learners.len() > limits::MAX_LEARNERS {
            return Err(ConfigurationError::ForbiddenChange(
                "the limit on the number of learners".to_owned(),
            ));
        }
        let mut names = BTreeSet::new();
        for (id, member) in self.members() {
            if !names.insert(&member.name) {
                return Err(ConfigurationError::DuplicateMember(member.name.clone()));
            }
            if id >= self.next_member_id || id == MemberId(0) {
                return Err(ConfigurationError::ForbiddenChange(format!(
                    "the sequence of member numbers ({id})"
                )));
            }
            let is_invalid = |a: &String| a.is_empty() || a.len() > limits::MAX_ADDRESS_BYTES;
            if member.addresses.len() > limits::MAX_ADDRESSES_PER_MEMBER
                || member.addresses.iter().any(is_invalid)
            {
                return Err(ConfigurationError::ForbiddenChange(format!(
                    "the limits on the addresses of {}",
                    member.name
                )));
            }
        }
        Ok(())
    }

    /// Checks that `next` may directly follow this configuration (R11).
    ///
    /// # Errors
    ///
    /// Fails if `next` is invalid, changes more than one voter, changes the cluster id or
    /// generation, or reuses a member id.
    pub fn validate_successor(&self, next: &Self) -> Result<(), ConfigurationError> {
        next.validate()?;
        let forbidden =
            |subject: &str| Err(ConfigurationError::ForbiddenChange(subject.to_owned()));
        if self.cluster != next.cluster {
            return forbidden("the cluster's identity");
        }
        if self.generation != next.generation {
            return forbidden("the generation (that is disaster recovery)");
        }
        if next.next_member_id < self.next_member_id {
            return forbidden("the next member number");
        }
        let (old, new) = (self.voter_ids(), next.voter_ids());
        let touched = old.symmetric_difference(&new).count();
        if touched > 1 {
            return Err(ConfigurationError::MultipleVoterChanges(touched));
        }
        for (id, member) in next.members() {
            if id < self.next_member_id && self.member(id).is_none_or(|o| o.store != member.store) {
                return forbidden("the store behind a member number (R5a)");
            }
        }
        Ok(())
    }
}
