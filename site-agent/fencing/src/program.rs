//! The FenceAgentAPI code that our own fence agents share: options (lines on stdin, or
//! `--name=value` arguments), meta-data, and classified failures.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{IsTerminal as _, Read as _};
use std::process::{Command, ExitCode};
use std::time::Duration;

use tierce_cib::values::parse_exact_duration;
use tierce_sys::process::ProgramRunner;

use crate::failure::{Failure, FailureKind};
use crate::io::Recorder;
use crate::limits::MAX_AGENT_STDIN_BYTES;
use crate::metadata::STATUS_AFTER_PARAMETER;

#[derive(Clone, Copy)]
pub(crate) struct ParameterSpec {
    name: &'static str,
    /// `string`, `integer`, `second` or `boolean`, as in the agent's metadata.
    content_type: &'static str,
    default: &'static str,
    help: &'static str,
}

impl ParameterSpec {
    pub(crate) const fn new(
        name: &'static str,
        content_type: &'static str,
        default: &'static str,
        help: &'static str,
    ) -> Self {
        Self { name, content_type, default, help }
    }
}

pub(crate) const BMC_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::new("action", "string", "reboot", "Fencing action"),
    ParameterSpec::new("ip", "string", "", "Address or name of the BMC"),
    ParameterSpec::new("username", "string", "", "User of the BMC"),
    ParameterSpec::new("password", "string", "", "Password of the BMC user"),
    ParameterSpec::new("password_script", "string", "", "Program that prints the password"),
    ParameterSpec::new("guid", "string", "", "Expected GUID; any other machine is refused"),
    ParameterSpec::new("login_timeout", "second", "5", "Timeout for each request to the BMC"),
    ParameterSpec::new("power_timeout", "second", "20", "How long the power may take to change"),
    ParameterSpec::new("delay", "second", "0", "Delay before the power is cut"),
    ParameterSpec::new(
        STATUS_AFTER_PARAMETER,
        "boolean",
        "0",
        "Print the power state that was read after the command",
    ),
    ParameterSpec::new(
        "record_file",
        "string",
        "",
        "Record the BMC's responses in this file, without secrets",
    ),
];

pub(crate) const BMC_SUCCESS_DESCRIPTION: &str =
    "It succeeds only when the power was seen to have changed";

pub(crate) const BMC_ACTIONS: &[&str] =
    &["on", "off", "reboot", "diag", "status", "monitor", "metadata", "validate-all"];

/// The static definition of one of Tierce's own fence agents.
pub(crate) struct AgentProgram {
    pub(crate) name: &'static str,
    pub(crate) short_description: &'static str,
    pub(crate) success_description: &'static str,
    pub(crate) actions: &'static [&'static str],
    pub(crate) shared_parameters: &'static [ParameterSpec],
    pub(crate) specific_parameters: &'static [ParameterSpec],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerCommand {
    Status,
    /// Cuts the power without a graceful shutdown.
    Off,
    On,
    /// A non-maskable interrupt. The power stays as it is.
    Nmi,
}

/// True if the machine had power when it was checked after the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HasPower(pub bool);

/// Option values, keyed by canonical parameter name.
pub(crate) struct AgentOptions {
    program: &'static AgentProgram,
    values: BTreeMap<String, String>,
}

pub(crate) fn usage_failure(message: impl AsRef<str>) -> Failure {
    Failure::new(FailureKind::Unsupported, message)
}

