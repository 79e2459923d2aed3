//! Code and pages use the words of docs/glossary.md, and their prose fits into 100 columns.

use std::path::Path;
use std::process::Command;

/// A word that the project has retired, and what to write instead.
const RETIRED: &[(&str, &str)] = &[
    ("ballot", "Raft term"),
    ("desk", "dispatcher"),
    ("docket", "registry"),
    ("door", "endpoint"),
    ("roster", "tenants, or node list"),
    ("shelf", "retransmit buffer, or library"),
    ("steward", "failover controller"),
    ("survey", "stats"),
    ("upkeep", "maintenance"),
    ("voice", "announcer"),
];
const COLUMNS: usize = 100;

/// The name and text of each Rust file and page, but for this file.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the root");
    let mut git = Command::new("git");
    let listed = git.args(["ls-files", "*.rs", "*.md"]).current_dir(root).output().expect("git");
    let names = String::from_utf8(listed.stdout).expect("UTF-8");
    let read = |name: &str| Some((name.to_owned(), std::fs::read_to_string(root.join(name)).ok()?));
    let all: Vec<_> = names.lines().filter(|name| *name != file!()).filter_map(read).collect();
    assert!(all.len() > 500, "git lists only {} files", all.len());
    all
}

/// The words of a text in lower case. Names in snake case and camel case count as several words.
fn words(text: &str) -> Vec<String> {
    let (mut spaced, mut after_lower) = (String::new(), false);
    for c in text.chars() {
        if c.is_uppercase() && after_lower {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphabetic() { c.to_ascii_lowercase() } else { ' ' });
        after_lower = c.is_lowercase();
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

fn retired(line: &str) -> Option<(&'static str, &'static str)> {
    let found = |word: &String| {
        RETIRED.iter().find(|(old, _)| word == old || word.strip_suffix('s') == Some(*old))
    };
    words(line).iter().find_map(found).copied()
}

#[test]
fn no_retired_word_is_in_code_or_pages() {
    assert!(retired("struct OpenDoors;").is_some() && retired("org.freedesktop").is_none());
    let mut found = Vec::new();
    for (name, text) in sources() {
        // Comments in pages name the machines of a test.
        for line in text.lines().filter(|line| !line.starts_with("<!--")).chain([name.as_str()]) {
            found.extend(retired(line).map(|(old, new)| format!("{name}: {old}; write {new}")));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

/// Tables, examples and generated pages keep their lines.
#[test]
fn comments_and_pages_fit_into_100_columns() {
    let generated = ["docs/commands.md", "docs/files.md", "docs/metrics.md"];
    let mut found = Vec::new();
    for (name, text) in sources().iter().filter(|(name, _)| !generated.contains(&name.as_str())) {
        let is_page = Path::new(name).extension().is_some_and(|end| end == "md");
        let mut in_example = false;
        for (at, line) in text.lines().enumerate() {
            let prose = if is_page { Some(line) } else { line.trim_start().strip_prefix("//") };
            let Some(prose) = prose.map(|p| p.trim_start_matches(['/', '!', ' '])) else {
                continue;
            };
            in_example ^= prose.starts_with("```");
            if !in_example && !prose.starts_with('|') && line.chars().count() > COLUMNS {
                found.push(format!("{name}:{}", at + 1));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}
