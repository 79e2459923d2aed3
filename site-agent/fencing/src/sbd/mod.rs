//! SBD as a fence device: the node resets itself, and the proof is that its watchdog has fired.
//!
//! With the parameter `devices`, the program `fence_tierce_sbd` sends a pill over these disks. It
//! is a process of its own, because a disk can hang it. Without disks, the fencer only waits: a
//! node that has lost its quorum stops petting its watchdog.

mod agent;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::time::Duration;

use tierce_sbd::core::sender::Doubt;
use tierce_sbd::core::times::Times;
use tokio::time::sleep_until;

pub use agent::main;

use crate::agents;
use crate::core::{Answer, Order, Power};
use crate::failure::{Failure, FailureKind};
use crate::fencer::Settings;
use crate::members::{Member, Members, Watchdog};
use crate::request::Verb;
use crate::verdict::{Reset, ResetEvidence};
use crate::worth::is_set;

/// The agent's name.
pub const AGENT: &str = "fence_tierce_sbd";
/// The agent's last line after a proof. The evidence and the watchdog's milliseconds follow.
const ENDED: &str = "Ended:";

/// The proof in the agent's output.
pub(crate) fn read(stdout: &str) -> Option<Reset> {
    let mut words = stdout.lines().next_back()?.strip_prefix(ENDED)?.split_whitespace();
    let word = words.next()?;
    let evidence = ResetEvidence::ALL.into_iter().find(|evidence| evidence.word() == word)?;
    Some(Reset { evidence, watchdog_ms: words.next()?.parse().ok()? })
}

/// How long a proof takes for a node with this watchdog, if the node does not answer.
pub fn silent(watchdog: Watchdog) -> Duration {
    Times { watchdog: watchdog.timeout, grace: watchdog.grace }.silent()
}

fn fails(kind: FailureKind, said: impl AsRef<str>) -> Answer {
    Answer::Failed(Failure::new(kind, said))
}

/// Gives one order. It starts again whenever the ring's view of the node changes, because the
/// proof depends on that view.
pub(crate) async fn carry_out(
    settings: &Settings,
    order: &Order,
    stop: impl Future<Output = ()>,
) -> Answer {
    let has_disks = order.device.parameters.get("devices").is_some_and(|d| !d.trim().is_empty());
    let Some(node) = order.node.as_deref().filter(|_| order.verb != Verb::Describe) else {
        return if has_disks || order.verb == Verb::Describe {
            agents::run(settings, order, "", stop).await
        } else {
            Answer::Done
        };
    };
    let members = &settings.members;
    let (mut stop, joins) = (pin!(stop), members.get(node).joins);
    loop {
        let member = members.get(node);
        if member.joins != joins {
            return fails(FailureKind::Interrupted, "the node has joined the ring again meanwhile");
        }
        let (mut stopped, mut changed) = (false, false);
        let until = async {
            tokio::select! {
                () = &mut stop => stopped = true,
                () = members.changed(node, &member) => changed = true,
            }
        };
        let answer = match &member.boot {
            Some(boot) if boot.watchdog.is_none() => {
                let said = "the node runs no SBD; add [sbd] to its agent.toml";
                return fails(FailureKind::Unsupported, said);
            }
            _ if has_disks => agents::run(settings, order, &facts(&member), until).await,
            _ => diskless((members, node, &member), order, until).await,
        };
        if stopped {
            return fails(FailureKind::Interrupted, "ended before it could answer");
        }
        if !changed && members.get(node) == member {
            return answer;
        }
    }
}

/// What the ring knows, as parameters of the agent.
fn facts(member: &Member) -> String {
    let boot = member.boot.as_ref().map_or("", |boot| &boot.id);
    format!("boot_id={boot}\nisolated={}\n", u8::from(member.lost.is_some()))
}

async fn diskless(
    (members, node, member): (&Members, &str, &Member),
    order: &Order,
    until: impl Future<Output = ()>,
) -> Answer {
    let Some((boot, watchdog)) = member.boot.as_ref().and_then(|b| Some((&b.id, b.watchdog?)))
    else {
        let said = "the ring has not seen the node arm a watchdog since it last joined";
        return fails(FailureKind::Unproven, said);
    };
    if watchdog.disks > 0 {
        let said = "the node lives on while it can read its disks; give this device `devices`";
        return fails(FailureKind::Unsupported, said);
    }
    if !watchdog.hardware && !is_set(&order.device.parameters, "assume_watchdog") {
        return fails(FailureKind::Unproven, Doubt::Software.to_string());
    }
    match (order.verb, member.lost) {
        (Verb::Status, None) => return Answer::Power(Power::On),
        (Verb::Off | Verb::Reboot, None) => {
            members.change(node, |member| member.reset = Some(boot.clone()));
        }
        (Verb::Off | Verb::Reboot, Some(_)) => {}
        _ => return fails(FailureKind::NoReading, "a watchdog cannot tell the power state"),
    }
    let proof_at = member.lost.map(|lost| lost + silent(watchdog)).filter(|at| *at <= order.until);
    tokio::select! {
        () = until => fails(FailureKind::Interrupted, ""),
        () = sleep_until(proof_at.unwrap_or(order.until).into()) => match proof_at {
            Some(_) => Answer::Reset(Reset {
                evidence: ResetEvidence::Isolated,
                watchdog_ms: watchdog.timeout.as_millis() as u64,
            }),
            None => fails(FailureKind::TimedOut, "the node was not out of the ring long enough"),
        },
    }
}
