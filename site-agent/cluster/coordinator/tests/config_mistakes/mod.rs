//! Pushes random configuration mistakes to a running site, and then corrects them.
//!
//! Half of the pushes are forced. No machine may be fenced, no resource may run twice, and after
//! the correction the same resources must run as before.

use tierce_cib::verify::verify;
use tierce_cib::xml::{Document, Element, NodeId};
use tierce_coordinator::Input;
use tierce_tests::random::Random;

use super::sim::{SimSite, cib_xml};

/// Builds a site of three to five nodes. `r1` and `r2` need the granted ticket `t`, `r3` needs the
/// ungranted ticket `u`, and the other resources need no ticket.
fn settled_site_of_random_size(random: &mut Random) -> SimSite {
    let ticket =
        |n, t| format!(r#"<rsc_ticket id="c{n}" rsc="r{n}" ticket="{t}" loss-policy="stop"/>"#);
    let colocation = r#"<rsc_colocation id="c4" rsc="r5" with-rsc="r4" score="INFINITY"/>"#;
    let ordering = r#"<rsc_order id="c5" first="r4" then="r5"/>"#;
    let constraints =
        [ticket(1, "t"), ticket(2, "t"), ticket(3, "u")].concat() + colocation + ordering;
    let constraints = format!("<constraints>{constraints}</constraints>");
    let nodes = 3 + random.index(3);
    let mut site =
        SimSite::with_cib(nodes, &cib_xml(nodes, 6).replace("<constraints/>", &constraints));
    site.run_until_settled(20_000);
    site.set_ticket_granted("t", true);
    site.run_until_settled(20_000);
    site
}

fn parse_cib(text: &str) -> Option<Document> {
    Document::parse(text.to_owned()).ok()
}

/// Returns the elements into which a mistake may be injected: all of the configuration except its
/// section containers, such as `<resources>`.
fn editable_elements(doc: &Document) -> Vec<NodeId> {
    let configuration = doc.root().child("configuration").unwrap();
    let sections = ["crm_config", "nodes", "resources", "constraints"];
    let candidates = configuration.descendants().filter(|e| !sections.contains(&e.name()));
    candidates.map(Element::node_id).collect()
}

fn swap_quoted_values(text: &str, first: &str, second: &str) -> String {
    let (first, second) = (format!("\"{first}\""), format!("\"{second}\""));
    text.replace(&first, "\"\u{1}\"").replace(&second, &first).replace("\"\u{1}\"", &second)
}

/// Returns a description of the mistake and the faulty configuration, or `None` if the result is
/// not a valid CIB.
fn inject_mistake(random: &mut Random, original: &str) -> Option<(String, Document)> {
    let mut doc = parse_cib(original)?;
    let elements = editable_elements(&doc);
    let element = elements[random.index(elements.len())];
    let description = format!("{:?}", doc.element(element));
    let (summary, doc) = match random.index(8) {
        0 => {
            let foreign = original.replace(r#"uname="n"#, r#"uname="x"#);
            ("the file of another site".to_owned(), parse_cib(&foreign)?)
        }
        1 => {
            // Imitate the file of a site that has the same node names but different resources.
            let foreign = original.replace(r#""r"#, r#""s"#);
            ("the file of a site with the same names".to_owned(), parse_cib(&foreign)?)
        }
        2 => {
            doc.remove(element);
            (format!("lost: {description}"), doc)
        }
        3 => {
            let constraints = doc.root().descendants().find(|e| e.name() == "constraints")?;
            let candidates: Vec<Element<'_>> = constraints.children().collect();
            let removed = candidates[random.index(candidates.len())];
            let (description, removed) = (format!("{removed:?}"), removed.node_id());
            doc.remove(removed);
            (format!("lost: {description}"), doc)
        }
        4 => {
            let kind = ["n", "r", "c"][random.index(3)];
            let pair = [1, 2].map(|n| format!("{kind}{}", n + random.index(2)));
            let text = swap_quoted_values(original, &pair[0], &pair[1]);
            (format!("swapped: {pair:?}"), parse_cib(&text)?)
        }
        5 => {
            let pair = [1 + random.index(3), 1 + random.index(3)].map(|n| n.to_string());
            (
                format!("swapped: {pair:?}"),
                parse_cib(&swap_quoted_values(original, &pair[0], &pair[1]))?,
            )
        }
        _ => {
            let attributes: Vec<(String, String)> =
                doc.element(element).attrs().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
            let (name, value) = &attributes[random.index(attributes.len())];
            let mut mistyped: Vec<char> = value.chars().collect();
            let index = random.index(mistyped.len() + 1);
            match mistyped.get_mut(index) {
                Some(letter) if random.index(2) == 0 => *letter = 'e',
                Some(_) => drop(mistyped.remove(index)),
                None => mistyped.push('2'),
            }
            let mistyped: String = mistyped.into_iter().collect();
            doc.set_attr(element, name, &mistyped);
            (format!("typed: {name}={mistyped:?} in {description}"), doc)
        }
    };
    // An invalid configuration would be rejected before it reaches the site.
    verify(&doc).is_ok_and(|report| report.is_valid()).then_some((summary, doc))
}

fn push_and_correct_random_mistakes(seed: u64) {
    let mut random = Random::new(seed);
    let mut site = settled_site_of_random_size(&mut random);
    let running = |site: &SimSite| -> Vec<bool> {
        (1..=6).map(|n| site.resource_host(&format!("r{n}")).is_some()).collect()
    };
    let original = site.cib_text(0).split_once("<status").unwrap().0.to_owned() + "</cib>";
    let (before, log_start) = (running(&site), site.log.len());
    assert_eq!(before, [true, true, false, true, true, true]);
    let (mut number, mut mistakes) = (1, 0);
    while mistakes < 3 {
        let Some((description, faulty)) = inject_mistake(&mut random, &original) else { continue };
        mistakes += 1;
        let (machine, force) = (random.index(3), random.index(2) == 0);
        site.log.push(format!("by n{}, force {force}: {description}", machine + 1));
        site.send_node_input(
            machine,
            Input::Push { request_id: number, cib: Box::new(faulty), force },
        );
        site.run_for(random.below(1_500));
        if random.index(2) == 0 {
            site.jump_node_clocks(random.below(90_000));
        }
        let lines = &site.log[log_start..];
        assert!(force || site.resource_host("r3").is_none(), "r3 has no ticket here: {lines:#?}");
        let new = Box::new(parse_cib(&original).unwrap());
        site.send_node_input(
            random.index(3),
            Input::Push { request_id: number + 1, cib: new, force: true },
        );
        site.run_until_settled(20_000);
        site.jump_node_clocks(60_000);
        site.run_until_settled(20_000);
        let lines = &site.log[log_start..];
        assert_eq!(site.responses_by_request_id.get(&(number + 1)), Some(&Ok(())), "{lines:#?}");
        assert_eq!(site.fencing_log_lines_since(log_start), [""; 0], "{lines:#?}");
        assert_eq!(running(&site), before, "{lines:#?}");
        number += 2;
    }
}

/// Set `TIERCE_MISTAKES=1..10000` to run more seeds.
#[test]
fn site_recovers_after_random_config_mistakes_are_corrected() {
    let range = std::env::var("TIERCE_MISTAKES").unwrap_or_else(|_| "1..200".to_owned());
    let (from, to) = range.split_once("..").expect("TIERCE_MISTAKES is A..B");
    for seed in from.parse::<u64>().unwrap()..to.parse().unwrap() {
        if let Err(panic) = std::panic::catch_unwind(|| push_and_correct_random_mistakes(seed)) {
            eprintln!(
                "to reproduce: TIERCE_MISTAKES={seed}..{} cargo test -p tierce-coordinator",
                seed + 1
            );
            std::panic::resume_unwind(panic);
        }
    }
}
