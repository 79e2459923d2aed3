//! `fence_tierce_sbd`: the FenceAgentAPI around the sender of `tierce_sbd`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use tierce_sbd::admin::{self, Listing};
use tierce_sbd::core::format::{Command, Name};
use tierce_sbd::core::sender::{Doubt, Evidence, Order};
use tierce_sbd::core::{MAX_DISKS, to_send};
use tierce_sbd::{DiskError, SendError};

use super::{ENDED, watch};
use crate::failure::{Failure, FailureKind};
use crate::program::{Options, Program, wrong};
use crate::text;
use crate::verdict::ResetEvidence;

static PROGRAM: Program = Program {
    name: super::AGENT,
    about: "Fence agent that sends a poison pill over shared disks (SBD)",
    success: "It succeeds only when the watchdog of the node must have fired",
    actions: &["off", "reboot", "status", "monitor", "watch", "metadata", "validate-all"],
    shared: &[],
    parameters: &[
        ("action", "string", "reboot", "What to do"),
        ("devices", "string", "", "One to three shared disks, with commas; none: diskless"),
        ("plug", "string", "", "Name of the slot; default: the name of the node"),
        ("nodename", "string", "", "Name of the node"),
        ("assume_watchdog", "boolean", "0", "Trust sbd nodes, software watchdogs and guests"),
        ("crashdump", "boolean", "0", "Crash the kernel of the node, so that it writes a dump"),
        ("power_timeout", "second", "3600", "How long to wait for the proof"),
        ("delay", "second", "0", "Wait before the pill is sent"),
        ("boot_id", "string", "", "Set by Tierce: the boot that has to end"),
        ("isolated", "boolean", "0", "Set by Tierce: the node is outside the quorate ring"),
        ("unverified", "string", "", "Set by Tierce: the disks that may be copies"),
    ],
};

/// How long a disk may take for a question.
const ANSWER: Duration = Duration::from_secs(6);

/// The program.
pub fn main() -> ExitCode {
    PROGRAM.run(|options| {
        let disks = disks(options)?;
        match options.get("action") {
            "validate-all" => {}
            _ if disks.is_empty() => {
                return Err(wrong("devices is missing; only Tierce's nodes can do without disks"));
            }
            "monitor" => drop(enough(admin::on_each(&disks, ANSWER, admin::list))?),
            "watch" => watch::report(&disks[0]),
            "status" => status(&disks, order(options)?)?,
            _ => {
                let (order, within) = (order(options)?, options.time("power_timeout")?);
                std::thread::sleep(options.time("delay")?);
                let (evidence, watchdog) =
                    tierce_sbd::send(&disks, order, within).map_err(|e| unproven(&e))?;
                let evidence = match evidence {
                    Evidence::Answered => ResetEvidence::Answered,
                    Evidence::Silent => ResetEvidence::Silent,
                    Evidence::Rebooted => ResetEvidence::Rebooted,
                    Evidence::Msgwait => ResetEvidence::Msgwait,
                };
                println!("{ENDED} {} {}", evidence.word(), watchdog.as_millis());
            }
        }
        Ok(0)
    })
}

/// Checks the parameters of a device, which come as the lines of the agent's input.
pub(crate) fn check(lines: &str) -> Result<(), Failure> {
    disks(&PROGRAM.of_lines(lines).checked()?).map(drop)
}

fn disks(options: &Options) -> Result<Vec<PathBuf>, Failure> {
    let disks: Vec<PathBuf> = text::list(options.get("devices")).map(PathBuf::from).collect();
    let fits = |(at, disk): (usize, &PathBuf)| disk.is_absolute() && !disks[..at].contains(disk);
    if disks.len() > MAX_DISKS || !disks.iter().enumerate().all(fits) {
        return Err(wrong("devices takes up to three different absolute paths"));
    }
    Ok(disks)
}

fn order(options: &Options) -> Result<Order, Failure> {
    let named = ["plug", "nodename"].map(|name| options.get(name));
    let victim = named.into_iter().find(|name| !name.is_empty()).and_then(Name::new);
    let host = nix::unistd::gethostname().unwrap_or_default();
    let from = Name::new(&host.to_string_lossy()).or(Name::new("unknown"));
    let boot = Some(options.get("boot_id")).filter(|id| !id.is_empty()).map(str::parse);
    Ok(Order {
        victim: victim.ok_or_else(|| wrong("plug needs the name of a node, up to 63 octets"))?,
        from: from.ok_or_else(|| wrong("this machine has no name"))?,
        command: match options.get("action") {
            _ if options.is_set("crashdump") => Command::Crashdump,
            "off" => Command::Off,
            _ => Command::Reset,
        },
        boot: boot.transpose().map_err(|_| wrong("boot_id is no UUID"))?,
        isolated: options.is_set("isolated"),
        assume_watchdog: options.is_set("assume_watchdog"),
        unverified: std::array::from_fn(|at| {
            let disk = text::list(options.get("devices")).nth(at);
            text::list(options.get("unverified")).any(|named| Some(named) == disk)
        }),
    })
}

fn unproven(error: &SendError) -> Failure {
    let kind = match error.doubt {
        Doubt::Disks | Doubt::Undelivered => FailureKind::Unreachable,
        Doubt::Unanswered => FailureKind::TimedOut,
        _ => FailureKind::Unproven,
    };
    Failure::new(kind, error.to_string())
}

/// The answers, if enough disks for a pill have given one.
fn enough<T>(answers: Vec<Result<T, DiskError>>) -> Result<Vec<T>, Failure> {
    let faults = answers.iter().filter_map(|answer| Some(answer.as_ref().err()?.to_string()));
    let (faults, needed) = (faults.collect::<Vec<_>>().join("; "), to_send(answers.len()));
    let good: Vec<T> = answers.into_iter().flatten().collect();
    if good.len() < needed { Err(Failure::new(FailureKind::Unreachable, faults)) } else { Ok(good) }
}

/// A receiver that runs shows that the node has power. Nothing on a disk shows that it has none.
fn status(disks: &[PathBuf], order: Order) -> Result<(), Failure> {
    admin::rehearse(disks, order, ANSWER).map_err(|e| unproven(&e))?;
    let listings: Vec<Listing> = enough(admin::on_each(disks, ANSWER, admin::list))?;
    let mut its = listings.iter().flat_map(|l| &l.slots).filter(|e| e.slot.name == order.victim);
    if its.clone().all(|entry| entry.slot.beat.is_none()) {
        let ping = move |disk: &mut _| admin::ping(disk, order.victim, order.from);
        enough(admin::on_each(disks, ANSWER, ping))?;
    } else if !its.any(|entry| entry.beats) {
        let said = "the node does not write to its slot; it is down, or has lost the disks";
        return Err(Failure::new(FailureKind::Unproven, said));
    }
    println!("Status: ON");
    Ok(())
}