impl AgentProgram {
    fn find_parameter(&self, name: &str) -> Option<&'static ParameterSpec> {
        self.shared_parameters
            .iter()
            .chain(self.specific_parameters)
            .find(|parameter| parameter.name == name)
    }

    /// Runs the whole agent program. `open` checks the options and returns the function that sends
    /// commands to the BMC. `open` must not contact the BMC, because `validate-all` calls it too.
    pub(crate) fn run_bmc_agent<O>(
        &'static self,
        open: impl Fn(&AgentOptions) -> Result<O, Failure>,
    ) -> ExitCode
    where
        O: FnMut(PowerCommand, &Recorder) -> Result<HasPower, Failure>,
    {
        self.run(|options| {
            if options.get("ip").is_empty() {
                return Err(usage_failure("ip is missing: the address of the BMC"));
            }
            let mut execute = open(options)?;
            if options.get("action") == "validate-all" {
                return Ok(0);
            }
            let recorder = Recorder::new();
            let code = run_bmc_action(options, |command| execute(command, &recorder));
            let file = options.get("record_file");
            if !file.is_empty() {
                let written = std::fs::write(file, recorder.cassette().to_json());
                written.map_err(|e| Failure::new(FailureKind::Broken, format!("{file}: {e}")))?;
            }
            code
        })
    }

    /// Runs the agent program: handles `--help` and the `metadata` action, and prints any failure.
    /// Every other action goes to `handle_action`, which returns the exit code.
    pub(crate) fn run(
        &'static self,
        handle_action: impl Fn(&AgentOptions) -> Result<u8, Failure>,
    ) -> ExitCode {
        let mut arguments = std::env::args_os().skip(1).peekable();
        let is_interactive = arguments.peek().is_none() && std::io::stdin().is_terminal();
        if is_interactive || arguments.any(|argument| argument == "-h" || argument == "--help") {
            print!("{}", self.format_help());
            return ExitCode::from(u8::from(is_interactive));
        }
        let result = self.read_options().and_then(|options| match options.get("action") {
            "metadata" => {
                print!("{}", self.metadata_xml());
                Ok(0)
            }
            action if self.actions.contains(&action) => handle_action(&options.validate()?),
            action => Err(usage_failure(format!("there is no action {action}"))),
        });
        match result {
            Ok(code) => ExitCode::from(code),
            Err(failure) => {
                eprintln!(
                    "ERROR: [{}] {}; {}",
                    failure.kind.as_str(),
                    failure.message,
                    failure.kind.remedy()
                );
                ExitCode::FAILURE
            }
        }
    }

    fn read_options(&'static self) -> Result<AgentOptions, Failure> {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        if !arguments.is_empty() {
            return self.parse_arguments(&arguments);
        }
        let mut text = String::new();
        let input = std::io::stdin().take(MAX_AGENT_STDIN_BYTES).read_to_string(&mut text);
        input.map_err(|e| usage_failure(format!("options on stdin: {e}")))?;
        Ok(self.parse_option_lines(&text))
    }

    /// Parses `name=value` lines. If a name is repeated, the last value counts. Unknown names are
    /// no error, because a cluster manager may pass options that this agent does not know.
    pub(crate) fn parse_option_lines(&'static self, text: &str) -> AgentOptions {
        let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
        let pairs = lines.filter_map(|line| line.split_once('='));
        let values = pairs
            .map(|(name, value)| (canonical_parameter_name(name), strip_quotes(value)))
            .collect();
        AgentOptions { program: self, values }
    }

    pub(crate) fn parse_arguments(
        &'static self,
        arguments: &[String],
    ) -> Result<AgentOptions, Failure> {
        let mut values = BTreeMap::new();
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let (name, value) = match argument.strip_prefix("--").map(|a| a.split_once('=')) {
                Some(Some((name, value))) => (name, value.to_owned()),
                None if argument == "-o" => ("action", rest.next().cloned().unwrap_or_default()),
                _ => {
                    return Err(usage_failure(format!(
                        "{argument}: write --name=value, or -o ACTION"
                    )));
                }
            };
            if self.find_parameter(&canonical_parameter_name(name)).is_none() {
                return Err(usage_failure(format!("there is no option {name}; see --help")));
            }
            values.insert(canonical_parameter_name(name), value);
        }
        Ok(AgentOptions { program: self, values })
    }

    fn format_help(&self) -> String {
        let Self { name, short_description: about, success_description: success, .. } = self;
        let mut out = format!(
            "{about}.\n{success}.\n\nUsage: {name} -o ACTION [--NAME=VALUE]..\n\
             Without arguments, it reads lines NAME=VALUE from its input.\n\nActions: {}\n\n",
            self.actions.join(", ")
        );
        for ParameterSpec { name, default, help, .. } in
            self.shared_parameters.iter().chain(self.specific_parameters)
        {
            let _ = writeln!(out, "  {:<24} {help}", format!("--{name}={default}"));
        }
        out
    }

    /// The output conforms to `metadata.rng` of the FenceAgentAPI.
    pub(crate) fn metadata_xml(&self) -> String {
        let Self { name, short_description: about, success_description: success, .. } = self;
        let mut out = format!(
            "<?xml version=\"1.0\" ?>\n<resource-agent name=\"{name}\" shortdesc=\"{about}\">\n\
             <longdesc>{about}. {success}.</longdesc>\n\
             <vendor-url></vendor-url>\n<parameters>\n"
        );
        for ParameterSpec { name, content_type, default, help } in
            self.shared_parameters.iter().chain(self.specific_parameters)
        {
            let required = u8::from(matches!(*name, "action" | "ip"));
            let default =
                if default.is_empty() { String::new() } else { format!(" default=\"{default}\"") };
            // Writing to a string does not fail.
            let _ = write!(
                out,
                "\t<parameter name=\"{name}\" unique=\"0\" required=\"{required}\">\n\
                 \t\t<getopt mixed=\"--{name}=[{name}]\"/>\n\
                 \t\t<content type=\"{content_type}\"{default}/>\n\
                 \t\t<shortdesc lang=\"en\">{help}</shortdesc>\n\t</parameter>\n"
            );
        }
        out.push_str("</parameters>\n<actions>\n");
        for action in self.actions {
            let automatic = if *action == "on" { " automatic=\"0\"" } else { "" };
            let _ = writeln!(out, "\t<action name=\"{action}\"{automatic}/>");
        }
        out.push_str("</actions>\n</resource-agent>\n");
        out
    }
}

