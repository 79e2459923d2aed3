//! The faults that can be injected into a device, independent of transports and device files.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tierce_tests::random::Random;

use crate::script::{DeviceScript, DeviceTransport};

/// A way in which a simulated fence device misbehaves or is unusual. docs/how-to/fence-simulator.md
/// describes each kind, and a test checks that none is missing there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DeviceFaultKind {
    None,
    AlreadyOff,
    #[value(name = "late")]
    DelayedOff,
    Stopping,
    Suspended,
    Unreadable,
    #[value(name = "missing")]
    PlugUnlisted,
    Removed,
    #[value(name = "other-words")]
    UnknownStateLabels,
    #[value(name = "other-plug")]
    WrongPlug,
    NameSaysOff,
    NameWithSpace,
    #[value(name = "two-digits")]
    TwoDigitPlugIds,
    ManyPlugs,
    NotUtf8,
    Refused,
    #[value(name = "expired")]
    SessionExpired,
    Denied,
    NotFound,
    Throttled,
    #[value(name = "failing")]
    InternalError,
    Busy,
    #[value(name = "empty")]
    EmptyResponse,
    Silence,
    #[value(name = "cut")]
    TruncatedResponse,
    Pause,
    #[value(name = "twice")]
    DuplicateResponse,
    BareNewline,
    LastLogin,
    EarlyPrompt,
    SessionLimit,
    ExpiredCertificate,
    OtherCertificate,
}

/// An error response, with its representation in each transport.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InjectedError {
    pub(crate) text: &'static str,
    pub(crate) http_status: u16,
    /// The error-status of RFC 3416.
    pub(crate) snmp_error_status: u8,
    pub(crate) ipmi_completion_code: u8,
}

impl DeviceFaultKind {
    /// Returns `None` for faults that do not replace the response with an error.
    pub(crate) fn injected_error(self) -> Option<InjectedError> {
        let (text, http_status, snmp_status, ipmi_completion_code) = match self {
            Self::Refused => ("The operation is not allowed now.", 409, 12, 0xd5),
            Self::SessionExpired => ("Your session has expired.", 401, 16, 0xd4),
            Self::Denied => ("Permission denied.", 403, 6, 0xd4),
            Self::NotFound => ("sh: command not found", 404, 2, 0xc1),
            Self::Throttled => ("Too many requests.", 429, 13, 0xc0),
            Self::InternalError => ("Internal failure.", 500, 5, 0xff),
            Self::Busy => ("The device is busy.", 503, 13, 0xc0),
            _ => return None,
        };
        Some(InjectedError {
            text,
            http_status,
            snmp_error_status: snmp_status,
            ipmi_completion_code,
        })
    }

    fn applies_to(self, script: &DeviceScript, transport: DeviceTransport) -> bool {
        let (labels, has_several_plugs) = (&script.power_labels, script.plugs.len() > 1);
        let terminal = matches!(transport, DeviceTransport::Ssh | DeviceTransport::Telnet);
        let web = matches!(transport, DeviceTransport::Http | DeviceTransport::Https);
        match self {
            _ if transport == DeviceTransport::Disk => matches!(self, Self::None | Self::Refused),
            Self::Suspended => labels.suspended.is_some(),
            Self::Unreadable => labels.unreadable.is_some(),
            Self::PlugUnlisted | Self::Removed | Self::WrongPlug => has_several_plugs,
            // IPMI reports the state as a bit, and some APIs as a boolean. Neither can carry an
            // unknown state label.
            Self::UnknownStateLabels => transport != DeviceTransport::Ipmi && labels.on != "true",
            Self::NameSaysOff | Self::NotUtf8 => script.uses_placeholder("${name}"),
            Self::NameWithSpace | Self::ManyPlugs => script.has_named_plugs,
            Self::TwoDigitPlugIds => has_several_plugs && script.plugs[0] == "1",
            // Only HTTP clients can distinguish these errors from the others.
            Self::SessionExpired | Self::Throttled | Self::InternalError => web,
            Self::Pause => terminal || transport == DeviceTransport::Tls,
            Self::DuplicateResponse => {
                terminal || matches!(transport, DeviceTransport::Snmp | DeviceTransport::Ipmi)
            }
            Self::BareNewline | Self::LastLogin | Self::EarlyPrompt => terminal,
            Self::SessionLimit => terminal || web || transport == DeviceTransport::Tls,
            Self::ExpiredCertificate | Self::OtherCertificate => {
                matches!(
                    transport,
                    DeviceTransport::Https | DeviceTransport::Tls | DeviceTransport::Smapi
                )
            }
            _ => true,
        }
    }
}

/// Returns `None` four times out of five.
pub(crate) fn maybe_pick_fault(
    rng: &mut Random,
    kinds: &[DeviceFaultKind],
) -> Option<DeviceFaultKind> {
    kinds.get(rng.index(kinds.len() * 5)).copied()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeviceFault {
    pub(crate) kind: DeviceFaultKind,
    /// If set, the device is healthy until it receives "off". It acknowledges that command without
    /// executing it, and then activates the fault.
    pub(crate) after_off: bool,
}

impl DeviceFault {
    pub(crate) const NONE: Self = Self { kind: DeviceFaultKind::None, after_off: false };

    /// Returns every fault that can be injected into this device over `transport`. Some kinds
    /// appear twice: once active from the start, and once activated by the "off" command.
    pub(crate) fn all_applicable(script: &DeviceScript, transport: DeviceTransport) -> Vec<Self> {
        use DeviceFaultKind::{
            Denied, EmptyResponse, Pause, PlugUnlisted, Silence, Stopping, TruncatedResponse,
            Unreadable,
        };
        let deferred = [
            DeviceFaultKind::None,
            Stopping,
            Unreadable,
            PlugUnlisted,
            Denied,
            EmptyResponse,
            Silence,
            TruncatedResponse,
            Pause,
        ];
        let immediate =
            DeviceFaultKind::value_variants().iter().map(|&kind| Self { kind, after_off: false });
        let faults = immediate.chain(deferred.map(|kind| Self { kind, after_off: true }));
        // Some devices list only running machines, as a SCSI disk lists only registered keys, so an
        // unlisted plug means "off". If such a device hid a running machine after the "off"
        // command, no agent could detect it, so that fault is left out.
        let only_running =
            script.uses_placeholder("${each running}") && !script.uses_placeholder("${each}");
        let is_undetectable =
            |fault: &Self| only_running && fault.after_off && fault.kind == PlugUnlisted;
        faults
            .filter(|fault| fault.kind.applies_to(script, transport) && !is_undetectable(fault))
            .collect()
    }
}

impl fmt::Display for DeviceFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind.to_possible_value().ok_or(fmt::Error)?;
        match (self.kind, self.after_off) {
            (DeviceFaultKind::None, true) => f.write_str("ignores-off"),
            (_, true) => write!(f, "{}-after-off", kind.get_name()),
            (_, false) => f.write_str(kind.get_name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_kind_is_documented_and_applies_to_a_device() {
        let page = include_str!("../../../docs/how-to/fence-simulator.md");
        let library = crate::script::load_all_device_scripts().unwrap();
        let faults: Vec<_> = library
            .iter()
            .flat_map(|script| DeviceFault::all_applicable(script, script.transports[0]))
            .collect();
        for &kind in DeviceFaultKind::value_variants() {
            let fault = DeviceFault { kind, after_off: false };
            assert!(page.contains(&format!("`{fault}`")) && faults.contains(&fault), "{fault}");
        }
    }
}
