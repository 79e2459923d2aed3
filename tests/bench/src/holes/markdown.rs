//! Renders the results as a Markdown table between two markers of a hand-written page.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::ScenarioOutcome;
use super::catalog::BoothScenario;
use super::runner::OverlapSummary;
use crate::host_info::HostInfo;
use crate::table::to_ms;

const BEGIN_MARKER: &str = "<!-- generated: begin -->";
const END_MARKER: &str = "<!-- generated: end -->";

#[derive(Debug)]
pub(crate) struct MarkdownPage {
    path: PathBuf,
    before_table: String,
    after_table: String,
}

impl MarkdownPage {
    /// Called before the measurements, so that a bad path or marker does not waste a long run.
    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let context = || format!("cannot read {}, which must already exist", path.display());
        let text = std::fs::read_to_string(path).with_context(context)?;
        let (before, after) = split_at_markers(&text).with_context(|| {
            format!("{}: needs the lines {BEGIN_MARKER} and {END_MARKER}", path.display())
        })?;
        Ok(Self {
            path: path.to_owned(),
            before_table: before.to_owned(),
            after_table: after.to_owned(),
        })
    }

    pub(crate) fn write_results(
        &self,
        host_info: &HostInfo,
        outcomes: &[ScenarioOutcome],
    ) -> anyhow::Result<()> {
        let table = render_table(outcomes);
        let host_info = host_info.to_string().replace("; ", ";\n"); // pages have 100 columns
        let text = format!("{}\n`{host_info}`\n\n{table}{}", self.before_table, self.after_table);
        std::fs::write(&self.path, text).with_context(|| self.path.display().to_string())
    }
}

/// Returns the text before and after the generated region. Each part includes its marker.
fn split_at_markers(text: &str) -> Option<(&str, &str)> {
    let begin = text.find(BEGIN_MARKER)? + BEGIN_MARKER.len();
    let end = begin + text[begin..].find(END_MARKER)?;
    Some((&text[..begin], &text[end..]))
}

fn render_table(outcomes: &[ScenarioOutcome]) -> String {
    let mut text = String::from(
        "| hole | what happens | booth, ms | Tierce, ms | gap, booth / Tierce, ms | what protects \
         Tierce |\n\
         |---|---|---|---|---|---|\n",
    );
    for ScenarioOutcome { scenario, tierce_summary: tierce, booth_summary: booth } in outcomes {
        let booth_cell = match (scenario.booth_scenario, booth) {
            (BoothScenario::NotApplicable(reason), _) => format!("not shown here: {reason}"),
            (BoothScenario::Runnable(..), Some(p)) if p.max_overlap.is_none() => {
                format!("broken: {}", p.note)
            }
            (BoothScenario::Runnable(..), Some(p)) => format_overlap(p),
            (BoothScenario::Runnable(..), None) => "not tried".to_owned(),
        };
        let gaps = [booth.as_ref(), Some(tierce)].map(|f| {
            let gap = f.and_then(|f| f.min_handover_gap_ms).filter(|g| *g >= 0.0);
            gap.map_or("-".to_owned(), |g| format!("{g:.0}"))
        });
        let _ = writeln!(
            text,
            "| {} {} | {} | {booth_cell} | {} | {} / {} | {} |",
            scenario.hole_number,
            scenario.name,
            scenario.description,
            match tierce.max_overlap {
                Some(d) if !d.is_zero() => format!("{}, **missed**", format_overlap(tierce)),
                _ => format_overlap(tierce),
            },
            gaps[0],
            gaps[1],
            scenario.protecting_rules
        );
    }
    text
}

fn format_overlap(summary: &OverlapSummary) -> String {
    let show = |n: f64| if n == 0.0 { "**0**".to_owned() } else { format!("{n:.0}") };
    summary.max_overlap.map(to_ms).map_or(format!("broken: {}", summary.note), show)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_drops_only_text_between_markers() {
        let text = format!("head\n{BEGIN_MARKER}\nold\n{END_MARKER}\nfoot\n");
        let (before, after) = split_at_markers(&text).unwrap();
        assert_eq!(before, format!("head\n{BEGIN_MARKER}"));
        assert_eq!(after, format!("{END_MARKER}\nfoot\n"));
        assert_eq!(split_at_markers("no markers"), None);
        assert_eq!(split_at_markers(&format!("{END_MARKER}{BEGIN_MARKER}")), None);
    }
}
