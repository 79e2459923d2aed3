//! Adds the pieces' results up, and checks them against the bars of the year.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::disasters::DISASTERS;
use super::schedule::Piece;
use crate::day::cost::EventCost;
use crate::day::dba::SCRIPT_EVENTS;
use crate::day::events::{OPERATIONAL_EVENTS, OperationalEvent};
use crate::day::product::Product;
use crate::day::service::ServiceKind;
use crate::day::setups::{ClusterSetup, YEAR_SETUPS};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PieceResult {
    /// A checksum of the files in Tierce's package.
    pub(super) build: String,
    pub(super) events: Vec<EventResult>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EventResult {
    pub(super) name: String,
    outage_seconds: f64,
    overlap_seconds: Option<f64>,
    lost_writes: usize,
    needless_restarts: usize,
    needless_fencings: usize,
    /// An operator's command has failed, or the cluster has not recovered by itself.
    needs_manual_step: bool,
}

impl EventResult {
    pub(super) fn new(event: &OperationalEvent, cost: &EventCost, has_recovered: bool) -> Self {
        Self {
            name: event.name.to_owned(),
            outage_seconds: cost.outage.as_secs_f64(),
            overlap_seconds: cost.overlap.map(|overlap| overlap.as_secs_f64()),
            lost_writes: cost.lost_writes,
            needless_restarts: cost.restarts.saturating_sub(event.max_cost.restarts),
            needless_fencings: cost.machine_resets.saturating_sub(event.max_cost.machine_resets),
            needs_manual_step: cost.command_failed || !has_recovered,
        }
    }

    fn touches_service(&self, service: ServiceKind) -> bool {
        match self.name.as_str() {
            "reboot-others" | "upgrade-others" | "arbitrator-power-cut" => false,
            // A synchronous standby is a part of the service: each commit waits for it.
            "standby-power-cut" | "site-link-cut" => !matches!(service, ServiceKind::Nginx),
            _ => true,
        }
    }

    fn missed_bars(&self, service: ServiceKind) -> impl Iterator<Item = &'static str> {
        let is_outage_needless = self.outage_seconds > 0.0 && !self.touches_service(service);
        [
            self.overlap_seconds.map(|_| "an overlap"),
            (self.lost_writes > 0).then_some("lost writes"),
            (self.needless_fencings > 0).then_some("a needless fencing"),
            self.needs_manual_step.then_some("a manual step"),
            is_outage_needless.then_some("an outage of an untouched service"),
        ]
        .into_iter()
        .flatten()
    }
}

/// Has all pieces of a year, also those without any result. It prints itself as Markdown.
pub(super) struct Report<'a>(pub(super) Vec<(&'a Piece, PieceResult)>);

