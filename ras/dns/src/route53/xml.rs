//! The documents of Route 53's API, without I/O.

use std::fmt::Write as _;

use roxmltree::{Document, Node};

use crate::limits::{MAX_API_DEPTH, MAX_API_MESSAGE};

/// A record set as Route 53 spells it. A deletion must repeat it exactly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Set {
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) ttl: u32,
    pub(super) values: Vec<String>,
    /// It is no alias, and has neither a routing policy nor a health check.
    pub(super) simple: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A page of the zone, and the first name of the next page.
    Page {
        sets: Vec<Set>,
        next: Option<String>,
    },
    Changed,
    /// The request had no effect.
    Refused {
        code: String,
        message: String,
    },
}

/// One transaction. It fails if a set in `delete` differs, or if a set in `create` exists then.
pub(super) fn batch(delete: &[Set], create: &[Set]) -> String {
    let mut out = "<ChangeResourceRecordSetsRequest \
                   xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\"><ChangeBatch><Changes>"
        .to_owned();
    for (action, sets) in [("DELETE", delete), ("CREATE", create)] {
        for Set { name, kind, ttl, values, .. } in sets {
            let _ = write!(
                out,
                "<Change><Action>{action}</Action><ResourceRecordSet><Name>{name}</Name>\
                 <Type>{kind}</Type><TTL>{ttl}</TTL><ResourceRecords>"
            );
            // Values are addresses and fence records, which need no escaping.
            for value in values {
                let _ = write!(out, "<ResourceRecord><Value>{value}</Value></ResourceRecord>");
            }
            out.push_str("</ResourceRecords></ResourceRecordSet></Change>");
        }
    }
    out + "</Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
}

/// The meaning of an answer. `None` leaves open whether the request had an effect.
pub(super) fn reply(status: u16, body: &str) -> Option<Reply> {
    let document = is_shallow(body).then(|| Document::parse(body))?.ok()?;
    let root = document.root_element();
    let refused = |code: &str| {
        // Later lines may repeat the request, with its session token.
        let line = text(root, "Message").and_then(|text| text.lines().next()).unwrap_or_default();
        Some(Reply::Refused { code: printable(code), message: printable(line) })
    };
    match (status, root.tag_name().name()) {
        (200, "ListResourceRecordSetsResponse") => {
            let sets = all(all(root, "ResourceRecordSets").next()?, "ResourceRecordSet");
            let next = text(root, "NextRecordName").map(str::to_owned);
            Some(Reply::Page { sets: sets.map(set).collect::<Option<_>>()?, next })
        }
        (200, "ChangeResourceRecordSetsResponse") => {
            matches!(text(root, "Status")?, "PENDING" | "INSYNC").then_some(Reply::Changed)
        }
        (400..500, "ErrorResponse") => refused(text(root, "Code")?),
        (400, code @ "InvalidChangeBatch") => refused(code),
        _ => None,
    }
}

/// The parser recurses, so deep nesting would overflow the stack. Comments and the like could hide
/// the depth, and Route 53 sends none.
fn is_shallow(body: &str) -> bool {
    let mut depth = 0_usize;
    body.split('<').skip(1).all(|tag| {
        match tag.bytes().next() {
            Some(b'!' | b'?') => return depth == 0,
            Some(b'/') => depth = depth.saturating_sub(1),
            _ => depth += 1,
        }
        depth <= MAX_API_DEPTH
    })
}

fn set(node: Node<'_, '_>) -> Option<Set> {
    let mut parts = node.children().filter(Node::is_element).map(|part| part.tag_name().name());
    let simple = parts.all(|part| matches!(part, "Name" | "Type" | "TTL" | "ResourceRecords"));
    Some(Set {
        name: text(node, "Name")?.to_owned(),
        kind: text(node, "Type")?.to_owned(),
        ttl: if simple { text(node, "TTL")?.parse().ok()? } else { 0 },
        values: all(node, "Value").map(|v| v.text().unwrap_or_default().to_owned()).collect(),
        simple,
    })
}

fn all<'a, 'i>(node: Node<'a, 'i>, name: &'static str) -> impl Iterator<Item = Node<'a, 'i>> {
    node.descendants().filter(move |node| node.tag_name().name() == name)
}

fn text<'a>(node: Node<'a, '_>, name: &'static str) -> Option<&'a str> {
    all(node, name).next()?.text()
}

/// Foreign text, made fit for the first part of an error.
fn printable(text: &str) -> String {
    text.replace(';', ",").chars().filter(|c| !c.is_control()).take(MAX_API_MESSAGE).collect()
}

#[cfg(test)]
mod tests {
    use tierce_tests::fuzz;

    use super::{Reply, reply};

    const SAMPLES: [(u16, &str); 4] = [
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
    fn no_answer_of_route53_panics_or_turns_a_failure_into_a_success() {
        assert!(SAMPLES.iter().all(|(status, body)| reply(*status, body).is_some()));
        let samples = SAMPLES.map(|(_, body)| body.as_bytes().to_vec());
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::inputs(&samples, bytes) {
                let body = String::from_utf8_lossy(&input);
                assert!(!matches!(reply(200, &body), Some(Reply::Refused { .. })));
                assert_eq!(reply(500, &body), None);
                match reply(400, &body) {
                    Some(Reply::Refused { code, message }) => {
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
            assert_eq!(reply(200, &level.repeat(100_000)), None);
        }
    }
}
