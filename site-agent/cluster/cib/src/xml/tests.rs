use super::*;

const SAMPLE_CIB: &str = "<?xml version='1.0'?>
<!-- ours -->
<cib epoch='3'  admin_epoch=\"0\">
  <configuration>
    <!-- by hand -->
    <nodes>
      <node id=\"1\" uname='a &amp; b'/>
      <node id=\"2\" uname=\"two\"   />
    </nodes>
    <resources/>
  </configuration>
</cib>
";

fn find_element<'a>(doc: &'a Document, name: &str) -> Element<'a> {
    doc.root().descendants().find(|element| element.name() == name).expect("element exists")
}

#[test]
fn unedited_document_round_trips_exactly() {
    assert_eq!(Document::parse(SAMPLE_CIB).unwrap().to_xml(), SAMPLE_CIB);
}

#[test]
fn parse_decodes_values_and_tracks_lines() {
    let doc = Document::parse(SAMPLE_CIB).unwrap();
    let node = find_element(&doc, "node");
    assert_eq!(node.attr("uname"), Some("a & b"));
    assert_eq!(node.line(), 7);
    assert_eq!(node.parent().map(Element::name), Some("nodes"));
    let with_references = Document::parse("<a b='x\ty\r\nz&#10;&#x41;'/>").unwrap();
    assert_eq!(with_references.root().attr("b"), Some("x y z\nA"));
}

#[test]
fn edits_preserve_untouched_lines() {
    let mut doc = Document::parse(SAMPLE_CIB).unwrap();
    let root = doc.root().node_id();
    doc.set_attr(root, "epoch", "4");
    let resources = find_element(&doc, "resources").node_id();
    let primitive = doc.append_element(resources, "primitive");
    doc.set_attr(primitive, "id", "a\"<b");
    doc.append_element(primitive, "operations");
    let nodes = find_element(&doc, "nodes").node_id();
    let second = doc.root().descendants().find(|e| e.id() == Some("2")).unwrap().node_id();
    doc.remove(second);
    let third = doc.append_element(nodes, "node");
    doc.set_attr(third, "id", "3");
    let expected = SAMPLE_CIB
        .replace("epoch='3'  admin", "epoch=\"4\" admin")
        .replace("\n      <node id=\"2\" uname=\"two\"   />", "\n      <node id=\"3\"/>")
        .replace(
            "<resources/>",
            "<resources>
      <primitive id=\"a&quot;&lt;b\">
        <operations/>
      </primitive>
    </resources>",
        );
    assert_eq!(doc.to_xml(), expected);
    assert_eq!(Document::parse(expected).unwrap().root().descendants().count(), 7);
}

#[test]
fn new_document_is_indented() {
    let mut doc = Document::new("cib");
    let root = doc.root().node_id();
    let status = doc.append_element(root, "status");
    doc.set_attr(status, "a", "1");
    let first = doc.append_element(status, "x");
    doc.insert_element(status, Some(first), "y");
    assert_eq!(
        doc.to_xml(),
        "<cib>\n  <status a=\"1\">\n    <y/>\n    <x/>\n  </status>\n</cib>\n"
    );
    doc.remove(status);
    assert_eq!(doc.to_xml(), "<cib/>\n");
}

#[test]
fn interleaved_attribute_edits_preserve_order() {
    let mut doc = Document::parse("<a x='1' y='2' z='3'><b q='&lt;'/></a>").unwrap();
    let (a, b) = (doc.root().node_id(), find_element(&doc, "b").node_id());
    doc.set_attr(b, "r", "1");
    doc.set_attr(a, "w", "4");
    doc.set_attr(b, "s", "2");
    assert!(doc.remove_attr(a, "y"));
    assert!(!doc.remove_attr(a, "y"));
    doc.set_attr(a, "v", "5");
    doc.set_attr(a, "w", "6");
    doc.set_attr(b, "q", "long enough");
    assert_eq!(
        doc.to_xml(),
        "<a x=\"1\" z=\"3\" w=\"6\" v=\"5\"><b q=\"long enough\" r=\"1\" s=\"2\"/></a>"
    );
}

