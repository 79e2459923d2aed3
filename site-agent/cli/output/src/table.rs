//! Aligned tables. Columns that nobody filled are left out; colour never changes the width.

use serde::Serialize;
use tierce_api::check::{Check, Grade};
use tierce_api::control::{Health, TicketState};

use crate::format::plain;

/// The colour of a cell: a hint for the eye, never the only carrier of a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Paint {
    #[default]
    /// As all text.
    Plain,
    /// All is well.
    Good,
    /// Worth a look.
    Warn,
    /// Something is wrong.
    Bad,
}

impl Paint {
    fn code(self) -> Option<&'static str> {
        match self {
            Paint::Plain => None,
            Paint::Good => Some("32"),
            Paint::Warn => Some("33"),
            Paint::Bad => Some("31"),
        }
    }

    /// A shape beside the colour, for eyes that do not tell colours apart; every console has them.
    pub fn symbol(self) -> &'static str {
        match self {
            Paint::Plain => "○",
            Paint::Good => "●",
            Paint::Warn => "▲",
            Paint::Bad => "■",
        }
    }

    /// The colour of a ticket's state.
    pub fn of_state(state: TicketState) -> Self {
        use TicketState as S;
        match state {
            S::Held => Paint::Good,
            S::Free | S::Hold | S::Handover | S::Stopping => Paint::Plain,
            S::Suspect => Paint::Warn,
            S::WaitingProof | S::Blocked | S::Unknown => Paint::Bad,
        }
    }

    /// The colour of a verdict.
    pub fn of_verdict(verdict: Health) -> Self {
        match verdict {
            Health::Ok => Paint::Good,
            Health::Degraded => Paint::Warn,
            Health::Critical | Health::Unknown => Paint::Bad,
        }
    }

    /// The colour of a check.
    pub fn of_grade(grade: Grade) -> Self {
        match grade {
            Grade::Good => Paint::Good,
            Grade::Weak => Paint::Warn,
            Grade::Bad => Paint::Bad,
        }
    }

    /// The text in this colour.
    pub fn put(self, text: &str, colour: bool) -> String {
        match self.code().filter(|_| colour) {
            Some(code) => format!("\x1b[{code}m{text}\x1b[0m"),
            None => text.to_owned(),
        }
    }
}

/// One cell.
#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    paint: Paint,
}

impl Cell {
    /// A cell in colour.
    pub fn painted(text: &str, paint: Paint) -> Self {
        Self { text: plain(text), paint }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::painted(text, Paint::Plain)
    }
}

impl From<&String> for Cell {
    fn from(text: &String) -> Self {
        Self::painted(text, Paint::Plain)
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::painted(&text, Paint::Plain)
    }
}

impl<T: ToString> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or_else(|| Self::from(""), |v| Self::from(v.to_string()))
    }
}

/// Rows under a heading.
#[derive(Clone, Debug)]
pub struct Table {
    head: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    /// A table with these columns.
    pub fn new(head: &[&'static str]) -> Self {
        Self { head: head.to_vec(), rows: Vec::new() }
    }

    /// Returns a table with one row for each check.
    pub fn of_checks(checks: &[Check]) -> Self {
        let mut table = Self::new(&["CHECK", "IS", "FOUND", "NEXT"]);
        for check in checks {
            table.row(vec![
                (&check.name).into(),
                Cell::painted(check.grade().word(), Paint::of_grade(check.grade())),
                check.text().into(),
                check.remedy().to_string().into(),
            ]);
        }
        table
    }

    /// Adds a row; what is missing at its end is empty.
    pub fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// The table as text; empty if it has no rows.
    pub fn text(&self, colour: bool) -> String {
        let cell =
            |row: &'_ [Cell], i: usize| row.get(i).map_or("", |c| c.text.as_str()).to_owned();
        let used: Vec<usize> = (0..self.head.len())
            .filter(|&i| self.rows.iter().any(|r| !cell(r, i).is_empty()))
            .collect();
        if used.is_empty() {
            return String::new();
        }
        let width = |i: usize| {
            let cells = self.rows.iter().map(|r| cell(r, i).chars().count());
            cells.max().unwrap_or(0).max(self.head[i].chars().count())
        };
        let widths: Vec<usize> = used.iter().map(|&i| width(i)).collect();
        let mut out = String::new();
        let head: Vec<Cell> = self.head.iter().map(|h| Cell::from(*h)).collect();
        for row in std::iter::once(&head).chain(&self.rows) {
            let mut line = String::new();
            for (&i, width) in used.iter().zip(&widths) {
                let (text, paint) =
                    row.get(i).map_or(("", Paint::Plain), |c| (c.text.as_str(), c.paint));
                let text = if text.is_empty() { "-" } else { text };
                line.push_str(&paint.put(text, colour));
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

    fn sample() -> Table {
        let mut t = Table::new(&["NAME", "STATE", "NOTE", "TERM"]);
        t.row(vec!["web".into(), Cell::painted("held", Paint::Good), "".into(), Some(12).into()]);
        t.row(vec!["münchen-db".into(), Cell::painted("blocked", Paint::Bad)]);
        t
    }

    #[test]
    fn columns_are_aligned_and_empty_ones_left_out() {
        let text = sample().text(false);
        insta::assert_snapshot!(text, @"
        NAME        STATE    TERM
        web         held     12
        münchen-db  blocked  -
        ");
        assert!(text.ends_with("-\n"));
    }

    #[test]
    fn colour_does_not_move_anything() {
        let plain = sample().text(false);
        let coloured = sample().text(true);
        assert!(coloured.contains("\x1b[32mheld\x1b[0m"), "{coloured:?}");
        let stripped =
            coloured.replace("\x1b[32m", "").replace("\x1b[31m", "").replace("\x1b[0m", "");
        assert_eq!(stripped, plain);
    }

    #[test]
    fn a_cell_cannot_steer_the_terminal() {
        let mut t = Table::new(&["A"]);
        t.row(vec!["x\x1b[2J\ny".into()]);
        let text = t.text(true);
        assert!(!text.contains('\x1b') && text.lines().count() == 2, "{text:?}");
    }

    #[test]
    fn a_table_without_rows_is_nothing() {
        assert_eq!(Table::new(&["A", "B"]).text(false), "");
    }
}
