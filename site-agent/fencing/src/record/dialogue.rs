//! The events of one run of an agent, as the requests and answers that the simulator knows.

use serde::{Deserialize, Serialize};

/// What tap.py notes.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Terminal { program: String },
    Sent { text: String },
    Got { text: String },
    Tool { words: Vec<String>, status: Option<i32>, answer: String },
    Http(Http),
}

#[derive(Debug, Deserialize)]
struct Http {
    secure: bool,
    host: String,
    request: String,
    status: i32,
    headers: Vec<String>,
    answer: String,
}

/// A transport of the simulator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Wire {
    Ssh,
    Telnet,
    Tls,
    Http,
    Https,
    Snmp,
    #[default]
    Program,
}

impl Wire {
    pub(super) fn is_terminal(self) -> bool {
        matches!(self, Self::Ssh | Self::Telnet | Self::Tls)
    }
}

/// One request and its answer. In SNMP, a read is an OID, and a write is `set OID VALUE`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Exchange {
    pub(super) request: String,
    /// The request is a key without an end of line.
    pub(super) key: bool,
    pub(super) answer: String,
    /// The HTTP status or the exit code, unless it is that of a plain success.
    pub(super) status: Option<i32>,
    pub(super) header: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Dialogue {
    pub(super) wire: Wire,
    /// The questions for the user and the password, on telnet.
    pub(super) login: Vec<String>,
    pub(super) greeting: String,
    pub(super) echoes: bool,
    pub(super) hosts: Vec<String>,
    pub(super) exchanges: Vec<Exchange>,
}

impl Dialogue {
    /// Reads the JSON of tap.py. The login of a terminal ends where one of the `secrets` is typed.
    /// `None` if the agent has not got that far.
    pub(super) fn read(json: &str, secrets: &[String]) -> Option<Self> {
        let events: Vec<Event> = serde_json::from_str(json).ok()?;
        let (mut terminal, mut web, mut tools) = (None, Self::default(), Self::default());
        // What was typed, and what came back until the next input.
        let mut turns = vec![(String::new(), String::new())];
        for event in events {
            match (event, turns.last_mut()) {
                (Event::Terminal { program }, _) => terminal = Some(program),
                (Event::Got { text }, Some((_, got))) => *got += &text,
                (Event::Sent { text }, Some((sent, got))) if goes_on(sent, got) => *sent += &text,
                (Event::Sent { text } | Event::Got { text }, _) => {
                    turns.push((text, String::new()));
                }
                (Event::Tool { words, status, answer }, _) => tools.tool(&words, status, &answer),
                (Event::Http(http), _) => web.http(http),
            }
        }
        let dialogue = match terminal {
            Some(program) => Self::terminal(&program, &turns, secrets),
            None if web.exchanges.is_empty() => tools,
            None => web,
        };
        Some(dialogue).filter(|dialogue| !dialogue.exchanges.is_empty())
    }

    fn http(&mut self, Http { secure, host, request, status, headers, answer }: Http) {
        self.wire = if secure { Wire::Https } else { Wire::Http };
        self.hosts.push(host);
        // The simulator sends one header. Agents need the one that carries their session or task.
        let header = ["token", "authorization", "set-cookie", "location"].iter().find_map(|mark| {
            let name = |line: &&String| line.split(':').next().unwrap_or_default().to_lowercase();
            headers.iter().find(|line| name(line).ends_with(mark))?.split(';').next()
        });
        let (status, header) = (Some(status).filter(|s| *s != 200), header.map(str::to_owned));
        self.exchanges.push(Exchange { request, key: false, answer, status, header });
    }

    fn tool(&mut self, words: &[String], status: Option<i32>, answer: &str) {
        let Some((program, arguments)) = words.split_first() else { return };
        let mut push = |request, answer, status| {
            self.exchanges.push(Exchange { request, answer, status, ..Exchange::default() });
        };
        match (program.rsplit('/').next().unwrap_or_default(), arguments) {
            ("snmpset", [.., oid, _, value]) => {
                push(format!("set {} {value}", oid.trim_start_matches('.')), String::new(), None);
            }
            ("snmpget" | "snmpwalk", _) => {
                answer.lines().filter_map(object).for_each(|(oid, value)| push(oid, value, None));
            }
            _ => {
                let answer = answer.replace("\r\n", "\n");
                return push(arguments.join(" "), answer, status.filter(|code| *code != 0));
            }
        }
        self.wire = Wire::Snmp;
    }

    fn terminal(program: &str, turns: &[(String, String)], secrets: &[String]) -> Self {
        let wire = match program {
            _ if program.contains("telnet") => Wire::Telnet,
            _ if program.contains("ssh") => Wire::Ssh,
            _ => Wire::Tls,
        };
        let typed = |(sent, _): &(String, String)| secrets.iter().any(|s| s == sent.trim_end());
        let opens =
            |(sent, _): &(String, String)| wire == Wire::Telnet && sent.starts_with("open ");
        let password = turns.iter().position(typed);
        let begins = password.or_else(|| turns.iter().position(opens)).unwrap_or(0);
        let mut dialogue = Self { wire, ..Self::default() };
        if let Some(at @ 2..) = password.filter(|_| wire == Wire::Telnet) {
            let question = |(_, got): &(String, String)| last_line(&lines(got)).to_owned();
            dialogue.login = turns[at - 2..at].iter().map(question).collect();
        }
        // The clients report their own connection before the device speaks.
        let greeting = lines(&turns[begins].1);
        let ours = ["Escape character is '^]'.\n", "- Simple Client Mode:\n\n"];
        let theirs = ours.iter().find_map(|end| Some(greeting.split_once(end)?.1));
        let theirs = theirs.or((wire != Wire::Tls).then_some(&greeting)).unwrap_or_default();
        theirs.trim_start_matches('\n').clone_into(&mut dialogue.greeting);
        for (sent, got) in &turns[begins + 1..] {
            dialogue.turn(sent, got);
        }
        // There, the echo is that of our own terminal.
        dialogue.echoes &= wire != Wire::Tls;
        dialogue
    }