impl AgentOptions {
    /// Refuses a value that does not have the type of its parameter.
    pub(crate) fn validate(self) -> Result<Self, Failure> {
        for &ParameterSpec { name, content_type, .. } in
            self.program.shared_parameters.iter().chain(self.program.specific_parameters)
        {
            let is_unset = matches!(&*self.get(name).to_lowercase(), "0" | "no" | "off" | "false");
            match (name, content_type) {
                ("ipport", _) => drop(self.ip_port()?),
                ("guid", _) => drop(self.expected_guid()?),
                (_, "second") => drop(self.get_duration(name)?),
                (_, "boolean") if !self.is_enabled(name) && !is_unset => {
                    return Err(usage_failure(format!("{name} takes 1 or 0")));
                }
                _ => {}
            }
        }
        Ok(self)
    }

    pub(crate) fn get(&self, name: &str) -> &str {
        let default = self.program.find_parameter(name).map_or("", |parameter| parameter.default);
        self.values.get(name).filter(|value| !value.is_empty()).map_or(default, String::as_str)
    }

    pub(crate) fn is_enabled(&self, name: &str) -> bool {
        matches!(&*self.get(name).to_lowercase(), "1" | "yes" | "on" | "true")
    }

    pub(crate) fn get_duration(&self, name: &str) -> Result<Duration, Failure> {
        parse_exact_duration(self.get(name))
            .ok_or_else(|| usage_failure(format!("{name} is not a valid duration")))
    }

    pub(crate) fn ip_port(&self) -> Result<u16, Failure> {
        let port = self.get("ipport");
        port.parse()
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(|| usage_failure(format!("ipport {port} is not a valid port")))
    }

    /// Returns the `guid` option as 32 lower-case hexadecimal digits, or `None` if it is not set.
    pub(crate) fn expected_guid(&self) -> Result<Option<String>, Failure> {
        let guid = self.get("guid").replace('-', "").to_lowercase();
        if guid.is_empty() {
            return Ok(None);
        }
        let is_valid = guid.len() == 32 && guid.chars().all(|c| c.is_ascii_hexdigit());
        if is_valid {
            Ok(Some(guid))
        } else {
            Err(usage_failure("guid must have 32 hexadecimal digits"))
        }
    }

    pub(crate) fn resolve_password(&self) -> Result<String, Failure> {
        let script = self.get("password_script");
        if script.is_empty() {
            return Ok(self.get("password").to_owned());
        }
        let failed = |message: String| Failure::new(FailureKind::Credentials, message);
        // The script needs no timeout of its own, because the fencer kills this agent's whole
        // process group when the command times out.
        let out =
            ProgramRunner::foreground(Duration::MAX).blocking_output(&mut Command::new(script));
        let out = out.map_err(|e| failed(format!("{script}: {e}")))?;
        if !out.status.success() {
            return Err(failed(format!("{script} failed")));
        }
        Ok(String::from_utf8_lossy(&out.stdout).trim_end_matches(['\n', '\r']).to_owned())
    }
}

