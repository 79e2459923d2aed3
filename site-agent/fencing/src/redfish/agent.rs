//! The program `fence_tierce_redfish`: reads FenceAgentAPI options, and runs the command with
//! [`execute`].

use std::process::ExitCode;

use super::{CertificateTrust, HttpsService, RedfishTarget, execute};
use crate::failure::Failure;
use crate::program::{AgentProgram, BMC_ACTIONS, BMC_PARAMETERS, BMC_SUCCESS_CONDITION, Parameter};

static PROGRAM: AgentProgram = AgentProgram {
    name: "fence_tierce_redfish",
    short_description: "Fence agent for BMCs with Redfish",
    success_condition: BMC_SUCCESS_CONDITION,
    actions: BMC_ACTIONS,
    shared_parameters: BMC_PARAMETERS,
    parameters: &[
        Parameter::new("ipport", "integer", "443", "TCP port of the service"),
        Parameter::new(
            "systems_uri",
            "string",
            "",
            "Path of the system; needed when the service has several",
        ),
        Parameter::new(
            "ca_file",
            "string",
            "/etc/ssl/certs/ca-certificates.crt",
            "Authorities whose certificates are trusted, or the service's own certificate",
        ),
        Parameter::new(
            "ssl_insecure",
            "boolean",
            "0",
            "Trust any certificate; unsafe on a shared network",
        ),
    ],
};

/// `lines` has the `name=value` format of the agent's stdin.
pub(crate) fn validate_parameters(lines: &str) -> Result<(), Failure> {
    PROGRAM.parse_lines(lines).validate().map(drop)
}

pub fn main() -> ExitCode {
    PROGRAM.run_bmc_agent(|options| {
        let system = options.get("systems_uri");
        let target = RedfishTarget {
            system_path: Some(system.to_owned()).filter(|system| !system.is_empty()),
            expected_guid: options.guid()?,
            power_timeout: options.duration("power_timeout")?,
        };
        let trust = if options.is_enabled("ssl_insecure") {
            CertificateTrust::Insecure
        } else {
            CertificateTrust::CaFile(options.get("ca_file").to_owned())
        };
        let account = (options.get("username"), options.resolve_password()?);
        let service = (options.get("ip"), options.port()?);
        let timeout = options.duration("login_timeout")?;
        let mut service = HttpsService::new(service, (account.0, &account.1), &trust, timeout)?;
        Ok(move |command, recorder: &_| execute(&mut service, &target, command, Some(recorder)))
    })
}
