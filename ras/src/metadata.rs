//! An agent's meta-data, and the checks that follow from it.
//!
//! Each agent has one table of parameters. The meta-data, the defaults and the checks of
//! `validate-all` all come from it. An unknown parameter is refused, and the error names it.
//! Otherwise a typing error would go unnoticed until the first failover.

use std::fmt::Write as _;

use crate::call::{ActionError, AgentCall, Result};

#[derive(Debug)]
pub(crate) struct AgentMetadata {
    pub(crate) name: &'static str,
    pub(crate) short_description: &'static str,
    /// Must cover the agent's purpose, when to use it, and what happens when the node freezes.
    pub(crate) long_description: &'static str,
    pub(crate) parameters: &'static [ParameterSpec],
    pub(crate) actions: &'static [ActionSpec],
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ParameterSpec {
    pub(crate) name: &'static str,
    pub(crate) content_type: &'static str,
    pub(crate) required: bool,
    /// `reload-agent` applies a change without a restart.
    pub(crate) reloadable: bool,
    pub(crate) default: Option<&'static str>,
    pub(crate) short_description: &'static str,
    pub(crate) long_description: &'static str,
}

impl ParameterSpec {
    /// Creates an optional string parameter without a default.
    pub(crate) const fn new(name: &'static str, short: &'static str, long: &'static str) -> Self {
        let (kind, required, reloadable, default) = ("string", false, false, None);
        Self {
            name,
            content_type: kind,
            required,
            reloadable,
            default,
            short_description: short,
            long_description: long,
        }
    }

    pub(crate) const fn with_integer_type(mut self) -> Self {
        self.content_type = "integer";
        self
    }

    pub(crate) const fn with_boolean_type(mut self) -> Self {
        self.content_type = "boolean";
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

    pub(crate) const fn with_default(mut self, value: &'static str) -> Self {
        self.default = Some(value);
        self
    }
}

/// An `<action>` element of the meta-data. Its values are recommendations to the administrator.
#[derive(Debug)]
pub(crate) struct ActionSpec {
    pub(crate) name: &'static str,
    pub(crate) timeout_secs: u32,
    pub(crate) monitor: Option<MonitorSpec>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct MonitorSpec {
    interval_secs: u32,
    check_level: u32,
    role: Option<&'static str>,
}

pub(crate) const fn action_spec(action: &'static str, timeout: u32) -> ActionSpec {
    ActionSpec { name: action, timeout_secs: timeout, monitor: None }
}

/// `interval` is in seconds.
pub(crate) const fn monitor_spec(
    interval: u32,
    depth: u32,
    role: Option<&'static str>,
) -> ActionSpec {
    ActionSpec {
        name: "monitor",
        timeout_secs: 20,
        monitor: Some(MonitorSpec { interval_secs: interval, check_level: depth, role }),
    }
}

impl AgentMetadata {
    pub(crate) fn find_parameter(&self, name: &str) -> Option<&'static ParameterSpec> {
        self.parameters.iter().find(|p| p.name == name)
    }

    /// Refuses unknown and missing parameters.
    pub(crate) fn validate_parameters(&self, call: &AgentCall) -> Result<()> {
        for given in call.parameter_names() {
            if self.find_parameter(given).is_none() {
                return Err(self.unknown_parameter_error(given));
            }
        }
        let missing =
            self.parameters.iter().find(|p| p.required && call.raw_param(p.name).is_none());
        missing.map_or(Ok(()), |p| Err(call.missing_param_error(p.name)))
    }

    fn unknown_parameter_error(&self, given: &str) -> ActionError {
        let distance = |p: &&ParameterSpec| strsim::damerau_levenshtein(p.name, given);
        let suggestion = self.parameters.iter().min_by_key(distance).filter(|p| distance(p) <= 2);
        let hint = match suggestion {
            Some(p) => format!("did you mean {}?", p.name),
            None => "see the agent's meta-data".to_owned(),
        };
        let name = self.name;
        ActionError::not_configured(format!(
            "{given} is not a parameter of ocf:tierce:{name}; nothing was done; {hint}"
        ))
    }

