//! Checks that code and documentation avoid retired words (docs/reference/glossary.md has the
//! current ones), fit into 100 columns, and name only files and headings that exist.

use std::path::Path;
use std::process::Command;

/// Pairs of a banned word and its replacement.
const RETIRED_WORDS: &[(&str, &str)] = &[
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
const MAX_COLUMNS: usize = 100;

fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the root")
}

/// `patterns` are git pathspecs.
fn tracked_files(patterns: &[&str]) -> Vec<String> {
    let listed =
        Command::new("git").arg("ls-files").args(patterns).current_dir(repo_root()).output();
    let names = String::from_utf8(listed.expect("git").stdout).expect("UTF-8");
    names.lines().map(str::to_owned).collect()
}

/// Returns the path and text of each tracked Rust, Markdown, shell and TOML file. This file is left
/// out, because it lists the retired words.
pub(crate) fn read_tracked_sources() -> Vec<(String, String)> {
    let read =
        |name: String| Some((name.clone(), std::fs::read_to_string(repo_root().join(name)).ok()?));
    let names = tracked_files(&["*.rs", "*.md", "*.sh", "*.toml", "tests/run", "deploy/lsb"]);
    let all: Vec<_> = names.into_iter().filter(|name| name != file!()).filter_map(read).collect();
    assert!(all.len() > 500, "git lists only {} files", all.len());
    all
}

fn is_markdown(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension == "md")
}

/// The words of a text in lower case. Names in snake case and camel case count as several words.
fn split_words(text: &str) -> Vec<String> {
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

fn find_retired_word(line: &str) -> Option<(&'static str, &'static str)> {
    let found = |word: &String| {
        RETIRED_WORDS.iter().find(|(old, _)| word == old || word.strip_suffix('s') == Some(*old))
    };
    split_words(line).iter().find_map(found).copied()
}

#[test]
fn no_retired_word_is_in_code_or_pages() {
    assert!(
        find_retired_word("struct OpenDoors;").is_some()
            && find_retired_word("org.freedesktop").is_none()
    );
    let mut found = Vec::new();
    for (name, text) in read_tracked_sources() {
        // Skip HTML comments in the docs, because they contain the names of test machines.
        for line in text.lines().filter(|line| !line.starts_with("<!--")).chain([name.as_str()]) {
            found.extend(
                find_retired_word(line).map(|(old, new)| format!("{name}: {old}; write {new}")),
            );
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

/// Tables, code blocks in Markdown, and generated pages are exempt.
#[test]
fn code_and_pages_fit_into_100_columns() {
    let generated = ["docs/reference/files.md", "docs/reference/metrics.md"];
    let mut found = Vec::new();
    for (name, text) in
        read_tracked_sources().iter().filter(|(name, _)| !generated.contains(&name.as_str()))
    {
        let mut in_example = false;
        for (index, line) in text.lines().enumerate() {
            in_example ^= is_markdown(name) && line.trim_start().starts_with("```");
            let is_table = line.trim_start_matches(['/', '!', ' ']).starts_with("| ");
            if !in_example && !is_table && line.chars().count() > MAX_COLUMNS {
                found.push(format!("{name}:{}", index + 1));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

pub(crate) fn heading_anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches(['#', ' ']).chars();
    let kept = kept.filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Each word that ends in `.rs` or `.md` must be a suffix of a tracked path, and its anchor must
/// match a heading.
#[test]
fn referenced_files_and_headings_exist() {
    let (files, sources) = (tracked_files(&["*.rs", "*.md"]), read_tracked_sources());
    let exists = |word: &str| {
        let (path, heading) = word.split_once('#').unwrap_or((word, ""));
        let path = format!("/{}", path.trim_start_matches("./").trim_start_matches("../"));
        let mut found = files.iter().filter(|file| format!("/{file}").ends_with(&path));
        found.any(|file| {
            let text = || std::fs::read_to_string(repo_root().join(file)).unwrap_or_default();
            heading.is_empty()
                || text().lines().any(|l| l.starts_with('#') && heading_anchor(l) == heading)
        })
    };
    assert!(exists("site.md#day-by-day") && !exists("site.md#night") && !exists("ite.md"));
    let mut dead = Vec::new();
    for (name, text) in &sources {
        for line in text.lines() {
            // In code, a word like `a.rs` may be a field access or a pattern. So outside comments
            // and Markdown, only paths that start with `docs/` count as references.
            let is_prose = is_markdown(name) || line.trim_start().starts_with("//");
            let words = line.split(|c: char| !c.is_alphanumeric() && !"/._-#*".contains(c));
            for word in words.map(|word| word.trim_end_matches('.')) {
                let path = word.split('#').next().unwrap_or_default();
                let extension =
                    Path::new(path).extension().and_then(|extension| extension.to_str());
                let is_ours = !path.starts_with('/') && !path.contains('*');
                let is_reference = matches!(extension, Some("rs" | "md"))
                    && (is_prose || path.starts_with("docs/"));
                if is_reference && is_ours && !exists(word) {
                    dead.push(format!("{name}: {word}"));
                }
            }
        }
    }
    assert!(dead.is_empty(), "{dead:#?}");
}
