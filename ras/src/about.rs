//! An agent's meta-data, and the checks that follow from it.
//!
//! Each agent has one table of parameters. The meta-data, the defaults and the checks of
//! `validate-all` all come from it. An unknown parameter is refused, and the error names it.
//! Otherwise a typing error would go unnoticed until the first failover.

use std::fmt::Write as _;

use crate::call::{Call, Failure, Result};

/// An agent's own description.
#[derive(Debug)]
pub(crate) struct About {
    pub(crate) name: &'static str,
    pub(crate) short: &'static str,
    /// What it does, when to use it, what happens when the node freezes.
    pub(crate) long: &'static str,
    pub(crate) parameters: &'static [Parameter],
    pub(crate) actions: &'static [Advice],
}

/// One parameter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) required: bool,
    /// `reload-agent` applies a change without a restart.
    pub(crate) reloadable: bool,
    pub(crate) default: Option<&'static str>,
    pub(crate) short: &'static str,
    pub(crate) long: &'static str,
}

impl Parameter {
    /// A text that may be left out.
    pub(crate) const fn new(name: &'static str, short: &'static str, long: &'static str) -> Self {
        let (kind, required, reloadable, default) = ("string", false, false, None);
        Self { name, kind, required, reloadable, default, short, long }
    }

    pub(crate) const fn integer(mut self) -> Self {
        self.kind = "integer";
        self
    }

    pub(crate) const fn boolean(mut self) -> Self {
        self.kind = "boolean";
        self
    }

    pub(crate) const fn required(mut self) -> Self {
        self.required = true;
        self
    }

    pub(crate) const fn reloadable(mut self) -> Self {
        self.reloadable = true;
        self
    }

    pub(crate) const fn default(mut self, value: &'static str) -> Self {
        self.default = Some(value);
        self
    }
}

/// An action with the timeout, in seconds, that is advised for it.
#[derive(Debug)]
pub(crate) struct Advice {
    pub(crate) action: &'static str,
    pub(crate) timeout: u32,
    /// For monitors: interval in seconds, depth, role.
    pub(crate) monitor: Option<(u32, u32, Option<&'static str>)>,
}

/// An action without more.
pub(crate) const fn action(action: &'static str, timeout: u32) -> Advice {
    Advice { action, timeout, monitor: None }
}

/// A monitor of this depth.
pub(crate) const fn monitor(interval: u32, depth: u32, role: Option<&'static str>) -> Advice {
    Advice { action: "monitor", timeout: 20, monitor: Some((interval, depth, role)) }
}

impl About {
    pub(crate) fn parameter(&self, name: &str) -> Option<&'static Parameter> {
        self.parameters.iter().find(|p| p.name == name)
    }

    /// Refuses unknown and missing parameters.
    pub(crate) fn check(&self, call: &Call) -> Result<()> {
        for given in call.given() {
            if self.parameter(given).is_none() {
                return Err(self.unknown(given));
            }
        }
        let missing = self.parameters.iter().find(|p| p.required && call.text(p.name).is_none());
        missing.map_or(Ok(()), |p| Err(call.missing(p.name)))
    }

    fn unknown(&self, given: &str) -> Failure {
        let near = |p: &&Parameter| strsim::damerau_levenshtein(p.name, given);
        let meant = self.parameters.iter().min_by_key(near).filter(|p| near(p) <= 2);
        let next = match meant {
            Some(p) => format!("did you mean {}?", p.name),
            None => "see the agent's meta-data".to_owned(),
        };
        let name = self.name;
        Failure::config(format!(
            "{given} is no parameter of ocf:tierce:{name}; nothing was done; {next}"
        ))
    }

