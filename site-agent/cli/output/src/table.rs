//! Aligned text tables. Empty columns are omitted, and colour does not affect column widths.

use serde::{Deserialize, Serialize};
use tierce_api::check::{Check, Grade};
use tierce_api::control::{Health, TicketState};

use crate::format::escape_controls;

/// The severity colour of a text. The colour is only a hint, and must never be the sole carrier of
/// a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
}

impl Tone {
    fn ansi_code(self) -> Option<&'static str> {
        match self {
            Tone::Plain => None,
            Tone::Good => Some("32"),
            Tone::Warn => Some("33"),
            Tone::Bad => Some("31"),
        }
    }

    /// A shape that accompanies the colour, for colour-blind readers. Every console font has these
    /// glyphs.
    pub fn symbol(self) -> &'static str {
        match self {
            Tone::Plain => "○",
            Tone::Good => "●",
            Tone::Warn => "▲",
            Tone::Bad => "■",
        }
    }

    pub fn from_ticket_state(state: TicketState) -> Self {
        match state {
            TicketState::Held => Tone::Good,
            TicketState::Free
            | TicketState::Hold
            | TicketState::Handover
            | TicketState::Stopping => Tone::Plain,
            TicketState::Suspect => Tone::Warn,
            TicketState::WaitingProof | TicketState::Blocked | TicketState::Unknown => Tone::Bad,
        }
    }

    pub fn from_health(health: Health) -> Self {
        match health {
            Health::Ok => Tone::Good,
            Health::Degraded => Tone::Warn,
            Health::Critical | Health::Unknown => Tone::Bad,
        }
    }

    pub fn from_grade(grade: Grade) -> Self {
        match grade {
            Grade::Good => Tone::Good,
            Grade::Weak => Tone::Warn,
            Grade::Bad => Tone::Bad,
        }
    }

    /// Wraps `text` in ANSI colour codes if `use_colour` is set.
    pub fn colourize(self, text: &str, use_colour: bool) -> String {
        match self.ansi_code().filter(|_| use_colour) {
            Some(code) => format!("\x1b[{code}m{text}\x1b[0m"),
            None => text.to_owned(),
        }
    }
}

/// A table cell. Control characters in its text are escaped on construction.
#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    pub fn with_tone(text: &str, tone: Tone) -> Self {
        Self { text: escape_controls(text), tone }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::with_tone(text, Tone::Plain)
    }
}

impl From<&String> for Cell {
    fn from(text: &String) -> Self {
        Self::with_tone(text, Tone::Plain)
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::with_tone(&text, Tone::Plain)
    }
}

impl<T: ToString> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or_else(|| Self::from(""), |v| Self::from(v.to_string()))
    }
}

#[derive(Clone, Debug)]
pub struct Table {
    headers: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub fn new(headers: &[&'static str]) -> Self {
        Self { headers: headers.to_vec(), rows: Vec::new() }
    }

    /// Returns a table with one row for each check.
    pub fn from_checks(checks: &[Check]) -> Self {
        let mut table = Self::new(&["CHECK", "IS", "FOUND", "NEXT"]);
        for check in checks {
            table.push_row(vec![
                (&check.name).into(),
                Cell::with_tone(check.grade().word(), Tone::from_grade(check.grade())),
                check.text().into(),
                check.remedy().to_string().into(),
            ]);
        }
        table
    }

    /// Missing trailing cells count as empty.
    pub fn push_row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// Returns an empty string, without headers, if there are no rows.
    pub fn render(&self, use_colour: bool) -> String {
        let cell =
            |row: &'_ [Cell], i: usize| row.get(i).map_or("", |c| c.text.as_str()).to_owned();
        let used_columns: Vec<usize> = (0..self.headers.len())
            .filter(|&i| self.rows.iter().any(|r| !cell(r, i).is_empty()))
            .collect();
        if used_columns.is_empty() {
            return String::new();
        }
        let width = |i: usize| {
            let cells = self.rows.iter().map(|r| cell(r, i).chars().count());
            cells.max().unwrap_or(0).max(self.headers[i].chars().count())
        };
        let widths: Vec<usize> = used_columns.iter().map(|&i| width(i)).collect();
        let mut out = String::new();
        let headers: Vec<Cell> = self.headers.iter().map(|h| Cell::from(*h)).collect();
        for row in std::iter::once(&headers).chain(&self.rows) {
            let mut line = String::new();
            for (&i, width) in used_columns.iter().zip(&widths) {
                let (text, tone) =
                    row.get(i).map_or(("", Tone::Plain), |c| (c.text.as_str(), c.tone));
                let text = if text.is_empty() { "-" } else { text };
                line.push_str(&tone.colourize(text, use_colour));
                line.extend(std::iter::repeat_n(' ', width - text.chars().count() + 2));
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_table() -> Table {
        let mut table = Table::new(&["NAME", "STATE", "NOTE", "TERM"]);
        table.push_row(vec![
            "web".into(),
            Cell::with_tone("held", Tone::Good),
            "".into(),
            Some(12).into(),
        ]);
        table.push_row(vec!["münchen-db".into(), Cell::with_tone("blocked", Tone::Bad)]);
        table
    }

    #[test]
    fn columns_are_aligned_and_empty_ones_omitted() {
        let text = sample_table().render(false);
        insta::assert_snapshot!(text, @"
        NAME        STATE    TERM
        web         held     12
        münchen-db  blocked  -
        ");
        assert!(text.ends_with("-\n"));
    }

    #[test]
    fn colour_does_not_affect_alignment() {
        let plain = sample_table().render(false);
        let coloured = sample_table().render(true);
        assert!(coloured.contains("\x1b[32mheld\x1b[0m"), "{coloured:?}");
        let stripped =
            coloured.replace("\x1b[32m", "").replace("\x1b[31m", "").replace("\x1b[0m", "");
        assert_eq!(stripped, plain);
    }

    #[test]
    fn control_characters_in_cells_are_escaped() {
        let mut table = Table::new(&["A"]);
        table.push_row(vec!["x\x1b[2J\ny".into()]);
        let text = table.render(true);
        assert!(!text.contains('\x1b') && text.lines().count() == 2, "{text:?}");
    }

    #[test]
    fn empty_table_renders_as_empty_string() {
        assert_eq!(Table::new(&["A", "B"]).render(false), "");
    }
}