    /// The answer belongs to the last of the lines that were typed at once.
    fn turn(&mut self, sent: &str, got: &str) {
        let (sent, got) = (sent.replace("\r\n", "\n").replace('\r', "\n"), lines(got));
        let mut answer = got.as_str();
        for line in sent.split_inclusive('\n') {
            let (request, key) = (line.trim().to_owned(), !line.ends_with('\n'));
            if let Some(rest) = answer.trim_start_matches('\n').strip_prefix(line.trim_end())
                && let Some(rest) = rest.trim_start_matches(' ').strip_prefix('\n')
                && !request.is_empty()
            {
                (self.echoes, answer) = (true, rest);
            }
            self.exchanges.push(Exchange { request, key, ..Exchange::default() });
        }
        if let Some(last) = self.exchanges.last_mut() {
            last.answer += answer;
        }
    }

    /// All that the agent has said, and all that the device has said.
    pub(super) fn sides(&self) -> [Vec<&str>; 2] {
        let requests = self.exchanges.iter().map(|exchange| exchange.request.as_str());
        let answers = self.exchanges.iter().flat_map(|e| [&e.answer].into_iter().chain(&e.header));
        let answers = answers.chain(&self.login).chain(&self.hosts).chain([&self.greeting]);
        [requests.collect(), answers.map(String::as_str).collect()]
    }

    /// Each text that can get into the file. An OID is none: it has nothing to hide.
    pub(super) fn texts(&mut self) -> impl Iterator<Item = &mut String> {
        let Self { wire, login, greeting, hosts, exchanges, echoes: _ } = self;
        let of_exchanges = exchanges.iter_mut().flat_map(|exchange| {
            let Exchange { request, answer, header, key: _, status: _ } = exchange;
            let request = Some(request).filter(|_| *wire != Wire::Snmp);
            request.into_iter().chain([answer]).chain(header)
        });
        of_exchanges.chain(login).chain(hosts).chain([greeting])
    }
}

/// Whether more input continues a line that the device has not answered yet.
fn goes_on(sent: &str, got: &str) -> bool {
    !sent.is_empty() && !sent.contains(char::is_control) && (got.is_empty() || got == sent)
}

fn lines(text: &str) -> String {
    text.replace(['\r', '\0'], "")
}

/// The text after the last end of a line. On a terminal, that is the prompt.
pub(super) fn last_line(text: &str) -> &str {
    text.rsplit('\n').next().unwrap_or_default()
}

/// A line of the SNMP tools, as an OID and a value of the simulator.
fn object(line: &str) -> Option<(String, String)> {
    let (oid, value) = line.trim_end().strip_prefix('.')?.split_once(' ')?;
    let value = match (value.strip_prefix('.'), value.strip_prefix('"')) {
        (Some(oid), _) => format!("o {oid}"),
        (_, Some(text)) => format!("s {}", text.trim_end_matches('"')),
        _ => format!("i {}", value.parse::<i32>().ok()?),
    };
    Some((oid.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_login_and_the_echo_stay_out_and_a_key_is_a_request() {
        let [sent, got] = ["sent", "got"].map(|kind| move |text| json!({ kind: { "text": text } }));
        let events = json!([
            { "terminal": { "program": "telnet" } },
            sent("open pdu\n"), got("Connected to pdu.\r\nName: "),
            sent("me\r\n"), got("me\r\nPassword: "),
            sent("hunter2\r\n"), got("*****\r\nHello\r\n> "),
            sent("show"), sent(" 1\r\n"), got("show 1\r\n1: o"), got("n\r\n> "),
            sent("\u{1b}"), got("\r\n> "),
        ]);
        let read = Dialogue::read(&events.to_string(), &["hunter2".to_owned()]).unwrap();
        assert_eq!(read.login, ["Name: ", "Password: "]);
        assert!(read.wire == Wire::Telnet && read.echoes && read.greeting.ends_with("Hello\n> "));
        let all = read.exchanges.iter().map(|e| (&*e.request, e.key, &*e.answer));
        assert_eq!(
            all.collect::<Vec<_>>(),
            [("show 1", false, "1: on\n> "), ("\u{1b}", true, "\n> ")]
        );
    }

    #[test]
    fn the_arguments_of_the_snmp_tools_stay_out() {
        let tool = |words: &str, answer| {
            let words: Vec<_> = words.split(' ').collect();
            json!({ "tool": { "words": words, "status": 0, "answer": answer } })
        };
        let events = json!([
            tool("/bin/snmpwalk -c hunter2 pdu .1.3", ".1.3.1 \"db\"\r\n.1.3.2 No Such\r\n"),
            tool("snmpset -c hunter2 pdu .1.3.5 i 2", ""),
        ]);
        let read = Dialogue::read(&events.to_string(), &[]).unwrap();
        let all: Vec<_> = read.exchanges.iter().map(|e| (&*e.request, &*e.answer)).collect();
        assert_eq!(all, [("1.3.1", "s db"), ("set 1.3.5 2", "")]);
    }
}
