//! The program `fence_tierce_redfish`: reads FenceAgentAPI options, and runs the command with
//! [`execute`].

use std::process::ExitCode;

use super::{CertificateTrust, HttpsService, RedfishTarget, execute};
use crate::failure::Failure;
use crate::program::{
    AgentProgram, BMC_ACTIONS, BMC_PARAMETERS, BMC_SUCCESS_DESCRIPTION, ParameterSpec,
};

static REDFISH_AGENT: AgentProgram = AgentProgram {
    name: "fence_tierce_redfish",
    short_description: "Fence agent for BMCs with Redfish",
    success_description: BMC_SUCCESS_DESCRIPTION,
    actions: BMC_ACTIONS,
    shared_parameters: BMC_PARAMETERS,
    specific_parameters: &[
        ParameterSpec::new("ipport", "integer", "443", "TCP port of the service"),
        ParameterSpec::new(
            "systems_uri",
            "string",
            "",
            "Path of the system; needed when the service has several",
        ),
        ParameterSpec::new(
            "ca_file",
            "string",
            "/etc/ssl/certs/ca-certificates.crt",
            "Authorities whose certificates are trusted, or the service's own certificate",
        ),
        ParameterSpec::new(
            "ssl_insecure",
            "boolean",
            "0",
            "Trust any certificate; unsafe on a shared network",
        ),
    ],
};

/// `lines` has the `name=value` format of the agent's stdin.
pub(crate) fn validate_parameters(lines: &str) -> Result<(), Failure> {
    REDFISH_AGENT.parse_option_lines(lines).validate().map(drop)
}

pub fn main() -> ExitCode {
    REDFISH_AGENT.run_bmc_agent(|options| {
        let system = options.get("systems_uri");
        let target = RedfishTarget {
            system_path: Some(system.to_owned()).filter(|system| !system.is_empty()),
            expected_guid: options.expected_guid()?,
            power_timeout: options.get_duration("power_timeout")?,
        };
        let trust = if options.is_enabled("ssl_insecure") {
            CertificateTrust::Insecure
        } else {
            CertificateTrust::CaFile(options.get("ca_file").to_owned())
        };
        let account = (options.get("username"), options.resolve_password()?);
        let service = (options.get("ip"), options.ip_port()?);
        let timeout = options.get_duration("login_timeout")?;
        let mut service = HttpsService::new(service, (account.0, &account.1), &trust, timeout)?;
        Ok(move |command, recorder: &_| execute(&mut service, &target, command, Some(recorder)))
    })
}
