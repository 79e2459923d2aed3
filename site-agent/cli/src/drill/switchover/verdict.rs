//! Checks the state after each move and at the end, and gives the verdict.

use tierce_api::check::Check;
use tierce_api::control::{PolicyView, TicketView};
use tierce_api::control::{Proof, TicketState};
use tierce_remedy::Tierce;

use super::super::switch::say;
use super::{Ended, Switchover, Why};
use crate::evidence::clock::ms;
use crate::evidence::report::Verdict;
use crate::evidence::score::{Grounds, Score};

impl Switchover<'_> {
    /// What is so after a move.
    pub(super) fn validate(
        &self,
        before: &TicketView,
        after: &TicketView,
        from: &str,
        to: &str,
    ) -> Vec<Check> {
        let book = self.watch.book();
        let place = |name: &str| self.sites.iter().position(|s| s == name);
        let runs = book.last().map(|h| h.site) == place(to) && after.site.as_deref() == Some(to);
        let (term, was) = (after.term.unwrap_or(0), before.term.unwrap_or(0));
        let proof = after.proof.map_or("unknown", Proof::word);
        let released = after.proof == Some(Proof::Released);
        let own = place(from).is_some_and(|p| book.is_watched(p));
        let end = book.lanes().into_iter().rev().find(|l| Some(l.site) == place(from));
        let start = book.shown().into_iter().rev().find(|l| Some(l.site) == place(to));
        let stopped = match (own, end, start) {
            (true, Some(end), Some(start)) => end.to < start.from,
            (true, ..) => true,
            (false, ..) => released,
        };
        let basis = match (own, released) {
            (true, _) => format!("{from} itself said so before {to} ran"),
            (false, true) => format!("the ledger has its release by {from}, which means stopped"),
            (false, false) => format!("{from} was not watched and has not released it"),
        };
        let show = Tierce::TicketsShow(&after.name);
        vec![
            Check::require(
                &format!("runs at {to}"),
                runs,
                format!("{} by {to}", after.state),
                show,
            ),
            Check::require(&format!("stopped at {from}"), stopped, basis, show),
            Check::require("term grew", term > was, format!("{was} to {term}"), show),
            Check::require("proof", released, format!("granted on proof `{proof}`"), show),
        ]
    }

    /// Nothing is left that was not there before.
    pub(super) async fn cleanup(&mut self) -> Result<(), Why> {
        let after = self.ticket().await?;
        let state = after.state;
        let here = after.site.as_deref() == Some(self.home.as_str());
        let same = |a: &PolicyView, b: &PolicyView| a == b;
        let show = Tierce::TicketsShow(&after.name);
        let found = vec![
            Check::require(
                "at home",
                here && state == TicketState::Held,
                format!("{state} by {}", after.site.as_deref().unwrap_or("nobody")),
                Tierce::TicketsMovePlan(&after.name, &self.home),
            ),
            Check::require(
                "free to move",
                !after.held_in_place,
                after.because.clone(),
                Tierce::TicketsResume(&after.name),
            ),
            Check::require(
                "policy",
                same(&after.policy, &self.first.policy),
                if same(&after.policy, &self.first.policy) { "as before" } else { "it differs" },
                show,
            ),
        ];
        say(&found, self.timeline);
        self.report.validation.extend(found);
        Ok(())
    }

    pub(super) fn judge(&mut self, ended: Ended, names: &[String]) -> Ended {
        let book = self.watch.book();
        let (overlap, stale) = book.ran_twice();
        let r = &mut *self.report;
        (r.overlap_ms, r.stale_answers) = (ms(overlap), stale);
        r.put_lanes(&book.shown(), self.timeline);
        r.answers_ms = book.answers().into_iter().map(|at| self.timeline.at(at)).collect();
        let (are, period) = book.answers_are();
        (r.answers_are, r.period_ms) = (are, ms(period));
        r.probes = book.tallies(names);
        if ended == Ended::Refused {
            return ended;
        }
        let mut places: Vec<(String, bool)> = (0..self.sites.len())
            .filter(|i| [&self.home, &self.away].contains(&&self.sites[*i]))
            .map(|i| (format!("{}'s own agent", self.sites[i]), book.is_watched(i)))
            .collect();
        let probed = self.drill.probes.iter().any(|p| p.site.is_none());
        places.push(("the service itself (--probe)".to_owned(), probed));
        let back = super::travel_name(&self.home, &self.home);
        let back = r.phases.iter().find(|p| p.name == back).map(|p| p.passed);
        let twice = !overlap.is_zero() || stale > 0;
        let answers = book.evidence();
        r.score = Some(Score::new(&Grounds {
            ran_twice: twice,
            answers,
            phases: &r.phases,
            switched_back: self.drill.level.moves().then_some(back == Some(true)),
            places: &places,
        }));
        let kept = r.phases.iter().filter(|p| p.passed).count();
        let sound = r.validation.iter().filter(|c| !c.passed()).count() == 0;
        let well = ended == Ended::Passed && kept == r.phases.len() && sound && answers > 0;
        let ended = match ended {
            Ended::Passed if !well || twice => Ended::Failed,
            other => other,
        };
        r.verdict = match ended {
            Ended::Passed => Verdict::Passed,
            Ended::Code(_) => Verdict::Aborted,
            _ => Verdict::Failed,
        };
        let safety = match (twice, answers) {
            (true, _) => format!("it ran twice: overlap {} ms", r.overlap_ms),
            (false, 0) => "no site's own word was heard".to_owned(),
            (false, n) => format!("it never ran twice (overlap 0 ms, {n} answers)"),
        };
        let phases = r.phases.len();
        r.summary = format!(
            "{}: {safety}; {kept} of {phases} phases as predicted{}",
            r.verdict.word(),
            if sound { "" } else { "; the validation found something" }
        );
        ended
    }
}
