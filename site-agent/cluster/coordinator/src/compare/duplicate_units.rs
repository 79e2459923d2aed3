//! Refuses a second primitive for a unit or init script. Only names count here, because all nodes
//! must reach the same verdict, whatever is installed on them.

use tierce_cib::agents::InstalledAgents;
use tierce_cib::duplicates::find_new_duplicates;
use tierce_cib::xml::Document;

use super::Consequence;

pub(super) fn find_newly_duplicated_units(live: &Document, new: &Document) -> Vec<Consequence> {
    find_new_duplicates(live, new, &InstalledAgents::default())
        .into_iter()
        .map(|problem| Consequence::Unsupported { message: problem.message, remedy: problem.hint })
        .collect()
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
