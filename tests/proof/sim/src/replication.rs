//! Checks the replication rules D1 to D10 and O4 of docs/explanation/protocol.md under random
//! faults.
//!
//! The model checker checks these rules with a simplified ledger. Here real members commit the
//! operations, so leaders change, commands get lost, and agents lose their state. Each site has an
//! in-memory data store, driven by the real `CopyManager`. A client writes to every store that
//! accepts writes.
//!
//! Asserted after every step:
//! - WRITER: a primary has every acknowledged write that no promotion has discarded;
//! - LOSS: a promotion loses at most `max-loss`, and at most the bound recorded in the ledger.

pub(crate) mod backups;

use std::collections::{BTreeSet, VecDeque};

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::data::{
    Certainty, CopyContext, CopyManager, CopyRole, CopyStep, DataOp, LogOrigin, MaxLoss, Position,
    RejoinPolicy, ReplicationState, ServiceIntent, StandbyId, StandbyName, StoreObservation,
    TimelineFork, Unit,
};
use tierce_ticket::entry::FailoverMode;
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{CopyName, RequestId, Term, TicketId};
use tierce_ticket::member::Member;
use tierce_ticket::registry::{ActiveGrant, Registry, ReleaseCondition};

use crate::helpers::{log_tail, permissive_ticket_policy, ticket_name};
use crate::plan::{Fault, FaultInjector, SimConfig, TICKET_NAMES};
use crate::world::sim_log;
use crate::{NANOS_PER_MS, World};

const REPLICATED_TICKET: TicketId = TicketId(1);
/// Stands for the timeline of a write that a crash recovery has made outside of Tierce.
const RECOVERY_WRITE: u32 = 0;
const STEP_INTERVAL_MS: u64 = 20;
/// The probability, per step, that an idle agent inspects its store.
const IDLE_STORE_POLL_CHANCE_PERCENT: u64 = 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicationStats {
    /// Excludes the initial promotion.
    pub promotions: u64,
    /// Acknowledged writes that promotions discarded, as permitted by `max-loss`.
    pub lost_writes: u64,
    /// Counts the copies that were rewound or seeded from another copy. The simulator treats both
    /// as a full copy.
    pub reseeded_copies: u64,
}

/// One site's simulated database, and the state of the agent that manages it.
#[derive(Debug, Default)]
struct SiteDatabase {
    /// The database's log, with one element per write. A timeline has only one writer, so the
    /// offset and the timeline identify a write.
    timeline_by_offset: Vec<u32>,
    timeline: u32,
    /// `None` on a standby.
    primary_term: Option<Term>,
    upstream: Option<usize>,
    standby_id: u32,
    sync_standbys: BTreeSet<StandbyName>,
    write_ceiling: u64,
    copy_manager: CopyManager,
    agent_incarnation: u64,
    /// The agent observes its store only to promote it.
    skips_polls: bool,
    /// The driver's `promote` fails, after the ledger has the fork.
    fails_promotions: bool,
    /// As in the agent, the step after a report uses the same observation. With a new one, a busy
    /// primary would only ever report.
    reported_observation: Option<StoreObservation>,
    /// The term of the promotion in progress, and its remaining steps.
    pending_promotion: Option<(Term, VecDeque<CopyStep>)>,
    pending_commit: Option<PendingCommit>,
}

#[derive(Debug)]
struct PendingCommit {
    request: RequestId,
    step: CopyStep,
    deadline_ns: u64,
}

struct ReplicationSim {
    world: World,
    sites: Vec<SiteDatabase>,
    max_lost_writes: u64,
    /// The writes acknowledged to the client, in the format of `SiteDatabase::timeline_by_offset`.
    /// Truncated when a promotion discards writes.
    acked_writes: Vec<u32>,
    stats: ReplicationStats,
    /// A restored backup beside the primary, which acknowledges each write under this name.
    impostor: Option<StandbyName>,
    /// Stops all replication, while the members still reach each other.
    is_replication_cut: bool,
}

