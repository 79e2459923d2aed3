//! Checks workspace conventions: crate layering, build features and profiles, I/O-free cores, and
//! that each protocol rule is both documented and cited in code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the repository").to_owned()
}

fn cargo_metadata() -> Value {
    let out = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(repo_root())
        .output()
        .expect("cargo runs");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    serde_json::from_slice(&out.stdout).expect("cargo metadata is JSON")
}

struct WorkspaceCrate {
    dir: PathBuf,
    kind: String,
    /// Only workspace crates, excluding dev-dependencies.
    dependencies: BTreeSet<String>,
}

fn workspace_crates() -> BTreeMap<String, WorkspaceCrate> {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let parse = |package: &Value| {
        let manifest = PathBuf::from(text(&package["manifest_path"]));
        let dir = manifest.parent().and_then(|dir| dir.strip_prefix(repo_root()).ok());
        let dependencies = package["dependencies"].as_array().expect("dependencies").iter();
        let dependencies = dependencies.filter(|d| d["path"].is_string() && d["kind"] != "dev");
        let parsed = WorkspaceCrate {
            dir: dir.expect("a folder of the repository").to_owned(),
            kind: text(&package["metadata"]["tierce"]["kind"]),
            dependencies: dependencies.map(|dependency| text(&dependency["name"])).collect(),
        };
        (text(&package["name"]), parsed)
    };
    cargo_metadata()["packages"].as_array().expect("packages").iter().map(parse).collect()
}

#[test]
fn the_table_of_crates_matches_the_manifests() {
    let page =
        std::fs::read_to_string(repo_root().join("docs/reference/crates.md")).expect("readable");
    let mut rows: BTreeSet<_> = page.lines().filter(|row| row.starts_with("| tierce")).collect();
    for (name, WorkspaceCrate { dir, kind, dependencies }) in workspace_crates() {
        let uses: Vec<_> = dependencies.iter().map(|d| d.trim_start_matches("tierce-")).collect();
        let uses = if uses.is_empty() { "-".to_owned() } else { uses.join(", ") };
        let row = format!("| {name} | {} | {kind} | {uses} |", dir.display());
        assert!(rows.remove(row.as_str()), "docs/reference/crates.md lacks this row:\n{row}");
    }
    assert!(rows.is_empty(), "docs/reference/crates.md has rows without a crate: {rows:?}");
}

#[test]
fn crate_dependencies_respect_layering() {
    const LAYERS: [&str; 5] = ["arbitrator/base", "arbitrator", "ras", "site-agent", "tests"];
    let crates = workspace_crates();
    let layer =
        |krate: &WorkspaceCrate| LAYERS.iter().position(|layer| krate.dir.starts_with(layer));
    for (name, user) in &crates {
        for dependency in &user.dependencies {
            let used = &crates[dependency];
            assert!(user.kind != "core" || used.kind == "core", "{name} uses {dependency}");
            // `tierce-ra` may use I/O-free core crates of a higher layer, because its resource
            // agents parse CIB durations and request locks from a node.
            let is_exception = name == "tierce-ra" && used.kind == "core";
            assert!(layer(used) <= layer(user) || is_exception, "{name} uses {dependency}");
        }
    }
}

/// The `mutants` feature injects bugs. Only `tests/proof/mutants` may enable it, and not by
/// default.
#[test]
fn no_program_is_built_with_mutants() {
    for package in cargo_metadata()["packages"].as_array().expect("packages") {
        let name = package["name"].as_str().expect("a name");
        let is_mutants = |f: &Value| f.as_str().is_some_and(|f| f.contains("mutants"));
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let is_enabled =
                dependency["features"].as_array().is_some_and(|f| f.iter().any(is_mutants));
            assert!(!is_enabled, "{name} turns the feature mutants on");
        }
        let default = package["features"]["default"].as_array();
        assert!(!default.is_some_and(|f| f.iter().any(is_mutants)), "{name} has it on by default");
        let has_feature = package["features"].get("mutants").is_some();
        let is_allowed = ["tierce-ticket", "tierce-mutants"].contains(&name);
        assert!(!has_feature || is_allowed, "{name} passes the feature mutants on");
    }
}

/// The default run lints a library or program only as it compiles its tests.
#[test]
fn every_library_and_program_is_compiled_as_a_test() {
    for package in cargo_metadata()["packages"].as_array().expect("packages") {
        for target in package["targets"].as_array().expect("targets") {
            let is_built = ["lib", "bin"].iter().any(|kind| target["kind"][0] == *kind)
                && target["required-features"].is_null();
            assert!(!is_built || target["test"] == true, "{} has `test = false`", target["name"]);
        }
    }
}

/// With a second optimized profile, the packaged binaries could differ from those that the tests
/// run.
#[test]
fn release_is_the_only_optimized_profile() {
    let manifest = std::fs::read_to_string(repo_root().join("Cargo.toml")).expect("readable");
    let headers = manifest.lines().filter_map(|line| line.strip_prefix("[profile."));
    let profiles: BTreeSet<_> = headers.filter_map(|rest| rest.split(['.', ']']).next()).collect();
    assert_eq!(profiles, BTreeSet::from(["demo", "dev", "release"]));
}

