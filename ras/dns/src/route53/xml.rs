//! Encodes and parses the XML documents of the Route 53 API, without I/O.

use std::fmt::Write as _;

use roxmltree::{Document, Node};

use crate::limits::{MAX_ROUTE53_ERROR_CHARS, MAX_ROUTE53_XML_DEPTH};

/// Keeps the text that Route 53 returned, because a deletion must repeat it exactly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordSet {
    pub(super) name: String,
    pub(super) record_type: String,
    pub(super) ttl: u32,
    pub(super) values: Vec<String>,
    /// False for an alias, and for a set with a routing policy or a health check.
    pub(super) has_plain_values_only: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ApiResponse {
    RecordPage {
        sets: Vec<RecordSet>,
        next_page_first_name: Option<String>,
    },
    ChangeAccepted,
    /// Route 53 reports a fault of its own. The request may have taken effect.
    ServerError,
    /// The request had no effect.
    Refused {
        code: String,
        message: String,
    },
}

/// The batch is atomic. It fails if a set in `delete` differs from the stored one, or if a set in
/// `create` still exists after the deletions.
pub(super) fn encode_change_batch(delete: &[RecordSet], create: &[RecordSet]) -> String {
    let mut out = "<ChangeResourceRecordSetsRequest \
                   xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\"><ChangeBatch><Changes>"
        .to_owned();
    for (action, sets) in [("DELETE", delete), ("CREATE", create)] {
        for RecordSet { name, record_type, ttl, values, .. } in sets {
            let _ = write!(
                out,
                "<Change><Action>{action}</Action><ResourceRecordSet><Name>{name}</Name>\
                 <Type>{record_type}</Type><TTL>{ttl}</TTL><ResourceRecords>"
            );
            for value in values {
                // A foreign TXT value can contain markup.
                let value = value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                let _ = write!(out, "<ResourceRecord><Value>{value}</Value></ResourceRecord>");
            }
            out.push_str("</ResourceRecords></ResourceRecordSet></Change>");
        }
    }
    out + "</Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
}

/// Returns `None` for an unrecognized response. The request may then have taken effect or not.
pub(super) fn parse_response(status: u16, body: &str) -> Option<ApiResponse> {
    let document = is_within_depth_limit(body).then(|| Document::parse(body))?.ok()?;
    let root = document.root_element();
    let refused = |code: &str| {
        // Keep only the message's first line, because later lines may repeat the request with its
        // session token.
        let line = descendant_text(root, "Message")
            .and_then(|text| text.lines().next())
            .unwrap_or_default();
        Some(ApiResponse::Refused { code: sanitize_message(code), message: sanitize_message(line) })
    };
    match (status, root.tag_name().name()) {
        (200, "ListResourceRecordSetsResponse") => {
            let sets = descendants_named(
                descendants_named(root, "ResourceRecordSets").next()?,
                "ResourceRecordSet",
            );
            let next_name = descendant_text(root, "NextRecordName").map(str::to_owned);
            Some(ApiResponse::RecordPage {
                sets: sets.map(parse_record_set).collect::<Option<_>>()?,
                next_page_first_name: next_name,
            })
        }
        (200, "ChangeResourceRecordSetsResponse") => {
            matches!(descendant_text(root, "Status")?, "PENDING" | "INSYNC")
                .then_some(ApiResponse::ChangeAccepted)
        }
        (400..500, "ErrorResponse") => refused(descendant_text(root, "Code")?),
        (400, code @ "InvalidChangeBatch") => refused(code),
        _ => None,
    }
}

/// Guards the recursive XML parser against a stack overflow. Also rejects comments, CDATA and
/// processing instructions inside an element, because fake closing tags in them could hide the true
/// depth. Route 53 sends none of those.
fn is_within_depth_limit(body: &str) -> bool {
    let mut depth = 0_usize;
    body.split('<').skip(1).all(|tag| {
        match tag.bytes().next() {
            Some(b'!' | b'?') => return depth == 0,
            Some(b'/') => depth = depth.saturating_sub(1),
            _ => depth += 1,
        }
        depth <= MAX_ROUTE53_XML_DEPTH
    })
}

fn parse_record_set(node: Node<'_, '_>) -> Option<RecordSet> {
    let mut parts = node.children().filter(Node::is_element).map(|part| part.tag_name().name());
    let is_simple = parts.all(|part| matches!(part, "Name" | "Type" | "TTL" | "ResourceRecords"));
    Some(RecordSet {
        name: descendant_text(node, "Name")?.to_owned(),
        record_type: descendant_text(node, "Type")?.to_owned(),
        ttl: if is_simple { descendant_text(node, "TTL")?.parse().ok()? } else { 0 },
        values: descendants_named(node, "Value")
            .map(|v| v.text().unwrap_or_default().to_owned())
            .collect(),
        has_plain_values_only: is_simple,
    })
}

fn descendants_named<'a, 'i>(
    node: Node<'a, 'i>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'i>> {
    node.descendants().filter(move |node| node.tag_name().name() == name)
}

fn descendant_text<'a>(node: Node<'a, '_>, name: &'static str) -> Option<&'a str> {
    descendants_named(node, name).next()?.text()
}

/// Truncates remote text and drops control characters. Semicolons are replaced, because they
/// separate the parts of our error messages.
fn sanitize_message(text: &str) -> String {
    text.replace(';', ",")
        .chars()
        .filter(|c| !c.is_control())
        .take(MAX_ROUTE53_ERROR_CHARS)
        .collect()
}

#[cfg(test)]
mod tests {
    use tierce_tests::fuzz;

    use super::{ApiResponse, parse_response};

    const SAMPLE_RESPONSES: [(u16, &str); 4] = [
        (
            200,
            "<?xml version=\"1.0\"?><ListResourceRecordSetsResponse><ResourceRecordSets>\
             <ResourceRecordSet><Name>a.test.</Name><Type>A</Type><TTL>5</TTL><ResourceRecords>\
             <ResourceRecord><Value>192.0.2.1</Value></ResourceRecord></ResourceRecords>\
             </ResourceRecordSet></ResourceRecordSets></ListResourceRecordSetsResponse>",
        ),
        (
            200,
            "<ChangeResourceRecordSetsResponse><ChangeInfo><Status>PENDING</Status></ChangeInfo>\
             </ChangeResourceRecordSetsResponse>",
        ),
        (403, "<ErrorResponse><Code>No</Code><Message>a;\tb\nc</Message></ErrorResponse>"),
        (400, "<InvalidChangeBatch><Messages><Message>a</Message></Messages></InvalidChangeBatch>"),
    ];

    #[test]
    fn fuzzed_response_never_panics_or_turns_failure_into_success() {
        assert!(
            SAMPLE_RESPONSES.iter().all(|(status, body)| parse_response(*status, body).is_some())
        );
        let samples = SAMPLE_RESPONSES.map(|(_, body)| body.as_bytes().to_vec());
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::raw_and_mutated(&samples, bytes) {
                let body = String::from_utf8_lossy(&input);
                assert!(!matches!(parse_response(200, &body), Some(ApiResponse::Refused { .. })));
                assert_eq!(parse_response(500, &body), None);
                match parse_response(400, &body) {
                    Some(ApiResponse::Refused { code, message }) => {
                        assert!(!(code + &message).contains(|c: char| c.is_control() || c == ';'));
                    }
                    other => assert_eq!(other, None),
                }
            }
        });
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        for level in ["<a>", "<a b='/>'>", "<a><!--</</-->", "<a><?b </</?>"] {
            assert_eq!(parse_response(200, &level.repeat(100_000)), None);
        }
    }
}