/// Odd seeds replicate synchronously, even seeds asynchronously.
///
/// # Panics
/// If an invariant is violated, or no primary accepts writes after the faults have ended.
pub fn run_fault_rounds(seed: u64, rounds: usize) -> ReplicationStats {
    let (mut sim, config) = ReplicationSim::new(seed);
    for _ in 0..rounds {
        sim.run_fault_round(&config);
    }
    sim.run_for_ms(5_000);
    sim.run_until_write_acked();
    sim.stats
}

/// Cuts the primary off from the other sites, but not from the arbitrators.
pub fn assert_primary_survives_site_partition(seed: u64) {
    let (mut sim, config) = ReplicationSim::new(seed);
    sim.run_for_ms(6_000);
    let others = 1..config.site_count;
    sim.world.network.blocked_links.extend(others.flat_map(|site| [(0, site), (site, 0)]));
    sim.run_for_ms(4_000);
    sim.run_until_write_acked();
    assert!(
        sim.sites[0].primary_term.is_some(),
        "the ticket has moved\n{}",
        log_tail(&sim.world.log)
    );
}

/// Fails each promotion at one of two synchronous sites. Site 0 is a primary that has crashed, and
/// site 1 is the target of a move.
///
/// # Panics
/// If a write is lost, or the other site does not take over.
pub fn assert_takeover_after_failed_promotion(failing: usize) {
    let mut sim = ReplicationSim::start_synchronous();
    let timeline = sim.sites[0].timeline;
    (sim.sites[failing].fails_promotions, sim.sites[failing].primary_term) = (true, None);
    let copy = CopyName::from(&sim.world.nodes[failing].name);
    sim.move_until(failing, |sim| {
        sim.replication_state(failing)
            .is_some_and(|data| data.max_timeline > timeline && data.was_promoted_last(&copy))
    });
    sim.move_until(1 - failing, |sim| sim.sites[1 - failing].primary_term.is_some());
    sim.run_until_write_acked();
}

impl ReplicationSim {
    fn new(seed: u64) -> (Self, SimConfig) {
        let config =
            SimConfig { is_wan: false, has_untrusted_clocks: false, ..SimConfig::from_seed(seed) };
        (Self::with_config(seed, &config), config)
    }

    fn with_config(seed: u64, config: &SimConfig) -> Self {
        let w = World::new_stopped(
            seed,
            config.site_count,
            config.arbitrator_count,
            config.timing(),
            config.healthy_network(),
        );
        let sites = (0..config.site_count)
            .map(|_| SiteDatabase { timeline: 1, ..SiteDatabase::default() })
            .collect();
        let max_loss = if seed % 2 == 1 { 0 } else { 100 };
        let mut sim = Self {
            world: w,
            sites,
            max_lost_writes: max_loss,
            acked_writes: Vec::new(),
            stats: ReplicationStats::default(),
            impostor: None,
            is_replication_cut: false,
        };
        sim.bootstrap();
        sim
    }

    fn bootstrap(&mut self) {
        let w = &mut self.world;
        w.logging = true;
        w.start_all_members();
        assert!(w.run_until(20_000, World::all_members_active), "the cluster does not form");
        let name = ticket_name(TICKET_NAMES[0]);
        w.execute_command_ok(
            0,
            Command::SetTicket {
                name: name.clone(),
                policy: permissive_ticket_policy(FailoverMode::Auto),
            },
        );
        let max_loss = Some(MaxLoss::Log(Unit::Transactions.amount(self.max_lost_writes)));
        let op = Box::new(DataOp::Configure { max_loss });
        w.execute_command_ok(0, Command::Data { name: name.clone(), op });
        self.run_for_ms(2_000);
        let to = self.world.nodes[0].name.clone();
        self.world.execute_command_ok(0, Command::Grant { name, to });
        self.run_until_write_acked();
        self.stats = ReplicationStats::default();
    }

