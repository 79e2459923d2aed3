//! Builds the patches that tests push to a site.

use tierce_cib::xml::Document;

pub fn patch_replacing_text(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "{text}");
    let old = Document::parse(text.to_owned()).unwrap();
    let mut new = Document::parse(text.replace(from, to)).unwrap();
    let version = tierce_cib::version::Version::from_element(old.root()).unwrap();
    version.bumped(tierce_cib::version::ChangeScope::Configuration).write_to(&mut new);
    tierce_cib::patch::diff(&old, &new).unwrap().to_xml()
}

/// `edit` receives the CIB's text up to the status section.
pub fn patch_editing_config(text: &str, edit: impl FnOnce(String) -> String) -> String {
    let (configuration, status) = text.split_once("<status").unwrap();
    let old = Document::parse(text.to_owned()).unwrap();
    let mut new = Document::parse(edit(configuration.to_owned()) + "<status" + status).unwrap();
    let version = tierce_cib::version::Version::from_element(old.root()).unwrap();
    version.bumped(tierce_cib::version::ChangeScope::Configuration).write_to(&mut new);
    tierce_cib::patch::diff(&old, &new).unwrap().to_xml()
}

pub fn patch_adding_resource(text: &str, rsc: &str) -> String {
    let old = Document::parse(text.to_owned()).unwrap();
    let mut new = old.clone();
    let resources =
        new.root().child("configuration").unwrap().child("resources").unwrap().node_id();
    let primitive = new.append_element(resources, "primitive");
    for (key, value) in
        [("id", rsc), ("class", "ocf"), ("provider", "pacemaker"), ("type", "Dummy")]
    {
        new.set_attr(primitive, key, value);
    }
    let version = tierce_cib::version::Version::from_element(old.root()).unwrap();
    version.bumped(tierce_cib::version::ChangeScope::Configuration).write_to(&mut new);
    tierce_cib::patch::diff(&old, &new).unwrap().to_xml()
}
