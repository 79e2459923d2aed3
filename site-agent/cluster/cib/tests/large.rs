//! Memory use and patch size for a large CIB.

use std::fmt::Write as _;
use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::xml::{Document, Element};
use tierce_cib::{canonical, patch};
use tierce_tests::memory::measure_peak_heap;

/// The status has one history entry for each resource on each node, as in a real cluster.
fn generate_cib(nodes: usize, resources: usize) -> String {
    let mut text = String::from(
        "<cib validate-with=\"pacemaker-3.9\" admin_epoch=\"0\" epoch=\"5\" num_updates=\"9\">\n\
         <configuration><crm_config/><nodes/><resources/><constraints/></configuration>\n\
         <status>\n",
    );
    for node in 0..nodes {
        let _ = writeln!(
            text,
            "<node_state id=\"{node}\" uname=\"n{node}\" in_ccm=\"true\" crmd=\"online\" \
             join=\"member\"><lrm id=\"{node}\"><lrm_resources>"
        );
        for resource in 0..resources {
            let _ = writeln!(
                text,
                "<lrm_resource id=\"r{resource}\" class=\"ocf\" provider=\"pacemaker\" \
                 type=\"Dummy\"><lrm_rsc_op id=\"r{resource}_last_0\" \
                 operation_key=\"r{resource}_monitor_0\" operation=\"monitor\" \
                 crm-debug-origin=\"do_update_resource\" crm_feature_set=\"3.16.1\" \
                 transition-key=\"{resource}:0:7:5e1f0c4e-7a4c-4a5c-8a2b-0f9f5b5c0a11\" \
                 transition-magic=\"0:7;{resource}:0:7:5e1f0c4e-7a4c-4a5c-8a2b-0f9f5b5c0a11\" \
                 call-id=\"{resource}\" rc-code=\"7\" op-status=\"0\" interval=\"0\" \
                 last-rc-change=\"1700000000\" exec-time=\"10\" queue-time=\"0\" \
                 op-digest=\"f2317cad3d54cec5d7d7aa7d0bf35cf8\"/></lrm_resource>"
            );
        }
        text.push_str("</lrm_resources></lrm></node_state>\n");
    }
    text + "</status></cib>\n"
}

#[test]
fn parse_peak_memory_is_below_2_5_times_text_size() {
    let text = generate_cib(20, 500);
    let size = text.len();
    // The text is moved into the document, so `used` does not include it.
    let (doc, used) = measure_peak_heap(|| Document::parse(text));
    let doc = doc.expect("well-formed XML");
    assert!(size > 4 << 20, "{size}");
    assert!(used < size + size / 2, "{used} bytes beside {size} of text");
    assert!(doc.tree_heap_bytes() < size, "{} for {size}", doc.tree_heap_bytes());
}

#[test]
fn single_edit_in_large_cib_yields_minimal_patch() {
    let old = Document::parse(generate_cib(8, 200)).expect("well-formed XML");
    let mut new = old.clone();
    let op = old.root().descendants().filter(|op| op.name() == "lrm_rsc_op").nth(999);
    new.set_attr(op.map(Element::node_id).expect("fixture item exists"), "rc-code", "0");
    Version::from_element(old.root())
        .expect("a version")
        .bumped(ChangeScope::Status)
        .write_to(&mut new);
    let patch = patch::diff(&old, &new).expect("a patch");
    assert_eq!(patch.root().children_named("change").count(), 2);
    let result = patch::apply(&old, &patch).expect("patch applies");
    assert_eq!(canonical::serialize(result.root()), canonical::serialize(new.root()));
    // Only the root tag and the edited tag are regenerated.
    let (before, after) = (old.to_xml(), result.to_xml());
    let differing = before.lines().zip(after.lines()).filter(|(a, b)| a != b).count();
    assert_eq!((before.lines().count(), differing), (after.lines().count(), 2));
}
