//! Parses the replies of BIRD's control socket.
//!
//! A line starts with a four-digit code and a hyphen, as in `1007-text`, or with a space if it has
//! the same code as the previous line. In the last line of a reply, a space follows the code
//! instead of the hyphen. Codes from 8000 up are errors.

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reply {
    /// Code of the last line.
    pub code: u16,
    pub lines: Vec<ReplyLine>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyLine {
    /// A continuation line inherits the code of the previous line.
    pub code: u16,
    pub text: String,
}

/// One entry of `show protocols all`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProtocolStatus {
    pub name: String,
    /// The protocol's type as BIRD prints it, such as `BGP`, `OSPF` or `Kernel`.
    pub kind: String,
    pub is_up: bool,
    /// The trimmed lines below the protocol's summary line.
    pub detail_lines: Vec<String>,
}

/// A reply is complete once its last line has a space after the code.
pub fn is_reply_complete(response: &[u8]) -> bool {
    let Some(lines) = response.strip_suffix(b"\n") else { return false };
    let last = lines.rsplit(|octet| *octet == b'\n').next().unwrap_or(lines);
    parse_code(last).is_some_and(|_| last.get(4) == Some(&b' '))
}

fn parse_code(line: &[u8]) -> Option<u16> {
    let digits = line.first_chunk::<4>()?;
    let push_digit =
        |code: u16, digit: &u8| digit.is_ascii_digit().then(|| code * 10 + u16::from(digit - b'0'));
    digits.iter().try_fold(0, push_digit)
}

impl Reply {
    /// Parses a whole reply. It never fails: a line without a code continues the previous one.
    pub fn parse(response: &[u8]) -> Self {
        let text = String::from_utf8_lossy(response);
        let mut reply = Self::default();
        for line in text.lines() {
            let (code, text) = match (parse_code(line.as_bytes()), line.get(5..)) {
                (Some(code), Some(text)) => (code, text),
                _ => (reply.code, line.trim_prefix(' ')),
            };
            reply.code = code;
            reply.lines.push(ReplyLine { code, text: text.to_owned() });
        }
        reply
    }

    pub fn is_not_found(&self) -> bool {
        // 8001: network not found; 8003: no protocols match.
        matches!(self.code, 8_001 | 8_003)
    }

    /// Expects the reply to `show route`. If a filter rejects all routes, that reply is empty.
    pub fn has_route(&self) -> bool {
        self.lines.iter().any(|line| line.code == 1_007)
    }

    pub fn error_message(&self) -> Option<&str> {
        let last = self.lines.last().filter(|_| self.code >= 8_000)?;
        Some(last.text.trim())
    }

    /// Looks up a route attribute such as `BGP.med`.
    pub fn numeric_attribute(&self, name: &str) -> Option<u32> {
        self.lines.iter().find_map(|line| {
            line.text.trim().strip_prefix(name)?.strip_prefix(':')?.trim().parse().ok()
        })
    }

    /// Expects the reply to `show protocols all`.
    pub fn protocols(&self) -> Vec<ProtocolStatus> {
        let mut protocols: Vec<ProtocolStatus> = Vec::new();
        for ReplyLine { code, text: line } in &self.lines {
            let fields: Vec<&str> = line.split_whitespace().collect();
            match (code, fields.as_slice(), protocols.last_mut()) {
                (1_002, [name, kind, _, state, ..], _) => protocols.push(ProtocolStatus {
                    name: (*name).to_owned(),
                    kind: (*kind).to_owned(),
                    is_up: *state == "up",
                    detail_lines: Vec::new(),
                }),
                (1_006, [_, ..], Some(protocol)) => {
                    protocol.detail_lines.push(line.trim().to_owned());
                }
                _ => {}
            }
        }
        protocols
    }

    /// Expects the reply to `show ospf neighbors`. Returns each router id, paired with `true` if
    /// the adjacency is Full.
    pub fn ospf_neighbours(&self) -> Vec<(String, bool)> {
        let parse_line = |line: &String| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [id, _priority, state, ..] = fields.as_slice() else { return None };
            id.parse::<std::net::Ipv4Addr>().ok()?;
            Some(((*id).to_owned(), state.starts_with("Full")))
        };
        self.lines.iter().filter_map(|line| parse_line(&line.text)).collect()
    }

    /// Returns true if BIRD has the LSA of `router`, but no path to it. Expects the reply to `show
    /// ospf state all`.
    pub fn is_ospf_router_unreachable(&self, router: &str) -> bool {
        self.lines.array_windows().any(|[first, second]| {
            first.text.trim().strip_prefix("router ") == Some(router)
                && second.text.trim() == "unreachable"
        })
    }

    /// Returns the type 2 metric with which the OSPF router with id `router` announces `prefix`.
    /// Expects the reply to `show ospf state all`.
    pub fn ospf_external_metric(&self, router: &str, prefix: &str) -> Option<u32> {
        let mut in_router_section = false;
        for line in &self.lines {
            let fields: Vec<&str> = line.text.split_whitespace().collect();
            match fields.as_slice() {
                ["router", id] => in_router_section = *id == router,
                ["external", found, "metric2", metric, ..]
                    if in_router_section && *found == prefix =>
                {
                    return metric.parse().ok();
                }
                _ => {}
            }
        }
        None
    }
}

