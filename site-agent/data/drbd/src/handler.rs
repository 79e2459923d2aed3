//! DRBD's `fence-peer` handler (B1, B4). The kernel starts it, so it has no configuration.

use std::process::ExitCode;
use std::time::Duration;

use tierce_drbd_rules::{FenceDecision, Stamp, decide_fencing};
use tierce_driver_api::{Context as _, Result, bail};

use crate::device::read_state;
use crate::records::{Permit, Record, Records};

/// The argument of `tierce-driver` that selects the handler.
pub const FENCE_PEER_COMMAND: &str = "drbd-fence-peer";
/// Tells DRBD that the peer will not be promoted. DRBD keeps its writes frozen after status 1.
const PEER_IS_OUTDATED: u8 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const STEP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Waits until the resource in `DRBD_RESOURCE` may go on alone, or until that is ruled out.
pub fn run_fence_peer_handler() -> ExitCode {
    match wait_for_consent() {
        Ok(()) => ExitCode::from(PEER_IS_OUTDATED),
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn wait_for_consent() -> Result<()> {
    let resource = std::env::var("DRBD_RESOURCE").context("only DRBD runs this command")?;
    let records = Records::new(&resource)?;
    loop {
        let permit: Permit =
            records.read(Record::Permit)?.context("Tierce has not promoted this disk")?;
        let state = read_state(&permit.minors)?.context("the resource is down")?;
        let decide = || -> Result<_> {
            Ok(decide_fencing(&state, permit.authority(), records.exists(Record::AwaitsPeer)?))
        };
        match decide()? {
            FenceDecision::Refuse => bail!("{resource} may not go on alone"),
            FenceDecision::Wait => std::thread::sleep(POLL_INTERVAL),
            FenceDecision::AllowPromotion => return Ok(()),
            FenceDecision::StepAndResume => {
                // DRBD calls the handler only once, so it must outlast a full disk.
                if records.advance(Stamp::alone).is_err() {
                    std::thread::sleep(STEP_RETRY_DELAY);
                } else if decide()? == FenceDecision::StepAndResume {
                    // The step has waited for a disk, and the lease could have ended meanwhile.
                    return Ok(());
                }
            }
        }
    }
}
