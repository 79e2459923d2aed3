//! Scores a drill out of 100 points: safety 40, RTO 20, RPO 15, switch back 10, observability 10,
//! and deviation from the prediction 5. Any overlap makes the total zero.
//!
//! RTO points are proportional to the phases whose outage stayed within its limit. RPO points are
//! proportional to the phases that lost no more writes than allowed.
//!
//! A part may not apply: for example, the RPO cannot be measured if the drill writes nothing. Its
//! weight is then spread over the other parts. A part that applies but was not observed gets no
//! points.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::phase::PhaseReport;
use super::writes::WriteStats;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CriterionScore {
    pub name: String,
    /// Between 0 and `max_points`, rounded to tenths.
    pub points: f64,
    /// Zero if this criterion does not apply to the drill. Otherwise the criterion's weight, scaled
    /// up so that the applicable ones add up to 100.
    #[serde(rename = "of")]
    pub max_points: f64,
    #[serde(rename = "why")]
    pub explanation: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Score {
    /// From 0 to 100.
    pub total: u32,
    pub parts: Vec<CriterionScore>,
}

#[derive(Clone, Debug)]
pub struct ScoreInputs<'a> {
    /// True if there was any overlap or stale response.
    pub ran_at_two_sites: bool,
    /// Without any observed response, safety scores no points.
    pub response_count: u64,
    pub phases: &'a [PhaseReport],
    /// `None` if the drill does not move the ticket back to its first site.
    pub switched_back_as_predicted: Option<bool>,
    /// The name of each vantage point, and whether the run was observed from it.
    pub vantage_points: &'a [(String, bool)],
}

impl Score {
    pub fn new(inputs: &ScoreInputs<'_>) -> Self {
        let safe = !inputs.ran_at_two_sites && inputs.response_count > 0;
        let safety = match (inputs.ran_at_two_sites, inputs.response_count) {
            (true, _) => "the service ran twice: nothing else counts".to_owned(),
            (false, 0) => "no response was observed, so safety is unproven".to_owned(),
            (false, n) => format!("no two sites ran it at once in {n} answers"),
        };
        let within_bound = inputs.phases.iter().filter(|p| p.is_outage_within_bound()).count();
        let rto = format!(
            "{within_bound} of {} phases within prediction and allowance",
            inputs.phases.len()
        );
        let rpo = rate_write_loss(inputs.phases);
        let switch_back = match inputs.switched_back_as_predicted {
            Some(true) => (Some(1.0), "switched back as predicted".to_owned()),
            Some(false) => (Some(0.0), "did not switch back as predicted".to_owned()),
            None => (None, "no switch back: its weight is spread".to_owned()),
        };
        let unobserved: Vec<&str> = inputs
            .vantage_points
            .iter()
            .filter(|(_, seen)| !seen)
            .map(|(p, _)| p.as_str())
            .collect();
        let observed = match unobserved.as_slice() {
            [] => format!("observed from all {} places", inputs.vantage_points.len()),
            unobserved => format!("not observed from: {}", unobserved.join(", ")),
        };
        let shares: [(&str, f64, Option<f64>, String); 6] = [
            ("safety", 40.0, Some(f64::from(u8::from(safe))), safety),
            ("RTO", 20.0, Some(ratio(within_bound, inputs.phases.len())), rto),
            ("RPO", 15.0, rpo.0, rpo.1),
            ("switch back", 10.0, switch_back.0, switch_back.1),
            (
                "observability",
                10.0,
                Some(ratio(
                    inputs.vantage_points.len() - unobserved.len(),
                    inputs.vantage_points.len(),
                )),
                observed,
            ),
            (
                "deviation",
                5.0,
                Some(rate_adherence_to_outage_bound(inputs.phases)),
                describe_worst_overrun(inputs.phases),
            ),
        ];
        let weight: f64 = shares.iter().filter(|s| s.2.is_some()).map(|s| s.1).sum();
        let parts: Vec<CriterionScore> = shares
            .into_iter()
            .map(|(name, max_points, share, explanation)| {
                let max_points = share.map_or(0.0, |_| max_points * 100.0 / weight);
                let points = share.unwrap_or(0.0).clamp(0.0, 1.0) * max_points;
                CriterionScore {
                    name: name.to_owned(),
                    points: round_to_tenth(points),
                    max_points: round_to_tenth(max_points),
                    explanation,
                }
            })
            .collect();
        let sum: f64 = parts.iter().map(|p| p.points).sum();
        // Rounding must not turn an imperfect result into 100.
        let is_perfect = parts.iter().all(|p| p.points >= p.max_points);
        let rounded = sum.round().clamp(0.0, 100.0) as u32;
        let total = match (inputs.ran_at_two_sites, is_perfect) {
            (true, _) => 0,
            (false, true) => 100,
            (false, false) => rounded.min(99),
        };
        Self { total, parts }
    }

