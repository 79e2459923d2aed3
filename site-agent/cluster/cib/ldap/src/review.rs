//! Compares a CIB from an LDAP directory with the site's current CIB before an import.

use std::collections::BTreeSet;

use tierce_cib::canonical;
use tierce_cib::version::Version;
use tierce_cib::xml::{Document, Element};

/// A reason to ask the operator for confirmation before a CIB is imported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportObjection {
    /// The stored CIB is older than the site's, for example because the directory was restored from
    /// a backup or missed an export.
    #[error("the directory has version {stored}, which is older than {current}")]
    OlderVersion { stored: Version, current: Version },
    /// A node, a fence device, or more than a fifth of the resources would be removed.
    #[error("the directory lacks these {0}: {1}")]
    MissingObjects(&'static str, String),
}

/// Ignores `num_updates`, which counts status changes.
pub fn is_config_version_older(candidate: Version, other: Version) -> bool {
    (candidate.admin_epoch, candidate.epoch) < (other.admin_epoch, other.epoch)
}

/// A CIB without a valid version gets 0.0.0, the oldest possible version.
pub fn cib_version(doc: &Document) -> Version {
    Version::from_element(doc.root()).unwrap_or_default()
}

/// Empties the `status` section, resets `num_updates` to 0, and removes the root attributes that
/// change at run time.
pub fn without_status(mut doc: Document) -> Document {
    let root = doc.root().node_id();
    while let Some(status) = doc.root().child("status").map(Element::node_id) {
        doc.remove(status);
    }
    doc.append_element(root, "status");
    doc.set_attr(root, "num_updates", "0");
    for name in ["dc-uuid", "have-quorum", "cib-last-written"] {
        doc.remove_attr(root, name);
    }
    doc
}

type ObjectNameExtractor = fn(Element<'_>) -> Option<&str>;

fn collect_object_names(doc: &Document, select_name: ObjectNameExtractor) -> BTreeSet<&str> {
    let elements = doc.root().children_named("configuration").flat_map(Element::descendants);
    elements.filter_map(select_name).collect()
}

pub fn find_import_objections(stored: &Document, current: &Document) -> Vec<ImportObjection> {
    let config_text = |doc: &Document| doc.root().child("configuration").map(canonical::serialize);
    let mut objections = Vec::new();
    // An older version with the same configuration is fine, because importing a CIB raises the
    // site's version above that of the stored copy.
    if is_config_version_older(cib_version(stored), cib_version(current))
        && config_text(stored) != config_text(current)
    {
        objections.push(ImportObjection::OlderVersion {
            stored: cib_version(stored),
            current: cib_version(current),
        });
    }
    let kinds: [(_, usize, ObjectNameExtractor); 3] = [
        ("nodes", 0, |e| e.attr("uname").filter(|_| e.name() == "node")),
        ("fence devices", 0, |e| e.id().filter(|_| e.attr("class") == Some("stonith"))),
        ("resources", 20, |e| e.id().filter(|_| e.name() == "primitive")),
    ];
    for (kind, max_removed_percent, select_name) in kinds {
        let before = collect_object_names(current, select_name);
        let removed: Vec<&str> =
            before.difference(&collect_object_names(stored, select_name)).copied().collect();
        if removed.len() * 100 > before.len() * max_removed_percent {
            objections.push(ImportObjection::MissingObjects(kind, removed.join(", ")));
        }
    }
    objections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_objects_if_node_fence_device_or_over_fifth_of_resources_is_lost() {
        let text = "<cib><configuration><node uname='n'/><primitive id='f' class='stonith'/>\
            <primitive id='a'/><primitive id='b'/><primitive id='c'/><primitive id='d'/>\
            </configuration></cib>";
        let without = |part| {
            let stored = Document::parse(text.replace(part, "")).unwrap();
            find_import_objections(&stored, &Document::parse(text).unwrap())
        };
        let lacks = |kind, names: &str| [ImportObjection::MissingObjects(kind, names.to_owned())];
        assert_eq!(without("<primitive id='a'/>"), []);
        assert_eq!(without("<primitive id='a'/><primitive id='b'/>"), lacks("resources", "a, b"));
        assert_eq!(without("<node uname='n'/>"), lacks("nodes", "n"));
        assert_eq!(without("<primitive id='f' class='stonith'/>"), lacks("fence devices", "f"));
    }
}