    /// Injects one or two faults, mostly at the primary, then repairs them and idles for up to 4 s.
    fn run_fault_round(&mut self, config: &SimConfig) {
        let primary = self.sites.iter().position(|site| site.primary_term.is_some());
        let (node_count, mut injector) = (self.world.nodes.len() as u64, FaultInjector::default());
        let mut repairs = vec![
            Fault::HealNetwork,
            Fault::SetNetworkQuality {
                loss_percent: 0,
                duplicate_percent: 0,
                late_percent: 0,
                latency_factor: 1,
            },
        ];
        for _ in 0..=self.world.rng.below(3) / 2 {
            let rng = &mut self.world.rng;
            let (random_node, to) =
                (rng.below(node_count) as usize, rng.below(config.site_count as u64) as usize);
            let n = primary.filter(|_| rng.chance_percent(60)).unwrap_or(random_node);
            let (fault, repair) = match rng.below(9) {
                0 => (Fault::Crash(n), Fault::Start(n)),
                1 | 2 => (Fault::PowerOff(n), Fault::Start(n)),
                3 => (Fault::Freeze(n), Fault::Thaw(n)),
                4 => (Fault::Isolate(n), Fault::HealNetwork),
                5 => (Fault::CutBothWays(n, (n + 1) % node_count as usize), Fault::HealNetwork),
                6 => (Fault::SlowDisk(n), Fault::RepairDisk(n)),
                7 => (
                    Fault::SetNetworkQuality {
                        loss_percent: 20,
                        duplicate_percent: 10,
                        late_percent: 3,
                        latency_factor: 3,
                    },
                    Fault::HealNetwork,
                ),
                _ => (Fault::Move { via: random_node, ticket: 0, to }, Fault::HealNetwork),
            };
            sim_log!(self.world, "world  {fault:?}");
            injector.inject(&mut self.world, config, &fault);
            repairs.push(repair);
            let duration_ms = self.world.rng.below(3_000);
            self.run_for_ms(duration_ms);
        }
        sim_log!(self.world, "world  the faults end");
        for repair in repairs {
            injector.inject(&mut self.world, config, &repair);
        }
        let idle_ms = self.world.rng.below(4_000);
        self.run_for_ms(idle_ms);
    }

    /// Repeats the request, because `resolve_stalled_move` cancels moves at random.
    fn move_until(&mut self, site: usize, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..60 {
            let (name, to) = (ticket_name(TICKET_NAMES[0]), self.world.nodes[site].name.clone());
            self.world.submit_command(site, Command::Move { name, to, note: String::new() });
            self.run_for_ms(2_000);
            if is_done(self) {
                return;
            }
        }
        panic!("the move to {site} does not finish\n{}", log_tail(&self.world.log));
    }

    fn run_for_ms(&mut self, ms: u64) {
        (0..ms / STEP_INTERVAL_MS).for_each(|_| self.step());
    }

    /// Panics if no write is acknowledged within 30 s of virtual time. The cluster must recover by
    /// itself, because no simulated operator accepts a data loss.
    fn run_until_write_acked(&mut self) {
        for _ in 0..1_500 {
            let before = self.acked_writes.len();
            self.step();
            if self.acked_writes.len() > before {
                return;
            }
        }
        panic!(
            "nobody acknowledges writes: {:?}\n{}",
            self.replication_state(0),
            log_tail(&self.world.log)
        );
    }

    fn step(&mut self) {
        self.world.run_for_ms(STEP_INTERVAL_MS);
        for i in 0..self.sites.len() {
            // Demote a primary, and abort a promotion, once the site no longer runs the ticket
            // under that term. In production, the agent or the guard does this.
            let term = self.world.nodes[i]
                .running_services
                .get(&REPLICATED_TICKET)
                .map(|running| running.term);
            let site = &mut self.sites[i];
            site.primary_term.take_if(|store_term| Some(*store_term) != term);
            site.pending_promotion.take_if(|(store_term, _)| Some(*store_term) != term);
        }
        for i in 0..self.sites.len() {
            self.assert_promotion_loss_bounded();
            self.replicate_from_upstream(i);
            self.write_if_primary(i);
            if self.world.nodes[i].is_responsive() {
                self.step_copy_manager(i);
            }
        }
    }

    /// Streaming needs both stores up, a link in both directions, and a standby that has not
    /// diverged.
    fn is_streaming(&self, from: usize, to: usize) -> bool {
        let cut = |a, b| self.world.network.blocked_links.contains(&(a, b));
        let up =
            |i: usize| self.world.nodes[i].member.is_some() || self.sites[i].primary_term.is_some();
        let linked = !cut(from, to) && !cut(to, from) && up(from) && up(to);
        let (source, standby) = (&self.sites[from], &self.sites[to]);
        linked
            && !self.is_replication_cut
            && standby.upstream == Some(from)
            && source.timeline_by_offset.starts_with(&standby.timeline_by_offset)
    }

