//! Draws bars on a time axis. Each site has its own track, so the chart is readable without colour.
//!
//! Positions and widths are fractions of the axis, from 0 to 1.

use std::ops::Range;

use maud::{Markup, Render, html};

const TRACK_HEIGHT_PX: usize = 18;
const CHAR_WIDTH_PX: f64 = 7.0;

/// A chart of stacked tracks. It renders as a list of track names and an SVG, which the caller must
/// wrap in an element with the CSS class `lane`.
#[derive(Debug)]
pub struct TimelineChart {
    /// The text for screen readers.
    pub description: String,
    /// The smallest width at which the chart is shown. A bar gets a label only if it fits at this
    /// width.
    pub min_width_px: f64,
    /// The rows, from top to bottom.
    pub tracks: Vec<Track>,
    /// Bars that lie across all tracks.
    pub overlays: Vec<Bar>,
}

/// One row of a timeline.
#[derive(Debug)]
pub enum Track {
    /// A name and its bars.
    Bars(String, Vec<Bar>),
    /// Texts, each centred on its position.
    Captions(Vec<(f64, String)>),
}

/// Selects the CSS class of a bar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarKind {
    /// The site with this index held the ticket.
    Held(usize),
    /// The site with this index may still hold the ticket.
    Unconfirmed(usize),
    /// The service ran at several sites. The page must contain [`overlap_hatch_pattern`].
    Overlap,
    /// The service responded to a client.
    Available,
    /// The service did not respond to a client.
    Outage,
    PassedPhase,
    FailedPhase,
    /// A drill broke, repaired or moved something.
    Fault,
}

impl Render for BarKind {
    fn render(&self) -> Markup {
        html! {
            @match self {
                Self::Held(site) => { "s" (site % 4) }
                Self::Unconfirmed(site) => { "s" (site % 4) " unsure" }
                Self::Overlap => { "double" }
                Self::Available => { "client" }
                Self::Outage => { "outage" }
                Self::PassedPhase => { "phase" }
                Self::FailedPhase => { "failed" }
                Self::Fault => { "fault" }
            }
        }
    }
}

/// An interval on the axis.
#[derive(Debug)]
pub struct Bar {
    kind: BarKind,
    start_fraction: f64,
    width_fraction: f64,
    tooltip: String,
    label_candidates: Vec<String>,
}

impl Bar {
    /// Creates a bar that is at least `min_width` wide, and stays inside the picture.
    pub fn new(kind: BarKind, interval: Range<f64>, min_width: f64, tooltip: String) -> Self {
        let (start, end) = (interval.start.clamp(0.0, 1.0), interval.end.clamp(0.0, 1.0));
        let width = (end - start).max(min_width);
        Self {
            kind,
            start_fraction: start.min(1.0 - width),
            width_fraction: width,
            tooltip,
            label_candidates: Vec::new(),
        }
    }

    /// The bar shows the first of its candidates that fits, so add the longest first.
    #[must_use]
    pub fn with_label_candidate(mut self, text: String) -> Self {
        self.label_candidates.push(text);
        self
    }

    fn draw(&self, y: usize, height: usize, chart_width_px: f64) -> Markup {
        let max_chars = self.width_fraction * chart_width_px / CHAR_WIDTH_PX - 1.0;
        let label =
            self.label_candidates.iter().find(|label| label.chars().count() as f64 <= max_chars);
        let fill = (self.kind == BarKind::Overlap).then_some("url(#hatch)");
        html! {
            rect.(self.kind) fill=[fill] x=(format_percent(self.start_fraction)) y=(y)
                width=(format_percent(self.width_fraction)) height=(height) rx="3" {
                title { (self.tooltip) }
            }
            @if let Some(label) = label {
                text x=(format_percent(self.start_fraction)) dx="4" y=(y + height - 3) { (label) }
            }
        }
    }
}

impl Render for TimelineChart {
    fn render(&self) -> Markup {
        let (height, bar_height) = (self.tracks.len() * TRACK_HEIGHT_PX, TRACK_HEIGHT_PX - 4);
        html! {
            ol {
                @for track in &self.tracks {
                    li { @if let Track::Bars(name, _) = track { (name) } }
                }
            }
            svg role="img" aria-label=(self.description) width="100%" height=(height) {
                @for (row, track) in self.tracks.iter().enumerate() {
                    @let y = row * TRACK_HEIGHT_PX + 2;
                    @match track {
                        Track::Bars(_, bars) => {
                            rect.track x="0" y=(y) width="100%" height=(bar_height) rx="3" {}
                            @for bar in bars { (bar.draw(y, bar_height, self.min_width_px)) }
                        }
                        Track::Captions(captions) => {
                            g { @for (x, caption) in captions {
                                text.caption x=(format_percent(*x)) y=(y + bar_height - 3)
                                    text-anchor="middle" { (caption) }
                            } }
                        }
                    }
                }
                @for bar in &self.overlays { (bar.draw(0, height, self.min_width_px)) }
            }
        }
    }
}

/// Defines the SVG pattern that fills `BarKind::Overlap` bars, which CSS cannot define. A page with
/// such bars must include it once.
pub fn overlap_hatch_pattern() -> Markup {
    html! {
        svg.hatch aria-hidden="true" {
            defs {
                pattern id="hatch" width="7" height="7" patternUnits="userSpaceOnUse"
                    patternTransform="rotate(45)" {
                    rect.gap width="7" height="7" {}
                    rect.line width="4" height="7" {}
                }
            }
        }
    }
}

fn format_percent(fraction: f64) -> String {
    format!("{:.2}%", fraction * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_is_clamped_to_axis() {
        for interval in [-1.0..-0.5, -1.0..0.001, 0.999..1.0, 1.0..8.0, -1.0..8.0] {
            let bar = Bar::new(BarKind::Held(0), interval, 0.004, String::new());
            assert!(bar.start_fraction >= 0.0 && bar.width_fraction > 0.0, "{bar:?}");
            assert!(bar.start_fraction + bar.width_fraction <= 1.0 + 1e-9, "{bar:?}");
        }
    }

    #[test]
    fn markup_in_names_is_escaped() {
        let name = || "\"><b>&\u{1b}".to_owned();
        let bar = Bar::new(BarKind::Held(1), 0.0..0.5, 0.0, name()).with_label_candidate(name());
        let timeline = TimelineChart {
            description: name(),
            min_width_px: 900.0,
            tracks: vec![Track::Bars(name(), vec![bar]), Track::Captions(vec![(0.5, name())])],
            overlays: vec![Bar::new(BarKind::Overlap, 0.5..0.5, 0.02, name())],
        };
        insta::assert_snapshot!(crate::html::render(&timeline.render()).replace("><", ">\n<"));
    }
}