/// The workspace does not set `panic = "abort"` (see its Cargo.toml), so each program must abort
/// explicitly.
#[test]
fn every_installed_program_aborts_on_panic() {
    for main in [
        "arbitrator",
        "site-agent/daemon",
        "site-agent/cli",
        "tests/lab",
        "site-agent/guard",
        "site-agent/data",
        "site-agent/fencing/kdump",
        "site-agent/lending/run",
        "ras",
    ] {
        let path = repo_root().join(main).join("src/main.rs");
        let text = std::fs::read_to_string(&path).expect("readable");
        let aborts = text.contains("abort_on_panic()") || text.contains("process::abort()");
        assert!(aborts, "{}: main must begin with tierce_trace::abort_on_panic()", path.display());
    }
}

#[test]
fn core_crates_do_no_io_and_read_no_clock() {
    let meta = cargo_metadata();
    for package in meta["packages"].as_array().expect("packages") {
        if package["metadata"]["tierce"]["kind"].as_str() != Some("core") {
            continue;
        }
        let dir = Path::new(package["manifest_path"].as_str().expect("a path"))
            .parent()
            .expect("a folder")
            .join("src");
        for file in rust_files(&dir) {
            let text = std::fs::read_to_string(&file).expect("readable");
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            for word in [
                "std::net",
                "std::fs",
                "std::thread",
                "SystemTime",
                "Instant::now",
                "tokio",
                "tracing::",
                "println!",
            ] {
                assert!(!code.contains(word), "{} uses {word}", file.display());
            }
        }
        let lib = std::fs::read_to_string(dir.join("lib.rs")).expect("readable");
        assert!(lib.contains("#![forbid(unsafe_code)]"), "{} allows unsafe code", dir.display());
    }
}

#[test]
fn every_rule_and_inequality_is_documented_and_cited_in_code() {
    let protocol = std::fs::read_to_string(repo_root().join("docs/explanation/protocol.md"))
        .expect("docs/explanation/protocol.md");
    let mut code = String::new();
    for file in rust_files(&repo_root().join("arbitrator"))
        .into_iter()
        .chain(rust_files(&repo_root().join("site-agent")))
    {
        code.push_str(&std::fs::read_to_string(file).expect("readable"));
    }
    let rules = (1..=21).filter(|n| *n != 5).map(|n| format!("R{n}"));
    let rules = rules.chain(["R5a", "R5b", "R5c", "R5d"].map(str::to_owned));
    let names = rules.chain((1..=5).map(|n| format!("I{n}")));
    for name in names {
        assert!(
            contains_whole_word(&protocol, &name),
            "docs/explanation/protocol.md says nothing of {name}"
        );
        assert!(contains_whole_word(&code, &name), "no code cites {name}");
    }
}

#[test]
fn documents_name_only_files_that_exist() {
    for doc in [
        "README.md",
        "docs/architecture.md",
        "docs/explanation/protocol.md",
        "docs/explanation/safety.md",
        "docs/reference/specification.md",
        "docs/style.md",
    ] {
        let text =
            std::fs::read_to_string(repo_root().join(doc)).unwrap_or_else(|e| panic!("{doc}: {e}"));
        for word in text.split(|c: char| c.is_whitespace() || "`()[],;".contains(c)) {
            let word = word.trim_end_matches(['.', ':']);
            let is_path = word.contains('/')
                && ["arbitrator/", "site-agent/", "ras/", "tests/", "deploy/", "docs/"]
                    .iter()
                    .any(|package| word.starts_with(package))
                && !word.contains(['*', '<', '{']);
            if is_path {
                assert!(repo_root().join(word).exists(), "{doc} names {word}, which is not there");
            }
        }
    }
}

fn contains_whole_word(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(offset, _)| {
        let before = text[..offset].chars().next_back();
        let after = text[offset + word.len()..].chars().next();
        !before.is_some_and(char::is_alphanumeric) && !after.is_some_and(char::is_alphanumeric)
    })
}

fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(current) = dirs.pop() {
        for entry in std::fs::read_dir(&current).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() && !path.ends_with("target") {
                dirs.push(path);
            } else if path.extension().is_some_and(|x| x == "rs") {
                files.push(path);
            }
        }
    }
    files
}

/// If the features differed, a library and its dependents would be compiled twice. Features that
/// only tests need therefore belong in the workspace's Cargo.toml.
#[test]
fn programs_and_tests_use_same_dependency_features() {
    let libraries = |edges: &str| -> BTreeSet<String> {
        let out = Command::new(env!("CARGO"))
            .args(["tree", "--workspace", "--locked", "--offline", "--prefix", "none"])
            .args(["--format", "{p} with {f}", "--edges", edges])
            .current_dir(repo_root())
            .output()
            .expect("cargo runs");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        // Cargo marks repeated subtrees. With `--no-dedupe`, it would take minutes to print them.
        let tree = String::from_utf8_lossy(&out.stdout);
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let (programs, tests) = (libraries("normal"), libraries("normal,dev"));
    assert!(programs.len() > 200, "{} libraries were found", programs.len());
    let differing: Vec<_> = programs.difference(&tests).collect();
    assert!(differing.is_empty(), "tests have these with more features: {differing:#?}");
}