    fn replicate_from_upstream(&mut self, i: usize) {
        let Some(from) = self.sites[i].upstream.filter(|from| self.is_streaming(*from, i)) else {
            return;
        };
        let (source, replicated) = (&self.sites[from], self.sites[i].timeline_by_offset.len());
        let end =
            source.timeline_by_offset.len().min(replicated + self.world.rng.below(6) as usize);
        let timeline = source.timeline_by_offset.get(end).copied().unwrap_or(source.timeline);
        let received = source.timeline_by_offset[replicated..end].to_vec();
        self.sites[i].timeline_by_offset.extend(received);
        self.sites[i].timeline = timeline;
    }

    fn write_if_primary(&mut self, i: usize) {
        let site = &mut self.sites[i];
        if site.primary_term.is_none() {
            return;
        }
        if self.max_lost_writes == 0 || (site.timeline_by_offset.len() as u64) < site.write_ceiling
        {
            site.timeline_by_offset.push(site.timeline);
        }
        let site = &self.sites[i];
        let connected = self.connected_standbys(i);
        let replicated = site.sync_standbys.iter().map(|awaited| {
            connected.iter().find(|(name, _)| name == awaited).map_or(0, |(_, end)| *end as usize)
        });
        let end = replicated.min().unwrap_or(site.timeline_by_offset.len());
        let has_acked_writes = site.timeline_by_offset.starts_with(&self.acked_writes);
        assert!(
            has_acked_writes,
            "WRITER: the primary at {i} lacks writes\n{}",
            log_tail(&self.world.log)
        );
        let acked_len = self.acked_writes.len();
        self.acked_writes.extend(site.timeline_by_offset.get(acked_len..end).unwrap_or_default());
    }

    fn standby_name(&self, i: usize) -> StandbyName {
        StandbyName {
            copy: (&self.world.nodes[i].name).into(),
            id: Some(StandbyId(self.sites[i].standby_id)),
        }
    }

    /// Returns names and offsets, with the impostor first.
    fn connected_standbys(&self, from: usize) -> Vec<(StandbyName, u64)> {
        let offset = |i: usize| self.sites[i].timeline_by_offset.len() as u64;
        let standbys = (0..self.sites.len()).filter(|to| self.is_streaming(from, *to));
        let impostor = self.impostor.iter().map(|name| (name.clone(), offset(from)));
        impostor.chain(standbys.map(|to| (self.standby_name(to), offset(to)))).collect()
    }

    fn observe_store(&self, i: usize) -> StoreObservation {
        let (site, name) = (&self.sites[i], |n: usize| CopyName::from(&self.world.nodes[n].name));
        let senders = self.connected_standbys(i);
        let duplicates = senders
            .iter()
            .skip(1)
            .map(|(name, _)| name)
            .filter(|name| self.impostor.as_ref() == Some(name));
        let duplicate_replicas = duplicates.cloned().collect();
        StoreObservation {
            role: if site.primary_term.is_some() { CopyRole::Primary } else { CopyRole::Standby },
            system_id: "db".to_owned(),
            position: Some(Position {
                timeline: site.timeline,
                offset: site.timeline_by_offset.len() as u64,
            }),
            log_origin: match site.timeline_by_offset.last() {
                Some(&RECOVERY_WRITE) => LogOrigin::Restored,
                _ => LogOrigin::Replicated,
            },
            replicas: senders.into_iter().collect(),
            duplicate_replicas,
            standby_id: self.standby_name(i).id,
            synchronous: site.sync_standbys.clone(),
            write_limit: (self.max_lost_writes > 0).then_some(site.write_ceiling),
            upstream: site.upstream.map(name),
            streaming: site.upstream.is_some_and(|from| self.is_streaming(from, i)),
            ..StoreObservation::default()
        }
    }

    fn registry(&self, i: usize) -> Option<&Registry> {
        self.world.nodes[i].member.as_ref().and_then(Member::registry)
    }

