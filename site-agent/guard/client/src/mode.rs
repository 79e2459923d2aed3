//! The configuration setting `last-resort`, which selects the guard's last resort or turns the
//! guard off.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tierce_guard::LastResortSpec;

/// Serialized as `off`, or as the value of the guard's `--last-resort`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuardMode {
    Off,
    On(LastResortSpec),
}

impl GuardMode {
    /// The guard kills the service's processes. This is the default.
    pub const KILL: Self = Self::On(LastResortSpec::Kill);

    /// True for `watchdog` and `sysrq`, and also for `record`, which stands in for a reset in
    /// tests.
    pub fn resets_machine(&self) -> bool {
        *self != Self::Off && *self != Self::KILL
    }

    pub fn watchdog_device(&self) -> Option<&Path> {
        match self {
            Self::On(LastResortSpec::Watchdog(device)) => Some(device),
            _ => None,
        }
    }

    /// Unlike `Display`, omits the path. Used in status output.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On(last_resort) => last_resort.name(),
        }
    }
}

impl fmt::Display for GuardMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str(self.name()),
            Self::On(last_resort) => last_resort.fmt(f),
        }
    }
}

impl Serialize for GuardMode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for GuardMode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const FORMS: &[&str] = &["watchdog", "sysrq", "kill", "record:PATH", "off"];
        match String::deserialize(deserializer)?.as_str() {
            "off" => Ok(Self::Off),
            text => text.parse().map(Self::On).map_err(|_| de::Error::unknown_variant(text, FORMS)),
        }
    }
}