    /// Returns the output of the `meta-data` action, which follows the schema of OCF 1.1.
    ///
    /// Test tools still check it against the DTD of OCF 1.0, which lacks `reloadable` and
    /// `reload-agent`. So the document extends that DTD in its `DOCTYPE`, and is valid under both
    /// versions.
    pub(crate) fn to_xml(&self) -> String {
        let mut out = format!(
            "<?xml version=\"1.0\"?>\n<!DOCTYPE resource-agent SYSTEM \"ra-api-1.dtd\" [\n\
             <!ATTLIST parameter reloadable (1|0) #IMPLIED>\n\
             <!ATTLIST action name CDATA #REQUIRED>\n]>\n\
             <resource-agent name=\"{}\" version=\"{}\">\n<version>1.1</version>\n{}<parameters>\n",
            self.name,
            env!("CARGO_PKG_VERSION"),
            descriptions_to_xml(self.long_description, self.short_description),
        );
        for p in self.parameters {
            let flag =
                |name: &str, on: bool| if on { format!(" {name}=\"1\"") } else { String::new() };
            let default = p.default.map(|d| format!(" default=\"{}\"", escape_xml(d)));
            let _ = write!(
                out,
                "<parameter name=\"{}\"{}{}>\n{}<content type=\"{}\"{}/>\n</parameter>\n",
                p.name,
                flag("required", p.required),
                flag("reloadable", p.reloadable),
                descriptions_to_xml(p.long_description, p.short_description),
                p.content_type,
                default.unwrap_or_default(),
            );
        }
        out.push_str("</parameters>\n<actions>\n");
        for a in self.actions {
            let _ = write!(out, "<action name=\"{}\" timeout=\"{}s\"", a.name, a.timeout_secs);
            if let Some(MonitorSpec { interval_secs: interval, check_level: depth, role }) =
                a.monitor
            {
                let _ = write!(out, " interval=\"{interval}s\" depth=\"{depth}\"");
                let _ = role.map(|role| write!(out, " role=\"{role}\""));
            }
            out.push_str("/>\n");
        }
        out.push_str("</actions>\n</resource-agent>\n");
        out
    }
}

fn descriptions_to_xml(long: &str, short: &str) -> String {
    let (long, short) = (escape_xml(&wrap_text(long)), escape_xml(short));
    format!(
        "<longdesc lang=\"en\">\n{long}\n</longdesc>\n<shortdesc lang=\"en\">{short}</shortdesc>\n"
    )
}

/// Wraps at 80 columns, because cluster managers print descriptions verbatim.
fn wrap_text(text: &str) -> String {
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

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

pub(crate) const LEASE_PARAMETER: ParameterSpec = ParameterSpec::new(
    "lease",
    "Time to stay open after each monitor",
    "Each recurring monitor keeps the endpoint open for this long. So the endpoint closes if the \
     cluster manager is dead or frozen. It must be at least twice the monitor's interval, and \
     three times is a good value. Without it the endpoint stays open until the resource is \
     stopped.",
)
.reloadable();

pub(crate) const TICKET_PARAMETER: ParameterSpec = ParameterSpec::new(
    "ticket",
    "Ticket that this resource depends on",
    "The ticket of this resource's rsc_ticket constraint. If a term is needed, it is read from \
     the ticket's attribute \"term\" in the CIB, which booth and Tierce write. A lease is \
     extended only while the ticket is granted here, so it expires even if a stop hangs.",
);

pub(crate) const TERM_PARAMETER: ParameterSpec = ParameterSpec::new(
    "term",
    "Term of the grant",
    "The number of the current grant. It increases with every grant of the ticket, and the \
     highest one wins. If the cluster manager does not set it, it is read from the ticket.",
)
.with_integer_type();

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::gate::METADATA;
    use crate::call::OcfCode;

    fn validate_gate_parameters(parameters: &[(&str, &str)]) -> Result<()> {
        let parameters =
            parameters.iter().map(|(n, v)| (format!("OCF_RESKEY_{n}"), (*v).to_owned()));
        METADATA.validate_parameters(&AgentCall::from_env(&METADATA, parameters))
    }

    #[test]
    fn misspelled_parameter_is_rejected_with_suggestion() {
        validate_gate_parameters(&[("ip", "192.0.2.1")]).unwrap();
        let misspelled =
            validate_gate_parameters(&[("ip", "192.0.2.1"), ("laese", "30s")]).unwrap_err();
        assert_eq!(misspelled.code, OcfCode::NotConfigured);
        assert!(
            misspelled.reason.contains("laese")
                && misspelled.reason.contains("did you mean lease?"),
            "{misspelled}"
        );
        let missing = validate_gate_parameters(&[("ip", "")]).unwrap_err();
        assert!(missing.reason.contains("ip is not set"), "{missing}");
    }
}
