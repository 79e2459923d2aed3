//! Compares schema validation with `xmllint` and the installed RELAX NG schemas.

use super::mutator::{XmlNamePool, apply_random_mutation};
use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use tierce_cib::schema::SchemaVersion;
use tierce_cib::xml::Document;
use tierce_tests::random::Random;
use tierce_tests::skip::has_programs;

const SCHEMA_DIR: &str = "/usr/share/pacemaker";

/// Checks `0.xml`, `1.xml` and so on in `dir`, and returns the numbers of the valid files.
fn file_numbers_accepted_by_xmllint(version: &str, dir: &Path, count: usize) -> HashSet<usize> {
    let mut command = Command::new("xmllint");
    command.arg("--noout").arg("--relaxng").arg(format!("{SCHEMA_DIR}/{version}.rng"));
    for number in 0..count {
        command.arg(dir.join(format!("{number}.xml")));
    }
    let output = command.env("LC_ALL", "C").output().expect("xmllint runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let number = |line: &str| {
        let path = line.strip_suffix(" validates")?;
        Path::new(path).file_stem()?.to_str()?.parse().ok()
    };
    stderr.lines().filter_map(number).collect()
}

#[test]
fn seed_documents_satisfy_their_declared_schema() {
    for (path, text) in super::seed_documents() {
        let doc = Document::parse(text).unwrap_or_else(|error| panic!("{path}: {error}"));
        let Ok(schema) = SchemaVersion::from_document(&doc) else {
            continue;
        };
        let problems = schema.validate(&doc);
        assert!(problems.is_empty(), "{path}: {problems:#?}");
    }
}

#[test]
fn validation_of_mutated_documents_matches_xmllint() {
    if !has_programs(&["xmllint", &format!("{SCHEMA_DIR}/pacemaker-3.9.rng")]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let rounds = super::env_u64_or("CIB_ORACLE_ROUNDS", 400) as usize;
    let dir = tempfile::tempdir().expect("create temp dir");
    let documents = super::seed_documents();
    let rich = Document::parse(documents[0].1.clone()).expect("fixture parses");
    let names = XmlNamePool::from_document(&rich);
    let (mut compared, mut valid, mut mismatches) = (0, 0, Vec::new());
    while compared < rounds {
        let version = format!("pacemaker-3.{}", random.index(10));
        let mut mutants = Vec::new();
        for number in 0..100 {
            let seed = if random.index(3) == 0 {
                random.choose(&documents).expect("not empty")
            } else {
                &documents[0]
            };
            let Ok(mut doc) = Document::parse(seed.1.clone()) else {
                continue;
            };
            let root = doc.root().node_id();
            doc.set_attr(root, "validate-with", &version);
            for _ in 0..random.index(3) {
                apply_random_mutation(&mut doc, &mut random, &names, false);
            }
            let text = doc.to_xml();
            std::fs::write(dir.path().join(format!("{number}.xml")), &text).expect("write file");
            mutants.push(text);
        }
        let theirs = file_numbers_accepted_by_xmllint(&version, dir.path(), mutants.len());
        let schema = SchemaVersion::from_name(&version).expect("a version that is known");
        for (number, text) in mutants.iter().enumerate() {
            let doc = Document::parse(text.clone()).expect("serialized XML parses");
            let problems = schema.validate(&doc);
            compared += 1;
            valid += usize::from(theirs.contains(&number));
            if problems.is_empty() != theirs.contains(&number) {
                let verdict = if problems.is_empty() { "we accept" } else { "we refuse" };
                mismatches.push(format!("{version}: {verdict}: {problems:?}"));
                if let Some(keep_dir) = std::env::var_os("CIB_ORACLE_KEEP") {
                    let name = format!("{}-{version}.xml", mismatches.len());
                    std::fs::write(Path::new(&keep_dir).join(name), text)
                        .expect("save failing input");
                }
            }
        }
    }
    eprintln!("{compared} documents compared, {valid} valid, {} verdicts differ", mismatches.len());
    assert!(valid * 20 > compared && valid * 20 < compared * 19, "both outcomes must be frequent");
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