impl ProtocolStatus {
    /// Finds the first detail line of the form `name: value`.
    pub fn detail_value(&self, name: &str) -> Option<&str> {
        self.detail_lines
            .iter()
            .find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// `family` is `ipv4` or `ipv6`. Returns `None` if the protocol has no such channel.
    pub fn channel_lines(&self, family: &str) -> Option<&[String]> {
        let heading = format!("Channel {family}");
        let start = self.detail_lines.iter().position(|line| *line == heading)? + 1;
        let rest = &self.detail_lines[start..];
        let end = rest.iter().position(|line| line.starts_with("Channel "));
        Some(&rest[..end.unwrap_or(rest.len())])
    }

    /// Returns a filter name, `ACCEPT` or `REJECT`.
    pub fn output_filter(&self, family: &str) -> Option<&str> {
        let lines = self.channel_lines(family)?;
        lines.iter().find_map(|line| line.strip_prefix("Output filter:")).map(str::trim)
    }

    pub fn is_established(&self) -> bool {
        self.is_up && self.detail_value("BGP state") == Some("Established")
    }

    /// Returns the address families for which BIRD's OPEN asked the neighbour to keep its routes
    /// after a failure. Returns `None` for BIRD's default, which offers graceful restart without
    /// any family.
    pub fn graceful_restart_families(&self) -> Option<&str> {
        let local_capabilities =
            self.detail_lines.iter().skip_while(|line| *line != "Local capabilities");
        let local_capabilities =
            local_capabilities.take_while(|line| *line != "Neighbor capabilities");
        let families = local_capabilities.filter_map(|line| line.strip_prefix("AF supported:"));
        families.map(str::trim).find(|families| !families.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOW_PROTOCOLS_REPLY: &str = "2002-Name       Proto      Table      State  Since         \
         Info\n\
        1002-device1    Device     ---        up     15:01:22.781  \n1006-\n\
        1002-up         BGP        ---        up     15:01:23.470  Established   \n\
        1006-  BGP state:          Established\n     Neighbor address: 10.9.0.2\n     \
        Local capabilities\n       Graceful restart\n         Restart time: 120\n         \
        AF supported: ipv4\n     Neighbor capabilities\n       Graceful restart\n         \
        AF supported:\n   Channel ipv4\n     Output filter:  (unnamed)\n   Channel ipv6\n     \
        Output filter:  REJECT\n \n0000 \n";

    #[test]
    fn reply_is_complete_only_after_final_line() {
        let octets = SHOW_PROTOCOLS_REPLY.as_bytes();
        assert!(is_reply_complete(octets));
        let early = (0..octets.len()).find(|len| is_reply_complete(&octets[..*len]));
        assert_eq!(early, None);
        assert!(is_reply_complete(b"8001 Network not found\n"));
        assert!(
            !is_reply_complete(b" 0000 \n") && !is_reply_complete(b"") && !is_reply_complete(b"\n")
        );
    }

    #[test]
    fn protocols_are_parsed_with_detail_lines() {
        let protocols = Reply::parse(SHOW_PROTOCOLS_REPLY.as_bytes()).protocols();
        assert_eq!(protocols.len(), 2);
        assert_eq!((protocols[1].name.as_str(), protocols[1].kind.as_str()), ("up", "BGP"));
        assert!(protocols[1].is_established() && !protocols[0].is_established());
        assert_eq!(protocols[1].graceful_restart_families(), Some("ipv4"));
        assert_eq!(protocols[1].output_filter("ipv4"), Some("(unnamed)"));
        assert_eq!(protocols[1].output_filter("ipv6"), Some("REJECT"));
        assert_eq!(protocols[0].channel_lines("ipv4"), None);
    }

    #[test]
    fn parses_route_metric_lsa_metric_and_error_message() {
        let route = "1007-Table master4:\n 192.0.2.10/32        blackhole [tierce4 15:01:22.789]\n\
            1012-\tBGP.med: 4294967288\n \tKernel.window: 5\n0000 \n";
        let route = Reply::parse(route.as_bytes());
        assert_eq!(route.numeric_attribute("BGP.med"), Some(4_294_967_288));
        assert_eq!(route.numeric_attribute("BGP"), None);
        let state = "1016-\n area 0.0.0.0\n \n \trouter 10.9.0.1\n \t\tdistance 0\n \t\texternal \
            192.0.2.10/32 metric2 16777200\n \n \trouter 10.9.0.2\n \t\texternal 192.0.2.10/32 \
            metric2 7\n0000 \n";
        let state = Reply::parse(state.as_bytes());
        assert_eq!(state.ospf_external_metric("10.9.0.1", "192.0.2.10/32"), Some(16_777_200));
        assert_eq!(state.ospf_external_metric("10.9.0.3", "192.0.2.10/32"), None);
        let refused = Reply::parse(b"9001 syntax error, unexpected CF_SYM_UNDEFINED\n");
        assert_eq!(refused.error_message(), Some("syntax error, unexpected CF_SYM_UNDEFINED"));
    }
}
