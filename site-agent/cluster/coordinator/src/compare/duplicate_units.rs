//! Finds units and init scripts that several primitives manage. The scheduler places each primitive
//! by itself, so such a service would run on two nodes, and one's stop would end the other.

use std::collections::BTreeMap;

use tierce_cib::ids::IdIndex;
use tierce_cib::views::resources::Resource;
use tierce_cib::xml::{Document, Element};

use super::Consequence;

/// Compares counts instead of ids, so that existing duplicates can be renamed and removed.
pub(super) fn find_newly_duplicated_units(live: &Document, new: &Document) -> Vec<Consequence> {
    let before = primitives_by_unit(live);
    primitives_by_unit(new)
        .into_iter()
        .filter(|(unit, ids)| ids.len() > before.get(unit).map_or(1, Vec::len))
        .map(|(unit, ids)| Consequence::Unsupported {
            message: format!(
                "{} manage the same service {unit}, so it could run on several nodes at once",
                ids.join(" and ")
            ),
            remedy: "keep one resource for it; use a clone to run it on several nodes".to_owned(),
        })
        .collect()
}

fn primitives_by_unit(doc: &Document) -> BTreeMap<String, Vec<&str>> {
    let ids = IdIndex::new(doc);
    let mut primitives: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let elements = doc.root().children_named("configuration").flat_map(Element::descendants);
    for element in elements.filter(|e| e.name() == "primitive") {
        let agent = Resource::from_element(element, &ids).and_then(|r| r.full_agent_name());
        let name = match agent.as_deref().and_then(|agent| agent.split_once(':')) {
            Some(("systemd", name)) => name,
            // systemd drops this suffix when it generates a script's unit.
            Some(("lsb" | "service", name)) => name.strip_suffix(".sh").unwrap_or(name),
            _ => continue,
        };
        let unit = name.strip_suffix(".service").unwrap_or(name);
        primitives.entry(unit.to_owned()).or_default().extend(element.id());
    }
    primitives
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::find_newly_unsupported;

    fn is_refused(live: &[&str], new: &[&str]) -> bool {
        let [live, new] = [live, new].map(|primitives| {
            Document::parse(format!(
                "<cib><configuration><resources><template id='t' class='systemd' type='web'/>\
                 <primitive {}/></resources></configuration></cib>",
                primitives.join("/><primitive ")
            ))
            .unwrap()
        });
        find_newly_unsupported(&live, &new).any(|c| c.blocks_forced_push() && c.blocks_patch())
    }

    #[test]
    fn only_an_added_primitive_for_the_same_unit_is_refused() {
        let (first, renamed) = ("id='a' class='systemd' type='web'", "id='c' template='t'");
        for second in [
            "id='b' class='systemd' type='web.service'",
            "id='b' class='service' type='web'",
            "id='b' class='lsb' type='web.sh'",
            "id='b' template='t'",
        ] {
            assert!(is_refused(&[first], &[first, second]), "{second}");
            assert!(!is_refused(&[first], &[second]), "{second}");
            assert!(!is_refused(&[first, second], &[renamed, second]), "{second}");
            assert!(!is_refused(&[first, second, renamed], &[first, second]), "{second}");
        }
        let distinct = [
            first,
            "id='b' class='systemd' type='web@1'",
            "id='c' class='systemd' type='web@2'",
            "id='d' class='systemd' type='web.socket'",
        ];
        assert!(!is_refused(&[first], &distinct));
    }
}
