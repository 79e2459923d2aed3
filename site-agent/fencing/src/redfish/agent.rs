//! `fence_tierce_redfish`: the FenceAgentAPI around [`obey`].

use std::process::ExitCode;

use super::{Https, Target, Trust, obey};
use crate::failure::Failure;
use crate::program::{ACTIONS, COMMON, Program, SUCCESS};

static PROGRAM: Program = Program {
    name: "fence_tierce_redfish",
    about: "Fence agent for BMCs with Redfish",
    success: SUCCESS,
    actions: ACTIONS,
    shared: COMMON,
    parameters: &[
        ("ipport", "integer", "443", "TCP port of the service"),
        ("systems_uri", "string", "", "Path of the system; needed when the service has several"),
        (
            "ca_file",
            "string",
            "/etc/ssl/certs/ca-certificates.crt",
            "Authorities whose certificates are trusted, or the service's own certificate",
        ),
        ("ssl_insecure", "boolean", "0", "Trust any certificate: not on a network that others use"),
    ],
};

/// Checks the parameters of a device, which come as the lines of the agent's input.
pub(crate) fn check(lines: &str) -> Result<(), Failure> {
    PROGRAM.of_lines(lines).checked().map(drop)
}

/// The program.
pub fn main() -> ExitCode {
    PROGRAM.main(|options| {
        let system = options.get("systems_uri");
        let target = Target {
            system: Some(system.to_owned()).filter(|system| !system.is_empty()),
            guid: options.guid()?,
            power_time: options.time("power_timeout")?,
        };
        let trust = if options.is_set("ssl_insecure") {
            Trust::Anybody
        } else {
            Trust::File(options.get("ca_file").to_owned())
        };
        let account = (options.get("username"), options.password()?);
        let service = (options.get("ip"), options.port()?);
        let time = options.time("login_timeout")?;
        let mut service = Https::new(service, (account.0, &account.1), &trust, time)?;
        Ok(move |order, recorder: &_| obey(&mut service, &target, order, Some(recorder)))
    })
}