#[test]
fn move_node_preserves_content() {
    let mut doc = Document::parse("<a>\n <b>\n  <!--x-->\n </b>\n <c/>\n</a>").unwrap();
    let (a, b, c) = (
        doc.root().node_id(),
        find_element(&doc, "b").node_id(),
        find_element(&doc, "c").node_id(),
    );
    doc.move_node(b, a, None);
    assert_eq!(doc.to_xml(), "<a>\n <c/>\n <b>\n  <!--x-->\n </b>\n</a>");
    doc.move_node(c, b, None);
    let reparsed = Document::parse(doc.to_xml()).unwrap();
    assert_eq!(find_element(&reparsed, "c").parent().map(Element::name), Some("b"));
}

#[test]
fn parse_errors_report_line_and_column() {
    let cases = [
        ("<a>\n  <b c='1' c='2'/></a>", 2, 12, "attribute c is given twice"),
        ("<a>\n</b>", 2, 1, "found </b>, expected </a> (opened on line 1)"),
        ("<a", 1, 3, "the text ends inside the tag <a"),
        ("<a><b>", 1, 7, "the text ends inside <b>"),
        ("<a b=1/>", 1, 6, "expected a quoted value"),
        ("<!DOCTYPE a [<!ENTITY x 'y'>]><a/>", 1, 1, "DOCTYPE"),
        ("<a b='&x;'/>", 1, 7, "unknown entity &x;"),
        ("<a b='&#0;'/>", 1, 7, "&#0; is not a valid XML character"),
        ("<a b='&#+65;'/>", 1, 7, "&#+65; is not a valid XML character"),
        ("<a b='x&y'/>", 1, 8, "unescaped '&'"),
        ("<a b='\u{1}'/>", 1, 7, "U+0001"),
        ("<a/><b/>", 1, 5, "outside of the root"),
        ("<a/>x", 1, 6, "outside of the root"),
        ("", 1, 1, "no element"),
        ("<?xml version='1.0' encoding='latin1'?><a/>", 1, 1, "iconv"),
        ("<a b='1'c='2'/>", 1, 9, "expected whitespace"),
        ("<a><!-- -- --></a>", 1, 9, "no -- within"),
        ("<1/>", 1, 2, "expected the name of an element"),
    ];
    for (text, line, column, reason) in cases {
        let error = Document::parse(text).expect_err(text);
        assert_eq!((error.line, error.column), (line, column), "{text}: {error}");
        assert!(error.reason.to_string().contains(reason), "{text}: {error}");
    }
}

#[test]
fn parse_enforces_depth_and_attribute_limits() {
    let deep = |n: usize| "<a>".repeat(n) + &"</a>".repeat(n);
    assert!(Document::parse(deep(limits::MAX_DEPTH)).is_ok());
    let error = Document::parse(deep(limits::MAX_DEPTH + 1)).unwrap_err();
    assert_eq!(error.reason, ParseErrorKind::TooDeep);
    let wide = |n: usize| {
        let attrs: Vec<String> = (0..n).map(|i| format!("a{i}=''")).collect();
        format!("<a {}/>", attrs.join(" "))
    };
    assert!(Document::parse(wide(limits::MAX_ATTRIBUTES)).is_ok());
    let error = Document::parse(wide(limits::MAX_ATTRIBUTES + 1)).unwrap_err();
    assert_eq!(error.reason, ParseErrorKind::TooManyAttributes("a".to_owned()));
}

#[test]
fn character_data_is_detected_and_preserved() {
    let text = "<a> <b>x &amp; y</b><c><![CDATA[<]]></c><?p i?></a>";
    let mut doc = Document::parse(text).unwrap();
    assert!(
        !doc.root().has_text()
            && find_element(&doc, "b").has_text()
            && find_element(&doc, "c").has_text()
    );
    let b = find_element(&doc, "b").node_id();
    doc.set_attr(b, "id", "1");
    assert_eq!(doc.to_xml(), text.replace("<b>", "<b id=\"1\">"));
}

#[test]
fn escape_encodes_markup_and_replaces_illegal_characters() {
    let escaped = escaped("a<b>&\"c\n\t\u{1b}\u{0}\u{ffff}ü\u{fffe}x\u{f000}");
    assert_eq!(
        escaped,
        "a&lt;b&gt;&amp;&quot;c&#10;&#9;\u{fffd}\u{fffd}\u{fffd}ü\u{fffd}x\u{f000}"
    );
    let doc = Document::parse(format!("<a b=\"{escaped}\"/>")).unwrap();
    assert_eq!(
        doc.root().attr("b"),
        Some("a<b>&\"c\n\t\u{fffd}\u{fffd}\u{fffd}ü\u{fffd}x\u{f000}")
    );
}
