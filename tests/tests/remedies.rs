//! Checks that product code hardcodes no `tierce` command in its messages. Recommended commands
//! must come from `tierce_remedy` (decision 0052).

use std::sync::LazyLock;

use regex_lite::Regex;

use crate::language::read_tracked_sources;

/// A string literal after one of these prefixes is help text. It is exempt here, because
/// `site-agent/cli/src/remedy_tests.rs` checks its commands.
const HELP_TEXT_PREFIXES: &[&str] =
    &["after_help =", "override_usage =", "HELP: &str =", "EXAMPLES: &str =", "META_DATA: &str ="];

/// Phrases that look like a command, but recommend none.
const NON_COMMAND_PHRASES: &[&str] = &[
    // These are domain-separation labels for signatures and keys.
    "tierce authority 1",
    "tierce invitation ",
    "tierce statement 1",
    "tierce store 1",
    // The gate's nftables table is also called `tierce`.
    "table inet tierce",
    // The import recognizes an exported file by this line, so the line must stay the same even if
    // the command is renamed.
    "# Made by `tierce config export booth`",
    // These occur in the help texts of metrics.
    "verdict of tierce status",
    "findings of tierce status",
];

/// Captures a string literal in group 1. Comments and the character literal `'"'` match without a
/// capture, so that their quotes are not taken for the start of a string.
static STRING_LITERAL_REGEX: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r##"(?s)//[^\n]*|'\\?"'|(r#".*?"#|\br"[^"]*"|"(?:\\.|[^"\\])*")"##;
    Regex::new(pattern).expect("a valid pattern")
});

fn mentions_tierce_command(literal: &str) -> bool {
    let joined: String = literal.split("\\\n").map(str::trim_start).collect();
    let text = NON_COMMAND_PHRASES.iter().fold(joined, |text, phrase| text.replace(phrase, ""));
    text.match_indices("tierce ").any(|(offset, program)| {
        // After `:` or `/`, the word is not a command, as in `ocf:tierce` or `/run/tierce`.
        !text[..offset].ends_with([':', '/'])
            && text[offset + program.len()..]
                .starts_with(|c: char| c.is_ascii_lowercase() || c == '-')
    })
}

/// Returns the string literals that name a command, except for those of help and of unit tests.
fn find_hardcoded_commands(source: &str) -> Vec<&str> {
    let code = source.split("mod tests {").next().unwrap_or_default();
    if !code.contains("tierce ") {
        return Vec::new();
    }
    let is_help = |offset| {
        HELP_TEXT_PREFIXES.iter().any(|prefix| code[..offset].trim_end().ends_with(prefix))
    };
    STRING_LITERAL_REGEX
        .captures_iter(code)
        .filter_map(|token| token.get(1))
        .filter(|literal| mentions_tierce_command(literal.as_str()) && !is_help(literal.start()))
        .map(|literal| literal.as_str())
        .collect()
}

fn is_product_code(path: &str) -> bool {
    ["arbitrator/", "ras/", "site-agent/"].iter().any(|dir| path.starts_with(dir))
        && path.strip_suffix(".rs").is_some_and(|stem| !stem.ends_with("tests"))
        && !path.contains("/tests/")
}

#[test]
fn product_code_has_no_hardcoded_commands() {
    let mut hardcoded = Vec::new();
    for (path, source) in read_tracked_sources() {
        if is_product_code(&path) {
            hardcoded.extend(
                find_hardcoded_commands(&source).iter().map(|text| format!("{path}: {text}")),
            );
        }
    }
    assert!(
        hardcoded.is_empty(),
        "format a `Tierce` or a `Verb` instead:\n{}",
        hardcoded.join("\n")
    );
}

#[test]
fn scan_finds_commands_but_skips_comments_help_and_tests() {
    for advice in [
        r#"f('"', "see http://host/ or \"tierce status\"")"#,
        r#"f(r"\", "next:\ntierce --help")"#,
        "r#\"type \"tierce doctor\"\"#",
        "\"then: tierce \\\n    config reload\"",
    ] {
        assert_eq!(find_hardcoded_commands(advice).len(), 1, "{advice}");
    }
    for other in [
        r#"// see "tierce status""#,
        r#"#[command(after_help = "Example: tierce top")]"#,
        r#""/run/tierce is missing""#,
        r#"mod tests { "tierce status" }"#,
    ] {
        assert!(find_hardcoded_commands(other).is_empty(), "{other}");
    }
}
