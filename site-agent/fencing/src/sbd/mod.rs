//! SBD as a fence device: the node resets itself, and the proof is that its watchdog has fired.
//!
//! If the parameter `devices` names shared disks, the program `fence_tierce_sbd` writes a poison
//! pill to them. It runs as a separate process, because disk I/O can hang. Without disks, the
//! fencer only waits, because a node that has lost its quorum stops petting its watchdog.

mod agent;
#[cfg(test)]
mod tests;
mod watch;

use std::pin::pin;
use std::time::Duration;

use thiserror::Error;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_sbd::core::timeouts::SbdTimeouts;
use tierce_sbd::core::write_quorum;
use tokio::time::{sleep_until, timeout};

pub use agent::main;
pub(crate) use agent::validate_parameters;
pub use watch::DiskWatchers;

use crate::core::{DeviceCommand, DeviceResponse, PowerState};
use crate::device::Device;
use crate::failure::{Failure, FailureKind};
use crate::fencer::FencerSettings;
use crate::members::{NodeRingState, NodeRingStates, SbdWatchdogInfo};
use crate::reliability::is_flag_set;
use crate::request::AgentAction;
use crate::verdict::{ResetEvidence, ResetProof};
use crate::{agents, parameter};

pub const SBD_AGENT_PATH: &str = "fence_tierce_sbd";
/// After a successful fencing, the agent's last output line has this prefix, followed by the kind
/// of evidence and the watchdog timeout in milliseconds.
const PROOF_LINE_PREFIX: &str = "Ended:";

/// How long a fencing waits for `DiskWatchers` to verify at least one disk, in case the watchers
/// have only just started.
const WATCHER_STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// A condition that prevents an SBD device from proving that a node has reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, serde::Serialize, serde::Deserialize)]
pub enum SbdObstacle {
    #[error("the node runs no SBD")]
    NoSbd,
    /// The fence device has no disks, but the node does. Such a node survives a loss of quorum, so
    /// waiting proves nothing.
    #[error("the node lives on while it can read its disks, and the device has none")]
    NeedsDisks,
    /// A software or virtual watchdog pauses together with its machine, so it might not fire in
    /// time.
    #[error("the node has a software watchdog or is a virtual machine")]
    UntrustedWatchdog,
    /// The fence device lists different disks than the target node uses, or either the target or
    /// the local node has lost access to them.
    #[error("the node's writes do not show on enough disks of the device")]
    WritesNotVisible,
}

impl SbdObstacle {
    /// Finds an obstacle from what is already known about `member`, without disk access. Returns
    /// `None` if there is none, if the member has not published its boot information, or if the
    /// device is not SBD.
    pub fn detect(device: &Device, member: &NodeRingState) -> Option<Self> {
        let boot = member.boot.as_ref().filter(|_| device.is_sbd())?;
        let Some(watchdog) = boot.watchdog else { return Some(Self::NoSbd) };
        let disks = configured_disks(device);
        let visible = disks.iter().filter(|disk| member.verified_sbd_disks.contains(*disk)).count();
        if disks.is_empty() && watchdog.disk_count > 0 {
            Some(Self::NeedsDisks)
        } else if !watchdog.is_hardware && !is_flag_set(&device.parameters, "assume_watchdog") {
            Some(Self::UntrustedWatchdog)
        } else {
            let too_few = !disks.is_empty() && visible < write_quorum(watchdog.disk_count.into());
            (too_few && member.is_in_ring).then_some(Self::WritesNotVisible)
        }
    }

    pub fn remedy(self, device: &str) -> Remedy {
        match self {
            Self::NoSbd => remedy!("add [sbd] to its agent.toml, and restart tierce-agent there"),
            Self::NeedsDisks => Tierce::ClusterSet(&device, &"devices", &"DISK").into(),
            Self::UntrustedWatchdog => remedy!(
                "if it cannot pause and go on: {}",
                Tierce::ClusterSet(&device, &"assume_watchdog", &1)
            ),
            Self::WritesNotVisible => {
                remedy!("on each node: {}; {device} needs the same disks", Tierce::SbdList)
            }
        }
    }
}

/// True if the member uses shared disks, but its writes have not been observed on some disk of this
/// device.
pub fn has_unverified_disk(device: &Device, member: &NodeRingState) -> bool {
    let has_disks = member.watchdog().is_some_and(|watchdog| watchdog.disk_count > 0);
    device.is_sbd()
        && has_disks
        && configured_disks(device).iter().any(|disk| !member.verified_sbd_disks.contains(disk))
}

fn configured_disks(device: &Device) -> Vec<String> {
    let devices = device.parameters.get("devices").map_or("", |list| parameter::unquote(list));
    parameter::split_list(devices).collect()
}

/// Parses the proof from the last line that `fence_tierce_sbd` printed. See `PROOF_LINE_PREFIX` for
/// the format.
pub(crate) fn parse_reset_proof(stdout: &str) -> Option<ResetProof> {
    let mut fields =
        stdout.lines().next_back()?.strip_prefix(PROOF_LINE_PREFIX)?.split_whitespace();
    let name = fields.next()?;
    let evidence = ResetEvidence::ALL.into_iter().find(|evidence| evidence.as_str() == name)?;
    Some(ResetProof { evidence, watchdog_timeout_ms: fields.next()?.parse().ok()? })
}

/// How long the fencer must wait until it is certain that this watchdog has reset a node that does
/// not answer.
pub fn proof_delay_for_silent_node(watchdog: SbdWatchdogInfo) -> Duration {
    SbdTimeouts { watchdog: watchdog.timeout, petting_grace: watchdog.petting_grace }
        .silent_victim_wait()
}

