//! Blocking client for the daemon's control socket.

use std::path::Path;

use tierce_api::query::ControlCall;
use tierce_rpc::{CallError, blocking};

use crate::fault_isolation::ArbitratorError;
use crate::limits::CONTROL_REPLY_TIMEOUT;

pub(crate) fn call_daemon<C: ControlCall>(
    socket: &Path,
    call: C,
) -> Result<C::Response, ArbitratorError> {
    blocking::call(socket, call, CONTROL_REPLY_TIMEOUT).map_err(|error| match error {
        CallError::Refused(view) => ArbitratorError::DaemonRefused(view),
        error => ArbitratorError::NoResponse {
            socket: socket.to_owned(),
            reason: error.to_string(),
            request_sent: !matches!(error, CallError::NotSent(_)),
        },
    })
}
