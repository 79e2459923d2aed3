//! The program `fence_tierce_sbd`: reads FenceAgentAPI options, and sends a poison pill with
//! `tierce_sbd`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use tierce_sbd::admin::{self, DiskListing};
use tierce_sbd::core::format::{MailboxCommand, SlotName};
use tierce_sbd::core::sender::{NoProofReason, PillEvidence, PillRequest};
use tierce_sbd::core::{MAX_DISKS, write_quorum};
use tierce_sbd::{DiskError, UnprovenResetError};

use super::{PROOF_LINE_PREFIX, watch};
use crate::failure::{Failure, FailureKind};
use crate::parameter;
use crate::program::{AgentOptions, AgentProgram, ParameterSpec, usage_failure};
use crate::verdict::ResetEvidence;

static SBD_AGENT: AgentProgram = AgentProgram {
    name: super::SBD_AGENT_PATH,
    short_description: "Fence agent that sends a poison pill over shared disks (SBD)",
    success_description: "It succeeds only when the watchdog of the node must have fired",
    actions: &["off", "reboot", "status", "monitor", "watch", "metadata", "validate-all"],
    shared_parameters: &[],
    specific_parameters: &[
        ParameterSpec::new("action", "string", "reboot", "Fencing action"),
        ParameterSpec::new(
            "devices",
            "string",
            "",
            "One to three shared disks, with commas; none: diskless",
        ),
        ParameterSpec::new("plug", "string", "", "Name of the slot; default: the name of the node"),
        ParameterSpec::new("nodename", "string", "", "Name of the node"),
        ParameterSpec::new(
            "assume_watchdog",
            "boolean",
            "0",
            "Trust sbd nodes, software watchdogs and guests",
        ),
        ParameterSpec::new(
            "crashdump",
            "boolean",
            "0",
            "Crash the kernel of the node, so that it writes a dump",
        ),
        ParameterSpec::new("power_timeout", "second", "3600", "How long to wait for the proof"),
        ParameterSpec::new("delay", "second", "0", "Wait before the pill is sent"),
        ParameterSpec::new("boot_id", "string", "", "Set by Tierce: the boot that has to end"),
        ParameterSpec::new(
            "isolated",
            "boolean",
            "0",
            "Set by Tierce: the node is outside the quorate ring",
        ),
        ParameterSpec::new(
            "unverified",
            "string",
            "",
            "Set by Tierce: the disks that may be copies",
        ),
    ],
};

const DISK_OPERATION_TIMEOUT: Duration = Duration::from_secs(6);

pub fn main() -> ExitCode {
    SBD_AGENT.run(|options| {
        let disks = parse_disks(options)?;
        match options.get("action") {
            "validate-all" => {}
            _ if disks.is_empty() => {
                return Err(usage_failure(
                    "devices is missing; only Tierce's nodes can do without disks",
                ));
            }
            "monitor" => drop(require_disk_quorum(admin::run_on_each_disk(
                &disks,
                DISK_OPERATION_TIMEOUT,
                admin::list_slots,
            ))?),
            "watch" => watch::print_writing_nodes_until_closed(&disks[0]),
            "status" => verify_alive_and_print_status(&disks, parse_pill_request(options)?)?,
            _ => {
                let (request, timeout) =
                    (parse_pill_request(options)?, options.get_duration("power_timeout")?);
                std::thread::sleep(options.get_duration("delay")?);
                let (evidence, watchdog) = tierce_sbd::send_pill(&disks, request, timeout)
                    .map_err(|e| classify_send_error(&e))?;
                let evidence = match evidence {
                    PillEvidence::Acknowledged => ResetEvidence::Answered,
                    PillEvidence::SilenceElapsed => ResetEvidence::Silent,
                    PillEvidence::Rebooted => ResetEvidence::Rebooted,
                    PillEvidence::MsgwaitElapsed => ResetEvidence::Msgwait,
                };
                println!("{PROOF_LINE_PREFIX} {} {}", evidence.as_str(), watchdog.as_millis());
            }
        }
        Ok(0)
    })
}

/// `lines` has the `name=value` format of the agent's stdin.
pub(crate) fn validate_parameters(lines: &str) -> Result<(), Failure> {
    parse_disks(&SBD_AGENT.parse_option_lines(lines).validate()?).map(drop)
}

