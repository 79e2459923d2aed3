//! Compares patches and digests with those of `crm_diff` and `cibadmin`.

use super::mutator::{XmlNamePool, apply_random_mutation};
use std::path::{Path, PathBuf};
use std::process::Command;
use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::xml::Document;
use tierce_cib::{canonical, patch};
use tierce_tests::random::Random;
use tierce_tests::skip::has_programs;

struct ToolWorkspace {
    dir: tempfile::TempDir,
}

impl ToolWorkspace {
    fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).expect("write file");
        path
    }

    fn run_for_stdout(
        program: &str,
        arguments: &[&str],
        files: &[(&str, &Path)],
    ) -> Option<String> {
        let mut command = Command::new(program);
        command.args(arguments);
        for (option, path) in files {
            command.arg(option).arg(path);
        }
        let output = command.output().expect("the tool runs");
        let text = String::from_utf8(output.stdout).expect("the tool writes UTF-8");
        (!text.trim().is_empty()).then_some(text)
    }
}

fn canonicalize(text: &str) -> String {
    let doc = Document::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    canonical::serialize(doc.root())
}

/// Returns a CIB and a mutated copy with the next epoch.
fn random_cib_pair(random: &mut Random, documents: &[(String, String)]) -> (Document, Document) {
    let seed = if random.index(2) == 0 {
        random.choose(documents).expect("not empty")
    } else {
        &documents[0]
    };
    let mut old = Document::parse(seed.1.clone()).expect("well-formed XML");
    let root = old.root().node_id();
    old.set_attr(root, "validate-with", "pacemaker-3.9");
    // The installed tools reject newer feature sets.
    old.set_attr(root, "crm_feature_set", "3.16.1");
    let names = XmlNamePool::from_document(&old);
    let mut new = old.clone();
    for _ in 0..=random.index(6) {
        apply_random_mutation(&mut new, random, &names, true);
    }
    let version = Version::from_element(old.root()).unwrap_or_default();
    version.write_to(&mut old);
    version.bumped(ChangeScope::Configuration).write_to(&mut new);
    (old, new)
}

#[test]
fn patches_and_digests_interoperate_with_pacemaker() {
    if !has_programs(&["crm_diff", "cibadmin"]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let rounds = super::env_u64_or("CIB_ORACLE_ROUNDS", 60);
    let documents = super::seed_documents();
    let tools = ToolWorkspace { dir: tempfile::tempdir().expect("create temp dir") };
    let (mut unaddressable, mut crm_diff_patches, mut refused, mut mismatches) =
        (0, 0, 0, Vec::new());
    for round in 0..rounds {
        let (old, new) = random_cib_pair(&mut random, &documents);
        let old_file = tools.write_file("old.xml", &old.to_xml());
        let new_file = tools.write_file("new.xml", &new.to_xml());
        let digest = ToolWorkspace::run_for_stdout(
            "cibadmin",
            &["--md5-sum-versioned"],
            &[("-x", &new_file)],
        );
        if digest.as_deref().map(str::trim) != Some(&canonical::patch_digest(new.root())) {
            mismatches.push(format!("{round}: patch digest {digest:?}"));
        }
        let digest =
            ToolWorkspace::run_for_stdout("cibadmin", &["--md5-sum"], &[("-x", &new_file)]);
        if digest.as_deref().map(str::trim) != Some(&canonical::on_disk_digest(new.root())) {
            mismatches.push(format!("{round}: disk digest {digest:?}"));
        }
        match patch::diff(&old, &new) {
            Err(patch::DiffError::UnaddressableChange(_)) => unaddressable += 1,
            Err(error) => mismatches.push(format!("{round}: {error}")),
            Ok(ours) => {
                let result = patch::apply(&old, &ours).map(|doc| canonical::serialize(doc.root()));
                if result.as_ref() != Ok(&canonical::serialize(new.root())) {
                    mismatches.push(format!("{round}: our patch does not round-trip: {result:?}"));
                }
                let file = tools.write_file("ours.xml", &ours.to_xml());
                let files = [("-o", old_file.as_path()), ("-p", file.as_path())];
                let result = ToolWorkspace::run_for_stdout("crm_diff", &[], &files);
                let result = result.map(|text| canonicalize(&text));
                if result != Some(canonical::serialize(new.root())) {
                    mismatches.push(format!("{round}: crm_diff applies our patch differently"));
                    save_failure_files(&tools, round, "ours");
                }
            }
        }
        // Skip the comparison with Pacemaker's patch if siblings have the same name and id, because
        // Pacemaker 2.1.5 then makes wrong patches.
        if has_ambiguous_siblings(&old) || has_ambiguous_siblings(&new) {
            continue;
        }
        let files = [("-o", old_file.as_path()), ("-n", new_file.as_path())];
        let Some(theirs) = ToolWorkspace::run_for_stdout("crm_diff", &[], &files) else {
            continue;
        };
        crm_diff_patches += 1;
        let file = tools.write_file("theirs.xml", &theirs);
        let files = [("-o", old_file.as_path()), ("-p", file.as_path())];
        // If an id was removed, Pacemaker 2.1.5 cannot apply its own patch.
        let Some(expected) =
            ToolWorkspace::run_for_stdout("crm_diff", &[], &files).map(|text| canonicalize(&text))
        else {
            refused += 1;
            continue;
        };
        let parsed = Document::parse(theirs).expect("patch parses");
        let actual = patch::apply(&old, &parsed).map(|doc| canonical::serialize(doc.root()));
        if actual.as_ref() != Ok(&expected) {
            mismatches.push(format!(
                "{round}: we apply crm_diff's patch differently: {:?}",
                actual.err()
            ));
            save_failure_files(&tools, round, "theirs");
        }
    }
    eprintln!(
        "{rounds} pairs: {unaddressable} without a patch, {crm_diff_patches} patches of \
         crm_diff of which it refuses {refused} itself, {} differ",
        mismatches.len()
    );
    assert!(
        unaddressable * 10 < rounds && crm_diff_patches * 2 > rounds,
        "most pairs have patches"
    );
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

/// A patch path cannot distinguish siblings with the same name and id.
fn has_ambiguous_siblings(doc: &Document) -> bool {
    std::iter::once(doc.root()).chain(doc.root().descendants()).any(|parent| {
        let mut seen = std::collections::HashSet::new();
        parent.children().any(|child| !seen.insert((child.name(), child.id())))
    })
}

/// Copies both CIBs and the patch to the directory named by `CIB_ORACLE_KEEP`, if that variable is
/// set.
fn save_failure_files(tools: &ToolWorkspace, round: u64, patch_name: &str) {
    let Some(dir) = std::env::var_os("CIB_ORACLE_KEEP") else {
        return;
    };
    for name in ["old.xml", "new.xml", &format!("{patch_name}.xml")] {
        let to = Path::new(&dir).join(format!("{round}-{patch_name}-{name}"));
        std::fs::copy(tools.dir.path().join(name), to).expect("save failing input");
    }
}
