//! The frame, the style sheet and the timeline that `tierce web` and the drill reports share.
//!
//! All markup comes from `maud` templates, which escape every value. Only this module bypasses
//! that, with `PreEscaped`.

pub mod cards;
pub mod timeline;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::format::escape_controls;
use crate::table::Tone;

/// Each page embeds exactly this text, so that a content security policy can allow the inline style
/// by its hash.
pub const STYLE_SHEET: &str = include_str!("style.css");

/// Serializes markup. Control characters become visible escapes, as on a terminal.
pub fn render(markup: &Markup) -> String {
    escape_controls(&markup.0)
}

/// Serializes a whole page. `head` supplies the title and any further `<head>` elements.
pub fn render_document(head: &Markup, body: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                meta name="color-scheme" content="light dark";
                style { (PreEscaped(STYLE_SHEET)) }
                (PreEscaped(render(head)))
            }
            body { (PreEscaped(render(body))) }
        }
    };
    page.into_string() + "\n"
}

pub fn css_class(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => "plain",
        Tone::Good => "good",
        Tone::Warn => "warn",
        Tone::Bad => "bad",
    }
}

/// Renders `text` in the colour of `tone`, preceded by its symbol.
pub fn status_badge(tone: Tone, text: &str) -> Markup {
    html! { span.mark.(css_class(tone)) { i aria-hidden="true" { (tone.symbol()) } " " (text) } }
}