    /// The meta-data, valid under the schema of OCF 1.1.
    ///
    /// Test tools still check it against the DTD of 1.0, which lacks `reloadable` and
    /// `reload-agent`. So the document declares these itself, and is valid under both.
    pub(crate) fn xml(&self) -> String {
        let mut out = format!(
            "<?xml version=\"1.0\"?>\n<!DOCTYPE resource-agent SYSTEM \"ra-api-1.dtd\" [\n\
             <!ATTLIST parameter reloadable (1|0) #IMPLIED>\n\
             <!ATTLIST action name CDATA #REQUIRED>\n]>\n\
             <resource-agent name=\"{}\" version=\"{}\">\n<version>1.1</version>\n{}<parameters>\n",
            self.name,
            env!("CARGO_PKG_VERSION"),
            descriptions(self.long, self.short),
        );
        for p in self.parameters {
            let flag =
                |name: &str, on: bool| if on { format!(" {name}=\"1\"") } else { String::new() };
            let default = p.default.map(|d| format!(" default=\"{}\"", escape(d)));
            let _ = write!(
                out,
                "<parameter name=\"{}\"{}{}>\n{}<content type=\"{}\"{}/>\n</parameter>\n",
                p.name,
                flag("required", p.required),
                flag("reloadable", p.reloadable),
                descriptions(p.long, p.short),
                p.kind,
                default.unwrap_or_default(),
            );
        }
        out.push_str("</parameters>\n<actions>\n");
        for a in self.actions {
            let _ = write!(out, "<action name=\"{}\" timeout=\"{}s\"", a.action, a.timeout);
            if let Some((interval, depth, role)) = a.monitor {
                let _ = write!(out, " interval=\"{interval}s\" depth=\"{depth}\"");
                let _ = role.map(|role| write!(out, " role=\"{role}\""));
            }
            out.push_str("/>\n");
        }
        out.push_str("</actions>\n</resource-agent>\n");
        out
    }
}

fn descriptions(long: &str, short: &str) -> String {
    let (long, short) = (escape(&wrapped(long)), escape(short));
    format!(
        "<longdesc lang=\"en\">\n{long}\n</longdesc>\n<shortdesc lang=\"en\">{short}</shortdesc>\n"
    )
}

/// Managers show descriptions as they are, on terminals.
fn wrapped(text: &str) -> String {
    let mut out = String::new();
    for paragraph in text.split("\n\n") {
        let mut column = 0;
        out.push_str(if out.is_empty() { "" } else { "\n\n" });
        for word in paragraph.split_whitespace() {
            let fits = column + 1 + word.len() <= 80;
            out.push_str(if column == 0 {
                ""
            } else if fits {
                " "
            } else {
                "\n"
            });
            column = if column > 0 && fits { column + 1 + word.len() } else { word.len() };
            out.push_str(word);
        }
    }
    out
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

// ---- parameters and actions that several agents share ------------------------------------------

/// How long the endpoint stays open by itself.
pub(crate) const LEASE: Parameter = Parameter::new(
    "lease",
    "Open for so long after each monitor",
    "Each recurring monitor keeps the endpoint open for this long. So the endpoint closes if the \
     cluster manager is dead or frozen. It must be at least twice the monitor's interval, and \
     three times is a good value. Without it the endpoint stays open until the resource is \
     stopped.",
)
.reloadable();

/// Which ticket's term and grant count.
pub(crate) const TICKET: Parameter = Parameter::new(
    "ticket",
    "Ticket that this depends on",
    "The ticket of the rsc_ticket constraint that this resource depends on. Its attribute \
     \"term\" in the CIB is the term, where one is needed (booth and Tierce write it); and a \
     lease is extended only while the ticket is granted here, so that it runs out even when \
     stopping hangs.",
);

/// The fencing token itself.
pub(crate) const TERM: Parameter = Parameter::new(
    "term",
    "Term of the grant",
    "Number of the grant under which this runs: it grows with every grant of the ticket, and the \
     newer one wins. Managers that know it set it here; else it is read from the ticket.",
)
.integer();

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::gate::ABOUT;
    use crate::call::Code;

    fn check(set: &[(&str, &str)]) -> Result<()> {
        let set = set.iter().map(|(n, v)| (format!("OCF_RESKEY_{n}"), (*v).to_owned()));
        ABOUT.check(&Call::read(&ABOUT, set))
    }

    #[test]
    fn a_typing_error_in_a_parameters_name_is_refused_with_what_was_meant() {
        check(&[("ip", "192.0.2.1")]).unwrap();
        let wrong = check(&[("ip", "192.0.2.1"), ("laese", "30s")]).unwrap_err();
        assert_eq!(wrong.code, Code::NotConfigured);
        assert!(
            wrong.why.contains("laese") && wrong.why.contains("did you mean lease?"),
            "{wrong}"
        );
        let missing = check(&[("ip", "")]).unwrap_err();
        assert!(missing.why.contains("ip is not set"), "{missing}");
    }
}
