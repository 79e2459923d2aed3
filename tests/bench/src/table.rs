//! The result table: each row has Tierce's value, the peer's value and an optional limit.

use std::fmt::{self, Write as _};
use std::time::Duration;

use serde::Serialize;

use crate::host_info::HostInfo;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    /// `None` if the measurement failed or was skipped.
    #[serde(rename = "ours")]
    pub(crate) tierce_value: Option<f64>,
    #[serde(rename = "peer")]
    pub(crate) peer_value: Option<f64>,
    /// Tierce's value divided by the peer's.
    pub(crate) ratio: Option<f64>,
    /// Inclusive upper bound for Tierce's value.
    #[serde(rename = "bar")]
    pub(crate) limit: Option<f64>,
    #[serde(rename = "ok")]
    pub(crate) meets_limit: Option<bool>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) note: String,
}

#[derive(Debug)]
pub(crate) struct Table {
    peer_name: &'static str,
    rows: Vec<Row>,
}

impl Default for Table {
    fn default() -> Self {
        Self::with_peer("booth")
    }
}

impl Table {
    pub(crate) fn with_peer(peer_name: &'static str) -> Self {
        Self { peer_name, rows: Vec::new() }
    }

    /// Also prints the row to stderr as progress.
    pub(crate) fn add_row(
        &mut self,
        name: impl Into<String>,
        unit: &'static str,
        ours: impl Into<Option<f64>>,
        peer: impl Into<Option<f64>>,
    ) -> &mut Row {
        let (name, ours, peer) = (name.into(), ours.into(), peer.into());
        let ratio = ours.zip(peer).filter(|(_, p)| *p > 0.0).map(|(o, p)| o / p);
        let row = Row {
            name,
            unit,
            tierce_value: ours,
            peer_value: peer,
            ratio,
            limit: None,
            meets_limit: None,
            note: String::new(),
        };
        eprintln!("  {}", row.format_line(0));
        self.rows.push(row);
        let last = self.rows.len() - 1;
        &mut self.rows[last]
    }

    /// `ours` and `peer` are samples in milliseconds. `limit` applies only to the median of `ours`.
    pub(crate) fn add_min_median_max_rows(
        &mut self,
        name: &str,
        ours: &[f64],
        peer: &[f64],
        limit: Option<f64>,
    ) {
        for (label, q) in [("min", 0.0), ("median", 0.5), ("max", 1.0)] {
            let limit = limit.filter(|_| label == "median");
            let (ours, peer) = (quantile(ours, q), quantile(peer, q));
            self.add_row(format!("{name}.{label}"), "ms", ours, peer).set_limit(limit);
        }
    }

    /// Rows without a limit count as met.
    pub(crate) fn all_limits_met(&self) -> bool {
        self.rows.iter().all(|r| r.meets_limit != Some(false))
    }

    /// The first line describes the host. Each further line is one row.
    pub(crate) fn to_json_with_host(&self, host_info: &HostInfo) -> anyhow::Result<String> {
        Ok(serde_json::to_string(host_info)? + "\n" + &self.to_json_lines()?)
    }

    pub(crate) fn to_json_lines(&self) -> anyhow::Result<String> {
        let mut text = String::new();
        for row in &self.rows {
            text += &serde_json::to_string(row)?;
            text.push('\n');
        }
        Ok(text)
    }
}

impl Row {
    /// Sets the inclusive upper bound for Tierce's value. A row that has a limit but no such value
    /// counts as a failure.
    pub(crate) fn set_limit(&mut self, limit: impl Into<Option<f64>>) -> &mut Self {
        self.limit = limit.into();
        self.meets_limit =
            self.limit.map(|limit| self.tierce_value.is_some_and(|ours| ours <= limit));
        self
    }

    pub(crate) fn set_note(&mut self, note: impl Into<String>) -> &mut Self {
        self.note = note.into();
        self
    }

    fn format_line(&self, width: usize) -> String {
        let number = |n: Option<f64>| n.map_or("-".to_owned(), format_number);
        let mut line = format!(
            "{:<width$}  {:<9} {:>10} {:>12} {:>7} {:>9}",
            self.name,
            self.unit,
            number(self.tierce_value),
            number(self.peer_value),
            self.ratio.map_or("-".to_owned(), |r| format!("{r:.3}")),
            number(self.limit),
        );
        let label = match self.meets_limit {
            Some(true) => "met",
            Some(false) => "MISSED",
            None => "",
        };
        let _ = write!(line, "  {label:<6}  {}", self.note);
        line.trim_end().to_owned()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.rows.iter().map(|r| r.name.len()).max().unwrap_or(4);
        writeln!(
            f,
            "{:<width$}  {:<9} {:>10} {:>12} {:>7} {:>9}",
            "figure", "unit", "tierce", self.peer_name, "ratio", "bar"
        )?;
        for row in &self.rows {
            writeln!(f, "{}", row.format_line(width))?;
        }
        Ok(())
    }
}

fn format_number(n: f64) -> String {
    match n.abs() {
        0.0 => "0".to_owned(),
        a if a >= 1_000.0 => format!("{n:.0}"),
        a if a >= 10.0 => format!("{n:.1}"),
        _ => format!("{n:.3}"),
    }
}

/// Picks the nearest sample without interpolating. `q` is from 0 to 1. `None` if `values` is empty.
pub(crate) fn quantile(values: &[f64], q: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len().checked_sub(1)?;
    sorted.get((last as f64 * q).round() as usize).copied()
}

pub(crate) fn to_ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_inclusive_and_missed_without_value() {
        let mut table = Table::default();
        assert_eq!(table.add_row("a", "ms", 5.0, 10.0).set_limit(5.0).meets_limit, Some(true));
        assert!(table.all_limits_met());
        assert_eq!(table.add_row("b", "ms", 5.1, None).set_limit(5.0).meets_limit, Some(false));
        assert_eq!(table.add_row("c", "ms", None, 1.0).set_limit(5.0).meets_limit, Some(false));
        assert_eq!(table.add_row("d", "ms", 1.0, None).set_limit(None).meets_limit, None);
        assert!(!table.all_limits_met());
        assert_eq!(table.rows[0].ratio, Some(0.5));
    }

    #[test]
    fn quantile_returns_sample_without_interpolation() {
        let v = [3.0, 1.0, 2.0, 10.0];
        assert_eq!(quantile(&v, 0.0), Some(1.0));
        assert_eq!(quantile(&v, 1.0), Some(10.0));
        assert_eq!(quantile(&v, 0.5), Some(3.0));
        assert_eq!(quantile(&[], 0.5), None);
    }
}