    fn replication_state(&self, i: usize) -> Option<&ReplicationState> {
        self.registry(i)?.ticket(REPLICATED_TICKET)?.data.as_deref()
    }

    fn step_copy_manager(&mut self, i: usize) -> Option<()> {
        let (now, node, site) = (self.world.now, &mut self.world.nodes[i], &mut self.sites[i]);
        if std::mem::replace(&mut site.agent_incarnation, node.incarnation) != node.incarnation {
            (site.copy_manager, site.pending_commit, site.pending_promotion) = Default::default();
            site.standby_id += 1;
            site.reported_observation = None;
        }
        site.copy_manager.rejoin_policy = RejoinPolicy::Reseed;
        if let Some(commit) = site.pending_commit.take() {
            match node.command_outcomes.remove(&commit.request) {
                Some(CommandOutcome::Done { .. }) => {
                    site.copy_manager.on_step_succeeded(&commit.step);
                }
                None if now < commit.deadline_ns => site.pending_commit = Some(commit),
                _ => (site.pending_promotion, site.reported_observation) = (None, None),
            }
            site.pending_commit.is_none().then_some(())?;
        }
        self.resolve_stalled_move(i);
        (self.sites[i].pending_promotion.is_some()
            || self.sites[i].reported_observation.is_some()
            || self.world.rng.chance_percent(IDLE_STORE_POLL_CHANCE_PERCENT))
        .then_some(())?;
        let step = self.next_copy_step(i)?;
        self.execute_copy_step(i, step);
        Some(())
    }

    /// Cancels a move that is waiting for the successor to catch up. Otherwise, moves the ticket
    /// back to the last primary if the holder has not promoted its copy. Only 1 % of the calls act,
    /// which simulates waiting for a timeout.
    fn resolve_stalled_move(&mut self, i: usize) -> Option<()> {
        self.world.rng.chance_percent(1).then_some(())?;
        let (t, local_site) =
            (self.registry(i)?.ticket(REPLICATED_TICKET)?, &self.world.nodes[i].name);
        let ActiveGrant { term, .. } = t.holder().filter(|grant| grant.site == local_site)?;
        let (name, note) = (t.name.clone(), String::new());
        let command = match t.release_condition(local_site, term, false) {
            ReleaseCondition::AfterSuccessor(_) => Command::CancelMove { name, note },
            _ if self.sites[i].primary_term.is_some() => return None,
            _ => Command::Move {
                name,
                to: t.data.as_ref()?.latest_fork()?.copy.site().parse().ok()?,
                note,
            },
        };
        self.world.submit_command(i, command);
        Some(())
    }

    fn next_copy_step(&mut self, i: usize) -> Option<CopyStep> {
        let serving_term = self.world.nodes[i]
            .running_services
            .get(&REPLICATED_TICKET)
            .map(|running| running.term);
        let site = &mut self.sites[i];
        if let Some((_, steps)) = &mut site.pending_promotion {
            let step = steps.pop_front();
            site.pending_promotion.take_if(|_| step.is_none());
            return step;
        }
        let promotion_term = serving_term.filter(|_| site.primary_term.is_none());
        site.upstream.take_if(|_| promotion_term.is_some());
        let reported = site.reported_observation.take().filter(|reported| {
            promotion_term.is_none()
                && (reported.role == CopyRole::Primary) == site.primary_term.is_some()
        });
        let is_new_poll = reported.is_none();
        let observation = reported.unwrap_or_else(|| self.observe_store(i));
        let (registry, local_site) = (self.registry(i)?, &self.world.nodes[i].name);
        let others: Vec<_> =
            registry.voting_site_names().into_iter().filter(|s| s != local_site).collect();
        let alive = others.iter().filter(|s| registry.newest_open_session(s).is_some());
        let alive: Vec<_> = alive.map(CopyName::from).collect();
        let others: Vec<_> = others.iter().map(CopyName::from).collect();
        let member = self.world.nodes[i].member.as_ref()?;
        let data = member
            .replication_state(self.world.local_time(i), registry.ticket(REPLICATED_TICKET)?)?;
        let context = CopyContext {
            local_copy: &local_site.into(),
            session: member.holder().and_then(Holder::session)?,
            intent: if serving_term.is_some() {
                ServiceIntent::Serve
            } else {
                ServiceIntent::StandBy
            },
            other_copies: &others,
            live_copies: &alive,
            replication_state: &data,
            observation: &observation,
            ceiling_headroom: 50,
            min_takeover_offset: 0,
        };
        let mut manager = self.sites[i].copy_manager.clone();
        if is_new_poll {
            manager.before_observation(context.local_copy, &data);
        }
        let promotion =
            promotion_term.and_then(|term| Some((term, manager.promotion_steps(&context)?.into())));
        let step = if promotion.is_some() || self.sites[i].skips_polls {
            None
        } else {
            manager.next_step(&context)
        };
        (self.sites[i].copy_manager, self.sites[i].pending_promotion) = (manager, promotion);
        self.sites[i].reported_observation =
            matches!(step, Some(CopyStep::Commit(_))).then_some(observation);
        step
    }

