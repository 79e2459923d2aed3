//! Errors in executor settings, resource specifications and setup.

use std::path::PathBuf;

/// The failure of a running action is not an `Error`, but is reported in its outcome.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{found:?} is not a valid resource agent name; the resource is not managed; \
         write ocf:PROVIDER:TYPE, lsb:SCRIPT, systemd:UNIT or service:NAME"
    )]
    InvalidAgentName { found: String },
    #[error("the unit {template} is a template; name an instance after the @")]
    MissingUnitInstance { template: String },
    /// The name is unsafe in a path or an environment variable.
    #[error("{kind} {found:?} is not usable; the resource is not managed; {hint}")]
    InvalidName {
        /// For example `resource id` or `parameter`.
        kind: &'static str,
        found: String,
        hint: &'static str,
    },
    #[error("{setting} is {found}, but must be {allowed}; nothing runs; correct the settings")]
    InvalidSetting { setting: &'static str, found: String, allowed: String },
    #[error("cannot create {path}: {source}; resource agents need this directory for their state")]
    CreateDir { path: PathBuf, source: std::io::Error },
    /// The registry in which the guard finds a ticket's resources cannot be changed.
    #[error("{0}; check that /run has free space")]
    Registry(#[from] tierce_containment::Error),
    /// The unit's start permit cannot be granted.
    #[error(transparent)]
    Unit(#[from] crate::UnitError),
    #[error("metadata of {agent}: {reason}; its defaults are not known; set timeouts yourself")]
    Metadata { agent: String, reason: String },
}
