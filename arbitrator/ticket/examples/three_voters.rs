//! Shows how to drive the `Member` state machine, with three voters and one failover on virtual
//! time.
//!
//! A `Member` does no I/O and reads no clock. Its driver gives it each `Input` with `step`, carries
//! out each `Effect` from `poll_effect`, and wakes it at `poll_deadline`. The daemons do that with
//! sockets, disks and clocks (arbitrator/member). This driver needs only a list of inputs and a
//! millisecond counter.
//!
//! Run it with `cargo run -p tierce-ticket --example three_voters`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::{DurableState, StoreProgress};
use tierce_ticket::entry::{FailoverMode, LossPolicy, RegrantCondition, TicketPolicy};
use tierce_ticket::holder::{Holder, HolderCommand};
use tierce_ticket::ids::{ClusterId, Incarnation, MemberName, RequestId, StoreId, TicketName};
use tierce_ticket::member::{Effect, FoundingPlan, Input, Member, MemberSettings, PlannedMember};
use tierce_ticket::message::Readiness;
use tierce_ticket::registry::RegistryEvent;
use tierce_ticket::signature::SimulatedSignatureScheme;
use tierce_ticket::time::{ClockReadings, HolderTime, VoterTime};
use tierce_ticket::timing::Profile;

const VOTERS: [(&str, Role); 3] =
    [("paris", Role::Site), ("rome", Role::Site), ("arbitrator", Role::Arbitrator)];
/// With this profile, a voter's promise lasts one second.
const TIMING_PROFILE: Profile = Profile::MetroFast;

fn main() {
    let (paris, rome) = (member_name("paris"), member_name("rome"));
    let web: TicketName = "web".parse().expect("a valid name");
    let mut driver = SimulatedCluster::default();

    println!("Two sites and an arbitrator found a cluster.");
    for (number, (voter, role)) in (1..).zip(VOTERS) {
        driver.add_member(new_member(number, member_name(voter), role));
    }
    driver.run_for(2_000);

    println!("\nAn operator creates the ticket web and grants it to paris.");
    driver.submit_command(
        &paris,
        Command::SetTicket { name: web.clone(), policy: auto_failover_policy() },
    );
    driver.submit_command(&paris, Command::Grant { name: web, to: paris.clone() });
    driver.run_for(1_000);

    println!("\nAt {} ms, the network cuts paris off. Nobody is told.", driver.now_ms);
    driver.isolated_member = Some(paris.clone());
    driver.run_for(3_000);

    let (stopped, started) =
        (driver.service_stopped_at_ms[&paris], driver.service_started_at_ms[&rome]);
    assert!(stopped < started, "two sites ran the service at once");
    println!("\nThe service stopped in paris {} ms before it started in rome.", started - stopped);
}

/// Simulates the members' environment: clock, network, disks and services.
#[derive(Default)]
struct SimulatedCluster {
    now_ms: u64,
    members: BTreeMap<MemberName, Member>,
    /// Inputs that arrive in the next millisecond, in this order.
    pending_inputs: Vec<(MemberName, Input)>,
    /// The network drops all messages from and to this member.
    isolated_member: Option<MemberName>,
    service_started_at_ms: BTreeMap<MemberName, u64>,
    service_stopped_at_ms: BTreeMap<MemberName, u64>,
}

