//! One site goes on alone, after all other members are gone for good. An operator's word takes the
//! place of the majority.
//!
//! It is safe only if the others never run again as they were. The command that asks for it says so,
//! and takes their certificates back: a member that comes back and learns of that stops at once
//! (`Input::Revoked`).

use super::commands::refuse;
use super::{Member, Standing};
use crate::command::{Refusal, RefusalCode};
use crate::configuration::Role;
use crate::entry::FenceTarget;
use crate::holder::Holder;
use crate::ids::{Ballot, LogIndex};
use crate::ledger::{HardState, Ledger, LedgerDurable, Snapshot};
use crate::steward::Steward;
use crate::time::Now;
use crate::timing::show;

impl Member {
    /// Founds the next generation of the cluster with this site as its only voter.
    pub(super) fn go_alone(&mut self, now: Now) -> Result<LogIndex, Refusal> {
        let no = |what: String, next: &str| Err(refuse(RefusalCode::NotNow, what, next));
        let Some(f) = &self.formed else {
            return no("this member has no cluster yet".to_owned(), "tierce status");
        };
        if let Standing::Out(why) = &self.standing {
            return no(format!("this member takes no part: {why}"), "tierce status");
        }
        if self.settings.role != Role::Site {
            let next = "ask the agent of a site";
            return no("an arbitrator cannot go on alone".to_owned(), next);
        }
        if let Some(leader) = &self.leader {
            let next = "remove lost members one by one: tierce sites remove NAME";
            return no(format!("a majority is at work, led by {leader}"), next);
        }
        // This site's own lease must be over, and what its voter has promised to others.
        let own = f.holder.as_ref().and_then(Holder::deadline_d).map(|d| d.since(now.holder));
        let others = f.docket.open_sessions().filter(|(_, s)| s.site != self.settings.name);
        let others =
            others.map(|(id, _)| f.promises.free_at(FenceTarget::Session(id)).since(now.voter));
        if let Some(left) = others.chain(own).max().filter(|left| !left.is_zero()) {
            let what = format!("a lease of the old cluster may still run for {}", show(left));
            return no(what, "ask again after that");
        }
        // An entry that is not known to be final may be final all the same.
        let mut docket = f.docket.clone();
        for entry in f.ledger.entries_between(docket.applied().next(), f.ledger.last_index()) {
            docket.apply_signed(entry, &*self.signing.scheme);
        }
        let Some(docket) = docket.of_one(f.me, now.wall_ms) else {
            return no("this member does not vote".to_owned(), "tierce sites list");
        };
        let (index, ballot) = (docket.applied(), Ballot(f.ledger.ballot().0 + 1));
        let snapshot = Snapshot {
            last_index: index,
            last_ballot: ballot,
            configuration: docket.configuration().clone(),
            config_index: docket.config_index(),
            state: docket.to_bytes(),
        };
        let hard = HardState { ballot, voted_for: None, commit: index };
        let durable = LedgerDurable { hard, snapshot: Some(snapshot), entries: Vec::new() };
        let settings = self.ledger_settings(f.me, &docket.configuration().timing);
        if let Some(f) = &mut self.formed {
            // Its first effect replaces the docket.
            f.ledger = Ledger::new(settings, durable, now.voter);
            f.steward = Steward::default();
            f.led_from = None;
        }
        // Writes that are under way say nothing of the new ledger. One write has all of it.
        self.ledger_records = 0;
        for batch in &mut self.batches {
            batch.ledger_records = 0;
        }
        self.standing = Standing::TakingPart;
        self.checkpoint = true;
        Ok(index)
    }
}
