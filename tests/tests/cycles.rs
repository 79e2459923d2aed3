//! Checks that the top-level modules of each listed crate have no dependency cycle.
//!
//! A module depends on the modules that its `crate::` and `super::` paths name. Comments and unit
//! tests do not count. If the crate root has `use a::X`, then `crate::X` is a dependency on `a`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

const CHECKED_CRATES: &[&str] = &[
    "arbitrator",
    "arbitrator/link",
    "site-agent/daemon",
    "site-agent/cli",
    "site-agent/cluster/daemon",
];

/// Maps each module to the modules that it uses, and each of those to one file that contains such a
/// use.
type ModuleGraph = BTreeMap<String, BTreeMap<String, String>>;

/// Skips comment lines and the unit test module.
fn tokenize(text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut results = Vec::new();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    for mut rest in code.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            let mark = if rest.starts_with("::") { 2 } else { first.len_utf8() };
            let (token, after) = rest.split_at(if word > 0 { word } else { mark });
            results.push(token);
            rest = after.trim_start();
        }
    }
    results
}

/// The first segment of a path, or of each path in a group such as `{a::b, c}`.
fn first_path_segments<'a>(path: &[&'a str]) -> Vec<&'a str> {
    let (mut depth, mut found) = (0, Vec::new());
    for (index, token) in path.iter().enumerate() {
        match *token {
            "{" => depth += 1,
            "}" => depth -= 1,
            _ if index == 0 || depth == 1 && ["{", ","].contains(&path[index - 1]) => {
                found.push(*token);
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    found
}

/// The names in the crate's root that a file uses. `depth` is 1 for a top-level module.
fn used_crate_root_names<'a>(tokens: &[&'a str], depth: usize) -> Vec<&'a str> {
    let prefixes = [vec!["crate", "::"], ["super", "::"].repeat(depth)];
    let paths = (0..tokens.len()).flat_map(|index| {
        prefixes.iter().filter_map(move |prefix| tokens[index..].strip_prefix(&prefix[..]))
    });
    paths.flat_map(first_path_segments).collect()
}

/// `files` maps paths below `src`, without `.rs`, to their text.
fn build_module_graph(files: &BTreeMap<String, String>) -> ModuleGraph {
    let top_module = |file: &str| file.split('/').next().unwrap_or(file).to_owned();
    let (roots, modules): (Vec<_>, Vec<_>) =
        files.iter().partition(|(file, _)| ["lib", "main"].contains(&file.as_str()));
    let mut owners: BTreeMap<_, _> =
        modules.iter().map(|(f, _)| (top_module(f), top_module(f))).collect();
    for (_, text) in roots {
        for statement in tokenize(text).split(|token| *token == ";") {
            let path = statement.iter().skip_while(|token| **token != "use").skip(1);
            let mut path = path.filter(|t| !["crate", "self", "::", "{", ",", "}"].contains(t));
            let Some(owner) = path.next().and_then(|name| owners.get(*name)).cloned() else {
                continue;
            };
            for name in path {
                owners.entry((*name).to_owned()).or_insert_with(|| owner.clone());
            }
        }
    }
    let mut graph = ModuleGraph::new();
    for (file, text) in modules {
        let path: Vec<_> = file.split('/').filter(|part| *part != "mod").collect();
        if path.contains(&"tests") {
            continue;
        }
        let names = used_crate_root_names(&tokenize(text), path.len());
        for used in names.into_iter().filter_map(|name| owners.get(name)) {
            if *used != top_module(file) {
                graph.entry(top_module(file)).or_default().insert(used.clone(), file.clone());
            }
        }
    }
    graph
}

/// Returns one description per edge of the cycle through `start`.
fn shortest_cycle(graph: &ModuleGraph, start: &str) -> Option<Vec<String>> {
    let (mut queue, mut visited) = (VecDeque::from([(start, Vec::new())]), BTreeSet::new());
    while let Some((module, steps)) = queue.pop_front() {
        for (used, file) in graph.get(module).into_iter().flatten() {
            let steps = [&steps[..], &[format!("{file}.rs uses {used}")]].concat();
            if used == start {
                return Some(steps);
            }
            if visited.insert(used) {
                queue.push_back((used, steps));
            }
        }
    }
    None
}

fn find_cycles(files: &BTreeMap<String, String>) -> BTreeSet<String> {
    let graph = build_module_graph(files);
    let results = graph.keys().filter_map(|module| shortest_cycle(&graph, module));
    results.map(|steps| Vec::from_iter(BTreeSet::from_iter(steps)).join(", ")).collect()
}

fn read_sources(dir: &Path, prefix: &str, files: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = format!("{prefix}{}", path.file_stem().expect("a name").display());
        if path.is_dir() {
            read_sources(&path, &format!("{name}/"), files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.insert(name, std::fs::read_to_string(&path).expect("text"));
        }
    }
}

#[test]
fn top_level_modules_have_no_dependency_cycles() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the root");
    let mut found = Vec::new();
    for name in CHECKED_CRATES {
        let mut files = BTreeMap::new();
        read_sources(&root.join(name).join("src"), "", &mut files);
        found.extend(find_cycles(&files).into_iter().map(|cycle| format!("{name}: {cycle}")));
    }
    assert!(found.is_empty(), "move what both need into a module below:\n{}", found.join("\n"));
}

#[test]
fn cycle_is_detected_for_each_path_syntax() {
    let cases = [
        ("use crate::a::A;", true),
        ("use crate::{c::{x, y}, a};", true),
        ("fn f() { super::super::a::f() }", true),
        ("use crate::A;", true),
        ("use super::a;", false),
        ("use crate::{c::{x, a}};", false),
        ("/// See [`crate::a`].", false),
        ("#[cfg(test)]\nmod tests { use crate::a; }", false),
    ];
    for (text, is_cycle) in cases {
        let files = [("lib", "pub use a::{A, B};"), ("a/mod", "use super::b;"), ("b/inner", text)];
        let files = files.map(|(file, text)| (file.to_owned(), text.to_owned())).into();
        assert_eq!(!find_cycles(&files).is_empty(), is_cycle, "{text}");
    }
}
