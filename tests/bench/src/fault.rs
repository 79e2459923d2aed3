//! Faults that attack a lease, with equivalent implementations for Tierce and booth.

use std::time::Duration;

use tierce_rig::booth::{self, BoothCluster};
use tierce_rig::net::{LinkRule, PayloadPattern};
use tierce_rig::tierce::{TwoSiteRig, other_site};
use tierce_rig::{Random, poll_until};

/// The lease time configured for both Tierce and booth.
pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(1);
/// How long a scenario waits after a fault, so that a takeover and any overlap can occur. It is a
/// little over three lease times.
pub(crate) const POST_FAULT_OBSERVATION_TIME: Duration = Duration::from_millis(3_300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseFault {
    /// Drops all packets to and from the holder.
    Isolate,
    /// Sends SIGKILL to the holder's daemon.
    Kill,
    /// Sends SIGSTOP to the holder's daemon, and SIGCONT after the given time.
    Freeze(Duration),
    /// Isolates the holder, then kills and restarts its daemon.
    Restart,
    /// Makes the holder and the voters disagree about a renewal, then isolates the holder.
    LostUpdates,
    /// Drops 30 % of all packets, then isolates the holder.
    PacketLoss,
    /// Duplicates and reorders 30 % of all packets, then isolates the holder.
    Reordering,
}

fn enable_packet_loss(rule: &mut LinkRule) {
    rule.loss_probability = 0.3;
}

fn enable_reordering(rule: &mut LinkRule) {
    rule.duplicate_probability = 0.3;
    rule.reorder_probability = 0.3;
    rule.max_reorder_delay = Duration::from_millis(20);
}

pub(crate) fn sleep_ms(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

impl LeaseFault {
    /// Blocks for the duration of the fault. Does not restore the network or the processes that the
    /// guard killed.
    pub(crate) fn inject_into_tierce(
        self,
        cluster: &mut TwoSiteRig,
        ticket: &str,
        holder: usize,
        random: &mut Random,
    ) -> anyhow::Result<()> {
        match self {
            Self::Isolate => {
                cluster.net().isolate(holder);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::Kill => {
                cluster.kill_daemon(holder);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
                cluster.start_daemon(holder)?;
            }
            Self::Freeze(duration) => {
                cluster.set_daemon_frozen(holder, true)?;
                std::thread::sleep(duration);
                cluster.set_daemon_frozen(holder, false)?;
                sleep_ms(1_000);
            }
            Self::Restart => {
                cluster.net().isolate(holder);
                sleep_ms(200);
                cluster.kill_daemon(holder);
                cluster.start_daemon(holder)?;
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::LostUpdates => {
                // The voters receive renewals and promise, but their responses are dropped.
                cluster.net().switch().update_rules(|_, to, rule| rule.is_cut = to == holder);
                std::thread::sleep(random.duration_up_to(LEASE_DURATION));
                cluster.net().isolate(holder);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::PacketLoss => {
                cluster.net().update_all_rules(enable_packet_loss);
                sleep_ms(2_000);
                cluster.net().isolate(holder);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::Reordering => {
                cluster.net().update_all_rules(enable_reordering);
                sleep_ms(500);
                cluster.move_ticket(ticket, other_site(holder))?;
                sleep_ms(500);
                cluster.net().isolate(other_site(holder));
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
        }
        Ok(())
    }

    /// Assumes that site 0 holds the ticket. Blocks for the duration of the fault.
    pub(crate) fn inject_into_booth(self, booth: &mut BoothCluster) -> anyhow::Result<()> {
        match self {
            Self::Isolate => {
                booth.net().isolate(0);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::Kill => {
                booth.kill_daemon(0);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::Freeze(duration) => {
                booth.set_daemon_frozen(0, true)?;
                std::thread::sleep(duration);
                booth.set_daemon_frozen(0, false)?;
                sleep_ms(1_000);
            }
            Self::Restart => {
                booth.net().isolate(0);
                sleep_ms(200);
                booth.kill_daemon(0);
                booth.start_daemon(0)?;
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::LostUpdates => {
                let pattern = PayloadPattern {
                    offset: booth::DATAGRAM_COMMAND_OFFSET,
                    bytes: booth::RENEWAL_COMMAND_CODE.to_vec(),
                };
                booth.net().switch().update_rules(|from, _, rule| {
                    rule.drop_pattern = (from == 0).then(|| pattern.clone());
                });
                // Isolate the holder right after its next renewal, whose update the others missed.
                let mut writes = booth.watch_ticket_writes(0);
                poll_until(LEASE_DURATION * 2, || {
                    writes.poll_writes().into_iter().find(|e| e.is_grant)
                });
                booth.net().isolate(0);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::PacketLoss => {
                booth.net().update_all_rules(enable_packet_loss);
                sleep_ms(2_000);
                booth.net().isolate(0);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
            Self::Reordering => {
                booth.net().update_all_rules(enable_reordering);
                sleep_ms(500);
                booth.net().isolate(0);
                std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
            }
        }
        Ok(())
    }
}

pub(crate) fn restore_network(cluster: &TwoSiteRig) {
    let rule = cluster.options().link_rule.clone();
    cluster.net().update_all_rules(|r| *r = rule.clone());
}