fn parse_disks(options: &AgentOptions) -> Result<Vec<PathBuf>, Failure> {
    let disks: Vec<PathBuf> =
        parameter::split_list(options.get("devices")).map(PathBuf::from).collect();
    let is_valid =
        |(index, disk): (usize, &PathBuf)| disk.is_absolute() && !disks[..index].contains(disk);
    if disks.len() > MAX_DISKS || !disks.iter().enumerate().all(is_valid) {
        return Err(usage_failure("devices takes up to three different absolute paths"));
    }
    Ok(disks)
}

fn parse_pill_request(options: &AgentOptions) -> Result<PillRequest, Failure> {
    let named = ["plug", "nodename"].map(|name| options.get(name));
    let victim = named.into_iter().find(|name| !name.is_empty()).and_then(SlotName::new);
    let host = nix::unistd::gethostname().unwrap_or_default();
    let from = SlotName::new(&host.to_string_lossy()).or(SlotName::new("unknown"));
    let boot = Some(options.get("boot_id")).filter(|id| !id.is_empty()).map(str::parse);
    Ok(PillRequest {
        victim: victim
            .ok_or_else(|| usage_failure("plug needs the name of a node, up to 63 bytes"))?,
        sender_name: from.ok_or_else(|| usage_failure("this machine has no name"))?,
        command: match options.get("action") {
            _ if options.is_enabled("crashdump") => MailboxCommand::Crashdump,
            "off" => MailboxCommand::Off,
            _ => MailboxCommand::Reset,
        },
        victim_boot_id: boot
            .transpose()
            .map_err(|_| usage_failure("boot_id is not a valid UUID"))?,
        is_victim_isolated: options.is_enabled("isolated"),
        assume_watchdog: options.is_enabled("assume_watchdog"),
        unverified_disks: std::array::from_fn(|index| {
            let disk = parameter::split_list(options.get("devices")).nth(index);
            parameter::split_list(options.get("unverified")).any(|named| Some(named) == disk)
        }),
    })
}

fn classify_send_error(error: &UnprovenResetError) -> Failure {
    let kind = match error.reason {
        NoProofReason::TooFewDisks | NoProofReason::Undelivered => FailureKind::Unreachable,
        NoProofReason::Unacknowledged => FailureKind::TimedOut,
        _ => FailureKind::Unproven,
    };
    Failure::new(kind, error.to_string())
}

/// Returns the successful results. Fails unless a majority of the disks succeeded, because a poison
/// pill must reach that many.
fn require_disk_quorum<T>(results: Vec<Result<T, DiskError>>) -> Result<Vec<T>, Failure> {
    let errors = results.iter().filter_map(|result| Some(result.as_ref().err()?.to_string()));
    let (errors, needed) = (errors.collect::<Vec<_>>().join("; "), write_quorum(results.len()));
    let successes: Vec<T> = results.into_iter().flatten().collect();
    if successes.len() < needed {
        Err(Failure::new(FailureKind::Unreachable, errors))
    } else {
        Ok(successes)
    }
}

/// Prints "Status: ON" or fails. It never reports "off", because a node that is silent on the disks
/// may have lost only its access to them.
fn verify_alive_and_print_status(disks: &[PathBuf], request: PillRequest) -> Result<(), Failure> {
    admin::check_fenceable(disks, request, DISK_OPERATION_TIMEOUT)
        .map_err(|e| classify_send_error(&e))?;
    let listings: Vec<DiskListing> = require_disk_quorum(admin::run_on_each_disk(
        disks,
        DISK_OPERATION_TIMEOUT,
        admin::list_slots,
    ))?;
    let mut node_slots =
        listings.iter().flat_map(|l| &l.slots).filter(|e| e.slot.node_name == request.victim);
    if node_slots.clone().all(|entry| entry.slot.heartbeat.is_none()) {
        let ping = move |disk: &mut _| admin::ping_node(disk, request.victim, request.sender_name);
        require_disk_quorum(admin::run_on_each_disk(disks, DISK_OPERATION_TIMEOUT, ping))?;
    } else if !node_slots.any(|entry| entry.is_alive) {
        let message = "the node does not write to its slot; it is down, or has lost the disks";
        return Err(Failure::new(FailureKind::Unproven, message));
    }
    println!("Status: ON");
    Ok(())
}
