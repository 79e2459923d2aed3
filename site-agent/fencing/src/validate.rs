//! Finds wrong parameters of our own agents before a fencing does.

use crate::device::Device;
use crate::failure::Failure;
use crate::{ipmi, redfish, sbd};

/// Whether the agent would accept the parameters of this device. It runs no program, and passes
/// every agent that is not one of Tierce's.
pub fn validate(device: &Device) -> Result<(), Failure> {
    let lines = device.parameters.iter().flat_map(|(name, value)| [name, "=", value, "\n"]);
    let lines: String = lines.collect();
    match device.agent.to_string().as_str() {
        "fence_tierce_ipmi" => ipmi::agent::check(&lines),
        "fence_tierce_redfish" => redfish::agent::check(&lines),
        sbd::AGENT => sbd::check(&lines),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_of_the_wrong_type_is_refused_by_its_name() {
        for (agent, name, good, bad) in [
            (sbd::AGENT, "assume_watchdog", "True", "maybe"),
            (sbd::AGENT, "devices", "/dev/a,/dev/b", "sdb"),
            (sbd::AGENT, "devices", "", "/dev/a,/dev/a"),
            ("fence_tierce_ipmi", "power_timeout", "20s", "soon"),
            ("fence_tierce_ipmi", "ipport", "623", "0"),
            ("fence_tierce_redfish", "ipport", "8443", "70000"),
        ] {
            let with = |value| validate(&Device::new("d", agent, [(name, value)]).unwrap());
            assert_eq!(with(good), Ok(()));
            assert!(with(bad).unwrap_err().said.contains(name), "{name}={bad}");
        }
    }
}
