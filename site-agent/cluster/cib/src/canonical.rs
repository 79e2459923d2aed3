//! The canonical form of a document, and the digests that are computed from it.
//!
//! The canonical form has no line breaks, indentation or character data. It keeps comments and the
//! order of attributes. Pacemaker has two digests of a CIB:
//!
//! - The on-disk digest covers this text, preceded by a space and followed by a line break.
//! - The patch digest covers the text alone, without the attributes that record the last writer.
//!
//! The digest of an operation's parameters is computed like the on-disk digest, but with sorted
//! attributes.

use crate::xml::{Element, Node};
use md5::{Digest, Md5};
use std::fmt::Write;

/// These record the author and time of a write, and are excluded from the patch digest.
const LAST_WRITER_ATTRS: &[&str] =
    &["cib-last-written", "update-origin", "update-client", "update-user", "crm-debug-origin"];

/// Writes the element and its descendants in canonical form.
pub fn serialize(element: Element<'_>) -> String {
    let mut out = String::new();
    write_element(&mut out, element, &|_| true);
    out
}

/// The digest that is stored next to a CIB file (`cibadmin --md5-sum`).
pub fn on_disk_digest(root: Element<'_>) -> String {
    md5_hex(&format!(" {}\n", serialize(root)))
}

/// The digest that a patch carries to verify its result (`cibadmin --md5-sum-versioned`).
pub fn patch_digest(root: Element<'_>) -> String {
    let mut out = String::new();
    write_element(&mut out, root, &|name| !LAST_WRITER_ATTRS.contains(&name));
    md5_hex(&out)
}

/// Computes an `op-digest`. Pass only the parameters that the agent receives.
pub fn parameters_digest<'p>(parameters: impl IntoIterator<Item = (&'p str, &'p str)>) -> String {
    let mut sorted: Vec<(&str, &str)> = parameters.into_iter().collect();
    sorted.sort_unstable();
    let mut out = String::from(" <parameters");
    for (name, value) in sorted {
        write_attribute(&mut out, name, value);
    }
    out.push_str("/>\n");
    md5_hex(&out)
}

fn md5_hex(text: &str) -> String {
    let mut hex = String::with_capacity(32);
    for byte in Md5::digest(text.as_bytes()) {
        // Writing to a String can not fail.
        let _ = write!(hex, "{byte:02x}");
    }
    hex
}

enum SerializeStep<'a> {
    Node(Node<'a>),
    CloseTag(Element<'a>),
}

fn write_element(out: &mut String, element: Element<'_>, keep_attr: &dyn Fn(&str) -> bool) {
    let mut steps = vec![SerializeStep::Node(Node::Element(element))];
    while let Some(step) = steps.pop() {
        match step {
            SerializeStep::CloseTag(element) => {
                out.push_str("</");
                out.push_str(element.name());
                out.push('>');
            }
            SerializeStep::Node(Node::Comment(_, text)) => {
                out.push_str("<!--");
                out.push_str(text);
                out.push_str("-->");
            }
            SerializeStep::Node(Node::Element(element)) => {
                out.push('<');
                out.push_str(element.name());
                for (name, value) in element.attrs().filter(|(name, _)| keep_attr(name)) {
                    write_attribute(out, name, value);
                }
                let first = steps.len();
                steps.extend(element.child_nodes().map(SerializeStep::Node));
                if steps.len() == first {
                    out.push_str("/>");
                } else {
                    out.push('>');
                    steps.push(SerializeStep::CloseTag(element));
                    steps[first..].reverse();
                }
            }
        }
    }
}

/// Escapes line breaks with a backslash, as Pacemaker does in digest input.
fn write_attribute(out: &mut String, name: &str, value: &str) {
    out.push(' ');
    out.push_str(name);
    out.push_str("=\"");
    for c in value.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&apos;"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            c => out.push(c),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::Document;

    #[test]
    fn digests_match_known_values() {
        assert_eq!(parameters_digest([]), "f2317cad3d54cec5d7d7aa7d0bf35cf8");
        let timeout = [("CRM_meta_timeout", "20000")];
        assert_eq!(parameters_digest(timeout), "4811cef7f7f94e3a35a70be7916cb2fd");
        let text =
            "<cib epoch=\"1\" admin_epoch=\"0\" num_updates=\"2\" validate-with=\"pacemaker-3.9\">
            <configuration><crm_config/><nodes/><resources/><constraints/></configuration>
            <status/></cib>";
        let doc = Document::parse(text).unwrap();
        assert_eq!(on_disk_digest(doc.root()), "b452964e562120930c10c02bc343b3ff");
    }

    #[test]
    fn patch_digest_ignores_write_metadata() {
        let with_metadata =
            Document::parse("<cib a='1' update-user='x'><!--c--><b crm-debug-origin='y'/></cib>");
        let plain = Document::parse("<cib a='1'><!--c--><b/></cib>");
        let (with_metadata, plain) = (with_metadata.unwrap(), plain.unwrap());
        assert_eq!(patch_digest(with_metadata.root()), patch_digest(plain.root()));
        assert_ne!(on_disk_digest(with_metadata.root()), on_disk_digest(plain.root()));
        assert_eq!(serialize(plain.root()), "<cib a=\"1\"><!--c--><b/></cib>");
    }
}