impl SimulatedCluster {
    /// The main loop. Each millisecond, inputs go in and effects come out.
    fn run_for(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            let now = clocks_at(self.now_ms);
            for (to, input) in std::mem::take(&mut self.pending_inputs) {
                self.members.get_mut(&to).expect("a member").step(now, input);
            }
            let mut effects = Vec::new();
            for (name, member) in &mut self.members {
                if member.poll_deadline(now).time_until_next(now) == Some(Duration::ZERO) {
                    member.step(now, Input::Tick);
                }
                if self.now_ms.is_multiple_of(100) {
                    report_healthy_and_ready(member, now);
                }
                while let Some(effect) = member.poll_effect() {
                    effects.push((name.clone(), effect));
                }
            }
            for (name, effect) in effects {
                self.execute_effect(name, effect);
            }
        }
    }

    /// Does what `member` asks for. If that has a result, such as a finished write or a sent
    /// message, it is queued as an input for the next millisecond.
    fn execute_effect(&mut self, member: MemberName, effect: Effect) {
        let log = |message: &str| println!("{:>6} ms  {member:<10}  {message}", self.now_ms);
        match effect {
            // Nobody restarts here, so the disk keeps nothing and finishes each write at once.
            Effect::Persist { id, .. } | Effect::Checkpoint { id, .. } => {
                self.pending_inputs.push((member, Input::Persisted(id)));
            }
            // With a real disk, the message would have to wait until the write that it depends on
            // is durable.
            Effect::Send { to, envelope, .. } => {
                let lost =
                    self.isolated_member.as_ref().is_some_and(|cut| *cut == member || *cut == to);
                if !lost {
                    self.pending_inputs.push((to, Input::Received { from: member, envelope }));
                }
            }
            Effect::HolderCommand(HolderCommand::Run { term, .. }) => {
                log(&format!("starts the service under term {term}"));
                self.service_started_at_ms.insert(member, self.now_ms);
            }
            // This service stops at once. A real one has until the command's `deadline`, after
            // which the guard stops it by force.
            Effect::HolderCommand(HolderCommand::Stop { ticket, term, reason, .. }) => {
                log(&format!("stops the service: {reason:?}"));
                self.service_stopped_at_ms.insert(member.clone(), self.now_ms);
                self.pending_inputs.push((member, Input::Stopped { ticket, term }));
            }
            Effect::LeaderChanged(Some(leader)) if leader == member => log("leads the ledger"),
            // Every member applies the same decisions, so one of them is enough to print.
            Effect::EntryApplied { events, .. } if member.as_str() == "arbitrator" => {
                events
                    .iter()
                    .filter_map(describe_event)
                    .for_each(|description| log(&format!("learns: {description}")));
            }
            Effect::CommandFinished { outcome, .. } => {
                assert!(
                    matches!(outcome, CommandOutcome::Done { .. }),
                    "a command failed: {outcome:?}"
                );
            }
            // The rest is for the guard, fence devices, alerts and logs.
            _ => {}
        }
    }

    /// Adds a member and connects it to the others.
    fn add_member(&mut self, member: Member) {
        let joiner = member.settings().name.clone();
        for peer in self.members.keys() {
            self.pending_inputs.push((joiner.clone(), Input::PeerUp(peer.clone())));
            self.pending_inputs.push((peer.clone(), Input::PeerUp(joiner.clone())));
        }
        self.members.insert(joiner, member);
    }

    /// Gives an operator's command to a member, and leaves the cluster time to decide it.
    fn submit_command(&mut self, member: &MemberName, command: Command) {
        self.pending_inputs
            .push((member.clone(), Input::Command { request: RequestId(self.now_ms), command }));
        self.run_for(100);
    }
}

/// A site keeps a lease only while its service runner works (R15). It gets a ticket
/// only after it has reported that it is ready.
fn report_healthy_and_ready(member: &mut Member, now: ClockReadings) {
    member.step(now, Input::Healthy);
    if let Some(session) = member.holder().and_then(Holder::session) {
        member.step(now, Input::Readiness(Readiness { session, ..Readiness::default() }));
    }
}

fn describe_event(event: &RegistryEvent) -> Option<String> {
    match event {
        RegistryEvent::SessionOpened { site, .. } => Some(format!("{site} has opened a session")),
        RegistryEvent::SessionExpired { site, .. } => {
            Some(format!("the session of {site} has expired"))
        }
        RegistryEvent::Granted { site, .. } => Some(format!("the ticket is granted to {site}")),
        _ => None,
    }
}

/// A member with an empty disk. The ids and the seed, which a daemon would draw at random, are
/// derived from `number`.
fn new_member(number: u8, member: MemberName, role: Role) -> Member {
    let planned =
        |(voter, role)| PlannedMember { name: member_name(voter), role, addresses: vec![] };
    let plan =
        FoundingPlan { members: VOTERS.map(planned).into(), timing: TIMING_PROFILE.timing() };
    let store = StoreId([number; 16]);
    let settings = MemberSettings {
        name: member,
        role,
        store,
        store_age: StoreProgress { open_count: 1, record_count: 0 },
        store_known_intact: false,
        store_origin: tierce_ticket::member::StoreOrigin::SameBoot,
        incarnation: Incarnation([number; 16]),
        seed: number.into(),
        // Only sites have a configuration file. The arbitrator learns the plan from them.
        config_digest: if role == Role::Site { [1; 16] } else { [0; 16] },
        founding_plan: (role == Role::Site).then_some(plan),
        new_cluster_id: ClusterId([number; 16]),
    };
    Member::new(
        settings,
        Arc::new(SimulatedSignatureScheme(store)),
        DurableState::default(),
        clocks_at(0),
    )
    .expect("an empty disk is consistent")
}

/// When the holder's lease has run out, the leader grants the ticket to another site.
fn auto_failover_policy() -> TicketPolicy {
    TicketPolicy {
        mode: FailoverMode::Auto,
        regrant: RegrantCondition::Lapse,
        on_loss: LossPolicy::Stop,
        preferred_sites: vec![],
        min_move_interval: Duration::ZERO,
        required_attributes: BTreeMap::new(),
        stop_budget: TIMING_PROFILE.timing().stop_budget,
        is_lent: false,
    }
}

/// All clocks agree here. In tests/proof/sim they drift.
fn clocks_at(ms: u64) -> ClockReadings {
    let ns = ms * 1_000_000;
    ClockReadings {
        voter: VoterTime::from_nanos(ns),
        holder: HolderTime::from_nanos(ns),
        wall_ms: ms,
    }
}

fn member_name(text: &str) -> MemberName {
    text.parse().expect("a valid name")
}

#[test]
fn paris_stops_before_rome_starts() {
    main();
}
