//! The vty protocol of FRR's daemons. A command ends with NUL. Its response ends with three NULs
//! and a status octet.

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// 0 means success. 13 means that there was nothing to change, such as nothing to remove.
    pub status: u8,
    pub text: String,
}

pub fn is_response_complete(input: &[u8]) -> bool {
    matches!(input.last_chunk::<4>(), Some([0, 0, 0, _]))
}

/// Ignores an incomplete response at the end. Relies on the text containing no NUL.
pub fn parse_responses(mut input: &[u8]) -> Vec<Response> {
    let mut responses = Vec::new();
    while let Some(end) = input.iter().position(|octet| *octet == 0) {
        let (text, rest) = input.split_at(end);
        let Some(([0, 0, 0, status], rest)) = rest.split_first_chunk::<4>() else { break };
        responses
            .push(Response { status: *status, text: String::from_utf8_lossy(text).into_owned() });
        input = rest;
    }
    responses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_ends_with_three_nuls_and_status() {
        assert!(
            is_response_complete(b"\0\0\0\0")
                && is_response_complete(b"% Unknown command\n\0\0\0\x02")
        );
        assert!(
            !is_response_complete(b"")
                && !is_response_complete(b"\0\0\0")
                && !is_response_complete(b"text\n")
        );
        let responses = parse_responses(b"\0\0\0\0% Unknown command\n\0\0\0\x02\0\0\0\0\0\0");
        let responses: Vec<_> = responses.iter().map(|a| (a.status, a.text.as_str())).collect();
        assert_eq!(responses, [(0, ""), (2, "% Unknown command\n"), (0, "")]);
    }
}