fn failed_response(kind: FailureKind, message: impl AsRef<str>) -> DeviceResponse {
    DeviceResponse::Failed(Failure::new(kind, message))
}

/// Runs a command on an SBD device. If the node's entry in `NodeRingStates` changes meanwhile, the
/// command starts again, because the proof depends on that entry. If the node rejoins the ring, the
/// command fails.
pub(crate) async fn execute_command(
    settings: &FencerSettings,
    command: &DeviceCommand,
    stop: impl Future<Output = ()>,
) -> DeviceResponse {
    let disks = configured_disks(&command.device);
    let has_disks = !disks.is_empty();
    let Some(node) = command.node.as_deref().filter(|_| command.action != AgentAction::Metadata)
    else {
        return if has_disks || command.action == AgentAction::Metadata {
            agents::run_agent(settings, command, "", stop).await
        } else {
            DeviceResponse::Success
        };
    };
    let members = &settings.members;
    let (mut stop, join_count) = (pin!(stop), members.get(node).join_count);
    let mut updates = members.subscribe();
    let watched = async {
        while has_disks && unverified_disks(settings, node, &disks) == disks {
            drop(updates.changed().await);
        }
    };
    tokio::select! {
        () = &mut stop => return failed_response(FailureKind::Interrupted, "the command was \
             cancelled"),
        _ = timeout(WATCHER_STARTUP_TIMEOUT, watched) => {}
    }
    loop {
        let member = members.get(node);
        if member.join_count != join_count {
            return failed_response(
                FailureKind::Interrupted,
                "the node has joined the ring again meanwhile",
            );
        }
        let (mut stopped, mut changed) = (false, false);
        let interrupt = async {
            tokio::select! {
                () = &mut stop => stopped = true,
                () = members.wait_for_change(node, &member) => changed = true,
            }
        };
        let response = match SbdObstacle::detect(&command.device, &member) {
            // Do not give up on `WritesNotVisible`: the node may still acknowledge a poison pill,
            // so let the agent try.
            Some(obstacle) if obstacle != SbdObstacle::WritesNotVisible => {
                let message = format!("{obstacle}; {}", obstacle.remedy(command.device.name()));
                return failed_response(FailureKind::Unproven, message);
            }
            _ if has_disks => {
                let ring_parameters =
                    format_ring_parameters(&member, &unverified_disks(settings, node, &disks));
                agents::run_agent(settings, command, &ring_parameters, interrupt).await
            }
            _ => execute_diskless_command(members, node, &member, command, interrupt).await,
        };
        if stopped {
            return failed_response(FailureKind::Interrupted, "the command was cancelled");
        }
        if !changed && members.get(node) == member {
            return response;
        }
    }
}

/// Returns the disks that may be stale copies, because `node` was not seen writing to them. If
/// `node` never shared a ring with the local node, the local node's own writes verify a disk
/// instead. Returns no disks while the local node is outside a ring, because no watchers run then.
fn unverified_disks(settings: &FencerSettings, node: &str, disks: &[String]) -> Vec<String> {
    let (local, victim) = (settings.members.get(&settings.local_node), settings.members.get(node));
    let writes =
        if victim.join_count > 0 { &victim.verified_sbd_disks } else { &local.verified_sbd_disks };
    disks.iter().filter(|disk| local.is_in_ring && !writes.contains(*disk)).cloned().collect()
}

fn format_ring_parameters(member: &NodeRingState, unverified: &[String]) -> String {
    let boot = member.boot.as_ref().map_or("", |boot| &boot.id);
    let (isolated, unverified) = (u8::from(member.lost_since.is_some()), unverified.join(","));
    format!("boot_id={boot}\nisolated={isolated}\nunverified={unverified}\n")
}

async fn execute_diskless_command(
    members: &NodeRingStates,
    node: &str,
    member: &NodeRingState,
    command: &DeviceCommand,
    interrupt: impl Future<Output = ()>,
) -> DeviceResponse {
    let Some((boot, watchdog)) = member.boot.as_ref().and_then(|b| Some((&b.id, b.watchdog?)))
    else {
        let message = "the ring has not seen the node arm a watchdog since it last joined";
        return failed_response(FailureKind::Unproven, message);
    };
    match (command.action, member.lost_since) {
        (AgentAction::Status, None) => return DeviceResponse::Power(PowerState::On),
        (AgentAction::Off | AgentAction::Reboot, None) => {
            members.update(node, |member| member.boot_to_reset = Some(boot.clone()));
        }
        (AgentAction::Off | AgentAction::Reboot, Some(_)) => {}
        _ => {
            return failed_response(
                FailureKind::NoReading,
                "a watchdog cannot tell the power state",
            );
        }
    }
    let proof_at = member
        .lost_since
        .map(|lost| lost + proof_delay_for_silent_node(watchdog))
        .filter(|at| *at <= command.deadline);
    tokio::select! {
        () = interrupt => failed_response(FailureKind::Interrupted, ""),
        () = sleep_until(proof_at.unwrap_or(command.deadline).into()) => match proof_at {
            Some(_) => DeviceResponse::SelfReset(ResetProof {
                evidence: ResetEvidence::Isolated,
                watchdog_timeout_ms: watchdog.timeout.as_millis() as u64,
            }),
            None => failed_response(FailureKind::TimedOut, "the node was not out of the ring long \
                 enough"),
        },
    }
}