/// Replaces dashes with underscores, and deprecated names with current ones.
pub(crate) fn canonical_parameter_name(name: &str) -> String {
    let name = name.trim().replace('-', "_");
    match name.as_str() {
        "ipaddr" => "ip".to_owned(),
        "login" => "username".to_owned(),
        "passwd" => "password".to_owned(),
        "passwd_script" => "password_script".to_owned(),
        _ => name,
    }
}

fn strip_quotes(value: &str) -> String {
    let inner = value.strip_circumfix('"', '"');
    inner.unwrap_or(value).to_owned()
}

/// Returns the exit code: 2 if `status` finds the power off, otherwise 0.
fn run_bmc_action(
    options: &AgentOptions,
    mut execute: impl FnMut(PowerCommand) -> Result<HasPower, Failure>,
) -> Result<u8, Failure> {
    let action = options.get("action");
    if matches!(action, "off" | "reboot") {
        std::thread::sleep(options.get_duration("delay")?);
    }
    match action {
        "status" => {
            let HasPower(on) = execute(PowerCommand::Status)?;
            println!("Status: {}", if on { "ON" } else { "OFF" });
            return Ok(if on { 0 } else { 2 });
        }
        "monitor" => drop(execute(PowerCommand::Status)?),
        "diag" => {
            execute(PowerCommand::Nmi)?;
            println!("Success: Sent NMI");
        }
        "on" => {
            execute(PowerCommand::On)?;
            println!("Success: Powered ON");
        }
        "off" => {
            execute(PowerCommand::Off)?;
            println!("Success: Powered OFF");
            if options.is_enabled(STATUS_AFTER_PARAMETER) {
                println!("Status: OFF");
            }
        }
        _ => {
            execute(PowerCommand::Off)?;
            // The machine is now off, so the fencing has succeeded. A failure to switch it on again
            // is only a warning.
            if let Err(failure) = execute(PowerCommand::On) {
                eprintln!(
                    "WARNING: the machine was switched off, but could not be switched on again: {}",
                    failure.message
                );
            }
            println!("Success: Rebooted");
        }
    }
    Ok(0)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use tierce_tests::skip::has_programs;

    use super::*;
    use crate::metadata::AgentMetadata;

    static PROGRAM: AgentProgram = AgentProgram {
        name: "fence_x",
        short_description: "An agent",
        success_description: BMC_SUCCESS_DESCRIPTION,
        actions: BMC_ACTIONS,
        shared_parameters: BMC_PARAMETERS,
        specific_parameters: &[ParameterSpec::new("ipport", "integer", "7", "Port")],
    };

    #[test]
    fn options_parse_like_shipped_agents() {
        let text = "# a comment\nipaddr=a\nip=\"b\"\n passwd=x=y \n\
            new_one=1\naction=off\nlogin-timeout=3\n";
        let options = PROGRAM.parse_option_lines(text);
        assert_eq!((options.get("ip"), options.get("password")), ("b", "x=y "));
        assert_eq!((options.get("action"), options.ip_port()), ("off", Ok(7)));
        assert_eq!(options.get_duration("login_timeout").unwrap(), Duration::from_secs(3));
        let split_args = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let options =
            PROGRAM.parse_arguments(&split_args("-o status --ip=c --guid=1")).ok().unwrap();
        assert_eq!((options.get("action"), options.get("ip")), ("status", "c"));
        assert!(options.expected_guid().is_err(), "invalid GUID");
        for invalid in ["status", "--what=1", "-x", "--ip"] {
            assert!(PROGRAM.parse_arguments(&split_args(invalid)).is_err(), "{invalid}");
        }
    }

    #[test]
    fn metadata_matches_schema_and_declares_status_after() {
        let metadata = AgentMetadata::parse_fence_agent(&PROGRAM.metadata_xml()).unwrap();
        assert!(metadata.supports_status_after && !metadata.is_fabric_fencing);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), PROGRAM.metadata_xml()).unwrap();
        let schema = "/usr/share/cluster/relaxng/metadata.rng";
        if has_programs(&["xmllint", schema]) {
            let mut xmllint = Command::new("xmllint");
            let out =
                xmllint.args(["--noout", "--relaxng", schema]).arg(file.path()).output().unwrap();
            assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        }
    }
}
