//! Runs agent processes, and optionally records device responses on a [`Cassette`].

pub mod cassette;
pub(crate) mod process;

use std::time::Instant;

pub use cassette::{Cassette, CassetteError, Recorder};
use process::{Invocation, ProcessExit, ProcessOutput};

#[derive(Clone, Debug, Default)]
pub enum IoMode {
    #[default]
    Live,
    /// Commands go to real devices, as with `Live`, and the responses are also recorded.
    Recording(Recorder),
}

/// A request as a cassette stores it: without secrets, addresses, or numbers that differ each time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CassetteKey {
    /// The request in one line, such as `status` or `get /redfish/v1/Systems`.
    pub request: String,
    /// True if the request switches the power. Later responses are then recorded on separate
    /// tracks, because the device answers differently afterwards.
    pub changes_power: bool,
}

impl IoMode {
    /// Returns when the process exits, the deadline passes or `stop` completes.
    pub(crate) async fn run_process(
        &self,
        key: &CassetteKey,
        invocation: Invocation,
        deadline: Instant,
        stop: impl Future<Output = ()>,
    ) -> ProcessOutput {
        match self {
            Self::Live => process::run_invocation(invocation, deadline, stop).await,
            Self::Recording(recorder) => {
                let started_at = Instant::now();
                let secrets = invocation.secrets.clone();
                let output = process::run_invocation(invocation, deadline, stop).await;
                // A cancelled process has no response to record.
                if output.exit != ProcessExit::Cancelled {
                    recorder.record(
                        key,
                        started_at.elapsed(),
                        output.to_recorded_response(&secrets),
                    );
                }
                output
            }
        }
    }
}
