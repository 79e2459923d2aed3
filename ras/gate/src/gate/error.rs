//! The gate's errors, and how the kernel's error numbers map to them.

use crate::limits::MAX_GUARDED_ADDRESSES;
use crate::vip::VipError;
use nix::errno::Errno;
use std::net::IpAddr;
use std::time::Duration;
use thiserror::Error;

/// The failure of a gate operation. Where the protection of the service addresses is affected, the
/// message says how.
#[derive(Debug, Error)]
pub enum GateError {
    #[error(
        "not permitted to set nftables rules: the service address is not gated by the kernel \
         (layer L1 is missing); run with CAP_NET_ADMIN"
    )]
    NotPermitted,
    #[error(
        "this kernel has no nf_tables ({0}): the service address is not gated by the kernel \
         (layer L1 is missing); load nf_tables or rely on the guard alone"
    )]
    Unsupported(Errno),
    /// Another program has removed or changed the table.
    #[error(
        "table inet tierce is gone or damaged: service addresses are NOT gated now; find what \
         flushed the rules (nft flush ruleset, a firewall reload), then open the gate again"
    )]
    TableMissing,
    #[error("gate not opened: only {0:?} left of the lease, less than the minimum kernel timeout")]
    LeaseTooShort(Duration),
    #[error("gate not opened: a lease of {0:?} exceeds the maximum")]
    LeaseTooLong(Duration),
    /// The machine was suspended, and so were the kernel's timeouts.
    #[error(
        "the clocks jumped by {0:?} (the machine was suspended): every address was shut; renew \
         only after the lease has been confirmed again"
    )]
    ClockJumped(Duration),
    #[error("{0} is not guarded: protect it first")]
    NotGuarded(IpAddr),
    #[error("cannot guard {0}: the limit of {MAX_GUARDED_ADDRESSES} addresses is reached")]
    TooManyAddresses(IpAddr),
    #[error(transparent)]
    SourceSelection(VipError),
    #[error("nf_tables, {operation}: {errno}; open addresses shut when their leases expire")]
    Kernel { operation: &'static str, errno: Errno },
}

pub(super) fn errno_mapper(operation: &'static str) -> impl Fn(Errno) -> GateError {
    move |errno| match errno {
        Errno::EPERM | Errno::EACCES => GateError::NotPermitted,
        Errno::EOPNOTSUPP | Errno::EPROTONOSUPPORT | Errno::EAFNOSUPPORT => {
            GateError::Unsupported(errno)
        }
        errno => GateError::Kernel { operation, errno },
    }
}

/// Requests refer only to the gate's objects, so `ENOENT` means that another program removed one.
pub(super) fn table_error_from_errno(operation: &'static str, errno: Errno) -> GateError {
    if errno == Errno::ENOENT { GateError::TableMissing } else { errno_mapper(operation)(errno) }
}
