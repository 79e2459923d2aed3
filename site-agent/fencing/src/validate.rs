//! Validates the parameters of Tierce's own agents before a fencing depends on them.

use crate::device::Device;
use crate::failure::Failure;
use crate::{ipmi, redfish, sbd};

/// Checks the device's parameters without running its agent. Devices with third-party agents always
/// pass.
///
/// # Errors
///
/// Fails if a value does not have its parameter's type, or the list of SBD disks is invalid.
pub fn validate_device(device: &Device) -> Result<(), Failure> {
    let lines = device.parameters.iter().flat_map(|(name, value)| [name, "=", value, "\n"]);
    let lines: String = lines.collect();
    match device.agent.to_string().as_str() {
        "fence_tierce_ipmi" => ipmi::agent::validate_parameters(&lines),
        "fence_tierce_redfish" => redfish::agent::validate_parameters(&lines),
        sbd::SBD_AGENT_PATH => sbd::validate_parameters(&lines),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_value_is_rejected_with_parameter_name() {
        for (agent, name, good, bad) in [
            (sbd::SBD_AGENT_PATH, "assume_watchdog", "True", "maybe"),
            (sbd::SBD_AGENT_PATH, "devices", "/dev/a,/dev/b", "sdb"),
            (sbd::SBD_AGENT_PATH, "devices", "", "/dev/a,/dev/a"),
            ("fence_tierce_ipmi", "power_timeout", "20s", "soon"),
            ("fence_tierce_ipmi", "ipport", "623", "0"),
            ("fence_tierce_redfish", "ipport", "8443", "70000"),
        ] {
            let validate_value =
                |value| validate_device(&Device::new("d", agent, [(name, value)]).unwrap());
            assert_eq!(validate_value(good), Ok(()));
            assert!(validate_value(bad).unwrap_err().message.contains(name), "{name}={bad}");
        }
    }
}
