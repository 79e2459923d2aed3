//! The program `fence_tierce_ipmi`: reads FenceAgentAPI options, and runs the command with
//! `execute_power_command`.

use std::process::ExitCode;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;

use super::{CipherSuite, IpmiTarget, Privilege, UdpNetwork, execute_power_command};
use crate::failure::{Failure, FailureKind};
use crate::parameter;
use crate::program::{
    AgentOptions, AgentProgram, BMC_ACTIONS, BMC_PARAMETERS, BMC_SUCCESS_DESCRIPTION,
    ParameterSpec, usage_failure,
};

static IPMI_AGENT_PROGRAM: AgentProgram = AgentProgram {
    name: "fence_tierce_ipmi",
    short_description: "Fence agent for BMCs with IPMI 2.0",
    success_description: BMC_SUCCESS_DESCRIPTION,
    actions: BMC_ACTIONS,
    shared_parameters: BMC_PARAMETERS,
    specific_parameters: &[
        ParameterSpec::new("ipport", "integer", "623", "UDP port of the BMC"),
        ParameterSpec::new(
            "privlvl",
            "string",
            "operator",
            "Privilege to ask for: user, operator, administrator",
        ),
        ParameterSpec::new("cipher", "string", "17,3", "Cipher suites to try, in this order"),
    ],
};

/// `lines` has the `name=value` format of the agent's stdin.
pub(crate) fn validate_parameters(lines: &str) -> Result<(), Failure> {
    IPMI_AGENT_PROGRAM.parse_option_lines(lines).validate().map(drop)
}

pub fn main() -> ExitCode {
    IPMI_AGENT_PROGRAM.run_bmc_agent(|options| {
        let (target, port) = (parse_target(options)?, options.ip_port()?);
        let host = options.get("ip").to_owned();
        Ok(move |command, recorder: &_| {
            let failed = |kind, e: &dyn std::fmt::Display| Failure::new(kind, e.to_string());
            let mut random = [0; 32];
            getrandom::fill(&mut random).map_err(|e| failed(FailureKind::Broken, &e))?;
            let network = UdpNetwork::connect(&host, port);
            let mut network = network.map_err(|e| failed(FailureKind::Unreachable, &e))?;
            execute_power_command(&mut network, &target, command, random, Some(recorder))
        })
    })
}

fn parse_target(options: &AgentOptions) -> Result<IpmiTarget, Failure> {
    let privilege = match options.get("privlvl") {
        "user" => Privilege::User,
        "operator" => Privilege::Operator,
        "administrator" => Privilege::Administrator,
        other => {
            return Err(usage_failure(format!(
                "privlvl {other}: expected user, operator or administrator"
            )));
        }
    };
    let suite = |name: String| match name.as_str() {
        "3" => Ok(CipherSuite::Sha1),
        "17" => Ok(CipherSuite::Sha256),
        _ => Err(usage_failure(format!("cipher suite {name}: only 17 and 3 are supported"))),
    };
    let guid = options.expected_guid()?.and_then(|guid| HEX.decode(guid.as_bytes()).ok());
    let (user, password) = (options.get("username"), options.resolve_password()?);
    if user.len() > 16 || password.len() > 20 {
        let message = "IPMI 2.0 limits user names to 16 bytes and passwords to 20 bytes";
        return Err(Failure::new(FailureKind::Credentials, message));
    }
    Ok(IpmiTarget {
        user: user.to_owned(),
        password,
        privilege,
        cipher_suites: parameter::split_list(options.get("cipher"))
            .map(suite)
            .collect::<Result<_, _>>()?,
        expected_guid: guid.and_then(|guid| guid.try_into().ok()),
        response_timeout: options.get_duration("login_timeout")?,
        power_change_timeout: options.get_duration("power_timeout")?,
    })
}