impl Report<'_> {
    /// Lists the incomplete pieces, and each bar that Tierce has missed.
    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (Piece { name, setup, events }, result) in &self.0 {
            let (played, planned) = (result.events.len(), events.len());
            if played < planned {
                failures.push(format!("{name} is incomplete: {played} of {planned} events"));
            }
            if setup.product == Product::Tierce {
                for (index, event) in result.events.iter().enumerate() {
                    let describe = |bar| format!("{name}, event {index} ({}): {bar}", event.name);
                    failures.extend(event.missed_bars(setup.service).map(describe));
                }
            }
        }
        failures
    }

    fn quarters(&self, setup: &ClusterSetup) -> impl Iterator<Item = &[EventResult]> {
        let pieces = self.0.iter().filter(|(piece, _)| piece.setup.name == setup.name);
        pieces.map(|(_, result)| result.events.as_slice())
    }

    /// Returns the web service's outage under Tierce and under booth, for the events that both have
    /// played. It leaves out booth's manual steps, because our timeout would decide their cost.
    fn comparable_outages(&self) -> (f64, f64) {
        let [web, booth, _] = YEAR_SETUPS;
        let pairs = self.quarters(web).zip(self.quarters(booth)).flat_map(|(a, b)| a.iter().zip(b));
        pairs.filter(|(_, peer)| !peer.needs_manual_step).fold((0.0, 0.0), |sum, (own, peer)| {
            (sum.0 + own.outage_seconds, sum.1 + peer.outage_seconds)
        })
    }

    fn format_row(&self, title: &str, format_cell: impl Fn(Vec<&EventResult>) -> String) -> String {
        let cells = YEAR_SETUPS
            .each_ref()
            .map(|setup| format_cell(self.quarters(setup).flatten().collect()));
        format!("| {title} | {} |", cells.join(" | "))
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const COLUMNS: &str =
            "| web, Tierce | web, booth | PostgreSQL, Tierce |\n|---|---|---|---|";
        let count = |title, value: fn(&EventResult) -> usize| {
            self.format_row(title, |all| all.into_iter().map(value).sum::<usize>().to_string())
        };
        let seconds = |title, value: fn(&EventResult) -> f64| {
            self.format_row(title, |all| {
                format!("{:.1}", all.iter().fold(0.0, |s, e| s + value(e)))
            })
        };
        let totals = [
            count("events and disasters", |_| 1),
            seconds("seconds without service", |event| event.outage_seconds),
            seconds("seconds at two places", |event| event.overlap_seconds.unwrap_or_default()),
            count("lost writes", |event| event.lost_writes),
            count("needless restarts", |event| event.needless_restarts),
            count("needless fencings", |event| event.needless_fencings),
            count("manual steps", |event| event.needs_manual_step.into()),
        ];
        writeln!(f, "| figure {COLUMNS}\n{}\n", totals.join("\n"))?;
        writeln!(f, "| cause: seconds (events) {COLUMNS}")?;
        for cause in OPERATIONAL_EVENTS.iter().chain(SCRIPT_EVENTS).chain(DISASTERS) {
            let row = self.format_row(&format!("`{}`", cause.name), |mut events| {
                events.retain(|event| event.name == cause.name);
                let outage: f64 = events.iter().map(|event| event.outage_seconds).sum();
                if events.is_empty() {
                    "-".into()
                } else {
                    format!("{outage:.1} ({})", events.len())
                }
            });
            writeln!(f, "{row}")?;
        }
        let (own, peer) = self.comparable_outages();
        if peer > 0.0 {
            let ratio = own / peer;
            writeln!(f, "\nTierce has {ratio:.2} of booth's downtime: {own:.1} s of {peer:.1} s.")?;
        }
        let played = self.0.iter().filter(|(piece, result)| {
            piece.setup.product == Product::Tierce && !result.events.is_empty()
        });
        let builds = played.map(|(_, result)| &result.build).collect::<BTreeSet<_>>().len();
        if builds > 1 {
            writeln!(f, "The pieces come from {builds} different builds of Tierce.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::day::year::schedule::draw_pieces;

    fn harmless_year(pieces: &[Piece]) -> Report<'_> {
        let results = pieces.iter().map(|piece| {
            let events =
                piece.events.iter().map(|e| EventResult::new(e, &EventCost::default(), true));
            (piece, PieceResult { events: events.collect(), ..PieceResult::default() })
        });
        Report(results.collect())
    }

    #[test]
    fn each_bar_fails_the_year_for_tierce_but_not_for_the_peer() {
        let pieces = draw_pieces(1);
        let harms: [fn(&mut EventResult); 5] = [
            |event| event.overlap_seconds = Some(0.0),
            |event| event.lost_writes = 1,
            |event| event.needless_fencings = 1,
            |event| event.needs_manual_step = true,
            |event| (event.name, event.outage_seconds) = ("reboot-others".into(), 0.8),
        ];
        for harm in harms {
            let mut report = harmless_year(&pieces);
            harm(&mut report.0[1].1.events[0]);
            assert_eq!(report.failures().len(), 0);
            harm(&mut report.0[0].1.events[0]);
            assert_eq!(report.failures().len(), 1);
        }
    }

    #[test]
    fn incomplete_year_fails_and_compares_only_common_events() {
        let pieces = draw_pieces(1);
        let mut report = harmless_year(&pieces);
        report.0[0].1.events.truncate(2);
        assert!(report.failures()[0].starts_with("web-1 is incomplete: 2 of"));
        report.0[0].1.events[0].outage_seconds = 1.0;
        for event in &mut report.0[1].1.events {
            event.outage_seconds = 2.0;
        }
        assert!(report.to_string().contains("0.25 of booth's downtime: 1.0 s of 4.0 s"));
    }
}