    fn execute_copy_step(&mut self, i: usize, step: CopyStep) {
        self.sites[i].copy_manager.on_step_started(&step);
        match &step {
            CopyStep::Commit(op) => {
                let command =
                    Command::Data { name: ticket_name(TICKET_NAMES[0]), op: Box::new(op.clone()) };
                let request = self.world.submit_command(i, command);
                let deadline_ns = self.world.now + 2_000 * NANOS_PER_MS;
                self.sites[i].pending_commit = Some(PendingCommit { request, step, deadline_ns });
                return;
            }
            CopyStep::Start | CopyStep::Prepare => {}
            CopyStep::Rename => self.sites[i].standby_id += 1,
            CopyStep::Follow(site) => {
                self.sites[i].upstream = Some(self.world.node_index(site.as_str()));
            }
            CopyStep::Detach => self.sites[i].upstream = None,
            CopyStep::SetSynchronous(standbys) => self.sites[i].sync_standbys.clone_from(standbys),
            CopyStep::SetWriteLimit(offset) => self.sites[i].write_ceiling = *offset,
            CopyStep::Demote => self.sites[i].primary_term = None,
            CopyStep::Promote(_) if self.sites[i].fails_promotions => {
                self.sites[i].pending_promotion = None;
                return;
            }
            CopyStep::Promote(timeline) => self.promote(i, *timeline),
            CopyStep::Rewind { from, .. } | CopyStep::Seed(from) => {
                let from = self.world.node_index(from.as_str());
                let (log, timeline) =
                    (self.sites[from].timeline_by_offset.clone(), self.sites[from].timeline);
                let site = &mut self.sites[i];
                (site.timeline_by_offset, site.timeline, site.upstream) =
                    (log, timeline, Some(from));
                site.copy_manager.rejoin_note = Some(String::new());
                self.stats.reseeded_copies += 1;
            }
        }
        self.sites[i].copy_manager.on_step_succeeded(&step);
    }

    fn promote(&mut self, i: usize, timeline: u32) {
        let site = &mut self.sites[i];
        (site.primary_term, site.timeline) =
            (site.pending_promotion.take().map(|(term, _)| term), timeline);
        self.stats.promotions += 1;
    }

    /// Checks each new promotion against `max_loss` and the bound in the ledger (LOSS). Then
    /// removes the lost writes from `acked_writes`.
    fn assert_promotion_loss_bounded(&mut self) {
        while let Some((TimelineFork { copy: site, from, .. }, loss)) =
            self.world.history_checker.unchecked_promotions.pop_front()
        {
            let log = &self.sites[self.world.node_index(site.as_str())].timeline_by_offset
                [..from.offset as usize];
            let kept = log.iter().zip(&self.acked_writes).take_while(|(a, b)| a == b).count();
            let lost = (self.acked_writes.len() - kept) as u64;
            let recorded_loss = loss.filter(|loss| loss.certainty == Certainty::Bound);
            let allowed =
                recorded_loss.map_or(0, |loss| loss.amount.count).min(self.max_lost_writes);
            assert!(
                lost <= allowed,
                "LOSS: {site} loses {lost} writes, the bound is {allowed}\n{}",
                log_tail(&self.world.log)
            );
            self.acked_writes.truncate(kept);
            self.stats.lost_writes += lost;
        }
    }
}
