//! `fence_tierce_ipmi`: the FenceAgentAPI around [`obey`].

use std::process::ExitCode;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;

use super::{Privilege, Suite, Target, Udp, obey};
use crate::failure::{Failure, FailureKind};
use crate::program::{ACTIONS, COMMON, Options, Program, SUCCESS, wrong};
use crate::text;

static PROGRAM: Program = Program {
    name: "fence_tierce_ipmi",
    about: "Fence agent for BMCs with IPMI 2.0",
    success: SUCCESS,
    actions: ACTIONS,
    shared: COMMON,
    parameters: &[
        ("ipport", "integer", "623", "UDP port of the BMC"),
        ("privlvl", "string", "operator", "Privilege to ask for: user, operator, administrator"),
        ("cipher", "string", "17,3", "Cipher suites to try, in this order"),
    ],
};

/// Checks the parameters of a device, which come as the lines of the agent's input.
pub(crate) fn check(lines: &str) -> Result<(), Failure> {
    PROGRAM.of_lines(lines).checked().map(drop)
}

/// The program.
pub fn main() -> ExitCode {
    PROGRAM.main(|options| {
        let (target, port) = (target(options)?, options.port()?);
        let host = options.get("ip").to_owned();
        Ok(move |order, recorder: &_| {
            let failed = |kind, e: &dyn std::fmt::Display| Failure::new(kind, e.to_string());
            let mut random = [0; 32];
            getrandom::fill(&mut random).map_err(|e| failed(FailureKind::Broken, &e))?;
            let network = Udp::open(&host, port);
            let mut network = network.map_err(|e| failed(FailureKind::Unreachable, &e))?;
            obey(&mut network, &target, order, random, Some(recorder))
        })
    })
}

fn target(options: &Options) -> Result<Target, Failure> {
    let privilege = match options.get("privlvl") {
        "user" => Privilege::User,
        "operator" => Privilege::Operator,
        "administrator" => Privilege::Administrator,
        other => return Err(wrong(format!("privlvl {other}: user, operator, administrator"))),
    };
    let suite = |name: String| match name.as_str() {
        "3" => Ok(Suite::Sha1),
        "17" => Ok(Suite::Sha256),
        _ => Err(wrong(format!("cipher suite {name}: known are 17 and 3"))),
    };
    let guid = options.guid()?.and_then(|guid| HEX.decode(guid.as_bytes()).ok());
    let (user, password) = (options.get("username"), options.password()?);
    if user.len() > 16 || password.len() > 20 {
        let said = "IPMI 2.0 knows users of up to 16 and passwords of up to 20 octets";
        return Err(Failure::new(FailureKind::Credentials, said));
    }
    Ok(Target {
        user: user.to_owned(),
        password,
        privilege,
        suites: text::list(options.get("cipher")).map(suite).collect::<Result<_, _>>()?,
        guid: guid.and_then(|guid| guid.try_into().ok()),
        answer_time: options.time("login_timeout")?,
        power_time: options.time("power_timeout")?,
    })
}