    pub fn format_summary(&self) -> String {
        let mut out = format!("score: {} of 100", self.total);
        for (i, p) in self.parts.iter().enumerate() {
            let start = if i == 0 { ": " } else { ", " };
            let _ = if p.max_points > 0.0 {
                write!(out, "{start}{} {}/{}", p.name, p.points, p.max_points)
            } else {
                write!(out, "{start}{} n/a", p.name)
            };
        }
        out
    }
}

fn rate_write_loss(phases: &[PhaseReport]) -> (Option<f64>, String) {
    let audits: Vec<WriteStats> = phases.iter().filter_map(|p| p.writes).collect();
    if audits.is_empty() {
        return (None, "no numbered writes: its weight is spread".to_owned());
    }
    let within_bound = audits.iter().filter(|writes| writes.failure_reason().is_none()).count();
    let acknowledged: u64 = audits.iter().map(|writes| writes.acknowledged).sum();
    let lost: u64 = audits.iter().filter_map(|writes| writes.lost).sum();
    let explanation = format!(
        "{lost} of {acknowledged} acknowledged writes lost; {within_bound} of {} phases within \
         their bound",
        audits.len()
    );
    (Some(ratio(within_bound, audits.len())), explanation)
}

fn ratio(part: usize, total: usize) -> f64 {
    if total == 0 { 0.0 } else { part as f64 / total as f64 }
}

fn round_to_tenth(x: f64) -> f64 {
    (x * 10.0).round() / 10.0
}

/// Returns how far the outage exceeded `bound_ms`, as a fraction of the tolerated excess
/// `allowance_ms`. The result is at most 1.
fn overrun_fraction(p: &PhaseReport) -> f64 {
    let overrun_ms = (p.rto_ms - p.bound_ms).max(0.0);
    if overrun_ms == 0.0 { 0.0 } else { (overrun_ms / p.allowance_ms.max(1.0)).min(1.0) }
}

fn rate_adherence_to_outage_bound(phases: &[PhaseReport]) -> f64 {
    if phases.is_empty() {
        return 0.0;
    }
    1.0 - phases.iter().map(overrun_fraction).sum::<f64>() / phases.len() as f64
}

