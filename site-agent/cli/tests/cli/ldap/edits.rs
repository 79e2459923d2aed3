//! Tests that an import from LDAP never accepts an incomplete or rolled-back export. To test many
//! random edits quickly, each LDAP call changes the CIBs of many sites at once.

use std::collections::BTreeMap;

use tierce_cib::xml::Document;
use tierce_ldap::SiteTree;
use tierce_ldap::review::find_import_objections;
use tierce_tests::random::Random;
use tierce_tests::skip::has_programs;

use super::{Slapd, cib_xml, env_number_or, resource_xml};

const SITE_COUNT: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EditFault {
    /// The writer stops before its commit, and slapd is killed.
    Torn,
    /// The LDIF records arrive in random order, and at least one that the new version needs is
    /// missing.
    Reordered,
    /// The records are in a transaction that is aborted.
    Aborted,
    /// The edit is complete, and then some entries are rolled back.
    PartlyUndone,
    /// The site already runs the edited CIB when the LDAP database is restored from an older
    /// backup.
    Restored,
}

fn shuffled(rng: &mut Random, mut records: Vec<String>) -> Vec<String> {
    for n in 1..records.len() {
        records.swap(n, rng.index(n + 1));
    }
    records
}

/// Returns a CIB with six resources in random order: five with a random parameter value, and one
/// whose id is unique to `epoch`.
fn random_cib(rng: &mut Random, epoch: usize) -> Document {
    let random_resource = |n| resource_xml(&format!("r{n}"), "state", &rng.index(2).to_string());
    let mut resources: Vec<String> = (0..5).map(random_resource).collect();
    resources.push(resource_xml(&format!("new{epoch}"), "state", "1"));
    Document::parse(cib_xml(epoch, &shuffled(rng, resources).concat())).unwrap()
}

fn site_dn(site: usize) -> String {
    format!("cn={site},o=test")
}

fn read_site_trees(slapd: &Slapd) -> Vec<Option<SiteTree>> {
    let mut texts = vec![String::new(); SITE_COUNT];
    for entry in slapd.dump_ldif().split_inclusive("\n\n") {
        if let Some((_, name)) = entry.lines().next().unwrap().split_once("cn=") {
            texts[name.trim_end_matches(",o=test").parse::<usize>().unwrap()] += entry;
        }
    }
    texts.iter().map(|text| SiteTree::from_ldif(text).ok()).collect()
}

/// Exports the documents on top of whatever is stored, and checks that each is then readable.
fn export_and_verify(slapd: &Slapd, stored: &[Option<SiteTree>], docs: &[Document]) {
    let records = |n: usize| {
        SiteTree::from_cib(&docs[n]).changes_from(stored[n].as_ref(), &site_dn(n)).into_records()
    };
    assert!(slapd.apply_ldif(&[], &(0..SITE_COUNT).flat_map(records).collect::<String>()));
    for (tree, doc) in read_site_trees(slapd).into_iter().zip(docs) {
        assert_eq!(tree.unwrap().to_cib().unwrap().to_xml(), doc.to_xml());
    }
}

fn faulty_ldif(
    fault: EditFault,
    rng: &mut Random,
    old: &SiteTree,
    new: &SiteTree,
    dn: &str,
) -> String {
    let changes = new.changes_from(Some(old), dn);
    let needed = changes.prepare_records.len() + 1;
    let mut records = changes.into_records();
    match fault {
        EditFault::Torn => records.truncate(rng.index(needed)),
        EditFault::Reordered => {
            let late = records[rng.index(needed)].clone();
            records = shuffled(rng, records).into_iter().take_while(|r| *r != late).collect();
        }
        EditFault::PartlyUndone => {
            let undo = old.changes_from(Some(new), dn);
            let certain = undo.prepare_records.len() + rng.index(undo.cleanup_records.len() + 1);
            let undo = undo.into_records().into_iter().enumerate();
            records.extend(undo.filter(|(n, _)| *n == certain || rng.index(2) == 0).map(|r| r.1));
        }
        EditFault::Aborted | EditFault::Restored => {}
    }
    records.concat()
}

#[test]
fn import_never_accepts_torn_reordered_or_rolled_back_edit() {
    use EditFault::{Aborted, PartlyUndone, Reordered, Restored, Torn};
    if !has_programs(&Slapd::REQUIRED_PROGRAMS) {
        return;
    }
    let (mut slapd, mut rng) = (Slapd::new(), Random::new(env_number_or("TIERCE_SEED", 1) as u64));
    let mut old: Vec<Document> = (0..SITE_COUNT).map(|_| random_cib(&mut rng, 1)).collect();
    export_and_verify(&slapd, &read_site_trees(&slapd), &old);
    let mut tally = BTreeMap::new();
    for round in 0..env_number_or("TIERCE_EDITS", 500).div_ceil(SITE_COUNT) {
        let fault = [Torn, Reordered, Aborted, PartlyUndone, Restored][round % 5];
        let new: Vec<Document> = (0..SITE_COUNT).map(|_| random_cib(&mut rng, round + 2)).collect();
        let edit = |n| {
            faulty_ldif(
                fault,
                &mut rng,
                &SiteTree::from_cib(&old[n]),
                &SiteTree::from_cib(&new[n]),
                &site_dn(n),
            )
        };
        let ldif: String = (0..SITE_COUNT).map(edit).collect();
        if fault == Restored {
            slapd.run_shell("cp data.mdb backup");
        }
        if fault == Aborted {
            slapd.send_aborted_transaction(&ldif);
        } else {
            assert!(slapd.apply_ldif(&[], &ldif));
        }
        if matches!(fault, Torn | Aborted | Restored) {
            slapd.kill();
            slapd.run_shell("[ ! -e backup ] || mv backup data.mdb");
            slapd.start();
        }
        let running = if matches!(fault, PartlyUndone | Restored) { &new } else { &old };
        let stored = read_site_trees(&slapd);
        for (site, (tree, running)) in stored.iter().zip(running).enumerate() {
            let (code, outcome) = match tree.as_ref().unwrap().to_cib() {
                Err(_) => (78, "refused as incomplete"),
                Ok(doc) if !find_import_objections(&doc, running).is_empty() => {
                    (107, "refused as older")
                }
                Ok(doc) => {
                    assert_eq!(doc.to_xml(), running.to_xml(), "{fault:?} in round {round}");
                    (0, "unchanged")
                }
            };
            let allowed: &[i32] = match fault {
                Torn | Aborted => &[0],
                Reordered => &[0, 78],
                PartlyUndone => &[78, 107],
                Restored => &[107],
            };
            assert!(allowed.contains(&code), "{fault:?} in round {round}: {outcome}");
            if site == 0 {
                let run = slapd.import_cib(&[&slapd.write_file("running", &running.to_xml())]);
                assert_eq!(run.as_ref().map_or_else(|run| run.exit_code, |_| 0), code, "{run:?}");
            }
            *tally.entry((fault, outcome)).or_insert(0) += 1;
        }
        export_and_verify(&slapd, &stored, &new);
        old = new;
    }
    eprintln!("{tally:?}");
}
