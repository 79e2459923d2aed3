//! Drives the sender with one thread per disk, so that a hanging disk does not delay the others.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use thiserror::Error;

use crate::admin::random_uuid;
use crate::core::format::DiskFault;
use crate::core::sender::{NoProofReason, PillEvidence, PillRequest, PillSender};
use crate::core::timeouts::SENDER_POLL_INTERVAL;
use crate::disk::Disk;

/// The victim's reset could not be proved, so it may still be running.
#[derive(Debug, Error)]
#[error("{reason}{}", disk_faults.iter().flat_map(|fault| ["; ", fault]).collect::<String>())]
pub struct UnprovenResetError {
    pub reason: NoProofReason,
    /// One `PATH: REASON` entry per unusable disk.
    pub disk_faults: Vec<String>,
}

/// If the disks show no usable receiver for the victim, the sender keeps reading for this long
/// before it gives up, because the receiver may just be starting.
const RECEIVER_STARTUP_GRACE: Duration = Duration::from_millis(500);

fn lock_sender(sender: &Mutex<PillSender>) -> MutexGuard<'_, PillSender> {
    sender.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sends a pill and waits for the proof. Returns the evidence and the victim's watchdog timeout,
/// which is zero if it is not known.
///
/// The thread of a hanging disk outlives the call, so call this in a dedicated process.
///
/// # Errors
///
/// Fails if there is no proof within `timeout`, or earlier if the disks show that none is possible.
pub fn send_pill(
    paths: &[PathBuf],
    request: PillRequest,
    timeout: Duration,
) -> Result<(PillEvidence, Duration), UnprovenResetError> {
    let started_at = Instant::now();
    let sender = Arc::new(Mutex::new(PillSender::new(request, paths.len(), random_uuid())));
    for (index, path) in paths.iter().enumerate() {
        let (mut disk, sender) = (Disk::new(path), Arc::downgrade(&sender));
        std::thread::spawn(move || {
            let mut write_fault = None;
            while let Some(sectors) =
                sender.upgrade().map(|sender| lock_sender(&sender).sectors_to_read(index))
            {
                let read_started_at = started_at.elapsed();
                let image = disk.read_image(sectors);
                let Some(sender) = sender.upgrade() else { return };
                let mut state = lock_sender(&sender);
                let pill = state.handle_read(index, read_started_at, started_at.elapsed(), image);
                // The read has cleared the fault, and the timeout can come during the next write.
                if let Some(fault) = write_fault.filter(|_| pill.is_some()) {
                    state.record_write_fault(index, fault);
                }
                drop(state);
                write_fault = pill.and_then(|pill| disk.write_sector(&pill).err());
                if let Some(fault) = write_fault {
                    lock_sender(&sender).record_write_fault(index, fault);
                }
                drop(sender);
                std::thread::sleep(SENDER_POLL_INTERVAL);
            }
        });
    }
    loop {
        std::thread::sleep(SENDER_POLL_INTERVAL / 2);
        let (sender, now) = (lock_sender(&sender), started_at.elapsed());
        if let Some(evidence) = sender.reset_evidence(now) {
            return Ok((evidence, sender.victim_timeouts().unwrap_or_default().watchdog));
        }
        let have_all_responded = !sender.disk_faults().contains(&Some(DiskFault::Unresponsive));
        let is_hopeless = match sender.victim_timeouts() {
            Ok(times) => {
                now >= times.silent_victim_wait()
                    && sender.no_proof_reason() == NoProofReason::UnverifiedDisks
            }
            Err(_) => now >= RECEIVER_STARTUP_GRACE && have_all_responded,
        };
        if now >= timeout || is_hopeless {
            return Err(UnprovenResetError::from_sender(&sender, paths));
        }
    }
}

impl UnprovenResetError {
    pub(crate) fn from_sender(sender: &PillSender, paths: &[PathBuf]) -> Self {
        let describe = |(path, fault): (&PathBuf, &Option<DiskFault>)| {
            Some(format!("{}: {}", path.display(), (*fault)?))
        };
        let disk_faults = paths.iter().zip(sender.disk_faults()).filter_map(describe).collect();
        Self { reason: sender.no_proof_reason(), disk_faults }
    }
}