fn describe_worst_overrun(phases: &[PhaseReport]) -> String {
    let worst =
        phases.iter().max_by(|a, b| (a.rto_ms - a.bound_ms).total_cmp(&(b.rto_ms - b.bound_ms)));
    match worst {
        Some(p) if p.rto_ms > p.bound_ms => {
            format!("{}: {:.0} ms later than predicted", p.name, p.rto_ms - p.bound_ms)
        }
        Some(_) => "no phase was later than predicted".to_owned(),
        None => "there were no phases".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase_with_outage(rto_ms: f64) -> PhaseReport {
        let (bound_ms, allowance_ms) = (100.0, 100.0);
        PhaseReport {
            rto_ms,
            bound_ms,
            allowance_ms,
            writes: Some(writes_with_loss(0)),
            ..PhaseReport::default()
        }
    }

    fn writes_with_loss(lost: u64) -> WriteStats {
        WriteStats { acknowledged: 10, lost: Some(lost), loss_window_ms: 0.0, max_lost: 3 }
    }

    fn inputs_without_overlap<'a>(
        phases: &'a [PhaseReport],
        places: &'a [(String, bool)],
    ) -> ScoreInputs<'a> {
        ScoreInputs {
            ran_at_two_sites: false,
            response_count: 10,
            phases,
            switched_back_as_predicted: Some(true),
            vantage_points: places,
        }
    }

    fn vantage_points(seen: [bool; 2]) -> [(String, bool); 2] {
        [("paris".to_owned(), seen[0]), ("rome".to_owned(), seen[1])]
    }

    #[test]
    fn perfect_run_scores_100_with_documented_weights() {
        let (phases, places) = ([phase_with_outage(90.0)], vantage_points([true; 2]));
        let score = Score::new(&inputs_without_overlap(&phases, &places));
        assert_eq!(score.total, 100);
        let weights: Vec<f64> = score.parts.iter().map(|p| p.max_points).collect();
        assert_eq!(weights, [40.0, 20.0, 15.0, 10.0, 10.0, 5.0]);
    }

    #[test]
    fn overlap_scores_zero() {
        let (phases, places) = ([phase_with_outage(0.0)], vantage_points([true; 2]));
        let score = Score::new(&ScoreInputs {
            ran_at_two_sites: true,
            ..inputs_without_overlap(&phases, &places)
        });
        assert_eq!(score.total, 0);
        assert!(score.parts[0].points < 0.1);
    }

    #[test]
    fn no_responses_earn_no_safety_points() {
        let (phases, places) = ([phase_with_outage(0.0)], vantage_points([true; 2]));
        let score = Score::new(&ScoreInputs {
            response_count: 0,
            ..inputs_without_overlap(&phases, &places)
        });
        assert_eq!((score.parts[0].points, score.total), (0.0, 60));
    }

    #[test]
    fn weight_of_inapplicable_part_is_redistributed() {
        let (phases, places) =
            ([PhaseReport { writes: None, ..phase_with_outage(90.0) }], vantage_points([true; 2]));
        let score = Score::new(&inputs_without_overlap(&phases, &places));
        assert_eq!(score.total, 100);
        assert_eq!((score.parts[2].max_points, score.parts[0].max_points), (0.0, 47.1));
        let sum: f64 = score.parts.iter().map(|p| p.max_points).sum();
        assert!((sum - 100.0).abs() < 0.3, "{sum}");
        assert!(score.format_summary().contains("RPO n/a"), "{}", score.format_summary());
        assert!(score.parts[2].explanation.contains("spread"));
    }

    #[test]
    fn excess_write_loss_reduces_rpo_points() {
        let phases = [0, 3, 4]
            .map(|n| PhaseReport { writes: Some(writes_with_loss(n)), ..phase_with_outage(0.0) });
        let score = Score::new(&inputs_without_overlap(&phases, &vantage_points([true; 2])));
        assert_eq!((score.parts[2].points, score.total), (10.0, 95));
        assert!(score.parts[2].explanation.starts_with("7 of 30 acknowledged writes lost"));
    }

    #[test]
    fn overruns_and_missing_observers_reduce_score_below_100() {
        let (phases, all) =
            ([phase_with_outage(150.0), phase_with_outage(300.0)], vantage_points([true, false]));
        let score = Score::new(&inputs_without_overlap(&phases, &all));
        let points: Vec<f64> = score.parts.iter().map(|p| p.points).collect();
        // RTO: one of two phases. Observability: one of two places. Deviation: 1 - (0.5 + 1) / 2.
        assert_eq!(points, [40.0, 10.0, 15.0, 10.0, 5.0, 1.3]);
        assert_eq!(score.total, 81);
        assert!(
            score.format_summary().ends_with("observability 5/10, deviation 1.3/5"),
            "{}",
            score.format_summary()
        );
        let (phases, unobserved) = ([phase_with_outage(110.0)], [("a".to_owned(), true)]);
        assert_eq!(Score::new(&inputs_without_overlap(&phases, &unobserved)).total, 99);
    }
}
