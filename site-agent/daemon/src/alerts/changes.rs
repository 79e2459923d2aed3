//! Derives alert events by comparing successive polls of the cluster.

use std::collections::BTreeMap;

use tierce_api::control::{CopyState, CopyView};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_cluster::view::FencingView;
use tierce_config::AlertKind::{Data, Fencing, Status};
use tierce_hooks::Event;

/// A finding is raised or resolved only after this many consecutive polls agree, so the brief
/// outage of a planned move raises no alert.
const DEBOUNCE_POLLS: u8 = 3;

/// Identifies a finding across polls.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FindingKey {
    severity: Severity,
    cause: Cause,
    /// The finding's ticket name or, without a ticket, usually its text. The name is preferred,
    /// because texts can contain times and amounts that change between polls.
    subject: String,
}

fn finding_key(finding: &Finding) -> FindingKey {
    let subject = match &finding.ticket {
        Some(ticket) => ticket.clone(),
        None if finding.cause == Cause::NoMajority => String::new(),
        None => finding.text.clone(),
    };
    FindingKey { severity: finding.severity, cause: finding.cause, subject }
}

struct TrackedFinding {
    finding: Finding,
    is_raised: bool,
    /// The number of consecutive polls that disagree with `is_raised`.
    contradicting_polls: u8,
}

/// Remembers the state that was last reported to the hooks.
#[derive(Default)]
pub(super) struct ChangeDetector {
    findings: BTreeMap<FindingKey, TrackedFinding>,
    copy_states: BTreeMap<(String, String), CopyState>,
    last_seen_fencings: Option<Vec<FencingView>>,
}

impl ChangeDetector {
    /// Returns an event for each finding that is newly raised or resolved. Without a majority
    /// nothing is resolved, because the site then cannot see most findings.
    pub(super) fn detect_finding_changes(
        &mut self,
        observed: Vec<Finding>,
        quorate: bool,
    ) -> Vec<Event> {
        let current: BTreeMap<_, _> = observed
            .into_iter()
            .map(|current_finding| (finding_key(&current_finding), current_finding))
            .collect();
        for (key, finding) in &current {
            let new = || TrackedFinding {
                finding: finding.clone(),
                is_raised: false,
                contradicting_polls: 0,
            };
            self.findings.entry(key.clone()).or_insert_with(new).finding.clone_from(finding);
        }
        let mut events = Vec::new();
        self.findings.retain(|key, tracked| {
            let present = current.contains_key(key) || tracked.is_raised && !quorate;
            tracked.contradicting_polls =
                if present == tracked.is_raised { 0 } else { tracked.contradicting_polls + 1 };
            if tracked.contradicting_polls == DEBOUNCE_POLLS {
                (tracked.is_raised, tracked.contradicting_polls) = (present, 0);
                events.push(tracked.to_event());
            }
            present || tracked.is_raised
        });
        events
    }

    /// The first observed state of a copy produces no event.
    pub(super) fn detect_copy_state_changes<'a>(
        &mut self,
        tickets: impl Iterator<Item = (&'a str, Vec<CopyView>)>,
    ) -> Vec<Event> {
        let (before, mut events) = (std::mem::take(&mut self.copy_states), Vec::new());
        for (ticket, copies) in tickets {
            for CopyView { site: copy, state, .. } in copies {
                let key = (ticket.to_owned(), copy.clone());
                if let Some(previous) = before.get(&key).filter(|previous| **previous != state) {
                    let text =
                        format!("{ticket}: the copy at {copy} was {previous}, and is {state}");
                    let event =
                        Event::new(Data.word(), "state", &text).with_field("ticket", ticket);
                    events.push(event.with_field("copy", copy).with_field("state", state.word()));
                }
                self.copy_states.insert(key, state);
            }
        }
        events
    }

    /// Returns an event for each fencing that has newly ended. The first call includes those that
    /// ended at or after `since` (Unix seconds), because the previous active agent could not report
    /// the fencing of its own node.
    pub(super) fn detect_ended_fencings(
        &mut self,
        observed: Vec<FencingView>,
        since: u64,
    ) -> Vec<Event> {
        let is_new = |fencing: &&FencingView| {
            self.last_seen_fencings
                .as_ref()
                .map_or(fencing.ended_at >= since, |tracked| !tracked.contains(fencing))
        };
        let event = |fencing: &FencingView| {
            Event::new(Fencing.word(), fencing.result_label(), &fencing.summary())
                .with_field("node", &fencing.target)
                .with_field(
                    "id",
                    format!("{}.{}.{}", fencing.target, fencing.ended_at, fencing.result_label()),
                )
        };
        let events = observed
            .iter()
            .filter(|fencing| fencing.has_ended())
            .filter(is_new)
            .map(event)
            .collect();
        self.last_seen_fencings = Some(observed);
        events
    }
}

impl TrackedFinding {
    fn to_event(&self) -> Event {
        let Finding { severity, cause, ticket, text, remedy: next } = &self.finding;
        let event = if self.is_raised {
            Event::new(Status.word(), "raised", &format!("{severity}: {text}"))
                .with_field("next", next.to_string())
        } else {
            Event::new(Status.word(), "resolved", &format!("resolved: {text}"))
        };
        let event = event.with_field("severity", severity.word()).with_field("cause", cause.word());
        ticket.iter().fold(event, |event, ticket| event.with_field("ticket", ticket))
    }
}

#[cfg(test)]
mod tests {
    use tierce_remedy::Remedy;

    use super::*;

    /// Each character is one poll: finding present (x), finding absent (.), or no majority (?).
    fn events_for_polls(polls: &str) -> Vec<String> {
        let (mut changes, mut reported) = (ChangeDetector::default(), Vec::new());
        for (n, poll) in polls.chars().enumerate() {
            let finding = Finding {
                severity: Severity::Critical,
                cause: Cause::NoHolder,
                ticket: Some("web".into()),
                text: format!("for {n} seconds"),
                remedy: Remedy::default(),
            };
            let findings = if poll == 'x' { vec![finding] } else { Vec::new() };
            let events = changes.detect_finding_changes(findings, poll != '?');
            reported.extend(events.iter().map(|event| format!("{n} {}", event.field("change"))));
        }
        reported
    }

    #[test]
    fn findings_are_debounced_and_resolved_only_with_majority() {
        assert_eq!(events_for_polls("xx.xx.xxx"), ["8 raised"]);
        assert_eq!(events_for_polls("xxxxx..x...."), ["2 raised", "10 resolved"]);
        assert_eq!(events_for_polls("xxx????xxx"), ["2 raised"]);
    }
}
