//! Authorization of peers' messages (R20). The handlers behind this check trust the sender's
//! claims.
//!
//! The certificate names the sender. The member number and every site or session in the message are
//! only claims, and must match that name.

use tierce_remedy::remedy;

use super::commands::build_refusal;
use super::{JoinedState, Member};
use crate::command::{Command, Refusal, RefusalCode};
use crate::configuration::Role;
use crate::entry::Proof;
use crate::ids::{MemberId, MemberName, SessionId};
use crate::message::Message;
use crate::rules;
use crate::signature::Statement;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum MessageAuthorization {
    Allowed,
    /// No correct member sends such a message, so it gets no response.
    Dropped,
    /// The sender may be a new member. Another member must confirm that the configuration changed.
    UnknownSender,
    /// The sender may not submit this command, and gets the refusal as its outcome.
    Refused(Refusal),
}

impl Member {
    /// `from` is authenticated by the certificate, whereas `id` is only the sender's claim.
    pub(super) fn authorize_message(
        &self,
        from: &MemberName,
        id: MemberId,
        message: &Message,
    ) -> MessageAuthorization {
        let Some(joined) = &self.joined else { return MessageAuthorization::Dropped };
        match joined.authorize_message(from, id, message) {
            MessageAuthorization::UnknownSender if self.may_be_newly_admitted(joined, from) => {
                MessageAuthorization::Allowed
            }
            authorization => authorization,
        }
    }

    /// Returns true for a former member that has not been admitted again. Such a peer still gets a
    /// reply to its hello, but its claims are ignored.
    pub(super) fn was_removed(&self, name: &MemberName) -> bool {
        self.joined.as_ref().is_some_and(|joined| {
            joined.ledger.configuration().0.member_id(name).is_none()
                && joined.registry.former_members().any(|former| former == name)
        })
    }

    /// Only a member, or a peer that may have become one, is trusted to report this member's
    /// removal.
    pub(super) fn may_report_removal(&self, from: &MemberName) -> bool {
        rules::r20_believes_rejection_by_peer(self.joined.as_ref().is_some_and(|joined| {
            joined.ledger.configuration().0.member_id(from).is_some()
                || self.may_be_newly_admitted(joined, from)
        }))
    }

    fn may_be_newly_admitted(&self, joined: &JoinedState, from: &MemberName) -> bool {
        let (configuration, index) = joined.ledger.configuration();
        let mut others = self.peers.keys().filter(|name| *name != from && !self.was_removed(name));
        let newer = |name| self.peer_hello(name).is_some_and(|hello| hello.config_index > index);
        // A known leader would tell this member about an admission. Without a leader, `from` may be
        // the only member left that can tell it.
        let has_leader =
            joined.ledger.leader().is_some_and(|leader| configuration.is_voter(leader));
        rules::r20_may_be_new_member(others.any(newer), has_leader, self.was_removed(from))
    }
}

impl JoinedState {
    fn authorize_message(
        &self,
        from: &MemberName,
        id: MemberId,
        message: &Message,
    ) -> MessageAuthorization {
        let allow_if = |allowed| {
            if allowed { MessageAuthorization::Allowed } else { MessageAuthorization::Dropped }
        };
        let Some(member) = self.ledger.configuration().0.member(id) else {
            if !matches!(message, Message::Ledger(_)) {
                return MessageAuthorization::Dropped;
            }
            let (committed, _) = self.ledger.committed_configuration();
            // Member ids are assigned in ascending order, so an unknown id below `next_member_id`
            // belongs to a removed member.
            let removed = id < committed.next_member_id;
            return if removed {
                allow_if(rules::r20_accepts_removed_sender())
            } else {
                MessageAuthorization::UnknownSender
            };
        };
        if member.name != *from {
            return MessageAuthorization::Dropped;
        }
        let is_site = member.role == Role::Site;
        match message {
            Message::Renew(renew) => {
                allow_if(is_site && self.owns_session(from, renew.session).unwrap_or(true))
            }
            Message::Readiness(_) => allow_if(is_site),
            Message::Progress { copy, mark, .. } => {
                allow_if(is_site && (mark.is_none() || copy.is_at_site(from)))
            }
            Message::Signed(signed) => allow_if(match signed.statement {
                Statement::Vote(vote) => vote.voter == id && signed.signer == id,
                // The signer need not be the sender, because the leader forwards proofs of
                // power-off that a site has signed.
                Statement::ConfirmDown { proof: Proof::Fenced, .. } => {
                    rules::r21_accepts_power_off_proof(
                        self.registry.is_voting_site_with_key(signed.signer),
                    )
                }
                _ => false,
            }),
            Message::Command { command, .. } => authorize_command(from, is_site, command)
                .map_or_else(MessageAuthorization::Refused, |()| MessageAuthorization::Allowed),
            Message::Ledger(_)
            | Message::RenewResponse(_)
            | Message::FenceRequest { .. }
            | Message::FencePending { .. }
            | Message::Key(_)
            | Message::DiskStalled
            | Message::RememberedProgress { .. }
            | Message::CommandResult { .. }
            | Message::Hello(_)
            | Message::Founding(_)
            | Message::Admitted { .. } => MessageAuthorization::Allowed,
        }
    }

    /// Returns `None` if the session is not in the local registry.
    fn owns_session(&self, site: &MemberName, session: SessionId) -> Option<bool> {
        let opened = self.registry.session(session)?;
        Some(rules::r20_may_act_for(site, &opened.site))
    }
}

/// An arbitrator may only read, and a site may report only its own copies. Commands about sessions
/// and releases are not checked here, because they need signatures (R21).
fn authorize_command(from: &MemberName, is_site: bool, command: &Command) -> Result<(), Refusal> {
    let action = match command {
        Command::Read => return Ok(()),
        _ if !is_site => "ask for a decision",
        Command::Data { op, .. } if op.origin_site().is_some_and(|site| site != from.as_str()) => {
            "report another site's copy"
        }
        Command::RecordChange(record) if record.site != from.as_str() => {
            "record a change for another site"
        }
        _ => return Ok(()),
    };
    let remedy = remedy!("each site's agent speaks for its own site");
    Err(build_refusal(RefusalCode::Invalid, format!("{from} may not {action}"), remedy))
}
