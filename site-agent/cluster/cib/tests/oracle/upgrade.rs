//! Compares schema upgrades with `cibadmin --upgrade`.

use super::mutator::{XmlNamePool, apply_random_mutation};
use std::path::Path;
use std::process::Command;
use tierce_cib::canonical;
use tierce_cib::schema::{self, SchemaVersion};
use tierce_cib::xml::Document;
use tierce_tests::random::Random;
use tierce_tests::skip::has_programs;

/// Returns `None` if `cibadmin` rejects the document.
fn upgrade_with_cibadmin(doc: &Document, file: &Path) -> Option<Document> {
    std::fs::write(file, doc.to_xml()).expect("write file");
    let output = Command::new("cibadmin")
        .args(["--upgrade", "--force"])
        .env("CIB_file", file)
        .output()
        .expect("cibadmin runs");
    let read = || std::fs::read_to_string(file).expect("fixture item exists");
    output.status.success().then(|| Document::parse(read()).expect("well-formed XML"))
}

fn canonical_configuration(doc: &Document) -> Option<String> {
    doc.root().child("configuration").map(canonical::serialize)
}

#[test]
#[ignore = "slow"]
fn upgrade_of_mutated_documents_matches_cibadmin() {
    if !has_programs(&["cibadmin"]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = dir.path().join("cib.xml");
    let documents = super::seed_documents();
    if documents.len() == 1 {
        // Skip the test, because the scheduler cases are missing. `seed_documents` has already
        // reported the skip.
        return;
    }
    let rich = Document::parse(documents[0].1.clone()).expect("fixture parses");
    let names = XmlNamePool::from_document(&rich);
    let (mut compared, mut mismatches) = (0, Vec::new());
    for round in 0..super::env_u64_or("CIB_ORACLE_ROUNDS", 60) {
        let mut doc = Document::parse(random.choose(&documents).expect("not empty").1.clone())
            .expect("a document");
        let root = doc.root().node_id();
        doc.set_attr(root, "validate-with", "pacemaker-2.10");
        doc.set_attr(root, "crm_feature_set", "3.16.1");
        for _ in 0..random.index(3) {
            apply_random_mutation(&mut doc, &mut random, &names, false);
        }
        let Ok(ours) = schema::upgrade_ignoring_warnings(&doc) else {
            continue;
        };
        // Skip a document that `cibadmin` 2.1.5 refuses. It does so if the document violates schema
        // 2.10, and for some status sections.
        let Some(theirs) = upgrade_with_cibadmin(&doc, &file) else { continue };
        compared += 1;
        if canonical_configuration(&ours) != canonical_configuration(&theirs) {
            mismatches.push(format!(
                "{round}: {:?} {:?}",
                canonical_configuration(&ours),
                canonical_configuration(&theirs)
            ));
        }
    }
    eprintln!("{compared} upgraded by both, {} differ", mismatches.len());
    assert!(compared > 5, "some are upgraded");
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

/// Generates configurations with the deprecated names that long-lived clusters accumulate.
struct LegacyCibGenerator {
    random: Random,
    last_id: usize,
}

impl LegacyCibGenerator {
    fn next_id(&mut self) -> String {
        self.last_id += 1;
        format!("i{}", self.last_id)
    }

    fn repeat_random_times(
        &mut self,
        max: usize,
        mut generate: impl FnMut(&mut Self) -> String,
    ) -> String {
        (0..self.random.index(max + 1)).map(|_| generate(self)).collect()
    }

    fn random_nvpairs(&mut self, names: &[(&str, &[&str])]) -> String {
        let mut unused: Vec<usize> = (0..names.len()).collect();
        self.repeat_random_times(4, |generator| {
            if unused.is_empty() {
                return String::new();
            }
            let (name, values) = names[unused.remove(generator.random.index(unused.len()))];
            let (id, value) = (generator.next_id(), generator.random.pick(values));
            format!("<nvpair id='{id}' name='{name}' value='{value}'/>")
        })
    }

    fn random_attribute_set(&mut self, element: &str, names: &[(&str, &[&str])]) -> String {
        format!("<{element} id='{}'>{}</{element}>", self.next_id(), self.random_nvpairs(names))
    }

    fn random_operation(&mut self, name: &str) -> String {
        const OPERATION_ATTRIBUTE_CHOICES: &[(&str, &[&str])] = &[
            ("timeout", &["7s"]),
            ("requires", &["quorum", "nothing"]),
            ("role", &["Started"]),
            ("on-fail", &["block"]),
            ("depth", &["10"]),
            ("enabled", &["true"]),
        ];
        let requires = self.random.pick(&["", "", "requires='fencing'", "requires='nothing'"]);
        let meta = self.repeat_random_times(1, |generator| {
            generator.random_attribute_set("meta_attributes", OPERATION_ATTRIBUTE_CHOICES)
        });
        let params = self.repeat_random_times(2, |generator| {
            generator.random_attribute_set("instance_attributes", OPERATION_ATTRIBUTE_CHOICES)
        });
        let id = self.next_id();
        format!("<op id='{id}' name='{name}' interval='0' {requires}>{meta}{params}</op>")
    }

    fn random_primitive(&mut self, name: &str) -> String {
        const META_ATTRIBUTE_CHOICES: &[(&str, &[&str])] = &[
            ("resource-failure-stickiness", &["-INFINITY", "5"]),
            ("isolation", &["docker"]),
            ("isolation-host", &["x"]),
            ("target-role", &["Started"]),
            ("requires", &["fencing"]),
            ("priority", &["3"]),
        ];
        const PARAMETER_CHOICES: &[(&str, &[&str])] = &[
            ("pcmk_arg_map", &["port:uuid", "port:uuid,a:b", "x:y"]),
            ("pcmk_list_cmd", &["l"]),
            ("pcmk_off_cmd", &["o"]),
            ("state", &["/x"]),
        ];
        let meta = self.repeat_random_times(2, |generator| {
            generator.random_attribute_set("meta_attributes", META_ATTRIBUTE_CHOICES)
        });
        let params = self.repeat_random_times(1, |generator| {
            generator.random_attribute_set("instance_attributes", PARAMETER_CHOICES)
        });
        let ops: String = ["start", "promote", "stop"]
            .map(|name| self.repeat_random_times(1, |generator| generator.random_operation(name)))
            .concat();
        format!(
            "<primitive id='{name}' class='ocf' provider='p' \
             type='t'>{meta}{params}<operations>{ops}</operations></primitive>"
        )
    }

    fn random_acl_permissions(&mut self) -> String {
        self.repeat_random_times(3, |generator| {
            let (id, kind) =
                (generator.next_id(), generator.random.pick(&["read", "write", "deny"]));
            let target = generator.random.pick(&[
                "ref='a'",
                "tag='nodes'",
                "tag='nodes' attribute='uname'",
                "xpath='//x'",
                "xpath='//x' attribute='y'",
            ]);
            format!("<{kind} id='{id}' {target}/>")
        })
    }

    fn random_document(&mut self) -> Document {
        const CLUSTER_OPTION_CHOICES: &[(&str, &[&str])] = &[
            ("default-resource-stickiness", &["100"]),
            ("default_action_timeout", &["60s"]),
            ("default-resource-failure-stickiness", &["-INFINITY", "-1"]),
            ("is-managed-default", &["false"]),
            ("no_quorum_policy", &["ignore"]),
            ("stonith-enabled", &["false"]),
            ("expected-quorum-votes", &["2"]),
            ("cluster-infrastructure", &["openais", "corosync"]),
            ("transition_idle_timeout", &["60s"]),
            ("notification-agent", &["/x"]),
        ];
        let options = self.repeat_random_times(2, |generator| {
            generator.random_attribute_set("cluster_property_set", CLUSTER_OPTION_CHOICES)
        });
        let (a, b) = (self.random_primitive("a"), self.random_primitive("b"));
        let defaults = ["rsc_defaults", "op_defaults"].map(|section| {
            self.repeat_random_times(1, |generator| {
                const DEFAULTS_SECTION_CHOICES: &[(&str, &[&str])] =
                    &[("resource-stickiness", &["7"]), ("timeout", &["9s"]), ("priority", &["1"])];
                let sets = generator.repeat_random_times(2, |generator| {
                    generator.random_attribute_set("meta_attributes", DEFAULTS_SECTION_CHOICES)
                });
                format!("<{section}>{sets}</{section}>")
            })
        });
        let kind = self.random.pick(&["normal", "normal", "member"]);
        let (schema, acls) = if self.random.index(2) == 0 {
            let (user, role) = (self.random_acl_permissions(), self.random_acl_permissions());
            let role = if role.is_empty() { "<read id='r' xpath='/cib'/>" } else { &role };
            let acls = format!(
                "<acls><acl_user id='u'>{user}</acl_user><acl_user id='v'><role_ref \
                 id='w'/></acl_user><acl_role id='w'>{role}</acl_role></acls>"
            );
            ("pacemaker-1.3", acls)
        } else {
            ("pacemaker-2.10", String::new())
        };
        let text = format!(
            "<cib validate-with='{schema}' crm_feature_set='3.0.5' admin_epoch='0' epoch='1' \
             num_updates='0'>
<configuration><crm_config>{options}</crm_config><nodes><node id='1' uname='n' \
             type='{kind}'/></nodes>
<resources>{a}{b}</resources><constraints/>{}{acls}</configuration><status/></cib>",
            defaults.concat()
        );
        Document::parse(text).expect("well-formed XML")
    }
}

#[test]
fn upgrade_of_deprecated_settings_matches_cibadmin() {
    if !has_programs(&["cibadmin"]) {
        return;
    }
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = dir.path().join("cib.xml");
    let mut generator = LegacyCibGenerator {
        random: Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1)),
        last_id: 0,
    };
    let (mut compared, mut mismatches) = (0, Vec::new());
    let rounds = super::env_u64_or("CIB_ORACLE_ROUNDS", 8);
    for _ in 0..rounds {
        generator.last_id = 0;
        let doc = generator.random_document();
        let (ours, theirs) =
            (schema::upgrade_ignoring_warnings(&doc), upgrade_with_cibadmin(&doc, &file));
        let Some(theirs) = theirs else { continue };
        compared += 1;
        let ours = ours.unwrap_or_else(|problems| panic!("{problems:#?}\n{}", doc.to_xml()));
        assert!(SchemaVersion::from_document(&ours).is_ok());
        if canonical_configuration(&ours) != canonical_configuration(&theirs) {
            let [ours, theirs] = [canonical_configuration(&ours), canonical_configuration(&theirs)]
                .map(Option::unwrap_or_default);
            mismatches.push(format!("{}\nours   {ours}\ntheirs {theirs}\n", doc.to_xml()));
        }
    }
    eprintln!("{compared} of {rounds} upgraded by both, {} differ", mismatches.len());
    assert!(compared * 2 > rounds, "most are upgraded");
    assert!(mismatches.is_empty(), "{}", mismatches.into_iter().take(3).collect::<String>());
}
