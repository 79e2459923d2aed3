//! The files that operators write.

use std::fs;
use std::path::PathBuf;

use tierce_config::{Config, DiagnosticLevel, check_config, site_file_digest};
use tierce_tests::golden::{self, ADVICE, to_hex};

use super::REPOSITORY;
use crate::loopback::path_str;
use crate::support::run_tierce;

fn released_examples(name: &str) -> Vec<PathBuf> {
    let example = format!("{REPOSITORY}/deploy/files/usr/share/doc/tierce/examples/{name}");
    golden::paths(&format!("files/{name}"), |path| {
        fs::copy(example, path).unwrap();
    })
}

/// Members and nodes compare these digests, so a new default must not change them either.
#[test]
fn agent_files_are_valid_and_keep_their_digests() {
    for name in ["agent", "nodes", "early-start"] {
        released_examples(&format!("{name}.toml"));
        let digests = |path: PathBuf| {
            let text = fs::read_to_string(&path).unwrap();
            let config = Config::parse(&text, &path).expect(ADVICE);
            let mut errors = check_config(&config);
            errors.retain(|diagnostic| diagnostic.level == DiagnosticLevel::Error);
            assert!(errors.is_empty(), "{}: {errors:?}: {ADVICE}", path.display());
            let digests = [config.shared_settings_digest(), site_file_digest(&text).unwrap()];
            digests.map(|digest| to_hex(&digest) + "\n").concat()
        };
        let released = golden::paths(&format!("files/{name}.digests"), |path| {
            fs::write(path, digests(path.with_extension("toml"))).unwrap();
        });
        for path in released {
            let current = digests(path.with_extension("toml"));
            assert_eq!(current, fs::read_to_string(path).unwrap(), "{name}: {ADVICE}");
        }
    }
}

/// Another test keeps the page equal to the code.
#[test]
fn no_key_of_the_agent_file_has_gone() {
    let page = fs::read_to_string(format!("{REPOSITORY}/docs/reference/files.md")).unwrap();
    let (mut table, mut keys) = ("", Vec::new());
    for line in page.lines() {
        match line.split('`').collect::<Vec<_>>()[..] {
            ["### ", name, ..] => table = name,
            ["| ", key, ..] => keys.push(format!("{table}{key}")),
            _ => {}
        }
    }
    for (at, key) in golden::lines("files/agent-keys.txt", || keys.clone()) {
        assert!(keys.contains(&key), "{at}: {key}: {ADVICE}");
    }
}

#[test]
fn drill_file_is_valid() {
    for path in released_examples("drill.toml") {
        let temp = tempfile::tempdir().unwrap();
        fs::copy(path, temp.path().join("monthly.toml")).unwrap();
        let dir = path_str(temp.path());
        let list = run_tierce(&["-o", "json", "drill", "--dir", dir, "--kept", dir]);
        let list = list.assert_success().parse_json();
        assert_eq!(list["files"][0]["ticket"], "web", "{list:#}");
    }
}
